"""Rotation of the cluster's key and of the gateway's certificate, as clients see them."""

from __future__ import annotations

import socket
import ssl
import struct
import time
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest
from authorities import Authority, write_pem
from gateway_world import World
from memory_store import MemoryStore
from pyarrow import flight

from accel_dask import admin
from accel_dask.config import GatewaySettings
from accel_dask.errors import ConfigError, WaitTimedOut
from accel_dask.metastore.records import ensure_meta, put_record
from accel_dask.model.ids import GatewayId, Revision, TenantId, WorkerId
from accel_dask.model.member import AcceptedKey, Gateway, WireProtocol, unexpired
from accel_dask.model.serving.executor import Executor, ExecutorState
from accel_dask.system.pem import Pem
from accel_dask.system.reloading import watched_files
from flightsql_gateway.authentication.session_tokens import SessionTokens
from flightsql_gateway.protocols.flight_sql import endpoint, messages, shared_port

HOUR = 3600
BEHIND = {
    "gateway-1": Gateway(gateway=GatewayId("gateway-1"), address="", applied_revision=Revision(0)),
    "host h1": Executor(
        worker=WorkerId("h1"),
        tenant=TenantId("acme"),
        generation=1,
        incarnation="i",
        state=ExecutorState.READY,
    ),
}


@pytest.mark.parametrize("name", BEHIND)
def test_nothing_is_signed_with_a_key_that_a_process_lacks(name: str) -> None:
    with closing(MemoryStore()) as store:
        old = ensure_meta(store).ticket_key
        put_record(store, BEHIND[name])
        with pytest.raises(WaitTimedOut, match=name):
            admin.rotate_key(store, 0, timeout_seconds=0)
        assert ensure_meta(store).ticket_key == old


def test_rotation_limits_every_earlier_key_and_never_extends_one() -> None:
    with closing(MemoryStore()) as store:
        first = ensure_meta(store)
        put_record(store, replace(first, accepted_keys=(AcceptedKey(key="ab"),)))  # Interrupted.
        soon = admin.rotate_key(store, HOUR)
        second = ensure_meta(store).ticket_key
        later = admin.rotate_key(store, 2 * HOUR)
        keys = ensure_meta(store).accepted_keys
        assert {one.key: one.until_ms for one in keys} == {
            "ab": soon,
            first.ticket_key: soon,
            second: later,
        }
        assert unexpired(keys, soon) == (bytes.fromhex(second),)
        admin.rotate_key(store, 0)
        assert ensure_meta(store).accepted_keys == ()


def test_overtaken_rotation_does_not_sign_with_a_retired_key() -> None:
    with closing(MemoryStore()) as store:
        ensure_meta(store)
        steps, winners = [], []

        def overtake(step: str) -> None:
            steps.append(step)
            if len(steps) == 2:
                admin.rotate_key(store, 0)
                winners.append(ensure_meta(store))

        with pytest.raises(ConfigError):
            admin.rotate_key(store, HOUR, report=overtake)
        assert [ensure_meta(store)] == winners


def test_temporary_token_is_not_renewed_by_a_rotation() -> None:
    keys = [b"old"]
    sessions = SessionTokens(lambda: tuple(keys), 0, time.time)
    token = sessions.issue_temporary("ann", "0" * 64)
    keys.insert(0, b"new")
    claims = sessions.decode(token)
    assert claims is not None
    assert sessions.renew(claims) is None


def test_sessions_and_prepared_statements_last_as_long_as_the_old_key() -> None:
    with closing(World()) as world:
        token = world.tenant("acme")
        with flight.FlightClient(world.start()) as client:

            def describe(login: tuple[bytes, bytes], handle: bytes) -> None:
                command = messages.new(
                    "CommandPreparedStatementQuery", prepared_statement_handle=handle
                )
                descriptor = flight.FlightDescriptor.for_command(messages.wrap(command))
                client.get_schema(descriptor, flight.FlightCallOptions(headers=[login]))

            old = client.authenticate_basic_token("acme", token)
            request = messages.new("ActionCreatePreparedStatementRequest", query="SELECT 1")
            action = flight.Action("CreatePreparedStatement", messages.wrap(request))
            (result,) = client.do_action(action, flight.FlightCallOptions(headers=[old]))
            handle = messages.unwrap(result.body.to_pybytes())[1].prepared_statement_handle

            admin.rotate_key(world.store, HOUR)
            describe(old, handle)
            sessions = world.app._authenticator._sessions
            claims = sessions.decode(old[1].decode().removeprefix("Bearer "))
            assert claims is not None
            renewed = (b"authorization", str(sessions.renew(claims)).encode())

            meta = ensure_meta(world.store)
            expired = tuple(replace(one, until_ms=1) for one in meta.accepted_keys)
            put_record(world.store, replace(meta, accepted_keys=expired))
            world.wait_applied()
            with pytest.raises(OSError, match="UNAUTHENTICATED"):
                describe(old, handle)
            with pytest.raises(ValueError, match="Prepare"):
                describe(renewed, handle)


def test_new_certificate_is_served_to_postgres(tmp_path: Path) -> None:
    authority = Authority()
    old, new = authority.issue("old"), authority.issue("new")
    files = write_pem(tmp_path, old)
    settings = GatewaySettings(tls_cert_file=files.cert_file, tls_key_file=files.key_file)
    context = Pem(ca=old.ca).load_into(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    with closing(World(settings=settings, protocol=WireProtocol.POSTGRES)) as world:
        world.start()
        own = [one for one in watched_files() if files.cert_file in one.files.values()]

        def serves(pem: Pem, name: str) -> set[str]:
            """Write `pem`, verify that the certificate is for `name`, and return the failures."""
            write_pem(tmp_path, pem)
            for watched in own:
                watched.check(is_forced=True)
            with socket.create_connection(("127.0.0.1", world.port), 30) as raw:
                raw.sendall(struct.pack("!II", 8, 80877103))
                assert raw.recv(1) == b"S"
                context.wrap_socket(raw, server_hostname=name).close()
            return {watched.name for watched in own if watched.failure}

        assert serves(replace(new, key=new.key[:99]), "old") == {"gateway", "flight_sql"}
        assert serves(new, "new") == set()
    assert not set(own) & set(watched_files())


def test_flight_switches_certificates_and_keeps_open_connections_and_sessions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoint, "MAX_SERVERS", 2)
    pems = [Authority(f"CA {number}").issue() for number in range(4)]
    files = write_pem(tmp_path, pems[0])
    settings = GatewaySettings(port=0, tls_cert_file=files.cert_file, tls_key_file=files.key_file)
    with closing(World(settings=settings)) as world, ExitStack() as clients:
        token, url = world.tenant("acme"), world.start()
        (watched,) = (one for one in watched_files() if files.cert_file in one.files.values())

        def switch(pem: Pem) -> str:
            write_pem(tmp_path, pem)
            watched.check(is_forced=True)
            return watched.failure

        def connect(pem: Pem) -> flight.FlightClient:
            own = [("grpc.use_local_subchannel_pool", 1)]
            client = flight.FlightClient(url, tls_root_certs=pem.ca, generic_options=own)
            return clients.enter_context(client)

        def run(client: flight.FlightClient, sql: str) -> None:
            command = messages.wrap(messages.new("CommandStatementQuery", query=sql))
            client.do_get(flight.Ticket(command), options).read_all()

        def session_options(client: flight.FlightClient) -> bytes:
            (result,) = client.do_action(flight.Action("GetSessionOptions", b""), options)
            return result.body.to_pybytes()

        first = connect(pems[0])
        options = flight.FlightCallOptions(headers=[first.authenticate_basic_token("acme", token)])
        default = session_options(first)
        request = messages.new("SetSessionOptionsRequest")
        request.session_options.add(key="accel.rollups").value.string_value = "off"
        action = flight.Action("SetSessionOptions", request.SerializeToString())
        list(first.do_action(action, options))
        assert not switch(pems[1])
        assert session_options(connect(pems[1])) == session_options(first) != default
        with pytest.raises(flight.FlightUnavailableError):
            run(connect(pems[0]), "SELECT 1")

        assert not switch(pems[2])
        world.app._flight._stopping[0].join()  # type: ignore[union-attr]
        run(connect(pems[2]), "SELECT 1")  # The first server's shutdown has left the port open.

        monkeypatch.setattr(shared_port, "_registrations", lambda *_, **__: ())
        assert switch(pems[3])
        run(connect(pems[2]), "SELECT 1")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", world.port))
