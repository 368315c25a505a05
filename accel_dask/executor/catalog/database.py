"""A locked-down DuckDB database that contains a tenant's datasets as empty tables."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from typing import Any, Final

import duckdb
import pyarrow as pa

from accel_dask.errors import (
    AccelError,
    ByteLimit,
    InvalidQuery,
    MemoryLimit,
    ReadOnly,
    UnknownTable,
    UnsupportedQuery,
)
from accel_dask.executor.catalog.messages import (
    MAX_RESULT_BYTES,
    VIEW_SOURCE,
    CatalogRequest,
    Reply,
)
from accel_dask.executor.catalog.selections import selections
from accel_dask.executor.engine.batches import plain_batch, plain_schema
from accel_dask.executor.engine.engine import LOCK, SETTINGS
from accel_dask.executor.engine.errors import is_duckdb_error, may_be_broken, translate
from accel_dask.executor.engine.parameters import bind_values
from accel_dask.model.system_tables import SYSTEM_DATABASE
from accel_dask.model.tenant import MIB, Quota

MEMORY_BYTES: Final = 256 * MIB
_BATCH_ROWS: Final = 2048
_TABLE_FUNCTIONS: Final = re.compile(
    r"(?:duckdb|pragma)_\w+|generate_series|range|unnest|json_each|json_tree|pg_timezone_names"
    r"|icu_calendar_names|seq_scan"
)
"""The table functions that catalog queries can call. The other table functions are unsafe. Some run
SQL that the query plan does not show. Others change DuckDB's state, which would affect the next
user.
"""


class CatalogDatabase:
    """A DuckDB database for queries on table metadata. It runs one request at a time.

    After the statements in `CatalogRequest.setup` have run, the current schema must be the tenant's
    schema.
    """

    def __init__(self, tenant: str, system_rows: Mapping[str, bytes] | None = None) -> None:
        """Open the database. `system_rows` is described in `CatalogRequest`."""
        self._tenant = tenant
        self._system_rows = system_rows
        self._open(())

    def execute(self, request: CatalogRequest) -> Reply:
        """Run a request and return its reply, which contains either rows or an error.

        Raises:
            duckdb.Error: If the setup failed or DuckDB is broken. The process must then exit.
        """
        if request.system_rows is not None and self._system_rows is None:
            # The next request may come from another user, so the rows must not outlive this one.
            with closing(CatalogDatabase(self._tenant, request.system_rows)) as database:
                return database.execute(request)
        if request.setup is not None:
            self._engine.close()
            self._open(request.setup)
        try:
            return self._run(request)
        except AccelError as error:
            refusal = error
        except Exception as error:
            if may_be_broken(error) or not is_duckdb_error(error):
                raise
            refusal = translate(error, self._tenant, Quota())
        if isinstance(refusal, MemoryLimit):
            remedy = (
                "Select a shorter period" if self._system_rows else "Query fewer tables at a time"
            )
            refusal = MemoryLimit(
                f"A catalog query of tenant {self._tenant} exceeded the memory limit of "
                f"{MEMORY_BYTES // MIB} MiB. {remedy}."
            )
        elif self._system_rows and "Table with name" in str(refusal):
            refusal = UnknownTable(
                "A statement that reads a system table can read only other system tables. Use "
                "two separate statements."
            )
        return Reply(error_code=refusal.code, error_text=str(refusal))

    def close(self) -> None:
        self._engine.close()

    def _open(self, setup: Iterable[str]) -> None:
        self._engine: duckdb.DuckDBPyConnection = duckdb.connect(
            config={"threads": 1, "async_threads": 1, "memory_limit": f"{MEMORY_BYTES}B"}
        )
        for setting in SETTINGS:
            self._engine.execute(f"SET GLOBAL {setting}")
        if self._system_rows is not None:
            self._load(self._system_rows)
        for statement in (
            *setup,
            "SET explain_output = 'all'",
            *(f"SET GLOBAL {setting}" for setting in LOCK),
        ):
            self._engine.execute(statement)
        [(self._datasets_prefix,)] = self._engine.execute(
            "SELECT system.main.current_database() || '.' || system.main.current_schema() || '.'"
        ).fetchall()

    def _load(self, tables: Mapping[str, bytes]) -> None:
        self._engine.execute(f"ATTACH ':memory:' AS {SYSTEM_DATABASE}")
        for name, rows in tables.items():
            reader = pa.ipc.open_stream(rows, options=pa.ipc.IpcReadOptions(use_threads=False))
            # With a capsule, DuckDB reads the stream itself and does not start Arrow's threads.
            self._engine.register("incoming", reader.__arrow_c_stream__())
            self._engine.execute(f'CREATE TABLE {SYSTEM_DATABASE}."{name}" AS FROM incoming')
            self._engine.unregister("incoming")

    def _run(self, request: CatalogRequest) -> Reply:
        statements = self._engine.extract_statements(request.sql)
        if len(statements) != 1:
            raise InvalidQuery(f"Expected one statement, but received {len(statements)}.")
        if statements[0].type != duckdb.StatementType.SELECT:
            raise ReadOnly(
                "Catalog queries are read-only. Only SELECT, SHOW and DESCRIBE are supported."
            )
        sql, count = statements[0].query, len(statements[0].named_parameters)
        if request.survey:
            return Reply(selections=selections(self._engine, sql, request.survey))
        values = bind_values(request.parameters)
        if values is None and request.describe_only:
            values = [None] * count
        self._check_sources(sql, values)
        with self._engine.sql(sql, params=values).to_arrow_reader(_BATCH_ROWS) as reader:
            rows = _serialized(reader.schema, () if request.describe_only else reader)
        return Reply(rows=rows, parameter_count=count)

    def _check_sources(self, sql: str, values: list[Any] | None) -> None:
        """Reject a statement if it scans a dataset or calls a forbidden table function.

        This database has only an empty placeholder for each dataset, so a scan would wrongly report
        that the dataset is empty. The check uses the unoptimized plan, because the optimizer
        removes scans of empty tables.
        """
        plans = dict(self._engine.execute(f"EXPLAIN (FORMAT json) {sql}", values).fetchall())
        for function, table in _scans(json.loads(plans["logical_plan"])):
            if function == VIEW_SOURCE:
                raise UnsupportedQuery(
                    "A statement cannot read both table metadata (such as information_schema) and "
                    "the rows of a view. Use two separate statements."
                )
            if not _TABLE_FUNCTIONS.fullmatch(function):
                raise UnsupportedQuery(
                    f"{function}() is not supported in catalog queries. Use information_schema "
                    "or metadata functions such as duckdb_tables()."
                )
            if table.startswith(self._datasets_prefix):
                raise UnsupportedQuery(
                    "A statement cannot read both table metadata (such as information_schema) and "
                    f"the rows of {table}. Use two separate statements."
                )


def _scans(operators: list[dict[str, Any]]) -> Iterator[tuple[str, str]]:
    """Yield `(function, table)` for each scan in a query plan. `table` may be empty."""
    while operators:
        operator = operators.pop()
        operators += operator["children"]
        details = operator["extra_info"]
        if details.keys() & {"Filters", "Table"}:
            yield operator["name"].strip().lower(), details.get("Table", "").replace('"', "")


def _serialized(schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> bytes:
    schema, sink = plain_schema(schema), pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, schema) as writer:
        for batch in batches:
            writer.write_batch(plain_batch(batch, schema))
            if sink.tell() > MAX_RESULT_BYTES:
                raise ByteLimit(
                    "The result of a catalog query exceeded the limit of "
                    f"{MAX_RESULT_BYTES // MIB} MiB. Query fewer tables or rows at a time."
                )
    return bytes(sink.getvalue())
