"""Records of the rollups that queries need, and of the rollups that the master has chosen.

Gateways report which rollups their queries need. The master accumulates these reports in a ledger
for each dataset. The records in this module are not part of `ClusterView`.

A measure can contain constants from a user's query, as in `sum(x) FILTER (WHERE city = 'Oslo')`.
So can a dimension that is an expression. Those constants must never appear in logs, metrics or
status.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Container, Iterable, Sequence, Set
from dataclasses import dataclass, replace
from functools import lru_cache, reduce
from itertools import accumulate
from typing import Final

from accel_dask.model.datasets import time_grains
from accel_dask.model.datasets.attributes import attribute_of
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.measures.bitmaps import BITS_PER_ROW, bitmaps_in
from accel_dask.model.datasets.measures.syntax import NULL, parse_expression
from accel_dask.model.datasets.rollup import Dimension, attributes_in, repeating_joins, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId

AUTOMATIC_PREFIX: Final = "auto_"
"""The beginning of the name of every automatic rollup."""
_ENTRY_BYTES: Final = 1000
"""The most SQL in one entry of a report or a ledger, and in one dimension or measure.

The limits on entries keep these records small enough for one etcd transaction.
"""
_MAX_ENTRIES: Final = 8
MAX_ESTIMATED_FRACTION: Final = 0.3
"""The most rows that a new automatic rollup can have, as a fraction of the dataset's rows."""
MIN_ROWS: Final = 100_000
"""A dataset with fewer rows gets no automatic rollups, because scanning it is already cheap."""


@dataclass(frozen=True, slots=True)
class RollupRequirement:
    """The dimensions and measures that one SELECT needs from a rollup."""

    dimensions: frozenset[Dimension]
    measures: frozenset[str]
    """The measures that the rollup must store. For example, an average needs a sum and a count."""
    periods: frozenset[str] = frozenset()
    """The time columns that the SELECT restricts to a period.

    A rollup groups times into buckets, such as days. If the period covers only part of a bucket,
    the query must read that part from the dataset's rows instead of the rollup. A rollup with
    smaller buckets can therefore make the query faster.
    """
    keys: frozenset[str] = frozenset()
    """The columns that a subquery groups by, such as the ID of a visit.

    Such a column often determines the other dimensions, which statistics do not show.
    """
    row_cost: int = 1
    """The cost of one rollup row without its bitmaps, relative to one row of the dataset."""
    bits_per_row: int = BITS_PER_ROW
    """The number of bits in its bitmaps that cost as much as one row of the dataset."""
    monthly: frozenset[str] = frozenset()
    """The columns with a period that can be truncated to months, if days would be too many."""
    unique_joins: frozenset[str] = frozenset()
    """The match flags of the joins that a rollup can replace only if their keys are unique."""

    @property
    def formulas(self) -> frozenset[str]:
        """The SQL of the measures, and of the dimensions that are expressions."""
        return self.measures.union(one.expression for one in self.dimensions if one.expression)

    @property
    def entries(self) -> int:
        """The number of entries that this requirement counts as in a report or a ledger."""
        return max(1, math.ceil(sum(self._lengths()) / _ENTRY_BYTES))

    @property
    def is_too_long(self) -> bool:
        """Whether the SQL is too long for an automatic rollup."""
        return self.entries > _MAX_ENTRIES or max(self._lengths(), default=0) > _ENTRY_BYTES

    def by_months(self) -> RollupRequirement:
        """Return the requirement with monthly buckets for its `monthly` columns."""
        dimensions = frozenset(
            replace(one, grain="month") if one.column in self.monthly else one
            for one in self.dimensions
        )
        periods = self.periods | self.monthly
        return replace(self, dimensions=dimensions, periods=periods, monthly=frozenset())

    def _lengths(self) -> list[int]:
        return [len(str(part).encode()) for part in (*self.dimensions, *self.measures)]


def fitting_count(requirements: Iterable[RollupRequirement], entries: int) -> int:
    """Return how many of the first `requirements` fit into the given number of `entries`."""
    return bisect_right([*accumulate(one.entries for one in requirements)], entries)


def content_of(dataset: DatasetId, rollup: Rollup, columns: Sequence[Column]) -> RollupRequirement:
    """Return the dimensions and the stored measures of `rollup` over a table with `columns`.

    Raises:
        ConfigError, SchemaUnsupported: See `rollup_table`.
    """
    table = rollup_table(dataset, rollup, columns)
    return RollupRequirement(
        frozenset(dimension for dimension, _ in table.dimensions),
        frozenset(str(measure) for measure, _ in table.measures),
    )


def serves(own: Dimension, other: Dimension) -> bool:
    """Return whether `other` can be derived from `own`. For example, a day determines a month.

    A foreign key determines the attributes of its dimension table, which the query then joins.
    """
    if own.column == other.column:
        return time_grains.serves(own.grain, other.grain)
    attribute = attribute_of(other.column)
    return attribute is not None and serves(own, Dimension(attribute.foreign_key))


@lru_cache(maxsize=16_384)
def serves_all(own: frozenset[Dimension], others: frozenset[Dimension]) -> bool:
    """Return whether a rollup with the dimensions `own` can serve a query that needs `others`."""
    has_joins = repeating_joins(own).issubset(one.column for one in others)
    return has_joins and all(any(serves(one, other) for one in own) for other in others - own)


def merged(
    first: frozenset[Dimension], second: frozenset[Dimension], dates: Container[str]
) -> frozenset[Dimension]:
    """Return the coarsest dimensions from which both `first` and `second` can be computed.

    For example, weeks and months can both be computed from days. `dates` names the DATE columns.
    Their values are already whole days, so the result does not need to truncate them to days.
    """
    by_column = {dimension.column: dimension for dimension in first}
    for other in second - first:
        own = by_column.setdefault(other.column, other)
        day = "" if own.column in dates else "day"
        finer = (replace(own, grain=grain) for grain in (own.grain, other.grain, day, ""))
        by_column[own.column] = next(d for d in finer if serves(d, own) and serves(d, other))
    return frozenset(by_column.values())


@lru_cache(maxsize=4096)
def dimensions_for(argument: str) -> frozenset[Dimension]:
    """Return the dimensions from which the distinct values of the SQL `argument` can be counted.

    A condition is kept apart from its value, because a query can also write it in FILTER.
    """
    node = parse_expression(argument)
    parts = (
        node.operands[:2] if node.operator == "CASE" and node.operands[2:] == (NULL,) else [node]
    )
    return frozenset(Dimension.of(part) for part in parts if part.columns)


def with_inputs(dimensions: frozenset[Dimension], old: Set[Dimension]) -> frozenset[Dimension]:
    """Replace the dimensions `old` with the exact values of the columns that they read."""
    names = {name for one in old for name in one.inputs}
    kept = (one for one in dimensions - old if one.column not in names)
    return frozenset([*kept, *map(Dimension, names)])


def without_bitmap(requirement: RollupRequirement, measure: str) -> RollupRequirement:
    """Return `requirement` with dimensions in place of its bitmap `measure`."""
    counted = dimensions_for(bitmaps_in(requirement.measures)[measure].argument)
    measures = requirement.measures - {measure}
    return replace(
        requirement,
        dimensions=merged(requirement.dimensions, counted, ()),
        measures=measures,
        bits_per_row=requirement.bits_per_row if bitmaps_in(measures) else BITS_PER_ROW,
    )


def without_measures(requirement: RollupRequirement, old: Set[str]) -> RollupRequirement:
    """Return `requirement` with the attributes that the measures `old` read as dimensions instead.

    A gateway also reports the measures that a query needs in that case.
    """
    requirement = reduce(without_bitmap, bitmaps_in(frozenset(old)), requirement)
    attributes = frozenset(Dimension(name) for text in old for name in attributes_in(text))
    dimensions = merged(requirement.dimensions, attributes, ())
    return replace(requirement, dimensions=dimensions, measures=requirement.measures - old)


@dataclass(frozen=True, slots=True)
class RequirementCount:
    """A gateway's counts of the queries that need the same dimensions and measures.

    The counts cover the time since the gateway's last report.
    """

    requirement: RollupRequirement
    queries: float
    scans: float
    """The number of counted queries that read the dataset's rows instead of a rollup."""
    scan_cpu_ms: float
    """The total CPU time of the scans."""
    assumed: float = 0.0
    """The estimated number of further queries that needed the same dimensions and measures.

    The gateway analyzes only a sample of its queries, and extrapolates this number from the sample.
    """
    firsts: float = 0.0
    """How many of these queries had a statement that the gateway had not yet analyzed.

    Repetitions with other parameters are not counted. The number is extrapolated like `assumed`.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadReport:
    """A gateway's report of the aggregate queries that it has recently run on one dataset."""

    dataset_id: DatasetId
    counts: tuple[RequirementCount, ...] = ()
    read: frozenset[str] = frozenset()
    """The names of the automatic rollups that queries have read."""


@dataclass(frozen=True, slots=True)
class Demand:
    """How many queries need the same dimensions and measures, and their cost without a rollup."""

    requirement: RollupRequirement
    queries: float
    """The number of queries. In a ledger, this count decays exponentially."""
    scan_ms: float
    """The average cost of one such query without a rollup, or 0 if it was never measured."""
    assumed: float = 0.0
    """See `RequirementCount.assumed`. This count decays like `queries`."""
    firsts: float = 0.0
    """See `RequirementCount.firsts`. This count decays like `queries`."""
    since_ns: int = 0
    """The time at which a gateway first reported such a query."""
    is_too_large: bool = False
    """Whether a rollup with these dimensions would have too many rows. EXPLAIN reports this."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Chosen:
    """An automatic rollup that the master has decided to keep."""

    rollup: Rollup
    since_ns: int
    fraction: float
    """The rollup's rows divided by the dataset's rows. Like `bytes`, it is an estimate until the
    rollup is built.
    """
    bytes: int
    is_built: bool = False
    is_read: bool = False
    """Whether any query has read the rollup."""
    missed: float = 0.0
    """The number of queries that seemed to match this rollup but read the dataset's rows anyway."""
    saved_ms: float = 0.0
    """The CPU time that this rollup has saved for recent queries."""
    versions: tuple[tuple[str, str], ...] = ()
    """The name of each of the rollup's dimension tables, and a hash of that table's content."""
    rebuilds: int = 0
    """The number of consecutive times that a dimension table changed soon after a build began."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejection:
    """An unsuccessful automatic rollup. The master waits before trying it again."""

    rollup: Rollup
    until_ns: int
    fraction: float | None = None
    """The rollup's row count divided by the dataset's. Set only if the rollup was too large."""
    suspects: frozenset[str] = frozenset()
    """The measures and dimensions that might have made the build fail. Empty if it did not fail."""
    distinct: tuple[tuple[str, int], ...] = ()
    """The measured number of values of each dimension that is an expression."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """A decision to create or remove an automatic rollup, with an explanation for operators."""

    at_ns: int
    rollup: str
    because: str
    has_failed: bool = False
    """Whether the rollup was dropped because its build failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupLedger:
    """The data that the master uses to choose a dataset's automatic rollups."""

    dataset_id: DatasetId
    created: int = 0
    """The metastore revision at which the dataset was created. A dataset that is dropped and
    created again does not inherit the ledger.
    """
    at_ns: int = 0
    """The time at which `demands` and `builds` were last updated."""
    demands: tuple[Demand, ...] = ()
    """The requirements of recent queries. The most recently reported one is last."""
    builds: float = 0.0
    """The number of recently created rollups, which is used to limit how often rollups are built.

    Each new rollup adds 1, and the number falls steadily toward 0 as time passes.
    """
    chosen: tuple[Chosen, ...] = ()
    rejections: tuple[Rejection, ...] = ()
    decisions: tuple[Decision, ...] = ()
    """The most recent decisions, oldest first."""
    note: str = ""
    """The reason why the master is not creating another rollup for the dataset."""
