"""Present the generated sales under several schemas, so that no result depends on one spelling."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Final

import duckdb

from dashboard_load.data import SORT_KEYS, TABLES, Source, generate, open_source
from dashboard_load.database import Database, create_once, open_duckdb

_CUSTOMERS: Final = """
    SELECT i AS customer_id, 'customer ' || md5(i::VARCHAR)[:8 + i % 9] AS customer,
        (i % 50)::INT AS store_id, (i * 1.25)::DECIMAL(12, 2) AS balance
    FROM range(10000) AS numbers(i)"""


@dataclass(frozen=True)
class Schema:
    """The differences from the sales schema, in which all statements are written."""

    names: Mapping[str, str] = field(default_factory=dict)
    types: Mapping[str, str] = field(default_factory=dict)
    values: Mapping[str, str] = field(default_factory=dict)
    """The SQL of the columns that a cast alone does not convert."""
    spellings: Mapping[str, str | Callable[[re.Match[str]], str]] = field(default_factory=dict)
    """Regular expressions and their replacements."""

    def rename(self, sql: str) -> str:
        """Replace the names of tables and columns, except in string literals."""
        return re.sub(r"'[^']*'|\w+", lambda word: self.names.get(word[0], word[0]), sql)

    def spell(self, sql: str) -> str:
        for pattern, replacement in self.spellings.items():
            sql = re.sub(pattern, replacement, sql)
        return self.rename(sql)

    def convert(self, rows: duckdb.DuckDBPyRelation) -> duckdb.DuckDBPyRelation:
        columns = [
            f"CAST({self.values.get(name, name)} AS {self.types.get(name, kind)}) "
            f"AS {self.rename(name)}"
            for name, kind in zip(rows.columns, rows.types, strict=True)
        ]
        return rows.project(", ".join(columns))


def _unix_ms(day: str) -> int:
    return 1000 * int(datetime.fromisoformat(f"{day}T00:00Z").timestamp())


SCHEMAS: Final = {
    "sales": Schema(),
    "trips": Schema(
        names={
            "sales": "trips", "stores": "depots", "products": "vehicles", "customers": "riders",
            "ts": "picked_up_at", "sold_on": "service_date", "order_id": "trip_no",
            "customer_id": "rider_no", "customer": "rider_name", "balance": "credit",
            "store_id": "depot_no", "store": "depot_name", "region": "district",
            "product_id": "vehicle_no", "product": "plate", "category": "make",
            "channel": "booked_by", "status": "outcome", "country": "market",
            "quantity": "seats", "price": "fare", "discount": "rebate", "total": "m0",
        },
        types={
            "ts": "TIMESTAMP", "customer_id": "BIGINT", "store_id": "SMALLINT",
            "quantity": "SMALLINT", "price": "DECIMAL(14, 3)", "balance": "DOUBLE",
        },
        spellings={
            r"count\(\*\)": "COUNT(1)",
            r"price \* \(1 - discount\)": "(1 - discount) * price",
            r"CAST\((date_trunc\([^()]*\)) AS DATE\)": r"\1::date",
            r"(\w+) IN \(('\w+')\)": r"(\1 = \2)",
            r"(?<!OUTER) JOIN ": " INNER JOIN ",
            r" (FROM|WHERE|GROUP BY|ORDER BY) ": r"\n\1\n  ",
        },
    ),
    # Warehouses such as Snowflake and BigQuery export their numbers with 38 digits.
    "decimals": Schema(
        types={
            **dict.fromkeys(["order_id", "customer_id", "store_id", "quantity"], "DECIMAL(38, 0)"),
            **dict.fromkeys(["price", "discount"], "DECIMAL(38, 9)"),
        },
    ),
    "strings": Schema(
        types={"customer_id": "VARCHAR"}, values={"customer_id": "md5(customer_id::VARCHAR)::UUID"}
    ),
    "json": Schema(
        names={"channel": "properties"},
        values={"channel": "json_object('via', channel, 'state', status, 'market', country)"},
        types={"channel": "JSON"},
        spellings={
            r"\bchannel\b": "(channel->>'via')",
            r"\bstatus\b": "(channel->>'state')",
            r"\bcountry\b": "(channel->>'market')",
        },
    ),
    "unix": Schema(
        types={"ts": "BIGINT"},
        values={"ts": "epoch_ms(ts) + order_id % 1000"},
        spellings={
            r"sold_on (>=|<) DATE '([-\d]+)'": lambda found: f"ts {found[1]} {_unix_ms(found[2])}",
            # With `to_timestamp`, plain DuckDB would spend most of its time on time zones.
            r"\bsold_on\b": "(DATE '1970-01-01' + CAST(floor(ts / 86400000) AS INTEGER))",
        },
    ),
}  # fmt: skip


def _read(plain: duckdb.DuckDBPyConnection, file: Path) -> duckdb.DuckDBPyRelation:
    """Return the rows of a generated file. The sales get a further column with their date."""
    columns = "*, ts::DATE AS sold_on" if file.parent.name == "sales" else "*"
    return plain.sql(f"SELECT {columns} FROM '{file}'")


def converted(cache: Path, rows: int, name: str) -> Database:
    """Return the tables in one of `SCHEMAS`, which are written under `cache` on first use."""
    schema, generated = SCHEMAS[name], generate(cache, rows).directory

    def write(draft: Path) -> None:
        with open_duckdb(":memory:") as plain:
            for table in TABLES:
                (directory := draft / schema.rename(table)).mkdir(parents=True)
                for file in (generated / table).iterdir():
                    schema.convert(_read(plain, file)).write_parquet(str(directory / file.name))

    keys = {schema.rename(table): schema.rename(key) for table, key in SORT_KEYS.items()}
    return Database(create_once(cache / f"{generated.name}-{name}", write), keys)


class Tables:
    """A private copy of the tables of one schema, as Parquet files and in a DuckDB file."""

    def __init__(self, source: Source, schema: Schema, plain: duckdb.DuckDBPyConnection) -> None:
        self.schema = schema
        self.plain = plain
        self.directory = source.directory / "converted"
        self.rows = source.rows
        self._source = source
        self._write("customers", "0.parquet", plain.sql(_CUSTOMERS))
        self._convert_new_files()

    def append(self) -> None:
        """Add 1% more rows to the fact table."""
        self._source.change()
        self._convert_new_files()

    def _convert_new_files(self) -> None:
        for table in TABLES:
            for file in sorted((self._source.directory / table).iterdir()):
                self._write(table, file.name, _read(self.plain, file))
                file.unlink()
        self.plain.execute("CHECKPOINT")

    def _write(self, table: str, name: str, rows: duckdb.DuckDBPyRelation) -> None:
        table = self.schema.rename(table)
        (self.directory / table).mkdir(parents=True, exist_ok=True)
        self.schema.convert(rows).write_parquet(file := str(self.directory / table / name))
        self.plain.execute(f"CREATE TABLE IF NOT EXISTS {table} AS FROM '{file}' LIMIT 0")
        self.plain.execute(f"INSERT INTO {table} FROM '{file}'")


@contextmanager
def open_tables(cache: Path, rows: int, schema: Schema) -> Iterator[Tables]:
    with (
        open_source(cache, rows) as source,
        open_duckdb(source.directory / "converted.duckdb") as plain,
    ):
        yield Tables(source, schema, plain)
