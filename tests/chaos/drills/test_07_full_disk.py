"""Drill 7: another program's file fills the shard directory of one host."""

from __future__ import annotations

import errno
import itertools
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from drill import Drill

from accel_dask.local.cluster import LocalOptions
from accel_dask.model.member import Worker
from accel_dask.model.serving.placement import Placement

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]

FULL, OTHER = "worker-0", "worker-1"


@pytest.fixture
def directory(drill: Drill) -> Iterator[Path]:
    """Start a cluster with the host `FULL`, and return its shard directory, a small tmpfs."""
    cluster = drill.start(LocalOptions(workers=1, host_memory_bytes=2**31))
    drill.lose_host(FULL)
    (path := drill.shard_dir(FULL)).mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=64m,mode=700", "tmpfs", str(path)]
    if subprocess.run(command, check=False).returncode:
        pytest.skip("cannot mount a tmpfs")
    try:
        cluster.start_worker(0)
        cluster.mirror.wait_for(lambda v: any(w.shard_dir_bytes for w in v.records(Worker)), 90)
        yield path
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)


def test_publishes_succeed_on_the_other_host(drill: Drill, directory: Path) -> None:
    cluster = drill.cluster
    sources = [drill.serve("orders"), drill.serve("lines")]  # They must stay on the same host.
    clients = [drill.client(source) for source in sources]
    cluster.start_worker(1)
    cluster.mirror.wait_for(lambda view: OTHER in view.workers, 90)

    foreign = directory / "other-program" / "data"
    foreign.parent.mkdir()
    with (
        foreign.open("wb", buffering=0) as file,
        pytest.raises(OSError, check=lambda error: error.errno == errno.ENOSPC),
    ):
        file.writelines(itertools.repeat(bytes(2**16)))
    for source, client in zip(sources, clients, strict=True):
        row = source.write()
        done = drill.command("publish", source)
        assert done.exit_code == 0, done.output
        client.wait_for(row)
    cluster.mirror.wait_for(
        lambda view: {w for one in view.records(Placement) for w in one.by_host} == {OTHER}, 60
    )
    with foreign.open("ab", buffering=0) as file:  # Take the space that the shards have left.
        file.write(bytes(shutil.disk_usage(directory).free))
    text = drill.expect_status("HOST_DISK_FULL").text("HOST_DISK_FULL")
    assert FULL in text
    assert str(directory) in text

    foreign.unlink()
    drill.expect_status()
    assert [client.errors for client in clients] == [[], []]
