"""Measure how precisely run-time limits are enforced, with one gateway and three executors.

    python benchmarks/caps.py [--repeat 20]

The benchmark measures how far queries overshoot their deadline and CPU limit, how soon the CPU is
idle after a query ends, and how long a query takes if its executor hangs while another executor has
the same data. It prints the median, 95th percentile and maximum. The exit status is 1 if a limit is
missed. Run it on an idle machine.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from pyarrow import flight

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "support"))
from spread_site import TOKEN, SpreadSite

from accel_dask.model.tenant import MIB, Quota
from accel_dask.wire.flight_errors import FLIGHT_FAILURES
from accel_dask.worker_plugin.executors.running_executor import RunningExecutor
from flightsql_gateway.protocols.flight_sql import messages

DEADLINE_MS, CPU_MS = 150, 200
SLOW = {
    "one executor": (
        "select count(*) from sales a, sales b, stores c, stores d where a.id >= 21000 "
        "and b.id >= 21000 and a.ratio + b.ratio + c.store + d.store < -1 - {n}"
    ),
    "spread": (
        "select count(*) from sales a, sales b, stores c "
        "where a.ratio + b.ratio + c.store < -1 - {n}"
    ),
}
SHORT = "select count(*) from sales where id >= 21000 and store >= {n}"


def cpu_ns(pid: int) -> int:
    """Return the CPU time of another process (see clock_getcpuclockid(3))."""
    return time.clock_gettime_ns((~pid << 3) | 2)


class Bench:
    def __init__(self, directory: Path, repeat: int) -> None:
        self.repeat = repeat
        self.missed = 0
        quota = Quota(executor_memory_bytes=256 * MIB, threads=2, deadline_ms=20_000)
        self.site = SpreadSite(directory, quota)
        self.pids = [executor.pid for executor in self.site.executors.values()]

    def run(self) -> int:
        try:
            for where, sql in SLOW.items():
                self.deadline(where, sql)
                self.cpu_time(where, sql)
                self.cpu_release(where, sql)
                self.cpu_release(where, sql, by_deadline=True)
            self.hung_executor()
        finally:
            self.site.close()
        return 1 if self.missed else 0

    def line(self, name: str, values: list[float], limit_ms: float) -> None:
        ordered = sorted(values)
        p95 = ordered[min(int(0.95 * len(ordered)), len(ordered) - 1)]
        passed = p95 <= limit_ms
        self.missed += not passed
        print(
            f"{name:62} p50 {statistics.median(values):7.1f}  p95 {p95:7.1f}  worst "
            f"{ordered[-1]:7.1f} ms  (<= {limit_ms:g}{'' if passed else ' MISSED'})"
        )

    def deadline(self, where: str, sql: str) -> None:
        taken = self._run_failing(
            sql, {"x-accel-deadline-ms": str(DEADLINE_MS)}, "DEADLINE_EXCEEDED"
        )
        over = [seconds * 1000 - DEADLINE_MS for seconds, _ in taken]
        self.line(f"deadline overshoot of an endless query, {where}", over, 50)

    def cpu_time(self, where: str, sql: str) -> None:
        taken = self._run_failing(sql, {"x-accel-max-cpu-ms": str(CPU_MS)}, "CPU_LIMIT")
        over = [max(used) - CPU_MS for _, used in taken]
        self.line(f"CPU limit overshoot, {where}", over, 60)

    def _run_failing(
        self, sql: str, headers: dict[str, str], code: str
    ) -> list[tuple[float, list[float]]]:
        """Run a query that must fail with `code`, repeatedly.

        Return the elapsed seconds and each executor's CPU milliseconds for every run.
        """
        client, options = self.site.client(headers)
        samples = []
        for n in range(self.repeat):
            command = messages.new("CommandStatementQuery", query=sql.format(n=n))
            before = [cpu_ns(pid) for pid in self.pids]
            started = time.perf_counter()
            try:
                client.do_get(flight.Ticket(messages.wrap(command)), options).read_all()
            except FLIGHT_FAILURES as error:
                message = str(error)
            else:
                message = "The query succeeded."
            assert code in message, message
            taken = time.perf_counter() - started
            time.sleep(0.1)
            used = [(cpu_ns(pid) - was) / 1e6 for pid, was in zip(self.pids, before, strict=True)]
            samples.append((taken, used))
        client.close()
        return samples

    def cpu_release(self, where: str, sql: str, *, by_deadline: bool = False) -> None:
        """Measure the time from a client disconnect or a deadline until CPU use stops."""
        client = flight.FlightClient(self.site.url)
        header = client.authenticate_basic_token("ann", TOKEN)
        if by_deadline:
            limit = (b"x-accel-deadline-ms", str(DEADLINE_MS).encode())
            options = flight.FlightCallOptions(headers=[header, limit])
        else:
            options = flight.FlightCallOptions(headers=[header], timeout=DEADLINE_MS / 1000)
        after = []
        for n in range(self.repeat):
            number = n + (2000 if by_deadline else 1000)
            command = messages.new("CommandStatementQuery", query=sql.format(n=number))
            with contextlib.suppress(FLIGHT_FAILURES):
                client.do_get(flight.Ticket(messages.wrap(command)), options).read_all()
            ended = time.perf_counter()
            after.append((self._idle_at(ended) - ended) * 1000)
        why = "the deadline" if by_deadline else "a client disconnect"
        self.line(f"CPU idle after {why}, {where}", after, 100)
        client.close()

    def _idle_at(self, since: float) -> float:
        """Return the start of the first 50 ms in which the executors use under 0.2 cores."""
        last, before = since, sum(map(cpu_ns, self.pids))
        while (begun := time.perf_counter()) < min(last + 0.05, since + 1):
            time.sleep(0.01)
            now, used = time.perf_counter(), sum(map(cpu_ns, self.pids))
            if used - before > 0.2e9 * (now - begun):
                last = now
            before = used
        return last

    def hung_executor(self) -> None:
        """Measure a query whose executor hangs while another executor has the same data."""
        victim: RunningExecutor = self.site.executors["w2"]
        taken = []
        for n in range(self.repeat):
            os.kill(victim.pid, signal.SIGSTOP)
            taken.append(timed(lambda n=n: self.site.ask(SHORT.format(n=n))))
            os.kill(victim.pid, signal.SIGCONT)
        self.line("query latency while one of two executors hangs", taken, 1500)


def timed(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return (time.perf_counter() - started) * 1000


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--repeat", type=int, default=20)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        return Bench(Path(directory), options.repeat).run()


if __name__ == "__main__":
    sys.exit(main())
