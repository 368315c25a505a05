"""Reads object store settings from a source's options and from standard environment variables.

The options have the same names as Iceberg's FileIO properties, so that one set of options works for
both a table's metadata and its data.
"""

from __future__ import annotations

import configparser
import json
import os
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final
from urllib.parse import urlsplit

from accel_dask.errors import ConfigError, MissingPart

_SCHEME: Final = re.compile(r"^([A-Za-z][A-Za-z0-9+.-]*)://")
_URL: Final = re.compile(r"https?://[^\s/]\S*", re.IGNORECASE)
_STORES: Final = MappingProxyType(
    {
        "s3": "s3",
        "s3a": "s3",
        "s3n": "s3",
        "gs": "gcs",
        "abfs": "adls",
        "abfss": "adls",
        "az": "adls",
        "wasb": "adls",
        "wasbs": "adls",
    }
)
"""Maps each URI scheme to the prefix of its options.

For example, the options for `gs` URIs begin with `gcs`.
"""

_NAMES: Final[Mapping[str, str]] = MappingProxyType(
    {
        "s3.endpoint": "endpoint",
        "s3.access-key-id": "access_key_id",
        "s3.secret-access-key": "secret_access_key",
        "s3.session-token": "session_token",
        "s3.region": "region",
        "s3.anonymous": "skip_signature",
        "s3.force-virtual-addressing": "virtual_hosted_style_request",
        "adls.account-name": "account_name",
        "adls.account-key": "account_key",
        "adls.sas-token": "sas_key",
        "adls.tenant-id": "tenant_id",
        "adls.client-id": "client_id",
        "adls.client-secret": "client_secret",
        "adls.endpoint": "endpoint",
        "adls.anonymous": "skip_signature",
        "gcs.service-account-file": "service_account",
        "gcs.oauth2.token": "bearer_token",
        "gcs.service.host": "base_url",
        "gcs.anonymous": "skip_signature",
    }
)
"""Maps each option to its name in obstore."""

OPTION_PREFIXES: Final = ("s3.", "gcs.", "adls.")
_CONNECTION_STRING: Final = "adls.connection-string"
STORAGE_OPTIONS: Final = frozenset(_NAMES) | {_CONNECTION_STRING}

SIGNER: Final = "s3.accel-signer"
"""The option that contains a `Signer`, encoded as JSON."""

_ENDPOINTS: Final = MappingProxyType(
    {
        "s3": ("endpoint", ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")),
        "gcs": ("base_url", ("GOOGLE_BASE_URL",)),
        "adls": ("endpoint", ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT")),
    }
)
"""Describes how the endpoint is set for each kind of object store.

Each value is a pair: the name of obstore's setting, and the names of the environment variables.
"""
_PROFILE_VARIABLES: Final = ("AWS_PROFILE", "AWS_DEFAULT_PROFILE")
_PROFILE_SOURCES: Final = (
    "aws_access_key_id", "credential_process", "role_arn", "sso_session", "sso_start_url",
)  # fmt: skip
"""The settings in an AWS configuration profile that can provide credentials."""
_KEY_VARIABLES: Final = (
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_SKIP_SIGNATURE",
)
_OTHER_VARIABLES: Final = (
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_BEARER_TOKEN",
    "AZURE_STORAGE_CONNECTION_STRING",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_STORAGE_SAS_KEY",
    "AZURE_CLIENT_ID",
)
_CONNECTION_PARTS: Final = MappingProxyType(
    {
        "AccountName": "adls.account-name",
        "AccountKey": "adls.account-key",
        "SharedAccessSignature": "adls.sas-token",
        "BlobEndpoint": "adls.endpoint",
    }
)
_EXPIRIES: Final = (
    "s3.session-token-expires-at-ms",
    "adls.sas-token-expires-at-ms",
    "gcs.oauth2.token-expires-at",
)
"""The name prefixes of the options in which a catalog states when its credentials expire."""

_SECRETS: Final = ("key-id", "key", "token", "secret", "file", "anonymous", "string")
"""The suffixes of options that configure credentials."""


def scheme_of(location: str) -> str:
    """Return the scheme of `location` in lower case, or an empty string for a plain path."""
    match = _SCHEME.match(location)
    return match[1].lower() if match else ""


def family_of(location: str) -> str:
    """Return the option prefix for the object store of `location`: `s3`, `gcs` or `adls`."""
    return _STORES[scheme_of(location)]


def is_remote(location: str) -> bool:
    """Return whether `location` is in an object store."""
    return scheme_of(location) in _STORES


def storage_options(options: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    """Return only the options that configure access to an object store."""
    plain = ((name.removeprefix("catalog."), value) for name, value in options)
    return tuple(sorted((n, value) for n, value in plain if n.startswith(OPTION_PREFIXES)))


@dataclass(frozen=True, slots=True)
class Signer:
    """A catalog endpoint that signs each S3 request."""

    url: str
    headers: Mapping[str, str]
    """The request headers, including authorization."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Connection:
    """The obstore settings for one object store."""

    config: Mapping[str, Any]
    allows_http: bool
    credential: Mapping[str, Any] | None
    """The credential from the options, or None if the options contain none.

    The credential is in obstore's format and includes the expiration time. It takes precedence over
    any credentials in the environment.
    """
    needs_profile: bool
    """Whether the credentials come from a profile in the AWS configuration files."""
    signer: Signer | None
    """The catalog endpoint that signs requests. It is set only if the catalog offers signing and no
    credentials are available.
    """


def connection(
    location: str, options: Mapping[str, str], environ: Mapping[str, str] = os.environ
) -> Connection:
    """Return the settings for the object store of `location`. Options override the environment.

    Raises:
        ConfigError: If the endpoint is not a URL.
    """
    family = family_of(location)
    if family == "adls":
        options = _with_account_token(location, _with_connection_string(options, environ))
    config: dict[str, Any] = {
        _NAMES[name]: value
        for name, value in options.items()
        if name.startswith(f"{family}.") and name in _NAMES
    }
    name, variables = _ENDPOINTS[family]
    variable = next(filter(environ.get, variables), variables[0])
    endpoint = config.get(name) or environ.get(variable, "")
    if endpoint and not _URL.fullmatch(endpoint):
        raise ConfigError(
            f"The endpoint for {location} must be a URL that begins with http:// or https://, "
            f"not {endpoint.rpartition('@')[2]!r}. Set it with the endpoint option or "
            f"{variable}."
        )
    if endpoint:
        config[name] = endpoint.rstrip("/")
    credential = _credential(family, options)
    if credential and "AWS_SESSION_TOKEN" in environ and family == "s3":
        config.setdefault("session_token", "")  # Ignore the environment's session token.
    return Connection(
        config=config,
        allows_http=endpoint.startswith("http://"),
        credential=credential,
        needs_profile=family == "s3" and _needs_profile(config, environ),
        signer=Signer(**json.loads(options[SIGNER]))
        if SIGNER in options and credential is None and not has_credentials((), environ)
        else None,
    )


def _credential(family: str, options: Mapping[str, str]) -> Mapping[str, Any] | None:
    values = options.get
    credential: dict[str, Any]
    if family == "s3" and values("s3.access-key-id"):
        credential = {
            "access_key_id": values("s3.access-key-id"),
            "secret_access_key": values("s3.secret-access-key"),
            "token": values("s3.session-token"),
        }
    elif family == "adls" and values("adls.sas-token"):
        credential = {"sas_token": values("adls.sas-token")}
    elif family == "adls" and values("adls.account-key"):
        credential = {"access_key": values("adls.account-key")}
    elif family == "gcs" and values("gcs.oauth2.token"):
        credential = {"token": values("gcs.oauth2.token")}
    else:
        return None
    expires_ms = next(
        (value for name, value in options.items() if name.startswith(_EXPIRIES)), None
    )
    expires_at = datetime.fromtimestamp(int(expires_ms) / 1000, UTC) if expires_ms else None
    return credential | {"expires_at": expires_at}


def _with_connection_string(
    options: Mapping[str, str], environ: Mapping[str, str]
) -> Mapping[str, str]:
    """Expand an Azure connection string into separate options for the account, key and endpoint."""
    text = options.get(_CONNECTION_STRING)
    if text is None and not has_credentials(options, {}):
        text = environ.get("AZURE_STORAGE_CONNECTION_STRING")
    pairs = (part.partition("=") for part in (text or "").split(";"))
    values = {_CONNECTION_PARTS[key]: value for key, _, value in pairs if key in _CONNECTION_PARTS}
    return {**values, **options}


def _with_account_token(location: str, options: Mapping[str, str]) -> Mapping[str, str]:
    """Set `adls.sas-token` to the SAS token for the Azure account in `location`.

    Catalogs provide one token per account, in options named `adls.sas-token.<account host>`.
    """
    host = location.partition("://")[2].partition("/")[0].rpartition("@")[2]
    account = host.partition(".")[0]
    token = next(
        (v for n, v in options.items() if n.startswith(f"adls.sas-token.{account}.")), None
    )
    return {**options, "adls.sas-token": token} if token else options


def has_credentials(names: Iterable[str], environ: Mapping[str, str] = os.environ) -> bool:
    """Return whether an option in `names` or a variable in `environ` provides credentials."""
    return any(name.endswith(_SECRETS) for name in names) or any(
        map(environ.get, (*_KEY_VARIABLES, *_PROFILE_VARIABLES, *_OTHER_VARIABLES))
    )


def _needs_profile(config: Mapping[str, Any], environ: Mapping[str, str]) -> bool:
    if config.keys() & {"access_key_id", "skip_signature"}:
        return False
    if any(map(environ.get, _PROFILE_VARIABLES)):
        return True
    if any(map(environ.get, _KEY_VARIABLES)):
        return False
    home = Path.home() / ".aws"
    if Path(environ.get("AWS_SHARED_CREDENTIALS_FILE") or home / "credentials").is_file():
        return True
    profiles = configparser.RawConfigParser(strict=False)
    with suppress(configparser.Error, UnicodeDecodeError):
        profiles.read(environ.get("AWS_CONFIG_FILE") or home / "config")
    return any(profiles.has_option("default", name) for name in _PROFILE_SOURCES)


def profile_credentials() -> Any:
    """Return a provider that finds and renews credentials in the same way as the AWS CLI.

    Raises:
        MissingPart: If boto3 is not installed.
        ConfigError: If no credentials are found.
    """
    try:
        from obstore.auth.boto3 import Boto3CredentialProvider
    except ImportError as error:
        raise MissingPart(
            "Reading an AWS profile requires boto3. Run `pip install boto3`, or set "
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY."
        ) from error
    try:
        return Boto3CredentialProvider()
    except Exception as error:  # botocore has dozens of exception types
        raise ConfigError(f"Cannot get credentials from the AWS profile: {error}") from error


def credentials_from(
    location: str, options: Mapping[str, str], environ: Mapping[str, str] = os.environ
) -> str:
    """Describe where the credentials for `location` come from. The text contains no secrets.

    `options` can contain unresolved references to secrets.
    """
    family = family_of(location)
    for name, value in options.items():
        plain = name.removesuffix("_env").removesuffix("_file")
        if name.startswith(f"{family}.") and plain.endswith(_SECRETS):
            return f"option {name}" if name == plain else f"option {name}={value}"
    prefix = {"s3": "AWS_", "gcs": "GOOGLE_", "adls": "AZURE_"}[family]
    for name in (*_PROFILE_VARIABLES, *_KEY_VARIABLES, *_OTHER_VARIABLES):
        if name.startswith(prefix) and environ.get(name):
            return f"{name} in the environment"
    if SIGNER in options:
        return "none; the catalog signs each request"
    if family == "s3" and _needs_profile({}, environ):
        return "the AWS credentials file"
    return "the machine's role, because no option or variable provides credentials"


def server_of(
    location: str, options: Mapping[str, str], environ: Mapping[str, str] = os.environ
) -> str:
    """Return the URL of the object store server for `location`."""
    values = connection(location, options, environ).config
    named = values.get("endpoint") or values.get("base_url")
    if named:
        return str(named)
    host = urlsplit(location).hostname or ""
    account = values.get("account_name") or environ.get("AZURE_STORAGE_ACCOUNT_NAME")
    region = values.get("region") or environ.get("AWS_REGION") or "us-east-1"
    defaults = {
        "s3": f"s3.{region}.amazonaws.com",
        "gcs": "storage.googleapis.com",
        "adls": host if "." in host else f"{account}.blob.core.windows.net",
    }
    return f"https://{defaults[family_of(location)]}"
