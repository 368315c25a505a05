"""The commands `tenant ...` and `user ...`."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import asdict
from datetime import UTC, datetime
from typing import Annotated

import typer
from rich.table import Table
from rich.text import Text

from accel_dask import admin
from accel_dask.cli import connection
from accel_dask.cli.local_tokens import forget_tokens, keep_token
from accel_dask.cli.options import (
    ConfigOption,
    JsonOption,
    YesOption,
    key_value,
    number_of,
    seconds_of,
    size_of,
)
from accel_dask.cli.terminal import confirm, console, examples, listed, print_json
from accel_dask.client.connection_file import find_current
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.cluster import ClusterView
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import MIB, Quota, Tenant, User
from accel_dask.scheduler_plugin.status.health import above_budget
from accel_dask.scheduler_plugin.status.tables import mib

tenants = typer.Typer(help="Tenants: who is served, within which bounds.", no_args_is_help=True)
users = typer.Typer(help="Users: who asks for a tenant.", no_args_is_help=True)


@tenants.command("create", epilog=examples("accel-dask tenant create acme --memory 4GiB"))
def tenant_create(
    name: Annotated[str, typer.Argument(help="Letters, digits, underscores.")],
    memory: Annotated[
        str,
        typer.Option(
            "--memory", "--memory-mib", help="On one host: 4GiB, 512MiB; a number alone is MiB."
        ),
    ] = "1GiB",
    executor_memory: Annotated[
        str | None,
        typer.Option(
            "--executor-memory",
            "--executor-mib",
            help="The part of it for running queries (default: 384MiB, half of it at most).",
        ),
    ] = None,
    threads: Annotated[int, typer.Option(help="DuckDB threads of an executor.")] = 2,
    concurrency: Annotated[int, typer.Option(help="Queries at once.")] = 4,
    deadline_ms: Annotated[int, typer.Option(help="Longest time of one query.")] = 10_000,
    max_result_rows: Annotated[int, typer.Option(help="Rows of one answer.")] = 1_000_000,
    cold_memory: Annotated[
        str, typer.Option("--cold-memory", "--cold-mib", help="Memory of a cold executor.")
    ] = "384MiB",
    max_cold_scan: Annotated[
        str,
        typer.Option(
            "--max-cold-scan",
            "--max-cold-scan-mib",
            help="Source files that one query may read cold.",
        ),
    ] = "512MiB",
    is_replacing: Annotated[
        bool, typer.Option("--replace", help="Replace the whole quota of a tenant that exists.")
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Create a tenant and give it a user of the same name.

    `accel-dask tenant quota` changes single limits later, also those that have no option here.
    """
    memory_bytes = size_of("--memory", memory, MIB)
    executor_bytes = min(Quota().executor_memory_bytes, memory_bytes // 2)
    if executor_memory is not None:
        executor_bytes = size_of("--executor-memory", executor_memory, MIB)
    quota = Quota(
        memory_bytes_per_host=memory_bytes,
        executor_memory_bytes=executor_bytes,
        threads=threads,
        concurrency=concurrency,
        deadline_ms=deadline_ms,
        max_result_rows=max_result_rows,
        cold_memory_bytes=size_of("--cold-memory", cold_memory, MIB),
        max_cold_scan_bytes=size_of("--max-cold-scan", max_cold_scan, MIB),
    )
    with connection.cluster_store(config) as store:
        is_new = read_view(store).tenant(TenantId(name)) is None
        changed = admin.create_tenant(store, name, quota, may_replace=is_replacing)
        if not is_new:
            console.print(f"tenant {name}: quota replaced")
            for field, (old, new) in changed.items():
                console.print(f"  {field}: {old:,} -> {new:,}")
            _tell_if_above_budget(read_view(store), name)
            return
        token = admin.create_user(store, name, name, may_replace=False)
    console.print(f"tenant {name} created; user {name}, token {token}")
    if connection.is_local(config):
        keep_token(name, token, tenant=name)


@tenants.command("list")
def tenant_list(as_json: JsonOption = False, config: ConfigOption = None) -> None:
    """List tenants with their users, datasets and memory."""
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
    table = Table("tenant", "users", "datasets", "memory on a host", "queries at once")
    for tenant in view.records(Tenant):
        table.add_row(
            tenant.tenant,
            str(users_of[tenant.tenant]),
            str(datasets_of[tenant.tenant]),
            f"{tenant.quota.memory_bytes_per_host // MIB:,} MiB",
            str(tenant.quota.concurrency),
        )
    if not rows:
        console.print("there is no tenant; create one: accel-dask tenant create NAME")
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
    name: Annotated[str, typer.Argument(help="The tenant.")],
    changes: Annotated[
        list[str] | None,
        typer.Argument(help="FIELD=NUMBER, such as cpu_weight=300; sizes also as 2GiB or 512MiB."),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Change single fields of a tenant's quota while it is served; show it."""
    wanted = {
        field: size_of(field, value) if _is_size(field) else number_of(field, value)
        for field, value in map(key_value, changes or [])
    }
    with connection.cluster_store(config) as store:
        quota = admin.change_quota(store, name, **wanted)
        view = read_view(store)
    table = Table("field", "now")
    for field, value in asdict(quota).items():
        message = f"{value:,}" + (f" ({mib(value)})" if _is_size(field) else "")
        table.add_row(field, Text(message, "bold" if field in wanted else ""))
    console.print(table)
    _tell_if_above_budget(view, name)


def _tell_if_above_budget(view: ClusterView, tenant: str) -> None:
    for problem in above_budget(view):
        if problem.subject == f"tenant {tenant}":
            console.print(f"{problem} -> {problem.advice}", style="yellow")


def _is_size(field: str) -> bool:
    return "bytes" in field.split("_")


@tenants.command("delete")
def tenant_delete(
    name: Annotated[str, typer.Argument()],
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Take a tenant away, with its users and datasets. Its sources keep their data."""
    with connection.cluster_store(config) as store:
        has = admin.holdings(store, name)
        confirm(
            f"delete tenant {name} with {counted(len(has.users), 'user')} ({listed(has.users)}) "
            "and "
            f"{counted(len(has.datasets), 'dataset')} ({listed(has.datasets)})?",
            yes,
        )
        gone = admin.delete_tenant(store, name)
    console.print(f"tenant {name} deleted; hosts return its memory")
    if connection.is_local(config):
        forget_tokens(gone.users)


@users.command("create", epilog=examples("accel-dask user create ann --tenant acme"))
def user_create(
    name: Annotated[str, typer.Argument(help="Name of the user.")],
    tenant: Annotated[
        str | None, typer.Option(help="Whose data the user may ask for (default: the only one's).")
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Give somebody access to a tenant's data, and print the token."""
    with connection.cluster_store(config) as store:
        if tenant is None:
            known = [declared.tenant for declared in read_view(store).records(Tenant)]
            if len(known) != 1:
                raise ConfigError(f"name the --tenant (known: {listed(known)})")
            tenant = known[0]
        token = admin.create_user(store, name, tenant, may_replace=False)
    console.print(f"user {name} of tenant {tenant}, token {token}")
    if connection.is_local(config):
        keep_token(name, token, tenant)


@users.command("list")
def user_list(as_json: JsonOption = False, config: ConfigOption = None) -> None:
    """List users with their tenants. Tokens are not kept in the cluster."""
    with connection.cluster_store(config) as store:
        view = read_view(store)
    current = find_current() if connection.is_local(config) else None
    kept = current.tokens if current else {}
    rows = [
        {
            "user": user.name,
            "tenant": user.tenant,
            "has_token_here": user.name in kept,
            "old_token_until": _old_token_until(user),
        }
        for user in view.records(User)
    ]
    if as_json:
        print_json(rows)
        return
    table = Table("user", "tenant", "token kept here", "old token accepted until")
    for row in rows:
        is_kept = "yes" if row["has_token_here"] else ""
        until = str(row["old_token_until"] or "")
        table.add_row(str(row["user"]), str(row["tenant"]), is_kept, until)
    console.print(table if rows else "there is no user")


def _old_token_until(user: User) -> str | None:
    """In UTC; None: only the newest token is accepted."""
    until_ms = max((token.until_ms for token in user.old_tokens), default=0)
    if until_ms <= time.time() * 1000:
        return None
    return datetime.fromtimestamp(until_ms / 1000, UTC).isoformat(" ", "seconds")


@users.command("rotate-token", epilog=examples("accel-dask user rotate-token ann --keep-old 24h"))
def user_rotate_token(
    name: Annotated[str, typer.Argument()],
    keep_old: Annotated[
        str, typer.Option(help="How long the old token is still accepted: 24h, 30m or 7d.")
    ] = "0s",
    yes: YesOption = False,
    config: ConfigOption = None,
) -> None:
    """Give a user another token. The old one is refused at once, or after --keep-old."""
    keep_seconds = seconds_of("--keep-old", keep_old)
    when = f"in {keep_old}" if keep_seconds else "at once"
    confirm(f"give user {name} another token? Who uses the old one is refused {when}", yes)
    with connection.cluster_store(config) as store:
        token = admin.rotate_token(store, name, keep_old_seconds=keep_seconds)
    console.print(f"user {name}, token {token}")
    if connection.is_local(config):
        keep_token(name, token)


@users.command("delete")
def user_delete(
    name: Annotated[str, typer.Argument()], yes: YesOption = False, config: ConfigOption = None
) -> None:
    """Take a user away: the token is refused at once. The tenant keeps its data."""
    confirm(f"delete user {name}? Who uses the token is refused at once", yes)
    with connection.cluster_store(config) as store:
        tenant = admin.delete_user(store, name)
    console.print(f"user {name} of tenant {tenant} deleted")
    if connection.is_local(config):
        forget_tokens([name])
