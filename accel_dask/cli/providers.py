"""The `provider` commands."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

import typer
from rich.table import Table

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption, JsonOption, YesOption, parse_duration
from accel_dask.cli.terminal import confirm, console, errors, examples, print_json
from accel_dask.config import read_file_text
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.access.providers import IdentityProvider
from accel_dask.model.counted import counted
from accel_dask.model.ids import TenantId

providers = typer.Typer(
    help="Manage identity providers, for single sign-on and embedded dashboards.",
    no_args_is_help=True,
)
ProviderArgument = Annotated[str, typer.Argument(help="Provider name, as TENANT.PROVIDER.")]
_DEFAULTS: Final = IdentityProvider(tenant=TenantId(""), name="", issuer="", audience="")


@providers.command(
    "create",
    epilog=examples(
        "accel-dask provider create acme.sso --issuer https://login.example.com --audience accel "
        "--group analysts=reader",
        "accel-dask provider create acme.portal --issuer portal --audience accel "
        "--public-key public.pem --role customer",
    ),
)
def provider_create(
    name: ProviderArgument,
    issuer: Annotated[
        str, typer.Option(help="The tokens' iss claim. For an OIDC provider, its issuer URL.")
    ],
    audience: Annotated[
        str, typer.Option(help="The tokens' aud claim. For OIDC, this is usually the client ID.")
    ],
    public_keys: Annotated[
        list[Path] | None,
        typer.Option(
            "--public-key",
            help="PEM file with the public key of an application that signs its own tokens. Can "
            "be repeated. Default: fetch the keys from the issuer.",
        ),
    ] = None,
    roles: Annotated[
        list[str] | None,
        typer.Option(
            "--role", help="A role that all of the provider's users get. Can be repeated."
        ),
    ] = None,
    groups: Annotated[
        list[str] | None,
        typer.Option("--group", help="GROUP=ROLE gives a role to a group. Can be repeated."),
    ] = None,
    groups_claim: Annotated[
        str, typer.Option(help="The claim that lists a user's groups.")
    ] = _DEFAULTS.groups_claim,
    max_lifetime: Annotated[
        str | None,
        typer.Option(
            help="Reject tokens with a longer lifetime, such as 15m. Default: 1h with "
            "--public-key, and otherwise no limit."
        ),
    ] = None,
    statements_per_second: Annotated[
        int, typer.Option(help="Rate limit of each user at each gateway, or 0 for no limit.")
    ] = _DEFAULTS.statements_per_second,
    connections: Annotated[
        int, typer.Option(help="Maximum PostgreSQL and MySQL connections per user and gateway.")
    ] = _DEFAULTS.connections,
    is_replacing: Annotated[
        bool, typer.Option("--replace", help="If the provider exists, replace all its settings.")
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Accept the JSON Web Tokens of an OIDC provider or an application.

    You do not need to create the provider's users. Each user is named PROVIDER:SUBJECT, and gets
    roles only through --role and --group.
    """
    tenant, short_name = _parse_name(name)
    provider = IdentityProvider(
        tenant=tenant,
        name=short_name,
        issuer=issuer,
        audience=audience,
        public_keys=tuple(read_file_text(str(one), "the public key") for one in public_keys or ()),
        max_lifetime_seconds=parse_duration("--max-lifetime", max_lifetime or "0s"),
        default_roles=tuple(sorted(set(roles or ()))),
        groups_claim=groups_claim,
        group_roles=tuple(sorted(set(map(_parse_group, groups or ())))),
        statements_per_second=statements_per_second,
        connections=connections,
    )
    with connection.cluster_store(config) as store:
        admin.create_provider(store, provider, may_replace=is_replacing)
    console.print(f"Saved provider {name}. Its users are named {short_name}:SUBJECT.")
    if not provider.roles:
        warning = "Its users cannot read any table. Give them roles with --role or --group."
        errors.print(f"warning: {warning}", style="yellow")


@providers.command("list", epilog=examples("accel-dask provider list --json"))
def provider_list(as_json: JsonOption = False, config: ConfigOption = None) -> None:
    """List all identity providers."""
    with connection.cluster_store(config) as store:
        found = read_view(store).records(IdentityProvider)
    if as_json:
        print_json([asdict(provider) for provider in found])
        return
    table = Table("provider", "issuer", "audience", "keys", "roles")
    for one in found:
        keys = counted(len(one.public_keys), "stored key") if one.public_keys else "from the issuer"
        roles = (*one.default_roles, *(f"{group}={role}" for group, role in one.group_roles))
        table.add_row(f"{one.tenant}.{one.name}", one.issuer, one.audience, keys, ", ".join(roles))
    console.print(table if table.row_count else "No identity providers exist.")


@providers.command("drop", epilog=examples("accel-dask provider drop acme.sso"))
def provider_drop(
    name: ProviderArgument, yes: YesOption = False, config: ConfigOption = None
) -> None:
    """Delete an identity provider.

    Its tokens stop working immediately, and the connections of its users are closed.
    """
    tenant, short_name = _parse_name(name)
    confirm(f"Drop provider {name}? Its tokens stop working immediately.", yes)
    with connection.cluster_store(config) as store:
        admin.drop_provider(store, tenant, short_name)
    console.print(f"Dropped provider {name}.")


def _parse_name(text: str) -> tuple[TenantId, str]:
    tenant, _, name = text.partition(".")
    if not (tenant and name):
        raise ConfigError(f"{text!r} is not a valid provider name. Use the form TENANT.PROVIDER.")
    return TenantId(tenant), name


def _parse_group(text: str) -> tuple[str, str]:
    group, _, role = text.rpartition("=")  # The names of LDAP groups contain "=".
    if not (group and role):
        raise ConfigError(f"--group: Expected GROUP=ROLE, but got {text!r}.")
    return group, role
