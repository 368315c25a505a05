"""Installs the Helm chart on a Kubernetes node. The tests share one release and run in order."""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from deploy_images import IMAGE, NEXT_IMAGE, NEXT_VERSION, PAUSE_IMAGE, docker_with_images
from deploy_kubernetes import kubernetes_node
from deploy_runtime import DEPLOY, LOGS, SECONDS, TOOLS, poll, run, save_log, succeeds
from deploy_scenario import Site, no_query_fails

pytestmark = pytest.mark.deploy

CHART = DEPLOY / "helm/accel-dask"
MASTERS = [f"accel-master-{number}" for number in range(3)]
SOURCES = Path("/run/sources")
SMALL = {"resources": {"requests": {"cpu": "100m", "memory": "256Mi"}}}
VALUES = {
    "master": SMALL,
    "gateway": SMALL,
    "worker": {"cpu": "200m", "memoryMiB": 2048, "overheadMiB": 1536},
    "storage": {"existingClaim": "storage"},
    "volumes": [{"name": "sources", "persistentVolumeClaim": {"claimName": "sources"}}],
    "volumeMounts": [{"name": "sources", "mountPath": "/sources", "readOnly": True}],
}


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    archive = TOOLS / "images.tar"
    with docker_with_images():
        run("docker", "save", f"--output={archive}", IMAGE, NEXT_IMAGE, PAUSE_IMAGE)
    (LOGS / "pods.log").unlink(missing_ok=True)
    with kubernetes_node(archive):
        archive.unlink()
        # The API server then rejects pods that do not meet the strictest security standard.
        run(
            "kubectl", "label", "namespace/default", "pod-security.kubernetes.io/enforce=restricted"
        )
        create_volumes()
        masters = ",".join(f"{master}.accel-master" for master in MASTERS)
        init = ("cluster", "init", "/run/accel", "--shared", f"--master={masters}")
        run(sys.executable, "-m", "accel_dask.cli", *init, "--address=accel.default.svc")
        run("kubectl", "create", "secret", "generic", "accel", "--from-file=/run/accel/shared")
        try:
            helm("install", "--values=-", stdin=json.dumps(VALUES))
            address = run("kubectl", "get", "service/accel", "-o=jsonpath={.spec.clusterIP}")
            command = ("kubectl", "exec", "-i", "service/accel", "--", "accel-dask")
            site = Site(command, SOURCES, f"host={address} port=15432")
            site.create_dataset(replicas=2)
            yield site
        finally:
            save_logs()


def create_volumes() -> None:
    """Create the volumes that a storage class would provide, and the volumes that pods share."""
    for claim in ("sources", "storage", *(f"data-{master}" for master in MASTERS)):
        directory = Path("/run", claim)
        directory.mkdir()
        os.chown(directory, 10001, 10001)
        access = {"accessModes": ["ReadWriteOnce"]}
        volume = {
            "capacity": {"storage": "4Gi"},
            "hostPath": {"path": str(directory)},
            "claimRef": {"namespace": "default", "name": claim},
        }
        create("PersistentVolume", claim, access | volume)
    for claim in ("sources", "storage"):
        create("PersistentVolumeClaim", claim, access | {"resources": {"requests": {"storage": 1}}})


def create(kind: str, name: str, spec: dict[str, object]) -> None:
    manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    run("kubectl", "create", "--filename=-", stdin=json.dumps(manifest))


def helm(action: str, *options: str, stdin: str = "") -> None:
    run(
        "helm",
        action,
        "accel",
        CHART,
        "--wait",
        f"--timeout={SECONDS - 30}s",
        *options,
        stdin=stdin,
    )


def save_logs() -> None:
    save_log("pods", "kubectl", "get", "events")
    selector = "--selector=app.kubernetes.io/instance=accel"
    save_log("pods", "kubectl", "logs", selector, "--prefix", "--timestamps", "--tail=-1")


def delete_pod(pod: str) -> None:
    """Delete a pod without time to drain, and wait until its replacement is ready."""
    save_logs()
    run("kubectl", "delete", "pod", pod, "--grace-period=1")
    poll(lambda: succeeds("kubectl", "wait", f"pod/{pod}", "--for=condition=Ready"), pod)


def test_published_dataset_is_served(site: Site) -> None:
    assert site.count() == site.rows
    site.wait_until_healthy()
    shards = run(
        "kubectl", "exec", "accel-worker-0", "--", "df", "--output=fstype,size", "/dev/shm"
    )
    assert shards.split()[-2:] == ["tmpfs", str(2048 * 1024)]


def test_publish_succeeds_after_leader_is_deleted(site: Site) -> None:
    with no_query_fails(site):
        delete_pod(site.leader())
        site.publish_more_rows()
        site.wait_until_healthy()


def test_replicas_return_after_worker_is_deleted(site: Site) -> None:
    with no_query_fails(site):
        # The second deletion leaves only the replicas that the first worker has loaded again.
        delete_pod("accel-worker-0")
        delete_pod("accel-worker-1")
        site.wait_until_healthy()


def test_upgrade_fails_no_query(site: Site) -> None:
    save_logs()
    with no_query_fails(site):
        helm("upgrade", "--reuse-values", f"--set=image.tag={NEXT_VERSION}")
        poll(lambda: site.versions() == [NEXT_VERSION] * 7, "the old pods to end")
        site.publish_more_rows()
    site.wait_until_healthy()


def test_number_of_etcd_members_cannot_change(site: Site) -> None:
    upgrade = ("helm", "upgrade", "accel", CHART, "--reuse-values", "--dry-run=server")
    assert succeeds(*upgrade, "--set=master.replicas=3")
    assert not succeeds(*upgrade, "--set=master.replicas=5")


def test_backup_is_restored_without_the_source(site: Site) -> None:
    def lose_memory_and_etcd() -> None:
        save_logs()
        run("helm", "uninstall", "accel")
        pods = ("pods", "--selector=app.kubernetes.io/instance=accel")
        run("kubectl", "delete", *pods, "--grace-period=1")
        for master in MASTERS:  # A storage class would instead provide new volumes.
            shutil.rmtree(f"/run/data-{master}/data")
        helm("install", "--values=-", stdin=json.dumps(VALUES))
        address = run("kubectl", "get", "service/accel", "-o=jsonpath={.spec.clusterIP}")
        site.addresses = f"host={address} port=15432"

    site.recover_from(lose_memory_and_etcd, Path("/run/storage"))
