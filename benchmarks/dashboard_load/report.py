"""Print measurements and their targets, and check results against DuckDB's."""

from __future__ import annotations

import math
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import duckdb

from dashboard_load.client import Request, error_of, is_equal

_MIN_CHECKED: Final = 13
_CHECK_SECONDS: Final = 4


@dataclass(frozen=True)
class Measurement:
    label: str
    value: float
    at_least: float | None = None
    at_most: float | None = None

    @property
    def is_missed(self) -> bool:
        is_too_low = self.at_least is not None and not self.value >= self.at_least
        return is_too_low or (self.at_most is not None and not self.value <= self.at_most)

    def __str__(self) -> str:
        line = f"{self.label:72}{self.value:9.4g}"
        if self.at_least is None and self.at_most is None:
            return line
        target = f">= {self.at_least}" if self.at_most is None else f"<= {self.at_most}"
        return f"{line}  target {target}: {'MISSED' if self.is_missed else 'ok'}"


def note(text: str) -> None:
    print(f"{'':10}{text}", flush=True)


def report(part: str, measurements: Iterator[Measurement]) -> int:
    """Print the measurements of a part, and return the number of missed targets."""
    started, missed = time.monotonic(), 0
    for measurement in measurements:
        missed += measurement.is_missed
        print(f"{part:10}{measurement}", flush=True)
    note(f"({part} took {time.monotonic() - started:.0f} s)")
    return missed


def p99(values: Sequence[float]) -> float:
    return sorted(values)[math.ceil(0.99 * len(values)) - 1] if values else math.nan


def is_right(sql: str, response: bytes, expected: list[Any]) -> bool:
    """Return whether the response has the expected rows, and print the statement if it has not."""
    if (error := error_of(response)) or not is_equal(response, expected):
        note(f"{error or 'WRONG RESULT'}: {sql}")
        return False
    return True


def check_sample(requests: Sequence[Request], plain: duckdb.DuckDBPyConnection) -> int:
    """Return the number of failed requests, plus the number of wrong results in a random sample.

    The sample is as large as DuckDB can check in a few seconds. It omits statements with `now()`.
    """
    errors, responses = Counter[str](), {}
    for request in requests:
        if error := error_of(request.response):
            errors[error] += 1
        elif request.response and "now()" not in (sql := request.query.sql()):
            responses[sql] = request.response
    for error, count in errors.most_common(2):
        note(f"{count} queries failed: {error[:300]}")
    checked, wrong, deadline = 0, 0, time.monotonic() + _CHECK_SECONDS
    for sql in random.sample(list(responses), len(responses)):
        if checked >= _MIN_CHECKED and time.monotonic() > deadline:
            break
        checked += 1
        wrong += not is_right(sql, responses[sql], plain.execute(sql).fetchall())
    note(f"Compared {checked} of {len(requests)} results with DuckDB's.")
    return wrong + errors.total()
