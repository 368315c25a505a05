"""A table reference together with the data that it reads."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.sql.tree import TableReference


class EdgeBucket(Struct, frozen=True):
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


class Edges(Struct, frozen=True):
    """The dataset rows that a scan reads in addition to a rollup.

    These rows belong to time buckets that are only partly inside the query's time range.
    """

    route: DatasetRoute
    """The route of the dataset itself, as opposed to the route of its rollup.

    Both routes list the shards in the same order.
    """
    buckets: tuple[EdgeBucket, ...]
    measures: Mapping[str, str]
    """Maps each measure and computed dimension of the rollup to its SQL for a single row."""
    shards: frozenset[int]
    """The indexes of the shards of all `buckets`."""
    source: Callable[[str], str] = str
    """Given the FROM item of a shard, returns one that also has the attributes of `joined`."""
    joined: Sequence[DatasetRoute] = ()
    """The dimension tables that `source` reads. Every executor of an edge has all their shards."""


class ImpliedRange(NamedTuple):
    """A range of a time column that the query's conditions imply, but do not state."""

    column: Column
    start: int | None
    end: int | None
    """The exclusive end. Each bound is a midnight in microseconds since 1970, or None if open."""


class _ShardLists(NamedTuple):
    """The properties of the shards of a route, each as a list in the order of the shards."""

    attachments: list[tuple[Attachment, ShardSummary]]
    rows: list[int | None]
    source_bytes: list[int]


def _lists_of(route: DatasetRoute) -> _ShardLists:
    name, shards = route.dataset_id.name, route.shards
    return _ShardLists(
        [(Attachment(name, route.epoch, shard.shard_id), shard) for shard in shards],
        [shard.rows for shard in shards],
        [shard.source_bytes for shard in shards],
    )


class Scan:
    """A resolved table reference, with the epoch and the shards that it reads."""

    __slots__ = (
        "attachments", "edges", "implied", "reference", "route", "rows", "shards", "source_bytes",
    )  # fmt: skip

    def __init__(
        self,
        reference: TableReference,
        route: DatasetRoute,
        shards: tuple[int, ...],
        edges: Edges | None = None,
        implied: ImpliedRange | None = None,
    ) -> None:
        self.reference: Final = reference
        self.route: Final = route
        self.shards: Final = shards
        """The indexes of the shards in `route.shards`, in ascending order."""
        self.edges: Final = edges
        """The dataset rows to read in addition to the rollup, if `route` refers to a rollup."""
        self.implied: Final = implied
        """If set, the rows outside this range need not be read."""
        attachments, all_rows, all_sizes = route.derive(_lists_of)
        self.attachments: Final = dict(map(attachments.__getitem__, shards))
        """The shards that the scan reads, keyed by (dataset, epoch, shard ID)."""
        rows, sizes = [*map(all_rows.__getitem__, shards)], [*map(all_sizes.__getitem__, shards)]
        if edges is not None:
            of_dataset = edges.route.derive(_lists_of).attachments
            # A shard's size is an upper bound on its edges together with its rollup file.
            for index in sorted(edges.shards):
                (attachment, shard), at = of_dataset[index], bisect_left(shards, index)
                self.attachments[attachment] = shard
                rows[at], sizes[at] = shard.rows, shard.source_bytes
        self.rows: Final = None if None in rows else sum(filter(None, rows))
        """The most rows that the scan reads, or None if the source provides no row count."""
        self.source_bytes: Final = sum(sizes)
        """The total size of the source files of the scan's shards."""
