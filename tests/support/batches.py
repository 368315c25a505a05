"""Divides the cases of a long test among `make test`, `make test-slow` and `make soak`."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any

import pytest


def sample_size(full: int) -> int:
    """Return how many random cases a test runs: a third of `full`, or all with `ACCEL_FULL=1`."""
    return full if os.environ.get("ACCEL_FULL") == "1" else full // 3


def divided(cases: Iterable[object], *, quick: int, slow: int | None = None) -> list[Any]:
    """Return test parameters of which `make test` runs the first `quick`.

    `make test-slow` runs the next `slow`, or all others by default. `make soak` runs the rest.
    """

    def marks(number: int) -> list[pytest.MarkDecorator]:
        if number < quick:
            return []
        return [pytest.mark.slow if slow is None or number < quick + slow else pytest.mark.soak]

    return [pytest.param(case, marks=marks(number)) for number, case in enumerate(cases)]
