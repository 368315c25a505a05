"""The problems that `accel-dask status` reports, and the situations that it does not report."""

from __future__ import annotations

from dataclasses import replace
from io import StringIO

import pytest
from simulated_world import SECOND, World, change_quota, make_dataset, shard_task
from typer.testing import CliRunner

from accel_dask.cli import status
from accel_dask.cli.dataset.settings import change_settings
from accel_dask.cli.main import app
from accel_dask.cli.status_tables import dataset_notes, dataset_table, status_tables
from accel_dask.cli.terminal import PlainConsole
from accel_dask.errors import NotResident, SourceUnavailable, StoreUnavailable
from accel_dask.model.datasets.dataset import Dataset, Hold
from accel_dask.model.datasets.polls import Poll, Polls
from accel_dask.model.ids import WorkerId
from accel_dask.model.member import LEADER_PATH, Gateway
from accel_dask.model.memory_limits import MIN_EXECUTOR_BYTES
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.activity import Activity, DatasetFailure
from accel_dask.model.serving.executor import Executor
from accel_dask.model.tenant import MIB
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import PlanContext
from accel_dask.scheduler_plugin.epochs.opening import next_number, open_epoch, refuse
from accel_dask.scheduler_plugin.epochs.poller import Poller
from accel_dask.scheduler_plugin.status.health import problems
from accel_dask.scheduler_plugin.status.summary import summarize
from accel_dask.scheduler_plugin.status_records import Severity

FLIGHTS = make_dataset()


@pytest.fixture
def world() -> World:
    """Return a world in which one host serves one dataset."""
    world = World().begin(hosts=1)
    world.gateway_applies("g")
    world.declare(FLIGHTS)
    world.publish(FLIGHTS, ["a", "b"])
    world.settle()
    return world


def fail_publish(world: World, reason: str) -> None:
    request = world.request(FLIGHTS, "bad")
    world.apply(refuse(world.round(), request, SourceUnavailable(reason)))


def findings(world: World) -> list[str]:
    return [f"{one.severity} {one} -> {one.advice}" for one in problems(world.view, world.now_ns)]


def headline(world: World) -> str:
    text: str = summarize(world.view, world.now_ns).headline
    return text


def shown(world: World, *, is_all: bool = False) -> str:
    out = StringIO()
    console = PlainConsole(file=out, width=250)
    state = summarize(world.view, world.now_ns)
    for table in (dataset_table(state.datasets), *status_tables(state, is_all=is_all)):
        console.print(table)
    return "\n".join((out.getvalue(), *dataset_notes(state.datasets)))


def test_healthy_cluster_has_no_problems(world: World) -> None:
    assert findings(world) == []
    assert headline(world) == "all is well: 1 dataset served"


def test_tenant_above_lowered_quota_is_reported(world: World) -> None:
    """The check uses the same limit that decides whether the next publish fits."""
    change_quota(world, memory_bytes_per_host=385 * MIB)
    (one,) = findings(world)
    assert one.startswith(
        "warning tenant acme has 2.0 MiB of shards on host host-1, above its limit of 1.0 MiB"
    )
    assert one.endswith("accel-dask tenant quota acme memory_bytes_per_host=386MiB")
    world.publish(FLIGHTS, ["a", "b", "c"], sequence=2)
    assert any("QUOTA_EXCEEDED" in line for line in findings(world))
    world.request(FLIGHTS)
    world.answer(FLIGHTS, [shard_task("a"), shard_task("b")], 1)
    change_quota(world, memory_bytes_per_host=386 * MIB)
    assert findings(world) == []
    change_quota(world, memory_bytes_on_all_hosts=MIB)
    (one,) = findings(world)
    assert one.endswith("accel-dask tenant quota acme memory_bytes_on_all_hosts=2MiB")


def test_executor_memory_is_compared_with_process_limit(world: World) -> None:
    """The process's limit is higher than DuckDB's share of it."""
    change_quota(world, memory_bytes_per_host=64 * MIB, executor_memory_bytes=32 * MIB)
    (executor,) = summarize(world.view, world.now_ns).executors
    assert executor.limit_bytes == MIN_EXECUTOR_BYTES
    assert executor.shard_budget_bytes == 32 * MIB


def test_publish_in_progress_is_not_a_problem(world: World) -> None:
    world.request(FLIGHTS, "next")
    assert headline(world) == "all is well: 1 dataset served, 1 being published"
    other = make_dataset(name="hops")
    world.declare(other)
    world.publish(other, ["c"])
    assert findings(world) == []
    assert "epoch 1 LOADING: 0 of 1 replicas are READY" in shown(world)


def test_never_loaded_dataset_reports_reason_and_remedy() -> None:
    world = World().begin(hosts=1)
    world.gateway_applies("g")
    world.declare(FLIGHTS)
    assert findings(world) == [
        "warning acme.flights was never published -> accel-dask publish acme.flights"
    ]
    fail_publish(world, "the catalog does not answer")
    assert headline(world) == (
        "acme.flights is not served: SOURCE_UNAVAILABLE: the catalog does not answer "
        "-> fix the cause, then run: accel-dask publish acme.flights"
    )


def test_query_on_never_loaded_dataset_reports_reason() -> None:
    world = World().begin(hosts=1)
    world.declare(FLIGHTS)
    fail_publish(world, "the catalog does not answer")
    context = PlanContext(tenant=FLIGHTS.tenant, routing=build_routing(world.view))
    with pytest.raises(NotResident, match=r"last publish failed .*the catalog does not answer"):
        plan_query("SELECT 1 FROM flights", context)


def test_failed_publish_is_reported_until_next_success(world: World) -> None:
    fail_publish(world, "the catalog does not answer")
    (one,) = problems(world.view, world.now_ns)
    assert one.severity is Severity.WARNING
    assert "stays at epoch 1" in str(one)
    assert "newest publish failed 0 s ago" in shown(world)
    world.publish(FLIGHTS, ["c"], sequence=2)
    world.settle()
    assert findings(world) == []
    assert "does not answer" not in shown(world)
    assert "does not answer" in shown(world, is_all=True)


def test_release_is_advised_if_held_snapshot_cannot_reload(
    world: World,
) -> None:
    world.write(replace(FLIGHTS, hold=Hold(snapshot="1", since_ns=world.now_ns)))
    fail_publish(world, "the files are others by now")
    (one,) = findings(world)
    assert one.endswith("accel-dask dataset release acme.flights")


def test_no_op_publish_clears_failure(world: World) -> None:
    fail_publish(world, "the directory is not there")
    tasks = [shard_task("a"), shard_task("b")]
    poller, later = Poller(), world.now_ns + 3600 * SECOND
    assert poller.is_new(world.view, FLIGHTS, "v1", world.now_ns)
    assert poller.is_new(world.view, FLIGHTS, "v1", later), "what failed is tried again"
    world.request(FLIGHTS, "again")
    world.apply(open_epoch(world.round(), world.planned(FLIGHTS, tasks, 1)))
    assert not poller.is_new(world.view, FLIGHTS, "v1", later)
    assert world.states(FLIGHTS) == [(1, "READY"), (2, "FAILED")], "its story is kept"
    assert findings(world) == []
    assert "newest publish failed" not in shown(world)
    assert next_number(world.view, FLIGHTS.dataset_id) == 3
    fail_publish(world, "it is away again")
    assert "it is away again" in headline(world)


def test_headline_ends_with_command(world: World) -> None:
    fail_publish(world, "the directory is not there")
    world.declare(make_dataset(name="hops"))
    first, second = findings(world)
    assert "hops" in second
    assert first not in headline(world)
    assert "is not there (and 1 more) -> " in headline(world)
    assert headline(world).endswith("accel-dask publish acme.flights")


def test_data_that_no_executor_has_is_an_error(world: World) -> None:
    world.crash_executors(WorkerId("host-1"))
    (one,) = problems(world.view, world.now_ns)
    assert one.severity is Severity.ERROR
    assert str(one).startswith("acme.flights cannot be queried: 2 of 2 shards")


def test_missing_replicas_are_a_warning() -> None:
    world = World().begin(hosts=2)
    world.gateway_applies("g")
    both = replace(FLIGHTS, replicas=2)
    world.declare(both)
    world.publish(both, ["a", "b"])
    world.settle()
    assert findings(world) == []
    world.host_down("host-2", with_files=True)
    assert [one.severity for one in problems(world.view, world.now_ns)] == [Severity.WARNING]
    world.host_up("host-2")
    (one,) = problems(world.view, world.now_ns)
    assert "2 replicas of its shards are missing" in str(one)
    assert "2 replicas missing" in shown(world)


def test_missing_processes_are_reported_worst_first(world: World) -> None:
    world.host_down("host-1")
    world.write(delete=[LEADER_PATH, *(g.path for g in world.view.records(Gateway))])
    found = problems(world.view, world.now_ns)
    assert [one.severity for one in found] == [Severity.ERROR] * 3 + [Severity.WARNING]
    assert "has no gateway" in headline(world)
    assert "(and 3 more)" in headline(world)


def test_failing_polls_are_a_warning(world: World) -> None:
    polled = replace(FLIGHTS, poll_seconds=60)
    poll = Poll(
        tenant=polled.tenant,
        dataset=polled.name,
        checked_ns=world.now_ns - 30 * SECOND,
        failures=3,
        error="no route to host",
    )
    world.write(polled, Polls(polls=(replace(poll, failures=0, error=""),)))
    assert findings(world) == []
    assert "every 60 s" in shown(world)
    late = replace(poll, failures=0, checked_ns=world.now_ns - 600 * SECOND)
    world.write(Polls(polls=(late,)))
    assert "last 10 min 0 s ago" in shown(world)
    world.write(Polls(polls=(poll,)))
    assert "could not be polled, 3 times in a row: no route to host" in headline(world)
    assert "3 failed" in shown(world)


def test_stored_secret_is_reported_with_removal_command(
    world: World,
) -> None:
    (dataset,) = world.view.records(Dataset)
    options = (("catalog.token", "hunter2"), ("path", "/data"))
    old = replace(dataset, source=replace(dataset.source, options=options))
    world.write(old)
    (problem,) = problems(world.view, world.now_ns)
    assert problem.severity is Severity.WARNING
    assert "option.catalog.token" in str(problem)
    assert "hunter2" not in f"{problem} {problem.advice}"
    command = problem.advice.partition("accel-dask dataset set ")[2].replace("...", "X").split()
    assert command[0] == str(dataset.dataset_id)
    world.write(change_settings(old, command[1:]))
    assert problems(world.view, world.now_ns) == ()


def test_a_hold_is_shown_until_it_is_released_and_is_no_problem(world: World) -> None:
    hold = Hold(snapshot="1", since_ns=world.now_ns - 3600 * SECOND, because="wrong prices")
    world.write(replace(FLIGHTS, hold=hold, poll_seconds=60))
    assert findings(world) == []
    assert "held at 1 for 1 h 0 min (wrong prices)" in shown(world)
    world.write(replace(FLIGHTS, hold=replace(hold, snapshot="7")))
    assert "is held at 7 but serves 1" in headline(world)
    assert "accel-dask dataset release" in headline(world)
    world.write(FLIGHTS)
    assert "held" not in shown(world)


def test_a_dataset_whose_files_cannot_be_read_is_named(world: World) -> None:
    (executor,) = world.view.records(Executor)
    why = "the store of acme.flights does not answer at 127.0.0.1:9000"
    for subject in (FLIGHTS.name, f"{FLIGHTS.name}@1"):
        world.write(replace(executor, unread=((subject, why),)))
        (problem,) = problems(world.view, world.now_ns)
        assert problem.subject == str(FLIGHTS.dataset_id)
        assert why in problem.problem
        assert problem.advice.endswith(f"accel-dask publish {FLIGHTS.dataset_id}")
    world.write(replace(executor, unread=((f"{FLIGHTS.name}@7", why),)))
    assert findings(world) == [], "that epoch is not served"
    world.write(executor)
    assert findings(world) == []


def test_failing_queries_are_reported_until_the_dataset_is_published(world: World) -> None:
    (gateway,) = world.view.records(Gateway)
    failure = DatasetFailure(
        tenant="acme", dataset="flights", epoch=1, code="ENGINE_FAILED", count=3, query_id="q7"
    )
    failures = (failure, replace(failure, dataset="deleted"))
    world.write(replace(gateway, activity=Activity(dataset_failures=failures)))
    (problem,) = problems(world.view, world.now_ns)
    assert (problem.severity, problem.subject) == (Severity.WARNING, "acme.flights")
    assert "ENGINE_FAILED" in problem.problem
    assert "q7" in problem.problem
    world.publish(FLIGHTS, ["a", "c"], 2)
    world.settle()
    world.write(replace(gateway, activity=Activity(dataset_failures=failures)))
    assert findings(world) == []


# The command


@pytest.fixture
def seen(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    monkeypatch.setattr(status, "_read_state", lambda _: summarize(world.view, world.now_ns))
    monkeypatch.setenv("ACCEL_CONFIG", "elsewhere.toml")
    return world


def test_monitoring_gets_an_exit_code(seen: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def check() -> tuple[int, str]:
        done = CliRunner().invoke(app, ["status", "--check"])
        return done.exit_code, done.output.split("\n")[0][:12]

    assert check() == (0, "all is well:")
    fail_publish(seen, "away")
    assert check() == (1, "acme.flights")
    seen.crash_executors(WorkerId("host-1"))
    assert check() == (2, "acme.flights")

    def is_away(_: object) -> None:
        raise StoreUnavailable("no member of the store answers")

    monkeypatch.setattr(status, "_read_state", is_away)
    assert check() == (2, "no member of")


def test_status_starts_with_headline(seen: World) -> None:
    assert CliRunner().invoke(app, ["status"]).output.startswith("all is well: 1 dataset served\n")
    fail_publish(seen, "away")
    findings = CliRunner().invoke(app, ["status"]).output
    assert findings.startswith("acme.flights stays at epoch 1")
    seen.declare(make_dataset(name="hops"))
    first, second = CliRunner().invoke(app, ["status"]).output.splitlines()[:2]
    assert "hops" in second
    assert "more)" not in first, "the others are listed below it"
