"""The drill's synthetic table, dashboard queries and attack queries."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import Final


class Attack(StrEnum):
    """A way to overload the cluster."""

    HEAVY = "heavy"
    MEMORY = "memory"
    DASHBOARDS = "dashboards"
    FLOOD = "flood"
    STATEMENTS = "statements"
    RESULTS = "results"
    PYTHON = "python"
    REFRESH = "refresh"

    @property
    def text(self) -> str:
        """A description of the attack for progress messages."""
        return {
            Attack.HEAVY: "8 clients running heavy scans and joins",
            Attack.MEMORY: "8 clients running queries that exceed the memory limit",
            Attack.DASHBOARDS: "32 clients running short dashboard queries without pause",
            Attack.FLOOD: "64 clients reconnecting for every query",
            Attack.STATEMENTS: "8 clients sending statements of 40 KB that must all be parsed",
            Attack.RESULTS: "8 clients reading results of 100,000 rows",
            Attack.PYTHON: "CPU-bound Python on every Dask worker thread",
            Attack.REFRESH: "continuous dataset refreshes",
        }[self]

    @property
    def is_measured_alone(self) -> bool:
        """Whether the drill also runs this attack alone, to measure its undisturbed throughput.

        This is useful only for attacks whose queries mostly succeed.
        """
        return self is Attack.HEAVY


DAYS: Final = 365
STORES: Final = 300
TABLE: Final = "facts"

DASHBOARD: Final = (
    (
        "SELECT channel, sum(amount), count(*) FROM facts "
        "WHERE day BETWEEN {day} AND {day} + 6 GROUP BY channel"
    ),
    "SELECT store, sum(amount) FROM facts WHERE day = {day} GROUP BY store ORDER BY 2 DESC LIMIT 9",
    (
        "SELECT day, sum(amount), sum(quantity) FROM facts "
        "WHERE day BETWEEN {day} AND {day} + 29 GROUP BY day ORDER BY day"
    ),
    (
        "SELECT product, count(*) FROM facts WHERE day BETWEEN {day} AND {day} + 2 "
        "GROUP BY product ORDER BY 2 DESC, 1 LIMIT 10"
    ),
    "SELECT count(*), avg(amount) FROM facts WHERE day = {day} AND store = {store}",
    "SELECT day, quantity, amount FROM facts WHERE day = {day} AND store = {store} LIMIT 100",
)
"""The victim's queries, which take 1 to 20 ms each."""
HEAVY: Final = (
    (
        "SELECT product, channel, store, sum(amount), count(*) FROM facts "
        "WHERE quantity <> {n} GROUP BY product, channel, store ORDER BY 4 DESC LIMIT 5"
    ),
    "SELECT count(DISTINCT order_id) FROM facts WHERE quantity <> {n}",
    "SELECT count(*) FROM facts a JOIN facts b ON a.order_id = b.order_id WHERE a.quantity <> {n}",
    (
        "SELECT store, median(amount) FROM facts WHERE quantity <> {n} GROUP BY store "
        "ORDER BY 2 LIMIT 3"
    ),
)
"""Queries that scan or join the whole table."""
HOGS: Final = (
    (
        "SELECT max(length(s)) FROM (SELECT string_agg(CAST(order_id * {n} AS VARCHAR), ',') AS s "
        "FROM facts)"
    ),
    (
        "SELECT count(*) FROM (SELECT order_id, list(amount), list(store), list(product) "
        "FROM facts WHERE quantity <> {n} GROUP BY order_id)"
    ),
    (
        "SELECT max(x) FROM (SELECT row_number() OVER (PARTITION BY store, product "
        "ORDER BY amount, order_id + {n}) AS x FROM facts)"
    ),
    (
        "SELECT count(*) FROM facts a JOIN facts b ON a.store = b.store AND a.product = b.product "
        "WHERE a.quantity <> {n} AND a.day < 100 AND b.day < 100"
    ),
)
"""Queries that need more memory than the tenant's quota allows."""
HUGE_STATEMENTS: Final = (
    "SELECT count(*) AS c{n}_{day}_{store} FROM facts WHERE day = {day} AND product IN ("  # noqa: S608
    + ", ".join(f"store * {number} + quantity" for number in range(1600))
    + ")",
)
"""A very long statement. Its column alias changes each time, so the gateway cannot use a cached
plan.
"""
HUGE_RESULTS: Final = ("SELECT * FROM facts WHERE day >= {day} LIMIT 100000",)
LOOKUPS: Final = ("SELECT count(*) FROM facts WHERE day = {day} AND store = {store}",)


def write_facts(directory: Path, rows: int, seed: int) -> Path:
    """Write a Parquet file with `rows` rows, and return its path. `seed` determines the values."""
    import duckdb

    directory.mkdir(parents=True, exist_ok=True)
    file = directory / f"facts-{seed}.parquet"
    with duckdb.connect(config={"threads": 2}) as connection:
        connection.execute(
            f"""COPY (
                SELECT CAST(i * {DAYS} // {rows} AS INTEGER) AS day,
                    CAST(hash(i, {seed}) % {STORES} AS INTEGER) AS store,
                    CAST(hash(i, {seed}, 1) % 1000 AS INTEGER) AS product,
                    CAST(hash(i, {seed}, 2) % 4 AS TINYINT) AS channel,
                    i // 4 AS order_id,
                    CAST(hash(i, {seed}, 3) % 50 AS INTEGER) AS quantity,
                    CAST(hash(i, {seed}, 4) % 100000 AS DECIMAL(12, 2)) / 100 AS amount
                FROM range({rows}) t(i)
            ) TO '{file}.tmp' (FORMAT parquet)"""  # noqa: S608 - numbers and an internal path
        )
    Path(f"{file}.tmp").rename(file)
    return file
