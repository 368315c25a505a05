"""Transfers shard files between hosts, over the Dask connections of their nannies.

Those connections have Dask's authentication and encryption. Executors have no access to them.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator
from typing import Any, Final

from accel_dask.errors import ShardDamaged
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import ShardManifest
from accel_dask.model.ids import ShardId
from accel_dask.shard_store.signing import OpenCopy
from accel_dask.worker_plugin.known_files import ShardFiles
from accel_dask.worker_plugin.loader.shard_dir import verified_chunks

HANDLER: Final = "accel_read_shard"
_CHUNK_BYTES: Final = 4 * 1024 * 1024
_CONNECT_SECONDS: Final = 3.0
_REQUEST_SECONDS: Final = 30.0

ReadPeer = Callable[[str, ShardId, int], bytes]
"""Calls `read_shard` on the host with the given address. It raises OSError if the call fails."""


def read_shard(files: ShardFiles, shard_id: ShardId, offset: int) -> bytes:
    """Return the chunk of a verified file at `offset`, or its manifest if `offset` is negative.

    The result is empty if the host has no such file.
    """
    manifest = files.manifest(shard_id)
    if manifest is None or offset < 0:
        return encode(manifest) if manifest else b""
    try:
        with files.shard_dir.shard_file(shard_id).open("rb") as file:
            return os.pread(file.fileno(), _CHUNK_BYTES, offset)
    except FileNotFoundError:
        return b""


def open_peer_copy(read: ReadPeer, address: str, shard_id: ShardId) -> OpenCopy | None:
    """Start to read a shard file from the host at `address`. Return None if it has no such file."""
    encoded = read(address, shard_id, -1)
    if not encoded:
        return None
    manifest = decode(encoded, ShardManifest)
    if manifest.shard_id != shard_id:
        raise ShardDamaged(f"It sent shard {manifest.shard_id} instead of {shard_id}.")

    def chunks() -> Iterator[bytes]:
        offset = 0
        while offset < manifest.file_bytes and (chunk := read(address, shard_id, offset)):
            offset += len(chunk)
            yield chunk

    return OpenCopy(manifest, verified_chunks(chunks(), manifest))


def dask_reader(nanny: Any) -> ReadPeer:
    """Return a `ReadPeer` for other threads. Call this on the nanny's event loop."""
    from distributed import rpc

    loop = asyncio.get_running_loop()

    async def call(address: str, shard_id: ShardId, offset: int) -> bytes:
        options = {"connection_args": nanny.connection_args, "timeout": _CONNECT_SECONDS}
        async with asyncio.timeout(_REQUEST_SECONDS), rpc(address, **options) as peer:
            return bytes(await getattr(peer, HANDLER)(shard_id=shard_id, offset=offset))

    return lambda *request: asyncio.run_coroutine_threadsafe(call(*request), loop).result()
