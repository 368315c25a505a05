"""Reads an engine's table into files, in a process of its own: the master has other things to do
meanwhile, and a process can be ended.

`source.py` starts it, with an `ExtractOrder` on standard input; it answers with one JSON line.
"""

from __future__ import annotations

import itertools
import logging
import os
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import pyarrow as pa

from accel_dask.connectors.base import PlanMonitor
from accel_dask.connectors.database.errors import translated
from accel_dask.connectors.database.file_store import FileStore, file_store
from accel_dask.connectors.database.tables import OpenTable, collation_notices, schema_of
from accel_dask.connectors.database.write_files import Order, write_files
from accel_dask.connectors.olap.registry import open_engine
from accel_dask.connectors.olap.settings import EngineSettings
from accel_dask.connectors.projection import left_out_notices, select_columns
from accel_dask.errors import (
    AccelError,
    ConfigError,
    LoadError,
    SourceUnavailable,
    error_class,
)
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.names import did_you_mean
from accel_dask.object_stores.options import storage_options
from accel_dask.system.launch import Job, die_with
from accel_dask.system.priority import run_at_low_priority

logger = logging.getLogger(__name__)

_COMMAND: Final = (sys.executable, "-m", "accel_dask.connectors.database.extract")
_SMALL_SECONDS: Final = 5
_UNVERIFIED: Final = frozenset({"mysql", "starrocks", "doris", "dremio"})
_UNVERIFIED_NOTICE: Final = (
    "engines of the dialect {} are read by their documentation, and none was ever tried: compare "
    "rows before you rely on them"
)
INCOMING: Final = "accel-incoming-"
"""What directories begin with whose files are not all there yet."""
LEFT_SECONDS: Final = 24 * 3600.0
"""After so long one of them is of a process that was killed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineTable:
    """A table or query, and where it is."""

    settings: EngineSettings
    dialect: str
    table: str = ""
    query: str = ""
    partition_by: str = ""

    def __str__(self) -> str:
        return f"{self.table or 'the query'} at {self.settings}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExtractOrder:
    """What to read, and where to put it."""

    dataset: Dataset
    table: EngineTable
    location: str
    seconds: float
    """It takes no longer."""
    is_empty: bool = False
    """Whether just the columns are wanted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Extract:
    """What was read."""

    files: tuple[str, ...]
    """Their names in the order's location."""
    notices: tuple[str, ...] = ()
    types: tuple[tuple[str, str], ...] = ()
    """See `Pin.types`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Answer:
    rows: int = 0
    """So many were read; it goes on if that is all it says."""
    ok: Extract | None = None
    code: str = ""
    message: str = ""

    @property
    def is_last(self) -> bool:
        return self.ok is not None or bool(self.code)


def extract(order: ExtractOrder, watch: PlanMonitor = PlanMonitor()) -> Extract:  # noqa: B008 - frozen
    """Read it. Files that are there already stay as they are; on failure nothing new is left.

    Raises:
        ConfigError, SourceUnavailable, SchemaUnsupported, NotAcceleratable: see `SnapshotSource`.
    """
    dataset, store = order.dataset, store_of(order)
    with translated(f"{dataset.dataset_id} ({order.table})"):
        table = _with_dialect(order.table)
    incoming = Path(tempfile.mkdtemp(prefix=f"{INCOMING}{os.getpid()}-", dir=store.workspace))
    try:
        with translated(f"{dataset.dataset_id} ({table})"), _opened(table, order) as opened:
            names = select_columns(dataset, tuple(opened.held), opened.refused, str(table))
            by = table.partition_by
            if by and by not in opened.held:
                missing = f"{table} does not have{did_you_mean(by, opened.held)}"
                raise ConfigError(
                    f"{dataset.dataset_id}: partition_by names {by!r}, which "
                    f"{opened.refused.get(by, missing)}"
                )
            columns = [
                opened.held[name] for name in dict.fromkeys((*names, table.partition_by)) if name
            ]
            sort_by = tuple(name for name in dataset.sort_by if name in names)
            written = write_files(
                schema_of(columns),
                _counted(opened.read(columns, order.is_empty), watch),
                Order(table.partition_by, sort_by),
                incoming,
            )
        store.adopt(incoming, written)
    finally:
        shutil.rmtree(incoming, ignore_errors=True)
    notices = left_out_notices(dataset, opened.refused)
    notices += tuple(f"{column.name}: {column.notice}" for column in columns if column.notice)
    notices += tuple(collation_notices(columns))
    if table.dialect in _UNVERIFIED:
        notices += (_UNVERIFIED_NOTICE.format(table.dialect),)
    types = tuple((column.name, column.served_type) for column in columns if column.served_type)
    return Extract(files=written, notices=notices, types=types)


def _with_dialect(table: EngineTable) -> EngineTable:
    """`table`, whose server of MySQL's protocol was asked what it is if nobody said it."""
    if table.settings.kind != "mysql" or table.dialect:
        return table
    from accel_dask.connectors.olap.mysql import dialect_at

    return replace(table, dialect=dialect_at(table.settings))


def store_of(order: ExtractOrder) -> FileStore:
    """Where its files are put."""
    return file_store(order.location, dict(storage_options(order.dataset.source.options)))


def _counted(batches: Iterable[pa.RecordBatch], watch: PlanMonitor) -> Iterator[pa.RecordBatch]:
    rows = 0
    for batch in batches:
        yield batch
        rows += batch.num_rows
        watch.report_rows(rows)


def _opened(table: EngineTable, order: ExtractOrder) -> AbstractContextManager[OpenTable]:
    from accel_dask.connectors.olap.adbc import FlightSqlEngine, PostgresEngine
    from accel_dask.connectors.olap.mysql import MySqlEngine

    engine, seconds = open_engine(table.settings, table.dialect), order.seconds
    if isinstance(engine, PostgresEngine):
        from accel_dask.connectors.database.postgres import open_postgres

        return open_postgres(engine, table.table, table.query, seconds)
    if isinstance(engine, MySqlEngine):
        from accel_dask.connectors.database.mysql import open_mysql

        return open_mysql(
            engine, table.dialect, table.table, table.query, seconds, is_empty=order.is_empty
        )
    from accel_dask.connectors.database.flight_sql import open_flight_sql

    assert isinstance(engine, FlightSqlEngine)
    quote = '"' if table.dialect == "dremio" else "`"
    return open_flight_sql(engine, table.table, table.query, seconds, quote)


def run_extract(order: ExtractOrder, watch: PlanMonitor) -> Extract:
    """`extract` in a process of its own, which ends with the calling thread, and when nobody wants
    it any more.

    Raises:
        LoadError, ConfigError: as `extract`; or it took too long, or ended without an answer.
    """
    where = f"{order.dataset.dataset_id}: {order.table}"
    ends_at = time.monotonic() + order.seconds
    workspace = store_of(order).workspace
    _remove_left(workspace)

    def poll(line: bytes) -> None:
        if time.monotonic() >= ends_at:
            raise SourceUnavailable(
                f"{where} was not read within {order.seconds:g} s; filter it in a query, or give "
                "it more time: option.seconds"
            )
        if line and not (progress := decode(line, _Answer)).is_last:
            watch.report_rows(progress.rows)
            if not watch.is_wanted():
                raise SourceUnavailable(f"{where} is not wanted any more")

    job = Job(_COMMAND)
    try:
        with job:
            output = job.run(encode(order), poll)
    finally:
        for left in workspace.glob(f"{INCOMING}{job.pid}-*"):
            shutil.rmtree(left, ignore_errors=True)
    if output.last_line and (answer := decode(output.last_line, _Answer)).is_last:
        return _result(answer)
    told = output.stderr[-10_000:].decode(errors="replace").strip()
    logger.error("%s: the process that reads it ended with %s: %s", where, output.returncode, told)
    raise LoadError(
        f"{where}: the process that reads it ended with {output.returncode}; see the master's log"
    )


def _remove_left(workspace: Path) -> None:
    for directory in workspace.glob(f"{INCOMING}*"):
        with suppress(FileNotFoundError):  # its process ends just now
            if time.time() - directory.stat().st_mtime > LEFT_SECONDS:
                shutil.rmtree(directory, ignore_errors=True)


def _result(answer: _Answer) -> Extract:
    if answer.ok is None:
        raise error_class(answer.code)(answer.message)
    return answer.ok


class _Teller(threading.Thread):
    """Says each second how many rows were read. A table that takes longer than a small one is read
    with less weight, so that queries go first."""

    def __init__(self, descriptor: int) -> None:
        super().__init__(daemon=True)
        self._descriptor = descriptor
        self._lock = threading.Lock()
        self.rows = 0

    def run(self) -> None:
        for second in itertools.count():
            time.sleep(1)
            if second == _SMALL_SECONDS:
                run_at_low_priority()
            self.tell(_Answer(rows=self.rows))

    def tell(self, answer: _Answer) -> None:
        with self._lock:
            os.write(self._descriptor, encode(answer) + b"\n")

    def count(self, rows: int) -> None:
        self.rows = rows


def main() -> None:
    die_with(int(sys.argv[1]))
    os.umask(0o077)
    teller = _Teller(os.dup(1))
    os.dup2(2, 1)  # whatever a library prints is no answer
    order = decode(sys.stdin.buffer.read(), ExtractOrder)
    teller.start()
    try:
        teller.tell(_Answer(ok=extract(order, PlanMonitor(report_rows=teller.count))))
    except AccelError as error:
        teller.tell(_Answer(code=error.code, message=str(error)))


if __name__ == "__main__":
    main()
    os._exit(0)  # drivers may wait for their servers
