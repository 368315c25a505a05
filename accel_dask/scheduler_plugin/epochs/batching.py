"""Batches a tenant's concurrent publishes, so that one new executor serves all of them.

Every new executor attaches all of the tenant's shards on its host. Starting one executor per
published dataset would therefore take time quadratic in the number of datasets.

The functions in this module have no side effects.
"""

from __future__ import annotations

from itertools import chain, islice
from typing import Final

from accel_dask.model.datasets.dataset import PublishRequest
from accel_dask.model.datasets.epoch import Epoch, EpochState
from accel_dask.model.views.indexes import PLANS_BY_TENANT
from accel_dask.scheduler_plugin.round import Round, is_loaded

_MIN_BATCH: Final = 4
"""The minimum number of concurrent publishes for batching.

A loaded epoch waits for a batch only if its tenant is publishing at least this many other datasets.
The batch then shares one new executor. Without this minimum, a single large refresh could delay a
small one.
"""
_SECONDS_EACH: Final = 1.0
_MAX_BATCH: Final = 30
_SHARE_OF_STALENESS: Final = 0.1


def waits_for_batch(round_: Round, epoch: Epoch) -> bool:
    """Return whether `epoch`, which has finished loading, should wait for other publishes.

    Waiting lets one new executor serve several new epochs of the same tenant. If N other datasets
    are being published, the tenant's executor is replaced at most once every N seconds. The wait
    never exceeds the dataset's `max_staleness`.
    """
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
    others = sum(1 for _ in islice(chain(requested, loading), _MAX_BATCH))
    if others < _MIN_BATCH:
        return False
    validating = (e for e in view.records(Epoch, tenant) if e.state is EpochState.VALIDATING)
    if any(all((e.dataset, e.number) not in p.by_epoch for p in plans) for e in validating):
        return False  # A new generation is about to be planned anyway.
    max_staleness, newest = (
        dataset.max_staleness_seconds,
        max(plans, key=lambda plan: plan.generation),
    )
    seconds = min(others * _SECONDS_EACH, max_staleness * _SHARE_OF_STALENESS)
    return not round_.ages.exceeds(newest.path, seconds) and not round_.ages.exceeds(
        epoch.path, max_staleness
    )
