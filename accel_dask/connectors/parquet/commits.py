"""Reads the commit records that Spark and Databricks write next to plain Parquet files.

Spark reads only the files that these records list. If all files are committed, the directory can be
read as plain Parquet. Otherwise it cannot, because the result would include rows from uncommitted
files, which Spark ignores.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Final
from urllib.parse import unquote

from accel_dask.connectors.parquet.listing import Listing
from accel_dask.connectors.parquet.locations import Place
from accel_dask.connectors.parquet.table_formats import Format, Table
from accel_dask.errors import NotAcceleratable

_STAGING: Final = re.compile(r"/(_temporary|\.spark-staging-[^/]*|\.hive-staging[^/]*)/")
_BATCH: Final = re.compile(r".*/_spark_metadata/(\d+)(\.compact)?")
_DATABRICKS_MARKER: Final = re.compile(r"(.*)/_(started|committed)_(\d+)")
_TRANSACTION: Final = re.compile(r"-tid-(\d+)-")
_REQUESTS: Final = 16


def uncommitted_files(
    place: Place, listing: Listing, tables: Mapping[str, Table]
) -> Iterator[tuple[str, str]]:
    """Yield each listed file that Spark would not read, with the reason.

    Args:
        tables: The result of `find_tables`.

    Raises:
        NotAcceleratable: If a commit record cannot be parsed.
    """
    sinks = {table for table in tables.values() if table.format is Format.SPARK_SINK}
    logs = {sink: _sink_files(place, sink.directory) for sink in sinks}
    for file in listing.files:
        if staging := _STAGING.search(file.path):
            yield file.path, f"is in the staging directory {staging[1]} of an unfinished job"
        sink = tables.get(file.path)
        if sink in logs and file.path.rpartition("/")[2] not in logs[sink]:
            yield file.path, f"is not listed in the streaming log {sink.directory}/_spark_metadata"
    yield from _uncommitted_by_databricks(place, listing)


def _sink_files(place: Place, directory: str) -> frozenset[str]:
    """Return the names of the files that a Spark streaming sink has committed.

    The names have no directory part. They are still unique, because each contains a UUID.
    """
    paths = place.sample(f"{directory}/_spark_metadata", limit=None)
    batches = [match for match in map(_BATCH.fullmatch, paths) if match]
    compacted = max((int(batch[1]) for batch in batches if batch[2]), default=0)
    names: set[str] = set()
    for path, content in _read(place, (b[0] for b in batches if int(b[1]) >= compacted)):
        try:
            entries = map(json.loads, content.splitlines()[1:])  # the first line is the version
            names.update(unquote(e["path"]).rpartition("/")[2] for e in entries)
        except (ValueError, TypeError, KeyError) as error:
            raise _unreadable(path) from error
    return frozenset(names)


def _uncommitted_by_databricks(place: Place, listing: Listing) -> Iterator[tuple[str, str]]:
    """Yield the files that Databricks would not read, each with the reason.

    Databricks skips uncommitted files and replaced files. The `_started_<id>` and `_committed_<id>`
    files in each directory identify them.
    """
    markers = map(_DATABRICKS_MARKER.fullmatch, (*listing.others, *listing.empty))
    found = {marker[0]: marker for marker in markers if marker}
    added: dict[str, frozenset[str]] = {}
    removed: dict[str, str] = {}
    for path, content in _read(place, (p for p, m in found.items() if m[2] == "committed")):
        try:
            commit = json.loads(content)
            added[path] = frozenset(commit["added"])
            removed |= {f"{found[path][1]}/{name}": path for name in commit.get("removed", ())}
        except (ValueError, TypeError, KeyError) as error:
            raise _unreadable(path) from error
    for file in listing.files if found else ():
        directory, _, name = file.path.rpartition("/")
        if file.path in removed:
            yield file.path, f"was replaced by the Databricks commit {removed[file.path]}"
        elif transaction := _TRANSACTION.search(name):
            started = f"{directory}/_started_{transaction[1]}"
            committed = f"{directory}/_committed_{transaction[1]}"
            if committed in added and name not in added[committed]:
                yield file.path, f"is not listed in the Databricks commit {committed}"
            elif committed not in added and started in found:
                yield file.path, f"belongs to the uncommitted Databricks write {started}"


def _read(place: Place, paths: Iterable[str]) -> Iterator[tuple[str, bytes]]:
    wanted = tuple(paths)
    with ThreadPoolExecutor(_REQUESTS) as pool:
        yield from zip(wanted, pool.map(place.read, wanted), strict=True)


def _unreadable(path: str) -> NotAcceleratable:
    return NotAcceleratable(
        f"Cannot parse the commit record {path}, which lists the committed files. Publish again "
        "when the writer has finished."
    )
