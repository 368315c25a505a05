"""The `role`, `view` and `endpoint` commands."""

from __future__ import annotations

import sys
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any

import typer
from rich.table import Table

from accel_dask import admin
from accel_dask.access.changes import current_problems
from accel_dask.admin.access import find_endpoint, find_role, find_view, roles_with_grant
from accel_dask.admin.tenants import require_tenant
from accel_dask.cli import connection
from accel_dask.cli.options import (
    ConfigOption,
    JsonOption,
    YesOption,
    parse_key_value,
    parse_names,
    parse_qualified_name,
)
from accel_dask.cli.terminal import confirm, console, errors, examples, listed, print_json
from accel_dask.config import read_file_text
from accel_dask.errors import ConfigError
from accel_dask.metastore.records import read_view
from accel_dask.model.access.endpoints import Endpoint, Parameter
from accel_dask.model.access.roles import Grant, Mask, Role, SqlView
from accel_dask.model.cluster import ClusterView
from accel_dask.model.names import folded
from accel_dask.model.tenant import User

roles = typer.Typer(
    help="Manage roles, which limit users to certain tables, rows and columns.",
    no_args_is_help=True,
)
views = typer.Typer(help="Manage views: named queries that can be granted.", no_args_is_help=True)
endpoints = typer.Typer(
    help="Manage endpoints: queries with parameters that applications call over HTTP.",
    no_args_is_help=True,
)

EndpointArgument = Annotated[str, typer.Argument(help="Endpoint name, as TENANT.ENDPOINT.")]
EndpointOption = Annotated[
    str | None, typer.Option(help="An endpoint of the role's tenant, instead of a table.")
]
RoleArgument = Annotated[str, typer.Argument(help="Role name, as TENANT.ROLE.")]
ViewArgument = Annotated[str, typer.Argument(help="View name, as TENANT.VIEW.")]
TableArgument = Annotated[
    str | None, typer.Argument(help="A dataset or view of the role's tenant.")
]
TenantOption = Annotated[str | None, typer.Option(help="List only this tenant.")]


def describe_grant(grant: Grant) -> str:
    """Describe a grant's rows, columns and masks in one line."""
    parts = ["all rows" if grant.where is None else f"rows where {grant.where}"]
    parts.append("all columns" if grant.columns is None else f"columns {', '.join(grant.columns)}")
    parts += [f"{mask.column} masked as {mask.expression}" for mask in grant.masks]
    return "; ".join(parts)


def describe_parameter(parameter: Parameter) -> str:
    """Describe the type and the default of an endpoint's parameter."""
    if parameter.default is None:
        return f"{parameter.type}, required"
    return f"{parameter.type}, default {', '.join(map(repr, parameter.default)) or 'NULL'}"


@roles.command(
    "create",
    epilog=examples(
        "accel-dask role create acme.eu", "accel-dask role create acme.web --endpoints-only"
    ),
)
def role_create(
    role: RoleArgument,
    endpoints_only: Annotated[
        bool,
        typer.Option(
            "--endpoints-only",
            help="Apply the role's grants only to its endpoints. A user who has only such roles "
            "cannot send SQL.",
        ),
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Create a role. It can read nothing until it is given a grant."""
    with connection.cluster_store(config) as store:
        admin.create_role(store, *parse_qualified_name("role", role), endpoints_only=endpoints_only)
    console.print(
        f"Created role {role}. To let it read a table: accel-dask role grant {role} TABLE"
    )


@roles.command("drop", epilog=examples("accel-dask role drop acme.eu --yes"))
def role_drop(role: RoleArgument, yes: YesOption = False, config: ConfigOption = None) -> None:
    """Delete a role with its grants. A role cannot be dropped while a user has it."""
    tenant, name = parse_qualified_name("role", role)
    with connection.cluster_store(config) as store:
        tables = [grant.table for grant in find_role(read_view(store), tenant, name).grants]
        confirm(f"Drop role {role} and its grants ({listed(tables)})?", yes)
        admin.drop_role(store, tenant, name)
    console.print(f"Dropped role {role}.")


@roles.command(
    "grant",
    epilog=examples(
        "accel-dask role grant acme.eu products",
        "accel-dask role grant acme.eu orders --where \"region = 'EU'\" --mask email=null",
        "accel-dask role grant acme.customer orders --columns day,amount \\",
        "    --where \"customer_id = claim('customer')\"",
        "accel-dask role grant acme.customer --endpoint by_region",
    ),
)
def role_grant(
    role: RoleArgument,
    table: TableArgument = None,
    endpoint: EndpointOption = None,
    where: Annotated[
        list[str] | None,
        typer.Option(
            help="The row policy: an SQL condition, which can call claim('NAME') and read other "
            "datasets in subqueries. Default: all rows."
        ),
    ] = None,
    columns: Annotated[
        list[str] | None,
        typer.Option(
            help="Comma-separated columns that the role can read. Default: all columns. "
            "Columns that are added later are included only if there is no --mask."
        ),
    ] = None,
    masks: Annotated[
        list[str] | None,
        typer.Option(
            "--mask",
            metavar="COLUMN=EXPRESSION",
            help="Show the value of an SQL expression in place of a column. Can be repeated.",
        ),
    ] = None,
    is_replacing: Annotated[
        bool,
        typer.Option(
            "--replace",
            help="If the role has a grant on the table, replace it, including its row policy, "
            "column list and masks.",
        ),
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Let a role read all or part of a dataset or view, or call an endpoint.

    A role has one grant for each table. The change takes effect immediately, even for users who
    are already connected.
    """
    tenant, name = parse_qualified_name("role", role)
    if endpoint is not None and not (table or where or columns or masks):
        _grant_endpoint(tenant, name, endpoint.removeprefix(f"{tenant}."), config)
        return
    if table is None or endpoint is not None:
        raise ConfigError(
            "Specify either a table or --endpoint. A row policy, a column list and masks belong to "
            "the grant of a table."
        )
    # A single-valued option would silently ignore all but the last --where.
    if where and len(where) > 1:
        raise ConfigError("A grant has only one --where. Combine the conditions with AND or OR.")
    grant = Grant(
        table=table.removeprefix(f"{tenant}."),
        columns=parse_names(",".join(columns)) if columns else None,
        where=where[0] if where else None,
        masks=tuple(
            Mask(column=column.strip(), expression=expression.strip())
            for column, expression in map(parse_key_value, masks or ())
        ),
    )
    with connection.cluster_store(config) as store:
        replaced, grant = admin.grant(store, tenant, name, grant, may_replace=is_replacing)
    console.print(f"Granted {grant.table} to role {role}: {describe_grant(grant)}")
    if replaced is not None and replaced != grant:
        console.print(f"This replaces the previous grant: {describe_grant(replaced)}")


def _grant_endpoint(tenant: str, role: str, name: str, config: Path | None) -> None:
    with connection.cluster_store(config) as store:
        admin.grant_endpoint(store, tenant, role, name)
        view = read_view(store)
    console.print(f"Granted endpoint {name} to role {tenant}.{role}.")
    from accel_dask.access.endpoints import parse_endpoint

    read = {folded(one.table) for one in parse_endpoint(find_endpoint(view, tenant, name)).tables}
    for table in sorted(read - {folded(one.table) for one in find_role(view, tenant, role).grants}):
        errors.print(
            f"warning: The endpoint reads {table} with its caller's grants. To let the role read "
            f"it: accel-dask role grant {tenant}.{role} {table}",
            style="yellow",
        )


@roles.command(
    "revoke",
    epilog=examples(
        "accel-dask role revoke acme.eu orders",
        "accel-dask role revoke acme.eu --endpoint by_region",
    ),
)
def role_revoke(
    role: RoleArgument,
    table: TableArgument = None,
    endpoint: EndpointOption = None,
    config: ConfigOption = None,
) -> None:
    """Remove a role's grant on a dataset, view or endpoint.

    The change takes effect immediately, even for users who are already connected.
    """
    tenant, name = parse_qualified_name("role", role)
    if (table is None) == (endpoint is None):
        raise ConfigError("Specify either a table or --endpoint.")
    granted = (table or endpoint or "").removeprefix(f"{tenant}.")
    with connection.cluster_store(config) as store:
        (admin.revoke if table else admin.revoke_endpoint)(store, tenant, name, granted)
    console.print(f"Revoked {granted} from role {role}.")


@roles.command("list", epilog=examples("accel-dask role list --tenant acme"))
def role_list(
    tenant: TenantOption = None, as_json: JsonOption = False, config: ConfigOption = None
) -> None:
    """List the roles. The built-in roles admin and reader are not listed."""
    view, under = _read(config, tenant)
    found = list(view.records(Role, *under))
    if as_json:
        print_json([_role_json(view, role) for role in found])
        return
    table = Table("role", "tables", "users")
    for role in found:
        tables = [grant.table for grant in role.grants]
        table.add_row(f"{role.tenant}.{role.name}", listed(tables), listed(_users(view, role)))
    missing = "No roles exist. Create one with `accel-dask role create TENANT.ROLE`."
    console.print(table if found else missing)


@roles.command("show", epilog=examples("accel-dask role show acme.eu"))
def role_show(role: RoleArgument, as_json: JsonOption = False, config: ConfigOption = None) -> None:
    """Show a role's grants and users, and warn about any invalid grant."""
    view, _ = _read(config)
    found = find_role(view, *parse_qualified_name("role", role))
    _warn_of_problems(view, found)
    if as_json:
        print_json(_role_json(view, found))
        return
    table = Table("table", "rows", "columns", "masks")
    for grant in found.grants:
        masks = "\n".join(f"{mask.column}={mask.expression}" for mask in grant.masks)
        table.add_row(grant.table, grant.where or "all", ", ".join(grant.columns or ["all"]), masks)
    console.print(table if found.grants else f"Role {role} has no grants.")
    if found.endpoints or found.endpoints_only:
        label = "Endpoints only" if found.endpoints_only else "Endpoints"
        console.print(f"{label}: {', '.join(found.endpoints) or 'none'}")
    console.print(f"Users: {', '.join(_users(view, found)) or 'none'}")


@views.command(
    "create",
    epilog=examples(
        "accel-dask view create acme.big_orders 'SELECT * FROM orders WHERE amount > 100'",
        "accel-dask view create acme.big_orders --file big_orders.sql --replace",
    ),
)
def view_create(
    name: ViewArgument,
    sql: Annotated[
        str | None,
        typer.Argument(help="A SELECT statement in DuckDB's dialect, or - for standard input."),
    ] = None,
    file: Annotated[
        Path | None, typer.Option("--file", "-f", help="File that contains the statement.")
    ] = None,
    is_replacing: Annotated[
        bool, typer.Option("--replace", help="If the view exists, replace it and keep its grants.")
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Create a view that reads a tenant's datasets or other views.

    A role with a grant on the view can read the view. The role needs no grants on the view's
    underlying tables.
    """
    tenant, view = parse_qualified_name("view", name)
    sql = _statement("view", sql, file, "as an argument")
    with connection.cluster_store(config) as store:
        is_new = admin.create_view(store, tenant, view, sql, may_replace=is_replacing)
    console.print(f"{'Created' if is_new else 'Replaced'} view {name}.")


@views.command("drop", epilog=examples("accel-dask view drop acme.big_orders --yes"))
def view_drop(name: ViewArgument, yes: YesOption = False, config: ConfigOption = None) -> None:
    """Delete a view and the grants on it. A view cannot be dropped while another view reads it."""
    tenant, view_name = parse_qualified_name("view", name)
    with connection.cluster_store(config) as store:
        view = read_view(store)
        granted = _granted_to(view, find_view(view, tenant, view_name))
        confirm(f"Drop view {name} and the grants on it (roles: {listed(granted)})?", yes)
        admin.drop_view(store, tenant, view_name)
    console.print(f"Dropped view {name}.")


@views.command("list", epilog=examples("accel-dask view list --tenant acme"))
def view_list(
    tenant: TenantOption = None, as_json: JsonOption = False, config: ConfigOption = None
) -> None:
    """List the views."""
    view, under = _read(config, tenant)
    found = list(view.records(SqlView, *under))
    if as_json:
        print_json([_view_json(view, one) for one in found])
        return
    table = Table("view", "granted to")
    for one in found:
        table.add_row(f"{one.tenant}.{one.name}", listed(_granted_to(view, one)))
    missing = "No views exist. Create one with `accel-dask view create TENANT.VIEW SQL`."
    console.print(table if found else missing)


@views.command("show", epilog=examples("accel-dask view show acme.big_orders"))
def view_show(name: ViewArgument, as_json: JsonOption = False, config: ConfigOption = None) -> None:
    """Print a view's statement."""
    view, _ = _read(config)
    found = find_view(view, *parse_qualified_name("view", name))
    _warn_of_problems(view, found)
    if as_json:
        print_json(_view_json(view, found))
    else:
        console.print(found.sql)


@endpoints.command(
    "create",
    epilog=examples(
        "accel-dask endpoint create acme.by_region \\",
        "    --sql 'SELECT day, sum(amount) FROM orders WHERE region = $region GROUP BY day'",
        "accel-dask endpoint create acme.latest --file latest.sql --replace \\",
        "    --type since=DATE --default rows=20 --optional region",
    ),
)
def endpoint_create(
    name: EndpointArgument,
    sql: Annotated[
        str | None,
        typer.Option(
            help="A SELECT statement in DuckDB's dialect with $name placeholders, or - for "
            "standard input. Use single quotes, so that the shell does not expand $name."
        ),
    ] = None,
    file: Annotated[
        Path | None, typer.Option("--file", "-f", help="File that contains the statement.")
    ] = None,
    types: Annotated[
        list[str] | None,
        typer.Option(
            "--type",
            metavar="NAME=TYPE",
            help="The type of a parameter, such as DATE or VARCHAR[]. Can be repeated. Default: "
            "the type of the column that the parameter is compared with.",
        ),
    ] = None,
    defaults: Annotated[
        list[str] | None,
        typer.Option(
            "--default",
            metavar="NAME=VALUE",
            help="The value of a parameter that the caller omits. Can be repeated, also to give a "
            "list several values.",
        ),
    ] = None,
    optional: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="A parameter whose default is NULL. Can be repeated."),
    ] = None,
    description: Annotated[str, typer.Option(help="The text for OpenAPI and MCP clients.")] = "",
    is_replacing: Annotated[
        bool,
        typer.Option("--replace", help="If the endpoint exists, replace it and keep its grants."),
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Serve a query at /v1/endpoints/ENDPOINT, and as an MCP tool.

    The statement runs with its caller's grants, row policies and masks. The roles admin and reader
    can call every endpoint. Other roles need `accel-dask role grant ROLE --endpoint NAME`.
    """
    tenant, own_name = parse_qualified_name("endpoint", name)
    declared = dict(map(parse_key_value, types or ()))
    values: dict[str, tuple[str, ...]] = dict.fromkeys(optional or (), ())
    for key, value in map(parse_key_value, defaults or ()):
        values[key] = (*values.get(key, ()), value)
    endpoint = Endpoint(
        tenant=tenant,
        name=own_name,
        sql=_statement("endpoint", sql, file, "with --sql"),
        description=description,
        parameters=tuple(
            Parameter(name=key, type=declared.get(key, ""), default=values.get(key))
            for key in declared | values
        ),
    )
    with connection.cluster_store(config) as store:
        admin.create_endpoint(store, endpoint, may_replace=is_replacing)
        endpoint = find_endpoint(read_view(store), tenant, own_name)
    console.print(f"Saved endpoint {name}.")
    _print_call(endpoint)


@endpoints.command("drop", epilog=examples("accel-dask endpoint drop acme.by_region --yes"))
def endpoint_drop(
    name: EndpointArgument, yes: YesOption = False, config: ConfigOption = None
) -> None:
    """Delete an endpoint and the grants on it."""
    tenant, own_name = parse_qualified_name("endpoint", name)
    with connection.cluster_store(config) as store:
        view = read_view(store)
        granted = _granted_to(view, find_endpoint(view, tenant, own_name))
        confirm(f"Drop endpoint {name} and the grants on it (roles: {listed(granted)})?", yes)
        admin.drop_endpoint(store, tenant, own_name)
    console.print(f"Dropped endpoint {name}.")


@endpoints.command("list", epilog=examples("accel-dask endpoint list --tenant acme"))
def endpoint_list(
    tenant: TenantOption = None, as_json: JsonOption = False, config: ConfigOption = None
) -> None:
    """List the endpoints."""
    view, under = _read(config, tenant)
    found = list(view.records(Endpoint, *under))
    if as_json:
        print_json([_view_json(view, one) for one in found])
        return
    table = Table("endpoint", "parameters", "granted to")
    for one in found:
        names = [parameter.name for parameter in one.parameters]
        table.add_row(f"{one.tenant}.{one.name}", listed(names), listed(_granted_to(view, one)))
    missing = "No endpoints exist. Create one with `accel-dask endpoint create TENANT.ENDPOINT`."
    console.print(table if found else missing)


@endpoints.command("show", epilog=examples("accel-dask endpoint show acme.by_region"))
def endpoint_show(
    name: EndpointArgument, as_json: JsonOption = False, config: ConfigOption = None
) -> None:
    """Print an endpoint's statement and parameters, and warn if the statement is invalid."""
    view, _ = _read(config)
    found = find_endpoint(view, *parse_qualified_name("endpoint", name))
    _warn_of_problems(view, found)
    if as_json:
        print_json(_view_json(view, found))
        return
    console.print("\n".join(filter(None, (found.description, found.sql))))
    _print_call(found)


def _print_call(endpoint: Endpoint) -> None:
    required = "&".join(f"{one.name}=..." for one in endpoint.parameters if one.default is None)
    console.print(f"GET /v1/endpoints/{endpoint.name}?{required}".removesuffix("?"))
    for parameter in endpoint.parameters:
        console.print(f"  {parameter.name}: {describe_parameter(parameter)}")


def _statement(kind: str, sql: str | None, file: Path | None, how: str) -> str:
    """Return the statement of a view or endpoint, from `sql`, standard input or `file`."""
    if (sql is None) == (file is None):
        raise ConfigError(f"Specify the {kind}'s statement either {how} or with --file.")
    if sql is None:
        return read_file_text(str(file), f"the {kind}'s statement")
    return sys.stdin.read() if sql == "-" else sql


def _read(config: Path | None, tenant: str | None = None) -> tuple[ClusterView, tuple[str, ...]]:
    """Return the cluster's records, and a key prefix that selects the records of `tenant`.

    If `tenant` is None, the prefix is empty and selects the records of all tenants.
    """
    with connection.cluster_store(config) as store:
        view = read_view(store)
    return view, () if tenant is None else (require_tenant(view, tenant).tenant,)


def _warn_of_problems(view: ClusterView, shown: Role | SqlView | Endpoint) -> None:
    """Print a warning if `shown`, or a grant of the role `shown`, is invalid."""
    concerned = {(shown.KIND, folded(shown.name))}
    if isinstance(shown, Role):
        concerned |= {(SqlView.KIND, folded(grant.table)) for grant in shown.grants}
    for problem in current_problems(view, shown.tenant):
        if (problem.kind, folded(problem.name)) in concerned:
            table = problem.table or problem.name
            errors.print(f"warning: {table} cannot be read. {problem.message}", style="yellow")


def _users(view: ClusterView, role: Role) -> list[str]:
    return [u.name for u in view.records(User) if u.tenant == role.tenant and role.name in u.roles]


def _granted_to(view: ClusterView, table: SqlView | Endpoint) -> list[str]:
    if isinstance(table, Endpoint):
        return [one.name for one in view.records(Role, table.tenant) if table.name in one.endpoints]
    return [role.name for role in roles_with_grant(view, table.tenant, table.name)]


def _role_json(view: ClusterView, role: Role) -> dict[str, Any]:
    return asdict(role) | {"users": _users(view, role)}


def _view_json(view: ClusterView, table: SqlView | Endpoint) -> dict[str, Any]:
    return asdict(table) | {"roles": _granted_to(view, table)}
