#!/usr/bin/env bash
# Closing a half-read Arrow reader does not cancel its query: DuckDB 2.0.1, pyarrow 27.0.0.
#
# Guess: a stream is computed as it is read, so a pause costs nothing and close() returns at once.
# Seen: the engine's threads go on with a branch of UNION ALL that nobody has asked for yet, and close() waits until that branch is done.
# After interrupt() on the connection it returns at once. Which thread takes which branch is chance, so the longest of several tries counts.
# Output: whether close() took at least a quarter of the time of the whole branch, without and with interrupt() before
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1 pyarrow==27.0.0
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import time

import duckdb

BRANCH = "SELECT count(*) FROM range(200_000_000) WHERE range % 9 = 7"
engine = duckdb.connect(config={"threads": 4})
start = time.monotonic()
engine.execute(BRANCH).fetchall()
whole = time.monotonic() - start


def seconds_to_close(interrupt):
    with engine.cursor() as cursor:
        reader = cursor.sql(f"FROM range(300_000) UNION ALL {BRANCH}").to_arrow_reader(4096)
        for _ in range(16):
            reader.read_next_batch()
        start = time.monotonic()
        if interrupt:
            cursor.interrupt()
        reader.close()
        return time.monotonic() - start


for interrupt in (False, True):
    print(max(seconds_to_close(interrupt) for _ in range(8)) > whole / 4, f"{interrupt=}")
PYTHON
)
echo "$seen"
[ "$(cut -d ' ' -f 1 <<<"$seen" | xargs)" = "True False" ]
