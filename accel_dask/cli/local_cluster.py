"""Commands for a cluster on this machine: demo, up, down."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from accel_dask.cli import connection
from accel_dask.cli.local_tokens import read_tokens
from accel_dask.cli.options import YesOption
from accel_dask.cli.terminal import (
    INTERRUPTED,
    confirm,
    console,
    examples,
    ignore_interrupts,
    until_interrupted,
)
from accel_dask.client.connection_file import Current, find_current, home
from accel_dask.config import GatewaySettings
from accel_dask.errors import AccelError, ConfigError
from accel_dask.local.current import forget_current, remember, require_current
from accel_dask.local.ports import (
    DASHBOARD_PORT,
    GATEWAY_PORT,
    AskedPorts,
    Ports,
    kept_ports,
    port_notices,
    protocol_notices,
)
from accel_dask.local.start_options import (
    StartOptions,
    load_options,
    save_options,
    variable_notices,
)
from accel_dask.metastore.records import read_view
from accel_dask.scheduler_plugin.status.health import problems
from accel_dask.scheduler_plugin.status_records import Problem, Severity
from accel_dask.system.interruptible import wait_for_signal
from accel_dask.system.process_start import start_ticks

if TYPE_CHECKING:
    from accel_dask.local.cluster import LocalAccelCluster


_TRY: Final = "query --user skyways 'SELECT count(*) FROM flights'"
_PORT_HELP: Final = "(default: as at the last start, else {} or, if that is taken, any); 0: any."
_LAST_HELP: Final = "(default: as at the last start, else {})."
_USUAL: Final = GatewaySettings()
UP_EXAMPLES = examples(
    "accel-dask up --detach", "accel-dask up --detach --workers 2 --directory /data/accel"
)


class Data(StrEnum):
    """Where the demo has its tables."""

    STORE = "store"
    LOCAL = "local"


def demo(
    once: Annotated[bool, typer.Option("--once", help="End after the last step.")] = False,
    data: Annotated[
        Data,
        typer.Option(help="Tables in an object store with a REST catalog, or in a directory."),
    ] = Data.STORE,
    masters: Annotated[int, typer.Option(help="etcd members: 1, or 3 for a quorum.")] = 1,
    workers: Annotated[int, typer.Option(help="Worker hosts.")] = 1,
) -> None:
    """Show the whole of it on real flights: publish, load, query, refresh under load.

    Exit code 0 only if every step held. Stays up afterwards unless --once is given.
    """
    from accel_dask.demo.lakehouse import package_data
    from accel_dask.demo.servers.processes import NotInstalled
    from accel_dask.demo.servers.seaweed import SeaweedServer
    from accel_dask.demo.steps import Demo
    from accel_dask.local.cluster import LocalAccelCluster, LocalOptions

    package_data()  # a missing part is told before anything is started
    try:
        store = SeaweedServer() if data is Data.STORE else None
    except NotInstalled as error:
        raise NotInstalled(f"{error}; or do without: accel-dask demo --data local") from error
    if store is not None:  # nobody's own credentials are to be sent there
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(store.environment)
    cluster = LocalAccelCluster(LocalOptions(masters=masters, workers=workers))
    shown = Demo(cluster, console, store)
    every_step_held = False
    with until_interrupted() as interrupted:
        try:
            shown.run()
            every_step_held = True
            if not once:
                _remember_demo(cluster, shown.tokens)
                console.print("\nup until Ctrl-C", style="bold")
                wait_for_signal(interrupted)
        finally:
            _stop(cluster)
            if store is not None:
                store.close()
    if not every_step_held:
        raise typer.Exit(INTERRUPTED)


def up(
    directory: Annotated[
        Path | None,
        typer.Option(
            help="Where it keeps its state (default: ~/.accel-dask/cluster, or in $ACCEL_HOME)."
        ),
    ] = None,
    workers: Annotated[
        int | None, typer.Option(help=f"Worker hosts {_LAST_HELP.format(1)}")
    ] = None,
    masters: Annotated[
        int | None, typer.Option(help=f"etcd members: 1, or 3 for a quorum {_LAST_HELP.format(1)}")
    ] = None,
    gateways: Annotated[
        int | None, typer.Option(help=f"Gateway processes {_LAST_HELP.format(1)}")
    ] = None,
    gateway_port: Annotated[
        int | None,
        typer.Option(help=f"Port of the first gateway {_PORT_HELP.format(GATEWAY_PORT)}", min=0),
    ] = None,
    dashboard_port: Annotated[
        int | None,
        typer.Option(help=f"Port of the Dask dashboard {_PORT_HELP.format(DASHBOARD_PORT)}", min=0),
    ] = None,
    postgres: Annotated[
        bool | None,
        typer.Option(help=f"Also serve the PostgreSQL protocol {_LAST_HELP.format('no')}"),
    ] = None,
    postgres_port: Annotated[
        int | None,
        typer.Option(help=f"Port of --postgres {_PORT_HELP.format(_USUAL.postgres_port)}", min=0),
    ] = None,
    mysql: Annotated[
        bool | None,
        typer.Option(help=f"Also serve the MySQL protocol {_LAST_HELP.format('no')}"),
    ] = None,
    mysql_port: Annotated[
        int | None,
        typer.Option(help=f"Port of --mysql {_PORT_HELP.format(_USUAL.mysql_port)}", min=0),
    ] = None,
    detach: Annotated[bool, typer.Option("--detach", help="Go to the background.")] = False,
) -> None:
    """Start a cluster on this machine. The same directory brings the same cluster back.

    Options are remembered in the directory: an omitted one has its value from the last start.
    """
    running = find_current()
    if running is not None:
        raise ConfigError(
            f"a cluster already runs in {running.directory} (process {running.pid}); "
            "stop it with `accel-dask down`"
        )
    from accel_dask.system import server_extra  # noqa: F401 - said here, not in the background's log

    directory = directory or home() / "cluster"
    asked = AskedPorts(gateway=gateway_port, dashboard=dashboard_port)
    last = kept_ports(directory)
    given = {
        "workers": workers,
        "masters": masters,
        "gateways": gateways,
        "postgres": postgres,
        "postgres_port": postgres_port,
        "mysql": mysql,
        "mysql_port": mysql_port,
    }
    last_options = load_options(directory)
    used = last_options.updated(given, os.environ)
    if detach:
        _detach()
        _print_up(require_current(), asked, last, used, last_options)
        return
    from accel_dask.local.cluster import LocalAccelCluster, LocalOptions

    options = LocalOptions(
        directory=directory,
        workers=used.workers,
        masters=used.masters,
        gateways=used.gateways,
        gateway_port=gateway_port,
        dashboard_port=dashboard_port,
        postgres=used.postgres,
        postgres_port=used.postgres_port,
        mysql=used.mysql,
        mysql_port=used.mysql_port,
    )
    cluster = LocalAccelCluster(options)
    is_up = False
    with until_interrupted() as interrupted:
        try:
            cluster.start(lambda text: console.print(text, style="dim"))
            save_options(directory, used)
            cluster.wait_answered()
            remember(cluster, *read_tokens(cluster.directory))
            _print_up(require_current(), asked, last, used, last_options)
            console.print("up until Ctrl-C", style="bold")
            is_up = True
            wait_for_signal(interrupted)
        finally:
            _stop(cluster)
    if not is_up:
        raise typer.Exit(INTERRUPTED)


def down(
    delete: Annotated[
        bool, typer.Option("--delete", help="Also remove what it keeps, on disk and in memory.")
    ] = False,
    yes: YesOption = False,
) -> None:
    """Stop the cluster on this machine. What it had published is there at the next `up`."""
    from accel_dask.local.directories import CLUSTER_NAME, remove_orphaned_shards

    running = find_current()
    kept = Path(running.directory) if running is not None else home() / "cluster"
    if running is not None or not delete or not (kept / CLUSTER_NAME).is_file():
        running = require_current()
    if delete:
        confirm(f"Remove {kept} with all tenants, users and datasets of the cluster?", yes)
    if running is not None:
        _end_supervisor(running)
    if delete:
        shutil.rmtree(kept, ignore_errors=True)
        remove_orphaned_shards()
        console.print(f"{kept} is removed")
    elif kept.is_dir():
        is_default = kept.resolve() == (home() / "cluster").resolve()
        console.print(
            "its data stays in memory and on disk for the next `accel-dask up`; "
            "`accel-dask down --delete` removes it"
            if is_default
            else f"its data stays in memory and on disk for `accel-dask up --directory {kept}`"
        )


def _end_supervisor(current: Current) -> None:
    os.kill(current.pid, signal.SIGTERM)
    deadline = time.monotonic() + 60
    with console.status("stopping; queries under way may end"):
        while find_current() is not None or start_ticks(current.pid) == current.start_ticks:
            if time.monotonic() > deadline:
                raise AccelError(f"process {current.pid} still runs after 60 s; look at its output")
            time.sleep(0.1)
    console.print("stopped")


def own_command() -> str:
    """How to call this program from a shell like the one that it was started from: `make` finds it
    in its virtual environment, a shell may not."""
    started = Path(sys.argv[0])
    found = shutil.which("accel-dask")
    is_on_path = found is not None and Path(found).resolve() == started.resolve()
    if is_on_path or started.name != "accel-dask":
        return "accel-dask"
    return str(started)


def _remember_demo(cluster: LocalAccelCluster, tokens: dict[str, str]) -> None:
    running = find_current()
    if running is None:
        remember(cluster, tokens)
        console.print(f"try, in another terminal: {own_command()} {_TRY}")
        return
    console.print(
        f"another cluster runs in {running.directory}: accel-dask commands go to that one; to ask "
        "this one, give --gateway, --user and --token-file"
    )


def _detach() -> None:
    log = home() / "up.log"
    log.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    log.touch(mode=0o600)  # the link to the dashboard is in it
    arguments = [argument for argument in sys.argv[1:] if argument != "--detach"]
    with log.open("wb") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", "accel_dask.cli", *arguments],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    with console.status("starting"):
        while find_current() is None:
            if process.poll() is not None:
                raise AccelError(f"the cluster did not start:\n{log.read_text()}")
            time.sleep(0.1)
    console.print(f"up (process {require_current().pid}, log {log})")


def _print_up(
    current: Current,
    asked: AskedPorts,
    last: Ports,
    options: StartOptions,
    last_options: StartOptions,
) -> None:
    """Print the options in use, the addresses, what changed since the last start, and a hint."""
    console.print(f"directory  {current.directory}")
    console.print(f"options    {options}")
    console.print(f"gateway    {', '.join(current.gateways)}")
    for protocol, url in current.protocols.items():
        console.print(f"{protocol:<10} {url}")
    console.print(f"dashboard  {current.dashboard}")
    given_ports = {"postgres": options.postgres_port, "mysql": options.mysql_port}
    for notice in (
        *port_notices(asked, last, current.gateways[0], current.dashboard),
        *protocol_notices(given_ports, last, current.protocols),
        *variable_notices(last_options, options),
    ):
        console.print(notice, style="yellow")
    for problem in _unanswered(current):
        console.print(f"{problem} -> {problem.advice}", style="bold red")
    # Who has no tenant yet cannot do much else.
    command = "accel-dask status" if current.tokens else "accel-dask tenant create NAME"
    console.print(f"next       {command}")


def _unanswered(current: Current) -> list[Problem]:
    with connection.cluster_store(Path(current.config_file)) as store:
        found = problems(read_view(store), time.time_ns())
    return [problem for problem in found if problem.severity is Severity.ERROR]


def _stop(cluster: LocalAccelCluster) -> None:
    """End the cluster. A second Ctrl-C must not leave half of it behind."""
    ignore_interrupts()
    forget_current(os.getpid())
    console.print("stopping", style="dim")
    cluster.close()
