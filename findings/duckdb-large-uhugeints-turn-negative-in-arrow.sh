#!/usr/bin/env bash
# DuckDB 2.0.1 hands a UHUGEINT of 2^127 or more to Arrow as a negative decimal, without an error.
#
# Guess: a value that does not fit Arrow's DECIMAL(38, 0) is refused, or gets a wider type.
# Seen: the 128 bits are copied and read as signed. fetchall() gives the right value.
# Output: fetchall 340282366920938463463374607431768211455; Arrow -1
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" duckdb==2.0.1 pyarrow==27.0.0
cat >"$work/probe.py" <<'PYTHON'
import duckdb

sql = f"SELECT '{2**128 - 1}'::UHUGEINT"
print(f"fetchall {duckdb.sql(sql).fetchall()[0][0]}; Arrow {duckdb.sql(sql).to_arrow_table()[0][0]}")
PYTHON
seen=$(PYTHONPATH=$work/packages python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "fetchall 340282366920938463463374607431768211455; Arrow -1" ]
