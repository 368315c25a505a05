"""Plans snapshots of a directory or glob pattern of Parquet files."""

from __future__ import annotations

import glob
import hashlib
import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import PurePath
from types import MappingProxyType
from typing import Final

import duckdb

from accel_dask.connectors.base import SnapshotSource, errors_prefixed
from accel_dask.connectors.file_formats import format_hint
from accel_dask.connectors.parquet.categories import order_remedy
from accel_dask.connectors.parquet.commits import uncommitted_files
from accel_dask.connectors.parquet.files import FileFacts, read_facts
from accel_dask.connectors.parquet.key_conflicts import first_conflict
from accel_dask.connectors.parquet.listing import ListedFile, Listing, is_hidden
from accel_dask.connectors.parquet.locations import Place, place_of
from accel_dask.connectors.parquet.schema import (
    ColumnMapping,
    annotations_of,
    common_schema,
    declared_schema,
    descriptions_of,
    file_stats,
    index_notices,
    lost_digits,
    map_columns,
    unrelated_files,
)
from accel_dask.connectors.parquet.table_formats import Format, Table, find_tables, table_by_footer
from accel_dask.connectors.partitions import (
    KeyValues,
    PartitionKeys,
    has_common_keys,
    key_values,
    partition_keys,
    partition_text,
)
from accel_dask.connectors.projection import (
    NAMELESS,
    left_out_by_default,
    left_out_notices,
    select_columns,
    stored_value_notices,
)
from accel_dask.connectors.type_text import printed_type
from accel_dask.errors import (
    ConfigError,
    NotAcceleratable,
    SchemaUnsupported,
    SnapshotGone,
    SourceUnavailable,
)
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.parquet_columns import FileColumn
from accel_dask.model.datasets.snapshot import (
    Column,
    ColumnStats,
    DataFile,
    Matching,
    SnapshotId,
    SourceSnapshot,
    table_uuid_of,
)
from accel_dask.model.datasets.text_values import value_text
from accel_dask.model.names import did_you_mean, folded
from accel_dask.sql.types import FLOATS

_ATTEMPTS: Final = 5
"""The maximum number of attempts to read all footers.

If files change while the footers are being read, a new attempt starts.
"""
_MAY_BE_PARQUET: Final = re.compile(r"^[^.]*$|\.(parq|pq)", re.IGNORECASE)
"""Matches the names of files that may be Parquet. Hive's files have no extension."""
_OVERRIDE: Final = "To read every file regardless, set the option ignore_table_format=true."
_ORDER_LOST: Final = (
    "is an ordered category, but Parquet stores that order only for top-level string columns, so "
    "its values would be compared in their natural order"
)
_NO_KEYS: Final = PartitionKeys(MappingProxyType({}))


class ParquetSource(SnapshotSource):
    """The Parquet files below one path. See `SnapshotSource`."""

    def __init__(
        self,
        dataset: Dataset,
        place: Place | None = None,
        display_name: str = "",
        types: Mapping[str, str] | None = None,
    ) -> None:
        """Validate the options.

        Args:
            place: Access to the files. Other connectors pass this to read their own Parquet files.
                By default, the dataset's `path` option locates the files.
            display_name: The name that messages show instead of the path.
            types: Column types that replace the `schema` option.

        Raises:
            ConfigError: If an option is invalid or the directory does not exist.
        """
        path = dataset.source.option("path")
        if not path:
            raise ConfigError(
                f"{dataset.dataset_id}: The parquet connector requires the option 'path'."
            )
        self._hive = _choice(dataset, "hive", "auto", "true", "false")
        self._hive_conflict = _choice(dataset, "hive_conflict", "error", "file", "directory")
        ignores_format = _choice(dataset, "ignore_table_format", "false", "true") == "true"
        self._checks_format = place is None and not ignores_format
        self._dataset = dataset
        self._path = path.removeprefix("file://")
        with errors_prefixed(self._dataset):
            self._place = place or place_of(path, dict(dataset.source.options))
        self._path = display_name or self._path
        self._types = types or declared_schema(
            str(dataset.dataset_id), dataset.source.option("schema") or ""
        )

    def current_version(self) -> str:
        """Return a version string that consists of the snapshot ID and a hash.

        The hash is computed from the paths of the empty files, and is omitted if there are none.
        Empty files do not affect the snapshot ID, but a warning lists them. The hash makes the
        version change when that list changes, so that the warning is updated.
        """
        listing = self._list()
        snapshot = _snapshot_of(listing.files)
        if not listing.empty:
            return snapshot
        return f"{snapshot}/{hashlib.sha256(repr(listing.empty).encode()).hexdigest()[:8]}"

    def plan(self, snapshot: str | None) -> SourceSnapshot:
        listing = self._list()
        for _ in range(_ATTEMPTS):
            self._refuse_other_formats(listing)
            found = _snapshot_of(listing.files)
            if snapshot is not None and snapshot != found:
                raise SnapshotGone(
                    f"{self._where}: Snapshot {snapshot} is not available, because a directory "
                    f"has no history of earlier snapshots. The current snapshot is {found}."
                )
            if not listing.files:
                empty = f" ({_describe_empty(listing.empty)})" if listing.empty else ""
                raise SchemaUnsupported(
                    f"{self._where}: No Parquet files were found{empty}. At least one file is "
                    "needed to determine the columns. If the file names do not end in "
                    f".parquet, use a glob pattern.{format_hint(listing.others)}"
                )
            outcome = self._read(listing)
            before, listing = listing, self._list()
            if listing.files == before.files:
                if isinstance(outcome, Exception):
                    raise outcome
                return self._plan(listing, found, outcome)
        raise SourceUnavailable(
            f"{self._where}: The files keep changing while their footers are being read. "
            "Publish again when the writer has finished."
        )

    @property
    def _where(self) -> str:
        return f"{self._dataset.dataset_id} ({self._path})"

    def _list(self) -> Listing:
        with errors_prefixed(self._dataset):
            return self._place.list()

    def _refuse_other_formats(self, listing: Listing) -> None:
        """Raise `NotAcceleratable` if a file cannot be read as plain Parquet.

        This applies to uncommitted files, and to the files of a table format such as Delta Lake.
        """
        if not self._checks_format:
            return
        with errors_prefixed(self._dataset):
            tables = find_tables(self._place, listing)
            self._refuse_tables(t for t in tables.values() if t.format is not Format.SPARK_SINK)
            for path, reason in uncommitted_files(self._place, listing, tables):
                raise NotAcceleratable(
                    f"{self._where}: {path} {reason}, so its rows do not belong to the table. If "
                    "the writer is still running, publish again when the writer has finished. "
                    "Otherwise remove the leftover files (on Databricks, with VACUUM). "
                    f"{_OVERRIDE}"
                )

    def _refuse_tables(self, tables: Iterable[Table | None]) -> None:
        if self._checks_format and (table := next(filter(None, tables), None)):
            raise NotAcceleratable(f"{self._where}: {table.refusal}. {_OVERRIDE}")

    def _refuse_key_conflicts(
        self,
        listing: Listing,
        facts: Mapping[str, FileFacts],
        values: Mapping[str, KeyValues],
        keys: PartitionKeys,
    ) -> None:
        """Raise `SchemaUnsupported` if a partition column disagrees with its directory name."""
        if self._hive_conflict != "error":
            return
        with errors_prefixed(self._dataset):
            found = first_conflict(self._place, listing.files, facts, values, keys.types)
        if found is not None:
            in_file, in_directory = (
                "NULL" if text is None else repr(text)
                for text in (found.in_file, found.in_directory)
            )
            raise SchemaUnsupported(
                f"{self._where}: Column {found.column!r} is {in_file} in {found.path}, but "
                f"{in_directory} in the name of that file's directory. To use the values in the "
                "files, set the option hive_conflict=file. To use the directory names, set "
                "hive_conflict=directory. To ignore all directory names, set hive=false."
            )

    def _read(self, listing: Listing) -> Mapping[str, FileFacts] | SnapshotGone | NotAcceleratable:
        """Return the footers of the listed files. If reading fails, return the error.

        The error is not raised, because a concurrent write may have caused it. The caller lists the
        files again, and raises the error only if the listing has not changed.
        """
        try:
            with errors_prefixed(self._dataset):
                return read_facts(listing.files, self._place, self._where)
        except (SnapshotGone, NotAcceleratable) as error:
            return error
        except duckdb.IOException as error:
            return SnapshotGone(f"{self._where}: Cannot read a file: {error}")
        except duckdb.Error as error:
            if hint := format_hint(file.path for file in listing.files):
                return NotAcceleratable(f"{self._where}: A file is not valid Parquet.{hint}")
            return NotAcceleratable(
                f"{self._where}: A file is not valid Parquet or is still being written. Publish "
                "again when it is complete. To avoid this error, write each file under a "
                f"temporary name and then rename it. Cause: {error}"
            )

    def _refuse_unordered_keys(self, keys: PartitionKeys, unordered: Collection[str]) -> None:
        """Raise `SchemaUnsupported` if the category order of a partition key is unknown.

        This happens if the key was written as an ordered categorical. Its values are then only in
        directory names, which do not record the order of the categories.
        """
        for name, kind in keys.types.items():
            if folded(name) in unordered:
                raise SchemaUnsupported(
                    f"{self._where}: Column {name!r} is an ordered category, but directory "
                    f"names do not store the order; {order_remedy(name, kind)}."
                )

    def _plan(
        self, listing: Listing, snapshot: str, facts: Mapping[str, FileFacts]
    ) -> SourceSnapshot:
        self._refuse_tables(table_by_footer(file.path, facts[file.path]) for file in listing.files)
        by_age = sorted(listing.files, key=lambda file: (file.modified_ns, file.path))
        declared = {folded(name): kind for name, kind in self._types.items()}
        schema = common_schema(((file.path, facts[file.path]) for file in by_age), declared)
        root = self._place.root
        values = {file.path: key_values(file.path, root) for file in listing.files}
        keys, notices = self._keys(values, schema.types, declared)
        self._check_declared((*schema.types, *keys.types))
        defaults = _NO_KEYS
        if self._hive_conflict == "file":
            keys, defaults = keys.split(schema.types, schema.refused)
        taken = {folded(key) for key in keys.types}
        stored = {name: kind for name, kind in schema.types.items() if folded(name) not in taken}
        refused = {name: why for name, why in schema.refused.items() if folded(name) not in taken}
        if stored.pop("", None):
            refused[""] = NAMELESS
        annotations = annotations_of((facts[file.path] for file in by_age), stored)
        caveats = {name: found.caveat for name, found in annotations.items() if found.caveat}
        unordered = schema.ordered - declared.keys()
        # String columns get no caveat. A string column is in `unordered` only if it has no
        # categories, in which case no order is lost.
        caveats |= {
            n: _ORDER_LOST
            for n, kind in stored.items()
            if folded(n) in unordered and kind != "VARCHAR"
        }
        refused |= left_out_by_default(self._dataset, caveats)
        stored = {name: kind for name, kind in stored.items() if name not in refused}
        types = stored | dict(keys.types)
        names = select_columns(self._dataset, tuple(types), refused, self._path)
        for name in names:
            if name in schema.conflicts and name in stored:
                raise SchemaUnsupported(
                    f"{self._where}: Column {name!r} {schema.conflicts[name]}. To skip the column, "
                    "leave it out of --columns."
                )
        selected = {name: types[name] for name in names}
        keys = PartitionKeys({name: kind for name, kind in keys.types.items() if name in selected})
        self._refuse_key_conflicts(listing, facts, values, keys)
        self._refuse_unordered_keys(keys, unordered)
        zones = {name: schema.zones.get(name, ("",)) for name in selected}
        zones |= dict.fromkeys(keys.types, ("",))
        notices += tuple(
            f"{name}: The files use the time zones "
            f"{' and '.join(zone or 'UTC' for zone in found)}, so clients receive the values in "
            "UTC."
            for name, found in zones.items()
            if len(found) > 1
        )
        nullable = {name: schema.nullable[name] for name in selected if name in schema.nullable}
        nullable = {name: found for name, found in nullable.items() if name not in keys.types}
        notices += tuple(
            f"{name}: Only some files use a pandas nullable type such as Int64, so clients "
            "treat missing values as NaN."
            for name, found in nullable.items()
            if len(found) > 1
        )
        in_files = {name: kind for name, kind in selected.items() if name not in keys.types}
        by_schema = {
            columns: map_columns(columns, in_files, keys.types)
            for columns in {fact.columns for fact in facts.values()}
        }
        if self._dataset.row_filter is None:  # a filter may exclude the affected rows
            self._refuse_losses(((file.path, facts[file.path]) for file in by_age), by_schema)
        unrelated = unrelated_files((file.path, facts[file.path]) for file in by_age)
        if unrelated:
            named = " and ".join(unrelated[:3])
            notices += (
                (
                    f"{named} have no column in common. If they belong to different tables, "
                    "specify the directory of one table."
                ),
            )
        incomplete = _describe_empty(listing.empty)
        columns = tuple(
            Column(
                name=name,
                is_padded=kind == "VARCHAR" and name in stored and annotations[name].is_padded,
                type=printed_type(kind),
                zone=zones[name][0] if len(zones[name]) == 1 else "",
                has_na=nullable.get(name) == frozenset([True]),
                is_ordered="ENUM(" in kind,
            )
            for name, kind in selected.items()
        )
        return SourceSnapshot(
            snapshot_id=SnapshotId(
                table_uuid=table_uuid_of(self._path),
                snapshot=snapshot,
                schema_id=hashlib.sha256(repr(list(types.items())).encode()).hexdigest()[:8],
            ),
            sequence=listing.changed_ns // 1_000,
            committed_ns=listing.changed_ns,
            columns=columns,
            files=tuple(
                _data_file(
                    file,
                    facts[file.path],
                    by_schema[facts[file.path].columns],
                    values[file.path],
                    keys,
                    defaults,
                )
                for file in listing.files
            ),
            sort_by=tuple(keys.types),
            notices=(
                *((incomplete,) if incomplete else ()),
                *left_out_notices(self._dataset, refused),
                *stored_value_notices(columns, caveats),
                *index_notices(facts.values(), selected),
                *notices,
                *(() if glob.has_magic(self._path) else _unread(listing.others, root)),
            ),
            incomplete=incomplete,
            descriptions=descriptions_of([facts[file.path] for file in by_age]),
        )

    def _refuse_losses(
        self,
        files: Iterable[tuple[str, FileFacts]],
        selected: Mapping[tuple[FileColumn, ...], ColumnMapping],
    ) -> None:
        """Raise `SchemaUnsupported` if a column's values would lose precision during the load."""
        for name, why in lost_digits(files, selected).items():
            raise SchemaUnsupported(
                f"{self._where}: Column {name!r} {why}. To skip the column, leave it out of "
                "--columns."
            )

    def _check_declared(self, available: Sequence[str]) -> None:
        """Raise `ConfigError` if the `schema` option declares a column that does not exist."""
        for name in self._types:
            if folded(name) not in map(folded, available):
                hint = (
                    did_you_mean(name, available) or f". Available columns: {', '.join(available)}."
                )
                raise ConfigError(
                    f"{self._where}: The 'schema' option lists {name!r}, which is not a column "
                    f"in the files or directory names{hint}"
                )

    def _keys(
        self,
        by_path: Mapping[str, KeyValues],
        stored: Mapping[str, str],
        declared: Mapping[str, str],
    ) -> tuple[PartitionKeys, tuple[str, ...]]:
        """Return the partition keys from the directory names, and any notices about them."""
        values = tuple(by_path.values())
        if self._hive == "false":
            return _NO_KEYS, ()
        if self._hive == "auto" and not has_common_keys(values):
            if not any(values):
                return _NO_KEYS, ()
            keys = {path: tuple(key for key, _ in of_file) for path, of_file in by_path.items()}
            most_common = max(Counter(keys.values()).items(), key=lambda pair: (pair[1], pair[0]))[
                0
            ]
            outlier = next(path for path, of_file in keys.items() if of_file != most_common)
            notice = (
                "Directory names are not used as columns, because the files have different "
                f"partition keys. Most files have {', '.join(most_common) or 'none'}, "
                f"but {outlier} does not."
            )
            return _NO_KEYS, (notice,)
        return partition_keys(self._where, values, declared, stored), ()


def _choice(dataset: Dataset, option: str, default: str, *others: str) -> str:
    """Return the value of an option, or raise `ConfigError` if it is not an allowed value."""
    value = dataset.source.option(option) or default
    if value != default and value not in others:
        allowed = " or ".join(map(repr, others))
        raise ConfigError(
            f"{dataset.dataset_id}: The {option!r} option must be {allowed} (default: "
            f"{default!r}), not {value!r}."
        )
    return value


def _describe_empty(paths: Sequence[str]) -> str:
    if not paths:
        return ""
    more = len(paths) - 1
    others = f" and {more} other{'s' if more > 1 else ''}" if more else ""
    return f"Skipped the empty file {paths[0]}{others}"


def _unread(others: Sequence[str], root: PurePath) -> tuple[str, ...]:
    """Return a notice about skipped files that might be Parquet files.

    These files were skipped because their names do not end in `.parquet`.
    """
    unread = [
        path
        for path in others
        if _MAY_BE_PARQUET.search(path.rpartition("/")[2])
        and not any(map(is_hidden, PurePath(path).relative_to(root).parts))
    ]
    if not unread:
        return ()
    summary = f"Skipped {counted(len(unread), 'file')}, such as {unread[0]}"
    return (
        f"{summary}. Only names that end in .parquet are read. Use a glob pattern to read others.",
    )


def _snapshot_of(files: Sequence[ListedFile]) -> str:
    lines = "".join(f"{f.path}\0{f.size_bytes}\0{f.version}\n" for f in files)
    return hashlib.sha256(lines.encode()).hexdigest()[:32]


def _data_file(
    file: ListedFile,
    facts: FileFacts,
    selected: ColumnMapping,
    values: KeyValues,
    keys: PartitionKeys,
    defaults: PartitionKeys,
) -> DataFile:
    """Return the `DataFile` for a listed file.

    Both `keys` and `defaults` are partition columns. A column in `keys` always takes its value from
    the directory name. A column in `defaults` uses the directory name only if the file lacks that
    column.
    """
    types = dict(keys.types)
    constants = keys.constants(values)
    values_by_key = {folded(key): text for key, text in values}
    for name, kind, _ in selected.columns if defaults.types else ():
        if name in defaults.types and all(folded(c.name) != folded(name) for c in facts.columns):
            text = values_by_key[folded(name)]
            value = None if text is None else value_text(kind, text)
            if value is None and text is not None:
                raise SchemaUnsupported(
                    f"{file.path}: The directory value {name}={text} is not a {kind}. This file "
                    f"has no column {name!r}, so the directory value is used, and it must have "
                    "the type that the column has in the other files. To ignore directory names, "
                    "set the option hive=false. To take the column from the directory names for "
                    "all files, set hive_conflict=directory."
                )
            types[name] = kind
            constants += ((name, value),)
    return DataFile(
        path=file.path,
        size_bytes=file.size_bytes,
        record_count=facts.rows,
        version=file.version,
        partition=partition_text(values),
        matching=Matching.NAME,
        names=selected.names,
        constants=constants,
        stats=(
            *(stats for stats in file_stats(facts, selected) if stats.name not in types),
            *(
                _constant_stats(name, text, facts.rows)
                for name, text in constants
                if types[name] not in FLOATS  # the value may be NaN
            ),
        ),
    )


def _constant_stats(name: str, text: str | None, rows: int) -> ColumnStats:
    if text is None:
        return ColumnStats(name=name, null_count=rows)
    return ColumnStats(name=name, null_count=0, lower=text, upper=text, exact=True)
