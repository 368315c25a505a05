"""Tables of edge-case values and MySQL queries over them, for comparisons with real servers."""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Iterable, Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pymysql

ROWS = 120
IGNORING_CASE = "ignoring case"
"""The section of the cases that runs with a case-insensitive collation."""
_DAYS = [dt.date(year, 1, 1) + dt.timedelta(n) for year in range(2015, 2024) for n in range(-4, 7)]
_MOMENTS = [
    "2024-01-31 23:59:59.999999", "2024-02-29 00:00:00", "2021-01-03 12:30:45.5",
    "1999-12-31 01:02:03", "2023-03-31 13:00:00.000001", "2024-03-31 01:30:00",
]  # fmt: skip
_COLUMNS: dict[str, tuple[str, pa.DataType, list[Any]]] = {
    "id": ("BIGINT", pa.int64(), list(range(ROWS))),
    "i": ("INT", pa.int32(), [0, 1, -1, 2, 3, -7, 15, 25, 2**31 - 1, -(2**31), None]),
    "k": ("TINYINT", pa.int8(), [0, 1, -2, 3, 127, -128, 7, None]),
    "n": (
        "DECIMAL(12,2)", pa.decimal128(12, 2),
        [*map(Decimal, ["0", "2.5", "-2.5", "0.05", "1234567.89", "-0.99"]), None],
    ),
    "x": ("DOUBLE", pa.float64(), [0.0, 2.5, -3.5, 0.1, 1.005, 1e9, 0.125, 1e-7, None]),
    "f": ("FLOAT", pa.float32(), [0.1, 2.5, -1.0, None]),
    "b": ("BOOLEAN", pa.bool_(), [True, False, None]),
    "s": (
        "VARCHAR(400)", pa.string(),
        ["", "a", "A", "a ", " é😀", "a,b,c", "50%_", "it's", "a\\b", "Straße", "a\n", "z" * 300,
         None],
    ),
    "bin": ("BLOB", pa.binary(), [b"", b"a", b"\0\xff", b"A", None]),
    "d": ("DATE", pa.date32(), [*_DAYS, dt.date(2024, 2, 29), dt.date(2023, 1, 31), None]),
    "ts": ("DATETIME(6)", pa.timestamp("us"), [*map(dt.datetime.fromisoformat, _MOMENTS), None]),
    "tz": ("DATETIME(6)", pa.timestamp("us", "UTC"), [*map(dt.datetime.fromisoformat, _MOMENTS)]),
    "tm": ("TIME(6)", pa.time64("us"), [dt.time(), dt.time(23, 59, 59, 5), None]),
}  # fmt: skip
T = pa.table(
    {
        name: pa.array([values[row % len(values)] for row in range(ROWS)], kind)
        for name, (_, kind, values) in _COLUMNS.items()
    }
)
TABLES = {"t": T, "u": T.select(["s", "id", "k"]).slice(3, 12)}


def connect(port: int, user: str = "acme", **options: Any) -> pymysql.Connection:
    """Connect to the gateway of a `World`."""
    options = {"password": f"secret-of-{user}", "autocommit": True, **options}
    return pymysql.connect(host="127.0.0.1", port=port, user=user, **options)


def ask(connection: pymysql.Connection, sql: str, *values: Any) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(sql, values or None)
        return list(cursor.fetchall())


def load(server: pymysql.Connection, collation: str) -> None:
    """Create the tables on a real server, and apply the gateway's session settings."""
    ask(server, f"SET NAMES utf8mb4 COLLATE {collation}, time_zone = '+00:00'")
    ask(server, "SET group_concat_max_len = 1000000")
    for name, table in TABLES.items():
        columns = ", ".join(f"{column} {_COLUMNS[column][0]}" for column in table.column_names)
        ask(server, f"CREATE TABLE {name} ({columns}) COLLATE {collation}")
        rows = [tuple(row.values()) for row in table.to_pylist()]
        ask(server, f"INSERT INTO {name} VALUES {', '.join(['%s'] * len(rows))}", *rows)


def collate(gateway: pymysql.Connection, server: pymysql.Connection, collation: str) -> None:
    """Give the server's tables and both sessions the server's `collation`, or its equivalent."""
    ask(gateway, f"SET collation_connection = {'utf8mb4_bin' if 'bin' in collation else 'DEFAULT'}")
    if ask(server, "SELECT COLLATION(MAX(s)) FROM t") != [(collation,)]:
        ask(server, f"SET NAMES utf8mb4 COLLATE {collation}")
        for name in TABLES:
            ask(server, f"ALTER TABLE {name} CONVERT TO CHARACTER SET utf8mb4 COLLATE {collation}")


def cases() -> dict[str, list[str]]:
    """Return the queries of `mysql_cases.txt` by section heading."""
    found: dict[str, list[str]] = {}
    for section in Path(__file__).with_suffix(".txt").read_text().split("\n## ")[1:]:
        heading, *lines = section.strip().splitlines()
        found[heading] = [
            line
            if line.startswith(("SELECT", "WITH", "(SELECT"))
            else f"SELECT {line} FROM t ORDER BY id"
            for line in lines
        ]
    return found


def _is_same(ours: Any, theirs: Any) -> bool:
    if isinstance(ours, float) and isinstance(theirs, float):
        return math.isclose(ours, theirs, rel_tol=1e-12)
    if isinstance(ours, Decimal) and isinstance(theirs, Decimal):  # real servers can return -0.00
        return ours == theirs and ours.same_quantum(theirs)
    return type(ours) is type(theirs) and ours == theirs


def differences_in_section(
    gateway: pymysql.Connection, mariadb: pymysql.Connection, heading: str
) -> Iterator[str]:
    """Yield the differences from MariaDB in one section, under the collation that it assumes."""
    collation = "uca1400_nopad_ai_ci" if heading == IGNORING_CASE else "nopad_bin"
    collate(gateway, mariadb, f"utf8mb4_{collation}")
    return differences(gateway, mariadb, cases()[heading])


def differences(
    gateway: pymysql.Connection, server: pymysql.Connection, queries: Iterable[str]
) -> Iterator[str]:
    """Yield the differences in names, types, scale, values or order, at most one per column."""
    for sql in queries:
        with gateway.cursor() as ours, server.cursor() as theirs:
            try:
                counts = theirs.execute(sql), ours.execute(sql)
            except pymysql.Error as error:
                yield f"{sql}: {error}"
                continue
            names, expected = ([c[0] for c in cursor.description] for cursor in (ours, theirs))
            if counts[0] != counts[1] or names != expected:
                yield f"{sql}: {counts[1]} rows of {names}, not {counts[0]} of {expected}"
                continue
            rows = list(zip(ours.fetchall(), theirs.fetchall(), strict=True))
        for at, name in enumerate(names):
            for row, (a, b) in enumerate(rows):
                if not _is_same(a[at], b[at]):
                    yield f"{sql[:40]}: {name} is {a[at]!r:.60} in row {row}, not {b[at]!r:.60}"
                    break
