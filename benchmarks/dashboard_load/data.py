"""Generate a year of sales, change it, and compute expected results with plain DuckDB."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from zlib import crc32

import duckdb

from dashboard_load.database import Database, create_once, open_duckdb

DAY: Final = 86_400
DAYS: Final = 366
END: Final = int(time.time()) // DAY * DAY
"""The end of the generated rows, which is the last midnight in UTC. Appended rows are newer."""
START: Final = END - DAYS * DAY
SORT_KEYS: Final = {"sales": "ts", "stores": "store_id", "products": "product_id"}
TABLES: Final = tuple(SORT_KEYS)
CHANNELS: Final = ("web", "app", "shop", "phone")
STATUSES: Final = ("paid", "shipped", "returned")
COUNTRIES: Final = ("us", "de", "gb", "fr", "jp", "in", "br", "ca", "es", "it", "nl", "se")

_FILE_SECONDS: Final = 3 * DAY
_OUTLIERS: Final = 0, 253_402_214_400
"""The Unix times of 1970-01-01 and 9999-12-31."""
_DIMENSIONS: Final = """
    CREATE TABLE stores AS
    SELECT i::INT AS store_id, 'store ' || i AS store, 'region ' || i % 8 AS region
    FROM range(50) t(i);
    CREATE TABLE products AS
    SELECT i::INT AS product_id, 'product ' || i AS product, 'category ' || i % 20 AS category
    FROM range(1000) t(i)"""


def _sales(first_id: int, rows: int, start: int, end: int) -> str:
    """Return a query that generates sales at whole seconds from `start` to `end`, in time order."""

    def skewed(column: str, values: int) -> str:
        uniform = f"hash(i + {crc32(column.encode()) << 30}) % 1000000 / 1e6"
        return f"floor(pow({uniform}, 2) * {values})::INT"

    return f"""
        SELECT to_timestamp({start} + (i - {first_id}) * {end - start} // {rows}) AS ts,
            i AS order_id, {skewed("customer", 500_000)} AS customer_id,
            {skewed("store", 50)} AS store_id, {skewed("product", 1000)} AS product_id,
            {list(CHANNELS)}[1 + {skewed("channel", len(CHANNELS))}] AS channel,
            {list(STATUSES)}[1 + {skewed("status", len(STATUSES))}] AS status,
            {list(COUNTRIES)}[1 + {skewed("country", len(COUNTRIES))}] AS country,
            1 + {skewed("quantity", 20)} AS quantity,
            ((100 + {skewed("price", 50_000)}) * 0.01)::DECIMAL(10, 2) AS price,
            ({skewed("discount", 30)} * 0.01)::DECIMAL(4, 2) AS discount
        FROM range({first_id}, {first_id + rows}) t(i)"""


def _between(start: int, end: int) -> str:
    return f"ts >= to_timestamp({start}) AND ts < to_timestamp({end})"


def generate(cache: Path, rows: int, *, has_outliers: bool = False) -> Database:
    """Return the tables, which are generated under `cache` on first use.

    The files are reused on the same day. Periods such as "the last 7 days" need current rows.
    With `has_outliers`, each file also has one sale at each of `_OUTLIERS`.
    """

    def write(draft: Path) -> None:
        for table in TABLES:
            (draft / table).mkdir(parents=True)
        with open_duckdb(draft / "plain.duckdb") as plain:
            plain.execute(f"{_DIMENSIONS}; CREATE TABLE sales AS {_sales(0, rows, START, END)}")
            for table in TABLES[1:]:
                plain.table(table).write_parquet(f"{draft}/{table}/0.parquet")
            for start in range(START, END, _FILE_SECONDS):
                days = plain.table("sales").filter(_between(start, start + _FILE_SECONDS))
                for at in _OUTLIERS if has_outliers else ():
                    outlier = plain.sql(_sales(start, 1, at, at))
                    outlier.insert_into("sales")
                    days = days.union(outlier)
                days.write_parquet(f"{draft}/sales/{start}.parquet")

    name = f"{rows}-{datetime.fromtimestamp(END, UTC):%Y-%m-%d}{'-outliers' * has_outliers}"
    return Database(create_once(cache / name, write), SORT_KEYS)


@dataclass
class Change:
    """A change of the sales, and the interval in which the server switched to it."""

    sql: str
    """The statements that make the same change in DuckDB."""
    requested_at: float
    served_at: float = float("inf")


class Source:
    """A private copy of the generated tables, and a DuckDB that follows their changes."""

    def __init__(self, directory: Path, rows: int, plain: duckdb.DuckDBPyConnection) -> None:
        self.directory = directory
        self.rows = rows
        self.plain = plain
        self.changes: list[Change] = []
        self.applied = 0
        """The number of changes that `plain` contains."""

    def change(self) -> Change:
        """Append 1% of the rows with today's date. Every tenth change also rewrites three days."""
        number, rows = len(self.changes), self.rows // 100
        appended = self.directory / "sales" / f"{END + number}.parquet"
        sales = _sales(self.rows + number * rows, rows, END, int(time.time()))
        with duckdb.connect(config={"threads": 1}) as writer:
            writer.sql(sales).write_parquet(str(appended))
            sql = f"INSERT INTO sales FROM '{appended}'"
            if number % 10 == 9:
                start = END - (number // 10 + 5) * _FILE_SECONDS
                old = appended.with_stem(str(start))
                writer.sql(
                    f"SELECT * REPLACE (quantity + 1 AS quantity) FROM '{old}'"
                ).write_parquet(str(old.with_stem(f"{start}-rewritten")))
                old.unlink()
                days = _between(start, start + _FILE_SECONDS)
                sql += f"; UPDATE sales SET quantity = quantity + 1 WHERE {days}"
        self.changes.append(Change(sql, time.time()))
        return self.changes[-1]

    def versions(self, sent_at: float, received_at: float) -> range:
        """Return the numbers of changes that a query in this interval may have seen."""
        oldest = sum(change.served_at <= sent_at for change in self.changes)
        newest = sum(change.requested_at <= received_at for change in self.changes)
        return range(oldest, newest + 1)

    def advance(self) -> None:
        """Apply the next change to `plain`."""
        self.plain.execute(self.changes[self.applied].sql)
        self.applied += 1


@contextmanager
def open_source(cache: Path, rows: int) -> Iterator[Source]:
    """Yield a copy of the generated tables, with rows for today, that the caller can change."""
    generated = generate(cache, rows)
    with TemporaryDirectory(dir=cache) as temporary:
        directory = Path(temporary, "source").absolute()
        shutil.copytree(generated.directory, directory, ignore=shutil.ignore_patterns("clickhouse"))
        with open_duckdb(directory / "plain.duckdb") as plain:
            source = Source(directory, rows, plain)
            source.change().served_at = 0
            source.advance()
            yield source
