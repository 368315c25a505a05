"""Leader election among masters, and the fencing token that the leader holds."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import closing
from typing import Final, Self

from accel_dask.errors import (
    AccelError,
    CommitConflict,
    OutcomeUnknown,
    StoreUnavailable,
    WatchCompacted,
)
from accel_dask.metastore.base import (
    CreateRevisionIs,
    Lease,
    ModRevisionIs,
    PutEvent,
    PutOp,
    StateStore,
    Transaction,
    Watch,
)
from accel_dask.metastore.keys import key_of
from accel_dask.metastore.leases import is_renewal_allowed, notify_listener
from accel_dask.metastore.records import get_record
from accel_dask.model.codec import encode
from accel_dask.model.ids import Revision
from accel_dask.model.member import LEADER_PATH, META_PATH, ClusterMeta, FencingToken, Leader

logger = logging.getLogger(__name__)

_POLL_SECONDS: Final = 0.5
_RETRY_SECONDS: Final = 0.5


def is_leader(token: FencingToken) -> CreateRevisionIs:
    """Return a condition that is true only while the master with `token` is the leader."""
    return CreateRevisionIs(key_of(LEADER_PATH), token.create_revision)


class Campaign:
    """A master's participation in leader elections, which continues until `close` is called.

    An elected master remains the leader for as long as its lease is renewed. `may_renew` is a
    health check of the master's control loop. If it keeps returning False for `ttl_seconds`, the
    lease expires and another master is elected. While `may_lead` returns False, the master does not
    stand for election, and resigns if it is the leader. Callbacks run on this object's background
    thread.
    """

    def __init__(
        self,
        store: StateStore,
        make_leader: Callable[[], Leader],
        ttl_seconds: float,
        may_renew: Callable[[], bool] | None = None,
        on_elected: Callable[[FencingToken], None] | None = None,
        on_lost: Callable[[], None] | None = None,
        *,
        may_lead: Callable[[], bool] = lambda: True,
    ) -> None:
        self._store = store
        self._make_leader = make_leader
        self._ttl = ttl_seconds
        self._may_renew = may_renew
        self._may_lead = may_lead
        self._on_elected = on_elected
        self._on_lost = on_lost
        self._key = key_of(LEADER_PATH)
        self._won: tuple[FencingToken, Lease] | None = None
        self._lease: Lease | None = None
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="leader-campaign", daemon=True)

    def start(self) -> Self:
        self._thread.start()
        return self

    def token(self) -> FencingToken | None:
        """Return this master's fencing token, or None if it is not the leader.

        Also return None if the leader's lease was not renewed in time and might have expired.
        """
        won = self._won
        if won is None:
            return None
        token, lease = won
        if lease.is_lost() or time.monotonic() >= lease.valid_until():
            return None
        return token

    def close(self) -> None:
        """Leave the election, and resign immediately if this master is the leader."""
        self._closing.set()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(10)

    def __enter__(self) -> Self:
        return self if self._thread.is_alive() else self.start()

    def __exit__(self, *_: object) -> None:
        self.close()

    def _run(self) -> None:
        while not self._closing.is_set():
            try:
                self._one_term()
            except AccelError as error:
                logger.warning("Restarting the leader election: %s", error)
                self._closing.wait(_RETRY_SECONDS)
            except Exception:  # Keep trying, or the cluster could be left without a leader.
                logger.exception("Restarting the leader election.")
                self._closing.wait(_RETRY_SECONDS)
            finally:
                self._end_term()

    def _one_term(self) -> None:
        """If there is a leader, wait for its term to end. Otherwise, try to become the leader."""
        if (leader := self._store.get(self._key)) is not None:
            self._follow(leader.create_revision)
            return
        if not (is_renewal_allowed(self._may_renew) and self._may_lead()):
            self._closing.wait(_RETRY_SECONDS)
            return
        meta = get_record(self._store, META_PATH)
        if meta is None or not isinstance(meta.record, ClusterMeta):
            logger.info("Postponing the election because the cluster has no meta record yet.")
            self._closing.wait(_RETRY_SECONDS)
            return
        self._lease = lease = self._store.lease(self._ttl, self._may_renew)
        create_revision = self._try_to_lead(lease, meta.mod_revision)
        if create_revision:
            token = FencingToken(meta.record.incarnation, Revision(create_revision))
            self._won = (token, lease)
            logger.info("Elected leader with fencing token %s.", token)
            notify_listener(self._on_elected, token)
            self._follow(create_revision)

    def _try_to_lead(self, lease: Lease, meta_revision: int) -> int:
        """Try to become the leader by creating the leader record.

        Return the revision of the new record, or 0 if the attempt failed. It fails if another
        master created the record first, or if the cluster's meta record has changed since
        `meta_revision`.
        """
        record = encode(self._make_leader())
        transaction = Transaction(
            compares=(
                CreateRevisionIs(self._key, 0),
                ModRevisionIs(key_of(META_PATH), meta_revision),
            ),
            ops=(PutOp(self._key, record, lease.lease_id),),
        )
        try:
            return self._store.commit(transaction)
        except CommitConflict:
            return 0
        except OutcomeUnknown:
            leader = self._store.get(self._key)
            return leader.create_revision if leader and leader.lease_id == lease.lease_id else 0

    def _follow(self, create_revision: int) -> None:
        """Wait until the leader record that was created at `create_revision` is gone.

        If this master is the leader, the wait also ends when it loses its lease. The wait continues
        if the metastore is unavailable, or if etcd compacts its history and so interrupts the
        watch.
        """
        while self._keeps_following():
            try:
                self._read_and_watch(create_revision)
            except WatchCompacted:
                logger.debug("Reading the leader record again because its watch was compacted.")
            except StoreUnavailable as error:
                logger.warning("Cannot read the leader record; retrying: %s", error)
                self._closing.wait(_RETRY_SECONDS)
            else:
                return

    def _read_and_watch(self, create_revision: int) -> None:
        # Watch from the revision of the read, since the record's own revision may be compacted.
        listing = self._store.read(self._key)
        if all(item.create_revision != create_revision for item in listing.items):
            return
        with closing(self._store.watch(self._key, listing.revision + 1)) as watch:
            while self._keeps_following():
                if self._is_gone(watch, create_revision):
                    return

    def _keeps_following(self) -> bool:
        return not self._closing.is_set() and not self._term_is_over()

    def _is_gone(self, watch: Watch, create_revision: int) -> bool:
        batch = watch.next(min(_POLL_SECONDS, self._ttl / 10))
        for event in batch.events if batch else ():
            if isinstance(event, PutEvent):
                if event.item.key == self._key and event.item.create_revision != create_revision:
                    return True
            elif event.key == self._key:
                return True
        return False

    def _term_is_over(self) -> bool:
        return self._won is not None and (self._won[1].is_lost() or not self._may_lead())

    def _end_term(self) -> None:
        won, self._won = self._won, None
        lease, self._lease = self._lease, None
        if won is not None:
            logger.warning("No longer the leader (fencing token %s).", won[0])
            notify_listener(self._on_lost)
        if lease is not None:
            lease.close()
