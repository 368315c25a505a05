"""Manage roles, their grants, views and endpoints.

Every operation computes its changes, validates the state that would result (`access_errors`), and
writes the changes in one transaction. The operation starts over if another command has changed the
tenant's tables, roles or users in the meantime.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice

from accel_dask.access.changes import (
    MAX_REPORTED,
    added_problems,
    check_endpoint_limits,
    column_names,
    definition_with,
    endpoint_commit,
    explain,
)
from accel_dask.admin.checks import FieldError, check_name, failures
from accel_dask.admin.tenants import require_tenant
from accel_dask.errors import ConfigError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.changes import change_several
from accel_dask.model.access.endpoints import Endpoint, endpoint_path
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import BUILT_IN_ROLES, Grant, Role, SqlView, role_path, view_path
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import (
    Change,
    Commit,
    Delete,
    Put,
    UnchangedUnder,
    apply_commit,
    path_of,
    unchanged,
)
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import Path, TenantId
from accel_dask.model.names import did_you_mean, folded
from accel_dask.model.tenant import User, tenant_path

AccessError = tuple[Role | SqlView | Endpoint | User | IdentityProvider, FieldError]
"""A record that a change would make invalid, paired with the invalid field and its error."""


def create_role(
    store: StateStore,
    tenant: str,
    name: str,
    grants: Iterable[Grant] = (),
    *,
    endpoints_only: bool = False,
) -> None:
    """Create a role. Its grants are completed as in `grant`.

    Raises:
        ConfigError: If the tenant does not exist, the role exists, or the role is invalid.
    """
    role = Role(
        tenant=TenantId(tenant),
        name=name,
        grants=sorted_grants(grants),
        endpoints_only=endpoints_only,
    )

    def decide(view: ClusterView) -> Sequence[Change]:
        require_tenant(view, tenant)
        if view.get(role.path) is not None:
            raise ConfigError(
                f"Role {tenant}.{name} already exists. To change it, use `accel-dask role grant` "
                "and `accel-dask role revoke`."
            )
        listed = tuple(_with_column_list(view, role.tenant, one) for one in role.grants)
        return [Put(replace(role, grants=listed))]

    change_access(store, role.tenant, f"create role {tenant}.{name}", decide)


def drop_role(store: StateStore, tenant: str, name: str) -> None:
    """Delete a role with its grants.

    Raises:
        ConfigError: If the role does not exist, or a user or identity provider still uses it.
    """

    def decide(view: ClusterView) -> Sequence[Change]:
        return [Delete(find_role(view, tenant, name).path)]

    change_access(store, TenantId(tenant), f"drop role {tenant}.{name}", decide)


def grant(
    store: StateStore, tenant: str, role: str, granted: Grant, *, may_replace: bool = False
) -> tuple[Grant | None, Grant]:
    """Add a grant to a role. Return the previous grant on the table, if any, and the new grant.

    A grant that has masks but no column list gets a list of the table's current columns.

    Raises:
        ConfigError: If the role or the table does not exist, or the grant is invalid. Also raised
            if the role has a different grant on the table and `may_replace` is False.
    """
    result: list[tuple[Grant | None, Grant]] = []

    def decide(view: ClusterView) -> Sequence[Change]:
        before = find_role(view, tenant, role)
        table = _find_table(view, tenant, granted.table)
        old = _grant_on(before, table)
        (new,) = sorted_grants(
            [_with_column_list(view, before.tenant, replace(granted, table=table))]
        )
        if old not in (None, new) and not may_replace:
            raise ConfigError(
                f"Role {tenant}.{role} already has a different grant on {table}. Run `accel-dask "
                f"role show {tenant}.{role}` to see it. To replace it, including its row policy, "
                "column list and masks, add --replace."
            )
        result[:] = [(old, new)]
        return [Put(replace(before, grants=sorted_grants((*_without(before, table).grants, new))))]

    because = f"grant {granted.table} to role {tenant}.{role}"
    change_access(store, TenantId(tenant), because, decide)
    return result[0]


def _with_column_list(view: ClusterView, tenant: TenantId, granted: Grant) -> Grant:
    """Limit a grant with masks to the table's current columns, if they are known."""
    if granted.columns is not None or not granted.masks:
        return granted
    return replace(granted, columns=column_names(view, tenant, granted.table))


def revoke(store: StateStore, tenant: str, role: str, table: str) -> None:
    """Remove a role's grant on a table.

    Raises:
        ConfigError: If the role does not exist or has no grant on the table.
    """

    def decide(view: ClusterView) -> Sequence[Change]:
        before = find_role(view, tenant, role)
        if _grant_on(before, table) is None:
            raise ConfigError(
                f"Role {tenant}.{role} has no grant on {table}. Run `accel-dask role show "
                f"{tenant}.{role}` to see its grants."
            )
        return [Put(_without(before, table))]

    change_access(store, TenantId(tenant), f"revoke {table} from role {tenant}.{role}", decide)


def create_view(
    store: StateStore, tenant: str, name: str, sql: str, *, may_replace: bool = False
) -> bool:
    """Create or replace a view, and return whether it is new. A replaced view keeps its grants.

    Raises:
        ConfigError: If the view is invalid or would break another view or a grant. Also raised if
            the view exists and `may_replace` is False.
    """
    record = SqlView(tenant=TenantId(tenant), name=name, sql=trimmed_sql(sql))
    is_new: list[bool] = []

    def decide(view: ClusterView) -> Sequence[Change]:
        require_tenant(view, tenant)
        is_new[:] = [view.get(record.path) is None]
        if not is_new[0] and not may_replace:
            raise ConfigError(f"View {tenant}.{name} already exists. To change it, add --replace.")
        return [Put(record)]

    change_access(store, record.tenant, f"define view {tenant}.{name}", decide)
    return is_new[0]


def drop_view(store: StateStore, tenant: str, name: str) -> None:
    """Delete a view and the grants on it.

    Raises:
        ConfigError: If the view does not exist, or another view reads it.
    """

    def decide(view: ClusterView) -> Sequence[Change]:
        return table_deletion(view, find_view(view, tenant, name))

    change_access(store, TenantId(tenant), f"drop view {tenant}.{name}", decide)


def create_endpoint(store: StateStore, endpoint: Endpoint, *, may_replace: bool = False) -> None:
    """Create or replace an endpoint. A replaced endpoint stays granted to its roles.

    A placeholder without a declared type gets the type of the value that it is compared with.

    Raises:
        ConfigError: If the endpoint is invalid, or it exists and `may_replace` is False.
    """
    change_several(store, partial(endpoint_commit, endpoint=endpoint, may_replace=may_replace))


def drop_endpoint(store: StateStore, tenant: str, name: str) -> None:
    """Delete an endpoint and revoke it from all roles, or raise `ConfigError` if it is unknown."""

    def decide(view: ClusterView) -> Sequence[Change]:
        roles = (role for role in view.records(Role, tenant) if name in role.endpoints)
        revoked = (Put(_with_endpoints(role, {*role.endpoints} - {name})) for role in roles)
        return [Delete(find_endpoint(view, tenant, name).path), *revoked]

    change_access(store, TenantId(tenant), f"drop endpoint {tenant}.{name}", decide)


def grant_endpoint(store: StateStore, tenant: str, role: str, name: str) -> None:
    """Let a role call an endpoint, or raise `ConfigError` if either does not exist."""

    def decide(view: ClusterView) -> Sequence[Change]:
        before, endpoint = find_role(view, tenant, role), find_endpoint(view, tenant, name)
        return [Put(_with_endpoints(before, {*before.endpoints, endpoint.name}))]

    change_access(store, TenantId(tenant), f"grant endpoint {name} to role {tenant}.{role}", decide)


def revoke_endpoint(store: StateStore, tenant: str, role: str, name: str) -> None:
    """Stop a role from calling an endpoint, or raise `ConfigError` if it has no such grant."""

    def decide(view: ClusterView) -> Sequence[Change]:
        before = find_role(view, tenant, role)
        if name not in before.endpoints:
            raise ConfigError(
                f"Role {tenant}.{role} has no grant on endpoint {name}. Run `accel-dask role show "
                f"{tenant}.{role}` to see its grants."
            )
        return [Put(_with_endpoints(before, {*before.endpoints} - {name}))]

    because = f"revoke endpoint {name} from role {tenant}.{role}"
    change_access(store, TenantId(tenant), because, decide)


def _with_endpoints(role: Role, names: Iterable[str]) -> Role:
    return replace(role, endpoints=tuple(sorted(names)))


def find_endpoint(view: ClusterView, tenant: str, name: str) -> Endpoint:
    """Return an endpoint, or raise `ConfigError` if it does not exist."""
    found = view.find(Endpoint, endpoint_path(TenantId(tenant), name))
    if found is None:
        raise ConfigError(
            f"Endpoint {tenant}.{name} does not exist. Run `accel-dask endpoint list` to see all "
            "endpoints."
        )
    return found


def table_deletion(view: ClusterView, table: Dataset | SqlView) -> Sequence[Change]:
    """Return the changes that delete `table` and all grants on it."""
    roles = roles_with_grant(view, table.tenant, table.name)
    return [Delete(table.path), *(Put(_without(role, table.name)) for role in roles)]


def roles_with_grant(view: ClusterView, tenant: str, table: str) -> list[Role]:
    """Return the roles that have a grant on `table`."""
    return [role for role in view.records(Role, tenant) if _grant_on(role, table)]


def find_role(view: ClusterView, tenant: str, name: str) -> Role:
    """Return a role, or raise `ConfigError` if it does not exist or is built in."""
    if name in BUILT_IN_ROLES:
        raise ConfigError(
            f"Role {name} is built in. It reads all of a tenant's tables, has no grants and "
            "cannot be changed. To restrict users, create a role with `accel-dask role create` "
            "and give them that role."
        )
    role = view.find(Role, role_path(TenantId(tenant), name))
    if role is None:
        raise ConfigError(
            f"Role {tenant}.{name} does not exist. Run `accel-dask role list` to see all roles."
        )
    return role


def find_view(view: ClusterView, tenant: str, name: str) -> SqlView:
    """Return a view, or raise `ConfigError` if it does not exist."""
    found = view.find(SqlView, view_path(TenantId(tenant), name))
    if found is None:
        raise ConfigError(
            f"View {tenant}.{name} does not exist. Run `accel-dask view list` to see all views."
        )
    return found


def sorted_grants(grants: Iterable[Grant]) -> tuple[Grant, ...]:
    """Sort `grants` and their masks into the order that the metastore uses."""
    ordered = (
        replace(one, masks=tuple(sorted(one.masks, key=lambda mask: mask.column))) for one in grants
    )
    return tuple(sorted(ordered, key=lambda one: one.table))


def trimmed_sql(sql: str) -> str:
    """Strip the surrounding white space and any final semicolon from a view's statement."""
    return sql.lstrip().rstrip("; \t\r\n")


def _find_table(view: ClusterView, tenant: str, name: str) -> str:
    """Look up a dataset or view case-insensitively, and return its declared name."""
    tables = _table_names(view, tenant)
    found = next((table for table in tables if folded(table) == folded(name)), None)
    if found is None:
        hint = did_you_mean(name, tables) or ". Run `accel-dask dataset list` to see all datasets."
        raise ConfigError(f"Tenant {tenant} has no dataset or view {name!r}{hint}")
    return found


def _table_names(view: ClusterView, tenant: str) -> tuple[str, ...]:
    return (*view.names(Dataset, tenant), *view.names(SqlView, tenant))


def _grant_on(role: Role, table: str) -> Grant | None:
    return next((one for one in role.grants if folded(one.table) == folded(table)), None)


def _without(role: Role, table: str) -> Role:
    others = tuple(one for one in role.grants if folded(one.table) != folded(table))
    return replace(role, grants=others)


def change_access(
    store: StateStore,
    tenant: TenantId,
    because: str,
    decide: Callable[[ClusterView], Sequence[Change]],
) -> None:
    """Validate and write the changes that `decide` computes. Retry after a conflict.

    `because` describes the change in the imperative, such as `drop role acme.eu`.

    Raises:
        ConfigError: If a role, view or user would be invalid afterwards.
    """

    def checked(view: ClusterView) -> Commit:
        changes = decide(view)
        commit = Commit(
            requirements=(
                unchanged(view, tenant_path(tenant)),
                *(
                    UnchangedUnder((k.KIND, tenant), view.revision)
                    for k in (Dataset, SqlView, Endpoint, Role, IdentityProvider)
                ),
                UnchangedUnder((User.KIND,), view.revision),
            ),
            changes=(*changes, *deletion_markers(view, changes)),
            because=because,
        )
        errors = islice(access_errors(view, apply_commit(view, commit), tenant), MAX_REPORTED)
        if reasons := " ".join(str(error) for _, (_, error) in errors):
            raise ConfigError(f"Cannot {because}. {reasons}")
        return commit

    change_several(store, checked)


def deletion_markers(view: ClusterView, changes: Sequence[Change]) -> list[Put]:
    """Return writes that let concurrent commands detect the deletions in `changes`.

    etcd can detect a write within a range of keys, but not a deletion. Whenever a dataset, view,
    endpoint or role is deleted, its tenant's record is therefore written again with the same
    content. That write marks the deletion.

    A command that adds a reference to a table or role must commit only if the tenant's record has
    not been written since the command read it. The caller must put the same condition on its own
    commit.
    """
    kinds = {Dataset.KIND, SqlView.KIND, Endpoint.KIND, Role.KIND}
    deleted = (change.path for change in changes if isinstance(change, Delete))
    paths: set[Path] = {tenant_path(TenantId(path[1])) for path in deleted if path[0] in kinds}
    entries = map(view.get, sorted(paths - set(map(path_of, changes))))
    return [Put(entry.record) for entry in entries if entry is not None]


def access_errors(
    before: ClusterView, after: ClusterView, tenant: TenantId
) -> Iterator[AccessError]:
    """Yield the errors that a change would add to the tenant's roles, views and users."""
    old, new = before.access_of(tenant), after.access_of(tenant)
    malformed = list(_malformed(before, after, tenant))
    yield from malformed
    reported = {(record.path, field) for record, (field, _) in malformed}
    for problem in added_problems(before, after, tenant):
        record: Role | SqlView | Endpoint
        field: tuple[str, ...]
        if problem.kind == Role.KIND:
            record, field = new.roles[problem.name], ("grants", problem.table)
            remedy = " Change or revoke that grant first."
        else:
            is_view = problem.kind == SqlView.KIND
            record, field = (new.views if is_view else new.endpoints)[problem.name], ("sql",)
            remedy = f" Change or drop that {problem.kind} first."
        is_unchanged = definition_with(old, problem) == definition_with(new, problem)
        if reported.isdisjoint({(record.path, field), (record.path, ())}):
            message = explain(tenant, problem) + (remedy if is_unchanged else "")
            yield record, (field, ConfigError(message))
    if dropped := old.roles.keys() - new.roles.keys():
        for user in (user for user in after.records(User) if user.tenant == tenant):
            for role in sorted(dropped.intersection(user.roles)):
                message = (
                    f"User {user.name} still has role {tenant}.{role}. Give the user other roles "
                    f"first, for example with `accel-dask user set {user.name} --no-roles`."
                )
                yield user, (("roles",), ConfigError(message))
        for provider in after.records(IdentityProvider, tenant):
            for role in sorted(dropped.intersection(provider.roles)):
                message = (
                    f"Provider {tenant}.{provider.name} still gives role {tenant}.{role} to its "
                    "users. Change or drop the provider first."
                )
                yield provider, ((), ConfigError(message))


def _malformed(before: ClusterView, after: ClusterView, tenant: TenantId) -> Iterator[AccessError]:
    """Yield the errors in new and changed definitions. Their SQL is not parsed."""
    for endpoint in after.records(Endpoint, tenant):
        if before.find(Endpoint, endpoint.path) != endpoint:
            for error in failures([((), partial(check_endpoint_limits, after, endpoint))]):
                yield endpoint, error
    for view in after.records(SqlView, tenant):
        if before.get(view.path) is None:
            for error in failures([((), partial(_check_view_name, after, view))]):
                yield view, error
    for role in after.records(Role, tenant):
        granted = (partial(find_endpoint, after, tenant, name) for name in role.endpoints)
        for error in failures((("endpoints",), check) for check in granted):
            yield role, error
        if (old := before.find(Role, role.path)) != role:
            changed = (g for g in role.grants if old is None or g not in old.grants)
            grants = ((("grants", g.table), partial(_check_grant, role, g)) for g in changed)
            for error in failures([((), partial(_check_role_name, role.name)), *grants]):
                yield role, error


def _check_role_name(name: str) -> None:
    check_name("role", name)
    if folded(name) in BUILT_IN_ROLES:
        raise ConfigError(f"{name!r} is reserved for a built-in role. Choose another name.")


def _check_view_name(view: ClusterView, record: SqlView) -> None:
    check_name("view", record.name)
    check_table_name(view, record)


def check_table_name(view: ClusterView, table: Dataset | SqlView) -> None:
    """Raise `ConfigError` if the tenant already uses `table`'s name for another dataset or view."""
    for kind in (Dataset, SqlView):
        for name in view.names(kind, table.tenant):
            if folded(name) == folded(table.name) and (kind.KIND, name) != (table.KIND, table.name):
                why = "" if name == table.name else " because names in SQL are case-insensitive"
                raise ConfigError(
                    f"{table.KIND.capitalize()} {table.tenant}.{table.name} conflicts with "
                    f"{kind.KIND} {table.tenant}.{name}{why}. Choose another name."
                )


def _check_grant(role: Role, checked: Grant) -> None:
    subject = f"The grant of role {role.tenant}.{role.name} on {checked.table}"
    if sum(folded(one.table) == folded(checked.table) for one in role.grants) > 1:
        raise ConfigError(f"{subject} is declared twice. A role has one grant for each table.")
    # An empty value is probably an unset variable, and must not be taken to mean everything.
    if checked.where is not None and not checked.where.strip():
        raise ConfigError(
            f"{subject} has an empty condition. To grant all rows, omit the condition."
        )
    if checked.columns == ():
        raise ConfigError(
            f"{subject} has an empty column list. To grant all columns, omit the list."
        )
    masks = Counter(folded(mask.column) for mask in checked.masks)
    for mask in checked.masks:
        if masks[folded(mask.column)] > 1 or not mask.expression.strip():
            raise ConfigError(
                f"{subject} has an empty mask or more than one mask for column {mask.column}. "
                "Give exactly one expression. To hide the values entirely, use the expression "
                "`null`."
            )
    # A column cannot be masked before it exists, so a new column would be visible unmasked.
    if checked.masks and checked.columns is None:
        raise ConfigError(
            f"{subject} has masks but no column list, so it would reveal any column that is added "
            "later. List the columns that the role can read, including the masked ones."
        )
