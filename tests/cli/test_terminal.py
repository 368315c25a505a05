"""Commands print user-supplied strings literally, never as markup."""

from __future__ import annotations

import sys
from io import StringIO

import pytest
from rich.table import Table
from rich.text import Text
from typer.testing import CliRunner

from accel_dask.cli import main, terminal
from accel_dask.cli.terminal import PlainConsole
from accel_dask.errors import ConfigError

LOOKS_LIKE_MARKUP = ("[red]", "[/x]", "[bold]a[/bold]", ":smile:", r"\[red]", "a[0]")


def shown(*printed: object) -> str:
    out = StringIO()
    PlainConsole(file=out, width=200).print(*printed)
    return out.getvalue()


@pytest.mark.parametrize("text", LOOKS_LIKE_MARKUP)
def test_markup_is_printed_literally(text: str) -> None:
    table = Table(text, title=text)
    table.add_row(text)
    assert shown(table).count(text) == 3
    assert shown(text) == shown(Text(text)) == f"{text}\n"
    out = StringIO()
    console = PlainConsole(file=out, width=200, force_terminal=True, force_interactive=True)
    console.rule(text)
    assert out.getvalue().count(text) == 1
    with console.status(text) as spinner:
        spinner.update(f"then {text}")
    assert f"then {text}" in out.getvalue()


def test_control_characters_are_escaped() -> None:
    table = Table("\x1b[2Jcolumn")
    table.add_row("a\x1b]0;title\x07b\rc")
    table.add_row(Text("\x9b31m"))
    output = shown(table)
    assert not set(output) & {"\x1b", "\x07", "\r", "\x9b"}
    assert r"\x1b[2Jcolumn" in output
    assert r"a\x1b]0;title\x07b\x0dc" in output
    assert r"\x9b31m" in output


def test_long_strings_are_not_wrapped() -> None:
    """Users copy and search tokens, commands and errors."""
    text = "word " * 100
    assert shown(text) == f"{text}\n"


@pytest.mark.parametrize("text", LOOKS_LIKE_MARKUP)
def test_errors_are_printed_literally(
    text: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail() -> None:
        raise ConfigError(f"there is no {text} here")

    monkeypatch.setattr(main, "app", fail)
    with pytest.raises(SystemExit) as ended:
        main.main()
    assert ended.value.code == 1
    assert capsys.readouterr().err == f"error there is no {text} here\n"


@pytest.mark.parametrize("text", LOOKS_LIKE_MARKUP)
def test_a_usage_error_shows_what_was_typed(text: str) -> None:
    refused = CliRunner().invoke(main.app, ["publish", "a.b", text])
    assert refused.exit_code == 2
    assert text in refused.output


def test_helps_keep_their_brackets() -> None:
    output = CliRunner().invoke(main.app, ["suggest", "--help"])
    assert "[TENANT[.DATASET]]" in output.output


def test_color_is_set_by_style(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.delenv("NO_COLOR", raising=False)
    out = StringIO()
    console = PlainConsole(file=out, force_terminal=True, color_system="standard")
    console.print("[red]", style="red")
    assert out.getvalue() == "\x1b[31m[red]\x1b[0m\n"


def test_both_consoles_are_plain() -> None:
    assert type(terminal.console) is type(terminal.errors) is PlainConsole
    assert terminal.errors.file is sys.stderr
