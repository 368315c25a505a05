"""Column types, spellings of their values, and the constructs that give a literal its type."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Subject:
    """A column, and the literals to compare it with. The lists are separated by `|`."""

    type: str
    rows: str
    """The column's values in ascending order, so that the shards have narrow ranges."""
    common: str
    """Spellings that the gateway must accept if PostgreSQL does."""
    exotic: str
    """Spellings that are invalid, or that the gateway may reject."""
    others: str
    """Columns and constants of related types."""
    stored_as: str = ""
    """The DuckDB type, if it is not `type`."""


_MOMENTS = (
    "2025-03-31|2025-04-01| 2025-03-31 |2025-3-31|20250331|2025/03/31|March 31, 2025|31-Mar-2025"
    "|2025-03-31 12:00|2025-03-31T12:00:00|2025-03-31 23:59:59.999999|2025-03-31 23:59:59.9999999"
    "|2025-03-31 23:59:59.999999999|2025-03-31 23:59:59.9999994|2025-03-31 23:59:59.9999995"
    "|2025-03-31 23:59:59.999999999999|2025-03-31 12:00:00.0000005|2025-03-31 12:00:00.0000015"
    "|2025-03-31 12:00:00.0001255|2025-03-31 12:00:00.0001265|2025-03-31 12:00:00.5"
    "|2025-03-31 24:00:00|2025-03-31 24:00|2025-03-31 23:59:60|2025-03-31T23:59:59.9999999Z"
    "|2025-03-31 23:00:00-05|2025-04-01 01:00:00+02:00|2025-03-31 17:30:00+0530|2025-03-31+02"
    "|2025-03-31 12:00:00 UTC|2025-03-31 24:00:00-15:59|2025-03-30 02:30:00|2025-10-26 02:30:00"
    "|1999-12-31 23:59:59.9999999|0001-01-01|9999-12-31|9999-12-31 23:59:59.999999|infinity"
    "|-infinity| Infinity |epoch|EPOCH"
)
_ODD_MOMENTS = (
    "| |x|2025|2025-03|2025-02-30|2025-13-01|0000-01-01|10000-01-01|2025-03-31 BC|03/31/2025"
    "|25-03-31|2025-090|J2460766|2025-03-31 12|2025-03-31 25:00|2025-03-31 24:00:01|+infinity"
    "|2025-03-31 24:00:00.0000001|2025-03-31 23:59:60.5|2025-03-31 11:59:60.5|2025-03-31 12:60"
    "|2025-03-31 11:59:61|2025-03-31 12:00:00+16|2025-03-31 12:00:00+05:60|2025-03-31-05"
    "|2025-03-31 -05|2025-03-31 12:00:00+05:30:60|2025-03-31 12:00:00+0530:10|2025-03-31T"
    "|2025-03-31 17:30:00+530|2025-03-31 17:30+5:3|2025-03-31 12:00+053000|2025-03-31TT12:00"
    "|2025-03-31 T 12:00|2025-03-31t12:00z|2025-03-31 12:00:00 Europe/Berlin|2025-03-31Z"
    "|2025-03-31 12:00:00 CET|2025-03-31 12:00:00 UTC+2|2025-03-31 12:00:00 GMT-02:00"
    "|2025-03-31 12:00 AM|2025-03-31 11:00 PM|2025-03-31 12:00:00,5|2025-03-31 12:00:00."
    "|2025-03-31 12:30.5|20250331T120000|20250331 12:00|2025-03-31\t12:00|\u00a02025-03-31"
    "|\uff12025-03-31|2025-03-31 1\u0662:00|9999-12-31 23:59:59.9999999|9999-12-31 24:00:00"
    "|0001-01-01 00:00:00+01|Mar 31 2025 24:00|Marc 31 2025|31 March 2025 -05|2025/03/31 -05"
    f"|2025-03-31 12:00:00.{'0' * 200}"
)
_TIMESTAMPS = (
    "1970-01-01|1999-12-31 23:59:59.999999|2025-03-30 01:30:00|2025-03-31|2025-03-31 12:00:00"
    "|2025-03-31 12:00:00.000001|2025-03-31 12:00:00.000126|2025-03-31 23:59:59.999999|2025-04-01"
    "|2025-04-01 04:00:00|2025-10-26 01:30:00"
)
_OTHER_MOMENTS = (
    "d|ts|tz|DATE '2025-03-31'|TIMESTAMP '2025-03-31 12:00:00'|TIMESTAMPTZ '2025-04-01 00:00:00+02'"
)
_INTEGERS = (
    "0|-0|1|+1|-1| 2 |002|127|128|300|32767|32768|-32768|16777217|2147483647|2147483648"
    "|-2147483648|9007199254740993|9223372036854775807|-9223372036854775808|9223372036854775808"
)
_FRACTIONS = (
    "0|-0.0|1|+1.5| 1.5 |1.50|.1|0.1|2.|1e0|15E-1|1e+2|0.1004|0.0995|0.10000000149011612"
    "|0.30000000000000004|0.100000000000000000001|1.4999999999999999999999|16777217"
    "|9007199254740993|1234567890123456789.0123456789|1e20|NaN|Infinity|-inf"
)
_ODD_NUMBERS = (
    "| |x|.|-|1e|1 2|- 1|--1|1,5|1_0|0x10|1f|$1|\u0661|\u00a01|1\x1f|1e39|1e-46|1e-40|1e308|1e309"
    "|1e-320|1e-400|1e1000|3.4028235e38|3.4028236e38|+NaN|-nan|infin|+Infinity"
    f"|1.00000005960464477539062500001|0.{'9' * 37}|1.{'0' * 36}1|1.{'0' * 45}1"
    f"|{'9' * 38}|{'0' * 40}1"
)
_ODD_INTEGERS = f"1.0|1.5|1e2|NaN|{_ODD_NUMBERS}"
_OTHER_NUMBERS = (
    "s|i|b|n|r|f|1|1.5|0.1|16777217|9007199254740993|0.1::real|0.1::float8|0.1::numeric(38, 1)"
    "|n::numeric(38, 1)"
)

SUBJECTS = {
    "d": Subject(
        "date",
        "0001-01-01|1970-01-01|1999-12-31|2000-01-01|2025-03-30|2025-03-31|2025-04-01|2025-04-02"
        "|2025-10-26|9999-12-31",
        _MOMENTS,
        _ODD_MOMENTS,
        _OTHER_MOMENTS,
    ),
    "ts": Subject("timestamp", _TIMESTAMPS, _MOMENTS, _ODD_MOMENTS, _OTHER_MOMENTS),
    "tz": Subject("timestamptz", _TIMESTAMPS, _MOMENTS, _ODD_MOMENTS, _OTHER_MOMENTS),
    "seconds": Subject(
        "timestamp",
        "1970-01-01|2025-03-31|2025-03-31 12:00:00|2025-03-31 12:00:01|2025-03-31 23:59:59"
        "|2025-04-01",
        "2025-03-31 12:00:00.4|2025-03-31 12:00:00.5|2025-03-31 23:59:59.999|2025-03-31|infinity",
        "x",
        _OTHER_MOMENTS,
        "TIMESTAMP_S",
    ),
    "c": Subject(
        "time",
        "00:00:00|00:00:00.000001|01:02:00|12:00:00|12:00:00.000126|12:30:00|23:59:59.999999",
        "00:00|1:02| 12:00:00 |12:00:00.0001255|12:00:00.0001265|00:00:00.0000005|23:59:59.999999"
        "|23:59:59.9999994|12:00:00+05|12:00:00Z|11:59:60|23:59:59.9999999|24:00:00|23:59:60",
        "| |x|12|+05|Z|UTC|T|T12:00|1200|120000|12:00 PM|12:30 AM|allballs|12:30.5|24:00:01|25:00"
        "|12:60|23:59:60.5|-01:00|12:00+16|2025-03-31 12:00|2025-03-31|infinity|epoch|1:2",
        "c|TIME '12:00'",
    ),
    "v": Subject(
        "interval",
        "-1 month|-1 day|0 seconds|1 microsecond|90 minutes|23 hours|1 day -1 hour|1 day|24 hours"
        "|30 days|1 month|1 year",
        "0|1 day| 1 DAY |24:00:00|1:30|-1 day|+1 day|1.5 hours|90 min|5400|P1D|PT1H30M|P1M|1 mon"
        "|30 days|720 hours|360 days|365 days|1 day ago|@ 1 day|1 day -01:00:00|-1 day +47 hours"
        "|1 month -29 days|0.5 month|0.99 years|1.5 weeks|0.0000005 s|0.0000015 s|1d|1h30m"
        "|00:00:00.0000015|-24:00",
        "| |x|day|1 day 1 day|1 hour 1:30|1:30 1:30|1 2|1 1:30|1-0|1:60|1:30:61|1:30:60|1:30.5|p1d"
        "|P|PT|P1DT|P1.5D|P-1D|-P1D|P1D ago|P1..5D|1e2 s|1. day|- 1 day|1 day,|1 day ago ago|ago"
        "|1 day @|1 century|1 quarter|infinity|2147483648 days|178956971 years|1 s 1 ms|1.5 s 1 ms"
        "|1 week 1 day|1 day 5|5 1 day|1 s 5|1 hour 5|\u0661 day|0.0000025 s|1.5 us|2.5 us|0.7 us"
        "|0.1 day|0.3 month|0.125 years|0.375 years|1day1hour|1 day-1 hour|1:30 1 day|1.5 day 1:00"
        "|1:00 1.5 day|9223372036854775808 us|1\tday|1 day\n|1 m\u017f",
        "v|INTERVAL '24 hours'",
    ),
    "tiny": Subject("int2", "-128|-1|0|1|2|127", _INTEGERS, "1.5", _OTHER_NUMBERS, "TINYINT"),
    "s": Subject("int2", "-32768|-1|0|1|2|300|32767", _INTEGERS, _ODD_INTEGERS, _OTHER_NUMBERS),
    "i": Subject(
        "int4",
        "-2147483648|-1|0|1|2|16777216|16777217|2147483647",
        _INTEGERS,
        _ODD_INTEGERS,
        _OTHER_NUMBERS,
    ),
    "b": Subject(
        "int8",
        "-9223372036854775808|-1|0|1|2|16777217|9007199254740992|9007199254740993"
        "|9223372036854775807",
        _INTEGERS,
        _ODD_INTEGERS,
        _OTHER_NUMBERS,
    ),
    "n": Subject(
        "numeric(12, 3)",
        "-1.5|0|0.099|0.1|0.3|1|1.5|2|100|16777217",
        _FRACTIONS,
        _ODD_NUMBERS,
        _OTHER_NUMBERS,
    ),
    "wide": Subject(
        "numeric(38, 10)",
        "-1.5|0|0.1|1|1.5|9007199254740992|9007199254740993|1234567890123456789.0123456788"
        "|1234567890123456789.0123456789",
        _FRACTIONS.replace("|1.4999999999999999999999", "").replace("|0.100000000000000000001", ""),
        f"1.4999999999999999999999|0.100000000000000000001|{_ODD_NUMBERS}",
        _OTHER_NUMBERS,
    ),
    "r": Subject(
        "float4",
        "-Infinity|0|0.1|0.3|1|1.0000001|1.5|16777216|1e20|Infinity|NaN",
        _FRACTIONS,
        _ODD_NUMBERS,
        _OTHER_NUMBERS,
    ),
    "f": Subject(
        "float8",
        "-Infinity|0|0.1|0.10000000149011612|0.3|0.30000000000000004|1.5|16777217|9007199254740992"
        "|1e20|Infinity|NaN",
        _FRACTIONS,
        _ODD_NUMBERS,
        _OTHER_NUMBERS,
    ),
    "y": Subject(
        "bool",
        "false|false|false|true",
        "t|TRUE| yes |on|1|f|False|n|off|0|tr|fal|ye|of",
        "| |x|o|2|01|-1|1.0|truee|null|\u00a0t",
        "y|true",
    ),
    "t": Subject(
        "text",
        "| a|01|1|1.0|2025-03-31|A|a|a |it's|\u00e9",
        "|a|a | a|A|1|01|1.0|2025-03-31|it's|\u00e9|e\u0301|NULL|a\\|{a}|a,b|\"a\"",
        "x",
        "t|'a'::varchar|'a '::text",
    ),
    "u": Subject(
        "uuid",
        "00000000-0000-0000-0000-000000000001|7fffffff-ffff-ffff-ffff-ffffffffffff"
        "|80000000-0000-0000-0000-000000000000|a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
        "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"
        "|{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}|a0eebc999c0b4ef8bb6d6bb9bd380a11"
        "|a0ee-bc99-9c0b-4ef8-bb6d-6bb9-bd38-0a11|80000000-0000-0000-0000-000000000000",
        "|x|urn:uuid:a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11| a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
        "|{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|a-0eebc999c0b4ef8bb6d6bb9bd380a11"
        "|a0eebc999c0b4ef8bb6d6bb9bd380a11-|0x000000000000000000000000000001"
        "|+0000000000000000000000000000001|000000000000000000000000000000_1",
        "u",
    ),
    "x": Subject(
        "bytea",
        "|A|a|ab|b",
        "|a|ab|\\x|\\x61|\\x6162|\\x61 62|\\x4A|\u00e9",
        "\\141|\\\\|\\|\\x6|\\x6 1|\\X61|\\xzz|\\x61\x0b",
        "x",
    ),
    "e": Subject(
        "level", "low|low|low|medium|high", "low|medium|high", "low", "e",
        "ENUM('low', 'medium', 'high')",
    ),
}  # fmt: skip
"""The columns of the table `typed`, by name."""

_CONDITIONS = """
{x} = {a} ; {x} <> {a} ; {x} < {a} ; {x} <= {a} ; {x} > {a} ; {a} <= {x} ; NOT {x} >= {a}
{x} BETWEEN {a} AND {b} ; {x} NOT BETWEEN {b} AND {a} ; {a} BETWEEN {x} AND {x}
{x} IN ({a}) ; {x} IN ({a}, {b}) ; {x} NOT IN ({b}, {a}) ; {x} IN ({a}, NULL) ; {a} IN ({x}, {b})
{x} = ANY ({array}) ; {x} <> ALL ({array}) ; {x} <= ANY ({array}) ; {x} > ALL ({array})
{x} = ANY (ARRAY[{a}, {b}]) ; {x} = ANY (ARRAY[{a}, {b}]::{type}[]) ; {a} = ANY (ARRAY[{x}])
{x} IS DISTINCT FROM {a} ; {a} IS NOT DISTINCT FROM {x} ; {x} <= CAST({a} AS {type})
({x}, id) <= ({a}, 99) ; ({x}, 1) = ({a}, 1) ; ({x}, 1) IN (({a}, 1), ({b}, 1))
{a} IN (SELECT {x} FROM typed) ; {a} >= ALL (SELECT {x} FROM typed WHERE id = 5)
({a}, id) IN (SELECT {x}, id FROM typed) ; {x} IN (SELECT {a}) ; {x} IN (VALUES ({a}), ({b}))
coalesce({x}, {a}) <= {b} ; {x} = {a} OR {x} > {b} ; {x} >= {a} AND {x} <= {a}
{x} BETWEEN {a} AND {other} ; {x} BETWEEN {other} AND {a} ; {a} BETWEEN {x} AND {other}
{x} IN ({a}, {other}) ; {x} IN ({other}, {a}, {b}) ; {a} IN ({x}, {other}) ; {other} IN ({x}, {a})
{x} = ANY (ARRAY[{a}, {other}]) ; {x} < ANY (ARRAY[{other}, {a}]) ; {x} <= coalesce({a}, {other})
{x} <= {a} AND {other} <= {a} ; {other} <= CAST({a} AS {type}) ; {x} = {other} OR {x} = {a}
{x} IN (SELECT {other} FROM typed) ; ({x}, id) IN (SELECT {other}, id FROM typed)
{x} < ANY (SELECT CAST({a} AS {type})) ; {x} = ANY (ARRAY(SELECT {other} FROM typed))
"""
_VALUES = """
{x} <= {a} ; CASE {x} WHEN {a} THEN 1 WHEN {b} THEN 2 END ; CASE {a} WHEN {x} THEN 1 END
CASE {x} WHEN {other} THEN 1 WHEN {a} THEN 2 END ; CASE WHEN id < 5 THEN {x} ELSE {a} END
CASE WHEN id < 3 THEN {a} WHEN id < 6 THEN {x} ELSE {other} END ; coalesce({x}, {a})
coalesce({a}, {x}) ; coalesce({x}, {a}, {other}) ; nullif({x}, {a}) ; nullif({a}, {x})
nullif({x}, {other}) ; nullif({other}, CAST({a} AS {type})) ; greatest({x}, {a})
least({a}, {x}, {b}) ; greatest({x}, {a}, {other}) ; (ARRAY[{x}, {a}])[2]
lag({x}, 1, {a}) OVER (ORDER BY id) ; lead({x}, 2, coalesce({a}, {other})) OVER (ORDER BY id)
count(*) FILTER (WHERE {x} <= {a}) OVER () ; array_position(ARRAY[{x}], {a})
ARRAY[{x}, {b}] >= {array} ; (ARRAY[{x}] || {array})[2]
{x} = ANY (ARRAY[{x}] || CAST({a} AS {type}))
"""
_QUERIES = """
SELECT {x} FROM typed UNION ALL SELECT {a} ; SELECT {a} INTERSECT SELECT {x} FROM typed
SELECT id FROM typed WHERE {x} IN (SELECT {x} FROM typed EXCEPT SELECT {a})
SELECT {a} UNION ALL SELECT {b} UNION ALL SELECT {x} FROM typed
SELECT {x} FROM typed UNION ALL SELECT {a} UNION ALL SELECT {other} FROM typed
SELECT id, column1 <= {b} FROM typed, LATERAL (VALUES ({x}), ({a})) AS pair
VALUES ({a}), (CAST({b} AS {type}))
SELECT one.id, two.id FROM typed one LEFT JOIN typed two ON one.id = two.id AND two.{x} <= {a}
SELECT id FROM typed JOIN (SELECT CAST({a} AS {type}) AS {x}) AS one USING ({x})
SELECT id FROM typed JOIN (SELECT {a} AS bound) AS one ON {x} <= bound
SELECT count(*) FROM typed GROUP BY {x} HAVING {x} <= {a}
SELECT id FROM (SELECT id, {x} AS inner_value FROM typed) AS one WHERE inner_value <= {a}
"""


def _split(text: str) -> list[str]:
    return [one for line in text.strip().splitlines() for one in line.split(" ; ")]


CONSTRUCTS = (
    *(f"SELECT id FROM typed WHERE {one}" for one in _split(_CONDITIONS)),
    *(f"SELECT id, {one} FROM typed" for one in _split(_VALUES)),
    *_split(_QUERIES),
)
"""Query templates. `x` is a column of the type `type`, and `other` has a related type. `a` and `b`
are literals or parameters, and `array` is one that contains both, as in `'{1,2}'`.
"""
