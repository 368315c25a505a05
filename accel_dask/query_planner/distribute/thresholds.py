"""Writes the SQL of a threshold algorithm that finds the groups with the best scores exactly.

The algorithm follows TPUT (Cao and Wang, "Efficient top-K query calculation in distributed
networks", 2004), and stops as soon as the result is certain:

1. Each part sends its best groups. If it has more, its last score is its *cutoff*, which none of
   the others exceeds. This gives bounds on the score of every group. The *threshold* is a score
   that every needed group reaches.
2. If a group that no part has sent could reach the threshold, the parts send all groups above
   lower cutoffs, which rule that out.
3. The *candidates* are the groups that can reach the threshold. Each part sends the candidates
   that it has not sent yet. If there is no useful threshold, it sends all of its groups.

The user's query then runs on the complete candidates, which include all ties. Bounds on sums are
DOUBLEs with a margin for rounding errors. They only select groups, and never enter the result.
"""

# ruff: noqa: S608 - SQL is built from generated names
from __future__ import annotations

from typing import Final, NamedTuple

from accel_dask.model.serving.ticket import PART_COLUMN as PART
from accel_dask.query_planner.distribute.top_groups import EXTREMES, BestGroups, Combination
from accel_dask.query_planner.distribute.two_phase import KEY

SCORE: Final = "accel_s"
_FLOOR: Final = "accel_f"
_RELATIVE_MARGIN: Final = "1e-11"


class Tables(NamedTuple):
    """The names of the inputs and steps, in the order in which they are computed."""

    first: str
    cutoffs: str
    """The new cutoff of each part that takes part in the second round."""
    second: str
    candidates: str
    """The keys that each part must send, and all candidates' keys under the part number -1."""
    third: str


class Thresholds(NamedTuple):
    """The queries of one run. `scored` is a part's query with the keys and the column `SCORE`."""

    goal: BestGroups
    key_count: int
    has_partials: bool
    """Whether `scored` has the partial results too. Otherwise only the third round sends them."""
    tables: Tables
    parts: int
    first_rows: int
    """The number of groups that each part sends in the first round."""

    def first_part(self, scored: str, part: int) -> str:
        is_signed = self.goal.combination is Combination.SUM
        floor = f"min({SCORE}) OVER ()" if is_signed else "0"
        nulls = " NULLS FIRST" * self.goal.has_nulls_first
        order = f"ORDER BY {SCORE}{self._direction}{nulls} LIMIT {self.first_rows}"
        return f"{_labeled(scored, part, floor)} {order}"

    def second_part(self, scored: str, part: int) -> str:
        is_extreme = self.goal.combination in EXTREMES
        score = f"{SCORE} {self._reaches}" if is_extreme else f"CAST({SCORE} AS DOUBLE) >"
        nulls = f" OR {SCORE} IS NULL" * self.goal.has_nulls_first
        cutoff = f"(SELECT min(cutoff) FROM {self.tables.cutoffs})"
        return f"{_labeled(scored, part)} WHERE {score} {cutoff}{nulls}"

    def third_part(self, groups: str, part: int) -> str:
        """Return the query for the missing candidates among the partial results of `groups`."""
        wanted = self.tables.candidates
        selected = (
            f"SELECT accel_t.* FROM ({groups}) AS accel_t LEFT JOIN {wanted} AS accel_u "
            f"ON {self._same_keys} WHERE accel_u.{PART} IS NOT NULL OR {_wants_all(wanted)}"
        )
        return _labeled(selected, part) if self.has_partials else selected

    def cutoffs(self) -> str:
        """Return the query for `Tables.cutoffs`."""
        bounds = self._bounds(f"SELECT * FROM {self.tables.first}", self._first_cutoffs)
        if not self.goal.is_repeatable:
            return f"SELECT {PART}, cutoff FROM ({self._first_cutoffs}) WHERE false"
        if self.goal.combination in EXTREMES:
            return (
                f"{bounds} SELECT {PART}, threshold AS cutoff FROM cut, verdict "
                f"WHERE threshold IS NOT NULL AND coalesce(cutoff {self._reaches} threshold, true)"
            )
        # The new cutoffs are proportional to the old ones, and their sum is below the threshold.
        lowered = "cutoff / unseen * threshold * 0.999999"
        # If all cutoffs of an integer score become 0, the round would hardly omit any group.
        useful = " QUALIFY max(lowered) OVER () >= 1" * self.goal.is_integer
        return (
            f"{bounds} SELECT {PART}, {'floor' * self.goal.is_integer}(lowered) AS cutoff "
            f"FROM (SELECT {PART}, {lowered} AS lowered FROM cut, verdict "
            f"WHERE is_open AND threshold IS NOT NULL AND isfinite(unseen) AND cutoff > 0){useful}"
        )

    def candidates(self) -> str:
        """Return the query for `Tables.candidates`."""
        keys, lowered = self._keys, self.tables.cutoffs
        if self.goal.combination in EXTREMES:
            reaches, cutoff = f"low {self._reaches} threshold", "old.cutoff"
            # The parts of the second round have sent every group that reaches the threshold.
            is_settled = "new.cutoff IS NOT NULL"
        else:
            reaches, is_settled = "high >= threshold", "false"
            cutoff = "coalesce(new.cutoff, old.cutoff)"
        cut = (
            f"SELECT {PART}, {cutoff} AS cutoff, lowest, {is_settled} AS is_settled "
            f"FROM ({self._first_cutoffs}) AS old LEFT JOIN {lowered} AS new USING ({PART})"
        )
        nulls = " OR low IS NULL" * self.goal.has_nulls_first
        missing = f"{PART} IN (SELECT {PART} FROM cut) AND NOT list_contains(seen, {PART})"
        wanted = f" WHERE {PART} < 0 OR ({missing})" * self.has_partials
        is_open = "is_open"
        if not self.goal.is_repeatable:
            is_open += f" OR EXISTS (SELECT 1 FROM wanted WHERE {PART} >= 0)"
        return (
            f"{self._bounds(self._known, cut)}, wanted AS (SELECT {keys}, {PART} FROM (SELECT * "
            f"FROM bounds, verdict WHERE NOT is_open AND (threshold IS NULL OR {reaches}{nulls})), "
            f"range({-self.has_partials}, {self.parts}) AS parts({PART}){wanted}), "
            f"outcome AS (SELECT {is_open} AS is_all FROM verdict) "
            "SELECT * FROM wanted, outcome WHERE NOT is_all UNION ALL BY NAME "
            f"SELECT * FROM range({self.parts}) AS parts({PART}), outcome WHERE is_all"
        )

    def rows(self, columns: str) -> str:
        """Return the query for the partial results of the candidates, with a select list."""
        rows = f"SELECT * FROM {self.tables.third}"
        if self.has_partials:
            rows += (
                f" UNION ALL SELECT * FROM ({self._known}) AS accel_t SEMI JOIN (SELECT * "
                f"FROM {self.tables.candidates} WHERE {PART} < 0) AS accel_u ON {self._same_keys}"
            )
        return f"SELECT {columns} FROM ({rows})"

    def _bounds(self, known: str, cut: str) -> str:
        """Return a WITH clause for the rows `known`, of which the parts in `cut` have more.

        `bounds` has the bounds of each known group. `verdict` has the threshold, which is NULL if
        it excludes no group, and `is_open`, which is true if an unknown group might be needed.
        """
        goal, keys = self.goal, self._keys
        if goal.combination in EXTREMES:
            bounds = f"{goal.combination.name.lower()}({SCORE}) AS low FROM known"
            verdict = (
                "SELECT threshold, EXISTS (SELECT 1 FROM cut WHERE NOT is_settled AND "
                f"coalesce(cutoff {self._reaches} threshold, true)) AS is_open "
                f"FROM (SELECT {self._last_needed} AS threshold)"
            )
        else:
            score, unseen = f"CAST({SCORE} AS DOUBLE)", _total("cutoff")
            low = f"{'max' if goal.combination is Combination.UNION else 'sum'}({score})"
            if goal.combination is Combination.SUM:
                low += f" + {_total('lowest')} - coalesce(sum(lowest), 0)"
            bounds = (
                f"{low} AS low, coalesce(sum({score}), 0) + {unseen} - coalesce(sum(cutoff), 0) "
                f"AS high FROM known LEFT JOIN cut USING ({PART})"
            )
            given = [*[self._last_needed] * bool(goal.rows), *[goal.least] * bool(goal.least)]
            largest = f"((SELECT max(abs({score})) FROM known) - {_total('lowest')})"
            verdict = (
                "SELECT CASE WHEN isfinite(least) AND least > 0 THEN least END AS threshold, "
                "unseen, (SELECT count(*) > 0 FROM cut) AND coalesce(unseen >= threshold, true) "
                f"AS is_open FROM (SELECT CAST(greatest({', '.join(given)}) AS DOUBLE) - "
                f"({goal.slack}) - {_RELATIVE_MARGIN} * {largest} AS least, {unseen} AS unseen)"
            )
        return (
            f"WITH known AS ({known}), cut AS ({cut}), bounds AS (SELECT {keys}, "
            f"list({PART}) AS seen, {bounds} GROUP BY {keys}), verdict AS ({verdict})"
        )

    @property
    def _first_cutoffs(self) -> str:
        """A query with a row for each part that may have more groups than it sent at first."""
        goal = self.goal
        cutoff = f"{'max' if goal.combination is Combination.MIN else 'min'}({SCORE})"
        if goal.combination not in EXTREMES:
            # If only NULLs have arrived, then either nothing is known, or the rest is NULL too.
            unknown = "'infinity'" if goal.has_nulls_first else "0"
            cutoff = f"greatest(coalesce(CAST({cutoff} AS DOUBLE), {unknown}), 0)"
        return (
            f"SELECT {PART}, {cutoff} AS cutoff, least(min({_FLOOR}), 0) AS lowest, false AS "
            f"is_settled FROM {self.tables.first} GROUP BY 1 HAVING count(*) >= {self.first_rows}"
        )

    @property
    def _known(self) -> str:
        """A query for the rows of the first two rounds. The second one repeats a part's rows."""
        first, cutoffs, second, *_ = self.tables
        return (
            f"SELECT * FROM {first} WHERE {PART} NOT IN (SELECT {PART} FROM {cutoffs}) "
            f"UNION ALL SELECT * FROM {second}"
        )

    @property
    def _last_needed(self) -> str:
        """The lower bound on the score of the last group within the LIMIT."""
        order = f"ORDER BY low{self._direction} LIMIT 1 OFFSET {(self.goal.rows or 1) - 1}"
        return f"(SELECT low FROM bounds {order})"

    @property
    def _direction(self) -> str:
        return "" if self.goal.combination is Combination.MIN else " DESC"

    @property
    def _reaches(self) -> str:
        return "<=" if self.goal.combination is Combination.MIN else ">="

    @property
    def _keys(self) -> str:
        return ", ".join(f"{KEY}{n}" for n in range(self.key_count))

    @property
    def _same_keys(self) -> str:
        same = "accel_t.{0}{1} IS NOT DISTINCT FROM accel_u.{0}{1}"
        return " AND ".join(same.format(KEY, n) for n in range(self.key_count))


def may_be_wanted(column: str, number: int, candidates: str) -> str:
    """Return a condition that skips rows before the third round aggregates them.

    `column` is the SQL of the grouping key with that `number`.
    """
    keys = f"SELECT {KEY}{number} FROM {candidates}"
    return f"({column} IN ({keys}) OR {column} IS NULL OR {_wants_all(candidates)})"


def _wants_all(candidates: str) -> str:
    return f"(SELECT bool_or(is_all) FROM {candidates})"


def _total(column: str) -> str:
    return f"(SELECT coalesce(sum({column}), 0) FROM cut)"


def _labeled(scored: str, part: int, floor: str = "0") -> str:
    """Return `scored` with the number of its part, and with the part's lowest score if needed."""
    return f"SELECT *, CAST({floor} AS DOUBLE) AS {_FLOOR}, {part} AS {PART} FROM ({scored})"
