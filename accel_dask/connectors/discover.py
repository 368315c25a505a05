"""What could be a dataset: the tables of a catalog, or those in the directories below a place."""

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
class Found:
    """A table that can be declared."""

    name: str
    """For the dataset: letters, digits and underscores."""
    label: str
    """What its source calls it."""
    source: SourceSpec
    files: int | None = None
    size_bytes: int | None = None
    """Of its Parquet files; None: its catalog was not asked."""


def discover(
    dataset: Dataset, skipped: Callable[[str], None] = lambda _: None
) -> tuple[Found, ...]:
    """All tables where the source of `dataset` is, sorted by their labels. Its name counts for
    messages alone.

    Args:
        skipped: called with the reason for each directory that cannot be declared.

    Raises:
        ConfigError, SourceUnavailable: the catalog, directory or bucket cannot be looked at.
    """
    connector = connector_of(dataset)
    with connector.reporting_missing_packages(dataset):
        tables = list(connector.discover(dataset, skipped))
    names = _names([table.label for table in tables])
    return tuple(
        Found(
            name=name,
            label=table.label,
            source=table.source,
            files=table.files,
            size_bytes=table.size_bytes,
        )
        for name, table in zip(names, tables, strict=True)
    )


def _names(labels: Sequence[str]) -> list[str]:
    """Names for datasets: the last part of each label, or all of it where others end alike."""
    last = [_identifier(re.split(r"[./]", label)[-1]) for label in labels]
    counts = Counter(last)
    return [
        short if counts[short] == 1 else _identifier(label)
        for short, label in zip(last, labels, strict=True)
    ]


def _identifier(text: str) -> str:
    name = _NOT_IN_NAMES.sub("_", text).strip("_").lower() or "table"
    return name if name[0].isalpha() else f"t_{name}"


def pick(found: Sequence[Found], wanted: Iterable[str]) -> tuple[Found, ...]:
    """Those that are `wanted`, by name or label.

    Raises:
        ConfigError: one is not there.
    """
    picked = []
    for text in wanted:
        match = next((one for one in found if text in {one.name, one.label}), None)
        if match is None:
            raise ConfigError(
                f"there is no table {text!r}; there are {', '.join(one.label for one in found)}"
            )
        picked.append(match)
    return tuple(picked)
