"""Two-phase aggregation. Executors compute partial aggregates, and the coordinator merges them.

Some aggregates have no simple partial result. For these, each executor exports the aggregate's
internal state. The coordinator then combines the states, just as DuckDB combines the states of its
threads.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from sqlglot import exp

from accel_dask.model.names import quoted_text
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.calls import (
    calls_in,
    distinct_argument,
    plain_arguments,
    row_of,
    without_filter,
)
from accel_dask.sql.functions.aggregates import TOTAL_COUNT
from accel_dask.sql.functions.records import Function
from accel_dask.sql.nodes import own_nodes, unparenthesized
from accel_dask.sql.tree import called, is_fixed_number
from accel_dask.sql.types import TIMESTAMP, UNKNOWN, Kind, Type


@dataclass(frozen=True, slots=True)
class Aggregate:
    """The SQL that computes one aggregate, first on each executor and then on the coordinator."""

    parts: tuple[str, ...]
    """The templates of the partial aggregates that each executor computes."""
    nodes: Mapping[str, exp.Expr]
    """The node that each `{name}` in `parts` stands for."""
    final: str
    """The merge expression, in which `{0}`, `{1}` and so on stand for the partial results."""
    state: str = ""
    """The arguments with which `to_aggregate_state` restores a value from an executor, or ''."""
    needs_whole_groups: bool = False
    """Whether additional grouping keys would make the partial results wrong or too large."""


def aggregate_of(
    call: exp.Expr, type_of: Callable[[exp.Expr], Type], *, exports_states: bool = True
) -> Aggregate | None:
    """Split the aggregate `call` as its row in the function table prescribes, or return None."""
    row, arguments = row_of(call), plain_arguments(call)
    if row is None or arguments is None:
        return None
    nodes, suffix = _filtered(call)
    kind = type_of(arguments[0]) if arguments else UNKNOWN
    if exports_states and (signature := _signature(row, kind, arguments)):
        part, state = f"{{call}}{suffix} EXPORT_STATE", f"'{called(nodes['call'])}', {signature}"
        return Aggregate((part,), nodes, "finalize(combine_aggr({0}))", state, row.is_sketch)
    if row.partial is None or not row.partial.accepts(kind):
        return None
    nodes |= zip("xy", arguments, strict=False)
    parts = tuple(part + suffix for part in row.partial.parts)
    return Aggregate(parts, nodes, row.partial.formula.replace("{filter}", ""))


def _signature(row: Function, kind: Type, arguments: list[exp.Expr]) -> str:
    """Return the argument types and constants of a call's state, or '' if it has no state."""
    if row.state is None or not (state := row.state(kind)):
        return ""
    if not row.constant:
        return f"[{', '.join([quoted_text(state.name)] * row.arity)}]"
    last = unparenthesized(arguments[-1])
    is_list = isinstance(last, exp.Array)
    numbers = last.expressions if is_list else [last]
    if not numbers or not all(map(is_fixed_number, numbers)):
        return ""
    state = TIMESTAMP if is_list and state.kind is Kind.TIMESTAMP else state
    digits = ", ".join(one.name for one in numbers)
    types = f"[{quoted_text(state.name)}, '{row.constant}{'[]' * is_list}']"
    return f"{types}, [NULL, {f'[{digits}]' if is_list else digits}]"


def added_count(call: exp.Expr, has_values_apart: Callable[[exp.Expr], bool]) -> Aggregate | None:
    """Split `count(DISTINCT x)` into a sum of counts, if no value of `x` is on two executors."""
    counted = without_filter(call)
    argument = distinct_argument(counted)
    if argument is None or called(counted) != "count" or not has_values_apart(argument):
        return None
    nodes, suffix = _filtered(call)
    final = TOTAL_COUNT.formula.format("{0}", filter="")
    return Aggregate((f"{{call}}{suffix}",), nodes, final, needs_whole_groups=True)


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
