"""Proves that executors can evaluate a relation independently, each on its own shards.

A relation is *replicated* if every executor can compute all of it. It is *partitioned* if each of
its rows is computed by exactly one executor. A table is one or the other. This module derives the
property for joins, subqueries, CTEs and set operations, together with the *partitioning columns*:
the columns in which equal values are on one executor.

A join of two partitioned relations needs an equality of columns that are placed by the same hash
function. Groups and windows need a partitioning column among their keys.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.aggregates import aggregates_in_subquery
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    from_clauses,
    group_keys,
    has_sets,
    subqueries,
    value_parts,
    window_keys,
)
from accel_dask.sql.bind.binder import join_type_of
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Key, Source, type_of
from accel_dask.sql.calls import calls_in, row_of
from accel_dask.sql.frontends.duckdb.ctes import cte_of, is_recursive
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated
from accel_dask.sql.nodes import (
    clauses_of,
    conjuncts_of,
    count_of,
    has_only,
    own_select,
    treats_null_as_false,
    unparenthesized,
)

_NOT_COLOCATED: Final = "the query joins several tables that are spread over executors"
_NEEDS_ALL_ROWS: Final = "a join needs all rows of a table that is spread over executors"
_NOT_COMPLETE: Final = "the rows of one group or window can be on several executors"
_SUBQUERY_CLAUSES: Final = (
    "distinct", "expressions", "from_", "group", "having", "joins", "qualify", "where", "windows",
    "with_",
)  # fmt: skip


class Placed(NamedTuple):
    """What is known about a column whose equal values, other than NULL, are on one executor."""

    colocation: int | None
    """A number that the column shares with the others whose values are on the same executors.

    It is None if only the column's statistics show that its values are apart.
    """
    has_nulls_together: bool = True
    """Whether one executor has all NULLs. An outer join can add NULLs on every executor."""
    may_be_null: bool = True


Columns = Mapping[Key, Placed]
"""The partitioning columns of the sources in a FROM clause."""
_NO_COLUMNS: Final[Columns] = MappingProxyType({})


class Reads(NamedTuple):
    """What some clauses read, directly or through CTEs."""

    tables: dict[int, exp.Table]
    """The references to datasets and to CTEs, by node ID."""
    ctes: dict[int, exp.CTE]


class Partitioning:
    """Analyzes the relations of one statement. Each check raises `NotMergeable` with its reason.

    The caller must exclude the constructs of `opaque_part`, such as collations.
    """

    def __init__(
        self,
        names: Names,
        tables: Mapping[int, Mapping[str, Placed]],
        computed: frozenset[int] = frozenset(),
    ) -> None:
        """Take the lowercase partitioning columns of each partitioned table, by its node ID.

        `computed` has the node IDs of the queries whose results the coordinator sends to all
        executors. They are replicated, whatever they read.
        """
        self.computed: Final = computed
        self._names, self._tables = names, tables
        self._reads: dict[int, Reads] = {}
        self._results: dict[int, dict[int, Placed] | NotMergeable] = {}

    def reads(self, parts: Iterable[exp.Expr]) -> Reads:
        """Return what `parts` read."""
        found = Reads({}, {})
        for part in parts:
            if id(part) not in self._reads:
                self._reads[id(part)] = self._read_by(part)
            found.tables.update(self._reads[id(part)].tables)
            found.ctes.update(self._reads[id(part)].ctes)
        return found

    def _read_by(self, part: exp.Expr) -> Reads:
        nodes = _outside(part, self.computed)
        tables = {id(n): n for n in nodes if isinstance(n, exp.Table) and not is_generated(n)}
        ctes = {}
        for table in (one for one in tables.values() if id(one) not in self._names.scans):
            if (cte := cte_of(table)) is None or is_recursive(cte):
                raise NotMergeable(f"the query reads the recursive CTE {table.name}")
            ctes[id(cte)] = cte
        inner = self.reads(ctes.values())
        return Reads(tables | inner.tables, ctes | inner.ctes)

    def scans(self, reads: Reads, *, are_partitioned: bool) -> tuple[Scan, ...]:
        """Return the partitioned or the replicated tables of `reads`, in the order of the text."""
        return tuple(
            scan
            for node, scan in self._names.scans.items()
            if node in reads.tables and (node in self._tables) is are_partitioned
        )

    def is_replicated(self, part: exp.Expr) -> bool:
        """Return whether `part` reads no partitioned table, and check that it is repeatable."""
        reads = self.reads([part])
        if not self._tables.keys().isdisjoint(reads.tables):
            return False
        check_repeatable([part, *reads.ctes.values()], self.computed)
        return True

    def rows(
        self, scope: SelectScope, outer: Columns = _NO_COLUMNS, deferred: exp.Join | None = None
    ) -> Columns:
        """Check that the rows that pass FROM and WHERE are partitioned, and return their columns.

        `outer` has the partitioning columns of the enclosing SELECTs, for correlated subqueries.
        `deferred` is an outer join whose unmatched rows the caller adds.
        """
        if not scope.is_simple:
            raise NotMergeable("the FROM clause is not a simple join of tables and subqueries")
        joins, select = _Joins(self._names, deferred), scope.select
        for clause, source in zip(from_clauses(select), scope.sources, strict=True):
            on = clause.args.get("on")
            if on is not None and not self.is_replicated(on):
                raise NotMergeable("a join condition reads a table that is spread over executors")
            joins.add(clause, source, self._source(clause.this, source))
        where = select.args.get("where")
        conditions = conjuncts_of(where.this) if where else []
        columns = joins.finish(conditions)
        self.check_subqueries(conditions, {**outer, **columns})
        return columns

    def _source(self, item: exp.Expr, source: Source) -> Mapping[str, Placed] | None:
        """Return the partitioning columns of a FROM item by name, or None if it is replicated."""
        if self.is_replicated(item):
            return None
        if id(item) in self._tables:
            return self._tables[id(item)]
        cte = cte_of(item) if isinstance(item, exp.Table) else None
        placed = self._result(cte.this if cte else item)
        names = source.output.names if source.output.is_complete else ()
        return {name: placed[at] for at, name in enumerate(names) if name and at in placed}

    def is_partitioned(self, query: exp.Expr) -> bool:
        """Return whether each executor can compute its own share of the result of `query`."""
        try:
            self._result(query)
        except NotMergeable:
            return False
        return True

    def _result(self, query: exp.Expr) -> dict[int, Placed]:
        """Check that the result of `query` is partitioned, and return its columns by position."""
        if id(query) not in self._results:
            try:
                self._results[id(query)] = self._analyze(_unwrapped(query))
            except NotMergeable as reason:
                self._results[id(query)] = reason
        if isinstance(known := self._results[id(query)], NotMergeable):
            raise known
        return known

    def _analyze(self, query: exp.Expr) -> dict[int, Placed]:
        if isinstance(query, exp.SetOperation) and has_only(
            query, "this", "expression", "distinct", "with_"
        ):
            return self._set_operation(query)
        # Row policies end in OFFSET 0, which only keeps the optimizer from moving conditions.
        offset = query.args.get("offset")
        clauses = (*_SUBQUERY_CLAUSES, *["offset"] * bool(offset and count_of(offset) == 0))
        if query.args.get("order") and _is_order_ignored(query):
            clauses += ("order",)
        if not isinstance(query, exp.Select) or not has_only(query, *clauses):
            raise NotMergeable("a subquery sorts or limits rows that are spread over executors")
        scope = SelectScope(query, self._names)
        columns = self.rows(scope)
        self.check_values(query, columns)
        self.check_groups(scope, columns)
        copies = {key[0].columns[key[1]].copy_of: one for key, one in columns.items()}
        outputs = self._names.columns_of(query).columns
        result = {
            at: copies[column.copy_of]
            for at, column in enumerate(outputs)
            if column.copy_of and column.copy_of in copies
        }
        if (distinct := query.args.get("distinct")) is not None:
            on = distinct.args.get("on")
            keys = on.expressions if on else ()
            if not (self._has_key(keys, scope, columns) if on else _has_whole_groups(result)):
                raise NotMergeable("equal rows of a subquery can be on several executors")
        return result

    def _set_operation(self, query: exp.SetOperation) -> dict[int, Placed]:
        left, right = self._result(query.this), self._result(query.expression)
        result = {
            at: Placed(
                one.colocation,
                one.has_nulls_together and right[at].has_nulls_together,
                one.may_be_null or right[at].may_be_null,
            )
            for at, one in left.items()
            if _are_colocated(one, right.get(at))
        }
        keeps_all = isinstance(query, exp.Union) and not query.args.get("distinct")
        if not (keeps_all or _has_whole_groups(result)):
            raise NotMergeable("equal rows of a set operation can be on several executors")
        return result

    def check_values(self, select: exp.Select, columns: Columns) -> None:
        """Check the subqueries of `select` outside FROM and WHERE."""
        self.check_subqueries(select.expressions, columns)
        later = ("distinct", "group", "having", "windows", "qualify", "order", "limit", "offset")
        self.check_subqueries(clauses_of(select, *later), _NO_COLUMNS)

    def check_subqueries(self, parts: Iterable[exp.Expr], columns: Columns) -> None:
        """Check that an executor has all the rows that the subqueries in `parts` need for its rows.

        A subquery must be replicated, be correlated with one of `columns` by an equality, or be
        compared with one of them by IN.
        """
        for query in (query for part in parts for query in subqueries(part)):
            if self.is_replicated(query) or self._is_in(query, columns):
                continue
            select, scans = _unwrapped(query), self.scans(self.reads([query]), are_partitioned=True)
            reason = f"a second table, {scans[0].reference.table}, is spread over executors"
            where = select.args.get("where")
            if not isinstance(select, exp.Select) or not where:
                raise NotMergeable(reason)
            own = self.rows(SelectScope(select, self._names), columns)
            pairs = _equalities(conjuncts_of(where.this), self._names)
            if not any(_are_colocated(own.get(a), columns.get(b)) for a, b in _both_ways(pairs)):
                raise NotMergeable(reason)
            self.check_values(select, {**columns, **own})

    def _is_in(self, query: exp.Expr, columns: Columns) -> bool:
        """Return whether `query` is the list of `x IN (SELECT y ...)`, with colocated columns.

        A NULL on another executor would turn false into NULL. Either neither column has NULLs, or
        the statement must treat false and NULL alike.
        """
        test = query.parent
        if not isinstance(test, exp.In) or query.arg_key != "query":
            return False
        try:
            theirs = self._result(query) if has_only(test, "this", "query") else {}
        except NotMergeable:
            return False
        left = unparenthesized(test.this)
        is_row = isinstance(left, exp.Tuple)
        for at, value in enumerate(left.expressions if is_row else [left]):
            if (own := self.placed(value, columns)) and _are_colocated(own, theirs.get(at)):
                if not is_row and not (own.may_be_null or theirs[at].may_be_null):
                    return True
                if not is_row or (own.has_nulls_together and theirs[at].has_nulls_together):
                    return treats_null_as_false(test)
        return False

    def placed(self, node: exp.Expr, columns: Columns) -> Placed | None:
        """Return how `node` is placed, if it refers to one of `columns`."""
        key = self._names.bindings.find(unparenthesized(node))
        return columns.get(key) if key else None

    def check_groups(self, scope: SelectScope, columns: Columns) -> bool:
        """Check that one executor has all rows of each group and window partition.

        Return whether the SELECT has any groups or windows.
        """
        select, group = scope.select, scope.select.args.get("group")
        keys = window_keys(select)
        if group is not None:
            keys.append([] if has_sets(group) else group_keys(group, scope))
        elif (
            select.args.get("having")
            or any(map(calls_in, value_parts(select)))
            or aggregates_in_subquery(select, self._names)
        ):
            raise NotMergeable("the query aggregates all rows")
        if not all(self._has_key(one, scope, columns) for one in keys):
            raise NotMergeable(_NOT_COMPLETE)
        return bool(keys)

    def _has_key(self, keys: Iterable[exp.Expr], scope: SelectScope, columns: Columns) -> bool:
        return any(
            one.has_nulls_together
            for key in map(unparenthesized, keys)
            if (one := self.placed(key, columns)) and not scope.names_other_item(key)
        )

    def has_values_apart(self, node: exp.Expr, scope: SelectScope, columns: Columns) -> bool:
        """Return whether no value of the expression `node`, except NULL, is on two executors."""
        node = unparenthesized(node)
        if isinstance(node, exp.Tuple):
            return self._has_key(node.expressions, scope, columns)
        if isinstance(node, exp.Case | exp.If):
            branches = node.args["ifs"] if isinstance(node, exp.Case) else [node]
            others = [node.args.get("default" if isinstance(node, exp.Case) else "false")]
            results = [*(branch.args["true"] for branch in branches), *filter(None, others)]
            values = [one for one in results if not isinstance(one, exp.Null)]
            return len(values) == 1 and self.has_values_apart(values[0], scope, columns)
        return self.placed(node, columns) is not None and not scope.names_other_item(node)


class _Joins:
    """Follows the joins of one FROM clause from left to right.

    An inner join of two partitioned sources can get its equality from a later join or from WHERE.
    Until then, the sources belong to different *components*.
    """

    def __init__(self, names: Names, deferred: exp.Join | None) -> None:
        self._names, self._deferred = names, deferred
        self._columns: dict[Key, Placed] = {}
        self._components: dict[Key, Source] = {}
        """For each of `_columns`, a source on whose executor its values are."""
        self._open: set[Source] = set()
        """One source of each component."""
        self._equalities: list[tuple[Key, Key]] = []
        self._visible: list[Source] = []
        self._has_comma = False

    def add(self, clause: exp.Expr, source: Source, columns: Mapping[str, Placed] | None) -> None:
        """Add a source with its partitioning `columns`, which are None if it is replicated."""
        kind = join_type_of(clause) if isinstance(clause, exp.Join) else "INNER"
        own = {(source, n): one for n, one in (columns or {}).items() if n in source.columns}
        pairs = self._pairs(clause, source)
        if kind not in {"SEMI", "ANTI"}:
            self._visible.append(source)
        if clause is self._deferred:
            # The join's equalities do not hold for the unmatched rows.
            self._columns = _padded(self._columns)
            self._add_columns(_padded(own), source)
            self._open |= set() if columns is None else {source}
        elif kind == "INNER":
            self._add_columns(own, source)
            self._open |= set() if columns is None else {source}
            self._equalities += pairs
            self._propagate()
            self._has_comma |= isinstance(clause, exp.Join) and not pairs
        elif columns is None:
            if self._open and kind in {"RIGHT", "FULL", "POSITIONAL"}:
                raise NotMergeable(_NEEDS_ALL_ROWS)
        elif kind == "RIGHT" and not self._open:
            self._equalities.clear()
            self._open.add(source)
            self._add_columns(own, source)
        else:
            self._add_outer(kind, own, pairs)

    def _add_outer(self, kind: str, own: Columns, pairs: Sequence[tuple[Key, Key]]) -> None:
        """Add a partitioned source whose unmatched rows matter, or those of the other side do."""
        left = self._columns
        matched = [a for a, b in _both_ways(pairs) if _are_colocated(left.get(a), own.get(b))]
        pads_left = kind in {"RIGHT", "FULL"}
        # A comma binds more loosely than a join, so such a join may pad only some of the sources.
        is_split = pads_left and (self._has_comma or len(self._open) > 1)
        if not matched or is_split or kind == "POSITIONAL":
            raise NotMergeable(_NOT_COLOCATED if self._open else _NEEDS_ALL_ROWS)
        if pads_left:
            self._columns = _padded(left)
            self._equalities.clear()
        if kind not in {"SEMI", "ANTI"}:
            self._add_columns(
                own if kind == "RIGHT" else _padded(own), self._components[matched[0]]
            )

    def _add_columns(self, columns: Columns, component: Source) -> None:
        self._columns |= columns
        self._components |= dict.fromkeys(columns, component)

    def _pairs(self, clause: exp.Expr, source: Source) -> list[tuple[Key, Key]]:
        """Return the pairs of columns that are equal in the rows that `clause` matches."""
        on = clause.args.get("on")
        pairs = _equalities(conjuncts_of(on), self._names) if on is not None else []
        using = [folded(one.name) for one in clause.args.get("using") or ()]
        # ASOF JOIN compares the last column of USING with >=.
        for name in using[:-1] if clause.args.get("method") == "ASOF" else using:
            # After an earlier USING, the name can stand for the column of any of these sources.
            left = [(one, name) for one in self._visible if name in one.columns]
            placed = [self._columns.get(key) for key in left]
            is_alike = len(left) == 1 or all(_are_colocated(placed[0], one) for one in placed)
            is_known = all(one.output.is_complete for one in self._visible)
            if left and is_alike and is_known and len({*map(self._components.get, left)}) == 1:
                pairs.append((left[0], (source, name)))
        return pairs

    def _propagate(self) -> None:
        """Unite the components that equalities connect, and add the columns that equal a key."""
        columns, components = self._columns, self._components
        is_changed = True
        while is_changed:
            is_changed = False
            for one, other in _both_ways(self._equalities):
                if one not in columns:
                    continue
                if other not in columns:
                    is_own = other[0] in self._visible and type_of(one) == type_of(other)
                    if is_own and type_of(one):
                        self._add_columns({other: columns[one]}, components[one])
                        is_changed = True
                elif _are_colocated(columns[one], columns[other]):
                    kept, merged = components[one], components[other]
                    self._open -= {merged} - {kept}
                    components |= {key: kept for key in components if components[key] is merged}

    def finish(self, conditions: Sequence[exp.Expr]) -> Columns:
        """Apply the `conditions` of WHERE, and return the partitioning columns."""
        self._equalities += _equalities(conditions, self._names)
        self._propagate()
        if len(self._open) != 1:
            raise NotMergeable(_NOT_COLOCATED if self._open else "no source is partitioned")
        return self._columns


def check_repeatable(parts: Iterable[exp.Expr], computed: frozenset[int] = frozenset()) -> None:
    """Check that every executor gets the same results for the subqueries in `parts`.

    The queries whose node IDs are in `computed` are evaluated only once, and are not checked.
    """
    for query in (
        n for part in parts for n in _outside(part, computed) if isinstance(n, exp.Query)
    ):
        nodes = _outside(query, computed)
        distinct, offset = query.args.get("distinct"), query.args.get("offset")
        if (
            query.args.get("limit")
            or (offset and count_of(offset) != 0)
            or any(isinstance(node, exp.Window) for node in nodes)
            or (isinstance(distinct, exp.Distinct) and distinct.args.get("on"))
        ):
            raise NotMergeable("the result of a subquery depends on the row order")
        for row in filter(None, (row_of(n) for n in nodes if isinstance(n, exp.Func))):
            if row.is_aggregate and not row.ignores_order:
                raise NotMergeable(f"{row.name} depends on the row order")


def _is_order_ignored(query: exp.Expr) -> bool:
    """Return whether only SELECTs that aggregate the rows of `query` in any order read them."""
    while isinstance(query.parent, exp.Subquery) and has_only(query.parent, "this", "alias"):
        query = query.parent
    sources = [query]
    if isinstance(cte := query.parent, exp.CTE):
        sources = [table for table in query.root().find_all(exp.Table) if cte_of(table) is cte]
    for reader in map(own_select, sources):
        calls = [call for part in value_parts(reader) for call in calls_in(part)] if reader else []
        if not calls or not all(row and row.ignores_order for row in map(row_of, calls)):
            return False
    return True


def _outside(part: exp.Expr, computed: frozenset[int]) -> list[exp.Expr]:
    """Return the nodes of `part` that are not in one of the queries `computed`."""
    return [n for n in part.walk(prune=lambda n: id(n) in computed) if id(n) not in computed]


def _are_colocated(one: Placed | None, other: Placed | None) -> bool:
    return bool(one and other and one.colocation is not None and one.colocation == other.colocation)


def _has_whole_groups(columns: Mapping[int, Placed]) -> bool:
    return any(one.has_nulls_together for one in columns.values())


def _padded(columns: Columns) -> dict[Key, Placed]:
    return {key: Placed(one.colocation, has_nulls_together=False) for key, one in columns.items()}


def _equalities(conditions: Iterable[exp.Expr], names: Names) -> list[tuple[Key, Key]]:
    """Return the two columns of each condition that means `a = b`."""
    found = filter(None, map(names.equated_columns, conditions))
    return [(left, right) for left, right, matches_nulls in found if not matches_nulls]


def _both_ways(pairs: Iterable[tuple[Key, Key]]) -> Iterator[tuple[Key, Key]]:
    for one, other in pairs:
        yield from ((one, other), (other, one))


def _unwrapped(query: exp.Expr) -> exp.Expr:
    while isinstance(query, exp.Subquery) and has_only(query, "this", "alias"):
        query = query.this
    return query
