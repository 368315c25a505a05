"""Plans by statement: the way to a plan for whoever answers queries.

A plan is for the very values of its statement, which decide what is pruned. What does not depend on
them is owned by a `KnownForm`, and shared by all statements that differ in values only.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from accel_dask.model.ids import TenantId
from accel_dask.query_planner.bind.resolve import resolve
from accel_dask.query_planner.cache.form_plans import KeptPlan, PatternCache
from accel_dask.query_planner.cache.known_form import KnownForm
from accel_dask.query_planner.gate.copies import copy_parsed
from accel_dask.query_planner.gate.places import (
    fits,
    parse_with_places,
    plain_form,
    values_of,
    with_values,
)
from accel_dask.query_planner.gate.statement import check_complexity
from accel_dask.query_planner.plan import ParsedQuery, PlanContext, QueryDraft, QueryPlan
from accel_dask.query_planner.recently_used import RecentlyUsed
from accel_dask.sql_text.literals import Form

_MAX_FORMS: Final = 300
"""Their trees cost memory."""
_MAX_VARIANTS: Final = 4
"""Of one form, for other literals that are no values."""

_Limits = tuple[tuple[str, int], ...]


class PlanCache:
    """Plans used last. Safe to use from several threads: a plan that is made twice is only wasted
    work."""

    def __init__(self, capacity: int = 1000) -> None:
        self._plans: RecentlyUsed[tuple[TenantId, _Limits, str], KeptPlan] = RecentlyUsed(capacity)
        self._forms: RecentlyUsed[tuple[TenantId, _Limits, str], tuple[KnownForm, ...]] = (
            RecentlyUsed(min(capacity, _MAX_FORMS))
        )
        self._patterns: PatternCache = RecentlyUsed(capacity)

    def __len__(self) -> int:
        return len(self._plans)

    def plan(self, sql: str, context: PlanContext) -> QueryPlan:
        """As `plan_query`, of a `context` that rules out no executor or shard."""
        key = context.tenant, context.asked, sql
        kept = self._plans.get(key)
        if kept is None or not kept.basis.holds(context):
            form = plain_form(sql)
            kept = self._known(sql, form, context).plan(sql, form, context)
        self._plans.keep(key, kept)
        return kept.plan

    def check(self, sql: str, context: PlanContext) -> None:
        """The gate, and whether all tables are known and served; nothing about executors.

        Raises:
            QueryError, NotResident: as `plan_query`.
        """
        known = self._known(sql, plain_form(sql), context)
        resolve(QueryDraft(sql=sql, parsed=known.parsed), context)

    def statement(self, sql: str, context: PlanContext) -> ParsedQuery:
        """Return `sql` as it passed the gate, with a syntax tree that belongs to the caller.

        The statement is parsed only if its statement form is not cached.

        Raises:
            QueryError: If the gate rejects the statement.
        """
        form = plain_form(sql)
        parsed = self._known(sql, form, context).parsed
        check_complexity(parsed.joins, parsed.set_operations, context.quota)
        return with_values(copy_parsed(parsed), values_of(parsed, sql, form))

    def form_key(self, sql: str, context: PlanContext) -> Hashable:
        """Equal for statements that differ only in values of conditions. Raises as `check`."""
        parsed = self._known(sql, plain_form(sql), context).parsed
        return parsed.form, parsed.fixed

    def _known(self, sql: str, form: Form, context: PlanContext) -> KnownForm:
        key = context.tenant, context.asked, form.text
        variants = self._forms.get(key) or ()
        for known in variants:
            if fits(known.parsed, sql, form):
                break
        else:
            known = KnownForm(parse_with_places(sql, form, context), self._patterns)
        if not variants or variants[0] is not known:
            variants = (known, *(other for other in variants if other is not known))[:_MAX_VARIANTS]
        self._forms.keep(key, variants)
        return known
