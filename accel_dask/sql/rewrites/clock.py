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

import calendar
import datetime as dt
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.nodes import has_only
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.frontends.duckdb.parameters import is_value
from accel_dask.sql.functions.table import CLOCK_FUNCTIONS, CLOCK_WORDS
from accel_dask.sql.lexer.fingerprint import MAX_LENGTH, Fingerprint
from accel_dask.sql.printers.duckdb import SplicedText, apply_edits
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Edit, ParsedQuery

_DATE, _TIMESTAMP, _TIMESTAMPTZ = "DATE", "TIMESTAMP", "TIMESTAMPTZ"
_TYPES_OF_CALLS: Final = {
    **dict.fromkeys(["current_date", "current_date()", "today()"], _DATE),
    **dict.fromkeys(["localtimestamp", "current_localtimestamp()"], _TIMESTAMP),
    **dict.fromkeys(
        ["current_timestamp", "get_current_timestamp()", "now()", "transaction_timestamp()"],
        _TIMESTAMPTZ,
    ),
}
_TYPES_OF_CASTS: Final = {
    exp.DType.DATE: _DATE,
    exp.DType.TIMESTAMP: _TIMESTAMP,
    exp.DType.TIMESTAMPNTZ: _TIMESTAMP,
    exp.DType.TIMESTAMPTZ: _TIMESTAMPTZ,
}
_HINTS: Final = re.compile("now|today|current_|localtimestamp|_timestamp\\s*\\(")
_USES: Final = re.compile(
    rf"""\b(?:(?:{"|".join(CLOCK_WORDS)})\b|(?:{"|".join(CLOCK_FUNCTIONS)})"?\s*\()""",
    re.IGNORECASE,
)
"""Matches every reference to the current time, and also some unrelated names and strings."""

_SHORT_CAST: Final = re.compile(r"\s*::\s*\w+(?!\w|\s*with)", re.IGNORECASE)
_SHIFT: Final = re.compile(
    r"""\s*[-+]\s*(?:
        INTERVAL\s+(?:'-?[0-9]+\ [a-z]+'|(?:'-?[0-9]+'|[0-9]+)\s+[a-z]+)
      | CAST\([0-9]+\ AS\ INTEGER\) | [0-9]+
    )(?!\w|\s*(?:[*/%^.:\[']|AT\b))""",
    re.IGNORECASE | re.VERBOSE,
)
_SECONDS: Final = {"second": 1, "minute": 60, "hour": 3600, "day": 86_400, "week": 7 * 86_400}
_MONTHS: Final = {"month": 1, "quarter": 3, "year": 12}

_CONSTANT_LENGTH: Final = 60
"""The maximum length of a call such as `now()`, and of the constant that replaces the call."""

_Step = Callable[[dt.datetime], dt.datetime]


@dataclass(frozen=True, slots=True)
class _Shift:
    """A step that adds or subtracts a number of units, such as `- INTERVAL '7 days'`."""

    digits: tuple[int, int]
    """The start and end of the number's digits in the statement."""
    sign: int
    amount: int
    unit: str

    def __call__(self, at: dt.datetime) -> dt.datetime:
        return _later(self.sign * self.amount, self.unit, at)


@dataclass(frozen=True, slots=True)
class _Moment:
    """An expression whose value depends only on the current time."""

    start: int
    end: int
    type: str
    steps: tuple[_Step, ...] = ()
    """The functions that compute the value from the current time. All times are in UTC."""
    is_coarse: bool = False
    """Whether the value changes at most once a minute."""

    def then(self, step: _Step, *, coarsens: bool = False) -> _Moment:
        return replace(self, steps=(*self.steps, step), is_coarse=self.is_coarse or coarsens)

    def sql(self, now: dt.datetime) -> str:
        for step in self.steps:
            now = step(now)
        text = now.date().isoformat() if self.type == _DATE else now.isoformat(" ")
        return f"CAST('{text}{'+00' if self.type == _TIMESTAMPTZ else ''}' AS {self.type})"


class ClockTemplate(NamedTuple):
    """A statement with placeholders in place of calls such as `now()`."""

    sql: SqlTemplate
    moments: tuple[_Moment, ...]
    words: frozenset[str]
    """The keywords that were replaced, such as `current_date`.

    A column can have the same name as a keyword. The template must not be used if any of `tables`
    has such a column.
    """
    tables: frozenset[str]
    """The names of the statement's datasets, in lowercase."""

    def fill(self, now: dt.datetime) -> str:
        """Return the statement with the time `now` filled in. `now` is a naive datetime in UTC.

        Raises:
            ValueError, OverflowError: If a value is outside the years 1 to 9999.
        """
        return self.sql.fill([moment.sql(now) for moment in self.moments])


class ClockForm(NamedTuple):
    """Builds a `ClockTemplate` without parsing, by adapting the template of a similar statement.

    The new statement and the similar one can have different values in their conditions. They can
    also have different time offsets, such as the 7 in `INTERVAL '7 days'`.
    """

    first: ClockTemplate
    sql: SqlTemplate
    """The SQL template. The first slots take the literals, and the rest take computed times."""
    fixed: tuple[tuple[int, str], ...]
    """The literals that must be the same in both statements, as (index, SQL) pairs."""
    amounts: tuple[tuple[_Shift, int, re.Pattern[str]], ...]
    """The intervals that are added to or subtracted from the time, as in `- INTERVAL '7 days'`.

    Each element is (the shift, the index of its literal, a pattern that finds the number in that
    literal).
    """

    def template(self, form: Fingerprint) -> ClockTemplate | None:
        """Return the template for another statement of this form, or None if that fails."""
        literals, first = form.literals, self.first
        if any(literals[number] != literal for number, literal in self.fixed):
            return None
        steps: dict[_Step, _Step] = {}
        for shift, number, pattern in self.amounts:
            if (found := pattern.fullmatch(literals[number])) is None:
                return None
            steps[shift] = replace(shift, amount=int(found[1]))
        moments = (replace(m, steps=tuple(steps.get(s, s) for s in m.steps)) for m in first.moments)
        sql = self.sql.fill([*literals, *map(marker, range(len(first.moments)))])
        return first._replace(sql=SqlTemplate.parse(sql), moments=tuple(moments))


def clock_form(form: Fingerprint, parsed: ParsedQuery, template: ClockTemplate) -> ClockForm | None:
    """Generalize `template` to all statements that have the same form as `parsed`.

    `template` must have been made from `parsed`. Return None if the parser has changed the
    statement's spacing. The offsets in `parsed` then differ from those in `form`.
    """
    if parsed.text != form.text:
        return None
    moments, places = template.moments, {literal.number for literal in parsed.literals}
    shifts = [step for moment in moments for step in moment.steps if isinstance(step, _Shift)]
    numbered = enumerate(moments, len(form.literals))
    edits = [Edit(start=m.start, end=m.end, replacement=marker(n)) for n, m in numbered]
    fixed, amounts = [], []
    for number, (start, literal) in enumerate(zip(form.offsets, form.literals, strict=True)):
        end = start + len(literal)
        if shift := next((one for one in shifts if start <= one.digits[0] < end), None):
            before, after = form.text[start : shift.digits[0]], form.text[shift.digits[1] : end]
            pattern = re.compile(f"{re.escape(before)}([0-9]{{1,8}}){re.escape(after)}")
            amounts.append((shift, number, pattern))
        elif number in places and not any(m.start <= start < m.end for m in moments):
            edits.append(Edit(start=start, end=end, replacement=marker(number)))
        else:
            fixed.append((number, literal))
    sql = SqlTemplate.parse(apply_edits(form.text, edits))
    return ClockForm(template, sql, tuple(fixed), tuple(amounts))


def may_read_clock(sql: str) -> bool:
    """Check quickly whether `sql` might read the clock. False means that it certainly does not."""
    return _HINTS.search(sql.lower()) is not None and _USES.search(sql) is not None


def clock_template(parsed: ParsedQuery) -> ClockTemplate | None:
    """Return the statement as a template with placeholders for calls such as `now()`.

    Return None if the statement must stay unchanged. The main cases are:

    - The statement reads no dataset.
    - A replacement would rename a result column.
    - A constant would change on every run, in a position where the plan cache cannot substitute a
      new value. The statement would then be parsed again each time.
    """
    text = SplicedText(parsed, ())
    unexplained = {use.start() for use in _USES.finditer(parsed.text)}
    has_form = len(parsed.text) + _CONSTANT_LENGTH * len(unexplained) <= MAX_LENGTH
    moments, words = [], set()
    for call, moment in _calls(text):
        unexplained.discard(moment.start)
        words.add(folded(parsed.text[moment.start : moment.end]))
        node, whole = _widened(call, moment, text)
        is_substitutable = has_form and is_value(node) and not isinstance(node.parent, exp.Cast)
        if not (whole.is_coarse or is_substitutable) or is_part_of_name(node):
            return None
        moments.append(whole)
    for node in parsed.tree.find_all(exp.Anonymous):
        if folded(node.name) == "age" and len(node.expressions) == 2 and (span := text.span(node)):
            unexplained.discard(span[0])
    if unexplained or not moments or not parsed.tables:
        return None
    edits = [Edit(start=m.start, end=m.end, replacement=marker(n)) for n, m in enumerate(moments)]
    return ClockTemplate(
        SqlTemplate.parse(apply_edits(parsed.text, edits)),
        tuple(moments),
        CLOCK_WORDS & words,
        frozenset(folded(table.table) for table in parsed.tables),
    )


def _calls(text: SplicedText) -> Iterator[tuple[exp.Expr, _Moment]]:
    for node in text.parsed.tree.find_all(exp.Func, exp.Column):
        span = text.span(node)
        if span is None or span[1] - span[0] > _CONSTANT_LENGTH:
            continue
        kind = _TYPES_OF_CALLS.get(folded(text.text[slice(*span)]).replace(" ", ""))
        is_name = isinstance(node.parent, exp.PropertyEQ | exp.Kwarg) and node.arg_key == "this"
        is_dotted = "." in (text.text[: span[0]].rstrip()[-1:], text.text[span[1] :].lstrip()[:1])
        if kind is not None and not is_name and not is_dotted:
            moment = _Moment(*span, kind)
            yield node, _truncated_to("day", moment) if kind == _DATE else moment


def _widened(node: exp.Expr, moment: _Moment, text: SplicedText) -> tuple[exp.Expr, _Moment]:
    """Find the largest expression around `node` that this module can evaluate.

    Return that expression and its value.
    """
    last = node, moment
    while node.parent is not None and (wider := _with_parent(node, moment, text)):
        node, moment = node.parent, wider
        if not isinstance(node, exp.Paren):  # The surrounding syntax may need the parentheses.
            last = node, moment
    if moment.type == _TIMESTAMPTZ and _gives_local_hour_or_day(node):
        return last[0], last[1].then(_quarter_hour, coarsens=True)
    return last


def _with_parent(node: exp.Expr, moment: _Moment, text: SplicedText) -> _Moment | None:
    """Evaluate the parent of `node`. Return None if the parent is not a supported expression."""
    parent, sql = node.parent, text.text
    if parent is None or node.arg_key != "this":
        return None
    if isinstance(parent, exp.Add | exp.Sub):
        shift = _SHIFT.match(sql, moment.end)
        return shift and _shifted(parent, replace(moment, end=shift.end()), shift[0])
    before, after = sql[: moment.start].rstrip(), sql[moment.end :].lstrip()
    if isinstance(parent, exp.Paren):
        is_enclosed = before.endswith("(") and after.startswith(")")
        start, end = len(before) - 1, len(sql) - len(after) + 1
        return replace(moment, start=start, end=end) if is_enclosed else None
    if isinstance(parent, exp.Cast) and (cast := _SHORT_CAST.match(sql, moment.end)):
        span: tuple[int, int] | None = moment.start, cast.end()
    else:
        span = text.span(parent)
    return _called(parent, replace(moment, start=span[0], end=span[1])) if span else None


def _called(call: exp.Expr, argument: _Moment) -> _Moment | None:
    """Return the value of a cast or of `date_trunc`."""
    if (kind := _cast_type(call)) is not None:
        return replace(_truncated_to("day", argument) if kind == _DATE else argument, type=kind)
    if (unit := _truncation_unit(call)) is not None:
        kind = _TIMESTAMP if argument.type == _DATE else argument.type
        return replace(_truncated_to(unit, argument), type=kind)
    return None


def _cast_type(node: exp.Expr | None) -> str | None:
    if isinstance(node, exp.Cast) and has_only(node, "this", "to") and not node.to.expressions:
        return _TYPES_OF_CASTS.get(node.to.this)
    return None


def _truncation_unit(node: exp.Expr | None) -> str | None:
    if not isinstance(node, exp.TimestampTrunc | exp.DateTrunc):
        return None
    unit = node.args.get("unit")
    name = folded(unit.name) if isinstance(unit, exp.Var | exp.Literal) else ""
    is_known = name in _MONTHS or name in _SECONDS
    return name if is_known and has_only(node, "this", "unit", "input_type_preserved") else None


def _shifted(node: exp.Add | exp.Sub, moment: _Moment, written: str) -> _Moment | None:
    """Evaluate the addition or subtraction `node`.

    `written` is the SQL text of its operator and second operand.
    """
    amount, unit, kind = node.expression, "day", moment.type
    if isinstance(amount, exp.Interval) and isinstance(amount.args.get("unit"), exp.Var):
        amount, unit = amount.this, folded(amount.text("unit")).removesuffix("s")
        kind = _TIMESTAMP if kind == _DATE else kind
    elif kind != _DATE or "'" in written:
        return None
    elif isinstance(amount, exp.Cast):
        amount = amount.this
    # The parser and the regular expression must have read the same operand.
    count = re.search(r"(?<=[\s('+-])(?:(?<=')-)?[0-9]+", written)
    if not isinstance(amount, exp.Literal) or count is None or amount.name != count[0]:
        return None
    if isinstance(node.expression, exp.Interval) and unit not in folded(written):
        return None
    if len(count[0]) > 9 or (unit not in _MONTHS and unit not in _SECONDS):
        return None
    digits, end = count[0].lstrip("-"), moment.end - len(written) + count.end()
    sign = 1 if isinstance(node, exp.Add) == (digits == count[0]) else -1
    return replace(
        moment.then(_Shift((end - len(digits), end), sign, int(digits), unit)), type=kind
    )


def _gives_local_hour_or_day(node: exp.Expr) -> bool:
    """Return whether the query uses only the local hour or date of `node`.

    This is the case if the query converts `node` to a time zone, and then either casts the result
    to DATE or truncates it to an hour or a larger unit.
    """
    zoned = node.parent
    is_call = isinstance(zoned, exp.Anonymous) and folded(zoned.name) == "timezone"
    is_operator = isinstance(zoned, exp.AtTimeZone) and node.arg_key == "this"
    if zoned is None or not (is_operator or (is_call and node.index == 1)):
        return False
    user = zoned.parent
    while isinstance(user, exp.Paren):
        user = user.parent
    return _cast_type(user) == _DATE or _truncation_unit(user) not in {None, "second", "minute"}


def _quarter_hour(at: dt.datetime) -> dt.datetime:
    """Round `at` down to a quarter hour. This does not change the local hour in any time zone.

    Since 2012, all zones have had offsets of whole quarter hours, and have changed their offsets
    only at the start of a quarter hour. Earlier times are returned unchanged.
    """
    if at.year < 2012:
        return at
    return at.replace(minute=at.minute - at.minute % 15, second=0, microsecond=0)


def _truncated_to(unit: str, moment: _Moment) -> _Moment:
    return moment.then(partial(_start_of, unit), coarsens=unit != "second")


def _start_of(unit: str, at: dt.datetime) -> dt.datetime:
    if unit in _MONTHS:
        first = at.replace(month=at.month - (at.month - 1) % _MONTHS[unit], day=1)
        return _start_of("day", first)
    # January 1 of the year 1 was a Monday, so this also finds the start of a week.
    return at - (at - dt.datetime.min) % dt.timedelta(seconds=_SECONDS[unit])  # noqa: DTZ901 - UTC


def _later(count: int, unit: str, at: dt.datetime) -> dt.datetime:
    if unit in _SECONDS:
        return at + dt.timedelta(seconds=count * _SECONDS[unit])
    year, month = divmod(at.year * 12 + at.month - 1 + count * _MONTHS[unit], 12)
    return at.replace(year, month + 1, min(at.day, calendar.monthrange(year, month + 1)[1]))
