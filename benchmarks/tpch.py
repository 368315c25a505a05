"""Compare the 22 TPC-H queries through ADBC with plain DuckDB, on 1, 2 and 4 hosts.

    python benchmarks/tpch.py [--scale 1] [--hosts 1 2 4] [--rounds 3] [--large | --keys]

The fact tables are distributed over the hosts. The tenant has the default quota plus enough memory
for the data; --large raises the quota to fit the heaviest query. --keys distributes the facts by
order key, and grants enough memory and time but keeps the default limits on gathered data. Every
result is compared with plain DuckDB's, and every rejection is printed with its reason. The exit
status is 1 if a result is wrong, or if fewer than 18 queries succeed (with --keys, fewer than 22).

From scale factor 5 on, three comment columns that no query reads are omitted, and plain DuckDB
reads the Parquet files. The generated data is kept in ACCEL_TEST_CACHE or ~/.cache/accel-dask.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests" / "support"))

from tpch_data import QUERIES, keyed_tpch_quota, large_tpch_quota, tpch_directory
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
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--large", action="store_true", help="use a quota that fits every query")
    kind.add_argument("--keys", action="store_true", help="distribute the facts by order key")
    parser.add_argument("--generate", action="store_true", help="only generate the data")
    args = parser.parse_args()
    if args.generate:
        print(tpch_directory(args.scale))
        return 0
    quota = large_tpch_quota(args.scale) if args.large else None
    required = MIN_SUCCEEDED
    if args.keys:
        quota, required = keyed_tpch_quota(args.scale), len(QUERIES)
    passed = True
    for hosts in args.hosts:
        outcomes = run(hosts, args.scale, args.rounds, quota, has_keys=args.keys)
        show(outcomes)
        succeeded = [one for one in outcomes if not one.refused]
        ratio = statistics.geometric_mean(one.seconds / one.plain_seconds for one in succeeded)
        print(f"  geometric mean of time / plain DuckDB's time: {ratio:.2f}", flush=True)
        passed &= len(succeeded) >= required and not any(one.wrong for one in outcomes)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
