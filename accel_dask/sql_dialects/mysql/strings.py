"""String functions.

The collation is `utf8mb4_0900_bin`, so case, accents and trailing spaces are significant.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Final

from accel_dask.sql_dialects.mysql.coercions import as_bytes, as_integer, as_text, comparable
from accel_dask.sql_dialects.mysql.parse import refused
from accel_dask.sql_dialects.mysql.values import (
    BOOLEAN,
    INTEGER,
    TEXT,
    Kind,
    Value,
    constant_integer,
    constant_text,
    literal,
    null_of,
)

COLLATION: Final = "utf8mb4_0900_bin"
CHARACTER_SETS: Final = frozenset(["utf8mb4", "utf8mb3", "utf8"])
_MAX_PADDING: Final = 255
_SPACE: Final = literal(" ")
_UNLIKE_RE2: Final = re.compile(
    r"\\\w|\(\?|(?<!\\)\$\)*+[^|\]]|\[:|\[\^?\]|\[[^\]]{0,255}(?:\[|&&|--)"
)
_REGEXP_PIECE: Final = re.compile(r"\\.|\[(?:\\.|[^\]])*+\]?|[$.]")
_LINE_ENDS: Final = r"\n-\r\x{85}\x{2028}\x{2029}"
_AS_RE2: Final = {".": f"[^{_LINE_ENDS}]", "$": rf"(?:\r\n|[{_LINE_ENDS}])?$"}


def like(value: Value, pattern: Value, escape: str = "\\") -> Value:
    text, wanted = comparable(as_text(value), as_text(pattern))
    if isinstance(pattern.constant, str) and escape not in pattern.constant:
        return Value(f"({text} LIKE {wanted})", BOOLEAN)  # faster in DuckDB without ESCAPE
    return Value(f"({text} LIKE {wanted} ESCAPE {literal(escape)})", BOOLEAN)


def regexp(value: Value, pattern: Value) -> Value:
    """Translate REGEXP.

    MySQL uses the ICU regular expression library, and DuckDB uses RE2. A pattern is rejected if it
    has different meanings in the two libraries.
    """
    written = constant_text(pattern, "a regular expression")
    if unlike := _UNLIKE_RE2.search(written):
        raise refused(
            f"{unlike[0][:20]} in a regular expression",
            "use an explicit character class such as [0-9]",
        )
    wanted = _REGEXP_PIECE.sub(lambda piece: _AS_RE2.get(piece[0], piece[0]), written)
    flags = "(?i)" if value.type.ignores_case else ""
    return Value(f"regexp_matches({as_text(value)}, {literal(flags + wanted)})", BOOLEAN)


def trim(side: str, value: Value, removed: Value = _SPACE) -> Value:
    if len(constant_text(removed, "a TRIM character")) != 1:
        raise refused("TRIM with more than one character", "use REPLACE or SUBSTRING")
    name = {"LEADING": "ltrim", "TRAILING": "rtrim"}.get(side, "trim")
    return Value(f"{name}({as_text(value)}, {removed})", TEXT)


def _concat(first: Value, *others: Value) -> Value:
    parts = [as_text(part) for part in (first, *others)]
    if all(isinstance(part.constant, str) for part in parts):
        return literal("".join(str(part.constant) for part in parts))
    example = "".join(map(_example, (first, *others)))
    # The || operator is used because DuckDB's concat() skips NULL.
    sql = f"({' || '.join(map(str, parts))})"
    return Value(sql, TEXT, example=example[:100], formatted=_with_suffix(*parts))


def _with_suffix(first: Value, *others: Value) -> tuple[Value, str] | None:
    """Rewrite `CONCAT(DATE_FORMAT(...), constant, ...)` as a single DATE_FORMAT.

    Return the date and the new format. For example, `CONCAT(DATE_FORMAT(d, '%Y-%m'), '-01')` gives
    `d` and `'%Y-%m-01'`. Return None if the arguments do not have this form.
    """
    suffixes = [part.constant for part in others if isinstance(part.constant, str)]
    if not first.formatted or len(suffixes) < len(others):
        return None
    moment, pattern = first.formatted
    return moment, pattern + "".join(suffixes).replace("%", "%%")


def _example(part: Value) -> str:
    if isinstance(part.constant, str | int):
        return str(part.constant)
    return part.example or {Kind.INTEGER: "1", Kind.DATE: "2001-01-01"}.get(part.kind, "?")


def _count(value: Value) -> str:
    """Return SQL for the length argument of a string function, treating a negative length as 0.

    In DuckDB, a negative length would count from the other end of the string.
    """
    count = as_integer(value)
    if isinstance(count.constant, int):
        return str(max(count.constant, 0))
    return f"CASE WHEN {count} < 0 THEN 0 ELSE {count} END"


def _substring(value: Value, position: Value, length: Value | None = None) -> Value:
    text, start = as_text(value), as_integer(position)
    first = start.sql
    if not (isinstance(start.constant, int) and start.constant > 0):
        size = f"length({text})"
        first = f"CASE WHEN {start} = 0 OR {start} + {size} < 0 THEN {size} + 1 ELSE {start} END"
    return Value(f"substring({text}, {first}{f', {_count(length)}' if length else ''})", TEXT)


def _substring_index(value: Value, delimiter: Value, count: Value) -> Value:
    number = constant_integer(count, "a delimiter count")
    if len(constant_text(delimiter, "a delimiter")) != 1 or not number:
        raise refused(
            "these arguments of SUBSTRING_INDEX",
            "use a single-character delimiter and a count other than 0",
        )
    bounds = f"1, {number}" if number > 0 else f"{number}, -1"
    parts = f"list_slice(string_split({as_text(value)}, {delimiter}), {bounds})"
    return Value(f"array_to_string({parts}, {delimiter})", TEXT)


def _position(value: Value, part: Value) -> Value:
    text, wanted = comparable(as_text(value), as_text(part))
    return Value(f"strpos({text}, {wanted})", INTEGER)


def _pad(form: str, value: Value, length: Value, filler: Value) -> Value:
    width, piece = constant_integer(length, "a length"), constant_text(filler, "a padding string")
    if width > _MAX_PADDING or not piece:
        raise refused(
            "these arguments of LPAD or RPAD",
            f"use a non-empty padding string and a length of at most {_MAX_PADDING}",
        )
    if width < 0:
        return null_of(value)
    text, full = as_text(value), literal((piece[:width] * width)[:width])
    padding = f"left({full}, greatest({width} - length({text}), 0))"
    return Value(f"left({form.format(text=text, padding=padding)}, {width})", TEXT)


def _hexadecimal(value: Value) -> Value:
    return Value(
        f"hex({as_bytes(value) if value.kind in {Kind.TEXT, Kind.BYTES} else as_integer(value)})",
        TEXT,
    )


def _string_function(form: str, value: Value) -> Value:
    text = as_text(value)
    return Value(form.format(text), text.type)


FUNCTIONS: Final[dict[str, Callable[..., Value]]] = {
    **dict.fromkeys(
        ["CHAR_LENGTH", "CHARACTER_LENGTH"], lambda x: Value(f"length({as_text(x)})", INTEGER)
    ),
    **dict.fromkeys(
        ["LENGTH", "OCTET_LENGTH"], lambda x: Value(f"octet_length({as_bytes(x)})", INTEGER)
    ),
    **dict.fromkeys(["LOWER", "LCASE"], partial(_string_function, "lower({})")),
    **dict.fromkeys(["UPPER", "UCASE"], partial(_string_function, "replace(upper({}), 'ẞ', 'ß')")),
    **dict.fromkeys(["SUBSTRING", "MID"], _substring),
    "CONCAT": _concat,
    "HEX": _hexadecimal,
    "INSTR": _position,
    "LEFT": lambda x, n: Value(f"left({as_text(x)}, {_count(n)})", TEXT),
    "LOCATE": lambda part, x: _position(x, part),
    "LPAD": partial(_pad, "{padding} || {text}"),
    "LTRIM": lambda x: trim("LEADING", x),
    "MD5": partial(_string_function, "md5({})"),
    "REGEXP_LIKE": regexp,
    "REPLACE": lambda x, a, b: Value(f"replace({as_text(x)}, {as_text(a)}, {as_text(b)})", TEXT),
    "RIGHT": lambda x, n: Value(f"right({as_text(x)}, {_count(n)})", TEXT),
    "RPAD": partial(_pad, "{text} || {padding}"),
    "RTRIM": lambda x: trim("TRAILING", x),
    "SHA1": partial(_string_function, "sha1({})"),
    "SUBSTRING_INDEX": _substring_index,
}
