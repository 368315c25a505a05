"""Parse and format a dataset's settings for `dataset set` and `dataset show`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from enum import StrEnum
from types import MappingProxyType
from typing import Any, Final

from accel_dask.cli.options import (
    parse_duration,
    parse_integer,
    parse_key_value,
    parse_names,
    parse_size,
)
from accel_dask.connectors.declaration import source_spec
from accel_dask.connectors.secret_options import looks_secret
from accel_dask.errors import ConfigError
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset, Spread, check_spread
from accel_dask.model.names import did_you_mean, folded

_OPTION: Final = "option."
_COLUMN: Final = "column_descriptions."
_SECRET: Final = re.compile(r"(password|passwd|token|secret|credential|key)$", re.IGNORECASE)
_SECRET_PARAMETER: Final = re.compile(
    r"([?&;][\w-]*(?:password|pwd|token|secret|signature|sig)=)[^&;\s]+", re.IGNORECASE
)


def choice(kind: type[StrEnum]) -> Callable[[str, str], StrEnum]:
    """Return a parser for the members of `kind`."""

    def read(name: str, text: str) -> StrEnum:
        try:
            return kind(text)
        except ValueError as error:
            raise ConfigError(f"{name} must be {' or '.join(kind)}, not {text!r}.") from error

    return read


def parse_switch(name: str, text: str) -> bool:
    """Parse the Boolean setting `name`, or raise `ConfigError`."""
    if text not in {"on", "off", "true", "false"}:
        raise ConfigError(f"{name} must be on or off, not {text!r}.")
    return text in {"on", "true"}


def seconds_or_duration(name: str, text: str) -> float:
    """Parse a number of seconds or a duration such as 5m, or raise ConfigError."""
    try:
        return float(text)
    except ValueError:
        return float(parse_duration(name, text))


# Maps each setting to its field in `Dataset` and its parser. An empty value clears the setting.
SETTINGS: Final[Mapping[str, tuple[str, Callable[[str, str], Any]]]] = MappingProxyType(
    {
        "columns": ("columns", lambda _, text: parse_names(text)),
        "row_filter": ("row_filter", lambda _, text: text or None),
        "sort_by": ("sort_by", lambda _, text: parse_names(text)),
        "replicas": ("replicas", parse_integer),
        "spread": ("spread", choice(Spread)),
        "distribute_by": ("distribute_by", lambda _, text: text),
        "buckets": ("buckets", lambda name, text: parse_integer(name, text) if text else None),
        "shard_target_bytes": ("shard_target_bytes", parse_size),
        "merged_shard_bytes": ("merged_shard_bytes", parse_size),
        "poll": ("poll_seconds", seconds_or_duration),
        "max_staleness": ("max_staleness_seconds", seconds_or_duration),
        "epoch_set": ("epoch_set", lambda _, text: text),
        "watermark": ("watermark", lambda _, text: text),
        "checks": ("checks", lambda _, text: (text,) if text else ()),
        "default_checks": ("has_default_checks", parse_switch),
        "retain_epochs": ("retain_epochs", parse_integer),
        "retain_for": ("retain_seconds", seconds_or_duration),
        "cold": ("cold", choice(ColdPolicy)),
        "hot_shards": (
            "hot_shards",
            lambda name, text: parse_integer(name, text) if text else None,
        ),
        "pin_where": ("pin_where", lambda _, text: text or None),
        "guaranteed_bytes": ("guaranteed_bytes", lambda name, text: parse_size(name, text or "0")),
        "automatic_rollups": ("allows_automatic_rollups", parse_switch),
        "description": ("description", lambda _, text: text.strip()),
    }
)
_OTHER_COMMANDS: Final = MappingProxyType(
    {"rollups": "dataset rollup", "fallback": "dataset fallback", "hold": "dataset hold"}
)
_IMMEDIATE: Final = frozenset(
    {
        "poll",
        "max_staleness",
        "checks",
        "default_checks",
        "retain_epochs",
        "retain_for",
        "pin_where",
        "guaranteed_bytes",
        "automatic_rollups",
        "description",
    }
)


def is_immediate(name: str) -> bool:
    """Return whether the setting `name` takes effect without a publish."""
    return name in _IMMEDIATE or name.startswith((_COLUMN, "rollups.", "fallback."))


def column_descriptions(pairs: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    """Return `Dataset.column_descriptions` for pairs of a column's name and its description.

    The last pair of a column counts, regardless of case. An empty description is left out.
    """
    latest = {folded(name): (name, text.strip()) for name, text in pairs}
    return tuple(sorted(pair for pair in latest.values() if pair[1]))


def depends_on_source(name: str) -> bool:
    """Return whether the setting `name` must be validated against the source."""
    names = {"columns", "row_filter", "sort_by", "distribute_by", "watermark", "checks"}
    return name.startswith((_OPTION, _COLUMN)) or name in names


def change_settings(dataset: Dataset, changes: Iterable[str]) -> Dataset:
    """Return a copy of `dataset` with the given NAME=VALUE changes applied.

    Raises:
        ConfigError: If a setting is unknown or its value is invalid.
    """
    options = dict(dataset.source.options)
    described = list(dataset.column_descriptions)
    fields: dict[str, Any] = {}
    for change in changes:
        name, text = parse_key_value(change)
        if name.startswith(_OPTION):
            options[name.removeprefix(_OPTION)] = text
        elif name.startswith(_COLUMN):
            described.append((name.removeprefix(_COLUMN), text))
        elif name in SETTINGS:
            field, read = SETTINGS[name]
            fields[field] = read(name, text)
        else:
            raise ConfigError(_unknown_setting_message(name))
    key = fields.get("distribute_by", dataset.distribute_by)
    check_spread(dataset.dataset_id, key, fields.get("spread"))
    if key:
        fields["spread"] = Spread.SPREAD
    elif dataset.distribute_by:
        fields.setdefault("buckets", None)
    source = source_spec(dataset.source.connector, {k: v for k, v in options.items() if v})
    return replace(
        dataset, source=source, column_descriptions=column_descriptions(described), **fields
    )


def _unknown_setting_message(name: str) -> str:
    if name in _OTHER_COMMANDS:
        return f"Use `accel-dask {_OTHER_COMMANDS[name]}` to change {name}."
    known = [*SETTINGS, f"{_OPTION}NAME", f"{_COLUMN}NAME"]
    hint = did_you_mean(name, known)
    return f"Unknown dataset setting {name!r}{hint} (valid settings: {', '.join(known)})"


def dataset_settings(dataset: Dataset) -> dict[str, str]:
    """Return all settings by name, including secrets. Apply `masked` before printing them."""
    from accel_dask.model.datasets.rollup import describe_rollup

    settings = {"connector": dataset.source.connector}
    settings |= {_OPTION + name: text for name, text in dataset.source.options}
    settings |= {name: _text(getattr(dataset, field)) for name, (field, _) in SETTINGS.items()}
    settings |= {_COLUMN + name: text for name, text in dataset.column_descriptions}
    settings["checks"] = "; ".join(dataset.checks)
    settings["rollups"] = " | ".join(map(describe_rollup, dataset.rollups))
    fallback = dataset.fallback
    settings["fallback"] = f"{fallback.engine}, {fallback.policy}" if fallback else ""
    if fallback is not None:
        settings |= {f"fallback.{name}": text for name, text in fallback.options}
    return settings


def differences(previous: Dataset, updated: Dataset) -> dict[str, str]:
    """Return each changed setting as "before -> after", with secrets masked."""
    before, after = dataset_settings(previous), dataset_settings(updated)
    names = [name for name in before | after if before.get(name, "") != after.get(name, "")]
    return {
        name: f"{masked(name, before.get(name, '')) or 'none'} -> "
        f"{masked(name, after.get(name, '')) or 'none'}"
        for name in names
    }


def masked(name: str, text: str) -> str:
    """Replace the secrets in a setting's value with `***`.

    The whole value is replaced if the setting's name indicates a secret. Otherwise, only the secret
    parts of a URL are replaced: the password, and query parameters such as a signature.
    """
    text = re.sub(r"(://[^:/@\s]+:)[^@/\s]+@", r"\1***@", text)
    text = _SECRET_PARAMETER.sub(r"\1***", text) if "://" in text else text
    is_secret = (_SECRET.search(name) or looks_secret(name, "")) and not name.startswith(_COLUMN)
    return "***" if text and is_secret else text


def _text(value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, bool):
        return "on" if value else "off"
    if isinstance(value, tuple):
        return ",".join(value)
    return format(value, "g") if isinstance(value, float) else str(value)
