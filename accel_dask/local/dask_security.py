"""TLS configuration for a cluster's Dask processes and their clients."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from accel_dask.config import TlsFiles

if TYPE_CHECKING:
    from distributed import Client


def connect_dask(address: str, tls: TlsFiles, **options: Any) -> Client:
    """Connect to the Dask scheduler at `address`. `options` are passed to `distributed.Client`.

    If `tls` has no certificate, Dask's own configuration applies.

    Raises:
        OSError: If the scheduler is unreachable or rejects the certificate.
    """
    from distributed import Client, Security

    if tls.cert_file:
        options["security"] = Security(
            require_encryption=True,
            tls_ca_file=tls.ca_file,
            tls_client_cert=tls.cert_file,
            tls_client_key=tls.key_file,
        )
    return Client(address, **options)


def dask_environment(tls: TlsFiles) -> dict[str, str]:
    """Return environment variables that make Dask require TLS with these certificates."""
    environ = {"REQUIRE_ENCRYPTION": "True", "TLS__CA_FILE": tls.ca_file}
    for role in ("SCHEDULER", "WORKER", "CLIENT"):
        environ |= {f"TLS__{role}__CERT": tls.cert_file, f"TLS__{role}__KEY": tls.key_file}
    return {f"DASK_DISTRIBUTED__COMM__{name}": value for name, value in environ.items()}
