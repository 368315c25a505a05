"""How object stores are reached: a source's options, else the standard environment variables.

The options have the names that Iceberg's file systems give them, so that one set serves a table's
metadata and its data.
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
"""By scheme of a location: the family of its options."""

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
"""Options by the name that the client library has for them."""

OPTION_PREFIXES: Final = ("s3.", "gcs.", "adls.")
_CONNECTION_STRING: Final = "adls.connection-string"
STORAGE_OPTIONS: Final = frozenset(_NAMES) | {_CONNECTION_STRING}

SIGNER: Final = "s3.accel-signer"
"""The option that has a `Signer`, as JSON."""

_ENDPOINTS: Final = MappingProxyType(
    {
        "s3": ("endpoint", ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT")),
        "gcs": ("base_url", ("GOOGLE_BASE_URL",)),
        "adls": ("endpoint", ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT")),
    }
)
"""By family: what the client library calls an endpoint, and the variables that have it."""
_PROFILE_VARIABLES: Final = ("AWS_PROFILE", "AWS_DEFAULT_PROFILE")
_PROFILE_SOURCES: Final = (
    "aws_access_key_id", "credential_process", "role_arn", "sso_session", "sso_start_url",
)  # fmt: skip
"""Settings with which a profile in AWS's configuration file provides credentials."""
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
"""What the names of options begin with by which catalogs say when a credential is over."""

_SECRETS: Final = ("key-id", "key", "token", "secret", "file", "anonymous", "string")
"""Options with credentials end so."""


def scheme_of(location: str) -> str:
    """The scheme of `location` in lower case; empty: it is a path."""
    match = _SCHEME.match(location)
    return match[1].lower() if match else ""


def family_of(location: str) -> str:
    """`s3`, `gcs` or `adls`: what the names of its store's options begin with."""
    return _STORES[scheme_of(location)]


def is_remote(location: str) -> bool:
    """Whether `location` is in an object store."""
    return scheme_of(location) in _STORES


def storage_options(options: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    """Those of a source's options that say how its files are reached."""
    plain = ((name.removeprefix("catalog."), value) for name, value in options)
    return tuple(sorted((n, value) for n, value in plain if n.startswith(OPTION_PREFIXES)))


@dataclass(frozen=True, slots=True)
class Signer:
    """A catalog that signs each request to S3 by itself."""

    url: str
    headers: Mapping[str, str]
    """With our login."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Connection:
    """What the client library is told of one store."""

    config: Mapping[str, Any]
    allows_http: bool
    credential: Mapping[str, Any] | None
    """The one that the options have, as the library's providers give it, with when it is over.
    Beside it nothing counts that the environment has. None: they have none."""
    needs_profile: bool
    """Credentials are those of a profile in AWS's files."""
    signer: Signer | None
    """None: there are credentials, or no catalog signs."""


def connection(
    location: str, options: Mapping[str, str], environ: Mapping[str, str] = os.environ
) -> Connection:
    """How to reach the store of `location`: by `options`, else by the environment.

    Raises:
        ConfigError: its endpoint is no URL.
    """
    family = family_of(location)
    if family == "adls":
        options = _of_account(location, _with_connection_string(options, environ))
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
            f"the endpoint of {location} must be a URL that begins with http:// or https://, "
            f"not {endpoint.rpartition('@')[2]!r}; set it by its option, or by {variable}"
        )
    if endpoint:
        config[name] = endpoint.rstrip("/")
    credential = _credential(family, options)
    if credential and "AWS_SESSION_TOKEN" in environ and family == "s3":
        config.setdefault("session_token", "")  # that one is of other keys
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
    told = options.get
    credential: dict[str, Any]
    if family == "s3" and told("s3.access-key-id"):
        credential = {
            "access_key_id": told("s3.access-key-id"),
            "secret_access_key": told("s3.secret-access-key"),
            "token": told("s3.session-token"),
        }
    elif family == "adls" and told("adls.sas-token"):
        credential = {"sas_token": told("adls.sas-token")}
    elif family == "adls" and told("adls.account-key"):
        credential = {"access_key": told("adls.account-key")}
    elif family == "gcs" and told("gcs.oauth2.token"):
        credential = {"token": told("gcs.oauth2.token")}
    else:
        return None
    over_ms = next((value for name, value in options.items() if name.startswith(_EXPIRIES)), None)
    over = datetime.fromtimestamp(int(over_ms) / 1000, UTC) if over_ms else None
    return credential | {"expires_at": over}


def _with_connection_string(
    options: Mapping[str, str], environ: Mapping[str, str]
) -> Mapping[str, str]:
    """Azure's own tools take account, key and endpoint in one text."""
    text = options.get(_CONNECTION_STRING)
    if text is None and not has_credentials(options, {}):
        text = environ.get("AZURE_STORAGE_CONNECTION_STRING")
    pairs = (part.partition("=") for part in (text or "").split(";"))
    told = {_CONNECTION_PARTS[key]: value for key, _, value in pairs if key in _CONNECTION_PARTS}
    return {**told, **options}


def _of_account(location: str, options: Mapping[str, str]) -> Mapping[str, str]:
    """Catalogs hand out tokens under names that end with their account's host."""
    host = location.partition("://")[2].partition("/")[0].rpartition("@")[2]
    account = host.partition(".")[0]
    token = next(
        (v for n, v in options.items() if n.startswith(f"adls.sas-token.{account}.")), None
    )
    return {**options, "adls.sas-token": token} if token else options


def has_credentials(names: Iterable[str], environ: Mapping[str, str] = os.environ) -> bool:
    """Whether options of these `names` or the environment have credentials of some object store."""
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
    """A provider of the credentials that AWS's own tools would use, renewed in time.

    Raises:
        MissingPart: boto3 is not installed.
        ConfigError: there are none.
    """
    try:
        from obstore.auth.boto3 import Boto3CredentialProvider
    except ImportError as error:
        raise MissingPart(
            "credentials of an AWS profile are read by boto3, which is not installed: "
            "pip install boto3, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        ) from error
    try:
        return Boto3CredentialProvider()
    except Exception as error:  # of botocore, which has dozens
        raise ConfigError(f"the AWS profile gives no credentials: {error}") from error


def credentials_from(
    location: str, options: Mapping[str, str], environ: Mapping[str, str] = os.environ
) -> str:
    """Where the credentials for the store of `location` come from, never what they are. `options`
    may name their secrets."""
    family = family_of(location)
    for name, value in options.items():
        plain = name.removesuffix("_env").removesuffix("_file")
        if name.startswith(f"{family}.") and plain.endswith(_SECRETS):
            return f"option {name}" if name == plain else f"option {name}={value}"
    begin = {"s3": "AWS_", "gcs": "GOOGLE_", "adls": "AZURE_"}[family]
    for name in (*_PROFILE_VARIABLES, *_KEY_VARIABLES, *_OTHER_VARIABLES):
        if name.startswith(begin) and environ.get(name):
            return f"{name} in the environment"
    if SIGNER in options:
        return "none, the catalog signs each request"
    if family == "s3" and _needs_profile({}, environ):
        return "AWS's file of credentials"
    return "the machine's role, as no option and no variable has any"


def server_of(
    location: str, options: Mapping[str, str], environ: Mapping[str, str] = os.environ
) -> str:
    """The URL of the server that has the store of `location`."""
    told = connection(location, options, environ).config
    named = told.get("endpoint") or told.get("base_url")
    if named:
        return str(named)
    host = urlsplit(location).hostname or ""
    account = told.get("account_name") or environ.get("AZURE_STORAGE_ACCOUNT_NAME")
    region = told.get("region") or environ.get("AWS_REGION") or "us-east-1"
    usual = {
        "s3": f"s3.{region}.amazonaws.com",
        "gcs": "storage.googleapis.com",
        "adls": host if "." in host else f"{account}.blob.core.windows.net",
    }
    return f"https://{usual[family_of(location)]}"
