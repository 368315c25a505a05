"""The first half of compiling: from a statement to its bound tree with parameters."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from sqlglot import exp

from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.plan import PlanContext
from accel_dask.sql.bind.resolve import bound, resolve
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.unknown_columns import check_columns
from accel_dask.sql.calls import is_in_aggregate
from accel_dask.sql.frontends.duckdb.parameters import parameterized, rewritten
from accel_dask.sql.frontends.duckdb.statement import Statement
from accel_dask.sql.rewrites.constant_columns import constant_edits
from accel_dask.sql.rewrites.enum_order import with_enum_order
from accel_dask.sql.rewrites.pull_up import pulled_up
from accel_dask.sql.rewrites.session import session_edits


def bound_statement(
    statement: Statement,
    context: PlanContext,
    stores_periods: Callable[[Sequence[DatasetRoute]], bool] = lambda _: False,
) -> Names:
    """Bind `statement`, and apply the rewrites that every run needs.

    The bound statement depends on no statistic, and only on the literals in `ParsedQuery.fixed`.
    Those include the times inside aggregates if `stores_periods` holds for the statement's tables.

    Raises:
        QueryError: If the statement is invalid, is not allowed, or refers to an unknown table.
        NotResident: If one of its datasets has no epoch that is ready.
    """
    tenant, quota, has_definitions = context.tenant, context.quota, context.has_definitions
    parsed = statement.unshared(tenant, quota)
    routes = resolve(parsed, tenant, context.routing)
    if stores_periods(routes):
        values = tuple(one for one in parsed.literals if not is_in_aggregate(one.node))
        others = (one.number for one in parsed.literals if is_in_aggregate(one.node))
        parsed = replace(parsed, literals=values, fixed=tuple(sorted((*parsed.fixed, *others))))
    fixed = parsed.fixed
    # Authorization has added the ENUM casts of a statement with views or grants, from the types
    # that the user can see. Elsewhere they depend on the labels that the statement compares.
    if not has_definitions and (cast := with_enum_order(parsed, routes, tenant, quota)):
        parsed = replace(cast, fixed=(fixed := tuple(range(len(statement.fingerprint.literals)))))
    names = bound(parameterized(parsed), routes, has_definitions=has_definitions)
    if not has_definitions:  # Otherwise `accel_dask.access` has checked the visible columns.
        check_columns(names)
    if edits := [*session_edits(names, tenant), *constant_edits(names)]:
        parsed = replace(rewritten(names.parsed, edits, tenant, quota), fixed=fixed)
        names = bound(parsed, routes, has_definitions=has_definitions)
    return pulled_up(names, tenant, quota, context.routing)


def with_ctes_repeated(names: Names, context: PlanContext) -> Names:
    """Return a bound statement in which each SELECT that aggregates a CTE reads the CTE's tables.

    These SELECTs can read rollups. Without rollups, they can take twice as long as the original.
    """
    if not names.parsed.find_all(exp.CTE):
        return names
    return pulled_up(names, context.tenant, context.quota, context.routing, repeats=True)
