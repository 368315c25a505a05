"""NumPy ufuncs, group quantiles and string padding match pandas, or suggest an alternative."""

from __future__ import annotations

import warnings

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from client_world import local_session

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session
from accel_dask.errors import AlignmentError, UnsupportedOperation

SUPPORTED = """
np.log(df.f)
np.log(df.i - 3)
np.log(df.i).mean()
np.log2(df.i)
np.log10(df[["i", "f"]])
np.log1p(df.f * 1e-13)
np.log1p(df.i - 3)
np.log1p(df.f / 0)
np.sqrt(df.i - 3)
np.sqrt(df.f)
np.exp(df.f * 300)
np.floor(df.f)
np.floor(df.i)
np.ceil(df.f - 2)
np.sign(df.f - 2)
np.sign(df.i - 3)
np.abs(df.i - 3)
np.isnan(df.f)
df.groupby("k").i.quantile([0.25, 0.75])
df.groupby("k").i.quantile([0.75, 0.25]).unstack()
df.groupby(["k", "f"], dropna=False).i.quantile([0.5])
df.groupby("k").quantile([0.25, 0.5], numeric_only=True)
df.set_index("t").resample("D").i.quantile([0.5, 0.9])
df.n.str.zfill(4)
df.n.str.isalpha()
df.n.str.isdecimal()
""".strip().splitlines()

REFUSED = {
    "np.maximum(df.i, 3)": "clip",
    "np.where(df.i > 2, 1, 0)": "case_when",
    "np.log(df.i, where=df.i > 0)": "where",
    "np.add.reduce(df.i)": "sum",
    'df.k.map(df.groupby("k").i.sum())': r"merge\(other.reset_index\(\), how='left', on='k'\)",
    'df.groupby("k").resample("MS", on="t")': "Grouper",
    "pd.crosstab(df.k, df.i, values=df.f, aggfunc='sum')": "pivot_table",
    "pd.crosstab(df.k, df.i, dropna=False)": r"size\(\).unstack\(fill_value=0\)",
    'df[["i", "f"]].corr(method="spearman")': r"dropna\(\).rank\(\).corr\(\)",
    'df.describe(include="all")': "value_counts",
    'df.k.str.split("a", n=1)': "extract",
    "df.k.str.title()": r"\.title\(",
    "df.i.sub(df.f, fill_value=0)": r"fillna\(0\)",
}


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    return pd.DataFrame(
        {
            "k": pd.Series(["b", "a", None, "a", "b", None], dtype="str"),
            "f": [1.5, np.nan, 2.5, 1.5, np.nan, 2.5],
            "i": [1, 2, 3, 4, 5, 6],
            "n": pd.Series(["-1", "+12", "7", "abcde", None, ""], dtype="str"),
            "t": pd.to_datetime(["2024-01-01", "2024-01-03"] * 3).astype("datetime64[us]"),
        }
    )


@pytest.mark.parametrize("step", SUPPORTED)
def test_result_matches_pandas(session: Session, local: pd.DataFrame, step: str) -> None:
    with warnings.catch_warnings():
        # NumPy warns about NaN and infinite results.
        warnings.simplefilter("ignore", RuntimeWarning)
        expected = eval(step, {"df": local, "np": np})
    found = eval(step, {"df": session.table("t"), "np": np})
    if not hasattr(expected, "index"):
        assert found == pytest.approx(expected)
        return
    found = found.compute()
    same = pd.testing.assert_frame_equal if found.ndim == 2 else pd.testing.assert_series_equal
    same(found, expected, check_freq=False, rtol=1e-14)


@pytest.mark.parametrize("step", REFUSED)
def test_unsupported_step_suggests_an_alternative(session: Session, step: str) -> None:
    with pytest.raises((UnsupportedOperation, AttributeError), match=REFUSED[step]) as refused:
        eval(step, {"df": session.table("t"), "np": np, "pd": apd})
    assert "head(n)" not in str(refused.value)


def test_merge_rejects_frames_of_different_sessions(session: Session) -> None:
    other, transport = local_session()
    transport.put("t", pa.table({"k": ["a"]}))
    with other, pytest.raises(AlignmentError, match=r"connect\(\)"):
        session.table("t").merge(other.table("t"), on="k")
