"""A client transport that runs statements on a real fallback engine, as a gateway would.

Statements outside the portable subset are rejected. All others are translated to the fallback
engine's dialect and run there.
"""

from __future__ import annotations

import datetime as dt
import math
from collections.abc import Collection, Mapping
from contextlib import closing
from typing import Any, Final

import pyarrow as pa
from client_world import LocalResult, LocalTransport
from olap_world import LIMITS, TENANT, EngineWorld, columns_of, compile_sql, schema_of

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.sql.fallback.compile import PortableQuery
from accel_dask.sql.fallback.dialects import dialect_named
from accel_dask.sql.fallback.from_clause import Table

_TYPES: Final[Mapping[str, Mapping[str, str]]] = {
    "postgresql": {"DOUBLE": "double precision", "VARCHAR": "text"},
    "mariadb": {"VARCHAR": "varchar(200)", "TIMESTAMP": "datetime(6)", "BOOLEAN": "tinyint(1)"},
    "sail": {"VARCHAR": "STRING", "TIMESTAMP": "TIMESTAMP_NTZ"},
}
_NAN: Final = {
    "postgresql": "CAST('NaN' AS double precision)",
    "mariadb": "NULL",
    "sail": "CAST('NaN' AS DOUBLE)",
}
_NON_PORTABLE_TYPE: Final = "TIMESTAMP WITH TIME ZONE"


class EngineTransport(LocalTransport):
    """A transport that copies each table to the fallback engine when it is first queried."""

    def __init__(self, world: EngineWorld) -> None:
        super().__init__()
        self.answered = 0
        self._world = world
        self._writer = dialect_named(world.server.dialect)({})
        self._rows: dict[str, pa.Table] = {}
        self._copied: set[str] = set()
        self._made: dict[str, tuple[Column, ...]] = {}
        is_sail = world.name == "sail"
        self._connection = None if is_sail else world.server.connect()

    def put(
        self, name: str, table: pa.Table, sort_by: tuple[str, ...] = (), *, loaded: bool = False,
        nullable: Collection[str] = (),
    ) -> None:  # fmt: skip
        # Only datasets have a fallback engine, and it has their rows as stored in the source.
        super().put(name, table, sort_by, loaded=True, nullable=nullable)
        self._rows[name] = table
        self._copied.discard(name)

    def query(
        self, sql: str, *, timeout_ms: int, headers: Mapping[str, str], name: str
    ) -> LocalResult:
        self.sent.append(sql)
        tables = {
            one: Table(DatasetId(TENANT, one), columns_of(self.database, f'"{one}"'))
            for one in self.schemas
        }
        query = compile_sql(sql, tables)
        for scan in query.scans:
            self._copy_table(scan.dataset.name)
        answer = LocalResult(self._run(query))
        self.answered += 1
        return answer

    def _run(self, query: PortableQuery) -> pa.Table:
        schema = schema_of(query)
        with closing(self._world.engine.run(self._world.sql(query), schema, LIMITS)) as stream:
            batches = []
            while (batch := stream.read()) is not None:
                batches.append(batch)
        return pa.Table.from_batches(batches, schema)

    def _copy_table(self, name: str) -> None:
        if name in self._copied:
            return
        columns = tuple(
            one for one in columns_of(self.database, f'"{name}"') if one.type != _NON_PORTABLE_TYPE
        )
        self._world.names[name] = {
            "postgresql": ("public", name), "mariadb": ("accel", name), "sail": (name,)
        }[self._world.name]  # fmt: skip
        rows = self._rows[name].select([one.name for one in columns]).to_pylist()
        values = ", ".join(f"({', '.join(map(self._literal, row.values()))})" for row in rows)
        if self._world.name == "sail":
            self._make_view(name, columns, values)
        else:
            self._fill(name, columns, values)
        self._copied.add(name)

    def _make_view(self, name: str, columns: tuple[Column, ...], values: str) -> None:
        casts = ", ".join(
            f"CAST(v.c{index} AS {self._type(one)}) AS {self._writer.quote(one.name)}"
            for index, one in enumerate(columns)
        )
        names = ", ".join(f"c{index}" for index in range(len(columns)))
        empty = f"({', '.join(['NULL'] * len(columns))})"
        where = "" if values else " WHERE false"
        self._world.server.execute(
            f"CREATE OR REPLACE TEMP VIEW {self._writer.quote(name)} AS "
            f"SELECT {casts} FROM VALUES {values or empty} AS v({names}){where}"
        )

    def _fill(self, name: str, columns: tuple[Column, ...], values: str) -> None:
        assert self._connection is not None
        quoted = self._writer.quote(name)
        with self._connection.cursor() as cursor:
            if self._made.get(name) == columns:
                cursor.execute(f"DELETE FROM {quoted}")
            else:
                types = ", ".join(
                    f"{self._writer.quote(one.name)} {self._type(one)}" for one in columns
                )
                cursor.execute(f"DROP TABLE IF EXISTS {quoted}")
                cursor.execute(f"CREATE TABLE {quoted} ({types})")
                self._made[name] = columns
            if values:
                cursor.execute(f"INSERT INTO {quoted} VALUES {values}")

    def _type(self, column: Column) -> str:
        return _TYPES[self._world.name].get(column.type, column.type)

    def _literal(self, value: Any) -> str:
        match value:
            case None:
                return "NULL"
            case bool():
                return str(value).upper()
            case float():
                if math.isnan(value):
                    return _NAN[self._world.name]
                return repr(value) if "e" in repr(value) else f"{value!r}e0"
            case int():
                return str(value)
            case dt.datetime():
                return f"'{value.isoformat(' ', 'microseconds')}'"
            case dt.date():
                return f"'{value.isoformat()}'"
            case _:
                return self._writer.text(str(value))

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        super().close()
