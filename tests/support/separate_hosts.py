"""A production cluster on separate hosts behind HAProxy, operated only with `accel-dask` commands.

There are three masters with their etcd members, three workers, two gateways and a load balancer.
The clients and the operator's commands run on a further host.
"""

from __future__ import annotations

import csv
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from network_hosts import Host, Network, network_of
from required_programs import find_program
from waiting import wait_until
from whole_cluster import CHECK, Lakehouse

import accel_dask
import flightsql_gateway

TENANT: Final = "acme"
TABLE: Final = "facts"
PATIENCE: Final = 120.0
"""The number of seconds after which a test concludes that the cluster will not recover."""
_ROLES: Final = {"master": 3, "worker": 3, "gateway": 2}
_ACCEL: Final = (sys.executable, "-m", "accel_dask.cli")
_BALANCER: Final = """
global
    stats socket {socket}
defaults
    mode tcp
    timeout connect 1s
    timeout client 1h
    timeout server 1h
    retries 2
    option redispatch 1
"""
_LISTENER: Final = """
listen port{port}
    bind :{port}
    option httpchk GET /readyz
    default-server check port 9464 inter 1s fall 2 rise 2
"""


@dataclass(frozen=True)
class Outcome:
    """The result or the error of one query. Times are monotonic seconds."""

    client: str
    started: float
    ended: float
    row: list[int] | None = None
    error: str = ""


class Site:
    """The cluster, its lakehouse and the outcomes of its clients' queries."""

    def __init__(self, network: Network, directory: Path, shards: Path) -> None:
        self.network = network
        self.masters, self.workers, self.gateways = (
            [host for name, host in network.hosts.items() if name.startswith(role)]
            for role in _ROLES
        )
        self.outcomes: list[Outcome] = []
        self.written: dict[int, list[int]] = {}
        """The correct result for each version of the table."""
        self.folders = directory / "cluster"
        """The directory that `accel-dask cluster init` writes."""
        self._directory = directory
        self._shards = shards
        self._lakehouse = Lakehouse(directory / "lakehouse")
        self._services: dict[Host, subprocess.Popen[bytes]] = {}
        self._releases: dict[Host, Path] = {}
        self._environ = {k: v for k, v in os.environ.items() if not k.startswith("ACCEL_GATEWAY")}
        self._environ["ACCEL_CONFIG"] = str(self.folders / "admin" / "accel.toml")

    @property
    def machines(self) -> list[Host]:
        return [*self.masters, *self.workers, *self.gateways]

    def install(self, stack: ExitStack) -> None:
        """Start everything, publish the table and start the clients."""
        balancer, cluster = self.network.hosts["balancer"], self.folders
        roles = zip(_ROLES, (self.masters, self.workers, self.gateways), strict=True)
        flags = [f"--{role}={','.join(host.ip for host in hosts)}" for role, hosts in roles]
        self.run("cluster", "init", cluster, *flags, "--postgres", f"--address={balancer.ip}")
        for host in reversed(self.machines):  # Machines can start in any order.
            self.start(host)
        self._start_balancer(balancer)
        self.wait_for_status(0)
        self.run("tenant", "create", TENANT)
        token = self.run("user", "create", "reader", "--role", "admin").split()[-1]
        self.write()
        options = self._lakehouse.dataset(TENANT, TABLE).source.option
        self.run(
            "dataset", "create", f"{TENANT}.{TABLE}", "--replicas=2", "--publish",
            f"--table={options('table')}", f"--catalog-uri={options('catalog_uri')}",
            f"--warehouse={options('warehouse')}",
        )  # fmt: skip
        self.wait_for_balancer(self.gateways)
        argv = self.network.hosts["client"].command(
            sys.executable, Path(__file__).with_name("reconnecting_client.py"), "--", balancer.ip,
            "reader", token, cluster / "admin" / "ca.pem", CHECK.format(table=TABLE),
        )  # fmt: skip
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        clients = stack.enter_context(subprocess.Popen(argv, **pipes))
        reader = threading.Thread(target=self._read_outcomes, args=(clients,))
        reader.start()
        stack.callback(reader.join)
        stack.callback(clients.kill)

    def _read_outcomes(self, clients: subprocess.Popen[bytes]) -> None:
        assert clients.stdout is not None
        for line in clients.stdout:
            self.outcomes.append(Outcome(**json.loads(line)))

    def _start_balancer(self, host: Host) -> None:
        text = _BALANCER.format(socket=self._shards / "haproxy")
        for port in (31337, 15432):
            text += _LISTENER.format(port=port)
            text += "".join(f"    server {one.name} {one.ip}:{port}\n" for one in self.gateways)
        (file := self._directory / "haproxy.cfg").write_text(text)
        self._launch(host, find_program("haproxy"), "-db", "-f", file)

    def _launch(self, host: Host, *argv: Any, **environ: str) -> None:
        with (self._directory / f"{host.name}.log").open("ab") as log:
            self._services[host] = subprocess.Popen(
                host.command(*argv), env=self._environ | environ, cwd=self._directory,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip

    # Machines

    def start(self, host: Host) -> None:
        """Switch the machine on, and run `accel-dask serve` unless it is already running."""
        host.power_on()
        if host not in self._services or self._services[host].poll() is not None:
            # The hosts share a file system and control groups, unlike real machines.
            self._launch(
                host, *_ACCEL, "serve",
                ACCEL_CONFIG=str(self.folders / host.ip / "accel.toml"),
                ACCEL_MASTER_DATA_DIR=str(self._directory / host.name),
                ACCEL_HOST_SHARD_DIR=str(self._shards / host.name),
                ACCEL_HOST_ENFORCEMENT="nice",
                PYTHONPATH=str(self._releases.get(host, "")),
            )  # fmt: skip

    def install_release(self, host: Host, protocol: int | None) -> None:
        """Make `host` run a copy of this code with another protocol version from its next start.

        The copy's version number is the protocol version. None selects this code again.
        """
        if protocol is None:
            del self._releases[host]
            return
        release = self._releases[host] = self._directory / f"release-{protocol}"
        if release.exists():
            return
        for package in (accel_dask, flightsql_gateway):
            shutil.copytree(package.__path__[0], release / package.__name__)
        for name, pattern, value in (
            ("__init__.py", "^__version__ = .*", f'__version__ = "{protocol}"'),
            ("model/versions.py", "^PROTOCOL: .*", f"PROTOCOL = {protocol}"),
        ):
            file = release / "accel_dask" / name
            file.write_text(re.sub(pattern, value, file.read_text(), flags=re.MULTILINE))

    def log(self, host: Host) -> str:
        return (self._directory / f"{host.name}.log").read_text()

    def send(self, host: Host, number: signal.Signals) -> None:
        """Send a signal to the machine's main process, as a service manager does."""
        self._services[host].send_signal(number)

    def is_running(self, host: Host) -> bool:
        return self._services[host].poll() is None

    def stop(self, host: Host) -> None:
        """Stop the service gracefully, and then kill what is left, as systemd does."""
        self.send(host, signal.SIGTERM)
        assert self._services[host].wait(PATIENCE) == 0
        wait_until(lambda: not host.signal_all(signal.SIGKILL))

    def power_off(self, host: Host) -> None:
        host.power_off()
        self._services[host].wait()
        shutil.rmtree(self._shards / host.name, ignore_errors=True)

    def repair(self) -> None:
        """Restore power and the network. The cluster must do the rest without an operator."""
        self.network.heal()
        for host in self.machines:
            host.signal_all(signal.SIGCONT)
            self.start(host)

    def http_status(self, host: Host, port: int, path: str) -> int:
        """Return the status of a GET request, or 0 if there is no response."""
        url = f"http://{host.ip}:{port}{path}"
        argv = (
            find_program("curl"),
            "-s",
            "--noproxy",
            "*",
            "-m3",
            "-o/dev/null",
            "-w%{http_code}",
        )
        command = self.network.hosts["client"].command(*argv, url)
        return int(subprocess.run(command, capture_output=True, check=False).stdout)

    def wait_until_ready(self, host: Host, port: int) -> None:
        wait_until(
            lambda: time.sleep(0.2) or self.http_status(host, port, "/readyz") == 200, PATIENCE
        )

    def leader(self) -> Host:
        def leaders() -> list[Host]:
            found[:] = [
                one for one in self.masters if self.http_status(one, 8787, "/leader") == 200
            ]
            return found

        found: list[Host] = []
        wait_until(lambda: len(leaders()) == 1, PATIENCE)
        return found[0]

    def wait_for_balancer(self, expected: list[Host]) -> None:
        """Wait until HAProxy sends new connections to exactly the gateways in `expected`."""

        def is_reached() -> bool:
            time.sleep(0.2)
            with socket.socket(socket.AF_UNIX) as connection:
                connection.connect(str(self._shards / "haproxy"))
                connection.sendall(b"show stat -1 4 -1\n")
                rows = list(csv.DictReader(connection.makefile().read().splitlines()))
            names = {host.name for host in expected}
            return all(row["status"].startswith("UP") == (row["svname"] in names) for row in rows)

        wait_until(is_reached, PATIENCE)

    # The operator's commands

    def command(self, *arguments: Any) -> subprocess.CompletedProcess[str]:
        argv = self.network.hosts["client"].command(*_ACCEL, *arguments)
        return subprocess.run(
            argv, env=self._environ, capture_output=True, text=True, timeout=PATIENCE, check=False
        )

    def run(self, *arguments: Any) -> str:
        """Run a command that must succeed, and return its output."""
        done = self.command(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def wait_for_status(self, exit_code: int, *codes: str) -> dict[str, Any]:
        """Wait until `status --check` exits with `exit_code` and reports the conditions `codes`."""
        deadline = time.monotonic() + PATIENCE
        while True:
            done = self.command("status", "--check", "--json")
            state: dict[str, Any] = json.loads(done.stdout or "{}")
            problems = state.get("problems", [])
            if done.returncode == exit_code and set(codes) <= {one["code"] for one in problems}:
                return state
            assert time.monotonic() < deadline, (done.returncode, problems, done.stderr)
            time.sleep(0.5)

    def write(self) -> int:
        """Commit a new version of the table to the lakehouse, and return its number."""
        version = len(self.written) + 1
        self.written[version] = list(self._lakehouse.write(TABLE, version, 1000 + version))
        return version

    def publish(self, version: int) -> None:
        """Publish the newest version, and wait until every client has received it."""
        self.run("publish", f"{TENANT}.{TABLE}")
        self.wait_for_results(version=version)

    # The clients

    def wait_for_results(self, count: int = 10, version: int | None = None) -> list[Outcome]:
        """Wait until each client has run `count` new queries successfully, and return them.

        If `version` is given, only results of that version count.
        """
        since, first = time.monotonic(), len(self.outcomes)

        def results() -> list[Outcome]:
            new = (one for one in self.outcomes[first:] if one.started > since)
            return [one for one in new if one.row and version in {None, one.row[-1]}]

        def has_enough() -> bool:
            time.sleep(0.1)
            names = [one.client for one in results()]
            return min(map(names.count, ("postgres", "flight_sql", "repeated"))) >= count

        wait_until(has_enough, PATIENCE)
        return results()

    @contextmanager
    def no_failed_query(self) -> Iterator[None]:
        """Assert that every query succeeds while the block runs."""
        self.wait_for_results(1)
        first = len(self.outcomes)
        yield
        self.wait_for_results()
        failed = [one for one in self.outcomes[first:] if one.error]
        assert not failed, f"{len(failed)} queries failed, such as {failed[0]}"

    def wrong_results(self) -> list[Outcome]:
        """Return the results that match no version of the table."""
        return [one for one in self.outcomes if one.row and one.row not in self.written.values()]


@contextmanager
def running_site(directory: Path) -> Iterator[Site]:
    """Run a site. Each machine's log is written to a file in `directory`."""
    for program in ("haproxy", "nft", "curl"):
        find_program(program)
    names = [f"{role}-{number}" for role, count in _ROLES.items() for number in range(count)]
    with ExitStack() as stack:
        shards = stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        network = stack.enter_context(network_of([*names, "balancer", "client"]))
        site = Site(network, directory, Path(shards))
        site.install(stack)
        yield site
