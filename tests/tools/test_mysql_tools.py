"""MySQL 8 itself, JDBC and Node.js against a gateway. `scripts/tools/mysql.sh` installs them."""

from __future__ import annotations

import getpass
import json
import random
import subprocess
import sys
from pathlib import Path

import pymysql
import pytest
from database_process import DatabaseProcess
from mysql_cases import IGNORING_CASE, ask, cases, collate, differences, load
from mysql_random import expression
from mysql_world import client, gateway
from waiting import wait_until

__all__ = ["client", "gateway"]
pytestmark = pytest.mark.tools
TOOLS = Path(sys.prefix) / "tools" / "mysql"


def installed(path: str) -> str:
    if not (TOOLS / path).exists():
        pytest.skip(f"scripts/tools/mysql.sh has not installed {path}")
    return str(TOOLS / path)


@pytest.fixture(scope="module")
def mysql8():
    argv = [installed("server/bin/mysqld"), "--no-defaults", f"--user={getpass.getuser()}"]
    process = DatabaseProcess("mysql")
    socket = f"{process.directory}/socket"
    argv += [f"--datadir={process.directory}/data", f"--socket={socket}", "--skip-networking"]
    try:
        process.initialise([*argv, "--initialize-insecure"])
        process.start([*argv, "--mysqlx=0"], Path(socket).exists)
        with pymysql.connect(unix_socket=socket, user="root", autocommit=True) as connection:
            ask(connection, "CREATE DATABASE acme")
            connection.select_db("acme")
            load(connection, "utf8mb4_0900_bin")
            # The tables have no keys from which MySQL could derive the ungrouped columns.
            ask(connection, "SET sql_mode = REPLACE(@@sql_mode, 'ONLY_FULL_GROUP_BY,', '')")
            yield connection
    finally:
        process.stop()


@pytest.mark.parametrize("subject", cases())
def test_names_types_values_and_order_match_mysql(client, mysql8, subject):
    collate(client, mysql8, f"utf8mb4_0900_{'ai_ci' if subject == IGNORING_CASE else 'bin'}")
    assert "\n".join(differences(client, mysql8, cases()[subject])) == ""


def test_random_expressions_have_the_values_that_mysql_gives(client, mysql8):
    collate(client, mysql8, "utf8mb4_0900_bin")
    rng, compared, wrong = random.Random(2), 0, []
    for _ in range(2500):
        sql = f"SELECT {expression(rng, rng.choice('NNSDB'))} FROM t ORDER BY id"
        try:
            ours, theirs = ([value for (value,) in ask(who, sql)] for who in (client, mysql8))
        except pymysql.Error:
            continue
        compared += 1
        if "NULL" in sql and float in map(type, theirs):  # In MySQL, NULL + 1 is a DOUBLE.
            ours = [value and float(value) for value in ours]
        if ours != [pytest.approx(v, rel=1e-9) if isinstance(v, float) else v for v in theirs]:
            wrong.append(sql)
    assert "\n".join(wrong) == ""
    assert compared > 2300


def test_mysql_cli_switches_authentication_plugin(gateway):
    argv = [installed("server/bin/mysql"), "--no-defaults", "-h127.0.0.1", f"-P{gateway.port}"]
    argv += ["-uacme", "-psecret-of-acme", "--default-auth=caching_sha2_password"]
    assert subprocess.check_output([*argv, "-Ne", "SELECT COUNT(*) FROM u"]) == b"12\n"


@pytest.mark.parametrize("on_server", ["false", "true"])
def test_mariadbs_jdbc_driver_browses_binds_and_cancels(gateway, monkeypatch, on_server):
    executor = gateway.executors[0]
    monkeypatch.setattr(
        executor, "before", lambda t: "delay" in t.sql and wait_until(executor.is_gone[t.query_id])
    )
    jar = installed("java/usr/share/java/mariadb-java-client.jar")
    url = f"jdbc:mariadb://127.0.0.1:{gateway.port}/acme?useServerPrepStmts={on_server}"
    source = Path(__file__).with_name("MySqlJdbc.java")
    said = subprocess.check_output(["java", "-cp", jar, source, url], text=True)
    assert dict(line.split("=") for line in said.splitlines()) == {
        "catalogs": "acme",
        "tables": "flights,t,u",
        "columns": "s,VARCHAR,1,id,BIGINT,1,k,TINYINT,1",
        "none": "",
        "row1": "1,2.50,2.5,false,a,2014-12-29,2024-02-29 00:00:00.0",
        "row2": "2,-2.50,-1.0,null,A,2014-12-30,2021-01-03 12:30:45.5",
        "cancelled": "1317",
    }


def test_mysql2_of_npm_prepares_and_reads(gateway):
    script = """
        const [, module, uri] = process.argv;
        require(module).createConnection({uri, dateStrings: true}).then(async (connection) => {
            const [rows] = await connection.execute("SELECT s, n, d FROM t WHERE id = ?", [4]);
            console.log(JSON.stringify(rows));
            await connection.end();
        });
    """
    url = f"mysql://acme:secret-of-acme@127.0.0.1:{gateway.port}/acme"
    said = subprocess.check_output(
        ["node", "-e", script, installed("node_modules/mysql2/promise.js"), url]
    )
    assert json.loads(said) == [{"s": " é😀", "n": "1234567.89", "d": "2015-01-01"}]
