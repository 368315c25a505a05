"""Tracks when this process's certificates expire, and exports the times as metrics."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from accel_dask.system.reloading import watched_files

_WARNING_SECONDS: Final = 30 * 86400
_WARNING_SHARE: Final = 0.2
"""A short-lived certificate causes a warning when less than this fraction of its lifetime remains.

Tools such as cert-manager renew a certificate when a third of its lifetime remains, so a normal
renewal comes before the warning.
"""


@dataclass(frozen=True, slots=True)
class Validity:
    """The period in which a certificate is valid, in Unix seconds."""

    starts_at: int
    ends_at: int

    def ends_soon(self, now: float) -> bool:
        """Return whether the certificate has expired, or expires soon enough for a warning."""
        lifetime = self.ends_at - self.starts_at
        return self.ends_at - now < min(_WARNING_SECONDS, lifetime * _WARNING_SHARE)


def certificates_in_use() -> dict[tuple[str, str], Validity]:
    """Return the validity period of each loaded certificate, keyed by purpose and setting.

    The purpose is a name such as `dask`. The setting is the one that names the certificate's file.
    """
    return {
        (files.name, setting): validity
        for files in watched_files()
        for setting, content in files.in_use.items()
        if setting.endswith(("ca_file", "cert_file"))
        and (validity := _validity(content, setting.endswith("ca_file")))
    }


class CertificateCollector(Collector):
    """The metrics of this process's certificates and tokens."""

    def collect(self) -> Iterator[Metric]:
        expiry = GaugeMetricFamily(
            "accel_certificate_expiry_timestamp_seconds",
            "Unix time at which a certificate that this process uses expires",
            labels=("purpose", "setting"),
        )
        for labels, validity in certificates_in_use().items():
            expiry.add_metric(labels, validity.ends_at)
        failed = GaugeMetricFamily(
            "accel_reload_failed",
            "1 if a certificate or token file has changed but its new content is not in use",
            labels=("purpose",),
        )
        for name, failure in {one.name: one.failure for one in watched_files()}.items():
            failed.add_metric((name,), bool(failure))
        yield from (expiry, failed)


@lru_cache(maxsize=32)
def _validity(content: bytes, is_ca: bool) -> Validity | None:
    """Return the validity period of a certificate file.

    For a certificate chain, the first certificate is used. For a CA file, the certificate that
    expires last is used. Such a file contains two CAs during a CA rotation, and the old CA's expiry
    is harmless.
    """
    from cryptography import x509

    try:
        loaded = x509.load_pem_x509_certificates(content)
    except ValueError:  # The parser is stricter than OpenSSL, which has accepted the file.
        return None
    one = max(loaded, key=lambda ca: ca.not_valid_after_utc) if is_ca else loaded[0]
    return Validity(
        int(one.not_valid_before_utc.timestamp()), int(one.not_valid_after_utc.timestamp())
    )
