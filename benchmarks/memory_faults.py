"""A tenant that takes more memory than it has, a thousand times, and its neighbour.

    python benchmarks/memory_faults.py [--count 1000] [--seconds 0] [--rows 2000000]

Most of the memory is taken by the executor's own hook for tests (`demo/fault_injection.py`),
as a fault of the engine would: its limit does not count it. Measured all the while: what the
executor and the shard files take, against the tenant's budget; the neighbour's dashboard queries,
each with what was going on meanwhile if it was slow; and, when the executor was stopped, how long
until it answers again through the gateway.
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
"""Their memory is the engine's own, which it counts."""
FAULTS_EACH = 4
"""So many faults come for each of the statements."""


@dataclass
class Struck:
    peak_bytes: int = 0
    peak_private_bytes: int = 0
    outcomes: Counter[str] = field(default_factory=Counter)
    stops: int = 0
    back_ms: list[float] = field(default_factory=list)
    asked: list[tuple[float, float, str]] = field(default_factory=list)
    """Monotonic seconds from and to, and what it was."""


class Neighbour:
    """The other tenant's dashboards, one segment after the other until it is told to stop."""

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
        """All segments together, and when each answered query was sent and answered."""
        self._done.set()
        self._thread.join()
        failures: Counter[str] = Counter()
        seen, at = LoadResult(), []
        for one in self._segments:
            seen.latencies_ms += one.latencies_ms
            seen.seconds += one.seconds
            failures.update(one.failures)
            for sent, ms in zip(one.sent_at, one.latencies_ms, strict=True):
                at.append((one.started + sent, one.started + sent + ms / 1000))
        seen.failures = dict(failures)
        return seen, at


def statement(rng: random.Random, table: str) -> str:
    if rng.randrange(FAULTS_EACH + 1):
        return f"SELECT {fault('memory', rng.choice((50, 200, 400, 550, 700, 1_000, 10_000)))}"
    return rng.choice(STATEMENTS).format(table=table, few=rng.randrange(1_000, 30_000))


class Greedy:
    """One tenant's executor under attack."""

    def __init__(self, cluster: LocalAccelCluster, token: str, seed: int) -> None:
        self._cluster = cluster
        self._rng = random.Random(seed)
        self._seen = Struck()
        self._done = threading.Event()
        meta = cluster.view.meta
        assert meta is not None
        self._key = tenant_key(bytes.fromhex(meta.ticket_key), TenantId("greedy"))
        self._executors = Connections()
        self._client = flight.connect(cluster.gateway_urls[0])
        header = self._client.authenticate_basic_token("greedy", token)
        self._options = flight.FlightCallOptions(headers=[header], timeout=30)

    def run(self, count: int, seconds: float) -> Struck:
        sampling = threading.Thread(target=self._sample)
        sampling.start()
        until = time.monotonic() + seconds if seconds else float("inf")
        for number in range(count):
            if time.monotonic() > until:
                break
            self._one()
            if number % 100 == 99:
                print(f"#   {number + 1}: {dict(self._seen.outcomes)}", flush=True)
        self._done.set()
        sampling.join()
        return self._seen

    def _one(self) -> None:
        self._cluster.mirror.wait_for(lambda view: find_executor(view) is not None, 30.0)
        plan, executor = executor_of(self._cluster.view)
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
            outcome = "answered"
        except AccelError as error:
            outcome = error.code
        self._seen.outcomes[outcome] += 1
        ended, was_stopped = time.monotonic(), has_ended(executor.pid)
        self._seen.asked.append((began, ended, f"{outcome}: {sql[:90]}"))
        if was_stopped:
            self._wait_back()
            self._seen.asked.append((ended, time.monotonic(), "the executor starts again"))

    def _wait_back(self) -> None:
        """It was stopped: until its tenant's queries are answered again."""
        started = time.monotonic()
        self._seen.stops += 1
        sql = "SELECT count(*) FROM facts WHERE day = 3"
        ticket = flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=sql)))
        while True:
            try:
                self._client.do_get(ticket, self._options).read_all()
            except FLIGHT_FAILURES as error:
                if time.monotonic() > started + 30:
                    raise AssertionError("it does not come back") from error
            else:
                break
        self._seen.back_ms.append((time.monotonic() - started) * 1000)

    def _sample(self) -> None:
        while not self._done.wait(0.005):
            try:
                _, executor = executor_of(self._cluster.view)
                fields = Path(f"/proc/{executor.pid}/statm").read_text().split()
            except (OSError, LookupError):
                continue
            resident, shared = (int(n) * os.sysconf("SC_PAGE_SIZE") for n in fields[1:3])
            self._seen.peak_bytes = max(self._seen.peak_bytes, resident)
            self._seen.peak_private_bytes = max(self._seen.peak_private_bytes, resident - shared)


def find_executor(view: ClusterView) -> tuple[ExecutorPlan, Executor] | None:
    """The greedy tenant's executor as the store has it."""
    executors = {e.path[1:]: e for e in view.records(Executor) if e.tenant == "greedy"}
    for plan in view.records(ExecutorPlan):
        executor = executors.get(plan.path[1:])
        if executor is not None and executor.state is ExecutorState.READY:
            return plan, executor
    return None


def executor_of(view: ClusterView) -> tuple[ExecutorPlan, Executor]:
    """As `find_executor`; LookupError: there is none."""
    found = find_executor(view)
    if found is None:
        raise LookupError("the greedy tenant has no executor")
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
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument(
        "--seconds", type=float, default=0.0, help="no statement later; 0: all of them"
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
            beside = Neighbour(dashboards)
            struck = Greedy(cluster, token, options.seed).run(options.count, options.seconds)
            told, at = beside.end()

    print(f"# alone: {before.waits().text(6)}")
    print(f"# meanwhile: {meanwhile.waits().text(6)}")
    for sent, answered in sorted(at, key=lambda pair: pair[0] - pair[1])[:SLOWEST]:
        print(f"# a query of the neighbour took {1000 * (answered - sent):.0f} ms, meanwhile:")
        for began, ended, what in struck.asked:
            if began < answered and ended > sent:
                print(f"#   {1000 * (began - sent):+.0f} to {1000 * (ended - sent):+.0f} ms {what}")
    budget = BUDGET.memory_bytes_per_host
    taken = (struck.peak_bytes + shard_bytes) / budget
    ratio = told.percentile(0.99) / max(alone.percentile(0.99), 0.001)
    slowest = max(struck.back_ms, default=0.0)
    dropped = sum(struck.outcomes.values())
    print(
        f"{dropped} statements: {dict(struck.outcomes)}; the executor was stopped {struck.stops} x"
    )
    lines = (
        (taken <= 1.10, (f"executor and shard files took at most {taken:.2f} of the budget "
         f"({struck.peak_bytes / MIB:.0f} + {shard_bytes / MIB:.0f} of {budget / MIB:.0f} MiB; "
         f"{struck.peak_private_bytes / MIB:.0f} MiB private) (<= 1.10)")),
        (ratio <= 2.0, (f"the neighbour's p99 was {ratio:.2f} x alone "
         f"({told.percentile(0.99):.1f} ms, {alone.percentile(0.99):.1f} ms alone) (<= 2)")),
        (not told.failures, f"the neighbour's failed queries: {told.failures or 'none'}"),
        (slowest <= 500, (f"stopped, it answered again within {slowest:.0f} ms at worst, "
         f"{percentile(struck.back_ms, 0.5):.0f} ms at the median (<= 500)")),
    )  # fmt: skip
    for holds, line in lines:
        print(f"{'held' if holds else 'NOT HELD'}: {line}")
    if not all(holds for holds, _ in lines):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
