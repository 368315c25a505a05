"""Assembles a response from an executor's frames. See `frames` for the protocol."""

from __future__ import annotations

import logging

import pyarrow as pa

from accel_dask.errors import ExecutorUnavailable, MalformedData
from accel_dask.model.codec import decode
from accel_dask.model.serving.measured import Measured
from accel_dask.wire.frames import Frame, FrameKind, read_batch, read_error, read_schema

log = logging.getLogger(__name__)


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

    def take(self, frame: Frame) -> pa.RecordBatch | None:
        """Process a frame and return its batch, or None for a SCHEMA or END frame.

        Raises:
            AccelError: If the frame contains an error from the executor.
            ExecutorUnavailable: If the frame is malformed or out of order.
            MemoryError: If there is not enough memory to decode the frame.
        """
        kind, payload = frame.kind, frame.payload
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
