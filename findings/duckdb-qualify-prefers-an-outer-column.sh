#!/usr/bin/env bash
# In QUALIFY, a column of an outer query hides an alias of the subquery itself: DuckDB 2.0.1.
#
# Guess: a subquery that is valid by itself returns the same rows wherever it is placed.
# Seen: an alias in QUALIFY means a column of an earlier FROM item, if that has the same name. The
# same alias in HAVING, and the same query in a CTE, keep their meaning.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

first = "SELECT row_number() OVER (ORDER BY i) AS n FROM range(3) AS t(i) QUALIFY n = 1"
for sql in (
    f"SELECT count(*) FROM (SELECT 1 AS m), ({first})",
    f"SELECT count(*) FROM (SELECT 1 AS n), ({first})",
    f"WITH v AS ({first}) SELECT count(*) FROM (SELECT 1 AS n), v",
    "SELECT count(*) FROM (SELECT 1 AS n), (SELECT max(i) AS n FROM range(3) t(i) GROUP BY i HAVING n = 1)",
):
    print(duckdb.execute(sql).fetchone()[0], end=" ")
PYTHON
)
echo "$seen"
[ "$seen" = "1 3 1 1 " ]
