"""The command `source connectors`."""

from __future__ import annotations

import inspect
from typing import Annotated

import typer
from rich.table import Table

from accel_dask.cli.terminal import console
from accel_dask.connectors.registry import connector_names, load_connector
from accel_dask.errors import ConfigError


def connectors(
    name: Annotated[
        str, typer.Argument(metavar="[NAME]", help="Show this connector's options.")
    ] = "",
) -> None:
    """List the installed connectors, or show the options of one."""
    if name:
        connector = load_connector(name)
        console.print(inspect.getdoc(connector))
        table = Table("option", "description")
        for option in connector.options:
            table.add_row(", ".join(option.spellings), option.help)
    else:
        table = Table("connector", "description")
        for installed in connector_names():
            table.add_row(installed, _summary(installed))
    console.print(table)


def _summary(name: str) -> str:
    try:
        return (inspect.getdoc(load_connector(name)) or "").partition("\n")[0]
    except ConfigError as error:
        return str(error)
