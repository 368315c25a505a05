"""Maps record paths and blobs to metastore keys. No other module knows the key layout."""

from __future__ import annotations

from typing import Final
from urllib.parse import quote, unquote

from accel_dask.model.ids import DatasetId, GatewayId, Path

RECORDS: Final = "record/"
"""The key prefix of all records. Blobs have a different prefix, so records can be listed and
watched without reading any blobs.
"""
BLOBS: Final = "blob/"
AUDIT_EVENTS: Final = "audit/"
HEAT: Final = "heat/"
LEDGERS: Final = "ledger/"
WORKLOAD: Final = "workload/"
ROLLUP_LEDGERS: Final = "rollup_ledger/"
KEPT_COPIES: Final = "kept_copies/"

_EMPTY_SEGMENT: Final = "%"
"""The placeholder for an empty path segment in a key. It is unambiguous, because percent-escaping
never produces a lone percent sign.
"""


def key_of(path: Path) -> str:
    """Return the key of the record at `path`, with each segment percent-escaped."""
    return RECORDS + "/".join(_escape(segment) for segment in path)


def keys_under(path: Path) -> str:
    """Return the key prefix of all records below `path`."""
    return key_of(path) + "/" if path else RECORDS


def path_of(key: str) -> Path | None:
    """Return the record path of `key`, or None if it is not the key of a record."""
    if not key.startswith(RECORDS):
        return None
    try:
        path = tuple(_unescape(segment) for segment in key[len(RECORDS) :].split("/"))
        return path if key_of(path) == key else None
    except UnicodeError:
        return None


def blob_key(digest: str, index: int) -> str:
    """Return the key of one chunk of a blob. Chunk 0 is the header."""
    return f"{blob_prefix(digest)}{index}"


def blob_prefix(digest: str) -> str:
    """Return the key prefix of a blob's chunks."""
    return f"{BLOBS}{digest}/"


def blob_of(key: str) -> str:
    """Return the digest of a blob, given the key of one of its chunks."""
    return key.removeprefix(BLOBS).partition("/")[0]


def heat_key(gateway: GatewayId) -> str:
    return HEAT + _escape(gateway)


def ledger_key(dataset: DatasetId) -> str:
    return LEDGERS + "/".join(map(_escape, dataset))


def workload_key(gateway: GatewayId) -> str:
    return WORKLOAD + _escape(gateway)


def rollup_ledger_key(dataset: DatasetId) -> str:
    return ROLLUP_LEDGERS + "/".join(map(_escape, dataset))


def kept_copies_key(dataset: DatasetId) -> str:
    return KEPT_COPIES + "/".join(map(_escape, dataset))


def _escape(segment: str) -> str:
    return quote(segment, safe="", errors="surrogatepass") or _EMPTY_SEGMENT


def _unescape(segment: str) -> str:
    return "" if segment == _EMPTY_SEGMENT else unquote(segment, errors="surrogatepass")
