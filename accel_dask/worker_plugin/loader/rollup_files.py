"""Build the rollup files of one shard. Each file contains one rollup table."""

from __future__ import annotations

import os
import shutil
import time
from dataclasses import replace
from pathlib import Path
from typing import Final

import duckdb

from accel_dask.errors import AccelError, NotAcceleratable, QuotaExceeded, ShardDamaged
from accel_dask.model.datasets.load_plan import (
    SHARD_FORMAT,
    LoadOrder,
    RollupOrder,
    ShardManifest,
    no_room_for_rollup,
)
from accel_dask.model.datasets.rollup import RollupTable, duplicate_keys, rollup_table
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.names import quoted, quoted_text
from accel_dask.model.serving.ticket import shard_database
from accel_dask.object_stores.objects import ProgressCallback
from accel_dask.system.ownership import make_own_directory
from accel_dask.worker_plugin.loader.build_rollups import (
    build_joined_rollup,
    check_rollup,
    dictionary_file,
    inputs_of,
)
from accel_dask.worker_plugin.loader.build_shard import (
    SMALL_BLOCK_BYTES,
    build,
    new_database,
    unlink_database,
)
from accel_dask.worker_plugin.loader.fetch import fetch
from accel_dask.worker_plugin.loader.result import LoaderError, RollupOutcome
from accel_dask.worker_plugin.loader.shard_dir import ShardDir, file_digest
from accel_dask.worker_plugin.loader.validate import distinct_values

_UNLIMITED_BYTES: Final = 2**62
_BLOCK_BYTES: Final = 128 * 1024
"""The smallest block size with which DuckDB bit-packs sums, which have 16 bytes."""
_FEW_VALUES: Final = 20_000
"""Without compression, this many values are about as large as two blocks."""
_NO_MEMORY: Final = (
    "Building it exceeded the loader's memory limit. Raise [host] loader_memory_bytes."
)


def load_rollups(
    order: LoadOrder, on_progress: ProgressCallback | None = None
) -> tuple[RollupOutcome, ...]:
    """Build the files in `order.rollups`, and return the outcome for each of them.

    The rows come from the base shard's file. The rows of a cold shard are first loaded from the
    source into a temporary file in the spill directory.

    Raises:
        LoadError: If the base shard's rows cannot be read.
    """
    shards, task = ShardDir(Path(order.shard_dir)), order.task
    shards.create()
    spill = Path(order.spill_dir) / f"{task.shard_id}.{os.getpid()}.spill"
    try:
        make_own_directory(spill)
        base = shards.shard_file(task.shard_id)
        if not order.is_resident:
            base = spill / "base.duckdb"
            _load_base(order, base, spill, on_progress)
        elif not base.exists():
            raise ShardDamaged(f"The file of shard {task.shard_id} is missing.")
        outcomes, room = [], order.max_file_bytes
        for wanted in order.rollups:
            outcome = _outcome(replace(order, max_file_bytes=room), wanted, base, spill)
            room -= outcome.ok.file_bytes if outcome.ok else 0
            outcomes.append(outcome)
        return tuple(outcomes)
    finally:
        shutil.rmtree(spill, ignore_errors=True)


def _load_base(
    order: LoadOrder, file: Path, spill: Path, on_progress: ProgressCallback | None
) -> None:
    unsorted = replace(order, task=replace(order.task, sort_by=()), max_file_bytes=_UNLIMITED_BYTES)
    try:
        build(unsorted, file, spill, fetch(order, spill / "objects", on_progress))
    # The exceeded limit is not the tenant's quota, so report a different error.
    except QuotaExceeded as error:
        raise NotAcceleratable(str(error)) from error


def _outcome(order: LoadOrder, wanted: RollupOrder, base: Path, spill: Path) -> RollupOutcome:
    shards = ShardDir(Path(order.shard_dir))
    temporary = shards.temporary_file(order.task.shard_id, os.getpid())
    try:
        return RollupOutcome(
            ok=shards.publish(temporary, _build(order, wanted, base, temporary, spill))
        )
    except duckdb.OutOfMemoryException:
        return RollupOutcome(error=LoaderError(code=NotAcceleratable.code, message=_NO_MEMORY))
    except AccelError as error:
        message = str(error)
        if isinstance(error, QuotaExceeded):
            message = no_room_for_rollup(order)
        # Other messages may contain constants from users' queries.
        elif wanted.is_automatic and not duplicate_keys(wanted.rollup, message):
            message = f"It could not be built from {order}."
        return RollupOutcome(error=LoaderError(code=error.code, message=message))
    finally:
        unlink_database(temporary)


def _build(
    order: LoadOrder, wanted: RollupOrder, base: Path, file: Path, spill: Path
) -> ShardManifest:
    started, task = time.monotonic(), order.task
    table = rollup_table(DatasetId(order.tenant, order.dataset), wanted.rollup, task.columns)
    with new_database(order, file, spill, _BLOCK_BYTES) as database:
        shards = ShardDir(Path(order.shard_dir))
        stored = _attached_dictionaries(database, table, shards)
        files = {shard: shards.shard_file(shard) for shard in inputs_of(table, stored)}
        for shard, path in (files | {task.shard_id: base}).items():
            _attach(database, shard, path)
        build_joined_rollup(database, table, task.shard_id, stored)
        rows = check_rollup(database, task.shard_id, table)
        # Executors test every file that they attach by reading `data`.
        database.execute(f"CREATE OR REPLACE VIEW main.data AS FROM {quoted(table.table)}")
        dimensions = [column for _, column in table.dimensions]
        distinct = distinct_values(database, dimensions) if table.computed else ()
        database.execute("CHECKPOINT")
    if rows * len(table.columns) <= _FEW_VALUES and file.stat().st_size <= 8 * _BLOCK_BYTES:
        _use_small_blocks(order, file, spill)
    file_bytes = file.stat().st_size
    if file_bytes > order.max_file_bytes:
        raise QuotaExceeded(no_room_for_rollup(order))
    return ShardManifest(
        format_version=SHARD_FORMAT,
        shard_id=wanted.shard_id,
        rows=rows,
        file_bytes=file_bytes,
        file_digest=file_digest(file),
        row_checksum="",
        columns=table.columns,
        stats=(),
        distinct_values=distinct,
        load_ms=round((time.monotonic() - started) * 1000),
        peak_memory_bytes=0,
    )


def _attach(database: duckdb.DuckDBPyConnection, shard: ShardId, path: Path) -> None:
    if not path.exists():
        raise ShardDamaged(f"The file of shard {shard} is missing.")
    name = quoted(shard_database(shard))
    database.execute(f"ATTACH {quoted_text(str(path))} AS {name} (READ_ONLY)")


def _attached_dictionaries(
    database: duckdb.DuckDBPyConnection, table: RollupTable, shards: ShardDir
) -> ShardId | None:
    """Attach the rollup's `dictionary_file`, and return its ID if it has the dictionaries."""
    stored = dictionary_file(table)
    if stored is None or not shards.shard_file(stored).exists():
        return None
    _attach(database, stored, shards.shard_file(stored))
    # The file of a merged shard was built before that shard became the last one.
    tables = "FROM duckdb_tables() WHERE database_name = ? AND table_name <> ?"
    return (
        stored
        if database.execute(tables, [shard_database(stored), table.table]).fetchall()
        else None
    )


def _use_small_blocks(order: LoadOrder, file: Path, spill: Path) -> None:
    """Rewrite the database `file`, whose blocks are nearly empty."""
    original = shutil.move(file, spill / "rollup.duckdb")
    with new_database(order, file, spill, SMALL_BLOCK_BYTES) as database:
        (name,) = database.execute("SELECT current_database()").fetchall()[0]
        database.execute(f"ATTACH {quoted_text(str(original))} AS original (READ_ONLY)")
        database.execute(f"COPY FROM DATABASE original TO {quoted(name)}")
        database.execute("CHECKPOINT")
