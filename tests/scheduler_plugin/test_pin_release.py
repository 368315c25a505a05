"""A temporary cluster releases its pins at every source that responds when it shuts down."""

from __future__ import annotations

import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from simulated_world import World, make_dataset
from test_controller import FakeSource

from accel_dask.connectors import registry
from accel_dask.errors import SourceUnavailable
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.scheduler_plugin.epochs.pin_release import release_pins


def test_only_the_clusters_own_pins_are_released() -> None:
    world = World().begin()
    flights, away, hanging = (make_dataset(name=name) for name in ("flights", "away", "hanging"))
    world.declare(flights, away, hanging)
    source = FakeSource(
        pins={"accel-c-acme-flights-1": 1, "accel-c-acme-flights-2": 1, "accel-d-acme-flights-1": 1}
    )
    released = threading.Event()

    def open_source(dataset: Dataset) -> FakeSource:
        if dataset == away:
            raise SourceUnavailable("the catalog is gone")
        if dataset == hanging:
            released.wait(20)
        return source

    release_pins(world.view, open_source, seconds=0.5)
    assert source.pins == {"accel-d-acme-flights-1": 1}
    released.set()


@pytest.mark.parametrize("is_temporary", [True, False])
def test_temporary_cluster_releases_pins_on_shutdown(
    is_temporary: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World().begin()
    flights = make_dataset()
    world.declare(flights)
    world.publish(flights, ["a"])
    source = FakeSource(pins={"accel-c-acme-flights-1": 1})
    monkeypatch.setattr(registry, "open_source", lambda _: source)
    cluster = LocalAccelCluster(LocalOptions(directory=None if is_temporary else tmp_path))
    cluster._mirror = SimpleNamespace(view=world.view, close=lambda: None)  # type: ignore[assignment]
    cluster.close()
    assert bool(source.pins) == (not is_temporary)
