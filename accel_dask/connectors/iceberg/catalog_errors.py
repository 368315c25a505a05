"""Translates exceptions from catalog libraries into errors that give a cause and a fix."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import urlsplit

from pyiceberg.exceptions import (
    AuthorizationExpiredError,
    BadRequestError,
    ForbiddenError,
    NotInstalledError,
    OAuthError,
    RESTError,
    ServerError,
    ServiceUnavailableError,
    TooManyRequestsError,
    UnauthorizedError,
)
from requests.exceptions import RequestException, SSLError

from accel_dask.connectors.olap.dbapi import LOGIN_REFUSED
from accel_dask.errors import AccessRefused, ConfigError, MissingPart, SourceUnavailable

_PASSWORD: Final = re.compile(r"(://[^:/@]+:)[^@/]+@")
_Kind = type[ConfigError] | type[SourceUnavailable]
_REFUSED: Final = "{where} rejected the configured credentials: {cause}"
_UNAVAILABLE: Final = "{where} is unavailable: {cause}"
_BY_TYPE: Final[tuple[tuple[type[Exception], _Kind, str], ...]] = (
    (
        OAuthError,
        AccessRefused,
        (
            "{where}: The token server rejected the request: {cause}. Check "
            "catalog.credential, and set catalog.scope if the server requires it."
        ),
    ),
    (
        UnauthorizedError,
        AccessRefused,
        f"{_REFUSED}. Set catalog.token, or catalog.credential with catalog.oauth2-server-uri.",
    ),
    (AuthorizationExpiredError, AccessRefused, f"{_REFUSED}. Set a new catalog.token."),
    (
        ForbiddenError,
        AccessRefused,
        (
            "{where} denied access: {cause}. Set catalog.credential or catalog.token for a "
            "user with permission to read the table."
        ),
    ),
    (BadRequestError, ConfigError, "{where} rejected the request: {cause}. Check the warehouse."),
    (ServerError, SourceUnavailable, _UNAVAILABLE),
    (ServiceUnavailableError, SourceUnavailable, _UNAVAILABLE),
    (TooManyRequestsError, SourceUnavailable, _UNAVAILABLE),
    (
        RESTError,
        ConfigError,
        "{where}: No catalog was found at {url}: {cause}. Check the path of the URI.",
    ),
    (
        SSLError,
        ConfigError,
        (
            "{where} presented an untrusted certificate: {cause}. Specify its CA with "
            "catalog.ssl.cabundle=/path."
        ),
    ),
    (
        RequestException,
        SourceUnavailable,
        (
            "{where}: Cannot connect to {host}. Check the address, and that the server is "
            "reachable from this machine."
        ),
    ),
    (ImportError, MissingPart, "{where}: {cause}. Install the missing package with pip."),
    (NotInstalledError, MissingPart, "{where}: {cause}"),
    (ValueError, ConfigError, "{where} cannot be opened: {cause}"),
)
"""Maps exception types to an error class and a message template. The first match is used."""
_BY_TEXT: Final[tuple[tuple[re.Pattern[str], _Kind, str], ...]] = (
    (
        LOGIN_REFUSED,
        AccessRefused,
        "{where} rejected the login: {cause}. Check the user and password in the catalog URI.",
    ),
    (
        re.compile("You must specify a region"),
        ConfigError,
        "{where}: No AWS region is configured. Set AWS_REGION or catalog.glue.region.",
    ),
    (
        re.compile("Unable to locate credentials|get_frozen_credentials"),
        AccessRefused,
        (
            "{where}: No AWS credentials were found. Set AWS_ACCESS_KEY_ID and "
            "AWS_SECRET_ACCESS_KEY, or configure an AWS profile. Do this both where you run "
            "this command and where the cluster is started."
        ),
    ),
    (
        re.compile("UnrecognizedClient|InvalidClientTokenId|InvalidSignature|ExpiredToken"),
        AccessRefused,
        _REFUSED,
    ),
    (
        # AWS rejects the request before it reaches the catalog, and does not use Iceberg's error
        # format.
        re.compile(r'RESTError 403: .*\{\s*"[Mm]essage"'),
        AccessRefused,
        (
            f"{_REFUSED}. For AWS, check the keys and the options catalog.rest.sigv4-enabled, "
            "signing-name and signing-region."
        ),
    ),
    (
        re.compile("RESTError (400|403): Received unexpected|validation errors? for"),
        ConfigError,
        "{where}: The server is not an Iceberg REST catalog: {cause}",
    ),
    (
        re.compile("AccessDenied"),
        AccessRefused,
        "{where} denied access: {cause}. Give the user permission to read the table.",
    ),
)
"""Maps each exception message pattern to an error class and a message template. This covers errors
from databases and from the AWS library.
"""


def catalog_error(where: str, error: Exception) -> ConfigError | SourceUnavailable:
    """Convert an exception from a catalog library to an error that suggests a fix.

    The message starts with `where`, which names the dataset and the catalog.
    """
    url = _url_of(error)
    names = {"where": where, "cause": _first_line(error), "url": url, "host": urlsplit(url).netloc}
    for text, error_type, template in _BY_TEXT:
        if text.search(names["cause"]):
            return error_type(template.format(**names))
    for kind, error_type, template in _BY_TYPE:
        if isinstance(error, kind):
            return error_type(template.format(**names))
    return SourceUnavailable(_UNAVAILABLE.format(**names))


def _url_of(error: BaseException) -> str:
    """Return the URL of the failed request. The URL belongs to the catalog or its token server."""
    request = getattr(error, "request", None)
    if request is None:
        return _url_of(error.__cause__) if error.__cause__ else "its address"
    return without_password(str(request.url)).partition("?")[0]


def without_password(text: str) -> str:
    return _PASSWORD.sub(r"\1***@", text)


def _first_line(error: Exception) -> str:
    return (without_password(str(error)).splitlines() or [type(error).__name__])[0][:500]
