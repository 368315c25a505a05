"""Planner pass 9: generates the SQL that the executors run, in which tables are shards."""

from __future__ import annotations

from dataclasses import replace

from accel_dask.query_planner.bind.columns import UsedColumns
from accel_dask.query_planner.bind.scopes import Names
from accel_dask.query_planner.distribute.spread import spread_fragment
from accel_dask.query_planner.distribute.ties import first_rows_edits, tie_edits
from accel_dask.query_planner.gate.implicit_names import name_preserving_edits
from accel_dask.query_planner.physical import (
    SplicedText,
    kind_at,
    numbered_marks,
    restore_parameters,
    scan_relation,
    shard_ids,
    table_edit,
    tokens_of,
)
from accel_dask.query_planner.plan import Fragment, PlanContext, QueryDraft
from accel_dask.query_planner.series import guard_edits


def split(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Replace the table names in the user's SQL text with their shards.

    The rest of the text is preserved, so that DuckDB runs what the user wrote. If no single
    executor has all shards, `spread_fragment` builds the fragment.

    Raises:
        ScanLimit: If the query would gather more data than the tenant's limits allow.
    """
    if draft.spread is not None:
        return spread_fragment(draft, context)
    assert draft.parsed is not None
    names = Names(draft)
    columns = UsedColumns(names)
    edits = []
    for scan in draft.scans:
        named = columns.of(scan) if len(scan.shards) > 1 or scan.edges else None
        relation = restore_parameters(scan_relation(scan, shard_ids(scan), named))
        edits.append(table_edit(scan.reference, relation))
    text = SplicedText(draft.parsed, [*draft.parsed.edits, *edits])
    prefixes = [*names.own_prefixes(text, context.tenant)]
    text.edits.extend(prefixes)
    if any(series.refusal for series in draft.series):
        text.edits.extend(numbered_marks(draft.parsed))
    guards = guard_edits(draft.series, text)
    ties = [*tie_edits(draft.parsed.tree, text, names)]
    text.edits.extend([*guards, *name_preserving_edits(draft.parsed, [*prefixes, *guards, *ties])])
    if ties:
        text.edits.extend([*ties, *first_rows_edits(draft.parsed.tree, text, names)])
    fragment = Fragment(
        kind=kind_at(draft.candidates),
        sql=text.all(),
        tokens=tokens_of((scan.route, shard_ids(scan)) for scan in draft.scans),
        candidates=draft.candidates,
    )
    return replace(draft, fragments=(fragment,))
