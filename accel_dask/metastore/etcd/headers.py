"""Detects etcd members that belong to another cluster or return outdated data."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from typing import Any

from accel_dask.errors import StoreMismatch


@dataclass(frozen=True, slots=True)
class Floor:
    """The highest revision and Raft term seen so far. A response with lower values is outdated."""

    revision: int = 0
    raft_term: int = 0


class HeaderGuard:
    """Tracks the cluster ID and the highest revision and Raft term seen in any response."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._cluster_id = 0
        self._floor = Floor()

    @property
    def cluster_id(self) -> int:
        """The cluster ID, or 0 before the first response."""
        return self._cluster_id

    def floor(self) -> Floor:
        """Return the highest revision and Raft term seen so far.

        Call this method before sending a request, and later pass the result to `check` together
        with the response. If it were called after sending, the response to a later request could
        already have raised these values. `check` would then reject a valid response as outdated.
        """
        return self._floor

    def check_cluster(self, header: Any, address: str) -> None:
        """Raise `StoreMismatch` if the cluster ID has changed since etcd's first response."""
        with self._lock:
            if not self._cluster_id:
                self._cluster_id = header.cluster_id
        if header.cluster_id != self._cluster_id:
            raise StoreMismatch(
                f"{address} belongs to etcd cluster {header.cluster_id:x}, but the other "
                f"members belong to {self._cluster_id:x}. Check [store] endpoints, and check that "
                "this member uses the right data directory."
            )

    def check(self, header: Any, floor: Floor, address: str) -> None:
        """Raise `StoreMismatch` if a response is from another cluster or is outdated.

        A response is outdated if its revision or Raft term is lower than that of `floor`. Use this
        check only for linearizable requests, which must see the latest data.
        """
        self.check_cluster(header, address)
        if header.revision < floor.revision:
            raise StoreMismatch(
                f"etcd member {address} is at revision {header.revision}, but revision "
                f"{floor.revision} was seen earlier. The member's history was rolled back. If "
                "you restored a backup, restart this process."
            )
        if header.raft_term < floor.raft_term:
            raise StoreMismatch(
                f"etcd member {address} returned an outdated response: it is in raft term "
                f"{header.raft_term}, but term {floor.raft_term} was seen earlier. The member "
                "is cut off from its cluster, or its history was rolled back."
            )
        with self._lock:
            self._floor = Floor(
                max(self._floor.revision, header.revision),
                max(self._floor.raft_term, header.raft_term),
            )
