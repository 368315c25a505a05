"""Writes, reads, lists and deletes the copies in a shard store.

A copy is called `TENANT/DATASET/SHARD_ID.shard`, and `signing.py` describes its format. It
includes its manifest because the replicas of a shard have equal rows but different bytes: with a
separate manifest, two hosts could leave one's file beside the other's manifest.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import AccelError, ShardStoreUnavailable
from accel_dask.model.datasets.load_plan import ShardManifest
from accel_dask.model.ids import DatasetId, ShardId, TenantId
from accel_dask.object_stores.sinks import Chunk, open_sink
from accel_dask.shard_store.signing import OpenCopy, copy_bytes, open_copy, signed_copy

_NAME: Final = re.compile(r"([^/]+)/([^/]+)/([0-9a-f]{32})\.shard(\.\w+\.new)?")
_FIRST_BYTES: Final = 64 * 1024
"""The size of the first read of a copy, which usually includes the whole manifest."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredCopy:
    """An entry in a listing of the store."""

    name: str
    dataset: DatasetId
    shard_id: ShardId
    size_bytes: int
    modified_ns: int
    is_complete: bool = True
    """False for a temporary file, which is being written or was left by a writer that crashed."""


class ShardStore:
    """The copies in a directory or below an object store prefix. Thread-safe.

    All methods block, and raise `ShardStoreUnavailable` if the store fails.
    """

    def __init__(self, location: str) -> None:
        self.location = location
        self._sink = open_sink(location)

    def put(
        self, dataset: DatasetId, manifest: ShardManifest, content: Iterable[bytes], key: bytes
    ) -> None:
        """Create or replace a copy atomically. `content` yields the chunks of the shard file."""
        with self._translated_errors():
            self._sink.write_chunks(
                _name(dataset, manifest.shard_id),
                signed_copy(dataset, manifest, content, key),
                copy_bytes(manifest),
            )

    def get(self, dataset: DatasetId, shard_id: ShardId, key: bytes) -> OpenCopy | None:
        """Start to read a copy. Return None if there is none.

        Raises:
            ShardDamaged: If the manifest is not authentic.
        """
        return open_copy(self._chunks(_name(dataset, shard_id)), dataset, shard_id, key)

    def list(self, dataset: DatasetId | None = None) -> list[StoredCopy]:
        """Return the copies of one dataset, or all copies. Unrelated files are ignored."""
        with self._translated_errors():
            return [
                StoredCopy(
                    name=entry.name,
                    dataset=DatasetId(TenantId(found[1]), found[2]),
                    shard_id=ShardId(found[3]),
                    size_bytes=entry.size_bytes,
                    modified_ns=entry.modified_ns,
                    is_complete=not found[4],
                )
                for entry in self._sink.entries("/".join(dataset or ()))
                if (found := _NAME.fullmatch(entry.name))
            ]

    def delete(self, copies: Iterable[StoredCopy]) -> None:
        """Delete `copies`, ignoring those that no longer exist."""
        with self._translated_errors():
            self._sink.remove([copy.name for copy in copies])

    def _chunks(self, name: str) -> Iterator[Chunk]:
        with self._translated_errors():
            yield from self._sink.read_chunks(name, _FIRST_BYTES)

    @contextmanager
    def _translated_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, AccelError) as error:
            raise ShardStoreUnavailable(
                f"Cannot use the shard store {self.location}: {error}"
            ) from error


def _name(dataset: DatasetId, shard_id: ShardId) -> str:
    return f"{dataset.tenant}/{dataset.name}/{shard_id}.shard"
