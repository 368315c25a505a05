"""A table reference together with the data that it reads."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.sql.tree import TableReference


class EdgeBucket(NamedTuple):
    """A time bucket that is only partly inside the query's time range.

    The query reads such a bucket from the dataset's rows instead of the rollup.
    """

    column: str
    start: str
    end: str
    """The exclusive end of the bucket.

    `start` and `end` are SQL expressions. Their parameters are written as temporary markers; see
    `parameter_edits`.
    """
    shards: tuple[int, ...]
    """The indexes of the shards that might have rows in the bucket."""
    is_lower: bool | None
    """Whether the time range in the query's WHERE clause starts or ends inside this bucket.

    True means that the range starts here, so the WHERE clause excludes the bucket's start time.
    False means that the range ends here, so the clause excludes all later buckets. None means that
    neither is known.
    """


class Edges(NamedTuple):
    """The dataset rows that a scan reads in addition to a rollup.

    These rows belong to time buckets that are only partly inside the query's time range.
    """

    route: DatasetRoute
    """The route of the dataset itself, as opposed to the route of its rollup.

    Both routes list the shards in the same order.
    """
    buckets: tuple[EdgeBucket, ...]
    measures: Mapping[str, str]
    """Maps each measure column of the rollup to SQL that computes the measure for a single row."""
    shards: frozenset[int]
    """The indexes of the shards of all `buckets`."""


@dataclass(frozen=True, kw_only=True)
class Scan:
    """A resolved table reference, with the epoch and the shards that it reads."""

    reference: TableReference
    route: DatasetRoute
    shards: tuple[int, ...]
    """The indexes of the shards in `route.shards`."""
    edges: Edges | None = None
    """The dataset rows to read in addition to the rollup, if `route` refers to a rollup."""

    @cached_property
    def attachments(self) -> dict[Attachment, ShardSummary]:
        """The shards that the scan reads, keyed by (dataset, epoch, shard ID)."""
        name, epoch = self.route.dataset_id.name, self.route.epoch
        shards = [self.route.shards[index] for index in self.shards]
        if self.edges is not None:
            shards += [self.edges.route.shards[index] for index in sorted(self.edges.shards)]
        return {Attachment(name, epoch, shard.shard_id): shard for shard in shards}

    @property
    def summaries(self) -> list[ShardSummary]:
        """One shard for each of `shards`, whose size is an upper bound on what the scan reads.

        If a rollup's file is read together with an edge, this is the dataset's own shard.
        """
        shards, edges = self.route.shards, self.edges
        if edges is None:
            return [shards[index] for index in self.shards]
        return [(edges.route.shards if i in edges.shards else shards)[i] for i in self.shards]

    @property
    def rows(self) -> int | None:
        """The most rows that the scan reads, or None if the source provides no row count."""
        counts = [shard.rows for shard in self.summaries]
        return None if None in counts else sum(filter(None, counts))

    @property
    def source_bytes(self) -> int:
        """The total size of the source files of the scan's shards."""
        return sum([shard.source_bytes for shard in self.summaries])
