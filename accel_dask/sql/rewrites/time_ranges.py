"""Turns a condition on a function of a time column into a range of the column itself.

`(ts AT TIME ZONE 'Europe/Paris')::DATE = DATE '2026-03-01'`, `now() - ts < INTERVAL 1 DAY` and
`epoch(ts) >= 1772323200` all become comparisons of `ts` with constants. Those prune shards, select
the buckets of a rollup, and let DuckDB skip row groups. See `monotonic` for the functions.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from datetime import datetime
from fractions import Fraction
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.constants import (
    DATE,
    DAY_MICROSECONDS,
    ORDERED_FORMATS,
    SECOND,
    TIMES,
    Constant,
    Evaluator,
    constant_of,
    instant_of,
    is_in_calendar,
    ranges_for,
    units_later,
)
from accel_dask.sql.folding import is_conditional
from accel_dask.sql.nodes import has_only, oriented, unparenthesized
from accel_dask.sql.rewrites.monotonic import (
    EPSILON,
    FROM,
    INTEGER,
    INTERVAL,
    LIMITS,
    THROUGH,
    Inverter,
    Limit,
    Step,
    domain_of,
    inverted,
    number_as,
    unix_inverses,
)
from accel_dask.sql.tree import ParsedQuery, Values
from accel_dask.sql.types import VARCHAR
from accel_dask.sql.zone_rules import ZoneRules

Term = tuple[str, Constant]
"""An operator, and the time that it compares a column with."""
_Ranges = Sequence[tuple[int | Fraction, int | Fraction]]
"""For each constant of a comparison, the first and the last value that equals it."""


_LIMITS: Final[dict[type[exp.Expr], tuple[Limit, ...]]] = {
    **LIMITS,
    exp.EQ: (FROM, THROUGH),
    exp.Like: (FROM, THROUGH),
}
COMPARISONS: Final = tuple(_LIMITS)
_MONTH: Final = 30 * DAY_MICROSECONDS
"""The length of a month in a comparison of intervals."""
_SAMPLE_SECONDS: Final = (10**9, 2 * 10**9)
_ISO: Final = "%Y-%m-%d %H:%M:%S.%f"
_ONE: Final = Constant("integer", 1, 32)


class TimeText(NamedTuple):
    """A time that is written as a string in a strftime format."""

    pattern: str
    time: exp.Expr
    guards: tuple[Step, ...] = ()


class TimeFunction(NamedTuple):
    """A monotonic function of a time column."""

    column: exp.Column
    kind: str
    """The kind of the column."""
    steps: Sequence[Step]
    """The operations, from the outside in."""
    ranges: Callable[..., _Ranges]
    """Converts the constants of a comparison. It raises ValueError if it is not sure."""
    is_text: bool

    @property
    def is_total(self) -> bool:
        """Whether `terms` is also right if the column has times outside `ORDINARY_TIMES`."""
        return not self.is_text and all(step.is_total for step in self.steps)

    @property
    def is_arithmetic(self) -> bool:
        """Whether the function reads an integer without converting it to a time."""
        return self.kind == INTEGER and not unix_inverses(self.steps)

    def accepts(self, ticks: int) -> bool:
        """Return whether the function suits a column with `ticks` per second. 0 means no time."""
        in_column = partial(inverted, unix_inverses(self.steps), values=())
        try:
            found = {round(in_column(at * SECOND - EPSILON) / at) for at in _SAMPLE_SECONDS}
        except ValueError, ArithmeticError:
            return False
        return ticks > 0 and (self.is_arithmetic or found == {ticks})

    def terms(
        self, comparison: exp.Expr, operand: exp.Expr, constants: Sequence[Evaluator]
    ) -> Callable[[Values], list[Term] | None]:
        """Compile `comparison`, which compares this function, `operand`, with `constants`.

        The result returns the equivalent conditions on the column, or None if there are none. They
        are false instead of NULL outside the `domain` of a step.
        """
        limits = _LIMITS[oriented(comparison, operand)]
        is_decreasing = sum(step.is_decreasing for step in self.steps) % 2 == 1
        ranges = partial(self.ranges, is_like=type(comparison) is exp.Like)
        return partial(_terms, self.kind, ranges, self.steps, is_decreasing, limits, constants)


def time_function(node: exp.Expr, inverter: Inverter) -> TimeFunction | None:
    """Analyze `node`. Return None unless it is worth replacing with its only column."""
    columns = [*node.find_all(exp.Column)]
    if not columns or any(other != columns[0] for other in columns):
        return None
    text = None if (kind := inverter.kind(node)) else time_text(node, inverter)
    steps = inverter.steps(text.time if text else node)
    if steps is None or not (text or any(step.is_costly for step in steps)):
        return None
    column = unparenthesized(steps[-1].operand if steps else text.time if text else node)
    assert isinstance(column, exp.Column)
    ranges = partial(_times, text.pattern) if text else partial(_numbers, kind)
    steps = [*text.guards, *steps] if text else steps
    return TimeFunction(column, inverter.kind(column), steps, ranges, is_text=text is not None)


def compared_outputs(parsed: ParsedQuery) -> list[exp.Column]:
    """Return the columns in comparisons that, by their names, a subquery might compute."""
    computed = [name for alias in parsed.find_all(exp.TableAlias) for name in alias.columns]
    computed += [
        item.args["alias"]
        for item in parsed.find_all(exp.Alias)
        if item.parent is not parsed.tree and not isinstance(item.this, exp.Column)
    ]
    names = {folded(name.name) for name in computed}
    columns = parsed.find_all(exp.Column) if names else ()
    return [one for one in columns if folded(one.name) in names and one.find_ancestor(*COMPARISONS)]


def filters_computed_time(names: Names) -> bool:
    """Return whether a condition compares a `TimeFunction` that a subquery computes."""
    inverter = Inverter(names, lambda _: ZoneRules((), ()))
    keys = filter(None, map(names.bindings.find, compared_outputs(names.parsed)))
    outputs = filter(None, (source.columns.get(name) for source, name in keys))
    computed = (one for output in outputs for one in output.expressions)
    functions = (time_function(one.unalias(), inverter) for one in computed)
    return any(found and not found.is_arithmetic for found in functions)


def time_text(node: exp.Expr, inverter: Inverter) -> TimeText | None:
    """Return the format and the time of an expression that writes a time as text, or its start."""
    node = unparenthesized(node)
    if is_conditional(node):
        guard = inverter.guard(node)
        inner = time_text(guard.operand, inverter) if guard else None
        return inner._replace(guards=(guard, *inner.guards)) if guard and inner else None
    if (length := _prefix_length(node)) is not None:
        whole = time_text(node.this, inverter)
        pattern = _prefix_format(whole.pattern, length) if whole else ""
        return whole._replace(pattern=pattern) if whole and pattern else None
    if isinstance(node, exp.TimeToStr) and has_only(node, "this", "format"):
        pattern = node.args["format"].name if node.args["format"].is_string else ""
    elif isinstance(node, exp.Cast) and declared_type(node.to) == VARCHAR:
        pattern = "%Y-%m-%d" if inverter.kind(node.this) == DATE else _ISO
    else:
        return None
    is_known = pattern == _ISO or pattern in ORDERED_FORMATS
    return TimeText(pattern, node.this) if is_known and inverter.kind(node.this) in TIMES else None


def _prefix_format(pattern: str, length: int) -> str:
    """Return the format of the first `length` characters that `pattern` writes, or ''."""
    prefix = pattern[: length - len("YY")]  # %Y writes four characters, and the other fields two.
    return prefix if prefix in ORDERED_FORMATS and len(prefix) + len("YY") == length else ""


def _prefix_length(node: exp.Expr) -> int | None:
    """Return `n` for `left(x, n)` or `substring(x, 1, n)`."""
    start = node.args.get("start") if isinstance(node, exp.Substring) else None
    is_start = start is not None and constant_of(start) == _ONE
    length = node.args.get("length" if is_start else "expression")
    found = constant_of(length) if length and (is_start or isinstance(node, exp.Left)) else None
    return int(found.value) if found and found.kind == "integer" else None


def _times(pattern: str, constants: Sequence[Constant], is_like: bool) -> _Ranges:
    """Return the times whose text in the format `pattern` equals or is LIKE each constant."""
    ranges = []
    for constant in constants:
        text = str(constant.value) if constant.kind in {"string", "text"} else ""
        is_prefix = is_like and text.endswith("%")
        text = text[:-1] if is_prefix else text
        own = _prefix_format(pattern, len(text))
        time = datetime.strptime(text, own)  # noqa: DTZ007 - UTC
        # A cast omits a fraction of zero, and adds an offset only for some types.
        is_ambiguous = pattern == _ISO and own.endswith("%S") and not is_prefix
        if not own or time.strftime(own) != text or is_ambiguous:
            raise ValueError
        # No text equals a shorter constant, and every text that starts with it is greater.
        start, can_match = instant_of(time), is_prefix or own == pattern
        end = units_later(start, 1, ORDERED_FORMATS[own]) if can_match else start
        ranges.append((start, end - 1))
    return ranges


def _numbers(kind: str, constants: Sequence[Constant], is_like: bool) -> _Ranges:
    times = ranges_for(kind, 0, constants) if kind in TIMES else ()
    if is_like or times is None:
        raise ValueError
    numbers: list[int | Fraction] = [int(at) for at, _ in times] or [
        _length(one) if kind == INTERVAL else number_as(kind, one) for one in constants
    ]
    return [(number, number) for number in numbers]


def _length(interval: Constant) -> int:
    """Return the microseconds of an interval whose parts have the same sign."""
    if interval.kind != INTERVAL:
        raise ValueError
    length, days = int(interval.value), interval.days * DAY_MICROSECONDS
    parts = interval.months, days, length - days
    if min(parts) < 0 < max(parts):
        raise ValueError
    return interval.months * _MONTH + length


def _terms(
    kind: str,
    ranges: Callable[[Sequence[Constant]], _Ranges],
    steps: Sequence[Step],
    is_decreasing: bool,
    limits: Sequence[Limit],
    constants: Sequence[Evaluator],
    values: Values,
) -> list[Term] | None:
    known = [constant for evaluate in constants if (constant := evaluate(values))]
    inverses, ends = [step.inverse for step in steps], dict[str, int]()
    try:
        compared = ranges(known) if len(known) == len(constants) else ()
        for is_lower, is_after, index in limits if compared else ():
            first, last = compared[index]
            threshold = last + EPSILON if is_after else first - EPSILON
            at = math.ceil(inverted(inverses, threshold, values))
            at += -at % DAY_MICROSECONDS if kind == DATE else 0
            if not (abs(at) < 2**63 if kind == INTEGER else is_in_calendar(at)):
                return None
            ends[">=" if is_lower is not is_decreasing else "<"] = at
        low, high = domain_of(steps, values)
    except ValueError, ArithmeticError:
        return None
    limited = {">=": max(low, ends.get(">=", low)), "<": min(high, ends.get("<", high))}
    terms = [(sign, Constant(kind, at)) for sign, at in limited.items() if isinstance(at, int)]
    is_valid = all(kind == INTEGER or is_in_calendar(int(at.value)) for _, at in terms)
    return terms if ends and is_valid else None
