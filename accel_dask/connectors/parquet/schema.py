"""Merges the schemas of the Parquet files in a directory.

The schema can change over time: columns can be added, dropped or widened. A file can also have only
NULLs in a column. Types are merged if no information is lost. A type conflict is an error only if
the dataset loads the affected column.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from accel_dask.connectors.parquet.categories import Categories, order_remedy, ordered_type
from accel_dask.connectors.parquet.files import FileFacts, single_as_double
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.descriptions import Descriptions
from accel_dask.model.datasets.parquet_columns import NULL_TYPE, FileColumn
from accel_dask.model.datasets.parquet_types import (
    LOSS,
    common_type,
    conversion,
    dataset_type,
    digits_lost,
    refusal,
)
from accel_dask.model.datasets.snapshot import ColumnStats
from accel_dask.model.datasets.spark_schema import Annotation
from accel_dask.model.datasets.text_values import TEXT_TYPES, known_type
from accel_dask.model.names import folded
from accel_dask.sql.types import FLOATS, Type, declarations, nested_name

_INSTANT = "TIMESTAMP WITH TIME ZONE"
_INSTANTS = ("TIMESTAMP", _INSTANT)
_ALL_NULL_TYPE = "INTEGER"
"""The type that DuckDB gives a column that contains only NULLs."""


@dataclass(slots=True)
class _Column:
    """Information about one column, collected from the files examined so far."""

    name: str
    kind: str = ""
    path: str = ""
    """The path of the file that determined the type."""
    is_in_nonempty_file: bool = False
    """Whether any non-empty file has this column. If so, empty files do not affect the column's
    type.
    """
    has_unknown_zone: bool = False
    """Whether all files examined so far store the column as an INT96 timestamp with no zone.

    Such a value may be in UTC, because Spark's older files do not mark their timestamps as UTC.
    """
    conflict: str = ""
    refused: str = ""
    zones: set[str] = field(default_factory=set)
    nullable: set[bool] = field(default_factory=set)
    declared: str = ""
    """The type from the `schema` option, if any."""


@dataclass(frozen=True, slots=True)
class DirectorySchema:
    """The merged schema of all files."""

    types: Mapping[str, str]
    """Maps each column's name to its merged type. The columns of older files come first."""
    refused: Mapping[str, str]
    """The unsupported columns, each with the reason."""
    conflicts: Mapping[str, str] = field(default_factory=dict)
    """Maps each column with conflicting definitions to a description of the conflict."""
    zones: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The time zones of each timestamp column, collected from all files. An empty string means
    UTC.
    """
    nullable: Mapping[str, frozenset[bool]] = field(default_factory=dict)
    """For each column, whether the files declare a nullable pandas type such as `Int64`. The set
    has both True and False if the files disagree.
    """
    ordered: frozenset[str] = frozenset()
    """The lower-case names of the columns whose category order is unknown.

    These columns are ordered categoricals, but the files do not store the order.
    """


def declared_schema(where: str, option: str) -> Mapping[str, str]:
    """Parse the `schema` option, such as `zip VARCHAR, "the price" DECIMAL(12,2)`.

    Raises:
        ConfigError: If the syntax is invalid or a type cannot be declared.
    """
    types: dict[str, str] = {}
    for name, text in declarations(option) if option.strip() else ():
        kind = known_type(text)
        if not name or kind is None:
            raise ConfigError(
                f"{where}: Invalid entry {f'{name} {text}'.strip()!r} in the 'schema' option. "
                "Use a comma-separated list of NAME TYPE pairs. Supported types: "
                f"{', '.join(TEXT_TYPES)}."
            )
        if folded(name) in map(folded, types):
            raise ConfigError(
                f"{where}: The 'schema' option lists {name!r} twice. Remove one of the entries."
            )
        types[name] = kind
    return types


def common_schema(
    files: Iterable[tuple[str, FileFacts]], declared: Mapping[str, str]
) -> DirectorySchema:
    """Merge the schemas of `files` into one schema.

    Names are compared without regard to case, so `id` and `ID` become one column. They stay
    separate if one file has both.

    Args:
        files: The path and footer of each file, oldest first.
        declared: The types from the `schema` option, by case-folded name.
    """
    columns: dict[str, _Column] = {}
    seen: set[tuple[tuple[FileColumn, ...], bool]] = set()
    categories: dict[str, dict[Categories, str]] = {}
    for path, facts in files:
        for name, lists in facts.categories.items() if facts.rows else ():
            found = categories.setdefault(folded(name), {})
            found.update({labels: path for labels in lists if labels not in found})
        if (facts.columns, facts.rows > 0) in seen:
            continue
        seen.add((facts.columns, facts.rows > 0))
        duplicates = _case_duplicates(facts.columns)
        for column in facts.columns:
            key = folded(column.name)
            wanted = declared.get(key, "")
            known = columns.setdefault(key, _Column(column.name, wanted, declared=wanted))
            _add(known, column, path, has_rows=facts.rows > 0)
            if folded(column.name) in duplicates:
                known.conflict = (
                    f"occurs twice in {path}, with names that differ only in case; rewrite the file"
                )
    for key, found in categories.items():
        if found and key not in declared and columns[key].kind == "VARCHAR":
            _keep_order(columns[key], found)
    every = tuple(columns.values())
    for known in every:
        if known.kind and known.refused:
            known.conflict = f"{known.refused}; in {known.path} it is {known.kind}"
    return DirectorySchema(
        {c.name: _concrete_type(c.kind or NULL_TYPE) for c in every if c.kind or not c.refused},
        {c.name: c.refused for c in every if c.refused and not c.kind},
        {c.name: c.conflict for c in every if c.conflict},
        {c.name: tuple(sorted(c.zones)) for c in every if c.kind == _INSTANT},
        {c.name: frozenset(c.nullable) for c in every if any(c.nullable)},
        frozenset(key for key, found in categories.items() if not found),
    )


def _keep_order(column: _Column, found: Mapping[Categories, str]) -> None:
    kind, why = ordered_type(found)
    column.kind = kind or column.kind
    if why:
        column.conflict = f"{why}; {order_remedy(column.name, 'VARCHAR')}"


def _concrete_type(kind: str) -> str:
    """Replace each NULL type within `kind` with INTEGER, and return the result.

    A column or nested field has the NULL type if it contains only NULLs in all files.
    """
    if kind == NULL_TYPE:
        return _ALL_NULL_TYPE
    parts = [(name, _concrete_type(part.name)) for name, part in Type.of(kind).parts]
    return nested_name(Type.of(kind).kind, parts) if parts else kind


def annotations_of(facts: Iterable[FileFacts], names: Iterable[str]) -> Mapping[str, Annotation]:
    """Return the `Annotation` of each column in `names`, merged across the non-empty files."""
    by_folded = {folded(name): name for name in names}
    found = dict.fromkeys(by_folded.values(), Annotation())
    every = tuple(facts)
    for columns in dict.fromkeys(f.columns for f in [f for f in every if f.rows] or every):
        for column in columns:
            if name := by_folded.get(folded(column.name)):
                found[name] = Annotation(
                    found[name].caveat or column.annotation.caveat,
                    found[name].is_padded or column.annotation.is_padded,
                )
    return found


def descriptions_of(facts: Sequence[FileFacts]) -> Descriptions:
    """Return the descriptions in the footers. Those of later files take precedence."""
    newest_first = dict.fromkeys(fact.columns for fact in reversed(facts))
    return Descriptions.of(
        next((fact.description for fact in reversed(facts) if fact.description), ""),
        ((c.name, c.annotation.description) for columns in reversed(newest_first) for c in columns),
    )


def index_notices(facts: Iterable[FileFacts], selected: Collection[str]) -> tuple[str, ...]:
    """Return notices that explain how the files' named pandas indexes are served."""
    indexes = {fact.index for fact in facts}
    named = sorted({name for index in indexes for name in index.named if name in selected})
    ranges = sorted({name for index in indexes for name in index.ranges})
    return (
        *(
            f"The pandas index {name!r} is served as a column, as if by reset_index()."
            for name in named
        ),
        *(
            f"The pandas index {name!r} is not served from files that record it only as a "
            "range. Write them with to_parquet(index=True)."
            for name in ranges
        ),
    )


def unrelated_files(files: Iterable[tuple[str, FileFacts]]) -> tuple[str, ...]:
    """Detect files that seem to belong to different tables.

    Files that have a column in common are put in the same group. If there are several groups,
    return one path from each. Otherwise return an empty tuple.
    """
    groups: list[tuple[set[str], str]] = []
    by_schema = {facts.columns: path for path, facts in files if facts.rows}
    for columns, path in by_schema.items():
        names = {folded(column.name) for column in columns}
        disjoint = []
        for group in groups:
            if names.isdisjoint(group[0]):
                disjoint.append(group)
            else:
                names |= group[0]
        groups = [*disjoint, (names, path)]
    return tuple(sorted(path for _, path in groups)) if len(groups) > 1 else ()


def _case_duplicates(columns: Sequence[FileColumn]) -> set[str]:
    names = [folded(column.name) for column in columns]
    return set() if len(set(names)) == len(names) else {n for n in names if names.count(n) > 1}


def _add(known: _Column, column: FileColumn, path: str, *, has_rows: bool) -> None:
    counts = has_rows or not (known.is_in_nonempty_file or known.declared)
    if column.type == NULL_TYPE or not counts:
        return
    if known.declared:
        _check_declared(known, column, path)
        return
    if has_rows and not known.is_in_nonempty_file:  # discard the types from files without rows
        known.kind = known.refused = known.conflict = ""
        known.zones.clear()
        known.nullable.clear()
        known.is_in_nonempty_file = True
    kind = dataset_type(column)
    known.zones.add(column.zone)
    if column.has_na is not None:
        known.nullable.add(column.has_na)
    if kind is None:
        known.refused = known.refused or f"{refusal(column)} ({path})"
        return
    is_zone_unknown = column.type == "INT96"
    if (
        known.kind in _INSTANTS
        and kind in _INSTANTS
        and (is_zone_unknown or known.has_unknown_zone)
    ):
        # Spark writes UTC timestamps as INT96, and only its newer files mark them as UTC.
        common: str | None = known.kind if is_zone_unknown else kind
    else:
        common = common_type(known.kind, kind) if known.kind else kind
    known.has_unknown_zone = is_zone_unknown and (known.has_unknown_zone or not known.kind)
    if common is None:
        known.conflict = known.conflict or (
            f"is {known.kind} in {known.path} but {kind} in {path}, and no type can represent "
            "both without loss; rewrite one of the files"
        )
    elif common != known.kind:
        known.kind, known.path = common, path


def _check_declared(known: _Column, column: FileColumn, path: str) -> None:
    known.zones.add(column.zone)
    if conversion(column, known.declared) is None:
        known.conflict = known.conflict or (
            f"is {column.type or 'of an unknown type'} in {path}, which cannot be converted to "
            f"the declared type {known.declared} without loss; declare another type"
        )


@dataclass(frozen=True, slots=True)
class ColumnMapping:
    """Maps a dataset's columns to the columns of a file.

    Files with identical schemas share one mapping.
    """

    names: tuple[tuple[str, str], ...] | None
    """A pair (name in the dataset, name in the files) for each column that the files have.

    The value is None if the files can be read without a mapping. This is the case if they have all
    of the dataset's columns under the same names, and store no partition key as a column.
    """
    columns: tuple[tuple[str, str, FileColumn | None], ...]
    """A tuple (name, type, matching file column) for each column of the dataset.

    The file column is None if the files lack the column or have only NULLs in it.
    """


def map_columns(
    columns: Iterable[FileColumn], selected: Mapping[str, str], keys: Iterable[str]
) -> ColumnMapping:
    """Map a dataset's columns to the columns of one file schema.

    Args:
        columns: The columns of the file schema.
        selected: The types of the dataset's columns, by name.
        keys: The partition keys. Their values come from directory names, even if a file has a
            column with the same name.
    """
    present = {folded(column.name): column for column in columns if column.type != NULL_TYPE}
    found = tuple((name, kind, present.get(folded(name))) for name, kind in selected.items())
    names = tuple((name, column.name) for name, _, column in found if column is not None)
    is_plain = names == tuple((name, name) for name in selected)
    is_plain = is_plain and not any(folded(key) in present for key in keys)
    return ColumnMapping(None if is_plain else names, found)


def lost_digits(
    files: Iterable[tuple[str, FileFacts]], selected: Mapping[tuple[FileColumn, ...], ColumnMapping]
) -> Mapping[str, str]:
    """Return the columns that would lose precision when loaded, each with a remedy.

    The rows have not been read yet, so only the minimum and maximum in each footer are checked.

    Args:
        files: The footers, with their paths.
        selected: The column mapping for each file schema.
    """
    at_risk = {
        columns: [
            (name, column.name)
            for name, kind, column in in_file.columns
            if column is not None
            and (found := conversion(column, kind))
            and found.may_fail
            and found.refuses == LOSS
        ]
        for columns, in_file in selected.items()
    }
    lost: dict[str, str] = {}
    for path, facts in files:
        for name, stored in at_risk[facts.columns]:
            stats = facts.stats.get(stored)
            for bound in (stats.lower, stats.upper) if stats else ():
                why = digits_lost(bound or "")
                if why:
                    lost.setdefault(name, f"{why} ({path})")
    return lost


def file_stats(facts: FileFacts, selected: ColumnMapping) -> tuple[ColumnStats, ...]:
    """Return the file's statistics for the selected columns, converted to the dataset's types."""
    found = []
    for name, kind, column in selected.columns:
        if column is None:
            found.append(ColumnStats(name=name, null_count=facts.rows))
            continue
        stats = facts.stats.get(column.name, ColumnStats(name=name))
        stored = None if column.parts else dataset_type(column)
        if stored != kind or column.name != name:
            lower, upper = (
                _convert_bound(kind, stored, bound) for bound in (stats.lower, stats.upper)
            )
            nulls = stats.null_count if kind not in FLOATS or stored != "VARCHAR" else None
            stats = replace(stats, name=name, null_count=nulls, lower=lower, upper=upper)
        found.append(stats)
    return tuple(found)


def _convert_bound(kind: str, stored: str | None, bound: str | None) -> str | None:
    """Convert a minimum or maximum from the file's type `stored` to the dataset's type `kind`.

    Return None if the value cannot be converted.
    """
    if bound is None or kind == stored:
        return bound
    if "VARCHAR" in {stored, kind}:
        return None  # strings sort differently
    if (stored, kind) == ("FLOAT", "DOUBLE"):
        return single_as_double(bound)
    if stored == "DATE":
        return f"{bound} 00:00:00" if re.fullmatch(r"\d{4}-\d\d-\d\d", bound) else None
    return bound
