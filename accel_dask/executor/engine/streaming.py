"""Run a statement as a stream of Arrow batches, binding it only once.

DuckDB's public Python API binds a streamed statement twice: once in `con.sql` to determine the
columns, and again to run it. The extra binding takes a third of a short query's time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import duckdb
import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType


def open_stream(
    cursor: duckdb.DuckDBPyConnection,
    sql: str,
    values: list[Any] | None,
    batch_rows: int,
) -> tuple[pa.RecordBatchReader, Sequence[DuckDBPyType]]:
    """Start running `sql`, and return a reader for its result and the DuckDB column types.

    Raises:
        duckdb.Error: If the statement cannot be bound, or fails.
    """
    submit = getattr(cursor, "_submit", None)
    if submit is None:  # This private API may be missing from other versions of DuckDB.
        relation = cursor.sql(sql, params=values)
        return relation.to_arrow_reader(batch_rows), relation.types
    result = submit(sql, values, "stream", batch_rows)
    types = [column[1] for column in result.description]
    return result.arrow_reader(), types
