"""Column assignment and naming, and categorical, timestamp and string columns."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterator
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from client_world import LocalTransport, local_session, same

import accel_dask.client.pandas as apd
from accel_dask.client.session import Session
from accel_dask.errors import InvalidQuery, UnsupportedOperation

TEXTS = ["\xa0x\u3000", "été", "a b", "A1", "٣", "x\n", "ab_", "", "ﬁ", None]
START = dt.datetime(2024, 3, 30, tzinfo=dt.UTC)
ROWS = pa.table(
    {
        "w": TEXTS,
        "i": pa.array(range(10), pa.int64()),
        "b": [True, False] * 5,
        "t": pa.array([dt.datetime(2024, 1, 1 + n) for n in range(10)], pa.timestamp("us")),  # noqa: DTZ001
        "z": pa.array([START + n * dt.timedelta(hours=5) for n in range(10)],
                      pa.timestamp("us", tz="UTC")),
    }
)  # fmt: skip


@pytest.fixture(scope="module")
def world() -> Iterator[tuple[Session, LocalTransport]]:
    session, transport = local_session()
    transport.put("t", ROWS, ("i",), loaded=True)
    yield session, transport
    session.close()


@pytest.fixture
def df(world: tuple[Session, LocalTransport]) -> Any:
    return world[0].table("t")


@pytest.fixture
def theirs() -> pd.DataFrame:
    return ROWS.to_pandas()


def test_assigning_to_an_attribute_replaces_the_column(df: Any) -> None:
    df.i = df.i * 2
    assert df.i.sum() == df["i"].sum() == 90
    with pytest.raises(UnsupportedOperation, match=r"df\['double'\] = "):
        df.double = df.i * 2


def test_column_labels_can_be_read_and_replaced(df: Any) -> None:
    assert df.columns.tolist() == ["w", "i", "b", "t", "z"]
    df.columns = [name.upper() for name in df.columns]
    assert df.I.sum() == 45
    with pytest.raises(ValueError, match=r"1 labels.* 5 columns"):
        df.columns = ["x"]


def test_insert_pop_and_label_affixes(df: Any) -> None:
    df.insert(1, "half", df.i / 2)
    assert list(df.columns) == ["w", "half", "i", "b", "t", "z"]
    half = df.pop("half")
    half.name = "h"
    assert "half" not in df
    assert (half.name, half.sum()) == ("h", 22.5)


def test_comparing_a_frame_compares_its_values(df: Any, theirs: pd.DataFrame) -> None:
    same((df[["i", "b"]] == 1).compute(), theirs[["i", "b"]] == 1)
    same((df[["i"]] != 1).sum().compute(), (theirs[["i"]] != 1).sum())


def test_frames_have_the_same_operators_as_series(df: Any, theirs: pd.DataFrame) -> None:
    same((7 // (df[["i"]] + 1)).compute(), 7 // (theirs[["i"]] + 1))
    same((7 % (df[["i"]] + 1)).compute(), 7 % (theirs[["i"]] + 1))
    same((df[["b"]] ^ df[["b"]]).compute(), theirs[["b"]] ^ theirs[["b"]])
    same((True & df[["b"]]).compute(), True & theirs[["b"]])


def test_numpy_scalars_are_valid_operands(df: Any, theirs: pd.DataFrame) -> None:
    same((np.float64(2) - df.i).compute(), np.float64(2) - theirs.i)
    same((np.int64(3) < df.i).compute(), np.int64(3) < theirs.i)
    with pytest.raises(UnsupportedOperation, match=r"np\.sin.*log10"):
        np.sin(df.i)


@pytest.mark.parametrize(
    "pattern", [r"\w", r"\d", r"\s", r"^\w+$", r"[^\w]", r"[\d_]", "x$", r"\W", r"[]x]", "[$]"]
)
def test_regex_classes_and_anchors_match_python(
    pattern: str, df: Any, theirs: pd.DataFrame
) -> None:
    same(df.w.str.contains(pattern).compute(), theirs.w.astype("str").str.contains(pattern))


def test_group_extremes_are_indexed_by_the_keys(df: Any, theirs: pd.DataFrame) -> None:
    expected = theirs.groupby("b").i.nlargest(2).droplevel(-1)
    same(df.groupby("b").i.nlargest(2).compute(), expected)
    expected = theirs.groupby("b").i.nsmallest(9).droplevel(-1)
    same(df.groupby("b").i.nsmallest(9).compute(), expected)


def test_patterns_that_re2_cannot_express_are_rejected(df: Any) -> None:
    for pattern in (r"(?<!a)b", r"(?>a)", "a++", r"[\W]"):
        with pytest.raises(UnsupportedOperation, match="pattern"):
            df.w.str.contains(pattern)


def test_unicode_whitespace_and_digits_are_recognized(df: Any, theirs: pd.DataFrame) -> None:
    texts = theirs.w.astype("str").str
    same(df.w.str.strip().compute(), texts.strip())
    same(df.w.str.isdigit().compute(), texts.isdigit())


def test_bin_labels_can_be_used_as_values(world: tuple[Session, LocalTransport], df: Any) -> None:
    bins = apd.cut(df.i, [-1, 4, 9], labels=["low", "high"])
    assert (bins == "low").sum() == 5
    assert (bins == "none").sum() == 0
    assert bins.isin(["high"]).sum() == 5
    assert bins.max() == "high"
    assert bins.astype(str).compute().tolist() == ["low"] * 5 + ["high"] * 5
    assert bins.map({"low": 1}).sum() == 5


def test_different_categoricals_cannot_be_compared(df: Any) -> None:
    one = df.assign(c=apd.cut(df.i, [-1, 4, 9], labels=["low", "high"]))[["c"]]
    other = df.assign(c=apd.cut(df.i, [-1, 4, 9], labels=["small", "large"]))[["c"]]
    assert len(one.merge(other, on="c")) == one.c.isin(other.c).sum() == 0
    with pytest.raises(UnsupportedOperation, match="categories"):
        apd.cut(df.i, [-1, 9], labels=["a"]) == apd.cut(df.i, [-1, 9], labels=["b"])  # noqa: B015
    same(
        apd.concat([one, other]).c.value_counts().sort_index().compute(),
        pd.Series([5] * 4, pd.Index(["high", "large", "low", "small"], name="c"), name="count"),
    )  # fmt: skip


def test_to_arrow_restores_categories_durations_and_zones(df: Any) -> None:
    shown = df.assign(
        c=apd.cut(df.i, [-1, 4, 8], labels=["low", "high"]), d=apd.cut(df.i, [-1, 4, 9]),
        u=df.t - df.t.min(), p=df.z.dt.tz_convert("Europe/Paris"),
    )[["c", "d", "u", "p"]]  # fmt: skip
    table = pa.table(shown)
    assert table["c"].to_pylist() == ["low"] * 5 + ["high"] * 4 + [None]
    assert table["d"].to_pylist()[0] == "(-1, 4]"
    assert table["u"].to_pylist()[1] == dt.timedelta(days=1)
    assert str(table["p"].type) == "timestamp[us, tz=Europe/Paris]"
    assert table.to_pandas()["c"].cat.ordered
    counted = shown.groupby("c").agg(n=("u", "count"))
    assert counted.to_polars()["c"].to_list() == ["low", "high"]


def test_bins_stay_even_across_daylight_saving_changes(df: Any, theirs: pd.DataFrame) -> None:
    def of(frame: Any, freq: str) -> Any:
        local = frame.assign(p=frame.z.dt.tz_convert("Europe/Paris"))
        return local.resample(freq, on="p").i.sum()

    for freq in ("h", "30min", "D"):
        same(of(df, freq).compute(), of(theirs, freq))
    with pytest.raises(UnsupportedOperation, match="tz_convert"):
        of(df, "6h")
    kolkata = df.assign(p=df.z.dt.tz_convert("Asia/Kolkata")).resample("6h", on="p").i.sum()
    expected = theirs.assign(p=theirs.z.dt.tz_convert("Asia/Kolkata")).resample("6h", on="p")
    same(kolkata.compute(), expected.i.sum())


def test_underscore_columns_are_attributes(
    world: tuple[Session, LocalTransport],
) -> None:
    ours = world[0].table("t")[["i", "b"]].rename(columns={"i": "_", "b": "_max_rows"})
    theirs = ROWS.select(["i", "b"]).to_pandas().rename(columns={"i": "_", "b": "_max_rows"})
    for frame in (ours, theirs):
        frame._ = frame._ + 1
    same(ours.compute(), theirs)
    same(ours.groupby("_max_rows")._.sum().compute(), theirs.groupby("_max_rows")._.sum())


@pytest.mark.parametrize(
    "pattern", [r"\bb\b", r"\b\w+\b", r"\w\b", r"\Bt", r"(?m:\w$)", r"\u00e9", r"\w$"]
)
def test_word_boundaries_and_anchors_match_python_or_fail(
    df: Any, theirs: pd.DataFrame, pattern: str
) -> None:
    """In DuckDB, only ASCII letters are word characters, and `$` matches only at the very end."""
    answered = 0
    for found, expected in (
        (df.w.str.contains(pattern), theirs.w.str.contains(pattern)),
        (df.w.str.match(pattern), theirs.w.str.match(pattern)),
        (df.w.str.fullmatch(pattern), theirs.w.str.fullmatch(pattern)),
        (df.w.str.count(pattern), theirs.w.str.count(pattern)),
        (
            df.w.str.replace(pattern, "é", regex=True),
            theirs.w.str.replace(pattern, "é", regex=True),
        ),
        (df.w.str.extract(f"({pattern})"), theirs.w.str.extract(f"({pattern})")),
    ):
        try:
            same(found.compute(), expected)
            answered += 1
        except InvalidQuery as error:
            assert repr(pattern)[1:-1] in str(error)  # noqa: PT017 - either is right
    assert answered >= 3


# Berlin skips an hour on 2024-03-31 and repeats an hour on 2024-10-27.
CHANGES = [1_711_846_800 + 900 * n for n in range(-16, 16)]
CHANGES += [1_729_990_800 + 900 * n for n in range(-16, 16)]


@pytest.mark.parametrize("zone", ["Europe/Berlin", "Etc/GMT-2", "Asia/Kolkata"])
@pytest.mark.parametrize(
    "ask",
    [
        lambda df: df[df["at"] >= "2024-10-27"].n.sum(),
        lambda df: df[df["at"] == "2024-10-27 01:00"].n.sum(),
        lambda df: df.groupby(df["at"].dt.hour).n.sum(),
        lambda df: df.resample("MS", on="at").n.sum(),
        lambda df: df.resample("h", on="at").n.sum(),
        lambda df: df["at"].max(),
        lambda df: df.sort_values("n")["at"],
    ],
)
def test_timestamps_keep_the_source_time_zone(
    world: tuple[Session, LocalTransport], ask: Any, zone: str
) -> None:
    at = pa.array([second * 1_000_000 for second in CHANGES], pa.timestamp("us", zone))
    table = pa.table({"at": at, "n": pa.array(range(len(at)), pa.int64())})
    session, transport = world
    transport.put("zoned", table, loaded=True)
    session.refresh()
    found, expected = ask(session.table("zoned")), ask(table.to_pandas())
    same(found.compute() if hasattr(found, "compute") else found, expected)


def test_repeated_hour_at_clock_change_is_two_bins(
    world: tuple[Session, LocalTransport],
) -> None:
    at = pa.array([second * 1_000_000 for second in CHANGES], pa.timestamp("us", "Europe/Berlin"))
    session, transport = world
    transport.put("zoned", pa.table({"at": at}), loaded=True)
    session.refresh()
    found = session.table("zoned")["at"].dt.floor("h").compute()
    expected = at.to_pandas().dt.tz_convert("UTC").dt.floor("h").dt.tz_convert("Europe/Berlin")
    assert list(found) == list(expected)
