"""Writes duckdb.tar.xz, which contains tables from DuckDB's Iceberg extension.

Run it with `with_store.py` in a separate environment: `pip install duckdb==1.5.5
duckdb-extension-iceberg==1.5.5 duckdb-extension-avro==1.5.5 duckdb-extension-httpfs==1.5.5 pyarrow
pandas`.
"""

from __future__ import annotations

import importlib
import os
from pathlib import Path

import duckdb
from archived_tables import ExpectedResult, expected_result, write_archive

LIFE = """
CREATE TABLE {table} (id INTEGER, day DATE, city VARCHAR, fare DECIMAL(9,2), km FLOAT,
  seen TIMESTAMPTZ, note VARCHAR) {partitions}
  WITH ('format-version'='{version}', 'location'='{location}');
INSERT INTO {table} SELECT id, DATE '2024-02-28' + (id % 3)::INT,
  CASE WHEN id % 7 > 0 THEN 'c/ ' || (id % 2) END, id * 1.25, id / 8,
  make_timestamptz(1709164799999999 + id * 3600000001), 'n' || id FROM range(60) AS r(id);
DELETE FROM {table} WHERE id % 10 = 4;
UPDATE {table} SET km = -1, note = NULL WHERE id % 10 = 7;
MERGE INTO {table} AS t USING (SELECT id::INT AS id FROM range(55, 65) AS r(id)) AS s
  ON t.id = s.id WHEN MATCHED THEN UPDATE SET fare = 0
  WHEN NOT MATCHED THEN INSERT (id, city, fare, note) VALUES (s.id, 'new', 1, 'merged');
ALTER TABLE {table} ALTER COLUMN id TYPE BIGINT;
ALTER TABLE {table} ALTER COLUMN km TYPE DOUBLE;
ALTER TABLE {table} ALTER COLUMN fare TYPE DECIMAL(18,2);
ALTER TABLE {table} RENAME COLUMN note TO remark;
ALTER TABLE {table} ADD COLUMN note INTEGER;
INSERT INTO {table} BY NAME SELECT 9000000000 AS id, 1 AS note, DATE '2024-03-01' AS day,
  'c/ 1' AS city, 1234567890123456.78 AS fare, 0.1 AS km, 'wide' AS remark;
ALTER TABLE {table} DROP COLUMN remark;
ALTER TABLE {table} ADD COLUMN remark VARCHAR{default};
ALTER TABLE {table} SET PARTITIONED BY ({change});
INSERT INTO {table} BY NAME SELECT 70 AS id, 2 AS note, '' AS city, '-inf'::DOUBLE AS km,
  TIMESTAMPTZ '1969-12-31 23:59:59.5+00' AS seen UNION ALL BY NAME SELECT 71 AS id,
  'nan'::DOUBLE AS km, DATE '1969-12-31' AS day;
DELETE FROM {table} WHERE id IN (5, 70)
"""
LIVES = {
    "parts": {
        "version": "2",
        "partitions": "PARTITIONED BY (city)",
        "default": "",
        "change": "truncate(2, city), hour(seen)",
    },
    "v3": {
        "version": "3",
        "partitions": "PARTITIONED BY (day)",
        "default": " DEFAULT 'none'",
        "change": "year(day)",
    },
}
TYPES = """
CREATE TABLE {table} (flag BOOLEAN, big DECIMAL(38,18), d DOUBLE, f FLOAT, raw BLOB, u UUID,
  t TIME, wall TIMESTAMP, ns TIMESTAMP_NS, text VARCHAR)
  PARTITIONED BY (flag, big, d, f, u, t, wall, text)
  WITH ('format-version'='3', 'location'='{location}');
INSERT INTO {table} VALUES
  (true, 12345678901234567890.123456789012345678, 0.1, 0.1, '\\x00aZ\\xFF',
  '00112233-4455-6677-8899-aabbccddeeff', '23:59:59.999999', '1900-01-01 00:00:00.5',
  '2024-03-01 10:00:00.123456789', 'x/y=z %41'),
  (false, -0.000000000000000001, 'nan', -0.0, '', 'ff112233-4455-6677-8899-aabbccddeeff',
  '00:00:00', '9999-12-31 23:59:59.999999', '1969-12-31 23:59:59.999999999', ''),
  (NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)
"""


def connection() -> duckdb.DuckDBPyConnection:
    engine = duckdb.connect(config={"allow_unsigned_extensions": "true"})
    for name in ("avro", "httpfs", "iceberg"):
        package = importlib.import_module(f"duckdb_extension_{name}").__file__
        (file,) = Path(package).parent.rglob("*.duckdb_extension")
        engine.execute(f"LOAD '{file}'")
    key, secret = os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
    engine.execute(
        f"CREATE SECRET (TYPE s3, KEY_ID '{key}', SECRET '{secret}', URL_STYLE 'path', "
        f"ENDPOINT '{os.environ['AWS_ENDPOINT_URL'].removeprefix('http://')}', USE_SSL false)"
    )
    engine.execute(
        f"ATTACH 'warehouse' AS lake (TYPE iceberg, ENDPOINT '{os.environ['ICEBERG_CATALOG_URI']}',"
        " AUTHORIZATION_TYPE 'none', disable_multi_table_commit true)"
    )
    engine.execute("CREATE SCHEMA lake.ns")
    engine.execute("SET TimeZone = 'UTC'")
    return engine


def write(
    engine: duckdb.DuckDBPyConnection, name: str, script: str, **words: str
) -> list[ExpectedResult]:
    """Write the table `name`, and return what DuckDB reads from its snapshots."""
    table, location = f"lake.ns.{name}", f"s3://lake/duckdb/{name}"
    for statement in script.format(table=table, location=location, **words).split(";"):
        print(name, " ".join(statement.split())[:90], flush=True)
        engine.execute(statement)
    files = engine.execute(f"FROM glob('{location}/metadata/*.metadata.json')").fetchall()
    newest = max((file for (file,) in files), key=lambda file: (len(file), file))
    snapshots = engine.execute(
        f"SELECT snapshot_id FROM iceberg_snapshots({table}) ORDER BY sequence_number"
    ).fetchall()
    answers = []
    for snapshot, where in [
        *((str(row[0]), f"AT (VERSION => {row[0]})") for row in snapshots[:-1]),
        ("", ""),
    ]:
        read = engine.sql(f"FROM {table} {where}").to_arrow_table()
        rows = zip(*(column.to_pylist() for column in read.columns), strict=True)
        answers.append(expected_result(newest, snapshot, read.column_names, rows))
    return answers


def main() -> None:
    engine = connection()
    answers = write(engine, "types", TYPES)
    for name, words in LIVES.items():
        answers += write(engine, name, LIFE, **words)
    found = engine.execute("SELECT filename, content FROM read_blob('s3://lake/duckdb/**')")
    write_archive(
        "duckdb", {path.removeprefix("s3://"): data for path, data in found.fetchall()}, answers
    )


if __name__ == "__main__":
    main()
