"""Listing the copies in a shard store that a running cluster is changing."""

from __future__ import annotations

import os
from pathlib import Path


def copies_in(directory: Path) -> list[Path]:
    """Return the complete copies below `directory`.

    Unlike `Path.rglob`, this tolerates a subdirectory that is deleted during the listing.
    """
    found = (Path(parent, name) for parent, _, names in os.walk(directory) for name in names)
    return [path for path in found if path.suffix == ".shard"]
