"""Which datasets switch together, and the publish that they are in. Pure."""

from __future__ import annotations

from accel_dask.model.cluster import ClusterView
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.set_switch import SetSwitch
from accel_dask.model.ids import DatasetId


def members_of(view: ClusterView, dataset: DatasetId) -> tuple[Dataset, ...]:
    """All datasets of the set that `dataset` is in, by name; itself alone if it is in none."""
    declared = view.dataset(dataset)
    if declared is None or not declared.epoch_set:
        return (declared,) if declared else ()
    others = view.records(Dataset, dataset.tenant)
    return tuple(other for other in others if other.epoch_set == declared.epoch_set)


def switch_of(view: ClusterView, dataset: DatasetId) -> SetSwitch | None:
    """The publish of a set that `dataset` takes part in now."""
    switches = view.records(SetSwitch, dataset.tenant)
    return next((switch for switch in switches if dataset.name in switch.members), None)
