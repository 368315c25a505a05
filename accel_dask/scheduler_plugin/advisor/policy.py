"""Decides which automatic rollups a dataset has, and explains each decision.

A rollup is created if the CPU time that it is expected to save within an hour covers the CPU time
needed to build it. If the dataset's other rollups save more than they cost, their surplus can pay
for part of the new build. Without that surplus, queries that are already fast would rarely get a
rollup: a rollup may halve their latency and still save too little CPU time to pay for itself.

A rollup is dropped only when its savings fall far below its cost, so that a steady workload does
not cause rollups to be dropped and rebuilt. The number of builds is limited regardless of the
workload.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.model.codec import digest
from accel_dask.model.datasets.dataset import Dataset, Rollup
from accel_dask.model.datasets.measures.bitmaps import (
    parse_bitmap,
    with_any_bounds,
    with_dictionary,
)
from accel_dask.model.datasets.rollup import MAX_ROLLUPS, Dimension, is_expression, joins_in
from accel_dask.model.dimension_tables import dependencies
from accel_dask.model.rollup_workload import (
    AUTOMATIC_PREFIX,
    MAX_ESTIMATED_FRACTION,
    MIN_ROWS,
    Chosen,
    Decision,
    Demand,
    Rejection,
    RollupLedger,
    RollupRequirement,
    WorkloadReport,
    content_of,
)
from accel_dask.model.serving.rollups import MissingCause
from accel_dask.scheduler_plugin.advisor.demands import expected, first_queries, priced, with_counts
from accel_dask.scheduler_plugin.advisor.design import (
    Available,
    Limits,
    Proposal,
    contributions,
    covers,
    in_order,
    propose,
    total_saved_ms,
)
from accel_dask.scheduler_plugin.advisor.sizes import Sizes
from accel_dask.scheduler_plugin.placement.budget import mib

_SECOND: Final = 1_000_000_000
MAX_BUILDS: Final = 12
"""The number of rollups that can be created for one dataset in quick succession."""
BUILD_INTERVAL_NS: Final = 600 * _SECOND
"""After `MAX_BUILDS` is reached, one more rollup can be created per interval of this length."""
_MAX_BUILT_FRACTION: Final = 0.35
_BUILD_MS_PER_ROW: Final = 1e-4
_DICTIONARY_MS_PER_ROW: Final = 4e-4
_MIN_BUILD_MS: Final = 1000.0
"""The fixed cost of any change to a dataset's rollups: starting loaders and replacing executors."""
_MIN_GAIN_MS: Final = 100.0
"""The minimum time that a rollup must save, even if other rollups cover the cost of its build."""
_MIN_MEASURE_QUERIES: Final = 2.5
"""A measure such as `sum(price * 1.2)` is stored only if more than this many queries use it.

The limit applies to dimensions that are expressions too, but not to aggregates of plain columns.
Query counts decay over time, so they can be fractional.

The limit excludes expressions whose constants differ from query to query.
"""
_KEEP_RATIO: Final = 1 / 8
"""A rollup is dropped when its recent savings fall below this fraction of its build cost."""
_UNUSED_MS: Final = 1.0
"""A rollup that saves less than this is dropped, even if other rollups make up for its cost."""
_REPLACE_RATIO: Final = 2
_MIN_AGE_NS: Final = 60 * _SECOND
_BUILD_TIMEOUT_NS: Final = 1800 * _SECOND
_MIN_LIFETIME_BUILDS: Final = 50
"""A dimension table should remain unchanged for this many times the duration of a build."""
_MAX_REBUILDS: Final = 3
"""After this many consecutive earlier changes, rollups store the table's key instead."""
_MAX_MISSED: Final = 100
_REJECTION_NS: Final = 6 * 3600 * _SECOND
_MAX_STEPS: Final = 8
"""The maximum number of rollups that are designed in one decision."""
_MAX_BATCH_MS: Final = 20_000
"""No further rollup is added to a decision whose builds take this long.

The rollups of a decision become usable together, so the less valuable ones would delay the others.
"""
_MAX_DECISIONS: Final = 20
WATCHING: Final = "the first queries are still being observed"
"""The note that a ledger shows while its decision is postponed for a few seconds."""
_MAX_WATCH_MS: Final = 30_000

_content_of = lru_cache(maxsize=1024)(content_of)


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The current state of one dataset, as far as it affects its automatic rollups."""

    dataset: Dataset
    is_enabled: bool
    sizes: Sizes
    budget_bytes: int
    """The memory budget for all automatic rollups of the dataset, not counting extra replicas."""
    built: Mapping[str, tuple[float, int]] = field(default_factory=dict)
    """Maps the name of each built rollup to (fraction of the dataset's rows, size in bytes)."""
    missing: Mapping[str, MissingCause] = field(default_factory=dict)
    """The names of the rollups that are not being built, each with the reason."""
    distinct: Mapping[str, int] = field(default_factory=dict)
    """The measured number of values in a shard, by the SQL of each expression that was built."""
    duplicates: frozenset[str] = frozenset()
    """The joins whose key has turned out not to be unique."""
    is_changing: bool = False
    """Whether the tenant's free memory is temporarily lower, for example because of a publish."""

    @property
    def build_ms(self) -> float:
        """The estimated CPU time for building one rollup."""
        return _MIN_BUILD_MS + self.sizes.rows * _BUILD_MS_PER_ROW

    def dictionary_ms(self, measures: Iterable[str]) -> float:
        """Estimate the additional CPU time for building the dictionaries of `measures`."""
        return len(with_dictionary(measures)) * self.sizes.rows * _DICTIONARY_MS_PER_ROW

    def measured_sizes(self, ledger: RollupLedger) -> Sizes:
        """Return `sizes` with the number of values of each expression that has been built."""
        distinct = dict(pair for one in ledger.rejections for pair in one.distinct)
        return self.sizes.with_distinct({**distinct, **self.distinct})

    def content(self, rollup: Rollup) -> RollupRequirement | None:
        """Return the dimensions and measures of `rollup`, or None if the rollup is invalid."""
        try:
            joined = self.sizes.tables.added_to(rollup)
            return _content_of(self.dataset.dataset_id, joined, self.sizes.columns)
        except AccelError:
            return None


def with_reports(
    ledger: RollupLedger, reports: Sequence[WorkloadReport], facts: Facts, now_ns: int
) -> RollupLedger:
    """Decay the ledger's counts to `now_ns`, add the gateways' reports, and return the result."""
    elapsed = max(0, now_ns - ledger.at_ns)
    declared = filter(None, map(facts.content, facts.dataset.rollups))
    kept = frozenset[Dimension]().union(*(one.dimensions for one in declared))
    counted = facts.measured_sizes(ledger).with_best_counts
    counts = [
        replace(count, requirement=facts.sizes.generalized(counted(count.requirement), kept))
        for report in reports
        for count in report.counts
    ]
    read = frozenset[str]().union(*(report.read for report in reports))
    chosen = []
    for one in ledger.chosen:
        content = facts.content(one.rollup) if one.is_built and not one.is_read else None
        missed = sum(
            count.scans for count in counts if content and covers(content, count.requirement)
        )
        is_read = one.is_read or one.rollup.name in read
        chosen.append(replace(one, is_read=is_read, missed=one.missed + missed))
    return replace(
        ledger,
        at_ns=now_ns,
        demands=with_counts(ledger, counts, facts.sizes.rows, now_ns),
        builds=max(0.0, ledger.builds - elapsed / BUILD_INTERVAL_NS),
        chosen=tuple(chosen),
        rejections=tuple(one for one in ledger.rejections if one.until_ns > now_ns),
    )


def decide(ledger: RollupLedger, facts: Facts) -> RollupLedger:
    """Decide which rollups to drop and create, and return the updated ledger.

    Call `with_reports` first.
    """
    choice = _Choice(ledger, facts)
    choice.drop_barred()
    choice.drop_unusable()
    choice.drop_unprofitable()
    note = choice.create()
    chosen = choice.ledger.chosen
    if choice.ledger.decisions != ledger.decisions:
        # Sort by savings per byte, because the last rollup is dropped first if memory runs short.
        chosen = tuple(sorted(chosen, key=lambda one: -one.saved_ms / max(1, one.bytes)))
    demands = tuple(map(choice.with_size, choice.ledger.demands))
    return replace(choice.ledger, chosen=chosen, demands=demands, note=note)


class _Choice:
    """Decides which rollups to drop and create. Each step stores its result in `self.ledger`."""

    def __init__(self, ledger: RollupLedger, facts: Facts) -> None:
        self._facts = facts
        self._now_ns = ledger.at_ns
        suspects = {text for one in ledger.rejections for text in one.suspects}
        self._barred = {*facts.duplicates, *(suspects - with_dictionary(suspects))}
        """The joins and expressions that rollups must not store; see also `_rebuilt`."""
        chosen = map(self._measured, map(self._rebuilt, ledger.chosen))
        self.ledger = replace(ledger, chosen=tuple(chosen))
        self._demands = [
            facts.sizes.tables.feasible(one, self._barred)
            for one in priced(ledger.demands, facts.sizes.rows)
        ]
        self._built = [one for one in facts.dataset.all_rollups if one.name in facts.built]
        actual = [(rollup, facts.built[rollup.name][0]) for rollup in self._built]
        actual += [(one.rollup, one.fraction) for one in ledger.rejections if one.fraction]
        causes = ((one.rollup, facts.missing.get(one.rollup.name)) for one in ledger.chosen)
        actual += [(rollup, 1.0) for rollup, cause in causes if cause is MissingCause.NOT_SMALLER]
        self._sizes = facts.measured_sizes(ledger).knowing(
            (content.dimensions, fraction)
            for rollup, fraction in actual
            if fraction and (content := facts.content(rollup))
        )
        self._sizes = self._sizes.expecting(one.requirement for one in self._demands)
        self._declared = list(filter(None, map(self._available_declared, facts.dataset.rollups)))
        self._slots = MAX_ROLLUPS - len(facts.dataset.rollups)
        self._expected = [
            expected(one, self._now_ns, 1 if ledger.chosen else first_queries(one))
            for one in self._demands
        ]
        self._new: list[Rollup] = []
        self._plain_arguments = {"*", *(column.name for column in facts.sizes.columns)}
        self._worth: dict[str, float] = {}
        """Maps each rollup's name to its recent or expected savings, whichever is greater."""

    def with_size(self, demand: Demand) -> Demand:
        """Return `demand` with a current value of `is_too_large`."""
        sizes = self._sizes
        dimensions = sizes.tables.feasible(demand, self._barred).requirement.dimensions
        is_large = bool(sizes.profiles) and sizes.fraction(dimensions) > MAX_ESTIMATED_FRACTION
        return demand if demand.is_too_large == is_large else replace(demand, is_too_large=is_large)

    def drop_barred(self) -> None:
        """Drop the rollups that are built from a table with duplicate keys or frequent changes."""
        for one in self.ledger.chosen:
            tables = dependencies(self._facts.dataset.name, one.rollup)
            if parts := frozenset(tables) & self._barred:
                until_ns, first = self._now_ns + _REJECTION_NS, min(parts)
                because = f"the table of the join {first} changes too often"
                if duplicates := parts & self._facts.duplicates:
                    because = f"the table of the join {min(duplicates)} has duplicate keys"
                elif first in one.rollup.measures:
                    because = "the dataset changes too often to rebuild its dictionary each time"
                # A table that changes too often cannot be joined with ALL either.
                joins = joins_in(one.rollup)
                changing = (str(joins[text]) for text in joins.keys() & parts - duplicates)
                parts |= {str(Dimension(join, has_all_matches=True)) for join in changing}
                rejection = Rejection(rollup=one.rollup, until_ns=until_ns, suspects=parts)
                self._drop(one, because, rejection)

    def drop_unusable(self) -> None:
        """Drop the rollups that are not allowed, are invalid, or turned out to be unusable.

        For example, a rollup is unusable if its build failed, it is too large, or no query reads
        it.
        """
        facts = self._facts
        declared = {rollup.name.lower() for rollup in facts.dataset.rollups}
        for one in self.ledger.chosen:
            distinct = tuple(p for p in facts.distinct.items() if p[0] in one.rollup.dimensions)
            until_ns = self._now_ns + _REJECTION_NS
            rejection = Rejection(rollup=one.rollup, until_ns=until_ns, distinct=distinct)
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
                self._drop(one, "its build failed", self._with_suspects(rejection), has_failed=True)
            elif not one.is_built and self._now_ns - one.since_ns > _BUILD_TIMEOUT_NS:
                self._drop(one, "it was not built in time", rejection)
            elif one.fraction > _MAX_BUILT_FRACTION:
                because = f"it has {one.fraction:.0%} as many rows as the dataset"
                self._drop(one, because, replace(rejection, fraction=one.fraction))
            elif not one.is_read and one.missed >= _MAX_MISSED:
                # Their periods probably have partial time buckets, which no dictionary can serve.
                rejection = replace(rejection, suspects=with_dictionary(one.rollup.measures))
                self._drop(one, "the queries that it was built for do not read it", rejection)

    def drop_unprofitable(self) -> None:
        """Drop the least valuable rollups until the rest save enough and are within the limits."""
        while self._appraise():
            chosen = self.ledger.chosen
            used, budget = sum(one.bytes for one in chosen), self._facts.budget_bytes
            weakest = min(self._settled(), key=self._worth_of, default=None)
            if len(chosen) > self._slots:
                self._drop(min(chosen, key=lambda one: one.saved_ms), "declared rollups need room")
            elif used > budget * _REPLACE_RATIO and not self._facts.is_changing:
                worst = min(chosen, key=lambda one: one.saved_ms / max(1, one.bytes))
                because = f"automatic rollups use {mib(used)}, but their share is {mib(budget)}"
                rejection = Rejection(rollup=worst.rollup, until_ns=self._now_ns + _REJECTION_NS)
                self._drop(worst, because, rejection)
            elif weakest and self._worth_of(weakest) < self._min_kept_ms():
                self._drop(weakest, f"it recently saved only {_seconds(weakest.saved_ms)} of CPU")
            else:
                return

    def create(self) -> str:
        """Create the rollups that are worth building, and return the reason for stopping."""
        if not self._facts.is_enabled:
            return "automatic rollups are turned off"
        if self._sizes.rows < MIN_ROWS:
            return f"the dataset has fewer than {MIN_ROWS:,} rows"
        if not self.ledger.chosen and self._proposal(()):
            # Wait about as long as a build takes, so that one build covers a whole dashboard.
            watched_ms = (self._now_ns - min(one.since_ns for one in self._demands)) / 1e6
            if watched_ms < min(self._facts.build_ms, _MAX_WATCH_MS):
                return WATCHING
            # Once some requirements repeat, the others probably come from the same dashboards, so
            # count them too. Waiting for them to repeat would take a long time if scans are slow.
            self._expected = [expected(d, self._now_ns, 0) for d in self._demands]
        if all(one.is_built for one in self.ledger.chosen):
            for _ in range(_MAX_STEPS):
                batch_ms = sum(self._facts.dictionary_ms(one.measures) for one in self._new)
                if batch_ms + len(self._new) * self._facts.build_ms >= _MAX_BATCH_MS:
                    break
                if why_not := self._create_one():
                    return why_not
                self._withdraw_redundant()
        return "rollups are being built"

    def _withdraw_redundant(self) -> None:
        """Cancel each new rollup that a later rollup of the same decision has made redundant."""
        for rollup in self._new[:-1]:
            if self._worth[rollup.name] < _MIN_GAIN_MS:
                self._new.remove(rollup)
                ledger, made = self.ledger, (self._now_ns, rollup.name)
                self.ledger = replace(
                    ledger,
                    chosen=tuple(one for one in ledger.chosen if one.rollup != rollup),
                    builds=ledger.builds - 1,
                    decisions=tuple(d for d in ledger.decisions if (d.at_ns, d.rollup) != made),
                )
                self._appraise()

    def _create_one(self) -> str:
        if self.ledger.builds + 1 > MAX_BUILDS:
            return "the limit on builds is reached; it allows one more every 10 minutes"
        chosen, replaced = self.ledger.chosen, None
        proposal = self._proposal(chosen)
        is_full = len(chosen) >= self._slots
        is_tight = 2 * sum(one.bytes for one in chosen) > self._facts.budget_bytes
        if proposal is None and (is_full or is_tight) and (settled := self._settled()):
            replaced = min(settled, key=self._worth_of)
            others = [one for one in chosen if one is not replaced]
            proposal = self._proposal(others, _REPLACE_RATIO * self._worth_of(replaced))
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
            versions=self._sizes.tables.versions(rollup),
        )
        self.ledger = replace(
            self.ledger, chosen=(*self.ledger.chosen, new), builds=self.ledger.builds + 1
        )
        self._new.append(rollup)
        self._appraise()
        self._record(
            rollup,
            f"created: it is expected to save {_seconds(proposal.saved_ms)} of CPU in "
            f"{proposal.queries:,.0f} queries, with an estimated "
            f"{round(proposal.fraction * self._sizes.rows):,} rows and {mib(proposal.bytes)}",
        )
        return ""

    def _proposal(self, kept: Sequence[Chosen], more_ms: float = 0.0) -> Proposal | None:
        """Return the best rollup to add to `kept`, or None if no rollup is worth adding.

        The new rollup must save at least its build cost plus `more_ms`. If the rollups in `kept`
        save more than they cost, their surplus is deducted from that build cost.
        """
        if len(kept) >= self._slots:
            return None
        rejections, budget = self.ledger.rejections, self._facts.budget_bytes
        allowed = {
            measure
            for measure, uses in self._uses().items()
            if uses > _MIN_MEASURE_QUERIES or self._is_plain(measure)
        }
        allowed.difference_update(*(one.suspects for one in rejections))
        taken = {one.rollup for one in rejections} | {one.rollup for one in self.ledger.chosen}
        build_ms = self._facts.build_ms
        surplus_ms = max(0.0, self._total_saved_ms(kept) - len(kept) * build_ms)
        min_ms = max(_MIN_GAIN_MS if self._new else _MIN_BUILD_MS, build_ms - surplus_ms) + more_ms
        return propose(
            [one for one in self._expected if one.requirement.formulas <= allowed],
            [*self._declared, *self._available(kept)],
            self._sizes,
            Limits(
                fraction=MAX_ESTIMATED_FRACTION,
                bytes=budget - sum(one.bytes for one in kept),
                slot_bytes=budget / MAX_ROLLUPS,
                spare_bytes=budget / 3,
            ),
            lambda one: (
                one.saved_ms >= min_ms + self._facts.dictionary_ms(one.content.measures)
                and self._rollup(one.content) not in taken
            ),
        )

    def _min_kept_ms(self) -> float:
        """Return the savings below which a rollup is dropped."""
        chosen, min_ms = self.ledger.chosen, self._facts.build_ms * _KEEP_RATIO
        is_paid = self._total_saved_ms(chosen) >= len(chosen) * min_ms
        return _UNUSED_MS if is_paid else min_ms

    def _total_saved_ms(self, chosen: Sequence[Chosen]) -> float:
        """Return the CPU time that `chosen` is expected to save beyond the declared rollups."""
        both = [*self._declared, *self._available(chosen)]
        saved_ms = total_saved_ms(self._expected, both, self._sizes)
        return saved_ms - total_saved_ms(self._expected, self._declared, self._sizes)

    def _rollup(self, content: RollupRequirement) -> Rollup:
        parts = in_order(content.dimensions, self._sizes), tuple(sorted(content.measures))
        return Rollup(
            name=AUTOMATIC_PREFIX + digest(parts)[:8], dimensions=parts[0], measures=parts[1]
        )

    def _forget_invalid(self, proposal: Proposal) -> None:
        """Forget the demands that made `proposal` invalid by referring to outdated columns."""
        invalid = {
            demand.requirement
            for demand in self._demands
            if covers(proposal.content, demand.requirement)
            and self._facts.content(self._rollup(demand.requirement)) is None
        } or {demand.requirement for demand in proposal.helped}
        self._demands = [demand for demand in self._demands if demand.requirement not in invalid]
        self._expected = [demand for demand in self._expected if demand.requirement not in invalid]
        feasible = partial(self._sizes.tables.feasible, barred=self._barred)
        valid = tuple(d for d in self.ledger.demands if feasible(d).requirement not in invalid)
        self.ledger = replace(self.ledger, demands=valid)

    def _rebuilt(self, one: Chosen) -> Chosen:
        """Note whether one of the rollup's tables has changed. Bar it if it keeps changing."""
        versions = self._facts.sizes.tables.versions(one.rollup)
        changed = {name for name, _ in set(versions) - set(one.versions)}
        if not changed or not one.versions:
            return replace(one, versions=versions or one.versions)
        build_ms = self._facts.build_ms + self._facts.dictionary_ms(one.rollup.measures)
        is_soon = self._now_ns - one.since_ns < _MIN_LIFETIME_BUILDS * build_ms * 1e6
        rebuilds = one.rebuilds + 1 if is_soon else 0
        if rebuilds > _MAX_REBUILDS:
            tables = dependencies(self._facts.dataset.name, one.rollup)
            self._barred.update(part for part, table in tables.items() if table in changed)
        return replace(
            one, versions=versions, rebuilds=rebuilds, since_ns=self._now_ns, is_built=False
        )

    def _measured(self, one: Chosen) -> Chosen:
        if one.rollup.name not in self._facts.built:
            return one
        fraction, size = self._facts.built[one.rollup.name]
        return replace(one, is_built=True, fraction=fraction, bytes=size)

    def _available(self, chosen: Iterable[Chosen]) -> list[Available]:
        contents = ((self._facts.content(one.rollup), one.fraction) for one in chosen)
        return [Available(content, fraction) for content, fraction in contents if content]

    def _available_declared(self, rollup: Rollup) -> Available | None:
        """Return what a declared rollup can serve, or None if it is invalid or its build failed."""
        content = self._facts.content(rollup)
        if content is None or self._facts.missing.get(rollup.name) is MissingCause.FAILED:
            return None
        # Queries read a bitmap whatever its bounds, but gateways request rounded bounds.
        measures = with_any_bounds(content.measures, self._uses())
        fraction = self._sizes.fraction(content.dimensions)
        return Available(replace(content, measures=measures), fraction)

    def _appraise(self) -> bool:
        """Update the savings of each rollup, and return whether there are any rollups."""
        chosen = self.ledger.chosen
        rollups, first = [*self._declared, *self._available(chosen)], len(self._declared)
        recent = (replace(one, queries=one.queries + one.assumed) for one in self._demands)
        saved = contributions(recent, rollups, self._sizes)[first:]
        future = contributions(self._expected, rollups, self._sizes)[first:]
        chosen = tuple(replace(one, saved_ms=ms) for one, ms in zip(chosen, saved, strict=True))
        self._worth = {
            one.rollup.name: max(one.saved_ms, ms) for one, ms in zip(chosen, future, strict=True)
        }
        self.ledger = replace(self.ledger, chosen=chosen)
        return bool(chosen)

    def _worth_of(self, one: Chosen) -> float:
        return self._worth[one.rollup.name]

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
        """Return the number of recent queries that use each measure and expression."""
        uses: Counter[str] = Counter()
        for demand in self._demands:
            uses.update(dict.fromkeys(demand.requirement.formulas, demand.queries))
        return uses

    def _is_plain(self, measure: str) -> bool:
        """Return whether `measure` aggregates a column, as opposed to an expression."""
        argument = (
            bitmap.argument if (bitmap := parse_bitmap(measure)) else measure.partition("(")[2][:-1]
        )
        return argument.strip('"') in self._plain_arguments

    def _with_suspects(self, rejection: Rejection) -> Rejection:
        """Add the measures and dimensions to leave out after the build of a rollup has failed.

        An expression can make a build fail, for example by overflowing. Any expression that is not
        already part of a built rollup could be the cause. Leave out the half of these expressions
        that queries use least. If the next build fails too, the rest is halved again.

        Expressions that the same queries need, such as the sum and the count of an average, stay
        together. The omitted half can include harmless ones, so it is tried again after a delay
        that doubles with each recent failure.
        """
        rollup, groups = rejection.rollup, dict[tuple[Demand, ...], list[str]]()
        proven = {text for other in self._built for text in (*other.dimensions, *other.measures)}
        formulas = [one for one in rollup.measures if not self._is_plain(one)]
        formulas += filter(is_expression, rollup.dimensions)
        needs = {one: one.requirement.formulas for one in self._demands}
        for text in sorted({*formulas} - proven):
            groups.setdefault(tuple(one for one in needs if text in needs[one]), []).append(text)
        parts = [groups[key] for key in sorted(groups, key=lambda x: sum(d.queries for d in x))]
        if len(parts) == 1:
            parts = [[text] for text in formulas if text not in proven]
        elif parts:
            recent = (d for d in self.ledger.decisions if d.at_ns > self._now_ns - _REJECTION_NS)
            delay_ns = BUILD_INTERVAL_NS << sum(one.has_failed for one in recent)
            rejection = replace(rejection, until_ns=self._now_ns + min(delay_ns, _REJECTION_NS))
        return replace(rejection, suspects=frozenset().union(*parts[: (len(parts) + 1) // 2]))

    def _drop(
        self,
        one: Chosen,
        because: str,
        rejection: Rejection | None = None,
        *,
        has_failed: bool = False,
    ) -> None:
        self.ledger = replace(
            self.ledger,
            chosen=tuple(other for other in self.ledger.chosen if other.rollup != one.rollup),
            rejections=(*self.ledger.rejections, *filter(None, [rejection])),
        )
        self._record(one.rollup, f"dropped: {because}", has_failed=has_failed)

    def _record(self, rollup: Rollup, because: str, *, has_failed: bool = False) -> None:
        decision = Decision(
            at_ns=self._now_ns, rollup=rollup.name, because=because, has_failed=has_failed
        )
        decisions = (*self.ledger.decisions, decision)[-_MAX_DECISIONS:]
        self.ledger = replace(self.ledger, decisions=decisions)


def _seconds(ms: float) -> str:
    return f"{ms / 1000:,.2f} s"
