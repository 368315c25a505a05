"""Planner pass 7: checks a query's estimated maximum cost against the tenant's limits."""

from __future__ import annotations

from dataclasses import replace

from accel_dask.errors import ScanLimit
from accel_dask.query_planner.plan import PlanContext, QueryDraft, Series
from accel_dask.query_planner.series import counted_series
from accel_dask.query_planner.verdict import rows_of, verdict_of
from accel_dask.sql.bind.scans import Scan


def bound(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Estimate the query's maximum cost and check it against the tenant's limits.

    Raises:
        ScanLimit: If the query would read more than the tenant's quota allows.
        TextLimit, UnsupportedQuery: See `counted_series`.
    """
    assert draft.parsed is not None
    limits = context.quota
    series = _series(draft, context) if draft.parsed.series else ()
    verdict = verdict_of(draft.parsed, draft.scans, series)
    largest = max(draft.scans, key=scan_bytes, default=None)
    for unit, name, value, limit in (
        ("rows", "max_scan_rows", verdict.scan_rows, limits.max_scan_rows),
        ("bytes", "max_scan_bytes", verdict.scan_bytes, limits.max_scan_bytes),
    ):
        if value is not None and value > limit:
            assert largest is not None
            raise ScanLimit(
                f"The query would read {value:,} {unit}, but "
                f"{_limit_origin(name, limit, context)} is {limit:,} ({name}). The query reads "
                f"the most data from {largest.reference.table} ({len(largest.shards)} of "
                f"{len(largest.route.shards)} shards). Filter on a column that the table is "
                "sorted by."
            )
    return replace(draft, verdict=verdict, series=series)


def _series(draft: QueryDraft, context: PlanContext) -> tuple[Series, ...]:
    """Return the query's `range` and `generate_series` calls with their row counts.

    The generated rows count toward `max_scan_rows`.
    """
    assert draft.parsed is not None
    limit, read = context.quota.max_scan_rows, sum(rows_of(scan) or 0 for scan in draft.scans)
    series = counted_series(draft.parsed.series, limit - read)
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


def scan_bytes(scan: Scan) -> int:
    """Return the total size in bytes of the source files of the scan's shards."""
    return sum(scan.route.shards[index].source_bytes for index in scan.shards)
