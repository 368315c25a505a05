"""What is noted of ended queries comes a moment later, in order, and to everybody."""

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


def test_observers_are_told_in_the_order_in_which_queries_ended() -> None:
    told: list[str] = []
    observations = Observations((lambda _, found: told.append(found.query_id),))
    for number in range(5):
        observations.add(ANN, partial(receipt, number))
    assert told == []
    observations.flush()
    assert told == ["0", "1", "2", "3", "4"]


def test_an_observer_that_fails_keeps_nothing_from_the_others(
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


def test_who_looks_waits_for_whoever_is_telling() -> None:
    receipts = Receipts(lambda: observations.flush())  # noqa: PLW0108 - made below
    has_begun, may_go_on = threading.Event(), threading.Event()

    def keep(principal: Principal, found: Receipt) -> None:
        has_begun.set()
        assert may_go_on.wait(10)
        receipts.add(principal.tenant, found)

    observations = Observations((keep,))
    observations.add(ANN, partial(receipt, 1))
    telling = threading.Thread(target=observations.flush)
    telling.start()
    assert has_begun.wait(10)
    found: list[tuple[Receipt, ...]] = []
    looking = threading.Thread(target=lambda: found.append(receipts.last(ANN.tenant, 10)))
    looking.start()
    may_go_on.set()
    looking.join(10)
    telling.join(10)
    assert [one.query_id for one in found[0]] == ["1"]


def test_what_nobody_asks_for_is_noted_all_the_same() -> None:
    told = threading.Event()
    observations = Observations((lambda *_: told.set(),))
    observations.add(ANN, partial(receipt, 1))
    watch = CancelMonitor(observations.flush)
    try:
        assert told.wait(10)
    finally:
        watch.close()


def test_a_great_many_are_noted_at_once() -> None:
    told: list[str] = []
    observations = Observations((lambda _, found: told.append(found.query_id),))
    for number in range(1001):
        observations.add(ANN, partial(receipt, number))
    assert len(told) == 1001
