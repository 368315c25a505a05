"""The signed header of a copy, which binds the file's digest to its tenant, dataset and shard.

A header consists of the length of the manifest (4 bytes, big-endian), an HMAC-SHA-256 and the
manifest as JSON. The manifest contains the file's SHA-256. Without the cluster's key, a writer of
the store can therefore neither alter a copy nor substitute another copy for it.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterator
from functools import cache
from itertools import chain
from typing import Final

from accel_dask.errors import ShardDamaged
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import SHARD_FORMAT, ShardManifest
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.object_stores.sinks import Chunk

_LENGTH_BYTES: Final = 4
_PREFIX_BYTES: Final = _LENGTH_BYTES + 32
_MAX_MANIFEST_BYTES: Final = 64 * 1024 * 1024


def signed_header(dataset: DatasetId, manifest: ShardManifest, key: bytes) -> bytes:
    """Return the header for a copy of the file that `manifest` describes."""
    content = encode(manifest)
    signature = _signature(dataset, manifest.shard_id, content, key)
    return len(content).to_bytes(_LENGTH_BYTES) + signature + content


def read_header(
    chunks: Iterator[Chunk], dataset: DatasetId, shard_id: ShardId, key: bytes
) -> tuple[ShardManifest, Iterator[Chunk]] | None:
    """Return a copy's manifest and the chunks of its file, or None if `chunks` yields nothing.

    The caller must compare the file's size and digest with the manifest.

    Raises:
        ShardDamaged: If the header was not signed for this shard, cluster and DuckDB version.
    """
    first = next(chunks, None)
    if first is None:
        return None
    start = bytearray(first)
    end = _PREFIX_BYTES + min(int.from_bytes(start[:_LENGTH_BYTES]), _MAX_MANIFEST_BYTES)
    while len(start) < end and (chunk := next(chunks, None)) is not None:
        start += chunk
    content = bytes(start[_PREFIX_BYTES:end])
    expected = _signature(dataset, shard_id, content, key)
    if not hmac.compare_digest(start[_LENGTH_BYTES:_PREFIX_BYTES], expected):
        raise ShardDamaged(
            f"The copy of shard {shard_id} of {dataset} has an invalid signature. It was altered, "
            "or written by another cluster or another version of DuckDB."
        )
    return decode(content, ShardManifest), chain([bytes(start[end:])], chunks)


def _signature(dataset: DatasetId, shard_id: ShardId, manifest: bytes, key: bytes) -> bytes:
    subject = encode((*dataset, shard_id, SHARD_FORMAT, duckdb_release()))
    return hmac.digest(key, subject + manifest, "sha256")


@cache
def duckdb_release() -> str:
    """Return DuckDB's major and minor version, which determine its storage format."""
    from importlib.metadata import version

    return ".".join(version("duckdb").split(".")[:2])
