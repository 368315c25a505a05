"""The command `dataset rollup`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.dataset.sources import CheckOption, look_at_source
from accel_dask.cli.options import ConfigOption, DatasetArgument, parse_dataset_id
from accel_dask.cli.terminal import console
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.rollup import describe_rollup, parse_rollup, read_rollups


def rollup(
    dataset: DatasetArgument,
    declared: Annotated[
        list[str] | None, typer.Argument(help='"NAME: DIMENSIONS; MEASURES", one or more.')
    ] = None,
    drop: Annotated[list[str] | None, typer.Option(help="Name of one to drop.")] = None,
    file: Annotated[Path | None, typer.Option(help="TOML with [[rollup]] tables.")] = None,
    check: CheckOption = True,
    config: ConfigOption = None,
) -> None:
    """Add rollups to a dataset, change or drop them. The next `publish` builds them.

    Dimensions are columns or date_trunc('day', column); measures are count(*), or count, sum, min,
    max or avg of a column: "daily: date_trunc('day', ts), carrier; count(*), sum(delay)".
    """
    dataset_id = parse_dataset_id(dataset)
    add = [
        *map(parse_rollup, declared or []),
        *(read_rollups(file.read_text(encoding="utf-8")) if file else ()),
    ]
    if not add and not drop:
        raise ConfigError("name a rollup to add or to --drop; see --help")
    with connection.cluster_store(config) as store:
        known = read_view(store).dataset(dataset_id)
        if check and add and known is not None:
            look_at_source(admin.with_rollups(known, add, drop or []))
        changed = admin.change_rollups(store, dataset_id, add, drop or [])
    for one in changed.rollups:
        console.print(describe_rollup(one))
    console.print(f"now: accel-dask publish {dataset_id}")
