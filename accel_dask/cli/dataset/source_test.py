"""The command `source test`."""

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
    DeltaOption,
    EngineOption,
    FurtherOption,
    LocationOption,
    PartitionOption,
    QueryOption,
    RefOption,
    SchemaOption,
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

sources = typer.Typer(help="Sources of datasets, before there are any.", no_args_is_help=True)

_HERE: Final = "this machine"
_CONNECT_SECONDS: Final = 10
_HOSTS_SECONDS: Final = 30
"""Hosts are there some seconds after `up`, on a busy machine some more."""


@sources.callback()
def _sources() -> None:
    """Sources of datasets, before there are any."""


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
        typer.Argument(metavar="[DATASET]", help="One that is declared, in place of the options."),
    ] = "",
    table: TableOption = None,
    catalog_uri: CatalogOption = None,
    warehouse: WarehouseOption = None,
    ref: RefOption = None,
    parquet: Annotated[
        str | None,
        typer.Option("--parquet", "--below", help="Directory, bucket or pattern of Parquet files."),
    ] = None,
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
    """Say how far a source can be reached, step by step: from this machine, and from the cluster's
    master and hosts if it runs, whose environment is another one.

    Exit code 0: everything was reached, 1: something was not.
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
            engine=engine,
            query=query,
            partition_by=partition_by,
            schema=schema,
            option=option,
            needs_table=False,
        )
        declared = Dataset(tenant=TenantId("source"), name="test", source=spec)
        check_source(declared)
    with console.status("looking at the source"):
        found = dict(_reach_all(declared, config))
    is_ok = all(reached.is_ok for reached in found.values())
    if as_json:
        print_json({"is_ok": is_ok, "places": [_plain(*place) for place in found.items()]})
    else:
        _show(found, has_cluster=_has_cluster(config))
    if not is_ok:
        raise typer.Exit(1)


def _has_cluster(config: Path | None) -> bool:
    return connection.settings_file(config) is not None or find_current() is not None


def _reach_all(dataset: Dataset, config: Path | None) -> Iterator[tuple[str, ConnectivityResult]]:
    """How far each process gets, by its place. Those of hosts that get equally far are one."""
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
            raise ConfigError("the cluster has no leading master; see `accel-dask status`")
        with connect_dask(
            leader.address, settings.dask, set_as_default=False, timeout=_CONNECT_SECONDS
        ) as client:
            master: ConnectivityResult = client.run_on_scheduler(check_connectivity_async, dataset)
            yield "the cluster's master", master
            file = master.file or here.file
            if file is not None:  # all that hosts read
                with suppress(TimeoutError):
                    client.wait_for_workers(len(view.workers), timeout=_HOSTS_SECONDS)
                workers = client.scheduler_info()["workers"]
                if not workers:
                    raise ConfigError("no host is connected to its master; see `accel-dask status`")
                hosts = client.run(
                    check_connectivity_async, dataset, file, nanny=True, workers=list(workers)
                )
                yield from _grouped({workers[at]["name"]: r for at, r in hosts.items()})
    except (AccelError, OSError) as error:
        failed = Step(what="connection", told=f"it cannot be asked: {error}", is_ok=False)
        yield "the cluster", ConnectivityResult(steps=(failed,))


def _grouped(hosts: dict[str, ConnectivityResult]) -> Iterator[tuple[str, ConnectivityResult]]:
    for reached in dict.fromkeys(hosts.values()):
        names = sorted(name for name, found in hosts.items() if found == reached)
        yield f"host{'s' if len(names) > 1 else ''} {', '.join(names)}", reached


def _plain(place: str, reached: ConnectivityResult) -> dict[str, Any]:
    return {"place": place, "steps": [asdict(step) for step in reached.steps]}


def _show(found: dict[str, ConnectivityResult], *, has_cluster: bool) -> None:
    width = max(len(step.what) for reached in found.values() for step in reached.steps)
    for place, reached in found.items():
        console.print(place, style="bold")
        for step in reached.steps:
            mark = ("ok    ", "green") if step.is_ok else ("failed", "bold red")
            console.print(Text.assemble("  ", mark, f"  {step.what:{width}}  {step.told}"))
    if not has_cluster:
        console.print("no cluster runs here: whether its machines reach it is not known")
        return
    there = [reached for place, reached in found.items() if place != _HERE]
    if found[_HERE].is_ok and not _all_ok(there):
        console.print(
            "The cluster has the environment that it was started with. What is exported since, it "
            "gets by: accel-dask down, then up"
        )
    elif _all_ok(there) and not found[_HERE].is_ok:
        console.print("The cluster can load it. Declare it with --no-check: this machine cannot")


def _all_ok(places: Iterable[ConnectivityResult]) -> bool:
    return all(reached.is_ok for reached in places)
