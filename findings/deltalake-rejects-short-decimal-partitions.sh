#!/usr/bin/env bash
# deltalake 1.7.0 cannot list the files of a table whose log has a decimal partition value without its trailing zeros.
#
# Guess: Delta's protocol asks for "the string representation of the number", so `12.5` is a value of a decimal(4,2) column.
# Seen: only a text with exactly as many digits after the point as the column's scale is taken. Trino 434 writes the short form.
# Output: 12.50 is read; 12.5 is rejected
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/packages" deltalake==1.7.0 pyarrow==26.0.1
cat >"$work/probe.py" <<'PYTHON'
import sys
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
from deltalake import DeltaTable, write_deltalake


def outcome(text):
    place = Path(sys.argv[1], f"table-{text}")
    write_deltalake(place, pa.table({"n": [1], "price": [Decimal("12.50")]}), partition_by=["price"])
    log = place / "_delta_log" / f"{0:020}.json"
    log.write_text(log.read_text().replace('"price":"12.50"', f'"price":"{text}"'))
    try:
        DeltaTable(place).get_add_actions()
    except Exception as error:
        assert f"'{text}'" in str(error), error
        return f"{text} is rejected"
    return f"{text} is read"


print(outcome("12.50"), outcome("12.5"), sep="; ")
PYTHON
seen=$(PYTHONPATH=$work/packages python3 "$work/probe.py" "$work")
echo "$seen"
[ "$seen" = "12.50 is read; 12.5 is rejected" ]
