"""Every catalog shows the descriptions, except for those of hidden tables and columns."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import httpx
import pyarrow as pa
import pytest
import sqlalchemy
from access_site import ADMIN, AccessSite, access_site, token_of

from accel_dask.model.access.roles import Grant, Mask
from accel_dask.model.datasets.dataset import Dataset

TABLE, FEE = "Visits, one per row", 'It\'s the "fee" in €,\n\\ {0} 100%'
Found = dict[str, str]
"""The descriptions by column name. The table's own description has the empty name."""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AccessSite]:
    texts = {"diagnosis": "Hidden", "id": "", "fee": "Replaced"}
    schema = pa.schema([pa.field(n, pa.int8(), metadata={"comment": t}) for n, t in texts.items()])
    rows = pa.table([[1]] * 3, schema)
    with access_site(tmp_path_factory.mktemp("descriptions")) as site:
        site.serve("visits", [rows], description=TABLE, column_descriptions=(("fee", FEE),))
        site.serve("staff", [rows], description="Hidden")
        site.switch()
        site.define_view("fees", "SELECT fee FROM visits")
        masks = (Mask(column="fee", expression="null"),)
        site.role("clerk", Grant(table="visits", columns=("id", "fee"), masks=masks))
        site.user("ann", "clerk")
        yield site


def by_sql(protocol: str, sql: str, site: AccessSite, user: str) -> Found:
    return dict(site.rows(user, sql, protocol))


def by_sqlalchemy(site: AccessSite, user: str) -> Found:
    engine = sqlalchemy.create_engine(f"accel://{user}:{token_of(user)}@{site.url.split('//')[1]}/")
    inspector = sqlalchemy.inspect(engine)
    found = {column["name"]: column["comment"] for column in inspector.get_columns("visits")}
    found[""] = inspector.get_table_comment("visits")["text"]
    engine.dispose()
    return found


def request(site: AccessSite, user: str, path: str, body: Any = None) -> Any:
    headers = {"Authorization": f"Bearer {token_of(user)}", "Accept": "application/json"}
    url = f"http://127.0.0.1:{site.port('http')}{path}"
    return httpx.request(
        "POST" if body else "GET", url, headers=headers, json=body, timeout=100
    ).json()


def tool(site: AccessSite, user: str, tool_name: str, **arguments: str) -> Any:
    call = {"method": "tools/call", "params": {"name": tool_name, "arguments": arguments}}
    response = request(site, user, "/mcp", {"jsonrpc": "2.0", "id": 1, **call})
    return response["result"]["structuredContent"]


def of_json(table: Any) -> Found:
    columns = {one["name"]: one.get("description") for one in table["columns"]}
    return {"": table["description"], **columns}


def union(columns: str, tables: str, column: str, table: str) -> str:
    where = "WHERE table_name = 'visits'"
    return (
        f"SELECT column_name, {column} FROM {columns} {where} "
        f"UNION ALL SELECT '', {table} FROM {tables} {where}"
    )


STANDARD = union(
    "information_schema.columns", "information_schema.tables", "column_comment", "table_comment"
)
CATALOGS: dict[str, Callable[[AccessSite, str], Found]] = {
    "information_schema": partial(by_sql, "flight", STANDARD),
    "duckdb": partial(
        by_sql, "flight", union("duckdb_columns()", "duckdb_tables()", "comment", "comment")
    ),
    "mysql": partial(by_sql, "mysql", STANDARD),
    "pg_description": partial(
        by_sql,
        "postgres",
        "SELECT coalesce(attname, ''), description FROM pg_description LEFT JOIN pg_attribute "
        "ON attrelid = objoid AND attnum = objsubid "
        "WHERE objoid = 'visits'::regclass AND classoid = 'pg_class'::regclass",
    ),
    "pg_functions": partial(
        by_sql,
        "postgres",
        "SELECT attname, col_description(attrelid, attnum) FROM pg_attribute "
        "WHERE attrelid = 'visits'::regclass "
        "UNION ALL SELECT '', obj_description('visits'::regclass, 'pg_class') "
        "UNION ALL SELECT 'type', obj_description('visits'::regclass, 'pg_type')",
    ),
    "flight_sql": by_sqlalchemy,
    "http": lambda site, user: of_json(request(site, user, "/v1/datasets/visits")),
    "mcp": lambda site, user: of_json(tool(site, user, "describe_dataset", name="visits")),
}


@pytest.mark.parametrize("catalog", CATALOGS)
def test_catalog_shows_the_visible_descriptions(site: AccessSite, catalog: str) -> None:
    for user, more in ((ADMIN, {"diagnosis": "Hidden"}), ("ann", {})):
        found = {name: text for name, text in CATALOGS[catalog](site, user).items() if text}
        assert found == {"": TABLE, "fee": FEE, **more}


def test_lists_omit_hidden_descriptions(site: AccessSite) -> None:
    for user in (ADMIN, "ann"):
        for listed in (
            site.rows(user, "SELECT description FROM pg_description", "postgres"),
            site.rows(user, "SELECT description FROM pg_description"),
            site.rows(user, "SHOW TABLE STATUS", "mysql"),
            request(site, user, "/v1/datasets"),
            tool(site, user, "list_datasets"),
        ):
            assert (TABLE in str(listed), "Hidden" in str(listed)) == (True, user == ADMIN)


def test_new_description_is_shown_without_a_publish(site: AccessSite) -> None:
    dataset = next(one for one in site.view.records(Dataset) if one.name == "visits")
    for text in ("Changed", TABLE):
        site.put(replace(dataset, description=text))
        assert CATALOGS["duckdb"](site, "ann")[""] == text
