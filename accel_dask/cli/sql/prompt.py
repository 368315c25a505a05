"""The interactive prompt: line editing, history and completion."""

from __future__ import annotations

import os
from contextlib import suppress

from cachetools import TTLCache, cached
from prompt_toolkit import PromptSession
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from rich.text import Text

from accel_dask.cli.sql.completion import SqlCompleter, Tables
from accel_dask.cli.sql.shell import Shell
from accel_dask.cli.sql.statements import split
from accel_dask.cli.terminal import console, errors
from accel_dask.client.connection_file import home
from accel_dask.errors import AccelError


def interact(shell: Shell, *, keeps_history: bool) -> None:
    """Read and run statements until the user quits. Errors do not end the session."""

    @cached(TTLCache(1, ttl=10))
    def tables() -> Tables:
        with suppress(AccelError):  # The next statement reports the error.
            return {name: schema.names for name, schema in shell.transport.tables().items()}
        return {}

    where = shell.transport.where
    session = PromptSession[str](
        "sql> ",
        multiline=True,
        prompt_continuation="...> ",
        history=_history() if keeps_history else InMemoryHistory(),
        completer=SqlCompleter(tables),
        complete_in_thread=True,
        complete_while_typing=False,
        key_bindings=_key_bindings(),
    )
    console.print(rf"Connected to {where.url} as {where.user}. Type \? for help.")
    while True:
        text = ""
        try:
            text = session.prompt()
            shell.run(text)
        except EOFError:
            return
        except KeyboardInterrupt:
            if text:
                errors.print("Canceled.")
        except AccelError as error:
            errors.print(Text.assemble(("error", "red"), f" {error}"))


def _key_bindings() -> KeyBindings:
    bindings = KeyBindings()

    @bindings.add("enter")
    def run_or_continue(event: KeyPressEvent) -> None:
        buffer = event.current_buffer
        if split(buffer.text).is_complete:
            buffer.validate_and_handle()
        else:
            buffer.newline()

    return bindings


def _history() -> History:
    """Open the history file.

    Only its owner can read the file, because statements can contain sensitive values.
    """
    path = home() / "sql_history"
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.close(os.open(path, os.O_CREAT | os.O_WRONLY, 0o600))
        path.chmod(0o600)
    except OSError as error:
        errors.print(f"The history is not saved, because {path} is not writable: {error.strerror}.")
        return InMemoryHistory()
    return FileHistory(path)
