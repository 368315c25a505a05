"""The `serve` and `cluster` commands, which run a cluster on several machines."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from accel_dask.cli.connection import DEFAULT_FILE, settings_file
from accel_dask.cli.keys import ROTATE_KEY_EXAMPLES, rotate_key
from accel_dask.cli.options import parse_names
from accel_dask.cli.terminal import console, examples
from accel_dask.config import MasterSettings, Role, load_settings
from accel_dask.errors import ConfigError

if TYPE_CHECKING:
    from accel_dask.service.layout import Layout

SERVE_EXAMPLES: Final = examples(
    "accel-dask serve",
    "accel-dask serve worker --config prod/10.0.0.4/accel.toml",
)

clusters = typer.Typer(
    help="Write a cluster's settings and certificates, and rotate its key.",
    no_args_is_help=True,
)

DirectoryArgument = Annotated[Path, typer.Argument(help="Directory of the cluster's folders.")]
MasterOption = Annotated[
    str, typer.Option(metavar="HOSTS", help="Comma-separated names or IP addresses of the masters.")
]
WorkerOption = Annotated[
    str, typer.Option(metavar="HOSTS", help="Machines that store shards and run queries.")
]
GatewayOption = Annotated[
    str, typer.Option(metavar="HOSTS", help="Machines that accept connections from users.")
]


def serve(
    roles: Annotated[
        list[Role] | None,
        typer.Argument(help="Roles to run. Default: [serve] roles in the settings file."),
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option(help=f"Settings file. Default: $ACCEL_CONFIG, or else {DEFAULT_FILE}."),
    ] = None,
) -> None:
    """Run this machine's master, worker or gateway in the foreground.

    The processes wait for the rest of the cluster, so machines can start in any order. SIGTERM
    stops them gracefully, and SIGHUP reloads certificates and tokens.
    """
    file = settings_file(config)
    if file is None and not DEFAULT_FILE.exists():
        raise ConfigError(
            f"There is no settings file {DEFAULT_FILE}. Create one with `accel-dask cluster "
            "init`, or pass --config. For a cluster on one machine, use `accel-dask up`."
        )
    file = (file or DEFAULT_FILE).absolute()
    load_settings(file)
    environ = {
        **os.environ,
        "ACCEL_CONFIG": str(file),
        "PYTHONUNBUFFERED": "1",
        "PYTHONSAFEPATH": "1",  # Do not import modules from the working directory.
    }
    argv = [sys.executable, "-m", "accel_dask.service", *(roles or ())]
    os.execve(sys.executable, argv, environ)  # noqa: S606 - the program is Python


@clusters.command(
    "init",
    epilog=examples(
        "accel-dask cluster init prod --master a,b,c --worker a,b,c --gateway a,b,c",
        "accel-dask cluster init prod --master m1,m2 --etcd e1:2379,e2:2379,e3:2379 --worker w1,w2 "
        "--gateway g1,g2 --address sql.example.com",
        "accel-dask cluster init prod --shared --master master --address localhost",
    ),
)
def cluster_init(
    directory: DirectoryArgument,
    master: MasterOption = "",
    worker: WorkerOption = "",
    gateway: GatewayOption = "",
    address: Annotated[
        str,
        typer.Option(
            metavar="HOSTS",
            help="Names under which users reach the gateways, such as that of a load balancer.",
        ),
    ] = "",
    etcd: Annotated[
        str,
        typer.Option(
            metavar="HOST:PORT,...",
            help="Members of a separate etcd. Default: each master runs one member.",
        ),
    ] = "",
    shared: Annotated[
        bool,
        typer.Option(
            "--shared",
            help="Write one folder for all machines, for containers whose addresses are not "
            "known in advance.",
        ),
    ] = False,
    postgres: Annotated[
        bool, typer.Option("--postgres", help="Also serve the PostgreSQL protocol.")
    ] = False,
    mysql: Annotated[bool, typer.Option("--mysql", help="Also serve the MySQL protocol.")] = False,
    http: Annotated[bool, typer.Option(help="Serve the HTTP API, the web console and MCP.")] = True,
    http_origins: Annotated[
        list[str] | None,
        typer.Option(
            "--http-origin",
            metavar="URL",
            help="Origin of a web application that may call the HTTP API from a browser. Can be "
            "repeated.",
        ),
    ] = None,
    client_tls: Annotated[bool, typer.Option(help="Whether gateways require TLS.")] = True,
    data_dir: Annotated[
        str, typer.Option(help="Directory on each master in which etcd stores its data.")
    ] = MasterSettings().data_dir,
    storage: Annotated[
        str,
        typer.Option(
            metavar="LOCATION",
            help="Directory or object store URL that all machines can write to. It receives the "
            "shard store, extracted files and uploads. Without it, every load needs the source.",
        ),
    ] = "",
    name: Annotated[
        str, typer.Option(help="Name that distinguishes clusters in the same etcd.")
    ] = "default",
) -> None:
    """Write the settings, certificates and tokens for a new cluster, in one folder per machine.

    A machine can have several roles. Existing files are never overwritten.
    """
    from accel_dask.system import server_extra  # noqa: F401, I001 - must be imported first
    from accel_dask.service.folders import SETTINGS, create_cluster
    from accel_dask.service.layout import ADMIN, AUTHORITY, Layout

    layout = Layout(
        name=name,
        masters=_hosts(master),
        workers=_hosts(worker),
        gateways=_hosts(gateway),
        addresses=_hosts(address),
        etcd=_hosts(etcd),
        is_shared=shared,
        has_client_tls=client_tls,
        postgres=postgres,
        mysql=mysql,
        http=http,
        http_origins=tuple(http_origins or ()),
        data_dir=data_dir,
        storage=storage,
    )
    create_cluster(directory, layout)
    _print_folders(directory, layout, [folder for folder in layout.folders if folder != ADMIN])
    admin = shlex.quote(str((directory / ADMIN / SETTINGS).absolute()))
    console.print("\nThen administer the cluster from this machine:")
    console.print(f"  export ACCEL_CONFIG={admin}\n  accel-dask status")
    console.print(
        f"\nKeep {directory / AUTHORITY} private and back it up. It contains the key that issues "
        "certificates."
    )


@clusters.command("add", epilog=examples("accel-dask cluster add prod --worker w3,w4"))
def cluster_add(
    directory: DirectoryArgument,
    worker: WorkerOption = "",
    gateway: GatewayOption = "",
    master: MasterOption = "",
) -> None:
    """Write a folder for each new machine. The cluster's CA signs the certificates.

    The machines that are already running need no change.
    """
    from accel_dask.system import server_extra  # noqa: F401, I001 - must be imported first
    from accel_dask.service.folders import add_hosts

    layout, added = add_hosts(
        directory, masters=_hosts(master), workers=_hosts(worker), gateways=_hosts(gateway)
    )
    _print_folders(directory, layout, added)


@clusters.command("renew", epilog=examples("accel-dask cluster renew prod"))
def cluster_renew(directory: DirectoryArgument) -> None:
    """Replace the certificates and keys in every folder.

    The CAs, the tokens, the settings and any certificates from other CAs are kept.
    """
    from accel_dask.system import server_extra  # noqa: F401, I001 - must be imported first
    from accel_dask.service.folders import renew_certificates

    folders, kept = renew_certificates(directory)
    console.print(f"Renewed the certificates of {', '.join(folders)} in {directory}.")
    for file in kept:
        console.print(f"Kept {file} and its key, because the cluster's CAs did not issue it.")
    console.print("Copy the .pem and .key files to each machine. They take effect within seconds.")


def _hosts(text: str) -> tuple[str, ...]:
    return parse_names(text.lower())


def _print_folders(directory: Path, layout: Layout, folders: Sequence[str]) -> None:
    """Print what each folder is for, and how to start the machines."""
    from accel_dask.service.folders import ETCD_FLAGS

    for folder in folders:
        purposes = [*layout.roles_of(folder), *(["etcd"] if layout.etcd_flags_of(folder) else [])]
        console.print(f"Wrote {directory / folder} ({', '.join(purposes)})")
    which = "the shared" if layout.is_shared else "its"
    console.print(f"\nOn each machine, copy {which} folder to {DEFAULT_FILE.parent} and run:")
    console.print(f"  accel-dask serve{' master|worker|gateway' if layout.is_shared else ''}")
    if any(map(layout.etcd_flags_of, folders)):
        console.print("\nStart each etcd member in its own folder:")
        console.print(f"  etcd $(cat {ETCD_FLAGS})")


clusters.command("rotate-key", epilog=ROTATE_KEY_EXAMPLES)(rotate_key)
