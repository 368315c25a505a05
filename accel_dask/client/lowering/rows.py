"""Compile relational nodes to one SQL statement with as few SELECTs as possible.

Each source node becomes a `Select`. Later operations, such as filters and sorts, add their clauses
to that `Select`. If SQL would evaluate a new clause too early, the `Select` is first wrapped in a
subquery. For example, a filter that follows a limit needs a subquery, because WHERE runs before
LIMIT. Each subquery selects only the columns that the outer queries use.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sqlglot import exp

from accel_dask.client.lowering import sql
from accel_dask.client.lowering.dtypes import NULL
from accel_dask.client.lowering.expressions import (
    Column,
    Expr,
    InRows,
    Key,
    Literal,
    Window,
    call,
    clean,
    walk,
)
from accel_dask.client.lowering.nodes import (
    Aggregate,
    Derived,
    Filter,
    Join,
    JoinKind,
    Limit,
    Node,
    Scan,
    Side,
    Sort,
    Text,
    Union,
    derived_column,
)
from accel_dask.client.lowering.values import Binding, Bound, Reference, Scope, ScopeKey, Values
from accel_dask.sql.lexer.placeholders import replaced

_RESERVED_PREFIXES: Final = ("duckdb_", "pragma_", "pg_", "sqlite_", "s_", "information_schema")


@dataclass(slots=True)
class Select:
    """A SELECT statement under construction. It has every clause except the select list."""

    from_: exp.Expr
    scope: dict[ScopeKey, Binding]
    joins: list[exp.Join] = field(default_factory=list)
    where: list[exp.Expr] = field(default_factory=list)
    group: list[exp.Expr] | None = None
    having: list[exp.Expr] = field(default_factory=list)
    order: list[Key] = field(default_factory=list)
    limit: int | None = None
    offset: int = 0

    @property
    def is_limited(self) -> bool:
        return self.limit is not None or self.offset > 0

    @property
    def is_closed(self) -> bool:
        """Whether the SELECT has a limit or a grouping.

        Such a SELECT must be wrapped in a subquery before further clauses are added.
        """
        return self.is_limited or self.group is not None


@dataclass(frozen=True, slots=True)
class Compiled:
    """The SQL of a frame, with a description of the data that it reads."""

    sql: str
    tables: tuple[str, ...]
    """The distinct datasets that the query reads, in order."""
    is_single_row: bool
    columns: tuple[tuple[str, str], ...]
    """The table and name of each column that the query reads."""
    sources: tuple[Scan | Text, ...]
    """The datasets and SQL queries that the frame reads.

    If one of their columns changes its type, the compiled SQL becomes invalid.
    """
    pins: tuple[tuple[str, int], ...] = ()
    """The (dataset, epoch) pairs that the query must read.

    The SQL contains values that were computed from these epochs, such as the edges of bins.
    """
    lists: tuple[Any, ...] = ()
    """The Arrow array for each parameter of the SQL."""


def compile_rows(
    rows: Node, columns: Sequence[tuple[str, Expr]], cap: int | None = None
) -> Compiled:
    """Compile a query that selects `columns` from `rows`.

    Each column is a (preferred name, expression) pair. `cap` is the row limit. The SQL requests one
    extra row, so that the caller can detect that the limit was exceeded.
    """
    return _Lowering().compile(rows, columns, cap)


class _Lowering:
    def __init__(self) -> None:
        self._aliases = 0
        self._read: dict[tuple[str, str], None] = {}
        self._sources: dict[Scan | Text, None] = {}
        self._bound: dict[Text, str] = {}
        """The SQL of each node that has parameters, numbered for the whole query."""
        self._pins: dict[str, int] = {}

    def compile(self, rows: Node, columns: Sequence[tuple[str, Expr]], cap: int | None) -> Compiled:
        exprs = [expr for _, expr in columns]
        select = self.lower(rows, exprs, is_top=True)
        is_single = select.group == []
        if cap is not None and not is_single:
            select.limit = cap + 1 if select.limit is None else min(select.limit, cap + 1)
        names = unique_names([name for name, _ in columns])
        tree = self._finished(select, list(zip(names, exprs, strict=True)))
        tables = tuple(dict.fromkeys(table for table, _ in self._read))
        columns_read = tuple(one for one in self._read if one[1])
        return Compiled(
            sql.render(tree),
            tables,
            is_single,
            columns_read,
            tuple(self._sources),
            tuple(self._pins.items()),
            lists=tuple(values for node in self._bound for values in node.lists),
        )

    def lower(self, node: Node, above: Sequence[Expr], *, is_top: bool = False) -> Select:
        """Return the SELECT for `node`.

        `above` contains the expressions that the caller will evaluate on the result. The SELECT
        provides the columns that these expressions need.
        """
        select = self._lower_node(node, above)
        windows = _windows_at(node, above)
        if not windows:
            return select
        deepest = max(windows.values())
        if is_top and deepest == 1 and not select.is_closed:
            return select
        for depth in range(1, deepest + 1):
            computed = [window for window, level in windows.items() if level == depth]
            if depth > 1 and is_top and depth == deepest:
                break
            if select.is_closed:
                select = self._wrap(select, above)
            select = self._wrap(select, above, computed)
        return select

    def _lower_node(self, node: Node, above: Sequence[Expr]) -> Select:  # noqa: PLR0911
        match node:
            case Scan():
                return self._scan(node, above)
            case Text():
                return self._text(node)
            case Filter():
                return self._filter(node, above)
            case Sort():
                return self._sort(node, above)
            case Limit():
                return self._limit(node, above)
            case Aggregate():
                return self._aggregate(node, above)
            case Join():
                return self._join(node, above)
            case Union():
                return self._union(node, above)
            case Derived():
                return self._derived(node, above)
            case _:
                raise AssertionError(f"Unknown node type {type(node).__name__}.")

    # Sources

    def _scan(self, node: Scan, above: Sequence[Expr]) -> Select:
        alias = self._alias()
        self._sources[node] = None
        self._read[node.table, ""] = None
        enums = {field.name for field in node.fields if field.dtype.categories}
        scope: dict[ScopeKey, Binding] = {}
        for name in _names_of(node, above):
            scope[node, name] = Reference(alias, name, is_enum=name in enums)
            self._read[node.table, name] = None
        return Select(_aliased(exp.Table(this=sql.name(node.table)), alias), scope)

    def _text(self, node: Text) -> Select:
        alias = self._alias()
        if not node.is_constant:
            self._sources[node] = None
        if node.lists and node not in self._bound:
            used = sum(len(other.lists) for other in self._bound)
            numbers = range(1, len(node.lists) + 1)
            self._bound[node] = replaced(node.sql, {n: f"${used + n}" for n in numbers})
        source = _aliased(exp.Subquery(this=exp.Var(this=self._bound.get(node, node.sql))), alias)
        scope: dict[ScopeKey, Binding] = {
            (node, field.name): Reference(alias, field.name, is_enum=bool(field.dtype.categories))
            for field in node.fields
        }
        return Select(source, scope)

    def _aggregate(self, node: Aggregate, above: Sequence[Expr]) -> Select:
        wanted = _names_of(node, above)
        values = [(name, expr) for name, expr in node.values if name in wanted]
        inner = [*(expr for _, expr in node.keys), *(expr for _, expr in values)]
        select = self.lower(node.input, inner)
        if select.is_closed:
            select = self._wrap(select, inner)
        select.order = []
        below = dict(select.scope)
        input_values = self._values(below)
        select.group = [sql.no_position(input_values.cleaned(expr)) for _, expr in node.keys]
        select.scope = {
            **{(node, name): Bound(clean(expr), below) for name, expr in node.keys},
            **{(node, name): Bound(expr, below) for name, expr in values},
        }
        return select

    def _derived(self, node: Derived, above: Sequence[Expr]) -> Select:
        wanted = _names_of(node, above) | {name for name, _, _ in node.order} | {node.elements}
        columns = [(name, expr) for name, expr in node.columns if name in wanted]
        columns = columns or list(node.columns[:1])
        exprs = [expr for _, expr in columns]
        select = self.lower(node.input, exprs, is_top=not node.elements)
        # In the same SELECT, a LIMIT would count list elements instead of rows.
        if node.elements and select.is_closed:
            select = self._wrap(select, exprs)
        if not select.is_limited:
            select.order = []
        names = unique_names([name for name, _ in columns])
        inner = self._finished(
            select, [(new, expr) for new, (_, expr) in zip(names, columns, strict=True)]
        )
        alias = self._alias()
        scope: dict[ScopeKey, Binding] = {
            (node, name): Reference(alias, new)
            for new, (name, _) in zip(names, columns, strict=True)
        }
        return Select(_aliased(exp.Subquery(this=inner), alias), scope)

    def _union(self, node: Union, above: Sequence[Expr]) -> Select:
        needed = _names_of(node, above)
        wanted = [i for i, name in enumerate(node.names) if name in needed] or [0]
        if any(isinstance(one.rows, Aggregate) and not one.rows.keys for one in node.branches):
            wanted = list(range(len(node.names)))  # A grand total must keep its aggregates.
        names = unique_names([node.names[i] for i in wanted])
        parts: list[exp.Expr] = []
        for branch in node.branches:
            exprs = [branch.columns[i] for i in wanted]
            select = self.lower(branch.rows, exprs, is_top=True)
            if not select.is_limited:
                select.order = []
            made = self._finished(select, list(zip(names, exprs, strict=True)))
            parts.append(exp.Subquery(this=made) if select.is_limited else made)
        tree: exp.Expr = parts[0]
        for part in parts[1:]:
            tree = exp.Union(this=tree, expression=part, distinct=False)
        alias = self._alias()
        scope: dict[ScopeKey, Binding] = {
            (node, node.names[i]): Reference(alias, new)
            for new, i in zip(names, wanted, strict=True)
        }
        return Select(_aliased(exp.Subquery(this=tree), alias), scope)

    # Nodes that pass rows through

    def _filter(self, node: Filter, above: Sequence[Expr]) -> Select:
        inner = [*above, node.predicate]
        select = self.lower(node.input, inner)
        if select.is_limited:
            select = self._wrap(select, inner)
        condition = self._values(select.scope).when(node.predicate)
        conditions = list(condition.flatten()) if isinstance(condition, exp.And) else [condition]
        (select.where if select.group is None else select.having).extend(conditions)
        return select

    def _sort(self, node: Sort, above: Sequence[Expr]) -> Select:
        inner = [*above, *(key.expr for key in node.keys)]
        select = self.lower(node.input, inner)
        if select.is_limited:
            select = self._wrap(select, inner)
        select.order = [*node.keys, *select.order]
        return select

    def _limit(self, node: Limit, above: Sequence[Expr]) -> Select:
        select = self.lower(node.input, above)
        if select.is_limited:
            select = self._wrap(select, above)
        select.limit, select.offset = node.count, node.offset
        return select

    # Joins

    def _join(self, node: Join, above: Sequence[Expr]) -> Select:
        needed = _names_of(node, above)
        wanted = [column for column in node.columns if column.name in needed]
        lefts: Sequence[Expr] = [*node.left_keys, *(one.left for one in wanted if one.left)]
        rights: Sequence[Expr] = [*node.right_keys, *(one.right for one in wanted if one.right)]
        is_inner = node.kind is JoinKind.INNER
        left_filled = node.kind in {JoinKind.RIGHT, JoinKind.OUTER}
        right_filled = node.kind in {JoinKind.LEFT, JoinKind.OUTER}
        left, lefts = self._side(node.left, lefts, is_filled=left_filled, is_flat=not left_filled)
        right, rights = self._side(node.right, rights, is_filled=right_filled, is_flat=is_inner)
        count = len(node.left_keys)
        condition = self._equal_keys(left, right, lefts[:count], rights[:count])
        if right.joins and not _can_flatten(right, condition):
            right = self._wrap(right, rights)
            condition = self._equal_keys(left, right, lefts[:count], rights[:count])
        join = exp.Join(this=right.from_, on=condition, **_JOIN_ARGS[node.kind])
        of_left, of_right = iter(lefts[count:]), iter(rights[count:])
        scope: dict[ScopeKey, Binding] = {}
        for one in wanted:
            if one.side is Side.LEFT:
                scope[node, one.name] = Bound(next(of_left), left.scope)
            elif one.side is Side.RIGHT:
                scope[node, one.name] = Bound(next(of_right), right.scope)
            else:
                pair = next(of_left), next(of_right)
                scope[node, one.name] = Bound(_Both(*pair).expr(node), {
                    (node, "left"): Bound(pair[0], left.scope),
                    (node, "right"): Bound(pair[1], right.scope),
                })  # fmt: skip
        return Select(
            left.from_,
            scope,
            joins=[*left.joins, join, *right.joins],
            where=[*left.where, *right.where],
        )

    def _side(
        self, rows: Node, exprs: Sequence[Expr], *, is_filled: bool, is_flat: bool
    ) -> tuple[Select, Sequence[Expr]]:
        """Build the SELECT for one side of a join.

        Return the SELECT, and a copy of `exprs` that refers to the SELECT's columns.

        Args:
            is_filled: Whether an outer join can pad this side with NULLs.
            is_flat: Whether the joins and filters within this side can be moved into the enclosing
                query. If not, they are placed in a subquery.
        """
        select = self.lower(rows, exprs)
        if select.is_closed or (not is_flat and (select.joins or select.where)):
            select = self._wrap(select, exprs)
        if is_filled and not all(_is_reference(expr, select.scope) for expr in exprs):
            # Compute expressions before the join, so that they are NULL in padded rows.
            source = Derived(rows, tuple((f"v{i}", expr) for i, expr in enumerate(exprs)))
            exprs = [derived_column(source, name) for name, _ in source.columns]
            select = self.lower(source, exprs)
        return select, exprs

    def _equal_keys(
        self, left: Select, right: Select, lefts: Sequence[Expr], rights: Sequence[Expr]
    ) -> exp.Expr:
        left_values, right_values = self._values(left.scope), self._values(right.scope)
        return sql.connect(
            exp.And,
            [
                _equal(left_values.cleaned(a), right_values.cleaned(b), a, b)
                for a, b in zip(lefts, rights, strict=True)
            ],
        )

    # SELECTs

    def _wrap(
        self, select: Select, above: Sequence[Expr], windows: Iterable[Window] = ()
    ) -> Select:
        """Return a new SELECT that uses the given SELECT as a subquery.

        The new SELECT keeps the row order. It provides every column that the expressions in the
        `above` argument need.
        """
        order = list(select.order)
        needed = [*above, *(key.expr for key in order)]
        keys = list(_keys_of(needed, select.scope, frozenset(windows)))
        names = unique_names([key[1] if isinstance(key, tuple) else "w" for key in keys])
        values = self._values(select.scope)
        projections: list[exp.Expr] = []
        for key, name in zip(keys, names, strict=True):
            value = values.of(key) if isinstance(key, Window) else values.of(_column_of(key))
            projections.append(_named(value, name))
        alias = self._alias()
        if not select.is_limited:
            select.order = []
        if not projections:
            # Without keys, only an aggregate function reduces the input to one row.
            filler = sql.func("count", exp.Star()) if select.group == [] else sql.number(1)
            projections = [_named(filler, "one")]
        inner = self._tree(select, projections)
        scope: dict[ScopeKey, Binding] = {
            key: Reference(alias, name) for key, name in zip(keys, names, strict=True)
        }
        return Select(_aliased(exp.Subquery(this=inner), alias), scope, order=order)

    def _finished(self, select: Select, columns: list[tuple[str, Expr]]) -> exp.Select:
        exprs = [expr for _, expr in columns]
        if select.is_closed and not _all_windows(*exprs) <= select.scope.keys():
            select = self._wrap(select, exprs)
        values = self._values(select.scope)
        return self._tree(select, [_named(values.of(expr), name) for name, expr in columns])

    def _tree(self, select: Select, projections: list[exp.Expr]) -> exp.Select:
        tree = exp.Select(expressions=projections, from_=exp.From(this=select.from_))
        if select.joins:
            tree.set("joins", select.joins)
        if select.where:
            tree.set("where", exp.Where(this=sql.connect(exp.And, select.where)))
        if select.group:
            tree.set("group", exp.Group(expressions=select.group))
        if select.having:
            tree.set("having", exp.Having(this=sql.connect(exp.And, select.having)))
        if select.order:
            keys = self._values(select.scope).keys(_distinct(select.order))
            tree.set("order", exp.Order(expressions=keys))
        if select.limit is not None:
            tree.set("limit", exp.Limit(expression=sql.number(select.limit)))
        if select.offset:
            tree.set("offset", exp.Offset(expression=sql.number(select.offset)))
        return tree

    def _values(self, scope: Scope) -> Values:
        return Values(scope, self._subquery, self._pins)

    def _subquery(self, expr: InRows, count_missing: bool) -> exp.Expr:
        """Return a subquery that selects the non-missing values of `expr.column`.

        With `count_missing`, the subquery returns the number of missing values instead.
        """
        select = self.lower(expr.rows, [expr.column], is_top=True)
        if not select.is_limited:
            select.order = []
        if select.is_closed or expr.column.has_window:
            select = self._wrap(select, [expr.column], _all_windows(expr.column))
            select.order = []
        values = self._values(select.scope)
        node = values.cleaned(expr.column)
        if count_missing:
            select.where.append(sql.is_null(node))
            return exp.Subquery(
                this=self._tree(select, [_named(sql.func("count", exp.Star()), "n")])
            )
        select.where.append(sql.is_not_null(node))
        return exp.Subquery(this=self._tree(select, [_named(values.of(expr.column), "value")]))

    def _alias(self) -> str:
        self._aliases += 1
        return f"t{self._aliases - 1}"


_JOIN_ARGS: Final = {
    JoinKind.INNER: {},
    JoinKind.LEFT: {"side": "LEFT"},
    JoinKind.RIGHT: {"side": "RIGHT"},
    JoinKind.OUTER: {"side": "FULL"},
}


@dataclass(frozen=True, slots=True)
class _Both:
    """A join key that uses the left value if it is present, and the right value otherwise."""

    left: Expr
    right: Expr

    def expr(self, node: Join) -> Expr:
        dtype = self.left.dtype
        sides = [
            Column(side.dtype, node, name, side.may_nan, True)
            for name, side in (("left", self.left), ("right", self.right))
        ]
        return call("coalesce", dtype, *sides)


def _can_flatten(right: Select, condition: exp.Expr) -> bool:
    """Return whether the nested join `right` can be flattened into a chain of joins.

    Flattening turns `a JOIN (b JOIN c) ON condition` into `a JOIN b ON condition JOIN c`. It is
    valid if `condition` does not refer to `c`, and `right` has only inner and left joins.
    """
    joined = {join.this.alias for join in right.joins}
    return all(join.side in {"", "LEFT"} for join in right.joins) and not any(
        isinstance(node, exp.Query) or (isinstance(node, exp.Column) and node.table in joined)
        for node in condition.walk()
    )


def _equal(left: exp.Expr, right: exp.Expr, a: Expr, b: Expr) -> exp.Expr:
    if (a.may_null or a.may_nan) and (b.may_null or b.may_nan):
        return exp.NullSafeEQ(this=sql.paren(left), expression=sql.paren(right))
    return sql.binary(exp.EQ, left, right)


def _is_reference(expr: Expr, scope: Scope) -> bool:
    if not isinstance(expr, Column):
        return False
    binding = scope[expr.source, expr.name]
    return isinstance(binding, Reference) or _is_reference(binding.expr, binding.scope)


def _column_of(key: tuple[Node, str]) -> Column:
    return Column(NULL, key[0], key[1])


def _names_of(source: Node, above: Iterable[Expr]) -> set[str]:
    """Return the names of the columns that the expressions in `above` read from `source`."""
    return {one.name for one in walk(*above) if isinstance(one, Column) and one.source is source}


def _keys_of(
    exprs: Iterable[Expr], scope: Scope, windows: frozenset[Window]
) -> dict[ScopeKey, None]:
    """Return the `Scope` keys of the columns and window functions that `exprs` use.

    If a window function is in `windows` or `scope`, a subquery computes it. The result then
    includes the function itself, but not the columns that the function reads.
    """
    keys: dict[ScopeKey, None] = {}
    pending = list(exprs)[::-1]
    seen: set[Expr] = set()
    while pending:
        expr = pending.pop()
        if expr in seen or isinstance(expr, Literal):
            continue
        seen.add(expr)
        if isinstance(expr, Window) and (expr in windows or expr in scope):
            keys[expr] = None
            continue
        if isinstance(expr, Column) and (expr.source, expr.name) in scope:
            keys[expr.source, expr.name] = None
        pending.extend(reversed(expr.args))
    return keys


def _all_windows(*exprs: Expr) -> set[Window]:
    return {one for one in walk(*exprs) if isinstance(one, Window)}


def _windows_at(node: Node, above: Iterable[Expr]) -> dict[Window, int]:
    """Find the window functions in `above` that run over the rows of `node`.

    Return the nesting depth of each one, starting at 1.
    """
    windows: dict[Window, int] = {}

    def depth(expr: Expr) -> int:
        if not expr.has_window:
            return 0
        if isinstance(expr, Window) and expr in windows:
            return windows[expr]
        inner = max((depth(argument) for argument in expr.args), default=0)
        if isinstance(expr, Window) and expr.rows is node:
            inner += 1
            windows[expr] = inner
        return inner

    for expr in above:
        depth(expr)
    return windows


def _distinct(keys: Sequence[Key]) -> tuple[Key, ...]:
    """Remove the sort keys that repeat an earlier key."""
    seen: set[object] = set()
    unique_keys = []
    for key in keys:
        expr = key.expr
        what: object = (expr.source, expr.name) if isinstance(expr, Column) else expr
        if what not in seen:
            seen.add(what)
            unique_keys.append(key)
    return tuple(unique_keys)


def _named(node: exp.Expr, name: str) -> exp.Expr:
    if isinstance(node, exp.Column) and node.name == name:
        return node
    return exp.Alias(this=node, alias=sql.name(name))


def _aliased(node: exp.Expr, alias: str) -> exp.Expr:
    node.set("alias", exp.TableAlias(this=exp.Identifier(this=alias, quoted=False)))
    return node


def unique_names(wanted: Sequence[str]) -> list[str]:
    """Return a unique SQL name for each name in `wanted`.

    An invalid or duplicate name is replaced by a name based on its position. Names are compared
    without regard to case, as in DuckDB.
    """
    taken: set[str] = set()
    folded = [one.lower() for one in wanted]
    names = []
    for index, (one, low) in enumerate(zip(wanted, folded, strict=True)):
        is_usable = (
            one
            and folded.count(low) == 1
            and one.isprintable()
            and not low.startswith(_RESERVED_PREFIXES)
        )
        name = one if is_usable else f"c{index}"
        while name.lower() in taken or (not is_usable and name in folded):
            name += "_"
        taken.add(name.lower())
        names.append(name)
    return names
