"""Reuses DuckDB's plan for small statements that differ only in their constants.

On a few thousand rows, DuckDB spends most of a statement's time on parsing, binding and optimizing.
PREPARE alone saves only the parsing, because DuckDB plans an optimized statement again for each
execution. It does keep a plan that was prepared with the optimizer turned off. As in PostgreSQL,
that is the statement's *generic plan*, and the usual plan is its *custom plan*.

The gateway marks the statements that are safe without the optimizer; see `Ticket.is_small`. A
generic plan pushes no filter into its scan, so it is not always faster. A statement that keeps
recurring therefore runs with both plans from time to time. The generic plan is used until the next
such *trial* if it has returned the same result in less time.
"""

from __future__ import annotations

import contextlib
import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from time import monotonic, perf_counter
from typing import Final, NamedTuple

import duckdb
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from accel_dask.executor.engine.batches import READ_ROWS
from accel_dask.executor.engine.connections import close_cursor
from accel_dask.executor.engine.constants import Constants, Parameterized, constants_of, split
from accel_dask.executor.engine.errors import is_duckdb_error
from accel_dask.executor.engine.statement import has_special_strings
from accel_dask.executor.engine.streaming import open_stream
from accel_dask.model.tenant import MIB

PARSED_RUN: Final = 5
"""The run in which a statement is parsed. That takes 0.5 ms, which a rare statement should save."""
FIRST_TRIAL: Final = 4
"""The run of the first trial, counted from `PARSED_RUN`."""
_TRIAL_INTERVAL: Final = 256
"""The number of runs between two trials doubles from `FIRST_TRIAL` up to this number."""
_MAX_SECONDS: Final = 0.02
_MEMORY_PER_PLAN: Final = 4 * MIB
"""An executor keeps one plan for this much of its memory. A typical plan uses 0.1 to 0.3 MiB."""
_MAX_PLANS: Final = 256
_MAX_LENGTH: Final = 16 * 1024
_MAX_LITERALS: Final = 256
_FORMS_PER_PLAN: Final = 4


class SmallResult(NamedTuple):
    """A complete result of fewer than `READ_ROWS` rows, and the time that it took."""

    rows: pa.Table
    types: Sequence[DuckDBPyType]
    seconds: float


def is_trial(run: int) -> bool:
    """Return whether a statement's `run`, counted from 1, compares the two plans."""
    return run >= FIRST_TRIAL and (run.bit_count() == 1 or run % _TRIAL_INTERVAL == 0)


def wins(generic: SmallResult, custom: SmallResult) -> bool:
    """Return whether a generic plan has passed its trial.

    A plan fails even by a difference that SQL allows, such as the order of unsorted groups. An
    empty result shows nothing about that.
    """
    is_same = generic.types == custom.types and generic.rows.equals(custom.rows)
    return is_same and custom.rows.num_rows > 0 and generic.seconds <= custom.seconds


@dataclass(slots=True)
class _Form:
    """The statements that differ only in their literals."""

    runs: int = 0
    constants: Constants | None = None


@dataclass(slots=True)
class _Statement:
    runs: int = 0
    connection: duckdb.DuckDBPyConnection | None = None
    """The connection that has the generic plan."""

    def discard_plan(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            close_cursor(connection)


class GenericPlans:
    """The recent small statements of one DuckDB instance, and their plans. Thread-safe."""

    def __init__(
        self, new_cursor: Callable[[], duckdb.DuckDBPyConnection], memory_bytes: int
    ) -> None:
        self._new_cursor = new_cursor
        self._capacity = min(memory_bytes // _MEMORY_PER_PLAN, _MAX_PLANS)
        self._lock = threading.Lock()
        self._form_of = lru_cache(_FORMS_PER_PLAN * self._capacity)(lambda _text: _Form())
        self._idle: OrderedDict[str, _Statement] = OrderedDict()
        """The statements that are not running, with the least recently used first."""
        self._deadlines: dict[duckdb.DuckDBPyConnection, float] = {}
        """For each connection that is running a generic plan, the time at which it must stop."""

    def run(self, sql: str, cursor: duckdb.DuckDBPyConnection) -> SmallResult | None:
        """Return the result of the SELECT `sql`, or None if the caller must run it on `cursor`.

        An error of a generic plan is never reported. Without the optimizer, an expression can be
        evaluated for more rows, and the message would quote other SQL.

        Raises:
            duckdb.Error: If the custom plan fails in a trial.
        """
        if (found := self._parameterized(sql, cursor)) is None:
            return None
        with self._lock:
            statement = self._idle.pop(found.sql, None) or _Statement()
        statement.runs += 1
        keeps_plan = False
        try:
            if (generic := self._run_generic(statement, found)) is None:
                return None
            if not is_trial(statement.runs):
                keeps_plan = True
                return generic
            custom = _small_result(cursor, sql)
            keeps_plan = custom is not None and wins(generic, custom)
            return custom
        finally:
            if not keeps_plan:
                statement.discard_plan()
            self._put(found.sql, statement)

    def _parameterized(self, sql: str, cursor: duckdb.DuckDBPyConnection) -> Parameterized | None:
        if len(sql) > _MAX_LENGTH or has_special_strings(sql):
            return None
        pieces, literals = split(sql)
        if len(literals) > _MAX_LITERALS:
            return None
        form = self._form_of("\0".join(pieces))
        form.runs = runs = form.runs + 1
        if runs == PARSED_RUN:
            form.constants = constants_of(pieces, cursor)
        return form.constants and form.constants.replaced(literals)

    def _run_generic(self, statement: _Statement, found: Parameterized) -> SmallResult | None:
        if is_new := statement.connection is None and is_trial(statement.runs):
            statement.connection = self._new_cursor()
        if (connection := statement.connection) is None:
            return None
        arguments = f"({', '.join(found.arguments)})" if found.arguments else ""
        with self._lock:
            self._deadlines[connection] = monotonic() + _MAX_SECONDS
        try:
            if is_new:
                connection.execute("SET SESSION enable_optimizer = false")
                connection.execute(f"PREPARE plan AS {found.sql}")
            return _small_result(connection, f"EXECUTE plan{arguments}")
        except Exception as error:
            if is_duckdb_error(error):
                return None
            raise
        finally:
            with self._lock:
                del self._deadlines[connection]

    def _put(self, sql: str, statement: _Statement) -> None:
        with self._lock:
            # A concurrent run of the same statement has found no entry, and has made a new one.
            dropped = self._idle.pop(sql, None)
            if dropped is not None and dropped.runs > statement.runs:
                statement, dropped = dropped, statement
            self._idle[sql] = statement
            if len(self._idle) > self._capacity:
                dropped = self._idle.popitem(last=False)[1]
        if dropped is not None:
            dropped.discard_plan()

    def interrupt_slow(self) -> None:
        """Stop the generic plans that have run for `_MAX_SECONDS`. Call this periodically.

        Their statements continue with a custom plan, which a deadline or a cancellation can stop.
        """
        with self._lock:
            for connection, deadline in self._deadlines.items():
                if deadline < monotonic():
                    with contextlib.suppress(duckdb.Error):
                        connection.interrupt()

    def clear(self) -> None:
        """Discard all plans that are not running, which frees their memory."""
        with self._lock:
            idle, self._idle = self._idle, OrderedDict()
        for statement in idle.values():
            statement.discard_plan()


def _small_result(connection: duckdb.DuckDBPyConnection, sql: str) -> SmallResult | None:
    """Run `sql` to its end. Return None if its result is not small."""
    started_at = perf_counter()
    reader, types = open_stream(connection, sql, None, READ_ROWS)
    batches, rows = [], 0
    with reader:
        for batch in reader:
            if (rows := rows + batch.num_rows) >= READ_ROWS:
                return None
            batches.append(batch)
        table = pa.Table.from_batches(batches, reader.schema)
    return SmallResult(table, types, perf_counter() - started_at)
