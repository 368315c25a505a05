"""Starts the processes of a machine's roles.

The first process keeps running and supervises the others. Each of those waits for its dependencies,
and then replaces itself with Dask, etcd or the gateway.
"""

from __future__ import annotations

import logging
import math
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, NoReturn

from accel_dask.config import Role, Settings, read_file_bytes
from accel_dask.errors import ConfigError, OutcomeUnknown, StoreUnavailable
from accel_dask.metastore.base import StateStore
from accel_dask.metastore.connect import open_store
from accel_dask.metastore.etcd.binary import clean_environment, find_etcd
from accel_dask.metastore.records import ensure_meta, get_record
from accel_dask.model.member import META_PATH
from accel_dask.service.commands import (
    dask_environment,
    dask_protocol,
    scheduler_command,
    worker_command,
)
from accel_dask.service.etcd_member import member_command, own_peer
from accel_dask.system.addresses import (
    is_loopback,
    is_wildcard,
    own_ip,
    parse_ip,
    source_ip,
)
from accel_dask.system.interruptible import wait_for_signal
from accel_dask.system.retry import Backoff, retry
from accel_dask.system.supervisor import ProcessSpec, Supervisor

log = logging.getLogger(__name__)


ETCD: Final = "etcd"
_BACKOFF: Final = Backoff(0.1, 1.0)
_REMINDER_SECONDS: Final = 30.0
_EXIT_SECONDS: Final = 30.0
"""The time allowed for a process to exit, on top of its configured shutdown delays."""


def process_groups(roles: Collection[Role], settings: Settings) -> list[tuple[str, ...]]:
    """Return the names of the processes that `roles` need, as groups in startup order."""
    groups: list[tuple[str, ...]] = []
    if Role.MASTER in roles and settings.master.etcd_peers:
        groups.append((ETCD,))
    groups += [(role.value,) for role in (Role.MASTER, Role.WORKER) if role in roles]
    if Role.GATEWAY in roles:
        groups.append(tuple(f"gateway-{index}" for index in range(settings.gateway.processes)))
    return groups


def serve(roles: Collection[Role], settings: Settings) -> int:
    """Run `roles` until SIGTERM or SIGINT arrives, and return the exit status.

    Raises:
        ConfigError: If there is no role, or the settings do not allow one of the roles to start.
    """
    check(roles, settings)
    return _supervise(process_groups(roles, settings), settings)


def check(roles: Collection[Role], settings: Settings) -> None:
    """Raise a ConfigError for mistakes in the settings that a restart would not fix."""
    if not roles:
        raise ConfigError(
            "The settings file lists no roles. Name a role, as in `accel-dask serve worker`, or "
            "set [serve] roles."
        )
    for section in ("store", "dask"):
        for name in ("ca_file", "cert_file", "key_file"):
            if file := getattr(getattr(settings, section), name):
                read_file_bytes(file, f"{section}.{name}")
    if settings.dask.cert_file and not settings.dask.ca_file:
        raise ConfigError("dask.cert_file is set, so dask.ca_file must be set too.")
    for role, host in ((Role.MASTER, settings.master.host), (Role.WORKER, settings.host.host)):
        if role in roles and not settings.dask.cert_file and not is_loopback(host):
            raise ConfigError(
                f"The {role} would listen on {host} without TLS, so anyone who can connect could "
                "run code on this machine. Set the certificates in [dask]. `accel-dask cluster "
                "init` creates them."
            )
    for role, setting, host in (
        (Role.MASTER, "master.host", settings.master.host),
        (Role.WORKER, "host.host", settings.host.host),
        (Role.GATEWAY, "gateway.host", settings.gateway.host),
    ):
        # Names and wildcards are left to each process, because resolving them may require waiting.
        if role in roles and parse_ip(host) is not None and not is_wildcard(host):
            _ip_of(setting, host, settings)
    if Role.MASTER in roles and settings.master.etcd_peers:
        _check_etcd(settings)


def _check_etcd(settings: Settings) -> None:
    if not settings.store.cert_file:
        raise ConfigError(
            "master.etcd_peers is set, but [store] has no certificate for the etcd member. Set "
            "ca_file, cert_file and key_file in [store]."
        )
    find_etcd()
    directory = Path(settings.master.data_dir)
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        if not os.access(directory, os.W_OK):
            raise PermissionError("Permission denied")
    except OSError as error:
        raise ConfigError(
            f"Cannot write to {directory} (master.data_dir): {error}. Create the directory for "
            "the user that runs accel-dask, or choose another directory."
        ) from error


def become(name: str, settings: Settings) -> NoReturn:
    """Wait until the process called `name` can start, and then replace this process with it."""
    os.umask(0o077)
    if name == ETCD:
        _become_etcd(settings)
    if name == Role.MASTER:
        _become_master(settings)
    if name == Role.WORKER:
        _become_worker(settings)
    _become_gateway(settings, int(name.removeprefix("gateway-")))


def _become_etcd(settings: Settings) -> NoReturn:
    master = settings.master
    peer = _wait_for("this machine's entry in master.etcd_peers", lambda: own_peer(master))
    ip = master.host if is_wildcard(master.host) else _ip_of("master.host", master.host, settings)
    log.info("Starting the etcd member at %s.", peer)
    logging.disable(logging.WARNING)  # `check` has already logged the warning about the version.
    _execute(member_command(find_etcd(), settings, peer, ip), clean_environment(os.environ))


def _become_master(settings: Settings) -> NoReturn:
    master = settings.master
    ip = _ip_of("master.host", master.host, settings)
    for setting, port in (("port", master.port), ("http_port", master.http_port)):
        try:  # Dask would move its web pages to a random port, where no probe finds them.
            family = socket.AF_INET6 if ":" in ip else socket.AF_INET
            socket.create_server((ip, port), family=family).close()
        except OSError as error:
            raise ConfigError(
                f"Cannot listen on port {port} of {ip} (master.{setting}): {error}. Stop the "
                "program that uses the port, or choose another port."
            ) from error
    _wait_for_store(settings, ensure_meta)
    environ = {**os.environ, **dask_environment(settings.dask)}
    _execute(scheduler_command(master, settings.dask, ip), environ)


def _become_worker(settings: Settings) -> NoReturn:
    ip = _ip_of("host.host", settings.host.host, settings)
    _wait_for_cluster(settings)
    # Dask requires a scheduler address. The host agent replaces this one with the leader's.
    scheduler = f"{dask_protocol(settings.dask)}://127.0.0.1:1"
    environ = {**os.environ, **dask_environment(settings.dask)}
    if is_wildcard(settings.host.host):
        environ["ACCEL_HOST_HOST"] = ip
    _execute(worker_command(settings.host, scheduler, ip), environ)


def _become_gateway(settings: Settings, index: int) -> NoReturn:
    gateway, environ = settings.gateway, dict(os.environ)
    ip = _ip_of("gateway.host", gateway.host, settings)
    if is_wildcard(gateway.host) and not gateway.advertised_host:
        environ["ACCEL_GATEWAY_ADVERTISED_HOST"] = ip
    _wait_for_cluster(settings)
    _execute((sys.executable, "-m", "flightsql_gateway", f"--process={index}"), environ)


def _wait_for_cluster(settings: Settings) -> None:
    """Wait until etcd responds and a master has created the cluster's records."""

    def check_created(store: StateStore) -> None:
        if get_record(store, META_PATH) is None:
            raise OSError(
                f"no master has started yet with store.prefix set to {settings.store.prefix}"
            )

    _wait_for_store(settings, check_created)


def _wait_for_store(settings: Settings, attempt: Callable[[StateStore], object]) -> None:
    log.info("Connecting to etcd at %s.", ", ".join(settings.store.endpoints))
    with open_store(settings.store) as store:
        _wait_for("the cluster", lambda: attempt(store))


def _ip_of(setting: str, host: str, settings: Settings) -> str:
    """Resolve `host` to an IP address that other machines can use to reach this process.

    In a container that has just started, the name might not resolve right away.
    """
    if is_wildcard(host):
        return _wait_for("a route to etcd", lambda: source_ip(settings.store.endpoints))
    if parse_ip(host) is not None:
        try:
            return own_ip(host)
        except OSError as error:
            raise ConfigError(
                f"Cannot use {setting}: {error}. Check that the settings file belongs to this "
                "machine."
            ) from error
    ip = _wait_for(f"the name {host} ({setting})", lambda: own_ip(host))
    if is_loopback(ip) and not is_loopback(host):
        raise ConfigError(
            f"The name {host} ({setting}) resolves to {ip} on this machine, which other machines "
            "cannot reach. Correct the entry in /etc/hosts, or use an IP address."
        )
    return ip


def _wait_for[T](what: str, attempt: Callable[[], T]) -> T:
    """Call `attempt` until it succeeds. While waiting, periodically log the reason."""
    logged_at = -math.inf

    def remind(error: Exception) -> bool:
        nonlocal logged_at
        if time.monotonic() - logged_at >= _REMINDER_SECONDS:
            logged_at = time.monotonic()
            log.warning("Waiting for %s: %s", what, error)
        return True

    failures = (OSError, StoreUnavailable, OutcomeUnknown)
    return retry(attempt, on=failures, should_retry=remind, backoff=_BACKOFF)


def _execute(argv: Sequence[str], environ: Mapping[str, str]) -> NoReturn:
    os.execve(argv[0], list(argv), environ)  # noqa: S606 - the program is Python or etcd


def _supervise(groups: Sequence[tuple[str, ...]], settings: Settings) -> int:
    """Keep the processes running until a signal arrives, and then stop the groups in reverse order.

    A process that keeps exiting is restarted indefinitely. Giving up and exiting would also stop
    the machine's other roles. If there is only one process, return its exit status instead, so that
    the service manager can report the failure.
    """
    names = [name for group in groups for name in group]
    is_sole, stop = len(names) == 1, threading.Event()
    supervisor = Supervisor(
        None,
        frozen_seconds=settings.serve.frozen_seconds,
        on_give_up=lambda: os.kill(os.getpid(), signal.SIGTERM),
    )

    def reload(*_: object) -> None:
        for name in names:
            if name != ETCD:  # etcd reads its certificate for every connection.
                supervisor.send(name, signal.SIGHUP)

    signal.signal(signal.SIGHUP, reload)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stop.set())
    log.info("Starting %s.", ", ".join(names))
    for name in names:
        argv = (sys.executable, "-m", "accel_dask.service", f"--process={name}")
        spec = ProcessSpec(
            name=name,
            argv=argv,
            stop_seconds=_limit(name, settings),
            max_restarts=0 if is_sole else None,
        )
        supervisor.start(spec)
    wait_for_signal(stop)
    code = (supervisor.exit_code(names[0]) or 0) if supervisor.has_given_up(names[0]) else 0
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # A second Ctrl-C kills all processes.
    for group in reversed(groups):
        log.info("Stopping %s.", ", ".join(group))
        with ThreadPoolExecutor(len(group)) as threads:
            list(threads.map(supervisor.stop, group))
    supervisor.close()
    return code if code >= 0 else 128 - code  # A shell reports a fatal signal in the same way.


def _limit(name: str, settings: Settings) -> float:
    """Return how many seconds to wait after SIGTERM before killing a process."""
    if name == Role.WORKER:
        return settings.host.shutdown_seconds + settings.host.drain_seconds + _EXIT_SECONDS
    if name.startswith(Role.GATEWAY):
        gateway = settings.gateway
        return gateway.shutdown_delay_seconds + gateway.drain_seconds + _EXIT_SECONDS
    return _EXIT_SECONDS
