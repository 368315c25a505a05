"""Real MySQL clients can connect, browse the catalog and run queries."""

from __future__ import annotations

import datetime as dt
import subprocess
from contextlib import closing
from decimal import Decimal

import mysql.connector
import pandas as pd
import pyarrow as pa
import pymysql
import pytest
import sqlalchemy
from certificates import Certificates
from gateway_world import World
from mysql_cases import T, ask, connect
from mysql_world import client, gateway

from accel_dask.config import GatewaySettings
from accel_dask.model.member import WireProtocol

__all__ = ["client", "gateway"]
pytestmark = pytest.mark.conformance


@pytest.fixture
def prepared(gateway):
    with mysql.connector.connect(
        host="127.0.0.1", port=gateway.port, user="acme", password="secret-of-acme",
        use_pure=True,
    ) as connection:  # fmt: skip
        yield connection.cursor(prepared=True)


@pytest.mark.needs("mariadb")
def test_mariadb_cli_browses_and_queries(gateway):
    script = "SHOW DATABASES; USE acme; SHOW TABLES LIKE 'f%'; DESC u; SELECT AVG(id) FROM u"
    argv = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{gateway.port}", "-uacme"]
    said = subprocess.check_output([*argv, "-psecret-of-acme", "-Ne", script], text=True)
    firsts = [line.split("\t")[0] for line in said.splitlines()]
    assert firsts == ["acme", "flights", "s", "id", "k", "8.5000"]


def test_sqlalchemy_reflects_and_pandas_reads(gateway):
    url = f"mysql+pymysql://acme:secret-of-acme@127.0.0.1:{gateway.port}/acme"
    engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
    inspector = sqlalchemy.inspect(engine)
    assert inspector.get_schema_names() == ["acme"]
    assert inspector.get_table_names() == ["flights", "t", "u"]
    assert inspector.get_view_names() == inspector.get_foreign_keys("t") == []
    assert inspector.has_table("t")
    assert not inspector.has_table("secrets")
    types = {column["name"]: str(column["type"]) for column in inspector.get_columns("t")}
    assert list(types) == T.column_names
    assert (types["n"], types["tz"], types["i"]) == ("DECIMAL(12, 2)", "DATETIME", "INTEGER")
    assert pd.read_sql_table("flights", engine)["id"].tolist() == list(range(3000))


def test_binary_rows_match_text_rows(client, prepared):
    sql = "SELECT id, i, k, n, x, b, s, bin, d, ts, tz, tm, NULL, id / 3 FROM t ORDER BY id"
    prepared.execute(sql)
    assert prepared.fetchall() == ask(client, sql)


@pytest.mark.parametrize("source", ["", "FROM u LIMIT 1"])
def test_parameters_round_trip(prepared, source):
    values = (
        -5, 2**64 - 1, 0.1, Decimal("-1.50"), "it's \\ ? é", b"\0\xff", None, dt.date(2020, 1, 2),
        dt.datetime.fromisoformat("2020-01-02 03:04:05.000006"), dt.timedelta(seconds=61),
    )  # fmt: skip
    prepared.execute(f"SELECT {', '.join('?' * len(values))} {source}", values)
    assert prepared.fetchall() == [values]


def test_parameters_are_numbered_in_sql_text_order(prepared):
    sql = (
        "WITH w AS (SELECT id FROM t WHERE id > ?) SELECT id + ?, '?' FROM w ORDER BY 1 LIMIT ?, ?"
    )
    for least in (10, 20):
        prepared.execute(sql, (least, 100, 3, 1))
        assert prepared.fetchall() == [(least + 104, "?")]


@pytest.mark.parametrize(
    ("sql", "first_column"),
    [
        (("SELECT DISTINCT TABLE_SCHEMA from information_schema.TABLES "
         "where TABLE_TYPE != 'SYSTEM VIEW' ORDER BY TABLE_SCHEMA"), ["acme"]),
        (("SELECT column_name, data_type FROM information_schema.columns WHERE table_schema = "
         "database() AND table_name = 'u' ORDER BY column_name"), ["id", "k", "s"]),
        (("SELECT time_format(timediff(now(), convert_tz(now(), @@GLOBAL.time_zone, '+00:00')), "
         "'%H:%i') AS 'offset', @@system_time_zone"), ["00:00"]),
        (("SELECT COLUMN_NAME FROM INFORMATION_SCHEMA.COLUMNS WHERE TABLE_NAME = 'u' AND "
         "IS_NULLABLE COLLATE utf8mb3_general_ci = 'yes' ORDER BY 1"), ["id", "k", "s"]),
        ("SHOW GRANTS FOR CURRENT_USER()", ["GRANT SELECT ON `acme`.* TO `acme`@`%`"]),
        ("SHOW SESSION VARIABLES LIKE 'lower_case_t%'", ["lower_case_table_names"]),
        ("SHOW /*!50002 GLOBAL */ STATUS LIKE 'Ssl_cipher'", []),
        ("SHOW CHARACTER SET where charset = 'utf8mb4'", ["utf8mb4"]),
        ("SHOW COLLATION", ["utf8mb4_0900_ai_ci"]),
        ("SHOW ENGINES", ["MEMORY"]),
        ("SHOW FULL TABLES FROM `acme` WHERE Table_type != 'VIEW'", ["flights", "t", "u"]),
        ("SHOW TABLE STATUS FROM acme LIKE 'u'", ["u"]),
        ("SHOW FULL COLUMNS FROM `acme`.`u`", ["s", "id", "k"]),
        ("SHOW INDEXES FROM u FROM acme", []),
        ("SHOW FUNCTION STATUS WHERE Db='acme'", []),
        ("SHOW TRIGGERS FROM acme", []),
        ("SHOW EVENTS", []),
        ("SHOW PLUGINS", []),
        ("SHOW WARNINGS", []),
        ("SET session_track_schema= ON", []),
        ("SET session_track_system_variables='autocommit,transaction_isolation'", []),
    ],
)  # fmt: skip
def test_catalog_queries_of_tools_are_supported(client, sql, first_column):
    assert [row[0] for row in ask(client, sql)] == first_column


def test_multi_statements_run_in_order_when_enabled(gateway, client):
    sql = "SELECT ';'; SET autocommit = 0; SELECT @@autocommit"
    with pytest.raises(pymysql.ProgrammingError, match="several"):
        ask(client, sql)
    with connect(gateway.port, client_flag=pymysql.constants.CLIENT.MULTI_STATEMENTS) as several:
        cursor = several.cursor()
        cursor.execute(sql)
        assert cursor.fetchall() == ((";",),)
        assert (cursor.nextset(), cursor.nextset(), cursor.fetchall()) == (True, True, ((0,),))


def test_long_nested_and_unsigned_values_are_intact(gateway):
    texts = ["x" * size for size in (250, 251, 2**16 - 1, 2**16, 2**24 - 5, 2**24)]
    odd = {
        "l": [[{"a": 1}]],
        "u": pa.array([2**64 - 1], "uint64"),
        "ns": pa.array([-1], "timestamp[ns]"),
    }
    gateway.tenant("wide")
    gateway.serve("wide", {"texts": (1, [pa.table({"s": texts})]), "odd": (1, [pa.table(odd)])})
    with connect(gateway.port, "wide") as wide:
        assert [len(s) for (s,) in ask(wide, "SELECT s FROM texts")] == [*map(len, texts)]
        last = dt.datetime.fromisoformat("1969-12-31 23:59:59.999999")
        assert ask(wide, "SELECT * FROM odd") == [('[{"a":1}]', 2**64 - 1, last)]


@pytest.mark.needs("openssl")
def test_gateway_with_certificate_requires_tls(tmp_path):
    path = Certificates(tmp_path).path
    settings = GatewaySettings(tls_cert_file=path("server.pem"), tls_key_file=path("server.key"))
    with closing(World(settings=settings, protocol=WireProtocol.MYSQL)) as world:
        world.tenant("acme")
        world.start()
        with connect(world.port, ssl_ca=path("ca.pem"), ssl_verify_cert=True) as secure:
            assert ask(secure, "SELECT 1 + 1") == [(2,)]
            assert ask(secure, "SHOW TABLES") == []
        with pytest.raises(pymysql.OperationalError, match="requires TLS"):
            connect(world.port, ssl_disabled=True)
