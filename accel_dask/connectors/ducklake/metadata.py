"""Reads a table's metadata from the catalog, following version 1.0 of DuckLake's specification.

See https://ducklake.select/docs/stable/specification/introduction. The queries run unchanged in
DuckDB, SQLite and PostgreSQL.
"""

# ruff: noqa: S608 - SQL is built from quoted names and integers
from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from accel_dask.connectors.ducklake.catalog import Catalog
from accel_dask.connectors.ducklake.columns import Field, column_of, refusals
from accel_dask.errors import ConfigError, NotAcceleratable
from accel_dask.model.datasets.descriptions import Descriptions
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import did_you_mean, folded, quoted

_VERSION: Final = "1.0"
_ENCRYPTED: Final = "The DuckLake is encrypted, which is not supported. Use an unencrypted copy."
_SYSTEM_COLUMNS: Final = 3
"""The number of columns that precede the data in a catalog table of inlined rows.

These columns are `row_id`, `begin_snapshot` and `end_snapshot`.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Table:
    """A table that exists in the latest snapshot."""

    table_id: int
    uuid: str
    name: str
    """The name, as SCHEMA.NAME."""
    directory: str
    """The prefix of the table's relative file paths."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MappedName:
    """The name of a field in a file that was added without field IDs."""

    field_id: int
    name: str
    is_partition: bool
    """Whether the value is in the file's path, as `name=value`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LakeFile:
    """A data file in one snapshot, with all that the catalog records about it."""

    path: str
    size_bytes: int
    rows: int
    origin: str
    has_later_rows: bool
    """Whether the file also contains rows of later snapshots, as it can after a compaction."""
    delete_files: Sequence[tuple[str, int]]
    """The path and size of each delete file."""
    inlined_deletes: Sequence[int]
    """The positions of the deleted rows that the catalog itself lists."""
    mapping: Sequence[MappedName] | None
    partition: Sequence[str | None]
    stats: Mapping[int, tuple[int | None, str | None, str | None]]
    """The number of NULLs, the minimum and the maximum, by field ID."""


@dataclass(frozen=True, slots=True)
class InlinedRows:
    """Rows that are stored in the catalog, with the columns that they were written with."""

    columns: Sequence[Column]
    rows: Sequence[Sequence[Any]]
    """Each row's ID, followed by its values as strings or bytes."""


def data_path(catalog: Catalog) -> str:
    """Check that the catalog is supported, and return the location of its data files."""
    if not catalog.has_table("ducklake_metadata"):
        raise ConfigError(
            "The database is not a DuckLake catalog: it has no table ducklake_metadata. Check the "
            "'catalog' and 'metadata_schema' options."
        )
    settings = dict(catalog.rows('SELECT "key", "value" FROM ducklake_metadata'))
    if settings.get("version") != _VERSION:
        raise NotAcceleratable(
            f"The catalog has DuckLake version {settings.get('version')}, but only version "
            f"{_VERSION} is supported. To upgrade an older catalog, attach it in DuckDB with the "
            "option AUTOMATIC_MIGRATION."
        )
    if settings.get("encrypted", "false") != "false":
        raise NotAcceleratable(_ENCRYPTED)
    return str(settings.get("data_path", ""))


def tables(catalog: Catalog, root: str) -> Sequence[Table]:
    """Return the tables of the latest snapshot. `root` is the location of the data files."""
    rows = catalog.rows(
        "SELECT t.table_id, CAST(t.table_uuid AS VARCHAR), s.schema_name, t.table_name, "
        "s.path, s.path_is_relative, t.path, t.path_is_relative "
        "FROM ducklake_table t JOIN ducklake_schema s ON s.schema_id = t.schema_id "
        "WHERE t.end_snapshot IS NULL AND s.end_snapshot IS NULL"
    )
    return [
        Table(
            table_id=int(table_id),
            uuid=uuid,
            name=f"{schema}.{name}",
            directory=_resolved(_resolved(root, *paths[:2]), *paths[2:]),
        )
        for table_id, uuid, schema, name, *paths in rows
    ]


def table_named(candidates: Sequence[Table], name: str) -> Table:
    """Return the table `name`. As in DuckDB, case is ignored and the default schema is `main`."""
    for wanted in (name, f"main.{name}"):
        matches = [table for table in candidates if folded(table.name) == folded(wanted)]
        if len(matches) > 1:
            raise ConfigError(f"Several tables are named {name!r}. Rename one of them.")
        if matches:
            return matches[0]
    hint = did_you_mean(name, [table.name for table in candidates]) or "."
    raise ConfigError(
        f"The DuckLake has no table {name!r}{hint} `accel-dask dataset discover` lists the tables."
    )


@dataclass(frozen=True, slots=True)
class TableMetadata:
    """The queries about one table."""

    catalog: Catalog
    table: Table

    def changes(self, limit: int | None = None) -> Sequence[tuple[int, int]]:
        """Return the snapshots that may have changed the table, newest first.

        Snapshots belong to the whole catalog. Those that changed only other tables are left out, so
        that they do not cause a refresh. A snapshot that follows an expired one is included,
        because the changes of the expired snapshot are unknown.

        Each entry is a snapshot's ID and its Unix time in milliseconds.
        """
        table_id = self.table.table_id
        begins = f"SELECT begin_snapshot FROM ducklake_table WHERE table_id = {table_id}"
        rows = self.catalog.rows(
            "SELECT s.snapshot_id, CAST(s.snapshot_time AS VARCHAR) FROM ducklake_snapshot s "
            "LEFT JOIN ducklake_snapshot_changes c ON c.snapshot_id = s.snapshot_id "
            "LEFT JOIN ducklake_snapshot p ON p.snapshot_id = s.snapshot_id - 1 "
            f"WHERE s.snapshot_id >= {self._created} AND (p.snapshot_id IS NULL "
            f"OR coalesce(c.changes_made, '') = '' OR c.changes_made || ',' LIKE '%:{table_id},%' "
            f"OR s.snapshot_id IN ({begins})) "
            f"ORDER BY s.snapshot_id DESC{f' LIMIT {limit}' if limit else ''}"
        )
        return [(snapshot, _milliseconds(time)) for snapshot, time in rows]

    def commit_time(self, snapshot: int) -> int | None:
        """Return a snapshot's Unix time in milliseconds, or None if it lacks the table."""
        rows = self.catalog.rows(
            "SELECT CAST(snapshot_time AS VARCHAR) FROM ducklake_snapshot "
            f"WHERE snapshot_id = {snapshot} AND snapshot_id >= {self._created}"
        )
        return _milliseconds(rows[0][0]) if rows else None

    def fields(self, snapshot: int) -> Sequence[Field]:
        children = self._grouped(
            "SELECT parent_column, column_id, column_name, column_type, initial_default, "
            f"nulls_allowed FROM ducklake_column WHERE {self._visible(snapshot)} "
            "ORDER BY column_order"
        )

        def below(parent: int | None) -> tuple[Field, ...]:
            return tuple(
                Field(
                    field_id=field_id,
                    name=name,
                    type=kind.lower(),
                    initial_default=default,
                    nullable=nullable is None or bool(nullable),
                    parts=below(field_id),
                )
                for field_id, name, kind, default, nullable in children[parent]
            )

        return below(None)

    def descriptions(self, snapshot: int, names: Mapping[int | None, str]) -> Descriptions:
        """Return the comments on the table, and on the fields whose names `names` has by ID."""
        is_comment = f"\"key\" = 'comment' AND {_is_visible(snapshot)}"
        table_id = self.table.table_id
        table = self.catalog.rows(
            f'SELECT "value" FROM ducklake_tag WHERE object_id = {table_id} AND {is_comment}'
        )
        columns = self.catalog.rows(
            'SELECT column_id, "value" FROM ducklake_column_tag '
            f"WHERE table_id = {table_id} AND {is_comment}"
        )
        return Descriptions.of(
            table[0][0] if table else "", ((names[i], text) for i, text in columns if i in names)
        )

    def partition_fields(self, snapshot: int) -> Sequence[int]:
        """Return the IDs of the fields that partition the table by their value or by their year."""
        rows = self.catalog.rows(
            "SELECT column_id FROM ducklake_partition_column WHERE transform IN "
            f"('identity', 'year') AND table_id = {self.table.table_id} AND partition_id IN "
            f"(SELECT partition_id FROM ducklake_partition_info WHERE {self._visible(snapshot)}) "
            "ORDER BY partition_key_index"
        )
        return list(dict.fromkeys(field_id for (field_id,) in rows))

    def files(self, snapshot: int) -> Sequence[LakeFile]:
        visible = f"FROM ducklake_data_file WHERE {self._visible(snapshot)}"
        of_files = (
            f"table_id = {self.table.table_id} AND data_file_id IN (SELECT data_file_id {visible})"
        )
        stored = "path, path_is_relative, encryption_key"
        deletes = self._grouped(
            f"SELECT data_file_id, file_size_bytes, {stored}, format FROM ducklake_delete_file "
            f"WHERE {self._visible(snapshot)}"
        )
        stats = self._grouped(
            "SELECT data_file_id, column_id, null_count, min_value, max_value "
            f"FROM ducklake_file_column_stats WHERE {of_files}"
        )
        partitions = self._grouped(
            "SELECT data_file_id, partition_value FROM ducklake_file_partition_value "
            f"WHERE {of_files} ORDER BY partition_key_index"
        )
        inlined = self._inlined_deletes(snapshot)
        files = self.catalog.rows(
            "SELECT data_file_id, file_size_bytes, record_count, partial_max, mapping_id, "
            f"{stored}, file_format {visible}"
        )
        mappings = {one: self._mapping(one) for one in {file[4] for file in files} - {None}}
        return [
            LakeFile(
                path=self._parquet_path(*path),
                size_bytes=size,
                rows=rows,
                origin=f"{self.table.uuid}/{file_id}",
                has_later_rows=last_snapshot is not None and last_snapshot > snapshot,
                delete_files=[(self._parquet_path(*row[1:]), row[0]) for row in deletes[file_id]],
                inlined_deletes=[position for (position,) in inlined.get(file_id, ())],
                mapping=mappings.get(mapping_id),
                partition=[value for (value,) in partitions[file_id]],
                stats={row[0]: row[1:] for row in stats[file_id]},
            )
            for file_id, size, rows, last_snapshot, mapping_id, *path in files
        ]

    def inlined(self, snapshot: int, field_ids: Collection[int | None]) -> Sequence[InlinedRows]:
        """Return the inlined rows, with the columns in `field_ids`.

        The catalog has one table of inlined rows for each version of the table's schema.
        """
        found = []
        for name, version in self.catalog.rows(
            "SELECT table_name, schema_version FROM ducklake_inlined_data_tables "
            f"WHERE table_id = {self.table.table_id}"
        ):
            rows = f"FROM {quoted(name)} t WHERE {_is_visible(snapshot)}"
            if not self.catalog.rows(f"SELECT 1 {rows} LIMIT 1"):
                continue
            fields = self.fields(self._first_snapshot_with(version))
            wanted = [field for field in fields if field.field_id in field_ids]
            if refusals(wanted) or self.catalog.column_count(name) != len(fields) + _SYSTEM_COLUMNS:
                raise NotAcceleratable(
                    f"The catalog table {name} holds inlined rows (rows that are not in data "
                    "files yet), and their columns cannot be read. Write the rows to files with "
                    "ducklake_flush_inlined_data()."
                )
            columns = [column_of(field) for field in wanted]
            values = ["t.row_id", *(self.catalog.inlined_value(c.name, c.type) for c in columns)]
            sql = f"SELECT {', '.join(values)} {rows} ORDER BY 1"
            found.append(InlinedRows(columns, self.catalog.rows(sql)))
        return found

    @property
    def _created(self) -> str:
        """SQL for the snapshot that created the table."""
        where = f"table_id = {self.table.table_id}"
        return f"(SELECT min(begin_snapshot) FROM ducklake_table WHERE {where})"

    def _visible(self, snapshot: int) -> str:
        return f"table_id = {self.table.table_id} AND {_is_visible(snapshot)}"

    def _grouped(self, sql: str) -> defaultdict[Any, list[Any]]:
        """Run a query, and group its rows by the first column. The groups omit that column."""
        groups = defaultdict(list)
        for row in self.catalog.rows(sql):
            groups[row[0]].append(row[1:])
        return groups

    def _first_snapshot_with(self, schema_version: int) -> int:
        rows = self.catalog.rows(
            f"SELECT coalesce(max(begin_snapshot), {self._created}) FROM ducklake_schema_versions "
            f"WHERE table_id = {self.table.table_id} AND schema_version <= {int(schema_version)}"
        )
        return int(rows[0][0])

    def _inlined_deletes(self, snapshot: int) -> Mapping[int, list[Any]]:
        name = f"ducklake_inlined_delete_{self.table.table_id}"
        if not self.catalog.has_table(name):
            return {}
        # Despite its name, `row_id` is the position of the row in its file.
        return self._grouped(
            f"SELECT file_id, row_id FROM {name} WHERE begin_snapshot <= {snapshot}"
        )

    def _mapping(self, mapping_id: int) -> Sequence[MappedName]:
        where = f"WHERE mapping_id = {int(mapping_id)}"
        kinds = [
            row[0] for row in self.catalog.rows(f"SELECT type FROM ducklake_column_mapping {where}")
        ]
        if kinds != ["map_by_name"]:
            raise NotAcceleratable(
                f"Column mapping {mapping_id} has the unsupported type {', '.join(kinds)!r}. "
                "Write the rows to the table with INSERT, instead of adding existing files with "
                "ducklake_add_data_files()."
            )
        rows = self.catalog.rows(
            f"SELECT target_field_id, source_name, is_partition FROM ducklake_name_mapping {where}"
        )
        return [
            MappedName(field_id=field_id, name=name, is_partition=bool(is_partition))
            for field_id, name, is_partition in rows
        ]

    def _parquet_path(self, path: str, is_relative: object, key: str | None, kind: str) -> str:
        if key:
            raise NotAcceleratable(_ENCRYPTED)
        if kind.lower() != "parquet":
            raise NotAcceleratable(
                f"The file {path} has the format {kind}, but only Parquet is supported. Rewrite "
                "the table with ducklake_rewrite_data_files()."
            )
        return _resolved(self.table.directory, path, is_relative)


def _is_visible(snapshot: int) -> str:
    return f"begin_snapshot <= {snapshot} AND (end_snapshot IS NULL OR end_snapshot > {snapshot})"


def _resolved(base: str, path: str | None, is_relative: object) -> str:
    return base + (path or "") if is_relative or path is None else path


def _milliseconds(time: str | None) -> int:
    if time is None:
        return 0
    parsed = datetime.fromisoformat(time)
    return int(parsed.replace(tzinfo=parsed.tzinfo or UTC).timestamp() * 1000)
