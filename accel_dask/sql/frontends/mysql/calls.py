"""Translates function calls, including functions with special syntax."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from functools import cache, partial, reduce
from typing import Final

from msgspec.structs import replace
from sqlglot import exp

from accel_dask.errors import InvalidQuery, TextLimit
from accel_dask.model.names import did_you_mean
from accel_dask.sql.compose import Sql, joined, listed, string
from accel_dask.sql.frontends.constructs import Over
from accel_dask.sql.frontends.mysql import (
    aggregates,
    collations,
    numbers,
    strings,
    time_formats,
    times,
)
from accel_dask.sql.frontends.mysql.coercions import (
    as_condition,
    as_integer,
    as_number,
    as_shown,
    as_text,
    comparable,
    unified,
)
from accel_dask.sql.frontends.mysql.parse import only, refused
from accel_dask.sql.frontends.mysql.rounding import Rounding
from accel_dask.sql.frontends.mysql.scope import Scope
from accel_dask.sql.frontends.mysql.values import (
    BOOLEAN,
    INTEGER,
    MOMENTS,
    NULL,
    NUMBERS,
    TEXT,
    Kind,
    Value,
    clause,
    constant_integer,
    decimal,
    guarded,
    literal,
    null_of,
)
from accel_dask.sql.tree import MAX_TEXT_BYTES

ORDERINGS: Final = frozenset(["<", "<=", ">", ">="])


def choice(conditions: list[Value], results: list[Value]) -> Value:
    """Return a CASE expression. The last of `results` is the ELSE branch."""
    (*branches, otherwise), kind = unified(results)
    pairs = zip(map(as_condition, conditions), branches, strict=True)
    whens = joined(" ", (Sql("WHEN {} THEN {}", condition, result) for condition, result in pairs))
    value = kind.value("CASE {} ELSE {} END", whens, otherwise)
    are_labels = kind.kind is Kind.TEXT and all(x.is_constant for x in results)
    is_exact = are_labels and collations.have_one_spelling(str(x.constant) for x in results)
    # DuckDB does not recognize a GROUP BY key with a subquery inside another expression.
    return replace(value, has_one_spelling=is_exact and not value.has_subquery)


def compare(operator: str, left: Value, right: Value) -> Value:
    a, b = comparable(left, right, is_ordered=operator in ORDERINGS)
    return BOOLEAN.value("({} {} {})", a, operator, b)


def _coalesce(first: Value, *others: Value) -> Value:
    values, kind = unified([first, *others])
    return kind.value("coalesce({})", listed(map(str, values)))


def _extreme(name: str, first: Value, second: Value, *others: Value) -> Value:
    """Translate GREATEST or LEAST. As in MySQL, the result is NULL if any argument is NULL."""
    given = [first, second, *others]
    if len({value.kind is Kind.TEXT for value in given}) > 1:
        raise refused(
            f"{name.upper()} with a mix of string and non-string arguments",
            "CAST the values to a common type",
        )
    if comparable(*given, is_ordered=True) != given and first.kind is Kind.TEXT:
        return reduce(partial(_extreme_string, ">=" if name == "greatest" else "<="), given)
    values, kind = unified(given)
    known = joined(" AND ", (Sql("{} IS NOT NULL", value) for value in values))
    return kind.value("CASE WHEN {} THEN {}({}) END", known, name, listed(map(str, values)))


def _extreme_string(operator: str, left: Value, right: Value) -> Value:
    if len(left.sql) > MAX_TEXT_BYTES:
        raise TextLimit(
            "GREATEST or LEAST has too many string arguments. Put the values in rows, and use "
            "MAX or MIN instead."
        )
    test = joined(f" {operator} ", map(str, collations.collation_keys([left, right])))
    return TEXT.value("CASE {} WHEN TRUE THEN {} WHEN FALSE THEN {} END", test, left, right)


def _compare_strings(left: Value, right: Value) -> Value:
    a, b = comparable(as_text(left), as_text(right), is_ordered=True)
    return INTEGER.value("(CAST({0} > {1} AS BIGINT) - CAST({0} < {1} AS BIGINT))", a, b)


def _element(position: Value, first: Value, *others: Value) -> Value:
    branches = enumerate(map(as_text, (first, *others)), 1)
    whens = joined(" ", (Sql("WHEN {} THEN {}", n, text) for n, text in branches))
    return TEXT.value("CASE {} {} END", as_integer(position), whens)


def _concat_with(separator: Value, first: Value, *others: Value) -> Value:
    parts = (as_text(part).sql for part in (separator, first, *others))
    return TEXT.value("concat_ws({})", listed(parts))


def _field(value: Value, first: Value, *others: Value) -> Value:
    if len(value.sql) * len(others) > MAX_TEXT_BYTES:
        raise TextLimit(
            "FIELD has too many arguments. Put the values in a table and join with that table "
            "instead."
        )
    # FIELD compares dates as strings
    if {one.kind for one in (value, first, *others)} <= {Kind.TEXT, *MOMENTS}:
        return _field_position(*map(as_text, (value, first, *others)))
    return _field_position(value, first, *others)


def _field_position(value: Value, *others: Value) -> Value:
    comparable(value, *others)
    tests = [compare("=", value, other) for other in others]
    return choice(tests, [literal(place) for place in (*range(1, len(tests) + 1), 0)])


_STRICT: Final[dict[str, Callable[..., Value]]] = {
    **numbers.FUNCTIONS,
    **strings.FUNCTIONS,
    **times.FUNCTIONS,
    **time_formats.FUNCTIONS,
    "GREATEST": partial(_extreme, "greatest"),
    "LEAST": partial(_extreme, "least"),
    "STRCMP": _compare_strings,
}
"""The functions that return NULL if any argument is NULL."""
SCALARS: Final[dict[str, Callable[..., Value]]] = {
    **_STRICT,
    "COALESCE": _coalesce,
    "CONCAT_WS": _concat_with,
    "ELT": _element,
    "FIELD": _field,
    "IF": lambda test, yes, no: choice([test], [yes, no]),
    "IFNULL": _coalesce,
    "ISNULL": lambda x: BOOLEAN.value("({} IS NULL)", x),
    "NULLIF": lambda x, y: choice([compare("=", x, y)], [NULL, x]),
}
_NOW: Final = frozenset(
    ["NOW", "CURRENT_TIMESTAMP", "LOCALTIME", "LOCALTIMESTAMP", "SYSDATE", "UTC_TIMESTAMP"]
)
_DERIVED_FROM_NOW: Final = {
    **dict.fromkeys(["CURDATE", "CURRENT_DATE", "UTC_DATE"], "DATE"),
    **dict.fromkeys(["CURTIME", "CURRENT_TIME", "UTC_TIME"], "TIME"),
    "UNIX_TIMESTAMP": "UNIX_TIMESTAMP",
}
_SHIFTS: Final = {"DATE_ADD": "+", "ADDDATE": "+", "DATE_SUB": "-", "SUBDATE": "-"}
_ALTERNATIVES: Final = {
    "DATE_PART": "use EXTRACT(YEAR FROM x)",
    "DATE_TRUNC": "use DATE(x) or DATE_FORMAT(x, '%Y-%m-01')",
    "JSON_ARRAYAGG": "use GROUP_CONCAT",
    "MAKETIME": "use SEC_TO_TIME(h * 3600 + m * 60 + s)",
    "PERIOD_ADD": "use x + INTERVAL n MONTH with a date",
}
_GEOMETRIES: Final = frozenset(["POINT", "LINESTRING", "POLYGON", "MBRCONTAINS", "MBRWITHIN"])
_signature: Final = cache(inspect.signature)


def _checked(name: str, function: Callable[..., Value], count: int) -> Callable[..., Value]:
    """Return the rule for a call of `name`, if its `function` accepts `count` arguments."""
    try:
        _signature(function).bind(*range(count))
    except TypeError:
        instead = "omit the optional arguments, and check the required ones"
        raise refused(f"{name} with this number of arguments", instead) from None
    return (lambda *x: (null_of if NULL in x else function)(*x)) if name in _STRICT else function


def call(name: str, nodes: list[exp.Expr], scope: Scope) -> Value:  # noqa: PLR0911
    """Translate a call of the function `name`, which must be in uppercase."""
    context = scope.translator.context
    if name in aggregates.FUNCTIONS:
        return _aggregate(name, nodes, scope, "")
    if name == "ANY_VALUE" and len(nodes) == 1:
        return _any_value(nodes[0], scope)
    if name in context.facts and not nodes:
        return literal(context.facts[name])
    if name == "CONNECTION_ID" and not nodes:
        return literal(context.connection_id())
    if name in _NOW:
        return scope.apply(_checked(name, times.clock, 1 + len(nodes)), *nodes, with_clock=True)
    if name in _DERIVED_FROM_NOW and not nodes:
        derive = SCALARS[_DERIVED_FROM_NOW[name]]
        return scope.apply(lambda now: derive(times.clock(now)), with_clock=True)
    if name in _SHIFTS and len(nodes) == 2:
        return shift(nodes[0], _SHIFTS[name], nodes[1], scope)
    if name in {"TIMESTAMPADD", "TIMESTAMPDIFF"} and len(nodes) == 3:
        function = times.added if name == "TIMESTAMPADD" else times.difference
        return scope.apply(partial(function, times.unit_of(nodes[0].name)), *nodes[1:])
    if name.startswith("ST_") or name in _GEOMETRIES:
        raise refused(
            f"spatial functions such as {name[:64]}",
            "select the coordinates and compute the value in the client. For a distance on a "
            "sphere, use SIN, COS and ACOS",
        )
    if name not in SCALARS:
        hint = did_you_mean(name, [*SCALARS, *aggregates.FUNCTIONS])
        instead = "select its arguments and compute the value in the client"
        raise refused(
            f"the function {name[:64]}", _ALTERNATIVES.get(name, instead + hint.rstrip("?."))
        )
    return scope.apply(_checked(name, SCALARS[name], len(nodes)), *nodes)


def shift(start: exp.Expr, sign: str, amount: exp.Expr, scope: Scope) -> Value:
    unit = "DAY"
    if isinstance(amount, exp.Interval):
        amount, unit = amount.this, times.unit_of(amount.text("unit"))
    return scope.apply(lambda value, count: times.shifted(value, sign, count, unit), start, amount)


def _argument_scope(scope: Scope) -> Scope:
    return replace(
        scope, preferred=(), keys={}, rounding=Rounding(), groups=None, is_in_aggregate=True
    )


def _owner(scope: Scope, counts: list[int]) -> tuple[Scope, str]:
    """Determine which SELECT an aggregate belongs to. Return its scope and a FILTER clause.

    An aggregate that is written in a subquery can belong to an enclosing SELECT. MySQL chooses the
    innermost SELECT whose columns appear in the aggregate's arguments. If the subquery is in a
    clause of that SELECT that forbids aggregates, such as WHERE, MySQL tries the next SELECT
    inward, and so on.

    DuckDB uses a different rule, so it could choose the wrong SELECT. The FILTER clause prevents
    that by naming a column of the right SELECT. Its condition is always true. If no FILTER clause
    is needed, an empty string is returned in its place.

    `counts` is the result of `scope.reference_counts()` before the arguments were translated.
    """
    referenced = [depth for depth, found in enumerate(scope.referenced_since(counts)) if found]
    owner, anchor = scope, ""
    if any(referenced):
        candidates = list(scope.levels())[referenced[0] :: -1]
        owner = next((level for level in candidates if level.allows_aggregates), scope)
        if owner.columns:
            anchor = Sql(" FILTER (WHERE {} IS NULL OR TRUE)", owner.columns[0].value)
        elif owner is not scope:
            raise refused(
                "an aggregate in a subquery that has no FROM clause",
                "move the aggregate to the outer query",
            )
    owner.usage.has_aggregates = True
    return owner, anchor


def _any_value(node: exp.Expr, scope: Scope) -> Value:
    """Translate ANY_VALUE.

    MySQL does not treat ANY_VALUE as an aggregate. Unlike SUM, a call in a subquery never belongs
    to the outer query.
    """
    counts = scope.reference_counts()
    value = _argument_scope(scope).value(node)
    if not scope.rounding.is_grouped:
        raise refused("ANY_VALUE without GROUP BY", "use MIN")
    own, *outer = scope.referenced_since(counts)
    if any(outer) and not own:
        return value
    return value.type.value("any_value({}){}", value, _owner(scope, counts)[1])


def _aggregate(name: str, nodes: list[exp.Expr], scope: Scope, over: str) -> Value:
    rows = aggregates.Rows(len(nodes) == 1 and isinstance(nodes[0], exp.Distinct), over)
    if name == "COUNT" and nodes == [exp.Star()]:
        scope.usage.has_aggregates |= not over
        return rows.call("count", INTEGER, "*")
    counts = scope.reference_counts()
    inner = replace(scope, preferred=()) if over else _argument_scope(scope)
    values = list(map(inner.value, nodes[0].expressions if rows.is_distinct else nodes))
    stores_arguments = stores_result = True  # a window function reads and writes temporary tables
    if not over:
        owner, anchor = _owner(scope, counts)
        rounding = owner.rounding
        rows = replace(rows, anchor=anchor, accumulates=rounding.accumulates)
        stores_result = rounding.stores_results
        stores_arguments = (rows.is_distinct and name in {"SUM", "AVG"}) or (
            rounding.stores_arguments and not (rounding.accumulates and name in aggregates.SPREADS)
        )
    arguments = map(as_shown, values) if stores_arguments else values
    result = _checked(name, aggregates.FUNCTIONS[name], 1 + len(values))(rows, *arguments)
    return as_shown(result) if stores_result else result


def group_concat(node: exp.Expr, scope: Scope) -> Value:
    only(node, "this", "separator")
    counts, scope, inner = scope.reference_counts(), _argument_scope(scope), node.this
    keys: list[tuple[Value, str]] = []
    is_descending = False
    if isinstance(inner, exp.Order):
        is_descending = any(key.args.get("desc") for key in inner.expressions[:1])
        inner, keys = inner.this, _sort_keys(inner, scope)
    is_distinct = isinstance(inner, exp.Distinct)
    if is_distinct and isinstance(inner.expressions[0], exp.Concat):
        raise refused("GROUP_CONCAT(DISTINCT a, b)", "use GROUP_CONCAT(DISTINCT CONCAT(a, b))")
    value = as_shown(scope.value(inner.expressions[0] if is_distinct else inner))
    text = as_text(value)
    separator = as_text(scope.value(node.args.get("separator") or exp.Literal.string(",")))
    rows = aggregates.Rows(is_distinct, "", _owner(scope, counts)[1])
    is_sorted_by_itself = all(key.sql == value.sort_key.sql for key, _ in keys)
    if is_distinct and not value.is_constant and value.collation.ignores_case:
        if not is_sorted_by_itself:
            raise refused(
                "GROUP_CONCAT(DISTINCT a ORDER BY b)",
                "order by the expression that is concatenated, as in "
                "GROUP_CONCAT(DISTINCT a ORDER BY a)",
            )
        return _distinct_strings(rows, value, separator, is_descending=is_descending)
    if is_distinct and not value.is_constant:
        # With DISTINCT, DuckDB can sort only by the aggregated value itself. The values are
        # therefore sorted first and converted to strings afterward.
        item = as_number(value) if value.kind is Kind.BOOLEAN else value
        item = item.cast(decimal(item.type.places)) if item.kind is Kind.DECIMAL else item
        item = item if item.kind in NUMBERS else text.sort_key
        keys = [(item if key.sql == value.sort_key.sql else key, how) for key, how in keys]
        if item != text or not keys:
            items = rows.call("array_agg", TEXT, item.sql + _order_by(keys)).sql
            if not keys:  # MySQL removes duplicates by sorting
                items = Sql("list_sort({})", items)
            return TEXT.value("array_to_string({}, {})", items, separator)
    return rows.call("string_agg", TEXT, text, separator.sql + _order_by(keys))


def _distinct_strings(
    rows: aggregates.Rows, text: Value, separator: Value, *, is_descending: bool
) -> Value:
    """Translate GROUP_CONCAT(DISTINCT text) where `text` has a case-insensitive collation."""
    pairs = rows.call("array_agg", TEXT, Sql("struct_pack(k := {}, v := {})", text.sort_key, text))
    ordered = Sql("list_reverse_sort({})" if is_descending else "list_sort({})", pairs)
    items = Sql("list_transform({}, lambda pair: struct_extract(pair, 'v'))", ordered)
    exact, ignoring_case = (rows.call("count", INTEGER, x) for x in (text, text.distinct_key))
    return guarded(
        TEXT.value("array_to_string({}, {})", items, separator),
        Sql("{} <> {}", exact, ignoring_case),
        "GROUP_CONCAT(DISTINCT x) found strings that differ only in case or accents; use "
        "DISTINCT LOWER(x) COLLATE utf8mb4_bin",
    )


def direction(ordered: exp.Expr) -> str:
    """Return the sort direction of an ORDER BY item. MySQL sorts NULL as the smallest value."""
    only(ordered, "this", "desc", "nulls_first")
    nulls = "FIRST" if ordered.args.get("nulls_first") else "LAST"
    return Sql("{} NULLS {}", "DESC" if ordered.args.get("desc") else "ASC", nulls)


def _sort_keys(order: exp.Expr, scope: Scope) -> list[tuple[Value, str]]:
    keys = []
    for ordered in order.expressions:
        (key,) = comparable(as_shown(scope.value(ordered.this)))
        if key.is_constant:
            raise refused(
                "a constant in the ORDER BY of a window or GROUP_CONCAT",
                "order by an expression instead",
            )
        keys.append((key.sort_key, direction(ordered)))
    return keys


def _order_by(keys: list[tuple[Value, str]]) -> str:
    return clause("ORDER BY", sorted_by(keys))


def sorted_by(keys: Iterable[tuple[object, str]]) -> str:
    """Return the items of an ORDER BY clause, given their expressions and directions."""
    return listed(Sql("{} {}", key, how) for key, how in keys)


def window(node: exp.Expr, scope: Scope) -> Value:
    only(node, "this", "partition_by", "order", "spec", "alias", "over")
    name = node.this.name.upper()
    if not isinstance(node.this, exp.Anonymous) or name not in aggregates.FUNCTIONS:
        raise refused(
            "this function as a window function (with OVER)",
            "compute it in a subquery with GROUP BY, and join the result",
        )
    parts = {key: part for key, part in node.args.items() if part}
    if node.alias:
        if node.alias.lower() not in scope.windows:
            raise InvalidQuery(f"Unknown window {node.alias[:64]!r}. Define it in a WINDOW clause.")
        named = scope.windows[node.alias.lower()]
        only(named, "this", "partition_by", "order", "spec")
        parts = named.args | parts
    inner, keys = replace(scope, windows={}), parts.get("partition_by") or ()
    partition = listed(as_shown(inner.value(key)).distinct_key.sql for key in keys)
    given, frame = parts.get("order"), _frame(parts.get("spec"), inner)
    if given and not all(isinstance(key.this, exp.Null) for key in given.expressions):
        order = sorted_by(_sort_keys(given, inner))
    else:
        order, frame = _unordered(name, parts.get("spec"), frame, scope)
    keyed = partition and "PARTITION BY " + partition, order and "ORDER BY " + order
    over = Over(" OVER ({})", joined(" ", filter(None, (*keyed, frame))))
    return _aggregate(name, node.this.expressions, inner, over)


def _unordered(name: str, spec: exp.Expr | None, frame: str, scope: Scope) -> tuple[str, str]:
    """Return the order and the frame for the function `name` over a window without ORDER BY.

    The function sees the rows in `scope.row_order`. All rows remain peers, so they have the same
    rank, and a RANGE frame contains all of them.
    """
    unit = spec.text("kind").upper() if spec else ""
    if spec and unit == "RANGE" and not _contains_all_peers(spec):
        raise InvalidQuery(
            "This RANGE frame needs an ORDER BY in its window, or bounds such as BETWEEN "
            "UNBOUNDED PRECEDING AND CURRENT ROW."
        )
    order = scope.row_order
    if unit == "ROWS" and name not in aggregates.RANKS:
        return order, frame
    if name in {"FIRST_VALUE", "LAST_VALUE", "NTH_VALUE"}:
        return order, order and "ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING"
    return order if name in {"LAG", "LEAD", "NTILE", "ROW_NUMBER"} else "", ""


def _contains_all_peers(frame: exp.Expr) -> bool:
    """Return whether each bound of `frame` is the current row, or UNBOUNDED on its own side."""
    for which, side in ("start", "PRECEDING"), ("end", "FOLLOWING"):
        bound = frame.args.get(which) or "CURRENT ROW"
        if not isinstance(bound, str) or (
            bound.upper() == "UNBOUNDED" and _side(frame, which) != side
        ):
            return False
    return True


def _side(frame: exp.Expr, which: str) -> str:
    return "FOLLOWING" if frame.text(f"{which}_side").upper() == "FOLLOWING" else "PRECEDING"


def _frame(frame: exp.Expr | None, scope: Scope) -> str:
    if frame is None:
        return ""
    only(frame, "kind", "start", "start_side", "end", "end_side")
    unit = frame.text("kind").upper()
    if unit not in {"ROWS", "RANGE"}:
        raise refused("this window frame unit", "use ROWS or RANGE")
    start, end = (_bound(frame, which, scope) for which in ("start", "end"))
    return Sql("{} BETWEEN {} AND {}", unit, start, end)


def _bound(frame: exp.Expr, which: str, scope: Scope) -> str:
    bound, side = frame.args.get(which) or "CURRENT ROW", _side(frame, which)
    if isinstance(bound, str):
        return f"UNBOUNDED {side}" if bound.upper() == "UNBOUNDED" else "CURRENT ROW"
    if isinstance(bound, exp.Interval):
        count = constant_integer(as_integer(scope.value(bound.this)), "a bound of a frame")
        length = f"{count} {times.unit_of(bound.text('unit'))}"
        return Sql("INTERVAL {} {}", string(length), side)
    return Sql("{} {}", literal(constant_integer(scope.value(bound), "a bound of a frame")), side)
