"""Computes version strings for database tables. A poll detects a change by comparing these strings.

Some changes do not affect the version string, so each table is also read at least once per
`recheck_period`. If the table turns out to be unchanged, that read produces identical files and no
new epoch is created.
"""

from __future__ import annotations

import time
import zlib
from collections.abc import Callable
from typing import Any, Final

from accel_dask.connectors.database.tables import base_of
from accel_dask.connectors.olap.dbapi import OlapEngine
from accel_dask.model.names import quoted_text

_SERVER: Final = """pg_current_snapshot()::text
    || CASE WHEN EXISTS (SELECT FROM pg_foreign_table) THEN clock_timestamp()::text ELSE '' END"""
"""SQL that returns a version string for the whole server.

The string changes whenever any transaction ends. If the database has foreign tables, the string
changes on every call, because such tables can change without a local transaction.
"""
_COUNTERS_SUFFICE: Final = """current_setting('server_version_num')::int >= 150000
    AND current_setting('track_counts')::bool AND NOT pg_is_in_recovery()
    AND bool_and(NOT c.relrowsecurity
        AND (c.relkind IN ('p', 'm') OR c.relkind = 'r' AND NOT c.relhassubclass))"""
"""A SQL condition that is true if the table's statistics counters reliably show every change.

Versions before PostgreSQL 15 can report the counters late, and standbys have no counters. The
counters are also unreliable if the rows depend on other tables through a view, a row security
policy or inheritance.
"""
_RELATION: Final = """concat_ws('/', c.oid, c.xmin, pg_relation_filenode(c.oid),
    has_table_privilege(c.oid, 'SELECT'),
    (SELECT string_agg(a.xmin::text, ' ' ORDER BY a.attnum) FROM pg_attribute a
        WHERE a.attrelid = c.oid),
    pg_stat_get_tuples_inserted(c.oid), pg_stat_get_tuples_updated(c.oid),
    pg_stat_get_tuples_deleted(c.oid))"""
"""SQL that computes a table's version string.

The string is built from the table's write counters and its rows in the system catalogs. The `xmin`
of a catalog row changes whenever an ALTER or GRANT modifies that row.
"""
_DATABASE: Final = """concat_ws('/', pg_postmaster_start_time(),
    (SELECT stats_reset FROM pg_stat_database WHERE datname = current_database()),
    (SELECT string_agg(e.xmin::text, ' ' ORDER BY e.oid) FROM pg_enum e))"""
"""SQL for the database-wide part of a table's version string.

After a restart or a statistics reset, the write counters can repeat earlier values. To keep the
version string from repeating, this part changes on either event. It also includes enum labels,
because a label can change without a write to the table.
"""
_POSTGRES_SQL: Final = f"""
SELECT CASE WHEN {_COUNTERS_SUFFICE}
    THEN md5({_DATABASE} || string_agg({_RELATION}, ',' ORDER BY c.oid)) ELSE {_SERVER} END
FROM pg_class c WHERE c.oid = {{table}}::regclass
    OR c.oid IN (SELECT relid FROM pg_partition_tree({{table}}::regclass))
"""  # noqa: S608 - constants only
VERSIONED: Final = frozenset({"starrocks"})
"""The SQL dialects whose servers report a version number for each partition of a table."""
_PARTITIONS: Final = ("PartitionId", "VisibleVersion")


def postgres_version(engine: OlapEngine, table: str) -> str:
    sql = f"SELECT {_SERVER}"
    if table:
        sql = _POSTGRES_SQL.replace("{table}", quoted_text(base_of(table, "", '"')))
    with engine.cursor() as cursor:
        cursor.execute(sql)
        return str(cursor.fetchall()[0][0])


def partition_versions(cursor: Any, table: str) -> str:
    """Return a string with the current version of each partition of a StarRocks table."""
    cursor.execute(f"SHOW PARTITIONS FROM {base_of(table, '', '`')}")
    names = [column[0] for column in cursor.description]
    indexes = [names.index(name) for name in _PARTITIONS]
    rows = sorted(tuple(str(row[index]) for index in indexes) for row in cursor.fetchall())
    return ",".join(":".join(row) for row in rows)


def recheck_period(dataset: str, seconds: float, now: float) -> int:
    """Return a counter that increases by one at intervals of `seconds`.

    The intervals are offset by a hash of `dataset`, so that datasets are not all read at once.
    """
    return int(now / seconds + zlib.crc32(dataset.encode()) / 2**32)


def no_version(now: Callable[[], int] = time.time_ns) -> str:
    """Return a different version string on every call, for databases that report no version.

    Every poll then extracts the table again. If the extracted files are the same as before, the
    hosts do not reload them.
    """
    return f"at {now()}"
