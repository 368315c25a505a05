"""Measure the SQL that the PostgreSQL and MySQL translators produce against native DuckDB SQL.

    python benchmarks/translation.py [--rows 6000000] [--rounds 3] [--filter REGEX] [--above RATIO]
        [--compress]

Every function, operator, cast and aggregate of both dialects runs in process on one thread, as a
GROUP BY key, an aggregate or a window function. The native form is what a DuckDB user would write.
It need not have the same type, or the same result in corner cases. The script prints a Markdown
table of CPU times, and exits with status 1 if a bucket expression is over 1.5 times as slow.
"""

from __future__ import annotations

import argparse
import datetime as dt
import math
import re
import statistics
import sys
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

import duckdb

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from accel_dask.sql.compose import identifier
from accel_dask.sql.frontends.mysql import scope as mysql_scope
from accel_dask.sql.frontends.mysql.column_types import sql_type
from accel_dask.sql.frontends.mysql.strings import COLLATION
from accel_dask.sql.frontends.mysql.translator import MySqlTranslator
from accel_dask.sql.frontends.postgres.settings import initial_settings
from accel_dask.sql.frontends.postgres.translate import context as postgres_context
from accel_dask.sql.frontends.postgres.translate.calls import SIGNATURES
from accel_dask.sql.frontends.postgres.translate.numbers import AGGREGATES, WINDOWS
from accel_dask.sql.frontends.postgres.translate.signatures import Signature
from accel_dask.sql.frontends.postgres.translator import PostgresTranslator

TARGET: Final = 1.5
POSTGRES, MYSQL = "PostgreSQL", "MySQL"
COLUMNS: Final = {
    "id": ("BIGINT", "id"),
    "g": ("INTEGER", "k % 10"),
    "s": ("SMALLINT", "k % 100 + 2"),
    "m": ("INTEGER", "k % 11 + 2"),
    "i": ("INTEGER", "k * 97 + 2"),
    "b": ("BIGINT", "k * 97 + 2"),
    "n": ("DECIMAL(12,2)", "k * 97.13 + 2"),
    "n18": ("DECIMAL(18,2)", "k * 97.13 + 2"),
    "f": ("DOUBLE", "k * 97.13 + 2"),
    "u": ("DOUBLE", "(k + 1) / 1024"),
    "r": ("FLOAT", "k / 8 + 1"),
    "y": ("BOOLEAN", "k % 2 = 0"),
    "t": ("VARCHAR", "'item a' || k"),
    "digits": ("VARCHAR", "k"),
    "iso": ("VARCHAR", "DATE '2020-01-01' + k"),
    "d": ("DATE", "DATE '2020-01-01' + k"),
    "c": ("TIME", "TIME '00:00' + to_seconds(k * 61)"),
    "ts": ("TIMESTAMP", "TIMESTAMP '2020-01-01' + to_seconds(k * 86461.5)"),
    "tz": ("TIMESTAMP WITH TIME ZONE", "to_timestamp(1577836800 + k * 86461.5)"),
    "v": ("INTERVAL", "to_minutes(k)"),
    "x": ("BLOB", "encode('a' || k)"),
    "a": ("INTEGER[]", "[k, 2]"),
    "j": ("JSON", "json_object('a', k)"),
}
"""The type and contents of each column. `k` has 1,000 values, so that hash tables stay small."""


class Case(NamedTuple):
    """One translation rule, applied to columns of the benchmark's table."""

    dialect: str
    expression: str
    native: str
    query: str = "SELECT {} AS k, count(*) FROM data GROUP BY 1"
    has_target: bool = False
    collation: str = "utf8mb4_bin"


AGGREGATE: Final = "SELECT g, {} FROM data GROUP BY g"
WINDOW: Final = "SELECT max(w) FROM (SELECT {} OVER (ORDER BY id) AS w FROM data) AS q"
GROUPING: Final = "SELECT {} FROM data GROUP BY ROLLUP (g)"

# In the following tables, `;` or a line break separates cases. A case is an expression, followed
# by `=>` and its native form if that differs. `$` stands for each of the columns before a colon.
BUCKETS: Final = {
    POSTGRES: """
ts tz: floor(extract(epoch FROM $) / 86400) * 86400
ts tz: floor(extract(epoch FROM $) / 300) * 300
date_trunc('month', d); date_trunc('week', d); CAST(date_trunc('month', d) AS date)
i b n n18 f: floor($ / 1000) * 1000
i b n n18: round($ / 1000.0, 0)
round(f / 1000.0); round(f::numeric / 1000.0, 0) => round(f / 1000.0, 0)
round((f / 1000.0)::numeric, 0) => round(f / 1000.0, 0)
""",
    MYSQL: """
ts tz: UNIX_TIMESTAMP($) DIV 86400 * 86400 => floor(epoch($) / 86400) * 86400
ts tz: FLOOR(UNIX_TIMESTAMP($) / 86400) * 86400 => floor(epoch($) / 86400) * 86400
ts: FLOOR(UNIX_TIMESTAMP($) / 300) * 300 => floor(epoch($) / 300) * 300
d ts tz: STR_TO_DATE(CONCAT(DATE_FORMAT($, '%Y-%m'), '-01'), '%Y-%m-%d') => date_trunc('month', $)
d ts tz: DATE(DATE_SUB($, INTERVAL DAYOFMONTH($) - 1 DAY)) => date_trunc('month', $)
i b n n18 f: FLOOR($ / 1000) * 1000; ROUND($ / 1000.0, 0)
""",
}
EXPRESSIONS: Final = {
    POSTGRES: """
i b n f r: $ + $; $ - 1; $ * m; $ / m; $ / 7; $ = 99; $ <> m; $ < m; $ BETWEEN 5 AND 500
i n: $ % m; $ IN (2, 99); $ IS NULL; $ IS DISTINCT FROM m; coalesce($, 0); nullif($, 2)
i n: greatest($, m); least($, m); CASE WHEN y THEN $ ELSE 0 END; $ = ANY (ARRAY[2, 99])
y AND i > 5; y OR i > 5; NOT y; y IS TRUE; n * 1.19 * 0.95; n / 3 * 2
round(n / 3, 2); trunc(n / 3, 2)
concat(t, i); concat_ws('-', t, i); format('%s-%s', t, i) => concat(t, '-', i); a[1]; a[1:2]
i b n f r y d c ts tz v: $::text
s b n f digits: $::int4; $::int8
i n f r digits: $::float8; $::numeric(12, 2); $::numeric
n::float4; y::int4; i::bool; t::varchar(3) => left(t, 3); j::text; digits::json
ts tz iso: $::date
d tz iso: $::timestamp
d ts iso: $::timestamptz
ts tz: $::time => $::timestamp::time
d ts tz: extract(epoch FROM $); extract(dow FROM $); to_char($, 'YYYY-MM') => strftime($, '%Y-%m')
ts::timestamp(0); c::time(0) => make_time(hour(c), minute(c), second(c)); (m, i) > (5, 500)
i n f: to_char($, 'FM999,990.00') => format('{:,.2f}', $::double)
to_char(m, 'FM00') => printf('%02d', m); a::float8[]; t SIMILAR TO '%a1_' => t SIMILAR TO '.*a1.'
string_to_array(digits, ',')::int[]; to_date(digits, 'YYYY') => strptime(digits, '%Y')
to_date(right(iso, 8), 'YY-MM-DD') => strptime(right(iso, 8), '%y-%m-%d')
json_build_object('a', i, 't', t) => json_object('a', i, 't', t); to_json(f)
extract(second FROM ts); to_timestamp(floor(extract(epoch FROM ts) / 300) * 300)
""",
    MYSQL: """
i b n f: $ + $; $ - 1; $ * m; $ / m; $ / 7; $ % m; -$; $ = 99; $ < m; $ BETWEEN 5 AND 500
i n: $ DIV m => $ // m; $ IN (2, 99); $ IS NULL; $ <=> m => $ IS NOT DISTINCT FROM m
i n f: ABS($); CEIL($); CEILING($); FLOOR($); ROUND($); ROUND($, 1); SIGN($); MOD($, m)
i n f: TRUNCATE($, 1) => trunc($, 1); ROUND($ / 3, 2); COALESCE($, 0); IFNULL($, 0); NULLIF($, 2)
ABS(i) / m; i / m * 100; ROUND(i / m, 2); ROUND(n / n18 * 100, 2); ROUND(n * 1.19, 2)
i / m > 500; i / m + 1; FLOOR(i / m); n / n18 > 0.5; n * (1 - m / 100); (n - m) / n18
y AND i > 5; y OR i > 5; NOT y; y XOR i > 5 => y <> (i > 5); y IS TRUE; ISNULL(i) => i IS NULL
GREATEST(i, m); LEAST(i, m); IF(y, i, 0); CASE WHEN y THEN i ELSE 0 END
FIELD(m, 2, 3) => CASE m WHEN 2 THEN 1 WHEN 3 THEN 2 ELSE 0 END
ACOS(u); ASIN(u); ATAN(u); ATAN2(u, f); COS(u); SIN(u); TAN(u); DEGREES(u); RADIANS(u); EXP(u)
LN(f); LOG(f) => ln(f); LOG(m, f); LOG2(f); LOG10(f); SQRT(f); POW(f, 2); POWER(f, 2); PI() * f
FLOOR(RAND() * 10) => floor(random() * 10)
CHAR_LENGTH(t); CHARACTER_LENGTH(t); LENGTH(t) => strlen(t); OCTET_LENGTH(t) => strlen(t)
LOWER(t); LCASE(t); UPPER(t); UCASE(t); CONCAT(t, i); CONCAT_WS('-', t, i); HEX(t); MD5(t); SHA1(t)
SUBSTRING(t, 2, 5); SUBSTRING(t, m); MID(t, 2, 5) => substring(t, 2, 5); LEFT(t, m); RIGHT(t, 3)
INSTR(t, 'a'); LOCATE('a', t) => instr(t, 'a'); LPAD(t, 12, '0'); RPAD(t, 12, '0')
TRIM(t); LTRIM(t); RTRIM(t); REPLACE(t, 'a', 'b')
SUBSTRING_INDEX(t, ' ', 1) => split_part(t, ' ', 1)
t LIKE '%a1%'; t = 'item a1'; REGEXP_LIKE(t, 'a[12]') => regexp_matches(t, 'a[12]')
d ts tz: YEAR($); QUARTER($); MONTH($); DAY($); DAYOFMONTH($); DAYOFYEAR($); DAYOFWEEK($)
d ts: WEEKDAY($); WEEK($); WEEKOFYEAR($); YEARWEEK($); DAYNAME($); MONTHNAME($); LAST_DAY($)
ts c: HOUR($); MINUTE($); SECOND($); MICROSECOND($); TIME_TO_SEC($) => epoch($::time)
ts tz iso: DATE($) => $::date
d ts: DATE_ADD($, INTERVAL 1 DAY); DATE_SUB($, INTERVAL 1 MONTH) => $ - INTERVAL 1 MONTH
d ts: DATE_FORMAT($, '%Y-%m') => strftime($, '%Y-%m'); UNIX_TIMESTAMP($) => epoch($)
TIME(ts) => ts::time; TIMESTAMP(d) => d::timestamp; TO_DAYS(d) => d - DATE '0001-01-01'
DATEDIFF(d, '2020-01-01') => d - DATE '2020-01-01'; FROM_DAYS(i + 700000) => DATE '1916-07-15' + i
MAKEDATE(2020, s) => make_date(2020, 1, 1) + (s - 1)
FROM_UNIXTIME(i) => make_timestamp(i * 1000000::bigint)
TIMESTAMPADD(HOUR, m, ts) => ts + to_hours(m); TIMESTAMPDIFF(DAY, d, ts) => date_sub('day', d, ts)
TIMESTAMPDIFF(MONTH, d, ts) => date_sub('month', d, ts)
EXTRACT(YEAR_MONTH FROM d) => year(d) * 100 + month(d)
CONVERT_TZ(ts, 'UTC', '+01:00') => ts + INTERVAL 1 HOUR
STR_TO_DATE(iso, '%Y-%m-%d') => strptime(iso, '%Y-%m-%d')
CONVERT_TZ(ts, 'UTC', 'Europe/Berlin') => timezone('Europe/Berlin', timezone('UTC', ts))
TIME_FORMAT(c, '%H:%i') => left(c::text, 5)
TIMEDIFF(NOW(), UTC_TIMESTAMP()) = c => c = TIME '00:00'
n f digits: CAST($ AS SIGNED); CAST($ AS DECIMAL(12, 1)); CAST($ AS DOUBLE)
i n d ts: CAST($ AS CHAR)
CAST(i AS UNSIGNED) => i::ubigint; CAST(t AS BINARY) => encode(t)
CAST(ts AS DATE); CAST(ts AS DATETIME); CAST(n AS FLOAT); CAST(ts AS TIME); CONCAT(f)
digits + 1 => digits::double + 1; digits > 10 => digits::double > 10
DATE_FORMAT(d, '%Y') = 2021 => strftime(d, '%Y')::int = 2021
d - DATE '2020-01-01' => year(d) * 10000 + month(d) * 100 + day(d) - 20200101
i n f: FORMAT($, 2) => format('{:,.2f}', $::double)
REGEXP_REPLACE(t, '[0-9]+', 'x') => regexp_replace(t, '[0-9]+', 'x', 'g')
REGEXP_SUBSTR(t, '[0-9]+') => regexp_extract(t, '[0-9]+'); REVERSE(t); ASCII(t)
REPEAT(t, 2); SPACE(m) => repeat(' ', m); ELT(m, 'a', 'b', t) => ['a', 'b', t][m]
FIND_IN_SET(t, 'x,item a1') => list_position(string_split('x,item a1', ','), t)
STRCMP(t, 'item a5') => (t > 'item a5')::int - (t < 'item a5')::int
TIMEDIFF(c, '00:00:00') => make_timestamp(epoch_us(c))::time
PERIOD_DIFF(202000 + m, 201901) => 11 + m
ADDTIME(ts, c) => ts + to_microseconds(epoch_us(c)); SHA2(t, 256) => sha256(t); CONCAT(r)
SUBTIME(ts, c) => ts - to_microseconds(epoch_us(c))
LOCATE('a', t, 2) => instr(substring(t, 2), 'a') + 1
iso + INTERVAL 1 DAY => (iso::date + 1)::text
SEC_TO_TIME(s) => TIME '00:00' + to_seconds(s)
""",
}
MYSQL_AGGREGATES: Final = """
i n f: SUM($); AVG($); MIN($); MAX($); COUNT($); COUNT(DISTINCT $)
STD(f) => stddev_pop(f); STDDEV(f); STDDEV_POP(f); STDDEV_SAMP(f); VARIANCE(f); VAR_POP(f)
VAR_SAMP(f); ANY_VALUE(i); GROUP_CONCAT(m); COUNT(*); SUM(i / m); AVG(n / n18)
"""
MYSQL_IGNORING_CASE: Final = """
SELECT count(*) FROM data WHERE t = 'item a1'
SELECT count(*) FROM data WHERE t IN ('item a1', 'item a2')
SELECT count(*) FROM data WHERE t LIKE '%a1%'
SELECT t, count(*) FROM data GROUP BY t
SELECT DISTINCT t FROM data
SELECT count(DISTINCT t) FROM data
SELECT min(t) FROM data
SELECT t FROM data ORDER BY t LIMIT 10
SELECT count(*) FROM data JOIN (SELECT DISTINCT t FROM data WHERE id < 100) AS q USING (t)
"""
"""Queries that run with the default collation. Their native forms are case-sensitive."""
MYSQL_WINDOWS: Final = """
ROW_NUMBER(); RANK(); DENSE_RANK(); PERCENT_RANK(); CUME_DIST(); NTILE(4); LAG(i); LEAD(i)
FIRST_VALUE(i); LAST_VALUE(i); NTH_VALUE(i, 2); SUM(i); AVG(i)
"""

OPERANDS: Final = {
    "int2": "s s", "int4": "m m", "int8": "b m::int8", "numeric": "n n", "inexact": "(m/1.3)",
    "float4": "r", "float8": "u", "text": "t 'a' 'b' 'g'", "bool": "y", "date": "d", "time": "c",
    "timestamp": "ts", "timestamptz": "tz", "interval": "v", "bytea": "x", "array": "a", "any": "m",
    "json": "j", "jsonb": "j::jsonb", "_text": "'{a}'",
}  # fmt: skip
"""The arguments with which a PostgreSQL signature is called, by type and then by position."""
CONSTANT_ARGUMENTS: Final = {
    "round trunc": {1: "1"},
    "date_trunc": {0: "'month'", 2: "'Asia/Tokyo'"},
    "extract date_part": {0: "'hour'"},
    "timezone": {0: "'Asia/Tokyo'"},
    "date_bin": {0: "INTERVAL '1 hour'"},
    "to_char": {1: "'YYYY-MM-DD'"},
    "to_number": {0: "digits", 1: "'999'"},
    "similar_to_escape": {0: "'a%'"},
    "regexp_match regexp_matches regexp_split_to_array regexp_split_to_table": {2: "'i'"},
    "width_bucket": {1: "0", 2: "100000", 3: "20"},
    "to_date": {0: "iso", 1: "'YYYY-MM-DD'"},
    "parse_ident": {0: "'a.b'"},
    "-> ->>": {1: "'a'"},
    "~~ ~~* !~~ !~~*": {1: "'%a1%'"},
    "array_length array_upper array_lower lag lead nth_value": {1: "1"},
    "ntile": {0: "4"},
    "<< >>": {1: "2"},
    "grouping": dict.fromkeys(range(4), "g"),
}
NATIVE_FORMS: Final = {
    "#": "xor({0}, {1})", "|/": "sqrt({0})", "btrim": "trim({all})", "position": "strpos({all})",
    "~": "regexp_matches({all})", "~*": "regexp_matches({all}, 'i')",
    "!~": "NOT regexp_matches({all})", "!~*": "NOT regexp_matches({all}, 'i')",
    "~(m)": "~ m", "~(s)": "~ s", "~(b)": "~ b", "extract": "date_part({all})",
    "date_bin": "time_bucket({all})", "to_char": "strftime({0}, '%Y-%m-%d')",
    "to_date": "strptime({0}, '%Y-%m-%d')", "cardinality": "len({0})", "array_upper": "len({0})",
    "array_lower": "len({0})", "parse_ident": "['a', 'b']",
    "quote_ident": "if(t ~ '[a-z_][a-z0-9_]*', t, concat('\"', replace(t, '\"', '\"\"'), '\"'))",
    "make_interval": "to_years({0}) + to_months({1}) + to_weeks({2}) + to_days({3}) "
    "+ to_hours({4}) + to_minutes({5}) + to_seconds({6})",
    "-(c, c)": "to_seconds(epoch(c) - epoch(c))",
    "octet_length(t)": "strlen(t)", "length(x)": "octet_length(x)", "lpad(t, m)": "lpad(t, m, ' ')",
    "rpad(t, m)": "rpad(t, m, ' ')", "substring(t, 'a')": "regexp_extract(t, 'a')",
    "date_trunc('month', tz, 'Asia/Tokyo')": "timezone({2}, date_trunc({0}, timezone({2}, tz)))",
    "to_number": "{0}::decimal(3)", "similar_to_escape": "'^(?:a.*)$'",
    "width_bucket": "least(greatest(floor({0} * 20 / 100000) + 1, 0), 21)::int",
    "regexp_like": "regexp_matches({all})", "regexp_substr": "regexp_extract({all})",
    "regexp_count": "len(regexp_extract_all({all}))",
    "regexp_match": "regexp_extract_all({0}, {1})",
    "regexp_split_to_array": "string_split_regex({all})",
    "regexp_matches": "unnest(regexp_extract_all({0}, {1}))",
    "regexp_split_to_table": "unnest(string_split_regex({all}))",
    "string_to_table": "unnest(string_split({all}))",
    "initcap": "array_to_string([upper(w[1]) || lower(w[2:]) "
    r"FOR w IN regexp_extract_all(t, '\w+\W*|\W+')], '')",
    "justify_interval": "normalized_interval(v)", "justify_hours": "normalized_interval(v)",
    "#>": "j -> 'a'", "json_extract_path": "j -> 'a'", "jsonb_extract_path": "j -> 'a'",
    "#>>": "j ->> 'a'", "json_extract_path_text": "j ->> 'a'",
    "jsonb_extract_path_text": "j ->> 'a'",
    "statement_timestamp": "now()", "clock_timestamp": "now()",
}  # fmt: skip
"""Native forms by name, or by name and arguments, where DuckDB spells a call differently."""
REPLACED_CALLS: Final = {
    "to_timestamp(t, 'a')": "to_timestamp(iso, 'YYYY-MM-DD') => "
    "strptime(iso, '%Y-%m-%d')::timestamptz",
    "date_trunc('month', v)": "date_trunc('hour', v)",
    "extract('hour', d)": "extract(year FROM d)",
    "date_part('hour', d)": "date_part('year', d)",
    "to_char(c, 'YYYY-MM-DD')": "to_char(c, 'HH24:MI') => left(c::text, 5)",
    "to_char(v, 'YYYY-MM-DD')": "to_char(v, 'HH24:MI') => printf('%02d:%02d', hour(v), minute(v))",
    "random()": "floor(random() * 10)",
    **{
        f"{name}()": name
        for name in ("current_timestamp", "current_date", "localtime", "localtimestamp")
    },
}


def parse_cases(dialect: str, table: str, **fields: str | bool) -> Iterator[Case]:
    """Yield the cases of one of the tables above."""
    for line in table.strip().splitlines():
        columns, _, cases = line.partition(": ") if "$" in line else ("-", "", line)
        for case in cases.split("; "):
            for column in columns.split():
                expression, _, native = case.replace("$", column).partition(" => ")
                yield Case(dialect, expression, native or expression)._replace(**fields)


def signature_case(signature: Signature) -> Case:
    """Return the case that calls one overload of a PostgreSQL function or operator."""
    name = signature.name
    constants = next((v for k, v in CONSTANT_ARGUMENTS.items() if name in k.split()), {})
    arguments = []
    for position, kind in enumerate(signature.parameters):
        choices = OPERANDS[kind].split()
        arguments.append(constants.get(position, choices[min(position, len(choices) - 1)]))
    call = f"{name}({', '.join(arguments) or '*' * (name == 'count')})"
    if call in REPLACED_CALLS:
        return next(parse_cases(POSTGRES, REPLACED_CALLS[call]))
    expression = call
    if name == "extract":
        expression = f"extract(hour FROM {arguments[1]})"
    elif name == "position":
        expression = f"position({arguments[1]} IN {arguments[0]})"
    elif "~~" in name and len(arguments) == 3:
        keyword = "NOT " * ("!" in name) + ("ILIKE" if "*" in name else "LIKE")
        expression = f"t {keyword} '%a!_%' ESCAPE '!'"
    elif not name[0].isalpha():
        expression = " ".join([*arguments[:-1], name, arguments[-1]])
    native = NATIVE_FORMS.get(call) or NATIVE_FORMS.get(name, expression)
    case = Case(POSTGRES, expression, native.format(*arguments, all=", ".join(arguments)))
    # jsonb cannot be a GROUP BY key.
    if name in ("->", "#>", "jsonb_extract_path") and "jsonb" in signature.parameters:
        case = case._replace(query=AGGREGATE.format("count({})"))
    case = case._replace(native=case.native.replace("::jsonb", ""))
    if name in ("regexp_matches", "regexp_split_to_table", "string_to_table"):
        return case._replace(query="SELECT count(e) FROM (SELECT {} AS e FROM data) q")
    if name == "grouping":
        return case._replace(query=GROUPING)
    if name in ("unnest", "generate_series"):
        native = call if name == "unnest" else f"unnest({call})"
        return case._replace(
            native=native, query="SELECT count(e) FROM (SELECT {} AS e FROM data) q"
        )
    if signature in AGGREGATES:
        return case._replace(query=AGGREGATE)
    return case._replace(query=WINDOW) if signature in WINDOWS else case


def all_cases() -> list[Case]:
    """Return the bucket expressions, followed by the other rules of both dialects."""
    signatures = [one for name in sorted(SIGNATURES) if name != "[]" for one in SIGNATURES[name]]
    # A longer path is translated as a chain of paths with one key.
    signatures = [x for x in signatures if "extract_path" not in x.name or len(x.parameters) == 2]
    series = "generate_series"
    return [
        *(case for one in BUCKETS.items() for case in parse_cases(*one, has_target=True)),
        *(signature_case(one) for one in signatures if one.name != series),
        *parse_cases(
            POSTGRES,
            f"{series}(1, m) => unnest({series}(1, m))",
            query="SELECT count(e) FROM (SELECT {} AS e FROM data) q",
        ),
        *parse_cases(
            POSTGRES,
            "count(DISTINCT i); every(y) => bool_and(y); avg(v); sum(floor(n / 1000) * 1000)\n"
            "n f: percentile_cont(0.5) WITHIN GROUP (ORDER BY $); sum($ / m)\n"
            "i t: mode() WITHIN GROUP (ORDER BY $) => mode($ ORDER BY $)\n"
            "i t: json_agg($) => to_json(list($))\n"
            "count(data.*) => count(*)\n"
            "percentile_disc(0.5) WITHIN GROUP (ORDER BY f); sum(i) FILTER (WHERE y)",
            query=AGGREGATE,
        ),
        *(case for one in EXPRESSIONS.items() for case in parse_cases(*one)),
        *parse_cases(MYSQL, MYSQL_AGGREGATES, query=AGGREGATE),
        *parse_cases(MYSQL, MYSQL_WINDOWS, query=WINDOW),
        *parse_cases(MYSQL, MYSQL_IGNORING_CASE, query="{}", collation=COLLATION),
        *parse_cases(MYSQL, "g + 1 => any_value(g + 1)", query="SELECT {} FROM data GROUP BY i"),
        Case(MYSQL, "GROUPING(g)", "grouping(g)", "SELECT {} FROM data GROUP BY g"),
    ]


def translate(dialect: str, query: str, collation: str = COLLATION) -> str:
    """Return DuckDB's SQL for a query of the benchmark's table."""
    if dialect == POSTGRES:
        principal = Principal(user="ann", tenant=TenantId("main"), roles=("admin",))
        columns = [Column(name=name, type=kind) for name, (kind, _) in COLUMNS.items()]
        context = postgres_context.Context(
            principal=principal,
            settings=initial_settings(principal),
            process_id=lambda: 1,
            parameters=postgres_context.Parameters([], ()),
            columns_of=lambda _: columns,
        )
        return PostgresTranslator().translate(query, context).sql
    outputs = tuple(
        mysql_scope.Output(name, identifier(name), sql_type(kind))
        for name, (kind, _) in COLUMNS.items()
    )
    session = mysql_scope.Context(
        table=lambda *_: mysql_scope.Relation("data", outputs),
        variable=lambda _: collation,
        facts={},
        now=lambda: dt.datetime.now(dt.UTC).replace(tzinfo=None),
        parameters={},
    )
    return MySqlTranslator().translate(query, session).sql


def queries_of(case: Case) -> tuple[str, str]:
    """Return the native query and the translated query of a case."""
    translated = translate(case.dialect, case.query.format(case.expression), case.collation)
    return case.query.format(case.native), translated


def open_database(rows: int, *, is_compressed: bool = False) -> duckdb.DuckDBPyConnection:
    """Return a single-threaded database with the benchmark's table."""
    database = duckdb.connect(config={"threads": 1})
    database.execute("SET TimeZone = 'UTC'")
    if is_compressed:
        database.execute("ATTACH ':memory:' AS shard (COMPRESS); USE shard")
    columns = ", ".join(f"CAST({sql} AS {kind}) AS {name}" for name, (kind, sql) in COLUMNS.items())
    database.execute(
        f"CREATE TABLE keys AS SELECT k, {columns} "
        "FROM (SELECT id, id::INTEGER AS k FROM range(1000) r(id))"
    )
    database.execute(
        "CREATE TABLE data AS SELECT r.id, keys.* EXCLUDE (k, id) "
        f"FROM range({rows}) r(id) JOIN keys ON keys.k = (hash(r.id) % 1000)::INTEGER"
    )
    if is_compressed:
        database.execute("CHECKPOINT")
    return database


def measure(database: duckdb.DuckDBPyConnection, case: Case, rounds: int) -> list[float]:
    """Return the lowest CPU time, in seconds, of the native query and of the translated query."""
    queries = queries_of(case)
    best = [math.inf, math.inf]
    for _ in range(rounds):
        for index, query in enumerate(queries):
            start = time.process_time()
            database.sql(query).to_arrow_table()
            best[index] = min(best[index], time.process_time() - start)
    return best


def main() -> int:
    """Print the table, and return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rows", type=int, default=6_000_000, help="number of rows in the table")
    parser.add_argument("--rounds", type=int, default=3, help="number of runs of each query")
    parser.add_argument("--filter", default="", help="regular expression that selects table rows")
    parser.add_argument("--above", type=float, default=0, help="omit rows with a lower ratio")
    parser.add_argument("--compress", action="store_true", help="compress the table like a shard")
    options = parser.parse_args()
    ratios: dict[Case, float] = {}
    print("| dialect | expression | native, ns per row | translated | ratio | target |")
    print("|---|---|--:|--:|--:|---|")
    with open_database(options.rows, is_compressed=options.compress) as database:
        for case in all_cases():
            label = f"{case.dialect} {case.expression}{' target' * case.has_target}"
            if not re.search(options.filter, label):
                continue
            native, translated = (
                seconds / options.rows * 1e9 for seconds in measure(database, case, options.rounds)
            )
            ratio = ratios[case] = translated / native
            if ratio >= options.above:
                verdict = ("met" if ratio <= TARGET else "MISSED") if case.has_target else ""
                expression = case.expression.replace("|", "\\|")
                print(
                    f"| {case.dialect} | `{expression}` | {native:.0f} | {translated:.0f} "
                    f"| {ratio:.2f} | {verdict} |",
                    flush=True,
                )
    for dialect in POSTGRES, MYSQL:
        if own := [ratio for case, ratio in ratios.items() if case.dialect == dialect]:
            print(
                f"\n{dialect}: {sum(ratio <= TARGET for ratio in own)} of {len(own)} cases are "
                f"within {TARGET} times the native form. "
                f"The median is {statistics.median(own):.2f}."
            )
    return int(any(case.has_target and ratio > TARGET for case, ratio in ratios.items()))


if __name__ == "__main__":
    sys.exit(main())
