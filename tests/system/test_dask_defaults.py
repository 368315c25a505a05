"""Dask's diagnostics are reduced unless an operator has configured them."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

_SHOW = """
import dask, distributed
from accel_dask.system.dask_defaults import set_dask_defaults
set_dask_defaults()
for key in ("low-level-log-length", "system-monitor.log-length"):
    print(dask.config.get(f"distributed.admin.{key}"))
print(dask.config.get("distributed.scheduler.dashboard.tasks.task-stream-length"))
"""


def test_configured_length_is_kept_even_if_default(tmp_path: Path) -> None:
    (tmp_path / "dask.yaml").write_text("distributed: {admin: {low-level-log-length: 1000}}")
    chosen = {
        "DASK_CONFIG": str(tmp_path),
        "DASK_DISTRIBUTED__SCHEDULER__DASHBOARD__TASKS__TASK_STREAM_LENGTH": "100000",
    }
    shown = subprocess.check_output([sys.executable, "-c", _SHOW], env=os.environ | chosen)
    assert shown.split() == [b"1000", b"1000", b"100000"]
