"""Adapts a cached plan that reads a rollup to a new time range, without planning again.

A query's *period* is the time range that its conditions select. An *edge* is a time bucket of the
rollup that lies only partly within the period. For example, a period that starts at noon covers
only half of its first day. This module recomputes the edges when the query's literals change.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.query_planner.cache.pruning import Values
from accel_dask.query_planner.plan import Limit, Period
from accel_dask.query_planner.rollup.periods import cut_of, limit_sql
from accel_dask.sql.bind.nodes import has_only
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.constants import Constant, cast_constant, constant_of
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.printers.templates import SqlTemplate, marker
from accel_dask.sql.tree import Edit, ParsedQuery


class EdgeValues(NamedTuple):
    """The edges (partly covered time buckets) of all periods in one statement."""

    layout: Hashable
    """The properties of the periods and edges that affect the plan, such as each edge's shards.

    Two statements can share a plan template only if their layouts are equal.
    """
    bounds: list[str]
    """The SQL for the start and the end of each edge, in the order of `EdgeBucket.number`."""


class _CopiedLimit(NamedTuple):
    """A copy of the expression that gives the start or the end of a query's time range.

    A copy is needed because the original is part of a syntax tree that all statements of one form
    share, and that must therefore not be modified.
    """

    node: exp.Expr
    slots: list[int | None]
    """For each literal in `node`, its index in `Values`.

    The index is None for a literal that is the same in all statements of the form.
    """
    sql: SqlTemplate

    def constant(self, values: Values) -> Constant | None:
        """Evaluate the expression with the literals `values`. Return None on failure."""
        node, slots = self.node, self.slots
        literal = node.this if isinstance(node, exp.Cast) and has_only(node, "this", "to") else node
        if literal.is_string and slots[0] is not None:
            # This is the usual case. Copying the node would double the time to fill a template.
            string = Constant("string", DUCKDB.value(values[slots[0]]))
            return cast_constant(string, node.to) if isinstance(node, exp.Cast) else string
        node = node.copy()
        for literal, slot in zip(node.find_all(exp.Literal), slots, strict=True):
            if slot is not None:
                literal.set("this", DUCKDB.value(values[slot]))
        return constant_of(node)


class _CopiedLimits(dict[int, _CopiedLimit]):
    """The `_CopiedLimit` objects of one statement form, keyed by the ID of the original node."""

    def add(self, node: exp.Expr, parsed: ParsedQuery) -> _CopiedLimit:
        places = list(enumerate(parsed.places))
        numbers = {id(place.node): number for number, place in places}
        edits = [Edit(start=one.start, end=one.end, replacement=marker(n)) for n, one in places]
        copy = self[id(node)] = _CopiedLimit(
            node.copy(),
            [numbers.get(id(literal)) for literal in node.find_all(exp.Literal)],
            SqlTemplate.parse(limit_sql(SplicedText(parsed, edits), node)),
        )
        return copy


class FormEdges:
    """Computes the edges (partly covered time buckets) of a statement from its literals.

    One instance serves the statements that have the same form and read the same shards. It is
    thread-safe.
    """

    def __init__(self, periods: Sequence[Period], parsed: ParsedQuery) -> None:
        """Copy each period's start and end from `parsed`.

        The caller must have exclusive use of the syntax tree in `parsed`.
        """
        nodes = {id(limit.node): limit.node for period in periods for limit in period.limits}
        known = parsed.facts.of(_CopiedLimits)
        copies = {key: known.get(key) or known.add(node, parsed) for key, node in nodes.items()}

        def copied(limit: Limit) -> Limit:
            partner = limit.partner and copies[id(limit.partner)].node
            return limit._replace(node=copies[id(limit.node)].node, partner=partner)

        self._limits: Final = {id(copy.node): copy for copy in copies.values()}
        self._periods: Final = [
            replace(period, limits=tuple(map(copied, period.limits))) for period in periods
        ]

    def of(self, values: Values) -> EdgeValues:
        """Return the edges for the literals `values`."""
        limits = self._limits
        constants = {key: limit.constant(values) for key, limit in limits.items()}
        layout, bounds = [], []
        for period in self._periods:
            cut = cut_of(
                period,
                lambda node: limits[id(node)].sql.fill(values),
                lambda node: constants[id(node)],
            )
            shapes = [(edge.shards, edge.is_literal, edge.is_lower) for edge in cut.edges]
            layout.append((cut.is_short, cut.share, *shapes))
            bounds += [bound for edge in cut.edges for bound in (edge.start, edge.end)]
        return EdgeValues(tuple(layout), bounds)


def has_parameters(periods: Sequence[Period]) -> bool:
    """Return whether the start or end of any period contains a query parameter.

    The start and end are copied into the executors' SQL, where parameters must be renumbered. A
    plan template cannot do this renumbering.
    """
    return any(limit.node.find(exp.Placeholder) for period in periods for limit in period.limits)


def with_edge_bounds(scan: Scan, bounds: Sequence[str]) -> Scan:
    """Return `scan` with the bounds of its edges replaced; see `EdgeValues.bounds`."""
    if scan.edges is None:
        return scan
    buckets = tuple(
        replace(bucket, start=bounds[2 * bucket.number], end=bounds[2 * bucket.number + 1])
        for bucket in scan.edges.buckets
    )
    return replace(scan, edges=replace(scan.edges, buckets=buckets))
