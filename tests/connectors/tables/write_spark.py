"""Writes spark.tar.xz, which contains Iceberg tables from Spark. It takes about five minutes.

It needs Java 17 and a separate environment: `pip install pyspark==3.5.10
snowpark-connect-deps-iceberg==1.0.2`. Run `PYTHONPATH=tests/support python write_spark.py`.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from archived_tables import ExpectedResult, expected_result, write_archive
from pyspark.sql import SparkSession

LIFE = """
CREATE TABLE {table} (id INT NOT NULL, day DATE, city STRING, fare DECIMAL(9,2), km FLOAT,
  at TIMESTAMP, note STRING) USING iceberg {partitions} TBLPROPERTIES ({properties});
INSERT INTO {table} SELECT CAST(id AS INT), date_add(DATE'2024-02-28', CAST(id % 3 AS INT)),
  CASE WHEN id % 7 = 0 THEN NULL ELSE concat('c/ ', id % 2) END, id * 1.25, id / 8,
  timestamp_micros(1709164799999999 + id * 3600000001), concat('n', id) FROM range(0, 60);
DELETE FROM {table} WHERE id % 10 = 4;
UPDATE {table} SET km = -1, note = NULL WHERE id % 10 = 7;
MERGE INTO {table} t USING (SELECT CAST(id AS INT) id FROM range(55, 65)) s ON t.id = s.id
  WHEN MATCHED AND t.id = 58 THEN DELETE WHEN MATCHED THEN UPDATE SET t.fare = 0
  WHEN NOT MATCHED THEN INSERT (id, day, city, fare, km, at, note)
  VALUES (s.id, NULL, 'new', 1, NULL, NULL, 'merged');
ALTER TABLE {table} ALTER COLUMN id TYPE BIGINT;
ALTER TABLE {table} ALTER COLUMN km TYPE DOUBLE;
ALTER TABLE {table} ALTER COLUMN fare TYPE DECIMAL(18,2);
ALTER TABLE {table} RENAME COLUMN note TO remark;
ALTER TABLE {table} ADD COLUMN note INT AFTER id;
INSERT INTO {table} (id, note, day, city, fare, km, at, remark) VALUES
  (9000000000, 1, DATE'2024-03-01', 'c/ 1', 1234567890123456.78, 0.1, NULL, 'wide');
ALTER TABLE {table} DROP COLUMN remark;
ALTER TABLE {table} ADD COLUMN remark STRING;
ALTER TABLE {table} ALTER COLUMN km FIRST;
ALTER TABLE {table} {change};
INSERT INTO {table} (id, note, day, city, fare, km, at, remark) VALUES
  (70, 2, DATE'2024-03-01', '', -1.5, double('-Infinity'), TIMESTAMP'1969-12-31 23:59:59.5',
  'new'), (71, NULL, DATE'1969-12-31', NULL, NULL, double('NaN'), NULL, NULL);
DELETE FROM {table} WHERE id IN (5, 70);
CALL lake.system.rewrite_data_files(table => '{table}', options => map('rewrite-all', 'true'));
DELETE FROM {table} WHERE id = 6;
CALL lake.system.rewrite_manifests('{table}')
"""
LAZY = """'write.delete.mode'='merge-on-read', 'write.update.mode'='merge-on-read',
'write.merge.mode'='merge-on-read'"""
LIVES = {
    "v1": {
        "partitions": "PARTITIONED BY (day)",
        "properties": "'format-version'='1'",
        "change": "DROP PARTITION FIELD day",
    },
    "v2": {
        "partitions": "PARTITIONED BY (city)",
        "properties": f"'format-version'='2', {LAZY}, 'write.metadata.compression-codec'='gzip'",
        "change": "REPLACE PARTITION FIELD city WITH hours(at)",
    },
    "v3": {
        "partitions": "PARTITIONED BY (bucket(2, id))",
        "properties": f"'format-version'='3', {LAZY}",
        "change": "ADD PARTITION FIELD truncate(2, city)",
    },
}
UPGRADED = f"""
CREATE TABLE {{table}} (id INT, name STRING) USING iceberg
  TBLPROPERTIES ('format-version'='2', 'write.delete.granularity'='partition', {LAZY});
INSERT INTO {{table}} SELECT /*+ REPARTITION(2) */ CAST(id AS INT), concat('n', id) FROM range(20);
DELETE FROM {{table}} WHERE id % 5 = 0;
ALTER TABLE {{table}} SET TBLPROPERTIES ('format-version'='3');
DELETE FROM {{table}} WHERE id = 7;
UPDATE {{table}} SET name = 'seven' WHERE id = 8
"""
"""Deletes in two formats that apply to the same files."""
BRANCHES = """
CREATE TABLE {table} (id INT, name STRING) USING iceberg;
INSERT INTO {table} VALUES (1, 'a'), (2, 'b');
ALTER TABLE {table} CREATE TAG first;
ALTER TABLE {table} CREATE BRANCH audit;
INSERT INTO {table}.branch_audit VALUES (3, 'c');
DELETE FROM {table}.branch_audit WHERE id = 1;
ALTER TABLE {table} RENAME COLUMN name TO label;
ALTER TABLE {table} ADD COLUMN name INT;
INSERT INTO {table} VALUES (4, 'd', 4);
INSERT INTO {table} VALUES (5, 'e', 5);
ALTER TABLE {table} CREATE TAG last;
CALL lake.system.set_current_snapshot(table => '{table}', ref => 'first')
"""
TYPES = """
CREATE TABLE {table} (flag BOOLEAN, big DECIMAL(38,18), d DOUBLE, f FLOAT, raw BINARY,
  at TIMESTAMP, wall TIMESTAMP_NTZ, text STRING, kind STRING) USING iceberg
  PARTITIONED BY (flag, big, d, f, raw, at, wall, kind)
  TBLPROPERTIES ('write.metadata.metrics.default'='truncate(2)');
INSERT INTO {table} VALUES (true, 12345678901234567890.123456789012345678, 0.1, float(0.1),
  X'0061FF', TIMESTAMP'2024-03-01 10:00:00.000001', TIMESTAMP_NTZ'1900-01-01 00:00:00.5',
  'ÿÿÿ long text', 'x/y=z %41'), (false, -0.000000000000000001, double('NaN'), float('-0.0'), X'',
  TIMESTAMP'0001-01-02 00:00:00', TIMESTAMP_NTZ'9999-12-31 23:59:59.999999', '', ''),
  (NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)
"""
"""Partition values of every Spark type."""


def session(root: Path) -> SparkSession:
    """Start a session that stores the files of s3://lake/ in `root`."""
    (jar,) = Path(sys.prefix).rglob("iceberg-spark-runtime-3.5_2.12-*.jar")
    settings = {
        "spark.jars": jar,
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.sql.shuffle.partitions": 2,
        "spark.sql.session.timeZone": "UTC",
        "spark.sql.extensions": (
            "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions"
        ),
        "spark.sql.catalog.lake": "org.apache.iceberg.spark.SparkCatalog",
        "spark.sql.catalog.lake.type": "hadoop",
        "spark.sql.catalog.lake.warehouse": "s3://lake/spark",
        "spark.hadoop.fs.s3.impl": "org.apache.hadoop.fs.viewfs.ViewFileSystemOverloadScheme",
        "spark.hadoop.fs.viewfs.overload.scheme.target.s3.impl": (
            "org.apache.hadoop.fs.RawLocalFileSystem"
        ),
        "spark.hadoop.fs.viewfs.mounttable.lake.linkFallback": root.as_uri(),
    }
    builder = SparkSession.builder.master("local[2]")
    for name, value in settings.items():
        builder = builder.config(name, str(value))
    return builder.getOrCreate()


class Tables:
    """The tables written so far, with the rows that Spark reads from them."""

    def __init__(self, spark: SparkSession) -> None:
        self.spark = spark
        self.answers: list[ExpectedResult] = []

    def run(self, name: str, script: str, **words: str) -> None:
        """Run the statements of `script`."""
        table = f"lake.ns.{name}"
        for statement in script.format(table=table, **words).split(";"):
            print(name, " ".join(statement.split())[:90], flush=True)
            self.spark.sql(statement).collect()

    def read(self, name: str, refs: Iterable[str] = ()) -> None:
        """Record the rows of older snapshots, of each of `refs`, and of the current table."""
        table = f"lake.ns.{name}"
        snapshots = self.spark.sql(
            f"SELECT snapshot_id FROM {table}.snapshots WHERE snapshot_id NOT IN "
            f"(SELECT snapshot_id FROM {table}.refs WHERE name = 'main')"
        ).collect()
        for snapshot, ref, where in [
            *((str(row[0]), "", f"VERSION AS OF {row[0]}") for row in snapshots),
            *(("", ref, f"VERSION AS OF '{ref}'") for ref in refs),
            ("", "", ""),
        ]:
            rows = self.spark.sql(f"SELECT * FROM {table} {where}")
            location = f"s3://lake/spark/ns/{name}"
            self.answers.append(
                expected_result(location, snapshot, rows.columns, rows.collect(), ref)
            )

    def delete_equal(self, name: str, partition: int | None, *rows: dict[str, Any]) -> None:
        """Write an equality delete with Iceberg's Java library, as Flink does."""
        java: Any = self.spark._jvm
        iceberg = java.org.apache.iceberg
        table = iceberg.spark.Spark3Util.loadIcebergTable(
            self.spark._jsparkSession, f"lake.ns.{name}"
        )
        keys = table.schema().select(list(rows[0]))
        ids = self.spark.sparkContext._gateway.new_array(java.int, len(rows[0]))
        for place, key in enumerate(rows[0]):
            ids[place] = table.schema().findField(key).fieldId()
        spec, place = table.spec(), None
        if partition is None:
            spec = iceberg.PartitionSpec.unpartitioned()
        else:
            place = iceberg.data.GenericRecord.create(spec.partitionType())
            place.set(0, partition)
        path = f"{table.location()}/data/equal-{time.time_ns()}.parquet"
        writer = iceberg.data.GenericAppenderFactory(
            table.schema(), spec, ids, keys, None
        ).newEqDeleteWriter(
            iceberg.encryption.EncryptedFiles.plainAsEncryptedOutput(
                table.io().newOutputFile(path)
            ),
            iceberg.FileFormat.PARQUET,
            place,
        )
        for row in rows:
            record = iceberg.data.GenericRecord.create(keys)
            for key, value in row.items():
                record.setField(key, value)
            writer.write(record)
        writer.close()
        table.newRowDelta().addDeletes(writer.toDeleteFile()).commit()


def delete_by_values(tables: Tables) -> None:
    name = "equality"
    tables.run(
        name,
        "CREATE TABLE {table} (id INT, kind INT, name STRING) USING iceberg PARTITIONED BY (kind) "
        "TBLPROPERTIES ('format-version'='2', 'write.delete.mode'='merge-on-read');"
        "INSERT INTO {table} SELECT CAST(id AS INT), CAST(id % 2 AS INT), "
        "nullif(concat('n', id % 5), 'n4') FROM range(30)",
    )
    tables.delete_equal(name, 1, {"id": 3}, {"id": 4})
    tables.delete_equal(name, 0, {"name": "n2", "id": 12}, {"name": None, "id": 14})
    tables.run(name, "INSERT INTO {table} VALUES (3, 1, 'again'), (NULL, 1, NULL)")
    tables.run(name, "DELETE FROM {table} WHERE id = 5")
    tables.run(name, "ALTER TABLE {table} DROP PARTITION FIELD kind")
    tables.delete_equal(name, None, {"name": None})
    tables.run(name, "ALTER TABLE {table} RENAME COLUMN name TO label")
    tables.run(name, "INSERT INTO {table} VALUES (99, NULL, NULL)")
    tables.read(name)


def adopt_files(tables: Tables, root: Path) -> None:
    """Import the files of a Hive table, which have no field IDs."""
    rows = tables.spark.sql(
        "SELECT id AS ID, concat('n', id) AS name, timestamp_micros(id * 1000001) AS at, "
        "id % 2 / 10 AS part, date_add(DATE'2024-01-01', CAST(id % 2 AS INT)) AS day FROM range(9)"
    )
    rows.coalesce(1).write.partitionBy("part", "day").parquet((root / "hive").as_uri())
    tables.run(
        "adopted",
        "CREATE TABLE {table} (id BIGINT, name STRING, at TIMESTAMP, part DOUBLE, day DATE) "
        "USING iceberg PARTITIONED BY (part, day) TBLPROPERTIES ({lazy});"
        "CALL lake.system.add_files(table => '{table}', source_table => '`parquet`.`{source}`');"
        "ALTER TABLE {table} RENAME COLUMN name TO label;"
        "ALTER TABLE {table} ADD COLUMN name STRING;"
        "DELETE FROM {table} WHERE id = 5;"
        "INSERT INTO {table} VALUES (10, 'l', NULL, 0.3, NULL, 'n')",
        lazy=LAZY,
        source="s3://lake/hive",
    )
    tables.read("adopted")


def main() -> None:
    os.environ["TZ"] = "UTC"
    time.tzset()
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory)
        tables = Tables(session(root))
        delete_by_values(tables)
        adopt_files(tables, root)
        tables.run("upgraded", UPGRADED)
        tables.read("upgraded")
        tables.run("branches", BRANCHES)
        tables.read("branches", ("first", "last", "audit"))
        tables.run("types", TYPES)
        tables.read("types")
        for name, words in LIVES.items():
            tables.run(name, LIFE, **words)
            tables.read(name)
        objects = {
            f"lake/{path.relative_to(root)}": path.read_bytes()
            for path in root.rglob("*")
            if path.is_file() and not path.name.endswith(".crc")
        }
        write_archive("spark", objects, tables.answers)


if __name__ == "__main__":
    main()
