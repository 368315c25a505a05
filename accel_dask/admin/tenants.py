"""Tenants with their quotas, and users with their tokens."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from dataclasses import fields as dataclass_fields

from accel_dask.admin.changes import COMMIT_SECONDS, Decided, change, check_name
from accel_dask.errors import CommitConflict, ConfigError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import commit_records, delete_record, read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import unchanged
from accel_dask.model.datasets.dataset import Dataset, dataset_path
from accel_dask.model.guarantees import check_possible, quota_commit
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.tenant import (
    MAX_CPU_WEIGHT,
    MIB,
    Quota,
    Tenant,
    User,
    tenant_path,
    user_path,
)

_MAY_BE_ZERO = frozenset({"cpu_guarantee_percent", "cpu_limit_percent"})


def create_tenant(
    store: StateStore, tenant: str, quota: Quota | None = None, *, may_replace: bool = True
) -> dict[str, tuple[int, int]]:
    """Create `tenant`, or replace its quota (None: the default one; of a tenant that there is, its
    own). Returns what that changed: fields with the old and the new value.

    Raises:
        ConfigError: the name cannot be used, the quota contradicts itself, or there is such a
            tenant already and `may_replace` is not set.
        QuotaExceeded: a host that the tenant is on cannot promise as much, or no host has as much.
    """
    check_name("tenant", tenant)
    if tenant.lower() in {"information_schema", "pg_catalog"}:
        raise ConfigError(f"{tenant!r} cannot name a tenant: SQL's catalog has that schema")
    changed: dict[str, tuple[int, int]] = {}

    def decide(view: ClusterView) -> Quota:
        changed.clear()
        known = view.tenant(TenantId(tenant))
        wanted = quota or (known.quota if known else Quota())
        if known is not None:
            changed.update(_differences(known.quota, wanted))
            if not may_replace:
                raise ConfigError(_exists(tenant, changed))
        return wanted

    _commit_quota(store, TenantId(tenant), decide)
    return changed


def _differences(was: Quota, now: Quota) -> dict[str, tuple[int, int]]:
    after = asdict(now)
    return {name: (old, after[name]) for name, old in asdict(was).items() if old != after[name]}


def _exists(tenant: str, changed: Mapping[str, tuple[int, int]]) -> str:
    differences = ", ".join(f"{name} {old:,} -> {new:,}" for name, (old, new) in changed.items())
    return (
        f"there is a tenant {tenant} already"
        + (f", and its quota would change: {differences}" if changed else " with this quota")
        + f". Change single fields with `accel-dask tenant quota {tenant} FIELD=NUMBER`, or "
        "replace all of them with --replace"
    )


def change_quota(store: StateStore, tenant: str, **changes: int) -> Quota:
    """Change single fields of a tenant's quota, which takes effect at once; the quota now.

    Raises:
        ConfigError: there is no such tenant or field, or the quota contradicts itself.
        QuotaExceeded: a host that the tenant is on cannot promise as much, or no host has as much.
    """
    fields = [field.name for field in dataclass_fields(Quota)]
    unknown = sorted(changes.keys() - set(fields))
    if unknown:
        raise ConfigError(
            f"unknown quota field {', '.join(unknown)}; known fields: {', '.join(fields)}"
        )

    def changed(view: ClusterView) -> Quota:
        declared = view.tenant(TenantId(tenant))
        if declared is None:
            raise ConfigError(
                f"there is no tenant {tenant}; create it first: accel-dask tenant create {tenant}"
            )
        return replace(declared.quota, **changes)

    return _commit_quota(store, TenantId(tenant), changed)


def _commit_quota(
    store: StateStore, tenant: TenantId, quota_of: Callable[[ClusterView], Quota]
) -> Quota:
    """Write a quota if all promises still fit their hosts; looks again when something that was
    counted has changed meanwhile."""
    until = time.monotonic() + COMMIT_SECONDS
    while True:
        view = read_view(store)
        quota = quota_of(view)
        _check_quota(tenant, quota)
        check_possible(view, Tenant(tenant=tenant, quota=quota))
        commit = quota_commit(view, Tenant(tenant=tenant, quota=quota))
        try:
            commit_records(store, commit, idempotent=True)
        except CommitConflict:
            if time.monotonic() > until:
                raise
        else:
            return quota


def _check_quota(tenant: TenantId, quota: Quota) -> None:
    for name, value in asdict(quota).items():
        least = 0 if name in _MAY_BE_ZERO else 1
        if value < least:
            raise ConfigError(f"tenant {tenant}: {name} must be at least {least}, not {value}")
    if quota.cpu_weight > MAX_CPU_WEIGHT:
        raise ConfigError(
            f"tenant {tenant}: cpu_weight must be at most {MAX_CPU_WEIGHT}, not {quota.cpu_weight}"
        )
    if quota.shard_bytes_per_host <= 0:
        raise ConfigError(
            f"tenant {tenant}: executor_memory_bytes ({quota.executor_memory_bytes / MIB:,.1f} "
            "MiB) leaves nothing of memory_bytes_per_host "
            f"({quota.memory_bytes_per_host / MIB:,.1f} MiB) for data; lower the former, "
            "or raise the latter"
        )


def create_user(
    store: StateStore,
    name: str,
    tenant: str,
    *,
    may_replace: bool = True,
) -> str:
    """Give `name` access to `tenant`'s data; the token.

    Raises:
        ConfigError: there is no such tenant, or the name is another tenant's user, or a user's
            whose token must not be replaced.
    """
    token = secrets.token_urlsafe(24)
    made = User.with_token(name, TenantId(tenant), token)

    def decide(view: ClusterView) -> Decided:
        if view.tenant(made.tenant) is None:
            raise ConfigError(
                f"there is no tenant {tenant}; create it first: accel-dask tenant create {tenant}"
            )
        known = view.find(User, user_path(name))
        if known is not None and known.tenant != tenant:
            raise ConfigError(f"user {name} belongs to another tenant; choose another name")
        if known is not None and not may_replace:
            raise ConfigError(
                f"there is a user {name} already; for another token: "
                f"accel-dask user rotate-token {name}"
            )
        return made, (unchanged(view, tenant_path(made.tenant)), unchanged(view, made.path))

    change(store, f"user {name} of tenant {tenant}", decide)
    return token


def rotate_token(store: StateStore, name: str, *, keep_old_seconds: float = 0) -> str:
    """Give the user `name` another token. The old one, and sessions that were opened with it, are
    accepted for `keep_old_seconds` more; with 0 they are refused as soon as the gateways know.

    Raises:
        ConfigError: there is no such user.
    """
    token = secrets.token_urlsafe(24)

    def decide(view: ClusterView) -> Decided:
        user = view.find(User, user_path(name))
        if user is None:
            raise ConfigError(f"there is no user {name}; `accel-dask user list` has them all")
        now_ms = int(time.time() * 1000)
        rotated = user.rotated(token, now_ms, int(keep_old_seconds * 1000))
        return rotated, (unchanged(view, user.path),)

    change(store, f"user {name} has another token", decide)
    return token


def delete_user(store: StateStore, name: str) -> TenantId:
    """Take away the user `name`, who is refused as soon as the gateways know; the tenant of it.

    Raises:
        ConfigError: there is no such user.
    """
    user = read_view(store).find(User, user_path(name))
    if user is None:
        raise ConfigError(f"there is no user {name}; `accel-dask user list` has them all")
    delete_record(store, user.path)
    return user.tenant


@dataclass(frozen=True, slots=True)
class Holdings:
    """What a tenant has, and loses when it is deleted."""

    users: tuple[str, ...]
    datasets: tuple[DatasetId, ...]


def holdings(store: StateStore, tenant: str) -> Holdings:
    """
    Raises:
        ConfigError: there is no such tenant.
    """
    view = read_view(store)
    if view.tenant(TenantId(tenant)) is None:
        raise ConfigError(f"there is no tenant {tenant}")
    return _holdings(view, tenant)


def _holdings(view: ClusterView, tenant: str) -> Holdings:
    return Holdings(
        users=tuple(sorted(user.name for user in view.records(User) if user.tenant == tenant)),
        datasets=tuple(sorted(d.dataset_id for d in view.records(Dataset) if d.tenant == tenant)),
    )


def delete_tenant(store: StateStore, tenant: str) -> Holdings:
    """Take `tenant` away with its users and datasets, and return what it had. Done in steps, of
    which the first lets nobody in any more; what is left after a failure goes with the next try.

    Raises:
        ConfigError: there is no such tenant.
    """
    held = holdings(store, tenant)
    _delete_all(store, held)
    delete_record(store, tenant_path(TenantId(tenant)))
    # What was added meanwhile must not be a later tenant's of that name. From here on nothing is.
    _delete_all(store, _holdings(read_view(store), tenant))
    return held


def _delete_all(store: StateStore, held: Holdings) -> None:
    for user in held.users:
        delete_record(store, user_path(user))
    for dataset in held.datasets:
        delete_record(store, dataset_path(dataset))
