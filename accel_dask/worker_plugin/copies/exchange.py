"""Lets the hosts that load one group of files into buckets read each file only once.

The files are cut into one split per host. Each host divides the rows of its split into all buckets,
and downloads the rows of its own buckets from the splits of the other hosts. A host waits only for
a peer that is at work on its split, which waits for no other host, so loads cannot deadlock. The
loader reads every split that could not be downloaded from the source, so no load depends on a peer.
"""

from __future__ import annotations

import logging
import os
import secrets
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Final

from accel_dask.errors import DiskFull, MalformedData, ValidationFailed
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode, digest, encode
from accel_dask.model.datasets.distribution import bucket_shard_id
from accel_dask.model.datasets.epoch import OPEN_STATES
from accel_dask.model.datasets.load_plan import LoadOrder, Split
from accel_dask.model.ids import DatasetId, WorkerId
from accel_dask.object_stores.sinks import Chunk
from accel_dask.system.ownership import make_own_directory
from accel_dask.worker_plugin.copies.peers import ReadPeer, read_chunk, remote_chunks

logger = logging.getLogger(__name__)

MIN_BYTES: Final = 32 * 1024 * 1024
"""Smaller source files are read by every host, which is faster than starting another loader."""
_START_SECONDS: Final = 2.0
"""How long after its own start a load expects that the peers have started theirs."""
_SLOWEST_BYTES_PER_SECOND: Final = 1024 * 1024
"""A load stops waiting for a peer that divides its source files more slowly than this."""
_SPACE_PER_BYTE: Final = 10
"""A host divides its split only if the spill directory has this multiple of its size free."""
_POLL_SECONDS: Final = 0.1
_IN_PROGRESS: Final = b"in progress"


def plan_splits(view: ClusterView, order: LoadOrder) -> dict[WorkerId, Split]:
    """Return the split of each host, or nothing if the load gains nothing from an exchange."""
    task, key = order.task, DatasetId(order.tenant, order.dataset)
    epoch, placement = view.epoch(key, order.epoch), view.placement(key, order.epoch)
    if epoch is None or placement is None or epoch.state not in OPEN_STATES or task.made_of:
        return {}  # The other hosts do not read the source.
    owners = [set(placement.workers_of(bucket_shard_id(task.shard_id, b))) for b in task.buckets]
    sizes = [file.size_bytes for file in task.files]
    if (total := sum(sizes)) < MIN_BYTES or all(hosts == owners[0] for hosts in owners):
        return {}
    hosts, splits = sorted(set().union(*owners)), dict[WorkerId, Split]()
    for index, (size, end) in enumerate(zip(sizes, accumulate(sizes), strict=True)):
        middle = (end - size / 2) / total
        host = hosts[min(int(middle * len(hosts)), len(hosts) - 1)]
        splits[host] = Split(start=splits[host].start if host in splits else index, stop=index + 1)
    return splits


class Exchange:
    """Offers this host's splits to its peers, and downloads theirs. Thread-safe."""

    def __init__(
        self,
        worker: WorkerId,
        spill_dir: Path,
        view: Callable[[], ClusterView],
        read_peer: ReadPeer | None,
    ) -> None:
        self._worker = worker
        self._spill_dir = spill_dir
        self._view = view
        self._read_peer = read_peer
        self._lock = threading.Lock()
        self._offers: dict[str, Split | None] = {}
        """This host's splits by their IDs. A split is None while it is being divided."""
        self.counts = Counter(divided=0, downloaded=0, missed=0)
        """The number of splits that this host divided, downloaded, or could not download."""

    def read(self, name: str, offset: int) -> bytes:
        """Return the record of a split, or a chunk of the file `<split>/<bucket>`.

        The result is empty if the host does not offer the split.
        """
        split_id, _, bucket = name.partition("/")
        split = self._offers.get(split_id)
        if split is None:
            return _IN_PROGRESS if split_id in self._offers and not bucket else b""
        return read_chunk(split.file(int(bucket)), offset) if bucket else encode(split)

    def build[T](
        self,
        order: LoadOrder,
        divide: Callable[[Split], Split],
        build: Callable[[LoadOrder], T],
        is_wanted: Callable[[], bool],
    ) -> T:
        """Call `build` with an order that lists the exchanged `splits`, and return its result.

        If the rows do not match their checksums, `build` is called again without them.
        """
        with self.splits(order, divide, is_wanted) as splits:
            try:
                return build(replace(order, splits=splits))
            except ValidationFailed as error:
                if not splits:
                    raise
                # A peer with another release of DuckDB can have computed other checksums.
                logger.warning("Reading all files of %s from the source: %s", order, error)
        return build(order)

    @contextmanager
    def splits(
        self, order: LoadOrder, divide: Callable[[Split], Split], is_wanted: Callable[[], bool]
    ) -> Iterator[tuple[Split, ...]]:
        """Yield the splits that have the rows of `order.buckets` in local files until the exit.

        `divide` runs a loader for this host's own split. Its errors propagate.
        """
        planned, read_peer = plan_splits(self._view(), order), self._read_peer
        if not planned or read_peer is None:
            yield ()
            return
        found, expected_by = [], time.monotonic() + _START_SECONDS
        # The name lets `clean_spill` remove the directory after a crash.
        root = self._spill_dir / f"{secrets.token_hex(16)}.{os.getpid()}.spill"
        with ExitStack() as offers:
            offers.callback(shutil.rmtree, root, ignore_errors=True)
            # Each host starts with its own split, and then asks the hosts that follow it.
            for host in sorted(planned, key=lambda host: (host < self._worker, host)):
                split = replace(planned[host], directory=str(root / str(planned[host].start)))
                split_id = _split_id(order, split)
                size = sum(file.size_bytes for file in order.task.files[split.start : split.stop])
                try:
                    make_own_directory(Path(split.directory))
                    if host == self._worker and self._claim(split_id):
                        own = partial(_divide_if_room, divide, split, size)
                        found.append(self._offer(split_id, own, offers))
                    else:
                        peer = _Peer(partial(read_peer, self._address(host)), is_wanted)
                        offered = peer.wait_for(split_id, expected_by, size)
                        found.append(peer.download(split_id, offered, split, order.buckets))
                        self.counts["downloaded"] += 1
                except (OSError, MalformedData, DiskFull) as error:
                    logger.info("Reading the split of %s for %s: %s", host, order, error)
                    shutil.rmtree(split.directory, ignore_errors=True)
                    self.counts["missed"] += 1
            yield tuple(found)

    def _claim(self, split_id: str) -> bool:
        """Announce a split. Return False if another load of this host has announced it."""
        with self._lock:
            is_new = split_id not in self._offers
            self._offers.setdefault(split_id, None)
        return is_new

    def _offer(self, split_id: str, divide: Callable[[], Split], offers: ExitStack) -> Split:
        """Divide a claimed split, and offer it until `offers` is closed."""
        with ExitStack() as claimed:
            claimed.callback(self._offers.pop, split_id)
            split = self._offers[split_id] = divide()
            offers.push(claimed.pop_all())
        self.counts["divided"] += 1
        return split

    def _address(self, host: WorkerId) -> str:
        member = self._view().workers.get(host)
        if member is None:
            raise ConnectionError("The host has left the cluster.")
        return member.record.nanny_address


def _divide_if_room(divide: Callable[[Split], Split], split: Split, source_bytes: int) -> Split:
    # Filling the disk would also fail the host's other loads.
    if shutil.disk_usage(split.directory).free < _SPACE_PER_BYTE * source_bytes:
        raise DiskFull("The spill directory might not have room for the rows of all buckets.")
    # The loader handles untrusted input, so it does not choose which files the peers can read.
    return replace(divide(split), directory=split.directory)


def _split_id(order: LoadOrder, split: Split) -> str:
    # Datasets with the same files have the same shard IDs, but may not have the same access.
    group = bucket_shard_id(order.task.shard_id, 0)
    return digest((order.tenant, order.dataset, order.epoch, group, split.start, split.stop))


@dataclass(frozen=True, slots=True)
class _Peer:
    """Another host, as one load sees it. The methods raise OSError if the host fails."""

    read: Callable[[str, int], Chunk]
    is_wanted: Callable[[], bool]

    def wait_for(self, split_id: str, expected_by: float, source_bytes: int) -> Split:
        """Return the host's record of a split, which it should have started by `expected_by`."""
        deadline = expected_by + source_bytes / _SLOWEST_BYTES_PER_SECOND
        while (offered := bytes(self._read(split_id, 0))) in {b"", _IN_PROGRESS}:
            if time.monotonic() > (deadline if offered else expected_by):
                raise TimeoutError("The host is too slow, or is not loading the same files.")
            time.sleep(_POLL_SECONDS)
        return decode(offered, Split)

    def download(self, split_id: str, offered: Split, own: Split, buckets: Sequence[int]) -> Split:
        """Copy the `buckets` of a split to `own.directory`, and return the local copy."""
        split = replace(offered, directory=own.directory)
        for bucket in buckets:
            size = split.buckets[bucket].file_bytes
            with split.file(bucket).open("wb") as file:
                file.writelines(remote_chunks(partial(self._read, f"{split_id}/{bucket}"), size))
                if file.tell() != size:
                    raise ConnectionError("The host no longer has the rows.")
        return split

    def _read(self, name: str, offset: int) -> Chunk:
        if not self.is_wanted():
            raise InterruptedError("The shard is no longer needed.")
        return self.read(name, offset)
