"""Small pandas frames, series and dicts are inlined in the query."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any

import numpy as np
import pandas as pd
import pytest
from client_world import same

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session
from accel_dask.errors import TextLimit, UnsupportedOperation

NAMES = pd.DataFrame(
    {
        "k": ["a", "b", "it's", None],
        "name": ["Ann", "Ben", "Ida", "none"],
        "since": pd.to_datetime(["2024-01-01", "2023-05-06", None, "2020-02-29"]),
        "rank": pd.array([1, None, 3, 4], "Int64"),
        7: [0.5, np.nan, 2.0, -1.0],
    }
).assign(until=lambda df: df.since.dt.tz_localize("Europe/Berlin"))
STEPS = """
df.merge(names, on="k")
df.merge(names, on="k", how="outer")
df.merge(names, how="left", indicator=True)
df.merge(names.set_index("k"), left_on="k", right_index=True)
df.merge(names.set_index("k"), on="k", how="left")
df.merge(names.set_index("k").name, left_on="k", right_index=True, how="left")
df.merge(names[names.k == "none"], on="k", how="left")
df.merge(names[["k", "since"]], left_on=["k", "t"], right_on=["k", "since"])
pd.merge(names, df, on="k", how="left")
df.merge(names, on="k").groupby("name").i.sum()
df.merge(names, on="k", validate="many_to_one")
df.drop_duplicates("k").merge(names, on="k", validate="1:1")
names.pipe(lambda names: pd.concat([df, names[["k"]].assign(i=5)]))
df.k.map({"a": 1, "b": 2})
df.k.map({"a": 1, 5: 2})
df.k.map(names.dropna().set_index("k").name)
df.k.map(names.set_index("k")[7])
df.k.map(defaultdict(int, {"a": 1}))
df.k.map(Counter(["a", "a", "b"]))
df.i.map(names.name)
""".strip().splitlines()


SORTED_BY = ("i",)


@pytest.fixture(scope="module")
def local() -> pd.DataFrame:
    return pd.DataFrame(
        {
            "k": pd.Series(["a", "b", "c", None, "a", "it's"], dtype="str"),
            "i": range(6),
            "t": pd.to_datetime(["2024-01-01"] * 5 + [None]),
        }
    )


@pytest.mark.parametrize("step", STEPS)
def test_local_operands_match_pandas(session: Session, local: pd.DataFrame, step: str) -> None:
    names = {"names": NAMES, "defaultdict": defaultdict, "Counter": Counter}
    expected = eval(step, {"df": local, "pd": pd, **names})
    found = eval(step, {"df": session.table("t"), "pd": apd, **names}).compute()
    same(found, expected, ordered="groupby" in step)
    if isinstance(expected, pd.DataFrame) and "concat" not in step and "indicator" not in step:
        assert dict(found.dtypes) == dict(expected.dtypes)


@pytest.mark.parametrize(
    ("rule", "side"), [("one_to_one", "left"), ("1:m", "left"), ("m:1", "right"), ("1:1", "left")]
)
def test_merge_validation_rejects_duplicate_keys_as_pandas_does(
    session: Session, local: pd.DataFrame, rule: str, side: str
) -> None:
    twice = pd.concat([NAMES, NAMES])
    for df in (local, session.table("t")):
        with pytest.raises(pd.errors.MergeError, match=side):
            df.merge(twice, on="k", validate=rule)


def test_oversized_local_operands_are_rejected_with_advice(session: Session) -> None:
    df: Any = session.table("t")
    large = pd.DataFrame({"k": [f"key {i}" for i in range(9000)], "x": 1})
    with pytest.raises(UnsupportedOperation, match=r"135,000 rows.*250,000.*publish"):
        df.merge(pd.concat([large] * 15), on="k")
    df.merge(large[large.x > 1], on="k").compute()
    with pytest.raises(TextLimit, match=r"dataset.*merge"):
        df.k.map({key: key for key in large.k}).compute()
    assert df.k.map(dict.fromkeys([*large.k[:3000], "a"], "known")).compute()[0] == "known"
    totals = df.groupby("k").i.sum()
    with pytest.raises(UnsupportedOperation, match=r"map\(other\.compute\(\)\)"):
        df.k.map(totals)
    assert df.k.map(totals.compute()).max() == 5
