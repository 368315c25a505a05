#!/usr/bin/env bash
# In DuckDB 2.0.1, SELECT * REPLACE returns fewer columns than SELECT * if the replaced name occurs in two joined tables.
#
# Guess: REPLACE changes values, but never the number or the positions of the columns.
# Seen: the first column with that name is replaced, and the second is dropped. RENAME keeps and renames both.
# Output: id total id name | id total name | key total key name
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" duckdb==2.0.1
cat >"$work/probe.py" <<'PYTHON'
import duckdb

tables = "(SELECT 1 AS id, 5 AS total) orders, (SELECT 2 AS id, 'a' AS name) shops"
changes = "", "REPLACE (0 AS id)", "RENAME (id AS key)"
print(" | ".join(" ".join(duckdb.sql(f"SELECT * {one} FROM {tables}").columns) for one in changes))
PYTHON
seen=$(PYTHONPATH=$work/packages python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "id total id name | id total name | key total key name" ]
