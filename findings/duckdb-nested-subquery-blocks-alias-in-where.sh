#!/usr/bin/env bash
# WHERE cannot use the alias of a subquery that contains a scalar subquery over a table.
#
# Guess: An alias is rejected in WHERE only if its expression calls a volatile function.
# Seen with DuckDB 2.0.1: The alias of a scalar subquery is accepted. If that subquery contains another scalar subquery, the alias is rejected for its "side effects", unless the inner subquery is an aggregate without GROUP BY. LIMIT 1 does not help. Replacing an aggregate with a table that stores its result therefore makes a valid query invalid.
# Output: max(v) FROM i: 9 rows | v FROM i: side effects | v FROM i LIMIT 1: side effects | first(v) FROM i: 9 rows
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/lib" duckdb==2.0.1
cd "$work"
cat >probe.py <<'PYTHON'
import duckdb

duckdb.execute("CREATE TABLE t AS SELECT range AS x FROM range(9); CREATE TABLE i AS SELECT 3 AS v")
seen = []
for inner in ("max(v) FROM i", "v FROM i", "v FROM i LIMIT 1", "first(v) FROM i"):
    sql = f"SELECT (SELECT count(*) FROM t WHERE x > (SELECT {inner})) AS n FROM t WHERE n > 1"
    try:
        seen.append(f"{inner}: {len(duckdb.execute(sql).fetchall())} rows")
    except duckdb.BinderException as error:
        seen.append(f"{inner}: {'side effects' if 'side effects' in str(error) else error}")
print(" | ".join(seen))
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = 'max(v) FROM i: 9 rows | v FROM i: side effects | v FROM i LIMIT 1: side effects | first(v) FROM i: 9 rows' ]
