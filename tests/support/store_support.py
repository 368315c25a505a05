"""Helpers for metastore tests: real etcd members on tmpfs, waiting, and network faults."""

from __future__ import annotations

import itertools
import os
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

from memory_store import MemoryStore

from accel_dask.config import StoreSettings
from accel_dask.metastore.base import (
    DeleteOp,
    Event,
    PutEvent,
    PutOp,
    StateStore,
    Transaction,
    Watch,
)
from accel_dask.metastore.etcd.process import RETENTION_VARIABLE
from accel_dask.metastore.etcd.server import EmbeddedEtcd
from accel_dask.metastore.keys import key_of
from accel_dask.model.member import LEADER_PATH, FencingToken

_PREFIXES = (f"/accel/test{n}/v1" for n in itertools.count())


@contextmanager
def etcd_members(members: int = 1, *, keeps_history: bool = False) -> Iterator[EmbeddedEtcd]:
    """Run a real etcd and remove it, with its data, at the end.

    `keeps_history` turns frequent compaction off, for tests that replay or compact history.
    """
    with tmpfs_dir() as data_dir, ExitStack() as stack:
        with patch.dict(os.environ, {RETENTION_VARIABLE: "1h"} if keeps_history else {}):
            running = stack.enter_context(EmbeddedEtcd(data_dir, members, allow_faulty=True))
        yield running


@contextmanager
def tmpfs_dir() -> Iterator[Path]:
    data_dir = Path(tempfile.mkdtemp(prefix="accel-etcd-", dir="/dev/shm"))
    try:
        yield data_dir
    finally:
        shutil.rmtree(data_dir)


def fresh_settings(*endpoints: str) -> StoreSettings:
    """Return settings with a prefix that no other test uses."""
    return StoreSettings(endpoints=endpoints, prefix=next(_PREFIXES))


def short_ttl(store: StateStore) -> float:
    """Return the shortest lease TTL, in seconds, that this metastore honors."""
    return 1.0 if isinstance(store, MemoryStore) else 2.0


def put(store: StateStore, key: str, value: bytes = b"v", lease_id: int = 0) -> int:
    return store.commit(Transaction(ops=(PutOp(key, value, lease_id),)))


def install_leader(store: StateStore, token: FencingToken | None) -> None:
    """Create the leader record in an empty store, at the revision that `token` names."""
    assert token is not None
    while put(store, "filler") < token.create_revision - 1:
        pass
    assert put(store, key_of(LEADER_PATH), b"") == token.create_revision


def wait_compacted(store: StateStore) -> None:
    """Wait until etcd has automatically compacted everything that was written before this call."""
    written = store.read("none/").revision
    put(store, "compaction-probe")
    store.commit(Transaction(ops=(DeleteOp("compaction-probe"),)))
    eventually(lambda: not store.has_revision(written + 1), 20)


def events_until(
    watch: Watch, done: Callable[[list[Event]], bool], seconds: float = 10
) -> list[Event]:
    deadline = time.monotonic() + seconds
    events: list[Event] = []
    while not done(events):
        assert time.monotonic() < deadline, f"only {len(events)}: {events[-5:]}"
        batch = watch.next(0.5)
        events += batch.events if batch else ()
    return events


def revision_of(event: Event) -> int:
    return event.item.mod_revision if isinstance(event, PutEvent) else event.mod_revision


def eventually(condition: Callable[[], bool], seconds: float = 10) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for a condition"
        threading.Event().wait(0.02)


class FaultyProxy:
    """A TCP proxy on 127.0.0.1 that can cut, drop, delay or refuse traffic."""

    def __init__(self, target: str) -> None:
        host, _, port = target.rpartition(":")
        self._target = (host, int(port))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._links: list[tuple[socket.socket, socket.socket]] = []
        self._lock = threading.Lock()
        self.refuse = False
        self.drop_responses = False
        """Whether to drop responses while still delivering requests."""
        self.black_hole = False
        """Whether to drop all traffic silently."""
        self.cut_after_bytes: int | None = None
        """Cut all connections when one of them has carried this many response bytes."""
        self.cuts_left = 0
        """The number of times that `cut_after_bytes` still applies."""
        self.delay_seconds = 0.0
        """The delay of each response, which simulates a metastore with a slow disk."""
        self.connections = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        """Close all connections now."""
        with self._lock:
            links, self._links = self._links, []
        for link in links:
            for end in link:
                with suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)
                end.close()

    def close(self) -> None:
        self.refuse = True
        self._listener.close()
        self.cut()

    def __enter__(self) -> FaultyProxy:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            try:
                if self.refuse:
                    raise OSError("refused by the test")
                server = socket.create_connection(self._target)
            except OSError:
                client.close()
                continue
            self.connections += 1
            with self._lock:
                self._links.append((client, server))
            threading.Thread(target=self._pump, args=(client, server, False), daemon=True).start()
            threading.Thread(target=self._pump, args=(server, client, True), daemon=True).start()

    def _pump(self, source: socket.socket, sink: socket.socket, is_response: bool) -> None:
        passed = 0
        try:
            while data := source.recv(16384):
                if self.black_hole or (is_response and self.drop_responses):
                    continue
                if is_response and self.delay_seconds:
                    time.sleep(self.delay_seconds)
                sink.sendall(data)
                passed += len(data)
                if is_response and self._is_exhausted(passed):
                    self.cut()
        except OSError:
            pass
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def _is_exhausted(self, passed: int) -> bool:
        with self._lock:
            cut = self.cuts_left > 0 and passed > (self.cut_after_bytes or 0)
            self.cuts_left -= cut
            return cut
