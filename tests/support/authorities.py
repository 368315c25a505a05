"""Certificate authorities for tests, which issue certificates with a chosen name and validity."""

from __future__ import annotations

import datetime as dt
import ipaddress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from accel_dask.config import TlsFiles
from accel_dask.system.pem import Pem
from accel_dask.wire.tls import EXECUTOR_NAME

_PEM = serialization.Encoding.PEM


class Authority:
    """A CA that exists only in memory."""

    def __init__(self, name: str = "test CA") -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        constraints = x509.BasicConstraints(ca=True, path_length=None)
        self.ca = self._sign(self._name, self._key, constraints, 3650)

    def issue(self, name: str = EXECUTOR_NAME, days: int = 365) -> Pem:
        """Return a certificate for `name` and 127.0.0.1 that has been valid for a year."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        names = [x509.DNSName(name), x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]
        return Pem(
            ca=self.ca,
            cert=self._sign(subject, key, x509.SubjectAlternativeName(names), days),
            key=key.private_bytes(
                _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            ),
        )

    def _sign(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        extension: x509.ExtensionType,
        days: int,
    ) -> bytes:
        now = dt.datetime.now(dt.UTC)
        builder = x509.CertificateBuilder(
            issuer_name=self._name,
            subject_name=subject,
            public_key=key.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=now - dt.timedelta(days=365),
            not_valid_after=now + dt.timedelta(days=days),
        )
        signed = builder.add_extension(extension, critical=False).sign(self._key, hashes.SHA256())
        return signed.public_bytes(_PEM)


def write_pem(directory: Path, pem: Pem) -> TlsFiles:
    """Write `pem` to three files in `directory`, and return their paths."""
    directory.mkdir(exist_ok=True)
    files = {name: directory / f"{name}.pem" for name in ("ca", "cert", "key")}
    for name, file in files.items():
        file.write_bytes(getattr(pem, name))
    return TlsFiles(**{f"{name}_file": str(file) for name, file in files.items()})
