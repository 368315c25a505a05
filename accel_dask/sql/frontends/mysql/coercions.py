"""MySQL's implicit conversions. For example, the string '12 apples' is the number 12."""

from __future__ import annotations

import contextlib
import datetime as dt
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Final

from msgspec.structs import replace

from accel_dask.errors import InvalidQuery, UnsupportedQuery
from accel_dask.sql.compose import Sql, string
from accel_dask.sql.frontends.constructs import Reference
from accel_dask.sql.frontends.mysql.collations import collated
from accel_dask.sql.frontends.mysql.parse import refused
from accel_dask.sql.frontends.mysql.values import (
    BOOLEAN,
    BYTES,
    DATE,
    DOUBLE,
    FLOAT,
    INTEGER,
    MOMENTS,
    NUMBERS,
    TEXT,
    Conversion,
    Kind,
    Type,
    Value,
    datetime,
    decimal,
    guarded,
    literal,
)

NUMBER: Final = r"[-+]?(?:[0-9]{1,80}(?:\.[0-9]{0,80})?|\.[0-9]{1,80})(?:[eE][-+]?[0-9]{1,3})?"
CLOCK: Final = r"(?:[01]?[0-9]|2[0-3]):[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,6})?)?"
MOMENT: Final = rf"[0-9]{{4}}-[0-9][0-9]?-[0-9][0-9]?(?:[ T]{CLOCK})?"
_PREFIX: Final = r"^[ \t]*({})"
_ANY_NUMBER: Final = r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?"
_DATE_LITERALS: Final = (
    re.compile(
        r"(\d{4}|\d\d)[-/.](\d\d?)[-/.](\d\d?)"
        r"(?:(?:T| +)(\d\d?)(?::(\d\d?)(?::(\d\d?)(?:\.(\d{1,6}))?Z?)?)?)?",
        re.ASCII,
    ),
    re.compile(r"(\d{4})(\d\d)(\d\d)(?:(\d\d)(\d\d)(\d\d)(?:\.(\d{1,6}))?)?", re.ASCII),
)
_ISO: Final = re.compile(r"\d{4}-\d\d-\d\d(?:[ T](?:[01]\d|2[0-3]):\d\d:\d\d)?", re.ASCII)
_ZERO_DATE: Final = re.compile(r"(?:0000-00-00(?: 00:00:00)?)?")
_BEFORE_ALL_DATES: Final = Value("CAST('-infinity' AS DATE)", DATE)


def _mismatch(value: Value, expected: str, instead: str) -> UnsupportedQuery:
    what = repr(value.constant[:40]) if isinstance(value.constant, str) else value.kind
    return refused(f"{what} where {expected} is expected", instead)


def parse_number(text: str) -> int | Decimal | float:
    """Parse a numeric literal as an integer, decimal or float, depending on its notation."""
    if not re.fullmatch(NUMBER, text):
        raise InvalidQuery(f"{text[:40]!r} is not a valid number.")
    if "e" in text.lower():
        return float(text)
    return Decimal(text) if "." in text else int(text)


def _leading_number(text: str) -> int | Decimal | float:
    found = re.match(_PREFIX.format(_ANY_NUMBER), text)
    return parse_number(found[1]) if found else 0


def _parsed_if_numeric(value: Value) -> Value:
    if isinstance(value.constant, str) and re.fullmatch(NUMBER, value.constant):
        return literal(parse_number(value.constant))
    return value


def leading_number(text: Value, to: Type) -> Value:
    """Convert the number at the start of the string `text` to the type `to`.

    The result is 0 if the string does not start with a number.
    """
    if text.formatted and text.example.isdigit():
        return text.cast(to)
    pattern = "[-+]?[0-9]+" if to.kind is Kind.INTEGER else _ANY_NUMBER
    prefix = string(_PREFIX.format(pattern))
    rest = Sql(
        "WHEN regexp_matches({0}, {1}) THEN regexp_extract({0}, {1}, 1) "
        "WHEN {0} IS NOT NULL THEN '0' END",
        text,
        prefix,
    )
    if to.kind is not Kind.DOUBLE:
        plain = pattern if to.kind is Kind.INTEGER else "[0-9]+(?:[.][0-9]+)?"
        return TEXT.value(
            "CASE WHEN regexp_full_match({0}, {1}) THEN {0} {2}", text, string(plain), rest
        ).cast(to)
    # Most strings need no regular expression. DuckDB would also accept 'nan' and '1_000'.
    plain = Sql("CASE WHEN {0} BETWEEN '0' AND ':' AND NOT contains({0}, '_') THEN {0} END", text)
    return DOUBLE.value("coalesce(TRY_CAST({} AS DOUBLE), CAST(CASE {} AS DOUBLE))", plain, rest)


def _digits_of(value: Value) -> Value:
    """Convert a date or a time to the number that its digits form, such as 20260131."""
    if isinstance(value.constant, dt.date) and not value.type.places:
        return literal(int(re.sub("[- :]", "", str(value.constant))))
    day = Sql("(year({0}) * 10000 + month({0}) * 100 + day({0}))", value)
    if value.kind is Kind.DATE:
        return Value(day, INTEGER)
    whole = Sql("hour({0}) * 10000 + minute({0}) * 100 + second({0})", value)
    whole = Sql("({1})" if value.kind is Kind.TIME else "({0} * 1000000 + {1})", day, whole)
    if not value.type.places:
        return Value(whole, INTEGER)
    fraction = Sql("CAST(microsecond({}) % 1000000 AS DECIMAL(6,0)) * 0.000001", value)
    return DOUBLE.value("({} + {})", whole, fraction).cast(decimal(value.type.places))


def as_number(value: Value) -> Value:
    """Convert `value` to an integer, a decimal or a DOUBLE."""
    if value.kind in {Kind.BOOLEAN, Kind.NULL}:
        return value.cast(INTEGER)
    if value.kind in NUMBERS:
        return value.cast(DOUBLE) if value.type.engine == "FLOAT" else value
    if isinstance(value.constant, str):
        return literal(float(_leading_number(value.constant)))
    if value.enum or value.type.engine.startswith(
        "ENUM("
    ):  # MySQL uses the position of the label, even if the label is a number
        raise refused(
            "an ENUM where a number is expected",
            "compare the column with a quoted label instead. For the position of the label, "
            "use FIELD(x, 'first', 'second'). If the label is itself a number, use CAST(CAST(x "
            "AS CHAR) AS DOUBLE)",
        )
    if value.kind in {*MOMENTS, Kind.TIME}:
        return _digits_of(value)
    if value.type.engine == TEXT.engine:
        return leading_number(value, DOUBLE)
    raise _mismatch(value, "a number", "select the value without converting it")


def as_double(value: Value) -> Value:
    number = as_number(value)
    if isinstance(number.constant, int | Decimal):
        return literal(float(number.constant))
    if number.double:
        return Value(number.double, DOUBLE)
    return number if number.kind is Kind.DOUBLE else number.cast(DOUBLE)


def as_integer(value: Value) -> Value:
    """Convert `value` to an integer.

    Both MySQL and DuckDB round decimals half away from zero and doubles half to even.
    """
    number = as_number(_parsed_if_numeric(value))
    if value.kind is Kind.TEXT and number.kind is not Kind.INTEGER:
        raise _mismatch(value, "an integer", "use an integer")
    return number if number.type == INTEGER else number.cast(INTEGER)


def as_condition(value: Value) -> Value:
    if value.kind is Kind.BOOLEAN:
        return value
    if value.kind is Kind.TEXT:
        raise _mismatch(
            value,
            "a condition",
            "use a comparison. Note that || means OR; use CONCAT to join strings",
        )
    return BOOLEAN.value("({} <> 0)", as_number(value))


def as_shown(value: Value) -> Value:
    """Round a decimal to the number of places that MySQL displays.

    For example, MySQL computes `1 / 7` as 0.142857142 and displays 0.1429.
    """
    if value.kind is Kind.DECIMAL and value.type.carried != value.type.places:
        kind = decimal(value.type.places)
        if value.shown:  # the key of a quotient forms the groups of its rounded value
            return Value(value.shown, kind, group_key=value.group_key)
        return rounded_to(value, kind)
    return value


def rounded_to(number: Value, kind: Type) -> Value:
    """Round a decimal to `kind`, which has fewer decimal places."""
    # The narrow form is rounded before it is widened, or DuckDB would round in 128 bits again.
    return number.narrowly(lambda x: (x if x is number else x.cast(kind.narrow)).cast(kind))


def as_text(value: Value) -> Value:
    if value.kind is Kind.TEXT:
        return value
    if value.kind in {Kind.DATETIME, Kind.TIME}:
        return _moment_as_text(value)
    if value.kind is Kind.DOUBLE:
        return _double_as_text(value)
    if value.kind in {Kind.BYTES, Kind.NESTED}:
        raise _mismatch(value, "a string", "select the value without converting it")
    if value.kind is Kind.DECIMAL:
        rounded = as_shown(value)
        kind = decimal(value.type.places)
        # A computed decimal can have another scale in DuckDB than its type says.
        return (value.cast(kind) if rounded is value and value.type == kind else rounded).cast(TEXT)
    return (value if value.kind is Kind.DATE else as_number(value)).cast(TEXT)


def _moment_as_text(value: Value) -> Value:
    places, is_time = value.type.places, value.kind is Kind.TIME
    form = ("" if is_time else "%Y-%m-%d ") + "%H:%M:%S" + (".%f" if places else "")
    moment = Sql("DATE '2000-01-01' + {}", value) if is_time else value
    text = Sql("strftime({}, {})", moment, string(form))
    return Value(
        Sql("left({}, {})", text, (9 if is_time else 20) + places) if 0 < places < 6 else text, TEXT
    )


def _double_as_text(value: Value) -> Value:
    """Print a floating-point number. The query fails if MySQL might print an exponent."""
    instead = "specify the decimal places, as in CAST(x AS DECIMAL(18, 2))"
    form, largest = "regexp_replace(CAST({} AS VARCHAR), '[.]0$', '')", "999999999999999e0"
    text = Sql(form, value)
    if value.type.engine == FLOAT.engine:
        # MySQL prints six significant digits, but some expressions, such as IFNULL, print more.
        if not value.is_table_column and not isinstance(value.sql, Conversion):
            raise refused("this FLOAT expression where a string is expected", instead)
        large = Sql(form, Sql("CAST(printf('%.6g', {}) AS DOUBLE)", value))  # removes the exponent
        text = Sql(
            "CASE WHEN abs({0}) < 999999 THEN printf('%.6g', {0}) ELSE {1} END", value, large
        )
        largest = "1e11"
    return guarded(
        Value(text, TEXT),
        Sql("abs({0}) NOT BETWEEN 1e-4 AND {1} AND {0} <> 0", value, largest),
        f"the number is too large or too small for a string; {instead}",
    )


def as_bytes(value: Value) -> Value:
    if value.kind is Kind.BYTES:
        return value
    text = as_text(value)
    return Value(Sql("encode({})", text), BYTES, decoded=text)


def has_date_format(value: Value) -> bool:
    """Return whether `value` is a string that has the same date or datetime format in every row."""
    is_whole = value.kind is Kind.TEXT and "." not in value.example
    return is_whole and bool(re.fullmatch(MOMENT, value.example))


def as_moment(value: Value) -> Value:
    """Convert `value` to a date or a datetime."""
    if value.kind in MOMENTS:
        return value
    if value.kind is Kind.NULL:
        return value.cast(DATE)
    if isinstance(value.constant, str | int):
        if moment := date_literal(str(value.constant).strip(" ")):
            return moment
    elif has_date_format(value):
        return checked(value, MOMENT).cast(datetime(0) if ":" in value.example else DATE)
    raise _mismatch(
        value,
        "a date",
        "write a literal such as '2026-01-31 12:00:00', or use CAST(x AS DATETIME)",
    )


def date_literal(text: str) -> Value | None:
    """Parse a date such as `2026-01-31`, `26/1/31 9:05` or `20260131`. Return None if invalid."""
    if _ISO.fullmatch(text):  # the common case
        try:
            return literal((dt.datetime if text[10:] else dt.date).fromisoformat(text))
        except ValueError:
            return None
    found = next(filter(None, (pattern.fullmatch(text) for pattern in _DATE_LITERALS)), None)
    if found is None:
        return None
    year, month, day, hour, minute, second = (int(part or 0) for part in found.groups()[:6])
    if len(found[1]) == 2:
        year += 2000 if year < 70 else 1900
    fraction = found[7] or ""
    try:
        date, time = (
            dt.date(year, month, day),
            dt.time(hour, minute, second, int(fraction.ljust(6, "0"))),
        )
    except ValueError:
        return None
    if found[4] is None:
        return literal(date)
    return replace(literal(dt.datetime.combine(date, time)), type=datetime(len(fraction)))


def read_moment(value: Value, *, is_strict: bool = False) -> Value:
    """Convert `value` to a date or a datetime.

    Unlike `as_moment`, this function parses every non-constant string as DATETIME(6), even if it
    holds only a date. Use it only if the enclosing expression has the same type for a date as for a
    datetime.

    A string without digits, such as 'n/a', gives NULL unless `is_strict` is set. Without that
    option, an integer such as 20260131 is accepted as well.
    """
    if value.kind is Kind.INTEGER and not value.is_constant and not is_strict:
        return guarded(
            DATE.value("CAST(try_strptime({}, '%Y%m%d') AS DATE)", value.cast(TEXT)),
            Sql(
                "{0} NOT BETWEEN 10000101 AND 99991231 OR {0} % 100 = 0 OR {0} % 10000 < 100", value
            ),
            "an integer that is used as a date must have the form YYYYMMDD",
        )
    if value.kind is Kind.TEXT and not value.is_constant:
        return checked(value, MOMENT, is_strict=is_strict).cast(datetime(6))
    return as_moment(value)


def as_datetime(value: Value) -> Value:
    """Convert `value` to DuckDB's TIMESTAMP, which has microseconds and no time zone."""
    moment = as_moment(value)
    if moment.type.engine == "TIMESTAMP":
        return moment
    if isinstance(moment.constant, dt.date):
        return literal(dt.datetime.combine(moment.constant, dt.time()))
    return moment.cast(datetime(moment.type.places))


def as_time(value: Value) -> Value:
    if value.kind in {Kind.TIME, Kind.NULL}:
        return value
    if isinstance(value.constant, str) and re.fullmatch(CLOCK, value.constant):
        with contextlib.suppress(ValueError):
            kind = Type(Kind.TIME, "TIME", len(value.constant.partition(".")[2]))
            padding = "0" * (value.constant[1] == ":")
            return replace(literal(dt.time.fromisoformat(padding + value.constant)), type=kind)
    raise _mismatch(
        value,
        "a time of day",
        "write a literal such as '12:00:00', or convert the value with TIME(x)",
    )


def checked(text: Value, pattern: str, *, is_strict: bool = True) -> Value:
    """Return SQL that validates the string `text` against the regular expression `pattern`.

    A matching string is unchanged. Any other string gets the prefix `malformed: `, which makes a
    later cast fail. Unless `is_strict` is set, a string without digits becomes NULL instead.
    """
    otherwise = "ELSE" if is_strict else Sql("WHEN regexp_matches({}, '[0-9]') THEN", text)
    return TEXT.value(
        "CASE WHEN regexp_full_match({0}, {1}) THEN {0} {2} 'malformed: ' || {0} END",
        text,
        string(pattern),
        otherwise,
    )


def comparable(*values: Value, is_ordered: bool = False) -> list[Value]:
    """Convert `values` so that DuckDB compares them as MySQL does.

    Columns are left uncast where possible, so that the planner can prune shards. Set
    `is_ordered` for a comparison such as `<`.
    """
    kinds = {value.kind for value in values} - {Kind.NULL}
    if Kind.NESTED in kinds:
        raise refused("comparing or sorting JSON values", "compare another column")
    if kinds & MOMENTS:
        strings = [value for value in values if value.kind is Kind.TEXT]
        if values[0] in strings and strings[1:] and not all(text.is_constant for text in strings):
            raise refused(
                "a mix of strings and dates, as in x IN ('2026-01-01', CURDATE())",
                "convert the strings to dates with CAST(x AS DATETIME)",
            )
        if _are_compared_as_digits(values):
            return [as_number(value) for value in values]
        return [
            _BEFORE_ALL_DATES
            if _ZERO_DATE.fullmatch(str(value.constant))
            else read_moment(value, is_strict=True)
            for value in values
        ]
    if Kind.TIME in kinds:
        return [as_time(value) for value in values]
    if kinds == {Kind.BOOLEAN}:
        return list(values)
    if kinds & NUMBERS:
        if sum(value.kind is Kind.TEXT for value in values) > 1 and values[0].kind is Kind.TEXT:
            raise refused(
                "comparing a string with both strings and numbers, as in name IN ('a', 1)",
                "put all values in quotes",
            )
        numbers = [
            literal(_leading_number(x.constant)) if isinstance(x.constant, str) else as_number(x)
            for x in values
        ]
        is_double = any(number.kind is Kind.DOUBLE for number in numbers)
        return [as_double(number) for number in numbers] if is_double else numbers
    if Kind.BYTES in kinds:
        return [as_bytes(value) for value in values]
    return collated(values, is_ordered=is_ordered)


def _are_compared_as_digits(values: Sequence[Value]) -> bool:
    """Return whether dates are compared with integers that MySQL does not read as dates.

    MySQL then uses the digits of the dates. Only integers that can have as many digits as the dates
    are accepted, because a comparison such as `d > 2020` is almost certainly a mistake.
    """
    integers = [value for value in values if value.kind is Kind.INTEGER]
    kinds = {value.kind for value in values} - {Kind.INTEGER}
    lengths = {len(str(value.constant)) for value in integers if value.is_constant}
    if not integers or kinds not in ({Kind.DATE}, {Kind.DATETIME}) or lengths - {8, 14}:
        return False
    fits = lengths <= {8 if kinds == {Kind.DATE} else 14}
    if not all(value.is_constant for value in integers):
        return fits and kinds == {Kind.DATE}
    if not all(date_literal(str(value.constant)) for value in integers):
        return fits
    # MySQL reads the constants as dates only for a column. This matters if the lengths differ.
    others = [value for value in values if not value.is_function_result]
    if not fits and any(isinstance(x.sql, Reference) and not x.is_table_column for x in others):
        # The result depends on whether MySQL merges the subquery into the outer query.
        raise refused(
            f"comparing a date or datetime column of a subquery with the integer {integers[0]}",
            "write the date as a string, as in '2026-01-31'",
        )
    return not fits and not any(value.is_table_column for value in others)


def _fits_float(value: Value) -> bool:
    """Return whether combining `value` with a FLOAT gives a FLOAT in MySQL, without rounding."""
    if isinstance(value.constant, int):
        return abs(value.constant) <= 2**24
    return value.kind is Kind.NULL or value.type.engine in {"FLOAT", "TINYINT", "SMALLINT"}


def unified(values: Sequence[Value]) -> tuple[list[Value], Type]:
    """Convert the branches of a CASE or UNION to a common type. Return the values and the type."""
    types = {value.type for value in values if value.kind is not Kind.NULL}
    kinds = {kind.kind for kind in types}
    if len(types) <= 1:
        return list(values), next(iter(types), values[0].type)
    places = max(kind.places for kind in types)
    if kinds <= {Kind.BOOLEAN, Kind.INTEGER}:
        common = INTEGER
    elif kinds <= NUMBERS:
        carried = max(kind.carried for kind in types)
        common = DOUBLE if Kind.DOUBLE in kinds else decimal(places, carried)
        if FLOAT in types and all(map(_fits_float, values)):
            common = FLOAT
    elif kinds <= MOMENTS:
        common = datetime(places)
    elif kinds == {Kind.TIME}:
        common = Type(Kind.TIME, "TIME", places)
    elif Kind.TEXT in kinds or kinds <= NUMBERS | MOMENTS:
        # If one branch is an ENUM, the planner would also treat the string constants in the other
        # branches as ENUM values.
        enums = {value.type for value in values if value.type.engine.startswith("ENUM(")}
        return [as_text(value) for value in values], enums.pop() if len(enums) == 1 else TEXT
    else:
        raise refused(f"mixing {' and '.join(sorted(kinds))}", "CAST the values to a common type")
    return [value if value.type == common else value.cast(common) for value in values], common
