"""The facts that the front end reports about a catalog query."""

from __future__ import annotations

import pytest

from accel_dask.sql.frontends.duckdb.catalog import CatalogStatement, catalog_statement


def test_system_tables_are_renamed_and_listed() -> None:
    sql = """SELECT 'system.audit' FROM "System" /* a */ .usage, system.queries"""
    renamed = "SELECT 'system.audit' FROM system_tables /* a */ .usage, system_tables.queries"
    assert catalog_statement(sql, "acme") == CatalogStatement(renamed, ("queries", "usage"), True)
    assert catalog_statement(sql, "system") is None


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT system.usage FROM t system",
        "SELECT extract(day FROM system.usage) FROM t system",
        "SELECT a IS NOT DISTINCT FROM system.usage FROM t system",
        "SELECT trim(' ' FROM pg_type) FROM t",
        'SELECT "from" pg_type FROM t',
        "SELECT E'a' FROM information_schema.tables",
    ],
)
def test_other_statements_are_left_to_the_gate(sql: str) -> None:
    assert catalog_statement(sql, "acme") is None


@pytest.mark.parametrize(
    ("item", "expected"),
    [
        ("now()", True),
        ("CAST(a AS timestamptz)", True),
        ("a AT TIME ZONE 'UTC'", True),
        ("trim((SELECT 'a' FROM system.usage))", True),
        ("a AS zone, b AS age, 'now'", False),
    ],
)
def test_dependence_on_the_time_zone(item: str, expected: bool) -> None:
    found = catalog_statement(f"SELECT {item} FROM information_schema.tables", "acme")
    assert found is not None
    assert found.depends_on_zone is expected
