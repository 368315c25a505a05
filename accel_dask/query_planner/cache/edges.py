"""Finds the edges of a cached statement's periods for new literals, without planning again."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.query_planner.bind.nodes import has_only
from accel_dask.query_planner.cache.pruning import Values
from accel_dask.query_planner.plan import Limit, Period, Scan, ValuePlace
from accel_dask.query_planner.prune.constants import Constant, cast_constant, constant_of
from accel_dask.query_planner.rollup.periods import cut_of
from accel_dask.sql_text.forms import DUCKDB


class EdgeValues(NamedTuple):
    """The edges of all periods of one statement."""

    layout: Hashable
    """Everything about the edges that the planner's decisions depend on."""
    literals: list[str]
    """The start and the end of each edge, in the order of `EdgeBucket.number`."""


class FormEdges:
    """The periods of a statement form, for one choice of shards. Thread-safe."""

    def __init__(self, periods: Sequence[Period], places: Sequence[ValuePlace]) -> None:
        """Copy the limits of `periods` out of the form's syntax tree, which the caller must own."""
        self._numbers: Final = {id(place.node): number for number, place in enumerate(places)}
        self._copies: Final[dict[int, exp.Expr]] = {}
        self._slots: Final[dict[int, list[int | None]]] = {}
        """For each copied expression, the index in `Values` of each of its literals, if any."""
        self._periods: Final = [
            replace(period, limits=tuple(map(self._copied, period.limits))) for period in periods
        ]

    def of(self, values: Values) -> EdgeValues | None:
        """Return the edges for the literals `values`, or None if only DuckDB can compute them."""
        constants = {id(node): self._constant(node, values) for node in self._copies.values()}
        layout, literals = [], []
        for period in self._periods:
            cut = cut_of(period, None, lambda node: constants[id(node)])
            if cut is None:
                return None
            layout.append((cut.is_short, *[edge.shards for edge in cut.edges]))
            literals += [literal for edge in cut.edges for literal in (edge.start, edge.end)]
        return EdgeValues(tuple(layout), literals)

    def _copied(self, limit: Limit) -> Limit:
        partner = limit.partner and self._copy(limit.partner)
        return limit._replace(node=self._copy(limit.node), partner=partner)

    def _copy(self, node: exp.Expr) -> exp.Expr:
        if id(node) not in self._copies:
            copy = self._copies[id(node)] = node.copy()
            self._slots[id(copy)] = [self._numbers.get(id(n)) for n in node.find_all(exp.Literal)]
        return self._copies[id(node)]

    def _constant(self, node: exp.Expr, values: Values) -> Constant | None:
        slots = self._slots[id(node)]
        literal = node.this if isinstance(node, exp.Cast) and has_only(node, "this", "to") else node
        if literal.is_string and isinstance(literal, exp.Literal) and slots[0] is not None:
            # This is the usual case, and copying the node would double the time of a fill.
            string = Constant("string", DUCKDB.value(values[slots[0]]))
            return cast_constant(string, node.to) if isinstance(node, exp.Cast) else string
        own = node.copy()
        for literal, slot in zip(own.find_all(exp.Literal), slots, strict=True):
            if slot is not None:
                literal.set("this", DUCKDB.value(values[slot]))
        return constant_of(own)


def with_edge_literals(scan: Scan, literals: Sequence[str]) -> Scan:
    """Return `scan` with the bounds of its edges replaced; see `EdgeValues.literals`."""
    if scan.edges is None:
        return scan
    buckets = tuple(
        replace(bucket, start=literals[2 * bucket.number], end=literals[2 * bucket.number + 1])
        for bucket in scan.edges.buckets
    )
    return replace(scan, edges=replace(scan.edges, buckets=buckets))
