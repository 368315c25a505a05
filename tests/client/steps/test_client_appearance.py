"""Groups and distinct values of sorted rows are in order of first appearance, as in pandas."""

from __future__ import annotations

from typing import Any

import numpy as np
import pandas as pd
import pytest

from accel_dask.client.session import Session

ORDERS = {
    "one column": lambda df: df.sort_values("i"),
    "descending": lambda df: df.sort_values("i", ascending=False),
    "several columns": lambda df: df.sort_values(["p", "x", "i"], ascending=[True, False, True]),
    "missing values first": lambda df: df.sort_values(["x", "i"], na_position="first"),
    "missing values last": lambda df: df.sort_values(["x", "i"]),
    "a part": lambda df: df.sort_values("i", ascending=False).head(40),
    "filtered": lambda df: df.sort_values(["p", "i"])[lambda df: df.i > 50],
}  # fmt: skip
STEPS = """
df.groupby("s", sort=False).p.sum()
df.groupby(["s", "m"], sort=False)[["p", "i"]].max()
df.groupby("s", sort=False).size()
df.groupby("s", sort=False, as_index=False).agg(n=("i", "count"))
df.groupby("x", sort=False, dropna=False).i.sum()
df.groupby("s", sort=False).i.sum().head(2)
df[["s", "m"]].drop_duplicates().reset_index(drop=True)
df.x.drop_duplicates().reset_index(drop=True)
pd.Series(df.s.unique())
""".strip().splitlines()


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    chance = np.random.default_rng(5)
    return pd.DataFrame(
        {
            "m": chance.choice([True, False], 200),
            "s": chance.choice(list("abcdef"), 200),
            "p": chance.integers(0, 9, 200) * 1.0,
            "x": chance.choice([np.nan, 1.5, 2.5, 3.5], 200),
            "i": chance.permutation(200),
        }
    )


@pytest.mark.parametrize("order", ORDERS)
def test_unsorted_groups_are_in_order_of_first_appearance(
    session: Session, local: pd.DataFrame, order: str
) -> None:
    for step in STEPS:
        expected, found = (
            eval(step, {"df": ORDERS[order](df), "pd": pd}) for df in (local, session.table("t"))
        )
        found = found.compute() if hasattr(found, "compute") else found
        is_series = isinstance(expected, pd.Series)
        compared: Any = (
            pd.testing.assert_series_equal if is_series else pd.testing.assert_frame_equal
        )
        compared(found, expected)


def test_groups_of_unordered_rows_have_no_order_by(session: Session) -> None:
    assert "ORDER BY" not in session.table("t").groupby("s", sort=False).p.sum().sql
