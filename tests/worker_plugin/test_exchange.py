"""Hosts that exchange the rows of a load build the same shards as hosts that read every file."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import duckdb
import pytest
from distributed.core import Server
from load_orders import load_order
from source_loads import dataset, plan

from accel_dask.errors import DiskFull, SnapshotGone, ValidationFailed
from accel_dask.model.cluster import ClusterView, Versioned
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.datasets.load_plan import LoadOrder, Split
from accel_dask.model.ids import EpochNumber, Revision, WorkerId
from accel_dask.model.member import Worker
from accel_dask.model.serving.placement import Placement
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.worker_plugin.copies import exchange, peers
from accel_dask.worker_plugin.loader.main import load_shard, load_split

DEADLINE = 60.0
A, B, C = HOSTS = tuple(map(WorkerId, "abc"))
FILES = 5


class Site:
    """Three hosts, which hold one bucket each of one group of files."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory, self.stack, self.lake = directory, stack, directory / "lake"
        self.lake.mkdir()
        for number in range(FILES):
            duckdb.connect().execute(
                "COPY (SELECT i AS id, CASE WHEN i % 9 > 0 THEN 'v' || i % 101 END AS k FROM "
                f"range({number}000, {number + 1}000) t(i)) TO '{self.lake}/{number}.parquet'"
            )
        self.dataset = replace(dataset(str(self.lake)), distribute_by="k", buckets=3)
        (self.group,) = cut_shards(self.dataset, snapshot := plan(self.dataset))
        names: dict[str, Any] = {"tenant": self.dataset.tenant, "dataset": self.dataset.name}
        self.epoch = Epoch(
            **names,
            number=EpochNumber(1),
            snapshot_id=snapshot.snapshot_id,
            sequence=1,
            state=EpochState.LOADING,
            replicas=1,
            columns=self.group.columns,
            shards=(),
            story=(),
        )
        hosts = tuple((t.shard_id, (h,)) for t, h in zip(self.group.shards, HOSTS, strict=True))
        self.placement = Placement(**names, epoch=EpochNumber(1), hosts=hosts)
        self.exchanges = {
            host: exchange.Exchange(host, directory / host / "exchange", self.view, self.read_peer)
            for host in HOSTS
        }
        self.tamper: Callable[[str, str, bytes], bytes] = lambda host, name, chunk: chunk

    def view(self) -> ClusterView:
        sizes: dict[str, Any] = {"memory_bytes": 1, "cores": 1, "in_memory": True}
        texts: dict[str, Any] = dict.fromkeys(("host", "shard_dir", "enforcement", "version"), "")
        workers = [Worker(worker=host, nanny_address=host, **sizes, **texts) for host in HOSTS]
        first, records = Revision(1), (self.epoch, self.placement, *workers)
        return ClusterView(first, {one.path: Versioned(one, first, first) for one in records})

    def read_peer(self, address: str, name: str, offset: int) -> bytes:
        return self.tamper(address, name, self.exchanges[WorkerId(address)].read(name, offset))

    def order(self, host: WorkerId) -> LoadOrder:
        bucket = HOSTS.index(host)
        order = load_order(self.dataset, self.group.shards[bucket], self.directory / host)
        return replace(order, buckets=(bucket,))

    @contextmanager
    def exchanged(self, host: WorkerId, order: LoadOrder | None = None) -> Iterator[LoadOrder]:
        own = order or self.order(host)

        def divide(split: Split) -> Split:
            return load_split(replace(own, split=split))

        with self.exchanges[host].splits(own, divide, lambda: True) as splits:
            yield replace(own, splits=splits)

    def start(self, *hosts: WorkerId) -> None:
        """Let `hosts` offer their splits until the test ends."""
        for host in hosts:
            self.stack.enter_context(self.exchanged(host))

    def rows(self, order: LoadOrder) -> list[Any]:
        file = Path(order.shard_dir) / f"{load_shard(order).shard_id}.duckdb"
        with duckdb.connect(file, read_only=True) as shard:
            return shard.sql("FROM data").fetchall()

    def expected(self, host: WorkerId) -> list[Any]:
        return self.rows(replace(self.order(host), shard_dir=str(self.directory / "alone")))


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(exchange, "MIN_BYTES", 1)
    monkeypatch.setattr(exchange, "_START_SECONDS", 0.0)
    monkeypatch.setattr(peers, "_CHUNK_BYTES", 3000)
    with ExitStack() as stack:
        yield Site(tmp_path, stack)
    assert not list(tmp_path.glob("*/exchange/*"))


def test_each_file_is_read_once(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "_START_SECONDS", DEADLINE)
    expected = [site.expected(host) for host in HOSTS]
    with ThreadPoolExecutor(len(HOSTS)) as pool:
        orders = list(pool.map(site.stack.enter_context, map(site.exchanged, HOSTS)))
    for file in site.lake.iterdir():
        file.unlink()
    assert [site.rows(order) for order in orders] == expected
    assert sum(map(len, expected)) == FILES * 1000
    for one in site.exchanges.values():
        assert one.counts == {"divided": 1, "downloaded": 2, "missed": 0}


def unreachable(_: bytes) -> bytes:
    raise ConnectionRefusedError


@pytest.mark.parametrize("failed", [A, C])
@pytest.mark.parametrize(
    "respond",
    [unreachable, lambda _: b"", lambda chunk: chunk[:-1] if len(chunk) < 3000 else chunk],
    ids=["unreachable", "absent", "truncated"],
)
@pytest.mark.parametrize("is_file", [False, True])
def test_split_of_a_failing_peer_is_read_from_the_source(
    site: Site, failed: WorkerId, respond: Callable[[bytes], bytes], is_file: bool
) -> None:
    site.start(A, C)
    site.tamper = lambda host, name, chunk: (
        respond(chunk) if host == failed and ("/" in name) == is_file else chunk
    )
    with site.exchanged(B) as order:
        assert site.rows(order) == site.expected(B)
    assert site.exchanges[B].counts == {"divided": 1, "downloaded": 1, "missed": 1}


def test_rows_that_change_in_transit_are_read_from_the_source(site: Site) -> None:
    site.start(A, C)
    site.tamper = lambda host, name, chunk: chunk.replace(b"v1", b"w1")
    with site.exchanged(B) as order, pytest.raises(ValidationFailed, match="rows differ"):
        load_shard(order)
    own = site.order(B)
    rows = site.exchanges[B].build(
        own, lambda split: load_split(replace(own, split=split)), site.rows, lambda: True
    )
    assert rows == site.expected(B)


def test_load_stops_waiting_for_a_slow_peer(site: Site) -> None:
    site.tamper = lambda *_: exchange._IN_PROGRESS
    with site.exchanged(B):
        assert site.exchanges[B].counts == {"divided": 1, "downloaded": 0, "missed": 2}


def test_host_with_little_space_divides_only_its_own_buckets(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.start(A, C)
    monkeypatch.setattr(exchange, "_SPACE_PER_BYTE", 2**50)
    with site.exchanged(B) as order:
        assert site.rows(order) == site.expected(B)
    assert site.exchanges[B].counts == {"divided": 0, "downloaded": 2, "missed": 1}


def test_nanny_without_the_handler_counts_as_unreachable() -> None:
    async def read() -> None:
        async with Server({}) as server:
            await server.listen("tcp://127.0.0.1:0")
            reader = peers.dask_reader(SimpleNamespace(connection_args={}))
            await asyncio.to_thread(reader, server.address, "name", 0)

    with pytest.raises(ConnectionError, match="still starting"):
        asyncio.run(read())


@pytest.mark.parametrize("other", [{"tenant": "globex"}, {"dataset": "other"}])
def test_another_dataset_with_the_same_files_gets_no_rows(site: Site, other: Any) -> None:
    site.start(A, C)
    site.epoch, site.placement = replace(site.epoch, **other), replace(site.placement, **other)
    with site.exchanged(B, replace(site.order(B), **other)):
        assert site.exchanges[B].counts == {"divided": 1, "downloaded": 0, "missed": 2}


def test_second_load_of_a_host_copies_the_split_of_the_first(site: Site) -> None:
    site.start(A, B, C)
    with site.exchanged(A, site.order(C)) as order:
        assert site.rows(order) == site.expected(C)
    assert site.exchanges[A].counts == {"divided": 1, "downloaded": 3, "missed": 2}


@pytest.mark.parametrize("error", [DiskFull("full"), SnapshotGone("gone")])
def test_peers_stop_waiting_for_a_split_that_fails(
    site: Site, error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "_SLOWEST_BYTES_PER_SECOND", 1)
    is_dividing, is_awaited = threading.Event(), threading.Event()

    def fail(_: Split) -> Split:
        is_dividing.set()
        assert is_awaited.wait(DEADLINE)
        raise error

    def load() -> tuple[Split, ...]:
        with site.exchanges[A].splits(site.order(A), fail, lambda: True) as splits:
            return splits

    def observe(host: str, _: str, chunk: bytes) -> bytes:
        if host == A:
            is_awaited.set()
        return chunk if host == A else b""

    site.tamper = observe
    with ThreadPoolExecutor(1) as pool:
        failing = pool.submit(load)
        assert is_dividing.wait(DEADLINE)
        with site.exchanged(B) as order:
            assert site.rows(order) == site.expected(B)
        # A host without room for all buckets of its split may have room for its own buckets.
        assert failing.exception() is (None if isinstance(error, DiskFull) else error)


def test_load_that_is_no_longer_needed_stops_waiting(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "_SLOWEST_BYTES_PER_SECOND", 1)
    asked: list[str] = []
    site.tamper = lambda host, *_: asked.append(host) or exchange._IN_PROGRESS  # type: ignore[func-returns-value]
    with site.exchanges[A].splits(site.order(A), lambda own: own, lambda: len(asked) < 2) as splits:
        assert len(splits) == 1


def test_wrong_statistics_of_a_file_are_found_by_the_host_that_reads_it(site: Site) -> None:
    files = site.group.files
    site.group = replace(site.group, files=(*files[:-1], replace(files[-1], stats=files[-2].stats)))
    site.start(B, C)
    with site.exchanged(A) as order:
        assert [found.column for found in load_shard(order).contradictions] == ["id"]


@pytest.mark.parametrize(
    ("sizes", "ranges"),
    [
        ([1] * 6, [(0, 2), (2, 4), (4, 6)]),
        ([90, 5, 5, 50, 50, 70], [(0, 1), (1, 5), (5, 6)]),
        ([7], [(0, 1)]),
        ([0, 9, 0], [(0, 1), (1, 2), (2, 3)]),
    ],
)
def test_splits_are_balanced_runs_of_files(site: Site, sizes: list[int], ranges: Any) -> None:
    files = tuple(replace(site.group.files[0], size_bytes=size) for size in sizes)
    site.group = replace(site.group, files=files)
    planned = exchange.plan_splits(site.view(), site.order(A))
    assert [(split.start, split.stop) for split in planned.values()] == ranges


def test_repairs_and_hosts_with_all_buckets_exchange_nothing(site: Site) -> None:
    loading, site.epoch = site.epoch, replace(site.epoch, state=EpochState.READY)
    assert not exchange.plan_splits(site.view(), site.order(A))
    everywhere = tuple((shard, HOSTS) for shard, _ in site.placement.hosts)
    site.epoch, site.placement = loading, replace(site.placement, hosts=everywhere)
    assert not exchange.plan_splits(site.view(), site.order(A))
