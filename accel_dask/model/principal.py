"""The authenticated user on whose behalf a statement runs."""

from __future__ import annotations

from dataclasses import dataclass

from accel_dask.model.ids import TenantId


@dataclass(frozen=True, slots=True)
class Principal:
    """An authenticated user and the tenant whose datasets the user can query."""

    user: str
    tenant: TenantId
