"""Secrets among a source's options: named in the store, read where the source is opened.

`NAME_env` names an environment variable, `NAME_file` a file that has the value of option `NAME`.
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
"""Environment variables that a dataset may name all begin so: its options must not be a way to
read others."""

_SECRET: Final = re.compile(
    r"(^|[._-])(token|credentials?|secret|pass(word|wd|phrase)|authorization|connection[-_]string|"
    r"(access|account|api|private|shared|secret)[-_]?key)$|sas[-_]token",
    re.IGNORECASE,
)
"""Names of options that Iceberg catalogs and file systems take secrets by."""
_LOGIN_IN_URI: Final = re.compile(r"://[^/@\s]*:[^/@\s]+@")
ENV_SUFFIX: Final = "_env"
FILE_SUFFIX: Final = "_file"
_CA_FILE: Final = "tls_ca_file"
"""An ordinary option despite its suffix: drivers need the path, not the content."""


def looks_secret(name: str, value: str) -> bool:
    """Return whether an option appears to contain a secret, judging by its name and value."""
    is_indirect = name.endswith((ENV_SUFFIX, FILE_SUFFIX))
    return not is_indirect and bool(_SECRET.search(name) or _LOGIN_IN_URI.search(value))


def base_name(name: str) -> str:
    """Return the name of the option that `name` sets, without `_env` or `_file`."""
    return name.removesuffix(ENV_SUFFIX).removesuffix(FILE_SUFFIX)


def with_secrets(dataset: Dataset, environ: Mapping[str, str] | None = None) -> Dataset:
    """`dataset` with the values of the secrets that its options name. For the source alone.

    Raises:
        ConfigError: a secret is not where an option says.
    """
    options = resolved(str(dataset.dataset_id), dataset.source.options, environ)
    return replace(dataset, source=replace(dataset.source, options=tuple(sorted(options.items()))))


def resolved(
    where: str, options: Iterable[tuple[str, str]], environ: Mapping[str, str] | None = None
) -> dict[str, str]:
    """`options` with the values of the secrets that they name; `where` is for messages.

    Raises:
        ConfigError: as `with_secrets`.
    """
    environ = os.environ if environ is None else environ
    values = dict(options)
    for name, place in tuple(values.items()):
        if name.endswith(ENV_SUFFIX):
            known = environ.get(place) if place.startswith(VARIABLE_PREFIX) else None
            if known is None:
                raise AccessRefused(
                    f"{where}: the environment has no {place}, which {name} names; export it where "
                    "you run the command and where the cluster is started: accel-dask down, then up"
                )
            values[name.removesuffix(ENV_SUFFIX)] = known
        elif name.endswith(FILE_SUFFIX) and name != _CA_FILE:
            values[name.removesuffix(FILE_SUFFIX)] = read_file_text(place, f"{name} of {where}")
        else:
            continue
        del values[name]
    return values
