"""What DuckDB is known to answer wrongly, and how to write it so that the answer is right.

A module per fault. Each has a test in `tests/query_planner/test_engine_faults.py` that asks the
plain engine and fails once DuckDB has fixed it. Then the module goes, and `pyproject.toml` asks
for that version.
"""

from __future__ import annotations

from accel_dask.model.duckdb_workarounds.date_part import PartOfTime, parts_of_times
from accel_dask.model.duckdb_workarounds.date_trunc import Truncation, short_truncations


def rewritten(expression: str) -> str:
    """`expression` as DuckDB answers it rightly, whatever the types in it."""
    faults: list[Truncation | PartOfTime] = [
        *short_truncations(expression),
        *parts_of_times(expression),
    ]
    edits = [edit for fault in faults if fault.is_understood for edit in fault.edits]
    for start, end, replacement in sorted(edits, reverse=True):
        expression = expression[:start] + replacement + expression[end:]
    return expression


def refusal(expression: str) -> str:
    """What in it is not known to be answered rightly, and what to write; empty: nothing."""
    if not all(
        short_truncation.is_understood for short_truncation in short_truncations(expression)
    ):
        return "calls date_trunc in a way that is not understood; write date_trunc('hour', x)"
    if not all(part_of_time.is_understood for part_of_time in parts_of_times(expression)):
        return "calls date_part in a way that is not understood; write date_part('year', x)"
    return ""
