"""The types of the IDs that identify records."""

from __future__ import annotations

from typing import NamedTuple, NewType

TenantId = NewType("TenantId", str)
EpochNumber = NewType("EpochNumber", int)
"""An epoch's number. Numbers start at 1 for each dataset and are never reused."""
ShardId = NewType("ShardId", str)
"""A hash of everything that determines a shard's content, as 32 hexadecimal digits."""
WorkerId = NewType("WorkerId", str)
"""A host's ID. It is unique in the cluster, and is also the name of the host's Dask worker."""
GatewayId = NewType("GatewayId", str)
Revision = NewType("Revision", int)
"""A metastore revision. Revisions increase monotonically."""

Path = tuple[str, ...]
"""The key of a record: its kind, followed by the names that identify it."""


class ExecutorId(NamedTuple):
    """One generation of a tenant's executor on a host."""

    worker: WorkerId
    tenant: TenantId
    generation: int


class DatasetId(NamedTuple):
    """A dataset's full name."""

    tenant: TenantId
    name: str

    def __str__(self) -> str:
        return f"{self.tenant}.{self.name}"


def epoch_segment(number: int) -> str:
    """Pad `number` to 20 digits for use in a path, so that paths sort in numerical order."""
    return f"{number:020d}"
