"""The command line of an etcd member whose peers are on other machines."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from accel_dask.config import MasterSettings, Settings, TlsFiles
from accel_dask.metastore.etcd.binary import EtcdBinary, Version
from accel_dask.metastore.etcd.process import command_line, common_flags
from accel_dask.system.addresses import join_address, own_ip, split_address


def own_peer(master: MasterSettings) -> str:
    """Return this machine's entry in `etcd_peers`.

    The following rules are tried in order:

    1. The entry's host equals `master.host`.
    2. The first label of the entry's DNS name is the machine's host name, as in a Kubernetes
       StatefulSet.
    3. The entry resolves to an address of this machine.

    Raises:
        OSError: If no entry or several entries match. This can be temporary, if a name is not in
            the DNS yet.
    """
    label = socket.gethostname().lower().partition(".")[0]

    def is_own(host: str) -> bool:
        with suppress(OSError):
            return bool(own_ip(host))
        return False

    for matches in (
        lambda host: host == master.host.lower(),
        lambda host: host.partition(".")[0] == label,
        is_own,
    ):
        found = [peer for peer in master.etcd_peers if matches(split_address(peer)[0])]
        if len(found) == 1:
            return found[0]
    raise OSError(
        f"cannot tell which of {', '.join(master.etcd_peers)} is this machine; set master.host to "
        "this machine's name or IP address, exactly as it appears in master.etcd_peers"
    )


def member_name(peer: str) -> str:
    """Return the name of the etcd member with the peer address `peer`."""
    host, port = split_address(peer)
    return f"{host.replace(':', '-')}-{port}"


def member_flags(
    peer: str,
    peers: Sequence[str],
    *,
    listen_ip: str,
    client_port: int,
    data_dir: Path,
    token: str,
    tls: TlsFiles,
    version: Version,
) -> dict[str, str]:
    """Return the etcd flags for the member at the address `peer`.

    The flags have no leading dashes. `peers` lists the addresses of all members.
    """
    host, peer_port = split_address(peer)
    skip_names = "peer-skip-client-san-verification"
    return {
        "name": member_name(peer),
        "data-dir": str(data_dir / f"etcd-{member_name(peer)}"),
        "listen-client-urls": f"https://{join_address(listen_ip, client_port)}",
        "advertise-client-urls": f"https://{join_address(host, client_port)}",
        "listen-peer-urls": f"https://{join_address(listen_ip, peer_port)}",
        "initial-advertise-peer-urls": f"https://{peer}",
        "initial-cluster": ",".join(f"{member_name(one)}=https://{one}" for one in peers),
        "initial-cluster-token": token,
        # etcd would otherwise require a peer's certificate to name the peer's source address, which
        # is unknown in advance in a container. The certificate must still come from the CA.
        (skip_names if version >= (3, 6, 0) else f"experimental-{skip_names}"): "true",
        **common_flags(version, len(peers), tls),
        "quota-backend-bytes": str(2 * 1024**3),
    }


def member_command(
    binary: EtcdBinary, settings: Settings, peer: str, listen_ip: str
) -> tuple[str, ...]:
    """Return the command line of a master's own etcd member."""
    master, store = settings.master, settings.store
    flags = member_flags(
        peer,
        master.etcd_peers,
        listen_ip=listen_ip,
        client_port=master.etcd_port,
        data_dir=Path(master.data_dir),
        token=store.prefix,
        tls=TlsFiles(ca_file=store.ca_file, cert_file=store.cert_file, key_file=store.key_file),
        version=binary.version,
    )
    if master.etcd_join:
        flags["initial-cluster-state"] = "existing"
    return (str(binary.path), *command_line(flags))
