"""Reads and writes MySQL packets, and parses their fields."""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa
from mysql_mimic.packets import make_eof, make_ok
from mysql_mimic.types import Capabilities, ServerStatus, uint_2

from accel_dask import errors
from accel_dask.errors import AccelError, InvalidQuery, TextLimit
from accel_dask.sql.frontends.raised_errors import raised_message
from flightsql_gateway.protocols.rows.cells import contiguous, joined, lengths, packed
from flightsql_gateway.protocols.tcp.link import Link

_FULL_FRAME: Final = 0xFFFFFF
"""The maximum size of a frame. If a frame has this size, the packet continues in the next one."""
_FLUSH_BYTES: Final = 64 * 1024
_LENGTH_BYTES: Final = {0xFC: 2, 0xFD: 3, 0xFE: 8}
_ERROR_CODES: Final[dict[type, tuple[int, str]]] = {
    errors.Unauthenticated: (1045, "28000"),
    errors.PermissionDenied: (1227, "42000"),
    errors.InvalidQuery: (1064, "42000"),
    errors.UnknownTable: (1146, "42S02"),
    errors.UnsupportedQuery: (1235, "42000"),
    errors.ReadOnly: (1792, "25006"),
    errors.DeadlineExceeded: (3024, "HY000"),
    errors.LimitExceeded: (1104, "42000"),
    errors.AdmissionError: (1226, "42000"),
    errors.EpochRetired: (1213, "40001"),
    errors.QueryCancelled: (1317, "70100"),
    errors.GatewayShuttingDown: (1053, "08S01"),
    errors.AccelError: (1105, "HY000"),
}
"""The MySQL error number and SQLSTATE for each error class."""


class Fields:
    """Reads the fields of a packet in order. Reading past the end raises `InvalidQuery`."""

    def __init__(self, packet: bytes) -> None:
        self._packet = packet
        self._position = 0

    @property
    def remaining(self) -> int:
        return len(self._packet) - self._position

    def take(self, size: int) -> bytes:
        if not 0 <= size <= self.remaining:
            raise InvalidQuery("Malformed packet: it ends in the middle of a field.")
        self._position += size
        return self._packet[self._position - size : self._position]

    def rest(self) -> bytes:
        return self.take(self.remaining)

    def integer(self, size: int, *, signed: bool = False) -> int:
        return int.from_bytes(self.take(size), "little", signed=signed)

    def counted(self) -> bytes:
        """Read a length-encoded string."""
        size = self.integer(1)
        return self.take(self.integer(_LENGTH_BYTES[size]) if size in _LENGTH_BYTES else size)

    def terminated(self) -> str:
        """Read a NUL-terminated string."""
        data = self.take(self._packet.find(b"\0", self._position) - self._position)
        self.take(1)
        return decoded(data)


def decoded(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise InvalidQuery(
            "The string is not valid UTF-8. Connect with utf8mb4, and write binary values as "
            "hexadecimal literals such as x'ff'."
        ) from error


class Channel:
    """A stream of packets. Output is buffered until `flush`, so that small responses are cheap."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._sequence = 0
        self._pending = bytearray()
        self._is_whole = False

    @property
    def response(self) -> bytearray | None:
        """The complete response to the current command, if it is still in the buffer.

        None if part of the response has already been sent.
        """
        return self._pending if self._is_whole else None

    def receive(self, limit: int) -> bytes:
        """Read the next packet.

        Raises:
            TextLimit: If the packet exceeds `limit` bytes. No further packets can be read.
        """
        header = self._link.read(4)
        size, self._sequence = int.from_bytes(header[:3], "little"), header[3] + 1
        self._is_whole = self._sequence == 1 and not self._pending
        if size > limit:
            raise TextLimit(
                f"The packet has {size:,} bytes, which exceeds the limit of {limit:,} bytes. "
                "Send less data in one request."
            )
        return self._link.read(size)

    def send(self, packet: bytes) -> None:
        for start in range(0, len(packet) + 1, _FULL_FRAME):
            frame = packet[start : start + _FULL_FRAME]
            self._pending += (len(frame) | self._sequence % 256 << 24).to_bytes(4, "little") + frame
            self._sequence += 1

    def send_response(self, response: bytes) -> None:
        """Send the packets of an earlier `response` again."""
        self._pending += response

    def send_rows(self, rows: pa.Array | list[bytes]) -> None:
        """Send one packet for each row."""
        if isinstance(rows, list) or (sizes := lengths(rows)).max() >= _FULL_FRAME:
            for row in rows if isinstance(rows, list) else rows.to_pylist():
                self.send(row)
            return
        numbers = (np.arange(len(rows)) + self._sequence) % 256
        self._pending += contiguous(joined(packed((sizes | numbers << 24).astype("<u4")), rows))
        self._sequence += len(rows)

    def send_ok(self, status: ServerStatus) -> None:
        self.send(make_ok(Capabilities.CLIENT_PROTOCOL_41, status))

    def send_eof(self, status: ServerStatus) -> None:
        self.send(make_eof(Capabilities.CLIENT_PROTOCOL_41, status))

    def send_error(self, error: AccelError) -> None:
        if isinstance(error, errors.GatewayShuttingDown):
            self._sequence = 1  # The client reads this packet as the response to its next command.
        number, state = next(_ERROR_CODES[c] for c in type(error).__mro__ if c in _ERROR_CODES)
        text = f"#{state}{error.code}: {raised_message(error) or error}"
        self.send(b"\xff" + uint_2(number) + text.encode(errors="replace"))

    def flush(self) -> None:
        data, self._pending = self._pending, bytearray()
        self._link.write(data)

    def flush_if_full(self) -> None:
        """Write the buffered output if the buffer is full. This blocks if the client is slow."""
        if len(self._pending) >= _FLUSH_BYTES:
            data, self._pending = self._pending, bytearray()
            self._is_whole = False
            self._link.write_rows(data)
