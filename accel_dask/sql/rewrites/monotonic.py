"""Inverts expressions that are monotonic in one time column, such as `now() - ts` or `epoch(ts)`.

A *threshold* is a rational number that lies between two values: `y >= 5` has the threshold
`5 - EPSILON`, and `y > 5` has `5 + EPSILON`. Each operation maps a threshold of its result to the
threshold of its operand at which the result crosses it. Times and intervals count in microseconds.
The column can also be a Unix time, as in `to_timestamp(n)` or `n / 1000`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Sequence
from fractions import Fraction
from functools import partial, reduce
from itertools import dropwhile, product
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql import types
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import (
    DATE,
    DAY_MICROSECONDS,
    SECOND,
    TIMES,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNITS,
    Constant,
    Evaluator,
    conversion_of,
    evaluator,
    rounded_up,
    truncated,
    units_later,
    unix_conversion_of,
)
from accel_dask.sql.date_numbers import DAYS, PART_NODES, WIDE_NUMBERS, first_day_from, numbering_of
from accel_dask.sql.folding import (
    Folded,
    Folder,
    branches_of,
    is_conditional,
    results_of,
    time_test,
)
from accel_dask.sql.functions.table import EXTRACTIONS, TRUNCATIONS, names_of
from accel_dask.sql.nodes import conjuncts_of, has_only, is_cast, unparenthesized
from accel_dask.sql.rewrites.session_zone import unit_of
from accel_dask.sql.tree import Values, called
from accel_dask.sql.zone_rules import ZoneRules, Zones

EPSILON: Final = Fraction(1, 10**80)
INTEGER, EXACT, DOUBLE, INTERVAL = "integer", "exact", "double", "interval"
"""The kinds of values besides times. `EXACT` is an integer or a decimal."""

_KINDS: Final = {
    types.DATE: DATE,
    types.TIMESTAMP: TIMESTAMP,
    types.TIMESTAMPTZ: TIMESTAMPTZ,
    types.INTERVAL: INTERVAL,
    types.DOUBLE: DOUBLE,
}
_NUMBER_KINDS: Final = {
    types.Kind.INTEGER: INTEGER,
    types.Kind.DECIMAL: EXACT,
    types.Kind.NUMBER: EXACT,
}
_NUMBERS: Final = frozenset([INTEGER, EXACT, DOUBLE])
_SIGNED: Final = frozenset([types.INTEGER, types.BIGINT])
_MAX_DOUBLE_SECONDS: Final = 2**32
"""Up to this number of seconds, a double can tell two consecutive microseconds apart."""
_MAX_COST: Final = 250
"""The most `Step.cost` of a CASE."""
_MAX_STEPS, _MAX_DAYS = 32, 100_000
"""This many shifts of less than this many days cannot overflow."""
_MAX_FACTORS, _MAX_FACTOR = 3, 10**12
"""This many multiplications or divisions of up to this size leave `EPSILON` negligible."""
_UNTYPED: Final = (exp.And, exp.DPipe, exp.Literal, exp.Not, exp.Null, exp.Or)
"""The nodes that DuckDB binds for all scalar operands."""
_DATE_DIFF: Final = names_of("date_diff")
_LONG_UNITS: Final = frozenset(["decade", "century", "millennium"])
_MAX_LIMITS: Final = 2
_END_OF_MILLENNIUM: Final = units_later(0, 3000 - 1970, "year")
ORDINARY_TIMES: Final = range(units_later(0, 1000 - 1970, "year"), _END_OF_MILLENNIUM)
"""The years 1000 to 2999, in which every operation is monotonic and has a result."""

Inverse = Callable[[Fraction, Values], Fraction]
"""Maps a threshold, given the statement's parameters. It raises ValueError if it is not sure."""
Range = tuple[float, float]
"""The first value of a column in a range, and the first after it. Each is whole or infinite."""
EVERYTHING: Final = -math.inf, math.inf


class Limit(NamedTuple):
    """One end of the range that a comparison selects."""

    is_lower: bool
    is_after: bool
    """Whether the limit lies after its constant, as for `>` and `<=`, rather than before it."""
    constant: int = 0


FROM, THROUGH = Limit(is_lower=True, is_after=False), Limit(is_lower=False, is_after=True)
LIMITS: Final[dict[type[exp.Expr], tuple[Limit, ...]]] = {
    exp.GTE: (FROM,),
    exp.GT: (Limit(is_lower=True, is_after=True),),
    exp.LT: (Limit(is_lower=False, is_after=False),),
    exp.LTE: (THROUGH,),
    exp.Between: (FROM, THROUGH._replace(constant=1)),
}


class Step(NamedTuple):
    """One operation on the path from an expression to its column."""

    operand: exp.Expr
    inverse: Inverse
    is_decreasing: bool = False
    is_total: bool = False
    """Whether the inverse is also right for times outside `ORDINARY_TIMES`, such as infinity."""
    is_costly: bool = True
    """False for a cast or a truncation, which DuckDB and the planner see through."""
    can_overflow: bool = False
    is_identity: bool = False
    """Whether the result equals the operand for all `ORDINARY_TIMES` and all parameters."""
    to_unix_time: Inverse | None = None
    """For a conversion of a Unix time, the inverse without any shift or time zone."""
    domain: Callable[[Values], Range] | None = None
    """The range of the column outside which the result is NULL. Only a last step can have one."""
    cost: int = 1
    """The number of simple inversions that `inverse` or `domain` can take in each run."""


class Inverter:
    """Finds the steps of the expressions in one statement."""

    def __init__(self, names: Names, zones: Zones | None) -> None:
        self._names, self._zones = names, zones
        self._steps: dict[int, Step | None] = {}

    def kind(self, node: exp.Expr) -> str:
        """Return the kind of the values of `node`, or '' if it is not supported."""
        found = self._names.type_of(node)
        return _KINDS.get(found.plain) or _NUMBER_KINDS.get(found.kind, "")

    def steps(self, node: exp.Expr) -> list[Step] | None:
        """Return the steps from `node` to a column, or None unless all of them are monotonic."""
        steps, factors = list[Step](), 0
        while not isinstance(node := unparenthesized(node), exp.Column):
            factors += isinstance(node, exp.Mul | exp.Div | exp.IntDiv)
            is_short = len(steps) < _MAX_STEPS and factors <= _MAX_FACTORS
            if is_short and id(node) not in self._steps:
                self._steps[id(node)] = self._step(node)
            if not is_short or (step := self._steps[id(node)]) is None:
                return None
            steps.append(step)
            node = step.operand
        conversions = sum(bool(step.to_unix_time) for step in steps)
        return steps if conversions <= 1 and self.kind(node) in {*TIMES, INTEGER} else None

    def _step(self, node: exp.Expr) -> Step | None:
        found = numbering_of(node, self._date_part) if isinstance(node, exp.Add) else None
        # A range needs a daily automatic rollup, but the number of a month needs a monthly one.
        if found and found[0] == DAYS and self.kind(node) in _NUMBERS:
            return Step(found[1], lambda threshold, _: first_day_from(threshold) - EPSILON)
        operands = [one for one in node.iter_expressions() if one.find(exp.Column)]
        if is_conditional(node) or (operands[1:] and self.kind(node) == INTEGER):
            return self.guard(node) or self._piecewise(node)
        kind, inner = self.kind(node), self.kind(operands[0]) if len(operands) == 1 else ""
        if not (kind and inner):
            return self._rounding(node)
        if isinstance(node, exp.Add | exp.Sub | exp.Mul | exp.Div | exp.IntDiv | exp.DateAdd):
            return self._arithmetic(node, operands[0], kind, inner)
        if inner in {INTEGER, DOUBLE} and (unix := unix_conversion_of(node)):
            is_valid = unix[0] == SECOND or self._names.type_of(unix[1]) in _SIGNED
            inverse = partial(_before_unix_time, unix[0])
            return Step(unix[1], inverse, to_unix_time=inverse) if is_valid else None
        if inner in _NUMBERS:
            return _number_function(node, operands[0], kind, inner)
        if kind in TIMES and inner in TIMES:
            return self._conversion(node, operands[0], kind, inner)
        return self._count(node, operands[0], inner) if kind in _NUMBERS else None

    def _rounding(self, node: exp.Expr) -> Step | None:
        """Return the step for a cast of a timestamp to whole seconds and back."""
        if not (is_cast(node) and is_cast(inner := unparenthesized(node.this))):
            return None
        to, kinds = declared_type(inner.args["to"]), {self.kind(node), self.kind(inner.this)}
        if to.name != "TIMESTAMP_S" or kinds != {TIMESTAMP}:
            return None
        return Step(inner.this, lambda threshold, _: SECOND * _before_round(threshold / SECOND))

    def _date_part(self, node: exp.Expr) -> tuple[str, exp.Expr] | None:
        """Return the name of the date part that `node` equals for ordinary times, and its time."""
        node = unparenthesized(node)
        if is_conditional(node):
            guard = self.guard(node)
            return self._date_part(guard.operand) if guard and guard.is_identity else None
        is_wide = is_cast(node) and declared_type(node.args["to"]).name in WIDE_NUMBERS
        if is_wide or (called(node) == "trunc" and has_only(node, "this")):
            return self._date_part(node.this)
        part = _part(node) or PART_NODES.get(type(node))
        if not part or len(node.expressions) > 2:
            return None
        *_, time = node.iter_expressions()
        return (part, time) if self.kind(time) in TIMES else None

    def constant(self, node: exp.Expr) -> Evaluator:
        """Compile a constant operand, which can read the clock."""
        return evaluator(node, with_clock=True, zones=self._zones)

    def guard(self, node: exp.Expr) -> Step | None:
        """Return the step from an expression with special cases into its ordinary case.

        The special cases can be infinite times, NULL, and a constant for values outside a range.
        """
        cases = _Cases(self)
        results = {
            sides: cases.fold(node, sides) for sides in product((False, True), repeat=_MAX_LIMITS)
        }
        ordinary = {x for x in results.values() if isinstance(x, exp.Expr) and x.find(exp.Column)}
        if len(ordinary) != 1 or (value := ordinary.pop()) is node or None in results.values():
            return None
        if cases.limited - {value} or not self._can_replace(node, value, cases.checks):
            return None
        if Folder(partial(cases.if_null, value)).fold(node) is not None:
            return None
        inner = self.steps(value) if cases.limited else ()
        if inner is None or any(step.is_decreasing or step.domain for step in inner):
            return None
        reads_time = all(self.kind(column) in TIMES for column in value.find_all(exp.Column))
        constants = {
            sides: self.constant(x if isinstance(x, exp.Expr) else exp.Literal.number(x))
            for sides, x in results.items()
            if x != value
        }
        checks, limits = [*cases.checks.values()], [*cases.limits.values()]
        to_time = partial(inverted, [step.inverse for step in inner])

        def inverse(threshold: Fraction, values: Values) -> Fraction:
            for check in checks:
                check(values)
            ends = [_value(limit(values), {INTEGER}) + side * EPSILON for limit, side in limits]
            # A constant must be on the same side of the threshold as the values that it replaces.
            for sides, constant in constants.items():
                pairs = [*zip(ends, sides, strict=False)]
                low = max((end for end, is_above in pairs if is_above), default=None)
                high = min((end for end, is_above in pairs if not is_above), default=None)
                if _value(constant(values), {INTEGER}) < threshold:
                    agrees = high is not None and high < threshold
                else:
                    agrees = low is not None and low > threshold
                if not agrees:
                    is_beyond = reads_time and low and to_time(low, values) >= _END_OF_MILLENNIUM
                    _provided(is_beyond, threshold)
            return threshold

        return Step(value, inverse, is_costly=False, is_identity=not (checks or limits))

    def _piecewise(self, node: exp.Expr) -> Step | None:
        """Return the step to the column from `CASE WHEN <range> THEN f(column) ELSE g(column) END`.

        The CASE need not be monotonic, but it must cross each inverted threshold only once.
        """
        (condition, *others), results = zip(*branches_of(node) or [(None, node)], strict=True)
        columns, kind = [*node.find_all(exp.Column)], self.kind(node)
        if not condition or any(others) or len({*columns}) > 1 or kind in {"", EXACT, INTERVAL}:
            return None
        tests = conjuncts_of(condition)
        if any(self.kind(one) != kind for one in results) or not all(map(self.is_limit, tests)):
            return None
        operands = [*results, *(test.this for test in tests)]
        paths = [path for path in map(self.steps, operands) if path is not None]
        steps = [step for path in paths for step in path]
        if len(paths) < len(operands) or any(step.is_decreasing for step in steps):
            return None
        # Each limit of a range is inverted through all CASEs inside its operand.
        if (cost := 2 * sum(step.cost for step in steps) + len(paths)) > _MAX_COST:
            return None
        limits = [
            (is_lower, self._crossing(test, path, index, is_after))
            for test, path in zip(tests, paths[len(results) :], strict=True)
            for is_lower, is_after, index in LIMITS[type(test)]
        ]
        unit = DAY_MICROSECONDS if self.kind(columns[0]) == DATE else 1
        branches = [partial(inverted, [x.inverse for x in path]) for path in paths[: len(results)]]

        def chosen(values: Values) -> Range:
            ends = [(is_lower, _next(limit(values), unit)) for is_lower, limit in limits]
            return (
                max((at for is_lower, at in ends if is_lower), default=-math.inf),
                min((at for is_lower, at in ends if not is_lower), default=math.inf),
            )

        def domain(values: Values) -> Range:
            # This raises ValueError unless all operands are NULL for the same rows.
            ((start, end),) = {domain_of(path, values) for path in paths}
            low, high = EVERYTHING if others else chosen(values)
            return max(start, low), min(end, high)

        def inverse(threshold: Fraction, values: Values) -> Fraction:
            inside, *outside = (_next(branch(threshold, values), unit) for branch in branches)
            if outside and outside != [inside]:
                low, high = chosen(values)
                _provided(all(low <= at <= high for at in (inside, *outside)), threshold)
            return inside - EPSILON

        unix = next(filter(None, map(unix_inverses, paths)), None)
        return Step(
            columns[0],
            inverse,
            can_overflow=bool(unix) or any(step.can_overflow for step in steps),
            to_unix_time=partial(inverted, unix) if unix else None,
            domain=domain if not others or any(step.domain for step in steps) else None,
            cost=cost,
        )

    def is_limit(self, node: exp.Expr) -> bool:
        """Return whether `node` compares a number or a time with one limit, or with two."""
        is_limit = type(node) in LIMITS and has_only(node, "this", "expression", "low", "high")
        return is_limit and self.kind(node.this) in _NUMBERS | TIMES

    def _crossing(
        self, test: exp.Expr, path: Sequence[Step], index: int, is_after: bool
    ) -> Callable[[Values], Fraction]:
        """Compile the column's threshold for a `Limit` of `test`, whose operand has this `path`."""
        keys = ("low", "high") if isinstance(test, exp.Between) else ("expression",)
        kind, limit = self.kind(test.this), self.constant(test.args[keys[index]])
        inverses, side = [step.inverse for step in path], EPSILON if is_after else -EPSILON
        exact = partial(_value, kinds=TIMES) if kind in TIMES else partial(number_as, kind)
        return lambda values: inverted(inverses, exact(limit(values)) + side, values)

    def _since_origin(self, node: exp.Add, operand: exp.Expr) -> Step | None:
        """Return the step for a sum such as `TIMESTAMP 'epoch' + n * INTERVAL '1 second'`."""
        origin = self.constant(node.expression if operand is node.this else node.this)
        if not isinstance(multiple := unparenthesized(operand), exp.Mul):
            return None
        count, interval = multiple.this, multiple.expression
        if self.kind(count) == INTERVAL:
            count, interval = interval, count
        unit, is_integer = self.constant(interval)(()), self._names.type_of(count) in _SIGNED
        length = int(unit.value) if unit and not (unit.months or unit.days) else 0
        # DuckDB limits an integer factor to 32 bits, which is too few for any smaller unit.
        units = {SECOND} if is_integer else {SECOND, 1000, 1} if self.kind(count) == DOUBLE else ()
        if length not in units:
            return None

        def unshifted(threshold: Fraction, _: Values) -> Fraction:
            return (threshold if is_integer else _before_microseconds(threshold)) / length

        def inverse(threshold: Fraction, values: Values) -> Fraction:
            return unshifted(threshold - _value(origin(values), TIMES), values)

        return Step(count, inverse, can_overflow=is_integer, to_unix_time=unshifted)

    def _can_replace(self, node: exp.Expr, value: exp.Expr, checked: Container[int]) -> bool:
        """Return whether the rest of `node` neither rounds `value` nor is invalid.

        A rewrite depends on statistics, so removing an error could reveal those of hidden rows.
        `checked` has the IDs of the nodes that each run validates.
        """
        outer, inner = map(self._names.type_of, (node, value))
        is_same = (outer.name and outer.plain == inner.plain) or all(
            one is value or isinstance(one, exp.Null) for one in results_of(node)
        )
        if not is_same and not self.kind(node) == self.kind(value) == INTEGER:
            return False
        pending, parts = [node], set(value.walk())
        while pending:
            part = unparenthesized(pending.pop())
            if part in parts or id(part) in checked or self.is_time(part):
                continue
            operands, found = [*part.iter_expressions()], self._names.type_of(part)
            if is_cast(part):
                operands = [part.this]
                is_valid = found in _KINDS or found == types.VARCHAR or self.kind(part) == INTEGER
            elif isinstance(part, (exp.Add, exp.Mul, exp.Neg, *LIMITS)):
                is_valid = _NUMBERS.issuperset(map(self.kind, operands))
            elif test := time_test(part):
                is_valid = self.kind(test.time) in TIMES
            else:
                is_valid = isinstance(part, _UNTYPED) or (is_conditional(part) and bool(found))
            if not is_valid:
                return False
            pending += operands
        return True

    def is_time(self, node: exp.Expr) -> bool:
        """Return whether `node` is a time column or a conversion of it."""
        if called(node) in TRUNCATIONS and unit_of(node) in _LONG_UNITS:
            node = node.this if has_only(node, "this", "unit") else node
        steps = self.steps(node) if self.kind(node) in TIMES and not is_conditional(node) else None
        return steps is not None and all(step.is_total for step in steps)

    def _conversion(self, node: exp.Expr, operand: exp.Expr, kind: str, inner: str) -> Step | None:
        """Return the step for a function from times to times."""
        zone = (conversion_of(node) or ("",))[0]
        first: Callable[[int], int] = int
        if is_costly := zone.upper() not in {"", "UTC"}:
            if inner == DATE or not self._zones or (rules := self._zones(zone)) is None:
                return None
            first = rules.instant if inner == TIMESTAMPTZ else partial(_local_time, rules)
        elif unit := _truncation(node, kind, inner):
            first = partial(rounded_up, unit=unit)
        elif not zone and not is_cast(node):
            return None

        def inverse(threshold: Fraction, _: Values) -> Fraction:
            return first(math.ceil(threshold)) - EPSILON

        return Step(operand, inverse, is_total=True, is_costly=is_costly)

    def _count(self, node: exp.Expr, operand: exp.Expr, inner: str) -> Step | None:
        """Return the step for a function that counts the units in a time or an interval."""
        if isinstance(node, exp.DateDiff) and called(node) in _DATE_DIFF:
            unit, is_start = unit_of(node).removesuffix("s"), operand is node.expression
            other = self.constant(node.this if is_start else node.expression)
            is_known = inner in TIMES and unit in UNITS.keys() - {"week"}
            inverse = partial(_before_boundaries, unit, -1 if is_start else 1, other)
            return Step(operand, inverse, is_decreasing=is_start) if is_known else None
        part = _part(node) or called(node)
        found = _COUNTS.get((part, INTERVAL if inner == INTERVAL else TIMESTAMP))
        return Step(operand, lambda threshold, _: found(threshold)) if found else None

    def _arithmetic(self, node: exp.Expr, operand: exp.Expr, kind: str, inner: str) -> Step | None:
        """Return the step for an operator whose other operand is constant."""
        if isinstance(node, exp.Add) and kind in TIMES and inner == INTERVAL:
            return self._since_origin(node, operand)
        is_left, is_sum = operand is node.this, isinstance(node, exp.Add | exp.Sub | exp.DateAdd)
        other = self.constant(node.expression if is_left else node.this)
        is_decreasing = isinstance(node, exp.Sub) and not is_left
        if inner in TIMES:
            is_supported = is_sum
            amount = partial(_shift, inner) if kind in TIMES else partial(_value, kinds=TIMES)
        else:
            is_supported = {kind, inner} <= _NUMBERS and _converts_exactly(inner, kind)
            is_supported &= is_sum or is_left or isinstance(node, exp.Mul)
            is_supported &= not isinstance(node, exp.Div) or kind == DOUBLE
            is_supported &= not isinstance(node, exp.IntDiv) or kind == inner == INTEGER
            amount = partial(number_as, kind)
        sign, operator = -1 if isinstance(node, exp.Sub) else 1, type(node)

        def inverse(threshold: Fraction, values: Values) -> Fraction:
            constant = amount(value := other(values))
            if kind == DOUBLE:
                threshold = _before_double(threshold)
            elif kind == INTEGER and inner in TIMES:
                threshold *= DAY_MICROSECONDS
            if is_sum:
                threshold = constant - threshold if is_decreasing else threshold - sign * constant
                # Before 1970, DuckDB can round a difference of TIMESTAMPTZ values up to a day.
                is_zoned = kind == INTERVAL and TIMESTAMPTZ in (inner, value and value.kind)
                _provided(not is_zoned or min(constant, threshold) >= DAY_MICROSECONDS, threshold)
            elif not 1 / _MAX_FACTOR <= constant <= _MAX_FACTOR:
                raise ValueError
            elif operator is exp.Mul:
                threshold /= constant
            else:
                quotient = _before_trunc(threshold) if operator is exp.IntDiv else threshold
                threshold = quotient * constant
            return _before_double(threshold) if kind == DOUBLE else threshold

        can_overflow = inner not in TIMES and (is_sum or (operator is exp.Mul and kind != DOUBLE))
        step = Step(operand, inverse, is_decreasing, can_overflow=can_overflow)
        return step if is_supported else None


class _Cases:
    """Folds an expression of a time column for each of its cases, and records the assumptions."""

    def __init__(self, inverter: Inverter) -> None:
        self._inverter = inverter
        self.checks: dict[int, Callable[[Values], object]] = {}
        """Each raises ValueError unless the constants of a folded node are finite."""
        self.limited = set[exp.Expr]()
        """The integers that are compared with `limits`."""
        self.limits: dict[int, tuple[Evaluator, int]] = {}
        """The value of each limit and the side of its threshold, by the ID of its node."""

    def fold(self, node: exp.Expr, sides: Sequence[bool]) -> Folded:
        """Fold `node` for an ordinary time. `sides` says which `limits` the value is above."""
        assume = partial(self._if_ordinary, sides)
        return Folder(assume, lambda one: one.is_int or one in self.limited).fold(node)

    def if_null(self, value: exp.Expr, node: exp.Expr) -> Folded:
        """Return what `node` is if the column is NULL, and therefore also `value`."""
        if test := time_test(node):
            finite = self._if_ordinary((), node)
            return test.if_null if test.time.find(exp.Column) else finite
        is_limit = type(node) in LIMITS and unparenthesized(node.this) == value
        return None if is_limit or node == value else node

    def _if_ordinary(self, sides: Sequence[bool], node: exp.Expr) -> Folded:
        inverter = self._inverter
        if test := time_test(node):
            if not inverter.is_time(test.time):
                constant = inverter.constant(test.time)
                self.checks[id(node)] = lambda values: _value(constant(values), TIMES)
            return test.if_finite
        if _part(node) in {"year", "month"}:  # The difference of two times has neither.
            *_, interval = node.iter_expressions()
            steps = inverter.kind(interval) == INTERVAL and inverter.steps(interval)
            if steps and not steps[-1].domain:
                self.checks[id(node)] = partial(inverted, [x.inverse for x in steps], EPSILON)
                return 0
        if not inverter.is_limit(node) or inverter.kind(node.this) != INTEGER:
            return node
        self.limited.add(unparenthesized(node.this))
        holds, keys = True, ("low", "high") if isinstance(node, exp.Between) else ("expression",)
        for is_lower, is_after, index in LIMITS[type(node)]:
            limit, side = node.args[keys[index]], 1 if is_after else -1
            self.limits[id(limit)] = inverter.constant(limit), side
            if len(self.limits) > _MAX_LIMITS:
                return node
            holds &= sides[[*self.limits].index(id(limit))] == is_lower
        return int(holds)


def inverted(inverses: Sequence[Inverse], threshold: Fraction, values: Values) -> Fraction:
    """Map `threshold` through `inverses`, from the outside in; see `Inverse` for errors."""
    return reduce(lambda at, inverse: inverse(at, values), inverses, threshold)


def unix_inverses(steps: Sequence[Step]) -> list[Inverse]:
    """Return the inverses that map a time to the column, or none unless `steps` convert it."""
    inner = [*dropwhile(lambda step: not step.to_unix_time, steps)]
    return [step.to_unix_time or step.inverse for step in inner]


def domain_of(steps: Sequence[Step], values: Values) -> Range:
    """Return the column's range outside which `steps` return NULL; see `Inverse` for errors."""
    return steps[-1].domain(values) if steps and steps[-1].domain else EVERYTHING


def _next(threshold: Fraction, unit: int) -> int:
    """Return the first multiple of `unit` after `threshold`."""
    return math.ceil(threshold / unit) * unit


def _number_function(node: exp.Expr, operand: exp.Expr, kind: str, inner: str) -> Step | None:
    """Return the step for a cast or a rounding of a number."""
    is_floor = isinstance(node, exp.Floor) and has_only(node, "this")
    if not is_floor and not (type(node) is exp.Cast and is_cast(node)):
        return None
    to = types.BIGINT if is_floor else declared_type(node.args["to"])
    if kind != INTEGER and not _converts_exactly(inner, kind):
        return None
    if not to.name or (kind == EXACT and not to.scale <= to.precision <= types.MAX_DIGITS):
        return None
    unit = Fraction(1, 10**to.scale)

    def inverse(threshold: Fraction, _: Values) -> Fraction:
        if is_floor:
            threshold = math.ceil(threshold) - EPSILON
        elif kind != DOUBLE:
            threshold = unit * _before_round(threshold / unit, to_even=inner == DOUBLE)
        return _before_double(threshold) if kind == DOUBLE else threshold

    return Step(operand, inverse, is_costly=is_floor, can_overflow=kind != DOUBLE)


def _converts_exactly(inner: str, kind: str) -> bool:
    """Return False if DuckDB might not round correctly when it converts `inner` to `kind`."""
    return inner != EXACT if kind == DOUBLE else inner != DOUBLE


def number_as(kind: str, constant: Constant | None) -> Fraction:
    """Return a constant that is combined with a number of `kind`; see `Inverse` for errors."""
    if kind != DOUBLE:
        return _value(constant, {INTEGER, "decimal"})
    value = _value(constant, {INTEGER, "decimal", DOUBLE})
    is_whole = value.denominator == 1 and abs(value) < 2**53
    return _provided(is_whole or (constant is not None and constant.kind == DOUBLE), value)


def _value(constant: Constant | None, kinds: frozenset[str] | set[str]) -> Fraction:
    if constant is None or constant.kind not in kinds:
        raise ValueError
    return Fraction(constant.value)


def _provided(condition: object, value: Fraction) -> Fraction:
    if not condition:
        raise ValueError
    return value


def _shift(kind: str, constant: Constant | None) -> Fraction:
    """Return the microseconds by which a constant moves every time of `kind`."""
    if constant and (kind, constant.kind) == (DATE, INTEGER):
        days = Fraction(constant.value)
        return _provided(abs(days) < _MAX_DAYS, days * DAY_MICROSECONDS)
    length = _value(constant, {INTERVAL})
    is_fixed = constant and not constant.months and abs(constant.days) < _MAX_DAYS
    return _provided(is_fixed and abs(length) < _MAX_DAYS * DAY_MICROSECONDS, length)


def _before_trunc(threshold: Fraction) -> Fraction:
    """Invert rounding toward zero."""
    return math.ceil(threshold) - EPSILON if threshold > 0 else math.floor(threshold) + EPSILON


def _before_round(threshold: Fraction, *, to_even: bool = False) -> Fraction:
    """Invert rounding to the nearest integer. Ties go away from zero, unless `to_even`."""
    above = math.ceil(threshold)
    rounds_up = above % 2 == 0 if to_even else above > 0
    return above - Fraction(1, 2) + (-EPSILON if rounds_up else EPSILON)


def _before_double(threshold: Fraction) -> Fraction:
    """Invert rounding to the nearest double."""
    if abs(threshold) < 1e-40:
        return threshold
    near = float(threshold)
    far = math.nextafter(near, math.inf if near < threshold else -math.inf)
    middle = (Fraction(near) + Fraction(far)) / 2
    return middle + (-EPSILON if float(middle) > threshold else EPSILON)


def _before_unix_time(unit: int, threshold: Fraction, _: Values) -> Fraction:
    """Invert a conversion to a time. Only seconds are given as a double."""
    return (_before_microseconds(threshold) if unit == SECOND else threshold) / unit


def _before_microseconds(threshold: Fraction) -> Fraction:
    """Invert the rounding of a product of doubles to whole microseconds."""
    return _before_double(_before_round(threshold, to_even=True))


def _before_epoch(threshold: Fraction) -> Fraction:
    """Invert `epoch`, whose rounding depends on the type, except at multiples of half a second."""
    at = math.ceil(_before_double(threshold) * SECOND)
    is_exact = at % (SECOND // 2) <= 1
    return _provided(is_exact and abs(threshold) < _MAX_DOUBLE_SECONDS, at - EPSILON)


_COUNTS: Final[dict[tuple[str, str], Callable[[Fraction], Fraction]]] = {
    **{("epoch", kind): _before_epoch for kind in (TIMESTAMP, INTERVAL)},
    **{("epoch_us", kind): Fraction for kind in (TIMESTAMP, INTERVAL)},
    ("epoch_ms", TIMESTAMP): lambda threshold: _before_round(threshold) * 1000,
    ("day", INTERVAL): lambda threshold: _before_trunc(threshold) * DAY_MICROSECONDS,
}
"""The inverse of each function that counts units, by its name and the kind of its operand."""


def _before_boundaries(
    unit: str, sign: int, other: Evaluator, threshold: Fraction, values: Values
) -> Fraction:
    """Invert `date_diff`. Before 1970, it does not count the boundaries of all units alike."""
    start = truncated(int(_value(other(values), TIMES)), unit)
    at = units_later(start, math.ceil(sign * threshold), unit)
    return _provided(min(start, at) > 0, at - EPSILON)


def _local_time(rules: ZoneRules, instant: int) -> int:
    if rules.is_near_change(instant):
        raise ValueError
    return rules.local_time(instant)


def _part(node: exp.Expr) -> str:
    """Return the part that `extract` or `date_part` returns, or '' for another node."""
    is_part = isinstance(node, exp.Extract) or called(node) in EXTRACTIONS
    return unit_of(node) if is_part else ""


def _truncation(node: exp.Expr, kind: str, inner: str) -> str:
    """Return the unit to which `node` truncates its operand of the kind `inner`, or ''."""
    if isinstance(node, exp.DateTrunc | exp.TimestampTrunc) and has_only(node, "this", "unit"):
        unit = unit_of(node)
        return unit if unit in UNITS and inner != DATE else ""
    is_date = is_cast(node) or (called(node) == "date" and has_only(node, "this"))
    return "day" if is_date and kind == DATE else ""
