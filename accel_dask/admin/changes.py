"""One change of the records: decided on what is there, written only if that still holds."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypeVar

from accel_dask.errors import CommitConflict, ConfigError
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.records import commit_records, read_view
from accel_dask.model.cluster import ClusterView, Record
from accel_dask.model.commit import Commit, Put, Requirement
from accel_dask.model.ids import Revision

T = TypeVar("T")

COMMIT_SECONDS: Final = 30.0
Decided = tuple[Record, tuple[Requirement, ...]]
"""A record to write, and what it rests on."""


def change(store: StateStore, because: str, decide: Callable[[ClusterView], Decided]) -> Revision:
    """Write what `decide` makes of the records, if what it rests on still holds; else it decides
    again. What others do at the same time is never undone."""

    def attempt(view: ClusterView) -> Revision:
        record, requirements = decide(view)
        commit = Commit(requirements=requirements, changes=(Put(record),), because=because)
        return commit_records(store, commit, idempotent=True)

    return despite_conflicts(store, attempt)


def despite_conflicts(store: StateStore, attempt: Callable[[ClusterView], T]) -> T:
    """Call `attempt` with the newest records until its commit meets no conflict."""
    until = time.monotonic() + COMMIT_SECONDS
    while True:
        try:
            return attempt(read_view(store))
        except CommitConflict:
            if time.monotonic() > until:
                raise


def check_name(kind: str, name: str) -> None:
    if not (name.isidentifier() and name.isascii() and not name.startswith("_")):
        raise ConfigError(
            f"{name!r} cannot name a {kind}: use letters, digits and "
            "underscores, beginning with a letter"
        )
