"""Realistic Parquet directories, with many writers and years of schema changes."""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Callable, Mapping
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from test_source_parquet import dataset, load, plan

from accel_dask.connectors.registry import open_source
from accel_dask.errors import ConfigError, SchemaUnsupported

pytestmark = pytest.mark.contract

NOON = dt.datetime(2024, 1, 1, 12, 0, 0, 5)  # noqa: DTZ001 - without a zone


@pytest.fixture
def root(tmp_path: Path) -> Path:
    found = tmp_path / "files"
    found.mkdir()
    return found


def write(root: Path, *files: Mapping[str, Any]) -> None:
    """Write the files with increasing modification times."""
    for number, columns in enumerate(files):
        pq.write_table(pa.table(dict(columns)), root / f"{number}.parquet")


def nanoseconds(*values: int, zone: str | None = None) -> pa.Array:
    return pa.array(values, pa.timestamp("ns", zone))


@pytest.mark.parametrize(
    ("older", "newer", "kind", "values"),
    [
        (pa.array([1], pa.int32()), pa.array([2**40]), "BIGINT", [1, 2**40]),
        (pa.array([1], pa.uint8()), pa.array([-1], pa.int8()), "SMALLINT", [1, -1]),
        (pa.array([1], pa.uint8()), pa.array([2**63], pa.uint64()), "UBIGINT", [1, 2**63]),
        (pa.array([2**63], pa.uint64()), pa.array([-1]), "DECIMAL(20,0)", [Decimal(2**63), -1]),
        (pa.array([0.1], pa.float32()), pa.array([0.1]), "DOUBLE", [0.10000000149011612, 0.1]),
        (pa.array([7]), pa.array([0.5]), "DOUBLE", [7.0, 0.5]),
        (pa.array([0.5], pa.float32()), pa.array([2**20]), "DOUBLE", [0.5, 2.0**20]),
        (pa.array([None]), pa.array(["x"]), "VARCHAR", [None, "x"]),
        (
            pa.array([Decimal("1.5")], pa.decimal128(4, 1)),
            pa.array([Decimal("100.25")], pa.decimal128(5, 2)),
            "DECIMAL(5,2)",
            [Decimal("1.50"), Decimal("100.25")],
        ),
        (
            pa.array([dt.date(2024, 1, 1)]),
            pa.array([NOON]),
            "TIMESTAMP",
            [dt.datetime(2024, 1, 1), NOON],  # noqa: DTZ001 - without a zone
        ),
        (
            pa.array([NOON], pa.timestamp("us", "Europe/Berlin")),
            nanoseconds(1_000, zone="UTC"),
            "TIMESTAMP WITH TIME ZONE",
            [NOON.replace(tzinfo=dt.UTC), dt.datetime(1970, 1, 1, 0, 0, 0, 1, dt.UTC)],
        ),
        (
            pa.array([dt.time(1, 2, 3)], pa.time32("ms")),
            pa.array([dt.time(4, 5, 6, 7)], pa.time64("ns")),
            "TIME",
            [dt.time(1, 2, 3), dt.time(4, 5, 6, 7)],
        ),
    ],
)
def test_widened_column_keeps_all_values(
    root: Path, tmp_path: Path, older: pa.Array, newer: pa.Array, kind: str, values: list[Any]
) -> None:
    """The result does not depend on which file is newer."""
    write(root, {"n": [0], "c": older}, {"n": [1], "c": newer}, {"n": [2], "c": older})
    assert [column.type for column in plan(dataset(root)).columns] == ["BIGINT", kind]
    found = load(dataset(root, sort_by=("n",)), tmp_path)
    assert [value for _, value in found] == [*values, values[0]]


def test_added_dropped_and_recased_columns(root: Path, tmp_path: Path) -> None:
    write(
        root,
        {"n": [0], "gone": ["a"], "Name": ["old"]},
        {"n": [1], "name": ["new"], "more": [True]},
    )
    columns = plan(dataset(root)).columns
    assert [column.name for column in columns] == ["n", "gone", "Name", "more"]
    found = load(dataset(root, sort_by=("n",)), tmp_path)
    assert found == [(0, "a", "old", None), (1, None, "new", True)]


@pytest.mark.parametrize(
    ("older", "newer", "message"),
    [
        (["x"], [1], "VARCHAR in .*0.parquet.* BIGINT in .*1.parquet"),
        ([NOON], [NOON.replace(tzinfo=dt.UTC)], "TIMESTAMP in .* TIMESTAMP WITH TIME ZONE"),
        ([[1]], [1], r"BIGINT\[\] in .* BIGINT in"),
        ([{"x": {"y": 1}}], [{"x": {"y": "1"}}], r"STRUCT.*BIGINT.* STRUCT.*VARCHAR"),
    ],
)
def test_type_conflict_fails_only_if_selected(
    root: Path, tmp_path: Path, older: list[Any], newer: list[Any], message: str
) -> None:
    write(root, {"n": [1], "c": older}, {"n": [2], "c": newer})
    with pytest.raises(SchemaUnsupported, match=f"'c'.*{message}.*--columns"):
        plan(dataset(root))
    assert load(dataset(root, columns=("n",), sort_by=("n",)), tmp_path) == [(1,), (2,)]


def test_a_column_without_a_name_is_left_out(root: Path, tmp_path: Path) -> None:
    """SQL cannot refer to such a column."""
    write(root, {"n": [1], "": ["x"]}, {"n": [2]})
    assert load(dataset(root, sort_by=("n",)), tmp_path) == [(1,), (2,)]
    assert "''" in plan(dataset(root)).notices[0]
    with pytest.raises(SchemaUnsupported, match=r"''.*--columns"):
        plan(dataset(root, columns=("n", "")))


def test_empty_files_do_not_affect_types(root: Path, tmp_path: Path) -> None:
    """pandas writes every column of an empty frame as a string or NULL type."""
    empty = [{"n": pa.array([], kind)} for kind in (pa.string(), pa.date32(), pa.null())]
    write(root, *empty, {"n": [5]})
    (root / "touched.parquet").touch()
    assert load(dataset(root), tmp_path) == [(5,)]
    assert load(dataset(root, schema="n INTEGER"), tmp_path) == [(5,)]
    planned = plan(dataset(root))
    assert "touched.parquet" in planned.incomplete
    assert planned.notices == (planned.incomplete,)


def test_empty_file_changes_version_but_not_snapshot(
    root: Path,
) -> None:
    """An empty file can mean that its writer crashed and data is missing."""
    write(root, {"n": [5]})
    source = open_source(dataset(root))
    version, snapshot = source.current_version(), source.plan(None).snapshot_id
    assert version == snapshot.snapshot
    (root / "touched.parquet").touch()
    assert source.current_version() != version
    assert source.plan(None).snapshot_id == snapshot
    (root / "touched.parquet").unlink()
    assert source.current_version() == version


def test_only_empty_files_is_reported(root: Path) -> None:
    for name in ("a.parquet", "b.parquet"):
        (root / name).touch()
    with pytest.raises(SchemaUnsupported, match=r"a\.parquet and 1 other"):
        plan(dataset(root))


def pandas_file(values: Any) -> Callable[[Path], None]:
    return lambda path: pd.DataFrame({"c": values}).to_parquet(path)


def polars_file(values: list[Any], kind: Any) -> Callable[[Path], None]:
    return lambda path: pl.DataFrame({"c": pl.Series(values, dtype=kind)}).write_parquet(path)


def arrow_file(values: pa.Array, **options: Any) -> Callable[[Path], None]:
    return lambda path: pq.write_table(pa.table({"c": values}), path, **options)


def duckdb_file(value: str) -> Callable[[Path], None]:
    return lambda path: duckdb.execute(f"COPY (SELECT {value} AS c) TO '{path}' (FORMAT parquet)")


INT96 = {"use_deprecated_int96_timestamps": True}
DAY = dt.timedelta(days=1)


@pytest.mark.parametrize(
    ("write_file", "kind", "value"),
    [
        (pandas_file(pd.to_datetime([NOON]).tz_localize("UTC").as_unit("ns")),
         "TIMESTAMP WITH TIME ZONE", NOON.replace(tzinfo=dt.UTC)),
        (pandas_file(pd.Categorical(["a"])), "VARCHAR", "a"),
        (polars_file([dt.time(1, 2, 3, 4)], pl.Time), "TIME", dt.time(1, 2, 3, 4)),
        (polars_file(["a"], pl.Categorical), "VARCHAR", "a"),
        (polars_file([Decimal("1.25")], pl.Decimal(38, 2)), "DECIMAL(38,2)", Decimal("1.25")),
        (arrow_file(nanoseconds(5_000), **INT96), "TIMESTAMP_NS", pd.Timestamp(5_000)),
        (arrow_file(nanoseconds(1_234_567_891), **INT96), "TIMESTAMP_NS",
         pd.Timestamp(1_234_567_891)),
        (arrow_file(pa.array([NOON]), **INT96), "TIMESTAMP", NOON),
        (arrow_file(pa.array([dt.datetime(1, 1, 1)]), **INT96), "TIMESTAMP",  # noqa: DTZ001
         dt.datetime(1, 1, 1)),  # noqa: DTZ001
        (arrow_file(pa.array([1.5], pa.float16())), "FLOAT", 1.5),
        (arrow_file(pa.ExtensionArray.from_storage(pa.bool8(), pa.array([1], pa.int8()))),
         "BOOLEAN", True),
        (arrow_file(pa.ExtensionArray.from_storage(pa.json_(), pa.array(["{}"]))), "JSON", "{}"),
        (duckdb_file("""'{"a": 1}'::JSON"""), "JSON", '{"a": 1}'),
        (duckdb_file("'01:02:03+02'::TIMETZ"), "TIME", dt.time(23, 2, 3)),
        (duckdb_file("NULL"), "INTEGER", None),
    ],
)  # fmt: skip
def test_values_round_trip_from_each_writer(
    root: Path, tmp_path: Path, write_file: Callable[[Path], None], kind: str, value: Any
) -> None:
    write_file(root / "1.parquet")
    assert [column.type for column in plan(dataset(root)).columns] == [kind]
    assert load(dataset(root), tmp_path) == [(value,)]


@pytest.mark.parametrize(
    ("write_file", "message"),
    [
        (arrow_file(pa.array([Decimal("1234567890123456789.25")], pa.decimal256(40, 2))),
         r"DECIMAL\(40,2\).*38 digits"),
        (arrow_file(pa.array([DAY])), "DURATION.*number of seconds"),
        (pandas_file([DAY]), "DURATION"),
        (pandas_file(pd.period_range("2020", periods=1, freq="D")), "PERIOD.*dates"),
        (arrow_file(pa.array([{"x": [DAY]}])), "'x'.*'element'.* DURATION"),
        (arrow_file(pa.array([{"a": 1, "A": 2}])), "case"),
        (polars_file([DAY], pl.Duration), "DURATION"),
        (polars_file([2**100], pl.Int128), "INT128.*decimal"),
        (polars_file([5], pl.UInt128), "INT128"),
        (duckdb_file("INTERVAL 1 DAY"), "INTERVAL"),
        (duckdb_file("'POINT (1 2)'::GEOMETRY"), "GEOMETRY"),
        (duckdb_file("1::VARIANT"), "VARIANT"),
    ],
)  # fmt: skip
def test_unsupported_type_is_refused_with_remedy(
    root: Path, write_file: Callable[[Path], None], message: str
) -> None:
    write_file(root / "1.parquet")
    with pytest.raises(SchemaUnsupported, match=f"'c'.*{message}.*--columns"):
        plan(dataset(root, columns=("c",)))
    with pytest.raises(SchemaUnsupported, match=r"no supported columns.*'c'"):
        plan(dataset(root))


@pytest.mark.parametrize(
    "values",
    [
        pa.array([1], pa.time64("ns")),
        nanoseconds(1, zone="UTC"),
        pa.array([2**53 + 1]),
    ],
)
def test_a_value_that_does_not_fit_is_never_rounded(
    root: Path, tmp_path: Path, values: pa.Array
) -> None:
    is_number = pa.types.is_integer(values.type)
    write(root, {"n": [1], "c": values}, {"n": [2], "c": [0.5] if is_number else values})
    message = "DOUBLE" if is_number else "microseconds"
    with pytest.raises(SchemaUnsupported, match=f"'c'.*{message}.*0.parquet"):
        plan(dataset(root))
    assert plan(dataset(root, columns=("n",))).columns


def test_value_missed_by_statistics_is_not_rounded(root: Path, tmp_path: Path) -> None:
    write(root, {"c": nanoseconds(1_000, 2_001, 3_000, zone="UTC")})
    with pytest.raises(SchemaUnsupported, match=r"'c' .*precision.*--schema"):
        load(dataset(root), tmp_path)
    write(root, {"c": nanoseconds(1, zone="UTC")})
    kept = dataset(root, row_filter="c > '2024-01-01'")
    assert plan(kept).columns, "no row may be left that has them"


def directories(root: Path, keys: list[str], columns: Mapping[str, Any] | None = None) -> None:
    for number, key in enumerate(keys):
        (root / key).mkdir(parents=True)
        pq.write_table(pa.table({"n": [number], **(columns or {})}), root / key / "x.parquet")


@pytest.mark.parametrize(
    ("texts", "kind"),
    [
        (["1", "12", "-3"], "BIGINT"),
        (["01", "12"], "VARCHAR"),
        (["2024-06-01", "2024-06-30"], "DATE"),
        (["2024-06-01", "2024-06-31"], "VARCHAR"),
        (["5", "__HIVE_DEFAULT_PARTITION__"], "BIGINT"),
        (["a%20b", "caf%C3%A9"], "VARCHAR"),
        (["99999999999999999999"], "VARCHAR"),
        (["1.5"], "VARCHAR"),
    ],
)
def test_directory_names_are_columns_as_duckdb_has_them(
    root: Path, tmp_path: Path, texts: list[str], kind: str
) -> None:
    directories(root, [f"k={text}" for text in texts])
    oracle = duckdb.sql(f"FROM read_parquet('{root}/*/*.parquet', hive_partitioning=true)")
    assert [str(found) for found in oracle.types] == ["BIGINT", kind]
    assert [column.type for column in plan(dataset(root)).columns] == ["BIGINT", kind]
    assert load(dataset(root, sort_by=("n",)), tmp_path) == sorted(oracle.fetchall())


def test_types_of_keys_can_be_declared(root: Path, tmp_path: Path) -> None:
    directories(root, ["year=2024/month=01", "year=2025/month=12"])
    declared = dataset(root, schema="month INTEGER, year varchar", sort_by=("n",))
    assert load(declared, tmp_path) == [(0, "2024", 1), (1, "2025", 12)]
    for types, message in {
        "mnoth INTEGER": "'mnoth'.*'month'",
        "month BIT": "'month BIT'.*VARCHAR",
        "month": "NAME TYPE",
        "month INT, Month INT": "twice",
        "month DATE": "month=01.*DATE",
    }.items():
        with pytest.raises((ConfigError, SchemaUnsupported), match=message):
            plan(dataset(root, schema=types))


def test_declared_types_parse_strings_exactly(root: Path, tmp_path: Path) -> None:
    older = {
        "zip": ["01234", None],
        "seen": ["2024-02-29 12:30", "2024-02-29T12:30:00.5"],
        "moment": ["2024-02-29T12:30:00+02:00", "2024-02-29 12:30:00Z"],
        "price": ["1.50", "-12"],
        "share": ["1e-1", "nan"],
        "raw": ["é".encode(), b""],
        "gap": pa.array([None, None]),
    }
    newer = older | {"zip": [99999, 10000], "price": [7, 8]}
    write(root, older, newer)
    types = "zip text, seen TIMESTAMP, moment TIMESTAMPTZ, price NUMERIC(5, 2), share DOUBLE, "
    declared = dataset(root, schema=types + 'raw VARCHAR, "gap" DATE')
    noon = dt.datetime(2024, 2, 29, 12, 30)  # noqa: DTZ001 - without a zone
    moments = [noon.replace(hour=hour, tzinfo=dt.UTC) for hour in (10, 12)]
    half = noon.replace(microsecond=500_000)
    assert sorted(load(declared, tmp_path), key=repr) == [
        ("01234", noon, moments[0], Decimal("1.50"), 0.1, "é", None),
        ("10000", half, moments[1], Decimal(8), None, "", None),
        ("99999", noon, moments[0], Decimal(7), 0.1, "é", None),
        (None, half, moments[1], Decimal(-12), None, "", None),
    ]
    kinds = {column.name: column.type for column in plan(declared).columns}
    assert kinds["gap"] == "DATE"


@pytest.mark.parametrize(
    ("value", "kind", "message"),
    [
        ("1.5", "INTEGER", "strings.*INTEGER"),
        ("3000000000", "INTEGER", "strings.*INTEGER"),
        ("0.125", "DECIMAL(9,2)", r"strings.*DECIMAL\(9,2\)"),
        ("2024-02-30", "DATE", "strings.*DATE"),
        ("2024-02-29 12:30+02", "TIMESTAMP", "strings.*TIMESTAMP"),
        ("2024-02-29 12:30", "TIMESTAMPTZ", "strings.*TIMESTAMP WITH TIME ZONE"),
        ("", "DOUBLE", "strings.*DOUBLE"),
        (b"\xff", "VARCHAR", "UTF-8"),
        (0.5, "DECIMAL(9,2)", "DOUBLE in .* DECIMAL"),
        (dt.timedelta(1), "BIGINT", "DURATION in .* BIGINT"),
    ],
)
def test_lossy_declared_type_is_refused(
    root: Path, tmp_path: Path, value: Any, kind: str, message: str
) -> None:
    write(root, {"c": [value]})
    with pytest.raises(SchemaUnsupported, match=f"'c' .*{message}"):
        load(dataset(root, schema=f"c {kind}"), tmp_path)


def test_keys_that_polars_writes_keep_their_types(root: Path, tmp_path: Path) -> None:
    """Polars also stores the keys in the files."""
    noon = dt.datetime(2024, 2, 29, 12, 30)  # noqa: DTZ001 - without a zone
    keys = {
        "real": pl.Series([0.1, math.nan]),
        "single": pl.Series([0.1, None], dtype=pl.Float32),
        "price": pl.Series([Decimal("1.50"), None]),
        "time": pl.Series([dt.time(12, 30), None]),
        "moment": pl.Series([noon, None]).dt.replace_time_zone("Europe/Berlin"),
        "large": pl.Series([2**64 - 1, 0], dtype=pl.UInt64),
        "text": pl.Series(["a/b=%41", ""]),
    }
    pl.DataFrame({"n": [1, 2]} | keys).write_parquet(root, partition_by=list(keys))
    moment = noon.replace(hour=11, tzinfo=dt.UTC)
    first = (1, 0.1, 0.10000000149011612, Decimal("1.50"), dt.time(12, 30), moment, 2**64 - 1)
    assert load(dataset(root, sort_by=("n",)), tmp_path) == [
        (*first, "a/b=%41"),
        (2, None, None, None, None, None, 0, ""),
    ]


def test_partitions_are_in_the_order_of_their_values(root: Path) -> None:
    directories(root, [f"month={month}" for month in range(1, 13)])
    files = sorted(plan(dataset(root)).files, key=lambda file: file.partition)
    months = [dict(file.constants)["month"] for file in files]
    assert months == [str(month) for month in range(1, 13)]


def test_files_skipped_by_name_are_reported(root: Path) -> None:
    write(root, {"n": [1]})
    for name in ("000000_0", "a.parq", "b.PARQUET", "README.md", "_SUCCESS", ".0.parquet.crc"):
        (root / name).write_bytes((root / "0.parquet").read_bytes())
    (notice,) = plan(dataset(root)).notices
    assert "3 files" in notice
    assert str(root / "000000_0") in notice


def test_file_with_different_keys_is_reported(root: Path) -> None:
    for directory in (root / "day=1", root / "day=2", root):
        directory.mkdir(exist_ok=True)
        write(directory, {"n": [1]})
    (notice,) = plan(dataset(root)).notices
    assert " day," in notice
    assert str(root / "0.parquet") in notice
