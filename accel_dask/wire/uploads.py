"""Extensions to Flight SQL that let the Python client send local data to the gateway."""

from __future__ import annotations

from typing import Final

CONFIRM_OPTION: Final = "accel.confirm_end"
"""The ingestion option with which a client promises to send `END_MARK` after its last batch.

Arrow's writers close a stream normally even after an error in the client. Without the mark, the
gateway could not tell such a stream from a complete one.
"""
END_MARK: Final = b"end"
"""The metadata of the last message of a complete upload."""

MAX_LIST_VALUES: Final = 250_000
"""The maximum total number of values in the lists that are sent with a query.

The limit is low because an executor needs several hundred bytes to bind each value.
"""
MAX_LIST_BYTES: Final = 8 * 1024 * 1024
"""The maximum total size of the lists that are sent with a query, as an Arrow IPC stream."""
