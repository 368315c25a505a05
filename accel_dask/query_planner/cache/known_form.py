"""The cache entry for a statement form.

Statements have the same form if they differ only in the literals of their conditions.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from accel_dask.query_planner.cache.form_plans import (
    CachedPlan,
    FormPlans,
    PlanInputs,
    TemplateCache,
)
from accel_dask.query_planner.cache.outlines import FormOutlines
from accel_dask.query_planner.cache.pruning import Values
from accel_dask.query_planner.pipeline import drafted, plan_of, plan_query
from accel_dask.query_planner.plan import PlanContext, QueryDraft
from accel_dask.sql.cache import MAX_INLINE_LENGTH
from accel_dask.sql.frontends.duckdb.copies import copy_parsed
from accel_dask.sql.frontends.duckdb.places import values_of, with_values
from accel_dask.sql.lexer.fingerprint import Fingerprint
from accel_dask.sql.tree import ParsedQuery


class KnownForm:
    """The syntax tree and the plan templates of one statement form.

    Only one statement can use the tree at a time. A statement that finds the tree in use is parsed
    separately.
    """

    def __init__(self, parsed: ParsedQuery, templates: TemplateCache) -> None:
        self.parsed: Final = parsed
        """The first statement that was parsed for this form. Later statements reuse its tree."""
        self._tree_token: Final = [True]
        """The lock on the syntax tree. The list is empty while the tree is in use.

        A list can serve as a lock because `pop` and `append` are atomic.
        """
        self._templates: Final = templates
        self._outlines: Final = FormOutlines()
        self._plans: tuple[FormPlans, ...] = ()
        """The templates for the two most recent sets of routes, newest first.

        Two sets are needed during a refresh. Clients still read the old epoch while the gateway
        warms its caches for the new epoch.
        """

    def find(self, form: Fingerprint, context: PlanContext) -> CachedPlan | None:
        """Build the plan for the statement `form` from a cached template.

        Return None if no template applies, in which case the caller must run the planner. The
        statement must be the same as `self.parsed`, except for its replaceable literals.
        """
        plans = self._current_plans(context)
        if plans is None:
            return None
        values = values_of(self.parsed, form)
        found = plans.find(form.text, values, context)
        if found is not None or sum(map(len, values)) > MAX_INLINE_LENGTH:
            return found
        with self._tree() as has_tree:
            return plans.find(form.text, values, context, has_tree=True) if has_tree else None

    def plan(self, form: Fingerprint, context: PlanContext) -> CachedPlan:
        """Plan a statement that has the same form as `parsed`.

        This raises the same errors as `plan_query`.
        """
        with self._tree() as has_tree:
            if not has_tree:
                plan = plan_query(form.text, context)
                return CachedPlan(plan, PlanInputs(context.routing, context.quota, plan.routes))
            plans, values = self._current_plans(context), values_of(self.parsed, form)
            found = plans and plans.find(form.text, values, context, has_tree=True)
            return found or self._run_passes(form.text, values, plans, context)

    def private_copy(self, form: Fingerprint) -> ParsedQuery | None:
        """Return a copy of the cached parse result, with the literals of `form` filled in.

        The caller owns the copied syntax tree. Return None if another statement is using the shared
        tree.
        """
        with self._tree() as has_tree:
            if not has_tree:
                return None
            return with_values(copy_parsed(self.parsed), values_of(self.parsed, form))

    def _current_plans(self, context: PlanContext) -> FormPlans | None:
        for plans in self._plans:
            if plans.inputs.are_current(context):
                return plans
        return None

    @contextmanager
    def _tree(self) -> Iterator[bool]:
        """Try to reserve the syntax tree without waiting, and yield whether that succeeded."""
        try:
            is_reserved = self._tree_token.pop()
        except IndexError:
            is_reserved = False
        try:
            yield is_reserved
        finally:
            if is_reserved:
                self._tree_token.append(True)

    def _run_passes(
        self, sql: str, values: Values, plans: FormPlans | None, context: PlanContext
    ) -> CachedPlan:
        parsed = QueryDraft(sql=sql, parsed=with_values(self.parsed, values))
        outlined = self._outlines.drafted(parsed, values, context)
        draft, outline = outlined or (drafted(parsed, context), None)
        plan = plan_of(draft, context)
        is_first = not self._plans
        if plans is None:
            inputs = PlanInputs(context.routing, context.quota, plan.routes)
            plans = FormPlans(inputs, self._templates, self._outlines)
            self._plans = plans, *self._plans[:1]
        if not is_first:  # Many forms occur only once, and are not worth a template.
            plans.learn(draft, plan, values, context, outline)
        return CachedPlan(plan, plans.inputs)
