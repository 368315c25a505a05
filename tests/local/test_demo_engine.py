"""The demo's last step when no fallback engine is available."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from accel_dask.demo import steps as demo_steps
from accel_dask.demo.lakehouse import Lakehouse
from accel_dask.demo.servers.processes import NotInstalled
from accel_dask.errors import EngineUnavailable
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions


@pytest.mark.parametrize("error", [NotInstalled, EngineUnavailable])
def test_demo_skips_fallback_without_engine(
    error: type[Exception], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start() -> Any:
        raise error("there is no sail on this machine; pip install pysail")

    monkeypatch.setattr(demo_steps, "SailServer", start)
    output = io.StringIO()
    shown = demo_steps.Demo(
        LocalAccelCluster(LocalOptions(directory=tmp_path)), Console(file=output)
    )
    shown._fall_back(Lakehouse(tmp_path))
    assert "there is no sail on this machine" in output.getvalue()
