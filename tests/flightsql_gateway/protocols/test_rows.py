"""Formatting of columns as strings and rows. Each test column is a slice that contains a NULL."""

from __future__ import annotations

import json

import duckdb
import numpy as np
import pyarrow as pa
import pytest

from accel_dask.errors import UnsupportedQuery
from flightsql_gateway.protocols.rows.cells import contiguous, joined, lengths, packed, slices
from flightsql_gateway.protocols.rows.text import as_text, without_nanoseconds


def text_of(value: str) -> str:
    table = duckdb.sql(f"VALUES ({value}), (NULL), ({value})").to_arrow_table()
    column = table.column(0).combine_chunks()
    null, text = as_text(column.slice(1)).to_pylist()
    assert null is None
    assert len(as_text(column.slice(0, 0))) == 0
    return text


@pytest.mark.parametrize(
    "value",
    [
        "true", "-5", "1e20", "0.1::FLOAT", "1.50", "0::DECIMAL(18, 10)",
        "-0.00000001::DECIMAL(38, 10)", "123.5::DECIMAL(18, 7)", "DATE '0001-02-03'",
        "'infinity'::DATE", "'-infinity'::TIMESTAMP", "TIMESTAMP '1969-12-31 23:59:59.000001'",
        "'é'::ENUM('é')",
    ],
)  # fmt: skip
def test_value_format_matches_duckdb(value):
    assert (text_of(value),) == duckdb.sql(f"SELECT ({value})::VARCHAR").fetchall()[0]


@pytest.mark.parametrize(
    "value",
    [
        "[1, NULL]", "[]::INT[]", "[[1.5], NULL, []]", "[1, 2]::INT[2]", "MAP {1: [true], 2: NULL}",
        """{'a"': 'x\\"' || chr(10), 'b': {'c': NULL::INT}, 'd': [DATE '2020-01-02']}""",
    ],
)  # fmt: skip
def test_nested_value_matches_duckdb_json(value):
    (expected,) = duckdb.sql(f"SELECT to_json({value})").fetchall()[0]
    assert json.loads(text_of(value)) == json.loads(expected)


def test_format_of_bytes_intervals_zones_and_infinities():
    assert text_of(r"'\x00\xFF'::BLOB") == "00ff"
    assert text_of("INTERVAL '1 month 2 days -0.5 seconds'") == "P1M2DT-0.500000S"
    assert text_of("TIMESTAMPTZ '2020-01-01 02:00:00+02'") == "2020-01-01 00:00:00.000000"
    assert (
        text_of("[TIMESTAMPTZ '2020-01-01 02:00:00+02', 'infinity']")
        == '["2020-01-01 00:00:00.000000+00","infinity"]'
    )
    assert text_of("['inf'::DOUBLE]") == '["inf"]'


def test_nanosecond_truncation_before_1970_and_at_infinity():
    column = pa.array([1999, -1, None, 2**63 - 1], pa.timestamp("ns"))
    assert without_nanoseconds(column) == pa.array([1, -1, None, 2**63 - 1], pa.timestamp("us"))


def test_year_out_of_arrow_range_is_rejected():
    with pytest.raises(UnsupportedQuery, match="32767"):
        text_of("DATE '40000-01-01'")


def test_cells_are_joined_with_length_prefixes():
    cells = pa.array(["skipped", "é", None, ""])
    rows = joined(b"D", packed(lengths(cells).astype(">i2")), cells)
    assert contiguous(rows.slice(1)) == b"D\0\2\xc3\xa9D\xff\xffD\0\0"
    assert packed(np.arange(3, dtype="u1"), cells.slice(1)).to_pylist() == [b"\0", None, b"\2"]


def test_large_batch_is_sliced_without_losing_rows():
    batch = pa.record_batch({"n": np.arange(300_000)})
    parts = list(slices(batch))
    assert len(parts) == 3
    assert pa.concat_batches(parts) == batch


def test_slices_of_booleans_have_a_bounded_number_of_cells():
    batch = pa.record_batch({f"c{n}": np.ones(60_000, bool) for n in range(100)})
    assert max(len(part) * part.num_columns for part in slices(batch)) <= 1 << 18
