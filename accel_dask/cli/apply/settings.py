"""The settings that a YAML file can give for quotas, datasets and rollups.

The settings are derived from the fields of the records. They use the same names and parsers as
`accel-dask tenant quota` and `accel-dask dataset set`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from enum import Enum, StrEnum, auto
from types import MappingProxyType
from typing import Any, Final, get_type_hints

from accel_dask.cli.dataset.settings import SETTINGS, choice
from accel_dask.cli.options import is_size, parse_duration, parse_integer, parse_limit, parse_names
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.datasets.dataset import Dataset, Rollup
from accel_dask.model.datasets.fallback import FallbackPolicy, FallbackSpec
from accel_dask.model.datasets.rollup import split_list
from accel_dask.model.tenant import Quota

_SIZE_UNITS: Final = (
    ("TiB", 2**40), ("TB", 10**12), ("GiB", 2**30), ("GB", 10**9), ("MiB", 2**20), ("MB", 10**6),
    ("KiB", 2**10),
)  # fmt: skip
_TIME_UNITS: Final = (("d", 86400), ("h", 3600), ("m", 60), ("s", 1))


class ValueType(Enum):
    """The type of a setting's value, which determines its notation in a YAML file."""

    STRING = auto()
    LIST = auto()
    INTEGER = auto()
    BOOLEAN = auto()
    CHOICE = auto()
    SIZE = auto()
    SECONDS = auto()
    MILLISECONDS = auto()


@dataclass(frozen=True, slots=True)
class Setting:
    """A key in a YAML file, and the record field that the key sets."""

    field: str
    type: ValueType
    default: Any
    """The value of the field if the key is omitted, or `dataclasses.MISSING`."""
    parse: Callable[[str, str], Any]
    """A function that parses the value, given the key and its text. It can raise `ConfigError`."""

    def written(self, value: Any) -> object:
        """Format `value` for a YAML file, using the largest unit that loses no precision."""
        match self.type:
            case ValueType.SIZE:
                return _with_unit(value, _SIZE_UNITS)
            case ValueType.SECONDS:
                return _with_unit(value, _TIME_UNITS)
            case ValueType.MILLISECONDS:
                return f"{value}ms" if value % 1000 else _with_unit(value // 1000, _TIME_UNITS)
            case ValueType.LIST:
                return list(value)
            case ValueType.CHOICE:
                return str(value)
            case _:
                return value


def _with_unit(value: float, units: tuple[tuple[str, int], ...]) -> object:
    exact = (f"{int(value) // size}{unit}" for unit, size in units if value % size == 0)
    return next(exact, value) if value else 0


def _settings(
    record: type, parsers: Mapping[str, tuple[str, Callable[[str, str], Any]]]
) -> Mapping[str, Setting]:
    hints = get_type_hints(record)
    defaults = {field.name: field.default for field in fields(record)}
    return MappingProxyType(
        {
            name: Setting(field, _value_type(field, hints[field]), defaults[field], parse)
            for name, (field, parse) in parsers.items()
        }
    )


def _value_type(field: str, hint: Any) -> ValueType:
    if isinstance(hint, type) and issubclass(hint, StrEnum):
        return ValueType.CHOICE
    if hint is int and is_size(field):
        return ValueType.SIZE
    if hint is int and field.endswith("_ms"):
        return ValueType.MILLISECONDS
    by_hint: dict[object, ValueType] = {
        str: ValueType.STRING,
        str | None: ValueType.STRING,
        tuple[str, ...]: ValueType.LIST,
        int: ValueType.INTEGER,
        int | None: ValueType.INTEGER,
        bool: ValueType.BOOLEAN,
        float: ValueType.SECONDS,
    }
    return by_hint[hint]


QUOTA: Final = _settings(Quota, {one.name: (one.name, parse_limit) for one in fields(Quota)})
DATASET: Final = _settings(Dataset, SETTINGS)
ROLLUP: Final = _settings(
    Rollup, {name: (name, lambda _, text: split_list(text)) for name in ("dimensions", "measures")}
)
FALLBACK: Final = _settings(
    FallbackSpec,
    {"engine": ("engine", lambda _, text: text), "policy": ("policy", choice(FallbackPolicy))},
)
PROVIDER: Final = _settings(
    IdentityProvider,
    {
        **{name: (name, lambda _, text: text) for name in ("issuer", "audience", "groups_claim")},
        "public_keys": ("public_keys", lambda _, text: (text,)),
        "max_lifetime": ("max_lifetime_seconds", parse_duration),
        "default_roles": ("default_roles", lambda _, text: parse_names(text)),
        **{name: (name, parse_integer) for name in ("statements_per_second", "connections")},
    },
)
DATASET_SECTIONS: Final = ("source", "column_descriptions", "rollups", "fallback")
"""The keys that hold nested mappings in a dataset's declaration."""
TENANT_SECTIONS: Final = ("quota", "users", "providers", "roles", "datasets", "views", "endpoints")
USER_KEYS: Final = MappingProxyType(
    {
        "token_env": "The name of an environment variable that contains the user's token.",
        "token_file": "A file that contains the user's token, relative to this file.",
    }
)
USER_ACCESS: Final = ("roles", "claims")
"""The keys in a user's declaration that control access to data."""
GRANT_KEYS: Final = ("where", "columns", "masks")
ROLE_KEYS: Final = ("grants", "endpoints", "endpoints_only")
ANCHOR_PREFIX: Final = "x-"
"""Top-level keys with this prefix are ignored, so that they can define YAML anchors."""
