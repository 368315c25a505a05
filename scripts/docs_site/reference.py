"""The parts of pages that are made from the code, by the names that pages call them by:

```{from-code} settings
Where the code has it, for who reads the page without the site.
```
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from types import MappingProxyType
from typing import Final

from docs_site import client, code, settings, wire

PARTS: Final[Mapping[str, Callable[[], str]]] = MappingProxyType(
    {
        "commands": settings.commands,
        "settings": settings.settings,
        "quota": settings.quota,
        "dataset-settings": settings.dataset_settings,
        "spread": partial(settings.choices, code.Spread),
        "cold": partial(settings.choices, code.ColdPolicy),
        "parquet-options": partial(settings.source_options, "parquet"),
        "iceberg-options": partial(settings.source_options, "iceberg"),
        "delta-options": partial(settings.source_options, "delta"),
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
        "headers": partial(wire.headers, are_sent=False),
        "trailers": partial(wire.headers, are_sent=True),
        "actions": wire.actions,
        "scheduler-metrics": lambda: wire.metrics(wire.scheduler_metrics()),
        "gateway-metrics": lambda: wire.metrics(wire.gateway_metrics()),
        "connect": client.connect,
        "client-options": client.options,
        "client-fallbacks": partial(settings.choices, code.Fallback),
        "client-classes": client.classes,
        "client-functions": client.functions,
    }
)
