"""Parsing of the type metadata that pandas writes to a Parquet footer."""

from __future__ import annotations

import json
import random
from pathlib import Path

import pandas as pd
import pyarrow.parquet as pq

from accel_dask.model.datasets.pandas_metadata import nullable_columns

NULLABLE = {
    "Int64": [1, None], "UInt8": [1, None], "Float32": [0.5, None], "boolean": [True, None],
    "string": ["a", None], "int64[pyarrow]": [1, None], "string[pyarrow]": ["a", None],
}  # fmt: skip
PLAIN = {
    "int64": [1, 2], "float64": [0.5, None], "bool": [True, False], "str": ["a", None],
    "category": ["a", None], "datetime64[us]": [None, None],
}  # fmt: skip


def footer(tmp_path: Path) -> bytes:
    """Return the metadata of a file with one column per type, each named after its type."""
    columns = {name: pd.Series(values, dtype=name) for name, values in (NULLABLE | PLAIN).items()}
    pd.DataFrame(columns).to_parquet(tmp_path / "1.parquet")
    found: bytes = pq.read_metadata(tmp_path / "1.parquet").metadata[b"pandas"]
    return found


def test_columns_are_nullable_where_pandas_reads_them_back_as_such(tmp_path: Path) -> None:
    assert nullable_columns(footer(tmp_path)) == NULLABLE.keys()
    read = pd.read_parquet(tmp_path / "1.parquet")
    assert {name for name in read if getattr(read[name].dtype, "na_value", 0) is pd.NA} == set(
        NULLABLE
    )


def test_invalid_metadata_gives_empty_result(tmp_path: Path) -> None:
    others: list[object] = [
        None, 1, "x", [], {}, {"columns": None}, {"columns": [1]}, {"columns": [{"name": "n"}]},
    ]  # fmt: skip
    assert {nullable_columns(json.dumps(one).encode()) for one in others} == {frozenset()}
    whole, draw = footer(tmp_path), random.Random(5)
    for _ in range(300):
        damaged = bytearray(whole)
        for _ in range(4):
            damaged[draw.randrange(len(damaged))] = draw.randrange(256)
        nullable_columns(bytes(damaged))
