"""Checks the arguments of a call to an endpoint, and converts them to literals.

The planner prunes shards and chooses rollups by a statement's literals, so each value becomes a
literal. A value is accepted only if it is a plain spelling of the parameter's type, and a string is
always quoted. `endpoints` writes the literals into the statement.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.access.claims import value_test
from accel_dask.errors import InvalidRequest
from accel_dask.model.access.endpoints import Endpoint, Parameter
from accel_dask.model.names import did_you_mean, quoted_text
from accel_dask.sql.lexer.placeholders import placeholders, with_numbers
from accel_dask.sql.lexer.tokens import without_terminator
from accel_dask.sql.types import Kind, Type

MAX_VALUES: Final = 200
"""The maximum number of values of a list parameter."""
MAX_CHARACTERS: Final = 1000
"""The maximum length of one value."""
_TEXT: Final = re.compile(rf"[^\0\ud800-\udfff]{{0,{MAX_CHARACTERS}}}")
_FLOAT: Final = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_FORMS: Final = {
    "BOOLEAN": "true or false",
    "DATE": "such as 2026-03-01",
    "TIME": "such as 12:00:00",
    "TIMESTAMP": "such as 2026-03-01T12:00:00",
    "TIMESTAMP WITH TIME ZONE": "such as 2026-03-01T12:00:00Z",
    "VARCHAR": f"at most {MAX_CHARACTERS:,} characters, without NUL",
}

Arguments = Mapping[str, Sequence[str]]
"""The values of the parameters that a caller has sent, by name."""


def parameter_test(kind: str) -> Callable[[str], bool] | None:
    """Return a function that tests a value of the type `kind`, or None for an unsupported type."""
    if kind == "DOUBLE":  # Unlike a claim, a parameter may be rounded.
        return lambda text: bool(_FLOAT.fullmatch(text)) and math.isfinite(float(text))
    return None if _is_nested(kind) else value_test(kind)


def _is_nested(kind: str) -> bool:
    return kind.rstrip().endswith("]") or kind.lstrip().upper().startswith(("MAP", "STRUCT"))


def normalized(endpoint: Endpoint) -> Endpoint:
    """Return `endpoint` as it is stored, with sorted parameters and DuckDB's names for types."""
    parameters = []
    for one in sorted(endpoint.parameters, key=lambda one: one.name):
        item = one.item_type if _is_nested(one.item_type) else Type.of(one.item_type).name
        parameters.append(replace(one, type=item + "[]" * one.is_list))
    sql, description = without_terminator(endpoint.sql), endpoint.description.strip()
    return replace(endpoint, sql=sql, description=description, parameters=tuple(parameters))


def placeholder_names(sql: str) -> list[str]:
    """Return the name of each `$name` placeholder, as it is spelled at its first use."""
    names: dict[str, str] = {}
    for start, end, key in placeholders(sql):
        if isinstance(key, str):
            names.setdefault(key, sql[start + 1 : end])
    return list(names.values())


def numbered(sql: str) -> tuple[str, int]:
    """Return `sql` with `$1` for the first of its `placeholder_names`, and so on.

    Also return the number of placeholders that were replaced.
    """
    count = sum(isinstance(one.key, str) for one in placeholders(sql))
    return with_numbers(sql), count


def check_names(endpoint: Endpoint, arguments: Arguments) -> None:
    """Raise InvalidRequest if `arguments` has a name that is not a parameter of `endpoint`."""
    names = [parameter.name for parameter in endpoint.parameters]
    for name in arguments:
        if name not in names:
            listed = f"Its parameters are {', '.join(names)}." if names else "It has no parameters."
            hint = did_you_mean(name, names) or f". {listed}"
            raise InvalidRequest(f"Endpoint {endpoint.name} has no parameter {name[:100]!r}{hint}")


def literals(parameter: Parameter, arguments: Arguments) -> list[str]:
    """Return the SQL of each value of `parameter`. The list is empty for NULL.

    Raises:
        InvalidRequest: If the parameter is missing or invalid.
    """
    name, kind = parameter.name, Type.of(parameter.item_type)
    values = arguments.get(name) or parameter.default
    if values is None:
        raise InvalidRequest(f"Parameter {name!r} is required. Send {_expected(kind)}.")
    if len(values) > (limit := MAX_VALUES if parameter.is_list else 1):
        raise InvalidRequest(f"Parameter {name!r} has {len(values)} values. Send at most {limit}.")
    test = parameter_test(parameter.item_type)
    for value in values:
        if not (_TEXT.fullmatch(value) and test and test(value)):
            raise InvalidRequest(
                f"Parameter {name!r} has the invalid value {value[:100]!r}. Send {_expected(kind)}."
            )
    return [_literal(kind, value) for value in values]


def _expected(kind: Type) -> str:
    if kind.labels:
        return f"one of {', '.join(map(repr, kind.labels))}"
    form = _FORMS.get(kind.name)
    if kind.kind is Kind.INTEGER:
        return f"an integer from {kind.integers[0]} to {kind.integers[-1]}"
    return f"a value of type {kind} ({form})" if form else f"a value of type {kind}"


def _literal(kind: Type, value: str) -> str:
    if kind.is_exact or kind.kind is Kind.BOOLEAN:
        # The parentheses keep a cast from applying before the sign.
        return f"({value})" if value[0] == "-" else value
    if kind.kind in {Kind.TEXT, Kind.ENUM}:
        return quoted_text(value)
    return f"CAST({quoted_text(value)} AS {kind})"
