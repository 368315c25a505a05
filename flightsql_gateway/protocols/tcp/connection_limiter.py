"""Who may log in and stay: proofs of tokens, and the limits on connections before and after."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from accel_dask.config import GatewaySettings
from accel_dask.errors import AccelError, ResourceExhausted, Unauthenticated
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.model.verifiers import Verifiers
from flightsql_gateway.authentication.login_limits import Logins
from flightsql_gateway.protocols.tcp.link import Link
from flightsql_gateway.routing.cache import RoutingCache

log = logging.getLogger(__name__)

MAX_STRANGERS: Final = 512
"""Connections that have not logged in yet. One more ends the oldest, so that silent ones keep
nobody out."""
_NOBODY: Final = Verifiers(
    scram_stored_key="00" * 32, scram_server_key="00" * 32, mysql_native="00" * 20
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Login:
    """A user who has proved a token."""

    principal: Principal
    token_hash: str
    verifiers: Verifiers


class Doorkeeper:
    """Knows every open connection. Used on the event loop; `check` on any thread."""

    def __init__(
        self,
        settings: GatewaySettings,
        routing: RoutingCache,
        clock: Callable[[], float] = time.time,
    ) -> None:
        """`clock`: Unix seconds."""
        self._settings = settings
        self._routing = routing
        self._clock = clock
        self._rates = Logins()
        self._strangers: dict[Link, asyncio.TimerHandle] = {}
        self._logins: dict[Link, Login] = {}
        self._counts: Counter[TenantId] = Counter()

    def forget(self, tenant: TenantId) -> None:
        """The tenant was deleted. From any thread."""
        self._rates.forget(tenant)

    def arrive(self, link: Link) -> None:
        """Give a new connection `login_seconds` to log in."""
        if len(self._strangers) >= MAX_STRANGERS:
            oldest = next(iter(self._strangers))
            oldest.hang_up()
            self.leave(oldest)
        loop = asyncio.get_running_loop()
        self._strangers[link] = loop.call_later(self._settings.login_seconds, link.hang_up)

    def leave(self, link: Link) -> None:
        if timer := self._strangers.pop(link, None):
            timer.cancel()
        if login := self._logins.pop(link, None):
            self._counts -= Counter([login.principal.tenant])

    async def log_in(self, link: Link, name: str, proves: Callable[[Verifiers], bool]) -> Login:
        """Let `name` in, when its turn has come, if the client `proves` one of its tokens.

        Raises:
            Unauthenticated: it does not. The reason is not told.
            ResourceExhausted: too many logins or connections.
            StoreUnavailable: the gateway no longer knows who its users are.
        """
        login = self._proved(name, proves)
        if login is None:
            await link.in_thread(self._rates.refuse)
            raise Unauthenticated(
                "user name and token do not match (a token that is older than this protocol's "
                "support needs `accel-dask user rotate-token`)"
            )
        tenant = login.principal.tenant
        quota = self._routing.current().quota_of(tenant)
        await link.in_thread(lambda: self._rates.admit(tenant, quota))
        self._check_room(tenant)
        self.leave(link)
        self._logins[link] = login
        self._counts[tenant] += 1
        return login

    def check(self, login: Login) -> None:
        """To be called before each command.

        Raises:
            Unauthenticated: the token of `login` has ended, or its user is gone.
            StoreUnavailable: as `log_in`.
        """
        user = self._routing.current().users.get(login.principal.user)
        if (
            user is None
            or user.tenant != login.principal.tenant
            or login.token_hash not in user.token_hashes(self._now_ms())
        ):
            raise Unauthenticated("the token of this connection has ended; log in again")

    def end_revoked(self) -> None:
        """Hang up on connections whose tokens have ended, whatever they are doing."""
        for link, login in self._logins.items():
            try:
                self.check(login)
            except Unauthenticated:
                link.hang_up()
            except AccelError:  # nothing is known, and nothing is answered
                return

    def drain(self) -> None:
        """End each connection as soon as it runs no command."""
        for link in self._strangers:
            link.hang_up()
        for link in self._logins:
            link.drain()

    def _proved(self, name: str, proves: Callable[[Verifiers], bool]) -> Login | None:
        user = self._routing.current().users.get(name)
        tokens = user.token_verifiers(self._now_ms()) if user else {}
        if user is None or not tokens:
            proves(_NOBODY)  # an unknown user takes as long as a wrong token
            if user is not None:
                log.warning("refused: %s needs a new token: accel-dask user rotate-token", name)
            return None
        for token_hash, verifiers in tokens.items():
            if proves(verifiers):
                principal = Principal(user=user.name, tenant=user.tenant)
                return Login(principal=principal, token_hash=token_hash, verifiers=verifiers)
        return None

    def _check_room(self, tenant: TenantId) -> None:
        for who, count, limit in (
            (f"tenant {tenant}", self._counts[tenant], "max_tenant_connections"),
            ("the gateway", len(self._logins), "max_connections"),
        ):
            if count >= getattr(self._settings, limit):
                raise ResourceExhausted(
                    f"{who} has {count} connections, its limit (gateway.{limit}); close some"
                )

    def _now_ms(self) -> int:
        return int(self._clock() * 1000)
