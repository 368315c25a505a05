"""`accel://` against a gateway. tests/tools runs this file again under SQLAlchemy 1.4."""

from __future__ import annotations

import datetime as dt
import shutil
import subprocess
import sys
import threading
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import pytest
import sqlalchemy as sa
from base_install import PROJECT, declared, register_dialects, run_with_base
from gateway_world import World, flights
from waiting import wait_until

from accel_dask import __version__
from accel_dask.client.drivers import dbapi
from accel_dask.client.drivers.estimate import estimate_of
from accel_dask.errors import QueryCancelled
from accel_dask.model.tenant import Quota

pytestmark = pytest.mark.conformance
needs_2 = pytest.mark.skipif(sa.__version__ < "2", reason="needs SQLAlchemy 2")

SUPERSET = PROJECT.parent / "integrations" / "superset"
VALUES = {
    "BOOLEAN": True,
    "TINYINT": -128,
    "INTEGER": 7,
    "UBIGINT": 2**64 - 1,
    "FLOAT": 0.5,
    "DOUBLE": 0.1 + 0.2,
    "DECIMAL(20, 3)": Decimal("-12345678901234567.125"),
    "VARCHAR": "it's 100% \\ ? :a -- ü",
    "BLOB": b"\0'\\\xff",
    "DATE": dt.date(2024, 2, 29),
    "TIME": dt.time(1, 2, 3, 4),
    "TIMESTAMP": dt.datetime.fromisoformat("2024-02-29 01:02:03.000004"),
    "TIMESTAMP WITH TIME ZONE": dt.datetime.fromisoformat("2024-02-29 01:02:03+05:30"),
    "INTERVAL": dt.timedelta(days=-2, microseconds=5),
    "INTEGER[]": [1, -2],
}


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    columns = ", ".join(f'CAST(? AS {kind}) AS "{kind}"' for kind in VALUES)
    kinds = duckdb.sql(f"SELECT {columns}", params=list(VALUES.values())).to_arrow_table()
    made = World()
    made.tenant("acme", Quota(deadline_ms=120_000, logins_per_second=1000))
    made.tenant("rival")
    made.serve("acme", {"flights": (1, [flights()[:60], flights()[60:]]), "kinds": (1, [kinds])})
    made.serve("rival", {"secrets": (1, [flights()])})
    made.start()
    yield made
    made.close()


@pytest.fixture(scope="module")
def engine(world: World) -> Iterator[Any]:
    register_dialects()
    made = sa.create_engine(world.url.replace("grpc://", "accel://acme:secret-of-acme@") + "/")
    yield made
    made.dispose()


@pytest.fixture
def cursor(world: World) -> Iterator[dbapi.Cursor]:
    with dbapi.connect(world.url, user="acme", token="secret-of-acme") as connection:
        yield connection.cursor()


def rows(engine: Any, statement: Any) -> list[tuple[Any, ...]]:
    with engine.connect() as connection:
        return [tuple(row) for row in connection.execute(statement)]


def reflected(engine: Any, name: str) -> Any:
    return sa.Table(name, sa.MetaData(), schema="acme", autoload_with=engine).c


def test_reflection_shows_only_the_users_tenant(engine: Any) -> None:
    inspector, everything = sa.inspect(engine), sa.MetaData()
    everything.reflect(engine)
    assert sorted(everything.tables) == ["flights", "kinds"]
    assert inspector.get_schema_names() == ["acme"]
    assert inspector.get_table_names("rival") == inspector.get_view_names() == []
    assert inspector.has_table("flights")
    for name, schema in [("secrets", "rival"), ("flights", "rival"), ("fl_ghts", None)]:
        assert not inspector.has_table(name, schema)
        with pytest.raises(sa.exc.NoSuchTableError):
            inspector.get_columns(name, schema)


@pytest.mark.parametrize("kind", VALUES)
def test_reflected_type_round_trips_its_value(engine: Any, kind: str) -> None:
    column, value = reflected(engine, "kinds")[kind], VALUES[kind]
    assert column.type.compile(engine.dialect) == kind
    query = sa.select(column).where(column == value)
    ((found,),) = rows(engine, query)
    assert (found, type(found)) == (value, type(value))
    if not isinstance(value, list):  # as Superset sends it
        text = str(query.compile(engine, compile_kwargs={"literal_binds": True}))
        with engine.connect() as connection:
            assert connection.exec_driver_sql(text).scalar() == value


@pytest.mark.parametrize(
    "value",
    [None, "", "a\0'b", "\\'", 1e-7, 1.5, float("-inf"), pd.Timestamp(1), [["a"], [None]], -5],
    ids=ascii,
)
def test_parameter_round_trips(cursor: dbapi.Cursor, value: Any) -> None:
    ((found,),) = cursor.execute("SELECT ? AS v FROM kinds", [value])
    assert (found, type(found)) == (value, type(value))


def test_question_marks_in_strings_names_and_comments_are_not_parameters(
    cursor: dbapi.Cursor,
) -> None:
    cursor.execute("""SELECT '?''?' AS "?", /* ? /* ? */ ' */ 1-? AS n -- ?""", [-2])
    assert cursor.fetchall() == [("?'?", 3)]


@pytest.mark.parametrize("values", [[1, 2], {"a": 1}, "a", [object()]])
def test_invalid_parameters_are_rejected(cursor: dbapi.Cursor, values: Any) -> None:
    with pytest.raises(dbapi.ProgrammingError, match=r"(?i)parameter"):
        cursor.execute("SELECT ?", values)


def test_expressions_match_python_semantics(engine: Any) -> None:
    c = reflected(engine, "flights")
    ids, rest = sa.select(c.id).order_by(c.id), (c.id % 3).label("pivot")
    for query, expected in [
        (ids.offset(97), range(97, 100)),
        (ids.limit(2).offset(5), [5, 6]),
        (ids.where(c.id.in_([])), []),
        (ids.where(c.carrier.not_in([])), range(100)),
        (ids.where(sa.tuple_(c.id, c.carrier).in_([(1, "C1"), (2, "C1")])), [1]),
        (ids.where(c.carrier.ilike("c1%")), range(1, 100, 3)),
        (ids.where(c.carrier.contains("_", autoescape=True)), []),
        (ids.where(~c.carrier.regexp_match("c[01]", flags="i")), range(2, 100, 3)),
        (sa.select(rest).group_by(rest).order_by(rest), range(3)),
        (sa.select(sa.cast(sa.literal("0.1"), sa.Float)), [0.1]),
    ]:
        assert [value for (value,) in rows(engine, query)] == list(expected), query


@needs_2
def test_division_keeps_its_digits(engine: Any) -> None:
    query = sa.select(sa.literal(2**62 + 2) // 2, sa.literal(7) / 2, sa.literal(7.5) // 2)
    assert rows(engine, query) == [(2**61 + 1, 3.5, 3)]


@needs_2
def test_pandas_reads_tables_and_queries(engine: Any) -> None:
    whole = pd.read_sql_table("flights", engine).sort_values("id", ignore_index=True)
    pd.testing.assert_frame_equal(whole, flights().to_pandas(), check_dtype=False)
    assert len(pd.read_sql("SELECT id FROM flights WHERE carrier LIKE '%1'", engine)) == 33


@pytest.mark.parametrize(
    ("sql", "error", "text"),
    [
        ("SELECT * FROM secrets", sa.exc.ProgrammingError, "UNKNOWN_TABLE"),
        ("DELETE FROM flights", sa.exc.NotSupportedError, "READ_ONLY"),
        ("SELECT CAST('infinity' AS DATE) FROM kinds", sa.exc.DataError, "VARCHAR"),
    ],
)
def test_errors_map_to_sqlalchemy_classes(engine: Any, sql: str, error: Any, text: str) -> None:
    with pytest.raises(error, match=text):
        rows(engine, sa.text(sql))


def test_failed_query_discards_previous_rows(cursor: dbapi.Cursor) -> None:
    assert cursor.execute("SELECT id FROM flights ORDER BY id").fetchmany(2) == [(0,), (1,)]
    with pytest.raises(dbapi.ProgrammingError):
        cursor.execute("SELECT missing FROM flights")
    with pytest.raises(dbapi.InterfaceError):
        cursor.fetchall()


def test_a_wrong_token_is_refused(engine: Any) -> None:
    with pytest.raises(sa.exc.OperationalError, match="UNAUTHENTICATED"):
        sa.create_engine(engine.url.set(password="wrong")).connect()


@pytest.mark.parametrize("end", ["?ssl=true", "?tls=maybe", "?tls=1&tls=0", "rival"])
def test_unknown_url_parts_are_rejected(engine: Any, end: str) -> None:
    with pytest.raises(sa.exc.ArgumentError):
        sa.create_engine(f"accel://a:b@localhost/{end}")


def test_url_options_take_effect(engine: Any, world: World) -> None:
    limited = sa.create_engine(engine.url.set(query={"timeout_ms": "98765"}))
    assert "limits: 98765 ms" in str(rows(limited, sa.text("EXPLAIN SELECT id FROM flights")))
    limited.dispose()
    with pytest.raises(sa.exc.OperationalError, match=r"grpc\+tls://"):
        sa.create_engine(engine.url.set(query={"tls": "true"})).connect()


def test_another_connection_cancels_a_query(
    world: World, cursor: dbapi.Cursor, monkeypatch: pytest.MonkeyPatch
) -> None:
    executor, arrived, release = world.executors[0], threading.Event(), threading.Event()
    monkeypatch.setattr(executor, "before", lambda _: (arrived.set(), release.wait(60)))
    assert not cursor.cancel()
    with ThreadPoolExecutor() as pool:
        running = pool.submit(cursor.execute, "SELECT sum(id) FROM flights")
        assert arrived.wait(60)
        with dbapi.connect(world.url, user="acme", token="secret-of-acme") as other:
            assert other.cancel(cursor.request)
        assert isinstance(running.exception(60).__cause__, QueryCancelled)
    wait_until(executor.is_gone[executor.tickets[-1].query_id], 60)
    release.set()


@pytest.mark.parametrize(
    ("level", "first", "seen"),
    [("AUTOCOMMIT", "SELECT 1", 2), ("AUTOCOMMIT", "begin", 1), ("REPEATABLE READ", "SELECT 1", 1)],
)
def test_a_transaction_keeps_its_epoch_and_the_pool_ends_it(
    world: World, engine: Any, level: str, first: str, seen: int
) -> None:
    tenant, version = f"t{len(world.executors)}", sa.text("SELECT max(version) FROM flights")
    own = sa.create_engine(engine.url.set(username=tenant, password=world.tenant(tenant)))
    world.serve(tenant, {"flights": (1, [flights(1)])})
    with own.execution_options(isolation_level=level).connect() as connection:
        connection.exec_driver_sql(first)
        assert connection.scalar(version) == 1
        world.serve(tenant, {"flights": (2, [flights(2)])}, generation=2)
        world.retire(tenant, "flights", 1)
        world.wait_applied()
        assert connection.scalar(version) == seen
    assert rows(own, version) == [(2,)]
    own.dispose()


def test_cost_estimate_matches_the_plan(cursor: dbapi.Cursor) -> None:
    cursor.execute("EXPLAIN SELECT id FROM flights ORDER BY delay LIMIT 5")
    assert estimate_of(line for (line,) in cursor) == {
        "Shards read": "acme.flights: 2 of 2",
        "Rows scanned, at most": "100",
        "Bytes of source files": "0",
        "Rows returned, at most": "5",
        "Rollups": "-",
    }


@pytest.fixture
def superset_project() -> dict[str, Any]:
    """Return the `project` table of the distribution for Superset."""
    return dict(tomllib.loads((SUPERSET / "pyproject.toml").read_text())["project"])


def test_superset_distribution_works_with_only_its_own_files_and_requirements(
    superset_project: dict[str, Any], tmp_path: Path
) -> None:
    shutil.copytree(
        PROJECT.parent / "accel_dask",
        tmp_path / "accel_dask_superset",
        ignore=shutil.ignore_patterns("__pycache__"),
    )
    subprocess.run((sys.executable, SUPERSET / "rename_imports.py", tmp_path), check=True)
    for group in superset_project["entry-points"].values():
        for target in group.values():
            assert (tmp_path / f"{target.partition(':')[0].replace('.', '/')}.py").is_file()
    code = """
sys.modules["accel_dask"] = None
import accel_dask_superset.client.drivers.estimate, accel_dask_superset.client.drivers.sqlalchemy
import ast, inspect

for name, module in list(sys.modules.items()):
    if name.startswith("accel_dask_superset"):  # Superset runs on an older Python than the server.
        ast.parse(inspect.getsource(module), name, feature_version=(3, 11))
"""
    done = run_with_base(code, requirements=superset_project["dependencies"], cwd=tmp_path)
    assert done.returncode == 0, done.stderr


def test_superset_distribution_has_the_same_version_and_dialects(
    superset_project: dict[str, Any],
) -> None:
    group = "sqlalchemy.dialects"
    assert superset_project["version"] == __version__
    assert superset_project["entry-points"][group] == {
        name: target.replace("accel_dask.", "accel_dask_superset.")
        for name, target in declared()["entry-points"][group].items()
    }
