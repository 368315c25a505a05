"""Format the measurements of a drill as a table and as JSON data."""

from __future__ import annotations

import os
import platform
import time
from collections.abc import Sequence
from typing import Any

from rich.table import Table
from rich.text import Text

from accel_dask.demo.drill.clients import LoadResult
from accel_dask.demo.drill.verdicts import Limits, Measurement, verdicts

_SHARES = (0.5, 0.95, 0.99)


def table(measured: Sequence[Measurement], limits: Limits) -> Table:
    """Return a table with one row per measurement."""
    shown = Table(
        "victim",
        *(f"p{share * 100:.0f} ms" for share in _SHARES),
        "p99 / baseline",
        "failed",
        "noisy tenant",
        title="noisy-neighbor drill",
    )
    for number in (1, 2, 3, 4, 5):
        shown.columns[number].justify = "right"
    for step in measured:
        passed = all(v.has_passed for v in verdicts([step], limits))
        ratio = Text(f"{step.ratio:.2f} x" if step.attack else "", "green" if passed else "red")
        shown.add_row(
            f"during {step.attack}" if step.attack else "alone",
            *(f"{step.victim.percentile(share):.1f}" for share in _SHARES),
            ratio,
            Text(str(step.victim.failed), "red" if step.victim.failed else ""),
            attack_summary(step),
        )
    return shown


def attack_summary(step: Measurement) -> str:
    """Describe the work that the noisy tenant completed, such as its queries per second."""
    if step.refreshes:
        return f"{step.refreshes} refreshes"
    if step.noisy is None:
        return ""
    throughput = (
        f", {step.throughput_ratio:.0%} of its rate alone"
        if step.throughput_ratio is not None
        else ""
    )
    refused = f", {step.noisy.failed} rejected or failed" if step.noisy.failed else ""
    return f"{step.noisy.per_second:.1f} queries/s{throughput}{refused}"


def as_data(measured: Sequence[Measurement], limits: Limits, *, rows: int) -> dict[str, Any]:
    """Return all measurements and verdicts as JSON-serializable data."""
    return {
        "taken_at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "machine": {
            "cores": os.cpu_count(),
            "kernel": platform.release(),
            "load_average": round(os.getloadavg()[0], 2),
        },
        "rows": rows,
        "measured": [_measurement_data(step) for step in measured],
        "verdicts": [
            {"attack": str(v.attack), "has_held": v.has_passed, "text": v.text}
            for v in verdicts(measured, limits)
        ],
    }


def caption(data: dict[str, Any]) -> str:
    """Return a one-line description of when and where `data` was measured."""
    machine = data["machine"]
    return (
        f"{data['taken_at'][:10]}, {machine['cores']} cores, Linux {machine['kernel']}, "
        f"{data['rows']:,} rows per tenant; keeps: the noisy tenant's throughput relative to "
        "running alone"
    )


def _measurement_data(step: Measurement) -> dict[str, Any]:
    waits = step.waits
    return {
        "attack": str(step.attack) if step.attack else None,
        "victim": _load_data(step.victim),
        "baseline": _load_data(step.alone),
        "p99_ratio": round(step.ratio, 3),
        "noisy": _load_data(step.noisy) if step.noisy else None,
        "noisy_alone": _load_data(step.noisy_alone) if step.noisy_alone else None,
        "noisy_kept": round(step.throughput_ratio, 3)
        if step.throughput_ratio is not None
        else None,
        "refreshes": step.refreshes,
        "other_work_cores": round(waits.others_cores, 2) if waits else None,
        "processes": {
            role: {
                "cores": round(wait.cpu / waits.seconds, 3),
                "waited_ms_per_second": round(1000 * wait.waited / waits.seconds, 1),
            }
            for role, wait in sorted(waits.by_role.items())
        }
        if waits
        else {},
    }


def _load_data(seen: LoadResult) -> dict[str, Any]:
    percentiles: dict[str, Any] = {
        f"p{share * 100:.0f}_ms": round(seen.percentile(share), 2) for share in _SHARES
    }
    return percentiles | {
        "answered": seen.succeeded,
        "per_second": round(seen.per_second, 2),
        "failures": seen.failures,
    }
