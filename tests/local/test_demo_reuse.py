"""The demo's step that shows a dashboard getting faster."""

from __future__ import annotations

import io
from collections.abc import Callable

from rich.console import Console

from accel_dask.demo.reuse import TileResult, show_reuse


def output_of(kind_of_miss: Callable[[int], str], wait_seconds: float) -> str:
    """Run the step on a server whose misses depend on the number of distinct earlier queries."""
    seen: set[str] = set()

    def run_query(sql: str) -> TileResult:
        kind = "hit" if sql in seen else kind_of_miss(len(seen))
        seen.add(sql)
        receipt = {"reuse": kind, "not_reused": "no memory", "total_ms": 1.0, "cpu_ms": 1.0}
        datasets = [{"rollup": "auto_1" if kind == "rollup" else ""}]
        return TileResult(2.0, {**receipt, "datasets": datasets})

    output = io.StringIO()
    show_reuse(run_query, Console(file=output, width=200), wait_seconds)
    return output.getvalue()


def receipts_in(output: str) -> list[str]:
    return [line.split("│")[2].strip() for line in output.splitlines() if "│" in line]


def test_demo_queries_new_periods_until_a_rollup_is_read() -> None:
    output = output_of(lambda earlier: "rollup" if earlier > 100 else "scan", 60)
    assert receipts_in(output) == ["scan", "hit", "rollup"]
    assert "auto_1" in output


def test_demo_reports_why_no_rollup_was_read() -> None:
    output = output_of(lambda _: "scan", 0)
    assert receipts_in(output) == ["scan", "hit", "scan"]
    assert "no memory" in output
