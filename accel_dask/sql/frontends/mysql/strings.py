"""String functions."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from accel_dask.sql import types as duckdb_types
from accel_dask.sql.compose import Sql, joined, string
from accel_dask.sql.frontends.mysql import collations
from accel_dask.sql.frontends.mysql.coercions import (
    as_bytes,
    as_integer,
    as_number,
    as_text,
)
from accel_dask.sql.frontends.mysql.numbers import FUNCTIONS as NUMERIC
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.values import (
    BOOLEAN,
    INTEGER,
    TEXT,
    Collation,
    Kind,
    Value,
    constant_integer,
    constant_text,
    decimal,
    guarded,
    literal,
    null_of,
)

COLLATION: Final = "utf8mb4_0900_ai_ci"
"""The default collation, which ignores case and accents."""
CHARACTER_SETS: Final = frozenset(["utf8mb4", "utf8mb3", "utf8"])
_MAX_PADDING: Final = 255
_MAX_REPEATS: Final = 1000
_SPACE: Final = literal(" ")
_UNLIKE_RE2: Final = re.compile(
    r"\\\w|\(\?|(?<!\\)\$\)*+[^|\]]|\[:|\[\^?\]|\[[^\]]{0,255}(?:\[|&&|--)"
)
_CLASSES: Final = {
    r"\d": r"\p{Nd}",
    r"\D": r"\P{Nd}",
    r"\s": r"\p{Z}\t-\r\x{85}\p{Z}",
    r"\w": r"\pL\pM\x{200c}\x{200d}\x{24b6}-\x{24e9}\x{1f130}-\x{1f149}\x{1f150}-\x{1f169}"
    r"\x{1f170}-\x{1f189}\p{Nd}\p{Nl}\p{Pc}",
}
"""The characters of ICU's classes, which RE2 limits to ASCII.

Each list starts and ends with a Unicode category, so that it cannot form a range with a `-`.
"""
_ESCAPE: Final = re.compile(r"\\.")
_REGEXP_PIECE: Final = re.compile(r"\\.|\[(?:\\.|[^\]])*+\]?|[$.]")
_LINE_ENDS: Final = r"\n-\r\x{85}\x{2028}\x{2029}"
_AS_RE2: Final = {
    ".": f"[^{_LINE_ENDS}]",
    "$": rf"(?:\r\n|[{_LINE_ENDS}])?$",
    **{name: f"[{members}]" for name, members in _CLASSES.items()},
}


def _matched(value: Value, pattern: Value) -> tuple[Value, Value]:
    """Convert the operands of LIKE or REGEXP to strings. `BINARY x` makes case significant."""
    text, wanted = (
        replace(x.decoded, collation=Collation.EXPLICITLY_BINARY) if x.decoded else as_text(x)
        for x in (value, pattern)
    )
    # With BINARY, the wildcards `_` and `.` would match one byte instead of one character.
    if (value.decoded or pattern.decoded) and set(str(wanted.constant or "_")) & set("_."):
        raise refused(
            "BINARY with a LIKE or REGEXP pattern that is not a constant or contains '_' or '.'",
            "for a case-sensitive match, use COLLATE utf8mb4_bin instead of BINARY",
        )
    return text, wanted


def like(value: Value, pattern: Value, escape: str = "\\") -> Value:
    value, pattern = _matched(value, pattern)
    is_plain = isinstance(pattern.constant, str) and escape not in pattern.constant
    suffix = "" if is_plain else " ESCAPE " + string(escape)  # faster in DuckDB without ESCAPE
    if not collations.ignores_case([value, pattern]):
        return BOOLEAN.value("({} LIKE {}{})", value, pattern, suffix)
    if escape.lower() != escape.upper():
        raise refused("a letter as the ESCAPE character", "use a character such as !")

    def test(*, strips_accents: bool) -> str:
        text, wanted = (
            collations.as_matched(x, pattern, strips_accents=strips_accents)
            for x in (value, pattern)
        )
        return Sql("({} LIKE {}{})", text, wanted, suffix)

    if pattern.is_constant:
        is_latin_or_greek = collations.is_latin_or_greek(str(pattern.constant))
        return Value(test(strips_accents=is_latin_or_greek), BOOLEAN)
    has_other_script = Sql("regexp_matches({}, {})", pattern, string(collations.HAS_OTHER_SCRIPT))
    exact, stripped = test(strips_accents=False), test(strips_accents=True)
    return BOOLEAN.value("CASE WHEN {} THEN {} ELSE {} END", has_other_script, exact, stripped)


def _regular_expression(value: Value, pattern: Value) -> tuple[Value, Value]:
    """Return the string to search, and the pattern in DuckDB's syntax.

    MySQL uses the ICU regular expression library, and DuckDB uses RE2. A pattern is rejected if it
    has different meanings in the two libraries.
    """
    text, pattern = _matched(value, pattern)
    written = constant_text(pattern, "a regular expression")
    written = re.sub(r"\\.|\[\[:digit:\]\]", lambda x: r"\d" if x[0][0] == "[" else x[0], written)
    if unlike := _UNLIKE_RE2.search(
        _ESCAPE.sub(lambda x: "0" if x[0] in _CLASSES else x[0], written)
    ):
        raise refused(
            f"{unlike[0][:20]} in a regular expression",
            "use an explicit character class such as [a-z]",
        )
    wanted = _REGEXP_PIECE.sub(lambda piece: _as_re2(piece[0]), written)
    flags = "(?i)" if collations.strongest([text, pattern]).ignores_case else ""
    return text, literal(flags + wanted)


def _as_re2(piece: str) -> str:
    return _AS_RE2.get(piece) or _ESCAPE.sub(lambda x: _CLASSES.get(x[0], x[0]), piece)


def regexp(value: Value, pattern: Value) -> Value:
    text, wanted = _regular_expression(value, pattern)
    return BOOLEAN.value("regexp_matches({}, {})", text, wanted)


def _with_exact_end(result: Value, text: Value, pattern: Value) -> Value:
    """Make the query fail if the pattern uses `$` and `text` ends in a line break.

    In MySQL, `$` can match before that line break. DuckDB's regular expression library, RE2, cannot
    express this rule.
    """
    if _AS_RE2["$"] not in str(pattern.constant):
        return result
    return guarded(
        result,
        Sql("regexp_matches({}, '[{}]$')", text, _LINE_ENDS),
        "a pattern with $ was applied to a string that ends in a line break; TRIM the line break",
    )


def _regexp_substring(value: Value, pattern: Value) -> Value:
    text, wanted = _regular_expression(value, pattern)
    sql = Sql("CASE WHEN regexp_matches({0}, {1}) THEN regexp_extract({0}, {1}) END", text, wanted)
    return _with_exact_end(Value(sql, TEXT), text, wanted)


def _regexp_replace(value: Value, pattern: Value, replacement: Value) -> Value:
    text, wanted = _regular_expression(value, pattern)
    written = constant_text(replacement, "a replacement")
    if re.search(r"\\|\$(?![0-9](?![0-9]))", written):
        raise refused(
            "this replacement in REGEXP_REPLACE", "use plain text, and $1 to $9 for groups"
        )
    new = literal(written.replace("$", "\\"))
    result = TEXT.value("regexp_replace({}, {}, {}, 'g')", text, wanted, new)
    if written:  # unlike ICU, RE2 skips an empty match that follows another match
        message = "the pattern of REGEXP_REPLACE matches an empty string; use + instead of *"
        result = guarded(result, Sql("regexp_matches('', {})", wanted), message)
    return _with_exact_end(result, text, wanted)


def trim(side: str, value: Value, removed: Value = _SPACE) -> Value:
    text, piece = as_text(value), constant_text(removed, "a TRIM string")
    if len(piece) == 1:
        name = {"LEADING": "ltrim", "TRAILING": "rtrim"}.get(side, "trim")
        return TEXT.value("{}({}, {})", name, text, removed)
    if not piece or _overlaps_itself(piece):
        raise refused(f"removing the string {piece[:20]!r} with TRIM", "use REPLACE or SUBSTRING")
    run = "(?:" + "".join(rf"\x{{{ord(letter):x}}}" for letter in piece) + ")+"
    pattern = {"LEADING": f"^{run}", "TRAILING": f"{run}$"}.get(side, f"^{run}|{run}$")
    return TEXT.value("regexp_replace({}, {}, '', 'g')", text, string(pattern))


def _overlaps_itself(text: str) -> bool:
    """Return whether two occurrences of `text` might overlap, so that search direction matters."""
    return len(text) > _MAX_PADDING or any(text.endswith(text[:n]) for n in range(1, len(text)))


def _repeat(value: Value, count: Value) -> Value:
    number, text = as_integer(count), as_text(value)
    spaces = Sql("left(rpad('', {}, ' '), {})", _MAX_REPEATS, _count(number))
    result = TEXT.value("{0}" if text.constant == " " else "replace({0}, ' ', {1})", spaces, text)
    message = f"REPEAT and SPACE are limited to {_MAX_REPEATS} repetitions; use a smaller count"
    return guarded(result, Sql("{} > {}", number, _MAX_REPEATS), message)


def _reverse(value: Value) -> Value:
    text = as_text(value)
    # Outside ASCII, DuckDB's reverse() keeps combining characters with their base character.
    characters = Sql("array_to_string(list_reverse(string_split({}, '')), '')", text)
    is_ascii = Sql("strlen({0}) = length({0})", text)
    return TEXT.value("CASE WHEN {} THEN reverse({}) ELSE {} END", is_ascii, text, characters)


def _find_in_set(value: Value, items: Value) -> Value:
    wanted, text = as_text(value), as_text(items)
    parts = Sql("string_split(nullif({}, ''), ',')", text)
    if collations.ignores_case([wanted, text]):
        parts = Sql("list_transform({}, lambda item: {})", parts, Value("item", TEXT).collation_key)
        wanted = wanted.collation_key
    position = Sql("coalesce(list_position({}, {}), 0)", parts, wanted)
    return INTEGER.value(
        "CASE WHEN {} IS NOT NULL AND {} IS NOT NULL THEN {} END", wanted, text, position
    )


def _format(value: Value, digits: Value) -> Value:
    """Translate FORMAT, which rounds a number and separates its thousands with commas."""
    number, places = (
        as_number(value),
        max(constant_integer(digits, "a number of decimal places"), 0),
    )
    style = string(f"{{:,.{places}f}}")
    if number.kind is Kind.DOUBLE:
        rounded = NUMERIC["ROUND"](number, literal(places))
        return Value(Sql("format({}, {})", style, rounded), TEXT, has_one_spelling=True)
    if number.kind is Kind.INTEGER:
        zeros = literal(f"{0:.{decimal(places).places}f}"[1:])
        sql = Sql("(format('{{:,}}', {}) || {})", number, zeros)
        return Value(sql, TEXT, has_one_spelling=True)
    exact = number.cast(decimal(places))
    # DuckDB formats a decimal as a double, which is exact up to 15 digits.
    size = duckdb_types.Type.of(number.type.engine)
    is_decimal = size.kind is duckdb_types.Kind.DECIMAL
    if is_decimal and size.precision - size.scale + places < 15 and size.scale <= places:
        sql = Sql("format({}, CAST({} AS DOUBLE))", style, number)
        return Value(sql, TEXT, has_one_spelling=True)
    sign = Sql("CASE WHEN {} < 0 THEN '-' ELSE '' END", exact)
    whole = Sql("format('{{:,}}', CAST(trunc(abs({})) AS BIGINT))", exact)
    fraction = Sql(" || right({}, {})", exact.cast(TEXT), places + 1) if places else ""
    return Value(Sql("({} || {}{})", sign, whole, fraction), TEXT, has_one_spelling=True)


def _first_byte(value: Value) -> Value:
    sql = Sql("CAST('0x0' || left(hex({}), 2) AS BIGINT)", as_bytes(value))
    if value.kind is Kind.TEXT:
        code = Sql("ascii({})", value.cast(TEXT))
        sql = Sql("CASE WHEN {0} < 128 THEN {0} ELSE {1} END", code, sql)
    return Value(sql, INTEGER)


def _concat(first: Value, *others: Value) -> Value:
    parts = [as_text(part) for part in (first, *others)]
    if all(isinstance(part.constant, str) for part in parts):
        return literal("".join(str(part.constant) for part in parts))
    example = "".join(map(_example, (first, *others)))
    # The || operator is used because DuckDB's concat() skips NULL.
    sql = Sql("({})", joined(" || ", map(str, parts)))
    formatted = _with_suffix(*parts)
    return Value(
        sql, TEXT, example=example[:100], formatted=formatted, has_one_spelling=bool(formatted)
    )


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
        return literal(max(count.constant, 0)).sql
    return Sql("CASE WHEN {0} < 0 THEN 0 ELSE {0} END", count)


def _substring(value: Value, position: Value, length: Value | None = None) -> Value:
    text, start = as_text(value), as_integer(position)
    first = start.sql
    if not (isinstance(start.constant, int) and start.constant > 0):
        size = Sql("length({})", text)
        first = Sql("CASE WHEN {0} = 0 OR {0} + {1} < 0 THEN {1} + 1 ELSE {0} END", start, size)
    rest = Sql(", {}", _count(length)) if length else ""
    return TEXT.value("substring({}, {}{})", text, first, rest)


def _substring_index(value: Value, delimiter: Value, count: Value) -> Value:
    separator, number = constant_text(delimiter, "a delimiter"), as_integer(count)
    if not separator or _overlaps_itself(separator):
        raise refused(
            f"SUBSTRING_INDEX with the delimiter {separator[:20]!r}",
            "REPLACE the delimiter with a single character first",
        )
    pieces = Sql("string_split({}, {})", as_text(value), delimiter)
    first, last = (
        Sql("array_to_string(list_slice({}, {}), {})", pieces, bounds, delimiter)
        for bounds in (Sql("1, {}", number), Sql("{}, -1", number))
    )
    if isinstance(number.constant, int) and number.constant:
        return Value(first if number.constant > 0 else last, TEXT)
    empty = Sql("WHEN {} = 0 THEN left({}, 0)", number, as_text(value))
    return TEXT.value("CASE {} WHEN {} > 0 THEN {} ELSE {} END", empty, number, first, last)


def _position(value: Value, part: Value) -> Value:
    """Translate INSTR. MySQL ignores an accent here only if the lengths in bytes are equal."""
    text, wanted = as_text(value), as_text(part)
    if collations.ignores_case([text, wanted]):
        text, wanted = text.lowercase, wanted.lowercase
    return INTEGER.value("strpos({}, {})", text, wanted)


def _locate(part: Value, value: Value, start: Value | None = None) -> Value:
    if start is None:
        return _position(value, part)
    first, text = as_integer(start), as_text(value)
    rest = replace(_substring(text, first), collation=text.collation)
    found = _position(rest, part)
    is_inside = Sql("{} BETWEEN 1 AND length({}) + 1", first, text)
    skipped, wanted = Sql("{} - 1", first), as_text(part)
    if not wanted.constant:
        # MySQL counts bytes, not characters, for the position of an empty string.
        size = Sql("strlen({})", _substring(text, literal(1), INTEGER.value("({})", skipped)))
        skipped = Sql("CASE WHEN length({}) = 0 THEN {} ELSE {} END", wanted, size, skipped)
    return INTEGER.value(
        "(({0} + {1}) * CAST({0} > 0 AND {2} AS BIGINT))", found, skipped, is_inside
    )


def _sha2(value: Value, bits: Value) -> Value:
    if bits.constant not in {0, 256}:
        raise refused("SHA2 with this length", "use SHA2(x, 256)")
    return _string_function("sha256({})", value)


def _pad(form: str, value: Value, length: Value, filler: Value) -> Value:
    filler = literal(str(filler.constant)) if isinstance(filler.constant, int) else filler
    width, piece = constant_integer(length, "a length"), constant_text(filler, "a padding string")
    if width > _MAX_PADDING or not piece:
        raise refused(
            "these arguments of LPAD or RPAD",
            f"use a non-empty padding string and a length of at most {_MAX_PADDING}",
        )
    if width < 0:
        return null_of(value)
    text, full = as_text(value), literal((piece[:width] * width)[:width])
    padding = Sql("left({}, greatest({} - length({}), 0))", full, literal(width), text)
    return TEXT.value("left({}, {})", Sql(form, text=text, padding=padding), literal(width))


def _hexadecimal(value: Value) -> Value:
    is_string = value.kind in {Kind.TEXT, Kind.BYTES}
    return TEXT.value("hex({})", as_bytes(value) if is_string else as_integer(value))


def _string_function(form: str, value: Value) -> Value:
    return TEXT.value(form, as_text(value))


def _change_case(convert: Callable[[str], str], form: str, value: Value) -> Value:
    """Translate LOWER or UPPER. A constant stays a constant, which makes LIKE much simpler."""
    if isinstance(value.constant, str) and value.constant.isascii():
        return literal(convert(value.constant))
    return _string_function(form, value)


FUNCTIONS: Final[dict[str, Callable[..., Value]]] = {
    **dict.fromkeys(
        ["CHAR_LENGTH", "CHARACTER_LENGTH"], lambda x: INTEGER.value("length({})", as_text(x))
    ),
    **dict.fromkeys(
        ["LENGTH", "OCTET_LENGTH"], lambda x: INTEGER.value("octet_length({})", as_bytes(x))
    ),
    **dict.fromkeys(["LOWER", "LCASE"], partial(_change_case, str.lower, "lower({})")),
    **dict.fromkeys(
        ["UPPER", "UCASE"], partial(_change_case, str.upper, "replace(upper({}), 'ẞ', 'ß')")
    ),
    **dict.fromkeys(["SUBSTRING", "MID"], _substring),
    "ASCII": _first_byte,
    "CONCAT": _concat,
    "FIND_IN_SET": _find_in_set,
    "FORMAT": _format,
    "HEX": _hexadecimal,
    "INSTR": _position,
    "LEFT": lambda x, n: TEXT.value("left({}, {})", as_text(x), _count(n)),
    "LOCATE": _locate,
    "LPAD": partial(_pad, "{padding} || {text}"),
    "LTRIM": lambda x: trim("LEADING", x),
    "MD5": partial(_string_function, "md5({})"),
    "REGEXP_LIKE": regexp,
    "REGEXP_REPLACE": _regexp_replace,
    "REGEXP_SUBSTR": _regexp_substring,
    "REPEAT": _repeat,
    "REVERSE": _reverse,
    "SPACE": partial(_repeat, _SPACE),
    "REPLACE": lambda x, a, b: TEXT.value(
        "replace({}, {}, {})", as_text(x), as_text(a), as_text(b)
    ),
    "RIGHT": lambda x, n: TEXT.value("right({}, {})", as_text(x), _count(n)),
    "RPAD": partial(_pad, "{text} || {padding}"),
    "RTRIM": lambda x: trim("TRAILING", x),
    "SHA1": partial(_string_function, "sha1({})"),
    "SHA2": _sha2,
    "SUBSTRING_INDEX": _substring_index,
}
