"""A connector's description of a snapshot: its identity, columns, files and statistics."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

from msgspec import UNSET, UnsetType

from accel_dask.model.datasets.descriptions import NO_DESCRIPTIONS, Descriptions
from accel_dask.model.names import quoted


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotId:
    """Identifies a snapshot by its table, its ID at the source and its schema."""

    table_uuid: str
    snapshot: str
    schema_id: str

    def __str__(self) -> str:
        return f"{self.snapshot} (schema {self.schema_id})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """A column of a dataset."""

    name: str
    type: str
    """The type as DuckDB prints it, such as `BIGINT` or `STRUCT(a DECIMAL(12,2), b DATE[])`."""
    nullable: bool = True
    source_name: str = ""
    """The column's name in the data files. Empty if that name is the same as `name`.

    This is used only for files that have no field IDs.
    """
    field_id: int | None = None
    """The Iceberg field ID, or None if the column is matched by name."""
    zone: str = ""
    """The IANA time zone in which a timestamp column was written. It affects only how the values
    are displayed. Empty if the zone is UTC or differs between files.
    """
    has_na: bool = False
    """Whether the column has a pandas nullable type, such as `Int64`.

    This is true only if the column has a nullable type in every file that pandas wrote. The flag
    affects only how the client compares missing values.
    """
    default: str | None = None
    """The default value, which is used for files that lack the column. It is a string that DuckDB
    can cast, or None for NULL.
    """
    is_ordered: bool = False
    """For an ENUM column, whether comparisons at the source follow the order of the labels.

    This is false for MySQL, which uses the label order for sorting but compares the values as
    strings.
    """
    is_padded: bool = False
    """Whether the source column is a `char(n)`. Its trailing spaces are removed when it is read."""
    parts: tuple[Column, ...] = ()
    """The children of a nested column.

    The children are a struct's fields, a list's `element`, or a map's `key` and `value`. They are
    listed only if `type` is not enough to find them in the files: that is, if they have field IDs,
    or have other names in the files.
    """


def select_nothing(columns: Iterable[Column]) -> str:
    """Return a query that has the names and types of `columns`, and no rows."""
    nulls = ", ".join(f"CAST(NULL AS {one.type}) AS {quoted(one.name)}" for one in columns)
    return f"SELECT {nulls} WHERE false"


@dataclass(frozen=True, slots=True, kw_only=True)
class Outliers:
    """The gaps between the typical times of a column and its outliers; see `typical_times`.

    Each value is at most `before`, between `lower` and `upper`, or at least `after`. An end without
    outliers is None. The bounds have the format of `ColumnStats`.
    """

    before: str | None
    lower: str
    upper: str
    after: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnStats:
    """The statistics of one column. Any of them may be unknown.

    `lower` and `upper` are bounds, and not necessarily values that occur. They are strings that
    DuckDB can cast to the column's type, such as ISO dates and plain decimals.
    """

    name: str
    """The name of the column. For a struct field, this is the name that `field_name` returns."""
    null_count: int | None = None
    lower: str | None = None
    upper: str | None = None
    exact: bool = False
    """Whether the bounds are the actual minimum and maximum."""
    outliers: Outliers | UnsetType = UNSET
    """Only a loader measures this. Unlike None, UNSET takes no space in an epoch's record."""
    is_unique: bool | UnsetType = UNSET
    """True if a loader has found that no value other than NULL occurs twice."""

    def __post_init__(self) -> None:
        # Intern the name to save memory: every process stores it once per shard.
        object.__setattr__(self, "name", sys.intern(str(self.name)))


@dataclass(frozen=True, slots=True)
class PeriodBounds:
    """The bounds of one column in each period of a calendar table, which has a row for each day.

    Every row belongs to one period. The bounds have the format of `ColumnStats`. They are None
    if the column has only NULLs in the period.
    """

    name: str
    lowers: tuple[str | None, ...]
    uppers: tuple[str | None, ...]


def field_name(column: str, way: Iterable[str]) -> str:
    """Return the name under which the statistics of a struct field are stored.

    `way` is the sequence of lower-case field names that leads from `column` to the field. The names
    are joined with NUL characters, which cannot occur in a column name.
    """
    return "\0".join((column, *way))


class Skew(NamedTuple):
    """The most frequent values of one column of a shard. NULL counts as a value."""

    column: int
    """The index of the column."""
    values: int
    """The number of frequent values."""
    share: float
    """The fraction of the rows that have one of these values."""


class IdleDeletes(StrEnum):
    """Whether a snapshot skips or applies idle delete files.

    A delete file is idle if its statistics show that it matches no rows.
    """

    NONE = "none"
    SKIPPED = "skipped"
    APPLIED = "applied"
    """Idle delete files are applied, because the statistics that mark them as idle are wrong."""


class Matching(StrEnum):
    """How a data file's columns are matched to the dataset's columns."""

    FIELD_ID = "field_id"
    NAME = "name"


@dataclass(frozen=True, slots=True, kw_only=True)
class EqualityDelete:
    """Describes which rows an Iceberg equality delete file deletes.

    A data row is deleted if the delete file has a row with the same key. `field_ids` lists the key
    columns. NULL matches NULL.
    """

    field_ids: tuple[int, ...]
    sequence: int
    """The delete applies to data files with a lower sequence number."""
    partition: str = ""
    """The delete applies to data files in this partition, or in all partitions if this is empty."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteFile:
    """A file that lists the rows that were deleted from data files."""

    path: str
    size_bytes: int
    record_count: int
    equality: EqualityDelete | None = None
    """The key columns and scope of an equality delete file. None for a position delete file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EqualityScope:
    """The properties that determine which equality deletes apply to a data file."""

    sequence: int
    partition: str
    columns: tuple[Column, ...] = ()
    """The key columns that equality deletes need but that the dataset does not load.

    Each key column is given a name that no dataset column uses. `DataFile.names` and
    `DataFile.constants` also have entries for these key columns.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletionVector:
    """A bitmap of the deleted row positions in one data file (Delta Lake and Iceberg v3)."""

    record_count: int
    """The number of deleted rows."""
    inline: bytes = b""
    """The bitmap, if it is stored in the table's metadata."""
    path: str = ""
    """The file that contains the bitmap, if it is not inline."""
    offset: int = 0
    """The byte offset of the bitmap in `path`. It points to the bitmap's 4-byte length prefix."""
    size_bytes: int = 0
    """The size of the bitmap, excluding the 4-byte length and the 4-byte checksum."""

    @property
    def end(self) -> int:
        """The position in the file just after the checksum."""
        return self.offset + 4 + self.size_bytes + 4


@dataclass(frozen=True, slots=True)
class SourceBucket:
    """A partition of Iceberg's transform `bucket(count, column)`."""

    column: str
    count: int
    number: int | None
    """The bucket of the partition's rows, or None if the column is NULL in all of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFile:
    """One Parquet file of a snapshot."""

    path: str
    size_bytes: int
    record_count: int
    version: str = ""
    """A value that changes with the file's content, such as its modification time.

    Empty for immutable files.
    """
    origin: str = ""
    """Identifies the addition of an immutable file to its table.

    After the file has been removed, another file can be added with the same path and size.
    """
    partition: str = ""
    """The file's partition values, formatted as a string. Files can be sorted by this string."""
    matching: Matching = Matching.NAME
    names: tuple[tuple[str, str], ...] | None = None
    """Each column's name in the dataset, paired with its name in this file.

    This is used with `Matching.NAME`. A column is omitted if the file lacks it. None means that the
    file has every column under its usual name (`source_name` or `name`).
    """
    part_names: tuple[tuple[int, str], ...] | None = None
    """The (field ID, name in this file) pair of each nested field. This supplements `names`.

    None means that the file has all nested fields, under their usual names.
    """
    constants: tuple[tuple[str, str | None], ...] = ()
    """The column values that come from the file's path or partition.

    The file itself does not need to store these columns.
    """
    stats: tuple[ColumnStats, ...] = ()
    deletes: tuple[DeleteFile, ...] = ()
    equality: EqualityScope | None = None
    """The information that determines which equality deletes apply to this file. None if no
    equality deletes apply.
    """
    deletion_vector: DeletionVector | None = None
    source_buckets: tuple[SourceBucket, ...] = ()
    """The buckets to which the source has assigned the file. Loaders verify them."""

    @property
    def is_whole(self) -> bool:
        """Whether the file has no deleted rows."""
        return not self.deletes and self.deletion_vector is None

    @property
    def paths(self) -> tuple[str, ...]:
        """The paths of the data file, its delete files and its deletion vector."""
        vector = self.deletion_vector
        vectors = (vector.path,) if vector is not None and vector.path else ()
        return (self.path, *(delete.path for delete in self.deletes), *vectors)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSnapshot:
    """A planned snapshot, with everything that is needed to split it into shards and load it."""

    snapshot_id: SnapshotId
    sequence: int
    """A number that increases with each new snapshot of the table."""
    columns: tuple[Column, ...]
    files: tuple[DataFile, ...]
    committed_ns: int = 0
    """The Unix time at which the snapshot was committed, or 0 if unknown."""
    sort_by: tuple[str, ...] = ()
    """The names of the columns by which the source is sorted or partitioned."""
    bucketed_by: tuple[tuple[str, int], ...] = ()
    """The column and the number of buckets of each bucket transform that partitions new files."""
    names_in_snapshot: tuple[tuple[str, str | None], ...] = ()
    """The columns that were renamed or added after this snapshot was written.

    Each pair contains the column's current name and its name in the snapshot. For an added column,
    the second name is None. A query that reads this snapshot from the source table (time travel)
    must use the old names.
    """
    notices: tuple[str, ...] = ()
    """Messages for the dataset's owner, such as which columns were omitted and why."""
    idle_deletes: IdleDeletes = IdleDeletes.NONE
    incomplete: str = ""
    """A warning that some files are unexpectedly empty, for example because a writer crashed.

    The string is empty if there are no such files.
    """
    descriptions: Descriptions = NO_DESCRIPTIONS
    """The source's comments on the table and its columns. They do not affect the shards."""


def table_uuid_of(path: str) -> str:
    """Return the `SnapshotId.table_uuid` of the Parquet files at `path`."""
    return hashlib.sha256(path.encode()).hexdigest()[:32]
