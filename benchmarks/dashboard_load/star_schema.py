"""Generate the data and the statements of the Star Schema Benchmark (SSB).

The tables follow the cardinalities and distributions of the benchmark's specification (O'Neil,
O'Neil and Chen, revision 3), but the rows differ from those of its `dbgen`. The table `date` is
named `dates`. Every `ORDER BY` is a total order, so that results can be compared row by row.
"""

from __future__ import annotations

import math
import random
from datetime import date, timedelta
from pathlib import Path
from typing import Final
from zlib import crc32

from dashboard_load.database import create_once, open_duckdb

SORT_KEYS: Final = {
    "lineorder": "lo_orderdate",
    "dates": "d_datekey",
    "customer": "c_custkey",
    "supplier": "s_suppkey",
    "part": "p_partkey",
}
"""The tables, each with the column by which it is sorted."""

_NATIONS: Final = {
    "AFRICA": ("ALGERIA", "ETHIOPIA", "KENYA", "MOROCCO", "MOZAMBIQUE"),
    "AMERICA": ("ARGENTINA", "BRAZIL", "CANADA", "PERU", "UNITED STATES"),
    "ASIA": ("CHINA", "INDIA", "INDONESIA", "JAPAN", "VIETNAM"),
    "EUROPE": ("FRANCE", "GERMANY", "ROMANIA", "RUSSIA", "UNITED KINGDOM"),
    "MIDDLE EAST": ("EGYPT", "IRAN", "IRAQ", "JORDAN", "SAUDI ARABIA"),
}
_FIRST_DAY: Final = date(1992, 1, 1)
_ORDER_DAYS: Final = 2406
"""The last order is placed on August 2, 1998."""


def _uniform(name: str, low: int, high: int, key: str = "i") -> str:
    """Return an expression for a reproducible random integer from `low` to `high`, inclusive."""
    return f"({low} + hash({key} + {crc32(name.encode()) << 30}) % {high - low + 1})::INT"


def _choice(name: str, values: str, key: str = "i") -> str:
    options = values.split(",")
    return f"{options}[{_uniform(name, 1, len(options), key)}]"


def _date_key(day: str) -> str:
    return f"(year({day}) * 10000 + month({day}) * 100 + day({day}))::INT"


def _companies(prefix: str, key: str, title: str, rows: int, more: str = "") -> str:
    nations = [nation for region in _NATIONS.values() for nation in region]
    return f"""
        SELECT i::INT AS {key}, printf('{title}#%09d', i) AS {prefix}_name,
            md5('{title}' || i)[:{_uniform("address", 10, 25)}] AS {prefix}_address,
            rpad({nations}[n + 1], 9, ' ') || {_uniform(f"{title} city", 0, 9)} AS {prefix}_city,
            {nations}[n + 1] AS {prefix}_nation, {list(_NATIONS)}[n // 5 + 1] AS {prefix}_region,
            (10 + n) || '-' || {_uniform(f"{title} phone", 10**8, 10**9)} AS {prefix}_phone {more}
        FROM (SELECT i, {_uniform(title, 0, 24)} AS n FROM range(1, {rows + 1}) AS t(i))"""


def _parts(rows: int) -> str:
    return f"""
        SELECT i::INT AS p_partkey, 'part ' || {_uniform("name", 1, 92 * 91)} AS p_name,
            'MFGR#' || {_uniform("manufacturer", 1, 5)} AS p_mfgr,
            p_mfgr || {_uniform("category", 1, 5)} AS p_category,
            p_category || {_uniform("brand", 1, 40)} AS p_brand1,
            'color ' || {_uniform("color", 1, 92)} AS p_color,
            'type ' || {_uniform("type", 1, 150)} AS p_type, {_uniform("size", 1, 50)} AS p_size,
            'container ' || {_uniform("container", 1, 40)} AS p_container
        FROM range(1, {rows + 1}) AS t(i)"""


_DATES: Final = f"""
    SELECT {_date_key("d")} AS d_datekey, strftime(d, '%B %-d, %Y') AS d_date,
        dayname(d) AS d_dayofweek, monthname(d) AS d_month, year(d)::INT AS d_year,
        d_datekey // 100 AS d_yearmonthnum, strftime(d, '%b%Y') AS d_yearmonth,
        (dayofweek(d) + 1)::INT AS d_daynuminweek, day(d)::INT AS d_daynuminmonth,
        dayofyear(d)::INT AS d_daynuminyear, month(d)::INT AS d_monthnuminyear,
        (dayofyear(d) // 7 + 1)::INT AS d_weeknuminyear,
        CASE WHEN month(d) < 4 THEN 'Winter' WHEN month(d) < 5 THEN 'Spring'
            WHEN month(d) < 9 THEN 'Summer' WHEN month(d) < 11 THEN 'Fall'
            ELSE 'Christmas' END AS d_sellingseason,
        (dayofweek(d) = 6)::INT AS d_lastdayinweekfl, (d = last_day(d))::INT AS d_lastdayinmonthfl,
        (d_datekey % 10000 IN (101, 1224))::INT AS d_holidayfl,
        (isodow(d) < 6)::INT AS d_weekdayfl
    FROM (SELECT DATE '{_FIRST_DAY}' + i::INT AS d FROM range(2556) AS t(i))"""


def _lines(days: range, orders: int, customers: int, suppliers: int, parts: int) -> str:
    """Return the query for the orders of some days. A third of the customers have no orders."""
    first, end = (-(-day * orders // _ORDER_DAYS) for day in (days.start, days.stop))
    line = "i * 8 + n"
    price = "(90000 + lo_partkey // 10 % 20001 + 100 * (lo_partkey % 1000))"
    return f"""
        WITH orders AS (
            SELECT i, DATE '{_FIRST_DAY}' + (i * {_ORDER_DAYS} // {orders})::INT AS ordered,
                unnest(generate_series(1, {_uniform("lines", 1, 7)})) AS n
            FROM range({first}, {end}) AS t(i)
        ), lines AS (
            SELECT *, {_uniform("part", 1, parts, line)} AS lo_partkey,
                {_uniform("quantity", 1, 50, line)} AS lo_quantity,
                {_uniform("discount", 0, 10, line)} AS lo_discount,
                {_uniform("tax", 0, 8, line)} AS lo_tax,
                lo_quantity * {price} AS lo_extendedprice,
                lo_extendedprice * (100 - lo_discount) // 100 AS lo_revenue,
                ordered + {_uniform("commit", 30, 90, line)} AS committed
            FROM orders
        )
        SELECT i + 1 AS lo_orderkey, n::INT AS lo_linenumber,
            {_uniform("customer", 0, customers * 2 // 3 - 1)} * 3 // 2 + 1 AS lo_custkey,
            lo_partkey, {_uniform("supplier", 1, suppliers, line)} AS lo_suppkey,
            {_date_key("ordered")} AS lo_orderdate,
            {_choice("priority", "1-URGENT,2-HIGH,3-MEDIUM,4-NOT SPECI,5-LOW")} AS lo_orderpriority,
            0 AS lo_shippriority, lo_quantity, lo_extendedprice,
            (sum(lo_revenue::BIGINT * (100 + lo_tax) // 100) OVER (PARTITION BY i))::INT
                AS lo_ordtotalprice,
            lo_discount, lo_revenue, {price} * 6 // 10 AS lo_supplycost, lo_tax,
            {_date_key("committed")} AS lo_commitdate,
            {_choice("mode", "REG AIR,AIR,RAIL,SHIP,TRUCK,MAIL,FOB", line)} AS lo_shipmode
        FROM lines ORDER BY i, n"""


def generate(cache: Path, scale: float) -> Path:
    """Return a directory with `TABLE/*.parquet`, which is generated under `cache` on first use.

    `lineorder` has about 6 million rows for each unit of `scale`, in one file for each 30 days.
    """
    orders, customers, suppliers = (math.ceil(scale * one) for one in (1_500_000, 30_000, 2_000))
    parts = math.ceil(200_000 * (math.floor(1 + math.log2(scale)) if scale >= 1 else scale))
    segment = _choice("segment", "AUTOMOBILE,BUILDING,FURNITURE,HOUSEHOLD,MACHINERY")
    files = {
        "dates/0": _DATES,
        "customer/0": _companies(
            "c", "c_custkey", "Customer", customers, f", {segment} AS c_mktsegment"
        ),
        "supplier/0": _companies("s", "s_suppkey", "Supplier", suppliers),
        "part/0": _parts(parts),
    }
    for day in range(0, _ORDER_DAYS, 30):
        days = range(day, min(day + 30, _ORDER_DAYS))
        files[f"lineorder/{day:04}"] = _lines(days, orders, customers, suppliers, parts)

    def write(draft: Path) -> None:
        with open_duckdb(":memory:") as engine:
            for name, sql in files.items():
                (draft / name).parent.mkdir(parents=True, exist_ok=True)
                engine.sql(sql).write_parquet(f"{draft / name}.parquet")

    return create_once(cache / f"ssb-{scale:g}", write)


def _discounts(condition: str) -> str:
    return (
        "SELECT sum(lo_extendedprice * lo_discount) AS revenue FROM lineorder, dates "
        "WHERE lo_orderdate = d_datekey AND lo_discount BETWEEN {discount} AND {max_discount} "
        f"AND {condition}"
    )


def _brands(condition: str) -> str:
    return (
        "SELECT sum(lo_revenue) AS revenue, d_year, p_brand1 FROM lineorder, dates, part, supplier "
        "WHERE lo_orderdate = d_datekey AND lo_partkey = p_partkey AND lo_suppkey = s_suppkey "
        f"AND {condition} AND s_region = '{{region}}' "
        "GROUP BY d_year, p_brand1 ORDER BY d_year, p_brand1"
    )


def _trade(level: str, condition: str) -> str:
    keys = f"c_{level}, s_{level}"
    return (
        f"SELECT {keys}, d_year, sum(lo_revenue) AS revenue "
        "FROM customer, lineorder, supplier, dates "
        "WHERE lo_custkey = c_custkey AND lo_suppkey = s_suppkey AND lo_orderdate = d_datekey "
        f"AND {condition} GROUP BY {keys}, d_year ORDER BY d_year, revenue DESC, {keys}"
    )


def _profit(keys: str, condition: str) -> str:
    return (
        f"SELECT d_year, {keys}, sum(lo_revenue - lo_supplycost) AS profit "
        "FROM dates, customer, supplier, part, lineorder "
        "WHERE lo_custkey = c_custkey AND lo_suppkey = s_suppkey AND lo_partkey = p_partkey "
        f"AND lo_orderdate = d_datekey AND c_region = '{{region}}' AND {condition} "
        f"GROUP BY d_year, {keys} ORDER BY d_year, {keys}"
    )


_QUANTITIES: Final = "lo_quantity BETWEEN {quantity} AND {max_quantity}"
_SIX_YEARS: Final = "d_year >= {first_of_six} AND d_year <= {last_of_six}"
_TWO_YEARS: Final = "(d_year = {year} OR d_year = {next_year})"
_CITIES: Final = (
    "(c_city = '{city}' OR c_city = '{other_city}') "
    "AND (s_city = '{city}' OR s_city = '{other_city}')"
)
_SUPPLY: Final = "s_region = '{region}' AND (p_mfgr = '{mfgr}' OR p_mfgr = '{other_mfgr}')"
STATEMENTS: Final = {
    "Q1.1": _discounts("d_year = {year} AND lo_quantity < {half_quantity}"),
    "Q1.2": _discounts(f"d_yearmonthnum = {{month:%Y%m}} AND {_QUANTITIES}"),
    "Q1.3": _discounts(f"d_weeknuminyear = {{week}} AND d_year = {{year}} AND {_QUANTITIES}"),
    "Q2.1": _brands("p_category = '{category}'"),
    "Q2.2": _brands("p_brand1 BETWEEN '{category}{tens}1' AND '{category}{tens}8'"),
    "Q2.3": _brands("p_brand1 = '{category}{brand}'"),
    "Q3.1": _trade(
        "nation", f"c_region = '{{region}}' AND s_region = '{{region}}' AND {_SIX_YEARS}"
    ),
    "Q3.2": _trade("city", f"c_nation = '{{nation}}' AND s_nation = '{{nation}}' AND {_SIX_YEARS}"),
    "Q3.3": _trade("city", f"{_CITIES} AND {_SIX_YEARS}"),
    "Q3.4": _trade("city", f"{_CITIES} AND d_yearmonth = '{{month:%b%Y}}'"),
    "Q4.1": _profit("c_nation", _SUPPLY),
    "Q4.2": _profit("s_nation, p_category", f"{_SUPPLY} AND {_TWO_YEARS}"),
    "Q4.3": _profit(
        "s_city, p_brand1",
        f"s_nation = '{{nation}}' AND p_category = '{{category}}' AND {_TWO_YEARS}",
    ),
}


def statement(name: str, rng: random.Random) -> str:
    """Return one of `STATEMENTS` with random parameters that keep its specified selectivity."""
    region = rng.choice(list(_NATIONS))
    nation = rng.choice(_NATIONS[region])
    city, other_city = (f"{nation:9.9}{digit}" for digit in rng.sample(range(10), 2))
    mfgr, other_mfgr = (f"MFGR#{digit}" for digit in rng.sample(range(1, 6), 2))
    year, first_of_six = rng.randint(1992, 1997), rng.randint(1992, 1993)
    discount, quantity = rng.randint(0, 8), rng.randint(1, 41)
    return STATEMENTS[name].format(
        region=region, nation=nation, city=city, other_city=other_city,
        mfgr=mfgr, other_mfgr=other_mfgr, category=f"{mfgr}{rng.randint(1, 5)}",
        tens=rng.randint(1, 3), brand=rng.randint(1, 40),
        year=year, next_year=year + 1, first_of_six=first_of_six, last_of_six=first_of_six + 5,
        month=_FIRST_DAY + timedelta(rng.randrange(_ORDER_DAYS - 2)), week=rng.randint(1, 52),
        discount=discount, max_discount=discount + 2,
        quantity=quantity, max_quantity=quantity + 9, half_quantity=rng.randint(23, 27),
    )  # fmt: skip
