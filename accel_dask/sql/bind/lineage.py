"""Finds the result columns that are plain copies of dataset columns."""

from __future__ import annotations

from dataclasses import dataclass

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.nodes import has_only


@dataclass(frozen=True, slots=True)
class Lineage:
    """The origin of a result's columns."""

    columns: tuple[tuple[Column, ...], ...] = ()
    """For each result column, the dataset columns from which its values are copied.

    A column of a UNION has several source columns, and a computed column has none. The tuple can
    have fewer elements than the result has columns. This happens if the planner cannot determine
    the last columns of the result.
    """
    rows_of: DatasetRoute | None = None
    """The dataset that a plain `SELECT ... FROM dataset [WHERE ...]` reads. Otherwise None."""


def lineage_of(names: Names) -> Lineage:
    """Trace each result column of a statement to the dataset columns that it is copied from."""
    query = names.parsed.tree.unnest()
    columns = tuple(
        tuple(names.at(place)[1] for place in column.copy_of)
        for column in names.columns_of(query).columns
    )
    source = query.args.get("from_")
    scan = names.scans.get(id(source.this)) if source is not None else None
    is_projection = (
        isinstance(query, exp.Select)
        and scan is not None
        and has_only(query, "expressions", "from_", "where")
        and has_only(scan.reference.node, "this", "db", "catalog", "alias")
    )
    return Lineage(columns, scan.route if scan is not None and is_projection else None)
