"""When many datasets of a tenant are published at once, they share generations. Pure.

Each generation attaches all that the tenant has on its host, so one for every dataset would cost
the square of their number.
"""

from __future__ import annotations

from itertools import chain, islice
from typing import Final

from accel_dask.model.datasets.dataset import PublishRequest
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.views.indexes import PLANS_BY_TENANT
from accel_dask.scheduler_plugin.round import Round, is_loaded

_MANY: Final = 4
"""Fewer are not waited for: a small refresh should not stand behind a large one."""
_SECONDS_EACH: Final = 1.0
_MOST: Final = 30
_SHARE_OF_STALENESS: Final = 0.1


def waits_for_batch(round_: Round, epoch: Epoch) -> bool:
    """Whether the loaded `epoch` lets others catch up: until its tenant's newest generation is a
    second old for each of them, and no longer than its `max_staleness` can spare."""
    view, tenant = round_.view, epoch.tenant
    dataset = view.dataset(epoch.dataset_id)
    plans = tuple(view.indexed(PLANS_BY_TENANT, tenant))
    if not plans or dataset is None:
        return False
    requested = (
        r for r in view.records(PublishRequest, tenant) if not view.open_epoch(r.dataset_id)
    )
    opened = (e for e in view.records(Epoch, tenant) if e.state is EpochState.LOADING)
    loading = (other for other in opened if not is_loaded(view, other))
    others = sum(1 for _ in islice(chain(requested, loading), _MOST))
    if others < _MANY:
        return False
    validating = (e for e in view.records(Epoch, tenant) if e.state is EpochState.VALIDATING)
    if any(all((e.dataset, e.number) not in p.by_epoch for p in plans) for e in validating):
        return False  # a generation is about to be planned anyway
    promise, newest = dataset.max_staleness_seconds, max(plans, key=lambda plan: plan.generation)
    seconds = min(others * _SECONDS_EACH, promise * _SHARE_OF_STALENESS)
    return not round_.ages.exceeds(newest.path, seconds) and not round_.ages.exceeds(
        epoch.path, promise
    )
