#!/usr/bin/env bash
# In deltalake 1.7.0 a compaction changes what a query counts, where a table is partitioned by a text that may be empty.
#
# Guess: `optimize.compact()` rewrites files and changes no answer.
# Seen: the library's SQL reads an empty partition value back as the empty text, apart from NULL. Its compaction takes that value for NULL, so
# afterwards the same query finds those rows under NULL, without an error.
# Output: rows without a value: 2 before, 4 after
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" deltalake==1.7.0 pyarrow==26.0.1
cat >"$work/probe.py" <<'PYTHON'
import sys

import pyarrow as pa
from deltalake import DeltaTable, QueryBuilder, write_deltalake

place = f"{sys.argv[1]}/table"
for _ in range(2):
    rows = pa.table({"region": ["", None, "north"], "n": [1, 2, 3]})
    write_deltalake(place, rows, partition_by=["region"], mode="append")


def without_a_value():
    query = "SELECT n FROM t WHERE region IS NULL"
    return pa.table(QueryBuilder().register("t", DeltaTable(place)).execute(query)).num_rows


before = without_a_value()
DeltaTable(place).optimize.compact()
print(f"rows without a value: {before} before, {without_a_value()} after")
PYTHON
seen=$(PYTHONPATH=$work/packages python3 "$work/probe.py" "$work")
echo "$seen"
[ "$seen" = "rows without a value: 2 before, 4 after" ]
