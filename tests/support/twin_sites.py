"""Two tenants, the twins, that differ only in data that is hidden from their restricted users.

The twins differ in the number and the values of hidden rows, in their shards, in the labels of
ENUM types, and in the names and types of hidden columns. Their tables are large enough for the
planner's rewrites that depend on statistics.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import duckdb
import pyarrow as pa
from access_site import AccessSite, access_site

from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.datasets.dataset import ColdPolicy, Spread
from accel_dask.model.datasets.rollup import parse_rollup

VISIBLE_ROWS: Final = 6_000
HIDDEN_ROWS: Final = (70_000, 144_000)
COLUMNS: Final = ("id", "clinic", "ward", "region", "code", "email", "fee", "day", "seen", "stage")
"""The visible columns of the tables in `FACTS`."""
FACTS: Final = ("visits", "spread", "cold", "notes", "ledger")
"""Tables with the same visible data. `notes` has no hidden rows, and `ledger` no hidden columns."""
HIDDEN_COLUMNS: Final = ("diagnosis", "remark", "born", "alarm", "level", "priority")
"""The names of hidden columns. Some of them exist on only one side, or also in `wards`."""
HIDDEN_LABELS: Final = ("flu", "gout", "mumps", "rabies", "withdrawn", "gold", "iron")
STAGES: Final = ("triage", "admitted", "done")
PRIORITIES: Final = ("low", "medium", "high")
USERS: Final = {
    "ann": "clinic = claim('clinic')",
    "meg": "clinic IN (SELECT clinic FROM members WHERE login = claim('sub') AND level > 'basic')",
}
"""The row policy of each user. Both users see the rows of clinic 1."""

_BILLING: Final = (
    "SELECT v.id, v.clinic, v.ward, w.name AS region, v.code, left(v.email, 1) AS email, v.fee, "
    "v.day, v.seen, v.stage FROM visits v JOIN wards w ON v.ward = w.ward"
)
_ROLLUPS: Final = (
    "daily: clinic, region, date_trunc('day', seen); count(*), sum(fee), max(fee)",
    "wards: clinic, wards[ward = ward].name, date_trunc('day', seen); sum(fee), max(fee)",
    "latest: clinic, code; first(fee + length(email) ORDER BY id DESC)",
    "computed: clinic, fee > 50, length(email), length(diagnosis::TEXT); sum(fee), max(fee)",
)


def _enum(*labels: str) -> str:
    return f"ENUM{labels!r}"


def _rows(count: int, clinic: str, first_id: int, days: int, extreme: str = "false") -> str:
    """Return a query for `count` visits. Those that satisfy `extreme` have unusual values."""
    return f"""
        SELECT
            ({first_id} + i * {60_000 // count or 1})::BIGINT AS id, ({clinic})::INTEGER AS clinic,
            (hash(i, 1) % 4)::INTEGER AS ward,
            if({extreme}, 'Atlantis', ['EU', 'US', 'APAC'][(hash(i, 2) % 3)::INT + 1]) AS region,
            if({extreme}, 'secret', (hash(i, 3) % 9)::VARCHAR) AS code,
            chr(97 + (hash(i, 4) % 3)::INT) AS email,
            if({extreme}, 4611686018427387904, nullif(hash(i, 5) % 100, 99))::BIGINT AS fee,
            DATE '2026-03-01' + (i * {days} // {count} - {days // 2})::INTEGER AS day,
            (day::TIMESTAMP + to_minutes((hash(i, 6) % 1440)::INT)) AT TIME ZONE 'UTC' AS seen,
            if({extreme}, 'withdrawn', {list(STAGES)}[(hash(i, 7) % 3)::INT + 1]) AS stage
        FROM range({count}) AS t(i)"""


_VISIBLE: Final = _rows(VISIBLE_ROWS, "1", 0, 90)
_WARDS: Final = f"""
    SELECT i::INTEGER AS ward, ['EU', 'US', 'APAC', 'EU'][i + 1] AS name,
        {list(PRIORITIES)}[i % 3 + 1]::{_enum(*PRIORITIES)} AS priority,
        ['flu', 'cold', 'gout', 'none'][i + 1] AS diagnosis,
        TIMESTAMP_NS '2020-01-01' AS opened
    FROM range(4) AS t(i)"""
_SHARED: Final = "SELECT n FROM range(100) AS t(n)"
"""A table that is spread over both hosts, and that every user can read in full."""


def _stored(side: int, rows: str) -> str:
    """Return a query for `rows` as one side stores them, with that side's hidden columns."""
    stages = _enum(*STAGES, *["withdrawn"] * side)
    labels = (("flu", "gout"), ("rabies", "mumps", "flu"))[side]
    more = (
        f"'high'::{_enum('high', 'gold')} AS priority, 'x' AS remark",
        "seen::TIMESTAMP_NS AS remark, day AS born, TIME '07:00' AS alarm",
    )[side]
    return f"""
        SELECT * REPLACE (email || '@{side}' || id AS email, stage::{stages} AS stage),
            {list(labels)}[id % 2 + 1]::{_enum(*labels)} AS diagnosis, {more}
        FROM ({rows}) ORDER BY day, id"""


def _shards(database: duckdb.DuckDBPyConnection, sql: str, count: int = 1) -> list[pa.Table]:
    """Return the rows of `sql` in `count` parts. ENUM columns become ordered dictionaries."""
    table = database.sql(sql).to_arrow_table().combine_chunks()
    for at, column in enumerate(table.columns):
        if pa.types.is_dictionary(column.type):
            (chunk,) = column.chunks
            ordered = pa.DictionaryArray.from_arrays(chunk.indices, chunk.dictionary, ordered=True)
            table = table.set_column(at, table.column_names[at], ordered)
    size = -(-table.num_rows // count)
    return [table.slice(start, size) for start in range(0, table.num_rows, size)]


def _populate(site: AccessSite, database: duckdb.DuckDBPyConnection, side: int) -> None:
    hidden = (
        _rows(HIDDEN_ROWS[0], "2", 1, 80),
        _rows(HIDDEN_ROWS[1], "nullif(2 + i % 4, 5)", -7_001, 400, "i % 1000 = 7"),
    )[side]
    rows, count = f"{_VISIBLE} UNION ALL {hidden}", 2 + 2 * side
    shards = _shards(database, _stored(side, rows), count)
    ledger = _shards(database, f"FROM ({rows}) ORDER BY day, id", count)
    levels = _enum("basic", *[("gold", "iron"), ("iron", "plus", "gold")][side])
    members = f"""
        SELECT login, clinic, level::{levels} AS level FROM (VALUES
            ('meg', 1, 'gold'), ('meg', 2, 'basic'), ('eve', {2 + side}, 'iron')
        ) AS t(login, clinic, level)"""
    site.serve("wards", _shards(database, _WARDS), spread=Spread.EVERYWHERE)
    site.serve("shared", _shards(database, _SHARED, 4), spread=Spread.SPREAD)
    site.serve("members", _shards(database, members), spread=Spread.EVERYWHERE)
    site.serve("notes", _shards(database, _stored(side, _VISIBLE)), spread=Spread.EVERYWHERE)
    site.serve(
        "visits", shards, spread=Spread.EVERYWHERE, rollups=tuple(map(parse_rollup, _ROLLUPS))
    )
    site.serve("ledger", ledger, spread=Spread.EVERYWHERE)
    site.serve("spread", shards, spread=Spread.SPREAD)
    site.serve("cold", shards, cold=ColdPolicy.ALLOW, hot_shards=1)
    site.switch()
    site.define_view("billing", _BILLING)
    masks = (Mask(column="email", expression="left(email, 1)"),)
    for user, where in USERS.items():
        site.role(
            user,
            *(Grant(table=name, columns=COLUMNS, where=where, masks=masks) for name in FACTS[:3]),
            Grant(
                table="notes",
                columns=COLUMNS,
                masks=(*masks, Mask(column="stage", expression="stage")),
            ),
            Grant(table="ledger", where=where),
            Grant(table="billing", where=where),
            Grant(table="wards"),
            Grant(table="shared"),
        )
        site.user(user, user, clinic="1")


@dataclass(frozen=True)
class Twins:
    sites: tuple[AccessSite, ...]
    oracle: duckdb.DuckDBPyConnection
    """A database that has only the visible data."""


@contextmanager
def twin_sites(directory: Path) -> Iterator[Twins]:
    with ExitStack() as stack:
        database = stack.enter_context(duckdb.connect(config={"threads": 1}))
        database.execute("SET TimeZone = 'UTC'")
        sites = tuple(stack.enter_context(access_site(directory / str(side))) for side in (0, 1))
        for side, site in enumerate(sites):
            _populate(site, database, side)
        database.execute(f"CREATE TABLE wards AS {_WARDS}; CREATE TABLE visits AS {_VISIBLE}")
        views = {**dict.fromkeys(FACTS[1:], "FROM visits"), "billing": _BILLING, "shared": _SHARED}
        for name, sql in views.items():
            database.execute(f"CREATE VIEW {name} AS {sql}")
        yield Twins(sites, database)
