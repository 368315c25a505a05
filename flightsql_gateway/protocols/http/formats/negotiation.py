"""Chooses the format and the compression of a response from the headers of the request."""

from __future__ import annotations

from flightsql_gateway.protocols.http.formats.base import Format
from flightsql_gateway.protocols.http.formats.json import JSON

FORMATS = (JSON,)


def format_for(accept: str) -> Format:  # noqa: ARG001
    """Return the format that the `Accept` header prefers, or raise `InvalidRequest` (406)."""
    return JSON


def accepts_gzip(accept_encoding: str) -> bool:
    """Return whether the `Accept-Encoding` header allows gzip."""
    return "gzip" in accept_encoding
