"""Replaces `now()`, `current_date` and time zone conversions with constants, before planning.

With constants, the planner can prune shards and the gateway can cache the result. Each call is
replaced together with the arithmetic around it, so `date_trunc('day', now()) - INTERVAL 7 DAY`
becomes one constant that changes once a day. A function of a time column is moved to the constant
that it is compared with; see `time_ranges`. The caller reads the clock, and passes the time.

All calls in a statement must return the same time. Therefore, if one call cannot be replaced, the
whole statement is left unchanged.

Statistics, which include hidden rows, decide whether a range is used. A statement therefore gets
its ranges only if it is within the limits of the gate both with and without them.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.bind.result_columns import ordered_by
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import OutputColumn
from accel_dask.sql.compose import Sql, joined, number, plain, string
from accel_dask.sql.constants import (
    CLOCK_KINDS,
    DATE,
    SECOND,
    TIMES,
    TIMESTAMPTZ,
    Constant,
    Evaluator,
    conversion_of,
    datetime_of,
    evaluator,
    instant_of,
    operands_of,
)
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.frontends.duckdb.parameters import (
    can_be_any_time,
    is_value,
    parameterized,
    unshared,
)
from accel_dask.sql.frontends.duckdb.parse import has_room
from accel_dask.sql.functions.table import CLOCK_FUNCTIONS, CLOCK_WORDS
from accel_dask.sql.lexer.fingerprint import is_scannable
from accel_dask.sql.nodes import (
    GROUPING_SETS,
    bare,
    has_only,
    treats_null_as_false,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.monotonic import Inverter
from accel_dask.sql.rewrites.time_ranges import COMPARISONS, Term, time_function
from accel_dask.sql.subtrees import Subtree
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Edit, ParsedQuery, Values, called, span_of, whole_chain
from accel_dask.sql.zone_rules import Zones

_TIME_BYTES: Final = 64
"""The maximum length of a `time_literal`."""
_CALLED: Final = frozenset([*CLOCK_FUNCTIONS, *CLOCK_WORDS, "timezone"])
_SAMPLE: Final = instant_of(dt.datetime(2024, 5, 15, 12, 0, 10))  # noqa: DTZ001 - UTC
"""A time at which an expression is evaluated to find out whether it can be evaluated."""
_SUBQUERY_PARTS: Final = (exp.Alias, exp.Select, exp.Subquery)


class _Slot(NamedTuple):
    """An expression that each run replaces with a time, or with conditions on a column."""

    anchor: int
    """The index of the comparison, or of a call in the expression; see `_anchors`."""
    levels: int
    """How far above that node the expression is."""
    terms: Callable[[Values], Sequence[Term] | None]
    column: str = ""


_Period = tuple[exp.Expr, _Slot]
"""A comparison, and the conditions on its column that replace it."""


class ClockTemplate(NamedTuple):
    """A statement whose uses of the clock are compiled. It serves all values of its parameters."""

    sql: SqlTemplate | None = None
    """The statement, or None if it must stay unchanged. The literals come before the `times`."""
    times: tuple[_Slot, ...] = ()
    is_reusable: bool = False
    """Whether the filled statement needs no new compilation every time that the clock advances."""
    reads_clock: bool = False
    words: frozenset[str] = frozenset()
    """The keywords that were replaced, such as `current_date`; see `may_be_column`."""
    growth: int = 0
    """The most bytes that a `simpler` template adds to the statement."""
    simpler: ClockTemplate | None = None
    """A template that replaces less, for the times at which this one cannot be filled."""

    @property
    def uses_types(self) -> bool:
        """Whether the filled statement is right only for the types of the compiled columns."""
        return any(slot.column for slot in self.times)

    def alternatives(self) -> list[ClockTemplate]:
        """Return this template and the `simpler` ones, in the order in which to try them."""
        return [self, *self.simpler.alternatives()] if self.simpler else [self]

    def fill(self, values: Values, now: dt.datetime) -> str | None:
        """Return the statement for the time `now`, a naive datetime in UTC.

        Return None if it must stay unchanged, for example because a date is after the year 9999.
        """
        terms = self._terms(values, now)
        if terms is None or self.sql is None:
            return None
        times = [_written(slot.column, own) for slot, own in zip(self.times, terms, strict=True)]
        return self.sql.fill([*values, *times])

    def composed(self, parsed: ParsedQuery, values: Values, now: dt.datetime) -> str:
        """Return the result of `fill` with its parts. `parsed` is the tree with these `values`."""
        anchors, edits = _anchors(parsed), []
        for slot, terms in zip(self.times, self._terms(values, now) or (), strict=True):
            node = anchors[slot.anchor]
            column = slot.column and Subtree.at(parsed, next(node.find_all(exp.Column)))
            for _ in range(slot.levels):
                node = node.parent or node
            start, end = _span(node)
            edits.append(Edit(start=start, end=end, replacement=_written(column, terms)))
        return SplicedText(parsed, edits).all()

    def _terms(self, values: Values, now: dt.datetime) -> list[Sequence[Term]] | None:
        given = [*values, str(instant_of(now))]
        found = [terms for slot in self.times if (terms := slot.terms(given))]
        return found if len(found) == len(self.times) else None


def may_have_constants(parsed: ParsedQuery) -> bool:
    """Return False if `clock_template` replaces nothing, whatever the columns' types are."""
    # Most statements convert only their grouping keys.
    calls = (reads_clock(one) or one.find_ancestor(*COMPARISONS) for one in _calls(parsed))
    return any(calls) or any(map(_may_be_function, parsed.find_all(*COMPARISONS)))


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
    names = folded("".join([f" {column.name} {column.type} " for column in columns]))
    # In a type, the name of a field can have quotes, or follow a parenthesis.
    return not words.isdisjoint(names.replace('"', " ").replace("(", " ").split())


def clock_template(
    parsed: ParsedQuery,
    values: Values,
    zones: Zones | None = None,
    routes: Sequence[DatasetRoute] = (),
    ordinary_ticks: Callable[[DatasetRoute, int, exp.Expr], int] = lambda *_: 0,
    *,
    has_definitions: bool = False,
) -> ClockTemplate:
    """Compile the uses of the clock and of `zones` in `parsed`, a result of `parse_fingerprint`.

    `values` has the statement's literals, and `routes` has the route of each table if all are
    known. `ordinary_ticks` takes a column and a function of it. It returns the column's ticks per
    second if the function may assume `ORDINARY_TIMES`, and else 0. The statement stays unchanged if
    a replacement would rename a result column.

    Raises:
        QueryError: If the statement cannot be bound to `routes`.
    """
    called_names = set(map(called, filter(reads_clock, parsed.nodes)))
    if called_names - CLOCK_KINDS.keys() or (called_names and _has_clock_name(parsed)):
        return ClockTemplate()
    if not may_have_constants(parsed) or _may_confuse([*_keys_of_sets(parsed)]):
        return ClockTemplate()
    has_functions = bool(routes) and any(map(_may_be_function, parsed.find_all(*COMPARISONS)))
    compiler = _Compiler(parsed, values, has_definitions)
    best = compiler.template(None, [])
    variants: list[list[_Period]] = (
        [[]] if zones and any(map(conversion_of, compiler.calls)) else []
    )
    periods = [*compiler.periods(zones, routes, ordinary_ticks)] if has_functions else []
    if periods and has_room(parsed):
        variants.append(periods)
    for comparisons in variants:
        if (template := compiler.template(zones, comparisons)).sql not in (None, best.sql):
            best = template._replace(simpler=best, growth=_TIME_BYTES * len(compiler.calls))
    return best


def _keys_of_sets(parsed: ParsedQuery) -> Iterator[exp.Expr]:
    """Yield the keys of all grouping sets, and the result columns that they might refer to."""
    for sets in parsed.find_all(*GROUPING_SETS):
        items = sets.parent_select.expressions if sets.parent_select else []
        names = [folded(item.alias) for item in items]
        for key in sets.walk(
            prune=lambda node: not isinstance(node, (*GROUPING_SETS, exp.Tuple, exp.Paren))
        ):
            yield key
            yield from (items[n - 1] for n in ordered_by(key, names) if 0 < n <= len(items))


def _may_confuse(keys: Sequence[exp.Expr]) -> bool:
    """Return whether a replacement could hide or merge `keys`, which are NULL in different rows."""
    own = (bare(key) for key in keys if not isinstance(key, (*GROUPING_SETS, exp.Tuple, exp.Paren)))
    constants = {key: found for key in own if (found := [*filter(_may_be_time, key.walk())])}
    has_calls = any(type(one) is not exp.Cast for found in constants.values() for one in found)
    return (has_calls and len(constants) > 1) or not all(key.find(exp.Column) for key in constants)


def _may_be_time(node: exp.Expr) -> bool:
    is_time = isinstance(node, exp.Cast) or reads_clock(node) or conversion_of(node)
    return bool(is_time) and not node.find(exp.Column)


class _Compiler:
    """Compiles the templates of one statement."""

    def __init__(self, parsed: ParsedQuery, values: Values, has_definitions: bool) -> None:
        self._has_definitions = has_definitions
        self._is_short = is_scannable(parsed.text)
        self._parsed = parameterized(unshared(parsed))
        self._written = parsed
        self._now, self._later = ([*values, str(at)] for at in (_SAMPLE, _SAMPLE + SECOND))
        self.calls: Final = _calls(self._parsed)

    def template(self, zones: Zones | None, periods: Sequence[_Period]) -> ClockTemplate:
        """Return the template that replaces `periods`, and converts times only with `zones`."""
        parsed, clock_calls = self._parsed, [*filter(reads_clock, self.calls)]
        slots = {_span(comparison): slot for comparison, slot in periods}
        replaced = {id(node) for comparison, _ in periods for node in comparison.walk()}
        evaluators: dict[int, Evaluator | None] = {}
        is_reusable = bool(parsed.tables)  # Otherwise there is nothing to prune or cache.
        # The copies of a grouping key must all be replaced, or else none.
        converts_all = all(can_be_any_time(one) or one.find(exp.Column) for one in self.calls)
        for index, call in enumerate(self.calls):
            if id(call) in replaced or not (zones or reads_clock(call)):
                continue
            node, evaluate = _largest_time(call, self._now, zones, evaluators)
            if not reads_clock(call) and not (evaluate and (converts_all or is_value(node))):
                continue
            if evaluate is None or not _is_replaceable(node):
                return ClockTemplate()
            slots[_span(node)] = _Slot(index, call.depth - node.depth, partial(_time, evaluate))
            is_steady = evaluate(self._now) == evaluate(self._later)
            is_reusable &= is_steady or (self._is_short and can_be_any_time(node))
        edits = [
            Edit(start=start, end=end, replacement=marker(number))
            for number, (start, end) in enumerate(slots, len(self._now) - 1)
        ]
        return ClockTemplate(
            sql=SqlTemplate.parse(SplicedText(parsed, edits).all()) if slots else None,
            times=tuple(slots.values()),
            is_reusable=is_reusable,
            reads_clock=bool(clock_calls),
            words=CLOCK_WORDS.intersection(map(called, clock_calls)),
        )

    def periods(
        self,
        zones: Zones | None,
        routes: Sequence[DatasetRoute],
        ordinary_ticks: Callable[[DatasetRoute, int, exp.Expr], int],
    ) -> Iterator[_Period]:
        """Yield the comparisons of a `TimeFunction` with constants, in WHERE and ON clauses."""
        names = bound(self._parsed, routes, has_definitions=True)
        inverter, by_node = Inverter(names, zones), dict(zip(names.scans, routes, strict=True))
        instances = [by_node[id(node)] for node in names.bindings.nodes]
        anchors = _anchors(self._written)
        for index, comparison in enumerate(self._parsed.find_all(*COMPARISONS), len(self.calls)):
            operand, others = _sides(comparison)
            if not _may_be_function(comparison) or not is_value(others[0]):
                continue
            constants = [evaluator(one, with_clock=True, zones=zones) for one in others]
            found = all(one(self._now) for one in constants) and time_function(operand, inverter)
            # Whether a statement fails must not depend on the statistics of hidden rows.
            if not found or (self._has_definitions and any(x.can_overflow for x in found.steps)):
                continue
            if any(step.domain for step in found.steps) and not treats_null_as_false(comparison):
                continue
            key = names.bindings.find(found.column)
            # An outer SELECT might group by the function, and then lacks the column.
            if key and not names.bindings.columns[id(found.column)][1].key_of(found.column):
                continue
            places = key[0].columns.get(key[1], OutputColumn()).copy_of if key else ()
            written = _sides(anchors[index])[0]
            ticks = {ordinary_ticks(instances[table], column, written) for table, column in places}
            if found.is_total or (len(ticks) == 1 and found.accepts(*ticks)):
                column = plain(self._parsed.text[slice(*_span(found.column))])
                terms = found.terms(comparison, operand, constants)
                yield comparison, _Slot(index, 0, terms, column)


def _calls(parsed: ParsedQuery) -> list[exp.Expr]:
    """Return the calls that read the clock or convert a time."""
    if _CALLED.isdisjoint(parsed.calls) and not parsed.find_all(exp.AtTimeZone):
        return []
    return [node for node in parsed.nodes if reads_clock(node) or conversion_of(node)]


def _anchors(parsed: ParsedQuery) -> list[exp.Expr]:
    """Return the nodes that slots refer to. The list is the same with and without parameters."""
    return [*_calls(parsed), *parsed.find_all(*COMPARISONS)]


def _may_be_function(comparison: exp.Expr) -> bool:
    """Return whether `comparison` might compare a `TimeFunction` with constants, in a filter."""
    operand = unparenthesized(_sides(comparison)[0])
    is_computed = not isinstance(operand, exp.Column) and operand.find(exp.Column)
    return bool(is_computed) and _filters_rows(comparison)


def _span(node: exp.Expr | None) -> tuple[int, int]:
    span = span_of(node) if node else None
    assert span is not None
    return span


def _sides(comparison: exp.Expr) -> tuple[exp.Expr, list[exp.Expr]]:
    """Return the operand of `comparison` that can have a column, and the other operands."""
    if isinstance(comparison, exp.Between):
        return comparison.this, [comparison.args["low"], comparison.args["high"]]
    left, right = comparison.this, comparison.expression
    return (left, [right]) if left.find(exp.Column) else (right, [left])


def _filters_rows(comparison: exp.Expr) -> bool:
    """Return whether `comparison` has a text of its own, and is evaluated before grouping."""
    clause = whole_chain(comparison).find_ancestor(exp.Where, exp.Join, exp.Select)
    # The text of `x NOT BETWEEN a AND b` belongs to its NOT.
    has_text = span_of(comparison) not in (None, span_of(comparison.parent or comparison))
    is_plain = has_only(comparison, "this", "expression", "low", "high")
    is_pattern = isinstance(comparison, exp.Like) and (
        isinstance(comparison.parent, exp.Escape) or comparison.expression.find(exp.Column)
    )
    # DuckDB rejects `a < b = c`, but would accept it with the parentheses of a range.
    is_chained = isinstance(comparison.parent, exp.Predicate)
    is_filter = isinstance(clause, exp.Where | exp.Join)
    return is_filter and has_text and is_plain and not (is_pattern or is_chained)


def _is_replaceable(node: exp.Expr) -> bool:
    is_key = isinstance(node.parent, exp.PropertyEQ | exp.Kwarg) and node.arg_key == "this"
    is_name = is_key or isinstance(node.parent, exp.Dot) or is_part_of_name(node)
    return span_of(node) is not None and not is_name


def _largest_time(
    call: exp.Expr, values: Values, zones: Zones | None, evaluators: dict[int, Evaluator | None]
) -> tuple[exp.Expr, Evaluator | None]:
    """Return the largest expression around `call` that evaluates to a time, and its evaluator.

    `evaluators` remembers the expressions that several calls share, with None for all but times.
    """
    node: exp.Expr | None = call
    largest, evaluate = call, None
    while node and (
        node is call
        or node.arg_key == "ifs"
        or isinstance(node, _SUBQUERY_PARTS)
        or operands_of(node)
    ):
        if isinstance(node, exp.Connector) and node.find(exp.Column):
            break  # Otherwise each level of a long chain would be compiled.
        if id(node) not in evaluators:
            value = (new := evaluator(node, with_clock=True, zones=zones))(values)
            evaluators[id(node)] = new if value and value.kind in TIMES else None
        if (wider := evaluators[id(node)]) and _is_whole_operand(node):
            largest, evaluate = node, wider
        node = node.parent
    return largest, evaluate


def _is_whole_operand(node: exp.Expr) -> bool:
    """Return False if the surrounding syntax may need the parentheses of `node`."""
    if not isinstance(node, exp.Subquery):
        return not isinstance(node, exp.Paren)
    comparison = node.find_ancestor(*COMPARISONS)
    operands = comparison.iter_expressions() if comparison else ()
    return any(unparenthesized(operand) is node for operand in operands)


def _time(evaluate: Evaluator, values: Values) -> Sequence[Term] | None:
    time = evaluate(values)
    return [("", time)] if time is not None and time.kind in TIMES else None


def _written(column: str, terms: Sequence[Term]) -> str:
    """Return the conditions `terms` on `column`, or only their time if there is no column."""
    if not column:
        return time_literal(terms[0][1])
    conditions = [Sql("{} {} {}", column, operator, time_literal(time)) for operator, time in terms]
    return Sql("({})", joined(" AND ", conditions))


def time_literal(time: Constant) -> str:
    """Return the SQL of a date or timestamp with its type, or that of a Unix time."""
    if time.kind not in TIMES:
        return number(int(time.value))
    return Sql("CAST({} AS {})", string(time_text(time)), time.kind.upper())


def time_text(time: Constant) -> str:
    """Return a date or timestamp in ISO 8601 format."""
    at = datetime_of(int(time.value))
    text = at.date().isoformat() if time.kind == DATE else at.isoformat(" ")
    return text + "+00" if time.kind == TIMESTAMPTZ else text
