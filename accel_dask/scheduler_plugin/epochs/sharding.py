"""Cut a snapshot into shards: pure, so that one snapshot always gives the same shards.

Partitions are cut at the places where a hash of their text is least, again and again, until each
piece is small enough. The places depend on the partitions' names alone, never on running sums:
when one partition changes, only the shard that held it does, and all others are shared with the
epochs before. `refresh.py` shares more, where a dataset merges its shards.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby

from accel_dask.errors import QueryError, SchemaUnsupported
from accel_dask.model.codec import digest
from accel_dask.model.datasets.bounds import bound_key, merge_stats
from accel_dask.model.datasets.dataset import Dataset, Rollup
from accel_dask.model.datasets.file_stats import file_stats
from accel_dask.model.datasets.load_plan import SHARD_FORMAT, LoadTask
from accel_dask.model.datasets.rollup import resolve_rollups
from accel_dask.model.datasets.snapshot import Column, ColumnStats, DataFile, SourceSnapshot
from accel_dask.model.ids import ShardId
from accel_dask.model.names import did_you_mean
from accel_dask.query_planner.enum_order import filter_with_enum_order


@dataclass(frozen=True, slots=True)
class _Unit:
    """What stays together: the files of a partition, or one file of a large partition."""

    label: str
    files: tuple[DataFile, ...]
    size_bytes: int

    @property
    def cut_rank(self) -> bytes:
        """The piece is cut before the unit of least rank."""
        return hashlib.sha256(self.label.encode()).digest()


@dataclass(frozen=True, slots=True)
class _LoadedColumn:
    """What of a column decides how it is loaded: the same fields as those of `Column` had when the
    first shards were named, in their order."""

    name: str
    type: str
    nullable: bool
    source_name: str
    field_id: int | None
    zone: str


@dataclass(frozen=True, slots=True)
class _PositionDeletes:
    """As `_LoadedColumn`."""

    path: str
    size_bytes: int
    record_count: int


def cut_shards(dataset: Dataset, snapshot: SourceSnapshot) -> tuple[LoadTask, ...]:
    """The load tasks of `snapshot`: every file in exactly one, in partition order.

    A snapshot without files gives one empty shard, so that its dataset can be queried.

    Raises:
        SchemaUnsupported: the dataset sorts by, or has a rollup over, a column that it does not
            hold or that is of a type that does not do.
    """
    sort_by = effective_sort(dataset, snapshot.columns, snapshot.sort_by)
    like = LoadTask(
        shard_id=ShardId(""),
        columns=snapshot.columns,
        files=(),
        row_filter=_row_filter(dataset, snapshot),
        sort_by=sort_by,
        rollups=resolve_rollups(dataset.dataset_id, dataset.rollups, snapshot.columns),
    )
    pieces = _pieces(snapshot, sort_by, max(1, dataset.shard_target_bytes)) or [()]
    return tuple(with_files(like, files) for files in pieces)


def effective_sort(
    dataset: Dataset, columns: Sequence[Column], of_source: Sequence[str] = ()
) -> tuple[str, ...]:
    """The declared sort columns, else those of the source that are held.

    Raises:
        SchemaUnsupported: a declared one is not held.
    """
    held = {column.name for column in columns}
    for name in dataset.sort_by:
        if name not in held:
            raise SchemaUnsupported(
                f"{dataset.dataset_id}: sort_by names {name!r}, which the dataset does not hold"
                + did_you_mean(name, held)
            )
    return dataset.sort_by or tuple(name for name in of_source if name in held)


def shard_id_of(
    *,
    files: Sequence[DataFile],
    columns: tuple[Column, ...],
    row_filter: str | None,
    sort_by: tuple[str, ...],
    rollups: tuple[Rollup, ...],
) -> ShardId:
    """The name of a shard: a hash of everything that decides its rows and their order.

    What is only known about the files (statistics, partition, pandas' types) is not part of it.
    """
    loaded = tuple(
        _LoadedColumn(c.name, c.type, c.nullable, c.source_name, c.field_id, c.zone)
        for c in columns
    )
    defaults = tuple((c.name, c.default) for c in columns if c.default is not None)
    parts = tuple((c.name, c.parts) for c in columns if c.parts)
    padded = tuple(c.name for c in columns if c.is_padded)
    content = (
        SHARD_FORMAT,
        tuple(
            (
                file.path,
                file.size_bytes,
                file.record_count,
                file.version,
                file.matching,
                file.names,
                file.constants,
                *_deletes(file),
            )
            for file in sorted(files, key=lambda file: file.path)
        ),
        loaded,
        row_filter,
        sort_by,
        rollups,
        *filter(None, [defaults, parts, padded]),
    )
    return ShardId(digest(content)[:32])


def _deletes(file: DataFile) -> tuple[object, ...]:
    """As they were when the first shards were named; what is newer only where it says something."""
    deletes = tuple(
        _PositionDeletes(delete.path, delete.size_bytes, delete.record_count)
        if delete.equality is None
        else delete
        for delete in file.deletes
    )
    newer = (file.equality, file.deletion_vector, file.part_names or None)
    return deletes, *(one for one in newer if one is not None)


def with_files(like: LoadTask, files: Iterable[DataFile]) -> LoadTask:
    """The task that loads `files` as `like` loads its own."""
    held = tuple(sorted(files, key=_file_order(like.columns, like.sort_by)))
    # Not even where it is known how many are deleted: statistics count the NULLs among them.
    is_exact = like.row_filter is None and all(file.is_whole for file in held)
    return LoadTask(
        shard_id=shard_id_of(
            files=held,
            columns=like.columns,
            row_filter=like.row_filter,
            sort_by=like.sort_by,
            rollups=like.rollups,
        ),
        columns=like.columns,
        files=held,
        row_filter=like.row_filter,
        sort_by=like.sort_by,
        rollups=like.rollups,
        rows=sum(file.record_count for file in held) if is_exact else None,
        source_bytes=sum(file.size_bytes for file in held),
        stats=_merge(like.columns, held),
    )


def in_order(tasks: Sequence[LoadTask]) -> tuple[LoadTask, ...]:
    """Tasks of one epoch, each with files, in the order of their first files."""
    if not tasks:
        return ()
    order = _file_order(tasks[0].columns, tasks[0].sort_by)
    return tuple(sorted(tasks, key=lambda task: order(task.files[0])))


def cut_digest(dataset: Dataset, task: LoadTask) -> str:
    """A hash of all that decides, apart from its files, what a shard like `task` is."""
    sizes = (dataset.shard_target_bytes, dataset.merged_shard_bytes)
    return digest((with_files(task, ()), sizes, dataset.spread, dataset.cold))


def _merge(columns: Iterable[Column], files: Sequence[DataFile]) -> tuple[ColumnStats, ...]:
    by_file = [(file_stats(columns, file), file.record_count) for file in files]
    return tuple(
        merge_stats(
            column.name,
            column.type,
            [(stats.get(column.name), rows) for stats, rows in by_file],
        )
        for column in columns
    )


def _pieces(
    snapshot: SourceSnapshot, sort_by: tuple[str, ...], target_bytes: int
) -> list[tuple[DataFile, ...]]:
    files = sorted(snapshot.files, key=_file_order(snapshot.columns, sort_by))
    partitions = [
        _unit(partition, tuple(held))
        for partition, held in groupby(files, key=lambda file: file.partition)
    ]
    shards: list[tuple[DataFile, ...]] = []
    for piece in _cut(partitions, target_bytes):
        units = piece
        if len(piece) == 1 and piece[0].size_bytes > 2 * target_bytes:
            units = [_unit(file.path, (file,)) for file in piece[0].files]
            shards.extend(_files(part) for part in _cut(units, target_bytes))
        else:
            shards.append(_files(units))
    return shards


def _unit(label: str, files: tuple[DataFile, ...]) -> _Unit:
    return _Unit(label, files, sum(file.size_bytes for file in files))


def _files(units: Iterable[_Unit]) -> tuple[DataFile, ...]:
    return tuple(file for unit in units for file in unit.files)


def _file_order(
    columns: Iterable[Column], sort_by: tuple[str, ...]
) -> Callable[[DataFile], tuple[object, ...]]:
    """Files by partition, then by where they begin in the first sort column, then by path."""
    types = {column.name: column.type for column in columns}

    def order(file: DataFile) -> tuple[object, ...]:
        for stats in file.stats:
            if sort_by and stats.name == sort_by[0] and stats.lower is not None:
                key = bound_key(types[stats.name], stats.lower)
                if key is not None:
                    return (file.partition, 0, key, file.path)
        return (file.partition, 1, file.path)

    return order


def _cut(units: Sequence[_Unit], target_bytes: int) -> list[list[_Unit]]:
    """Pieces of at most twice the target, or one unit.

    The cuts form a tree that the units' labels alone decide; sizes only decide how deep it is
    followed. A piece far below the target joins its nearest neighbour inside the same node, so
    that this, too, depends on nothing outside; a unit above twice the target stays alone.
    """
    if not units:
        return []
    joined: list[list[_Unit]] = []
    join_next = before_is_large = False
    for piece, leans_right in _leaves(units, target_bytes):
        size = _size(piece)
        is_large, leans = size > 2 * target_bytes, size < target_bytes // 4
        wants = join_next or (leans and not leans_right)
        if joined and wants and not is_large and not before_is_large:
            joined[-1].extend(piece)
        else:
            joined.append(list(piece))
        join_next, before_is_large = leans and leans_right, is_large
    return joined


def _leaves(units: Sequence[_Unit], target_bytes: int) -> list[tuple[Sequence[_Unit], bool]]:
    """The leaves in order, each with whether its sibling in the tree is to its right."""
    leaves: list[tuple[Sequence[_Unit], bool]] = []
    pending: list[tuple[Sequence[_Unit], bool]] = [(units, False)]
    while pending:
        piece, leans_right = pending.pop()
        if len(piece) == 1 or _size(piece) <= 2 * target_bytes:
            leaves.append((piece, leans_right))
            continue
        at = min(range(1, len(piece)), key=lambda i: piece[i].cut_rank)
        pending.append((piece[at:], False))
        pending.append((piece[:at], True))
    return leaves


def _size(units: Iterable[_Unit]) -> int:
    return sum(unit.size_bytes for unit in units)


def _row_filter(dataset: Dataset, snapshot: SourceSnapshot) -> str | None:
    """Return the dataset's row filter as loaders evaluate it."""
    if dataset.row_filter is None:
        return None
    try:
        return filter_with_enum_order(dataset.dataset_id, dataset.row_filter, snapshot.columns)
    except QueryError as error:
        raise SchemaUnsupported(f"{dataset.dataset_id}: in its row_filter, {error}") from error
