"""The generated sections of the documentation.

A page marks such a section with two comments, and `make reference` replaces the text between them:

    <!-- begin generated: settings -->
    <!-- end generated -->
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Final

from docs_site import client, code, settings, wire
from docs_site.top_level import ROOT, embed

PARTS: Final[Mapping[str, Callable[[], str]]] = MappingProxyType(
    {
        "readme": partial(embed, "README.md", docs=""),
        "commands": settings.commands,
        "settings": settings.settings,
        "quota": settings.quota,
        "dataset-settings": settings.dataset_settings,
        "spread": partial(settings.choices, code.Spread),
        "cold": partial(settings.choices, code.ColdPolicy),
        "parquet-options": partial(settings.source_options, "parquet"),
        "csv-options": partial(settings.source_options, "csv"),
        "jsonl-options": partial(settings.source_options, "jsonl"),
        "sqlite-options": partial(settings.source_options, "sqlite"),
        "duckdb-options": partial(settings.source_options, "duckdb"),
        "iceberg-options": partial(settings.source_options, "iceberg"),
        "delta-options": partial(settings.source_options, "delta"),
        "ducklake-options": partial(settings.source_options, "ducklake"),
        "database-options": partial(settings.source_options, "engine"),
        "engine-options": settings.engine_options,
        "fallback-policies": partial(settings.choices, code.FallbackPolicy),
        "refused-statements": wire.refused_statements,
        "refused-parts": wire.refused_parts,
        "sql-limits": wire.sql_limits,
        "sql-types": wire.sql_types,
        "sql-functions": wire.sql_functions,
        "errors": wire.errors,
        "limit-headers": wire.limit_headers,
        "headers": partial(wire.headers, trailers=False),
        "trailers": partial(wire.headers, trailers=True),
        "actions": wire.actions,
        "scheduler-metrics": lambda: wire.metrics(wire.scheduler_metrics()),
        "gateway-metrics": lambda: wire.metrics(wire.gateway_metrics()),
        "host-metrics": lambda: wire.metrics(wire.host_metrics()),
        "conditions": wire.conditions,
        "connect": client.connect,
        "client-options": client.options,
        "client-fallbacks": partial(settings.choices, code.Fallback),
        "client-classes": client.classes,
        "client-functions": client.functions,
    }
)
PAGES: Final = (ROOT / "docs" / "index.md", *sorted((ROOT / "docs" / "reference").glob("*.md")))
"""The pages that can contain generated sections."""
SCHEMA: Final = ROOT / "docs" / "assets" / "tenants.schema.json"
"""The published JSON Schema of the files that `accel-dask apply` reads."""
SECTION: Final = re.compile(
    r"^<!-- begin generated: (?P<name>\S+) -->\n.*?^<!-- end generated -->$",
    re.MULTILINE | re.DOTALL,
)


def schema_text() -> str:
    return json.dumps(code.json_schema(), indent=2) + "\n"


def fill(page: str, parts: Mapping[str, Callable[[], str]]) -> str:
    """Return the text `page` with the sections that are in `parts` regenerated."""

    def regenerate(section: re.Match[str]) -> str:
        name = section["name"]
        if name not in parts:
            return section[0]
        body = re.sub(r"\n{3,}", "\n\n", re.sub(r" +\n", "\n", parts[name]())).strip()
        return f"<!-- begin generated: {name} -->\n\n{body}\n\n<!-- end generated -->"

    return SECTION.sub(regenerate, page)
