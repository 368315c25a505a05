"""Divides the WHERE clause of a tile into its conjuncts.

The tiles of a page have most conjuncts in common, but a tile can add some, as in `status = 'paid'`.
Two conjuncts over the same FROM clause are equal if they have the same text.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from functools import cached_property
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.query_planner.distribute.clauses import from_span, span_of
from accel_dask.query_planner.filters import Arguments
from accel_dask.query_planner.rollup.periods import Period, column_grains
from accel_dask.query_planner.sharing.aliases import positional_edits
from accel_dask.query_planner.time_limits import Limit, limits_of
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.constants import is_constant
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.nodes import conditions_of, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Values, parameter_of


class Conjunct(NamedTuple):
    """One of the conditions that AND combines."""

    sql: SqlTemplate
    literal: int | None
    """The index of the literal that is the whole conjunct, and that filters can replace."""


def conjunct_nodes(select: exp.Expr, text: SplicedText) -> list[exp.Expr]:
    """Return the conjuncts of WHERE, or the whole condition if one cannot be printed by itself."""
    if (where := select.args.get("where")) is None:
        return []
    nodes = conditions_of(where)
    spans = [*filter(None, map(text.span, nodes))]
    first, last = span_of(where.this, text)
    are_apart = len(spans) == len(nodes) and all(
        any(start <= edit.start < end and edit.end <= end for start, end in spans)
        for edit in text.edits
        if first < edit.end and edit.start < last
    )
    return nodes if are_apart else [where.this]


def conjunct(node: exp.Expr, text: SplicedText) -> Conjunct:
    """Compile one of the `conjunct_nodes`."""
    sql = SqlTemplate.parse(text.cut(*span_of(node, text)))
    return Conjunct(sql, parameter_of(node))


def filled(found: Sequence[Conjunct], arguments: Arguments, printed: Values) -> frozenset[str]:
    """Return the SQL of each conjunct in one run. `printed` is `arguments.printed()`."""
    sql = []
    for template, literal in found:
        filters = literal is not None and [
            one.by_position.fill(own)
            for place, one, own in arguments.filters
            if place.literal == literal
        ]
        sql += filters or [template.fill(printed)]
    return frozenset(sql)


class WhereClause:
    """The WHERE clause of a compiled statement, before any rollup is chosen. Thread-safe."""

    def __init__(self, select: exp.Select, names: Names) -> None:
        """Divide the WHERE clause of `select`, or raise NotMergeable."""
        self._names, self._text = names, SplicedText(names.parsed)
        text = SplicedText(names.parsed, positional_edits(SelectScope(select, names), self._text))
        self._times, self._others = list[exp.Expr](), list[exp.Expr]()
        for node in conjunct_nodes(select, text):
            is_time = any(names.type_of(one).is_time for one in node.find_all(exp.Column))
            (self._times if is_time else self._others).append(node)
        self.period: Final = [conjunct(node, text).sql for node in self._times]
        """The conjuncts that read a time column."""
        self.others: Final = [conjunct(node, text) for node in self._others]
        tables = SqlTemplate.parse(text.cut(*from_span(select, text)))
        self.from_clause: Final = hash(tables.pieces[::2])
        """A hash of the FROM clause that the conjuncts read, without its values."""

    @cached_property
    def _limits(self) -> dict[tuple[int, int], list[Limit]]:
        """The bounds of the ranges in WHERE, by the indexes of a table and of its column."""
        limits: dict[tuple[int, int], list[Limit]] = {}
        for node in (x for one in (*self._times, *self._others) for x in one.find_all(exp.Column)):
            if place := _place(node, self._names):
                limits.setdefault(place, []).extend(limits_of(node, self._text, self._names) or ())
        return limits

    def selectivity(self, scans: Sequence[Scan], arguments: Arguments, ignored: Set[str]) -> float:
        """Estimate the fraction of the rows of `scans` that the conjuncts not in `ignored` select.

        Only the period and the most selective equality count, because columns are often correlated.
        """
        values, printed = arguments.values, arguments.printed()
        periods = [
            Period(scans[table], column, limits, values).share
            for (table, column), limits in self._limits.items()
            if limits and column_grains(scans[table].route, column)
        ]
        others = zip(self._others, self.others, strict=True)
        conditions = [
            *[(node, self._names, values, one.sql.fill(printed)) for node, one in others],
            *[
                (f.condition, f.names, own, f.by_position.fill(own))
                for _, f, own in arguments.filters
            ],
        ]
        equalities = [
            _selectivity(unparenthesized(node), names, own, scans)
            for node, names, own, sql in conditions
            if sql not in ignored
        ]
        return min(periods, default=1) * min(equalities, default=1)


def _place(node: exp.Expr, names: Names) -> tuple[int, int] | None:
    """Return the indexes of the table and of the dataset column that `node` refers to."""
    if (found := names.table_column(node)) is None:
        return None
    scan, column = found
    return [*names.scans.values()].index(scan), scan.route.columns.index(column)


def _selectivity(condition: exp.Expr, names: Names, values: Values, scans: Sequence[Scan]) -> float:
    """Return the fraction of a column's values that `column = ...` or `column IN (...)` lists."""
    if not isinstance(condition, exp.EQ | exp.In) or not (place := _place(condition.this, names)):
        return 1
    (_, *items), counts = condition.iter_expressions(), scans[place[0]].route.distinct_values
    is_list = not condition.args.get("field") and all(map(is_constant, items))
    if not (counts and is_list):
        return 1
    numbers = map(parameter_of, items)
    listed = sum([1 if n is None else len(DUCKDB.items(values[n])) for n in numbers])
    return min(1, listed / (counts[place[1]] or 1))
