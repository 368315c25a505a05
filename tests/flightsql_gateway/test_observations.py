"""Receipts reach all observers asynchronously and in order."""

from __future__ import annotations

import threading
from functools import partial

import pytest

from accel_dask.model.ids import TenantId
from accel_dask.model.principal import Principal
from flightsql_gateway.observability.observations import Observations
from flightsql_gateway.observability.receipts import Receipt, Receipts
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor

ANN = Principal(user="ann", tenant=TenantId("acme"))


def receipt(number: int) -> Receipt:
    return Receipt(query_id=str(number), tenant="acme", user="ann", sql="", outcome="OK", reason="")


def test_observers_get_receipts_in_completion_order() -> None:
    told: list[str] = []
    observations = Observations((lambda _, found: told.append(found.query_id),))
    for number in range(5):
        observations.add(ANN, partial(receipt, number))
    assert told == []
    observations.flush()
    assert told == ["0", "1", "2", "3", "4"]


def test_failing_observer_does_not_affect_others(
    caplog: pytest.LogCaptureFixture,
) -> None:
    told: list[str] = []

    def fail(principal: Principal, found: Receipt) -> None:
        raise ValueError(found.query_id)

    observations = Observations((fail, lambda _, found: told.append(found.query_id)))
    observations.add(ANN, partial(receipt, 1))
    observations.add(ANN, partial(receipt, 2))
    observations.flush()
    assert told == ["1", "2"]
    assert "query 1" in caplog.text


def test_lookup_waits_for_flush_in_progress() -> None:
    receipts = Receipts(lambda: observations.flush())  # noqa: PLW0108 - made below
    has_begun, may_continue = threading.Event(), threading.Event()

    def keep(principal: Principal, found: Receipt) -> None:
        has_begun.set()
        assert may_continue.wait(10)
        receipts.add(principal.tenant, found)

    observations = Observations((keep,))
    observations.add(ANN, partial(receipt, 1))
    flushing = threading.Thread(target=observations.flush)
    flushing.start()
    assert has_begun.wait(10)
    found: list[tuple[Receipt, ...]] = []
    looking = threading.Thread(target=lambda: found.append(receipts.last(ANN.tenant, 10)))
    looking.start()
    may_continue.set()
    looking.join(10)
    flushing.join(10)
    assert [one.query_id for one in found[0]] == ["1"]


def test_receipts_are_flushed_in_background() -> None:
    told = threading.Event()
    observations = Observations((lambda *_: told.set(),))
    observations.add(ANN, partial(receipt, 1))
    watch = CancelMonitor(observations.flush)
    try:
        assert told.wait(10)
    finally:
        watch.close()


def test_large_backlog_is_flushed_immediately() -> None:
    told: list[str] = []
    observations = Observations((lambda _, found: told.append(found.query_id),))
    for number in range(1001):
        observations.add(ANN, partial(receipt, number))
    assert len(told) == 1001
