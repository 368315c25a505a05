"""Converts the untyped values of CSV files, JSON lines and SQLite to typed Arrow arrays."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import IntEnum
from types import MappingProxyType
from typing import Final, NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from accel_dask.connectors.files.notations import (
    DECIMAL_COMMA,
    DECIMAL_POINT,
    all_match,
    number_notation,
    plain_numbers,
    plain_times,
    time_formats,
)
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.text_values import pattern_of
from accel_dask.model.names import quoted_text
from accel_dask.sql.types import FLOATS, INTEGERS, Kind, Type

_INSTANT: Final = "TIMESTAMP WITH TIME ZONE"
_SHOWN_CHARACTERS: Final = 60


class Form(IntEnum):
    """The kind of a value as it is written in the source, such as a JSON string or a number."""

    FIELD = 0
    """A field of a CSV file, which can be of any type."""
    STRING = 1
    LITERAL = 2
    """A number or Boolean, in its original notation."""
    FLOAT = 3
    """A binary floating-point number."""
    NESTED = 4
    """A JSON object or array."""
    BYTES = 5
    """A binary string, in hexadecimal notation."""


_SCALARS: Final = (Form.FIELD, Form.STRING, Form.LITERAL, Form.FLOAT)
INFERRED_TYPES: Final[Mapping[str, tuple[Form, ...]]] = MappingProxyType(
    {
        **dict.fromkeys(["BOOLEAN", "BIGINT"], (Form.FIELD, Form.LITERAL)),
        "DOUBLE": (Form.FIELD, Form.LITERAL, Form.FLOAT),
        **dict.fromkeys(
            ["DATE", "TIME", "TIMESTAMP", "TIMESTAMP_NS", _INSTANT], (Form.FIELD, Form.STRING)
        ),
        "VARCHAR": _SCALARS,
        "JSON": (Form.STRING, Form.LITERAL, Form.NESTED),
        "BLOB": (Form.BYTES,),
    }
)
"""The types that can be inferred, in order of preference.

Each type maps to the kinds of source value (`Form`) that can be converted to it.
"""
_INFERRED_PATTERNS: Final[Mapping[str, str]] = MappingProxyType(
    {
        # A leading zero or plus sign indicates a code, such as a postal code or phone number.
        "BIGINT": "-?(0|[1-9][0-9]*)",
        # DOUBLE would round an integer with more than 15 digits. 12E3 is more likely a code than a
        # number, so an exponent needs a sign or a fraction.
        "DOUBLE": r"-?((0|[1-9][0-9]{0,14})(\.|[eE][+-][0-9]+)?"
        r"|(0|[1-9][0-9]{0,14})?\.[0-9]+([eE][+-]?[0-9]+)?|inf|Infinity)|NaN|nan",
        # 12:30 could be minutes and seconds.
        "TIME": r"[0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]{1,6}0*)?",
    }
)
"""The pattern that a column's values must match for each of these types to be inferred.

If the user declares the type, more notations are accepted, such as 007 for the integer 7.
"""
_DECLARED_BOOLEAN: Final = "(?i:true|false|t|f|yes|no|y|n|1|0)"
_TIMES: Final = frozenset({"DATE", "TIMESTAMP", "TIMESTAMP_NS", _INSTANT})
_ARROW_CASTS: Final = frozenset({"BOOLEAN", "BIGINT", "DOUBLE", "DATE", "TIMESTAMP", _INSTANT})
"""The types that Arrow converts to as DuckDB does, but faster. It fails if any value is invalid."""


class TextType(NamedTuple):
    """A SQL type, and the notation in which a column writes its values."""

    name: str
    notation: str = ""
    """A format for `strptime`, or a notation of numbers. Empty for the source's default."""

    @classmethod
    def parse(cls, text: str) -> TextType:
        name, _, notation = text.partition(" AS ")
        return cls(name, notation)

    def __str__(self) -> str:
        return f"{self.name} AS {self.notation}" if self.notation else self.name


@dataclass(frozen=True, slots=True)
class Values:
    """The values of one column in a batch of rows."""

    strings: pa.Array
    """Each value as a string, or NULL."""
    forms: pa.Array
    """The `Form` of each value."""

    @classmethod
    def fields(cls, strings: pa.Array) -> Values:
        """Wrap an array of strings as fields of a CSV file."""
        return cls(strings, pa.repeat(pa.scalar(Form.FIELD, pa.int8()), len(strings)))

    @classmethod
    def of(cls, cells: Sequence[tuple[str | None, Form]]) -> Values:
        strings, forms = [text for text, _ in cells], [form for _, form in cells]
        return cls(pa.array(strings, pa.string()), pa.array(forms, pa.int8()))

    @property
    def are_fields(self) -> bool:
        """Whether the values are fields of a CSV file, which never mix with other forms."""
        return not len(self.forms) or bool(self.forms[0].as_py() == Form.FIELD)

    def first_rejected(self, converted: pa.Array) -> int | None:
        """Return the index of the first value that is missing in `converted`, if there is one."""
        if converted.null_count == self.strings.null_count:
            return None
        return int(pc.index(pc.and_(self.strings.is_valid(), converted.is_null()), True).as_py())


@dataclass(frozen=True, slots=True)
class Rows:
    """A batch of rows from one file."""

    unit: str
    """The text that precedes a line or row number in messages, such as `/data/a.csv, line`."""
    count: int
    position_of: Callable[[int], int]
    """Returns the line or row number for an index into the batch. This can be slow."""
    columns: Mapping[str, Values]

    def values(self, name: str) -> Values:
        """Return the values of a column. They are NULL if this batch lacks the column."""
        return self.columns.get(name) or Values.fields(pa.nulls(self.count, pa.string()))

    def describe(self, name: str, index: int) -> str:
        """Return a value and its position, for a message."""
        text = self.columns[name].strings[index].as_py()
        shown = repr(text[:_SHOWN_CHARACTERS]) + ("..." if len(text) > _SHOWN_CHARACTERS else "")
        form = Form(self.columns[name].forms[index].as_py())
        noun = {Form.STRING: "the string ", Form.BYTES: "the bytes "}.get(form, "")
        return f"{noun}{shown} ({self.unit} {self.position_of(index)})"


def is_stored_as_string(kind: str) -> bool:
    """Return whether extracted files store the type `kind` as strings, which loaders convert."""
    return kind.startswith(("ENUM(", "INTERVAL", "UUID"))


class Converter:
    """Converts values strictly. DuckDB's casts alone would turn '1.5' into the integer 2."""

    def __init__(self, option: Callable[[str], str | None]) -> None:
        """Read the source's options for notations, and raise `ConfigError` if one is invalid."""
        date_format, timestamp_format = option("date_format"), option("timestamp_format") or ""
        self._numbers = number_notation(option("decimal") or "", option("thousands") or "")
        self._engine = duckdb.connect(config={"threads": 1, "python_enable_replacements": False})
        self._engine.execute("SET TimeZone = 'UTC'")
        self._types: dict[str, pa.DataType] = {"JSON": pa.json_()}
        has_zone = "%z" in timestamp_format.lower()
        self._formats = {
            "DATE": date_format or "",
            _INSTANT if has_zone else "TIMESTAMP": timestamp_format,
        }
        for text in filter(None, self._formats.values()):
            try:
                self._engine.execute(f"SELECT try_strptime('', {quoted_text(text)})").fetchall()
            except duckdb.Error as error:
                self.close()
                raise ConfigError(
                    f"{text!r} is not a valid format for dates or timestamps. Use a format such "
                    f"as %d/%m/%Y. Cause: {str(error).splitlines()[0]}"
                ) from error

    def close(self) -> None:
        self._engine.close()

    def arrow_type(self, kind: str) -> pa.DataType:
        """Return the type of the arrays that `convert` returns for the SQL type `kind`."""
        if kind not in self._types:
            stored = "VARCHAR" if is_stored_as_string(kind) else kind
            empty = self._engine.sql(f"SELECT CAST(NULL AS {stored})").to_arrow_table()
            self._types[kind] = empty.schema.types[0]
        return self._types[kind]

    def candidates(self, values: Values, first: str) -> list[TextType]:
        """Return the types to try for a column whose first value is `first`, best first."""
        others: list[TextType] = []
        if values.are_fields and not self._numbers:
            others += (TextType(name, DECIMAL_POINT) for name in ("BIGINT", "DOUBLE"))
            others.append(TextType("DOUBLE", DECIMAL_COMMA))
        if not any(self._formats.values()):
            others += (TextType(*found) for found in time_formats(first))
        usual = list(map(TextType, INFERRED_TYPES))
        position = usual.index(TextType("VARCHAR"))
        return [*usual[:position], *others, *usual[position:]]

    def convert(self, values: Values, target: TextType, *, is_declared: bool) -> pa.Array:
        """Convert `values` to the type `target`. A value that does not fit becomes NULL.

        Args:
            is_declared: Whether the user chose the type. If so, any notation of a value is
                accepted, such as 007 for the integer 7.
        """
        kind, strings = target.name, values.strings
        forms = (*_SCALARS, Form.NESTED) if is_declared else INFERRED_TYPES[kind]
        if not values.are_fields or Form.FIELD not in forms:
            strings = pc.if_else(_has_form(values, forms), strings, None)
        time_format = (target.notation or self._formats.get(kind, "")) if kind in _TIMES else ""
        if labels := Type.of(kind).labels:
            strings = pc.if_else(pc.is_in(strings, pa.array(labels)), strings, None)
        elif not time_format and (pattern := _pattern(kind, is_declared=is_declared)):
            strings = self._plain(replace(values, strings=strings), target, pattern)
        if kind == "VARCHAR" or is_stored_as_string(kind):
            return strings
        if strings.null_count == len(strings):
            return pa.nulls(len(strings), self.arrow_type(kind))
        if kind in _ARROW_CASTS and not time_format:
            with suppress(pa.ArrowInvalid):
                converted = strings.cast(self.arrow_type(kind))
                if kind != "DOUBLE" or not pc.any(pc.is_inf(converted)).as_py():
                    return converted
        self._engine.register("cells", pa.table({"v": strings, "form": values.forms}))
        cast = self._cast(kind, time_format)
        result = self._engine.sql(f"SELECT {cast} FROM cells").to_arrow_table()  # noqa: S608 - known types
        return result.column(0).combine_chunks().cast(self.arrow_type(kind))

    def _plain(self, values: Values, target: TextType, pattern: str) -> pa.Array:
        """Rewrite the strings to the notation `pattern`. Those that do not match become NULL."""
        kind, strings = target.name, values.strings
        is_number = kind in INTEGERS or kind in FLOATS or Type.of(kind).kind is Kind.DECIMAL
        if is_number and (notation := target.notation or self._numbers):
            strings = plain_numbers(strings, notation)
        if values.are_fields and all_match(strings, pattern):
            return strings
        if values.are_fields:
            strings = pc.ascii_trim(strings, " ")
        if kind in _TIMES:
            strings = plain_times(strings)
        if values.are_fields and all_match(strings, pattern):
            return strings
        fits = pc.match_substring_regex(strings, f"^(?:{pattern})$")
        if kind == "DOUBLE" and not values.are_fields:
            fits = pc.or_(fits, _is_written_as_float(values))
        return pc.if_else(fits, strings, None)

    def _cast(self, kind: str, time_format: str) -> str:
        """Return the SQL that converts the string `v` to `kind`, or to NULL if that is lossy."""
        if time_format:
            parsed = f"try_strptime(v, {quoted_text(time_format)})"
            cast = f"TRY_CAST({parsed} AS {kind})"
            # %Y also accepts two digits, and would read 25 as a year of the first century. Every
            # format accepts words such as `epoch`.
            is_valid = f"year({parsed}) >= 1000 AND regexp_matches(v, '[0-9]')"
            return f"CASE WHEN {cast} = {parsed} AND {is_valid} THEN {cast} END"
        cast = f"TRY_CAST(v AS {kind})"
        if kind in FLOATS:
            return f"CASE WHEN isfinite({cast}) OR NOT regexp_matches(v, '[0-9]') THEN {cast} END"
        return {
            "TIME": f"CASE WHEN v < '24' THEN {cast} END",
            "JSON": f"CASE form WHEN {Form.STRING:d} THEN CAST(to_json(v) AS VARCHAR) ELSE v END",
            "BLOB": "unhex(v)",
        }.get(kind, cast)


def _has_form(values: Values, forms: Iterable[Form]) -> pa.Array:
    return pc.is_in(values.forms, pa.array(list(forms), pa.int8()))


def _is_written_as_float(values: Values) -> pa.Array:
    """Find the floats of SQLite, and the JSON numbers with an exponent, which cannot be codes."""
    has_exponent = pc.match_substring_regex(values.strings, "[0-9][eE]")
    is_json = pc.and_(_has_form(values, [Form.LITERAL]), has_exponent)
    return pc.or_(_has_form(values, [Form.FLOAT]), is_json)


def _pattern(kind: str, *, is_declared: bool) -> str | None:
    if is_declared:
        return _DECLARED_BOOLEAN if kind == "BOOLEAN" else pattern_of(kind)
    return _INFERRED_PATTERNS.get(kind) or pattern_of(kind)
