"""Group counts, proportions and descriptions match pandas in values, labels, order and dtypes."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest

from accel_dask.client.session import Session
from accel_dask.errors import UnsupportedOperation

STEPS = """
df.groupby("m").s.value_counts(normalize=True)
df.groupby("m").s.value_counts(normalize=True, ascending=True)
df.groupby("m").n.value_counts(normalize=True)
df.groupby("m").n.value_counts()
df.groupby("x").s.value_counts(dropna=False)
df.groupby("x", dropna=False).s.value_counts()
df.groupby("m")[["s", "x"]].value_counts(normalize=True)
df.groupby("m", as_index=False).s.value_counts(normalize=True)
df[["m", "s"]].value_counts(normalize=True)
df.groupby("s").p.describe()
df.groupby("s").p.describe(percentiles=[0.1, 0.5])
df.groupby("s").n.describe()
df.groupby("s").describe(percentiles=[0.9])
df.groupby(["m", "s"])[["p", "x"]].describe()
df.groupby("s", as_index=False).p.describe()
df.groupby("s").describe()["p"]
df.groupby("s").describe()["p"]["50%"]
df.groupby("s").p.describe().loc["b", "mean"]
df[["p", "x"]].agg(["min", "max", "mean"])
df.agg({"p": ["min", "max"], "x": ["sum"]})
df.agg({"p": ["sum"], "x": ["sum", "min"]})
df.groupby("s")[["p"]].sum().join(df.groupby("s").x.sum())
df.groupby("s")[["p"]].sum().join(df.groupby("s")[["p"]].max(), suffixes=("", "_max"))
df.groupby("s", as_index=False).p.sum().join(df.groupby("s").x.sum(), on="s")
df[["p"]].agg(["sum"])
""".strip().splitlines()


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    chance = np.random.default_rng(3)
    stations = chance.choice(list("abcdef"), 400, p=[0.3, 0.25, 0.05, 0.15, 0.15, 0.1])
    return pd.DataFrame(
        {
            "m": chance.choice([True, False], 400),
            "s": pd.Series(stations, dtype="str").where(chance.random(400) < 0.9),
            "p": chance.integers(0, 50, 400) * 1.0,
            "x": chance.choice([np.nan, 1.5, 2.5], 400),
            "n": pd.array(chance.integers(0, 5, 400), "Int64"),
        }
    )


@pytest.mark.parametrize("step", STEPS)
def test_group_statistics_match_pandas(session: Session, local: pd.DataFrame, step: str) -> None:
    expected, found = (eval(step, {"df": df}) for df in (local, session.table("t")))
    found = found.compute() if hasattr(found, "compute") else found
    if isinstance(expected, pd.DataFrame):
        pd.testing.assert_frame_equal(found, expected)
    elif isinstance(expected, pd.Series):
        if "value_counts" in step:  # pandas does not define the order of ties.
            assert list(found) == list(expected)
            found, expected = found.sort_index(), expected.sort_index()
        pd.testing.assert_series_equal(found, expected)
    else:
        assert found == pytest.approx(expected)


def test_describe_rejects_groups_without_numeric_columns(session: Session) -> None:
    with pytest.raises(UnsupportedOperation, match="value_counts"):
        session.table("t").groupby("m").s.describe()
