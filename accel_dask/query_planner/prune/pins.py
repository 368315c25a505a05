"""Finds the shards that a dataset's `pin_where` condition keeps in memory (pinned shards).

A shard is pinned if any of its rows might satisfy the condition.
"""

from __future__ import annotations

from collections.abc import Sequence

import sqlglot
from sqlglot import exp
from sqlglot.errors import SqlglotError

from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.row_filter import unstable_part
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import EpochNumber, ShardId
from accel_dask.model.names import did_you_mean, folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.shards import prune_shards


def pin_condition(dataset: Dataset, columns: Sequence[Column]) -> exp.Expr:
    """Parse the dataset's `pin_where`. `columns` is empty if the columns are not known yet.

    Raises:
        ConfigError: If `pin_where` is invalid, or uses anything but the dataset's columns and
            constants.
    """
    text, subject = dataset.pin_where or "false", f"Dataset {dataset.dataset_id}: pin_where"
    example = "Use a condition such as day >= '2025-01-01', or true to pin all shards."
    try:
        condition = sqlglot.condition(text, dialect="duckdb")
    except (SqlglotError, RecursionError) as error:
        raise ConfigError(f"{subject} is not a valid condition: {text!r}. {example}") from error
    if (part := unstable_part(text)) is not None:
        raise ConfigError(
            f"{subject} contains {part}, but only columns and constants are allowed. {example}"
        )
    names = [column.name for column in columns]
    for named in condition.find_all(exp.Column):
        name = named.parts[0].name
        if names and folded(name) not in map(folded, names):
            raise ConfigError(
                f"{subject} refers to the unknown column {name!r}{did_you_mean(name, names) or '.'}"
            )
    return condition


def pinned_shards(
    dataset: Dataset, columns: tuple[Column, ...], shards: Sequence[ShardSummary]
) -> frozenset[ShardId]:
    """Return the `shards` in which some row might satisfy `pin_where`.

    Raises:
        ConfigError: See `pin_condition`.
    """
    if not dataset.pin_where:
        return frozenset()
    tree = sqlglot.select("1").from_("pinned").where(pin_condition(dataset, columns))
    route = DatasetRoute(
        dataset_id=dataset.dataset_id,
        epoch=EpochNumber(0),
        snapshot_id=None,
        columns=columns,
        shards=tuple(shards),
        executors=(),
    )
    (remaining,) = prune_shards(tree, [(next(tree.find_all(exp.Table)), route)])
    return frozenset(shards[index].shard_id for index in remaining.shards)
