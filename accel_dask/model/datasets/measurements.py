"""Measures statistics from actual rows, and compares them with the source's statistics."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from accel_dask.model.datasets.bounds import MEASURED_CHARACTERS, bound_key
from accel_dask.model.datasets.snapshot import Column, ColumnStats
from accel_dask.model.ids import EpochNumber

ALL_COLUMNS: Final = ""
"""A placeholder for the column name in a `Contradiction`.

It is used when the error concerns a whole file, for example a wrong row count.
"""
_DETAIL_CHARACTERS: Final = 160
_MAX_COLUMNS: Final = 64
"""The maximum number of `Contradiction` entries in one record."""
LONG_STRINGS: Final = (
    f"it contains strings longer than {MEASURED_CHARACTERS} characters; use another column"
)
"""The message in `Watermark.problem` when the column's maximum value is too long to record."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Contradiction:
    """Evidence that the source's statistics of a column are wrong."""

    column: str
    detail: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Watermark:
    """The maximum value of a column, as measured in the rows."""

    column: str
    value: str | None = None
    """The measured value. None if the column has no values, or if `problem` is set."""
    problem: str = ""
    """A message that explains why the maximum cannot be determined, and how to fix that."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InspectionResult:
    """The result of checking a new epoch's cold shards, which are not loaded into memory.

    A cold executor performs the check while the epoch is being validated.
    """

    dataset: str
    epoch: EpochNumber
    shard_count: int
    """The number of cold shards that the epoch had at the time of the check.

    Before the epoch is served, more of its shards can become cold, but a cold shard stays cold. If
    the count is unchanged, the check therefore still covers all cold shards.
    """
    contradictions: tuple[Contradiction, ...] = ()
    watermark: Watermark | None = None


def find_contradictions(
    columns: Iterable[Column],
    claimed: Iterable[ColumnStats],
    claimed_rows: int,
    measured: Iterable[ColumnStats],
    measured_rows: int,
) -> Iterator[Contradiction]:
    """Compare the source's statistics with the measured statistics, and yield each mismatch.

    `claimed` contains the source's statistics. A mismatch means that `claimed` rules out a value
    that actually occurs, so a query could skip matching rows. Bounds that are too wide are not a
    mismatch, because `claimed` may also cover rows that have been deleted.
    """
    claims: Mapping[str, ColumnStats] = {stats.name: stats for stats in claimed}
    facts = {stats.name: stats for stats in measured}
    for column in columns:
        claim, fact = claims.get(column.name), facts.get(column.name)
        if claim is None or fact is None:
            continue
        if claim.null_count == 0 and fact.null_count:
            detail = f"expected no NULLs, found {fact.null_count:,}"
        elif claim.null_count == claimed_rows and fact.null_count != measured_rows:
            detail = "expected only NULLs, found values"
        elif _is_outside(column.type, fact.lower, claim.lower, is_upper=False):
            detail = f"expected nothing below {claim.lower!r}, found {fact.lower!r}"
        elif _is_outside(column.type, fact.upper, claim.upper, is_upper=True):
            detail = f"expected nothing above {claim.upper!r}, found {fact.upper!r}"
        else:
            continue
        yield Contradiction(column=column.name, detail=detail[:_DETAIL_CHARACTERS])


def _is_outside(column_type: str, value: str | None, bound: str | None, *, is_upper: bool) -> bool:
    limit = None if bound is None else _key(column_type, bound)
    if value is None or limit is None:
        return False
    key = _key(column_type, value)  # None for infinite dates and years outside 1 to 9999
    return key is None or bool(key > limit if is_upper else key < limit)


def _key(column_type: str, text: str) -> Any:
    key = bound_key(column_type, text)
    if column_type == "FLOAT" and key is not None:  # 1.1 and 1.100000023841858 are one value
        with suppress(OverflowError):
            return struct.unpack("<f", struct.pack("<f", key))[0]
    return key


def one_per_column(contradictions: Iterable[Contradiction]) -> tuple[Contradiction, ...]:
    """Return the first contradiction of each column.

    If too many columns are affected, return a single contradiction for `ALL_COLUMNS` instead.
    """
    first: dict[str, Contradiction] = {}
    for contradiction in contradictions:
        first.setdefault(contradiction.column, contradiction)
    if len(first) > _MAX_COLUMNS:
        detail = f"the rows contradict the statistics of more than {_MAX_COLUMNS} columns"
        return (Contradiction(column=ALL_COLUMNS, detail=detail),)
    return tuple(first.values())


def distrusted_columns(
    columns: Iterable[Column], contradictions: Iterable[Contradiction]
) -> frozenset[str]:
    """Return the names of the columns whose source statistics must not be used."""
    named = {contradiction.column for contradiction in contradictions}
    return frozenset(c.name for c in columns if c.name in named or ALL_COLUMNS in named)


def contradiction_notices(contradictions: Sequence[Contradiction]) -> tuple[str, ...]:
    """Return a notice about wrong source statistics. The tuple is empty if none are wrong."""
    if not contradictions:
        return ()
    first, others = contradictions[0], len(contradictions) - 1
    subject = "" if first.column == ALL_COLUMNS else f" of column {first.column!r}"
    more = f", as are those of {others} more" if others else ""
    return (
        (
            f"The source's statistics{subject} are wrong ({first.detail}){more}. They are "
            "ignored, so queries might read more cold shards. Rewrite the files or recompute "
            "their statistics."
        ),
    )


def greatest(column: Column, values: Iterable[str | None]) -> Watermark:
    """Combine several partial maximums of `column` into one `Watermark`.

    An item of `values` is None if its part of the data has no values.
    """
    keys: dict[str, Any] = {v: bound_key(column.type, v) for v in values if v is not None}
    for value, key in keys.items():
        if key is None:
            problem = (
                f"the {column.type} value {value!r} cannot be compared; use a column of numbers, "
                "strings, or dates or timestamps in the years 1 to 9999"
            )
            return Watermark(column=column.name, problem=problem)
    return Watermark(column=column.name, value=max(keys, key=keys.__getitem__, default=None))
