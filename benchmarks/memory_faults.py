"""Measure the effect on a second tenant when one tenant repeatedly exceeds its memory budget.

    python benchmarks/memory_faults.py [--count 1000] [--seconds 0] [--rows 2000000]

Most allocations come from the executor's test hook (`demo/fault_injection.py`). Like a DuckDB bug,
the hook allocates memory that DuckDB's own limit does not count. The benchmark measures:

- the memory of the executor and the shard files, relative to the tenant's budget;
- the other tenant's dashboard latency, and which statements overlapped its slowest queries;
- the time from stopping an executor until its tenant's queries succeed through the gateway.
"""

from __future__ import annotations

import argparse
import os
import random
import tempfile
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from pyarrow import flight

from accel_dask.demo.drill.arrivals import percentile
from accel_dask.demo.drill.clients import Load, LoadResult, RunningLoad, Shape
from accel_dask.demo.drill.run_delay import RunDelay
from accel_dask.demo.drill.workload import DASHBOARD, write_facts
from accel_dask.demo.fault_injection import FAULT_HOOK, fault
from accel_dask.demo.without_reuse import disable_reuse
from accel_dask.errors import AccelError
from accel_dask.executor.spec import HOOK_VARIABLE
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import encode
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.ids import TenantId
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Executor, ExecutorPlan, ExecutorState
from accel_dask.model.serving.replica import Replica
from accel_dask.model.serving.ticket import EpochToken, Ticket, shard_relation, sign, tenant_key
from accel_dask.model.tenant import MIB, Quota
from accel_dask.wire.flight_errors import FLIGHT_FAILURES
from accel_dask.wire.ticket_calls import Connections
from flightsql_gateway.protocols.flight_sql import messages

BUDGET = Quota(memory_bytes_per_host=1024 * MIB, executor_memory_bytes=384 * MIB)
ALONE_SECONDS = 15.0
SEGMENT_SECONDS = 20.0
SLOWEST = 6
STATEMENTS = (
    "SELECT count(*) FROM (SELECT order_id, list(amount) FROM {table} GROUP BY order_id, amount)",
    "SELECT count(*) FROM {table} a JOIN {table} b ON a.store = b.store AND a.day = b.day + {few}",
    (
        "SELECT max(x) FROM (SELECT row_number() OVER (PARTITION BY store ORDER BY order_id) "
        "AS x FROM {table})"
    ),
)
"""Statements whose memory DuckDB allocates and counts itself."""
FAULTS_EACH = 4
"""The average number of injected faults per ordinary statement."""


@dataclass
class AttackStats:
    peak_bytes: int = 0
    peak_private_bytes: int = 0
    outcomes: Counter[str] = field(default_factory=Counter)
    stops: int = 0
    recovery_ms: list[float] = field(default_factory=list)
    events: list[tuple[float, float, str]] = field(default_factory=list)
    """The start and end, in monotonic seconds, and a description of each event."""


class NeighborLoad:
    """The other tenant's dashboard load, which runs in consecutive segments until `end`."""

    def __init__(self, start: Callable[[float], RunningLoad]) -> None:
        self._start = start
        self._segments: list[LoadResult] = []
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._done.is_set():
            self._segments.append(self._start(SEGMENT_SECONDS).wait())

    def end(self) -> tuple[LoadResult, list[tuple[float, float]]]:
        """Stop the load and return its result and each successful query's start and end."""
        self._done.set()
        self._thread.join()
        failures: Counter[str] = Counter()
        combined, at = LoadResult(), []
        for one in self._segments:
            combined.latencies_ms += one.latencies_ms
            combined.seconds += one.seconds
            failures.update(one.failures)
            for sent, ms in zip(one.sent_at, one.latencies_ms, strict=True):
                at.append((one.started + sent, one.started + sent + ms / 1000))
        combined.failures = dict(failures)
        return combined, at


def statement(rng: random.Random, table: str) -> str:
    if rng.randrange(FAULTS_EACH + 1):
        return f"SELECT {fault('memory', rng.choice((50, 200, 400, 550, 700, 1_000, 10_000)))}"
    return rng.choice(STATEMENTS).format(table=table, few=rng.randrange(1_000, 30_000))


class GreedyTenant:
    """A tenant that tries to exhaust its executor's memory."""

    def __init__(self, cluster: LocalAccelCluster, token: str, seed: int) -> None:
        self._cluster = cluster
        self._rng = random.Random(seed)
        self._stats = AttackStats()
        self._done = threading.Event()
        meta = cluster.view.meta
        assert meta is not None
        self._key = tenant_key(bytes.fromhex(meta.ticket_key), TenantId("greedy"))
        self._executors = Connections()
        self._client = flight.connect(cluster.gateway_urls[0])
        header = self._client.authenticate_basic_token("greedy", token)
        self._options = flight.FlightCallOptions(headers=[header], timeout=30)

    def run(self, count: int, seconds: float) -> AttackStats:
        sampling = threading.Thread(target=self._sample)
        sampling.start()
        until = time.monotonic() + seconds if seconds else float("inf")
        for number in range(count):
            if time.monotonic() > until:
                break
            self._run_statement()
            if number % 100 == 99:
                print(f"#   {number + 1}: {dict(self._stats.outcomes)}", flush=True)
        self._done.set()
        sampling.join()
        return self._stats

    def _run_statement(self) -> None:
        self._cluster.mirror.wait_for(lambda view: find_executor(view) is not None, 30.0)
        plan, executor = require_executor(self._cluster.view)
        attachment = plan.attachments[0]
        sql = statement(self._rng, shard_relation(attachment.shard_id))
        token = EpochToken(
            dataset=attachment.dataset, epoch=attachment.epoch, shards=(attachment.shard_id,)
        )
        ticket = Ticket(
            version=1,
            query_id=uuid.uuid4().hex,
            tenant=plan.tenant,
            sql=sql,
            tokens=(token,),
            expires_at_ms=int(time.time() * 1000) + 60_000,
            timeout_ms=3_000,
            max_result_rows=100_000,
        )
        began = time.monotonic()
        try:
            self._executors.read_all(executor.address, sign(encode(ticket), self._key), 10)
            outcome = "OK"
        except AccelError as error:
            outcome = error.code
        self._stats.outcomes[outcome] += 1
        ended, was_stopped = time.monotonic(), has_ended(executor.pid)
        self._stats.events.append((began, ended, f"{outcome}: {sql[:90]}"))
        if was_stopped:
            self._wait_for_recovery()
            self._stats.events.append((ended, time.monotonic(), "executor restart"))

    def _wait_for_recovery(self) -> None:
        """Wait until the tenant's queries succeed again after its executor was stopped."""
        started = time.monotonic()
        self._stats.stops += 1
        sql = "SELECT count(*) FROM facts WHERE day = 3"
        ticket = flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=sql)))
        while True:
            try:
                self._client.do_get(ticket, self._options).read_all()
            except FLIGHT_FAILURES as error:
                if time.monotonic() > started + 30:
                    raise AssertionError("The executor did not restart within 30 s.") from error
            else:
                break
        self._stats.recovery_ms.append((time.monotonic() - started) * 1000)

    def _sample(self) -> None:
        while not self._done.wait(0.005):
            try:
                _, executor = require_executor(self._cluster.view)
                fields = Path(f"/proc/{executor.pid}/statm").read_text().split()
            except OSError, LookupError:
                continue
            resident, shared = (int(n) * os.sysconf("SC_PAGE_SIZE") for n in fields[1:3])
            self._stats.peak_bytes = max(self._stats.peak_bytes, resident)
            self._stats.peak_private_bytes = max(self._stats.peak_private_bytes, resident - shared)


def find_executor(view: ClusterView) -> tuple[ExecutorPlan, Executor] | None:
    """Return the greedy tenant's ready executor and its plan from the metastore, or None."""
    executors = {e.path[1:]: e for e in view.records(Executor) if e.tenant == "greedy"}
    for plan in view.records(ExecutorPlan):
        executor = executors.get(plan.path[1:])
        if executor is not None and executor.state is ExecutorState.READY:
            return plan, executor
    return None


def require_executor(view: ClusterView) -> tuple[ExecutorPlan, Executor]:
    """Return the result of `find_executor`, or raise LookupError if it is None."""
    found = find_executor(view)
    if found is None:
        raise LookupError("The greedy tenant has no executor.")
    return found


def has_ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return True


def kind_of(error: BaseException) -> str:
    text = str(error)
    start, end = text.find("["), text.find("]")
    return text[start + 1 : end] if 0 <= start < end < 60 else type(error).__name__


def declare(cluster: LocalAccelCluster, tenant: str, directory: Path, quota: Quota) -> str:
    token = cluster.create_tenant(tenant, quota)
    source = SourceSpec(connector="parquet", options=(("path", str(directory)),))
    cluster.create_dataset(
        Dataset(tenant=TenantId(tenant), name="facts", source=source, sort_by=("day",))
    )
    cluster.publish(tenant, "facts", timeout_seconds=300)
    return token


def main() -> None:
    disable_reuse()
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument(
        "--seconds", type=float, default=0.0, help="stop after this many seconds (0 means no limit)"
    )
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    os.environ[HOOK_VARIABLE] = FAULT_HOOK
    print(f"load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")
    with (
        tempfile.TemporaryDirectory(prefix="accel-memory-") as name,
        LocalAccelCluster() as cluster,
    ):
        directory = Path(name) / "facts"
        write_facts(directory, options.rows, 0)
        neighbour = declare(cluster, "neighbour", directory, BUDGET)
        token = declare(cluster, "greedy", directory, BUDGET)
        cluster.wait_routed()
        for host in cluster.view.records(Worker):
            print(f"# {host.enforcement}")
        shard_bytes = max(r.file_bytes for r in cluster.view.records(Replica))

        def dashboards(seconds: float) -> RunningLoad:
            return RunningLoad(
                Load(
                    url=cluster.gateway_urls[0],
                    user="neighbour",
                    token=neighbour,
                    statements=DASHBOARD,
                    seconds=seconds,
                    shape=Shape.OPEN,
                    rate=20.0,
                    clients=16,
                    has_high_priority=True,
                )
            )

        roots = (os.getpid(),)

        def names() -> dict[int, str]:
            return {e.pid: f"{e.tenant}'s executor" for e in cluster.view.records(Executor)}

        dashboards(2.0).wait()
        with RunDelay(lambda: roots, names) as before:
            alone = dashboards(ALONE_SECONDS).wait()
        with RunDelay(lambda: roots, names) as meanwhile:
            beside = NeighborLoad(dashboards)
            attack = GreedyTenant(cluster, token, options.seed).run(options.count, options.seconds)
            disturbed, at = beside.end()

    print(f"# alone: {before.waits().text(6)}")
    print(f"# under attack: {meanwhile.waits().text(6)}")
    for sent, finished in sorted(at, key=lambda pair: pair[0] - pair[1])[:SLOWEST]:
        print(f"# a neighbor's query took {1000 * (finished - sent):.0f} ms and overlapped:")
        for began, ended, event in attack.events:
            if began < finished and ended > sent:
                print(
                    f"#   {1000 * (began - sent):+.0f} to {1000 * (ended - sent):+.0f} ms {event}"
                )
    budget = BUDGET.memory_bytes_per_host
    taken = (attack.peak_bytes + shard_bytes) / budget
    ratio = disturbed.percentile(0.99) / max(alone.percentile(0.99), 0.001)
    slowest = max(attack.recovery_ms, default=0.0)
    total = sum(attack.outcomes.values())
    print(f"{total} statements: {dict(attack.outcomes)}; {attack.stops} executor stops")
    lines = (
        (taken <= 1.10, (f"executor and shard files peaked at {taken:.2f} of the budget "
f"({attack.peak_bytes / MIB:.0f} + {shard_bytes / MIB:.0f} of {budget / MIB:.0f} "
f"MiB; {attack.peak_private_bytes / MIB:.0f} MiB private) (<= 1.10)")),
        (ratio <= 2.0, (f"neighbor's p99: {ratio:.2f} x its p99 alone "
         f"({disturbed.percentile(0.99):.1f} ms vs "
f"{alone.percentile(0.99):.1f} ms) (<= 2)")),
        (not disturbed.failures, f"neighbor's failed queries: {disturbed.failures or 'none'}"),
        (slowest <= 500, (f"recovery after a stop: worst {slowest:.0f} ms, median "
f"{percentile(attack.recovery_ms, 0.5):.0f} ms (<= 500)")),
    )  # fmt: skip
    for passed, line in lines:
        print(f"{'ok' if passed else 'MISSED'}: {line}")
    if not all(passed for passed, _ in lines):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
