"""Validates the lists that the Python client sends with a query, such as a local frame's columns.

The lists travel in an extra field of CommandStatementQuery, so the query needs one round trip.
"""

from __future__ import annotations

import pyarrow as pa

from accel_dask.errors import InvalidQuery, TextLimit
from accel_dask.wire.uploads import MAX_LIST_BYTES, MAX_LIST_VALUES


def count_lists(stream: bytes) -> int:
    """Return the number of parameters in an Arrow IPC stream that has one row of flat lists.

    Raises:
        InvalidQuery: If the stream contains anything else.
        TextLimit: If the lists are too large.
    """
    if not stream:
        return 0
    _check_limit(len(stream), MAX_LIST_BYTES, "bytes")
    try:
        reader = pa.ipc.open_stream(stream)
        row = reader.read_next_batch()
        row.validate(full=True)  # Arrow does not check a stream's offsets.
        is_one_row = row.num_rows == 1 and next(iter(reader), None) is None
    except (pa.ArrowException, OSError, StopIteration) as error:
        raise InvalidQuery("The parameters are not valid Arrow data.") from error
    if not is_one_row or not all(map(_is_flat_list, row.schema.types)):
        raise InvalidQuery(
            "The parameters must be exactly one row, and each value must be a list that is "
            "not nested."
        )
    _check_limit(row.nbytes, MAX_LIST_BYTES, "bytes")  # The stream can be compressed.
    _check_limit(sum(len(column.values) for column in row.columns), MAX_LIST_VALUES, "values")
    return int(row.num_columns)


def _is_flat_list(kind: pa.DataType) -> bool:
    # Dictionaries and views are excluded because they can repeat a long value at no cost.
    return bool(pa.types.is_list(kind)) and (
        pa.types.is_primitive(kind.value_type) or kind.value_type in {pa.string(), pa.binary()}
    )


def _check_limit(amount: int, limit: int, unit: str) -> None:
    if amount > limit:
        raise TextLimit(
            f"The parameters have {amount:,} {unit}, which exceeds the limit of {limit:,}."
        )
