"""Helpers that extract the code blocks of a documentation page and run them like a reader."""

from __future__ import annotations

import contextlib
import io
import os
import re
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

_BLOCK: Final = r"(?ms)(?:<!-- (?P<note>[^>]*?) -->\n)?^```(?P<language>{})\n(?P<text>.*?)^```$"


@dataclass(frozen=True, slots=True)
class Block:
    """A block of shell commands (`console`, each prefixed with `$ `) or of Python code."""

    page: str
    line: int
    language: str
    text: str
    note: str
    """The HTML comment above the block: `not run: <why>` or `fails`."""

    @property
    def runs(self) -> bool:
        return not self.note.startswith("not run")

    @property
    def commands(self) -> list[tuple[str, str]]:
        """The commands, each with the output that the page shows for it."""
        typed = self.text.replace("\\\n", " ")
        parts = (part.partition("\n") for part in re.split(r"^\$ ", typed, flags=re.MULTILINE)[1:])
        return [(command, shown) for command, _, shown in parts]

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"


def blocks(page: Path, languages: str = "console|python") -> Iterator[Block]:
    text = page.read_text(encoding="utf-8")
    for found in re.finditer(_BLOCK.format(languages), text):
        line = text.count("\n", 0, found.start("text"))
        yield Block(page.name, line, found["language"], found["text"], found["note"] or "")


def _normalized(printed: str) -> list[str]:
    """Return the lines without numbers, IDs and table widths, which vary between runs."""
    return [
        re.sub(r"link=[\w-]+|[0-9a-f]{12,}|\d[\d,.]*|[\s━─]+", "", line)
        for line in printed.splitlines()
    ]


class Reader:
    """A simulated reader who follows pages in one directory and one shell environment."""

    def __init__(
        self,
        directory: Path,
        environ: Mapping[str, str],
        typed: Mapping[str, str],
        seconds: int = 60,
    ) -> None:
        """Create a reader. `typed` maps strings on the page to replacements, such as free ports."""
        self._directory = directory
        self._environ = dict(environ)
        self._typed = dict(typed)
        self._seconds = seconds
        self._sourced = ""

    def knows(self, text: str, instead: str) -> None:
        """Replace `text` with `instead` in all later blocks."""
        self._typed[text] = instead

    def set(self, name: str, value: str) -> None:
        self._environ[name] = value

    def work_through(self, page: Path) -> Iterator[tuple[Block, str]]:
        """Run the runnable blocks in order, and yield each block with its output.

        Raises:
            AssertionError: If a command's exit status or output differs from the page.
        """
        variables: dict[str, Any] = {"__name__": "__main__"}
        for block in blocks(page):
            if block.runs:
                run = self._type if block.language == "console" else self._run
                yield block, run(block, variables)

    def type(self, command: str, *, fails: bool = False) -> str:
        """Run a shell command and return its output.

        Raises:
            AssertionError: If the exit status does not agree with `fails`.
        """
        done = subprocess.run(
            ["bash", "-c", self._sourced + self._as_typed(command)], cwd=self._directory,
            env=self._environ, capture_output=True, text=True, timeout=self._seconds, check=False,
        )  # fmt: skip
        printed = done.stdout + done.stderr
        assert (done.returncode != 0) == fails, f"{command}\n{printed}"
        if command.startswith(". "):  # Each command has its own shell.
            self._sourced += f"{command}\n"
        return printed

    def follow(self, block: Block) -> str:
        """Run a `console` or `pycon` block in the shell, and check its output."""
        if block.language == "console":
            return self._type(block, {})
        (self._directory / "session.txt").write_text(block.text)
        return self.type("python -P -m doctest -o NORMALIZE_WHITESPACE session.txt")

    def _type(self, block: Block, _: dict[str, Any]) -> str:
        printed = []
        for command, shown in block.commands:
            printed.append(self.type(command, fails=block.note == "fails"))
            missing = [line for line in _normalized(shown) if line not in _normalized(printed[-1])]
            assert missing == [], f"{block}: {command}\n{printed[-1]}"
        return "".join(printed)

    def _run(self, block: Block, variables: dict[str, Any]) -> str:
        """Run a Python block and, like a notebook, print the value of its last expression."""
        import ast

        tree = ast.parse(self._as_typed(block.text), str(block))
        last = tree.body.pop() if isinstance(tree.body[-1], ast.Expr) else None
        printed = io.StringIO()
        with self._environment(), contextlib.redirect_stdout(printed):
            exec(compile(tree, str(block), "exec"), variables)
            if isinstance(last, ast.Expr):
                shown = eval(compile(ast.Expression(last.value), str(block), "eval"), variables)
                print(shown)
        return printed.getvalue()

    @contextlib.contextmanager
    def _environment(self) -> Iterator[None]:
        before = dict(os.environ)
        os.environ.clear()
        os.environ.update(self._environ)
        try:
            with contextlib.chdir(self._directory):
                yield
        finally:
            os.environ.clear()
            os.environ.update(before)

    def _as_typed(self, text: str) -> str:
        for usual, instead in self._typed.items():
            text = text.replace(usual, instead)
        return text
