"""Restricts a table to the shards whose join keys can occur in another table."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from functools import partial
from typing import Final, NamedTuple

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.bounds import bounds_of
from accel_dask.query_planner.prune.operands import SAME, operand_of
from accel_dask.query_planner.prune.predicates import (
    HIGHEST,
    LOWEST,
    TRUE,
    Bounds,
    Predicate,
    indexes_of,
)
from accel_dask.sql.bind.binder import Match
from accel_dask.sql.bind.sources import Operand, Place, Step

_FAMILIES: Final = {
    **dict.fromkeys(["date", "truncated", "timestamp", "timestamptz"], "time"),
    **{kind: kind for kind in ("boolean", "decimal", "double", "integer", "text", "timestamp_ns")},
}
"""DuckDB compares the kinds of one family without rounding, and their bounds have the same unit.

FLOAT is missing, because its bounds may be stored with fewer digits than the values.
"""


class Link(NamedTuple):
    """A compiled `Match`: the key of one table must match a key of one of the `others`."""

    place: Place
    steps: tuple[Step, ...]
    others: tuple[Place, ...]
    """The columns from which the other key comes. There are several after a UNION."""
    other_steps: tuple[Step, ...]
    matches_nulls: bool
    paddings: tuple[tuple[int, int], ...]
    """The link holds only if each of these tables has at least this `Filtered.paddings`."""
    operator: str


class Filtered:
    """What the filters of one run have established about a table instance."""

    __slots__ = ("paddings", "predicates", "route", "shards")

    def __init__(self, route: DatasetRoute, shards: int) -> None:
        self.route, self.shards = route, shards
        self.predicates: list[tuple[Predicate, Set[int]]] = []
        """The predicates that filter the table, each with the columns of it that it reads."""
        self.paddings = 0
        """How many of the outer joins that pad the table, from the innermost, are inner in effect.

        A filter above these joins rejects the rows that they pad.
        """


def links_of(match: Match) -> Iterator[Link]:
    """Yield a link for each table that `match` restricts."""
    (own_node, own_resolver), (other_node, other_resolver) = match.own, match.other
    own = operand_of(own_node, own_resolver.operand)
    other = own and operand_of(other_node, other_resolver.operand)
    if own is None or other is None or own.kind not in _FAMILIES:
        return
    if (_FAMILIES[own.kind], own.scale) != (_FAMILIES.get(other.kind), other.scale):
        return
    paddings = tuple(other_resolver.nullable.items()) if match.is_preserved else ()
    steps, other_steps = (tuple(filter(SAME.__ne__, one.steps)) for one in (own, other))
    excluded = {place.table for place in other.places}
    # Skipping a row of a padded table can add a row whose key is NULL.
    excluded.update(own_resolver.nullable if match.matches_nulls else ())
    for place in own.places:
        if place.table not in excluded:
            yield Link(
                place,
                steps,
                other.places,
                other_steps,
                match.matches_nulls,
                paddings,
                match.operator,
            )


def joinable(link: Link, tables: Sequence[Filtered]) -> int | None:
    """Return the shards that can satisfy `link`, or None if an outer join needs all of them.

    For example, take the condition `a.x = b.y`. Each run of adjacent remaining shards of `b` gives
    a range of `y` values. A shard of `a` is dropped if none of its `x` values is in a range, or if
    none of them passes the filters on `y`.
    """
    for table, paddings in link.paddings:
        if tables[table].paddings < paddings:
            return None
    route = tables[link.place.table].route
    own = bounds_of(route, link.place.column, link.steps)
    found = own.nulls if link.matches_nulls else 0
    for place in link.others:
        other, in_range = tables[place.table], 0
        bounds, shards = bounds_of(other.route, place.column, link.other_steps), other.shards
        starts, ends = indexes_of(shards & ~(shards << 1)), indexes_of(~shards & (shards << 1))
        for run in map(slice, starts, ends, strict=True):
            low = LOWEST if "<" in link.operator else min(bounds.lowers[run])
            high = HIGHEST if ">" in link.operator else max(bounds.uppers[run])
            in_range |= own.overlapping(low, high)
        is_same = link.operator == "=" and not link.other_steps
        for predicate, columns in other.predicates if is_same else ():
            if place.column in columns:
                in_range &= predicate.may_be(TRUE, partial(_in_place_of, place, link, route))
        found |= in_range
    return found


def _in_place_of(other: Place, link: Link, route: DatasetRoute, operand: Operand) -> Bounds | None:
    """Return the bounds of `operand` if the key of `link` takes the place of the column `other`."""
    if other not in operand.places:
        return None
    return bounds_of(route, link.place.column, link.steps + operand.steps)
