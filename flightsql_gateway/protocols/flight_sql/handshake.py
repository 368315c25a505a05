"""Authentication of every call, as Flight middleware; the token goes back in a header."""

from __future__ import annotations

import logging
from collections.abc import Callable

from pyarrow import flight

from accel_dask.errors import AccelError, Unauthenticated
from accel_dask.model.principal import Principal
from accel_dask.wire.flight_errors import to_flight
from flightsql_gateway.authentication.authenticator import Admission, Authenticator
from flightsql_gateway.protocols.flight_sql.refusals import without_repetition
from flightsql_gateway.protocols.flight_sql.thread_state import pin_thread_state

log = logging.getLogger(__name__)

MIDDLEWARE = "accel"


class NoHandshake(flight.ServerAuthHandler):  # type: ignore[misc]
    """Flight answers Handshake only if there is a handler. The middleware has done the work."""

    def authenticate(self, outgoing: object, incoming: object) -> None:
        """Nothing: the token is in the response's headers."""

    def is_valid(self, token: bytes) -> bytes:  # noqa: ARG002
        return b""


class SessionMiddleware(flight.ServerMiddleware):  # type: ignore[misc]
    """One call's principal."""

    def __init__(self, admission: Admission, headers: dict[str, list[str]]) -> None:
        self.admission = admission
        self.principal = admission.principal
        self.session_id = admission.session_id
        self.headers = headers
        self.on_end: Callable[[], None] | None = None
        """Runs when the call has ended, however it ended, while its context still exists."""
        self._bearer = admission.bearer

    @property
    def user_agent(self) -> str:
        return next(iter(self.headers.get("user-agent", ())), "")

    def sending_headers(self) -> dict[str, str]:
        """Asked twice per call, so it must say the same both times."""
        return {"authorization": self._bearer} if self._bearer else {}

    def call_completed(self, exception: BaseException | None) -> None:  # noqa: ARG002
        on_end, self.on_end = self.on_end, None
        if on_end is not None:
            on_end()


class SessionMiddlewareFactory(flight.ServerMiddlewareFactory):  # type: ignore[misc]
    """Lets nobody in who is not known."""

    def __init__(
        self,
        authenticator: Authenticator,
        logged_in: Callable[[Principal], None] = lambda _: None,
        refused: Callable[[], None] = lambda: None,
    ) -> None:
        """`logged_in`: told of each handshake; what it raises refuses it. `refused`: told of each
        call of nobody that is known, before its sender is; it may take its time."""
        self._authenticator = authenticator
        self._logged_in = logged_in
        self._refused = refused

    def start_call(self, info: flight.CallInfo, headers: dict[str, list[str]]) -> SessionMiddleware:
        """`headers`: their names in lower case, as HTTP/2 has them."""
        pin_thread_state()
        try:
            header = next(iter(headers.get("authorization", ())), None)
            admission = self._admitted(header)
            if info.method == flight.FlightMethod.HANDSHAKE:
                self._logged_in(admission.principal)
            return SessionMiddleware(admission, headers)
        except AccelError as error:
            log.info("refused a call of %s: %s", info.method, error)
            raised = without_repetition(to_flight(error))
        except Exception as error:  # whatever it is, the client must not see the inside
            log.exception("authentication failed unexpectedly")
            raised = without_repetition(to_flight(error))
        raise raised

    def _admitted(self, header: str | None) -> Admission:
        try:
            return self._authenticator.authenticate(header)
        except Unauthenticated:
            self._refused()
            raise
