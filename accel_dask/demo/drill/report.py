"""What a drill has measured, as a table and as data."""

from __future__ import annotations

import os
import platform
import time
from collections.abc import Sequence
from typing import Any

from rich.table import Table
from rich.text import Text

from accel_dask.demo.drill.clients import Seen
from accel_dask.demo.drill.verdicts import Limits, Measured, verdicts

_SHARES = (0.5, 0.95, 0.99)


def table(measured: Sequence[Measured], limits: Limits) -> Table:
    """One line per measurement."""
    shown = Table(
        "victim",
        *(f"p{share * 100:.0f} ms" for share in _SHARES),
        "p99 against alone",
        "failed",
        "the noisy tenant meanwhile",
        title="a noisy neighbour",
    )
    for number in (1, 2, 3, 4, 5):
        shown.columns[number].justify = "right"
    for step in measured:
        held = all(v.has_held for v in verdicts([step], limits))
        ratio = Text(f"{step.ratio:.2f} x" if step.attack else "", "green" if held else "red")
        shown.add_row(
            f"beside {step.attack}" if step.attack else "alone",
            *(f"{step.victim.percentile(share):.1f}" for share in _SHARES),
            ratio,
            Text(str(step.victim.failed), "red" if step.victim.failed else ""),
            meanwhile(step),
        )
    return shown


def meanwhile(step: Measured) -> str:
    """What the attack got done."""
    if step.refreshes:
        return f"{step.refreshes} refreshes"
    if step.noisy is None:
        return ""
    kept = f", keeps {step.kept:.0%}" if step.kept is not None else ""
    refused = f", {step.noisy.failed} refused or failed" if step.noisy.failed else ""
    return f"{step.noisy.per_second:.1f} answers/s{kept}{refused}"


def as_data(measured: Sequence[Measured], limits: Limits, *, rows: int) -> dict[str, Any]:
    """Everything, for machines."""
    return {
        "taken_at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "machine": {
            "cores": os.cpu_count(),
            "kernel": platform.release(),
            "load_average": round(os.getloadavg()[0], 2),
        },
        "rows": rows,
        "measured": [_measured(step) for step in measured],
        "verdicts": [
            {"attack": str(v.attack), "has_held": v.has_held, "text": v.text}
            for v in verdicts(measured, limits)
        ],
    }


def caption(data: dict[str, Any]) -> str:
    """When and where `data` was measured, in a line."""
    machine = data["machine"]
    return (
        f"{data['taken_at'][:10]}, {machine['cores']} cores, Linux {machine['kernel']}, "
        f"{data['rows']:,} rows a tenant; keeps: of the noisy tenant's throughput"
    )


def _measured(step: Measured) -> dict[str, Any]:
    waits = step.waits
    return {
        "attack": str(step.attack) if step.attack else None,
        "victim": _seen(step.victim),
        "p99_ratio": round(step.ratio, 3),
        "noisy": _seen(step.noisy) if step.noisy else None,
        "noisy_alone": _seen(step.noisy_alone) if step.noisy_alone else None,
        "noisy_kept": round(step.kept, 3) if step.kept is not None else None,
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


def _seen(seen: Seen) -> dict[str, Any]:
    told: dict[str, Any] = {
        f"p{share * 100:.0f}_ms": round(seen.percentile(share), 2) for share in _SHARES
    }
    return told | {
        "answered": seen.answered,
        "per_second": round(seen.per_second, 2),
        "failures": seen.failures,
    }
