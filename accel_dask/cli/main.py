"""The `accel-dask` command.

To keep startup fast, the command modules import most of their dependencies inside the commands.
Only the names that appear in function signatures are imported at module level.
"""

from __future__ import annotations

import logging
import os
import sys
from typing import Annotated

import typer
from rich.text import Text

from accel_dask import __version__
from accel_dask.cli import terminal
from accel_dask.cli.access import endpoints, roles, views
from accel_dask.cli.apply.commands import (
    APPLY_EXAMPLES,
    DIFF_EXAMPLES,
    EXPORT_EXAMPLES,
    apply,
    diff,
    export,
)
from accel_dask.cli.backups import BACKUP_EXAMPLES, RESTORE_EXAMPLES, backup, restore
from accel_dask.cli.dataset.commands import datasets
from accel_dask.cli.dataset.holds import rollback
from accel_dask.cli.dataset.publishing import PUBLISH_EXAMPLES, publish
from accel_dask.cli.dataset.source_test import sources
from accel_dask.cli.drills import drills
from accel_dask.cli.local_cluster import UP_EXAMPLES, demo, down, up
from accel_dask.cli.login import (
    LOGIN_EXAMPLES,
    LOGOUT_EXAMPLES,
    TOKEN_EXAMPLES,
    login,
    logout,
    print_token,
)
from accel_dask.cli.logs import LOGS_EXAMPLES, logs
from accel_dask.cli.providers import providers
from accel_dask.cli.queries import QUERY_EXAMPLES, query, suggest
from accel_dask.cli.query_log import USAGE_EXAMPLES, audits, usage
from accel_dask.cli.residency import RESIDENCY_EXAMPLES, residency
from accel_dask.cli.serve import SERVE_EXAMPLES, clusters, serve
from accel_dask.cli.settings import configs
from accel_dask.cli.sql.command import SQL_EXAMPLES, sql
from accel_dask.cli.status import STATUS_EXAMPLES, status
from accel_dask.cli.tenants import tenants, users
from accel_dask.cli.terminal import examples
from accel_dask.cli.workers import workers
from accel_dask.errors import AccelError
from accel_dask.model.versions import PROTOCOL
from accel_dask.system.logs import redact_logs

app = typer.Typer(
    name="accel-dask",
    help="Serve lakehouse tables from memory over Flight SQL, PostgreSQL, MySQL and HTTP.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,  # Print help and usage errors as plain text.
)


def _show_version(is_requested: bool) -> None:
    if is_requested:
        terminal.console.print(f"accel-dask {__version__} (protocol {PROTOCOL})")
        raise typer.Exit


@app.callback(
    epilog=examples(
        "accel-dask up --detach",
        "accel-dask tenant create acme",
        "accel-dask dataset create acme.orders --parquet /data/orders --publish",
        "accel-dask query 'SELECT count(*) FROM orders'",
    )
)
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


for command, epilog in (
    (up, UP_EXAMPLES),
    (down, examples("accel-dask down", "accel-dask down --delete --yes")),
    (serve, SERVE_EXAMPLES),
    (status, STATUS_EXAMPLES),
    (logs, LOGS_EXAMPLES),
    (apply, APPLY_EXAMPLES),
    (diff, DIFF_EXAMPLES),
    (export, EXPORT_EXAMPLES),
    (publish, PUBLISH_EXAMPLES),
    (rollback, examples("accel-dask rollback acme.orders --because 'wrong currency'")),
    (login, LOGIN_EXAMPLES),
    (logout, LOGOUT_EXAMPLES),
    (query, QUERY_EXAMPLES),
    (sql, SQL_EXAMPLES),
    (suggest, examples("accel-dask suggest", "accel-dask suggest acme.orders")),
    (residency, RESIDENCY_EXAMPLES),
    (usage, USAGE_EXAMPLES),
    (backup, BACKUP_EXAMPLES),
    (restore, RESTORE_EXAMPLES),
    (demo, examples("accel-dask demo", "accel-dask demo --once --data local")),
):
    app.command(epilog=epilog)(command)
app.command("token", epilog=TOKEN_EXAMPLES)(print_token)
app.add_typer(clusters, name="cluster")
app.add_typer(tenants, name="tenant")
app.add_typer(users, name="user")
app.add_typer(providers, name="provider")
app.add_typer(roles, name="role")
app.add_typer(datasets, name="dataset")
app.add_typer(views, name="view")
app.add_typer(endpoints, name="endpoint")
app.add_typer(sources, name="source")
app.add_typer(workers, name="worker")
app.add_typer(audits, name="audit")
app.add_typer(drills, name="drill")
app.add_typer(configs, name="config")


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
    logging.basicConfig(level=os.environ.get("ACCEL_LOG", "WARNING"))
    try:
        app()
    except AccelError as error:
        terminal.errors.print(Text.assemble(("error", "red"), f" {error}"))
        sys.exit(1)
