"""Uses statistics to estimate the maximum number of rows that a query scans and returns.

The estimate, a `Verdict`, also names the query's operations, such as join and group by.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from sqlglot import exp

from accel_dask.query_planner.distribute.aggregates import calls_in
from accel_dask.query_planner.plan import Series, Verdict
from accel_dask.sql.bind.binder import Bindings
from accel_dask.sql.bind.nodes import count_of, own_nodes
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.ctes import cte_of, is_recursive
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated

_MAX_ROWS: Final = 10**15
"""The largest row estimate. A query whose estimate is higher is treated as unbounded."""
_MAX_DEPTH: Final = 64


class _Unbounded(Exception):
    """Raised if no upper bound on a row count is known. It records the reason and the clause."""

    def __init__(self, reason: str, clause: str) -> None:
        super().__init__(reason)
        self.reason = reason
        self.clause = clause


class Estimator:
    """Estimates the cost of the runs of one compiled statement. Thread-safe."""

    def __init__(self, names: Names) -> None:
        self._tree, self._bindings = names.parsed.tree, names.bindings
        self._shape = _shape(frozenset(map(type, names.parsed.nodes)))
        self._kinds: dict[int, tuple[tuple[str, str] | None, bool]] = {}

    def verdict(self, scans: Sequence[Scan], series: Sequence[Series] = ()) -> Verdict:
        """Return the cost estimate of a run that reads `scans` and generates `series`."""
        rows = {id(scan.reference.node): scan.rows for scan in scans}
        unknown = [scan for scan in scans if rows[id(scan.reference.node)] is None]
        rows.update([(id(one.call), one.rows) for one in series])
        result_rows, reason, clause = None, "", ""
        try:
            result_rows = _Rows(rows, self._bindings, self._kinds).of(self._tree, 0)
        except _Unbounded as unbounded:
            reason, clause = unbounded.reason, unbounded.clause
        if unknown and not reason:
            reason = "the source provides no row count for a shard"
            clause = f"FROM {unknown[0].reference.table}"
        return Verdict(
            shape=self._shape,
            scan_rows=None if unknown else sum(filter(None, rows.values())),
            scan_bytes=sum([scan.source_bytes for scan in scans]),
            result_rows=result_rows,
            reason=reason,
            clause=clause,
        )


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


@lru_cache(maxsize=1000)
def _shape(nodes: frozenset[type[exp.Expr]]) -> str:
    """Summarize a statement's operations, such as "join, group by", from its syntax node types."""
    found = [name for name, kinds in _WORK if any(issubclass(node, kinds) for node in nodes)]
    if {"sort", "limit"} <= set(found):
        found = [*(name for name in found if name not in {"sort", "limit"}), "top-n"]
    return ", ".join(found) or "rows"


class _Rows:
    """Computes upper bounds on the row counts of queries."""

    def __init__(
        self,
        tables: dict[int, int | None],
        bindings: Bindings,
        kinds: dict[int, tuple[tuple[str, str] | None, bool]],
    ) -> None:
        self._tables = tables
        self._ctes: dict[int, int] = {}
        self._kinds = kinds
        """The result of `_kind_of` for each SELECT, by the ID of its node."""
        self._bindings = bindings

    def of(self, node: exp.Expr, depth: int) -> int:
        """Return the maximum number of rows of a query.

        Raises:
            _Unbounded: If no bound is known.
        """
        if depth > _MAX_DEPTH:
            raise _Unbounded("the query is nested too deeply to estimate", "subqueries")
        with_ = node.args.get("with_")
        for cte in with_.expressions if with_ is not None else ():
            self._ctes[id(cte)] = self._count(cte, depth)
        if isinstance(node, exp.Subquery | exp.Values):
            rows = self._source(node, depth)
        elif isinstance(node, exp.SetOperation):
            rows = self.of(node.this, depth + 1)
            if isinstance(node, exp.Union):
                rows += self.of(node.expression, depth + 1)
        elif isinstance(node, exp.Select):
            rows = self._select(node, depth)
        else:
            raise _Unbounded("the number of rows cannot be estimated", type(node).__name__)
        return min(rows, _limit_of(node))

    def _count(self, cte: exp.CTE, depth: int) -> int:
        """Return the maximum row count of a CTE, or a negative code if no maximum is known.

        The code is -1 for a recursive CTE, and -2 for any other reason.
        """
        if is_recursive(cte) and isinstance(cte.this, exp.Union):
            return -1
        try:
            return self.of(cte.this, depth + 1)
        except _Unbounded:
            return -2

    def _select(self, select: exp.Select, depth: int) -> int:
        kind = self._kinds.get(id(select)) or self._kinds.setdefault(id(select), _kind_of(select))
        unbounded, is_one = kind
        if unbounded is not None:
            raise _Unbounded(*unbounded)
        if is_one:
            return 1
        from_ = select.args.get("from_")
        if from_ is None:
            return 1
        rows = self._source(from_.this, depth)
        return self._joined(rows, select.args.get("joins") or (), depth)

    def _joined(self, rows: int, joins: Sequence[exp.Join], depth: int) -> int:
        for join in joins:
            if join.kind.upper() in {"SEMI", "ANTI"}:
                continue
            other = self._source(join.this, depth)
            is_inner = not join.side and join.method.upper() in {"", "NATURAL"}
            rows = rows * other + (0 if is_inner else rows + other)
            if rows > _MAX_ROWS:
                raise _Unbounded(
                    "the join's row count has no useful upper bound",
                    f"JOIN {join.alias_or_name or 'a subquery'}",
                )
        return rows

    def _source(self, source: exp.Expr, depth: int) -> int:
        rows: int | None
        if is_generated(source):
            made = source if isinstance(source, exp.Values) else source.this
            rows = len(made.expressions) if isinstance(made, exp.Values) else self._tables[id(made)]
            assert rows is not None
        elif isinstance(source, exp.Summarize):
            rows = self._width(source.this)
        elif isinstance(source, exp.Table):
            cte = cte_of(source)
            rows = self._tables.get(id(source)) if cte is None else self._ctes.get(id(cte), -2)
            if rows is None:
                raise _Unbounded(
                    "the source provides no row count for a shard", f"FROM {source.name}"
                )
            if rows < 0:
                why = "a recursive CTE can return any number of rows"
                other = "the rows of a CTE are not bounded"
                raise _Unbounded(why if rows == -1 else other, f"WITH {source.name}")
        elif isinstance(source, exp.Subquery):
            rows = (
                self._source(source.this, depth + 1)
                if isinstance(source.this, exp.Table)
                else self.of(source.this, depth + 1)
            )
        else:
            raise _Unbounded(
                "the number of rows cannot be estimated", type(source).__name__.upper()
            )
        for pivot in source.args.get("pivots") or ():
            rows = rows * _unpivoted(pivot) if pivot.unpivot else max(rows, 1)
        return self._joined(rows, source.args.get("joins") or (), depth)

    def _width(self, query: exp.Expr) -> int:
        """Return the number of columns of `query`."""
        output = self._bindings.outputs.get(id(query.unnest()))
        if output is None or not output.are_all:
            raise _Unbounded("the number of columns is unknown", "SUMMARIZE")
        return len(output.columns)


def _unpivoted(pivot: exp.Pivot) -> int:
    """Return the number of rows that UNPIVOT produces per input row."""
    if pivot.find(exp.Columns, exp.Star):
        raise _Unbounded("the number of columns is unknown", "UNPIVOT")
    return len((pivot.fields[0] if pivot.fields else pivot).expressions)


def _kind_of(select: exp.Select) -> tuple[tuple[str, str] | None, bool]:
    """Return a pair (unbounded, is_single_row) that classifies the row count of `select`.

    `unbounded` is usually None. It is (reason, clause) if the row count has no known maximum, for
    example because of UNNEST. `is_single_row` is true for an aggregation without GROUP BY.
    """
    group = select.args.get("group")
    if group is not None and group.find(exp.Cube, exp.Rollup, exp.GroupingSets):
        return ("grouping sets repeat rows", "GROUP BY"), False
    for node in (node for item in select.expressions for node in own_nodes(item)):
        if isinstance(node, exp.Unnest | exp.Explode):
            return ("an unnested list can have any length", "UNNEST"), False
    calls = (call for item in select.expressions for call in calls_in(item))
    return None, group is None and bool(select.args.get("having") or any(calls))


def _limit_of(node: exp.Expr) -> int:
    limit = node.args.get("limit")
    count = count_of(limit) if isinstance(limit, exp.Limit) else None
    return _MAX_ROWS if count is None else count
