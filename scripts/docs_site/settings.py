"""Parts of the reference about what people set: settings, quotas, datasets, commands."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from dataclasses import MISSING, fields, is_dataclass
from enum import StrEnum
from typing import Any

import typer

from docs_site import code
from docs_site.source import attribute_texts
from docs_site.text import Entry, entries, first_line, named, paragraph, sentence, value


def settings() -> str:
    """Every setting, by section."""
    texts = attribute_texts(code.Settings)
    parts = []
    for section in fields(code.Settings):
        record = type(getattr(code.Settings(), section.name))
        told = texts.get(section.name) or first_line(record)
        parts += [f"## [{section.name}]", told, entries(_fields(record, f"{section.name}-"))]
    return "\n\n".join(parts)


def quota() -> str:
    return entries(_fields(code.Quota, "quota-"))


def dataset_settings() -> str:
    """As `accel-dask dataset show` has them."""
    declared = code.Dataset(
        tenant=code.TenantId("acme"), name="orders", source=code.SourceSpec(connector="parquet")
    )
    texts = attribute_texts(code.Dataset)
    texts["poll"] = texts["poll_seconds"]
    texts["max_staleness"] = texts["max_staleness_seconds"]
    return entries(
        (named(name, f"dataset-{name}", _told(default)), texts[name])
        for name, default in code.dataset_settings(declared).items()
        if name in texts
    )


def engine_options() -> str:
    return entries(
        (named(name, f"engine-{name}"), sentence(text))
        for name, text in code.ENGINE_OPTIONS.items()
    )


def choices(kind: type[StrEnum]) -> str:
    """The values that there are, each with what it means."""
    texts = attribute_texts(kind)
    return entries((f"`{one.value}`", texts[one.name]) for one in kind)


def source_options(name: str) -> str:
    """Return the description and the options of a connector."""
    connector = code.load_connector(name)
    options = entries(
        (", ".join(f"`{spelling}`" for spelling in option.spellings), option.help)
        for option in connector.options
    )
    return f"{inspect.getdoc(connector)}\n\n{options}"


def commands() -> str:
    """Every command, as its `--help` has it."""
    parts = []
    for path, command in leaves(typer.main.get_command(code.app)):
        context: Any = command.context_class(command, info_name=" ".join(("accel-dask", *path)))
        records = filter(None, (one.get_help_record(context) for one in command.params))
        parts += [
            f"## {' '.join(path)}",
            inspect.cleandoc(command.help or ""),
            f"```text\n{command.get_usage(context).removeprefix('Usage: ')}\n```",
            entries((f"`{name}`", paragraph(text)) for name, text in records),
        ]
        _, _, typed = inspect.cleandoc((command.epilog or "").replace("\b", "")).partition("\n")
        parts += [f"```sh\n{inspect.cleandoc(typed)}\n```"] if typed else []
    return "\n\n".join(parts)


def leaves(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Each command that does something."""
    for name, inner in getattr(command, "commands", {}).items():
        yield from leaves(inner, (*path, name))
    if path and not getattr(command, "commands", None):
        yield path, command


def _fields(record: type, prefix: str) -> Iterator[Entry]:
    assert is_dataclass(record)
    texts = attribute_texts(record)
    for field in fields(record):
        default = "" if field.default is MISSING else field.default
        yield named(field.name, prefix + field.name, _told(default)), texts[field.name]


def _told(default: object) -> str:
    return "" if default in {"", None, ()} else f"default: {value(default)}"
