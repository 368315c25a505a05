"""The options of `accel-dask sql`."""

from __future__ import annotations

import sys
from contextlib import closing
from typing import Annotated

import typer

from accel_dask.cli.options import ConfigOption, TokenFileOption, TokenOption, UserOption
from accel_dask.cli.queries import (
    AsUserOption,
    CaFileOption,
    CsvOption,
    GatewayOption,
    LimitOption,
    NoCacheOption,
    NoRollupsOption,
    log_in,
)
from accel_dask.cli.terminal import INTERRUPTED, examples

SQL_EXAMPLES = examples(
    "accel-dask sql",
    "accel-dask sql --gateway grpc://gateway.example.com:8815 --user acme --token -",
    "cat report.sql | accel-dask sql --csv > report.csv",
)


def sql(
    user: UserOption = None,
    token: TokenOption = None,
    token_file: TokenFileOption = None,
    as_user: AsUserOption = None,
    gateway: GatewayOption = None,
    limit: LimitOption = 50,
    csv: CsvOption = False,
    no_cache: NoCacheOption = False,
    no_rollups: NoRollupsOption = False,
    no_history: Annotated[
        bool, typer.Option("--no-history", help="Do not read or write the history file.")
    ] = False,
    tls_ca_file: CaFileOption = None,
    config: ConfigOption = None,
) -> None:
    """Open an interactive SQL prompt, or run a script from standard input.

    End each statement with a semicolon. Tab completes keywords, tables and columns, and Ctrl-C
    cancels the running query. A script stops at its first error.
    """
    from accel_dask.cli.sql.shell import Shell
    from accel_dask.client.transport import reuse_headers

    headers = reuse_headers(result_cache=not no_cache, rollups=not no_rollups)
    with closing(
        log_in(user, token, token_file, as_user, gateway, tls_ca_file, config)
    ) as transport:
        shell = Shell(transport, headers, limit=limit, csv=csv)
        if sys.stdin.isatty():
            from accel_dask.cli.sql.prompt import interact

            interact(shell, keeps_history=not no_history)
            return
        try:
            # Editors on Windows can start a file with a byte order mark.
            shell.run(sys.stdin.read().removeprefix("\ufeff"))
        except KeyboardInterrupt:
            raise typer.Exit(INTERRUPTED) from None
        except EOFError:
            pass
