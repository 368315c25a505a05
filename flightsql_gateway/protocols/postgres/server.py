"""A connection from its first byte to its last: TLS, login, then messages for the `Backend`."""

from __future__ import annotations

import hmac
import re
import struct
from contextlib import closing
from functools import partial
from typing import Final

from accel_dask.errors import AccelError, UnsupportedQuery
from accel_dask.model.principal import Principal
from accel_dask.query_planner.plan import CATALOG
from accel_dask.sql_dialects.postgres.settings import Settings, initial_settings, with_setting
from accel_dask.sql_dialects.postgres.sqlstate import State
from flightsql_gateway.authentication.credentials import ChallengeResponse, Login
from flightsql_gateway.pipeline.admit import client_limit
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.postgres import messages
from flightsql_gateway.protocols.postgres.backend import Backend
from flightsql_gateway.protocols.postgres.cancel import BackendKey
from flightsql_gateway.protocols.postgres.messages import Body
from flightsql_gateway.protocols.postgres.runner import Runner
from flightsql_gateway.protocols.postgres.scram import MECHANISM, Exchange
from flightsql_gateway.protocols.sessions.turns import Turns
from flightsql_gateway.protocols.tcp.connection_limiter import ConnectionLimiter
from flightsql_gateway.protocols.tcp.link import Link
from flightsql_gateway.protocols.tcp.listener import Endpoint

_CANCEL, _TLS, _GSS = 80877102, 80877103, 80877104
_OK, _SASL, _SASL_CONTINUE, _SASL_FINAL = 0, 10, 11, 12
_MAX_LOGIN_BYTES: Final = 10_000
_MAX_MESSAGE_BYTES: Final = 1024 * 1024
_MAX_AT_ONCE: Final = 16
"""Messages that go to a thread together; a query of the extended protocol has five."""


def endpoint(parts: GatewayParts) -> Endpoint:
    """Return the endpoint that serves PostgreSQL's protocol."""
    return Endpoint("postgresql", parts.settings.postgres_port, _Server(parts).converse)


class _Server:
    def __init__(self, parts: GatewayParts) -> None:
        self._parts = parts
        self._keys: dict[int, BackendKey] = {}
        self._turns = Turns()

    async def converse(self, link: Link, connections: ConnectionLimiter) -> None:
        try:
            code, body = await _first_packet(link)
            if code == _CANCEL:
                key = self._keys.get(body.numbers("I")[0])
                if key is not None and hmac.compare_digest(key.secret, body.take(4)):
                    key.cancel()
                return
            asked = await _startup(link, code, body)
            login = await _log_in(link, connections, asked.pop("user", ""))
            await self._attend(link, login, _settings(login.principal, asked))
        except AccelError as error:
            await link.write(messages.error_response(error, "FATAL"))

    async def _attend(self, link: Link, login: Login, settings: Settings) -> None:
        tenant = login.principal.tenant
        with closing(BackendKey(self._keys, link, login.principal)) as key:
            turn = self._turns.of(tenant, key.is_cancelled)
            runner = Runner(self._parts, login.principal, settings, key, turn)
            backend = Backend(runner, key)
            try:
                key_data = messages.message(b"K", key.process_id.to_bytes(4), key.secret)
                await link.write(messages.authentication(_OK) + key_data + backend.ready())
                while received := await _next_messages(link):
                    self._parts.authenticator.check(login)
                    quota = self._parts.routing.current().quota_of(tenant)
                    link.write_limit = client_limit(tenant, quota)
                    await link.write(await link.in_thread(partial(backend.handle, received)))
                    received.clear()
            finally:
                await link.in_thread(runner.close)


async def _first_packet(link: Link) -> tuple[int, Body]:
    """Negotiate encryption, then return the code and body of the next packet."""
    open_requests = {_TLS, _GSS}
    while True:
        body = Body(await _read_sized(link, _MAX_LOGIN_BYTES))
        (code,) = body.numbers("I")
        if code not in open_requests:
            return code, body
        open_requests.remove(code)
        if code == _TLS and link.needs_tls:
            await link.write(b"S")
            await link.start_tls()
        else:
            await link.write(b"N")


async def _startup(link: Link, version: int, body: Body) -> dict[str, str]:
    major, minor = divmod(version, 1 << 16)
    if major != 3:
        raise UnsupportedQuery(f"unsupported frontend protocol {major}.{minor}: 3.0 is served")
    if link.needs_tls:
        raise State.INVALID_AUTHORIZATION_SPECIFICATION.error(
            "This gateway requires TLS. Connect with sslmode=verify-full."
        )
    asked = {name: body.text() for name in iter(body.text, "")}
    extensions = [name for name in asked if name.startswith("_pq_.")]
    if minor or extensions:
        await link.write(
            messages.message(b"v", struct.pack("!HHI", 3, 0, len(extensions)), *extensions)
        )
    return {name: value for name, value in asked.items() if name not in extensions}


async def _log_in(link: Link, connections: ConnectionLimiter, user: str) -> Login:
    await link.write(messages.authentication(_SASL, MECHANISM, ""))
    _, data = await _read_message(link, b"p", _MAX_LOGIN_BYTES)
    first = Body(data)
    if first.text() != MECHANISM:
        raise State.PROTOCOL_VIOLATION.error(f"Only {MECHANISM} authentication is supported.")
    exchange = Exchange(user, first.cell() or b"")
    await link.write(messages.authentication(_SASL_CONTINUE, exchange.server_first))
    _, data = await _read_message(link, b"p", _MAX_LOGIN_BYTES)
    proof = exchange.proof(data)
    login = await connections.log_in(link, ChallengeResponse(user, proof.matches))
    assert login.verifiers is not None
    await link.write(messages.authentication(_SASL_FINAL, proof.server_final(login.verifiers)))
    return login


def _settings(principal: Principal, asked: dict[str, str]) -> Settings:
    """Clients that are given no database ask for their user's name, or for `postgres`."""
    database = asked.pop("database", "")
    if database not in (CATALOG, principal.tenant, principal.user, "postgres", ""):
        raise State.INVALID_CATALOG_NAME.error(
            f'database "{database}" does not exist; connect to "{CATALOG}"'
        )
    settings = initial_settings(principal)
    for option in re.findall(r"(?:\\.|\S)+", asked.pop("options", "")):
        if option != "-c":
            name, _, value = re.sub(r"^-[-c]|\\(.)", r"\1", option).partition("=")
            settings = with_setting(settings, name.replace("-", "_"), value)
    for name, value in asked.items():
        settings = with_setting(settings, name, value)
    return settings


async def _next_messages(link: Link) -> list[tuple[bytes, bytes]]:
    """Messages up to one that asks for an answer, as far as they have come; none at the end."""
    received: list[tuple[bytes, bytes]] = []
    size = 0
    with link.idle():
        while True:
            kind, data = await _read_message(link, b"QPBDECHSX", _MAX_MESSAGE_BYTES)
            if kind == b"X":
                return []
            received.append((kind, data))
            size += len(data)
            is_full = len(received) >= _MAX_AT_ONCE or size >= _MAX_MESSAGE_BYTES
            if kind in b"QSH" or is_full or not link.unread:
                return received


async def _read_message(link: Link, kinds: bytes, most: int) -> tuple[bytes, bytes]:
    kind = await link.read(1)
    if kind not in kinds:
        raise State.PROTOCOL_VIOLATION.error(f"invalid frontend message type {kind[0]}")
    return kind, await _read_sized(link, most)


async def _read_sized(link: Link, most: int) -> bytes:
    size = int.from_bytes(await link.read(4))
    if not 4 <= size <= most:
        raise State.PROTOCOL_VIOLATION.error(f"a message of {size:,} bytes; the limit is {most:,}")
    return await link.read(size - 4)
