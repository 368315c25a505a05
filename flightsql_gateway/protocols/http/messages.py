"""The JSON bodies that several routes share. The OpenAPI document is generated from them."""

from __future__ import annotations

import datetime as dt
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

TileId = Annotated[str, Meta(min_length=1, max_length=100)]


class Statement(Struct, frozen=True, forbid_unknown_fields=True):
    """A query in DuckDB's SQL, with the values of its parameters."""

    sql: str
    parameters: list[Any] | dict[str, Any] | None = None
    """A list for `?` and `$1` placeholders, or an object for `$name` placeholders."""


class ResultColumn(Struct, frozen=True):
    """A column of a result or of a dataset."""

    name: str
    type: str
    """The name of the type in DuckDB's SQL, such as `BIGINT` or `DECIMAL(12,2)`."""


class DatasetVersion(Struct, frozen=True):
    """The version of a dataset that a query read."""

    dataset: str
    epoch: int
    data_as_of: dt.datetime | None
    """The time at which the source committed the data, or the publish time if that is unknown.

    It is null if a fallback engine read the source's current data.
    """


class ResultSource(Struct, frozen=True):
    """Where a result came from."""

    kind: Literal["cache", "rollup", "scan", "cold", "fallback", "gateway"]
    reason: str
    """Why the result did not come from a faster source."""


class Provenance(Struct, frozen=True):
    """The data that a query read, and how its result was produced."""

    datasets: tuple[DatasetVersion, ...]
    source: ResultSource | None
    """How the result was produced.

    It is null for a user with restricted access, because it depends on hidden data.
    """


class Position(Struct, frozen=True):
    """A range of text in the client's statement. Columns and lengths count Unicode code points."""

    line: int
    """The first line is 1. Only a line feed ends a line."""
    column: int
    """The first column is 1."""
    length: int


class Problem(Struct, frozen=True, omit_defaults=True):
    """An error, in the format of RFC 9457."""

    title: str
    status: int
    detail: str
    """What failed, and what to do about it."""
    code: str
    """The stable name of the error, such as `UNKNOWN_TABLE`."""
    retryable: bool
    """Whether the same request can succeed later."""
    query_id: str = ""
    retry_after_ms: int = 0
    position: Position | None = None
    """The place in the statement that caused the error. It is omitted if it is uncertain."""
