"""Applies the dashboard's search filter to the rows of the summary."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from accel_dask.scheduler_plugin.status_records import (
    DatasetRow,
    DatasetScoped,
    EpochRow,
    ExecutorRow,
    QueryRow,
    Summary,
    TenantScoped,
)


def matching[R](rows: Iterable[R], search: str) -> list[R]:
    """Return the rows that contain every word of `search`, ignoring case.

    Rows that belong to no tenant, such as hosts, always match.
    """
    words = search.casefold().split()

    def matches(row: TenantScoped) -> bool:
        text = " ".join(_searchable_fields(row)).casefold()
        return all(word in text for word in words)

    return [row for row in rows if not isinstance(row, TenantScoped) or matches(row)]


def matching_tenants(state: Summary, search: str) -> set[str] | None:
    """Return the tenants with a matching dataset or query, or None if `search` is blank."""
    if not search.strip():
        return None
    rows = (*state.datasets, *state.running, *state.slowest, *state.failures)
    return {row.tenant for row in matching(rows, search)}


def _searchable_fields(row: TenantScoped) -> Iterator[str]:
    yield row.qualified_name if isinstance(row, DatasetScoped) else row.tenant
    if isinstance(row, DatasetRow | EpochRow | ExecutorRow):
        yield row.state
    if isinstance(row, QueryRow):
        yield from (row.user, row.outcome, row.statement)
    if isinstance(row, ExecutorRow):
        yield from (f"{row.tenant}.{epoch}" for epoch in row.epochs)
