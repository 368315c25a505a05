"""Chooses the format and the compression of a response from the headers of the request."""

from __future__ import annotations

import re
from typing import Final

from accel_dask.errors import InvalidRequest
from flightsql_gateway.protocols.http.formats.arrow import ARROW
from flightsql_gateway.protocols.http.formats.base import Format
from flightsql_gateway.protocols.http.formats.csv import CSV
from flightsql_gateway.protocols.http.formats.json import JSON
from flightsql_gateway.protocols.http.formats.parquet import PARQUET

FORMATS: Final = (JSON, ARROW, CSV, PARQUET)
"""The supported formats. If a wildcard matches several of them, the first is used."""
_QUALITY: Final = re.compile(r";\s*q\s*=\s*([01](?:\.[0-9]*)?|\.[0-9]+)\s*(?:;|$)")


def format_for(accept: str) -> Format:
    """Return the format that the `Accept` header prefers, or raise `InvalidRequest` (406).

    The highest quality wins, then the most specific entry, and then the earliest entry.
    """
    qualities = _qualities(accept) or {"*/*": 1.0}

    def rank(form: Format) -> tuple[float, int, int]:
        entries = form.media_type, f"{form.media_type.partition('/')[0]}/*", "*/*"
        for wildcards, entry in enumerate(entries):
            if entry in qualities:
                return qualities[entry], -wildcards, -list(qualities).index(entry)
        return 0, 0, 0

    best = max(FORMATS, key=rank)
    if not rank(best)[0]:
        raise InvalidRequest(
            f"The header `Accept: {accept[:200]}` allows none of the supported formats. Use one of "
            f"these types: {', '.join(form.media_type for form in FORMATS)}.",
            status=406,
        )
    return best


def accepts_gzip(accept_encoding: str) -> bool:
    """Return whether the `Accept-Encoding` header allows gzip and does not prefer plain bytes."""
    qualities = _qualities(accept_encoding)
    quality = qualities.get("gzip", qualities.get("*", 0))
    return quality > 0 and quality >= qualities.get("identity", 0)


def _qualities(header: str) -> dict[str, float]:
    """Return the quality of each entry of `header`. A missing or invalid quality counts as 1."""
    qualities: dict[str, float] = {}
    for entry in header.lower().split(","):
        if name := entry.partition(";")[0].strip():
            found = _QUALITY.search(entry)
            qualities.setdefault(name, float(found[1]) if found else 1.0)
    return qualities
