"""The entry point of the Delta Lake connector."""

from __future__ import annotations

from collections.abc import Mapping

from accel_dask.connectors.base import SnapshotSource
from accel_dask.connectors.connector import Connector, Option
from accel_dask.model.datasets.dataset import Dataset


class DeltaConnector(Connector):
    """Reads a Delta Lake table.

    A snapshot is a version of the table, identified by its number.
    """

    requirement = "accel-dask[delta]"
    options = (
        Option(
            "path",
            "The table's directory, which contains `_delta_log`. It can be local or in an object "
            "store: `s3://`, `gs://` or `abfss://`.",
            is_required=True,
            is_path=True,
        ),
    )

    def open(self, dataset: Dataset) -> SnapshotSource:
        from accel_dask.connectors.delta.source import DeltaSource

        return DeltaSource(dataset)

    def claim_directory(self, table_format: str, directory: str) -> Mapping[str, str] | None:
        return {"path": directory} if table_format == "delta" else None
