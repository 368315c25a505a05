"""A host releases the files of idle tenants to a real shard store, and restores them."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from blake3 import blake3
from simulated_world import World, make_dataset
from waiting import wait_until

from accel_dask.errors import NoUsableCopy, ResourceExhausted
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.load_plan import SHARD_FORMAT, ShardManifest
from accel_dask.model.ids import EpochNumber, ShardId, TenantId, WorkerId
from accel_dask.model.serving.placement import Placement
from accel_dask.model.tenant import Quota, Tenant
from accel_dask.shard_store.store import ShardStore
from accel_dask.worker_plugin.agent import releases
from accel_dask.worker_plugin.copies.downloads import Downloads
from accel_dask.worker_plugin.copies.uploads import Uploads
from accel_dask.worker_plugin.known_files import ShardFiles
from accel_dask.worker_plugin.loader.shard_dir import ShardDir

HOST = WorkerId("host-1")
FILE_BYTES, EXECUTOR_BYTES = 1000, 10_000


def shard_of(name: str) -> ShardId:
    return ShardId(name * 32)


class Host:
    """A host with room for one executor and three files. The tenants `a` to `c` each have one."""

    def __init__(self, directory: Path) -> None:
        self.world = World(check_each=False).begin(memory_bytes=EXECUTOR_BYTES + 3 * FILE_BYTES)
        assert self.view.meta is not None
        self.world.write(replace(self.view.meta, shard_key="00" * 32))
        self.store = directory / "store"
        self.files = ShardFiles(ShardDir(directory / "shards"))
        self.files.shard_dir.create()
        self.running: dict[TenantId, int] = {}
        self.used_at: dict[TenantId, float] = {}
        self.can_suspend = True
        self.uploads = Uploads(
            ShardStore(str(self.store)),
            HOST,
            self.files,
            lambda: self.view,
            lambda: True,
            lambda: None,
        )
        downloads = Downloads(HOST, self.files.shard_dir, lambda: self.view, self.uploads, None)
        record = replace(self.view.workers[HOST].record, has_shard_store=True)
        self.releases = releases.Releases(record, self, self.files, self.uploads, downloads)
        self.uploads.start()
        for name in "abc":
            self.load(name)

    @property
    def view(self) -> ClusterView:
        return self.world.view

    def running_bytes(self) -> dict[TenantId, int]:
        return self.running

    def last_uses(self) -> dict[TenantId, float]:
        return self.used_at

    def suspend(self, tenant: TenantId) -> None:
        if self.can_suspend:
            self.running.pop(tenant, None)

    def place(self, name: str, shard_id: ShardId, **quota: int) -> None:
        tenant, hosts = TenantId(name), ((shard_id, (HOST,)),)
        self.world.write(
            Tenant(
                tenant=tenant, quota=Quota(**{"executor_memory_bytes": EXECUTOR_BYTES, **quota})
            ),
            make_dataset(name),
            Placement(tenant=tenant, dataset="flights", epoch=EpochNumber(1), hosts=hosts),
        )
        self.used_at[tenant] = time.monotonic()

    def load(self, name: str) -> None:
        shard_id, content = shard_of(name), name.encode() * FILE_BYTES
        self.place(name, shard_id)
        manifest = ShardManifest(
            format_version=SHARD_FORMAT,
            shard_id=shard_id,
            rows=1,
            file_bytes=FILE_BYTES,
            file_digest=blake3(content).hexdigest(),
            row_checksum="1",
            columns=(),
            stats=(),
            load_ms=1,
            peak_memory_bytes=1,
        )
        with self.releases.using(TenantId(name), (), FILE_BYTES):
            (temporary := self.files.shard_dir.path / "new.tmp").write_bytes(content)
            self.files.loaded(self.files.shard_dir.publish(temporary, manifest))
        self.wait_stored()

    def wait_stored(self) -> None:
        self.uploads.follow(self.view, set(self.files.shard_dir.list_ids()))
        wait_until(lambda: all(entry.seen for entry in self.uploads._entries.values()))

    def released(self) -> str:
        return "".join(name for name in "abcde" if self.files.stored_for(shard_of(name)))

    def read(self, name: str) -> bytes | NoUsableCopy:
        with self.releases.using(TenantId(name), [shard_of(name)]) as lost:
            self.used_at[TenantId(name)] = time.monotonic()
            return lost or self.files.shard_dir.shard_file(shard_of(name)).read_bytes()


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    host = Host(tmp_path)
    yield host
    host.uploads.close()


def test_least_recently_used_file_is_released_and_restored(host: Host) -> None:
    host.read("a")
    assert host.released() == ""
    host.load("d")
    assert host.released() == "b"
    assert shard_of("b") not in host.files.shard_dir.list_ids()
    assert shard_of("b") in dict(host.files.scan().files)
    assert host.read("b") == b"b" * FILE_BYTES
    assert host.released() == "c"


def test_files_in_use_or_shared_with_a_pinned_tenant_stay(host: Host) -> None:
    host.place("pinned", shard_of("a"), suspend_after_ms=0, executor_memory_bytes=0)
    host.used_at[TenantId("pinned")] = 0.0
    host.running[TenantId("b")] = EXECUTOR_BYTES
    host.wait_stored()
    host.load("d")
    assert host.released() == "c"
    with host.releases.using(TenantId("d"), [shard_of("d")]):
        host.load("e")
    assert (host.released(), host.running) == ("bc", {})


def test_load_fails_if_busy_tenants_keep_their_files(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(releases, "_WAIT_SECONDS", 0.1)
    host.running, host.can_suspend = dict.fromkeys(host.used_at, EXECUTOR_BYTES), False
    with pytest.raises(ResourceExhausted, match=r"host-1.*tenant d"):
        host.load("d")
    assert host.released() == ""


def test_file_is_stored_again_before_it_is_released(host: Host) -> None:
    shutil.rmtree(host.store)
    with host.releases.using(TenantId("d"), (), FILE_BYTES):
        (name,) = host.released()
    assert host.read(name) == name.encode() * FILE_BYTES


def test_file_with_a_damaged_copy_counts_as_missing(host: Host) -> None:
    host.load("d")
    (copy,) = host.store.rglob(f"{shard_of('a')}*")
    copy.write_bytes(copy.read_bytes().replace(b"a" * 100, b"x" * 100))
    assert isinstance(host.read("a"), NoUsableCopy)
    assert shard_of("a") not in dict(host.files.scan().files)
    assert isinstance(host.files.failure(shard_of("a")), NoUsableCopy)


def test_files_of_long_idle_tenants_make_room_for_another_executor(host: Host) -> None:
    for name in "abc":
        host.place(name, shard_of(name), executor_memory_bytes=FILE_BYTES)
    host.releases._host = replace(host.releases._host, memory_bytes=4 * FILE_BYTES)
    host.read("c")
    assert host.released() == ""
    host.used_at[TenantId("b")] -= Quota().suspend_after_ms / 1000
    host.read("c")
    assert host.released() == "b"
