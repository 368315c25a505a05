"""Connection settings and timeouts for each type of catalog."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final
from urllib.parse import urlsplit

from pyiceberg.catalog import Catalog

from accel_dask.errors import ConfigError, MissingPart, SourceUnavailable

_CONNECT_SECONDS: Final = 5.0
_CALL_SECONDS: Final = 30.0
_ATTEMPTS: Final = 3
_METASTORE_PORT: Final = 9083
_SCHEMES: Final = MappingProxyType(
    {"http": "rest", "https": "rest", "thrift": "hive", "glue": "glue"}
)
_REGIONS: Final = ("AWS_REGION", "AWS_DEFAULT_REGION")
_NESTED: Final = ("auth.", "ssl.")


def catalog_type(options: Mapping[str, str]) -> str:
    """Return the value of the `catalog_type` option.

    If the option is not set, the type is inferred from the URI. The default is `sql`.
    """
    scheme = options.get("catalog_uri", "").partition(":")[0].lower()
    return options.get("catalog_type", _SCHEMES.get(scheme, "sql")).lower()


def with_region(
    properties: Mapping[str, Any], environ: Mapping[str, str] = os.environ
) -> dict[str, Any]:
    """Return a copy of `properties` in which the AWS region defaults to the environment's.

    The region must be passed explicitly, because botocore ignores `AWS_REGION`.
    """
    region = next(filter(None, map(environ.get, _REGIONS)), None)
    return ({"client.region": region} if region else {}) | dict(properties)


def nested(properties: Mapping[str, str]) -> dict[str, Any]:
    """Convert dotted `auth.*` and `ssl.*` properties to nested dictionaries for PyIceberg."""
    found: dict[str, Any] = {}
    for name, value in properties.items():
        *parents, last = name.split(".") if name.startswith(_NESTED) else [name]
        holder = found
        for parent in parents:
            holder = holder.setdefault(parent, {})
        holder[last] = value
    return found


def open_glue(name: str, properties: Mapping[str, Any], uri: str) -> Catalog:
    """Open an AWS Glue catalog.

    Args:
        uri: `glue` for the AWS endpoint, or the URL of another endpoint.

    Raises:
        MissingPart: If boto3 is not installed.
    """
    try:
        import botocore.session
        from botocore.config import Config
        from pyiceberg.catalog.glue import GlueCatalog
    except ImportError as error:
        raise MissingPart("Glue catalogs require boto3. Run: pip install boto3") from error
    session = botocore.session.get_session()
    timeouts = Config(connect_timeout=_CONNECT_SECONDS, read_timeout=_CALL_SECONDS)
    session.set_default_client_config(timeouts)
    defaults = {"botocore_session": session, "glue.max-retries": _ATTEMPTS}
    endpoint = {"glue.endpoint": uri} if uri.startswith("http") else {}
    return GlueCatalog(name, **defaults | endpoint | dict(properties))


def open_hive(name: str, properties: Mapping[str, Any], uri: str) -> Catalog:
    """Open a Hive metastore catalog.

    Args:
        uri: `thrift://host:port`, or several such addresses separated by commas.

    Raises:
        MissingPart: If thrift is not installed.
        SourceUnavailable: If no server is reachable.
    """
    try:
        from pyiceberg.catalog.hive import HiveCatalog
    except ImportError as error:
        raise MissingPart("Hive catalogs require thrift. Run: pip install thrift") from error
    catalog = HiveCatalog(name, **properties, uri=_first_reachable(uri))
    client = catalog._client  # noqa: SLF001 - no public way to set a timeout
    connect = client._init_thrift_transport  # noqa: SLF001

    def connect_bounded() -> Any:
        transport: Any = connect()
        inner = getattr(transport, "_TBufferedTransport__trans", None) or transport._trans  # noqa: SLF001
        inner.setTimeout(_CALL_SECONDS * 1000)
        return transport

    client._init_thrift_transport = connect_bounded  # type: ignore[method-assign]  # noqa: SLF001
    client._transport = connect_bounded()  # noqa: SLF001
    return catalog


def _first_reachable(uris: str) -> str:
    """Return the first of the comma-separated `uris` that accepts a connection.

    PyIceberg itself would try only the first address in the list.
    """
    for uri in filter(None, map(str.strip, uris.split(","))):
        address = urlsplit(uri)
        if not address.hostname:
            raise ConfigError(
                f"{uri} is not a valid Hive metastore address. Use thrift://HOST:PORT."
            )
        port = address.port or _METASTORE_PORT
        try:
            socket.create_connection((address.hostname, port), _CONNECT_SECONDS).close()
        except OSError:
            continue
        return f"thrift://{address.hostname}:{port}"
    raise SourceUnavailable(
        f"Cannot connect to a Hive metastore at {uris}. Check the address, and that the server "
        "is reachable from this machine."
    )
