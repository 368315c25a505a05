"""Validates the lists that the Python client sends with a query, such as a local frame's columns.

The lists travel in an extra field of CommandStatementQuery, so the query needs one round trip.
"""

from __future__ import annotations

import struct
from typing import Final

import pyarrow as pa

from accel_dask.errors import InvalidQuery, TextLimit
from accel_dask.wire.uploads import MAX_LIST_BYTES, MAX_LIST_VALUES

_HEADER_FIELD: Final = 2
"""The position of `Message.header` in Arrow's Message.fbs."""
_COMPRESSION_FIELD: Final = 3
"""The position of `RecordBatch.compression` in Arrow's Message.fbs."""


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
        _check_uncompressed(stream)
        reader = pa.ipc.open_stream(stream)
        row = reader.read_next_batch()
        row.validate(full=True)  # Arrow does not check a stream's offsets.
        is_one_row = row.num_rows == 1 and next(iter(reader), None) is None
    except (pa.ArrowException, OSError, StopIteration, struct.error) as error:
        raise InvalidQuery("The parameters are not valid Arrow data.") from error
    if not is_one_row or not all(map(_is_flat_list, row.schema.types)):
        raise InvalidQuery(
            "The parameters must be exactly one row, and each value must be a list that is "
            "not nested."
        )
    _check_limit(row.nbytes, MAX_LIST_BYTES, "bytes")  # Columns can share their bytes.
    _check_limit(sum(len(column.values) for column in row.columns), MAX_LIST_VALUES, "values")
    return int(row.num_columns)


def _check_uncompressed(stream: bytes) -> None:
    """Reject compressed batches without reading them, because they can expand to any size."""
    for message in pa.ipc.MessageReader.open_stream(stream):
        if message.type == "schema":
            continue
        # Dictionaries and the batches of older versions declare their compression elsewhere.
        if message.type != "record batch" or message.metadata_version != pa.MetadataVersion.V5:
            raise InvalidQuery("The parameters must use Arrow's format V5, without dictionaries.")
        metadata = message.metadata.to_pybytes()
        header = _field(metadata, 0, _HEADER_FIELD)
        if header is None or _field(metadata, header, _COMPRESSION_FIELD) is not None:
            raise InvalidQuery("The parameters are compressed. Send them without compression.")


def _field(data: bytes, reference: int, number: int) -> int | None:
    """Return the position of a field of a FlatBuffers table, or None if the field is absent.

    `reference` is the position of the offset that points to the table.
    """
    table: int = reference + struct.unpack_from("<I", data, reference)[0]
    fields = table - struct.unpack_from("<i", data, table)[0]
    entry = 4 + 2 * number
    if entry >= struct.unpack_from("<H", data, fields)[0]:
        return None
    offset: int = struct.unpack_from("<H", data, fields + entry)[0]
    return table + offset if offset else None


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
