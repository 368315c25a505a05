"""Decides which joins a rollup can replace, and predicts how many groups their attributes form.

Gateways report the attributes that a query needs. If a join cannot be replaced, the rollup gets the
foreign key instead, and the query keeps the join. The functions here have no side effects.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, replace
from functools import cache, lru_cache, partial
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.attributes import (
    Attribute,
    attribute_of,
    is_repeated_key,
    joins_of,
    may_be_key,
)
from accel_dask.model.datasets.dataset import DimensionTable, Rollup
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.rollup import Dimension, attributes_in
from accel_dask.model.dimension_tables import dimension_table, hosts_with, with_found_tables
from accel_dask.model.rollup_workload import (
    Demand,
    RollupRequirement,
    with_inputs,
    without_measures,
)
from accel_dask.scheduler_plugin.advisor.profiles import ShardProfile, profile_of

_MAX_CALENDAR_ROWS: Final = 50_000
_MAX_CLUSTERED_SHARE: Final = 0.6


@dataclass(frozen=True, slots=True)
class TableProfile:
    """The statistics of a dimension table."""

    table: DimensionTable
    statistics: ShardProfile
    keys: Container[str]
    """The columns that might be unique."""
    repeated_keys: Container[str] = ()
    """See `is_repeated_key`."""


@dataclass(frozen=True, slots=True)
class Combinations:
    """The distinct combinations of the attributes that one foreign key leads to."""

    foreign_key: str
    table_rows: int
    count: float

    def within(self, rows: int, distinct: Mapping[str, int]) -> float:
        """Estimate how many occur in a shard with `rows` rows and these `distinct` values."""
        keys = distinct.get(self.foreign_key, rows)
        share = keys / max(1, min(rows, self.table_rows))
        # A shard that has few keys of a small table covers a range of them, such as some months.
        is_range = self.table_rows <= _MAX_CALENDAR_ROWS and share < _MAX_CLUSTERED_SHARE
        return min(keys, self.count, self.count * share + 1 if is_range else math.inf)


@dataclass(frozen=True, slots=True)
class DimensionTables:
    """The dimension tables whose attributes the rollups of one dataset can store."""

    profile: Callable[[str], TableProfile | None] = lambda _: None
    own: DimensionTable | None = None
    """The dataset itself, if its hosts can build dictionaries of all of its shards."""

    def added_to(self, rollup: Rollup) -> Rollup:
        """Return `rollup` with the tables that it is built from."""
        return with_found_tables(self.own.name if self.own else "", rollup, self._table)

    def _table(self, name: str) -> DimensionTable | None:
        if self.own and name == self.own.name:
            return self.own
        return one.table if name and (one := self.profile(name)) else None

    def versions(self, rollup: Rollup) -> tuple[tuple[str, str], ...]:
        """Return the `Chosen.versions` of `rollup`."""
        return tuple((one.name, one.version) for one in self.added_to(rollup).tables)

    def feasible(self, demand: Demand, barred: Container[str] = ()) -> Demand:
        """Return `demand` without the joins and expressions that are impossible or `barred`.

        A join gets all matches or is replaced with its foreign key. An expression is replaced with
        its inputs, and so is a measure that reads attributes.
        """
        wanted = demand.requirement
        flags = {one: self._flag(one, wanted, barred) for one in _joins_in(wanted.dimensions)}
        if old := {
            text
            for text in filter(attributes_in, wanted.measures)
            if text in barred or not all(map(flags.get, joins_of(attributes_in(text))))
        }:
            wanted = without_measures(wanted, old)
        dimensions = wanted.dimensions
        if failing := {one for one in dimensions if one.expression and one.expression in barred}:
            dimensions = with_inputs(dimensions, failing)
        for join, flag in reversed(flags.items()):
            if flag is None:
                reading = {one for one in dimensions if join in joins_of(one.inputs)}
                inputs = with_inputs(dimensions, reading | {Dimension(join.foreign_key)})
                dimensions = frozenset(one for one in inputs if join not in joins_of(one.inputs))
            elif flag.has_all_matches:
                dimensions = dimensions - {Dimension(flag.column)} | {flag}
        if dimensions is demand.requirement.dimensions:
            return demand
        return replace(demand, requirement=replace(wanted, dimensions=dimensions))

    def _flag(
        self, join: Attribute, wanted: RollupRequirement, barred: Container[str]
    ) -> Dimension | None:
        """Return the match flag with which a rollup can replace `join`, if any."""
        profile, flag = self.profile(join.table), Dimension(str(join), has_all_matches=True)
        if profile is None or str(flag) in barred:
            return None
        if join.key in profile.keys and flag.column not in barred:
            return Dimension(flag.column)
        can_repeat = join.key in profile.repeated_keys and flag.column not in wanted.unique_joins
        return flag if can_repeat else None

    def values(self, dimension: Dimension) -> float:
        """Return the number of distinct values of an attribute, or 0 for any other column."""
        profile, column = self._source(dimension.column)
        if profile is None:
            return 0
        return profile.statistics.values(Dimension(column, dimension.grain)) if column else 1

    def seconds(self, name: str) -> float:
        """Return the length of the range of a time attribute, or 0 for any other column."""
        profile, column = self._source(name)
        return profile.statistics.seconds.get(column, 0) if profile else 0

    def is_date(self, name: str) -> bool:
        """Return whether `name` is an attribute of the type DATE."""
        profile, column = self._source(name)
        columns = profile.table.columns if profile else ()
        return any(one.name == column and one.type == "DATE" for one in columns)

    def _source(self, name: str) -> tuple[TableProfile | None, str]:
        """Return the table of the attribute `name`, and the name of the column in that table."""
        attribute = attribute_of(name)
        return (self.profile(attribute.table), attribute.column) if attribute else (None, "")

    def combinations(self, dimensions: frozenset[Dimension]) -> list[Combinations]:
        """Return what the attributes among `dimensions` add to a rollup, for each foreign key."""
        return [
            Combinations(
                join.foreign_key,
                one.statistics.rows if one else 0,
                self._combinations(join, dimensions),
            )
            for join in _joins_in(dimensions)
            if len(join.path) == 1 and Dimension(join.foreign_key) not in dimensions
            for one in [self.profile(join.table)]
        ]

    def _combinations(self, join: Attribute, dimensions: frozenset[Dimension]) -> float:
        """Estimate the combinations of those `dimensions` that are reached through `join`."""
        if (profile := self.profile(join.table)) is None:
            return math.inf
        table, own = profile.statistics, set[Dimension]()
        for one in dimensions:
            if (found := attribute_of(one.column)) and found.column and found.join == join:
                own.add(Dimension(found.column, one.grain))
        count = sum(min(share * table.rows, values) for share, values in table.strata(own))
        for child in _joins_in(dimensions):
            if (found := attribute_of(child.foreign_key)) and found.join == join:
                key = Dimension(found.column)
                if key not in own and not table.is_determined(key, own):
                    count *= min(table.values(key), self._combinations(child, dimensions))
        return min(table.rows, count)


@lru_cache(maxsize=16_384)
def _joins_in(dimensions: frozenset[Dimension]) -> tuple[Attribute, ...]:
    return joins_of(one.column for one in dimensions)


def dimension_tables_of(view: ClusterView, epoch: Epoch) -> DimensionTables:
    """Return the tables that the hosts of `epoch` could join with its shards."""
    own = _reachable(view, epoch, epoch.dataset)
    return DimensionTables(cache(partial(_profile, view, epoch)), own)


def _reachable(view: ClusterView, fact: Epoch, name: str) -> DimensionTable | None:
    """Return the table `name` if a host of each shard of `fact` has all of that table's shards."""
    placement = view.placement(fact.dataset_id, fact.number)
    groups = filter(None, placement.groups if placement else ())
    is_local = placement and all(hosts_with(view, fact.tenant, [name], hosts) for hosts in groups)
    return dimension_table(view, fact.dataset_id, name) if is_local else None


def _profile(view: ClusterView, fact: Epoch, name: str) -> TableProfile | None:
    if name == fact.dataset or (table := _reachable(view, fact, name)) is None:
        return None
    replicas = [found[0] for shard in table.shards if (found := view.ready_replicas(shard))]
    rows, names = sum(one.rows for one in replicas), [column.name for column in table.columns]
    fact_rows = sum(shard.rows or 0 for shard in fact.shards)
    if not replicas or len(replicas) < len(table.shards) or rows >= fact_rows:
        return None
    counts = dict(
        zip(names, zip(*(r.distinct_values for r in replicas), strict=False), strict=False)
    )
    values = {name: sum(counts.get(name, ())) for name in names}
    keys = {name for name, count in values.items() if may_be_key(count, rows)}
    repeated = {name for name, count in values.items() if is_repeated_key(count, rows)}
    return TableProfile(table, profile_of(replicas, table.columns), keys, repeated)
