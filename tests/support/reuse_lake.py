"""Iceberg tables that change at random, and the dashboard queries that read them."""

from __future__ import annotations

import datetime as dt
import random
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import Table
from pyiceberg.types import DecimalType, IntegerType, LongType
from whole_cluster import Lakehouse

from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.datasets.rollup import parse_rollup

PARTS: Final = 4
"""The initial number of files of `sales`. Each file has the rows of ten days."""
_PART_DAYS: Final = 10
_PART_ROWS: Final = 40_000
_FIRST_DAY: Final = dt.datetime.now(dt.UTC).date() - dt.timedelta(days=PARTS * _PART_DAYS)
_SALES: Final = """
SELECT {part} AS part, TIMESTAMP '{first}' + to_microseconds(i * {step}) AS ts,
    ts::TIMESTAMPTZ AS tz, nullif(hash(i, {salt}) % 13, 12)::INT AS store,
    nullif('c' || hash({salt}, i) % 4, 'c0') AS channel,
    ((hash(i + {salt}) % 9973)::INT * 0.01)::DECIMAL(9, 2) AS price,
    nullif(hash(i, i, {salt}) % 7, 0)::INT AS quantity,
    nullif(hash(i, {salt}, 1) % 500, 7)::INT AS customer,
    '{{"kind": ' || ['"view"', '"buy"', 'null'][1 + (hash(i, {salt}, 2) % 3)::INT] || '}}'
        AS payload,
    ts + to_minutes(nullif(hash(i, {salt}, 3) % 5000, 0)::INT) AS shipped,
    [NULL, [], ['new'], ['new', 'gift']][1 + (hash(i, {salt}, 4) % 4)::INT] AS tags,
    'user ' || (customer + {part} * 100) AS login,
    {part} * {rows_per_part} + if(i = 0, {first_id}, i) AS id
FROM range({rows}) t(i)
"""
"""A `first_id` of 1 repeats an `id` of the same file, and -1 repeats one of the previous file."""
_STORES: Final = """
SELECT *, (hash(store, {salt}, 1) % 100)::INT AS area,
    TIMESTAMP '2020-01-30' + to_hours((hash(store, {salt}, 2) % 96)::INT) AS opened
FROM (
    SELECT i::INT AS store, 'r' || hash(i, {salt}) % 3 AS region FROM range(11) t(i)
    UNION ALL SELECT NULL, 'r1' FROM range(2)
    UNION ALL SELECT 3, 'r2' FROM range({duplicates})
)
"""
"""Store 11 is missing, and two stores have no key."""
_DAYS: Final = """
SELECT DATE '{first}' + i::INT AS day, xor(datediff('month', DATE '{first}', day), {swap}) AS period
FROM range(120) t(i)
"""
"""A calendar in which periods 0 and 1 are the first two months of `sales`, in either order."""
GRANTS: Final = {
    "sales": Grant(
        table="sales",
        columns=(
            "ts",
            "store",
            "channel",
            "price",
            "quantity",
            "customer",
            "payload",
            "shipped",
            "tags",
            "login",
            "id",
        ),
        where="channel <> 'c3'",
        masks=(Mask(column="channel", expression="upper(channel)"),),
    ),
    "stores": Grant(
        table="stores",
        columns=("store", "region", "area", "opened"),
        where="region <> 'r0'",
        masks=(Mask(column="region", expression="nullif(region, 'r2')"),),
    ),
    "days": Grant(table="days"),
}
"""The grants of the restricted viewer."""


class ShopLake:
    """The tables `sales`, `stores` and `days`, with a copy of the current rows of each."""

    def __init__(self, lakehouse: Lakehouse, rng: random.Random) -> None:
        self.lakehouse = lakehouse
        self._rng = rng
        self._parts = PARTS
        self.rows: dict[str, pa.Table] = {}
        sales = [self._sales(part) for part in range(PARTS)]
        self.rows = {
            "sales": pa.concat_tables(sales),
            "stores": self._generate(_STORES, duplicates=0),
            "days": self._generate(_DAYS, first=_FIRST_DAY, swap=0),
        }
        for name, whole in self.rows.items():
            files = sales if name == "sales" else [whole]
            table = lakehouse.catalog.create_table(f"ns.{name}", schema=files[0].schema)
            for rows in files:
                table.append(rows)

    def append(self) -> None:
        """Add a file with the sales of ten more days."""
        rows = self._conformed(self._sales(self._parts, _PART_ROWS // 10))
        self._parts += 1
        self._commit("sales", lambda table: table.append(rows))
        self.rows["sales"] = pa.concat_tables([self.rows["sales"], rows])

    def rewrite(self) -> None:
        """Replace one old file of `sales` with different rows."""
        part = self._rng.randrange(PARTS)
        rows = self._conformed(self._sales(part))
        self._commit("sales", lambda table: table.overwrite(rows, f"part = {part}"))
        kept = self.rows["sales"].filter(pc.field("part") != part)
        self.rows["sales"] = pa.concat_tables([kept, rows])

    def move_stores(self, duplicates: int = 0) -> None:
        """Assign the stores to other regions, and repeat one key `duplicates` times."""
        rows = self.rows["stores"] = self._generate(_STORES, duplicates=duplicates)
        self._commit("stores", lambda table: table.overwrite(rows))

    def swap_periods(self, served: pa.Table) -> None:
        """Replace `days` with a calendar whose periods are other months than in `served`."""
        swap = 1 - served["period"][0].as_py()
        rows = self.rows["days"] = self._generate(_DAYS, first=_FIRST_DAY, swap=swap)
        self._commit("days", lambda table: table.overwrite(rows))

    def change_schema(self) -> None:
        """Add a column to `sales` and widen two others, without rewriting any file."""
        rows = self.rows["sales"]
        added = f"extra_{rows.num_columns}"
        digits = min(rows.schema.field("price").type.precision + 1, 18)

        def change(table: Table) -> None:
            with table.update_schema() as update:
                update.add_column(added, IntegerType())
                update.update_column("quantity", LongType())
                update.update_column("price", DecimalType(digits, 2))

        self._commit("sales", change)
        for name, kind in (("quantity", pa.int64()), ("price", pa.decimal128(digits, 2))):
            rows = rows.set_column(rows.column_names.index(name), name, rows[name].cast(kind))
        self.rows["sales"] = rows.append_column(added, pa.nulls(len(rows), pa.int32()))
        self.append()  # A new schema takes effect with the next snapshot.

    def _sales(self, part: int, rows: int = _PART_ROWS) -> pa.Table:
        first = _FIRST_DAY + dt.timedelta(days=part * _PART_DAYS)
        step = _PART_DAYS * 86_400_000_000 // rows
        first_id = self._rng.choice([0, 0, 1, -1]) if self.rows else 0
        values = {"rows_per_part": _PART_ROWS, "first_id": first_id}
        return self._generate(_SALES, part=part, first=first, step=step, rows=rows, **values)

    def _generate(self, sql: str, **values: object) -> pa.Table:
        with duckdb.connect() as engine:
            engine.execute("SET TimeZone = 'UTC'")
            salt = self._rng.randrange(10**6) if "{salt}" in sql else None
            return engine.sql(sql.format(salt=salt, **values)).to_arrow_table()

    def _conformed(self, rows: pa.Table) -> pa.Table:
        schema = self.rows["sales"].schema
        for name in schema.names[rows.num_columns :]:
            rows = rows.append_column(name, rows["store"])
        return rows.cast(schema)

    def _commit(self, name: str, change: Callable[[Table], None]) -> None:
        """Change a table, retrying if the commit conflicts with one of the master's tags."""
        for _ in range(20):
            try:
                return change(self.lakehouse.catalog.load_table(f"ns.{name}"))
            except CommitFailedException:
                continue
        raise AssertionError(f"every commit to {name} conflicted")


class Tile(NamedTuple):
    """One query of a dashboard."""

    sql: str
    protocol: str = "flight"
    parameters: tuple[Any, ...] = ()
    kind: str = ""
    """The key in `KINDS`, if the query needs that kind of rollup."""


_TILES: Final = (
    "SELECT count(*) AS n, sum(price) AS total, max(quantity) AS most FROM sales WHERE {when}",
    "SELECT channel, count(*) AS n, sum(price) AS total FROM sales WHERE {when} GROUP BY channel",
    "SELECT date_trunc('day', {t}) AS day, avg(quantity) AS q FROM sales WHERE {when} GROUP BY 1",
    (
        "SELECT store, sum(price * quantity) AS revenue FROM sales WHERE {when} "
        "GROUP BY store ORDER BY revenue DESC, store LIMIT 3"
    ),
    (
        "SELECT count(DISTINCT store) AS stores, stddev(quantity) AS spread, "
        "sum(price) FILTER (WHERE channel = 'c1') AS web FROM sales WHERE {when}"
    ),
    (
        "SELECT floor(extract(epoch FROM {t}) / 86400) * 86400 AS time, min(price) AS low "
        "FROM sales WHERE {when} GROUP BY 1"
    ),
    (
        "SELECT CAST(tz AT TIME ZONE 'Asia/Tokyo' AS DATE) AS day, count(quantity) AS n "
        "FROM sales WHERE {when} GROUP BY 1"
    ),
    (
        "SELECT region, sum(price) AS total FROM sales LEFT JOIN stores USING (store) "
        "WHERE {when} GROUP BY region"
    ),
    (
        "SELECT count(*) AS n FROM sales WHERE {when} "
        "AND store IN (SELECT store FROM stores WHERE region = 'r1')"
    ),
    (
        "SELECT channel AS name, count(*) AS n FROM sales WHERE {when} GROUP BY 1 "
        "UNION ALL SELECT region, sum(store)::BIGINT FROM stores GROUP BY 1"
    ),
    "SELECT count(DISTINCT id) AS n FROM sales LEFT JOIN stores USING (store) WHERE {when}",
    "SELECT * FROM sales WHERE {when} ORDER BY ts DESC LIMIT 5",
)
_PORTABLE: Final = _TILES[:2]
"""The tiles that mean the same in all three dialects."""
KINDS: Final = {
    "expression": (
        "SELECT payload->>'kind' AS kind, count(*) AS n FROM sales WHERE {when} "
        "GROUP BY 1 ORDER BY 1"
    ),
    "distinct": "SELECT count(DISTINCT customer) AS n FROM sales WHERE {when}",
    "dictionary": "SELECT count(DISTINCT login) AS n FROM sales WHERE {when}",
    "two counts": (
        "SELECT count(DISTINCT login) AS n, count(DISTINCT store) AS m FROM sales WHERE {when}"
    ),
    "quotient": (
        "SELECT sum(CASE WHEN customer > 99 THEN 60 // (quantity - 1) END) AS n FROM sales "
        "WHERE {when} AND quantity > 1"
    ),
    "percentile": (
        "SELECT median(quantity) AS m, quantile_disc(quantity, 0.9) AS q FROM sales WHERE {when}"
    ),
    "attribute": (
        "SELECT region, sum(price) AS total FROM sales JOIN stores ON sales.store = stores.store "
        "WHERE {when} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 2"
    ),
    "outer attribute": _TILES[7],
    "computed attribute": (
        "SELECT date_trunc('month', opened) AS cohort, area // 50 AS size, sum(price) AS total "
        "FROM sales JOIN stores ON sales.store = stores.store "
        "WHERE {when} AND opened >= '2020-01-31' AND region <> 'r9' GROUP BY 1, 2 ORDER BY 1, 2"
    ),
    "semi join": (
        "SELECT sum(price) AS total FROM sales WHERE {when} "
        "AND store IN (SELECT store FROM stores WHERE region = 'r1')"
    ),
    "conditional attribute": (
        "SELECT region, sum(price) AS total FROM sales LEFT JOIN stores "
        "ON sales.store = stores.store AND region <> 'r2' WHERE {when} GROUP BY 1 ORDER BY 1"
    ),
    "measure of attribute": (
        "SELECT sum(price * area) AS weight, count(DISTINCT area) AS areas "
        "FROM sales JOIN stores ON sales.store = stores.store WHERE {when}"
    ),
    "duration": "SELECT avg(date_diff('minute', ts, shipped)) AS wait FROM sales WHERE {when}",
    "age": "SELECT sum(price * (DATE '2040-01-01' - ts::DATE)) AS n FROM sales WHERE {when}",
    "list": (
        "SELECT tag, count(*) AS n FROM sales, unnest(tags) AS u(tag) WHERE {when} "
        "GROUP BY 1 ORDER BY 1"
    ),
    "joined subquery": (
        "SELECT sum(price * n) AS total FROM sales, (SELECT count(*) AS n FROM stores) AS s "
        "WHERE {when}"
    ),
    "guarded filter": "SELECT count(*) AS n FROM sales WHERE {when} AND quantity % 2 = 1",
    "stored condition": "SELECT count(*) AS n FROM sales WHERE {when} AND price > 12.5",
    "subquery": (
        "SELECT max(total) AS best FROM (SELECT date_trunc('day', ts), sum(price) AS total "
        "FROM sales WHERE {when} GROUP BY 1)"
    ),
    "regrouped": "SELECT count(*) AS n FROM (SELECT DISTINCT customer FROM sales WHERE {when}) s",
    "latest row": (
        "SELECT channel, ts, price FROM (SELECT *, row_number() OVER (PARTITION BY channel "
        "ORDER BY ts DESC) AS n FROM sales WHERE {when}) s WHERE n = 1 ORDER BY 1"
    ),
    "union": (
        "SELECT count(*) AS n, sum(price) AS total FROM (SELECT price FROM sales WHERE {when} "
        "UNION ALL SELECT price FROM sales WHERE {when} AND channel = 'web') s"
    ),
}
"""A tile for each kind of query that a rollup can serve."""
SHARING: Final = {
    "own condition": "SELECT sum(price) AS total FROM sales WHERE {when} AND channel = 'c1'",
    "outer query": (
        "SELECT g.channel, sum(g.n) OVER (ORDER BY g.channel) AS n FROM (SELECT s.channel, "
        "sum(s.price) AS n FROM sales AS s WHERE {when} GROUP BY 1) AS g ORDER BY 1"
    ),
}
"""A tile for each kind of query that shares a scan although it differs from the rest of a page."""
_PAGE: Final = (
    *_TILES[:3],
    _TILES[10],
    "SELECT count(*) FILTER (WHERE payload->>'kind' = 'buy') AS n FROM sales WHERE {when}",
    "SELECT count(*) AS n FROM sales JOIN stores ON sales.store = stores.store WHERE {when}",
)
PAGE_ROLLUPS: Final = tuple(
    parse_rollup(f"{name}: date_trunc('day', ts), channel, {rest}")
    for name, rest in {
        "kinds": "payload->>'kind', tags; count(*), avg(date_diff('minute', ts, shipped))",
        "customers": "; bitstring_agg(customer, 0, 499), count(customer)",
        "logins": "; bitstring_agg(login), bitstring_agg(store, 0, 15)",
        "quantities": (
            "quantity, price > 12.5; first(price ORDER BY ts DESC), "
            "sum(60 // nullif(quantity - 1, 0)) FILTER (WHERE customer > 99), "
            "count(*) FILTER (WHERE CASE WHEN customer > 99 THEN quantity - 1 = 0 END)"
        ),
        "regions": (
            'stores[store = store].region; sum(price), sum(price * "stores[store = store].area"), '
            'bitstring_agg("stores[store = store].area", 0, 99)'
        ),
        "cohorts": (
            "ALL stores[store = store], stores[store = store].region, "
            "date_trunc('day', stores[store = store].opened), "
            '"stores[store = store].area" // 50; sum(price)'
        ),
    }.items()
)
ROLLUP_OF: Final = {
    "expression": "kinds",
    "duration": "kinds",
    "list": "kinds",
    "guarded filter": "quantities",
    "stored condition": "quantities",
    "distinct": "customers",
    "regrouped": "customers",
    "latest row": "quantities",
    "dictionary": "logins",
    "two counts": "logins",
    "quotient": "quantities",
    "percentile": "quantities",
    "attribute": "regions",
    "outer attribute": "regions",
    "semi join": "regions",
    "conditional attribute": "regions",
    "measure of attribute": "regions",
    "computed attribute": "cohorts",
}
"""The rollup that each kind must read. The subquery can read any rollup of `sum(price)`."""
LEFT_JOINS: Final = frozenset(["outer attribute", "conditional attribute"])
"""The kinds that read no rollup for the restricted viewer, because they join a masked column."""
BY_CALENDAR: Final = (
    "SELECT channel, sum(price) AS total FROM sales JOIN days ON CAST(ts AS DATE) = day "
    "WHERE {when} GROUP BY 1 ORDER BY 1"
)
NO_SHARD: Final = "SELECT * FROM sales WHERE ts < '1999-01-01'"
"""A query for which pruning rules out every shard, but whose result changes with the columns."""


def favorites(rng: random.Random) -> list[Tile]:
    """Return the queries that viewers repeat. Some differ only in a parameter or a literal."""
    by_channel = "SELECT count(*) AS n, sum(price) AS total FROM sales WHERE channel = ?"
    return [
        *(_tile(rng, sql) for sql in _TILES),
        *(_tile(rng, _PORTABLE[0], protocol) for protocol in ("postgres", "mysql")),
        *(Tile(_PORTABLE[1].format(when="1 = 1"), name) for name in ("postgres", "mysql")),
        *(Tile(by_channel, parameters=(channel,)) for channel in ("c1", "c2")),
        *(Tile("SELECT max(store) + ? AS x FROM sales", parameters=(n,)) for n in (1, 1.0)),
        *(Tile(_TILES[0].format(when=f"part = 0 AND store = {store}")) for store in (1, 2)),
        Tile(_TILES[1].format(when="ts >= current_date - 25")),
        Tile(_TILES[1].format(when="ts >= (SELECT min(day) + 2 FROM days WHERE period = 0)")),
        Tile(_TILES[1].format(when="tz < (SELECT max(tz) FROM sales) - INTERVAL 25 DAY")),
        Tile(NO_SHARD),
        Tile(BY_CALENDAR.format(when="period = 0")),
    ]


def novel(rng: random.Random) -> Tile:
    """Return a query that has probably never been run."""
    protocol = rng.choices(["flight", "postgres", "mysql"], [6, 1, 1])[0]
    return _tile(rng, rng.choice(_TILES if protocol == "flight" else _PORTABLE), protocol)


def page(rng: random.Random, *, whole_days: bool = False) -> list[Tile]:
    """Return tiles that have one new period, in which whole days are the majority."""
    start = _FIRST_DAY + dt.timedelta(days=rng.randrange(15))
    is_partial = not whole_days and rng.random() < 0.3
    time = f"{rng.randrange(24):02}:{rng.randrange(60):02}" if is_partial else "00:00"
    when = f"ts >= '{start} {time}' AND ts < '{start + dt.timedelta(days=rng.randint(25, 900))}'"
    # With this filter, most tiles can get no automatic rollup smaller than the declared one.
    when += " AND (channel IS NULL OR channel <> 'c2')"
    return [
        *(Tile(sql.format(when=when, t="ts")) for sql in _PAGE),
        *(Tile(sql.format(when=when), kind=kind) for kind, sql in (KINDS | SHARING).items()),
    ]


def by_store(rng: random.Random) -> Tile:
    """Return a query over a new, long period, for which no rollup is declared."""
    start = f"{_FIRST_DAY} 00:{rng.randrange(60):02}:{rng.randrange(60):02}"
    return Tile(_TILES[3].format(when=f"ts >= '{start}'"))


def _tile(rng: random.Random, sql: str, protocol: str = "flight") -> Tile:
    column = rng.choice(["ts", "ts", "tz"])
    unit = rng.choice([86_400, 86_400, 3600, 1])
    midnight = dt.datetime.combine(_FIRST_DAY, dt.time())
    start, end = sorted(
        midnight + dt.timedelta(seconds=rng.randrange(60 * 86_400 // unit) * unit) for _ in "ab"
    )
    when = rng.choice(
        [
            f"{column} >= '{start}' AND {column} < '{end}'",
            f"{column} BETWEEN '{start}' AND '{end}'",
            f"{column} > '{start}'",
            f"{column} <= '{end}'",
        ]
    )
    when += rng.choice(["", "", " AND channel <> 'c2'", " AND store IN (1, 5, 11)"])
    return Tile(sql.format(when=when, t=column), protocol)
