"""The commands `dataset ...`."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Annotated

import typer
from rich.table import Table

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.dataset.discovering import discover
from accel_dask.cli.dataset.fallbacks import fallback
from accel_dask.cli.dataset.holds import hold, release, rollback, snapshots
from accel_dask.cli.dataset.publishing import publish_now
from accel_dask.cli.dataset.rollups import rollup as rollup_command
from accel_dask.cli.dataset.settings import (
    AT_ONCE,
    change_settings,
    dataset_settings,
    differences,
    is_of_source,
    masked,
    seconds_or_duration,
)
from accel_dask.cli.dataset.source_options import (
    CatalogOption,
    ConnectorOption,
    DeltaOption,
    EngineOption,
    FurtherOption,
    LocationOption,
    ParquetOption,
    PartitionOption,
    QueryOption,
    RefOption,
    SchemaOption,
    TableOption,
    WarehouseOption,
    source_of,
)
from accel_dask.cli.dataset.sources import CheckOption, look_at_source, show_source, type_of
from accel_dask.cli.options import (
    ConfigOption,
    DatasetArgument,
    JsonOption,
    YesOption,
    parse_dataset_id,
    parse_names,
)
from accel_dask.cli.status import print_datasets
from accel_dask.cli.terminal import confirm, console, examples, print_json
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Spread
from accel_dask.model.datasets.rollup import parse_rollup
from accel_dask.model.ids import DatasetId
from accel_dask.scheduler_plugin.status.summary import summarize
from accel_dask.scheduler_plugin.status_records import (
    to_json,
)

datasets = typer.Typer(help="Datasets: named tables, each fed by one source.", no_args_is_help=True)


@datasets.command(
    "create",
    epilog=examples(
        "accel-dask dataset create acme.orders --parquet /data/orders",
        "accel-dask dataset create acme.shops --parquet /data/shops --schema 'zip VARCHAR'",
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
    delta: DeltaOption = None,
    engine: EngineOption = None,
    query: QueryOption = None,
    partition_by: PartitionOption = None,
    connector: ConnectorOption = None,
    location: LocationOption = None,
    option: FurtherOption = None,
    columns: Annotated[str, typer.Option(help="Comma-separated; default: all.")] = "",
    row_filter: Annotated[str | None, typer.Option(help="SQL predicate on rows to hold.")] = None,
    sort_by: Annotated[str, typer.Option(help="Comma-separated; default: the source's.")] = "",
    replicas: Annotated[int, typer.Option(help="On how many hosts.")] = 1,
    spread: Annotated[
        Spread, typer.Option(help="Lay shards together, spread over hosts, or on every host.")
    ] = Spread.TOGETHER,
    rollup: Annotated[
        list[str] | None,
        typer.Option(help='"NAME: DIMENSIONS; MEASURES"; see `dataset rollup`.'),
    ] = None,
    poll: Annotated[
        str,
        typer.Option(
            "--poll",
            "--poll-seconds",
            help="How often to look for new snapshots: 30, 5m; 0: never.",
        ),
    ] = "0",
    max_staleness: Annotated[
        str, typer.Option(help="Serve new data within this time, also on busy hosts: 30s, 1h.")
    ] = "5m",
    cold: Annotated[
        ColdPolicy,
        typer.Option(help="May shards that are not in memory be read from the source's files?"),
    ] = ColdPolicy.REFUSE,
    hot_shards: Annotated[
        int | None,
        typer.Option(help="With --cold allow: hold only the last N shards (default: what fits)."),
    ] = None,
    epoch_set: Annotated[
        str, typer.Option(help="Datasets that name the same set switch together.")
    ] = "",
    watermark: Annotated[
        str, typer.Option(help="A column whose greatest value must be the same in all of the set.")
    ] = "",
    retain_epochs: Annotated[
        int, typer.Option(help="Replaced epochs to keep in memory, for rollback and AS OF.")
    ] = 0,
    retain_for: Annotated[str, typer.Option(help="How long to keep each of them: 2h.")] = "0",
    check: CheckOption = True,
    publish: Annotated[bool, typer.Option("--publish", help="Load it at once.")] = False,
    is_replacing: Annotated[
        bool, typer.Option("--replace", help="Replace all settings of a dataset that exists.")
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Declare a dataset. `publish` brings it into memory."""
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
            engine=engine,
            query=query,
            partition_by=partition_by,
            option=option,
        ),
        columns=parse_names(columns),
        row_filter=row_filter,
        sort_by=parse_names(sort_by),
        replicas=replicas,
        spread=spread,
        rollups=tuple(map(parse_rollup, rollup or [])),
        poll_seconds=seconds_or_duration("poll", poll),
        max_staleness_seconds=seconds_or_duration("max_staleness", max_staleness),
        cold=cold,
        hot_shards=hot_shards,
        epoch_set=epoch_set,
        watermark=watermark,
        retain_epochs=retain_epochs,
        retain_seconds=seconds_or_duration("retain_for", retain_for),
    )
    dataset_id = declared.dataset_id
    changes: dict[str, str] = {}

    def decide(was: Dataset | None) -> Dataset:
        changes.clear()
        if was is None:
            return declared
        now = replace(declared, fallback=was.fallback, hold=was.hold)
        changes.update(differences(was, now))
        if not is_replacing:
            raise ConfigError(_exists(dataset_id, changes))
        return now

    with connection.cluster_store(config) as store:
        view = read_view(store)
        admin.check_dataset(view, decide(view.dataset(dataset_id)))  # before the source is asked
        told: tuple[str, ...] = ()
        if check:
            description = look_at_source(declared)
            show_source(description)
            told = description.notices
        admin.declare_dataset(store, dataset_id, decide)
        for name, change in changes.items():
            console.print(f"  {name}: {change}")
        console.print(f"dataset {dataset_id} {'replaced' if changes else 'declared'}", end="")
        console.print("" if publish else f"; now: accel-dask publish {dataset_id}")
        if publish:
            publish_now(store, dataset_id, told_before=told)


def _exists(dataset: DatasetId, changes: dict[str, str]) -> str:
    message = "".join(f"\n  {name}: {change}" for name, change in changes.items())
    return (
        f"there is a dataset {dataset} already: `accel-dask publish {dataset}` loads it. Change "
        f"single settings with `accel-dask dataset set {dataset} NAME=VALUE`, or replace all "
        "with --replace"
        + (f", which would change:{message}" if message else " (it would change nothing)")
    )


@datasets.command("list")
def dataset_list(
    tenant: Annotated[str, typer.Argument(metavar="[TENANT]", help="Default: all.")] = "",
    as_json: JsonOption = False,
    config: ConfigOption = None,
) -> None:
    """List datasets with what they serve."""
    with connection.cluster_store(config) as store:
        state = summarize(read_view(store), time.time_ns())
    rows = [row for row in state.datasets if tenant in {"", row.tenant}]
    if as_json:
        print_json([to_json(row) for row in rows])
    elif rows:
        print_datasets(rows)
    else:
        console.print("there is no dataset; see `accel-dask dataset create --help`")


@datasets.command("show")
def dataset_show(
    dataset: DatasetArgument, as_json: JsonOption = False, config: ConfigOption = None
) -> None:
    """Show a dataset's settings, columns, and what it serves. Secrets are masked."""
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
    if as_json:
        types = {column.name: column.type for column in columns}
        print_json({**to_json(rows[0]), "settings": settings, "columns": types})
        return
    table = Table("setting", "value")
    for name, text in settings.items():
        table.add_row(name, text)
    console.print(table)
    if columns:
        table = Table("column", "type")
        for column in columns:
            table.add_row(column.name, type_of(column))
        console.print(table)
    print_datasets(rows)
    if rows[0].failure:
        console.print(f"newest publish failed: {rows[0].failure.reason}", style="red")


@datasets.command(
    "set",
    epilog=examples(
        "accel-dask dataset set acme.orders poll=60 max_staleness=30s",
        'accel-dask dataset set acme.orders replicas=2 "row_filter=amount > 0" sort_by=day',
        "accel-dask dataset set acme.orders row_filter=",
    ),
)
def dataset_set(
    dataset: DatasetArgument,
    changes: Annotated[
        list[str], typer.Argument(metavar="NAME=VALUE...", help="As `dataset show` has them.")
    ],
    check: CheckOption = True,
    config: ConfigOption = None,
) -> None:
    """Change single settings of a dataset; all others stay as they are."""
    dataset_id = parse_dataset_id(dataset)
    changed: dict[str, str] = {}

    def decide(was: Dataset) -> Dataset:
        now = change_settings(was, changes)
        changed.clear()
        changed.update(differences(was, now))
        return now

    with connection.cluster_store(config) as store:
        was = read_view(store).dataset(dataset_id)
        if check and was is not None:
            now = decide(was)
            if any(is_of_source(name) for name in changed):
                look_at_source(now)
        admin.change_dataset(store, dataset_id, decide)
    for name, change in changed.items():
        console.print(f"{name}: {change}")
    if not changed:
        console.print("nothing changes")
    elif changed.keys() - AT_ONCE:
        console.print(f"it takes effect with: accel-dask publish {dataset_id}")


@datasets.command("delete")
def dataset_delete(
    dataset: DatasetArgument,
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Take a dataset away: it is answered no more. Its source keeps its data."""
    dataset_id = parse_dataset_id(dataset)
    with connection.cluster_store(config) as store:
        view = read_view(store)
        serving = view.serving_epoch(dataset_id)
        confirm(f"delete {dataset_id} ({serving or 'no epoch'} serves)?", yes)
        admin.delete_dataset(store, dataset_id)
    console.print(f"dataset {dataset_id} deleted; hosts return its memory")


for command in (discover, hold, rollback, release, snapshots, fallback):
    datasets.command()(command)
datasets.command("rollup")(rollup_command)
