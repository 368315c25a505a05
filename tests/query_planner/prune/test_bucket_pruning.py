"""A condition on a distribution key reads only the buckets into which loaders put its values."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import duckdb
import pytest
import sqlglot
from sqlglot import exp

from accel_dask.model.datasets.distribution import Distribution
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.prune.shards import prune_shards
from accel_dask.worker_plugin.loader.buckets import BucketFunction

BUCKETS = 31
ONE = "'c4ca4238-a0b9-2382-0dcc-509a6f75849b'"
VALUES = {
    "INTEGER": "i",
    "UBIGINT": f"{2**64 - 201} + i",
    "HUGEINT": f"i * {2**70 + 1}",
    "DECIMAL(9,2)": "i / 100",
    "DECIMAL(38,0)": f"i + {10**35}",
    "VARCHAR": "'é' || i",
    "ENUM('z', 'a', 'B')": "['z', 'a', 'B'][abs(i) % 3 + 1]",
    "UUID": "md5(i::VARCHAR)",
    "DATE": "DATE '1970-01-01' + i::INTEGER",
    "TIMESTAMP": "make_timestamp(i * 500000)",
    "TIMESTAMP_NS": "make_timestamp_ns(i * 100)",
}


@dataclass
class Keyed:
    connection: duckdb.DuckDBPyConnection

    def buckets(self, kind: str, rest: str) -> tuple[set[int], set[int]]:
        """Return the buckets of `t` that are read, and those that have rows of the result."""
        by_key = Distribution(column="k", buckets=BUCKETS, family="")
        columns = (Column(name="k", type=kind), Column(name="bucket", type="INTEGER"))
        task = LoadTask(shard_id=ShardId(""), columns=columns, files=(), distribution=by_key)
        function = BucketFunction(self.connection, task)
        self.connection.execute(
            f"CREATE OR REPLACE TABLE keys AS SELECT CAST({VALUES[kind]} AS {kind}) AS k "
            "FROM range(-200, 200) r(i) UNION ALL SELECT NULL"
        )
        batches = self.connection.sql(f"SELECT {function.key_sql} FROM keys").to_arrow_reader()
        buckets = [int(bucket) for batch in batches for bucket in function.buckets(batch[0])]
        self.connection.execute(
            "CREATE OR REPLACE TABLE t AS FROM keys POSITIONAL JOIN (SELECT unnest(?) AS bucket)",
            [buckets],
        )
        route = DatasetRoute(
            dataset_id=DatasetId(TenantId("acme"), "t"),
            epoch=EpochNumber(1),
            snapshot_id=None,
            columns=columns,
            shards=tuple(
                ShardSummary(shard_id=ShardId(str(n)), rows=None, source_bytes=1, bucket=n)
                for n in range(BUCKETS)
            ),
            executors=(),
            distribution=by_key,
        )
        sql = f"SELECT t.bucket FROM t {rest}"
        tree = sqlglot.parse_one(sql, dialect="duckdb")
        tables = sorted(tree.find_all(exp.Table), key=lambda table: table.alias)
        read = prune_shards(tree, [(table, route) for table in tables])[0].shards
        return set(read), {bucket for (bucket,) in self.connection.execute(sql).fetchall()}


@pytest.fixture(scope="module")
def keyed() -> Iterator[Keyed]:
    with duckdb.connect(config={"threads": 1}) as connection:
        yield Keyed(connection)


@pytest.mark.parametrize(
    ("kind", "rest"),
    [
        ("INTEGER", "WHERE k = -7"),
        ("INTEGER", "WHERE 5.0 = k"),
        ("INTEGER", "WHERE k = '5'"),
        ("INTEGER", "WHERE k IN (1, -2, 3, NULL) OR k = 9"),
        ("INTEGER", "WHERE NOT (k <> 4 AND k NOT IN (5, 6))"),
        ("INTEGER", "WHERE k IS NULL"),
        ("INTEGER", "WHERE (k = 3) IS NOT FALSE"),
        ("INTEGER", "JOIN t AS u ON t.k = u.k WHERE u.k = 12"),
        ("UBIGINT", f"WHERE k = '{2**64 - 9}'"),
        ("HUGEINT", f"WHERE k = '-{2**70 + 1}'"),
        ("DECIMAL(9,2)", "WHERE k IN (0, 1, 1.27, 1.28, -1.28, -1.29, 0.5)"),
        ("VARCHAR", "WHERE k IN ('é5', 'é-17')"),
        ("VARCHAR", "WHERE k LIKE 'é5'"),
        ("ENUM('z', 'a', 'B')", "WHERE k = 'B'"),
        ("UUID", f"WHERE k = {ONE.upper()}"),
        ("UUID", f"WHERE k IN ({ONE}::UUID)"),
        ("UUID", f"WHERE k = UUID {ONE}"),
        ("DATE", "WHERE k IN ('1969-12-30', DATE '1970-01-05')"),
        ("DATE", "WHERE k = TIMESTAMP '1969-12-30 00:00:00'"),
        ("TIMESTAMP", "WHERE k = '1969-12-31 23:59:58.5' OR k = DATE '1970-01-01'"),
    ],
)
def test_only_the_buckets_of_the_values_are_read(keyed: Keyed, kind: str, rest: str) -> None:
    read, needed = keyed.buckets(kind, rest)
    assert read == needed != set()


@pytest.mark.parametrize(
    ("kind", "rest"),
    [
        ("INTEGER", "WHERE k <> 5"),
        ("INTEGER", "WHERE k NOT IN (5, 6)"),
        ("INTEGER", "WHERE (k IN (5, NULL)) IS NOT FALSE"),
        ("INTEGER", "WHERE k = '4.6'"),
        ("INTEGER", "WHERE k = 5 OR bucket = 3"),
        ("INTEGER", "LEFT JOIN t AS u ON t.k = u.k AND u.k = 12"),
        ("UBIGINT", "WHERE k = 1.8446744073709551e19"),
        ("DECIMAL(9,2)", "WHERE k = '1.275'"),
        ("DECIMAL(38,0)", f"WHERE k = {10**35 + 3}"),
        ("VARCHAR", "WHERE k = 'É5' COLLATE NOCASE"),
        ("VARCHAR", "WHERE lower(k) = 'é5'"),
        ("ENUM('z', 'a', 'B')", "WHERE k >= 'a'"),
        ("UUID", f"WHERE k = {ONE.replace('-', '')}"),
        ("UUID", f"WHERE k > {ONE}"),
        ("TIMESTAMP", "WHERE k::DATE = '1970-01-01'"),
        ("TIMESTAMP_NS", "WHERE k = '1969-12-31 23:59:59.999999'"),
    ],
)
def test_no_bucket_with_matching_rows_is_skipped(keyed: Keyed, kind: str, rest: str) -> None:
    read, needed = keyed.buckets(kind, rest)
    assert read >= needed != set()
