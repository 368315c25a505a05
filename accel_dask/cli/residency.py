"""The `residency` command."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated, Final

import typer

from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption, JsonOption, parse_size
from accel_dask.cli.terminal import console, examples, print_json
from accel_dask.errors import ConfigError
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.scheduler_plugin.status_records import (
    ResidencyReport,
    to_json,
)

if TYPE_CHECKING:
    from accel_dask.scheduler_plugin.advisor.explain import RollupReport

RESIDENCY_EXAMPLES = examples(
    "accel-dask residency",
    "accel-dask residency acme --more 4GiB",
    "accel-dask residency acme.sales",
    "accel-dask dataset set acme.sales \"pin_where=day >= '2025-01-01'\" guaranteed_bytes=200MiB",
)
_BENEFIT: Final = "benefit: query seconds saved per hour, per GiB of memory"


def residency(
    name: Annotated[
        str,
        typer.Argument(
            metavar="[TENANT[.DATASET]]",
            help="A tenant, to show its datasets, or a dataset, to show its shards. Default: "
            "all tenants.",
        ),
    ] = "",
    more: Annotated[
        str,
        typer.Option(
            help="Estimate the query time that each tenant would save with this much "
            "additional memory."
        ),
    ] = "1GiB",
    as_json: JsonOption = False,
    config: ConfigOption = None,
) -> None:
    """Show which shards and automatic rollups are in memory, and why.

    Shards are listed only for datasets with the setting cold=allow, which do not have to fit in
    memory. Their shards are loaded and evicted according to how much query time they save. The
    command also estimates the gain from more memory.
    """
    from accel_dask.admin import find_dataset
    from accel_dask.metastore.heat import read_ledgers, read_rollup_ledgers
    from accel_dask.metastore.records import read_view
    from accel_dask.scheduler_plugin.advisor.explain import explain_rollups
    from accel_dask.scheduler_plugin.benefit.explain import explain

    tenant, _, dataset = name.partition(".")
    more_bytes = parse_size("--more", more)
    with connection.cluster_store(config) as store:
        view = read_view(store)
        ledgers = [one for one in read_ledgers(store) if tenant in {"", one.dataset_id.tenant}]
        rollup_ledgers = [
            one
            for one in read_rollup_ledgers(store)
            if tenant in {"", one.dataset_id.tenant} and dataset in {"", one.dataset_id.name}
        ]
    if dataset:
        find_dataset(view, DatasetId(TenantId(tenant), dataset))
    elif tenant and view.tenant(TenantId(tenant)) is None:
        raise ConfigError(
            f"Tenant {tenant} does not exist. Run `accel-dask tenant list` to see all tenants."
        )
    report = explain(ledgers, time.time_ns(), more_bytes)
    if dataset:
        report = report.for_dataset(dataset)
    rollups = explain_rollups(rollup_ledgers, time.time_ns())
    if as_json:
        print_json(to_json(report) | to_json(rollups))
        return
    if report.residency:
        _print(report, more, has_shards=bool(dataset))
    if rollup_ledgers:
        _print_rollups(rollups)
    elif not report.residency:
        console.print(
            f"No residency data for {name or 'any dataset'}. Data appears shortly after "
            "publishing a dataset that has cold=allow and no hot_shards."
        )


def _print(report: ResidencyReport, more: str, *, has_shards: bool) -> None:
    from accel_dask.cli.status_tables import status_table
    from accel_dask.scheduler_plugin.status import tables

    console.print(status_table(tables.RESIDENCY, report.residency))
    for row in report.residency:
        notes = (f"{more} more would save {tables.gain(row)}", tables.residency_note(row).text)
        console.print(f" {row.qualified_name}: {'; '.join(filter(None, notes))}")
    table, rows = (tables.SHARDS, report.shards) if has_shards else (tables.MOVES, report.moves)
    if rows:
        console.print()
        console.print(status_table(table, rows))
        console.print(f" {_BENEFIT}")


def _print_rollups(report: RollupReport) -> None:
    from accel_dask.cli.status_tables import status_table
    from accel_dask.scheduler_plugin.advisor.explain import AutomaticRollupRow, RollupDecisionRow
    from accel_dask.scheduler_plugin.status.tables import (
        LONG,
        NAME,
        NUMBER,
        Column,
        StatusTable,
        age,
        mib,
    )

    rollups: tuple[Column[AutomaticRollupRow], ...] = (
        Column("dataset", lambda row: row.dataset, NAME),
        Column("rollup", lambda row: row.rollup, NAME),
        Column("dimensions", lambda row: ", ".join(row.dimensions), LONG),
        Column("measures", lambda row: str(row.measures), NUMBER),
        Column("rows", lambda row: f"{row.fraction:.2%}", NUMBER),
        Column("size", lambda row: mib(row.bytes) if row.is_built else "building", NAME),
        Column("saved s", lambda row: f"{row.saved_seconds:,.1f}", NUMBER),
    )
    decisions: tuple[Column[RollupDecisionRow], ...] = (
        Column("dataset", lambda row: row.dataset, NAME),
        Column("rollup", lambda row: row.rollup, NAME),
        Column("ago", lambda row: age(row.since_seconds), NUMBER),
        Column("decision", lambda row: row.because, LONG),
    )
    table = StatusTable("Automatic rollups", lambda _: (), rollups)
    console.print(status_table(table, report.automatic_rollups))
    for dataset, note in report.rollup_notes.items():
        console.print(f" {dataset}: {note}")
    if report.rollup_decisions:
        console.print()
        history = StatusTable("Recent rollup decisions", lambda _: (), decisions)
        console.print(status_table(history, report.rollup_decisions))
