"""Eager aggregation: groups the rows of a table before the expensive part of a SELECT.

`SELECT d.name, sum(x) FROM t LEFT JOIN d USING (k) WHERE c GROUP BY 1` becomes
`SELECT d.name, sum(m) FROM (SELECT k, sum(x) AS m FROM t WHERE c GROUP BY k) AS t LEFT JOIN d ...`.
The subquery is a rollup that is computed while the statement runs, so `RollupMatch` rewrites the
rest.

This pays for left joins, which DuckDB runs several times slower than inner joins, and for
percentiles of few distinct values. A left join removes no row, so no expression is evaluated for
more rows than before.

Source: Yan and Larson, "Eager Aggregation and Lazy Aggregation", VLDB 1995.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Iterator, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.measures.measure import COUNT, SKETCH, Measure, stored_measures
from accel_dask.model.datasets.measures.syntax import UnsupportedExpression
from accel_dask.model.datasets.rollup import Dimension, RollupTable, is_dimension_type
from accel_dask.model.names import folded, quoted
from accel_dask.query_planner.distribute.set_orders import order_edits
from accel_dask.query_planner.distribute.split import Printer, overlap
from accel_dask.query_planner.filters import Arguments
from accel_dask.query_planner.percentiles import row_cost
from accel_dask.query_planner.rollup.arguments import measure_argument
from accel_dask.query_planner.rollup.match import NoMatch, RollupMatch
from accel_dask.query_planner.rollup.periods import Period
from accel_dask.query_planner.time_limits import Limit
from accel_dask.sql.bind.binder import join_type_of
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import LockProvider, Memo
from accel_dask.sql.calls import calls_in, row_of
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.nodes import clauses_of, conditions_of, own_select
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.pull_up import Unsafe, require, required_span
from accel_dask.sql.tree import Edit

logger = logging.getLogger(__name__)


class _Cost(NamedTuple):
    """The cost of aggregating twice, as the number of a table's rows that make up for it."""

    fixed: int
    per_group: int


_JOIN: Final = _Cost(30_000, 4)
_PERCENTILE: Final = _Cost(200_000, 60)
_MAX_GROUPS: Final = 500_000
"""This limits the memory of the additional hash table."""


class _Rewrite(NamedTuple):
    printer: Printer
    keys: Sequence[int]
    """The indexes of the table's columns that the subquery groups by."""
    limits: Mapping[int, Sequence[Limit]]
    """The constants that each time column is compared with, by the column's index."""
    select: exp.Select

    def pays(self, cost: _Cost, scan: Scan, arguments: Arguments) -> bool:
        """Return whether the statistics predict few enough groups for the rows that pass WHERE."""
        columns, values = scan.route.columns, arguments.values
        counts = [count or math.inf for count in scan.route.distinct_values]
        shares = {n: Period(scan, n, limits, values).share for n, limits in self.limits.items()}
        rows = (scan.rows or 0) * min(shares.values(), default=1)
        selects = self.select, *[one.names.parsed.tree for _, one, _ in arguments.filters]
        fixed = {name for select in selects for name in _fixed_columns(select)}
        rows /= math.prod([counts[n] for n, one in enumerate(columns) if folded(one.name) in fixed])
        groups = math.prod([max(1, counts[n] * shares.get(n, 1)) for n in self.keys])
        return groups <= _MAX_GROUPS and rows >= cost.fixed + groups * cost.per_group


def _fixed_columns(select: exp.Expr) -> Iterator[str]:
    """Yield the folded name of each column that WHERE restricts to one or a few values."""
    for where in clauses_of(select, "where"):
        for condition in conditions_of(where):
            if isinstance(condition, exp.EQ | exp.In):
                yield from (folded(one.name) for one in condition.find_all(exp.Column))


class EagerAggregation:
    """Decides for each run of one statement whether to aggregate a table first. Thread-safe."""

    def __init__(self, names: Names) -> None:
        self._names = names
        costs = (_cost_of(table.node, names) for table in names.parsed.tables)
        self._costs = {table: cost for table, cost in enumerate(costs) if cost}
        self._rewrites = Memo[int, _Rewrite | None](len(self._costs))

    def printer(
        self, scans: Sequence[Scan], arguments: Arguments, compile_lock: LockProvider
    ) -> Printer | None:
        """Return a printer for one executor if a run that reads no rollup would gain from it."""
        for table, cost in self._costs.items():
            scan = scans[table]
            is_large = (scan.rows or 0) >= cost.fixed and scan.route.distinct_values
            # A filter is part of WHERE, which must read only the table.
            if not is_large or arguments.columns().keys() - {table}:
                continue
            analyze = partial(_rewrite, scan, self._names)
            found = self._rewrites.compute(table, compile_lock, analyze)
            if found is not None and found.pays(cost, scan, arguments):
                return found.printer
        return None


def _cost_of(table: exp.Expr, names: Names) -> _Cost | None:
    """Return the cost of aggregating `table` first, or None if its SELECT cannot gain."""
    select = own_select(table)
    if select is None or not isinstance(table.parent, exp.From):
        return None
    joins = {*map(join_type_of, select.args.get("joins") or ())}
    calls = [call for item in select.expressions for call in calls_in(item)]
    if joins - {"LEFT"} or not calls:
        return None
    return _PERCENTILE if row_cost(calls, names.type_of) > 1 else _JOIN if joins else None


def _rewrite(scan: Scan, names: Names) -> _Rewrite | None:
    select = own_select(scan.reference.node)
    assert select is not None
    try:
        return _Match(select, scan, SplicedText(names.parsed), names).rewrite()
    except NoMatch, Unsafe, RecursionError:
        return None
    except Exception as error:  # The statement can run as it is, so it must not fail.
        logger.exception("Cannot aggregate a table early.", exc_info=without_text(error))
        return None


def _counts_keys(measure: Measure, keys: Set[str | None]) -> bool:
    """Return whether `measure` is a count that follows from the keys and the number of rows."""
    columns = measure.argument.columns if measure.function == "count" and measure.argument else ()
    return bool(columns) and all(folded(column.value) in keys for column in columns)


def _grouped(
    rollup: RollupTable, table: exp.Expr, spans: Sequence[tuple[int, int]], text: SplicedText
) -> list[Edit]:
    """Return the edits that put `rollup` in place of the `spans` of `table` and of WHERE."""
    query = rollup.select(" ".join(text.cut(*span) for span in spans))
    pieces = zip(spans, (f"({query}) AS {quoted(table.alias_or_name)}", ""), strict=False)
    return [Edit(start=start, end=end, replacement=sql) for (start, end), sql in pieces]


class _Match(RollupMatch):
    """Matches a SELECT with a rollup of the rows that pass its WHERE clause."""

    def rewrite(self) -> _Rewrite:
        """Return the rewrite, or raise `NoMatch` or `Unsafe` if the result could differ."""
        select, text, node = self._select, self._text, self._scan.reference.node
        columns, where = self._scan.route.columns, clauses_of(self._select, "where")
        filtered = {self._own_column(one, self._whole_fact) for one in self._filtered}
        require(None not in filtered and not any(one.find(exp.Query) for one in where))
        # A name that starts with the tenant cannot refer to a subquery.
        require(not text.parsed.series and not any(one.db for one in select.find_all(exp.Column)))
        rollup = self._rollup()
        require(not any(text.parsed.mentions(column.name) for _, column in rollup.measures))
        edits = [*self.edits(rollup), *order_edits(text, self._bound, frozenset([id(select)]))]
        require(not overlap(edits, text.parsed.edits))
        spans = [required_span(one) for one in (node, *where)]
        printer = Printer(self._bound, edits, {}, partial(_grouped, rollup, node, spans))
        times = (n for n, column in enumerate(columns) if self.times.grains(column.name))
        limits = {n: found for n in times if (found := self.times.limits(columns[n].name))}
        keys = [columns.index(column) for _, column in rollup.dimensions]
        return _Rewrite(printer, keys, limits, select)

    def _rollup(self) -> RollupTable:
        """Return a rollup with measures for whole aggregates, and dimensions for everything else.

        A measure for a part of an argument could fail for a row that a CASE has excluded.
        """
        fact, measures, used = self._whole_fact, [COUNT], [*self._grouped_columns, *self.correlated]
        for call in self._calls:
            found = self._measures_of(call)
            measures += found
            used += () if found else call.find_all(exp.Column)
        names = self._joined | {self._own_column(one, fact) for one in used}
        keys = [column for name, column in fact.columns.items() if name in names]
        require(all(is_dimension_type(column.type) for column in keys))
        measures = [one for one in measures if not _counts_keys(one, names)]
        return RollupTable(
            name="eager",
            dimensions=tuple((Dimension(column.name), column) for column in keys),
            measures=tuple(
                (measure, replace(measure.column, name=f"accel_m{number}"))
                for number, measure in enumerate(dict.fromkeys(measures))
            ),
        )

    def _measures_of(self, call: exp.Expr) -> Sequence[Measure]:
        with suppress(UnsupportedExpression):
            row, argument = row_of(call), measure_argument(call, self._measure_column)
            is_own = argument is None or not any(column.table for column in argument.columns)
            if row and row.name != SKETCH and is_own:
                return stored_measures(row, argument)
        return ()

    @cached_property
    def _filtered(self) -> list[exp.Column]:
        """The column references in WHERE."""
        where = self._select.args.get("where")
        return [*where.find_all(exp.Column)] if where else []

    @cached_property
    def _grouped_columns(self) -> list[exp.Column]:
        filtered = {*map(id, self._filtered)}
        return [one for one in super()._grouped_columns if id(one) not in filtered]
