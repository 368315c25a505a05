"""Manages tenants, quotas and users, including each user's token, roles and claims."""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from dataclasses import fields as dataclass_fields
from functools import partial

from accel_dask.admin.checks import Check, FieldError, check_name, failures
from accel_dask.errors import CommitConflict, ConfigError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import (
    COMMIT_SECONDS,
    Decided,
    change,
    commit_records,
    delete_record,
)
from accel_dask.metastore.records import read_view
from accel_dask.model.access.endpoints import Endpoint, endpoint_path
from accel_dask.model.access.providers import JWT_USER, SEPARATOR, IdentityProvider, provider_path
from accel_dask.model.access.roles import BUILT_IN_ROLES, Role, SqlView, role_path, view_path
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import unchanged
from accel_dask.model.datasets.dataset import Dataset, dataset_path
from accel_dask.model.guarantees import check_possible, quota_commit
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.principal import Claims
from accel_dask.model.tenant import (
    MAX_CPU_WEIGHT,
    MIB,
    Quota,
    Tenant,
    User,
    tenant_path,
    user_path,
)

ClaimValues = Mapping[str, str | Iterable[str]]
"""Maps each claim's name to a value or a list of values."""

_MAX_TOKEN_DAYS = 36_500
_MAY_BE_ZERO = frozenset(
    {"cpu_guarantee_percent", "cpu_limit_percent", "result_cache_bytes", "suspend_after_ms"}
)


def create_tenant(
    store: StateStore, tenant: str, quota: Quota | None = None, *, may_replace: bool = True
) -> dict[str, tuple[int, int]]:
    """Create `tenant`, or replace its quota if it exists.

    Return the old and new value of each quota field that changed. If `quota` is None, a new tenant
    gets the default quota and an existing tenant keeps its quota.

    Raises:
        ConfigError: If the name or quota is invalid, or the tenant exists and `may_replace` is
            False.
        QuotaExceeded: If the quota does not fit on a host that the tenant already uses, or exceeds
            the capacity of the largest host.
    """
    check_tenant_name(tenant)
    changed: dict[str, tuple[int, int]] = {}

    def decide(view: ClusterView) -> Quota:
        changed.clear()
        existing = view.tenant(TenantId(tenant))
        wanted = quota or (existing.quota if existing else Quota())
        if existing is not None:
            changed.update(_differences(existing.quota, wanted))
            if not may_replace:
                raise ConfigError(_already_exists_message(tenant, changed))
        return wanted

    _commit_quota(store, TenantId(tenant), decide)
    return changed


def check_tenant_name(tenant: str) -> None:
    """Raise `ConfigError` if `tenant` is an invalid or reserved name."""
    check_name("tenant", tenant)
    if tenant.lower() in {"information_schema", "pg_catalog"}:
        raise ConfigError(
            f"{tenant!r} is reserved for a system schema. Choose another tenant name."
        )


def require_tenant(view: ClusterView, tenant: str) -> Tenant:
    """Return the record of `tenant`, or raise `ConfigError` if the tenant does not exist."""
    declared = view.tenant(TenantId(tenant))
    if declared is None:
        raise ConfigError(
            f"Tenant {tenant} does not exist. Create it with `accel-dask tenant create {tenant}`."
        )
    return declared


def _differences(previous: Quota, now: Quota) -> dict[str, tuple[int, int]]:
    after = asdict(now)
    return {
        name: (old, after[name]) for name, old in asdict(previous).items() if old != after[name]
    }


def _already_exists_message(tenant: str, changed: Mapping[str, tuple[int, int]]) -> str:
    differences = ", ".join(f"{name} {old:,} -> {new:,}" for name, (old, new) in changed.items())
    return (
        f"Tenant {tenant} already exists"
        + (f", and its quota would change: {differences}" if changed else " with this quota")
        + f". Change individual fields with `accel-dask tenant quota {tenant} FIELD=NUMBER`, "
        "or replace the whole quota with --replace."
    )


def change_quota(store: StateStore, tenant: str, **changes: int) -> Quota:
    """Change individual fields of a tenant's quota and return the new quota.

    The change takes effect immediately.

    Raises:
        ConfigError: If the tenant or a field does not exist, or the quota is invalid.
        QuotaExceeded: If the quota does not fit on a host that the tenant already uses, or exceeds
            the capacity of the largest host.
    """
    fields = [field.name for field in dataclass_fields(Quota)]
    unknown = sorted(changes.keys() - set(fields))
    if unknown:
        raise ConfigError(
            f"Unknown quota field {', '.join(unknown)}. Valid fields: {', '.join(fields)}."
        )

    def changed(view: ClusterView) -> Quota:
        return replace(require_tenant(view, tenant).quota, **changes)

    return _commit_quota(store, TenantId(tenant), changed)


def _commit_quota(
    store: StateStore, tenant: TenantId, compute_quota: Callable[[ClusterView], Quota]
) -> Quota:
    """Validate and store the quota that `compute_quota` returns, and retry after a conflict.

    The quota is rejected if it does not fit on the tenant's hosts.
    """
    deadline = time.monotonic() + COMMIT_SECONDS
    while True:
        view = read_view(store)
        quota = compute_quota(view)
        for _, error in quota_errors(view, Tenant(tenant=tenant, quota=quota)):
            raise error
        commit = quota_commit(view, Tenant(tenant=tenant, quota=quota))
        try:
            commit_records(store, commit, idempotent=True)
        except CommitConflict:
            if time.monotonic() > deadline:
                raise
        else:
            return quota


def quota_errors(view: ClusterView, tenant: Tenant) -> Iterator[FieldError]:
    """Yield the errors in the tenant's quota, such as a limit that is too large for any host."""
    checks: list[Check] = [
        (("quota", name), partial(_check_limit, tenant.tenant, name, value))
        for name, value in asdict(tenant.quota).items()
    ]
    checks.append((("quota",), partial(_check_memory, tenant.tenant, tenant.quota)))
    checks.append((("quota",), partial(check_possible, view, tenant)))
    return failures(checks)


def _check_limit(tenant: TenantId, name: str, value: int) -> None:
    minimum = 0 if name in _MAY_BE_ZERO else 1
    if value < minimum:
        raise ConfigError(f"Tenant {tenant}: {name} must be at least {minimum}, not {value}.")
    if name == "cpu_weight" and value > MAX_CPU_WEIGHT:
        raise ConfigError(
            f"Tenant {tenant}: cpu_weight must be at most {MAX_CPU_WEIGHT}, not {value}."
        )


def _check_memory(tenant: TenantId, quota: Quota) -> None:
    if quota.shard_bytes_per_host <= 0:
        raise ConfigError(
            f"Tenant {tenant}: the quota leaves no memory for data. executor_memory_bytes "
            f"({quota.executor_memory_bytes / MIB:,.1f} MiB) must be less than "
            f"memory_bytes_per_host ({quota.memory_bytes_per_host / MIB:,.1f} MiB). Lower "
            "executor_memory_bytes or raise memory_bytes_per_host."
        )


def new_token() -> str:
    """Return a random token of 32 characters."""
    return secrets.token_urlsafe(24)


def _until_ms(expires_in_seconds: float | None) -> int:
    """Return the value of `User.token_until_ms` for a token that is issued now."""
    if expires_in_seconds is None or expires_in_seconds == math.inf:
        return 0
    if not 0 < expires_in_seconds <= _MAX_TOKEN_DAYS * 86400:
        raise ConfigError(
            f"A token cannot expire in {expires_in_seconds:,.0f} s. Its lifetime must be positive "
            f"and at most {_MAX_TOKEN_DAYS:,} days. To create a token that never expires, use "
            "--expires-in never."
        )
    return int((time.time() + expires_in_seconds) * 1000)


def check_user(view: ClusterView, user: User) -> None:
    """Raise `ConfigError` if the user's tenant is missing or the user name is reserved or taken."""
    require_tenant(view, user.tenant)
    existing = view.find(User, user.path)
    if existing is None and (user.name == JWT_USER or SEPARATOR in user.name):
        raise ConfigError(
            f"The name {user.name!r} is reserved for users who log in through an identity "
            f"provider. Choose a name that is not {JWT_USER} and does not contain {SEPARATOR!r}."
        )
    if existing is not None and existing.tenant != user.tenant:
        raise ConfigError(
            f"User {user.name} belongs to another tenant, and user names must be unique across "
            "all tenants. Choose another name."
        )


def check_roles(view: ClusterView, user: User) -> None:
    """Raise `ConfigError` if one of the user's roles does not exist in the tenant."""
    existing = view.find(User, user.path)
    known = (*BUILT_IN_ROLES, *view.names(Role, user.tenant))
    for role in user.roles:
        if role not in known and not (existing and role in existing.roles):
            raise ConfigError(
                f"User {user.name} cannot have role {role!r}, because tenant {user.tenant} has no "
                f"such role. Create the role first, or use one of: {', '.join(known)}."
            )


def sorted_roles(roles: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(roles)))


def sorted_claims(claims: ClaimValues) -> Claims:
    """Convert `claims` to the sorted form that the metastore holds."""
    return tuple(
        (name, (values,) if isinstance(values, str) else tuple(values))
        for name, values in sorted(claims.items())
    )


def create_user(
    store: StateStore,
    name: str,
    tenant: str,
    *,
    roles: Iterable[str],
    claims: ClaimValues | None = None,
    expires_in_seconds: float | None = None,
    may_replace: bool = True,
) -> str:
    """Create a user of `tenant` who has `roles`, and return the user's token.

    An existing user's claims change only if new ones are passed. Without `expires_in_seconds`, the
    token does not expire.

    Raises:
        ConfigError: If the tenant or a role does not exist, the name belongs to a user of another
            tenant, or the user exists and `may_replace` is False.
    """
    token = new_token()
    new_user = User.with_token(name, TenantId(tenant), token, sorted_roles(roles))
    new_user = replace(new_user, token_until_ms=_until_ms(expires_in_seconds))
    new_claims = None if claims is None else sorted_claims(claims)

    def decide(view: ClusterView) -> Decided:
        check_user(view, new_user)
        if view.get(new_user.path) is not None and not may_replace:
            raise ConfigError(
                f"User {name} already exists. To issue a new token, run `accel-dask user "
                f"rotate-token {name}`."
            )
        previous = view.find(User, new_user.path) or new_user
        user = replace(new_user, claims=previous.claims if new_claims is None else new_claims)
        return _checked_user(view, user)

    change(store, f"create user {name} of tenant {tenant}", decide)
    return token


def change_user(
    store: StateStore,
    name: str,
    *,
    roles: Iterable[str] | None = None,
    claims: ClaimValues | None = None,
    removed_claims: Iterable[str] = (),
) -> User:
    """Change a user's roles and claims, and return the user. The token stays valid.

    If given, `roles` replaces all of the user's roles. `claims` replaces only the listed claims.

    Raises:
        ConfigError: If the user, a role or a claim in `removed_claims` does not exist.
    """
    new_roles = None if roles is None else sorted_roles(roles)
    added, removed = dict(sorted_claims(claims or {})), set(removed_claims)
    result: list[User] = []

    def decide(view: ClusterView) -> Decided:
        user = view.find(User, user_path(name))
        if user is None:
            raise ConfigError(
                f"User {name} does not exist. Run `accel-dask user list` to see all users."
            )
        if missing := sorted(removed - dict(user.claims).keys()):
            raise ConfigError(
                f"User {name} has no claim {missing[0]!r}. Run `accel-dask user list` to see the "
                "claims."
            )
        kept = {claim: values for claim, values in user.claims if claim not in removed}
        result[:] = [with_access(user, new_roles, sorted_claims(kept | added))]
        return _checked_user(view, result[0])

    change(store, f"change the roles and claims of user {name}", decide)
    return result[0]


def with_access(user: User, roles: tuple[str, ...] | None, claims: Claims | None) -> User:
    """Return a copy of `user` with new roles and claims. Pass None to keep the current ones."""
    return replace(
        user,
        roles=user.roles if roles is None else roles,
        claims=user.claims if claims is None else claims,
    )


def _checked_user(view: ClusterView, user: User) -> Decided:
    check_roles(view, user)
    # Dropping a role rewrites the tenant's record, so this also detects a concurrent drop.
    return user, (unchanged(view, tenant_path(user.tenant)), unchanged(view, user.path))


def rotate_token(
    store: StateStore,
    name: str,
    *,
    keep_old_seconds: float = 0,
    expires_in_seconds: float | None = None,
) -> str:
    """Issue and return a new token for the user `name`.

    The old token and its sessions stay valid for `keep_old_seconds`. If that time is 0, they are
    rejected as soon as the gateways see the change. The new token never expires if
    `expires_in_seconds` is `math.inf` or None.

    Raises:
        ConfigError: If the user does not exist, or the old token expires and `expires_in_seconds`
            is None.
    """
    token = new_token()

    def decide(view: ClusterView) -> Decided:
        user = view.find(User, user_path(name))
        if user is None:
            raise ConfigError(
                f"User {name} does not exist. Run `accel-dask user list` to see all users."
            )
        if user.token_until_ms and expires_in_seconds is None:
            raise ConfigError(
                f"The token of user {name} has an expiration time. Specify the lifetime of the new "
                "token, such as --expires-in 30d or --expires-in never."
            )
        now_ms = int(time.time() * 1000)
        rotated = user.rotated(
            token, now_ms, int(keep_old_seconds * 1000), _until_ms(expires_in_seconds)
        )
        return rotated, (unchanged(view, user.path),)

    change(store, f"rotate the token of user {name}", decide)
    return token


def delete_user(store: StateStore, name: str) -> TenantId:
    """Delete the user `name` and return the user's tenant.

    Gateways reject the user as soon as they see the change.

    Raises:
        ConfigError: If the user does not exist.
    """
    user = read_view(store).find(User, user_path(name))
    if user is None:
        raise ConfigError(
            f"User {name} does not exist. Run `accel-dask user list` to see all users."
        )
    delete_record(store, user.path)
    return user.tenant


@dataclass(frozen=True, slots=True)
class Holdings:
    """The records that belong to a tenant and are deleted with it."""

    users: tuple[str, ...]
    datasets: tuple[DatasetId, ...]
    roles: tuple[str, ...]
    views: tuple[str, ...]
    endpoints: tuple[str, ...]
    providers: tuple[str, ...]


def holdings(store: StateStore, tenant: str) -> Holdings:
    """Return the users, identity providers, datasets, roles, views and endpoints of `tenant`.

    Raises:
        ConfigError: If the tenant does not exist.
    """
    view = read_view(store)
    if view.tenant(TenantId(tenant)) is None:
        raise ConfigError(f"Tenant {tenant} does not exist.")
    return _holdings(view, tenant)


def _holdings(view: ClusterView, tenant: str) -> Holdings:
    return Holdings(
        users=tuple(sorted(user.name for user in view.records(User) if user.tenant == tenant)),
        datasets=tuple(sorted(d.dataset_id for d in view.records(Dataset) if d.tenant == tenant)),
        roles=view.names(Role, tenant),
        views=view.names(SqlView, tenant),
        endpoints=view.names(Endpoint, tenant),
        providers=view.names(IdentityProvider, tenant),
    )


def delete_tenant(store: StateStore, tenant: str) -> Holdings:
    """Delete `tenant` with all of its `holdings`, and return what was deleted.

    The deletion is not atomic. Users are deleted first, to end their access immediately. After a
    failure, call this function again to finish.

    Raises:
        ConfigError: If the tenant does not exist.
    """
    resources = holdings(store, tenant)
    _delete_all(store, TenantId(tenant), resources)
    delete_record(store, tenant_path(TenantId(tenant)))
    # Delete anything that was added concurrently, so that a later tenant with the same name does
    # not inherit it. Nothing more can be added now that the tenant's record is gone.
    _delete_all(store, TenantId(tenant), _holdings(read_view(store), tenant))
    return resources


def _delete_all(store: StateStore, tenant: TenantId, resources: Holdings) -> None:
    for user in resources.users:
        delete_record(store, user_path(user))
    for provider in resources.providers:
        delete_record(store, provider_path(tenant, provider))
    for role in resources.roles:
        delete_record(store, role_path(tenant, role))
    for endpoint in resources.endpoints:
        delete_record(store, endpoint_path(tenant, endpoint))
    for view in resources.views:
        delete_record(store, view_path(tenant, view))
    for dataset in resources.datasets:
        delete_record(store, dataset_path(dataset))
