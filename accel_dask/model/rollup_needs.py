"""What queries need from rollups, and the master's record of its decisions about them.

Gateways report the needs, and the master accumulates them in a ledger for each dataset. Like the
records in `heat`, these are not part of `ClusterView`.

A measure can contain constants from a user's query, as in `sum(x) FILTER (WHERE city = 'Oslo')`.
Measures must therefore never appear in logs, metrics or status.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from accel_dask.model.datasets import time_grains
from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.rollup import Dimension, rollup_table
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId

AUTOMATIC_PREFIX: Final = "auto_"
"""The beginning of the name of every automatic rollup."""
MIN_ROWS: Final = 100_000
"""A dataset with fewer rows gets no automatic rollups, because scanning it is already cheap."""


@dataclass(frozen=True, slots=True)
class Need:
    """The dimensions and measures that a rollup must have for one SELECT to read it."""

    dimensions: frozenset[Dimension]
    measures: frozenset[str]
    """The measures in the form in which a rollup stores them: an average is a sum and a count."""
    periods: frozenset[str] = frozenset()
    """The time columns that the SELECT compares with the start or the end of a period. The buckets
    that contain these limits are read from the dataset's rows, so smaller buckets can be faster.
    """


def content_of(dataset: DatasetId, rollup: Rollup, columns: Sequence[Column]) -> Need:
    """Return the dimensions and the stored measures of `rollup` over a table with `columns`.

    Raises:
        ConfigError, SchemaUnsupported: See `rollup_table`.
    """
    table = rollup_table(dataset, rollup, columns)
    return Need(
        frozenset(dimension for dimension, _ in table.dimensions),
        frozenset(str(measure) for measure, _ in table.measures),
    )


def serves(own: Dimension, other: Dimension) -> bool:
    """Return whether dimension `other` can be derived from `own`, like a month from a day."""
    return own.column == other.column and time_grains.serves(own.grain, other.grain)


@lru_cache(maxsize=16_384)
def serves_all(own: frozenset[Dimension], others: frozenset[Dimension]) -> bool:
    """Return whether each dimension in `others` can be computed from one in `own`."""
    return all(any(serves(one, other) for one in own) for other in others - own)


def merged(
    first: frozenset[Dimension], second: frozenset[Dimension], dates: Container[str]
) -> frozenset[Dimension]:
    """Return the coarsest dimensions from which both `first` and `second` can be computed.

    `dates` contains the names of the DATE columns, which already have one value per day and need no
    truncation.
    """
    by_column = {dimension.column: dimension for dimension in first}
    for other in second - first:
        own = by_column.setdefault(other.column, other)
        day = "" if own.column in dates else "day"
        finer = (Dimension(own.column, grain) for grain in (own.grain, other.grain, day, ""))
        by_column[own.column] = next(d for d in finer if serves(d, own) and serves(d, other))
    return frozenset(by_column.values())


@dataclass(frozen=True, slots=True)
class NeedCount:
    """Statistics on the queries that had the same `Need`, since a gateway's previous report."""

    need: Need
    queries: float
    scans: float
    """The number of counted queries that read the dataset's rows instead of a rollup."""
    scan_cpu_ms: float
    """The total CPU time of the scans."""
    assumed: float = 0.0
    """The estimated number of further queries with this need, which were not analyzed."""
    firsts: float = 0.0
    """How many of the counted and assumed queries were the first of their statement form."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NeedsReport:
    """The aggregate queries on one dataset that a gateway has executed since its last report."""

    dataset_id: DatasetId
    counts: tuple[NeedCount, ...] = ()
    read: frozenset[str] = frozenset()
    """The names of the automatic rollups that queries have read."""


@dataclass(frozen=True, slots=True)
class Demand:
    """How often queries have a certain `Need`, and what these queries cost without a rollup."""

    need: Need
    queries: float
    """The number of queries. In a ledger, this count decays exponentially."""
    scan_ms: float
    """The average cost of one query that reads the rows, or 0 if no such query was seen."""
    assumed: float = 0.0
    """See `NeedCount.assumed`. This count decays like `queries`."""
    firsts: float = 0.0
    """See `NeedCount.firsts`. This count decays like `queries`."""
    since_ns: int = 0
    """The time at which the need was first reported."""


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
    """The number of queries that scanned the rows although this rollup appeared to match them."""
    saved_ms: float = 0.0
    """The CPU time that this rollup has saved for recent queries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejection:
    """An automatic rollup that was unsuccessful, and that the master will not retry for a while."""

    rollup: Rollup
    until_ns: int
    fraction: float | None = None
    """If the rollup was too large, its rows divided by the dataset's rows."""
    suspects: frozenset[str] = frozenset()
    """If the build failed, the measures that may have caused the failure."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The creation or removal of an automatic rollup, explained for operators."""

    at_ns: int
    rollup: str
    because: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RollupLedger:
    """The state from which the master decides which automatic rollups a dataset has."""

    dataset_id: DatasetId
    created: int = 0
    """The metastore revision at which the dataset was created. A dataset that is dropped and
    created again does not inherit the ledger.
    """
    at_ns: int = 0
    """The time at which `demands` and `builds` were last updated."""
    demands: tuple[Demand, ...] = ()
    """The needs of recent queries. The most recently reported one is last."""
    builds: float = 0.0
    """The number of recently created rollups. This count decreases at a constant rate."""
    chosen: tuple[Chosen, ...] = ()
    rejections: tuple[Rejection, ...] = ()
    decisions: tuple[Decision, ...] = ()
    """The most recent decisions, oldest first."""
    note: str = ""
    """The reason why the master is not creating another rollup for the dataset."""
