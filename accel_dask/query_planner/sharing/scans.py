"""Combines tiles that have the same source into one statement.

The statement groups the source once, by the keys of all tiles. It then merges those groups for each
tile's set of keys. Doing so for the rows themselves would be slower than separate statements.
DuckDB computes every value, including a key for sorting, so the gateway only has to select a tile's
rows and compare bytes.

The conditions that only some tiles have become Boolean keys, by which those tiles select groups.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from accel_dask.model.datasets.time_grains import GRAIN_SECONDS
from accel_dask.model.routing import DatasetRoute
from accel_dask.query_planner.distribute.templates import Run
from accel_dask.query_planner.plan import Fragment
from accel_dask.query_planner.prune.outliers import typical_range
from accel_dask.query_planner.sharing.results import SET
from accel_dask.query_planner.sharing.tiles import KeyColumn, Tile
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.constants import SECOND
from accel_dask.sql.printers.duckdb import restore_parameters

_MAX_TILES: Final = 32
_MAX_KEYS: Final = 16
_FEW_GROUPS: Final = 30_000
"""Merging this many groups of a shard costs less than the statements that it replaces."""
_MAX_GROUPS: Final = 500_000
_ROWS_PER_GROUP: Final = 8
"""With more than `_FEW_GROUPS`, a scan is shared only if its groups have this many rows."""
_FEW_ROWS: Final = 300_000
"""Grouping this many rows that a tile does not need costs less than a separate statement."""

_Groups = tuple[frozenset[str], frozenset[str]]
"""A `Tile.grouping` and the `Tile.conditions`."""


class GroupingSet(Struct, frozen=True):
    """The rows of a shared scan's result that belong to the tiles with the same `_Groups`."""

    number: int
    """The value of the first result column."""
    keys: frozenset[str]
    test: str
    """The Boolean key that selects the rows of these tiles, or '' if they need all rows."""
    outputs: set[str]
    """The `Tile.outputs` that are computed for these rows."""


class SharedScan(Struct, frozen=True):
    """The statement for several tiles, and the layout of its result."""

    fragment: Fragment
    tiles: int
    sets: Mapping[_Groups, GroupingSet]
    columns: Mapping[str, int]
    """The index of the result column of each expression in `Tile.outputs`."""

    def covers(self, tile: Tile) -> bool:
        """Return whether the result has all rows and columns of a `tile` with the same source."""
        found = self.sets.get((tile.grouping, tile.conditions))
        return found is not None and found.outputs.issuperset(tile.outputs)


def is_worth_sharing(tiles: Sequence[Tile], run: Run, selectivity: Callable[[], float]) -> bool:
    """Return whether statistics predict that the last tile should join the scan of the others.

    `selectivity` estimates the fraction of the rows that the page's conditions select.
    """
    variants = len({tile.conditions for tile in tiles})
    keys = len({name for tile in tiles for name in tile.keys}) + variants - 1
    if len(tiles) > _MAX_TILES or keys > _MAX_KEYS:
        return False
    if variants > 1 and max(map(_stored_rows, run.scans)) * selectivity() > _FEW_ROWS:
        return False
    rows = max(scan.route.shards[_largest_shard(scan)].rows or 0 for scan in run.scans)
    *others, added = [tile.template.key_columns for tile in tiles]
    if rows <= _FEW_GROUPS or not added or added in others:
        return True
    limit = max(_FEW_GROUPS, min(rows / _ROWS_PER_GROUP, _MAX_GROUPS)) / variants
    # The groups of each single tile are sent to the gateway.
    if _groups(added, run) <= _FEW_GROUPS and _groups(added.union(*others), run) <= limit:
        return True
    return max(scan.rows or math.inf for scan in run.scans) * selectivity() <= _FEW_GROUPS


def _stored_rows(scan: Scan) -> int:
    """Return the rows in the shards or rollup files of `scan`, without those of its edges."""
    return sum([scan.route.shards[index].rows or 0 for index in scan.shards])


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


def _indexes(route: DatasetRoute) -> dict[str, int]:
    return {column.name: index for index, column in enumerate(route.columns)}


def _distinct_values(scan: Scan, name: str, grain: str) -> float:
    route = scan.route
    if (index := route.derive(_indexes).get(name)) is None:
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
    common = frozenset.intersection(*[tile.conditions for tile in tiles])
    sets: dict[_Groups, GroupingSet] = {}
    tests: dict[str, str] = {}
    read: dict[int, list[str]] = {}
    for tile in sorted(tiles, key=lambda tile: bool(tile.grouping)):
        own = _conjunction(tile.conditions - common)
        test = own and tests.setdefault(own, f"accel_test_{len(tests)}")
        new = GroupingSet(len(sets), tile.grouping, test, set())
        sets.setdefault((tile.grouping, tile.conditions), new).outputs.update(tile.outputs)
        for table, names in (*tile.filtered.items(), *tile.template.columns.items()):
            read.setdefault(table, []).extend(names)
    # The scan must read no row that all tiles exclude, because a row policy could hide it.
    where = common | {" OR ".join(tests)} if all(one.test for one in sets.values()) else common
    source = tiles[0].template.source.fill(replace(run, filtered=read))
    by = keys | {name: f"({sql}) IS TRUE" for sql, name in tests.items()}
    inner = ", ".join([f"{sql} AS {name}" for name, sql in (by | partials).items()])
    by_keys = f" GROUP BY {', '.join([str(n + 1) for n in range(len(by))])}" if by else ""
    groups = f"SELECT {inner} {source} AND {_conjunction(where) or 'true'}{by_keys}"
    outputs: dict[str, bool] = {}
    for tile in tiles:
        outputs |= {sql: tile.template.can_fail and outputs.get(sql, True) for sql in tile.outputs}
    sql = _merged(groups, [*keys, *partials], [*sets.values()], outputs)
    hot = tuple([executor for executor in alone.candidates if not executor.is_cold])
    fragment = replace(alone, sql=restore_parameters(sql), candidates=hot)
    return SharedScan(fragment, len(tiles), sets, {sql: n for n, sql in enumerate(outputs, 1)})


def _conjunction(conditions: Iterable[str]) -> str:
    return " AND ".join([f"({sql})" for sql in sorted(conditions)])


def _merged(
    groups: str, columns: Sequence[str], sets: Sequence[GroupingSet], outputs: Mapping[str, bool]
) -> str:
    """Return the statement that merges the rows of `groups` for each of the `sets`.

    It repeats each row for each set, with NULL for the other keys, and aggregates once. GROUPING
    SETS would give each set a hash table and a pipeline, which costs more than the scan of a
    rollup. The sets without keys must be first. `outputs` maps each expression to whether it can
    fail for the groups of other tiles.
    """

    def only_for(some: Sequence[GroupingSet], sql: str) -> str:
        numbers = ", ".join([str(one.number) for one in some])
        return sql if len(some) == len(sets) else f"CASE WHEN {SET} IN ({numbers}) THEN {sql} END"

    repeated, grouped, selected = [SET], [SET], [SET]
    for name in columns:
        some = [one for one in sets if name in one.keys]
        repeated.append(f"{only_for(some, name)} AS {name}" if some else name)
        grouped += [name] if some else []
    for number, (sql, can_fail) in enumerate(outputs.items()):
        some = [one for one in sets if sql in one.outputs or not can_fail]
        selected.append(f"{only_for(some, sql)} AS accel_{number}")
    rows = (
        f"SELECT {', '.join(repeated)} FROM ({groups}) AS accel_groups, "  # noqa: S608 - the users' SQL
        f"range({len(sets)}) AS accel_sets({SET})"
    )
    if tests := [f"WHEN {one.number} THEN {one.test}" for one in sets if one.test]:
        rows += f" WHERE CASE {SET} {' '.join(tests)} ELSE true END"
    if without_keys := sum([not one.keys for one in sets]):
        # A tile without keys has a row even if there are no groups. Merging ignores the NULLs.
        rows += f" UNION ALL BY NAME FROM range({without_keys}) AS accel_sets({SET})"
    by = ", ".join(grouped)
    return f"SELECT {', '.join(selected)} FROM ({rows}) AS accel_rows GROUP BY {by}"  # noqa: S608
