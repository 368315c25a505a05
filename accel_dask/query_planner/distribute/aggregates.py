"""Two-phase aggregation. Executors compute partial aggregates, and the coordinator merges them.

Some aggregates have no simple partial result. For these, each executor exports the aggregate's
internal state. The coordinator then combines the states, just as DuckDB combines the states of its
threads.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from sqlglot import exp

from accel_dask.sql.bind.nodes import own_nodes
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import (
    calls_in,
    distinct_argument,
    plain_arguments,
    row_of,
    without_filter,
)
from accel_dask.sql.functions.aggregates import TOTAL_COUNT
from accel_dask.sql.tree import called
from accel_dask.sql.types import UNKNOWN, Kind, Type

_LISTED: Final = frozenset(
    [Kind.INTEGER, Kind.DECIMAL, Kind.TEXT, Kind.BOOLEAN, Kind.DATE, Kind.TIMESTAMP]
)
"""The kinds of type whose values are equal only if they are identical."""


@dataclass(frozen=True, slots=True)
class Aggregate:
    """The SQL that computes one aggregate, first on each executor and then on the coordinator."""

    parts: tuple[str, ...]
    """The templates of the partial aggregates that each executor computes."""
    nodes: Mapping[str, exp.Expr]
    """The node that each `{name}` in `parts` stands for."""
    final: str
    """The merge expression, in which `{0}` and `{1}` stand for the partial results."""
    state: str = ""
    """The SQL template that turns a value from an executor back into an aggregate state.

    `{}` stands for the value. The template is empty if the value needs no conversion.
    """


def aggregate_of(call: exp.Expr, type_of: Callable[[exp.Expr], Type]) -> Aggregate | None:
    """Split the aggregate `call` as its row in the function table prescribes, or return None."""
    row, arguments = row_of(call), plain_arguments(call)
    if row is None or arguments is None:
        return None
    nodes, suffix = _filtered(call)
    kind = type_of(arguments[0]) if arguments else UNKNOWN
    if row.state is not None and (state := row.state(kind)):
        signature = ", ".join([f"'{state}'"] * row.arity)
        restored = f"to_aggregate_state({{}}, '{called(nodes['call'])}', [{signature}])"
        part = f"{{call}}{suffix} EXPORT_STATE"
        return Aggregate((part,), nodes, "finalize(combine_aggr({0}))", restored)
    if row.partial is None or not row.partial.accepts(kind):
        return None
    nodes |= zip("xy", arguments, strict=False)
    parts = tuple(part + suffix for part in row.partial.parts)
    return Aggregate(parts, nodes, row.partial.formula.format("{0}", "{1}", filter=""))


def distinct_counts(
    calls: Sequence[exp.Expr],
    type_of: Callable[[exp.Expr], Type],
    has_values_apart: Callable[[exp.Expr], bool],
) -> dict[int, Aggregate]:
    """Split the calls of `count(DISTINCT x)` among `calls`, if some of them can be added up.

    Executors count the values that no other executor has, and send a list of the other values.
    Return the splits by node ID, or nothing if executors must group by all the arguments instead.
    """
    found, has_sum = {}, False
    for call in calls:
        counted = without_filter(call)
        if (argument := distinct_argument(counted)) is None:
            continue
        nodes, suffix = _filtered(call)
        if called(counted) != "count":
            return {}
        if has_values_apart(argument):
            has_sum, final = True, TOTAL_COUNT.formula.format("{0}", filter="")
            found[id(call)] = Aggregate((f"{{call}}{suffix}",), nodes, final)
        elif type_of(argument).kind in _LISTED:
            final = "CAST(coalesce(list_unique(flatten(list({0}))), 0) AS BIGINT)"
            part = f"list(DISTINCT {{x}}){suffix}"
            found[id(call)] = Aggregate((part,), nodes | {"x": argument}, final)
        else:
            return {}
    return found if has_sum else {}


def _filtered(call: exp.Expr) -> tuple[dict[str, exp.Expr], str]:
    """Return the `Aggregate.nodes` of `call`, and the template of its FILTER clause."""
    nodes = {"call": without_filter(call)}
    if isinstance(call, exp.Filter):
        return nodes | {"condition": call.expression.this}, " FILTER (WHERE {condition})"
    return nodes, ""


def aggregates_in_subquery(select: exp.Select, names: Names) -> bool:
    """Return whether a subquery might contain an aggregate that belongs to the outer `select`.

    An aggregate belongs to the outer query if it uses only outer columns. For example, `SELECT
    (SELECT max(t.x)) FROM t` aggregates `t` and returns one row.
    """
    clauses = (select.args.get(name) for name in ("having", "qualify", "order"))
    for part in (*select.expressions, *filter(None, clauses)):
        for inner in part.find_all(exp.Query):
            scope = SelectScope(inner, names) if isinstance(inner, exp.Select) else None
            for call in (call for clause in inner.iter_expressions() for call in calls_in(clause)):
                has_columns = isinstance(call.parent, exp.Dot) or call.find(exp.Column, exp.Dot)
                if has_columns and not (scope and any(map(scope.resolve, own_nodes(call)))):
                    return True
    return False
