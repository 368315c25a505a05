"""What a source says of one of its snapshots: identity, columns, files, statistics."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotId:
    """The identity of a snapshot. Time is not part of it."""

    table_uuid: str
    snapshot: str
    schema_id: str

    def __str__(self) -> str:
        return f"{self.snapshot} (schema {self.schema_id})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """A column as we hold it."""

    name: str
    type: str
    """A type as DuckDB writes it, such as `BIGINT` or `STRUCT(a DECIMAL(12,2), b DATE[])`."""
    nullable: bool = True
    source_name: str = ""
    """The column's name in data files without field ids; empty: the same as `name`."""
    field_id: int | None = None
    """The column's Iceberg field id; None: matched by name."""
    zone: str = ""
    """For instants: the IANA name of the zone that the writer had them in, if all files agree;
    empty: UTC. Values are the same instants whatever it says."""
    has_na: bool = False
    """Whether all files that pandas wrote have it as one of its nullable types, such as `Int64`, by
    which clients compare missing values. Values are the same whatever it says."""
    default: str | None = None
    """Its value in files that lack it, in text that DuckDB casts to its type; None: NULL."""
    is_ordered: bool = False
    """For an ENUM: whether its source also compares values in the order of the labels. MySQL only
    sorts in that order, and compares them as strings."""
    is_padded: bool = False
    """Whether it is a `char(n)` column at the source. Trailing spaces are removed on reading."""
    parts: tuple[Column, ...] = ()
    """Of a nested column whose parts have field ids, or other names in files: a struct's fields, a
    list's `element`, or a map's `key` and `value`. Empty: files have the names in `type`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnStats:
    """What is known of one column's values. Every figure may be missing.

    `lower` and `upper` are bounds, not always values that occur, in the text that
    DuckDB casts to the column's type (ISO dates, plain decimals).
    """

    name: str
    """A column's, or as `field_name` has it."""
    null_count: int | None = None
    lower: str | None = None
    upper: str | None = None
    exact: bool = False
    """True: the bounds are values that occur."""

    def __post_init__(self) -> None:
        # Every shard names the same columns, and every process has all of them.
        object.__setattr__(self, "name", sys.intern(str(self.name)))


def field_name(column: str, way: Iterable[str]) -> str:
    """What statistics call a field of a struct, `way` being its name behind those of the fields
    that it is in, all folded. No column's name has a NUL in it."""
    return "\0".join((column, *way))


class IdleDeletes(StrEnum):
    """What a plan did with delete files that, by the statistics, remove no row of a data file."""

    NONE = "none"
    SKIPPED = "skipped"
    APPLIED = "applied"
    """They are applied nevertheless, because the statistics are known to be wrong."""


class Matching(StrEnum):
    """How a data file's columns are found."""

    FIELD_ID = "field_id"
    NAME = "name"


@dataclass(frozen=True, slots=True, kw_only=True)
class EqualityDelete:
    """Which rows a file of Iceberg's equality deletes removes: those that are equal to one of its
    own in all of the columns `field_ids`, where NULL equals NULL."""

    field_ids: tuple[int, ...]
    sequence: int
    """It counts for data files with a smaller one."""
    partition: str = ""
    """It counts for data files of this partition; empty: of all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeleteFile:
    """Rows of data files that are gone."""

    path: str
    size_bytes: int
    record_count: int
    equality: EqualityDelete | None = None
    """None: it holds positions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EqualityScope:
    """What a data file has to do with `EqualityDelete`."""

    sequence: int
    partition: str
    columns: tuple[Column, ...] = ()
    """Columns that equality deletes go by and the dataset does not hold. Their names differ from
    those of its columns, and the data file's `names` and `constants` tell of them too."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletionVector:
    """Rows of one data file that are gone, as a bitmap of their positions (Delta Lake, Iceberg
    v3)."""

    record_count: int
    """Rows that it deletes."""
    inline: bytes = b""
    """The bitmap itself, where the table's metadata has it."""
    path: str = ""
    """Else the file that holds it, among others,"""
    offset: int = 0
    """where it begins there, with its length,"""
    size_bytes: int = 0
    """and the bytes of the bitmap between its length and its checksum, of 4 bytes each."""

    @property
    def end(self) -> int:
        """Where it ends in its file."""
        return self.offset + 4 + self.size_bytes + 4


@dataclass(frozen=True, slots=True, kw_only=True)
class DataFile:
    """One Parquet file of a snapshot."""

    path: str
    size_bytes: int
    record_count: int
    version: str = ""
    """Tells this content from another under the same path, such as a modification time;
    empty: files at this source never change."""
    partition: str = ""
    """The partition it belongs to, in a text whose order is the partitions' order."""
    matching: Matching = Matching.NAME
    names: tuple[tuple[str, str], ...] | None = None
    """With `Matching.NAME`: which of our columns the file holds, each with its name there;
    None: all of them, under `source_name` or `name`."""
    part_names: tuple[tuple[int, str], ...] | None = None
    """With `names`: which parts of nested columns the file holds, by field id, each with its name
    there; None: as `names`."""
    constants: tuple[tuple[str, str | None], ...] = ()
    """Values, from its path or partition, of columns that the file itself may lack."""
    stats: tuple[ColumnStats, ...] = ()
    deletes: tuple[DeleteFile, ...] = ()
    equality: EqualityScope | None = None
    """None: no equality deletes count for it."""
    deletion_vector: DeletionVector | None = None

    @property
    def is_whole(self) -> bool:
        """Whether none of its rows is deleted."""
        return not self.deletes and self.deletion_vector is None

    @property
    def paths(self) -> tuple[str, ...]:
        """Its own, and those of the files that say which of its rows are deleted."""
        vector = self.deletion_vector
        vectors = (vector.path,) if vector is not None and vector.path else ()
        return (self.path, *(delete.path for delete in self.deletes), *vectors)


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSnapshot:
    """A snapshot as its connector planned it: all that is needed to cut and load it."""

    snapshot_id: SnapshotId
    sequence: int
    """Grows along a table's history; an older snapshot has a smaller one."""
    columns: tuple[Column, ...]
    files: tuple[DataFile, ...]
    committed_ns: int = 0
    """Unix time at which it was written at its source; 0: the source does not say."""
    sort_by: tuple[str, ...] = ()
    """The source's own sort order, or its partition columns; names of `columns`."""
    names_in_snapshot: tuple[tuple[str, str | None], ...] = ()
    """Columns that the snapshot's own schema has under another name, or not at all (None): the
    table's schema changed since. Whoever reads the table as of the snapshot sees these names."""
    notices: tuple[str, ...] = ()
    """What the dataset's owner should know, in sentences: columns left out, and why."""
    idle_deletes: IdleDeletes = IdleDeletes.NONE
    incomplete: str = ""
    """The one of `notices` that tells of files that should hold data and do not, as after a writer
    died; empty: there are none."""
