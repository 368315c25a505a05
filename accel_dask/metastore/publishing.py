"""Functions that request a publish, wait for its outcome, or keep a dataset at one snapshot."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.config import MAX_WARM_SECONDS
from accel_dask.errors import ConfigError, LoadError, SnapshotRejected, WaitTimedOut
from accel_dask.metastore.audit import audited
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import COMMIT_SECONDS, Decided, change
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.notices import Requested, notify
from accel_dask.metastore.outages import retry_during_outage
from accel_dask.metastore.records import get_record
from accel_dask.model.audit import Actor
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import unchanged
from accel_dask.model.datasets.dataset import Dataset, Hold, dataset_path
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch, EpochState
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.member import Gateway
from accel_dask.model.serving.placement import Serving, serving_path
from accel_dask.model.sets import members_of, switch_of

SWITCH_SECONDS: Final = MAX_WARM_SECONDS + 1.0
"""The longest wait for the gateways to switch to a published epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Published:
    """The outcome of a publish request."""

    epoch: Epoch
    """The epoch that the request created. If the snapshot was already being served, this is the
    existing epoch.
    """
    is_new: bool

    def checked(self) -> Published:
        """Return this outcome, or raise `LoadError` with the reason if the epoch failed."""
        if self.epoch.state is EpochState.FAILED:
            kind = SnapshotRejected if self.epoch.is_rejected else LoadError
            raise kind(f"Epoch {self.epoch} FAILED: {self.epoch.reason}")
        return self


def find_dataset(view: ClusterView, dataset: DatasetId) -> Dataset:
    """Return the declaration of `dataset`.

    Raises:
        ConfigError: If the dataset does not exist.
    """
    return require_dataset(dataset, view.dataset(dataset))


def require_dataset(name: DatasetId, dataset: Dataset | None) -> Dataset:
    """Return `dataset`, or raise `ConfigError` if it is None."""
    if dataset is None:
        raise ConfigError(
            f"Dataset {name} does not exist. Run `accel-dask dataset list` to see all datasets."
        )
    return dataset


def check_holdable(view: ClusterView, dataset: DatasetId) -> None:
    """Raise `ConfigError` if users cannot choose which snapshot of `dataset` to publish.

    They cannot if `dataset` shares an epoch set with other datasets.
    """
    if len(members := members_of(view, dataset)) > 1:
        raise ConfigError(
            f"Cannot publish a specific snapshot of {dataset}. The datasets "
            f"{', '.join(str(member.dataset_id) for member in members)} form an epoch set and "
            "must switch together. Omit the snapshot, or first remove the dataset from the set: "
            f"accel-dask dataset set {dataset} epoch_set="
        )


def hold_dataset(
    store: StateStore,
    dataset: DatasetId,
    snapshot: str | None = None,
    because: str = "",
    actor: Actor | None = None,
) -> Hold:
    """Hold a dataset at the given `snapshot`, or at its current snapshot if none is given.

    A held dataset ignores newer snapshots at its source. The next publish loads `snapshot`. If that
    publish fails, the master removes the hold.

    Raises:
        ConfigError: If the dataset does not exist, or if it is not served and `snapshot` is None.
    """
    result: list[Hold] = []

    def decide(view: ClusterView) -> Decided:
        previous = find_dataset(view, dataset)
        serving = view.serving_epoch(dataset)
        served = serving.snapshot_id.snapshot if serving and serving.snapshot_id else None
        wanted = snapshot or served
        if wanted is None:
            raise ConfigError(
                f"Cannot hold dataset {dataset} at its current snapshot, because it is not "
                "serving a snapshot yet. Specify a snapshot, or publish the dataset first."
            )
        before = previous.hold
        if before is not None and before.snapshot == served:  # The earlier hold has taken effect.
            before = replace(before, before=None)
        result[:] = [Hold(snapshot=wanted, since_ns=time.time_ns(), because=because, before=before)]
        paths = (previous.path, serving_path(dataset))
        return replace(previous, hold=result[0]), tuple(unchanged(view, path) for path in paths)

    change(store, f"hold dataset {dataset}", decide, actor)
    return result[0]


def publish(
    store: StateStore,
    dataset: DatasetId,
    snapshot: str | None = None,
    by: str = "operator",
    *,
    force: bool = False,
    actor: Actor | None = None,
    may_retry: Callable[[], bool] = lambda: True,
) -> Requested:
    """Request a publish of `snapshot`, or of the newest snapshot if it is None.

    With `force`, the snapshot that this request reads is served even if it fails its checks.
    During an outage of the metastore, the request is retried while `may_retry` returns True.

    Raises:
        ConfigError: If the dataset does not exist.
        StoreUnavailable, OutcomeUnknown: If the metastore does not respond for 30 seconds.
    """
    deadline = time.monotonic() + COMMIT_SECONDS

    def request() -> Requested:
        if get_record(store, dataset_path(dataset)) is None:
            require_dataset(dataset, None)
        description = f"publish {dataset}{' without checks (forced)' if force else ''}"
        return notify(audited(store, description, actor), dataset, by, snapshot, force=force)

    return retry_during_outage(request, lambda: may_retry() and time.monotonic() < deadline)


def publish_result(view: ClusterView, requested: Requested) -> Published | None:
    """Return the outcome of a request, or None if `view` does not show an outcome yet.

    If a later request superseded this one, return that later request's outcome.

    Raises:
        LoadError: If the dataset was deleted, so that the request can never complete.
    """
    dataset = requested.dataset
    if view.revision < requested.revision:
        return None
    epochs = view.epochs_of(dataset)
    created = next((e for e in epochs if e.publish_nonce == requested.nonce), None)
    if created is not None:
        return Published(epoch=created, is_new=True) if created.state not in OPEN_STATES else None
    if _is_waiting(view, requested) or view.open_epoch(dataset) is not None:
        return None
    if view.dataset(dataset) is None or view.tenant(dataset.tenant) is None:
        raise LoadError(f"Dataset {dataset} was deleted while it was being published.")
    serving = view.serving_epoch(dataset)
    for epoch in reversed(epochs):
        opened = view.entries[epoch.path].create_revision
        has_failed = epoch.state is EpochState.FAILED and not epoch.is_made_good
        if opened > requested.revision and (epoch == serving or has_failed):
            return Published(epoch=epoch, is_new=True)
    return _set_outcome(view, requested, serving) if serving is not None else None


def _set_outcome(view: ClusterView, requested: Requested, serving: Epoch) -> Published | None:
    """Return the outcome of a publish request that created no new epoch for its own dataset.

    If the dataset belongs to an epoch set (a group of datasets that are published together), the
    outcome depends on the other members of the set. Return None while the set is still being
    published. If a member failed to load, the outcome contains that member's failed epoch.
    """
    if switch_of(view, requested.dataset) is not None:
        return None
    for member in members_of(view, requested.dataset):
        failed = view.last_failure(member.dataset_id)
        if failed and view.entries[failed.path].create_revision > requested.revision:
            return Published(epoch=failed, is_new=True)
    return Published(epoch=serving, is_new=False)


def _is_waiting(view: ClusterView, requested: Requested) -> bool:
    """Return whether this particular publish request is still pending.

    The request is identified by its sequence number (`turn`). Later requests for the same dataset
    do not count. Otherwise, a steady stream of new requests could make the caller wait forever.
    """
    request = view.publish_request(requested.dataset)
    if request is None or request.turn > requested.turn:
        return False
    return view.entries[request.path].create_revision <= requested.revision


def wait_published(
    mirror: Mirror, requested: Requested, timeout_seconds: float = 120.0
) -> Published:
    """Wait for a publish request to complete and return its outcome.

    Raises:
        LoadError: If the epoch failed or the dataset was deleted. The message gives the reason.
        WaitTimedOut: If the request does not complete in time.
    """
    view = mirror.wait_for(
        lambda seen: publish_result(seen, requested) is not None,
        timeout_seconds,
        f"the publish of {requested.dataset}",
    )
    result = publish_result(view, requested)
    assert result is not None
    return result.checked()


def wait_switched(mirror: Mirror, *tenants: TenantId) -> None:
    """Wait until every gateway has switched to the current epochs of the given tenants.

    Call this function after `wait_published`, so that the next query reads the new epoch. The wait
    ends without an error after a few seconds, because a publish must succeed even if a gateway is
    down.
    """
    with suppress(WaitTimedOut):
        mirror.wait_for(switch_check(mirror.view, *tenants), SWITCH_SECONDS)


def switch_check(view: ClusterView, *tenants: TenantId) -> Callable[[ClusterView], bool]:
    """Return a function that checks whether all gateways have switched to the epochs in `view`."""
    switches = [
        (tenant, view.entries[serving.path].mod_revision)
        for tenant in tenants
        for serving in view.records(Serving, tenant)
    ]

    def have_switched(seen: ClusterView) -> bool:
        gateways = tuple(seen.records(Gateway))
        return all(g.revision_for(tenant) >= at for tenant, at in switches for g in gateways)

    return have_switched
