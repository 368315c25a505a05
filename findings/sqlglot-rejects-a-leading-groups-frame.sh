#!/usr/bin/env bash
# sqlglot 30.41.0 cannot parse a window whose definition begins with GROUPS, although DuckDB 2.0.1 runs it.
#
# Guess: sqlglot accepts the three frame units in the same positions.
# Seen: ROWS and RANGE can begin a window's definition. GROUPS raises ParseError there, but is accepted after ORDER BY.
# Output: ROWS: 1, parsed; RANGE: 1, parsed; GROUPS: 1, ParseError; ORDER BY n GROUPS: 1, parsed
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1 sqlglot==30.41.0
cat >"$work/probe.py" <<'PYTHON'
import duckdb
import sqlglot


def outcome(start):
    sql = f"SELECT sum(n) OVER ({start} UNBOUNDED PRECEDING) FROM (VALUES (1)) AS t(n)"
    (total,) = duckdb.execute(sql).fetchone()
    try:
        sqlglot.parse_one(sql, read="duckdb")
    except sqlglot.ParseError:
        return f"{start}: {total}, ParseError"
    return f"{start}: {total}, parsed"


print("; ".join(map(outcome, ["ROWS", "RANGE", "GROUPS", "ORDER BY n GROUPS"])))
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "ROWS: 1, parsed; RANGE: 1, parsed; GROUPS: 1, ParseError; ORDER BY n GROUPS: 1, parsed" ]
