#!/bin/sh
# A scheduler plugin can protect workers from being scaled down, with `valid_workers_downscaling`.
#
# Guess: `retire_workers` never retires a worker that a plugin protects.
# Seen with distributed 2026.11.0: the plugin is consulted only if Dask chooses the workers. If the
# caller gives their names or addresses, they are retired without a call to the plugin. Cluster
# managers retire workers by name, so a plugin that keeps state on workers cannot rely on this hook.
#
# Output:
#     chosen by Dask: plugin consulted True, retired 0
#     by name: plugin consulted False, retired 1
#     by address: plugin consulted False, retired 1
#
# Exits with 1 when that has changed.
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
python3 -m venv "$directory/venv"
"$directory/venv/bin/pip" install --quiet --disable-pip-version-check 'distributed==2026.11.0'
cat > "$directory/see.py" <<'PYTHON'
import asyncio
from contextlib import AsyncExitStack

from distributed import Scheduler, SchedulerPlugin, Worker


class Veto(SchedulerPlugin):
    consulted = False

    def valid_workers_downscaling(self, scheduler, workers):
        self.consulted = True
        return []


async def main():
    async with AsyncExitStack() as stack:
        enter, veto = stack.enter_async_context, Veto()
        scheduler = await enter(Scheduler(host="127.0.0.1", port=0, dashboard_address=":0"))
        scheduler.add_plugin(veto)
        workers = [await enter(Worker(scheduler.address, name=name)) for name in "abc"]
        for label, options in (
            ("chosen by Dask", {"n": 1}),
            ("by name", {"names": ["a"]}),
            ("by address", {"workers": [workers[1].address]}),
        ):
            veto.consulted = False
            retired = await scheduler.retire_workers(close_workers=True, **options)
            print(f"{label}: plugin consulted {veto.consulted}, retired {len(retired)}")


asyncio.run(main())
PYTHON
seen=$("$directory/venv/bin/python" "$directory/see.py" 2> "$directory/log") || cat "$directory/log"
echo "$seen"
[ "$seen" = "chosen by Dask: plugin consulted True, retired 0
by name: plugin consulted False, retired 1
by address: plugin consulted False, retired 1" ]
