"""Kill and freeze random processes while clients run queries and epochs are published.

The cluster has three etcd members and two hosts with two replicas, so every dataset survives the
loss of one host. Each result must match exactly one published epoch, each failed query must carry
one of our error codes, and the cluster must recover when the faults end.
"""

from __future__ import annotations

import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress

import psutil
import pytest
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse, Load, querying, run_query

from accel_dask.errors import AccelError
from accel_dask.local.cluster import LocalAccelCluster, LocalOptions
from accel_dask.model.member import Worker
from accel_dask.model.serving.executor import Executor

pytestmark = [pytest.mark.chaos, pytest.mark.cluster]

TABLE = "facts"
SQL = CHECK.format(table=TABLE)
SECONDS = float(os.environ.get("ACCEL_CHAOS_SECONDS", "90"))
SEED = int(os.environ.get("ACCEL_CHAOS_SEED", "0")) or random.SystemRandom().randrange(10**6)


@pytest.fixture
def cluster() -> Iterator[LocalAccelCluster]:
    with LocalAccelCluster(LocalOptions(masters=3, workers=2)) as running:
        yield running


def test_random_faults_give_no_wrong_result_and_cluster_recovers(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    print(f"ACCEL_CHAOS_SEED={SEED}")
    rng = random.Random(SEED)
    expected = {lakehouse.write(TABLE, 1)}
    token = cluster.create_tenant("chaos")
    cluster.create_dataset(lakehouse.dataset("chaos", TABLE, replicas=2))
    cluster.publish("chaos", TABLE)
    cluster.wait_routed()
    stop = threading.Event()
    published: list[int] = []
    publisher = threading.Thread(
        target=_publish_until, args=(stop, cluster, lakehouse, expected, published)
    )
    results, errors = set(), []
    publisher.start()
    deadline = time.monotonic() + SECONDS
    total = 0
    while time.monotonic() < deadline:
        # Clients reconnect after an error, as real clients do.
        with querying(cluster, "chaos", token, SQL) as load:
            fault = rng.choice(_faults(cluster, rng))
            fault()
            _let_run(load, rng.uniform(0.5, 3))
        results |= set(load.results)
        errors += load.errors
        total += load.total
    stop.set()
    publisher.join(120)
    assert not publisher.is_alive(), "publishing hangs"
    assert results <= expected
    assert all("[" in error and "Traceback" not in error for error in errors), errors
    assert total > SECONDS, "queries must have succeeded throughout"
    assert published, "epochs must have been published throughout"
    final = lakehouse.write(TABLE, 10_000)
    _publish_with_retries(cluster)
    cluster.wait_routed()
    assert run_query(cluster.gateway_urls[0], "chaos", token, SQL, use_cache=False) == [final]
    print(f"{total} results, {len(errors)} typed errors, {len(published)} epochs")


def _let_run(load: Load, seconds: float) -> None:
    until = time.monotonic() + seconds
    wait_until(lambda: bool(load.errors) or time.monotonic() > until)


def _publish_until(
    stop: threading.Event,
    cluster: LocalAccelCluster,
    lakehouse: Lakehouse,
    expected: set[tuple[int, int, int, int]],
    published: list[int],
) -> None:
    version = 1
    while not stop.wait(0.5):
        version += 1
        expected.add(lakehouse.write(TABLE, version, rows=1000 + version))
        try:
            cluster.publish("chaos", TABLE, timeout_seconds=30)
        except AccelError:
            continue  # The epoch failed or timed out, and that was reported.
        published.append(version)


def _publish_with_retries(cluster: LocalAccelCluster) -> None:
    deadline = time.monotonic() + 120
    while True:
        try:
            cluster.publish("chaos", TABLE, timeout_seconds=30)
        except AccelError:
            if time.monotonic() > deadline:
                raise
        else:
            return


def _faults(cluster: LocalAccelCluster, rng: random.Random) -> list[Callable[[], None]]:
    def kill(pid: int) -> Callable[[], None]:
        return lambda: _signal(pid, signal.SIGKILL)

    def freeze(pid: int) -> Callable[[], None]:
        return lambda: _freeze(pid, rng.uniform(0.2, 6))

    faults: list[Callable[[], None]] = []
    pids = cluster.pids()
    faults += [kill(pid) for name, pid in pids.items() if not name.startswith("gateway")]
    faults += [freeze(pid) for name, pid in pids.items() if not name.startswith("gateway")]
    for name, pid in pids.items():
        if name.startswith("worker") and psutil.pid_exists(pid):
            children = _children(pid)
            faults += [kill(child) for child in children]
            faults += [freeze(child) for child in children]
    executors = [e.pid for e in cluster.view.records(Executor) if e.pid]
    faults += [kill(pid) for pid in executors] + [freeze(pid) for pid in executors]
    member = rng.randrange(3)
    faults += [lambda: cluster.etcd.kill(member)] * 2
    return faults


def _children(pid: int) -> list[int]:
    try:
        return [child.pid for child in psutil.Process(pid).children(recursive=True)]
    except psutil.Error:
        return []


def _signal(pid: int, number: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def _freeze(pid: int, seconds: float) -> None:
    _signal(pid, signal.SIGSTOP)
    timer = threading.Timer(seconds, _signal, (pid, signal.SIGCONT))
    timer.daemon = True
    timer.start()


def test_shards_of_lost_host_are_reloaded_elsewhere(
    cluster: LocalAccelCluster, lakehouse: Lakehouse
) -> None:
    expected = lakehouse.write(TABLE, 1)
    token = cluster.create_tenant("single")
    cluster.create_dataset(lakehouse.dataset("single", TABLE, replicas=1))
    cluster.publish("single", TABLE)
    cluster.wait_routed()
    (executor,) = cluster.view.records(Executor)
    lost = executor.worker
    cluster.stop_process(lost, kill=True)
    cluster.mirror.wait_for(
        lambda view: (
            {w.worker for w in view.records(Worker)} == {"worker-0", "worker-1"} - {lost}
            and any(e.worker != lost for e in view.records(Executor))
        ),
        60,
        "an executor on the other host",
    )
    cluster.wait_routed()
    assert run_query(cluster.gateway_urls[0], "single", token, SQL, use_cache=False) == [expected]
