"""Admission control: which queries are rejected, which wait, and in what order they run."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from accel_dask.errors import QueryCancelled, ResourceExhausted, Unauthenticated
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.wire.flight_errors import from_flight, to_flight
from flightsql_gateway.pipeline.admission.fair_queue import FairQueue, ShedReason
from flightsql_gateway.pipeline.admission.slots import AdmissionController, Slot
from flightsql_gateway.pipeline.requests.cancellation import CancelMonitor, CancelScope

ACME, RIVAL = TenantId("acme"), TenantId("rival")
PATIENT = Quota(concurrency=1, queue_length=1000, queue_wait_ms=10_000)


@pytest.fixture
def watch() -> Iterator[CancelMonitor]:
    watch = CancelMonitor()
    yield watch
    watch.close()


def open_call(
    watch: CancelMonitor, seconds: float = 10.0, is_cancelled: Callable[[], bool] = lambda: False
) -> CancelScope:
    return watch.open(is_cancelled, time.monotonic() + seconds, "too slow")


def until(condition: Callable[[], bool], seconds: float = 5.0) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


class Waiting:
    """A query that waits for admission on a separate thread."""

    def __init__(
        self,
        admission: AdmissionController,
        tenant: TenantId,
        quota: Quota,
        call: CancelScope,
        user: str = "",
    ) -> None:
        self._user = user
        self.slot: Slot | None = None
        self.error: Exception | None = None
        before = admission.load(tenant)
        self._thread = threading.Thread(
            target=self._run, args=(admission, tenant, quota, call), daemon=True
        )
        self._thread.start()
        until(lambda: admission.load(tenant) != before or not self._thread.is_alive())

    def _run(
        self, admission: AdmissionController, tenant: TenantId, quota: Quota, call: CancelScope
    ) -> None:
        try:
            self.slot = admission.admit(tenant, quota, call, self._user)
        except Exception as error:  # noqa: BLE001  the test looks at it
            self.error = error

    def end(self) -> Waiting:
        self._thread.join(5)
        assert not self._thread.is_alive()
        return self


def measured(queue: FairQueue[str], seconds: float, count: int = 10) -> None:
    """Record `count` queries of the given duration for tenant acme."""
    line = queue.line(ACME, PATIENT)
    for _ in range(count):
        predicted = queue.enter(line, "query")
        assert predicted is not None
        queue.end(line, "query", predicted, seconds)


def with_history(admission: AdmissionController, seconds: float) -> AdmissionController:
    measured(admission._queue, seconds)  # type: ignore[arg-type]
    return admission


def test_long_predicted_wait_is_rejected_immediately_with_retry_delay(
    watch: CancelMonitor,
) -> None:
    admission = with_history(AdmissionController(), 4.0)
    admission.admit(ACME, PATIENT, open_call(watch))
    Waiting(admission, ACME, PATIENT, open_call(watch))
    with pytest.raises(ResourceExhausted, match=r"\b8000 ms.*queue_wait_ms") as rejected:
        admission.admit(ACME, PATIENT, open_call(watch, 7))
    assert rejected.value.retry_after_ms == 8000
    assert admission.shed() == {(ACME, ShedReason.PREDICTED_WAIT): 1}
    assert Waiting(admission, ACME, PATIENT, open_call(watch, 9)).error is None


def test_slow_queries_of_one_user_do_not_predict_the_wait_of_another(watch: CancelMonitor) -> None:
    admission, quota = AdmissionController(), replace(PATIENT, reserve_concurrency=0)
    for user, seconds in [("flood", 60.0), ("ann", 0.01)] * 10:
        admission._queue.line(ACME, quota).measured(user, seconds)
    slot = admission.admit(ACME, quota, open_call(watch), "flood")
    with pytest.raises(ResourceExhausted):
        admission.admit(ACME, quota, open_call(watch), "flood")
    waiting = Waiting(admission, ACME, quota, open_call(watch), "ann")
    slot.release()
    assert waiting.end().slot is not None
    assert admission.shed() == {(ACME, ShedReason.PREDICTED_WAIT): 1}


def test_slow_tenant_is_admitted_when_idle(watch: CancelMonitor) -> None:
    admission = with_history(AdmissionController(), 1000.0)
    assert admission.admit(ACME, PATIENT, open_call(watch, 1)).queue_ms == 0


def test_deadline_in_queue_is_reported_as_overload(watch: CancelMonitor) -> None:
    admission = AdmissionController()
    admission.admit(ACME, PATIENT, open_call(watch))
    with pytest.raises(ResourceExhausted, match="before the query's deadline"):
        admission.admit(ACME, PATIENT, open_call(watch, 0.03))
    assert admission.load(ACME) == (1, 0)
    assert admission.shed() == {(ACME, ShedReason.WAITED_TOO_LONG): 1}


def test_cancelled_query_leaves_queue_immediately(watch: CancelMonitor) -> None:
    admission = AdmissionController()
    admission.admit(ACME, PATIENT, open_call(watch))
    gone = threading.Event()
    waiting = Waiting(admission, ACME, PATIENT, open_call(watch, is_cancelled=gone.is_set))
    gone.set()
    assert isinstance(waiting.end().error, QueryCancelled)
    assert admission.load(ACME) == (1, 0)
    assert not admission.shed()


def test_deleting_tenant_fails_only_its_waiting_queries(watch: CancelMonitor) -> None:
    admission = AdmissionController()
    slots = [admission.admit(tenant, PATIENT, open_call(watch)) for tenant in (ACME, RIVAL)]
    theirs = Waiting(admission, RIVAL, PATIENT, open_call(watch))
    ours = Waiting(admission, ACME, PATIENT, open_call(watch))
    admission.keep_only([ACME])
    error = theirs.end().error
    assert isinstance(error, Unauthenticated)
    assert "rival no longer exists" in str(error)
    for slot in slots:
        slot.release()
    assert ours.end().slot is not None
    assert admission.load(ACME) == (1, 0)
    assert admission.load(RIVAL) == (0, 0)


def test_larger_share_admits_waiting_queries(watch: CancelMonitor) -> None:
    share = 1
    admission = AdmissionController(limit=lambda _, __: share)
    admission.admit(ACME, PATIENT, open_call(watch))
    waiting = Waiting(admission, ACME, PATIENT, open_call(watch))
    share = 2
    admission.limits_changed()
    assert waiting.end().slot is not None


def test_unsignaled_share_increase_is_detected(watch: CancelMonitor) -> None:
    share = 0
    admission = AdmissionController(limit=lambda _, __: share)
    waiting = Waiting(admission, ACME, PATIENT, open_call(watch))
    share = 1
    assert waiting.end().slot is not None


def test_smaller_share_blocks_admission_until_queries_finish(watch: CancelMonitor) -> None:
    share = 3
    admission = AdmissionController(limit=lambda _, __: share)
    quota = Quota(queue_length=1000, queue_wait_ms=10_000)
    slots = [admission.admit(ACME, quota, open_call(watch)) for _ in range(3)]
    waiting = Waiting(admission, ACME, quota, open_call(watch))
    share = 1
    for slot in slots[:2]:
        slot.release()
        assert admission.load(ACME)[1] == 1
    slots[2].release()
    assert waiting.end().slot is not None


def test_gateway_limit_applies_across_tenants(watch: CancelMonitor) -> None:
    admission = AdmissionController(slots=1)
    slot = admission.admit(ACME, PATIENT, open_call(watch))
    waiting = Waiting(admission, RIVAL, PATIENT, open_call(watch))
    assert admission.load(RIVAL) == (0, 1)
    with pytest.raises(ResourceExhausted, match=r"gateway.*limit of 1\b"):
        admission.admit(RIVAL, Quota(queue_length=1), open_call(watch))
    slot.release()
    assert waiting.end().slot is not None
    (acme, rival) = admission.loads()
    assert (acme.share, acme.in_use, acme.queued, acme.shed) == (1, 0, 0, 0)
    assert (rival.share, rival.in_use, rival.queued, rival.shed) == (4, 1, 0, 1)


def test_retry_delay_survives_serialization() -> None:
    error = ResourceExhausted("full; retry after 1234 ms")
    assert error.code == "RESOURCE_EXHAUSTED"
    again = from_flight(to_flight(error))
    assert isinstance(again, ResourceExhausted)
    assert again.retry_after_ms == 1234
    assert ResourceExhausted("full").retry_after_ms == 0
