"""The `dataset hold`, `rollback`, `release` and `snapshots` commands."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated

import typer
from rich.table import Table

from accel_dask import admin
from accel_dask.access.changes import delays_permissions
from accel_dask.cli import connection
from accel_dask.cli.dataset.publishing import PUBLISH_SECONDS, publish_held, publish_now
from accel_dask.cli.dataset.sources import CheckOption, no_history_advice, snapshot_advice
from accel_dask.cli.options import ConfigOption, DatasetArgument, TimeoutOption, parse_dataset_id
from accel_dask.cli.terminal import console, examples
from accel_dask.errors import ConfigError, LoadError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.snapshot import SnapshotId
from accel_dask.model.ids import DatasetId
from accel_dask.model.sets import members_of
from accel_dask.scheduler_plugin.status.health import check_only_copy

ROLLBACK_EXAMPLES = examples("accel-dask rollback acme.orders --because 'wrong currency'")
BecauseOption = Annotated[
    str, typer.Option("--because", help="Reason to show in `accel-dask status`.")
]


def hold(
    dataset: DatasetArgument, because: BecauseOption = "", config: ConfigOption = None
) -> None:
    """Hold a dataset at its current snapshot.

    The dataset ignores newer snapshots until you run `accel-dask dataset release`. So do the
    datasets that switch snapshots together with it (its epoch set).
    """
    with connection.cluster_store(config) as store:
        members = _set_members(read_view(store), parse_dataset_id(dataset))
        holds = {member: admin.hold_dataset(store, member, because=because) for member in members}
        for member, held in holds.items():
            console.print(
                f"{member} is held at snapshot {held.snapshot}. To release it, run: accel-dask "
                f"dataset release {member}"
            )
            loading = read_view(store).open_epoch(member)
            if loading is not None and _snapshot_name(loading.snapshot_id) != held.snapshot:
                console.print(
                    f"{loading} was loading another snapshot. Republishing the held snapshot."
                )
                publish_now(store, member)


def _set_members(view: ClusterView, dataset: DatasetId) -> list[DatasetId]:
    return [member.dataset_id for member in members_of(view, dataset)] or [dataset]


def rollback(
    dataset: DatasetArgument,
    snapshot: Annotated[
        str | None,
        typer.Argument(
            metavar="[SNAPSHOT]",
            help="Snapshot ID at the source. Default: the previously served snapshot.",
        ),
    ] = None,
    named: Annotated[
        str | None, typer.Option("--snapshot", help="Alternative to the SNAPSHOT argument.")
    ] = None,
    because: BecauseOption = "",
    timeout: TimeoutOption = PUBLISH_SECONDS,
    check: CheckOption = True,
    config: ConfigOption = None,
) -> None:
    """Roll a dataset back to an earlier snapshot and hold it there.

    Repeat the command to go further back. If the earlier snapshot is still in memory (see the
    setting retain_epochs), the rollback is immediate. Otherwise, it is loaded from the shard store.
    Both kinds of rollback include the datasets that switch together with this one (its epoch set).
    A snapshot that the shard store no longer has is loaded from the source.
    """
    dataset_id = parse_dataset_id(dataset)
    if snapshot and named and snapshot != named:
        raise ConfigError(
            f"Two different snapshots were given: {snapshot} and {named}. Specify only one."
        )
    with connection.cluster_store(config) as store:
        snapshot = snapshot or named
        restored = admin.roll_back(store, dataset_id, snapshot, because)
        if restored := restored or _restore(store, dataset_id, snapshot, because, timeout):
            view = read_view(store)
            for epoch in restored:
                _report(view, epoch)
            _warn_of_permissions(view, dataset_id)
            console.print(
                f"The dataset is held until you run: accel-dask dataset release {dataset_id}"
            )
            return
        view = read_view(store)
        if len(members := _set_members(view, dataset_id)) > 1:
            raise ConfigError(
                f"Cannot roll back {dataset_id}. The datasets {', '.join(map(str, members))} "
                "form an epoch set and must roll back together, but not all of them have the "
                "earlier epoch in memory or in the shard store. To allow future rollbacks, raise "
                "shard_store.keep_epochs, or set retain_epochs=1 on each dataset. To roll back "
                "this dataset alone, first remove it from the set: "
                f"accel-dask dataset set {dataset_id} epoch_set="
            )
        wanted = snapshot or _previous_snapshot(view, dataset_id)
        publish_held(store, dataset_id, wanted, because, check=check, timeout=timeout)
        _warn_of_permissions(view, dataset_id)


def _restore(
    store: StateStore, dataset: DatasetId, snapshot: str | None, because: str, timeout: float
) -> tuple[Epoch, ...]:
    """Roll back to epochs in the shard store, and return the epochs that are then served.

    If the epochs are not stored, change nothing and return an empty tuple.

    Raises:
        LoadError: If the epochs cannot be loaded. The master has then removed the holds.
    """
    holds = admin.hold_at_stored(store, dataset, snapshot, because)
    if not holds:
        return ()
    failure = f"Cannot roll back {dataset}, which keeps serving its current snapshot."
    try:
        publish_now(store, dataset, timeout=timeout)
    except LoadError as error:
        raise LoadError(f"{failure} {error}") from error
    view = read_view(store)
    if any(admin.find_dataset(view, member).hold != held for member, held in holds.items()):
        raise LoadError(
            f"The rollback of {dataset} did not take effect. Either an earlier publish request "
            "failed to load it, or another command changed the hold in the meantime. Run "
            "`accel-dask status --all` for details."
        )
    return tuple(filter(None, map(view.serving_epoch, holds)))


def _report(view: ClusterView, epoch: Epoch) -> None:
    console.print(f"Rolled back to {epoch}, snapshot {_snapshot_name(epoch.snapshot_id)}.")
    for problem in check_only_copy(view, admin.find_dataset(view, epoch.dataset_id)):
        console.print(f"warning: {problem} -> {problem.advice}", style="yellow")


def _warn_of_permissions(view: ClusterView, dataset: DatasetId) -> None:
    if delays_permissions(view, admin.find_dataset(view, dataset)):
        console.print(
            "warning: Row policies or views of restricted users read the rolled back data. Any "
            "access that the newer rows revoked is open again, and stays open during the hold.",
            style="yellow",
        )


def release(
    dataset: DatasetArgument,
    publish: Annotated[bool, typer.Option(help="Publish the newest snapshot immediately.")] = True,
    timeout: TimeoutOption = PUBLISH_SECONDS,
    config: ConfigOption = None,
) -> None:
    """Release a held dataset so that it follows its source again."""
    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        members = _set_members(read_view(store), dataset_id)
        holds = {member: admin.release_dataset(store, member) for member in members}
        for member, held in holds.items():
            outcome = f"is no longer held at snapshot {held.snapshot}" if held else "was not held"
            console.print(f"{member} {outcome}.")
        if publish and any(holds.values()):
            publish_now(store, dataset_id, timeout=timeout)


def snapshots(dataset: DatasetArgument, config: ConfigOption = None) -> None:
    """List the snapshots to which a dataset can be rolled back, newest first.

    The epochs in the shard store are listed first, followed by the snapshots of the source.
    """
    from accel_dask.connectors.describe import snapshots_of

    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        view = read_view(store)
    declared = admin.find_dataset(view, dataset_id)
    if stored := admin.restorable_epochs(view, declared):
        table = Table("epoch", "snapshot", "replaced", "rows", title="In the shard store")
        table.columns[1].overflow = "fold"
        for one in stored:
            cells = _time_and_rows(one.replaced_ns / 1e9, one.rows)
            table.add_row(str(one.number), one.snapshot_id.snapshot, *cells)
        console.print(table)
    available = snapshots_of(declared)
    if not available:
        console.print(no_history_advice(dataset_id))
        return
    epoch = view.serving_epoch(dataset_id)
    before = epoch.served_before if epoch is not None else ()
    marks = {served.snapshot_id.snapshot: "served before" for served in before}
    if epoch is not None and epoch.snapshot_id is not None:
        marks[epoch.snapshot_id.snapshot] = "served"
    table = Table("snapshot", "committed", "rows", "")
    for snapshot in available:
        cells = _time_and_rows(snapshot.committed_at_ms / 1000, snapshot.rows)
        table.add_row(snapshot.snapshot, *cells, marks.get(snapshot.snapshot, ""))
    console.print(table)


def _time_and_rows(seconds: float, rows: int | None) -> tuple[str, str]:
    at = datetime.fromtimestamp(seconds, UTC)
    return f"{at:%Y-%m-%d %H:%M:%S} UTC", "" if rows is None else f"{rows:,}"


def _snapshot_name(snapshot: SnapshotId | None) -> str | None:
    return snapshot.snapshot if snapshot else None


def _previous_snapshot(view: ClusterView, dataset: DatasetId) -> str:
    """Return the snapshot that was served before the current one.

    Raises:
        ConfigError: If no earlier snapshot is known.
    """
    declared = admin.find_dataset(view, dataset)
    epoch = view.serving_epoch(dataset)
    if epoch is not None and epoch.earlier:
        return epoch.earlier[0].snapshot_id.snapshot
    served = _snapshot_name(epoch.snapshot_id if epoch else None)
    advice = snapshot_advice(declared)
    if served is None:
        message = f"Cannot roll back {dataset}, because it is not serving a snapshot yet"
    elif declared.hold is not None:
        message = (
            f"Cannot roll back {dataset} further, because {served} is the earliest snapshot "
            "that it is known to have served"
        )
        advice += f"\nTo return to the newest snapshot, run: accel-dask dataset release {dataset}"
    else:
        message = (
            f"Cannot roll back {dataset}, because {served} is the only snapshot that it is "
            "known to have served"
        )
    raise ConfigError(f"{message}. {advice}")
