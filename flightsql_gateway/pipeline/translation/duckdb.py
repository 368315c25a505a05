"""DuckDB's own dialect, which needs no translation."""

from __future__ import annotations

from typing import Final

from accel_dask.sql.frontends.duckdb.lexemes import MAX_TEXT_BYTES
from accel_dask.sql.lexer.placeholders import with_numbers
from flightsql_gateway.pipeline.requests.request import Translation, TranslationContext


class DuckDbDialect:
    """The DuckDB dialect, which only gives numbers to named parameters.

    It does not describe the result columns, because executors report them.
    """

    name: Final = "duckdb"

    def translate(self, text: str, context: TranslationContext) -> Translation[None]:  # noqa: ARG002
        if len(text) <= MAX_TEXT_BYTES:
            text = with_numbers(text)
        return Translation(text, None)


DUCKDB: Final = DuckDbDialect()
