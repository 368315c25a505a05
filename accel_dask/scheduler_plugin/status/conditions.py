"""The conditions that `accel-dask status` reports.

To add a condition, add a member to `Condition`. Then yield `Condition.NAME.problem(...)` from one
of the checks that are listed in `health.py`. The new condition then appears in the status, the
metric `accel_condition`, the reference documentation and the alert rules. Add a condition only if
an operator can act on it, because every condition makes `accel-dask status --check` fail.

If the condition causes other conditions, or results from them, also add it to `causes.py`.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, unique
from typing import Final

from accel_dask.scheduler_plugin.status_records import Problem, Severity

_ERROR, _WARNING = Severity.ERROR, Severity.WARNING
EVERYTHING: Final = "*"
"""Stands for all subjects in `Problem.affects`."""


@unique
class Condition(Enum):
    """A kind of problem. A member's name is its code, which alert rules and scripts depend on."""

    # Processes
    NO_GATEWAY = _ERROR, "No gateway is serving."
    NO_HOST = _ERROR, "No host is serving."
    NO_LEADER = _WARNING, "No master is the leader, so nothing can be published or reloaded."
    GATEWAY_LOST = _WARNING, "A gateway has crashed or cannot be reached."
    GATEWAY_FROZEN = _WARNING, "A gateway accepts connections but does not respond."
    GATEWAY_UNREGISTERED = _WARNING, "A gateway is running but has lost contact with the metastore."
    HOST_UNREACHABLE = _WARNING, "A gateway cannot reach the executors on a host."
    HOST_DISK_FULL = _WARNING, "A host's shard directory or spill directory is full or read-only."
    HOST_DETACHED = _WARNING, "A host's Dask worker is not connected to the leader's scheduler."
    CLOCK_SKEW = _WARNING, "The clocks of a host and a gateway differ by five seconds or more."
    QUERY_LOG_FAILING = _WARNING, "A gateway cannot write the query log, or has lost rows of it."
    SHARD_STORE_FAILING = _WARNING, "A host cannot read or write the shard store."
    INCOMPATIBLE_VERSION = _ERROR, "Two processes run versions that do not work together."

    # The metastore
    ETCD_NO_QUORUM = _WARNING, "etcd has no quorum, so nothing can be published or repaired."
    ETCD_MEMBER_DOWN = _WARNING, "An etcd member has failed, but the others still form a quorum."
    ETCD_UNREACHABLE = _WARNING, "The master that reports the status cannot reach any etcd member."
    RESTORE_UNFINISHED = _ERROR, "A backup is being restored, or its restore was interrupted."
    ETCD_NOT_COMPACTED = _WARNING, "etcd does not compact its history."

    # Serving
    DATASET_NOT_SERVED = _ERROR, "A dataset has no data, because its first publish failed."
    DATASET_LOST = _ERROR, "Some shards of a dataset are not on any executor."
    DATASET_UNREACHABLE = _ERROR, "Some shards are only on hosts that a gateway cannot reach."
    QUERIES_FAILING = _ERROR, "All recent queries on a dataset have failed on a gateway."
    DATASET_IN_GRACE_PERIOD = _WARNING, "A dataset is served by hosts that cannot reach etcd."
    COLD_SHARDS_UNREADABLE = _ERROR, "The source files of a dataset's cold shards cannot be read."
    SOURCE_UNREADABLE = _WARNING, "The source files of a dataset in memory cannot be read."
    REPLICAS_MISSING = _WARNING, "A dataset has fewer replicas than it was declared with."
    REPAIR_FAILING = _WARNING, "A served shard can be neither copied nor loaded from its source."
    SOME_QUERIES_FAILED = _WARNING, "Some queries recently failed because of a cluster problem."
    ENGINE_BREAKER_OPEN = _WARNING, "A fallback engine receives no queries after repeated failures."
    WRONG_RESULT = _WARNING, "A cached result or a rollup was wrong and has been disabled."
    ROLLUP_MISSING = _WARNING, "A declared rollup could not be built."

    # Placement
    DRAIN_BLOCKED = _WARNING, "The replicas of a draining host cannot move to other hosts."
    REPLICAS_IN_ONE_ZONE = _WARNING, "All replicas of some shards of a dataset are in one zone."
    BUCKETS_SKEWED = (
        _WARNING,
        "One bucket or host has far more of a dataset's rows than the others.",
    )
    TOO_FEW_BUCKETS = _WARNING, "A dataset has fewer buckets than the cluster has hosts."
    BUCKETS_NOT_COLOCATED = _WARNING, "A repair has separated the buckets of colocated datasets."

    # Publishing
    NEVER_PUBLISHED = _WARNING, "A dataset was declared but never published."
    PUBLISH_FAILED = _WARNING, "The latest publish failed, so a dataset serves older data."
    SNAPSHOT_REJECTED = _WARNING, "A snapshot failed a check, so a dataset serves older data."
    PUBLISH_WAITING = _WARNING, "A publish request has been pending for more than a minute."
    PUBLISH_LATE = _WARNING, "A running publish has exceeded the dataset's max_staleness."
    POLL_FAILED = _WARNING, "A dataset's source could not be polled."
    DATA_INCOMPLETE = _WARNING, "A served snapshot might be missing data."
    HOLD_NOT_SERVED = _WARNING, "A dataset is held at a snapshot that it does not serve."
    ONLY_COPY_IN_MEMORY = _WARNING, "A rolled back snapshot might exist only in memory."

    # Configuration
    ABOVE_QUOTA = _WARNING, "A tenant's shards exceed its quota."
    CERTIFICATE_EXPIRING = _WARNING, "A certificate that is in use expires soon or has expired."
    RELOAD_FAILED = _WARNING, "A process cannot use a changed certificate or token file."
    PLAIN_SECRET = _WARNING, "A dataset has a secret that is stored in plain text."

    def __init__(self, severity: Severity, description: str) -> None:
        self.severity = severity
        self.description = description

    def problem(
        self, subject: object, message: str, remedy: str, affects: Iterable[object] = ()
    ) -> Problem:
        """Return an occurrence of this condition.

        Args:
            subject: The affected dataset or component. It becomes a metric label, so it must not
                contain values that keep changing.
            message: The rest of a sentence that begins with `subject`.
            remedy: An instruction or a command.
            affects: The subjects, besides `subject`, whose problems this one can explain.
        """
        return Problem(
            code=self.name,
            severity=self.severity,
            subject=str(subject),
            problem=message,
            advice=remedy,
            affects=tuple(sorted(set(map(str, affects)))),
        )
