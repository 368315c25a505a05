"""Integer widths and the ordering of categoricals match pandas."""

from __future__ import annotations

import pandas as pd
import pytest

from accel_dask.client.session import Session

STEPS = """
df.t.dt.year
df.t.dt.month
df.t.dt.hour
df.t.dt.day_of_week
df.t.dt.days_in_month
df.t.dt.microsecond
df.t.dt.isocalendar()
df.groupby(df.t.dt.month).v.sum()
df.i.fillna(0)
df.i.where(df.v > 2, 5)
df.i.clip(2, 3)
df.merge(df[["v"]].head(2), on="v", how="left", indicator=True)._merge
""".strip().splitlines()


SORTED_BY = ("v",)


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    return pd.DataFrame(
        {
            "i": pd.array([1, None, 3, 1, 3, None], dtype="Int8"),
            "v": [1, 2, 3, 4, 5, 6],
            "t": pd.date_range("2024-01-30 05:00:00.25", periods=6, freq="9h", unit="us"),
        }
    )


@pytest.mark.parametrize("step", STEPS)
def test_dtypes_match_pandas(session: Session, local: pd.DataFrame, step: str) -> None:
    lazy = eval(step, {"df": session.table("t")})
    found, expected = lazy.compute(), eval(step, {"df": local})
    if expected.ndim == 2:
        pd.testing.assert_frame_equal(found, expected, check_index_type=False)
        return
    if "_merge" not in step:
        assert lazy.dtype == expected.dtype
    pd.testing.assert_series_equal(found, expected, check_index_type="groupby" in step)


def test_arithmetic_on_timestamp_fields_does_not_overflow(session: Session) -> None:
    found = (session.table("t").t.dt.year * 100_000_000).compute()
    assert set(found) == {202_400_000_000}
