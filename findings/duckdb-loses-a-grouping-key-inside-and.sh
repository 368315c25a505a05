#!/usr/bin/env bash
# A grouping key that is a conjunction is not recognized as an operand of AND: DuckDB 2.0.1.
#
# Guess: an expression of GROUP BY can be used anywhere in the select list, if it is in parentheses.
# Seen: the key `a AND b` is accepted under OR, but under AND its columns count as ungrouped. The
# same key works under AND if it is a column of a subquery, so merging that subquery breaks a query.
# Output: as compared below
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import duckdb

rows = "(SELECT a, b, a AND b AS k FROM (VALUES (true, true)) AS t(a, b))"
for key, operator in (("(a AND b)", "OR"), ("(a AND b)", "AND"), ("k", "AND")):
    sql = f"SELECT {key} {operator} count(*) > 0 FROM {rows} GROUP BY {key}"
    try:
        print(duckdb.execute(sql).fetchall())
    except duckdb.Error as error:
        print(type(error).__name__, "must appear in the GROUP BY clause" in str(error))
PYTHON
)
echo "$seen"
[ "$seen" = "[(True,)]
BinderException True
[(True,)]" ]
