"""Adjacent versions read each other's records and frames. See docs/project/compatibility.md."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from dataclasses import dataclass, replace
from types import SimpleNamespace
from typing import Any, Literal

import pytest
from memory_store import MemoryStore
from msgspec import structs
from protocol_snapshots import (
    BATCH,
    KEY,
    MESSAGES,
    TICKET,
    breaking_changes,
    fields_of,
    read_snapshots,
)
from simulated_world import SECOND, World
from store_support import put

from accel_dask.errors import StaleEpoch, VersionMismatch
from accel_dask.executor.tickets.handler import LeaseStatus, TicketHandler
from accel_dask.metastore.changes import change
from accel_dask.metastore.keys import key_of
from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import decode, encode
from accel_dask.model.commit import unchanged
from accel_dask.model.compatibility import check_compatible
from accel_dask.model.ids import TenantId, WorkerId
from accel_dask.model.member import Master
from accel_dask.model.serving.direct_loads import DirectLoads
from accel_dask.model.serving.ticket import Ticket, sign, verify
from accel_dask.model.tenant import Tenant
from accel_dask.model.unknown_fields import has_unknown_fields, with_unknown_fields
from accel_dask.model.versions import PROTOCOL
from accel_dask.scheduler_plugin.status.members import (
    check_detached_hosts,
    check_versions,
    master_rows,
)
from accel_dask.wire import frames, results

SNAPSHOTS = read_snapshots()
ADJACENT = [SNAPSHOTS[version] for version in SNAPSHOTS if version >= PROTOCOL - 1]


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryStore]:
    monkeypatch.setattr("accel_dask.metastore.records._EXTENDED_KINDS", set())
    with MemoryStore() as opened:
        yield opened


def test_fields_have_changed_only_compatibly() -> None:
    assert breaking_changes(SNAPSHOTS[PROTOCOL]["fields"], fields_of(MESSAGES)) == []


@dataclass
class Inner:
    x: int


@dataclass
class Old:
    state: Literal["a"]
    pair: tuple[int, int]
    inner: tuple[Inner, ...]
    note: str = ""


@dataclass
class Extended(Old):
    more: Inner | None = None


@dataclass
class Wider:
    x: int
    y: int


@dataclass
class Broken:
    state: Literal["a", "b"]
    pair: tuple[int, int, int]
    inner: tuple[Wider, ...]


def test_incompatible_changes_are_detected() -> None:
    old = fields_of({"r": Old})
    assert breaking_changes(old, fields_of({"r": Extended})) == []
    assert sorted(breaking_changes(old, fields_of({"r": Broken}))) == [
        "r.inner[].y",
        "r.note",
        "r.pair[2]",
        "r.state",
    ]


@pytest.mark.parametrize("version", SNAPSHOTS)
def test_records_of_every_earlier_version_are_read(store: MemoryStore, version: int) -> None:
    records = SNAPSHOTS[version]["records"]
    for key, value in records.items():
        put(store, key, encode(value))
    found = {key_of(path): entry.record for path, entry in read_view(store).entries.items()}
    assert found.keys() == records.keys()
    if version >= PROTOCOL - 1:
        assert not any(has_unknown_fields(encode(records[key]), found[key]) for key in found)


@pytest.mark.parametrize("snapshot", ADJACENT)
def test_frames_of_adjacent_versions_are_read(snapshot: Any) -> None:
    sender, receiver = socket.socketpair()
    with sender, receiver:
        reader, payloads = frames.FrameReader(receiver), {}
        for kind, data in snapshot["frames"].items():
            sender.sendall(bytes.fromhex(data))
            received = reader.read()
            assert received.kind.name == kind
            payloads[kind] = received.payload
    ticket = decode(verify(bytes(payloads["TICKET"]), KEY), Ticket)
    assert structs.replace(ticket, version=PROTOCOL) == TICKET
    assert results.read_batch(payloads["BATCH"], results.read_schema(payloads["SCHEMA"])) == BATCH
    assert type(frames.read_error(payloads["ERROR"])) is StaleEpoch


def test_rewriting_a_record_preserves_what_a_newer_version_added(store: MemoryStore) -> None:
    tenant = Tenant(tenant=TenantId("acme"))
    newer = json.loads(encode(tenant))
    newer["color"], newer["quota"]["gpus"] = "red", 2
    put(store, key_of(tenant.path), encode(newer))
    put(store, key_of(("invention", "x")), b"{}")

    def raise_threads(view: ClusterView) -> Any:
        found = view.tenant(tenant.tenant)
        assert found == tenant
        return replace(found, quota=replace(found.quota, threads=7)), (unchanged(view, found.path),)

    change(store, "a test", raise_threads)
    newer["quota"]["threads"] = 7
    stored = store.get(key_of(tenant.path))
    assert stored is not None
    assert json.loads(stored.value) == newer
    assert store.get(key_of(("invention", "x"))) is not None


def test_unknown_fields_follow_the_unchanged_elements_of_a_list() -> None:
    stored = b'{"items": [{"x": 1, "y": "one"}, {"x": 2, "y": "two"}], "gone": {"x": 1, "y": 1}}'
    old = {"items": [Inner(1), Inner(2)], "gone": Inner(1)}
    new = {"items": [Inner(2), Inner(3)], "gone": None}
    assert has_unknown_fields(stored, old)
    assert not has_unknown_fields(b"{}", old)
    merged = json.loads(with_unknown_fields(stored, old, new))
    assert merged == {"items": [{"x": 2, "y": "two"}, {"x": 3}], "gone": None}


def master(protocol: int, name: str = "master-1") -> Master:
    return Master(master=name, address="tcp://m", version="9", protocol=protocol, dask_version="1")


def test_process_joins_or_changes_only_a_cluster_of_adjacent_versions(store: MemoryStore) -> None:
    put_record(store, master(PROTOCOL + 1))
    check_compatible(read_view(store))
    put_record(store, master(PROTOCOL + 2))
    with pytest.raises(VersionMismatch):
        check_compatible(read_view(store))
    with pytest.raises(VersionMismatch):
        change(store, "a test", lambda _: (Tenant(tenant=TenantId("acme")), ()))


def test_executor_accepts_only_tickets_of_adjacent_versions() -> None:
    attachments = [("flights", 1, "a")]
    spec = SimpleNamespace(worker="host-1", resumptions=0, attachments=attachments, tenant="acme")
    engine: Any = SimpleNamespace(
        spec=spec, peers=SimpleNamespace(keys=(KEY,)), run=lambda ticket, *_: ticket
    )
    handler = TicketHandler(engine, LeaseStatus(float("inf")))

    def start(**fields: object) -> Any:
        signed = sign(encode(json.loads(encode(TICKET)) | fields), KEY)
        return handler.start_query(signed, lambda: False, 0)[0]

    assert start(version=PROTOCOL + 1, invention=1).sql == TICKET.sql
    with pytest.raises(VersionMismatch):
        start(version=PROTOCOL + 2)
    with pytest.raises(VersionMismatch):
        start(version=PROTOCOL + 2, tokens="in a later format")


def test_status_shows_masters_and_reports_incompatible_and_detached_hosts() -> None:
    world = World().begin()
    world.write(master(2), DirectLoads(worker=WorkerId("host-1"), since_ns=0))
    assert [(row.master, row.is_leader) for row in master_rows(world.view)] == [("master-1", True)]
    assert not list(check_versions(world.view))
    assert not list(check_detached_hosts(world.view, SECOND))
    world.write(master(3))
    problems = [*check_versions(world.view), *check_detached_hosts(world.view, 60 * SECOND)]
    assert [(problem.code, problem.subject) for problem in problems] == [
        ("INCOMPATIBLE_VERSION", "host host-1"),
        ("HOST_DETACHED", "host host-1"),
    ]
