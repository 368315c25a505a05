"""The `tenant` and `user` commands."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from datetime import UTC, datetime
from typing import Annotated

import typer
from rich.table import Table
from rich.text import Text

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.local_tokens import forget_tokens, save_token
from accel_dask.cli.options import (
    ConfigOption,
    JsonOption,
    YesOption,
    is_size,
    parse_duration,
    parse_key_value,
    parse_limit,
    parse_size,
)
from accel_dask.cli.terminal import confirm, console, examples, listed, print_json
from accel_dask.client.connection_file import find_current
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.access.roles import ADMIN
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota, Tenant, User
from accel_dask.scheduler_plugin.status.health import above_budget
from accel_dask.scheduler_plugin.status.tables import mib

tenants = typer.Typer(
    help="Manage tenants: teams with their own data, users and quota.",
    no_args_is_help=True,
)
users = typer.Typer(help="Manage users and their tokens, roles and claims.", no_args_is_help=True)

ClaimsOption = Annotated[
    list[str] | None,
    typer.Option(
        "--claim",
        metavar="NAME=VALUE",
        help="A value that row policies can read with claim('NAME'). Use the option once for "
        "each claim. If you give the same NAME several times, the claim is a list of those values.",
    ),
]
ExpiresOption = Annotated[
    str | None,
    typer.Option(
        help="How long the new token is valid, such as 12h, 30d or never. Default: never. The "
        "option is required to replace a token that expires."
    ),
]


@tenants.command("create", epilog=examples("accel-dask tenant create acme --memory 4GiB"))
def tenant_create(
    name: Annotated[str, typer.Argument(help="Tenant name: letters, digits and underscores.")],
    memory: Annotated[
        str,
        typer.Option(
            "--memory",
            "--memory-mib",
            help="Memory per host, such as 4GiB or 512MiB. A plain number means MiB.",
        ),
    ] = "1GiB",
    executor_memory: Annotated[
        str | None,
        typer.Option(
            "--executor-memory",
            "--executor-mib",
            help="The part of --memory that is reserved for running queries. Default: 384MiB "
            "or half of --memory, whichever is smaller.",
        ),
    ] = None,
    threads: Annotated[int, typer.Option(help="Number of DuckDB threads per executor.")] = 2,
    concurrency: Annotated[int, typer.Option(help="Maximum number of concurrent queries.")] = 4,
    deadline_ms: Annotated[
        int, typer.Option(help="Maximum duration of a query, in milliseconds.")
    ] = 10_000,
    max_result_rows: Annotated[
        int, typer.Option(help="Maximum number of rows in a result.")
    ] = 1_000_000,
    cold_memory: Annotated[
        str,
        typer.Option(
            "--cold-memory",
            "--cold-mib",
            help="Memory for the executor that reads the source's files when shards are not in "
            "memory.",
        ),
    ] = "384MiB",
    max_cold_scan: Annotated[
        str,
        typer.Option(
            "--max-cold-scan",
            "--max-cold-scan-mib",
            help="Maximum total size of the source files that one query may read when shards "
            "are not in memory.",
        ),
    ] = "512MiB",
    is_replacing: Annotated[
        bool, typer.Option("--replace", help="If the tenant exists, replace its entire quota.")
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Create a tenant, and an administrator who is named after the tenant.

    Prints the user's token. Use `accel-dask tenant quota` to change the limits later. That command
    can also set limits that have no option here.
    """
    memory_bytes = parse_size("--memory", memory, MIB)
    executor_bytes = min(Quota().executor_memory_bytes, memory_bytes // 2)
    if executor_memory is not None:
        executor_bytes = parse_size("--executor-memory", executor_memory, MIB)
    quota = Quota(
        memory_bytes_per_host=memory_bytes,
        executor_memory_bytes=executor_bytes,
        threads=threads,
        concurrency=concurrency,
        deadline_ms=deadline_ms,
        max_result_rows=max_result_rows,
        cold_memory_bytes=parse_size("--cold-memory", cold_memory, MIB),
        max_cold_scan_bytes=parse_size("--max-cold-scan", max_cold_scan, MIB),
    )
    with connection.cluster_store(config) as store:
        is_new = read_view(store).tenant(TenantId(name)) is None
        changed = admin.create_tenant(store, name, quota, may_replace=is_replacing)
        if not is_new:
            console.print(f"Replaced the quota of tenant {name}.")
            for field, (old, new) in changed.items():
                console.print(f"  {field}: {old:,} -> {new:,}")
            warn_if_over_budget(read_view(store), name)
            return
        token = admin.create_user(store, name, name, roles=[ADMIN], may_replace=False)
        console.print(f"Created tenant {name} and its administrator, user {name}, token {token}")
        if connection.is_local(config):
            save_token(name, token, tenant=name)


@tenants.command("list")
def tenant_list(as_json: JsonOption = False, config: ConfigOption = None) -> None:
    """List all tenants."""
    with connection.cluster_store(config) as store:
        view = read_view(store)
    users_of = Counter(user.tenant for user in view.records(User))
    datasets_of = Counter(dataset.tenant for dataset in view.records(Dataset))
    rows = [
        {
            "tenant": tenant.tenant,
            "users": users_of[tenant.tenant],
            "datasets": datasets_of[tenant.tenant],
            "quota": asdict(tenant.quota),
        }
        for tenant in view.records(Tenant)
    ]
    if as_json:
        print_json(rows)
        return
    table = Table("tenant", "users", "datasets", "memory per host", "concurrency")
    for tenant in view.records(Tenant):
        table.add_row(
            tenant.tenant,
            str(users_of[tenant.tenant]),
            str(datasets_of[tenant.tenant]),
            f"{tenant.quota.memory_bytes_per_host // MIB:,} MiB",
            str(tenant.quota.concurrency),
        )
    if not rows:
        console.print("No tenants exist. Create one with `accel-dask tenant create NAME`.")
        return
    console.print(table)


@tenants.command(
    "quota",
    epilog=examples(
        "accel-dask tenant quota acme",
        "accel-dask tenant quota acme cpu_weight=300 memory_bytes_per_host=4GiB",
    ),
)
def tenant_quota(
    name: Annotated[str, typer.Argument(help="Tenant name.")],
    changes: Annotated[
        list[str] | None,
        typer.Argument(
            help="Changes as FIELD=NUMBER, such as cpu_weight=300. Sizes and times accept units, "
            "such as 2GiB or 30s."
        ),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Show or change a tenant's quota.

    Changes take effect immediately.
    """
    wanted = {
        field: parse_limit(field, value) for field, value in map(parse_key_value, changes or [])
    }
    with connection.cluster_store(config) as store:
        quota = admin.change_quota(store, name, **wanted)
        view = read_view(store)
    table = Table("field", "value")
    for field, value in asdict(quota).items():
        message = f"{value:,}" + (f" ({mib(value)})" if is_size(field) else "")
        table.add_row(field, Text(message, "bold" if field in wanted else ""))
    console.print(table)
    warn_if_over_budget(view, name)


def warn_if_over_budget(view: ClusterView, tenant: str) -> None:
    for problem in above_budget(view):
        if problem.subject == f"tenant {tenant}":
            console.print(f"{problem} -> {problem.advice}", style="yellow")


@tenants.command("delete")
def tenant_delete(
    name: Annotated[str, typer.Argument(help="Tenant name.")],
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Delete a tenant with its users, roles, views, endpoints and datasets.

    The data at the sources is not affected.
    """
    with connection.cluster_store(config) as store:
        resources = admin.holdings(store, name)
        definitions = "".join(
            f", {counted(len(names), kind)} ({listed(names)})"
            for kind, names in (
                ("role", resources.roles),
                ("view", resources.views),
                ("endpoint", resources.endpoints),
                ("provider", resources.providers),
            )
            if names
        )
        confirm(
            f"Delete tenant {name} with {counted(len(resources.users), 'user')} "
            f"({listed(resources.users)}){definitions} "
            f"and {counted(len(resources.datasets), 'dataset')} ({listed(resources.datasets)})?",
            yes,
        )
        deleted = admin.delete_tenant(store, name)
    console.print(f"Deleted tenant {name}. Hosts will free its memory.")
    if connection.is_local(config):
        forget_tokens(deleted.users)


@users.command(
    "create",
    epilog=examples(
        "accel-dask user create ann --tenant acme --role admin",
        "accel-dask user create auditor --tenant acme --role reader --expires-in 30d",
        "accel-dask user create shop_7 --tenant acme --role customer --claim customer=7",
    ),
)
def user_create(
    name: Annotated[str, typer.Argument(help="User name.")],
    tenant: Annotated[
        str | None,
        typer.Option(
            help="Tenant whose datasets the user can query. Optional if only one tenant exists."
        ),
    ] = None,
    roles: Annotated[
        list[str] | None,
        typer.Option(
            "--role",
            help="A role of the tenant, or a built-in role: reader reads all of the tenant's data, "
            "and admin also sees other users' queries. Can be repeated. Required unless "
            "--no-roles is given.",
        ),
    ] = None,
    has_no_roles: Annotated[
        bool, typer.Option("--no-roles", help="Create a user who can read nothing.")
    ] = False,
    claims: ClaimsOption = None,
    expires_in: ExpiresOption = None,
    config: ConfigOption = None,
) -> None:
    """Create a user and print the user's token."""
    if bool(roles) == has_no_roles:
        raise ConfigError(
            f"Specify either --role or --no-roles for user {name}. The built-in roles reader and "
            "admin read all of the tenant's data. Run `accel-dask role list` to see other roles."
        )
    with connection.cluster_store(config) as store:
        if tenant is None:
            known = [declared.tenant for declared in read_view(store).records(Tenant)]
            if len(known) != 1:
                raise ConfigError(
                    f"Specify the tenant with --tenant. Existing tenants: {listed(known)}."
                )
            tenant = known[0]
        roles = sorted(set(roles or ()))
        token = admin.create_user(
            store,
            name,
            tenant,
            roles=roles,
            claims=_parse_claims(claims),
            expires_in_seconds=_parse_expiry(expires_in),
            may_replace=False,
        )
        console.print(f"Created user {name} in tenant {tenant} with {_roles(roles)}, token {token}")
        if connection.is_local(config):
            save_token(name, token, tenant)


@users.command(
    "set",
    epilog=examples(
        "accel-dask user set ann --role eu --role finance",
        "accel-dask user set ann --claim regions=EU --claim regions=UK --remove-claim customer",
    ),
)
def user_set(
    name: Annotated[str, typer.Argument(help="User name.")],
    roles: Annotated[
        list[str] | None,
        typer.Option("--role", help="Replace all of the user's roles. Can be repeated."),
    ] = None,
    has_no_roles: Annotated[
        bool,
        typer.Option("--no-roles", help="Remove all roles, so that the user can read nothing."),
    ] = False,
    claims: ClaimsOption = None,
    removed_claims: Annotated[
        list[str] | None,
        typer.Option("--remove-claim", metavar="NAME", help="Remove a claim. Can be repeated."),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Change a user's roles and claims.

    Omitted claims keep their values, and the token stays valid. The change takes effect
    immediately, even if the user is already connected.
    """
    if roles and has_no_roles:
        raise ConfigError("Specify either --role or --no-roles, but not both.")
    if not (roles or has_no_roles or claims or removed_claims):
        raise ConfigError("Specify a change with --role, --no-roles, --claim or --remove-claim.")
    with connection.cluster_store(config) as store:
        user = admin.change_user(
            store,
            name,
            roles=() if has_no_roles else roles or None,
            claims=_parse_claims(claims),
            removed_claims=removed_claims or (),
        )
    console.print(f"User {name} has {_roles(user.roles)}. Claims: {_claims(user) or 'none'}")


def _parse_expiry(text: str | None) -> float | None:
    if text == "never":
        return math.inf
    return None if text is None else parse_duration("--expires-in", text)


def _parse_claims(options: list[str] | None) -> dict[str, list[str]]:
    claims: dict[str, list[str]] = {}
    for name, value in map(parse_key_value, options or ()):
        if not name:
            raise ConfigError(f"--claim {'=' + value!r} has no name before the =. Use NAME=VALUE.")
        claims.setdefault(name, []).append(value)
    return claims


def _roles(roles: Sequence[str]) -> str:
    if not roles:
        return "no roles"
    note = " (full access)" if ADMIN in roles else ""
    return f"{'role' if len(roles) == 1 else 'roles'} {', '.join(roles)}{note}"


def _claims(user: User) -> str:
    return "; ".join(f"{name}={', '.join(values)}" for name, values in user.claims)


@users.command("list")
def user_list(as_json: JsonOption = False, config: ConfigOption = None) -> None:
    """List all users.

    Tokens cannot be listed, because the cluster stores only their hashes.
    """
    with connection.cluster_store(config) as store:
        view = read_view(store)
    current = find_current() if connection.is_local(config) else None
    saved = current.tokens if current else {}
    rows = [
        {
            "user": user.name,
            "tenant": user.tenant,
            "roles": user.roles,
            "claims": dict(user.claims),
            "has_token_here": user.name in saved,
            "token_until": _utc(user.token_until_ms) if user.token_until_ms else None,
            "old_token_until": _old_token_until(user),
        }
        for user in view.records(User)
    ]
    if as_json:
        print_json(rows)
        return
    table = Table(
        "user",
        "tenant",
        "roles",
        "claims",
        "token saved locally",
        "token valid until",
        "old token valid until",
    )
    for user, row in zip(view.records(User), rows, strict=True):
        is_saved = "yes" if row["has_token_here"] else ""
        until = (str(row[key] or "") for key in ("token_until", "old_token_until"))
        table.add_row(
            user.name, user.tenant, ", ".join(user.roles), _claims(user), is_saved, *until
        )
    console.print(table if rows else "No users exist.")


def _old_token_until(user: User) -> str | None:
    """Return the UTC time at which the user's old tokens expire.

    A token rotation can leave the old tokens valid for a while. Return None if no old token is
    still valid.
    """
    until_ms = max((token.until_ms for token in user.old_tokens), default=0)
    return _utc(until_ms) if until_ms > time.time() * 1000 else None


def _utc(unix_ms: int) -> str:
    return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(" ", "seconds")


@users.command("rotate-token", epilog=examples("accel-dask user rotate-token ann --keep-old 24h"))
def user_rotate_token(
    name: Annotated[str, typer.Argument(help="User name.")],
    keep_old: Annotated[
        str, typer.Option(help="How long the old token stays valid, such as 30m, 24h or 7d.")
    ] = "0s",
    expires_in: ExpiresOption = None,
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Issue a new token for a user.

    The old token stops working immediately, unless --keep-old is given.
    """
    keep_seconds = parse_duration("--keep-old", keep_old)
    lifetime = _parse_expiry(expires_in)
    when = f"in {keep_old}" if keep_seconds else "immediately"
    confirm(f"Issue a new token for user {name}? The old token stops working {when}.", yes)
    with connection.cluster_store(config) as store:
        token = admin.rotate_token(
            store, name, keep_old_seconds=keep_seconds, expires_in_seconds=lifetime
        )
        console.print(f"Issued a new token for user {name}, token {token}")
        if connection.is_local(config):
            save_token(name, token)


@users.command("delete")
def user_delete(
    name: Annotated[str, typer.Argument(help="User name.")],
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Delete a user.

    The user's token stops working immediately. The tenant's datasets are not affected.
    """
    confirm(f"Delete user {name}? The token stops working immediately.", yes)
    with connection.cluster_store(config) as store:
        tenant = admin.delete_user(store, name)
    console.print(f"Deleted user {name} from tenant {tenant}.")
    if connection.is_local(config):
        forget_tokens([name])
