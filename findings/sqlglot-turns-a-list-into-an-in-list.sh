#!/usr/bin/env bash
# sqlglot 30.41.0 reads `x IN [...]` as `x IN (...)`, which DuckDB 2.0.1 evaluates differently for NULL.
#
# Guess: brackets and parentheses after IN mean the same.
# Seen: with brackets, DuckDB searches a list and ignores its NULL elements. sqlglot prints
# parentheses, so a round trip changes the result of `2 NOT IN [1, NULL]` from true to NULL.
# Output: True None
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1 sqlglot==30.41.0
cat >"$work/probe.py" <<'PYTHON'
import duckdb
import sqlglot

sql = "SELECT 2 NOT IN [1, NULL]"
(again,) = sqlglot.transpile(sql, read="duckdb", write="duckdb")
print(*[duckdb.execute(one).fetchone()[0] for one in (sql, again)])
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "True None" ]
