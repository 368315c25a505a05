"""Writes clickhouse.tar.xz, which contains ClickHouse's Iceberg tables. They need no catalog.

Run it with `with_store.py` in a separate environment: `pip install chdb==4.5.1 pyarrow pandas`.
"""

from __future__ import annotations

import io
import os
from typing import Any

import pyarrow as pa
from archived_tables import ExpectedResult, expected_result, write_archive
from chdb.session import Session

SETTINGS = """
SET allow_insert_into_iceberg = 1, write_full_path_in_iceberg_metadata = 1,
  output_format_arrow_string_as_string = 1,
  session_timezone = 'UTC'
"""
LIFE = """
CREATE TABLE {table} (id Int32, day Nullable(Date32), city Nullable(String),
  fare Nullable(Decimal(9, 2)), km Nullable(Float32), at Nullable(DateTime64(6)),
  note Nullable(String)) ENGINE = IcebergS3({place}, 'Parquet') {partitions}
  SETTINGS iceberg_format_version = {version};
INSERT INTO {table} SELECT number, toDate32('2024-02-28') + number % 3,
  if(number % 7 = 0, NULL, concat('c/ ', toString(number % 2))), number * 1.25, number / 8,
  fromUnixTimestamp64Micro(1709164799999999 + number * 3600000001), concat('n', toString(number))
  FROM numbers(60);
ALTER TABLE {table} DELETE WHERE id % 10 = 4;
ALTER TABLE {table} UPDATE km = -1, note = NULL WHERE id % 10 = 7;
ALTER TABLE {table} MODIFY COLUMN id Int64;
ALTER TABLE {table} MODIFY COLUMN km Nullable(Float64);
ALTER TABLE {table} RENAME COLUMN note TO remark;
ALTER TABLE {table} ADD COLUMN note Nullable(Int32);
INSERT INTO {table} (id, note, day, city, fare, km, remark) VALUES
  (9000000000, 1, '2024-03-01', 'c/ 1', 1234567.78, 0.1, 'wide');
ALTER TABLE {table} DROP COLUMN remark;
ALTER TABLE {table} ADD COLUMN remark Nullable(String);
INSERT INTO {table} (id, note, day, city, km, at) VALUES
  (70, 2, NULL, '', '-inf', '1969-12-31 23:59:59.5'), (71, NULL, '1969-12-31', NULL, 'nan', NULL);
ALTER TABLE {table} DELETE WHERE id IN (5, 70)
"""
LIVES = {
    "parts": {"version": "2", "partitions": "PARTITION BY city"},
    "buckets": {"version": "2", "partitions": "PARTITION BY icebergBucket(2, id)"},
}


def read(session: Session, sql: str) -> pa.Table:
    with pa.ipc.open_file(io.BytesIO(session.query(sql, "Arrow").bytes())) as answered:
        return answered.read_all()


def write(session: Session, name: str, words: dict[str, str]) -> list[ExpectedResult]:
    """Write the table `name`, and return what ClickHouse reads from its snapshots."""
    address = f"{os.environ['AWS_ENDPOINT_URL']}/lake/clickhouse/{name}/"
    keys = f"'{os.environ['AWS_ACCESS_KEY_ID']}', '{os.environ['AWS_SECRET_ACCESS_KEY']}'"
    for statement in LIFE.format(table=name, place=f"'{address}', {keys}", **words).split(";"):
        print(name, " ".join(statement.split())[:90], flush=True)
        session.query(statement)
    history = read(
        session,
        f"SELECT snapshot_id FROM system.iceberg_history WHERE table = '{name}' "
        "ORDER BY made_current_at",
    )
    answers = []
    snapshots: list[Any] = [*history["snapshot_id"].to_pylist()[:-1], ""]
    for snapshot in snapshots:
        where = f"SETTINGS iceberg_snapshot_id = {snapshot}" if snapshot else ""
        found = read(session, f"SELECT * FROM {name} {where}")
        rows = zip(*(column.to_pylist() for column in found.columns), strict=True)
        location = f"s3://lake/clickhouse/{name}"
        answers.append(expected_result(location, snapshot, found.column_names, rows))
    return answers


def main() -> None:
    session = Session()
    session.query(SETTINGS)
    answers = []
    for name, words in LIVES.items():
        answers += write(session, name, words)
    objects = read(
        session,
        f"SELECT _path, raw_blob FROM s3('{os.environ['AWS_ENDPOINT_URL']}/lake/clickhouse/**', "
        f"'{os.environ['AWS_ACCESS_KEY_ID']}', '{os.environ['AWS_SECRET_ACCESS_KEY']}', 'RawBLOB') "
        "SETTINGS output_format_arrow_string_as_string = 0",
    )
    paths = (path.decode() for path in objects["_path"].to_pylist())
    write_archive(
        "clickhouse", dict(zip(paths, objects["raw_blob"].to_pylist(), strict=True)), answers
    )


if __name__ == "__main__":
    main()
