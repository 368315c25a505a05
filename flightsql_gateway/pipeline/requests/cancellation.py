"""Calls under way: noticing that a client went away or a deadline passed, while others block.

Flight tells a handler of neither. One thread looks at every open call every few milliseconds, and
runs what the call has registered for its end. Asking Flight whether a client is still there takes
a tenth of a millisecond, so that is done less often for calls that last: many long queries of one
tenant must not take the gateway's time from the short ones of another.
"""

from __future__ import annotations

import logging
import threading
import time
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from accel_dask.errors import AccelError, DeadlineExceeded, QueryCancelled
from accel_dask.model.principal import Principal

log = logging.getLogger(__name__)

_POLL_SECONDS: Final = 0.01
_MAX_ASK_SECONDS: Final = 0.05
"""A client is asked after at least this often."""
_ASKS_PER_AGE: Final = 8
"""Before that, so often in the time that the call has lasted."""
_LINGER_SECONDS: Final = 1.0
"""The thread keeps looking this long after the last call, to spare each call a wake-up."""


@dataclass(frozen=True, slots=True)
class ClientLimit:
    """How long a client may leave what it could read."""

    seconds: float
    message: str
    """To the client, when that is over."""


_PATIENT: Final = ClientLimit(60.0, "the client read nothing of the answer for 60 s")


class CancelScope:
    """One call of a client. Closed by its handler before Flight takes its context away."""

    def __init__(
        self,
        watch: CancelMonitor,
        is_cancelled: Callable[[], bool],
        deadline: float,
        deadline_text: str,
        client_limit: ClientLimit,
    ) -> None:
        self.deadline = deadline
        """Monotonic seconds. It moves on while the client reads."""
        self._clock = watch.clock
        self._client_limit = client_limit
        self._client_until: float | None = None
        """While the client has something to read: when it must have taken it."""
        self._watch = watch
        self.is_cancelled: Final = is_cancelled
        self._deadline_text = deadline_text
        self._lock = threading.Lock()
        self._opened_at = self._clock()
        self._ask_at = self._opened_at + _POLL_SECONDS
        self._handed_over_at = 0.0
        self._ended: AccelError | None = None
        self._on_end: Callable[[], None] | None = None
        self._is_closed = False

    def remaining(self) -> float:
        """Seconds left of the deadline. Whether the client is still there is not asked, which
        takes a tenth of a millisecond: the watch does so all the time.

        Raises:
            DeadlineExceeded, QueryCancelled: none, or the call is known to be over.
        """
        left = self.deadline - self._clock()
        if self._ended is not None or left <= 0:
            self.check()
        return left

    def check(self) -> None:
        """Raise if the call is over."""
        error = self._poll()
        if error is not None:
            raise type(error)(str(error))

    # Of one thread, and in an order in which `_poll` may see them half done: no lock is needed.

    def pause(self) -> None:
        """The client has something to read: the call's own time stands still until `resume`."""
        self._handed_over_at = now = self._clock()
        self._client_until = now + self._client_limit.seconds

    def resume(self) -> None:
        """The client wants more.

        Raises:
            DeadlineExceeded, QueryCancelled: the call is known to be over.
        """
        until = self._client_until
        if until is None:
            return
        now = self._clock()
        if self._ended is not None or now >= until:
            self.check()
        self.deadline += now - self._handed_over_at
        self._client_until = None

    def has_ended(self) -> bool:
        return self._poll() is not None

    def on_end(self, action: Callable[[], None] | None) -> None:
        """Run `action`, once and on another thread, if the call ends before it is closed. It
        replaces the one before; None: nothing is to be done any more."""
        with self._lock:
            self._on_end = action

    def close(self) -> None:
        """The handler is done: never look at the client again."""
        with self._lock:
            self._is_closed = True
            self._on_end = None
        self._watch.remove(self)

    def _poll(self, *, asks: bool = True) -> AccelError | None:
        with self._lock:
            until = self._client_until  # `resume` may take it away in this moment
            if self._ended is None and not self._is_closed:
                # Under the lock, so that `close` never returns during a look at the context.
                if asks and self.is_cancelled():
                    self._ended = QueryCancelled("the client went away or cancelled")
                elif until is not None:
                    if self._clock() >= until:
                        self._ended = DeadlineExceeded(self._client_limit.message)
                elif self._clock() >= self.deadline:
                    self._ended = DeadlineExceeded(self._deadline_text)
            return self._ended

    def poll(self) -> bool:
        """Look once, and act on an end. True: it has ended."""
        now = self._clock()
        asks = now >= self._ask_at
        if asks:
            self._ask_at = now + client_check_interval(now - self._opened_at)
        if self._poll(asks=asks) is None:
            return False
        with self._lock:
            action, self._on_end = self._on_end, None
        if action is not None:
            action()
        return True


def client_check_interval(age_seconds: float) -> float:
    """Seconds until the client of a call that has lasted for so long is asked after again."""
    return min(max(age_seconds / _ASKS_PER_AGE, _POLL_SECONDS), _MAX_ASK_SECONDS)


class CancelMonitor:
    """Polls the open calls on one thread."""

    def __init__(
        self,
        on_turn: Callable[[], None] = lambda: None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`on_turn`: what else is done there, every few milliseconds while there are calls, and
        before the thread rests."""
        self.clock: Final = clock
        self._on_turn = on_turn
        self._changed = threading.Condition()
        self._open: set[CancelScope] = set()
        self._is_closing = False
        self._is_parked = False
        self._thread = threading.Thread(target=self._run, name="call-watch", daemon=True)
        self._thread.start()

    def open(
        self,
        is_cancelled: Callable[[], bool],
        deadline: float,
        deadline_text: str,
        client_limit: ClientLimit = _PATIENT,
    ) -> CancelScope:
        """A new call, watched until it is closed."""
        scope = CancelScope(self, is_cancelled, deadline, deadline_text, client_limit)
        with self._changed:
            self._open.add(scope)
            if self._is_parked:
                self._changed.notify_all()
        return scope

    def remove(self, scope: CancelScope) -> None:
        with self._changed:
            self._open.discard(scope)

    def close(self) -> None:
        with self._changed:
            self._is_closing = True
            self._changed.notify_all()

    def _run(self) -> None:
        busy_at = time.monotonic()
        while True:
            try:
                self._on_turn()
            except Exception:
                log.exception("a clean-up after a call failed")
            with self._changed:
                if not self._open and time.monotonic() - busy_at > _LINGER_SECONDS:
                    self._is_parked = True
                    self._changed.wait_for(lambda: bool(self._open) or self._is_closing)
                    self._is_parked = False
                if self._is_closing:
                    return
                scopes = tuple(self._open)
            for scope in scopes:
                busy_at = time.monotonic()
                try:
                    scope.poll()
                except Exception:  # the thread must go on for the other calls
                    log.exception("ending a call failed")
            time.sleep(_POLL_SECONDS)


class _Flag:
    """Whether a call was cancelled by its name."""

    is_set = False


class NamedQueries:
    """Calls that can be cancelled by their names, each by the user who made it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._flags: weakref.WeakValueDictionary[tuple[Principal, str], _Flag] = (
            weakref.WeakValueDictionary()
        )

    def watched(
        self, principal: Principal, name: str, is_cancelled: Callable[[], bool]
    ) -> Callable[[], bool]:
        """`is_cancelled`, also true once `cancel` was called with that name. The name is known
        for as long as the result is kept."""
        if not name:
            return is_cancelled
        flag = _Flag()
        with self._lock:
            self._flags[principal, name] = flag
        return lambda: flag.is_set or is_cancelled()

    def cancel(self, principal: Principal, name: str) -> bool:
        """Cancel the call; False: there is none (any more)."""
        with self._lock:
            flag = self._flags.get((principal, name))
        if flag is None:
            return False
        flag.is_set = True
        return True
