"""`to_dask_dataframe()` gives the same result as `compute()` for every column type."""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping
from decimal import Decimal
from typing import Any

import dask
import pandas as pd
import pyarrow as pa
import pytest
from client_world import LocalTransport

from accel_dask.client.dask import reads as dask_reads
from accel_dask.client.session import Session
from accel_dask.errors import UnsupportedOperation

DAY, CLOCK = dt.datetime(2024, 2, 29, 1, 2, 3), dt.time(1, 2, 3)  # noqa: DTZ001 - has no zone
VALUES: Mapping[pa.DataType, Any] = {
    pa.bool_(): True, pa.int8(): 1, pa.int16(): 1, pa.int32(): 1, pa.int64(): 2**62,
    pa.uint8(): 1, pa.uint16(): 1, pa.uint32(): 1, pa.uint64(): 2**63 + 1,
    pa.float32(): 1.5, pa.float64(): 1.5, pa.string(): "é", pa.binary(): b"x",
    pa.decimal128(10, 2): Decimal("1.25"), pa.decimal128(9, 0): Decimal(12),
    pa.decimal128(30, 2): Decimal("1.25"), pa.date32(): DAY.date(), pa.time64("us"): CLOCK,
    pa.timestamp("us"): DAY, pa.timestamp("ns"): DAY, pa.timestamp("us", tz="UTC"): DAY,
}  # fmt: skip
"""A value of every type that a dataset can have."""
TWO_SHARDS = {
    "tenant": "acme", "dataset": "t", "epoch": 1, "shards": [{"shard": "a" * 32, "stats": {}}] * 2,
}  # fmt: skip


class Sharded(LocalTransport):
    """A transport in which every shard contains all rows."""

    def action(self, name: str, body: Mapping[str, Any], _pins: object = None) -> Any:
        return TWO_SHARDS if name == "accel.shards" else super().action(name, body)


@pytest.fixture
def transport(monkeypatch: pytest.MonkeyPatch) -> Sharded:
    made = Sharded()
    monkeypatch.setattr(dask_reads, "_connected", lambda where: made)
    return made


@pytest.mark.property
@pytest.mark.parametrize("backend", ["numpy", "numpy_nullable", "pyarrow"])
@pytest.mark.parametrize("kind", VALUES, ids=str)
def test_dask_dataframe_matches_compute_for_every_type(
    transport: Sharded, kind: pa.DataType, backend: str
) -> None:
    transport.put("t", pa.table({"v": pa.array([VALUES[kind]] * 2, kind)}), loaded=True)
    df = Session(transport).table("t")
    expected = df.compute(dtype_backend=backend)
    made = df.to_dask_dataframe(dtype_backend=backend)
    with dask.config.set(scheduler="synchronous"):
        pd.testing.assert_frame_equal(made.partitions[0].compute(), expected)
        (again,) = dask.compute(df)
        delayed = dask.delayed(lambda frame: frame)(df).compute()
    assert list(made.dtypes) == list(expected.dtypes)
    for found in (again, delayed):
        pd.testing.assert_frame_equal(found, df.compute())
    assert list(df.dtypes) == list(again.dtypes)


def test_column_projection_preserves_dtypes(transport: Sharded) -> None:
    columns = {f"c{i}": pa.array([value], kind) for i, (kind, value) in enumerate(VALUES.items())}
    transport.put("t", pa.table(columns), loaded=True)
    df = Session(transport).table("t")
    made = df.assign(double=df.c13 * 2, bins=df.c3 > 0).to_dask_dataframe()
    with dask.config.set(scheduler="synchronous"):
        found = made[["double", "c20", "c13"]].partitions[0].compute()
    assert list(found.iloc[0]) == [2.5, pd.Timestamp(DAY, tz="UTC"), 1.25]


def test_nullable_dtypes_are_preserved(transport: Sharded) -> None:
    frame = pd.DataFrame({"n": [1, None], "b": [None, True], "s": ["a", None]})
    frame = frame.astype({"n": "Int64", "b": "boolean", "s": "string"})
    transport.put("t", pa.Table.from_pandas(frame), loaded=True)
    df = Session(transport).table("t")
    made = df.assign(m=df.n + 1, other=df.n != 1).to_dask_dataframe()
    with dask.config.set(scheduler="synchronous"):
        found = made.partitions[0].compute()
    expected = frame.assign(m=frame.n + 1, other=frame.n != 1)
    pd.testing.assert_frame_equal(found, expected)
    assert list(made.dtypes) == list(expected.dtypes)


@pytest.mark.parametrize("backend", ["numpy", "numpy_nullable"])
def test_high_precision_decimals_are_rejected_with_advice(transport: Sharded, backend: str) -> None:
    long = Decimal("12345678901234567890.25")
    transport.put("t", pa.table({"v": pa.array([long], pa.decimal128(30, 2))}))
    df = Session(transport).table("t")
    with dask.config.set(scheduler="synchronous"):
        with pytest.raises(UnsupportedOperation, match=r"'v'.* 15 digits"):
            df.to_dask_dataframe(dtype_backend=backend).compute()
        found = df.to_dask_dataframe(dtype_backend="pyarrow").compute()
    assert list(found.v) == [long, long]
