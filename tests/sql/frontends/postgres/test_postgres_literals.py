"""Literals and parameters get the types and values that a real PostgreSQL server gives them.

`ACCEL_LITERAL_QUERIES` sets the number of random queries, and `ACCEL_RANDOM_SEED` their seed.
"""

from __future__ import annotations

import os
import random
import re
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import cycle, zip_longest

import duckdb
import psycopg
import pytest
from gateway_world import World
from postgres_literals import CONSTRUCTS, SUBJECTS
from postgres_oracle import Outcome, Pair, Parameter, outcome, real_postgres
from postgres_world import QUOTA, connect

from accel_dask.metastore.records import put_record, read_view
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.member import WireProtocol
from accel_dask.model.names import quoted_text
from accel_dask.model.serving.ticket import shard_database

pytestmark = pytest.mark.conformance

QUERIES = int(os.environ.get("ACCEL_LITERAL_QUERIES", "150"))
SEED = int(os.environ.get("ACCEL_RANDOM_SEED", "0"))
SHARD_ROWS = 4
MODES = ("literal", "text", "typed text", "binary", "typed binary")
"""The ways to pass a value. A typed parameter is declared with the type of the column."""


def _create(types: Iterable[str]) -> str:
    columns = ", ".join(map(" ".join, zip(SUBJECTS, types, strict=True)))
    cells = (map(quoted_text, one.rows.split("|")) for one in SUBJECTS.values())
    rows = [*zip_longest(*cells, fillvalue="NULL"), ["NULL"] * len(SUBJECTS)]
    values = ", ".join(f"({at}, {', '.join(row)})" for at, row in enumerate(rows))
    return f"CREATE TABLE typed (id int4, {columns}); INSERT INTO typed VALUES {values}"


def _serve(world: World) -> None:
    """Serve the table `typed` in several shards with statistics, so that queries prune shards."""
    with duckdb.connect() as engine:
        engine.execute("SET TimeZone = 'UTC'")
        engine.execute(_create(one.stored_as or one.type for one in SUBJECTS.values()))
        rows = engine.sql("FROM typed").to_arrow_table()
    shards = [rows.slice(at, SHARD_ROWS) for at in range(0, len(rows), SHARD_ROWS)]
    retyped = Column(name="u", type="UUID"), Column(name="e", type=SUBJECTS["e"].stored_as)
    database = world.serve("acme", {"typed": (1, shards)}, retyped=retyped).database
    database.execute("SET GLOBAL TimeZone = 'UTC'")

    def stats(table: str, name: str) -> ColumnStats:
        bounds = f"min({name})::VARCHAR, max({name})::VARCHAR, count(*) - count({name})"
        ((lower, upper, nulls),) = database.execute(f"SELECT {bounds} FROM {table}").fetchall()
        return ColumnStats(name=name, lower=lower, upper=upper, null_count=nulls)

    (epoch,) = read_view(world.store).records(Epoch)
    measured = (
        replace(one, stats=tuple(stats(table, name) for name in SUBJECTS))
        for one in epoch.shards
        for table in [f"{shard_database(one.shard_id)}.main.data"]
    )
    put_record(world.store, replace(epoch, shards=tuple(measured)))


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with closing(World(protocol=WireProtocol.POSTGRES)) as world:
        world.tenant("acme", QUOTA)
        _serve(world)
        world.start()
        yield world


@pytest.fixture(scope="module")
def pair(world: World) -> Iterator[Pair]:
    with real_postgres() as real, connect(world) as ours:
        real.execute("CREATE TYPE level AS ENUM ('low', 'medium', 'high')")
        real.execute(_create(one.type for one in SUBJECTS.values()))
        yield ours, real


@dataclass(frozen=True)
class Case:
    construct: str
    column: str
    a: str
    b: str = ""
    other: str = ""
    mode: str = "literal"
    zone: str = "UTC"

    def statement(self, real: psycopg.Connection) -> tuple[str, list[Parameter]]:
        """Return the SQL and its parameters. `real` provides type OIDs and binary values."""
        kind = SUBJECTS[self.column].type.partition("(")[0]
        items = (re.sub(r'["\\]', r"\\\g<0>", one) for one in (self.a, self.b))
        given = {"a": self.a, "b": self.b, "array": '{{"{}", "{}"}}'.format(*items)}
        written, parameters = {}, []
        for name, text in given.items():
            written[name] = quoted_text(text)
            if self.mode == "literal" or f"{{{name}}}" not in self.construct:
                continue
            cast = f"{kind}[]" if name == "array" else kind
            sent = real.pgconn.exec_params(
                f"SELECT {written[name]}::{cast}".encode(), [], result_format=1
            )
            is_binary = "binary" in self.mode and sent.ntuples > 0
            oid = real.adapters.types.get_oid(cast) if "typed" in self.mode else 0
            data = sent.get_value(0, 0) if is_binary else text.encode()
            parameters.append(Parameter(data, oid, is_binary))
            written[name] = f"${len(parameters)}"
        sql = self.construct.format(x=self.column, other=self.other, type=kind, **written)
        return sql, parameters

    def may_be_rejected(self, error: Outcome) -> bool:
        """Return whether `error` is an acceptable response to a query that PostgreSQL runs."""
        if self.a in SUBJECTS[self.column].exotic.split("|"):
            return True
        # The documentation lists these limits: the years 1 to 9999, 38 digits, and numeric NaN.
        is_extreme = self.zone != "UTC" and re.search("0001-|9999-", self.a + self.b)
        is_long = max(len(self.a), len(self.b)) > 20 and "DECIMAL(38," in error.message
        is_not_finite = re.search("combined with NaN|(inf|nan) to DECIMAL", error.message)
        orders_enum_arrays = self.column == "e" and "] >= " in self.construct
        return bool(is_extreme or is_long or is_not_finite or orders_enum_arrays)


def _only_in(one: Outcome, other: Outcome) -> str:
    rows = [row for row in one.rows or () if row not in (other.rows or ())]
    return one.message or f"{rows[:2]} of the types {one.types}"


def assert_all_same(pair: Pair, cases: Iterable[Case]) -> None:
    """Assert that each case has the same rows on both servers, or fails on both."""
    different = []
    for case in cases:
        for connection in pair:
            if connection.info.parameter_status("TimeZone") != case.zone:
                connection.execute(f"SET TimeZone = '{case.zone}'")
        sql, parameters = case.statement(pair[1])
        ours, real = (outcome(connection, sql, parameters) for connection in pair)
        if ours.sqlstate:
            is_same = ours.sqlstate != "XX000" and (real.sqlstate or case.may_be_rejected(ours))
        elif case.column == "e":  # The gateway reports an ENUM as text, and lets it meet text.
            is_same = ours.rows == real.rows or real.sqlstate in ("42804", "42883")
        else:
            is_same = ours == real
        if not is_same:
            given = f" with {case.a!r}, {case.b!r} as {case.mode}" if parameters else ""
            different.append(
                f"{sql!r}{given} in {case.zone}: {_only_in(ours, real)} != {_only_in(real, ours)}"
            )
    assert not different, "\n".join(different)


def _is_possible(case: Case) -> bool:
    """Return False if the case names an ENUM's type, which the gateway reports as text."""
    names_type = "{type}" in case.construct or case.mode not in ("literal", "text")
    return case.column != "e" or not names_type


@pytest.mark.parametrize("column", ["d", "tz", "c", "v", "i", "n", "r", "f", "y", "u", "x"])
def test_every_spelling_is_read_as_in_postgresql(pair: Pair, column: str) -> None:
    subject = SUBJECTS[column]
    spellings = f"{subject.common}|{subject.exotic}".split("|")
    construct = "SELECT id, {x} < {a}, {x} = {a}, coalesce({x}, {a}) FROM typed"
    assert_all_same(pair, (Case(construct, column, one) for one in spellings))


def test_every_construct_reads_the_end_of_a_day_as_postgresql_does(pair: Pair) -> None:
    late, noon = "2025-03-31 23:59:59.9999999", "2025-03-30 12:00"
    modes = zip(CONSTRUCTS, cycle(MODES))
    assert_all_same(pair, (Case(one, "d", late, noon, "ts", mode) for one, mode in modes))


@pytest.mark.parametrize(
    "case",
    [
        Case(
            "SELECT id FROM typed WHERE {x} BETWEEN {a} AND {other}",
            "d",
            "2025-03-31 12:00",
            other="TIMESTAMP '2026-01-01'",
        ),
        Case("SELECT id FROM typed WHERE {x} BETWEEN {a} AND 1", "r", "0.1"),
        Case(
            "SELECT id FROM typed WHERE {x} BETWEEN 9007199254740993 AND {a}::float8", "b", "1e20"
        ),
        Case("SELECT id FROM typed WHERE {x} IN ({a}, ts)", "d", "2025-03-31 12:00"),
        Case("SELECT id FROM typed WHERE {x} IN ({a}, f, 0.3)", "r", "0.1"),
        Case("SELECT id FROM typed WHERE {x} IN ({a}, {b})", "wide", "NaN", "9007199254740993"),
        Case("SELECT id FROM typed WHERE {a} IN ({x}, ts)", "d", "2025-03-31", mode="text"),
        Case(
            "SELECT id FROM typed WHERE {x} = ANY (ARRAY[{a}]::date[])", "d", "epoch", mode="binary"
        ),
        Case("SELECT id FROM typed WHERE {x} IN (SELECT {a}::numeric(38, 1))", "n", "0.1"),
        Case("SELECT id, ARRAY[{x}] = ARRAY[{a}::numeric] FROM typed", "n", "0.1"),
        Case("SELECT id, greatest({x}, {a}), least({x}, {a}) FROM typed", "v", "36 hours"),
        Case("SELECT id, lag({x}, 1, {a}) OVER (ORDER BY id) FROM typed", "n", "1e20"),
        Case("SELECT id, coalesce({x}, {a}) FROM typed", "n", "NaN", mode="typed binary"),
        Case("SELECT id, coalesce({x}, {a}) FROM typed", "wide", "NaN"),
        Case("SELECT id, nullif(i, {a}::real), nullif('a'::varchar, t) FROM typed", "r", "1"),
    ],
    ids=lambda case: case.construct,
)
def test_operands_of_different_types_match_postgresql(pair: Pair, case: Case) -> None:
    assert_all_same(pair, [case])


def test_comparison_with_a_literal_prunes_shards(world: World, pair: Pair) -> None:
    construct = "SELECT id FROM typed WHERE {x} < {a}"
    assert_all_same(pair, [Case(construct, "d", "1999-12-31 24:00")])
    assert world.executors[0].tickets[-1].sql.count('"data"') == 1


def _random_cases(rng: random.Random) -> Iterator[Case]:
    while True:
        column = rng.choice([*SUBJECTS])
        subject = SUBJECTS[column]
        common = subject.common.split("|")
        case = Case(
            rng.choice(CONSTRUCTS),
            column,
            "",
            other=rng.choice(subject.others.split("|")),
            mode=rng.choice(("literal", "literal", *MODES)),
            zone=rng.choice(("UTC", "UTC", "Europe/Berlin", "America/St_Johns")),
        )
        # The repetitions have the same fingerprint, so they use the cached translation.
        for _ in range(3 * _is_possible(case)):
            spellings = common if rng.random() < 0.85 else subject.exotic.split("|")
            yield replace(case, a=rng.choice(spellings), b=rng.choice(common))


def test_random_comparisons_match_postgresql(pair: Pair) -> None:
    cases = _random_cases(random.Random(SEED))
    assert_all_same(pair, (next(cases) for _ in range(QUERIES)))
