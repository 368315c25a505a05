"""`accel-dask sql`: splitting, completion, scripts, and a session on a pseudo-terminal."""

from __future__ import annotations

import os
import stat
import sys

import pexpect
import pytest
from gateway_fixtures import world
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document
from typer.testing import CliRunner
from waiting import LONG_SECONDS, wait_until

from accel_dask.cli.main import app
from accel_dask.cli.sql.completion import SqlCompleter
from accel_dask.cli.sql.statements import split
from accel_dask.errors import UnknownTable

__all__ = ["world"]
TABLES = {"orders": ["city", "Unit Price", "order"], "origins": ["code"]}


@pytest.mark.parametrize(
    ("text", "statements", "is_complete"),
    [
        ("SELECT 1; -- done; really", ["SELECT 1"], True),
        (
            'SELECT $$;$$ AS ";";;\n\\d it\'s\n\\q;',
            ['SELECT $$;$$ AS ";"', "\\d it's", "\\q"],
            True,
        ),
        ("SELECT 1; SELECT 'a;", ["SELECT 1", "SELECT 'a;"], False),
        ("SELECT 1; /* ;", ["SELECT 1", "/* ;"], False),
        ("SELECT\n\\q", ["SELECT\n\\q"], False),
        (" ", [], True),
    ],
)
def test_input_is_split_outside_strings_and_comments(text, statements, is_complete):
    assert split(text) == (statements, is_complete)


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("sel|", ["select"]),
        ("SELECT * FROM or|", ["orders", "origins"]),
        ("SELECT c| FROM origins", ["code", "case"]),
        ("SELECT o.| FROM origins JOIN orders AS o", ["city", '"Unit Price"', '"order"']),
        ('SELECT "unit p|', ['"Unit Price"']),
        ("SELECT 'ci|", []),
        ("SELECT -- ci|", []),
    ],
)
def test_completion_depends_on_the_position(text, first):
    document = Document(text.replace("|", ""), text.index("|"))
    found = SqlCompleter(lambda: TABLES).get_completions(document, CompleteEvent())
    assert [one.text for one in found][: len(first) or None] == first


def test_script_stops_at_its_first_error(world, tmp_path):
    script = (
        "\ufeffBEGIN; \\format csv\n\\d\nSELECT count(*) AS n\nFROM flights; FROM nope; SELECT 77;"
    )
    environ = {"ACCEL_HOME": str(tmp_path), "ACCEL_TOKEN": "secret-of-acme"}
    arguments = ["sql", "--gateway", world.url, "--user", "acme"]
    result = CliRunner().invoke(app, arguments, input=script, env=environ)
    assert result.stdout.split() == ['"name"', '"carriers"', '"flights"', '"n"', "100"]
    assert isinstance(result.exception, UnknownTable)
    assert not (tmp_path / "sql_history").exists()


def test_columns_are_described_with_their_sql_types(world, tmp_path):
    environ = {"ACCEL_HOME": str(tmp_path), "ACCEL_TOKEN": "secret-of-acme"}
    arguments = ["sql", "--csv", "--gateway", world.url, "--user", "acme"]
    result = CliRunner().invoke(app, arguments, input="\\d carriers", env=environ)
    assert '"name","VARCHAR"' in result.stdout.split(), result.output


@pytest.mark.slow
def test_session_on_a_terminal(world, tmp_path):
    executor, blocked = world.executors[0], []

    def block(ticket):
        if "delay" in ticket.sql:
            blocked.append(executor.is_gone[ticket.query_id])
            wait_until(blocked[0], LONG_SECONDS)

    def start():
        environ = {
            **os.environ, "ACCEL_HOME": str(tmp_path), "ACCEL_TOKEN": "secret-of-acme",
            "TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1",
        }  # fmt: skip
        arguments = ["-m", "accel_dask.cli", "sql", "--gateway", world.url, "--user", "acme"]
        return pexpect.spawn(
            sys.executable, arguments, env=environ, encoding="utf-8", timeout=LONG_SECONDS
        )

    def enter(keys, expected):
        terminal.expect_exact("\x1b[?2004h")  # A new prompt enables bracketed paste.
        terminal.send(keys)
        terminal.expect_exact(expected)

    executor.before = block
    with start() as terminal:
        enter("FROM nope;\r", "error")
        enter("SELECT max(name)\rFROM carr\t", "iers")
        terminal.send(";\r")
        terminal.expect_exact("Cat")
        enter("SELECT sum(delay) FROM flights;\r", "flights")
        wait_until(lambda: blocked, LONG_SECONDS)
        terminal.sendintr()
        terminal.expect_exact("Canceled.")
        wait_until(blocked[0], LONG_SECONDS)
        enter("SELECT 6 * 7000;\r", "42000")
        enter("\\q\r", pexpect.EOF)
        assert terminal.wait() == 0
    assert stat.S_IMODE((tmp_path / "sql_history").stat().st_mode) == 0o600
    with start() as terminal:
        enter("", "sql>")
        terminal.send("\x126 * 7")  # Ctrl-R
        terminal.expect_exact("000")
