"""Translates `to_char` of numbers, and `to_number`."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from accel_dask.sql.compose import Sql, joined, number, string
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.translate.casts import to_decimal
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.signatures import declare
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    check_repeatable,
    composed,
    null,
    raising,
    with_fast_paths,
)

_LITERAL: Final = r'(?:[$%€£¥ ]|"[^"\\]*")*'
_FORMAT: Final = re.compile(
    rf"(FM)?({_LITERAL})(FM)?([09]{{1,18}}|[09]{{1,3}}(?:[,G][09]{{3}}){{1,5}})"
    rf"(?:[.D]([09]{{1,18}}))?({_LITERAL})(FM)?",
    re.IGNORECASE,
)
_FLOAT_DIGITS: Final = {types.FLOAT4: 6, types.FLOAT8: 15}


class _Format(NamedTuple):
    """The parts of a format such as `FM$9,990.00`."""

    is_unpadded: bool
    prefix: str
    whole: str
    """The positions before the decimal point, with commas between the groups."""
    fraction: str
    suffix: str

    @property
    def digits(self) -> str:
        return self.whole.replace(",", "")

    @property
    def zeros(self) -> int:
        """The number of digits to which the integer part is padded with zeros."""
        return len(self.digits.lstrip("9"))


def _read_format(text: str) -> _Format:
    if found := _FORMAT.fullmatch(text):
        before, prefix, between, whole, fraction, suffix, after = found.groups("")
        layout = _Format(
            bool(before or between or after),
            prefix.replace('"', ""),
            whole.upper().replace("G", ","),
            fraction,
            suffix.replace('"', ""),
        )
        if layout.zeros <= 3 or "," not in layout.whole:
            return layout
    raise not_supported(
        f"the number format {text[:60]}",
        "use FM, 9, 0, a decimal point and groups of three digits, with any text before or after "
        "them, as in 'FM$999,990.00'",
    )


def number_to_char(context: Context, value: Value, pattern: Value) -> Value:
    """Translate `to_char` of a number."""
    text = pattern.known("a format string")
    if text is None:
        return null(types.TEXT)
    layout = _read_format(text)
    places, kind = len(layout.fraction), types.numeric(len(layout.fraction))
    context.spend(10 * len(value.sql))
    if digits := _FLOAT_DIGITS.get(value.type):
        checked = raising(
            f"abs({{0}}) >= 1e{digits - places}",
            "this float has fewer digits than the format. Cast it to numeric",
            "abs({0})",
        )
        # Only printf rounds the exact binary value, which matters near a tie.
        scaled = f"(abs({{0}}) * 1e{places})"
        is_plain = (
            f"{scaled} < 1e{min(digits, 11)} AND abs({scaled} - floor({scaled}) - 0.5) > 0.001"
        )
        narrow = types.numeric(places, 18).engine
        template = (
            f"CASE WHEN {is_plain} THEN CAST(abs(CAST({{0}} AS DOUBLE)) AS {narrow}) "
            f"ELSE CAST(printf('%.{places}f', {checked}) AS {narrow}) END"
        )
        size = composed(template, kind, value)
    else:
        if value.type not in types.INTEGERS and (
            value.type == types.INEXACT or value.type.scale != places
        ):
            value = to_decimal(value, kind)
        size = composed("abs({0})", kind, value)
    check_repeatable(value)

    def unless_too_large(positions: str, sql: str) -> str:
        limit, overflow = number(10 ** len(layout.digits)), string(re.sub(r"\d", "#", positions))
        return Sql("CASE WHEN {} >= {} THEN {} ELSE {} END", size.sql, limit, overflow, sql)

    is_negative = Sql("signbit({})" if digits else "{} < 0", value.sql)
    whole = unless_too_large(layout.whole, _whole_digits(layout, size.sql))
    sql = Sql("CASE WHEN {} THEN '-' ELSE '' END || {}", is_negative, whole)
    if not layout.is_unpadded:
        sql = Sql("lpad({}, {}, ' ')", sql, number(len(layout.whole) + 1))
    if places:
        fraction = unless_too_large(layout.fraction, _fraction_digits(layout, value, size.sql))
        sql = Sql("{} || '.' || {}", sql, fraction)
    result = Value(sql, types.TEXT)
    if digits and layout.is_unpadded and layout.zeros == 1 and not layout.fraction.endswith("9"):
        limit = number(10 ** min(len(layout.digits), digits - places) - 1)
        field = string("{:" + "," * ("," in layout.whole) + f".{places}f" + "}")
        paths = {"abs({0}) < {limit}": "format({field}, {0})"}
        result = with_fast_paths(result, value, paths, limit=limit, field=field)
    prefix, suffix = (one and string(one) for one in (layout.prefix, layout.suffix))
    return Value(
        Sql("({})", joined(" || ", filter(None, (prefix, result.sql, suffix)))), types.TEXT
    )


def _whole_digits(layout: _Format, size: str) -> str:
    """Return SQL for the digits before the decimal point of the absolute value `size`."""
    whole = Sql("CAST(trunc({}) AS BIGINT)", size)
    text = Sql("format('{{:,}}', {})" if "," in layout.whole else "CAST({} AS VARCHAR)", whole)
    if layout.zeros > 1:
        padded = Sql("lpad(CAST({} AS VARCHAR), {}, '0')", whole, number(layout.zeros))
        limit = number(10**layout.zeros)
        return Sql("CASE WHEN {} < {} THEN {} ELSE {} END", size, limit, padded, text)
    if layout.zeros or not layout.fraction:
        return text
    text = Sql("ltrim({}, '0')", text)
    if layout.is_unpadded and "0" not in layout.fraction:  # zero would have no digit at all
        return Sql("CASE WHEN {} = 0 THEN '0' ELSE {} END", size, text)
    return text


def _fraction_digits(layout: _Format, value: Value, size: str) -> str:
    """Return SQL for the digits after the decimal point of the absolute value `size`."""
    text: str = Sql("right(CAST({} AS VARCHAR), {})", size, number(len(layout.fraction)))
    if value.type in types.INTEGERS:
        text = string("0" * len(layout.fraction))
    kept = len(layout.fraction.rstrip("9"))
    if not layout.is_unpadded or kept == len(layout.fraction):
        return text
    return Sql(
        "left({0}, {1}) || rtrim(substr({0}, {2}), '0')", text, number(kept), number(kept + 1)
    )


def _to_number(_: Context, text: Value, pattern: Value) -> Value:
    """Translate `to_number`.

    PostgreSQL skips the characters that do not fit the format, and so can lose digits. The
    translated query instead fails if a string does not fit the format.
    """
    known = pattern.known("a format string")
    if not known:
        return null(types.NUMERIC)
    layout = _read_format(re.sub(r"(?i)^(FM)?L", "$", known))
    count, places = len(layout.digits), len(layout.fraction)
    whole = rf"\d{{1,{count}}}"
    if groups := layout.whole.count(","):
        whole += rf"|\d{{1,3}}(,\d{{3}}){{0,{groups - 1}}}"
        whole += rf"|\d{{1,{layout.whole.index(',')}}}(,\d{{3}}){{{groups}}}"
    fraction = rf"(\.\d{{0,{places}}})?" if places else ""
    if len(layout.prefix) > 1 or re.search(r"[-+\d.,]", layout.prefix + layout.suffix):
        raise not_supported(
            f"the number format {known[:60]}",
            "remove the text around the number with replace(), and omit that text from the format",
        )
    symbol = "[$€£¥]?" if layout.prefix else ""
    digits = "ltrim({0}, '$€£¥')" if layout.prefix else "{0}"
    digits = f"rtrim({digits}, ' %€')" if layout.suffix else digits
    digits = f"replace({digits}, ',', '')" if groups else digits
    kind = types.numeric(places)
    narrow = types.numeric(places, count + places)
    checked = raising(
        "NOT regexp_full_match({0}, {regex})",
        "the string does not fit the format of to_number. Clean it with replace(), and cast it",
        f"CAST({digits} AS {narrow.engine})",
    )
    regex = f"{symbol}-?({whole}){fraction}{'[ %€]*' if layout.suffix else ' *'}"
    return composed(f"CAST({checked} AS {kind.engine})", kind, text, regex=string(regex))


NUMBER_FORMAT_FUNCTIONS: Final = tuple(declare("to_number", "text text", _to_number))
