"""Decides what an upload can change, and which uploaded files are still needed."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

import pyarrow as pa

from accel_dask.access.changes import added_problems
from accel_dask.errors import (
    InvalidQuery,
    PermissionDenied,
    QuotaExceeded,
    SchemaUnsupported,
    UnknownTable,
)
from accel_dask.model.access.endpoints import Endpoint
from accel_dask.model.access.roles import Role, SqlView
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import (
    Change,
    Commit,
    Delete,
    Put,
    UnchangedUnder,
    apply_commit,
    unchanged,
)
from accel_dask.model.datasets.dataset import Dataset, SourceSpec, dataset_path, publish_path
from accel_dask.model.datasets.epoch import HOLDING_STATES, Epoch
from accel_dask.model.datasets.snapshot import table_uuid_of
from accel_dask.model.datasets.uploads import UploadId, parquet_path, upload_of
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.principal import Principal
from accel_dask.model.tenant import tenant_path

_NAME: Final = re.compile(r"[A-Za-z]\w{0,127}", re.ASCII)
_PLAIN_EXTENSIONS: Final = frozenset({"arrow.uuid", "arrow.json"})


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The dataset that a client wants to upload, and whether it may be created or replaced."""

    dataset: DatasetId
    may_create: bool = True
    may_replace: bool = True


def check_right(principal: Principal) -> None:
    """Raise `PermissionDenied` unless `principal` may upload and drop datasets."""
    if principal.impersonator:
        raise PermissionDenied("Datasets cannot be uploaded or dropped on behalf of another user.")
    if not principal.is_admin:
        raise PermissionDenied("Uploading or dropping a dataset requires the role admin.")


def cluster_of(view: ClusterView) -> str:
    """Return the name of the cluster's directory below `upload_dir`."""
    assert view.meta is not None
    return re.sub(r"\W", "_", view.meta.cluster_id, flags=re.ASCII)


def check_target(view: ClusterView, target: Target, max_datasets: int) -> None:
    """Raise an error unless an upload may create or replace the dataset of `target`."""
    tenant, name = target.dataset
    if not _NAME.fullmatch(name):
        raise InvalidQuery(
            f"{name[:200]!r} is not a valid dataset name. Use up to 128 letters, digits and "
            "underscores, and start with a letter."
        )
    for kind in (Dataset, SqlView):
        for other in view.names(kind, tenant):
            if folded(other) == folded(name) and (kind, other) != (Dataset, name):
                raise InvalidQuery(
                    f"The name {name} conflicts with the {kind.KIND} {other}. Choose another name."
                )
    if view.dataset(target.dataset) is None and target.may_create:
        if sum(upload_of(one) is not None for one in view.records(Dataset, tenant)) >= max_datasets:
            raise QuotaExceeded(
                f"Tenant {tenant} has reached its limit of {max_datasets} uploaded datasets. Drop "
                "one of them, or raise gateway.max_uploaded_datasets."
            )
        return
    previous = _uploaded(view, target.dataset)
    if not target.may_replace:
        raise InvalidQuery(
            f"Dataset {name} already exists, and rows cannot be appended to it. To replace all of "
            "its rows, use the mode `replace`."
        )
    if previous.hold is not None:
        raise PermissionDenied(
            f"Dataset {name} is held at a snapshot, so it cannot be replaced. Ask an operator to "
            "remove the hold with `accel-dask dataset release`."
        )


def _uploaded(view: ClusterView, dataset: DatasetId) -> Dataset:
    declared = view.dataset(dataset)
    if declared is None:
        raise UnknownTable(f"Tenant {dataset.tenant} has no dataset {dataset.name[:200]!r}.")
    if upload_of(declared) is None:
        raise PermissionDenied(
            f"Dataset {dataset.name} was not uploaded, so only an operator can replace or delete "
            "it. To upload rows, choose another name."
        )
    return declared


def check_schema(schema: pa.Schema) -> None:
    """Raise `SchemaUnsupported` if storing a column as Parquet would change its meaning.

    The Parquet connector checks everything else when the upload is published.
    """
    if not schema.names:
        raise SchemaUnsupported("The upload has no columns. Send at least one column.")
    if len(set(map(folded, schema.names))) < len(schema.names):
        raise SchemaUnsupported(
            "The upload has columns whose names are equal or differ only in case. Rename them."
        )
    for field in schema:
        kind = field.type
        stored_name = (field.metadata or {}).get(b"ARROW:extension:name", b"")
        extension = getattr(kind, "extension_name", stored_name.decode(errors="replace"))
        if extension and extension not in _PLAIN_EXTENSIONS:
            raise SchemaUnsupported(
                f"Column {field.name!r} has the extension type {extension}, which is not "
                "supported. Convert the column to strings, numbers or timestamps."
            )
        if is_ordered(kind) and "string" not in str(kind.value_type):
            raise SchemaUnsupported(
                f"Column {field.name!r} has ordered categories of type {kind.value_type}, but the "
                "order of categories can be stored only if they are strings. Convert the "
                "categories to strings, or convert the column to a non-categorical type."
            )


def is_ordered(kind: pa.DataType) -> bool:
    """Return whether `kind` is the type of an ordered categorical column."""
    return bool(pa.types.is_dictionary(kind) and kind.ordered)


def is_publishing(view: ClusterView, dataset: DatasetId) -> bool:
    """Return whether a publish of `dataset` is pending or in progress."""
    return view.publish_request(dataset) is not None or view.open_epoch(dataset) is not None


def declaration(view: ClusterView, root: str, upload: UploadId, columns: Iterable[str]) -> Dataset:
    """Return the dataset that reads `upload`. An existing dataset keeps its other settings.

    The columns are listed so that an unsupported column fails the publish instead of being omitted.
    """
    options = (("hive", "false"), ("path", f"{root}/{upload}"))
    source = SourceSpec(connector="parquet", options=options)
    tenant, name = upload.dataset
    previous = view.dataset(upload.dataset) or Dataset(tenant=tenant, name=name, source=source)
    return replace(previous, source=source, columns=tuple(columns))


def guarded(view: ClusterView, dataset: DatasetId, because: str, *changes: Change) -> Commit:
    """Return a commit that fails if the tenant's tables or roles have changed since `view`."""
    paths = (tenant_path(dataset.tenant), dataset_path(dataset), publish_path(dataset))
    return Commit(
        requirements=(
            *(unchanged(view, path) for path in paths),
            *(
                UnchangedUnder((kind.KIND, dataset.tenant), view.revision)
                for kind in (Dataset, SqlView, Endpoint, Role)
            ),
        ),
        changes=changes,
        because=because,
    )


def deletion(view: ClusterView, dataset: DatasetId) -> Commit:
    """Return the commit that deletes an uploaded dataset.

    Raises:
        UnknownTable: If the dataset does not exist.
        PermissionDenied: If it was not uploaded, or a view, endpoint or role depends on it.
    """
    declared, tenant = _uploaded(view, dataset), view.tenant(dataset.tenant)
    # etcd cannot detect a deletion in a range of keys. Concurrent commands notice the rewritten
    # tenant record instead.
    marker = (Put(tenant),) if tenant else ()
    commit = guarded(view, dataset, f"delete dataset {dataset}", Delete(declared.path), *marker)
    users = [
        f"role {role.name}"
        for role in view.records(Role, dataset.tenant)
        if any(folded(grant.table) == folded(dataset.name) for grant in role.grants)
    ]
    problems = added_problems(view, apply_commit(view, commit), dataset.tenant)
    for user in (*users, *(f"{problem.kind} {problem.name}" for problem in problems)):
        raise PermissionDenied(
            f"Dataset {dataset.name} cannot be dropped, because the {user} uses it. Ask an "
            f"operator to change the {user} first."
        )
    return commit


def reads(epoch: Epoch | None, root: str, upload: UploadId) -> bool:
    """Return whether `epoch` was loaded from the files of `upload` below `root`."""
    snapshot = epoch.snapshot_id if epoch else None
    return snapshot is not None and snapshot.table_uuid == table_uuid_of(f"{root}/{upload}")


def without_location(message: str, root: str, upload: UploadId) -> str:
    """Replace the paths of the files of `upload` in `message`. Only operators may see them."""
    # A connector can spell `root` in another way, for example without the scheme of its URL.
    directory = rf"(?:{re.escape(root)}|[^\s('\"]*)/{re.escape(str(upload))}"
    return re.sub(rf"{directory}(?:/\d+\.parquet)?", "the uploaded data", message)


def is_needed(view: ClusterView, root: str, upload: UploadId) -> bool:
    """Return whether the dataset's declaration or one of its epochs refers to `upload`."""
    roots = {root}
    declared = view.dataset(upload.dataset)
    if declared is not None and (current := upload_of(declared)) is not None:
        if current == upload:
            return True
        # Another gateway can have another spelling of the same location.
        roots.add(parquet_path(declared).removesuffix(f"/{current}"))
    epochs = (epoch for epoch in view.epochs_of(upload.dataset) if epoch.state in HOLDING_STATES)
    return any(reads(epoch, one, upload) for epoch in epochs for one in roots)
