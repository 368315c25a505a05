"""Finds the roles, views and endpoints that a change to the cluster would make invalid.

A role or view can be invalid already, for example after a race between a grant and a publish. Such
an existing problem must not block unrelated changes, so only new problems are reported.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from accel_dask.errors import ConfigError, SchemaIncompatible
from accel_dask.model.access.endpoints import Endpoint
from accel_dask.model.access.roles import NO_DEFINITIONS, Grant, Role, SqlView, TenantAccess
from accel_dask.model.cluster import ClusterView
from accel_dask.model.codec import encode
from accel_dask.model.commit import Commit, Put, UnchangedUnder, unchanged
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.model.sets import members_of
from accel_dask.model.tenant import tenant_path

if TYPE_CHECKING:
    from accel_dask.access.check import Problem

Columns = Mapping[str, Sequence[Column] | None]
"""The columns of each dataset, by dataset name. None means that the columns are unknown."""

MAX_REPORTED: Final = 5
"""The maximum number of problems in one error message."""
MAX_ENDPOINTS: Final = 200
"""The maximum number of endpoints of a tenant."""
MAX_ENDPOINT_BYTES: Final = 16_000
"""The maximum size of an endpoint's record, which every gateway and master keeps in memory."""
_MAX_ENDPOINT_NAME: Final = 55
"""With its prefix, the name of an MCP tool has at most 64 characters."""


def has_definitions(view: ClusterView, tenant: TenantId) -> bool:
    return any(view.names(kind, tenant) for kind in (Role, SqlView, Endpoint))


def current_problems(view: ClusterView, tenant: TenantId) -> list[Problem]:
    """Check the tenant's views and grants against the served columns, and return any problems."""
    definitions, served = view.access_of(tenant), _served_columns(view, tenant)
    return _added(tenant, NO_DEFINITIONS, {}, definitions, served)


def column_names(view: ClusterView, tenant: TenantId, table: str) -> tuple[str, ...] | None:
    """Return the current columns of a dataset or view, or None if the table cannot be read."""
    from accel_dask.access.schema import FullSchema

    schema = FullSchema(tenant, view.access_of(tenant), _served_columns(view, tenant))
    relation = schema.relations.get(folded(table))
    return tuple(column.name for column in relation.columns) if relation else None


def delays_permissions(view: ClusterView, dataset: Dataset) -> bool:
    """Return whether a rejected snapshot of `dataset` could keep outdated permissions in use.

    This applies if the rows of the dataset, or of another member of its epoch set, can decide what
    a restricted user sees. See `Schema.controlling`.
    """
    tenant = dataset.tenant
    if not view.names(Role, tenant):
        return False
    from accel_dask.access.schema import FullSchema

    definitions = view.access_of(tenant)
    full = FullSchema(tenant, definitions, _served_columns(view, tenant))
    members = {dataset.dataset_id, *(m.dataset_id for m in members_of(view, dataset.dataset_id))}
    schemas = (full.restricted_to([role]) for role in definitions.roles)
    return any(members & schema.controlling(schema.relations.values()) for schema in schemas)


def added_problems(before: ClusterView, after: ClusterView, tenant: TenantId) -> list[Problem]:
    """Return the problems that a change to the tenant's roles, views or datasets would add."""
    if not has_definitions(after, tenant):
        return []
    old, new = before.access_of(tenant), after.access_of(tenant)
    was, now = _served_columns(before, tenant), _served_columns(after, tenant)
    problems = _added(tenant, old, was, new, now)
    if not problems and {*was, *old.views} - {*now, *new.views}:
        # Without columns, only table names are checked. This finds a definition that reads a
        # deleted table even if it already has another problem.
        return _added(tenant, old, dict.fromkeys(was), new, dict.fromkeys(now))
    return problems


def column_error(view: ClusterView, tenant: TenantId, new: Columns) -> SchemaIncompatible | None:
    """Return an error if switching to the columns in `new` would break a view or a grant.

    Otherwise, return None. The check assumes that all datasets in `new` switch at the same time.
    """
    if not has_definitions(view, tenant):
        return None
    served = _served_columns(view, tenant)
    changed = [
        f"{tenant}.{name}"
        for name, columns in new.items()
        if columns is not None and _types(columns) != _types(served.get(name) or ())
    ]
    if not changed:
        return None
    # The master must not spend its time on SQL that a tenant's administrator can write.
    definitions = replace(view.access_of(tenant), endpoints={})
    problems = _added(tenant, definitions, served, definitions, {**served, **new})
    if not problems:
        return None
    reasons = " ".join(explain(tenant, problem) for problem in problems[:MAX_REPORTED])
    return SchemaIncompatible(
        f"The columns of {', '.join(changed)} cannot change. {reasons} Change these definitions "
        "with `accel-dask role grant --replace` or `accel-dask view create --replace`, or restore "
        "the columns. Then try again."
    )


def endpoint_commit(view: ClusterView, endpoint: Endpoint, *, may_replace: bool) -> Commit:
    """Return the commit that stores `endpoint`, with the parameter types that can be inferred.

    Raises:
        ConfigError: If the tenant does not exist or the endpoint is invalid. Also raised if the
            endpoint exists and `may_replace` is False.
    """
    from accel_dask.access.check import endpoint_problem
    from accel_dask.access.endpoints import with_inferred_types
    from accel_dask.access.parameters import normalized
    from accel_dask.access.schema import FullSchema

    tenant, label = endpoint.tenant, f"{endpoint.tenant}.{endpoint.name}"
    if view.tenant(tenant) is None:
        raise ConfigError(f"Tenant {tenant} does not exist.")
    check_endpoint_limits(view, endpoint)
    if view.get(endpoint.path) is not None and not may_replace:
        raise ConfigError(f"Endpoint {label} already exists. Replace it, or choose another name.")
    schema = FullSchema(tenant, view.access_of(tenant), _served_columns(view, tenant))
    endpoint = normalized(with_inferred_types(normalized(endpoint), schema))
    check_endpoint_limits(view, endpoint)
    if (problem := endpoint_problem(endpoint, schema)).message:
        raise ConfigError(explain(tenant, problem))
    kinds = (Dataset, SqlView, Endpoint)
    return Commit(
        requirements=(
            unchanged(view, tenant_path(tenant)),
            *(UnchangedUnder((kind.KIND, tenant), view.revision) for kind in kinds),
        ),
        changes=(Put(endpoint),),
        because=f"define endpoint {label}",
    )


def check_endpoint_limits(view: ClusterView, endpoint: Endpoint) -> None:
    """Raise `ConfigError` if `endpoint` has an invalid name, or exceeds a limit."""
    name = endpoint.name
    is_word = name.isidentifier() and name.isascii() and not name.startswith("_")
    if not is_word or len(name) > _MAX_ENDPOINT_NAME:
        raise ConfigError(
            f"{name[:100]!r} is not a valid endpoint name. Use up to {_MAX_ENDPOINT_NAME} letters, "
            "digits and underscores, and start with a letter."
        )
    if (size := len(encode(endpoint))) > MAX_ENDPOINT_BYTES:
        raise ConfigError(
            f"The definition of endpoint {name} has {size:,} bytes, which exceeds the limit of "
            f"{MAX_ENDPOINT_BYTES:,}. Move a part of its statement into a view."
        )
    if len({name, *view.names(Endpoint, endpoint.tenant)}) > MAX_ENDPOINTS:
        raise ConfigError(
            f"Tenant {endpoint.tenant} is at its limit of {MAX_ENDPOINTS} endpoints. Drop one with "
            "`accel-dask endpoint drop`."
        )


def explain(tenant: TenantId, problem: Problem) -> str:
    """Describe `problem` in a sentence that names the affected view, role or endpoint."""
    subject = f"{problem.kind.capitalize()} {tenant}.{problem.name}"
    if problem.kind == Role.KIND:
        subject = f"The grant of role {tenant}.{problem.name} on {problem.table}"
    message = " ".join(problem.message.split())
    return f"{subject} would be invalid: {message}{'' if message.endswith(('.', '?')) else '.'}"


def definition_with(
    definitions: TenantAccess, problem: Problem
) -> Grant | SqlView | Endpoint | None:
    """Return the definition that `problem` refers to, if it is in `definitions`."""
    if problem.kind == Endpoint.KIND:
        return definitions.endpoints.get(problem.name)
    if problem.kind == SqlView.KIND:
        return definitions.views.get(problem.name)
    role = definitions.roles.get(problem.name)
    return next((one for one in role.grants if one.table == problem.table), None) if role else None


def _added(
    tenant: TenantId, old: TenantAccess, was: Columns, new: TenantAccess, now: Columns
) -> list[Problem]:
    """Return a problem for each view or grant in `new` that is invalid.

    Skip a view or grant that was already invalid in `old` and has not changed.
    """
    # Imported lazily because it loads sqlglot and DuckDB, which most commands do not need.
    from accel_dask.access.check import find_problems

    problems = find_problems(tenant, new, now)
    if not problems:
        return []
    # Messages are not compared, because they can list the other columns of a table.
    known = {(one.kind, one.name, one.table) for one in find_problems(tenant, old, was)}
    return [
        one
        for one in problems
        if (one.kind, one.name, one.table) not in known
        or definition_with(old, one) != definition_with(new, one)
    ]


def _served_columns(view: ClusterView, tenant: TenantId) -> dict[str, tuple[Column, ...] | None]:
    epochs = {
        name: view.serving_epoch(DatasetId(tenant, name)) for name in view.names(Dataset, tenant)
    }
    return {name: epoch.columns if epoch else None for name, epoch in epochs.items()}


def _types(columns: Sequence[Column]) -> list[tuple[str, str]]:
    return [(column.name, column.type) for column in columns]
