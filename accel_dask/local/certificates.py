"""TLS certificates with which the processes of a local cluster authenticate each other.

All processes share one certificate and key, stored in a directory that only its owner can read. The
CA's private key is discarded, so no further certificates can be issued.
"""

from __future__ import annotations

import datetime as dt
import ipaddress
import os
import shutil
import stat
import tempfile
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from accel_dask.config import TlsFiles
from accel_dask.errors import ConfigError

_VALID: Final = dt.timedelta(days=3650)
_RENEW: Final = dt.timedelta(days=365)
"""Certificates are regenerated at startup if they expire within this time."""
_CA, _CERTIFICATE, _KEY = "ca.pem", "cluster.pem", "cluster.key"


def cluster_certificates(directory: Path) -> TlsFiles:
    """Return the certificate files in `directory`, creating them if missing or about to expire.

    The certificate is valid for 127.0.0.1 and localhost, as both server and client.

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
            f"The key directory {directory} is not private. It must be a directory that the "
            "current user owns and no other user can access. Remove it to generate new keys."
        )


def _create(directory: Path) -> None:
    """Create `directory` with new certificates in it.

    The directory appears atomically, so clusters that start at the same time use the same files.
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
    except (OSError, ValueError):
        return 0.0
    remaining = loaded.not_valid_after_utc - dt.datetime.now(dt.UTC)
    return remaining.total_seconds()


def _issue() -> dict[str, bytes]:
    """Generate a CA certificate, and the cluster's certificate and private key.

    Return a mapping from file name to PEM data.
    """
    now = dt.datetime.now(dt.UTC)
    authority_key = ec.generate_private_key(ec.SECP256R1())
    key = ec.generate_private_key(ec.SECP256R1())
    authority = _named("accel-dask cluster authority")
    authority_id = x509.SubjectKeyIdentifier.from_public_key(authority_key.public_key())

    def builder(
        subject: x509.Name, public_key: ec.EllipticCurvePublicKey
    ) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(authority)
            .public_key(public_key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - dt.timedelta(days=1))  # Tolerate clock changes.
            .not_valid_after(now + _VALID)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(authority_id),
                critical=False,
            )
        )

    ca = (
        builder(authority, authority_key.public_key())
        .add_extension(authority_id, critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .sign(authority_key, hashes.SHA256())
    )
    certificate = (
        builder(_named("accel-dask cluster"), key.public_key())
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage(
                [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
            ),
            critical=False,
        )
        .add_extension(
            x509.SubjectAlternativeName(
                [
                    x509.IPAddress(ipaddress.ip_address("127.0.0.1")),
                    x509.DNSName("localhost"),
                ]
            ),
            critical=False,
        )
        .sign(authority_key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    return {
        _CA: ca.public_bytes(pem),
        _CERTIFICATE: certificate.public_bytes(pem),
        _KEY: key.private_bytes(
            pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ),
    }


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
