"""The format in which the Python client sends a batch of statements over Flight.

The ticket of a DoGet call has `TICKET_PREFIX`, followed by a JSON object that maps names to SQL.
The response has one row for each statement, in the order in which the statements finish.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa

TICKET_PREFIX: Final = b"accel.batch "
MAX_TICKET_BYTES: Final = 1024 * 1024
SCHEMA: Final = pa.schema([("name", pa.string()), ("receipt", pa.string()), ("rows", pa.binary())])
"""`rows` is an Arrow IPC stream, and `receipt` is JSON.

If a statement fails, `rows` is null, and the receipt has only `query_id`, `outcome` and `reason`.
"""
