"""The errors of the object stores' client library as ours: what is wrong, and what to do."""

from __future__ import annotations

import re
from html import unescape
from types import MappingProxyType
from typing import Final
from urllib.parse import unquote, urlsplit

from accel_dask.errors import AccessRefused, ConfigError, SourceUnavailable
from accel_dask.object_stores.options import family_of

_MACHINE_ROLES: Final = re.compile(r"169\.254\.169\.254|metadata\.google\.internal")
"""Where clouds tell machines their roles; asked when nothing else has credentials."""
_TOLD: Final = re.compile(r"<Code>([^<]*)</Code>\s*<Message>([^<\n]*)")
_ADDRESS: Final = re.compile(r"https?://[^\s?]+")
_NO_BUCKET: Final = re.compile(
    "NoSuchBucket|ContainerNotFound|bucket does not exist|list request.*404 Not Found", re.DOTALL
)
_UNREACHABLE: Final = re.compile("error sending request")
_SEE: Final = "see docs/how-to/object-stores.md"
_MEANINGS: Final[tuple[tuple[re.Pattern[str], type[ConfigError | SourceUnavailable], str], ...]] = (
    (
        _MACHINE_ROLES,
        AccessRefused,
        (
            "{location}: there are no credentials for {root}. Export {variables}, or the like, "
            "where you run the command and also where the cluster is started: accel-dask down, "
            "then up"
        ),
    ),
    (_NO_BUCKET, ConfigError, "there is no bucket {root} at {host}"),
    (
        re.compile("TimeTooSkewed"),
        AccessRefused,
        (
            "{location}: the clocks of this machine and of its store differ, and signatures are of "
            "a time; set the clock by NTP: {reason}"
        ),
    ),
    (
        re.compile(
            "InvalidAccessKeyId|SignatureDoesNotMatch|InvalidToken|ExpiredToken|Invalid Access Key|"
            "AuthenticationFailed|failed to authenticate|401 Unauthorized"
        ),
        AccessRefused,
        f"{{location}}: its store refuses these credentials: {{reason}}; {_SEE}",
    ),
    (
        re.compile("credential provider"),
        AccessRefused,
        f"{{location}}: the key or token for {{root}} is not of the form that these have; {_SEE}",
    ),
    (
        re.compile("<Code>AccessDenied|<Code>AuthorizationPermissionMismatch"),
        AccessRefused,
        (
            "{location}: its store refuses: {reason}. It knows the credentials, and they may not "
            f"do this: let them list and read {{root}}; {_SEE}"
        ),
    ),
    (
        re.compile("403 Forbidden|necessary privileges"),
        AccessRefused,
        (
            "{location}: its store refuses these credentials, or they may not read {root}: "
            f"{{reason}}; {_SEE}"
        ),
    ),
    (
        re.compile("Account must be specified"),
        ConfigError,
        f"{{location}}: Azure's account is missing: set adls.account-name; {_SEE}",
    ),
    (
        _UNREACHABLE,
        SourceUnavailable,
        (
            "{location}: nobody answers at {host}: is it right ({endpoint}), and can it be reached "
            "from here?"
        ),
    ),
)
"""What the texts of the library's errors mean; the first that fits counts."""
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
            "signers": "a service account's key file, or a machine's service account that may sign",
        },
        "adls": {
            "variables": "AZURE_STORAGE_ACCOUNT_KEY",
            "endpoint": "adls.endpoint and the account's name",
            "signers": "an account key, a service principal or a managed identity",
        },
    }
)


def store_error(location: str, text: str) -> ConfigError | SourceUnavailable:
    """What the text of an error of the store of `location` means."""
    root = "/".join(location.split("/", 3)[:3])
    told, address = _TOLD.search(text), _ADDRESS.search(text)
    reason = f"{told[1]}: {unescape(told[2]).rstrip('.')}" if told else _first_line(text)
    host = urlsplit(address[0]).netloc if address else root
    for pattern, kind, sentence in _MEANINGS:
        if pattern.search(text):
            names = {"location": location, "root": root, "reason": reason, "host": host}
            return kind(sentence.format(**names, **_BY_FAMILY[family_of(location)]))
    return SourceUnavailable(f"{location}: its store fails: {reason}")


def link_error(root: str, text: str, *, has_credentials: bool) -> ConfigError | SourceUnavailable:
    """Why the files of a store cannot be linked."""
    # Credentials that cannot sign send the library to the machine's role, too.
    is_of_store = not has_credentials if _MACHINE_ROLES.search(text) else _UNREACHABLE.search(text)
    if is_of_store:
        return store_error(root, text)
    signers = _BY_FAMILY[family_of(root)]["signers"]
    return AccessRefused(
        f"{root}: shards that are not in memory are read by signed links, and these credentials "
        f"cannot sign: that takes {signers}. Or hold the dataset in memory: cold=refuse"
    )


def is_bucket_missing(text: str) -> bool:
    """Whether the text of an error says so."""
    return _NO_BUCKET.search(text) is not None


def _first_line(text: str) -> str:
    return unquote(text).splitlines()[0][:300]
