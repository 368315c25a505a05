"""Replaces calls such as `now()` with a constant. The clock is read once per statement."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Hashable
from typing import Final

from msgspec import structs

from accel_dask.errors import QueryCancelled, QueryError
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import RoutingTable
from accel_dask.sql.cache import BoundedCache, CacheBudget
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.rewrites.clock import (
    ClockForm,
    ClockTemplate,
    clock_form,
    clock_template,
    may_read_clock,
)
from flightsql_gateway.pipeline.local import explained
from flightsql_gateway.pipeline.planning import Planner
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.request import TranslationContext
from flightsql_gateway.tenant_state import TenantLocal, TenantStates

_MAX_VARIANTS: Final = 8
"""The maximum number of cache entries for one statement form.

Statements have the same form if they differ only in their literals. They normally share an entry,
but some literals, such as a time zone, require a separate entry for each value.
"""


def utc_now() -> dt.datetime:
    """Return the current time in UTC, without a time zone."""
    return dt.datetime.now(dt.UTC).replace(tzinfo=None)


class ClockConstants:
    """Replaces calls such as `now()` with constants, using a cache per tenant. Thread-safe."""

    def __init__(self, planner: Planner, tenants: TenantStates, budget: CacheBudget) -> None:
        self._planner = planner
        self._templates = TenantLocal(
            tenants, lambda _: BoundedCache[str, tuple[ClockTemplate | None]](budget.split(2))
        )
        self._forms = TenantLocal(
            tenants, lambda _: BoundedCache[Hashable, tuple[ClockForm, ...]](budget.split(2))
        )

    def replace(
        self, query: Query, context: TranslationContext, is_cancelled: Callable[[], bool]
    ) -> Query:
        """Return `query` with calls such as `now()` replaced by constants.

        If the calls cannot be replaced, return `query` unchanged. The executor then reads the
        clock, and the result is not cached.
        """
        if query.constants is not None or query.catalog or not may_read_clock(query.sql):
            return query
        try:
            statement = explained(query.sql) or query.sql
            template = self._template(query, statement, is_cancelled)
        except QueryCancelled:
            raise
        except QueryError:
            return query  # A later stage reports the error, or runs the statement on a catalog.
        tenant = query.principal.tenant
        if template is None or (template.words and _is_column(template, tenant, context.routing())):
            return query
        try:
            sql = query.sql.removesuffix(statement) + template.fill(context.now())
        except (ValueError, OverflowError):
            return query  # DuckDB supports more years than Python does.
        return structs.replace(query, sql=sql, reads_clock=True)

    def _template(
        self, query: Query, statement: str, is_cancelled: Callable[[], bool]
    ) -> ClockTemplate | None:
        templates = self._templates[query.principal.tenant]
        entry = templates.get(statement)
        if entry is None:
            entry = (self._new_template(query, statement, is_cancelled),)
            templates.put(statement, entry, 1024 + 4 * len(statement))
        return entry[0]

    def _new_template(
        self, query: Query, statement: str, is_cancelled: Callable[[], bool]
    ) -> ClockTemplate | None:
        forms, form = self._forms[query.principal.tenant], DUCKDB.fingerprint(statement)
        variants = forms.get(form.key) or ()
        for variant in variants:
            if template := variant.template(form):
                return template
        parsed = self._planner.statement(structs.replace(query, sql=statement), is_cancelled)
        template = clock_template(parsed)
        if template and form.literals and (new := clock_form(form, parsed, template)):
            variants = (new, *variants)[:_MAX_VARIANTS]
            forms.put(form.key, variants, len(variants) * (2048 + 6 * len(statement)))
        return template


def _is_column(template: ClockTemplate, tenant: TenantId, table: RoutingTable) -> bool:
    """Return whether a word such as `current_date` might refer to a column, not the clock."""
    for name in template.tables:
        key: DatasetId | None = DatasetId(tenant, name)
        if key not in table.declared:
            key = next((k for k in table.declared.of(tenant) if folded(k.name) == name), None)
        route = key and (table.datasets.get(key) or table.fallbacks.get(key))
        if not route or any(
            word in folded(f"{column.name} {column.type}")
            for column in route.columns
            for word in template.words
        ):
            return True
    return False
