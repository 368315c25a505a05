"""Restrict an executor to reading its own files, and prevent it from running programs.

Landlock (landlock(7), Linux 5.13 or later) permanently restricts a process and its children, and
requires no privileges. The restrictions are applied before DuckDB is opened, so that even a
compromised DuckDB cannot read another tenant's data. The three system calls are made directly
because the Landlock packages on PyPI are immature.
"""

from __future__ import annotations

import os
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from accel_dask.errors import ExecutorUnavailable
from accel_dask.system.syscall import LIBC, system_call

_CREATE_RULESET: Final = 444
_ADD_RULE: Final = 445
_RESTRICT_SELF: Final = 446
"""System call numbers, which are the same on all architectures."""
_VERSION: Final = 1
_PR_SET_NO_NEW_PRIVS: Final = 38
_PATH_BENEATH, _NET_PORT = 1, 2

_WRITE_FILE, _READ_FILE, _READ_DIR = 1 << 1, 1 << 2, 1 << 3
_BIND_TCP: Final = 1 << 0
_SCOPED: Final = 0b11
"""Scope flags that restrict signals and abstract UNIX sockets."""
_FILE_RIGHTS: Final = ((1, 13), (2, 14), (3, 15), (5, 16))
"""Each pair is a Landlock version and the number of file access rights in that version."""
_NET_VERSION, _SCOPE_VERSION = 4, 6

# System paths that Python and DuckDB read at run time. They contain no tenant data or secrets.
_SYSTEM: Final = (
    "/usr", "/lib", "/lib64", "/sys/devices/system", "/sys/kernel/mm", "/sys/fs/cgroup",
    "/proc/sys", "/proc/cpuinfo", "/proc/meminfo", "/proc/stat", "/proc/pressure",
    "/etc/hosts", "/etc/resolv.conf", "/etc/nsswitch.conf", "/etc/host.conf", "/etc/gai.conf",
    "/etc/services", "/etc/localtime", "/etc/ld.so.cache", "/dev/urandom",
    "/etc/ssl/certs", "/etc/ssl/cert.pem", "/etc/ssl/openssl.cnf", "/etc/pki/tls/certs",
)  # fmt: skip
_OWN: Final = ("/proc/self", "/dev/null")
"""The paths that a confined process is allowed to read and write."""


def landlock_version() -> int:
    """Return the kernel's Landlock version, or 0 if Landlock is unavailable or disabled."""
    try:
        return system_call(_CREATE_RULESET, None, 0, _VERSION)
    except OSError:
        return 0


def describe_isolation(version: int) -> str:
    """Describe the isolation that a Landlock version provides."""
    if not version:
        return "DuckDB's settings only: this kernel has no Landlock"
    signals = "; no signals to other processes" if version >= _SCOPE_VERSION else ""
    ports = "; no listening on a chosen port" if version >= _NET_VERSION else ""
    return f"Landlock {version}: access to shard files only; no running programs{ports}{signals}"


def restrict_file_access(
    files: Iterable[str], listed: Iterable[str] = (), version: int | None = None
) -> None:
    """Restrict this process to the given files and to essential system paths.

    The process must be single-threaded. Paths that do not exist are ignored.

    Args:
        files: The files that the process can read.
        listed: The directories that the process can list.
        version: The kernel's Landlock version, if already known. Version 0 restricts nothing.

    Raises:
        ExecutorUnavailable: If the kernel supports Landlock but rejects the rules.
    """
    version = landlock_version() if version is None else version
    if not version:
        return
    rights = (1 << max(count for since, count in _FILE_RIGHTS if since <= version)) - 1
    attributes = struct.pack(
        "QQQ",
        rights,
        _BIND_TCP if version >= _NET_VERSION else 0,
        _SCOPED if version >= _SCOPE_VERSION else 0,
    )
    size = 24 if version >= _SCOPE_VERSION else 16 if version >= _NET_VERSION else 8
    ruleset = _checked(_CREATE_RULESET, attributes, size, 0)
    try:
        for path in (*_SYSTEM, *_module_directories()):
            _allow(ruleset, path, _READ_FILE | _READ_DIR)
        for path in _OWN:
            _allow(ruleset, path, _READ_FILE | _READ_DIR | _WRITE_FILE)
        for path in files:
            _allow(ruleset, path, _READ_FILE)
        for path in listed:
            _allow(ruleset, path, _READ_DIR)
        if version >= _NET_VERSION:
            # Outgoing connections are not restricted, because peers and object stores use any port.
            _checked(_ADD_RULE, ruleset, _NET_PORT, struct.pack("QQ", _BIND_TCP, 0), 0)
        LIBC.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        _checked(_RESTRICT_SELF, ruleset, 0)
    finally:
        os.close(ruleset)


def _module_directories() -> set[str]:
    """Return the directories that must stay readable so that Python can import modules."""
    packages = [
        path
        for path in sys.path
        if path.endswith("-packages") or Path(path, "pyarrow").is_dir()  # `pip --target`
    ]
    return {sys.prefix, sys.base_prefix, str(Path(__file__).parents[2]), *packages}


def _allow(ruleset: int, path: str, rights: int) -> None:
    with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
        try:
            if not os.path.isdir(path):  # noqa: PTH112 - pathlib is too slow here
                rights &= ~_READ_DIR
            rule = struct.pack("=Qi", rights, descriptor)
            _checked(_ADD_RULE, ruleset, _PATH_BENEATH, rule, 0)
        finally:
            os.close(descriptor)


def _checked(number: int, *arguments: int | bytes) -> int:
    try:
        return system_call(number, *arguments)
    except OSError as error:
        raise ExecutorUnavailable(
            f"Could not confine the executor with Landlock: {error.strerror}."
        ) from error
