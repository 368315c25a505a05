"""The tokens of users of the local cluster, kept for its commands."""

from __future__ import annotations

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
    """User and token: what is given, else what is known of the local cluster. What is known goes
    to no other cluster's gateway.

    Raises ConfigError: no user is named and not one is known, no token of this one is kept, or the
        local cluster is meant and does not run.
    """
    current = find_current() if connection.is_local(config) else None
    if current is None and gateway is None and connection.is_local(config):
        current = require_current()
    if current is not None and gateway is not None and not current.has_gateway(gateway):
        current = None
    known = current.tokens if current is not None else {}
    if user is None and current is not None:
        user = current.default_user
    if user is None:
        raise ConfigError(_who(tuple(known), is_local=connection.is_local(config)))
    token = token or known.get(user)
    if token is None:
        kept = f" (there are those of {', '.join(known)})" if known else ""
        raise ConfigError(
            f"no token of user {user} is kept here{kept}; give --token-file or ACCEL_TOKEN"
        )
    return user, token


def _who(known: tuple[str, ...], *, is_local: bool) -> str:
    """What to tell who has not said who asks."""
    if known:
        return (
            f"who asks? Users {', '.join(known)} are known here, and they are of several tenants: "
            f"add --user {known[0]}, or set ACCEL_USER={known[0]}"
        )
    if is_local:
        return (
            "no user is known here; create a tenant (accel-dask tenant create NAME), or give "
            "--user and --token-file"
        )
    return "name the --user, or set ACCEL_USER, and give --token-file or ACCEL_TOKEN"


def read_given_token(token: str | None, file: Path | None) -> str | None:
    """The token that `--token` or `--token-file` gives; None: neither does.

    Raises ConfigError: the file cannot be read, or holds none.
    """
    if token == "-":  # noqa: S105 - whoever runs the command is to be asked
        return str(typer.prompt("token", hide_input=True, err=True))
    return token or (read_token(str(file)) if file else None)


def keep_token(user: str, token: str, tenant: str | None = None) -> None:
    """Keep a user's token for commands on this machine, in a file that its owner alone reads.
    `tenant`: None: as it is known."""
    current = require_current()
    tenants = current.tenants | ({user: tenant} if tenant else {})
    _write(replace(current, tokens={**current.tokens, user: token}, tenants=tenants))


def forget_tokens(users: Sequence[str]) -> None:
    current = require_current()
    tokens = {user: token for user, token in current.tokens.items() if user not in users}
    tenants = {user: tenant for user, tenant in current.tenants.items() if user not in users}
    _write(replace(current, tokens=tokens, tenants=tenants))


def _write(current: Current) -> None:
    """For the commands of today, and for the cluster's next start."""
    write_current(current)
    file = Path(current.directory) / "tokens"
    file.touch(mode=0o600)
    lines = (f"{u} {token} {current.tenants.get(u, '')}" for u, token in current.tokens.items())
    file.write_text("".join(f"{line.rstrip()}\n" for line in lines))


def read_tokens(directory: Path) -> tuple[dict[str, str], dict[str, str]]:
    """Tokens and tenants by user, as the cluster of this directory keeps them."""
    file = directory / "tokens"
    lines = [line.split() for line in file.read_text().splitlines()] if file.exists() else []
    return {line[0]: line[1] for line in lines}, {
        line[0]: line[2] for line in lines if len(line) > 2
    }
