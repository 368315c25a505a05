"""What could be a dataset: the tables of a catalog, or those in the directories below a place."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import PurePath
from typing import TYPE_CHECKING

from accel_dask.connectors.secret_options import with_secrets
from accel_dask.errors import ConfigError, LoadError
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.object_stores.options import is_remote

if TYPE_CHECKING:
    from accel_dask.connectors.parquet.listing import ListedFile
    from accel_dask.connectors.parquet.locations import Place
    from accel_dask.connectors.parquet.table_formats import Table

_NOT_IN_NAMES = re.compile(r"[^A-Za-z0-9]+")

_Table = tuple[str, SourceSpec, int | None, int | None]
"""What its source calls it, the source, and its files' number and bytes."""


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
    if dataset.source.connector == "iceberg":
        from accel_dask.connectors.iceberg.catalog import table_names

        tables: list[_Table] = [
            (name, dataset.source.with_options(table=name), None, None)
            for name in table_names(with_secrets(dataset))
        ]
    elif dataset.source.is_engine:
        from accel_dask.connectors.database.list_tables import list_tables

        tables = [
            (name, dataset.source.with_options(table=name), None, None)
            for name in list_tables(with_secrets(dataset))
        ]
    else:
        tables = list(_directories(dataset, skipped))
    names = _names([label for label, *_ in tables])
    return tuple(
        Found(name=name, label=label, source=source, files=files, size_bytes=size)
        for name, (label, source, files, size) in zip(names, tables, strict=True)
    )


def _directories(dataset: Dataset, skipped: Callable[[str], None]) -> Iterable[_Table]:
    """Yield tables and directories of Parquet files; `month=7` belongs to the directory above."""
    from accel_dask.connectors.parquet.locations import place_of
    from accel_dask.connectors.parquet.table_formats import Format, find_tables

    path = (dataset.source.option("path") or "").rstrip("/")
    place = place_of(path, dict(with_secrets(dataset).source.options))
    base = place.real_directory if is_remote(path) else str(place.root)
    listing = place.list()
    tables = find_tables(place, listing)
    groups: dict[str, list[ListedFile]] = {}
    for file in listing.files:
        table = tables.get(file.path)
        above = PurePath(file.path).relative_to(place.root).parts[:-1]
        directory = "/".join((base, *takewhile(lambda part: "=" not in part, above)))
        groups.setdefault(
            table.directory if table and table.has_metadata else directory, []
        ).append(file)
    for directory, files in sorted(groups.items(), key=lambda group: group[0].split("/")):
        table = next((tables[file.path] for file in files if file.path in tables), None)
        table = table or _table_by_footer(place, files[0], directory)
        source = dataset.source.with_options(path=directory)
        if table and table.format is Format.DELTA and table.has_metadata:
            source = replace(source, connector="delta")
        elif table and table.format is Format.ICEBERG and table.has_metadata:
            source = SourceSpec(connector="iceberg", options=_metadata_at(source, directory))
        elif table and table.format is not Format.SPARK_SINK:
            skipped(table.refusal)
            continue
        is_below = PurePath(directory).is_relative_to(place.root)
        parts = PurePath(directory).relative_to(place.root).parts if is_below else ()
        label = "/".join(parts) or PurePath(directory).name
        yield label, source, len(files), sum(file.size_bytes for file in files)


def _table_by_footer(place: Place, file: ListedFile, directory: str) -> Table | None:
    import duckdb

    from accel_dask.connectors.parquet.files import read_facts
    from accel_dask.connectors.parquet.table_formats import table_by_footer

    try:
        return table_by_footer(file.path, read_facts([file], place, directory)[file.path])
    except (duckdb.Error, LoadError):  # reported when the directory is declared
        return None


def _metadata_at(source: SourceSpec, table: str) -> tuple[tuple[str, str], ...]:
    options = {name: value for name, value in source.options if name != "path"}
    return tuple(sorted((options | {"metadata_location": table}).items()))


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
