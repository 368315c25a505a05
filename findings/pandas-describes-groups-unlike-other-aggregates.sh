#!/usr/bin/env bash
# In pandas 3.1.2, groupby(...).describe() with two keys fails on frames that count() accepts, or orders them differently.
#
# Guess: describe() returns one row for each group, with the same index as any other aggregate.
# Seen: with dropna=False, it raises TypeError if the first two groups share their first key and a nullable second key is
# missing. For a frame without rows, its index has one unnamed level instead of the two keys. If it drops a missing
# key, it can return the groups of one first key out of order.
# Output: count: 2 groups, ['shop', 'paid'], bcbab; describe: TypeError, [None], bcbba
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" pandas==3.1.2
cat >"$work/probe.py" <<'PYTHON'
import pandas as pd

orders = pd.DataFrame({"shop": ["a", "a"], "paid": pd.array([None, True], "boolean"), "n": [1, 2]})
visits = pd.DataFrame({"day": [1, 1, 2, 3, 3, None], "page": list("bcbbaz"), "n": 1})


def outcome(name):
    def run(frame):
        return getattr(frame.groupby(["shop", "paid"], dropna=False)["n"], name)()

    try:
        groups = f"{len(run(orders))} groups"
    except TypeError:
        groups = "TypeError"
    pages = getattr(visits.groupby(["day", "page"])["n"], name)().index.get_level_values(1)
    return f"{name}: {groups}, {list(run(orders[:0]).index.names)}, {''.join(pages)}"


print(outcome("count"), outcome("describe"), sep="; ")
PYTHON
seen=$(PYTHONPATH=$work/packages python3 "$work/probe.py")
echo "$seen"
[ "$seen" = "count: 2 groups, ['shop', 'paid'], bcbab; describe: TypeError, [None], bcbba" ]
