"""Finds the tables in a catalog, database or directory, and proposes a dataset name for each."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from accel_dask.connectors.registry import connector_of
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import Dataset, SourceSpec

_NOT_IN_NAMES = re.compile(r"[^A-Za-z0-9]+")


@dataclass(frozen=True, slots=True, kw_only=True)
class DiscoveredTable:
    """A table that can be declared as a dataset."""

    name: str
    """The proposed dataset name, which consists of letters, digits and underscores."""
    label: str
    """The table's name at the source."""
    source: SourceSpec
    files: int | None = None
    size_bytes: int | None = None
    """The total size of the table's Parquet files, or None if unknown."""


def discover(
    dataset: Dataset, skipped: Callable[[str], None] = lambda _: None
) -> tuple[DiscoveredTable, ...]:
    """Return all tables at the location of `dataset`, sorted by label.

    The dataset's name is used only in error messages.

    Args:
        skipped: Called for each table that cannot become a dataset. Its argument is the reason.

    Raises:
        ConfigError, SourceUnavailable: If the location cannot be listed.
    """
    connector = connector_of(dataset)
    with connector.reporting_missing_packages(dataset):
        tables = list(connector.discover(dataset, skipped))
    names = _names([table.label for table in tables])
    return tuple(
        DiscoveredTable(
            name=name,
            label=table.label,
            source=table.source,
            files=table.files,
            size_bytes=table.size_bytes,
        )
        for name, table in zip(names, tables, strict=True)
    )


def _names(labels: Sequence[str]) -> list[str]:
    """Return a dataset name for each table label.

    The name is based on the last part of the label, such as `orders` for `sales.orders`. If several
    labels have the same last part, the whole label is used.
    """
    last = [identifier(re.split(r"[./]", label)[-1]) for label in labels]
    counts = Counter(last)
    return [
        short if counts[short] == 1 else identifier(label)
        for short, label in zip(last, labels, strict=True)
    ]


def identifier(text: str) -> str:
    """Return a valid dataset name that resembles `text`."""
    name = _NOT_IN_NAMES.sub("_", text).strip("_").lower() or "table"
    return name if name[0].isalpha() else f"t_{name}"


def pick(found: Sequence[DiscoveredTable], wanted: Iterable[str]) -> tuple[DiscoveredTable, ...]:
    """Return the tables in `found` that `wanted` lists by name or by label.

    Raises:
        ConfigError: If a requested table was not found.
    """
    picked = []
    for text in wanted:
        match = next((one for one in found if text in {one.name, one.label}), None)
        if match is None:
            raise ConfigError(
                f"Table {text!r} was not found. Available tables: "
                f"{', '.join(one.label for one in found)}."
            )
        picked.append(match)
    return tuple(picked)
