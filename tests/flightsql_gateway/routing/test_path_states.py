"""Which executors a gateway probes, and what it concludes from the results."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from accel_dask.model.cluster import ClusterView, Record, Versioned
from accel_dask.model.member import Gateway, Mismatch
from accel_dask.model.reachability import LastChange, ProbeReply
from accel_dask.model.serving.executor import Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.placement import Serving
from accel_dask.model.tenant import Quota, Tenant, User
from flightsql_gateway.routing.paths import Paths


def executor(worker: str, number: int, generation: int = 1) -> Executor:
    return Executor(
        worker=worker,
        tenant=f"t{number}",
        generation=generation,
        incarnation="first",
        state=ExecutorState.READY,
        address=f"{worker}:{generation}{number:03d}",
    )


def written(view: ClusterView, *records: Record) -> ClusterView:
    revision = view.revision + 1
    return view.changed(revision, {r.path: Versioned(r, revision, revision) for r in records})


def deleted(view: ClusterView, record: Record) -> ClusterView:
    return view.changed(view.revision + 1, {record.path: None})


VIEW = written(ClusterView(0, {}), *(executor(host, n) for host in "ab" for n in range(100)))


def probe(paths: Paths, is_blocked: Callable[[Executor], bool] = lambda _: False) -> int:
    """Run the probes of one second, and return how many there were."""
    count = 0
    paths.schedule_samples()
    while due := paths.take_due():
        count += len(due)
        for target in due:
            paths.record(target, None if is_blocked(target.executor) else ProbeReply())
    return count


@pytest.fixture
def paths() -> Paths:
    paths = Paths()
    paths.follow(VIEW)
    assert paths.report().probed_revision == 0
    assert probe(paths) == 200
    assert paths.report() == (VIEW.revision, (), ())
    return paths


def test_few_probes_find_a_lost_host_and_its_recovery(paths: Paths) -> None:
    assert probe(paths) == 2
    assert probe(paths, lambda one: one.worker == "a") == 4
    assert paths.report() == (VIEW.revision, ("a",), ())
    assert len(paths.unreachable()) == 100
    assert not paths.is_isolated
    probe(paths, lambda _: True)
    assert paths.is_isolated
    probe(paths)
    assert paths.report() == (VIEW.revision, (), ())


def test_host_that_is_lost_at_startup_needs_few_probes() -> None:
    paths = Paths()
    paths.follow(VIEW)
    assert probe(paths, lambda one: one.worker == "a") < 110
    assert paths.report() == (VIEW.revision, ("a",), ())


def test_one_hung_executor_does_not_condemn_its_host(paths: Paths) -> None:
    hung = executor("a", 50)
    paths.suspect(hung.address)
    for _ in range(5):
        probe(paths, lambda one: one == hung)
        assert paths.report() == (VIEW.revision, (), (hung.executor_id,))


def test_blocked_new_executors_do_not_condemn_old_ones(paths: Paths) -> None:
    new = [executor("a", number, generation=2) for number in range(10)]
    paths.follow(written(VIEW, *new))
    assert {*paths.report().unreached} == {one.executor_id for one in new}, "not confirmed yet"
    assert not paths.unreachable()
    probe(paths, new.__contains__)
    assert paths.unreachable() == {one.executor_id for one in new}


def test_result_for_a_replaced_process_is_ignored(paths: Paths) -> None:
    paths.schedule_samples()
    old = paths.take_due()[0]
    paths.follow(written(VIEW, replace(old.executor, incarnation="second")))
    paths.record(old, None)
    assert not paths.unreachable()


def test_unregistered_executor_is_probed_while_it_is_in_use(paths: Paths) -> None:
    lost = executor("a", 0)
    view = deleted(VIEW, lost)
    paths.follow(view, [lost])
    paths.suspect(lost.address)
    probe(paths, lambda one: one == lost)
    assert paths.unreachable() == {lost.executor_id}
    paths.follow(view)
    assert not paths.unreachable()


USER = User.with_token("ann", "t0", "secret")
PLAN = ExecutorPlan(worker="a", tenant="t0", generation=1, attachments=(), quota=Quota())
GATEWAY = Gateway(gateway="g", address="", applied_revision=1)
WRONG = Mismatch(tenant="t0", dataset="d", rollup="r", difference="")
BEFORE = written(VIEW, USER, PLAN, GATEWAY)


@pytest.mark.parametrize(
    ("view", "counts"),
    [
        (deleted(BEFORE, USER), True),
        (written(BEFORE, User.with_token("ann", "t0", "rotated")), True),
        (written(BEFORE, Tenant(tenant="t0", quota=Quota())), True),
        (written(BEFORE, Serving(tenant="t0", dataset="d", epoch=2, since_ns=0)), True),
        (deleted(BEFORE, PLAN), True),
        (written(BEFORE, replace(executor("a", 0), address="a:9")), True),
        (written(BEFORE, replace(GATEWAY, mismatches=(WRONG,))), True),
        (written(BEFORE, USER), False),
        (written(BEFORE, replace(executor("a", 0), resident_bytes=1)), False),
        (written(BEFORE, replace(GATEWAY, queries=1)), False),
        (deleted(BEFORE, GATEWAY), False),
    ],
)
def test_changes_that_outdate_a_routing_table(view: ClusterView, counts: bool) -> None:
    last = LastChange()
    last.follow(BEFORE)
    last.follow(view)
    assert last.revision == (view if counts else BEFORE).revision


@pytest.mark.parametrize(
    ("clock_ms", "offset_ms"),
    [(0, 0), (50_000, 0), (52_000, 0), (67_000, 15_000), (35_000, -15_000)],
)
def test_duration_of_a_probe_is_no_clock_offset(clock_ms: int, offset_ms: int) -> None:
    assert ProbeReply(clock_ms=clock_ms).clock_offset_ms(50_000, 52_000) == offset_ms
