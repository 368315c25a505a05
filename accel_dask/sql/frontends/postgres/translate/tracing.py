"""Compiles a predicate or query into a function of its values, by watching one translation.

It is translated with a `Variable` in place of each value's text. The rules can use a
variable in three ways:

- They pass it to a `traceable` function, which parses constants. The call is repeated for each new
  value, and must return the same type.
- They use a string method. The call is repeated too, and must return the same result.
- Anything else raises TypeError, and nothing is compiled.

A new value that passes these checks takes the same path through the rules. Only the SQL of its
constants differs.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from functools import partial, wraps
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from accel_dask.model.names import quoted_text
from accel_dask.sql.compose import string, walk
from accel_dask.sql.frontends.cache.translations import (
    Compiled,
    NotSeparable,
    Values,
)
from accel_dask.sql.frontends.constructs import InList
from accel_dask.sql.templates import SqlTemplate, marker


class _Step(NamedTuple):
    source: int
    """The index of the step whose text is the first argument, or -1 for the value itself."""
    function: Callable[..., Any]
    arguments: tuple[object, ...]
    expected: Any
    """The type of a constant, or the result of a string method."""
    is_constant: bool


class Trace:
    """The calls that one translation made with one value."""

    def __init__(self, text: str, mark: Callable[[Trace, int], str]) -> None:
        """Start a trace. `mark` returns the SQL that stands for the constant of a step."""
        self.steps: list[_Step] = []
        self._indexes: dict[str, int] = {}
        self.mark = mark
        self.variable = Variable(self, -1, text)

    def add(self, step: _Step) -> int:
        """Return the index of `step`. Equal calls share one, so that they give equal SQL."""
        # Types that are equal can still differ in their scale.
        index = self._indexes.setdefault(repr(step), len(self.steps))
        if index == len(self.steps):
            self.steps.append(step)
        return index

    def repeat(self, text: str) -> list[str] | None:
        """Return the SQL of each step for the value `text`, or None if a check fails.

        The last item is the value itself, as a string literal.
        """
        if not text:
            return None
        strings, sql = {-1: text}, []
        for source, function, arguments, expected, is_constant in self.steps:
            result = function(strings[source], *arguments)
            if not is_constant:
                if result != expected:
                    return None
                sql.append("")
                continue
            kind = result.type
            is_same = kind is expected or (kind == expected and kind.engine == expected.engine)
            if not (is_same and result.text):
                return None
            strings[len(sql)] = result.text
            sql.append(result.sql)
        sql.append(quoted_text(text))
        return sql


class Variable:
    """Stands for a string that is not empty."""

    __slots__ = ("_step", "_text", "_trace")

    def __init__(self, trace: Trace, step: int, text: str) -> None:
        self._trace, self._step, self._text = trace, step, text

    def derive(self, function: Callable[..., Any], arguments: tuple[object, ...]) -> Any:
        """Return the constant `function(text, *arguments)`, with a variable as its text."""
        value = function(self._text, *arguments)
        if not value.text:
            raise TypeError
        step = self._trace.add(_Step(self._step, function, arguments, value.type, is_constant=True))
        text = Variable(self._trace, step, value.text)
        return replace(value, sql=self._trace.mark(self._trace, step), text=text)

    def as_string(self) -> str:
        """Return the SQL that stands for this text as a string literal."""
        return self._trace.mark(self._trace, -1) if self._step < 0 else string(str(self))

    def _check(self, function: Callable[..., Any], *arguments: object) -> Any:
        if any(isinstance(argument, Variable) for argument in arguments):
            raise TypeError
        result = function(self._text, *arguments)
        self._trace.add(_Step(self._step, function, arguments, result, is_constant=False))
        return result.copy() if isinstance(result, list) else result

    def __getattr__(self, name: str) -> Callable[..., Any]:
        return lambda *arguments: self._check(getattr(str, name), *arguments)

    def __eq__(self, other: object) -> bool:
        return bool(self._check(operator.eq, other))

    def __hash__(self) -> int:
        return hash(str(self))

    def __contains__(self, part: str) -> bool:
        return bool(self._check(operator.contains, part))

    def __repr__(self) -> str:
        raise TypeError

    def __str__(self) -> str:
        return str(self._check(str))


def string_literal(text: str | Variable) -> str:
    return text.as_string() if isinstance(text, Variable) else string(text)


def traceable[F: Callable[..., Any]](function: F) -> F:
    """Let a pure function that turns a string into a constant `Value` accept a `Variable`."""

    @wraps(function)
    def call(text: object, *arguments: object) -> Any:
        if type(text) is Variable:
            return text.derive(function, arguments)
        return function(text, *arguments)

    return cast("F", call)


def compile_by_tracing(translate: Callable[[Values], str], values: Values) -> Compiled:
    """Return a function that gives the result of `translate` for values that resemble `values`.

    Raises:
        NotSeparable: If the translation uses a value in a way that cannot be repeated.
    """
    marks: list[tuple[Trace, int]] = []

    def mark(trace: Trace, step: int) -> str:
        if (trace, step) not in marks:
            marks.append((trace, step))
        return marker(marks.index((trace, step)))

    # The rules distinguish a list of one item, but treat all items after the first alike.
    strings = [value[:2] if type(value) is tuple else (value,) for value in values]
    if not all(map(all, strings)):
        raise NotSeparable
    traces = [[Trace(text, mark) for text in items] for items in strings]
    variables = [
        tuple(one.variable for one in own) if type(value) is tuple else own[0].variable
        for value, own in zip(values, traces, strict=True)
    ]
    try:
        template = SqlTemplate.parse(sql := translate(variables))
    except (TypeError, AttributeError) as error:
        raise NotSeparable from error
    positions = {one: (n, at) for n, own in enumerate(traces) for at, one in enumerate(own)}
    pieces, outputs = template.pieces[::2], []
    ends = [part.items[-1] for part in walk(sql) if isinstance(part, InList) and part.items[1:]]
    for number, following in zip(template.slots, pieces[1:], strict=True):
        trace, step = marks[number]
        index, item = positions[trace]
        if item and ends.count(marker(number)) != template.slots.count(number):
            raise NotSeparable  # The other items can be appended only to the end of an IN list.
        outputs.append((index, item, step, following))
    return partial(_repeat, traces, pieces[0], outputs)


def _repeat(
    traces: Sequence[Sequence[Trace]],
    start: str,
    outputs: Sequence[tuple[int, int, int, str]],
    values: Values,
    _context: object,
) -> str | None:
    """Return the plain SQL of a traced predicate for new values, or None if a check fails.

    Each output names a value, an item of that value and a step, and has the SQL that follows.
    """
    results: list[Any] = []
    for value, own in zip(values, traces, strict=True):
        if type(value) is not tuple:
            items = [own[0].repeat(value)]
        elif (len(value) > 1) == (len(own) > 1):
            items = [own[0].repeat(value[0]), *map(own[-1].repeat, value[1:])]
        else:
            return None
        if None in items:
            return None
        results.append(items)
    pieces = [start]
    for index, item, step, following in outputs:
        if item:
            pieces += ", ".join([one[step] for one in results[index][1:]]), following
        else:
            pieces += results[index][0][step], following
    return "".join(pieces)
