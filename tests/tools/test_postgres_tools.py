"""Tools for PostgreSQL connect, browse and read with their default settings.

scripts/tools/postgres_tools.sh installs them.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from adbc_driver_postgresql import dbapi
from gateway_world import World
from postgres_oracle import real_postgres
from postgres_world import TOKEN, postgres_world, url_of

from flightsql_gateway.protocols.postgres.runner import Runner

pytestmark = pytest.mark.tools

TOOLS = Path(sys.prefix, "tools", "postgres_tools")
TABLES = "['flights', 'kinds', 'nested']"
COLUMNS = "['id', 'carrier', 'delay', 'version']"
CONNECTORX = """
import sys, connectorx, polars
url, sql = sys.argv[1], "SELECT id, carrier, delay FROM flights"
print(polars.read_database_uri(sql, url).shape)
for options in {"protocol": "csv"}, {"partition_on": "id", "partition_num": 2}:
    print(connectorx.read_sql(url, sql, return_type="polars", **options)["id"].sum())
print(*polars.read_database_uri("SELECT b, t, d, y, a FROM kinds WHERE id = 1", url).row(0))
"""
DUCKDB = """
import sys, duckdb, duckdb_extension_postgres_scanner as package, pathlib
[extension] = pathlib.Path(package.__file__).parent.rglob("*.duckdb_extension")
duckdb.execute(f"LOAD '{extension}'; ATTACH '{sys.argv[1]}' AS accel (TYPE postgres)")
print([row[2] for row in duckdb.sql("SHOW ALL TABLES").fetchall()])
print(duckdb.sql("SELECT count(*) FROM accel.acme.flights").fetchall())
print(duckdb.sql("SELECT sum(id) FROM accel.acme.flights WHERE id < 10").fetchall())
print(*duckdb.sql("SELECT b, n, t, d, a FROM accel.acme.kinds WHERE id = 1").fetchone())
"""
PGCLI = """
import sys
from pgcli.completion_refresher import CompletionRefresher
from pgcli.pgcompleter import PGCompleter
from pgcli.pgexecute import PGExecute
from prompt_toolkit.document import Document
server, completer = PGExecute(dsn=sys.argv[1]), PGCompleter()
for refresh in CompletionRefresher.refreshers.values():
    refresh(completer, server)
for text in "SELECT * FROM fligh", "SELECT * FROM flights WHERE carri":
    print(completer.get_completions(Document(text), None)[0].text)
print(list(next(server.run("SELECT count(*) FROM flights"))[1]))
"""
HARLEQUIN = """
import sys
from harlequin_postgres import HarlequinPostgresAdapter
server = HarlequinPostgresAdapter([sys.argv[1]]).connect()
[schema] = server.get_catalog().items[0].children
print([table.label for table in schema.children])
print([column.label for column in schema.children[0].fetch_children()])
print("work_mem" in [completion.label for completion in server.get_completions()])
print(server.execute("SELECT count(*) FROM flights").fetchall())
server.close()
"""
LANGCHAIN = """
import sys
from langchain_community.utilities import SQLDatabase
database = SQLDatabase.from_uri(sys.argv[1].replace(":", "+psycopg2:", 1), schema="public")
print(database.get_usable_table_names())
print("carrier TEXT" in database.get_table_info(["flights"]))
print(database.run("SELECT count(*) FROM flights"))
"""
PGADMIN = """
import importlib.util, sys
sys.path[:0] = importlib.util.find_spec("pgadmin4").submodule_search_locations
from pgAdmin4 import app
port, password = sys.argv[1:]
client = app.test_client()
def call(path, **body):
    reply = client.post(path, json=body) if body else client.get(path)
    assert reply.status_code == 200, (path, reply.text)
    return reply.json
def children(kind, path):
    nodes = call(f"/browser/{kind}/nodes/{path}/")["data"]
    print("found", [node["label"] for node in nodes])
    first = f"{path}/{nodes[0]['_id']}"
    call(f"/browser/{kind}/obj/{first}")
    return first
client.get("/", follow_redirects=True)
server = call(
    "/browser/server/obj/1/", name="accel", host="127.0.0.1", port=int(port), db="accel",
    username="acme", role=None, connection_params=[],
)["node"]["_id"]
call(f"/browser/server/connect/1/{server}", password=password)
children("column", children("table", children("schema", children("database", f"1/{server}"))))
"""
PGADMIN_SETTINGS = """
DATA_DIR = {directory!r}
SERVER_MODE = MASTER_PASSWORD_REQUIRED = UPGRADE_CHECK_ENABLED = WTF_CSRF_ENABLED = False
USE_OS_SECRET_STORAGE = False
"""
MALLOY = """
const { SingleConnectionRuntime } = require("@malloydata/malloy");
const { PostgresConnection } = require("@malloydata/db-postgres");
(async () => {
  const connection = new PostgresConnection({ name: "accel", connectionString: process.argv[1] });
  const runtime = new SingleConnectionRuntime({ connection });
  const query = `run: accel.table('public.flights') -> {
    where: id < 10; aggregate: n is count(), total is id.sum()
  }`;
  const [row] = (await runtime.loadQuery(query).run()).data.toObject();
  console.log(`${row.n} ${row.total}`);
  await connection.close();
})();
"""
EVIDENCE = """
(async () => {
  const run = require("@evidence-dev/postgres");
  const database = { connectionString: process.argv[1] };
  const result = await run("SELECT id, carrier FROM flights", database);
  let count = 0;
  for await (const batch of result.rows()) count += batch.length;
  console.log(count, result.columnTypes.map((column) => column.evidenceType).join());
  process.exit();
})();
"""


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with postgres_world() as running:
        yield running


@pytest.fixture(autouse=True)
def no_statement_is_rejected(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Fail if the gateway rejects a statement, because tools hide many such errors."""
    rejected: list[str] = []
    monkeypatch.setattr(
        Runner, "record_error", lambda _, sql, error: rejected.append(f"{error}\n{sql}")
    )
    yield
    if rejected:
        pytest.fail("\n\n".join(rejected), pytrace=False)


def lines_of(*argv: str | Path, **environ: str) -> list[str]:
    done = subprocess.run(
        argv,
        cwd=TOOLS / "npm",
        env=os.environ | environ,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


def python(program: str, world: World) -> list[str]:
    return lines_of(TOOLS / "clients/bin/python", "-c", program, url_of(world))


def test_psql_copies_to_a_file(world: World, tmp_path: Path) -> None:
    command = rf"\copy flights (id) TO '{tmp_path}/ids.csv' CSV HEADER"
    assert lines_of("psql", "-X", url_of(world), "-c", command) == ["COPY 2500"]
    assert sorted((tmp_path / "ids.csv").read_text().split()) == sorted(
        ["id", *map(str, range(2500))]
    )


def test_adbc_browses_and_reads(world: World) -> None:
    with dbapi.connect(url_of(world)) as connection, connection.cursor() as cursor:
        [catalog] = connection.adbc_get_objects().read_all().to_pylist()
        [schema] = catalog["catalog_db_schemas"]
        assert str(sorted(table["table_name"] for table in schema["db_schema_tables"])) == TABLES
        assert str(connection.adbc_get_table_schema("flights").names) == COLUMNS
        cursor.execute("SELECT * FROM flights")
        assert cursor.fetch_arrow_table().shape == (2500, 4)
        cursor.execute("SELECT b, n, t, a FROM kinds WHERE id = 1")
        assert cursor.fetchall() == [(9007199254740993, "2.500", "Straße 1", [1, 2, None])]


def test_connectorx_and_polars_read(world: World) -> None:
    assert python(CONNECTORX, world) == [
        "(2500, 3)",
        "3123750",
        "3123750",
        "9007199254740993 Straße 1 2024-02-29 True [1, 2, None]",
    ]


def test_duckdb_attaches(world: World) -> None:
    assert python(DUCKDB, world) == [
        TABLES,
        "[(2500,)]",
        "[(45,)]",
        "9007199254740993 2.500 Straße 1 2024-02-29 [1, 2, None]",
    ]


def test_pg_dump_writes_the_data_that_postgresql_has(world: World) -> None:
    def rows(dump: list[str], table: str) -> list[str]:
        start = next(at for at, line in enumerate(dump) if line.startswith(f"COPY {table} ("))
        return sorted(dump[start + 1 : dump.index("\\.", start)])

    ours = lines_of("pg_dump", "--data-only", url_of(world))
    with real_postgres() as real:
        url = f"postgresql://accel@127.0.0.1:{real.info.port}/accel"
        theirs = lines_of("pg_dump", "--data-only", url, PGTZ="UTC")
    assert rows(ours, "acme.kinds") == rows(theirs, "public.kinds")
    assert len(rows(ours, "acme.flights")) == 2500
    assert sum(line.startswith("COPY ") for line in ours) == 3


def test_postgres_fdw_imports_the_schema_and_reads(world: World) -> None:
    with real_postgres() as real:
        real.execute(f"""
            CREATE EXTENSION postgres_fdw;
            CREATE SERVER accel FOREIGN DATA WRAPPER postgres_fdw
                OPTIONS (host '127.0.0.1', port '{world.port}', dbname 'accel');
            CREATE USER MAPPING FOR accel SERVER accel OPTIONS (user 'acme', password '{TOKEN}');
            IMPORT FOREIGN SCHEMA public LIMIT TO (flights) FROM SERVER accel INTO public""")
        assert real.execute("SELECT sum(id) FROM flights WHERE id < 10").fetchall() == [(45,)]


def test_pgcli_completes(world: World) -> None:
    assert python(PGCLI, world) == ["flights", "carrier", "[(2500,)]"]


def test_harlequin_browses_and_completes(world: World) -> None:
    assert python(HARLEQUIN, world) == [TABLES, COLUMNS, "True", "[(2500,)]"]


def test_langchain_describes_the_schema_public(world: World) -> None:
    assert python(LANGCHAIN, world) == [TABLES, "True", "[(2500,)]"]


def test_pgadmin_browses(world: World, tmp_path: Path) -> None:
    (tmp_path / "config_local.py").write_text(PGADMIN_SETTINGS.format(directory=str(tmp_path)))
    argv = TOOLS / "pgadmin/bin/python", "-c", PGADMIN, str(world.port), TOKEN
    lines = lines_of(*argv, PYTHONPATH=str(tmp_path), HOME=str(tmp_path))
    found = [line.removeprefix("found ") for line in lines if line.startswith("found ")]
    assert found == ["['accel']", "['acme']", TABLES, COLUMNS]


def test_malloy_runs_a_query(world: World) -> None:
    assert lines_of("node", "-e", MALLOY, url_of(world)) == ["10 45"]


def test_drizzle_kit_pulls_the_schema(world: World, tmp_path: Path) -> None:
    out = os.path.relpath(tmp_path, (TOOLS / "npm").resolve())
    options = "--dialect=postgresql", f"--url={url_of(world)}", f"--out={out}"
    lines_of("node", "node_modules/drizzle-kit/bin.cjs", "pull", *options)
    schema = (tmp_path / "schema.ts").read_text()
    assert 'pgTable("flights"' in schema
    assert "delay: doublePrecision()" in schema


def test_evidence_reads(world: World) -> None:
    assert lines_of("node", "-e", EVIDENCE, url_of(world)) == ["2500 number,string"]
