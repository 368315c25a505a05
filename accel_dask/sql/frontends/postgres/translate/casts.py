"""Explicit casts and PostgreSQL's implicit type conversions."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import chain, combinations, product
from typing import Final

from msgspec.structs import replace

from accel_dask.sql.compose import Number, Sql, number, string
from accel_dask.sql.frontends.constructs import Digits, Reference
from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import State, not_supported
from accel_dask.sql.frontends.postgres.syntax.tree import TypeName
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.system import (
    NAMED_BY,
    name_of_oid,
    names_of_types,
    oid_of_name,
)
from accel_dask.sql.frontends.postgres.translate.values import (
    Value,
    array,
    as_iso_time,
    cast,
    composed,
    constant,
    raising,
    with_fast_paths,
    with_untyped_nulls,
)
from accel_dask.sql.frontends.postgres.types import PgType
from accel_dask.sql.time_zones import time_zone
from accel_dask.sql.types import TIMESTAMP_NS

_PROMOTIONS: Final = (
    (*types.INTEGERS, types.NUMERIC, types.INEXACT, types.FLOAT4, types.FLOAT8),
    (types.DATE, types.TIMESTAMP, types.TIMESTAMPTZ),
)
"""Sequences of types. Each type converts implicitly to any later type in its sequence."""
_IMPLICIT: Final = frozenset(
    (source.name, to.name)
    for source, to in chain(
        product((*types.INTEGERS, *types.OIDS), types.OIDS),
        *(combinations(sequence, 2) for sequence in _PROMOTIONS),
    )
)
_EXACT: Final = (*types.INTEGERS, types.NUMERIC)
_DOCUMENTS: Final = (types.JSON, types.JSONB)
_DOUBLE_DIGITS: Final = 15
_MAX_FAST_SCALE: Final = 9
_FLOAT_TEXT: Final = (
    "regexp_replace(replace(regexp_replace(CAST("
    + raising(
        "abs({0}) >= {least} AND abs({0}) < 1e16",
        "a float of this magnitude cannot be cast to text. Cast it to bigint first",
        "{0}",
    )
    + " AS VARCHAR), '[.]0$', ''), 'inf', 'Infinity'), '-?nan', 'NaN')"
)
# PostgreSQL writes `mon` and `-1 days`, and puts a plus sign on a part after a negative part.
_INTERVAL_TEXT: Final = (
    "regexp_replace(regexp_replace(replace(CAST({0} AS VARCHAR), 'month', 'mon'), "
    r"'(-1 (year|mon|day))s?', '\1s', 'g'), '(-\d+ [a-z]+ )(\d)', '\1+\2', 'g')"
)


def is_implicit(source: PgType, to: PgType) -> bool:
    """Return whether PostgreSQL implicitly converts `source` to `to`."""
    if source.name in (to.name, types.UNKNOWN.name) or source.category == to.category == "S":
        return True
    if source.element and to.element:
        return is_implicit(source.element, to.element)
    return (source.name, to.name) in _IMPLICIT


def common_type(kinds: Iterable[PgType]) -> PgType:
    """Return the result type of a CASE or UNION whose branches have the types `kinds`.

    Raises:
        InvalidQuery: If the types have no common type.
    """
    known = [kind for kind in kinds if kind != types.UNKNOWN] or [types.TEXT]
    if all(kind.element for kind in known):
        return types.array_of(common_type(kind.element for kind in known if kind.element))
    common = known[0]
    for kind in known:
        if is_implicit(kind, common):
            common = kind if common == types.CHAR else common
        elif is_implicit(common, kind):
            common = kind
        else:
            raise State.DATATYPE_MISMATCH.error(
                f"Types {common} and {kind} cannot be matched. Add an explicit cast."
            )
    return (
        types.numeric(max(kind.scale for kind in known))
        if common == types.NUMERIC
        else types.widened(common)
    )


def unified(context: Context, values: Sequence[Value]) -> list[Value]:
    """Convert `values` to their common type.

    The values are cast explicitly, because DuckDB's own conversion could lose decimal places.
    """
    kind = common_type(value.type for value in values)
    if (kind.element or kind) in (types.NUMERIC, types.INEXACT):
        # A string constant has a scale only after it has become a numeric. It can also be NaN.
        exact = types.array_of(types.NUMERIC) if kind.element else types.NUMERIC
        values = [convert(context, v, exact) if v.type == types.UNKNOWN else v for v in values]
        if any(value.text and value.type == types.INEXACT for value in values):
            values = [_as_same_double(one) if one.type in _EXACT else one for one in values]
        kind = common_type(value.type for value in values)
    return [
        replace(value, type=kind)
        if types.widened(value.type).engine == kind.engine
        else replace(_duckdb_cast(value, kind), is_constant=value.is_constant, text=value.text)
        for value in (convert(context, value, kind) for value in values)
    ]


def _as_same_double(value: Value) -> Value:
    """Convert an exact number to a double, and fail the query if that changes its digits.

    This is needed next to a numeric constant that only a double can represent, such as NaN.
    """
    if value.is_constant and len(value.text or "") <= _DOUBLE_DIGITS:
        return value
    double = "CAST(CAST({0} AS VARCHAR) AS DOUBLE)"
    checked = raising(
        f"CAST(CAST({double} AS VARCHAR) AS {types.widened(value.type).engine}) <> {{0}}",
        f"a numeric of more than {_DOUBLE_DIGITS} digits cannot be combined with NaN, infinity or "
        f"a constant of more than {types.MAX_DIGITS} digits. Cast it to double precision",
        double,
    )
    return composed(checked, types.INEXACT, value)


def comparable(context: Context, values: Sequence[Value]) -> list[Value]:
    """Convert `values` so that DuckDB compares them as PostgreSQL does.

    Columns are left uncast where possible, so that the planner can prune shards.
    """
    kind = common_type(value.type for value in values)
    if kind == types.JSON or (kind.element or kind) == types.JSONB:
        raise State.UNDEFINED_FUNCTION.error(
            f"Values of type {kind} cannot be compared. Extract a field as text with the ->> "
            "operator, and compare that text."
        )
    if kind.element == types.NUMERIC:  # DuckDB could round the elements to the smaller scale
        return unified(context, values)
    if kind == types.FLOAT4 and any(value.type not in (kind, types.UNKNOWN) for value in values):
        kind = types.FLOAT8
    compatible: Sequence[PgType] = (
        _EXACT if kind in _EXACT else (types.DATE, kind) if kind == types.TIMESTAMP else (kind,)
    )
    if kind == types.TIMESTAMPTZ and context.zone == "UTC":
        compatible = _PROMOTIONS[1]
        values = [value.day or value for value in values]
    values = [
        value if value.type in compatible else convert(context, value, kind) for value in values
    ]
    if any(value.type.engine == TIMESTAMP_NS.name for value in values):
        values = _beside_nanoseconds(values)
    # Write timestamptz constants as plain timestamps, because the planner cannot evaluate a
    # timestamptz. The values do not change, because DuckDB runs in UTC.
    return [
        replace(value, sql=constant(value.text, types.TIMESTAMP).sql)
        if value.is_constant and value.type == types.TIMESTAMPTZ
        else value.bare
        for value in with_untyped_nulls(values)
    ]


def _beside_nanoseconds(times: Sequence[Value]) -> list[Value]:
    """Add the casts with which DuckDB can compare `times`, of which one is a TIMESTAMP_NS.

    That type cannot be compared with a TIMESTAMPTZ, and covers only the years 1677 to 2262.
    """
    centuries = "17", "18", "19", "20", "21"
    is_exact = all(
        not one.text or one.text.startswith(centuries)
        if one.is_constant
        else one.type != types.TIMESTAMPTZ
        for one in times
    )
    return [x if is_exact or x.is_constant else _duckdb_cast(x, types.TIMESTAMP) for x in times]


def same_scale(context: Context, values: Sequence[Value]) -> list[Value]:
    """Convert `values` like `comparable`, but also give exact numbers the same scale.

    DuckDB would round a DECIMAL(12,3) to one place to compare it with a subquery of DECIMAL(38,1).
    """
    values = comparable(context, values)
    scales = {value.type.scale for value in values}
    return unified(context, values) if len(scales) > 1 else values


def coerce(context: Context, value: Value, to: PgType) -> Value:
    """Apply an implicit conversion, or raise InvalidQuery if PostgreSQL has none."""
    if not is_implicit(value.type, to):
        raise State.DATATYPE_MISMATCH.error(f"The argument must be of type {to}, not {value.type}.")
    return convert(context, value, to)


def resolved(context: Context, value: Value) -> Value:
    """Return `value`, converted to text if its type is still unknown."""
    return convert(context, value, types.TEXT) if value.type == types.UNKNOWN else value


def without_enum(context: Context, value: Value) -> Value:
    """Cast text to VARCHAR if DuckDB might store it as an ENUM. Text arrays are cast likewise.

    Any other value is returned unchanged.
    """
    kind = types.widened(value.type)
    columns = (column for found in context.datasets.values() for column in found)
    if value.is_constant or (kind.element or kind) != types.TEXT:
        return value
    return _duckdb_cast(value, kind) if any("ENUM(" in c.type for c in columns) else value


def written_cast(context: Context, value: Value, to: TypeName) -> Value:
    """Translate the explicit cast `value::to`."""
    kind = types.BY_NAME.get(to.name)
    if kind is None or kind == types.BPCHAR:
        instead = {"bpchar": "cast to text", "character": "cast to text"}
        raise not_supported(
            f"the type {to.name}", instead.get(to.name, "query pg_type for the supported types")
        )
    if kind.category == "S":
        value = without_enum(context, value)
    match to.name, to.modifiers:
        case _, ():
            return convert(context, value, types.array_of(kind) if to.is_array else kind)
        case _ if to.is_array:
            pass
        case "float", (bits,):
            return convert(context, value, types.FLOAT4 if bits <= 24 else types.FLOAT8)
        case "numeric" | "decimal", (precision, *scale):
            exact = value if value.type.category == "S" else convert(context, value, kind)
            if value.type == types.FLOAT4 and sum(scale) <= precision <= 12:
                # The number has six significant digits, so six more places decide its rounding.
                exact = _duckdb_cast(exact, types.numeric(sum(scale) + 6, precision + 6))
            return to_decimal(exact, types.numeric(sum(scale), precision))
        case "varchar" | "character varying", (length,):
            return composed("left({0}, {n})", kind, convert(context, value, kind), n=number(length))
        case "timestamp" | "timestamptz" | "time", (6,):
            return convert(context, value, kind)
        case "timestamp" | "timestamptz" | "time", (0 | 3 as places,):
            return _rounded_moment(convert(context, value, kind), places)
        case _:
            pass
    raise not_supported(f"this type modifier for {to.name}", "omit the modifier")


def _rounded_moment(value: Value, places: int) -> Value:
    """Round a time or a timestamp to seconds or milliseconds.

    PostgreSQL stores a timestamp as an offset from 2000-01-01, and rounds half away from zero. A
    tie is therefore rounded down before that date, and up after it.
    """
    unit, half = ("millisecond", 500) if places else ("second", 500_000)
    if value.type == types.TIME:
        rounded = f"(epoch_us({{0}}) + {half}) // {2 * half} * {2 * half}"
        template = (
            f"CASE WHEN epoch_us({{0}}) >= {86_400_000_000 - half} THEN CAST('24:00:00' AS TIME) "
            f"ELSE CAST('00:00:00' AS TIME) + to_microseconds({rounded}) END"
        )
        return composed(template, value.type, value)
    is_instant = value.type == types.TIMESTAMPTZ
    up, down = (f"date_trunc('{unit}', {{0}} + to_microseconds({n}))" for n in (half, half - 1))
    if not (is_instant or places) and isinstance(value.sql, Reference):
        up = "CAST(CAST({0} AS TIMESTAMP_S) AS TIMESTAMP)"  # DuckDB computes this faster.
    template = f"CASE WHEN {{0}} >= TIMESTAMP '2000-01-01' THEN {up} ELSE {down} END"
    result = composed(template, types.TIMESTAMP, in_zone(value, "UTC") if is_instant else value)
    return in_zone(result, "UTC") if is_instant else result


def convert(context: Context, value: Value, to: PgType) -> Value:
    """Convert `value` to the type `to`.

    If `to` is numeric, a numeric value keeps its scale, and a float gets the type `types.INEXACT`.

    Raises:
        QueryError: If the cast is not supported, or a constant is invalid for the type.
    """
    source, to = value.type, types.widened(to)
    if value.parameter:
        _infer(context, value.parameter, types.NUMERIC if to == types.INEXACT else to)
    if to.name in NAMED_BY and source.category in "SX" and not (value.text or "").isdecimal():
        return oid_of_name(context, value, to)
    if to.element and to.element.name in NAMED_BY and source == types.UNKNOWN and value.text:
        return _to_array(context, constant(value.text, types.array_of(types.TEXT)), to.element)
    if source == types.UNKNOWN or (
        value.is_constant and _has_same_text_format(context, source, to)
    ):
        return constant(value.text, to, context.zone)
    if to.element:
        return _to_array(context, value, to.element)
    if source == to:
        # An ENUM counts as text, but keeps its sort order until `written_cast` converts it.
        is_native = source.engine == to.engine or source.engine.startswith(("DECIMAL", "ENUM("))
        return value if is_native else _duckdb_cast(value, to)
    by_category = {"S": _to_text, "N": _to_number, "D": _to_datetime}
    found = by_category.get(to.category, _to_other)(context, value, to)
    if found is None:
        raise not_supported(
            f"a cast of this {source} to {to}",
            _cast_remedy(source, to),
        )
    return found


def _infer(context: Context, index: int, kind: PgType) -> None:
    """Record the type of a parameter, or raise InvalidQuery if it already has another type."""
    known = context.parameters.kinds[index - 1]
    if known not in (types.UNKNOWN, kind) and not known.category == kind.category == "S":
        raise State.AMBIGUOUS_PARAMETER.error(
            f"Parameter ${index} is used both as {known} and as {kind}. Add an explicit cast."
        )
    context.parameters.kinds[index - 1] = kind


def _cast_remedy(source: PgType, to: PgType) -> str:
    if to == types.INTERVAL:
        return "multiply instead, as in n * INTERVAL '1 day'"
    if source in _DOCUMENTS:
        return "extract a string with the ->> operator, and cast the string"
    if source.element:
        return "use array_to_string(), or unnest the array"
    if source == types.INEXACT:
        return "round the number first, as in round(x, 2)"
    return "use to_char(), to_date(), to_timestamp() or extract()"


def to_decimal(value: Value, to: PgType) -> Value:
    """Convert a number to the numeric type `to`, rounding half away from zero.

    Quotients and averages are computed as doubles. The query fails if `to` requires more digits of
    such a value than a double can provide.
    """
    if value.type != types.INEXACT:
        return _duckdb_cast(value, to)
    return rounded("round", value, to)


def rounded(function: str, value: Value, to: PgType) -> Value:
    """Round an inexact numeric, such as a quotient or an average, to the scale of the type `to`.

    `function` is `round`, `trunc`, `floor` or `ceil`.

    An inexact numeric is computed as a double (see `types.INEXACT`). Rounding it exactly requires a
    conversion to a string, which costs hundreds of nanoseconds. The SQL therefore uses
    floating-point arithmetic, and converts only the values that are too close to a rounding
    boundary.
    """
    scale = to.scale
    has_fast_path = (
        bool(scale or value.estimate) and scale <= _MAX_FAST_SCALE and value.is_worth_repeating(600)
    )
    if not scale:
        exact = _range_checked(
            composed(f"{function}({{0}})", value.type, value), 0, value.magnitude
        )
        digits = exact.sql
    else:
        exact = value
        if function != "round":
            shifted = snapped(composed(f"({{0}} * 1e{scale})", value.type, value))
            exact = composed(f"({function}({{0}}) * 1e-{scale})", value.type, shifted)
        exact = _range_checked(exact, scale, value.magnitude)
        exact = composed(f"CAST(CAST({{0}} AS VARCHAR) AS {to.engine})", to, exact)
        if not has_fast_path:
            return exact
        digits = Sql("CAST({} * {} AS BIGINT)", exact.sql, number(10**scale))
        if function != "round" and not value.estimate:  # many quotients are exactly on a boundary
            whole = Sql("round({} * 1e{})", value.sql, scale)
            is_whole = Sql("abs({0}) < 1e14 AND {0} / 1e{1} = {2}", whole, scale, value.sql)
            digits = Sql("CASE WHEN {} THEN {} ELSE {} END", is_whole, whole, digits)
    if has_fast_path:
        low, high = (
            Sql("{}({} * {}e{})", function, value.estimate or value.sql, margin, scale)
            for margin in ("0.999999999999", "1.000000000001")
        )
        # NaN and infinity must use the exact method. The test `high - low = 0` ensures this,
        # because it is false for these values. The test `high = low` would be true.
        digits = Sql("CASE WHEN {0} - {1} = 0 THEN {0} ELSE {2} END", high, low, digits)
    # A direct cast of a double to 38 digits is slow.
    sql = Sql("CAST({} AS DECIMAL(18,0))", digits)
    sql = Sql("{} * {}", sql, number(f"0.{1:0{scale}}")) if scale else sql
    return Value(cast(sql, to), to, group_key=digits)


def _range_checked(value: Value, scale: int, magnitude: float) -> Value:
    """Add a run-time check that the double `value` is accurate to `scale` decimal places.

    The check fails the query if the value is too large for that accuracy. `magnitude` is a known
    upper bound on the value. The check is omitted if this bound is small enough.
    """
    # Skip the check for random(). Its last digits do not matter, and it must not be evaluated
    # twice.
    if value.is_volatile or magnitude + 1 < 10 ** (_DOUBLE_DIGITS - scale):
        return value
    checked = raising(
        f"abs({{0}}) >= 1e{_DOUBLE_DIGITS - scale}",
        f"the quotient, average or float is not finite or needs more than {_DOUBLE_DIGITS} "
        "significant digits. Use fewer decimal places, or cast it to double precision",
        "{0}",
    )
    return composed(checked, value.type, value)


def snapped(value: Value, digits: int = _DOUBLE_DIGITS) -> Value:
    """Round a double to `digits` significant decimal digits, so that 0.29 * 100 is exactly 29."""
    template = f"CAST(printf('%.{digits}g', {{0}}) AS DOUBLE)"
    if digits != _DOUBLE_DIGITS:
        paths = {}
        for places in 3, 2, 0:  # a short decimal that converts to the same real is the result
            short = f"round(CAST({{0}} AS DOUBLE) * 1e{places}) / 1e{places}"
            paths[f"abs({{0}}) < 1e{digits - places} AND CAST({short} AS FLOAT) = {{0}}"] = short
        return with_fast_paths(composed(template, types.INEXACT, value), value, paths)
    if value.is_worth_repeating(40):
        # Most stored doubles, such as prices, are short decimals and need no rounding.
        is_short = "abs({0}) < 1e9 AND round({0} * 1e6) / 1e6 = {0}"
        template = f"CASE WHEN {is_short} THEN {{0}} ELSE {template} END"
    return replace(composed(template, types.INEXACT, value), estimate=value.estimate or value.sql)


def in_zone(value: Value, zone: str) -> Value:
    """Convert a timestamptz to the local time in `zone`, or a local time to a timestamptz."""
    to = types.TIMESTAMP if value.type == types.TIMESTAMPTZ else types.TIMESTAMPTZ
    if zone == "UTC":
        return _duckdb_cast(value, to)
    return composed("timezone({zone}, {0})", to, value, zone=string(zone))


def _duckdb_cast(value: Value, to: PgType) -> Value:
    if to not in _DOCUMENTS or value.type not in _DOCUMENTS:
        return composed(f"CAST({{0}} AS {to.engine})", to, value)
    is_column = to == types.JSON and isinstance(value.sql, Reference)
    return replace(composed("to_json({0})", to, value), nested=value if is_column else None)


def _has_same_text_format(context: Context, source: PgType, to: PgType) -> bool:
    if source in _PROMOTIONS[1] and to in _PROMOTIONS[1]:
        return source != types.TIMESTAMPTZ or context.zone == "UTC"
    is_wider = source in _EXACT and is_implicit(source, to)
    return source.category == "S" or is_wider or (source in types.INTEGERS and to in types.INTEGERS)


def _to_array(context: Context, value: Value, element: PgType) -> Value:
    if value.items is not None:
        items = [convert(context, item, element) for item in value.items]
        return array(items, items[0].type if items else element)
    source = value.type.element
    if source == element:
        return value
    if source == types.REGTYPE and element == types.TEXT:
        return names_of_types(value)
    plain = (*types.INTEGERS, *types.OIDS)
    if source and (
        (source in plain and element.category == "N") or source.category == element.category == "S"
    ):
        return _duckdb_cast(value, types.array_of(element))
    if source and not {source.name, element.name} & NAMED_BY.keys():
        item = convert(context, Value("_element", source), element)
        template = "list_transform({0}, lambda _element: {1})"
        return composed(template, types.array_of(item.type), value, item)
    raise not_supported(
        f"a cast of {value.type} to {element}[]", "unnest the array and cast its elements"
    )


def _to_text(context: Context, value: Value, to: PgType) -> Value | None:
    source = value.type
    if source.name in NAMED_BY:
        return replace(name_of_oid(context, value), type=to)
    if to == types.CHAR:
        return composed("left({0}, 1)", to, value) if source.category == "S" else None
    if source.engine == "VARCHAR":
        return Value(value.sql, to)
    if source in (types.FLOAT4, types.FLOAT8):
        least = "1e6" if source == types.FLOAT4 else "1e15"
        is_small = f"abs({{0}}) < {least}"
        paths = {
            is_small + " AND {0} <> floor({0})": "CAST({0} AS VARCHAR)",
            is_small + " AND {0} <> 0": "CAST(CAST({0} AS BIGINT) AS VARCHAR)",
        }
        return with_fast_paths(composed(_FLOAT_TEXT, to, value, least=least), value, paths)
    if source == types.BYTEA:
        return composed("('\\x' || lower(hex({0})))", to, value)
    if source == types.INTERVAL:
        paths = {"year({0}) = 0 AND month({0}) = 0 AND day({0}) >= 0": "CAST({0} AS VARCHAR)"}
        return with_fast_paths(composed(_INTERVAL_TEXT, to, value), value, paths)
    is_local = source == types.TIMESTAMPTZ and context.zone != "UTC"
    if is_local or source.element or source in (types.INEXACT, types.JSONB):
        return None
    return _duckdb_cast(convert(context, value, source), to)


def _to_number(_: Context, value: Value, to: PgType) -> Value | None:
    source = value.type
    if source.category not in "NS" and (source, to) != (types.BOOL, types.INT4):
        return None
    if to == types.NUMERIC:
        return _to_numeric(value)
    if to in types.INTEGERS and source == types.INEXACT:
        value = to_decimal(value, types.NUMERIC)
    # DuckDB would round '1.5'.
    if to in types.INTEGERS and source.category == "S" and not isinstance(value.sql, Digits):
        is_wrong = "regexp_matches({0}, '[^-+0-9[:space:]]')"
        checked = raising(is_wrong, f"invalid input syntax for type {to}", cast("{0}", to))
        paths = {"NOT ({0} GLOB '*[!0-9]*')": cast("{0}", to)}
        return with_fast_paths(composed(checked, to, value), value, paths)
    return Value(value.sql, to) if source.engine == to.engine else _duckdb_cast(value, to)


def _to_numeric(value: Value) -> Value:
    source = value.type
    if source in (*types.INTEGERS, *types.OIDS):
        digits = 19 if source == types.INT8 else 10
        exact = composed(f"CAST({{0}} AS DECIMAL({digits},0))", types.NUMERIC, value)
        if isinstance(value.sql, Number):  # GROUP BY would read the key as a position
            return exact
        return replace(exact, group_key=value.sql, unscaled=value.sql, magnitude=10.0**digits)
    if source in (types.FLOAT4, types.FLOAT8):
        return snapped(value, 6 if source == types.FLOAT4 else _DOUBLE_DIGITS)
    if source == types.INEXACT:
        return value
    checked = raising(
        f"length(trim(regexp_replace({{0}}, '[^0-9]', '', 'g'), '0')) > {_DOUBLE_DIGITS}",
        "the string has too many digits for a cast to numeric without a scale. Cast it to a "
        "type such as numeric(38, 2)",
        "CAST({0} AS DOUBLE)",
    )
    paths = {f"strlen({{0}}) <= {_DOUBLE_DIGITS}": "CAST({0} AS DOUBLE)"}
    return with_fast_paths(composed(checked, types.INEXACT, value), value, paths)


def _to_datetime(context: Context, value: Value, to: PgType) -> Value | None:
    source = value.type
    if source.category == "S":
        return _string_to_datetime(context, value, to)
    if source not in _PROMOTIONS[1]:
        return None
    if to == types.TIMESTAMPTZ:
        instant = in_zone(convert(context, value, types.TIMESTAMP), context.zone)
        if source == types.DATE and not skips_a_day(context.zone):
            return replace(instant, day=value, group_key=value.group_key or value.sql)
        return instant
    if value.day and (to == types.DATE or (to == types.TIMESTAMP and context.zone == "UTC")):
        return replace(convert(context, value.day, to), group_key=value.group_key)
    if source == types.TIMESTAMPTZ and (context.zone != "UTC" or to == types.TIME):
        return convert(context, in_zone(value, context.zone), to)
    return _duckdb_cast(value, to)


def _string_to_datetime(context: Context, value: Value, to: PgType) -> Value | None:
    if to == types.TIME:
        return _duckdb_cast(value, to)
    if (text := value.constant_text) and as_iso_time(text).type == types.TIMESTAMP:
        return constant(text, to, context.zone)  # Only a constant prunes shards.
    is_local = to == types.TIMESTAMPTZ and context.zone != "UTC"
    return None if is_local else _parsed_datetime(value, to)


def _parsed_datetime(text: Value, to: PgType) -> Value:
    # DuckDB reads 01-02-03 as the year 1, and applies a UTC offset that PostgreSQL ignores.
    cleaned = r"regexp_replace({0}, '^\s*(\d\d?\D)', 'not ISO: \1')"
    is_plain = "instr({0}, '-') = 5 AND ascii({0}) >= 48"
    if to == types.TIMESTAMP:
        cleaned = rf"regexp_replace({cleaned}, '(:[\d.]+) ?[-+][\d:]+\s*$', '\1')"
        is_plain += " AND {0} NOT LIKE '%:%+%' AND {0} NOT LIKE '%:%-%'"
    general = _duckdb_cast(composed(cleaned, text.type, text), to)
    return with_fast_paths(general, text, {is_plain: f"CAST({{0}} AS {to.engine})"})


@lru_cache(maxsize=1024)
def skips_a_day(zone: str) -> bool:
    """Return whether the time zone has ever skipped a day by moving across the date line."""
    place = time_zone(zone)
    years = (1800, 1900, 1980, 2000, 2030)
    offsets = [
        dt.datetime(year, 1, 1, tzinfo=place).utcoffset() or dt.timedelta() for year in years
    ]
    return max(offsets) - min(offsets) > dt.timedelta(hours=20)


def _to_other(_: Context, value: Value, to: PgType) -> Value | None:
    if value.type in _DOCUMENTS and to in _DOCUMENTS:
        return Value(value.sql, to) if value.type.engine == "JSON" else _duckdb_cast(value, to)
    if (value.type, to) == (types.TIME, types.INTERVAL):
        return composed("to_microseconds(epoch_us({0}))", to, value)
    is_text = value.type.category == "S" and to in (types.BOOL, types.UUID, *_DOCUMENTS)
    return (
        _duckdb_cast(value, to) if is_text or (value.type, to) == (types.INT4, types.BOOL) else None
    )
