"""Maps Parquet column types to dataset types, and converts values between them without loss.

A type name is either DuckDB's name for the type, or a key of `_REFUSED` or `_NAMED`. The same rules
apply recursively to the children of nested columns.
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
from accel_dask.sql.types import FLOATS, INTEGERS, Kind, Type, nested_name, part_names_refusal

_SIGNED: Final = ("TINYINT", "SMALLINT", "INTEGER", "BIGINT", "HUGEINT")
_UNSIGNED: Final = ("UTINYINT", "USMALLINT", "UINTEGER", "UBIGINT")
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
        "INT96": "TIMESTAMP",  # the file does not record whether it is UTC
        "INT96_US": "TIMESTAMP",
        "INT96_TZ": "TIMESTAMP WITH TIME ZONE",
        "INT96_NS": "TIMESTAMP_NS",
        "TIME_NS": "TIME",
        "TIME WITH TIME ZONE": "TIME",  # always UTC in Parquet
        "TIMESTAMPTZ_NS": "TIMESTAMP WITH TIME ZONE",
        "BOOL8": "BOOLEAN",
    }
)
"""Maps each Parquet column type to its type in a dataset.

Types that are loaded unchanged are not listed.
"""
_REFUSED: Final = MappingProxyType(
    {
        "DURATION": "write it as a number of seconds or microseconds",
        "PERIOD": "write it as dates",
        "INT128": "write it as 64-bit integers or as a decimal",
        "INTERVAL": "write it as a number of days or seconds",
    }
)
"""Unsupported types, each with a suggested alternative."""
INT96_AS: Final = "int96_as='struct'"
"""The `read_parquet` argument that preserves the nanoseconds of INT96 timestamps."""
CONVERSION_ERROR_MARKER: Final = "of a Parquet file contains"
"""A fixed phrase in the error message of a failed conversion. Callers search for this phrase to
recognize the error.
"""
_AMBIGUOUS: Final = "{ambiguous}"
LOSS: Final = "values that would lose precision"


def dataset_type(column: FileColumn) -> str | None:
    """Return the dataset type that can represent every value of `column`.

    Return None if the column's type is not supported.
    """
    if column.parts:
        kinds = [_part_type(part) for part in column.parts]
        parts = [(p.name, kind) for p, kind in zip(column.parts, kinds, strict=True) if kind]
        is_supported = len(parts) == len(kinds) and not part_names_refusal(
            part.name for part in column.parts
        )
        return nested_name(Type.of(column.type).kind, parts) if is_supported else None
    if Type.of(column.type).kind is Kind.DECIMAL:
        return column.type if Type.of(column.type).precision <= MAX_DECIMAL_DIGITS else None
    return column.type if column.type in _SAME else _NAMED.get(column.type)


def _part_type(part: FileColumn) -> str | None:
    return NULL_TYPE if part.type == NULL_TYPE else dataset_type(part)


def refusal(column: FileColumn) -> str:
    """Return a message that explains why `column` is not supported and how to rewrite it."""
    if wrong := part_names_refusal(part.name for part in column.parts):
        return wrong
    for part in column.parts:
        if _part_type(part) is None:
            return f"has a field {part.name!r}, which {refusal(part)}"
    if Type.of(column.type).kind is Kind.DECIMAL:
        return (
            f"has the type {column.type}, which exceeds the limit of 38 digits; write it as "
            "DECIMAL(38, ...)"
        )
    remedy = _REFUSED.get(column.type, "write it as another type")
    return f"has the unsupported type {column.type or 'unknown'}; {remedy}"


def common_type(first: str, second: str) -> str | None:
    """Return a type that can represent all values of the types `first` and `second`.

    Return None if there is no such type.
    """
    if second in {first, NULL_TYPE}:
        return first
    if first == NULL_TYPE:
        return second
    if Type.of(first).parts:
        return _common_nested(first, second)
    for narrow, other in ((first, second), (second, first)):
        is_time = narrow in {"TIMESTAMP", "TIMESTAMP_NS"} and other in {"DATE", "TIMESTAMP"}
        if is_time or (narrow, other) == ("VARCHAR", "JSON"):
            return narrow
        if narrow == "DOUBLE" and (other == "FLOAT" or other in INTEGERS):
            return narrow
        if narrow == "FLOAT" and other in INTEGERS:
            return narrow if other in _NARROW else "DOUBLE"
    if first in INTEGERS and second in INTEGERS:
        for kind in (*_SIGNED[:4], *_UNSIGNED):
            if _widens(first, kind) and _widens(second, kind):
                return kind
    return _common_decimal(first, second)


def _common_nested(first: str, second: str) -> str | None:
    """Return a type that can represent both nested types, or None if there is no such type.

    Two structs are combined into a struct that has the fields of both.
    """
    if Type.of(first).kind is not Type.of(second).kind:
        return None
    parts = {folded(name): (name, kind.name) for name, kind in Type.of(first).parts}
    for name, kind in Type.of(second).parts:
        known, existing = parts.get(folded(name), (name, kind.name))
        common = common_type(existing, kind.name)
        if common is None:
            return None
        parts[folded(name)] = known, common
    return nested_name(Type.of(first).kind, tuple(parts.values()))


def _widens(kind: str, target: str) -> bool:
    """Return whether every integer of the type `kind` fits in the type `target`."""
    if target in _SIGNED:
        narrower = _SIGNED[: _SIGNED.index(target)]
        return kind == target or kind in narrower or kind in _UNSIGNED[: len(narrower)]
    return kind in _UNSIGNED[: _UNSIGNED.index(target) + 1]


def _common_decimal(first: str, second: str) -> str | None:
    sizes = (_digits(first), _digits(second))
    if sizes[0] is None or sizes[1] is None:
        return None
    (whole, scale), (other_whole, other_scale) = sizes[0], sizes[1]
    scale, whole = max(scale, other_scale), max(whole, other_whole)
    return f"DECIMAL({whole + scale},{scale})" if whole + scale <= MAX_DECIMAL_DIGITS else None


def _digits(kind: str) -> tuple[int, int] | None:
    """Return how many digits the type `kind` has before and after the decimal point.

    Return None if it is not an integer or decimal type.
    """
    found = Type.of(kind)
    is_sized = found.kind is Kind.DECIMAL or kind in INTEGERS
    return (found.precision - found.scale, found.scale) if is_sized else None


@dataclass(frozen=True, slots=True)
class Conversion:
    """Describes how to read a file's column as a dataset type."""

    read_as: str
    """The type to request from the Parquet reader."""
    expression: str = "{0}"
    """The SQL expression for the conversion, in which `{0}` stands for the column. It raises an
    error for any value that cannot be converted exactly.
    """
    is_int96: bool = False
    refuses: str = LOSS
    """A description of the values on which the conversion fails."""

    @property
    def may_fail(self) -> bool:
        """Whether the conversion can fail on some values."""
        return "{loss}" in self.expression

    def sql(self, column: str, name: str) -> str:
        """Return the SQL expression for this conversion.

        Args:
            column: The column as a SQL identifier.
            name: The column's name for error messages.
        """
        failures = {"{loss}": self.refuses, _AMBIGUOUS: AMBIGUOUS}
        sql = self.expression.replace("{0}", column)
        for placeholder, values in failures.items():
            message = f"Column {name!r} {CONVERSION_ERROR_MARKER} {values}"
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
_MAX_EXACT_INTEGER: Final = 2**53
"""DOUBLE represents every integer up to this value exactly."""
_INT96_PARTS: Final = "STRUCT(date DATE, time TIME_NS)"
_TIME_IS_EXACT: Final = "{0}.time::TIME::TIME_NS = {0}.time"


Find = Callable[[Sequence[FileColumn], Column], FileColumn | None]
"""The type of a function that looks up a struct field in a file.

The function receives the file's fields and the dataset's field. It returns the file's matching
field, or None.
"""


def part_by_name(existing: Sequence[FileColumn], wanted: Column) -> FileColumn | None:
    name = folded(wanted.source_name or wanted.name)
    return next((field for field in existing if folded(field.name) == name), None)


def conversion(
    file_column: FileColumn, target: str, parts: Sequence[Column] = (), find: Find = part_by_name
) -> Conversion | None:
    """Return the lossless conversion of `file_column` to `target`, or None if there is none.

    Args:
        parts: The `Column.parts` of the target column.
    """
    if file_column.type == NULL_TYPE:
        return Conversion(target)
    if file_column.parts or Type.of(target).parts:
        return _convert_nested(file_column, target, parts, find)
    found = _convert_scalar(file_column, target)
    if found is None or file_column.calendar is None:
        return found
    return replace(found, expression=file_column.calendar.sql(found.expression, target, _AMBIGUOUS))


def _convert_scalar(file_column: FileColumn, target: str) -> Conversion | None:
    if file_column.type in _REFUSED:
        return None
    kind = file_column.type
    if kind.startswith("INT96"):
        return _from_int96(target)
    if kind == target or (kind in _SAME and _casts(kind, target)):
        return Conversion(target)
    if (kind, target) in {
        ("JSON", "VARCHAR"),
        ("BOOL8", "BOOLEAN"),
        ("TIME WITH TIME ZONE", "TIME"),
    }:
        return Conversion(target)
    if (kind, target) == ("BLOB", "UUID") and file_column.bytes16:
        return Conversion(target)
    if kind in {"BIGINT", "UBIGINT"} and target == "DOUBLE":
        return _checked(
            kind, "{0}::DOUBLE", f"{{0}} BETWEEN -{_MAX_EXACT_INTEGER} AND {_MAX_EXACT_INTEGER}"
        )
    if (kind, target) == ("TIME_NS", "TIME") or (
        kind in {"TIMESTAMP_NS", "TIMESTAMPTZ_NS"} and target in _INSTANTS
    ):
        return _checked(kind, f"{{0}}::{target}", f"{{0}}::{target}::{kind} = {{0}}")
    return Conversion(target) if _widens_decimal(kind, target) else _declared(kind, target)


def _declared(kind: str, target: str) -> Conversion | None:
    """Return a conversion from `kind` to `target`, a type that the user has declared.

    These conversions, such as VARCHAR to DATE, are applied only if the user specifies the column's
    type. They are never chosen automatically. Return None if `kind` cannot be converted to
    `target`.
    """
    if (kind, target) == ("BLOB", "VARCHAR"):  # old writers do not annotate strings
        found = _checked(kind, "decode({0})", "TRY(decode({0})) IS NOT NULL")
        return replace(found, refuses="bytes that are not valid UTF-8")
    if target == "VARCHAR":
        return Conversion(kind, "{0}::VARCHAR") if kind in INTEGERS else None
    if kind in INTEGERS and _digits(target):
        found = _checked(kind, f"{{0}}::{target}", f"TRY_CAST({{0}} AS {target}) IS NOT NULL")
        return replace(found, refuses=f"numbers that do not fit in {target}")
    if kind == "VARCHAR" and Type.of(target).labels:
        found = _checked(kind, f"{{0}}::{target}", f"TRY_CAST({{0}} AS {target}) IS NOT NULL")
        return replace(
            found, refuses="strings that are not labels of its ENUM; see the 'schema' option"
        )
    pattern = pattern_of(target)
    if pattern is None or kind not in {"VARCHAR", "JSON"}:
        return None
    cast = f"TRY_CAST({{0}} AS {target})"
    is_value = f"regexp_full_match({{0}}, {quoted_text(pattern)}) AND {cast} IS NOT NULL"
    return replace(
        _checked("VARCHAR", cast, is_value), refuses=f"strings that are not valid {target} values"
    )


def _convert_nested(
    file_column: FileColumn, target: str, parts: Sequence[Column], find: Find
) -> Conversion | None:
    """Return the conversion of a struct, list or map column to the type `target`.

    The value is rebuilt if any of its children must be converted, added or dropped.
    """
    existing, shape = file_column.parts, Type.of(target).kind
    if Type.of(file_column.type).kind != shape or len({folded(p.name) for p in existing}) < len(
        existing
    ):
        return None
    parts = parts or [Column(name=name, type=kind.name) for name, kind in Type.of(target).parts]
    found = [find(existing, part) for part in parts] if shape is Kind.STRUCT else existing
    is_identical = [part.name for part in parts] == [part.name for part in existing]
    is_int96, read, values = False, [], []
    for part, stored in zip(parts, found, strict=True):
        if stored is None:
            is_identical = False
            default = "NULL" if part.default is None else quoted_text(part.default)
            values.append(f"CAST({default} AS {part.type})")
            continue
        inner = conversion(stored, part.type, part.parts, find)
        if inner is None:
            return None
        value = inner.expression
        if part.type in FLOATS and (shape, part.name) != (Kind.MAP, "key"):
            value = f"CASE WHEN isnan({value}) THEN NULL ELSE {value} END"
        is_identical &= value == "{0}"
        is_int96 |= inner.is_int96
        read.append((stored.name, inner.read_as))
        if shape is not Kind.LIST:
            value = value.replace("{0}", f"struct_extract({{0}}, {quoted_text(stored.name)})")
        values.append(value)
    read_as = nested_name(shape, read) if read else file_column.type
    return Conversion(
        read_as, "{0}" if is_identical else _rebuild_sql(shape, parts, values), is_int96
    )


def _rebuild_sql(shape: Kind, parts: Sequence[Column], values: Sequence[str]) -> str:
    """Return SQL that assembles the expressions in `values` into a struct, list or map.

    In these expressions and in the result, `{0}` stands for the original value.
    """
    element = f"x{sum(value.count('lambda') for value in values)}"  # unique per nesting level
    if shape is Kind.LIST:
        return f"list_transform({{0}}, lambda {element}: {values[0].replace('{0}', element)})"
    fields = ", ".join(f"{quoted_text(p.name)}: {v}" for p, v in zip(parts, values, strict=True))
    struct = f"{{{fields}}}"
    if shape is Kind.MAP:
        entry = struct.replace("{0}", element)
        struct = f"map_from_entries(list_transform(map_entries({{0}}), lambda {element}: {entry}))"
    return f"CASE WHEN {{0}} IS NULL THEN NULL ELSE {struct} END"


def digits_lost(bound: str) -> str:
    """Check whether loading the value `bound` would lose precision.

    Return the reason if it would, or an empty string if it would not.

    Args:
        bound: A time or an integer from a file's statistics, as a string.
    """
    if _BELOW_MICROSECONDS.search(bound):
        return (
            "has nanosecond values, but is loaded with microsecond precision; rewrite it with "
            "microseconds"
        )
    if _INTEGER.fullmatch(bound) and abs(int(bound)) > _MAX_EXACT_INTEGER:
        return (
            "is DOUBLE in some files, which would round the integers in others; rewrite the "
            "files with one type"
        )
    return ""


def _from_int96(target: str) -> Conversion | None:
    if target in _INSTANTS:
        result = f"({{0}}.date + {{0}}.time::TIME)::{target}"
        return _checked(_INT96_PARTS, result, _TIME_IS_EXACT, is_int96=True)
    if target == "TIMESTAMP_NS":
        result = "make_timestamp_ns(epoch_ns({0}.date) + epoch_ns({0}.time))"
        return Conversion(_INT96_PARTS, result, is_int96=True)
    return None


def _casts(kind: str, target: str) -> bool:
    if target in _SIGNED or target in _UNSIGNED:
        return kind in INTEGERS and _widens(kind, target)
    if target in _INSTANTS:
        return kind in _INSTANTS or (kind, target) == ("DATE", "TIMESTAMP")  # all are UTC
    if target == "TIMESTAMP_NS":
        return kind in {"DATE", "TIMESTAMP"}  # fails outside the years 1677 to 2262
    if target == "FLOAT":
        return kind in _NARROW
    return target == "DOUBLE" and kind in INTEGERS - {"BIGINT", "UBIGINT"} | {"FLOAT"}


def _widens_decimal(kind: str, target: str) -> bool:
    if Type.of(target).kind is not Kind.DECIMAL:
        return False
    before, after = _digits(kind), _digits(target)
    return (
        before is not None and after is not None and before[0] <= after[0] and before[1] <= after[1]
    )
