"""Tickets: signed, self-contained orders. An executor runs nothing else.

A signed payload begins with its signature, HMAC-SHA-256 (RFC 2104). Of a large one, its size and
hash are signed, and come next: whoever receives it knows whose it is before making room for it.

Each tenant's tickets have a key of their own, derived from the cluster's. An executor holds
its tenant's and no other, so it can make nothing that another tenant's executors or a gateway take.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import struct
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from accel_dask.errors import InvariantViolated, StaleEpoch, Unauthenticated
from accel_dask.model.ids import EpochNumber, ShardId, TenantId
from accel_dask.model.serving.executor import Attachment

DATA_TABLE: Final = "data"
"""The table of a shard file with its rows."""
_SIGNATURE_BYTES = 32
_SIZE = struct.Struct("<Q")
HEAD_BYTES: Final = _SIGNATURE_BYTES + _SIZE.size + 32
"""Length of the head that stands before a large signed payload."""
MAX_SMALL_BYTES: Final = 64 * 1024
"""Signed payloads beyond this size are large."""
_LARGE = "large"
_KEPT_KEYS = 4096
"""Tenants whose keys are at hand."""
_INPUT_NAME = re.compile(r"input_[0-9]{1,6}")


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochToken:
    """The epoch, and the shards of it, that a fragment reads."""

    dataset: str
    epoch: EpochNumber
    shards: tuple[ShardId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """A peer executor, and the signed ticket of the part that it is asked for."""

    address: str
    ticket: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Piece:
    """One peer's share of an input."""

    alternatives: tuple[Source, ...]
    """Executors that can give the same share; tried in order, until one gives its first batch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Input:
    """A relation that a ticket's SQL names as `"<name>"`: the rows of its pieces, in their order.
    All pieces have one schema."""

    name: str
    """Name of the input in the statement: `input_0`."""
    pieces: tuple[Piece, ...]
    max_rows: int
    """Rows while this input is fetched: of all inputs of the ticket together."""
    max_bytes: int
    """Bytes of Arrow buffers while this input is fetched: of all inputs of the ticket together."""
    enough_rows: int | None = None
    """Any complete pieces that together have this many rows may stand for the whole input. None:
    all pieces are needed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ticket:
    """One fragment of a query for one executor."""

    version: int
    query_id: str
    tenant: TenantId
    sql: str
    """Physical SQL: every table is an attached shard, named by `shard_relation`, or an input."""
    parameters: bytes = b""
    """Arrow IPC stream with one row, a column per `?`; empty: none."""
    tokens: tuple[EpochToken, ...]
    expires_at_ms: int
    """Wall clock; refused afterwards."""
    timeout_ms: int
    """From the moment the executor takes it; it stands still while whoever asked reads."""
    client_idle_ms: int = 60_000
    """How long the answer waits for whoever asked to take more of it."""
    max_result_rows: int
    max_result_bytes: int = 0
    """The most bytes of the answer, in Arrow buffers; 0: the executor's quota."""
    max_cpu_ms: int = 0
    """0: the executor's quota."""
    measure: bool = False
    """Have the engine count rows scanned and peak memory, which takes it some 0.3 ms."""
    max_batch_bytes: int = 2 * 1024 * 1024
    describe_only: bool = False
    """Bind and return the schema with no rows."""
    inputs: tuple[Input, ...] = ()
    """What the executor fetches from its peers before it runs the SQL."""
    is_part: bool = False
    """For another executor's input: runs on slots of its own and has no inputs itself."""
    store_unreachable: bool = False
    """From a gateway that has lost the store, so that others may have its share of the tenant's
    concurrency. An executor whose host hears from the store refuses it."""


def shard_database(shard_id: ShardId) -> str:
    """The name under which executors attach a shard file."""
    return f"s_{shard_id}"


def shard_relation(shard_id: ShardId, table: str = DATA_TABLE) -> str:
    """The SQL name of a shard's table in an executor."""
    return f'"{shard_database(shard_id)}"."main"."{table}"'


@lru_cache(maxsize=_KEPT_KEYS)
def purpose_key(cluster_key: bytes, purpose: str) -> bytes:
    """A key of its own for each use of the cluster's key, so that nothing signed for one use
    passes for another, and none tells the cluster's key or another one."""
    return hmac.digest(cluster_key, purpose.encode(), hashlib.sha256)


@lru_cache(maxsize=_KEPT_KEYS)
def tenant_key(cluster_key: bytes, tenant: TenantId) -> bytes:
    """What signs the tickets of `tenant`; all that its executors hold."""
    return purpose_key(cluster_key, f"ticket/{tenant}")


def sign(payload: bytes, key: bytes) -> bytes:
    """`payload` behind its signature."""
    if _SIGNATURE_BYTES + len(payload) <= MAX_SMALL_BYTES:
        return _digest(payload, key) + payload
    head = _SIZE.pack(len(payload)) + hashlib.sha256(payload).digest()
    return _digest(head, purpose_key(key, _LARGE)) + head + payload


def verify(signed: bytes, key: bytes) -> bytes:
    """The payload of `signed`.

    Raises:
        Unauthenticated: the signature is not this key's, or the payload is not what was signed.
    """
    verify_begun(signed, len(signed), key)
    if len(signed) <= MAX_SMALL_BYTES:
        return signed[_SIGNATURE_BYTES:]
    payload = signed[HEAD_BYTES:]
    if hashlib.sha256(payload).digest() != signed[HEAD_BYTES - 32 : HEAD_BYTES]:
        raise _not_valid()
    return payload


def verify_begun(begun: bytes | memoryview, size: int, key: bytes) -> None:
    """Check that a signed payload of `size` bytes is signed by `key`. `begun`: all of it; of a
    large one its first `HEAD_BYTES` are enough, and tell that it is to have this size.

    Raises:
        Unauthenticated: it is not.
    """
    is_small = size <= MAX_SMALL_BYTES
    covered = begun[_SIGNATURE_BYTES : None if is_small else HEAD_BYTES]
    digest = _digest(covered, key if is_small else purpose_key(key, _LARGE))
    if not hmac.compare_digest(begun[:_SIGNATURE_BYTES], digest):
        raise _not_valid()
    if not is_small and _SIZE.unpack_from(covered)[0] != size - HEAD_BYTES:
        raise _not_valid()


def _not_valid() -> Unauthenticated:
    return Unauthenticated("the ticket's signature is not valid here")


def _digest(payload: bytes | memoryview, key: bytes) -> bytes:
    signature = _keyed(key).copy()
    signature.update(payload)
    return signature.digest()


@lru_cache(maxsize=_KEPT_KEYS)
def _keyed(key: bytes) -> hmac.HMAC:
    """With only the key in it."""
    return hmac.new(key, digestmod=hashlib.sha256)


def fence(ticket: Ticket, tenant: TenantId, attached: AbstractSet[Attachment]) -> None:
    """Check that this executor serves all that `ticket` reads.

    Raises:
        StaleEpoch: another tenant's ticket, or an epoch or shard not attached here.
    """
    if ticket.tenant != tenant:
        raise StaleEpoch(f"this executor does not serve tenant {ticket.tenant}")
    for token in ticket.tokens:
        for shard_id in token.shards:
            # A tuple is as good as an `Attachment` here, and is made in half the time.
            if (token.dataset, token.epoch, shard_id) not in attached:
                raise StaleEpoch(
                    f"epoch {token.epoch} of {ticket.tenant}.{token.dataset} is not served "
                    "here (any more); plan the query again"
                )


def check_inputs(ticket: Ticket) -> None:
    """Check the form of what `ticket` asks of other executors.

    Raises:
        InvariantViolated: whoever wrote the ticket made a mistake.
    """
    if not ticket.inputs:
        return
    if ticket.is_part:
        raise InvariantViolated(
            f"the part {ticket.query_id} has inputs of its own, which a part may not have"
        )
    names = [source.name for source in ticket.inputs]
    if len(set(names)) != len(names) or not all(map(_INPUT_NAME.fullmatch, names)):
        raise InvariantViolated(f"the inputs of {ticket.query_id} are badly named: {names}")
    for given in ticket.inputs:
        if not given.pieces or not all(piece.alternatives for piece in given.pieces):
            raise InvariantViolated(f"{given.name} of {ticket.query_id} names no executor to ask")
