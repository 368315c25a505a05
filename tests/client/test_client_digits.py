"""No precision is lost for values that exceed a float, a microsecond or a 64-bit integer."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from decimal import Decimal
from random import Random
from typing import Any

import client_probes
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from client_world import LocalTransport, local_session, same

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session
from accel_dask.errors import InvalidQuery

LAST = pd.Timestamp("2023-12-31 23:59:59.999999999").value
"""A timestamp that rounding to microseconds would move into the next year."""
INSTANTS = pa.array([LAST, LAST + 1, LAST - 1, -1, None, LAST + 86_400 * 10**9], pa.timestamp("ns"))
WIDE = [
    Decimal("1234567890123456789.25"), Decimal("-3.50"), None, Decimal("0.10"),
    Decimal("99999999999999999999.99"), Decimal(1),
]  # fmt: skip
ROWS = pa.table(
    {
        "a": INSTANTS,
        "z": INSTANTS.cast(pa.timestamp("ns", "UTC")),
        "u": pa.array([1704067199999999, 1704067200000000, 5, -1, None, 7], pa.timestamp("us")),
        "d": pa.array(WIDE, pa.decimal128(38, 2)),
        "e": pa.array([1, -3, None, 0, 9, 1], pa.int64()).cast(pa.decimal128(38, 2)),
        "h": pa.array([Decimal(2**70), 5, None, 1, 1, 1], pa.decimal128(38, 0)),
        "big": pa.array([2**63 + 1, 5, None, 1, 1, 1], pa.uint64()),
        "txt": ["2024-01-01T00:00:00", "2024-01-01", "2024-01-01 10:00:00.123", None,
                "2024-05-05 10:00", "1999-12-31"],
        "off": ["2024-01-01T00:00:00+02:00", "2024-01-01 00:00:00Z", None,
                "2024-01-01T00:00:00-0500", "2024-01-01T00:00:00", "2024-01-01T00:00:00+01:00"],
        "row": range(6),
    }
)  # fmt: skip
PROBES = r"""
df.a
df.z
df[df.a == pd.Timestamp('2023-12-31 23:59:59.999999999')].row
df[df.a == '2023-12-31 23:59:59.999999999'].row
df[df.a == np.datetime64('2023-12-31T23:59:59.999999999')].row
df[df.a > '2023-12-31 23:59:59.999999999'].row
df[df.a.isin([pd.Timestamp('2023-12-31 23:59:59.999999999')])].row
df[df.z == pd.Timestamp('2023-12-31 23:59:59.999999999',tz='UTC')].row
df[df.z <= '2023-12-31 23:59:59.999999998'].row
df[df.a == df.a.max()].row
df[df.a == df.a.min()].row
df[df.z == df.z.max()].row
df.a.between('2023-12-31 23:59:59.999999998', '2023-12-31 23:59:59.999999999')
df.a.diff()
df.z.diff()
df.a - df.u
df.a - pd.Timestamp('2023-12-31')
df.a - pd.Timedelta(1,'ns')
df.a + pd.Timedelta('1D')
df.z + pd.Timedelta(5,'ns')
df.u + pd.Timedelta(5,'ns')
df.a.dt.year
df.a.dt.microsecond
df.a.dt.nanosecond
df.u.dt.nanosecond
df.a.dt.second
df.a.dt.floor('D')
df.a.dt.floor('s')
df.a.dt.ceil('D')
df.z.dt.floor('h')
df.z.dt.tz_convert('Europe/Paris')
df.z.dt.tz_convert(None)
df.a.dt.tz_localize('UTC')
df.z.dt.tz_localize(None)
df.z.dt.tz_convert('Europe/Paris').dt.year
df.a.dt.strftime('%Y-%m-%d %H:%M:%S')
(df.a - df.u).dt.total_seconds()
(df.a - df.u).dt.days
(df.a.diff()).max()
(df.a.diff()) > pd.Timedelta(1,'ns')
(df.a.diff()).sum()
(df.a - df.u) == (df.u - df.u)
(df.a - df.a) * 2
(df.a-df.u) / pd.Timedelta('1s')
df.a.max()
df.a.min()
df.z.max()
df.a.nunique()
df.groupby(df.a.dt.year).row.sum()
df.groupby('a').row.sum()
df.groupby(pd.Grouper(key='a',freq='YE')).row.sum()
df.sort_values('a').row
df.a.fillna(pd.Timestamp('2024-01-01'))
df.a.where(df.row>2, df.u)
df.a.astype('datetime64[us]')
df.a.astype('datetime64[s]')
df.u.astype('datetime64[s]')
df.u.astype('datetime64[ms]')
pd.concat([df.a,df.u])
df.a.shift(1)
df.a.value_counts()
df.merge(df[['a','row']],on='a')
df.merge(df[['u','row']],left_on='a',right_on='u')
df.d
df.e
df.d.sum()
df.e.sum()
df.d.max()
df.d.min()
df.h
df.big
df.h.max()
df.d * 2
df.e * 2
df.d + df.e
df[df.d == D('1234567890123456789.25')].row
df[df.d > D('99999999999999999999.98')].row
df.d.isin([D('99999999999999999999.99')])
df.groupby('row').d.sum()
df.groupby('row').d.max()
df.groupby('d').row.sum()
df.d.fillna(D('1.11'))
df.d.fillna(0)
df.d.where(df.row>0)
df.d.clip(upper=5)
pd.concat([df.d,df.e])
df.sort_values('d').row
df.d.mean()
df.set_index('d').row
df.d.value_counts()
pd.to_datetime(df.txt, format='mixed')
pd.to_datetime(df.off, utc=True, format='ISO8601')
pd.to_datetime(df.txt, utc=True, format='mixed')
pd.to_datetime(df.u, utc=True)
df.dropna().d.abs()
-df.dropna().d
df.dropna().d.round(1)
df.dropna().d.cumsum()
df.dropna().d.round(2).max()
df.d.astype(float)
""".strip().splitlines()


@pytest.fixture(scope="module")
def world() -> Iterator[tuple[Session, LocalTransport]]:
    session, transport = local_session()
    transport.put("t", ROWS, ("row",))
    yield session, transport
    session.close()


def run(probe: str, frame: Any, module: Any) -> Any:
    found = eval(probe, {"df": frame, "pd": module, "np": np, "D": Decimal})
    return found.compute() if hasattr(found, "compute") else found


def test_no_operation_loses_precision(world: tuple[Session, LocalTransport]) -> None:
    theirs = ROWS.to_pandas()
    for probe in PROBES:
        is_ordered = not any(word in probe for word in ("groupby", "merge", "concat", "counts"))
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            ours, expected = run(probe, world[0].table("t"), apd), run(probe, theirs, pd)
        ours, expected = client_probes._shaped(ours), client_probes._shaped(expected)
        same(ours, expected, ordered=is_ordered)


def test_decimals_become_floats_only_without_loss(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("t")
    assert str(df.e.compute().dtype) == "float64"
    assert df.d.compute().tolist() == WIDE
    assert df.d.sum() == sum(one for one in WIDE if one is not None)
    assert isinstance(df.e.sum(), float)
    exact = df[["d", "e"]].compute(dtype_backend="pyarrow")
    assert set(map(str, exact.dtypes)) == {"decimal128(38, 2)[pyarrow]"}


def test_string_with_utc_offset_requires_utc(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("t")
    for make in (lambda: apd.to_datetime(df.off), lambda: df.off.astype("datetime64[us]")):
        with pytest.raises(InvalidQuery, match="utc=True"):
            make().compute()


def test_string_conversion_fails_instead_of_truncating(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("t")
    text = df[df.row == 2].txt + "456789"
    for times in (apd.to_datetime(text), apd.to_datetime(text, utc=True)):
        with pytest.raises(InvalidQuery, match=r"\.str\[:26\]"):
            times.compute()
    assert apd.to_datetime(text.str[:26]).dt.microsecond.compute().tolist() == [123456]
    number = df.row.astype(str) + ".5"
    with pytest.raises(InvalidQuery, match=r"astype\(float\)"):
        number.astype(int).compute()
    assert number.astype(float).astype(int).compute().tolist() == list(range(6))


def test_mean_of_wide_decimals_does_not_overflow() -> None:
    session, transport = local_session()
    most = Decimal("9" * 36 + ".25")
    values = pa.array([most, most, None, most], pa.decimal128(38, 2))
    whole = pa.array([Decimal("9" * 38)] * 4, pa.decimal128(38, 0))
    transport.put("t", pa.table({"d": values, "w": whole}))
    d = session.table("t").d
    found = d.describe().compute()
    assert found["mean"] == found["max"] == d.mean() == float(most)
    assert found["std"] == 0
    assert session.table("t").w.mean() == float("9" * 38)
    session.close()


@pytest.mark.parametrize(("digits", "scale"), [(5, 2), (15, 6), (18, 4), (38, 10), (38, 30)])
def test_decimals_convert_to_the_nearest_float(digits: int, scale: int) -> None:
    """Arrow's own cast is often off by one bit. See findings/."""
    random = Random(scale)
    largest = 10 ** min(digits, 15)
    written = [Decimal(random.randrange(-largest, largest)).scaleb(-scale) for _ in range(2000)]
    session, transport = local_session()
    transport.put("t", pa.table({"d": pa.array([*written, None], pa.decimal128(digits, scale))}))
    found = session.table("t").d.compute()
    assert found.dropna().tolist() == [float(value) for value in written]
    assert found.isna().sum() == 1
    session.close()
