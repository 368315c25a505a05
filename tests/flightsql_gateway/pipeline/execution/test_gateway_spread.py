"""A gateway with several real executors, none of which has all shards."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from gateway_actions import GatewayActions
from query_results import sent_table
from shipped_defaults import executes_repeats
from spread_site import ROWS, TOKEN
from spread_site import SpreadSite as Site

from accel_dask.errors import (
    AccelError,
    CpuLimit,
    ExecutorUnavailable,
    GatherLimit,
    InvalidQuery,
    NotResident,
    ReadOnly,
    ScanLimit,
    UnknownTable,
    UnsupportedQuery,
)
from accel_dask.model.tenant import MIB, Quota
from accel_dask.query_planner import route

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(120)]


QUOTA = Quota(executor_memory_bytes=192 * MIB, threads=1)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with closing(Site(tmp_path_factory.mktemp("site"), QUOTA)) as site:
        yield site


@pytest.fixture
def own_site(tmp_path: Path) -> Iterator[Site]:
    with closing(Site(tmp_path, QUOTA)) as site:
        yield site


def rows(table: pa.Table) -> list[str]:
    """Round the values, because DuckDB's own integer averages can differ by one ulp."""
    return sorted(
        repr(tuple(float(f"{v:.14g}") if isinstance(v, float) else v for v in row.values()))
        for row in table.to_pylist()
    )


# One query per line.
# ruff: noqa: E501
QUERIES = """
select count(*), sum(id), sum(amount), min(day), max(code), avg(amount), avg(id), sum(big) from sales
select store, count(*) n, sum(amount) s, avg(big) from sales group by store having count(*) > 10 order by s desc, store limit 3
select tag, big, count(*) from sales group by tag, big
select s.label, sum(amount) from sales join stores s using (store) where day < '2024-01-20' group by s.label
select s.label, count(id) from stores s left join sales on s.store = sales.store and id < 100 group by s.label
select * from sales order by id desc limit 20
select id, tag, big from sales where id in (5, 10000, 25000) and store < 7
select count(distinct code), count(distinct tag) from sales
select median(id), quantile_cont(amount, 0.9) from sales where store = 3
select a.id from sales a join sales b on a.id = b.id + 20000 where a.store = 1
with t as (select day, count(*) n from sales group by day) select max(n), min(day) from t
select store, rank() over (order by sum(id)) r from sales group by store
select distinct store, code from sales
select count(*) from sales where amount > (select avg(amount) from sales)
select id from sales where day = '2024-01-03' except select id from sales where store > 2
select sum(amount), code from sales where id > 1000000 group by code
select sum(amount) from sales where id > 1000000
"""


def test_results_match_single_database(site: Site) -> None:
    for sql in QUERIES.strip().splitlines():
        expected = site.plain.sql(sql)
        got = site.ask(sql)
        assert got.column_names == expected.columns, sql
        table = sent_table(expected)
        assert [field.type for field in got.schema] == [field.type for field in table.schema], sql
        assert rows(got) == rows(table), sql


def test_receipt_lists_all_executors_and_verdict(site: Site) -> None:
    site.ask("select count(*) from sales")
    receipt = site.receipt()
    assert receipt["outcome"] == "OK"
    assert receipt["route"] == "hot"
    assert receipt["executors"] == 2
    assert receipt["verdict"].startswith("bounded; aggregate: scans at most 30,000 rows")
    [part] = receipt["parts"]
    assert part["executor"] in {"w1/3", "w2/3", "w3/3"} - {receipt["executor"]}
    assert (part["rows"], part["alternatives"]) == (1, 0)
    assert part["ms"] > 0
    assert receipt["gathered_rows"] == 1
    assert receipt["predicted_scan_rows"] == ROWS
    assert receipt["scanned_rows"] is None, "a short query is not counted"
    assert receipt["cpu_ms"] >= part["cpu_ms"] > 0
    assert receipt["limits"]["max_cpu_ms"] == site.quota.max_cpu_ms
    site.ask("select label from stores")
    assert site.receipt()["executors"] == 1
    with GatewayActions(site.url, "ann", TOKEN) as session:
        assert session.receipt(receipt["query_id"]) == receipt
        newest = session.receipt()
        assert newest is not None
        assert newest["sql"] == "select label from stores"
        assert session.receipt("0" * 32) is None


def test_session_raises_typed_errors_for_invalid_statements(site: Site) -> None:
    with GatewayActions(site.url, "ann", TOKEN) as session:
        with pytest.raises(UnknownTable, match="has no table 'nowhere'"):
            session.explain("select 1 from nowhere")
        with pytest.raises(ReadOnly):
            session.explain("drop table sales")


def test_cpu_limit_stops_query_on_every_executor(site: Site) -> None:
    # This query cannot finish, so it would fail with DeadlineExceeded if it were not stopped.
    sql = "select count(*) from sales a, sales b, stores c where a.ratio + b.ratio < -c.store"
    kind, told = site.refusal(sql, {"x-accel-max-cpu-ms": "100"})
    assert kind is CpuLimit
    assert " 100 ms of CPU time" in told
    receipt = site.receipt()
    assert (receipt["outcome"], receipt["limits"]["max_cpu_ms"]) == ("CPU_LIMIT", 100)


def test_parameters_reach_the_parts(site: Site) -> None:
    with site.connect() as connection, connection.cursor() as cursor:
        cursor.execute(
            "select store, sum(amount) + ? as s from sales where id < ? and code = ? "
            "group by store having count(*) > ? order by store",
            [1, 20_000, "ab", 2],
        )
        expected = site.plain.execute(
            "select store, sum(amount) + 1 as s from sales where id < 20000 and code = 'ab' "
            "group by store having count(*) > 2 order by store"
        ).fetchall()
        assert cursor.fetchall() == expected
        cursor.execute("select count(*) from sales where id between ? and ?", [5, 22_000])
        assert cursor.fetchall() == [(21_996,)]
        cursor.execute("select median(id) from sales where id < ?", [1_000])
        assert cursor.fetchall() == [(499.5,)]


def test_explain_returns_the_plan(site: Site) -> None:
    with site.connect() as connection, connection.cursor() as cursor:
        cursor.execute("EXPLAIN select store, count(*) from sales group by store")
        text = "\n".join(line for (line,) in cursor.fetchall())
    for part in ("prune: acme.sales@3", "bound: bounded", "plan: input_0: partial results",
                 "part (hot) on w", "fragment 1 (hot)", "GROUP BY"):  # fmt: skip
        assert part in text, text
    assert site.ask("explain select 1").column_names == ["plan"]
    for sql in (
        "explain drop table sales",
        "explain analyze drop table sales",
        "explain explain select 1",
        "explain analyze explain select 1",
    ):
        assert site.refusal(sql)[0] in {ReadOnly, UnsupportedQuery}


def test_explain_analyze_measures_even_a_cached_statement(site: Site) -> None:
    sql = "select store, max(ratio) from sales group by store"
    site.ask(sql)
    lines = site.ask(f"/* a */ explain analyze {sql}")["plan"].to_pylist()
    assert "Actual Rows: 7" in lines
    for start in ("fragment 1 (hot)", "Gathered: 7 rows", "CPU Time: ", "Execution Time: "):
        assert any(line.startswith(start) for line in lines), start
    assert "Actual Rows: 1" in site.ask("explain (analyze) select 1")["plan"].to_pylist()


@pytest.mark.parametrize(
    ("sql", "setting", "value", "error"),
    [
        ("select mad(id) from sales", "max_gather_rows", 900, GatherLimit),
        ("select mad(id) from sales", "max_gather_bytes", 900, GatherLimit),
        ("select min(id) from sales", "max_scan_rows", 900, ScanLimit),
    ],
)
def test_explain_shows_the_plan_and_the_refusal(
    site: Site, sql: str, setting: str, value: int, error: type[AccelError]
) -> None:
    headers = {f"x-accel-{setting.replace('_', '-')}": str(value)}
    kind, message = site.refusal(sql, headers)
    assert kind is error
    assert f"{value} ({setting})" in message
    text = "\n".join(site.ask(f"explain {sql}", headers)["plan"].to_pylist())
    assert "fragment 1" in text
    assert f"refused: [{error.code}]" in text
    assert f"{value} ({setting})" in text


@pytest.mark.parametrize("setting", ["max_gather_rows", "max_gather_bytes"])
def test_transfer_that_fails_at_run_time_names_a_key(site: Site, setting: str) -> None:
    sql = f"select count(distinct id) as {setting} from sales where store > 0"
    kind, message = site.refusal(sql, {f"x-accel-{setting.replace('_', '-')}": "5000"})
    assert kind is GatherLimit
    assert f"5,000 ({setting})" in message
    assert "max_result" not in message
    assert "`accel-dask dataset set acme.sales distribute_by=id`" in message
    with GatewayActions(site.url, "ann", TOKEN) as session:
        (shape,) = (one for one in session.action("accel.history", {}) if one["sample"] == sql)
    assert shape["large_transfers"] == 1


def test_query_over_gather_limit_is_rejected_before_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = Site(tmp_path, Quota(executor_memory_bytes=192 * MIB, max_gather_rows=2_000))
    try:
        kind, message = site.refusal("select mad(id) from sales")
        assert kind is GatherLimit
        assert "mad needs" in message
        assert site.ask("select mad(id) m from sales where id < 500")["m"].to_pylist() == [125.0]
        kind, message = site.refusal("select mad(id) m from sales where id > 500")
        assert kind is GatherLimit
        assert "2,000 (max_gather_rows)" in message
        for where in ("", "where id > 500"):
            kind, message = site.refusal(f"select stor, max(id) from sales {where} group by 1")
            assert kind is InvalidQuery
            assert '"stor"' in message
        assert site.ask("select count(*) n from sales")["n"].to_pylist() == [ROWS]
        # While a bucket is split, the executor's refusal is reported as temporary.
        site.app._execution.retry_seconds = 0
        monkeypatch.setattr(route, "_with_whole_buckets", lambda placement, _: (placement, True))
        assert site.refusal("select mad(id) m from sales where id % 9 > 0")[0] is NotResident
    finally:
        site.close()


@executes_repeats
def test_replicas_cover_for_killed_executor(own_site: Site) -> None:
    site = own_site
    queries = [
        f"select count(*) as n, max(id) as s from sales where store >= {store}"
        for store in range(6)
    ]
    expected = [site.plain.execute(sql).fetchall() for sql in queries]

    def results() -> list[list[tuple[Any, ...]]]:
        return [[tuple(row.values()) for row in site.ask(sql).to_pylist()] for sql in queries]

    assert results() == expected
    # Its records remain, so the gateway and the peers must detect the failure themselves.
    os.kill(site.executors["w2"].pid, signal.SIGKILL)
    assert results() == expected
    os.kill(site.executors["w3"].pid, signal.SIGKILL)
    assert site.refusal(queries[0])[0] is ExecutorUnavailable
