"""Optional profiling of a statement: the number of rows scanned and the peak memory use."""

from __future__ import annotations

import json
import logging

import duckdb

log = logging.getLogger(__name__)

_SETTINGS = (
    "SET enable_profiling = 'no_output'",
    "SET tracked_metrics = ['query.total_rows_scanned', 'system.peak_buffer_memory']",
)


def enable_profiling(cursor: duckdb.DuckDBPyConnection) -> None:
    """Enable profiling for all later statements on `cursor`."""
    for setting in _SETTINGS:
        cursor.execute(setting)


def read_profile(cursor: duckdb.DuckDBPyConnection) -> tuple[int | None, int | None]:
    """Return two values for the last statement: rows scanned and peak memory in bytes.

    Both values are None if DuckDB did not report them.
    """
    try:
        profile = json.loads(cursor.get_profiling_information())
        return int(profile["query"]["total_rows_scanned"]), int(
            profile["system"]["peak_buffer_memory"]
        )
    except (duckdb.Error, ValueError, KeyError, TypeError) as error:
        log.warning("DuckDB did not report the cost of a query: %s", error)
        return None, None
