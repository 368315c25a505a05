"""Caches the signature keys of an OIDC provider, and fetches new keys when they are rotated.

Keys are fetched on a separate thread, and the cached keys remain in use during a fetch. A slow or
unavailable provider therefore delays only the logins that need an uncached key.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Final

from accel_dask.errors import ProviderUnavailable
from accel_dask.wire import oidc
from accel_dask.wire.public_keys import PublicKey, parse_key_set

log = logging.getLogger(__name__)

REFRESH_SECONDS: Final = 60.0
"""The refresh interval for keys that are in use. If the provider withdraws a key, the gateway can
still accept it for this long.
"""
MIN_FETCH_SECONDS: Final = 2.0
"""The minimum time between two fetches. This limit is needed because any client can trigger a fetch
by sending an unknown key ID.
"""
MAX_WAIT_SECONDS: Final = 10.0
MAX_WAITING: Final = 64
"""The maximum number of logins that can wait for one provider. Each of them occupies a thread."""


def fetch_keys(issuer: str) -> tuple[PublicKey, ...]:
    """Fetch the issuer's current keys, or raise `ProviderUnavailable`."""
    url = oidc.endpoint(oidc.discover(issuer), "jwks_uri")
    document = oidc.fetch_json(url)
    if not isinstance(document.get("keys"), list):
        raise ProviderUnavailable(f"{url} did not return a JSON Web Key Set.")
    return parse_key_set(document)


class IssuerKeys:
    """The keys of one issuer. Thread-safe."""

    def __init__(
        self,
        issuer: str,
        fetch: Callable[[str], tuple[PublicKey, ...]] = fetch_keys,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], object] = time.sleep,
    ) -> None:
        self._issuer, self._fetch, self._clock, self._sleep = issuer, fetch, clock, sleep
        self._keys: tuple[PublicKey, ...] = ()
        self._lock = threading.Lock()
        self._fetched_at = float("-inf")
        """The time at which the last fetch succeeded or failed."""
        self._has_failed = False
        self._pending: threading.Event | None = None
        """An event that is set when the current fetch ends."""
        self._waiting = threading.BoundedSemaphore(MAX_WAITING)

    def current(self) -> tuple[PublicKey, ...]:
        """Return the cached keys, and start a fetch if they are old. Never blocks."""
        if self._pending is None and self._clock() - self._fetched_at > REFRESH_SECONDS:
            self._start_fetch()
        return self._keys

    def find(self, key_id: object) -> tuple[PublicKey, ...]:
        """Return the keys that have the ID `key_id`. If `key_id` is None, return all keys.

        If no cached key matches, this waits for a fetch. It also waits if the keys have not been
        used for a long time, because the provider might have withdrawn a key in that time.
        """
        is_outdated = self._clock() - self._fetched_at > 2 * REFRESH_SECONDS
        if (is_outdated and not self._has_failed) or not _matching(self.current(), key_id):
            self.refresh()
        return _matching(self._keys, key_id)

    def refresh(self) -> None:
        """Fetch the keys, and wait up to `MAX_WAIT_SECONDS` for the result."""
        done = self._start_fetch()
        if self._waiting.acquire(blocking=False):
            try:
                done.wait(MAX_WAIT_SECONDS)
            finally:
                self._waiting.release()

    def _start_fetch(self) -> threading.Event:
        with self._lock:
            if self._pending is None:
                done = threading.Event()
                threading.Thread(target=self._run, args=(done,), name="keys", daemon=True).start()
                self._pending = done
            return self._pending

    def _run(self, done: threading.Event) -> None:
        try:
            self._sleep(max(self._fetched_at + MIN_FETCH_SECONDS - self._clock(), 0))
            self._keys, self._has_failed = self._fetch(self._issuer), False
        except Exception as error:
            self._has_failed = True
            log.warning(
                "Cannot fetch the keys of %s, so its %d cached keys remain in use. %s",
                self._issuer,
                len(self._keys),
                error,
                exc_info=not isinstance(error, ProviderUnavailable),
            )
        finally:
            with self._lock:
                self._fetched_at, self._pending = self._clock(), None
            done.set()


def _matching(keys: tuple[PublicKey, ...], key_id: object) -> tuple[PublicKey, ...]:
    return tuple(key for key in keys if key_id is None or key.key_id == key_id)
