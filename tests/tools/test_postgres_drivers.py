"""PostgreSQL clients that need their own environment. See scripts/tools/postgres.sh."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from gateway_world import World
from postgres_world import TOKEN, postgres_world, url_of

pytestmark = pytest.mark.tools

TOOLS = Path(sys.prefix, "tools", "postgres")
SQLALCHEMY = """
import sys, sqlalchemy as sa
engine = sa.create_engine(sys.argv[1])
found = sa.inspect(engine)
print(sa.__version__[:3], found.get_schema_names(), sorted(found.get_table_names("acme")))
print(found.get_view_names(), found.get_foreign_table_names(), found.get_indexes("kinds", "acme"))
kinds = sa.Table("kinds", sa.MetaData(), autoload_with=engine)
print(kinds.c.n.type, engine.execute(sa.select(kinds.c.Up).where(kinds.c.id == 1)).all())
"""
NODE = """
const client = new (require("pg").Client)(process.argv[1]);
(async () => {
  await client.connect();
  const text = "SELECT b, n, y, tz, v, a FROM kinds WHERE id = ANY($1) AND tz > $2";
  const { rows } = await client.query({ name: "kept", text, values: [[1, 4], new Date(0)] });
  console.log(JSON.stringify(rows));
  await client.query("SELECT nothing").catch((error) => console.log(error.code));
  await client.end();
})();
"""


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with postgres_world() as running:
        yield running


def lines_of(*argv: str | Path, **environ: str) -> list[str]:
    done = subprocess.run(
        argv, cwd=TOOLS, env=os.environ | environ, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


def test_sqlalchemy_1_4_reflects(world: World) -> None:
    assert lines_of(sys.executable, "-c", SQLALCHEMY, url_of(world), PYTHONPATH="python") == [
        "1.4 ['acme', 'information_schema'] ['flights', 'kinds', 'nested']",
        "[] [] []",
        "NUMERIC(12, 3) [('12',)]",
    ]


def test_pg_of_npm_sends_parameters_and_reads_types(world: World) -> None:
    rows, state = lines_of("node", "-e", NODE, url_of(world))
    span = {"years": 1, "months": 2, "days": 3, "hours": 4, "minutes": 5, "seconds": 6}
    assert json.loads(rows) == [
        {
            "b": "9007199254740993",
            "n": "2.500",
            "y": True,
            "tz": "2024-10-27T00:30:10.250Z",
            "v": span | {"milliseconds": 500},
            "a": [1, 2, None],
        }
    ]
    assert state == "42703"


def test_pgjdbc_browses_prepares_and_fetches_in_its_own_time_zone(world: World) -> None:
    program = Path(__file__).with_name("PostgresClient.java")
    url = f"jdbc:postgresql://127.0.0.1:{world.port}/accel?user=acme&password={TOKEN}"
    java = "java", "-Duser.timezone=Europe/Berlin", "-cp", "java/usr/share/java/postgresql.jar"
    assert lines_of(*java, program, url) == [
        "[accel]", "[acme, information_schema, pg_catalog]", "[flights, kinds, nested]",
        "[int8, text, float8, int4]", "[]", "[]", "[]", "[]", "[]", "true true",
        "[0.300 2024-03-31 2024-03-30T23:15:00Z [7] numeric]", "2500", "25006",
    ]  # fmt: skip
