"""Decides which automatic rollups a dataset has, and explains each decision.

A rollup is created once it would have saved more CPU time than building it costs. It is dropped
only when its recent savings fall far below that cost, so that a steady load causes no changes. The
number of builds is limited regardless of the load.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.model.codec import digest
from accel_dask.model.datasets.dataset import Dataset, Rollup
from accel_dask.model.datasets.rollup import MAX_ROLLUPS
from accel_dask.model.rollup_needs import (
    AUTOMATIC_PREFIX,
    MIN_ROWS,
    Chosen,
    Decision,
    Demand,
    Need,
    NeedsReport,
    Rejection,
    RollupLedger,
    content_of,
)
from accel_dask.model.serving.rollups import MissingCause
from accel_dask.scheduler_plugin.advisor.design import (
    Available,
    Limits,
    Proposal,
    contributions,
    covers,
    in_order,
    propose,
)
from accel_dask.scheduler_plugin.advisor.sizes import Sizes
from accel_dask.scheduler_plugin.placement.budget import mib

_SECOND: Final = 1_000_000_000
HALF_LIFE_NS: Final = 3600 * _SECOND
MAX_BUILDS: Final = 12
"""The number of rollups that can be created for one dataset in quick succession."""
BUILD_INTERVAL_NS: Final = 600 * _SECOND
"""The time after which one more rollup can be created, once `MAX_BUILDS` is reached."""
MAX_DEMANDS: Final = 512
_RECENT_DEMANDS: Final = 128
"""The number of most recent needs that a full ledger keeps, regardless of their cost."""
_MIN_DEMAND: Final = 0.05
"""The decayed query count below which a need is forgotten."""
_MAX_ESTIMATED_FRACTION: Final = 0.2
_MAX_BUILT_FRACTION: Final = 0.35
_BUILD_MS_PER_ROW: Final = 1e-4
_MIN_BUILD_MS: Final = 200.0
"""The fixed cost of changing a dataset's rollups, excluding the time to aggregate the rows."""
_SCAN_MS_PER_ROW: Final = 3e-6
"""The assumed cost of a scan if none has been reported."""
_MIN_QUERIES: Final = 8
_MIN_MEASURE_QUERIES: Final = 2.5
"""A measure is stored only if more queries than this use it. This excludes measures whose constants
differ from query to query.
"""
_KEEP_RATIO: Final = 1 / 8
"""A rollup is dropped when its recent savings fall below this fraction of its build cost."""
_REPLACE_RATIO: Final = 2
_MIN_AGE_NS: Final = 60 * _SECOND
_BUILD_TIMEOUT_NS: Final = 1800 * _SECOND
_MAX_MISSED: Final = 100
_REJECTION_NS: Final = 6 * 3600 * _SECOND
_MAX_NEW: Final = 3
"""The maximum number of rollups that one decision creates. The next decision can then use their
measured sizes.
"""
_MAX_DECISIONS: Final = 20

_content_of = lru_cache(maxsize=1024)(content_of)


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The current state of one dataset, as far as it affects its automatic rollups."""

    dataset: Dataset
    is_enabled: bool
    sizes: Sizes
    budget_bytes: int
    """The memory that one copy of all of the dataset's automatic rollups may use."""
    built: Mapping[str, tuple[float, int]] = field(default_factory=dict)
    """For each built rollup's name, its rows as a fraction of the dataset's, and its bytes."""
    missing: Mapping[str, MissingCause] = field(default_factory=dict)
    """The names of the rollups that are not being built, each with the reason."""
    is_changing: bool = False
    """Whether the tenant's free memory is temporarily lower, for example because of a publish."""

    @property
    def build_ms(self) -> float:
        """The estimated CPU time for building one rollup."""
        return _MIN_BUILD_MS + self.sizes.rows * _BUILD_MS_PER_ROW

    def content(self, rollup: Rollup) -> Need | None:
        """Return what `rollup` contains, or None if it does not fit the dataset's columns."""
        try:
            return _content_of(self.dataset.dataset_id, rollup, self.sizes.columns)
        except AccelError:
            return None


def with_reports(
    ledger: RollupLedger, reports: Sequence[NeedsReport], facts: Facts, now_ns: int
) -> RollupLedger:
    """Return `ledger` with its counts decayed to `now_ns` and the gateways' reports added."""
    elapsed = max(0, now_ns - ledger.at_ns)
    decay = 0.5 ** (elapsed / HALF_LIFE_NS)
    demands = {
        demand.need: Demand(demand.need, demand.queries * decay, demand.scan_ms)
        for demand in ledger.demands
        if demand.queries * decay >= _MIN_DEMAND
    }
    counts = [count for report in reports for count in report.counts]
    for count in counts:
        known = demands.pop(count.need, None) or Demand(count.need, 0.0, 0.0)
        scan_ms = known.scan_ms
        # If a rollup serves most of these queries, ignore the cost of the remaining scans. They are
        # untypical, for example because they cover short periods.
        if count.scans and (count.scans >= count.queries or not scan_ms):
            weight = known.queries if scan_ms else 0.0
            scan_ms = (scan_ms * weight + count.scan_cpu_ms) / (weight + count.scans)
        demands[count.need] = Demand(count.need, known.queries + count.queries, scan_ms)
    read = frozenset[str]().union(*(report.read for report in reports))
    chosen = []
    for one in ledger.chosen:
        content = facts.content(one.rollup) if one.is_built and not one.is_read else None
        missed = sum(count.scans for count in counts if content and covers(content, count.need))
        is_read = one.is_read or one.rollup.name in read
        chosen.append(replace(one, is_read=is_read, missed=one.missed + missed))
    return replace(
        ledger,
        at_ns=now_ns,
        demands=_trimmed(list(demands.values()), facts),
        builds=max(0.0, ledger.builds - elapsed / BUILD_INTERVAL_NS),
        chosen=tuple(chosen),
        rejections=tuple(one for one in ledger.rejections if one.until_ns > now_ns),
    )


def decide(ledger: RollupLedger, facts: Facts) -> RollupLedger:
    """Return `ledger` with rollups dropped and created. `with_reports` must be called first."""
    choice = _Choice(ledger, facts)
    choice.drop_unusable()
    choice.drop_unprofitable()
    note = choice.create()
    chosen = choice.ledger.chosen
    if choice.ledger.decisions != ledger.decisions:
        # Sort by savings per byte, because the last rollup is dropped first if memory runs short.
        chosen = tuple(sorted(chosen, key=lambda one: -one.saved_ms / max(1, one.bytes)))
    return replace(choice.ledger, chosen=chosen, note=note)


def _trimmed(demands: list[Demand], facts: Facts) -> tuple[Demand, ...]:
    if len(demands) <= MAX_DEMANDS:
        return tuple(demands)
    older = _priced(demands, facts)[:-_RECENT_DEMANDS]
    older.sort(key=lambda demand: -demand.queries * demand.scan_ms)
    dropped = {demand.need for demand in older[MAX_DEMANDS - _RECENT_DEMANDS :]}
    return tuple(demand for demand in demands if demand.need not in dropped)


def _priced(demands: Sequence[Demand], facts: Facts) -> list[Demand]:
    """Return `demands` with each unknown scan cost replaced by an average.

    The cost is unknown if all queries with that need have read a rollup.
    """
    known = [demand.scan_ms for demand in demands if demand.scan_ms]
    usual = sum(known) / len(known) if known else facts.sizes.rows * _SCAN_MS_PER_ROW
    return [demand if demand.scan_ms else replace(demand, scan_ms=usual) for demand in demands]


class _Choice:
    """The steps of one decision. Each step replaces `ledger`."""

    def __init__(self, ledger: RollupLedger, facts: Facts) -> None:
        self._facts = facts
        self._now_ns = ledger.at_ns
        self._demands = _priced(ledger.demands, facts)
        self.ledger = replace(ledger, chosen=tuple(map(self._measured, ledger.chosen)))
        self._built = [one for one in facts.dataset.all_rollups if one.name in facts.built]
        actual = [(rollup, facts.built[rollup.name][0]) for rollup in self._built]
        actual += [(one.rollup, one.fraction) for one in ledger.rejections if one.fraction]
        self._sizes = facts.sizes.knowing(
            (content.dimensions, fraction)
            for rollup, fraction in actual
            if fraction and (content := facts.content(rollup))
        )
        self._declared = [
            Available(content, self._sizes.fraction(content.dimensions))
            for rollup in facts.dataset.rollups
            if (content := facts.content(rollup))
        ]
        self._slots = MAX_ROLLUPS - len(facts.dataset.rollups)

    def drop_unusable(self) -> None:
        """Drop the rollups that are not allowed, are invalid or have been unsuccessful."""
        facts = self._facts
        declared = {rollup.name.lower() for rollup in facts.dataset.rollups}
        for one in self.ledger.chosen:
            rejection = Rejection(rollup=one.rollup, until_ns=self._now_ns + _REJECTION_NS)
            cause = facts.missing.get(one.rollup.name)
            if not facts.is_enabled:
                self._drop(one, "automatic rollups are turned off")
            elif one.rollup.name in declared:
                self._drop(one, "a declared rollup has the same name")
            elif facts.content(one.rollup) is None:
                self._drop(one, "the dataset's columns have changed")
            elif cause is MissingCause.NOT_SMALLER:
                because = "it has more than half as many rows as the dataset"
                self._drop(one, because, replace(rejection, fraction=1.0))
            elif cause is MissingCause.MEMORY:
                if not facts.is_changing:  # A publish needs the memory only temporarily.
                    self._drop(one, "it does not fit in the tenant's memory", rejection)
            elif cause is not None:
                suspects = self._suspects(one.rollup)
                self._drop(one, "its build failed", replace(rejection, suspects=suspects))
            elif not one.is_built and self._now_ns - one.since_ns > _BUILD_TIMEOUT_NS:
                self._drop(one, "it was not built in time", rejection)
            elif one.fraction > _MAX_BUILT_FRACTION:
                because = f"it has {one.fraction:.0%} as many rows as the dataset"
                self._drop(one, because, replace(rejection, fraction=one.fraction))
            elif not one.is_read and one.missed >= _MAX_MISSED:
                self._drop(one, "the queries that it was built for do not read it", rejection)

    def drop_unprofitable(self) -> None:
        """Drop the least valuable rollups until the rest save enough and are within the limits."""
        while self._appraise():
            chosen = self.ledger.chosen
            used, budget = sum(one.bytes for one in chosen), self._facts.budget_bytes
            weakest = min(self._settled(), key=lambda one: one.saved_ms, default=None)
            if len(chosen) > self._slots:
                self._drop(min(chosen, key=lambda one: one.saved_ms), "declared rollups need room")
            elif used > budget * _REPLACE_RATIO and not self._facts.is_changing:
                worst = min(chosen, key=lambda one: one.saved_ms / max(1, one.bytes))
                because = f"automatic rollups use {mib(used)}, but their share is {mib(budget)}"
                rejection = Rejection(rollup=worst.rollup, until_ns=self._now_ns + _REJECTION_NS)
                self._drop(worst, because, rejection)
            elif weakest and weakest.saved_ms < self._facts.build_ms * _KEEP_RATIO:
                self._drop(weakest, f"it recently saved only {_seconds(weakest.saved_ms)} of CPU")
            else:
                return

    def create(self) -> str:
        """Create the rollups that are worth building, and return why no more are created."""
        if not self._facts.is_enabled:
            return "automatic rollups are turned off"
        if self._sizes.rows < MIN_ROWS:
            return f"the dataset has fewer than {MIN_ROWS:,} rows"
        if all(one.is_built for one in self.ledger.chosen):
            for _ in range(_MAX_NEW):
                if why_not := self._create_one():
                    return why_not
        return "rollups are being built"

    def _create_one(self) -> str:
        if self.ledger.builds + 1 > MAX_BUILDS:
            return "the limit on builds is reached; it allows one more every 10 minutes"
        chosen, replaced = self.ledger.chosen, None
        proposal = self._proposal(chosen)
        is_full = len(chosen) >= self._slots
        is_tight = 2 * sum(one.bytes for one in chosen) > self._facts.budget_bytes
        if proposal is None and (is_full or is_tight) and (settled := self._settled()):
            replaced = min(settled, key=lambda one: one.saved_ms)
            others = [one for one in chosen if one is not replaced]
            proposal = self._proposal(others, _REPLACE_RATIO * replaced.saved_ms)
        if proposal is None:
            return (
                f"the dataset has the maximum of {MAX_ROLLUPS} rollups"
                if is_full
                else f"no further rollup within {mib(self._facts.budget_bytes)} would save more "
                "CPU time than it takes to build"
            )
        rollup = self._rollup(proposal.content)
        if self._facts.content(rollup) is None:
            self._forget_invalid(proposal)
            return ""
        if replaced is not None:
            self._drop(replaced, f"{rollup.name} saves more than twice as much")
        new = Chosen(
            rollup=rollup,
            since_ns=self._now_ns,
            fraction=proposal.fraction,
            bytes=proposal.bytes,
            saved_ms=proposal.saved_ms,
        )
        self.ledger = replace(
            self.ledger, chosen=(*self.ledger.chosen, new), builds=self.ledger.builds + 1
        )
        self._record(
            rollup,
            f"created: it would have saved {_seconds(proposal.saved_ms)} of CPU in "
            f"{proposal.queries:,.0f} queries, with an estimated "
            f"{round(proposal.fraction * self._sizes.rows):,} rows and {mib(proposal.bytes)}",
        )
        return ""

    def _proposal(self, kept: Sequence[Chosen], more_ms: float = 0.0) -> Proposal | None:
        """Return the best rollup to add to `kept`, or None if no rollup is worth adding.

        The rollup must save at least its build cost plus `more_ms`.
        """
        if len(kept) >= self._slots:
            return None
        rejections, budget = self.ledger.rejections, self._facts.budget_bytes
        allowed = {measure for measure, uses in self._uses().items() if uses > _MIN_MEASURE_QUERIES}
        allowed.difference_update(*(one.suspects for one in rejections))
        taken = {one.rollup for one in rejections} | {one.rollup for one in self.ledger.chosen}
        # The first query with each need does not count, because it may never be repeated.
        repeated = [
            replace(demand, queries=demand.queries - 1)
            for demand in self._demands
            if demand.queries > 1 and demand.need.measures <= allowed
        ]
        return propose(
            repeated,
            [*self._declared, *self._available(kept)],
            self._sizes,
            Limits(
                fraction=_MAX_ESTIMATED_FRACTION,
                bytes=budget - sum(one.bytes for one in kept),
                slot_bytes=budget / MAX_ROLLUPS,
            ),
            lambda one: (
                one.saved_ms >= self._facts.build_ms + more_ms
                and one.queries >= _MIN_QUERIES
                and self._rollup(one.content) not in taken
            ),
        )

    def _rollup(self, content: Need) -> Rollup:
        parts = in_order(content.dimensions, self._sizes), tuple(sorted(content.measures))
        return Rollup(
            name=AUTOMATIC_PREFIX + digest(parts)[:8], dimensions=parts[0], measures=parts[1]
        )

    def _forget_invalid(self, proposal: Proposal) -> None:
        """Forget the needs that made `proposal` invalid, which refer to outdated columns."""
        invalid = {
            demand.need
            for demand in self._demands
            if covers(proposal.content, demand.need)
            and self._facts.content(self._rollup(demand.need)) is None
        } or {demand.need for demand in proposal.helped}
        self._demands = [demand for demand in self._demands if demand.need not in invalid]
        valid = tuple(demand for demand in self.ledger.demands if demand.need not in invalid)
        self.ledger = replace(self.ledger, demands=valid)

    def _measured(self, one: Chosen) -> Chosen:
        if one.rollup.name not in self._facts.built:
            return one
        fraction, size = self._facts.built[one.rollup.name]
        return replace(one, is_built=True, fraction=fraction, bytes=size)

    def _available(self, chosen: Iterable[Chosen]) -> list[Available]:
        contents = ((self._facts.content(one.rollup), one.fraction) for one in chosen)
        return [Available(content, fraction) for content, fraction in contents if content]

    def _appraise(self) -> bool:
        """Update the savings of each rollup, and return whether there are any rollups."""
        chosen = self.ledger.chosen
        saved = contributions(self._demands, [*self._declared, *self._available(chosen)])
        both = zip(chosen, saved[len(self._declared) :], strict=True)
        self.ledger = replace(
            self.ledger, chosen=tuple(replace(one, saved_ms=ms) for one, ms in both)
        )
        return bool(chosen)

    def _settled(self) -> list[Chosen]:
        """Return the rollups that can be judged by their savings.

        The result is empty while any rollup is being built, because queries still depend on the
        older rollups.
        """
        chosen = self.ledger.chosen
        if not all(one.is_built for one in chosen):
            return []
        return [one for one in chosen if self._now_ns - one.since_ns >= _MIN_AGE_NS]

    def _uses(self) -> Counter[str]:
        """Return the number of recent queries that use each measure."""
        uses: Counter[str] = Counter()
        for demand in self._demands:
            uses.update(dict.fromkeys(demand.need.measures, demand.queries))
        return uses

    def _suspects(self, rollup: Rollup) -> frozenset[str]:
        """Return the measures to leave out after the build of `rollup` has failed.

        Any expression that no built rollup contains may have caused the failure, for example by an
        overflow. Return the less frequently used half of these expressions. After a few attempts,
        the failing expression is then excluded.
        """
        proven = {measure for other in self._built for measure in other.measures}
        plain = {"*", *(column.name for column in self._sizes.columns)}
        unproven = [
            measure
            for measure in rollup.measures
            if measure not in proven and measure.partition("(")[2][:-1].strip('"') not in plain
        ]
        unproven.sort(key=self._uses().__getitem__)
        return frozenset(unproven[: (len(unproven) + 1) // 2])

    def _drop(self, one: Chosen, because: str, rejection: Rejection | None = None) -> None:
        self.ledger = replace(
            self.ledger,
            chosen=tuple(other for other in self.ledger.chosen if other.rollup != one.rollup),
            rejections=(*self.ledger.rejections, *filter(None, [rejection])),
        )
        self._record(one.rollup, f"dropped: {because}")

    def _record(self, rollup: Rollup, because: str) -> None:
        decision = Decision(at_ns=self._now_ns, rollup=rollup.name, because=because)
        decisions = (*self.ledger.decisions, decision)[-_MAX_DECISIONS:]
        self.ledger = replace(self.ledger, decisions=decisions)


def _seconds(ms: float) -> str:
    return f"{ms / 1000:,.2f} s"
