"""Tiles that share a scan keep their own errors, limits and cancellation."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest
from gateway_world import FakeExecutor, World, _shard_id, flights
from waiting import LONG_MS, LONG_SECONDS, PROMPT_SECONDS, wait_until

from accel_dask.errors import (
    CpuLimit,
    ExecutorUnavailable,
    InvalidQuery,
    MemoryLimit,
    QueryCancelled,
)
from accel_dask.metastore.records import put_record
from accel_dask.model.ids import TenantId, WorkerId
from accel_dask.model.principal import Principal
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.serving.ticket import Ticket
from accel_dask.model.tenant import Quota
from flightsql_gateway.pipeline.requests.options import DEFAULTS, Options
from flightsql_gateway.pipeline.requests.query import Query
from flightsql_gateway.pipeline.requests.run_lock import RunLock
from flightsql_gateway.pipeline.sharing import pages

ACME = TenantId("acme")
COUNT = "SELECT count(*) FROM flights WHERE id < {}"
TOP = "SELECT carrier, max(id) FROM flights WHERE id < {} GROUP BY 1 ORDER BY 2 DESC"
TOTAL = "SELECT sum(id) FROM flights WHERE id < {}"
LAST = "SELECT max(id) FROM flights WHERE id < {}"
FRAGILE = "SELECT CAST(max(id) * 10 AS TINYINT) FROM flights WHERE id < {}"
"""A tile that fails from `id < 14` on."""
KNOWN = "SELECT count(*) FROM flights WHERE id < {} AND carrier <> 'none'"
FIRST_KNOWN = "SELECT min(id) FROM flights WHERE id < {} AND carrier <> 'none'"
QUOTIENT = "SELECT max(12 // id) FROM flights WHERE id < {} AND id <> 0"
"""A tile that would fail without its own condition."""
PAGE = (COUNT, TOP, TOTAL, LAST)


def expected(tile: str, end: int) -> list[tuple[Any, ...]]:
    return {
        COUNT: [(end,)],
        TOP: [(f"C{n % 3}", n) for n in range(end - 1, end - 4, -1)],
        TOTAL: [(sum(range(end)),)],
        LAST: [(end - 1,)],
        KNOWN: [(end,)],
        FIRST_KNOWN: [(0,)],
        QUOTIENT: [(12,)],
        FRAGILE: [(10 * end - 10,)],
    }[tile]


def is_shared(ticket: Ticket) -> bool:
    return "accel_sets" in ticket.sql


class Site:
    """A gateway whose pages expire only when the test advances `now`."""

    def __init__(self, world: World, pool: ThreadPoolExecutor) -> None:
        self.world, self._pool, self.now = world, pool, 0.0
        world.tenant("acme", Quota(concurrency=1, deadline_ms=3 * LONG_MS, queue_wait_ms=LONG_MS))
        self.executor: FakeExecutor = world.serve("acme", {"flights": (1, [flights()])})
        world.start()
        self.pipeline = world.app.pipeline
        self.pages = self.pipeline.sharing.pages[ACME]
        pages.Pages.__init__(self.pages, clock=lambda: self.now)
        self.release = threading.Event()

    def rows(
        self,
        tile: str,
        end: int,
        options: Options = DEFAULTS,
        is_cancelled: Callable[[], bool] = lambda: False,
    ) -> list[tuple[Any, ...]]:
        principal = Principal("acme", ACME, ("admin",))
        query = Query(sql=tile.format(end), principal=principal, options=options)
        with self.pipeline.run(query, is_cancelled) as result:
            return [tuple(row.values()) for batch in result.batches() for row in batch.to_pylist()]

    def start(self, tile: str, end: int, **options: Any) -> Future[list[tuple[Any, ...]]]:
        return self._pool.submit(self.rows, tile, end, **options)

    def show(
        self, end: int, tiles: Sequence[str] = PAGE, options: Options = DEFAULTS
    ) -> list[bool]:
        """Check the results of a page, and return which of its tickets were shared scans."""
        before, self.now = len(self.executor.tickets), self.now + pages.GAP_SECONDS / 10
        for tile in tiles:
            assert self.rows(tile, end, options) == expected(tile, end)
        return [*map(is_shared, self.executor.tickets[before:])]

    def show_later(self, end: int, tiles: Sequence[str]) -> list[bool]:
        """Like `show`, but after all earlier pages have ended."""
        self.now += 2 * pages.GAP_SECONDS
        return self.show(end, tiles)

    def block(self, test: Callable[[Ticket], bool]) -> None:
        """Make the executor hold the tickets that pass `test` until `release` is set."""

        def hold(ticket: Ticket) -> None:
            if test(ticket):
                self.release.wait(LONG_SECONDS)

        self.executor.before = hold

    def share(self, end: int, **leader: Any) -> Future[list[tuple[Any, ...]]]:
        """Start the shared scan of a known page, and hold it in the executor."""
        self.show(end - 1)
        self.rows(COUNT, end)
        self.block(is_shared)
        future = self.start(TOP, end, **leader)
        wait_until(lambda: is_shared(self.executor.tickets[-1]))
        return future

    def wait_for_followers(self, count: int) -> None:
        page = next(reversed(self.pages._open.values()))
        wait_until(lambda: len(next(iter(page.sources.values())).runs[0].waiters) == count)


@pytest.fixture
def site() -> Iterator[Site]:
    with closing(World()) as world, ThreadPoolExecutor(6) as pool:
        made = Site(world, pool)
        yield made
        made.release.set()


def test_waiting_statements_do_not_hold_the_run_lock(site: Site) -> None:
    RunLock.__init__(site.pipeline._run_locks[ACME], 3 * LONG_SECONDS)
    for_executor = site.share(12)
    for_scan = site.start(TOTAL, 12)
    site.wait_for_followers(1)
    for_same_query = site.start(TOP, 12)
    wait_until(lambda: site.pipeline.results._caches[ACME].computations.waiting)
    for_slot = site.start(COUNT, 20)
    wait_until(lambda: site.pipeline.admission.load(ACME) == (1, 1))
    with site.pipeline.compile_locks.of(ACME, lambda: False):
        for_compiler = site.start(QUOTIENT, 20)
        wait_until(lambda: site.pipeline.compile_locks._user_locks)
        assert site.start(COUNT, 11).result(PROMPT_SECONDS) == expected(COUNT, 11)
    site.release.set()
    for one in (for_executor, for_scan, for_same_query, for_slot, for_compiler):
        assert one.result(PROMPT_SECONDS)


def test_first_statement_of_a_page_runs_alone(site: Site) -> None:
    assert site.show(10) == [False] * 4
    assert site.show(11) == [False, True]
    assert site.show(12, [TOP]) == [False]
    site.now += 2 * pages.GAP_SECONDS
    assert site.show(12, [TOTAL]) == [False]


def test_shared_scan_is_not_small_because_its_first_tile_is(site: Site) -> None:
    site.show(10)
    assert site.show(11) == [False, True]
    assert [ticket.is_small for ticket in site.executor.tickets] == [True] * 5 + [False]


def test_prediction_follows_the_latest_page(site: Site) -> None:
    site.show(10)
    assert site.show(11, [COUNT, TOP]) == [False, True]
    assert site.show(12, [COUNT, TOP]) == [False, False]
    assert site.show(13) == [False, False, True]


def test_statements_that_wait_for_a_slot_share_a_scan(site: Site) -> None:
    site.block(lambda _: True)
    futures = [site.start(COUNT, 10)]
    wait_until(lambda: site.executor.tickets)
    futures += [site.start(tile, 10) for tile in PAGE[1:]]
    wait_until(lambda: site.pipeline.admission.load(ACME)[1] == 3)
    site.release.set()
    assert [one.result(PROMPT_SECONDS) for one in futures] == [expected(t, 10) for t in PAGE]
    assert [*map(is_shared, site.executor.tickets)] == [False, True]


def test_tile_with_many_groups_runs_alone(site: Site) -> None:
    shard = _shard_id("acme", "flights", 2, 0)
    replica = Replica(
        worker=WorkerId("w1"), shard_id=shard, worker_incarnation=0, state=ReplicaState.READY,
        distinct_values=(50_000, 3, 50_000, 1),
    )  # fmt: skip
    put_record(site.world.store, replica)
    executor = site.world.serve("acme", {"flights": (2, [flights(rows=50_000)])}, generation=2)
    many = "SELECT id, count(*) FROM flights WHERE id < {} GROUP BY 1 ORDER BY 1 DESC LIMIT 1"
    for end in (10, 11):
        executor.tickets.clear()
        results = [site.rows(tile, end) for tile in (COUNT, TOP, many, TOTAL)]
    assert results[1:] == [expected(TOP, 11), [(10, 1)], expected(TOTAL, 11)]
    assert [*map(is_shared, executor.tickets)] == [False, True, False]


def test_query_that_bypasses_the_cache_runs_alone(site: Site) -> None:
    site.show(10)
    site.show(11, [COUNT, TOP])
    assert site.rows(TOTAL, 11, Options(use_cache=False)) == expected(TOTAL, 11)
    assert not is_shared(site.executor.tickets[-1])


def test_failing_tile_fails_alone_and_is_left_out(site: Site) -> None:
    site.show(10, [*PAGE, FRAGILE])
    assert site.show(20) == [False, True, False, False, False]
    for end in (20, 21):
        with pytest.raises(InvalidQuery, match="out of range"):
            site.rows(FRAGILE, end)
    assert site.show(21) == [True]
    site.now += pages.SUSPENDED_SECONDS
    site.show(11, [*PAGE, FRAGILE])
    assert site.show(12, [*PAGE, FRAGILE]) == [False, True]


@pytest.mark.parametrize("tiles", [(*PAGE, KNOWN), (KNOWN, *PAGE), (COUNT, KNOWN, *PAGE[1:])])
def test_own_condition_is_recognized_on_the_first_page(site: Site, tiles: Sequence[str]) -> None:
    assert site.show_later(10, tiles) == [False] * 5
    site.show_later(11, tiles)
    assert site.show_later(12, tiles) == [False, True]


def test_filter_of_a_whole_page_is_no_own_condition(site: Site) -> None:
    def show(end: int, *filters: str) -> list[bool]:
        site.now += 2 * pages.GAP_SECONDS
        site.executor.tickets.clear()
        for more, tile in itertools.product(filters, PAGE):
            assert site.rows(tile.replace("{}", "{}" + more), end) == expected(tile, end)
        return [*map(is_shared, site.executor.tickets)]

    show(10, "", " AND carrier <> 'none'")
    assert show(11, " AND carrier <> 'none'") == [False, True]
    assert "accel_test" not in site.executor.tickets[-1].sql


def test_tile_that_needs_its_own_condition_returns_to_its_own_page(site: Site) -> None:
    tiles = (*PAGE, QUOTIENT)
    for end in (10, 11):
        site.show_later(end, tiles)
    assert site.show_later(12, tiles) == [False, True, False, False, False, False]
    for end in (13, 14):
        assert site.show_later(end, tiles) == [False, True, False]


def test_prediction_keeps_a_condition_that_all_statements_have(site: Site) -> None:
    for end in (10, 11):
        site.show_later(end, (*PAGE, KNOWN))
    site.now += 2 * pages.GAP_SECONDS
    # The own condition of KNOWN has become part of every statement, as a new row policy would.
    for tile in (KNOWN, *[one.replace("{}", "{} AND carrier <> 'none'") for one in PAGE]):
        site.rows(tile, 12)
    assert not any("accel_test" in ticket.sql for ticket in site.executor.tickets[-3:])


def test_tiles_are_not_predicted_with_the_own_condition_of_the_first_ones(site: Site) -> None:
    tiles = (KNOWN, FIRST_KNOWN, *PAGE)
    for end in (10, 11):
        site.show_later(end, tiles)
    assert site.show_later(12, tiles) == [False, False, True]


def test_scan_that_exceeds_a_limit_is_not_repeated(site: Site) -> None:
    def refuse(ticket: Ticket) -> None:
        if is_shared(ticket):
            raise MemoryLimit("The query exceeded the memory limit.")

    site.executor.before, tiles = refuse, (COUNT, TOP, TOTAL)
    site.show(10, tiles)
    assert site.show(11, tiles) == [False, True, False, False]
    assert site.show(12, tiles) == [False] * 3


def test_tile_beyond_its_own_limit_gets_its_own_ticket(site: Site) -> None:
    low = Options(limits=(("max_result_rows", 2),))
    site.show(10, PAGE, low)
    assert site.show(11, [COUNT, TOTAL], low) == [False, True]
    assert site.show(11, [TOP], low) == [False]
    assert site.executor.tickets[-1].max_result_rows == 2
    assert site.show(11, [LAST], low) == []


def test_client_with_low_limits_does_not_suspend_the_scans_of_others(site: Site) -> None:
    def refuse(ticket: Ticket) -> None:
        if is_shared(ticket) and ticket.max_cpu_ms == 1:
            raise CpuLimit("The query exceeded the CPU limit.")

    site.executor.before, low = refuse, Options(limits=(("max_cpu_ms", 1),))
    site.show(10)
    site.show(11, PAGE, low)
    assert site.show(12, PAGE, low)[:3] == [False, True, False]
    assert site.show(13) == [False, True]


def test_result_that_failed_verification_is_not_taken_from_its_scan_again(site: Site) -> None:
    site.show(10)
    assert site.show(11) == [False, True]
    for entry in site.pipeline.results.popular(ACME, 100):
        site.pipeline.results.disable(entry)
    assert site.show(11, [TOTAL]) == [False]


def test_canceled_leader_does_not_affect_the_others(site: Site) -> None:
    canceled = threading.Event()
    leader = site.share(11, is_cancelled=canceled.is_set)
    followers = {tile: site.start(tile, 11) for tile in (TOTAL, LAST)}
    site.wait_for_followers(2)
    canceled.set()
    assert isinstance(leader.exception(PROMPT_SECONDS), QueryCancelled)
    for tile, future in followers.items():
        assert future.result(PROMPT_SECONDS) == expected(tile, 11)
    assert site.pipeline.admission.load(ACME) == (0, 0)


def test_canceled_follower_does_not_affect_the_others(site: Site) -> None:
    canceled = threading.Event()
    leader = site.share(11)
    follower = site.start(TOTAL, 11, is_cancelled=canceled.is_set)
    site.wait_for_followers(1)
    assert site.pipeline.admission.load(ACME) == (1, 0)
    canceled.set()
    assert isinstance(follower.exception(PROMPT_SECONDS), QueryCancelled)
    site.release.set()
    assert leader.result(PROMPT_SECONDS) == expected(TOP, 11)
    assert site.show(11, [LAST]) == []


def test_slow_scan_leaves_time_to_run_alone(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightsql_gateway.pipeline.sharing.stage.TIME_SHARE", 0.002)
    site.show(10)
    site.block(is_shared)
    assert site.start(COUNT, 11).result(PROMPT_SECONDS) == expected(COUNT, 11)
    assert site.start(TOP, 11).result(PROMPT_SECONDS) == expected(TOP, 11)


def test_time_lost_on_a_scan_is_added_to_the_deadlines(site: Site) -> None:
    def fail_when_released(ticket: Ticket) -> None:
        if is_shared(ticket) and site.release.wait(LONG_SECONDS):
            raise CpuLimit("The query exceeded the CPU limit.")

    site.show(10)
    site.rows(COUNT, 11)
    site.executor.before = fail_when_released
    leader = site.start(TOP, 11)
    wait_until(lambda: is_shared(site.executor.tickets[-1]))
    follower = site.start(TOTAL, 11)
    site.wait_for_followers(1)
    waiting_at = time.monotonic()
    # The scan's own scope has the earliest deadline.
    _, *tiles = sorted(site.pipeline.monitor.scopes, key=lambda one: one.deadline)
    deadlines = {one: one.deadline for one in tiles}
    lost = time.monotonic() - waiting_at
    site.release.set()
    assert leader.result(PROMPT_SECONDS) == expected(TOP, 11)
    assert follower.result(PROMPT_SECONDS) == expected(TOTAL, 11)
    assert [one.deadline > before + lost for one, before in deadlines.items()] == [True, True]


def test_lost_executor_does_not_fail_the_tiles(site: Site) -> None:
    def fail(ticket: Ticket) -> None:
        if is_shared(ticket):
            raise ExecutorUnavailable("The executor is stopping.")

    site.show(10)
    site.executor.before = fail
    assert site.show(11) == [False, True, False, False, False]


def test_scan_of_a_replaced_epoch_is_not_read(site: Site) -> None:
    site.show(10)
    assert site.show(11, [COUNT, TOP]) == [False, True]
    site.world.serve("acme", {"flights": (2, [flights()[5:]])}, generation=2)
    assert site.rows(TOTAL, 11) == [(sum(range(5, 11)),)]
