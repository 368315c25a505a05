"""The `demo`, `up` and `down` commands, which manage a cluster on this machine."""

from __future__ import annotations

import os
import shutil
import signal
import sys
import time
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from accel_dask.cli import connection
from accel_dask.cli.background import DETACHED_VARIABLE, starting_cluster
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
from accel_dask.config import GatewaySettings, load_settings
from accel_dask.errors import AccelError, ConfigError
from accel_dask.local.current import forget_current, remember, require_current
from accel_dask.local.ports import (
    DASHBOARD_PORT,
    GATEWAY_PORT,
    Ports,
    RequestedPorts,
    load_ports,
    port_notices,
    protocol_notices,
)
from accel_dask.local.start_options import (
    StartOptions,
    load_options,
    save_options,
    variable_notices,
)
from accel_dask.system.interruptible import wait_for_signal
from accel_dask.system.process_start import start_ticks

if TYPE_CHECKING:
    from accel_dask.local.cluster import LocalAccelCluster
    from accel_dask.scheduler_plugin.status_records import Problem


_EXAMPLE_QUERY: Final = "query --user skyways 'SELECT count(*) FROM flights'"
_PORT_HELP: Final = "(default: the previous port, or {} if it is free). 0 picks a free port."
_LAST_HELP: Final = "(default: the previous value, or {})."
_DEFAULTS: Final = GatewaySettings()
UP_EXAMPLES = examples(
    "accel-dask up --detach",
    "accel-dask up --detach -f tenants.yaml",
    "accel-dask up --detach --postgres --mysql",
    "accel-dask up --detach --http-port 8080 --http-origin http://localhost:5173",
    "accel-dask up --detach --workers 2 --directory /data/accel",
)
DOWN_EXAMPLES = examples("accel-dask down", "accel-dask down --delete --yes")
DEMO_EXAMPLES = examples("accel-dask demo", "accel-dask demo --once --data local")


class Data(StrEnum):
    """Where the demo stores its source tables."""

    STORE = "store"
    LOCAL = "local"


def demo(
    once: Annotated[
        bool,
        typer.Option(
            "--once", help="Exit after the last step instead of leaving the cluster running."
        ),
    ] = False,
    data: Annotated[
        Data,
        typer.Option(
            help="Store the tables in a local object store with a REST catalog, or in a directory."
        ),
    ] = Data.STORE,
    masters: Annotated[
        int, typer.Option(help="Number of masters: 1, or 3 to tolerate a failure.")
    ] = 1,
    workers: Annotated[int, typer.Option(help="Number of worker hosts.")] = 1,
    http_origins: Annotated[
        list[str] | None,
        typer.Option(
            "--http-origin",
            metavar="URL",
            help="Origin of your own page, which may then call the HTTP API. Can be repeated.",
        ),
    ] = None,
) -> None:
    """Run a guided demo on real flight data.

    Starts a temporary cluster, publishes Iceberg tables, queries them and refreshes them under
    load. Then serves an example application with a live dashboard. Exits with a nonzero code if
    any check fails. Available only in a clone of the repository.
    """
    from accel_dask.system import server_extra  # noqa: F401, I001 - must be imported first
    from accel_dask.cli.downloads import ensure_etcd
    from accel_dask.demo.app.hosting import AppServer
    from accel_dask.demo.lakehouse import package_data
    from accel_dask.demo.servers.processes import NotInstalled
    from accel_dask.demo.servers.seaweed import SeaweedServer
    from accel_dask.demo.steps import Demo
    from accel_dask.local.cluster import LocalAccelCluster, LocalOptions

    own_origins = GatewaySettings(http_origins=tuple(http_origins or ())).http_origins
    package_data()  # Report a missing extra before starting anything.
    ensure_etcd()
    try:
        store = SeaweedServer() if data is Data.STORE else None
    except NotInstalled as error:
        raise NotInstalled(
            f"{error}\nTo run without an object store, use: accel-dask demo --data local"
        ) from error
    if store is not None:  # Never send the user's own AWS credentials to the demo's object store.
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(store.environment)
    application = AppServer()
    origins = (*application.origins, *own_origins)
    options = LocalOptions(masters=masters, workers=workers, http_origins=origins)
    cluster = LocalAccelCluster(options)
    steps = Demo(cluster, console, store, application)
    has_passed = False
    with until_interrupted() as interrupted:
        try:
            steps.run()
            has_passed = True
            if not once:
                _remember_demo(cluster, steps.tokens)
                console.print("\nThe cluster is running. Press Ctrl-C to stop it.", style="bold")
                wait_for_signal(interrupted)
        finally:
            _stop(cluster)
            application.close()
            if store is not None:
                store.close()
    if not has_passed:
        raise typer.Exit(INTERRUPTED)


def up(
    directory: Annotated[
        Path | None,
        typer.Option(
            help="Directory for the cluster's state (default: $ACCEL_HOME/cluster or "
            "~/.accel-dask/cluster)."
        ),
    ] = None,
    workers: Annotated[
        int | None, typer.Option(help=f"Number of worker hosts {_LAST_HELP.format(1)}")
    ] = None,
    masters: Annotated[
        int | None, typer.Option(help=f"Number of masters, 1 or 3 {_LAST_HELP.format(1)}")
    ] = None,
    gateways: Annotated[
        int | None, typer.Option(help=f"Number of gateways {_LAST_HELP.format(1)}")
    ] = None,
    gateway_port: Annotated[
        int | None,
        typer.Option(
            help=f"Flight SQL port of the first gateway {_PORT_HELP.format(GATEWAY_PORT)}", min=0
        ),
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
        typer.Option(help=f"PostgreSQL port {_PORT_HELP.format(_DEFAULTS.postgres_port)}", min=0),
    ] = None,
    mysql: Annotated[
        bool | None,
        typer.Option(help=f"Also serve the MySQL protocol {_LAST_HELP.format('no')}"),
    ] = None,
    mysql_port: Annotated[
        int | None,
        typer.Option(help=f"MySQL port {_PORT_HELP.format(_DEFAULTS.mysql_port)}", min=0),
    ] = None,
    http: Annotated[
        bool | None,
        typer.Option(
            help=f"Serve the HTTP API, the web console and MCP {_LAST_HELP.format('yes')}"
        ),
    ] = None,
    http_port: Annotated[
        int | None,
        typer.Option(help=f"HTTP port {_PORT_HELP.format(_DEFAULTS.http_port)}", min=0),
    ] = None,
    http_origins: Annotated[
        list[str] | None,
        typer.Option(
            "--http-origin",
            metavar="URL",
            help="Origin of a web application that may call the HTTP API from a browser "
            f"{_LAST_HELP.format('none')} Can be repeated. An empty string removes all origins.",
        ),
    ] = None,
    detach: Annotated[
        bool, typer.Option("--detach", help="Run the cluster in the background.")
    ] = False,
    files: Annotated[
        list[Path] | None,
        typer.Option(
            "--file",
            "-f",
            help="Apply this YAML file or directory after the start, as `accel-dask apply` does. "
            "Can be repeated.",
        ),
    ] = None,
) -> None:
    """Start a cluster on this machine.

    Starting again with the same directory restores the tenants and datasets. Options are saved in
    the directory, so an omitted option keeps its value from the previous start.
    """
    running = find_current()
    if running is not None:
        raise ConfigError(
            f"A cluster is already running in {running.directory} (process {running.pid}). Stop "
            "it with `accel-dask down`."
        )
    from accel_dask.system import server_extra  # noqa: F401 - fail here, not in the background

    directory = directory or home() / "cluster"
    requested = RequestedPorts(gateway=gateway_port, dashboard=dashboard_port)
    last = load_ports(directory)
    given = {
        "workers": workers,
        "masters": masters,
        "gateways": gateways,
        "postgres": postgres,
        "postgres_port": postgres_port,
        "mysql": mysql,
        "mysql_port": mysql_port,
        "http": http,
        "http_port": http_port,
        "http_origins": tuple(filter(None, http_origins)) if http_origins else None,
    }
    last_options = load_options(directory)
    used = last_options.updated(given, os.environ)
    if os.environ.pop(DETACHED_VARIABLE, ""):
        files = None
    if files:
        from accel_dask.cli.apply.commands import check_files

        check_files(files)
    if detach:
        with starting_cluster([argument for argument in sys.argv[1:] if argument != "--detach"]):
            pass
        if files:
            _apply(files)
        _print_up(require_current(), requested, last, used, last_options)
        return
    from accel_dask.cli.downloads import ensure_etcd
    from accel_dask.local.cluster import LocalAccelCluster, LocalOptions

    ensure_etcd()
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
        http=used.http,
        http_port=used.http_port,
        http_origins=used.http_origins,
        frozen_seconds=load_settings(
            environ={**os.environ, "ACCEL_CONFIG": ""}
        ).serve.frozen_seconds,
    )
    cluster = LocalAccelCluster(options)
    is_up = False
    with until_interrupted() as interrupted:
        try:
            cluster.start(lambda text: console.print(text, style="dim"))
            save_options(directory, used)
            cluster.wait_served()
            remember(cluster, *read_tokens(cluster.directory))
            if files:
                try:
                    _apply(files)
                except AccelError as error:  # Keep running, so that the user can correct the files.
                    console.print(str(error), style="bold red")
            _print_up(require_current(), requested, last, used, last_options)
            console.print("The cluster is running. Press Ctrl-C to stop it.", style="bold")
            is_up = True
            wait_for_signal(interrupted)
        finally:
            _stop(cluster)
    if not is_up:
        raise typer.Exit(INTERRUPTED)


def _apply(files: Sequence[Path]) -> None:
    """Apply `files` to the local cluster and publish the data. `ACCEL_CONFIG` is ignored."""
    from accel_dask.cli.apply.commands import apply

    try:
        apply(list(files), config=Path(require_current().config_file))
    except AccelError as error:
        raise type(error)(
            f"{error}\nThe cluster is running. Correct the problem, and then run: accel-dask "
            f"apply {' '.join(f'-f {file}' for file in files)}"
        ) from error


def down(
    delete: Annotated[
        bool,
        typer.Option("--delete", help="Also delete the cluster's data, on disk and in memory."),
    ] = False,
    yes: YesOption = False,
) -> None:
    """Stop the cluster on this machine.

    Published datasets are served again after the next `accel-dask up`.
    """
    from accel_dask.local.directories import CLUSTER_NAME, remove_orphaned_shards

    running = find_current()
    directory = Path(running.directory) if running is not None else home() / "cluster"
    if running is not None or not delete or not (directory / CLUSTER_NAME).is_file():
        running = require_current()
    if delete:
        confirm(f"Delete {directory} with all of the cluster's tenants, users and datasets?", yes)
    if running is not None:
        _stop_supervisor(running)
    if delete:
        shutil.rmtree(directory, ignore_errors=True)
        remove_orphaned_shards()
        console.print(f"Deleted {directory}")
    elif directory.is_dir():
        is_default = directory.resolve() == (home() / "cluster").resolve()
        console.print(
            "The data remains in memory and on disk for the next `accel-dask up`. To delete "
            "it, run `accel-dask down --delete`."
            if is_default
            else "The data remains in memory and on disk for "
            f"`accel-dask up --directory {directory}`."
        )


def _stop_supervisor(current: Current) -> None:
    os.kill(current.pid, signal.SIGTERM)
    deadline = time.monotonic() + 60
    with console.status("Stopping after running queries finish"):
        while find_current() is not None or start_ticks(current.pid) == current.start_ticks:
            if time.monotonic() > deadline:
                raise AccelError(
                    f"The cluster (process {current.pid}) is still running 60 s after it was "
                    "asked to stop. Run `accel-dask logs` for details."
                )
            time.sleep(0.1)
    console.print("Stopped the cluster.")


def own_command() -> str:
    """Return the shell command that runs this program.

    The command is `accel-dask` if the program is on PATH, and the program's path otherwise.
    """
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
        console.print(f"Try this in another terminal: {own_command()} {_EXAMPLE_QUERY}")
        return
    console.print(
        f"Another cluster is running in {running.directory}, and accel-dask commands use it by "
        "default. To query the demo cluster, pass --gateway, --user and --token-file."
    )


def _print_up(
    current: Current,
    requested: RequestedPorts,
    last: Ports,
    options: StartOptions,
    last_options: StartOptions,
) -> None:
    """Print a summary of the cluster that `accel-dask up` has started.

    The summary lists the options, the addresses, any changes since the previous start, and the
    command to run next.
    """
    console.print(f"directory  {current.directory}")
    console.print(f"options    {options}")
    console.print(f"gateway    {', '.join(current.gateways)}")
    for protocol, url in current.protocols.items():
        console.print(f"{protocol:<10} {url}")
    if "http" in current.protocols:
        console.print(f"console    {current.protocols['http']}/")
        console.print("           Sign in with the token that `accel-dask tenant create` or")
        console.print("           `accel-dask user create` prints.")
    console.print(f"dashboard  {current.dashboard}")
    given_ports = {name: getattr(options, f"{name}_port") for name in current.protocols}
    for notice in (
        *port_notices(requested, last, current.gateways[0], current.dashboard),
        *protocol_notices(given_ports, last, current.protocols),
        *variable_notices(last_options, options),
    ):
        console.print(notice, style="yellow")
    for problem in _serving_errors(current):
        console.print(f"{problem} -> {problem.advice}", style="bold red")
    # Without a tenant, no other command is useful yet.
    command = "accel-dask status" if current.tokens else "accel-dask tenant create NAME"
    console.print(f"next       {command}")


def _serving_errors(current: Current) -> list[Problem]:
    from accel_dask.metastore.records import read_view
    from accel_dask.scheduler_plugin.status.health import problems
    from accel_dask.scheduler_plugin.status_records import Severity

    with connection.cluster_store(Path(current.config_file)) as store:
        found = problems(read_view(store), time.time_ns())
    return [problem for problem in found if problem.severity is Severity.ERROR]


def _stop(cluster: LocalAccelCluster) -> None:
    """Stop the cluster. A second Ctrl-C is ignored so that the shutdown completes."""
    ignore_interrupts()
    forget_current(os.getpid())
    console.print("Stopping", style="dim")
    cluster.close()
