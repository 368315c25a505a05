"""The `accel-dask` command.

To keep startup fast, only the module of the command that runs is imported. The command modules
import their slow dependencies inside the commands.
"""

from __future__ import annotations

import logging
import os
import sys
from collections import UserDict
from importlib import import_module
from importlib.util import find_spec
from typing import Annotated, Any, Final

import typer
from typer.core import TyperGroup

from accel_dask import __version__
from accel_dask.errors import AccelError
from accel_dask.model.versions import PROTOCOL
from accel_dask.system.logs import redact_logs
from accel_dask.system.priority import skip_final_gc

_COMMANDS: Final = {
    "open": ("opening:open_sources", "Serve files or tables, and explore them in the browser."),
    "up": ("local_cluster:up", "Start a cluster on this machine."),
    "down": ("local_cluster:down", "Stop the cluster on this machine."),
    "serve": ("serve:serve", "Run this machine's master, worker or gateway."),
    "status": ("status:status", "Show the cluster's health, datasets, hosts and gateways."),
    "logs": ("logs:logs", "Show the logs of the local cluster."),
    "apply": ("apply.commands:apply", "Configure tenants, users and datasets from YAML files."),
    "diff": ("apply.commands:diff", "Show what `accel-dask apply` would change."),
    "export": (
        "apply.commands:export",
        "Print the configuration as a file for `accel-dask apply`.",
    ),
    "publish": ("dataset.publishing:publish", "Load a dataset's newest snapshot and serve it."),
    "rollback": ("dataset.holds:rollback", "Roll a dataset back to an earlier snapshot."),
    "login": ("login:login", "Log in with single sign-on."),
    "logout": ("login:logout", "Delete the saved single sign-on login."),
    "query": ("queries:query", "Run a SQL query and print the result."),
    "sql": ("sql.command:sql", "Open an interactive SQL prompt, or run a script."),
    "suggest": ("queries:suggest", "Suggest rollups and distribution keys."),
    "residency": ("residency:residency", "Show which shards and rollups are in memory, and why."),
    "usage": ("query_log:usage", "Show each tenant's queries, CPU time and result sizes."),
    "backup": ("backups:backup", "Save a cluster's configuration and uploaded data."),
    "restore": ("backups:restore", "Restore a backup into a running cluster."),
    "demo": ("local_cluster:demo", "Run a guided demo on real flight data."),
    "token": ("login:print_token", "Print a saved token, as a password for other tools."),
    "cluster": ("serve:clusters", "Write a cluster's settings and certificates, and rotate keys."),
    "tenant": ("tenants:tenants", "Manage tenants: teams with their own data, users and quota."),
    "user": ("tenants:users", "Manage users and their tokens, roles and claims."),
    "provider": ("providers:providers", "Manage identity providers."),
    "role": ("access:roles", "Manage roles, which limit what users can read."),
    "dataset": ("dataset.commands:datasets", "Manage datasets: tables loaded from a source."),
    "view": ("access:views", "Manage views: named queries that can be granted."),
    "endpoint": ("access:endpoints", "Manage endpoints: queries that are served over HTTP."),
    "source": ("dataset.source_test:sources", "List connectors and test connections to sources."),
    "worker": ("workers:workers", "List worker hosts, and drain them for maintenance."),
    "audit": ("query_log:audits", "Read and verify the audit log."),
    "drill": ("drills:drills", "Run stress tests against a running cluster."),
    "config": ("settings:configs", "Inspect the cluster's settings."),
}
"""Maps each command to its `module:attribute` in this package, and to its line in `--help`.

The attribute is a function or a group of commands. The examples of a function are in the constant
`NAME_EXAMPLES` of the same module.
"""
_EXAMPLES: Final = """\b
Examples:
  accel-dask open orders.parquet
  accel-dask query 'SELECT count(*) FROM orders'
  accel-dask status
"""


class _LazyCommands(UserDict[str, Any]):
    """The top-level commands by name. Each command is imported when it is first looked up."""

    def __getitem__(self, name: str) -> Any:
        if self.data[name] is None:
            module_name, _, attribute = _COMMANDS[name][0].partition(":")
            module = import_module(f"accel_dask.cli.{module_name}")
            parent = typer.Typer(rich_markup_mode=None)
            if isinstance(command := getattr(module, attribute), typer.Typer):
                parent.add_typer(command, name=name)
            else:
                parent.command(name, epilog=getattr(module, f"{name.upper()}_EXAMPLES"))(command)
            self.data[name] = typer.main.get_group(parent).commands[name]
        return self.data[name]


class _LazyGroup(TyperGroup):
    """A group that lists its commands without importing them."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        absent = () if find_spec("accel_dask.demo") else ("demo", "drill")  # A wheel has no demo.
        self.commands = _LazyCommands({name: None for name in _COMMANDS if name not in absent})

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        del ctx
        with formatter.section("Commands"):
            formatter.write_dl([(name, _COMMANDS[name][1]) for name in self.commands])


app = typer.Typer(
    name="accel-dask",
    cls=_LazyGroup,
    help="Serve lakehouse tables from memory over Flight SQL, PostgreSQL, MySQL and HTTP.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,  # Print help and usage errors as plain text.
)


def _show_version(is_requested: bool) -> None:
    if is_requested:
        typer.echo(f"accel-dask {__version__} (protocol {PROTOCOL})")
        raise typer.Exit


@app.callback(epilog=_EXAMPLES)
def options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_show_version, is_eager=True, help="Show the version and exit."
        ),
    ] = False,
) -> None:
    """Handle the options that precede a command."""
    del version


def _hide_token(arguments: list[str]) -> None:
    """Remove the value of `--token` from the process list, where other users could see it.

    If `arguments` contain a token, the program restarts itself without the flag. It passes the
    token in the environment variable `ACCEL_TOKEN` instead.
    """
    for at, argument in enumerate(arguments):
        name, equals, token = argument.partition("=")
        after = at + 1 if equals else at + 2
        token = token or "".join(arguments[at + 1 : after])
        if name == "--token" and token.strip("-"):
            argv = [sys.executable, "-m", "accel_dask.cli", *arguments[:at], *arguments[after:]]
            environ = {**os.environ, "ACCEL_TOKEN": token}
            os.execve(sys.executable, argv, environ)  # noqa: S606 - re-executes this program


def main() -> None:
    """Run the command line. An AccelError is printed as one line, without a traceback."""
    _hide_token(sys.argv[1:])
    redact_logs()
    skip_final_gc()
    # Importing NumPy would start a thread for each core, and these threads spin for a while. The
    # cluster's processes inherit the variable, and none of them multiplies matrices.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    logging.basicConfig(level=os.environ.get("ACCEL_LOG", "WARNING"))
    try:
        app()
    except AccelError as error:
        from rich.text import Text

        from accel_dask.cli.terminal import errors

        errors.print(Text.assemble(("error", "red"), f" {error}"))
        sys.exit(1)
