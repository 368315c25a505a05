"""Static checks of the files in deploy/."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml
from deploy_runtime import DEPLOY, run, succeeds

from accel_dask import __version__
from accel_dask.config import load_settings

pytestmark = pytest.mark.deploy

CHART = DEPLOY / "helm/accel-dask"
VARIANTS = {
    "default": [],
    "external etcd": ["--set=etcd.endpoints={etcd-1:2379,etcd-2:2379},master.replicas=2"],
    "object store": ["--set=storage.url=s3://bucket/accel/,settings.gateway.upload_dir=/uploads"],
    "shared volume": ["--set=storage.existingClaim=shared"],
    "options": [
        "--set=gateway.mysql=true,gateway.service.type=LoadBalancer,master.storage.className=fast",
        '--set-json=settings={"gateway": {"cache_bytes_per_tenant": 1073741824}}',
        '--set-json=networkPolicy.monitoring=[{"namespaceSelector": {}}]',
        '--set-json=env=[{"name": "AWS_REGION", "value": "eu-west-1"}]',
    ],
}


def rendered(kind: str, *options: str) -> list[dict[str, Any]]:
    manifests = yaml.safe_load_all(run("helm", "template", "accel", CHART, *options))
    return [manifest for manifest in manifests if manifest and manifest["kind"] == kind]


def environment(workload: dict[str, Any]) -> dict[str, str]:
    (container,) = workload["spec"]["template"]["spec"]["containers"]
    return {variable["name"]: variable.get("value", "") for variable in container["env"]}


def test_dockerfile_passes_hadolint() -> None:
    run("hadolint", DEPLOY / "Dockerfile")


def test_compose_file_uses_this_version() -> None:
    images = run("docker-compose", f"--file={DEPLOY}/compose.yaml", "config", "--images")
    assert set(images.split()) == {f"accel-dask:{__version__}"}


def test_chart_uses_this_version() -> None:
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == __version__


@pytest.mark.parametrize("options", VARIANTS.values(), ids=VARIANTS)
def test_chart_renders_valid_manifests(options: list[str], tmp_path: Path) -> None:
    run("helm", "lint", "--strict", CHART, *options)
    manifests = tmp_path / "manifests.yaml"
    manifests.write_text(run("helm", "template", "accel", CHART, *options))
    run("kubernetes-validate", "--strict", manifests)


@pytest.mark.parametrize(
    "value",
    [
        "worker.replica=3",
        "worker.memoryMiB=4Gi",
        "etcd.endpoints={a}",
        "storage.url=/srv",
        "storage.url=s3://a,storage.existingClaim=b",
    ],
)
def test_schema_rejects_invalid_values(value: str) -> None:
    assert not succeeds("helm", "template", "accel", CHART, f"--set={value}")


def test_values_become_settings() -> None:
    (gateway,) = rendered("Deployment", *VARIANTS["options"])
    settings = load_settings(environ=environment(gateway)).gateway
    assert (settings.cache_bytes_per_tenant, settings.mysql) == (2**30, True)


@pytest.mark.parametrize(
    ("variant", "root", "uploads"),
    [
        ("object store", "s3://bucket/accel", "/uploads"),
        ("shared volume", "/srv/accel-dask", "/srv/accel-dask/uploads"),
    ],
)
def test_all_roles_share_the_storage(variant: str, root: str, uploads: str) -> None:
    options = VARIANTS[variant]
    for workload in (*rendered("StatefulSet", *options), *rendered("Deployment", *options)):
        variables = {name: value for name, value in environment(workload).items() if "_DIR" in name}
        settings = load_settings(environ=variables)
        assert settings.shard_store.store_dir == f"{root}/shard-store"
        assert settings.master.extract_dir == f"{root}/extracts"
        assert settings.gateway.upload_dir == uploads


def test_masters_run_no_member_with_external_etcd() -> None:
    master, _ = rendered("StatefulSet", *VARIANTS["external etcd"])
    settings = load_settings(environ=environment(master))
    assert (settings.store.endpoints, settings.master.etcd_peers) == (
        ("etcd-1:2379", "etcd-2:2379"),
        (),
    )
    assert "volumeClaimTemplates" not in master["spec"]


def test_empty_peer_lists_allow_only_the_release() -> None:
    policies = rendered("NetworkPolicy", "--set-json=networkPolicy.clients=[]")
    assert len(policies) == 3
    for policy in policies:
        (rule,) = policy["spec"]["ingress"]
        (peer,) = rule["from"]
        assert peer["podSelector"]["matchLabels"]["app.kubernetes.io/instance"] == "accel"


def test_service_monitor_is_optional() -> None:
    assert not rendered("ServiceMonitor")
    assert rendered("ServiceMonitor", "--set=serviceMonitor.enabled=true")
