"""Inspect a source, and check that a dataset's settings match the source's columns."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer
from rich.table import Table

from accel_dask.access.changes import delays_permissions
from accel_dask.admin.datasets import validate_checks
from accel_dask.cli.terminal import console
from accel_dask.errors import (
    ConfigError,
    LoadError,
    NotAcceleratable,
    SchemaUnsupported,
    SnapshotGone,
)
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.rollup import check_rollup_columns
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import did_you_mean, folded, quoted
from accel_dask.sql.types import Type

if TYPE_CHECKING:
    from accel_dask.connectors.describe import SourceDescription

CheckOption = Annotated[
    bool,
    typer.Option(
        help="Validate against the source first. Use --no-check if only the cluster can read the "
        "source."
    ),
]
NoCheckOption = Annotated[
    bool,
    typer.Option(
        "--no-check",
        help="Do not validate against the source first, because only the cluster can read it.",
    ),
]
"""Replaces `CheckOption` in the commands in which --check declares a check."""
_UNCHANGED: Final = "Nothing was changed."
_UNREACHABLE: Final = f"{_UNCHANGED} If only the cluster can read the source, add --no-check."


def inspect_source(dataset: Dataset) -> SourceDescription:
    """Describe the dataset's source, and check the dataset's settings against its columns.

    Raises:
        LoadError, ConfigError: If the source cannot be read from this machine, or lacks a column
            that the row filter, sort order or a rollup uses.
    """
    try:
        return describe_dataset(dataset, None)
    except NotAcceleratable as error:  # The source was reached, so --no-check is no help.
        raise type(error)(f"{error}\n{_UNCHANGED}") from error
    except (ConfigError, LoadError) as error:
        raise type(error)(f"{error}\n{_UNREACHABLE}") from error


def check_snapshot(dataset: Dataset, snapshot: str) -> None:
    """Check that `snapshot` can be loaded with the dataset's current settings.

    The check is skipped if the source cannot be read from this machine.

    Raises:
        SnapshotGone: If the snapshot does not exist.
        NotAcceleratable: If the snapshot uses an unsupported feature.
        SchemaUnsupported: If the snapshot lacks a column that the declaration uses.
    """
    try:
        describe_dataset(dataset, snapshot)
    except SchemaUnsupported as error:
        name = dataset.dataset_id
        raise SchemaUnsupported(
            f"{error}\nThe settings of {name} do not match the columns of snapshot {snapshot}. "
            f"Change the settings, for example with `accel-dask dataset set {name} sort_by=` or "
            f"`accel-dask dataset rollup {name} --drop NAME`, and then publish "
            f"again.\n{_UNCHANGED}"
        ) from error
    except (SnapshotGone, NotAcceleratable) as error:
        raise type(error)(f"{error}\n{snapshot_advice(dataset)}\n{_UNCHANGED}") from error
    except ConfigError, LoadError:
        return


def snapshot_advice(dataset: Dataset) -> str:
    """Return advice on finding an earlier snapshot of `dataset`."""
    from accel_dask.connectors.describe import snapshots_of

    name = dataset.dataset_id
    try:
        has_none = not snapshots_of(dataset)
    except ConfigError, LoadError:  # The source is unreadable from this machine.
        has_none = False
    if has_none:
        return no_history_advice(name)
    return f"Run `accel-dask dataset snapshots {name}` to list the available snapshots."


def no_history_advice(dataset: DatasetId) -> str:
    """Return advice for a source without a snapshot history, such as a directory of files."""
    return (
        f"The source of {dataset} has no snapshot history, so a rollback can return only to the "
        "epochs in the shard store (see shard_store.keep_epochs and max_bytes). For any other "
        "snapshot, restore the data at the source and publish again. To keep serving the current "
        f"data while files change, run: accel-dask dataset hold {dataset}"
    )


def describe_dataset(dataset: Dataset, snapshot: str | None) -> SourceDescription:
    """Describe a snapshot, and check the dataset's settings against it.

    If `snapshot` is None, use the newest snapshot.
    """
    from accel_dask.connectors.describe import describe_source

    with console.status(f"Inspecting the source of {dataset.dataset_id}"):
        description = describe_source(dataset, snapshot)
        _check_columns(dataset, description)
        if snapshot is None:
            _check_described_columns(dataset, description)
        if dataset.checks and snapshot is None:  # A rollback is not checked.
            try:
                validate_checks(dataset, description.columns)
            except ConfigError as error:
                raise SchemaUnsupported(str(error)) from error
    return description


def warn_about_checks(view: ClusterView, dataset: Dataset) -> None:
    """Print a warning if a declared check of `dataset` could delay a revocation of access."""
    if dataset.checks and delays_permissions(view, dataset):
        console.print(
            f"warning: {dataset.dataset_id} or its epoch set decides what restricted users can "
            "read. While a check rejects its snapshots, access that they revoke stays open.",
            style="yellow",
        )


def show_source(description: SourceDescription) -> None:
    """Print the source's columns, size and notices."""
    from accel_dask.scheduler_plugin.status.tables import mib

    table = Table("column", "type")
    for column in description.columns:
        table.add_row(column.name, type_of(column) + ("" if column.nullable else " NOT NULL"))
    console.print(table)
    if not description.files:
        console.print("The row count is not known until the dataset is published.")
    deleted = ""
    if description.deleted_rows is None:
        deleted = ", some of them deleted,"
    elif description.deleted_rows:
        deleted = f", up to {description.deleted_rows:,} of them deleted,"
    if description.files:
        files = counted(description.files, "file")
        size = mib(description.size_bytes)
        console.print(f"{description.rows:,} rows{deleted} in {files}, {size}")
    for notice in description.notices:
        console.print(f"notice: {notice}", style="yellow")


def type_of(column: Column) -> str:
    """Format the column's type, including the source's time zone if it has one."""
    return f"{column.type} ({column.zone})" if column.zone else Type.of(column.type).abbreviated


def _check_columns(dataset: Dataset, description: SourceDescription) -> None:
    from accel_dask.scheduler_plugin.epochs.sharding import distribution_of, effective_sort

    effective_sort(dataset, description.columns)
    distribution_of(dataset, description.columns)
    check_rollup_columns(dataset.dataset_id, dataset.rollups, description.columns)
    names = {column.name for column in description.columns}
    if dataset.watermark and dataset.watermark not in names:
        raise SchemaUnsupported(
            f"{dataset.dataset_id}: the watermark column {dataset.watermark!r} is not in the "
            f"dataset{did_you_mean(dataset.watermark, names)}"
        )
    if dataset.row_filter is not None:
        _check_row_filter(dataset, dataset.row_filter, description)


def _check_described_columns(dataset: Dataset, description: SourceDescription) -> None:
    names = {folded(column.name): column.name for column in description.columns}
    for name, _ in dataset.column_descriptions:
        if folded(name) not in names:
            raise SchemaUnsupported(
                f"{dataset.dataset_id}: The setting column_descriptions.{name} describes a column "
                f"that is not in the dataset{did_you_mean(name, names.values()) or '.'} Correct "
                "the name, or clear the setting."
            )


def _check_row_filter(dataset: Dataset, row_filter: str, description: SourceDescription) -> None:
    """Validate the row filter by running it in DuckDB on an empty table."""
    import duckdb

    columns = ", ".join(f"{quoted(column.name)} {column.type}" for column in description.columns)
    with duckdb.connect(config={"enable_external_access": "false"}) as database:
        database.execute(f"CREATE TABLE data ({columns})")
        try:
            database.execute(f"SELECT count(*) FROM data WHERE ({row_filter})")  # noqa: S608 - the user's own SQL
        except duckdb.Error as error:
            reason = str(error).splitlines()[0]
            raise SchemaUnsupported(
                f"The row_filter of dataset {dataset.dataset_id} is invalid: {reason}"
            ) from error
