"""Everything that is known of a tenant's statements that differ in values only."""

from __future__ import annotations

from typing import Final

from accel_dask.query_planner.cache.form_plans import Basis, FormPlans, KeptPlan, PatternCache
from accel_dask.query_planner.gate.places import values_of, with_values
from accel_dask.query_planner.pipeline import drafted, plan_of, plan_query
from accel_dask.query_planner.plan import ParsedQuery, PlanContext, QueryDraft
from accel_dask.query_planner.prune.values import Values
from accel_dask.sql_text.literals import Form


class KnownForm:
    """Owns the parsed tree, with the facts that passes found out of it, and the plans made of it.

    Safe to use from several threads: the tree is in the hands of one query at a time, and another
    one is planned as if nothing was known.
    """

    def __init__(self, parsed: ParsedQuery, patterns: PatternCache) -> None:
        self.parsed: Final = parsed
        """One of the statements."""
        self._free = [True]
        """Empty while a query has the tree."""
        self._patterns = patterns
        self._plans: FormPlans | None = None

    def plan(self, sql: str, form: Form, context: PlanContext) -> KeptPlan:
        """As `plan_query`, of a statement that `parsed` fits."""
        values = values_of(self.parsed, sql, form)
        plans = self._plans
        if plans is not None and not plans.basis.holds(context):
            plans = None
        kept = None if plans is None else plans.filled(sql, values, context)
        if kept is not None:
            return kept
        try:
            self._free.pop()
        except IndexError:
            plan = plan_query(sql, context)
            return KeptPlan(plan, Basis(context.routing, context.quota, plan.routes))
        try:
            kept = None if plans is None else plans.filled(sql, values, context, has_tree=True)
            return kept or self._made(sql, values, plans, context)
        finally:
            self._free.append(True)

    def _made(
        self, sql: str, values: Values, plans: FormPlans | None, context: PlanContext
    ) -> KeptPlan:
        """What the passes make, learned into `plans`, or into new ones."""
        parsed = with_values(self.parsed, values)
        draft = drafted(QueryDraft(sql=sql, parsed=parsed), context)
        plan = plan_of(draft, context)
        is_first = self._plans is None
        if plans is None:
            basis = Basis(context.routing, context.quota, plan.routes)
            plans = self._plans = FormPlans(basis, self._patterns)
        if not is_first:  # much comes once and never again
            plans.learn(draft, plan, values, context)
        return KeptPlan(plan, plans.basis)
