"""Pivot tables and crosstabs, including their margins, match pandas."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session
from accel_dask.errors import UnsupportedOperation

TABLES = """
df.pivot_table("i", "k", "m", "sum", margins=True)
df.pivot_table("v", "k", "m", margins=True)
df.pivot_table(["v", "i"], "k", "m", "sum", margins=True)
df.pivot_table("i", "y", aggfunc="sum", margins=True)
df.pivot_table(["i"], "y", aggfunc="mean", margins=True, margins_name="total")
df.pivot_table(["i", "v"], ["y", "k"], "m", "max", margins=True)
df.pivot_table("i", "k", ["m", "y"], "sum", fill_value=0, margins=True)
df.pivot_table("i", "y", "b", "count", margins=True)
df.pivot_table(["i"], "k", "b", "sum", dropna=False, margins=True)
df.pivot_table("i", "k", "m", "nunique", margins=True).loc["All", "All"]
df[["k", "m", "i", "v"]].pivot_table(index="k", columns="m", aggfunc="sum", margins=True)
df.assign(c=pd.cut(df.i, [-1, 4, 9])).pivot_table("v", "c", "m", "sum", margins=True)
df.assign(c=pd.cut(df.i, [-1, 4, 9])).pivot_table("v", "m", "c", "sum", margins=True)
df.pivot_table("i", df.k, "m", "sum")
df.pivot_table("i", df.t.dt.floor("D"), df.k.str.upper().rename("K"), "sum")
df.pivot_table("i", pd.Grouper(key="t", freq="MS"), "k", "sum")
df.pivot_table("i", ["k", df.b], aggfunc="sum")
df.pivot_table(["i", "v"], "k", "m", {"i": "sum", "v": "max"}, margins=True)
df.pivot_table(index="k", aggfunc={"v": "max", "i": "sum"})
pd.pivot_table(df, values="i", index="k", columns="m", aggfunc="sum", margins=True)
pd.crosstab(df.k, df.m)
pd.crosstab(df.k, df.m, normalize=0)
pd.crosstab(df.k, df.m, normalize=1, margins=True)
pd.crosstab(df.k, df.k, margins=True)
pd.crosstab(df.t, df.k, margins=True)
pd.crosstab(df.k, df.m, margins=True)
pd.crosstab(df.y, df.b, margins=True, margins_name="total", normalize=True)
pd.crosstab(df.k, df.m, margins=True, normalize="index")
pd.crosstab(df.k, df.m, margins=True, normalize="columns")
pd.crosstab(df.k, pd.cut(df.i, [-1, 4, 9], labels=["low", "high"]), margins=True)
""".strip().splitlines()


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    chance = np.random.default_rng(2)
    days = chance.integers(0, 90, 60)
    return pd.DataFrame(
        {
            "k": pd.Series(chance.choice(list("abcd"), 60), dtype="str"),
            "m": pd.Series(chance.choice(["x", "y", "z"], 60), dtype="str").where(days > 9),
            "v": chance.choice([np.nan, 1.5, 2.5, 4.0], 60),
            "i": chance.integers(0, 9, 60),
            "y": chance.choice([2024, 2025], 60),
            "b": chance.choice([True, False], 60),
            "t": np.datetime64("2024-01-01", "us") + days.astype("timedelta64[D]"),
        }
    )


@pytest.mark.parametrize("step", TABLES)
def test_pivot_table_matches_pandas(session: Session, local: pd.DataFrame, step: str) -> None:
    expected, found = (
        eval(step, {"df": df, "pd": module})
        for df, module in ((local, pd), (session.table("t"), apd))
    )
    found = found.compute() if hasattr(found, "compute") else found
    if isinstance(expected, pd.DataFrame):
        pd.testing.assert_frame_equal(found, expected, check_freq=False)
    else:
        assert found == expected


@pytest.mark.parametrize(
    "step",
    [
        'df.pivot_table("i", "k", "m", "sum", margins=True, margins_name="a")',
        'pd.crosstab(df.k, df.m, margins=True, margins_name="x")',
    ],
)
def test_margins_name_must_not_collide_with_a_key(
    session: Session, local: pd.DataFrame, step: str
) -> None:
    with pytest.raises(ValueError, match="margins"):
        eval(step, {"df": local, "pd": pd})
    with pytest.raises(ValueError, match="margins_name"):
        eval(step, {"df": session.table("t"), "pd": apd}).compute()


def test_margins_without_index_suggest_transposing(session: Session) -> None:
    df = session.table("t")
    with pytest.raises(UnsupportedOperation, match=r"index=.*\.T"):
        df.pivot_table("i", columns="k", aggfunc="sum", margins=True)
    turned = df.pivot_table("i", index="k", aggfunc="sum", margins=True).T.compute()
    assert turned.loc["i", "All"] == df.i.sum()
