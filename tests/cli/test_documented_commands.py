"""Every command in the README, the docs and the help pages parses."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import typer

from accel_dask.cli.main import app

ROOT = Path(__file__).parents[2]
TEXTS = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
COMMAND = re.compile(r"^(?:\$ | {2,})(accel-dask .+)$|`(accel-dask [a-z][^`]*)`", re.MULTILINE)
SHELL = {"|", "||", "&&", ">", "#", ";"}


def leaves(command: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield each command that has no subcommands, with its path."""
    for name, inner in getattr(command, "commands", {}).items():
        yield from leaves(inner, (*path, name))
    if not getattr(command, "commands", None):
        yield path, command


def commands_in(text: str) -> list[list[str]]:
    """Return the arguments of each `accel-dask` command in `text`, up to a shell operator."""
    found = []
    for match in COMMAND.finditer(text.replace("\\\n", " ")):
        words = shlex.split(match[1] or match[2], comments=True)
        end = next((at for at, word in enumerate(words) if word in SHELL), len(words))
        found.append(words[1:end])
    return found


@cache
def without_actions() -> Any:
    """Return the command line interface with commands that do nothing."""
    command = typer.main.get_command(app)
    for _, leaf in leaves(command):
        leaf.callback = lambda **_: None
    return command


def parse_error(arguments: list[str]) -> str:
    """Return the error from parsing `arguments`, or an empty string if they are valid."""
    try:
        without_actions().main(arguments, standalone_mode=False)
    except Exception as error:  # noqa: BLE001 - told by the test
        return f"{arguments}: {error}"
    return ""


def is_complete(arguments: list[str]) -> bool:
    """Return whether `arguments` is a complete command rather than a mention of one."""
    return not {"...", "--help", "--install-completion"} & set(arguments) and len(arguments) > 2


@pytest.mark.parametrize("file", TEXTS, ids=lambda file: file.name)
def test_commands_in_documents_parse(file: Path) -> None:
    typed = [arguments for arguments in commands_in(file.read_text()) if is_complete(arguments)]
    assert [error for error in map(parse_error, typed) if error] == []


def test_the_readme_has_commands() -> None:
    """Guards against the other tests passing because no commands were found."""
    typed = commands_in((ROOT / "README.md").read_text())
    assert ["open", "orders.parquet"] in typed


def test_help_examples_parse() -> None:
    typed = [
        arguments
        for _, command in leaves(typer.main.get_command(app))
        for arguments in commands_in(command.epilog or "")
    ]
    assert len(typed) > 20
    assert [error for error in map(parse_error, typed) if error] == []
