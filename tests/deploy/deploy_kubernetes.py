"""A Kubernetes cluster with one node, started from the plain server programs."""

from __future__ import annotations

import json
import secrets
import signal
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final
from urllib.request import Request, urlopen

from deploy_images import PAUSE_IMAGE
from deploy_runtime import TOOLS, daemon, poll, run, succeeds

_STATE: Final = Path("/run/kubernetes")
_NODE: Final = "10.200.0.1"
_API: Final = f"https://{_NODE}:6443"
_PODS: Final = "10.201.0.0/24"
_TOKEN: Final = secrets.token_hex()
_CTR: Final = ("ctr", "--namespace=k8s.io")


@contextmanager
def kubernetes_node(image_archive: Path) -> Iterator[None]:
    """Run a node that has the images in `image_archive`, and point kubectl and Helm at it."""
    # Docker, which built the images, has made the sandbox drop packets between pods.
    run("iptables", "--policy", "FORWARD", "ACCEPT")
    _STATE.mkdir()
    kubeconfig = f"--kubeconfig={_write_kubeconfig()}"
    key = _STATE / "accounts.key"
    run("openssl", "genrsa", "-out", key, "2048")
    with ExitStack() as stack:

        def start(*command: str | Path) -> subprocess.Popen[bytes]:
            return stack.enter_context(daemon(*command))

        start("etcd", f"--data-dir={_STATE}/etcd")
        start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={_NODE}",
            f"--cert-dir={_STATE}",
            f"--token-auth-file={_write('tokens', f'{_TOKEN},admin,admin,system:masters')}",
            f"--service-account-issuer={_API}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.202.0.0/24",
        )
        start("containerd", f"--config={_write_containerd_config()}")
        poll(lambda: succeeds(*_CTR, "version"), "containerd")
        run(*_CTR, "images", "import", image_archive)
        poll(lambda: succeeds("kubectl", "get", "--raw=/readyz"), "the API server")
        start("kube-controller-manager", kubeconfig, "--leader-elect=false")
        start("kube-scheduler", kubeconfig, "--leader-elect=false")
        start("kubelet", kubeconfig, f"--config={_write_kubelet_config()}")
        start(
            "kube-proxy",
            kubeconfig,
            f"--cluster-cidr={_PODS}",
            # With these values, kube-proxy leaves the kernel's connection tracking settings alone.
            "--conntrack-max-per-core=0",
            "--conntrack-tcp-timeout-established=0",
            "--conntrack-tcp-timeout-close-wait=0",
        )
        stack.enter_context(_cluster_dns())
        poll(lambda: succeeds("kubectl", "wait", "node/node", "--for=condition=Ready"), "the node")
        yield


def _write(name: str, content: str | dict[str, Any]) -> Path:
    file = _STATE / name
    file.parent.mkdir(exist_ok=True)
    file.write_text(content if isinstance(content, str) else json.dumps(content))
    return file


def _write_kubeconfig() -> Path:
    file = Path.home() / ".kube/config"
    run(
        "kubectl", "config", "set-cluster", "test", f"--server={_API}", "--insecure-skip-tls-verify"
    )
    run("kubectl", "config", "set-credentials", "admin", f"--token={_TOKEN}")
    run("kubectl", "config", "set-context", "test", "--cluster=test", "--user=admin")
    run("kubectl", "config", "use-context", "test")
    return file


def _write_containerd_config() -> Path:
    bridge = {
        "type": "bridge",
        "bridge": "pods",
        "isDefaultGateway": True,
        "hairpinMode": True,
        "ipam": {"type": "host-local", "subnet": _PODS},
    }
    network = _write(
        "cni/pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
    )
    return _write(
        "containerd.toml",
        f"""
        version = 2
        root = "{TOOLS}/containerd"
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE_IMAGE}"
        restrict_oom_score_adj = true
        cni = {{bin_dir = "{TOOLS}/debian/usr/lib/cni", conf_dir = "{network.parent}"}}
        """,
    )


def _write_kubelet_config() -> Path:
    return _write(
        "kubelet.json",
        {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "cgroupDriver": "cgroupfs",
            "clusterDNS": [_NODE],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "evictionHard": {"memory.available": "100Mi"},
            "imageGCHighThresholdPercent": 100,
            "failSwapOn": False,
            "featureGates": {"KubeletInUserNamespace": True},
            "oomScoreAdj": 0,
        },
    )


@contextmanager
def _cluster_dns() -> Iterator[None]:
    """Serve the DNS names of the pods of headless Services with dnsmasq, in place of CoreDNS."""
    hosts = _write("hosts", "")
    stopping = threading.Event()
    with daemon(
        "dnsmasq",
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--local=/#/",
        f"--addn-hosts={hosts}",
    ) as dnsmasq:

        def update() -> None:
            while not stopping.wait(1):
                if (names := _pod_names()) != hosts.read_text():
                    hosts.write_text(names)
                    dnsmasq.send_signal(signal.SIGHUP)

        thread = threading.Thread(target=update)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()


def _pod_names() -> str:
    """Return the ready endpoints that have host names, in the format of /etc/hosts."""
    request = Request(
        f"{_API}/apis/discovery.k8s.io/v1/endpointslices",
        headers={"Authorization": f"Bearer {_TOKEN}"},
    )
    trusted = ssl.create_default_context(cafile=_STATE / "apiserver.crt")
    with urlopen(request, context=trusted, timeout=120) as response:
        slices = json.load(response)["items"]
    return "".join(
        f"{endpoint['addresses'][0]} {endpoint['hostname']}."
        f"{item['metadata']['labels']['kubernetes.io/service-name']}."
        f"{item['metadata']['namespace']}.svc.cluster.local\n"
        for item in slices
        for endpoint in item["endpoints"] or ()
        if "hostname" in endpoint and endpoint["conditions"]["ready"]
    )
