"""Metadata that changes the meaning of stored values is applied, or its column is refused."""

from __future__ import annotations

import datetime as dt
import json
import threading
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import test_source_delta as delta
from cold_reading import cold_engine, query_engine, table_of
from iceberg_lake import Lake
from test_source_parquet import dataset, load, plan, rows_of

from accel_dask.connectors.describe import describe_source
from accel_dask.errors import NotAcceleratable, SchemaUnsupported
from accel_dask.model.datasets.dataset import Dataset, SourceSpec
from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.ids import TenantId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards

pytestmark = pytest.mark.contract

VERSION, ZONE = "org.apache.spark.version", "org.apache.spark.timeZone"
SCHEMA = "org.apache.spark.sql.parquet.row.metadata"
LEGACY = {VERSION: "3.5.3", "org.apache.spark.legacyDateTime": ""}
LEGACY_INT96 = {VERSION: "3.5.3", "org.apache.spark.legacyINT96": ""}
DAY_US = 86_400_000_000
JULIAN = {
    -719164: "0001-01-01",
    -682947: "0100-02-28",
    -682945: "0100-03-01",
    -171595: "1500-03-01",
    -141428: "1582-10-04",
    -141427: "1582-10-15",
    19782: "2024-02-29",
}
"""Day numbers as Spark writes them in the mode LEGACY, and the dates that it reads."""


def write(path: Path, footer: Mapping[str, str], *, int96: bool = False, **columns: Any) -> None:
    """Write a file as Spark and Hive do: with their footer keys, and without an Arrow schema."""
    table = pa.table(columns)
    path.parent.mkdir(exist_ok=True)
    with pq.ParquetWriter(
        path, table.schema, store_schema=False, use_deprecated_int96_timestamps=int96
    ) as writer:
        writer.write_table(table)
        writer.add_key_value_metadata(dict(footer))


def instants(*days: int, zone: str | None = "UTC") -> pa.Array:
    """Return one microsecond past each midnight."""
    return pa.array([day * DAY_US + 1 for day in days], pa.timestamp("us", zone))


def cold(planned: SourceSnapshot, select: str, where: str = "true") -> list[tuple[Any, ...]]:
    (task,) = cut_shards(dataset("unused"), planned)
    with cold_engine([task]) as engine:
        sql = f"SELECT {select} FROM {table_of(task)} WHERE {where}"
        return rows_of(query_engine(engine, sql, task))


def spark_schema(*fields: tuple[str, Any, dict[str, Any]]) -> str:
    listed = [{"name": n, "type": t, "nullable": True, "metadata": m} for n, t, m in fields]
    return json.dumps({"type": "struct", "fields": listed})


@pytest.mark.parametrize(("footer", "int96"), [(LEGACY | LEGACY_INT96, True), (LEGACY, False)])
def test_julian_values_keep_their_dates(
    tmp_path: Path, footer: dict[str, str], int96: bool
) -> None:
    days, times = pa.array(JULIAN, pa.date32()), instants(*JULIAN)
    lists = pa.ListArray.from_arrays(range(len(JULIAN) + 1), times)
    nested = pa.StructArray.from_arrays([days, lists], ["d", "l"])
    write(tmp_path / "t/a.parquet", footer, int96=int96, d=days, t=times, s=nested)
    expected = []
    for text in JULIAN.values():
        time = dt.datetime.fromisoformat(f"{text} 00:00:00.000001{'' if int96 else 'Z'}")
        expected.append((time.date(), time, {"d": time.date(), "l": [time]}))
    assert load(dataset(tmp_path / "t", sort_by=("d",)), tmp_path) == expected


@pytest.mark.parametrize(
    ("footer", "int96", "rebased"),
    [
        ({}, True, ""),
        ({VERSION: "3.5.3"}, True, ""),
        ({VERSION: "2.4.8"}, False, "dtn"),
        ({VERSION: "3.0.1"}, True, "tn"),
        (LEGACY, True, "d"),
        (LEGACY | {ZONE: "Etc/UTC"}, False, "dt"),
        (LEGACY_INT96, True, "tn"),
        ({"writer.date.proleptic": "false"}, False, "d"),
        ({"writer.date.proleptic": "true"}, False, ""),
    ],
)
def test_the_footer_decides_which_columns_are_julian(
    tmp_path: Path, footer: dict[str, str], int96: bool, rebased: str
) -> None:
    day = -141428
    columns = {"d": pa.array([day], pa.date32()), "t": instants(day), "n": instants(day, zone=None)}
    write(tmp_path / "a.parquet", footer, int96=int96, **columns)
    (found,) = cold(plan(dataset(tmp_path)), "day(d), day(t), day(n)")
    assert found == tuple(4 if name in rebased else 14 for name in "dtn")


@pytest.mark.parametrize(
    ("footer", "day"),
    [(LEGACY | {ZONE: "America/Los_Angeles"}, -30000), ({SCHEMA: spark_schema()}, -141428)],
)
def test_only_ambiguous_old_values_are_refused(
    tmp_path: Path, footer: dict[str, str], day: int
) -> None:
    write(tmp_path / "t/a.parquet", footer, t=instants(0))
    modern = dt.datetime(1970, 1, 1, 0, 0, 0, 1, dt.UTC)
    assert load(dataset(tmp_path / "t"), tmp_path) == [(modern,)]
    write(tmp_path / "t/b.parquet", footer, t=instants(day))
    with pytest.raises(SchemaUnsupported, match=r"'t'.*CORRECTED"):
        load(dataset(tmp_path / "t"), tmp_path)


@pytest.mark.parametrize(("zone", "hour"), [("Asia/Tokyo", 9), ("GMT-03:00", 21), ("UTC", 0)])
def test_hive_timestamps_are_in_the_zone_of_their_writer(
    tmp_path: Path, zone: str, hour: int
) -> None:
    write(tmp_path / "a.parquet", {"writer.time.zone": zone}, int96=True, t=instants(19782))
    assert cold(plan(dataset(tmp_path)), "hour(t)") == [(hour,)]


def test_filters_find_julian_dates_in_every_format(tmp_path: Path) -> None:
    """The stored number, and so the footer's bounds, mean 1582-10-14."""
    file = tmp_path / "delta/a.parquet"
    write(file, LEGACY, d=pa.array([-141428], pa.date32()))
    added = {"path": file.name, "size": file.stat().st_size}
    lake = Lake(tmp_path)
    lake.catalog.create_table("ns.t", pq.read_schema(file)).add_files([str(file)])
    snapshots = [plan(dataset(file)), lake.plan()]
    delta.write_log(file.parent, {}, ("d", "date"), file=added)
    for planned in (*snapshots, delta.plan(file.parent)):
        assert cold(planned, "count(*)", "d = DATE '1582-10-04'") == [(1,)]
        (task,) = cut_shards(dataset(file), planned)
        assert task.stats[0].lower is None


@pytest.mark.parametrize(
    ("kind", "metadata", "value", "named"),
    [
        ("string", {"__COLLATIONS": {"c": "spark.UTF8_LCASE"}}, "Bern", "UTF8_LCASE"),
        ("string", {"__COLLATIONS": {"c": "icu.de.75.1"}}, "Bern", "icu.de"),
        (
            json.loads(spark_schema(("x", "string", {"__COLLATIONS": {"x": "icu.de"}}))),
            {},
            {"x": "Bern"},
            "icu.de",
        ),
        (
            {"type": "array", "elementType": "string", "containsNull": True},
            {"__CHAR_VARCHAR_TYPE_STRING": "array<char(3)>"},
            ["a  "],
            "char(3)",
        ),
        ("interval day to second", {}, 5, "interval day to second"),
    ],
)
def test_annotated_spark_columns_are_served_only_on_request(
    tmp_path: Path, kind: Any, metadata: dict[str, Any], value: Any, named: str
) -> None:
    binary = {"__COLLATIONS": {"b": "spark.UTF8_BINARY"}}
    schema = spark_schema(("b", "string", binary), ("c", kind, metadata))
    write(tmp_path / "a.parquet", {VERSION: "4.0.0", SCHEMA: schema}, b=["b"], c=[value])
    default, listed = plan(dataset(tmp_path)), plan(dataset(tmp_path, columns=("c",)))
    assert cold(listed, "c") == [(value,)]
    delta.write_log(tmp_path, {}, schema=schema)
    for planned in (default, delta.plan(tmp_path)):
        assert [column.name for column in planned.columns] == ["b"]
        assert named in planned.notices[0]
    assert named in listed.notices[0]


def test_char_padding_is_removed(tmp_path: Path) -> None:
    schema = spark_schema(
        ("c", "string", {"__CHAR_VARCHAR_TYPE_STRING": "char(4)"}),
        ("v", "string", {"__CHAR_VARCHAR_TYPE_STRING": "varchar(4)"}),
    )
    file = tmp_path / "t/a.parquet"
    write(file, {VERSION: "3.5.3", SCHEMA: schema}, c=["DE  "], v=["DE  "])
    assert load(dataset(file), tmp_path) == [("DE", "DE  ")]
    assert cut_shards(dataset(file), plan(dataset(file)))[0].stats[0].lower is None
    added = {"path": file.name, "size": file.stat().st_size}
    delta.write_log(file.parent, {}, schema=schema, file=added)
    assert cold(delta.plan(file.parent), "v", "c = 'DE'") == [("DE  ",)]


def test_pandas_index_and_extension_types(tmp_path: Path) -> None:
    def planned(frame: pd.DataFrame, **changes: Any) -> tuple[list[str], str]:
        frame.to_parquet(tmp_path / "a.parquet")
        found = plan(dataset(tmp_path, **changes))
        return [column.name for column in found.columns], " ".join(found.notices)

    frame = pd.DataFrame({"k": [3, 1, 2, 1], "v": list("caba")}).sort_values("k")
    names, notices = planned(frame)
    assert (names, "__index_level_0__" in notices) == (["k", "v"], True)
    distinct = cold(plan(dataset(tmp_path)), "DISTINCT *")
    assert len(distinct) == len(frame.drop_duplicates()) == 3
    assert planned(frame, columns=("__index_level_0__",))[0] == ["__index_level_0__"]
    names, notices = planned(frame.set_index("k", append=True))
    assert (names, "'k'" in notices) == (["v", "k"], True)
    names, notices = planned(frame.set_axis(pd.RangeIndex(4, name="row")))
    assert (names, "'row'" in notices) == (["k", "v"], True)
    names, notices = planned(pd.DataFrame({"k": [1], "span": pd.interval_range(0, 1)}))
    assert (names, "pandas.interval" in notices) == (["k"], True)


@pytest.mark.parametrize(("kind", "value"), [("datetime", instants(0, zone=None)), ("json", ["1"])])
def test_types_that_bigquery_only_labels_are_served(tmp_path: Path, kind: str, value: Any) -> None:
    table = pa.table({"c": value})
    field = table.field("c").with_metadata({"ARROW:extension:name": f"google:sqlType:{kind}"})
    pq.write_table(pa.table(table.columns, schema=pa.schema([field])), tmp_path / "a.parquet")
    assert cold(plan(dataset(tmp_path)), "c") == [(table["c"][0].as_py(),)]


def test_iceberg_tables_with_read_restrictions_are_refused(tmp_path: Path) -> None:
    table = Lake(tmp_path).catalog.create_table("ns.t", pa.schema([("n", pa.int64())]))
    extra: dict[str, Any] = {}

    class Catalog(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            loaded = {"metadata": json.loads(table.metadata.model_dump_json()), "config": {}}
            body = {"defaults": {}, "overrides": {}} if "config" in self.path else loaded | extra
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

        def log_message(self, *_: Any) -> None:
            """Log nothing."""

    mask = {"required-column-projections": [{"field-id": 1, "action": "replace-with-null"}]}
    with ThreadingHTTPServer(("127.0.0.1", 0), Catalog) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        options = (("catalog_uri", f"http://127.0.0.1:{server.server_port}"), ("table", "ns.t"))
        source = SourceSpec(connector="iceberg", options=options)
        declared = Dataset(tenant=TenantId("acme"), name="t", source=source)
        try:
            for key, value, named in (
                ("read-restrictions", mask, "required-column-projections"),
                ("read-restrictions", {"required-row-filter": False}, "required-row-filter"),
                ("config", {"scan-planning-mode": "server"}, "scan-planning-mode"),
            ):
                extra = {key: value}
                with pytest.raises(NotAcceleratable, match=named):
                    describe_source(declared)
            extra = {"read-restrictions": {"required-column-projections": []}}
            assert describe_source(declared).rows == 0
        finally:
            server.shutdown()
