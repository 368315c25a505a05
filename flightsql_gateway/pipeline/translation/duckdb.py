"""DuckDB's own dialect, which needs no translation."""

from __future__ import annotations

from typing import Final

from accel_dask.errors import UnsupportedQuery
from accel_dask.sql.frontends.duckdb.catalog import catalog_statement
from accel_dask.sql.frontends.duckdb.explain import split_explain
from accel_dask.sql.lexer.placeholders import with_numbers
from accel_dask.sql.tree import MAX_TEXT_BYTES
from flightsql_gateway.pipeline.catalog.tables import comments
from flightsql_gateway.pipeline.requests.query import CatalogFlavor
from flightsql_gateway.pipeline.requests.request import Translation, TranslationContext

CATALOG: Final = CatalogFlavor("duckdb", comments)


class DuckDbDialect:
    """The DuckDB dialect, which only gives numbers to named parameters.

    It does not describe the result columns, because executors report them.
    """

    name: Final = "duckdb"

    def translate(self, text: str, context: TranslationContext) -> Translation[None]:
        if len(text) <= MAX_TEXT_BYTES:
            text = with_numbers(text)
        return classified(text, context)


DUCKDB: Final = DuckDbDialect()


def classified(sql: str, context: TranslationContext) -> Translation[None]:
    """Return `sql` with what a translator would report: its EXPLAIN and the catalog that it reads.

    Raises:
        UnsupportedQuery: If EXPLAIN is nested.
    """
    explain, sql = split_explain(sql)
    if explain and split_explain(sql)[0]:
        raise UnsupportedQuery("EXPLAIN cannot be nested. Remove one EXPLAIN.")
    if (found := catalog_statement(sql, context.principal.tenant)) is None:
        return Translation(sql, None, explain=explain)
    return Translation(
        found.sql,
        None,
        CATALOG,
        explain=explain,
        system_tables=found.system_tables,
        depends_on_zone=found.depends_on_zone,
    )
