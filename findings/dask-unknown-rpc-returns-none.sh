#!/usr/bin/env bash
# A call to a handler that a Dask server does not have succeeds, and returns None.
#
# Guess: The caller gets an exception, as it does for a handler that fails or is blocked.
# Seen with distributed 2026.11.0: The server only logs a warning, and responds with None. A caller cannot tell this from a handler that returns None, for example while a plugin has not yet added its handlers.
# Output: present: 1 | blocked: ValueError | missing: None
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --target "$work/lib" distributed==2026.11.0
cd "$work"
cat >probe.py <<'PYTHON'
import asyncio
import logging

from distributed.core import Server, rpc


async def outcome(address, name):
    async with rpc(address) as peer:
        try:
            return f"{name}: {await getattr(peer, name)()}"
        except Exception as error:
            return f"{name}: {type(error).__name__}"


async def main():
    handlers = {"present": lambda: 1, "blocked": lambda: 2}
    async with Server(handlers, blocked_handlers=["blocked"]) as server:
        await server.listen("tcp://127.0.0.1:0")
        print(" | ".join([await outcome(server.address, name) for name in (*handlers, "missing")]))


logging.disable()
asyncio.run(main())
PYTHON
seen=$(PYTHONPATH=$work/lib python3 probe.py)
echo "$seen"
[ "$seen" = 'present: 1 | blocked: ValueError | missing: None' ]
