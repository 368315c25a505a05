"""Track the epochs that a cold executor cannot read, for `accel-dask status`.

A failure is cleared when the same query later succeeds. The success of any other query proves
nothing, because that query may have skipped the broken file. A background check (a *probe*) also
clears the failure once the files are readable again.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from accel_dask.model.ids import ShardId
from accel_dask.model.serving.activity import FAILURE_SECONDS
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.ticket import EpochToken

_PROBE_SECONDS: Final = 1.0


@dataclass(slots=True)
class _Failure:
    reason: str
    sql: str
    shards: frozenset[ShardId]
    failed_at: float
    is_probed: bool = False
    broken_shard: ShardId | None = None
    """The shard that the last background check could not open.

    It is None if no check has run yet, or if all files could be opened. A file that can be opened
    might still be damaged.
    """


class ReadFailures:
    """The most recent read failure of each epoch. Thread-safe."""

    def __init__(
        self, is_readable: Callable[[ShardId], bool], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._is_readable = is_readable
        self._clock = clock
        self._lock = threading.Lock()
        self._failures: dict[str, _Failure] = {}
        self._prober: threading.Thread | None = None
        self._next_probe_at = 0.0

    def reasons(self) -> dict[str, str]:
        """Return the error message for each `dataset@epoch` that cannot be read."""
        with self._lock:
            return {key: failure.reason for key, failure in self._failures.items()}

    def inherit(self, reasons: Mapping[str, str], attachments: Sequence[Attachment]) -> None:
        """Take over the read failures that the previous executor reported.

        This executor keeps reporting each failure until a background check finds that the files are
        readable.
        """
        for key, reason in reasons.items():
            if shards := frozenset(a.shard_id for a in attachments if _key(a) == key):
                self._failures[key] = _Failure(reason, "", shards, -math.inf)

    def failed(self, token: EpochToken, sql: str, reason: str) -> None:
        """Record that the query `sql` failed to read the epoch that `token` identifies."""
        with self._lock:
            known = self._failures.get(_key(token))
            if known is None or known.broken_shard is None:
                shards = frozenset(token.shards)
                self._failures[_key(token)] = _Failure(reason, sql, shards, self._clock())

    def succeeded(self, token: EpochToken, sql: str) -> None:
        """Record that the query `sql` has succeeded.

        This clears any earlier failure of the same query on the epoch that `token` identifies.
        """
        with self._lock:
            known = self._failures.get(_key(token))
            if known is not None and known.sql == sql and known.shards.issubset(token.shards):
                del self._failures[_key(token)]

    def probe_in_background(self) -> None:
        """Start a thread to check whether the unreadable files have become readable.

        Do nothing if there are no failures, or if a check is running or ran recently.
        """
        is_probing = self._prober is not None and self._prober.is_alive()
        if self._failures and not is_probing and self._clock() >= self._next_probe_at:
            self._next_probe_at = self._clock() + _PROBE_SECONDS
            self._prober = threading.Thread(target=self.probe, name="cold-probe", daemon=True)
            self._prober.start()

    def probe(self) -> None:
        """Remove the failures that have been resolved. This blocks on reads from the source."""
        with self._lock:
            failures = tuple(self._failures.items())
        for key, failure in failures:
            if self._is_resolved(failure):
                with self._lock:
                    if self._failures.get(key) is failure:
                        del self._failures[key]

    def _is_resolved(self, failure: _Failure) -> bool:
        if failure.broken_shard is None and failure.is_probed:
            return self._clock() - failure.failed_at > FAILURE_SECONDS
        if failure.broken_shard is not None and not self._is_readable(failure.broken_shard):
            return False
        was_broken = failure.broken_shard is not None
        failure.broken_shard = next((s for s in failure.shards if not self._is_readable(s)), None)
        failure.is_probed = True
        return was_broken and failure.broken_shard is None


def _key(epoch_reference: EpochToken | Attachment) -> str:
    return f"{epoch_reference.dataset}@{epoch_reference.epoch}"
