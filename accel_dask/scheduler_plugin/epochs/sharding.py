"""Divides a snapshot into shards deterministically.

The sorted list of partitions is split recursively until every piece is small enough. Each split is
made just before the partition whose name has the lowest hash. The split points thus depend on
names, not on sizes.

As a result, a changed partition affects only its own shard, and the new epoch can reuse all other
shards of earlier epochs. For datasets that merge their shards, see `refresh.py`.

With a distribution key, each piece has one shard per bucket, so the pieces are that many times
larger. Files that the source has already divided into buckets are split separately for each bucket.

The functions in this module have no side effects.
"""

from __future__ import annotations

import hashlib
import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby

from accel_dask.errors import NotAcceleratable, QueryError, SchemaUnsupported
from accel_dask.model.codec import digest
from accel_dask.model.datasets.bounds import bound_key, merge_stats
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.distribution import (
    DEFAULT_BUCKETS,
    MAX_BUCKETS,
    NULL_BUCKET,
    Distribution,
    key_family,
)
from accel_dask.model.datasets.file_stats import file_stats
from accel_dask.model.datasets.load_plan import SHARD_FORMAT, LoadTask
from accel_dask.model.datasets.rollup import check_rollup_columns
from accel_dask.model.datasets.snapshot import Column, ColumnStats, DataFile, SourceSnapshot
from accel_dask.model.ids import ShardId
from accel_dask.model.names import did_you_mean, folded
from accel_dask.sql.types import Type

_MAY_ORDER = re.compile(r"[<>]|between|greatest|least|max|min|sort")


@dataclass(frozen=True, slots=True)
class _Unit:
    """A group of files that always go into the same shard.

    This is normally a whole partition. In a large partition, each file forms its own group.
    """

    label: str
    files: tuple[DataFile, ...]
    size_bytes: int

    @property
    def cut_rank(self) -> bytes:
        """The hash of this file group's label, which determines where shard boundaries fall.

        A sorted list of groups is split just before the group with the lowest hash.
        """
        return hashlib.sha256(self.label.encode()).digest()


@dataclass(frozen=True, slots=True)
class _LoadedColumn:
    """The column properties that affect loading and are therefore hashed into shard IDs.

    Do not change the fields or their order. This class is separate from `Column`, so that adding a
    field to `Column` does not change existing shard IDs.
    """

    name: str
    type: str
    nullable: bool
    source_name: str
    field_id: int | None
    zone: str


@dataclass(frozen=True, slots=True)
class _PositionDeletes:
    """The properties of a position delete file that are hashed into shard IDs.

    Do not change the fields. This class is separate from `DeleteFile`, so that adding a field to
    `DeleteFile` does not change existing shard IDs.
    """

    path: str
    size_bytes: int
    record_count: int


def cut_shards(dataset: Dataset, snapshot: SourceSnapshot) -> tuple[LoadTask, ...]:
    """Divide `snapshot` into shards, and return their load tasks in partition order.

    Every file belongs to exactly one task. A snapshot without files produces one empty shard, so
    that its dataset can be queried.

    Raises:
        SchemaUnsupported: If a sort column, a rollup column or the distribution key is missing or
            has an unsuitable type.
        NotAcceleratable: If a file is listed twice. Loaders and shard IDs identify files by path.
    """
    for path, count in Counter(file.path for file in snapshot.files).items():
        if count > 1:
            raise NotAcceleratable(
                f"{dataset.dataset_id}: Snapshot {snapshot.snapshot_id} lists {path} {count} "
                "times. Remove the repeated entries from the table, and publish again."
            )
    sort_by = effective_sort(dataset, snapshot.columns, snapshot.sort_by)
    check_rollup_columns(dataset.dataset_id, dataset.rollups, snapshot.columns)
    like = LoadTask(
        shard_id=ShardId(""),
        columns=snapshot.columns,
        files=(),
        row_filter=_row_filter(dataset, snapshot),
        sort_by=sort_by,
        distribution=distribution_of(dataset, snapshot.columns, snapshot.bucketed_by),
    )
    by_buckets: dict[tuple[int, ...], list[DataFile]] = {}
    for file in snapshot.files:
        by_buckets.setdefault(buckets_of(like.distribution, file), []).append(file)
    pieces = [
        piece
        for buckets, files in sorted(by_buckets.items())
        for piece in _pieces(like, files, max(1, dataset.shard_target_bytes) * max(1, len(buckets)))
    ]
    return tuple(with_files(like, files) for files in pieces or [()])


def distribution_of(
    dataset: Dataset, columns: Sequence[Column], bucketed_by: Iterable[tuple[str, int]] = ()
) -> Distribution | None:
    """Return how the rows are divided into buckets, or None if the dataset has no key.

    For `bucketed_by`, see `SourceSnapshot`.

    Raises:
        SchemaUnsupported: If the key is not loaded or has an unsuitable type.
    """
    name = dataset.distribute_by
    if not name:
        return None
    key = next((column for column in columns if folded(column.name) == folded(name)), None)
    if key is None:
        raise SchemaUnsupported(
            f"{dataset.dataset_id}: distribute_by names {name!r}, which is not a column of the "
            "dataset" + did_you_mean(name, [column.name for column in columns])
        )
    family = key_family(Type.of(key.type))
    if family is None:
        raise SchemaUnsupported(
            f"{dataset.dataset_id}: the column {key.name!r} has the type {key.type}, which cannot "
            "be a distribution key. Set distribute_by to a column of integers, decimals, strings, "
            "UUIDs, dates, timestamps or BLOBs."
        )
    count = dict(bucketed_by).get(key.name, 0)
    is_adopted = 1 < count <= MAX_BUCKETS and count % DEFAULT_BUCKETS != 0
    buckets = dataset.buckets or (count if is_adopted else DEFAULT_BUCKETS)
    return Distribution(column=key.name, buckets=buckets, family=family)


def buckets_of(distribution: Distribution | None, file: DataFile) -> tuple[int, ...]:
    """Return the buckets in which `file` can have rows, according to the source's partitions."""
    if distribution is None:
        return ()
    for known in file.source_buckets:
        if known.column == distribution.column:
            if known.number is None:
                return (NULL_BUCKET,)
            # Both buckets are remainders of one hash, so they agree modulo a common divisor.
            step = math.gcd(known.count, distribution.buckets)
            return tuple(range(known.number % step, distribution.buckets, step))
    return tuple(range(distribution.buckets))


def effective_sort(
    dataset: Dataset, columns: Sequence[Column], source_sort: Sequence[str] = ()
) -> tuple[str, ...]:
    """Return the columns by which shards are sorted.

    These are the columns in the dataset's `sort_by` option. If that option is not set, the source's
    sort columns (`source_sort`) are used, except for columns that the dataset does not load.

    Raises:
        SchemaUnsupported: If a declared sort column is not loaded.
    """
    included = {column.name for column in columns}
    for name in dataset.sort_by:
        if name not in included:
            raise SchemaUnsupported(
                f"{dataset.dataset_id}: sort_by names {name!r}, which is not a column of the "
                "dataset" + did_you_mean(name, included)
            )
    return dataset.sort_by or tuple(name for name in source_sort if name in included)


def shard_id_of(
    *,
    files: Sequence[DataFile],
    columns: tuple[Column, ...],
    row_filter: str | None,
    sort_by: tuple[str, ...],
) -> ShardId:
    """Return a shard's ID: a hash of all inputs that determine the shard's rows and their order.

    Metadata about the files, such as statistics, partitions and pandas types, is not included.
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
        (),  # unused, but removing it would change the IDs of existing shards
        *filter(None, [defaults, parts, padded]),
    )
    return ShardId(digest(content)[:32])


def _deletes(file: DataFile) -> tuple[object, ...]:
    """Describe the file's deleted rows and its origin, which are hashed into the shard ID.

    Newer fields of `DataFile` are included only if they are set, so that existing shard IDs do not
    change.
    """
    deletes = tuple(
        _PositionDeletes(delete.path, delete.size_bytes, delete.record_count)
        if delete.equality is None
        else delete
        for delete in file.deletes
    )
    newer = (file.equality, file.deletion_vector, file.part_names or None, file.origin or None)
    return deletes, *(one for one in newer if one is not None)


def with_files(like: LoadTask, files: Iterable[DataFile]) -> LoadTask:
    """Return a load task for `files`. All other fields are copied from the `like` argument."""
    included = tuple(sorted(files, key=_file_order(like.columns, like.sort_by)))
    # Any delete makes the totals inexact, even if the number of deleted rows is known, because the
    # files' NULL counts still include those rows.
    is_exact = like.row_filter is None and all(file.is_whole for file in included)
    shard_id = shard_id_of(
        files=included, columns=like.columns, row_filter=like.row_filter, sort_by=like.sort_by
    )
    buckets: tuple[int, ...] = ()
    if like.distribution is not None:
        found = {bucket for file in included for bucket in buckets_of(like.distribution, file)}
        buckets = tuple(sorted(found)) or (NULL_BUCKET,)
        shard_id = ShardId(digest((shard_id, like.distribution, buckets))[:32])
    return LoadTask(
        shard_id=shard_id,
        distribution=like.distribution,
        buckets=buckets,
        columns=like.columns,
        files=included,
        row_filter=like.row_filter,
        sort_by=like.sort_by,
        rows=sum(file.record_count for file in included) if is_exact else None,
        source_bytes=sum(file.size_bytes for file in included),
        stats=_merge(like.columns, included),
    )


def in_order(tasks: Sequence[LoadTask]) -> tuple[LoadTask, ...]:
    """Sort the load tasks of one epoch by their buckets, and then by their first file.

    Every task must have at least one file.
    """
    if not tasks:
        return ()
    order = _file_order(tasks[0].columns, tasks[0].sort_by)
    return tuple(sorted(tasks, key=lambda task: (task.buckets, order(task.files[0]))))


def cut_digest(dataset: Dataset, task: LoadTask) -> str:
    """Return a hash of the settings that determine how the dataset is sharded and loaded.

    `task` is any load task of the dataset. The hash includes the task's settings, but not the
    task's files.
    """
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
    like: LoadTask, unsorted: Iterable[DataFile], target_bytes: int
) -> list[tuple[DataFile, ...]]:
    files = sorted(unsorted, key=_file_order(like.columns, like.sort_by))
    partitions = [
        _unit(partition, tuple(included))
        for partition, included in groupby(files, key=lambda file: file.partition)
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
    """Return a sort key for files: partition, lower bound of the first sort column, then path."""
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
    """Split a sorted list of file groups into consecutive pieces, one per shard.

    The list is split recursively until each piece is a single group or at most twice the target
    size. The split points depend only on the groups' labels. Sizes determine only when the
    splitting stops.

    A piece smaller than a quarter of the target size is then joined to its neighbor on the other
    side of the split that created it. This choice does not depend on the rest of the list. A group
    larger than twice the target size is never joined to another piece.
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
    """Split `units` recursively, and return the resulting pieces in order.

    Each element is (piece, flag). The flag is True if the piece was the left half of its last
    split.
    """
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
    """Return the dataset's row filter, rewritten to compare ENUM values in their declared order."""
    if dataset.row_filter is None:
        return None
    # The gate accepts less than a row filter can contain, so parse only if a cast might be needed.
    names = (folded(column.name) for column in snapshot.columns if "ENUM(" in column.type)
    text = folded(dataset.row_filter)
    if not any(name in text for name in names) or not _MAY_ORDER.search(text):
        return dataset.row_filter
    # Imported lazily because it loads the SQL compiler, which few datasets need here.
    from accel_dask.sql.rewrites.enum_order import filter_with_enum_order

    try:
        return filter_with_enum_order(dataset.dataset_id, dataset.row_filter, snapshot.columns)
    except QueryError as error:
        raise SchemaUnsupported(
            f"The row_filter of {dataset.dataset_id} is invalid: {error}"
        ) from error
