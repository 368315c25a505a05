"""Lookup of rows by index label, for group keys and for `set_index`, compared with pandas."""

from __future__ import annotations

from typing import Any

import numpy as np
import pandas as pd
import pytest

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session
from accel_dask.errors import UnknownLabel

LOOKUPS = """
df.groupby("s").p.sum()["c"]
df.groupby("s").p.sum().loc["c"]
df.groupby("s").p.sum().at["c"]
df.groupby("s").p.sum().get("c")
df.groupby("s").p.sum().get("Zoo", 0)
"c" in df.groupby("s").p.sum()
"Zoo" in df.groupby("s").p.sum()
df.groupby("s").p.sum().loc[["d", "b"]]
df.groupby("s").p.sum()[["d", "b"]]
df.groupby("s").p.sum().loc["b":"d"]
df.groupby("s").p.sum()["b":]
df.groupby("s").p.sum().sort_index(ascending=False).loc["d":"b"]
df.groupby("s").p.sum().loc[lambda x: x > 900]
df.groupby("s").p.sum().loc[df.groupby("s").p.max() > 48]
df.groupby(["m", "s"])[["p"]].sum()[df.groupby(["m", "s"]).size() > 40]
df.groupby("s").p.sum()[:2]
df.groupby("s").agg(n=("p", "size"), top=("p", "max")).loc["c"]
df.groupby("s").agg(n=("p", "size"), top=("p", "max")).loc["c", "top"]
df.groupby("s").agg(n=("p", "size"), top=("p", "max")).at["c", "top"]
df.groupby("s").agg(n=("p", "size"), top=("p", "max")).loc[["d", "a"], "n"]
df.groupby("s").agg(n=("p", "size"), top=("p", "max")).loc["b":"c", ["top"]]
df.groupby("s").agg(n=("p", "size"), top=("p", "max"))["b":"c"]
df.groupby("m").i.sum()[True]
df.groupby(["m", "s"]).p.sum().loc[True]
df.groupby(["m", "s"]).p.sum().loc[True, "b"]
df.groupby(["m", "s"]).p.sum()[(False, "a")]
df.groupby(["s", "m"]).p.sum().loc[["b", "a"]]
df.groupby(["s", "m"]).p.sum().loc[[("b", True), ("a", False)]]
df.groupby(["s", "m"]).p.sum().loc["b":"c"]
df.groupby(["s", "m"])[["p", "i"]].sum().loc["b", True]
df.groupby(["s", "m"])[["p", "i"]].sum().loc["b", "i"]
df.groupby(["s", "m"])[["p", "i"]].sum().loc[("b", False), "i"]
df.groupby(df.t.dt.floor("D")).p.sum()["2024-02-03"]
df.groupby(df.t.dt.floor("D")).p.sum()["2024-02"]
df.groupby(df.t.dt.floor("D")).p.sum().loc["2024-02-03":"2024-02"]
df.groupby(df.t.dt.floor("h")).p.sum()["2024-02-03"]
df.groupby(df.t.dt.floor("h")).p.sum().loc[pd.Timestamp("2024-02-03 05:00")]
df.groupby(df.t.dt.date).p.sum().loc[pd.Timestamp("2024-02-03").date()]
df.groupby(pd.cut(df.p, [-1, 10, 50])).i.sum().loc[7]
df.groupby(pd.cut(df.p, [-1, 10, 50], labels=["low", "high"])).i.sum()["high"]
df.set_index("i").p[17]
df.set_index("i").loc[17]
df.set_index("i").loc[17, "s"]
df.set_index("i").sort_index().loc[17:19]
df.set_index("s").sort_values("i").loc["f", ["i"]]
df.set_index("s").sort_values("i").p["f"].sum()
df.sort_values(["t", "i"]).set_index("t").loc["2024-03"].p
df.set_index("t").loc["2024-03"].p.sum()
df.sort_values(["t", "i"]).set_index("t").loc["2024-02-27":].i
df.groupby(["m", "s"]).p.sum().groupby(level=0).max()
df.groupby(["m", "s"]).p.sum().groupby(level="s").max()
df.groupby(["m", "s"]).p.sum().groupby(level=[1, 0]).max()
df.groupby(["m", "s"])[["p", "i"]].sum().groupby(level=-1).sum()
df.groupby(["m", "s"]).p.sum().droplevel(0)
df.groupby(["m", "s"]).p.sum().droplevel("s")
df.groupby(["m", "s"]).p.sum().reset_index(level=1)
df.groupby(["m", "s"])[["p"]].sum().reset_index("m")
df.groupby(["m", "s"])[["p"]].sum().reset_index("m", drop=True)
df.groupby("m").p.nlargest(3).droplevel(1)
df.groupby("m").p.nlargest(3).droplevel(-1)
df.groupby("m").p.nlargest(3).droplevel(0).reset_index(drop=True)
df.groupby("m").p.nlargest(3).reset_index(level=1, drop=True)
df.groupby("m").p.rolling(3).sum().droplevel(1)
df.groupby("m")[["p"]].rolling(3).sum().droplevel(1)
df.groupby("s").get_group("c").sort_values("i").reset_index(drop=True)
df.groupby(["m", "s"]).p.get_group((True, "c")).sum()
df.groupby(["m", "s"]).p.sum().loc[:, "b"]
df.groupby(["m", "s"]).p.sum().xs("b", level="s")
df.groupby(["m", "s"]).p.sum().loc[:, :]
df.groupby(["m", "s"]).p.sum().xs(True)
df.groupby(["m", "s"]).p.sum().xs((True, "b"), level=[0, 1])
df.groupby(df.s.str.upper()).max()
df.groupby(df.t.dt.floor("D"))[["p", "t"]].max()
df.groupby(df.t.dt.floor("D")).max()
df.resample("MS", on="t").p.sum().loc["2024-03"]
df.resample("MS", on="t").p.sum()["2024-03"]
df.resample("MS", on="t").p.sum().loc["2024-03-01"]
df.resample("MS", on="t").p.sum().loc["2024-02":"2024-03"]
df.resample("MS", on="t")[["p", "i"]].sum().loc["2024-03-01"]
df.resample("MS", on="t")[["p", "i"]].sum().loc["2024-03-01", "i"]
df.resample("MS", on="t")[["p", "i"]].sum().loc["2024-02":, "i"]
df.resample("h", on="t").p.sum().loc["2024-02-03"]
df.pivot_table("p", "s", "m", "sum").loc["b"]
df.pivot_table("p", "s", "m", "sum").loc[["d", "b"]]
df.pivot_table("p", "s", "m", "sum").loc["b", True]
df.pivot_table("p", "s", "m", "sum").at["b", True]
df.pivot_table("p", "s", "m", "sum").iloc[0]
df.pivot_table("p", "s", "m", "sum").iloc[:2]
df.pivot_table("p", "s", "m", "sum").loc[lambda x: x[True] > 500, True]
df[["i", "p"]].mean().loc["p"]
""".strip().splitlines()
IN_PANDAS = """
df.groupby("m").p.sum().loc[[True, False]]
df.groupby("m").p.sum().loc[np.array([False, True])]
df.groupby("s").p.sum().iloc[0]
df.groupby("s").p.sum().sort_values().iloc[-2:]
df.groupby("s").p.sum().rename({"a": "A"})
df.groupby("s").p.sum().rename_axis("station").reset_index()
df.groupby("s")[["p"]].sum().rename(index=str.upper)
df.groupby("s").p.sum().reindex(["b", "none"], fill_value=0)
df.groupby("s")[["p"]].sum().drop("a")
df.groupby("s")[["p", "i"]].sum().T
df.groupby(["m", "s"]).p.sum().swaplevel()
df.groupby("s").p.sum().map(lambda total: total * 2)
df.resample("MS", on="t").p.sum().rolling(2).mean()
""".strip().splitlines()
ABSENT = """
df.groupby("s").p.sum()["Zoo"]
df.groupby("s").p.sum().loc[5]
df.groupby("s").p.sum().loc[["a", "Zoo"]]
df.groupby("s")[["p"]].sum().loc["Zoo"]
df.groupby(["m", "s"]).p.sum().loc[True, "Zoo"]
df.groupby(["m", "s"]).p.sum().loc[["Zoo"]]
df.groupby("s").get_group("Zoo")
df.groupby(df.t.dt.floor("D")).p.sum()["2030-01-01"]
df.groupby(["m", "s"]).p.sum().groupby(level="none").sum()
""".strip().splitlines()


SORTED_BY = ("i",)


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    chance = np.random.default_rng(3)
    hours = chance.integers(0, 24 * 70, 400)
    return pd.DataFrame(
        {
            "m": chance.choice([True, False], 400),
            "s": chance.choice(list("abcde"), 400),
            "p": chance.integers(0, 50, 400) * 1.0,
            "i": range(400),
            "t": np.datetime64("2024-01-01", "us") + hours.astype("timedelta64[h]"),
        }
    ).assign(s=lambda df: df.s.where(df.i != 17, "f"))


def evaluate(step: str, df: Any, module: Any) -> Any:
    found = eval(step, {"df": df, "pd": module, "np": np})
    return found.compute() if hasattr(found, "compute") else found


@pytest.mark.parametrize("step", LOOKUPS)
def test_label_lookup_matches_pandas(session: Session, local: pd.DataFrame, step: str) -> None:
    assert_equal(evaluate(step, session.table("t"), apd), evaluate(step, local, pd))


@pytest.mark.filterwarnings("ignore:The step .* runs in pandas")
@pytest.mark.parametrize("step", IN_PANDAS)
def test_groups_of_a_large_table_continue_in_pandas(
    large: Session, local: pd.DataFrame, step: str
) -> None:
    assert_equal(evaluate(step, large.table("t"), apd), evaluate(step, local, pd))


def assert_equal(found: Any, expected: Any) -> None:
    if isinstance(expected, pd.DataFrame):
        pd.testing.assert_frame_equal(found, expected, check_freq=False)
    elif isinstance(expected, pd.Series):
        pd.testing.assert_series_equal(found, expected, check_freq=False)
    else:
        assert (found, type(found)) == (expected, type(expected))


def test_key_with_too_many_levels_raises_key_error(session: Session) -> None:
    totals = session.table("t").groupby("s")[["p"]].sum()
    for make in (lambda: totals.p.loc["a", 2], lambda: totals.loc["a", "p", 2]):
        with pytest.raises(UnknownLabel, match=r"levels.*'s'"):
            make()


@pytest.mark.parametrize("step", ABSENT)
def test_unknown_label_raises_key_error(session: Session, local: pd.DataFrame, step: str) -> None:
    with pytest.raises(KeyError):
        evaluate(step, local, pd)
    with pytest.raises(UnknownLabel, match=r"index.* '\w+'"):
        evaluate(step, session.table("t"), apd)
