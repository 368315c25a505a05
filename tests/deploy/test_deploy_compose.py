"""Runs deploy/compose.yaml with the real image. The tests share one cluster and run in order."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from deploy_images import IMAGE, NEXT_IMAGE, NEXT_VERSION, docker_with_images
from deploy_runtime import DEPLOY, LOGS, run, save_log
from deploy_scenario import Site, no_query_fails

pytestmark = pytest.mark.deploy

COMPOSE = ("docker-compose", f"--file={DEPLOY}/compose.yaml")
SERVICES = ("master-1", "master-2", "master-3", "worker-1", "worker-2", "gateway-1", "gateway-2")


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    sources = Path("/run/sources")
    sources.mkdir()
    (LOGS / "compose.log").unlink(missing_ok=True)
    with docker_with_images(), pytest.MonkeyPatch.context() as patched:
        patched.setenv("ACCEL_SOURCES", str(sources))
        try:
            run(*COMPOSE, "up", "--wait")
            site = Site(
                (*COMPOSE, "run", "--rm", "-T", "admin"),
                sources,
                "host=127.0.0.1,127.0.0.1 port=15432,15433",
            )
            site.create_dataset(replicas=2)
            yield site
        finally:
            save_log("compose", *COMPOSE, "logs", "--timestamps")
            run(*COMPOSE, "down", "--volumes", "--timeout=0")


def replace_container(service: str) -> None:
    run(*COMPOSE, "up", "--wait", "--no-deps", service)


def delete_container(service: str) -> None:
    save_log("compose", *COMPOSE, "logs", "--timestamps", service)
    run("docker", "rm", "--force", run(*COMPOSE, "ps", "--quiet", service).strip())


def test_published_dataset_is_served(site: Site) -> None:
    assert site.count() == site.rows
    query = ("query", "--user=acme", f"--token={site.token}", "--csv")
    assert str(site.rows) in site.admin(*query, "SELECT count(i) FROM numbers")
    site.wait_until_healthy()


def test_image_does_not_run_as_root(site: Site) -> None:
    assert run("docker", "run", "--rm", "--entrypoint=id", IMAGE, "-u") == "10001\n"


def test_publish_succeeds_after_leader_is_deleted(site: Site) -> None:
    leader = site.leader()
    with no_query_fails(site):
        delete_container(leader)
        site.publish_more_rows()
        assert site.leader() != leader
        replace_container(leader)
        site.wait_until_healthy()


def test_replicas_return_after_worker_is_deleted(site: Site) -> None:
    with no_query_fails(site):
        # The second deletion leaves only the replicas that the first worker has loaded again.
        for worker in ("worker-1", "worker-2"):
            delete_container(worker)
            replace_container(worker)
        site.wait_until_healthy()


def test_upgrade_fails_no_query(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ACCEL_IMAGE", NEXT_IMAGE)
    save_log("compose", *COMPOSE, "logs", "--timestamps")
    with no_query_fails(site):
        for service in SERVICES:
            replace_container(service)
        site.publish_more_rows()
    site.wait_until_healthy()
    assert site.versions() == [NEXT_VERSION] * len(SERVICES)


def test_backup_is_restored_without_the_source(site: Site) -> None:
    def lose_memory_and_etcd() -> None:
        save_log("compose", *COMPOSE, "logs", "--timestamps")
        run(*COMPOSE, "down", "--timeout=0")
        run("docker", "volume", "rm", *(f"accel-dask_{name}" for name in SERVICES[:3]))
        run(*COMPOSE, "up", "--wait")

    storage = run("docker", "volume", "inspect", "--format={{.Mountpoint}}", "accel-dask_storage")
    site.recover_from(lose_memory_and_etcd, Path(storage.strip()))
