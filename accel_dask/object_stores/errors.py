"""Converts the object store library's errors into messages that give a cause and a remedy."""

from __future__ import annotations

import re
from html import unescape
from types import MappingProxyType
from typing import Final
from urllib.parse import unquote, urlsplit

from accel_dask.errors import AccessRefused, ConfigError, SourceUnavailable
from accel_dask.object_stores.options import family_of

_METADATA_ENDPOINTS: Final = re.compile(r"169\.254\.169\.254|metadata\.google\.internal")
"""Matches the addresses of the cloud providers' metadata services.

The library asks these services for credentials only if it has found none elsewhere.
"""
_XML_ERROR: Final = re.compile(r"<Code>([^<]*)</Code>\s*<Message>([^<\n]*)")
_ADDRESS: Final = re.compile(r"https?://[^\s?]+")
_NO_BUCKET: Final = re.compile(
    "NoSuchBucket|ContainerNotFound|bucket does not exist|list request.*404 Not Found", re.DOTALL
)
_UNREACHABLE: Final = re.compile("error sending request")
_SEE: Final = "See docs/how-to/object-stores.md."
_TRANSLATIONS: Final[
    tuple[tuple[re.Pattern[str], type[ConfigError | SourceUnavailable], str], ...]
] = (
    (
        _METADATA_ENDPOINTS,
        AccessRefused,
        (
            "{location}: No credentials were found for {root}. Set {variables}, or provide "
            "credentials in another way. Do this both for this command and for the cluster. "
            "Then restart the cluster with `accel-dask down` and `accel-dask up`."
        ),
    ),
    (_NO_BUCKET, ConfigError, "Bucket {root} does not exist at {host}."),
    (
        re.compile("TimeTooSkewed"),
        AccessRefused,
        (
            "{location}: The request was rejected because this machine's clock differs from "
            "the object store's ({reason}). Synchronize the clock with NTP."
        ),
    ),
    (
        re.compile(
            "InvalidAccessKeyId|SignatureDoesNotMatch|InvalidToken|ExpiredToken|Invalid Access Key|"
            "AuthenticationFailed|failed to authenticate|401 Unauthorized"
        ),
        AccessRefused,
        f"{{location}}: The object store rejected the credentials: {{reason}}. {_SEE}",
    ),
    (
        re.compile("credential provider"),
        AccessRefused,
        f"{{location}}: The key or token for {{root}} is malformed. {_SEE}",
    ),
    (
        re.compile("<Code>AccessDenied|<Code>AuthorizationPermissionMismatch"),
        AccessRefused,
        (
            f"{{location}}: Access denied: {{reason}}. The credentials are valid, but need "
            f"permission to list and read {{root}}. {_SEE}"
        ),
    ),
    (
        re.compile("403 Forbidden|necessary privileges"),
        AccessRefused,
        (
            f"{{location}}: The object store rejected the credentials, or they lack permission "
            f"to read {{root}}: {{reason}}. {_SEE}"
        ),
    ),
    (
        re.compile("Account must be specified"),
        ConfigError,
        f"{{location}}: The Azure account name is missing. Set adls.account-name. {_SEE}",
    ),
    (
        _UNREACHABLE,
        SourceUnavailable,
        (
            "{location}: Cannot connect to {host}. Check {endpoint}, and that the server is "
            "reachable from this machine."
        ),
    ),
)
"""Patterns for the library's error messages, with their translations. The first match is used."""
_BY_FAMILY: Final = MappingProxyType(
    {
        "s3": {
            "variables": "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            "endpoint": "s3.endpoint or AWS_ENDPOINT_URL",
            "signers": "an access key or a role",
        },
        "gcs": {
            "variables": "GOOGLE_APPLICATION_CREDENTIALS",
            "endpoint": "gcs.service.host",
            "signers": "a service account key file, or a machine service account with "
            "permission to sign",
        },
        "adls": {
            "variables": "AZURE_STORAGE_ACCOUNT_KEY",
            "endpoint": "adls.endpoint and the account name",
            "signers": "an account key, a service principal or a managed identity",
        },
    }
)


def store_error(location: str, text: str) -> ConfigError | SourceUnavailable:
    """Convert an object store's error message `text` to an error with a cause and a remedy."""
    root = "/".join(location.split("/", 3)[:3])
    details, address = _XML_ERROR.search(text), _ADDRESS.search(text)
    reason = f"{details[1]}: {unescape(details[2]).rstrip('.')}" if details else _first_line(text)
    host = urlsplit(address[0]).netloc if address else root
    for pattern, kind, template in _TRANSLATIONS:
        if pattern.search(text):
            names = {"location": location, "root": root, "reason": reason, "host": host}
            return kind(template.format(**names, **_BY_FAMILY[family_of(location)]))
    return SourceUnavailable(f"{location}: The object store request failed: {reason}")


def link_error(root: str, text: str, *, has_credentials: bool) -> ConfigError | SourceUnavailable:
    """Return the exception to raise when signed URLs cannot be created."""
    # The library also contacts the metadata endpoint if the credentials cannot sign.
    is_store_error = (
        not has_credentials if _METADATA_ENDPOINTS.search(text) else _UNREACHABLE.search(text)
    )
    if is_store_error:
        return store_error(root, text)
    signers = _BY_FAMILY[family_of(root)]["signers"]
    return AccessRefused(
        f"{root}: These credentials cannot create signed URLs, which are required to read "
        f"shards that are not in memory. Use {signers}. Alternatively, keep the whole dataset "
        "in memory with cold=refuse."
    )


def is_bucket_missing(text: str) -> bool:
    """Return whether an error message reports a missing bucket."""
    return _NO_BUCKET.search(text) is not None


def _first_line(text: str) -> str:
    return unquote(text).splitlines()[0][:300]
