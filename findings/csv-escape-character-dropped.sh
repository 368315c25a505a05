#!/usr/bin/env bash
# With a backslash as the escape character, Arrow's and DuckDB's CSV readers drop a backslash that escapes nothing.
#
# Guess: The escape character applies only before a quote or before itself, so that a Windows path keeps its backslashes.
# Seen with pyarrow 27.0.0 and duckdb 2.0.1: Both remove a backslash before an ordinary letter too, and raise no error.
# Output: pyarrow C:temp "x" | duckdb C:temp "x"
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work/lib" duckdb==2.0.1 pyarrow==27.0.0
cd "$work"
cat >rows.csv <<'CSV'
id,note
1,"C:\temp \"x\""
CSV
cat >probe.py <<'PYTHON'
import duckdb
from pyarrow import csv

arrow = csv.read_csv("rows.csv", parse_options=csv.ParseOptions(escape_char="\\"))["note"][0].as_py()
duck = duckdb.read_csv("rows.csv", header=True, quotechar='"', escapechar="\\").fetchall()[0][1]
print("pyarrow", arrow, "| duckdb", duck)
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = 'pyarrow C:temp "x" | duckdb C:temp "x"' ]
