"""Resolves secrets in a source's options. The metastore stores references instead of the secrets.

For example, `password_env` names an environment variable that contains the password, and
`password_file` names a file. The process that opens the source reads the value.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from accel_dask.config import read_file_text
from accel_dask.errors import AccessRefused
from accel_dask.model.datasets.dataset import Dataset

VARIABLE_PREFIX: Final = "ACCEL_SOURCE_"
"""The required name prefix for an environment variable that holds a secret.

The prefix prevents a dataset's options from reading unrelated variables.
"""

_SECRET: Final = re.compile(
    r"(^|[._-])(token|credentials?|secret|pass(word|wd|phrase)|authorization|connection[-_]string|"
    r"(access|account|api|private|shared|secret)[-_]?key|pwd|"
    r"authorization_header|private_key_\w*value)$|sas[-_]token",
    re.IGNORECASE,
)
"""Matches the names of the secret options of Iceberg catalogs, file systems and drivers."""
_LOGIN_IN_URI: Final = re.compile(r"://[^/@\s]*:[^/@\s]+@")
_IN_CONNECTION_STRING: Final = re.compile(
    r"(?:^|://)[^/@:\s]+:(?!//)([^@]+)@"
    r"|(?:pass(?:word|wd|code)|pwd|token|secret|credentials?|(?:private|api|access)_?key)"
    r"\s*=\s*(?:'([^']+)|\{([^}]+)|([^\s;&]+))",
    re.IGNORECASE,
)
"""Matches the secret in `user:secret@host`, or in a parameter such as `password=secret`."""
DRIVER_PREFIX: Final = "driver."
"""The prefix of the options that are passed to an ADBC driver."""
ENV_SUFFIX: Final = "_env"
FILE_SUFFIX: Final = "_file"
_CA_FILE: Final = "tls_ca_file"
"""The one option that ends in `_file` but does not refer to a secret. The driver receives the path,
not the file's content.
"""


def looks_secret(name: str, value: str) -> bool:
    """Return whether an option appears to contain a secret, judging by its name and value."""
    is_indirect = name.endswith((ENV_SUFFIX, FILE_SUFFIX))
    is_for_driver = name == "uri" or name.startswith(DRIVER_PREFIX)
    return not is_indirect and bool(
        _SECRET.search(name)
        or _LOGIN_IN_URI.search(value)
        or (is_for_driver and secrets_in(name, value))
    )


def secrets_in(name: str, value: str) -> list[str]:
    """Return the secrets in a driver's option, whose value can be a connection string."""
    if _SECRET.search(name):
        return [value]
    return ["".join(groups) for groups in _IN_CONNECTION_STRING.findall(value)]


def base_name(name: str) -> str:
    """Return the option name `name` without its `_env` or `_file` suffix."""
    return name.removesuffix(ENV_SUFFIX).removesuffix(FILE_SUFFIX)


def with_secrets(dataset: Dataset, environ: Mapping[str, str] | None = None) -> Dataset:
    """Return `dataset` with its secrets resolved. The result must never be stored or logged.

    Raises:
        ConfigError: If a referenced environment variable or file is missing.
    """
    options = resolve_secrets(str(dataset.dataset_id), dataset.source.options, environ)
    return replace(dataset, source=replace(dataset.source, options=tuple(sorted(options.items()))))


def resolve_secrets(
    where: str, options: Iterable[tuple[str, str]], environ: Mapping[str, str] | None = None
) -> dict[str, str]:
    """Return `options` with their secrets resolved. `where` is the prefix for error messages.

    Raises:
        ConfigError: If a referenced environment variable or file is missing.
    """
    environ = os.environ if environ is None else environ
    values = dict(options)
    for name, reference in tuple(values.items()):
        if name.endswith(ENV_SUFFIX):
            value = environ.get(reference) if reference.startswith(VARIABLE_PREFIX) else None
            if value is None:
                raise AccessRefused(
                    f"{where}: Environment variable {reference} is not set, but the {name!r} "
                    "option refers to it. Set the variable in this shell and in the "
                    "environment that starts the cluster. Then restart the cluster with "
                    "`accel-dask down` and `accel-dask up`."
                )
            values[name.removesuffix(ENV_SUFFIX)] = value
        elif name.endswith(FILE_SUFFIX) and name != _CA_FILE:
            values[name.removesuffix(FILE_SUFFIX)] = read_file_text(reference, f"{name} of {where}")
        else:
            continue
        del values[name]
    return values
