"""Selects the Iceberg snapshot for a dataset, and orders snapshots in the table's history."""

from __future__ import annotations

from dataclasses import dataclass

from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRefType
from pyiceberg.table.snapshots import Snapshot

from accel_dask.errors import ConfigError, SnapshotGone
from accel_dask.model.datasets.dataset import Dataset

EMPTY_SNAPSHOT = "none"
"""The snapshot ID used for a table that has no snapshots yet."""
TAG_PREFIX = "accel-"
"""The name prefix of the tags that accel-dask creates."""

_SEQUENCED = 2**41
"""An offset that `history_order` adds for snapshots that have a sequence number.

Snapshots without a sequence number are ordered by their Unix time in milliseconds. The offset is
larger than any such time until 2039, so those snapshots sort first.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanInputs:
    """The inputs for planning one snapshot.

    The latest snapshot of a branch is read with the table's current schema. That schema can change
    without a new snapshot. Any other snapshot is read with its original schema.
    """

    dataset: Dataset
    table: Table
    snapshot: Snapshot | None
    schema: Schema
    is_newest: bool
    """Whether this is the current state of the table's main branch."""

    @property
    def where(self) -> str:
        """The dataset and its table, for error messages."""
        return f"{self.dataset.dataset_id} ({self.table_name})"

    @property
    def table_name(self) -> str:
        return ".".join(self.table.name())

    @property
    def snapshot_name(self) -> str:
        return str(self.snapshot.snapshot_id) if self.snapshot else EMPTY_SNAPSHOT


def newest_snapshot(dataset: Dataset, table: Table) -> PlanInputs:
    """Return the latest snapshot of the branch or tag that the dataset follows.

    This is the main branch, unless the `ref` option is set.

    Raises:
        ConfigError: If the branch or tag does not exist.
    """
    name = dataset.source.option("ref") or MAIN_BRANCH
    if name == MAIN_BRANCH:  # an empty table has no ref for its main branch
        newest = table.current_snapshot()
        return PlanInputs(
            dataset=dataset, table=table, snapshot=newest, schema=table.schema(), is_newest=True
        )
    refs = table.metadata.refs
    if name not in refs:
        others = ", ".join(
            sorted({MAIN_BRANCH, *(r for r in refs if not r.startswith(TAG_PREFIX))})
        )
        raise ConfigError(
            f"{dataset.dataset_id}: Table {'.'.join(table.name())} has no branch or tag "
            f"{name!r}. Available: {others}."
        )
    snapshot_id = refs[name].snapshot_id
    if refs[name].snapshot_ref_type is SnapshotRefType.TAG:
        return _planned_by_id(dataset, table, str(snapshot_id), newest_id=str(snapshot_id))
    return PlanInputs(
        dataset=dataset,
        table=table,
        snapshot=table.metadata.snapshot_by_id(snapshot_id),
        schema=table.schema(),
        is_newest=False,
    )


def choose_snapshot(dataset: Dataset, table: Table, wanted: str | None) -> PlanInputs:
    """Return the snapshot with the ID `wanted`, together with its schema.

    If `wanted` is None, the latest snapshot is returned.

    Raises:
        SnapshotGone: If the snapshot does not exist.
        ConfigError: See `newest_snapshot`.
    """
    newest = newest_snapshot(dataset, table)
    if wanted is None or wanted == newest.snapshot_name:
        return newest
    return _planned_by_id(dataset, table, wanted, newest_id=newest.snapshot_name)


def _planned_by_id(dataset: Dataset, table: Table, wanted: str, *, newest_id: str) -> PlanInputs:
    snapshot = table.metadata.snapshot_by_id(int(wanted)) if wanted.isdecimal() else None
    if snapshot is None:
        raise SnapshotGone(
            f"{dataset.dataset_id} ({'.'.join(table.name())}): Snapshot {wanted} does not exist "
            f"or has expired. The latest snapshot is {newest_id}."
        )
    schema = (
        table.schema() if snapshot.schema_id is None else table.schemas().get(snapshot.schema_id)
    )
    if schema is None:
        raise SnapshotGone(
            f"{dataset.dataset_id}: Schema {snapshot.schema_id} of snapshot {wanted} was "
            "removed from the table's metadata. Publish the latest snapshot."
        )
    return PlanInputs(
        dataset=dataset, table=table, snapshot=snapshot, schema=schema, is_newest=False
    )


def history_order(planned: PlanInputs) -> int:
    """Return a number that increases over the table's history.

    The number increases with each new snapshot and with each schema change. It is computed as
    `2**41 + sequence_number * 2**20 + schema_id`.

    Tables in Iceberg format v1 have no sequence numbers, so their number is the Unix time in
    milliseconds. That time is less than `2**41`. The number therefore also increases when a table
    is upgraded from v1 to v2.
    """
    snapshot = planned.snapshot
    if snapshot is None:
        return 0
    if snapshot.sequence_number:
        return _SEQUENCED + snapshot.sequence_number * 2**20 + planned.schema.schema_id
    if planned.is_newest:
        return int(planned.table.metadata.last_updated_ms)
    return int(snapshot.timestamp_ms)
