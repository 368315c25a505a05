"""Composes SQL from templates and operands, so that the result need not be parsed.

`Sql("CAST({} AS {})", operand, "DOUBLE")` is a string, like the result of `str.format`, but it also
keeps its parts. `accel_dask.sql.frontends.duckdb.assemble` builds the syntax tree from those parts.

A part is another `Sql`, a name, a literal, or a plain string. A plain string counts as syntax, such
as a keyword or the name of a type. Everything that comes from a client's statement must therefore
be an `Sql`. An f-string or `str.join` gives the same SQL, but loses the parts.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from string import Formatter
from typing import Any, Final, Self

from accel_dask.model.names import quoted, quoted_text

Replacement = tuple[int, int, str]
"""The start and end of a range of SQL, and the SQL that replaces it."""

_FORMATTER: Final = Formatter()
_NUMBER: Final = re.compile(r"[0-9]+(?:\.[0-9]+)?(?:e[-+]?[0-9]+)?")


class Composed(str):
    """SQL that is the concatenation of its `parts`."""

    __slots__ = ("_source", "_types")
    _source: Any
    _types: frozenset[type]

    @classmethod
    def _new(cls, text: str, source: object) -> Self:
        new = str.__new__(cls, text)
        new._source = source  # noqa: SLF001
        return new

    @property
    def parts(self) -> Sequence[str]:
        parts: Sequence[str] = self._source
        return parts

    def __add__(self, other: str) -> str:
        return concatenated(self, other)

    def __radd__(self, other: str) -> str:
        return concatenated(other, self)

    def __str__(self) -> str:
        return self

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (plain(self),)


class Sql(Composed):
    """A template in the syntax of `str.format`, filled in with its arguments."""

    __slots__ = ()

    def __new__(cls, template: str, /, *arguments: object, **named: object) -> Self:
        new = str.__new__(cls, template.format(*arguments, **named))
        new._source = template, arguments, named  # noqa: SLF001
        return new

    @property
    def parts(self) -> Sequence[str]:
        template, arguments, named = self._source
        parts = []
        for syntax, key, format_spec in _fields(template):
            parts.append(syntax)
            if key is not None:
                value = arguments[key] if isinstance(key, int) else named[key]
                parts.append(format(value, format_spec) if format_spec else str(value))
        return parts


@lru_cache(maxsize=4096)
def _fields(template: str) -> list[tuple[str, int | str | None, str | None]]:
    """Return each piece of syntax in `template`, with the key and format of the next argument."""
    fields, following = list[tuple[str, int | str | None, str | None]](), 0
    for syntax, name, format_spec, _ in _FORMATTER.parse(template):
        key = following if name == "" else int(name) if name and name.isdecimal() else name
        following += name == ""
        fields.append((syntax, key, format_spec))
    return fields


class Items(Composed):
    """A list. Its parts alternate between the items and the commas."""

    __slots__ = ()


class Deferred(Composed):
    """SQL whose parts are computed only if they are needed."""

    __slots__ = ()

    def __new__(cls, text: str, parts: Callable[[], Sequence[str]]) -> Self:
        return cls._new(text, parts)

    @property
    def parts(self) -> Sequence[str]:
        if callable(compute := self._source):  # Another thread can replace it at any time.
            self._source = compute()
        return super().parts


class Atom(Composed):
    """A single token, which has no parts."""

    __slots__ = ()

    @property
    def parts(self) -> Sequence[str]:
        return (plain(self),)


class Name(Atom):
    """A quoted name."""

    __slots__ = ()


class String(Atom):
    """A string literal."""

    __slots__ = ()


class Number(Atom):
    """A number without a sign."""

    __slots__ = ()


def identifier(name: str) -> str:
    """Return `name` as a quoted identifier."""
    return Name(quoted(name))


def string(value: str) -> str:
    """Return `value` as a string literal."""
    return String(quoted_text(value))


def number(value: object) -> str:
    """Return the literal for a number, or for a string with the spelling of a number."""
    digits = f"{value}"
    if _NUMBER.fullmatch(digits):
        return Number(digits)
    is_negative = digits.startswith("-") and _NUMBER.fullmatch(digits, 1)
    return Sql("-{}", Number(digits[1:])) if is_negative else digits


def concatenated(*parts: str) -> Composed:
    """Return the concatenation of `parts`."""
    return Composed._new("".join(parts), parts)  # noqa: SLF001


def joined(separator: str, operands: Iterable[str]) -> str:
    """Return `separator.join(operands)` with its parts. For a comma, use `listed`."""
    return concatenated(*_separated(separator, operands))


def listed(items: Iterable[str]) -> str:
    """Return `items`, separated by commas."""
    parts = _separated(", ", items)
    return listed_parts(parts) if parts else ""


def listed_parts(parts: Sequence[str]) -> str:
    """Return the list whose items and commas alternate in `parts`."""
    return Items._new("".join(parts), parts)  # noqa: SLF001


def with_parts(sql: Composed, parts: Sequence[str]) -> str:
    """Return the same kind of SQL as `sql`, with one of `parts` in place of each of its own."""
    if isinstance(sql, Sql):
        return type(sql)("{}" * len(parts), *parts)
    return listed_parts(parts) if isinstance(sql, Items) else concatenated(*parts)


def _separated(separator: str, items: Iterable[str]) -> list[str]:
    return [part for item in items for part in (separator, item)][1:]


def plain(sql: str) -> str:
    """Return `sql` as an ordinary string, which does not keep its parts in memory."""
    return str.__str__(sql)


def walk(sql: str) -> Iterator[str]:
    """Yield `sql` and all its parts, from right to left, but not the inside of an `Atom`."""
    pending = [sql]
    while pending:
        yield (part := pending.pop())
        if isinstance(part, Composed) and not isinstance(part, Atom):
            pending += part.parts


def part_types(sql: str) -> frozenset[type]:
    """Return the classes of `sql` and of all its composed parts. Each part is visited only once."""
    pending = [sql] if isinstance(sql, Composed) else []
    while pending:
        if hasattr(outer := pending.pop(), "_types"):
            continue
        inner = [part for part in outer.parts if isinstance(part, Composed)]
        if unknown := [part for part in inner if not hasattr(part, "_types")]:
            pending += outer, *unknown
        else:
            outer._types = frozenset([type(outer)]).union(*map(part_types, inner))  # noqa: SLF001
    return getattr(sql, "_types", frozenset())


def excerpt(sql: str, start: int, end: int, replacements: Sequence[Replacement] = ()) -> Composed:
    """Return `sql[start:end]` with some ranges replaced. The parts outside those ranges are kept.

    `replacements` must be in order, must not overlap, and must lie between `start` and `end`.
    """
    return concatenated(*_spliced(sql, 0, start, end, replacements))


def _spliced(
    sql: str, offset: int, start: int, end: int, replacements: Sequence[Replacement]
) -> list[str]:
    """Return the parts of an `excerpt` of `sql`, which starts at `offset`.

    A part that contains whole ranges remains one part, so an expression stays an expression.
    """
    is_whole = (start, end) == (offset, offset + len(sql))
    if is_whole and not replacements:
        return [sql]
    if not isinstance(sql, Composed):
        parts: list[str] = []
        for first, last, replacement in replacements:
            parts += sql[start - offset : first - offset], replacement
            start = last
        return [*parts, sql[start - offset : end - offset]]
    parts, taken = [], 0
    for part in filter(None, sql.parts):
        following = offset + len(part)
        inner = []
        while taken < len(replacements) and replacements[taken][0] < following:
            first, last, replacement = replacements[taken]
            if first < offset or (first <= max(start, offset) and not first < last < following):
                parts.append(replacement)  # It starts before the part, or replaces all of it.
                start = last
            elif last > following:
                break
            else:
                inner.append(replacements[taken])
            taken += 1
        stop = min(end, following, replacements[taken][0] if taken < len(replacements) else end)
        if start <= offset and stop == following and not inner:
            parts.append(part)
        elif max(start, offset) < stop:
            parts += _spliced(part, offset, max(start, offset), stop, inner)
        offset = following
    parts += [replacement for _, _, replacement in replacements[taken:]]
    if not is_whole:
        return parts
    is_list = isinstance(sql, Items) and len(parts) % 2 and set(parts[1::2]) <= {", ", ","}
    return [listed_parts(parts) if is_list else concatenated(*parts)]
