#!/usr/bin/env bash
# sqlglot 30.44.0 cannot parse a column named `partitioned_by` in DuckDB's dialect.
#
# Guess: a word that is no keyword of DuckDB 2.0.1 is an ordinary name in that dialect.
# Seen: DuckDB runs the query. sqlglot gives the word the token type of PARTITION BY, and raises.
# Output: 1 PARTITION_BY ParseError
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" \
    sqlglot==30.44.0 duckdb==2.0.1
cat >"$work/probe.py" <<'PYTHON'
import duckdb
import sqlglot

sql = "SELECT partitioned_by FROM (SELECT 1 AS partitioned_by)"
try:
    outcome = sqlglot.parse_one(sql, read="duckdb").sql("duckdb")
except sqlglot.ParseError as error:
    outcome = type(error).__name__
token = sqlglot.tokenize(sql, read="duckdb")[1]
print(duckdb.execute(sql).fetchall()[0][0], token.token_type.name, outcome)
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "1 PARTITION_BY ParseError" ]
