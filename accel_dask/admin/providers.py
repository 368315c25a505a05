"""Manage the identity providers of tenants."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from accel_dask.admin.checks import Check, FieldError, check_name, failures
from accel_dask.admin.tenants import require_tenant
from accel_dask.errors import ConfigError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import Decided, change, change_several
from accel_dask.model.access.providers import IdentityProvider, is_secure_url, provider_path
from accel_dask.model.access.roles import BUILT_IN_ROLES, role_path
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete, UnchangedUnder, unchanged
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import tenant_path


def create_provider(
    store: StateStore, provider: IdentityProvider, *, may_replace: bool = True
) -> None:
    """Store `provider`. The change applies immediately, even to open connections.

    Raises:
        ConfigError: If the provider is invalid, or exists and `may_replace` is False.
    """
    name = f"{provider.tenant}.{provider.name}"

    def decide(view: ClusterView) -> Decided:
        if view.get(provider.path) is not None and not may_replace:
            raise ConfigError(f"Provider {name} already exists. To change it, add --replace.")
        for _, error in provider_errors(view, provider):
            raise error
        roles = (role_path(provider.tenant, role) for role in provider.roles)
        paths = (provider.path, tenant_path(provider.tenant), *roles)
        others = UnchangedUnder((IdentityProvider.KIND,), view.revision)
        return provider, (others, *(unchanged(view, path) for path in paths))

    change(store, f"create provider {name}", decide)


def drop_provider(store: StateStore, tenant: str, name: str) -> None:
    """Delete a provider. Gateways reject its tokens as soon as they see the change.

    Raises:
        ConfigError: If the provider does not exist.
    """
    path = provider_path(TenantId(tenant), name)

    def decide(view: ClusterView) -> Commit:
        if view.get(path) is None:
            raise ConfigError(
                f"Provider {tenant}.{name} does not exist. Run `accel-dask provider list` to see "
                "all providers."
            )
        return Commit(
            requirements=(unchanged(view, path),),
            changes=(Delete(path),),
            because=f"drop provider {tenant}.{name}",
        )

    change_several(store, decide)


def provider_errors(view: ClusterView, provider: IdentityProvider) -> Iterator[FieldError]:
    """Validate `provider` against the cluster, and yield an error for each invalid field."""
    from accel_dask.wire.public_keys import parse_pem

    mapped = sorted({role for _, role in provider.group_roles})
    checks: list[Check] = [
        ((), partial(check_name, "provider", provider.name)),
        ((), partial(require_tenant, view, provider.tenant)),
        (("issuer",), partial(_check_issuer, provider)),
        (("audience",), partial(_check_audience, view, provider)),
        ((), partial(_check_limits, provider)),
        *((("public_keys",), partial(parse_pem, pem)) for pem in provider.public_keys),
        *(
            ((field,), partial(_check_role, view, provider.tenant, role))
            for field, roles in (("default_roles", provider.default_roles), ("group_roles", mapped))
            for role in roles
        ),
    ]
    return failures(checks)


def _check_issuer(provider: IdentityProvider) -> None:
    if not provider.issuer:
        raise ConfigError("The issuer must not be empty. Use the value of the tokens' iss claim.")
    if not provider.public_keys and not is_secure_url(provider.issuer):
        raise ConfigError(
            f"The issuer {provider.issuer!r} is not an https:// URL, so its keys cannot be "
            "fetched securely. Use an https:// URL. If the issuer is an application that signs "
            "its own tokens, specify its public key instead (--public-key)."
        )


def _check_audience(view: ClusterView, provider: IdentityProvider) -> None:
    if not provider.audience:
        raise ConfigError("The audience must not be empty. Use the value of the tokens' aud claim.")
    for other in view.records(IdentityProvider):
        is_same = (other.issuer, other.audience) == (provider.issuer, provider.audience)
        if is_same and other.path != provider.path:
            raise ConfigError(
                f"Provider {other.tenant}.{other.name} already has the issuer {other.issuer} and "
                f"the audience {other.audience}. A token's issuer and audience determine its "
                "tenant, so two providers cannot share both. Choose another audience."
            )


def _check_limits(provider: IdentityProvider) -> None:
    for name, minimum in (
        ("max_lifetime_seconds", 0),
        ("statements_per_second", 0),
        ("connections", 1),
    ):
        if not (value := getattr(provider, name)) >= minimum:
            raise ConfigError(f"{name} must be at least {minimum}, not {value}.")


def _check_role(view: ClusterView, tenant: TenantId, role: str) -> None:
    if role not in BUILT_IN_ROLES and view.get(role_path(tenant, role)) is None:
        raise ConfigError(
            f"Role {tenant}.{role} does not exist. Create it first, or use one of the built-in "
            f"roles {' and '.join(BUILT_IN_ROLES)}."
        )
