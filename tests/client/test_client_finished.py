"""Each operation after a finishing step either matches pandas or suggests `.compute()`."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import client_probes
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from client_world import LocalTransport, local_session, same

import accel_dask.client.pandas as apd
from accel_dask.client.options import Options
from accel_dask.client.session import Session
from accel_dask.errors import UnsupportedOperation

ANSWERS: dict[str, Callable[[Any, Any], Any]] = {
    "resample of a column": lambda df, _: df.resample("D", on="t").i.mean(),
    "resample of a frame": lambda df, _: df.resample("D", on="t")[["i", "f"]].sum(),
    "sizes of bins": lambda df, _: df.resample("W", on="t").size(),
    "Grouper": lambda df, pd: df.groupby(pd.Grouper(key="t", freq="D")).f.max(),
    "pivot_table": lambda df, _: df.pivot_table("i", "k", "b", "sum"),
    "pivot_table of two": lambda df, _: df.pivot_table(["i", "j"], "k", "b", "max"),
    "crosstab": lambda df, pd: pd.crosstab(df.k, df.j),
    "unstack": lambda df, _: df.groupby(["k", "b"]).i.sum().unstack(),
    "sum": lambda df, _: df[["i", "f"]].sum(),
    "mean": lambda df, _: df[["i", "f"]].mean(),
    "missing values": lambda df, _: df.isna().sum(),
    "quantile": lambda df, _: df[["i", "f"]].quantile(0.25),
    "quantiles": lambda df, _: df.f.quantile([0.1, 0.9]),
    "agg": lambda df, _: df.agg({"i": "sum", "f": "max"}),
    "agg of a list": lambda df, _: df.i.agg(["min", "max"]),
    "describe": lambda df, _: df[["i", "f"]].describe(),
    "describe of a column": lambda df, _: df.f.describe(),
    "describe with percentiles": lambda df, _: df[["i", "f", "t"]].describe([0.5, 0.333]),
    "counts of bins": lambda df, pd: pd.cut(df.f, [-9, -8, 0, 1, 2, 999]).value_counts(),
    "corr": lambda df, _: df[["i", "j", "f"]].corr(),
}
STEPS = r"""
x.dropna()
x.isna()
x.notna()
x.isin([1, 2])
x.fillna(0)
x.ffill()
x.round(1)
x.abs()
x.clip(0, 5)
x.astype("float64")
x.round(1).astype(str)
x * 2
2 - x
x / x
x + x.shift(1)
x > 1
x[x > 1]
x == x
-x
abs(x)
x.add(1)
x.to_frame()
x.to_frame("n").reset_index()
x.reset_index()
x.reset_index(drop=True)
x.reset_index().head(2)
x.rename("other")
x.rename(columns={"i": "other"})
x.rename_axis("name")
x.sort_values()
x.sort_values(ascending=False).head(1)
x.sort_index(ascending=False)
x.head(2)
x.tail(1)
x[:2]
x.nlargest(2)
x.T
x.transpose()
x.unstack()
x.stack()
x.sum()
x.sum().sum()
x.sum(axis=1)
x.mean()
x.max()
x.min()
x.count()
x.median()
x.std()
x.nunique()
x.idxmax()
x.any()
x.all()
x.cumsum()
x.diff()
x.pct_change()
x.shift(1)
x.rank()
x.rolling(2).mean()
x.expanding().max()
x.drop_duplicates()
x.duplicated()
x.value_counts()
x.unique()
x.mode()
x.describe()
x.quantile(0.5)
x.agg(["min", "max"])
x.agg("sum")
x.apply(lambda value: value * 2)
x.map(lambda value: value + 1)
x.where(x > 1)
x.mask(x > 1, 0)
x.replace(0, 7)
x.interpolate()
x.groupby(level=0).sum()
x.merge(x)
x.join(x)
x.assign(one=1)
x.drop(columns=["i"])
x.set_index("i")
x.melt()
x.query("i > 1")
x.to_dict()
x.tolist()
x.values
x.to_numpy()
x.index
x.columns
x.iloc[0]
x.loc[x > 1]
x["i"]
x[["i"]]
x["i"] / x["f"]
x.i
x.shape
x.size
x.empty
x.ndim
len(x)
x.corr()
x.items()
x.name
x.dtype
x.copy()
x.between(0, 3)
x.add_prefix("p_")
x.combine_first(x)
x.str.upper()
x.dt.year
""".strip().splitlines()


@pytest.fixture(scope="module")
def world() -> Iterator[tuple[Session, LocalTransport]]:
    session, transport = local_session()
    transport.put("t", client_probes.table(), ("row",), loaded=True)
    yield session, transport
    session.close()


@pytest.fixture(scope="module")
def theirs() -> pd.DataFrame:
    frame = client_probes.table().to_pandas()
    return frame.assign(k=frame.k.astype("str"))


def run(step: str, answer: Any) -> Any:
    found = eval(step, {"x": answer, "len": len, "abs": abs})
    return found.compute() if hasattr(found, "compute") else found


def attempt(step: str, answer: Any) -> Any:
    try:
        return run(step, answer)
    except UnsupportedOperation as refusal:
        return refusal


@pytest.mark.property
@pytest.mark.parametrize("what", ANSWERS)
@pytest.mark.soak
def test_step_after_finishing_matches_pandas_or_suggests_compute(
    what: str, world: tuple[Session, LocalTransport], theirs: pd.DataFrame
) -> None:
    answer, expected = ANSWERS[what](world[0].table("t"), apd), ANSWERS[what](theirs, pd)
    same(answer.compute(), expected)
    answered = 0
    with warnings.catch_warnings(), world[0].snapshot():  # The snapshot caches repeated queries.
        warnings.simplefilter("ignore")
        for step in STEPS:
            try:
                wanted = run(step, expected)
            except Exception:  # noqa: BLE001 - pandas has no such step
                continue
            found = attempt(step, answer)
            if isinstance(found, UnsupportedOperation):
                assert ".compute()" in str(found), step
                found = run(step, answer.compute())
            else:
                answered += 1
            if isinstance(wanted, pd.DataFrame | pd.Series | np.generic | float | int):
                same(found, wanted)
    assert answered > 40


def test_each_compute_sends_one_query(
    world: tuple[Session, LocalTransport],
) -> None:
    df, sent = world[0].table("t"), world[1].sent
    before = len(sent)
    days = df.resample("D", on="t").i.mean()
    busy = days[days > days.shift(1)].dropna().round(1)
    assert len(sent) == before
    busy.compute()
    busy.compute()
    assert len(sent) == before + 2


def test_finished_result_cannot_be_combined_with_lazy_rows(
    world: tuple[Session, LocalTransport], theirs: pd.DataFrame
) -> None:
    df = world[0].table("t")[["i", "f"]]
    means = df.mean()
    for make in (
        lambda: df - means, lambda: df.fillna(means), lambda: df.i * means, lambda: df.merge(means),
        lambda: df.assign(x=means), lambda: df[means > 0], lambda: df.i.isin(means),
        lambda: df.i.where(means > 0), lambda: apd.concat([df, means]), lambda: means + df,
        lambda: means + df.max(), lambda: apd.cut(means, 3), lambda: apd.to_numeric(means),
        lambda: df.groupby(means), lambda: df.i[means > 0], lambda: apd.crosstab(means, df.i),
        lambda: df.clip(means), lambda: df.corr().merge(df), lambda: df.pivot_table("i", means),
    ):  # fmt: skip
        with pytest.raises(UnsupportedOperation, match=r"\.compute\(\)"):
            make()
    same((df - means.compute()).compute(), theirs[["i", "f"]] - theirs[["i", "f"]].mean())
    filled = df.fillna(means.compute()).compute()
    same(filled, theirs[["i", "f"]].fillna(theirs[["i", "f"]].mean()))


def test_to_arrow_rejects_mixed_type_columns(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("t")
    assert pa.table(df.resample("D", on="t").i.sum()).column_names == ["i", "t"]
    assert pa.table(df[["i", "f"]].mean().to_frame("mean")).num_rows == 2
    with pytest.raises(UnsupportedOperation, match="Arrow"):
        df[["i", "t"]].describe().to_arrow()


@pytest.mark.filterwarnings("ignore:The step .* runs in pandas")
def test_columns_and_labels_of_finished_result_can_be_assigned(
    world: tuple[Session, LocalTransport], theirs: pd.DataFrame
) -> None:
    def table(df: Any) -> Any:
        found = df.pivot_table(values="i", index="k", columns="b", aggfunc="sum")
        found.columns = ["no", "yes"]
        found["share"] = found["yes"] / found["no"]
        return found.reset_index()

    large = Session(world[1], Options(max_local_rows=1)).table("t")
    same(table(large).compute(), table(theirs))
    with pytest.raises(UnsupportedOperation, match=r"assignment.*\.compute\(\)"):
        table(world[0].table("t"))
    ours = world[0].table("t").pivot_table("i", "k", "b", "sum").assign(share=1)
    with pytest.raises(UnsupportedOperation, match="inplace"):
        ours.sort_values("share", inplace=True)
    with pytest.raises(AttributeError, match=r"\['share'\]"):
        ours.share  # noqa: B018


def test_pandas_warnings_and_errors_point_at_the_calling_line() -> None:
    """Warnings point at the line that recorded the step, not at the line that fetched it."""
    session, transport = local_session()
    transport.put("t", client_probes.table(), ("row",), loaded=True)
    local = client_probes.table().to_pandas()
    told = []
    for df in (local.astype({"k": "str"}), session.table("t")):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            bins = df.resample("D", on="t")
            answers = [
                bins.k.count().astype("str").where(lambda x: x != "0").fillna(0),
                df[["t"]].max().round(1),
                bins.i.sum().round(1),
            ]
            for one in answers:
                _ = one.compute() if hasattr(one, "compute") else one
        told.append([(one.category, str(one.message), one.filename, one.lineno) for one in caught])
    assert len(told[0]) == 2
    assert told[1] == told[0]
    answer = session.table("t")[["t"]].max().add("no time")
    with pytest.raises(TypeError) as raised:
        answer.compute()
    fetched, asked = [one.lineno for one in raised.traceback if one.path == Path(__file__)]
    assert asked == fetched - 2
    session.close()


def test_unnamed_key_stays_unnamed(
    world: tuple[Session, LocalTransport], theirs: pd.DataFrame
) -> None:
    session, _ = world
    ours = session.table("t")
    found = ours.groupby(ours.i + ours.row).f.sum().compute().reset_index()
    expected = theirs.groupby(theirs.i + theirs.row).f.sum().reset_index()
    assert list(found.columns) == list(expected.columns)
