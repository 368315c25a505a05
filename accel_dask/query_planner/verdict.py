"""Uses statistics to estimate the maximum number of rows that a query scans and returns.

The estimate, a `Verdict`, also names the query's operations, such as join and group by.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property
from typing import Any, Final

from sqlglot import exp

from accel_dask.model.sort_keys import SORT_KEY
from accel_dask.model.tenant import MIB
from accel_dask.query_planner.plan import Series, Verdict
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import calls_in, is_simple_in_filter, returns_rows
from accel_dask.sql.frontends.duckdb.ctes import cte_of, is_recursive
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated
from accel_dask.sql.functions.records import Group
from accel_dask.sql.functions.table import REPEATABLE, names_where
from accel_dask.sql.nodes import (
    BASIC_COMPARISONS,
    GROUPING_SETS,
    clauses_of,
    count_of,
    outermost,
    own_nodes,
    unparenthesized,
)
from accel_dask.sql.tree import ITEM_TYPE, called
from accel_dask.sql.types import Kind, Type

_MAX_ROWS: Final = 10**15
"""The largest row estimate. A query whose estimate is higher is treated as unbounded."""
_MAX_DEPTH: Final = 64
SMALL_ROWS: Final = 122_880
"""The rows in one of DuckDB's row groups, which is the unit of a parallel scan."""
_SMALL_COLLATED_ROWS: Final = SMALL_ROWS // 8
"""Computing a string's sort key takes several times as long as grouping by the string."""
_SMALL_BYTES: Final = 16 * MIB
_CHEAP_NODES: Final = frozenset(
    [
        exp.Alias, exp.Star, exp.Group, exp.Having, exp.Order, exp.Ordered, exp.Limit, exp.Offset,
        exp.Filter, exp.Case, exp.If, exp.Nullif, exp.Add, exp.Sub, exp.Mul, exp.Div, exp.IntDiv,
        exp.Mod, exp.Interval, exp.AtTimeZone, exp.Placeholder,
    ]
)  # fmt: skip
_CHEAP_CALLS: Final = REPEATABLE & names_where(
    lambda row: row.group in {Group.NUMBERS, Group.TIMES} or row.rollup
)
_COMPARISONS: Final = (*BASIC_COMPARISONS, exp.Between, exp.In, exp.Is)
_EXPENSIVE_NODES: Final = frozenset([exp.Join, exp.Like, exp.ILike, exp.Collate])
_COPYING: Final = (exp.Paren, exp.Coalesce, exp.Min, exp.Max)
_FINAL_USES: Final = (exp.Select, exp.Alias, exp.Group, exp.Ordered, exp.Count)


class _Unbounded(Exception):
    """Raised if no upper bound on a row count is known. It records the reason and the clause."""

    def __init__(self, reason: str, clause: str) -> None:
        super().__init__(reason)
        self.reason = reason
        self.clause = clause


class Estimator:
    """Estimates the cost of the runs of one compiled statement. Thread-safe."""

    def __init__(self, names: Names) -> None:
        self._shape = _shape(set(map(type, names.parsed.nodes)))
        self._names = names
        bounds = _Bounds(names)
        self._bound, self._ctes = bounds.of(names.parsed.tree, 0), bounds.ctes

    def verdict(
        self, scans: Sequence[Scan], series: Sequence[Series] = (), *, is_cheap: bool = True
    ) -> Verdict:
        """Return the cost estimate of a run that reads `scans` and generates `series`.

        `is_cheap` is false if a filter that was compiled separately needs the optimizer.
        """
        rows: dict[int, int | None] = {}
        unknown, scan_bytes = "", 0
        for scan in scans:
            rows[id(scan.reference.node)] = scan.rows
            scan_bytes += scan.source_bytes
            if scan.rows is None and not unknown:
                unknown = f"FROM {scan.reference.table}"
        for one in series:
            rows[id(one.call)] = one.rows
        scan_rows = None if unknown else sum(filter(None, rows.values()))
        for cte, bound in self._ctes:
            with suppress(_Unbounded):
                rows[cte] = bound(rows)
        result_rows, reason, clause = None, "", ""
        try:
            result_rows = self._bound(rows)
        except _Unbounded as unbounded:
            reason, clause = unbounded.reason, unbounded.clause
        if unknown and not reason:
            reason, clause = "the source provides no row count for a shard", unknown
        return Verdict(
            shape=self._shape,
            scan_rows=scan_rows,
            scan_bytes=scan_bytes,
            result_rows=result_rows,
            reason=reason,
            clause=clause,
            is_small=is_cheap
            and len(scans) == 1
            and is_small(scans[0])
            and self.needs_no_optimizer
            and (not self._in_sort_keys or (scan_rows or 0) <= _SMALL_COLLATED_ROWS),
        )

    @cached_property
    def needs_no_optimizer(self) -> bool:
        """Whether the statement is safe to run as written, also with a plan that has run before.

        The optimizer keeps an expression away from rows that a filter or a LIMIT removes, so no
        expression may be expensive. DuckDB 2.0.1 cannot run the plans of some joins twice, and the
        printer adds a semi join to a query for the first rows.
        """
        select, nodes = self._names.parsed.tree, self._names.parsed.nodes
        kinds = [*map(type, nodes)]
        if kinds.count(exp.Select) != 1 or not _EXPENSIVE_NODES.isdisjoint(kinds):
            return False
        if exp.Order in kinds and exp.Limit in kinds and not select.args.get("group"):
            return False
        return all(id(node) in self._in_sort_keys or self._is_cheap(node) for node in nodes)

    @cached_property
    def _in_sort_keys(self) -> frozenset[int]:
        """The IDs of the nodes that compute the sort keys by which rows are grouped or ordered.

        Such keys are computed after WHERE, so the optimizer saves none unless it can move a HAVING.
        """
        select = self._names.parsed.tree
        if not select.args.get("group") or select.args.get("having"):
            return frozenset()
        clauses = clauses_of(select, "group", "order")
        items = (x.this if type(x) is exp.Ordered else x for c in clauses for x in c.expressions)
        nodes = (node for item in items if called(item) == SORT_KEY for node in item.walk())
        return frozenset(id(node) for node in nodes if isinstance(node, exp.Column | exp.Replace))

    def _is_cheap(self, node: exp.Expr) -> bool:
        """Return whether `node` takes little time, even for a row with long strings.

        DuckDB cannot interrupt an expression, and a compressed table can have very long strings.
        """
        if not isinstance(node, exp.Column):
            is_simple = type(node) in _CHEAP_NODES or is_simple_in_filter(node)
            return is_simple or called(node) in _CHEAP_CALLS
        kind = self._names.type_of(node)
        if kind.is_number or kind.is_time or kind.kind is Kind.BOOLEAN:
            return True
        value = outermost(node, *_COPYING)
        use = value.parent
        if isinstance(use, _COMPARISONS):
            # An operand of another type would convert the column, and `x IN column` searches it.
            others = [unparenthesized(one) for one in use.iter_expressions() if one is not value]
            are_strings = all(self._is_plain(one, kind) for one in others)
            return are_strings and not (use.args.get("field") or kind.element or kind.fields)
        return isinstance(use, _FINAL_USES)

    def _is_plain(self, operand: exp.Expr, kind: Type) -> bool:
        """Return whether `operand` is NULL, a plain string, or a constant of the type `kind`."""
        if operand.is_string and not operand.meta_get(ITEM_TYPE):
            return True
        is_constant = not operand.find(exp.Column) and self._names.type_of(operand) == kind
        return is_constant or isinstance(operand, exp.Null)


def is_small(scan: Scan) -> bool:
    """Return whether reading all rows of `scan` costs about as much as planning a statement."""
    has_few_rows = scan.rows is not None and scan.rows <= SMALL_ROWS
    return has_few_rows and scan.source_bytes <= _SMALL_BYTES and not scan.edges


_WORK: Final[tuple[tuple[str, tuple[type[exp.Expr], ...]], ...]] = (
    ("join", (exp.Join,)),
    ("set operation", (exp.SetOperation,)),
    ("subquery", (exp.Subquery, exp.CTE)),
    ("group by", (exp.Group,)),
    ("aggregate", (exp.AggFunc, exp.Summarize)),
    ("pivot", (exp.Pivot,)),
    ("sample", (exp.TableSample,)),
    ("window", (exp.Window,)),
    ("distinct", (exp.Distinct,)),
    ("sort", (exp.Order,)),
    ("limit", (exp.Limit,)),
)


@cache
def _work_of(node: type[exp.Expr]) -> frozenset[str]:
    return frozenset(name for name, kinds in _WORK if issubclass(node, kinds))


def _shape(nodes: set[Any]) -> str:
    """Summarize a statement's operations, such as "join, group by", from its syntax node types."""
    work = frozenset[str]().union(*map(_work_of, nodes))
    found = [name for name, _ in _WORK if name in work]
    if {"sort", "limit"} <= set(found):
        found = [*(name for name in found if name not in {"sort", "limit"}), "top-n"]
    return ", ".join(found) or "rows"


_Bound = Callable[[Mapping[int, int | None]], int]
"""Computes the most rows of a query from the rows of each table and series, by node ID.

It raises `_Unbounded` if no bound is known.
"""


def _unbounded(reason: str, clause: str) -> _Bound:
    def bound(_: object) -> int:
        raise _Unbounded(reason, clause)

    return bound


class _Bounds:
    """Compiles queries into upper bounds on their row counts."""

    def __init__(self, names: Names) -> None:
        self._bindings = names.bindings
        self._may_repeat_rows = names.parsed.mentions("unnest") or bool(
            names.parsed.find_all(*GROUPING_SETS)
        )
        self.ctes: list[tuple[int, _Bound]] = []
        """The node ID and the bound of each CTE. A CTE comes after those that it reads."""

    def of(self, node: exp.Expr, depth: int) -> _Bound:
        if depth > _MAX_DEPTH:
            return _unbounded("the query is nested too deeply to estimate", "subqueries")
        with_ = node.args.get("with_")
        for cte in with_.expressions if with_ is not None else ():
            if not _repeats(cte):
                self.ctes.append((id(cte), self.of(cte.this, depth + 1)))
        if isinstance(node, exp.Subquery | exp.Values):
            bound = self._source(node, depth)
        elif isinstance(node, exp.Union):
            left, right = self.of(node.this, depth + 1), self.of(node.expression, depth + 1)
            bound = lambda rows: left(rows) + right(rows)  # noqa: E731 - one of several cases
        elif isinstance(node, exp.SetOperation):
            bound = self.of(node.this, depth + 1)
        elif isinstance(node, exp.Select):
            bound = self._select(node, depth)
        else:
            return _unbounded("the number of rows cannot be estimated", type(node).__name__)
        limit = _limit_of(node)
        return lambda rows: min(bound(rows), limit)

    def _select(self, select: exp.Select, depth: int) -> _Bound:
        if self._may_repeat_rows and (unbounded := _repetition(select)):
            return unbounded
        from_ = select.args.get("from_")
        if from_ is None or _is_single_group(select):
            return lambda _: 1
        return self._joined(self._source(from_.this, depth), select.args.get("joins") or (), depth)

    def _joined(self, first: _Bound, joins: Sequence[exp.Join], depth: int) -> _Bound:
        others = [
            (
                self._source(join.this, depth),
                join.side or join.method.upper() not in {"", "NATURAL"},
                join,
            )
            for join in joins
            if join.kind.upper() not in {"SEMI", "ANTI"}
        ]

        def bound(rows: Mapping[int, int | None]) -> int:
            total = first(rows)
            for source, is_outer, join in others:
                other = source(rows)
                total = total * other + (total + other if is_outer else 0)
                if total > _MAX_ROWS:
                    raise _Unbounded(
                        "the join's row count has no useful upper bound",
                        f"JOIN {join.alias_or_name or 'a subquery'}",
                    )
            return total

        return bound if others else first

    def _source(self, source: exp.Expr, depth: int) -> _Bound:
        bound = self._relation(source, depth)
        for pivot in source.args.get("pivots") or ():
            bound = _pivoted(bound, pivot)
        return self._joined(bound, source.args.get("joins") or (), depth)

    def _relation(self, source: exp.Expr, depth: int) -> _Bound:
        if is_generated(source):
            made = source if isinstance(source, exp.Values) else source.this
            return lambda rows: rows.get(id(made), len(made.expressions)) or 0
        if isinstance(source, exp.Summarize):
            output = self._bindings.outputs.get(id(source.this.unnest()))
            if output is None or not output.are_all:
                return _unbounded("the number of columns is unknown", "SUMMARIZE")
            return lambda _: len(output.columns)
        if isinstance(source, exp.Table):
            return _table(source)
        if isinstance(source, exp.Subquery):
            inner = source.this
            return (self._source if isinstance(inner, exp.Table) else self.of)(inner, depth + 1)
        return _unbounded("the number of rows cannot be estimated", type(source).__name__.upper())


def _repeats(cte: exp.Expr) -> bool:
    return is_recursive(cte) and isinstance(cte.this, exp.Union)


def _table(table: exp.Table) -> _Bound:
    cte = cte_of(table)
    if cte is None:
        key, why = id(table), ("the source provides no row count for a shard", f"FROM {table.name}")
    elif _repeats(cte):
        return _unbounded("a recursive CTE can return any number of rows", f"WITH {table.name}")
    else:
        key, why = id(cte), ("the rows of a CTE are not bounded", f"WITH {table.name}")

    def bound(rows: Mapping[int, int | None]) -> int:
        if (count := rows.get(key)) is None:
            raise _Unbounded(*why)
        return count

    return bound


def _pivoted(source: _Bound, pivot: exp.Pivot) -> _Bound:
    if not pivot.unpivot:
        return lambda rows: max(source(rows), 1)
    if pivot.find(exp.Columns, exp.Star):
        return _unbounded("the number of columns is unknown", "UNPIVOT")
    return lambda rows: source(rows) * len((pivot.fields[0] if pivot.fields else pivot).expressions)


def _repetition(select: exp.Select) -> _Bound | None:
    """Return why `select` can return any number of rows for each of its input rows, or None."""
    group = select.args.get("group")
    if group is not None and group.find(*GROUPING_SETS):
        return _unbounded("grouping sets repeat rows", "GROUP BY")
    if any(returns_rows(node) for item in select.expressions for node in own_nodes(item)):
        return _unbounded("an unnested list can have any length", "UNNEST")
    return None


def _is_single_group(select: exp.Select) -> bool:
    """Return whether `select` aggregates without GROUP BY."""
    if select.args.get("group") is not None:
        return False
    return bool(select.args.get("having")) or any(map(calls_in, select.expressions))


def _limit_of(node: exp.Expr) -> int:
    limit = node.args.get("limit")
    count = count_of(limit) if isinstance(limit, exp.Limit) else None
    return _MAX_ROWS if count is None else count
