"""Load orders for tests, with generous budgets."""

from __future__ import annotations

from pathlib import Path

from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.load_plan import LoadOrder, LoadTask
from accel_dask.model.ids import EpochNumber
from accel_dask.model.tenant import MIB


def load_order(dataset: Dataset, task: LoadTask, directory: Path) -> LoadOrder:
    """Return an order to build the shard file of `task` in `directory`/shards."""
    return LoadOrder(
        tenant=dataset.tenant,
        dataset=dataset.name,
        epoch=EpochNumber(1),
        task=task,
        source=dataset.source,
        shard_dir=str(directory / "shards"),
        spill_dir=str(directory / "spill"),
        memory_bytes=256 * MIB,
        threads=2,
        max_file_bytes=64 * MIB,
    )
