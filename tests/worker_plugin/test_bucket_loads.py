"""Tests that loaders divide rows into the buckets that pyiceberg computes, and lose no row."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pytest
from iceberg_lake import Lake
from load_orders import load_order
from pyiceberg import types
from pyiceberg.transforms import BucketTransform
from source_loads import dataset, plan

from accel_dask.errors import QuotaExceeded, SchemaUnsupported, ValidationFailed
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.distribution import NULL_BUCKET, Distribution, key_family
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import Column, SourceBucket
from accel_dask.model.ids import ShardId
from accel_dask.scheduler_plugin.epochs.sharding import cut_shards
from accel_dask.sql.types import Type
from accel_dask.worker_plugin.loader.buckets import BucketFunction
from accel_dask.worker_plugin.loader.main import load_shard

PRIME = 251
LONG, STRING = types.LongType(), types.StringType()
NUMBERS = [0, 1, -1, 34, 127, -128]
TIMES = ["1970-01-01", "1969-12-31 23:59:59", "2017-11-16 22:31:08"]
KEYS: dict[str, tuple[Any, list[Any]]] = {
    "TINYINT": (LONG, NUMBERS),
    "INTEGER": (types.IntegerType(), [*NUMBERS, -(2**31)]),
    "UINTEGER": (LONG, [0, 34, 2**32 - 1]),
    "BIGINT": (LONG, [*NUMBERS, 2**63 - 1, -(2**63)]),
    "UBIGINT": (LONG, [0, 34, 2**63 - 1]),
    "HUGEINT": (LONG, [*NUMBERS, 2**63 - 1, -(2**63)]),
    "DECIMAL(6,2)": (types.DecimalType(6, 2), ["0", "14.2", "1.27", "1.28", "-1.28", "-1.29"]),
    "DECIMAL(38,2)": (types.DecimalType(38, 2), ["0", "-0.01", "-2.56", "123456789" * 2]),
    "VARCHAR": (STRING, ["", "a", "a ", "iceberg", "zażółć" * 9]),
    "ENUM('b', 'a')": (STRING, ["a", "b"]),
    "UUID": (types.UUIDType(), ["f79c3e09-677c-4bbd-a479-3f349cb785e7", "0" * 32]),
    "BLOB": (types.BinaryType(), ["", r"\x00\xFF"]),
    "DATE": (types.DateType(), ["1969-12-31", "2017-11-16"]),
    "TIMESTAMP": (types.TimestampType(), [*TIMES, "1969-12-31 23:59:59.999999"]),
    "TIMESTAMP_S": (types.TimestampType(), TIMES),
    "TIMESTAMP_NS": (types.TimestampType(), TIMES),
    "TIMESTAMP WITH TIME ZONE": (types.TimestamptzType(), TIMES),
}


def oracle(kind: Any, value: Any, count: int) -> int:
    bucket = BucketTransform(count).transform(kind)(value)
    return NULL_BUCKET if bucket is None else bucket


def hashed(kind: str, values: list[Any]) -> tuple[list[tuple[Any, int]], list[int]]:
    """Return each value with its bucket, and the counts of the buckets."""
    by_key = Distribution(column="k", buckets=PRIME, family="")
    columns = (Column(name="k", type=kind),)
    task = LoadTask(shard_id=ShardId(""), columns=columns, files=(), distribution=by_key)
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.execute(f"CREATE TABLE t (k {kind})")
        connection.executemany("INSERT INTO t VALUES (?)", [[v and str(v)] for v in values])
        function = BucketFunction(connection, task)
        key = "epoch_us(k)" if "ZONE" in kind else "k"
        shown = [value for (value,) in connection.execute(f"SELECT {key} FROM t").fetchall()]
        (keys,) = connection.sql(f"SELECT {function.key_sql} FROM t").to_arrow_reader()
        buckets = function.buckets(keys[0]).tolist()
    return list(zip(shown, buckets, strict=True)), function.counts.tolist()


@pytest.mark.parametrize("kind", KEYS)
def test_buckets_equal_those_of_pyiceberg(kind: str) -> None:
    iceberg_type, values = KEYS[kind]
    assert key_family(Type.of(kind)) is not None
    rows, counts = hashed(kind, [None, *values])
    expected = [oracle(iceberg_type, value, PRIME) for value, _ in rows]
    assert [bucket for _, bucket in rows] == expected
    assert counts == [expected.count(bucket) for bucket in range(PRIME)]


def test_values_outside_the_range_of_iceberg_have_buckets() -> None:
    large = [2**63, 2**64 - 1]
    assert hashed("UBIGINT", large) == hashed("HUGEINT", large)
    for kind in ("DATE", "TIMESTAMP", "TIMESTAMP_NS"):
        assert sum(hashed(kind, ["infinity", "-infinity"])[1]) == 2


@pytest.fixture(scope="module")
def visits(tmp_path_factory: pytest.TempPathFactory) -> Dataset:
    lake = tmp_path_factory.mktemp("lake")
    duckdb.connect().execute(
        "COPY (SELECT CASE WHEN i % 3 = 0 THEN 5 WHEN i % 11 > 0 THEN i * 7 % 101 - 50 END AS k, "
        "i * 37 % 9001 AS id, i % 3 AS day FROM range(9000) t(i)) "
        f"TO '{lake}' (FORMAT parquet, PARTITION_BY day)"
    )
    return replace(dataset(str(lake)), distribute_by="K", buckets=3, sort_by=("id",))


def rows_of(directory: Path, task: LoadTask, columns: str) -> list[Any]:
    with duckdb.connect(directory / "shards" / f"{task.shard_id}.duckdb", read_only=True) as shard:
        return shard.sql(f"SELECT {columns} FROM data AS t").fetchall()


def loaded(declared: Dataset, directory: Path) -> list[tuple[int | None, list[Any]]]:
    """Load every group of files in one pass, and return the bucket and the rows of each shard."""
    found = []
    for group in cut_shards(declared, plan(declared)):
        order = replace(load_order(declared, group.shards[0], directory), buckets=group.buckets)
        assert not load_shard(order).contradictions
        found += [(task.bucket, rows_of(directory, task, "id, k, day")) for task in group.shards]
    assert not list((directory / "spill").iterdir())
    return found


@pytest.mark.parametrize(("key", "where"), [("k", None), ("k", "id % 2 = 0"), ("day", None)])
def test_shards_have_the_sorted_rows_of_their_buckets(
    visits: Dataset, tmp_path: Path, key: str, where: str | None
) -> None:
    source = f"'{visits.source.option('path')}/*/*.parquet' WHERE {where or 'true'}"
    rows = duckdb.connect().sql(f"SELECT id, k, day FROM {source} ORDER BY id").fetchall()
    at = 1 if key == "k" else 2
    assert loaded(replace(visits, distribute_by=key, row_filter=where), tmp_path) == [
        (bucket, [row for row in rows if oracle(LONG, row[at], 3) == bucket]) for bucket in range(3)
    ]


def test_buckets_have_the_same_values_as_a_shard_without_a_key(tmp_path: Path) -> None:
    (tmp_path / "lake").mkdir()
    duckdb.connect().execute(
        "COPY (SELECT bool, ubigint, date, time, timestamp_tz, float, double, dec_4_1, dec38_10, "
        "uuid, varchar, blob, double_array, struct_of_arrays, array_of_structs, map, "
        """'[1]'::JSON AS "C0", {'a': [NULL, uuid]} AS bucket FROM test_all_types(), range(3)) """
        f"TO '{tmp_path}/lake/all.parquet'"
    )
    plain = replace(dataset(str(tmp_path / "lake")), sort_by=("uuid",))
    found = []
    for declared in (plain, replace(plain, distribute_by="uuid", buckets=3)):
        (group,) = cut_shards(declared, plan(declared))
        load_shard(replace(load_order(declared, group.shards[0], tmp_path), buckets=group.buckets))
        found.append([row for task in group.shards for row in rows_of(tmp_path, task, "t::TEXT")])
    assert sorted(found[0]) == sorted(found[1])


def test_error_in_a_late_row_keeps_its_class(visits: Dataset, tmp_path: Path) -> None:
    lake = tmp_path / "lake"
    lake.mkdir()
    duckdb.connect().execute(f"COPY (FROM range(400000) t(id)) TO '{lake}/0.parquet'")
    where = "CAST(CASE WHEN id < 399999 THEN '1' ELSE 'x' END AS INTEGER) = 1"
    declared = replace(visits, source=dataset(str(lake)).source, distribute_by="id")
    with pytest.raises(SchemaUnsupported):
        loaded(replace(declared, row_filter=where), tmp_path)


def test_size_limit_applies_to_all_buckets_together(visits: Dataset, tmp_path: Path) -> None:
    (group,) = cut_shards(visits, plan(visits))
    sizes = [load_shard(load_order(visits, task, tmp_path)).file_bytes for task in group.shards]
    order = load_order(visits, group.shards[0], tmp_path / "other")
    with pytest.raises(QuotaExceeded):
        load_shard(replace(order, buckets=group.buckets, max_file_bytes=sum(sizes) - 1))


@pytest.mark.parametrize("claimed", [2, 4])
def test_rows_in_a_wrong_partition_fail_the_load(
    visits: Dataset, tmp_path: Path, claimed: int
) -> None:
    declared, snapshot = replace(visits, buckets=4), plan(visits)
    file = replace(snapshot.files[1], source_buckets=(SourceBucket("k", claimed, 1),))
    (group,) = cut_shards(declared, replace(snapshot, files=(file,)))
    with pytest.raises(ValidationFailed, match=file.path):
        load_shard(load_order(declared, group.shards[0], tmp_path))
    assert not list((tmp_path / "shards").iterdir())


@pytest.mark.parametrize("kind", ["DOUBLE", "BOOLEAN", "UHUGEINT", "JSON", "INTEGER[]", None])
def test_unsuitable_or_missing_key_is_rejected(visits: Dataset, kind: str | None) -> None:
    columns = (Column(name="id", type="BIGINT"), *([Column(name="K", type=kind)] if kind else []))
    with pytest.raises(SchemaUnsupported, match="'K'"):
        cut_shards(visits, replace(plan(visits), columns=columns))


def test_bucketed_iceberg_table_is_read_once_despite_evolution(tmp_path: Path) -> None:
    lake = Lake(tmp_path)
    keys = [None, *range(-20, 20)]
    rows = pa.table({"id": range(41), "k": pa.array(keys, pa.int32()), "day": [1] * 41})
    table = lake.catalog.create_table("ns.t", rows.schema)
    table.append(rows)
    with table.update_spec() as spec:
        spec.add_field("k", BucketTransform(3))
    table.append(rows)
    with table.update_schema() as schema:
        schema.update_column("k", LONG)
    declared = lake.dataset(distribute_by="k")
    groups = cut_shards(declared, plan(declared))
    assert sorted(group.buckets for group in groups) == [(0,), (0, 1, 2), (1,), (2,)]
    found = [(row[1], bucket) for bucket, shard in loaded(declared, tmp_path) for row in shard]
    assert sorted(found, key=str) == sorted([(k, oracle(LONG, k, 3)) for k in keys] * 2, key=str)
