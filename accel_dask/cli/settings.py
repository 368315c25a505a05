"""The `config show` and `config schema` commands."""

from __future__ import annotations

from dataclasses import asdict, fields, replace
from typing import Any

import typer

from accel_dask.cli import connection
from accel_dask.cli.dataset.settings import masked
from accel_dask.cli.options import ConfigOption
from accel_dask.cli.terminal import console, examples, print_json
from accel_dask.client.connection_file import find_current
from accel_dask.config import Settings, load_settings, settings_to_toml

configs = typer.Typer(help="Inspect the cluster's settings.", no_args_is_help=True)


@configs.command("show")
def config_show(config: ConfigOption = None) -> None:
    """Print the effective settings as TOML.

    Environment variables are applied and secrets are masked. Prints the defaults if no settings
    file is given and no local cluster is running.
    """
    named, current = connection.settings_file(config), find_current()
    local = current.config_file if current else None
    origin = f"Settings of {named or 'the local cluster'}" if named or local else "Default settings"
    console.print(f"# {origin}, including ACCEL_<SECTION>_<FIELD> overrides from this environment")
    console.print(settings_to_toml(_without_secrets(load_settings(named or local))), end="")


@configs.command("schema", epilog=examples("accel-dask config schema > tenants.schema.json"))
def config_schema() -> None:
    """Print the JSON Schema of the YAML files that `accel-dask apply` reads."""
    from accel_dask.cli.apply.schema import json_schema

    print_json(json_schema())


def _without_secrets(settings: Settings) -> Settings:
    return replace(
        settings,
        **{section.name: _masked(getattr(settings, section.name)) for section in fields(settings)},
    )


def _masked(section: Any) -> Any:
    strings = {name: text for name, text in asdict(section).items() if isinstance(text, str)}
    return replace(section, **{name: masked(name, text) for name, text in strings.items()})
