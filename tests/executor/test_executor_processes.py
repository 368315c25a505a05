"""Tests of executor processes: startup through the zygote, queries, attacks and crashes."""

from __future__ import annotations

import contextlib
import json
import os
import queue
import random
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from bitmaps import append_vector
from cold_reading import COLD_QUOTA
from executor_builders import (
    EPOCH,
    KEY,
    ROWS,
    in_flight,
    make_shard,
    make_spec,
    make_ticket,
    parameters,
    private_bytes,
    signed,
)
from executor_results import ResultReader, query_executor
from iceberg_deletes import add_equality_deletes, add_position_deletes
from iceberg_lake import Lake
from waiting import PROMPT_SECONDS, wait_until

from accel_dask.connectors.registry import open_source
from accel_dask.demo.fault_injection import FAULT_HOOK, fault
from accel_dask.errors import (
    AccelError,
    DeadlineExceeded,
    ExecutorUnavailable,
    InvalidQuery,
    MemoryLimit,
    ResourceExhausted,
    RowLimit,
    ShardDamaged,
    StaleEpoch,
    Unauthenticated,
    UnsupportedQuery,
)
from accel_dask.executor.confinement.landlock import landlock_version
from accel_dask.executor.confinement.limits import ENGINE_STACK_BYTES
from accel_dask.executor.spec import ColdShard
from accel_dask.model.codec import encode
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import ShardId, TenantId
from accel_dask.model.serving.ticket import EpochToken, shard_relation, sign
from accel_dask.model.tenant import MIB, Quota
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.sql.frontends.duckdb.checks import MAX_IN_LIST
from accel_dask.sql.frontends.duckdb.lexemes import MAX_NESTING
from accel_dask.system.process_start import start_ticks
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(60)]

SLOW = "SELECT count(*) FROM range(1000000) a, range(100000) b WHERE a.range + b.range % 9 = 7"


class Site:
    """An executor pool with one shard, which records why its executors exited."""

    def __init__(self, directory: Path) -> None:
        self.shard_dir = directory / "shards"
        self.shard_dir.mkdir(parents=True)
        self.shard = make_shard(self.shard_dir)
        self.table = shard_relation(self.shard)
        self.exits: queue.Queue[tuple[RunningExecutor, str]] = queue.Queue()
        self.host = ExecutorHost(
            directory / "run",
            on_exit=lambda executor, because: self.exits.put((executor, because)),
            ping_seconds=0.1,
            hung_seconds=2.5,
        )

    def launch(self, **overrides: Any) -> RunningExecutor:
        return self.host.launch(make_spec(self.shard_dir, self.shard, **overrides))

    def count(self, executor: RunningExecutor) -> int:
        [row] = ask(executor, f"SELECT count(*) AS n FROM {self.table}", self.shard)
        return int(row["n"])


def ask(executor: RunningExecutor, sql: str, *shards: ShardId, **overrides: Any) -> list[Any]:
    """Run a query and return its rows, checking that errors reveal no internal details."""
    ticket = signed(make_ticket(sql, *shards, **overrides))
    try:
        rows: list[Any] = query_executor(executor.address, ticket).to_pylist()
    except AccelError as error:
        _check_clean(str(error), executor.spec.shard_dir)
        raise
    return rows


def _check_clean(text: str, *more: str) -> None:
    for inside in ("Traceback", 'File "', "site-packages", *more):
        assert inside not in text


def is_running(pid: int, ticks: int | None) -> bool:
    """Return whether this exact process is running. A zombie is not."""
    if start_ticks(pid) != ticks:
        return False
    try:
        return " Z " not in Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2][:4]
    except OSError:
        return False


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    built = Site(tmp_path_factory.mktemp("host"))
    built.host.start()
    yield built
    built.host.close()


@pytest.fixture(scope="module")
def shared(site: Site) -> Iterator[Callable[[], RunningExecutor]]:
    """Provide a shared executor for tests that either leave it unchanged or kill it."""
    kept: list[RunningExecutor] = []

    def get() -> RunningExecutor:
        if not kept or kept[-1].has_ended:
            kept.append(site.launch())
        return kept[-1]

    yield get
    kept[-1].kill()


Shared = Callable[[], RunningExecutor]

# Tickets.


def test_signed_ticket_runs(site: Site, shared: Shared) -> None:
    assert site.count(shared()) == ROWS
    rows = ask(
        shared(),
        f"SELECT id FROM {site.table} WHERE code = ? AND id < ? ORDER BY id",
        site.shard,
        parameters=parameters(c=pa.array(["cd"]), i=pa.array([6], pa.int32())),
    )
    assert rows == [{"id": 1}, {"id": 4}]


def test_large_result_arrives_complete_and_ordered(site: Site, shared: Shared) -> None:
    rows = ask(
        shared(),
        f"SELECT id FROM {site.table} ORDER BY id",
        site.shard,
        max_batch_bytes=100_000,
    )
    assert [row["id"] for row in rows] == list(range(ROWS))


@pytest.mark.parametrize(
    ("overrides", "expected"),
    [
        ({"tenant": TenantId("other")}, StaleEpoch),
        ({"tokens": (EpochToken(dataset="sales", epoch=EPOCH, shards=(ShardId("f" * 32),)),)},
         StaleEpoch),
        ({"tokens": (EpochToken(dataset="sold", epoch=EPOCH, shards=()),)}, None),
        ({"expires_at_ms": 1}, StaleEpoch),
        ({"expires_at_ms": 1, "clock_offsets_ms": {"another-host": 2**42}}, StaleEpoch),
    ],
    ids=["another tenant's", "unknown shard", "nothing read", "expired", "other offset"],
)  # fmt: skip
def test_a_ticket_that_is_not_for_this_executor_is_refused(
    shared: Shared, overrides: dict[str, Any], expected: type[AccelError] | None
) -> None:
    if expected is None:
        assert ask(shared(), "SELECT 1 AS x", **overrides) == [{"x": 1}]
        return
    with pytest.raises(expected):
        ask(shared(), "SELECT 1 AS x", **overrides)


def test_an_epoch_that_is_not_attached_is_stale(site: Site, shared: Shared) -> None:
    token = EpochToken(dataset="sales", epoch=type(EPOCH)(EPOCH + 1), shards=(site.shard,))
    with pytest.raises(StaleEpoch, match=r"epoch 4 of acme\.sales"):
        ask(shared(), "SELECT 1", tokens=(token,))


@pytest.mark.parametrize(
    "ticket",
    [
        b"",
        b"short",
        signed(make_ticket("SELECT 1"))[:-1],
        signed(make_ticket("SELECT 1"), key=b"another key"),
        sign(b'{"version": "x"}', KEY),
    ],
    ids=["empty", "short", "cut", "another key", "another form"],
)
def test_unsigned_ticket_is_rejected(shared: Shared, ticket: bytes) -> None:
    with pytest.raises(Unauthenticated):
        query_executor(shared().address, ticket)


def test_single_port_reveals_nothing_without_authentication(shared: Shared) -> None:
    executor = shared()
    listening = [
        f"{connection.laddr.ip}:{connection.laddr.port}"
        for connection in psutil.Process(executor.pid).net_connections("inet")
        if connection.status == psutil.CONN_LISTEN
    ]
    assert listening == [executor.address]
    for sent in (b"GET /metrics HTTP/1.1\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"):
        with socket.create_connection(executor.address.split(":"), 10) as stranger:
            stranger.sendall(sent)
            assert stranger.recv(100) == b""


def test_process_list_does_not_reveal_tenant_names(site: Site) -> None:
    executor = site.launch(tenant=TenantId("very_secret"))
    try:
        about = Path(f"/proc/{executor.pid}")
        public = [about / name for name in ("comm", "cmdline", "stat", "status", "cgroup")]
        public += about.glob("task/*/comm")
        told = b"".join(file.read_bytes() for file in public)
        assert executor.incarnation[:12].encode() in told, "operators tell it by this"
        assert b"very" not in told
        assert b"secret" not in told
    finally:
        executor.kill()


# DuckDB failures, simulated with fault injection


@pytest.mark.parametrize(
    ("mib", "expected"),
    [(100, None), (2_000, MemoryLimit), (60_000, MemoryLimit)],
    ids=["what fits", "more than the executor has", "more than the machine has"],
)
def test_untracked_memory_harms_only_its_own_executor(
    site: Site, mib: int, expected: type[AccelError] | None
) -> None:
    executor, bystander = site.launch(statement_hook=FAULT_HOOK), site.launch(generation=2)
    try:
        sql = f"SELECT {fault('memory', mib)} AS x"
        if expected is None:
            assert len(ask(executor, sql)) == 1
        else:
            with pytest.raises(expected, match=r"acme.*executor_memory_bytes"):
                ask(executor, sql)
        assert site.count(executor) == ROWS
        assert site.count(bystander) == ROWS
    finally:
        executor.kill()
        bystander.kill()


def test_crash_is_isolated_and_reported_to_the_host(site: Site) -> None:
    executor, bystander = site.launch(statement_hook=FAULT_HOOK), site.launch(generation=2)
    with pytest.raises(ExecutorUnavailable):
        ask(executor, f"SELECT {fault('signal', signal.SIGSEGV)}")
    assert executor.wait_ended(5)
    assert "SIGSEGV" in executor.exit_reason or executor.status is None
    assert site.count(bystander) == ROWS
    bystander.kill()


@pytest.mark.skipif(not landlock_version(), reason="this kernel has no Landlock")
def test_compromised_executor_cannot_list_other_files(site: Site) -> None:
    executor = site.launch(statement_hook=FAULT_HOOK)
    with pytest.raises(InvalidQuery, match="Permission denied"):
        ask(executor, f"SELECT {fault('look', 1)}")
    assert site.count(executor) == ROWS
    executor.kill()


def test_a_cold_executor_reads_the_files_of_its_snapshot(site: Site, tmp_path: Path) -> None:
    names = ["plain.parquet", "day=[1]/x?.parquet"]
    for number, name in enumerate(names):
        file = tmp_path / "lake" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        pq.write_table(pa.table({"id": range(number * 10, number * 10 + 10)}), file)
    dataset = Dataset(
        tenant=TenantId("acme"),
        name="sales",
        source=SourceSpec(connector="parquet", options=(("path", str(tmp_path / "lake")),)),
        shard_target_bytes=1,
    )
    planned = open_source(dataset).plan(None)
    vector = append_vector(tmp_path / "vectors.bin", {0, 3})
    files = (replace(planned.files[0], deletion_vector=vector), *planned.files[1:])
    tasks = cut_shards(dataset, replace(planned, files=files))
    assert len(tasks) == len(names)
    shards = [task.shard_id for task in tasks]
    cold = tuple(ColdShard(task=task, is_needed=True) for task in tasks)
    executor = site.host.launch(make_spec(tmp_path, *shards, cold=cold, quota=COLD_QUOTA))
    try:
        rows = " UNION ALL ".join(f"SELECT id FROM {shard_relation(shard)}" for shard in shards)
        assert ask(executor, f"SELECT sum(id)::INT AS s FROM ({rows})", *shards) == [{"s": 167}]
    finally:
        executor.kill()


def test_a_cold_executor_reads_the_deletes_of_its_snapshot(site: Site, tmp_path: Path) -> None:
    lake = Lake(tmp_path)
    rows = pa.table({"id": range(10), "word": list("abcdefghij")})
    table = lake.catalog.create_table("ns.t", schema=rows.schema)
    table.append(rows)
    add_position_deletes(table, lambda n: n == 0)
    add_equality_deletes(table, pa.table({"word": ["c"]}))
    (task,) = cut_shards(lake.dataset(), lake.plan(columns=("id",)))
    cold = (ColdShard(task=task, is_needed=True),)
    executor = site.host.launch(make_spec(tmp_path, task.shard_id, cold=cold, quota=COLD_QUOTA))
    try:
        sql = f"SELECT sum(id)::INT AS s FROM {shard_relation(task.shard_id)}"
        assert ask(executor, sql, task.shard_id) == [{"s": 43}]
    finally:
        executor.kill()


def test_fault_requests_are_ignored_without_the_hook(shared: Shared) -> None:
    text = fault("signal", signal.SIGKILL)
    assert ask(shared(), f"SELECT {text} AS x") == [{"x": text.strip("'")}]


# The expected error of each statement. None allows any outcome that leaves the executor healthy.
REFUSED: dict[str, type[AccelError] | None] = {
    "SELECT * FROM read_csv('/etc/passwd')": UnsupportedQuery,
    "COPY (SELECT 1) TO '/tmp/accel-dask-attack'": None,
    "ATTACH ':memory:' AS m": UnsupportedQuery,
    "SET lock_configuration = false": UnsupportedQuery,
    "PRAGMA database_list": UnsupportedQuery,
    "INSTALL httpfs": UnsupportedQuery,
    "CREATE MACRO sum(x) AS 0": None,
    "SELECT 1; SELECT 2": InvalidQuery,
    # The longest statements that a gateway accepts
    "SELECT " + "(" * MAX_NESTING + "1" + ")" * MAX_NESTING: None,
    "SELECT 1 WHERE " + " AND ".join(["1 = 1"] * 500): None,
    "SELECT 1 WHERE 1 IN (" + ", ".join(map(str, range(MAX_IN_LIST))) + ")": None,
}


@pytest.mark.parametrize("sql", REFUSED, ids=[sql[:40] for sql in REFUSED])
def test_survives_hostile_sql(site: Site, shared: Shared, sql: str) -> None:
    if REFUSED[sql] is None:
        with contextlib.suppress(AccelError):
            ask(shared(), sql, timeout_ms=3_000)
    else:
        with pytest.raises(REFUSED[sql]):
            ask(shared(), sql, timeout_ms=3_000)
    executor = shared()
    try:
        assert site.count(executor) == ROWS
    except ExecutorUnavailable:  # Planning cannot be interrupted, so it may exit.
        assert executor.wait_ended(5)
        assert "interrupted" in executor.exit_reason
        assert site.count(shared()) == ROWS
    assert not Path("/tmp/accel-dask-attack").exists()


def test_errors_reveal_no_path_or_shard(site: Site, shared: Shared) -> None:
    for sql in (
        f"SELECT nope FROM {site.table}",
        f"SELECT x.nope FROM {site.table} x",
        f'SELECT * FROM {site.table[:-1]}_2"',
        f"DELETE FROM {site.table}",
        "SELECT path FROM duckdb_databases()",
        f"SELECT * FROM '{site.shard_dir}/{site.shard}.duckdb'",
        f"SELECT code::INTEGER FROM {site.table}",
    ):
        with pytest.raises(AccelError) as caught:
            ask(shared(), sql, site.shard)
        assert site.shard not in str(caught.value)
        assert str(site.shard_dir) not in str(caught.value)


def test_a_query_that_cannot_be_interrupted_ends_its_executor_only(site: Site) -> None:
    executor = site.launch(stuck_seconds=0.3, statement_hook=FAULT_HOOK)
    started = time.monotonic()
    with pytest.raises((ExecutorUnavailable, DeadlineExceeded)):
        ask(executor, f"SELECT {fault('deaf', 20_000)}", timeout_ms=500)
    assert time.monotonic() - started < PROMPT_SECONDS
    assert executor.wait_ended(5)
    ended, because = site.exits.get(timeout=5)
    while ended is not executor:
        ended, because = site.exits.get(timeout=5)
    assert "CPU time" in because


# Limits of a request.


def test_ticket_deadline_is_enforced(shared: Shared) -> None:
    started = time.monotonic()
    with pytest.raises(DeadlineExceeded):
        ask(shared(), SLOW, timeout_ms=300)
    assert time.monotonic() - started < PROMPT_SECONDS


def test_more_rows_than_allowed_are_an_error(site: Site, shared: Shared) -> None:
    with pytest.raises(RowLimit):
        ask(shared(), f"SELECT * FROM {site.table}", site.shard, max_result_rows=99_999)


def test_a_client_that_gives_up_stops_its_query_and_frees_the_cpu(
    site: Site, shared: Shared
) -> None:
    executor = shared()
    with pytest.raises(DeadlineExceeded):
        query_executor(executor.address, signed(make_ticket(SLOW, timeout_ms=30_000)), 0.3)
    wait_until(lambda: in_flight(executor) == 0, PROMPT_SECONDS)
    before = cpu_seconds(executor.pid)
    time.sleep(0.3)
    assert cpu_seconds(executor.pid) - before < 0.1


def test_a_client_that_cancels_a_stream_stops_it(site: Site, shared: Shared) -> None:
    executor = shared()
    sql = f"SELECT a.* FROM {site.table} a, range(9)"
    with ResultReader(
        executor.address, signed(make_ticket(sql, site.shard, timeout_ms=30_000))
    ) as reader:
        assert reader.next() is not None
        assert in_flight(executor) == 1
        reader.cancel()
        wait_until(lambda: in_flight(executor) == 0, PROMPT_SECONDS)


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def test_a_killed_client_stops_its_query(site: Site, shared: Shared) -> None:
    ticket = signed(make_ticket(SLOW, timeout_ms=30_000)).hex()
    code = (
        "from accel_dask.wire.ticket_calls import Connections; "
        f"Connections().read_all({shared().address!r}, bytes.fromhex({ticket!r}), 60)"
    )
    process = subprocess.Popen([sys.executable, "-c", code])
    try:
        wait_until(lambda: in_flight(shared()) == 1, 10)
    finally:
        process.kill()
        process.wait()
    wait_until(lambda: in_flight(shared()) == 0, 5)


def test_stalled_reader_does_not_block_other_queries(site: Site, shared: Shared) -> None:
    executor = shared()
    wide = f"SELECT a.*, repeat('x', 200) AS t FROM {site.table} a, range(10)"

    def reading(**overrides: Any) -> ResultReader:
        reader = ResultReader(executor.address, signed(make_ticket(wide, site.shard, **overrides)))
        assert reader.next() is not None
        return reader

    with reading(client_idle_ms=2_000) as one, reading(client_idle_ms=2_000) as two:
        with pytest.raises(ResourceExhausted):
            ask(executor, "SELECT 1", timeout_ms=100)
        assert ask(executor, "SELECT 1 AS x", timeout_ms=10_000) == [{"x": 1}]
        with reading():  # This occupies one thread, so the next query uses the other.
            assert ask(executor, "SELECT 2 AS x", timeout_ms=10_000) == [{"x": 2}]
        for reader in (one, two):
            with pytest.raises(DeadlineExceeded):
                reader.count_rest()


def test_concurrent_clients_get_correct_results_or_rejections(site: Site, shared: Shared) -> None:
    answers: list[object] = []

    def work(number: int) -> None:
        for i in range(10):
            wanted = number * 10 + i
            try:
                [row] = ask(
                    shared(),
                    f"SELECT id, code FROM {site.table} WHERE id = {wanted}",
                    site.shard,
                )
            except ResourceExhausted:
                answers.append("refused")
            else:
                answers.append(row == {"id": wanted, "code": ["ab", "cd", "ef"][wanted % 3]})

    threads = [threading.Thread(target=work, args=(n,)) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(answers) == 80
    assert False not in answers
    assert answers.count(True) > 10
    assert in_flight(shared()) == 0


# Life cycle


def test_executor_reports_its_resource_use(site: Site, shared: Shared) -> None:
    assert 0 < private_bytes(shared()) < shared().resident_bytes() < 400 * MIB
    assert "address space" in shared().limits
    fresh = site.launch(attachments=())
    assert private_bytes(fresh) < 60 * MIB
    fresh.kill()


def test_missing_shard_fails_the_launch_by_name(site: Site) -> None:
    missing = ShardId("e" * 32)
    with pytest.raises(ShardDamaged, match=missing):
        site.host.launch(make_spec(site.shard_dir, missing))
    assert missing not in [a.shard_id for e in site.host.running() for a in e.spec.attachments]


def test_without_a_lease_an_executor_stops_serving_after_its_grace(site: Site) -> None:
    executor = site.launch(grace_seconds=0.0)
    with pytest.raises(StaleEpoch, match="frozen_serving_seconds"):
        site.count(executor)
    executor.extend_lease(time.monotonic() + 30)
    wait_until(lambda: _serves(site, executor), 5)
    assert site.count(executor) == ROWS
    executor.kill()


def _serves(site: Site, executor: RunningExecutor) -> bool:
    try:
        return site.count(executor) == ROWS
    except StaleEpoch:
        return False


def test_draining_lets_queries_end_and_takes_no_more(site: Site) -> None:
    executor = site.launch()
    sql = f"SELECT a.*, repeat('x', 300) AS t FROM {site.table} a"
    with ResultReader(executor.address, signed(make_ticket(sql, site.shard))) as reader:
        first = reader.next()
        assert first is not None
        executor.drain(20)
        wait_until(lambda: not _serves(site, executor), 5)
        assert not executor.has_ended
        assert first.num_rows + reader.count_rest() == ROWS
    assert executor.wait_ended(5)
    ended, because = site.exits.get(timeout=5)
    while ended is not executor:
        ended, because = site.exits.get(timeout=5)
    assert because in {"its process exited with status 0", "its process exited"}


def test_a_drain_ends_at_its_deadline_whatever_runs(site: Site) -> None:
    executor = site.launch()
    ticket = signed(make_ticket(f"SELECT * FROM {site.table}, range(99)", site.shard))
    with ResultReader(executor.address, ticket) as reader:
        assert reader.next() is not None
        executor.drain(0.2)
        assert executor.wait_ended(5)


def test_killed_executor_is_detected_and_replaced(site: Site) -> None:
    executor = site.launch()
    assert site.count(executor) == ROWS
    os.kill(executor.pid, signal.SIGKILL)
    assert executor.wait_ended(PROMPT_SECONDS)
    again = site.launch()
    assert site.count(again) == ROWS
    ended, because = site.exits.get(timeout=5)
    while ended is not executor:
        ended, because = site.exits.get(timeout=5)
    assert because in {"its process was killed by SIGKILL", "its process exited"}
    assert executor.resident_bytes() == 0
    again.kill()


def test_a_stopped_executor_is_killed_after_its_pings_go_unanswered(site: Site) -> None:
    executor = site.launch()
    os.kill(executor.pid, signal.SIGSTOP)
    assert executor.wait_ended(5)
    assert "pings" in executor.exit_reason


def test_a_killed_zygote_leaves_executors_alone_and_comes_back(site: Site) -> None:
    executor = site.launch()
    zygote = site.host._zygote
    assert zygote is not None
    os.kill(zygote.pid, signal.SIGKILL)
    wait_until(lambda: site.host._zygote is not zygote, 5)
    assert site.count(executor) == ROWS
    another = site.launch()
    assert site.count(another) == ROWS
    for each in (executor, another):
        os.kill(each.pid, signal.SIGKILL)
        assert each.wait_ended(5)


def test_a_launch_succeeds_though_the_zygote_is_killed_during_it(site: Site) -> None:
    for delay in (0.0, 0.001, 0.003, 0.01, 0.02, 0.04):
        zygote = site.host._warm_zygote()
        killer = threading.Timer(delay, os.kill, (zygote.pid, signal.SIGKILL))
        killer.start()
        executor = site.launch()
        killer.join()
        assert site.count(executor) == ROWS
        executor.kill()
        assert executor.wait_ended(5)


def test_launches_from_many_threads_do_not_disturb_each_other(site: Site) -> None:
    tenants = [TenantId(f"t{i}") for i in range(6)]
    launched: dict[str, RunningExecutor] = {}

    def launch(tenant: TenantId) -> None:
        launched[tenant] = site.launch(tenant=tenant)

    threads = [threading.Thread(target=launch, args=(tenant,)) for tenant in tenants]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len({e.pid for e in launched.values()}) == 6
    for tenant, executor in launched.items():
        [row] = ask(executor, "SELECT 1 AS x", tenant=tenant)
        assert row == {"x": 1}
        with pytest.raises(StaleEpoch):
            ask(executor, "SELECT 1 AS x", tenant=TenantId("nobody"))
        executor.kill()
        assert executor.wait_ended(5)


def test_executor_inherits_no_secrets_or_descriptors(
    site: Site, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("ACCEL_STORE_PASSWORD", "secret")
    host = ExecutorHost(tmp_path / "run")
    host.start()
    try:
        executor = host.launch(make_spec(site.shard_dir, site.shard))
        environment = Path(f"/proc/{executor.pid}/environ").read_bytes()
        assert b"secret" not in environment
        open_files = [str(fd.readlink()) for fd in Path(f"/proc/{executor.pid}/fd").iterdir()]
        files = [name for name in open_files if name.startswith("/")]
        shard_file = str(site.shard_dir / f"{site.shard}.duckdb")
        strange = {f for f in files if f != shard_file and not f.startswith(("/dev/", "/tmp/"))}
        assert strange == set()
    finally:
        host.close()
    assert executor.wait_ended(0)
    assert not is_running(executor.pid, start_ticks(executor.pid))


def test_launching_and_ending_leaves_nothing_in_the_host(site: Site, tmp_path: Path) -> None:
    def open_files() -> set[tuple[str, str]]:
        found = set()
        for descriptor in list(Path("/proc/self/fd").iterdir()):
            with contextlib.suppress(FileNotFoundError):  # such as the directory's own descriptor
                found.add((descriptor.name, str(descriptor.readlink())))
        return found

    # Compare sets instead of counts, because earlier tests' files and threads can end at any time.
    files, threads = open_files(), set(threading.enumerate())
    ended = threading.Semaphore(0)
    host = ExecutorHost(tmp_path / "run", on_exit=lambda *_: ended.release())
    host.start()
    for _ in range(10):
        executor = host.launch(make_spec(site.shard_dir, site.shard))
        executor.kill()
        assert ended.acquire(timeout=5)
    with pytest.raises(ShardDamaged):
        host.launch(make_spec(site.shard_dir, ShardId("e" * 32)))
    assert host.running() == ()
    assert len(list((tmp_path / "run" / "processes").iterdir())) == 1, "the zygote's"
    assert open_files() - files
    host.close()
    wait_until(lambda: set(threading.enumerate()) <= threads, 5)
    wait_until(lambda: open_files() <= files, 5)


def test_streams_ended_at_any_moment_never_harm_the_executor(site: Site) -> None:
    executor = site.launch(quota=Quota(concurrency=4))
    stop_at = time.monotonic() + 3
    unexpected: list[BaseException] = []

    def work(seed: int) -> None:
        turn = random.Random(seed)
        texts = [f"SELECT a.* FROM {site.table} a, range(3)", SLOW, "SELECT 1", "SELECT nope"]
        while time.monotonic() < stop_at:
            ticket = make_ticket(turn.choice(texts), site.shard, timeout_ms=turn.choice([40, 4000]))
            reader = ResultReader(executor.address, signed(ticket))
            ending = threading.Timer(turn.uniform(0.001, 0.15), reader.cancel)
            ending.start()
            try:
                with reader, contextlib.suppress(InvalidQuery, DeadlineExceeded, ResourceExhausted):
                    for _ in range(turn.randrange(1, 5)):
                        if reader.next() is None:
                            break
            except ExecutorUnavailable as error:
                if not reader.is_cancelled:
                    unexpected.append(error)
                    return
            finally:
                ending.cancel()

    threads = [threading.Thread(target=work, args=(seed,)) for seed in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert unexpected == []
    wait_until(lambda: in_flight(executor) == 0, 5)
    assert site.count(executor) == ROWS
    executor.kill()


PARENT = textwrap.dedent(
    """
    import json, sys, time
    from pathlib import Path
    from accel_dask.model.codec import decode
    from accel_dask.executor.spec import ExecutorSpec
    from accel_dask.worker_plugin.executors.pool import ExecutorHost

    host = ExecutorHost(Path(sys.argv[1]))
    host.start()
    running = [host.launch(decode(a.encode(), ExecutorSpec)) for a in sys.argv[2:]]
    print(json.dumps([e.pid for e in running] + [host._zygote.pid]), flush=True)
    time.sleep(600)
    """
)


@pytest.mark.parametrize("zygote_too", [False, True], ids=["with zygote", "zygote dead before"])
def test_no_executor_outlives_its_host_even_when_stopped(
    site: Site, tmp_path: Path, zygote_too: bool
) -> None:
    specs = [encode(make_spec(site.shard_dir, site.shard)).decode() for _ in range(2)]
    parent = subprocess.Popen(
        [sys.executable, "-c", PARENT, str(tmp_path / "run"), *specs],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert parent.stdout is not None
        pids = json.loads(parent.stdout.readline())
        processes = {pid: start_ticks(pid) for pid in pids}
        os.kill(pids[0], signal.SIGSTOP)
        if zygote_too:
            os.kill(pids[-1], signal.SIGKILL)
            wait_until(lambda: not is_running(pids[-1], processes[pids[-1]]), 5)
    finally:
        parent.kill()
        parent.wait()
    wait_until(lambda: not any(is_running(p, t) for p, t in processes.items()), PROMPT_SECONDS)
    records = list((tmp_path / "run" / "processes").iterdir())
    assert records, "the next life finds what to look for"
    host = ExecutorHost(tmp_path / "run")
    host.start()
    host.close()
    assert list((tmp_path / "run" / "processes").iterdir()) == []


def test_closing_the_host_during_launches_does_not_hang(site: Site, tmp_path: Path) -> None:
    host = ExecutorHost(tmp_path / "run")
    host.start()
    failed: list[AccelError] = []

    def launch() -> None:
        try:
            while True:
                host.launch(make_spec(site.shard_dir, site.shard), timeout_seconds=10)
        except AccelError as error:
            failed.append(error)

    threads = [threading.Thread(target=launch) for _ in range(3)]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(host.running()) > 2, 5)
    host.close()
    for thread in threads:
        thread.join(5)
        assert not thread.is_alive()
    assert all(isinstance(error, ExecutorUnavailable) for error in failed)


def test_quota_defaults_start_an_executor(site: Site) -> None:
    executor = site.launch(quota=Quota())
    assert site.count(executor) == ROWS
    executor.kill()


def large_stacks(process: psutil.Process) -> int:
    """Return the number of blocked threads whose stack is large enough for a deep plan."""
    stacks = [
        [int(address, 16) for address in mapping.addr.split("-")]
        for mapping in process.memory_maps(grouped=False)
        if mapping.size >= ENGINE_STACK_BYTES
    ]
    count = 0
    for file in Path(f"/proc/{process.pid}/task").glob("*/syscall"):
        with contextlib.suppress(OSError, IndexError):  # The thread has exited, or is running.
            pointer = int(file.read_text().split()[-2], 16)
            count += any(start <= pointer < end for start, end in stacks)
    return count


@pytest.mark.skipif(os.geteuid() != 0, reason="Only root can read another process's registers.")
def test_restarted_worker_has_a_large_stack(site: Site) -> None:
    executor, sql = site.launch(), f"SELECT count(*) FROM {site.table}"
    process = psutil.Process(executor.pid)
    for _ in range(3):
        ask(executor, sql, site.shard, is_small=True)
    without_worker = max(large_stacks(process) for _ in range(20))
    ask(executor, sql, site.shard)
    wait_until(lambda: large_stacks(process) > without_worker, 10)
