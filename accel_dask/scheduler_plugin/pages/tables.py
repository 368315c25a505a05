"""Renders the status summary as HTML for the /accel page. Every value is escaped."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from html import escape
from typing import Any, Final

from accel_dask.scheduler_plugin.pages.selection import matching
from accel_dask.scheduler_plugin.status import tables
from accel_dask.scheduler_plugin.status.tables import Cell, Column, StatusTable, age
from accel_dask.scheduler_plugin.status_records import (
    DatasetRow,
    EpochRow,
    ExecutorRow,
    MasterEvent,
    MasterStatus,
    Summary,
    TenantScoped,
)

STYLE: Final = """
:host, .bk-clearfix { width: 100%; }
.accel { box-sizing: border-box; width: 100%;
  font: 13px/1.45 system-ui, -apple-system, "Segoe UI", Roboto, sans-serif;
  color: #22272e; padding: 0 4px; }
.well { color: #2e7d32; font-weight: 600; } .ill { color: #c62828; font-weight: 600; }
.warned { color: #9a5b00; font-weight: 600; }
.tiles { display: flex; flex-wrap: wrap; gap: 10px; margin: 8px 0 4px; }
.tile { background: #fff; border: 1px solid #dfe3e8; border-radius: 8px; padding: 8px 12px;
  flex: auto; white-space: nowrap; }
.tile b { display: block; font-size: 22px; font-weight: 600; line-height: 1.2; }
.tile span { color: #667080; font-size: 12px; }
.tile.bad b { color: #c62828; }
h2 { font-size: 14px; font-weight: 600; margin: 16px 0 6px; }
.scrolls { overflow-x: auto; }
table { border-collapse: collapse; width: 100%; background: #fff; border: 1px solid #dfe3e8; }
th { text-align: left; font-weight: 600; color: #667080; font-size: 12px; background: #f6f8fa; }
th, td { padding: 5px 10px; border-bottom: 1px solid #edf0f3; vertical-align: top; }
td.n, th.n { text-align: right; font-variant-numeric: tabular-nums; white-space: nowrap; }
td.why { min-width: 120px; max-width: 520px; color: #4a5361; overflow-wrap: anywhere; }
td.code { font: 12px/1.55 ui-monospace, monospace; min-width: 180px; overflow-wrap: anywhere; }
td.s { white-space: pre; }
tr:last-child td { border-bottom: none; }
.chip { display: inline-block; border-radius: 9px; padding: 0 8px; font-size: 11px;
  font-weight: 600; line-height: 18px; color: #fff; background: #78818d; }
.READY { background: #2e7d32; } .LOADING, .STARTING { background: #1565c0; }
.VALIDATING { background: #6a1b9a; } .RETAINED, .RETIRING, .SUSPENDED { background: #9e7700; }
.FAILED { background: #c62828; }
.wait { color: #9a5b00; }
.bar { position: relative; width: 100px; height: 16px; border-radius: 4px; background: #e6eaef;
  overflow: hidden; display: inline-block; vertical-align: middle; margin-right: 8px; }
.bar i { position: absolute; top: 0; bottom: 0; left: 0; background: #4c9f70; }
.bar i.second { background: #8fc7a8; }
.bar.full i { background: #c62828; }
.none { color: #8a93a0; padding: 6px 10px; background: #fff; border: 1px solid #dfe3e8; }
ul { list-style: none; margin: 0; padding: 6px 10px; background: #fff;
  border: 1px solid #dfe3e8; max-height: 260px; overflow-y: auto; }
li span { display: inline-block; min-width: 72px; color: #8a93a0; text-align: right;
  margin-right: 12px; font-variant-numeric: tabular-nums; }
.legend { display: flex; flex-wrap: wrap; gap: 0 16px; justify-content: center; }
.legend i { display: inline-block; width: 16px; height: 3px; margin: 0 6px 3px 0; }
@media (max-width: 1250px) {
  .extra:not(.why) { display: none; }
  th, td { padding: 5px 7px; }
  .tiles { gap: 6px; } .tile { flex-basis: 16%; padding: 4px 8px; } .tile b { font-size: 17px; }
}
"""

_MAX_ROWS: Final = 25
"""The maximum number of rows shown per table. The filter searches all rows."""
_HEALTHY: Final = ("READY", "SUSPENDED")
_CLASSES: Final = {tables.WARNING: "wait", tables.ERROR: "ill"}


def render_overview(state: Summary) -> str:
    """Render the top of the status page: a one-line health summary and a row of key numbers."""
    master = state.master or MasterStatus()
    executors = state.executors
    running = sum(row.state in _HEALTHY for row in executors)
    serving = sum(row.epoch is not None for row in state.datasets)
    failed = sum(row.failed for row in state.gateways)
    ages = [row.data_seconds for row in state.datasets if row.data_seconds is not None]
    late = sum(row.is_late for row in state.datasets)
    hits, queries = sum(row.hits for row in state.reuse), sum(row.queries for row in state.reuse)
    saved = sum(row.saved_cpu_seconds for row in state.reuse)
    tiles = [
        (_role(state), "this master", not state.leader),
        (f"{serving} / {len(state.datasets)}", "datasets served", False),
        (
            age(max(ages)) if ages else "-",
            f"oldest; {late} late" if late else "oldest data",
            late > 0,
        ),
        (str(len(state.hosts)), "hosts", not state.hosts),
        (f"{running} / {len(executors)}", "executors READY", running < len(executors)),
        (str(len(state.gateways)), "gateways", False),
        (f"{sum(state.queries_per_second.values()):,.1f}", "queries per second", False),
        (tables.percentage(hits, queries), "cache hits", False),
        (tables.cpu_time(saved), "CPU saved", False),
        (f"{sum(row.running for row in state.gateways):,}", "running", False),
        (f"{failed:,}", "failed queries", bool(state.failures)),
        (str(len(master.loads)), "loads", False),
    ]
    body = "".join(
        f'<div class="tile{" bad" if bad else ""}"><b>{escape(value)}</b>'
        f"<span>{escape(label)}</span></div>"
        for value, label, bad in tiles
    )
    severities = {problem.severity.value for problem in state.problems}
    kind = "ill" if "error" in severities else "warned" if severities else "well"
    headline = f'<div class="{kind}">{escape(state.headline)}</div>'
    return f'<div class="accel">{headline}<div class="tiles">{body}</div></div>'


def render_sections(state: Summary, search: str = "") -> list[str]:
    """Render each table, filtered by `search`, followed by the master's recent events.

    The list always has the same length. A hidden section is an empty string.
    """
    sections = [(table.title, _section(table, state, search)) for table in tables.TABLES]
    sections.append(
        ("Recent actions of this master", _events(state.master.story if state.master else ()))
    )
    return [
        f'<div class="accel"><h2>{escape(title)}</h2>{html}</div>' if html else ""
        for title, html in sections
    ]


def _section(table: StatusTable[Any], state: Summary, search: str) -> str:
    rows = matching(table.rows(state), search)
    if table.rows(state) and not rows:
        return _note("No rows match the filter.")
    if table is tables.EPOCHS:
        return _epochs(rows, state.datasets)
    if table is tables.DATASETS:
        rows.sort(key=_urgency)
    return _table(table, rows)


def _urgency(row: DatasetRow) -> tuple[bool, bool, float]:
    """Return a sort key that lists datasets with problems before healthy datasets.

    Within each of these two groups, datasets that exceed `max_staleness` come first. Remaining ties
    are sorted by the age of the data, oldest first.
    """
    needs_attention = row.failure or row.failed_polls or row.missing_replicas or row.coming
    is_healthy = row.state in {"served", "declared"} and not needs_attention
    return is_healthy, not row.is_late, -(row.data_seconds or 0)


def _role(state: Summary) -> str:
    if state.master and state.master.is_leader:
        return "leader"
    return "standby" if state.leader else "no leader"


def _epochs(epochs: Sequence[EpochRow], datasets: Sequence[DatasetRow]) -> str:
    """Render the table of epochs.

    A FAILED epoch is shown only if it belongs to the most recent publish of its dataset.
    """
    failures = {(row.tenant, row.dataset, row.failure.epoch) for row in datasets if row.failure}
    shown = [
        row
        for row in _newest_first(epochs)
        if row.state != "FAILED" or (row.tenant, row.dataset, row.epoch) in failures
    ]
    older = len(epochs) - len(shown)
    message = (
        f"Older FAILED epochs: {older}. List them with accel-dask status --all." if older else ""
    )
    return (_table(tables.EPOCHS, shown) if shown or not older else "") + _note(message)


def _newest_first(epochs: Sequence[EpochRow]) -> list[EpochRow]:
    return sorted(epochs, key=lambda r: (r.tenant, r.dataset, -r.epoch))


def _table[R](table: StatusTable[R], rows: Sequence[R]) -> str:
    if not rows:
        return _note(table.empty)
    more = ""
    if len(rows) > _MAX_ROWS and isinstance(rows[0], TenantScoped):
        more = f"{len(rows) - _MAX_ROWS:,} more. Use the filter to find them."
        rows = sorted(
            rows, key=lambda row: isinstance(row, EpochRow | ExecutorRow) and row.state in _HEALTHY
        )[:_MAX_ROWS]
    head = "".join(
        f'<th class="{_class(column)}">{escape(column.heading)}</th>' for column in table.columns
    )
    body = "".join(
        f"<tr>{''.join(_cell(column, row) for column in table.columns)}</tr>" for row in rows
    )
    html = f"<table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table>"
    return f'<div class="scrolls">{html}</div>{_note(more)}'


def _class(column: Column[Any]) -> str:
    return f"{column.kind} extra" if column.is_extra else column.kind


def _note(text: str) -> str:
    return f'<div class="none">{escape(text)}</div>' if text else ""


def _cell[R](column: Column[R], row: R) -> str:
    content = column.cell(row)
    cell = Cell(content) if isinstance(content, str) else content
    text = escape(cell.text)
    if cell.tone:
        text = f'<span class="{_CLASSES.get(cell.tone) or f"chip {text}"}">{text}</span>'
    return f'<td class="{_class(column)}">{_bar(cell.shares)}{text}</td>'


def _bar(shares: Sequence[float]) -> str:
    left, bars = 0.0, ""
    for number, share in enumerate(shares):
        kind = ' class="second"' if number else ""
        bars += f'<i{kind} style="left:{min(left, 1):.1%};width:{min(share, 1):.1%}"></i>'
        left += share
    return f'<span class="bar{" full" if left > 1 else ""}">{bars}</span>' if shares else ""


def _events(lines: Iterable[MasterEvent]) -> str:
    items = "".join(
        f"<li><span>{age(line.seconds_ago)} ago</span>{escape(line.sentence)}</li>"
        for line in reversed(list(lines))
    )
    return f"<ul>{items}</ul>" if items else _note("None.")
