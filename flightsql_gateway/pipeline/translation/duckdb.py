"""DuckDB's own dialect, which needs no translation."""

from __future__ import annotations

from typing import Final

from flightsql_gateway.pipeline.requests.request import Translation, TranslationContext


class DuckDbDialect:
    """Passes statements through unchanged. Executors report the result columns."""

    name: Final = "duckdb"

    def translate(self, text: str, context: TranslationContext) -> Translation[None]:  # noqa: ARG002
        return Translation(text, None)


DUCKDB: Final = DuckDbDialect()
