"""Lets consecutive queries of one user share one admission."""

from __future__ import annotations

from collections.abc import Callable

from accel_dask.errors import ResourceExhausted
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from flightsql_gateway.pipeline.admission.slots import AdmissionController, Slot
from flightsql_gateway.pipeline.requests.cancellation import CancelScope


class KeptSlot:
    """Keeps a query's slot for the next query. The caller must release it. Not thread-safe."""

    rejection: ResourceExhausted | None = None
    """The error with which admission control rejected a query, if it has."""

    def __init__(self, admission: AdmissionController, slot: Slot | None = None) -> None:
        self._admission = admission
        self._slot = slot
        self._is_suspended = False

    def awaits_admission(self) -> bool:
        """Return whether the current query might still queue for a slot. Thread-safe."""
        return self._slot is None and not self._is_suspended

    def is_usable(self) -> bool:
        """Return whether the next query can run without another admission."""
        return self._slot is not None and self._admission.may_keep(self._slot)

    def admit(
        self,
        tenant: TenantId,
        quota: Quota,
        scope: CancelScope,
        user: str,
        on_backlog: Callable[[], None],
    ) -> Slot:
        """Return the kept slot, or wait for a new one as `AdmissionController.admit` does."""
        if self._slot is not None and self.is_usable():
            self._slot.scope, self._slot.queue_ms = scope, 0.0
        else:
            self._is_suspended = False
            self.release()
            try:
                self._slot = self._admission.admit(tenant, quota, scope, user, on_backlog)
            except ResourceExhausted as error:
                self.rejection = error
                raise
        self._slot.is_kept = True
        return self._slot

    def suspend(self) -> None:
        """Release the slot, because the query must wait for another query's result.

        The other query might be waiting for this very slot.
        """
        self._is_suspended = True
        self.release()

    def release(self) -> None:
        """Release the slot, if there is one."""
        slot, self._slot = self._slot, None
        if slot is not None:
            self._admission.end(slot)
