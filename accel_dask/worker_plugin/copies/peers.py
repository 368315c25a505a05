"""Transfers files between hosts, over the Dask connections of their nannies.

Those connections have Dask's authentication and encryption. Executors have no access to them.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from accel_dask.errors import ShardDamaged
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import ShardManifest
from accel_dask.model.ids import ShardId
from accel_dask.object_stores.sinks import Chunk
from accel_dask.shard_store.signing import OpenCopy
from accel_dask.worker_plugin.known_files import ShardFiles
from accel_dask.worker_plugin.loader.shard_dir import verified_chunks

HANDLER: Final = "accel_read"
_CHUNK_BYTES: Final = 8 * 1024 * 1024
_CONNECT_SECONDS: Final = 3.0
_REQUEST_SECONDS: Final = 30.0

ReadPeer = Callable[[str, str, int], Chunk]
"""Takes a host's address, a name and an offset, and calls `HostAgent.read_for_peer` on that host.
It raises OSError if the call fails.
"""


def read_shard(files: ShardFiles, shard_id: ShardId, offset: int) -> bytes:
    """Return the chunk of a verified file at `offset`, or its manifest if `offset` is negative.

    The result is empty if the host has no such file.
    """
    manifest = files.manifest(shard_id)
    if manifest is None or offset < 0:
        return encode(manifest) if manifest else b""
    return read_chunk(files.shard_dir.shard_file(shard_id), offset)


def read_chunk(path: Path, offset: int) -> bytes:
    """Return the chunk of a local file at `offset`. It is empty if the file does not exist."""
    try:
        with path.open("rb") as file:
            return os.pread(file.fileno(), _CHUNK_BYTES, offset)
    except FileNotFoundError:
        return b""


def remote_chunks(read: Callable[[int], Chunk], size: int) -> Iterator[Chunk]:
    """Yield the chunks of a peer's file of `size` bytes. They end early if the file is removed."""
    offset = 0
    while offset < size and (chunk := read(offset)):
        offset += len(chunk)
        yield chunk


def open_peer_copy(read: ReadPeer, address: str, shard_id: ShardId) -> OpenCopy | None:
    """Start to read a shard file from the host at `address`. Return None if it has no such file."""
    encoded = bytes(read(address, shard_id, -1))
    if not encoded:
        return None
    manifest = decode(encoded, ShardManifest)
    if manifest.shard_id != shard_id:
        raise ShardDamaged(f"It sent shard {manifest.shard_id} instead of {shard_id}.")
    chunks = remote_chunks(partial(read, address, shard_id), manifest.file_bytes)
    return OpenCopy(manifest, verified_chunks(chunks, manifest))


def dask_handler(read: Callable[[str, int], bytes]) -> Callable[[str, int], Awaitable[object]]:
    """Return the nanny's handler for the calls of a `dask_reader`."""
    from distributed.protocol.serialize import to_serialize

    async def respond(name: str, offset: int) -> object:
        # Dask would copy plain bytes into and out of its message, which doubles the CPU time.
        return to_serialize(memoryview(await asyncio.to_thread(read, name, offset)))

    return respond


def dask_reader(nanny: Any) -> ReadPeer:
    """Return a `ReadPeer` for other threads. Call this on the nanny's event loop."""
    from distributed import rpc

    loop = asyncio.get_running_loop()

    async def call(address: str, name: str, offset: int) -> memoryview:
        options = {"connection_args": nanny.connection_args, "timeout": _CONNECT_SECONDS}
        async with asyncio.timeout(_REQUEST_SECONDS), rpc(address, **options) as peer:
            chunk = await getattr(peer, HANDLER)(name=name, offset=offset)
        if chunk is None:  # Dask responds like this until the nanny has added the handler.
            raise ConnectionError("The host is still starting.")
        return memoryview(chunk)

    return lambda *request: asyncio.run_coroutine_threadsafe(call(*request), loop).result()
