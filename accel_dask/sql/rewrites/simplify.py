"""Chooses the rewrite that must precede `clock`, because it exposes a statement's period."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.parameters import parameterized, unshared
from accel_dask.sql.rewrites.optional_filters import has_optional_filters, optional_filters
from accel_dask.sql.rewrites.time_ranges import compared_outputs, filters_computed_time
from accel_dask.sql.subtrees import Subtree
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import ParsedQuery, Values

Merge = Callable[[ParsedQuery], Names | None]
"""Binds a statement and pulls up its subqueries. It returns None if there are none to pull up."""


class Simplification(NamedTuple):
    """A compiled rewrite. It serves all values of the statement's parameters."""

    fill: Callable[[Values], str | None]
    """Returns the new statement, or None if the rewrite does not apply to the values."""
    composed: Callable[[ParsedQuery, Values, Merge], str]
    """Returns the same with its parts, given the tree with these values."""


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
    if found := optional_filters(names, literals):
        return Simplification(found.fill, lambda tree, values, _: found.composed(tree, values))
    if filters_computed_time(names) and (merged := merge(names.parsed)):
        return Simplification(SqlTemplate.parse(merged.parsed.text).fill, _merged)
    return None


def _merged(parsed: ParsedQuery, _: Values, merge: Merge) -> str:
    return Subtree.of(merged.parsed) if (merged := merge(parsed)) else ""
