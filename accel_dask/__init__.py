"""accel-dask: an in-memory, read-only serving layer above a lakehouse."""

from __future__ import annotations

__version__ = "0.1.0"
