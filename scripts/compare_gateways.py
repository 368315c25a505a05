"""Small queries through two versions of the gateway, in turns: what a change costs.

    python scripts/compare_gateways.py OTHER_TREE
    python scripts/compare_gateways.py --without all

Both versions run at once, each with an etcd and an executor of its own, and are asked in turns, so
that whatever else the machine does strikes both alike. OTHER_TREE is a checkout of the other
version, with its environment in `.venv`. `--without` takes this version with a speed-up switched
off (`accel_dask/system/speedups.py`) for the other; `all`: one after the other. Prints medians
and 99th percentiles in milliseconds, and the other's by this version's: what takes longer there is
above 1.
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

Ways = dict[str, Callable[[], object]]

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
    """The address of a gateway of the version in `tree`; `without`: a speed-up that is off."""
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


def ways_to_ask(url: str, ending: ExitStack) -> Ways:
    client = ending.enter_context(flight.connect(url))
    options = flight.FlightCallOptions(headers=[client.authenticate_basic_token("ann", TOKEN)])
    ticket = flight.Ticket(messages.wrap(messages.new("CommandStatementQuery", query=SQL)))
    login = {"username": "ann", "password": TOKEN}
    connection = ending.enter_context(dbapi.connect(url, db_kwargs=login, autocommit=True))
    kept = ending.enter_context(connection.cursor())

    def by_adbc() -> object:
        kept.execute(SQL)
        return kept.fetch_arrow_table()

    return {"Flight": lambda: client.do_get(ticket, options).read_all(), "ADBC": by_adbc}


Figures = tuple[float, float]
"""Median and 99th percentile, in milliseconds."""


def ask_in_turns(ways: tuple[Ways, Ways], count: int) -> Iterator[tuple[str, Figures, Figures]]:
    """Each way to ask, and the figures of the two versions."""
    for name in ways[0]:
        times: tuple[list[float], list[float]] = ([], [])
        for number in range(count):
            for which in (0, 1) if number % 2 else (1, 0):
                began = time.perf_counter()
                ways[which][name]()
                times[which].append((time.perf_counter() - began) * 1000)
        other, this = (statistics.quantiles(taken[count // 20 :], n=100) for taken in times)
        yield name, (other[49], other[98]), (this[49], this[98])


def compare(what: str, tree: Path, without: str, given: argparse.Namespace) -> None:
    with ExitStack() as ending:
        urls = [
            ending.enter_context(served_by(tree, without)),
            ending.enter_context(served_by(HERE)),
        ]
        ways = [ways_to_ask(url, ending) for url in urls]
        ending.enter_context(busy_loops(given.busy))
        for name, other, this in ask_in_turns((ways[0], ways[1]), given.queries):
            for figure, theirs, ours in zip(("median", "p99"), other, this, strict=True):
                ratio = f"{theirs:6.2f} ms  this {ours:6.2f} ms  {theirs / ours:.3f} x"
                print(f"{what:28} {name:7} {figure:6} {ratio}", flush=True)  # noqa: T201


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("other", type=Path, nargs="?", metavar="OTHER_TREE")
    which.add_argument("--without", choices=["all", "none", *Speedup], help="a speed-up")
    parser.add_argument("--queries", type=int, default=2000, help="of each kind, to each version")
    parser.add_argument("--busy", type=int, default=0, help="busy loops beside them")
    given = parser.parse_args()
    if given.other is not None:
        compare("other", given.other.resolve(), "", given)
        return
    for speedup in list(Speedup) if given.without == "all" else [given.without]:
        compare(f"without {speedup}", HERE, speedup, given)


if __name__ == "__main__":
    main()
