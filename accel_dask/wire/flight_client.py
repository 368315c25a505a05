"""Client helpers for connecting to a gateway: trusted certificates and connection diagnostics."""

from __future__ import annotations

import os
from typing import Final

from pyarrow import flight

from accel_dask.config import read_file_bytes
from accel_dask.errors import AccelError, AuthError, ConfigError, ExecutorUnavailable
from accel_dask.wire.flight_errors import FLIGHT_FAILURES, from_flight

TLS_CA_FILE: Final = "ACCEL_TLS_CA_FILE"
_PROBE_SECONDS: Final = 5.0
_NOT_TRUSTED: Final = ("certificate verify failed", "CERTIFICATE_VERIFY_FAILED")
_OTHER_NAME: Final = ("not in peer certificate", "Hostname Verification Check failed")
_NO_TLS: Final = ("wrong version number", "WRONG_VERSION_NUMBER")


def trusted_certificates(file: str | None = None) -> bytes:
    """Return the CA certificates in a PEM file.

    `file` defaults to the environment variable `ACCEL_TLS_CA_FILE`. If neither is set, the result
    is empty. The caller then uses the system's trust store.

    Raises:
        ConfigError: If the file cannot be read or contains no certificate.
    """
    file = file or os.environ.get(TLS_CA_FILE)
    if not file:
        return b""
    data = read_file_bytes(file, "tls_ca_file")
    if b"-----BEGIN CERTIFICATE-----" not in data:
        raise ConfigError(
            f"The file {file} (tls_ca_file) contains no certificate in PEM format. Specify the "
            "PEM file of the certificate authority."
        )
    return data


def not_connected(client: flight.FlightClient, url: str) -> AccelError:
    """Return an error that explains why `client` could not log in to the gateway at `url`.

    Flight does not report why a handshake failed. This function therefore makes a second call and
    examines that call's error.
    """
    text, cause = "", AccelError("The connection was closed.")
    try:
        list(client.list_actions(flight.FlightCallOptions(timeout=_PROBE_SECONDS)))
    except FLIGHT_FAILURES as error:
        text = str(error)
        cause = from_flight(error)
    if any(cause in text for cause in _NOT_TRUSTED):
        return ConfigError(
            f"The certificate of the gateway at {url} is not trusted. Set tls_ca_file or "
            f"{TLS_CA_FILE} to the certificate of the authority that signed it."
        )
    if any(cause in text for cause in _OTHER_NAME):
        return ConfigError(
            f"The certificate of the gateway at {url} was issued for another name. Connect with "
            "a host name that is listed in the certificate."
        )
    if any(cause in text for cause in _NO_TLS):
        return ConfigError(f"The gateway at {url} does not use TLS. Connect with grpc://host:port.")
    if isinstance(cause, AuthError):  # The gateway is responding again.
        return ExecutorUnavailable(
            f"The gateway at {url} closed the connection during login. Try again."
        )
    return ExecutorUnavailable(f"Could not reach a gateway at {url}. {cause}")
