"""Leadership, mirrors and listings on an etcd that compacts its history."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
from store_support import FaultyProxy, etcd_members, eventually, fresh_settings, put, wait_compacted

from accel_dask.errors import CommitConflict, StoreUnavailable
from accel_dask.metastore import mirror as mirror_module
from accel_dask.metastore.base import Listing, PutOp, StateStore, Transaction
from accel_dask.metastore.blobs import delete_blob, list_blobs, put_blob
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.etcd.store import EtcdStore
from accel_dask.metastore.etcd.watch import EtcdWatch
from accel_dask.metastore.leadership import Campaign
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.records import ensure_meta, put_record
from accel_dask.model.ids import TenantId
from accel_dask.model.member import Leader
from accel_dask.model.tenant import Tenant

pytestmark = pytest.mark.contract


class ObservedStore(EtcdStore):
    """Records its watches, and fails the next `failing_reads` listings."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.watches: list[EtcdWatch] = []
        self.failing_reads = 0

    def watch(self, prefix: str, from_revision: int) -> EtcdWatch:
        self.watches.append(super().watch(prefix, from_revision))
        return self.watches[-1]

    def read(self, prefix: str = "", *, keys_only: bool = False) -> Listing:
        if self.failing_reads:
            self.failing_reads -= 1
            raise StoreUnavailable("injected outage")
        return super().read(prefix, keys_only=keys_only)


@pytest.fixture(scope="module")
def etcd() -> Iterator[EmbeddedEtcd]:
    with etcd_members() as running:
        yield running


@pytest.fixture
def store(etcd: EmbeddedEtcd) -> Iterator[ObservedStore]:
    with ObservedStore(fresh_settings(*etcd.endpoints)) as opened:
        ensure_meta(opened)
        yield opened


def campaign(store: StateStore) -> Campaign:
    return Campaign(store, lambda: Leader(master="m", address="", elected_at_ns=0), 30.0)


def compact_now(store: StateStore) -> None:
    put(store, "noise")
    store.compact(put(store, "noise"))


def test_etcd_of_tests_compacts_to_the_current_revision_repeatedly(store: StateStore) -> None:
    for _ in range(2):
        wait_compacted(store)


@pytest.mark.parametrize("failing_reads", [0, 1])
def test_leader_and_standby_survive_a_broken_watch_after_compaction(
    etcd: EmbeddedEtcd, failing_reads: int
) -> None:
    settings = fresh_settings(*etcd.endpoints)
    with (
        FaultyProxy(etcd.endpoints[0]) as proxy,
        EtcdStore(settings) as direct,
        ObservedStore(replace(settings, endpoints=(proxy.address,))) as leading,
        ObservedStore(replace(settings, endpoints=(proxy.address,))) as waiting,
        campaign(leading) as leader,
    ):
        ensure_meta(direct)
        eventually(lambda: bool(leading.watches))
        token = leader.token()
        with campaign(waiting) as standby:
            eventually(lambda: bool(waiting.watches))
            compact_now(direct)
            leading.failing_reads = failing_reads
            proxy.cut()
            for store in (leading, waiting):
                eventually(lambda: len(store.watches) > 1)  # noqa: B023 - evaluated at once
                # Only a watch that was accepted is still in contact after an idle second.
                watch = store.watches[-1]
                opened = watch.last_contact()
                eventually(lambda: watch.last_contact() > opened + 0.5)  # noqa: B023 - as above
            assert token is not None
            assert leader.token() == token
            assert standby.token() is None
            leader.close()
            eventually(lambda: standby.token() is not None)


def test_listing_finishes_although_etcd_compacts_after_every_page(
    store: EtcdStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = [f"k/{number:05d}" for number in range(5500)]
    for first in range(0, len(keys), 500):
        store.commit(Transaction(ops=tuple(PutOp(key, b"") for key in keys[first : first + 500])))
    read, requests = store._channel.read, []

    def read_and_compact(method: str, request: Any) -> Any:
        requests.append(request)
        assert len(requests) < 10, "the listing starts over without end"
        response = read(method, request)
        compact_now(store)
        return response

    monkeypatch.setattr(store._channel, "read", read_and_compact)
    assert [item.key for item in store.read("k/").items] == keys


def test_mirror_lists_once_although_etcd_compacts_while_it_decodes(
    store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded = threading.Event()

    def compact_meanwhile() -> None:
        if store.watches and not decoded.is_set():
            put_record(store, Tenant(tenant=TenantId("during")))
            eventually(lambda: not store.watches[0]._batches.empty())
        compact_now(store)
        decoded.set()

    monkeypatch.setattr(mirror_module, "trim_heap", compact_meanwhile)
    with Mirror(store) as mirror:
        assert decoded.wait(20)
        revision = put_record(store, Tenant(tenant=TenantId("after")))
        mirror.wait_for(lambda view: view.revision >= revision, 10)
    assert len(store.watches) == 1


def test_blobs_cannot_be_written_or_deleted_after_the_term(store: StateStore) -> None:
    with campaign(store) as leader:
        eventually(lambda: leader.token() is not None)
        token = leader.token()
        digest = put_blob(store, b"in time", token)
    with pytest.raises(CommitConflict):
        put_blob(store, b"too late", token)
    with pytest.raises(CommitConflict):
        delete_blob(store, digest, token)
    assert list_blobs(store) == (digest,)
