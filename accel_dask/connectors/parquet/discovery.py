"""Searches a directory tree for tables."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import takewhile
from pathlib import PurePath

import duckdb

from accel_dask.connectors.connector import SourceTable
from accel_dask.connectors.parquet.files import read_facts
from accel_dask.connectors.parquet.listing import ListedFile
from accel_dask.connectors.parquet.locations import Place, place_of
from accel_dask.connectors.parquet.table_formats import Format, Table, find_tables, table_by_footer
from accel_dask.connectors.registry import working_connectors
from accel_dask.connectors.secret_options import with_secrets
from accel_dask.errors import LoadError
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.object_stores.options import is_remote


def tables_below(dataset: Dataset, on_skip: Callable[[str], None]) -> Iterator[SourceTable]:
    """Yield the tables under the dataset's path. Each directory of Parquet files counts as a table.

    A partition directory such as `month=7` is treated as part of its parent directory.
    """
    path = (dataset.source.option("path") or "").rstrip("/")
    place = place_of(path, dict(with_secrets(dataset).source.options))
    base = place.real_directory if is_remote(path) else str(place.root)
    listing = place.list()
    tables = find_tables(place, listing)
    groups: dict[str, list[ListedFile]] = {}
    for file in listing.files:
        table = tables.get(file.path)
        parents = PurePath(file.path).relative_to(place.root).parts[:-1]
        directory = "/".join((base, *takewhile(lambda part: "=" not in part, parents)))
        groups.setdefault(
            table.directory if table and table.has_metadata else directory, []
        ).append(file)
    for directory, files in sorted(groups.items(), key=lambda group: group[0].split("/")):
        table = next((tables[file.path] for file in files if file.path in tables), None)
        table = table or _table_by_footer(place, files[0], directory)
        source = dataset.source.with_options(path=directory)
        if table and table.format is not Format.SPARK_SINK:
            claimed = _claim(table, source) if table.has_metadata else None
            if claimed is None:
                on_skip(table.refusal)
                continue
            source = claimed
        is_below = PurePath(directory).is_relative_to(place.root)
        parts = PurePath(directory).relative_to(place.root).parts if is_below else ()
        yield SourceTable(
            label="/".join(parts) or PurePath(directory).name,
            source=source,
            files=len(files),
            size_bytes=sum(file.size_bytes for file in files),
        )


def _claim(table: Table, source: SourceSpec) -> SourceSpec | None:
    """Return a copy of `source` that uses the connector for the table's format.

    Return None if no installed connector supports the format.
    """
    inherited = dict(source.options)
    directory = inherited.pop("path")
    for connector in working_connectors():
        options = connector.claim_directory(table.format.name.lower(), directory)
        if options is not None:
            return SourceSpec(connector=connector.name).with_options(**{**inherited, **options})
    return None


def _table_by_footer(place: Place, file: ListedFile, directory: str) -> Table | None:
    try:
        return table_by_footer(file.path, read_facts([file], place, directory)[file.path])
    except duckdb.Error, LoadError:  # reported when the directory is declared
        return None
