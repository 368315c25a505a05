"""Grouped results keep their row labels when they are grouped, ranked or filtered again."""

from __future__ import annotations

from typing import Any

import numpy as np
import pandas as pd
import pytest

from accel_dask.client.session import Session

STEPS = """
df.groupby("m").s.value_counts()
df.groupby("m").s.value_counts(ascending=True)
df.groupby("m").s.value_counts().reset_index(name="n").groupby("m").head(2).reset_index(drop=True)
df.groupby(["m", "s"]).size().sort_values(ascending=False).groupby("m").head(3)
df.groupby(["m", "s"]).size().groupby("m").tail(1)
df.groupby(["m", "s"]).size().groupby("m").cumsum()
df.groupby(["m", "s"]).size().groupby("m").cumcount()
df.groupby(["m", "s"]).p.sum().groupby("m").rank()
df.groupby(["m", "s"]).p.sum().groupby("m").transform("sum")
df.groupby(["m", "s"]).p.sum().groupby("m").nlargest(2)
df.groupby(["m", "s"])[["p", "i"]].sum().groupby("m").cumsum()
df.groupby(["m", "s"])[["p", "i"]].sum().groupby("m").transform("max")
df.groupby("s").p.max().drop_duplicates()
df.groupby("s").p.max().duplicated()
df.groupby("s")[["p"]].max().drop_duplicates()
df.sort_values("i").set_index("i").groupby("m").p.shift()
""".strip().splitlines()


SORTED_BY = ("i",)


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    chance = np.random.default_rng(3)
    stations = chance.choice(list("abcdef"), 400, p=[0.3, 0.25, 0.05, 0.15, 0.15, 0.1])
    prices = chance.integers(0, 50, 400) * 1.0
    members = chance.choice([True, False], 400)
    return pd.DataFrame({"m": members, "s": stations, "p": prices, "i": range(400)})


@pytest.mark.parametrize("step", STEPS)
def test_labels_and_order_match_pandas(session: Session, local: pd.DataFrame, step: str) -> None:
    def run(df: Any) -> Any:
        return eval(step, {"df": df})

    expected, found = run(local), run(session.table("t")).compute()
    compared = pd.testing.assert_series_equal if found.ndim == 1 else pd.testing.assert_frame_equal
    compared(found, expected)
