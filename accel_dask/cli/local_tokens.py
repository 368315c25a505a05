"""Save the tokens of the local cluster's users, so that commands can log in automatically."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import typer

from accel_dask.cli import connection
from accel_dask.client.connection_file import Current, find_current
from accel_dask.errors import ConfigError
from accel_dask.local.current import require_current, write_current
from accel_dask.system.access import read_token


def credentials(
    user: str | None, token: str | None, config: Path | None, gateway: str | None = None
) -> tuple[str, str]:
    """Return the user name and token for logging in.

    A missing user name or token is taken from the local cluster's saved logins. Saved tokens are
    never sent to a gateway of another cluster.

    Raises:
        ConfigError: If the user or token cannot be determined, or the local cluster is selected but
            is not running.
    """
    current = find_current() if connection.is_local(config) else None
    if current is None and gateway is None and connection.is_local(config):
        current = require_current()
    if current is not None and gateway is not None and not current.has_gateway(gateway):
        current = None
    saved = current.tokens if current is not None else {}
    if user is None and current is not None:
        user = current.default_user
    if user is None:
        raise ConfigError(_missing_user_message(tuple(saved), is_local=connection.is_local(config)))
    token = token or saved.get(user)
    if token is None:
        hint = f" (tokens are saved for {', '.join(saved)})" if saved else ""
        raise ConfigError(
            f"No token is saved for user {user}{hint}. Pass --token-file or set ACCEL_TOKEN."
        )
    return user, token


def _missing_user_message(saved: tuple[str, ...], *, is_local: bool) -> str:
    """Return the error message for a missing user name."""
    if saved:
        return (
            f"Specify a user, because the saved users ({', '.join(saved)}) belong to different "
            f"tenants. For example, pass --user {saved[0]} or set ACCEL_USER={saved[0]}."
        )
    if is_local:
        return (
            "No user was given, and no login is saved on this machine. Pass --user and "
            "--token-file, or create a tenant and its user with `accel-dask tenant create "
            "NAME`."
        )
    return (
        "Specify a user and token. Pass --user and --token-file, or set ACCEL_USER and ACCEL_TOKEN."
    )


def read_given_token(token: str | None, file: Path | None) -> str | None:
    """Return the token from `--token` or `--token-file`, or None if neither was given.

    With `--token -`, read the token from a pipe, or prompt for it.

    Raises:
        ConfigError: If the file cannot be read or is empty.
    """
    if token == "-":  # noqa: S105 - not a token
        if not sys.stdin.isatty():
            return sys.stdin.readline().strip()
        return str(typer.prompt("token", hide_input=True, err=True))
    return token or (read_token(str(file)) if file else None)


def save_token(user: str, token: str, tenant: str | None = None) -> None:
    """Save a user's token in a private file.

    If `tenant` is None, keep the tenant that was saved before.
    """
    current = require_current()
    tenants = current.tenants | ({user: tenant} if tenant else {})
    _write(replace(current, tokens={**current.tokens, user: token}, tenants=tenants))


def forget_tokens(users: Sequence[str]) -> None:
    current = require_current()
    tokens = {user: token for user, token in current.tokens.items() if user not in users}
    tenants = {user: tenant for user, tenant in current.tenants.items() if user not in users}
    _write(replace(current, tokens=tokens, tenants=tenants))


def replace_tokens(tokens: dict[str, str], tenants: dict[str, str]) -> None:
    """Replace all saved logins. Both arguments are keyed by user."""
    _write(replace(require_current(), tokens=tokens, tenants=tenants))


def _write(current: Current) -> None:
    """Save the users' tokens in two files.

    The first is the connection file, which commands read while the cluster runs. The second is in
    the cluster's directory, and is used to restore the tokens at the next start.
    """
    write_current(current)
    file = Path(current.directory) / "tokens"
    file.touch(mode=0o600)
    lines = (f"{u} {token} {current.tenants.get(u, '')}" for u, token in current.tokens.items())
    file.write_text("".join(f"{line.rstrip()}\n" for line in lines))


def read_tokens(directory: Path) -> tuple[dict[str, str], dict[str, str]]:
    """Return the logins saved in `directory` as two mappings: user to token and user to tenant."""
    file = directory / "tokens"
    lines = [line.split() for line in file.read_text().splitlines()] if file.exists() else []
    return {line[0]: line[1] for line in lines}, {
        line[0]: line[2] for line in lines if len(line) > 2
    }
