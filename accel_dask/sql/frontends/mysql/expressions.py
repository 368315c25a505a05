"""The translation rule for each supported kind of expression node."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace
from sqlglot import exp

from accel_dask.errors import InvalidQuery
from accel_dask.sql.compose import Sql, joined, listed
from accel_dask.sql.frontends.constructs import NestedQuery, ScalarQuery
from accel_dask.sql.frontends.mysql import calls, collations, numbers, strings, times
from accel_dask.sql.frontends.mysql.casts import cast
from accel_dask.sql.frontends.mysql.coercions import (
    as_condition,
    as_shown,
    as_text,
    comparable,
    parse_number,
    unified,
)
from accel_dask.sql.frontends.mysql.parse import OFFSET, only, refused
from accel_dask.sql.frontends.mysql.rounding import Use, has_aggregate
from accel_dask.sql.frontends.mysql.scope import Relation, Scope
from accel_dask.sql.frontends.mysql.values import (
    BOOLEAN,
    INTEGER,
    NULL,
    Collation,
    Value,
    constant_text,
    failure,
    literal,
    null_of,
)
from accel_dask.sql.nodes import COMPARISON_SIGNS, outermost

_COMPARISONS: Final = {**COMPARISON_SIGNS, exp.NullSafeEQ: "IS NOT DISTINCT FROM"}
_BARE_FUNCTIONS: Final = frozenset(["UTC_DATE", "UTC_TIME", "UTC_TIMESTAMP"])
"""Functions that can be called without parentheses. sqlglot parses such a call as a column name."""
_PREDICATES: Final = (exp.Between, exp.In, exp.Like, exp.RegexpLike)
"""The predicates that are ambiguous after BETWEEN, as in `a BETWEEN b AND c IN (...)`.

MySQL applies such a predicate to the upper bound, but sqlglot applies it to the whole BETWEEN
expression.
"""
_BITS: Final = ("a bit operator", "use DIV and MOD, as in x DIV 4 MOD 2")
_REFUSALS: Final = {
    **dict.fromkeys(
        ["parameter", "propertyeq"],
        (
            "a user variable",
            "use a window function such as ROW_NUMBER() or SUM(x) OVER (ORDER BY y), or a CTE",
        ),
    ),
    **dict.fromkeys(
        [
            "bitwiseand",
            "bitwiseor",
            "bitwisexor",
            "bitwisenot",
            "bitwiseleftshift",
            "bitwiserightshift",
        ],
        _BITS,
    ),
    "interval": ("INTERVAL in this position", "put it after the date, as in d + INTERVAL 1 DAY"),
    "tuple": ("a row constructor in this position", "compare the columns one by one"),
}


def translate_expression(node: exp.Expr, scope: Scope) -> Value:
    rule = _RULES.get(type(node))
    if rule is None:
        if not isinstance(node, exp.Expr):  # sqlglot omits operands in some invalid statements
            raise InvalidQuery("Syntax error: an expression is missing.")
        instead = "select its operands and compute the value in the client"
        raise refused(*_REFUSALS.get(node.key, (f"the expression {type(node).__name__}", instead)))
    if isinstance(node, _PREDICATES) and _is_between(node.this):
        raise refused(
            "BETWEEN followed directly by IN, LIKE, REGEXP or another BETWEEN",
            "replace BETWEEN with >= and <=, and add parentheses",
        )
    value = rule(node, scope)
    return _negated(value) if node.args.get("negate") else value


def _is_between(node: exp.Expr) -> bool:
    """Return whether `node` is a BETWEEN or NOT BETWEEN expression.

    NOT BETWEEN is recognized even though sqlglot wraps it in parentheses.
    """
    inner = node.unnest()
    return isinstance(inner.this if isinstance(inner, exp.Not) else node, exp.Between)


def _negated(value: Value) -> Value:
    return BOOLEAN.value("(NOT {})", as_condition(value))


def _column(node: exp.Expr, scope: Scope) -> Value:
    only(node, "this", "table", "db")
    if (
        node.name.upper() in _BARE_FUNCTIONS
        and not node.this.args.get("quoted")
        and not node.text("table")
    ):
        return calls.call(node.name.upper(), [], scope)
    return scope.lookup(node.text("table"), node.name)


def _literal(node: exp.Expr, scope: Scope) -> Value:
    return written(node, scope.translator.literals.get(id(node), node.this))


def written(node: exp.Expr, text: object) -> Value:
    """Translate the literal `node` as if it had the given text."""
    return literal(str(text) if node.args["is_string"] else parse_number(str(text)))


def _parameter(node: exp.Expr, scope: Scope) -> Value:
    given = scope.translator.context.parameters
    if given is None:
        return NULL
    if node.meta[OFFSET] not in given:
        raise InvalidQuery("Syntax error: ? is only allowed in prepared statements.")
    return literal(given[node.meta[OFFSET]])


def _variable(node: exp.Expr, scope: Scope) -> Value:
    prefix = "global." if node.text("kind").lower() == "global" else ""
    return literal(scope.translator.context.variable(prefix + node.name.lower()))


def _hexadecimal(node: exp.Expr, _: Scope) -> Value:
    try:
        return literal(bytes.fromhex("0" * (len(node.name) % 2) + node.name))
    except ValueError as error:
        raise InvalidQuery("Syntax error in a hexadecimal literal.") from error


def _introduced(node: exp.Expr, scope: Scope) -> Value:
    name, value = node.name.lower().removeprefix("_"), scope.value(node.expression)
    if name == "binary":
        return literal(value.constant.encode()) if isinstance(value.constant, str) else value
    if name not in strings.CHARACTER_SETS:
        raise refused(f"the character set {name}", "all strings use utf8mb4")
    return as_text(value)


def _collated(node: exp.Expr, scope: Scope) -> Value:
    value, name = as_text(scope.value(node.this)), node.expression.name.lower()
    if not collations.is_supported(name):
        raise refused(f"COLLATE {name[:64]}", f"use {strings.COLLATION} or utf8mb4_bin")
    is_binary = collations.is_binary(name)
    collation = Collation.EXPLICITLY_BINARY if is_binary else Collation.EXPLICITLY_IGNORES_CASE
    return replace(value, collation=collation)


def _connective(word: str, node: exp.Expr, scope: Scope) -> Value:
    operands = (as_condition(scope.value(operand)).sql for operand in node.flatten(unnest=False))
    return BOOLEAN.value("({})", joined(f" {word} ", operands))


def _xor(left: Value, right: Value) -> Value:
    return BOOLEAN.value("({} <> {})", as_condition(left), as_condition(right))


def _binary(function: Callable[[Value, Value], Value], node: exp.Expr, scope: Scope) -> Value:
    return scope.apply(function, node.this, node.expression)


def _sum(sign: str, node: exp.Expr, scope: Scope) -> Value:
    if sign == "+" and isinstance(node.this, exp.Interval):
        return calls.shift(node.expression, sign, node.this, scope)
    if isinstance(node.expression, exp.Interval):
        return calls.shift(node.this, sign, node.expression, scope)
    return _binary(partial(numbers.arithmetic, sign), node, scope)


def _comparison(node: exp.Expr, scope: Scope) -> Value:
    operator, right = _COMPARISONS[type(node)], node.expression
    if (
        isinstance(node.this, exp.Tuple)
        and isinstance(right, exp.Tuple)
        and operator in {"=", "<>"}
    ):
        is_equal = _row_in(node.this, [right], scope)
        return is_equal if operator == "=" else _negated(is_equal)
    left = scope.value(node.this)
    if type(right) in _COMPARISONS:  # left-associative in MySQL, but not in sqlglot
        raise refused("a chain of comparisons such as a = b < c", "add parentheses")
    if isinstance(right, exp.Any | exp.All):
        return _compare_with_subquery(left, f"{operator} {right.key.upper()}", right.this, scope)
    return calls.compare(operator, left, scope.value(right))


def _one_column(node: exp.Expr, scope: Scope) -> Relation:
    rows = scope.translator.query(node, scope, Use.VALUES)
    if len(rows.columns) != 1:
        raise InvalidQuery(f"The subquery must return one column, not {len(rows.columns)}.")
    return rows


def _scalar(node: exp.Expr, scope: Scope) -> Value:
    rows = _one_column(node, scope)
    column = rows.columns[0].value("")
    return Value(ScalarQuery("({})", rows.sql), column.type, collation=column.collation)


def _compare_with_subquery(left: Value, operator: str, query: exp.Expr, scope: Scope) -> Value:
    rows = _one_column(query, scope)
    column = rows.columns[0].value("s")
    test = _quantified(left, operator, column, rows)
    if as_shown(column) == column or operator not in {"IN", "= ANY", "<> ALL"}:
        return test
    # MySQL rounds the subquery's quotients only if it stores them in a temporary table, and that
    # choice cannot be predicted. Compare with both the rounded and the unrounded quotients, and
    # fail the query if the two results differ.
    rounded = _quantified(left, operator, as_shown(column), rows)
    error = failure(
        "the result of IN depends on whether MySQL rounds the quotients of the subquery; "
        "apply ROUND to both sides"
    )
    return BOOLEAN.value(
        "CASE WHEN {0} IS NOT DISTINCT FROM {1} THEN {0} ELSE {2} END", test, rounded, error
    )


def _quantified(left: Value, operator: str, column: Value, rows: Relation) -> Value:
    left, right = comparable(
        left, column, is_ordered=operator.split(maxsplit=1)[0] in calls.ORDERINGS
    )
    if left.type.carried != right.type.carried:  # DuckDB would round to the smaller scale
        (left, right), _ = unified([left, right])
    is_bare = right.sql == rows.columns[0].value("s").sql
    sql = rows.sql if is_bare else Sql("SELECT {} FROM ({}) AS s", right, rows.sql)
    return Value(NestedQuery("({} {} ({}))", left, operator, sql), BOOLEAN)


def _in(node: exp.Expr, scope: Scope) -> Value:
    only(node, "this", "expressions", "query")
    if isinstance(node.this, exp.Tuple) and node.expressions:
        return _row_in(node.this, node.expressions, scope)
    if query := node.args.get("query"):
        if isinstance(node.this, exp.Tuple):
            return _row_in_subquery(node, query, scope)
        return _compare_with_subquery(scope.value(node.this), "IN", query, scope)
    items = node.expressions
    if literals := scope.translator.literals.get(id(node)):
        items = [exp.Literal(this=text, is_string=items[0].is_string) for text in literals]
    return in_list(*map(scope.value, [node.this, *items]))


def in_list(subject: Value, *items: Value) -> Value:
    left, *others = comparable(subject, *items)
    return BOOLEAN.value("({} IN ({}))", left, listed(map(str, others)))


def _row_in_subquery(node: exp.Expr, query: exp.Expr, scope: Scope) -> Value:
    """Translate `(a, b) IN (SELECT ...)`."""
    if has_aggregate(node.this):
        raise refused(
            "an aggregate on the left side of (a, b) IN (SELECT ...)", "aggregate in a CTE first"
        )
    values = [scope.value(part) for part in node.this.expressions]
    rows = scope.translator.query(query, scope, Use.VALUES)
    if len(rows.columns) != len(values):
        raise InvalidQuery(
            f"The subquery must return {len(values)} columns, not {len(rows.columns)}."
        )
    columns = [column.value("s") for column in rows.columns]
    if any(as_shown(column) != column for column in columns):
        raise refused(
            "(a, b) IN (SELECT ...) where the subquery returns the result of a division or AVG",
            "apply ROUND to both sides",
        )
    pairs = zip(values, columns, strict=True)
    test = joined(" AND ", (calls.compare("=", *pair).sql for pair in pairs))
    matches = "EXISTS (SELECT 1 FROM ({}) AS s WHERE {})"
    clause = outermost(node, exp.And, exp.Or, exp.Paren).parent
    # In these clauses, NULL acts as FALSE.
    if isinstance(clause, exp.Where | exp.Having) and not node.args.get("negate"):
        return BOOLEAN.value("({})", NestedQuery(matches, rows.sql, test))
    found, unknown = (NestedQuery(matches, rows.sql, x) for x in (test, Sql("({}) IS NULL", test)))
    return BOOLEAN.value("CASE WHEN {} THEN TRUE WHEN {} THEN NULL ELSE FALSE END", found, unknown)


def _row_in(row: exp.Expr, others: list[exp.Expr], scope: Scope) -> Value:
    alternatives = []
    for other in others:
        if not isinstance(other, exp.Tuple) or len(other.expressions) != len(row.expressions):
            raise InvalidQuery(f"Each row in the IN list must have {len(row.expressions)} values.")
        pairs = zip(row.expressions, other.expressions, strict=True)
        tests = (calls.compare("=", scope.value(a), scope.value(b)).sql for a, b in pairs)
        alternatives.append(joined(" AND ", tests))
    return BOOLEAN.value("({})", joined(" OR ", alternatives))


def _between(node: exp.Expr, scope: Scope) -> Value:
    only(node, "this", "low", "high")
    operands = (scope.value(node.args[key]) for key in ("this", "low", "high"))
    value, low, high = comparable(*operands, is_ordered=True)
    return BOOLEAN.value("({} BETWEEN {} AND {})", value, low, high)


def _is(node: exp.Expr, scope: Scope) -> Value:
    value, wanted = scope.value(node.this), node.expression
    if isinstance(wanted, exp.Boolean):
        return BOOLEAN.value("({} IS {})", as_condition(value), "TRUE" if wanted.this else "FALSE")
    if not isinstance(wanted, exp.Null):
        raise InvalidQuery("Syntax error: IS must be followed by NULL, TRUE or FALSE.")
    return BOOLEAN.value("({} IS NULL)", value)


def _escaped(node: exp.Expr, scope: Scope) -> Value:
    test, escape = node.this, constant_text(scope.value(node.expression), "an ESCAPE character")
    if not isinstance(test, exp.Like) or len(escape) != 1 or escape in "%_":
        raise refused(
            "this ESCAPE clause", "use LIKE with a single escape character other than % and _"
        )
    value = strings.like(scope.value(test.this), scope.value(test.expression), escape)
    return _negated(value) if test.args.get("negate") else value


def _case(node: exp.Expr, scope: Scope) -> Value:
    branches = node.args["ifs"]
    tests = [scope.value(branch.this) for branch in branches]
    if node.this is not None:
        tests = [calls.compare("=", scope.value(node.this), test) for test in tests]
    results = [
        *(branch.args["true"] for branch in branches),
        node.args.get("default") or exp.Null(),
    ]
    return calls.choice(tests, [scope.value(result) for result in results])


def _cast(node: exp.Expr, scope: Scope) -> Value:
    only(node, "this", "to")
    return scope.apply(partial(cast, to=node.args["to"]), node.this)


def _extract(node: exp.Expr, scope: Scope) -> Value:
    if node.name.upper() != "YEAR_MONTH":
        return calls.call(times.unit_of(node.name), [node.expression], scope)
    day = times.date_of(scope.value(node.expression))
    return INTEGER.value("({} * 100 + {})", Sql("year({})", day), Sql("month({})", day))


def _trim(node: exp.Expr, scope: Scope) -> Value:
    only(node, "this", "expression", "position")
    values = [scope.value(part) for part in (node.this, node.expression) if part is not None]
    return (
        null_of(*values) if NULL in values else strings.trim(node.text("position").upper(), *values)
    )


def _call_rule(name: str, *keys: str) -> Callable[[exp.Expr, Scope], Value]:
    """Return a translation rule that treats a syntax node as a call of the function `name`.

    The function's arguments are read from `node.args`, using the given `keys`.
    """

    def rule(node: exp.Expr, scope: Scope) -> Value:
        only(node, *keys)
        return calls.call(name, [node.args[key] for key in keys if node.args.get(key)], scope)

    return rule


_RULES: Final[dict[type[exp.Expr], Callable[[exp.Expr, Scope], Value]]] = {
    **dict.fromkeys(_COMPARISONS, _comparison),
    exp.Add: partial(_sum, "+"),
    exp.And: partial(_connective, "AND"),
    exp.Anonymous: lambda node, scope: calls.call(node.name.upper(), node.expressions, scope),
    exp.Between: _between,
    exp.Boolean: lambda node, _: literal(int(node.this)),
    exp.Case: _case,
    exp.Cast: _cast,
    exp.Collate: _collated,
    exp.Column: _column,
    exp.Concat: lambda node, scope: calls.call("CONCAT", node.expressions, scope),
    exp.CurrentDate: _call_rule("CURRENT_DATE"),
    exp.CurrentTime: _call_rule("CURRENT_TIME"),
    exp.CurrentTimestamp: _call_rule("NOW"),
    exp.CurrentUser: _call_rule("CURRENT_USER"),
    exp.Date: _call_rule("DATE", "this"),
    exp.Div: partial(_binary, numbers.divide),
    exp.Escape: _escaped,
    exp.Exists: lambda node, scope: Value(
        NestedQuery("(EXISTS ({}))", scope.translator.query(node.this, scope, Use.STORED).sql),
        BOOLEAN,
    ),
    exp.Extract: _extract,
    exp.GroupConcat: calls.group_concat,
    exp.HexString: _hexadecimal,
    exp.If: _call_rule("IF", "this", "true", "false"),
    exp.In: _in,
    exp.IntDiv: partial(_binary, numbers.divide_whole),
    exp.Introducer: _introduced,
    exp.Is: _is,
    exp.Like: partial(_binary, strings.like),
    exp.Literal: _literal,
    exp.Localtime: _call_rule("NOW"),
    exp.Localtimestamp: _call_rule("NOW"),
    exp.Mod: partial(_binary, partial(numbers.arithmetic, "%")),
    exp.Mul: partial(_binary, partial(numbers.arithmetic, "*")),
    exp.National: lambda node, _: literal(node.name),
    exp.Neg: lambda node, scope: scope.apply(numbers.negative, node.this),
    exp.Not: lambda node, scope: _negated(scope.value(node.this)),
    exp.Null: lambda *_: NULL,
    exp.Or: partial(_connective, "OR"),
    exp.Paren: lambda node, scope: scope.value(node.this),
    exp.Placeholder: _parameter,
    exp.RegexpLike: _call_rule("REGEXP_LIKE", "this", "expression"),
    exp.SessionParameter: _variable,
    exp.StrPosition: _call_rule("INSTR", "this", "substr"),
    exp.Sub: partial(_sum, "-"),
    exp.Subquery: _scalar,
    exp.Substring: _call_rule("SUBSTRING", "this", "start", "length"),
    exp.Time: _call_rule("TIME", "this"),
    exp.Timestamp: _call_rule("TIMESTAMP", "this"),
    exp.Trim: _trim,
    exp.Window: calls.window,
    exp.Xor: partial(_binary, _xor),
}
