"""DuckDB evaluates each expression that counts as leakproof on extreme values without an error."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import duckdb
import pytest

from accel_dask.access.leakproof import Conditions
from accel_dask.access.relations import dataset_relation, names_of, parse_definition
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.sql.functions.records import Accumulation
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.nodes import conjuncts_of

ACME = TenantId("acme")
INFINITIES = ["infinity", "-infinity"]
# The documentation states that dates near the limits of TIMESTAMP are an exception.
TIMES = ["290000-12-31", "290000-01-01 (BC)", *INFINITIES]
NUMBERS = {
    "TINYINT": ["-128", "127"],
    "BIGINT": [str(-(2**63)), str(2**63 - 1)],
    "UBIGINT": ["0", str(2**64 - 1)],
    "HUGEINT": [str(-(2**127)), str(2**127 - 1)],
    "FLOAT": ["3.4e38", "nan", "-inf"],
    "DOUBLE": ["1.7e308", "nan", "-inf"],
    "DECIMAL(18,17)": ["9." + "9" * 17],
    "DECIMAL(30,10)": ["9" * 20],
    "DECIMAL(38,0)": ["9" * 38],
}
FAMILIES = {
    "numbers": (
        NUMBERS,
        [
            "{}", "{}::DOUBLE", "{}::BIGINT", "coalesce({}, 9999::BIGINT)", "{}::DECIMAL(20,1)",
            "trunc({})", "trunc({})::INTEGER",
        ],
        [
            "-1", "9" * 19, f"{'9' * 19}.{'9' * 18}", f"-0.{'0' * 17}1", "0.5", "9999::SMALLINT",
            "0.5::DOUBLE", "'1'",
        ],
    ),
    "times": (
        {
            **dict.fromkeys(["DATE", "TIMESTAMP", "TIMESTAMP_S", "TIMESTAMP_MS"], TIMES),
            "TIMESTAMP WITH TIME ZONE": TIMES,
            "TIMESTAMP_NS": ["1677-09-22 00:00:01", "2262-04-11 23:47:16", *INFINITIES],
        },
        [
            "{}", "{}::DATE", "{}::TIMESTAMP", "{}::TIMESTAMPTZ", "date_trunc('year', {})",
            "date_trunc('week', {})", "date_trunc('second', {})", "year({})",
            "extract(week FROM {})", "extract(hour FROM {})", "date({})",
            "date_part('hour', {})", "timezone('Asia/Tokyo', {})", "date_trunc('century', {})",
            "isinf({})", "TRY_CAST({}::VARCHAR AS DOUBLE)", "(year({}))::DECIMAL(7,0)",
            "hour({})", "minute({})", "dayofweek({})", "isodow({})", "dayofyear({})", "epoch({})",
            "extract(epoch FROM {})", "date_part('dow', {})", "date_part('epoch', {})",
            "epoch_us({})::DOUBLE / 1000", "epoch_us({})::DOUBLE / 1.5",
            "extract(doy FROM {})", "epoch_us({})::DOUBLE / 1e6", "strftime({}, '%Y-%m-%d %H')",
            "year({})::INTEGER", "trunc(extract(year FROM {}))::INTEGER",
            "trunc(extract(epoch FROM {}))::INTEGER", "date_part('epoch', {})::INTEGER",
            "({} + INTERVAL 10 YEAR)", "({} - INTERVAL '2 hours')", "({} - 4000)",
        ],
        [
            "1", "'0001-01-01'", "'2200-12-31T23:59:59.999999999+14:59'", "DATE '9999-12-31'",
            "TIMESTAMPTZ '1900-01-01 00:00' - INTERVAL 50 YEAR",
            "DATE '2200-01-01' + INTERVAL 20000 YEAR",
            "timezone('Asia/Tokyo', TIMESTAMP '2026-01-01')",
        ],
    ),
    "strings": (
        {"VARCHAR": ["", "\\", "%\\", "İ\U0010ffff"], "ENUM('a', 'b')": ["a", "b"]},
        [
            "{}", "lower({})", "upper({})", "trim({})", "{}::VARCHAR", "({} COLLATE NOACCENT)",
            "substring({}, 9999, 9999)", "right({}, 0)", "replace({}, '%', '')", "length({})",
            "strip_accents({})", "icu_sort_key({}, 'und-u-ks-level1')",
            "octet_length(encode({}))", "TRY_CAST({} AS DOUBLE)", "strpos({}, '')",
            "position('%' IN {})", "trim({}, '')", "ltrim({})", "rtrim({}, '%İ')",
        ],
        [
            "'x'", "'\\'", "'2026-01-01'", "lower('X')", "icu_sort_key('x', 'und-u-ks-level1')",
            "1", "NULL",
        ],
    ),
}  # fmt: skip
VALUES = {
    **{kind: values for types, _, _ in FAMILIES.values() for kind, values in types.items()},
    "INTEGER": ["-1", "0", str(2**31 - 1)],
    "BOOLEAN": ["true", "false"],
    "BLOB": ["", "\\xFF"],
    "INTERVAL": ["2147483647 months", "-2147483647 days", "2562047788 hours"],
}
FAIL_WHEN_FINALIZED = {"kurtosis", "kurtosis_pop", "mad", "skewness"}
"""Only the groups of visible rows are finalized, so such an error reveals nothing."""


def conditions(operand: str, others: list[str], *, are_strings: bool) -> Iterator[str]:
    for other, following in zip(others, [*others[1:], others[0]], strict=True):
        yield f"{operand} < {other}"
        yield f"{operand} IN ({other}, {following})"
        yield f"{operand} BETWEEN {other} AND {following}"
        if are_strings:
            yield f"{operand} ILIKE {other}"
            yield f"{operand} LIKE {other} ESCAPE '\\'"


def errors(database: duckdb.DuckDBPyConnection, candidates: list[str]) -> Iterator[tuple[str, str]]:
    """Yield each candidate that fails when it is evaluated, and its error."""
    try:
        database.execute(f"SELECT {', '.join(candidates)} FROM t").fetchall()
    except duckdb.Error as error:
        if len(candidates) > 1:
            yield from errors(database, candidates[::2])
            yield from errors(database, candidates[1::2])
        elif not isinstance(error, duckdb.BinderException):  # That does not depend on any row.
            yield candidates[0], str(error).splitlines()[0]


@pytest.mark.parametrize("family", FAMILIES)
def test_leakproof_condition_does_not_fail(family: str) -> None:
    values, functions, constants = FAMILIES[family]
    columns = tuple(Column(name=f"c{n}", type=kind) for n, kind in enumerate(values))
    table = dataset_relation(DatasetId(ACME, "t"), columns)
    others, accepted = [*constants, *(column.name for column in columns)], list[str]()
    for operand in (function.format(column.name) for function in functions for column in columns):
        candidates = list(conditions(operand, others, are_strings=family == "strings"))
        parsed = parse_definition(f"FROM t WHERE ({') AND ('.join(candidates)})", ACME)
        judge = Conditions(names_of(parsed, [table]), lambda _: True, {})
        nodes = conjuncts_of(parsed.tree.args["where"].this)
        accepted += [
            c for c, node in zip(candidates, nodes, strict=True) if judge.is_leakproof(node)
        ]
    assert len(accepted) > 100
    with closing(duckdb.connect(config={"threads": 1})) as database:
        database.execute("SET TimeZone = 'UTC'")
        lists = (f"unnest($v{n}::VARCHAR[])::{kind} AS c{n}" for n, kind in enumerate(values))
        parameters = {f"v{n}": listed for n, listed in enumerate(values.values())}
        database.execute(f"CREATE TABLE t AS SELECT {', '.join(lists)}", parameters)
        batches = (accepted[at : at + 32] for at in range(0, len(accepted), 32))
        failed = [failure for batch in batches for failure in errors(database, batch)]
        assert not failed, "\n".join(map(str, failed))


def claims(kind: str) -> Iterator[str]:
    """Yield the calls on a column `x` that cannot fail according to the function table."""
    for name, row in FUNCTIONS.items():
        if kind in map(str, row.leakproof):
            yield f"{name}(x)"
        if row.accumulation is Accumulation.INFALLIBLE:
            call = f"{name}({', '.join('x' * row.arity)})"
            yield f"{call} EXPORT_STATE" if name in FAIL_WHEN_FINALIZED else call


def test_every_leakproof_type_has_extreme_values() -> None:
    assert {str(kind) for row in FUNCTIONS.values() for kind in row.leakproof} <= VALUES.keys()


@pytest.mark.parametrize("kind", VALUES)
def test_function_that_is_declared_safe_does_not_fail(kind: str) -> None:
    with closing(duckdb.connect(config={"threads": 1})) as database:
        database.execute("SET TimeZone = 'UTC'")
        rows = f"SELECT unnest(?::VARCHAR[])::{kind} AS x FROM range(3)"
        database.execute(f"CREATE TABLE t AS {rows}", [VALUES[kind]])
        # Python cannot represent some of the results.
        failed = [
            failure for call in claims(kind) for failure in errors(database, [f"hash({call})"])
        ]
        assert not failed, "\n".join(map(str, failed))
