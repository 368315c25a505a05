"""The SQL that frames compile to, the operations that they reject, and their row limits."""

from __future__ import annotations

from collections.abc import Iterator

import pandas as pd
import pyarrow as pa
import pytest
from client_world import LocalTransport, local_session

from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.nodes import Field, Scan
from accel_dask.client.session import Session, _check_fields
from accel_dask.client.transport import FlightTransport
from accel_dask.errors import (
    AlignmentError,
    ConfigError,
    OrderRequired,
    ResultTooLarge,
    SchemaChanged,
    UnknownColumn,
    UnknownTable,
    UnsupportedOperation,
)

FLIGHTS = pa.table(
    {
        "flight_date": pa.array([1, 2, 3, 4], pa.int32()).cast(pa.date32()),
        "carrier": ["AA", "UA", None, "AA"],
        "delay": [1.5, None, 3.0, -2.0],
        "distance": pa.array([100, 200, 300, 400], pa.int64()),
    }
)


@pytest.fixture
def world() -> Iterator[tuple[Session, LocalTransport]]:
    session, transport = local_session(max_rows=100)
    transport.put("flights", FLIGHTS)
    transport.put("sorted", FLIGHTS, ("flight_date",))
    yield session, transport
    session.close()


def test_predicates_stay_raw_on_the_scan_and_only_used_columns_are_read(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("flights")
    out = df[df.flight_date >= "2013-01-01"].groupby("carrier").agg(n=("distance", "sum"))
    assert "WHERE t0.\"flight_date\" >= CAST('2013-01-01' AS DATE)" in out.sql
    assert "delay" not in out.sql
    assert out.sql.endswith("LIMIT 101")
    assert out.sql.count("SELECT") == 1


def test_filters_on_both_sides_of_a_join_stay_on_the_scans(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("flights")
    one = df[df.flight_date < "1970-01-04"]
    other = df[df.distance > 100][["carrier", "delay"]]
    out = one.merge(other, on="carrier")
    assert out.sql.count("SELECT") == 1
    assert "\"flight_date\" < CAST('1970-01-04' AS DATE)" in out.sql
    assert "COALESCE" not in out.sql.partition("WHERE")[2]


def test_oversized_result_suggests_three_remedies(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("flights")
    with pytest.raises(ResultTooLarge, match=r"groupby.*filter.*head") as raised:
        df.limit_rows(3).compute()
    assert "max_rows=3" in str(raised.value)
    assert len(df.limit_rows(4).compute()) == 4


def test_aggregates_of_one_row_need_no_limit(world: tuple[Session, LocalTransport]) -> None:
    session, transport = world
    assert session.table("flights").distance.sum() == 1000
    assert "LIMIT" not in transport.sent[-1]


def test_plain_repr_runs_no_query_and_the_html_preview_one(
    world: tuple[Session, LocalTransport],
) -> None:
    session, transport = world
    df = session.table("flights")
    assert "carrier: string" in repr(df)
    assert transport.sent == []
    assert "from memory" in df._repr_html_()
    assert len(transport.sent) == 1
    assert transport.sent[0].endswith("LIMIT 21")


def test_repeated_arrow_stream_export_sends_one_query(
    world: tuple[Session, LocalTransport],
) -> None:
    session, transport = world
    df = session.table("flights")
    assert pa.table(df).num_rows == pa.table(df).num_rows == 4
    assert len(transport.sent) == 1


def test_order_dependent_methods_require_an_order(world: tuple[Session, LocalTransport]) -> None:
    df = world[0].table("flights")
    for operation in (
        lambda: df.tail(2),
        lambda: df[2:4],
        lambda: df.head(-2),
        lambda: df.sort_values("delay", kind="stable"),
        lambda: df.duplicated("carrier"),
        lambda: df.delay.ffill(),
        lambda: df.delay.shift(1),
        lambda: df.distance.cumsum(),
        lambda: df.distance.rolling(2).sum(),
        lambda: df.groupby("carrier").delay.first(),
    ):
        with pytest.raises(OrderRequired, match="sort_values"):
            operation()
    assert len(world[0].table("sorted").head(2).compute()) == 2
    assert len(df.peek(2).compute()) == 2


def test_a_sort_key_may_be_projected_away(world: tuple[Session, LocalTransport]) -> None:
    df = world[0].table("flights")
    out = df.sort_values("distance", ascending=False)[["carrier"]].head(2)
    assert out.compute()["carrier"].tolist()[0] == "AA"
    kept = out[out.carrier.isna()].compute()
    assert len(kept) == 1


def test_series_of_other_rows_do_not_align(world: tuple[Session, LocalTransport]) -> None:
    df = world[0].table("flights")
    with pytest.raises(AlignmentError):
        _ = df.delay + df[df.distance > 1].delay
    with pytest.raises(AlignmentError):
        df.assign(x=df[df.distance > 1].delay)
    # A mask over the unfiltered rows also applies to the filtered rows.
    assert len(df[df.distance > 100][df.delay > 0].compute()) == 1


def test_unsupported_operation_suggests_an_alternative(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("flights")
    assert not hasattr(df, "iloc"), "tools that look for pandas must not trip"
    for operation, advice in (
        (lambda: df.apply(len), "case_when"),
        (lambda: df.carrier.map(len), "case_when"),
        (lambda: df.sort_values("delay", inplace=True), r"df = df\.method"),
        (lambda: df.iloc[0], "head"),
        (lambda: df.to_sql("t"), r"\.sql"),
        (lambda: df.groupby("carrier").apply(len), "agg"),
        (lambda: df.carrier.str.contains("(?=a)"), "look-around"),
        (lambda: df.groupby("carrier").sum(), "numeric_only"),
        (lambda: df.merge(df, how="cross"), "inner"),
        (lambda: df.rolling("7D")["delay"], "set_index"),
        (lambda: df.rolling("7D", on="carrier")["delay"], "set_index"),
        (lambda: df.rolling("ME", on="flight_date"), "fixed length"),
        (lambda: df.rolling("7D", on="flight_date", center=True), "center"),
        (lambda: df.rolling(3, closed="left"), "closed"),
        (lambda: df.distance.rolling(3).apply(len), "sum, mean"),
        (lambda: df.distance.idxmax(), "head"),
        (lambda: df.groupby("carrier").distance.sum().unstack(), "several keys"),
    ):
        with pytest.raises((UnsupportedOperation, AttributeError), match=advice):
            operation()


def test_unknown_names_suggest_known_ones(world: tuple[Session, LocalTransport]) -> None:
    df = world[0].table("flights")
    with pytest.raises(UnknownColumn, match=r"'delay'\?"):
        df["dealy"]
    with pytest.raises(AttributeError, match=r"'carrier'\?"):
        _ = df.carier
    with pytest.raises(UnknownTable, match=r"'flights'\?"):
        world[0].table("flight")
    assert "carrier" in dir(df)
    assert df._ipython_key_completions_() == ["flight_date", "carrier", "delay", "distance"]


def test_a_frame_can_be_assigned_to_and_its_copies_do_not_change(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("flights")
    other = df.copy()
    other["double"] = other["distance"] * 2
    other.loc[other.carrier == "AA", "double"] = 0
    assert "double" not in df
    assert other["double"].sum() == 1000


def test_results_carry_provenance(world: tuple[Session, LocalTransport]) -> None:
    session, _ = world
    out = session.table("flights").groupby("carrier").size().compute()
    assert out.attrs["accel"]["route"] == "hot"
    assert session.last_query is not None
    assert session.last_query.sql == out.attrs["accel"]["sql"]


def test_integers_stay_exact(world: tuple[Session, LocalTransport]) -> None:
    session, transport = world
    transport.put("big", pa.table({"x": pa.array([2**53 + 1, None, 5], pa.int64())}))
    df = session.table("big")
    assert df.x.sum() == 2**53 + 6
    with pytest.warns(UserWarning, match="Int64"):
        out = df.compute()
    assert out["x"].dtype == pd.Int64Dtype()
    assert out["x"][0] == 2**53 + 1


def test_user_sql_can_be_extended(world: tuple[Session, LocalTransport]) -> None:
    df = world[0].sql("SELECT carrier, distance * 2 AS twice FROM flights;")
    assert df.groupby("carrier").twice.sum().compute().to_dict() == {"AA": 1000, "UA": 400}


def test_chained_expressions_do_not_grow_exponentially(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("flights")
    for _ in range(12):
        df = df.assign(distance=df.distance + df.distance)
    assert df.distance.sum() == 1000 * 2**12
    assert len(df.sql) < 20_000


def test_series_have_html_previews(world: tuple[Session, LocalTransport]) -> None:
    df = world[0].table("flights")
    assert "UA" in df.carrier._repr_html_()
    assert "AA" in df.carrier.value_counts()._repr_html_()


def test_tools_that_take_narwhals_send_one_query(world: tuple[Session, LocalTransport]) -> None:
    import narwhals as nw

    session, transport = world
    eager = nw.from_native(session.table("flights"), eager_only=True)
    assert eager.columns == ["flight_date", "carrier", "delay", "distance"]
    assert eager["distance"].sum() == 1000
    assert len(transport.sent) == 1


def test_null_statistics_affect_sql_and_dtypes(
    world: tuple[Session, LocalTransport],
) -> None:
    session, transport = world
    rows = FLIGHTS.append_column("stops", pa.array([1, None, 2, 3], pa.int32()))
    transport.put("loaded", rows, loaded=True)
    df, unknown = session.table("loaded"), session.table("flights")
    assert "ISNAN" not in df[df.delay > 1].sql
    assert "ISNAN" in unknown[unknown.delay > 1].sql
    assert "IS NULL" not in df.groupby("distance").agg(n=("delay", "sum")).sql
    assert str(df.dtypes["stops"]) == "float64", "integers with missing values are floats"
    assert str(df.distance.dtype) == "int64"
    computed = df.compute()
    assert {name: str(kind) for name, kind in computed.dtypes.items()} == {
        name: str(kind) for name, kind in df.dtypes.items()
    }


def test_decimal_mean_does_not_cast_each_row(world: tuple[Session, LocalTransport]) -> None:
    session, transport = world
    money = pa.table({"price": pa.array([1, 2, 4], pa.int32()).cast(pa.decimal128(15, 2))})
    transport.put("money", money)
    assert "CAST" not in session.table("money").agg({"price": "mean"}).sql
    assert session.table("money").price.mean() == pytest.approx(7 / 3)


def test_column_that_becomes_nullable_is_a_schema_change() -> None:
    always, maybe = Field("n", dtypes.INT, may_null=False), Field("n", dtypes.INT)
    _check_fields(Scan("t", (always,)), (always,))
    # SQL that allows for NULLs is also valid without them.
    _check_fields(Scan("t", (maybe,)), (always,))
    with pytest.raises(SchemaChanged, match=r"'n'.* missing"):
        _check_fields(Scan("t", (always,)), (maybe,))


def test_duration_windows_require_an_order(
    world: tuple[Session, LocalTransport],
) -> None:
    df = world[0].table("flights")
    with pytest.raises(OrderRequired, match="rolling"):
        df.rolling("2D", on="flight_date")["delay"].sum()
    ordered = world[0].table("sorted")
    assert "RANGE BETWEEN" in ordered.rolling("2D", on="flight_date")["delay"].sum().sql
    found = ordered.rolling("2D", on="flight_date")["distance"].sum().compute()
    assert found.tolist() == [100.0, 300.0, 500.0, 700.0]


@pytest.mark.parametrize(
    ("url", "wanted"),
    [
        ("http://gateway:31337", "grpc://gateway:31337"),
        ("https://gateway:31337/path", r"grpc\+tls://gateway:31337"),
        ("gateway:31337", "grpc://gateway:31337"),
        ("grpc://gateway", "grpc://gateway:port"),
        ("ftp://gateway", "grpc://gateway:port"),
        ("", "grpc://host:port"),
        ("grpc://gateway:999999", "grpc://host:port"),
    ],
)
def test_invalid_gateway_url_suggests_a_correction(url: str, wanted: str) -> None:
    with pytest.raises(ConfigError, match=f" {wanted}"):
        FlightTransport.later(url, "ann", "secret", b"")


def test_session_repr_shows_user_url_and_next_steps(
    world: tuple[Session, LocalTransport],
) -> None:
    session, transport = world
    before = len(transport.sent)
    session.table("flights").peek(1).compute()
    shown = str(session)
    assert "ann at grpc://localhost:0" in shown
    assert "Last query" in shown
    assert ".tables()" in shown
    assert len(transport.sent) == before + 1
