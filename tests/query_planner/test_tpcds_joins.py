"""Queries with 19 and 31 joins on TPC-DS data return DuckDB's result once `max_joins` is raised.

The queries have the structure of TPC-DS queries 64 and 88: a self-joined snowflake CTE, and eight
star joins side by side. They are not the official text, and select enough rows at a tiny scale.
"""

from __future__ import annotations

import random
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import duckdb
import pytest
from planner_spread_world import SpreadWorld, world_of

from accel_dask.errors import TextLimit
from accel_dask.model.tenant import Quota

FACTS = ("store_sales", "store_returns")
DIMENSIONS = (
    "customer", "customer_address", "date_dim", "household_demographics", "income_band", "item",
    "reason", "store", "time_dim",
)  # fmt: skip

SNOWFLAKE = """
WITH refunded AS (
    SELECT sr_item_sk AS item_sk FROM store_returns JOIN store ON sr_store_sk = s_store_sk
    GROUP BY ALL HAVING sum(sr_refunded_cash) > 1000
), yearly AS (
    SELECT i_category, s_store_name, sold.d_year, count(*) AS sales, sum(ss_list_price) AS price
    FROM store_sales, store_returns, refunded, item, store, customer, reason,
        date_dim sold, date_dim first_sale, date_dim first_shipment,
        time_dim sold_at, time_dim returned_at,
        household_demographics old_household, household_demographics new_household,
        income_band old_income, income_band new_income,
        customer_address old_address, customer_address new_address
    WHERE ss_item_sk = sr_item_sk AND ss_ticket_number = sr_ticket_number AND ss_item_sk = item_sk
        AND ss_item_sk = i_item_sk AND ss_store_sk = s_store_sk AND ss_customer_sk = c_customer_sk
        AND sr_reason_sk = r_reason_sk AND ss_sold_date_sk = sold.d_date_sk
        AND c_first_sales_date_sk = first_sale.d_date_sk
        AND c_first_shipto_date_sk = first_shipment.d_date_sk
        AND ss_sold_time_sk = sold_at.t_time_sk AND sr_return_time_sk = returned_at.t_time_sk
        AND ss_hdemo_sk = old_household.hd_demo_sk AND c_current_hdemo_sk = new_household.hd_demo_sk
        AND old_household.hd_income_band_sk = old_income.ib_income_band_sk
        AND new_household.hd_income_band_sk = new_income.ib_income_band_sk
        AND ss_addr_sk = old_address.ca_address_sk AND c_current_addr_sk = new_address.ca_address_sk
        AND old_address.ca_state <> new_address.ca_state AND i_current_price < 50
    GROUP BY ALL
)
SELECT i_category, s_store_name, a.sales, a.price, b.sales AS next_sales, b.price AS next_price
FROM yearly a JOIN yearly b USING (i_category, s_store_name)
WHERE a.d_year = 1999 AND b.d_year = 2000 ORDER BY ALL
"""
STARS = "SELECT * FROM " + ", ".join(
    f"""(SELECT count(*) AS at_{hour} FROM store_sales, household_demographics, time_dim, store
    WHERE ss_hdemo_sk = hd_demo_sk AND ss_sold_time_sk = t_time_sk AND ss_store_sk = s_store_sk
        AND t_hour = {hour} AND hd_vehicle_count <= hd_dep_count) AS s{hour}"""
    for hour in range(9, 17)
)


@pytest.fixture(scope="module")
def worlds(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[SpreadWorld]]:
    """Yield the tables on one executor, and with the fact tables spread over three."""
    folder, program = tmp_path_factory.mktemp("tpcds"), Path(sys.executable).parent / "tpcgen-cli"
    options = ["-q", "-s", "0.001", "-o", folder, "-T", ",".join((*FACTS, *DIMENSIONS))]
    subprocess.run([program, "tpcds", "parquet", *options], check=True, timeout=120)
    with duckdb.connect(config={"threads": "1"}) as plain:
        shards = {}
        for name in (*FACTS, *DIMENSIONS):
            plain.execute(f"CREATE VIEW {name} AS FROM '{folder / name}.parquet'")
            rows = plain.sql(f"FROM {name}").to_arrow_table()
            size = len(rows) // (4 if name in FACTS else 1) + 1
            shards[name] = [rows.slice(start, size) for start in range(0, len(rows), size)]
        found = [
            world_of(random.Random(1), plain, shards, set(DIMENSIONS), hosts, set())
            for hosts in (1, 3)
        ]
        yield found
        for world in found:
            world.sharded.close()


@pytest.mark.parametrize(("sql", "joins"), [(SNOWFLAKE, 19), (STARS, 31)], ids=["19", "31"])
def test_query_runs_once_max_joins_is_raised(
    worlds: list[SpreadWorld], sql: str, joins: int
) -> None:
    expected = worlds[0].expected(sql)
    assert expected.rows
    for world, is_spread in zip(worlds, (False, True), strict=True):
        with pytest.raises(TextLimit, match=rf"\b{joins}\b.*\b16\b.*max_joins"):
            world.plan(sql)
        raised = replace(world, context=replace(world.context, quota=Quota(max_joins=joins)))
        plan = raised.plan(sql)
        assert bool(plan.fragments[0].inputs) == is_spread
        assert raised.run(plan) == expected
