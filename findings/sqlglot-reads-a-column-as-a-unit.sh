#!/usr/bin/env bash
# sqlglot 30.41.0 turns a column into a constant if the column is the unit of `date_trunc` or `date_diff`.
#
# Guess: a statement that sqlglot reads and writes in DuckDB's dialect returns the same result.
# Seen: for DuckDB 2.0.1, the unit is an ordinary expression, so `month` without quotes is a column. sqlglot
# replaces the column with the string 'MONTH'. Here the column contains 'year'.
# Output: original (2020, 1, 2); through sqlglot (2020, 5, 24)
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1 sqlglot==30.41.0
cat >"$work/probe.py" <<'PYTHON'
import duckdb
import sqlglot


def result(sql):
    start, difference = duckdb.sql(sql).fetchall()[0]
    return start.year, start.month, difference


original = """SELECT date_trunc(month, d), date_diff(month, d, DATE '2022-05-05')
FROM (SELECT 'year' AS month, DATE '2020-05-05' AS d)"""
(rewritten,) = sqlglot.transpile(original, read="duckdb", write="duckdb")
print(f"original {result(original)}; through sqlglot {result(rewritten)}")
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "original (2020, 1, 2); through sqlglot (2020, 5, 24)" ]
