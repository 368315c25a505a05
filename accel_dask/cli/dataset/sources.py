"""What a dataset's source holds, looked at before the dataset is declared."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer
from rich.table import Table

from accel_dask.cli.terminal import console
from accel_dask.errors import (
    ConfigError,
    LoadError,
    NotAcceleratable,
    SchemaUnsupported,
    SnapshotGone,
)
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.rollup import resolve_rollups
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import did_you_mean, quoted
from accel_dask.model.type_names import abbreviated

if TYPE_CHECKING:
    from accel_dask.connectors.describe import SourceDescription

CheckOption = Annotated[bool, typer.Option(help="Look first whether the source has all that.")]
_UNCHANGED: Final = "nothing was changed"
_UNREACHED: Final = f"{_UNCHANGED}; if only the cluster's hosts can read the source, add --no-check"


def look_at_source(dataset: Dataset) -> SourceDescription:
    """What would be loaded, if all that `dataset` says of columns can be done with those there are.

    Raises:
        LoadError, ConfigError: the source cannot be read, at least not from here, or has not the
            columns that the row filter, the sort order or a rollup names.
    """
    try:
        return _look(dataset, None)
    except NotAcceleratable as error:  # it was reached, and the cluster would find the same
        raise type(error)(f"{error}\n{_UNCHANGED}") from error
    except (ConfigError, LoadError) as error:
        raise type(error)(f"{error}\n{_UNREACHED}") from error


def check_snapshot(dataset: Dataset, snapshot: str) -> None:
    """Look whether `snapshot` can be loaded as `dataset` is declared. If the source cannot be read
    from here, the cluster finds out.

    Raises:
        SnapshotGone: the source has no such snapshot (any more).
        NotAcceleratable: it uses a feature that would not be read right.
        SchemaUnsupported: it has not the columns that the declaration names.
    """
    try:
        _look(dataset, snapshot)
    except SchemaUnsupported as error:
        name = dataset.dataset_id
        raise SchemaUnsupported(
            f"{error}\nthe settings of {name} do not fit the columns that snapshot {snapshot} has; "
            f"change them first, as in `accel-dask dataset set {name} sort_by=` or `accel-dask "
            f"dataset rollup {name} --drop NAME`, then publish it again\n{_UNCHANGED}"
        ) from error
    except (SnapshotGone, NotAcceleratable) as error:
        raise type(error)(f"{error}\n{earlier_snapshots(dataset)}\n{_UNCHANGED}") from error
    except (ConfigError, LoadError):
        return


def earlier_snapshots(dataset: Dataset) -> str:
    """Where to find an earlier snapshot of `dataset`, or what to do if there can be none."""
    from accel_dask.connectors.describe import snapshots_of

    name = dataset.dataset_id
    try:
        has_none = not snapshots_of(dataset)
    except (ConfigError, LoadError):  # it cannot be read from here
        has_none = False
    if has_none:
        return keeps_none(name)
    return f"`accel-dask dataset snapshots {name}` lists the snapshots that the source keeps"


def keeps_none(dataset: DatasetId) -> str:
    """What to do about a source that has only its present, as a directory of files."""
    return (
        f"the source of {dataset} keeps no earlier snapshots: write the right data there again "
        f"and publish them. What is served can be kept before files change: accel-dask dataset "
        f"hold {dataset}"
    )


def _look(dataset: Dataset, snapshot: str | None) -> SourceDescription:
    from accel_dask.connectors.describe import describe_source

    with console.status("looking at the source"):
        description = describe_source(dataset, snapshot)
        _check_columns(dataset, description)
    return description


def show_source(description: SourceDescription) -> None:
    """Columns, rows and notices."""
    from accel_dask.scheduler_plugin.status.tables import mib

    table = Table("column", "type")
    for column in description.columns:
        table.add_row(column.name, type_of(column) + ("" if column.nullable else " NOT NULL"))
    console.print(table)
    if not description.files:
        console.print("its rows are read when it is published")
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
    """The column's type, with the zone that its source has times in."""
    return f"{column.type} ({column.zone})" if column.zone else abbreviated(column.type)


def _check_columns(dataset: Dataset, description: SourceDescription) -> None:
    from accel_dask.scheduler_plugin.epochs.sharding import effective_sort

    effective_sort(dataset, description.columns)
    resolve_rollups(dataset.dataset_id, dataset.rollups, description.columns)
    held = {column.name for column in description.columns}
    if dataset.watermark and dataset.watermark not in held:
        raise SchemaUnsupported(
            f"{dataset.dataset_id}: watermark names {dataset.watermark!r}, which the dataset does "
            f"not hold{did_you_mean(dataset.watermark, held)}"
        )
    if dataset.row_filter is not None:
        _check_row_filter(dataset, dataset.row_filter, description)


def _check_row_filter(dataset: Dataset, row_filter: str, description: SourceDescription) -> None:
    """Let the engine bind it, over no rows."""
    import duckdb

    columns = ", ".join(f"{quoted(column.name)} {column.type}" for column in description.columns)
    with duckdb.connect(config={"enable_external_access": "false"}) as engine:
        engine.execute(f"CREATE TABLE data ({columns})")
        try:
            engine.execute(f"SELECT count(*) FROM data WHERE ({row_filter})")  # noqa: S608 - the owner's
        except duckdb.Error as error:
            told = str(error).splitlines()[0]
            raise SchemaUnsupported(f"{dataset.dataset_id}: row_filter: {told}") from error
