"""The command-line options that describe a data source. Several commands share them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import typer

from accel_dask.cli.options import parse_key_value
from accel_dask.connectors.declaration import check_required, detect_connector, source_spec
from accel_dask.connectors.registry import load_connector
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import SourceSpec

TableOption = Annotated[
    str | None,
    typer.Option(help="Table in the Iceberg catalog or source database, as NAMESPACE.NAME."),
]
CatalogOption = Annotated[
    str | None,
    typer.Option(
        help="Iceberg catalog: https://... for REST, thrift://... for Hive, glue, or a "
        "database URL."
    ),
]
WarehouseOption = Annotated[str | None, typer.Option(help="Warehouse of the Iceberg catalog.")]
RefOption = Annotated[
    str | None, typer.Option(help="Branch or tag of the Iceberg table. Default: main.")
]
ParquetOption = Annotated[
    str | None,
    typer.Option(
        help="Directory or glob pattern of Parquet files. Partitions such as year=2025/ become "
        "columns."
    ),
]
CsvOption = Annotated[
    str | None,
    typer.Option(help="CSV file, directory or glob pattern. Files can be compressed with gzip."),
]
JsonLinesOption = Annotated[
    str | None,
    typer.Option(help="File, directory or glob pattern with one JSON object per line."),
]
SqliteOption = Annotated[str | None, typer.Option(help="SQLite database file.")]
DuckDbOption = Annotated[str | None, typer.Option(help="DuckDB database file.")]
SchemaOption = Annotated[
    str | None,
    typer.Option(help="Column types to use instead of the inferred types, such as 'zip VARCHAR'."),
]
DeltaOption = Annotated[str | None, typer.Option(help="Directory of a Delta Lake table.")]
EngineOption = Annotated[
    str | None,
    typer.Option(
        help="URL of a source database: postgresql://..., mysql://..., or grpc://... for "
        "Flight SQL. For another database, add --option driver=NAME with an ADBC driver's name."
    ),
]
QueryOption = Annotated[
    str | None,
    typer.Option(help="A SELECT in the source database's dialect, to load instead of --table."),
]
PartitionOption = Annotated[
    str | None,
    typer.Option(
        help="Column by which to partition the database table, such as a date. A refresh "
        "reloads only the partitions that changed."
    ),
]
ConnectorOption = Annotated[
    str | None, typer.Option(help="Connector to use; see `accel-dask source connectors`.")
]
LocationOption = Annotated[
    str | None,
    typer.Option(
        help="Path or URI of the source. --connector is optional if the URI's scheme "
        "identifies the connector."
    ),
]
FurtherOption = Annotated[
    list[str] | None,
    typer.Option(help="Connector option as KEY=VALUE, such as hive=false. Can be repeated."),
]


def source_of(
    *,
    connector: str | None,
    location: str | None,
    catalog_uri: str | None,
    parquet: str | None,
    engine: str | None,
    delta: str | None = None,
    csv: str | None = None,
    jsonl: str | None = None,
    sqlite: str | None = None,
    duckdb: str | None = None,
    option: Sequence[str] | None,
    needs_table: bool = True,
    **option_flags: str | None,
) -> SourceSpec:
    """Build a source from the flags of a command.

    A flag such as `--parquet`, `--csv` or `--catalog-uri` is a shortcut that sets both
    `--connector` and `--location`. `option_flags` has the values of the other source flags, keyed
    by option name (such as `table`).

    Raises:
        ConfigError: If the flags do not name exactly one source, or if a flag does not apply to the
            connector.
    """
    shorthands = {"parquet": parquet, "delta": delta, "engine": engine, "iceberg": catalog_uri}
    shorthands |= {"csv": csv, "jsonl": jsonl, "sqlite": sqlite, "duckdb": duckdb}
    sources = [(name, value) for name, value in shorthands.items() if value]
    if connector or location:
        sources.append((connector or "", location or ""))
    if len(sources) > 1:
        raise ConfigError(
            "More than one source was given. Use only one of these: --parquet, --delta, --csv, "
            "--jsonl, --sqlite, --duckdb, --catalog-uri, --engine, or --connector together "
            "with --location."
        )
    name, location = sources[0] if sources else ("", "")
    flags = {flag: value for flag, value in option_flags.items() if value}
    options = dict(parse_key_value(text) for text in option or ()) | flags
    selected = load_connector(name) if name else detect_connector(location, options)
    selected.check_option_names(flags)
    if location:
        options[selected.location_option] = location
    if needs_table:
        check_required(selected, options)
    return source_spec(selected.name, options)
