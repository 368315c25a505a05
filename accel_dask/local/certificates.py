"""TLS certificates for mutual authentication between the processes of a local cluster.

All processes share one certificate and key. Both are stored in a private directory. The CA's
private key is discarded, so no further certificates can be issued.
"""

from __future__ import annotations

import datetime as dt
import os
import shutil
import stat
import tempfile
from pathlib import Path
from typing import Final

from cryptography import x509

from accel_dask.config import TlsFiles
from accel_dask.errors import ConfigError
from accel_dask.service.certificates import Authority

_RENEW: Final = dt.timedelta(days=365)
"""Certificates are regenerated at startup if they expire within this time."""
_CA, _CERTIFICATE, _KEY = "ca.pem", "cluster.pem", "cluster.key"


def cluster_certificates(directory: Path) -> TlsFiles:
    """Return the certificate files in `directory`. Missing or expiring files are created first.

    The certificate is valid for 127.0.0.1 and localhost. Both servers and clients can use it.

    Raises:
        ConfigError: If other users can access the directory.
    """
    if directory.exists():
        _check_private(directory)
        if _seconds_left(directory / _CERTIFICATE) < _RENEW.total_seconds():
            shutil.rmtree(directory)
    if not directory.exists():
        _create(directory)
    return TlsFiles(
        ca_file=str(directory / _CA),
        cert_file=str(directory / _CERTIFICATE),
        key_file=str(directory / _KEY),
    )


def _check_private(directory: Path) -> None:
    status = directory.lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o077:
        raise ConfigError(
            f"The key directory {directory} is not private. It must be a directory, not a link or "
            "a file. It must belong to the current user, and other users must have no access to "
            "it. Remove it, and new keys will be generated at the next start."
        )


def _create(directory: Path) -> None:
    """Create `directory` with new certificates in it.

    The directory is created atomically. If two clusters start at once, both use the same files.
    """
    staging = Path(
        tempfile.mkdtemp(prefix=f"{directory.name}.", dir=directory.parent)
    )  # Mode 0700.
    try:
        for name, content in _issue().items():
            file = staging / name
            file.touch(mode=0o600)
            file.write_bytes(content)
        staging.rename(directory)
    except OSError:
        if not directory.exists():
            raise
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _seconds_left(certificate: Path) -> float:

    try:
        loaded = x509.load_pem_x509_certificate(certificate.read_bytes())
    except OSError, ValueError:
        return 0.0
    remaining = loaded.not_valid_after_utc - dt.datetime.now(dt.UTC)
    return remaining.total_seconds()


def _issue() -> dict[str, bytes]:
    """Generate a CA certificate, and the cluster's certificate and private key.

    Return a mapping from file name to PEM data.
    """
    authority = Authority.create()
    pair = authority.issue("accel-dask cluster", ("127.0.0.1", "localhost"))
    return {_CA: authority.pair.certificate, _CERTIFICATE: pair.certificate, _KEY: pair.key}
