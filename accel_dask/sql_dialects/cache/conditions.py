"""The conditions of a cached query, which are translated again when their values change."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from accel_dask.errors import AccelError
from accel_dask.model.names import quoted_text
from accel_dask.sql_dialects.cache.reads import ReadLog, Reads, are_unchanged
from accel_dask.sql_text.forms import LiteralType
from accel_dask.sql_text.templates import SqlTemplate, marker

_C = TypeVar("_C")
_C_contra = TypeVar("_C_contra", contravariant=True)

Values = Sequence[Any]
"""The values of the literals of a statement, followed by those of its parameters. A *slot* is an
index into this sequence."""


def identity(values: Values, slots: Sequence[int]) -> str:
    """Return a key for the values in `slots` that distinguishes `1`, `1.0` and `1.00`."""
    return repr([values[slot] for slot in slots]) if slots else ""


class Verbatim(NamedTuple):
    """A class of values that a comparison with a column of the same type copies into the SQL."""

    render: Callable[[Any], str | None]
    """Returns the SQL of a value, or None if the value is not in the class."""
    sample: Callable[[int], object]
    """Returns a recognizable value for a slot."""
    extremes: tuple[object, object]


def integers(digits: int = 18, convert: Callable[[int], object] = str) -> Verbatim:
    """Return the class of integers from 0 with up to `digits` digits, as `convert` stores them."""
    pattern, kind = re.compile(f"0|[1-9][0-9]{{0,{digits - 1}}}"), type(convert(0))
    return Verbatim(
        lambda value: str(value) if type(value) is kind and pattern.fullmatch(str(value)) else None,
        lambda slot: convert(7 * 10 ** (digits - 1) + slot),
        (convert(0), convert(10**digits - 1)),
    )


def _lists(item: Verbatim) -> Verbatim:
    def render(values: Sequence[object]) -> str | None:
        items: list[Any] = list(map(item.render, values))
        return None if None in items else ", ".join(items)

    return Verbatim(
        render, lambda slot: (item.sample(slot),), (item.extremes[:1], item.extremes * 2)
    )


STRINGS: Final = Verbatim(
    lambda value: quoted_text(value) if type(value) is str else None,
    lambda slot: f"sample {slot}",
    ("", " 1'É\\%\""),
)
INTEGER_LITERALS: Final[Mapping[str, Verbatim]] = {
    LiteralType.NUMBER: integers(),
    LiteralType.NUMBER_LIST: _lists(integers()),
}
STRING_LITERALS: Final[Mapping[str, Verbatim]] = {
    LiteralType.STRING: STRINGS,
    LiteralType.STRING_LIST: _lists(STRINGS),
}


class Term(Protocol[_C_contra]):
    """One predicate of a WHERE clause, without subqueries and with its columns resolved."""

    def translate(
        self, context: _C_contra, values: Values, observe: Callable[[Any], Any] | None
    ) -> str | None:
        """Translate the predicate for `values` with the dialect's ordinary rules.

        `observe` must be applied to the context that the rules see. Return None if the result is
        not a Boolean expression, or if translating it affects the rest of the statement.
        """

    def verbatim(self, slot: int) -> Verbatim | None:
        """Return the class of `slot` if a plain integer or string column is compared with it."""


@dataclass(frozen=True, slots=True)
class Condition(Generic[_C]):
    """A term, with the results that make most translations of it unnecessary."""

    term: Term[_C]
    slots: tuple[int, ...]
    first_values: str
    """The `identity` of the values for which the translation is `first_sql`."""
    first_sql: str
    reads: Reads
    """The reads on which `first_sql` and `template` depend."""
    template: SqlTemplate | None
    classes: tuple[tuple[int, Verbatim], ...]
    """The class that the value in each slot must be in for `template` to apply."""

    def known_sql(self, context: _C, values: Values) -> str | None:
        """Return the SQL for `values`, or None if the term must be translated."""
        if self.reads and not are_unchanged(self.reads, context):
            return None
        if self.template is not None and (sql := _filled(self.template, self.classes, values)):
            return sql
        return self.first_sql if identity(values, self.slots) == self.first_values else None


def condition_of(
    term: Term[_C], slots: tuple[int, ...], context: _C, values: Values, log: ReadLog
) -> Condition[_C] | None:
    """Analyze `term`, or return None if it cannot be translated separately from its statement."""
    sql = term.translate(context, values, log.observe)
    if sql is None:
        return None
    classes = tuple((slot, found) for slot in slots if (found := term.verbatim(slot)))
    template = None
    if slots and len(classes) == len(slots):
        template = _verbatim_template(
            lambda probe: term.translate(context, probe, log.observe), classes, values
        )
        if template and _filled(template, classes, values) not in (sql, None):
            template = None
    if not log.is_repeatable:
        return None
    return Condition(term, slots, identity(values, slots), sql, log.reads, template, classes)


def _filled(
    template: SqlTemplate, classes: Sequence[tuple[int, Verbatim]], values: Values
) -> str | None:
    rendered: dict[int, Any] = {slot: kind.render(values[slot]) for slot, kind in classes}
    return None if None in rendered.values() else template.fill(rendered)


def _verbatim_template(
    translate: Callable[[Values], str | None],
    classes: Sequence[tuple[int, Verbatim]],
    values: Values,
) -> SqlTemplate | None:
    """Return the template of a simple comparison, if the rules confirm it for extreme values."""
    samples, low, high = list(values), list(values), list(values)
    for slot, kind in classes:
        samples[slot], (low[slot], high[slot]) = kind.sample(slot), kind.extremes
    try:
        sql = translate(samples) or ""
        for slot, kind in classes:
            rendered = kind.render(samples[slot])
            if rendered is None or sql.count(rendered) != 1:
                return None
            sql = sql.replace(rendered, marker(slot))
        template = SqlTemplate.parse(sql)
        is_confirmed = all(_filled(template, classes, x) == translate(x) for x in (low, high))
    except AccelError:
        return None
    return template if is_confirmed else None
