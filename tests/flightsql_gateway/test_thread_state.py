"""The Python state of a Flight thread persists between calls and is freed with the thread."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import counting_server
import psutil
import pytest
from counting_server import CountingServer, ask
from waiting import wait_until

from flightsql_gateway.protocols.flight_sql import thread_state

pytestmark = pytest.mark.skipif(
    thread_state._at_exit is None, reason="the C library has no thread-exit hook"
)


@pytest.fixture
def pinning_server() -> Iterator[tuple[int, psutil.Process]]:
    """Provide the port and the process of a server that pins its threads."""
    command = [sys.executable, counting_server.__file__]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        yield int(process.stdout.readline()), psutil.Process(process.pid)


def test_threads_are_not_pinned_by_default() -> None:
    with CountingServer() as server:
        assert {seen.calls for seen in ask(server.port, 20)} == {1}


def test_thread_state_persists_between_calls(pinning_server: tuple[int, psutil.Process]) -> None:
    port, _ = pinning_server
    wait_until(lambda: max(seen.calls for seen in ask(port, 20)) > 1)


def test_state_of_exited_threads_is_freed(
    pinning_server: tuple[int, psutil.Process],
) -> None:
    port, process = pinning_server
    ended: set[int] = set()

    def some_have_ended() -> bool:
        with ThreadPoolExecutor(8) as callers:
            answers = callers.map(ask, [port] * 8, [25] * 8)
            answered = {seen.thread for of_caller in answers for seen in of_caller}
        ended.update(answered - {thread.id for thread in process.threads()})
        return bool(ended)

    wait_until(some_have_ended)
    (seen,) = ask(port, 1)
    assert seen.thread in seen.remembered
    assert not ended & seen.remembered
