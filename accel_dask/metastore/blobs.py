"""Stores blobs: content that is too large for a single metastore value.

A blob is compressed, split into chunks and identified by the hash of its content.
"""

from __future__ import annotations

import hashlib
import zlib
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import MalformedData, StoreError
from accel_dask.metastore.base import DeleteOp, Op, PutOp, StateStore, Transaction
from accel_dask.metastore.keys import BLOBS, blob_key, blob_of, blob_prefix
from accel_dask.metastore.leadership import is_leader
from accel_dask.model.codec import decode, encode
from accel_dask.model.member import FencingToken

CHUNK_BYTES: Final = 512 * 1024
_MAX_BLOB_BYTES: Final = 1024 * 1024 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class BlobHeader:
    """The header of a blob, which is stored as chunk 0.

    The header is written after all other chunks, so a blob that has a header is complete.
    """

    chunks: int
    size_bytes: int


def put_blob(store: StateStore, data: bytes, token: FencingToken | None = None) -> str:
    """Store `data` and return its ID, which is the hexadecimal SHA-256 digest.

    Raises:
        CommitConflict: If the master that holds `token` has lost the leadership.
    """
    digest = hashlib.sha256(data).hexdigest()
    if store.get(blob_key(digest, 0)) is not None:
        return digest
    packed = zlib.compress(data)
    pieces = [packed[at : at + CHUNK_BYTES] for at in range(0, len(packed), CHUNK_BYTES)]
    header = encode(BlobHeader(chunks=len(pieces), size_bytes=len(data)))
    for index, piece in enumerate((*pieces, header), start=1):
        key = blob_key(digest, index if index <= len(pieces) else 0)
        _write(store, PutOp(key, piece), token)
    return digest


def get_blob(store: StateStore, digest: str) -> bytes:
    """Return the content whose SHA-256 is `digest`.

    Raises:
        StoreError: If the blob does not exist or is damaged.
    """
    first = store.get(blob_key(digest, 0))
    if first is None:
        raise StoreError(f"The metastore has no blob {digest}.")
    try:
        header = decode(first.value, BlobHeader)
    except MalformedData as error:
        raise StoreError(f"Blob {digest} is damaged: {error}") from error
    packed = bytearray()
    for index in range(1, header.chunks + 1):
        piece = store.get(blob_key(digest, index))
        if piece is None:
            raise StoreError(f"Blob {digest} is damaged: chunk {index} is missing.")
        packed += piece.value
    data = _unpack(bytes(packed), digest, header.size_bytes)
    if hashlib.sha256(data).hexdigest() != digest:
        raise StoreError(f"Blob {digest} is damaged: its content does not match its hash.")
    return data


def list_blobs(store: StateStore) -> tuple[str, ...]:
    """Return the digests of all blobs, including incompletely written ones."""
    keys = (item.key for item in store.read(BLOBS, keys_only=True).items)
    return tuple(dict.fromkeys(map(blob_of, keys)))


def delete_blob(store: StateStore, digest: str, token: FencingToken | None = None) -> None:
    """Remove a blob atomically, if it exists.

    Raises:
        CommitConflict: If the master that holds `token` has lost the leadership.
    """
    _write(store, DeleteOp(blob_prefix(digest), prefix=True), token)


def _write(store: StateStore, op: Op, token: FencingToken | None) -> None:
    fence = () if token is None else (is_leader(token),)
    store.commit(Transaction(compares=fence, ops=(op,), idempotent=True))


def _unpack(packed: bytes, digest: str, size_bytes: int) -> bytes:
    if not 0 <= size_bytes <= _MAX_BLOB_BYTES:
        raise StoreError(
            f"Blob {digest} is damaged: its header gives an invalid size of {size_bytes} bytes."
        )
    inflate = zlib.decompressobj()
    try:
        data = inflate.decompress(packed, size_bytes + 1)
    except zlib.error as error:
        raise StoreError(f"Blob {digest} is damaged: {error}") from error
    return data
