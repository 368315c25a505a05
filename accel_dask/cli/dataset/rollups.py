"""The `dataset rollup` command."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.dataset.sources import CheckOption, inspect_source
from accel_dask.cli.options import ConfigOption, DatasetArgument, parse_dataset_id
from accel_dask.cli.terminal import console
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.rollup import describe_rollup, parse_rollup, read_rollups


def rollup(
    dataset: DatasetArgument,
    declared: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[ROLLUP]...",
            help='Rollups to add or replace, each as "NAME: DIMENSIONS; MEASURES".',
        ),
    ] = None,
    drop: Annotated[
        list[str] | None, typer.Option(help="Name of a rollup to drop. Can be repeated.")
    ] = None,
    file: Annotated[
        Path | None, typer.Option(help="Read rollups from a TOML file with [[rollup]] tables.")
    ] = None,
    check: CheckOption = True,
    config: ConfigOption = None,
) -> None:
    """Add, replace or drop a dataset's rollups.

    A rollup is a precomputed aggregate. Matching queries use it automatically. The rollup is built
    in the background, without reloading the dataset.

    A dimension is a column or an expression such as date_trunc('day', column).
    A measure is count(*), or an aggregate of an expression, such as sum(price * (1 - discount)).
    """
    dataset_id = parse_dataset_id(dataset)
    add = [
        *map(parse_rollup, declared or []),
        *(read_rollups(file.read_text(encoding="utf-8")) if file else ()),
    ]
    if not add and not drop:
        raise ConfigError(
            "Specify a rollup to add, or one to remove with --drop. See --help for the syntax."
        )
    with connection.cluster_store(config) as store:
        existing = read_view(store).dataset(dataset_id)
        if check and add and existing is not None:
            inspect_source(admin.with_rollups(existing, add, drop or []))
        changed = admin.change_rollups(store, dataset_id, add, drop or [])
    for one in changed.rollups:
        console.print(describe_rollup(one))
    console.print("The change takes effect in the background. No publish is needed.")
