#!/usr/bin/env bash
# DuckDB compresses long BIT values with Zstandard, and a selective filter on another column then saves little time.
#
# Guess: A scan reads the bitmap of a row only if the row passes the filter, however the column is stored.
# Seen with duckdb 2.0.1: A filter that keeps one row in 50 makes a scan of uncompressed bitmaps many times faster. With the compression that DuckDB chooses by itself, the scan still takes more than half as long as without the filter.
# Output: ZSTD: the filter saves less than half | Uncompressed: the filter saves more than half
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work/lib" duckdb==2.0.1
cd "$work"
cat >probe.py <<'PYTHON'
import time

import duckdb

connection = duckdb.connect("bitmaps.duckdb", config={"threads": 1})
connection.execute("SET enable_progress_bar = false")
for table, storage in ("automatic", ""), ("plain", "USING COMPRESSION uncompressed"):
    connection.execute(f"CREATE TABLE {table} (store INTEGER, customers BIT {storage})")
    connection.execute(
        f"INSERT INTO {table} SELECT i % 1000 % 50, bitstring_agg((hash(i) % 500000)::INTEGER, 0, 499999) "
        "FROM range(10000000) t(i) GROUP BY i % 1000 ORDER BY i % 1000"
    )
connection.execute("CHECKPOINT")


def seconds(sql):
    runs = []
    for _ in range(5):
        started = time.process_time()
        connection.execute(sql).fetchall()
        runs.append(time.process_time() - started)
    return min(runs)


results = []
for table in "automatic", "plain":
    [(compression,)] = connection.execute(
        f"SELECT DISTINCT compression FROM pragma_storage_info('{table}') WHERE segment_type = 'BIT'"
    ).fetchall()
    count = f"SELECT bit_count(bit_or(customers)) FROM {table}"
    saves_half = 2 * seconds(f"{count} WHERE store = 7") < seconds(count)
    results.append(f"{compression}: the filter saves {'more' if saves_half else 'less'} than half")
print(" | ".join(results))
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = 'ZSTD: the filter saves less than half | Uncompressed: the filter saves more than half' ]
