"""Reuses the result of matching a SELECT against rollups for statements of the same form.

A statement with a new time range may read different shards, for which no plan template exists yet.
Matching rollups is the most expensive part of planning such a statement, and its outcome does not
depend on the literals in the statement's conditions.
"""

from __future__ import annotations

from typing import Final

from sqlglot import exp

from accel_dask.model.datasets.rollup import RollupTable
from accel_dask.query_planner.bind.scopes import Names
from accel_dask.query_planner.physical import SplicedText
from accel_dask.query_planner.plan import Edit, QueryDraft, Scan
from accel_dask.query_planner.rollup.match import NoMatch, RollupMatch


class KnownMatch:
    """A `RollupMatch` that caches its result for each rollup of the dataset."""

    def __init__(self, match: RollupMatch, draft: QueryDraft) -> None:
        self.times: Final = match.times
        self._match = match
        self._routes = [scan.route for scan in draft.scans]
        self._offsets = _offsets(draft)
        self._results: dict[str, tuple[Edit, ...] | str] = {}
        """For each rollup's name, the edits that make the SELECT read it, or why it cannot."""

    def edits(self, rollup: RollupTable) -> tuple[Edit, ...]:
        """Return the edits that make the SELECT read `rollup`.

        Raises:
            NoMatch: If the result could differ.
        """
        if rollup.name not in self._results:
            try:
                self._results[rollup.name] = tuple(self._match.edits(rollup))
            except NoMatch as reason:
                self._results[rollup.name] = str(reason)
        result = self._results[rollup.name]
        if isinstance(result, str):
            raise NoMatch(result)
        return result

    def adopt(self, scan: Scan, draft: QueryDraft) -> bool:
        """Switch to another statement of the same form, and return whether that is possible."""
        routes = zip(self._routes, draft.scans, strict=True)
        is_same = self._offsets == _offsets(draft) and all(old is new.route for old, new in routes)
        return is_same and self.times.adopt(scan)


class _CachedMatches(dict[int, KnownMatch]):
    """The latest match for each table in a statement form, keyed by the ID of the table's node."""


def known_match(select: exp.Select, scan: Scan, text: SplicedText, draft: QueryDraft) -> KnownMatch:
    """Return the match of `select` for the table `scan`, from the cache if possible.

    Raises:
        NoMatch: If the SELECT cannot use any rollup.
    """
    cached, key = text.parsed.facts.of(_CachedMatches), id(scan.reference.node)
    if key not in cached or not cached[key].adopt(scan, draft):
        cached[key] = KnownMatch(RollupMatch(select, scan, text, Names(draft)), draft)
    return cached[key]


def _offsets(draft: QueryDraft) -> list[int]:
    """Return the end offsets of the statement's literals. Cached edits depend on these offsets."""
    assert draft.parsed is not None
    return [place.end for place in draft.parsed.places]
