"""Roles with their grants, and views."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import ClassVar, Final

from accel_dask.model.access.endpoints import Endpoint
from accel_dask.model.ids import Path, TenantId
from accel_dask.model.names import folded

ADMIN: Final = "admin"
"""The built-in role that can read all of a tenant's tables and see every user's queries."""
READER: Final = "reader"
"""The built-in role that can read all of a tenant's tables. Users see only their own queries."""
BUILT_IN_ROLES: Final = (ADMIN, READER)


@dataclass(frozen=True, slots=True, kw_only=True)
class Mask:
    """A column mask. Users with the role see an expression's result instead of the real value."""

    column: str
    expression: str
    """An SQL expression on the table's unmasked columns, such as `null` or `left(email, 1)`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """The permission to read a dataset or view, or some of its rows and columns."""

    table: str
    """The name of a dataset or view. It belongs to the same tenant as the role."""
    columns: tuple[str, ...] | None = None
    """The columns that the role can read. None means all columns, including any added later.

    A grant with masks must list its columns.
    """
    where: str | None = None
    """The row policy, which is an SQL condition on the table's unmasked columns.

    The condition can call `claim('name')`, and can read any of the tenant's datasets in a subquery.
    None means that all rows are visible.
    """
    masks: tuple[Mask, ...] = ()

    @property
    def is_complete(self) -> bool:
        """Whether the grant includes every row and every value."""
        return self.columns is None and self.where is None and not self.masks

    def lifted_by(self, new: Grant) -> list[str]:
        """Return the restrictions of this grant that `new` omits, such as `the row policy`."""
        masked = {folded(mask.column) for mask in new.masks}
        shown = {folded(name) for name in new.columns or (mask.column for mask in self.masks)}
        return [
            *(["the row policy"] if self.where is not None and new.where is None else []),
            *(["the column list"] if self.columns is not None and new.columns is None else []),
            *(f"the mask of {m.column}" for m in self.masks if folded(m.column) in shown - masked),
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class Role:
    """A named set of grants within one tenant. It has at most one grant for each table."""

    KIND: ClassVar[str] = "role"

    tenant: TenantId
    name: str
    grants: tuple[Grant, ...] = ()
    endpoints: tuple[str, ...] = ()
    """The names of the endpoints that the role can call, sorted."""
    endpoints_only: bool = False
    """Whether `grants` apply only to the statements of `endpoints`, and not to a user's own SQL."""

    @property
    def path(self) -> Path:
        return role_path(self.tenant, self.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class SqlView:
    """A named SELECT statement. It can read the tenant's datasets and other views.

    A user needs a grant on the view, but not on the tables that the view reads.
    """

    KIND: ClassVar[str] = "view"

    tenant: TenantId
    name: str
    sql: str

    @property
    def path(self) -> Path:
        return view_path(self.tenant, self.name)


@dataclass(frozen=True, slots=True)
class TenantAccess:
    """The roles, views and endpoints of one tenant, by name."""

    roles: Mapping[str, Role] = field(default_factory=dict)
    views: Mapping[str, SqlView] = field(default_factory=dict)
    endpoints: Mapping[str, Endpoint] = field(default_factory=dict)

    @classmethod
    def of(
        cls, roles: Iterable[Role], views: Iterable[SqlView], endpoints: Iterable[Endpoint] = ()
    ) -> TenantAccess:
        """Return the collection of these records, which must belong to one tenant."""
        return cls(
            {role.name: role for role in roles},
            {view.name: view for view in views},
            {endpoint.name: endpoint for endpoint in endpoints},
        )

    def in_effect(self, roles: Iterable[str], endpoint: str = "") -> tuple[str, ...]:
        """Return those of `roles` that apply to a call of `endpoint`, or else to a user's SQL."""
        return tuple(
            name
            for name in roles
            if name in BUILT_IN_ROLES
            or (
                (role := self.roles.get(name)) is not None
                and (not role.endpoints_only or endpoint in role.endpoints)
            )
        )

    def allows_only_endpoints(self, roles: Sequence[str]) -> bool:
        """Return whether a user with `roles` may call endpoints, and do nothing else."""
        return not self.in_effect(roles) and not self.roles.keys().isdisjoint(roles)

    def may_call(self, roles: Iterable[str], endpoint: str) -> bool:
        """Return whether `endpoint` exists, and a user with `roles` is allowed to call it."""
        return endpoint in self.endpoints and any(
            name in BUILT_IN_ROLES or endpoint in self.roles[name].endpoints
            for name in self.in_effect(roles, endpoint)
        )


NO_DEFINITIONS: Final = TenantAccess()


def role_path(tenant: TenantId, name: str) -> Path:
    return (Role.KIND, tenant, name)


def view_path(tenant: TenantId, name: str) -> Path:
    return (SqlView.KIND, tenant, name)
