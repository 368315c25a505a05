#!/usr/bin/env bash
# TRY does not turn an unknown time zone into NULL: DuckDB 2.0.1.
#
# Guess: TRY returns NULL for every row on which its expression fails because of the row's values.
# Seen: it does so for a failed cast and for an unknown date part. An unknown time zone is reported as "not implemented", which TRY
# does not catch, so one bad value in a column of zones still fails the whole query.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" "duckdb==2.0.1"
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

for expression in ("z::INTEGER", "date_part(z, DATE '2026-01-01')", "timezone(z, TIMESTAMP '2026-01-01')"):
    try:
        print(duckdb.execute(f"SELECT TRY({expression})::VARCHAR FROM (VALUES ('No/Where')) t(z)").fetchone()[0])
    except duckdb.Error as error:
        print(type(error).__name__)
PYTHON
)
echo "$seen"
[ "$seen" = "None
None
NotImplementedException" ]
