"""Builds outlines, which let the planner reuse the SQL that it generates for executors.

An *outline* is that SQL with a placeholder for each literal and each table. Statements that differ
only in their literals can share an outline.

The planner has two groups of passes. The first group decides what to read: the shards, the rollups
and the executors. The second group rewrites the statement's text, and depends only on the columns
and on the chosen rollups.

An outline stores the result of the second group. It therefore remains valid when the shards, the
time period, the executors or the epoch change. The first group still runs for each statement.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from accel_dask.model.datasets.dataset import Rollup
from accel_dask.model.datasets.rollup import rollup_name
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.cache.pruning import Values
from accel_dask.query_planner.distribute.split import (
    dataset_scans,
    scan_sql,
    statement_sql,
    with_fragment,
)
from accel_dask.query_planner.month_starts import optimize_date_trunc
from accel_dask.query_planner.pipeline import pruned
from accel_dask.query_planner.plan import PlanContext, QueryDraft
from accel_dask.query_planner.query_limits import bound
from accel_dask.query_planner.rollup.rollups import choose_rollups
from accel_dask.query_planner.route import route
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.frontends.duckdb.places import with_values
from accel_dask.sql.printers.templates import SqlTemplate, marker
from accel_dask.sql.rewrites.duckdb_workarounds import work_around_engine_bugs
from accel_dask.sql.tree import ParsedQuery

_MAX_OUTLINES: Final = 6
"""The maximum number of outlines for one statement form.

A form needs a separate outline for each rollup that it reads.
"""

_Inputs = tuple[Quota, list[tuple[DatasetId, tuple[Column, ...], Rollup | None]]]
"""The inputs of an outline, other than the statement form.

The first element is the quota. The second has a (dataset, columns, rollup) tuple for each table.
"""


class Outline(NamedTuple):
    """The SQL that a single executor runs for the statements of one form."""

    inputs: _Inputs
    parsed: ParsedQuery
    """The parsed statement, after it was rewritten to read rollups.

    It still contains the literals of an earlier statement of the same form.
    """
    sql: SqlTemplate
    """The SQL template.

    Its first slots are filled with the statement's literals. The remaining slots are filled with
    the SQL that the functions in `parts` return.
    """
    parts: tuple[Callable[[QueryDraft], str], ...]
    """Functions that each generate a shard-specific piece of the SQL, such as a FROM item."""
    reasons: tuple[str, ...]
    """The plan notes from the planner passes that are skipped when this outline is used."""

    def split(self, draft: QueryDraft, values: Values, context: PlanContext) -> QueryDraft:
        """Return `draft` with the SQL for a single executor added. The SQL comes from this outline.

        The outline's slots receive the literals in `values` and the SQL for the draft's scans.
        """
        parts = [part(draft) for part in self.parts]
        return optimize_date_trunc(with_fragment(draft, self.sql.fill([*values, *parts])), context)


class FormOutlines:
    """The outlines of one statement form. Callers must have exclusive use of its syntax tree."""

    def __init__(self) -> None:
        self._outlines: list[Outline] = []

    def drafted(
        self, draft: QueryDraft, values: Values, context: PlanContext
    ) -> tuple[QueryDraft, Outline] | None:
        """Use a stored outline to finish planning `draft`. Return None if no outline applies.

        `values` are the statement's literals. This raises the same errors as `plan_query`.
        """
        if not self._outlines:
            return None
        if not context.seed:
            context = replace(context, seed=draft.sql)
        draft = pruned(draft, context)
        if draft.is_rewritten:
            return None
        draft, _ = choose_rollups(draft, context)
        inputs = _inputs(draft, context)
        outline = next((one for one in self._outlines if one.inputs == inputs), None)
        if outline is None:
            return None
        scans = draft.scans
        if draft.before_rollups is not None:
            scans = _with_references(scans, outline.parsed)
        draft = replace(
            draft, parsed=outline.parsed, scans=scans, reasons=(*draft.reasons, *outline.reasons)
        )
        draft = route(bound(draft, context), context)
        return None if draft.spread else (outline.split(draft, values, context), outline)

    def learn(self, draft: QueryDraft, values: Values, context: PlanContext) -> Outline | None:
        """Build an outline from the finished `draft`, store the outline, and return it.

        `values` are the statement's literals. Return None if the SQL depends on anything outside
        `_Inputs`.
        """
        assert draft.parsed is not None
        # The SQL for a series contains a limit, which depends on the number of rows in the shards.
        if draft.spread or draft.parsed.series:
            return None
        parts: list[Callable[[QueryDraft], str]] = []

        def slot(part: Callable[[QueryDraft], str]) -> str:
            parts.append(part)
            return marker(len(values) + len(parts) - 1)

        def table(scan: Scan, columns: Callable[[], Sequence[Column]]) -> str:
            index, used = [one is scan for one in scans].index(True), columns()
            return slot(lambda later: scan_sql(later.scans[index], lambda: used))

        def from_shards(scan: Scan, write: Callable[[Scan], str]) -> str:
            index = [one is scan for one in scans].index(True)
            return slot(lambda later: write(dataset_scans(later)[index]))

        try:
            marked = with_values(draft.parsed, [marker(n) for n in range(len(values))])
            scans = _with_references(draft.scans, marked)
            sql = statement_sql(
                replace(draft, parsed=marked, scans=scans), context, table, from_shards
            )
        finally:
            with_values(draft.parsed, values)
        reasons = work_around_engine_bugs(replace(draft, reasons=()), context).reasons
        inputs = _inputs(draft, context)
        outline = Outline(inputs, draft.parsed, SqlTemplate.parse(sql), tuple(parts), reasons)
        if outline.split(draft, values, context).fragments != draft.fragments:
            return None
        self._outlines = [outline, *self._outlines][:_MAX_OUTLINES]
        return outline


def _inputs(draft: QueryDraft, context: PlanContext) -> _Inputs:
    scans = zip(dataset_scans(draft), draft.scans, strict=True)
    return context.quota, [
        (base.route.dataset_id, base.route.columns, _rollup_of(scan)) for base, scan in scans
    ]


def _rollup_of(scan: Scan) -> Rollup | None:
    if scan.route.table == DATA_TABLE:
        return None
    name = rollup_name(scan.route.table)
    return next(rollup for rollup in scan.route.rollups if rollup.name == name)


def _with_references(scans: Sequence[Scan], parsed: ParsedQuery) -> tuple[Scan, ...]:
    both = zip(scans, parsed.tables, strict=True)
    return tuple(replace(scan, reference=reference) for scan, reference in both)
