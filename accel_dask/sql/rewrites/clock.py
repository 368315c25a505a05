"""Replaces `now()`, `current_date` and similar calls with constants, before planning.

With constants, the planner can prune shards and the gateway can cache the result. Each call is
replaced together with the arithmetic around it, so `date_trunc('day', now()) - INTERVAL 7 DAY`
becomes one constant that changes once a day. This module reads no clock; the caller passes the
time.

All calls in a statement must return the same time. Therefore, if one call cannot be replaced, the
whole statement is left unchanged. Time zone conversions are always left to DuckDB, because Python
has different rules for some zones.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Set
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.compose import Sql, string
from accel_dask.sql.constants import (
    CLOCK_KINDS,
    DATE,
    SECOND,
    TIMES,
    TIMESTAMPTZ,
    UNITS,
    Constant,
    Evaluator,
    datetime_of,
    evaluator,
    instant_of,
    operands_of,
)
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.frontends.duckdb.parameters import is_value, parameterized, unshared
from accel_dask.sql.functions.table import CLOCK_FUNCTIONS, CLOCK_WORDS
from accel_dask.sql.lexer.fingerprint import MAX_LENGTH
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Edit, ParsedQuery, Values, called, span_of

CLOCK_STEMS: Final = ("now", "today", "current_", "localtimestamp", "transaction_timestamp")
"""Every name in `CLOCK_KINDS` contains one of these."""
_CONSTANT_LENGTH: Final = 60
"""The maximum length of the constant that replaces a call."""
_QUARTER_HOUR: Final = 900 * SECOND
_REGULAR_ZONES: Final = instant_of(dt.datetime(2012, 1, 1))  # noqa: DTZ001 - UTC
"""Since then, all zones have had offsets of whole quarter hours, and have changed their offsets
only at the start of a quarter hour."""
_SAMPLE: Final = instant_of(dt.datetime(2024, 5, 15, 12, 0, 10))  # noqa: DTZ001 - UTC
"""A time at which an expression is evaluated to find out whether it can be evaluated."""


class ClockTemplate(NamedTuple):
    """A statement whose uses of the clock are compiled. It serves all values of its parameters."""

    sql: SqlTemplate | None = None
    """The statement, or None if it must stay unchanged. The literals come before the `times`."""
    times: tuple[Evaluator, ...] = ()
    nodes: tuple[tuple[int, int], ...] = ()
    """The node that each time replaces: the index of a call, and how far above the call it is."""
    is_reusable: bool = False
    """Whether the filled statement needs no new compilation every time that the clock advances."""
    words: frozenset[str] = frozenset()
    """The keywords that were replaced, such as `current_date`; see `may_be_column`."""
    tables: frozenset[str] = frozenset()
    """The names of the statement's datasets, in lowercase."""

    def fill(self, values: Values, now: dt.datetime) -> str | None:
        """Return the statement for the time `now`, a naive datetime in UTC.

        Return None if it must stay unchanged, for example because a date is after the year 9999.
        """
        times = self._times(values, now)
        if times is None or self.sql is None:
            return None
        return self.sql.fill([*values, *[f"CAST('{text}' AS {kind})" for text, kind in times]])

    def composed(self, parsed: ParsedQuery, values: Values, now: dt.datetime) -> str:
        """Return the result of `fill` with its parts. `parsed` is the tree with these `values`."""
        calls, edits = list(filter(reads_clock, parsed.nodes)), []
        for (number, levels), time in zip(self.nodes, self._times(values, now) or (), strict=True):
            node = calls[number]
            for _ in range(levels):
                node = node.parent or node
            start, end = span_of(node) or (0, 0)
            constant = Sql("CAST({} AS {})", string(time[0]), time[1])
            edits.append(Edit(start=start, end=end, replacement=constant))
        return SplicedText(parsed, edits).all()

    def _times(self, values: Values, now: dt.datetime) -> list[tuple[str, str]] | None:
        given, found = [*values, str(instant_of(now))], []
        for evaluate in self.times:
            time = evaluate(given)
            if time is None or time.kind not in TIMES:
                return None
            found.append(_literal_of(time))
        return found


def reads_clock(node: exp.Expr) -> bool:
    """Return whether `node` is a call that reads the clock. `age(a, b)` does not."""
    name = called(node)
    is_difference = name == "age" and len(node.expressions) == 2
    return (name in CLOCK_FUNCTIONS or name in CLOCK_WORDS) and not is_difference


def is_clock_call(node: exp.Expr, names: Names) -> bool:
    """Return whether `node` certainly returns the current date or time, and is not a column."""
    name = called(node)
    if name not in CLOCK_WORDS:
        return name in CLOCK_KINDS
    columns = (column for scan in names.scans.values() for column in scan.route.columns)
    return name in CLOCK_KINDS and not (
        _has_clock_name(names.parsed) or may_be_column({name}, columns)
    )


def _has_clock_name(parsed: ParsedQuery) -> bool:
    """Return whether a keyword such as `current_date` occurs as anything other than a call."""
    return any(word in parsed.identifiers or word in parsed.omitted.words for word in CLOCK_WORDS)


def may_be_column(words: Set[str], columns: Iterable[Column]) -> bool:
    """Return whether one of `words`, such as `current_date`, might name a column or a field."""
    names = folded(" ".join([f"{column.name} {column.type}" for column in columns]))
    return any(word in names for word in words)


def clock_template(parsed: ParsedQuery, values: Values) -> ClockTemplate:
    """Compile the uses of the clock in `parsed`, a result of `parse_fingerprint`.

    `values` has the statement's literals. The statement stays unchanged if a replacement would
    rename a result column.
    """
    length, parsed = len(parsed.text), parameterized(unshared(parsed))
    calls = [node for node in parsed.nodes if reads_clock(node)]
    names = set(map(called, calls))
    if not calls or names - CLOCK_KINDS.keys() or _has_clock_name(parsed):
        return ClockTemplate()
    text = SplicedText(parsed, ())
    now, later = ([*values, str(at)] for at in (_SAMPLE, _SAMPLE + SECOND))
    is_short = length + _CONSTANT_LENGTH * len(calls) <= MAX_LENGTH
    found: dict[tuple[int, int], Evaluator] = {}
    nodes, evaluators = {}, dict[int, Evaluator | None]()
    is_reusable = bool(parsed.tables)  # Otherwise there is nothing to prune or cache.
    for index, call in enumerate(calls):
        node, evaluate = _largest_time(call, now, evaluators)
        is_key = isinstance(node.parent, exp.PropertyEQ | exp.Kwarg) and node.arg_key == "this"
        span = text.span(node)
        if span is None or is_key or isinstance(node.parent, exp.Dot) or is_part_of_name(node):
            return ClockTemplate()
        found[span], nodes[span] = evaluate, (index, call.depth - node.depth)
        is_reusable &= evaluate(now) == evaluate(later) or (is_short and is_value(node))
    for number, (start, end) in enumerate(found, len(values)):
        text.edits.append(Edit(start=start, end=end, replacement=marker(number)))
    return ClockTemplate(
        SqlTemplate.parse(text.all()),
        tuple(found.values()),
        tuple(nodes.values()),
        is_reusable,
        CLOCK_WORDS.intersection(names),
        frozenset(folded(table.table) for table in parsed.tables),
    )


def _largest_time(
    call: exp.Expr, values: Values, evaluators: dict[int, Evaluator | None]
) -> tuple[exp.Expr, Evaluator]:
    """Return the largest expression around `call` that evaluates to a time, and its evaluator.

    `evaluators` remembers the expressions that several calls share, with None for all but times.
    """
    node: exp.Expr | None = call
    largest, evaluate = call, evaluator(call, with_clock=True)
    while (node := node and node.parent) and (node.arg_key == "ifs" or operands_of(node)):
        if id(node) not in evaluators:
            value = (new := evaluator(node, with_clock=True))(values)
            evaluators[id(node)] = new if value and value.kind in TIMES else None
        # The surrounding syntax may need the parentheses.
        if not isinstance(node, exp.Paren) and (wider := evaluators[id(node)]):
            largest, evaluate = node, wider
    return largest, partial(_rounded, evaluate) if _gives_local_hour(largest) else evaluate


def _gives_local_hour(node: exp.Expr) -> bool:
    """Return whether the query uses only the local hour or date of `node`.

    This is the case if the query converts `node` to a time zone, and then either casts the result
    to DATE or truncates it to an hour or a larger unit.
    """
    zoned = _user(node)
    if not (isinstance(zoned, exp.AtTimeZone) or called(zoned) == "timezone"):
        return False
    user = _user(zoned)
    if isinstance(user, exp.DateTrunc | exp.TimestampTrunc):
        months, length = UNITS.get(user.text("unit").lower(), (0, 0))
        return bool(months) or length > _QUARTER_HOUR
    return called(user) == "date" or (isinstance(user, exp.Cast) and user.to.this is exp.DType.DATE)


def _user(node: exp.Expr | None) -> exp.Expr | None:
    while node is not None and isinstance(node := node.parent, exp.Paren):
        pass
    return node


def _rounded(evaluate: Evaluator, values: Values) -> Constant | None:
    """Round an instant down to a quarter hour, which changes the local hour in no time zone."""
    time = evaluate(values)
    if time is None or time.kind != TIMESTAMPTZ or (at := int(time.value)) < _REGULAR_ZONES:
        return time
    return Constant(TIMESTAMPTZ, at - at % _QUARTER_HOUR)


def _literal_of(time: Constant) -> tuple[str, str]:
    """Return the text of a time and the name of its type."""
    at = datetime_of(int(time.value))
    text = at.date().isoformat() if time.kind == DATE else at.isoformat(" ")
    return text + "+00" * (time.kind == TIMESTAMPTZ), time.kind.upper()
