"""The lists that are sent with a query are never decompressed."""

from __future__ import annotations

import pyarrow as pa
import pytest

from accel_dask.errors import InvalidQuery
from flightsql_gateway.protocols.flight_sql.list_parameters import count_lists

ROW = pa.record_batch({"a": [[1, 2, 3]], "b": [["x", None]]})
CODED = pa.record_batch({"a": pa.array(["x"]).dictionary_encode()})
END = b"\xff\xff\xff\xff\0\0\0\0"


def stream(row: pa.RecordBatch, **options: object) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, row.schema, options=pa.ipc.IpcWriteOptions(**options)) as writer:
        writer.write_batch(row)
    return sink.getvalue().to_pybytes()


def test_uncompressed_lists_are_counted():
    assert count_lists(stream(ROW)) == 2


@pytest.mark.parametrize("codec", ["lz4", "zstd"])
def test_compressed_data_is_rejected_before_it_is_read(codec, monkeypatch):
    compressed = stream(ROW, compression=codec)
    in_second_batch = stream(ROW).removesuffix(END) + compressed[len(ROW.schema.serialize()) :]
    old = stream(ROW, compression=codec, metadata_version=pa.MetadataVersion.V4)
    streams = compressed, in_second_batch, old, stream(CODED, compression=codec)
    assert [len(pa.ipc.open_stream(data).read_all()) for data in streams] == [1, 2, 1, 1]
    monkeypatch.delattr(pa.ipc, "open_stream")
    for data in streams:
        with pytest.raises(InvalidQuery):
            count_lists(data)
