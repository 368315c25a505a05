"""The command `residency`."""

from __future__ import annotations

import time
from typing import Annotated, Final

import typer

from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption, JsonOption, size_of
from accel_dask.cli.terminal import console, examples, print_json
from accel_dask.errors import ConfigError
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.scheduler_plugin.status_records import (
    ResidencyReport,
    to_json,
)

RESIDENCY_EXAMPLES = examples(
    "accel-dask residency",
    "accel-dask residency acme --more 4GiB",
    "accel-dask residency acme.sales",
    "accel-dask dataset set acme.sales \"pin_where=day >= '2025-01-01'\" guaranteed_bytes=200MiB",
)
_BENEFIT: Final = "benefit: seconds that queries save in an hour, for a GiB of memory"


def residency(
    name: Annotated[
        str,
        typer.Argument(
            metavar="[TENANT[.DATASET]]", help="With a dataset: each of its shards. Default: all."
        ),
    ] = "",
    more: Annotated[
        str, typer.Option(help="Tell what so much more memory, over all hosts, would buy a tenant.")
    ] = "1GiB",
    as_json: JsonOption = False,
    config: ConfigOption = None,
) -> None:
    """Why shards are in memory or were evicted, and what more memory would buy.

    For datasets with cold=allow, whose shards move by what they save queries."""
    from accel_dask.admin import find_dataset
    from accel_dask.metastore.heat import read_ledgers
    from accel_dask.metastore.records import read_view
    from accel_dask.scheduler_plugin.benefit.explain import explain

    tenant, _, dataset = name.partition(".")
    more_bytes = size_of("--more", more)
    with connection.cluster_store(config) as store:
        view = read_view(store)
        ledgers = [one for one in read_ledgers(store) if tenant in {"", one.dataset_id.tenant}]
    if dataset:
        find_dataset(view, DatasetId(TenantId(tenant), dataset))
    elif tenant and view.tenant(TenantId(tenant)) is None:
        raise ConfigError(f"there is no tenant {tenant}; `accel-dask tenant list` has them all")
    told = explain(ledgers, time.time_ns(), more_bytes)
    if dataset:
        told = told.for_dataset(dataset)
    if as_json:
        print_json(to_json(told))
    elif told.residency:
        _print(told, more, has_shards=bool(dataset))
    else:
        console.print(
            f"no shards of {name or 'any dataset'} move by their benefit; they do a moment after a "
            "publish with cold=allow and without hot_shards"
        )


def _print(told: ResidencyReport, more: str, *, has_shards: bool) -> None:
    from accel_dask.cli.status_tables import status_table
    from accel_dask.scheduler_plugin.status import tables

    console.print(status_table(tables.RESIDENCY, told.residency))
    for row in told.residency:
        notes = (f"{more} more would save {tables.gain(row)}", tables.residency_note(row).text)
        console.print(f" {row.qualified_name}: {'; '.join(filter(None, notes))}")
    table, rows = (tables.SHARDS, told.shards) if has_shards else (tables.MOVES, told.moves)
    if rows:
        console.print()
        console.print(status_table(table, rows))
        console.print(f" {_BENEFIT}")
