"""The `source` commands."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer
from rich.text import Text

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.dataset.connectors import connectors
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
    PartitionOption,
    QueryOption,
    RefOption,
    SchemaOption,
    SqliteOption,
    TableOption,
    WarehouseOption,
    source_of,
)
from accel_dask.cli.options import ConfigOption, JsonOption, parse_dataset_id
from accel_dask.cli.terminal import console, examples, print_json
from accel_dask.client.connection_file import find_current
from accel_dask.connectors.declaration import check_source
from accel_dask.errors import AccelError, ConfigError
from accel_dask.local.dask_security import connect_dask
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import TenantId

if TYPE_CHECKING:
    from accel_dask.connectors.connectivity import ConnectivityResult

sources = typer.Typer(help="List connectors and test connections to sources.", no_args_is_help=True)

_HERE: Final = "this machine"
_CONNECT_SECONDS: Final = 10
_HOSTS_SECONDS: Final = 30
"""How long to wait for hosts to connect, which takes a few seconds after `accel-dask up`."""


@sources.callback()
def _sources() -> None:
    """Group the `source` commands."""


sources.command("connectors")(connectors)


@sources.command(
    "test",
    epilog=examples(
        "accel-dask source test --parquet s3://lake/visits",
        "accel-dask source test --catalog-uri https://catalog.example.com --warehouse lake \\",
        "    --option catalog.credential_env=ACCEL_SOURCE_CATALOG",
        "accel-dask source test acme.orders",
    ),
)
def source_test(
    dataset: Annotated[
        str,
        typer.Argument(
            metavar="[DATASET]",
            help="Test the source of this existing dataset instead of using the options.",
        ),
    ] = "",
    table: TableOption = None,
    catalog_uri: CatalogOption = None,
    warehouse: WarehouseOption = None,
    ref: RefOption = None,
    parquet: Annotated[
        str | None,
        typer.Option(
            "--parquet", "--below", help="Directory, bucket or glob pattern of Parquet files."
        ),
    ] = None,
    csv: CsvOption = None,
    jsonl: JsonLinesOption = None,
    sqlite: SqliteOption = None,
    duckdb: DuckDbOption = None,
    delta: DeltaOption = None,
    engine: EngineOption = None,
    query: QueryOption = None,
    partition_by: PartitionOption = None,
    schema: SchemaOption = None,
    connector: ConnectorOption = None,
    location: LocationOption = None,
    option: FurtherOption = None,
    as_json: JsonOption = False,
    config: ConfigOption = None,
) -> None:
    """Test the connection to a source, step by step.

    The test runs on this machine. If a cluster is running, the test also runs on the master and the
    hosts, because they can have different environments and credentials. Exits with code 1 if any
    step fails.
    """
    if dataset:
        with connection.cluster_store(config) as store:
            declared = admin.find_dataset(read_view(store), parse_dataset_id(dataset))
    else:
        spec = source_of(
            connector=connector,
            location=location,
            table=table,
            catalog_uri=catalog_uri,
            warehouse=warehouse,
            ref=ref,
            parquet=parquet,
            delta=delta,
            csv=csv,
            jsonl=jsonl,
            sqlite=sqlite,
            duckdb=duckdb,
            engine=engine,
            query=query,
            partition_by=partition_by,
            schema=schema,
            option=option,
            needs_table=False,
        )
        declared = Dataset(tenant=TenantId("source"), name="test", source=spec)
        check_source(declared)
    with console.status("Inspecting the source"):
        found = dict(_test_everywhere(declared, config))
    is_ok = all(result.is_ok for result in found.values())
    if as_json:
        print_json({"is_ok": is_ok, "places": [_to_json(*place) for place in found.items()]})
    else:
        _show(found, has_cluster=_has_cluster(config))
    if not is_ok:
        raise typer.Exit(1)


def _has_cluster(config: Path | None) -> bool:
    return connection.settings_file(config) is not None or find_current() is not None


def _test_everywhere(
    dataset: Dataset, config: Path | None
) -> Iterator[tuple[str, ConnectivityResult]]:
    """Test the connection to the source from this machine, the master and the hosts.

    Yield the name of each location with its test result. Hosts with identical results are reported
    together.
    """
    from accel_dask.connectors.connectivity import (
        ConnectivityResult,
        check_connectivity,
        check_connectivity_async,
    )
    from accel_dask.connectors.probe import Step

    here = check_connectivity(dataset)
    yield _HERE, here
    if not _has_cluster(config):
        return
    settings = connection.cluster_settings(config)
    try:
        with connection.cluster_store(config) as store:
            view = read_view(store)
        leader = view.leader
        if leader is None:
            raise ConfigError(
                "The cluster has no leading master. Run `accel-dask status` for details."
            )
        with connect_dask(
            leader.address, settings.dask, set_as_default=False, timeout=_CONNECT_SECONDS
        ) as client:
            master: ConnectivityResult = client.run_on_scheduler(check_connectivity_async, dataset)
            yield "the cluster's master", master
            file = master.file or here.file
            if file is not None:  # Hosts only ever read data files.
                with suppress(TimeoutError):
                    client.wait_for_workers(len(view.workers), timeout=_HOSTS_SECONDS)
                workers = client.scheduler_info()["workers"]
                if not workers:
                    raise ConfigError(
                        "No host is connected to the master. Run `accel-dask status` for details."
                    )
                hosts = client.run(
                    check_connectivity_async, dataset, file, nanny=True, workers=list(workers)
                )
                yield from _grouped({workers[at]["name"]: r for at, r in hosts.items()})
    except (AccelError, OSError) as error:
        failed = Step(what="connection", told=f"cannot run the test there: {error}", is_ok=False)
        yield "the cluster", ConnectivityResult(steps=(failed,))


def _grouped(hosts: dict[str, ConnectivityResult]) -> Iterator[tuple[str, ConnectivityResult]]:
    for result in dict.fromkeys(hosts.values()):
        names = sorted(name for name, found in hosts.items() if found == result)
        yield f"host{'s' if len(names) > 1 else ''} {', '.join(names)}", result


def _to_json(place: str, result: ConnectivityResult) -> dict[str, Any]:
    return {"place": place, "steps": [asdict(step) for step in result.steps]}


def _show(found: dict[str, ConnectivityResult], *, has_cluster: bool) -> None:
    width = max(len(step.what) for result in found.values() for step in result.steps)
    for place, result in found.items():
        console.print(place, style="bold")
        for step in result.steps:
            mark = ("ok    ", "green") if step.is_ok else ("failed", "bold red")
            console.print(Text.assemble("  ", mark, f"  {step.what:{width}}  {step.told}"))
    if not has_cluster:
        console.print("No cluster is running, so access from the master and hosts was not tested.")
        return
    remote = [result for place, result in found.items() if place != _HERE]
    if found[_HERE].is_ok and not _all_ok(remote):
        console.print(
            "The cluster only has the environment variables that it was started with. To pass "
            "it new ones, run `accel-dask down` and then `accel-dask up`."
        )
    elif _all_ok(remote) and not found[_HERE].is_ok:
        console.print(
            "The cluster can reach the source, but this machine cannot. Create the dataset "
            "with --no-check."
        )


def _all_ok(places: Iterable[ConnectivityResult]) -> bool:
    return all(result.is_ok for result in places)
