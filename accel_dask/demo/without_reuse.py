"""Disables result reuse, so that benchmarks can repeat a query and measure its execution."""

from __future__ import annotations

import os
from typing import Final

WITHOUT_REUSE: Final = {
    "ACCEL_GATEWAY_RESULT_CACHE": "false",
    "ACCEL_MASTER_AUTOMATIC_ROLLUPS": "false",
}
"""The environment variables that disable the result cache and automatic rollups."""


def disable_reuse() -> None:
    """Disable the result cache and automatic rollups in all clusters that this process starts."""
    os.environ.update(WITHOUT_REUSE)
