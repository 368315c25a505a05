"""Determines whether each SELECT in a query can be split across executors.

A spread table is a table whose shards are spread over several executors. A part is the query that
one executor runs on its shards, and the coordinator is the executor that merges the parts.

A block is a SELECT that reads exactly one spread table. The block's other tables must be present on
every executor. Each row that passes FROM and WHERE derives from exactly one row of the spread
table. Each executor can therefore evaluate FROM and WHERE on its own shards, and the union of their
results is the complete set of rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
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
    partitioning_columns,
    source_parts,
    span_of,
    value_parts,
)
from accel_dask.sql.bind.identity import identity
from accel_dask.sql.bind.nodes import (
    bare,
    clauses_of,
    count_of,
    is_joined_list,
    limit_of,
    own_nodes,
    unparenthesized,
)
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import calls_in, row_of
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated
from accel_dask.sql.functions.table import UNREPEATABLE
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import called

_CLAUSE_LIST: Final = """
distinct expressions from_ group having joins limit offset order qualify where
"""
_CLAUSES: Final = frozenset(_CLAUSE_LIST.split())
_SOURCE_CLAUSES: Final = _CLAUSES | {"windows"}
_NOT_DISTRIBUTABLE: Final = (
    exp.Unnest,
    exp.Explode,
    exp.WithinGroup,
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
    """A SELECT that is split across executors. Each executor reads its own shards of one table."""

    select: exp.Select
    scope: SelectScope
    spread: Scan
    others: tuple[Scan, ...]
    """The other tables that the SELECT reads. Every executor has all of their shards."""
    kind: BlockKind = BlockKind.ROWS
    keys: list[exp.Expr] = field(default_factory=list)
    """The grouping keys."""
    limit: int | None = None
    """The maximum number of rows needed from each executor: the sum of LIMIT and OFFSET."""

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
        spread: AbstractSet[int] = frozenset(),
        everywhere: AbstractSet[int] = frozenset(),
        disjoint: Mapping[int, frozenset[str]] = MappingProxyType({}),
    ) -> None:
        """Create a reader for one statement.

        Args:
            text: The statement's SQL text.
            names: The statement's resolved names.
            spread: The node IDs of the tables that have shards on executors other than the
                coordinator.
            everywhere: The node IDs of the tables whose shards are all on every executor.
            disjoint: Maps a table's node ID to those of its `partitioning_columns` in which no
                value occurs on two executors.
        """
        self._text = text
        self._names = names
        self._spread = spread
        self._everywhere = everywhere
        self._disjoint = disjoint

    def read(self, select: exp.Select) -> Block:
        """Split `select` so that each executor returns rows or partial aggregates.

        Raises:
            NotMergeable: If `select` cannot be computed in this way.
        """
        parts = [*source_parts(select), *select.expressions]
        block = self._rows_of(select, _CLAUSES, parts)
        self._check_whole(block.scope, parts)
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
        self._check_clauses(scope, _CLAUSES - {"qualify"})
        self._check_whole(scope, [*source_parts(select), *select.expressions])
        _limit(select)
        keys, group = _keys_of(scope), select.args.get("group")
        is_grouped = group or select.args.get("having") or any(map(calls_in, value_parts(select)))
        if keys is None or has_sets(group) or (is_grouped and select.args.get("distinct")):
            raise NotMergeable("the query does not have exactly one level of groups")
        return keys

    def _check_whole(self, scope: SelectScope, parts: list[exp.Expr]) -> None:
        select = scope.select
        self._check_deterministic([*select.iter_expressions()])
        self._check_functions(select)
        self._check_subqueries(parts)
        self._check_columns(scope, parts)
        if aggregates_in_subquery(select, self._names):
            raise NotMergeable("a subquery aggregates rows of the outer query")

    def read_complete(self, select: exp.Select) -> Block:
        """Split `select` so that each executor computes final result rows.

        This requires that all rows of a group or window partition are on the same executor.

        Raises:
            NotMergeable: If `select` cannot be computed in this way.
        """
        parts: list[exp.Expr] = [*select.iter_expressions()]
        block = self._rows_of(select, _CLAUSES, parts)
        table = block.spread.reference.node
        partitions = partitioning_columns(table, block.scope)
        if not partitions or not all(one & self._disjoint[id(table)] for one in partitions):
            raise NotMergeable("the rows of one group or window can be on several executors")
        self._check_deterministic(parts)
        self._check_subqueries(parts)
        if not self._names.is_closed(select):
            raise NotMergeable("the table that a column belongs to cannot be determined")
        if not select.args.get("group") and (
            any(call for part in value_parts(select) for call in calls_in(part))
            or aggregates_in_subquery(select, self._names)
        ):
            raise NotMergeable("the query aggregates all rows")
        block.kind = BlockKind.COMPLETE
        block.limit = _limit(select)
        return block

    def read_source(self, select: exp.Select) -> Block:
        """Split `select` so that the executors evaluate only FROM and WHERE.

        Raises:
            NotMergeable: If `select` cannot be computed in this way.
        """
        parts = source_parts(select)
        block = self._rows_of(select, _SOURCE_CLAUSES, parts)
        self._check_deterministic(parts)
        self._check_functions(*parts)
        self._check_subqueries(parts)
        self._check_columns(block.scope, parts)
        if any(not _is_equi_join(join, block.scope) for join in select.args.get("joins") or ()):
            raise NotMergeable("a join has no equality condition, so its result can be very large")
        block.kind = BlockKind.SOURCE
        return block

    def _rows_of(self, select: exp.Select, clauses: frozenset[str], parts: list[exp.Expr]) -> Block:
        """Check that `select` can be split across executors at all, and return its `Block`.

        `clauses` names the clauses that the SELECT can have. `parts` are the syntax nodes that the
        executors will evaluate.
        """
        scope = SelectScope(select, self._names)
        self._check_clauses(scope, clauses)
        spread = [scan for scan in scope.scans.values() if id(scan.reference.node) in self._spread]
        if len(spread) != 1:
            raise NotMergeable("the query joins several tables that are spread over executors")
        scan = spread[0]
        if not self._names.bindings.keeps_rows(scan.reference.node, select):
            raise NotMergeable("a join needs all rows of a table that is spread over executors")
        return Block(select, scope, scan, tuple(self._others(parts, scan)))

    def _check_clauses(self, scope: SelectScope, clauses: frozenset[str]) -> None:
        select = scope.select
        for clause, value in select.args.items():
            if value and clause not in clauses:
                raise NotMergeable(f"the query uses {clause.rstrip('_').upper()}")
        distinct = select.args.get("distinct")
        if distinct is not None and distinct.args.get("on") and "windows" not in clauses:
            raise NotMergeable("the query uses DISTINCT ON")
        if self._text.start_of(select) is None or select.args.get("from_") is None:
            raise NotMergeable("the query uses syntax that cannot be rewritten")
        if not scope.is_plain:
            raise NotMergeable("the FROM clause is not a simple join of tables and subqueries")
        group = select.args.get("group")
        if group is not None and has_sets(group) and _repeats_key(group, scope):
            raise NotMergeable("the grouping sets have two spellings of one key")

    def _others(self, parts: list[exp.Expr], spread: Scan) -> Iterator[Scan]:
        """Yield a scan for each table that the clauses in `parts` read. Omit the scan `spread`."""
        for table in (table for part in parts for table in part.find_all(exp.Table)):
            if is_generated(table):
                continue
            scan = self._names.scans.get(id(table))
            if scan is None:
                raise NotMergeable(f"the query reads the CTE {table.name}")
            if scan is not spread and id(table) not in self._everywhere:
                raise NotMergeable(f"a second table, {table.name}, is spread over executors")
            if scan is not spread:
                yield scan

    def _check_deterministic(self, parts: list[exp.Expr]) -> None:
        """Check that every clause is deterministic and has a known position in the SQL text."""
        for node in parts:
            if isinstance(node, exp.Distinct):
                continue
            span_of(node, self._text)
            if unrepeatable := UNREPEATABLE.intersection(map(called, node.walk())):
                raise NotMergeable(
                    f"the value of {min(unrepeatable)} might differ between executors"
                )

    def _check_functions(self, *parts: exp.Expr) -> None:
        for node in (node for part in parts for node in own_nodes(part)):
            if isinstance(node, _NOT_DISTRIBUTABLE) and not is_joined_list(node):
                raise NotMergeable(f"the query uses {type(node).__name__.upper()}")
            if isinstance(node, exp.Dot) and not isinstance(node.expression, exp.Identifier):
                raise NotMergeable("the query calls a function with dot syntax, as in x.lower()")

    def _check_subqueries(self, parts: list[exp.Expr]) -> None:
        """Check that the subqueries are deterministic. Every executor must get the same results."""
        for part in parts:
            for query in part.find_all(exp.Query):
                distinct = query.args.get("distinct")
                if (
                    query.args.get("limit")
                    or query.args.get("offset")
                    or query.find(exp.Window)
                    or (isinstance(distinct, exp.Distinct) and distinct.args.get("on"))
                ):
                    raise NotMergeable("the result of a subquery depends on the row order")
                for row in filter(None, map(row_of, query.find_all(exp.Func))):
                    if row.is_aggregate and not row.ignores_order:
                        raise NotMergeable(f"{row.name} depends on the row order")

    def _check_columns(self, scope: SelectScope, parts: list[exp.Expr]) -> None:
        """Check that the SELECT uses only the columns of its own tables.

        `parts` lists the clauses to check. They must not refer to aliases of the select list.
        """
        if not self._names.is_closed(scope.select):
            raise NotMergeable("the table that a column belongs to cannot be determined")
        for part in parts:
            for node in own_nodes(part):
                is_column = isinstance(node, exp.Column) and not isinstance(node.this, exp.Star)
                if is_column and scope.resolve(node) is None:
                    raise NotMergeable(f"{node.name} is not a column of the query's tables")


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
    if any(key.find(exp.Star, exp.Window) for key in keys):
        raise NotMergeable("a grouping key contains * or a window function")
    if any(key.find(exp.Placeholder) for key in keys):
        raise NotMergeable("the query groups by a parameter")
    return keys


def _repeats_key(group: exp.Expr, scope: SelectScope) -> bool:
    """Return whether GROUP BY spells a key in two ways, which DuckDB takes for two keys."""
    elements = set(group_elements(group))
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
