"""The command `dataset fallback`."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

import typer

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption, DatasetArgument, parse_dataset_id, parse_key_value
from accel_dask.cli.terminal import console
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec


def fallback(
    dataset: DatasetArgument,
    engine: Annotated[
        str | None, typer.Option(help="flightsql, mysql or postgresql (default: as it is).")
    ] = None,
    policy: Annotated[
        FallbackPolicy | None,
        typer.Option(help="For which reasons it is asked (default: as it is, first on_error)."),
    ] = None,
    option: Annotated[
        list[str] | None,
        typer.Option(
            help="KEY=VALUE: uri, user, password_env, dialect, table, time_travel, ...; KEY= takes "
            "one away."
        ),
    ] = None,
    off: Annotated[bool, typer.Option("--off", help="No engine any more.")] = False,
    config: ConfigOption = None,
) -> None:
    """Put an OLAP engine behind a dataset, for what memory does not answer, or change how. At once.

    What is not named stays as it is. Another --engine begins anew.
    """
    dataset_id = parse_dataset_id(dataset)
    options = dict(parse_key_value(text) for text in option or [])
    if off == bool(engine or policy or options):
        raise ConfigError("name an --engine, or what to change of it, or say --off")

    def decide(dataset: Dataset) -> Dataset:
        if off:
            return replace(dataset, fallback=None)
        was = dataset.fallback
        if was is None or engine not in {None, was.engine}:
            if engine is None:
                raise ConfigError(f"{dataset_id} has no fallback engine yet; name an --engine")
            was = FallbackSpec(engine=engine)
        merged = {key: text for key, text in (dict(was.options) | options).items() if text}
        spec = replace(was, policy=policy or was.policy, options=tuple(sorted(merged.items())))
        return replace(dataset, fallback=spec)

    with connection.cluster_store(config) as store:
        spec = admin.change_dataset(store, dataset_id, decide).fallback
    message = f"{spec.engine}, {spec.policy}" if spec else "no fallback"
    console.print(f"dataset {dataset_id}: {message}")
