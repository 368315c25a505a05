#!/usr/bin/env bash
# DuckLake (DuckDB 1.5.5) with a catalog in SQLite accepts a small insert of a struct, and then cannot read the table or returns another string.
#
# Guess: a row reads back as it was inserted, whether or not it is inlined in the catalog.
# Seen: the struct is stored as the text of a SQL literal, and is read with a cast from VARCHAR, which has other rules for quoting.
# An apostrophe in a string disappears. A brace in a string of a nested struct makes every scan of the column fail.
# Output: in a file: it's, x}y; inlined: its, ConversionException
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work/packages" \
    duckdb==1.5.5 duckdb-extension-ducklake==1.5.5 duckdb-extension-sqlite-scanner==1.5.5
cat >"$work/probe.py" <<'PYTHON'
from pathlib import Path

import duckdb

for extension in Path("packages").rglob("*.duckdb_extension"):
    duckdb.execute(f"LOAD '{extension.absolute()}'")
found = []
for label, limit in (("in a file", 0), ("inlined", 10)):
    duckdb.execute(f"ATTACH 'ducklake:sqlite:{limit}.db' AS l{limit} (DATA_PATH 'data{limit}', DATA_INLINING_ROW_LIMIT {limit})")
    read = []
    for number, text in enumerate(("it's", "x}y")):
        table = f"l{limit}.t{number}"
        duckdb.execute(f"CREATE TABLE {table} (s STRUCT(a STRUCT(b VARCHAR)))")
        duckdb.execute(f"INSERT INTO {table} VALUES (?)", [{"a": {"b": text}}])
        try:
            read.append(duckdb.execute(f"FROM {table}").fetchone()[0]["a"]["b"])
        except duckdb.Error as error:
            read.append(type(error).__name__)
    found.append(f"{label}: {', '.join(read)}")
print("; ".join(found))
PYTHON
seen=$(cd "$work" && PYTHONPATH=packages python3 probe.py)
echo "$seen"
[ "$seen" = "in a file: it's, x}y; inlined: its, ConversionException" ]
