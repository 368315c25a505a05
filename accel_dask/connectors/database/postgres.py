"""Reads a consistent snapshot of a PostgreSQL table.

A READ COMMITTED transaction runs two statements. The first queries the columns, and thereby locks
the tables against TRUNCATE and ALTER. The second reads the rows.

REPEATABLE READ would be unsafe if another transaction is reloading the table with TRUNCATE and
INSERT. The snapshot would be taken before the reload commits, and the table would appear empty.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.connectors.database.postgres_types import PostgresColumn, read_column
from accel_dask.connectors.database.tables import (
    OpenTable,
    ReadColumn,
    base_of,
    batch_of,
    cast,
    identifier,
    select,
    unsupported_value,
)
from accel_dask.connectors.olap.adbc import PostgresEngine
from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS, Descriptions
from accel_dask.model.names import quoted_text

_CHECK_CLIENT_SQL: Final = (
    "SELECT set_config('client_connection_check_interval', '1s', false) "
    "WHERE current_setting('server_version_num')::int >= 140000"
)
"""SQL that makes the server cancel a running statement when its client disconnects."""
_TYPES_SQL: Final = """
WITH RECURSIVE step(place, type, arrays) AS (
    SELECT place, type, 0 FROM unnest(ARRAY[{types}]::oid[]) WITH ORDINALITY AS u(type, place)
    UNION ALL
    SELECT place, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END,
        arrays + (typtype <> 'd')::int
    FROM step JOIN pg_type t ON t.oid = type WHERE typtype = 'd' OR {is_array}
)
SELECT typname::text, typtype::text, arrays, typcollation <> 0,
    ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = type ORDER BY enumsortorder)
FROM step JOIN pg_type t ON t.oid = type WHERE typtype <> 'd' AND NOT ({is_array}) ORDER BY place
""".replace("{is_array}", "typinput = 'array_in'::regproc")
"""SQL that resolves each type to its base type, unwrapping domains and arrays."""
_COLLATIONS_SQL: Final = """
SELECT coalesce(CASE WHEN c.collprovider = 'd' THEN
        coalesce(d ->> 'datlocale', d ->> 'daticulocale', d ->> 'datcollate')
    ELSE c.collname::text END, 'C'), coalesce(c.collisdeterministic, true)
FROM unnest(ARRAY[{names}]::text[]) WITH ORDINALITY AS u(name, place)
    LEFT JOIN pg_collation c ON c.oid = name::regcollation,
    (SELECT to_jsonb(b) FROM pg_database b WHERE datname = current_database()) AS database(d)
ORDER BY place
"""
"""SQL that returns the name of each collation.

For the default collation, it returns the database's locale. Different PostgreSQL versions store
that locale in different catalog columns.
"""
_COMMENTS_SQL: Final = """
SELECT attname::text, description FROM pg_description
    LEFT JOIN pg_attribute ON attrelid = objoid AND attnum = objsubid
WHERE classoid = 'pg_class'::regclass AND objoid = {table}::regclass
"""
"""SQL that returns the comment of each column. The table's own comment has a NULL name."""
_BYTE_ORDER: Final = frozenset(
    {"c", "posix", "c.utf8", "c.utf-8", "ucs_basic", "pg_c_utf8", "pg_unicode_fast"}
)
_FIRST_DAY: Final = -2_440_588
"""PostgreSQL's earliest date (4714-11-24 BC), as a number of days relative to 1970.

The driver converts both `infinity` and `-infinity` to values before this date, which is how they
are detected.
"""
_DAY_US: Final = 86_400_000_000
_INFINITY: Final = "select nullif({0}, 'infinity')"


@contextmanager
def open_postgres(
    engine: PostgresEngine, table: str, query: str, seconds: float
) -> Iterator[OpenTable]:
    base = base_of(table, query, '"')
    with engine.session() as connection, connection.cursor() as cursor:
        engine.prepare(connection, cursor, seconds)
        cursor.execute(_CHECK_CLIENT_SQL)
        cursor.fetchall()
        cursor.execute("BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY")
        columns = tuple(map(read_column, _describe(cursor, base)))
        descriptions = _comments(cursor, base) if table else NO_DESCRIPTIONS
        yield OpenTable(columns, partial(_read, cursor, base), descriptions=descriptions)


def _comments(cursor: Any, table: str) -> Descriptions:
    cursor.execute(_COMMENTS_SQL.replace("{table}", quoted_text(table)))
    comments = dict(cursor.fetchall())
    return Descriptions.of(comments.pop(None, ""), comments.items())


def _describe(cursor: Any, base: str) -> list[PostgresColumn]:
    """Return the columns of the table or subquery `base`.

    This also locks the underlying tables against ALTER and TRUNCATE.
    """
    names = cursor.adbc_execute_schema(f"SELECT * FROM {base}").names  # noqa: S608 - owner's SQL
    if not names:
        return []
    oids = _of_null_row(cursor, base, [f"pg_typeof(q.{_quoted(name)})::oid" for name in names])
    cursor.execute(_TYPES_SQL.replace("{types}", ", ".join(oids)))
    columns, strings = {}, []
    for name, row in zip(names, cursor.fetchall(), strict=True):
        kind, category, arrays, is_collatable, labels = row
        columns[name] = PostgresColumn(
            name=name,
            type=kind + "[]" * (arrays - 1),  # an array of a domain over an array is rejected
            category=category if arrays < 2 else "b",
            is_array=arrays > 0,
            labels=tuple(labels),
        )
        strings += [name] * is_collatable
    for name, collation, is_deterministic in _collations(cursor, base, strings):
        if collation.lower() not in _BYTE_ORDER:
            columns[name] = replace(
                columns[name], collation=collation, is_deterministic=is_deterministic
            )
    numerics = [column for column in columns.values() if column.type == "numeric"]
    for column, modifier in zip(numerics, _modifiers(cursor, base, numerics), strict=True):
        columns[column.name] = replace(column, modifier=modifier)
    return list(columns.values())


def _of_null_row(cursor: Any, base: str, expressions: Sequence[str]) -> list[str]:
    """Evaluate `expressions` without reading any rows, and return the results as SQL literals.

    The expressions can refer to a row named `q`. That row has the columns of `base`, and every
    value in it is NULL.
    """
    items = ", ".join(f"quote_nullable({expression})" for expression in expressions)
    cursor.execute(
        f"SELECT {items} FROM (SELECT) AS one "  # noqa: S608 - owner's SQL
        f"LEFT JOIN (SELECT * FROM {base} LIMIT 0) AS q ON true"
    )
    return [column[0].as_py() for column in cursor.fetch_arrow_table().columns]


def _collations(cursor: Any, base: str, names: Sequence[str]) -> list[tuple[str, str, bool]]:
    """Return the collation of each column in `names`.

    Each tuple has the column name, the collation name, and whether the collation is deterministic.
    """
    if not names:
        return []
    found = _of_null_row(cursor, base, [f"pg_collation_for(q.{_quoted(name)})" for name in names])
    cursor.execute(_COLLATIONS_SQL.replace("{names}", ", ".join(found)))
    return [(name, row[0], row[1]) for name, row in zip(names, cursor.fetchall(), strict=True)]


def _modifiers(cursor: Any, base: str, numerics: Sequence[PostgresColumn]) -> list[int]:
    """Return each column's type modifier (`typmod`), which encodes precision and scale.

    The driver reports no modifier for an array column. For such a column, this function uses the
    modifier of an array element.
    """
    if not numerics:
        return []
    items = ", ".join(_quoted(column.name) + "[1]" * column.is_array for column in numerics)
    schema = cursor.adbc_execute_schema(f"SELECT {items} FROM {base}")  # noqa: S608 - owner's SQL
    return [int((field.metadata or {}).get(b"POSTGRESQL:typmod", b"-1")) for field in schema]


def _quoted(name: str) -> str:
    return identifier(name, '"')


def _read(
    cursor: Any, base: str, columns: Sequence[ReadColumn], is_empty: bool
) -> Iterator[pa.RecordBatch]:
    lists = [column for column in columns if pa.types.is_list(column.type)]
    # The driver drops the dimensions and the lower bound of an array.
    checks = [
        ReadColumn(
            column.name,
            pa.string(),
            "CASE WHEN array_ndims({0}) > 1 OR array_lower({0}, 1) <> 1 "
            "THEN array_dims({0}) END".format(_quoted(column.name)),
        )
        for column in lists
    ]
    cursor.execute(select([*columns, *checks], base, is_empty=is_empty))
    for batch in cursor.fetch_record_batch():
        for column, bounds in zip(lists, batch.columns[len(columns) :], strict=True):
            if found := pc.min(bounds).as_py():
                shape = "with multiple dimensions" if "][" in found else f"with the bounds {found}"
                remedy = "select to_jsonb({0}) or ARRAY(SELECT unnest({0}))"
                raise unsupported_value(column, f"an array {shape}", remedy)
        values = batch.columns[: len(columns)]
        yield batch_of(columns, list(map(_exact, columns, values, strict=True)))
    cursor.execute("ROLLBACK")  # release the locks before the files are written


def _exact(column: ReadColumn, values: pa.Array) -> pa.Array:
    elements = values.flatten() if pa.types.is_list(column.type) else values
    is_date = pa.types.is_date(elements.type)
    if is_date or pa.types.is_timestamp(elements.type):
        minimum = pc.min(elements.cast(pa.int32() if is_date else pa.int64())).as_py()
        if minimum is not None and minimum < _FIRST_DAY * (1 if is_date else _DAY_US):
            raise unsupported_value(column, "infinity", _INFINITY)
    return cast(column, values, {})
