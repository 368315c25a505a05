"""The context that every command handler receives: the caller and the gateway's components."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from msgspec import Struct

from accel_dask.config import GatewaySettings
from accel_dask.errors import UnsupportedQuery
from accel_dask.model.principal import Principal
from accel_dask.model.routing import RoutingTable
from flightsql_gateway.observability.receipts import Receipts
from flightsql_gateway.pipeline.pipeline import Pipeline
from flightsql_gateway.pipeline.requests.options import TIME_ZONE, Options
from flightsql_gateway.pipeline.translation.duckdb import DUCKDB
from flightsql_gateway.protocols.flight_sql.bindings import Bindings
from flightsql_gateway.protocols.flight_sql.open_sessions import FlightSession, OpenSessions
from flightsql_gateway.protocols.flight_sql.token_zone import ZoneSetting
from flightsql_gateway.protocols.sessions.commands import SetTimeZone, command_of
from flightsql_gateway.uploads.service import Caller, Uploads


class FlightCall(Struct, frozen=True, kw_only=True):
    """An authenticated Flight call."""

    principal: Principal
    table: RoutingTable
    """The routing table at the start of the call. It includes datasets hidden from the caller."""
    pipeline: Pipeline
    settings: GatewaySettings
    sessions: OpenSessions
    session_id: str
    receipts: Receipts
    bindings: Bindings
    handle_keys: tuple[bytes, ...]
    """The keys that verify tickets and statement handles. The first key also signs them."""
    is_cancelled: Callable[[], bool]
    temporary_token: Callable[[], str]
    """Issues an expiring bearer token for the caller."""
    user_agent: str
    """The user agent of the client library."""
    options: Options
    time_zone: str
    """The zone that the session has set, or else the zone in the call's header, or else UTC."""
    zone_setting: ZoneSetting
    send_zone: Callable[[ZoneSetting], bool]
    """A function that sends the client a new bearer token and a cookie with the time zone.

    See `SessionMiddleware.send_zone`.
    """
    keeps_zone: bool
    """Whether the call itself carries `time_zone`, so that any other gateway would use it too."""
    uploads: Uploads
    caller: Caller

    @property
    def session(self) -> FlightSession:
        return self.sessions.find(self.principal, self.session_id)

    @property
    def visible_table(self) -> RoutingTable:
        """The tables that the caller sees; see `AuthorizationStage.visible`.

        If the call's headers request specific epochs, the table describes those epochs. A requested
        epoch is ignored if it no longer exists.
        """
        return self.pipeline.access.visible(self.principal, self.table, self.options.pins)

    def recording_errors(self, sql: str) -> AbstractContextManager[None]:
        """Return a context manager that writes a receipt for `sql` if an error is raised."""
        return self.pipeline.recording_errors(self.principal, DUCKDB.name, sql)

    def is_command(self, sql: str) -> bool:
        """Return whether `sql` is a session command, such as BEGIN or SET.

        This method raises the same errors as `command_of`.
        """
        with self.recording_errors(sql):
            return command_of(sql, self.principal.tenant) is not None

    def apply_command(self, sql: str, *, reads_headers: bool = True) -> bool:
        """Execute `sql` if it is a session command, and return whether it was one.

        `reads_headers` is False if the client is known to ignore the headers of this response.
        """
        with self.recording_errors(sql):
            command = command_of(sql, self.principal.tenant)
            if isinstance(command, SetTimeZone):
                if not reads_headers and (command.zone or "UTC") != self.time_zone:
                    raise UnsupportedQuery(
                        "The ADBC driver cannot keep a time zone that is set by an unprepared "
                        "update. Run the statement with execute instead of executescript."
                    )
                self.set_time_zone(command.zone)
            elif command is not None:
                self.sessions.apply(self.principal, self.session_id, command)
        return command is not None

    def set_time_zone(self, name: str) -> None:
        """Set the session's time zone, or reset it if `name` is empty."""
        if name != self.zone_setting.name:
            session, setting = self.session, ZoneSetting(self.zone_setting.changes + 1, name)
            session.awaits_token = not self.send_zone(setting)
            session.zone = setting
            self.sessions.store(self.session_id, session)

    def check_zone_is_kept(self, sql: str) -> None:
        """Reject the query `sql` if only this gateway knows the session's time zone.

        Otherwise, the client's results would silently change when it reaches another gateway.

        Raises:
            UnsupportedQuery: If the client has ignored the token and the cookie with the setting.
        """
        if self.keeps_zone:
            return
        if (session := self.session).awaits_token:
            session.awaits_token = False
            return
        with self.recording_errors(sql):
            raise UnsupportedQuery(
                f"The session's time zone is {self.time_zone}, but this client returns neither the "
                "new token nor the cookie that carries the zone. The zone would be lost on another "
                f"gateway. Enable cookies, or send the header {TIME_ZONE} with every call."
            )
