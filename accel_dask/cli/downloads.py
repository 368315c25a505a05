"""Downloads files with a progress bar, and installs etcd on machines that lack it."""

from __future__ import annotations

import hashlib
import io
import os
import re
import tarfile
import tempfile
from collections.abc import Mapping
from http.client import HTTPException
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from accel_dask.cli.terminal import console
from accel_dask.errors import ConfigError, SourceUnavailable
from accel_dask.metastore.etcd.binary import downloaded_etcd, examine, usable_etcd

_SILENT_SECONDS: Final = 20.0
_CHUNK_BYTES: Final = 256 * 1024
_AR_HEADER_BYTES: Final = 60
_SERVER: Final = re.compile(r"(etcd-v[^/]+|\./usr/bin)/etcd")
"""The path of the server in an official release or in a Debian package."""


class Archive(NamedTuple):
    """A tar file or a Debian package that contains the etcd server."""

    url: str
    sha256: str


_RELEASE: Final = "https://github.com/etcd-io/etcd/releases/download/v3.5.33/etcd-v3.5.33-linux"
_DEBIAN: Final = "https://deb.debian.org/debian/pool/main/e/etcd/etcd-server_3.5.16-4"
ETCD_ARCHIVES: Final[Mapping[str, tuple[Archive, ...]]] = {
    "x86_64": (
        Archive(
            f"{_RELEASE}-amd64.tar.gz",
            "5025b5b24d81a9616b6e284ccd439b9a3df055ef8fdcdc142af3ec8f6a3b3c95",
        ),
        Archive(
            f"{_DEBIAN}_amd64.deb",
            "0875921bb0d023f2af9b8e15cdfbe417a03e65731345fb832c40f9c2dd72967b",
        ),
    ),
    "aarch64": (
        Archive(
            f"{_RELEASE}-arm64.tar.gz",
            "0764c5c0acef155f4bfa0487791cc5776adef66315bf16ec0653883bfd463a90",
        ),
        Archive(
            f"{_DEBIAN}_arm64.deb",
            "5e21469a4f59f1cb2ed7af9c6eb9dda7d9734809c011cfa8a39b34f82a161a32",
        ),
    ),
}
"""The archives for each processor, in the order in which they are tried.

All have the same minor version, so that each can read the data of the others. The builds on PyPI
(3.5.1) and conda-forge (3.4.16) are not used, because these versions can lose data.
"""


def download(url: str, file: Path) -> None:
    """Download `url` to `file`, which is replaced only if the download is complete.

    Raises:
        SourceUnavailable: If the download fails or ends early.
    """
    from urllib.request import urlopen

    from rich.progress import BarColumn, DownloadColumn, Progress, TimeRemainingColumn

    columns = ("Downloading", BarColumn(), DownloadColumn(), TimeRemainingColumn())
    try:
        file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with (
            urlopen(url, timeout=_SILENT_SECONDS) as response,  # noqa: S310 - callers pass HTTP URLs
            tempfile.TemporaryDirectory(dir=file.parent) as scratch,
            Progress(*columns, console=console, transient=True) as progress,
        ):
            task, partial = progress.add_task("", total=response.length), Path(scratch, "file")
            with partial.open("wb") as output:
                while chunk := response.read(_CHUNK_BYTES):
                    progress.advance(task, output.write(chunk))
            if response.length:  # `read` does not report a connection that closes early.
                raise OSError(f"the last {response.length:,} bytes are missing")
            partial.replace(file)
    except (OSError, HTTPException, ValueError) as error:
        host = urlsplit(url).hostname  # The rest of the URL might contain a secret.
        raise SourceUnavailable(f"Cannot download {file.name} from {host}: {error}.") from error


def ensure_etcd() -> None:
    """Install etcd for this user, unless the machine has a usable version.

    Raises:
        ConfigError: If no archive can be installed, or `ACCEL_ETCD_BIN` names an unusable file.
    """
    if usable_etcd() is not None:
        return
    target, machine = downloaded_etcd(os.environ), os.uname().machine
    console.print(f"No usable etcd was found. Installing etcd 3.5 as {target}")
    failures = []
    for archive in ETCD_ARCHIVES.get(machine, ()):
        try:
            _install(archive, target)
        except (ConfigError, SourceUnavailable, OSError) as error:
            failures.append(str(error))
        else:
            return
    reasons = " ".join(failures) or f"No download is known for {machine} processors."
    raise ConfigError(
        f"Cannot install etcd. {reasons} Install etcd 3.5.5 or later yourself, and add it to PATH "
        "or set ACCEL_ETCD_BIN to its path."
    )


def _install(archive: Archive, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        file = Path(scratch, archive.url.rpartition("/")[2])
        download(archive.url, file)
        content = file.read_bytes()
        if (found := hashlib.sha256(content).hexdigest()) != archive.sha256:
            raise ConfigError(f"{file.name} has the SHA-256 hash {found}, not {archive.sha256}.")
        if file.suffix == ".deb":  # This is an `ar` archive whose last member is a tar file.
            content = content[content.index(b"data.tar.") + _AR_HEADER_BYTES :]
        program = Path(scratch, "etcd")
        with tarfile.open(fileobj=io.BytesIO(content), mode="r|*") as members:
            server = next(one for one in members if _SERVER.fullmatch(one.name))
            stream = members.extractfile(server)
            assert stream is not None
            program.write_bytes(stream.read())
        program.chmod(0o700)
        examine(program)  # Debian's build does not run with a C library older than glibc 2.34.
        program.replace(target)
