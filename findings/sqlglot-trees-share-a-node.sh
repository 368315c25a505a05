#!/usr/bin/env bash
# sqlglot's DuckDB parser puts one and the same node into the trees of different statements.
#
# Guess: Each call of the parser returns a tree of new nodes, so changing one tree cannot affect another.
# Seen with sqlglot 30.41.0: The scale of epoch_ms(x) and of make_timestamp(x) is a constant of the class UnixToTime, which is not copied. After a second parse, the parent of that node in the first tree belongs to the second tree.
# Output: epoch_ms: shared, in the second tree | make_timestamp: shared, in the second tree
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work/lib" sqlglot==30.41.0
cd "$work"
cat >probe.py <<'PYTHON'
from sqlglot import exp, parse_one

results = []
for name in "epoch_ms", "make_timestamp":
    trees = [parse_one(f"SELECT {name}({column}) FROM t", read="duckdb") for column in "ab"]
    first, second = (tree.find(exp.UnixToTime).args["scale"] for tree in trees)
    sharing = "shared" if first is second else "separate"
    results.append(f"{name}: {sharing}, in the {'first' if first.root() is trees[0] else 'second'} tree")
print(" | ".join(results))
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = 'epoch_ms: shared, in the second tree | make_timestamp: shared, in the second tree' ]
