"""Compare the latency of small queries through two versions of the gateway.

    python scripts/compare_gateways.py OTHER_TREE
    python scripts/compare_gateways.py --without all

Both versions run at the same time, each with its own etcd and executor. They are queried
alternately, so that other load on the machine affects both equally. OTHER_TREE is a checkout of the
other version with its own `.venv`. With `--without`, the other version is this checkout with one
speed-up disabled (see `accel_dask/system/speedups.py`); `all` disables each speed-up in turn.

The output shows medians and 99th percentiles in milliseconds and the ratio other / this. A ratio
above 1 means that the other version is slower.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent.parent
sys.path[:0] = [str(HERE), str(HERE / "benchmarks"), str(HERE / "tests" / "support")]

from adbc_driver_flightsql import dbapi  # noqa: E402
from busy_loops import busy_loops  # noqa: E402
from gateway import SQL, TOKEN  # noqa: E402
from pyarrow import flight  # noqa: E402

from accel_dask.system.speedups import OFF_VARIABLE, Speedup  # noqa: E402
from flightsql_gateway.protocols.flight_sql import messages  # noqa: E402

Clients = dict[str, Callable[[], object]]

SERVE = """
import sys, tempfile
from pathlib import Path
sys.path[:0] = ["", "benchmarks"]
from gateway import processes
with tempfile.TemporaryDirectory(prefix="accel-benchmark-", dir="/dev/shm") as found:
    with processes(Path(found)) as parts:
        print("URL", parts[-1], flush=True)
        sys.stdin.read()
"""


@contextmanager
def served_by(tree: Path, without: str = "") -> Iterator[str]:
    """Start a gateway from `tree` with the speed-up `without` disabled, and yield its URL."""
    process = subprocess.Popen(
        [str(tree / ".venv/bin/python"), "-c", SERVE],
        cwd=tree,
        env={**os.environ, "PYTHONPATH": str(tree), OFF_VARIABLE: without},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdin is not None
    try:
        yield next(line.split()[1] for line in process.stdout if line.startswith("URL "))
    finally:
        process.stdin.close()
        process.wait(30)


def open_clients(url: str, stack: ExitStack) -> Clients:
    client = stack.enter_context(flight.connect(url))
    options = flight.FlightCallOptions(headers=[client.authenticate_basic_token("ann", TOKEN)])
    ticket = flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=SQL)))
    login = {"username": "ann", "password": TOKEN}
    connection = stack.enter_context(dbapi.connect(url, db_kwargs=login, autocommit=True))
    cursor = stack.enter_context(connection.cursor())

    def by_adbc() -> object:
        cursor.execute(SQL)
        return cursor.fetch_arrow_table()

    return {"Flight": lambda: client.do_get(ticket, options).read_all(), "ADBC": by_adbc}


Latency = tuple[float, float]
"""Median and 99th percentile, in milliseconds."""


def measure_interleaved(
    clients: tuple[Clients, Clients], count: int
) -> Iterator[tuple[str, Latency, Latency]]:
    """Yield each client's name with the latencies of the other version and of this version."""
    for name in clients[0]:
        times: tuple[list[float], list[float]] = ([], [])
        for number in range(count):
            for which in (0, 1) if number % 2 else (1, 0):
                began = time.perf_counter()
                clients[which][name]()
                times[which].append((time.perf_counter() - began) * 1000)
        other, this = (statistics.quantiles(taken[count // 20 :], n=100) for taken in times)
        yield name, (other[49], other[98]), (this[49], this[98])


def compare(label: str, tree: Path, without: str, args: argparse.Namespace) -> None:
    with ExitStack() as stack:
        urls = [
            stack.enter_context(served_by(tree, without)),
            stack.enter_context(served_by(HERE)),
        ]
        clients = [open_clients(url, stack) for url in urls]
        stack.enter_context(busy_loops(args.busy))
        for name, other, this in measure_interleaved((clients[0], clients[1]), args.queries):
            for statistic, theirs, ours in zip(("median", "p99"), other, this, strict=True):
                ratio = f"{theirs:6.2f} ms  this {ours:6.2f} ms  {theirs / ours:.3f} x"
                print(f"{label:28} {name:7} {statistic:6} {ratio}", flush=True)  # noqa: T201


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("other", type=Path, nargs="?", metavar="OTHER_TREE")
    which.add_argument("--without", choices=["all", "none", *Speedup], help="speed-up to disable")
    parser.add_argument("--queries", type=int, default=2000, help="queries per client and version")
    parser.add_argument("--busy", type=int, default=0, help="number of background busy loops")
    args = parser.parse_args()
    if args.other is not None:
        compare("other", args.other.resolve(), "", args)
        return
    for speedup in list(Speedup) if args.without == "all" else [args.without]:
        compare(f"without {speedup}", HERE, speedup, args)


if __name__ == "__main__":
    main()
