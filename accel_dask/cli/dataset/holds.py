"""The commands that keep a dataset at a snapshot: `dataset hold|rollback|release|snapshots`."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated

import typer
from rich.table import Table

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.dataset.publishing import PUBLISH_SECONDS, publish_held, publish_now
from accel_dask.cli.dataset.sources import CheckOption, earlier_snapshots, keeps_none
from accel_dask.cli.options import ConfigOption, DatasetArgument, TimeoutOption, parse_dataset_id
from accel_dask.cli.terminal import console
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.snapshot import SnapshotId
from accel_dask.model.ids import DatasetId
from accel_dask.model.sets import members_of

BecauseOption = Annotated[
    str, typer.Option("--because", help="Why, for the others who look at `accel-dask status`.")
]


def hold(
    dataset: DatasetArgument, because: BecauseOption = "", config: ConfigOption = None
) -> None:
    """Keep a dataset and its set at the snapshot that it serves, whatever is new at its source."""
    with connection.cluster_store(config) as store:
        members = _with_its_set(read_view(store), parse_dataset_id(dataset))
        holds = {member: admin.hold_dataset(store, member, because=because) for member in members}
        for member, held in holds.items():
            console.print(
                f"{member} is held at snapshot {held.snapshot} until: "
                f"accel-dask dataset release {member}"
            )
            coming = read_view(store).open_epoch(member)
            if coming is not None and _id_of(coming.snapshot_id) != held.snapshot:
                console.print(f"{coming} was loading another snapshot, so it is published again")
                publish_now(store, member)


def _with_its_set(view: ClusterView, dataset: DatasetId) -> list[DatasetId]:
    return [member.dataset_id for member in members_of(view, dataset)] or [dataset]


def rollback(
    dataset: DatasetArgument,
    snapshot: Annotated[
        str | None,
        typer.Argument(
            metavar="[SNAPSHOT]",
            help="The source's snapshot id (default: the one that was served before this one).",
        ),
    ] = None,
    named: Annotated[
        str | None, typer.Option("--snapshot", help="The same, as `publish` has it.")
    ] = None,
    because: BecauseOption = "",
    timeout: TimeoutOption = PUBLISH_SECONDS,
    check: CheckOption = True,
    config: ConfigOption = None,
) -> None:
    """Go back to an earlier snapshot and stay there, whatever is new at the source.

    Once more: a further step back. To an epoch that is still in memory (retain_epochs) that is one
    commit, for all datasets of a set together; any other is loaded from the source.
    """
    dataset_id = parse_dataset_id(dataset)
    if snapshot and named and snapshot != named:
        raise ConfigError(f"name one snapshot: {snapshot} or {named}")
    with connection.cluster_store(config) as store:
        if back := admin.roll_back(store, dataset_id, snapshot or named, because):
            for epoch in back:
                console.print(f"{epoch} serves again: snapshot {_id_of(epoch.snapshot_id)}")
            console.print(f"it stays there until: accel-dask dataset release {dataset_id}")
            return
        view = read_view(store)
        if len(members := _with_its_set(view, dataset_id)) > 1:
            raise ConfigError(
                f"{', '.join(map(str, members))} go back together, and not all of them have that "
                "epoch in memory; give each of them retain_epochs=1 for the next time. To go back "
                f"with one alone, take it out: accel-dask dataset set {dataset_id} epoch_set="
            )
        wanted = snapshot or named or _one_step_back(view, dataset_id)
        publish_held(store, dataset_id, wanted, because, check=check, timeout=timeout)


def release(
    dataset: DatasetArgument,
    publish: Annotated[bool, typer.Option(help="Publish the newest snapshot at once.")] = True,
    timeout: TimeoutOption = PUBLISH_SECONDS,
    config: ConfigOption = None,
) -> None:
    """End a hold: go on to the source's newest snapshot."""
    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        members = _with_its_set(read_view(store), dataset_id)
        holds = {member: admin.release_dataset(store, member) for member in members}
        for member, held in holds.items():
            told = f"is no longer held at snapshot {held.snapshot}" if held else "was not held"
            console.print(f"{member} {told}")
        if publish and any(holds.values()):
            publish_now(store, dataset_id, timeout=timeout)


def snapshots(dataset: DatasetArgument, config: ConfigOption = None) -> None:
    """List the snapshots that a dataset's source keeps, newest first."""
    from accel_dask.connectors.describe import snapshots_of

    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        view = read_view(store)
    kept = snapshots_of(admin.find_dataset(view, dataset_id))
    if not kept:
        console.print(keeps_none(dataset_id))
        return
    epoch = view.serving_epoch(dataset_id)
    before = epoch.served_before if epoch is not None else ()
    marks = {served.snapshot_id.snapshot: "served before" for served in before}
    if epoch is not None and epoch.snapshot_id is not None:
        marks[epoch.snapshot_id.snapshot] = "served"
    table = Table("snapshot", "committed", "rows", "")
    for snapshot in kept:
        at = datetime.fromtimestamp(snapshot.committed_at_ms / 1000, UTC)
        rows = "" if snapshot.rows is None else f"{snapshot.rows:,}"
        mark = marks.get(snapshot.snapshot, "")
        table.add_row(snapshot.snapshot, f"{at:%Y-%m-%d %H:%M:%S} UTC", rows, mark)
    console.print(table)


def _id_of(snapshot: SnapshotId | None) -> str | None:
    return snapshot.snapshot if snapshot else None


def _one_step_back(view: ClusterView, dataset: DatasetId) -> str:
    """The snapshot that was served before the one that is served now; from there, the one before.

    Raises ConfigError: it is not known.
    """
    declared = admin.find_dataset(view, dataset)
    epoch = view.serving_epoch(dataset)
    if epoch is not None and epoch.earlier:
        return epoch.earlier[0].snapshot_id.snapshot
    served = _id_of(epoch.snapshot_id if epoch else None)
    ways = earlier_snapshots(declared)
    if served is None:
        message = f"{dataset} serves nothing yet that it could go back from"
    elif declared.hold is not None:
        message = f"{dataset} is held at {served}, the first one that it is known to have served"
        ways += f"; or go on to the newest one: accel-dask dataset release {dataset}"
    else:
        message = f"{dataset} is not known to have served another snapshot than {served}"
    raise ConfigError(f"{message}; {ways}")
