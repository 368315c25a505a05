"""Converts operands to a common type with explicit casts, and compiles the user's casts."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from accel_dask.sql.fallback import literals
from accel_dask.sql.fallback.refusals import refuse
from accel_dask.sql.fallback.tree import Node
from accel_dask.sql.types import (
    DATE,
    DOUBLE,
    MAX_DIGITS,
    NULL,
    TIMESTAMP,
    TIMESTAMPTZ,
    VARCHAR,
    Kind,
    Type,
    common_type,
)

_EXACT_DIGITS = 15
"""The number of decimal digits that a DOUBLE can represent reliably.

Databases can disagree when they convert a DECIMAL with more digits to a DOUBLE.
"""
_EXACT_BITS = 53


def adapted(nodes: Sequence[Node]) -> list[Node]:
    """Return `nodes` with each integer literal converted to the type of the other operands."""
    others = [node.type for node in nodes if not node.is_adaptable and node.type != NULL]
    if not others or any(kind.kind is not Kind.INTEGER for kind in others):
        return list(nodes)
    narrowest = min(others, key=lambda kind: kind.bits)
    base = common_type(others)
    found = []
    for node in nodes:
        if node.is_adaptable and int(node.text) in narrowest.integers:
            found.append(replace(node, type=base))
        elif node.is_adaptable and narrowest != base:
            refuse(f"the number {node.text} combined with integers of different widths")
        else:
            found.append(node)
    return found


def unified(nodes: Sequence[Node], where: str) -> tuple[Type, list[Node]]:
    """Return the common type of `nodes`, and the nodes cast to that type."""
    nodes = adapted(nodes)
    kind = common_type(node.type for node in nodes)
    if not kind.name:
        types = ", ".join(dict.fromkeys(str(node.type) for node in nodes))
        return refuse(
            f"{where} of {types}", "the values have no unambiguous common type; add casts"
        )
    return kind, [coerced(node, kind) for node in nodes]


def compared(left: Node, right: Node, sign: str) -> tuple[Node, Node]:
    """Cast the operands of a comparison so that every database gives the same result."""
    left, right = _read_text(left, right), _read_text(right, left)
    left, right = adapted([left, right])
    kind = common_type([left.type, right.type])
    if not kind.name:
        return refuse(
            f"{left.type} {sign} {right.type}",
            "databases compare these types differently; add a cast",
        )
    if kind == NULL:
        return refuse(f"NULL {sign} NULL")
    if kind in {DOUBLE, TIMESTAMP, TIMESTAMPTZ} or NULL in {left.type, right.type}:
        left, right = coerced(left, kind), coerced(right, kind)
    return left, right


def _read_text(node: Node, other: Node) -> Node:
    if node.op == "literal" and node.type == VARCHAR and other.type != VARCHAR:
        return literals.of_type(node, other.type) or node
    return node


def coerced(node: Node, kind: Type) -> Node:  # noqa: PLR0911 - a table of types
    """Return `node` cast to the type `kind`. That type must be wide enough for all its values."""
    if node.type == kind:
        return node
    if node.op == "null":
        return literals.null(kind)
    if kind == DOUBLE:
        if node.op == "literal" and node.type.is_number:
            return literals.double(float(node.text))
        exact = _EXACT_BITS if node.type.kind is Kind.INTEGER else _EXACT_DIGITS
        return Node("cast", DOUBLE, (node,), is_exact=node.size <= exact)
    if kind.kind is Kind.DECIMAL:
        digits = node.digits - node.type.scale + kind.scale
        if digits > MAX_DIGITS:
            refuse(
                f"a cast from {node.type} to {kind}",
                f"the result might have more than {MAX_DIGITS} digits",
            )
        if node.op == "literal":
            return replace(
                node, type=kind, text=_rescaled(node.text, kind.scale), size=digits,
                is_adaptable=False,
            )  # fmt: skip
        return Node("cast", kind, (node,), size=digits)
    if kind.kind is Kind.INTEGER:
        return replace(node, type=kind, is_adaptable=False)
    if kind == TIMESTAMPTZ and node.type in {DATE, TIMESTAMP}:
        return Node("cast", TIMESTAMPTZ, (coerced(node, TIMESTAMP),))
    if kind == TIMESTAMP and node.type == DATE:
        if node.op == "literal":
            return literals.timestamp_of(node.text)
        return Node("cast", TIMESTAMP, (node,))
    return refuse(f"a cast from {node.type} to {kind}")


def in_utc(node: Node) -> Node:
    """Convert a TIMESTAMPTZ to a TIMESTAMP in UTC, the executors' zone. Keep any other value."""
    return Node("cast", TIMESTAMP, (node,)) if node.type == TIMESTAMPTZ else node


def _rescaled(number: str, scale: int) -> str:
    whole, _, fraction = number.partition(".")
    return f"{whole}.{fraction.ljust(scale, '0')}" if scale else whole


def cast(node: Node, kind: Type) -> Node:  # noqa: PLR0911 - a table of types
    """Compile an explicit CAST."""
    node = replace(node, is_adaptable=False)
    if node.op == "literal" and node.type == VARCHAR and kind != VARCHAR:
        constant = literals.of_type(node, kind)
        return constant or refuse(
            f"a cast from a string to {kind}", "databases parse strings differently"
        )
    if node.type == kind:
        return node
    if node.op == "null" or kind == TIMESTAMPTZ or (kind == DOUBLE and node.type.is_number):
        return coerced(node, kind)
    if node.type == TIMESTAMPTZ and kind in {DATE, TIMESTAMP}:
        return cast(in_utc(node), kind)
    pair = (node.type.kind, kind.kind)
    if pair == (Kind.INTEGER, Kind.INTEGER):
        return coerced(node, kind)
    if pair in {(Kind.INTEGER, Kind.DECIMAL), (Kind.DECIMAL, Kind.DECIMAL)}:
        whole, scale = node.digits - node.type.scale, node.type.scale
        if kind.scale >= scale and kind.precision - kind.scale >= whole:
            return coerced(node, kind)
        return refuse(f"a cast from {node.type} to {kind}", "databases round the value differently")
    if pair == (Kind.INTEGER, Kind.TEXT) and not node.is_wide:
        return Node("cast", VARCHAR, (node,))
    if pair == (Kind.DATE, Kind.TIMESTAMP):
        return coerced(node, kind)
    if pair == (Kind.TIMESTAMP, Kind.DATE):
        return Node("cast", DATE, (node,))
    return refuse(
        f"a cast from {node.type} to {kind}", "databases round or format the value differently"
    )
