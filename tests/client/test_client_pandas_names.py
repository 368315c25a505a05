"""Every pandas attribute and argument is either supported or rejected with an alternative."""

from __future__ import annotations

import inspect
import re
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest
from client_world import local_session

import accel_dask.client.pandas as apd
from accel_dask.client.unsupported import pandas_owner
from accel_dask.errors import UnsupportedOperation

ROWS = pa.table(
    {
        "k": ["a", "b", None],
        "i": pa.array([1, 2, 3], pa.int64()),
        "t": pa.array([1, 2, 3], pa.timestamp("us")),
        "row": pa.array([1, 2, 3], pa.int64()),
    }
)
OWNERS: dict[str, Callable[[Any], Any]] = {
    "DataFrame": lambda df: df,
    "Series": lambda df: df["i"],
    "DataFrameGroupBy": lambda df: df.groupby("k"),
    "SeriesGroupBy": lambda df: df.groupby("k")["i"],
    "Rolling": lambda df: df["i"].rolling(2),
    "Resampler": lambda df: df.resample("D", on="t")["i"],
    "str": lambda df: df["k"].str,
    "dt": lambda df: df["t"].dt,
    "module": lambda _: apd,
}
NOT_PANDAS_OWN = {"plot"}  # Reading it runs a query.


@pytest.fixture(scope="module")
def frame() -> Iterator[Any]:
    session, transport = local_session()
    transport.put("t", ROWS, ("row",))
    yield session.table("t")
    session.close()


@pytest.mark.parametrize("owner", OWNERS)
def test_every_pandas_attribute_exists_or_is_rejected_with_advice(owner: str, frame: Any) -> None:
    ours = OWNERS[owner](frame)
    unclear = {}
    for name in dir(pandas_owner(owner)):
        if name.startswith("_") or name in NOT_PANDAS_OWN:
            continue
        error = _error_of(lambda name=name: getattr(ours, name))
        if error is not None and not (isinstance(error, UnsupportedOperation) and _advises(error)):
            unclear[name] = repr(error)
    assert unclear == {}


@pytest.mark.parametrize("owner", OWNERS)
def test_every_pandas_argument_is_accepted_or_rejected_by_name(owner: str, frame: Any) -> None:
    ours = OWNERS[owner](frame)
    unclear = {}
    # A function without a lazy argument is passed on to pandas.
    value = frame if owner == "module" else object()
    for name, argument in _arguments(pandas_owner(owner), ours):
        method = getattr(ours, name)
        error = _error_of(lambda method=method, argument=argument: method(**{argument: value}))
        if not (isinstance(error, UnsupportedOperation) and argument in str(error)):
            unclear[f"{name}({argument}=...)"] = repr(error)
    assert unclear == {}


@pytest.mark.parametrize(
    ("attribute", "expected"),
    [
        ("df.info", r"^DataFrame\.info is not implemented\. .*df\.dtypes"),
        ("df.apply", r"^DataFrame\.apply .*Python function"),
        ("df.iloc", r"^DataFrame\.iloc .*not numbered"),
        ("df.to_csv", r"^DataFrame\.to_csv .*local memory.*\.compute\(\)\.to_csv\("),
        ("df.k.str.title", r"^Series\.str\.title is not implemented\. .*s\.map\("),
        ("pd.merge_asof(df, df)", r"^pd\.merge_asof is not implemented\."),
    ],
)
def test_missing_attribute_reports_its_own_reason(
    attribute: str, expected: str, frame: Any
) -> None:
    with pytest.raises(UnsupportedOperation, match=expected):
        eval(attribute, {"df": frame, "pd": apd})


def _error_of(call: Callable[[], Any]) -> Exception | None:
    try:
        call()
    except Exception as error:  # noqa: BLE001 - its kind is what is looked at
        return error
    return None


def _advises(error: Exception) -> bool:
    """Return whether a second sentence follows the one that states the problem."""
    return re.search(r"\. [A-Z]", str(error)) is not None


def _arguments(theirs: Any, ours: Any) -> Iterator[tuple[str, str]]:
    """Yield the arguments of shared methods that only pandas has and that affect the result."""
    taken_anyway = {"self", "copy", "engine", "engine_kwargs", "group_keys", "ignore_index"}
    taken_anyway |= {"verify_integrity", "args", "kwargs"}
    for name in dir(theirs):
        if name.startswith("_") or name in NOT_PANDAS_OWN | {"query", "compute", "api", "errors"}:
            continue
        method = getattr(theirs, name)
        served = inspect.getattr_static(ours, name, None)
        if not inspect.isroutine(method) or not inspect.isfunction(served):
            continue
        known = inspect.signature(served).parameters
        if any(one.kind is inspect.Parameter.VAR_KEYWORD for one in known.values()):
            continue
        for argument in inspect.signature(method).parameters:
            if argument not in known and argument not in taken_anyway:
                yield name, argument


def test_explicit_pandas_defaults_are_accepted(frame: Any) -> None:
    assert frame["i"].sum(axis=0, skipna=True) == 6
    assert frame["i"].quantile(0.5, interpolation="linear") == 2.0
    found = frame.merge(frame[["row"]], on="row", sort=False, copy=None).sort_values("row", axis=0)
    assert len(found.drop_duplicates("i", ignore_index=True, inplace=False)) == 3
    assert len(apd.concat([frame, frame], join="outer", sort=False)) == 6
    assert frame.groupby("k", group_keys=False)["i"].sum().compute().to_dict() == {"a": 1, "b": 2}


def test_caller_errors_propagate_unchanged(frame: Any) -> None:
    with pytest.raises(TypeError, match="right"):
        frame.merge()
    with pytest.raises(TypeError, match="of mine"):
        frame.assign(x=_raising)


def _raising(_: Any) -> None:
    raise TypeError("unexpected keyword argument of mine")


def test_rejection_names_the_argument_and_the_alternatives(frame: Any) -> None:
    with pytest.raises(
        UnsupportedOperation, match=r"sum\(axis=...\).*numeric_only.*df\.a\.fillna\(0\) \+"
    ):
        frame.sum(axis=1)
    with pytest.raises(UnsupportedOperation, match=r"dropna\(inplace=...\).*df = df\.method"):
        frame.dropna(inplace=True)
    with pytest.raises(UnsupportedOperation, match=r"find\(start=...\)"):
        frame["k"].str.find("a", 1)
    with pytest.raises(UnsupportedOperation, match=r"mean\(axis=...\)"):
        frame.mean(1)
    with pytest.raises(UnsupportedOperation, match="positional"):
        frame["k"].str.upper(1)


def test_positional_arguments_follow_pandas(frame: Any) -> None:
    assert (
        frame.groupby("k")
        .sum(True)
        .compute()
        .equals(frame.groupby("k").sum(numeric_only=True).compute())
    )
    assert repr(frame["i"].kurtosis()) == repr(frame["i"].kurt())


@pytest.mark.parametrize(
    "make",
    [
        lambda df: df.merge([1], on="i"),
        lambda df: apd.concat([df, pd.Series([1])]),
        lambda df: df[pd.Series([True, False, True])],
        lambda df: df.groupby(pd.Series(["a", "b", "a"])),
        lambda df: df["i"].where(pd.Series([True, False, True])),
        lambda _: apd.read_csv("rows.csv"),
        lambda df: df[::2],
        lambda df: df.iloc[0],
        lambda df: df[["i"]].isin(df["i"]),
        lambda df: apd.concat([df["i"], df["i"]], axis=1),
        lambda df: df["i"].rename({0: 1}),
        lambda df: df[[]].compute(),
        lambda df: df[["k"]].describe(),
        lambda df: df[["i"]] + df["i"],
        lambda df: df["i"].isin(df["k"]),
        lambda df: df.pivot_table("i", "k", "row", aggfunc=["sum", "mean"]),
        lambda df: apd.concat([df, df["i"]]),
        lambda df: apd.concat({"a": df}),
        lambda df: df["i"].rolling(2).agg("nunique"),
    ],
)
def test_unsupported_operands_are_rejected_without_a_query(
    make: Callable[[Any], Any], frame: Any
) -> None:
    before = len(frame._session._transport.sent)
    with pytest.raises(UnsupportedOperation):
        make(frame)
    assert len(frame._session._transport.sent) == before


@pytest.mark.parametrize(
    "path",
    ["t.parquet", Path("data") / "t", "s3://lake/t/*.parquet", "/data/t/day=2024-01-01/*", "t.csv"],
)
def test_file_readers_suggest_the_dataset_name(path: Any) -> None:
    for name in ("read_parquet", "read_csv"):
        with pytest.raises(UnsupportedOperation, match=r"pd\.read_table\('t'\)"):
            getattr(apd, name)(path, columns=["i"])
    with pytest.raises(AttributeError, match="'read_nothing'"):
        _ = apd.read_nothing


def test_read_sql_uses_the_given_connection(frame: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    session = frame._session
    query, rows = "SELECT\ni\nFROM\tt", [1, 2, 3]
    assert sorted(apd.read_sql(query, session).compute().i) == rows
    monkeypatch.setitem(apd._DEFAULT, "session", session)
    assert sorted(apd.read_sql_query(query, session._transport.where[0]).compute().i) == rows
    for other in (sqlite3.connect(":memory:"), "sqlite:///rows.db"):
        with pytest.warns(UserWarning, match=r"grpc://localhost:0.* ann"):
            found = apd.read_sql_table("t", other, columns=["i"])
        assert list(found.columns) == ["i"]
    with pytest.raises(UnsupportedOperation, match=r"parse_dates.*to_datetime"):
        apd.read_sql("t", session, parse_dates=["t"])


@pytest.mark.parametrize(
    ("make", "column"),
    [
        (lambda df: df.k == 1, "k"),
        (lambda df: 1 + df.k, "k"),
        (lambda df: df.i * df.k, "k"),
        (lambda df: ~df.k, "k"),
        (lambda df: df.rename(columns={"k": "x"}).x > 1, "x"),
        (lambda df: df == 1, "k"),
        (lambda df: df[df.k], "k"),
        (lambda df: df.i.str.upper(), "i"),
        (lambda df: df.k.dt.year, "k"),
        (lambda df: df.t.astype(int), "t"),
        (lambda df: df.k.mean(), "k"),
        (lambda df: df.k.corr(df.i), "k"),
        (lambda df: df.k.rolling(2).mean(), "k"),
        (lambda df: df.groupby("i").k.mean(), "k"),
        (lambda df: df.groupby("i").agg(x=("k", "mean")), "k"),
        (lambda df: apd.to_datetime(df.i), "i"),
        (lambda df: apd.cut(df.k, 2), "k"),
    ],
)
def test_type_errors_name_the_column(make: Callable[[Any], Any], column: str, frame: Any) -> None:
    with pytest.raises(UnsupportedOperation, match=f"[Cc]olumn.*'{column}'"):
        make(frame)
