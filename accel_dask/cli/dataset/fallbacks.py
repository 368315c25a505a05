"""The `dataset fallback` command."""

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
        str | None,
        typer.Option(
            help="Protocol of the fallback engine: flightsql, mysql, postgresql or trino."
        ),
    ] = None,
    policy: Annotated[
        FallbackPolicy | None,
        typer.Option(help="When to use the fallback engine. Default for a new fallback: on_error."),
    ] = None,
    option: Annotated[
        list[str] | None,
        typer.Option(
            help="Fallback option as KEY=VALUE, such as uri, user, password_env, dialect, "
            "table or time_travel. KEY= removes the option. Can be repeated."
        ),
    ] = None,
    off: Annotated[bool, typer.Option("--off", help="Remove the fallback engine.")] = False,
    config: ConfigOption = None,
) -> None:
    """Set, change or remove a dataset's fallback engine.

    A fallback engine is another database with the same data. It runs the queries that cannot be
    served from memory. Changes take effect immediately. Omitted options keep their values. Changing
    --engine resets all options.
    """
    dataset_id = parse_dataset_id(dataset)
    options = dict(parse_key_value(text) for text in option or [])
    if off == bool(engine or policy or options):
        raise ConfigError(
            "To set a fallback engine, pass --engine, --policy or --option. To remove the "
            "fallback engine, pass --off without any of those options."
        )

    def decide(dataset: Dataset) -> Dataset:
        if off:
            return replace(dataset, fallback=None)
        previous = dataset.fallback
        if previous is None or engine not in {None, previous.engine}:
            if engine is None:
                raise ConfigError(
                    f"Dataset {dataset_id} has no fallback engine. Specify one with --engine."
                )
            previous = FallbackSpec(engine=engine)
        merged = {key: text for key, text in (dict(previous.options) | options).items() if text}
        spec = replace(
            previous, policy=policy or previous.policy, options=tuple(sorted(merged.items()))
        )
        return replace(dataset, fallback=spec)

    with connection.cluster_store(config) as store:
        spec = admin.change_dataset(store, dataset_id, decide).fallback
    message = (
        f"fallback engine {spec.engine}, policy {spec.policy}" if spec else "no fallback engine"
    )
    console.print(f"Dataset {dataset_id}: {message}")
