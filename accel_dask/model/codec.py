"""Type-checked serialization of records. The format is JSON, so that operators can read it."""

from __future__ import annotations

import hashlib
import threading
from typing import TypeVar

import msgspec

from accel_dask.errors import MalformedData

T = TypeVar("T")

_ENCODER = msgspec.json.Encoder(order="deterministic", decimal_format="string")
_DECODERS: dict[object, msgspec.json.Decoder[object]] = {}
_DECODERS_LOCK = threading.Lock()


def encode(record: object) -> bytes:
    """Encode `record` as canonical JSON, in which equal records produce equal bytes."""
    return _ENCODER.encode(record)


def decode(data: bytes, record_type: type[T]) -> T:
    """Decode `data` as a `record_type`.

    Unknown fields are ignored, so that a newer writer does not break an older reader.

    Raises:
        MalformedData: If `data` is not a valid record of that type.
    """
    decoder = _DECODERS.get(record_type) or _make_decoder(record_type)
    try:
        return decoder.decode(data)  # type: ignore[return-value]
    except msgspec.MsgspecError as error:
        raise MalformedData(f"Cannot decode a {record_type.__name__} record: {error}") from error


def _make_decoder(record_type: type[T]) -> msgspec.json.Decoder[object]:
    # msgspec does not guarantee that creating decoders is thread-safe.
    with _DECODERS_LOCK:
        if record_type not in _DECODERS:
            _DECODERS[record_type] = msgspec.json.Decoder(record_type)
        return _DECODERS[record_type]


def digest(record: object) -> str:
    """Return the hexadecimal SHA-256 hash of the record's canonical encoding."""
    return hashlib.sha256(encode(record)).hexdigest()
