"""Reparses and revalidates a statement after a planner pass has rewritten its SQL text."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from accel_dask.query_planner.plan import PlanContext, QueryDraft
from accel_dask.sql.frontends.duckdb.places import (
    fits,
    parse_with_places,
    values_of,
    with_values,
)
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.printers.duckdb import SplicedText, numbered_marks
from accel_dask.sql.tree import Edit, ParsedQuery

_MAX_KNOWN: Final = 4


class _CachedRewrites(list[ParsedQuery]):
    """A cache of the parse results for the most recent rewritten versions of a statement.

    Statements that differ only in their literals share one cache.
    """


def rewritten(draft: QueryDraft, edits: Iterable[Edit], context: PlanContext) -> QueryDraft:
    """Return `draft` with `edits` applied. The edits must not add, remove or reorder tables.

    Raises:
        QueryError: If the gate rejects the new text.
    """
    parsed = draft.parsed
    assert parsed is not None
    names = [edit for edit in parsed.edits if edit.replacement.startswith(" AS ")]
    edits = list(edits)
    replaced = {(edit.start, edit.end) for edit in edits}
    marks = [mark for mark in numbered_marks(parsed) if (mark.start, mark.end) not in replaced]
    sql = SplicedText(parsed, [*marks, *edits, *names]).all()
    again = _parsed(sql, parsed.facts.of(_CachedRewrites), context)
    references = zip(draft.scans, again.tables, strict=True)
    return replace(
        draft,
        parsed=again,
        scans=tuple(replace(scan, reference=reference) for scan, reference in references),
        is_rewritten=True,
    )


def _parsed(sql: str, known: list[ParsedQuery], context: PlanContext) -> ParsedQuery:
    """Parse `sql`, reusing a tree from `known` if the statements differ only in their values."""
    form = DUCKDB.fingerprint(sql)
    for parsed in known:
        if fits(parsed, form):
            return with_values(parsed, values_of(parsed, form))
    parsed = parse_with_places(form, context)
    if parsed.places:
        known.append(parsed)
        del known[:-_MAX_KNOWN]
    return parsed
