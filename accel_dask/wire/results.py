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

    def __init__(self) -> None:
        self.schema: pa.Schema | None = None
        self.is_complete = False
        self.has_error_frame = False
        """Whether the response ended with an ERROR frame from the executor."""
        self._measured = b""

    def take(self, frame: Frame) -> pa.RecordBatch | None:
        """Process a frame and return its batch, or None for a SCHEMA or END frame.

        Raises:
            AccelError: If the frame contains an error from the executor.
            ExecutorUnavailable: If the frame is malformed or out of order.
            MemoryError: If there is not enough memory to decode the frame.
        """
        if frame.kind is FrameKind.ERROR:
            error = read_error(frame.payload)
            self.has_error_frame = True
            raise error
        if frame.kind is FrameKind.SCHEMA and self.schema is None:
            self.schema = read_schema(frame.payload)
            return None
        if frame.kind is FrameKind.BATCH and self.schema is not None:
            return read_batch(frame.payload, self.schema)
        if frame.kind is FrameKind.END and self.schema is not None:
            self._measured = bytes(frame.payload)
            self.is_complete = True
            return None
        raise ExecutorUnavailable(
            f"The executor's response contains an unexpected {frame.kind.name} frame."
        )

    def measured(self) -> Measured | None:
        """Return the executor's measurements of the query, such as its CPU time.

        Return None if the response is incomplete or has no valid measurements.
        """
        try:
            return decode(self._measured, Measured) if self._measured else None
        except MalformedData as error:
            log.warning("Could not decode an executor's measurements of a query: %s", error)
            return None
