"""Orders the status's problems so that each root cause precedes its consequences.

One problem explains another if `_CONSEQUENCES` relates their conditions, and if the first has the
same subject as the second or lists that subject in `Problem.affects`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.scheduler_plugin.status.conditions import EVERYTHING, Condition
from accel_dask.scheduler_plugin.status_records import Problem, Severity

_QUERIES: Final = (Condition.QUERIES_FAILING, Condition.SOME_QUERIES_FAILED)
_REPAIRS: Final = (Condition.DATASET_LOST, Condition.REPLICAS_MISSING, Condition.DRAIN_BLOCKED)
_DELAYS: Final = (Condition.PUBLISH_WAITING, Condition.PUBLISH_LATE)
_PUBLISHES: Final = (Condition.DATASET_NOT_SERVED, Condition.PUBLISH_FAILED, *_DELAYS)
_LOST_CONTACT: Final = (
    Condition.NO_GATEWAY,
    Condition.NO_HOST,
    Condition.NO_LEADER,
    Condition.GATEWAY_UNREGISTERED,
    Condition.HOST_UNREACHABLE,
    Condition.HOST_DETACHED,
    Condition.DATASET_UNREACHABLE,
    Condition.DATASET_IN_GRACE_PERIOD,
    *_QUERIES,
    *_REPAIRS,
    *_DELAYS,
)

_CONSEQUENCES: Final[Mapping[Condition, tuple[Condition, ...]]] = {
    Condition.ETCD_NO_QUORUM: _LOST_CONTACT,
    Condition.ETCD_UNREACHABLE: _LOST_CONTACT,
    Condition.GATEWAY_FROZEN: (Condition.NO_GATEWAY,),
    Condition.NO_HOST: (*_QUERIES, *_REPAIRS, *_DELAYS),
    Condition.NO_LEADER: (*_REPAIRS, *_DELAYS),
    Condition.HOST_UNREACHABLE: (Condition.DATASET_UNREACHABLE, *_QUERIES, *_PUBLISHES),
    Condition.HOST_DISK_FULL: (*_REPAIRS, *_PUBLISHES, Condition.ROLLUP_MISSING),
    Condition.REPAIR_FAILING: _REPAIRS,
    Condition.POLL_FAILED: (*_REPAIRS, *_PUBLISHES),
    Condition.COLD_SHARDS_UNREADABLE: (*_QUERIES, *_REPAIRS),
    Condition.SOURCE_UNREADABLE: _REPAIRS,
    Condition.DATASET_LOST: _QUERIES,
    Condition.DATASET_UNREACHABLE: _QUERIES,
}
"""The conditions that each condition can cause. A cause must be listed before its consequences.

If several problems explain the same one, the first in this order is reported as its cause.
"""


def by_cause(findings: Sequence[Problem]) -> tuple[Problem, ...]:
    """Return the problems with `cause` set, and with each root cause before its consequences.

    Root causes that are errors, or that lead to errors, come first. Ties keep their order.
    """
    ranks = {condition.name: rank for rank, condition in enumerate(_CONSEQUENCES)}
    groups: list[list[Problem]] = []
    explained: dict[tuple[str, str], list[Problem]] = {}
    for problem in sorted(findings, key=lambda problem: ranks.get(problem.code, len(ranks))):
        keys = ((problem.code, EVERYTHING), (problem.code, problem.subject))
        if group := next((explained[key] for key in keys if key in explained), None):
            group.append(replace(problem, cause=group[0].code))
        else:
            groups.append(group := [problem])
        for consequence in _CONSEQUENCES.get(Condition[problem.code], ()):
            for subject in (problem.subject, *problem.affects):
                explained.setdefault((consequence.name, subject), group)
    positions = {id(problem): position for position, problem in enumerate(findings)}
    groups.sort(key=lambda group: (all(map(_is_warning, group)), positions[id(group[0])]))
    return tuple(
        problem for cause, *rest in groups for problem in (cause, *sorted(rest, key=_is_warning))
    )


def _is_warning(problem: Problem) -> bool:
    return problem.severity is not Severity.ERROR
