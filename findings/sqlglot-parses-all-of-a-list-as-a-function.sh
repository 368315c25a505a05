#!/usr/bin/env bash
# sqlglot 30.41.0 parses ALL and SOME of a list as calls of unknown functions, unlike ANY.
#
# Guess: the three quantifiers give the nodes Any and All, as they do before a subquery.
# Seen: only ANY does, so a search for those nodes misses `x = SOME ([1])` and `x = ALL ([1])`.
# Output: Any Anonymous Anonymous
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" sqlglot==30.41.0
cat >"$work/probe.py" <<'PYTHON'
import sqlglot

trees = [sqlglot.parse_one(f"x = {word} ([1])", read="duckdb") for word in ("ANY", "SOME", "ALL")]
print(*[type(tree.expression).__name__ for tree in trees])
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "Any Anonymous Anonymous" ]
