"""Resolves the names in a query and determines which conditions filter which tables.

Pushing a condition down to a table skips some of the table's rows. This is safe if the skipped rows
could not have reached the result anyway. An outer join needs more care, because it pads unmatched
rows with NULLs. Skipping a row of the padded table can then add a row of NULLs to the join's
result. A condition is therefore pushed down to that table only if it also rejects such a row.

An equality between two tables also restricts one table to the keys of the other; see `Match`.

If a condition refers to a column of a subquery or CTE, the column is traced to the underlying
table. Tracing stops at any operator that depends on the unfiltered rows, such as LIMIT or a window
function. It also stops at a GROUP BY unless the column is a grouping key. A computed column is
traced to its `Definition`. Unrecognized constructs filter nothing. This module performs no I/O.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager
from dataclasses import replace
from types import MappingProxyType
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.bind.result_columns import (
    all_columns,
    combined,
    generated,
    ordered_by,
    selected,
)
from accel_dask.sql.bind.sources import (
    UNKNOWN_OUTPUT,
    Condition,
    EqualColumns,
    Equality,
    Joined,
    Key,
    Member,
    Origin,
    Output,
    OutputColumn,
    Place,
    Resolver,
    Source,
    equal_columns,
    equalities_in,
    merged_columns,
    output_of,
    star_of,
)
from accel_dask.sql.frontends.duckdb.ctes import cte_of, is_recursive
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.nodes import (
    bare,
    column_at,
    conjuncts_of,
    has_only,
    inequalities_of,
    is_array_query,
    is_by_chance,
    names_in,
    outer_clauses,
)
from accel_dask.sql.types import BIGINT, UNKNOWN, Type

logger = logging.getLogger(__name__)

_MAX_QUERIES: Final = 400
"""The maximum number of queries and subqueries that name resolution visits.

A CTE counts once per reference. Shard pruning is skipped if a statement exceeds this limit.
"""
_MAX_COLUMNS: Final = 100_000
"""Pruning is skipped if a statement and its subqueries have more output columns than this.
"""
_MAX_STORED_INSTANCES: Final = 4

_EXPRESSION_ARGS: Final = (
    "expressions", "distinct", "where", "group", "having", "qualify", "windows", "order", "limit",
    "offset",
)  # fmt: skip
_SELECT_ARGS: Final = ("with_", "from_", "joins", "sample", *_EXPRESSION_ARGS)
_SOURCE_ARGS: Final = ("joins", "pivots", "sample")
_TAIL_ARGS: Final = ("order", "limit", "offset")

_SPECIAL: Final = (
    exp.Star, exp.Columns, exp.Unnest, exp.Explode, exp.Window, exp.Rollup, exp.Cube,
    exp.GroupingSets, exp.Tuple, exp.Collate, exp.Dot,
)  # fmt: skip
"""The nodes that can change the columns of a select list, or prevent the pushdown of filters."""
_PLAIN_ITEMS: Final = (exp.Alias, exp.Column, exp.Identifier, exp.Literal, exp.Null, exp.Star)

FindAll = Callable[..., Sequence[exp.Expr]]
"""A function that returns all nodes of the given types in a tree, outermost first."""


class Filter(NamedTuple):
    """A condition together with the tables that it can filter."""

    expression: exp.Expr
    resolver: Resolver
    tables: frozenset[int]
    """The tables that need not be read at all if the condition is always false, as `1 = 0` is.

    Each table is identified by its index in `Bindings.nodes`.
    """


class Match(NamedTuple):
    """An equality such as `a.x = b.y`, seen from the side `a`.

    A row of `a` affects the result only if its key `own` equals the key `other` of a row of `b`.
    Each key comes with the resolver that traces it to the tables of its side.
    """

    own: tuple[exp.Expr, Resolver]
    other: tuple[exp.Expr, Resolver]
    matches_nulls: bool
    is_preserved: bool
    """Whether an outer join preserves the rows of `a` that have no match.

    The equality then restricts `a` only if a filter rejects the NULLs with which the join pads `b`.
    """
    operator: str = "="
    """How the key `own` must compare with the key `other`, if they need not be equal."""


class Bindings(NamedTuple):
    """The resolved names of a query, and the conditions that filter each table instance.

    A table instance is one use of a dataset. For example, if a CTE is referenced twice, each of its
    tables has two instances. Bindings do not depend on the values of literals.
    """

    nodes: tuple[exp.Table, ...] = ()
    """The syntax node of each use of a dataset in the query."""
    matches: tuple[Match, ...] = ()
    filters: tuple[Filter, ...] = ()
    scopes: Mapping[int, Joined] = MappingProxyType({})
    """The tables and joins in each SELECT's FROM clause, keyed by `id()` of the SELECT node."""
    columns: Mapping[int, tuple[exp.Column, Joined]] = MappingProxyType({})
    """Each column reference, paired with the tables in its scope. The key is the node ID."""
    item_names: Set[int] = frozenset()
    """The node IDs of the sort keys that are a position or an alias, as in `ORDER BY 2`."""
    whole: Set[int] = frozenset()
    """The node IDs of the tables from which the query reads every column, as with `*`."""
    sources: Mapping[int, Source] = MappingProxyType({})
    """The `Source` of each table or subquery in FROM, keyed by node ID."""
    outputs: Mapping[int, Output] = MappingProxyType({})
    """The output columns of each SELECT and set operation, by node ID."""
    is_complete: bool = False
    """False if the query contains a construct that name resolution does not understand.

    Shard pruning is then skipped.
    """

    def find(self, column: exp.Expr) -> Key | None:
        """Return the source column that `column` refers to, or None if that is uncertain.

        Also return None for a call such as `x.lower()`, although it stands for `x` in `columns`.
        """
        known = None if type(column) is exp.Dot else self.columns.get(id(column))
        return known[1].find(known[0]) if known is not None else None

    def type_of(self, column: exp.Expr) -> Type:
        """Return the type of the table's column or field that `column` is a copy of."""
        known = None if type(column) is exp.Dot else self.columns.get(id(column))
        return known[1].type_of(known[0]) if known is not None else UNKNOWN

    def may_have(self, name: str) -> bool:
        """Return whether `name` might be an alias, column or table anywhere in the query."""
        is_in_scope = any(scope.may_have(name) for scope in self.scopes.values())
        return is_in_scope or any(source.may_have(name) for source in self.sources.values())

    def names_of(self, types: Set[str]) -> frozenset[str]:
        """Return the lowercase names of the columns and struct fields that have one of `types`.

        Several columns can share a name. The name is then returned only if all of them have one of
        `types`.
        """
        found: dict[str, bool] = {}
        for column, joined in self.columns.values() if self.is_complete else ():
            name = folded(column.name)
            found[name] = joined.type_of(column).name in types and found.get(name, True)
        return frozenset(name for name, are_all in found.items() if are_all)

    def keeps_rows(self, table: exp.Table, select: exp.Select) -> bool:
        """Return whether each row of the FROM clause of `select` contains one row of `table`.

        Return False if an outer join can put NULLs in place of a row of `table`. Also return False
        if a join chooses among the rows of `table`, as ASOF JOIN does.
        """
        joined = self.scopes.get(id(select), Joined())
        return any(member.source.node is table and member.is_certain for member in joined.members)


def bindings_of(
    tree: exp.Expr, tables: Iterable[tuple[exp.Table, DatasetRoute]], find_all: FindAll
) -> Bindings:
    """Resolve the names in `tree`. `tables` pairs each table node with its dataset's route.

    The result depends only on the datasets' columns, so it stays valid until the columns change.
    """
    binder = _Binder({id(node): route for node, route in tables}, find_all)
    try:
        binder.read(tree)
    except RecursionError:
        binder.is_complete = False
    return Bindings(
        nodes=tuple(binder.nodes),
        matches=tuple(binder.matches),
        filters=tuple(binder.filters),
        scopes=binder.scopes,
        columns=binder.columns,
        item_names=binder.item_names,
        whole=binder.whole,
        sources=binder.sources,
        outputs=binder.outputs,
        is_complete=binder.is_complete,
    )


def bind(
    tree: exp.Expr, tables: Sequence[tuple[exp.Table, DatasetRoute]], find_all: FindAll
) -> Bindings:
    """Resolve the names in `tree` with `bindings_of`.

    If name resolution fails, the error is logged and empty bindings are returned.
    """
    try:
        return bindings_of(tree, tables, find_all)
    except Exception as error:
        logger.exception(
            "Name resolution failed for a query on %s, so all shards are read.",
            datasets_of(route for _, route in tables),
            exc_info=without_text(error),
        )
        return Bindings()


def datasets_of(routes: Iterable[DatasetRoute]) -> str:
    """Return the datasets and epochs of `routes`, formatted for a log message."""
    return ", ".join(sorted({f"{route.dataset_id}@{route.epoch}" for route in routes}))


class _Binder:
    """Collects the table instances of a query. It visits FROM before WHERE."""

    def __init__(self, routes: Mapping[int, DatasetRoute], find_all: FindAll) -> None:
        self._routes = routes
        self._find_all = find_all
        self._has_special = any(
            type(node) is not exp.Star or type(node.parent) is not exp.Count
            for node in find_all(*_SPECIAL)
        )
        """If false, as it is for most statements, no expression has to be searched."""
        self._seen: set[int] = set()
        self._used: set[int] = set()
        self._recursive: dict[int, Output] = {}
        self._outer: Joined | None = None
        self._queries = self._columns = 0
        self.nodes: list[exp.Table] = []
        self.matches: list[Match] = []
        self.filters: list[Filter] = []
        self.scopes: dict[int, Joined] = {}
        self.columns: dict[int, tuple[exp.Column, Joined]] = {}
        self.item_names: set[int] = set()
        self.whole: set[int] = set()
        self.sources: dict[int, Source] = {}
        self.outputs: dict[int, Output] = {}
        self.is_complete = True

    def read(self, tree: exp.Expr) -> None:
        self._query(tree)
        nodes = self._find_all(exp.CTE, exp.Table)
        for cte in nodes:
            if type(cte) is exp.CTE and id(cte) not in {*self._used, *self._recursive}:
                self._cte_output(cte)
        if any(type(node) is exp.Table and id(node) not in self._seen for node in nodes):
            self.is_complete = False

    def _check(self, node: exp.Expr, *names: str) -> None:
        """Disable shard pruning if `node` has a clause or modifier that is not in `names`."""
        if not has_only(node, *names):
            self.is_complete = False

    def _mark_unknown(self) -> Output:
        self.is_complete = False
        return UNKNOWN_OUTPUT

    def _query(self, node: exp.Expr) -> Output:
        self._queries += 1
        if self._queries > _MAX_QUERIES or self._columns > _MAX_COLUMNS:
            return self._mark_unknown()
        match node:
            case exp.Select():
                return self._select(node)
            case exp.SetOperation():
                return self._set_operation(node)
            case exp.Subquery():
                return self._parenthesized(node)
            case exp.Values():
                return self._generated(node)
            case _:
                return self._mark_unknown()

    def _cte_output(self, cte: exp.Expr) -> Output:
        """Resolve the names in a CTE and return its output columns.

        A CTE is resolved again for each reference, because each reference has its own filters. A
        recursive CTE is resolved only once.
        """
        alias, body = cte.args.get("alias"), cte.this
        with self._with_outer(None):
            if not is_recursive(cte):
                self._used.add(id(cte))
                return self._query(body).with_alias(alias)
            if id(cte) not in self._recursive:
                self._recursive[id(cte)] = UNKNOWN_OUTPUT  # the output that self-references see
                self._recursive[id(cte)] = self._query(body).sealed().with_alias(alias)
        return self._recursive[id(cte)]

    def _parenthesized(self, node: exp.Subquery) -> Output:
        self._check(node, "this", "alias", "with_", *_SOURCE_ARGS, *_TAIL_ARGS)
        output = self._query(node.this)
        # DuckDB evaluates the sort keys as a part of the SELECT inside the parentheses.
        inner = self.scopes.get(id(node.unnest()), Joined())
        self._record_order_items(node, inner.aliases)
        self._nested(node, _TAIL_ARGS, inner)
        return output.sealed() if _is_limited(node) or node.args.get("sample") else output

    def _set_operation(self, node: exp.SetOperation) -> Output:
        left, right = self._query(node.this), self._query(node.expression)
        self._record_order_items(node, (*left.names, *right.names), in_array=left.names)
        self._nested(node, _TAIL_ARGS, Joined())
        output = self._record_output(node, combined(node, left, right))
        is_plain = has_only(node, "this", "expression", "distinct", "with_", *_TAIL_ARGS)
        return output if is_plain and not _is_limited(node) else output.sealed()

    def _select(self, node: exp.Select) -> Output:
        self._check(node, *_SELECT_ARGS)
        from_ = node.args.get("from_")
        joined = self._item(from_.this) if from_ is not None else Joined()
        joined = self._joins(joined, node.args.get("joins") or ()).inside(self._outer, node)
        self.scopes[id(node)] = joined = _sampled(joined, node)
        self._record_order_items(node, joined.aliases)
        self._nested(node, _EXPRESSION_ARGS, joined)
        self._apply([*joined.certain, *_where_of(node, joined)], joined)
        has_special = self._has_special
        output = self._record_output(node, selected(node, joined, self._types_of, has_special))
        return output if _is_transparent(node, has_special) else output.sealed()

    def _record_order_items(
        self, query: exp.Expr, names: Iterable[str], in_array: Iterable[str] = ()
    ) -> None:
        order = query.args.get("order")
        elements = [ordered.this for ordered in order.expressions] if order is not None else []
        names = in_array if elements and is_array_query(query) else names
        self.item_names.update(id(by) for by in elements if ordered_by(by, names))

    def _record_output(self, query: exp.Expr, output: Output) -> Output:
        self._columns += len(output.columns)
        self.outputs[id(query)] = output
        return output

    def _types_of(self, name: str) -> list[Type]:
        """Look up the column `name` in each of the query's datasets, and return the types found."""
        columns = (column for route in self._routes.values() for column in route.columns)
        return [Type.of(column.type) for column in columns if folded(column.name) == name]

    def _nested(self, node: exp.Expr, names: Iterable[str], joined: Joined) -> None:
        """Resolve the column references and subqueries in some clauses of the query `node`.

        `names` lists those clauses. Subqueries in FROM are resolved by `_item` instead.
        """
        for part in names_in(node.args.get(name) for name in names):
            column = column_at(part)
            if column is not None:
                if id(part) not in self.item_names:
                    self.columns[id(part)] = column, joined
                # `t.*` can read all columns of an outer table, even from inside a CTE.
                if type(column.this) is exp.Star and not joined.starred_by(column):
                    self.is_complete = False
            elif isinstance(part, exp.Query):
                with self._with_outer(joined):
                    self._query(part)
            elif not reads_no_columns(part):
                self._use_all_columns(joined)

    @contextmanager
    def _with_outer(self, outer: Joined | None) -> Iterator[None]:
        """Make the columns of `outer` visible to subqueries inside the `with` block."""
        before, self._outer = self._outer, outer
        yield
        self._outer = before

    def _use_all_columns(self, joined: Joined) -> None:
        self.whole.update(id(member.source.node) for member in joined.members)

    # FROM items

    def _item(self, item: exp.Expr) -> Joined:
        match item:
            case _ if is_generated(item):
                found = _named(item, self._generated(item))
            case exp.Summarize():
                self._query(item.this)
                found = _named(item, UNKNOWN_OUTPUT)
            case exp.Table():
                found = Joined.of(self._table(item))
            case exp.Subquery() if _is_parenthesized_join(item):
                found = self._parenthesized_joins(item)
            case exp.Subquery():
                found = _named(item, self._query(item))
            case exp.Lateral() if isinstance(item.this, exp.Subquery):
                found = _named(item, self._query(item.this).sealed())
            case _:
                self._nested(item, item.args, self._outer or Joined())
                self.is_complete &= isinstance(item, exp.Unnest | exp.Lateral)
                found = _named(item, self._elements(item))
        for pivot in item.args.get("pivots") or ():
            found = self._pivoted(found, pivot)
        found = _sampled(found, item)
        if len(found.members) == 1:
            self.sources[id(item)] = found.members[0].source
        return self._joins(found, item.args.get("joins") or ())

    def _generated(self, item: exp.Expr) -> Output:
        self._seen.add(id(item))
        self._nested(item, ("this", "expressions", *_TAIL_ARGS), Joined().inside(self._outer))
        return generated(item)

    def _pivoted(self, source: Joined, pivot: exp.Pivot) -> Joined:
        """Resolve the names in a PIVOT, and return it as a table whose columns are unknown.

        The result does not inherit the columns of `source`. A result column can have the same name
        as an input column but different values.
        """
        self._nested(pivot, pivot.args, source.inside(self._outer))
        if not pivot.args.get("group"):  # all columns that the PIVOT does not name are retained
            self._use_all_columns(source)
        return _named(pivot, UNKNOWN_OUTPUT)

    def _elements(self, item: exp.Expr) -> Output:
        """Return the columns that `unnest(list) AS u(element)` produces in a FROM clause.

        The position column of WITH ORDINALITY is included.
        """
        unnest = item.this if isinstance(item, exp.Lateral) else item
        if not isinstance(unnest, exp.Unnest) or len(unnest.expressions) != 1:
            return UNKNOWN_OUTPUT
        names, place = item.alias_column_names, unnest.args.get("offset") or None
        if len(names) != 1 or not isinstance(place, exp.Identifier | None):
            return Output((OutputColumn(),), is_complete=False, are_all=place is None)
        lists, outer = unnest.expressions[0], self._outer or Joined()
        element = outer.type_of(lists).element if isinstance(lists, exp.Column) else UNKNOWN
        more = [OutputColumn.named(place.name, BIGINT)] if place is not None else []
        return output_of([OutputColumn.named(names[0], element), *more])

    def _table(self, node: exp.Table) -> Source:
        self._seen.add(id(node))
        alias, name = node.args.get("alias"), folded(node.alias or node.name)
        if not has_only(node, "this", "db", "catalog", "alias", *_SOURCE_ARGS):
            return Source(name, self._mark_unknown())
        route = self._routes.get(id(node))
        if route is not None:
            output = self._table_instance(node, route)
            if alias is not None and alias.args.get("columns"):
                output = output.with_alias(alias)
                self.whole.add(id(node))
            tenant = "" if alias is not None else route.dataset_id.tenant
            return Source(name, output, folded(tenant), node)
        cte = cte_of(node)
        output = self._mark_unknown() if cte is None else self._cte_output(cte)
        return Source(name, output.with_alias(alias))

    def _table_instance(self, node: exp.Table, route: DatasetRoute) -> Output:
        number = len(self.nodes)
        self.nodes.append(node)
        if number >= _MAX_STORED_INSTANCES:
            return _table_output(number, route.columns)
        output: Output | None = route.derived.get(key := (Output, number))
        return output or route.derived.setdefault(key, _table_output(number, route.columns))

    def _parenthesized_joins(self, item: exp.Subquery) -> Joined:
        """Resolve the names in a parenthesized join, `(a JOIN b ON ...)`.

        The names `a` and `b` remain visible outside the parentheses, unless the join has an alias.
        """
        self._check(item, "this", "alias", *_SOURCE_ARGS)
        found = self._item(item.this)
        if item.args.get("alias") is None:
            return found
        self._apply(found.certain, found)
        self._use_all_columns(found)
        return _named(item, all_columns(found))

    # Joins

    def _joins(self, left: Joined, joins: Sequence[exp.Join]) -> Joined:
        has_comma = False
        for at, join in enumerate(joins):
            is_comma = not (join.args.get("on") or join.args.get("using"))
            # In `a, b JOIN c ON a.x = 1 RIGHT JOIN d`, each row of `a` is paired with all of `d`.
            if is_comma and any(later.side in {"RIGHT", "FULL"} for later in joins[at + 2 :]):
                left = replace(left, members=left.blocked())
            with self._with_outer(left.inside(self._outer)):
                right = self._item(join.this)
            both = Joined((*left.members, *right.members), merged={**left.merged, **right.merged})
            both = both.inside(self._outer)
            self._nested(join, ("on",), both)
            if join.method == "NATURAL":
                self._use_all_columns(both)
            left = self._join(left, right, both, join, has_comma=has_comma)
            has_comma = has_comma or is_comma
        return left

    def _join(
        self, left: Joined, right: Joined, both: Joined, join: exp.Join, *, has_comma: bool
    ) -> Joined:
        join_type = join_type_of(join)
        self.is_complete &= join_type != "POSITIONAL"
        on = join.args.get("on")
        conditions = [Condition(part, both) for part in conjuncts_of(on)] if on is not None else []
        names = _shared(left, right, join)
        targets = {
            "INNER": both.members,
            "LEFT": right.members,
            "ANTI": right.members,
            # After a comma, ON can refer only to the tables that follow the comma.
            "RIGHT": () if has_comma else left.members,
            "SEMI": both.members,
        }
        for condition in conditions:
            self._push_down(condition, targets.get(join_type, ()))
        using = equal_columns(names or (), left, right)
        if join_type in {"LEFT", "SEMI", "ANTI"} or (
            join_type in {"RIGHT", "FULL"} and not has_comma
        ):
            self._match_sides([*using, *equalities_in(conditions)], left, right, join_type)
        if join_type in {"RIGHT", "FULL"}:
            self._apply(left.certain, left)
        if join_type not in {"INNER", "RIGHT"}:
            self._apply(right.certain, right)
        return Joined(
            _members_of(join_type, left, right),
            certain={
                "INNER": (*left.certain, *right.certain, *conditions),
                "RIGHT": right.certain,
                "FULL": (),
                "POSITIONAL": (),
            }.get(join_type, left.certain),
            equal={
                "INNER": (*left.equal, *right.equal, *using),
                "RIGHT": right.equal,
                "FULL": (),
                "POSITIONAL": (),
            }.get(join_type, left.equal),
            merged={**both.merged, **merged_columns(names or (), left, right, join_type)},
            star=star_of(left, right, names, join_type),
        )

    # Conditions

    def _apply(self, conditions: Sequence[Condition], joined: Joined) -> None:
        """Record that `conditions` filter the tables in `joined`.

        A condition also applies to equal columns: given `a.x = b.x`, the condition `a.x > 5`
        filters `b` too. The conditions must hold for every row of `joined` that contributes to the
        result.
        """
        members, equalities = joined.members, [*joined.equal, *equalities_in(conditions)]
        classes = EqualColumns(equalities)
        self._match(equalities, members, members, classes)
        for condition in conditions:
            self._push_down(condition, members, classes)
            self._match_subquery(condition, members, classes)
            self._match_limits(condition, Resolver(condition.scope, members, classes))

    def _push_down(
        self,
        condition: Condition,
        targets: Iterable[Member],
        classes: EqualColumns | None = None,
    ) -> None:
        targets = tuple(targets)
        tables = frozenset[int]().union(
            *(one.source.tables for one in targets if not one.is_blocked)
        )
        resolver = Resolver(condition.scope, targets, classes)
        self.filters.append(Filter(condition.expression, resolver, tables))

    def _match(
        self,
        equalities: Iterable[Equality],
        own: Sequence[Member],
        others: Sequence[Member],
        classes: EqualColumns | None = None,
        *,
        is_preserved: bool = False,
    ) -> None:
        """Record that a row of `own` needs a row of `others` with which `equalities` hold."""
        for one, other, matches_nulls in equalities:
            for first, second in ((one, other), (other, one)):
                key = first.expression, Resolver(first.scope, own, classes)
                partner = second.expression, Resolver(second.scope, others)
                self.matches.append(Match(key, partner, matches_nulls, is_preserved))

    def _match_sides(
        self, equalities: Sequence[Equality], left: Joined, right: Joined, join_type: str
    ) -> None:
        """Record how the sides of an outer, semi or anti join restrict each other."""
        for own, other, side in ((left, right, "LEFT"), (right, left, "RIGHT")):
            if join_type in {side, "FULL"}:
                self._match(equalities, own.members, other.nullable(), is_preserved=True)
            elif join_type != "ANTI" or own is right:
                self._match(equalities, own.members, other.members)

    def _match_subquery(
        self, condition: Condition, members: Sequence[Member], classes: EqualColumns
    ) -> None:
        """Record the equalities of an IN, `= ANY` or EXISTS condition, which is a semi join."""
        node = condition.expression
        query = node.this if isinstance(node, exp.Exists) else node.args.get("query")
        if isinstance(node, exp.EQ) and isinstance(node.expression, exp.Any):
            query = node.expression.this
        select = query.unnest() if isinstance(query, exp.Query) else None
        if select is None or (inner := self.scopes.get(id(select))) is None:
            return
        if isinstance(node, exp.Exists) and _has_only_matching_rows(select):
            equalities = equalities_in(_where_of(select, inner))
            self._match(equalities, members, inner.members, classes)
        elif isinstance(node, exp.In | exp.EQ) and len(select.expressions) == 1:
            item = Condition(bare(select.expressions[0]), inner)
            equality = Equality(Condition(node.this, condition.scope), item)
            self._match([equality], members, inner.members, classes)

    def _match_limits(self, condition: Condition, resolver: Resolver) -> None:
        """Record a comparison with a scalar subquery, as in `a.x >= (SELECT min(y) FROM b)`."""
        limits = []
        for own, operator, other in inequalities_of(condition.expression):
            select = other.unnest() if isinstance(other, exp.Subquery | exp.Paren) else other
            if (inner := self.scopes.get(id(select))) and len(select.expressions) == 1:
                item = bare(select.expressions[0])
                is_extreme = isinstance(item, exp.Min | exp.Max) and has_only(item, "this")
                key = item.this if is_extreme else item
                partner = key, Resolver(inner, inner.members)
                kind = inner.type_of(key) if isinstance(key, exp.Column) else UNKNOWN
                limits.append((Match((own, resolver), partner, False, False, operator), kind))
        # BETWEEN converts all operands to one type, so one end can round the numbers of the other.
        is_exact = not isinstance(condition.expression, exp.Between) or (
            len(limits) == 2 and limits[0][1] and limits[0][1] == limits[1][1]
        )
        self.matches += [match for match, kind in limits if is_exact or kind.is_time]


def _where_of(select: exp.Expr, joined: Joined) -> list[Condition]:
    where = select.args.get("where")
    return [Condition(part, joined) for part in conjuncts_of(where.this)] if where else []


def _has_only_matching_rows(select: exp.Expr) -> bool:
    """Return whether `select` is certainly empty if no row passes WHERE. An aggregate is not."""
    is_plain = has_only(select, "expressions", "from_", "joins", "where", "limit")
    parts = (part for item in select.expressions for part in item.walk())
    is_plain = is_plain and not outer_clauses(select, "order")
    return is_plain and all(isinstance(part, _PLAIN_ITEMS) for part in parts)


def _table_output(instance: int, columns: tuple[Column, ...]) -> Output:
    places = (Place(instance, index) for index in range(len(columns)))
    return output_of(
        OutputColumn(
            folded(column.name),
            Type.of(column.type),
            (Origin(at),),
            copy_of=(at,),
            spelling=column.name,
        )
        for at, column in zip(places, columns, strict=True)
    )


def _sampled(joined: Joined, node: exp.Expr) -> Joined:
    """Return `joined` with filter pushdown disabled, if a sample clause on `node` requires that.

    A sample such as `10 ROWS` must be drawn from the unfiltered rows, so it disables pushdown. If
    there is no sample, or the sample selects each row independently, `joined` is returned
    unchanged.
    """
    sample = node.args.get("sample")
    if sample is None or is_by_chance(sample):
        return joined
    return replace(joined, members=joined.blocked())


def reads_no_columns(star: exp.Expr) -> bool:
    """Return whether a star reads no columns, as in `count(*)` and `EXISTS (SELECT * ...)`."""
    if not isinstance(star, exp.Star):
        return False
    select = star.parent
    if not isinstance(select, exp.Select) or len(select.expressions) != 1:
        return isinstance(select, exp.Count)
    is_plain = not (select.args.get("distinct") or select.args.get("group"))
    return is_plain and isinstance(select.parent, exp.Exists)


def join_type_of(join: exp.Join) -> str:
    """Return the join type: INNER, LEFT, RIGHT, FULL, SEMI, ANTI, ASOF or POSITIONAL.

    Unrecognized joins are treated as POSITIONAL, which allows no pushdown.
    """
    side, kind, method = (str(join.args.get(name) or "") for name in ("side", "kind", "method"))
    is_known = has_only(join, "this", "on", "using", "side", "kind", "method")
    if not is_known or method not in {"", "ASOF", "NATURAL"}:
        return "POSITIONAL"
    if method == "ASOF":
        return "ASOF" if side in {"", "LEFT"} else "POSITIONAL"
    if kind in {"SEMI", "ANTI"} and not side:
        return kind
    if side in {"LEFT", "RIGHT", "FULL"} and kind in {"", "INNER", "CROSS", "OUTER"}:
        return side
    return "INNER" if not side and kind in {"", "INNER", "CROSS"} else "POSITIONAL"


def _shared(left: Joined, right: Joined, join: exp.Join) -> list[str] | None:
    """Return the column names on which a USING or NATURAL join matches rows, or None if unknown."""
    if join.args.get("method") != "NATURAL":
        return [folded(name.name) for name in join.args.get("using") or ()]
    earlier = join.parent.args["joins"][: join.index] if join.parent else ()
    if any(has_only(one, "this") for one in earlier):
        return None  # The join does not see the tables of `left` that precede a comma.
    ours, theirs = all_columns(left), all_columns(right)
    if not (ours.are_all and theirs.are_all) or "" in {*ours.names, *theirs.names}:
        return None
    return [name for name in ours.names if name in theirs.names]


def _members_of(join_type: str, left: Joined, right: Joined) -> tuple[Member, ...]:
    match join_type:
        case "INNER":
            return (*left.members, *right.members)
        case "LEFT":
            return (*left.members, *right.nullable())
        case "RIGHT":
            return (*left.nullable(), *right.members)
        case "FULL":
            return (*left.nullable(), *right.nullable())
        case "POSITIONAL":  # the result depends on the row order
            return (*left.blocked(), *right.blocked())
        case "ASOF":  # the nearest row on the right side depends on all of its rows
            return (*left.members, *right.blocked())
        case _:
            return left.members


def _is_transparent(node: exp.Select, has_special: bool) -> bool:
    """Return whether an outer query's filter can be pushed down through the SELECT `node`.

    Pushdown applies only to columns that the SELECT returns unchanged. In a grouped query, these
    are the grouping columns.
    """
    distinct, group = node.args.get("distinct"), node.args.get("group")
    if _is_limited(node) or node.args.get("qualify"):
        return False
    if distinct is not None and not has_only(distinct):
        return False
    if group is None:
        if node.args.get("having"):
            return False
    elif not has_only(group, "expressions", "all") or (
        has_special and group.find(exp.Rollup, exp.Cube, exp.GroupingSets, exp.Tuple, exp.Collate)
    ):
        return False
    return not (has_special and any(item.find(exp.Window) for item in node.expressions))


def _is_limited(node: exp.Expr) -> bool:
    return bool(node.args.get("limit") or node.args.get("offset"))


def _alias_of(item: exp.Expr) -> str:
    alias = item.args.get("alias")
    return folded(alias.name) if isinstance(alias, exp.TableAlias) else ""


def _named(item: exp.Expr, output: Output) -> Joined:
    """Return a join tree with `item` as its only member. `output` lists the item's columns."""
    return Joined.of(Source(_alias_of(item), output.with_alias(item.args.get("alias"))))


def _is_parenthesized_join(item: exp.Subquery) -> bool:
    """Return whether `item` is a parenthesized join, `(a JOIN b ...)`, rather than a query."""
    inner = item.this
    while isinstance(inner, exp.Subquery):
        if any(inner.args.get(name) for name in ("alias", *_SOURCE_ARGS)):
            return True
        inner = inner.this
    return isinstance(inner, exp.Table)
