"""Run the examples as users do: on the demo's data, with a cluster that `connect()` finds."""

from __future__ import annotations

import _thread
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any

import psutil
import pytest
from run_examples import EXAMPLES, demo_cluster, execute
from waiting import wait_until

from accel_dask.client import connect
from accel_dask.local.cluster import LocalAccelCluster
from accel_dask.model.serving.executor import Executor

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalAccelCluster]:
    with demo_cluster() as running:
        yield running


def outputs(notebook: Any) -> list[dict[str, Any]]:
    return [one for cell in notebook.cells for one in cell.get("outputs", ())]


def _shown(cell: Any) -> list[dict[str, Any]]:
    """Return a cell's outputs without the transient progress display of long queries."""
    return [one for one in cell.get("outputs", ()) if one.get("data", {}).get("text/html") != ""]


def texts(notebook: Any, kind: str) -> str:
    found = [one["data"].get(kind, "") for one in outputs(notebook) if "data" in one]
    streams = [one["text"] for one in outputs(notebook) if one["output_type"] == "stream"]
    return "\n".join([*found, *(streams if kind == "text/plain" else [])])


def is_busy(cluster: LocalAccelCluster, tenant: str) -> bool:
    """Return whether one of the tenant's executors is using CPU."""
    pids = [one.pid for one in cluster.view.records(Executor) if one.tenant == tenant]
    return any(map(_computes, pids))


def _computes(pid: int) -> bool:
    try:
        return psutil.Process(pid).cpu_percent(0.3) > 20
    except psutil.NoSuchProcess:  # The executor was replaced.
        return False


def test_a_frame_is_interrupted_and_its_query_ends_in_the_executor(
    cluster: LocalAccelCluster,
) -> None:
    with connect(user="skyways", timeout_ms=60_000) as session:
        pairs = session.sql(
            "SELECT count(*) AS n FROM flights a JOIN flights b ON a.day <= b.day "
            "WHERE a.dep_delay + b.dep_delay > 100 AND a.tailnum < b.tailnum"
        )
        wait_until(lambda: not is_busy(cluster, "skyways"), 20)

        def interrupt() -> None:
            wait_until(lambda: is_busy(cluster, "skyways"), 20)
            _thread.interrupt_main()

        usual = signal.signal(signal.SIGINT, signal.default_int_handler)
        interrupter = threading.Thread(target=interrupt)
        try:
            interrupter.start()
            with pytest.raises(KeyboardInterrupt):
                pairs.compute()
            interrupter.join(20)
        finally:
            signal.signal(signal.SIGINT, usual)
        wait_until(lambda: not is_busy(cluster, "skyways"), 5)
        wait_until(lambda: bool(session.receipts(1)), 5)
        assert session.receipts(1)[0]["outcome"] == "QUERY_CANCELLED"
        assert len(session.table("airlines")) == 16, "the executor is free again"


@pytest.mark.parametrize("name", ["flights_dashboard", "noisy_neighbour"])
def test_notebook_runs_with_expected_output(cluster: LocalAccelCluster, name: str) -> None:
    import nbformat

    path = EXAMPLES / f"{name}.ipynb"
    stored, found = nbformat.read(path, as_version=4), execute(path)
    for was, now in zip(stored.cells, found.cells, strict=True):
        assert bool(_shown(was)) == bool(_shown(now)), now.source
        assert not [one for one in was.get("outputs", ()) if one["output_type"] == "error"]
    assert "image/png" in {kind for one in outputs(found) for kind in one.get("data", ())}
    html = texts(found, "text/html")
    assert "from memory" in html, "a preview must show its provenance"
    plain = texts(found, "text/plain")
    if name == "flights_dashboard":
        assert "ResultTooLarge" in plain
        assert "'carrier'?" in plain
    else:
        assert "ran on the fallback engine" in html
        assert "EpochRetired" in plain
        assert "FallbackForbidden" in plain


def test_the_dask_example_runs(cluster: LocalAccelCluster) -> None:
    done = subprocess.run(
        [sys.executable, str(EXAMPLES / "dask_collections.py")],
        capture_output=True, text=True, timeout=120, env=dict(os.environ), check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr[-2000:]
    assert "EWR: 35.9% of all flights" in done.stdout
    assert "partitions, from 01 January 2013" in done.stdout
    assert "Wednesday" in done.stdout
