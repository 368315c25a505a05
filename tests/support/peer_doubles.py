"""Scriptable in-process peer executors, and a real `Engine` that fetches parts from them."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from executor_builders import make_input, make_source, make_spec, make_ticket

from accel_dask.errors import AccelError, ExecutorUnavailable
from accel_dask.executor.engine.engine import Engine
from accel_dask.model.serving.ticket import Source, Ticket
from accel_dask.model.tenant import Quota
from accel_dask.wire.frames import (
    FrameKind,
    FrameReader,
    Payload,
    end,
    end_frame,
    error_frame,
    frame,
    has_ended,
    send,
)
from accel_dask.wire.results import batch_frame

SCHEMA = pa.schema({"x": pa.int64()})
ALL = 'SELECT x FROM "input_0"'
WAIT = object()
"""A step that blocks until `go_on` is set or the call is canceled."""


def schema_frame(schema: pa.Schema) -> list[Payload]:
    return frame(FrameKind.SCHEMA, schema.serialize())


def batch(*values: int) -> pa.RecordBatch:
    return pa.record_batch({"x": pa.array(values, pa.int64())})


class Peer:
    """A peer that responds to every part with scripted steps: batches, errors or waits."""

    def __init__(self, *steps: Any, schema: pa.Schema = SCHEMA) -> None:
        self.steps = steps
        self.schema = schema
        self.asked = 0
        self.is_asked = threading.Event()
        self.go_on = threading.Event()
        self.is_cancelled = threading.Event()
        self.answers_pings = True
        self.pings = 0
        self.first: Callable[[], None] = lambda: None
        self._call = threading.local()
        """Thread-local state that holds `is_gone` for the current call."""
        self.frames = FrameListener(self.answer, self._answer_ping)
        self.address = self.frames.address

    def source(self, sql: str = "SELECT 1", **overrides: Any) -> Source:
        return make_source(self.address, sql, **overrides)

    def refuse(self, error: AccelError) -> Peer:
        """Make the peer fail with `error` before the first batch."""

        def fail() -> None:
            raise error

        self.first = fail
        return self

    def wait(self) -> None:
        while not self.go_on.wait(0.005):
            if self._call.is_gone():
                self.is_cancelled.set()
                return

    def _batches(self) -> Iterator[pa.RecordBatch]:
        for step in self.steps:
            if step is WAIT:
                self.wait()
            elif isinstance(step, BaseException):
                raise step
            elif callable(step):
                step()
            else:
                yield step

    def answer(self, connection: socket.socket) -> None:
        """Respond to one part request."""
        self.asked += 1
        self.is_asked.set()
        self._call.is_gone = lambda: has_ended(connection)
        try:
            self.first()
            send(connection, schema_frame(self.schema))
            for one in self._batches():
                send(connection, batch_frame(one))
            send(connection, end_frame(b""))
        except AccelError as error:
            send(connection, error_frame(error))
        except OSError:
            self.is_cancelled.set()
        except Exception:  # noqa: BLE001 - reported as by a real executor
            send(connection, error_frame(AccelError("internal error")))

    def _answer_ping(self, connection: socket.socket) -> None:
        self.pings += 1
        if self.answers_pings:
            answer_ping(connection)

    def shutdown(self) -> None:
        self.frames.close()


def answer_ping(connection: socket.socket) -> None:
    send(connection, frame(FrameKind.PING, b""))


class FrameListener:
    """A listener that passes each incoming part request and ping to a handler."""

    def __init__(
        self,
        answer: Callable[[socket.socket], None],
        on_ping: Callable[[socket.socket], None] = answer_ping,
    ) -> None:
        self.answer = answer
        self._on_ping = on_ping
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.open: list[socket.socket] = []
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            self.open.append(connection)
            serving = threading.Thread(target=self._serve, args=(connection,), daemon=True)
            self._threads.append(serving)
            serving.start()

    def _serve(self, connection: socket.socket) -> None:
        reader = FrameReader(connection)
        try:
            while True:
                if reader.read().kind is FrameKind.PING:
                    self._on_ping(connection)
                else:
                    self.answer(connection)
        except ExecutorUnavailable, OSError:
            end(connection)

    def close(self) -> None:
        end(self._listener)
        self._listener.close()
        for connection in self.open:
            end(connection)
        for thread in self._threads:
            thread.join(5)
        for connection in self.open:
            connection.close()


class PeerWorld:
    """An `Engine` and its peers."""

    def __init__(self, directory: Path) -> None:
        self.engine = Engine(make_spec(directory, quota=Quota(concurrency=2)), pytest.fail)
        self.peers: list[Peer] = []

    def peer(self, *steps: Any, **options: Any) -> Peer:
        self.peers.append(Peer(*steps, **options))
        return self.peers[-1]

    def rows(self, *pieces: Any, sql: str = ALL, **overrides: Any) -> list[Any]:
        limits = {k: overrides.pop(k) for k in ("max_rows", "max_bytes") if k in overrides}
        ticket = make_ticket(sql, inputs=(make_input(*pieces, **limits),), **overrides)
        return self.table(ticket).to_pylist()

    def table(self, ticket: Ticket) -> pa.Table:
        query = self.engine.run(ticket)
        return pa.Table.from_batches(list(query), query.schema)

    def close(self) -> None:
        """Assert that no resources have leaked, then shut down."""
        for peer in self.peers:
            peer.go_on.set()
        assert len(self.engine.threads.free) == 2 + self.engine.spec.quota.reserve_concurrency
        assert len(self.engine.part_threads.free) == 2 + self.engine.spec.quota.reserve_concurrency
        assert self.engine.watchdog._watched == set()
        assert self.engine.peers.memory.used_bytes == 0
        self.engine.close()
        for peer in self.peers:
            peer.shutdown()
