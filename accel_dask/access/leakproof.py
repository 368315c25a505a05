"""Decides whether a condition may be evaluated on rows that the user must not see.

An optimizer can evaluate a statement's conditions before a row policy. That is harmless if the
conditions cannot fail on any row. PostgreSQL calls such conditions *leakproof*. With any other
condition, an error could reveal something about a hidden row.

Only the constructs that this module lists are leakproof. Both sides of a comparison matter. The
implicit cast of a column can fail on a hidden value. An invalid constant fails only when a row is
compared with it, so its error could reveal that a hidden row exists.
"""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.model.sort_keys import SORT_KEY
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.known_values import series_in
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import OutputColumn, Place
from accel_dask.sql.calls import is_aggregate
from accel_dask.sql.constants import (
    DAY_MICROSECONDS,
    ORDERED_FORMATS,
    TIMES,
    Evaluator,
    calendar_day,
    evaluator,
    is_constant,
)
from accel_dask.sql.frontends.duckdb.parameters import is_value
from accel_dask.sql.functions.table import EXTRACTIONS, FUNCTIONS, names_of
from accel_dask.sql.lexer.fingerprint import DUCKDB, Fingerprint, LiteralType
from accel_dask.sql.nodes import (
    BINARY_COMPARISONS,
    aliased_as,
    conjuncts_of,
    flat,
    has_only,
    is_joined_list,
)
from accel_dask.sql.rewrites.clock import is_clock_call
from accel_dask.sql.rewrites.inlining import body_of
from accel_dask.sql.time_zones import zone_names
from accel_dask.sql.tree import LEAVES, Values, called
from accel_dask.sql.types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    INTEGER,
    INTEGERS,
    MAX_DIGITS,
    NATIVE_TIMES,
    TIMESTAMP,
    TIMESTAMP_NS,
    TIMESTAMPTZ,
    UNKNOWN,
    VARCHAR,
    Kind,
    Type,
)


class Constant(NamedTuple):
    """The known properties of a constant expression that cannot fail."""

    kind: str
    """One of `null`, `boolean`, `number`, `text`, `time`, `iso` and `shift`.

    `iso` is a string literal that contains a date or timestamp in ISO 8601 format. `shift` is an
    interval or a number of days that is added to a time.
    """
    scale: int = 0
    """For a number, the digits after the decimal point."""
    days: float = 0
    """For a time, the most days by which it can lie outside `_YEARS`. For a shift, its length."""


NULL: Final = Constant("null")
PARAMETERS: Final = {
    "null": NULL,
    "boolean": Constant("boolean"),
    "number": Constant("number"),
    "text": Constant("text"),
    "time": Constant("time", days=3e6),
}
"""The `Constant` that describes each kind of parameter value. Decimals have no entry."""

_MATCHES: Final = (exp.Like, exp.ILike, exp.StartsWith, exp.EndsWith, exp.Contains)
_STRICT: Final = (
    exp.Paren, exp.Cast, exp.Neg, exp.Add, exp.Sub, exp.Mul, exp.Div, exp.IntDiv, exp.Mod, exp.Abs,
    exp.Round, exp.Floor, exp.Ceil,
)  # fmt: skip
"""The operations that an optimizer can fold without an operand only if their result is NULL."""
_ALWAYS_ALLOWED: Final = LEAVES | {exp.Alias, exp.Paren, exp.Cast, exp.DataType, exp.Ordered}
_TIMES: Final = frozenset([*NATIVE_TIMES, Type.of("TIMESTAMP_S"), Type.of("TIMESTAMP_MS")])
_ALL_TIMES: Final = _TIMES | {TIMESTAMP_NS}
_NUMBER: Final = re.compile(r"([0-9]{1,19})(?:\.([0-9]{1,18}))?")
_ISO: Final = re.compile(
    r"\d{4}-\d\d-\d\d"
    r"(?:[ T]\d\d:\d\d(?::\d\d(?:\.\d{1,9})?(?:Z|[+-](?:0\d|1[0-4])(?::[0-5]\d)?)?)?)?",
    re.ASCII,
)
_YEARS: Final = range(1900, 2201)
_NANOSECOND_MARGIN_DAYS: Final = 20_000
"""The range of TIMESTAMP_NS extends at least this many days beyond each end of `_YEARS`."""
_MAX_DAYS: Final = 1e7
_SHIFTS: Final = (4000, 16_000, 3e6)
"""The limits, in days, by which the lengths of intervals are classified."""
_SMALL_DIGITS: Final = 4
_DAYS: Final = {
    "year": 366, "quarter": 92, "month": 31, "week": 7, "day": 1,
    "hour": 1 / 24, "minute": 1 / 1440, "second": 1 / 86400,
}  # fmt: skip
_TRUNCATIONS: Final = frozenset([*_DAYS, "decade", "century"])
_PART_FUNCTIONS: Final = EXTRACTIONS.union(_DAYS)
_DATE_PART: Final = names_of("date_part")
_MAX_DIVISOR: Final = 1e18
_PART_DIGITS: Final = 7
"""The number of digits in which the year or any other part of a date fits."""


def literal_classes(form: Fingerprint) -> tuple[object, ...]:
    """Classify each literal of a statement, for example as a small number or an ISO time.

    This module treats all literals of one class alike. Replacing a literal with another of the same
    class therefore does not change whether a statement is leakproof, except for a fixed literal,
    such as a LIMIT count (see `ParsedQuery.fixed`), and provided that each `Assumption` holds.
    """
    classes: list[object] = []
    for kind, value in zip(form.types, DUCKDB.values(form), strict=True):
        is_number = kind.startswith("number") or kind == LiteralType.SIGNED_LIST
        classify = _number_class if is_number else _string_class
        classes.append(
            classify(value) if isinstance(value, str) else frozenset(map(classify, value))
        )
    return tuple(classes)


def _number_class(text: str) -> tuple[bool, int] | None:
    """Return `(is_small, scale)` for a number literal, or None if it has too many digits."""
    match = _NUMBER.fullmatch(text)
    return (len(match[1]) <= _SMALL_DIGITS, len(match[2] or "")) if match else None


def _string_class(text: str) -> Constant:
    try:
        year = dt.datetime.fromisoformat(text).year if _ISO.fullmatch(text) else 0
    except ValueError:
        year = 0
    return Constant("iso", days=0 if year in _YEARS else 3e6) if year else Constant("text")


def _value_class(evaluate: Evaluator, values: Values) -> Constant | None:
    value = evaluate(values)
    if value is None or value.kind not in {*TIMES, "integer", "interval"}:
        return None
    number = int(value.value)
    if value.kind in TIMES:
        return Constant("time", days=0 if calendar_day(number).year in _YEARS else 3e6)
    days = abs(number) / (1 if value.kind == "integer" else DAY_MICROSECONDS)
    days += abs(value.months) * _DAYS["month"]
    return next((Constant("shift", days=limit) for limit in _SHIFTS if days <= limit), None)


class Assumption(NamedTuple):
    """The class of a computed constant, which the classes of its literals do not determine."""

    evaluate: Evaluator
    constant: Constant | None

    def holds(self, values: Values) -> bool:
        """Return whether the constant has the same class in a statement with other literals."""
        return _value_class(self.evaluate, values) == self.constant


class Conditions:
    """Classifies the conditions of one statement."""

    def __init__(
        self,
        names: Names,
        is_safe: Callable[[Place], bool],
        parameters: Mapping[int, Constant],
        *,
        trusts_constants: bool = False,
    ) -> None:
        """Prepare to classify conditions.

        Args:
            names: The statement's resolved names.
            is_safe: Returns whether a table's column can be computed for any row without failing.
            parameters: What is known about each parameter, by the ID of its syntax node.
            trusts_constants: Whether to assume that constant time expressions never fail. This
                is appropriate for an operator's SQL, but not for a user's.
        """
        self._types: dict[int, Type] = {}
        self.assumptions: Final[dict[int, Assumption]] = {}
        """What the results so far assume about computed constants, by the ID of their nodes."""
        self._names = names
        self._bindings = names.bindings
        self._is_safe = is_safe
        self._parameters = parameters
        self._trusts_constants = trusts_constants
        self._times: dict[int, Constant | None] = {}
        self._on_groups: dict[tuple[int, bool], bool] = {}

    def are_all_leakproof(
        self, query: exp.Expr | None = None, except_for: exp.Expr | None = None
    ) -> bool:
        """Return whether every expression that could run before a filter is leakproof.

        If `query` is given, only the expressions inside that subquery are checked. The
        condition of the WHERE clause `except_for` is not checked, but its subqueries are.

        Select lists, grouping keys and sort keys are not checked, because they normally run after
        the filters. Such an expression can run earlier if a condition refers to it. In that case,
        the condition itself does not count as leakproof, so the result is False anyway.
        """
        inside = self._names.parsed.nodes if query is None else query.walk()
        nodes = (
            node for node in inside if type(node) not in _ALWAYS_ALLOWED and node is not except_for
        )
        return self._bindings.is_complete and all(map(self._allows, nodes))

    def _allows(self, node: exp.Expr) -> bool:  # noqa: PLR0911
        match node:
            case exp.Having():
                return all(map(self._is_safe_in_having, conjuncts_of(node.this)))
            case exp.Where() | exp.Qualify():
                return isinstance(node.parent, exp.Filter) or self.is_leakproof(node.this)
            case exp.Join():
                on = node.args.get("on")
                return (on is None or self.is_leakproof(on)) and self._has_safe_keys(node)
            case exp.Pivot() | exp.Lateral():
                return is_joined_list(node)
            case exp.Unnest(expressions=[exp.Column() as column]) if is_joined_list(node):
                return bool(self._plain_type(self._column(column) or OutputColumn()).element)
            case exp.Intersect() | exp.Except():
                # A condition on one side can be applied to the other side too.
                output = self._names.columns_of(node)
                return output.is_complete and all(map(self._plain_type, output.columns))
            case exp.Column():
                return not self._may_be_outer(node)
            case exp.Unnest() | exp.Values() | exp.Table():
                # A correlated table function is evaluated once for each distinct input value.
                arguments = node.this if isinstance(node, exp.Table) else node
                return arguments is None or arguments.find(exp.Column, exp.Dot) is None
            case exp.Select():
                # The same is true of a correlated subquery.
                scope = self._bindings.scopes.get(id(node))
                return scope is not None and (scope.outer is None or self._names.is_closed(node))
            case exp.With():
                # The binder does not resolve outer columns in a CTE, so it might be correlated.
                owner = node.parent
                while isinstance(owner, exp.SetOperation | exp.Subquery):
                    owner = owner.this
                scope = self._bindings.scopes.get(id(owner))
                return scope is not None and scope.outer is None
            case _:
                return True

    def _is_safe_in_having(self, conjunct: exp.Expr) -> bool:
        # DuckDB moves a conjunct below the aggregation only if it reads a grouping key.
        try:
            return self._reads_only_groups(conjunct) or self._is_leakproof(conjunct)
        except RecursionError:
            return False

    def _may_be_outer(self, column: exp.Column) -> bool:
        """Return whether an unresolved name might refer to a column of an outer query.

        An example is the first `x` in `(SELECT -x AS x)`.
        """
        known = self._bindings.columns.get(id(column))
        if known is None or known[1].outer is None or known[1].type_of(column):
            return False
        name, sources = folded(column.parts[0].name), known[1].outer.sources()
        return self._bindings.find(column) is None and any(
            name == source.name or name in source.columns or not source.output.is_complete
            for source in sources
        )

    def _has_safe_keys(self, join: exp.Join) -> bool:
        keys, scope = join.args.get("using") or (), self._bindings.scopes.get(id(join.parent))
        if join.method == "NATURAL" or (keys and (scope is None or join.kind in {"SEMI", "ANTI"})):
            return False
        sources = [member.source for member in scope.members] if scope else []
        for name in (folded(key.name) for key in keys):
            types = {self._plain_type(s.columns[name]) for s in sources if name in s.columns}
            if (
                len(types) != 1
                or UNKNOWN in types
                or not all(s.output.is_complete for s in sources)
            ):
                return False
        return True

    def is_leakproof(self, node: exp.Expr) -> bool:
        """Return whether the condition `node` is guaranteed not to fail on any row."""
        try:
            return self._is_leakproof(node)
        except RecursionError:
            return False

    def _is_leakproof(self, node: exp.Expr) -> bool:
        if isinstance(node, exp.And | exp.Or):
            parts = flat(node, type(node))
            return parts[0] is not node and all(map(self._is_leakproof, parts))
        if isinstance(node, exp.Paren | exp.Not):
            return self._is_leakproof(node.this)
        return self._is_safe_predicate(node) or self._tests_groups(node)

    def is_plain(self, column: exp.Column) -> bool:
        """Return whether `column` can be computed for any row without failing."""
        return bool(self._type(column))

    def is_infallible(self, value: exp.Expr) -> bool:
        """Return whether `value`, which can also be constant, never fails."""
        return bool(self._type(value) or self._constant(value))

    def _is_safe_predicate(self, node: exp.Expr) -> bool:
        if isinstance(node, exp.Escape) and _has_valid_escapes(node):
            node = node.this
        left, right = node.args.get("this"), node.args.get("expression")
        match node:
            case exp.Is() if isinstance(right, exp.Null):
                return self.is_infallible(node.this)
            case exp.Is():
                return isinstance(right, exp.Boolean) and self._is_leakproof(node.this)
            case exp.Between():
                return self._compares(node.this, [node.args["low"], node.args["high"]])
            case exp.In() if has_only(node, "this", "expressions"):
                return self._compares(node.this, node.expressions)
            case exp.In():
                query = node.args.get("query")
                return query is not None and self._compares(node.this, [query])
            case _:
                pass
        if left is None or right is None or not has_only(node, "this", "expression", "negate"):
            is_given = isinstance(node, exp.Boolean | exp.Null | exp.Exists)
            return is_given or self._type(node) == BOOLEAN
        if isinstance(node, BINARY_COMPARISONS):
            return self._compares(left, [right]) or self._compares(right, [left])
        is_match = isinstance(node, _MATCHES) and self._type(left) == VARCHAR
        return is_match and self._compares(left, [right])

    def _compares(self, operand: exp.Expr, others: Sequence[exp.Expr]) -> bool:
        kind = self._type(operand)
        if not kind:
            constant = self._constant(operand)
            kinds = {"number": DOUBLE, "text": VARCHAR, "boolean": BOOLEAN}
            kind = kinds.get(constant.kind, UNKNOWN) if constant else UNKNOWN
        return bool(kind) and all(self._is_comparable(kind, other) for other in others)

    def _is_comparable(self, kind: Type, node: exp.Expr) -> bool:
        """Return whether `node` can be compared with a value of type `kind` without an error."""
        if other := self._type(node):
            return other == kind or {kind.name, other.name} <= INTEGERS or {kind, other} <= _TIMES
        constant, is_time = self._constant(node), kind in _ALL_TIMES
        if constant is None:
            return is_time and self._trusts_constants and not node.find(exp.Column, exp.Query)
        match constant.kind:
            case "null":
                return True
            case "boolean":
                return kind == BOOLEAN
            case "number":
                if kind.kind is not Kind.DECIMAL:
                    return kind.name in INTEGERS or kind.kind is Kind.FLOAT
                digits = max(kind.precision - kind.scale, 20) + max(kind.scale, constant.scale)
                return digits <= MAX_DIGITS
            case "text" | "iso" if kind.kind in {Kind.TEXT, Kind.ENUM}:
                return kind == VARCHAR or self._trusts_constants
            case _:
                limit = _NANOSECOND_MARGIN_DAYS if kind == TIMESTAMP_NS else _MAX_DAYS
                return is_time and constant.kind != "text" and constant.days <= limit

    # Values that depend on rows

    def _type(self, node: exp.Expr) -> Type:
        """Return the type of an expression that reads a column.

        Return `UNKNOWN` if the expression is constant or could raise an error.
        """
        if id(node) not in self._types:  # Nested conditions would otherwise take exponential time.
            kind = self._names.type_of(node)
            self._types[id(node)] = kind if kind.name and self._cannot_fail(node) else UNKNOWN
        return self._types[id(node)]

    def _cannot_fail(self, node: exp.Expr) -> bool:
        """Return whether the expression `node` reads a column and succeeds for every row."""
        match node:
            case exp.Column():
                column = self._column(node) or OutputColumn()
                return bool(self._plain_type(column)) or self._is_computed_safely(node, column)
            case exp.Subquery() if isinstance(node.parent, exp.In):
                columns = self._names.columns_of(node.unnest()).columns
                return len(columns) == 1 and bool(self._plain_type(columns[0]))
            case exp.Paren():
                return bool(self._type(node.this))
            case exp.Cast():
                return _is_safe_cast(node, self._type(node.this))
            case exp.Coalesce():
                return self._is_safe_choice([node.this, *node.expressions])
            case exp.Case() if has_only(node, "ifs", "default"):
                branches, default = node.args["ifs"], node.args.get("default")
                return all(
                    self.is_leakproof(one.this) for one in branches
                ) and self._is_safe_choice([*(one.args["true"] for one in branches), default])
            case exp.Add() | exp.Sub():
                # Only a column can be shifted, because nested shifts would add up to an overflow.
                column = self._column(node.this) or OutputColumn()
                shift = self._evaluated(node.expression)
                is_short = shift is not None and shift.kind == "shift" and shift.days <= _SHIFTS[0]
                return is_short and self._plain_type(column) in NATIVE_TIMES
            case _:
                call = _safe_call(node)
                return call is not None and self._type(call[0]) in call[1]

    def _is_computed_safely(self, node: exp.Expr, column: OutputColumn) -> bool:
        """Return whether a subquery computes `column` without a failure and without growing it."""
        parts = (part for expression in column.expressions for part in expression.walk())
        kinds = set(map(self._type, column.expressions))
        return kinds == {self._names.type_of(node)} and SORT_KEY not in map(called, parts)

    def _is_safe_choice(self, results: Sequence[exp.Expr | None]) -> bool:
        """Return whether the `results` of a COALESCE or CASE need no cast that could fail."""
        values = [one for one in results if one is not None and not isinstance(one, exp.Null)]
        kinds = set(map(self._type, values)) - {UNKNOWN}
        constants = [value for value in values if not self._type(value)]
        if len(kinds) > 1 or not values:
            return False
        if all(map(self._text, constants)) and kinds <= {VARCHAR}:
            return True
        if all(isinstance(one, exp.Boolean) for one in constants) and kinds <= {BOOLEAN}:
            return True
        kind = kinds.pop() if kinds else INTEGER
        are_small = all(_is_small(one.this if _is_integer_cast(one) else one) for one in constants)
        return are_small and all(self._is_comparable(kind, one) for one in constants)

    def _column(self, node: exp.Expr) -> OutputColumn | None:
        key = self._bindings.find(node)
        if key is None or _may_be_alias(node, self._names):
            return None
        return key[0].columns.get(key[1])

    def _plain_type(self, column: OutputColumn) -> Type:
        is_safe = column.copy_of and all(map(self._is_safe, column.copy_of))
        return column.type if is_safe else UNKNOWN

    def _tests_groups(self, node: exp.Expr) -> bool:
        """Return whether the condition `node` cannot run before an aggregate or window function."""
        is_test = isinstance(node, (exp.Between, exp.In, exp.Is, *_MATCHES))
        is_comparison = isinstance(node, BINARY_COMPARISONS)
        operands = node.iter_expressions() if is_comparison else [node.this if is_test else node]
        # These evaluate their other operands even if one is NULL.
        is_direct = isinstance(node, exp.Between | exp.In | exp.NullSafeEQ | exp.NullSafeNEQ)
        is_kept = any(self._needs_groups(one, is_direct=is_direct) for one in operands)
        return is_kept and self._reads_only_groups(node)

    def _needs_groups(self, node: exp.Expr, *, is_direct: bool = False) -> bool:
        """Return whether `node` has an aggregate or window function that no optimizer removes.

        Otherwise, a constant that fails could remain, and run before the policy. Unless
        `is_direct`, the whole of `node` might still be replaced with NULL.
        """
        if isinstance(node, exp.Window) or is_aggregate(node):
            return True
        if isinstance(node, exp.Coalesce):
            return self._needs_groups(node.this, is_direct=True)
        needs = partial(self._needs_groups, is_direct=is_direct)
        if not isinstance(node, exp.Column):
            is_strict = isinstance(node, (exp.Paren, exp.Cast) if is_direct else _STRICT)
            return is_strict and any(map(needs, node.iter_expressions()))
        if (key := (id(node), is_direct)) not in self._on_groups:
            self._on_groups[key] = False  # An alias can refer to itself.
            sources = self._definitions(node)
            are_kept = all(needs(one) and self._reads_only_groups(one) for one in sources)
            self._on_groups[key] = bool(sources) and are_kept
        return self._on_groups[key]

    def _reads_only_groups(self, node: exp.Expr) -> bool:
        """Return whether `node` is like `sum(x) + 1`, and reads no value of a row or a key."""
        pending, aliases, is_found = [node], set[int](), False
        while pending:
            part = pending.pop()
            if isinstance(part, exp.Window) or is_aggregate(part):
                is_found = True
            elif isinstance(part, exp.Column):
                items = () if self._column(part) else self._definitions(part)
                if not (items or self._needs_groups(part)):
                    return False
                is_found |= not items
                pending += (item for item in items if id(item) not in aliases)
                aliases.update(map(id, items))
            elif isinstance(part, exp.Query | exp.Dot | exp.Star | exp.Columns | exp.Lambda):
                return False
            else:
                pending += part.iter_expressions()
        return is_found

    def _definitions(self, node: exp.Column) -> Sequence[exp.Expr]:
        """Return the select-list expressions that a column reference stands for."""
        if (column := self._column(node)) is not None:
            return column.expressions
        select = node.find_ancestor(exp.Select)
        if select is None or self._bindings.find(node) is not None:
            return ()
        scope, name = SelectScope(select, self._names), folded(node.name)
        if not scope.is_known or scope.resolve(node) is not None or not scope.is_alias(node):
            return ()
        return aliased_as(name, select)

    # Constants

    def _constant(self, node: exp.Expr) -> Constant | None:
        match node:
            case exp.Placeholder():
                return self._parameters.get(id(node))
            case exp.Literal() | exp.Null() | exp.Boolean():
                return _literal(node)
            case exp.Neg():
                return self._constant(node.this) if node.this.is_number else None
            case exp.Paren():
                return self._constant(node.this)
            case exp.Collate() | exp.Lower() | exp.Upper():
                return self._text(node.this)
            case exp.DPipe() | exp.Concat() | exp.Replace() | exp.Anonymous() if (
                self._names.type_of(node) == VARCHAR
            ):
                is_joined, call = isinstance(node, exp.DPipe | exp.Concat), _safe_call(node)
                parts = [*node.iter_expressions()] if is_joined else [call[0]] if call else []
                return Constant("text") if parts and all(map(self._text, parts)) else None
            case exp.Cast() if has_only(node, "this", "to"):
                return self._cast(node)
            case _:
                return self._time(node)

    def _text(self, node: exp.Expr) -> Constant | None:
        constant = self._constant(node)
        return Constant("text") if constant and constant.kind in {"text", "iso"} else None

    def _cast(self, node: exp.Cast) -> Constant | None:
        constant, target = self._constant(node.this), declared_type(node.to)
        if constant is None:
            return None
        if target in NATIVE_TIMES:
            return constant._replace(kind="time") if constant.kind in {"iso", "time"} else None
        if target == VARCHAR:
            return self._text(node.this)
        if target == DOUBLE:
            return Constant("number") if constant.kind == "number" else None
        return Constant("number") if _is_integer_cast(node) and _is_small(node.this) else None

    def _time(self, node: exp.Expr) -> Constant | None:
        """Classify a time that is computed from constants, such as a date plus an interval."""
        argument, days = node.args.get("this"), None
        match node:
            case exp.Date() if argument is not None and has_only(node, "this"):
                given = self._constant(argument)
                is_time = given is not None and given.kind in {"iso", "time"}
                return given._replace(kind="time") if given and is_time else None
            case _ if is_clock_call(node, self._names):
                return Constant("time")
            case _ if isinstance(node, exp.Column) or series_in(node):
                return self._generated_time(node)
            case exp.Subquery() if has_only(node, "this") and _has_one_row(node.this):
                argument, days = node.this.expressions[0].unalias(), 0.0
            case exp.Add() | exp.Sub():
                shift = self._evaluated(node.expression)
                days = shift.days if shift is not None and shift.kind == "shift" else None
            case exp.DateTrunc() | exp.TimestampTrunc() if has_only(node, "this", "unit"):
                days = _DAYS.get(node.text("unit").lower())
            case exp.AtTimeZone():
                days = _zone_days(node.args["zone"])
            case exp.Anonymous() if folded(node.name) == "timezone" and len(node.expressions) == 2:
                argument, days = node.expressions[1], _zone_days(node.expressions[0])
        time = self._constant(argument) if days is not None and argument is not None else None
        if time is None or days is None or time.kind != "time" or time.days + days > _MAX_DAYS:
            time = self._evaluated(node)
            return time if time is not None and time.kind == "time" else None
        return time._replace(days=time.days + days)

    def _generated_time(self, node: exp.Expr) -> Constant | None:
        """Classify the values of a series, or of a column that has only constant times."""
        if id(node) not in self._times:  # A chain of CTEs would otherwise take exponential time.
            call, column = series_in(node), self._column(node) or OutputColumn()
            nodes = call.expressions[:2] if call else column.expressions or column.generators
            times = [one for one in map(self._constant, nodes) if one and one.kind == "time"]
            self._times[id(node)] = max(times) if times and len(times) == len(nodes) else None
        return self._times[id(node)]

    def _evaluated(self, node: exp.Expr) -> Constant | None:
        """Classify a constant expression by its value, and record that as an assumption."""
        if id(node) not in self.assumptions and is_constant(node):
            parsed = self._names.parsed
            numbers = {id(one.node): one.number for one in parsed.literals}
            literals = {one.number: parsed.text[one.start : one.end] for one in parsed.literals}
            evaluate = evaluator(node, number_of=lambda literal: numbers.get(id(literal)))
            values = [literals.get(number, "") for number in range(max(literals, default=0) + 1)]
            self.assumptions[id(node)] = Assumption(evaluate, _value_class(evaluate, values))
        assumption = self.assumptions.get(id(node))
        return assumption and assumption.constant


def _has_one_row(select: exp.Expr) -> bool:
    """Return whether `select` reads no table, or only a CTE or subquery of constants."""
    if not has_only(select, "expressions", "from_") or select.find(exp.Explode):
        return False
    if (clause := select.args.get("from_")) is None:
        return True
    body = body_of(clause.this)
    items = body.expressions if body and has_only(body, "expressions") else ()
    return bool(items) and all(is_constant(item.unalias(), with_clock=True) for item in items)


def _literal(node: exp.Expr) -> Constant | None:
    if not isinstance(node, exp.Literal):
        return NULL if isinstance(node, exp.Null) else Constant("boolean")
    if node.is_string:
        return _string_class(node.name)
    number = _number_class(node.name)
    return Constant("number", number[1]) if number else None


def _is_safe_cast(cast: exp.Cast, source: Type) -> bool:
    """Return whether `cast` succeeds for every value of its operand, whose type is `source`."""
    target, is_integer = declared_type(cast.to), source.name in INTEGERS
    if target == VARCHAR:
        return is_integer or source.kind in {Kind.TEXT, Kind.ENUM} or source in NATIVE_TIMES
    if source in _ALL_TIMES:
        return target in NATIVE_TIMES
    if target == DOUBLE:
        is_tried = source == VARCHAR and isinstance(cast, exp.TryCast)
        return is_tried or is_integer or source.kind in {Kind.DECIMAL, Kind.FLOAT}
    if target == BIGINT:
        return source == BOOLEAN or (is_integer and source.name != "UBIGINT")
    if target.kind is Kind.DECIMAL and is_integer:
        digits = _PART_DIGITS if _is_date_part(cast.this) else len(str(source.integers.stop))
        return digits <= target.precision - target.scale
    return target == INTEGER and is_integer and _is_date_part(cast.this)


def _is_date_part(integer: exp.Expr) -> bool:
    integer = integer.unnest()
    if isinstance(integer, exp.Trunc):
        return _is_date_part(integer.this)
    return called(integer) in _PART_FUNCTIONS


def _safe_call(node: exp.Expr) -> tuple[exp.Expr, Collection[Type]] | None:  # noqa: PLR0911
    """Recognize a call that has a result of bounded size, and only one argument that is not fixed.

    Return that argument, and the types of it for which the call cannot fail.
    """
    name, arguments = called(node), list(node.iter_expressions())
    if (row := FUNCTIONS.get(name)) is not None and row.leakproof and len(arguments) == 1:
        return arguments[0], row.leakproof
    match node, arguments:
        case (exp.Collate() | exp.Encode(), _) | (exp.StrPosition(), [_, exp.Literal()]):
            return node.this, [VARCHAR]
        case exp.Extract(), [exp.Var() | exp.Literal() as part, time] if _is_part(part):
            return time, [*NATIVE_TIMES, TIMESTAMP_NS]
        case exp.DateTrunc() | exp.TimestampTrunc(), _ if len(arguments) == 2:
            return (node.this, _ALL_TIMES) if node.text("unit").lower() in _TRUNCATIONS else None
        case _, [part, time] if name in _DATE_PART:
            return (time, NATIVE_TIMES) if part.is_string and _is_part(part) else None
        case exp.TimeToStr(), [time, pattern] if pattern.is_string:
            return (time, NATIVE_TIMES) if pattern.name in ORDERED_FORMATS else None
        case exp.Div(), [number, exp.Literal() as divisor] if not is_value(divisor):
            is_safe = divisor.is_number and 1 <= float(divisor.name) <= _MAX_DIVISOR
            return (number, [DOUBLE]) if is_safe else None
        case (exp.AtTimeZone(), [time, zone]) | (exp.Anonymous(), [zone, time]) if name in {
            "",
            "timezone",
        }:
            return (time, [TIMESTAMP, TIMESTAMPTZ]) if _zone_days(zone) else None
        case _, [text, collator] if name == SORT_KEY:
            # DuckDB rejects an invalid collator before it reads a row. A key is longer than its
            # string, so nested calls could run out of memory on a hidden row.
            parts = text.walk(prune=lambda part: isinstance(part, exp.Predicate))
            is_safe = collator.is_string and SORT_KEY not in map(called, parts)
            return (text, [VARCHAR]) if is_safe else None
        case exp.Left() | exp.Right() | exp.Substring() | exp.Trim(), [text, *others]:
            is_trim = isinstance(node, exp.Trim)
            are_safe = all(one.is_string if is_trim else _is_small(one) for one in others)
            return (text, [VARCHAR]) if are_safe and text is node.this else None
        case exp.Replace(), [text, old, new] if old.is_string and new.is_string:
            return (text, [VARCHAR]) if len(new.name.encode()) <= len(old.name.encode()) else None
        case _:
            return None


def _is_part(name: exp.Expr) -> bool:
    return folded(name.name) in {*_DAYS, "dow", "isodow", "doy", "epoch"}


def _has_valid_escapes(node: exp.Escape) -> bool:
    """Return whether a `LIKE ... ESCAPE` pattern is known not to end in the escape character."""
    pattern, escape = node.this.args.get("expression"), node.expression
    if pattern is None or not escape.is_string or escape.name != "\\":
        return False
    if pattern.is_string:
        return not pattern.name.endswith("\\")
    is_constant = pattern.find(exp.Column, exp.Placeholder, exp.Query) is None
    return is_constant and all("\\" not in one.name for one in pattern.find_all(exp.Literal))


def _is_integer_cast(node: exp.Expr) -> bool:
    targets = (exp.DType.SMALLINT, exp.DType.INT, exp.DType.BIGINT)
    return isinstance(node, exp.Cast) and node.to.this in targets


def _is_small(node: exp.Expr) -> bool:
    return (
        isinstance(node, exp.Literal) and _number_class(node.name) == (True, 0) and node.is_number
    )


def _zone_days(zone: exp.Expr) -> int | None:
    return 1 if zone.is_string and zone.name in zone_names() else None


def _may_be_alias(column: exp.Expr, names: Names) -> bool:
    """Return whether DuckDB might resolve `column` to an alias in the select list."""
    clause = column.find_ancestor(exp.Having, exp.Qualify, exp.Select)
    if not isinstance(clause, exp.Having | exp.Qualify) or column.args.get("table"):
        return False
    if not isinstance(clause.parent, exp.Select):
        return True
    scope = SelectScope(clause.parent, names)
    return folded(column.name) in scope.aliases and not scope.is_own_alias(column)
