"""Encodes and decodes the Arrow frames of a response. See `frames` for the protocol."""

from __future__ import annotations

import logging
from functools import lru_cache
from typing import Final, NoReturn

import pyarrow as pa

from accel_dask.errors import ExecutorUnavailable, MalformedData
from accel_dask.model.codec import decode
from accel_dask.model.serving.measured import Measured
from accel_dask.wire.frames import Frame, FrameKind, Payload, frame, read_error

log = logging.getLogger(__name__)

_MAX_CACHED_SCHEMA_BYTES: Final = 4096
_UNREADABLE: Final = (pa.ArrowException, OSError, EOFError, ValueError, KeyError, TypeError)
"""The exceptions that decoding a malformed payload can raise."""


def batch_frame(batch: pa.RecordBatch) -> list[Payload]:
    return frame(FrameKind.BATCH, batch.serialize())


def read_schema(payload: memoryview) -> pa.Schema:
    """Decode the payload of a SCHEMA frame.

    Raises:
        ExecutorUnavailable: If the payload is malformed.
    """
    try:
        if len(payload) <= _MAX_CACHED_SCHEMA_BYTES:
            return _cached_schema(bytes(payload))
        return pa.ipc.read_schema(pa.py_buffer(payload))
    except _UNREADABLE as error:
        _raise_undecodable(error)


@lru_cache(maxsize=256)
def _cached_schema(message: bytes) -> pa.Schema:
    return pa.ipc.read_schema(pa.py_buffer(message))


def read_batch(payload: memoryview, schema: pa.Schema) -> pa.RecordBatch:
    """Decode and validate the payload of a BATCH frame, without copying it.

    Raises:
        ExecutorUnavailable: If the payload is malformed or does not match `schema`.
    """
    try:
        batch = pa.ipc.read_record_batch(pa.py_buffer(payload), schema)
        batch.validate()
        return batch
    except _UNREADABLE as error:
        _raise_undecodable(error)


def _raise_undecodable(error: Exception) -> NoReturn:
    if isinstance(error, MemoryError):  # ArrowMemoryError also matches `_UNREADABLE`.
        raise error
    raise ExecutorUnavailable(f"Could not decode the executor's response: {error}") from error


class Incoming:
    """The state of a response that is being received. Pass each frame to `take`, in order."""

    schema: pa.Schema = None
    """The schema of the result, or None until it has arrived."""
    message: bytes | memoryview = b""
    """The most recent batch as an Arrow IPC message, until the response is complete."""
    is_complete = False
    has_error_frame = False
    """Whether the response ended with an ERROR frame from the executor."""
    measured: Measured | None = None
    """The executor's measurements. None until the result is complete, or if none were sent."""

    def take(self, received: Frame) -> pa.RecordBatch | None:
        """Process a frame and return its batch, or None for a SCHEMA or END frame.

        Raises:
            AccelError: If the frame contains an error from the executor.
            ExecutorUnavailable: If the frame is malformed or out of order.
            MemoryError: If there is not enough memory to decode the frame.
        """
        kind, payload = received.kind, received.payload
        if self.schema is None:
            if kind is FrameKind.SCHEMA:
                self.schema = read_schema(payload)
                return None
        elif kind is FrameKind.BATCH:
            self.message = payload
            return read_batch(payload, self.schema)
        elif kind is FrameKind.END:
            self.is_complete, self.message = True, b""
            try:
                self.measured = decode(bytes(payload), Measured) if payload else None
            except MalformedData as error:
                log.warning("Could not decode an executor's measurements of a query: %s", error)
            return None
        if kind is FrameKind.ERROR:
            reported = read_error(payload)
            self.has_error_frame = True
            raise reported
        raise ExecutorUnavailable(
            f"The executor's response contains an unexpected {kind.name} frame."
        )
