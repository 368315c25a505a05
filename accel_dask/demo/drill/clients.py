"""A load generator that runs gateway clients in a separate process.

`python -m accel_dask.demo.drill.clients` reads a `Load` as JSON from standard input and prints its
measurements as one line of JSON.

There are three modes. An open loop sends queries on a schedule. It measures latency from the
scheduled time, so a query that is sent late counts as slow. A closed loop sends the next query when
the previous one completes. A flood opens a new connection for every query.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import queue
import random
import subprocess
import sys
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

import msgspec

from accel_dask.client.transport import FlightTransport, reuse_headers
from accel_dask.demo.drill.arrivals import arrivals, fill_template, percentile
from accel_dask.errors import AccelError
from accel_dask.system.launch import dying_with_parent

_CALL_MS = 120_000
_HEADERS = reuse_headers(result_cache=False, rollups=False)
"""Headers that disable the result cache and rollups, so that every query is executed."""
_HIGH_PRIORITY = -10
"""The nice value of the measured clients. With this high priority, other processes barely delay
them.
"""


class Shape(StrEnum):
    """The pattern in which clients send queries."""

    OPEN = "open"
    CLOSED = "closed"
    FLOOD = "flood"


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The parameters of a load test: which queries are sent to a gateway, and how often."""

    url: str
    user: str
    token: str
    statements: tuple[str, ...]
    """SQL templates. `{day}`, `{store}` and `{n}` get new random values for each query."""
    seconds: float
    shape: Shape = Shape.CLOSED
    rate: float = 30.0
    """Queries per second. Used only with `Shape.OPEN`."""
    clients: int = 8
    seed: int = 1
    has_high_priority: bool = False
    """Whether to raise the clients' CPU priority, if permitted.

    This approximates running the clients on a separate machine.
    """


@dataclass(slots=True, kw_only=True)
class LoadResult:
    """The latencies and failures that were measured during a load test."""

    started: float = 0.0
    """Start time according to the monotonic clock. All processes on a machine share this clock."""
    seconds: float = 0.0
    latencies_ms: list[float] = field(default_factory=list)
    """Latencies of the successful queries, in order of completion."""
    sent_at: list[float] = field(default_factory=list)
    """Send time of each query in `latencies_ms`, in seconds from the start."""
    failures: dict[str, int] = field(default_factory=dict)

    @property
    def succeeded(self) -> int:
        return len(self.latencies_ms)

    @property
    def failed(self) -> int:
        return sum(self.failures.values())

    @property
    def per_second(self) -> float:
        """Successful queries per second."""
        return self.succeeded / self.seconds if self.seconds else 0.0

    def percentile(self, share: float) -> float:
        """Return a latency quantile in milliseconds. `share` is between 0 and 1."""
        return percentile(self.latencies_ms, share)

    def followed_by(self, later: LoadResult) -> LoadResult:
        """Return the queries of both load tests. `seconds` excludes the pause between them."""
        return LoadResult(
            started=self.started,
            seconds=self.seconds + later.seconds,
            latencies_ms=self.latencies_ms + later.latencies_ms,
            sent_at=self.sent_at + [later.started - self.started + at for at in later.sent_at],
            failures=dict(Counter(self.failures) + Counter(later.failures)),
        )


class RunningLoad:
    """A load test that runs in a child process.

    The child process is killed when the thread that started it exits. That thread must therefore
    keep running until the test has finished.
    """

    def __init__(self, load: Load) -> None:
        argv = dying_with_parent((sys.executable, "-m", "accel_dask.demo.drill.clients"))
        self._process = subprocess.Popen(
            argv,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
        assert self._process.stdin is not None
        self._process.stdin.write(msgspec.json.encode(load) + b"\n")
        self._process.stdin.flush()

    @property
    def pid(self) -> int:
        return self._process.pid

    def wait(self) -> LoadResult:
        """Wait for the load to finish and return its measurements.

        Raises:
            AccelError: If the child process fails.
        """
        out, errors = self._process.communicate()
        if self._process.returncode != 0:
            raise AccelError(f"The drill's load generator failed: {errors.decode()[-2000:]}")
        return msgspec.json.decode(out.splitlines()[-1], type=LoadResult)

    def end(self) -> None:
        if self._process.poll() is None:
            self._process.kill()
        self._process.communicate()


def _client(load: Load) -> FlightTransport:
    return FlightTransport(load.url, load.user, load.token)


def _run_query(client: FlightTransport, sql: str) -> None:
    result = client.query(sql, timeout_ms=_CALL_MS, headers=_HEADERS, name=uuid.uuid4().hex)
    for _ in result.batches():
        pass


class _Run:
    def __init__(self, load: Load) -> None:
        self._load = load
        self._random = random.Random(load.seed)  # noqa: S311 - not for secrets
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        self._result = LoadResult()
        self._failures: Counter[str] = Counter()
        self._started = 0.0

    def run(self) -> LoadResult:
        self._started = time.monotonic()
        {Shape.OPEN: self._open, Shape.CLOSED: self._closed, Shape.FLOOD: self._flood}[
            self._load.shape
        ]()
        self._result.started = self._started
        self._result.seconds = time.monotonic() - self._started
        self._result.failures = dict(self._failures)
        return self._result

    def _statement(self) -> str:
        with self._lock:
            return fill_template(self._load.statements, next(self._numbers), self._random)

    def _run_query(self, client: FlightTransport, sql: str, due: float) -> None:
        try:
            _run_query(client, sql)
        except AccelError as error:
            self._fail(error)
            return
        with self._lock:
            self._result.latencies_ms.append((time.monotonic() - due) * 1000)
            self._result.sent_at.append(due - self._started)

    def _fail(self, error: BaseException) -> None:
        with self._lock:
            self._failures[str(error).split("\n", 1)[0][:120]] += 1

    def _open(self) -> None:
        due: queue.SimpleQueue[tuple[float, str] | None] = queue.SimpleQueue()

        def serve(client: FlightTransport) -> None:
            while (one := due.get()) is not None:
                self._run_query(client, one[1], one[0])

        clients = [_client(self._load) for _ in range(self._load.clients)]
        for client in clients:  # Warm up the connections and the gateway's statement cache.
            _run_query(client, self._statement())
        threads = [threading.Thread(target=serve, args=(client,)) for client in clients]
        for thread in threads:
            thread.start()
        self._started = time.monotonic() + 0.1
        for at in arrivals(self._load.rate, self._load.seconds, self._random):
            statement = self._statement()
            time.sleep(max(0.0, self._started + at - time.monotonic()))
            due.put((self._started + at, statement))
        for _ in threads:
            due.put(None)
        for thread in threads:
            thread.join()

    def _closed(self) -> None:
        until = self._started + self._load.seconds

        def serve() -> None:
            client = _client(self._load)
            while time.monotonic() < until:
                self._run_query(client, self._statement(), time.monotonic())

        self._in_threads(serve)

    def _flood(self) -> None:
        until = self._started + self._load.seconds

        def serve() -> None:
            while time.monotonic() < until:
                try:
                    client = _client(self._load)
                except AccelError as error:
                    self._fail(error)
                    continue
                self._run_query(client, self._statement(), time.monotonic())
                client.close()

        self._in_threads(serve)

    def _in_threads(self, serve: Callable[[], None]) -> None:
        threads = [threading.Thread(target=serve) for _ in range(self._load.clients)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


def _raise_priority() -> None:
    with contextlib.suppress(OSError):
        Path("/proc/self/autogroup").write_text(str(_HIGH_PRIORITY), encoding="ascii")
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, _HIGH_PRIORITY)


def main() -> None:
    load = msgspec.json.decode(sys.stdin.buffer.readline(), type=Load)
    if load.has_high_priority:
        _raise_priority()
    result = _Run(load).run()
    print(msgspec.json.encode(result).decode(), flush=True)  # noqa: T201 - the parent process reads it
    os._exit(0)  # Do not wait for threads that are still blocked on a query.


if __name__ == "__main__":
    main()
