#!/usr/bin/env bash
# DuckDB 2.0.1 changes the precedence of `*` before `~`, and ignores an operator after `= ANY(list)`.
#
# Guess: parentheses around `~3` or around the comparison make no difference.
# Seen: `1 + 2 * ~3` is evaluated as `(1 + 2) * ~3`. In `1 = ANY([1]) || '!'`, the concatenation is
# dropped without an error, so the result is a BOOLEAN.
# Output: -12 -7 True true!
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
cat >"$work/probe.py" <<'PYTHON'
import duckdb

sql = "SELECT 1 + 2 * ~3, 1 + 2 * (~3), 1 = ANY([1]) || '!', (1 = ANY([1])) || '!'"
print(*duckdb.execute(sql).fetchone())
PYTHON
seen=$(PYTHONPATH=$work python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "-12 -7 True true!" ]
