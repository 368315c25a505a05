"""The WHERE predicates of a cached query, such as `day > '2026-01-01'`.

When a cached query runs with new literals or parameters, only the predicates that contain the new
values are translated again. The rest of the query's translation is reused as it is.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from accel_dask.errors import AccelError
from accel_dask.model.names import quoted_text
from accel_dask.sql.cache import BoundedCache
from accel_dask.sql.frontends.cache.reads import ReadLog, Reads, are_unchanged
from accel_dask.sql.lexer.fingerprint import LiteralType
from accel_dask.sql.templates import SqlTemplate, marker

_C = TypeVar("_C")
_C_contra = TypeVar("_C_contra", contravariant=True)

_SHARED_BYTES: Final = 4096
"""The estimated size of an entry in `SharedTemplates`, excluding its SQL."""

Values = Sequence[Any]
"""The values of a statement's literals, followed by the values of its parameters.

A *slot* is an index into this sequence.
"""


def identity(values: Values, slots: Sequence[int]) -> str:
    """Return a cache key for the items of `values` at the indexes `slots`.

    The values `1`, `1.0` and `1.00` get different keys, although they are equal in Python.
    """
    return repr([values[slot] for slot in slots]) if slots else ""


class Verbatim(NamedTuple):
    """Describes which literal values can be inserted into cached SQL without a new translation.

    For example, suppose that `name` is a string column. Then `name = 'x'` and `name = 'y'`
    translate to the same SQL apart from the string.
    """

    render: Callable[[Any], str | None]
    """A function that returns the SQL for a value, or None if the value is not in this set."""
    sample: Callable[[int], object]
    """A function that returns a test value, given a literal's index.

    The value is unusual, so that it is easy to find in the translated SQL.
    """
    extremes: tuple[object, object]


def integers(digits: int = 18, convert: Callable[[int], object] = str) -> Verbatim:
    """Return a `Verbatim` that accepts non-negative integers of at most `digits` digits.

    `convert` turns an integer into the Python type that the dialect uses for such a value.
    """
    pattern, kind = re.compile(f"0|[1-9][0-9]{{0,{digits - 1}}}"), type(convert(0))
    return Verbatim(
        lambda value: str(value) if type(value) is kind and pattern.fullmatch(str(value)) else None,
        lambda slot: convert(7 * 10 ** (digits - 1) + slot),
        (convert(0), convert(10**digits - 1)),
    )


def lists(item: Verbatim) -> Verbatim:
    """Return a `Verbatim` for IN lists whose values all belong to `item`."""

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
    LiteralType.NUMBER_LIST: lists(integers()),
}
STRING_LITERALS: Final[Mapping[str, Verbatim]] = {
    LiteralType.STRING: STRINGS,
    LiteralType.STRING_LIST: lists(STRINGS),
}


class Term(Protocol[_C_contra]):
    """One predicate of a WHERE clause. It has no subqueries, and its columns are resolved."""

    def translate(
        self, context: _C_contra, values: Values, observe: Callable[[Any], Any] | None
    ) -> str | None:
        """Translate the predicate to DuckDB's SQL, with `values` as its literals and parameters.

        If `observe` is given, the translation must use `observe(context)` in place of `context`.
        That proxy records which session state the translation reads.

        Return None if the result is not a Boolean expression, or if translating the predicate
        affects the rest of the statement.
        """

    def verbatim(self, slot: int) -> Verbatim | None:
        """Return the set of values that need no translation in the given slot.

        Return None unless the predicate compares that slot directly with an integer, string or
        timestamp column.
        """

    def shape(self) -> Hashable | None:
        """Return a key that identifies the predicate's structure.

        The key covers everything that `translate` depends on, except for the context and the
        values. Predicates with equal keys share a template, even if they belong to different
        statements. Return None if the predicate must not share its template. This method is called
        only if `verbatim` accepts all literals and parameters of the predicate.
        """


SharedTemplates = BoundedCache[Hashable, tuple[SqlTemplate, Reads]]
"""A cache of verified predicate templates, keyed by the predicate's structure.

Each template is stored with the session state that it depends on. Its slots are numbered from 0
within the predicate.
"""


@dataclass(frozen=True, slots=True)
class Condition(Generic[_C]):
    """A WHERE predicate and its cached translations to DuckDB's SQL."""

    term: Term[_C]
    slots: tuple[int, ...]
    first_values: str
    """A cache key for the literal values with which the predicate was first translated.

    `first_sql` is the result of that translation. See `identity` for the key's format.
    """
    first_sql: str
    reads: Reads
    """The session state, such as settings, on which `first_sql` and `template` depend."""
    template: SqlTemplate | None
    classes: tuple[tuple[int, Verbatim], ...]
    """The values that `template` accepts, as one `(slot, accepted values)` pair for each slot."""

    def known_sql(self, context: _C, values: Values) -> str | None:
        """Return the predicate's cached SQL for the given literal values.

        Return None if no cached translation applies.
        """
        if self.reads and not are_unchanged(self.reads, context):
            return None
        if self.template is not None and (sql := _filled(self.template, self.classes, values)):
            return sql
        return self.first_sql if identity(values, self.slots) == self.first_values else None


def condition_of(
    term: Term[_C],
    slots: tuple[int, ...],
    context: _C,
    values: Values,
    log: ReadLog,
    *,
    shared: SharedTemplates,
) -> Condition[_C] | None:
    """Translate the WHERE predicate `term`, and return a `Condition` that caches the result.

    Return None if the predicate cannot be translated separately from its statement.
    """
    sql = term.translate(context, values, log.observe)
    if sql is None:
        return None
    classes = tuple((slot, found) for slot in slots if (found := term.verbatim(slot)))
    template, key, first = None, None, identity(values, slots)
    if slots and len(classes) == len(slots):
        if (shape := term.shape()) is not None:
            key = shape, *(kind for _, kind in classes)
            known = shared.get(key)
            if known is not None and log.is_repeatable and are_unchanged(known[1], context):
                template = known[0]._replace(slots=tuple(slots[n] for n in known[0].slots))
                if _filled(template, classes, values) == sql:
                    # The session state recorded with the shared template covers every value that
                    # the template accepts.
                    return Condition(term, slots, first, sql, known[1], template, classes)
        template = _verbatim_template(
            lambda probe: term.translate(context, probe, log.observe), classes, values
        )
        if template and _filled(template, classes, values) not in (sql, None):
            template = None
    if not log.is_repeatable:
        return None
    if template and key:
        renumbered = template._replace(slots=tuple(map(slots.index, template.slots)))
        shared.put(key, (renumbered, log.reads), _SHARED_BYTES + 4 * len(sql))
    return Condition(term, slots, first, sql, log.reads, template, classes)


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
    """Return SQL for a comparison such as `id = 7`, with a placeholder for each value.

    The template is tested with extreme values. Return None if it gives different SQL than the
    ordinary translation rules.
    """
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
