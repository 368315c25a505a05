"""Dataset declarations and publish requests."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import ClassVar, Final

from accel_dask.errors import ConfigError
from accel_dask.model.codec import digest
from accel_dask.model.datasets.fallback import FallbackSpec
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, EpochNumber, Path, ShardId, TenantId

SHARD_TARGET_BYTES: Final = 64 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSpec:
    """The connector that reads a source, and the options that locate the source."""

    connector: str
    """The name of an installed connector, such as `iceberg` or `parquet`."""
    options: tuple[tuple[str, str], ...] = ()
    """Sorted key-value pairs. Each connector declares the options that it accepts."""

    def option(self, key: str) -> str | None:
        return dict(self.options).get(key)

    def with_options(self, **options: str) -> SourceSpec:
        """Return a copy in which the given options are added or replaced."""
        return replace(self, options=tuple(sorted((dict(self.options) | options).items())))


class Spread(StrEnum):
    """How a dataset's shards are distributed across hosts."""

    TOGETHER = "together"
    """All shards are placed on the same hosts as the tenant's other `together` datasets."""
    SPREAD = "spread"
    """Shards are distributed across hosts and balanced by size."""
    EVERYWHERE = "everywhere"
    """Every host has all shards. Use this for small dimension tables that are joined with `spread`
    fact tables.
    """


class ColdPolicy(StrEnum):
    """What happens when a query needs a shard that is not in memory."""

    REFUSE = "refuse"
    """Such queries are rejected, and a snapshot that does not fit in memory fails to publish."""
    ALLOW = "allow"
    """Such queries read the source's files, subject to the tenant's limits for cold reads."""


MAX_RETAINED: Final = 32
"""The maximum number of old epochs that a dataset can retain.

There is a limit because executors must open the shard files of all retained epochs.
"""
EVERY_HOST: Final = 1_000_000
"""A replica count that stands for one replica on every host."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DimensionTable:
    """The rows of a dataset of the tenant, from which a rollup takes attributes or a dictionary."""

    name: str
    columns: tuple[Column, ...]
    shards: tuple[ShardId, ...]
    """All shards of one epoch. Their IDs are hashes of their content."""
    rows_digest: str = ""
    """See `Epoch.rows_digest`."""

    @property
    def version(self) -> str:
        """Identifies the table's rows, and therefore whatever is built from them."""
        return self.rows_digest or ",".join(self.shards)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollup:
    """A pre-aggregated table that is stored beside each shard. See `model.datasets.rollup`."""

    name: str
    dimensions: tuple[str, ...]
    """Columns or truncated times to group by, such as `carrier` or `date_trunc('day', ts)`."""
    measures: tuple[str, ...]
    """Aggregates to compute, such as `count(*)` or `sum(delay)`."""
    tables: tuple[DimensionTable, ...] = ()
    """The tables that each of the rollup's files is built from. A declaration has none.

    They are its dimension tables, and the dataset itself if a bitmap has a dictionary.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Hold:
    """An operator's instruction to keep a dataset at one snapshot, even if the source changes."""

    snapshot: str
    """The snapshot's ID at the source."""
    since_ns: int
    because: str = ""
    """The operator's reason for the hold."""
    before: Hold | None = None
    """The previous hold. It is restored if the newly held snapshot cannot be loaded."""
    epoch: EpochNumber | None = None
    """The retained or stored epoch to which a rollback returned, or None for any other hold."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dataset:
    """A named table that belongs to one tenant and is loaded from one source."""

    KIND: ClassVar[str] = "dataset"

    tenant: TenantId
    name: str
    source: SourceSpec
    columns: tuple[str, ...] = ()
    """The source columns to load, in this order. By default all columns are loaded."""
    row_filter: str | None = None
    """A SQL condition on the loaded columns. Only rows that satisfy it are loaded."""
    sort_by: tuple[str, ...] = ()
    """The columns to sort rows by. The default is the source's sort order or, if it has none, its
    partition columns.
    """
    replicas: int = 1
    """The number of hosts that store each shard. If there are fewer hosts, each host stores a
    replica, and the status shows a warning.
    """
    spread: Spread = Spread.TOGETHER
    """How the shards are distributed across hosts."""
    distribute_by: str = ""
    """The column whose hash decides which host stores a row. Joins, groupings, distinct counts and
    windows on this column then run on each host. It implies `spread=spread`, and cannot be used
    with `cold=allow`. The column can be an integer, a decimal, a string, an ENUM, a UUID, a date, a
    timestamp or a BLOB.
    """
    buckets: int | None = None
    """The number of buckets into which `distribute_by` divides the rows, at most 256. The default
    is 16. If an Iceberg table is partitioned by `bucket(N, column)` and N is not a multiple of 16,
    the default is N. Datasets are placed together only if they have the same number of buckets.
    """
    shard_target_bytes: int = SHARD_TARGET_BYTES
    """The target size of a new shard, in bytes of source files. Actual sizes can differ by a factor
    of about two. With `cold=allow`, the default is normally limited to one eighth of the tenant's
    memory quota for shards, unless `hot_shards` is set.
    """
    merged_shard_bytes: int = 256 * 1024 * 1024
    """The maximum size of a merged shard, in bytes of source files. Shards are merged as they age.
    A value of 0 disables merging, as does `cold=allow`.
    """
    rollups: tuple[Rollup, ...] = ()
    """Pre-aggregated tables that are built for each shard."""
    automatic_rollups: tuple[Rollup, ...] = ()
    """The rollups that the master has derived from the tenant's queries."""
    allows_automatic_rollups: bool = True
    """Whether the master can create rollups for this dataset."""
    cold: ColdPolicy = ColdPolicy.REFUSE
    """Whether queries can read the source's files when a shard is not in memory."""
    hot_shards: int | None = None
    """The number of shards to load into memory. The last shards in sort order are chosen, such as
    the newest ones if rows are sorted by date. By default, memory is filled with the shards that
    save the most query time. Requires `cold=allow`.
    """
    pin_where: str | None = None
    """A SQL condition that pins shards in memory. Every shard that might contain matching rows
    stays loaded, even if it is never queried. `true` pins all shards. Requires `cold=allow`.
    """
    guaranteed_bytes: int = 0
    """The memory guaranteed to this dataset's shards, not counting replicas. The dataset keeps this
    memory even if the tenant's other datasets would benefit more from it. Requires `cold=allow`.
    """
    poll_seconds: float = 0.0
    """How often the master polls the source for a new snapshot. With 0, snapshots are published
    only on request.
    """
    max_staleness_seconds: float = 300.0
    """The time allowed for loading and serving new data. It starts when a publish is requested or a
    poll finds the data. Loads get more CPU as the deadline approaches. After the deadline, the
    dataset is reported as late.
    """
    fallback: FallbackSpec | None = None
    """The fallback engine, which runs queries that cannot be served from memory. By default there
    is none.
    """
    hold: Hold | None = None
    """The snapshot that the dataset is held at. Without a hold, each publish loads the latest
    snapshot.
    """
    epoch_set: str = ""
    """The name of an epoch set. A tenant's datasets in the same set are published together and
    switch to their new epochs atomically.
    """
    watermark: str = ""
    """The name of a column that shows how recent the data is, such as a date. The datasets of an
    epoch set switch to new epochs only if their watermark columns all have the same maximum value.
    """
    checks: tuple[str, ...] = ()
    """Conditions on aggregates that a new snapshot must satisfy before it is served, such as
    `count(amount) = count(*)`. `previous(count(*))` is the value in the served epoch, and
    `unique(shop, day)` requires a unique key.
    """
    has_default_checks: bool = True
    """Whether to reject a snapshot that loses more than half of at least 1,000 rows, or in which a
    filled column becomes all NULL.
    """
    retain_epochs: int = 0
    """The number of replaced epochs that stay in memory for `AS OF` queries and rollbacks."""
    retain_seconds: float = 0.0
    """How long a replaced epoch stays in memory. With 0 there is no time limit, and only
    `retain_epochs` applies. If you set this option without `retain_epochs`, up to 32 epochs are
    retained.
    """
    description: str = ""
    """What the dataset contains, for catalogs and agents. The default is the source's comment."""
    column_descriptions: tuple[tuple[str, str], ...] = ()
    """The description of each column, by name. The default is the source's comment on the column.
    """

    def __post_init__(self) -> None:
        if self.distribute_by and self.spread is Spread.TOGETHER:
            object.__setattr__(self, "spread", Spread.SPREAD)

    @property
    def max_retained(self) -> int:
        return self.retain_epochs or (MAX_RETAINED if self.retain_seconds else 0)

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.name)

    @property
    def all_rollups(self) -> tuple[Rollup, ...]:
        """The declared rollups, followed by the automatic ones."""
        return (*self.rollups, *self.automatic_rollups)

    @property
    def wanted_replicas(self) -> int:
        """The requested number of replicas of each shard. It can exceed the number of hosts."""
        return EVERY_HOST if self.spread is Spread.EVERYWHERE else self.replicas

    @property
    def merges_shards(self) -> bool:
        """Whether this dataset's small shards are merged into larger ones.

        Shards are never merged if the dataset allows cold reads. Memory is then managed by evicting
        whole shards, which works better with small ones.
        """
        return self.merged_shard_bytes > 0 and self.cold is ColdPolicy.REFUSE

    @property
    def path(self) -> Path:
        return dataset_path(self.dataset_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishRequest:
    """Asks the master to check a dataset's source and publish any new snapshot.

    A dataset has at most one such record. Later requests are combined into the record's `next`
    field.
    """

    KIND: ClassVar[str] = "publish"

    tenant: TenantId
    name: str
    nonce: str
    """Identifies the request to a caller that waits for its outcome."""
    requested_by: str
    requested_at_ns: int
    snapshot: str | None = None
    """The snapshot's ID at the source, or None for the latest snapshot."""
    force: bool = False
    """Whether to serve the snapshot that this request reads, even if it fails its checks."""
    turn: int = 0
    """A sequence number that orders the dataset's pending requests.

    It is 0 if no other request was pending when this one arrived. A request that is queued behind
    another one gets the next number.
    """
    next: PublishRequest | None = None
    """A request that arrived while this one was pending, and that runs next.

    The two cannot be merged, because this request might have read the source before the newer data
    was written.
    """

    def joined_by(self, notice: PublishRequest) -> PublishRequest:
        """Combine this pending request with the new request `notice`, and return the result.

        If the two requests name different snapshots, `notice` replaces this request. If they name
        the same snapshot, `notice` is queued behind this request. If a request is already queued
        there, `notice` is dropped, because the queued request will do the same work. A forced
        request and an ordinary one never substitute for each other.
        """
        if notice.snapshot != self.snapshot:
            return replace(notice, turn=self.turn)
        if self.queued_like(notice) is not None:
            return self
        last = self.next.joined_by(notice) if self.next else replace(notice, turn=self.turn + 1)
        return replace(self, next=last)

    def queued_like(self, notice: PublishRequest) -> PublishRequest | None:
        """Return the request behind this one that does the work of `notice`, or None."""
        if self.next is None or self.next.force == notice.force:
            return self.next
        return self.next.queued_like(notice)

    def is_same(self, other: PublishRequest | None) -> bool:
        """Return whether `other` equals this request, ignoring the `next` field."""
        return other is not None and replace(other, next=self.next) == self

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.name)

    @property
    def path(self) -> Path:
        return publish_path(self.dataset_id)


def check_spread(name: DatasetId, distribute_by: str, spread: Spread | None) -> None:
    """Raise `ConfigError` if `spread` was specified and contradicts `distribute_by`."""
    if distribute_by and spread not in {None, Spread.SPREAD}:
        raise ConfigError(
            f"Dataset {name}: distribute_by={distribute_by} spreads the rows over the hosts, so it "
            f"cannot be used with spread={spread}. Set spread=spread, or remove distribute_by."
        )


def snapshot_to_publish(dataset: Dataset, request: PublishRequest) -> str | None:
    """Return the ID of the snapshot to publish, or None to publish the latest snapshot.

    A snapshot named in the request takes precedence over the dataset's hold.
    """
    return request.snapshot or (dataset.hold.snapshot if dataset.hold else None)


def restriction_digest(dataset: Dataset) -> str:
    """Return a hash of the settings that exclude rows or columns of the source."""
    options = map(dataset.source.option, ("table", "query"))
    return digest((dataset.row_filter, sorted(dataset.columns), *options))


def dataset_path(dataset: DatasetId) -> Path:
    return (Dataset.KIND, dataset.tenant, dataset.name)


def publish_path(dataset: DatasetId) -> Path:
    return (PublishRequest.KIND, dataset.tenant, dataset.name)
