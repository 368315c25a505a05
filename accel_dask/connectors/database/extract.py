"""Extracts a table from a database or from files to Parquet files in a child process.

Using a child process keeps the master responsive, and lets the master kill the extraction. The
child reads an `ExtractOrder` from standard input, and writes its progress and result as JSON lines.
"""

from __future__ import annotations

import itertools
import logging
import os
import pkgutil
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import pyarrow as pa

from accel_dask.connectors.base import PlanMonitor
from accel_dask.connectors.database.errors import translated
from accel_dask.connectors.database.file_store import FileStore, file_store
from accel_dask.connectors.database.tables import (
    OpenTable,
    SampleMisleading,
    collation_notices,
    schema_of,
)
from accel_dask.connectors.database.write_files import Order, write_files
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
from accel_dask.model.datasets.descriptions import (
    MAX_DESCRIPTIONS_BYTES,
    NO_DESCRIPTIONS,
    Descriptions,
)
from accel_dask.model.names import did_you_mean
from accel_dask.object_stores.options import storage_options
from accel_dask.system.launch import Job, die_with, executing
from accel_dask.system.priority import run_at_low_priority

logger = logging.getLogger(__name__)

_COMMAND: Final = (sys.executable, "-P", "-m", "accel_dask.connectors.database.extract")
_SMALL_SECONDS: Final = 5
INCOMING: Final = "accel-incoming-"
"""The name prefix of directories that are still being written."""
LEFT_SECONDS: Final = 24 * 3600.0
"""How long to keep a temporary directory or an unused file, in seconds. Older ones are considered
abandoned and can be deleted.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExtractOrder:
    """The table to extract and the location for its files."""

    dataset: Dataset
    source_class: str
    """The subclass of `ExtractedSource` that opens the table, as MODULE:NAME."""
    table: str
    """The table's name, for messages."""
    location: str
    seconds: float
    """The timeout for the extraction."""
    is_empty: bool = False
    """Whether to extract only the schema, without rows."""
    inferred: tuple[tuple[str, str], ...] = ()
    """The types that the previous extraction inferred. See `Pin.inferred`."""
    trusts_sample: bool = True
    """Whether types can be inferred from a sample. If they prove wrong, all rows are read again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Extract:
    """The result of an extraction."""

    files: tuple[str, ...]
    """The file names, relative to `ExtractOrder.location`."""
    notices: tuple[str, ...] = ()
    types: tuple[tuple[str, str], ...] = ()
    """The columns that are stored as strings in the files, as (name, DuckDB type) pairs.

    For example, ENUM and INTERVAL columns are stored in this way.
    """
    inferred: tuple[tuple[str, str], ...] = ()
    """The types that were inferred from values. See `Pin.inferred`."""
    descriptions: Descriptions = NO_DESCRIPTIONS


@dataclass(frozen=True, slots=True, kw_only=True)
class _Message:
    rows: int = 0
    """The number of rows read so far. A progress report sets only this field."""
    ok: Extract | None = None
    code: str = ""
    message: str = ""

    @property
    def is_last(self) -> bool:
        return self.ok is not None or bool(self.code)


def extract(order: ExtractOrder, monitor: PlanMonitor = PlanMonitor()) -> Extract:  # noqa: B008 - immutable
    """Copy the table's rows to Parquet files.

    Existing files are not modified. If the extraction fails, no new files are left behind.

    Raises:
        ConfigError, SourceUnavailable, SchemaUnsupported, NotAcceleratable: See `SnapshotSource`.
    """
    with suppress(SampleMisleading):
        return _extract(order, monitor)
    return _extract(replace(order, trusts_sample=False), monitor)


def _extract(order: ExtractOrder, monitor: PlanMonitor) -> Extract:
    dataset, table, store = order.dataset, order.table, store_of(order)
    source = pkgutil.resolve_name(order.source_class)(dataset)
    incoming = Path(tempfile.mkdtemp(prefix=f"{INCOMING}{os.getpid()}-", dir=store.workspace))
    try:
        opened: OpenTable
        with (
            translated(f"{dataset.dataset_id} ({table})"),
            source.open_table(order, incoming) as opened,
        ):
            names = select_columns(dataset, tuple(opened.supported), opened.refused, table)
            by = dataset.source.option("partition_by") or ""
            if by and by not in opened.supported:
                missing = f"does not exist in {table}{did_you_mean(by, opened.supported)}"
                raise ConfigError(
                    f"{dataset.dataset_id}: The partition_by column {by!r} "
                    f"{opened.refused.get(by, missing)}"
                )
            columns = [opened.supported[name] for name in dict.fromkeys((*names, by)) if name]
            sort_by = tuple(name for name in dataset.sort_by if name in names)
            written = write_files(
                schema_of(columns),
                _counted(opened.read(columns, order.is_empty), monitor),
                Order(by, sort_by, opened.has_row_order and not by and not sort_by),
                incoming,
            )
        store.adopt(incoming, written)
    finally:
        shutil.rmtree(incoming, ignore_errors=True)
    notices = (*left_out_notices(dataset, opened.refused), *opened.notices)
    notices += tuple(f"{column.name}: {column.notice}" for column in columns if column.notice)
    notices += tuple(collation_notices(columns))
    types = tuple((column.name, column.served_type) for column in columns if column.served_type)
    return Extract(
        files=written,
        notices=notices,
        types=types,
        inferred=opened.inferred,
        descriptions=opened.descriptions.only(names).within(MAX_DESCRIPTIONS_BYTES),
    )


def store_of(order: ExtractOrder) -> FileStore:
    """Return the `FileStore` that receives the extracted files for `order`."""
    return file_store(order.location, dict(storage_options(order.dataset.source.options)))


def _counted(batches: Iterable[pa.RecordBatch], monitor: PlanMonitor) -> Iterator[pa.RecordBatch]:
    rows = 0
    for batch in batches:
        yield batch
        rows += batch.num_rows
        monitor.report_rows(rows)


def run_extract(order: ExtractOrder, monitor: PlanMonitor) -> Extract:
    """Run `extract` in a child process.

    The process is killed if the calling thread exits or the result is no longer needed.

    Raises:
        LoadError, ConfigError: If `extract` fails or times out, or the process exits unexpectedly.
    """
    where = f"{order.dataset.dataset_id}: {order.table}"
    ends_at = time.monotonic() + order.seconds
    workspace = store_of(order).workspace
    _remove_abandoned(workspace)

    def poll(line: bytes) -> None:
        if time.monotonic() >= ends_at:
            remedy = (
                "Check the database's address, and that this machine can reach it."
                if order.is_empty
                else "Increase the timeout with option.seconds, or read fewer rows. For a "
                "database, --query selects the rows to read."
            )
            raise SourceUnavailable(
                f"{where} could not be read within {order.seconds:g} s. {remedy}"
            )
        if line and not (progress := decode(line, _Message)).is_last:
            monitor.report_rows(progress.rows)
            if not monitor.is_wanted():
                raise SourceUnavailable(
                    f"Reading {where} was canceled, because its rows are no longer needed."
                )

    job = Job(executing(_COMMAND))
    try:
        with job:
            output = job.run(encode(order), poll)
    finally:
        for left in workspace.glob(f"{INCOMING}{job.pid}-*"):
            shutil.rmtree(left, ignore_errors=True)
    if output.last_line and (message := decode(output.last_line, _Message)).is_last:
        return _result(message)
    stderr = output.stderr[-10_000:].decode(errors="replace").strip()
    logger.error(
        "%s: The extraction process exited with code %s: %s", where, output.returncode, stderr
    )
    raise LoadError(
        f"{where}: The extraction process exited with code {output.returncode}. See the "
        "master's log."
    )


def _remove_abandoned(workspace: Path) -> None:
    for directory in workspace.glob(f"{INCOMING}*"):
        with suppress(FileNotFoundError):  # its process has just removed it
            if time.time() - directory.stat().st_mtime > LEFT_SECONDS:
                shutil.rmtree(directory, ignore_errors=True)


def _result(message: _Message) -> Extract:
    if message.ok is None:
        raise error_class(message.code)(message.message)
    return message.ok


class _ProgressReporter(threading.Thread):
    """A thread that reports the row count every second.

    After a few seconds, it also lowers the priority of the process, so that a long extraction does
    not slow down queries.
    """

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
            self.send(_Message(rows=self.rows))

    def send(self, message: _Message) -> None:
        with self._lock:
            os.write(self._descriptor, encode(message) + b"\n")

    def count(self, rows: int) -> None:
        self.rows = rows


class _WithoutPandas:
    """Hides pandas, which Arrow imports if it can. That takes longer than reading a small file."""

    def find_spec(self, name: str, *_: object) -> None:
        if name == "pandas":
            raise ModuleNotFoundError(name=name)


def main() -> None:
    die_with(int(sys.argv[1]))
    os.umask(0o077)
    reporter = _ProgressReporter(os.dup(1))
    os.dup2(2, 1)  # keep library output out of the result stream
    order = decode(sys.stdin.buffer.read(), ExtractOrder)
    if order.source_class.startswith("accel_dask.connectors.files."):  # Drivers might need pandas.
        sys.meta_path.insert(0, _WithoutPandas())
    reporter.start()
    try:
        reporter.send(_Message(ok=extract(order, PlanMonitor(report_rows=reporter.count))))
    except AccelError as error:
        reporter.send(_Message(code=error.code, message=str(error)))


if __name__ == "__main__":
    main()
    os._exit(0)  # skip driver cleanup, which may block on the server
