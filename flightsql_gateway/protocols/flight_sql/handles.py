"""Tickets and prepared-statement handles.

Both are signed and self-contained. Any gateway can therefore accept them, and no gateway has to
store them.
"""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.errors import InvalidQuery, MalformedData, Unauthenticated
from accel_dask.model.codec import decode, encode
from accel_dask.model.ids import TenantId
from accel_dask.model.serving.ticket import sign, verify


@dataclass(frozen=True, slots=True, kw_only=True)
class StatementHandle:
    """A statement and its bound parameter values."""

    version: int = 1
    tenant: TenantId
    sql: str
    parameters: bytes = b""
    """The parameter values, as an Arrow IPC stream with one row."""
    parameter_count: int = 0
    name: str = ""
    """The statement's unique name. `Bindings` uses it as a cache key.

    Empty if the statement has no parameters.
    """


def issue(handle: StatementHandle, key: bytes) -> bytes:
    """Serialize and sign `handle` for a client."""
    return sign(encode(handle), key)


def redeem(data: bytes, tenant: TenantId, *keys: bytes) -> StatementHandle:
    """Verify and decode a handle that a user of `tenant` has sent.

    Raises:
        InvalidQuery: If the handle was not issued by this cluster, or belongs to another tenant.
    """
    try:
        handle = decode(verify(data, *keys), StatementHandle)
    except (MalformedData, Unauthenticated) as error:
        raise InvalidQuery(
            "The statement handle is not valid on this cluster. Prepare or send the statement "
            "again."
        ) from error
    if handle.tenant != tenant:
        raise InvalidQuery(
            "The statement handle is not valid on this cluster. Prepare or send the statement "
            "again."
        )
    return handle
