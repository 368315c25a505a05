"""The `status` command."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer
from rich.text import Text

from accel_dask.cli import connection
from accel_dask.cli.options import ConfigOption, JsonOption
from accel_dask.cli.terminal import console, errors, examples, print_json
from accel_dask.client.connection_file import find_current
from accel_dask.errors import AccelError
from accel_dask.scheduler_plugin.status_records import (
    DatasetRow,
    Severity,
    Summary,
    to_json,
)

WARNING, ERROR = 1, 2
"""Exit codes of `--check`, following the convention of monitoring plugins."""
_SHOWN_PROBLEMS = 10
_SHOWN_DATASETS = 50

STATUS_EXAMPLES = examples(
    "accel-dask status",
    "accel-dask status --check || mail -s 'accel-dask' ops@example.com",
    "accel-dask status --json | jq '.datasets[] | {dataset, snapshot, data_seconds}'",
)


def status(
    check: Annotated[
        bool,
        typer.Option(
            "--check",
            help="Print only problems. Exit with 0 if the cluster is healthy, 1 for warnings, "
            "and 2 if some queries cannot be served or no etcd member responds.",
        ),
    ] = False,
    as_json: JsonOption = False,
    is_all: Annotated[
        bool,
        typer.Option("--all", help="Show every dataset, epoch, executor and concurrency slot."),
    ] = False,
    config: ConfigOption = None,
) -> None:
    """Show the cluster's health, datasets, hosts and gateways.

    Problems are listed first. Each root cause has a suggested fix, and its consequences follow it.
    """
    try:
        state = _read_state(config)
    except AccelError as error:
        if not check:
            raise
        errors.print(str(error))
        raise typer.Exit(ERROR) from error
    if as_json:
        print_json(to_json(state))
    else:
        _print_problems(state)
        if not check:
            _print_tables(state, config, is_all=is_all)
    if check and state.problems:
        has_error = any(problem.severity is Severity.ERROR for problem in state.problems)
        raise typer.Exit(ERROR if has_error else WARNING)


def _read_state(config: Path | None) -> Summary:
    from accel_dask.metastore.heat import read_ledgers
    from accel_dask.scheduler_plugin.benefit.explain import explain
    from accel_dask.scheduler_plugin.status.probes import observe
    from accel_dask.scheduler_plugin.status.summary import summarize

    with connection.cluster_store(config) as store:
        view, probes = observe(store)
        residency = explain(read_ledgers(store), time.time_ns()) if probes.has_quorum else None
    return summarize(view, time.time_ns(), residency, probes=probes)


def _print_problems(state: Summary) -> None:
    problems = state.problems
    colors = {"error": "bold red", "warning": "bold yellow"}
    if not problems:
        console.print(state.headline, style="bold green")
    for number, problem in enumerate(problems[:_SHOWN_PROBLEMS]):
        severity, color = problem.severity, colors[problem.severity]
        message = f"{problem.subject} {problem.problem} -> {problem.advice}"
        if problem.cause:  # Only the root cause's remedy is shown.
            console.print(Text.assemble("  as a result, ", (severity, color), f" {problem}"))
        elif number:
            console.print(Text.assemble((severity, color), " ", message))
        else:  # The cause of the most severe problem comes first.
            console.print(message, style=color)
    if len(problems) > _SHOWN_PROBLEMS:
        console.print(
            f"... and {len(problems) - _SHOWN_PROBLEMS} more. Use --json to see all problems."
        )


def _print_tables(state: Summary, config: Path | None, *, is_all: bool) -> None:
    from accel_dask.cli.status_tables import status_tables
    from accel_dask.scheduler_plugin.status.tables import dataset_note

    console.print()
    current = find_current() if connection.is_local(config) else None
    if current is not None:
        console.print(f"gateway    {', '.join(current.gateways)}")
        for protocol, url in current.protocols.items():
            console.print(f"{protocol:<10} {url}")
        console.print(f"dashboard  {current.dashboard}")
    console.print(f"master     {state.leader or 'no leader'}")
    if state.datasets:
        console.print()
        shown = state.datasets
        if not is_all and len(shown) > _SHOWN_DATASETS:
            shown = tuple(sorted(shown, key=lambda row: not dataset_note(row))[:_SHOWN_DATASETS])
        print_datasets(shown)
        if omitted := len(state.datasets) - len(shown):
            console.print(f"... and {omitted:,} more. Use --all to see all datasets.")
    for table in status_tables(state, is_all=is_all):
        console.print()
        console.print(table)


def print_datasets(rows: Sequence[DatasetRow]) -> None:
    """Print the table of datasets, followed by their notes."""
    from accel_dask.cli.status_tables import dataset_notes, dataset_table

    console.print(dataset_table(rows))
    for note in dataset_notes(rows):
        console.print(f" {note}")
