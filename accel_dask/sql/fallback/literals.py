"""Converts DuckDB literals into portable nodes."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import UTC, date, datetime
from typing import Final

from accel_dask.sql.fallback.refusals import refuse
from accel_dask.sql.fallback.tree import Node
from accel_dask.sql.types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTEGER,
    NULL,
    TIMESTAMP,
    TIMESTAMPTZ,
    VARCHAR,
    Kind,
    Type,
    number_type,
)

_MAX_BITS: Final = 63
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")
_TIMESTAMP: Final = re.compile(r"(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d)(:\d\d(?:\.\d{1,6})?)?)?")
_ZONED: Final = re.compile(r"(.+:\d\d(?:\.\d+)?)(Z|[+-](?:0\d|1[0-5])(?::[0-5]\d)?)")


def null(kind: Type = NULL) -> Node:
    return Node("null", kind, size=_size(kind))


def _size(kind: Type) -> int:
    return kind.bits if kind.kind is Kind.INTEGER else kind.precision


def boolean(value: bool) -> Node:
    return Node("literal", BOOLEAN, text="true" if value else "false")


def text(value: str) -> Node:
    if "\0" in value:
        refuse("a string with a NUL character")
    return Node("literal", VARCHAR, text=value)


def integer(value: int) -> Node:
    """Return the node for an integer literal, which can be negative."""
    bits = (value if value >= 0 else ~value).bit_length()
    if bits > _MAX_BITS:
        refuse(f"the number {value}", "the value does not fit in 64 bits")
    kind = INTEGER if value in INTEGER.integers else BIGINT
    return Node("literal", kind, text=str(value), size=max(bits, 1), is_adaptable=True)


def number(spelling: str) -> Node:
    """Compile an unsigned numeric literal from its SQL text, `spelling`."""
    spelling = spelling.replace("_", "")
    kind = number_type(spelling)
    if spelling.isdecimal():
        return integer(int(spelling))
    if kind.kind is Kind.DECIMAL and spelling[0] != "." != spelling[-1]:
        return Node("literal", kind, text=spelling, size=kind.precision)
    if kind == DOUBLE:
        return double(float(spelling))
    return refuse(f"the number {spelling}")


def double(value: float) -> Node:
    if value - value != 0:
        refuse(f"the number {value}", "not all databases support infinity and NaN")
    return Node("literal", DOUBLE, text=repr(value))


def negated(node: Node) -> Node:
    """Return the negation of the numeric literal `node`."""
    opposite = node.text[1:] if node.text.startswith("-") else "-" + node.text
    if node.type.kind is Kind.INTEGER:
        constant = integer(int(opposite))
        if int(constant.text) not in node.type.integers:
            refuse(f"-({node.text}) as {node.type}", "the value does not fit the type")
        # DuckDB infers the type from the digits before it applies the sign.
        return replace(constant, type=node.type, is_adaptable=node.is_adaptable)
    if node.type == DOUBLE:
        return double(float(opposite) + 0.0)  # never send -0.0 to a fallback engine
    return Node("literal", node.type, text=opposite, size=node.size, is_adaptable=node.is_adaptable)


def date_of(value: str) -> Node:
    """Return the date literal for an ISO date string, and reject any other format."""
    value = value.strip()
    try:
        if _DATE.fullmatch(value):
            date.fromisoformat(value)
            return Node("literal", DATE, text=value)
    except ValueError:
        pass
    return refuse(f"the date {value!r}", "dates must have the format 2023-01-31")


def timestamp_of(value: str) -> Node:
    """Convert an ISO timestamp string to a timestamp literal with microsecond precision."""
    match = _TIMESTAMP.fullmatch(value.strip())
    try:
        if match:
            day, minute, second = match[1], match[2] or "00:00", match[3] or ":00"
            read = datetime.fromisoformat(f"{day} {minute}{second}")
            return Node("literal", TIMESTAMP, text=read.isoformat(" ", "microseconds"))
    except ValueError:
        pass
    return refuse(f"the timestamp {value!r}", "timestamps must have the format 2023-01-31 12:00:00")


def instant_of(value: str) -> Node:
    """Convert an ISO timestamp string to a TIMESTAMPTZ. Without an offset, the time is in UTC."""
    zoned = _ZONED.fullmatch(value.strip())
    found = timestamp_of(zoned[1] if zoned else value)
    if zoned:
        try:
            utc = datetime.fromisoformat(found.text + zoned[2]).astimezone(UTC)
        except OverflowError:
            return refuse(f"the timestamp {value!r}", "the year must be from 1 to 9999")
        found = timestamp_of(utc.replace(tzinfo=None).isoformat(" "))
    return Node("cast", TIMESTAMPTZ, (found,))


def of_type(value: Node, kind: Type) -> Node | None:
    """Convert the string literal `value` to a DATE, TIMESTAMP or TIMESTAMPTZ.

    Return None if `kind` is any other type.
    """
    if kind == DATE:
        return date_of(value.text)
    if kind == TIMESTAMPTZ:
        return instant_of(value.text)
    return timestamp_of(value.text) if kind == TIMESTAMP else None
