"""A value of every type that a result can have, and a result that fails after its first chunk."""

from __future__ import annotations

import json
import subprocess
from typing import Any, Final, NamedTuple

import duckdb
import pyarrow as pa
from gateway_world import World

from accel_dask.errors import InvalidQuery
from accel_dask.executor.engine.batches import SentSchemas, plain_batch


class Sample(NamedTuple):
    """An SQL expression, and its value in a JSON result."""

    sql: str
    value: Any

    @property
    def text(self) -> str:
        """The value in a CSV result."""
        if isinstance(self.value, str):
            return self.value
        return json.dumps(self.value, separators=(",", ":"), ensure_ascii=False)


SAMPLES: Final = {
    "boolean": Sample("true", True),
    "tinyint": Sample("(-128)::TINYINT", -128),
    "smallint": Sample("(-32768)::SMALLINT", -32768),
    "integer": Sample("2147483647", 2147483647),
    "utinyint": Sample("255::UTINYINT", 255),
    "usmallint": Sample("65535::USMALLINT", 65535),
    "uinteger": Sample("4294967295::UINTEGER", 4294967295),
    "safe": Sample("-9007199254740991", -(2**53) + 1),
    "unsafe": Sample("9007199254740992", "9007199254740992"),
    "bigint": Sample("(-9223372036854775807)::BIGINT", "-9223372036854775807"),
    "ubigint": Sample("18446744073709551615::UBIGINT", "18446744073709551615"),
    "hugeint": Sample("7::HUGEINT", 7),
    "float": Sample("0.1::FLOAT", 0.1),
    "double": Sample("0.1::DOUBLE + 0.2::DOUBLE", 0.30000000000000004),
    "nan": Sample("'nan'::DOUBLE", "NaN"),
    "infinity": Sample("'-inf'::FLOAT", "-Infinity"),
    "decimal": Sample("(-1.2)::DECIMAL(4, 2)", "-1.20"),
    "tiny": Sample("'-0.0000000001'::DECIMAL(18, 12)", "-0.000000000100"),
    "wide": Sample(f"'{'9' * 28}.{'1' * 10}'::DECIMAL(38, 10)", f"{'9' * 28}.{'1' * 10}"),
    "varchar": Sample("""'a,"é"\\' || chr(10) || chr(1) || '🙂'""", 'a,"é"\\\n\x01🙂'),
    "empty": Sample("''", ""),
    "enum": Sample("'b'::ENUM('a', 'b')", "b"),
    "uuid": Sample(f"'{'0' * 31}f'::UUID", "00000000-0000-0000-0000-00000000000f"),
    "json": Sample("'[1]'::JSON", "[1]"),
    "blob": Sample(r"'\x00\xFF\x10'::BLOB", "AP8Q"),
    "date": Sample("DATE '1969-12-31'", "1969-12-31"),
    "bc": Sample("'0044-03-15 (BC)'::DATE", "-000043-03-15"),
    "far": Sample("'40000-02-29 01:00:00'::TIMESTAMP", "+040000-02-29T01:00:00"),
    "last_day": Sample("'infinity'::DATE", "Infinity"),
    "first_instant": Sample("'-infinity'::TIMESTAMPTZ", "-Infinity"),
    "last_nanosecond": Sample("'infinity'::TIMESTAMP_NS", "Infinity"),
    "time": Sample("TIME '01:02:10.5'", "01:02:10.5"),
    "midnight": Sample("TIME '00:00:00'", "00:00:00"),
    "timestamp": Sample("TIMESTAMP '1969-12-31 23:59:59.999999'", "1969-12-31T23:59:59.999999"),
    "seconds": Sample("'2026-01-31 10:20:30'::TIMESTAMP_S", "2026-01-31T10:20:30"),
    "millis": Sample("'2026-01-31 10:20:30.12'::TIMESTAMP_MS", "2026-01-31T10:20:30.12"),
    "nanos": Sample(
        "'2026-01-31 10:20:30.123456789'::TIMESTAMP_NS", "2026-01-31T10:20:30.123456789"
    ),
    "zoned": Sample("'2026-01-31 12:00:00+02'::TIMESTAMPTZ", "2026-01-31T10:00:00Z"),
    "interval": Sample("'14 months 2 days -0.5 seconds'::INTERVAL", "P14M2DT-0.5S"),
    "nothing": Sample("NULL", None),
    "list": Sample("[[1, NULL], [], NULL, [2]]", [[1, None], [], None, [2]]),
    "array": Sample("[1, 2]::INTEGER[2]", [1, 2]),
    "struct": Sample(
        "{'a b': 9007199254740993, 'c': [DATE '2026-01-31'], 'd': {'e': 1.5}}",
        {"a b": "9007199254740993", "c": ["2026-01-31"], "d": {"e": "1.5"}},
    ),
    "map": Sample("map([1, 2], ['a', NULL])", {"1": "a", "2": None}),
    "intervals": Sample("[INTERVAL 1 DAY]", ["P0M1DT0S"]),
}
SAMPLES_SQL: Final = (
    "SELECT * EXCLUDE (n) FROM (SELECT 1 AS n, "
    + ", ".join(f'{sample.sql} AS "{name}"' for name, sample in SAMPLES.items())
    + f" UNION ALL SELECT 2{', NULL' * len(SAMPLES)}) ORDER BY n"
)
"""A query whose first row has the samples, and whose second row has NULLs."""
SAMPLE_ROWS: Final = [[sample.value for sample in SAMPLES.values()], [None] * len(SAMPLES)]
LONG_SQL: Final = "SELECT i, md5(i::VARCHAR) AS digest FROM range(150000) t(i)"
"""A query whose result exceeds one chunk, and one row group of Parquet."""


def batch_of(sql: str) -> pa.RecordBatch:
    """Return DuckDB's result of `sql`, with the types that an executor sends."""
    with duckdb.connect() as database:
        relation = database.sql(sql)
        wide = tuple(at for at, kind in enumerate(relation.types) if str(kind) == "HUGEINT")
        (batch,) = relation.to_arrow_table().combine_chunks().to_batches()
    return plain_batch(batch, SentSchemas().of(batch.schema, wide).schema)


def fail_midway(world: World) -> None:
    """Make `LONG_SQL` fail shortly before its last batch."""

    def between(index: int) -> None:
        if index == 140:
            raise InvalidQuery("The test makes this query fail.")

    for executor in world.executors:
        executor.between = between


def curl(world: World, sql: str, accept: str, *options: str) -> subprocess.CompletedProcess[bytes]:
    """Run a query with curl as the user `acme`."""
    command = [
        "curl", "-sS", "--noproxy", "*", "-H", "Authorization: Bearer secret-of-acme",
        "-H", f"Accept: {accept}", "-H", "Content-Type: application/json",
        "-d", json.dumps({"sql": sql}), *options, f"{world.url}/v1/query",
    ]  # fmt: skip
    return subprocess.run(command, capture_output=True, check=False, timeout=120)
