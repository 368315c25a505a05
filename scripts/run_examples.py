"""Run the notebooks in examples/ on a one-host demo cluster and save their outputs.

`make examples` runs this script. The tests run the notebooks the same way without saving them.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import nbformat
from nbclient import NotebookClient

from accel_dask import admin
from accel_dask.demo.lakehouse import write_lakehouse
from accel_dask.demo.steps import declare
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.local.current import remember
from accel_dask.metastore.records import read_view
from accel_dask.model.datasets.dataset import Dataset

EXAMPLES = Path(__file__).parent.parent / "examples"
_CELL_SECONDS = 300
_PUBLISH_SECONDS = 300.0


@contextmanager
def demo_cluster() -> Iterator[LocalAccelCluster]:
    """Yield a cluster with the demo's tenants and datasets that `connect()` finds by default."""
    before = os.environ.get("ACCEL_HOME")
    with (
        tempfile.TemporaryDirectory(prefix="accel-examples-") as home,
        LocalAccelCluster(LocalOptions()) as cluster,
    ):
        os.environ["ACCEL_HOME"] = home
        try:
            tokens = declare(cluster, write_lakehouse(cluster.directory / "lakehouse"))
            datasets = [one.dataset_id for one in read_view(cluster.store).records(Dataset)]
            requests = [admin.publish(cluster.store, one, by="examples") for one in datasets]
            for requested in requests:
                admin.wait_published(cluster.mirror, requested, _PUBLISH_SECONDS)
            cluster.wait_routed()
            remember(cluster, tokens)
            yield cluster
        finally:
            os.environ.pop("ACCEL_HOME")
            if before is not None:
                os.environ["ACCEL_HOME"] = before


def execute(path: Path) -> Any:
    """Run all cells of the notebook at `path` and return the notebook.

    Raises:
        CellExecutionError: If a cell fails.
    """
    notebook = nbformat.read(path, as_version=4)
    return NotebookClient(
        notebook, timeout=_CELL_SECONDS, resources={"metadata": {"path": str(path.parent)}}
    ).execute()


def main() -> None:
    with demo_cluster():
        for path in sorted(EXAMPLES.glob("*.ipynb")):
            sys.stderr.write(f"executing {path.name}\n")
            found = execute(path)
            nbformat.write(_strip_volatile_output(found), path)


def _strip_volatile_output(notebook: Any) -> Any:
    """Remove execution timestamps and finished progress bars, which differ between runs."""
    for cell in notebook.cells:
        cell.metadata.pop("execution", None)
        if cell.cell_type == "code":
            cell.outputs = [
                one for one in cell.outputs if one.get("data", {}).get("text/html") != ""
            ]
    return notebook


if __name__ == "__main__":
    main()
