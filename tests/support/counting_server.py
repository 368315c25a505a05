"""A Flight server that counts calls in thread-local state, to show whether that state survives.

When run as a script, it pins its thread states as a gateway does and prints its port.
"""

from __future__ import annotations

import os
import sys
import threading
import weakref
from collections.abc import Iterator
from dataclasses import dataclass, field

import msgspec
from pyarrow import flight

from flightsql_gateway.protocols.flight_sql import thread_state


@dataclass(eq=False)
class _Calls:
    thread: int = field(default_factory=threading.get_native_id)
    count: int = 0


class Seen(msgspec.Struct, frozen=True):
    thread: int
    """The kernel ID of the thread that handled the call."""
    calls: int
    """The number of calls recorded in that thread's state, including this call."""
    remembered: frozenset[int]
    """The threads whose Python state is still alive."""


class CountingServer(flight.FlightServerBase):  # type: ignore[misc]
    def __init__(self) -> None:
        self._local = threading.local()
        self._all: weakref.WeakSet[_Calls] = weakref.WeakSet()
        self._lock = threading.Lock()
        super().__init__("grpc://127.0.0.1:0")

    def do_action(
        self, context: flight.ServerCallContext, action: flight.Action
    ) -> Iterator[flight.Result]:
        thread_state.pin_thread_state()
        calls = vars(self._local).setdefault("calls", _Calls())
        calls.count += 1
        with self._lock:
            self._all.add(calls)
            remembered = frozenset(other.thread for other in self._all)
        seen = Seen(calls.thread, calls.count, remembered)
        return iter([flight.Result(msgspec.json.encode(seen))])


def ask(port: int, times: int) -> list[Seen]:
    """Call the server `times` times on one connection."""
    with flight.connect(f"grpc://127.0.0.1:{port}") as client:
        return [
            msgspec.json.decode(result.body.to_pybytes(), type=Seen)
            for _ in range(times)
            for result in client.do_action("count")
        ]


if __name__ == "__main__":
    thread_state.allow_pinning()
    server = CountingServer()
    print(server.port, flush=True)
    sys.stdin.read()
    os._exit(0)
