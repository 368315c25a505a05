"""The metastore on etcd, using its v3 gRPC API."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, Self
from weakref import WeakSet

from accel_dask.config import StoreSettings
from accel_dask.errors import CommitConflict, OutcomeUnknown, StoreUnavailable, WatchCompacted
from accel_dask.metastore.base import (
    Compare,
    CreateRevisionIs,
    KeyValue,
    Listing,
    MemberHealth,
    ModRevisionIs,
    NoneNewerUnder,
    NotNewer,
    Op,
    PutOp,
    Transaction,
)
from accel_dask.metastore.etcd import messages as pb
from accel_dask.metastore.etcd.channel import Deadlines, EtcdChannel
from accel_dask.metastore.etcd.lease import EtcdLease
from accel_dask.metastore.etcd.probe import probe_member, range_on
from accel_dask.metastore.etcd.renewal_client import LeaseProcess
from accel_dask.metastore.etcd.watch import EtcdWatch, KeySpace
from accel_dask.metastore.transactions import check_transaction
from accel_dask.system.interruptible import begin

logger = logging.getLogger(__name__)

_PAGE_KEYS: Final = (500, 5000)
"""The number of keys per page of a listing, for the first attempt and for a retry.

A listing is retried if etcd compacts its history before the last page has been read.
"""
_UNPAGED: Final = 0


class EtcdStore:
    """Implements `StateStore`. It connects on first use."""

    def __init__(
        self,
        settings: StoreSettings,
        deadlines: Deadlines | None = None,
        *,
        renew_in_subprocess: bool = False,
        hang_seconds: Callable[[], float] | None = None,
    ) -> None:
        """Initialize the client. See `open_store` for the options that concern leases."""
        self.cert_file: Final = settings.cert_file
        """The certificate file that identifies this client. Empty if there is none."""
        self._channel = EtcdChannel(settings, deadlines)
        self._keys = KeySpace(settings.prefix)
        self._lock = threading.Lock()
        self._leases: WeakSet[EtcdLease] = WeakSet()
        self._watches: WeakSet[EtcdWatch] = WeakSet()
        self._renewing = LeaseProcess(settings, hang_seconds) if renew_in_subprocess else None
        self._closed = False

    def read(self, prefix: str = "", *, keys_only: bool = False) -> Listing:
        for page_keys in _PAGE_KEYS:
            try:
                return self._read_pages(prefix, keys_only, page_keys)
            except WatchCompacted:
                logger.info(
                    "Listing %r again because its revision was compacted between pages.", prefix
                )
        # As a last resort, read all keys in one request, which a compaction cannot interrupt.
        return self._read_pages(prefix, keys_only, _UNPAGED)

    def get(self, key: str) -> KeyValue | None:
        response = self._channel.read("Range", pb.RangeRequest(key=self._keys.key(key)))
        return self._keys.key_value(response.kvs[0]) if response.kvs else None

    def commit(self, transaction: Transaction) -> int:
        check_transaction(transaction)
        request = pb.TxnRequest(
            compare=[self._compare(compare) for compare in transaction.compares],
            success=[self._op(op) for op in transaction.ops],
        )
        response, repeated = self._channel.write("Txn", request, idempotent=transaction.idempotent)
        if response.succeeded:
            return int(response.header.revision)
        compares = ", ".join(map(str, transaction.compares[:5]))
        if repeated:
            # The first attempt may have been applied, and so made the comparison fail.
            raise OutcomeUnknown(
                "The outcome of a retried transaction is unknown: its first attempt might "
                "already have been applied. The retry failed because one of these conditions "
                f"no longer holds: {compares}"
            )
        raise CommitConflict(
            f"Nothing was changed because one of these conditions does not hold: {compares}"
        )

    def watch(self, prefix: str, from_revision: int) -> EtcdWatch:
        with self._lock:
            self._check_open()
            watch = EtcdWatch(self._channel, self._keys, prefix, from_revision)
            self._watches.add(watch)
            return watch

    def lease(
        self,
        ttl_seconds: float,
        may_renew: Callable[[], bool] | None = None,
        on_lost: Callable[[], None] | None = None,
    ) -> EtcdLease:
        self._check_open()
        lease = EtcdLease(self._channel, ttl_seconds, may_renew, on_lost, self._renewing)
        with self._lock:
            self._leases.add(lease)
        return lease

    def probe_members(self) -> tuple[MemberHealth, ...]:
        probes: list[Future[MemberHealth]] = []
        for member in self._channel.members:
            probes.append(Future())
            probe = partial(probe_member, self._channel, member, self._keys.key(""))
            begin(probe, "etcd-probe", probes[-1])
        return tuple(probe.result() for probe in probes)

    def read_member(self, address: str, prefix: str) -> Listing:
        member = next(member for member in self._channel.members if member.address == address)
        first, end = self._keys.span(prefix)
        request = pb.RangeRequest(key=first, range_end=end, serializable=True)
        response = range_on(self._channel, member, request, self._channel.deadlines.read)
        return Listing(response.header.revision, tuple(map(self._keys.key_value, response.kvs)))

    def has_revision(self, revision: int) -> bool:
        try:
            self._channel.read("Range", pb.RangeRequest(key=self._keys.key(""), revision=revision))
        except WatchCompacted:
            return False
        return True

    def compact(self, revision: int) -> None:
        try:
            self._channel.write("Compact", pb.CompactionRequest(revision=revision), idempotent=True)
        except WatchCompacted:
            logger.debug("Revision %d was already compacted.", revision)

    def close(self) -> None:
        with self._lock:
            self._closed = True
            watches, leases = tuple(self._watches), tuple(self._leases)
        for watch in watches:
            watch.close()
        for lease in leases:
            lease.stop_renewing()
        reachable = True
        for lease in leases:
            reachable = lease.revoke(send=reachable)
        if self._renewing is not None:
            self._renewing.close()
        self._channel.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _check_open(self) -> None:
        if self._closed:
            raise StoreUnavailable("The metastore connection is closed.")

    def _read_pages(self, prefix: str, keys_only: bool, page_keys: int) -> Listing:
        first, end = self._keys.span(prefix)
        items: list[KeyValue] = []
        revision = 0
        more = True
        while more:
            request = pb.RangeRequest(
                key=first,
                range_end=end,
                limit=page_keys,
                revision=revision,
                keys_only=keys_only,
            )
            response = self._channel.read("Range", request)
            items += map(self._keys.key_value, response.kvs)
            revision = revision or response.header.revision
            more = response.more
            if more:
                first = response.kvs[-1].key + b"\0"
        return Listing(revision, tuple(items))

    def _compare(self, compare: Compare) -> Any:
        match compare:
            case ModRevisionIs(key, revision):
                return pb.Compare(
                    result=pb.EQUAL,
                    target=pb.MOD,
                    key=self._keys.key(key),
                    mod_revision=revision,
                )
            case CreateRevisionIs(key, revision):
                return pb.Compare(
                    result=pb.EQUAL,
                    target=pb.CREATE,
                    key=self._keys.key(key),
                    create_revision=revision,
                )
            case NotNewer(key, revision):
                return pb.Compare(
                    result=pb.LESS,
                    target=pb.MOD,
                    key=self._keys.key(key),
                    mod_revision=revision + 1,
                )
            case NoneNewerUnder(prefix, revision):
                first, end = self._keys.span(prefix)
                return pb.Compare(
                    result=pb.LESS,
                    target=pb.MOD,
                    key=first,
                    range_end=end,
                    mod_revision=revision + 1,
                )

    def _op(self, op: Op) -> Any:
        if isinstance(op, PutOp):
            put = pb.PutRequest(key=self._keys.key(op.key), value=op.value, lease=op.lease_id)
            return pb.RequestOp(request_put=put)
        if op.prefix:
            first, end = self._keys.span(op.key)
        else:
            first, end = self._keys.key(op.key), b""
        return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=first, range_end=end))
