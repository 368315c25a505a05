"""Resolves a statement's column references, and detects references to outer queries."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Set
from copy import copy
from dataclasses import replace
from functools import cached_property
from typing import Final

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.sql.bind.binder import bind
from accel_dask.sql.bind.inference import Inference, declared_type
from accel_dask.sql.bind.result_columns import is_by_all, ordered_by
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.sources import UNKNOWN_OUTPUT, Joined, Member, Output, Place, Source
from accel_dask.sql.bind.sources import Key as SourceKey
from accel_dask.sql.calls import is_aggregate, is_in_aggregate
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated
from accel_dask.sql.nodes import (
    BASIC_COMPARISONS,
    aliased_expressions,
    aliases_of,
    bare,
    clauses_of,
    column_at,
    equated,
    is_array_query,
    is_cast,
    is_joined_list,
    outer_clauses,
    outermost,
    own_nodes,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import CATALOG, Edit, ParsedQuery, called, whole_chain
from accel_dask.sql.types import UNKNOWN, Type

Key = tuple[str, str]
"""The identity of a column: the pair (table name or alias, column name), in lowercase.

The table name is empty if several tables share the column, as with USING. For a struct field, the
second element is the column name and the field names, joined with NUL characters. For example, the
field `t.address.city` has the table name `t` and the names `address` and `city`.
"""
_ALIASES_FIRST: Final = frozenset(["distinct", "group", "having", "order", "where"])


class Names:
    """A bound statement: its tree, its tables, and what each of its names refers to."""

    def __init__(
        self, parsed: ParsedQuery, scans: Iterable[Scan], *, has_definitions: bool = False
    ) -> None:
        """Bind `parsed`. `scans` has one scan for each of `parsed.tables`."""
        self.parsed = parsed
        self.scans = {id(scan.reference.node): scan for scan in scans}
        """The scans in the order of the SQL text, by the ID of their table node."""
        self.has_definitions = has_definitions
        """Whether views or grants have been expanded into the statement.

        The statement's tables can then have columns that the user must not see, so no pass may
        infer anything from a column that the statement does not read. See `columns.may_read`.
        """
        tables = [(scan.reference.node, scan.route) for scan in self.scans.values()]
        self.bindings = bind(parsed.tree, tables, parsed.find_all)

    def with_edits(self, edits: Iterable[Edit]) -> Names:
        """Return the same statement with more edits to apply when it is printed."""
        names = copy(self)
        names.parsed = replace(self.parsed, edits=(*self.parsed.edits, *edits))
        return names

    def columns_of(self, query: exp.Expr) -> Output:
        """Return the output columns of a SELECT or set operation."""
        return self.bindings.outputs.get(id(query), UNKNOWN_OUTPUT)

    @cached_property
    def types(self) -> Inference:
        return Inference(self.bindings)

    def type_of(self, node: exp.Expr) -> Type:
        """Return the type of the expression `node`, which can be `UNKNOWN`."""
        try:
            return self.types.of(node)
        except RecursionError:
            return UNKNOWN

    def table_column(self, column: exp.Expr) -> tuple[Scan, Column] | None:
        """Return the scan and dataset column that `column` refers to, or None if uncertain."""
        key = self.bindings.find(column)
        scan = self.scans.get(id(key[0].node)) if key is not None else None
        if key is None or scan is None:
            return None
        (origin,) = key[0].columns[key[1]].origins
        return scan, scan.route.columns[origin.place.column]

    def equated_columns(self, condition: exp.Expr) -> tuple[SourceKey, SourceKey, bool] | None:
        """Return the result of `equated` if the operands are columns or their lossless casts."""
        if (found := equated(condition)) is None:
            return None
        one, other = (self.bindings.find(self._uncast(x)) for x in found[:2])
        return (one, other, found[2]) if one and other else None

    def _uncast(self, node: exp.Expr) -> exp.Expr:
        # DuckDB compares UHUGEINT with a signed type as DOUBLE.
        to = declared_type(node.args["to"]) if is_cast(node) else UNKNOWN
        is_exact = to and to.name != "UHUGEINT" and to.includes(self.type_of(node.this))
        return unparenthesized(node.this) if is_exact else node

    def rejects_nulls(self, condition: exp.Expr, source: Source) -> bool:
        """Return whether `condition` is never true if all columns of `source` are NULL."""
        if not isinstance(condition, (*BASIC_COMPARISONS, exp.Between, exp.In, exp.Like)):
            return False
        key = self.bindings.find(unparenthesized(condition.this))
        # A comparison with ALL is true for an empty list.
        return key is not None and key[0] is source and not condition.find(exp.All, exp.Query)

    def at(self, place: Place) -> tuple[Scan, Column]:
        """Return the scan and dataset column of `place`."""
        scan = self.scans[id(self.bindings.nodes[place.table])]
        return scan, scan.route.columns[place.column]

    def own_prefixes(self, text: SplicedText, tenant: TenantId) -> Iterator[Edit]:
        """Yield edits that remove `tenant.` or `accel.tenant.` from qualified column names.

        For example, `acme.orders.amount` becomes `orders.amount`. The prefix must be removed
        because executors have no schema with the tenant's name.

        Raises:
            UnsupportedQuery: If the unqualified name would refer to another table.
        """
        own = folded(tenant)
        for column, joined in self.bindings.columns.values():
            if column.args.get("db") is None:
                continue
            words = [folded(part.name) for part in column.parts]
            place = 2 if words[:2] == [CATALOG, own] else int(words[0] == own)
            sources = joined.named(words[place]) if 0 < place < len(words) - 1 else []
            if not any(source.tenant for source in sources):
                continue
            if not sources[0].tenant:
                raise UnsupportedQuery(
                    f"The column reference {'.'.join(words)} is ambiguous. Give the table an alias."
                )
            first, table = (text.span(column.parts[at]) for at in (0, place))
            if first is not None and table is not None:
                yield Edit(start=first[0], end=table[0], replacement="")

    def is_closed(self, query: exp.Expr, without: Iterable[exp.Expr] = ()) -> bool:
        """Return whether the subquery `query` is certainly independent of its outer queries.

        The nodes in `without` are not examined.
        """
        ignored = {*map(id, without)}
        pending = [(query, frozenset[Source]())]
        while pending:
            node, own = pending.pop()
            if id(node) in ignored:
                continue
            if isinstance(node, exp.Select):
                scope = SelectScope(node, self)
                if not scope.is_simple:
                    return False
                own = own.union(scope.sources)
            elif (
                (isinstance(node, exp.With) and node.recursive)
                or (isinstance(node, exp.Lateral | exp.Unnest) and not is_joined_list(node))
                or (_is_name(node) and not self._is_own(node, own))
            ):
                return False
            pending += [(child, own) for child in node.iter_expressions()]
        return True

    def _is_own(self, node: exp.Expr, own: frozenset[Source]) -> bool:
        """Return whether the name `node` certainly means one of the sources `own`, or an alias."""
        if parameter := _lambda_parameter(node):  # DuckDB prefers any table or struct.
            return not self.bindings.may_have(parameter)
        if (known := self.bindings.columns.get(id(node))) is None:
            return id(node) in self.bindings.item_names
        column, joined = known
        if column.is_star:
            is_inside = own.issuperset(member.source for member in joined.members)
            return is_inside and joined.starred_by(column) is not None
        first = folded(column.parts[0].name)
        # The binder knows which sources are visible. For example, ON does not see later tables.
        for scope in (joined, *joined.enclosing()):
            if not own.issuperset(member.source for member in scope.members):
                break
            if sources := scope.owners(column):
                may_move = scope is not joined and id(node) in self._in_outer_aggregates
                is_certain = all(one.output.is_complete for one in sources) and not may_move
                is_alias = scope is joined and _is_alias(column, joined) and _prefers_alias(node)
                if is_certain and (is_alias or id(node) not in self._ungrouped):
                    return True
                # DuckDB then looks outside. It has qualified a SELECT's own column by that time.
                names = {one.name for one in sources} | ({first} if scope is not joined else set())
                return not self._outer_may_have(node, names)
        return _is_alias(column, joined) and self.reaches_alias(node, first)

    def reaches_alias(self, node: exp.Expr, alias: str) -> bool:
        """Return whether no column of an outer query can hide `alias` from the name `node`."""
        return _prefers_alias(node) or not self._outer_may_have(node, {alias})

    @cached_property
    def _in_outer_aggregates(self) -> frozenset[int]:
        """The IDs of the nodes in aggregates that read no column of the SELECT they are in.

        Such an aggregate belongs to the nearest outer query that has its names and allows it.
        """
        found = set[int]()
        for call in filter(is_aggregate, self.parsed.nodes):
            whole = outermost(call, exp.Filter, exp.WithinGroup)
            members = self.bindings.scopes.get(id(call.parent_select), Joined()).members
            keys = filter(None, map(self.bindings.find, own_nodes(whole)))
            if not any(source is one.source for source, _ in keys for one in members):
                found.update(map(id, outermost(whole, exp.Dot).walk()))
        return frozenset(found)

    @cached_property
    def _ungrouped(self) -> frozenset[int]:
        """The IDs of the names in HAVING that might be ungrouped columns of the clause's SELECT."""
        found, find = set[int](), self.bindings.find
        for having in self.parsed.find_all(exp.Having):
            select = having.parent or having
            members = self.bindings.scopes.get(id(select), Joined()).members
            # A plain result column is a grouping key, or else the query is invalid.
            lists = (one.expressions for one in (select, *clauses_of(select, "group")))
            items = [bare(item) for one in lists for item in one]
            keys = {*map(find, items)} - {None}
            key_calls = {*map(_plain_call, items)} - {None}
            for node in filter(_is_name, having.walk()):
                is_direct, key = node.parent_select is select, find(node)
                is_grouped = is_in_aggregate(node) or _plain_call(node.parent) in key_calls
                if key not in keys and not (is_direct and is_grouped):
                    is_other = key and all(key[0] is not one.source for one in members)
                    found.update(() if is_other else [id(node)])
        return frozenset(found)

    def _outer_may_have(self, node: exp.Expr, names: Set[str]) -> bool:
        """Return whether a query around the SELECT of `node` might make one of `names` visible."""
        while (query := node.find_ancestor(exp.Query)) is not None:
            node = select = query
            while isinstance(select, exp.SetOperation | exp.Subquery):
                select = select.this
            # The binder gives a CTE no outer scope, but DuckDB uses that of the CTE's query.
            scope = self.bindings.scopes.get(id(select))
            if scope is None or any(any(map(one.may_have, names)) for one in scope.enclosing()):
                return True
        return False


class SelectScope:
    """The sources in the FROM clause of one SELECT."""

    def __init__(self, select: exp.Select, names: Names) -> None:
        self.select = select
        self.names = names
        from_ = select.args.get("from_")
        self._nodes = [from_.this] if from_ is not None else []
        self._nodes += [join.this for join in select.args.get("joins") or ()]
        known = names.bindings.sources
        self.sources = tuple(
            known.get(id(node)) or Source(folded(node.alias_or_name), UNKNOWN_OUTPUT)
            for node in self._nodes
        )
        self._all = Joined(tuple(map(Member, self.sources)))
        self._resolved: dict[int, tuple[exp.Column, Key | None]] = {}
        """The results of `resolve`, keyed by node ID.

        Each entry keeps its node alive, so that Python cannot give the ID to another node.
        """
        self.scans = {
            source.name: names.scans[id(node)]
            for source, node in zip(self.sources, self._nodes, strict=True)
            if id(node) in names.scans
        }
        """The scans, by their name or alias in FROM."""
        self.aliases = aliases_of(select)

    @property
    def is_plain(self) -> bool:
        """Whether the FROM clause `is_simple`, and either has one source or names each of them."""
        return self.is_simple and (len(self._nodes) == 1 or all(s.name for s in self.sources))

    @property
    def is_simple(self) -> bool:
        """Whether the FROM clause is simple enough to analyze and rewrite.

        No two tables or subqueries may have the same name. The clause must not contain a PIVOT, a
        sample or a nested join. An ORDER BY outside the SELECT must not read its tables.
        """
        if self._is_read_outside() or self._is_alias_ignored():
            return False
        names = [source.name for source in self.sources if source.name]
        return len({*names}) == len(names) and all(
            (node.alias_or_name or _is_query(node))
            and not any(node.args.get(name) for name in ("joins", "pivots", "sample"))
            and (
                source.output.is_complete
                if is_joined_list(node) or _is_constant(node)
                else isinstance(node, exp.Table | exp.Subquery) and not node.alias_column_names
            )
            for node, source in zip(self._nodes, self.sources, strict=True)
        )

    def _is_read_outside(self) -> bool:
        """Return whether `(SELECT ...) ORDER BY` has a key that is not a result column.

        DuckDB evaluates such a key as a part of the SELECT, in which it can even aggregate.
        """
        keys = [x.this for order in outer_clauses(self.select, "order") for x in order.expressions]
        names = self.names.columns_of(self.select).order_names if keys else ()
        return not all(ordered_by(key, names) or is_by_all(key) for key in keys)

    def _is_alias_ignored(self) -> bool:
        """Return whether `ARRAY(SELECT ...)` sorts by `*`, or by a column that hides an alias."""
        orders = [*clauses_of(self.select, "order"), *outer_clauses(self.select, "order")]
        keys = (unparenthesized(one.this) for order in orders for one in order.expressions)
        is_array = bool(orders) and is_array_query(self.select)
        return is_array and any(
            is_by_all(key) or (self.names_other_item(key) and self.resolve(key)) for key in keys
        )

    @property
    def is_known(self) -> bool:
        """Whether the columns of all sources are known."""
        return all(source.output.is_complete for source in self.sources)

    def may_have(self, name: str) -> bool:
        """Like `Joined.may_have`, but for all clauses, including ON of a SEMI or ANTI join."""
        return name in self.aliases or self._all.may_have(name)

    def is_alias(self, column: exp.Column) -> bool:
        """Return whether `column` refers to an alias in the select list.

        The caller must first check that no table in FROM has a column with this name. A name can
        also be both an alias and a table name. It then means the alias in ORDER BY, and the table's
        whole row elsewhere.
        """
        name = folded(column.name)
        is_row = any(source.name == name for source in self.sources)
        is_row = is_row and not isinstance(column.parent, exp.Ordered)
        return not column.table and name in self.aliases and not is_row

    def is_own_alias(self, column: exp.Expr) -> bool:
        """Return whether `column` is selected under its own name, as in `SELECT t.x AS x`."""
        named, key = self._aliased.get(folded(column.name), ()), self.resolve(column)
        return (
            key is not None and len(named) == 1 and self.resolve(unparenthesized(named[0])) == key
        )

    @cached_property
    def _aliased(self) -> dict[str, list[exp.Expr]]:
        return aliased_expressions(self.select)

    def names_other_item(self, node: exp.Expr) -> bool:
        """Return whether `node` is a name that the select list gives to another expression."""
        is_name = isinstance(node, exp.Column) and not node.table
        return is_name and folded(node.name) in self.aliases and not self.is_own_alias(node)

    def column(self, column: exp.Expr) -> Column | None:
        """Return the dataset column that `column` refers to, or None if that is uncertain."""
        found = self.names.table_column(column)
        return found[1] if found is not None else None

    def spelling_of(self, column: exp.Column) -> str:
        """Return DuckDB's result column name for `column`, with its exact letter case."""
        known = self.names.bindings.columns.get(id(column))
        return (known[1] if known is not None else self._all).spelling_of(column)

    def resolve(self, column: exp.Expr) -> Key | None:
        """Return the source column that `column` refers to, or None if that is uncertain."""
        if not isinstance(column, exp.Column):
            return None
        if id(column) not in self._resolved:
            self._resolved[id(column)] = column, self._resolve(column)
        return self._resolved[id(column)][1]

    def underlying(self, column: exp.Expr) -> Key | None:
        """Return the result of `resolve`, but for a USING column the column that supplies it."""
        key, joined = self.resolve(column), self.names.bindings.scopes.get(id(self.select))
        found = joined.unqualified(key[1]) if key and not key[0] and joined else None
        return (found[0].name, found[1]) if found else key

    def written_fields(self, column: exp.Column) -> list[str]:
        """Return the names of the struct fields in `column`, in the letter case of the query."""
        field = None if self._all.key_of(column) else self._all.field_of(column)
        return [part.name for part in column.parts[-len(field.path) :]] if field else []

    def _resolve(self, column: exp.Column) -> Key | None:
        key = self._all.key_of(column)
        if key is not None:
            return key[0].name, key[1]
        field = self._all.field_of(column)
        if field is not None:
            return field.column[0].name, "\0".join((field.column[1], *field.path))
        name = folded(column.name)
        is_shared = not column.table and self.is_known
        # A column that two sources share, as with USING, belongs to neither of them.
        is_shared = is_shared and any(name in source.columns for source in self.sources)
        return ("", name) if is_shared else None


def _is_query(source: exp.Expr) -> bool:
    return isinstance(source, exp.Subquery) and isinstance(
        source.this, exp.Select | exp.SetOperation
    )


def _is_constant(source: exp.Expr) -> bool:
    """Return whether `source` is a constant series or a constant VALUES list."""
    return is_generated(source) and not source.find(exp.Column, exp.Dot, exp.Query)


def _plain_call(node: exp.Expr | None) -> Hashable | None:
    """Return the function and the arguments of a call on only columns, such as `lower(x)`."""
    if node is None or not called(node) or isinstance(node.parent, exp.Dot):  # `r.f(x)` has an `r`.
        return None
    columns = [one for one in node.iter_expressions() if isinstance(one, exp.Column)]
    if len(columns) < len([*node.iter_expressions()]):
        return None
    options = [one for one in node.args.items() if not isinstance(one[1], exp.Expr | list)]
    names = [(one.arg_key, *(part.name for part in one.parts)) for one in columns]
    return called(node), *options, *names


def _is_alias(column: exp.Column, joined: Joined) -> bool:
    name = folded(column.name)
    return not column.table and name in joined.aliases and not joined.named(name)


def _prefers_alias(name: exp.Expr) -> bool:
    """Return whether DuckDB certainly tries the aliases for `name` before the outer columns.

    It does not in QUALIFY or in an aggregate. Nor does it in a window or a result column, which
    DuckDB binds again wherever it is used.
    """
    node, may_be_aggregated = name, False
    while (parent := (node := whole_chain(node)).parent) and not isinstance(parent, exp.Query):
        # In `x.sum()`, the argument is outside the call.
        may_be_aggregated |= is_aggregate(node) or isinstance(node, exp.Dot)
        node = parent
    return node.arg_key in _ALIASES_FIRST and not may_be_aggregated


def _is_name(node: exp.Expr) -> bool:
    return column_at(node) is not None


def _lambda_parameter(name: exp.Expr) -> str:
    """Return `v` for the name in `v.x` or `v.f()`, if the innermost lambda has that parameter."""
    function = name.find_ancestor(exp.Lambda) if isinstance(name, exp.Dot) else None
    parameters = [folded(one.name) for one in function.expressions] if function else []
    return first if parameters and (first := folded(name.this.name)) in parameters else ""
