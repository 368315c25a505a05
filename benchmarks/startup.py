"""Compare the time to the first result, and the CPU time of commands, with another version.

    python benchmarks/startup.py --baseline OTHER_TREE/.venv/bin/python

With no cluster running, this tree serves a million rows with `open` and then runs `query`. The
baseline runs `up`, `tenant create`, `dataset create` and `query`. The two take turns, and the
results are medians. The targets apply to commit 9e972b75, and the exit status is 1 if one is
missed. Without --baseline, this tree is its own baseline and no target applies.
"""

from __future__ import annotations

import argparse
import os
import resource
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Final

SAMPLE: Final = Path(__file__).parents[1] / "scripts" / "sample_orders.py"
QUERY: Final = "query 'SELECT city, count(*), sum(amount) FROM orders GROUP BY city'"
OPEN: Final = ("open orders.parquet --no-browser",)
STEPS: Final = (
    "up --detach",
    "tenant create acme",
    "dataset create acme.orders --parquet orders.parquet --publish",
)
TARGETS: Final = {"first result": 0.5, "CPU time of --help": 0.4, "CPU time of query": 0.7}


def measure(python: str, commands: tuple[str, ...], directory: str) -> tuple[float, ...]:
    """Return the seconds for each of `TARGETS`."""

    def run(command: str) -> float:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        subprocess.run(
            [python, "-m", "accel_dask.cli", *shlex.split(command)],
            cwd=directory,
            env={**os.environ, "ACCEL_HOME": f"{directory}/home"},
            stdout=subprocess.DEVNULL,
            check=True,
        )
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    run("--help")  # Fill the caches of the file system and of compiled modules.
    started = time.monotonic()
    try:
        for command in (*commands, QUERY):
            run(command)
        elapsed = time.monotonic() - started
        return elapsed, *(median(run(one) for _ in range(3)) for one in ("--help", QUERY))
    finally:
        run("down --delete --yes")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", help="the Python interpreter of the other version")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    ours, theirs = [], []
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([sys.executable, SAMPLE], cwd=directory, check=True)
        for _ in range(options.rounds):
            theirs.append(measure(options.baseline or sys.executable, STEPS, directory))
            ours.append(measure(sys.executable, OPEN, directory))
    is_missed = False
    for index, (name, target) in enumerate(TARGETS.items()):
        now, before = (median(one[index] for one in rounds) for rounds in (ours, theirs))
        print(f"{name}: {now:.2f} s / {before:.2f} s = {now / before:.2f} (target {target})")
        is_missed |= now / before > target
    return int(is_missed and bool(options.baseline))


if __name__ == "__main__":
    sys.exit(main())
