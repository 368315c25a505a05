"""Tests of suspending and resuming real executors, with a host agent on an in-memory metastore."""

from __future__ import annotations

import itertools
import os
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import psutil
import pytest
from authorities import Authority
from blake3 import blake3
from executor_builders import EPOCH, make_shard, make_ticket, signed
from executor_results import ResultReader
from memory_store import MemoryStore
from waiting import PROMPT_SECONDS, wait_until

from accel_dask.config import HostSettings
from accel_dask.errors import ExecutorUnavailable, ResourceExhausted, Unauthenticated
from accel_dask.metastore.records import delete_record, ensure_meta, put_record, read_view
from accel_dask.model.codec import encode
from accel_dask.model.datasets.load_plan import ShardManifest
from accel_dask.model.ids import TenantId, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Attachment, Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.placement import Placement
from accel_dask.model.serving.ticket import (
    Input,
    Piece,
    Source,
    key_id,
    shard_relation,
    tenant_key,
)
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.system.pem import Pem
from accel_dask.wire.frames import FrameKind
from accel_dask.wire.results import Incoming
from accel_dask.wire.ticket_calls import Connections
from accel_dask.wire.tls import ExecutorTls
from accel_dask.worker_plugin.agent.agent import HostAgent
from accel_dask.worker_plugin.enforcement.enforcer import Enforcer
from accel_dask.worker_plugin.executors import keeper as keeper_module
from accel_dask.worker_plugin.executors import records as records_module
from accel_dask.worker_plugin.executors import room as room_module
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.loader.shard_dir import ShardDir

US = WorkerId("us")
QUOTA = Quota(executor_memory_bytes=128 * MIB)
ROWS = 1000
LARGE = "SELECT i, repeat('x', 200) FROM range(900000) t(i)"
NAMES = (TenantId(f"t{number}") for number in itertools.count())


class Host:
    """A host with one shard, and with room for two running executors."""

    def __init__(self, directory: Path) -> None:
        self.store = MemoryStore()
        ensure_meta(self.store)
        self.pem: Pem | None = None
        self.pool = Connections()
        self.shard_dir = shards = ShardDir(directory / "shards")
        shards.create()
        self.shard = make_shard(shards.path, f"SELECT i FROM range({ROWS}) t(i)")
        content = shards.shard_file(self.shard).read_bytes()
        manifest = ShardManifest(
            format_version=1,
            shard_id=self.shard,
            rows=ROWS,
            file_bytes=len(content),
            file_digest=blake3(content).hexdigest(),
            row_checksum="1",
            columns=(),
            stats=(),
            load_ms=1,
            peak_memory_bytes=1,
        )
        shards.manifest_file(self.shard).write_bytes(encode(manifest))
        hosts = ((self.shard, (US,)),)
        put_record(self.store, Placement(tenant=next(NAMES), dataset="d", epoch=EPOCH, hosts=hosts))
        record = Worker(
            worker=US,
            host="127.0.0.1",
            memory_bytes=2 * QUOTA.executor_memory_bytes + len(content),
            cores=1,
            shard_dir=str(shards.path),
            in_memory=False,
            enforcement="",
            version="0",
        )
        self.executors = ExecutorHost(
            directory / "run",
            on_exit=lambda executor, _: self.agent.executor_ended(executor.spec),
            hung_seconds=PROMPT_SECONDS,
        )
        self.agent = HostAgent(
            self.store,
            HostSettings(spill_dir=str(directory / "spill")),
            record,
            shards,
            self.executors,
            Enforcer(None, 1, uses_nice=False),
            lambda: self.pem,
        )

    def add(self, suspend_after_ms: int = 3_600_000) -> Executor:
        """Create a tenant with an executor, and return the executor's first record."""
        tenant = next(NAMES)
        self.suspend_after(tenant, suspend_after_ms)
        attachments = (Attachment("sales", EPOCH, self.shard),)
        plan = ExecutorPlan(
            worker=US, tenant=tenant, generation=1, attachments=attachments, quota=QUOTA
        )
        put_record(self.store, plan)
        wait_until(lambda: self.record(tenant))
        found: Executor = self.record(tenant)
        return found

    def suspend_after(self, tenant: TenantId, ms: int) -> None:
        put_record(self.store, Tenant(tenant=tenant, quota=replace(QUOTA, suspend_after_ms=ms)))

    def record(self, tenant: TenantId) -> Any:
        return next(read_view(self.store).records(Executor, US, tenant), None)

    def key(self, executor: Executor) -> bytes:
        meta = read_view(self.store).meta
        assert meta is not None
        return tenant_key(bytes.fromhex(meta.ticket_key), executor.tenant)

    def ticket(self, executor: Executor, sql: str = "", **fields: Any) -> bytes:
        sql = sql or f"SELECT count(i) AS n FROM {shard_relation(self.shard)}"
        fields = {"timeout_ms": 60_000, "executors": (executor.incarnation,)} | fields
        ticket = make_ticket(sql, self.shard, tenant=executor.tenant, **fields)
        return signed(ticket, self.key(executor))

    def query(self, executor: Executor, sql: str = "", **fields: Any) -> float:
        """Run a query that counts the shard's rows, and return its `resume_ms`."""
        response = Incoming()
        with closing(
            self.pool.send(executor.address, self.ticket(executor, sql, **fields))
        ) as call:
            while not response.is_complete:
                if (batch := response.take(call.read())) is not None:
                    assert batch.to_pylist() == [{"n": ROWS}]
        return call.resume_ms

    def running(self) -> set[TenantId]:
        return {executor.spec.tenant for executor in self.executors.running()}

    def wait_suspended(self) -> None:
        wait_until(lambda: all(one["is_suspended"] for one in self.agent.inventory()["executors"]))


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    host = Host(tmp_path_factory.mktemp("host"))
    with closing(host.store):
        host.agent.start()
        yield host
        host.agent.stop()


@pytest.fixture
def host(started: Host, monkeypatch: pytest.MonkeyPatch) -> Iterator[Host]:
    monkeypatch.setattr(records_module, "_REPORT_SECONDS", 0.01)
    started.pem, started.pool = None, Connections()
    with closing(started.pool):
        yield started
    for plan in read_view(started.store).records(ExecutorPlan):
        delete_record(started.store, plan.path)
    wait_until(lambda: not started.agent.inventory()["executors"])


@pytest.fixture(params=["plain", "tls"])
def either_host(host: Host, request: pytest.FixtureRequest) -> Host:
    if request.param == "tls":
        host.pem = Authority().issue()
        host.pool.tls = ExecutorTls(host.pem)
    return host


def test_only_a_clients_query_resumes_a_suspended_executor(either_host: Host) -> None:
    host = either_host
    executor = host.add(suspend_after_ms=1)
    host.wait_suspended()
    wait_until(lambda: host.record(executor.tenant).is_suspended)
    wait_until(lambda: not psutil.pid_exists(executor.pid))
    wait_until(lambda: all(t.name != "executor-keeper" for t in threading.enumerate()))
    host.suspend_after(executor.tenant, 3_600_000)
    wait_until(lambda: host.pool.is_responsive(executor.address))
    with pytest.raises(ResourceExhausted):
        host.query(executor, is_background=True)
    with pytest.raises(Unauthenticated):
        host.query(executor, executors=("another",))
    with pytest.raises(Unauthenticated):
        host.pool.read_all(executor.address, signed(make_ticket("SELECT 1")), PROMPT_SECONDS)
    assert [one["is_suspended"] for one in host.agent.inventory()["executors"]] == [True]
    # The spaces make the ticket too large for a single read.
    assert host.query(executor, f"SELECT {' ' * 200_000} {ROWS} AS n") > 0
    assert host.query(executor) == 0
    wait_until(lambda: not host.record(executor.tenant).is_suspended)
    assert host.record(executor.tenant).without_process() == executor.without_process()


def test_probes_and_background_queries_do_not_keep_an_executor_running(host: Host) -> None:
    executor = host.add()
    host.suspend_after(executor.tenant, 500)

    def keep_busy() -> None:
        deadline = time.monotonic() + PROMPT_SECONDS
        while time.monotonic() < deadline:
            host.pool.is_responsive(executor.address)
            host.query(executor, is_background=True)
            time.sleep(0.05)

    with pytest.raises(ResourceExhausted):
        keep_busy()


def race(host: Host, resumptions: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run queries, some with a part from their own executor, while it is being suspended."""
    monkeypatch.setattr(keeper_module, "_BUSY_SECONDS", 0.002)
    executor = host.add(suspend_after_ms=1)
    resumed = []

    def part() -> Input:
        """Sign a new ticket each time, because a long race outlasts one."""
        source = Source(address=executor.address, ticket=host.ticket(executor, is_part=True))
        pieces = (Piece(alternatives=(source,)),)
        return Input(name="input_0", pieces=pieces, max_rows=1, max_bytes=99)

    def run(number: int) -> None:
        for turn in itertools.count():
            if len(resumed) >= resumptions:
                return
            sql, inputs = ("FROM input_0", (part(),)) if (turn + number) % 3 == 0 else ("", ())
            if host.query(executor, sql, inputs=inputs):
                resumed.append(turn)
            time.sleep(turn % 7 * 0.004)

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(run, range(3)))
    assert host.record(executor.tenant).incarnation == executor.incarnation, "it never crashed"


def test_no_query_fails_in_a_race_with_a_suspension(
    either_host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    race(either_host, 10, monkeypatch)


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_no_query_fails_in_many_races(either_host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    race(either_host, 1000, monkeypatch)


def test_tenants_take_turns_around_a_pinned_one(host: Host) -> None:
    pinned = host.add(suspend_after_ms=0)
    first, second = host.add(), host.add()
    for executor in (first, second, first):
        assert host.query(executor) > 0
        assert host.running() == {pinned.tenant, executor.tenant}
    assert host.query(pinned) == 0
    host.suspend_after(second.tenant, 0)
    wait_until(lambda: second.tenant in host.running())


def test_open_result_is_not_interrupted_and_the_waiting_query_gets_an_error(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(room_module, "FINISH_SECONDS", 0.2)
    host.add(suspend_after_ms=0)
    waiting, reading = host.add(), host.add()
    with ResultReader(reading.address, host.ticket(reading, LARGE)) as result:
        assert result.next() is not None
        with pytest.raises(ResourceExhausted, match=r"suspend_after_ms.*host\.memory_bytes"):
            host.query(waiting, timeout_ms=1500)
        assert host.query(reading) == 0
        assert result.next() is not None
    assert host.query(waiting) > 0


def test_host_acknowledges_a_waiting_query(
    either_host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    host, may_launch, launch = either_host, threading.Event(), either_host.agent.launch
    executor = host.add(suspend_after_ms=1)
    host.wait_suspended()
    monkeypatch.setattr(
        host.agent, "launch", lambda *args: may_launch.wait(PROMPT_SECONDS) and launch(*args)
    )
    with closing(host.pool.send(executor.address, host.ticket(executor))) as call:
        wait_until(lambda: call.poll() is None and call.tolerance > 1)
        may_launch.set()
        assert call.read().kind is FrameKind.SCHEMA
        assert call.tolerance == 1


def test_tenant_that_is_never_idle_does_not_lock_others_out(host: Host) -> None:
    host.add(suspend_after_ms=0)
    waiting, busy = host.add(), host.add()
    with ThreadPoolExecutor(2) as threads:
        with ResultReader(busy.address, host.ticket(busy, LARGE)) as result:
            assert result.next() is not None
            other = threads.submit(host.query, waiting)
            (running,) = (e for e in host.executors.running() if e.spec.tenant == busy.tenant)
            wait_until(lambda: running.suspension_seconds)
            running.ping()
            wait_until(lambda: not running.unanswered)
            own = threads.submit(host.query, busy)
        assert other.result() > 0
        own.result()


def test_suspended_executor_follows_a_key_rotation(host: Host) -> None:
    executor = host.add(suspend_after_ms=1)
    host.wait_suspended()
    meta = read_view(host.store).meta
    assert meta is not None
    put_record(host.store, replace(meta, ticket_key=os.urandom(32).hex()))
    new = (key_id(host.key(executor)),)
    wait_until(lambda: host.record(executor.tenant).key_ids == new)
    assert not host.running()
    assert host.query(executor) > 0


def test_executor_keeps_its_address_through_a_crash_without_the_metastore(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    executor = host.add()
    with monkeypatch.context() as patch:
        patch.setattr(host.agent, "is_metastore_reachable", lambda: False)
        os.kill(executor.pid, signal.SIGKILL)
        wait_until(lambda: not psutil.pid_exists(executor.pid))
        assert host.query(executor) > 0


def test_failed_resumption_is_reported_and_retried(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    executor = host.add(suspend_after_ms=1)
    host.wait_suspended()

    def fail(*_: object) -> None:
        raise ExecutorUnavailable("injected")

    with monkeypatch.context() as patch:
        patch.setattr(host.executors, "launch", fail)
        with pytest.raises(ExecutorUnavailable):
            host.query(executor)
        wait_until(lambda: host.record(executor.tenant).reason == "injected")
    wait_until(lambda: host.record(executor.tenant).state is ExecutorState.READY)
    host.query(executor)
