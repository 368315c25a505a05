"""Steps without a SQL form run in pandas, with pandas' labels and order, or are refused."""

from __future__ import annotations

import io
import pickle
import warnings
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from client_world import LocalResult, local_session
from gateway_world import World
from matplotlib import pyplot as plt

import accel_dask.client.pandas as apd
from accel_dask.client import Session, connect
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.hybrid import steps
from accel_dask.errors import (
    AlignmentError,
    InvalidQuery,
    OrderRequired,
    ResultTooLarge,
    RowLimit,
    UnknownColumn,
)

pytestmark = pytest.mark.filterwarnings("ignore:The step .* runs in pandas")

ROWS = pd.DataFrame(
    {
        "k": ["c", "a", "b", "a", "c", "b", "d", "a"],
        "i": [5, 3, 8, 3, 1, 9, 2, 7],
        "f": [0.5, None, 2.5, 1.0, 4.0, None, 3.0, 1.5],
        "t": pd.date_range("2024-01-29", periods=8, unit="us"),
    }
)


def opened(**options: Any) -> Session:
    session, transport = local_session(strict=False, **options)
    transport.put("t", pa.Table.from_pandas(ROWS), loaded=True)
    return session


@pytest.fixture(scope="module")
def small() -> Iterator[Session]:
    with opened() as session:
        yield session


@pytest.fixture
def large() -> Iterator[Any]:
    """Yield a frame that has more rows than the session may fetch."""
    with opened(max_local_rows=5) as session:
        yield session.table("t")


def outcome(script: str, df: Any, module: Any) -> Any:
    variables = {"df": df, "pd": module, "np": np}
    *statements, last = script.split("; ")
    exec("\n".join(statements), variables)
    result = eval(last, variables)
    return result.compute() if hasattr(result, "compute") else result


@pytest.mark.parametrize(
    "script",
    [
        "df[df.i > 3]",
        "df.sort_values('i').head(3)",
        "df[df.i > 3].tail(2)",
        "df[df.i > 3].reset_index()",
        "df[df.i > 3].reset_index()['index']",
        "df.k.value_counts(sort=False)",
        "df.groupby('k', sort=False).i.sum()",
        "df.groupby('k', sort=False).i.sum().reset_index().sort_values('k')",
        "df.groupby('k', sort=False, as_index=False).i.sum().sort_values('k')",
        "x = df.dropna(ignore_index=True); pd.Series([(x.i * df.i).sum()])",
        "x = df.set_index('f').sort_index().reset_index(); pd.Series([(x.i * df.i).sum()])",
        "df.groupby('k').i.apply(list)",
        "df.sort_values('t', ascending=False).groupby('k').agg('first')",
        "df.k.str.title()",
        "df.groupby(df.t.dt.dayofweek).i.sum()",
        "df.i.apply(pd.Series).astype(np.float64)",
        "df.rename(columns={'k': 'index'}).index.to_series()",
        "df.loc[2:4, 'i']",
        "df.iloc[::2, 1:3]",
        "df.describe().T",
        "df.sample(3, random_state=1)",
        "df[df.i > 3].i + df[df.i < 8].f",
        "df['x'] = df[df.i > 3].i.apply(str); df",
        "df['x'] = range(8); df[df.x > 5]",
        "other = df; df.loc[3, 'i'] = 0; other",
        "before = df[['i']]; df.iloc[0, 1] = 0; before",
        "df.dropna(inplace=True); df",
        "df.drop(index=[0], inplace=True); df",
        "df.columns = list('wxyz'); df.tail(1)",
        "df.index.name = 'row'; df",
        "df.columns.name = 'field'; df.head(2)",
        "df.i += np.arange(8); df",
        "df.pop('k'); df.tail(2)",
        "n = 2; x = df.assign(y=lambda d: d.i * n); n = 3; x.tail()",
        "n = 3; x = df.query('i > @n'); n = 8; x",
        "df.query('i > 3')",
        "df[df.i.isin(iter([3, 5]))]",
        "df[reversed(df.columns)]",
        "keys = {'a': 1}; x = df[df.k.isin(keys.keys())]; keys['b'] = 2; x",
        "df.pipe(lambda d: d.insert(0, 'x', 1)); df",
        "df.index.name = 'row'; df.pipe(lambda d: d.tail(1))",
        "df.assign(x=1, inplace=True); df",
        "df.loc[:, 'i'] = df.i * 2.0; df",
        "keys = ['a']; x = df[df.k.isin(keys)]; keys.append('b'); x",
        "x = pd.DataFrame({'a': range(8)}); x['i'] = df.sort_values('i').i; x",
        "x = pd.Series(range(8)); x[df.i > 3]",
        "pd.concat([df.tail(2), df.head(2)])",
        "pd.get_dummies(df.k)",
        "pd.to_numeric(df.k, errors='coerce')",
        "pd.Series(np.where(df.i > 3, 'high', 'low'))",
        "pd.Series(df.set_index('k').index)",
        "pd.Series([str(df[df.i > 7]), df.k.tolist(), df.f.idxmax()])",
        "pd.Series([repr(df.k.nunique()), repr((df.i > 3).any()), repr(df[[]].empty)])",
        "pd.Series([type(df.groupby('k')).__name__, df.index is df.index])",
        "df['x'] = np.nan; df",
        "df['x'] = pd.NaT; df",
        "df['x'] = np.float32(1); df",
        "df.i.round(-1)",
        "df.t.dt.year * 2",
        "df.rename(columns={'i': 'f'}).f",
        "df.drop(columns=df.columns)",
        "df['x'] = df.set_index('t').i; df",
        "pd.Series([len(df[df.i > 3].i + df.i), ((df[df.i > 3].f > 2) | (df.i < 3)).sum()])",
        "df.assign(x=df.f / (df.i - 1))[['x', 'f']].corr()",
    ],
)
def test_small_dataset_behaves_like_pandas(small: Session, script: str) -> None:
    ours, theirs = outcome(script, small.table("t"), apd), outcome(script, ROWS.copy(), pd)
    check = pd.testing.assert_series_equal if theirs.ndim == 1 else pd.testing.assert_frame_equal
    check(ours, theirs)


@pytest.mark.parametrize(
    "script",
    [
        "df.set_index('t').sort_index().loc['2031'].shape",
        "(df.sort_values('i').i == df.i).sum()",
        "df.loc[df.i > 3, 'i'] = 0.5; df.head()",
        "df.head(2, inplace=True)",
    ],
)
def test_small_dataset_fails_like_pandas(small: Session, script: str) -> None:
    with pytest.raises((KeyError, TypeError, ValueError)) as theirs:
        outcome(script, ROWS.copy(), pd)
    with pytest.raises(theirs.type):
        outcome(script, small.table("t"), apd)


def test_stored_types_and_order_give_the_results_of_pandas() -> None:
    rows = pa.table(
        {
            "t": pd.to_datetime(["2024-03-01", "2024-01-01", "2024-02-01"]).as_unit("us"),
            "n": [1, None, 3],
            "x": pa.array([0.1, 0.2, 0.7], pa.float32()),
        }
    )
    session, transport = local_session(strict=False)
    with session:
        transport.put("t", rows, loaded=True)
        for script in ("df.head(1)", "df.x * 2", "pd.Series([repr(df.n.sum()), repr(df.x.sum())])"):
            assert outcome(script, session.table("t"), apd).equals(
                outcome(script, rows.to_pandas(), pd)
            )
        with pytest.raises(KeyError):
            outcome("len(df.set_index('t')['2024-01-15':])", session.table("t"), apd)


def test_exact_results_come_from_sql() -> None:
    with opened() as session:
        df = session.table("t")
        df.rename(columns={"i": "n"}, inplace=True)
        assert df[df.n > 3].groupby("k").n.sum().compute().to_dict() == {"a": 7, "b": 17, "c": 5}
        assert (len(df), df.n.max(), len(df.head(2).compute())) == (8, 9, 2)
        assert session.pandas_steps == 0


@pytest.fixture(scope="module")
def uneven() -> Iterator[tuple[Session, pd.DataFrame]]:
    """Yield a session and its rows, whose sums depend on the order of the additions."""
    rng = np.random.default_rng(0)
    rows = pd.DataFrame(
        {
            "k": rng.integers(0, 30, 600),
            "f": rng.uniform(0, 100, 600).round(2),
            "i": rng.integers(0, 2**53, 600),
        }
    )
    session, transport = local_session(strict=False)
    transport.put("t", pa.Table.from_pandas(rows), loaded=True)
    with session:
        yield session, rows


@pytest.mark.parametrize(
    "script",
    [
        *(f"df.groupby('k').f.agg('{name}')" for name in ("sum", "mean", "sem", "skew")),
        *(f"pd.Series([df.f.{name}()])" for name in ("sum", "mean", "std", "var")),
        "df.groupby('k').f.quantile(0.37)",
        "df.groupby('k').i.mean()",
        "df[['f', 'i']].sum()",
        "df.f.describe()",
        "x = df.groupby('k').f.sum(); pd.Series([x.isin(x.tolist()).sum()])",
    ],
)
def test_rounded_aggregates_have_the_digits_of_pandas(
    uneven: tuple[Session, pd.DataFrame], script: str
) -> None:
    session, rows = uneven
    assert outcome(script, session.table("t"), apd).equals(outcome(script, rows, pd))


def test_decimals_are_added_exactly() -> None:
    session, transport = local_session(strict=False)
    with session:
        transport.put("t", pa.table({"d": [Decimal("0.10"), Decimal("0.20")]}), loaded=True)
        assert (session.table("t").d.sum(), session.table("t").d.mean()) == (0.3, 0.15)


@pytest.mark.parametrize(
    "script",
    [
        "str(df.f.sum())",
        "str(df.groupby(df.i > 0).f.sum().compute())",
        "str(df.groupby(df.i > 0).f.sum())",
        "df.groupby(df.i > 0)[['f']].sum()._repr_html_()",
    ],
)
def test_float_sum_comes_from_sql_if_the_quota_forbids_fetching(
    script: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def batches(result: LocalResult) -> Any:
        if result._table.num_rows > 5:
            raise RowLimit("The result has more than 5 rows.")
        return result._table.to_batches()

    monkeypatch.setattr(LocalResult, "batches", batches)
    with opened() as session:
        assert "12.5" in outcome(script, session.table("t"), apd)


def test_notice_appears_once_and_explain_names_the_step() -> None:
    with opened() as session, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        df = session.table("t")
        assert df.tail(2).explain().startswith("pandas   tail")
        assert "fetches  8 rows: SELECT" in df[df.i > 3].explain()
        df.i.cumsum()
    assert len(caught) == 1


def test_strict_mode_fetches_nothing() -> None:
    with opened() as session:
        session.options.strict = True
        with pytest.raises(OrderRequired):
            session.table("t").tail()
        assert session.last_query is None


def test_limits_and_suggestions_still_apply(small: Session) -> None:
    df = small.table("t")
    with pytest.raises(ResultTooLarge):
        df[df.i > 1].limit_rows(2).compute()
    with pytest.raises(UnknownColumn, match="Did you mean"):
        df["kk"]


def test_long_chain_of_assignments_is_replayed(small: Session) -> None:
    df = small.table("t")[["i"]]
    for number in range(400):
        df["x"] = number
    assert df.tail(1).to_dict("index") == {7: {"i": 7, "x": 399}}


def test_large_input_is_refused_with_its_size(large: Any) -> None:
    with pytest.raises(OrderRequired, match=r"8 rows.*max_local_rows=5.*to_dask_dataframe"):
        large.tail()
    with pytest.raises(AttributeError, match=r"^Series.ewm is not implemented. The step .* 8 rows"):
        large.f.ewm(span=2)
    assert large._session.pandas_steps == 0


def test_small_part_of_a_large_dataset_continues_in_pandas(large: Any) -> None:
    assert large.groupby("k").i.sum().to_dict() == {"a": 13, "b": 17, "c": 6, "d": 2}
    part = large[large.i > 3]
    part["twice"] = part.i.apply(lambda value: 2 * value)
    assert part.i.tolist() == [7, 8, 9, 5]  # The rows are sorted by all columns.
    assert part.twice.tolist() == [14, 16, 18, 10]


def test_step_after_an_aggregate_fetches_only_the_groups(large: Any) -> None:
    part = large[large.i > 5]
    assert "fetches  2 rows" in part.groupby("k")[["i"]].sum().T.explain()
    assert part.groupby("k")[["i"]].sum().T.to_polars().row(0)[:2] == (7, 17)


def test_summary_of_a_large_dataset_counts_as_small() -> None:
    with opened(max_local_rows=5, max_rows=7) as session:
        df = session.table("t")
        assert df[["i", "f"]].isna().sum().to_dict() == {"i": 0, "f": 2}
        totals = df[df.k < "c"].pivot_table("i", "k", aggfunc="sum", margins=True)
        assert totals.to_dict() == {"i": {"a": 13, "b": 17, "All": 30}}


def test_renumbered_rows_are_never_aligned(large: Any) -> None:
    part = large[large.i > 3]
    with pytest.raises(AlignmentError):
        part.i + large[large.i < 3].i
    with pytest.raises(AlignmentError):
        part["x"] = part.sort_values("i").compute().i


@pytest.mark.parametrize("rows", ["a", "a.iloc", "a.i", "a.i.iloc"])
def test_two_slices_split_a_part_of_a_large_dataset(large: Any, rows: str) -> None:
    parts = [outcome(f"a = df[df.i > 3]; {rows}[{key}]", large, apd) for key in (":2", "2:")]
    joined = pd.DataFrame(pd.concat(parts))
    assert sorted(joined.i) == [5, 7, 8, 9]


@pytest.fixture(scope="module")
def tied() -> Iterator[Any]:
    """Yield a frame that is too large to fetch and has only three different values of `k`."""
    rng = np.random.default_rng(0)
    rows = {"k": rng.integers(0, 3, 3000), "id": rng.permutation(3000)}
    session, transport = local_session(strict=False, max_local_rows=1000)
    transport.put("t", pa.table(rows), loaded=True)
    with session:
        yield session.table("t")


@pytest.mark.parametrize("rows", ["df", "df[df.id < 300]"])
def test_adjacent_slices_share_no_tied_rows(tied: Any, rows: str) -> None:
    pages = [
        outcome(f"{rows}.sort_values('k')[{first}:{first + 50}]", tied, apd)
        for first in (0, 50, 100)
    ]
    assert pd.concat(pages).id.nunique() == 150


@pytest.mark.parametrize("rows", ["df[['k']]", "df.k", "df[df.id < 300].k"])
def test_sample_of_one_column_is_not_a_run_of_equal_values(tied: Any, rows: str) -> None:
    assert pd.DataFrame(outcome(f"{rows}.sample(60)", tied, apd)).k.nunique() == 3


@pytest.mark.parametrize(
    "rows",
    [
        "df[df.id < 300].head(50)",
        "df.sort_values('k').head(300)",
        "pd.concat([df[df.id.between(100, 200)], df[df.id < 50]])",
    ],
)
def test_step_with_a_variable_keeps_the_rows_of_its_input(tied: Any, rows: str) -> None:
    script = f"a = {rows}; n = 0; a.query('id >= @n').id.tolist(), a.id.tolist()"
    selected, given = outcome(script, tied, apd)
    assert selected == given


def test_slice_of_sorted_groups_runs_in_sql(tied: Any) -> None:
    assert isinstance(tied.k.value_counts()[:2], Lazy)


def test_narwhals_receives_the_rows_in_their_fetched_order(tied: Any) -> None:
    import narwhals as nw

    part = tied[tied.id < 300]
    assert nw.from_native(part, eager_only=True)["id"].to_list() == part.id.to_numpy().tolist()


def test_slice_of_a_frame_that_is_too_large_runs_in_sql(large: Any) -> None:
    assert isinstance(large[:2], Lazy)
    assert len(large[:2].compute()) == 2


def test_pandas_result_of_another_query_is_not_aligned(large: Any) -> None:
    part, other = large[large.i > 3], large[large.i > 7].i.apply(str)
    with pytest.raises(AlignmentError):
        part["x"] = other
    part["x"] = large[large.i > 3].i.apply(str)
    assert not isinstance(part, Lazy)
    with pytest.raises(AlignmentError):
        part["y"] = other
    part["y"] = part.x * 2
    assert part.y.tolist() == ["77", "88", "99", "55"]


@pytest.mark.parametrize(
    "script",
    [
        "a + b", "a.mul(b)", "a += b; a", "a.to_frame() - b.to_frame()", "np.add(a, b)",
        "a.where(b > 0)", "a[b > 0]", "a.loc[b > 0]", "a.loc[:] = b; a", "a.to_frame().assign(x=b)",
        "pd.concat([a, b], axis=1)", "a + df[df.i < 5].i",
    ],
)  # fmt: skip
def test_pandas_results_of_separate_queries_are_not_aligned(large: Any, script: str) -> None:
    given = "a = df[df.i > 3].i.apply(int); b = df[df.i < 5].i.apply(int); "
    with pytest.raises(AlignmentError):
        outcome(given + script, large, apd)


@pytest.mark.parametrize(
    "script",
    [
        "a.drop(a.sample(2).index)",
        "n = 7; a.loc[a.query('i > @n').index, 'i'] = 0; a",
        "a.i.apply(int).drop(df[df.i > 7].index)",
    ],
)
def test_row_numbers_of_another_query_are_not_used_as_labels(large: Any, script: str) -> None:
    with pytest.raises(AlignmentError):
        outcome(f"a = df[df.i > 3]; {script}", large, apd)


@pytest.mark.parametrize(
    "script",
    [
        "a.drop(a[a.i > 7].index).i",
        "a.drop(a[a.i.isin(df[df.i > 7].i)].index).i",
        "a.i + np.zeros(4, int)",
        "pd.DataFrame({'k': ['a', 'b']}).merge(a).i",
        "df.loc[:, 'f'] = 1; df.f",
    ],
)
def test_small_part_gives_the_values_of_pandas(large: Any, script: str) -> None:
    script = f"a = df[df.i > 3]; {script}"
    ours, theirs = outcome(script, large, apd), outcome(script, ROWS.copy(), pd)
    assert (ours.dtype, sorted(ours)) == (theirs.dtype, sorted(theirs))


def test_reused_rows_keep_their_provenance(small: Session) -> None:
    df = small.table("t")
    fetched = df[df.i > 3].compute().attrs["accel"]["sql"]
    df.i.sum()
    assert df[df.i > 3].compute().attrs["accel"]["sql"] == fetched


def test_summary_has_a_cache_key(small: Session) -> None:
    def key(name: str, digits: int) -> str:
        return str(small.table("t").pivot_table("i", "k", aggfunc=name).round(digits).cache_key())

    assert key("sum", 1) == key("sum", 1)
    assert len({key("sum", 1), key("sum", 2), key("max", 1)}) == 3


@pytest.mark.parametrize("end", [" -- note", "; -- note", " ;\n ; /* note */"])
def test_sql_can_end_with_a_comment(small: Session, end: str) -> None:
    assert small.sql(f"SELECT ';--' AS a{end}").compute().a.tolist() == [";--"]


def test_numpy_parameters_keep_their_meaning(small: Session) -> None:
    assert small.sql("SELECT ? AS a", [np.True_]).compute().a.tolist() == [True]
    with pytest.raises(InvalidQuery, match="timedelta64"):
        small.sql("SELECT ?", [np.timedelta64(1, "ns")])


def test_pandas_results_align_by_query_or_after_reset_index(large: Any) -> None:
    one, other = large[large.i > 3].i.apply(int), large[large.i < 5].i.apply(int)
    assert (one + large[large.i > 3].i).tolist() == [14, 16, 18, 10]
    assert (one.reset_index(drop=True) + other.reset_index(drop=True)).tolist() == [10, 11, 10, 7]


@pytest.mark.parametrize(
    "script",
    [
        "df.i * x.f",
        "df.assign(y=x.f)",
        "df[x.f > 1]",
        "df.groupby(x.k)",
        "pd.concat([df.i, x.f], axis=1)",
    ],
)
def test_same_rows_with_different_indexes_are_not_aligned(large: Any, script: str) -> None:
    with pytest.raises(AlignmentError):
        outcome(f"x = df.set_index('i'); {script}", large, apd)


def test_large_frame_keeps_the_dtypes_of_pandas(large: Any) -> None:
    for script in ("df.assign(x=np.nan).x", "df.i.round(-1)", "df.rename(columns={'i': 'f'}).f"):
        assert outcome(script, large, apd).equals(outcome(script, ROWS, pd))


def test_large_merge_of_small_datasets_stays_in_sql() -> None:
    with opened(max_local_rows=8) as session:
        df = session.table("t")
        pairs = df.merge(df, on="k")
        assert len(pairs) == 18
        assert pairs.groupby("k").size().compute().to_dict() == {"a": 9, "b": 4, "c": 4, "d": 1}
        with pytest.raises(OrderRequired, match="18 rows"):
            pairs.tail()
        assert session.pandas_steps == 0


def test_summaries_of_a_large_dataset_run_in_sql(large: Any) -> None:
    text = io.StringIO()
    large.info(buf=text)
    assert "8 entries" in text.getvalue()
    assert "6 non-null" in text.getvalue()
    assert large.k.describe().equals(ROWS.k.describe())
    assert large.describe(include="all").loc["top", "k"] == "a"
    bars = large.f.hist(bins=3, ax=plt.figure().gca()).patches
    assert [bar.get_height() for bar in bars] == list(np.histogram(ROWS.f.dropna(), 3)[0])
    plt.close("all")
    assert sum(bar.get_height() for bar in large.i.limit_rows(5).plot.hist().patches) == 8
    plt.close("all")
    assert list(large.iloc[:, 1:3].columns) == ["i", "f"]
    large["size"] = np.where(large.f > 2, "high", "low")
    assert (large["size"] == "high").sum() == 3
    large.set_index("t", inplace=True)
    assert large.index.max() == ROWS.t.max()
    assert not hasattr(large.set_index("k").index, "levels")
    with pytest.raises(AttributeError, match="Assigning"):
        large.index.name = "day"
    assert len(large[large.index.month == 1]) == len(large[large.index < "2024-02-01"]) == 3
    assert isinstance(large, Lazy)
    assert large._session.pandas_steps == 0


def test_fetched_rows_follow_a_publish_and_are_not_pickled(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(steps, "RECOUNT_SECONDS", 0)
    with connect(world.url, user="acme", token="secret-of-acme") as session:
        carriers: Any = session.table("carriers")
        assert carriers["name"].tolist() == ["Ann", "Ben", "Cat"]
        assert b"Ben" not in pickle.dumps(carriers)
        assert len(pickle.loads(pickle.dumps(carriers))) == 3
        carriers["short"] = carriers["name"].str[0]
        assert list(carriers.compute().short) == ["A", "B", "C"]
        renamed = pa.table({"carrier": ["C0", "C1", "C2"], "name": ["Dan", "Eve", "Fay"]})
        world.serve("acme", {"carriers": (2, [renamed])}, generation=2)
        assert carriers["name"].tolist() == ["Dan", "Eve", "Fay"]


def test_size_and_dtypes_follow_a_publish(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps, "RECOUNT_SECONDS", 0)
    session, transport = local_session(strict=False, max_local_rows=2)

    def publish(values: list[int | None], nulls: str) -> Any:
        transport.put("t", pa.table({"n": values}))
        field = pa.field("n", pa.int64(), metadata={"accel:nulls": nulls})
        transport.schemas["t"] = pa.schema([field])
        return session.table("t")

    with session:
        with pytest.raises(OrderRequired, match="3 rows"):
            publish([1, 2, 3], "0").tail()
        assert publish([1, 2], "0").tail().n.tolist() == [1, 2]
        assert publish([1, None], "some").n.dtype == "float64"
