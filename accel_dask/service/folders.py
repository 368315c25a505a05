"""Writes one folder of settings, certificates and tokens for each machine in a cluster.

All paths in a folder's settings file are relative, so the folder works wherever it is copied. The
folder `authority` is not copied to any machine. It contains the CAs' private keys and the cluster's
layout, which are needed to add machines later.
"""

from __future__ import annotations

import secrets
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Self

import msgspec

from accel_dask.config import Role, TlsFiles, read_file_bytes, sections_to_toml
from accel_dask.errors import ConfigError
from accel_dask.metastore.etcd.process import command_line
from accel_dask.service.certificates import Authority, KeyPair
from accel_dask.service.layout import (
    ADMIN,
    AUTHORITY,
    EXECUTOR_TLS,
    GATEWAY_TLS,
    MEMBER_TLS,
    PUBLISH_TOKEN,
    WEB_TOKEN,
    Layout,
)
from accel_dask.wire.tls import EXECUTOR_NAME

SETTINGS: Final = "accel.toml"
ETCD_FLAGS: Final = "etcd.flags"
_LAYOUT: Final = "layout.json"
_CA_KEY: Final = "ca.key"
_EXECUTOR_CA_KEY: Final = "executor-ca.key"
_HEADER: Final = """\
# Paths are relative to this file. `accel-dask config show --config FILE` prints all settings.

"""

Files = dict[str, bytes]


def create_cluster(directory: Path, layout: Layout) -> None:
    """Create `directory` with a new CA, new tokens and a folder for each machine.

    Only the current user can read the files. If an error occurs, nothing is left behind.

    Raises:
        ConfigError: If the layout is not valid, or `directory` is not empty or cannot be written.
    """
    layout.check()
    tokens = {name: secrets.token_urlsafe(32).encode() for name in (WEB_TOKEN, PUBLISH_TOKEN)}
    executors = Authority.create("accel-dask executor authority")
    cluster = _Cluster(layout, Authority.create(), executors, tokens)
    with _writing(directory):
        if directory.exists() and any(directory.iterdir()):
            raise ConfigError(
                f"{directory} is not empty, and existing keys are never overwritten. Choose a new "
                "directory, or use `accel-dask cluster add` to add machines to its cluster."
            )
        folders = {folder: cluster.files_of(folder) for folder in layout.folders}
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        _create_folders(directory, {AUTHORITY: cluster.own_files(), **folders})


def add_hosts(
    directory: Path, *, masters: Sequence[str], workers: Sequence[str], gateways: Sequence[str]
) -> tuple[Layout, tuple[str, ...]]:
    """Write folders for additional machines. Return the new layout and the folders' names.

    The folders of the existing machines do not change.

    Raises:
        ConfigError: If a machine already has a folder, or the cluster cannot be extended this way.
    """
    cluster = _Cluster.load(directory)
    old, added = cluster.layout, tuple(dict.fromkeys((*masters, *workers, *gateways)))
    if old.is_shared:
        raise ConfigError(
            f"The cluster in {directory} was created with --shared, so a new machine needs no "
            "folder of its own. Copy the shared folder to the new machine."
        )
    if not added:
        raise ConfigError("No machine was named. Pass --worker, --gateway or --master.")
    if masters and not old.etcd:
        raise ConfigError(
            "Cannot add a master, because each master of this cluster runs an etcd member, and "
            "the list of members is fixed. Masters can be added only if the cluster uses a "
            "separate etcd (`accel-dask cluster init --etcd`)."
        )
    for host in added:
        if host in old.hosts or (directory / host).exists():
            raise ConfigError(
                f"{host} is already a machine of the cluster in {directory}, and its folder is "
                "never overwritten. Name a new machine."
            )
    layout = replace(
        old,
        masters=(*old.masters, *masters),
        workers=(*old.workers, *workers),
        gateways=(*old.gateways, *gateways),
    )
    layout.check()
    cluster = replace(cluster, layout=layout)
    with _writing(directory):
        _create_folders(directory, {host: cluster.files_of(host) for host in added})
        _replace_file(directory / AUTHORITY / _LAYOUT, cluster.own_files()[_LAYOUT])
    return layout, added


def renew_certificates(directory: Path) -> tuple[tuple[str, ...], tuple[Path, ...]]:
    """Renew the certificates and keys that the cluster's CAs have issued.

    Return the names of the machines' folders, and the paths of the skipped certificates. A
    certificate is skipped if it comes from another CA, such as a public one. The CAs, the tokens
    and the settings do not change.

    Raises:
        ConfigError: If `directory` was not written by `create_cluster` or cannot be written.
    """
    cluster = _Cluster.load(directory)
    folders = tuple(name for name in cluster.layout.folders if (directory / name).is_dir())
    kept = []
    with _writing(directory):
        for folder in folders:
            for tls, pair in cluster.certificates_of(folder).items():
                file = directory / folder / tls.cert_file
                if file.exists() and not cluster.has_issued(file.read_bytes()):
                    kept.append(file)
                else:
                    _replace_file(directory / folder / tls.key_file, pair.key)
                    _replace_file(file, pair.certificate)
    return folders, tuple(kept)


@dataclass(frozen=True, slots=True)
class _Cluster:
    """The contents of the folder `authority`."""

    layout: Layout
    authority: Authority
    executor_authority: Authority
    tokens: Files

    @classmethod
    def load(cls, directory: Path) -> Self:
        def read(name: str) -> bytes:
            file = directory / AUTHORITY / name
            return read_file_bytes(str(file), "a file that `accel-dask cluster init` writes")

        try:
            return cls(
                msgspec.json.decode(read(_LAYOUT), type=Layout),
                Authority.load(KeyPair(read(MEMBER_TLS.ca_file), read(_CA_KEY))),
                Authority.load(KeyPair(read(EXECUTOR_TLS.ca_file), read(_EXECUTOR_CA_KEY))),
                {name: read(name) for name in (WEB_TOKEN, PUBLISH_TOKEN)},
            )
        except (ValueError, msgspec.DecodeError) as error:
            raise ConfigError(
                f"The files in {directory / AUTHORITY} are damaged: {error}. Restore them from a "
                "backup."
            ) from error

    def own_files(self) -> Files:
        return {
            _LAYOUT: msgspec.json.format(msgspec.json.encode(self.layout)),
            MEMBER_TLS.ca_file: self.authority.pair.certificate,
            _CA_KEY: self.authority.pair.key,
            EXECUTOR_TLS.ca_file: self.executor_authority.pair.certificate,
            _EXECUTOR_CA_KEY: self.executor_authority.pair.key,
            **self.tokens,
        }

    def files_of(self, folder: str) -> Files:
        files = {MEMBER_TLS.ca_file: self.authority.pair.certificate}
        for tls, pair in self.certificates_of(folder).items():
            files |= {tls.cert_file: pair.certificate, tls.key_file: pair.key}
        if self.layout.reaches_executors(folder):
            files[EXECUTOR_TLS.ca_file] = self.executor_authority.pair.certificate
        if sections := self.layout.settings_of(folder):
            files[SETTINGS] = (_HEADER + sections_to_toml(sections)).encode()
            files[WEB_TOKEN] = self.tokens[WEB_TOKEN]
        if folder == ADMIN or Role.MASTER in self.layout.roles_of(folder):
            files[PUBLISH_TOKEN] = self.tokens[PUBLISH_TOKEN]
        if flags := self.layout.etcd_flags_of(folder):
            files[ETCD_FLAGS] = "".join(f"{flag}\n" for flag in command_line(flags)).encode()
        return files

    def certificates_of(self, folder: str) -> dict[TlsFiles, KeyPair]:
        layout, names = self.layout, self.layout.names_of(folder)
        pairs = {MEMBER_TLS: self.authority.issue(folder, names)}
        if layout.reaches_executors(folder):
            pairs[EXECUTOR_TLS] = self.executor_authority.issue(folder, (EXECUTOR_NAME,))
        if layout.has_client_tls and Role.GATEWAY in layout.roles_of(folder):
            public = (*layout.addresses, *names)
            pairs[GATEWAY_TLS] = self.authority.issue(folder, public, is_member=False)
        return pairs

    def has_issued(self, certificate: bytes) -> bool:
        return any(ca.has_issued(certificate) for ca in (self.authority, self.executor_authority))


@contextmanager
def _writing(directory: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConfigError(f"Cannot write to {directory}: {error}") from error


def _create_folders(directory: Path, folders: Mapping[str, Files]) -> None:
    """Create all of the folders in `directory`, or none of them."""
    created = []
    try:
        for folder, files in folders.items():
            (directory / folder).mkdir(mode=0o700)
            created.append(directory / folder)
            for name, content in files.items():
                _replace_file(directory / folder / name, content)
    except BaseException:
        for path in created:
            shutil.rmtree(path, ignore_errors=True)
        raise


def _replace_file(file: Path, content: bytes) -> None:
    """Write `file` atomically. Only its owner can access it."""
    with tempfile.NamedTemporaryFile(dir=file.parent, delete=False) as temporary:
        temporary.write(content)
    Path(temporary.name).replace(file)
