"""The `worker` commands."""

from __future__ import annotations

import time
from dataclasses import asdict, dataclass
from typing import Annotated, Final

import typer
from rich.table import Table

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption, JsonOption
from accel_dask.cli.terminal import INTERRUPTED, console, examples, print_json, until_interrupted
from accel_dask.errors import QuotaExceeded, WaitTimedOut
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.guarantees import promises_of
from accel_dask.model.ids import WorkerId
from accel_dask.model.moves import drain_progress, draining_hosts, tenants_on
from accel_dask.model.serving.move import Drain
from accel_dask.scheduler_plugin.status.tables import mib

workers = typer.Typer(
    help="List worker hosts, and move replicas off them before maintenance or removal.",
    no_args_is_help=True,
)

Names = Annotated[list[str], typer.Argument(help="Worker names, as shown by `worker list`.")]

_POLL_SECONDS: Final = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class _WorkerRow:
    name: str
    zone: str
    state: str
    drained_by: tuple[str, ...]
    tenants: int
    files: int
    reserved_bytes: int
    memory_bytes: int
    note: str


def _row(view: ClusterView, worker: WorkerId) -> _WorkerRow:
    host, progress = view.workers.get(worker), drain_progress(view, worker)
    causes = tuple(drain.cause.value for drain in view.records(Drain, worker))
    causes += ("full",) if host and host.record.is_full else ()
    state, note = "active", ""
    if host is None:
        state = "offline"
    elif causes and progress.is_done:
        state = "drained"
    elif causes:
        state, note = "blocked" if progress.is_stuck else "draining", progress.why_stuck
        note = note or progress.delay
    return _WorkerRow(
        name=worker,
        zone=host.record.zone if host else "",
        state=state,
        drained_by=causes,
        tenants=len(tenants_on(view, worker)),
        files=progress.files,
        reserved_bytes=promises_of(view, worker).memory_bytes if host else 0,
        memory_bytes=host.record.memory_bytes if host else 0,
        note=note,
    )


@workers.command("list", epilog=examples("accel-dask worker list", "accel-dask worker list --json"))
def worker_list(as_json: JsonOption = False, config: ConfigOption = None) -> None:
    """List the workers. Show each worker's zone, memory use and drain status."""
    with connection.cluster_store(config) as store:
        view = read_view(store)
    names = draining_hosts(view).union(view.workers, view.wanted_shards)
    rows = [_row(view, worker) for worker in sorted(names)]
    if as_json:
        print_json([asdict(row) for row in rows])
        return
    table = Table("worker", "zone", "state", "tenants", "files", "reserved", "memory", box=None)
    for row in rows:
        state = f"{row.state} ({', '.join(row.drained_by)})" if row.drained_by else row.state
        sizes = (mib(row.reserved_bytes), mib(row.memory_bytes))
        table.add_row(row.name, row.zone or "-", state, str(row.tenants), str(row.files), *sizes)
    console.print(table)
    for row in rows:
        if row.note:
            console.print(f"{row.name}: {row.note}")


@workers.command(
    "drain",
    epilog=examples("accel-dask worker drain host-3", "accel-dask worker drain host-3 host-4"),
)
def worker_drain(
    names: Names,
    wait: Annotated[bool, typer.Option(help="Wait until the workers are empty.")] = True,
    timeout: Annotated[float, typer.Option(help="Maximum time to wait, in seconds.")] = 3600,
    config: ConfigOption = None,
) -> None:
    """Move all replicas off the given workers without interrupting queries.

    A drained worker receives no replicas until you run `worker resume`. Restarting the worker does
    not end the drain. The command exits with code 0 when the workers can be stopped safely.
    """
    with connection.cluster_store(config) as store:
        revision = admin.drain_workers(store, *names)
        if not wait:
            console.print(f"draining {', '.join(names)}; `accel-dask worker list` shows progress")
            return
        with until_interrupted() as interrupted, Mirror(store) as mirror:
            mirror.wait_for(lambda view: view.revision >= revision, timeout, "the drain request")
            _follow(mirror, [WorkerId(name) for name in names], timeout)
    if interrupted.is_set():
        console.print(f"the drain continues; to cancel it: {_resume_command(names)}")
        raise typer.Exit(INTERRUPTED)


def _follow(mirror: Mirror, hosts: list[WorkerId], timeout_seconds: float) -> None:
    """Print the progress of draining `hosts` until all of them are empty.

    Raises:
        QuotaExceeded: If the remaining replicas cannot move.
        WaitTimedOut: If the hosts are not empty in time.
        typer.Exit: If the drain was canceled.
    """
    deadline, shown = time.monotonic() + timeout_seconds, dict[WorkerId, str]()
    while True:
        view = mirror.view
        if resumed := set(hosts) - draining_hosts(view):
            console.print(f"{min(resumed)} was resumed, so its drain is canceled")
            raise typer.Exit(1)
        progress = {host: drain_progress(view, host) for host in hosts}
        for host, one in progress.items():
            line = "drained; it can be stopped" if one.is_done else str(one)
            if not one.is_done and view.leader is None:
                line += "; waiting for a leading master"
            if shown.get(host) != line:
                console.print(f"{host}: {line}")
            shown[host] = line
        left = {host: one for host, one in progress.items() if not one.is_done}
        if not left:
            return
        if all(one.is_stuck or host not in view.workers for host, one in left.items()):
            reasons = (
                f"The replicas on {host} cannot move: {one.why_stuck or 'the host is offline'}."
                for host, one in left.items()
            )
            raise QuotaExceeded(
                f"{' '.join(reasons)} The drain will continue when the cause is fixed, for example "
                f"when you add a host or more memory. To cancel it, run: "
                f"{_resume_command(list(left))}"
            )
        if time.monotonic() >= deadline:
            raise WaitTimedOut(
                f"The drain of {', '.join(left)} did not finish within {timeout_seconds:g} s "
                "(--timeout). It continues, and `accel-dask worker list` shows its progress."
            )
        time.sleep(_POLL_SECONDS)


def _resume_command(names: list[str] | list[WorkerId]) -> str:
    return f"accel-dask worker resume {' '.join(names)}"


@workers.command("resume", epilog=examples("accel-dask worker resume host-3"))
def worker_resume(names: Names, config: ConfigOption = None) -> None:
    """Cancel a drain, so that the workers receive replicas again."""
    with connection.cluster_store(config) as store:
        admin.resume_workers(store, *names)
    console.print(f"{', '.join(names)} can receive replicas again")
