"""Datasets as their owner declares them, and the request to publish a new snapshot."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import ClassVar, Final

from accel_dask.model.datasets.fallback import FallbackSpec
from accel_dask.model.ids import DatasetId, Path, TenantId

SHARD_TARGET_BYTES: Final = 64 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSpec:
    """Which connector reads the source, and what it needs to find it."""

    connector: str
    """The name of an installed connector, such as `iceberg` or `parquet`."""
    options: tuple[tuple[str, str], ...] = ()
    """Sorted key/value pairs; each connector documents its own."""

    def option(self, key: str) -> str | None:
        return dict(self.options).get(key)

    def with_options(self, **options: str) -> SourceSpec:
        """The same with these options, in place of its own of the same names."""
        return replace(self, options=tuple(sorted((dict(self.options) | options).items())))


class Spread(StrEnum):
    """How a dataset's shards are laid over hosts."""

    TOGETHER = "together"
    """All shards on the same hosts as the tenant's other datasets that are laid together."""
    SPREAD = "spread"
    """Each shard on its own hosts, balanced by bytes."""
    EVERYWHERE = "everywhere"
    """All shards on every host: for small dimensions that spread facts are joined with."""


class ColdPolicy(StrEnum):
    """What becomes of queries on shards that are in no executor's memory."""

    REFUSE = "refuse"
    """Queries on such shards are refused, and so is a snapshot that does not fit into memory."""
    ALLOW = "allow"
    """A cold executor reads the snapshot's own files, within the tenant's cold budget."""


MAX_RETAINED: Final = 32
"""Epochs of one dataset: each generation of executors attaches them all."""
EVERY_HOST: Final = 1_000_000
"""The number of replicas that means one on every host."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rollup:
    """A pre-aggregate that the loader builds beside the rows; see `model.datasets.rollup`."""

    name: str
    dimensions: tuple[str, ...]
    """Columns, or time grains over them: `carrier`, `date_trunc('day', ts)`."""
    measures: tuple[str, ...]
    """Aggregates of columns: `count(*)`, `sum(delay)`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hold:
    """A snapshot that a dataset stays at until it is released, whatever is new at its source."""

    snapshot: str
    """The source's own snapshot id."""
    since_ns: int
    because: str = ""
    """For people."""
    before: Hold | None = None
    """What held until then, and holds again if the snapshot cannot be loaded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dataset:
    """A named table of one tenant, fed by one source."""

    KIND: ClassVar[str] = "dataset"

    tenant: TenantId
    name: str
    source: SourceSpec
    columns: tuple[str, ...] = ()
    """Source columns to hold, in this order; empty: all."""
    row_filter: str | None = None
    """A SQL predicate over the held columns; rows that fail it are not loaded."""
    sort_by: tuple[str, ...] = ()
    """Columns that rows are sorted by; empty: the source's sort order, else its partition
    columns."""
    replicas: int = 1
    """On how many hosts each shard is held (fewer where there are fewer hosts)."""
    spread: Spread = Spread.TOGETHER
    """How the shards are laid over hosts."""
    shard_target_bytes: int = SHARD_TARGET_BYTES
    """Source bytes that one shard should hold when it is loaded, within a factor of about two.
    Where `cold` is allowed, the default shrinks to an eighth of the tenant's memory for shards."""
    merged_shard_bytes: int = 256 * 1024 * 1024
    """Source bytes up to which shards are merged as they age; 0: they never are. Nor are they where
    `cold` is allowed."""
    rollups: tuple[Rollup, ...] = ()
    """Pre-aggregates that are built beside the rows."""
    cold: ColdPolicy = ColdPolicy.REFUSE
    """Whether shards that are not in memory are read from the source's files."""
    hot_shards: int | None = None
    """With `cold` allowed: hold only so many shards in memory, the last ones of the sort order; by
    default as many as fit, and those that save queries most."""
    pin_where: str | None = None
    """With `cold` allowed: shards that a query with this SQL condition would read are held in
    memory whether they are read or not; `true`: all."""
    guaranteed_bytes: int = 0
    """With `cold` allowed: so many bytes of its shards, each counted once, are held in memory
    however much the tenant's other datasets would gain by them."""
    poll_seconds: float = 0.0
    """How often the master looks for a new snapshot by itself; 0: only when told."""
    max_staleness_seconds: float = 300.0
    """Seconds within which new data is to be served, from the publish or the poll that finds it.
    Its loads gain CPU weight as that time passes; beyond it the dataset is reported as late."""
    fallback: FallbackSpec | None = None
    """An engine that answers where memory does not; by default there is none."""
    hold: Hold | None = None
    """None: the newest snapshot is published when one is asked for, or found by polling."""
    epoch_set: str = ""
    """The tenant's datasets that name the same set are published together, and switch at once."""
    watermark: str = ""
    """A column, such as the day. A set switches only if all members that name one have the same
    greatest value in it, by their sources' statistics."""
    retain_epochs: int = 0
    """How many replaced epochs stay in memory, for `AS OF` and rollbacks."""
    retain_seconds: float = 0.0
    """How long each of them stays; 0: until it is one too many. Set alone, it keeps up to 32."""

    @property
    def max_retained(self) -> int:
        return self.retain_epochs or (MAX_RETAINED if self.retain_seconds else 0)

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.name)

    @property
    def wanted_replicas(self) -> int:
        """Replicas of each shard; more than there are hosts means one on each."""
        return EVERY_HOST if self.spread is Spread.EVERYWHERE else self.replicas

    @property
    def merges_shards(self) -> bool:
        """Shards that may be cold are evicted and read one by one, so they keep their size."""
        return self.merged_shard_bytes > 0 and self.cold is ColdPolicy.REFUSE

    @property
    def path(self) -> Path:
        return dataset_path(self.dataset_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishRequest:
    """A hint that a dataset has a new snapshot. The source is always asked again.

    There is one per dataset. Later ones coalesce into its `next`.
    """

    KIND: ClassVar[str] = "publish"

    tenant: TenantId
    name: str
    nonce: str
    """Identifies the request to whoever waits for it."""
    requested_by: str
    requested_at_ns: int
    snapshot: str | None = None
    """The source's own snapshot id; None: the newest."""
    turn: int = 0
    """How many requests were answered since the dataset last had none."""
    next: PublishRequest | None = None
    """Takes its place when it is answered: the source may have been asked before that one came."""

    def joined_by(self, notice: PublishRequest) -> PublishRequest:
        """What is requested after `notice`. One for the same snapshot, or again for the newest,
        never disturbs the work on this one; one for another takes its place."""
        if notice.snapshot != self.snapshot:
            return replace(notice, turn=self.turn)
        return self if self.next else replace(self, next=replace(notice, turn=self.turn + 1))

    def is_same(self, other: PublishRequest | None) -> bool:
        """Whether `other` is this request, whatever waits behind either."""
        return other is not None and replace(other, next=self.next) == self

    @property
    def dataset_id(self) -> DatasetId:
        return DatasetId(self.tenant, self.name)

    @property
    def path(self) -> Path:
        return publish_path(self.dataset_id)


def snapshot_to_publish(dataset: Dataset, request: PublishRequest) -> str | None:
    """The source's snapshot id that `request` is for: the one it names, else the one that the
    dataset is held at; None: the newest."""
    return request.snapshot or (dataset.hold.snapshot if dataset.hold else None)


def dataset_path(dataset: DatasetId) -> Path:
    return (Dataset.KIND, dataset.tenant, dataset.name)


def publish_path(dataset: DatasetId) -> Path:
    return (PublishRequest.KIND, dataset.tenant, dataset.name)
