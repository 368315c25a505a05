"""One schema for the files of a directory, as their writers change it over the years. Pure.

Columns come and go, numbers grow wider, a file may hold no value of a column. What can be held
without loss is; what cannot is refused only if the dataset holds that column.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from accel_dask.connectors.parquet.categories import Categories, order_remedy, ordered_type
from accel_dask.connectors.parquet.files import FileFacts, single_as_double
from accel_dask.errors import ConfigError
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
from accel_dask.model.type_names import FLOATS, fields_of, nested_type, parts_of

_INSTANT = "TIMESTAMP WITH TIME ZONE"
_INSTANTS = ("TIMESTAMP", _INSTANT)
_OF_NOTHING = "INTEGER"
"""The type of a column without a single value, as the engine has it."""


@dataclass(slots=True)
class _Column:
    """A column over all files so far."""

    name: str
    kind: str = ""
    path: str = ""
    """Path of the file that the type is from."""
    is_of_rows: bool = False
    """Whether a file with rows has it; the types of others do not count."""
    has_open_zone: bool = False
    """Whether all types so far were INT96 without a word on their zone."""
    conflict: str = ""
    refused: str = ""
    zones: set[str] = field(default_factory=set)
    nullable: set[bool] = field(default_factory=set)
    declared: str = ""
    """The type that its owner wants."""


@dataclass(frozen=True, slots=True)
class DirectorySchema:
    """The columns of all files."""

    types: Mapping[str, str]
    """By name, oldest first: the type that holds all values."""
    refused: Mapping[str, str]
    """Columns that no dataset can hold, and why."""
    conflicts: Mapping[str, str] = field(default_factory=dict)
    """Columns of `types` whose files do not agree, and how."""
    zones: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """Time zones in which files have their instants; empty texts: UTC."""
    nullable: Mapping[str, frozenset[bool]] = field(default_factory=dict)
    """Whether files have the column as one of pandas' nullable types; both: some have."""
    ordered: frozenset[str] = frozenset()
    """Folded names of the ordered categories whose order the files do not store."""


def declared_schema(where: str, option: str) -> Mapping[str, str]:
    """The option `schema`, `zip VARCHAR, "the price" DECIMAL(12,2)`: types by name.

    Raises:
        ConfigError: it is not of that form, or names a type that cannot be declared.
    """
    types: dict[str, str] = {}
    for name, text in fields_of(f"STRUCT({option})") if option.strip() else ():
        kind = known_type(text)
        if not name or kind is None:
            raise ConfigError(
                f"{where}: the schema has {f'{name} {text}'.strip()!r}; write it as NAME TYPE, "
                f"NAME TYPE, with the types {', '.join(TEXT_TYPES)}"
            )
        if folded(name) in map(folded, types):
            raise ConfigError(f"{where}: the schema names {name!r} twice")
        types[name] = kind
    return types


def common_schema(
    files: Iterable[tuple[str, FileFacts]], declared: Mapping[str, str]
) -> DirectorySchema:
    """The columns of `files`, given with their paths, oldest first. Names that differ only in
    case are one column, unless one file has both. `declared`: types by folded name."""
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
        twins = _twins(facts.columns)
        for column in facts.columns:
            key = folded(column.name)
            wanted = declared.get(key, "")
            known = columns.setdefault(key, _Column(column.name, wanted, declared=wanted))
            _add(known, column, path, has_rows=facts.rows > 0)
            if folded(column.name) in twins:
                known.conflict = f"stands twice in {path}, in upper and lower case; rewrite it"
    for key, found in categories.items():
        if found and key not in declared and columns[key].kind == "VARCHAR":
            _keep_order(columns[key], found)
    every = tuple(columns.values())
    for known in every:
        if known.kind and known.refused:
            known.conflict = f"{known.refused}; in {known.path} it is {known.kind}"
    return DirectorySchema(
        {c.name: _settled(c.kind or NULL_TYPE) for c in every if c.kind or not c.refused},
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


def _settled(kind: str) -> str:
    """`kind`, with a type for what is without values in all files."""
    if kind == NULL_TYPE:
        return _OF_NOTHING
    parts = [(name, _settled(part)) for name, part in parts_of(kind)]
    return nested_type(kind, parts) if parts else kind


def annotations_of(facts: Iterable[FileFacts], names: Iterable[str]) -> Mapping[str, Annotation]:
    """Return the annotation of each of the columns `names`: what any file with rows says."""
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


def index_notices(facts: Iterable[FileFacts], held: Collection[str]) -> tuple[str, ...]:
    """Return notices about the named levels of pandas' index in the files."""
    indexes = {fact.index for fact in facts}
    named = sorted({name for index in indexes for name in index.named if name in held})
    ranges = sorted({name for index in indexes for name in index.ranges})
    return (
        *(
            f"the pandas index {name!r} is served as a column, as by reset_index()"
            for name in named
        ),
        *(
            f"the pandas index {name!r} is not served from files that record it only as a range. "
            "Write them with to_parquet(index=True)"
            for name in ranges
        ),
    )


def unrelated_files(files: Iterable[tuple[str, FileFacts]]) -> tuple[str, ...]:
    """One file of each group of files that have no column in common with those of others, as where
    two tables lie under one directory; none if all belong together."""
    groups: list[tuple[set[str], str]] = []
    by_schema = {facts.columns: path for path, facts in files if facts.rows}
    for columns, path in by_schema.items():
        names = {folded(column.name) for column in columns}
        apart = []
        for group in groups:
            if names.isdisjoint(group[0]):
                apart.append(group)
            else:
                names |= group[0]
        groups = [*apart, (names, path)]
    return tuple(sorted(path for _, path in groups)) if len(groups) > 1 else ()


def _twins(columns: Sequence[FileColumn]) -> set[str]:
    names = [folded(column.name) for column in columns]
    return set() if len(set(names)) == len(names) else {n for n in names if names.count(n) > 1}


def _add(known: _Column, column: FileColumn, path: str, *, has_rows: bool) -> None:
    counts = has_rows or not (known.is_of_rows or known.declared)
    if column.type == NULL_TYPE or not counts:
        return
    if known.declared:
        _check_declared(known, column, path)
        return
    if has_rows and not known.is_of_rows:  # what files without rows said does not count
        known.kind = known.refused = known.conflict = ""
        known.zones.clear()
        known.nullable.clear()
        known.is_of_rows = True
    kind = dataset_type(column)
    known.zones.add(column.zone)
    if column.has_na is not None:
        known.nullable.add(column.has_na)
    if kind is None:
        known.refused = known.refused or f"{refusal(column)} ({path})"
        return
    is_open = column.type == "INT96"
    if known.kind in _INSTANTS and kind in _INSTANTS and (is_open or known.has_open_zone):
        # Spark writes instants so, in UTC; its newer files say that they are.
        common: str | None = known.kind if is_open else kind
    else:
        common = common_type(known.kind, kind) if known.kind else kind
    known.has_open_zone = is_open and (known.has_open_zone or not known.kind)
    if common is None:
        known.conflict = known.conflict or (
            f"is {known.kind} in {known.path} and {kind} in {path}, which no type holds without "
            "loss; rewrite one of them"
        )
    elif common != known.kind:
        known.kind, known.path = common, path


def _check_declared(known: _Column, column: FileColumn, path: str) -> None:
    known.zones.add(column.zone)
    if conversion(column, known.declared) is None:
        known.conflict = known.conflict or (
            f"is {column.type or 'of an unknown type'} in {path}, which cannot be read as "
            f"{known.declared}, as the schema declares it, without loss; declare another type"
        )


@dataclass(frozen=True, slots=True)
class HeldInFile:
    """How files of one schema have the columns that a dataset holds."""

    names: tuple[tuple[str, str], ...] | None
    """Those that they have, each with its name there; None: all of them under their own names, and
    none of the partition's keys."""
    columns: tuple[tuple[str, str, FileColumn | None], ...]
    """By name and type: the column there; None: it is not there, or without values."""


def held_in_file(
    columns: Iterable[FileColumn], held: Mapping[str, str], keys: Iterable[str]
) -> HeldInFile:
    """
    Args:
        columns: of the files.
        held: types by name.
        keys: columns that directory names give, which count more than the files.
    """
    there = {folded(column.name): column for column in columns if column.type != NULL_TYPE}
    found = tuple((name, kind, there.get(folded(name))) for name, kind in held.items())
    names = tuple((name, column.name) for name, _, column in found if column is not None)
    is_plain = names == tuple((name, name) for name in held)
    is_plain = is_plain and not any(folded(key) in there for key in keys)
    return HeldInFile(None if is_plain else names, found)


def lost_digits(
    files: Iterable[tuple[str, FileFacts]], held: Mapping[tuple[FileColumn, ...], HeldInFile]
) -> Mapping[str, str]:
    """Columns that cannot be loaded since a value of theirs would lose digits, and what helps. Only
    the smallest and the largest value of each file are known before they are loaded.

    Args:
        files: with their paths.
        held: by the columns of files.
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
        for columns, in_file in held.items()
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


def file_stats(facts: FileFacts, held: HeldInFile) -> tuple[ColumnStats, ...]:
    """The file's statistics of the columns `held`, in the types that these have."""
    found = []
    for name, kind, column in held.columns:
        if column is None:
            found.append(ColumnStats(name=name, null_count=facts.rows))
            continue
        stats = facts.stats.get(column.name, ColumnStats(name=name))
        stored = None if column.parts else dataset_type(column)
        if stored != kind or column.name != name:
            lower, upper = (_as(kind, stored, bound) for bound in (stats.lower, stats.upper))
            nulls = stats.null_count if kind not in FLOATS or stored != "VARCHAR" else None
            stats = replace(stats, name=name, null_count=nulls, lower=lower, upper=upper)
        found.append(stats)
    return tuple(found)


def _as(kind: str, stored: str | None, bound: str | None) -> str | None:
    """A bound of a column of type `stored` as text of the type `kind`."""
    if bound is None or kind == stored:
        return bound
    if "VARCHAR" in {stored, kind}:
        return None  # texts have another order
    if (stored, kind) == ("FLOAT", "DOUBLE"):
        return single_as_double(bound)
    if stored == "DATE":
        return f"{bound} 00:00:00" if re.fullmatch(r"\d{4}-\d\d-\d\d", bound) else None
    return bound
