"""Create, validate, change and delete dataset declarations."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from accel_dask.admin.access import change_access, check_table_name, table_deletion
from accel_dask.admin.checks import Check, FieldError, check_name, failures
from accel_dask.admin.tenants import require_tenant
from accel_dask.connectors.declaration import check_source
from accel_dask.connectors.registry import capabilities_of
from accel_dask.errors import ConfigError, QueryError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import Decided, change
from accel_dask.metastore.publishing import find_dataset, require_dataset
from accel_dask.model.access.roles import SqlView
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import UnchangedUnder, unchanged
from accel_dask.model.datasets import row_filter
from accel_dask.model.datasets.checks import MAX_CHECK_CHARACTERS, MAX_CHECKS
from accel_dask.model.datasets.dataset import (
    MAX_RETAINED,
    ColdPolicy,
    Dataset,
    Hold,
    Rollup,
    Spread,
    check_spread,
    dataset_path,
)
from accel_dask.model.datasets.descriptions import (
    MAX_DESCRIPTION_CHARACTERS,
    MAX_DESCRIPTIONS_BYTES,
    UNPRINTABLE,
)
from accel_dask.model.datasets.distribution import MAX_BUCKETS
from accel_dask.model.datasets.fallback import FallbackSpec
from accel_dask.model.datasets.rollup import MAX_ROLLUPS, check_rollup, check_rollup_names
from accel_dask.model.datasets.set_switch import MAX_SET_MEMBERS
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.tenant import tenant_path


def create_dataset(store: StateStore, dataset: Dataset) -> None:
    """Declare `dataset`, or replace its declaration.

    The declaration takes effect at the next publish. A dataset that is held at a snapshot (see
    `hold_dataset`) stays held.

    Raises:
        ConfigError: If the tenant does not exist or a field is invalid.
    """

    def declared(previous: Dataset | None) -> Dataset:
        return replace(dataset, hold=dataset.hold or previous.hold) if previous else dataset

    declare_dataset(store, dataset.dataset_id, declared)


def declare_dataset(
    store: StateStore, name: DatasetId, decide: Callable[[Dataset | None], Dataset]
) -> Dataset:
    """Call `decide` to compute a declaration, and then validate, store and return it.

    `decide` receives the current declaration, or None if the dataset does not exist. `decide` is
    called again after a concurrent change. The dataset keeps its automatic rollups.

    Raises:
        ConfigError: If the tenant does not exist or a field is invalid.
    """
    result: list[Dataset] = []

    def checked(view: ClusterView) -> Decided:
        previous = view.dataset(name)
        result[:] = [with_automatic_rollups(decide(previous), previous)]
        check_dataset(view, result[0])
        others = (UnchangedUnder((k.KIND, name.tenant), view.revision) for k in (Dataset, SqlView))
        paths = (tenant_path(name.tenant), dataset_path(name))
        return result[0], (*(unchanged(view, path) for path in paths), *others)

    change(store, f"declare dataset {name}", checked)
    return result[0]


def with_automatic_rollups(dataset: Dataset, previous: Dataset | None) -> Dataset:
    """Return a copy of `dataset` that has the automatic rollups of `previous`.

    An automatic rollup is dropped if a declared rollup has the same name, or if the dataset would
    exceed its maximum number of rollups.
    """
    automatic = dataset.automatic_rollups or (previous.automatic_rollups if previous else ())
    declared = {folded(rollup.name) for rollup in dataset.rollups}
    kept = [rollup for rollup in automatic if folded(rollup.name) not in declared]
    return replace(dataset, automatic_rollups=tuple(kept[: max(0, MAX_ROLLUPS - len(declared))]))


def change_dataset(
    store: StateStore, name: DatasetId, decide: Callable[[Dataset], Dataset]
) -> Dataset:
    """Change an existing dataset in the same way as `declare_dataset`.

    Raises:
        ConfigError: If the dataset does not exist or a field is invalid.
    """

    def changed(previous: Dataset | None) -> Dataset:
        return decide(require_dataset(name, previous))

    return declare_dataset(store, name, changed)


def check_dataset(view: ClusterView, dataset: Dataset) -> None:
    """Validate a declaration against the current state of the cluster.

    Raises:
        ConfigError: If the tenant does not exist or a field is invalid.
    """
    for _, error in dataset_errors(view, dataset):
        raise error


def dataset_errors(view: ClusterView, dataset: Dataset) -> Iterator[FieldError]:
    """Validate a declaration like `check_dataset`, and yield every error with its field."""
    return failures(_checks(view, dataset))


def _checks(view: ClusterView, dataset: Dataset) -> Iterator[Check]:
    previous = view.dataset(dataset.dataset_id)
    yield (), partial(check_name, "dataset", dataset.name)
    yield (), partial(require_tenant, view, dataset.tenant)
    for field in ("replicas", "shard_target_bytes"):
        yield (field,), partial(_check_positive, dataset, field)
    yield ("hot_shards",), partial(_check_hot_shards, dataset)
    yield ("distribute_by",), partial(_check_key, dataset)
    yield ("buckets",), partial(_check_buckets, dataset)
    yield ("poll_seconds",), partial(_check_poll, dataset)
    yield ("max_staleness_seconds",), partial(_check_staleness, dataset)
    # Validate the source only if it changed. An unchanged source may have become invalid since it
    # was declared, and that must not block other changes, such as releasing a hold.
    if previous is None or previous.source != dataset.source:
        yield ("source",), partial(check_source, dataset)
    yield ("fallback",), partial(_check_fallback, dataset)
    retention = "retain_epochs" if dataset.retain_epochs else "retain_seconds"
    yield (retention,), partial(_check_retention, dataset)
    yield ("epoch_set",), partial(_check_set, view, dataset)
    residency = "pin_where" if dataset.pin_where else "guaranteed_bytes"
    yield (residency,), partial(_check_residency, view, dataset, previous)
    if dataset.guaranteed_bytes > (previous.guaranteed_bytes if previous else 0):
        yield ("guaranteed_bytes",), partial(_check_guarantees, view, dataset)
    yield ("description",), partial(_check_description, dataset, "description", dataset.description)
    for column, text in dataset.column_descriptions:
        setting = ("column_descriptions", column)
        yield setting, partial(_check_description, dataset, ".".join(setting), text)
    yield ("column_descriptions",), partial(_check_column_descriptions, dataset)
    yield ("row_filter",), partial(_check_row_filter, dataset)
    if dataset.checks and (previous is None or previous.checks != dataset.checks):
        yield ("checks",), partial(validate_checks, dataset)
    yield ("rollups",), partial(check_rollup_names, dataset.dataset_id, dataset.rollups)
    for rollup in dataset.rollups:
        yield ("rollups", rollup.name), partial(check_rollup, dataset.dataset_id, rollup)
    yield (), partial(check_table_name, view, dataset)


def _check_positive(dataset: Dataset, field: str) -> None:
    if getattr(dataset, field) < 1:
        raise ConfigError(f"Dataset {dataset.dataset_id}: {field} must be at least 1.")


def _check_hot_shards(dataset: Dataset) -> None:
    if dataset.hot_shards is not None and dataset.cold is ColdPolicy.REFUSE:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: hot_shards requires cold reads (reading from the "
            "source), because it keeps only some shards in memory. Set cold=allow or remove "
            "hot_shards."
        )
    if dataset.hot_shards is not None and dataset.hot_shards < 0:
        raise ConfigError(f"Dataset {dataset.dataset_id}: hot_shards must be 0 or more.")


def _check_key(dataset: Dataset) -> None:
    check_spread(dataset.dataset_id, dataset.distribute_by, dataset.spread)
    if dataset.distribute_by and dataset.cold is ColdPolicy.ALLOW:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: distribute_by cannot be used with cold=allow, because "
            "a bucket must be entirely in memory. Set cold=refuse, or remove distribute_by."
        )


def _check_buckets(dataset: Dataset) -> None:
    if dataset.buckets is not None and not 1 <= dataset.buckets <= MAX_BUCKETS:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: buckets must be between 1 and {MAX_BUCKETS}, not "
            f"{dataset.buckets}."
        )
    if dataset.buckets is not None and not dataset.distribute_by:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: buckets requires distribute_by. Set distribute_by to a "
            "column, or remove buckets."
        )


def _check_description(dataset: Dataset, setting: str, text: str) -> None:
    where = f"Dataset {dataset.dataset_id}: {setting}"
    if len(text) > MAX_DESCRIPTION_CHARACTERS:
        raise ConfigError(
            f"{where} has {len(text):,} characters, and the limit is "
            f"{MAX_DESCRIPTION_CHARACTERS:,}. Shorten it."
        )
    if found := UNPRINTABLE.search(text):
        raise ConfigError(f"{where} contains the unprintable character {found[0]!r}. Remove it.")


def _check_column_descriptions(dataset: Dataset) -> None:
    size = len(json.dumps(dataset.column_descriptions, ensure_ascii=False).encode(errors="replace"))
    if size > MAX_DESCRIPTIONS_BYTES:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: column_descriptions needs {size:,} bytes, and the "
            f"limit is {MAX_DESCRIPTIONS_BYTES:,}. Shorten or remove some descriptions."
        )


def _check_row_filter(dataset: Dataset) -> None:
    problem = row_filter.refusal(str(dataset.dataset_id), dataset.row_filter)
    if problem is not None:
        raise ConfigError(f"Dataset {problem}")


def validate_checks(dataset: Dataset, columns: Sequence[Column] = ()) -> None:
    """Validate the dataset's declared checks, and also their names and types if given `columns`.

    Raises:
        ConfigError: If a check is invalid, or if there are too many.
    """
    # Imported lazily because these modules load the planner, which few commands need.
    from accel_dask.access.result_types import result_types
    from accel_dask.query_planner.checks import Check as DeclaredCheck

    name = dataset.dataset_id
    if len(dataset.checks) > MAX_CHECKS or any(
        len(text) > MAX_CHECK_CHARACTERS for text in dataset.checks
    ):
        raise ConfigError(
            f"Dataset {name} can have at most {MAX_CHECKS} checks of {MAX_CHECK_CHARACTERS:,} "
            "characters each. Remove or shorten some checks."
        )
    for text in dataset.checks:
        try:
            sql = DeclaredCheck(name, text).for_binding()
            tables = ((dataset.name, tuple(columns)),)
            types = [kind for _, kind in result_types(sql, name.tenant, tables)] if columns else []
        except QueryError as error:
            raise ConfigError(f"Dataset {name}: the check `{text}` is invalid. {error}") from error
        if types not in ([], ["BOOLEAN"]):
            raise ConfigError(
                f"Dataset {name}: the check `{text}` has the type {', '.join(types)}. Write a "
                "condition, such as count(*) > 0."
            )


def _check_poll(dataset: Dataset) -> None:
    if not 0 <= dataset.poll_seconds < math.inf:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: poll_seconds must be positive, or 0 to disable polling."
        )


def _check_staleness(dataset: Dataset) -> None:
    if not 0 < dataset.max_staleness_seconds < math.inf:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: max_staleness must be a positive duration such as "
            f"30s or 2h, not {dataset.max_staleness_seconds:g}."
        )


def _check_retention(dataset: Dataset) -> None:
    if not (0 <= dataset.retain_epochs <= MAX_RETAINED and 0 <= dataset.retain_seconds < math.inf):
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: retain_epochs must be between 0 and {MAX_RETAINED}, "
            f"and retain_for must be 0 or more. Got retain_epochs={dataset.retain_epochs} and "
            f"retain_for={dataset.retain_seconds:g}."
        )
    if dataset.max_retained and dataset.cold is ColdPolicy.ALLOW:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: retain_epochs and retain_for cannot be used with "
            "cold=allow, because a retained epoch must be entirely in memory. Set cold=refuse, "
            "or set retain_epochs=0 retain_for=0."
        )


def _check_set(view: ClusterView, dataset: Dataset) -> None:
    if not dataset.epoch_set:
        return
    check_name("set", dataset.epoch_set)
    others = view.records(Dataset, dataset.tenant)
    names = {other.name for other in others if other.epoch_set == dataset.epoch_set}
    if len(names | {dataset.name}) > MAX_SET_MEMBERS:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: the epoch set {dataset.epoch_set} already has the "
            f"maximum of {MAX_SET_MEMBERS} datasets. Limit the set to datasets that are joined "
            "with each other."
        )


def _check_residency(view: ClusterView, dataset: Dataset, previous: Dataset | None) -> None:
    if not dataset.pin_where and not dataset.guaranteed_bytes:
        return
    if dataset.cold is ColdPolicy.REFUSE or dataset.hot_shards is not None:
        raise ConfigError(
            f"Dataset {dataset.dataset_id}: pin_where and guaranteed_bytes require cold=allow and "
            "cannot be used with hot_shards. Either set cold=allow and remove hot_shards, or "
            "clear both settings with `pin_where= guaranteed_bytes=0` (an empty value clears "
            "pin_where)."
        )
    if dataset.guaranteed_bytes < 0:
        raise ConfigError(f"Dataset {dataset.dataset_id}: guaranteed_bytes must be 0 or more.")
    if dataset.pin_where != (previous.pin_where if previous else None):
        from accel_dask.query_planner.prune.pins import pin_condition

        serving = view.serving_epoch(dataset.dataset_id)
        pin_condition(dataset, serving.columns if serving else ())


def _check_guarantees(view: ClusterView, dataset: Dataset) -> None:
    """Check that the total memory guaranteed to the tenant's datasets fits the tenant's quota."""
    hosts, quota = max(1, len(view.workers)), require_tenant(view, dataset.tenant).quota
    own = [dataset, *(d for d in view.records(Dataset, dataset.tenant) if d.name != dataset.name)]
    on_one = sum(d.guaranteed_bytes for d in own if d.spread is not Spread.SPREAD)
    on_all = sum(d.guaranteed_bytes * min(d.wanted_replicas, hosts) for d in own)
    for promised, limit, field in (
        (max(on_one, on_all // hosts), quota.shard_bytes_per_host, "memory_bytes_per_host"),
        (on_all, quota.memory_bytes_on_all_hosts, "memory_bytes_on_all_hosts"),
    ):
        if promised > limit:
            raise ConfigError(
                f"Dataset {dataset.dataset_id}: the guaranteed_bytes settings of tenant "
                f"{dataset.tenant} would total {promised:,} bytes, but the tenant's {field} quota "
                f"leaves only {limit:,} bytes for data. Lower guaranteed_bytes or raise {field}."
            )


def _check_fallback(dataset: Dataset) -> None:
    """Validate the fallback settings without connecting to the fallback engine."""
    spec = dataset.fallback
    if spec is None:
        return
    # Imported lazily because these modules load the planner, which few commands need.
    from accel_dask.connectors.olap.settings import engine_settings
    from accel_dask.sql.fallback.engine_choice import uses_time_travel, writer_of

    engine_settings(spec, f"Dataset {dataset.dataset_id}")
    writer = writer_of(spec, dataset.dataset_id)
    is_iceberg = capabilities_of(dataset.source.connector).has_iceberg_snapshots
    is_pinned = uses_time_travel(spec, dataset.dataset_id, writer, has_iceberg_snapshots=is_iceberg)
    ref = dataset.source.option("ref")
    if ref not in {None, "main"} and not is_pinned and not spec.option("table"):
        raise ConfigError(
            f"Dataset {dataset.dataset_id} reads the branch or tag {ref!r}, but its fallback "
            "engine would read the main branch. Set the fallback option `time_travel=iceberg`, so "
            "that the engine reads the same snapshot as the dataset. Alternatively, set the "
            "`table` option to the name under which the engine reads that branch or tag."
        )


def change_fallback(store: StateStore, dataset: DatasetId, spec: FallbackSpec | None) -> Dataset:
    """Set the dataset's fallback engine, or remove it if `spec` is None.

    The change takes effect immediately.

    Raises:
        ConfigError: If the dataset does not exist or `spec` is invalid.
    """
    return change_dataset(store, dataset, lambda previous: replace(previous, fallback=spec))


def change_rollups(
    store: StateStore, dataset: DatasetId, add: Sequence[Rollup], drop: Sequence[str] = ()
) -> Dataset:
    """Add and drop rollups. Hosts build the added rollups in the background.

    An added rollup replaces an existing rollup of the same name.

    Raises:
        ConfigError: If the dataset or a rollup in `drop` is missing, or a rollup is invalid.
    """
    return change_dataset(store, dataset, lambda previous: with_rollups(previous, add, drop))


def with_rollups(dataset: Dataset, add: Sequence[Rollup], drop: Sequence[str]) -> Dataset:
    """Return a copy of `dataset` with rollups added and dropped.

    Raises:
        ConfigError: If a rollup in `drop` does not exist.
    """
    known = {folded(rollup.name): rollup for rollup in dataset.rollups}
    for name in drop:
        if known.pop(folded(name), None) is None:
            raise ConfigError(
                f"Dataset {dataset.dataset_id} has no rollup {name!r}. Existing rollups: "
                f"{', '.join(rollup.name for rollup in dataset.rollups) or 'none'}."
            )
    known |= {folded(rollup.name): rollup for rollup in add}
    return replace(dataset, rollups=tuple(known.values()))


def release_dataset(store: StateStore, dataset: DatasetId) -> Hold | None:
    """Remove the dataset's hold and return it. The next publish loads the newest snapshot.

    Raises:
        ConfigError: If the dataset does not exist.
    """
    holds: list[Hold | None] = []

    def released(previous: Dataset) -> Dataset:
        holds[:] = [previous.hold]
        return replace(previous, hold=None)

    change_dataset(store, dataset, released)
    return holds[0]


def delete_dataset(store: StateStore, dataset: DatasetId) -> None:
    """Stop serving `dataset`, free its memory and remove the grants on it.

    The data at the source is not affected.

    Raises:
        ConfigError: If the dataset does not exist, or is used by a view or row policy.
    """
    change_access(
        store,
        dataset.tenant,
        f"delete dataset {dataset}",
        lambda view: table_deletion(view, find_dataset(view, dataset)),
    )
