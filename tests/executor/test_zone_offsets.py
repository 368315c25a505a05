"""An expanded time zone hint has the same value as DuckDB's own conversion."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import duckdb
import pytest
from executor_builders import make_shard, make_spec, make_ticket

from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.engine.zone_offsets import ZoneOffsets
from accel_dask.model.serving.zone_hints import hinted_conversion

FIRST, LAST = 14_600, 15_400
"""The days from December 2009 to March 2012, in which Samoa skipped a day."""
TIMES = f"""
SELECT make_timestamptz(half_hour * 1_800_000_000 - before) AS t
FROM range({(FIRST - 5) * 48}, {(LAST + 5) * 48}) a(half_hour), range(2) b(before)
UNION ALL VALUES (NULL), ('infinity'::TIMESTAMPTZ), ('-infinity'), ('1500-01-01 00:00:00+00')
"""


@pytest.fixture(scope="module")
def database() -> Iterator[duckdb.DuckDBPyConnection]:
    with duckdb.connect() as connection:
        connection.execute(
            f"CREATE TABLE times AS SELECT t, timezone('UTC', t) AS naive FROM ({TIMES})"
        )
        yield connection


@pytest.mark.parametrize(
    "zone",
    ["UTC", "America/St_Johns", "Australia/Lord_Howe", "Africa/Cairo", "Pacific/Apia", "Etc/GMT+5"],
)
@pytest.mark.parametrize("column", ["t", "naive"])
def test_expansion_equals_conversion(
    database: duckdb.DuckDBPyConnection, zone: str, column: str
) -> None:
    hint = hinted_conversion(zone, f'"times"."{column}"', FIRST, LAST, is_local=column == "naive")
    expanded = ZoneOffsets(database.cursor).expand(hint)
    assert expanded != hint
    differences = f"FROM times WHERE {expanded} IS DISTINCT FROM timezone('{zone}', {column})"
    assert database.sql(f"SELECT count(*) {differences}").fetchall() == [(0,)]


def test_quoted_and_unusable_hints_are_unchanged(database: duckdb.DuckDBPyConnection) -> None:
    hint = hinted_conversion("UTC", '"t"', FIRST, LAST)
    for sql in (
        f"SELECT $${hint}$$",
        f'SELECT 1 AS "{hint}"',
        hinted_conversion("No/Where", '"t"', FIRST, LAST),
        hinted_conversion("UTC", '"t"', 0, 99_999),
    ):
        assert ZoneOffsets(database.cursor).expand(sql) == sql


def test_executor_expands_hints(tmp_path: Path) -> None:
    shard = make_shard(tmp_path)
    hint = hinted_conversion("Asia/Tokyo", '"t"', 0, 9)
    sql = f"SELECT {hint} FROM (SELECT to_timestamp(0) AS t)"
    engine = Engine(make_spec(tmp_path, shard), pytest.fail)
    try:
        (batch,) = engine.run(make_ticket(sql, shard))
    finally:
        engine.close()
    assert str(batch[0][0]) == "1970-01-01 09:00:00"
    assert "epoch_us" in batch.schema.names[0]
