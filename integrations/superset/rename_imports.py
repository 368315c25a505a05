"""Rewrite the modules in a directory to import `accel_dask_superset` instead of `accel_dask`."""

from __future__ import annotations

import re
import sys
from pathlib import Path

for path in Path(sys.argv[1]).rglob("*.py"):
    source = path.read_text(encoding="utf-8")
    path.write_text(re.sub(r"\baccel_dask\b", "accel_dask_superset", source), encoding="utf-8")
