"""Schema changes without a new snapshot.

Sail reads the snapshot with its original schema, and must still return the same rows as memory.
"""

from __future__ import annotations

import math
import random
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
import pytest
from olap_world import KINDS, TENANT, EngineWorld, Worlds, compile_sql, schema_of
from pyiceberg.table import Table as IcebergTable
from pyiceberg.types import DecimalType, DoubleType, LongType
from test_source_iceberg import Lake, rows_of

from accel_dask.model.datasets.snapshot import SourceSnapshot
from accel_dask.model.ids import DatasetId
from accel_dask.sql.fallback.dialects import dialect_named
from accel_dask.sql.fallback.engine_types import check_columns
from accel_dask.sql.fallback.from_clause import Table
from accel_dask.sql.fallback.write import EngineTable

pytestmark = [pytest.mark.contract, pytest.mark.slow]

CHANGES = ("swap", "rename", "drop and add again", "add", "append", "move")


@pytest.fixture(scope="module", params=[kind for kind in KINDS if kind in {"sail", "trino"}])
def pinned(request: pytest.FixtureRequest, worlds: Worlds) -> EngineWorld:
    return worlds.start(request.param)


def change(table: IcebergTable, kind: str, draw: random.Random) -> None:
    table.refresh()
    names = [field.name for field in table.schema().fields]
    first, second = draw.sample(names, 2)
    if kind == "append":
        rows = {name: [draw.randrange(100) for _ in range(3)] for name in names}
        table.append(pa.table(rows))
        return
    with table.update_schema(allow_incompatible_changes=True) as update:
        if kind == "rename":
            update.rename_column(first, f"{first}{draw.randrange(100)}")
        elif kind == "add":
            update.add_column(f"n{len(names)}_{draw.randrange(100)}", LongType())
        elif kind == "swap":
            update.rename_column(first, "_")
        elif kind == "move":
            update.move_after(first, second)
        else:
            update.delete_column(first)
    if kind == "swap":
        for old, new in ((second, first), ("_", second)):
            with table.update_schema() as update:
                update.rename_column(old, new)
    elif kind == "drop and add again":
        with table.update_schema() as update:
            update.add_column(first, LongType())


@pytest.mark.parametrize(
    "kinds",
    [
        *((kind,) for kind in CHANGES),
        *(tuple(random.Random(seed).choices(CHANGES, k=4)) for seed in range(8)),
    ],
    ids=", ".join,
)
def test_the_pinned_engine_reads_what_memory_holds(
    pinned: EngineWorld, tmp_path: Path, kinds: tuple[str, ...]
) -> None:
    lake, draw = Lake(tmp_path), random.Random(repr(kinds))
    start = pa.table({"price": [10, 20], "cost": [60, 70], "tax": [1, None]})
    table = lake.catalog.create_table("ns.t", schema=start.schema)
    table.append(start)
    for kind in kinds:
        change(table, kind, draw)
    planned = lake.plan()
    names = [column.name for column in planned.columns]
    memory = rows_of(lake.load(planned))
    assert_the_same(pinned, table, planned, names, memory)


def test_the_pinned_engine_reads_promoted_columns_as_memory_does(
    pinned: EngineWorld, tmp_path: Path
) -> None:
    """The engine sees the columns with their earlier types."""
    lake = Lake(tmp_path)
    kinds = (pa.int32(), pa.float32(), pa.decimal128(9, 2))
    values = ([2**31 - 1, -5, None], [0.1, math.nan, 2.5], [Decimal("9999999.99"), None, 1])
    arrays = [pa.array(found, kind) for found, kind in zip(values, kinds, strict=True)]
    start = pa.Table.from_arrays(arrays, names=["i", "f", "d"])
    table = lake.catalog.create_table("ns.t", schema=start.schema)
    table.append(start)
    with table.update_schema() as update:
        update.update_column("i", LongType())
        update.update_column("f", DoubleType())
        update.update_column("d", DecimalType(18, 2))
    planned = lake.plan()
    memory = lake.load(planned)
    asked = ["i", "f", "d", "i + i AS i2", "f * f AS f2", "d + d AS d2"]
    expected = duckdb.from_arrow(memory).query("t", f"SELECT {', '.join(asked)} FROM t")
    assert_the_same(pinned, table, planned, asked, expected.fetchall())


def assert_the_same(
    pinned: EngineWorld, table: IcebergTable, planned: SourceSnapshot, asked: list[str],
    expected: list[tuple[Any, ...]],
) -> None:  # fmt: skip
    """Assert that the engine and memory return the same result."""
    name = f"t{abs(hash(table.location()))}"
    pinned.server.register(name, table.location())
    pinned.names[name] = (name,)
    pinned.snapshots[name] = planned.snapshot_id.snapshot
    pinned.renamed[name] = planned.names_in_snapshot
    query = compile_sql(
        f"SELECT {', '.join(asked)} FROM {name}",
        {name: Table(DatasetId(TENANT, name), planned.columns)},
    )
    (scan,) = query.scans
    dialect = pinned.server.dialect
    quoted = dialect_named(dialect)({}).table(EngineTable((name,), planned.snapshot_id.snapshot))
    found = pinned.engine.columns((name,), quoted)
    renamed = dict(planned.names_in_snapshot)
    check_columns(scan, found, dialect, quoted, by_arrow=True, is_pinned=True, renamed=renamed)
    answer = pinned.ask_sql(pinned.sql(query, is_pinned=True), schema_of(query)).rows
    assert sorted(answer, key=repr) == sorted(expected, key=repr)
