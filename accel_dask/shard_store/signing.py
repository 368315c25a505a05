"""The format of a copy, which binds a shard file to its cluster, tenant, dataset and shard.

| Part | Bytes |
|---|---|
| The length of the manifest, big-endian | 4 |
| The signature: an HMAC-SHA-256 of the copy's identity, the salt and the manifest | 32 |
| A random salt | 16 |
| The manifest, as JSON | |
| The shard file | |
| The tag: an AES-GMAC of the shard file | 16 |

Without the cluster's key, a writer of the store can neither alter a copy nor substitute another
copy for it. The file has a GMAC because that is faster to verify than a hash. Each GMAC key is
derived from a signature, and so is used for only one file.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from accel_dask.errors import ShardDamaged
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import SHARD_FORMAT, ShardManifest
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.object_stores.sinks import Chunk

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers import AEADEncryptionContext

_LENGTH_BYTES: Final = 4
_PREFIX_BYTES: Final = _LENGTH_BYTES + 32
_SALT_BYTES: Final = 16
_TAG_BYTES: Final = 16
_MAX_MANIFEST_BYTES: Final = 64 * 1024 * 1024


class OpenCopy(NamedTuple):
    """A shard file that is being read."""

    manifest: ShardManifest
    chunks: Iterator[Chunk]
    """The file's content. It is verified only at the end, where `ShardDamaged` can be raised."""


def copy_bytes(manifest: ShardManifest) -> int:
    """Return the size of an intact copy of the file that `manifest` describes."""
    return _PREFIX_BYTES + _SALT_BYTES + len(encode(manifest)) + manifest.file_bytes + _TAG_BYTES


def signed_copy(
    dataset: DatasetId, manifest: ShardManifest, content: Iterable[bytes], key: bytes
) -> Iterator[bytes]:
    """Yield the chunks of a copy of the shard file `content`."""
    encoded = encode(manifest)
    signed = secrets.token_bytes(_SALT_BYTES) + encoded
    signature = _signature(dataset, manifest.shard_id, signed, key)
    yield len(encoded).to_bytes(_LENGTH_BYTES) + signature + signed
    mac = _gmac(key, signature)
    for chunk in content:
        mac.authenticate_additional_data(chunk)
        yield chunk
    mac.finalize()
    yield mac.tag


def open_copy(
    chunks: Iterator[Chunk], dataset: DatasetId, shard_id: ShardId, key: bytes
) -> OpenCopy | None:
    """Read and verify the manifest of a copy. Return None if `chunks` yields nothing.

    Raises:
        ShardDamaged: If the manifest was not signed for this shard, cluster and DuckDB version.
    """
    first = next(chunks, None)
    if first is None:
        return None
    start = bytearray(first)
    length = min(int.from_bytes(start[:_LENGTH_BYTES]), _MAX_MANIFEST_BYTES)
    end = _PREFIX_BYTES + _SALT_BYTES + length
    while len(start) < end and (chunk := next(chunks, None)) is not None:
        start += chunk
    signed = bytes(start[_PREFIX_BYTES:end])
    signature = _signature(dataset, shard_id, signed, key)
    if not hmac.compare_digest(start[_LENGTH_BYTES:_PREFIX_BYTES], signature):
        raise ShardDamaged(
            f"The copy of shard {shard_id} of {dataset} has an invalid signature. It was altered, "
            "or written by another cluster or for another version of DuckDB."
        )
    manifest = decode(signed[_SALT_BYTES:], ShardManifest)
    return OpenCopy(
        manifest, _verified(chain([bytes(start[end:])], chunks), manifest, key, signature)
    )


def _verified(
    chunks: Iterator[Chunk], manifest: ShardManifest, key: bytes, signature: bytes
) -> Iterator[Chunk]:
    mac, left, tag = _gmac(key, signature), manifest.file_bytes, b""
    for chunk in chunks:
        content, tag = memoryview(chunk)[:left], tag + chunk[left:]
        if len(tag) > _TAG_BYTES:
            break
        left -= len(content)
        mac.authenticate_additional_data(content)
        yield content
    mac.finalize()
    if not hmac.compare_digest(tag, mac.tag):
        raise ShardDamaged(f"The copy of shard {manifest.shard_id} is truncated or altered.")


def _signature(dataset: DatasetId, shard_id: ShardId, signed: bytes, key: bytes) -> bytes:
    identity = encode((*dataset, shard_id, SHARD_FORMAT, _duckdb_release()))
    return hmac.digest(key, identity + signed, "sha256")


def _gmac(key: bytes, signature: bytes) -> AEADEncryptionContext:
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

    file_key = hmac.digest(key, b"file" + signature, "sha256")
    return Cipher(algorithms.AES(file_key), modes.GCM(bytes(12))).encryptor()


@cache
def _duckdb_release() -> str:
    """Return DuckDB's major and minor version, which determine its storage format."""
    from importlib.metadata import version

    return ".".join(version("duckdb").split(".")[:2])
