"""The protocol version, and the rule that decides which versions can run in one cluster.

The protocol covers everything that the cluster's processes exchange: the records in the metastore,
load orders, tickets and frames. Processes whose protocol versions differ by at most 1 work
together. `docs/project/compatibility.md` lists the changes that this rule allows.
"""

from __future__ import annotations

from typing import Final

PROTOCOL: Final = 1
"""The protocol version of this release."""
FIRST_PROTOCOL: Final = 1
"""The protocol version that is assumed if a process's record has none."""


def are_compatible(protocol: int, other: int) -> bool:
    """Return whether processes with these two protocol versions can run in one cluster."""
    return abs(protocol - other) <= 1
