"""A cluster's certificate authority, and the certificates that it issues."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from accel_dask.system.addresses import parse_ip

_VALID: Final = dt.timedelta(days=3650)
_PEM: Final = serialization.Encoding.PEM


class KeyPair(NamedTuple):
    """A certificate and its private key, in PEM format."""

    certificate: bytes
    key: bytes


@dataclass(frozen=True, slots=True)
class Authority:
    """A certificate authority (CA) with its private key."""

    _certificate: x509.Certificate
    _key: ec.EllipticCurvePrivateKey

    @classmethod
    def create(cls, subject: str = "accel-dask cluster authority") -> Self:
        """Generate a new authority."""
        key, name = ec.generate_private_key(ec.SECP256R1()), _named(subject)
        certificate = (
            _builder(name, key, issuer=name, issuer_key=key)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_usage(signs_certificates=True), critical=True)
            .sign(key, hashes.SHA256())
        )
        return cls(certificate, key)

    @classmethod
    def load(cls, pair: KeyPair) -> Self:
        """Load an authority from its saved certificate and private key.

        Raises:
            ValueError: If the certificate or key is not valid, or they do not belong together.
        """
        certificate = x509.load_pem_x509_certificate(pair.certificate)
        key = serialization.load_pem_private_key(pair.key, password=None)
        if (
            not isinstance(key, ec.EllipticCurvePrivateKey)
            or key.public_key() != certificate.public_key()
        ):
            raise ValueError("the key does not belong to the certificate")
        return cls(certificate, key)

    @property
    def pair(self) -> KeyPair:
        """The authority's own certificate and private key."""
        return _encode(self._certificate, self._key)

    def has_issued(self, certificate: bytes) -> bool:
        """Return whether this authority signed the first certificate in the PEM data."""
        try:
            x509.load_pem_x509_certificate(certificate).verify_directly_issued_by(self._certificate)
        except ValueError, TypeError, InvalidSignature:
            return False
        return True

    def issue(self, subject: str, hosts: Iterable[str], *, is_member: bool = True) -> KeyPair:
        """Issue a server certificate for `hosts`, which are DNS names and IP addresses.

        If `is_member` is true, the certificate is also a client certificate. Its holder can then
        connect to every server that trusts this authority.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        names = [
            x509.DNSName(host) if (address := parse_ip(host)) is None else x509.IPAddress(address)
            for host in dict.fromkeys(hosts)
        ]
        purposes = [ExtendedKeyUsageOID.SERVER_AUTH]
        if is_member:
            purposes.append(ExtendedKeyUsageOID.CLIENT_AUTH)
        certificate = (
            _builder(_named(subject), key, issuer=self._certificate.subject, issuer_key=self._key)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        return _encode(certificate, key)


def _builder(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    *,
    issuer: x509.Name,
    issuer_key: ec.EllipticCurvePrivateKey,
) -> x509.CertificateBuilder:
    now = dt.datetime.now(dt.UTC)
    issuer_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key())
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(days=1))  # Tolerate clock differences.
        .not_valid_after(now + _VALID)
        .add_extension(issuer_id, critical=False)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _encode(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> KeyPair:
    private = key.private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return KeyPair(certificate.public_bytes(_PEM), private)


def _named(name: str) -> x509.Name:
    # X.509 limits a common name to 64 characters. Peers check the alternative names instead.
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64])])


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
