"""How `accel-dask query` and `accel-dask sql` print values that Arrow cannot format."""

from __future__ import annotations

import csv

import duckdb
import pyarrow as pa
import pytest

from accel_dask.cli.query_output import _cells, write_csv
from accel_dask.errors import UnsupportedOperation

VALUES = {
    "INTERVAL": ["0 days", "1 day 2 hours", "-14 months 3 days -100 hours -0.05 seconds", "10 s"],
    "DATE": ["infinity", "-infinity", "12000-01-31"],
    "TIMESTAMP": ["infinity", "2025-01-31 10:00:00.5"],
    "TIMESTAMPTZ": ["-infinity", "2025-01-31 10:00:00+02"],
    "TIME": ["24:00:00", "10:00:00"],
    "BLOB": [r"a\xff"],
}


@pytest.mark.parametrize("kind", VALUES)
def test_printed_values_can_be_read_back(kind: str, capsys: pytest.CaptureFixture[str]) -> None:
    with duckdb.connect(config={"threads": 1}) as engine:
        engine.execute("SET TimeZone = 'UTC'")

        def parsed(strings: list[str | None]) -> pa.Table:
            sql = f"SELECT 1 AS n, unnest(?::VARCHAR[])::{kind} AS v"
            return engine.sql(sql, params=[strings]).to_arrow_table()

        table = parsed([*VALUES[kind], None])
        write_csv(table.schema, table.to_batches(max_chunksize=1))
        written = [row["v"] or None for row in csv.DictReader(capsys.readouterr().out.splitlines())]
        assert parsed(written).equals(table)
        assert parsed([*map(str, _cells(table["v"].chunk(0))[:-1]), None]).equals(table)


def test_floats_and_nested_values() -> None:
    assert _cells(pa.array([0.1, 2], pa.float32())) == ["0.1", "2.0"]
    intervals = pa.array([[(0, 1, 1500 * 10**6)]], pa.list_(pa.month_day_nano_interval()))
    assert _cells(intervals) == ['["1 day 00:00:01.5"]']
    with pytest.raises(UnsupportedOperation, match="Cast the column"):
        _cells(pa.array([[2**31 - 1]], pa.list_(pa.date32())))
