"""The key of a cached result. It consists of a statement and a data version.

Each tenant has its own cache, so the key does not name the tenant. Session settings such as the
dialect and the time zone are not part of the key either. Their effect is already part of the
translated statement.
"""

from __future__ import annotations

from collections.abc import Hashable
from operator import attrgetter
from typing import Final

from msgspec import Struct

from accel_dask.query_planner.plan import FragmentKind, QueryPlan
from flightsql_gateway.pipeline.requests.query import Query

_DISABLED_ROLLUPS: Final = attrgetter("disabled_rollups")


class Statement(Struct, frozen=True, gc=False):
    """The part of a cache key that does not depend on the data."""

    sql: str
    """The statement in DuckDB's SQL, without comments and surrounding whitespace."""
    parameters: bytes
    """The values and types of the parameters, as an Arrow IPC stream."""
    has_definitions: bool = False
    """Whether the SQL has expanded views or grants, which the planner treats differently."""


class DataVersion(Struct, frozen=True):
    """Two independent descriptions of the data that a query reads.

    Two runs of a statement have the same result if either description matches.
    """

    content: Hashable
    """For each dataset, the IDs of the shards that remain after pruning.

    A shard's ID is a hash of its files and columns. This description therefore stays the same if a
    refresh changes only other shards. Pruning always leaves at least one shard, so a change of
    columns is never missed.
    """
    epochs: Hashable
    """For each dataset, the epoch that published the dataset's current rows.

    This description stays the same when shards are merged, because a merge changes no rows.
    """

    def matches(self, other: DataVersion) -> bool:
        return self.epochs == other.epochs or self.content == other.content


def statement_of(query: Query) -> Statement:
    """Return the part of the cache key that comes from `query`."""
    text = query.statement().fingerprint.text
    return Statement(text.strip(" \t\r\n"), query.parameters, query.is_rewritten)


def version_of(plan: QueryPlan, engine: str = "") -> DataVersion:
    """Return the version of the data that `plan` reads.

    If the plan runs on a fallback engine, `engine` identifies that engine.
    """
    epochs, content = [], []
    for used in plan.datasets:
        epochs.append((used.dataset_id, used.same_rows_as or used.epoch, used.snapshot_id))
        content.append((used.dataset_id, used.content))
    fragment = plan.fragments[0]
    if fragment.kind is FragmentKind.OLAP:
        snapshots = (engine, fragment.sql, *epochs)
        return DataVersion(snapshots, snapshots)
    # Disabling a rollup changes the version. This hides the results that come from that rollup,
    # including those that are still being computed.
    disabled = tuple(map(_DISABLED_ROLLUPS, plan.routes))
    return DataVersion((tuple(content), disabled), (tuple(epochs), disabled))
