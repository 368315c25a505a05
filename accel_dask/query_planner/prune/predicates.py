"""Predicates on one table's columns, evaluated against the bounds of its shards.

A predicate reports the shards in which it may have certain truth values. A value counts as possible
unless the bounds rule it out. If TRUE is ruled out, the shard has no matching row. A set of shards
is an integer with one bit for each shard. This module performs no I/O.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import cache, cached_property, reduce
from itertools import accumulate, compress, count
from operator import and_, or_
from os.path import commonprefix
from typing import Final

from msgspec import Struct

from accel_dask.model.sort_keys import leading_weights
from accel_dask.sql.bind.sources import Operand
from accel_dask.sql.constants import Range, Value

TRUE: Final = 1
FALSE: Final = 2
NULL: Final = 4
ANY: Final = TRUE | FALSE | NULL

ALL_SHARDS: Final = -1
_BITS: Final = bytes.maketrans(b"01", b"\0\1")
_MAX_PREFIXES: Final = 256


def shard_set(indexes: Iterable[int]) -> int:
    """Return the set of the shards with the given distinct `indexes`."""
    return sum([1 << index for index in indexes])


def indexes_of(shards: int) -> tuple[int, ...]:
    """Return the indexes in a finite set of shards, in ascending order."""
    lowest = shards & -shards
    if shards and not shards & (shards + lowest):  # The shards of a period are usually adjacent.
        return tuple(range(lowest.bit_length() - 1, shards.bit_length()))
    return tuple(compress(count(), f"{shards:b}".encode().translate(_BITS)[::-1]))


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


class SortedBounds:
    """One bound of each shard, sorted so that a comparison with a constant is a binary search."""

    def __init__(self, bounds: Sequence[Bound]) -> None:
        self._order = order = sorted(range(len(bounds)), key=bounds.__getitem__)
        self._values = [bounds[index] for index in order]
        # Storing every prefix of the order would take quadratic memory.
        self._step = step = len(order) // _MAX_PREFIXES + 1
        blocks = (shard_set(order[at : at + step]) for at in range(0, len(order), step))
        self._prefixes = [0, *accumulate(blocks)]

    def below(self, value: Bound, *, or_equal: bool = False) -> int:
        """Return the shards whose bound is less than `value`."""
        end = (bisect_right if or_equal else bisect_left)(self._values, value)
        block, rest = divmod(end, self._step)
        return self._prefixes[block] | (rest and shard_set(self._order[end - rest : end]))


class Bounds:
    """The minimum and maximum of one column in each shard.

    All non-null values of shard `i` lie between `lowers[i]` and `uppers[i]`. If a shard has only
    NULLs, its lower bound is HIGHEST and its upper bound is LOWEST.
    """

    def __init__(
        self,
        lowers: Sequence[Bound],
        uppers: Sequence[Bound],
        nulls: int,
        by_hash: Callable[[Range], int] | None = None,
    ) -> None:
        self.by_hash: Final = by_hash
        """For a distribution key, returns the shards of the buckets that a constant can be in."""
        self.lowers: Final = lowers
        self.uppers: Final = uppers
        self.nulls: Final = nulls
        """The shards that may contain a null value."""
        self.by_lower: Final = SortedBounds(lowers)
        self.by_upper: Final = SortedBounds(uppers)
        self.non_nulls: Final = self.by_lower.below(HIGHEST)
        """The shards that may contain another value."""

    def overlapping(self, low: Bound, high: Bound) -> int:
        """Return the shards that may contain a value from `low` to `high`."""
        return self.by_lower.below(high, or_equal=True) & ~self.by_upper.below(low)

    @cached_property
    def distinct(self) -> dict[tuple[Bound, Bound], int]:
        """The shards with each pair of bounds. Few columns differ much between shards."""
        found: dict[tuple[Bound, Bound], int] = {}
        for index in indexes_of(self.non_nulls):
            pair = self.lowers[index], self.uppers[index]
            found[pair] = found.get(pair, 0) | 1 << index
        return found


Table = Callable[[Operand], Bounds | None]
"""A function that returns the bounds of an operand, or None if it is not a column of the table."""


class Predicate(Struct, frozen=True):
    """A condition whose constants are known."""

    def may_be(self, truths: int, table: Table) -> int:
        """Return the shards of `table` in which the predicate may have one of `truths`.

        `truths` has either TRUE or FALSE, and can also have NULL.
        """
        raise NotImplementedError


class Known(Predicate, frozen=True):
    """A predicate that has the same possible truth values in every shard."""

    truth: int

    def may_be(self, truths: int, table: Table) -> int:  # noqa: ARG002 - an override
        return ALL_SHARDS if self.truth & truths else 0


UNKNOWN: Final = Known(ANY)


class _Strict(Predicate, frozen=True):
    """A predicate that is NULL if its operand is NULL."""

    operand: Operand

    def may_be(self, truths: int, table: Table) -> int:
        bounds = table(self.operand)
        if bounds is None:
            return ALL_SHARDS
        return self._by_values(truths, bounds) | (bounds.nulls if truths & NULL else 0)

    def _by_values(self, truths: int, bounds: Bounds) -> int:
        """Return the shards in which a non-null operand may give one of `truths`."""
        found = 0
        for (lower, upper), shards in bounds.distinct.items():
            if self._truth(lower, upper) & truths:
                found |= shards
        return found

    def _truth(self, lower: Bound, upper: Bound) -> int:
        """Return the possible truth values for the operands from `lower` to `upper`."""
        raise NotImplementedError


_OPPOSITES: Final = {"<": ">=", "<=": ">", ">": "<=", ">=": "<", "=": "<>"}


class Comparison(_Strict, frozen=True):
    """A comparison of a column with a constant, using one of the operators =, <, <=, > and >=."""

    operator: str
    constant: Range

    def _by_values(self, truths: int, bounds: Bounds) -> int:
        low, high = self.constant
        match self.operator if truths & TRUE else _OPPOSITES[self.operator]:
            case ">=":
                return ~bounds.by_upper.below(low)
            case "<":
                return bounds.by_lower.below(high)
            case "<=":
                return bounds.by_lower.below(high, or_equal=True)
            case ">":
                return ~bounds.by_upper.below(low, or_equal=True)
            case "=":
                hashed = bounds.by_hash(self.constant) if bounds.by_hash else ALL_SHARDS
                return bounds.overlapping(low, high) & hashed
            case _ if low == high:
                return bounds.by_lower.below(low) | ~bounds.by_upper.below(low, or_equal=True)
            case _:
                return bounds.non_nulls


class Membership(_Strict, frozen=True):
    """The predicate `operand IN (constants)`, with the constants in ascending order."""

    lows: tuple[Value, ...]
    highs: tuple[Value, ...]
    has_null: bool

    def _by_values(self, truths: int, bounds: Bounds) -> int:
        found = super()._by_values(truths, bounds)
        if bounds.by_hash is None or truths & (NULL if self.has_null else FALSE):
            return found
        return found & reduce(or_, map(bounds.by_hash, zip(self.lows, self.highs, strict=True)), 0)

    def _truth(self, lower: Bound, upper: Bound) -> int:
        at = bisect_left(self.highs, lower)
        may_be_in = at < len(self.lows) and self.lows[at] <= upper  # type: ignore[operator]
        is_in = may_be_in and lower == upper == self.lows[at] == self.highs[at]
        if is_in:
            return TRUE
        return may_be_in * TRUE | (NULL if self.has_null else FALSE)


class Prefix(_Strict, frozen=True):
    """The predicate `operand LIKE 'prefix%'`.

    `is_plain_prefix` is false if the pattern continues after the prefix, as in `'abc%z'`.
    """

    prefix: str
    is_plain_prefix: bool

    def _truth(self, lower: Bound, upper: Bound) -> int:
        size, prefix = len(self.prefix), self.prefix
        first = lower[:size] if isinstance(lower, str) else lower
        last = upper[:size] if isinstance(upper, str) else upper
        if self.is_plain_prefix and first == prefix == last:
            return TRUE
        may_match = first <= prefix <= last  # type: ignore[operator]
        return may_match * TRUE | FALSE


class CollatedMatch(_Strict, frozen=True):
    """A predicate that compares `operand` with strings, without regard to case and accents.

    `starts` has the `leading_weights` of each string. With the operator `=`, the predicate can be
    true only if `operand` starts like one of the strings. With `<`, `<=`, `>` and `>=`, there is
    one string, and the order is that of the sort keys.
    """

    operator: str
    starts: tuple[bytes, ...]

    def _truth(self, lower: Bound, upper: Bound) -> int:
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


class IsNull(Predicate, frozen=True):
    """The predicate `operand IS NULL`."""

    operand: Operand

    def may_be(self, truths: int, table: Table) -> int:
        bounds = table(self.operand)
        if bounds is None:
            return ALL_SHARDS
        return bounds.nulls if truths & TRUE else bounds.non_nulls


class OfSum(Predicate, frozen=True):
    """The predicate `part`, whose operand stands for `offset` plus multiples of integer columns."""

    part: Predicate
    terms: tuple[tuple[int, Operand], ...]
    offset: int

    def may_be(self, truths: int, table: Table) -> int:
        terms = [(factor, bounds) for factor, term in self.terms if (bounds := table(term))]
        if len(terms) < len(self.terms):
            return ALL_SHARDS
        lowers, uppers = list[Bound](), list[Bound]()
        for at in range(len(terms[0][1].lowers)):
            each = ((factor, one.lowers[at], one.uppers[at]) for factor, one in terms)
            ends = [(n * a, n * b) for n, a, b in each if isinstance(a, int) and isinstance(b, int)]
            is_null = any(one.lowers[at] is HIGHEST for _, one in terms)
            low, high = (HIGHEST, LOWEST) if is_null else (LOWEST, HIGHEST)
            lowers.append(sum(map(min, ends), self.offset) if len(ends) == len(terms) else low)
            uppers.append(sum(map(max, ends), self.offset) if len(ends) == len(terms) else high)
        total = Bounds(lowers, uppers, reduce(or_, (one.nulls for _, one in terms)))
        return self.part.may_be(truths, lambda _: total)


class IsTruth(Predicate, frozen=True):
    """The predicate `part IS TRUE` or `part IS FALSE`."""

    part: Predicate
    truth: int

    def may_be(self, truths: int, table: Table) -> int:
        return self.part.may_be(self.truth if truths & TRUE else ANY ^ self.truth, table)


class Not(Predicate, frozen=True):
    """The predicate `NOT part`."""

    part: Predicate

    def may_be(self, truths: int, table: Table) -> int:
        return self.part.may_be(truths ^ (TRUE | FALSE), table)


class And(Predicate, frozen=True):
    """The conjunction of `parts`."""

    parts: tuple[Predicate, ...]

    def may_be(self, truths: int, table: Table) -> int:
        shards = [part.may_be(truths, table) for part in self.parts]
        return reduce(and_ if truths & TRUE else or_, shards)


class Or(Predicate, frozen=True):
    """The disjunction of `parts`."""

    parts: tuple[Predicate, ...]

    def may_be(self, truths: int, table: Table) -> int:
        shards = [part.may_be(truths, table) for part in self.parts]
        return reduce(or_ if truths & TRUE else and_, shards)
