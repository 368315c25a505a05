"""Writes trino.tar.xz, which contains four versions of an Iceberg table from Trino 434.

It needs `pip install trino pyarrow`, and a Trino server on TRINO_PORT. Its catalog `ice` must have
a schema `s` in the bucket `lake` of the object store at AWS_ENDPOINT_URL.
"""

from __future__ import annotations

import os
from typing import Any

import trino
from archived_tables import expected_result, write_archive
from pyarrow import fs

SMALL_ROW_GROUPS = ("block_size = '8kB'", "page_size = '8kB'", "batch_size = 200")
# One row group of `km` has a NaN, and one of `rate`. The table is read at each empty line.
LIFE = """
CREATE TABLE kept WITH (partitioning = ARRAY['month(seen)']) AS SELECT CAST(x AS int) AS id,
  if(x = 889, nan(), x * 1e0) AS km, CAST(if(x = 1, nan(), x * 1e0) AS real) AS rate,
  CAST(x / 4.0 AS decimal(9, 2)) AS fare, if(x % 7 > 0, format('c/ %d', x % 2)) AS city,
  TIMESTAMP '2024-02-29 23:59:59.999999 UTC' + x / 890 * INTERVAL '-40' DAY AS seen
  FROM unnest(sequence(1, 900)) t(x)

DELETE FROM kept WHERE id % 10 = 4;
MERGE INTO kept USING (VALUES 7, 8, 1000) s(n) ON id = n WHEN MATCHED AND n = 7 THEN DELETE
  WHEN MATCHED THEN UPDATE SET km = -infinity() WHEN NOT MATCHED THEN INSERT (id) VALUES (n)

ALTER TABLE kept RENAME COLUMN city TO town;
ALTER TABLE kept ALTER COLUMN id SET DATA TYPE bigint;
ALTER TABLE kept SET PROPERTIES partitioning = ARRAY['town']

ALTER TABLE kept EXECUTE optimize
"""


def main() -> None:
    cursor = trino.dbapi.connect(
        host="127.0.0.1", port=os.environ["TRINO_PORT"], user="writer", catalog="ice", schema="s"
    ).cursor()
    store = fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"])

    def query(sql: str) -> list[Any]:
        return list(cursor.execute(sql).fetchall())

    def files() -> list[str]:
        [[path]] = query('SELECT "$path" FROM kept LIMIT 1')
        table = fs.FileSelector(path.removeprefix("s3://").partition("/data/")[0], recursive=True)
        return [one.path for one in store.get_file_info(table) if one.is_file]

    query("DROP TABLE IF EXISTS kept")
    for setting in SMALL_ROW_GROUPS:
        query(f"SET SESSION ice.parquet_writer_{setting}")
    answers = []
    for step in LIFE.split("\n\n"):
        for statement in step.split(";"):
            query(statement)
        newest = max(path for path in files() if path.endswith(".metadata.json"))
        rows = query("SELECT * FROM kept")
        answers.append(
            expected_result(f"s3://{newest}", "", [c.name for c in cursor.description], rows)
        )
    write_archive(
        "trino", {path: store.open_input_stream(path).read() for path in files()}, answers
    )


if __name__ == "__main__":
    main()
