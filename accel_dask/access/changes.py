"""Finds the roles and views that a change to the cluster would make invalid.

A role or view can be invalid already, for example after a race between a grant and a publish. Such
an existing problem must not block unrelated changes, so only new problems are reported.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from accel_dask.errors import SchemaIncompatible
from accel_dask.model.access.roles import NO_DEFINITIONS, Grant, Role, SqlView, TenantAccess
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.names import folded
from accel_dask.model.sets import members_of

if TYPE_CHECKING:
    from accel_dask.access.check import Problem

Columns = Mapping[str, Sequence[Column] | None]
"""The columns of each dataset, by dataset name. None means that the columns are unknown."""

MAX_REPORTED: Final = 5
"""The maximum number of problems in one error message."""


def definitions_of(view: ClusterView, tenant: TenantId) -> TenantAccess:
    return TenantAccess.of(view.records(Role, tenant), view.records(SqlView, tenant))


def has_definitions(view: ClusterView, tenant: TenantId) -> bool:
    return bool(view.names(Role, tenant) or view.names(SqlView, tenant))


def current_problems(view: ClusterView, tenant: TenantId) -> list[Problem]:
    """Check the tenant's views and grants against the served columns, and return any problems."""
    definitions, served = definitions_of(view, tenant), _served_columns(view, tenant)
    return _added(tenant, NO_DEFINITIONS, {}, definitions, served)


def column_names(view: ClusterView, tenant: TenantId, table: str) -> tuple[str, ...] | None:
    """Return the current columns of a dataset or view, or None if the table cannot be read."""
    from accel_dask.access.schema import FullSchema

    schema = FullSchema(tenant, definitions_of(view, tenant), _served_columns(view, tenant))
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

    definitions = definitions_of(view, tenant)
    full = FullSchema(tenant, definitions, _served_columns(view, tenant))
    members = {dataset.dataset_id, *(m.dataset_id for m in members_of(view, dataset.dataset_id))}
    schemas = (full.restricted_to([role]) for role in definitions.roles)
    return any(members & schema.controlling(schema.relations.values()) for schema in schemas)


def added_problems(before: ClusterView, after: ClusterView, tenant: TenantId) -> list[Problem]:
    """Return the problems that a change to the tenant's roles, views or datasets would add."""
    if not has_definitions(after, tenant):
        return []
    old, new = definitions_of(before, tenant), definitions_of(after, tenant)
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
    definitions = definitions_of(view, tenant)
    problems = _added(tenant, definitions, served, definitions, {**served, **new})
    if not problems:
        return None
    reasons = " ".join(explain(tenant, problem) for problem in problems[:MAX_REPORTED])
    return SchemaIncompatible(
        f"The columns of {', '.join(changed)} cannot change. {reasons} Change these definitions "
        "with `accel-dask role grant --replace` or `accel-dask view create --replace`, or restore "
        "the columns. Then try again."
    )


def explain(tenant: TenantId, problem: Problem) -> str:
    """Describe `problem` in a sentence that names the affected view or role."""
    subject = f"View {tenant}.{problem.name}"
    if problem.kind == Role.KIND:
        subject = f"The grant of role {tenant}.{problem.name} on {problem.table}"
    message = " ".join(problem.message.split())
    return f"{subject} would be invalid: {message}{'' if message.endswith(('.', '?')) else '.'}"


def definition_with(definitions: TenantAccess, problem: Problem) -> Grant | SqlView | None:
    """Return the grant or view that `problem` refers to, if it is in `definitions`."""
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
