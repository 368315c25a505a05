"""Mutual TLS between callers and a ticket server, on real sockets."""

from __future__ import annotations

import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import pyarrow as pa
import pytest
from authorities import Authority, write_pem
from waiting import PROMPT_SECONDS, wait_until

from accel_dask.errors import ConfigError, DeadlineExceeded, ExecutorUnavailable
from accel_dask.executor.engine.threads import EngineThreads
from accel_dask.executor.tickets import server as tickets_server
from accel_dask.executor.tickets.server import TicketServer
from accel_dask.system.pem import Pem
from accel_dask.wire import ticket_calls
from accel_dask.wire.frames import FrameKind, frame
from accel_dask.wire.ticket_calls import Connections
from accel_dask.wire.tls import HANDSHAKE_BYTE, ExecutorTls, watch_executor_tls
from accel_dask.worker_plugin.agent.executor_tls import HostTls
from flightsql_gateway.routing import prober as probing

DEADLINE = 30.0
AUTHORITY = Authority()
PEM = AUTHORITY.issue()
TLS = ExecutorTls(PEM)
FOREIGN = Authority("other CA").issue()


@dataclass
class Echo:
    """A result that has the ticket in each of its batches."""

    ticket: bytes
    batches: int
    between: Callable[[int], None]
    is_complete: bool = False
    deadline: float = field(default_factory=lambda: time.monotonic() + DEADLINE)
    schema_message = pa.schema([("ticket", pa.binary())]).serialize()

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        for index in range(self.batches):
            self.between(index)
            yield pa.record_batch({"ticket": [self.ticket]})

    def measured_text(self) -> bytes:
        return b"{}"


class EchoServer:
    def __init__(self, tls: ExecutorTls | None, batches: int) -> None:
        self.between: Callable[[int], None] = lambda _: None
        self.is_gone: list[Callable[[], bool]] = []
        self.threads = EngineThreads("t", "queries", 2, None)

        def start(ticket: bytes, is_gone: Callable[[], bool], _: float) -> object:
            self.is_gone.append(is_gone)
            return Echo(ticket, batches, self.between), lambda: None

        threads = {FrameKind.TICKET: self.threads}
        self.server = TicketServer("127.0.0.1", start, threads, lambda *_: None, tls=tls)
        self.address = f"127.0.0.1:{self.server.port}"

    def echo(self, pool: Connections, ticket: bytes = b"ticket") -> list[bytes]:
        return pool.read_all(self.address, ticket, DEADLINE)["ticket"].to_pylist()


@contextmanager
def serving(tls: ExecutorTls | None = TLS, batches: int = 1) -> Iterator[EchoServer]:
    here = EchoServer(tls, batches)
    with closing(here.threads), closing(here.server):
        yield here


@pytest.fixture(autouse=True)
def _no_short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tickets_server, "AUTHENTICATION_SECONDS", 2 * DEADLINE)
    monkeypatch.setattr(probing, "LOST_SECONDS", DEADLINE)
    for name in ("PING_SECONDS", "CONNECT_SECONDS", "_SEND_SECONDS"):
        monkeypatch.setattr(ticket_calls, name, DEADLINE)


@pytest.mark.parametrize("size", [1, 16_376, 16_384, 65_528, 65_537, 9_000_001])
def test_tickets_and_results_of_any_size_arrive_intact_with_one_handshake(size: int) -> None:
    ticket = (bytes(range(251)) * (size // 251 + 1))[:size]
    with serving(batches=3) as here, closing(Connections(TLS)) as pool:
        assert here.echo(pool, ticket) == [ticket] * 3, "sent at the end of the handshake"
        pool.connect = None  # type: ignore[assignment,method-assign]
        assert here.echo(pool, ticket) == [ticket] * 3
        assert pool.is_responsive(here.address)


def test_traffic_is_not_readable_and_changed_traffic_is_rejected() -> None:
    seen, damage = bytearray(), threading.Event()

    def copy(source: socket.socket, target: socket.socket, is_response: bool) -> None:
        with suppress(OSError):
            while data := bytearray(source.recv(65536)):
                seen.extend(data)
                data[-1] ^= is_response and damage.is_set()
                target.sendall(data)

    with serving() as here, ExitStack() as stack:
        proxy = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        pool = stack.enter_context(closing(Connections(TLS)))
        address = f"127.0.0.1:{proxy.getsockname()[1]}"
        call = pool.send(address, b"secret ticket")
        front = stack.enter_context(proxy.accept()[0])
        back = stack.enter_context(socket.create_connection(("127.0.0.1", here.server.port)))
        for ends in ((front, back, False), (back, front, True)):
            threading.Thread(target=copy, args=ends, daemon=True).start()
        assert b"secret ticket" in b"".join(call.read().payload for _ in range(3))
        call.close()
        assert seen.startswith(HANDSHAKE_BYTE)
        assert b"secret" not in seen
        damage.set()
        with pytest.raises(ExecutorUnavailable, match="TLS"):
            pool.read_all(address, b"ticket", DEADLINE)


UNTRUSTED = {
    "other CA": replace(FOREIGN, ca=AUTHORITY.ca),
    "other name": AUTHORITY.issue("dask"),
    "expired": AUTHORITY.issue(days=-1),
    "no TLS": None,
}


@pytest.mark.parametrize("pem", UNTRUSTED.values(), ids=UNTRUSTED)
@pytest.mark.parametrize("end", ["caller", "server"])
def test_untrusted_end_exchanges_nothing_and_the_error_names_the_setting(
    end: str, pem: Pem | None
) -> None:
    wrong = ExecutorTls(pem) if pem else None
    caller, server = (wrong, TLS) if end == "caller" else (TLS, wrong)
    # OpenSSL sends no alert for a caller's name, because it does not check that name itself.
    has_reason = (end, pem) != ("caller", UNTRUSTED["other name"])
    with serving(server) as here, closing(Connections(caller)) as pool:
        with pytest.raises(ExecutorUnavailable, match="executor_tls" if has_reason else None):
            here.echo(pool)
        assert here.is_gone == []
        pool.forget(here.address)  # The server may not have closed the connection yet.
        assert not (has_reason and pool.is_responsive(here.address))


def test_caller_without_a_certificate_is_rejected() -> None:
    context = Pem(ca=PEM.ca).load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    with (
        serving() as here,
        socket.create_connection(("127.0.0.1", here.server.port), DEADLINE) as raw,
        context.wrap_socket(raw, server_hostname="127.0.0.1") as stranger,
    ):
        with suppress(OSError):
            stranger.sendall(b"".join(frame(FrameKind.TICKET, b"ticket")))
            assert stranger.recv(100) == b""
        assert here.is_gone == []


def test_stalled_handshakes_do_not_block_other_connections() -> None:
    with serving() as here, closing(Connections(TLS)) as pool, ExitStack() as stalled:
        for start in (b"", HANDSHAKE_BYTE, HANDSHAKE_BYTE + b"\x03\x01\x02\x00 half"):
            address = ("127.0.0.1", here.server.port)
            stalled.enter_context(socket.create_connection(address, DEADLINE)).sendall(start)
        assert here.echo(pool) == [b"ticket"]


def test_stalled_handshake_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tickets_server, "AUTHENTICATION_SECONDS", 0.1)
    with (
        serving() as here,
        socket.create_connection(("127.0.0.1", here.server.port), DEADLINE) as stalled,
        suppress(ConnectionResetError),
    ):
        stalled.sendall(HANDSHAKE_BYTE)
        assert stalled.recv(100) == b""


def test_handshake_with_a_frozen_executor_obeys_deadlines_and_cancellation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ticket_calls, "PING_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as frozen, closing(Connections(TLS)) as pool:
        address = f"127.0.0.1:{frozen.getsockname()[1]}"
        with pytest.raises(DeadlineExceeded):
            pool.read_all(address, b"ticket", 0.05)
        assert not pool.is_responsive(address)
        with closing(pool.send(address, b"ticket")) as call:
            threading.Timer(0.05, call.cancel).start()
            with pytest.raises(ExecutorUnavailable):
                call.read()


def test_cancellation_wakes_the_reader_and_reaches_the_executor() -> None:
    release = threading.Event()
    with serving(batches=2) as here, closing(Connections(TLS)) as pool:
        here.between = lambda index: index and release.wait(DEADLINE) and None
        with closing(pool.send(here.address, b"ticket")) as call:
            assert [call.read().kind, call.read().kind] == [FrameKind.SCHEMA, FrameKind.BATCH]
            assert not here.is_gone[0]()
            threading.Timer(0.05, call.cancel).start()
            with pytest.raises(ExecutorUnavailable):
                call.read()
            wait_until(here.is_gone[0], PROMPT_SECONDS)
        release.set()
        assert here.echo(pool) == [b"ticket"] * 2


def test_routine_probes_need_no_handshake_but_still_need_a_new_connection() -> None:
    with serving() as here, closing(Connections(TLS)) as pool:
        prober = probing.Prober(pool, lambda _: None)
        assert prober._reply_of(here.address) is not None
        # A connection that stayed unauthenticated would be closed after a time.
        wait_until(lambda: not here.server._unauthenticated, PROMPT_SECONDS)
        here.server.tls = ExecutorTls(FOREIGN)  # Any further handshake fails.
        assert prober._reply_of(here.address, may_reuse=True) is not None
        assert prober._reply_of(here.address) is None
        here.server._is_closed = True
        here.server._listener.shutdown(socket.SHUT_RDWR)
        assert prober._reply_of(here.address, may_reuse=True) is None
        assert here.echo(pool), "only new connections are refused"


def test_new_certificate_applies_to_new_connections_only() -> None:
    with serving() as here, closing(Connections(TLS)) as pool:
        assert here.echo(pool)
        here.server.tls = ExecutorTls(FOREIGN)
        assert here.echo(pool)
        pool.forget(here.address)
        with pytest.raises(ExecutorUnavailable):
            here.echo(pool)
        pool.use_tls(ExecutorTls(FOREIGN))
        assert here.echo(pool)


@pytest.mark.parametrize(
    "pem",
    [
        *filter(None, UNTRUSTED.values()),
        replace(PEM, key=FOREIGN.key),
        replace(PEM, cert=PEM.cert[:200]),
        replace(PEM, ca=PEM.ca + FOREIGN.ca[:200]),
        replace(PEM, ca=b""),
        replace(PEM, ca=PEM.ca * 200),
    ],
)
def test_unusable_files_are_rejected(tmp_path: Path, pem: Pem) -> None:
    with pytest.raises(ConfigError, match="executor_tls"):
        watch_executor_tls(write_pem(tmp_path, pem), lambda _: pytest.fail("applied"))


@pytest.mark.parametrize("missing", ["ca_file", "cert_file", "key_file"])
def test_incomplete_section_does_not_turn_tls_off(tmp_path: Path, missing: str) -> None:
    with pytest.raises(ConfigError):
        watch_executor_tls(replace(write_pem(tmp_path, PEM), **{missing: ""}), lambda _: None)


def test_host_refuses_a_key_that_would_give_executors_access_to_dask(tmp_path: Path) -> None:
    files, others = write_pem(tmp_path, PEM), write_pem(tmp_path / "dask", FOREIGN)
    with closing(HostTls(files, (others.ca_file, ""))) as tls:
        assert tls() == PEM
    with pytest.raises(ConfigError, match="separate CA"):
        HostTls(files, (others.ca_file, files.ca_file))
