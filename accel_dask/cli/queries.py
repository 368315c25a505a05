"""Commands that ask as a user: query, and suggest, of what was asked."""

from __future__ import annotations

import re
import uuid
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from accel_dask.cli import connection
from accel_dask.cli.local_tokens import credentials, read_given_token
from accel_dask.cli.options import (
    ConfigOption,
    TokenFileOption,
    TokenOption,
    UserOption,
    dataset_id_of,
)
from accel_dask.cli.terminal import console, errors, examples
from accel_dask.errors import ConfigError, InvalidQuery, RowLimit, UnsupportedQuery
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.model.tenant import User

if TYPE_CHECKING:
    import pyarrow as pa

    from accel_dask.client.transport import Answering, FlightTransport

_MOST_MS: Final = 24 * 3600 * 1000
"""The tenant's own limit on a query's time is what counts."""

_SHOW_TABLES: Final = re.compile(r"\s*show\s+(?:all\s+)?tables\s*;?\s*", re.IGNORECASE)
_DESCRIBE: Final = re.compile(
    r"""\s*(?:describe|desc|show\s+columns\s+(?:from|in))\s+
    (?:(?:table\s+)?(?P<table>(?:\w+|"(?:[^"]|"")+"))|(?P<query>(?:select|with|from)\b.*?))\s*;?\s*""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)

_UNKNOWN_COLUMN: Final = re.compile(r'column "([^"]+)" not found')

QUERY_EXAMPLES = examples(
    "accel-dask query 'SELECT count(*) FROM orders'",
    "accel-dask query --user acme --csv 'SELECT * FROM orders LIMIT 1000' > orders.csv",
    "accel-dask query --explain 'SELECT ...'",
)


def query(
    words: Annotated[
        list[str],
        typer.Argument(metavar="SQL", help="One SELECT, SHOW TABLES or DESCRIBE table."),
    ],
    user: UserOption = None,
    token: TokenOption = None,
    token_file: TokenFileOption = None,
    gateway: Annotated[
        str | None,
        typer.Option(envvar="ACCEL_URL", help="grpc://host:port (default: one of the cluster's)."),
    ] = None,
    limit: Annotated[int, typer.Option(help="Rows to print.", min=0)] = 50,
    csv: Annotated[bool, typer.Option("--csv", help="All rows, as CSV.")] = False,
    explain: Annotated[bool, typer.Option("--explain", help="Show the plan instead.")] = False,
    tls_ca_file: Annotated[
        str | None,
        typer.Option(envvar="ACCEL_TLS_CA_FILE", help="Who signed the gateway's certificate."),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Ask a question and print the answer, with where it came from."""
    if len(words) > 1:
        raise ConfigError(
            f"the query came in {len(words)} parts; put it in quotes: accel-dask query 'SELECT ...'"
        )
    (sql,) = words
    url = gateway or connection.find_gateway(config)
    given = read_given_token(token, token_file)
    user, token = credentials(user, given, config, gateway)
    from accel_dask.cli.query_output import print_listing, write_csv
    from accel_dask.client.transport import FlightTransport
    from accel_dask.wire.flight_client import trusted_certificates

    transport = FlightTransport(url, user, token, trusted_certificates(tls_ca_file))
    try:
        if explain:
            console.print(str(transport.action("accel.explain", {"sql": sql})))
            return
        listing = _listing(transport, sql)
        if listing is not None:
            if csv:
                write_csv(listing.schema, listing.to_batches())
            else:
                print_listing(listing)
            return
        if csv:
            answer, _ = _ask(transport, sql, None)
            write_csv(answer.schema, answer.batches())
        else:
            answer = _print_first(transport, sql, limit)
        out = errors if csv else console
        out.print(_receipt_line(answer.receipt()), style="dim")
    finally:
        transport.close()


def _print_first(transport: FlightTransport, sql: str, limit: int) -> Answering:
    """Print the first `limit` rows of the answer. One more is asked for, to know whether there are
    others, unless the tenant may not have so many.

    Raises:
        RowLimit: the tenant may not have `limit` rows either.
    """
    from accel_dask.cli.query_output import first_rows, print_rows

    try:
        answer, is_cut = _ask(transport, sql, first_rows(sql, limit + 1))
        print_rows(answer, limit, is_cut=is_cut)
    except RowLimit as error:
        bounded = first_rows(sql, limit)
        if bounded is None:
            raise
        answer, is_cut = _ask(transport, sql, bounded)
        print_rows(answer, limit, is_cut=is_cut, others=error)
    return answer


def _ask(transport: FlightTransport, sql: str, bounded: str | None) -> tuple[Answering, bool]:
    """The answer to `bounded`, where there is such a text, else to `sql`; and whether it is the
    former."""

    def ask(text: str) -> Answering:
        return transport.query(text, timeout_ms=_MOST_MS, headers={}, name=uuid.uuid4().hex)

    if bounded is not None:
        try:
            return ask(bounded), True
        except (InvalidQuery, UnsupportedQuery):
            pass  # what is wrong is told of the user's own text
    try:
        return ask(sql), False
    except InvalidQuery as error:
        unknown = _UNKNOWN_COLUMN.search(str(error))
        if unknown is None or f'"{unknown[1]}"' not in sql:
            raise
        raise InvalidQuery(
            f"{error}. If it is no column but a text: those stand in single quotes, "
            f"'{unknown[1]}', and the query around them in double ones"
        ) from error


def _listing(transport: FlightTransport, sql: str) -> pa.Table | None:
    """What tables there are, or what columns one has, if that is asked as in DuckDB's own shell."""
    import pyarrow as pa

    if _SHOW_TABLES.fullmatch(sql):
        return pa.table({"name": pa.array(transport.names(), pa.string())})
    described = _DESCRIBE.fullmatch(sql)
    if described is None:
        return None
    table = described["table"]
    query = f"SELECT * FROM {table}" if table else described["query"]  # noqa: S608 - the user's own
    schema = transport.describe(query)
    zones = _zones(transport, table) if table else {}
    types = [
        pa.timestamp(field.type.unit, zones[field.name]) if field.name in zones else field.type
        for field in schema
    ]
    return pa.table({"column_name": schema.names, "column_type": list(map(str, types))})


def _zones(transport: FlightTransport, table: str) -> dict[str, str]:
    """The time zones in which the writer of `table` had its instants, by column. Answers have the
    same instants in UTC."""
    wanted = folded(table[1:-1].replace('""', '"') if table.startswith('"') else table)
    schema = next((one for name, one in transport.tables().items() if folded(name) == wanted), ())
    told = ((field.name, (field.metadata or {}).get(b"accel:zone", b"")) for field in schema)
    return {name: zone.decode() for name, zone in told if zone}


def _receipt_line(receipt: dict[str, Any]) -> str:
    used = ", ".join(f"{one['dataset']}@{one['epoch']}" for one in receipt.get("datasets", ()))
    parts = (receipt.get("route", ""), used, f"{receipt.get('total_ms', 0.0):.1f} ms")
    return " · ".join(part for part in parts if part)


def suggest(
    what: Annotated[
        str, typer.Argument(metavar="[TENANT[.DATASET]]", help="Default: the user's tenant.")
    ] = "",
    user: UserOption = None,
    token: TokenOption = None,
    token_file: TokenFileOption = None,
    config: ConfigOption = None,
) -> None:
    """Propose rollups from what the gateways were asked, with the time that each would save."""
    from accel_dask.cli.suggest import ask_for_suggestions, full_datasets
    from accel_dask.metastore.records import read_view
    from accel_dask.model.datasets.rollup import MAX_ROLLUPS
    from accel_dask.model.routing import build_routing

    with connection.cluster_store(config) as store:
        view = read_view(store)
    wanted, _, name = what.partition(".")
    users = {one.name: one.tenant for one in view.records(User)}
    given = read_given_token(token, token_file)
    user, token = credentials(user or (wanted if wanted in users else None), given, config)
    tenant = users.get(user, TenantId(user))
    if wanted and wanted != tenant:
        raise ConfigError(f"user {user} is of tenant {tenant}, not {wanted}; give --user")
    dataset = dataset_id_of(what) if name else None
    suggestions = ask_for_suggestions(view, tenant, (user, token), dataset)
    full = [
        full_dataset
        for full_dataset in full_datasets(build_routing(view), tenant)
        if dataset in {None, full_dataset}
    ]
    for key in full:
        console.print(
            f"{key} has {MAX_ROLLUPS} rollups, the most that a dataset can have; to make room for "
            f"others: accel-dask dataset rollup {key} --drop NAME"
        )
    if not suggestions and not full:
        console.print("nothing to suggest: no query of the history would read fewer rows")
    for suggestion in suggestions:
        asked = suggestion.candidate
        console.print(
            f"{asked.dataset} {suggestion.rows:,} rows -> about {suggestion.rollup_rows:,}: "
            "answers "
            f"{asked.queries:,} queries ({len(asked.answers)} shapes) that took "
            f"{asked.total_ms / 1000:.1f} s, of which it would save up to "
            f"{suggestion.saved_ms / 1000:.1f} s"
        )
        console.print(f"  {suggestion.command}")
