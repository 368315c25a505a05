"""The metastore interface, implemented by etcd and by an in-memory store for tests.

One test suite covers both. Values are bytes. Keys are strings, relative to the cluster's prefix.
`records.py` adds typed records and commits, and `mirror.py` adds a continuously updated view.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol, Self

MAX_TRANSACTION_OPS: Final = 512
"""The maximum number of operations in one transaction. Comparisons have the same limit. Embedded
etcd members are started with this limit. An external cluster needs `--max-txn-ops=512`, since the
default is 128.
"""
MAX_REQUEST_BYTES: Final = 1_500_000
"""The maximum total size of one transaction's keys and values. etcd's own limit is 1.5 MiB."""


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key with its value and revisions. `key` does not include the cluster's prefix."""

    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    lease_id: int = 0


@dataclass(frozen=True, slots=True)
class Listing:
    """All keys under a prefix at one revision, in key order."""

    revision: int
    items: tuple[KeyValue, ...]


@dataclass(frozen=True, slots=True)
class PutEvent:
    item: KeyValue


@dataclass(frozen=True, slots=True)
class DeleteEvent:
    key: str
    mod_revision: int


Event = PutEvent | DeleteEvent


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """All events of one or more revisions, in order. A revision is never split between batches.

    A batch without events reports progress: all events up to `revision` have been delivered.
    """

    revision: int
    events: tuple[Event, ...]


@dataclass(frozen=True, slots=True)
class ModRevisionIs:
    """A condition that the key was last written at `mod_revision`.

    If `mod_revision` is 0, the key must not exist.
    """

    key: str
    mod_revision: int


@dataclass(frozen=True, slots=True)
class CreateRevisionIs:
    """A condition that the key was created at `create_revision`.

    If `create_revision` is 0, the key must not exist.
    """

    key: str
    create_revision: int


@dataclass(frozen=True, slots=True)
class NoneNewerUnder:
    """A condition that no key under `prefix` was written after `revision`.

    Deletions are ignored.
    """

    prefix: str
    revision: int


@dataclass(frozen=True, slots=True)
class NotNewer:
    """A condition that the key is absent or has not been written after `revision`."""

    key: str
    revision: int


Compare = ModRevisionIs | CreateRevisionIs | NoneNewerUnder | NotNewer


@dataclass(frozen=True, slots=True)
class PutOp:
    key: str
    value: bytes
    lease_id: int = 0


@dataclass(frozen=True, slots=True)
class DeleteOp:
    """An operation that deletes `key`. With `prefix`, it deletes all keys that begin with `key`."""

    key: str
    prefix: bool = False


Op = PutOp | DeleteOp


@dataclass(frozen=True, slots=True, kw_only=True)
class Transaction:
    """Operations that are applied atomically, and only if every comparison holds."""

    compares: tuple[Compare, ...] = ()
    ops: tuple[Op, ...]
    idempotent: bool = False
    """Whether it is harmless to apply the transaction twice. If True, the transaction is retried
    when its response is lost. If False, a lost response raises `OutcomeUnknown`.
    """


@dataclass(frozen=True, slots=True)
class MemberHealth:
    """The result of probing one member of the metastore."""

    address: str
    revision: int
    """The revision of the member's local data, or 0 if the member did not respond."""
    failure: str = ""
    """The error message if a linearizable read on the member failed, or empty if it succeeded."""


class Lease(Protocol):
    """A lease that a background thread keeps renewing until `close` is called."""

    @property
    def lease_id(self) -> int: ...

    def valid_until(self) -> float:
        """Return the earliest monotonic time at which the lease could expire.

        The lease's time to live is counted from when the last successful renewal request was sent.
        A safety margin is subtracted.
        """

    def is_lost(self) -> bool:
        """Return whether the metastore has reported the lease as expired or revoked."""

    def is_unanswered(self) -> bool:
        """Return whether the last two renewal requests got no response.

        A single missed response does not indicate an outage, because this process may have been
        suspended while it was waiting.
        """

    def close(self) -> None:
        """Stop renewing the lease and revoke it, which deletes its keys.

        If the metastore is unavailable, the keys are deleted when the lease expires.
        """


class Watch(Protocol):
    """A stream of event batches. Reconnects and failovers cause no gaps or duplicates."""

    ping_seconds: float
    """How often the watch contacts the metastore while there are no events. It can be changed."""

    def next(self, timeout: float) -> WatchBatch | None:
        """Return the next batch, or None if none arrives within `timeout` seconds.

        Raises:
            WatchCompacted: If undelivered revisions have been compacted.
            StoreMismatch: If the response came from another cluster or a rolled-back one.
        """

    def last_contact(self) -> float:
        """Return the monotonic time of the last response from the metastore."""

    def close(self) -> None: ...


class StateStore(Protocol):
    """A connection to the metastore. It is thread-safe, but must not be used across a fork.

    Every method can raise `StoreMismatch` or `StoreUnavailable`. `StoreUnavailable` guarantees that
    the call changed nothing.
    """

    def read(self, prefix: str = "", *, keys_only: bool = False) -> Listing:
        """Read all keys under `prefix` linearizably. With `keys_only`, the values are empty."""

    def get(self, key: str) -> KeyValue | None:
        """Read one key linearizably, or return None if it does not exist."""

    def commit(self, transaction: Transaction) -> int:
        """Apply `transaction` and return the revision at which it was applied.

        Raises:
            CommitConflict: If a comparison failed. Nothing was changed.
            OutcomeUnknown: If the response was lost. The caller must read the affected keys to
                learn the outcome.
            LeaseLost: If an operation refers to a lease that is gone. Nothing was changed.
            StoreError: If the transaction writes a key twice or exceeds a limit. Nothing was
                changed.
        """

    def watch(self, prefix: str, from_revision: int) -> Watch:
        """Watch the keys under `prefix`, starting at `from_revision` (1 or higher).

        If the metastore compacts a revision before the watch has delivered it, the watch ends with
        `WatchCompacted`.
        """

    def lease(
        self,
        ttl_seconds: float,
        may_renew: Callable[[], bool] | None = None,
        on_lost: Callable[[], None] | None = None,
    ) -> Lease:
        """Grant a lease and keep renewing it, three times per `ttl_seconds`.

        Args:
            may_renew: A health check. Renewals continue only while this function returns True.
                If the lease holder gets stuck, the lease therefore expires.
        """

    def probe_members(self) -> tuple[MemberHealth, ...]:
        """Probe each member of the metastore. This takes several seconds if one of them is down."""

    def read_member(self, address: str, prefix: str) -> Listing:
        """Read all keys under `prefix` from one member's local data. This needs no quorum.

        The result may be out of date. Use it only for reports, and never for decisions.
        """

    def has_revision(self, revision: int) -> bool:
        """Return whether a past revision is still available. Compaction removes old revisions."""

    def compact(self, revision: int) -> None:
        """Discard the history before `revision`."""

    def close(self) -> None:
        """Close all watches and connections, and revoke all leases."""

    def __enter__(self) -> Self: ...

    def __exit__(self, *_: object) -> None: ...
