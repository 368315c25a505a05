"""Catalog queries modeled on those of Grafana, Metabase and DBeaver. The tools are not run."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest
from postgres_world import connect, postgres_world

pytestmark = pytest.mark.conformance

TABLES = ["flights", "kinds", "nested"]
COLUMNS = ["id", "carrier", "delay", "version"]
ON_PATH = """quote_ident(table_schema) IN (
    SELECT CASE WHEN trim(s[i]) = '"$user"' THEN user ELSE trim(s[i]) END
    FROM generate_series(array_lower(string_to_array(current_setting('search_path'), ','), 1),
        array_upper(string_to_array(current_setting('search_path'), ','), 1)) AS i,
    string_to_array(current_setting('search_path'), ',') s)"""
FIRST_COLUMNS = {
    "SELECT current_setting('server_version_num')::int/100 AS version": [1500],
    "SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'": [],
    f"SELECT table_name FROM information_schema.tables WHERE {ON_PATH} ORDER BY 1": TABLES,
    f"""SELECT quote_ident(column_name) AS "column", data_type AS "type"
    FROM information_schema.columns WHERE CASE WHEN array_length(parse_ident('flights'), 1) = 2
        THEN quote_ident(table_schema) = (parse_ident('flights'))[1]
        ELSE quote_ident(table_name) = 'flights' AND {ON_PATH} END
    ORDER BY ordinal_position""": COLUMNS,
    """SELECT c.relname, CASE c.relkind WHEN 'r' THEN 'TABLE' ELSE NULL END AS type, d.description,
        NULLIF(stat.n_live_tup, 0)
    FROM pg_catalog.pg_class AS c INNER JOIN pg_catalog.pg_namespace AS n ON c.relnamespace = n.oid
    LEFT JOIN pg_description AS d ON c.oid = d.objoid AND d.classoid = 'pg_class'::RegClass
    LEFT JOIN pg_stat_user_tables AS stat ON n.nspname = stat.schemaname
    WHERE n.nspname !~ '^pg_' AND n.nspname <> 'information_schema' ORDER BY type, 1""": TABLES,
    """WITH rights AS (SELECT t.name, NULL AS role,
        has_any_column_privilege(current_user, '"' || t.name || '"', 'select') AS select
        FROM (SELECT schemaname, tablename AS name FROM pg_tables
            UNION SELECT schemaname, viewname FROM pg_views
            UNION SELECT schemaname, matviewname FROM pg_matviews) t
        WHERE t.schemaname !~ '^pg_' AND t.schemaname <> 'information_schema'
            AND has_schema_privilege(current_user, t.schemaname, 'usage'))
    SELECT r.* FROM rights r WHERE r.select ORDER BY 1""": TABLES,
    """SELECT c.column_name, c.ordinal_position - 1, pk.column_name IS NOT NULL,
        COL_DESCRIPTION(CAST(CAST(FORMAT('%I.%I', CAST(c.table_schema AS TEXT),
            CAST(c.table_name AS TEXT)) AS REGCLASS) AS OID), c.ordinal_position),
        column_default LIKE '%nextval(%' OR is_identity <> 'NO'
    FROM information_schema.columns c LEFT JOIN (SELECT kc.column_name
        FROM information_schema.table_constraints tc JOIN information_schema.key_column_usage kc
        ON tc.constraint_name = kc.constraint_name) pk ON c.column_name = pk.column_name
    WHERE c.table_name = 'flights' ORDER BY 2""": COLUMNS,
    'SELECT TRUE AS "_" FROM "acme"."flights" WHERE 1 <> 1 LIMIT 0': [],
    "SELECT db.datname, db.* FROM pg_database db WHERE datallowconn AND NOT datistemplate": [
        "accel"
    ],
    "SELECT setting, * FROM pg_settings WHERE name = 'standard_conforming_strings'": ["on"],
    """SELECT t.typname, t.*, c.relkind, format_type(nullif(t.typbasetype, 0), t.typtypmod)
    FROM pg_type t LEFT OUTER JOIN pg_type et ON et.oid = t.typelem
    LEFT OUTER JOIN pg_class c ON c.oid = t.typrelid WHERE et.typcategory = 'B'""": ["_bool"],
    """SELECT c.relname, c.*, pg_get_expr(c.relpartbound, c.oid), pg_get_partkeydef(c.oid),
        pg_total_relation_size(c.oid)
    FROM pg_class c WHERE c.relnamespace = 'acme'::regnamespace ORDER BY 1""": TABLES,
    """SELECT a.attname, a.*, pg_get_expr(ad.adbin, ad.adrelid, true), dep.objid FROM pg_attribute a
    LEFT OUTER JOIN pg_attrdef ad ON (a.attrelid = ad.adrelid AND a.attnum = ad.adnum)
    LEFT OUTER JOIN pg_depend dep ON dep.refobjid = a.attrelid AND dep.deptype = 'i'
    WHERE NOT a.attisdropped AND a.attrelid = 'flights'::regclass ORDER BY a.attnum""": COLUMNS,
    "SELECT oid::regclass FROM pg_class WHERE oid > 16384 ORDER BY relname DESC": TABLES[::-1],
    "SELECT to_regclass('other.hidden')": [None],
    "SELECT tablename FROM pg_tables WHERE schemaname = 'public' ORDER BY 1": TABLES,
    "SELECT tablename FROM pg_tables WHERE schemaname = 'acme' ORDER BY 1": TABLES,
    "SELECT nspname FROM pg_namespace WHERE nspname IN ('public', 'acme')": ["public"],
    "SELECT nspname FROM pg_namespace WHERE nspname IN ('acme', 'public')": ["acme"],
    "SELECT EXISTS (SELECT FROM pg_am WHERE 23 = ANY ('{int,text}'::regtype[]))": [True],
    "SELECT count(*) FROM pg_locks": [0],
    "SELECT tableoid::regclass FROM pg_database": ["pg_database"],
    "SELECT c.tableoid FROM pg_database LEFT JOIN pg_cast c ON true": [None],
    "SELECT grantee FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))": [],
    "SELECT setting FROM pg_show_all_settings() WHERE name = 'block_size'": ["8192"],
    "SELECT name FROM pg_timezone_names WHERE name = 'Asia/Tokyo'": ["Asia/Tokyo"],
    "SELECT ARRAY[23, 25]::regtype[]::text[]": [["integer", "text"]],
    """SELECT data_type FROM information_schema.element_types WHERE object_name = 'kinds'
    ORDER BY 1""": ["integer", "text"],
}


@pytest.fixture(scope="module")
def connection() -> Iterator[psycopg.Connection]:
    with postgres_world() as world, connect(world) as connected:
        yield connected


@pytest.mark.parametrize("sql", FIRST_COLUMNS, ids=range(len(FIRST_COLUMNS)))
def test_catalog_queries_of_tools_succeed(connection: psycopg.Connection, sql: str) -> None:
    assert [row[0] for row in connection.execute(sql)] == FIRST_COLUMNS[sql]


@pytest.mark.parametrize(
    "call",
    [
        "has_table_privilege('nothing', 'select')",
        "has_table_privilege('other.hidden', 'select')",
        "has_column_privilege(current_user, 'other.hidden', 'id', 'select')",
        "has_schema_privilege('other', 'usage')",
    ],
)
def test_privilege_check_fails_for_unknown_object(
    connection: psycopg.Connection, call: str
) -> None:
    with pytest.raises(psycopg.Error, match=r"no such (relation|schema) exists"):
        connection.execute(f"SELECT {call}")
