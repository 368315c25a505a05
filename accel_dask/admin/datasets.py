"""Datasets as they are declared: created, changed, deleted."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from accel_dask.admin.changes import Decided, change, check_name
from accel_dask.connectors.declaration import check_source
from accel_dask.connectors.registry import capabilities_of
from accel_dask.errors import ConfigError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import delete_record, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import UnchangedUnder, unchanged
from accel_dask.model.datasets import row_filter
from accel_dask.model.datasets.dataset import (
    MAX_RETAINED,
    ColdPolicy,
    Dataset,
    Hold,
    Rollup,
    Spread,
    dataset_path,
)
from accel_dask.model.datasets.fallback import FallbackSpec
from accel_dask.model.datasets.rollup import check_rollups
from accel_dask.model.datasets.set_switch import MAX_SET_MEMBERS
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.serving.placement import serving_path
from accel_dask.model.tenant import tenant_path


def create_dataset(store: StateStore, dataset: Dataset) -> None:
    """Declare `dataset`, or change its declaration; the next publish uses it. A dataset that is
    held stays held.

    Raises:
        ConfigError: its tenant does not exist, or a field cannot be used.
    """

    def declared(was: Dataset | None) -> Dataset:
        return replace(dataset, hold=dataset.hold or was.hold) if was else dataset

    declare_dataset(store, dataset.dataset_id, declared)


def declare_dataset(
    store: StateStore, name: DatasetId, decide: Callable[[Dataset | None], Dataset]
) -> Dataset:
    """Write what `decide` makes of the declaration of `name` as it is (None: there is none),
    once it was checked. It is called again if somebody else changes it meanwhile.

    Raises:
        ConfigError: the tenant does not exist, or a field cannot be used.
    """
    made: list[Dataset] = []

    def checked(view: ClusterView) -> Decided:
        made[:] = [decide(view.dataset(name))]
        check_dataset(view, made[0])
        others = UnchangedUnder((Dataset.KIND, name.tenant), view.revision)
        paths = (tenant_path(name.tenant), dataset_path(name))
        return made[0], (*(unchanged(view, path) for path in paths), others)

    change(store, f"dataset {name} is declared", checked)
    return made[0]


def change_dataset(
    store: StateStore, name: DatasetId, decide: Callable[[Dataset], Dataset]
) -> Dataset:
    """Change a dataset that exists; otherwise as `declare_dataset`.

    Raises:
        ConfigError: there is no such dataset, or a field cannot be used.
    """

    def changed(was: Dataset | None) -> Dataset:
        return decide(_known(name, was))

    return declare_dataset(store, name, changed)


def check_dataset(view: ClusterView, dataset: Dataset) -> None:
    """
    Raises:
        ConfigError: the tenant does not exist, or a field cannot be used.
    """
    check_name("dataset", dataset.name)
    if view.tenant(dataset.tenant) is None:
        raise ConfigError(
            f"there is no tenant {dataset.tenant}; create it first: "
            f"accel-dask tenant create {dataset.tenant}"
        )
    for field, value in (
        ("replicas", dataset.replicas),
        ("shard_target_bytes", dataset.shard_target_bytes),
    ):
        if value < 1:
            raise ConfigError(f"dataset {dataset.dataset_id}: {field} must be at least 1")
    if dataset.hot_shards is not None and dataset.cold is ColdPolicy.REFUSE:
        raise ConfigError(
            f"dataset {dataset.dataset_id}: hot_shards leaves the others cold, and cold is "
            '"refuse"; allow it, or hold all shards'
        )
    if dataset.hot_shards is not None and dataset.hot_shards < 0:
        raise ConfigError(f"dataset {dataset.dataset_id}: hot_shards must be 0 or more")
    _check_times(dataset)
    was = view.dataset(dataset.dataset_id)
    if was is None or was.source != dataset.source:  # one from before must not be stuck in a hold
        check_source(dataset)
    _check_fallback(dataset)
    _check_retention(dataset)
    _check_set(view, dataset)
    _check_residency(view, dataset, was)
    why_not = row_filter.refusal(str(dataset.dataset_id), dataset.row_filter)
    if why_not is not None:
        raise ConfigError(f"dataset {why_not}")
    check_rollups(dataset.dataset_id, dataset.rollups)
    for other in view.records(Dataset):
        is_alike = other.name != dataset.name and folded(other.name) == folded(dataset.name)
        if other.tenant == dataset.tenant and is_alike:
            raise ConfigError(
                f"dataset {dataset.dataset_id}: there is {other.dataset_id} already, and SQL does "
                "not tell them apart; choose another name"
            )


def _check_times(dataset: Dataset) -> None:
    if not 0 <= dataset.poll_seconds < math.inf:
        raise ConfigError(f"dataset {dataset.dataset_id}: poll_seconds must be 0 (never) or more")
    if not 0 < dataset.max_staleness_seconds < math.inf:
        raise ConfigError(
            f"dataset {dataset.dataset_id}: max_staleness must be a time above 0, such as 30s or "
            f"2h, not {dataset.max_staleness_seconds:g}"
        )


def _check_retention(dataset: Dataset) -> None:
    if not (0 <= dataset.retain_epochs <= MAX_RETAINED and 0 <= dataset.retain_seconds < math.inf):
        raise ConfigError(
            f"dataset {dataset.dataset_id}: retain_epochs must be 0 to {MAX_RETAINED} and "
            f"retain_for 0 or more, not {dataset.retain_epochs} and {dataset.retain_seconds:g}"
        )
    if dataset.max_retained and dataset.cold is ColdPolicy.ALLOW:
        raise ConfigError(
            f"dataset {dataset.dataset_id}: only epochs that are in memory whole are retained; "
            "set cold=refuse, or retain_epochs=0 retain_for=0"
        )


def _check_set(view: ClusterView, dataset: Dataset) -> None:
    if not dataset.epoch_set:
        return
    check_name("set", dataset.epoch_set)
    others = view.records(Dataset, dataset.tenant)
    names = {other.name for other in others if other.epoch_set == dataset.epoch_set}
    if len(names | {dataset.name}) > MAX_SET_MEMBERS:
        raise ConfigError(
            f"dataset {dataset.dataset_id}: set {dataset.epoch_set} has {MAX_SET_MEMBERS} "
            "datasets, all that one transaction switches; keep in it only what is joined"
        )


def _check_residency(view: ClusterView, dataset: Dataset, was: Dataset | None) -> None:
    if not dataset.pin_where and not dataset.guaranteed_bytes:
        return
    if dataset.cold is ColdPolicy.REFUSE or dataset.hot_shards is not None:
        raise ConfigError(
            f"dataset {dataset.dataset_id}: pin_where and guaranteed_bytes are for shards that "
            "move by their benefit, which takes cold=allow and no hot_shards; set these, or "
            "pin_where= guaranteed_bytes=0"
        )
    if dataset.guaranteed_bytes < 0:
        raise ConfigError(f"dataset {dataset.dataset_id}: guaranteed_bytes must be 0 or more")
    if dataset.pin_where != (was.pin_where if was else None):
        from accel_dask.query_planner.prune.pins import pin_condition

        serving = view.serving_epoch(dataset.dataset_id)
        pin_condition(dataset, serving.columns if serving else ())
    if dataset.guaranteed_bytes > (was.guaranteed_bytes if was else 0):
        _check_guarantees(view, dataset)


def _check_guarantees(view: ClusterView, dataset: Dataset) -> None:
    """The guarantees of a tenant's datasets must fit into its quota together."""
    tenant = view.tenant(dataset.tenant)
    assert tenant is not None
    hosts, quota = max(1, len(view.workers)), tenant.quota
    own = [dataset, *(d for d in view.records(Dataset, dataset.tenant) if d.name != dataset.name)]
    on_one = sum(d.guaranteed_bytes for d in own if d.spread is not Spread.SPREAD)
    on_all = sum(d.guaranteed_bytes * min(d.wanted_replicas, hosts) for d in own)
    for promised, most, field in (
        (max(on_one, on_all // hosts), quota.shard_bytes_per_host, "memory_bytes_per_host"),
        (on_all, quota.memory_bytes_on_all_hosts, "memory_bytes_on_all_hosts"),
    ):
        if promised > most:
            raise ConfigError(
                f"dataset {dataset.dataset_id}: the guaranteed_bytes of tenant {dataset.tenant}'s "
                f"datasets would take {promised:,} bytes, and {field} leaves {most:,} for shards; "
                "guarantee less, or raise that"
            )


def _check_fallback(dataset: Dataset) -> None:
    """Check a fallback as far as that is possible without asking the engine."""
    spec = dataset.fallback
    if spec is None:
        return
    # With them comes the planner, which few commands need.
    from accel_dask.connectors.olap.settings import engine_settings
    from accel_dask.query_planner.fallback_sql.engine_choice import travels, writer_of

    engine_settings(spec, f"dataset {dataset.dataset_id}")
    writer = writer_of(spec, dataset.dataset_id)
    is_iceberg = capabilities_of(dataset.source.connector).has_iceberg_snapshots
    is_pinned = travels(spec, dataset.dataset_id, writer, has_iceberg_snapshots=is_iceberg)
    ref = dataset.source.option("ref")
    if ref not in {None, "main"} and not is_pinned and not spec.option("table"):
        raise ConfigError(
            f"dataset {dataset.dataset_id} follows {ref!r} of its table, and the engine would read "
            "the main branch; set time_travel=iceberg, or table= to what the engine calls the same"
        )


def change_fallback(store: StateStore, dataset: DatasetId, spec: FallbackSpec | None) -> Dataset:
    """Put an engine behind a dataset, another in its place, or none. It takes effect at once.

    Raises:
        ConfigError: there is no such dataset, or the fallback is declared wrongly.
    """
    return change_dataset(store, dataset, lambda was: replace(was, fallback=spec))


def change_rollups(
    store: StateStore, dataset: DatasetId, add: Sequence[Rollup], drop: Sequence[str] = ()
) -> Dataset:
    """Add rollups to a dataset, in place of those of the same name, and drop others; the next
    publish builds them.

    Raises:
        ConfigError: there is no such dataset or rollup, or one cannot be used.
    """
    return change_dataset(store, dataset, lambda was: with_rollups(was, add, drop))


def with_rollups(dataset: Dataset, add: Sequence[Rollup], drop: Sequence[str]) -> Dataset:
    """`dataset` as `change_rollups` declares it. Raises ConfigError: it has not what is dropped."""
    known = {folded(rollup.name): rollup for rollup in dataset.rollups}
    for name in drop:
        if known.pop(folded(name), None) is None:
            raise ConfigError(
                f"dataset {dataset.dataset_id} has no rollup {name!r} (it has: "
                f"{', '.join(rollup.name for rollup in dataset.rollups) or 'none'})"
            )
    known |= {folded(rollup.name): rollup for rollup in add}
    return replace(dataset, rollups=tuple(known.values()))


def hold_dataset(
    store: StateStore, dataset: DatasetId, snapshot: str | None = None, because: str = ""
) -> Hold:
    """Keep a dataset at a snapshot, whatever is new at its source: at `snapshot`, which the next
    publish loads, or at the one that it serves. If that publish fails, the master ends the hold.

    Raises:
        ConfigError: there is no such dataset, or it serves nothing and no snapshot is named.
    """
    made: list[Hold] = []

    def decide(view: ClusterView) -> Decided:
        was = find_dataset(view, dataset)
        serving = view.serving_epoch(dataset)
        served = serving.snapshot_id.snapshot if serving and serving.snapshot_id else None
        wanted = snapshot or served
        if wanted is None:
            raise ConfigError(f"{dataset} serves nothing that it could be held at; name a snapshot")
        before = was.hold
        if before is not None and before.snapshot == served:  # it cannot fail any more
            before = replace(before, before=None)
        made[:] = [Hold(snapshot=wanted, since_ns=time.time_ns(), because=because, before=before)]
        rests_on = (was.path, serving_path(dataset))
        return replace(was, hold=made[0]), tuple(unchanged(view, path) for path in rests_on)

    change(store, f"{dataset} is held", decide)
    return made[0]


def release_dataset(store: StateStore, dataset: DatasetId) -> Hold | None:
    """End a dataset's hold, and return it. The next publish takes the newest snapshot.

    Raises:
        ConfigError: there is no such dataset.
    """
    held: list[Hold | None] = []

    def released(was: Dataset) -> Dataset:
        held[:] = [was.hold]
        return replace(was, hold=None)

    change_dataset(store, dataset, released)
    return held[0]


def delete_dataset(store: StateStore, dataset: DatasetId) -> None:
    """Take `dataset` away: it is answered no more, and its memory is returned. The source keeps
    its data.

    Raises:
        ConfigError: there is no such dataset.
    """
    find_dataset(read_view(store), dataset)
    delete_record(store, dataset_path(dataset))


def find_dataset(view: ClusterView, dataset: DatasetId) -> Dataset:
    """
    Raises:
        ConfigError: there is no such dataset.
    """
    return _known(dataset, view.dataset(dataset))


def _known(name: DatasetId, dataset: Dataset | None) -> Dataset:
    if dataset is None:
        raise ConfigError(f"there is no dataset {name}; `accel-dask dataset list` has them all")
    return dataset
