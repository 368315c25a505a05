"""DuckDB's own dialect, which needs no translation."""

from __future__ import annotations

from typing import Final

from flightsql_gateway.pipeline.requests.request import Translation, TranslationContext


class DuckDbDialect:
    """The DuckDB dialect, which passes statements through unchanged.

    It does not describe the result columns, because executors report them.
    """

    name: Final = "duckdb"

    def translate(self, text: str, context: TranslationContext) -> Translation[None]:  # noqa: ARG002
        return Translation(text, None)


DUCKDB: Final = DuckDbDialect()
