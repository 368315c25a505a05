"""The gateway returns the same results as a real PostgreSQL server, or rejects the query."""

from __future__ import annotations

import asyncio
import math
import uuid
from collections.abc import Iterator
from decimal import Decimal

import asyncpg
import psycopg
import pytest
from postgres_oracle import Pair, assert_same, cases, query, real_postgres
from postgres_world import connect, postgres_world

from accel_dask.sql.frontends.postgres.translate.calls import OVER_ROWS, SIGNATURES

pytestmark = pytest.mark.conformance

OPERANDS = {
    "int2": ("s",), "int4": ("i", "id"), "int8": ("i::int8", "b"), "numeric": ("n",),
    "inexact": ("(id / 8.0)",), "float4": ("r",), "float8": ("r::float8", "id::float8"),
    "text": ("t", "left(t, 2)", '"Up"'), "bool": ("y",), "date": ("d",),
    "time": ("c", "TIME '1:00'"),
    "timestamp": ("ts", "d::timestamp"), "timestamptz": ("tz", "ts::timestamptz"),
    "interval": ("v",), "bytea": ("x",), "array": ("a",), "any": ("i",), "json": ("NULL::json",),
    "jsonb": ("NULL::jsonb",), "_text": ("ARRAY['a']",),
}  # fmt: skip


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    """Connect to the gateway and to PostgreSQL."""
    with real_postgres() as real, postgres_world() as world, connect(world) as ours:
        yield ours, real


@pytest.mark.parametrize("case", cases("same"))
def test_results_match_postgresql_in_text_and_binary_format(pair: Pair, case: str) -> None:
    assert_same(pair, query(case))
    assert_same(pair, query(case), binary=True)


@pytest.mark.parametrize(
    "case",
    [
        *cases("rounding and buckets"),
        *cases("name scopes"),
        *cases("text that resembles SQL"),
        *cases("aggregate levels"),
        *cases("sorted input"),
        *cases("infinity and NaN"),
        *cases("analysts"),
        *cases("fast paths"),
    ],
)
def test_query_follows_postgresql_where_duckdb_has_other_rules(pair: Pair, case: str) -> None:
    assert_same(pair, query(case))


@pytest.mark.parametrize("case", cases("primary key"))
def test_grouping_by_a_unique_column_determines_the_other_columns(pair: Pair, case: str) -> None:
    with pair[1].transaction(force_rollback=True):
        pair[1].execute("ALTER TABLE kinds ADD PRIMARY KEY (id)")
        assert_same(pair, case)


@pytest.mark.parametrize(
    ("expression", "named"),
    [
        ("extract(year FROM d)", "date_part"),
        ("extract(epoch FROM d::timestamptz)", "date_part"),
        ("d - DATE '2020-01-01'", "infinite"),
        ("age(d)", "infinite"),
        ("date_bin('1 day', TIMESTAMP '2020-01-01', d)", "origin"),
    ],
)
def test_infinite_date_without_representable_result_fails(
    pair: Pair, expression: str, named: str
) -> None:
    with pytest.raises(psycopg.DataError, match=named):
        pair[0].execute(f"SELECT {expression} FROM (VALUES (DATE 'infinity'), (NULL)) v(d)")


@pytest.mark.parametrize("case", cases("in every zone"))
def test_results_match_postgresql_in_each_session_time_zone(pair: Pair, case: str) -> None:
    for zone in "UTC", "Europe/Berlin", "America/St_Johns", "Pacific/Kiritimati":
        with pair[0].transaction(), pair[1].transaction():
            for connection in pair:
                connection.execute(f"SET LOCAL TIME ZONE '{zone}'")
            assert_same(pair, query(case))


@pytest.mark.parametrize("unit", ["day", "week", "month"])
@pytest.mark.parametrize("zone", ["Europe/Berlin", "America/Sao_Paulo", "Pacific/Apia"])
def test_local_time_buckets_form_the_groups_of_postgresql(pair: Pair, zone: str, unit: str) -> None:
    # In 2011, São Paulo skipped a midnight, and Samoa a whole day.
    times = "(SELECT to_timestamp(1317000000 + n * 1800) AS t FROM generate_series(0, 7500) g(n)) v"
    bucket = f"date_trunc('{unit}', t)"
    with pair[0].transaction(), pair[1].transaction():
        for connection in pair:
            connection.execute(f"SET LOCAL TIME ZONE '{zone}'")
        for item, key in [
            (f"{bucket}, {bucket}::date, date_trunc('year', {bucket})", bucket),
            (f"{bucket}::date", "1"),
            (f"{bucket}::timestamp, grouping({bucket})", f"ROLLUP ({bucket})"),
            (f"date_trunc('{unit}', t, 'Asia/Kathmandu')::date", "1"),
        ]:
            assert_same(pair, f"SELECT {item}, count(*) FROM {times} GROUP BY {key} ORDER BY 1")


@pytest.mark.parametrize("case", cases("errors"))
def test_an_error_has_the_sqlstate_of_postgresql(pair: Pair, case: str) -> None:
    states = []
    for connection in pair:
        with pytest.raises(psycopg.Error) as raised:
            connection.execute(query(case))
        states.append(raised.value.sqlstate)
    assert states[0] == states[1]


@pytest.mark.parametrize(
    ("sql", "ending"),
    [
        ("SELECT carier FROM flights", 'Did you mean "carrier"?'),
        ("SELECT k.up FROM kinds k", '"Up"? Names with uppercase letters need double quotes.'),
        ("SELECT town FROM flights", "does not exist"),
    ],
)
def test_error_for_an_unknown_column_suggests_a_similar_one(
    pair: Pair, sql: str, ending: str
) -> None:
    with pytest.raises(psycopg.errors.UndefinedColumn) as raised:
        pair[0].execute(sql)
    assert raised.value.diag.message_primary.endswith(ending)


@pytest.mark.parametrize("case", cases("refused"))
def test_unsupported_query_is_rejected(pair: Pair, case: str) -> None:
    pair[1].execute(query(case))
    with pytest.raises(psycopg.Error) as raised:
        pair[0].execute(query(case))
    # Unsupported feature, unsupported syntax, or a value that fails to convert.
    assert raised.value.sqlstate in ("0A000", "42601", "22P02") or "not ISO" in str(raised.value)


def test_every_signature_matches_postgresql_or_is_rejected(pair: Pair) -> None:
    compared, different = 0, []
    for name in sorted(SIGNATURES.keys() - {"random", "[]", "generate_series"}):
        for signature in SIGNATURES[name]:
            given = [
                OPERANDS[kind][at % len(OPERANDS[kind])]
                for at, kind in enumerate(signature.parameters)
            ]
            call = (
                f"{name}({', '.join(given)})"
                if name[0].isalpha()
                else " ".join([*given[:-1], name, given[-1]])
            )
            if name in OVER_ROWS:
                call += " OVER (ORDER BY id)"
            elif not given:  # the current time differs between the servers
                continue
            try:
                assert_same(pair, query(call))
                compared += 1
            except psycopg.DataError, psycopg.ProgrammingError, psycopg.NotSupportedError:
                pass
            except AssertionError as error:
                different.append(str(error))
    assert not different, "\n".join(different)
    assert compared > 250


@pytest.mark.parametrize("form", ["%t", "%b"])
def test_parameters_of_every_type_round_trip(pair: Pair, form: str) -> None:
    others = [uuid.UUID(int=5), Decimal("-1E+20"), Decimal("0.00001"), math.inf, "'; --\\", b"\0'"]
    for row in [*pair[1].execute("SELECT * FROM kinds"), others]:
        values = [value for value in row if value != []]
        assert_same(pair, f"SELECT {', '.join([form] * len(values))}", values)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT $1",
        "SELECT id FROM kinds WHERE tz > $1 AND n < $2 AND t LIKE $3 AND b = ANY($4) LIMIT $5",
        "SELECT date_trunc($1, ts), i + $2, coalesce(d, $3), $4::float FROM kinds WHERE $5",
    ],
)
def test_parameters_get_the_types_that_postgresql_infers(pair: Pair, sql: str) -> None:
    async def inferred(info: psycopg.ConnectionInfo) -> list[int]:
        connection = await asyncpg.connect(
            f"postgresql://{info.user}:{info.password}@127.0.0.1:{info.port}/accel"
        )
        kinds = (await connection.prepare(sql)).get_parameters()
        await connection.close()
        return [kind.oid for kind in kinds]

    found = [asyncio.run(inferred(connection.info)) for connection in pair]
    assert found[0] == found[1] != []
