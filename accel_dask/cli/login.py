"""The `login`, `logout` and `token` commands, for single sign-on."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from accel_dask.cli import connection
from accel_dask.cli.local_tokens import credentials
from accel_dask.cli.options import ConfigOption, UserOption
from accel_dask.cli.terminal import console, errors, examples
from accel_dask.client import single_sign_on
from accel_dask.client.connection_file import find_current
from accel_dask.client.single_sign_on import ProviderLogin, SavedLogin
from accel_dask.errors import ConfigError, ProviderUnavailable

LOGIN_EXAMPLES = examples(
    "accel-dask login --gateway grpc+tls://accel.example.com:31337 "
    "--issuer https://login.example.com --client-id accel",
    "accel-dask login",
)
LOGOUT_EXAMPLES = examples("accel-dask logout")
TOKEN_EXAMPLES = examples(
    "accel-dask token", 'PGPASSWORD="$(accel-dask token)" psql -h accel.example.com -U jwt accel'
)
GatewayOption = Annotated[
    str | None,
    typer.Option(
        envvar="ACCEL_URL",
        help="Gateway URL, as grpc+tls://host:port. Default: a gateway of the cluster, or else the "
        "gateway of the only saved login.",
    ),
]


def login(
    gateway: GatewayOption = None,
    issuer: Annotated[
        str | None,
        typer.Option(envvar="ACCEL_OIDC_ISSUER", help="Issuer URL of the OIDC provider."),
    ] = None,
    client_id: Annotated[
        str | None,
        typer.Option(envvar="ACCEL_OIDC_CLIENT_ID", help="ID of a public client at the provider."),
    ] = None,
    audience: Annotated[
        str | None,
        typer.Option(help="The audience that the gateway expects. Default: the client ID."),
    ] = None,
    scope: Annotated[
        str | None,
        typer.Option(help=f"Scopes to request. Default: {single_sign_on.DEFAULT_SCOPE}."),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Log in with single sign-on.

    Prints a URL to open in a browser on any device. Afterwards, `accel-dask query` and the Python
    client use the login automatically. If you omit --issuer and --client-id, they are taken from
    your previous login to this gateway.
    """
    url = find_url(gateway, config)
    settings = single_sign_on.saved_logins().get(url)
    if issuer and client_id:
        settings = ProviderLogin(issuer=issuer, client_id=client_id, audience=client_id)
    elif issuer or client_id or settings is None:
        raise ConfigError("Specify both --issuer and --client-id. Ask an operator for the values.")
    wanted = ProviderLogin(
        issuer=settings.issuer,
        client_id=settings.client_id,
        audience=audience or settings.audience,
        scope=scope or settings.scope,
    )
    done = single_sign_on.log_in(wanted, _show_code)
    with single_sign_on.changing_logins() as logins:
        logins[url] = done
    claims = single_sign_on.payload_of(done.token)
    console.print(f"Logged in as {claims.get('email') or claims.get('sub')} for {url}.")


def _show_code(url: str, code: str) -> None:
    errors.print(f"Open {url} in a browser, and confirm the code {code}.", soft_wrap=True)


def logout(gateway: GatewayOption = None, config: ConfigOption = None) -> None:
    """Delete the login that `accel-dask login` saved, and revoke its refresh token."""
    url = find_url(gateway, config)
    with single_sign_on.changing_logins() as logins:
        ended = logins.pop(url, None)
    if ended is None:
        console.print(f"No login is saved for {url}.")
        return
    console.print(f"Logged out of {url}.")
    try:
        single_sign_on.revoke(ended)
    except ProviderUnavailable as error:
        errors.print(f"warning: The refresh token was not revoked. {error}", style="yellow")


def print_token(
    user: UserOption = None, gateway: GatewayOption = None, config: ConfigOption = None
) -> None:
    """Print a saved token, to use as the password in psql, mysql and other tools.

    After `accel-dask login`, this is a valid token for that login, and the user name is "jwt".
    Otherwise, it is the saved token of a user of the local cluster.
    """
    url = find_url(gateway, config)
    current = find_current()
    is_local = current is not None and current.has_gateway(url)
    if is_local and SavedLogin.find(url, user) is None:
        typer.echo(credentials(user, None, config, gateway)[1])
    else:
        typer.echo(SavedLogin(url)())


def find_url(gateway: str | None, config: Path | None) -> str:
    """Return the URL of the gateway to connect to.

    Use `gateway` if it is given. Otherwise, use a gateway of the selected cluster. Failing that,
    use the gateway of the only saved login.

    Raises:
        ConfigError: If no gateway is found.
    """
    try:
        return (gateway or connection.find_gateway(config)).rstrip("/")
    except ConfigError:
        if not connection.is_local(config) or (saved := SavedLogin.find(None)) is None:
            raise
        return saved.url
