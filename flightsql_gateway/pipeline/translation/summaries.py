"""Applies DuckDB's SUMMARIZE to a query that was translated from another dialect."""

from __future__ import annotations

from collections.abc import Iterable

from accel_dask.sql.compose import Sql, identifier, listed


def summary_of(sql: str, columns: Iterable[tuple[str, str]]) -> str:
    """Return SUMMARIZE for `sql`. Each column has its name in `sql` and the client's name."""
    items = [Sql("t.{} AS {}", own, identifier(name)) for own, name in columns]
    return Sql("SUMMARIZE SELECT {} FROM ({}) AS t", listed(items), sql)
