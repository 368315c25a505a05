"""Options that several commands have, and how the text of an option is read."""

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
        help="Settings file of the cluster (default: ACCEL_CONFIG, else the local cluster).",
    ),
]


def _dataset_names(incomplete: str) -> list[str]:
    """For the shell's completion, which must never fail."""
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
    str, typer.Argument(help="TENANT.DATASET", autocompletion=_dataset_names)
]
JsonOption = Annotated[bool, typer.Option("--json", help="As JSON, for other programs.")]
TimeoutOption = Annotated[float, typer.Option(help="Seconds to wait.", min=0)]
YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask.")]
UserOption = Annotated[
    str | None,
    typer.Option(
        envvar="ACCEL_USER", help="Default: the one known here, if all are of one tenant."
    ),
]
TokenOption = Annotated[
    str | None,
    typer.Option(
        envvar="ACCEL_TOKEN",
        help="Default: the one kept here. Others may see it in their list of processes for a "
        "moment, and your shell remembers it: better name a --token-file, set ACCEL_TOKEN, or "
        "write - to be asked.",
    ),
]
TokenFileOption = Annotated[
    Path | None, typer.Option(envvar="ACCEL_TOKEN_FILE", help="A file with nothing but the token.")
]


def dataset_id_of(text: str) -> DatasetId:
    """TENANT.DATASET. Raises ConfigError: it is none."""
    tenant, dot, name = text.partition(".")
    if not (tenant and dot and name):
        raise ConfigError(f"{text!r} does not name a dataset; write TENANT.DATASET")
    return DatasetId(TenantId(tenant), name)


def key_value(text: str) -> tuple[str, str]:
    """KEY=VALUE; the value may have further "=". Raises ConfigError: it has none."""
    key, equals, value = text.partition("=")
    if not equals:
        raise ConfigError(f"{text!r}: write KEY=VALUE")
    return key, value


def names_of(text: str) -> tuple[str, ...]:
    """A list with commas."""
    return tuple(name.strip() for name in text.split(",") if name.strip())


def number_of(field: str, value: str) -> int:
    """The value of a field. Raises ConfigError: it is no whole number."""
    try:
        return int(value)
    except ValueError as error:
        raise ConfigError(f"{field} must be a whole number, not {value!r}") from error


def size_of(field: str, text: str, plain: int = 1) -> int:
    """Bytes: 512MiB, 2GiB or 1.5GB. A number alone counts `plain` bytes each. Raises ConfigError:
    it is no size."""
    match = _SIZE.fullmatch(text.strip())
    if match is None or (unit := match[2].lower()) not in _UNITS | {"": plain}:
        raise ConfigError(f"{field}: {text!r} is not a size; write 512MiB or 2GiB")
    return int(Decimal(match[1]) * (_UNITS | {"": plain})[unit])


def seconds_of(option: str, text: str) -> int:
    """A duration such as 90s, 30m, 24h or 7d. Raises ConfigError: it is none."""
    units = {"s": 1, "m": 60, "h": 3600, "d": 86400}
    number, unit = text[:-1], units.get(text[-1:])
    if unit is None or not number.isdecimal():
        raise ConfigError(f"{option}: {text!r} is not a duration; write 90s, 30m, 24h or 7d")
    return int(number) * unit
