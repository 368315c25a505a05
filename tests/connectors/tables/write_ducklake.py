"""Write ducklake.tar.xz: catalogs from DuckDB's `ducklake` extension, and the rows that it reads.

The extension is built for one version of DuckDB, so install both in a separate directory:

    pip install --no-deps --target /tmp/writer duckdb==1.5.5 duckdb-extension-ducklake==1.5.5 \
        duckdb-extension-sqlite-scanner==1.5.5 duckdb-extension-postgres-scanner==1.5.5
    PYTHONPATH=/tmp/writer:tests/support python tests/connectors/tables/write_ducklake.py

DuckDB verifies the signatures of the extensions when it loads them.
"""

from __future__ import annotations

import contextlib
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import duckdb
from archived_tables import ExpectedResult, expected_result, write_archive
from postgres_server import PostgresServer

KINDS = r"""
SELECT true AS b, (-128)::TINYINT AS i8, 7::SMALLINT AS i16, 7 AS i32,
    9223372036854775807 AS i64, 255::UTINYINT AS u8, 4294967295::UINTEGER AS u32,
    18446744073709551615::UBIGINT AS u64, 0.1::FLOAT AS f, 0.1::DOUBLE + 0.2::DOUBLE AS d,
    '-inf'::DOUBLE AS inf, 'nan'::DOUBLE AS nan, 1.50::DECIMAL(4,2) AS small,
    12345678901234567890123456.789::DECIMAL(38,3) AS wide, DATE '2024-02-29' AS day,
    TIME '01:02:03.456789' AS t, TIMESTAMP '2024-02-29 01:02:03.456789' AS ts,
    TIMESTAMP_S '2024-02-29 01:02:03' AS ts_s, TIMESTAMP_MS '2024-02-29 01:02:03.456' AS ts_ms,
    TIMESTAMP_NS '2024-02-29 01:02:03.456789123' AS ts_ns,
    TIMESTAMPTZ '2024-02-29 01:02:03+05:30' AS tz, 'it''s \ 007 é😀' AS "Some Text",
    '007' AS digits, '' AS empty, '\x00\xFF\x5Ca'::BLOB AS bytes, '{"a": 1}'::JSON AS j,
    '00112233-4455-6677-8899-aabbccddeeff'::UUID AS u, ['a, b', NULL, 'NULL', '', ' ''x'] AS l,
    {'n': 1, 'in ner': {'s': 'x, y'}} AS st, MAP {'k=1': [1, 2]} AS m
"""
STATEMENTS = f"""
CREATE TABLE orders AS SELECT range::INT AS id, 'n' || range AS name FROM range(100);
INSERT INTO orders SELECT range, 'n' || range FROM range(100, 140);
CREATE TABLE kinds AS {KINDS} LIMIT 0;
INSERT INTO kinds {KINDS};
INSERT INTO kinds (b) VALUES (NULL);
INSERT INTO kinds {KINDS} FROM range(11);
INSERT INTO orders VALUES (200, 'inlined'), (201, NULL), (202, 'third');
DELETE FROM orders WHERE id IN (3, 201);
DELETE FROM orders WHERE id BETWEEN 10 AND 29;
DELETE FROM orders WHERE id BETWEEN 40 AND 59;
UPDATE orders SET name = 'updated' WHERE id IN (5, 105, 200);

CREATE TABLE evolved (id INT, old VARCHAR, gone INT, st STRUCT(a INT, b INT), f FLOAT);
INSERT INTO evolved SELECT range, 'file', 1, {{'a': 1, 'b': 2}}, 0.1 FROM range(12);
INSERT INTO evolved VALUES (20, 'inlined', 2, {{'a': 3, 'b': 4}}, 0.1);
ALTER TABLE evolved RENAME old TO new;
ALTER TABLE evolved DROP gone;
INSERT INTO evolved VALUES (21, 'renamed', NULL, NULL);
ALTER TABLE evolved ADD gone INT DEFAULT 42;
ALTER TABLE evolved ADD old VARCHAR;
ALTER TABLE evolved ALTER id TYPE BIGINT;
ALTER TABLE evolved ALTER f TYPE DOUBLE;
ALTER TABLE evolved DROP st.a;
ALTER TABLE evolved ADD st.a VARCHAR;
ALTER TABLE evolved ALTER gone SET DEFAULT 43;
INSERT INTO evolved (id, old) VALUES (5000000000, 'again');

CREATE TABLE compacted (id INT);
INSERT INTO compacted FROM range(20);
INSERT INTO compacted FROM range(20, 40);
INSERT INTO compacted FROM range(40, 60);
CALL ducklake_merge_adjacent_files('lake', 'compacted');
INSERT INTO compacted VALUES (100), (101);
INSERT INTO compacted VALUES (102);
DELETE FROM compacted WHERE id IN (1, 100);
DELETE FROM compacted WHERE id IN (21, 102);
CALL ducklake_flush_inlined_data('lake', table_name => 'compacted');
DELETE FROM compacted WHERE id BETWEEN 30 AND 55;
CALL ducklake_rewrite_data_files('lake', 'compacted', delete_threshold => 0.1);
CALL ducklake_cleanup_old_files('lake', cleanup_all => true);

CREATE SCHEMA sales;
CREATE TABLE sales.days (day DATE, n INT);
ALTER TABLE sales.days SET PARTITIONED BY (day);
INSERT INTO sales.days SELECT DATE '2024-01-01' + (range % 2)::INT, range FROM range(30);
INSERT INTO sales.days SELECT NULL, range FROM range(11);

CREATE TABLE imported (id INT, name VARCHAR, year INT);
COPY (SELECT 'x' AS NAME, 1 AS id, 2024 AS year) TO 'data/main/imported'
    (FORMAT parquet, PARTITION_BY year);
CALL ducklake_add_data_files('lake', 'imported', 'data/main/imported/year=2024/data_0.parquet');
ALTER TABLE imported RENAME name TO label;

CREATE TABLE odd AS SELECT 1 AS id, INTERVAL 1 DAY AS span, 1::HUGEINT AS huge
"""
TABLES = ("orders", "kinds", "evolved", "compacted", "sales.days", "imported")


def write(kind: str, catalog: str) -> Iterator[ExpectedResult]:
    """Write the tables, and yield their rows at each snapshot in which the rows changed."""
    Path(kind).mkdir()
    with contextlib.chdir(kind), duckdb.connect(config={"threads": 1}) as engine:
        for extension in Path(duckdb.__file__).parent.parent.rglob("*.duckdb_extension"):
            engine.execute(f"LOAD '{extension}'")
        engine.execute(f"ATTACH 'ducklake:{catalog}' AS lake (DATA_PATH 'data/'); USE lake")
        engine.execute("SET TimeZone = 'UTC'")
        for statement in STATEMENTS.split(";\n"):
            engine.execute(statement).fetchall()
        snapshots = engine.sql("SELECT snapshot_id FROM lake.snapshots() ORDER BY 1").fetchall()
        for table in TABLES:
            previous = None
            for (snapshot,) in snapshots:
                with contextlib.suppress(duckdb.CatalogException, duckdb.BinderException):
                    read = engine.sql(f"FROM {table} AT (VERSION => {snapshot})").to_arrow_table()
                    rows = [row.values() for row in read.to_pylist()]
                    result = expected_result(f"{kind}/{table}", snapshot, read.column_names, rows)
                    if (result.columns, result.rows) != previous:
                        yield result
                    previous = result.columns, result.rows


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        contextlib.chdir(directory),
        contextlib.closing(PostgresServer()) as server,
    ):
        login = f"host=127.0.0.1 port={server.process.port} user=accel dbname=postgres"
        results = [
            *write("duckdb", "lake.ducklake"),
            *write("sqlite", "sqlite:lake.ducklake"),
            *write("postgresql", f"postgres:{login}"),
        ]
        subprocess.run(["pg_dump", "--no-owner", "--file=postgresql/lake.sql", login], check=True)
        files = {str(path): path.read_bytes() for path in Path().rglob("*") if path.is_file()}
        write_archive("ducklake", files, results)


if __name__ == "__main__":
    main()
