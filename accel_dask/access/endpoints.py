"""Checks the statement of an endpoint, infers the types of its parameters, and fills them in.

A tenant's administrator can define endpoints through a gateway. The statement is therefore only
parsed and bound here. Unlike a view, it is never given to a DuckDB instance outside an executor.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.access.parameters import (
    Arguments,
    check_names,
    literals,
    numbered,
    parameter_test,
    placeholder_names,
)
from accel_dask.access.relations import names_of, parse_definition
from accel_dask.access.schema import Schema
from accel_dask.errors import InvalidQuery, NotResident, QueryError
from accel_dask.model.access.endpoints import Endpoint, Parameter
from accel_dask.model.ids import TenantId
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.unknown_columns import check_columns
from accel_dask.sql.nodes import BINARY_COMPARISONS, outermost
from accel_dask.sql.printers.duckdb import placeholders
from accel_dask.sql.tree import ParsedQuery, span_of
from accel_dask.sql.types import Kind, Type, without_enums

_COMPARISONS: Final = (*BINARY_COMPARISONS, exp.Between, exp.In, exp.Like, exp.ILike)
_NAMES: Final = (exp.Table, exp.TableAlias, exp.Column, exp.Dot)
"""The nodes in which DuckDB could read a string as a name."""
_KEYS: Final = (exp.Ordered, exp.Group, exp.Rollup, exp.Cube, exp.GroupingSets)


def parse_endpoint(endpoint: Endpoint) -> ParsedQuery:
    """Parse the statement of `endpoint`.

    Raises:
        QueryError: If the gate rejects it, or a placeholder could select a table or a column.
    """
    return _parse(endpoint.sql, endpoint.tenant)


def _parse(definition: str, tenant: TenantId) -> ParsedQuery:
    sql, count = numbered(definition)
    parsed = parse_definition(sql, tenant)
    if parsed.marks and not count:
        raise InvalidQuery("The placeholders of an endpoint need names, as in $region.")
    # The lexer supplies the names of the placeholders, so the parser must find the same ones.
    uses = placeholders(parsed)
    if not len(uses) == len(parsed.marks) == count or any(_is_name(node) for node, _ in uses):
        raise InvalidQuery("A placeholder can stand only for a value, not for a table or column.")
    return parsed


def _is_name(node: exp.Expr) -> bool:
    """Return whether a constant in place of `node` could select a table or columns."""
    if isinstance(node.parent, _NAMES) or node.arg_key in {"alias", "using"} or _is_position(node):
        return True
    while (parent := node.parent) is not None and not isinstance(parent, exp.Query):
        is_pattern = isinstance(parent, exp.Binary) and parent.left.is_star
        if is_pattern or isinstance(parent, exp.Columns | exp.Star):
            return True
        if isinstance(parent, exp.Pivot) and parent.unpivot and node.arg_key != "this":
            return True
        node = parent
    return False


def _is_position(node: exp.Expr) -> bool:
    """Return whether an integer in place of `node` would be the position of a result column."""
    node = outermost(node, exp.Paren, exp.Tuple)
    is_distinct_key = isinstance(node.parent, exp.Distinct) and node.arg_key == "on"
    return is_distinct_key or isinstance(node.parent, _KEYS)


def check_endpoint(endpoint: Endpoint, schema: Schema) -> None:
    """Check the parameters of `endpoint`, and the columns that its statement names.

    The columns are not checked if the statement reads a dataset that has never been published.

    Raises:
        QueryError: If the endpoint is invalid.
    """
    parsed = parse_endpoint(endpoint)
    used = {name.lower(): name for name in placeholder_names(endpoint.sql)}
    for parameter in endpoint.parameters:
        if used.pop(parameter.name.lower(), None) is None:
            raise InvalidQuery(
                f"Parameter {parameter.name!r} is declared twice, or the statement has no "
                f"placeholder ${parameter.name}."
            )
        if parameter.type and parameter_test(parameter.item_type) is None:
            raise InvalidQuery(
                f"Parameter {parameter.name!r} has the unsupported type {parameter.type}. Use a "
                "type such as VARCHAR, BIGINT, DOUBLE, BOOLEAN, DATE, TIMESTAMP or VARCHAR[]."
            )
        if parameter.type and parameter.default:
            literals(parameter, {})
    with suppress(NotResident):
        check_columns(_bound(parsed, schema))
    for name in (*used.values(), *(one.name for one in endpoint.parameters if not one.type)):
        raise InvalidQuery(f"Parameter {name!r} has no type. Declare one, such as VARCHAR.")


def with_inferred_types(endpoint: Endpoint, schema: Schema) -> Endpoint:
    """Return `endpoint` with a parameter for each placeholder, and the types that can be inferred.

    This function raises no error for an invalid endpoint; see `check_endpoint`.
    """
    types: dict[str, str] = {}
    parameters = list(endpoint.parameters)
    with suppress(QueryError, NotResident):
        spelled = placeholder_names(endpoint.sql)
        declared = {one.name.lower() for one in parameters}
        parameters += (Parameter(name=name) for name in spelled if name.lower() not in declared)
        names = _bound(parse_endpoint(endpoint), schema)
        for node, number in placeholders(names.parsed):
            for kind in filter(None, _types_of(node, names)):
                types.setdefault(spelled[number].lower(), kind)
    typed = (replace(one, type=one.type or types.get(one.name.lower(), "")) for one in parameters)
    return replace(endpoint, parameters=tuple(typed))


def _bound(parsed: ParsedQuery, schema: Schema) -> Names:
    return names_of(parsed, [schema.lookup(table) for table in parsed.tables])


def _types_of(node: exp.Expr, names: Names) -> Iterator[str]:
    """Yield the types that the context of the placeholder `node` suggests."""
    parent = node.parent
    if isinstance(parent, exp.Limit | exp.Offset):
        yield "UINTEGER"
    elif isinstance(parent, exp.Cast):
        yield declared_type(parent.to).name
    elif isinstance(parent, _COMPARISONS):
        is_list = isinstance(parent, exp.In) and node.arg_key != "this"
        suffix = "[]" if is_list and len(parent.expressions) <= 1 else ""
        for operand in parent.iter_expressions():
            if operand is not node and (kind := _widened(names.type_of(operand))):
                yield kind + suffix


def _widened(kind: Type) -> str:
    """Return the type of a parameter that is compared with a value of the type `kind`."""
    if kind.kind is Kind.INTEGER and kind.name != "UBIGINT":
        return "BIGINT"
    # The labels of an ENUM can be hidden from a caller, and can change with each publish.
    return "DOUBLE" if kind.kind is Kind.FLOAT else without_enums(kind.name)


def statement_for(endpoint: Endpoint, arguments: Arguments) -> str:
    """Return the endpoint's statement with a literal in place of each placeholder.

    Raises:
        InvalidRequest: If a parameter is unknown, missing or invalid. The message names it.
        QueryError: See `parse_endpoint`. The message can reveal the statement.
    """
    check_names(endpoint, arguments)
    values = {one.name.lower(): (one, literals(one, arguments)) for one in endpoint.parameters}
    text, uses = _template(endpoint.sql, endpoint.tenant)
    pieces, position = list[str](), 0
    for start, last, key, is_in_list, condition in uses:
        if start < position:  # It is part of a condition that has been removed.
            continue
        parameter, items = values[key]
        sql, end = ", ".join(items) or "NULL", last
        if condition:  # The planner would neither prune nor use a rollup for an optional filter.
            sql, end = ("", condition[0]) if items else ("TRUE", condition[1])
        elif items and parameter.is_list and not is_in_list:
            sql = f"[{sql}]"
        # The spaces keep a value from merging with an adjacent token.
        pieces += text[position:start], " ", sql, " "
        position = end
    return "".join(pieces) + text[position:]


class _Use(NamedTuple):
    """One occurrence of a parameter in a statement."""

    start: int
    end: int
    key: str
    is_in_list: bool
    """Whether it is an item of a list, as in `IN ($name, 'US')`."""
    condition: tuple[int, int] | None
    """If it begins `($name IS NULL OR condition)`, the start and end of that condition."""


@lru_cache(maxsize=1024)
def _template(sql: str, tenant: TenantId) -> tuple[str, list[_Use]]:
    """Return the statement as the gate has normalized it, and the parameters in that text."""
    parsed, names, uses = _parse(sql, tenant), placeholder_names(sql), []
    for (node, number), mark in zip(placeholders(parsed), parsed.marks, strict=True):
        is_item = isinstance(node.parent, exp.In) and node.arg_key == "expressions"
        uses.append(_Use(mark.start, mark.end, names[number].lower(), is_item, _condition(node)))
    return parsed.text, uses


def _condition(node: exp.Expr) -> tuple[int, int] | None:
    """Return the span of `condition`, if `node` begins the filter `(node IS NULL OR condition)`."""
    test = node.parent
    if not isinstance(test, exp.Is) or not isinstance(test.expression, exp.Null):
        return None
    first = test.parent
    if not isinstance(first, exp.Or) or first.this is not test or test.args.get("negate"):
        return None
    chain = first
    while isinstance(chain.parent, exp.Or) and chain.arg_key == "this":
        chain = chain.parent
    if not isinstance(group := chain.parent, exp.Paren):
        return None
    # Elsewhere, the text of the filter can be part of a column's name.
    is_in_where = isinstance(outermost(group, exp.And, exp.Or, exp.Paren).parent, exp.Where)
    follows_and = isinstance(group.parent, exp.And) and group.arg_key == "expression"
    start, end = span_of(first.expression), span_of(chain)
    return (start[0], end[1]) if start and end and (is_in_where or follows_and) else None
