#!/usr/bin/env bash
# An ESCAPE clause makes LIKE several times slower on a column with few values: DuckDB 2.0.1.
#
# Guess: an escape character that does not occur in the pattern costs nothing.
# Seen: on 3 million stored rows with 50 distinct strings, ILIKE takes about 5 ms of CPU time, and
# about 100 ms with ESCAPE. The results are equal. PostgreSQL's LIKE always has an escape character,
# so a translation should omit the clause if the pattern does not need it.
# Output: equal, more than 4 times slower
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(cd "$work" && python3 - <<'PYTHON'
import time

import duckdb

database = duckdb.connect("rows.duckdb")
database.execute("CREATE TABLE t AS SELECT 'Campaign ' || i % 50 AS name FROM range(3000000) r(i)")
database.execute("CHECKPOINT")


def run(clause):
    started = time.process_time()
    rows = database.execute(f"SELECT count(*) FROM t WHERE name ILIKE '%n 12%' {clause}").fetchall()
    return time.process_time() - started, rows


(plain, rows), (escaped, others) = (min(map(run, [one] * 5)) for one in ("", "ESCAPE '!'"))
print("equal" if rows == others else "different", end=", ")
print("more than 4 times slower" if escaped > 4 * plain else f"{escaped / plain:.1f} times slower")
PYTHON
)
echo "$seen"
[ "$seen" = "equal, more than 4 times slower" ]
