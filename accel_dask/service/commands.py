"""The command lines and environment variables that turn Dask's processes into masters and hosts."""

from __future__ import annotations

import socket
import sys

from accel_dask.config import HostSettings, MasterSettings, TlsFiles
from accel_dask.system.addresses import bracketed, join_address


def dask_protocol(tls: TlsFiles) -> str:
    """Return the URL scheme for Dask addresses, which depends on whether `tls` is configured."""
    return "tls" if tls.cert_file else "tcp"


def scheduler_command(master: MasterSettings, tls: TlsFiles, ip: str) -> tuple[str, ...]:
    """Return the command line of a Dask scheduler that runs a master and listens on `ip`."""
    return (
        *(sys.executable, "-m", "dask", "scheduler"),
        f"--protocol={dask_protocol(tls)}",
        f"--host={bracketed(ip)}",
        f"--port={master.port}",
        f"--dashboard-address={join_address(master.host, master.http_port)}",
        "--no-dashboard",  # The master builds the dashboard when it is first opened.
        "--preload=accel_dask.scheduler_plugin.preload",
    )


def worker_command(host: HostSettings, scheduler: str, ip: str) -> tuple[str, ...]:
    """Return the command line of a Dask worker that runs a host agent and listens on `ip`."""
    ports = host.dask_ports.replace("-", ":")  # Dask writes a range with a colon.
    return (
        *(sys.executable, "-m", "dask", "worker", scheduler),
        f"--name={host.name or socket.gethostname()}",
        f"--host={bracketed(ip)}",
        *((f"--nanny-port={ports}", f"--worker-port={ports}") if ports else ()),
        "--nworkers=1",
        f"--nthreads={host.concurrent_loads}",
        # Executors and loaders are separate processes, so the worker itself needs little memory.
        "--memory-limit=1GiB",
        "--no-dashboard",
        "--dashboard-address=127.0.0.1:0",
        "--preload-nanny=accel_dask.worker_plugin.preload_nanny",
        "--preload=accel_dask.worker_plugin.preload_worker",
    )


def dask_environment(tls: TlsFiles) -> dict[str, str]:
    """Return the environment variables that configure a Dask scheduler or worker.

    If `tls` has a certificate, Dask requires TLS on all connections.
    """
    environ = {
        "WORKER__HTTP__ROUTES": "[]",  # These routes are unused.
        "SCHEDULER__NO_WORKERS_TIMEOUT": "10s",
    }
    if tls.cert_file:
        environ |= {"COMM__REQUIRE_ENCRYPTION": "True", "COMM__TLS__CA_FILE": tls.ca_file}
        for role in ("SCHEDULER", "WORKER", "CLIENT"):
            environ[f"COMM__TLS__{role}__CERT"] = tls.cert_file
            environ[f"COMM__TLS__{role}__KEY"] = tls.key_file
    return {f"DASK_DISTRIBUTED__{name}": value for name, value in environ.items()}
