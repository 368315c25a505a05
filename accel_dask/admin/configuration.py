"""Applies a declared configuration of tenants, users, roles, views and datasets to a cluster.

`plan_changes` compares the configuration with the cluster. `plan_errors` validates the resulting
state. `apply_plan` writes the changes. Only `apply_plan` performs I/O.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import product
from typing import Final

from accel_dask.admin.access import access_errors, deletion_markers
from accel_dask.admin.checks import Check, FieldError, failures
from accel_dask.admin.datasets import dataset_errors, with_automatic_rollups
from accel_dask.admin.providers import provider_errors
from accel_dask.admin.tenants import (
    check_roles,
    check_tenant_name,
    check_user,
    quota_errors,
    require_tenant,
    with_access,
)
from accel_dask.errors import ConcurrentChange, ConfigError
from accel_dask.metastore.base import MAX_REQUEST_BYTES, StateStore
from accel_dask.metastore.changes import commit_records, retry_on_conflict
from accel_dask.model.access.endpoints import Endpoint
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.access.roles import Role, SqlView
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import digest, encode
from accel_dask.model.commit import (
    Commit,
    Delete,
    Put,
    Requirement,
    UnchangedUnder,
    apply_commit,
    unchanged,
)
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.uploads import upload_of
from accel_dask.model.guarantees import promises_unchanged, quota_commit
from accel_dask.model.ids import Path
from accel_dask.model.names import folded
from accel_dask.model.principal import Claims
from accel_dask.model.tenant import Quota, Tenant, User, tenant_path

Declared = Tenant | User | Dataset | SqlView | Endpoint | Role | IdentityProvider

DATASET_STATE: Final = ("hold", "automatic_rollups")
"""The fields of `Dataset` that change at run time and are not part of a configuration."""
MAX_BATCH: Final = 240
"""The maximum number of changes in one transaction.

etcd allows `MAX_TRANSACTION_OPS` conditions in a transaction, and each change needs up to two.
"""
_KINDS: Final[tuple[type[Declared], ...]] = (
    Tenant, Dataset, SqlView, Endpoint, Role, IdentityProvider, User,
)  # fmt: skip
"""The kinds of records in dependency order. A record refers only to earlier kinds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredUser:
    """A user in a configuration."""

    record: User
    """The record to store if the user does not exist yet."""
    token: str = field(default="", repr=False)
    """The user's token, or an empty string if it is known only in hashed form."""
    is_token_managed: bool = False
    """Whether `token` also replaces the token of an existing user."""
    roles: tuple[str, ...] | None = None
    """The user's roles. If None, the user must exist, and keeps the current roles."""
    claims: Claims | None = None
    """The user's claims. With None, an existing user keeps the current claims."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """The tenants, users, roles, views, endpoints and datasets that a cluster should have."""

    tenants: tuple[Tenant, ...] = ()
    users: tuple[DeclaredUser, ...] = ()
    datasets: tuple[Dataset, ...] = ()
    views: tuple[SqlView, ...] = ()
    endpoints: tuple[Endpoint, ...] = ()
    roles: tuple[Role, ...] = ()
    providers: tuple[IdentityProvider, ...] = ()
    without_quota: frozenset[str] = frozenset()
    """The tenants that declare no quota. Their current quota is kept unless `prune` is set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Policy:
    """Options that control how a configuration is applied."""

    prune: bool = False
    """Whether to delete the records that are not declared."""
    tenants: frozenset[str] = frozenset()
    """The tenants to include, or empty for all. Other tenants are neither compared nor changed."""
    now_ms: int = 0
    keep_old_ms: int = 0
    """How long a replaced token remains valid after `now_ms`."""

    def covers(self, record: Declared) -> bool:
        return not self.tenants or record.tenant in self.tenants


@dataclass(frozen=True, slots=True)
class Difference:
    """A record before and after a change. A side is None if the record does not exist."""

    before: Declared | None
    after: Declared | None

    @property
    def record(self) -> Declared:
        record = self.after or self.before
        assert record is not None
        return record

    @property
    def changes_token(self) -> bool:
        """Whether this change creates a user, deletes a user or replaces a user's token."""
        before, after = self.before, self.after
        if isinstance(before, User) and isinstance(after, User):
            return before.token_sha256 != after.token_sha256
        return isinstance(self.record, User)

    @property
    def lifted_restrictions(self) -> list[str]:
        """The restrictions that this change removes from a role, such as a row policy."""
        if not isinstance(self.before, Role) or not isinstance(self.after, Role):
            return []
        role = f"role {self.after.tenant}.{self.after.name}"
        allows_sql = self.before.endpoints_only and not self.after.endpoints_only
        return [f"endpoints_only from {role}"] * allows_sql + [
            f"{restriction} on {new.table} from {role}"
            for old, new in product(self.before.grants, self.after.grants)
            if folded(old.table) == folded(new.table)
            for restriction in old.lifted_by(new)
        ]

    @property
    def change(self) -> Put | Delete:
        return Put(self.after) if self.after else Delete(self.record.path)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The changes that are needed to make a cluster match a configuration."""

    configuration: Configuration
    policy: Policy
    differences: tuple[Difference, ...]
    """The changes, ordered so that no user or dataset ever exists without its tenant."""
    undeclared: tuple[Declared, ...]
    """The undeclared records that are kept. Pruning would delete them."""
    undeclared_quotas: tuple[str, ...]
    """The tenants that keep their current quota because the configuration declares none.

    With `Policy.prune`, these quotas would be reset to the default.
    """
    version: str
    """A hash of the affected tenants' current state, used to detect concurrent changes."""


def declared_records(view: ClusterView, policy: Policy) -> list[Declared]:
    """Return the records of a configuration that `policy` covers.

    Uploaded datasets are omitted, because they are users' data and not part of a configuration.
    """
    uploaded = {dataset.path for dataset in uploaded_datasets(view, policy)}
    records = (record for kind in _KINDS for record in view.records(kind))
    return [record for record in records if policy.covers(record) and record.path not in uploaded]


def uploaded_datasets(view: ClusterView, policy: Policy) -> list[Dataset]:
    """Return the datasets that users have uploaded to the tenants that `policy` covers."""
    return [one for one in view.records(Dataset) if policy.covers(one) and upload_of(one)]


def plan_changes(view: ClusterView, configuration: Configuration, policy: Policy) -> Plan:
    """Compare `configuration` with the cluster, and return the changes without validating them."""
    kept = {
        name: tenant
        for tenant in view.records(Tenant)
        if (name := tenant.tenant) in configuration.without_quota
        and tenant.quota != Quota()
        and not policy.prune
    }
    wanted: list[Declared] = [
        *(kept.get(tenant.tenant, tenant) for tenant in configuration.tenants),
        *(_dataset_after(view, dataset) for dataset in configuration.datasets),
        *configuration.views,
        *configuration.endpoints,
        *configuration.roles,
        *configuration.providers,
        *(
            with_access(_user_after(view, user, policy), user.roles, user.claims)
            for user in configuration.users
        ),
    ]
    wanted = [record for record in wanted if policy.covers(record)]
    paths = {record.path for record in wanted}
    existing = declared_records(view, policy)
    # An uploaded dataset is deleted only together with its tenant.
    existing += [
        one for one in uploaded_datasets(view, policy) if tenant_path(one.tenant) not in paths
    ]
    existing.sort(key=lambda record: _KINDS.index(type(record)))
    undeclared = [record for record in existing if record.path not in paths]
    # Deletions come first, because they free names and memory. Users lose their access first.
    differences = [Difference(record, None) for record in reversed(undeclared) if policy.prune]
    compared = (Difference(view.find(type(record), record.path), record) for record in wanted)
    differences += [one for one in compared if one.before != one.after]
    tenants = {record.tenant for record in wanted}
    affected = [record for record in existing if policy.prune or record.tenant in tenants]
    return Plan(
        configuration=configuration,
        policy=policy,
        differences=tuple(differences),
        undeclared=() if policy.prune else tuple(undeclared),
        undeclared_quotas=tuple(kept),
        version=digest([(record.KIND, _without_state(record)) for record in affected])[:16],
    )


def _without_state(record: Declared) -> Declared:
    if isinstance(record, Dataset):
        return replace(record, hold=None, automatic_rollups=())
    return record


def _dataset_after(view: ClusterView, dataset: Dataset) -> Dataset:
    previous = view.dataset(dataset.dataset_id)
    if previous is not None and _without_state(previous) == dataset:
        return previous
    held = replace(dataset, hold=previous.hold) if previous else dataset
    return with_automatic_rollups(held, previous)


def _user_after(view: ClusterView, user: DeclaredUser, policy: Policy) -> User:
    wanted, previous = user.record, view.find(User, user.record.path)
    if previous is None or previous.tenant != wanted.tenant:
        return wanted
    if not user.is_token_managed:
        return previous
    if previous.token_sha256 == wanted.token_sha256:
        return replace(previous, verifiers=wanted.verifiers)
    return previous.rotated(user.token, policy.now_ms, policy.keep_old_ms)


def plan_errors(view: ClusterView, plan: Plan) -> Iterator[tuple[Declared, FieldError]]:
    """Validate each changed record, and yield every error with its record and field.

    Each record is validated as if all other changes had been applied. One plan can therefore move
    memory from one tenant to another.
    """
    final = apply_commit(view, _commit(plan.differences, ()))
    yield from _shared_tokens(final, plan)
    for user in plan.configuration.users:
        if (
            user.roles is None
            and plan.policy.covers(user.record)
            and not view.get(user.record.path)
        ):
            message = (
                f"The new user {user.record.name} needs the key 'roles'. List roles of the tenant "
                "or the built-in role reader or admin. For no access, write `roles: []`."
            )
            yield user.record, ((), ConfigError(message))
    for difference in plan.differences:
        if (record := difference.after) is not None:
            others = final.changed(final.revision, {record.path: view.get(record.path)})
            for error in _errors(others, record):
                yield record, error
    changed = (difference.record for difference in plan.differences)
    for tenant in sorted({one.tenant for one in changed if not isinstance(one, Tenant | User)}):
        yield from access_errors(view, final, tenant)


def _shared_tokens(final: ClusterView, plan: Plan) -> Iterator[tuple[Declared, FieldError]]:
    """Yield an error for each changed user whose token would also be valid for another user.

    A client can log in with a token alone, so a shared token could expose the other user's data.
    """
    now_ms = plan.policy.now_ms
    owners = Counter(one for user in final.records(User) for one in set(user.token_hashes(now_ms)))
    for user in (difference.after for difference in plan.differences):
        if isinstance(user, User) and any(owners[one] > 1 for one in user.token_hashes(now_ms)):
            error = ConfigError(
                f"User {user.name} has the same token as another user. A token identifies its "
                "user, so generate a separate token for each user."
            )
            yield user, ((), error)


def _errors(view: ClusterView, record: Declared) -> Iterator[FieldError]:
    if isinstance(record, Dataset):
        yield from dataset_errors(view, record)
    elif isinstance(record, User):
        roles: Check = (("roles",), partial(check_roles, view, record))
        yield from failures([((), partial(check_user, view, record)), roles])
    elif isinstance(record, IdentityProvider):
        yield from provider_errors(view, record)
    elif isinstance(record, Role | SqlView | Endpoint):
        yield from failures([((), partial(require_tenant, view, record.tenant))])
    else:
        yield from failures([((), partial(check_tenant_name, record.tenant))])
        fits: Check = (("quota",), partial(quota_commit, view, record))
        yield from list(quota_errors(view, record)) or failures([fits])


def apply_plan(store: StateStore, plan: Plan) -> None:
    """Validate `plan` and write its changes, in one transaction if possible.

    A plan that is too large for one transaction is split into several. An interruption can then
    leave the plan partly applied. To finish, apply the configuration again.

    Raises:
        ConcurrentChange: If an affected tenant was changed after `plan` was made.
        ConfigError, QuotaExceeded: If the plan is invalid; see `plan_errors`.
    """
    total = len(plan.differences)
    while plan.differences:
        plan = retry_on_conflict(store, partial(_apply_batch, store, plan, total))


def _apply_batch(store: StateStore, expected: Plan, total: int, view: ClusterView) -> Plan:
    """Write as many changes as fit into a transaction, and return a plan for the remaining ones."""
    # Plan again, because the master may have changed holds, automatic rollups or reservations.
    plan = plan_changes(view, expected.configuration, expected.policy)
    if plan.version != expected.version:
        done = total - len(expected.differences)
        raise ConcurrentChange(
            "Another command changed the same tenants at the same time. "
            + (f"Only {done} of {total} changes were applied." if done else "Nothing was applied.")
            + " Review the differences with `accel-dask diff`, and apply the files again."
        )
    for _, (_, error) in plan_errors(view, plan):
        raise error
    batch = _first_batch(plan.differences)
    if not batch:
        return plan
    commit = _commit(batch, _requirements(view, batch))
    commit = replace(commit, changes=(*commit.changes, *deletion_markers(view, commit.changes)))
    commit_records(store, commit, idempotent=True)
    return plan_changes(apply_commit(view, commit), plan.configuration, plan.policy)


def _first_batch(differences: Sequence[Difference]) -> Sequence[Difference]:
    size = 0
    for count, difference in enumerate(differences[:MAX_BATCH]):
        size += len(encode(difference.after))
        if count and size > MAX_REQUEST_BYTES // 2:
            return differences[:count]
    return differences[:MAX_BATCH]


def _requirements(view: ClusterView, batch: Sequence[Difference]) -> tuple[Requirement, ...]:
    # A range comparison does not detect deletions, so each record and its tenant is also listed.
    paths: dict[Path, None] = {}
    for difference in batch:
        paths.update({difference.record.path: None, tenant_path(difference.record.tenant): None})
    has_quota = any(isinstance(difference.after, Tenant) for difference in batch)
    return (
        *(UnchangedUnder((kind.KIND,), view.revision) for kind in _KINDS),
        *(unchanged(view, path) for path in paths),
        *(promises_unchanged(view) if has_quota else ()),
    )


def _commit(differences: Sequence[Difference], requirements: tuple[Requirement, ...]) -> Commit:
    changes = tuple(difference.change for difference in differences)
    return Commit(requirements=requirements, changes=changes, because="apply a configuration")
