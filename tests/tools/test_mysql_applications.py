"""Data tools with their default settings over MySQL's protocol; see `scripts/tools/mysql.sh`.

Some tools hide errors, so every test also checks that the gateway rejected no statement.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from mysql_world import gateway

from flightsql_gateway.protocols.mysql.statements import Statements

__all__ = ["gateway"]
pytestmark = pytest.mark.tools
TOOLS = Path(sys.prefix) / "tools" / "mysql"


@pytest.fixture
def run(gateway, tmp_path, monkeypatch):
    """Return a function that runs a program and returns its output."""
    rejected = []
    monkeypatch.setattr(
        Statements, "record_error", lambda _, sql, error: rejected.append(f"{error}\n{sql}")
    )
    login = {
        "host": "127.0.0.1", "port": gateway.port, "user": "acme", "password": "secret-of-acme",
        "database": "acme",
    }  # fmt: skip
    environ = {
        "PATH": os.environ["PATH"], "HOME": str(tmp_path), "LANG": "C.UTF-8",
        "LOGIN": json.dumps(login), "URL": url(gateway), "NODE_PATH": str(TOOLS / "node_modules"),
    }  # fmt: skip

    def run(needed, *argv):
        if not (TOOLS / needed).exists():
            pytest.skip(f"scripts/tools/mysql.sh has not installed {needed}")
        program = "node" if needed.startswith("node_modules") else TOOLS / needed
        done = subprocess.run(
            [program, *argv], env=environ, cwd=tmp_path, stdin=subprocess.DEVNULL,
            capture_output=True, encoding="utf-8", errors="replace", timeout=120, check=False,
        )  # fmt: skip
        # Cube's query for primary keys uses an alias that it does not define.
        errors = [one for one in rejected if "'columns.table_schema'" not in one]
        if errors or done.returncode:
            pytest.fail("\n".join([*errors, done.stdout[-500:], done.stderr[-1000:]]))
        return done.stdout

    return run


def url(gateway):
    return f"mysql://acme:secret-of-acme@127.0.0.1:{gateway.port}/acme"


def test_polars_and_connectorx_read_tables(run):
    script = """if True:
        import os, connectorx, polars
        url = os.environ["URL"]
        print(*polars.read_database_uri("SELECT * FROM t", url).shape)
        parts = dict(partition_on="id", partition_num=3, return_type="arrow")
        print(*connectorx.read_sql(url, "SELECT * FROM flights", **parts).shape)
    """
    assert run("python/bin/python", "-c", script).split() == ["120", "13", "3000", "4"]


def test_mysqldump_writes_the_rows(run, gateway):
    login = ["--no-defaults", "-h127.0.0.1", f"-P{gateway.port}", "-uacme", "-psecret-of-acme"]
    dump = run("server/bin/mysqldump", *login, "--no-create-info", "acme")
    assert all(f"INSERT INTO `{table}` VALUES" in dump for table in ("flights", "t", "u"))
    assert "(2999,'C2',1499.5,1)" in dump
    assert "(' é😀',4," in dump


def test_mycli_queries_and_loads_its_completions(run, gateway):
    assert run("python/bin/mycli", url(gateway), "-e", "SELECT COUNT(*) n FROM u").split() == [
        "n",
        "12",
    ]
    script = """if True:
        import json, os
        from mycli.packages.execution.sql_execute import SQLExecute
        unset = dict.fromkeys(["socket", "character_set", "local_infile", "ssl"])
        server = SQLExecute(**json.loads(os.environ["LOGIN"]), **unset)
        for kind in (
            "databases tables indexed_columns enum_values foreign_keys functions procedures "
            "character_sets collations show_candidates users"
        ).split():
            list(getattr(server, kind)())
        print(*(column for table, column in server.table_columns() if table == "u"))
    """
    assert run("python/bin/python", "-c", script).split() == ["s", "id", "k"]


def test_harlequins_adapter_browses_searches_and_reads(run):
    script = """if True:
        import json, os
        from harlequin_mysql.adapter import HarlequinMySQLAdapter
        connection = HarlequinMySQLAdapter((), **json.loads(os.environ["LOGIN"])).connect()
        (database,) = connection.get_catalog().items
        tables = database.fetch_children()
        print(*(item.label for item in [*tables, *tables[-1].fetch_children()]))
        print(len(connection.search_catalog("carrier")))
        print(len(connection.execute("SELECT * FROM t").fetchall()))
    """
    assert run("python/bin/python", "-c", script).splitlines() == ["flights t u s id k", "1", "120"]


def test_malloy_opens_a_table_and_aggregates(run):
    script = """
        const {SingleConnectionRuntime} = require("@malloydata/malloy");
        const {MySQLConnection} = require("@malloydata/db-mysql");
        const connection = new MySQLConnection("db", JSON.parse(process.env.LOGIN));
        new SingleConnectionRuntime({connection}).loadQuery(`run: db.table('flights') -> {
            where: id < 4; group_by: carrier; aggregate: n is count(), total is delay.sum()
            order_by: carrier; limit: 2
        }`).run().then((result) => {
            console.log(JSON.stringify(result.data.toObject()));
            process.exit();
        });
    """
    assert json.loads(run("node_modules/@malloydata/db-mysql", "-e", script)) == [
        {"carrier": "C0", "n": 2, "total": 1.5},
        {"carrier": "C1", "n": 1, "total": 0.5},
    ]


def test_cubes_driver_browses_and_reads(run):
    script = """
        const {MySqlDriver} = require("@cubejs-backend/mysql-driver");
        const driver = new MySqlDriver(JSON.parse(process.env.LOGIN));
        (async () => {
            await driver.testConnection();
            const schemas = await driver.getSchemas();
            const tables = await driver.getTablesForSpecificSchemas(schemas);
            const columns = await driver.getColumnsForSpecificTables(tables);
            const {acme} = await driver.tablesSchema();
            const rows = await driver.query("SELECT COUNT(*) AS n FROM t WHERE id < ?", [5]);
            console.log(JSON.stringify([Object.keys(acme).sort(), columns.length, +rows[0].n]));
            process.exit();
        })();
    """
    found = json.loads(run("node_modules/@cubejs-backend/mysql-driver", "-e", script))
    assert found == [["flights", "t", "u"], 20, 5]


def test_drizzle_kit_pulls_the_schema(run, gateway, tmp_path):
    program = "node_modules/drizzle-kit/bin.cjs"
    run(program, TOOLS / program, "pull", "--dialect=mysql", f"--url={url(gateway)}", "--out=out")
    schema = (tmp_path / "out" / "schema.ts").read_text()
    assert 'mysqlTable("flights"' in schema
    assert "delay: double()" in schema
