"""The `drill` commands."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption
from accel_dask.cli.terminal import (
    INTERRUPTED,
    console,
    errors,
    examples,
    ignore_interrupts,
    until_interrupted,
)
from accel_dask.client.connection_file import find_current
from accel_dask.demo.drill.workload import Attack

drills = typer.Typer(help="Run stress tests against a running cluster.", no_args_is_help=True)


@drills.command(
    "noisy-neighbour",
    epilog=examples("accel-dask drill noisy-neighbour --attack heavy --plot drill.png"),
)
def noisy_neighbour(
    attack: Annotated[
        list[Attack] | None,
        typer.Option(help="Run only this attack. Can be repeated. Default: all attacks."),
    ] = None,
    rows: Annotated[
        int, typer.Option(help="Number of rows to generate for each tenant.", min=1000)
    ] = 6_000_000,
    seconds: Annotated[
        float, typer.Option(help="Duration of each measurement, in seconds.", min=1.0)
    ] = 15.0,
    rate: Annotated[
        float, typer.Option(help="Queries per second that the victim tenant runs.", min=1.0)
    ] = 30.0,
    plot: Annotated[
        Path | None,
        typer.Option(help="Save a chart as .png, .svg or .pdf. Requires the plot extra."),
    ] = None,
    json_file: Annotated[
        Path | None,
        typer.Option(
            "--json", help="Save the measurements to this JSON file, or print them with -."
        ),
    ] = None,
    directory: Annotated[
        Path | None,
        typer.Option(
            help="Directory for the generated data. All hosts must be able to read it. "
            "Default: a temporary directory."
        ),
    ] = None,
    config: ConfigOption = None,
) -> None:
    """Measure how an overloaded tenant affects the latency of another tenant.

    Creates two temporary tenants with synthetic data, and measures one tenant's queries while the
    other overloads the cluster. Exits with code 1 if a limit is exceeded. Available only in a clone
    of the repository.
    """
    from accel_dask.demo.drill.drill import Plan
    from accel_dask.demo.drill.plot import check_can_plot
    from accel_dask.demo.drill.show import show_drill
    from accel_dask.demo.drill.site import DrillSite, Target
    from accel_dask.metastore.mirror import Mirror

    if plot is not None:
        check_can_plot(plot)
    out = errors if json_file == Path("-") else console
    current = find_current() if connection.is_local(config) else None
    plan = Plan(attacks=tuple(attack or Attack), seconds=seconds, rate=rate)
    exit_code = INTERRUPTED
    with (
        until_interrupted(),
        connection.cluster_store(config) as store,
        Mirror(store).start() as mirror,
    ):
        target = Target(
            store=store,
            mirror=mirror,
            dask=connection.cluster_settings(config).dask,
            roots=(current.pid,) if current else (),
        )
        site = DrillSite(
            target,
            rows=rows,
            directory=directory,
            on_progress=lambda text: out.print(text, style="dim"),
        )
        try:
            site.set_up()
            has_passed = show_drill(site, plan, out, plot=plot, json_file=json_file)
            exit_code = 0 if has_passed else 1
        finally:
            ignore_interrupts()  # A second Ctrl-C must not interrupt the cleanup.
            site.take_down()
    if exit_code:
        raise typer.Exit(exit_code)
