#!/bin/sh
# Dask's scheduler bounds its logs by `distributed.admin.low-level-log-length` and its history of
# computations by `max-history`, so one would expect it to stop growing under a client that submits
# tasks and releases them. It does not: the spans extension, which is on by default, forgets nothing.
# Where the last task of a group is released before the next comes, each submission leaves a span and
# a task group. Where one task keeps the group alive, each leaves an entry in that span's metadata.
#
# Seen with distributed 2026.11.0, after 200 submissions with both limits at 10 (spans, groups, entries):
#     each task alone: (200, 200, 200)
#     beside a task that stays: (1, 1, 201)
#
# Exits with 1 when that has changed.
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet 'distributed==2026.11.0'
cat > "$directory/see.py" <<'PYTHON'
import asyncio
import sys

import dask
from distributed import Client, Scheduler, Worker


async def left_behind(staying):
    async with (
        Scheduler(host="127.0.0.1", port=0, dashboard_address=":0") as scheduler,
        Worker(scheduler.address, nthreads=1, host="127.0.0.1"),
        Client(scheduler.address, asynchronous=True) as client,
    ):
        kept = [client.submit(abs, 0, key=("work", "stays")) for _ in range(staying)]
        for number in range(200):
            future = client.submit(abs, number, key=("work", number))
            await future
            future.release()
            while len(scheduler.tasks) > len(kept):
                await asyncio.sleep(0.002)
        spans = scheduler.extensions["spans"].spans.values()
        entries = sum(len(span.metadata["collections"]) for span in spans)
        return len(spans), sum(len(span.groups) for span in spans), entries


dask.config.set({
    "distributed.admin.low-level-log-length": 10,
    "distributed.diagnostics.computations.max-history": 10,
})
alone, beside = asyncio.run(left_behind(0)), asyncio.run(left_behind(1))
print("each task alone:", alone)
print("beside a task that stays:", beside)
sys.exit((alone, beside) != ((200, 200, 200), (1, 1, 201)))
PYTHON
"$directory/venv/bin/python" "$directory/see.py" 2> "$directory/log" || { cat "$directory/log"; exit 1; }
