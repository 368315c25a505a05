#!/usr/bin/env bash
# deltalake 1.7.0 gives different JSON texts for the schema of one unchanged version of a table.
#
# Guess: `schema().to_json()` of one version is one text, so its hash tells whether the schema has changed.
# Seen: the keys of a field's metadata come in another order from one opening of the table to the next. Every table with column
# mapping has two keys on each field. The parsed documents are equal, and so are the texts once their keys are sorted.
# Output: 40 openings: several texts, 1 with sorted keys
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" deltalake==1.7.0 pyarrow==26.0.1
cat >"$work/probe.py" <<'PYTHON'
import json
import sys

import pyarrow as pa
from deltalake import DeltaTable, write_deltalake

place = f"{sys.argv[1]}/table"
field = pa.field("n", pa.int64(), metadata={"comment": "pieces", "owner": "sales", "unit": "one"})
write_deltalake(place, pa.table([[1]], schema=pa.schema([field])))
texts = {DeltaTable(place).schema().to_json() for _ in range(40)}
ordered = {json.dumps(json.loads(text), sort_keys=True) for text in texts}
print(f"40 openings: {'several texts' if len(texts) > 1 else 'one text'}, {len(ordered)} with sorted keys")
PYTHON
seen=$(PYTHONPATH=$work/packages python3 "$work/probe.py" "$work")
echo "$seen"
[ "$seen" = "40 openings: several texts, 1 with sorted keys" ]
