"""Parses client messages and builds server messages, for version 3.0 of the protocol."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from accel_dask.errors import AccelError
from accel_dask.sql.frontends.postgres.sqlstate import State, sqlstate_of
from accel_dask.sql.frontends.postgres.types import Field, PgType
from accel_dask.sql.frontends.raised_errors import raised_message

Message = tuple[bytes, bytes]
"""The type and the body of a message."""

STALE_STATEMENT: Final = "cached plan must not change result type; prepare it again"
_HEAD: Final = struct.Struct("!cI").unpack_from
_COLUMN: Final = struct.Struct("!IhIhih")


class Body:
    """Reads the fields of a message in order. A missing or malformed field raises InvalidQuery."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def take(self, size: int) -> bytes:
        if not 0 <= size <= len(self._data) - self._position:
            raise State.PROTOCOL_VIOLATION.error("insufficient data left in message")
        self._position += size
        return self._data[self._position - size : self._position]

    def numbers(self, layout: str) -> tuple[int, ...]:
        """Read big-endian integers. `layout` is a `struct` format string."""
        return struct.unpack(f"!{layout}", self.take(struct.calcsize(f"!{layout}")))

    def count(self) -> int:
        return int.from_bytes(self.take(2))

    def counted(self, layout: str) -> tuple[int, ...]:
        count = self.count()
        return self.numbers(f"{count}{layout}") if count else ()

    def text(self) -> str:
        start, end = self._position, self._data.find(0, self._position)
        if end < 0:
            raise State.PROTOCOL_VIOLATION.error("insufficient data left in message")
        self._position = end + 1
        return decoded(self._data[start:end])

    def cell(self) -> bytes | None:
        (size,) = self.numbers("i")
        return None if size == -1 else self.take(size)

    def end(self) -> None:
        if self._position != len(self._data):
            raise State.PROTOCOL_VIOLATION.error("invalid message format")


def decoded(data: bytes) -> str:
    """Decode `data` as UTF-8.

    Raises:
        InvalidQuery: If `data` is not valid UTF-8 or contains a zero byte.
    """
    try:
        if 0 not in data:
            return data.decode()
    except UnicodeDecodeError:
        pass
    raise State.CHARACTER_NOT_IN_REPERTOIRE.error('invalid byte sequence for encoding "UTF8"')


def message(kind: bytes, *parts: bytes | str) -> bytes:
    """Build a message of type `kind`. Each string in `parts` is terminated with a zero byte."""
    body = b"".join([part if isinstance(part, bytes) else _string(part) for part in parts])
    return kind + (len(body) + 4).to_bytes(4) + body


def _string(text: str) -> bytes:
    return text.replace("\0", " ").encode(errors="replace") + b"\0"


def split(data: bytes) -> list[Message] | None:
    """Return the messages in `data`, or None if it does not consist of complete messages."""
    found, start, size = [], 0, len(data)
    while start < size:
        if start + 5 > size:
            return None
        kind, length = _HEAD(data, start)
        body, start = start + 5, start + 1 + length
        if not body <= start <= size:
            return None
        found.append((kind, data[body:start]))
    return found


PARSE_COMPLETE: Final = message(b"1")
BIND_COMPLETE: Final = message(b"2")
CLOSE_COMPLETE: Final = message(b"3")
NO_DATA: Final = message(b"n")
EMPTY_QUERY: Final = message(b"I")
PORTAL_SUSPENDED: Final = message(b"s")
READY: Final = {status: message(b"Z", status) for status in (b"I", b"T", b"E")}


def authentication(step: int, *parts: bytes | str) -> bytes:
    return message(b"R", step.to_bytes(4), *parts)


def command_complete(tag: str) -> bytes:
    return b"C%b%b\0" % ((len(tag) + 5).to_bytes(4), tag.encode("ascii"))


def error_response(error: AccelError, severity: str = "ERROR") -> bytes:
    """Build an ErrorResponse. Its detail field contains the code of `error`."""
    text = raised_message(error) or str(error)[:4000]
    # This routine name makes asyncpg and PgJDBC prepare the statement again.
    routine = ["RRevalidateCachedQuery"] if text == STALE_STATEMENT else []
    return message(
        b"E",
        f"S{severity}",
        f"V{severity}",
        f"C{sqlstate_of(error)}",
        f"M{text}",
        f"D{error.code}",
        *routine,
        "",
    )


def parameter_description(kinds: Sequence[PgType]) -> bytes:
    return message(b"t", len(kinds).to_bytes(2), *(kind.oid.to_bytes(4) for kind in kinds))


def row_description(columns: Sequence[Field]) -> bytes:
    """Build a RowDescription, or NoData if `columns` is empty."""
    body = len(columns).to_bytes(2)
    for name, kind, is_binary in columns:
        body += _string(name) + _COLUMN.pack(0, 0, kind.oid, kind.size, kind.modifier, is_binary)
    return b"T" + (len(body) + 4).to_bytes(4) + body if columns else NO_DATA
