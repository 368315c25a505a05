#!/usr/bin/env bash
# deltalake 1.7.0 reads some characters of a Delta log as other characters if JSON escapes them as surrogate pairs.
#
# Guess: "\ud840\udc00" in the log is U+20000, a CJK ideograph, as it is for every JSON parser. Python's json.dumps writes it so by default.
# Seen: it becomes U+10000, both in statistics and in partition values. Characters of the odd planes, such as emoji, are read correctly,
# and so are all characters that are not escaped. A maximum that is read in this way is below the values of its file.
# Output: escaped: maximum U+10000, partition U+10000; not escaped: maximum U+20000, partition U+20000
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" deltalake==1.7.0 pyarrow==27.0.0
cat >"$work/probe.py" <<'PYTHON'
import json
import sys
from pathlib import Path

import pyarrow as pa
from deltalake import DeltaTable, write_deltalake

results = []
for is_escaped in (True, False):
    table = Path(sys.argv[1]) / str(is_escaped)
    write_deltalake(table, pa.table({"s": ["\U00020000"], "p": ["\U00020000"]}), partition_by=["p"])
    (log,) = (table / "_delta_log").glob("*.json")
    actions = [json.loads(line) for line in log.read_text("utf-8").splitlines()]
    log.write_text("\n".join(json.dumps(one, ensure_ascii=is_escaped) for one in actions), "utf-8")
    (file,) = pa.table(DeltaTable(table).get_add_actions(flatten=True)).to_pylist()
    label = "escaped" if is_escaped else "not escaped"
    results.append(f"{label}: maximum U+{ord(file['max.s']):X}, partition U+{ord(file['partition.p']):X}")
seen = "; ".join(results)
print(seen)
sys.exit(seen != "escaped: maximum U+10000, partition U+10000; not escaped: maximum U+20000, partition U+20000")
PYTHON
PYTHONPATH="$work/packages" python3 "$work/probe.py" "$work"
