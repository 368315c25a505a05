"""`/v1/datasets/{name}/publish`: lets a tenant's administrators refresh a dataset."""

from __future__ import annotations

import asyncio
import datetime as dt
import time
from collections.abc import Callable
from functools import partial
from typing import Annotated, Final

from msgspec import Meta, Struct
from starlette.responses import Response

from accel_dask.errors import (
    GatewayShuttingDown,
    LoadError,
    PermissionDenied,
    QueryCancelled,
    StoreUnavailable,
    UnknownTable,
    WaitTimedOut,
)
from accel_dask.metastore.changes import COMMIT_SECONDS
from accel_dask.metastore.notices import Requested
from accel_dask.metastore.publishing import (
    SWITCH_SECONDS,
    Published,
    check_holdable,
    hold_dataset,
    publish,
    publish_result,
    switch_check,
)
from accel_dask.model.audit import Actor
from accel_dask.model.cluster import ClusterView
from accel_dask.model.ids import DatasetId, TenantId
from flightsql_gateway.observability.query_log.log import user_id_of
from flightsql_gateway.protocols.http.calls import PROTOCOL, HttpCall, decoded, json_response
from flightsql_gateway.protocols.http.datasets import exact_name
from flightsql_gateway.protocols.http.provenance import data_as_of

MAX_WAIT_SECONDS: Final = 3600
_POLL_SECONDS: Final = 0.05


class PublishOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The snapshot to publish, and how long to wait for it. The body can also be empty."""

    snapshot: Annotated[str, Meta(pattern="^[0-9A-Za-z_.:-]+$", max_length=200)] | None = None
    """The ID of the snapshot to publish.

    The dataset then stays at this snapshot (it is held) until an operator releases it.

    By default, the newest snapshot is published, unless the dataset is held.
    """
    force: bool = False
    """Whether to serve the snapshot even if it fails the dataset's checks.

    This applies only to the snapshot that this request reads.
    """
    wait_seconds: Annotated[float, Meta(ge=0, le=MAX_WAIT_SECONDS)] = 0
    """How long to wait for the outcome. With 0, the response only confirms the request."""


class PublishAccepted(Struct, frozen=True):
    """A publish that has been requested, and that continues in the background."""

    dataset: str
    held_at: str | None
    """The snapshot at which the dataset is held, or null. A held dataset ignores newer data."""


class PublishOutcome(Struct, frozen=True):
    """A publish that has succeeded."""

    dataset: str
    held_at: str | None
    """The snapshot at which the dataset is held, or null. A held dataset ignores newer data."""
    epoch: int
    snapshot: str | None
    is_new: bool
    """Whether the snapshot is new. It is false if the snapshot was already being served."""
    data_as_of: dt.datetime | None
    notices: tuple[str, ...]
    """Warnings about the source."""


class Publisher:
    """Handles publish requests. Use this class only on the event loop."""

    def __init__(self) -> None:
        self._writing: set[TenantId] = set()
        """The tenants with a request that is using the metastore. Others of that tenant wait."""
        self._is_stopping = False

    def stop(self) -> None:
        """End all waits, because the gateway is shutting down."""
        self._is_stopping = True

    async def publish(self, call: HttpCall) -> Response:
        """Load a dataset's newest snapshot, or a given snapshot, and serve it.

        This requires the role `admin`. With `wait_seconds`, a successful response means that the
        next query on this gateway reads the published epoch or a later one.
        """
        if not call.principal.is_admin:
            raise PermissionDenied("Publishing a dataset requires the role admin.")
        options = decoded(call.body or b"{}", PublishOptions)
        dataset = await call.in_thread(_named_dataset, call)
        requested = await self.write(call, partial(self._request, call, dataset, options))
        if not options.wait_seconds:
            held_at = options.snapshot or _held_at(call.parts.routing.view, dataset)
            return json_response(PublishAccepted(dataset.name, held_at), 202)
        view, published = await self._outcome(call, requested, options.wait_seconds)
        epoch, held_at = published.checked().epoch, _held_at(view, dataset)
        if options.snapshot not in {None, held_at}:
            raise LoadError(
                f"This request asked to keep {dataset} at snapshot {options.snapshot}, but the "
                "dataset is not held at that snapshot. Either the snapshot failed to load, or "
                "another request changed or released the hold in the meantime."
            )
        await self._switched(call, view, dataset, epoch.number)
        outcome = PublishOutcome(
            dataset=dataset.name,
            held_at=held_at,
            epoch=epoch.number,
            snapshot=epoch.snapshot_id.snapshot if epoch.snapshot_id else None,
            is_new=published.is_new,
            data_as_of=data_as_of(view, dataset, epoch.number),
            notices=epoch.notices,
        )
        return json_response(outcome)

    async def write[T](self, call: HttpCall, change: Callable[[Actor], T]) -> T:
        """Call `change`, which writes to the metastore on behalf of the caller, on a thread.

        The writes of a tenant are serialized, so that the tenant cannot flood etcd.
        """
        tenant, client = call.principal.tenant, call.request.client
        user = call.principal.impersonator or call.principal.user
        actor = Actor(
            user=user,
            user_id=user_id_of(call.parts.routing.view, tenant, user),
            protocol=PROTOCOL,
            peer=client.host if client else "",
        )
        if not await self._until(call, lambda: tenant not in self._writing, COMMIT_SECONDS):
            raise StoreUnavailable(
                f"The metastore has been busy with other requests of tenant {tenant} for "
                f"{COMMIT_SECONDS:.0f} s. Retry later."
            )
        self._writing.add(tenant)
        try:
            return await call.in_thread(change, actor)
        finally:
            self._writing.remove(tenant)

    def _request(
        self, call: HttpCall, dataset: DatasetId, options: PublishOptions, actor: Actor
    ) -> Requested:
        store, view, user = call.parts.store, call.parts.routing.view, actor.user
        if options.snapshot is not None:
            check_holdable(view, dataset)
            hold_dataset(store, dataset, options.snapshot, f"published by user {user}", actor)
        return publish(
            store,
            dataset,
            by=f"user {user}",
            force=options.force,
            actor=actor,
            may_retry=lambda: not (self._is_stopping or call.connection.is_closed()),
        )

    async def _outcome(
        self, call: HttpCall, requested: Requested, seconds: float
    ) -> tuple[ClusterView, Published]:
        """Wait for the outcome, and return it with the cluster view that shows it."""
        view = call.parts.routing.view
        published = publish_result(view, requested)

        def has_outcome() -> bool:
            nonlocal view, published
            if published is None and (latest := call.parts.routing.view) is not view:
                view, published = latest, publish_result(latest, requested)
            return published is not None

        await self._until(call, has_outcome, seconds)
        if published is None:
            raise WaitTimedOut(
                f"The publish of {requested.dataset} has not finished after {seconds:g} s. It "
                "continues in the background. Raise wait_seconds, or check the dataset at "
                f"/v1/datasets/{requested.dataset.name}."
            )
        return view, published

    async def _switched(
        self, call: HttpCall, view: ClusterView, dataset: DatasetId, epoch: int
    ) -> None:
        """Wait for the gateways to warm their caches, then switch this gateway to `epoch`."""
        routing, have_switched = call.parts.routing, switch_check(view, dataset.tenant)
        await self._until(call, lambda: have_switched(routing.view), SWITCH_SECONDS)
        await call.in_thread(routing.catch_up, dataset.tenant, [(dataset.name, epoch)])

    async def _until(self, call: HttpCall, is_done: Callable[[], bool], seconds: float) -> bool:
        """Wait up to `seconds` until `is_done` returns True, and return whether it did.

        Raises:
            QueryCancelled, GatewayShuttingDown, Unauthenticated: If the request must end.
        """
        deadline = time.monotonic() + seconds
        while not is_done():
            if call.connection.is_closed():
                raise QueryCancelled("The client disconnected while waiting for a publish.")
            if self._is_stopping:
                raise GatewayShuttingDown(
                    "The gateway is shutting down, and cannot wait for the publish. Send the "
                    "request again."
                )
            call.caller.session.refresh()
            if time.monotonic() >= deadline:
                return False
            await asyncio.sleep(_POLL_SECONDS)
        return True


def _named_dataset(call: HttpCall) -> DatasetId:
    call.parts.pipeline.count_step(call.principal)
    tenant, name = call.principal.tenant, call.request.path_params["name"]
    declared = call.parts.routing.current().declared.of(tenant)
    if (exact := exact_name(name, (key.name for key in declared))) is None:
        raise UnknownTable(
            f"Tenant {tenant} has no dataset {name[:200]!r}. The datasets are listed at "
            "/v1/datasets. A view cannot be published."
        )
    return DatasetId(tenant, exact)


def _held_at(view: ClusterView, dataset: DatasetId) -> str | None:
    declared = view.dataset(dataset)
    return declared.hold.snapshot if declared and declared.hold else None
