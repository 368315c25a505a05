"""The generated parts of the reference for settings, quotas, datasets and commands."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from dataclasses import MISSING, fields, is_dataclass
from enum import StrEnum
from typing import Any

import typer

from accel_dask.system.docstrings import attribute_docstrings
from docs_site import code
from docs_site.text import Entry, entries, first_line, named, paragraph, sentence, value


def settings() -> str:
    """Return all settings, grouped by section."""
    docstrings = attribute_docstrings(code.Settings)
    parts = []
    for section in fields(code.Settings):
        record = type(getattr(code.Settings(), section.name))
        summary = docstrings.get(section.name) or first_line(record)
        parts += [f"## [{section.name}]", summary, entries(_fields(record))]
    return "\n\n".join(parts)


def quota() -> str:
    return entries(_fields(code.Quota))


def dataset_settings() -> str:
    """Return the dataset settings under the names that `accel-dask dataset show` uses."""
    declared = code.Dataset(
        tenant=code.TenantId("acme"), name="orders", source=code.SourceSpec(connector="parquet")
    )
    docstrings = attribute_docstrings(code.Dataset)
    docstrings["poll"] = docstrings["poll_seconds"]
    docstrings["automatic_rollups"] = docstrings["allows_automatic_rollups"]
    docstrings["max_staleness"] = docstrings["max_staleness_seconds"]
    return entries(
        (named(name, _default(default)), docstrings[name])
        for name, default in code.dataset_settings(declared).items()
        if name in docstrings
    )


def engine_options() -> str:
    return entries((named(name), sentence(text)) for name, text in code.ENGINE_OPTIONS.items())


def choices(kind: type[StrEnum]) -> str:
    """Return the members of an enum with their descriptions."""
    docstrings = attribute_docstrings(kind)
    return entries((named(one.value), docstrings[one.name]) for one in kind)


def source_options(name: str) -> str:
    """Return the description and the options of a connector."""
    connector = code.load_connector(name)
    options = entries(
        (", ".join(named(spelling) for spelling in option.spellings), option.help)
        for option in connector.options
    )
    return f"{inspect.getdoc(connector)}\n\n{options}"


def commands() -> str:
    """Return the help of every command."""
    parts = []
    for path, command in leaves(typer.main.get_command(code.app)):
        context: Any = command.context_class(command, info_name=" ".join(("accel-dask", *path)))
        records = filter(None, (one.get_help_record(context) for one in command.params))
        parts += [
            f"## {' '.join(path)}",
            inspect.cleandoc(command.help or ""),
            f"```text\n{command.get_usage(context).removeprefix('Usage: ')}\n```",
            entries((named(name), paragraph(text.replace("\\[", "["))) for name, text in records),
        ]
        _, _, typed = inspect.cleandoc((command.epilog or "").replace("\b", "")).partition("\n")
        parts += [f"```sh\n{inspect.cleandoc(typed)}\n```"] if typed else []
    return "\n\n".join(parts)


def leaves(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the path and object of each command that has no subcommands."""
    for name, inner in getattr(command, "commands", {}).items():
        yield from leaves(inner, (*path, name))
    if path and not getattr(command, "commands", None):
        yield path, command


def _fields(record: type) -> Iterator[Entry]:
    assert is_dataclass(record)
    docstrings = attribute_docstrings(record)
    for field in fields(record):
        default = "" if field.default is MISSING else field.default
        yield named(field.name, _default(default)), docstrings[field.name]


def _default(default: object) -> str:
    return "" if default in {"", None, ()} else f"default: {value(default)}"
