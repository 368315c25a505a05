#!/usr/bin/env bash
# stats() has no estimate of distinct values for a boolean or an all-NULL column: DuckDB 2.0.1.
#
# Guess: every scalar column of a stored table has the field approx_unique.
# Seen: an integer, a string and a date have it. The field is missing for a boolean, and for an
# integer column that has only NULLs. A reader that takes a missing estimate for "many values"
# therefore misjudges the columns with the fewest.
# Output: i True, s True, d True, b False, n False
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(cd "$work" && python3 - <<'PYTHON'
import duckdb

database = duckdb.connect("rows.duckdb")
database.execute(
    "CREATE TABLE t AS SELECT (x % 2)::INTEGER AS i, i::VARCHAR AS s, DATE '2026-01-01' + i AS d, "
    "i = 1 AS b, NULL::INTEGER AS n FROM range(10000) r(x)"
)
found = ((name, database.execute(f"SELECT stats({name}) FROM t LIMIT 1").fetchall()) for name in "isdbn")
print(", ".join(f"{name} {'approx_unique' in rows[0][0]}" for name, rows in found))
PYTHON
)
echo "$seen"
[ "$seen" = "i True, s True, d True, b False, n False" ]
