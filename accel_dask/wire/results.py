"""An executor's answer to a ticket, put together from its frames; see `frames`."""

from __future__ import annotations

import logging

import pyarrow as pa

from accel_dask.errors import ExecutorUnavailable, InvariantViolated
from accel_dask.model.codec import decode
from accel_dask.model.serving.measured import Measured
from accel_dask.wire.frames import Frame, FrameKind, read_batch, read_error, read_schema

log = logging.getLogger(__name__)


class Incoming:
    """What has come so far. Each frame is given to `take`, in its turn."""

    def __init__(self) -> None:
        self.schema: pa.Schema | None = None
        self.is_whole = False
        self.has_told = False
        """Whether it ended with an error of the executor's own."""
        self._measured = b""

    def take(self, frame: Frame) -> pa.RecordBatch | None:
        """The batch in `found`; None: it was the schema or the end.

        Raises:
            AccelError: the executor's own.
            ExecutorUnavailable: it is no frame of an answer, or not in its turn.
            MemoryError: there is no room for it.
        """
        if frame.kind is FrameKind.ERROR:
            told = read_error(frame.payload)
            self.has_told = True
            raise told
        if frame.kind is FrameKind.SCHEMA and self.schema is None:
            self.schema = read_schema(frame.payload)
            return None
        if frame.kind is FrameKind.BATCH and self.schema is not None:
            return read_batch(frame.payload, self.schema)
        if frame.kind is FrameKind.END and self.schema is not None:
            self._measured = bytes(frame.payload)
            self.is_whole = True
            return None
        raise ExecutorUnavailable(f"unexpected {frame.kind.name} frame")

    def measured(self) -> Measured | None:
        """What the executor measured, once the answer is whole; None: it did not tell."""
        try:
            return decode(self._measured, Measured) if self._measured else None
        except InvariantViolated as error:
            log.warning("an executor told something unknown of a query's cost: %s", error)
            return None
