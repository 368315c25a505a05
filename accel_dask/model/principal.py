"""The authenticated user on whose behalf a statement runs."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.model.access.roles import ADMIN, READER
from accel_dask.model.ids import TenantId

Claims = tuple[tuple[str, tuple[str, ...]], ...]
"""The attributes of a user that row policies can refer to, as (name, values), sorted by name.

All values are strings. A claim that is not a list has one value.
"""


@dataclass(frozen=True, slots=True)
class Principal:
    """An authenticated user, with the tenant and the roles that the user had at that moment."""

    user: str
    tenant: TenantId
    roles: tuple[str, ...] = ()
    """The names of the user's roles, sorted. A user without roles can read no table."""
    claims: Claims = ()
    impersonator: str = ""
    """The administrator who runs the statement as `user`, or empty."""

    @property
    def owner(self) -> tuple[TenantId, str]:
        """The key of the user's sessions and queries, which a change of roles does not affect."""
        return self.tenant, self.user

    @property
    def is_admin(self) -> bool:
        """Whether the user may see the queries of the tenant's other users."""
        return ADMIN in self.roles

    @property
    def is_restricted(self) -> bool:
        """Whether the user can read only what the grants of the user's roles include."""
        return ADMIN not in self.roles and READER not in self.roles
