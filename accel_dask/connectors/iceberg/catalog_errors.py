"""What the libraries of catalogs raise, as our errors: who refuses what, and what to do."""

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
_REFUSED: Final = "{where} refuses the configured credentials: {told}"
_LATER: Final = "{where} does not answer: {told}"
_BY_TYPE: Final[tuple[tuple[type[Exception], _Kind, str], ...]] = (
    (
        OAuthError,
        AccessRefused,
        (
            "{where}: its token server refuses: {told}; set the right catalog.credential, and "
            "catalog.scope if it wants one"
        ),
    ),
    (
        UnauthorizedError,
        AccessRefused,
        f"{_REFUSED}; set catalog.token, or catalog.credential with catalog.oauth2-server-uri",
    ),
    (AuthorizationExpiredError, AccessRefused, f"{_REFUSED}; set another catalog.token"),
    (
        ForbiddenError,
        AccessRefused,
        (
            "{where} refuses: {told}; log in by catalog.credential or catalog.token, as somebody "
            "with permission to read this"
        ),
    ),
    (BadRequestError, ConfigError, "{where} refuses: {told}; is the warehouse right?"),
    (ServerError, SourceUnavailable, _LATER),
    (ServiceUnavailableError, SourceUnavailable, _LATER),
    (TooManyRequestsError, SourceUnavailable, _LATER),
    (RESTError, ConfigError, "{where}: nothing is at {url}: {told}; is its path right?"),
    (
        SSLError,
        ConfigError,
        (
            "{where} shows a certificate that is not trusted: {told}; name its CA: "
            "catalog.ssl.cabundle=/path"
        ),
    ),
    (
        RequestException,
        SourceUnavailable,
        "{where}: nobody answers at {host}: is it right, and can it be reached from here?",
    ),
    (ImportError, MissingPart, "{where}: {told}; pip install it"),
    (NotInstalledError, MissingPart, "{where}: {told}"),
    (ValueError, ConfigError, "{where} cannot be opened: {told}"),
)
"""The first that fits counts."""
_BY_TEXT: Final[tuple[tuple[re.Pattern[str], _Kind, str], ...]] = (
    (
        LOGIN_REFUSED,
        AccessRefused,
        "{where} refuses the login: {told}; look at the user and password in its address",
    ),
    (
        re.compile("You must specify a region"),
        ConfigError,
        "{where}: export AWS_REGION, or set catalog.glue.region",
    ),
    (
        re.compile("Unable to locate credentials|get_frozen_credentials"),
        AccessRefused,
        (
            "{where}: there are no credentials for AWS: export AWS_ACCESS_KEY_ID and "
            "AWS_SECRET_ACCESS_KEY, or a profile, also where the cluster is started"
        ),
    ),
    (
        re.compile("UnrecognizedClient|InvalidClientTokenId|InvalidSignature|ExpiredToken"),
        AccessRefused,
        _REFUSED,
    ),
    (
        # AWS refuses before its catalog sees the request, and not in the form of Iceberg's errors.
        re.compile(r'RESTError 403: .*\{\s*"[Mm]essage"'),
        AccessRefused,
        (
            f"{_REFUSED}; at AWS, look at the keys and at catalog.rest.sigv4-enabled, "
            "signing-name and signing-region"
        ),
    ),
    (
        re.compile("RESTError (400|403): Received unexpected|validation errors? for"),
        ConfigError,
        "{where}: what answers there is no Iceberg REST catalog: {told}",
    ),
    (
        re.compile("AccessDenied"),
        AccessRefused,
        "{where} refuses: {told}; give the user permission to read this",
    ),
)
"""Errors of databases and of AWS's library."""


def catalog_error(where: str, error: Exception) -> ConfigError | SourceUnavailable:
    """`where` names the dataset and the catalog."""
    url = _url_of(error)
    names = {"where": where, "told": _first_line(error), "url": url, "host": urlsplit(url).netloc}
    for text, ours, sentence in _BY_TEXT:
        if text.search(names["told"]):
            return ours(sentence.format(**names))
    for kind, ours, sentence in _BY_TYPE:
        if isinstance(error, kind):
            return ours(sentence.format(**names))
    return SourceUnavailable(_LATER.format(**names))


def _url_of(error: BaseException) -> str:
    """What was asked: the catalog, or its token server."""
    request = getattr(error, "request", None)
    if request is None:
        return _url_of(error.__cause__) if error.__cause__ else "its address"
    return without_password(str(request.url)).partition("?")[0]


def without_password(text: str) -> str:
    return _PASSWORD.sub(r"\1***@", text)


def _first_line(error: Exception) -> str:
    return (without_password(str(error)).splitlines() or [type(error).__name__])[0][:500]
