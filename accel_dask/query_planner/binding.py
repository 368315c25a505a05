"""The first half of compiling: from a statement to its bound tree with parameters."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from accel_dask.errors import QueryError
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import quoted_text
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.plan import PlanContext
from accel_dask.query_planner.prune.bounds import extremum_of, is_unique
from accel_dask.query_planner.regrouping import aggregated_branches, joined_list, merged_aggregates
from accel_dask.query_planner.select_lists import select_list_edits
from accel_dask.sql.bind.resolve import bound, resolve
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.unknown_columns import check_columns
from accel_dask.sql.constants import Evaluator, evaluator
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.frontends.duckdb.parameters import parameterized, rewritten, with_shared_times
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.rewrites.aliases import alias_edits
from accel_dask.sql.rewrites.constant_columns import constant_edits, parameterized_constants
from accel_dask.sql.rewrites.enum_order import with_enum_order
from accel_dask.sql.rewrites.implied_periods import period_edits
from accel_dask.sql.rewrites.min_max import Extremum, min_max_edits
from accel_dask.sql.rewrites.pull_up import Unsafe, edited, join_edits, pulled_up
from accel_dask.sql.rewrites.session import session_edits
from accel_dask.sql.rewrites.unique_counts import UniqueCount
from accel_dask.sql.tree import MAX_TEXT_BYTES, Edit, Values


def bound_statement(
    statement: Statement,
    context: PlanContext,
    stored_times: Callable[[Sequence[DatasetRoute]], Set[int]] = lambda _: frozenset(),
) -> Names:
    """Bind `statement`, and apply the rewrites that every run needs.

    The bound statement depends on no statistic, and only on its fixed literals and assumptions.
    The `stored_times` of its tables do not become parameters outside conditions.

    Raises:
        QueryError: If the statement is invalid, is not allowed, or refers to an unknown table.
        NotResident: If one of its datasets has no epoch that is ready.
    """
    tenant, quota, has_definitions = context.tenant, context.quota, context.has_definitions
    parsed = statement.unshared(tenant, quota)
    routes = resolve(parsed, tenant, context.routing)
    # Authorization has added the ENUM casts of a statement with views or grants, from the types
    # that the user can see. Elsewhere they depend on the labels that the statement compares.
    if not has_definitions and (cast := with_enum_order(parsed, routes, tenant, quota)):
        parsed = replace(cast, fixed=tuple(range(len(statement.fingerprint.literals))))
    parsed = with_shared_times(parsed, statement.fingerprint.literals, stored_times(routes))
    names = bound(parameterized(parsed), routes, has_definitions=has_definitions)
    if not has_definitions:  # Otherwise `accel_dask.access` has checked the visible columns.
        check_columns(names)
    if edits := session_edits(names, tenant):
        # This rewrite cannot be skipped, so its result can be as long as an executor accepts.
        parsed = rewritten(names.parsed, edits, tenant, quota, max_bytes=8 * MAX_TEXT_BYTES)
        names = bound(parsed, routes, has_definitions=has_definitions)
    names = _optimized(names, join_edits, context)
    names = _optimized(names, partial(alias_edits, clause="where"), context)
    names = _optimized(names, constant_edits, context)
    return _optimized(pulled_up(names, tenant, quota, context.routing), period_edits, context)


def flattened(names: Names, context: PlanContext) -> Names:
    """Return the form of a bound statement in which the most aggregates read tables directly.

    It has a copy of a CTE for each SELECT that aggregates the CTE, and the changes of `regrouping`
    and `select_lists`. This form can read more rollups. Without rollups, it can be much slower.
    """
    names = _optimized(names, select_list_edits, context)
    rules = merged_aggregates, aggregated_branches, joined_list
    return pulled_up(names, context.tenant, context.quota, context.routing, rules, repeats=True)


class StatisticsParameters(NamedTuple):
    """The parameters that replace a statement's subqueries for a minimum or maximum."""

    extrema: Sequence[Extremum]
    constants: Sequence[Evaluator]
    """The expressions that the subqueries compute from the parameters."""

    def added_to(
        self, values: Values, routes: Sequence[DatasetRoute]
    ) -> tuple[Values, set[tuple[DatasetId, int]]] | None:
        """Return `values` followed by these parameters, and the shards that they come from.

        Return None if the subqueries must run, because a value is unknown or might cause an error.
        """
        extended, shards = [*values], set()
        for table, column, is_max, _ in self.extrema:
            if (found := extremum_of(routes[table], column, is_max=is_max)) is None:
                return None
            extended.append(quoted_text(found[0]))
            shards.add((routes[table].dataset_id, found[1]))
        return (extended, shards) if all(one(extended) for one in self.constants) else None


def with_statistics(
    names: Names, context: PlanContext
) -> tuple[Names, StatisticsParameters] | None:
    """Apply `min_max_edits`. Return None unless a condition then compares with a constant."""
    if len(names.scans) < 2 or not names.bindings.is_complete:
        return None
    values = names.parsed.assumptions.with_derived(names.parsed.assumptions.examples)
    try:
        edits, extrema = min_max_edits(names, len(values))
        if not edits:
            return None
        names = _edited(names, edits, context)
        constants = [*map(evaluator, parameterized_constants(names.parsed))]
        edits = [*constant_edits(names, [*values, *(one.example for one in extrema)])]
        if not edits:
            return None
        names = _edited(names, edits, context)
        names = pulled_up(names, context.tenant, context.quota, context.routing)
    except QueryError, Unsafe:  # For example, the statement has become too long.
        return None
    return names, StatisticsParameters(extrema, constants)


def proven_edits(counts: Iterable[UniqueCount], routes: Sequence[DatasetRoute]) -> tuple[Edit, ...]:
    """Return the edits of those `counts` whose keys are unique. `routes` has each table's route."""
    return tuple(
        edit
        for edit, keys in counts
        if all(any(is_unique(routes[table], column) for table, column in key) for key in keys)
    )


def with_plain_counts(names: Names, edits: Sequence[Edit], context: PlanContext) -> Names:
    """Apply the `proven_edits`, unless the gate rejects the result."""
    return _optimized(
        names, lambda _: [*edits, *name_preserving_edits(names.parsed, edits)], context
    )


def _optimized(
    names: Names, edits_of: Callable[[Names], Iterable[Edit]], context: PlanContext
) -> Names:
    """Apply an optional rewrite, unless the gate rejects its result, for example as too long."""
    edits = [*edits_of(names)]
    with suppress(QueryError):
        return _edited(names, edits, context) if edits else names
    return names


def _edited(names: Names, edits: Sequence[Edit], context: PlanContext) -> Names:
    return edited(names, edits, context.tenant, context.quota, context.routing)
