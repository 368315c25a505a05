"""Releases a cluster's snapshot pins at the sources when the cluster is shut down permanently."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import closing
from typing import Final

from accel_dask.connectors.base import SnapshotSource
from accel_dask.errors import AccelError
from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.scheduler_plugin.epochs.cleanup import pin_prefix

logger = logging.getLogger(__name__)

_TIMEOUT_SECONDS: Final = 10.0


def release_pins(
    view: ClusterView,
    open_source: Callable[[Dataset], SnapshotSource],
    seconds: float = _TIMEOUT_SECONDS,
) -> None:
    """Remove the cluster's snapshot pins from the sources of all datasets.

    Call this after the cluster's masters have exited. A source is skipped if it does not respond
    within `seconds`. Its pins eventually expire.
    """
    meta = view.meta
    if meta is None:
        return
    threads = []
    for dataset in view.records(Dataset):
        prefix = pin_prefix(meta.cluster_id, dataset.dataset_id)
        threads.append(
            threading.Thread(target=_release, args=(dataset, prefix, open_source), daemon=True)
        )
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + seconds
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))


def _release(
    dataset: Dataset, prefix: str, open_source: Callable[[Dataset], SnapshotSource]
) -> None:
    try:
        with closing(open_source(dataset)) as source:
            for label in source.pinned_labels(prefix):
                source.unpin(label)
    except AccelError as error:
        logger.info(
            "The pins of %s could not be released and will expire in a few days: %s",
            dataset.dataset_id,
            error,
        )
