"""Rewrites SQL to avoid known DuckDB bugs.

Each bug has one module here and one test in `tests/sql/rewrites/test_engine_faults.py`. The test
checks that DuckDB still has the bug, so it fails once DuckDB is fixed. When that happens, delete
the workaround's module and require the fixed DuckDB version in `pyproject.toml`.
"""

from __future__ import annotations

from accel_dask.model.duckdb_workarounds.date_part import PartOfTime, parts_of_times
from accel_dask.model.duckdb_workarounds.date_trunc import Truncation, short_truncations


def rewritten(expression: str) -> str:
    """Rewrite `expression` so that DuckDB evaluates it correctly, whatever the column types."""
    calls: list[Truncation | PartOfTime] = [
        *short_truncations(expression),
        *parts_of_times(expression),
    ]
    edits = [edit for call in calls if call.is_understood for edit in call.edits]
    for start, end, replacement in sorted(edits, reverse=True):
        expression = expression[:start] + replacement + expression[end:]
    return expression


def refusal(expression: str) -> str:
    """Return the reason why `expression` has no safe rewrite, or an empty string if it has one."""
    if not all(
        short_truncation.is_understood for short_truncation in short_truncations(expression)
    ):
        return "calls date_trunc in an unsupported form; use date_trunc('hour', x)"
    if not all(part_of_time.is_understood for part_of_time in parts_of_times(expression)):
        return "calls date_part in an unsupported form; use date_part('year', x)"
    return ""
