"""The rows of the function table for scalar functions.

These functions are deliberately omitted:

- Functions that can allocate any amount of memory without DuckDB tracking it. A few of them are
  allowed with extra checks; see `Function.is_sized`.
- Functions whose running time grows faster than the size of their input.
- Functions that read files, settings, the catalog or the running statement.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from accel_dask.sql.functions import results
from accel_dask.sql.functions.records import Group, Portable, Volatility, rows
from accel_dask.sql.types import (
    BIGINT,
    BLOB,
    BOOLEAN,
    DATE,
    DOUBLE,
    FLOAT,
    INTEGER,
    INTERVAL,
    JSON,
    NULL,
    NUMBER,
    SOME_DECIMAL,
    TIME,
    TIMESTAMP,
    TIMESTAMP_NS,
    TIMESTAMPTZ,
    TIMETZ,
    UUID,
    VARCHAR,
    Type,
    common_type,
    list_of,
)

_numbers = partial(rows, Group.NUMBERS)
_strings = partial(rows, Group.STRINGS)
_times = partial(rows, Group.TIMES)
_clock = partial(_times, volatility=Volatility.CLOCK)
_nested = partial(rows, Group.NESTED)
_others = partial(rows, Group.OTHERS)
_OF_DOUBLE: Final = ((DOUBLE,),)
_OF_DOUBLES: Final = ((DOUBLE, DOUBLE),)
_OF_FRACTION: Final = (*_OF_DOUBLE, (FLOAT,), (SOME_DECIMAL,))
_ROUNDED: Final = (
    *_OF_FRACTION,
    *((kind, INTEGER) for kind in (DOUBLE, FLOAT, SOME_DECIMAL, INTEGER, BIGINT)),
)
_OF_STRING: Final = ((VARCHAR,),)
_OF_STRINGS: Final = ((VARCHAR, VARCHAR),)
_OF_LIST: Final = tuple((list_of(kind),) for kind in (VARCHAR, INTEGER, BIGINT))
_OF_ELEMENT: Final = (*((kind, kind.element) for (kind,) in _OF_LIST), (list_of(BIGINT), INTEGER))
_LABELS: Final = Type.of("MAP(VARCHAR, VARCHAR)")
_TIMES: Final = (DATE, TIMESTAMP, TIMESTAMPTZ)
_OF_TIME: Final = tuple((kind,) for kind in (*_TIMES, TIMESTAMP_NS))
_OF_INTERVAL: Final = ((INTERVAL,),)
"""A rollup stores the parts of intervals only. Its time buckets provide the parts of times."""
_ALL_TIMES: Final = (*_TIMES, *(Type.of(f"TIMESTAMP_{unit}") for unit in ("S", "MS", "NS")))


def _with_integer(*kinds: Type) -> tuple[tuple[Type, ...], ...]:
    """Return the signatures that consist of `kinds` and an integer."""
    return (*kinds, INTEGER), (*kinds, BIGINT)


def _part(field: str, *, spark: str = "", **others: str) -> Portable:
    """Return the spellings of `extract(field FROM x)`. Most engines have a function `field`."""
    spellings = {
        "postgres": f"CAST(FLOOR(EXTRACT({field} FROM {{0}})) AS BIGINT)",
        "spark": f"CAST({spark or field.lower() + '({0})'} AS BIGINT)",
        "mariadb": field + "({0})",
        "trino": field.lower() + "({0})",
    }
    accepts = (TIMESTAMP,) if field in {"HOUR", "MINUTE", "SECOND"} else (DATE, TIMESTAMP)
    return Portable(accepts, spellings | others, bits=14)


# fmt: off
SCALAR_ROWS: Final = (
    *_numbers("acosh asinh atanh cosh cot even gamma lgamma pi sinh tanh", DOUBLE),
    *_numbers("acos asin atan cbrt cos degrees exp ln log10 log2 radians sin sqrt tan", DOUBLE,
        in_measures=_OF_DOUBLE),
    *_numbers("log", DOUBLE, in_measures=(*_OF_DOUBLE, *_OF_DOUBLES)),
    *_numbers("atan2 pow/power", DOUBLE, in_measures=_OF_DOUBLES),
    *_numbers("abs", results.magnitude),
    *_numbers("ceil/ceiling floor", results.whole, in_measures=_OF_FRACTION),
    *_numbers("round", results.rounded, in_measures=_ROUNDED),
    *_numbers("round_even/roundbankers", lambda kinds: DOUBLE if kinds[0] == DOUBLE else NUMBER,
        in_measures=((DOUBLE, INTEGER),)),
    *_numbers("trunc", results.cut, leakproof=(BIGINT, DOUBLE), in_measures=_ROUNDED),
    *_numbers("add", results.operator("+")),
    *_numbers("subtract", results.operator("-")),
    *_numbers("multiply", results.operator("*")),
    *_numbers("divide", results.operator("//")),
    *_numbers("mod", results.operator("%")),
    *_numbers("sign", Type.of("TINYINT"), in_measures=_OF_DOUBLE),
    *_numbers("""bit_count factorial fdiv fmod gcd/greatest_common_divisor lcm/least_common_multiple
        nextafter""", NUMBER),
    *_numbers("xor"),
    *_numbers("greatest least", common_type),
    *_numbers("isfinite isinf", BOOLEAN, leakproof=(FLOAT, DOUBLE, *_TIMES),
        in_measures=(*_OF_DOUBLE, *_OF_TIME)),
    *_numbers("signbit", BOOLEAN),
    *_numbers("isnan", BOOLEAN, in_measures=((FLOAT,), (DOUBLE,))),
    *_numbers("random", DOUBLE, volatility=Volatility.VOLATILE),

    *_strings("""bin chr concat_ws decode format_bytes formatreadabledecimalsize
        formatreadablesize hex/to_hex left_grapheme nfc_normalize overlay regexp_escape
        right_grapheme sha1 sha256 substring_grapheme to_base64/base64 url_encode""", VARCHAR),
    *_strings("md5 reverse url_decode", VARCHAR, in_measures=_OF_STRING),
    *_strings("ltrim rtrim", VARCHAR, in_measures=(*_OF_STRING, *_OF_STRINGS)),
    *_strings("left right", VARCHAR, in_measures=_with_integer(VARCHAR)),
    *_strings("regexp_replace", VARCHAR, in_measures=((VARCHAR,) * 3, (VARCHAR,) * 4)),
    *_strings("replace translate", VARCHAR, in_measures=((VARCHAR,) * 3,)),
    *_strings("split_part", VARCHAR, in_measures=_with_integer(VARCHAR, VARCHAR)),
    *_strings("substring/substr", VARCHAR, in_measures=(*_with_integer(VARCHAR),
        *_with_integer(VARCHAR, INTEGER), *_with_integer(VARCHAR, BIGINT))),
    *_strings("lower/lcase upper/ucase", VARCHAR, leakproof=(VARCHAR,), in_measures=_OF_STRING),
    *_strings("strip_accents", VARCHAR, leakproof=(VARCHAR,), in_measures=_OF_STRING),
    *_strings("trim", VARCHAR, leakproof=(VARCHAR,), in_measures=(*_OF_STRING, *_OF_STRINGS)),
    *_strings("icu_sort_key", VARCHAR, in_measures=_OF_STRINGS),
    *_strings("concat", results.concatenated),
    *_strings("length/len/char_length/character_length", BIGINT, leakproof=(VARCHAR,),
        in_measures=(*_OF_STRING, *_OF_LIST),
        fallback=Portable((VARCHAR,), {"standard": "CHAR_LENGTH({0})", "trino": "length({0})"},
            bits=40)),
    *_strings("bit_length length_grapheme", BIGINT),
    *_strings("strpos/instr/position", BIGINT, in_measures=_OF_STRINGS),
    *_strings("octet_length", BIGINT, leakproof=(BLOB,)),
    *_strings("strlen", BIGINT, leakproof=(VARCHAR,), in_measures=_OF_STRING,
        fallback=Portable((VARCHAR,), {"postgres": "OCTET_LENGTH({0})",
            "mariadb": "LENGTH({0})", "trino": "length(to_utf8({0}))"}, bits=40)),
    *_strings("contains ends_with/suffix prefix regexp_full_match starts_with", BOOLEAN,
        in_measures=_OF_STRINGS),
    *_strings("regexp_matches", BOOLEAN, in_measures=(*_OF_STRINGS, (VARCHAR,) * 3)),
    *_strings("ascii unicode/ord", INTEGER),
    *_strings("encode from_base64 unhex", BLOB),
    *_strings("hash", Type.of("UBIGINT")),
    *_strings("regexp_extract", results.concatenated,
        in_measures=(*_OF_STRINGS, (VARCHAR, VARCHAR, INTEGER))),
    *_strings("regexp_extract_all"),
    *_strings("string_split/split/str_split/string_to_array", list_of(VARCHAR),
        in_measures=_OF_STRINGS),
    *_strings("string_split_regex/regexp_split_to_array/str_split_regex", list_of(VARCHAR)),
    *_strings("format lpad rpad", VARCHAR, is_sized=True),
    *_strings("printf", VARCHAR, is_sized=True, in_measures=((VARCHAR, DOUBLE),)),

    *_times("date_diff/datediff date_sub/datesub", BIGINT,
        in_measures=tuple((VARCHAR, t, t) for (t,) in _OF_TIME)),
    *_times("year", BIGINT, leakproof=_ALL_TIMES, in_measures=_OF_INTERVAL,
        fallback=_part("YEAR")),
    *_times("quarter", BIGINT, leakproof=_ALL_TIMES, fallback=_part("QUARTER")),
    *_times("month", BIGINT, leakproof=_ALL_TIMES, in_measures=_OF_INTERVAL,
        fallback=_part("MONTH")),
    *_times("week/weekofyear", BIGINT, fallback=_part("WEEK", spark="weekofyear({0})",
        mariadb="WEEK({0}, 3)", starrocks="weekofyear({0})")),
    *_times("day/dayofmonth", BIGINT, leakproof=_ALL_TIMES, in_measures=_OF_INTERVAL,
        fallback=_part("DAY", mariadb="DAYOFMONTH({0})")),
    *_times("dayofweek/weekday", BIGINT, leakproof=_TIMES,
        fallback=_part("DOW", spark="(dayofweek({0}) - 1)", mariadb="(DAYOFWEEK({0}) - 1)",
            trino="(dow({0}) % 7)")),
    *_times("isodow", BIGINT, leakproof=_TIMES,
        fallback=_part("ISODOW", spark="((dayofweek({0}) + 5) % 7 + 1)",
        mariadb="(WEEKDAY({0}) + 1)", starrocks="((dayofweek({0}) + 5) % 7 + 1)",
        trino="dow({0})")),
    *_times("dayofyear", BIGINT, leakproof=_TIMES,
        fallback=_part("DOY", spark="dayofyear({0})", mariadb="DAYOFYEAR({0})")),
    *_times("hour", BIGINT, leakproof=_TIMES, in_measures=_OF_INTERVAL,
        fallback=_part("HOUR")),
    *_times("minute", BIGINT, leakproof=_TIMES, in_measures=_OF_INTERVAL,
        fallback=_part("MINUTE")),
    *_times("second", BIGINT, fallback=_part("SECOND")),
    *_times("""century days_in_month decade epoch_ns era isoyear
        microsecond millennium millisecond nanosecond timezone_hour timezone_minute yearweek""",
        BIGINT),
    *_times("""normalized_interval to_centuries to_days to_decades to_hours to_microseconds
        to_millennia to_milliseconds to_minutes to_months to_quarters to_seconds to_weeks
        to_years""", INTERVAL),
    *_times("date", DATE, leakproof=_TIMES),
    *_times("last_day make_date", DATE),
    *_times("date_add", results.operator("+")),
    *_times("date_part/datepart extract", results.date_part),
    *_times("date_trunc/datetrunc", results.truncated,
        in_measures=tuple((VARCHAR, kind) for kind in (INTERVAL, TIMESTAMP, TIMESTAMPTZ))),
    *_times("dayname monthname strftime", VARCHAR),
    *_times("epoch_us", BIGINT, leakproof=(TIMESTAMP, TIMESTAMPTZ),
        in_measures=(*_OF_TIME, *_OF_INTERVAL)),
    *_times("epoch", DOUBLE, leakproof=_TIMES, in_measures=(*_OF_TIME, *_OF_INTERVAL)),
    *_times("julian", DOUBLE),
    *_times("epoch_ms", results.epoch_ms, unix_unit=1000,
        in_measures=tuple((kind,) for kind in _TIMES)),
    *_times("make_time", TIME),
    *_times("make_timestamp", TIMESTAMP, unix_unit=1),
    *_times("make_timestamp_ms", TIMESTAMP, unix_unit=1000),
    *_times("make_timestamptz", TIMESTAMPTZ, unix_unit=1),
    *_times("to_timestamp", TIMESTAMPTZ, unix_unit=1_000_000),
    *_times("make_timestamp_ns strptime try_strptime"),
    *_times("time_bucket", results.bucket),
    *_times("timezone", results.other_zone),
    *_clock("age", INTERVAL),
    *_clock("current_date/today", DATE),
    *_clock("current_localtime", TIME),
    *_clock("current_localtimestamp", TIMESTAMP),
    *_clock("get_current_time", TIMETZ),
    *_clock("ago now/current_timestamp/get_current_timestamp/transaction_timestamp", TIMESTAMPTZ),

    *_nested("array_extract list_extract/list_element map_extract_value struct_extract",
        results.subscript),
    *_nested("list_any_value list_first list_last list_max list_min list_mode", results.element),
    *_nested("""list_distinct/array_distinct list_filter/array_filter list_reverse/array_reverse
        list_reverse_sort/array_reverse_sort list_slice/array_slice list_sort/array_sort""",
        results.same_list),
    *_nested("""json_contains list_bool_and list_bool_or list_has_all/array_has_all
        list_has_any/array_has_any struct_contains/struct_has""", BOOLEAN),
    *_nested("json_valid", BOOLEAN, in_measures=(*_OF_STRING, (JSON,))),
    *_nested("list_contains/array_contains/array_has/list_has", BOOLEAN, in_measures=_OF_ELEMENT),
    *_nested("map_contains", BOOLEAN, in_measures=((_LABELS, VARCHAR),)),
    *_nested("array_length", BIGINT, in_measures=_OF_LIST),
    *_nested("list_count", BIGINT),
    *_nested("list_position/array_indexof/array_position/list_indexof", INTEGER,
        in_measures=(*_OF_ELEMENT, *((*kinds, NULL) for kinds in _OF_LIST))),
    *_nested("struct_position", INTEGER),
    *_nested("cardinality list_unique/array_unique", Type.of("UBIGINT")),
    *_nested("""list_cosine_distance list_cosine_similarity list_distance
        list_inner_product/list_dot_product list_product list_stddev_pop list_stddev_samp list_sum
        list_var_pop list_var_samp""", results.of_numbers),
    *_nested("array_to_string list_string_agg", VARCHAR),
    *_nested("""array_value flatten list_append/array_append list_avg
        list_concat/array_cat/array_concat/list_cat list_intersect/array_intersect list_median
        list_prepend/array_prepend list_transform/array_transform list_value/list_pack"""),
    *_nested("""map map_concat map_entries map_extract/element_at map_from_entries map_keys
        map_values row struct_concat struct_extract_at struct_insert struct_keys struct_pack
        struct_values"""),
    *_nested("json json_array json_object json_quote row_to_json to_json", JSON),
    *_nested("""json_array_length json_exists json_extract/json_extract_path
        json_extract_string/json_extract_path_text json_keys json_type json_value"""),
    *_nested("unnest", results.unnested, returns_rows=True),
    *_nested("generate_series range", is_sized=True),

    *_others("array cast if try try_cast"),
    *_others("enum_code", NUMBER),
    *_others("coalesce/ifnull", common_type),
    *_others("nullif", results.first),
    *_others("current_catalog current_database current_schema current_user session_user typeof",
        VARCHAR),
    *_others("uuid/gen_random_uuid/uuidv4 uuidv7", UUID, volatility=Volatility.VOLATILE),
    *_others("version", VARCHAR, volatility=Volatility.STABLE),
)
# fmt: on
