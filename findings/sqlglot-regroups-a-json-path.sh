#!/usr/bin/env bash
# sqlglot 30.41.0 and DuckDB 2.0.1 disagree on where the path after `->` ends, so a round trip changes the result.
#
# Guess: `->` and `||` have the same precedence and associate to the left, as in PostgreSQL.
# Seen: sqlglot reads them that way, and prints parentheses around the arrow. For DuckDB, the whole
# concatenation is the path. After `->>`, DuckDB ends the path before `||`.
# Output: -> 2; -> through sqlglot 1b; ->> 1b
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1 sqlglot==30.41.0
cat >"$work/probe.py" <<'PYTHON'
import duckdb
import sqlglot

sql = """SELECT j -> 'a' || 'b' FROM (SELECT JSON '{"a": 1, "ab": 2}' AS j)"""
(again,) = sqlglot.transpile(sql, read="duckdb", write="duckdb")
values = [duckdb.execute(one).fetchone()[0] for one in (sql, again, sql.replace("->", "->>"))]
print("-> {}; -> through sqlglot {}; ->> {}".format(*values))
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "-> 2; -> through sqlglot 1b; ->> 1b" ]
