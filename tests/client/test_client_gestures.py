"""Each notebook action on a frame sends one query, as counted by the gateway's receipts."""

from __future__ import annotations

import io
import threading
from collections.abc import Callable, Iterator
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

import duckdb
import narwhals as nw
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from gateway_world import World, flights
from matplotlib import pyplot as plt

from accel_dask.client import DataFrame, Session, display
from accel_dask.errors import UnknownColumn, UnsupportedOperation

pytestmark = pytest.mark.conformance


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    made = World()
    made.start()
    made.tenant("acme")
    made.serve("acme", {"flights": (1, [flights(1, 100)])})
    yield made
    made.close()


@pytest.fixture
def df(session: Session) -> DataFrame:
    frame = session.table("flights")
    frame.peek(1).compute()  # The first query also verifies the epoch's columns.
    return frame[["id", "carrier", "delay"]]


@pytest.fixture(autouse=True)
def no_figures_left() -> Iterator[None]:
    yield
    plt.close("all")


def queries(world: World) -> int:
    """Return the number of statements that the gateway has handled, including failed ones."""
    return len(world.app._receipts.last("acme", 1000))  # type: ignore[arg-type]


def altair(df: DataFrame) -> None:
    import altair as alt

    drawn = alt.Chart(df).mark_point().encode(x="id:Q", y="delay:Q", color="carrier:N").to_dict()
    (rows,) = drawn["datasets"].values()
    assert len(rows) == 100


def plotly(df: DataFrame) -> None:
    import plotly.express as px

    assert len(px.scatter(df, x="id", y="delay").data[0].x) == 100


def itables(df: DataFrame) -> None:
    from itables import to_html_datatable

    assert "carrier" in to_html_datatable(df)


def matplotlib(df: DataFrame) -> None:
    assert len(df.plot(x="id", y="delay").lines) == 1


def series_plot(df: DataFrame) -> None:
    assert len(df.delay.plot().lines) == 1


GESTURES: dict[str, Callable[[DataFrame], Any]] = {
    "preview": lambda df: df._repr_html_(),
    "preview of groups": lambda df: df.groupby("carrier").size()._repr_html_(),
    "preview of a pivot": lambda df: df.describe()._repr_html_(),
    "len": len,
    "shape": lambda df: df.shape,
    "empty": lambda df: df.empty,
    "describe": lambda df: df.describe().compute(),
    "describe a series": lambda df: df.delay.describe().compute(),
    "value_counts": lambda df: df.carrier.value_counts().compute(),
    "unique": lambda df: df.carrier.unique(),
    "a sum": lambda df: df.delay.sum(),
    "sums": lambda df: df.sum(numeric_only=True).compute(),
    "quantiles": lambda df: df.delay.quantile(0.9),
    "corr": lambda df: df[["id", "delay"]].corr().compute(),
    "to_pandas": lambda df: df.to_pandas(),
    "to_arrow": lambda df: df.to_arrow(),
    "to_polars": lambda df: df.to_polars(),
    "batches": lambda df: list(df.to_pandas_batches()),
    "pyarrow": pa.table,
    "polars": pl.DataFrame,
    "pandas": pd.DataFrame.from_arrow,
    "narwhals": lambda df: nw.from_native(df, eager_only=True).shape,
    "duckdb": lambda df: duckdb.sql("SELECT count(*), max(id) FROM df").fetchall(),
    "altair": altair,
    "plotly": plotly,
    "itables": itables,
    "plot": matplotlib,
    "plot a series": series_plot,
}


@pytest.mark.parametrize("name", GESTURES)
def test_notebook_action_sends_one_query(world: World, df: DataFrame, name: str) -> None:
    before = queries(world)
    GESTURES[name](df)
    assert queries(world) == before + 1


FREE: dict[str, Callable[[DataFrame], Any]] = {
    "repr": repr,
    "columns": lambda df: (df.columns, [*iter(df)], "id" in df),
    "dtypes": lambda df: df.dtypes,
    "completion": lambda df: (dir(df), df._ipython_key_completions_()),
    "sql": lambda df: df.sql,
    "building": lambda df: df[df.id > 3].groupby("carrier").delay.mean().reset_index(),
    "explain": lambda df: df.explain(),
}


@pytest.mark.parametrize("name", FREE)
def test_inspection_sends_no_query(world: World, df: DataFrame, name: str) -> None:
    before = queries(world)
    FREE[name](df)
    assert queries(world) == before


def test_column_completion_and_typo_suggestions(df: DataFrame) -> None:
    from IPython.core.completer import provisionalcompleter
    from IPython.core.interactiveshell import InteractiveShell

    shell = InteractiveShell.instance()
    shell.user_ns["df"] = df
    try:
        with provisionalcompleter():
            for text in ("df.car", 'df["car', "df[df.car"):
                found = [one.text for one in shell.Completer.completions(text, len(text))]
                assert any("carrier" in one for one in found), (text, found)
    finally:
        del shell.user_ns["df"]
        InteractiveShell.clear_instance()
    with pytest.raises(UnknownColumn, match=r"'carrier'\?"):
        df["carier"]
    with pytest.raises(AttributeError, match=r"'delay'\?"):
        _ = df.dely
    with pytest.raises(UnsupportedOperation, match=r"DataFrame.apply.*case_when"):
        _ = df.apply


def test_sql_cell_sends_one_query_and_stores_its_result(world: World, session: Session) -> None:
    from IPython.core.interactiveshell import InteractiveShell

    import accel_dask.client.pandas as apd

    shell = InteractiveShell.instance()
    apd.use_session(session)
    try:
        with redirect_stdout(io.StringIO()):
            shell.run_line_magic("load_ext", "accel_dask.client.magic")
        before = queries(world)
        sql = "SELECT carrier, count(*) AS n FROM flights GROUP BY carrier"
        answer = shell.run_cell_magic("accel", "found", sql)
        assert answer["n"].sum() == shell.user_ns["found"]["n"].sum() == 100
        assert queries(world) <= before + 2, "its schema, once, and its rows"
    finally:
        InteractiveShell.clear_instance()


def test_sql_cells_use_the_open_session_and_display_plain_text(world: World) -> None:
    from IPython.core.interactiveshell import InteractiveShell

    import accel_dask.client.pandas as apd

    apd._DEFAULT.clear()
    shell = InteractiveShell.instance()
    cell = f"""
from accel_dask.client import connect
session = connect({world.url!r}, user="acme", token="secret-of-acme", strict=True)
df = session.table("flights")
"""
    try:
        with redirect_stdout(io.StringIO()):
            shell.run_line_magic("load_ext", "accel_dask.client.magic")
            assert shell.run_cell(cell).success
        assert shell.run_cell_magic("accel", "", "SELECT count(*) AS n FROM flights")["n"][0] == 100
        shown = io.StringIO()
        with redirect_stdout(shown):
            shell.run_cell("df.explain()")
        assert "\\n" not in shown.getvalue()
        assert "\nbound    at most" in shown.getvalue()
        refused = io.StringIO()
        with redirect_stdout(refused), redirect_stderr(refused):
            shell.run_cell("x = 1\ndf.apply(len)")
        lines = refused.getvalue().strip().splitlines()
        assert lines[0] == "cell, line 2: df.apply(len)"
        assert lines[1].startswith("UnsupportedAttribute: ")
        assert len(lines) == 2
        shell.run_cell("session.close()")
    finally:
        InteractiveShell.clear_instance()


@pytest.mark.parametrize(
    ("backend", "kinds"),
    [
        ("numpy", {"id": "int64", "carrier": "str", "delay": "float64"}),
        ("numpy_nullable", {"id": "Int64", "carrier": "string", "delay": "Float64"}),
        ("pyarrow", {"id": "int64[pyarrow]", "carrier": "string[pyarrow]",
                     "delay": "double[pyarrow]"}),
    ],
)  # fmt: skip
def test_dtype_backend_applies_to_whole_results_and_batches(
    df: DataFrame, backend: str, kinds: dict[str, str]
) -> None:
    whole = df.compute(dtype_backend=backend)
    assert whole.dtypes.astype(str).to_dict() == kinds
    for batch in df.to_pandas_batches(dtype_backend=backend):
        assert batch.dtypes.astype(str).to_dict() == kinds
    assert df.to_polars().schema == {"id": pl.Int64, "carrier": pl.String, "delay": pl.Float64}


def test_progress_is_shown_only_for_slow_queries(
    world: World, session: Session, df: DataFrame, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown: list[tuple[float, int]] = []
    waits: list[float] = []

    class Screen(display.Progress):
        def show(self, seconds: float, rows: int) -> None:
            shown.append((seconds, rows))
            world.executors[0].before = lambda order: None
            released.set()

    released = threading.Event()
    monkeypatch.setattr(display, "Progress", Screen)
    usual_ms, session.options.progress_ms = session.options.progress_ms, 20_000
    df[df.id == 1].compute()
    assert shown == [], "what takes less than that shows none"
    session.options.progress_ms = usual_ms
    world.executors[0].before = lambda order: waits.append(float(released.wait(20)))
    assert len(df[df.id == 2].compute()) == 1
    assert waits == [1.0]
    assert shown
    assert shown[0][0] >= 0.3


def test_terminal_progress_uses_one_line_and_clears_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    screen = Terminal()
    monkeypatch.setattr("sys.stderr", screen)
    with display.Progress() as progress:
        progress.show(1.26, 0)
        progress.show(2.0, 12_345)
    text = screen.getvalue()
    assert "1.3 s" in text
    assert "Ctrl-C" in text
    assert "12,345 rows so far" in text
    assert "\n" not in text
    assert text.endswith("\r\x1b[K")
