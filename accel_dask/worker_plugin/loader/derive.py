"""Derive a shard from existing shard files on the host, without reading the source."""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from operator import xor

import duckdb

from accel_dask.errors import ValidationFailed
from accel_dask.model.datasets.load_plan import LoadTask, ShardManifest
from accel_dask.model.names import quoted, quoted_text
from accel_dask.worker_plugin.loader.shard_dir import ShardDir
from accel_dask.worker_plugin.loader.validate import Loaded, row_checksum


def rows_of_parts(connection: duckdb.DuckDBPyConnection, task: LoadTask, shards: ShardDir) -> str:
    """Attach the shards in `task.made_of`, and return a SELECT of all their rows."""
    for number, part in enumerate(task.made_of):
        file = quoted_text(str(shards.shard_file(part)))
        connection.execute(f"ATTACH {file} AS part_{number} (READ_ONLY)")
    selects = (f"SELECT * FROM part_{number}.main.data" for number in range(len(task.made_of)))
    return f"SELECT * FROM ({' UNION ALL '.join(selects)})"


def delete_ranges(connection: duckdb.DuckDBPyConnection, task: LoadTask) -> None:
    """Delete the rows in the value ranges `task.without` from a copied shard."""
    types = {column.name: column.type for column in task.columns}
    ranges = (
        f"{quoted(one.column)} BETWEEN CAST({quoted_text(one.lower)} AS {types[one.column]}) "
        f"AND CAST({quoted_text(one.upper)} AS {types[one.column]})"
        for one in task.without
    )
    connection.execute(f"DELETE FROM main.data WHERE {' OR '.join(ranges)}")


def check_merged(task: LoadTask, loaded: Loaded, parts: Sequence[ShardManifest]) -> None:
    """Raise `ValidationFailed` unless a merged shard has exactly the rows of its input shards."""
    xors, sums = zip(*(divmod(int(part.row_checksum, 16), 2**64) for part in parts), strict=True)
    expected = sum(part.rows for part in parts), row_checksum(reduce(xor, xors), sum(sums))
    found = loaded.rows, loaded.row_checksum
    if found != expected:
        raise ValidationFailed(
            f"The merged shard {task.shard_id} does not match its input shards. Expected row "
            f"count and checksum: {expected}. Found: {found}."
        )
