"""The `dataset` commands."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Annotated

import typer
from rich.table import Table

from accel_dask import admin
from accel_dask.admin.datasets import validate_checks
from accel_dask.cli import connection
from accel_dask.cli.dataset.discovering import discover
from accel_dask.cli.dataset.fallbacks import fallback
from accel_dask.cli.dataset.holds import hold, release, rollback, snapshots
from accel_dask.cli.dataset.publishing import publish_now
from accel_dask.cli.dataset.rollups import rollup as rollup_command
from accel_dask.cli.dataset.settings import (
    change_settings,
    column_descriptions,
    dataset_settings,
    depends_on_source,
    differences,
    is_immediate,
    masked,
    seconds_or_duration,
)
from accel_dask.cli.dataset.source_options import (
    CatalogOption,
    ConnectorOption,
    CsvOption,
    DeltaOption,
    DuckDbOption,
    EngineOption,
    FurtherOption,
    JsonLinesOption,
    LocationOption,
    ParquetOption,
    PartitionOption,
    QueryOption,
    RefOption,
    SchemaOption,
    SqliteOption,
    TableOption,
    WarehouseOption,
    source_of,
)
from accel_dask.cli.dataset.sources import (
    NoCheckOption,
    inspect_source,
    show_source,
    type_of,
    warn_about_checks,
)
from accel_dask.cli.options import (
    ConfigOption,
    DatasetArgument,
    JsonOption,
    YesOption,
    parse_dataset_id,
    parse_key_value,
    parse_names,
)
from accel_dask.cli.status import print_datasets
from accel_dask.cli.terminal import confirm, console, examples, print_json
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Spread, check_spread
from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import descriptions_of
from accel_dask.scheduler_plugin.status.buckets import check_buckets
from accel_dask.scheduler_plugin.status.summary import summarize
from accel_dask.scheduler_plugin.status_records import (
    to_json,
)

ChecksOption = Annotated[
    list[str] | None,
    typer.Option(
        "--check",
        metavar="CONDITION",
        help='Add a condition that each new snapshot must satisfy, such as "count(amount) = '
        'count(*)", "count(*) >= previous(count(*))" or "unique(id)". Can be repeated.',
    ),
]

datasets = typer.Typer(
    help="Manage datasets, which are named tables loaded from a source.", no_args_is_help=True
)


@datasets.command(
    "create",
    epilog=examples(
        "accel-dask dataset create acme.orders --parquet /data/orders",
        "accel-dask dataset create acme.shops --parquet /data/shops --schema 'zip VARCHAR'",
        "accel-dask dataset create acme.rides --csv rides.csv --option null_values=NA --publish",
        "accel-dask dataset create acme.items --sqlite shop.db --table items",
        "accel-dask dataset create acme.visits --delta /data/visits",
        "accel-dask dataset create acme.sales --engine postgresql://reader@db/shop \\",
        "    --table public.sales --partition-by day --option password_env=ACCEL_SOURCE_SHOP",
        "accel-dask dataset create acme.orders --table sales.orders \\",
        "    --catalog-uri sqlite:////data/catalog.db --poll 60",
        "accel-dask dataset create acme.orders --table sales.orders \\",
        "    --catalog-uri https://catalog.example.com --columns day,amount \\",
        "    --row-filter \"day >= DATE '2024-01-01'\"",
    ),
)
def dataset_create(
    dataset: DatasetArgument,
    table: TableOption = None,
    catalog_uri: CatalogOption = None,
    warehouse: WarehouseOption = None,
    ref: RefOption = None,
    parquet: ParquetOption = None,
    schema: SchemaOption = None,
    csv: CsvOption = None,
    jsonl: JsonLinesOption = None,
    sqlite: SqliteOption = None,
    duckdb: DuckDbOption = None,
    delta: DeltaOption = None,
    engine: EngineOption = None,
    query: QueryOption = None,
    partition_by: PartitionOption = None,
    connector: ConnectorOption = None,
    location: LocationOption = None,
    option: FurtherOption = None,
    columns: Annotated[
        str, typer.Option(help="Columns to load, separated by commas. Default: all.")
    ] = "",
    row_filter: Annotated[
        str | None, typer.Option(help="Load only the rows that match this SQL condition.")
    ] = None,
    sort_by: Annotated[
        str,
        typer.Option(
            help="Columns to sort by, separated by commas. Default: the source's sort order."
        ),
    ] = "",
    replicas: Annotated[
        int, typer.Option(help="Number of hosts that store a copy of each shard.")
    ] = 1,
    spread: Annotated[
        Spread | None,
        typer.Option(
            help="How to place the shards: together on one host, spread over several hosts, or "
            "copied to every host. Default: together, or spread with --distribute-by."
        ),
    ] = None,
    distribute_by: Annotated[
        str,
        typer.Option(
            metavar="COLUMN",
            help="Place the rows on hosts by the hash of this column. Joins, groupings and "
            "distinct counts on it then run on each host.",
        ),
    ] = "",
    buckets: Annotated[
        int | None,
        typer.Option(help="With --distribute-by, the number of hash buckets. Default: 16."),
    ] = None,
    rollup: Annotated[
        list[str] | None,
        typer.Option(
            help='Add a rollup, as "NAME: DIMENSIONS; MEASURES". Can be repeated. See `dataset '
            "rollup`."
        ),
    ] = None,
    poll: Annotated[
        str,
        typer.Option(
            "--poll",
            "--poll-seconds",
            help="How often to check the source for a new snapshot, such as 30s or 5m. 0 "
            "disables polling.",
        ),
    ] = "0",
    max_staleness: Annotated[
        str,
        typer.Option(
            help="Target for the maximum delay before new source data is served, such as 30s "
            "or 1h. Applies even when hosts are busy."
        ),
    ] = "5m",
    cold: Annotated[
        ColdPolicy,
        typer.Option(
            help="Whether queries may read from the source's files when a shard is not in memory."
        ),
    ] = ColdPolicy.REFUSE,
    hot_shards: Annotated[
        int | None,
        typer.Option(
            help="With --cold allow, load only the last N shards. Default: as many as fit in "
            "memory."
        ),
    ] = None,
    epoch_set: Annotated[
        str, typer.Option(help="Name of a set of datasets that switch to new snapshots together.")
    ] = "",
    watermark: Annotated[
        str,
        typer.Option(
            help="Column that keeps the datasets of an epoch set in step. They switch to new "
            "snapshots only when this column has the same maximum in all of them."
        ),
    ] = "",
    retain_epochs: Annotated[
        int,
        typer.Option(
            help="Number of previous epochs to keep in memory for rollback and AS OF queries."
        ),
    ] = 0,
    retain_for: Annotated[
        str, typer.Option(help="How long to keep each previous epoch in memory, such as 2h.")
    ] = "0",
    checks: ChecksOption = None,
    default_checks: Annotated[
        bool,
        typer.Option(
            help="Reject a snapshot that loses more than half of at least 1,000 rows, or in which "
            "a filled column becomes all NULL."
        ),
    ] = True,
    description: Annotated[
        str, typer.Option(help="What the dataset contains. Default: the source's comment.")
    ] = "",
    column_description: Annotated[
        list[str] | None,
        typer.Option(metavar="COLUMN=TEXT", help="What a column contains. Can be repeated."),
    ] = None,
    no_check: NoCheckOption = False,
    publish: Annotated[
        bool, typer.Option("--publish", help="Also publish the dataset immediately.")
    ] = False,
    is_replacing: Annotated[
        bool, typer.Option("--replace", help="If the dataset exists, replace all of its settings.")
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Create a dataset from Parquet, CSV, JSON lines, Iceberg, Delta Lake or a database.

    To load the data, pass --publish, or run `accel-dask publish` later.
    """
    check_spread(parse_dataset_id(dataset), distribute_by, spread)
    declared = Dataset(
        tenant=parse_dataset_id(dataset).tenant,
        name=parse_dataset_id(dataset).name,
        source=source_of(
            connector=connector,
            location=location,
            table=table,
            catalog_uri=catalog_uri,
            warehouse=warehouse,
            ref=ref,
            parquet=parquet,
            schema=schema,
            delta=delta,
            csv=csv,
            jsonl=jsonl,
            sqlite=sqlite,
            duckdb=duckdb,
            engine=engine,
            query=query,
            partition_by=partition_by,
            option=option,
        ),
        columns=parse_names(columns),
        row_filter=row_filter,
        sort_by=parse_names(sort_by),
        replicas=replicas,
        spread=spread or Spread.TOGETHER,
        distribute_by=distribute_by,
        buckets=buckets,
        rollups=tuple(map(parse_rollup, rollup or [])),
        poll_seconds=seconds_or_duration("poll", poll),
        max_staleness_seconds=seconds_or_duration("max_staleness", max_staleness),
        cold=cold,
        hot_shards=hot_shards,
        epoch_set=epoch_set,
        watermark=watermark,
        checks=tuple(dict.fromkeys(checks or ())),
        has_default_checks=default_checks,
        retain_epochs=retain_epochs,
        retain_seconds=seconds_or_duration("retain_for", retain_for),
        description=description.strip(),
        column_descriptions=column_descriptions(map(parse_key_value, column_description or ())),
    )
    dataset_id = declared.dataset_id
    changes: dict[str, str] = {}

    def decide(previous: Dataset | None) -> Dataset:
        changes.clear()
        if previous is None:
            return declared
        updated = replace(
            declared,
            fallback=previous.fallback,
            hold=previous.hold,
            allows_automatic_rollups=previous.allows_automatic_rollups,
        )
        changes.update(differences(previous, updated))
        if not is_replacing:
            raise ConfigError(_already_exists_message(dataset_id, changes))
        return updated

    with connection.cluster_store(config) as store:
        view = read_view(store)
        # Fail before contacting the source.
        admin.check_dataset(view, decide(view.dataset(dataset_id)))
        notices: tuple[str, ...] = ()
        if not no_check:
            inspected = inspect_source(declared)
            show_source(inspected)
            notices = inspected.notices
        admin.declare_dataset(store, dataset_id, decide)
        if declared.checks:
            warn_about_checks(read_view(store), declared)
        for name, change in changes.items():
            console.print(f"  {name}: {change}")
        console.print(f"{'Replaced' if changes else 'Created'} dataset {dataset_id}.", end="")
        console.print("" if publish else f" To load it, run: accel-dask publish {dataset_id}")
        if publish:
            publish_now(store, dataset_id, shown_notices=notices)


def _already_exists_message(dataset: DatasetId, changes: dict[str, str]) -> str:
    message = "".join(f"\n  {name}: {change}" for name, change in changes.items())
    return (
        f"Dataset {dataset} already exists. To load it, run `accel-dask publish {dataset}`. "
        f"Change individual settings with `accel-dask dataset set {dataset} NAME=VALUE`, or "
        "replace all settings with --replace"
        + (f", which would change:{message}" if message else ", which would change nothing.")
    )


@datasets.command("list")
def dataset_list(
    tenant: Annotated[
        str, typer.Argument(metavar="[TENANT]", help="List only this tenant's datasets.")
    ] = "",
    as_json: JsonOption = False,
    config: ConfigOption = None,
) -> None:
    """List datasets and the snapshots that they serve."""
    with connection.cluster_store(config) as store:
        state = summarize(read_view(store), time.time_ns())
    rows = [row for row in state.datasets if tenant in {"", row.tenant}]
    if as_json:
        print_json([to_json(row) for row in rows])
    elif rows:
        print_datasets(rows)
    else:
        console.print("No datasets exist. To create one, see `accel-dask dataset create --help`.")


@datasets.command("show")
def dataset_show(
    dataset: DatasetArgument, as_json: JsonOption = False, config: ConfigOption = None
) -> None:
    """Show a dataset's settings, columns and status.

    Secrets are masked.
    """
    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        view = read_view(store)
    declared = admin.find_dataset(view, dataset_id)
    settings = {name: masked(name, text) for name, text in dataset_settings(declared).items()}
    rows = [
        row
        for row in summarize(view, time.time_ns()).datasets
        if (row.tenant, row.dataset) == dataset_id
    ]
    epoch = view.serving_epoch(dataset_id)
    columns = epoch.columns if epoch else ()
    described = descriptions_of(declared, epoch) if epoch else NO_DESCRIPTIONS
    by_column = dict(described.columns)
    if as_json:
        types = {column.name: column.type for column in columns}
        shown = {"description": described.table, "column_descriptions": by_column}
        print_json({**to_json(rows[0]), "settings": settings, "columns": types, **shown})
        return
    table = Table("setting", "value")
    for name, text in settings.items():
        table.add_row(name, text)
    console.print(table)
    if described.table:
        console.print(described.table)
    if columns:
        table = Table("column", "type", *["description"] * bool(by_column))
        for column in columns:
            table.add_row(column.name, type_of(column), *filter(None, [by_column.get(column.name)]))
        console.print(table)
    print_datasets(rows)
    if rows[0].failure:
        console.print(f"The latest publish failed: {rows[0].failure.reason}", style="red")
    for problem in check_buckets(view, dataset_id.tenant):
        if problem.subject == str(dataset_id):
            console.print(f"warning: {problem} -> {problem.advice}", style="yellow")


@datasets.command(
    "set",
    epilog=examples(
        "accel-dask dataset set acme.orders poll=60 max_staleness=30s",
        'accel-dask dataset set acme.orders replicas=2 "row_filter=amount > 0" sort_by=day',
        "accel-dask dataset set acme.orders row_filter=",
        'accel-dask dataset set acme.orders "column_descriptions.amount=Net price in euros"',
        'accel-dask dataset set acme.orders --check "count(amount) = count(*)"',
    ),
)
def dataset_set(
    dataset: DatasetArgument,
    changes: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[NAME=VALUE...]",
            help="Settings to change, named as in `dataset show`. An empty value clears a setting.",
        ),
    ] = None,
    checks: ChecksOption = None,
    no_check: NoCheckOption = False,
    config: ConfigOption = None,
) -> None:
    """Change individual settings of a dataset."""
    dataset_id = parse_dataset_id(dataset)
    if not changes and not checks:
        raise ConfigError("Specify a setting to change, as NAME=VALUE, or a --check to add.")
    changed: dict[str, str] = {}

    def decide(previous: Dataset) -> Dataset:
        updated = change_settings(previous, changes or ())
        updated = replace(updated, checks=tuple(dict.fromkeys((*updated.checks, *(checks or ())))))
        changed.clear()
        changed.update(differences(previous, updated))
        return updated

    with connection.cluster_store(config) as store:
        previous = read_view(store).dataset(dataset_id)
        if not no_check and previous is not None:
            updated = decide(previous)
            if "checks" in changed:
                validate_checks(updated)  # Fail before contacting the source.
            if any(depends_on_source(name) for name in changed):
                inspect_source(updated)
        stored = admin.change_dataset(store, dataset_id, decide)
        if changed.keys() & {"checks", "epoch_set"}:
            warn_about_checks(read_view(store), stored)
    for name, change in changed.items():
        console.print(f"{name}: {change}")
    if not changed:
        console.print("No settings changed.")
    elif not all(map(is_immediate, changed)):
        console.print(f"To apply the change, run: accel-dask publish {dataset_id}")


@datasets.command("delete")
def dataset_delete(
    dataset: DatasetArgument,
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Delete a dataset and the grants on it, and free its memory.

    The data at the source is not affected. A dataset cannot be deleted while a view or a row policy
    reads it.
    """
    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        view = read_view(store)
        serving = view.serving_epoch(dataset_id)
        confirm(f"Delete dataset {dataset_id} (serving {serving or 'no epoch'})?", yes)
        admin.delete_dataset(store, dataset_id)
    console.print(f"Deleted dataset {dataset_id}. Hosts will free its memory.")


for command, example in (
    (discover, "discover acme --below /data --declare orders"),
    (hold, "hold acme.orders --because 'backfill in progress'"),
    (rollback, "rollback acme.orders --because 'wrong currency'"),
    (release, "release acme.orders"),
    (snapshots, "snapshots acme.orders"),
    (fallback, "fallback acme.orders --engine postgresql --option uri=postgresql://db/shop"),
):
    datasets.command(epilog=examples(f"accel-dask dataset {example}"))(command)
datasets.command(
    "rollup",
    epilog=examples(
        "accel-dask dataset rollup acme.orders \\",
        "    \"daily: date_trunc('day', ts), city; count(*), sum(amount)\"",
        "accel-dask dataset rollup acme.orders --drop daily",
    ),
)(rollup_command)
