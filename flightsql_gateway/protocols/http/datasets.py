"""`/v1/me` and `/v1/datasets`: the caller's identity, and the tables that the caller can see."""

from __future__ import annotations

import datetime as dt
import time
from bisect import bisect_right
from collections.abc import Iterable
from typing import Annotated, Final, Literal

from msgspec import UNSET, Meta, Struct, UnsetType
from starlette.responses import Response

from accel_dask.errors import UnknownTable
from accel_dask.model.freshness import stale_seconds
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.principal import Principal
from accel_dask.model.routing import DatasetRoute
from flightsql_gateway.pipeline.catalog.tables import is_nullable
from flightsql_gateway.protocols.base import GatewayParts
from flightsql_gateway.protocols.http.calls import HttpCall, json_response, url_fields
from flightsql_gateway.protocols.http.provenance import data_as_of

DEFAULT_LIMIT: Final = 100
MAX_LIMIT: Final = 1000

State = Literal["ready", "loading", "failed", "unpublished"]


class Identity(Struct, frozen=True):
    """The user that a request runs as."""

    user: str
    tenant: str
    roles: tuple[str, ...]
    is_admin: bool
    """Whether the user can publish datasets and see other users' queries."""


class DatasetColumn(Struct, frozen=True):
    """A column of a dataset or view."""

    name: str
    type: str
    """The name of the type in DuckDB's SQL, such as `BIGINT` or `DECIMAL(12,2)`."""
    nullable: bool
    description: str | UnsetType = UNSET
    """What the column contains. The field is absent if the column has no description."""


class DatasetInfo(Struct, frozen=True):
    """A dataset or view. A value is null if it is unknown or hidden from the user."""

    name: str
    kind: Literal["dataset", "view"]
    columns: tuple[DatasetColumn, ...]
    state: State
    """A dataset stays `ready` while a newer epoch loads, and also if that load fails."""
    epoch: int | None = None
    """The epoch that queries read. A view has no epoch."""
    data_as_of: dt.datetime | None = None
    """The time at which the source committed the data, or the publish time if that is unknown."""
    stale_seconds: float | None = None
    """How long newer data has been waiting in the source. It is 0 if no newer data is known."""
    rows: int | None = None
    description: str | UnsetType = UNSET
    """What the dataset contains. The field is absent if the dataset has no description."""


class DatasetPage(Struct, frozen=True):
    """A page of the user's datasets and views, sorted by name."""

    datasets: tuple[DatasetInfo, ...]
    next: str | None
    """The value of `after` for the next page, or null if this is the last page."""


class PageFields(Struct, frozen=True, forbid_unknown_fields=True):
    """The fields in the URL that select a page of datasets."""

    limit: Annotated[int, Meta(ge=1, le=MAX_LIMIT)] = DEFAULT_LIMIT
    """The maximum number of datasets and views in the page."""
    after: str = ""
    """The page starts after this name. Use the value of `next` from the previous page."""


async def me(call: HttpCall) -> Response:
    """Return the caller's user, tenant and roles."""
    user = call.principal
    return json_response(Identity(user.user, user.tenant, user.roles, user.is_admin))


async def datasets(call: HttpCall) -> Response:
    """List the datasets and views, with their columns and freshness.

    A user with restricted access gets only the granted tables and columns.
    """
    page = url_fields(call, PageFields)
    return await call.in_thread(
        lambda: json_response(list_datasets(call.parts, call.principal, page.limit, page.after))
    )


async def dataset(call: HttpCall) -> Response:
    """Describe one dataset or view."""
    name = call.request.path_params["name"]
    return json_response(await call.in_thread(describe_dataset, call.parts, call.principal, name))


def list_datasets(
    parts: GatewayParts,
    principal: Principal,
    limit: int = DEFAULT_LIMIT,
    after: str = "",
    containing: str = "",
) -> DatasetPage:
    """Return the first `limit` of the user's tables whose names sort after `after`.

    The argument `containing` limits the list to names that include this text, ignoring case. This
    function blocks. `limit` must be positive.

    Raises:
        ResourceExhausted: If the user exceeds the rate limit.
        StoreUnavailable: If the routing table may be out of date.
    """
    tables = _Tables(parts, principal)
    part = folded(containing)
    matches = [name for name in tables.names if part in folded(name)]
    start = bisect_right(matches, after)
    names = matches[start : start + limit]
    has_more = start + limit < len(matches)
    return DatasetPage(tuple(map(tables.describe, names)), names[-1] if has_more else None)


def describe_dataset(parts: GatewayParts, principal: Principal, name: str) -> DatasetInfo:
    """Describe one of the user's tables. This function blocks.

    Raises:
        UnknownTable: If the table does not exist or is hidden from the user.
        ResourceExhausted, StoreUnavailable: See `list_datasets`.
    """
    tables = _Tables(parts, principal)
    if (exact := exact_name(name, tables.names)) is None:
        raise UnknownTable(
            f"Tenant {principal.tenant} has no dataset or view {name[:200]!r}. The available "
            "names are listed at /v1/datasets."
        )
    return tables.describe(exact)


def exact_name(name: str, names: Iterable[str]) -> str | None:
    """Find `name` in `names`, ignoring case as SQL does. Return None if absent or ambiguous."""
    alike = [one for one in names if folded(one) == folded(name)]
    return name if name in alike else alike[0] if len(alike) == 1 else None


class _Tables:
    """The datasets and views that one user can see at one moment."""

    def __init__(self, parts: GatewayParts, principal: Principal) -> None:
        parts.pipeline.count_step(principal)
        self._principal = principal
        self._table = parts.routing.current()
        self._view = parts.routing.view
        visible = parts.pipeline.access.visible(principal, self._table)
        self._visible = visible.datasets.of(principal.tenant)
        # A restricted user must not learn why a table is unreadable, so it is omitted.
        unreadable = () if principal.is_restricted else visible.declared.of(principal.tenant)
        self.names: Final = sorted({key.name for key in (*self._visible, *unreadable)})

    def describe(self, name: str) -> DatasetInfo:
        key = DatasetId(self._principal.tenant, name)
        seen, served = self._visible.get(key), self._table.datasets.get(key)
        columns = _columns(seen) if seen else ()
        description = (seen and seen.descriptions.table) or UNSET
        if name in self._table.access_of(key.tenant).views:
            return DatasetInfo(name, "view", columns, "ready" if seen else "failed")
        if served is None:
            return DatasetInfo(
                name, "dataset", columns, self._unserved_state(key), description=description
            )
        is_restricted = self._principal.is_restricted
        return DatasetInfo(
            name,
            "dataset",
            columns,
            "ready",
            epoch=served.epoch,
            data_as_of=data_as_of(self._view, key, served.epoch),
            stale_seconds=None  # It would reveal failed publishes.
            if is_restricted
            else round(stale_seconds(self._view, key, time.time_ns()), 1),
            rows=None if is_restricted and not (seen and seen.shards) else self._rows(served),
            description=description,
        )

    def _unserved_state(self, key: DatasetId) -> State:
        if self._principal.is_restricted:
            return "unpublished"
        if self._view.open_epoch(key) or self._view.publish_request(key):
            return "loading"
        return "failed" if self._view.last_failure(key) else "unpublished"

    def _rows(self, route: DatasetRoute) -> int | None:
        counts = [self._view.rows_of(shard) for shard in route.shards]
        return None if None in counts else sum(filter(None, counts))


def _columns(route: DatasetRoute) -> tuple[DatasetColumn, ...]:
    by_column = dict(route.descriptions.columns)
    return tuple(
        DatasetColumn(one.name, one.type, is_nullable(one), by_column.get(one.name, UNSET))
        for one in route.columns
    )
