"""Two-phase aggregation. Executors compute partial aggregates, and the coordinator merges them.

Some aggregates have no simple partial result. For these, each executor exports the aggregate's
internal state. The coordinator then combines the states, just as DuckDB combines the states of its
threads.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.nodes import own_nodes
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.functions.table import AGGREGATES

_SAME_LIST: Final = "any_value bit_and bit_or bit_xor bool_and bool_or max min product sum"
_SAME: Final = frozenset(_SAME_LIST.split())
"""Aggregates that are merged by applying the same function to the partial results."""

_EXTREMES: Final = {
    **dict.fromkeys(["arg_max", "argmax", "max_by"], "max"),
    **dict.fromkeys(["arg_min", "argmin", "min_by"], "min"),
}
"""Maps `arg_max(value, key)`, `arg_min` and their synonyms to "max" or "min".

Each executor also returns its largest or smallest key. The coordinator then takes the value from
the executor with the best key.
"""

_OF_DOUBLES: Final = {
    "corr": 2,
    "covar_pop": 2,
    "covar_samp": 2,
    "favg": 1,
    "fsum": 1,
    "kahan_sum": 1,
    "kurtosis": 1,
    "kurtosis_pop": 1,
    "regr_avgx": 2,
    "regr_avgy": 2,
    "regr_intercept": 2,
    "regr_r2": 2,
    "regr_slope": 2,
    "regr_sxx": 2,
    "regr_sxy": 2,
    "regr_syy": 2,
    "sem": 1,
    "skewness": 1,
    "stddev": 1,
    "stddev_pop": 1,
    "stddev_samp": 1,
    "sumkahan": 1,
    "var_pop": 1,
    "var_samp": 1,
    "variance": 1,
}
"""The aggregates that work on DOUBLE values. Each name maps to its number of arguments."""

NUMBER: Final = "a number"
"""The placeholder type of a numeric expression whose exact type is unknown."""

_HASHED_LIST: Final = "TINYINT SMALLINT INTEGER BIGINT HUGEINT DATE TIMESTAMP VARCHAR"
_HASHED: Final = frozenset(_HASHED_LIST.split())
_AVG_TYPES: Final = re.compile(r"SMALLINT|INTEGER|BIGINT|DOUBLE|DECIMAL\(\d+,\d+\)")
_CALL: Final = re.compile(r"(\w+)\s*\(")


_COUNT: Final = "coalesce(CAST(sum({0}) AS BIGINT), 0)"
_COUNTS: Final = {
    ("count_if", 1): "sum({0})",
    ("countif", 1): "sum({0})",
    ("regr_count", 2): "CAST(coalesce(sum({0}), 0) AS UINTEGER)",
}
"""The SQL that merges the partial results of each counting aggregate.

The key is (function name, number of arguments).
"""
_DISTINCT_LIST: Final = """
avg bit_and bit_or bit_xor bool_and bool_or count max median min product stddev stddev_pop
stddev_samp sum var_pop var_samp variance
"""
_DISTINCT: Final = frozenset(_DISTINCT_LIST.split())
"""The aggregates that can be distributed when they are called with DISTINCT.

Each executor returns its distinct values, and the coordinator aggregates them.
"""
_WRAPPERS: Final = (exp.Filter, exp.IgnoreNulls, exp.RespectNulls, exp.WithinGroup)
"""Nodes that can wrap a function call."""
_SAME_CALL: Final = "{call}"


@dataclass(frozen=True, slots=True)
class Aggregate:
    """The SQL that computes one aggregate, first on each executor and then on the coordinator."""

    final: str
    """The merge expression, in which `{0}` and `{1}` stand for the partial results."""
    parts: tuple[str, ...] = (_SAME_CALL,)
    """The templates of the partial aggregates that each executor computes.

    For the call `sum(x) FILTER (WHERE c)`, the placeholders have these values:

    - `{call}` is the whole call.
    - `{rest}` is everything after `sum`.
    - `{0}` is the first argument, `x`. `{1}` is the second argument, if there is one.
    - `{and}` is `AND (c)`.
    """
    state: str = ""
    """The SQL template that turns a value from an executor back into an aggregate state.

    `{}` stands for the value. The template is empty if the value needs no conversion.
    """


def call_name(text: str) -> str:
    """Return the lowercase function name if `text` starts with a call. Otherwise return ''."""
    match = _CALL.match(text)
    return match[1].lower() if match else ""


def function_of(call: exp.Expr) -> exp.Expr:
    """Return the function node of `call`, without FILTER and similar wrappers."""
    while isinstance(call, _WRAPPERS):
        call = call.this
    return call


def arguments_of(function: exp.Expr) -> list[exp.Expr]:
    """Return the arguments of a function call."""
    return list(function.iter_expressions())


def aggregate_of(call: exp.Expr, text: str, argument_type: str) -> Aggregate | None:
    """Split the aggregate `call` into a partial and a final aggregate.

    Return None if it cannot be split. `text` is the SQL text of the call. `argument_type` is the
    type of the first argument, or '' if that is unknown.
    """
    function, name = function_of(call), call_name(text)
    arguments = _arguments(function)
    if arguments is None or not _is_plain(call):
        return None
    if name in _SAME and len(arguments) == 1:
        return Aggregate(name + "({0})")
    if (name, len(arguments)) in _COUNTS or name == "count":
        return Aggregate(_COUNTS.get((name, len(arguments)), _COUNT))
    if name in _EXTREMES and len(arguments) == 2:
        # Rows whose value is NULL are ignored.
        by = _EXTREMES[name] + "({1}) FILTER (WHERE ({0}) IS NOT NULL{and})"
        return Aggregate(name + "({0}, {1})", (_SAME_CALL, by))
    kinds = _state_types(name, len(arguments), argument_type)
    if kinds:
        signature = ", ".join(f"'{kind}'" for kind in kinds)
        return Aggregate(
            "finalize(combine_aggr({0}))",
            (_SAME_CALL + " EXPORT_STATE",),
            f"to_aggregate_state({{}}, '{name}', [{signature}])",
        )
    if name == "avg" and argument_type == NUMBER and len(arguments) == 1:
        # DuckDB uses the same formula when it knows that the sum cannot overflow.
        return Aggregate(
            "CAST(sum({0}) AS DOUBLE) / nullif(CAST(sum({1}) AS DOUBLE), 0)",
            ("sum{rest}", "count{rest}"),
        )
    return None


def _state_types(name: str, arguments: int, argument_type: str) -> list[str]:
    """Return the aggregate's argument types, or an empty list if they are unknown.

    DuckDB needs these types to restore the aggregate's exported state.
    """
    if name == "avg" and arguments == 1 and _AVG_TYPES.fullmatch(argument_type):
        return [argument_type]
    if name == "approx_count_distinct" and arguments == 1 and argument_type in _HASHED:
        return [argument_type]
    return ["DOUBLE"] * arguments if _OF_DOUBLES.get(name) == arguments else []


def may_average(kind: str) -> bool:
    """Return whether executors can export the partial state of `avg` over the type `kind`."""
    return bool(_AVG_TYPES.fullmatch(kind))


def distinct_argument(call: exp.Expr, text: str) -> exp.Expr | None:
    """Return the argument `x` of a call such as `count(DISTINCT x)`.

    Return None if `call` has no DISTINCT, or if the coordinator cannot compute the aggregate from
    the executors' distinct values.
    """
    argument = getattr(call, "this", None)
    if not isinstance(argument, exp.Distinct) or argument.args.get("on"):
        return None
    is_known = call_name(text) in _DISTINCT
    return argument.expressions[0] if is_known and len(argument.expressions) == 1 else None


def is_aggregate(node: exp.Expr) -> bool:
    """Return whether `node` is an aggregate call. The caller must exclude window functions."""
    function = function_of(node)
    if isinstance(function, exp.Anonymous):
        return folded(function.name) in AGGREGATES and not is_grouping(function)
    if isinstance(function, exp.CountIf):
        return True
    return isinstance(function, exp.AggFunc) and not is_grouping(function)


def is_grouping(node: exp.Expr) -> bool:
    """Return whether `node` is a call of `grouping` or `grouping_id`."""
    if isinstance(node, exp.Anonymous):
        return str(node.name).lower() in {"grouping", "grouping_id"}
    return isinstance(node, exp.Grouping)


def below(node: exp.Expr, is_windowed: bool = False) -> Iterator[tuple[exp.Expr, bool]]:
    """Yield a pair for each child of `node`: the child, and whether it is a window function call.

    For example, the flag is true for `sum(x)` in `sum(x) OVER ()`. Such a call must not be treated
    as an aggregate. Pass `is_windowed=True` if `node` itself was yielded with a true flag.
    """
    is_around = isinstance(node, exp.Window) or (is_windowed and isinstance(node, _WRAPPERS))
    for child in node.iter_expressions():
        yield child, is_around and child is node.this


def calls_in(part: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the aggregate calls in `part`, excluding those in subqueries."""
    pending = [(part, False)]
    while pending:
        node, is_windowed = pending.pop()
        if not is_windowed and is_aggregate(node):
            yield node
            continue
        if not isinstance(node, exp.Query):
            pending += below(node, is_windowed)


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


def _arguments(function: exp.Expr) -> list[exp.Expr] | None:
    """Return the arguments of a call, or None if it has DISTINCT, ORDER BY or another modifier."""
    arguments = arguments_of(function)
    kinds = exp.Distinct | exp.Order | exp.Limit | exp.HavingMax
    return None if any(isinstance(argument, kinds) for argument in arguments) else arguments


def _is_plain(call: exp.Expr) -> bool:
    known = {"this", "expression", "expressions", "big_int"}
    while isinstance(call, _WRAPPERS):
        # DuckDB's any_value ignores NULLs, so the parser wraps it in IgnoreNulls.
        is_any = isinstance(call, exp.IgnoreNulls) and isinstance(call.this, exp.AnyValue)
        if not isinstance(call, exp.Filter) and not is_any:
            return False
        call = call.this
    return all(key in known or not value for key, value in call.args.items())
