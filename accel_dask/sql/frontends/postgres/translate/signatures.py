"""Function and operator signatures, and PostgreSQL's overload resolution."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import product
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from accel_dask.sql.frontends.postgres import types
from accel_dask.sql.frontends.postgres.sqlstate import State
from accel_dask.sql.frontends.postgres.translate.casts import (
    convert,
    is_implicit,
    resolved,
    snapped,
)
from accel_dask.sql.frontends.postgres.translate.context import Context
from accel_dask.sql.frontends.postgres.translate.values import Value, composed
from accel_dask.sql.frontends.postgres.types import PgType

Writer = Callable[..., Value]
"""A translation rule. It is called with the context, followed by the arguments."""
_PREFERRED: Final = (types.FLOAT8, types.TEXT, types.TIMESTAMPTZ)

_REWRITES: Final = {
    name: rewrite
    for names, rewrite in {
        "@> <@ &&": "Use x = ANY (array) for arrays, or compare the result of ->> for JSON",
        "? ?| ?&": "Use document -> 'key' IS NOT NULL",
        "jsonb_path_query": "Use a chain such as document -> 'a' ->> 'b'",
        "json_object_agg jsonb_object_agg": "Use json_agg(json_build_object('key', k, 'value', v))",
        "array_append array_prepend": "Use array || element",
        "array_remove": "Use array_agg(x) FILTER (WHERE ...) to leave out elements",
        "justify_days": "Use justify_interval()",
        "to_tsvector to_tsquery plainto_tsquery @@ similarity": "Use ILIKE, or the operator ~*",
        "crosstab": "Use one aggregate with a FILTER clause for each column",
        "median": "Use percentile_cont(0.5) WITHIN GROUP (ORDER BY x)",
        "div": "Use trunc(a / b)",
        "current_time": "Use localtime",
    }.items()
    for name in names.split()
}
"""How to express some unsupported functions and operators in PostgreSQL's SQL."""


class Signature(Struct, frozen=True):
    name: str
    parameters: tuple[str, ...]
    """The type name of each parameter, or one of the pseudo-types `any` and `array`."""
    result: str
    """The name of the result type.

    Three special names depend on the type `T` of the first argument. `same` means `T`. `array`
    means an array of `T`. `element` means the type of `T`'s elements.
    """
    writer: str | Writer
    """How to generate the SQL: either a function or a template string for `composed`. In a
    template, `{call}` stands for the original function call.
    """

    def converted(self, context: Context, arguments: Sequence[Value]) -> list[Value]:
        return [
            resolved(context, value)
            if name in ("any", "array")
            else convert(context, value, _type(name))
            for value, name in zip(arguments, self.parameters, strict=True)
        ]

    def write(self, context: Context, arguments: Sequence[Value], call: str = "") -> Value:
        """Generate the SQL for a call. `arguments` must be the result of `converted`."""
        if callable(self.writer):
            return self.writer(context, *arguments)
        value = composed(self.writer, self._result(arguments), *arguments, call=call)
        has_binary_errors = self.result == "inexact" and arguments[0].type not in types.INTEGERS
        return snapped(value) if has_binary_errors else value

    def _result(self, arguments: Sequence[Value]) -> PgType:
        if self.result not in ("same", "array", "element"):
            return _type(self.result)
        first = arguments[0].type
        if self.result == "element" and first.element:
            first = first.element
        first = replace(first, precision=0)
        return types.array_of(first) if self.result == "array" else first


def declare(
    names: str, shapes: str, writer: str | Writer = "{call}", each: str = "T"
) -> list[Signature]:
    """Return the signatures of a group of overloaded functions or operators.

    One signature is created for every combination of the entries in `names`, `shapes` and `each`.

    Args:
        names: Function or operator names, separated by spaces.
        shapes: Parameter and result types, such as `T int4 > T; text > text`. The result type is
            omitted if `writer` is a function.
        writer: See `Signature.writer`.
        each: The types to substitute for `T`, separated by spaces.
    """
    found = []
    for name, kind, shape in product(names.split(), each.split(), shapes.split(";")):
        parameters, _, result = shape.replace("T", kind).partition(">")
        own = writer.replace("{name}", name) if isinstance(writer, str) else writer
        found.append(Signature(name, tuple(parameters.split()), result.strip(), own))
    return found


def choose(name: str, candidates: Sequence[Signature], arguments: Sequence[Value]) -> Signature:
    """Return the best overload for `arguments`.

    The candidate with the most exact type matches wins. PostgreSQL marks some types, such as text,
    as *preferred*. In a tie, the candidate that converts more arguments to such types wins, and
    then the earliest candidate.

    Raises:
        InvalidQuery: If no candidate accepts the arguments.
    """
    kinds = [value.type for value in arguments]
    known = [kind for kind in kinds if kind != types.UNKNOWN]
    fitting = [
        signature
        for signature in candidates
        if len(signature.parameters) == len(kinds)
        and all(map(_accepts, signature.parameters, kinds, strict=True))
    ]
    if not fitting:
        raise State.UNDEFINED_FUNCTION.error(
            f"{'Function' if name[0].isalpha() else 'Operator'} "
            f"{name}({', '.join(map(str, kinds))}) does not exist or is not supported. "
            + _remedy(name, candidates)
        )

    if len(fitting) == 1:
        return fitting[0]

    def rank(signature: Signature) -> tuple[bool, int, int]:
        pairs = list(zip(signature.parameters, kinds, strict=True))
        # An untyped operand of an operator is first assumed to have the type of the other operand.
        matches_other_operand = (
            not name[0].isalpha()
            and len(known) == 1
            and set(signature.parameters) == {known[0].name}
        )
        exact = sum(
            to == kind.name or (to, kind) == ("inexact", types.NUMERIC) for to, kind in pairs
        )
        return (
            matches_other_operand,
            exact,
            sum(to != kind.name and types.BY_NAME.get(to) in _PREFERRED for to, kind in pairs),
        )

    return max(fitting, key=rank)


def _remedy(name: str, candidates: Sequence[Signature]) -> str:
    if not candidates:
        return _REWRITES.get(name, "Check the name, or compute the value in the client") + "."
    shapes = (", ".join(one.parameters).replace("inexact", "numeric") for one in candidates)
    return f"Cast the arguments to one of: ({'), ('.join(dict.fromkeys(shapes))})."


def _type(name: str) -> PgType:
    return types.INEXACT if name == "inexact" else types.BY_NAME[name]


def _accepts(parameter: str, kind: PgType) -> bool:
    if parameter == "array":
        return kind.element is not None
    return parameter == "any" or is_implicit(kind, _type(parameter))
