"""Tickets, which are signed, self-contained query requests. An executor runs only valid tickets.

A signed payload begins with its HMAC-SHA-256 signature (RFC 2104). A large payload has a header
with its size and hash, and the signature covers only that header. The receiver can therefore
authenticate the sender before it allocates memory for the payload.

Each tenant has its own ticket key, derived from the cluster's key. An executor has only its own
tenant's key. Even a compromised executor therefore cannot sign anything that a gateway or another
tenant's executor would accept.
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

from msgspec import Struct

from accel_dask.errors import (
    InvariantViolated,
    MalformedData,
    StaleEpoch,
    Unauthenticated,
    VersionMismatch,
)
from accel_dask.model.codec import decode
from accel_dask.model.ids import EpochNumber, ShardId, TenantId
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.versions import PROTOCOL, are_compatible

DATA_TABLE: Final = "data"
"""The name of the table that contains a shard file's rows."""
PART_COLUMN: Final = "accel_n"
"""The column that assigns a row to a piece; see `Input.divided`."""
_SIGNATURE_BYTES = 32
_SIZE = struct.Struct("<Q")
HEAD_BYTES: Final = _SIGNATURE_BYTES + _SIZE.size + 32
"""The length of the header that precedes a large signed payload."""
MAX_SMALL_BYTES: Final = 64 * 1024
"""The maximum size of a payload that is signed directly. For a larger payload, only a header with
its size and hash is signed.
"""
_LARGE = "large"
_MAX_CACHED_KEYS = 4096
"""The maximum number of cached keys."""
_INPUT_NAME = re.compile(r"input_[0-9]{1,6}")


@dataclass(frozen=True, slots=True, kw_only=True)
class EpochToken:
    """Identifies the epoch and the shards that a ticket reads from one dataset."""

    dataset: str
    epoch: EpochNumber
    shards: tuple[ShardId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Source:
    """The address of another executor, and a signed ticket that requests a partial result."""

    address: str
    ticket: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Piece:
    """A part of an `Input`. All rows in the part are fetched from a single remote executor."""

    alternatives: tuple[Source, ...]
    """The executors that can provide these rows. They are tried in order until one of them responds
    with data.
    """
    is_own: bool = False
    """Whether the rows come from the coordinator's own shards, and so do not count as gathered."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Input:
    """A table of rows that is fetched from other executors. A ticket's SQL refers to it by `name`.

    The table is the concatenation of `pieces`, which all have the same schema.
    """

    name: str
    """The name of the input in the statement, such as `input_0`."""
    pieces: tuple[Piece, ...]
    max_rows: int
    """The maximum number of rows to fetch.

    The limit is cumulative: it also counts the rows already fetched for the ticket's other inputs.
    """
    max_bytes: int
    """The maximum amount of data to fetch, in Arrow bytes.

    The limit is cumulative: it also counts the data already fetched for the ticket's other inputs.
    """
    enough_rows: int | None = None
    """The number of rows that the query needs from this input, or None if it needs all of them.
    Once the completed pieces contain this many rows, the executor can skip the remaining pieces.
    """
    round: int = 0
    """The inputs of one round are fetched together, after the steps of the earlier rounds."""
    reads: tuple[str, ...] = ()
    """The steps whose results the executor adds to the ticket of each piece."""
    divided: str = ""
    """A step whose rows are divided among the pieces by their `PART_COLUMN`, or ''.

    A piece that gets no rows is not requested.
    """
    like: str = ""
    """An earlier input whose schema this input has if no piece is requested, or ''."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """A small table that the coordinator computes after it has fetched the inputs of `round`.

    The SQL can read the ticket's shards, the inputs fetched so far and the earlier steps. The
    result must stay within `max_rows` and `max_bytes`.
    """

    name: str
    sql: str
    parameters: bytes = b""
    round: int
    max_rows: int
    max_bytes: int


class Ticket(Struct, frozen=True, kw_only=True):
    """A request to one executor to run a query or a part of a query."""

    version: int
    """The sender's protocol version. See `model/versions.py`."""
    query_id: str
    tenant: TenantId
    user: str = ""
    """The user who runs the query. An executor shares its threads fairly among users."""
    sql: str
    """The SQL to run. It can read only `inputs` and shards (see `shard_relation`)."""
    parameters: bytes = b""
    """An Arrow IPC stream with one row and one column per parameter. Empty if there are none."""
    tokens: tuple[EpochToken, ...]
    expires_at_ms: int
    """The Unix time after which the ticket is rejected, on the clock of the gateway."""
    timeout_ms: int
    """The query's timeout, counted from when the executor accepts the ticket.

    Time spent waiting for the client to read the result is not counted.
    """
    client_idle_ms: int = 60_000
    """How long the executor waits for the client to read more of the result."""
    max_result_rows: int
    max_result_bytes: int = 0
    """The maximum size of the result in Arrow buffers, or 0 to use the executor's quota."""
    max_cpu_ms: int = 0
    """The maximum CPU time, or 0 to use the executor's quota."""
    measure: bool = False
    """Whether DuckDB measures scanned rows and peak memory, which costs about 0.3 ms."""
    is_small: bool = False
    """Whether `sql` may run on one thread and without DuckDB's optimizer; see `Verdict`."""
    max_batch_bytes: int = 2 * 1024 * 1024
    describe_only: bool = False
    """Whether the executor only binds the query and returns its schema, with no rows."""
    inputs: tuple[Input, ...] = ()
    """The partial results that the executor fetches from other executors before it runs the SQL."""
    steps: tuple[Step, ...] = ()
    tables: dict[str, bytes] = {}
    """In a part's ticket, the results of the steps that `sql` reads, as Arrow IPC streams."""
    is_part: bool = False
    """Whether this ticket computes a partial result for another executor. Such a ticket has no
    inputs of its own, and does not count toward the concurrency limit of ordinary queries.
    """
    is_background: bool = False
    """Whether no client waits for the result. Such a ticket does not resume a suspended executor,
    and does not delay a suspension.
    """
    executors: tuple[str, ...] = ()
    """The executors that are allowed to run the ticket. If the tuple is empty, any executor can.

    Each executor is identified by its incarnation, a random ID that changes with every start. An
    address would not be specific enough, because a later executor can reuse the port.
    """
    clock_offsets_ms: dict[str, int] = {}
    """How far the clock of each host is ahead of the gateway's, by worker name. The default is 0.

    The gateway measures the offsets with its probes, so clocks need not be synchronized.
    """


@dataclass(frozen=True, slots=True)
class _AnyTicket:
    """A ticket of any protocol version. Only `version` is decoded, because all tickets have it."""

    version: int


def decode_ticket(payload: bytes) -> Ticket:
    """Decode a ticket whose signature has been verified.

    Raises:
        VersionMismatch: If the sender's protocol version is not compatible with this one.
        MalformedData: If the ticket is malformed.
    """
    try:
        ticket = decode(payload, Ticket)
    except MalformedData:
        _check_version(decode(payload, _AnyTicket).version)
        raise
    _check_version(ticket.version)
    return ticket


def _check_version(version: int) -> None:
    if not are_compatible(version, PROTOCOL):
        raise VersionMismatch(
            f"The gateway uses protocol {version}, but the executor's host uses protocol "
            f"{PROTOCOL}. Protocol versions can differ by at most 1. Upgrade the older process."
        )


def shard_database(shard_id: ShardId) -> str:
    """Return the database name under which executors attach a shard file."""
    return f"s_{shard_id}"


def shard_relation(shard_id: ShardId, table: str = DATA_TABLE) -> str:
    """Return the qualified SQL name of a shard's table in an executor."""
    return f'"{shard_database(shard_id)}"."main"."{table}"'


@lru_cache(maxsize=_MAX_CACHED_KEYS)
def purpose_key(cluster_key: bytes, purpose: str) -> bytes:
    """Derive a separate key for one purpose.

    A signature made for one purpose is invalid for every other purpose. A derived key does not
    reveal the cluster's key or any other derived key.
    """
    return hmac.digest(cluster_key, purpose.encode(), hashlib.sha256)


@lru_cache(maxsize=_MAX_CACHED_KEYS)
def tenant_key(cluster_key: bytes, tenant: TenantId) -> bytes:
    """Return the key that signs the tickets of `tenant`.

    The tenant's executors receive only this key, not the cluster's key.
    """
    return purpose_key(cluster_key, f"ticket/{tenant}")


def key_id(key: bytes) -> str:
    """Return a short ID for `key`. The key cannot be recovered from the ID."""
    return purpose_key(key, "id")[:4].hex()


def sign(payload: bytes, key: bytes) -> bytes:
    """Return `payload` prefixed with its signature."""
    if _SIGNATURE_BYTES + len(payload) <= MAX_SMALL_BYTES:
        return _digest(payload, key) + payload
    head = _SIZE.pack(len(payload)) + hashlib.sha256(payload).digest()
    return _digest(head, purpose_key(key, _LARGE)) + head + payload


def verify(signed: bytes, *keys: bytes) -> bytes:
    """Verify that `signed` was signed with one of `keys`, and return its payload.

    Raises:
        Unauthenticated: If the signature does not match a key or the payload.
    """
    verify_begun(signed, len(signed), *keys)
    if len(signed) <= MAX_SMALL_BYTES:
        return signed[_SIGNATURE_BYTES:]
    payload = signed[HEAD_BYTES:]
    if hashlib.sha256(payload).digest() != signed[HEAD_BYTES - 32 : HEAD_BYTES]:
        raise _not_valid()
    return payload


def verify_begun(head: bytes | memoryview, size: int, *keys: bytes) -> None:
    """Verify the signature of a payload of `size` bytes, given only the start of the payload.

    The signature must have been made with one of `keys`. For a large payload, this function does
    not check the content. Call `verify` when the whole payload has arrived.

    Args:
        head: The entire signed payload if it is small. For a large one, the first `HEAD_BYTES` are
            enough to verify the signature and the size.

    Raises:
        Unauthenticated: If the signature or size does not match.
    """
    is_small = size <= MAX_SMALL_BYTES
    covered = head[_SIGNATURE_BYTES : None if is_small else HEAD_BYTES]
    for key in keys:
        digest = _digest(covered, key if is_small else purpose_key(key, _LARGE))
        if hmac.compare_digest(head[:_SIGNATURE_BYTES], digest):
            break
    else:
        raise _not_valid()
    if not is_small and _SIZE.unpack_from(covered)[0] != size - HEAD_BYTES:
        raise _not_valid()


def _not_valid() -> Unauthenticated:
    return Unauthenticated("The ticket's signature is not valid.")


def _digest(payload: bytes | memoryview, key: bytes) -> bytes:
    signature = _keyed(key).copy()
    signature.update(payload)
    return signature.digest()


@lru_cache(maxsize=_MAX_CACHED_KEYS)
def _keyed(key: bytes) -> hmac.HMAC:
    """Return a cached HMAC object for `key`. Callers must copy the object before updating it."""
    return hmac.new(key, digestmod=hashlib.sha256)


def fence(ticket: Ticket, tenant: TenantId, attached: AbstractSet[Attachment]) -> None:
    """Check that this executor has attached every shard that `ticket` reads.

    Raises:
        StaleEpoch: If the ticket is for another tenant, or an epoch or shard is not attached.
    """
    if ticket.tenant != tenant:
        raise StaleEpoch(f"This executor does not serve tenant {ticket.tenant}.")
    for token in ticket.tokens:
        for shard_id in token.shards:
            # A plain tuple compares equal to an `Attachment`, and is twice as fast to create.
            if (token.dataset, token.epoch, shard_id) not in attached:
                raise StaleEpoch(
                    f"This executor does not serve epoch {token.epoch} of "
                    f"{ticket.tenant}.{token.dataset}. Retry the query."
                )


def check_inputs(ticket: Ticket) -> None:
    """Check that the inputs of `ticket` are well formed.

    Raises:
        InvariantViolated: If an input is malformed. This indicates a bug in the sender.
    """
    if not (ticket.inputs or ticket.steps or ticket.tables):
        return
    if ticket.is_part and (ticket.inputs or ticket.steps):
        raise InvariantViolated(
            f"Ticket {ticket.query_id} computes a partial result, so it must not have inputs of "
            "its own."
        )
    made: list[Input | Step] = [*ticket.inputs, *ticket.steps]
    names = [*(one.name for one in made), *ticket.tables]
    if len(set(names)) != len(names) or not all(map(_INPUT_NAME.fullmatch, names)):
        raise InvariantViolated(
            f"The inputs of ticket {ticket.query_id} have invalid or duplicate names: {names}."
        )
    for given in ticket.inputs:
        if not given.pieces or not all(piece.alternatives for piece in given.pieces):
            raise InvariantViolated(
                f"Input {given.name} of ticket {ticket.query_id} lists no executor to fetch its "
                "rows from."
            )
        earlier = {one.name for one in made if one.round < given.round}
        if unknown := {*given.reads, given.divided, given.like} - {"", *earlier}:
            raise InvariantViolated(
                f"Input {given.name} of ticket {ticket.query_id} depends on {min(unknown)}, which "
                "no earlier round provides."
            )
