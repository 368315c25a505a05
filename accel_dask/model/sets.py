"""Lookups for epoch sets. The datasets in a set switch to new epochs together."""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.set_switch import SetSwitch
from accel_dask.model.ids import DatasetId


def members_of(view: ClusterView, dataset: DatasetId) -> tuple[Dataset, ...]:
    """Return the datasets that are in the same epoch set as `dataset`, ordered by name.

    If `dataset` belongs to no set, the result contains only that dataset.
    """
    declared = view.dataset(dataset)
    if declared is None or not declared.epoch_set:
        return (declared,) if declared else ()
    others = view.records(Dataset, dataset.tenant)
    return tuple(other for other in others if other.epoch_set == declared.epoch_set)


def switch_of(view: ClusterView, dataset: DatasetId) -> SetSwitch | None:
    """Return the ongoing publish of the dataset's epoch set, or None if there is none."""
    switches = view.records(SetSwitch, dataset.tenant)
    return next((switch for switch in switches if dataset.name in switch.members), None)
