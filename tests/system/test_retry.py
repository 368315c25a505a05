"""Backoff delays and retries."""

from __future__ import annotations

import time
from unittest.mock import Mock

import pytest

from accel_dask.system.retry import Backoff, retry


def test_delay_doubles_up_to_the_limit() -> None:
    delays = [Backoff(0.5, 3).delay(failures) for failures in (0, 1, 2, 3, 4, 10**6)]
    assert delays == [0, 0.5, 1, 2, 3, 3]


def test_retry_sleeps_between_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    slept: list[float] = []
    monkeypatch.setattr("accel_dask.system.retry.time", Mock(time, sleep=slept.append))
    operation = Mock(side_effect=[OSError(), OSError(), "result"])
    result = retry(operation, on=OSError, should_retry=lambda _: True, backoff=Backoff(1, 9))
    assert (result, slept) == ("result", [1, 2])


@pytest.mark.parametrize("error", [PermissionError(), ValueError("transient")])
def test_retry_raises_errors_that_are_not_retryable(error: Exception) -> None:
    operation = Mock(side_effect=[OSError("transient"), error, "result"])
    with pytest.raises(type(error)):
        retry(operation, on=OSError, should_retry=lambda e: bool(e.args), backoff=Backoff(0, 0))
