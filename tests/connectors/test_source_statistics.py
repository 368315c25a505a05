"""Statistics that are truncated, widened, rounded, missing or wrong never change a result.

Real tables go through the connector, the loader, the master's decisions, pruning and the engines.
DuckDB over the rows that were written is the oracle.
"""

from __future__ import annotations

import datetime as dt
import math
import struct
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Any

import duckdb
import parquet_footers as thrift
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake
from iceberg_deletes import add_equality_deletes, add_file, add_position_deletes
from pyiceberg.manifest import DataFile, DataFileContent
from pyiceberg.typedef import Record
from pyiceberg.types import DecimalType, DoubleType, LongType
from serving_world import ServingWorld, serving_world
from statistics_tables import commit_delta, table_dataset, write_delta, write_iceberg

from accel_dask.executor.engine import cold_engine, inspection
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.measurements import ALL_COLUMNS

pytestmark = pytest.mark.contract

EVERYWHERE = pytest.mark.parametrize("hot_shards", [None, 0], ids=["memory", "cold"])
FILES, ROWS = 3, 4
STORED = pa.schema(
    {
        "id": pa.int32(),
        "text": pa.string(),
        "real": pa.float32(),
        "double": pa.float64(),
        "price": pa.decimal128(9, 2),
        "huge": pa.decimal128(30, 6),
        "day": pa.date32(),
        "moment": pa.timestamp("us", "UTC"),
        "local": pa.timestamp("us"),
    }
)
WIDENED = {"id": "BIGINT", "real": "DOUBLE", "price": "DECIMAL(14,2)"}
DELTA_TYPES = {
    "id": "long",
    "text": "string",
    "real": "double",
    "double": "double",
    "price": "decimal(14,4)",
    "huge": "decimal(30,6)",
    "day": "timestamp_ntz",
    "moment": "timestamp",
    "local": "timestamp_ntz",
}


def random_file(draw: Random, number: int) -> pa.Table:
    """Return rows whose values are close together, so that most shards can be pruned."""
    prefix = "abc"[number] + draw.choice(["", "x" * 31, "é" * 40, "😀" * 20, "\U0010ffff" * 33])
    start = dt.datetime(draw.choice([1890, 1969, 2026]), 12, 20 + number, 23, 59, 58)  # noqa: DTZ001

    def time() -> dt.datetime:
        return start + dt.timedelta(microseconds=draw.randrange(3 * 10**6))

    values: dict[str, Callable[[], Any]] = {
        "text": lambda: prefix + "".join(draw.choices("az😀é", k=draw.randrange(4))),
        "real": lambda: draw.choice([1, -1]) * (number + draw.randrange(1, 10) / 10),
        "double": lambda: draw.choice([number + draw.random(), math.nan, -0.0, 0.0]),
        "price": lambda: Decimal(draw.randrange(-(10**8), 10**8)).scaleb(-2),
        "huge": lambda: Decimal(10**22 * (number - 1) + draw.randrange(999)).scaleb(-6),
        "day": lambda: time().date(),
        "moment": lambda: time().replace(tzinfo=dt.UTC),
        "local": time,
    }
    columns: dict[str, Any] = {"id": range(number * ROWS, (number + 1) * ROWS)}
    for name, value in values.items():
        nulls = draw.choice([0, 0, 0, 0.3, 0.3, 1])
        columns[name] = [None if draw.random() < nulls else value() for _ in range(ROWS)]
    return pa.table(columns, STORED)


def delta_bound(draw: Random, name: str, value: Any, *, is_upper: bool) -> Any:
    """Return `value` as one of the writers of Delta Lake would log it."""
    if isinstance(value, str):
        cut = value[: draw.choice([1, 2, 32])]
        return cut + draw.choice(["", "\ufffd", "\x7f"]) if is_upper and cut != value else cut
    if isinstance(value, dt.datetime):
        if value.tzinfo:
            value = value.astimezone(dt.timezone(dt.timedelta(hours=draw.choice([0, -8, 5.5]))))
        if value.year < 1970 and draw.random() < 0.5:  # truncated toward zero
            value += dt.timedelta(microseconds=999)
        return value.isoformat(timespec=draw.choice(["milliseconds", "seconds"]))
    if isinstance(value, dt.date):
        return value.isoformat()
    if name == "real":
        return round(value, 1)
    return float(value) if isinstance(value, Decimal) else value


def delta_table(path: Path, files: Sequence[pa.Table], draw: Random, *, is_wrong: bool) -> None:
    def stats(rows: pa.Table) -> dict[str, Any]:
        logged: dict[str, Any] = {"minValues": {}, "maxValues": {}, "nullCount": {}}
        for name in rows.column_names:
            values = [v for v in rows[name].to_pylist() if v is not None and v == v]
            if draw.random() < 0.9:
                logged["nullCount"][name] = rows[name].null_count
            for key, pick in (("minValues", min), ("maxValues", max)):
                if values and draw.random() < 0.9:
                    logged[key][name] = delta_bound(draw, name, pick(values), is_upper=pick is max)
        return logged | {"numRecords": draw.choice([ROWS, ROWS, 0, None])}

    logged = [stats(rows) for rows in files]
    if is_wrong:
        logged = [*logged[1:], logged[0] | {"numRecords": draw.choice([ROWS, ROWS, 1, 99])}]
    write_delta(path, DELTA_TYPES, list(zip(files, logged, strict=True)))


def iceberg_table(path: Path, files: Sequence[pa.Table], draw: Random, *, is_wrong: bool) -> None:
    def change(file: DataFile) -> None:
        for field in range(1, len(STORED) + 1):
            for metrics in (file.lower_bounds, file.upper_bounds, file.null_value_counts):
                if draw.random() < 0.1:
                    metrics.pop(field, None)
            if is_wrong and draw.random() < 0.5:
                file.null_value_counts[field] = draw.choice([0, ROWS])
            elif is_wrong and field in file.lower_bounds:
                file.upper_bounds[field] = file.lower_bounds[field]
        file.nan_value_counts[STORED.get_field_index("real") + 1] = 0

    with write_iceberg(path, files, change).update_schema() as update:
        update.update_column("id", LongType()).update_column("real", DoubleType())
        update.update_column("price", DecimalType(14, 2))


def parquet_table(path: Path, files: Sequence[pa.Table], draw: Random, *, is_wrong: bool) -> None:
    def change(name: str, stats: thrift.Fields) -> None:
        if thrift.MIN_VALUE not in stats:
            return
        if is_wrong and draw.random() < 0.5:
            stats[thrift.NULL_COUNT][1] = 0
        elif is_wrong:
            stats[thrift.MAX_VALUE] = stats[thrift.MAX] = stats[thrift.MIN_VALUE]
        elif name == "text":  # truncated to two bytes, which may split a character
            upper = stats[thrift.MAX_VALUE][1][:2]
            stats[thrift.MAX_VALUE][1] = upper[:-1] + bytes([upper[-1] + 1])
            stats[thrift.MIN_VALUE][1] = stats[thrift.MIN_VALUE][1][:2]
            stats[thrift.MAX_IS_EXACT] = stats[thrift.MIN_IS_EXACT] = [thrift.FALSE, None]
        elif draw.random() < 0.2:
            stats.pop(draw.choice([thrift.NULL_COUNT, thrift.MAX_VALUE, thrift.MIN_VALUE]))

    path.mkdir()
    wide = {"id": pa.int64(), "real": pa.float64(), "price": pa.decimal128(14, 2)}
    newest = files[-1].cast(pa.schema({f.name: wide.get(f.name, f.type) for f in STORED}))
    for number, rows in enumerate((*files[:-1], newest)):
        pq.write_table(rows, path / f"{number}.parquet", row_group_size=draw.choice([2, ROWS]))
        thrift.rewrite_statistics(path / f"{number}.parquet", change)


WRITERS = {"delta": delta_table, "iceberg": iceberg_table, "parquet": parquet_table}


def conditions(oracle: duckdb.DuckDBPyConnection, draw: Random) -> Iterator[str]:
    """Yield conditions on the extremes of each file, where a wrong bound loses a row."""
    for name, kind, *_ in oracle.execute("DESCRIBE t").fetchall():
        yield f'"{name}" IS {draw.choice(["", "NOT "])}NULL'
        query = f'SELECT min("{name}")::VARCHAR, max("{name}")::VARCHAR FROM t GROUP BY id // $1'
        for extremes in sorted(oracle.execute(query, [ROWS]).fetchall(), key=repr):
            for value, operator in zip(extremes, ("<=", ">="), strict=True):
                if value is not None:
                    literal = f"'{value}'" if kind == "VARCHAR" else f"CAST('{value}' AS {kind})"
                    is_number = kind.startswith(("DECIMAL", "BIGINT", "DOUBLE"))
                    exponent = "e0" if kind == "DOUBLE" and "e" not in value else ""
                    literal = f"{value}{exponent}" if is_number else literal
                    yield f'"{name}" {draw.choice(["=", "=", operator])} {literal}'


def check_random_table(
    directory: Path, connector: str, hot_shards: int | None, seed: int, *, is_wrong: bool
) -> None:
    draw = Random(f"{connector} {hot_shards} {seed}")
    files = [random_file(draw, number) for number in range(FILES)]
    WRITERS[connector](directory / "t", files, draw, is_wrong=is_wrong)
    dataset = table_dataset(connector, directory / "t", hot_shards)
    types = WIDENED | ({"day": "TIMESTAMP"} if connector == "delta" else {})
    casts = ", ".join(f'CAST("{name}" AS {kind}) AS "{name}"' for name, kind in types.items())
    # Statistics that the format allows must be safe even if no cold file is checked.
    with serving_world(directory, samples=is_wrong) as world, duckdb.connect() as oracle:
        oracle.execute("SET TimeZone = 'UTC'").register("written", pa.concat_tables(files))
        not_nan = """nullif("double", 'NaN') AS "double\""""
        oracle.execute(f"CREATE TABLE t AS SELECT * REPLACE ({casts}, {not_nan}) FROM written")
        world.publish_from_source(dataset)
        epoch, pruned = world.served(dataset), 0
        assert len(epoch.shards) == FILES
        for where in conditions(oracle, draw):
            expected = oracle.execute(f"SELECT id FROM t WHERE {where} ORDER BY id").fetchall()
            assert world.ids(dataset, where) == [row[0] for row in expected], where
            pruned += FILES - len(world.shards_read(dataset, where))
    assert bool(epoch.contradictions) == bool(epoch.notices) == is_wrong, epoch.notices
    assert pruned > 10 or (is_wrong and hot_shards is not None)


@pytest.mark.property
@pytest.mark.parametrize("connector", WRITERS)
@pytest.mark.parametrize(("hot_shards", "is_wrong"), [(0, False), (None, True), (1, True)])
@pytest.mark.slow
def test_results_equal_duckdbs_whatever_the_statistics(
    tmp_path: Path, connector: str, hot_shards: int | None, is_wrong: bool
) -> None:
    check_random_table(tmp_path, connector, hot_shards, 0, is_wrong=is_wrong)


@pytest.mark.chaos
@pytest.mark.parametrize("connector", WRITERS)
@pytest.mark.parametrize("seed", range(1, 21))
def test_results_equal_duckdbs_in_many_more_tables(
    tmp_path: Path, connector: str, seed: int
) -> None:
    hot_shards = (0, None, 0, 1)[seed % 4]
    check_random_table(tmp_path, connector, hot_shards, seed, is_wrong=seed % 3 == 0)


def logged(rows: int = 1, **bounds: tuple[Any, Any]) -> dict[str, Any]:
    return {
        "numRecords": rows,
        "minValues": {name: lower for name, (lower, _) in bounds.items()},
        "maxValues": {name: upper for name, (_, upper) in bounds.items()},
        "nullCount": dict.fromkeys(bounds, 0),
    }


@EVERYWHERE
def test_truncated_strings_and_widened_floats_of_delta_lake_are_found(
    tmp_path: Path, hot_shards: int | None
) -> None:
    text, rare = "a" * 40 + "z", "a\U00020000"
    rows = pa.table({"id": [1], "s": [text], "r": [rare], "f": pa.array([1.1], pa.float32())})
    stats = logged(s=(text[:32], text[:32]), r=(rare, rare), f=(1.1, 1.1))
    types = {"id": "long", "s": "string", "r": "string", "f": "double"}
    write_delta(tmp_path / "t", types, [(rows, stats)])
    dataset = table_dataset("delta", tmp_path / "t", hot_shards)
    with serving_world(tmp_path, samples=False) as world:
        world.publish_from_source(dataset)
        assert world.ids(dataset, f"s = '{text}' AND r = '{rare}'") == [1]
        assert world.ids(dataset, "f = 1.100000023841858") == [1]
        assert not world.shards_read(dataset, "s = 'b' OR f > 1.2")
        assert not world.served(dataset).notices


def test_widened_integers_of_delta_lake_are_found_cold(tmp_path: Path) -> None:
    value = 2**24 + 1  # not a FLOAT
    types = {"id": "long", "d": "double", "n": "decimal(12,2)", "big": "decimal(20,0)"}
    rows = pa.table(dict.fromkeys(types, pa.array([value], pa.int32())))
    write_delta(tmp_path / "t", types, [(rows, logged(**dict.fromkeys(types, (value, value))))])
    dataset = table_dataset("delta", tmp_path / "t", 0)
    with serving_world(tmp_path) as world:
        world.publish_from_source(dataset)
        assert world.ids(dataset, " AND ".join(f"{name} = {value}" for name in types)) == [value]
        assert not world.served(dataset).notices


def test_a_contradiction_in_memory_protects_cold_shards_in_later_epochs_too(tmp_path: Path) -> None:
    files = [(pa.table({"id": [n], "x": [n]}), logged(id=(n, n), x=(7, 7))) for n in range(2)]
    write_delta(tmp_path / "t", {"id": "long", "x": "long"}, files)
    dataset = table_dataset("delta", tmp_path / "t", 1)
    with serving_world(tmp_path, samples=False) as world:
        for declared in (dataset, dataset, replace(dataset, hot_shards=0)):
            world.publish_from_source(declared)
            assert world.ids(dataset, "x < 2") == [0, 1]
            assert len(world.shards_read(dataset, "id = 0")) == 1
            (notice,) = world.served(dataset).notices
            assert "'x'" in notice


def test_a_shard_is_not_trimmed_by_bounds_that_belong_to_another_file(tmp_path: Path) -> None:
    """The bounds of the first two files are swapped, so the shard's combined bounds are correct."""
    claimed = [1, 0, *range(2, 8)]
    files = [(pa.table({"id": [n]}), logged(id=(claimed[n],) * 2)) for n in range(8)]
    write_delta(tmp_path / "t", {"id": "long"}, files)
    dataset = table_dataset("delta", tmp_path / "t", None, shard_target_bytes=10**6)
    with serving_world(tmp_path) as world:
        world.publish_from_source(dataset)
        commit_delta(tmp_path / "t", 1, {"remove": {"path": "0.parquet", "dataChange": True}})
        world.publish_from_source(dataset)
        assert world.ids(dataset, "true") == list(range(1, 8))


@EVERYWHERE
def test_the_footer_decides_how_many_rows_a_file_has(
    tmp_path: Path, hot_shards: int | None
) -> None:
    rows = pa.table({"id": [1, 2, 3], "list": [[1], [], None]})
    types = {"id": "long", "list": {"type": "array", "elementType": "long", "containsNull": True}}
    write_delta(tmp_path / "t", types, [(rows, logged(2))])
    dataset = table_dataset("delta", tmp_path / "t", hot_shards)
    with serving_world(tmp_path) as world:
        world.publish_from_source(dataset)
        assert world.ids(dataset, "true") == [1, 2, 3]
        assert world.ids(dataset, "list[1] = 1") == [1]
        assert [one.column for one in world.served(dataset).contradictions] == [ALL_COLUMNS]


@EVERYWHERE
def test_row_groups_decide_if_the_total_in_the_footer_is_wrong(
    tmp_path: Path, hot_shards: int | None
) -> None:
    (tmp_path / "t").mkdir()
    pq.write_table(pa.table({"id": [1, 2, 3]}), tmp_path / "t/a.parquet", row_group_size=2)
    thrift.rewrite_total_rows(tmp_path / "t/a.parquet", 0)
    dataset = table_dataset("parquet", tmp_path / "t", hot_shards)
    with serving_world(tmp_path) as world:
        world.publish_from_source(dataset)
        assert world.ids(dataset, "true") == [1, 2, 3]
        assert world.ids(dataset, "true", "count(*)") == [3]


@EVERYWHERE
def test_a_row_filter_keeps_rows_that_a_footer_excludes(
    tmp_path: Path, hot_shards: int | None
) -> None:
    def change(_: str, stats: thrift.Fields) -> None:
        stats[thrift.MAX_VALUE] = stats[thrift.MAX] = [thrift.BINARY, struct.pack("<q", 2)]

    (tmp_path / "t").mkdir()
    pq.write_table(pa.table({"id": [1, 2, 9]}), tmp_path / "t/a.parquet")
    thrift.rewrite_statistics(tmp_path / "t/a.parquet", change)
    dataset = table_dataset("parquet", tmp_path / "t", hot_shards, row_filter="id > 5")
    with serving_world(tmp_path) as world:
        world.publish_from_source(dataset)
        assert world.ids(dataset, "id = 9") == [9]


def test_a_wrong_footer_is_noticed_although_the_log_has_no_statistics(tmp_path: Path) -> None:
    def change(_: str, stats: thrift.Fields) -> None:
        stats[thrift.MAX_VALUE] = stats[thrift.MAX] = stats[thrift.MIN_VALUE]

    write_delta(tmp_path / "t", {"id": "long"}, [])
    file = tmp_path / "t/a.parquet"
    pq.write_table(pa.table({"id": [1, 9]}), file)
    thrift.rewrite_statistics(file, change)
    add = {"path": file.name, "size": file.stat().st_size, "partitionValues": {}}
    commit_delta(tmp_path / "t", 1, {"add": add | {"modificationTime": 1, "dataChange": True}})
    dataset = table_dataset("delta", tmp_path / "t", 0)
    with serving_world(tmp_path) as world:
        world.publish_from_source(dataset)
        assert world.ids(dataset, "id = 9") == [9]


def test_deprecated_bounds_in_signed_byte_order_lose_no_cold_row(tmp_path: Path) -> None:
    """Older writers compared string and decimal bytes, and all integers, as signed values."""
    rows = pa.table(
        {
            "id": [0, 1, 2],
            "text": ["a", "z", "é"],
            "nested": [{"text": "a"}, {"text": "z"}, {"text": "é"}],
            "price": pa.array(map(Decimal, (1, 200, 257)), pa.decimal128(20, 0)),
            "count": pa.array([1, 5, 4 * 10**9], pa.uint32()),
        }
    )
    signed = {
        "text": ("é".encode(), b"z"),
        "nested": ("é".encode(), b"z"),
        "price": ((200).to_bytes(9), (257).to_bytes(9)),
        "count": (struct.pack("<I", 4 * 10**9), struct.pack("<I", 5)),
    }

    def change(name: str, stats: thrift.Fields) -> None:
        stats.clear()
        for field, bound in zip((thrift.MIN, thrift.MAX), signed.get(name, ()), strict=False):
            stats[field] = [thrift.BINARY, bound]

    (tmp_path / "t").mkdir()
    pq.write_table(rows, tmp_path / "t/a.parquet")
    thrift.rewrite_statistics(tmp_path / "t/a.parquet", change, is_legacy=True)
    dataset = table_dataset("parquet", tmp_path / "t", 0)
    with serving_world(tmp_path, samples=False) as world:
        world.publish_from_source(dataset)
        for where in ("text = 'a'", "nested.text = 'a'", "price = 1", '"count" = 1'):
            assert world.ids(dataset, where) == [0], where


def test_iceberg_unrounded_bounds_and_zero_count(tmp_path: Path) -> None:
    text = "a" * 16 + "z"
    table = write_iceberg(
        tmp_path / "t",
        [marked(text, text)],
        lambda file: file.upper_bounds.update({2: text[:16].encode()}),
    )
    (first,) = (tmp_path / "t").rglob("*.parquet")
    added = pa.table({"id": [5], "mark": ["b"]}).cast(table.schema().as_arrow())
    pq.write_table(added, tmp_path / "added.parquet")
    add_file(table, DataFileContent.DATA, tmp_path / "added.parquet", rows=0, partition=Record())
    pq.write_table(pa.table({"file_path": [f"file://{first}"], "pos": [1]}), tmp_path / "gone")
    prefix = {2147483546: f"file://{first}".encode()[:16]}
    add_file(
        table,
        DataFileContent.POSITION_DELETES,
        tmp_path / "gone",
        rows=1,
        partition=Record(),
        lower_bounds=prefix,
        upper_bounds=prefix,
    )
    dataset = table_dataset("iceberg", tmp_path / "t", 0)
    with serving_world(tmp_path, samples=False) as world:
        world.publish_from_source(dataset)
        assert world.ids(dataset, f"mark >= '{text}'") == [0, 5]


@EVERYWHERE
def test_rows_are_not_served_if_wrong_bounds_hid_their_equality_delete(
    tmp_path: Path, hot_shards: int | None
) -> None:
    table = write_iceberg(
        tmp_path / "t", [marked(1, 9)], lambda file: file.upper_bounds.update(file.lower_bounds)
    )
    add_equality_deletes(table, pa.table({"mark": [9]}), has_statistics=True)
    dataset = table_dataset("iceberg", tmp_path / "t", hot_shards)
    with serving_world(tmp_path) as world:
        world.publish_from_source(dataset)
        assert world.view.serving_epoch(dataset.dataset_id) is None
        for _ in range(2):
            world.publish_from_source(dataset)
            assert world.ids(dataset, "true") == [0]
            assert world.view.last_failure(dataset.dataset_id) is None


def test_bounds_that_reading_changes_are_not_reported_as_wrong(tmp_path: Path) -> None:
    """Spark's legacy mode stores 0001-01-01 as a day number two days before it."""
    (tmp_path / "t").mkdir()
    for number, day in enumerate((-719164, 0)):
        rows = pa.table({"id": [number], "day": pa.array([day + 2], pa.date32())})
        legacy = {"org.apache.spark.version": "3.5.0", "org.apache.spark.legacyDateTime": ""}
        pq.write_table(rows.replace_schema_metadata(legacy), tmp_path / f"t/{number}.parquet")
    with serving_world(tmp_path) as world:
        for hot_shards in (0, None):
            dataset = table_dataset("parquet", tmp_path / "t", hot_shards, shard_target_bytes=10**6)
            world.publish_from_source(dataset)
            assert world.ids(dataset, "day = DATE '0001-01-03'") == [0]
            assert not world.served(dataset).contradictions


def marked(*values: Any) -> pa.Table:
    return pa.table({"id": range(len(values)), "mark": list(values)})


def members(directory: Path, hot_shards: int | None, **connectors: str) -> list[Dataset]:
    return [
        table_dataset(connector, directory / name, hot_shards, epoch_set="sales", watermark="mark")
        for name, connector in connectors.items()
    ]


def assert_no_switch(world: ServingWorld, dataset: Dataset, *names: str) -> None:
    failed = world.view.last_failure(dataset.dataset_id)
    assert failed is not None
    assert all(name in failed.reason for name in names), failed.reason


@EVERYWHERE
def test_watermarks_that_differ_after_the_sixteenth_character_do_not_switch(
    tmp_path: Path, hot_shards: int | None
) -> None:
    old, new = "scheduled__2026-12-25", "scheduled__2026-12-26"
    write_iceberg(tmp_path / "orders", [marked(old), marked(new)])
    lines = write_iceberg(tmp_path / "lines", [marked(old)])
    both = members(tmp_path, hot_shards, orders="iceberg", lines="iceberg")
    with serving_world(tmp_path) as world:
        world.publish_from_source(*both)
        assert_no_switch(world, both[0], old, new)
        lines.append(marked(new))
        world.publish_from_source(*both)
        assert [world.served(member).watermark.value for member in both] == [new, new]
        lines.append(marked("scheduled__2026-12-27"))  # orders stays at the epoch that it serves
        world.publish_from_source(*both)
        assert_no_switch(world, both[1], new, "scheduled__2026-12-27")


@EVERYWHERE
@pytest.mark.parametrize(
    ("in_delta", "in_iceberg"),
    [
        (dt.datetime(2026, 12, 26, 8, tzinfo=dt.UTC), dt.datetime(2026, 12, 26, 8, tzinfo=dt.UTC)),
        (dt.datetime.fromisoformat("2026-12-26"), dt.date(2026, 12, 26)),
        (Decimal("7.10"), 7.1),
    ],
    ids=["instants", "timestamp and date", "decimal and double"],
)
def test_one_watermark_in_two_formats_switches(
    tmp_path: Path, hot_shards: int | None, in_delta: Any, in_iceberg: Any
) -> None:
    write_deltalake(tmp_path / "orders", marked(in_delta))
    write_iceberg(tmp_path / "lines", [marked(in_iceberg)])
    both = members(tmp_path, hot_shards, orders="delta", lines="iceberg")
    with serving_world(tmp_path) as world:
        world.publish_from_source(*both)
        assert [world.served(member).number for member in both] == [1, 1]


@EVERYWHERE
def test_deleted_rows_are_not_a_watermark_even_if_bounds_skip_shards(
    tmp_path: Path, hot_shards: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspection, "ROWS_READ_REGARDLESS", 0)
    lines = write_iceberg(tmp_path / "lines", [marked(1), marked(3), marked(2, 9)])
    add_position_deletes(lines, lambda position: position == 1)
    write_delta(tmp_path / "orders", {"id": "long", "mark": "long"}, [(marked(3), None)])
    both = members(tmp_path, hot_shards, orders="delta", lines="iceberg")
    with serving_world(tmp_path) as world:
        world.publish_from_source(*both)
        assert [world.served(member).watermark.value for member in both] == ["3", "3"]


def test_a_watermark_that_is_declared_later_is_measured_in_cold_shards(tmp_path: Path) -> None:
    for name in ("orders", "lines"):
        write_deltalake(tmp_path / name, marked(1))
    both = members(tmp_path, 0, orders="delta", lines="delta")
    with serving_world(tmp_path) as world:
        world.publish_from_source(*(replace(member, watermark="") for member in both))
        DeltaTable(tmp_path / "orders").update({"id": "5"})
        world.publish_from_source(*both)
        assert [world.served(member).watermark.value for member in both] == ["1", "1"]


def test_bounds_skip_shards_after_inspection_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cold_engine, "_CHECKING_SECONDS", 0)
    files = [(marked(n), {"numRecords": 1, "maxValues": {"mark": n}}) for n in (1, 2)]
    write_delta(tmp_path / "orders", {"id": "long", "mark": "long"}, files)
    skipped = tmp_path / "orders/0.parquet"
    skipped.write_bytes(b"PAR1" + b"\xff" * 150 + skipped.read_bytes()[154:])  # the data pages
    (orders,) = members(tmp_path, 0, orders="delta")
    with serving_world(tmp_path) as world:
        world.publish_from_source(orders)
        assert world.served(orders).watermark.value == "2"


def test_a_watermark_that_takes_too_long_fails_the_publish(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cold_engine, "_INSPECTION_SECONDS", 0)
    for name in ("orders", "lines"):
        write_deltalake(tmp_path / name, marked(1))
    both = members(tmp_path, 0, orders="delta", lines="delta")
    with serving_world(tmp_path) as world:
        world.publish_from_source(*both)
        assert_no_switch(world, both[0], ".mark", "0 seconds")
        for member in both:  # outside of a set the watermark is not needed
            world.publish_from_source(replace(member, epoch_set=""))
        monkeypatch.undo()
        world.publish_from_source(*both)
        assert [world.served(member).watermark.value for member in both] == ["1", "1"]


def test_statements_are_interrupted_after_the_deadline_of_an_inspection() -> None:
    with duckdb.connect() as cursor:
        with inspection.interrupted_from(cursor, 0), pytest.raises(duckdb.InterruptException):
            cursor.execute("SELECT max(hash(range)) FROM range(1000000000000)").fetchall()
        assert cursor.execute("SELECT 1").fetchall() == [(1,)]


@EVERYWHERE
def test_contradictions_in_many_columns_are_recorded_as_one(
    tmp_path: Path, hot_shards: int | None
) -> None:
    names = ["id", *(f"c{number}" for number in range(70))]

    def lower_the_upper_bounds(file: DataFile) -> None:
        file.upper_bounds.update(dict.fromkeys(file.upper_bounds, struct.pack("<q", 1)))

    write_iceberg(tmp_path / "t", [pa.table({name: [5] for name in names})], lower_the_upper_bounds)
    dataset = table_dataset("iceberg", tmp_path / "t", hot_shards)
    with serving_world(tmp_path) as world:
        world.publish_from_source(dataset)
        assert [one.column for one in world.served(dataset).contradictions] == [ALL_COLUMNS]
        assert world.ids(dataset, "c69 = 5") == [5]


@EVERYWHERE
def test_a_watermark_that_is_too_long_to_compare_is_refused(
    tmp_path: Path, hot_shards: int | None
) -> None:
    for name in ("orders", "lines"):
        write_deltalake(tmp_path / name, marked("x" * 200 + name))
    both = members(tmp_path, hot_shards, orders="delta", lines="delta")
    with serving_world(tmp_path) as world:
        world.publish_from_source(*both)
        assert_no_switch(world, both[0], ".mark", "128")
