"""Copies between hosts' shard directories, a real shard store and peers."""

from __future__ import annotations

import os
import shutil
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from blake3 import blake3
from object_store import ObjectStore
from waiting import wait_until

from accel_dask.errors import NoUsableCopy, ShardDamaged, ShardStoreUnavailable
from accel_dask.model.cluster import ClusterView, Record, Versioned
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.load_plan import SHARD_FORMAT, ShardManifest
from accel_dask.model.ids import DatasetId, EpochNumber, Revision, ShardId, TenantId, WorkerId
from accel_dask.model.member import ClusterMeta, Worker
from accel_dask.model.serving.placement import Placement, Serving
from accel_dask.model.serving.replica import Replica, ReplicaState
from accel_dask.model.tenant import MIB, Quota, Tenant
from accel_dask.object_stores import sinks
from accel_dask.shard_store import signing
from accel_dask.shard_store.store import ShardStore
from accel_dask.system.retry import Backoff
from accel_dask.worker_plugin.copies import downloads, peers, uploads
from accel_dask.worker_plugin.copies.choices import DatasetFile
from accel_dask.worker_plugin.known_files import ShardFiles
from accel_dask.worker_plugin.loader.shard_dir import ShardDir

KEY = b"k" * 32
OURS, THEIRS = DatasetId(TenantId("acme"), "orders"), DatasetId(TenantId("rival"), "orders")
SHARD, OTHER_SHARD = ShardId("a" * 32), ShardId("b" * 32)
FILE = DatasetFile(OURS, SHARD)
CONTENT = os.urandom(200_000)


def manifest_of(content: bytes, shard_id: ShardId = SHARD) -> ShardManifest:
    return ShardManifest(
        format_version=SHARD_FORMAT,
        shard_id=shard_id,
        rows=4,
        file_bytes=len(content),
        file_digest=blake3(content).hexdigest(),
        row_checksum="1",
        columns=(),
        stats=(),
        load_ms=1,
        peak_memory_bytes=1,
    )


def stored(store: ShardStore, dataset: DatasetId = OURS) -> bytes | None:
    """Return the content of an intact copy of `SHARD`, or None."""
    try:
        copy = store.get(dataset, SHARD, KEY)
        return b"".join(copy.chunks) if copy else None
    except ShardDamaged:
        return None


class Host:
    def __init__(self, site: Site, name: str, store: ShardStore | None) -> None:
        self.site, self.name = site, WorkerId(name)
        self.files = ShardFiles(ShardDir(site.directory / name))
        self.files.shard_dir.create()
        self.file = self.files.shard_dir.shard_file(SHARD)
        self.uploads = uploads.Uploads(
            store, self.name, self.files, site.view, lambda: site.is_fresh, lambda: None
        )
        self.downloads = downloads.Downloads(
            self.name, self.files.shard_dir, site.view, self.uploads, site.read_peer
        )

    def build(self, content: bytes = CONTENT) -> None:
        (temporary := self.site.directory / "built.tmp").write_bytes(content)
        self.files.loaded(self.files.shard_dir.publish(temporary, manifest_of(content)))
        self.site.put(
            Replica(
                worker=self.name,
                shard_id=SHARD,
                worker_incarnation=Revision(1),
                state=ReplicaState.READY,
            )
        )
        self.follow()

    def follow(self) -> frozenset[ShardId]:
        return self.uploads.follow(self.site.view(), {SHARD})

    def why_not_fetched(self, file: DatasetFile = FILE, max_bytes: int = MIB) -> str:
        with pytest.raises(NoUsableCopy) as raised:
            self.downloads.fetch(file, max_bytes)
        assert not list(self.files.shard_dir.path.iterdir())
        return str(raised.value)


class Site:
    """A cluster's records, its store and its hosts."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.root = directory, directory / "store"
        self.store = ShardStore(str(self.root))
        self.copy = self.root / "acme" / "orders" / f"{SHARD}.shard"
        self.records: dict[tuple[str, ...], Record] = {}
        self.hosts: dict[str, Host] = {}
        self.is_fresh = True
        self.put(
            ClusterMeta(
                cluster_id="c", format_version=1, incarnation=1, ticket_key="", shard_key=KEY.hex()
            )
        )
        for tenant, name in (OURS, THEIRS):
            self.put(Tenant(tenant=tenant, quota=Quota()))
            self.put(Dataset(tenant=tenant, name=name, source=SourceSpec(connector="parquet")))

    def put(self, record: Record) -> None:
        self.records = self.records | {record.path: record}

    def delete(self, kind: str) -> None:
        self.records = {path: one for path, one in self.records.items() if path[0] != kind}

    def view(self) -> ClusterView:
        first = Revision(1)
        return ClusterView(first, {p: Versioned(r, first, first) for p, r in self.records.items()})

    def place(self, dataset: DatasetId, *hosts: str) -> None:
        placed = ((SHARD, tuple(map(WorkerId, hosts))),)
        self.put(
            Placement(
                tenant=dataset.tenant, dataset=dataset.name, epoch=EpochNumber(1), hosts=placed
            )
        )

    def host(self, name: str, *, has_store: bool = True, is_started: bool = True) -> Host:
        host = self.hosts[name] = Host(self, name, self.store if has_store else None)
        self.put(
            Worker(
                worker=host.name,
                host="",
                memory_bytes=1,
                cores=1,
                shard_dir="",
                in_memory=True,
                enforcement="",
                version="0",
                nanny_address=name,
            )
        )
        if is_started:
            host.uploads.start()
        return host

    def read_peer(self, address: str, name: str, offset: int) -> bytes:
        return peers.read_shard(self.hosts[address].files, ShardId(name), offset)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr(uploads, "_AUDIT_SECONDS", 0.05)
    monkeypatch.setattr(uploads, "_FOLLOWER_SECONDS", 0.05)
    monkeypatch.setattr(uploads, "_BACKOFF", Backoff(0.02, 0.02))
    monkeypatch.setattr(peers, "_CHUNK_BYTES", 70_000)
    site = Site(tmp_path)
    site.place(OURS, "a", "b")
    yield site
    for host in site.hosts.values():
        host.uploads.close()


def flip(at: int) -> Callable[[Site], object]:
    def attack(site: Site) -> None:
        content = bytearray(site.copy.read_bytes())
        content[at] ^= 1
        site.copy.write_bytes(content)

    return attack


def substitute(
    dataset: DatasetId = OURS, shard_id: ShardId = SHARD, key: bytes = KEY
) -> Callable[[Site], object]:
    """Return an attack that replaces the copy with one that is consistent in itself."""
    content = CONTENT[::-1]
    return lambda site: site.copy.write_bytes(
        b"".join(signing.signed_copy(dataset, manifest_of(content, shard_id), [content], key))
    )


def with_other(name: str, value: object) -> Callable[[Site], object]:
    def attack(site: Site) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(signing, name, value)
            forged = b"".join(signing.signed_copy(OURS, manifest_of(b"x"), [b"x"], KEY))
        site.copy.write_bytes(forged)

    return attack


ATTACKS: dict[str, Callable[[Site], object]] = {
    "emptied store": lambda site: shutil.rmtree(site.root),
    "empty file": lambda site: site.copy.write_bytes(b""),
    "truncated": lambda site: os.truncate(site.copy, 100_000),
    "without tag": lambda site: os.truncate(site.copy, site.copy.stat().st_size - 16),
    "extended": lambda site: os.truncate(site.copy, 300_000),
    "altered length": flip(0),
    "altered manifest": flip(80),
    "altered rows": flip(100_000),
    "forged": substitute(key=b"x" * 32),
    "other tenant": substitute(dataset=THEIRS),
    "other shard": substitute(shard_id=OTHER_SHARD),
}
VERSIONS = {
    "other format": with_other("SHARD_FORMAT", SHARD_FORMAT + 1),
    "other DuckDB": with_other("_duckdb_release", lambda: "0.1"),
}


@pytest.mark.parametrize("name", ATTACKS | VERSIONS)
def test_bad_copy_is_ignored_and_replaced(site: Site, name: str) -> None:
    site.store.put(OURS, manifest_of(CONTENT), [CONTENT], KEY)
    (ATTACKS | VERSIONS)[name](site)
    host = site.host("a")
    assert downloads.STORE in host.why_not_fetched()
    assert not host.uploads.problem
    host.build()
    wait_until(lambda: stored(site.store) == CONTENT)


@pytest.mark.parametrize("name", ATTACKS)
def test_copy_is_repaired_before_it_is_needed(site: Site, name: str) -> None:
    host = site.host("a")
    host.build()
    wait_until(lambda: host.uploads._entries[FILE].seen)
    site.is_fresh = False
    ATTACKS[name](site)
    wait_until(lambda: not host.uploads.is_stored(FILE))
    assert stored(site.store) is None, "a host that is cut off from the metastore writes nothing"
    site.is_fresh = True
    wait_until(lambda: stored(site.store) == CONTENT)


def test_each_dataset_has_its_own_private_copy(site: Site) -> None:
    site.place(THEIRS, "a")
    site.host("a").build()
    wait_until(lambda: stored(site.store, OURS) == stored(site.store, THEIRS) == CONTENT)
    assert site.copy.stat().st_mode & 0o077 == site.root.stat().st_mode & 0o077 == 0
    other = site.host("b")
    assert other.downloads.fetch(FILE, MIB).origin == downloads.STORE
    assert other.files.shard_dir.verify(SHARD)
    assert other.file.read_bytes() == CONTENT


def test_copy_above_the_quota_is_not_loaded(site: Site) -> None:
    site.store.put(OURS, manifest_of(CONTENT), [CONTENT], KEY)
    host = site.host("a")
    assert "199,999" in host.why_not_fetched(max_bytes=len(CONTENT) - 1)
    assert not host.uploads.problem


def test_full_store_is_reported_and_stays_readable(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = site.host("a")
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=MIB))
        host.build()
        wait_until(lambda: str(site.root) in host.uploads.problem)
        assert host.uploads.is_readable
        assert host.uploads.pending == 1
    wait_until(lambda: stored(site.store) == CONTENT and not host.uploads.problem)


def test_unusable_store_is_filled_when_it_returns(site: Site) -> None:
    site.root.touch()
    host = site.host("a")
    host.build()
    wait_until(lambda: not host.uploads.is_readable)
    site.root.unlink()
    wait_until(lambda: stored(site.store) == CONTENT and not host.uploads.problem)


def test_hanging_store_delays_only_one_load(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    responds, reads = threading.Event(), list[object]()
    monkeypatch.setattr(downloads, "_STALL_SECONDS", 0.05)
    monkeypatch.setattr(site.store, "get", lambda *key: reads.append(key) or responds.wait())
    monkeypatch.setattr(site.store, "list", lambda _: [] if responds.wait() else None)
    host = site.host("b")
    assert "0.05 s" in host.why_not_fetched()
    monkeypatch.setattr(downloads, "_STALL_SECONDS", 60)
    site.host("a", has_store=False).build()
    assert host.downloads.fetch(FILE, MIB).origin == "host a"
    assert len(reads) == 1
    assert host.uploads.problem
    responds.set()
    wait_until(lambda: host.uploads.is_readable)


def test_file_that_was_damaged_in_memory_is_not_spread(site: Site) -> None:
    host = site.host("a", is_started=False)
    host.build()
    host.file.write_bytes(CONTENT[::-1])
    assert "digest" in site.host("b").why_not_fetched()
    host.uploads.start()
    wait_until(lambda: host.files.manifest(SHARD) is None)
    assert not site.store.list()
    assert not host.uploads.problem


def test_peer_gives_a_file_only_to_a_dataset_that_can_read_its_rows(site: Site) -> None:
    site.host("a", has_store=False).build()
    site.store.put(OURS, manifest_of(CONTENT), [CONTENT], KEY)
    site.place(THEIRS, "b")
    host, theirs = site.host("b"), DatasetFile(THEIRS, SHARD)
    host.why_not_fetched(theirs)
    site.put(Serving(tenant=THEIRS.tenant, dataset=THEIRS.name, epoch=EpochNumber(1), since_ns=0))
    assert host.downloads.fetch(theirs, MIB).origin == "host a"
    assert host.file.read_bytes() == CONTENT


def test_file_of_a_replaced_epoch_stays_until_it_is_copied(site: Site) -> None:
    host = site.host("a", is_started=False)
    host.build()
    site.delete(Placement.KIND)
    assert host.follow() == {SHARD}
    host.uploads.start()
    wait_until(lambda: not host.follow())
    assert stored(site.store) == CONTENT


def test_dataset_that_is_deleted_during_an_upload_leaves_no_copy(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    put, done = site.store.put, threading.Event()

    def delete_and_put(*arguments: object) -> None:
        site.delete(Dataset.KIND)
        put(*arguments)  # type: ignore[arg-type]
        done.set()

    monkeypatch.setattr(site.store, "put", delete_and_put)
    site.host("a").build()
    wait_until(lambda: done.is_set() and not site.store.list())


@pytest.mark.slow
def test_object_store_keeps_small_and_large_copies(
    object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in object_store.environment.items():
        monkeypatch.setenv(name, value)
    store = ShardStore("s3://lake/shard-copies/")
    assert stored(store) is None
    assert not store.list()
    for content in (CONTENT, os.urandom(2 * sinks._REQUEST_BYTES + 1)):
        parts = (content[at : at + MIB] for at in range(0, len(content), MIB))
        store.put(OURS, manifest_of(content), parts, KEY)
        assert stored(store) == content
    store.put(OURS._replace(name="orders_2"), manifest_of(b"x"), [b"x"], KEY)
    (copy,) = store.list(OURS)
    assert copy.size_bytes == signing.copy_bytes(manifest_of(content))
    store.delete([copy])
    assert [one.dataset.name for one in store.list()] == ["orders_2"]


def test_store_can_be_the_top_directory_of_a_volume(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.store.put(OURS, manifest_of(CONTENT), [CONTENT], KEY)
    (site.root / "lost+found").mkdir()
    scandir = os.scandir

    def as_ordinary_user(path: str) -> object:
        if Path(path).name == "lost+found":
            raise PermissionError(13, "Permission denied", path)
        return scandir(path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", as_ordinary_user)
        assert [copy.dataset for copy in site.store.list()] == [OURS]


def test_failed_write_leaves_no_directory_with_the_name_of_the_dataset(site: Site) -> None:
    def content() -> Iterator[bytes]:
        yield CONTENT
        raise OSError("No space left on device")

    with pytest.raises(ShardStoreUnavailable):
        site.store.put(OURS, manifest_of(CONTENT), content(), KEY)
    assert not list(site.root.iterdir())
