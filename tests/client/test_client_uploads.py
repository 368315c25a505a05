"""Uploads, large local frames, parameters, retries and cache keys, through a real gateway."""

from __future__ import annotations

import datetime as dt
import pickle
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import dask
import dask.dataframe as dd
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest
from access_site import ADMIN, token_of
from adbc_driver_flightsql import dbapi
from client_world import local_session
from upload_site import UploadSite
from waiting import wait_until

from accel_dask.client import Session
from accel_dask.client.hybrid import steps
from accel_dask.client.options import Options
from accel_dask.client.retries import retry_on_overload
from accel_dask.client.transport import FlightTransport
from accel_dask.client.uploads import restored, rows_of
from accel_dask.config import GatewaySettings
from accel_dask.errors import (
    InvalidQuery,
    PermissionDenied,
    QuotaExceeded,
    ResourceExhausted,
    SchemaUnsupported,
    TextLimit,
    UnknownTable,
    UnsupportedOperation,
)
from accel_dask.model.access.roles import Grant
from accel_dask.model.datasets.uploads import UploadId
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.wire.uploads import MAX_LIST_VALUES
from flightsql_gateway.uploads import rules
from flightsql_gateway.uploads.files import UploadFiles

ROWS = pa.table({"id": [1, 2, 3]})


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[UploadSite]:
    with ExitStack() as stack:
        site = UploadSite(tmp_path_factory.mktemp("uploads"), stack)
        site.serve("lake", [ROWS])
        site.switch()
        yield site


def limit(site: UploadSite, monkeypatch: pytest.MonkeyPatch, **limits: Any) -> None:
    uploads = site.app._uploads
    for owner in (uploads, uploads._files):
        monkeypatch.setattr(owner, "_settings", replace(uploads._settings, **limits))


def test_round_trip_keeps_index_and_dtypes(site: UploadSite) -> None:
    frame = pd.DataFrame(
        {
            "small": np.array([1, 2], "int16"),
            "count": pd.array([1, None], "Int64"),
            "share": [0.5, np.nan],
            "flag": [True, False],
            "name": ["a", None],
            "size": pd.Categorical(["low", "high"], ["low", "mid", "high"], ordered=True),
            "at": pd.to_datetime(["2025-01-01", "2025-07-01"]).tz_localize("Europe/Oslo"),
        },
        index=pd.MultiIndex.from_tuples([("x", 7), ("y", 5)], names=["key", None]),
    )
    lazy = site.published(lambda: site.session.publish("typed", frame))
    pd.testing.assert_frame_equal(lazy.compute().sort_index(), frame)


@pytest.mark.filterwarnings("ignore:The step .* runs in pandas")
def test_returned_frame_restores_dtypes_that_a_dataset_lacks(site: UploadSite) -> None:
    frame = pd.DataFrame(
        {
            "zip": pd.array(["01", None], "string"),
            "flag": pd.array([True, None], "boolean"),
            "share": pd.array([0.5, None], "Float64"),
            "kind": pd.Categorical(["b", None], ["c", "b"]),
            "grade": pd.Categorical([2, 1]),
            "at": pd.to_datetime(["2025-01-01", None]).as_unit("s"),
            "day": [dt.date(2025, 1, 1), None],
            "text": pd.Series(["a", None], dtype=object),
            "answer": [np.nan, True],
        }
    )
    lazy = site.published(lambda: site.session.publish("restored", frame))
    pd.testing.assert_frame_equal(lazy.compute(), frame)
    assert lazy.dtypes.equals(frame.dtypes)


def test_dtype_is_not_restored_if_a_value_would_change() -> None:
    times = pd.Series(pd.to_datetime(["2025-01-01 00:00:00.5"]))
    for column, example in [
        (times, times.dt.as_unit("s")),
        (times, times.dt.date),
        (pd.Series(["new"]), pd.Series(["old"], dtype="category")),
    ]:
        pd.testing.assert_series_equal(restored(column, example), column)


@pytest.mark.filterwarnings("ignore:The step .* runs in pandas")
def test_steps_in_pandas_see_the_latest_upload_in_its_order(
    site: UploadSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(steps, "RECOUNT_SECONDS", 3600)
    session = site.login(ADMIN)
    for values in ([3, 1, 2], [6, 5, 4]):
        frame = pd.DataFrame({"n": values}, index=["c", "a", "b"])
        lazy = site.published(partial(session.publish, "ordered", frame))
        pd.testing.assert_frame_equal(lazy.cumsum().compute(), frame.cumsum())


@pytest.mark.filterwarnings("ignore:The step .* runs in pandas")
def test_fetched_rows_follow_a_change_of_access(
    site: UploadSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(steps, "RECOUNT_SECONDS", 0)
    site.role("one_row", Grant(table="lake", where="id = 1"))
    lake: Any = site.login(site.user("moved", "one_row")).table("lake")
    assert lake.id.tolist() == [1]
    site.role("one_row", Grant(table="lake", where="id = 2"))
    assert lake.id.tolist() == [2]


@pytest.mark.filterwarnings("ignore:The step .* runs in pandas")
def test_fetched_rows_follow_a_dataset_that_only_isin_reads(site: UploadSite) -> None:
    session = site.login(ADMIN)
    session.options.max_local_rows = 3
    for ids in ([1, 1, 1, 1], [1, 2, 2, 2]):
        site.serve("many", [pa.table({"id": ids})])
        site.switch()
        if ids[-1] == 1:
            found: Any = session.table("lake").id.isin(session.table("many").id)
        assert sum(found.tolist()) == len(set(ids))


def test_replacing_removes_the_old_files(site: UploadSite) -> None:
    site.published(lambda: site.session.publish("goals", ROWS))
    with pytest.raises(InvalidQuery):
        site.session.publish("goals", ROWS, replace=False)
    (old,) = site.stored("goals")
    login = {"username": ADMIN, "password": token_of(ADMIN)}
    with dbapi.connect(site.url, db_kwargs=login, autocommit=True) as adbc, adbc.cursor() as cursor:
        with pytest.raises(dbapi.Error, match="INVALID_QUERY"):
            cursor.adbc_ingest("goals", ROWS, mode="append")
        assert site.published(lambda: cursor.adbc_ingest("goals", ROWS[:1], mode="replace")) == 1
    assert site.rows(ADMIN, "SELECT id FROM goals") == [(1,)]
    wait_until(lambda: not old.exists(), 30)
    assert len(site.stored("goals")) == 1
    site.role("planner", Grant(table="goals"))
    with pytest.raises(PermissionDenied):
        site.session.drop("goals")
    site.role("planner")
    site.define_view("all_goals", "SELECT * FROM goals")
    with pytest.raises(PermissionDenied):
        site.session.drop("goals")


def test_only_administrators_upload_and_only_over_uploads(site: UploadSite) -> None:
    other = site.user("other_admin", "admin")
    disguised = FlightTransport(site.url, ADMIN, token_of(ADMIN), as_user=other)
    with closing(Session(disguised)) as impersonating:
        users = site.user("rita", "reader"), site.grantee(Grant(table="lake"))
        for session in (impersonating, *map(site.login, users)):
            with pytest.raises(PermissionDenied):
                session.publish("denied", ROWS)
            with pytest.raises(PermissionDenied):
                session.drop("denied")
    with pytest.raises(PermissionDenied):
        site.session.publish("lake", ROWS)
    with pytest.raises(PermissionDenied):
        site.session.drop("lake")
    with pytest.raises(UnknownTable):
        site.session.drop("denied")
    for name in ("LAKE", "a/b", "other.table", ""):
        with pytest.raises(InvalidQuery):
            site.session.publish(name, ROWS)
    assert site.stored("denied") == site.stored("lake") == site.requests() == []


def test_broken_upload_publishes_nothing(site: UploadSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightsql_gateway.uploads.files.PART_BYTES", 1)
    limit(site, monkeypatch, max_tenant_uploads=1)

    def batches() -> Iterator[pa.RecordBatch]:
        yield from ROWS.to_batches()
        wait_until(lambda: any(file.suffix == ".parquet" for file in site.stored("broken")), 30)
        with pytest.raises(ResourceExhausted):
            site.session.publish("second", ROWS)
        raise OSError("The local file is unreadable.")

    with pytest.raises(OSError, match="unreadable"):
        site.session._transport.upload("broken", ROWS.schema, batches(), replace=True)
    assert site.stored("broken") == site.requests() == []


@pytest.mark.parametrize(
    "setting", ["max_upload_bytes", "upload_bytes_per_tenant", "max_uploaded_datasets"]
)
def test_limits(site: UploadSite, monkeypatch: pytest.MonkeyPatch, setting: str) -> None:
    limit(site, monkeypatch, **{setting: 0})
    with pytest.raises(QuotaExceeded, match=setting):
        site.session.publish("large", pa.table({"id": np.arange(2_000_000)}))
    assert site.stored("large") == site.requests() == []


def test_columns_that_would_change_their_meaning_are_rejected(site: UploadSite) -> None:
    periods, bins = pd.period_range("2025", periods=2), pd.cut([1, 5], [0, 2, 9])
    for column in (periods, pd.Categorical([2, 1], [2, 1], True), bins, bins.as_unordered()):
        with pytest.raises(SchemaUnsupported):
            site.session.publish("odd", pd.DataFrame({"a": column}))
    for frame in (pd.DataFrame({"a": [1, "x"]}), pd.DataFrame([[1, 2]], columns=[1, "1"]), [1]):
        with pytest.raises(UnsupportedOperation):
            site.session.publish("odd", frame)


@pytest.mark.parametrize("dtype", [pl.Int128, pl.List(pl.Int128), pl.Object])
def test_polars_types_that_arrow_lacks_are_rejected(dtype: Any) -> None:
    with pytest.raises(SchemaUnsupported, match="Column 'odd' has the Polars type"):
        rows_of(pl.DataFrame([pl.Series("odd", [None], dtype)]))


@pytest.mark.filterwarnings("ignore:The step .* runs in pandas")
def test_published_lazy_frame_keeps_dates_and_decimals(site: UploadSite) -> None:
    prices = [Decimal("1234567890123.07"), Decimal("0.29"), None]
    days = [dt.date(2025, 1, 2), None, dt.date(1, 1, 1)]
    rows = pa.table({"day": days, "price": pa.array(prices, pa.decimal128(15, 2))})
    lazy = site.published(lambda: site.session.publish("original", rows))
    assert site.published(lambda: site.session.publish("copied", lazy)).to_arrow().equals(rows)
    totals = rows_of(lazy.groupby("day").price.sum())
    assert pa.Table.from_batches(totals.batches, totals.schema).to_pydict() == {
        "day": [days[2], days[0]],
        "price": [0, prices[0]],
    }


@pytest.mark.parametrize(
    ("root", "shown"), [("/srv/my files", "/srv/my files"), ("s3://bucket/up", "bucket/up")]
)
def test_load_error_does_not_show_where_uploads_are_stored(root: str, shown: str) -> None:
    upload = UploadId("c", DatasetId(TenantId("acme"), "t"), 1, "0" * 32)
    reason = f"{root}/{upload}: Bad column ({shown}/{upload}/000000.parquet)."
    expected = "the uploaded data: Bad column (the uploaded data)."
    assert rules.without_location(reason, root, upload) == expected


NOON = dt.datetime(2025, 10, 26, 12)  # noqa: DTZ001


def uploaded(*parts: Any) -> list[Any]:
    """Convert a column whose partitions are `parts`, and return the values that would be sent."""
    frames = [pd.DataFrame({"a": part}) for part in parts]
    with dask.config.set({"dataframe.convert-string": False, "scheduler": "sync"}):
        partitioned = dd.from_map(lambda n: frames[n], range(len(frames)), meta=frames[0][:0])
        rows = rows_of(partitioned if len(frames) > 1 else frames[0])
        return list(pa.Table.from_batches(rows.batches, rows.schema)["a"].to_pylist())


@pytest.mark.parametrize(
    "parts",
    [
        [[NOON.date(), NOON]],
        [[NOON, 45000]],
        [[NOON, NOON.replace(tzinfo=dt.UTC)]],
        [[dt.time(12, tzinfo=dt.UTC)]],
        [["a", b"b"]],
        [pd.arrays.SparseArray([0, 1])],
        [[1], pd.Series([1.5], dtype=object)],
        [[True], [5]],
        [np.float32([1]), [0.1]],
        [[NOON.date()], [NOON]],
        [[{"x": 1}], [{"x": 1, "y": 2}]],
        [[[1]], [[1.5]]],
    ],
)
def test_values_that_arrow_would_change_are_rejected(parts: list[Any]) -> None:
    with pytest.raises(UnsupportedOperation, match="single type"):
        uploaded(*parts)


def test_values_of_compatible_types_are_uploaded() -> None:
    assert uploaded([1], [2.0, np.nan]) == [1, 2, None]
    assert uploaded([{"x": 1, "y": 2}], [{"y": 3}], [None])[1:] == [{"x": None, "y": 3}, None]
    assert uploaded([Decimal("1.5"), Decimal("NaN"), pd.NA]) == [Decimal("1.5"), None, None]
    repeated = pd.Timestamp("2025-10-26 01:30Z").tz_convert("Europe/Berlin").to_pydatetime()
    first = NOON.replace(tzinfo=dt.UTC)
    assert uploaded([first, repeated, pd.NaT]) == [first, first.replace(hour=1, minute=30), None]


def test_sweep_spares_running_uploads_and_other_files(site: UploadSite, tmp_path: Path) -> None:
    view, files = site.app.routing.view, UploadFiles(GatewaySettings(upload_dir=str(tmp_path)))
    dataset = DatasetId(TenantId("deleted"), "t")
    running = UploadId(rules.cluster_of(view), dataset, 2**35, "0" * 32)
    abandoned, foreign = running._replace(deadline=1), running._replace(cluster="x", deadline=1)
    for upload in (running, abandoned, foreign):
        files.write(upload, ROWS.schema, ROWS.to_batches())
    files.sweep(view, lambda: view)
    assert files.listing("").keys() == {running, foreign}
    files.release(running)
    files.sweep(view, lambda: view)
    assert files.listing("").keys() == {foreign}


def test_frames_of_other_libraries() -> None:
    local = pd.DataFrame({"k": [1, 2, 3, 4], "v": pd.Series([None, None, "a", "b"], dtype="str")})
    partitioned, columns = dd.from_pandas(local, npartitions=2), {"k": [3, 4], "v": ["a", "b"]}
    for frame, index in (
        (partitioned[partitioned.k > 2], ()),
        (dd.from_pandas(local[2:].set_index("k"), npartitions=2), ("k",)),
        (pl.DataFrame(columns).lazy(), ()),
    ):
        rows = rows_of(frame)
        assert pa.Table.from_batches(rows.batches, rows.schema).to_pydict() == columns
        assert rows.index == index


def test_large_local_frames_in_a_merge(site: UploadSite) -> None:
    ids = np.arange(3000)
    times = pd.to_datetime(ids + 1_700_000_000_000_000_001)
    first = pd.DataFrame(
        {
            "id": ids,
            "text": [None if n == 2 else f"it's ${n}?" for n in ids],
            "share": np.where(ids == 1, np.inf, np.where(ids == 2, np.nan, ids / 7)),
            "at": times,
            "zoned": times.floor("us").tz_localize("Asia/Tokyo"),
            "day": dt.date(2025, 1, 31),
            "price": Decimal("1.25"),
        }
    )
    second = pd.DataFrame({"id": np.arange(20_000), "odd": np.arange(20_000) % 2 == 1})
    for user in (ADMIN, site.grantee(Grant(table="lake", where="id > 0"))):
        session = site.login(user, strict=True)
        lake = session.table("lake")
        large = lake.merge(first, on="id").merge(second, on="id").sort_values("id")
        small = lake.merge(first[:5], on="id").merge(second[:5], on="id").sort_values("id")
        assert len(large._compiled().lists) == 9
        pd.testing.assert_frame_equal(large.compute(), small.compute())
    with session.snapshot():  # The two queries differ only in their parameters.
        assert [len(lake.merge(second + n, on="id")) for n in (0, 3)] == [3, 1]
    too_long = pa.array(np.arange(MAX_LIST_VALUES + 1))
    with pytest.raises(UnsupportedOperation, match="publish"):
        lake.merge(pd.DataFrame({"id": too_long}), on="id")
    with pytest.raises(TextLimit):
        site.session._transport.query(
            "SELECT unnest($1)", timeout_ms=100_000, headers={}, name="too-long", lists=[too_long]
        )


def test_sql_parameters() -> None:
    session, _ = local_session()
    for text, values in (
        ("SELECT ? AS a, -? AS b, '?' AS c", ["it's", -1]),
        ("SELECT $2 AS a, -$1 AS b, '?' AS c", (-1, "it's")),
        ("SELECT $Text AS a, -$n AS b, '?' AS c", {"text": "it's", "n": np.int64(-1)}),
    ):
        assert session.sql(text, values).to_arrow().to_pylist() == [{"a": "it's", "b": 1, "c": "?"}]
    for text, wrong in (("SELECT ?", None), ("SELECT ?", [1, 2]), ("SELECT $a", {"b": 1})):
        with pytest.raises(InvalidQuery):
            session.sql(text, wrong)


def test_overloaded_query_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    session, transport = local_session(timeout_ms=1_000_000)
    query, timeouts = transport.query, []

    def overloaded_once(sql: str, **options: Any) -> Any:
        timeouts.append(options["timeout_ms"])
        if len(timeouts) == 1:
            raise ResourceExhausted("Wait, and retry after 1 ms.")
        return query(sql, **options)

    monkeypatch.setattr(transport, "query", overloaded_once)
    assert len(session.sql("SELECT 1")) == 1
    assert timeouts[1] < timeouts[0] == 1_000_000


@pytest.mark.parametrize(("timeout_ms", "retries"), [(10**9, 2), (5000, 0)])
def test_retries_honor_the_delay_and_the_timeout(
    monkeypatch: pytest.MonkeyPatch, timeout_ms: int, retries: int
) -> None:
    delays: list[float] = []
    canceled = threading.Event()
    monkeypatch.setattr(canceled, "wait", delays.append)

    def overloaded(_: int) -> None:
        raise ResourceExhausted("Wait, and retry after 6000 ms.")

    with pytest.raises(ResourceExhausted):
        retry_on_overload(overloaded, Options(timeout_ms=timeout_ms, max_retries=2), canceled)
    assert [delay >= 6 for delay in delays] == [True] * retries


def test_cache_key_follows_steps_user_and_epoch(site: UploadSite) -> None:
    def frame(session: Session, above: int = 1) -> Any:
        lake = session.table("lake")
        return lake[lake.id > above].groupby("id").size()

    first = frame(site.session)
    keys = [first.cache_key()]
    assert len(pickle.loads(pickle.dumps(first)).compute()) == 2
    assert frame(site.login(ADMIN)).__reduce__() == first.__reduce__() == (str, (keys[0],))
    keys += frame(site.session, 2).cache_key(), first.rename("n").cache_key()
    keys.append(site.session.table("lake").cache_key())
    reader = frame(site.login(site.user("kim", "reader")))
    keys.append(reader.cache_key())
    site.user("kim", "reader", region="eu")
    keys.append(reader.cache_key())
    site.serve("lake", [ROWS])
    site.switch()
    keys.append(first.cache_key())
    assert len(set(keys)) == len(keys)
