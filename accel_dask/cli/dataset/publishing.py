"""The command `publish`, which shows what it waits for."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from fnmatch import fnmatchcase
from typing import Annotated, Final

import typer
from rich.status import Status

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.dataset.sources import CheckOption, check_snapshot
from accel_dask.cli.options import ConfigOption, DatasetArgument, TimeoutOption, parse_dataset_id
from accel_dask.cli.terminal import console, examples
from accel_dask.errors import ConfigError, LoadError, StoreUnavailable, WaitTimedOut
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.notices import notify
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import DatasetId
from accel_dask.model.sets import members_of
from accel_dask.scheduler_plugin.status.waiting import request_waits_for, waiting_for

_SILENT_SECONDS = 15.0
"""A store that says nothing for so long was stopped, or is away for longer than we wait."""
_LINE_SECONDS: Final = 3.0
"""Between two lines, where there is no terminal for a spinner."""
PUBLISH_SECONDS: Final = 600.0
PUBLISH_EXAMPLES = examples(
    "accel-dask publish acme.orders",
    "accel-dask publish 'acme.*'",
    "accel-dask publish acme.orders --snapshot 6219784250",
)


def publish(
    dataset: DatasetArgument,
    snapshot: Annotated[
        str | None,
        typer.Option(help="The source's snapshot id (default: the newest). It is held there."),
    ] = None,
    wait: Annotated[bool, typer.Option(help="Wait until it is READY or FAILED.")] = True,
    timeout: TimeoutOption = PUBLISH_SECONDS,
    check: CheckOption = True,
    config: ConfigOption = None,
) -> None:
    """Bring a dataset's newest snapshot into memory and switch to it.

    A snapshot that is named stays until `accel-dask dataset release`: no poll undoes it.
    A * in the name publishes all datasets that match, side by side.
    """
    if "*" in dataset:
        if snapshot is not None:
            raise ConfigError("a snapshot is of one dataset; name it without *")
        with connection.cluster_store(config) as store:
            _publish_matching(store, dataset, wait=wait, timeout=timeout)
        return
    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        if snapshot is not None:
            publish_held(store, dataset_id, snapshot, check=check, wait=wait, timeout=timeout)
            return
        _tell_of_hold(read_view(store).dataset(dataset_id))
        publish_now(store, dataset_id, wait=wait, timeout=timeout)


def _tell_of_hold(dataset: Dataset | None) -> None:
    if dataset is not None and dataset.hold is not None:
        console.print(
            f"{dataset.dataset_id} is held at snapshot {dataset.hold.snapshot}: nothing newer is "
            f"published until: accel-dask dataset release {dataset.dataset_id}"
        )


def _publish_matching(store: StateStore, pattern: str, *, wait: bool, timeout: float) -> None:
    declared = {dataset.dataset_id: dataset for dataset in read_view(store).records(Dataset)}
    matching = [key for key in declared if fnmatchcase(str(key), pattern)]
    if not matching:
        raise ConfigError(f"no dataset is like {pattern}; `accel-dask dataset list` has them all")
    for key in matching:
        _tell_of_hold(declared[key])
    requests = [notify(store, key, "operator") for key in matching]
    console.print(f"publish of {counted(len(requests), 'dataset')} requested")
    if not wait:
        return
    failed = []
    with Mirror(store).start() as mirror, console.status("publishing") as spinner:
        for requested in requests:
            try:
                result = _wait_showing(mirror, requested, timeout, Progress(spinner))
            except LoadError as error:
                console.print(str(error), style="red")
                failed.append(str(requested.dataset))
                continue
            console.print(f"{result.epoch} {'READY' if result.is_new else 'has nothing new'}")
            for notice in result.epoch.notices:
                console.print(f"notice: {notice}", style="yellow")
    if failed:
        raise LoadError(f"{len(failed)} of {len(requests)} failed: {', '.join(failed)}")


def publish_held(
    store: StateStore,
    dataset: DatasetId,
    snapshot: str,
    because: str = "",
    *,
    check: bool = True,
    wait: bool = True,
    timeout: float = PUBLISH_SECONDS,
) -> None:
    """Hold `dataset` at `snapshot` and publish that. If it cannot be loaded, the master ends the
    hold, whether or not somebody waits here.
    `check`: look first whether the source has it.

    Raises:
        ConfigError: it is in a set with others.
        AccelError: as `check_snapshot`, `admin.hold_dataset` and `publish_now`.
    """
    view = read_view(store)
    if len(members := members_of(view, dataset)) > 1:
        raise ConfigError(
            f"{', '.join(str(member.dataset_id) for member in members)} switch together, and a "
            "snapshot is of one of them; publish without it. To publish one alone, take it out: "
            f"accel-dask dataset set {dataset} epoch_set="
        )
    declared, serving = view.dataset(dataset), view.serving_epoch(dataset)
    served = serving.snapshot_id.snapshot if serving and serving.snapshot_id else None
    if check and declared is not None and snapshot != served:  # that one stays
        check_snapshot(declared, snapshot)
    hold = admin.hold_dataset(store, dataset, snapshot, because)
    publish_now(store, dataset, wait=wait, timeout=timeout)
    if wait and admin.find_dataset(read_view(store), dataset).hold != hold:
        # It failed for a request that waited before ours, and ours found the hold ended.
        raise LoadError(
            f"{dataset} is not held at snapshot {snapshot}: that could not be loaded, or somebody "
            "changed the hold meanwhile; see `accel-dask status --all`"
        )
    console.print(f"it stays there until: accel-dask dataset release {dataset}")


def publish_now(
    store: StateStore,
    dataset: DatasetId,
    *,
    wait: bool = True,
    timeout: float = PUBLISH_SECONDS,
    told_before: Collection[str] = (),
) -> None:
    """Ask for a publish and show how it goes. `told_before`: notices that need not be repeated.

    Raises:
        ConfigError: there is no such dataset.
        LoadError: it FAILED.
        WaitTimedOut: it goes on for longer than we wait.
    """
    requested = admin.publish(store, dataset)
    if not wait:
        console.print(f"publish of {dataset} requested; see `accel-dask status`")
        return
    with Mirror(store).start() as mirror:
        started = time.monotonic()
        with console.status(f"publishing {dataset}") as spinner:
            result = _wait_showing(mirror, requested, timeout, Progress(spinner))
    snapshot = result.epoch.snapshot_id
    message = f"snapshot {snapshot.snapshot}" if snapshot else "no snapshot"
    if result.is_new:
        console.print(f"{result.epoch} READY after {time.monotonic() - started:.1f} s: {message}")
    else:
        console.print(f"{result.epoch} already serves {message}")
    for notice in result.epoch.notices:
        if notice not in told_before:
            console.print(f"notice: {notice}", style="yellow")


class Progress:
    """Shows what is waited for: in a spinner at a terminal, else in a line now and then."""

    def __init__(self, spinner: Status, clock: Callable[[], float] = time.monotonic) -> None:
        self._spinner = spinner
        self._clock = clock
        self._printed = ""
        self._printed_at = clock()

    def show(self, sentence: str) -> None:
        self._spinner.update(sentence)
        is_early = self._clock() - self._printed_at < _LINE_SECONDS
        if console.is_terminal or is_early or sentence == self._printed:
            return
        console.print(sentence)
        self._printed, self._printed_at = sentence, self._clock()


def _wait_showing(
    mirror: Mirror, requested: admin.Requested, timeout: float, progress: Progress
) -> admin.Published:
    waits_for = ""

    def show(view: ClusterView) -> bool:
        nonlocal waits_for
        waits_for = _waits_for(view, requested.dataset)
        progress.show(waits_for)
        return admin.publish_result(view, requested) is not None

    deadline = time.monotonic() + timeout
    while True:
        try:
            mirror.wait_for(show, min(1.0, max(0.0, deadline - time.monotonic())))
        except WaitTimedOut as error:
            if time.monotonic() - mirror.last_contact > _SILENT_SECONDS:
                raise StoreUnavailable(
                    f"the cluster's state store stopped answering while {requested.dataset} was "
                    "being published; the request is answered when it is back"
                ) from error
            if time.monotonic() >= deadline:
                raise WaitTimedOut(
                    f"{requested.dataset} was not published within {timeout:g} s ({waits_for}). "
                    "It goes on; see `accel-dask status`"
                ) from error
        else:
            return admin.wait_published(mirror, requested, 5.0)


def _waits_for(view: ClusterView, dataset: DatasetId) -> str:
    epoch = view.open_epoch(dataset)
    request = view.publish_request(dataset)
    if epoch is not None:
        return f"{epoch} {epoch.state}: {waiting_for(view, epoch) or epoch.reason}"
    return f"{dataset}: {request_waits_for(view, request)}" if request else str(dataset)
