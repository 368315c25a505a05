"""Compare the 22 TPC-H queries through ADBC with plain DuckDB, on 1, 2 and 4 hosts.

    python benchmarks/tpch.py [--scale 1] [--hosts 1 2 4] [--rounds 3] [--large]

The fact tables are distributed over the hosts. The tenant has the default quota plus enough memory
for the data; --large raises the quota to fit the heaviest query. Every result is compared with
plain DuckDB's, and every rejection is printed with its reason. The exit status is 1 if a result is
wrong or fewer than 18 queries succeed.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

from tpch_data import large_tpch_quota
from tpch_run import run, show

MIN_SUCCEEDED: Final = 18


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scale", type=float, default=1.0)
    parser.add_argument("--hosts", type=int, nargs="+", default=[1, 2, 4])
    parser.add_argument(
        "--rounds", type=int, default=3, help="runs per query; the best is reported"
    )
    parser.add_argument("--large", action="store_true", help="use a quota that fits every query")
    args = parser.parse_args()
    quota = large_tpch_quota(args.scale) if args.large else None
    passed = True
    for hosts in args.hosts:
        outcomes = run(hosts, args.scale, args.rounds, quota)
        show(outcomes)
        succeeded = [one for one in outcomes if not one.refused]
        ratio = statistics.geometric_mean(one.seconds / one.plain_seconds for one in succeeded)
        print(f"  geometric mean of time / plain DuckDB's time: {ratio:.2f}", flush=True)
        passed &= len(succeeded) >= MIN_SUCCEEDED and not any(one.wrong for one in outcomes)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
