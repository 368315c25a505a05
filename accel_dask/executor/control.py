"""The JSON Lines protocol between a host and its executors."""

from __future__ import annotations

from typing import Any

import msgspec

Message = dict[str, Any]

_ENCODER = msgspec.json.Encoder()
_DECODER = msgspec.json.Decoder(Message)


def to_line(message: Message) -> bytes:
    return _ENCODER.encode(message) + b"\n"


class LineBuffer:
    """An incremental decoder that turns received bytes into complete messages."""

    def __init__(self) -> None:
        self._rest: list[bytes] = []

    def feed(self, data: bytes) -> list[Message]:
        """Append `data` to the buffer and return the messages that are now complete."""
        *lines, rest = data.split(b"\n")
        if lines:
            lines[0] = b"".join((*self._rest, lines[0]))
            self._rest = []
        self._rest.append(rest)
        return [_DECODER.decode(line) for line in lines if line]
