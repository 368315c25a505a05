#!/usr/bin/env bash
# A database without tables grows with each query that has five or more constants in an IN list: DuckDB 2.0.1.
#
# Guess: a finished query leaves nothing behind, and duckdb_memory() reports what the database holds.
# Seen: DuckDB runs a list of five or more constants as a hash join, also if it is written with list_contains. The buffers of the join
# leave dead entries in the eviction queues. These entries use heap memory that duckdb_memory() does not report. list_position leaves none.
# Output: for each condition, the dead entries after 500 queries, whether the heap grew by more than 1 KiB per query, and the reported bytes
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --no-deps --target "$work" duckdb==2.0.1
seen=$(PYTHONPATH=$work python3 - <<'PYTHON'
import ctypes

import duckdb


class HeapInfo(ctypes.Structure):
    _fields_ = [("before", ctypes.c_size_t * 7), ("used", ctypes.c_size_t), ("after", ctypes.c_size_t * 2)]


heap = ctypes.CDLL(None).mallinfo2  # This needs glibc 2.33 or later.
heap.restype = HeapInfo
for condition in (
    "key IN ('a', 'b', 'c', 'd')",
    "key IN ('a', 'b', 'c', 'd', 'e')",
    "list_contains(['a', 'b', 'c', 'd', 'e'], key)",
    "list_position(['a', 'b', 'c', 'd', 'e'], key) IS NOT NULL",
):
    with duckdb.connect(config={"threads": 1}) as engine:
        used = []
        for _ in range(500):
            engine.execute(f"FROM (SELECT range::VARCHAR AS key FROM range(3)) WHERE {condition}").fetchall()
            used.append(heap().used)
        [(dead,)] = engine.execute("SELECT sum(dead_nodes) FROM duckdb_eviction_queues()").fetchall()
        [(reported,)] = engine.execute("SELECT sum(memory_usage_bytes) FROM duckdb_memory()").fetchall()
        print(dead, used[-1] - used[99] > 400 * 1024, reported, condition)
PYTHON
)
echo "$seen"
[ "$(cut -d ' ' -f 1-3 <<<"$seen" | xargs)" = "0 False 0 5000 True 0 5000 True 0 0 False 0" ]
