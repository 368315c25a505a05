"""The allowlist of functions, and the keywords that can precede a parenthesis.

The gate rejects every function that is not listed here. These functions are deliberately omitted:

- Functions that can allocate any amount of memory without DuckDB tracking it. A few of them are
  allowed with extra checks; see `SIZED`.
- Functions whose running time grows faster than the size of their input.
- Functions that read files, settings, the catalog or the running statement.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

# Results are cached, so a function in the next seven lists must depend only on its arguments and
# the tenant. Do not rely on DuckDB's `stability` property, which marks even `age` as consistent.
# Add any other function directly to its group in `GROUPS`.
_AGGREGATES = """
any_value approx_count_distinct approx_quantile approx_top_k arbitrary arg_max arg_max_null arg_min
arg_min_null argmax argmin array_agg avg bit_and bit_or bit_xor bool_and bool_or corr count count_if
count_star countif covar_pop covar_samp entropy favg first fsum geomean geometric_mean group_concat
grouping grouping_id histogram kahan_sum kurtosis kurtosis_pop last list listagg mad max max_by mean
median min min_by mode percentile_cont percentile_disc product quantile quantile_cont quantile_disc
regr_avgx regr_avgy regr_count regr_intercept regr_r2 regr_slope regr_sxx regr_sxy regr_syy sem
skewness stddev stddev_pop stddev_samp string_agg sum sum_no_overflow sumkahan var_pop var_samp
variance wavg weighted_avg
"""

_WINDOW = """
cume_dist dense_rank first_value lag last_value lead nth_value ntile percent_rank rank
rank_dense row_number
"""

_NUMBERS = """
abs acos acosh add asin asinh atan atan2 atanh bit_count cbrt ceil ceiling cos cosh cot degrees
divide even exp factorial fdiv floor fmod gamma gcd greatest greatest_common_divisor isfinite isinf
isnan lcm least least_common_multiple lgamma ln log log10 log2 mod multiply nextafter pi pow power
radians round round_even roundbankers sign signbit sin sinh sqrt subtract tan tanh trunc xor
"""

_TEXT = """
ascii base64 bin bit_length char_length character_length chr concat concat_ws contains decode
encode ends_with format_bytes formatreadabledecimalsize formatreadablesize from_base64 hash hex
icu_sort_key instr lcase left left_grapheme len length length_grapheme lower ltrim md5 nfc_normalize
octet_length ord overlay position prefix regexp_escape regexp_extract regexp_extract_all
regexp_full_match regexp_matches regexp_replace regexp_split_to_array replace reverse right
right_grapheme rtrim sha1 sha256 split split_part starts_with str_split str_split_regex
string_split string_split_regex string_to_array strip_accents strlen strpos substr substring
substring_grapheme suffix to_base64 to_hex translate trim ucase unhex unicode upper url_decode
url_encode
"""

_TIME = """
century date date_add date_diff date_part date_sub date_trunc datediff datepart datesub datetrunc
day dayname dayofmonth dayofweek dayofyear days_in_month decade epoch epoch_ms epoch_ns epoch_us era
extract hour isodow isoyear julian last_day make_date make_time make_timestamp make_timestamp_ms
make_timestamp_ns make_timestamptz microsecond millennium millisecond minute month monthname
nanosecond normalized_interval quarter second strftime strptime time_bucket timezone timezone_hour
timezone_minute to_centuries to_days to_decades to_hours to_microseconds to_millennia
to_milliseconds to_minutes to_months to_quarters to_seconds to_timestamp to_weeks to_years
try_strptime week weekday weekofyear year yearweek
"""

_NESTED = """
array_append array_cat array_concat array_contains array_distinct array_extract array_filter
array_has array_has_all array_has_any array_indexof array_intersect array_length array_position
array_prepend array_reverse array_reverse_sort array_slice array_sort array_to_string
array_transform array_unique array_value cardinality element_at flatten json json_array
json_array_length json_contains json_exists json_extract json_extract_path json_extract_path_text
json_extract_string json_keys json_object json_quote json_type json_valid json_value list_any_value
list_append list_avg list_bool_and list_bool_or list_cat list_concat list_contains
list_cosine_distance list_cosine_similarity list_count list_distance list_distinct list_dot_product
list_element list_extract list_filter list_first list_has list_has_all list_has_any list_indexof
list_inner_product list_intersect list_last list_max list_median list_min list_mode list_pack
list_position list_prepend list_product list_reverse list_reverse_sort list_slice list_sort
list_stddev_pop list_stddev_samp list_string_agg list_sum list_transform list_unique list_value
list_var_pop list_var_samp map map_concat map_contains map_entries map_extract map_extract_value
map_from_entries map_keys map_values row row_to_json struct_concat struct_contains struct_extract
struct_extract_at struct_has struct_insert struct_keys struct_pack struct_position struct_values
to_json unnest
"""

_OTHER = """
array cast coalesce current_catalog current_database current_schema current_user enum_code if ifnull
nullif session_user try try_cast typeof
"""

_CLOCK = """
age ago current_date current_localtime current_localtimestamp current_timestamp get_current_time
get_current_timestamp now today transaction_timestamp
"""
_UUIDS = "gen_random_uuid uuid uuidv4 uuidv7"


def _names(*lists: str) -> tuple[str, ...]:
    return tuple(sorted(" ".join(lists).split()))


GROUPS: Final[Mapping[str, tuple[str, ...]]] = MappingProxyType(
    {
        "Aggregates": _names(_AGGREGATES, "reservoir_quantile"),
        "Windows": _names(_WINDOW),
        "Numbers": _names(_NUMBERS, "random"),
        "Strings": _names(_TEXT),
        "Dates and times": _names(_TIME, _CLOCK),
        "Lists, structs, maps and JSON": _names(_NESTED),
        "Others": _names(_OTHER, _UUIDS, "version"),
    }
)
"""All functions, grouped as in the SQL reference."""
FUNCTIONS: Final = frozenset(name for group in GROUPS.values() for name in group)
"""The lowercase names of all allowed functions."""
SERIES: Final = frozenset(["generate_series", "range"])
SIZED: Final = SERIES | {"format", "lpad", "printf", "rpad"}
"""The functions whose arguments determine the size of their result, such as `lpad` and `range`.

They are listed separately from `FUNCTIONS`, because `sized_calls` must check each call.
"""
AGGREGATES: Final = frozenset(GROUPS["Aggregates"])
"""The names of the aggregate functions."""
REPEATABLE: Final = SIZED.union(
    _names(_AGGREGATES, _WINDOW, _NUMBERS, _TEXT, _TIME, _NESTED, _OTHER)
)
"""The functions that always return the same result for the same arguments."""
CLOCK_WORDS: Final = frozenset(
    ["current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"]
)
"""The date and time functions that are written without parentheses, such as `current_date`.

If a column has the same name as the keyword, the column takes precedence.
"""
CLOCK_FUNCTIONS: Final = frozenset(_names(_CLOCK))
"""The functions that can read the clock."""
RANDOM_FUNCTIONS: Final = _names(_UUIDS, "random")
UNREPEATABLE: Final = CLOCK_WORDS.union(CLOCK_FUNCTIONS, RANDOM_FUNCTIONS)
"""Volatile functions, whose results can differ between executors or between calls."""

TYPES_WITH_ARGUMENTS: Final = frozenset(
    [
        "bpchar",
        "char",
        "character",
        "datetime",
        "dec",
        "decimal",
        "enum",
        "float",
        "interval",
        "list",
        "numeric",
        "nvarchar",
        "precision",
        "string",
        "struct",
        "text",
        "time",
        "timestamp",
        "varchar",
        "varying",
    ]
)
"""Types that can have arguments, as in `DECIMAL(12, 2)`."""

KEYWORDS_BEFORE_PARENTHESIS: Final = frozenset(
    [
        "all",
        "and",
        "any",
        "as",
        "between",
        "by",
        "case",
        "columns",
        "cube",
        "distinct",
        "else",
        "escape",
        "except",
        "exclude",
        "exists",
        "for",
        "from",
        "group",
        "having",
        "ilike",
        "in",
        "intersect",
        "is",
        "join",
        "lateral",
        "like",
        "limit",
        "materialized",
        "not",
        "offset",
        "on",
        "or",
        "over",
        "pivot",
        "qualify",
        "rename",
        "replace",
        "rollup",
        "select",
        "sets",
        "some",
        "summarize",
        "tablesample",
        "then",
        "to",
        "union",
        "unpivot",
        "using",
        "values",
        "when",
        "where",
    ]
)

"""The keywords that can precede a parenthesis.

Do not add a keyword that is also the name of a forbidden function. DuckDB could read it as a call
of that function.
"""

KEYWORDS_BEFORE_TEXT: Final = KEYWORDS_BEFORE_PARENTHESIS | frozenset(
    [
        "glob",
        "both",
        "date",
        "datetime",
        "interval",
        "leading",
        "map",
        "placing",
        "separator",
        "time",
        "timestamp",
        "timestamp_ms",
        "timestamp_ns",
        "timestamp_s",
        "timestamptz",
        "trailing",
        "zone",
    ]
)
"""The keywords that can directly precede a string, as in `x LIKE 'a%'` and `DATE '2013-01-01'`.

The gate rejects any other word before a string. DuckDB could read such a word as an unsupported
type, or as a string prefix like the E in `E'...'`.
"""

_SYSTEM_VIEWS = """
character_sets check_constraints constraint_column_usage constraint_table_usage
key_column_usage referential_constraints table_constraints sqlite_master sqlite_schema
sqlite_temp_master sqlite_temp_schema information_schema pg_catalog
"""

SYSTEM_NAMES: Final = frozenset(_SYSTEM_VIEWS.split())
SYSTEM_PREFIXES: Final = ("duckdb_", "pragma_", "pg_")
"""The name prefixes of DuckDB's system views.

Any name with such a prefix is rejected, even for a dataset or column. This keeps the views
unreachable even if DuckDB parses a statement differently from the gate.
"""
