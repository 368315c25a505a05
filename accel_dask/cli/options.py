"""Options that several commands share, and parsers for option values."""

from __future__ import annotations

import re
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Final

import typer

from accel_dask.errors import AccelError, ConfigError
from accel_dask.model.ids import DatasetId, TenantId

_SIZE: Final = re.compile(r"(\d+(?:\.\d+)?) *([A-Za-z]*)", re.ASCII)
_UNITS: Final = {
    f"{letter}{ending}": base**power
    for power, letter in enumerate("kmgt", 1)
    for ending, base in (("ib", 1024), ("b", 1000))
}
ConfigOption = Annotated[
    Path | None,
    typer.Option(
        "--config",
        help="Settings file of the cluster. Default: $ACCEL_CONFIG, or else the local cluster.",
    ),
]


def _dataset_names(incomplete: str) -> list[str]:
    """Return the dataset names that start with `incomplete`, for shell completion.

    The list is empty if the cluster is unavailable.
    """
    from accel_dask.cli.connection import cluster_store
    from accel_dask.metastore.records import read_view
    from accel_dask.model.datasets.dataset import Dataset

    try:
        with cluster_store(None) as store:
            names = [str(dataset.dataset_id) for dataset in read_view(store).records(Dataset)]
    except AccelError:
        return []
    return [name for name in names if name.startswith(incomplete)]


DatasetArgument = Annotated[
    str, typer.Argument(help="Dataset name, as TENANT.DATASET.", autocompletion=_dataset_names)
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON.")]
TimeoutOption = Annotated[float, typer.Option(help="Maximum time to wait, in seconds.", min=0)]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Do not prompt for confirmation.")]
UserOption = Annotated[
    str | None,
    typer.Option(
        envvar="ACCEL_USER",
        help="User name. Optional if all users saved on this machine belong to one tenant.",
    ),
]
TokenOption = Annotated[
    str | None,
    typer.Option(
        envvar="ACCEL_TOKEN",
        help="The user's token, or - to be prompted. Default: the token saved on this machine. "
        "Prefer --token-file or ACCEL_TOKEN, because arguments are visible in the process list "
        "and shell history.",
    ),
]
TokenFileOption = Annotated[
    Path | None,
    typer.Option(envvar="ACCEL_TOKEN_FILE", help="File that contains the user's token."),
]


def parse_dataset_id(text: str) -> DatasetId:
    """Parse TENANT.DATASET, or raise ConfigError."""
    return DatasetId(*parse_qualified_name("dataset", text))


def parse_qualified_name(kind: str, text: str) -> tuple[TenantId, str]:
    """Parse the TENANT.NAME of a dataset, role or view. Raise ConfigError if it is invalid."""
    tenant, dot, name = text.partition(".")
    if not (tenant and dot and name):
        raise ConfigError(
            f"{text!r} is not a valid {kind} name. Use the form TENANT.{kind.upper()}."
        )
    return TenantId(tenant), name


def parse_key_value(text: str) -> tuple[str, str]:
    """Parse KEY=VALUE, or raise ConfigError. The value can contain "="."""
    key, equals, value = text.partition("=")
    if not equals:
        raise ConfigError(f"Expected KEY=VALUE, but got {text!r}.")
    return key, value


def parse_names(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list of names."""
    return tuple(name.strip() for name in text.split(",") if name.strip())


def parse_integer(field: str, value: str) -> int:
    """Parse `value` as an integer, or raise a ConfigError that names the setting `field`."""
    try:
        return int(value)
    except ValueError as error:
        raise ConfigError(f"{field} must be an integer, not {value!r}.") from error


def parse_size(field: str, text: str, default_unit: int = 1) -> int:
    """Parse a size such as 512MiB or 1.5GB into bytes, or raise ConfigError.

    A number without a unit is multiplied by `default_unit`.
    """
    match = _SIZE.fullmatch(text.strip())
    if match is None or (unit := match[2].lower()) not in _UNITS | {"": default_unit}:
        raise ConfigError(
            f"{field}: {text!r} is not a valid size. Use a value such as 512MiB or 2GiB."
        )
    return int(Decimal(match[1]) * (_UNITS | {"": default_unit})[unit])


def is_size(field: str) -> bool:
    """Return whether the given setting or quota field holds a size in bytes."""
    return "bytes" in field.split("_")


def parse_limit(field: str, text: str) -> int:
    """Parse the value of a quota field, or raise ConfigError.

    Sizes accept units such as 2GiB, and times accept units such as 500ms or 30s.
    """
    if is_size(field):
        return parse_size(field, text)
    if field.endswith("_ms") and text.endswith(("s", "m", "h", "d")) and not text.endswith("ms"):
        return 1000 * parse_duration(field, text)
    return parse_integer(field, text.removesuffix("ms") if field.endswith("_ms") else text)


def parse_duration(option: str, text: str) -> int:
    """Parse a duration such as 90s, 30m, 24h or 7d into seconds, or raise ConfigError."""
    units = {"s": 1, "m": 60, "h": 3600, "d": 86400}
    number, unit = text[:-1], units.get(text[-1:])
    if unit is None or not number.isdecimal():
        raise ConfigError(
            f"{option}: {text!r} is not a valid duration. Use a value such as 90s, 30m, 24h or 7d."
        )
    return int(number) * unit
