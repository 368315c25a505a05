#!/usr/bin/env bash
# DuckDB 2.0.1: at the first level of the root collation, typographic quotation marks equal the plain ones.
#
# Guess: first-level sort keys group strings as MySQL's utf8mb4_0900_ai_ci does, because both use the Unicode Collation Algorithm.
# Seen: accents and ligatures are merged as expected, but so are the two apostrophes and the two double quotation marks.
# MySQL 8.4 keeps those apart (checked separately). Moving a GROUP BY from MySQL to DuckDB can therefore merge two groups.
# Output: True True True True
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

sql = "SELECT icu_sort_key($1, 'und-u-ks-level1') = icu_sort_key($2, 'und-u-ks-level1')"
pairs = [("Tromsø", "tromso"), ("œuf", "oeuf"), ("Chef\u2019s", "Chef's"), ("\u201ca\u201d", '"a"')]
print(*(duckdb.execute(sql, list(pair)).fetchone()[0] for pair in pairs))
PYTHON
)
echo "$seen"
[ "$seen" = "True True True True" ]
