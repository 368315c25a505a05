"""The life cycle of a PostgreSQL connection. After TLS and login, `Backend` takes over."""

from __future__ import annotations

import re
import struct
from contextlib import closing
from functools import partial
from typing import Final

from accel_dask.errors import AccelError, UnsupportedQuery
from accel_dask.model.access.providers import JWT_USER, MAX_JWT_CHARACTERS
from accel_dask.model.principal import Principal
from accel_dask.sql.frontends.postgres.settings import Settings, initial_settings, with_setting
from accel_dask.sql.frontends.postgres.sqlstate import State
from accel_dask.sql.tree import CATALOG
from flightsql_gateway.authentication.credentials import ChallengeResponse, Login, Password
from flightsql_gateway.pipeline.running import client_limit
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.postgres import messages
from flightsql_gateway.protocols.postgres.backend import Backend
from flightsql_gateway.protocols.postgres.cancel import BackendKey, BackendKeys
from flightsql_gateway.protocols.postgres.messages import Body, Message
from flightsql_gateway.protocols.postgres.runner import Runner
from flightsql_gateway.protocols.postgres.scram import MECHANISM, Exchange
from flightsql_gateway.protocols.sessions.session import Session
from flightsql_gateway.protocols.tcp.connection_limiter import ConnectionLimiter
from flightsql_gateway.protocols.tcp.link import Link
from flightsql_gateway.protocols.tcp.listener import Endpoint, Steps

_CANCEL, _TLS, _GSS = 80877102, 80877103, 80877104
_OK, _CLEARTEXT, _SASL, _SASL_CONTINUE, _SASL_FINAL = 0, 3, 10, 11, 12
_MAX_LOGIN_BYTES: Final = 10_000
_MAX_MESSAGE_BYTES: Final = 1024 * 1024
_MAX_BATCH_MESSAGES: Final = 16
"""The maximum number of client messages to handle before the responses are written.

One query in the extended protocol consists of five messages.
"""


def endpoint(parts: GatewayParts) -> Endpoint:
    """Return the endpoint that serves PostgreSQL's protocol."""
    return Endpoint("postgresql", parts.settings.postgres_port, _Server(parts).converse)


class _Server:
    def __init__(self, parts: GatewayParts) -> None:
        self._parts = parts
        self._keys = BackendKeys(parts.siblings)

    def converse(self, link: Link, connections: ConnectionLimiter) -> Steps:
        try:
            code, body = _first_packet(link)
            if code == _CANCEL:
                self._keys.cancel(body.numbers("I")[0], body.take(4))
                return
            requested = _startup(link, code, body)
            user = requested.pop("user", "")
            login = _log_in(link, connections, user)
            # Clients use the user name as the default database.
            if requested.get("database") == user:
                del requested["database"]
            yield from self._run_session(link, login, _settings(login.principal, requested))
        except AccelError as error:
            link.write(messages.error_response(error, "FATAL"))

    def _run_session(self, link: Link, login: Login, settings: Settings) -> Steps:
        tenant, quota = login.principal.tenant, None
        with closing(BackendKey(self._keys, link, login.principal)) as key:
            check = partial(self._parts.authenticator.check, login)
            session = Session(self._parts.pipeline, login.principal, check)
            runner = Runner(session, settings, key)
            backend = Backend(runner, key)

            def stored_response(data: bytes) -> bytes | None:
                if not (received := messages.split(data)):
                    return None
                session.refresh()
                return backend.repeat(received, self._parts.routing.current())

            try:
                key_data = messages.message(b"K", key.process_id.to_bytes(4), key.secret)
                link.write(messages.authentication(_OK) + key_data + backend.ready())
                while True:
                    link.begin_idle()
                    yield stored_response if backend.shortcuts.is_repeating else None
                    if not (received := _next_messages(link)):
                        return
                    link.end_idle()
                    runner.refresh()
                    table = self._parts.routing.current()
                    if table.quota_of(tenant) is not quota:
                        quota = table.quota_of(tenant)
                        link.write_limit = client_limit(tenant, quota)
                    link.write(backend.handle(received, table))
                    received.clear()
            finally:
                runner.close()


def _first_packet(link: Link) -> tuple[int, Body]:
    """Negotiate encryption, then return the code and body of the next packet."""
    open_requests = {_TLS, _GSS}
    while True:
        body = Body(_read_body(link, link.read(4), _MAX_LOGIN_BYTES))
        (code,) = body.numbers("I")
        if code not in open_requests:
            return code, body
        open_requests.remove(code)
        if code == _TLS and link.needs_tls:
            link.write(b"S")
            link.start_tls()
        else:
            link.write(b"N")


def _startup(link: Link, version: int, body: Body) -> dict[str, str]:
    major, minor = divmod(version, 1 << 16)
    if major != 3:
        raise UnsupportedQuery(
            f"unsupported frontend protocol {major}.{minor}: server supports 3.0"
        )
    if link.needs_tls:
        raise State.INVALID_AUTHORIZATION_SPECIFICATION.error(
            "This gateway requires TLS. Connect with sslmode=verify-full."
        )
    requested = {name: body.text() for name in iter(body.text, "")}
    extensions = [name for name in requested if name.startswith("_pq_.")]
    if minor or extensions:
        link.write(messages.message(b"v", struct.pack("!HHI", 3, 0, len(extensions)), *extensions))
    return {name: value for name, value in requested.items() if name not in extensions}


def _log_in(link: Link, connections: ConnectionLimiter, user: str) -> Login:
    # A JWT must be sent in clear text. SCRAM would require the server to know the token in advance.
    if user == JWT_USER:
        if not link.is_confidential:
            raise State.INVALID_AUTHORIZATION_SPECIFICATION.error(
                "Logging in with a JWT requires TLS. Ask an operator to give the gateway a "
                "certificate."
            )
        link.write(messages.authentication(_CLEARTEXT))
        _, data = _read_message(link, b"p", 2 * MAX_JWT_CHARACTERS)
        return connections.log_in(link, Password(user, Body(data).text()))
    link.write(messages.authentication(_SASL, MECHANISM, ""))
    _, data = _read_message(link, b"p", _MAX_LOGIN_BYTES)
    first = Body(data)
    if first.text() != MECHANISM:
        raise State.PROTOCOL_VIOLATION.error(f"Only {MECHANISM} authentication is supported.")
    exchange = Exchange(user, first.cell() or b"")
    link.write(messages.authentication(_SASL_CONTINUE, exchange.server_first))
    _, data = _read_message(link, b"p", _MAX_LOGIN_BYTES)
    proof = exchange.proof(data)
    login = connections.log_in(link, ChallengeResponse(user, proof.matches))
    assert login.verifiers is not None
    link.write(messages.authentication(_SASL_FINAL, proof.server_final(login.verifiers)))
    return login


def _settings(principal: Principal, requested: dict[str, str]) -> Settings:
    """Check the requested database and return the session's initial settings.

    The name `postgres` is accepted, because some clients default to it.
    """
    database = requested.pop("database", "")
    if database not in (CATALOG, principal.tenant, "postgres", ""):
        raise State.INVALID_CATALOG_NAME.error(
            f'database "{database}" does not exist; connect to "{CATALOG}"'
        )
    settings = initial_settings(principal)
    for option in re.findall(r"(?:\\.|\S)+", requested.pop("options", "")):
        if option != "-c":
            name, _, value = re.sub(r"^-[-c]|\\(.)", r"\1", option).partition("=")
            settings = with_setting(settings, name.replace("-", "_"), value)
    for name, value in requested.items():
        settings = with_setting(settings, name, value)
    return settings


def _next_messages(link: Link) -> list[Message]:
    """Read the available messages. Stop after the first message that requires a response.

    Return an empty list if the client sends Terminate.
    """
    received: list[Message] = []
    size = 0
    while True:
        kind, data = _read_message(link, b"QPBDECHSX", _MAX_MESSAGE_BYTES)
        if kind == b"X":
            return []
        received.append((kind, data))
        size += len(data)
        is_full = len(received) >= _MAX_BATCH_MESSAGES or size >= _MAX_MESSAGE_BYTES
        if kind in b"QSH" or is_full or not link.unread:
            return received


def _read_message(link: Link, kinds: bytes, limit: int) -> Message:
    head = link.read(5)
    if (kind := head[:1]) not in kinds:
        raise State.PROTOCOL_VIOLATION.error(f"invalid frontend message type {kind[0]}")
    return kind, _read_body(link, head[1:], limit)


def _read_body(link: Link, length: bytes, limit: int) -> bytes:
    size = int.from_bytes(length)
    if not 4 <= size <= limit:
        raise State.PROTOCOL_VIOLATION.error(
            f"The message length of {size:,} bytes is not valid. The limit is {limit:,} bytes."
        )
    return link.read(size - 4)
