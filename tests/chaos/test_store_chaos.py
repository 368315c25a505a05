"""Kill and freeze three real etcd members while a writer, a watcher and leases are active."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterator

import pytest
from store_support import etcd_members, events_until, eventually, fresh_settings, put, revision_of

from accel_dask.errors import CommitConflict, OutcomeUnknown, StoreUnavailable
from accel_dask.metastore.base import Event, ModRevisionIs, PutEvent, PutOp, Transaction
from accel_dask.metastore.etcd.binary import Version
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.etcd.store import EtcdStore
from accel_dask.metastore.leadership import Campaign
from accel_dask.metastore.mirror import Mirror
from accel_dask.metastore.records import commit_records, ensure_meta, put_record, read_view
from accel_dask.model.commit import Commit, Put, fence_by
from accel_dask.model.ids import EpochNumber, TenantId
from accel_dask.model.member import FencingToken, Leader
from accel_dask.model.serving.placement import Serving

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(300)]


@pytest.fixture
def etcd() -> Iterator[EmbeddedEtcd]:
    with etcd_members(3) as running:
        yield running


@pytest.fixture
def etcd_with_history() -> Iterator[EmbeddedEtcd]:
    with etcd_members(3, keeps_history=True) as running:
        yield running


def starting_at(etcd: EmbeddedEtcd, index: int) -> EtcdStore:
    """Return a client that tries member `index` first."""
    endpoints = etcd.endpoints[index:] + etcd.endpoints[:index]
    return EtcdStore(fresh_settings(*endpoints))


class Writer:
    """Continuously writes numbered values and records the outcome of each write."""

    def __init__(self, store: EtcdStore) -> None:
        self.acked: dict[int, int] = {}
        self.unknown: set[int] = set()
        self.failed: set[int] = set()
        self.longest_gap = 0.0
        self._store = store
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        last = time.monotonic()
        number = 0
        while not self._done.is_set():
            number += 1
            try:
                self.acked[number] = put(self._store, f"k/{number % 9}", str(number).encode())
            except OutcomeUnknown:
                self.unknown.add(number)
            except StoreUnavailable:
                self.failed.add(number)
            else:
                self.longest_gap = max(self.longest_gap, time.monotonic() - last)
                last = time.monotonic()
            self._done.wait(0.005)

    def stop(self) -> None:
        self._done.set()
        self._thread.join(30)


def kill_leader(etcd: EmbeddedEtcd) -> None:
    etcd.kill(etcd.leader_index(), down_seconds=4)


def kill_follower_in_use(etcd: EmbeddedEtcd) -> None:
    etcd.kill((etcd.leader_index() + 1) % 3, down_seconds=4)


def freeze_leader(etcd: EmbeddedEtcd) -> None:
    index = etcd.leader_index()
    etcd.pause(index)
    threading.Timer(7, etcd.resume, (index,)).start()


def freeze_follower_in_use(etcd: EmbeddedEtcd) -> None:
    index = (etcd.leader_index() + 1) % 3
    etcd.pause(index)
    threading.Timer(7, etcd.resume, (index,)).start()


def kill_all(etcd: EmbeddedEtcd) -> None:
    for index in range(3):
        etcd.kill(index, down_seconds=2)


@pytest.mark.parametrize(
    ("fault", "in_use"),
    [
        (kill_leader, 0),
        (kill_follower_in_use, 1),
        (freeze_leader, 0),
        (freeze_follower_in_use, 1),
        (kill_all, 0),
    ],
)
def test_acknowledged_writes_are_durable_and_watched_exactly_once(
    etcd_with_history: EmbeddedEtcd,
    fault: Callable[[EmbeddedEtcd], None],
    in_use: int,
    record_property: Callable[[str, object], None],
) -> None:
    etcd = etcd_with_history
    index = (etcd.leader_index() + in_use) % 3
    with starting_at(etcd, index) as store:
        lease = store.lease(5.0)
        put(store, "leased", lease_id=lease.lease_id)
        start = store.read().revision + 1
        watch = store.watch("k/", start)
        writer = Writer(store)
        events: list[Event] = []
        event_gap = 0.0
        last = time.monotonic()
        fault_at = last + 1.5
        end = last + 13
        struck = False
        while time.monotonic() < end:
            if not struck and time.monotonic() >= fault_at:
                fault(etcd)
                struck = True
            batch = watch.next(0.25)
            if batch and batch.events:
                event_gap = max(event_gap, time.monotonic() - last)
                last = time.monotonic()
                events += batch.events
        writer.stop()
        eventually(lambda: _reads(store), 20)
        final = put_until_done(store, "k/end")
        events += events_until(watch, lambda e: bool(e) and revision_of(e[-1]) >= final, 30)
        for name, value in (
            ("acked", len(writer.acked)),
            ("unknown", len(writer.unknown)),
            ("failed", len(writer.failed)),
            ("write gap", round(writer.longest_gap, 2)),
            ("event gap", round(event_gap, 2)),
            ("lease lost", lease.is_lost()),
        ):
            record_property(name, value)
            print(f"{fault.__name__}: {name} {value}")
        # Read the actual history from etcd.
        truth = store.watch("k/", start)
        history = events_until(truth, lambda e: bool(e) and revision_of(e[-1]) >= final, 30)
        assert events == history
        assert [revision_of(e) for e in events] == sorted({revision_of(e) for e in events})
        written = {
            int(e.item.value): e.item.mod_revision
            for e in history
            if isinstance(e, PutEvent) and e.item.value.isdigit()
        }
        assert len(written) == sum(isinstance(e, PutEvent) for e in history) - 1, "written twice"
        assert {n: written.get(n) for n in writer.acked} == writer.acked
        assert not writer.failed & written.keys(), "a write that was reported as failed was applied"
        assert set(written) <= writer.acked.keys() | writer.unknown
        assert len(writer.acked) > 200
        # Before etcd 3.4.31 and 3.5.13, a leader that was frozen for longer than a lease revokes
        # that lease when it resumes (etcd-io/etcd#15247). The holder must be notified in that case
        # too.
        is_leased = store.get("leased") is not None
        eventually(lambda: is_leased != lease.is_lost(), 10)
        assert is_leased or (fault is freeze_leader and _ends_leases_of_others(etcd.binary.version))


def _ends_leases_of_others(version: Version) -> bool:
    return version < (3, 4, 31) or (3, 5, 0) <= version < (3, 5, 13)


def _reads(store: EtcdStore) -> bool:
    try:
        store.read("leased")
    except StoreUnavailable:
        return False
    return True


def put_until_done(store: EtcdStore, key: str) -> int:
    deadline = time.monotonic() + 30
    while True:
        try:
            return store.commit(Transaction(ops=(PutOp(key, b"end"),), idempotent=True))
        except OutcomeUnknown, StoreUnavailable:
            assert time.monotonic() < deadline


def test_random_kills_leave_counters_exact_and_mirrors_equal(etcd: EmbeddedEtcd) -> None:
    """Compare-and-swap counters stay exact when each unknown outcome is resolved by a read."""
    chance = random.Random(11)
    with starting_at(etcd, 0) as store:
        ensure_meta(store)
        mirror = Mirror(store).start()
        done = threading.Event()
        totals = {"swaps": 0, "unknown": 0, "conflicts": 0}

        def count(name: str) -> None:
            while not done.is_set():
                try:
                    add_one(store, name, totals)
                    put_record(store, serving(name, totals["swaps"]))
                except OutcomeUnknown, StoreUnavailable:
                    continue

        counters = [threading.Thread(target=count, args=(f"c{i}",)) for i in range(3)]
        for counter in counters:
            counter.start()
        for _ in range(6):
            index = chance.randrange(3)
            if chance.random() < 0.6:
                etcd.kill(index, down_seconds=chance.uniform(0, 2))
            else:
                etcd.pause(index)
                threading.Timer(2.5, etcd.resume, (index,)).start()
            threading.Event().wait(4)
        done.set()
        for counter in counters:
            counter.join(60)
        eventually(lambda: _reads(store), 30)
        found = [store.get(f"counter/c{i}") for i in range(3)]
        assert sum(int(item.value) for item in found if item) == totals["swaps"]
        print(totals)
        last = put_until_done(store, "the end")
        put_record(store, serving("end", 1))
        view = mirror.wait_for(lambda v: v.revision > last, 30, "the end")
        assert dict(view.entries) == dict(read_view(store).entries)
        mirror.close()


def add_one(store: EtcdStore, name: str, totals: dict[str, int]) -> None:
    key = f"counter/{name}"
    item = store.get(key)
    value = int(item.value) + 1 if item else 1
    swap = Transaction(
        compares=(ModRevisionIs(key, item.mod_revision if item else 0),),
        ops=(PutOp(key, str(value).encode()),),
    )
    try:
        store.commit(swap)
    except CommitConflict as error:
        # This is the key's only writer, so a late write cannot be confused with another's.
        raise AssertionError(f"{key}: {error}") from error
    except OutcomeUnknown:
        totals["unknown"] += 1
        if not wait_applied(store, key, value):
            return
    totals["swaps"] += 1


def wait_applied(store: EtcdStore, key: str, value: int) -> bool:
    """Return whether a write with an unknown outcome was applied.

    The write may still be in flight, so a second write to the same key settles the order.
    """
    deadline = time.monotonic() + 60
    while True:
        try:
            item = store.get(key)
            if item is not None and int(item.value) >= value:
                return True
            # Rewrite the current value, so that the late write fails its comparison.
            before = item.value if item else b"0"
            compare = ModRevisionIs(key, item.mod_revision if item else 0)
            store.commit(Transaction(compares=(compare,), ops=(PutOp(key, before),)))
        except OutcomeUnknown, StoreUnavailable, CommitConflict:
            assert time.monotonic() < deadline
        else:
            return False


def serving(name: str, epoch: int) -> Serving:
    return Serving(tenant=TenantId("t"), dataset=name, epoch=EpochNumber(epoch), since_ns=0)


def test_no_leader_writes_after_its_term(etcd: EmbeddedEtcd) -> None:
    """Every write is fenced, so the fencing tokens never decrease in write order."""
    settings = fresh_settings(*etcd.endpoints)
    stores = [EtcdStore(settings) for _ in range(3)]
    ensure_meta(stores[0])
    alive = [True, True, True]
    done = threading.Event()
    written: list[tuple[int, FencingToken]] = []
    refused = [0]
    lock = threading.Lock()

    def lead(number: int) -> None:
        store = stores[number]
        campaign = Campaign(
            store,
            lambda: Leader(master=f"m{number}", address="tcp://x", elected_at_ns=time.time_ns()),
            ttl_seconds=2.0,
            may_renew=lambda: alive[number],
        ).start()
        token: FencingToken | None = None
        while not done.wait(0.01):
            # A stuck master keeps its old token, so only the fence can stop it.
            token = campaign.token() or token
            if token is None:
                continue
            try:
                view = read_view(store)
                commit = Commit(
                    requirements=fence_by(view, token),
                    changes=(Put(serving("d", token.create_revision)),),
                    because="this term's write",
                )
                revision = commit_records(store, commit)
                with lock:
                    written.append((revision, token))
            except CommitConflict:
                refused[0] += 1
            except OutcomeUnknown, StoreUnavailable:
                continue
        campaign.close()

    masters = [threading.Thread(target=lead, args=(n,)) for n in range(3)]
    for master in masters:
        master.start()
    terms: set[FencingToken] = set()
    for turn in range(8):
        before = len(written)
        eventually(lambda: len(written) > before + 3, 30)  # noqa: B023 - evaluated in this iteration
        terms.add(written[-1][1])
        leader = read_view(stores[0]).leader
        if leader is None:
            continue
        number = int(leader.master[1:])
        alive[number] = False
        if turn == 3:
            etcd.kill(etcd.leader_index(), down_seconds=1)
        last_written = written[-1][1]
        eventually(lambda: written[-1][1] > last_written, 30)  # noqa: B023 - evaluated in this iteration
        alive[number] = True
    done.set()
    for master in masters:
        master.join(30)
    for store in stores:
        store.close()
    written.sort(key=lambda entry: entry[0])
    tokens = [token for _, token in written]
    assert tokens == sorted(tokens)
    assert len(set(tokens)) >= 8
    assert refused[0] > 10
    print(f"{len(written)} writes in {len(set(tokens))} terms, {refused[0]} refused")
