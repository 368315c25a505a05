"""The `query` and `suggest` commands, which connect to a gateway as a user."""

from __future__ import annotations

import re
import uuid
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from accel_dask.cli import connection
from accel_dask.cli.local_tokens import credentials, read_given_token
from accel_dask.cli.login import find_url
from accel_dask.cli.options import (
    ConfigOption,
    TokenFileOption,
    TokenOption,
    UserOption,
    parse_dataset_id,
)
from accel_dask.cli.terminal import console, errors, examples
from accel_dask.client.single_sign_on import SavedLogin
from accel_dask.errors import ConfigError, InvalidQuery, RowLimit, UnsupportedQuery
from accel_dask.model.access.providers import JWT_USER, is_jwt
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.sql.lexer.rules import QUOTED_NAME

if TYPE_CHECKING:
    import pyarrow as pa

    from accel_dask.client.transport import FlightTransport, ResultStream, Token

_TIMEOUT_MS: Final = 24 * 3600 * 1000
"""The client-side query timeout.

It is very long, so in practice the tenant's query deadline always expires first.
"""

_SHOW_TABLES: Final = re.compile(r"\s*show\s+(?:all\s+)?tables\s*;?\s*", re.IGNORECASE)
_DESCRIBE: Final = re.compile(
    rf"""\s*(?:describe|desc|show\s+columns\s+(?:from|in))\s+
    (?:(?:table\s+)?(?P<table>(?:\w+|{QUOTED_NAME}))|(?P<query>(?:select|with|from)\b.*?))\s*;?\s*""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)

_UNKNOWN_COLUMN: Final = re.compile(r'column "([^"]+)" not found')

AsUserOption = Annotated[
    str | None,
    typer.Option(
        "--as", help="Show what this user of the same tenant sees. Requires the role admin."
    ),
]
GatewayOption = Annotated[
    str | None,
    typer.Option(
        envvar="ACCEL_URL",
        help="Gateway URL, as grpc://host:port. Default: a gateway of the cluster.",
    ),
]
LimitOption = Annotated[int, typer.Option(help="Maximum number of rows to print.", min=0)]
CsvOption = Annotated[bool, typer.Option("--csv", help="Print all rows as CSV.")]
NoCacheOption = Annotated[
    bool, typer.Option("--no-cache", help="Run the query even if its result is cached.")
]
NoRollupsOption = Annotated[
    bool, typer.Option("--no-rollups", help="Read the rows, not a rollup or a cached result.")
]
CaFileOption = Annotated[
    str | None,
    typer.Option(envvar="ACCEL_TLS_CA_FILE", help="CA certificate for verifying the gateway."),
]

QUERY_EXAMPLES = examples(
    "accel-dask query 'SELECT count(*) FROM orders'",
    "accel-dask query --user acme --csv 'SELECT * FROM orders LIMIT 1000' > orders.csv",
    "accel-dask query --as eu_reports 'SELECT count(*) FROM orders'",
    "accel-dask query --explain 'SELECT ...'",
)
SUGGEST_EXAMPLES = examples("accel-dask suggest", "accel-dask suggest acme.orders")


def query(
    words: Annotated[
        list[str],
        typer.Argument(metavar="SQL", help="One SELECT, SHOW TABLES or DESCRIBE statement."),
    ],
    user: UserOption = None,
    token: TokenOption = None,
    token_file: TokenFileOption = None,
    as_user: AsUserOption = None,
    gateway: GatewayOption = None,
    limit: LimitOption = 50,
    csv: CsvOption = False,
    explain: Annotated[
        bool, typer.Option("--explain", help="Print the query plan instead of running the query.")
    ] = False,
    no_cache: NoCacheOption = False,
    no_rollups: NoRollupsOption = False,
    tls_ca_file: CaFileOption = None,
    config: ConfigOption = None,
) -> None:
    """Run a SQL query and print the result.

    The last line shows how the query was served, which epochs it read and how long it took.
    """
    if len(words) > 1:
        raise ConfigError(
            f"Expected one SQL argument, but got {len(words)}. Put the query in quotes: "
            "accel-dask query 'SELECT ...'"
        )
    (sql,) = words
    from accel_dask.client.transport import reuse_headers

    headers = reuse_headers(result_cache=not no_cache, rollups=not no_rollups)
    with closing(
        log_in(user, token, token_file, as_user, gateway, tls_ca_file, config)
    ) as transport:
        if explain:
            console.print(transport.explain(sql, headers))
        else:
            print_result(transport, headers, sql, limit, csv=csv)


def log_in(
    user: str | None,
    token: str | None,
    token_file: Path | None,
    as_user: str | None,
    gateway: str | None,
    tls_ca_file: str | None,
    config: Path | None,
) -> FlightTransport:
    """Connect to a gateway with a command's connection options. The caller must close it."""
    given = read_given_token(token, token_file)
    # An explicitly given token must not be sent to the gateway of a saved login, so `find_url` is
    # not used for it.
    url = (gateway or connection.find_gateway(config)) if given else find_url(gateway, config)
    secret: Token
    if given and is_jwt(given):
        user, secret = JWT_USER, given
    elif not given and (saved := SavedLogin.find(url, user)):
        user, secret = JWT_USER, saved
    else:
        user, secret = credentials(user, given, config, gateway)
    from accel_dask.client.transport import FlightTransport
    from accel_dask.wire.flight_client import trusted_certificates

    trusted = trusted_certificates(tls_ca_file or connection.gateway_ca_file(config))
    return FlightTransport(url, user, secret, trusted, as_user=as_user)


def print_result(
    transport: FlightTransport, headers: Mapping[str, str], sql: str, limit: int, *, csv: bool
) -> None:
    """Run one statement, and print its first `limit` rows as a table or all its rows as CSV."""
    from accel_dask.cli.query_output import print_listing, write_csv

    listing = _listing(transport, headers, sql)
    if listing is not None:
        if csv:
            write_csv(listing.schema, listing.to_batches())
        else:
            print_listing(listing)
        return
    if csv:
        result, _ = _run_query(transport, headers, sql, None)
        write_csv(result.schema, result.batches())
    else:
        result = _print_first(transport, headers, sql, limit)
    out = errors if csv else console
    out.print(_receipt_line(result.receipt()), style="dim")


def _print_first(
    transport: FlightTransport, headers: Mapping[str, str], sql: str, limit: int
) -> ResultStream:
    """Run the query `sql` and print the first `limit` rows of the result.

    The query requests `limit + 1` rows, to find out whether the result has more rows. If the extra
    row makes the result exceed the maximum that the tenant's quota allows, the query is retried
    with `limit` rows.

    Raises:
        RowLimit: If the result exceeds the tenant's row limit even without the extra row.
    """
    from accel_dask.cli.query_output import first_rows, print_rows

    try:
        result, is_bounded = _run_query(transport, headers, sql, first_rows(sql, limit + 1))
        print_rows(result, limit, is_bounded=is_bounded)
    except RowLimit as error:
        bounded = first_rows(sql, limit)
        if bounded is None:
            raise
        result, is_bounded = _run_query(transport, headers, sql, bounded)
        print_rows(result, limit, is_bounded=is_bounded, limit_error=error)
    return result


def _run_query(
    transport: FlightTransport, headers: Mapping[str, str], sql: str, bounded: str | None
) -> tuple[ResultStream, bool]:
    """Run a query, and return its result and whether a LIMIT was added.

    `bounded` is `sql` with a LIMIT, and is tried first. `sql` itself runs only if `bounded` is None
    or the gateway rejects it.
    """

    def run(text: str) -> ResultStream:
        return transport.query(text, timeout_ms=_TIMEOUT_MS, headers=headers, name=uuid.uuid4().hex)

    if bounded is not None:
        try:
            return run(bounded), True
        except InvalidQuery, UnsupportedQuery:
            pass  # Run the original SQL, so that the error refers to the user's own text.
    try:
        return run(sql), False
    except InvalidQuery as error:
        unknown = _UNKNOWN_COLUMN.search(str(error))
        if unknown is None or f'"{unknown[1]}"' not in sql:
            raise
        raise InvalidQuery(
            f"{str(error).rstrip('.')}. If you meant a string, write it in single quotes, as "
            f"'{unknown[1]}', because double quotes name a column in SQL. In the shell, put "
            "double quotes around the whole query."
        ) from error


def _listing(transport: FlightTransport, headers: Mapping[str, str], sql: str) -> pa.Table | None:
    """Return the result of SHOW TABLES or DESCRIBE, or None for any other statement."""
    import pyarrow as pa

    if _SHOW_TABLES.fullmatch(sql):
        return pa.table({"name": pa.array(transport.names(), pa.string())})
    described = _DESCRIBE.fullmatch(sql)
    if described is None:
        return None
    table = described["table"]
    query = f"SELECT * FROM {table}" if table else described["query"]  # noqa: S608 - the user's own SQL
    # Ask the gateway, because an Arrow schema does not have the SQL names of the types.
    result, _ = _run_query(transport, headers, f"DESCRIBE {query}", None)
    rows = [row for batch in result.batches() for row in batch.to_pylist()]
    zones = _zones(transport, table) if table else {}
    names = [row["column_name"] for row in rows]
    types = [
        row["column_type"] + (f" ({zones[name]})" if name in zones else "")
        for name, row in zip(names, rows, strict=True)
    ]
    return pa.table({"column_name": names, "column_type": types})


def _zones(transport: FlightTransport, table: str) -> dict[str, str]:
    """Return the original time zone of each timestamp column in `table`.

    The original zone is the one that the source declares. Query results do not show it, because all
    timestamps in a result are converted to UTC.
    """
    wanted = folded(table[1:-1].replace('""', '"') if table.startswith('"') else table)
    schema = next((one for name, one in transport.tables().items() if folded(name) == wanted), ())
    zones = ((field.name, (field.metadata or {}).get(b"accel:zone", b"")) for field in schema)
    return {name: zone.decode() for name, zone in zones if zone}


def _receipt_line(receipt: dict[str, Any]) -> str:
    used = ", ".join(f"{one['dataset']}@{one['epoch']}" for one in receipt.get("datasets", ()))
    reuse = {"hit": "cache hit", "rollup": "rollup"}.get(receipt.get("reuse", ""), "")
    parts = (receipt.get("route", ""), reuse, used, f"{receipt.get('total_ms', 0.0):.1f} ms")
    return " · ".join(part for part in parts if part)


def suggest(
    target: Annotated[
        str,
        typer.Argument(
            metavar="[TENANT[.DATASET]]",
            help="Tenant or dataset to analyze. Default: the user's tenant.",
        ),
    ] = "",
    user: UserOption = None,
    token: TokenOption = None,
    token_file: TokenFileOption = None,
    config: ConfigOption = None,
) -> None:
    """Suggest rollups and distribution keys based on the query history.

    Prints the estimated time that each rollup would save and the command that creates it. Keys
    are suggested for the queries that transferred much data between hosts, or were rejected for it.
    """
    from accel_dask.cli import suggest as advisor
    from accel_dask.metastore.records import read_view
    from accel_dask.model.datasets.rollup import MAX_ROLLUPS
    from accel_dask.model.tenant import User

    with connection.cluster_store(config) as store:
        view = read_view(store)
    wanted, _, name = target.partition(".")
    users = {one.name: one.tenant for one in view.records(User)}
    given = read_given_token(token, token_file)
    user, token = credentials(user or (wanted if wanted in users else None), given, config)
    tenant = users.get(user, TenantId(user))
    if wanted and wanted != tenant:
        raise ConfigError(
            f"User {user} belongs to tenant {tenant}, not {wanted}. Use --user to log in as a "
            f"user of tenant {wanted}."
        )
    dataset = parse_dataset_id(target) if name else None
    ca_file = connection.gateway_ca_file(config)
    shapes = advisor.fetch_history(view, (user, token), ca_file)
    suggestions = advisor.suggest(shapes, tenant, view, dataset)
    keys = advisor.suggest_keys(shapes, advisor.plan_context(view, tenant), dataset)
    full = [
        full_dataset
        for full_dataset in advisor.full_datasets(view, tenant)
        if dataset in {None, full_dataset}
    ]
    for key in full:
        console.print(
            f"{key} already has the maximum of {MAX_ROLLUPS} rollups. To make room, run: "
            f"accel-dask dataset rollup {key} --drop NAME"
        )
    if not (suggestions or keys or full):
        console.print("No suggestions: no query in the history would benefit from a rollup or key.")
    for one in keys:
        names = " and ".join(str(change.dataset) for change in one.changes)
        console.print(f"{names}: avoids a large transfer between hosts in {one.queries:,} queries.")
        for change in one.changes:
            if change.replaced_key:
                console.print(f"  # This replaces the key {change.replaced_key}.")
            console.print("\n".join(f"  {command}" for command in change.commands))
    for suggestion in suggestions:
        console.print(
            f"{suggestion.dataset}: {suggestion.rows:,} rows -> about {suggestion.rollup_rows:,}. "
            f"Covers {suggestion.queries:,} queries that took {suggestion.total_ms / 1000:.1f} s, "
            f"and would save up to {suggestion.saved_ms / 1000:.1f} s."
        )
        console.print(f"  {suggestion.command}")
