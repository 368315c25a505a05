"""What a Parquet file's columns really hold, and how each is read as a type of ours without loss.

Types are named as `FileColumn` has them: the engine's names, or one of `_REFUSED` and `_NAMED`
below. Nested columns are taken apart: of each part the same holds. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final

from accel_dask.model.datasets.calendars import AMBIGUOUS
from accel_dask.model.datasets.parquet_columns import MAX_DECIMAL_DIGITS, NULL_TYPE, FileColumn
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.datasets.text_values import pattern_of
from accel_dask.model.names import folded, quoted_text
from accel_dask.model.type_names import (
    FLOATS,
    enum_labels,
    nested_type,
    part_names_refusal,
    parts_of,
)

_DECIMAL: Final = re.compile(r"DECIMAL\((\d+),\s*(\d+)\)")
_SIGNED: Final = ("TINYINT", "SMALLINT", "INTEGER", "BIGINT", "HUGEINT")
_UNSIGNED: Final = ("UTINYINT", "USMALLINT", "UINTEGER", "UBIGINT")
_DIGITS: Final = MappingProxyType(
    {
        "TINYINT": 3, "SMALLINT": 5, "INTEGER": 10, "BIGINT": 19,
        "UTINYINT": 3, "USMALLINT": 5, "UINTEGER": 10, "UBIGINT": 20,
    }
)  # fmt: skip
_NARROW: Final = frozenset({"TINYINT", "SMALLINT", "UTINYINT", "USMALLINT"})
_INSTANTS: Final = ("TIMESTAMP", "TIMESTAMP WITH TIME ZONE")
_SAME: Final = frozenset(
    {
        "BOOLEAN",
        "FLOAT",
        "DOUBLE",
        "DATE",
        "TIME",
        "TIMESTAMP_NS",
        "VARCHAR",
        "JSON",
        "UUID",
        "BLOB",
    }
    | {*_SIGNED, *_UNSIGNED, *_INSTANTS}
)
_NAMED: Final = MappingProxyType(
    {
        "INT96": "TIMESTAMP",  # or an instant: it does not say
        "INT96_US": "TIMESTAMP",
        "INT96_TZ": "TIMESTAMP WITH TIME ZONE",
        "INT96_NS": "TIMESTAMP_NS",
        "TIME_NS": "TIME",
        "TIME WITH TIME ZONE": "TIME",  # Parquet's is in UTC
        "TIMESTAMPTZ_NS": "TIMESTAMP WITH TIME ZONE",
        "BOOL8": "BOOLEAN",
    }
)
"""Types of files that are held as another one."""
_REFUSED: Final = MappingProxyType(
    {
        "DURATION": "write it as a number of seconds or microseconds",
        "PERIOD": "write it as dates",
        "INT128": "write it as 64-bit integers or as a decimal",
        "INTERVAL": "write it as a number of days or seconds",
    }
)
"""Types that are not held, and what to write instead."""
INT96_AS: Final = "int96_as='struct'"
"""The argument of `read_parquet` with which the nanoseconds of INT96 times are not cut off."""
CONVERSION_ERROR_MARKER: Final = "of a Parquet file holds"
"""Stands in the error of a value that a checked conversion would change."""
_AMBIGUOUS: Final = "{ambiguous}"
LOSS: Final = "values that would lose digits"


def dataset_type(column: FileColumn) -> str | None:
    """The type of ours that holds every value of `column`; None: there is none."""
    if column.parts:
        kinds = [_held_part(part) for part in column.parts]
        parts = [(p.name, kind) for p, kind in zip(column.parts, kinds, strict=True) if kind]
        is_held = len(parts) == len(kinds) and not part_names_refusal(
            part.name for part in column.parts
        )
        return nested_type(column.type, parts) if is_held else None
    decimal = _DECIMAL.fullmatch(column.type)
    if decimal:
        return column.type if int(decimal[1]) <= MAX_DECIMAL_DIGITS else None
    return column.type if column.type in _SAME else _NAMED.get(column.type)


def _held_part(part: FileColumn) -> str | None:
    return NULL_TYPE if part.type == NULL_TYPE else dataset_type(part)


def refusal(column: FileColumn) -> str:
    """Why `column` is not held, and what its writer may do."""
    if wrong := part_names_refusal(part.name for part in column.parts):
        return wrong
    for part in column.parts:
        if _held_part(part) is None:
            return f"has a part {part.name!r}, which {refusal(part)}"
    if _DECIMAL.fullmatch(column.type):
        return f"has the type {column.type}, and 38 digits are held; write it as DECIMAL(38, ...)"
    way_out = _REFUSED.get(column.type, "write it as another type")
    return f"has the type {column.type or 'unknown'}, which is not held; {way_out}"


def common_type(first: str, second: str) -> str | None:
    """The type that holds all values of two of ours, if these are of one kind."""
    if second in {first, NULL_TYPE}:
        return first
    if first == NULL_TYPE:
        return second
    if parts_of(first):
        return _common_nested(first, second)
    for narrow, other in ((first, second), (second, first)):
        is_time = narrow in {"TIMESTAMP", "TIMESTAMP_NS"} and other in {"DATE", "TIMESTAMP"}
        if is_time or (narrow, other) == ("VARCHAR", "JSON"):
            return narrow
        if narrow == "DOUBLE" and (other == "FLOAT" or other in _DIGITS):
            return narrow
        if narrow == "FLOAT" and other in _DIGITS:
            return narrow if other in _NARROW else "DOUBLE"
    if first in _DIGITS and second in _DIGITS:
        for kind in (*_SIGNED[:4], *_UNSIGNED):
            if _widens(first, kind) and _widens(second, kind):
                return kind
    return _common_decimal(first, second)


def _common_nested(first: str, second: str) -> str | None:
    """Of structs with all fields of both."""
    if _shape(first) != _shape(second):
        return None
    parts = {folded(name): (name, kind) for name, kind in parts_of(first)}
    for name, kind in parts_of(second):
        known, there = parts.get(folded(name), (name, kind))
        common = common_type(there, kind)
        if common is None:
            return None
        parts[folded(name)] = known, common
    return nested_type(first, tuple(parts.values()))


def _shape(kind: str) -> str:
    return "[]" if kind.endswith("[]") else kind.partition("(")[0]


def _widens(kind: str, held: str) -> bool:
    """Whether integers of type `found` are a part of those of type `held`."""
    if held in _SIGNED:
        narrower = _SIGNED[: _SIGNED.index(held)]
        return kind == held or kind in narrower or kind in _UNSIGNED[: len(narrower)]
    return kind in _UNSIGNED[: _UNSIGNED.index(held) + 1]


def _common_decimal(first: str, second: str) -> str | None:
    sizes = (_digits(first), _digits(second))
    if sizes[0] is None or sizes[1] is None:
        return None
    (whole, scale), (other_whole, other_scale) = sizes[0], sizes[1]
    scale, whole = max(scale, other_scale), max(whole, other_whole)
    return f"DECIMAL({whole + scale},{scale})" if whole + scale <= MAX_DECIMAL_DIGITS else None


def _digits(kind: str) -> tuple[int, int] | None:
    """Digits before and after the point; None: it is no exact number."""
    decimal = _DECIMAL.fullmatch(kind)
    if decimal:
        return int(decimal[1]) - int(decimal[2]), int(decimal[2])
    return (_DIGITS[kind], 0) if kind in _DIGITS else None


@dataclass(frozen=True, slots=True)
class Conversion:
    """How to read a column of a file as a type of ours."""

    read_as: str
    """The type to ask the file's reader for."""
    expression: str = "{0}"
    """SQL for the column read so; fails on a value that would be changed."""
    is_int96: bool = False
    refuses: str = LOSS
    """What the values are that it fails on."""

    @property
    def may_fail(self) -> bool:
        """Whether there may be values that it would change."""
        return "{loss}" in self.expression

    def sql(self, column: str, name: str) -> str:
        """
        Args:
            column: an identifier in SQL.
            name: as the column's owner knows it, for the error.
        """
        failures = {"{loss}": self.refuses, _AMBIGUOUS: AMBIGUOUS}
        sql = self.expression.replace("{0}", column)
        for placeholder, values in failures.items():
            message = f"column {name!r} {CONVERSION_ERROR_MARKER} {values}"
            sql = sql.replace(placeholder, f"error({quoted_text(message)})")
        return sql


def _checked(read_as: str, result: str, is_exact: str, *, is_int96: bool = False) -> Conversion:
    return Conversion(
        read_as,
        f"CASE WHEN {{0}} IS NULL THEN NULL WHEN {is_exact} THEN {result} ELSE {{loss}} END",
        is_int96,
    )


_BELOW_MICROSECONDS: Final = re.compile(r"\.\d{6}\d*[1-9]")
_INTEGER: Final = re.compile(r"-?\d+")
_MOST_EXACT: Final = 2**53
"""The integer up to which DOUBLE has all of them."""
_INT96_PARTS: Final = "STRUCT(date DATE, time TIME_NS)"
_TIME_IS_EXACT: Final = "{0}.time::TIME::TIME_NS = {0}.time"


Find = Callable[[Sequence[FileColumn], Column], FileColumn | None]
"""Finds a struct's field among those of a file; None: the file lacks it."""


def part_by_name(there: Sequence[FileColumn], wanted: Column) -> FileColumn | None:
    name = folded(wanted.source_name or wanted.name)
    return next((field for field in there if folded(field.name) == name), None)


def conversion(
    file_column: FileColumn, held: str, parts: Sequence[Column] = (), find: Find = part_by_name
) -> Conversion | None:
    """How to read `file_column` as the type `held`, value for value; None: it may not be.

    Args:
        parts: `Column.parts` of the column that holds it.
    """
    if file_column.type == NULL_TYPE:
        return Conversion(held)
    if file_column.parts or parts_of(held):
        return _of_nested(file_column, held, parts, find)
    found = _of_plain(file_column, held)
    if found is None or file_column.calendar is None:
        return found
    return replace(found, expression=file_column.calendar.sql(found.expression, held, _AMBIGUOUS))


def _of_plain(file_column: FileColumn, held: str) -> Conversion | None:
    if file_column.type in _REFUSED:
        return None
    kind = file_column.type
    if kind.startswith("INT96"):
        return _from_int96(held)
    if kind == held or (kind in _SAME and _casts(kind, held)):
        return Conversion(held)
    if (kind, held) in {("JSON", "VARCHAR"), ("BOOL8", "BOOLEAN"), ("TIME WITH TIME ZONE", "TIME")}:
        return Conversion(held)
    if (kind, held) == ("BLOB", "UUID") and file_column.bytes16:
        return Conversion(held)
    if kind in {"BIGINT", "UBIGINT"} and held == "DOUBLE":
        return _checked(kind, "{0}::DOUBLE", f"{{0}} BETWEEN -{_MOST_EXACT} AND {_MOST_EXACT}")
    if (kind, held) == ("TIME_NS", "TIME") or (
        kind in {"TIMESTAMP_NS", "TIMESTAMPTZ_NS"} and held in _INSTANTS
    ):
        return _checked(kind, f"{{0}}::{held}", f"{{0}}::{held}::{kind} = {{0}}")
    return Conversion(held) if _widens_decimal(kind, held) else _declared(kind, held)


def _declared(kind: str, held: str) -> Conversion | None:
    """Conversions that nobody asks for but who declares a column's type."""
    if (kind, held) == ("BLOB", "VARCHAR"):  # old writers do not mark their texts
        found = _checked(kind, "decode({0})", "TRY(decode({0})) IS NOT NULL")
        return replace(found, refuses="bytes that are no text")
    if held == "VARCHAR":
        return Conversion(kind, "{0}::VARCHAR") if kind in _DIGITS else None
    if kind in _DIGITS and _digits(held):
        found = _checked(kind, f"{{0}}::{held}", f"TRY_CAST({{0}} AS {held}) IS NOT NULL")
        return replace(found, refuses=f"numbers that are no {held}")
    if kind == "VARCHAR" and enum_labels(held):
        found = _checked(kind, f"{{0}}::{held}", f"TRY_CAST({{0}} AS {held}) IS NOT NULL")
        return replace(
            found, refuses="strings that are not labels of its ENUM; see the option schema"
        )
    pattern = pattern_of(held)
    if pattern is None or kind not in {"VARCHAR", "JSON"}:
        return None
    cast = f"TRY_CAST({{0}} AS {held})"
    is_value = f"regexp_full_match({{0}}, {quoted_text(pattern)}) AND {cast} IS NOT NULL"
    return replace(_checked("VARCHAR", cast, is_value), refuses=f"texts that are no {held}")


def _of_nested(
    file_column: FileColumn, held: str, parts: Sequence[Column], find: Find
) -> Conversion | None:
    """As the file has it, and built anew from its parts where these differ."""
    there, shape = file_column.parts, _shape(held)
    if _shape(file_column.type) != shape or len({folded(p.name) for p in there}) < len(there):
        return None
    parts = parts or [Column(name=name, type=kind) for name, kind in parts_of(held)]
    found = [find(there, part) for part in parts] if shape == "STRUCT" else there
    is_alike = [part.name for part in parts] == [part.name for part in there]
    is_int96, read, values = False, [], []
    for part, stored in zip(parts, found, strict=True):
        if stored is None:
            is_alike = False
            default = "NULL" if part.default is None else quoted_text(part.default)
            values.append(f"CAST({default} AS {part.type})")
            continue
        inner = conversion(stored, part.type, part.parts, find)
        if inner is None:
            return None
        value = inner.expression
        if part.type in FLOATS and (shape, part.name) != ("MAP", "key"):
            value = f"CASE WHEN isnan({value}) THEN NULL ELSE {value} END"
        is_alike &= value == "{0}"
        is_int96 |= inner.is_int96
        read.append((stored.name, inner.read_as))
        if shape != "[]":
            value = value.replace("{0}", f"struct_extract({{0}}, {quoted_text(stored.name)})")
        values.append(value)
    read_as = nested_type(held, read) if read else file_column.type
    return Conversion(read_as, "{0}" if is_alike else _built(shape, parts, values), is_int96)


def _built(shape: str, parts: Sequence[Column], values: Sequence[str]) -> str:
    """SQL for a nested value `{0}` of new parts."""
    element = f"x{sum(value.count('lambda') for value in values)}"  # another name in each depth
    if shape == "[]":
        return f"list_transform({{0}}, lambda {element}: {values[0].replace('{0}', element)})"
    fields = ", ".join(f"{quoted_text(p.name)}: {v}" for p, v in zip(parts, values, strict=True))
    struct = f"{{{fields}}}"
    if shape == "MAP":
        entry = struct.replace("{0}", element)
        struct = f"map_from_entries(list_transform(map_entries({{0}}), lambda {element}: {entry}))"
    return f"CASE WHEN {{0}} IS NULL THEN NULL ELSE {struct} END"


def digits_lost(bound: str) -> str:
    """What a conversion that may fail does to the value `bound`, and what helps; empty: nothing.

    Args:
        bound: a time or an integer as text, out of a file's statistics.
    """
    if _BELOW_MICROSECONDS.search(bound):
        return "has nanoseconds, and microseconds are held; rewrite it to microseconds"
    if _INTEGER.fullmatch(bound) and abs(int(bound)) > _MOST_EXACT:
        return "has integers that DOUBLE, its type in other files, would round; rewrite those"
    return ""


def _from_int96(held: str) -> Conversion | None:
    if held in _INSTANTS:
        result = f"({{0}}.date + {{0}}.time::TIME)::{held}"
        return _checked(_INT96_PARTS, result, _TIME_IS_EXACT, is_int96=True)
    if held == "TIMESTAMP_NS":
        result = "make_timestamp_ns(epoch_ns({0}.date) + epoch_ns({0}.time))"
        return Conversion(_INT96_PARTS, result, is_int96=True)
    return None


def _casts(kind: str, held: str) -> bool:
    if held in _SIGNED or held in _UNSIGNED:
        return kind in _DIGITS and _widens(kind, held)
    if held in _INSTANTS:
        return kind in _INSTANTS or (kind, held) == ("DATE", "TIMESTAMP")  # all are UTC here
    if held == "TIMESTAMP_NS":
        return kind in {"DATE", "TIMESTAMP"}  # fails on what is centuries away
    if held == "FLOAT":
        return kind in _NARROW
    return held == "DOUBLE" and kind in _DIGITS.keys() - {"BIGINT", "UBIGINT"} | {"FLOAT"}


def _widens_decimal(kind: str, held: str) -> bool:
    if not _DECIMAL.fullmatch(held):
        return False
    before, after = _digits(kind), _digits(held)
    return (
        before is not None and after is not None and before[0] <= after[0] and before[1] <= after[1]
    )
