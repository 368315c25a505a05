"""A local view of all cluster records. A watch keeps the view up to date."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Self

from accel_dask.errors import AccelError, StoreUnavailable, WaitTimedOut, WatchCompacted
from accel_dask.metastore.base import Event, KeyValue, PutEvent, StateStore, Watch
from accel_dask.metastore.keys import RECORDS, path_of
from accel_dask.metastore.leases import notify_listener
from accel_dask.metastore.records import versioned_of
from accel_dask.model.cluster import ClusterView, Record, Versioned
from accel_dask.model.ids import Path
from accel_dask.system.heap import trim_heap
from accel_dask.system.progress import StartTimeout
from accel_dask.system.retry import Backoff

logger = logging.getLogger(__name__)

_POLL_SECONDS: Final = 30.0
_BURST_EVENTS: Final = 5000
"""One update of the view applies at most this many queued watch events."""
_BACKOFF: Final = Backoff(0.1, 5.0)

_Changes = dict[Path, Versioned[Record] | None]


class Mirror:
    """A local copy of all records.

    A thread lists the records once and then watches for changes. During a metastore outage, the
    last view remains available.
    """

    def __init__(
        self,
        store: StateStore,
        on_change: Callable[[ClusterView], None] | None = None,
        *,
        ping_seconds: float = math.inf,
    ) -> None:
        """Create the mirror. `last_contact` advances at least every `ping_seconds`."""
        self._ping_seconds = ping_seconds
        self._awaited: Watch | None = None
        """The watch, while the thread is waiting for its next batch."""
        self._store = store
        self._on_change = on_change
        self._view = ClusterView(0, {})
        self._changed = threading.Condition()
        self._closing = threading.Event()
        self._last_contact = float("-inf")
        self._attempts = 1
        self._failure: AccelError | None = None
        self._watch: Watch | None = None
        self._thread = threading.Thread(target=self._run, name="store-mirror", daemon=True)

    def start(self, timeout_seconds: float = 10.0) -> Self:
        """Start the thread, and wait for the first listing unless `timeout_seconds` is 0.

        The timeout is a `StartTimeout`, so it is longer on an overloaded machine.

        Raises:
            StoreUnavailable: If no listing arrived in time. The mirror is then closed.
        """
        self._thread.start()
        if timeout_seconds <= 0:
            return self

        def is_listed(seconds: float) -> bool:
            with self._changed:
                return self._changed.wait_for(
                    lambda: self._view.revision > 0 or self._closing.is_set(), seconds
                )

        StartTimeout("The local copy of the metastore", timeout_seconds).wait(is_listed)
        if self._view.revision == 0:
            self.close()
            raise StoreUnavailable(
                f"Could not list the metastore's records within {timeout_seconds:g} s: "
                f"{self._failure}"
            )
        return self

    @property
    def view(self) -> ClusterView:
        """The latest view. Before the first listing it is empty and has revision 0."""
        return self._view

    @property
    def last_contact(self) -> float:
        """The monotonic time of the last response from the metastore.

        The time does not advance while the mirror's thread is stuck in a listener.
        """
        watch = self._awaited
        return max(self._last_contact, watch.last_contact()) if watch else self._last_contact

    def wait_for(
        self, predicate: Callable[[ClusterView], bool], timeout_seconds: float, what: str = ""
    ) -> ClusterView:
        """Wait until `predicate` is true for the latest view, and return that view.

        `what` describes the awaited condition in the error message.

        Raises:
            WaitTimedOut: If the predicate is still false after `timeout_seconds`.
        """
        deadline = time.monotonic() + timeout_seconds
        with self._changed:
            while True:
                view = self._view
                if predicate(view):
                    return view
                left = deadline - time.monotonic()
                if left <= 0 or self._closing.is_set():
                    break
                self._changed.wait(left)
        what = what or getattr(predicate, "__qualname__", repr(predicate))
        silence = time.monotonic() - self.last_contact
        raise WaitTimedOut(
            f"Timed out after {timeout_seconds:g} s waiting for: {what}. The metastore last "
            f"responded {silence:.1f} s ago, and the local copy of its records is at revision "
            f"{view.revision}."
        )

    def close(self) -> None:
        self._closing.set()
        with self._changed:
            self._changed.notify_all()
        watch = self._watch
        if watch is not None:
            watch.close()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(10)

    def __enter__(self) -> Self:
        return self if self._thread.is_alive() else self.start()

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self) -> None:
        while not self._closing.is_set():
            try:
                self._list_and_watch()
            except WatchCompacted as error:
                # This happens at most once per compaction and is not a failure, so do not back off.
                logger.info("Listing all records again: %s", error)
                self._attempts = 1
            except AccelError as error:
                self._failure = error
                if self._closing.is_set():
                    return
                logger.warning(
                    "The view stays at revision %d; listing again in %.1f s: %s",
                    self._view.revision,
                    _BACKOFF.delay(self._attempts),
                    error,
                )
            except Exception:  # A bug must not freeze the view permanently.
                logger.exception("Restarting the mirror after revision %d.", self._view.revision)
            self._closing.wait(_BACKOFF.delay(self._attempts))
            self._attempts += 1

    def _list_and_watch(self) -> None:
        listing = self._store.read(RECORDS)
        self._last_contact = time.monotonic()
        revision, items = listing.revision, deque(listing.items)
        del listing  # Free the listing early: it takes half as much memory as the view.
        # Start the watch before decoding. Decoding a large listing takes so long that etcd could
        # compact the listing's revision in the meantime.
        self._watch = watch = self._store.watch(RECORDS, revision + 1)
        watch.ping_seconds = min(watch.ping_seconds, self._ping_seconds)
        try:
            self._replace(revision, items)
            trim_heap()
            while not self._closing.is_set():
                self._follow(watch)
        finally:
            watch.close()

    def _follow(self, watch: Watch) -> None:
        self._awaited = watch
        try:
            batch = watch.next(_POLL_SECONDS)
        finally:
            self._last_contact = max(self._last_contact, watch.last_contact())
            self._awaited = None
        if batch is None:
            return
        self._attempts = 1
        events: list[Event] = list(batch.events)
        revision = batch.revision
        while len(events) < _BURST_EVENTS and (more := watch.next(0)) is not None:
            events += more.events
            revision = more.revision
        self._publish(revision, _changes_of(events))

    def _replace(self, revision: int, items: deque[KeyValue]) -> None:
        """Replace the cluster view with the records in `items`.

        `items` must be a complete listing of the metastore. Only changed records are decoded. The
        `items` queue is emptied during decoding, to limit peak memory.
        """
        changes: _Changes = dict.fromkeys(self._view.entries)
        while items:
            item = items.popleft()
            path = path_of(item.key)
            if path is None:
                continue
            known = self._view.get(path)
            unchanged = (
                known is not None
                and known.mod_revision == item.mod_revision
                and known.create_revision == item.create_revision
            )
            changes[path] = known if unchanged else versioned_of(item)
        self._publish(revision, changes)

    def _publish(self, revision: int, changes: _Changes) -> None:
        view = self._view.changed(revision, changes)
        with self._changed:
            self._view = view
            self._changed.notify_all()
        notify_listener(self._on_change, view)


def _changes_of(events: Iterable[Event]) -> _Changes:
    latest = {e.item.key if isinstance(e, PutEvent) else e.key: e for e in events}
    return {
        path: versioned_of(event.item) if isinstance(event, PutEvent) else None
        for key, event in latest.items()
        if (path := path_of(key)) is not None
    }
