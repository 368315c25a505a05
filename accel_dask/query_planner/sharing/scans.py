"""Combines tiles that have the same source into one statement.

The statement groups the source once, by the keys of all tiles. It then merges those groups for each
tile's set of keys. Doing so for the rows themselves would be slower than separate statements.
DuckDB computes every value, including a key for sorting, so the gateway only has to select a tile's
rows and compare bytes.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from accel_dask.model.datasets.time_grains import GRAIN_SECONDS
from accel_dask.query_planner.distribute.templates import Run
from accel_dask.query_planner.plan import Fragment
from accel_dask.query_planner.prune.outliers import typical_range
from accel_dask.query_planner.sharing.tiles import KeyColumn, Tile
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.constants import SECOND
from accel_dask.sql.printers.duckdb import restore_parameters

_SET: Final = "accel_set"
_MAX_TILES: Final = 32
_MAX_KEYS: Final = 16
_FEW_GROUPS: Final = 30_000
"""Merging this many groups of a shard costs less than the statements that it replaces."""
_MAX_GROUPS: Final = 500_000
_ROWS_PER_GROUP: Final = 8
"""With more than `_FEW_GROUPS`, a scan is shared only if its groups have this many rows."""


class SharedScan(Struct, frozen=True):
    """The statement for several tiles, and the layout of its result."""

    fragment: Fragment
    tiles: int
    sets: Mapping[frozenset[str], int]
    """For each `Tile.grouping`, the value of the first result column in its rows."""
    columns: Mapping[str, int]
    """The index of the result column of each expression in `Tile.outputs`."""

    def covers(self, tile: Tile) -> bool:
        """Return whether the result has all rows and columns of a `tile` with the same source."""
        return tile.grouping in self.sets and all(map(self.columns.__contains__, tile.outputs))


def is_worth_sharing(tiles: Sequence[Tile], run: Run) -> bool:
    """Return whether statistics predict that the last tile should join the scan of the others."""
    if len(tiles) > _MAX_TILES or len({name for tile in tiles for name in tile.keys}) > _MAX_KEYS:
        return False
    rows = max(scan.route.shards[_largest_shard(scan)].rows or 0 for scan in run.scans)
    if rows <= _FEW_GROUPS:
        return True
    *others, added = [tile.template.key_columns for tile in tiles]
    if not added or added in others:
        return True
    limit = max(_FEW_GROUPS, min(rows / _ROWS_PER_GROUP, _MAX_GROUPS))
    # The groups of each single tile are sent to the gateway.
    return _groups(added, run) <= _FEW_GROUPS and _groups(added.union(*others), run) <= limit


def _largest_shard(scan: Scan) -> int:
    return max(scan.shards, key=lambda index: scan.route.shards[index].rows or 0)


def _groups(columns: Iterable[KeyColumn], run: Run) -> float:
    """Estimate the combinations of `columns` in a shard, assuming that they are independent."""
    values: dict[int, dict[str, float]] = {}
    for table, name, grain in columns:
        if table < 0:
            return math.inf
        own = values.setdefault(table, {})
        own[name] = max(own.get(name, 1), _distinct_values(run.datasets[table], name, grain))
    return math.prod(
        min(math.prod(own.values()), max(run.scans[table].rows or math.inf, 1))
        for table, own in values.items()
    )


def _distinct_values(scan: Scan, name: str, grain: str) -> float:
    route = scan.route
    index = next((n for n, column in enumerate(route.columns) if column.name == name), None)
    if index is None:
        return math.inf
    count = (route.distinct_values and route.distinct_values[index]) or math.inf
    times = typical_range(route, index, [_largest_shard(scan)]) if grain else None
    return min(count, (times[1] - times[0]) / SECOND / GRAIN_SECONDS[grain] + 1) if times else count


def shared_scan(tiles: Sequence[Tile], run: Run, alone: Fragment) -> SharedScan:
    """Return the statement that computes `tiles`.

    The source is that of the first tile, for which `run` and the fragment `alone` were planned.
    """
    keys = {name: sql for tile in tiles for name, sql in tile.keys.items()}
    partials = {name: sql for tile in tiles for name, sql in tile.partials.items()}
    sets = {one: n for n, one in enumerate(dict.fromkeys([tile.grouping for tile in tiles]))}
    outputs = dict.fromkeys([sql for tile in tiles for sql in tile.outputs])
    read = {table: [*names] for table, names in run.filtered.items()}
    for table, names in (both for tile in tiles for both in tile.template.columns.items()):
        read.setdefault(table, []).extend(names)
    source = tiles[0].template.source.fill(replace(run, filtered=read))
    inner = ", ".join([f"{sql} AS {name}" for name, sql in (keys | partials).items()])
    by_keys = f" GROUP BY {', '.join([str(n + 1) for n in range(len(keys))])}" if keys else ""
    sql = _merged(f"SELECT {inner} {source}{by_keys}", [*keys, *partials], [*sets], outputs)
    hot = tuple([executor for executor in alone.candidates if not executor.is_cold])
    fragment = replace(alone, sql=restore_parameters(sql), candidates=hot)
    return SharedScan(fragment, len(tiles), sets, {sql: n for n, sql in enumerate(outputs, 1)})


def _merged(
    groups: str, columns: Sequence[str], sets: Sequence[frozenset[str]], outputs: Iterable[str]
) -> str:
    """Return the statement that merges the rows of `groups` for each of the `sets` of keys.

    It repeats each row for each set, with NULL for the other keys, and aggregates once. GROUPING
    SETS would give each set a hash table and a pipeline, which costs more than the scan of a
    rollup.
    """
    repeated, grouped = [_SET], [_SET]
    for name in columns:
        numbers = [str(n) for n, keys in enumerate(sets) if name in keys]
        is_masked = 0 < len(numbers) < len(sets)
        masked = f"CASE WHEN {_SET} IN ({', '.join(numbers)}) THEN {name} END AS {name}"
        repeated.append(masked if is_masked else name)
        if numbers:
            grouped.append(name)
    selected = ", ".join([_SET, *[f"{sql} AS accel_{n}" for n, sql in enumerate(outputs)]])
    rows = (
        f"SELECT {', '.join(repeated)} FROM ({groups}) AS accel_groups, "  # noqa: S608 - the users' SQL
        f"range({len(sets)}) AS accel_sets({_SET})"
    )
    if frozenset() in sets:
        # A tile without keys has a row even if there are no groups. Merging ignores the NULLs.
        rows += f" UNION ALL BY NAME SELECT {sets.index(frozenset())} AS {_SET}"
    return f"SELECT {selected} FROM ({rows}) AS accel_rows GROUP BY {', '.join(grouped)}"  # noqa: S608
