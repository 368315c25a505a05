"""Planner pass 9: generates the executors' SQL by replacing table names with shards."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from accel_dask.model.datasets.snapshot import Column
from accel_dask.query_planner.distribute.ranges import FromShards, range_edits
from accel_dask.query_planner.distribute.spread import SpreadQuery
from accel_dask.query_planner.distribute.ties import Relation, first_rows_edits, tie_edits
from accel_dask.query_planner.physical import kind_at, scan_relation, shard_ids, tokens_of
from accel_dask.query_planner.plan import Fragment, PlanContext, QueryDraft
from accel_dask.query_planner.series import guard_edits
from accel_dask.sql.bind.columns import UsedColumns
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.printers.duckdb import (
    SplicedText,
    numbered_marks,
    restore_parameters,
    table_edit,
)


def split(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Replace the table names in the user's SQL text with their shards.

    The rest of the text is preserved, so that DuckDB runs what the user wrote. If no single
    executor has all shards, `SpreadQuery` divides the query among several executors.

    Raises:
        ScanLimit: If the query would gather more data than the tenant's limits allow.
    """
    if draft.spread is not None:
        query = SpreadQuery(Names(draft), context.tenant)
        fragment = query.fragment(draft.scans, draft.spread, draft.series, context, str)
        reasons = (*draft.reasons, *(source.because for source in fragment.inputs))
        return replace(draft, fragments=(fragment,), reasons=reasons)

    def from_shards(scan: Scan, write: Callable[[Scan], str]) -> str:
        return write(dataset_scans(draft)[[one is scan for one in draft.scans].index(True)])

    return with_fragment(draft, statement_sql(draft, context, scan_sql, from_shards))


def dataset_scans(draft: QueryDraft) -> tuple[Scan, ...]:
    """Return the original scans of `draft`, which read datasets rather than rollups."""
    return (draft.before_rollups or draft).scans


def scan_sql(scan: Scan, columns: Callable[[], Sequence[Column]]) -> str:
    """Return the FROM item that reads all shards of `scan`."""
    named = columns() if len(scan.shards) > 1 or scan.edges else None
    return restore_parameters(scan_relation(scan, shard_ids(scan), named))


def statement_sql(
    draft: QueryDraft, context: PlanContext, relation: Relation, from_shards: FromShards
) -> str:
    """Return the SQL for an executor that has all shards.

    The plan cache reuses this SQL for other shards and epochs. Any SQL that depends on a scan's
    shards, or on its edges (the partly selected time buckets of a rollup), must therefore come from
    the callbacks `relation` and `from_shards`.
    """
    assert draft.parsed is not None
    names = Names(draft)
    columns = UsedColumns(names)
    edits = [
        table_edit(scan.reference, relation(scan, partial(columns.of, scan)))
        for scan in draft.scans
    ]
    text = SplicedText(draft.parsed, [*draft.parsed.edits, *edits])
    prefixes = [*names.own_prefixes(text, context.tenant)]
    text.edits.extend(prefixes)
    if any(series.refusal for series in draft.series):
        text.edits.extend(numbered_marks(draft.parsed))
    guards = guard_edits(draft.series, text)
    ties = [*tie_edits(text, names)]
    text.edits.extend([*guards, *name_preserving_edits(draft.parsed, [*prefixes, *guards, *ties])])
    text.edits.extend([*range_edits(text, names, from_shards)])
    if ties:
        first_rows = first_rows_edits(draft.parsed.tree, text, names, relation, from_shards)
        text.edits.extend([*ties, *first_rows])
    return text.all()


def with_fragment(draft: QueryDraft, sql: str) -> QueryDraft:
    """Return a copy of `draft` with a single fragment that runs `sql` on one executor."""
    fragment = Fragment(
        kind=kind_at(draft.candidates),
        sql=sql,
        tokens=tokens_of((scan.route, shard_ids(scan)) for scan in draft.scans),
        candidates=draft.candidates,
    )
    return replace(draft, fragments=(fragment,))
