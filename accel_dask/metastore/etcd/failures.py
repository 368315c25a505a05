"""Classifies failed etcd calls: could the call have taken effect, and can it be retried?"""

from __future__ import annotations

from enum import StrEnum
from typing import Any

import grpc

from accel_dask.errors import ConfigError, LeaseLost, StoreError, StoreUnavailable, WatchCompacted


class Meaning(StrEnum):
    NOT_DONE = "not done"
    """The etcd member did not accept the call, so the call can safely be sent to another member."""
    UNKNOWN = "unknown"
    """The call was sent, but its outcome is unknown. etcd might even apply it later."""
    STALE_LOGIN = "stale login"
    """The member rejected the call because the token is not valid."""
    REFUSED = "refused"
    """The cluster rejected the call and would reject it again."""


_NOT_DONE_DETAILS = (
    "failed to connect to all addresses",
    "connections to all backends failing",
    "etcdserver: too many requests",
    "raft proposal dropped",
)
_TOKEN_DETAILS = (
    "invalid auth token",
    "revision of auth store is old",
    "auth: revision in header is old",
    "user name is empty",
)


def meaning_of(error: grpc.RpcError) -> Meaning:
    """Classify a failed call. The result is `UNKNOWN` unless the failure is known to be safe."""
    code, details = code_of(error), details_of(error)
    if any(text in details for text in _TOKEN_DETAILS) or code is grpc.StatusCode.UNAUTHENTICATED:
        return Meaning.STALE_LOGIN
    if any(text in details for text in _NOT_DONE_DETAILS):
        return Meaning.NOT_DONE
    # Without etcd's own message, these codes come from the transport and the outcome is unknown.
    if "etcdserver: " in details and code in (
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.NOT_FOUND,
        grpc.StatusCode.OUT_OF_RANGE,
        grpc.StatusCode.PERMISSION_DENIED,
        grpc.StatusCode.RESOURCE_EXHAUSTED,
    ):
        return Meaning.REFUSED
    return Meaning.UNKNOWN


def refusal(error: grpc.RpcError, operation: str) -> StoreError | ConfigError:
    """Return the exception to raise for a call that etcd has permanently rejected."""
    details = details_of(error)
    if "lease not found" in details:
        return LeaseLost(f"{operation} failed: the lease no longer exists. Nothing was changed.")
    if "compacted" in details:
        return WatchCompacted(
            f"{operation} failed: the requested revision has been compacted (removed from "
            "etcd's history)."
        )
    if "database space exceeded" in details:
        return StoreUnavailable(
            f"{operation} failed: etcd's database is full (alarm NOSPACE). Nothing was changed. "
            "Compact and defragment the database, disarm the alarm, and start the members with "
            "--auto-compaction-retention=10m."
        )
    if "too many operations" in details:
        return StoreError(
            f"{operation} failed ({details}). Start the etcd members with --max-txn-ops=512."
        )
    if code_of(error) is grpc.StatusCode.PERMISSION_DENIED or "authentication failed" in details:
        return ConfigError(
            f"{operation} failed because etcd rejected the configured user: {details}"
        )
    return StoreError(f"etcd rejected {operation}: {details}")


def code_of(error: grpc.RpcError) -> Any:
    return error.code() if isinstance(error, grpc.Call) else None


def details_of(error: grpc.RpcError) -> str:
    return (error.details() or "") if isinstance(error, grpc.Call) else str(error)


def describe(error: grpc.RpcError) -> str:
    """Describe the error in one line, for a log or an error message."""
    code = code_of(error)
    return f"{code.name if code else type(error).__name__}: {details_of(error)[:300]}"
