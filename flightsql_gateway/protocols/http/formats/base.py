"""The interface of a result format."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

import pyarrow as pa

from flightsql_gateway.protocols.http.messages import Provenance

PIECE_BYTES: Final = 256 * 1024
"""The approximate maximum size of a piece. A piece with a single row can be larger."""

Encoder = Callable[[pa.Schema, Iterable[pa.RecordBatch], Provenance], Iterator[bytes]]
"""A generator function that yields the body of a response in pieces.

If reading a batch raises an error, the generator lets that error propagate.
"""


@dataclass(frozen=True, slots=True)
class Format:
    """A format in which a client can receive a result."""

    name: str
    media_type: str
    encode: Encoder
    invalid_ending: bytes = b""
    """The bytes to append if a query fails in mid-response, so that readers reject the body.

    They protect clients that save a failed response and ignore the HTTP error. A format needs no
    such bytes if an incomplete body is invalid anyway.
    """
    is_compressed: bool = False

    @property
    def content_type(self) -> str:
        """The value of the `Content-Type` header."""
        is_text = self.media_type.startswith("text/")
        return f"{self.media_type}; charset=utf-8" if is_text else self.media_type
