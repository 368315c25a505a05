"""Compiles DuckDB expressions into portable expressions that have DuckDB's result types.

This module accepts only the nodes and arguments that it knows. If a fallback engine could interpret
an expression differently, the expression is rewritten or rejected.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.fallback import literals
from accel_dask.sql.fallback.calls import CALLS, elapsed_comparison, portable_call, shift
from accel_dask.sql.fallback.coerce import adapted, cast, coerced, compared, unified
from accel_dask.sql.fallback.infinity import for_finite_times
from accel_dask.sql.fallback.names_in_scope import Correlation, Scope
from accel_dask.sql.fallback.refusals import check_arguments, describe, refuse
from accel_dask.sql.fallback.tree import (
    Block,
    Node,
    Query,
    contains_aggregate,
    contains_window,
    digits_of_bits,
    is_portable,
    reads_column,
    signed,
)
from accel_dask.sql.fallback.windows import Over, offset_of, over_clause
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.tree import called
from accel_dask.sql.types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    MAX_DIGITS,
    NULL,
    VARCHAR,
    Kind,
    Type,
    arithmetic_type,
    decimal,
    sum_type,
)

_COMPARISONS: Final[dict[type[exp.Expr], tuple[str, str]]] = {
    exp.EQ: ("eq", "="),
    exp.NEQ: ("ne", "<>"),
    exp.LT: ("lt", "<"),
    exp.LTE: ("le", "<="),
    exp.GT: ("gt", ">"),
    exp.GTE: ("ge", ">="),
}
_ARITHMETIC: Final[dict[type[exp.Expr], tuple[str, str]]] = {
    exp.Add: ("add", "+"),
    exp.Sub: ("sub", "-"),
    exp.Mul: ("mul", "*"),
}
_AGGREGATES: Final = frozenset({exp.Count, exp.Sum, exp.Avg, exp.Min, exp.Max, exp.CountIf})
_BOOL_AGGREGATES: Final = frozenset({exp.LogicalOr, exp.LogicalAnd})
_KNOWN: Final = _AGGREGATES | {
    exp.Column, exp.Literal, exp.Boolean, exp.Null, exp.Paren, exp.Placeholder, exp.And, exp.Or,
    exp.Not, exp.Is, exp.Between, exp.In, exp.NullSafeEQ, exp.NullSafeNEQ, exp.Neg, exp.Div,
    exp.IntDiv, exp.Mod, exp.Cast, exp.Case, exp.If, exp.Coalesce, exp.Nullif, exp.Like,
    exp.Escape, exp.Filter, exp.Subquery, exp.Exists, exp.Window,
}  # fmt: skip
_RANKS: Final[Mapping[type[exp.Expr], str]] = {
    exp.RowNumber: "row_number",
    exp.Rank: "rank",
    exp.DenseRank: "dense_rank",
}
_VALUES: Final[Mapping[type[exp.Expr], str]] = {
    exp.FirstValue: "first_value",
    exp.LastValue: "last_value",
}
_SUM_BITS: Final = 34
"""The extra bits reserved for a sum. They are enough to add up 17 billion values."""
_SUM_DIGITS: Final = 10


@dataclass(frozen=True, slots=True)
class Reader:
    """Compiles the expressions of one SELECT for a fallback engine."""

    scope: Scope
    query_of: Callable[[exp.Expr, Correlation | None], Query]
    """The function that compiles a subquery. With a `Correlation`, it can use outer columns."""
    parameters: Mapping[int, Node] = field(default_factory=dict)
    """Maps the node ID of each placeholder to its parameter value."""
    aliases: Mapping[str, exp.Expr] = field(default_factory=dict)
    """The aliases in the select list. A name refers to an alias only if no column has that name."""
    is_grouped: bool = False
    """Whether the SELECT has a GROUP BY. If so, `count(*)` is never 0 and is safe to divide by."""
    outer: Correlation | None = None
    """The enclosing SELECT. It is set only for the WHERE clause of a subquery."""

    def read(self, node: exp.Expr) -> Node:  # noqa: C901, PLR0911, PLR0912 - a table of nodes
        """Compile an expression.

        Raises:
            NotPortable: If the expression is outside the portable subset.
        """
        if type(node) in _COMPARISONS:
            return self._comparison(node)
        if type(node) in _ARITHMETIC:
            return self._arithmetic(node)
        if isinstance(node, exp.Anonymous) and str(node.this).lower() == "divide":
            return self._divided("intdiv", node, *node.expressions)
        if (row := FUNCTIONS.get(called(node))) is not None and row.fallback is not None:
            return portable_call(row, list(node.iter_expressions()), self.read)
        if type(node) in CALLS:
            return CALLS[type(node)](node, self.read)
        if type(node) in _BOOL_AGGREGATES:
            return self._bool_aggregate(node)
        if type(node) not in _KNOWN:  # subclasses are rejected too
            return refuse(describe(node))
        match node:
            case exp.Column():
                return self._column(node)
            case exp.Literal():
                return literals.text(node.this) if node.is_string else literals.number(node.this)
            case exp.Boolean():
                return literals.boolean(bool(node.this))
            case exp.Null():
                return literals.null()
            case exp.Paren():
                return self.read(node.this)
            case exp.Placeholder():
                return self.parameters.get(id(node)) or refuse("a parameter without a value")
            case exp.And() | exp.Or() | exp.Not():
                return self._logic(node)
            case exp.Is():
                return self._is(node)
            case exp.Between():
                return self._between(node)
            case exp.In():
                return self._in(node)
            case exp.NullSafeEQ() | exp.NullSafeNEQ():
                return self._null_safe(node)
            case exp.Neg():
                return self._negated(node)
            case exp.Div():
                return self._division(node)
            case exp.IntDiv() | exp.Mod():
                return self._whole_division(node)
            case exp.Cast():
                return self._cast(node)
            case exp.Case() | exp.Coalesce() | exp.If() if found := for_finite_times(
                node, self.read
            ):
                return found
            case exp.Case():
                return self._case(node)
            case exp.If():
                return self._if(node)
            case exp.Coalesce():
                check_arguments(node, "this", "expressions")
                values = [self.read(expression) for expression in (node.this, *node.expressions)]
                kind, values = unified(values, "coalesce")
                return _joined("coalesce", kind, values, values)
            case exp.Nullif():
                return self._nullif(node)
            case exp.Like() | exp.Escape():
                return self._like(node)
            case exp.Filter():
                return self._filtered(node)
            case exp.Count() | exp.Sum() | exp.Avg() | exp.Min() | exp.Max() | exp.CountIf():
                return self._aggregate(node, None)
            case exp.Window():
                return self._window(node.this, over_clause(node, self.read))
            case exp.Exists():
                check_arguments(node, "this")
                query, outer = self._subquery(node.this)
                return Node("exists", BOOLEAN, outer, query=query)
            case exp.Subquery():
                return self._scalar(node)
            case _:
                return refuse(describe(node))

    def condition(self, node: exp.Expr) -> Node:
        """Compile the condition of a WHERE, HAVING or ON clause."""
        found = self.read(node)
        if found.type == NULL:
            return literals.null(BOOLEAN)
        return (
            found
            if found.type == BOOLEAN
            else refuse(describe(node), "the condition is not a boolean")
        )

    def row_condition(self, node: exp.Expr, clause: str) -> Node:
        """Compile a condition that is evaluated before grouping."""
        found = self.condition(node)
        if contains_aggregate(found) or contains_window(found):
            refuse(f"an aggregate or a window function in {clause}")
        return found

    def _column(self, node: exp.Column) -> Node:
        alias = self.aliases.get(folded(node.name)) if not node.table else None
        outer = self.outer if alias is None and not self.scope.shadows(node) else None
        found = (outer.scope if outer is not None else self.scope).find(node)
        if found is not None and found[1].op == "unread":
            refuse(f"the column {found[1].text}", "databases represent this type differently")
        if found is not None:
            if outer is not None:
                outer.used.append(found[1])
            return found[1]
        if alias is None:
            return refuse(
                f"the column {describe(node)}", "no table in this SELECT has such a column"
            )
        if self.scope.joined.named(folded(node.name)):
            refuse(
                f"the column {describe(node)}",
                "the name is also a table, so it would be a whole-row reference",
            )
        left = {name: item for name, item in self.aliases.items() if item is not alias}
        return replace(self, aliases=left).read(alias)

    def _comparison(self, node: exp.Expr) -> Node:
        check_arguments(node, "this", "expression")
        op, sign = _COMPARISONS[type(node)]
        sides = elapsed_comparison(node, self.read)
        left, right = compared(*(sides or (self.read(node.this), self.read(node.expression))), sign)
        if op in {"eq", "ne"}:
            _check_equality(left, right)
        return Node(op, BOOLEAN, (left, right))

    def _logic(self, node: exp.Expr) -> Node:
        check_arguments(node, "this", "expression")
        parts = [node.this] if isinstance(node, exp.Not) else [node.this, node.expression]
        args = tuple(self.condition(part) for part in parts)
        return Node(type(node).__name__.lower(), BOOLEAN, args)

    def _is(self, node: exp.Is) -> Node:
        check_arguments(node, "this", "expression")
        if not isinstance(node.expression, exp.Null):
            refuse(describe(node), "only IS NULL is supported; use x = true or x = false")
        return Node("is_null", BOOLEAN, (self.read(node.this),))

    def _between(self, node: exp.Between) -> Node:
        check_arguments(node, "this", "low", "high")
        value = self.read(node.this)
        low = compared(value, self.read(node.args["low"]), "BETWEEN")
        high = compared(value, self.read(node.args["high"]), "BETWEEN")
        return Node("and", BOOLEAN, (Node("ge", BOOLEAN, low), Node("le", BOOLEAN, high)))

    def _in(self, node: exp.In) -> Node:
        check_arguments(node, "this", "expressions", "query")
        value = self.read(node.this)
        query = node.args.get("query")
        if query is not None:
            return self._in_query(value, query)
        # Coerce each element separately, because some databases convert the whole list to one type.
        pairs = [compared(value, self.read(expression), "IN") for expression in node.expressions]
        for left, right in pairs:
            _check_equality(left, right)
        if all(left == pairs[0][0] for left, _ in pairs):
            return Node("in", BOOLEAN, (pairs[0][0], *(right for _, right in pairs)))
        return Node("or", BOOLEAN, tuple(Node("eq", BOOLEAN, pair) for pair in pairs))

    def _in_query(self, value: Node, query: exp.Expr) -> Node:
        found = self.query_of(query, None)
        if len(found.outputs) != 1 or found.limit is not None:
            refuse(describe(query), "an IN subquery must have one column and no LIMIT")
        kind = found.outputs[0].type
        if kind != value.type:
            refuse(
                f"{value.type} IN (SELECT {kind})",
                "the types differ; cast both sides to the same type",
            )
        _check_equality(value, value)
        if not (reads_column(value) or contains_aggregate(value)):
            refuse(
                "an IN subquery with a constant on its left side",
                "some databases ignore the subquery's NULLs",
            )
        return Node("in_query", BOOLEAN, (value,), query=found)

    def _scalar(self, node: exp.Subquery) -> Node:
        check_arguments(node, "this")
        found, outer = self._subquery(node)
        if len(found.outputs) != 1 or found.max_rows != 1:
            refuse(describe(node), "a scalar subquery must be a single aggregate without GROUP BY")
        kind = found.outputs[0].type
        size, is_exact = _full_size(kind), kind != DOUBLE
        return Node("scalar", kind, outer, size=size, is_exact=is_exact, query=found)

    def _subquery(self, node: exp.Expr) -> tuple[Query, tuple[Node, ...]]:
        """Compile a subquery, and return it with the columns of this SELECT that it uses."""
        outer = Correlation(self.scope)
        query = self.query_of(node, outer)
        if outer.used and not _can_be_correlated(query):
            refuse(
                describe(node),
                "a correlated subquery cannot have GROUP BY, HAVING, ORDER BY, LIMIT, DISTINCT or "
                "window functions",
            )
        return query, tuple(dict.fromkeys(outer.used))

    def _window(self, call: exp.Expr, over: Over) -> Node:
        where = None
        if isinstance(call, exp.Filter) and type(call.this) in _AGGREGATES:
            check_arguments(call, "this", "expression")
            call, where = call.this, self.condition(call.expression.this)
        if type(call) in _AGGREGATES:
            return over.aggregated(self._aggregate(call, where, is_windowed=True))
        if not over.sort.args:
            refuse(over.construct, "without ORDER BY, it depends on the order of reading the rows")
        if type(call) in _VALUES:
            check_arguments(call, "this")
            value = self._typed(call.this)
            return over.apply(_VALUES[type(call)], value, value)
        if over.frame:
            refuse(over.construct, "not all databases accept a frame for this function")
        if type(call) in {exp.Lag, exp.Lead}:
            return self._neighbor(call, over)
        rank = Node("null", BIGINT, size=63)
        if type(call) is exp.Ntile and call.this and offset_of(call.this) > 0:
            check_arguments(call, "this")
            return over.apply("ntile", rank, numbers=(offset_of(call.this),))
        check_arguments(call)
        return over.apply(_RANKS.get(type(call)) or refuse(over.construct), rank)

    def _neighbor(self, call: exp.Expr, over: Over) -> Node:
        """Compile `lag` or `lead`. The default becomes a CASE, because MariaDB has none."""
        check_arguments(call, "this", "offset", "default")
        offset = call.args.get("offset")
        apply = partial(over.apply, call.key, numbers=(1 if offset is None else offset_of(offset),))
        value = self._typed(call.this)
        found = apply(value, value)
        if call.args.get("default") is None:
            return found
        marker = literals.integer(1)
        is_outside = Node("is_null", BOOLEAN, (apply(marker, marker),))
        default = self.read(call.args["default"])
        result = _case_of([is_outside], [default, found])
        if result.type != value.type or contains_window(default):
            refuse(over.construct, f"the default must have the type {value.type}")
        return result

    def _typed(self, node: exp.Expr) -> Node:
        value = self.read(node)
        return value if value.type != NULL else refuse("an untyped NULL", "add a cast")

    def _null_safe(self, node: exp.Expr) -> Node:
        check_arguments(node, "this", "expression")
        left, right = compared(self.read(node.this), self.read(node.expression), "IS DISTINCT")
        _check_equality(left, right)
        same = Node("same", BOOLEAN, (left, right))
        return same if isinstance(node, exp.NullSafeEQ) else Node("not", BOOLEAN, (same,))

    def _negated(self, node: exp.Neg) -> Node:
        value = self.read(node.this)
        if value.op == "literal" and value.type.is_number:
            return literals.negated(value)
        if not value.type.is_number:
            refuse(describe(node))
        return signed(value, "neg")

    def _arithmetic(self, node: exp.Expr) -> Node:
        check_arguments(node, "this", "expression")
        op, sign = _ARITHMETIC[type(node)]
        for one, other in ((node.this, node.expression), (node.expression, node.this)):
            if isinstance(other, exp.Interval):
                if op == "mul" or (op == "sub" and other is node.this):
                    refuse(describe(node))
                return shift(self.read(one), other, sign)
        left, right = adapted([self.read(node.this), self.read(node.expression)])
        if DATE in {left.type, right.type}:
            return _day_arithmetic(op, left, right, describe(node))
        if not (left.type.is_number and right.type.is_number):
            refuse(describe(node), f"{left.type} {sign} {right.type} is not numeric arithmetic")
        return _number_arithmetic(op, sign, left, right, describe(node))

    def _division(self, node: exp.Div) -> Node:
        check_arguments(node, "this", "expression")
        value, divisor = self.read(node.this), self.read(node.expression)
        if not (value.type.is_number and divisor.type.is_number):
            refuse(describe(node))
        is_safe = self._is_never_zero(divisor)
        if not is_safe and divisor.op == "literal":
            refuse(describe(node), "databases handle division by zero differently")
        left, right = coerced(value, DOUBLE), coerced(divisor, DOUBLE)
        exact = left.is_exact and right.is_exact
        return Node("div" if is_safe else "checked_div", DOUBLE, (left, right), is_exact=exact)

    def _is_never_zero(self, node: Node) -> bool:
        if node.op == "literal":
            return float(node.text) != 0
        if node.op == "nullif":
            return node.args[1].op == "literal" and float(node.args[1].text) == 0
        return node.op == "count_star" and self.is_grouped and not node.args

    def _whole_division(self, node: exp.Expr) -> Node:
        check_arguments(node, "this", "expression")
        op = "mod" if isinstance(node, exp.Mod) else "intdiv"
        return self._divided(op, node, node.this, node.expression)

    def _divided(self, op: str, node: exp.Expr, *sides: exp.Expr) -> Node:
        if len(sides) != 2:
            refuse(describe(node))
        value, divisor = adapted([self.read(side) for side in sides])
        is_integer = value.type.kind is Kind.INTEGER and divisor.type.kind is Kind.INTEGER
        if not is_integer or divisor.op != "literal" or int(divisor.text) == 0 or value.is_wide:
            refuse(
                describe(node),
                "the dividend must be an integer, and the divisor a nonzero integer literal",
            )
        kind = arithmetic_type("+", value.type, divisor.type)
        size = min(value.size, divisor.size) if op == "mod" else value.size
        return Node(op, kind, (value, divisor), size=size)

    def _cast(self, node: exp.Cast) -> Node:
        check_arguments(node, "this", "to")
        if type(node) is not exp.Cast:
            refuse(describe(node), "only plain CAST is supported")
        kind = declared_type(node.to)
        if not is_portable(kind):
            return refuse(f"CAST to {node.to.sql(dialect='duckdb')}")
        value = self.read(node.this)
        if value.type == BOOLEAN and kind.kind is Kind.INTEGER:
            value = _zero_or_one(value)
        return cast(value, kind)

    def _case(self, node: exp.Case) -> Node:
        check_arguments(node, "this", "ifs", "default")
        conditions = []
        for one in node.args["ifs"]:
            check_arguments(one, "this", "true")
            condition = one.this
            if node.this is not None:
                condition = exp.EQ(this=node.this.copy(), expression=one.this.copy())
                _keep_ids(node.this, condition.this)
            conditions.append(self.condition(condition))
        values = [self.read(branch.args["true"]) for branch in node.args["ifs"]]
        default = node.args.get("default")
        values.append(literals.null() if default is None else self.read(default))
        return _case_of(conditions, values)

    def _if(self, node: exp.If) -> Node:
        check_arguments(node, "this", "true", "false")
        other = node.args.get("false")
        values = [self.read(node.args["true"])]
        values.append(literals.null() if other is None else self.read(other))
        return _case_of([self.condition(node.this)], values)

    def _nullif(self, node: exp.Nullif) -> Node:
        check_arguments(node, "this", "expression")
        value = self.read(node.this)
        left, right = compared(value, self.read(node.expression), "nullif")
        _check_equality(left, right)
        if left.type != value.type:
            refuse(describe(node), "both arguments must have the same type")
        return replace(
            left, op="nullif", args=(left, right), text="", query=None, is_adaptable=False
        )

    def _like(self, node: exp.Expr) -> Node:
        escape = ""
        if isinstance(node, exp.Escape):
            check_arguments(node, "this", "expression")
            mark = self.read(node.expression)
            if mark.op != "literal" or len(mark.text) != 1 or not isinstance(node.this, exp.Like):
                refuse(describe(node))
            escape, node = mark.text, node.this
        check_arguments(node, "this", "expression", "negate")
        value, pattern = self.read(node.this), self.read(node.expression)
        if value.type != VARCHAR or pattern.type != VARCHAR or pattern.op != "literal":
            refuse(describe(node), "LIKE requires a string and a literal pattern")
        found = Node("like", BOOLEAN, (value,), text=plain_pattern(pattern.text, escape))
        return Node("not", BOOLEAN, (found,)) if node.args.get("negate") else found

    def _filtered(self, node: exp.Filter) -> Node:
        check_arguments(node, "this", "expression")
        if type(node.this) not in _AGGREGATES:
            refuse(describe(node))
        return self._aggregate(node.this, self.condition(node.expression.this))

    def _bool_aggregate(self, node: exp.Expr) -> Node:
        """Compile `bool_or` or `bool_and` into an equivalent expression that uses `count`.

        The result is NULL if all input values are NULL.
        """
        check_arguments(node, "this")
        value = self.condition(node.this)
        if contains_aggregate(value) or contains_window(value) or not reads_column(value):
            refuse(describe(node))
        deciding = value if isinstance(node, exp.LogicalOr) else Node("not", BOOLEAN, (value,))
        one, zero = literals.integer(1), literals.integer(0)
        found = Node("count", BIGINT, (_case_of([deciding], [one]),), size=63)
        non_null = Node("count", BIGINT, (value,), size=63)
        op = "gt" if isinstance(node, exp.LogicalOr) else "eq"
        result = Node(op, BOOLEAN, compared(found, zero, "="))
        return _case_of([Node("gt", BOOLEAN, compared(non_null, zero, ">"))], [result])

    def _aggregate(self, node: exp.Expr, where: Node | None, *, is_windowed: bool = False) -> Node:
        check_arguments(node, "this", "big_int")
        argument = node.this
        if isinstance(argument, exp.Star) and isinstance(node, exp.Count):
            check_arguments(argument)
            if where is None:
                return Node("count_star", BIGINT, size=63)
            argument = exp.Literal.number(1)
        is_distinct = isinstance(argument, exp.Distinct)
        if is_distinct:
            check_arguments(argument, "expressions")
            if len(argument.expressions) != 1:
                refuse(describe(node), "DISTINCT must have exactly one argument")
            argument = argument.expressions[0]
        if argument is None:
            return refuse(describe(node))
        value = replace(self.read(argument), is_adaptable=False)
        if is_distinct:
            _check_equality(value, value)
        if isinstance(node, exp.CountIf):
            value = _zero_or_one(value) if not is_distinct else refuse(describe(node))
        if where is not None:
            value = _case_of([where], [value])
        is_nested = contains_aggregate(value)
        if contains_window(value) or (is_nested and not is_windowed):
            refuse(describe(node), "aggregate calls cannot be nested")
        is_variable = is_nested or reads_column(value)
        if not is_variable and (is_distinct or not isinstance(node, exp.Count)):
            refuse(
                describe(node),
                "some databases return a value when a constant is aggregated over no rows",
            )
        return _aggregate_of(node, value, is_distinct)


def _keep_ids(original: exp.Expr, copied: exp.Expr) -> None:
    if any(isinstance(node, exp.Placeholder) for node in original.walk()):
        refuse(describe(copied), "a parameter would be compared several times")


def _can_be_correlated(query: Query) -> bool:
    if not isinstance(query, Block) or query.where is None:
        return False
    is_grouped = query.grouping is not None and bool(query.grouping.keys or query.grouping.having)
    is_limited = query.limit is not None or bool(query.offset or query.order)
    return not (is_grouped or is_limited or query.is_distinct or query.has_windows)


def _zero_or_one(condition: Node) -> Node:
    if condition.type != BOOLEAN:
        refuse(f"count_if of {condition.type}")
    conditions = [condition, Node("not", BOOLEAN, (condition,))]
    return _case_of(conditions, [literals.integer(1), literals.integer(0)])


def with_semijoins(condition: Node) -> Node:
    """Mark each `IN (SELECT ...)` at the top level of a WHERE condition as a `semijoin`.

    If no value matches and the subquery returns a NULL, the test is FALSE in some databases but
    NULL in DuckDB. At the top level, both discard the row, so every database can run the test.
    """
    if condition.op == "and":
        return replace(condition, args=tuple(map(with_semijoins, condition.args)))
    return replace(condition, op="semijoin") if condition.op == "in_query" else condition


def _check_equality(left: Node, right: Node) -> None:
    if not (left.is_exact and right.is_exact):
        refuse(
            "an equality test on doubles that were summed or rounded",
            "their last digits depend on the database",
        )


def _joined(op: str, kind: Type, values: list[Node], args: list[Node]) -> Node:
    return Node(
        op,
        kind,
        tuple(args),
        size=max(value.size for value in values),
        is_exact=all(value.is_exact for value in values),
    )


def _case_of(conditions: list[Node], values: list[Node]) -> Node:
    """Return a CASE expression that pairs each of `conditions` with one of `values`.

    If there is one more value than there are conditions, the last value is the ELSE branch.
    """
    if len(values) == len(conditions):
        values = [*values, literals.null()]
    kind, values = unified(values, "CASE")
    if kind == NULL:
        refuse("a CASE whose branches are all NULL")
    args = [part for pair in zip(conditions, values, strict=False) for part in pair]
    return _joined("case", kind, values, [*args, values[-1]])


def _aggregate_of(node: exp.Expr, value: Node, is_distinct: bool) -> Node:
    text = "distinct" if is_distinct else ""
    if value.type == NULL:
        refuse(describe(node))
    if isinstance(node, exp.Count):
        return Node("count", BIGINT, (value,), text=text, size=63)
    if isinstance(node, exp.Min | exp.Max):
        if value.type == BOOLEAN:
            refuse(describe(node), "not all databases support this aggregate for booleans")
        return replace(value, op=type(node).__name__.lower(), args=(value,), text="", query=None)
    if not value.type.is_number:
        refuse(describe(node))
    total = _sum(value, text)
    if isinstance(node, exp.Sum | exp.CountIf):
        return total
    count = Node("count", BIGINT, (value,), text=text, size=63)
    # Databases differ in the type and scale of avg, so it is computed as sum / count. The count is
    # wrapped in nullif because one database raises an error even for NULL / 0.
    some = replace(count, op="nullif", args=(count, literals.integer(0)), text="")
    parts = (coerced(total, DOUBLE), coerced(some, DOUBLE))
    return Node("div", DOUBLE, parts, is_exact=False)


def _sum(value: Node, text: str) -> Node:
    kind = sum_type(value.type)
    if kind == DOUBLE:
        return Node("sum", DOUBLE, (value,), text=text, is_exact=False)
    if kind.kind is Kind.DECIMAL and value.size + _SUM_DIGITS > MAX_DIGITS:
        value = _narrowed(value)
    size = value.size + (_SUM_BITS if kind.kind is Kind.INTEGER else _SUM_DIGITS)
    digits = digits_of_bits(size) if kind.kind is Kind.INTEGER else size
    if digits > MAX_DIGITS:
        refuse(f"a sum of {value.type}", f"the result might have more than {MAX_DIGITS} digits")
    return Node("sum", kind, (value,), text=text, size=size)


def _number_arithmetic(op: str, sign: str, left: Node, right: Node, construct: str) -> Node:
    kind = arithmetic_type(sign, left.type, right.type)
    if not kind.name:
        return refuse(construct, f"the result might have more than {MAX_DIGITS} digits")
    if kind == DOUBLE:
        left, right = coerced(left, DOUBLE), coerced(right, DOUBLE)
        return Node(op, DOUBLE, (left, right), is_exact=left.is_exact and right.is_exact)
    if kind.kind is Kind.INTEGER:
        size = left.size + right.size if op == "mul" else max(left.size, right.size) + 1
        if digits_of_bits(size) > MAX_DIGITS:
            refuse(construct, f"the result might have more than {MAX_DIGITS} digits")
        return Node(op, kind, (left, right), size=size)
    if _decimal_digits(op, left, right) > MAX_DIGITS:
        left, right = _narrowed(left), _narrowed(right)
    size = _decimal_digits(op, left, right)
    if size > MAX_DIGITS:
        refuse(
            construct, f"a fallback engine might need more than {MAX_DIGITS} digits for the result"
        )
    return Node(op, kind, (_decimal_operand(left), _decimal_operand(right)), size=size)


def _decimal_digits(op: str, left: Node, right: Node) -> int:
    """Return how many digits a fallback engine might need for the result of `left op right`."""
    if op == "mul":
        return left.digits + right.digits + 1
    scales = left.type.scale, right.type.scale
    whole = max(left.digits - scales[0], right.digits - scales[1])
    return whole + max(scales) + 1


def _narrowed(node: Node) -> Node:
    """Cast a decimal expression to the precision that it would have in DuckDB.

    The cast is added only if the fallback engine could produce more digits than DuckDB. The cast
    fails on overflow. This is acceptable because the expression would also overflow in DuckDB.
    """
    if node.type.kind is not Kind.DECIMAL or node.size <= node.type.precision:
        return node
    return Node("narrow", node.type, (node,), size=node.type.precision)


def _decimal_operand(node: Node) -> Node:
    if node.type.kind is Kind.DECIMAL:
        return node
    return coerced(node, decimal(min(max(node.digits, 1), MAX_DIGITS), 0))


def _day_arithmetic(op: str, left: Node, right: Node, construct: str) -> Node:
    if op == "sub" and left.type == right.type == DATE:
        return Node("days_between", BIGINT, (left, right), size=32)
    day, days = (left, right) if left.type == DATE else (right, left)
    is_plain = (
        days.op == "literal" and days.type.kind is Kind.INTEGER and abs(int(days.text)) < 10**6
    )
    if op == "mul" or not is_plain or (op == "sub" and day is right):
        refuse(construct)
    count = int(days.text) * (-1 if op == "sub" else 1)
    return Node("add_days", DATE, (day,), text=str(count))


def _full_size(kind: Type) -> int:
    return min(kind.bits - 1, 120) if kind.kind is Kind.INTEGER else kind.precision


def plain_pattern(pattern: str, escape: str) -> str:
    """Rewrite a LIKE pattern to use a backslash as its escape character instead of `escape`."""
    found = []
    characters = iter(pattern)
    for character in characters:
        if escape and character == escape:
            following = next(characters, "")
            if following not in {"%", "_", escape}:
                refuse(
                    f"the pattern {pattern!r}", "the escape character must precede %, _ or itself"
                )
            found.append("\\" + following)
        elif character == "\\":
            found.append("\\\\")
        else:
            found.append(character)
    return "".join(found)
