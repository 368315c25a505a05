"""Builders for the executor entries of a routing table."""

from __future__ import annotations

from collections.abc import Iterable

from accel_dask.model.ids import TenantId, WorkerId
from accel_dask.model.routing import ExecutorRoute
from accel_dask.model.serving.executor import Attachment, ExecutorKind


def executor_route(
    attachments: Iterable[Attachment] = (),
    *,
    worker: str = "w",
    tenant: str = "acme",
    generation: int = 1,
    kind: ExecutorKind = ExecutorKind.HOT,
) -> ExecutorRoute:
    """Return the route to the executor of `tenant` on `worker` with `attachments`."""
    return ExecutorRoute(
        worker=WorkerId(worker),
        tenant=TenantId(tenant),
        generation=generation,
        incarnation=f"of-{worker}",
        address=f"grpc://{worker}",
        attachments=frozenset(attachments),
        kind=kind,
    )
