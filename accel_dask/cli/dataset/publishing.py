"""The `publish` command and its progress display."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence
from fnmatch import fnmatchcase
from typing import Annotated, Final

import typer
from rich.progress_bar import ProgressBar
from rich.status import Status
from rich.table import Table

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.dataset.sources import CheckOption, check_snapshot
from accel_dask.cli.options import ConfigOption, DatasetArgument, TimeoutOption, parse_dataset_id
from accel_dask.cli.terminal import console, examples
from accel_dask.errors import ConfigError, LoadError, StoreUnavailable, WaitTimedOut
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.notices import notify
from accel_dask.metastore.publishing import check_holdable
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import DatasetId
from accel_dask.scheduler_plugin.status.waiting import (
    loaded_fraction,
    request_waits_for,
    waiting_for,
)

_SILENT_SECONDS = 15.0
"""Stop waiting if the metastore has not responded for this long."""
_LINE_SECONDS: Final = 3.0
"""Minimum interval between progress lines when the output is not a terminal."""
PUBLISH_SECONDS: Final = 600.0
PUBLISH_EXAMPLES = examples(
    "accel-dask publish acme.orders",
    "accel-dask publish 'acme.*'",
    "accel-dask publish acme.orders --snapshot 6219784250",
    "accel-dask publish acme.orders --force",
)


def publish(
    dataset: DatasetArgument,
    snapshot: Annotated[
        str | None,
        typer.Option(
            help="Publish this snapshot ID and hold the dataset there. Default: the newest "
            "snapshot."
        ),
    ] = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Serve the snapshot even if it fails the checks of the dataset or its epoch set. "
            "Later snapshots are checked again.",
        ),
    ] = False,
    wait: Annotated[bool, typer.Option(help="Wait until the publish succeeds or fails.")] = True,
    timeout: TimeoutOption = PUBLISH_SECONDS,
    check: CheckOption = True,
    config: ConfigOption = None,
) -> None:
    """Load a dataset's newest snapshot into memory and serve it.

    With --snapshot, the dataset is held at that snapshot until you run `accel-dask dataset
    release`. A * in the name publishes all matching datasets in parallel.
    """
    if "*" in dataset:
        if snapshot is not None or force:
            option = "--force" if force else "--snapshot"
            raise ConfigError(f"{option} applies to a single dataset. Specify a name without *.")
        with connection.cluster_store(config) as store:
            _publish_matching(store, dataset, wait=wait, timeout=timeout)
        return
    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        if snapshot is not None:
            publish_held(
                store, dataset_id, snapshot, check=check, force=force, wait=wait, timeout=timeout
            )
            return
        _warn_if_held(read_view(store).dataset(dataset_id))
        publish_now(store, dataset_id, force=force, wait=wait, timeout=timeout)


def _warn_if_held(dataset: Dataset | None) -> None:
    if dataset is not None and dataset.hold is not None:
        console.print(
            f"{dataset.dataset_id} is held at snapshot {dataset.hold.snapshot}. To publish "
            f"newer snapshots, run: accel-dask dataset release {dataset.dataset_id}"
        )


def _publish_matching(store: StateStore, pattern: str, *, wait: bool, timeout: float) -> None:
    declared = {dataset.dataset_id: dataset for dataset in read_view(store).records(Dataset)}
    matching = [key for key in declared if fnmatchcase(str(key), pattern)]
    if not matching:
        raise ConfigError(
            f"No dataset matches {pattern}. Run `accel-dask dataset list` to see all datasets."
        )
    publish_all(store, [declared[key] for key in matching], wait=wait, timeout=timeout)


def publish_all(
    store: StateStore, datasets: Sequence[Dataset], *, wait: bool, timeout: float
) -> None:
    """Publish `datasets` in parallel and show their progress.

    Raises:
        LoadError: If a publish fails. The other publishes are completed first.
        WaitTimedOut: If a publish is still running after `timeout` seconds.
    """
    for dataset in datasets:
        _warn_if_held(dataset)
    requests = [notify(store, dataset.dataset_id, "operator") for dataset in datasets]
    console.print(f"Requested a publish of {counted(len(requests), 'dataset')}.")
    if not wait:
        return
    failed = []
    with Mirror(store).start() as mirror, console.status("Publishing") as spinner:
        for requested in requests:
            try:
                result = _wait_with_progress(mirror, requested, timeout, Progress(spinner))
            except LoadError as error:
                console.print(str(error), style="red")
                failed.append(str(requested.dataset))
                continue
            console.print(f"{result.epoch} {'READY' if result.is_new else 'is up to date'}")
            for notice in result.epoch.notices:
                console.print(f"notice: {notice}", style="yellow")
        admin.wait_switched(mirror, *{dataset.tenant for dataset in datasets})
    if failed:
        raise LoadError(f"{len(failed)} of {len(requests)} publishes failed: {', '.join(failed)}")


def publish_held(
    store: StateStore,
    dataset: DatasetId,
    snapshot: str,
    because: str = "",
    *,
    check: bool = True,
    force: bool = False,
    wait: bool = True,
    timeout: float = PUBLISH_SECONDS,
) -> None:
    """Hold `dataset` at `snapshot` and publish that snapshot.

    If `check` is set, first verify that the source has the snapshot. If the load fails, the master
    removes the hold, even if this command has exited.

    Raises:
        ConfigError: If the dataset is in an epoch set with other datasets.
        AccelError: See `check_snapshot`, `admin.hold_dataset` and `publish_now`.
    """
    view = read_view(store)
    check_holdable(view, dataset)
    declared, serving = view.dataset(dataset), view.serving_epoch(dataset)
    served = serving.snapshot_id.snapshot if serving and serving.snapshot_id else None
    if check and declared is not None and snapshot != served:  # No need to check it.
        check_snapshot(declared, snapshot)
    hold = admin.hold_dataset(store, dataset, snapshot, because)
    publish_now(store, dataset, force=force, wait=wait, timeout=timeout)
    if wait and admin.find_dataset(read_view(store), dataset).hold != hold:
        # An earlier publish request may have failed to load the snapshot. That failure removes the
        # hold before this command's own request runs.
        raise LoadError(
            f"{dataset} could not be held at snapshot {snapshot}. Either the snapshot failed to "
            "load, or another command changed the hold in the meantime. Run `accel-dask status "
            "--all` for details."
        )
    console.print(f"The dataset is held until you run: accel-dask dataset release {dataset}")


def publish_now(
    store: StateStore,
    dataset: DatasetId,
    *,
    force: bool = False,
    wait: bool = True,
    timeout: float = PUBLISH_SECONDS,
    shown_notices: Collection[str] = (),
) -> None:
    """Request a publish and show its progress. Notices in `shown_notices` are not repeated.

    Raises:
        ConfigError: If the dataset does not exist.
        LoadError: If the publish fails.
        WaitTimedOut: If the publish is still running after `timeout` seconds.
    """
    requested = admin.publish(store, dataset, force=force)
    if not wait:
        console.print(f"Requested a publish of {dataset}. Run `accel-dask status` to follow it.")
        return
    with Mirror(store).start() as mirror:
        started = time.monotonic()
        with console.status(f"Publishing {dataset}") as spinner:
            result = _wait_with_progress(mirror, requested, timeout, Progress(spinner))
            admin.wait_switched(mirror, dataset.tenant)
    snapshot = result.epoch.snapshot_id
    message = f"snapshot {snapshot.snapshot}" if snapshot else "no snapshot"
    if result.is_new:
        console.print(f"{result.epoch} READY after {time.monotonic() - started:.1f} s: {message}")
    else:
        console.print(f"{result.epoch} already serves {message}")
    for notice in result.epoch.notices:
        if notice not in shown_notices:
            console.print(f"notice: {notice}", style="yellow")


class Progress:
    """Displays the progress of a publish.

    On a terminal, it updates a progress bar. If the output is redirected, it prints a line every
    few seconds.
    """

    def __init__(self, spinner: Status, clock: Callable[[], float] = time.monotonic) -> None:
        self._spinner = spinner
        self._clock = clock
        self._printed = ""
        self._printed_at = clock()

    def show(self, sentence: str, loaded: float = 0.0) -> None:
        """Show `sentence`, and the fraction of the data that is loaded. With 0, the bar pulses."""
        line = Table.grid(padding=(0, 1))
        line.add_row(ProgressBar(1, loaded, width=20, pulse=not loaded), sentence)
        self._spinner.update(line)
        is_early = self._clock() - self._printed_at < _LINE_SECONDS
        if console.is_terminal or is_early or sentence == self._printed:
            return
        console.print(sentence)
        self._printed, self._printed_at = sentence, self._clock()


def _wait_with_progress(
    mirror: Mirror, requested: admin.Requested, timeout: float, progress: Progress
) -> admin.Published:
    waits_for = ""

    def show(view: ClusterView) -> bool:
        nonlocal waits_for
        waits_for = _describe_progress(view, requested.dataset)
        progress.show(waits_for, loaded_fraction(view, requested.dataset))
        return admin.publish_result(view, requested) is not None

    deadline = time.monotonic() + timeout
    while True:
        try:
            mirror.wait_for(show, min(1.0, max(0.0, deadline - time.monotonic())))
        except WaitTimedOut as error:
            if time.monotonic() - mirror.last_contact > _SILENT_SECONDS:
                raise StoreUnavailable(
                    f"The metastore stopped responding while {requested.dataset} was being "
                    "published. The publish will continue when the metastore is available "
                    "again."
                ) from error
            if time.monotonic() >= deadline:
                raise WaitTimedOut(
                    f"{requested.dataset} was not published within {timeout:g} s ({waits_for}). "
                    "The publish continues in the background. Run `accel-dask status` to "
                    "follow it."
                ) from error
        else:
            return admin.wait_published(mirror, requested, 5.0)


def _describe_progress(view: ClusterView, dataset: DatasetId) -> str:
    epoch = view.open_epoch(dataset)
    request = view.publish_request(dataset)
    if epoch is not None:
        return f"{epoch} {epoch.state}: {waiting_for(view, epoch) or epoch.reason}"
    return f"{dataset}: {request_waits_for(view, request)}" if request else str(dataset)
