"""MySQL's system relations, system variables and table locks."""

from __future__ import annotations

import pymysql
import pytest
from mysql_cases import ask
from mysql_world import client, gateway

from accel_dask.sql.frontends.mysql.information_schema import metadata_table
from accel_dask.sql.frontends.mysql.system_catalog import _entries

__all__ = ["client", "gateway"]


def test_every_relation_has_distinct_columns():
    relations = _entries("relation")
    assert len(relations) > 300
    for schema, name in (relation.split(".") for relation in relations):
        names = [column.engine_name for column in metadata_table(name, (), schema).columns]
        assert len(set(names)) == len(names) > 0


def test_relations_without_a_counterpart_are_empty(client):
    for table in ("information_schema.FILES", "mysql.user", "sys.processlist", "sys.`x$session`"):
        assert ask(client, f"SELECT * FROM {table}") == []
    with pytest.raises(pymysql.ProgrammingError):
        ask(client, "SELECT * FROM mysql.flights")


@pytest.mark.parametrize(
    "sql",
    [
        (
            """SELECT COLUMN_NAME, JSON_EXTRACT(HISTOGRAM, '$."number-of-buckets-specified"') """
            "FROM information_schema.COLUMN_STATISTICS WHERE SCHEMA_NAME = 'acme'"
        ),
        (
            "SELECT LOGFILE_GROUP_NAME, FILE_NAME, ENGINE, EXTRA FROM INFORMATION_SCHEMA.FILES "
            "WHERE ENGINE = 'ndbcluster' AND LOGFILE_GROUP_NAME IN (SELECT LOGFILE_GROUP_NAME "
            "FROM INFORMATION_SCHEMA.FILES WHERE FILE_TYPE = 'DATAFILE') "
            "GROUP BY LOGFILE_GROUP_NAME, FILE_NAME, ENGINE ORDER BY LOGFILE_GROUP_NAME"
        ),
    ],
)
def test_queries_of_mysqldump_return_no_rows(client, sql):
    assert ask(client, sql) == []


def test_only_harmless_variables_can_be_set(client):
    assert ask(client, "SELECT @@socket, @@net_read_timeout") == [("", 30)]
    ask(
        client, "SET net_read_timeout = 99, sql_mode = (SELECT REPLACE(@@sql_mode, 'TRANS', 'ALL'))"
    )
    assert ask(client, "SHOW VARIABLES LIKE 'net_read%'") == [("net_read_timeout", "99")]
    assert "STRICT_ALL_TABLES" in ask(client, "SELECT @@sql_mode")[0][0]
    for setting in ("timestamp = 5", "max_sort_length = 4", "lc_time_names = 'de_DE'"):
        with pytest.raises(pymysql.NotSupportedError):
            ask(client, f"SET {setting}")


def test_read_locks_are_a_transaction(client):
    def is_in_transaction(sql):
        ask(client, sql)
        return bool(client.server_status & pymysql.constants.SERVER_STATUS.SERVER_STATUS_IN_TRANS)

    steps = ["LOCK TABLES u READ LOCAL, acme.`t` READ", "UNLOCK TABLES", "BEGIN", "UNLOCK TABLES"]
    assert list(map(is_in_transaction, steps)) == [True, False, True, True]
    for refused in ("u WRITE", "u READ, t WRITE", "rival.secrets READ"):
        with pytest.raises(pymysql.Error):
            ask(client, f"LOCK TABLES {refused}")
