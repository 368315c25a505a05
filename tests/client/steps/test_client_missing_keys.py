"""As in pandas, a missing group key sorts last in ascending order and first in descending order."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session

STEPS = """
df.groupby(["k", "i"], dropna=False).v.sum().unstack()
df.groupby(["k", "i"], dropna=False).v.sum().unstack("k")
df.groupby(["k", "f"], dropna=False).v.sum().unstack(fill_value=0)
df.groupby(["k", "c"], dropna=False, observed=True).v.sum().unstack()
df.groupby("k").i.value_counts(dropna=False).unstack()
df.groupby("k", dropna=False).f.value_counts(dropna=False).unstack()
df.groupby(["k", "i"], dropna=False).v.sum().rename("total").sort_index(ascending=False)
df.groupby(["k", "f"], dropna=False)[["v"]].sum().sort_index(ascending=False)
df.groupby(["k", "i"], dropna=False).v.sum().sort_index()
df.groupby("k", dropna=False).v.sum().sort_index(ascending=False)
(df.groupby(["k", "i"], dropna=False).v.sum() / df.groupby(["k", "i"], dropna=False).v.count()).unstack()
df.groupby(["k", "i"], dropna=False)[["v"]].sum().merge(df.groupby(["k", "i"], dropna=False)[["f"]].sum(), on=["k", "i"]).v.unstack()
df.groupby(["k", "f"], dropna=False).v.sum().reset_index().set_index(["k", "f"]).v.unstack()
df.groupby(["k", "i"], dropna=False).v.sum().reset_index().set_index(["k", "i"]).sort_index(ascending=False)
""".strip().splitlines()  # noqa: E501


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    return pd.DataFrame(
        {
            "k": pd.Series(["b", "a", None, "a", "b", None], dtype="str"),
            "i": pd.array([1, None, 3, 1, 3, None], dtype="Int8"),
            "f": [1.5, np.nan, 2.5, 1.5, np.nan, 2.5],
            "v": [1, 2, 3, 4, 5, 6],
        }
    )


@pytest.mark.parametrize("step", STEPS)
def test_missing_keys_sort_as_in_pandas(session: Session, local: pd.DataFrame, step: str) -> None:
    expected, found = (
        eval(step, {"df": df.assign(c=module.cut(df.v, [0, 2, 5], labels=["low", "high"]))})
        for df, module in ((local, pd), (session.table("t"), apd))
    )
    found = found.compute()
    same = pd.testing.assert_frame_equal if found.ndim == 2 else pd.testing.assert_series_equal
    same(found, expected)


@pytest.mark.filterwarnings("ignore:The step .* runs in pandas")
def test_missing_keys_of_a_frame_unstack_as_in_pandas(large: Session, local: pd.DataFrame) -> None:
    expected, found = (
        df.groupby(["k", "f"], dropna=False).agg({"v": "sum"}).unstack()
        for df in (local, large.table("t"))
    )
    pd.testing.assert_frame_equal(found.compute(), expected)
