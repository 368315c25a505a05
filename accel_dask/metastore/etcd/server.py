"""An embedded etcd. Its one or three members run as supervised children of this process."""

from __future__ import annotations

import fcntl
import logging
import os
import shutil
import signal
import time
from functools import partial
from pathlib import Path
from typing import IO, Any, Final, Self

import grpc

from accel_dask.config import StoreSettings, TlsFiles
from accel_dask.errors import ConfigError, StoreError, StoreUnavailable
from accel_dask.metastore.etcd import messages as pb
from accel_dask.metastore.etcd.binary import EtcdBinary, find_etcd
from accel_dask.metastore.etcd.channel import EtcdChannel
from accel_dask.metastore.etcd.cluster_file import (
    ClusterFile,
    confirm_identity,
    load_cluster,
    new_cluster,
    save_cluster,
    with_tls,
)
from accel_dask.metastore.etcd.process import member_process
from accel_dask.system.progress import StartTimeout
from accel_dask.system.supervisor import Supervisor

logger = logging.getLogger(__name__)

_START_ATTEMPTS: Final = 5
_STOP_SECONDS: Final = 5.0
_LEADER_STOP_SECONDS: Final = 0.5


class EmbeddedEtcd:
    """A cluster of 1 or 3 members on fixed local ports, with its data in `data_dir`.

    The members exit whenever this process exits, even if it crashes. With `tls`, the members
    require certificates from clients and from each other.
    """

    def __init__(
        self,
        data_dir: Path,
        members: int = 1,
        *,
        binary: EtcdBinary | None = None,
        tls: TlsFiles | None = None,
        allow_faulty: bool = False,
        start_seconds: float = 30.0,
        frozen_seconds: float = 0.0,
    ) -> None:
        self._frozen_seconds = frozen_seconds
        if members not in (1, 3):
            raise ConfigError(f"An embedded etcd must have 1 or 3 members, not {members}.")
        self._data_dir = data_dir
        self._count = members
        self._binary = binary or find_etcd(allow_faulty=allow_faulty)
        self._tls = tls
        self._start_seconds = start_seconds
        self._cluster: ClusterFile | None = None
        self._lock_file: IO[bytes] | None = None
        self._channel: EtcdChannel | None = None
        self._supervisor: Supervisor | None = None

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The `host:port` of every member."""
        assert self._cluster is not None, "start() first"
        return tuple(member.client_address for member in self._cluster.members)

    @property
    def binary(self) -> EtcdBinary:
        return self._binary

    def start(self) -> Self:
        """Start all members and wait until each one responds.

        Raises:
            ConfigError: If the directory or one of the fixed ports is in use.
            StoreMismatch: If the directory contains another cluster's data.
            StoreUnavailable: If a member did not start. The message ends with the tail of its log.
        """
        self._lock_directory()
        self._supervisor = Supervisor(self._data_dir, frozen_seconds=self._frozen_seconds)
        try:
            self._start_members()
        except BaseException:
            self._shut_down(grace=0.0)
            raise
        return self

    def stop(self) -> None:
        """Stop the followers and then the leader, killing any member that does not exit."""
        if self._supervisor is not None:
            self._shut_down(grace=_STOP_SECONDS)

    def pids(self) -> tuple[int, ...]:
        """Return the process ID of every member, with 0 for a member that is not running."""
        if self._supervisor is None:
            return ()
        running = self._supervisor.pids()
        return tuple(running.get(name, 0) for name in self._names())

    def leader_index(self) -> int:
        """Return the index of the leader, or raise `StoreUnavailable` if there is none."""
        for index in range(self._count):
            status = self._call_member(index, "Status", pb.StatusRequest())
            if status is not None and status.leader == status.header.member_id:
                return index
        raise StoreUnavailable("etcd currently has no leader.")

    def kill(self, index: int, down_seconds: float = 0.0) -> None:
        """Kill a member and restart it after `down_seconds`. This is meant for tests."""
        self.supervisor.kill(self._names()[index], down_seconds)

    def pause(self, index: int) -> None:
        """Suspend a member with SIGSTOP. This is meant for tests."""
        self.supervisor.send(self._names()[index], signal.SIGSTOP)

    def resume(self, index: int) -> None:
        self.supervisor.send(self._names()[index], signal.SIGCONT)

    @property
    def supervisor(self) -> Supervisor:
        """The supervisor of the etcd member processes. It identifies them by member name."""
        assert self._supervisor is not None, "start() first"
        return self._supervisor

    def _names(self) -> tuple[str, ...]:
        return tuple(member.name for member in self._cluster.members) if self._cluster else ()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _lock_directory(self) -> None:
        """Lock the data directory, so that only one embedded etcd can use it.

        Without the lock, a second etcd on the same directory would hang instead of reporting an
        error.
        """
        self._data_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        lock_file = (self._data_dir / "lock").open("a+b")
        try:
            fcntl.flock(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            lock_file.seek(0)
            pid = lock_file.read(20).decode(errors="replace") or "unknown"
            lock_file.close()
            raise ConfigError(
                f"{self._data_dir} is in use by the etcd of process {pid}. Stop that process or "
                "use another directory."
            ) from error
        lock_file.truncate(0)
        lock_file.write(str(os.getpid()).encode())
        lock_file.flush()
        self._lock_file = lock_file

    def _start_members(self) -> None:
        cluster = load_cluster(self._data_dir, self._count, self._binary)
        fresh = cluster is None or not cluster.etcd_cluster_id
        has_tls = self._tls is not None
        if cluster is not None:
            cluster = with_tls(cluster, has_tls=has_tls)
        for attempt in range(1, _START_ATTEMPTS + 1):
            if cluster is None:
                cluster = with_tls(new_cluster(self._count, self._binary), has_tls=has_tls)
                save_cluster(self._data_dir, cluster)
            try:
                self._start_cluster(cluster)
            except _PortTaken as error:
                self._stop_members(grace=0.0)
                if not fresh or attempt == _START_ATTEMPTS:
                    raise ConfigError(
                        "Could not start etcd, because another program is using one of its ports "
                        f"({error}). Stop that program. Alternatively, remove {self._data_dir} so "
                        "that etcd chooses new ports, but note that removing it deletes all of "
                        "etcd's data."
                    ) from error
                logger.info("Restarting etcd on other ports: %s", error)
                self._delete_fresh_data(cluster)
                cluster = None
            else:
                return

    def _start_cluster(self, cluster: ClusterFile) -> None:
        self._cluster = cluster
        for member in cluster.members:
            self.supervisor.start(
                member_process(self._binary, self._data_dir, cluster, member, self._tls)
            )
        tls = self._tls or TlsFiles()
        self._channel = EtcdChannel(
            StoreSettings(
                endpoints=self.endpoints,
                ca_file=tls.ca_file,
                cert_file=tls.cert_file,
                key_file=tls.key_file,
            )
        )
        timeout = StartTimeout("etcd", self._start_seconds, lambda: (os.getpid(), *self.pids()))
        for index in range(self._count):
            while not timeout.run(partial(self._is_responding, index)):
                self._check_start(timeout)
        confirmed = confirm_identity(cluster, self._channel.guard.cluster_id, self._binary)
        save_cluster(self._data_dir, confirmed)
        self._cluster = confirmed
        logger.info(
            "etcd %s is running at %s.", self._binary.version_text, ", ".join(self.endpoints)
        )

    def _check_start(self, timeout: StartTimeout) -> None:
        for name in self._names():
            code, log_tail = self.supervisor.exit_code(name), self.supervisor.log_tail(name)
            if code is not None and "address already in use" in log_tail:
                raise _PortTaken(log_tail[-200:])
            if code is not None:
                raise StoreUnavailable(
                    f"etcd member {name} exited with code {code} (log: "
                    f"{self.supervisor.log_file(name)}): {log_tail[-600:]}"
                )
        if timeout.has_expired():
            log_tail = "; ".join(self.supervisor.log_tail(name)[-200:] for name in self._names())
            raise StoreUnavailable(
                f"etcd in {self._data_dir} did not start within {self._start_seconds:g} s: "
                f"{log_tail}"
            )
        time.sleep(0.05)

    def _delete_fresh_data(self, cluster: ClusterFile) -> None:
        """Delete the member directories of a cluster whose first start has failed.

        Nothing is lost, because such a cluster has never stored any data.
        """
        for member in cluster.members:
            shutil.rmtree(self._data_dir / member.name, ignore_errors=True)

    def _shut_down(self, grace: float) -> None:
        self._stop_members(grace)
        self.supervisor.close()
        self._supervisor = None
        if self._lock_file is not None:
            self._lock_file.close()
            self._lock_file = None

    def _stop_members(self, grace: float) -> None:
        deadline = time.monotonic() + grace
        names = self._names()
        for name in names:  # A suspended member would prevent the others from exiting.
            self.supervisor.send(name, signal.SIGCONT)
        leader = self._leader_or_none() if grace else None
        followers = [name for index, name in enumerate(names) if index != leader]
        for name in followers:
            self.supervisor.stop(name, max(0.0, deadline - time.monotonic()))
        if leader is not None:
            # Once the followers have stopped, the leader cannot commit anything. On shutdown it
            # would still wait 7 s to hand over leadership, so kill it sooner.
            timeout = _LEADER_STOP_SECONDS if followers else _STOP_SECONDS
            self.supervisor.stop(names[leader], timeout)
        if self._channel is not None:
            self._channel.close()
            self._channel = None

    def _leader_or_none(self) -> int | None:
        try:
            return self.leader_index()
        except StoreError:
            return None

    def _is_responding(self, index: int) -> bool:
        request = pb.RangeRequest(key=b"\0", count_only=True)
        response = self._call_member(index, "Range", request)
        return response is not None

    def _call_member(self, index: int, method: str, request: Any) -> Any:
        """Call one member and return its response, or None if the call fails.

        Raises:
            StoreMismatch: If the member belongs to another cluster.
        """
        channel = self._channel
        if channel is None:
            return None
        member = channel.members[index]
        try:
            response = member.call(method, request, 1.0, ())
        except grpc.RpcError, StoreUnavailable:
            return None
        channel.guard.check_cluster(response.header, member.address)
        return response


class _PortTaken(Exception):
    """A member found one of its ports in use."""
