"""Checks a query's estimated maximum cost against the tenant's limits."""

from __future__ import annotations

from collections.abc import Sequence

from sqlglot import exp

from accel_dask.errors import ScanLimit
from accel_dask.query_planner.plan import PlanContext, Series, Verdict
from accel_dask.query_planner.series import counted_series
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.tree import Values


def check_scan_limits(verdict: Verdict, scans: Sequence[Scan], context: PlanContext) -> None:
    """Check the estimated cost of a query that reads `scans` against the tenant's limits.

    Raises:
        ScanLimit: If the query would read more than the tenant's quota allows.
    """
    limits = context.quota
    rows, size = verdict.scan_rows or 0, verdict.scan_bytes
    if rows <= limits.max_scan_rows and size <= limits.max_scan_bytes:
        return
    unit, name, value, limit = (
        ("rows", "max_scan_rows", rows, limits.max_scan_rows)
        if rows > limits.max_scan_rows
        else ("bytes", "max_scan_bytes", size, limits.max_scan_bytes)
    )
    largest = max(scans, key=lambda scan: scan.source_bytes)
    raise ScanLimit(
        f"The query would read {value:,} {unit}, but {_limit_origin(name, limit, context)} is "
        f"{limit:,} ({name}). The query reads the most data from {largest.reference.table} "
        f"({len(largest.shards)} of {len(largest.route.shards)} shards). Filter on a column that "
        "the table is sorted by."
    )


def limited_series(
    calls: Sequence[exp.Expr], values: Values, scans: Sequence[Scan], context: PlanContext
) -> tuple[Series, ...]:
    """Return the query's `range` and `generate_series` calls with their row counts.

    The generated rows count toward `max_scan_rows`.

    Raises:
        ScanLimit: If the series are too long for that limit.
        TextLimit, UnsupportedQuery: See `counted_series`.
    """
    limit, read = context.quota.max_scan_rows, sum(scan.rows or 0 for scan in scans)
    series = counted_series(calls, values, limit - read)
    generated = sum(one.rows for one in series)
    if generated > read and generated + read > limit:
        raise ScanLimit(
            f"The query would read {generated + read:,} rows, mostly from a series, but "
            f"{_limit_origin('max_scan_rows', limit, context)} is {limit:,} (max_scan_rows). "
            "Use a larger step or narrower bounds in range() or generate_series()."
        )
    return series


def _limit_origin(name: str, limit: int, context: PlanContext) -> str:
    if dict(context.requested_limits).get(name) == limit:
        return "the client's own limit"
    return f"the limit of tenant {context.tenant}"
