#!/bin/sh
# A pandas column of datetime64[ns] reaches DuckDB through Parquet as a TIMESTAMP_NS. It can be tested
# for equality with a TIMESTAMPTZ such as now(), but not for order, so "the last seven days" is a binder
# error. A comparison with the date 9999-12-31 fails too, because the date is converted to nanoseconds.
# The same times in microseconds allow all three.
#
# Seen with duckdb 2.0.1, pandas 3.1.2, pyarrow 26.0.1:
#     us [False, True, True]
#     ns [False, 'BinderException', 'ConversionException']
#
# Exits with 1 when that has changed.
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet 'duckdb==2.0.1' 'pandas==3.1.2' 'pyarrow==26.0.1'
cd "$directory"
venv/bin/python - <<'PYTHON'
import sys

import duckdb
import pandas as pd


def outcome(condition, file):
    try:
        return duckdb.sql(f"SELECT {condition} FROM '{file}'").fetchall()[0][0]
    except duckdb.Error as error:
        return type(error).__name__


seen = []
for unit in "us", "ns":
    file = f"{unit}.parquet"
    pd.DataFrame({"t": pd.to_datetime(["2024-03-01"]).as_unit(unit)}).to_parquet(file)
    seen.append([outcome(one, file) for one in ("t = now()", "t < now()", "t < DATE '9999-12-31'")])
    print(unit, seen[-1])
sys.exit(seen != [[False, True, True], [False, "BinderException", "ConversionException"]])
PYTHON
