"""Helpers that connectors use to select which source columns a dataset loads."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from accel_dask.errors import SchemaUnsupported
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import did_you_mean, folded

NAMELESS: Final = "has no name, so SQL cannot refer to it; give it a name"
"""The reason for rejecting a column that has an empty name."""


def select_columns(
    dataset: Dataset, available: Sequence[str], refused: Mapping[str, str], source: str
) -> tuple[str, ...]:
    """Return the names of the columns to load.

    If the dataset lists columns, those are loaded. Otherwise all supported columns are loaded.

    Args:
        refused: The source's unsupported columns, each with the reason.

    Raises:
        SchemaUnsupported: If a column is missing or unsupported, or two names differ only in case.
    """
    for name in dataset.columns:
        if name in refused:
            raise SchemaUnsupported(
                f"{dataset.dataset_id}: {source}: Column {name!r} {refused[name]}. "
                f"Remove this column from --columns.{_some_supported(available)}"
            )
        if name not in available:
            hint = did_you_mean(name, available) or f". Available columns: {', '.join(available)}."
            raise SchemaUnsupported(f"{dataset.dataset_id}: {source} has no column {name!r}{hint}")
    selected = dataset.columns or tuple(available)
    if not selected:
        reasons = "".join(f" {notice}" for notice in left_out_notices(dataset, refused))
        raise SchemaUnsupported(
            f"{dataset.dataset_id}: {source} has no supported columns.{reasons}"
        )
    duplicates = [
        name for name, count in Counter(folded(name) for name in selected).items() if count > 1
    ]
    if duplicates:
        raise SchemaUnsupported(
            f"{dataset.dataset_id}: {source} has several columns named {duplicates[0]!r} "
            "that differ only in case. SQL cannot distinguish them. Select one with --columns."
        )
    return selected


def left_out_notices(dataset: Dataset, refused: Mapping[str, str]) -> tuple[str, ...]:
    """Return a notice for each unsupported column that is omitted.

    There are no notices if the dataset lists its columns explicitly.
    """
    if dataset.columns:
        return ()
    return tuple(f"Column {name!r} is omitted because it {why}." for name, why in refused.items())


def left_out_by_default(dataset: Dataset, caveats: Mapping[str, str]) -> Mapping[str, str]:
    """Return the columns that are omitted by default, each with the reason.

    A column in `caveats` is loaded only if the dataset lists it explicitly.

    Args:
        caveats: The columns that would behave differently in accel-dask than in the source, such as
            strings with a collation. Each column maps to a description of the difference.
    """
    return {
        name: f"{caveat}. To serve the stored values, list the column in --columns"
        for name, caveat in caveats.items()
        if name not in dataset.columns
    }


def stored_value_notices(columns: Sequence[Column], caveats: Mapping[str, str]) -> tuple[str, ...]:
    """Return a notice for each column that behaves differently in accel-dask than in its source."""
    notices = [
        f"Column {column.name!r} is served as stored: it {caveats[column.name]}."
        for column in columns
        if column.name in caveats
    ]
    if padded := ", ".join(repr(column.name) for column in columns if column.is_padded):
        notices.append(f"Trailing spaces are removed from the char(n) columns {padded}.")
    return tuple(notices)


def _some_supported(available: Sequence[str]) -> str:
    return f" Supported columns include {', '.join(available[:5])}." if available else ""
