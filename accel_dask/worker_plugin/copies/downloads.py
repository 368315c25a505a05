"""Obtains a shard or rollup file from the shard store or a peer, so that no source is needed."""

from __future__ import annotations

import logging
import random
import secrets
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from accel_dask.errors import AccelError, NoUsableCopy, ShardDamaged
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.load_plan import ShardManifest
from accel_dask.model.ids import WorkerId
from accel_dask.shard_store.signing import OpenCopy
from accel_dask.system.interruptible import begin
from accel_dask.worker_plugin.copies.choices import DatasetFile, peers_with
from accel_dask.worker_plugin.copies.peers import ReadPeer, open_peer_copy
from accel_dask.worker_plugin.copies.uploads import Uploads
from accel_dask.worker_plugin.loader.shard_dir import ShardDir

logger = logging.getLogger(__name__)

STORE: Final = "the shard store"
_STALL_SECONDS: Final = 10.0
"""The time limit for the store or a peer to deliver the next chunk of a file."""
_MAX_ORIGINS: Final = 4


class _LocalFailure(Exception):
    """A download failed for a reason that lies with this host, not with the store or the peer."""


class Downloads:
    """Copies files into a host's shard directory. Thread-safe."""

    def __init__(
        self,
        worker: WorkerId,
        shard_dir: ShardDir,
        view: Callable[[], ClusterView],
        uploads: Uploads,
        read_peer: ReadPeer | None,
    ) -> None:
        self._worker = worker
        self._shard_dir = shard_dir
        self._view = view
        self._uploads = uploads
        self._read_peer = read_peer
        self.counts = Counter(store=0, peer=0, damaged=0)
        """The number of files from the store and from peers, and of copies that were damaged."""

    def fetch(
        self, file: DatasetFile, max_bytes: int, is_wanted: Callable[[], bool] = lambda: True
    ) -> ShardManifest:
        """Copy and verify `file`, and return its manifest. Try the store first, and then peers.

        The caller must have marked the shard as loading.

        Raises:
            NoUsableCopy: If there is no intact copy of at most `max_bytes`. The message says why.
        """
        origins = list(islice(self._origins(file), _MAX_ORIGINS))
        reasons = [] if origins and origins[0][0] == STORE else [self._uploads.why_unread]
        for name, open_copy in origins:
            try:
                if (copy := _in_time(open_copy)) is not None:
                    manifest = replace(copy.manifest, origin=name)
                    manifest = self._save(copy._replace(manifest=manifest), max_bytes, is_wanted)
                    self.counts["store" if name == STORE else "peer"] += 1
                    return manifest
                reasons.append(f"{name} has no copy")
            except (AccelError, OSError, _LocalFailure) as error:
                logger.warning("Could not copy shard %s from %s: %s", file.shard_id, name, error)
                reasons.append(f"copying it from {name} failed ({str(error).rstrip('.')})")
                self.counts["damaged"] += isinstance(error, ShardDamaged)
                if name == STORE and not isinstance(error, _LocalFailure):
                    self._uploads.read_failed(file, error)
        if all(name == STORE for name, _ in origins):
            reasons.append("no other host has it")
        raise NoUsableCopy(f"The shard could not be copied: {'; '.join(reasons)}.")

    def origins(self, file: DatasetFile) -> set[str]:
        """Return the names of the store and the peers that might now have `file`."""
        return {name for name, _ in self._origins(file)}

    def is_in_store(self, file: DatasetFile) -> bool:
        """Ask the store whether it has an intact copy of `file`. Return False if it fails."""
        try:
            return _in_time(partial(self._uploads.confirm, file))
        except (AccelError, OSError) as error:
            self._uploads.read_failed(file, error)
            return False

    def _origins(self, file: DatasetFile) -> Iterator[tuple[str, Callable[[], OpenCopy | None]]]:
        if self._uploads.is_readable:
            yield STORE, partial(self._uploads.open_stored, file)
        if (read := self._read_peer) is not None:
            peers = peers_with(self._view(), self._worker, file)
            for peer in random.sample(peers, len(peers)):
                yield (
                    f"host {peer.worker}",
                    partial(open_peer_copy, read, peer.nanny_address, file.shard_id),
                )

    def _save(self, copy: OpenCopy, max_bytes: int, is_wanted: Callable[[], bool]) -> ShardManifest:
        manifest = copy.manifest
        if manifest.file_bytes > max_bytes:
            raise _LocalFailure(
                f"The file has {manifest.file_bytes:,} bytes, but only {max(0, max_bytes):,} bytes "
                "of the tenant's budget remain."
            )
        temporary = self._shard_dir.path / f"{manifest.shard_id}.{secrets.token_hex(4)}.tmp.copy"
        is_reading = False
        try:
            with temporary.open("xb") as written:
                while is_wanted():
                    is_reading = True
                    chunk = _in_time(partial(next, copy.chunks, None))
                    is_reading = False
                    if chunk is None:
                        written.close()
                        return self._shard_dir.publish(temporary, manifest)
                    written.write(chunk)
            raise _LocalFailure("The shard is no longer needed.")
        except OSError as error:
            if is_reading:
                raise
            raise _LocalFailure(f"Cannot write to {temporary.parent}: {error.strerror}.") from error
        finally:
            temporary.unlink(missing_ok=True)


def _in_time[T](call: Callable[[], T]) -> T:
    """Run `call` on another thread, because a read from a network file system can hang forever."""
    future: Future[T] = Future()
    begin(call, "shard-download", future)
    if not wait([future], _STALL_SECONDS).done:
        raise TimeoutError(f"It did not respond within {_STALL_SECONDS:g} s.")
    return future.result()
