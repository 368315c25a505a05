"""Plans of one form of statements: new values mostly give a plan that was made before.

Values decide which shards may match. All else of a plan follows from those, from the form and from
what is routed where; so where other values of a form leave the same shards, their plan is this one
with their text put in. Plans over rollups are not kept so: values decide in more ways which of
them answers.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from accel_dask.model.routing import DatasetRoute, ExecutorRoute, RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.bind.scopes import Names
from accel_dask.query_planner.distribute.split import split
from accel_dask.query_planner.gate.places import with_values
from accel_dask.query_planner.log_privacy import without_text
from accel_dask.query_planner.month_starts import optimize_date_trunc
from accel_dask.query_planner.plan import Fragment, PlanContext, QueryDraft, QueryPlan
from accel_dask.query_planner.prune.values import Kept, ValueFilters, Values
from accel_dask.query_planner.recently_used import RecentlyUsed
from accel_dask.query_planner.route import executors_of, in_order
from accel_dask.sql_text.literals import without_literals

log = logging.getLogger(__name__)

_MAX_SQL: Final = 16 * 1024
"""Characters of a fragment that is kept so."""
_MAX_SPREAD: Final = 300

_FIRST_MARK: Final = 0xE000
_MAX_MARKS: Final = 0xF900 - _FIRST_MARK
_MARKED: Final = re.compile(r"([\ue000-\uf8ff])\1*")
"""Characters that stand for nothing, each for one value for as long as this is: no statement that
has a form holds them."""


@dataclass(slots=True, eq=False)
class Basis:
    """What plans were made on: they hold for as long as this does."""

    routing: RoutingTable
    """The latest that is the same for them."""
    quota: Quota
    routes: tuple[DatasetRoute, ...]
    """What they read; none: they may run on any executor of that very table."""

    def holds(self, context: PlanContext) -> bool:
        """Whether a new plan would be the same."""
        if self.routing is not context.routing:
            now = context.routing
            if not self.routes or self.routing.alike != now.alike:
                return False
            if any(now.datasets.get(route.dataset_id) != route for route in self.routes):
                return False
            self.routing = now
        return self.quota is context.quota or self.quota == context.quota


class KeptPlan(NamedTuple):
    """A plan, and for how long it holds."""

    plan: QueryPlan
    basis: Basis


class _Text(NamedTuple):
    """SQL without its values."""

    pieces: tuple[str, ...]
    """Pieces of text and, between them, values."""
    holes: tuple[tuple[int, int], ...]
    """Index into `pieces` of each value, and its number."""

    def filled(self, values: Values) -> str:
        pieces = list(self.pieces)
        for at, number in self.holes:
            pieces[at] = values[number]
        return "".join(pieces)


class _Pattern(NamedTuple):
    """A plan without its values."""

    plan: QueryPlan
    """For some values."""
    fragment: Fragment
    """Its own, of marks in place of values."""
    text: _Text
    """Of the fragment."""
    parts: tuple[tuple[_Text, ...], ...]
    """Of the parts of each of its inputs."""
    hot: tuple[ExecutorRoute, ...]
    """Candidates, as `cold`, which come after them."""
    cold: tuple[ExecutorRoute, ...]

    def filled(self, sql: str, values: Values, seed: str) -> QueryPlan:
        """The plan of `sql`, which has `values`."""
        plan, fragment = self.plan, self.fragment
        candidates = fragment.candidates
        if len(candidates) > 1:
            candidates = (*in_order(self.hot, seed), *in_order(self.cold, seed))
        inputs = tuple(
            replace(
                source,
                parts=tuple(
                    replace(part, sql=text.filled(values))
                    for part, text in zip(source.parts, texts, strict=True)
                ),
            )
            for source, texts in zip(fragment.inputs, self.parts, strict=True)
        )
        return QueryPlan(
            tenant=plan.tenant,
            sql=sql,
            datasets=plan.datasets,
            fragments=(
                Fragment(
                    kind=fragment.kind,
                    sql=self.text.filled(values),
                    tokens=fragment.tokens,
                    candidates=candidates,
                    inputs=inputs,
                    parameters=fragment.parameters,
                ),
            ),
            limits=plan.limits,
            verdict=plan.verdict,
            reasons=plan.reasons,
            routes=plan.routes,
        )


_Case = tuple[tuple[str, ...], tuple[int, ...]]
"""Where no executor has everything: the order of executors, which decides who reads what, and of
each value the first one that equals it, for inputs that are equal are one."""
_Key = tuple["FormPlans", Kept, _Case | None]
PatternCache = RecentlyUsed[_Key, _Pattern | None]
"""None: seen once. How a query is cut into parts is only learned where it comes again."""


class FormPlans:
    """Plans without their values, all on one basis."""

    def __init__(self, basis: Basis, patterns: PatternCache) -> None:
        """`patterns`: those of all forms, so that together they have a limit."""
        self.basis: Final = basis
        self._patterns: Final = patterns
        self._spread: RecentlyUsed[Kept, tuple[ExecutorRoute, ...]] = RecentlyUsed(_MAX_SPREAD)
        """All executors of the tenant, for shards that none of them has together."""
        self._is_new = True
        self._filters: ValueFilters | None = None
        """None: values decide more than is read of them."""

    def filled(
        self, sql: str, values: Values, context: PlanContext, *, has_tree: bool = False
    ) -> KeptPlan | None:
        """The plan of `sql`, which has `values`; None: none is known that fits them. Some values
        are only understood with the form's tree in hand."""
        try:
            if has_tree and not (self._filters and self._filters.look_at(values)):
                return None
            kept = None if self._filters is None else self._filters.kept(values)
            if kept is None:
                return None
            seed = context.seed or sql
            key = self._key(kept, values, seed)
            pattern = self._patterns.get(key)
            if pattern is None:
                return None
            self._patterns.keep(key, pattern)
            return KeptPlan(pattern.filled(sql, values, seed), self.basis)
        except Exception as error:  # the passes plan it as well: this must not cost the answer
            log.exception(
                "a plan that is kept by its form is not used: %s",
                without_literals(sql),
                exc_info=without_text(error),
            )
            return None

    def learn(
        self, draft: QueryDraft, plan: QueryPlan, values: Values, context: PlanContext
    ) -> None:
        """Keep `plan`, which `draft` has become and nobody else fills meanwhile."""
        try:
            self._learn(draft, plan, values, context)
        except Exception as error:  # as above
            log.exception(
                "a plan is not kept by its form: %s",
                without_literals(plan.sql),
                exc_info=without_text(error),
            )

    def _learn(
        self, draft: QueryDraft, plan: QueryPlan, values: Values, context: PlanContext
    ) -> None:
        assert draft.parsed is not None
        if self._is_new:
            self._is_new, self._filters = False, _filters(draft, plan)
        if self._filters is None:
            return
        self._filters.look_at(values)
        kept = self._filters.kept(values)
        if kept is None or sum(map(len, _texts(plan.fragments[0]))) > _MAX_SQL:
            return
        if draft.spread is not None:
            self._spread.keep(kept, executors_of(context))
        key = self._key(kept, values, context.seed or plan.sql)
        if draft.spread is not None and key not in self._patterns:
            self._patterns.keep(key, None)
            return
        pattern = _pattern(draft, plan, values, context)
        if pattern is not None:
            self._patterns.keep(key, pattern)

    def _key(self, kept: Kept, values: Values, seed: str) -> _Key:
        """What decides the plan."""
        executors = self._spread.get(kept)
        if executors is None:
            return self, kept, None
        order = tuple(executor.address for executor in in_order(executors, seed))
        return self, kept, (order, tuple(map(values.index, values)))


def _filters(draft: QueryDraft, plan: QueryPlan) -> ValueFilters | None:
    """What values decide of the shards that are read; None: they may decide more."""
    assert draft.parsed is not None
    if (
        draft.is_rewritten
        or not draft.scans
        or any(scan.route.rollups for scan in draft.scans)
        or plan.parameters
        or not 0 < len(draft.parsed.places) <= _MAX_MARKS
        or len(plan.fragments) != 1
    ):
        return None
    names = Names(draft)
    if not names.bindings.is_complete:
        return None
    routes = {node: scan.route for node, scan in names.scans.items()}
    return ValueFilters(names.bindings, routes, draft.parsed.places)


def _texts(fragment: Fragment) -> Iterator[str]:
    yield fragment.sql
    for source in fragment.inputs:
        yield from (part.sql for part in source.parts)


def _pattern(
    draft: QueryDraft, plan: QueryPlan, values: Values, context: PlanContext
) -> _Pattern | None:
    """None: `plan` is not what comes of it."""
    # Where parts are spread, inputs that are equal are one: there equal values have equal marks.
    numbers = range(len(values)) if draft.spread is None else map(values.index, values)
    marks = [
        chr(_FIRST_MARK + number) * len(value)
        for number, value in zip(numbers, values, strict=True)
    ]
    marked = _cut_with(marks, draft, context, values)
    (fragment,) = marked.fragments
    candidates = plan.fragments[0].candidates
    pattern = _Pattern(
        plan=plan,
        fragment=fragment,
        text=_text(fragment.sql),
        parts=tuple(tuple(_text(part.sql) for part in source.parts) for source in fragment.inputs),
        hot=tuple(executor for executor in candidates if not executor.is_cold),
        cold=tuple(executor for executor in candidates if executor.is_cold),
    )
    texts = (pattern.text, *(text for texts in pattern.parts for text in texts))
    has_values = all(number < len(values) for text in texts for _, number in text.holes)
    has_reasons = plan.reasons[len(plan.reasons) - len(marked.reasons) :] == marked.reasons
    if not (has_values and has_reasons):
        return None
    return pattern if pattern.filled(plan.sql, values, context.seed or plan.sql) == plan else None


def _text(sql: str) -> _Text:
    """`sql`, which has marks."""
    pieces: list[str] = []
    holes: list[tuple[int, int]] = []
    at = 0
    for mark in _MARKED.finditer(sql):
        pieces += (sql[at : mark.start()], "")
        holes.append((len(pieces) - 1, ord(mark[1]) - _FIRST_MARK))
        at = mark.end()
    return _Text((*pieces, sql[at:]), tuple(holes))


def _cut_with(
    marks: list[str], draft: QueryDraft, context: PlanContext, values: Values
) -> QueryDraft:
    """`draft`, which is routed, with fragments of `marks` in place of `values`: nothing in how they
    are cut can come of a value."""
    assert draft.parsed is not None
    try:
        parsed = with_values(draft.parsed, marks)
        marked = replace(draft, parsed=parsed, reasons=(), fragments=())
        return optimize_date_trunc(split(marked, context), context)
    finally:
        with_values(draft.parsed, values)
