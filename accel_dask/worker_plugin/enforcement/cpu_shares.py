"""Pure functions that divide a host's CPU time among tenants.

A tenant's *entitlement* is its guaranteed cores plus a weighted share of the remaining cores. Any
tenant can use idle cores. If a tenant exceeds its entitlement while other tenants need the CPU, the
excess counts as *debt*. A tenant with too much debt is *demoted* to a low weight. It repays the
debt by using less than its entitlement, and then regains its weight.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from accel_dask.model.ids import TenantId

ACTIVE_CORES: Final = 0.02
"""A tenant that uses fewer cores than this on average counts as idle."""
AVERAGE_SECONDS: Final = 2.0
"""The approximate window of the moving average."""
TOLERANCE: Final = 1.2
"""A tenant can use this multiple of its CPU share without penalty."""
BURST_SECONDS: Final = 0.1
"""The amount of excess CPU use at which a tenant's priority is lowered.

The threshold in CPU seconds is this value times the number of cores that the tenant is entitled to.
For example, with 0.1 and two cores, the threshold is 0.2 CPU seconds.
"""
MAX_DEBT_SECONDS: Final = 2.0
"""The maximum amount of excess CPU use that is recorded for a tenant.

The limit in CPU seconds is this value times the number of cores that the tenant is entitled to. A
tenant that is idle for this many seconds always regains its normal priority.
"""
FULL_WEIGHT: Final = 200
"""The CPU weight of the tenant with the largest share. Unrelated processes on the host have a
weight of 100.
"""
LOAD_CORES: Final = 0.5
"""The minimum CPU rate, in cores, of a load with an urgency of 0. The rate grows to one full core
at an urgency of 1.
"""
DEMOTION: Final = 16
"""The factor by which a tenant's weight is reduced after it exceeds its CPU share."""
STARVED: Final = 0.1
"""A demoted tenant counts as starved if it gets less than this fraction of its CPU share. A starved
tenant is taken out of the kernel's idle scheduling class, so that it still makes progress.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuShare:
    """The CPU weight and guaranteed cores that a tenant's quota gives it on one host."""

    weight: int
    guarantee_cores: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class CpuAccount:
    """One tenant's recent CPU usage on one host."""

    used_cores: float = 0.0
    """The number of cores that the tenant uses, averaged over the last few seconds."""
    debt: float = 0.0
    """The CPU seconds that the tenant used beyond its share while other tenants needed the CPU."""
    is_demoted: bool = False
    yields_cpu: bool = False
    """Whether the tenant is restricted to otherwise idle cores.

    This is True for a demoted tenant, unless the tenant is getting almost no CPU time.
    """


def entitlements(shares: Mapping[TenantId, CpuShare], cores: float) -> dict[TenantId, float]:
    """Return how many cores each tenant is entitled to if all tenants in `shares` are busy."""
    guaranteed = sum(share.guarantee_cores for share in shares.values())
    scale = min(1.0, cores / guaranteed) if guaranteed > 0 else 1.0
    rest = max(0.0, cores - guaranteed * scale)
    weights = sum(share.weight for share in shares.values())
    return {
        tenant: share.guarantee_cores * scale + rest * share.weight / weights
        for tenant, share in shares.items()
    }


def settle(
    accounts: Mapping[TenantId, CpuAccount],
    shares: Mapping[TenantId, CpuShare],
    used: Mapping[TenantId, float],
    loading: Mapping[TenantId, float] = MappingProxyType({}),
    *,
    seconds: float,
    cores: float,
    is_contended: bool,
) -> dict[TenantId, CpuAccount]:
    """Return each tenant's updated `CpuAccount` after an interval of `seconds`.

    Args:
        used: The CPU seconds that each tenant used during the interval.
        loading: The CPU seconds used by each tenant's low-priority loaders. These seconds mark the
            tenant as active, but are not charged to its share.
        cores: The cores that were available to tenants, whether used or idle. This excludes the
            cores used by other processes on the host.
        is_contended: Whether any task on the host had to wait for a core.
    """
    total = {tenant: used.get(tenant, 0.0) + loading.get(tenant, 0.0) for tenant in shares}
    averages = {
        tenant: _average(accounts.get(tenant), taken, seconds) for tenant, taken in total.items()
    }
    active = {tenant for tenant, cores_used in averages.items() if cores_used >= ACTIVE_CORES}
    settled = {}
    for tenant, share in shares.items():
        sharing = {other: shares[other] for other in active} | {tenant: share}
        # The minimum rate of a tenant's own loaders is not available to its queries.
        reserved = min(loading.get(tenant, 0.0) / seconds, LOAD_CORES)
        entitled = entitlements(sharing, max(cores - reserved, 0.0))[tenant]
        before = accounts.get(tenant, CpuAccount())
        taken = used.get(tenant, 0.0)
        debt = before.debt - max(0.0, entitled * seconds - taken)
        if is_contended and len(sharing) > 1:
            debt += max(0.0, taken - entitled * TOLERANCE * seconds)
        debt = min(max(debt, 0.0), entitled * MAX_DEBT_SECONDS)
        burst = 0.0 if before.is_demoted else entitled * BURST_SECONDS
        is_demoted = debt > burst
        settled[tenant] = CpuAccount(
            used_cores=averages[tenant],
            debt=debt,
            is_demoted=is_demoted,
            yields_cpu=is_demoted and taken >= STARVED * entitled * seconds,
        )
    return settled


def kernel_weights(
    shares: Mapping[TenantId, CpuShare], demoted: Iterable[TenantId], cores: float
) -> dict[TenantId, int]:
    """Return each tenant's scheduler weight, between 1 and `FULL_WEIGHT`."""
    entitled = entitlements(shares, cores)
    largest = max(entitled.values(), default=1.0) or 1.0
    low = frozenset(demoted)
    return {
        tenant: max(1, round(FULL_WEIGHT * share / largest / (DEMOTION if tenant in low else 1)))
        for tenant, share in entitled.items()
    }


def _average(before: CpuAccount | None, used: float, seconds: float) -> float:
    """Return a moving average of CPU use in cores. It rises immediately and falls slowly."""
    current = used / seconds
    if before is None or current > before.used_cores:
        return current
    decay = max(0.0, 1.0 - seconds / AVERAGE_SECONDS)
    return before.used_cores * decay + current * (1.0 - decay)
