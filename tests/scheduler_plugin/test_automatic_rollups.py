"""The master's decisions about automatic rollups, with simulated builds and time."""

from __future__ import annotations

import math
import random
from collections.abc import Iterable
from dataclasses import replace
from itertools import combinations

import duckdb
import pytest
from simulated_world import SECOND, make_dataset

from accel_dask.model.datasets.dataset import DimensionTable, Rollup
from accel_dask.model.datasets.measures.bitmaps import HASHED_BITS_PER_ROW
from accel_dask.model.datasets.rollup import MAX_ROLLUPS, Dimension, check_rollups, parse_rollup
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import ShardId
from accel_dask.model.rollup_workload import (
    RequirementCount,
    RollupLedger,
    RollupRequirement,
    WorkloadReport,
    content_of,
)
from accel_dask.model.serving.rollups import MissingCause
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.advisor import policy
from accel_dask.scheduler_plugin.advisor.attributes import DimensionTables, TableProfile
from accel_dask.scheduler_plugin.advisor.demands import MAX_DEMANDS, with_counts
from accel_dask.scheduler_plugin.advisor.design import covers
from accel_dask.scheduler_plugin.advisor.explain import explain_rollups
from accel_dask.scheduler_plugin.advisor.profiles import ShardProfile
from accel_dask.scheduler_plugin.advisor.sizes import Sizes

SALES = make_dataset(name="sales")
ROWS = 6_000_000
DISTINCT = {"channel": 4, "status": 3, "country": 12, "store": 50, "product": 1000}
DISTINCT |= {"customer": 500_000} | {f"c{n}": 2 + n for n in range(40)}
COLUMNS = (
    Column(name="ts", type="TIMESTAMP"),
    *(Column(name=name, type="INTEGER") for name in (*DISTINCT, "price", "quantity")),
    Column(name="payload", type="VARCHAR"),
)
DAY = "date_trunc('day', ts)"
HOUR = 3600


def requirement(dimensions: str, measures: str = "count(*)") -> RollupRequirement:
    return content_of(SALES.dataset_id, parse_rollup(f"n: {dimensions}; {measures}"), COLUMNS)


def sizes(rows: int = ROWS, columns: tuple[Column, ...] = COLUMNS) -> Sizes:
    spans = {"ts": 365.0 * 86_400}
    return Sizes(columns, rows, 1, [ShardProfile(rows, DISTINCT, spans)], spans=spans)


TILES = (
    requirement(DAY, "sum(price)"),
    requirement(DAY, "avg(quantity)"),
    requirement(f"{DAY}, channel"),
    requirement(f"{DAY}, country, status", "sum(price)"),
    requirement(f"{DAY}, store", "sum(price)"),
    requirement(f"{DAY}, product", "sum(quantity)"),
    requirement("date_trunc('month', ts), channel", "max(price)"),
    requirement("date_trunc('hour', ts)"),
    requirement("country"),
)


class Site:
    """One dataset whose rollups are built within one step, and have the estimated size."""

    def __init__(self, rows: int = ROWS) -> None:
        self.facts = policy.Facts(
            dataset=SALES, is_enabled=True, sizes=sizes(rows), budget_bytes=150 * MIB
        )
        self.ledger = RollupLedger(dataset_id=SALES.dataset_id)
        self.now_ns = 0
        self.builds: list[Rollup] = []
        self.size_error = 1.0
        self.cause: MissingCause | None = None
        self.reads_rollups = True

    @property
    def rollups(self) -> tuple[Rollup, ...]:
        return tuple(one.rollup for one in self.ledger.chosen)

    def serving(self, wanted: RollupRequirement) -> list[str]:
        contents = {one.name: self.facts.content(one) for one in self.rollups}
        return [
            name
            for name, content in contents.items()
            if name in self.facts.built and content and covers(content, wanted)
        ]

    def run(
        self,
        requirements: Iterable[RollupRequirement] = (),
        steps: int = 1,
        seconds: int = 2,
        cpu_ms: float = 40,
    ) -> None:
        """Report five queries for each of `requirements` in each step."""
        requirements = list(requirements)
        for _ in range(steps):
            self.now_ns += seconds * SECOND
            read = {one: self.serving(one) if self.reads_rollups else [] for one in requirements}
            report = WorkloadReport(
                dataset_id=SALES.dataset_id,
                counts=tuple(
                    RequirementCount(one, 5, 0, 0)
                    if read[one]
                    else RequirementCount(one, 5, 5, 5 * cpu_ms)
                    for one in requirements
                ),
                read=frozenset(name for names in read.values() for name in names),
            )
            before = self.rollups
            ledger = policy.with_reports(self.ledger, [report], self.facts, self.now_ns)
            self.ledger = policy.decide(ledger, self.facts)
            self.builds += [one for one in self.rollups if one not in before]
            self._build()

    def _build(self) -> None:
        dataset = replace(self.facts.dataset, automatic_rollups=self.rollups)
        check_rollups(dataset.dataset_id, dataset.all_rollups)
        built = {
            one.rollup.name: self.facts.built.get(one.rollup.name)
            or (min(1.0, one.fraction * self.size_error), one.bytes)
            for one in self.ledger.chosen
        }
        missing = dict.fromkeys(built, self.cause) if self.cause else {}
        self.facts = replace(
            self.facts, dataset=dataset, built={} if missing else built, missing=missing
        )


def test_dashboard_gets_few_rollups_and_then_nothing_changes() -> None:
    site = Site()
    too_fine = requirement(f"{DAY}, customer")
    site.run([*TILES, too_fine], steps=5)
    assert all(site.serving(tile) for tile in TILES)
    assert not site.serving(too_fine)
    assert len(site.rollups) < len(TILES) - 2
    assert all("ts" in one.dimensions[0] for one in site.rollups if "ts" in str(one.dimensions))
    site.run([*TILES, too_fine], steps=30, seconds=20)
    settled = site.ledger.decisions
    site.run([*TILES, too_fine], steps=50, seconds=HOUR // 2)
    assert site.ledger.decisions == settled
    assert all(site.serving(tile) for tile in TILES)


def page(*filters: str) -> list[RollupRequirement]:
    """Return the requirements of tiles that share a period and `filters`."""
    tiles = [("", "avg(quantity)"), ("channel", "count(*)"), ("country", "sum(price)")]
    tiles += [("store", "sum(price)"), ("", "bitstring_agg(customer, 0, 599999)")]
    return [requirement(", ".join({DAY, key, *filters}), measure) for key, measure in tiles]


@pytest.mark.parametrize("rows", [6_000_000, 60_000_000])
def test_page_with_changing_filters_gets_a_few_general_rollups(rows: int) -> None:
    site, names = Site(rows), ("channel", "status", "country")
    site.facts = replace(site.facts, budget_bytes=200 * MIB + 12 * rows)
    filters = [(), *combinations(names, 1), *combinations(names, 2)]
    for own in 2 * filters:
        site.run([*page(), *page(*own)], cpu_ms=rows / 1e6)
    assert all(site.serving(tile) for own in filters for tile in page(*own)[:-1])
    site.run([tile for own in filters for tile in page(*own)], 5, seconds=30, cpu_ms=rows / 1e6)
    # Tiles can share a scan only if they read the same rollup.
    plain = [one for one in site.rollups if "bitstring_agg" not in str(one.measures)]
    assert len([one for one in plain if "store" not in one.dimensions]) == 1
    assert len(plain) <= 5
    # A bitmap takes as long to read as 4,700 rows. The smaller table has 16,000 rows a day.
    assert site.serving(page()[-1])
    assert bool(site.serving(page("status")[-1])) is (rows > 6_000_000)


def test_rollup_gets_the_filters_of_other_tiles_if_they_cost_little() -> None:
    site = Site()
    seen = [requirement(f"{DAY}, channel"), requirement(f"{DAY}, product", "sum(price)")]
    rare = RequirementCount(requirement("status"), 1, 1, 1)
    decided(site, rare, *(RequirementCount(one, 100, 100, 1000) for one in seen))
    found = {one.dimensions[1:] for one in decided(site, after_seconds=10)}
    assert found == {("channel", "status"), ("product",)}


@pytest.mark.parametrize(
    ("measure", "dimensions"),
    [
        ("bitstring_agg(product, 0, 1279)", ("store",)),
        ("bitstring_agg(c30, 0, 255)", ("c30", "store")),
        ("bitstring_agg(product, 0, 9999999)", ("product", "store")),
    ],
)
def test_column_with_few_or_sparse_values_is_counted_as_a_dimension(
    measure: str, dimensions: tuple[str, ...]
) -> None:
    site = Site()
    site.run([requirement("store", measure)], steps=3)
    (rollup,) = site.rollups
    assert (rollup.dimensions, measure in rollup.measures) == (dimensions, len(dimensions) == 1)


def test_bitmaps_follow_a_growing_key() -> None:
    site = Site()
    old, new = (f"bitstring_agg(customer, 0, {highest})" for highest in (524_287, 655_359))
    site.run([requirement(DAY, old), requirement("channel", old)], steps=5, seconds=20)
    site.builds.clear()
    site.run([requirement(DAY, new)], steps=5, seconds=20)
    assert site.serving(requirement(DAY, new))
    assert site.serving(requirement("channel", new))
    assert not any(old in one.measures for one in (*site.builds, *site.rollups))


def test_percentile_needs_a_smaller_rollup_than_a_sum() -> None:
    wanted, sums, medians = requirement(f"{DAY}, product, status"), Site(), Site()
    sums.run([wanted], steps=5)
    medians.run([replace(wanted, row_cost=8)], steps=5)
    assert (len(sums.builds), medians.builds) == (1, [])


def test_grouped_distinct_count_can_afford_more_bitmaps() -> None:
    wanted = requirement(f"{DAY}, status", "bitstring_agg(customer, 0, 599999)")
    total, grouped = Site(), Site()
    total.run([wanted], steps=5)
    grouped.run([replace(wanted, bits_per_row=HASHED_BITS_PER_ROW)], steps=5)
    assert (total.builds, len(grouped.builds)) == ([], 1)


def test_rollups_survive_a_pause_and_are_dropped_when_no_longer_used() -> None:
    site = Site()
    site.run(TILES, steps=60, seconds=10)
    kept = set(site.rollups)
    site.run(seconds=HOUR)
    assert set(site.rollups) == kept
    site.run(seconds=48 * HOUR)
    assert (site.rollups, site.ledger.demands) == ((), ())
    site.run(TILES, steps=5)
    assert all(site.serving(tile) for tile in TILES)


def test_small_datasets_and_cheap_or_rare_queries_get_no_rollups() -> None:
    small, cheap, rare = Site(rows=50_000), Site(), Site()
    small.run(TILES, steps=50)
    cheap.run(TILES, steps=200, cpu_ms=1.5)
    rare.run(TILES[:1], cpu_ms=10)
    assert small.builds == cheap.builds == rare.builds == []


def test_one_view_of_a_dashboard_causes_no_build() -> None:
    site = Site()
    counts = tuple(RequirementCount(tile, 3, 3, 5000) for tile in TILES)
    assert not decided(site, *(replace(count, firsts=3) for count in counts))
    assert not decided(site, after_seconds=60)
    assert decided(site, *counts)


def decided(site: Site, *counts: RequirementCount, after_seconds: int = 0) -> tuple[Rollup, ...]:
    """Return the rollups that `site` has after one more report."""
    site.now_ns += after_seconds * SECOND
    report = WorkloadReport(dataset_id=SALES.dataset_id, counts=counts)
    ledger = policy.with_reports(site.ledger, [report], site.facts, site.now_ns)
    site.ledger = policy.decide(ledger, site.facts)
    return site.rollups


def test_slow_dashboard_gets_all_rollups_when_its_first_tile_repeats() -> None:
    site = Site(rows=60_000_000)
    assert not decided(site, *(RequirementCount(tile, 1, 1, 500) for tile in TILES))
    assert not decided(site, RequirementCount(TILES[0], 1, 1, 500))
    assert site.ledger.note == policy.WATCHING
    contents = list(map(site.facts.content, decided(site, after_seconds=10)))
    assert site.ledger.builds == len(site.ledger.decisions) == len(contents)
    assert all(any(one and covers(one, tile) for one in contents) for tile in TILES)


def test_large_savings_pay_for_a_rollup_that_saves_little() -> None:
    slow, fast = (
        RequirementCount(TILES[5], 5, 5, 5 * 2000),
        RequirementCount(TILES[7], 5, 5, 5 * 10),
    )
    alone, together = Site(rows=60_000_000), Site(rows=60_000_000)
    decided(alone, fast)
    decided(together, fast, slow)
    assert not decided(alone, after_seconds=10)
    assert len(decided(together, after_seconds=10)) == 2
    together.run(steps=3, seconds=60)
    assert len(together.rollups) == 2


@pytest.mark.parametrize(("seconds", "is_created"), [(60, True), (HOUR, False)])
def test_same_queries_justify_a_rollup_only_at_a_high_rate(seconds: int, is_created: bool) -> None:
    site = Site()
    decided(site, RequirementCount(TILES[0], 1, 1, 100))
    found = decided(site, RequirementCount(TILES[0], 4, 4, 400), after_seconds=seconds)
    assert bool(found) is is_created


def test_assumed_queries_justify_a_rollup_but_not_an_expression() -> None:
    plain, expression = requirement("store", "sum(price)"), requirement("store", "sum(price * 3)")
    counts = (RequirementCount(one, 1, 1, 40, assumed=100) for one in (plain, expression))
    site = Site()
    decided(site, *counts)
    assert [one.measures for one in decided(site, after_seconds=10)] == [("count(*)", "sum(price)")]


@pytest.mark.parametrize(
    ("rows", "column", "has_period", "grain"),
    [
        (60_000_000, "channel", True, "hour"),
        (60_000_000, "channel", False, "day"),
        (60_000_000, "product", True, "day"),
        (1_000_000, "store", True, "day"),
    ],
)
def test_buckets_balance_the_edges_against_the_size(
    rows: int, column: str, has_period: bool, grain: str
) -> None:
    wanted = replace(
        requirement(f"{DAY}, {column}"), periods=frozenset(["ts"] if has_period else [])
    )
    site = Site(rows)
    decided(site, RequirementCount(wanted, 100, 100, 100 * 50))
    (rollup,) = decided(site, after_seconds=10)
    assert rollup.dimensions == (f"date_trunc('{grain}', ts)", column)


def test_long_requirements_do_not_enlarge_the_ledger() -> None:
    def requirement(number: int) -> RollupRequirement:
        measures = (f"max(kind || '{number}{'x' * 900}{part}')" for part in range(8))
        return RollupRequirement(frozenset(), frozenset(measures))

    counts = [RequirementCount(requirement(number), 1, 1, 10.0) for number in range(MAX_DEMANDS)]
    demands = with_counts(Site().ledger, counts, rows=1_000_000, now_ns=0)
    assert len(demands) == MAX_DEMANDS // 8
    assert demands[-1].requirement == counts[-1].requirement


def test_ten_thousand_shapes_cause_bounded_building() -> None:
    site, rng, seen = Site(), random.Random(1), set[RollupRequirement]()
    while len(seen) < 10_000:
        # The popular columns keep changing, so each new rollup looks worthwhile.
        columns = rng.sample(sorted(DISTINCT), 12)
        batch = {
            RollupRequirement(
                frozenset(map(Dimension, rng.sample(columns, 4))), frozenset({"count(*)"})
            )
            for _ in range(300)
        }
        seen |= batch
        site.run(batch, seconds=30)
        assert len(site.ledger.demands) <= MAX_DEMANDS
        assert len(site.rollups) <= MAX_ROLLUPS
        assert sum(one.bytes for one in site.ledger.chosen) <= site.facts.budget_bytes
    limit = policy.MAX_BUILDS + site.now_ns // policy.BUILD_INTERVAL_NS
    assert policy.MAX_BUILDS <= len(site.builds) <= limit


def test_new_measure_replaces_the_rollup() -> None:
    site = Site()
    first, second = requirement("store", "sum(price)"), requirement("store", "max(quantity)")
    site.run([first], steps=5)
    site.run([first, second], steps=10, seconds=10)
    assert len(site.builds) == 2
    assert site.serving(first) == site.serving(second) == [one.name for one in site.rollups]


def test_rollup_that_turns_out_too_large_is_not_tried_again_or_widened() -> None:
    site = Site()
    site.size_error = 10
    site.run([requirement(f"{DAY}, product")], steps=10)
    site.run(
        [requirement(f"{DAY}, product, status"), requirement(f"{DAY}, product", "sum(price)")],
        steps=10,
    )
    assert (len(site.builds), site.rollups) == (1, ())


@pytest.mark.parametrize("cause", [MissingCause.FAILED, MissingCause.MEMORY, None])
def test_rollup_that_fails_or_is_never_read_is_retried_only_after_hours(
    cause: MissingCause | None,
) -> None:
    site = Site()
    site.cause, site.reads_rollups = cause, False
    site.run(TILES[:1], steps=50)
    assert (len(site.builds), site.rollups) == (1, ())
    site.run(seconds=7 * HOUR)
    site.run(TILES[:1], steps=10)
    assert len(site.builds) == 2


def test_failing_expression_does_not_block_other_measures() -> None:
    site = Site()
    good, bad = (
        requirement("store", "sum(price * 2)"),
        requirement("store", "sum(price * quantity)"),
    )
    site.cause = MissingCause.FAILED
    site.run([good], cpu_ms=2)
    site.run([good, bad], cpu_ms=200)
    site.cause = None
    site.run([good, bad], steps=5)
    assert len(site.builds) == 2
    assert (len(site.serving(good)), site.serving(bad)) == (1, [])


def run_with_failing(site: Site, tiles: list[RollupRequirement], bad: str, minutes: int) -> int:
    """Run `tiles` while each rollup with the measure `bad` fails. Return the number of failures."""
    for _ in range(minutes):
        site.run(tiles, seconds=60, cpu_ms=400)
        failed = [one.name for one in site.rollups if bad in one.measures]
        built = {name: size for name, size in site.facts.built.items() if name not in failed}
        missing = dict.fromkeys(failed, MissingCause.FAILED)
        site.facts = replace(site.facts, built=built, missing=missing)
    return sum(bad in one.measures for one in site.builds)


@pytest.mark.parametrize("bad", range(2, 7))
def test_tiles_that_shared_a_failed_build_get_a_rollup_soon(bad: int) -> None:
    site, tiles = Site(), {n: requirement("store", f"avg(price * {n})") for n in range(2, 7)}
    assert run_with_failing(site, [*tiles.values()], f"sum(price * {bad})", minutes=90) <= 5
    assert [n for n, tile in tiles.items() if not site.serving(tile)] == [bad]


def test_retries_of_a_failing_rollup_become_rare() -> None:
    site, bad = Site(), requirement("store", "sum(price * 2)")
    cheap = RequirementCount(requirement("store", "sum(price * 3)"), 9000, 9000, 9000)
    decided(site, cheap)
    assert 1 < run_with_failing(site, [bad], "sum(price * 2)", minutes=12 * 60) <= 9


def test_publish_that_needs_the_memory_drops_nothing() -> None:
    site = Site()
    site.run(TILES, steps=10)
    kept = site.rollups
    site.cause = MissingCause.MEMORY
    site.facts = replace(site.facts, budget_bytes=0, is_changing=True)
    site.run(TILES, steps=3)
    assert site.rollups == kept


def test_rollups_stay_within_their_memory() -> None:
    site = Site()
    site.facts = replace(site.facts, budget_bytes=MIB)
    site.run(TILES, steps=20)
    assert 0 < sum(one.bytes for one in site.ledger.chosen) <= MIB
    site.facts = replace(site.facts, budget_bytes=0)
    site.run(TILES)
    assert site.rollups == ()


def test_schema_change_drops_invalid_rollups_and_requirements() -> None:
    site = Site()
    tiles = requirement("store", "sum(price)"), requirement("store", "sum(quantity)")
    site.run(tiles, steps=5)
    columns = tuple(column for column in COLUMNS if column.name != "price")
    site.facts = replace(site.facts, sizes=sizes(columns=columns))
    site.run(tiles[1:], steps=3)
    assert [one.measures for one in site.rollups] == [("count(*)", "sum(quantity)")]


def test_declared_rollups_take_precedence() -> None:
    site = Site()
    site.run(TILES, steps=10)
    declared = tuple(parse_rollup(f"r{n}: c{n}; count(*)") for n in range(MAX_ROLLUPS - 1))
    site.facts = replace(site.facts, dataset=replace(SALES, rollups=declared))
    site.run(TILES)
    assert len(site.rollups) == 1
    other = Site()
    other.facts = replace(other.facts, dataset=replace(SALES, rollups=declared))
    other.run([requirement("c1")], steps=20)
    assert other.builds == []


@pytest.mark.parametrize(
    ("bitmap", "has_failed", "builds"),
    [
        ("customer, 1, 500000", False, 0),
        ("customer, 0, 700000", False, 0),
        ("customer, 1, 500000", True, 1),
        ("product, 0, 599999", False, 1),
    ],
)
def test_declared_bitmap_with_other_bounds_is_not_built_again(
    bitmap: str, has_failed: bool, builds: int
) -> None:
    site = Site()
    dataset = replace(SALES, rollups=(parse_rollup(f"own: {DAY}; bitstring_agg({bitmap})"),))
    missing = {"own": MissingCause.FAILED} if has_failed else {}
    for _ in range(5):
        site.facts = replace(site.facts, dataset=dataset, missing=missing)
        site.run([requirement(DAY, "bitstring_agg(customer, 0, 599999)")])
    assert len(site.builds) == builds


def test_explanation_contains_no_constants_of_queries() -> None:
    site = Site()
    site.run([requirement("store, price > 987654", "sum(price * 987654)")], steps=5)
    report = explain_rollups([site.ledger], site.now_ns)
    assert "987654" in str(site.rollups)
    assert [row.rollup for row in report.rollup_decisions] == [site.rollups[0].name]
    assert "987654" not in str(report)


@pytest.mark.parametrize("size_error", [1, 10])
def test_key_of_a_subquery_is_assumed_once_to_determine_the_filters(size_error: int) -> None:
    site, wanted = Site(), requirement(f"{DAY}, customer, country")
    site.size_error = size_error
    site.run([wanted], steps=10, cpu_ms=400)
    assert not site.builds
    inner = [wanted, requirement(f"{DAY}, customer, store")][: 1 + (size_error > 1)]
    for one in inner:
        site.run([replace(one, keys=frozenset(["customer"]))], steps=10, cpu_ms=400)
    assert (len(site.builds), bool(site.serving(wanted))) == (1, size_error == 1)


def test_expression_is_stored_unless_its_columns_have_few_values() -> None:
    site = Site()
    site.run([requirement("payload->>'kind', channel % 2")], steps=5)
    assert site.serving(requirement("payload->>'kind', channel"))


@pytest.mark.parametrize("cause", [MissingCause.NOT_SMALLER, MissingCause.FAILED])
def test_unsuitable_expression_does_not_block_other_dimensions(cause: MissingCause) -> None:
    site = Site()
    good, bad = (requirement(f"{DAY}, payload->>'{key}'") for key in ("kind", "user"))
    (user,) = bad.formulas - bad.measures
    for _ in range(20):
        site.run([good, good, bad])
        names = [one.name for one in site.rollups if user in one.dimensions]
        distinct = {user: ROWS} if names and cause is MissingCause.NOT_SMALLER else {}
        site.facts = replace(site.facts, missing=dict.fromkeys(names, cause), distinct=distinct)
    assert site.serving(good)
    too_large = [one.requirement for one in site.ledger.demands if one.is_too_large]
    assert too_large == [bad] * (cause is MissingCause.NOT_SMALLER)
    assert sum(user in one.dimensions for one in site.builds) == 1


def test_estimates_are_close_and_learn_correlations() -> None:
    with duckdb.connect() as plain:
        plain.execute(
            "CREATE TABLE t AS SELECT hash(i) % 40 AS city, city // 4 AS region, "
            "hash(-i) % 100 AS a, hash(i + 0.5) % 7 AS b FROM range(100000) r(i)"
        )

        def actual(names: str) -> float:
            return len(plain.sql(f"SELECT DISTINCT {names} FROM t")) / 100_000

        def of(names: str) -> frozenset[Dimension]:
            return frozenset(map(Dimension, names.split(", ")))

        profile = ShardProfile(100_000, {"city": 40, "region": 10, "a": 100, "b": 7}, {})
        model = Sizes((), 100_000, 1, [profile])
        for names in ("city", "city, a", "city, a, b"):
            assert math.isclose(model.fraction(of(names)), actual(names), rel_tol=0.05)
        wide = "city, region, a"
        assert model.fraction(of(wide)) > 5 * actual(wide)
        taught = model.knowing([(of("city, region"), actual("city, region"))])
        assert math.isclose(taught.fraction(of(wide)), actual(wide), rel_tol=0.05)


@pytest.mark.parametrize(
    ("other", "error"), [("day + (hash(i) % 30)::INT", 1.1), ("day - (hash(i) % 9000)::INT", 1.5)]
)
def test_size_with_two_dates_follows_their_ranges(other: str, error: float) -> None:
    with duckdb.connect() as plain:
        plain.execute(
            f"CREATE TABLE t AS SELECT DATE '2024-01-01' + (i // 1000)::INT AS day, "
            f"{other} AS other FROM range(500000) r(i)"
        )
        groups = len(plain.sql("SELECT DISTINCT day, other FROM t"))
        ((days, others),) = plain.sql("SELECT count(DISTINCT COLUMNS(*)) FROM t").fetchall()
    distinct = {"day": days, "other": others}
    seconds = {name: 86_400.0 * (count - 1) for name, count in distinct.items()}
    model = Sizes((), 500_000, 1, [ShardProfile(500_000, distinct, seconds)])
    estimate = 500_000 * model.fraction(frozenset(map(Dimension, distinct)))
    assert groups / error < estimate < groups * error


def test_function_that_returns_a_boolean_has_two_values() -> None:
    dimensions = requirement("starts_with(payload, 'a'), channel").dimensions
    assert sizes().fraction(dimensions) * ROWS == pytest.approx(8)


CUSTOMER = "customers[id = customer]"
CITY, NATION, SINCE = (f"{CUSTOMER}.{name}" for name in ("city", "nation", "since"))


def star_site(
    version: str = "a", keys: tuple[str, ...] = ("id",), repeated: tuple[str, ...] = ()
) -> Site:
    """Return a site whose `customer` and `product` refer to a table of cities in nations."""
    columns = tuple(Column(name=name, type="INTEGER") for name in ("id", "city", "nation", "age"))
    columns += (Column(name="since", type="DATE"),)
    table = DimensionTable(name="customers", columns=columns, shards=(ShardId(version),))
    distinct = {"city": 250, "nation": 25, "age": 80, "since": 3101}
    statistics = ShardProfile(500_000, distinct, {"since": 3100 * 86_400}, {"city": {"nation"}})
    profile = TableProfile(table, statistics, keys, repeated)
    site, tables = Site(), DimensionTables({"customers": profile}.get)
    joined = Sizes(COLUMNS, ROWS, 1, sizes().profiles, spans=sizes().spans, tables=tables)
    site.facts = replace(site.facts, sizes=joined)
    return site


def star_requirement(dimensions: str, measures: str = "count(*)") -> RollupRequirement:
    found = star_site().facts.content(parse_rollup(f"n: {dimensions}; {measures}"))
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("dimensions", "groups"),
    [
        (f"{CITY}, {NATION}, channel", 250 * 4),
        (f"{NATION}, customers[id = customer].age", 25 * 80),
        (f"{NATION}, customers[id = product].nation", 25 * 25),
        ("customers[id = product].city, customers[id = product].age", 1000),
        ("customers[id = store].city, store", 50),
        (f"date_trunc('month', {SINCE}), {NATION}", 101 * 25),
    ],
)
def test_size_of_attributes_follows_their_dependencies(dimensions: str, groups: int) -> None:
    fraction = star_site().facts.sizes.fraction(star_requirement(dimensions).dimensions)
    assert fraction * ROWS == pytest.approx(groups)


def test_tiles_with_different_grains_of_an_attribute_get_valid_rollups() -> None:
    site, others = star_site(), (f"date_trunc('{grain}', {SINCE})" for grain in ("week", "month"))
    tiles = [*map(star_requirement, [*others, f"{DAY}, date_trunc('year', {SINCE})", SINCE])]
    site.run(tiles, steps=5)
    assert all(map(site.serving, tiles))
    assert all(one.dimensions[0] == DAY for one in site.rollups if DAY in one.dimensions)


def test_expression_over_an_unsuitable_join_is_replaced_with_its_keys() -> None:
    site = star_site(keys=())
    site.run([star_requirement('channel < "customers[id = store].age"')], steps=3)
    assert [one.dimensions for one in site.rollups] == [("channel", "store")]


def test_expression_whose_build_fails_is_replaced_with_its_attribute() -> None:
    site, tile = star_site(), star_requirement(f'ln("{CITY}") > 2')
    site.cause = MissingCause.FAILED
    site.run([tile], steps=2)
    site.cause = None
    site.run([tile], steps=3)
    assert [one.dimensions for one in site.rollups] == [(CITY,)]


@pytest.mark.parametrize(("other", "is_exact"), [("channel", True), ("product", False)])
def test_period_on_an_attribute_with_few_values_needs_no_edges(other: str, is_exact: bool) -> None:
    site, tile = star_site(), star_requirement(f"date_trunc('month', {SINCE}), {other}")
    site.run([replace(tile, periods=frozenset([SINCE]))], steps=3)
    assert (SINCE in site.rollups[0].dimensions) == is_exact


def test_rollup_is_sorted_by_its_coarsest_attribute() -> None:
    site = star_site()
    site.run([star_requirement(f"{CITY}, {NATION}, channel")], steps=3)
    assert [one.dimensions for one in site.rollups] == [(NATION, CITY, "channel")]


@pytest.mark.parametrize("problem", ["estimate", "duplicates", "dropped", "changes"])
def test_rollup_stores_the_key_of_an_unsuitable_dimension_table(problem: str) -> None:
    site, join = star_site(), "customers[id = product]"
    tiles = [star_requirement(f"{join}.nation")]
    site.run(tiles, steps=3)
    assert [one.dimensions for one in site.rollups] == [(f"{join}.nation",)]
    if problem == "duplicates":
        site.facts = replace(site.facts, duplicates=frozenset([join]))
    elif problem == "changes":
        for number, seconds in enumerate([HOUR] * 5 + [10] * 4):
            assert [one.dimensions for one in site.rollups] == [(f"{join}.nation",)]
            site.facts = replace(site.facts, sizes=star_site(str(number)).facts.sizes)
            site.run(tiles, seconds=seconds)
    else:
        other = star_site(keys=()).facts.sizes if problem == "estimate" else sizes()
        site.facts = replace(site.facts, sizes=other)
        if problem == "estimate":
            site.ledger = replace(site.ledger, chosen=())
    site.run(tiles)
    site.facts = replace(site.facts, duplicates=frozenset())
    site.run(tiles, steps=5)
    assert [one.dimensions for one in site.rollups] == [("product",)]
    assert site.serving(tiles[0])


@pytest.mark.parametrize("is_known", [True, False], ids=["estimated", "found by a build"])
def test_join_on_a_repeated_key_has_rollups_of_its_own(is_known: bool) -> None:
    site, join = star_site(keys=() if is_known else ("id",), repeated=("id",)), CUSTOMER
    tiles = [star_requirement(NATION), star_requirement("channel")]
    site.run(tiles, steps=3)
    site.facts = replace(site.facts, duplicates=frozenset([] if is_known else [join]))
    site.run(tiles)
    site.facts = replace(site.facts, duplicates=frozenset())
    site.run(tiles, steps=5)
    (repeating,) = (one for one in site.rollups if NATION in one.dimensions)
    assert f"ALL {join}" in repeating.dimensions
    assert all(map(site.serving, tiles))
    content = star_requirement(f"ALL {join}, {NATION}, channel")
    assert not covers(content, tiles[1])
    assert not covers(content, replace(tiles[0], unique_joins=frozenset([join])))


@pytest.mark.parametrize("problem", ["semi join", "too many matches", "changes"])
def test_rollup_stores_a_repeated_key_if_it_cannot_store_all_matches(problem: str) -> None:
    join, keys = "customers[id = product]", ("id",) if problem == "changes" else ()
    site, tile = star_site(keys=keys, repeated=("id",)), star_requirement(f"{join}.nation")
    tile = replace(tile, unique_joins=frozenset([join] if problem == "semi join" else []))
    site.run([tile], steps=3)
    if problem == "too many matches":
        site.facts = replace(site.facts, duplicates=frozenset([f"ALL {join}"]))
    for number in range(4 if problem == "changes" else 0):
        site.facts = replace(site.facts, sizes=star_site(str(number), keys, keys).facts.sizes)
        site.run([tile], seconds=10)
    site.run([tile])
    site.facts = replace(site.facts, duplicates=frozenset())
    site.run([tile], steps=5)
    assert [one.dimensions for one in site.rollups] == [("product",)]


@pytest.mark.parametrize("problem", ["", "no key", "failure"])
def test_measure_reads_an_attribute_unless_that_is_impossible(problem: str) -> None:
    age = "customers[id = product].age"
    site, measure = star_site(keys=() if problem == "no key" else ("id",)), f'sum(store * "{age}")'
    tile = star_requirement("channel", f"{measure}, sum(store)")
    site.cause = MissingCause.FAILED if problem == "failure" else None
    site.run([tile], steps=2)
    site.cause = None
    site.run([tile], steps=3)
    (rollup,) = site.rollups
    needed = {"": "customers[id = product]", "no key": "product", "failure": age}[problem]
    assert {*rollup.dimensions} == {"channel", needed}
    assert {*rollup.measures} == {"count(*)", "sum(store)", *([] if problem else [measure])}


@pytest.mark.parametrize(
    ("others", "cpu_ms", "grains"),
    [
        ("country", 200, ["day"]),
        ("product, country", 200, ["month"]),
        ("product, country", 10, []),  # The partial months would take longer than such a scan.
        ("customer", 200, []),
    ],
)
def test_period_is_selected_by_months_if_days_are_too_many(
    others: str, cpu_ms: int, grains: list[str]
) -> None:
    site, time = Site(), frozenset(["ts"])
    tile = replace(requirement(f"{DAY}, {others}"), periods=time, monthly=time)
    site.run([tile], steps=3, cpu_ms=cpu_ms)
    found = [one.dimensions[0] for one in site.rollups]
    assert found == [f"date_trunc('{grain}', ts)" for grain in grains]


def local_sizes(version: str = "a") -> Sizes:
    own = DimensionTable(name=SALES.name, columns=COLUMNS, shards=(ShardId(version),))
    tables = DimensionTables(own=own)
    return Sizes(COLUMNS, ROWS, 1, sizes().profiles, spans=sizes().spans, tables=tables)


@pytest.mark.parametrize(
    ("keys", "dimensions", "bitmaps"),
    [
        (["customer, 0, 599999", "store, 0, 255"], [], ["customer, 0, 599999", "store, 0, 255"]),
        (["customer, 0, 599999", "product"], [], ["customer, 0, 599999", "product"]),
        (["customer, 0, 599999", "product, 0, 9999999"], [], ["customer, 0, 599999", "product"]),
        (["customer", "product"], [], ["customer", "product"]),
        (["customer", "store, 0, 255"], [], ["customer", "store, 0, 255"]),
        (["product", "store, 0, 255"], ["product"], ["store, 0, 255"]),
        (["product, 0, 1279", "country"], ["country"], ["product, 0, 1279"]),
        (["store, 0, 255", "country"], ["country", "store"], []),
    ],
)
def test_distinct_counts_of_one_tile_are_designed_together(
    keys: list[str], dimensions: list[str], bitmaps: list[str]
) -> None:
    site = Site()
    site.facts = replace(site.facts, sizes=local_sizes())
    site.run([requirement(DAY, ", ".join(f"bitstring_agg({key})" for key in keys))], 8, cpu_ms=400)
    (rollup,) = site.rollups
    assert rollup.dimensions == (DAY, *dimensions)
    stored = [one for one in rollup.measures if one.startswith("bitstring_agg")]
    assert stored == [f"bitstring_agg({key})" for key in bitmaps]


@pytest.mark.parametrize(
    ("dimensions", "is_local", "has_dictionary"),
    [(DAY, True, True), (DAY, False, False), ("", True, False)],
    ids=["by day", "spread", "small enough as a dimension"],
)
def test_a_dictionary_is_the_last_resort(
    dimensions: str, is_local: bool, has_dictionary: bool
) -> None:
    site, measure = Site(), "bitstring_agg(customer)"
    site.facts = replace(site.facts, sizes=local_sizes() if is_local else sizes())
    bounded = requirement(DAY, "bitstring_agg(product, 0, 1279)")
    site.run([requirement(dimensions, measure), bounded, *TILES], steps=8)
    found = [set(one.measures) for one in site.rollups if measure in one.measures]
    # No other query must lose its rollup while the dictionary is rebuilt.
    assert found == [{"count(*)", measure}] * has_dictionary
    assert site.serving(requirement("customer")) or dimensions


def test_a_dataset_that_keeps_changing_loses_only_its_dictionary() -> None:
    site, distinct = Site(), requirement(DAY, "bitstring_agg(customer)")
    site.facts = replace(site.facts, sizes=local_sizes())
    site.run([distinct, *TILES], steps=8)
    for number, seconds in enumerate([HOUR] * 5 + [60] * 4):
        assert site.serving(distinct)
        site.facts = replace(site.facts, sizes=local_sizes(str(number)))
        site.run([distinct, *TILES], seconds=seconds)
    site.run([distinct, *TILES], steps=5)
    assert not site.serving(distinct)
    assert all(site.serving(tile) for tile in TILES)


def test_a_field_gets_a_dictionary_once_it_is_known_to_have_many_values() -> None:
    site, field = Site(), "json_extract_string(payload, '$.user')"
    site.facts = replace(site.facts, sizes=local_sizes())
    distinct = requirement(DAY, f"bitstring_agg({field})")
    site.run([distinct], steps=3)
    assert [one.dimensions for one in site.rollups] == [(DAY, field)]
    missing = {site.rollups[0].name: MissingCause.NOT_SMALLER}
    site.facts = replace(site.facts, built={}, missing=missing, distinct={field: 500_000})
    site.run([distinct])
    site.facts = replace(site.facts, distinct={})
    site.run([distinct], steps=5)
    assert site.serving(distinct)


def test_key_that_has_just_failed_to_determine_the_day_is_not_tried_again() -> None:
    site, keys = Site(), frozenset(["customer"])
    site.cause = MissingCause.NOT_SMALLER
    first, second = (requirement(f"{DAY}, customer, {one}") for one in ("channel", "country"))
    while not site.builds and site.now_ns < 60 * SECOND:
        site.run([replace(first, keys=keys)])
    site.run([replace(second, keys=keys)] * 20, steps=5)
    assert len(site.builds) == 1


def test_tiles_with_different_expressions_share_a_rollup() -> None:
    site = Site()
    tiles = [requirement(f"{DAY}, price > {limit}") for limit in range(4)]
    site.run(tiles, steps=5)
    assert all(site.serving(tile) for tile in tiles)
    assert len(site.builds) == 1


def test_a_dictionary_that_was_never_read_is_not_built_again_with_other_dimensions() -> None:
    site, measure = Site(), "bitstring_agg(customer)"
    site.facts, site.reads_rollups = replace(site.facts, sizes=local_sizes()), False
    site.run([requirement(DAY, measure)], steps=40)
    site.run([replace(requirement(f"{DAY}, c0", measure), bits_per_row=512)], steps=40)
    assert (len(site.builds), site.rollups) == (1, ())


@pytest.mark.parametrize("is_measured", [False, True])
def test_rollup_gets_an_expression_of_other_tiles_once_it_is_measured(is_measured: bool) -> None:
    site, field = Site(), "json_extract_string(payload, '$.kind')"
    site.facts = replace(site.facts, distinct={field: 3} if is_measured else {})
    cheap = RequirementCount(requirement(field), 5, 5, 5)
    decided(site, cheap, RequirementCount(requirement(f"{DAY}, channel"), 100, 100, 1000))
    (rollup,) = decided(site, after_seconds=10)
    assert (field in rollup.dimensions) is is_measured


@pytest.mark.parametrize(("values", "bits"), [(50_000, 200_000), (1_000_000, 16_000_000)])
def test_a_dictionary_grows_with_the_rows_only_if_its_key_is_unique(values: int, bits: int) -> None:
    shards = Sizes(COLUMNS, 16_000_000, 16, [ShardProfile(1_000_000, {"customer": values}, {})])
    assert shards.bits(frozenset(["bitstring_agg(customer)"])) == bits


def test_an_unread_dictionary_does_not_cost_another_rollup_its_own() -> None:
    site, measure = Site(), "bitstring_agg(customer)"
    site.facts = replace(site.facts, sizes=local_sizes())
    site.run([read := requirement(DAY, measure)], steps=5)
    site.reads_rollups = False
    site.run([replace(requirement(f"{DAY}, c0", measure), bits_per_row=512)], steps=40)
    assert (len(site.builds), site.serving(read)) == (2, [site.builds[0].name])
