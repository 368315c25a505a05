"""Normalizes the names of nested types to the form that DuckDB prints."""

from __future__ import annotations

from functools import lru_cache

import duckdb

from accel_dask.sql.types import Type


@lru_cache(maxsize=4096)
def printed_type(kind: str) -> str:
    """Return the type `kind` as DuckDB prints it. Field names are quoted only where necessary."""
    if not Type.of(kind).parts:
        return kind
    with duckdb.connect(config={"threads": 1}) as engine:
        printed = engine.execute(f"SELECT typeof(CAST(NULL AS {kind}))").fetchone()
    assert printed is not None
    return str(printed[0])
