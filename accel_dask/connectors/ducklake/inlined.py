"""Copies inlined rows to Parquet files, which hosts can read.

*Inlined* rows are rows that DuckLake stores in the catalog database instead of in a data file.
"""

# ruff: noqa: S608 - SQL is built from quoted names and literals
from __future__ import annotations

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import duckdb
import pyarrow as pa

from accel_dask.connectors.ducklake.metadata import InlinedRows
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted_text

_ROW_ID: Final = Column(name="row_id", type="BIGINT", field_id=2147483540)
"""A column that is written to every file, because a Parquet file needs at least one column.

The inlined rows may have none of the dataset's columns. The field ID is a reserved one, so no
column of the table has it.
"""


def write_inlined(inlined: InlinedRows, directory: Path) -> Path:
    """Write the rows to a file in `directory` that is named after a hash of its content.

    The columns keep their field IDs, so hosts apply schema changes as for any other data file.
    """
    columns = (_ROW_ID, *inlined.columns)
    names = [f"c{index}" for index in range(len(columns))]
    rows = pa.table([pa.array(values) for values in zip(*inlined.rows, strict=True)], names=names)
    casts = []
    for name, column in zip(names, columns, strict=True):
        is_encoded = pa.types.is_binary(rows[name].type) and column.type != "BLOB"
        casts.append(
            f"CAST({f'decode({name})' if is_encoded else name} AS {column.type}) AS {name}"
        )
    file = directory / "rows"
    with duckdb.connect(config={"threads": 1}) as engine:
        engine.execute("SET TimeZone = 'UTC'")
        engine.register("inlined", rows)
        engine.execute(
            f"COPY (SELECT {', '.join(casts)} FROM inlined) TO {quoted_text(str(file))} "
            f"(FORMAT parquet, FIELD_IDS {{{_field_ids(names, columns)}}})"
        )
    return file.rename(directory / f"{hashlib.sha256(file.read_bytes()).hexdigest()[:32]}.parquet")


def _field_ids(names: Sequence[str], columns: Sequence[Column]) -> str:
    entries = []
    for name, column in zip(names, columns, strict=True):
        value = str(column.field_id)
        if column.parts:
            parts = _field_ids([part.name for part in column.parts], column.parts)
            value = f"{{'__duckdb_field_id': {value}, {parts}}}"
        entries.append(f"{quoted_text(name)}: {value}")
    return ", ".join(entries)
