"""The commands `usage`, `audit list` and `audit verify`, which read query and audit log files."""

from __future__ import annotations

import datetime as dt
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.table import Table

from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption, JsonOption
from accel_dask.cli.terminal import console, errors, examples, print_json
from accel_dask.config import QueryLogSettings
from accel_dask.errors import ConfigError, SourceUnavailable
from accel_dask.model.counted import counted
from accel_dask.model.tenant import MIB

if TYPE_CHECKING:
    from accel_dask.object_stores.sinks import Sink

audits = typer.Typer(help="Read and verify the audit log.", no_args_is_help=True)
USAGE_EXAMPLES = examples("accel-dask usage", "accel-dask usage --month 2026-11 --json")


def usage(
    month: Annotated[
        str | None,
        typer.Option(metavar="YYYY-MM", help="The month in UTC. The default is the current month."),
    ] = None,
    as_json: JsonOption = False,
    config: ConfigOption = None,
) -> None:
    """Show each tenant's queries, CPU time and result sizes in one month.

    The numbers come from the query log, so they include gateways that have since been restarted.
    """
    from accel_dask.query_log.reader import usage_by_tenant

    first = _date("--month", month, "%Y-%m", "2026-11") if month else _today().replace(day=1)
    with _open_log(config) as (sink, _):
        totals = usage_by_tenant(sink, first, (first + dt.timedelta(31)).replace(day=1))
    if as_json:
        print_json([{"month": f"{first:%Y-%m}", "tenant": t, **own} for t, own in totals.items()])
        return
    table = Table("tenant", box=None, pad_edge=False)
    for heading in ("queries", "failed", "cache hits", "CPU seconds", "rows", "result MiB"):
        table.add_column(heading, justify="right")
    for tenant, own in totals.items():
        counts = (f"{own[name]:,}" for name in ("queries", "failed", "cache_hits"))
        cpu, size = f"{own['cpu_ms'] / 1000:,.1f}", f"{own['result_bytes'] / MIB:,.1f}"
        table.add_row(tenant, *counts, cpu, f"{own['result_rows']:,}", size)
    console.print(table)
    if not totals:
        console.print(f"The log has no queries in {first:%Y-%m}.")


@audits.command("list", epilog=examples("accel-dask audit list --since 2026-11-01"))
def audit_list(
    since: Annotated[
        str | None,
        typer.Option(metavar="YYYY-MM-DD", help="The first day in UTC. The default is today."),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Print the logins and administrative changes of all tenants, as one JSON object per line."""
    from accel_dask.query_log.reader import audit_records

    first = _day(since) if since else _today()
    with _open_log(config) as (sink, _):
        for record in audit_records(sink, first):
            record["changes"] = json.loads(str(record["changes"] or "null"))
            present = {name: value for name, value in record.items() if value is not None}
            typer.echo(json.dumps(present, default=str))


@audits.command(
    "verify",
    epilog=examples("accel-dask audit verify", "accel-dask audit verify --since 2026-11-01 --json"),
)
def audit_verify(
    since: Annotated[
        str | None,
        typer.Option(metavar="YYYY-MM-DD", help="The first day in UTC. The default is all days."),
    ] = None,
    as_json: JsonOption = False,
    config: ConfigOption = None,
) -> None:
    """Check the hash chains of the audit log, and exit with code 1 if a chain is broken.

    Each record's hash depends on the hash of the previous record, so the check detects modified,
    inserted and removed records. However, it cannot tell if a chain has lost its last records or
    has been deleted entirely. To detect these cases, store the output of --json elsewhere, and
    compare it with later outputs.
    """
    from accel_dask.query_log.chain import audit_key, verify

    first = _day(since) if since else dt.date.min
    with _open_log(config) as (sink, settings):
        key = audit_key(settings)
        result = verify(sink, key, first)
    if as_json:
        heads = {name: {"length": at, "hash": head} for name, (at, head) in result.heads.items()}
        print_json({"is_keyed": bool(key), "problems": result.problems, "chains": heads})
    elif result.problems:
        errors.print("\n".join(result.problems))
    else:
        records, chains = counted(result.records, "record"), counted(len(result.heads), "chain")
        console.print(f"Verified {records} in {chains}.")
        if not key:
            console.print(
                "The chains have no key, so anyone who can write the files can recompute them. "
                "See the setting query_log.audit_key_file."
            )
    if result.problems:
        raise typer.Exit(1)


@contextmanager
def _open_log(config: Path | None) -> Iterator[tuple[Sink, QueryLogSettings]]:
    from accel_dask.object_stores.options import is_remote
    from accel_dask.object_stores.sinks import open_sink

    settings = connection.cluster_settings(config).query_log
    if not settings.log_dir:
        raise ConfigError(
            "No query log is configured. Set query_log.log_dir to the location that the "
            "gateways use."
        )
    if not is_remote(settings.log_dir) and not Path(settings.log_dir).is_dir():
        raise ConfigError(
            f"The log directory {settings.log_dir} does not exist. A gateway creates it when it "
            "first writes to the log. Run this command on a gateway's machine, after some queries "
            "have run."
        )
    try:
        yield open_sink(settings.log_dir), settings
    except BrokenPipeError:
        raise
    except OSError as error:
        raise SourceUnavailable(f"Cannot read the log in {settings.log_dir}: {error}") from error


def _today() -> dt.date:
    return dt.datetime.now(dt.UTC).date()


def _day(text: str) -> dt.date:
    return _date("--since", text, "%Y-%m-%d", "2026-11-30")


def _date(option: str, text: str, form: str, example: str) -> dt.date:
    try:
        return dt.datetime.strptime(text, form).replace(tzinfo=dt.UTC).date()
    except ValueError:
        raise ConfigError(f"{option} must have the form {example}, but is {text!r}.") from None
