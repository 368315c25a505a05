#!/usr/bin/env bash
# sqlglot 30.42.0 drops the operand of a subscript if its last name is `list`, in DuckDB's dialect.
#
# Guess: `t.list[1]` has a column, as `t.tags[1]` does. DuckDB has no constructor `LIST[...]`.
# Seen: the tree is a call without the column, and is printed as an aggregate of the index.
# Output: t.tags[1] LIST(1)
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" sqlglot==30.42.0
cat >"$work/probe.py" <<'PYTHON'
import sqlglot

print(*[sqlglot.parse_one(f"t.{name}[1]", read="duckdb").sql("duckdb") for name in ("tags", "list")])
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "t.tags[1] LIST(1)" ]
