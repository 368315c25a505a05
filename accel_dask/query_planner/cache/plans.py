"""The plan cache. The gateway plans all statements through this cache.

The literals in a statement decide which shards it reads, so a plan is valid only for those
literals. Work that does not depend on the literals is stored in a `KnownForm`. All statements of
one form share that object.
"""

from __future__ import annotations

from collections.abc import Hashable
from contextlib import nullcontext
from copy import copy
from dataclasses import replace
from typing import Final

from accel_dask.errors import QueryError
from accel_dask.query_planner.cache.form_plans import CachedPlan, TemplateCache, estimated_bytes
from accel_dask.query_planner.cache.known_form import KnownForm
from accel_dask.query_planner.plan import PlanContext, QueryDraft, QueryPlan
from accel_dask.sql.bind.resolve import resolve
from accel_dask.sql.cache import (
    DEFAULT_BUDGET,
    TREE_BYTES_PER_CHARACTER,
    BoundedCache,
    CacheBudget,
    Turn,
)
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.places import parse_with_places
from accel_dask.sql.frontends.duckdb.statement import check_complexity
from accel_dask.sql.lexer.fingerprint import DUCKDB, Fingerprint
from accel_dask.sql.tree import ParsedQuery


class PlanCache:
    """A thread-safe LRU cache of plans, keyed by statement and by statement form.

    The methods that parse or plan take an argument `turn`, with which the caller can limit how many
    statements are planned at once. All parsing and planning happens inside a `with turn():` block.
    On a cache hit, `turn` is not called.
    """

    def __init__(self, budget: CacheBudget = DEFAULT_BUDGET) -> None:
        self._budget: Final = budget
        self._plans = BoundedCache[Hashable, CachedPlan](budget.split(8))
        self._templates: Final[TemplateCache] = BoundedCache(budget.split(16, 5))
        self._fixed: Final = BoundedCache[Hashable, tuple[int, ...]](budget.split(16))
        """For each statement form, the positions of its fixed literals.

        A fixed literal, such as a LIMIT count, cannot be substituted. Two statements are cached
        separately if their fixed literals differ.
        """
        self._forms: Final = BoundedCache[Hashable, KnownForm](budget.split(2))

    def __len__(self) -> int:
        return len(self._plans)

    def draft(self) -> PlanCache:
        """Return a second cache, for plans that will be used with the next routing table.

        The two caches share their statement forms, but not their plans. Pass the second cache to
        `adopt` when the routing table has changed.
        """
        draft = copy(self)
        draft._plans = BoundedCache(self._budget.split(8))  # noqa: SLF001 - the copy is under construction
        return draft

    def adopt(self, draft: PlanCache) -> None:
        """Take over the plans of a cache created with `PlanCache.draft`."""
        self._plans.update(draft._plans)

    def plan(self, sql: str, context: PlanContext, turn: Turn = nullcontext) -> QueryPlan:
        """Return the plan for `sql` from the cache, or make the plan with `plan_query`.

        `context.avoid` and `context.only` must be unset. Statements that differ only in comments
        get the same plan, except for `QueryPlan.sql`.

        Raises:
            QueryError: If the statement is invalid, is not allowed, or names an unknown table.
            NotResident: If no executor can run the statement now.
        """
        if plan := self._cached_plan(sql, context):
            return plan
        form = DUCKDB.fingerprint(sql)
        if form.text == sql:
            return self._plan(sql, form, context, turn)
        plan = self._cached_plan(form.text, context) or self._plan(sql, form, context, turn)
        return replace(plan, sql=sql)

    def check(self, sql: str, context: PlanContext, turn: Turn = nullcontext) -> None:
        """Check that `sql` is allowed and that its datasets are ready to be queried.

        This does not check that an executor is available.

        Raises:
            QueryError: If the statement is invalid, is not allowed, or names an unknown table.
            NotResident: If one of its datasets has no epoch that is ready.
        """
        if self._cached_plan(sql, context):
            return
        known = self._known(sql, DUCKDB.fingerprint(sql), context, turn)
        resolve(QueryDraft(sql=sql, parsed=known.parsed), context)

    def statement(self, sql: str, context: PlanContext, turn: Turn = nullcontext) -> ParsedQuery:
        """Return the parsed and validated statement. The caller gets a private syntax tree.

        The tree is copied from the cache. The statement is parsed only if its statement form is not
        cached or the cached tree is in use.

        Raises:
            QueryError: If the statement is invalid or is not allowed.
        """
        form = DUCKDB.fingerprint(sql)
        parsed = self._known(sql, form, context, turn).private_copy(form)
        if parsed is None:
            with turn():
                parsed = parse_with_places(form, context)
        check_complexity(parsed.joins, parsed.set_operations, context.quota)
        return parsed

    def form_key(self, sql: str, context: PlanContext, turn: Turn = nullcontext) -> Hashable:
        """Return a key for `sql` that ignores the literal values in its conditions.

        Raises:
            QueryError: If the statement is invalid or is not allowed.
        """
        parsed = self._known(sql, DUCKDB.fingerprint(sql), context, turn).parsed
        return parsed.form, parsed.fixed

    def _known(self, sql: str, form: Fingerprint, context: PlanContext, turn: Turn) -> KnownForm:
        if known := self._find(form, context):
            return known
        with turn():
            return self._parse(sql, form, context)

    def _cached_plan(self, sql: str, context: PlanContext) -> QueryPlan | None:
        cached = self._plans.get((context.cache_key, sql))
        return cached.plan if cached is not None and cached.inputs.are_current(context) else None

    def _plan(self, sql: str, form: Fingerprint, context: PlanContext, turn: Turn) -> QueryPlan:
        known = self._find(form, context)
        cached = known.find(form, context) if known else None
        if cached is None:
            with turn():
                # Another statement of this form may have been parsed while this one waited.
                known = known or self._find(form, context) or self._parse(sql, form, context)
                cached = known.plan(form, context)
        key = context.cache_key, form.text
        self._plans.put(key, cached, estimated_bytes(cached.plan))
        return cached.plan

    def _find(self, form: Fingerprint, context: PlanContext) -> KnownForm | None:
        key = context.cache_key, form.key
        positions = self._fixed.get(key)
        if positions is None:
            return None
        return self._forms.get((key, *[(n, form.literals[n]) for n in positions]))

    def _parse(self, sql: str, form: Fingerprint, context: PlanContext) -> KnownForm:
        try:
            parsed = parse_with_places(form, context)
        except QueryError:
            if form.text != sql:  # Report the line and column in the text with its comments.
                parse(QueryDraft(sql=sql), context)
            raise
        known, key = KnownForm(parsed, self._templates), (context.cache_key, form.key)
        self._fixed.put(key, tuple(number for number, _ in parsed.fixed), 2 * len(sql))
        self._forms.put((key, *parsed.fixed), known, TREE_BYTES_PER_CHARACTER * len(form.text))
        return known
