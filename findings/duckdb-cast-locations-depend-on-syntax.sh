#!/bin/sh
# json_serialize_sql gives each node a location and a length, but they cover different things for
# the three spellings of a cast. The range of `x::type` omits its operand, and the string of
# `DATE 'x'` has no range. A tool that replaces a constant by its range must handle each case.
#
# Seen with duckdb 2.0.1, as the text of the cast and of its operand:
#     [("CAST('2024-01-01' AS DATE)", "'2024-01-01'"), ('::DATE', "'2024-01-01'"),
#      ("DATE '2024-01-01'", '')]
#
# Exits with 1 when that has changed.
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet 'duckdb==2.0.1'
cd "$directory"
venv/bin/python - <<'PYTHON'
import json
import sys

import duckdb

day, seen = "'2024-01-01'", []
for expression in (f"CAST({day} AS DATE)", f"{day}::DATE", f"DATE {day}"):
    sql = f"SELECT {expression}"
    tree = json.loads(duckdb.execute("SELECT json_serialize_sql(?)", [sql]).fetchall()[0][0])
    cast = tree["statements"][0]["node"]["select_list"][0]
    nodes = cast, cast["child"]
    seen.append(tuple(sql[n["query_location"] :][: n["query_location_length"]] for n in nodes))
print(seen)
sys.exit(seen != [(f"CAST({day} AS DATE)", day), ("::DATE", day), (f"DATE {day}", "")])
PYTHON
