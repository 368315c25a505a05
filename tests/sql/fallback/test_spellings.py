"""Fallback engines get a function's spelling from its row in the function table."""

from __future__ import annotations

import pytest
from olap_world import TENANT, compile_sql

from accel_dask.errors import NotPortable
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.sql.fallback.dialects import DIALECTS
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.fallback.write import EngineTable

DATASET = DatasetId(TENANT, "t")
COLUMNS = (Column(name="d", type="DATE"), Column(name="s", type="VARCHAR"))


def written(sql: str, dialect: str, row_filter: str | None = None) -> str:
    query = compile_sql(sql, {"t": Table(DATASET, COLUMNS, row_filter=row_filter)}).query
    return DIALECTS[dialect]({DATASET: EngineTable(("t",))}).write(query)


def test_dialect_inherits_the_spellings_that_it_lacks() -> None:
    sql = written("SELECT week(d) AS w, dayofyear(d) AS y, len(s) AS n FROM t", "starrocks")
    assert all(name in sql for name in ("weekofyear(", "DAYOFYEAR(", "CHAR_LENGTH("))


def test_row_filter_can_call_a_function() -> None:
    assert "EXTRACT(YEAR" in written("SELECT s FROM t", "postgres", "year(d) = 2020")


@pytest.mark.parametrize("call", ["hour(d)", "year(s)", "extract(length FROM s)"])
def test_other_argument_types_are_not_sent(call: str) -> None:
    with pytest.raises(NotPortable):
        written(f"SELECT {call} AS v FROM t", "postgres")


@pytest.mark.parametrize(
    ("guarded", "plain"),
    [
        ("coalesce(extract(year FROM d), (CASE WHEN isinf(d) THEN 0 END), NULL)", "year(d)"),
        ("CASE WHEN isinf(date_trunc('century', d)) THEN NULL ELSE -year(d) END", "-year(d)"),
        ("CASE WHEN isinf(d) THEN 0 ELSE d - DATE '2020-01-01' END", "d - DATE '2020-01-01'"),
    ],
)
def test_branch_for_infinite_times_is_removed(guarded: str, plain: str) -> None:
    first, second = (written(f"SELECT {one} AS v FROM t", "postgres") for one in (guarded, plain))
    assert first == second


@pytest.mark.parametrize(
    "value",
    [
        "coalesce(month(d), CASE WHEN isinf(d) THEN 0 END)",  # PostgreSQL's month is then NULL.
        "coalesce(year(d), CASE WHEN isinf(d) THEN 0.5 END)",
        "CASE WHEN isinf(d) THEN 0 ELSE year(DATE '2020-01-01') END",
        "CASE WHEN isinf(d) THEN 0 ELSE if(s = '', year(d), 1) END",
        "CASE WHEN isinf(d) OR s = '' THEN 0 ELSE year(d) END",
    ],
)
def test_branch_that_could_affect_the_result_is_not_removed(value: str) -> None:
    with pytest.raises(NotPortable, match="ISINF"):
        written(f"SELECT {value} AS v FROM t", "postgres")
