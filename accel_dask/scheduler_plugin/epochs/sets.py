"""Publishes epoch sets, which are groups of datasets that switch to new epochs together.

A publish request for one member creates a `SetSwitch`, which adds requests for the other members.
The new epochs load concurrently, and are validated when all of them have loaded. A single commit
then starts serving them. Later requests wait for the next switch.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, Put, unchanged
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, PublishRequest
from accel_dask.model.datasets.epoch import OPEN_STATES, Epoch
from accel_dask.model.datasets.set_switch import SetSwitch
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.sets import members_of, switch_of
from accel_dask.scheduler_plugin.epochs.watermarks import why_watermarks_differ
from accel_dask.scheduler_plugin.round import Round, is_declared, is_loaded


def set_commits(round_: Round, dataset: DatasetId) -> Iterator[Commit]:
    """Yield a commit that starts or ends a publish of the dataset's epoch set, if one is due."""
    view = round_.view
    switch = view.find(SetSwitch, (SetSwitch.KIND, *dataset))
    if switch is not None:
        is_open = any(epoch.state in OPEN_STATES for epoch in _epochs(view, switch))
        if not is_open and not _requested_members(view, switch):
            yield round_.commit(
                f"the publish of {switch} has ended", (switch.path,), Delete(switch.path)
            )
        return
    request = view.publish_request(dataset)
    if request is None or not is_declared(view, dataset):
        return
    members = members_of(view, dataset)
    if members[0].epoch_set and not any(
        view.open_epoch(m.dataset_id) or switch_of(view, m.dataset_id) for m in members
    ):
        yield _begin(round_, request, members)


def _begin(round_: Round, first: PublishRequest, members: tuple[Dataset, ...]) -> Commit:
    names = tuple(member.name for member in members)
    switch = SetSwitch(
        tenant=first.tenant, epoch_set=members[0].epoch_set, members=names, unanswered=names
    )
    requests = [
        PublishRequest(
            tenant=member.tenant,
            name=member.name,
            nonce=first.nonce,
            requested_by=first.requested_by,
            requested_at_ns=first.requested_at_ns,
            force=first.force,
        )
        for member in members
        if round_.view.publish_request(member.dataset_id) is None
    ]
    return round_.commit(
        f"{switch} is being published because of {first.name}: {', '.join(names)}",
        (switch.path, *(r.path for r in requests), *(member.path for member in members)),
        Put(switch),
        *map(Put, requests),
    )


def has_turn(view: ClusterView, dataset: DatasetId) -> bool:
    """Return whether the dataset's epoch set allows its publish request to proceed.

    Only one request per dataset can proceed in each publish of the set. The result is always True
    for a dataset that is not in a set.
    """
    switch, declared = switch_of(view, dataset), view.dataset(dataset)
    if switch is not None:
        return dataset.name in switch.unanswered
    return declared is None or not declared.epoch_set


def placed_before(view: ClusterView, dataset: Dataset) -> list[str]:
    """Return the datasets that must finish loading before `dataset` is given memory.

    The list is empty unless `dataset` allows cold reads. Such a dataset takes all free memory, and
    none of its shards can be evicted until its publish ends. If it is published together with other
    datasets (in an epoch set), it therefore waits for those that must fit in memory entirely.
    """
    switch = switch_of(view, dataset.dataset_id)
    if switch is None or dataset.cold is ColdPolicy.REFUSE:
        return []
    pending = (epoch for epoch in _epochs(view, switch) if epoch.state in OPEN_STATES)
    late = {
        *_requested_members(view, switch),
        *(e.dataset for e in pending if not is_loaded(view, e)),
    }
    members = members_of(view, dataset.dataset_id)
    return [m.name for m in members if m.cold is ColdPolicy.REFUSE and m.name in late]


def columns_after_switch(
    view: ClusterView, dataset: DatasetId, planned: Mapping[DatasetId, tuple[Column, ...]]
) -> dict[str, tuple[Column, ...] | None]:
    """Return the new columns of `dataset` and of the datasets that will switch together with it.

    `planned` contains the columns from publishes that are planned but have no epoch yet. The result
    maps a dataset to None if its publish is not planned yet.
    """
    columns = {dataset.name: planned.get(dataset)}
    if (switch := switch_of(view, dataset)) is not None:
        columns |= {e.dataset: e.columns for e in _epochs(view, switch) if e.state in OPEN_STATES}
        columns |= {name: planned.get(DatasetId(switch.tenant, name)) for name in switch.unanswered}
    return columns


def record_in_set(
    view: ClusterView, dataset: DatasetId, made: Epoch | None, commit: Commit
) -> Commit:
    """Extend `commit` to record that the publish request of one dataset in a set is complete.

    The progress is stored in the set's `SetSwitch` record. `made` is the epoch that the request
    created, if any. If the dataset's epoch set is not being published, return `commit` unchanged.
    """
    switch = switch_of(view, dataset)
    if switch is None:
        return commit
    noted = replace(
        switch,
        unanswered=tuple(name for name in switch.unanswered if name != dataset.name),
        epochs=(*switch.epochs, (made.dataset, made.number)) if made else switch.epochs,
    )
    return replace(
        commit,
        requirements=(*commit.requirements, unchanged(view, switch.path)),
        changes=(*commit.changes, Put(noted)),
    )


def switching_with(view: ClusterView, epoch: Epoch) -> tuple[Epoch, ...]:
    """Return the epochs that must begin serving together with `epoch`, including `epoch` itself."""
    switch = _switch_with(view, epoch)
    return _epochs(view, switch) if switch else (epoch,)


def set_waits_for(view: ClusterView, epoch: Epoch) -> str:
    """Describe the other datasets in the epoch set that `epoch` is waiting for.

    Return an empty string if the epoch is not waiting for any dataset.
    """
    switch = _switch_with(view, epoch)
    if switch is None:
        return ""
    others = (other for other in _epochs(view, switch) if other.dataset != epoch.dataset)
    late = [*switch.unanswered, *(other.dataset for other in others if not is_loaded(view, other))]
    return f"{switch} is waiting for {', '.join(late)}" if late else ""


def why_set_fails(view: ClusterView, epoch: Epoch) -> str:
    """Return the reason why the epoch set of `epoch` cannot be published, or '' if it can.

    If there is a reason, `epoch` must fail.
    """
    switch = _switch_with(view, epoch)
    if switch is None:
        return ""
    why = _obstacle(view, switch, members_of(view, epoch.dataset_id))
    return why and f"{switch} must switch together, but {why}"


def _obstacle(view: ClusterView, switch: SetSwitch, members: tuple[Dataset, ...]) -> str:
    pending = {epoch.dataset: epoch for epoch in _epochs(view, switch)}
    if (
        tuple(member.name for member in members) != switch.members
        or _requested_members(view, switch) != switch.unanswered
        or len(pending) != len(switch.epochs)
    ):
        return "its members have changed during the publish; publish again"
    failed = [epoch for epoch in pending.values() if epoch.state not in OPEN_STATES]
    if failed:
        # The shortest reason is the original failure, because the other members' reasons quote it.
        first = min(failed, key=lambda epoch: len(epoch.reason))
        return f"{first} failed: {first.reason}"
    held = [member.dataset_id for member in members if member.hold]
    if held and any(member.hold is None and member.name in pending for member in members):
        return f"{held[0]} is held; to release it, run: accel-dask dataset release {held[0]}"
    if switch.unanswered:
        return ""
    marked = (
        (member.watermark, pending.get(member.name) or view.serving_epoch(member.dataset_id))
        for member in members
    )
    return why_watermarks_differ(view, [(name, epoch) for name, epoch in marked if name and epoch])


def _switch_with(view: ClusterView, epoch: Epoch) -> SetSwitch | None:
    switch = switch_of(view, epoch.dataset_id)
    return switch if switch and (epoch.dataset, epoch.number) in switch.epochs else None


def _epochs(view: ClusterView, switch: SetSwitch) -> tuple[Epoch, ...]:
    found = (view.epoch(DatasetId(switch.tenant, name), number) for name, number in switch.epochs)
    return tuple(filter(None, found))


def _requested_members(view: ClusterView, switch: SetSwitch) -> tuple[str, ...]:
    """Return the names of the datasets that still have a pending publish request in `switch`.

    A deleted dataset has no request, and is omitted.
    """
    return tuple(n for n in switch.unanswered if view.publish_request(DatasetId(switch.tenant, n)))
