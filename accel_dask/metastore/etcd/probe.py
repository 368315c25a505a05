"""Probes individual etcd members. Probing works even while etcd has no quorum."""

from __future__ import annotations

import time
from typing import Any, Final

import grpc

from accel_dask.errors import AccelError, StoreUnavailable
from accel_dask.metastore.base import MemberHealth
from accel_dask.metastore.etcd import messages as pb
from accel_dask.metastore.etcd.channel import EtcdChannel, Member
from accel_dask.metastore.etcd.failures import describe

_RESPONSE_SECONDS: Final = 3.0
_QUORUM_SECONDS: Final = 5.0
"""The time limit for a linearizable read. It is long enough for etcd to elect a new leader."""
_ATTEMPT_SECONDS: Final = 3.0
_PAUSE_SECONDS: Final = 0.2


def probe_member(channel: EtcdChannel, member: Member, key: bytes) -> MemberHealth:
    """Read `key` from the member's own copy of the data, and then through the quorum."""
    revision = 0
    try:
        local = pb.RangeRequest(key=key, count_only=True, serializable=True)
        revision = range_on(channel, member, local, _RESPONSE_SECONDS).header.revision
        range_on(channel, member, pb.RangeRequest(key=key, count_only=True), _QUORUM_SECONDS)
    except StoreUnavailable as error:
        return MemberHealth(member.address, revision, str(error))
    return MemberHealth(member.address, revision)


def range_on(channel: EtcdChannel, member: Member, request: Any, seconds: float) -> Any:
    """Send a range request to one member, and retry it for up to `seconds`.

    Raises:
        StoreUnavailable: If no attempt succeeded.
    """
    deadline = time.monotonic() + seconds
    while True:
        timeout = max(_PAUSE_SECONDS, min(_ATTEMPT_SECONDS, deadline - time.monotonic()))
        try:
            return channel.call(member, "Range", request, timeout)
        except (grpc.RpcError, AccelError) as error:
            if channel.is_closed or time.monotonic() + _PAUSE_SECONDS >= deadline:
                reason = describe(error) if isinstance(error, grpc.RpcError) else str(error)
                raise StoreUnavailable(reason) from error
        time.sleep(_PAUSE_SECONDS)
