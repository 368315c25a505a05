"""Determines whether each SELECT in a query can be split across executors.

A spread table is a table whose shards are spread over several executors. A part is the query that
one executor runs on its shards, and the coordinator is the executor that merges the parts.

A block is a SELECT whose FROM and WHERE clauses are partitioned; see `partitioning`. Each executor
can evaluate these clauses on its own shards, and the union of their results is the complete set of
rows.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from types import MappingProxyType
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.distribute.aggregates import (
    aggregates_in_subquery,
)
from accel_dask.query_planner.distribute.clauses import (
    NotMergeable,
    group_elements,
    group_keys,
    has_sets,
    source_parts,
    span_of,
    subqueries,
    value_parts,
)
from accel_dask.query_planner.distribute.deferred import Deferred, correlation, outer_join
from accel_dask.query_planner.distribute.gathering import ignores_duplicates
from accel_dask.query_planner.distribute.partitioning import (
    Columns,
    Partitioning,
    Placed,
    Reads,
    check_repeatable,
)
from accel_dask.sql.bind.identity import identity, may_add_keys
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import calls_in
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.functions.table import UNREPEATABLE
from accel_dask.sql.nodes import (
    bare,
    clauses_of,
    count_of,
    is_joined_list,
    limit_of,
    opaque_part,
    own_nodes,
    own_select,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.clock import reads_clock
from accel_dask.sql.tree import called

_CLAUSE_LIST: Final = """
distinct expressions from_ group having joins limit offset order qualify where with_
"""
_BLOCK_CLAUSES: Final = frozenset(_CLAUSE_LIST.split())
_SOURCE_CLAUSES: Final = _BLOCK_CLAUSES | {"windows"}
_NOT_DISTRIBUTABLE: Final = (
    exp.Unnest,
    exp.Explode,
    exp.RespectNulls,
)


class BlockKind(Enum):
    """What each executor returns for a distributed SELECT. The values appear in EXPLAIN."""

    ROWS = "selected rows"
    """The query has no aggregation, and each executor returns finished result rows."""
    GROUPS = "partial results"
    """Each executor returns partial aggregates for the groups in its shards."""
    COMPLETE = "complete results"
    """The query has groups or windows, and each executor returns finished result rows.

    This requires that all rows of each group or window partition are on one executor.
    """
    SOURCE = "rows joined and filtered"
    """Each executor evaluates only FROM and WHERE, and the coordinator evaluates the rest."""


@dataclass(slots=True)
class Block:
    """A SELECT that is split across executors, each of which reads its own shards."""

    select: exp.Select
    scope: SelectScope
    partitioned: tuple[Scan, ...]
    """The tables of which each executor reads its own shards."""
    replicated: tuple[Scan, ...]
    """The other tables that the SELECT reads. Every executor has all of their shards."""
    ctes: tuple[exp.CTE, ...]
    """The CTEs that the executors evaluate, in the order of the text."""
    has_values_apart: Callable[[exp.Expr], bool]
    """Returns whether no value of an expression, except NULL, occurs on two executors."""
    computed: frozenset[int]
    """See `Partitioning.computed`."""
    kind: BlockKind = BlockKind.ROWS
    keys: list[exp.Expr] = field(default_factory=list)
    """The grouping keys."""
    limit: int | None = None
    """The maximum number of rows needed from each executor: the sum of LIMIT and OFFSET."""
    deferred: Deferred = field(default_factory=Deferred)

    @property
    def table(self) -> Scan | None:
        """The partitioned table, if there is only one and the SELECT's own FROM clause names it."""
        first, *others = self.partitioned
        return None if others or own_select(first.reference.node) is not self.select else first

    @property
    def has_sets(self) -> bool:
        """Whether the block uses GROUPING SETS, ROLLUP or CUBE."""
        return has_sets(self.select.args.get("group"))


class BlockReader:
    """Determines how each SELECT of one statement can be split across executors."""

    def __init__(
        self,
        text: SplicedText,
        names: Names,
        partitioned: Mapping[int, Mapping[str, Placed]] = MappingProxyType({}),
        computed: frozenset[int] = frozenset(),
    ) -> None:
        """Create a reader for one statement. See `Partitioning` for the last two arguments."""
        self._text = text
        self._names = names
        self._partitioning = Partitioning(names, partitioned, computed)

    def read(self, select: exp.Select) -> Block:
        """Split `select` so that each executor returns rows or partial aggregates.

        Raises:
            NotMergeable: If `select` cannot be computed in this way.
        """
        calls = [call for part in value_parts(select) for call in calls_in(part)]
        is_grouped = bool(calls or clauses_of(select, "group", "having"))
        values, scope = (
            calls if is_grouped else select.expressions,
            SelectScope(select, self._names),
        )
        self._check_clauses(scope, _BLOCK_CLAUSES)
        deferred = outer_join(scope, self._partitioning, self._names) if is_grouped else None
        if deferred is None and (is_grouped or ignores_duplicates(select, self._names)):
            deferred = correlation(scope, self._names)
        block, columns = self._block(
            scope, [*source_parts(select), *values], deferred or Deferred()
        )
        self._partitioning.check_subqueries(values, columns)
        parts = [*source_parts(select), *select.expressions, *calls]
        self._check_whole(scope, parts, block.deferred.conditions)
        if (keys := _keys_of(block.scope)) is not None:
            block.kind, block.keys = BlockKind.GROUPS, keys
        block.limit = _limit(select)
        return block

    def grouping_keys(self, scope: SelectScope) -> list[exp.Expr]:
        """Return the keys of a SELECT that has one grouping set and can aggregate in two phases.

        The SELECT is not split across executors, so its joins can be of any kind.

        Raises:
            NotMergeable: If the SELECT cannot be computed in this way.
        """
        select = scope.select
        self._check_clauses(scope, _BLOCK_CLAUSES - {"qualify"})
        calls = [call for part in value_parts(select) for call in calls_in(part)]
        self._check_whole(scope, parts := [*source_parts(select), *select.expressions, *calls])
        check_repeatable(parts)
        if not scope.is_plain or any(one.find(exp.Query) for one in (*select.expressions, *calls)):
            raise NotMergeable("a subquery has no name, or is in the select list or an aggregate")
        _limit(select)
        keys, group = _keys_of(scope), select.args.get("group")
        is_grouped = group or select.args.get("having") or any(map(calls_in, value_parts(select)))
        if keys is None or has_sets(group) or (is_grouped and select.args.get("distinct")):
            raise NotMergeable("the query does not have exactly one level of groups")
        return keys

    def _check_whole(
        self, scope: SelectScope, parts: list[exp.Expr], deferred: Sequence[exp.Expr] = ()
    ) -> None:
        select = scope.select
        self._check_deterministic(_without_with(select))
        self._check_functions(*_without_with(select))
        self._check_columns(scope, parts, deferred)
        if aggregates_in_subquery(select, self._names):
            raise NotMergeable("a subquery aggregates rows of the outer query")

    def read_complete(self, select: exp.Select) -> Block:
        """Split `select` so that each executor computes final result rows.

        This requires that all rows of a group or window partition are on the same executor.

        Raises:
            NotMergeable: If `select` cannot be computed in this way.
        """
        parts = _without_with(select)
        block, columns = self._rows_of(select, _BLOCK_CLAUSES | {"windows"}, parts)
        if not self._partitioning.check_groups(block.scope, columns):
            raise NotMergeable("the query has neither groups nor windows")
        self._partitioning.check_values(select, columns)
        self._check_deterministic(parts)
        self._check_columns(block.scope, [])
        block.kind = BlockKind.COMPLETE
        block.limit = _limit(select)
        return block

    def read_source(self, select: exp.Select) -> Block:
        """Split `select` so that the executors evaluate only FROM and WHERE.

        Raises:
            NotMergeable: If `select` cannot be computed in this way.
        """
        parts = source_parts(select)
        block, _ = self._rows_of(select, _SOURCE_CLAUSES, parts)
        self._check_deterministic(parts)
        self._check_functions(*parts)
        self._check_columns(block.scope, parts)
        if any(not _is_equi_join(join, block.scope) for join in select.args.get("joins") or ()):
            raise NotMergeable("a join has no equality condition, so its result can be very large")
        if may_add_keys(block.scope):
            # The key for a struct's field is the whole struct, but executors would send the field.
            raise NotMergeable("HAVING might add a key to GROUP BY ALL")
        block.kind = BlockKind.SOURCE
        return block

    def _rows_of(
        self, select: exp.Select, clauses: frozenset[str], parts: list[exp.Expr]
    ) -> tuple[Block, Columns]:
        """Check that `select` can be split across executors at all, and return its `Block`.

        `clauses` names the clauses that the SELECT can have. `parts` are the syntax nodes that the
        executors will evaluate. The second result has the partitioning columns of the rows.
        """
        scope = SelectScope(select, self._names)
        self._check_clauses(scope, clauses)
        return self._block(scope, parts, Deferred())

    def _block(
        self, scope: SelectScope, parts: list[exp.Expr], deferred: Deferred
    ) -> tuple[Block, Columns]:
        partitioning = self._partitioning
        columns = partitioning.rows(scope, deferred=deferred.outer_join)
        reads = partitioning.reads(parts)
        block = Block(
            scope.select,
            scope,
            partitioning.scans(reads, are_partitioned=True),
            partitioning.scans(reads, are_partitioned=False),
            self._ctes(reads, parts),
            lambda node: partitioning.has_values_apart(node, scope, columns),
            partitioning.computed,
            deferred=deferred,
        )
        return block, columns

    def _ctes(self, reads: Reads, parts: list[exp.Expr]) -> tuple[exp.CTE, ...]:
        """Check that the executors can evaluate the CTEs of `reads`, and return those CTEs.

        A CTE is omitted if it is defined inside another one or inside `parts`.
        """
        bodies = (*parts, *(cte.this for cte in reads.ctes.values()))
        nested = {id(cte) for body in bodies for cte in body.find_all(exp.CTE)}
        outermost = (cte for node, cte in reads.ctes.items() if node not in nested)
        ctes = sorted(outermost, key=lambda cte: span_of(cte, self._text))
        if len({folded(cte.alias) for cte in ctes}) < len(ctes):
            raise NotMergeable("the query has two CTEs with the same name")
        for cte in ctes:
            if not self._names.is_closed(cte.this):
                raise NotMergeable("the table that a column belongs to cannot be determined")
            selects = cte.find_all(exp.Select)
            if part := next(filter(None, map(opaque_part, selects)), ""):
                raise NotMergeable(f"the query uses {part}")
        self._check_deterministic([*ctes])
        # A CTE that is also read elsewhere is evaluated twice, and must give the same rows.
        others = (t for t in self._names.parsed.find_all(exp.Table) if id(t) not in reads.tables)
        shared = {id(cte): cte for cte in map(cte_of, others) if cte and id(cte) in reads.ctes}
        check_repeatable(
            [*shared.values(), *self._partitioning.reads(shared.values()).ctes.values()],
            self._partitioning.computed,
        )
        return tuple(ctes)

    def _check_clauses(self, scope: SelectScope, clauses: frozenset[str]) -> None:
        select = scope.select
        for clause, value in select.args.items():
            if value and clause not in clauses:
                raise NotMergeable(f"the query uses {clause.rstrip('_').upper()}")
        distinct = select.args.get("distinct")
        if distinct is not None and distinct.args.get("on") and clauses is not _SOURCE_CLAUSES:
            raise NotMergeable("the query uses DISTINCT ON")
        if self._text.start_of(select) is None or select.args.get("from_") is None:
            raise NotMergeable("the query uses syntax that cannot be rewritten")
        if not scope.is_simple:
            raise NotMergeable("the FROM clause is not a simple join of tables and subqueries")
        group = select.args.get("group")
        if group is not None and has_sets(group) and _repeats_key(group, scope):
            raise NotMergeable("the grouping sets have two spellings of one key")

    def _check_deterministic(self, parts: list[exp.Expr]) -> None:
        """Check that every clause is deterministic and has a known position in the SQL text."""
        for node in parts:
            if isinstance(node, exp.Distinct):
                continue
            span_of(node, self._text)
            calls = (one for one in node.walk() if called(one) != "age" or reads_clock(one))
            if unrepeatable := UNREPEATABLE.intersection(map(called, calls)):
                raise NotMergeable(
                    f"the value of {min(unrepeatable)} might differ between executors"
                )

    def _check_functions(self, *parts: exp.Expr) -> None:
        for node in (node for part in parts for node in own_nodes(part)):
            if isinstance(node, _NOT_DISTRIBUTABLE) and not is_joined_list(node):
                raise NotMergeable(f"the query uses {type(node).__name__.upper()}")
            if isinstance(node, exp.Dot) and not isinstance(node.expression, exp.Identifier):
                raise NotMergeable("the query calls a function with dot syntax, as in x.lower()")

    def _check_columns(
        self, scope: SelectScope, parts: list[exp.Expr], deferred: Sequence[exp.Expr] = ()
    ) -> None:
        """Check that the SELECT uses only the columns of its own tables.

        `parts` lists the clauses to check. They must not refer to aliases of the select list.
        The conditions in `deferred` are exempt.
        """
        if not self._names.is_closed(scope.select, [*clauses_of(scope.select, "with_"), *deferred]):
            raise NotMergeable("the table that a column belongs to cannot be determined")
        exempt = {id(node) for condition in deferred for node in condition.walk()}
        for part in parts:
            for node in (one for one in own_nodes(part) if id(one) not in exempt):
                is_column = isinstance(node, exp.Column) and not isinstance(node.this, exp.Star)
                if is_column and scope.resolve(node) is None:
                    raise NotMergeable(f"{node.name} is not a column of the query's tables")


def merged_subqueries(select: exp.Select) -> list[exp.Expr]:
    """Return the subqueries that an aggregating SELECT evaluates after it has aggregated."""
    parts = value_parts(select)
    inside = {id(one) for part in parts for call in calls_in(part) for one in subqueries(call)}
    return [one for part in parts for one in subqueries(part) if id(one) not in inside]


def _without_with(select: exp.Select) -> list[exp.Expr]:
    return [part for part in select.iter_expressions() if part.arg_key != "with_"]


def _keys_of(scope: SelectScope) -> list[exp.Expr] | None:
    """Return the grouping keys of a SELECT, or None if it returns individual rows."""
    select, keys = scope.select, []
    values, group = value_parts(select), select.args.get("group")
    if group is not None:
        keys = group_keys(group, scope)
    elif not any(map(calls_in, values)) and not select.args.get("having"):
        if any(isinstance(node, exp.Window) for part in values for node in own_nodes(part)):
            raise NotMergeable("a window function needs all rows at once")
        if select.args.get("distinct") is None:
            return None
        keys = [bare(item) for item in select.expressions]
    if any(key.find(exp.Star, exp.Window, exp.Query) for key in keys):
        raise NotMergeable("a grouping key contains *, a window function or a subquery")
    if any(key.find(exp.Placeholder) for key in keys):
        raise NotMergeable("the query groups by a parameter")
    return keys


def _repeats_key(group: exp.Expr, scope: SelectScope) -> bool:
    """Return whether GROUP BY might spell a key in two ways, which DuckDB can take for two keys."""
    elements = set(group_elements(group))
    # A USING column that has no known source can still be the same as a qualified column.
    columns = {*filter(None, map(scope.underlying, group.find_all(exp.Column)))}
    if any(source and ("", name) in columns for source, name in columns):
        return True
    return len({identity(element, scope) for element in elements}) < len(elements)


def _limit(select: exp.Select) -> int | None:
    for clause in clauses_of(select, "limit", "offset"):
        if count_of(clause) is None:
            raise NotMergeable(f"the value of {clause.key.upper()} is not an integer literal")
    return limit_of(select)


def _is_equi_join(join: exp.Join, scope: SelectScope) -> bool:
    """Return whether `join` is an equi-join. Such a join usually has few matches per row."""
    if join.args.get("using") or join.method or join.kind.upper() in {"SEMI", "ANTI"}:
        return True
    on = join.args.get("on")
    if on is not None:
        return on.find(exp.EQ) is not None
    where, name = scope.select.args.get("where"), folded(join.this.alias_or_name)
    for node in own_nodes(where) if where is not None else ():
        if isinstance(node, exp.EQ):
            sides = [scope.resolve(unparenthesized(side)) for side in (node.this, node.expression)]
            names = {side[0] for side in sides if side is not None}
            if len(names) == 2 and name in names:
                return True
    return False
