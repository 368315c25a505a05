"""Caches which rollups can answer a SELECT, for reuse by statements of the same form.

Statements have the same form if they differ only in their literals. For a form that has been seen
before, the search for matching rollups would be the most expensive part of planning. A match
depends on the tables' columns, but not on the literals in conditions. It stays valid when new data
is published. When a rollup is added, only that rollup has to be matched.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.rollup import RollupTable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.query_planner.plan import QueryDraft
from accel_dask.query_planner.rollup.match import NoMatch, RollupMatch
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit

_MAX_MATCHES: Final = 3
"""The maximum number of cached matches for one table.

A table can need several matches, because each is valid only for shards whose times span a certain
range of years; see `TimeUses.adopt`.
"""


class KnownMatch:
    """A `RollupMatch` that caches its result for each rollup of the dataset."""

    def __init__(self, match: RollupMatch, draft: QueryDraft) -> None:
        self.times: Final = match.times
        self._match = match
        self._tables = _tables(draft)
        self._first_offsets = self._offsets = _offsets(draft)
        """The end offsets of the literals, in the original statement and in the current one."""
        self._results: dict[str, tuple[RollupTable, tuple[Edit, ...] | str]] = {}
        """For each rollup, the edits that make the SELECT use it, or the reason for rejection."""

    def edits(self, rollup: RollupTable) -> tuple[Edit, ...]:
        """Return the edits that make the SELECT read `rollup`.

        Raises:
            NoMatch: If the result could differ.
        """
        known, result = self._results.get(rollup.name, (None, ""))
        if known is not rollup:
            if known != rollup:
                try:
                    result = tuple(self._match.edits(rollup))
                except NoMatch as reason:
                    result = str(reason)
            self._results[rollup.name] = rollup, result
        if isinstance(result, str):
            raise NoMatch(result)
        if self._offsets == self._first_offsets:
            return result
        return tuple(
            Edit(start=self._moved(e.start), end=self._moved(e.end), replacement=e.replacement)
            for e in result
        )

    def adopt(self, scan: Scan, draft: QueryDraft) -> bool:
        """Try to reuse this match for `draft`, which has the same form. Return True on success."""
        tables = _tables(draft)
        if tables != self._tables or not self.times.adopt(scan):
            return False
        self._tables, self._offsets = tables, _offsets(draft)
        if len(self._results) > len(scan.route.rollups):
            names = {rollup.name for rollup in scan.route.rollups}
            self._results = {name: one for name, one in self._results.items() if name in names}
        return True

    def _moved(self, offset: int) -> int:
        """Convert an offset in the original statement to an offset in the current statement."""
        last = bisect_right(self._first_offsets, offset) - 1
        return offset if last < 0 else offset + self._offsets[last] - self._first_offsets[last]


class _CachedMatches(dict[int, list[KnownMatch]]):
    """The rollups that last matched each table, for all statements of one form.

    The key is the `id` of the table's node in the syntax tree.
    """


def known_match(select: exp.Select, scan: Scan, text: SplicedText, draft: QueryDraft) -> KnownMatch:
    """Return a `KnownMatch` for the table `scan` in `select`, from the cache if possible.

    Raises:
        NoMatch: If the SELECT cannot use any rollup.
    """
    matches = text.parsed.facts.of(_CachedMatches).setdefault(id(scan.reference.node), [])
    for match in matches:
        if match.adopt(scan, draft):
            return match
    matches.insert(0, KnownMatch(RollupMatch(select, scan, text, Names(draft)), draft))
    del matches[_MAX_MATCHES:]
    return matches[0]


def _tables(draft: QueryDraft) -> list[tuple[DatasetId, tuple[Column, ...]]]:
    return [(scan.route.dataset_id, scan.route.columns) for scan in draft.scans]


def _offsets(draft: QueryDraft) -> list[int]:
    """Return the end offsets of the statement's literals."""
    assert draft.parsed is not None
    return [place.end for place in draft.parsed.places]
