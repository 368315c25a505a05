"""Separate machines on one computer: network namespaces that a bridge connects.

The bridge has a namespace of its own, so nothing here changes the computer's own interfaces, routes
or firewall. Creating namespaces requires root.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import pytest
from required_programs import find_program
from waiting import wait_until


def _ip(namespace: str, *commands: str) -> None:
    argv = [find_program("ip"), "-netns", namespace, "-batch", "-"]
    subprocess.run(argv, input="\n".join(commands), text=True, check=True)


@dataclass(frozen=True)
class Host:
    """A machine with one IP address and a firewall of its own."""

    name: str
    ip: str
    namespace: str

    def command(self, *argv: Any) -> list[str]:
        """Return the command line that runs `argv` on this host, in the process that starts it."""
        return [find_program("ip"), "netns", "exec", self.namespace, *map(str, argv)]

    def pids(self) -> list[int]:
        listed = subprocess.check_output([find_program("ip"), "netns", "pids", self.namespace])
        return list(map(int, listed.split()))

    def signal_all(self, number: signal.Signals) -> list[int]:
        """Send a signal to every process on this host, and return the process IDs."""
        pids = self.pids()
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)
        return pids

    def power_off(self) -> None:
        """Kill every process. As after a power failure, the peers' connections are not closed."""
        _ip(self.namespace, "link set eth0 down")
        wait_until(lambda: not self.signal_all(signal.SIGKILL))

    def power_on(self) -> None:
        _ip(self.namespace, "link set eth0 up")

    def firewall(self, rules: str) -> None:
        """Apply commands in the syntax of nftables."""
        argv = self.command(find_program("nft"), "-f", "-")
        subprocess.run(argv, input=rules, text=True, check=True)


class Network:
    """Hosts that can reach each other and nothing else."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        self.hosts = {host.name: host for host in hosts}

    def cut(self, clients: Iterable[Host], servers: Iterable[Host], ports: str = "") -> None:
        """Silently drop all packets between `clients` and `servers`.

        If `ports` is given, such as "2379-2380", only connections to these ports are affected.
        """
        clients, servers = list(clients), list(servers)
        for hosts, peers, side in ((servers, clients, "dport"), (clients, servers, "sport")):
            for host in hosts:
                if sources := ", ".join(peer.ip for peer in peers if peer != host):
                    condition = f"tcp {side} {{ {ports} }}" if ports else ""
                    host.firewall(
                        "table ip faults { chain input { type filter hook input priority 0; "
                        f"ip saddr {{ {sources} }} {condition} drop; }}; }}\n"
                    )

    def heal(self) -> None:
        """Undo every cut."""
        for host in self.hosts.values():
            host.firewall("flush ruleset\n")


@contextmanager
def network_of(names: Sequence[str]) -> Iterator[Network]:
    """Create a host for each name. At the end, kill their processes and delete the hosts."""
    if os.geteuid() != 0:
        pytest.skip("Only root can create network namespaces.")
    ip, switch = find_program("ip"), f"accel-{os.getpid()}"
    hosts = [
        Host(name, f"192.0.2.{number}", f"{switch}-{name}") for number, name in enumerate(names, 1)
    ]
    try:
        subprocess.run([ip, "netns", "add", switch], check=True)
        _ip(switch, "link add bridge0 type bridge", "link set bridge0 up")
        for number, host in enumerate(hosts):
            subprocess.run([ip, "netns", "add", host.namespace], check=True)
            _ip(
                switch,
                f"link add port{number} type veth peer name eth0 netns {host.namespace}",
                f"link set port{number} master bridge0 up",
            )
            _ip(
                host.namespace,
                f"address add {host.ip}/24 dev eth0",
                "link set eth0 up",
                "link set lo up",
            )
        yield Network(hosts)
    finally:
        for host in hosts:
            with suppress(subprocess.CalledProcessError):  # The namespace was never created.
                host.power_off()
        for namespace in (*(host.namespace for host in hosts), switch):
            subprocess.run([ip, "netns", "delete", namespace], check=False)
