"""Endpoints: stored queries that applications call by name."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

from accel_dask.model.ids import Path, TenantId

DIALECT: Final = "endpoint"
"""The dialect of a call in receipts and logs. The text of such a call is the endpoint's name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Parameter:
    """A value that the caller of an endpoint supplies."""

    name: str
    type: str = ""
    """A type of DuckDB's SQL, such as `DATE`. A list has a type such as `DATE[]`."""
    default: tuple[str, ...] | None = None
    """The value if the caller omits the parameter, as it would be written in a URL.

    Only a list can have several values. An empty array means NULL, and null means that the
    parameter is required.
    """

    @property
    def is_list(self) -> bool:
        return self.type.endswith("[]")

    @property
    def item_type(self) -> str:
        """The type of the value, or of each value of a list."""
        return self.type.removesuffix("[]")


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """A named SELECT statement with `$name` placeholders.

    Unlike a view, the statement runs with the caller's grants, row policies and masks.
    """

    KIND: ClassVar[str] = "endpoint"

    tenant: TenantId
    name: str
    sql: str
    description: str = ""
    parameters: tuple[Parameter, ...] = ()
    """One parameter for each placeholder, sorted by name."""

    @property
    def path(self) -> Path:
        return endpoint_path(self.tenant, self.name)


def endpoint_path(tenant: TenantId, name: str) -> Path:
    return (Endpoint.KIND, tenant, name)
