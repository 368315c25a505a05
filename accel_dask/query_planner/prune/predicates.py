"""Predicates on one table's columns, evaluated against the bounds of its shards.

For each shard, a predicate reports which truth values are possible: TRUE, FALSE or NULL. A value
counts as possible unless the bounds rule it out. If TRUE is ruled out, the shard has no matching
row. This module performs no I/O.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from decimal import Decimal
from functools import cache
from os.path import commonprefix
from typing import Final, NamedTuple, Protocol

from msgspec import Struct

from accel_dask.model.sort_keys import leading_weights
from accel_dask.sql.bind.sources import Operand
from accel_dask.sql.constants import Range, Value

TRUE: Final = 1
FALSE: Final = 2
NULL: Final = 4
ANY: Final = TRUE | FALSE | NULL


class Extreme:
    """A sentinel bound. `LOWEST` is less than any other value, and `HIGHEST` is greater."""

    __slots__ = ("_is_highest",)

    def __init__(self, *, is_highest: bool) -> None:
        self._is_highest = is_highest

    def __lt__(self, other: object) -> bool:
        return not self._is_highest and other is not self

    def __le__(self, other: object) -> bool:
        return not self._is_highest or other is self

    def __gt__(self, other: object) -> bool:
        return self._is_highest and other is not self

    def __ge__(self, other: object) -> bool:
        return self._is_highest or other is self

    def __repr__(self) -> str:
        return "HIGHEST" if self._is_highest else "LOWEST"


LOWEST: Final = Extreme(is_highest=False)
HIGHEST: Final = Extreme(is_highest=True)

Bound = int | float | Decimal | str | Extreme


class Bounds(NamedTuple):
    """The minimum and maximum of one column in each shard.

    All non-null values of shard `i` lie between `lowers[i]` and `uppers[i]`. If a shard has only
    NULLs, its lower bound is HIGHEST and its upper bound is LOWEST.
    """

    lowers: tuple[Bound, ...]
    uppers: tuple[Bound, ...]
    nulls: tuple[int, ...]
    """One number per shard: the flag `NULL` if the shard may contain a null value, or else 0."""


class Shards(Protocol):
    """The shards of one table."""

    @property
    def count(self) -> int: ...

    def bounds(self, operand: Operand) -> Bounds | None:
        """Return the bounds of `operand`, or None if it is not a column of this table."""


class Known(Struct, frozen=True):
    """A predicate that has the same possible truth values in every shard."""

    truth: int

    def truths(self, shards: Shards) -> Sequence[int]:
        return [self.truth] * shards.count


UNKNOWN: Final = Known(ANY)


class Comparison(Struct, frozen=True):
    """A comparison of a column with a constant, using one of the operators =, <, <=, > and >=."""

    operand: Operand
    operator: str
    constant: Range

    def truths(self, shards: Shards) -> Sequence[int]:
        bounds = shards.bounds(self.operand)
        if bounds is None:
            return [ANY] * shards.count
        low, high = self.constant
        rows = zip(*bounds, strict=True)
        # A column's bounds and the constants that it is compared with have comparable types.
        match self.operator:
            case "<":
                return [n | (lo < high) | (up >= low) << 1 for lo, up, n in rows]  # type: ignore[operator]
            case "<=":
                return [n | (lo <= high) | (up > low) << 1 for lo, up, n in rows]  # type: ignore[operator]
            case ">":
                return [n | (up > low) | (lo <= high) << 1 for lo, up, n in rows]  # type: ignore[operator]
            case ">=":
                return [n | (up >= low) | (lo < high) << 1 for lo, up, n in rows]  # type: ignore[operator]
            case _:
                return [
                    n
                    | (lo <= high and up >= low)  # type: ignore[operator]
                    | (lo <= up and not lo == up == low == high) << 1  # type: ignore[operator]
                    for lo, up, n in rows
                ]


class Membership(Struct, frozen=True):
    """The predicate `operand IN (constants)`, with the constants in ascending order."""

    operand: Operand
    lows: tuple[Value, ...]
    highs: tuple[Value, ...]
    has_null: bool

    def truths(self, shards: Shards) -> Sequence[int]:
        bounds = shards.bounds(self.operand)
        if bounds is None:
            return [ANY] * shards.count
        return [self._truth(lo, up) | nulls for lo, up, nulls in zip(*bounds, strict=True)]

    def _truth(self, lower: Bound, upper: Bound) -> int:
        if lower > upper:  # type: ignore[operator]
            return 0
        at = bisect_left(self.highs, lower)
        may_be_in = at < len(self.lows) and self.lows[at] <= upper  # type: ignore[operator]
        is_in = may_be_in and lower == upper == self.lows[at] == self.highs[at]
        if is_in:
            return TRUE
        return may_be_in * TRUE | (NULL if self.has_null else FALSE)


class Prefix(Struct, frozen=True):
    """The predicate `operand LIKE 'prefix%'`.

    `is_plain_prefix` is false if the pattern continues after the prefix, as in `'abc%z'`.
    """

    operand: Operand
    prefix: str
    is_plain_prefix: bool

    def truths(self, shards: Shards) -> Sequence[int]:
        bounds = shards.bounds(self.operand)
        if bounds is None:
            return [ANY] * shards.count
        return [self._truth(lo, up) | nulls for lo, up, nulls in zip(*bounds, strict=True)]

    def _truth(self, lower: Bound, upper: Bound) -> int:
        if lower > upper:  # type: ignore[operator]
            return 0
        size, prefix = len(self.prefix), self.prefix
        first = lower[:size] if isinstance(lower, str) else lower
        last = upper[:size] if isinstance(upper, str) else upper
        if self.is_plain_prefix and first == prefix == last:
            return TRUE
        may_match = first <= prefix <= last  # type: ignore[operator]
        return may_match * TRUE | FALSE


class CollatedMatch(Struct, frozen=True):
    """A predicate that compares `operand` with strings, without regard to case and accents.

    `starts` has the `leading_weights` of each string. With the operator `=`, the predicate can be
    true only if `operand` starts like one of the strings. With `<`, `<=`, `>` and `>=`, there is
    one string, and the order is that of the sort keys.
    """

    operand: Operand
    operator: str
    starts: tuple[bytes, ...]

    def truths(self, shards: Shards) -> Sequence[int]:
        bounds = shards.bounds(self.operand)
        if bounds is None:
            return [ANY] * shards.count
        return [self._truth(lo, up) | nulls for lo, up, nulls in zip(*bounds, strict=True)]

    def _truth(self, lower: Bound, upper: Bound) -> int:
        if lower > upper:  # type: ignore[operator]
            return 0
        if not isinstance(lower, str) or not isinstance(upper, str):
            return TRUE | FALSE
        shared, following = _leading_weights_between(lower, upper)
        return any(self._may_hold(start, shared, following) for start in self.starts) * TRUE | FALSE

    def _may_hold(self, start: bytes, shared: bytes, following: bytes) -> bool:
        if self.operator == "=":
            rest = start[len(shared) :][:1] if following else b""
            return start[: len(shared)] == shared[: len(start)] and rest in following
        if self.operator.startswith("<"):
            return (shared + following[:1])[: len(start)] <= start
        greatest = shared + following[-1:]
        return greatest >= start[: len(greatest)]


def _leading_weights_between(lower: str, upper: str) -> tuple[bytes, bytes]:
    """Return what is known about the weights of the strings between `lower` and `upper`.

    The first result has the weights with which all of the strings start. The second has the
    possible weights of the next character in ascending order, or is empty if they are unknown.
    """
    shared = leading_weights(commonprefix([lower, upper]))  # noqa: RUF071 (these are not paths)
    first, last = lower[len(shared) :][:1], upper[len(shared) :][:1]
    if not " " <= first <= last <= "~":
        return shared, b""
    return shared, _weights_in_range(first, last)


@cache
def _weights_in_range(first: str, last: str) -> bytes:
    return bytes(sorted(leading_weights("".join(map(chr, range(ord(first), ord(last) + 1))))))


class IsNull(Struct, frozen=True):
    """The predicate `operand IS NULL`."""

    operand: Operand

    def truths(self, shards: Shards) -> Sequence[int]:
        bounds = shards.bounds(self.operand)
        if bounds is None:
            return [TRUE | FALSE] * shards.count
        return [
            (nulls != 0) | (lo <= up) << 1  # type: ignore[operator]
            for lo, up, nulls in zip(*bounds, strict=True)
        ]


class IsTruth(Struct, frozen=True):
    """The predicate `part IS TRUE` or `part IS FALSE`."""

    part: Predicate
    truth: int

    def truths(self, shards: Shards) -> Sequence[int]:
        rest = ANY & ~self.truth
        return [
            (truth & self.truth != 0) | (truth & rest != 0) << 1
            for truth in self.part.truths(shards)
        ]


class Not(Struct, frozen=True):
    """The predicate `NOT part`."""

    part: Predicate

    def truths(self, shards: Shards) -> Sequence[int]:
        return [_NOT[truth] for truth in self.part.truths(shards)]


class And(Struct, frozen=True):
    """The conjunction of `parts`."""

    parts: tuple[Predicate, ...]

    def truths(self, shards: Shards) -> Sequence[int]:
        return _combined(_AND, [part.truths(shards) for part in self.parts])


class Or(Struct, frozen=True):
    """The disjunction of `parts`."""

    parts: tuple[Predicate, ...]

    def truths(self, shards: Shards) -> Sequence[int]:
        return _combined(_OR, [part.truths(shards) for part in self.parts])


Predicate = (
    Known | Comparison | Membership | Prefix | CollatedMatch | IsNull | IsTruth | Not | And | Or
)


_Table = tuple[tuple[int, ...], ...]


def _combined(table: _Table, lists: list[Sequence[int]]) -> Sequence[int]:
    first, *others = lists
    for other in others:
        first = [table[a][b] for a, b in zip(first, other, strict=True)]
    return first


def _singles(truths: int) -> list[int]:
    return [truth for truth in (TRUE, FALSE, NULL) if truths & truth]


def _all_of(a: int, b: int) -> int:
    if FALSE in {a, b}:
        return FALSE
    return NULL if NULL in {a, b} else TRUE


def _negated(truths: int) -> int:
    return truths & NULL | (truths & TRUE) << 1 | (truths & FALSE) >> 1


def _and_of(a: int, b: int) -> int:
    found = 0
    for one in _singles(a):
        for other in _singles(b):
            found |= _all_of(one, other)
    return found


_NOT: Final = tuple(_negated(truths) for truths in range(8))
_AND: Final[_Table] = tuple(tuple(_and_of(a, b) for b in range(8)) for a in range(8))
_OR: Final[_Table] = tuple(
    tuple(_negated(_and_of(_negated(a), _negated(b))) for b in range(8)) for a in range(8)
)
