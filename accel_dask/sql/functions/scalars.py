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

from accel_dask.sql.functions.records import Group, Volatility, rows

_numbers = partial(rows, Group.NUMBERS)
_strings = partial(rows, Group.STRINGS)
_times = partial(rows, Group.TIMES)
_nested = partial(rows, Group.NESTED)
_others = partial(rows, Group.OTHERS)

# fmt: off
SCALAR_ROWS: Final = (
    *_numbers("""acos acosh asin asinh atan atan2 atanh cbrt cos cosh cot degrees even exp gamma
        lgamma ln log log10 log2 pi pow/power radians sin sinh sqrt tan tanh"""),
    *_numbers("""abs add bit_count ceil/ceiling divide factorial fdiv floor fmod
        gcd/greatest_common_divisor lcm/least_common_multiple mod multiply nextafter round
        round_even/roundbankers sign subtract trunc xor"""),
    *_numbers("greatest least"),
    *_numbers("isfinite isinf isnan signbit"),
    *_numbers("random", volatility=Volatility.VOLATILE),

    *_strings("""bin chr concat concat_ws decode format_bytes formatreadabledecimalsize
        formatreadablesize hex/to_hex icu_sort_key left left_grapheme lower/lcase ltrim md5
        nfc_normalize overlay regexp_escape regexp_replace replace reverse right right_grapheme
        rtrim sha1 sha256 split_part strip_accents substring/substr substring_grapheme
        to_base64/base64 translate trim upper/ucase url_decode url_encode"""),
    *_strings("""bit_length length/len/char_length/character_length length_grapheme octet_length
        strlen strpos/instr/position"""),
    *_strings("contains ends_with/suffix prefix regexp_full_match regexp_matches starts_with"),
    *_strings("""ascii encode from_base64 hash regexp_extract regexp_extract_all
        string_split/split/str_split/string_to_array
        string_split_regex/regexp_split_to_array/str_split_regex unhex unicode/ord"""),
    *_strings("format lpad printf rpad", is_sized=True),

    *_times("""century date_diff/datediff date_sub/datesub day/dayofmonth dayofweek/weekday
        dayofyear days_in_month decade epoch_ns epoch_us era hour isodow isoyear microsecond
        millennium millisecond minute month nanosecond quarter second timezone_hour timezone_minute
        week/weekofyear year yearweek"""),
    *_times("""normalized_interval to_centuries to_days to_decades to_hours to_microseconds
        to_millennia to_milliseconds to_minutes to_months to_quarters to_seconds to_weeks
        to_years"""),
    *_times("""date date_add date_part/datepart date_trunc/datetrunc dayname epoch epoch_ms extract
        julian last_day make_date make_time make_timestamp make_timestamp_ms make_timestamp_ns
        make_timestamptz monthname strftime strptime time_bucket timezone to_timestamp
        try_strptime"""),
    *_times("""age ago current_date/today current_localtime current_localtimestamp get_current_time
        now/current_timestamp/get_current_timestamp/transaction_timestamp""",
        volatility=Volatility.CLOCK),

    *_nested("""array_extract array_length array_to_string array_value cardinality flatten
        list_append/array_append list_concat/array_cat/array_concat/list_cat
        list_contains/array_contains/array_has/list_has list_distinct/array_distinct
        list_extract/list_element list_filter/array_filter list_has_all/array_has_all
        list_has_any/array_has_any list_intersect/array_intersect
        list_position/array_indexof/array_position/list_indexof list_prepend/array_prepend
        list_reverse/array_reverse list_reverse_sort/array_reverse_sort list_slice/array_slice
        list_sort/array_sort list_transform/array_transform list_unique/array_unique
        list_value/list_pack"""),
    *_nested("""list_any_value list_avg list_bool_and list_bool_or list_cosine_distance
        list_cosine_similarity list_count list_distance list_first
        list_inner_product/list_dot_product list_last list_max list_median list_min list_mode
        list_product list_stddev_pop list_stddev_samp list_string_agg list_sum list_var_pop
        list_var_samp"""),
    *_nested("""map map_concat map_contains map_entries map_extract/element_at map_extract_value
        map_from_entries map_keys map_values row struct_concat struct_contains/struct_has
        struct_extract struct_extract_at struct_insert struct_keys struct_pack struct_position
        struct_values"""),
    *_nested("""json json_array json_array_length json_contains json_exists
        json_extract/json_extract_path json_extract_string/json_extract_path_text json_keys
        json_object json_quote json_type json_valid json_value row_to_json to_json"""),
    *_nested("unnest", returns_rows=True),
    *_nested("generate_series range", is_sized=True),

    *_others("array cast coalesce/ifnull enum_code if nullif try try_cast typeof"),
    *_others("current_catalog current_database current_schema current_user session_user"),
    *_others("uuid/gen_random_uuid/uuidv4 uuidv7", volatility=Volatility.VOLATILE),
    *_others("version", volatility=Volatility.STABLE),
)
# fmt: on
