"""Terminal output, confirmation prompts and signal handling for commands.

Strings are printed literally: the markup of the `rich` library is not interpreted, and control
characters are escaped. Use a `Text` or `style=` for color.
"""

from __future__ import annotations

import json
import os
import re
import signal
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import typer
from rich.console import Console, ConsoleDimensions, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.status import Status
from rich.table import Table
from rich.text import Text

INTERRUPTED = 130
"""Exit code of a command that was interrupted before it finished."""
_INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_FILE_WIDTH: Final = 250
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def visible(text: str) -> str:
    """Escape the control characters in `text`, so that printing it cannot affect the terminal."""
    return _CONTROL.sub(lambda match: f"\\x{ord(match[0]):02x}", text)


class PlainConsole(Console):
    """A console that prints every string literally, including in tables, titles and spinners."""

    def __init__(self, **options: Any) -> None:
        super().__init__(markup=False, emoji=False, highlight=False, **options)

    def print(self, *objects: Any, **options: Any) -> None:
        """Print `objects`. Strings are not wrapped, so that they can be copied and searched.

        Long values in tables are wrapped instead of truncated.
        """
        if all(isinstance(printed, str | Text) for printed in objects):
            options.setdefault("soft_wrap", True)
        for printed in objects:
            for column in printed.columns if isinstance(printed, Table) else ():
                column.overflow = "ellipsis" if column.no_wrap else "fold"
        super().print(*objects, **options)

    @property
    def size(self) -> ConsoleDimensions:
        """The size of the terminal. Redirected output is 250 columns wide instead of rich's 80."""
        found = super().size
        is_known = self.is_terminal or self._width is not None or "COLUMNS" in os.environ
        return found if is_known else ConsoleDimensions(_FILE_WIDTH, found.height)

    @size.setter
    def size(self, new_size: tuple[int, int]) -> None:
        self._width, self._height = new_size

    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str(visible(text), **options)

    def render(
        self, renderable: RenderableType, options: ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        for segment in super().render(renderable, options):
            yield segment if segment.control else segment._replace(text=visible(segment.text))

    def status(self, status: RenderableType, **options: Any) -> Status:
        return _PlainStatus(status, console=self, **options)


class _PlainStatus(Status):
    """A spinner that shows its text literally.

    Rich's own spinner interprets markup even if the console has `markup=False`.
    """

    def __init__(self, status: RenderableType, **options: Any) -> None:
        super().__init__(_literal(status), **options)

    def update(self, status: RenderableType | None = None, **options: Any) -> None:
        super().update(None if status is None else _literal(status), **options)


def _literal(text: RenderableType) -> RenderableType:
    return Text(text) if isinstance(text, str) else text


console: Final = PlainConsole()
errors: Final = PlainConsole(stderr=True)


def confirm(prompt: str, yes: bool) -> None:
    """Prompt for confirmation unless `yes` is set. Exit with code 1 if the user declines."""
    if not yes:
        typer.confirm(prompt, abort=True)


def print_json(data: object) -> None:
    """Print `data` as JSON, without color, truncation or wrapping."""
    typer.echo(json.dumps(data, indent=2))


def listed(names: Sequence[object], limit: int = 5) -> str:
    """Return up to `limit` names separated by commas, or "none" if there are no names."""
    message = ", ".join(str(name) for name in names[:limit])
    return message + (", ..." if len(names) > limit else "") if names else "none"


def examples(*commands: str) -> str:
    """Format example commands for the end of a help page."""
    return "\n".join(("\b", "Examples:", *(f"  {command}" for command in commands)))


def ignore_interrupts() -> None:
    """Ignore all further interrupts, so that cleanup can run to completion."""
    for number in _INTERRUPTS:
        signal.signal(number, signal.SIG_IGN)


@contextmanager
def until_interrupted() -> Iterator[threading.Event]:
    """Run the `with` block until it ends or the process receives Ctrl-C, SIGTERM or SIGHUP.

    Yield an event that is set when one of these signals arrives.
    """
    interrupted = threading.Event()

    def stop(number: int, frame: object) -> None:
        del number, frame
        interrupted.set()
        raise KeyboardInterrupt

    for number in _INTERRUPTS:
        if signal.getsignal(number) is not signal.SIG_IGN:  # Respect nohup and "&".
            signal.signal(number, stop)
    with suppress(KeyboardInterrupt):
        yield interrupted
