"""Executors that are killed or hang while they run queries."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import pyarrow as pa
import pytest
from executor_builders import in_flight
from freezing import frozen
from pyarrow import flight
from shipped_defaults import executes_repeats, streams_results
from spread_site import SALES, SpreadSite
from waiting import PROMPT_SECONDS, wait_until

from accel_dask.errors import AccelError, DeadlineExceeded, ExecutorUnavailable
from accel_dask.model.tenant import MIB, Quota
from accel_dask.wire.flight_errors import FLIGHT_FAILURES, from_flight
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor
from flightsql_gateway.protocols.flight_sql import messages

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(120)]

DEADLINE_SECONDS = 25.0
WHOLE = "select count(*) as n, max(id) as last from sales where id >= 21000 and store >= {n}"
SPREAD = "select count(*) as n, max(id) as last, min(id) as first from sales where store >= {n}"
PAIRS = (
    "select count(*) as n from sales a, sales b where a.id >= 21000 and b.id >= 21000 "
    "and a.ratio + b.ratio > 1 and a.code <> b.code and a.store >= {n}"
)
"""A query that takes a few hundred milliseconds on one executor."""
SPREAD_PAIRS = (
    "select count(*) as n from sales a, sales b where a.store = 1 and b.store < 5 "
    "and a.ratio + b.ratio > 1 and a.code <> b.code and a.id % 5 <> {n}"
)
"""Like `PAIRS`, but gathered from all executors."""
LONG = (
    "select a.id, b.label, c.store as other, a.code, a.tag "
    "from sales a, stores b, stores c where a.id >= 21000"
)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[SpreadSite]:
    quota = Quota(
        executor_memory_bytes=192 * MIB,
        threads=1,
        deadline_ms=int(DEADLINE_SECONDS * 1000),
        max_cpu_ms=60_000,
    )
    site = SpreadSite(tmp_path, quota)
    yield site
    site.close()


def hung(executor: RunningExecutor) -> AbstractContextManager[None]:
    return frozen(executor.pid)


@contextmanager
def killed(executor: RunningExecutor) -> Iterator[None]:
    os.kill(executor.pid, signal.SIGKILL)
    yield
    assert executor.wait_ended(5)


Harm = Callable[[RunningExecutor], AbstractContextManager[None]]


class BackgroundQuery:
    """A query that runs on a separate thread."""

    def __init__(self, site: SpreadSite, sql: str) -> None:
        self.table: pa.Table | None = None
        self.error: AccelError | None = None
        self.seconds = 0.0
        self._site, self._sql = site, sql
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        started = time.monotonic()
        try:
            self.table = self._site.ask(self._sql)
        except FLIGHT_FAILURES as error:
            self.error = from_flight(error)
        self.seconds = time.monotonic() - started

    def end(self) -> BackgroundQuery:
        self._thread.join(DEADLINE_SECONDS + 5)
        assert not self._thread.is_alive()
        return self


def working(executors: list[RunningExecutor], seconds: float = 10.0) -> RunningExecutor:
    """Return the first of `executors` that is busy."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for executor in executors:
            if in_flight(executor):
                return executor
    raise AssertionError("none of them worked on anything")


def check(site: SpreadSite, sql: str, background: BackgroundQuery) -> None:
    assert background.error is None, background.error
    assert background.table is not None
    expected = site.plain.execute(sql).fetchall()
    assert [tuple(row.values()) for row in background.table.to_pylist()] == expected
    assert background.seconds < PROMPT_SECONDS


# Before the first batch, a query succeeds if a replica exists.


@pytest.mark.parametrize("sql", [WHOLE, SPREAD], ids=["whole", "spread"])
def test_hung_executor_is_bypassed_in_any_role(site: SpreadSite, sql: str) -> None:
    site.ask("select 1 as x from sales limit 1")
    with hung(site.executors["w2"]):
        for n in range(5):  # Each query prefers a different executor.
            text = sql.format(n=n)
            check(site, text, BackgroundQuery(site, text).end())
    receipt = site.receipt()
    assert receipt["outcome"] == "OK"


@pytest.mark.parametrize("harm", [killed, hung], ids=["killed", "hung"])
@pytest.mark.parametrize("sql", [PAIRS, SPREAD_PAIRS], ids=["whole", "spread"])
@pytest.mark.without(
    "verification", because="A sample would look like the query whose executor the test harms."
)
def test_query_is_retried_when_executor_fails(site: SpreadSite, sql: str, harm: Harm) -> None:
    pair = [site.executors["w2"], site.executors["w3"]]
    text = sql.format(n=0)
    background = BackgroundQuery(site, text)
    victim = working(pair)
    with harm(victim):
        check(site, text, background.end())
    receipt = site.receipt()
    alternatives = sum(part["alternatives"] for part in receipt["parts"])
    assert receipt["retries"] + alternatives >= 1


def test_query_needing_hung_executor_fails_before_deadline(
    site: SpreadSite,
) -> None:
    with hung(site.executors["w1"]):
        background = BackgroundQuery(site, "select count(*) as n from sales where id < 9000").end()
    assert isinstance(background.error, ExecutorUnavailable)
    assert background.seconds < DEADLINE_SECONDS / 2


@pytest.mark.parametrize("workers", [["w1"], ["w2", "w3"]], ids=["peer", "coordinators"])
def test_satisfied_limit_does_not_need_hung_executors(site: SpreadSite, workers: list[str]) -> None:
    with ExitStack() as stack:
        for worker in workers:
            stack.enter_context(hung(site.executors[worker]))
        ids = site.ask("select id from (from sales) limit 5")["id"].to_pylist()
        assert len(set(ids)) == 5
        assert all((one < 9000) == ("w1" not in workers) for one in ids)
        assert len(site.receipt()["parts"]) == 1


def test_unsatisfied_limit_fails_without_a_hung_executor(site: SpreadSite) -> None:
    with hung(site.executors["w1"]):
        kind, _ = site.refusal("select id from sales where id % 10000 = 0 limit 3")
    assert kind is ExecutorUnavailable


SLOW = {
    "whole": (
        "select count(*) from sales a, sales b, stores c, stores d where a.id >= 21000 "
        "and b.id >= 21000 and a.ratio + b.ratio + c.store + d.store < -1"
    ),
    "spread": "select count(*) from sales a, sales b, stores c where a.ratio + b.ratio < -c.store",
}


@pytest.mark.parametrize("sql", SLOW.values(), ids=SLOW)
def test_deadline_fails_query_and_stops_cpu_use(site: SpreadSite, sql: str) -> None:
    started = time.monotonic()
    kind, message = site.refusal(sql, {"x-accel-deadline-ms": "300"})
    assert time.monotonic() - started < PROMPT_SECONDS
    assert (kind, "300 ms" in message) == (DeadlineExceeded, True)
    wait_until(lambda: not any(map(in_flight, site.executors.values())), PROMPT_SECONDS)
    pids = [executor.pid for executor in site.executors.values()]
    used = sum(map(cpu_ns, pids))
    time.sleep(0.3)
    assert sum(map(cpu_ns, pids)) - used < 0.1e9
    assert site.receipt()["outcome"] == "DEADLINE_EXCEEDED"


def cpu_ns(pid: int) -> int:
    """Return the CPU time of another process; see clock_getcpuclockid(3)."""
    return time.clock_gettime_ns((~pid << 3) | 2)


# After the first batch, a query fails promptly with a clear error.


@pytest.mark.parametrize("harm", [killed, hung], ids=["killed", "hung"])
@streams_results
def test_interrupted_result_fails_promptly(site: SpreadSite, harm: Harm) -> None:
    client, options = site.client()
    command = messages.wrap(messages.new("CommandStatementQuery", query=f"{LONG} and c.store < 5"))
    reader = client.do_get(flight.Ticket(command), options)
    assert reader.read_chunk().data.num_rows
    victim = working([site.executors["w2"], site.executors["w3"]])
    started = time.monotonic()
    broken = (flight.FlightError, pa.ArrowException, OSError)
    with harm(victim), pytest.raises(broken) as failed:
        reader.read_all()
    error = from_flight(failed.value)
    assert isinstance(error, ExecutorUnavailable)
    assert "result was complete" in str(error)
    assert time.monotonic() - started < PROMPT_SECONDS
    client.close()


# Epochs.


@executes_repeats
def test_distributed_query_reads_one_epoch_during_refreshes(site: SpreadSite) -> None:
    versions = f"select *, {{v}} as version from ({SALES})"
    site.serve(versions.format(v=10), 10)
    sql = "select count(*), min(version), max(version), sum(id) from sales where store >= 0"
    seen: list[tuple[int, ...]] = []
    errors: list[AccelError] = []
    stop = threading.Event()

    def run_queries() -> None:
        while not stop.is_set():
            try:
                seen.append(tuple(next(iter(site.ask(sql).to_pylist())).values()))
            except FLIGHT_FAILURES as error:
                errors.append(from_flight(error))

    site.wait_routed()
    threads = [threading.Thread(target=run_queries) for _ in range(2)]
    for thread in threads:
        thread.start()
    for version in range(11, 14):
        before = dict(site.executors)
        site.serve(versions.format(v=version), version)
        site.wait_routed()
        for executor in before.values():
            executor.drain(5)
        for executor in before.values():
            assert executor.wait_ended(10)
        deadline = time.monotonic() + 10
        while not any(one[1] == version for one in seen):
            assert time.monotonic() < deadline
            assert not errors
            time.sleep(0.005)
    stop.set()
    for thread in threads:
        thread.join(10)
    assert errors == []
    assert {one[1] for one in seen} >= {11, 12, 13}
    total = sum(range(30_000))
    assert all(one == (30_000, one[1], one[1], total) for one in seen)
