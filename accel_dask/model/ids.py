"""The identifier types with which records refer to each other."""

from __future__ import annotations

from typing import NamedTuple, NewType

TenantId = NewType("TenantId", str)
EpochNumber = NewType("EpochNumber", int)
"""An epoch's number. Numbers start at 1 for each dataset and are never reused."""
ShardId = NewType("ShardId", str)
"""A hash of everything that determines a shard's content, as 32 hexadecimal digits."""
WorkerId = NewType("WorkerId", str)
"""A host's ID, which is the name of its Dask worker and is unique in the cluster."""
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
    """Format `number` as a path segment of 20 digits, so that it sorts numerically."""
    return f"{number:020d}"
