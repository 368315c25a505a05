"""What an executor sees of its host, as the kernel has it: its own files, and nothing that runs.

Landlock (landlock(7), Linux 5.13 or later) bounds a process and all that it starts, for good and
without privileges. It is applied before the engine is there, so that even an engine that runs
whatever somebody wants reads no other tenant's data. The packages for it on PyPI are drafts, and
three system calls are few.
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
"""Numbers of the system calls, the same on all architectures."""
_VERSION: Final = 1
_PR_SET_NO_NEW_PRIVS: Final = 38
_PATH_BENEATH, _NET_PORT = 1, 2

_WRITE_FILE, _READ_FILE, _READ_DIR = 1 << 1, 1 << 2, 1 << 3
_BIND_TCP: Final = 1 << 0
_SCOPED: Final = 0b11
"""Signals and abstract UNIX sockets."""
_FILE_RIGHTS: Final = ((1, 13), (2, 14), (3, 15), (5, 16))
"""From which version on there are so many rights over files."""
_NET_VERSION, _SCOPE_VERSION = 4, 6

# What Python and the engine read of a system as they go. No data and no secrets are there.
_SYSTEM: Final = (
    "/usr", "/lib", "/lib64", "/sys/devices/system", "/sys/kernel/mm", "/sys/fs/cgroup",
    "/proc/sys", "/proc/cpuinfo", "/proc/meminfo", "/proc/stat", "/proc/pressure",
    "/etc/hosts", "/etc/resolv.conf", "/etc/nsswitch.conf", "/etc/host.conf", "/etc/gai.conf",
    "/etc/services", "/etc/localtime", "/etc/ld.so.cache", "/dev/urandom",
    "/etc/ssl/certs", "/etc/ssl/cert.pem", "/etc/ssl/openssl.cnf", "/etc/pki/tls/certs",
)  # fmt: skip
_OWN: Final = ("/proc/self", "/dev/null")
"""Written to as well."""


def landlock_version() -> int:
    """Version of the kernel's Landlock; 0: it has none, or it is off."""
    try:
        return system_call(_CREATE_RULESET, None, 0, _VERSION)
    except OSError:
        return 0


def describe_isolation(version: int) -> str:
    """What executors are kept from by a kernel with this Landlock, for people."""
    if not version:
        return "DuckDB's settings alone: this kernel has no Landlock"
    more = "; no signals to others" if version >= _SCOPE_VERSION else ""
    ports = "; no chosen port to listen on" if version >= _NET_VERSION else ""
    return f"Landlock {version}: no files but those of its shards, no programs{ports}{more}"


def see_only(files: Iterable[str], listed: Iterable[str] = (), version: int | None = None) -> None:
    """Keep this process, which must have one thread, from all files but `files`, which it may
    read, the names in the directories `listed`, and what any process needs of its system. Files
    that are not there are left out. `version`: the kernel's, if it is known; 0 changes nothing.

    Raises:
        ExecutorUnavailable: the kernel has Landlock and refuses.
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
        for path in (*_SYSTEM, *_code()):
            _allow(ruleset, path, _READ_FILE | _READ_DIR)
        for path in _OWN:
            _allow(ruleset, path, _READ_FILE | _READ_DIR | _WRITE_FILE)
        for path in files:
            _allow(ruleset, path, _READ_FILE)
        for path in listed:
            _allow(ruleset, path, _READ_DIR)
        if version >= _NET_VERSION:
            # Peers listen on ports of their systems' choice, so connecting is not bounded.
            any_port = struct.pack("QQ", _BIND_TCP, 0)
            _checked(_ADD_RULE, ruleset, _NET_PORT, any_port, 0)
        LIBC.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
        _checked(_RESTRICT_SELF, ruleset, 0)
    finally:
        os.close(ruleset)


def _code() -> set[str]:
    """Where modules are that are imported late."""
    packages = [
        path
        for path in sys.path
        if path.endswith("-packages") or Path(path, "pyarrow").is_dir()  # as by `pip --target`
    ]
    return {sys.prefix, sys.base_prefix, str(Path(__file__).parents[2]), *packages}


def _allow(ruleset: int, path: str, rights: int) -> None:
    with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
        try:
            if not os.path.isdir(path):  # noqa: PTH112 - many files, and a start to be short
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
