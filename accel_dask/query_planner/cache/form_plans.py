"""Plan templates, from which a statement's plan is built without running the planner.

A statement form is a statement with its literals replaced by placeholders. The literals in
conditions affect only which shards are read. Everything else in a plan follows from those shards,
the form and the routing table. So if two statements of one form read the same shards, their plans
differ only in the literals, and one plan can serve as a template for the other.

If a rollup matches the statement, the literals also decide which time buckets are only partly
selected. These buckets are called edges. The template's cache key then also describes the edges
(see `EdgeValues.layout`), and the template has extra placeholders for the start and end of each
edge.

If no template applies, the statement is planned from an outline if possible; see `outlines`.
"""

from __future__ import annotations

import logging
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from accel_dask.model.routing import DatasetRoute, ExecutorRoute, RoutingTable
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.cache.edges import FormEdges, has_parameters, with_edge_bounds
from accel_dask.query_planner.cache.outlines import FormOutlines, Outline
from accel_dask.query_planner.cache.pruning import FormPruning, ShardMasks, Values
from accel_dask.query_planner.distribute.split import split
from accel_dask.query_planner.month_starts import optimize_date_trunc
from accel_dask.query_planner.plan import Fragment, PlanContext, QueryDraft, QueryPlan
from accel_dask.query_planner.route import executors_of, in_order
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.cache import BoundedCache
from accel_dask.sql.frontends.duckdb.places import with_values
from accel_dask.sql.lexer.redaction import without_literals
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.printers.templates import SqlTemplate, marker

log = logging.getLogger(__name__)

_MAX_SQL: Final = 16 * 1024
"""The limit on the total length of the SQL in a template, in characters."""
_PLAN_BYTES: Final = 2048
"""The estimated size of a plan without its SQL."""


@dataclass(slots=True, eq=False)
class PlanInputs:
    """The dataset routes and the quota that were used to make some cached plans.

    The plans remain valid as long as these inputs do not change.
    """

    routing: RoutingTable
    """The latest routing table that is known to still contain `routes`."""
    quota: Quota
    routes: tuple[DatasetRoute, ...]
    """The datasets that the plans read. If empty, the plans depend on the whole routing table."""

    def are_current(self, context: PlanContext) -> bool:
        """Return whether the routes and the quota in `context` still match these inputs."""
        if self.routing is not context.routing:
            now = context.routing
            if not self.routes or self.routing.alike != now.alike:
                return False
            if any(now.datasets.get(route.dataset_id) != route for route in self.routes):
                return False
            self.routing = now
        return self.quota is context.quota or self.quota == context.quota


class CachedPlan(NamedTuple):
    """A plan and the inputs that decide whether it is still valid."""

    plan: QueryPlan
    inputs: PlanInputs


def estimated_bytes(plan: QueryPlan) -> int:
    """Estimate the memory that a cached plan retains."""
    return _PLAN_BYTES + 2 * (len(plan.sql) + sum(map(len, _physical_sql(plan))))


class _PlanTemplate(NamedTuple):
    """A plan with slots in its SQL. Each statement fills the slots with its own literals."""

    plan: QueryPlan
    """The plan from which the template was made."""
    fragment: Fragment
    """The executors' queries from `plan`, with placeholders instead of literals in their SQL."""
    sql: SqlTemplate
    parts: tuple[tuple[SqlTemplate, ...], ...]
    """The SQL templates of the queries that other executors run.

    `parts[i][j]` is the template for `fragment.inputs[i].parts[j]`.
    """
    hot: tuple[ExecutorRoute, ...]
    """The candidate executors that read from memory. They are tried before those in `cold`."""
    cold: tuple[ExecutorRoute, ...]

    def fill(self, sql: str, values: Values, seed: str) -> QueryPlan:
        """Return the plan for `sql`, filling the slots with the literals in `values`."""
        plan, fragment = self.plan, self.fragment
        candidates = fragment.candidates
        if len(candidates) > 1:
            candidates = (*in_order(self.hot, seed), *in_order(self.cold, seed))
        inputs = fragment.inputs and tuple(
            replace(
                source,
                parts=tuple(
                    replace(part, sql=template.fill(values))
                    for part, template in zip(source.parts, templates, strict=True)
                ),
            )
            for source, templates in zip(fragment.inputs, self.parts, strict=True)
        )
        return QueryPlan(
            tenant=plan.tenant,
            sql=sql,
            datasets=plan.datasets,
            fragments=(
                Fragment(
                    kind=fragment.kind,
                    sql=self.sql.fill(values),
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
            parameters=plan.parameters,
            rollups=plan.rollups,
            not_repeatable=plan.not_repeatable,
        )


class _Distributed(NamedTuple):
    """A cache entry that marks a query as distributed over several executors.

    The query's plan template is stored separately, under a key that includes a `_Distribution`.
    """

    executors: tuple[ExecutorRoute, ...]
    """All executors of the tenant."""


_Distribution = tuple[tuple[str, ...], tuple[int, ...]]
"""The extra part of the cache key for a distributed plan.

The first element lists the executors' addresses in order of preference. This order decides where
each shard is read.

The second element records which literals are equal. For example, the literals 5, 7, 5 give (0, 1,
0). Equal literals can make two subqueries identical, and the planner then runs only one of them.
"""
_Key = tuple[object, ShardMasks, Hashable, _Distribution | None]
"""The cache key of a template: (statement form, shards, `EdgeValues.layout`, distribution).

The first lookup uses None for both the layout and the distribution. If it finds a `FormEdges`
instead of a template, the lookup is repeated with the layout filled in. If it finds a
`_Distributed`, the lookup is repeated with the distribution filled in.
"""
TemplateCache = BoundedCache[_Key, _PlanTemplate | FormEdges | _Distributed]
"""The cache of plan templates. All statement forms share its memory budget."""


class FormPlans:
    """The plan templates of one statement form, valid until the routes or the quota change."""

    def __init__(
        self, inputs: PlanInputs, templates: TemplateCache, outlines: FormOutlines
    ) -> None:
        self.inputs: Final = inputs
        self._outlines: Final = outlines
        self._templates: Final = templates
        self._id: Final = object()
        """The token that identifies this statement form in the keys of the template cache.

        Using `self` as the key would keep the form's syntax tree in memory.
        """
        self._is_analyzed = False
        self._pruning: FormPruning | None = None
        """Selects the shards when this statement form is run with new literals.

        It is None if new literals might change more than the choice of shards.
        """

    def find(
        self, sql: str, values: Values, context: PlanContext, *, has_tree: bool = False
    ) -> CachedPlan | None:
        """Build the plan for `sql` from a cached template, or return None if no template applies.

        `values` lists the statement's literals. All statements of this form share one syntax tree.
        Set `has_tree` if the caller has exclusive use of that tree.
        """
        try:
            masks = self._pruning.masks(values, has_tree=has_tree) if self._pruning else None
            if masks is None:
                return None
            seed = context.seed or sql
            key: _Key = (self._id, masks, None, None)
            entry = self._templates.get(key)
            if isinstance(entry, FormEdges):
                edges = entry.of(values)
                key, values = (self._id, masks, edges.layout, None), [*values, *edges.bounds]
                entry = self._templates.get(key)
            if isinstance(entry, _Distributed):
                entry = self._templates.get((*key[:3], _distribution(entry, values, seed)))
            if not isinstance(entry, _PlanTemplate):
                return None
            return CachedPlan(entry.fill(sql, values, seed), self.inputs)
        except Exception as error:  # A bug here must not fail the query: it is planned normally.
            log.exception(
                "Failed to use a plan template for the statement: %s",
                without_literals(sql),
                exc_info=without_text(error),
            )
            return None

    def learn(
        self,
        draft: QueryDraft,
        plan: QueryPlan,
        values: Values,
        context: PlanContext,
        outline: Outline | None,
    ) -> None:
        """Store a template of `plan`, the plan that was made from `draft`.

        `outline` is the plan's outline, if it has one. The caller must have exclusive use of the
        form's syntax tree.
        """
        try:
            self._learn(draft, plan, values, context, outline)
        except Exception as error:  # A bug here must not fail the query, which has its plan.
            log.exception(
                "Failed to create a plan template for the statement: %s",
                without_literals(plan.sql),
                exc_info=without_text(error),
            )

    def _learn(
        self,
        draft: QueryDraft,
        plan: QueryPlan,
        values: Values,
        context: PlanContext,
        outline: Outline | None,
    ) -> None:
        original = draft.before_rollups or draft
        assert original.parsed is not None
        if outline is None:
            if original.is_rewritten or _place_values(draft) != list(values):
                return
            if original.parsed.places:
                outline = self._outlines.learn(draft, values, context)
        if not self._is_analyzed:
            self._is_analyzed, self._pruning = True, _form_pruning(original, plan)
        masks = self._pruning.masks(values, has_tree=True) if self._pruning else None
        if masks is None or sum(map(len, _physical_sql(plan))) > _MAX_SQL:
            return
        key: _Key = (self._id, masks, None, None)
        if draft.periods:
            if has_parameters(draft.periods):
                return
            form_edges = FormEdges(draft.periods, original.parsed)
            edges = form_edges.of(values)
            self._templates.put(key, form_edges, _PLAN_BYTES * len(draft.periods))
            key, values = (self._id, masks, edges.layout, None), [*values, *edges.bounds]
        if draft.spread is not None:
            entry = _Distributed(executors_of(context))
            self._templates.put(key, entry)
            key = (*key[:3], _distribution(entry, values, context.seed or plan.sql))
            # Creating a template repeats the expensive split pass, so wait until the same
            # distribution occurs a second time.
            if self._templates.get(key) is None:
                self._templates.put(key, entry)
                return
        if template := _template(draft, plan, values, context, outline):
            self._templates.put(key, template, 3 * estimated_bytes(plan))


def _distribution(entry: _Distributed, values: Values, seed: str) -> _Distribution:
    order = tuple(executor.address for executor in in_order(entry.executors, seed))
    return order, tuple(map(values.index, values))


def _form_pruning(draft: QueryDraft, plan: QueryPlan) -> FormPruning | None:
    """Return a `FormPruning` that selects the shards for new literals.

    Return None if new literals might change more than the choice of shards.
    """
    assert draft.parsed is not None
    if draft.is_rewritten or not draft.scans or not draft.parsed.places or len(plan.fragments) != 1:
        return None
    names = Names(draft)
    if not names.bindings.is_complete:
        return None
    routes = {node: scan.route for node, scan in names.scans.items()}
    return FormPruning(names.bindings, routes, draft.parsed.places)


def _place_values(draft: QueryDraft) -> list[str]:
    """Return the replaceable literals of the statement in `draft`."""
    assert draft.parsed is not None
    return [draft.parsed.text[place.start : place.end] for place in draft.parsed.places]


def _physical_sql(plan: QueryPlan) -> Iterator[str]:
    for fragment in plan.fragments:
        yield fragment.sql
        for source in fragment.inputs:
            yield from (part.sql for part in source.parts)


def _template(
    draft: QueryDraft,
    plan: QueryPlan,
    values: Values,
    context: PlanContext,
    outline: Outline | None,
) -> _PlanTemplate | None:
    """Build a template from `plan` by replacing its literals with slots.

    Return None if filling in the original `values` does not reproduce `plan` exactly.
    """
    # A distributed plan merges identical inputs, so literals with equal values must share a marker.
    slots = range(len(values)) if draft.spread is None else map(values.index, values)
    marked = _split_with([marker(slot) for slot in slots], draft, context, values, outline)
    (fragment,) = marked.fragments
    candidates = plan.fragments[0].candidates
    template = _PlanTemplate(
        plan=plan,
        fragment=fragment,
        sql=SqlTemplate.parse(fragment.sql),
        parts=tuple(
            tuple(SqlTemplate.parse(part.sql) for part in source.parts)
            for source in fragment.inputs
        ),
        hot=tuple(executor for executor in candidates if not executor.is_cold),
        cold=tuple(executor for executor in candidates if executor.is_cold),
    )
    if plan.reasons[len(plan.reasons) - len(marked.reasons) :] != marked.reasons:
        return None
    return template if template.fill(plan.sql, values, context.seed or plan.sql) == plan else None


def _split_with(
    markers: list[str],
    draft: QueryDraft,
    context: PlanContext,
    values: Values,
    outline: Outline | None,
) -> QueryDraft:
    """Return a copy of `draft` in which the executors' SQL has `markers` instead of literals.

    This can temporarily modify the syntax tree. The literals in `values` are written back before
    the function returns.
    """
    assert draft.parsed is not None
    count = len(draft.parsed.places)  # the remaining values are the bounds of edges
    if outline is not None:
        scans = tuple(with_edge_bounds(scan, markers[count:]) for scan in draft.scans)
        return outline.split(replace(draft, scans=scans, reasons=()), markers[:count], context)
    try:
        parsed = with_values(draft.parsed, markers[:count])
        scans = tuple(
            replace(with_edge_bounds(scan, markers[count:]), reference=reference)
            for scan, reference in zip(draft.scans, parsed.tables, strict=True)
        )
        marked = replace(draft, parsed=parsed, scans=scans, reasons=(), fragments=())
        return optimize_date_trunc(split(marked, context), context)
    finally:
        with_values(draft.parsed, values[:count])
