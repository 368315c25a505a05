"""The directory of a host's shard files, shared by the host agent and the loaders.

A shard consists of `<id>.duckdb` and its manifest, `<id>.json`. The manifest is written last and
deleted first. At worst, a crash therefore leaves a data file without a manifest. Such a file is
ignored.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import logging
import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from blake3 import blake3

from accel_dask.errors import ConfigError, MalformedData, ShardDamaged
from accel_dask.model.codec import decode, encode
from accel_dask.model.datasets.load_plan import ShardManifest
from accel_dask.model.ids import ShardId
from accel_dask.object_stores.sinks import Chunk
from accel_dask.system.ownership import make_own_directory

logger = logging.getLogger(__name__)

_SHARD_ID = re.compile(r"[0-9a-f]{32}")
_TEMPORARY = re.compile(r"[0-9a-f]{32}\.(\d+)\.tmp\.(duckdb|duckdb\.wal|json|spill)")
LOADER_MODULE = "accel_dask.worker_plugin.loader.main"
_MEMORY_FILE_SYSTEMS = frozenset({"tmpfs", "ramfs"})


class ShardDir:
    """One host's shard files. Several processes can use the directory concurrently."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def create(self) -> None:
        """Create the directory. Only its owner can access it.

        Raises:
            ConfigError: If it cannot be created or written, or other users could modify its
                contents.
        """
        try:
            make_own_directory(self.path)
        except (OSError, ConfigError) as error:
            raise ConfigError(
                f"Cannot create the shard directory {self.path}: {str(error).rstrip('.')}. Set "
                "[host] shard_dir to another directory."
            ) from error
        if not os.access(self.path, os.W_OK | os.X_OK):
            raise ConfigError(
                f"Cannot write to the shard directory {self.path}. Check its permissions, or "
                "set [host] shard_dir to another directory."
            )

    def shard_file(self, shard_id: str) -> Path:
        return self.path / f"{shard_id}.duckdb"

    def manifest_file(self, shard_id: str) -> Path:
        return self.path / f"{shard_id}.json"

    def temporary_file(self, shard_id: str, pid: int) -> Path:
        """Return the path of a shard's temporary file. `pid` is the loader's process ID."""
        return self.path / f"{shard_id}.{pid}.tmp.duckdb"

    def manifest(self, shard_id: str) -> ShardManifest:
        """Read a shard's manifest.

        Raises:
            ShardDamaged: If the manifest is missing or invalid.
        """
        try:
            manifest = decode(self.manifest_file(shard_id).read_bytes(), ShardManifest)
        except (OSError, MalformedData) as error:
            raise ShardDamaged(f"Shard {shard_id} has no usable manifest: {error}") from error
        if manifest.shard_id != shard_id:
            raise ShardDamaged(
                f"The manifest file of shard {shard_id} belongs to a different shard, "
                f"{manifest.shard_id}."
            )
        return manifest

    def verify(self, shard_id: str) -> ShardManifest:
        """Verify the size and digest of a shard file, and return its manifest.

        Raises:
            ShardDamaged: If the file does not match the manifest, or either of them is missing.
        """
        manifest = self.manifest(shard_id)
        file = self.shard_file(shard_id)
        try:
            found_bytes = file.stat().st_size
            if found_bytes != manifest.file_bytes:
                raise ShardDamaged(
                    f"Shard file {shard_id} has {found_bytes} bytes, but its manifest records "
                    f"{manifest.file_bytes}."
                )
            digest = file_digest(file)
        except OSError as error:
            raise ShardDamaged(f"Shard file {shard_id} cannot be read: {error}") from error
        if digest != manifest.file_digest:
            raise ShardDamaged(f"Shard file {shard_id} does not match the digest in its manifest.")
        return manifest

    def changed_at(self) -> int:
        """Return when a file was last added or removed, in nanoseconds, or 0 if that is unknown."""
        try:
            return self.path.stat().st_mtime_ns
        except OSError:
            return 0

    def list_ids(self) -> tuple[ShardId, ...]:
        """Return the sorted IDs of the shards that have both a data file and a manifest."""
        try:
            names = set(os.listdir(self.path))  # noqa: PTH208 - ten times faster than `Path.glob`
        except OSError:
            return ()
        stems = (name[:-5] for name in names if name.endswith(".json"))
        ids = (stem for stem in stems if f"{stem}.duckdb" in names and _SHARD_ID.fullmatch(stem))
        return tuple(sorted(map(ShardId, ids)))

    def publish(self, temporary: Path, manifest: ShardManifest) -> ShardManifest:
        """Move a finished shard file into place and return its manifest.

        Another loader may have stored this shard first. In that case, keep the existing file and
        return the existing manifest.
        """
        with self._locked():
            with contextlib.suppress(ShardDamaged):
                existing = self.manifest(manifest.shard_id)
                path = self.shard_file(manifest.shard_id)
                if path.exists() and path.stat().st_size == existing.file_bytes:
                    temporary.unlink()
                    return existing
            self._unlink(manifest.shard_id)
            written = temporary.with_suffix(".json")
            written.write_bytes(encode(manifest))
            temporary.rename(self.shard_file(manifest.shard_id))
            written.rename(self.manifest_file(manifest.shard_id))
        return manifest

    def remove(self, shard_id: str) -> None:
        """Delete a shard's files. A process that has the shard open can still read it."""
        with self._locked():
            self._unlink(shard_id)

    def remove_if_incomplete(self, shard_id: str) -> None:
        """Delete a data file that a crash during `publish` has left without a manifest."""
        if self.shard_file(shard_id).exists() and not self.manifest_file(shard_id).exists():
            with self._locked():  # Another process might be publishing the shard right now.
                if not self.manifest_file(shard_id).exists():
                    self._unlink(shard_id)

    def clean_temporary(self) -> tuple[str, ...]:
        """Remove the files left by crashed loads, and return their names.

        The files of loaders that are still running are not removed.
        """
        removed = []
        with self._locked():
            complete = set(self.list_ids())
            for file in sorted(self.path.iterdir()):
                if _is_leftover(file, complete):
                    _delete(file)
                    removed.append(file.name)
        if removed:
            logger.info("Removed %d leftover files from %s", len(removed), self.path)
        return tuple(removed)

    def used_bytes(self) -> int:
        """Return the total size of the files in the directory, including unfinished files."""
        used = 0
        for file in self.path.iterdir():
            with contextlib.suppress(FileNotFoundError):
                used += file.stat().st_size
        return used

    def _unlink(self, shard_id: str) -> None:
        self.manifest_file(shard_id).unlink(missing_ok=True)
        self.shard_file(shard_id).unlink(missing_ok=True)
        self.shard_file(shard_id).with_suffix(".duckdb.wal").unlink(missing_ok=True)

    @contextlib.contextmanager
    def _locked(self) -> Iterator[None]:
        """Hold a lock that excludes other processes. The lock is released if this process dies."""
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield
        finally:
            os.close(descriptor)


def _is_leftover(file: Path, complete: set[ShardId]) -> bool:
    temporary = _TEMPORARY.fullmatch(file.name)
    if temporary:
        return not is_live_loader(int(temporary[1]))
    if ".tmp" in file.name:
        return True
    shard_id = file.name.split(".", 1)[0]
    return bool(_SHARD_ID.fullmatch(shard_id)) and shard_id not in complete


def is_live_loader(pid: int) -> bool:
    """Return whether the process `pid` exists and is a loader."""
    try:
        return LOADER_MODULE.encode() in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return False


def _delete(file: Path) -> None:
    if file.is_dir():
        shutil.rmtree(file, ignore_errors=True)
    else:
        file.unlink(missing_ok=True)


def file_digest(file: Path) -> str:
    """Return the BLAKE3 hash of a file's contents in hexadecimal."""
    with file.open("rb") as opened:
        # The stubs of blake3 lack an attribute that `file_digest` does not use.
        return hashlib.file_digest(opened, blake3).hexdigest()  # type: ignore[type-var]


def verified_chunks[C: Chunk](chunks: Iterable[C], manifest: ShardManifest) -> Iterator[C]:
    """Yield the chunks of a shard file, and then raise `ShardDamaged` if their digest is wrong."""
    digest = blake3()
    for chunk in chunks:
        digest.update(chunk)
        yield chunk
    if digest.hexdigest() != manifest.file_digest:
        raise ShardDamaged(
            f"Shard file {manifest.shard_id} does not match the digest in its manifest."
        )


def is_memory_fs(path: Path) -> bool:
    """Return whether `path` is on an in-memory file system. The path need not exist yet."""
    existing = path.resolve()
    best, kind = "", ""
    try:
        mounts = Path("/proc/mounts").read_text(encoding="utf-8")
    except OSError:
        return False
    for line in mounts.splitlines():
        _, mount_point, file_system, *_ = line.split(" ")
        mount_point = mount_point.replace("\\040", " ")
        if existing.is_relative_to(mount_point) and len(mount_point) >= len(best):
            best, kind = mount_point, file_system
    return kind in _MEMORY_FILE_SYSTEMS


def default_shard_dir(worker_id: str) -> Path:
    """Return the worker's default shard directory.

    It is under /dev/shm if possible. Otherwise it is under the temporary directory, and a warning
    is logged.
    """
    name = re.sub(r"[^A-Za-z0-9_-]", "_", worker_id)
    if name != worker_id:  # Distinct worker names must map to distinct directories.
        name += "-" + hashlib.sha256(worker_id.encode()).hexdigest()[:8]
    memory = Path("/dev/shm")  # noqa: S108 - where Linux mounts memory for sharing
    if memory.is_dir() and os.access(memory, os.W_OK) and is_memory_fs(memory):
        return memory / f"accel-dask-{os.getuid()}" / name
    plain = Path(tempfile.gettempdir()) / f"accel-dask-{os.getuid()}" / name
    logger.warning(
        "Worker %s stores its shard files in %s because /dev/shm is not a writable memory file "
        "system. Queries might wait for the disk; set [host] shard_dir to avoid this.",
        worker_id,
        plain,
    )
    return plain
