#!/usr/bin/env bash
# A semi join hides its left table if the right side has the same alias: DuckDB 2.0.1.
#
# Guess: only the right side of a semi join is invisible afterwards, or a repeated alias is an error.
# Seen: the join runs, but every source with that alias is gone. This includes the alias that DuckDB
# gives to a subquery without one. An inner join keeps both sources.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

for item, left, join in (
    ("a.x", "a", "JOIN (SELECT 2 AS y) AS a"),
    ("count(*)", "a", "SEMI JOIN (SELECT 2 AS y) AS a"),
    ("a.x", "a", "SEMI JOIN (SELECT 2 AS y) AS a"),
    ("x", "unnamed_subquery", "SEMI JOIN (SELECT 2 AS y)"),
):
    try:
        print(duckdb.execute(f"SELECT {item} FROM (SELECT 1 AS x) AS {left} {join} ON true").fetchall())
    except duckdb.Error as error:
        print(type(error).__name__, "not found" in str(error))
PYTHON
)
echo "$seen"
[ "$seen" = "[(1,)]
[(1,)]
BinderException True
BinderException True" ]
