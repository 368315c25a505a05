"""Opens Dask connections that are authenticated with the cluster's certificate."""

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
