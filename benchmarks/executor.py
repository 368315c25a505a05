"""Measure executor start-up, query latency, deadline enforcement and restart time.

    python benchmarks/executor.py [--rows 2000000] [--repeat 20]

Each line shows the median, 99th percentile and maximum of at least `--repeat` runs, and the limit
if there is one. The exit status is 1 if a limit is missed. Run it on an idle machine.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import statistics
import string
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import duckdb
import pyarrow as pa

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))
from authorities import Authority
from executor_builders import (
    make_input,
    make_shard,
    make_source,
    make_spec,
    make_ticket,
    private_bytes,
    signed,
)

from accel_dask.errors import DeadlineExceeded
from accel_dask.model.ids import ShardId
from accel_dask.model.serving.ticket import Ticket, shard_relation
from accel_dask.model.tenant import MIB, Quota
from accel_dask.wire.ticket_calls import Connections
from accel_dask.wire.tls import ExecutorTls
from accel_dask.worker_plugin.executors.pool import ExecutorHost
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor

SALES = (
    "SELECT i AS id, (i % 100)::INTEGER AS store, (i * 7 % 1000) / 10 AS amount, "
    "['ab', 'cd', 'ef'][i % 3 + 1] AS code, DATE '2024-01-01' + (i // {per_day})::INTEGER AS day "
    "FROM range({rows}) t(i) ORDER BY day"
)
SLOW = "SELECT count(*) FROM range(1000000) a, range(100000) b WHERE a.range + b.range % 9 = 7"


class Report:
    """A printer of measurements that counts the missed limits."""

    def __init__(self) -> None:
        self.missed = 0

    def line(
        self,
        name: str,
        values: list[float],
        unit: str = "ms",
        *,
        median_limit: float = 0.0,
        worst_limit: float = 0.0,
    ) -> None:
        """Print one measurement and check it against its limits. A limit of 0 is not checked."""
        values = sorted(values)
        worst = values[-1]
        p99 = values[min(int(len(values) * 0.99), len(values) - 1)]
        verdict = ""
        for limit, found, statistic in (
            (median_limit, statistics.median(values), "median"),
            (worst_limit, worst, "worst"),
        ):
            if limit:
                self.missed += found > limit
                status = "ok" if found <= limit else "MISSED"
                verdict += f"   {statistic} <= {limit:g} {unit}: {status}"
        print(
            f"{name:58} median {statistics.median(values):8.2f}  p99 {p99:8.2f}  "
            f"worst {worst:8.2f} {unit}{verdict}",
            flush=True,
        )


def cpu_ms(pid: int) -> float:
    """Return the CPU time that a process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * 1000 / os.sysconf("SC_CLK_TCK")


def timed(work: Callable[[], object], times: int) -> list[float]:
    """Run `work` repeatedly and return the milliseconds of each run."""
    taken = []
    for _ in range(times):
        started = time.perf_counter()
        work()
        taken.append((time.perf_counter() - started) * 1000)
    return taken


def cpu_ms_of_both(executor: RunningExecutor) -> float:
    """Return the total CPU time of this process and `executor`."""
    clock = ~executor.pid << 3 | 2  # See clock_getcpuclockid(3), which Python does not wrap.
    return (time.process_time() + time.clock_gettime(clock)) * 1000


class Bench:
    def __init__(self, directory: Path, rows: int, repeat: int) -> None:
        self.repeat = repeat
        self.report = Report()
        self.shard_dir = directory / "shards"
        self.shard_dir.mkdir()
        self.shard = make_shard(self.shard_dir, SALES.format(rows=rows, per_day=rows // 365))
        self.table = shard_relation(self.shard)
        self.host = ExecutorHost(directory / "run")
        self.connections = Connections()

    def run(self) -> int:
        self.report.line("zygote start and warm-up", timed(self.host.start, 1))
        try:
            self.launches()
            executor = self.launch()
            self.queries(executor)
            self.encryption()
            self.lookups()
            self.distributed()
            self.deadlines(executor)
            self.restarts(executor)
        finally:
            self.host.close()
        return min(self.report.missed, 1)

    def launch(self, *, empty: bool = False) -> RunningExecutor:
        overrides = {"attachments": ()} if empty else {}
        return self.host.launch(make_spec(self.shard_dir, self.shard, quota=Quota(), **overrides))

    def query(self, executor: RunningExecutor, ticket: bytes) -> pa.Table:
        return self.connections.read_all(executor.address, ticket, 60.0)

    def launches(self) -> None:
        starts, private = [], []
        for _ in range(self.repeat):
            started = time.perf_counter()
            executor = self.launch()
            starts.append((time.perf_counter() - started) * 1000)
            executor.kill()
            executor.wait_ended(5)
            bare = self.launch(empty=True)
            private.append(private_bytes(bare) / MIB)
            bare.kill()
        self.report.line(
            "executor READY, forked from the warm zygote", starts, median_limit=150, worst_limit=500
        )
        self.report.line("private memory without data", private, "MiB", worst_limit=60)

    def queries(self, executor: RunningExecutor) -> None:
        with duckdb.connect(":memory:", config={"threads": "2"}) as database:
            file = self.shard_dir / f"{self.shard}.duckdb"
            database.execute(f"ATTACH '{file}' AS \"s_{self.shard}\" (READ_ONLY)")
            for name, sql in {
                "1 row": "SELECT 1 AS x",
                "7 days by store": f"SELECT store, count(*), sum(amount) FROM {self.table} WHERE "
                "day BETWEEN '2024-03-01' AND '2024-03-07' GROUP BY store",
                "10 000 rows": f"SELECT * FROM {self.table} LIMIT 10000",
                "1 000 000 rows": f"SELECT * FROM {self.table} LIMIT 1000000",
            }.items():
                times = self.repeat * (1 if name.startswith("1 000 000") else 20)
                ticket = make_ticket(sql, self.shard)

                def query(ticket: Ticket = ticket) -> pa.Table:
                    return self.query(executor, signed(ticket))

                def plain(sql: str = sql) -> int:
                    with database.cursor() as cursor:
                        reader = cursor.sql(sql).to_arrow_reader(65536)
                        return sum(batch.num_rows for batch in reader)

                timed(query, 3)
                self.report.line(f"plain DuckDB: {name}", timed(plain, times))
                self.report.line(f"executor: {name}", timed(query, times))
        self.many_clients(executor)

    def encryption(self) -> None:
        """Compare queries with and without TLS, in alternation so that both meet the same load."""
        tls = ExecutorTls(Authority().issue())
        spec = make_spec(self.shard_dir, self.shard, quota=Quota())
        plain = self.launch()
        secure = self.host.launch(replace(spec, secrets=replace(spec.secrets, tls=tls.pem)))
        ways = {"plain": (self.connections, plain), "TLS": (Connections(tls), secure)}
        lookup = f"SELECT * FROM {self.table} WHERE id = 5"
        for name, sql, times in (
            ("lookup", lookup, 100),
            ("lookup on a new connection", lookup, 10),
            ("1 000 000 rows", f"SELECT * FROM {self.table} LIMIT 1000000", 2),
        ):
            taken: dict[str, list[float]] = {way: [] for way in ways}
            cpu: dict[str, list[float]] = {way: [] for way in ways}
            for _ in range(self.repeat * times):
                for way, (pool, executor) in ways.items():
                    if "new" in name:
                        pool.forget(executor.address)
                    ticket = signed(make_ticket(sql, self.shard))
                    before = cpu_ms_of_both(executor)
                    taken[way] += timed(partial(pool.read_all, executor.address, ticket, 60), 1)
                    cpu[way].append(cpu_ms_of_both(executor) - before)
            for way, values in taken.items():
                self.report.line(f"{name}, {way}", values)
                self.report.line(f"{name}, {way}: CPU of both ends", cpu[way])
        plain.kill()
        secure.kill()

    def lookups(self) -> None:
        """Time a lookup in 10,000 rows, with a new number and a new string each time."""
        shard = make_shard(self.shard_dir, SALES.format(rows=10_000, per_day=30))
        executor = self.host.launch(make_spec(self.shard_dir, shard, quota=Quota()))
        rng = random.Random(0)

        def sql() -> str:
            code = "".join(rng.choices(string.ascii_lowercase, k=8))
            return (
                f"SELECT id, store, amount FROM {shard_relation(shard)} "
                f"WHERE id = {rng.randrange(10_000)} AND code <> '{code}'"
            )

        plain: list[float] = []
        taken: list[float] = []
        with duckdb.connect(":memory:", config={"threads": "2"}) as database:
            file = self.shard_dir / f"{shard}.duckdb"
            database.execute(f"ATTACH '{file}' AS \"s_{shard}\" (READ_ONLY)")
            cpu = -cpu_ms(executor.pid)
            for _ in range(self.repeat):  # Interleaved, so that both see the same load.
                plain += timed(lambda: database.execute(sql()).fetchall(), 100)
                taken += timed(lambda: self.query(executor, signed(make_ticket(sql(), shard))), 100)
            cpu += cpu_ms(executor.pid)
        executor.kill()
        self.report.line("plain DuckDB: lookup with new literals", plain)
        self.report.line("executor: lookup with new literals", taken)
        ratio = statistics.median(taken) / statistics.median(plain)
        print(f"{'':58} {ratio:.2f} x DuckDB, {cpu / len(taken):.2f} ms of executor CPU per query")

    def many_clients(self, executor: RunningExecutor) -> None:
        sql = f"SELECT store, count(*) FROM {self.table} WHERE day = '2024-03-01' GROUP BY store"
        taken: list[float] = []

        def work() -> None:
            ticket = make_ticket(sql, self.shard)
            taken.extend(timed(lambda: self.query(executor, signed(ticket)), self.repeat * 5))

        threads = [threading.Thread(target=work) for _ in range(4)]
        started = time.perf_counter()
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.report.line("4 concurrent clients, 1 day by store", taken)
        print(f"{'':58} {len(taken) / (time.perf_counter() - started):.0f} queries/s")

    def distributed(self) -> None:
        """Time a one-row aggregate over four small shards on one, two and four executors."""
        small = SALES.format(rows=100_000, per_day=274)
        shards = [
            make_shard(self.shard_dir, f"SELECT * FROM ({small}) WHERE id % 4 = {i}")
            for i in range(4)
        ]
        for hosts in (1, 2, 4):
            self.one_row_on(hosts, shards)

    def one_row_on(self, hosts: int, shards: list[ShardId]) -> None:
        assigned = [shards[number::hosts] for number in range(hosts)]
        executors = [
            self.host.launch(make_spec(self.shard_dir, *ids, generation=number, quota=Quota()))
            for number, ids in enumerate(assigned)
        ]
        parts = [
            " UNION ALL ".join(f"SELECT sum(amount) AS a FROM {shard_relation(i)}" for i in ids)
            for ids in assigned
        ]
        others = ' UNION ALL SELECT * FROM "input_0"' if hosts > 1 else ""
        sql = f"SELECT sum(a) FROM ({parts[0]}{others})"

        def query() -> pa.Table:
            pieces = [
                make_source(executors[number].address, parts[number], *assigned[number])
                for number in range(1, hosts)
            ]
            inputs = (make_input(*pieces),) if pieces else ()
            return self.query(executors[0], signed(make_ticket(sql, *assigned[0], inputs=inputs)))

        timed(query, 20)
        cpu = -sum(cpu_ms(executor.pid) for executor in executors)
        taken = timed(query, self.repeat * 20)
        cpu += sum(cpu_ms(executor.pid) for executor in executors)
        self.report.line(f"one row of 4 shards on {hosts} executor(s)", taken)
        print(f"{'':58} {cpu / len(taken):.1f} ms of CPU per query, summed over executors")
        for executor in executors:
            executor.kill()

    def deadlines(self, executor: RunningExecutor) -> None:

        def exceed_deadline() -> None:
            try:
                self.query(executor, signed(make_ticket(SLOW, timeout_ms=100)))
            except DeadlineExceeded:
                return
            raise AssertionError("The deadline was not enforced.")

        overshoot = [taken - 100 for taken in timed(exceed_deadline, self.repeat)]
        self.report.line("deadline overshoot of an endless query", overshoot, median_limit=100)

    def restarts(self, executor: RunningExecutor) -> None:
        detected, recovered = [], []
        for _ in range(self.repeat):
            started = time.perf_counter()
            os.kill(executor.pid, signal.SIGKILL)
            executor.wait_ended(5)
            detected.append((time.perf_counter() - started) * 1000)
            executor = self.launch()
            ticket = make_ticket(f"SELECT count(*) FROM {self.table}", self.shard)
            self.query(executor, signed(ticket))
            recovered.append((time.perf_counter() - started) * 1000)
        self.report.line("kill -9 of an executor: detected", detected)
        self.report.line(
            "kill -9 of an executor: first result from its replacement", recovered, worst_limit=500
        )


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--repeat", type=int, default=20)
    options = parser.parse_args()
    memory = Path("/dev/shm")
    with tempfile.TemporaryDirectory(dir=memory if memory.is_dir() else None) as directory:
        return Bench(Path(directory), options.rows, options.repeat).run()


if __name__ == "__main__":
    sys.exit(main())
