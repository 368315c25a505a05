"""CSV files, JSON lines, and SQLite and DuckDB files as sources."""

from __future__ import annotations

import gzip
import json
import math
import os
import sqlite3
import subprocess
import sys
from contextlib import closing, nullcontext
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pytest
from file_sites import FILES, Site, rows, site, types
from memory_store import MemoryStore
from object_store import ObjectStore
from source_loads import dataset, load, plan
from typer.testing import CliRunner

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.main import app
from accel_dask.connectors.base import PlanMonitor
from accel_dask.connectors.connectivity import check_connectivity
from accel_dask.connectors.database.extract import run_extract
from accel_dask.connectors.declaration import detect_connector
from accel_dask.connectors.discover import discover
from accel_dask.connectors.registry import open_source
from accel_dask.errors import AccelError, ConfigError, NotAcceleratable, SourceUnavailable
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.object_stores.objects import Objects

__all__ = ["site"]


def test_types_are_inferred_without_changing_values(site: Site) -> None:
    columns = {
        "n": ("-1", "9223372036854775807", "BIGINT"),
        "ratio": ("1", "2e-05", "DOUBLE"),
        "zip": ("10115", "01067", "VARCHAR"),
        "phone": ("+4930", "+331", "VARCHAR"),
        "huge": ("1", "9223372036854775808", "VARCHAR"),
        "rounded": ("0.5", "9007199254740993", "VARCHAR"),
        "overflow": ("0.5", "1.0e999", "VARCHAR"),
        "code": ("12E3", "14E5", "VARCHAR"),
        "flag": ("true", "False", "BOOLEAN"),
        "day": ("2025-01-02", "", "DATE"),
        "invalid_day": ("2025-01-02", "2025-02-30", "VARCHAR"),
        "local_day": ("01/02/2025", "03/04/2025", "VARCHAR"),
        "clock": ("10:00:00", "23:59:59.5", "TIME"),
        "seen": ("2025-01-02", "2025-01-02T03:04:05", "TIMESTAMP"),
        "fine": ("2025-01-02 03:04:05.123456789", "", "TIMESTAMP_NS"),
        "instant": ("2025-01-02T03:04:05+02:00", "", "TIMESTAMP WITH TIME ZONE"),
        "some_zones": ("2025-01-02T03:04:05Z", "2025-01-02T03:04:05", "VARCHAR"),
        "nothing": ("", "", "VARCHAR"),
    }
    lines = [columns, *([values[n] for values in columns.values()] for n in (0, 1))]
    site.write("a.csv", "\n".join(map(",".join, lines)))
    planned = site.publish("csv")
    assert types(planned) == {name: kind for name, (_, _, kind) in columns.items()}
    first, second = (dict(zip(columns, row, strict=True)) for row in rows(planned))
    assert first["instant"] == datetime(2025, 1, 2, 1, 4, 5, tzinfo=UTC)
    assert (second["n"], second["zip"], second["day"]) == (2**63 - 1, "01067", None)
    notices = {text.partition(":")[0]: text for text in planned.notices}
    assert "a.csv, line 3" in notices["zip"]
    assert "date_format" in notices["local_day"]


def test_notice_tells_how_to_load_a_missing_value_as_null(site: Site) -> None:
    site.write("a.csv", "amount,zip\n1.5,10115\n2.5,01067\n-,10115\nNA,10115\n")
    _, amount, postal_code = site.publish("csv", null_values="-").notices
    assert "option.null_values=-,NA`" in amount
    assert "null_values" not in postal_code
    assert types(site.publish("csv", null_values="-,NA"))["amount"] == "DOUBLE"


def test_rows_keep_the_order_of_the_file(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{FILES}.text_files._BATCH_BYTES", 4096)
    numbers = [number * 7919 % 20_011 for number in range(20_000)]
    site.write("a.csv", "n\n" + "".join(f"{number}\n" for number in numbers))
    assert rows(site.publish("csv")) == [(number,) for number in numbers]


def test_late_value_decides_the_type(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{FILES}.text_files._BATCH_BYTES", 8)
    monkeypatch.setattr(f"{FILES}.csv_files._SAMPLE_CHARACTERS", 8)
    monkeypatch.setattr(f"{FILES}.inference.SAMPLE_ROWS", 2)
    site.write("a.csv", "n\n" + "100\n" * 4 + "100.5\n")
    preview = open_source(site.dataset("csv")).preview(None)
    assert types(preview) == {"n": "BIGINT"}
    assert "first 3 rows" in preview.notices[1]
    planned = site.publish("csv")
    assert rows(planned) == [(100,)] * 4 + [(100.5,)]
    assert "line 6" in planned.notices[1]


@pytest.mark.parametrize("name", ["a.csv", ""])
def test_error_for_a_bad_row_names_the_path_once(site: Site, name: str) -> None:
    site.write("a.csv", "a,b\n1,2,3\n")
    with pytest.raises(NotAcceleratable, match=r"a\.csv, line 2") as error:
        site.publish("csv", name)
    assert str(error.value).count(str(site.data)) == 1
    assert str(site.dataset("csv").dataset_id) in str(error.value)


def test_refresh_keeps_types(site: Site) -> None:
    site.write("a.csv", "n,code\n1,x\n")
    site.publish("csv")
    site.write("a.csv", "n,code\n2,7\n")
    served = site.publish("csv")
    for value in ("2.5", "007"):
        site.write("b.csv", f'code,n\n"two\nlines",3\ny,{value}\n')
        with pytest.raises(NotAcceleratable, match=rf"'n'.*'{value}'.*b\.csv, line 4"):
            site.publish("csv")
    assert rows(served) == [(2, "7")]
    assert rows(site.publish("csv", schema="n INTEGER"))[-1] == (7, "y")
    site.write("b.csv", "code,n\nNA,1.5\n")
    assert types(site.publish("csv", null_values="NA")) == {"n": "DOUBLE", "code": "BIGINT"}


@pytest.mark.parametrize(
    ("content", "options", "line"),
    [
        (b'a,b\n"x\ny",1\n2\n', {}, 4),
        (b"a,b\n1,2,3\n", {}, 2),
        (b'a,b\n1,2\n3,"open\n4,5\n', {}, 3),
        (b'a,b\n1,"x"y\n', {}, 2),
        (b"a,b\n1,2\n3,caf\xe9\n", {}, 3),
        (b"a\n1\n1.5\n", {"schema": "a INTEGER"}, 3),
        (b"a\n1.005\n", {"schema": "a DECIMAL(9,2)"}, 2),
        (b"a\nlow\nmid\n", {"schema": "a ENUM('low', 'high')"}, 3),
        (b"a\n01/02/25\n", {"schema": "a DATE", "date_format": "%d/%m/%Y"}, 2),
        (b"a\n2025 1 2 03\n", {"schema": "a DATE", "date_format": "%Y %m %d %H"}, 2),
    ],
    ids=lambda value: str(value) if isinstance(value, int) else "",
)
def test_bad_row_is_reported_with_its_line(
    site: Site, content: bytes, options: dict[str, str], line: int
) -> None:
    site.write("a.csv", content)
    with pytest.raises(NotAcceleratable, match=rf"a\.csv, line {line}\b"):
        site.publish("csv", **options)
    assert [path for path in site.extracts.rglob("*") if path.is_file()] == []


@pytest.mark.parametrize("missing", [4, 14])
def test_truncated_archive_is_refused(site: Site, missing: int) -> None:
    site.write("a.csv", gzip.compress(b"a\n1\n", mtime=0)[:-missing])
    with pytest.raises(NotAcceleratable, match=r"a\.csv"):
        site.publish("csv")


@pytest.mark.parametrize(
    ("content", "options", "expected"),
    [
        (b'\xef\xbb\xbfa;"b,c"\r\n1;"x;""y"\r\n\r\n', {"schema": "a INT"}, [(1, 'x;"y')]),
        ("é:NA\n".encode("utf-16"), {"encoding": "utf-16", "header": "false", "delimiter": ":",
                                     "null_values": "NA"}, [("é", None)]),
        (b'a\tb\n"x\t01/02/2025\n', {"quote": "none", "date_format": "%d/%m/%Y"},
         [('"x', date(2025, 2, 1))]),
        (b"a\nz\n\ny\n", {"row_number": "n"}, [(0, "z"), (1, None), (2, "y")]),
        (b"a,a\nyes,1.50\n", {"names": "b,c", "schema": "b BOOL, c DECIMAL(3,1)"},
         [(True, Decimal("1.5"))]),
        (b"a\n2.1.2025 03:04 +0100\n", {"timestamp_format": "%d.%m.%Y %H:%M %z"},
         [(datetime(2025, 1, 2, 2, 4, tzinfo=UTC),)]),
        (b"a,b\n", {}, []),
        ("a\né\n".encode("utf-16"), {}, [("é",)]),
    ],
    ids=["excel", "utf-16", "tabs", "blank line", "names", "time zone", "no rows", "BOM"],
)  # fmt: skip
def test_csv_options(site: Site, content: bytes, options: dict[str, str], expected: Any) -> None:
    site.write("a.csv", content)
    assert rows(site.publish("csv", "a.csv", **options)) == expected


@pytest.mark.parametrize(
    "options",
    [{"encoding": "x"}, {"delimiter": "ab"}, {"header": "1"}, {"schema": "b INT"},
     {"date_format": "%Q"}, {"row_number": "A"}, {"skip": "-1"}, {"decimal": ";"},
     {"decimal": ",", "thousands": ","}, {"quote": ",", "delimiter": ","}],
    ids=str,
)  # fmt: skip
def test_invalid_option_is_refused(site: Site, options: dict[str, str]) -> None:
    site.write("a.csv", "a\n1\n")
    with pytest.raises(ConfigError):
        site.publish("csv", **options)


def test_directory_of_csv_files(site: Site) -> None:
    site.write("year=2024/a.csv", "a,b\n1,x\n")
    site.write("year=2025/b.csv.gz", gzip.compress(b"b,a\ny,2\n"))
    site.write("notes.txt", "text")
    site.write("_partial.csv", "a,")
    planned = site.publish("csv")
    assert rows(planned) == [(1, "x", 2024), (2, "y", 2025)]
    assert "notes.txt" in planned.notices[1]
    site.write("year=2025/c.csv", "a,c\n3,z\n")
    with pytest.raises(NotAcceleratable, match=r"c\.csv, line 1.*'b', 'c'"):
        site.publish("csv")
    assert rows(site.publish("csv", "*/a.*")) == [(1, "x", 2024)]


@pytest.mark.parametrize("appended", ["2\n", "broken,row\n"])
def test_file_that_changes_while_it_is_read_is_refused(site: Site, appended: str) -> None:
    site.write("a.csv", "a\n1\n")
    site.write("b.csv", "a\n1\n")
    source = open_source(site.dataset("csv"))
    source.set_monitor(PlanMonitor(report_rows=lambda _: site.write("b.csv", f"a\n1\n{appended}")))
    with pytest.raises(SourceUnavailable, match=r"b\.csv changed"):
        source.plan(None)


def test_version_changes_with_the_files(site: Site) -> None:
    site.write("a.csv", "a\n1\n")
    source = open_source(site.dataset("csv"))
    before, status = source.current_version(), (site.data / "a.csv").stat()
    assert source.current_version() == before
    site.write("new", "a\n2\n")
    os.utime(site.data / "new", ns=(status.st_atime_ns, status.st_mtime_ns))
    (site.data / "new").rename(site.data / "a.csv")
    assert source.current_version() != before


def test_pins_are_released_after_the_file_is_deleted(site: Site) -> None:
    site.write("a.csv", "a\n1\n")
    planned = site.publish("csv", "a.csv")
    (site.data / "a.csv").unlink()
    open_source(site.dataset("csv", "a.csv")).unpin(f"pin-{planned.snapshot_id.snapshot}")
    assert list(site.extracts.iterdir()) == []


def test_json_lines(site: Site) -> None:
    site.write(
        "a.jsonl",
        '{"id": 1, "code": "12", "day": "2025-01-02", "tags": {"n": 1.10}}\n\n'
        '{"id": 2, "code": null, "tags": "a\\"b", "late": true}\n',
    )
    planned = site.publish("jsonl")
    kinds = {"id": "BIGINT", "code": "VARCHAR", "day": "DATE", "tags": "JSON", "late": "BOOLEAN"}
    assert types(planned) == kinds
    assert rows(planned) == [
        (1, "12", date(2025, 1, 2), '{"n": 1.10}', None),
        (2, None, None, '"a\\"b"', True),
    ]
    site.write("a.jsonl", '{"new": 0.5}\n')
    assert types(site.publish("jsonl")) == kinds | {"new": "DOUBLE"}
    for line in ('{"id": "3"}', "[1]", '{"id": 3', '{"tags": {"a": }}'):
        site.write("a.jsonl", f"{{}}\n{line}\n")
        with pytest.raises(NotAcceleratable, match=r"a\.jsonl, line 2"):
            site.publish("jsonl")


def test_json_number_with_an_exponent_is_a_float(site: Site) -> None:
    site.write("a.jsonl", '{"x": 1e21, "code": "12E3"}\n{"x": 2E3}\n{"x": 1}\n{}\n')
    assert rows(site.publish("jsonl")) == [(1e21, "12E3"), (2e3, None), (1, None), (None, None)]


def test_json_lines_with_the_floats_that_python_writes(site: Site) -> None:
    objects = ({"x": x, "text": 'a " NaN', "list": [math.nan]} for x in (math.nan, -math.inf, 1.5))
    site.write("a.jsonl", "\n".join(map(json.dumps, objects)))
    assert rows(site.publish("jsonl")) == [(x, 'a " NaN', "[null]") for x in (None, -math.inf, 1.5)]


def test_key_without_a_name_is_omitted_with_a_notice(site: Site) -> None:
    site.write("a.jsonl", '{"": 1, "id": 2}\n')
    (notice,) = site.publish("jsonl").notices
    assert "omitted because it has no name" in notice


def test_sqlite_file(site: Site) -> None:
    with closing(sqlite3.connect(site.data / "a #1.db", isolation_level=None)) as database:
        database.executescript("""
            PRAGMA journal_mode = WAL;
            CREATE TABLE "my.items" (id INTEGER, price NUMERIC, big REAL, code TEXT, day DATE,
                                     data BLOB, mixed, unusable);
            INSERT INTO "my.items" VALUES
                (1, 2, 1234567890123456.5, '7', '2025-01-02', x'00ff', 1, 1),
                (2, 3, NULL, NULL, NULL, NULL, 'a', x'00');
            CREATE TABLE empty (n INT);
        """)
        planned = site.publish("sqlite", "a #1.db", table="my.items")
        assert " ".join(types(planned).values()) == "BIGINT DOUBLE DOUBLE VARCHAR DATE BLOB VARCHAR"
        assert rows(planned)[0] == (1, 2, 1234567890123456.5, "7", date(2025, 1, 2), b"\0\xff", "1")
        assert "'unusable' is omitted" in planned.notices[0]
        assert types(site.publish("sqlite", "a #1.db", table="empty")) == {"n": "BIGINT"}
        source = open_source(site.dataset("sqlite", "a #1.db"))
        before = source.current_version()
        database.execute("""INSERT INTO "my.items" (id) VALUES ('three')""")
        assert source.current_version() != before
        with pytest.raises(NotAcceleratable, match=r"'three' \(row 3\)"):
            site.publish("sqlite", "a #1.db", table="my.items")
        with pytest.raises(ConfigError, match=r"empty, my\.items"):
            site.publish("sqlite", "a #1.db")
    assert rows(site.publish("sqlite", "a #1.db", query="SELECT count(*) n FROM empty")) == [(0,)]


def test_duckdb_file_keeps_types_and_values(site: Site, tmp_path: Path) -> None:
    site.write("other.csv", "a\n1\n")
    with duckdb.connect(site.data / "a.duckdb") as database:
        database.execute(f"""
            CREATE SCHEMA s;
            CREATE TABLE s.t AS SELECT 1.5::DECIMAL(4,2) d, [{{'a': 1}}] nested, uuid() u,
                'b'::ENUM('b', 'a') e, '{{"a": 1}}'::JSON j, TIMESTAMPTZ '2025-01-02 03:04:05Z' z,
                INTERVAL '14 months -3 days 30 hours 61.5 seconds' i, true b, 5::HUGEINT h,
                '01'::BIT bits;
            CREATE VIEW outside AS FROM '{site.data}/other.csv';
        """)
        expected = database.sql("SELECT * EXCLUDE (bits) FROM s.t")
        kinds = dict(zip(expected.columns, map(str, expected.types), strict=True))
        values = expected.to_arrow_table().to_pylist()
    planned = site.publish("duckdb", "a.duckdb", table="s.t")
    assert types(planned) == kinds | {"h": "DECIMAL(38,0)"}
    assert "'bits' is omitted" in planned.notices[0]
    declared = site.dataset("duckdb", "a.duckdb", table="s.t")
    assert load(declared, planned, tmp_path / "host").to_pylist() == values
    assert types(plan(declared, planned.snapshot_id.snapshot)) == types(planned)
    with pytest.raises(SourceUnavailable, match="disabled"):
        site.publish("duckdb", "a.duckdb", table="outside")
    with pytest.raises(NotAcceleratable):
        site.publish("duckdb", "other.csv")
    assert [table.name for table in discover(site.dataset("duckdb", "a.duckdb"))] == [
        "outside",
        "t",
    ]


@pytest.mark.slow
def test_duckdb_file_with_a_writer_is_refused(site: Site) -> None:
    code = "import duckdb, sys; c = duckdb.connect(sys.argv[1]); print(flush=True); input()"
    command = [sys.executable, "-c", code, str(site.data / "a.duckdb")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdout is not None
        writer.stdout.readline()
        with pytest.raises(SourceUnavailable, match="open for writing"):
            site.publish("duckdb", "a.duckdb")
        writer.communicate(b"\n")


@pytest.mark.slow
def test_child_process_keeps_types(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("accel_dask.connectors.database.source.run_extract", run_extract)
    site.write("a.csv", "a\n1\n")
    assert rows(site.publish("csv")) == [(1,)]
    site.write("a.csv", "a\n1.5\n")
    with pytest.raises(NotAcceleratable, match="line 2"):
        site.publish("csv")


@pytest.mark.slow
def test_files_in_an_object_store(
    site: Site, object_store: ObjectStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in object_store.environment.items():
        monkeypatch.setenv(name, value)
    with closing(sqlite3.connect(site.data / "a.db")) as database:
        database.execute("CREATE TABLE t AS SELECT 1 AS a")
    with duckdb.connect(site.data / "shop.duckdb") as shop:
        shop.execute("CREATE TABLE t AS SELECT 1 AS a; CREATE VIEW v AS FROM shop.main.t")
    Objects({}).write("s3://lake/shop.duckdb", (site.data / "shop.duckdb").read_bytes())
    view = dataset("s3://lake/shop.duckdb", "duckdb", table="v", extract_dir=str(site.extracts))
    assert rows(plan(view)) == [(1,)]
    Objects({}).write("s3://lake/texts/a.db", (site.data / "a.db").read_bytes())
    Objects({}).write("s3://lake/texts/t/a.csv.gz", gzip.compress(b"a\n1\n"))
    for connector, path in (
        ("csv", ""),
        ("csv", "/t/a.csv.gz"),
        ("csv", "/*/*"),
        ("sqlite", "/a.db"),
    ):
        declared = dataset(f"s3://lake/texts{path}", connector, extract_dir=str(site.extracts))
        assert rows(plan(declared)) == [(1,)]
    (found,) = discover(dataset("s3://lake/texts", "csv"))
    assert found.source.option("path") == "s3://lake/texts/t"


def test_discovery_and_connectivity(site: Site) -> None:
    for name in ("Orders.2025.csv", "visits/a.csv", "visits/day=1/b.csv"):
        site.write(name, "a\n1\n")
    found = discover(site.dataset("csv"))
    assert [(table.name, table.source.option("path"), table.files) for table in found] == [
        ("orders_2025", f"{site.data}/Orders.2025.csv", 1),
        ("visits", f"{site.data}/visits", 2),
    ]
    result = check_connectivity(site.dataset("csv", "visits/a.csv"))
    assert (result.is_ok, result.file) == (True, None)
    assert not check_connectivity(site.dataset("csv", "missing.csv")).is_ok
    assert detect_connector("s3://lake/a.csv.gz", {}).name == "csv"
    assert detect_connector("postgresql://host/a.csv", {}).name == "engine"


@pytest.mark.parametrize("name", ["", "a.csv"])
def test_parquet_source_points_to_csv(site: Site, name: str) -> None:
    site.write("a.csv", "first,second\n1,2\n")
    declared = dataset(str(site.data / name))
    with pytest.raises(AccelError, match="--csv"):
        plan(declared)
    assert "--csv" in check_connectivity(declared).steps[-1].told


@pytest.mark.slow
def test_commands_declare_file_sources(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(*command: str) -> str:
        result = CliRunner().invoke(app, command, catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.stdout

    site.write("a.csv", "day,n\n2025-01-02,1\n")
    with closing(sqlite3.connect(site.data / "a.db")) as database:
        database.executescript("CREATE TABLE one (a INT); CREATE TABLE two (b TEXT)")
    monkeypatch.chdir(site.data)
    with MemoryStore() as store:
        admin.create_tenant(store, "acme")
        monkeypatch.setattr(connection, "cluster_store", lambda _: nullcontext(store))
        shown = run("dataset", "create", "acme.a", "--csv", "a.csv", "--schema", "n SMALLINT")
        assert {"DATE", "SMALLINT"} <= set(shown.split())
        run("dataset", "discover", "acme", "--sqlite", "a.db", "--all")
        before = list(read_view(store).records(Dataset))
        assert [one.name for one in before] == ["a", "one", "two"]
        site.write("tenants.yaml", run("export"))
        admin.delete_dataset(store, before[0].dataset_id)
        run("apply", "-f", "tenants.yaml", "--no-wait")
        assert list(read_view(store).records(Dataset)) == before
    assert check_connectivity(site.dataset("sqlite", "a.db")).is_ok
