"""Chooses the rewrite that must precede `clock`, because it exposes a statement's period."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.parameters import parameterized, unshared
from accel_dask.sql.rewrites.optional_filters import (
    OptionalFilters,
    has_optional_filters,
    optional_filters,
)
from accel_dask.sql.rewrites.time_ranges import compared_outputs, filters_computed_time
from accel_dask.sql.subtrees import Subtree
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import ParsedQuery, Values

Merge = Callable[[ParsedQuery], Names | None]
"""Binds a statement and pulls up its subqueries. It returns None if there are none to pull up."""


class Simplification(NamedTuple):
    """The compiled rewrites, of which the first that applies to a run's values is used."""

    filters: OptionalFilters | None
    merged: SqlTemplate | None
    """The statement with its subqueries pulled up."""

    def fill(self, values: Values) -> str | None:
        """Return the new statement, or None if no rewrite applies to `values`."""
        simpler = self.filters.fill(values) if self.filters else None
        return simpler or (self.merged.fill(values) if self.merged else None)

    def composed(self, parsed: ParsedQuery, values: Values, merge: Merge) -> str:
        """Return the result of `fill` with its parts. `parsed` is the tree with these `values`."""
        if self.filters and self.filters.fill(values):
            return self.filters.composed(parsed, values)
        return Subtree.of(merged.parsed) if (merged := merge(parsed)) else ""


def may_simplify(parsed: ParsedQuery) -> bool:
    """Return False if `simplification` finds nothing, whatever the columns' types are."""
    return has_optional_filters(parsed) or bool(compared_outputs(parsed))


def simplification(
    parsed: ParsedQuery,
    literals: int,
    routes: Sequence[DatasetRoute],
    merge: Merge,
    *,
    has_definitions: bool,
) -> Simplification | None:
    """Compile the rewrite of a statement with this number of `literals`, if it needs one.

    Raises:
        QueryError: If the statement cannot be bound to `routes`, which has each table's route.
    """
    if not routes or not may_simplify(parsed):
        return None
    names = bound(parameterized(unshared(parsed)), routes, has_definitions=has_definitions)
    filters = optional_filters(names, literals)
    merged = merge(names.parsed) if filters_computed_time(names) else None
    template = SqlTemplate.parse(merged.parsed.text) if merged else None
    return Simplification(filters, template) if filters or template else None
