#!/usr/bin/env bash
# DuckDB plans a prepared statement again at each EXECUTE if the statement reads a table.
#
# Guess: A prepared statement without parameters keeps its plan while the catalog is unchanged, and certainly in a read-only database.
# Seen with DuckDB 2.0.1: The optimizer folds the statement's constant expression again for each of five executions, which a counting function reveals. The same statement on a table function keeps its plan. Preparing the statements of a read-only server therefore saves only the time for parsing. The exception is a statement that is prepared while enable_optimizer is false: it keeps its unoptimized plan, even after the optimizer is enabled again.
# Output: table: 5 | table function: 0 | prepared without the optimizer: kept
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/lib" duckdb==2.0.1 numpy==2.4.6
cd "$work"
cat >probe.py <<'PYTHON'
import duckdb

with duckdb.connect("probe.duckdb") as writer:
    writer.execute("CREATE TABLE t AS SELECT range AS x FROM range(3)")
reader, calls = duckdb.connect("probe.duckdb", read_only=True), []
reader.create_function("counted", lambda n: calls.append(n) or n, ["BIGINT"], "BIGINT")


def plans(source):
    reader.execute(f"PREPARE q AS SELECT count(*) FROM {source} WHERE x >= counted(1)")
    calls.clear()
    for _ in range(5):
        reader.execute("EXECUTE q").fetchall()
    return len(calls)


reader.execute("SET SESSION enable_optimizer = false")
reader.execute("PREPARE plain AS SELECT x FROM t WHERE x >= 1")
reader.execute("SET SESSION enable_optimizer = true")
# The optimizer would move the condition into the scan.
is_kept = "filter" in reader.execute("EXPLAIN (FORMAT json) EXECUTE plain").fetchone()[1].lower().split('"')
print(
    f"table: {plans('t')} | table function: {plans('range(3) AS r(x)')} | "
    f"prepared without the optimizer: {'kept' if is_kept else 'planned again'}"
)
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = 'table: 5 | table function: 0 | prepared without the optimizer: kept' ]
