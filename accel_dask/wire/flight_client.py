"""Connections to a gateway: whose certificates are trusted, and why none came about."""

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
    """Who may have signed a gateway's certificate: what is in `file`, else in the one that
    ACCEL_TLS_CA_FILE names; empty: whom this machine trusts.

    Raises:
        ConfigError: the file cannot be read, or has no certificate.
    """
    file = file or os.environ.get(TLS_CA_FILE)
    if not file:
        return b""
    data = read_file_bytes(file, "tls_ca_file")
    if b"-----BEGIN CERTIFICATE-----" not in data:
        raise ConfigError(f"tls_ca_file {file} has no certificate in PEM form")
    return data


def not_connected(client: flight.FlightClient, url: str) -> AccelError:
    """Why `client` could not log in to the gateway at `url`, with what to do. A failed handshake
    does not say, so another call is tried."""
    text, told = "", AccelError("it ended the connection")
    try:
        list(client.list_actions(flight.FlightCallOptions(timeout=_PROBE_SECONDS)))
    except FLIGHT_FAILURES as error:
        text = str(error)
        told = from_flight(error)
    if any(told in text for told in _NOT_TRUSTED):
        return ConfigError(
            f"the certificate of the gateway at {url} is not trusted; name who signed it: "
            f"tls_ca_file, or {TLS_CA_FILE}"
        )
    if any(told in text for told in _OTHER_NAME):
        return ConfigError(
            f"the certificate of the gateway at {url} is for another name; connect to one that it "
            "has"
        )
    if any(told in text for told in _NO_TLS):
        return ConfigError(f"the gateway at {url} has no certificate; write grpc://host:port")
    if isinstance(told, AuthError):  # it answers by now
        return ExecutorUnavailable(f"the gateway at {url} broke off the login; try again")
    return ExecutorUnavailable(f"no gateway answers at {url}: {told}")
