"""The `dataset discover` command."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer
from rich.table import Table

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.dataset.source_options import (
    ConnectorOption,
    DuckDbOption,
    LocationOption,
    SqliteOption,
    source_of,
)
from accel_dask.cli.dataset.sources import inspect_source
from accel_dask.cli.options import ConfigOption
from accel_dask.cli.terminal import console
from accel_dask.errors import ConfigError, LoadError
from accel_dask.metastore.records import read_view
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import TenantId

if TYPE_CHECKING:
    from accel_dask.connectors.discover import DiscoveredTable


def discover(
    tenant: Annotated[str, typer.Argument(help="Tenant in which to create the datasets.")],
    catalog_uri: Annotated[
        str | None, typer.Option(help="List the tables of this Iceberg catalog.")
    ] = None,
    warehouse: Annotated[str | None, typer.Option(help="Warehouse of the Iceberg catalog.")] = None,
    below: Annotated[
        str | None,
        typer.Option(help="List the tables under this directory or s3:// URL."),
    ] = None,
    engine: Annotated[
        str | None,
        typer.Option(help="List the tables of this database, such as postgresql://host/shop."),
    ] = None,
    csv: Annotated[
        str | None, typer.Option(help="List the CSV files and subdirectories of this directory.")
    ] = None,
    jsonl: Annotated[
        str | None,
        typer.Option(help="List the JSON lines files and subdirectories of this directory."),
    ] = None,
    sqlite: SqliteOption = None,
    duckdb: DuckDbOption = None,
    connector: ConnectorOption = None,
    location: LocationOption = None,
    option: Annotated[
        list[str] | None,
        typer.Option(
            help="Connector option as KEY=VALUE, such as s3.endpoint=https://host. Can be repeated."
        ),
    ] = None,
    declare: Annotated[
        list[str] | None, typer.Option(help="Create a dataset for this table. Can be repeated.")
    ] = None,
    declare_all: Annotated[
        bool, typer.Option("--all", help="Create a dataset for every table found.")
    ] = False,
    config: ConfigOption = None,
) -> None:
    """List the tables in a catalog, directory, bucket or database.

    With --declare or --all, the command also creates datasets for the tables.
    """
    from accel_dask.connectors.discover import discover as tables_at
    from accel_dask.connectors.discover import pick

    places = (catalog_uri, below, engine, csv, jsonl, sqlite, duckdb, location or connector)
    if sum(map(bool, places)) != 1:
        raise ConfigError(
            "Specify exactly one place to search. Use --catalog-uri, --below, --engine, --csv, "
            "--jsonl, --sqlite, --duckdb, or --connector together with --location."
        )
    source = source_of(
        connector=connector,
        location=location,
        catalog_uri=catalog_uri,
        warehouse=warehouse,
        parquet=below,
        engine=engine,
        csv=csv,
        jsonl=jsonl,
        sqlite=sqlite,
        duckdb=duckdb,
        option=option,
        needs_table=False,
    )
    with console.status("Inspecting the source"):
        found = tables_at(
            Dataset(tenant=TenantId(tenant), name="discover", source=source),
            skipped=lambda reason: console.print(f"Skipped: {reason}", style="yellow"),
        )
    if not found:
        console.print(f"No tables were found at {next(filter(None, places))}")
        if below:
            console.print("To search for CSV files or JSON lines, use --csv or --jsonl.")
        return
    picked = found if declare_all else pick(found, declare or ())
    if not picked:
        _show(found)
        console.print("To create datasets, repeat the command with --declare NAME or --all.")
        return
    with connection.cluster_store(config) as store:
        existing = {dataset.dataset_id for dataset in read_view(store).records(Dataset)}
        for one in picked:
            dataset = Dataset(tenant=TenantId(tenant), name=one.name, source=one.source)
            if dataset.dataset_id in existing:
                console.print(f"Dataset {dataset.dataset_id} already exists.")
                continue
            try:
                inspect_source(dataset)
            except (ConfigError, LoadError) as error:
                console.print(f"Skipped {one.label}: {str(error).splitlines()[0]}", style="red")
                continue
            admin.create_dataset(store, dataset)
            console.print(
                f"Created dataset {dataset.dataset_id}. To load it, run: accel-dask publish "
                f"{dataset.dataset_id}"
            )


def _show(found: tuple[DiscoveredTable, ...]) -> None:
    from accel_dask.scheduler_plugin.status.tables import mib

    table = Table("table", "dataset", "format", "files", "size")
    for one in found:
        size = "" if one.size_bytes is None else mib(one.size_bytes)
        files = "" if one.files is None else counted(one.files, "file")
        table.add_row(one.label, one.name, one.source.connector, files, size)
    console.print(table)
