"""The tables of the summary: their columns, and what is in each cell. `accel-dask status` prints
them (`cli/status_tables.py`), and the /accel page shows them (`pages/tables.py`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from accel_dask.model.counted import counted
from accel_dask.model.serving.activity import RECENT_MINUTES
from accel_dask.scheduler_plugin.benefit.explain import SHORT_ID, figure

Row = dict[str, Any]

_MIB: Final = 1024 * 1024
_SNAPSHOT_LENGTH: Final = 20
_EPOCHS_SHOWN: Final = 8
_LATE_SECONDS: Final = 60.0
"""Polls are reported every 15 s or, where there are hundreds of datasets, less often."""


WARNING: Final = "warning"
ERROR: Final = "error"
STATE: Final = "state"
"""One word of several that are told apart at a glance."""

NAME: Final = "s"
"""In one piece: it is copied."""
NUMBER: Final = "n"
LONG: Final = "why"
CODE: Final = "code"


class Cell(NamedTuple):
    text: str
    tone: str = ""
    shares: tuple[float, ...] = ()
    """Parts of a bar before the text, from 0 to 1; for the page alone."""


class Column(NamedTuple):
    heading: str
    cell: Callable[[Row], Cell | str]
    kind: str = ""
    is_extra: bool = False
    """A terminal has no room for it, nor has a narrow window unless it is `LONG`."""


class StatusTable(NamedTuple):
    title: str
    rows: str
    """Where the summary has them."""
    columns: tuple[Column, ...]
    empty: str = ""
    """What the page says if there are no rows."""
    is_detail: bool = False
    """For `accel-dask status --all`, and for the page."""


def mib(size_bytes: int) -> str:
    """A size for people."""
    if size_bytes >= 1024 * _MIB:
        return f"{size_bytes / _MIB / 1024:,.2f} GiB"
    return f"{size_bytes / _MIB:,.1f} MiB"


def age(seconds: float) -> str:
    """A duration for people."""
    whole = round(seconds)
    if whole < 60:
        return f"{whole} s"
    if whole < 3600:
        return f"{whole // 60} min {whole % 60} s"
    if whole < 2 * 86_400:
        return f"{whole // 3600} h {whole % 3600 // 60} min"
    return f"{whole // 86_400} d {whole % 86_400 // 3600} h"


def dataset_name(row: Row) -> str:
    return f"{row['tenant']}.{row['dataset']}"


def dataset_note(row: Row) -> str:
    """What else is to be known of a dataset: holds, what is on its way, what is missing."""
    held, failure = row["held"], row["failure"]
    because = f" ({held['because']})" if held and held["because"] else ""
    told = (
        held and f"held at {held['snapshot']} for {age(held['since_seconds'])}{because}",
        row["missing"],
        row["stale_seconds"]
        and f"stale for {age(row['stale_seconds'])} of {age(row['max_staleness_seconds'])} allowed",
        row["coming"],
        row["missing_replicas"] and f"{row['missing_replicas']} replicas missing",
        row["shards_cold"] and f"{row['shards_cold']} of {row['shards']} shards cold",
        row["shards_merging"] and f"merging {row['shards_merging']} of {row['shards']} shards",
        failure and f"newest publish failed {age(failure['age_seconds'])} ago",
    )
    return "; ".join(filter(None, told))


def gain(row: Row) -> str:
    """What a dataset would get of more memory for its tenant."""
    if not row["more_shards"]:
        return "nothing"
    return (
        f"{figure(row['more_seconds_per_hour'])} s an hour, by "
        f"{counted(row['more_shards'], 'shard')} in {mib(row['more_bytes'])}"
    )


def residency_note(row: Row) -> Cell:
    """Pins and guarantees of a dataset, and what keeps its shards from moving."""
    troubles = (
        row["pinned_cold"] and f"no room for {counted(row['pinned_cold'], 'pinned shard')}",
        row["is_below_guarantee"] and "no room for all that is guaranteed",
        row["held_up"] and f"moves wait: {row['held_up']}",
    )
    told = (
        row["pinned"] and f"{counted(row['pinned'], 'shard')} pinned",
        row["guaranteed_bytes"] and f"{mib(row['guaranteed_bytes'])} guaranteed",
        "" if row["is_measured"] else "savings are a guess: never read cold",
    )
    return Cell("; ".join(filter(None, (*told, *troubles))), WARNING if any(troubles) else "")


def _shard(row: Row) -> str:
    bounds = " to ".join(dict.fromkeys(filter(None, (row["lower"], row["upper"]))))
    name: str = row["shard"][:SHORT_ID]
    return f"{name} {row['key_column']} {bounds}" if bounds else name


def _why_there(row: Row) -> str:
    moved = row["moved"] and f"; {age(row['since_seconds'])} ago {row['moved']}"
    return f"{row['why']}{moved}"


def _figure(field: str) -> Callable[[Row], str]:
    return lambda row: figure(row[field])


def _text(field: str, form: str = "") -> Callable[[Row], str]:
    return lambda row: format(row[field], form)


def _size(field: str) -> Callable[[Row], str]:
    return lambda row: mib(row[field])


def _age(field: str) -> Callable[[Row], str]:
    return lambda row: "" if row[field] is None else age(row[field])


def _bar(*parts: str, whole: str) -> Callable[[Row], Cell]:
    def cell(row: Row) -> Cell:
        text = f"{mib(sum(row[part] for part in parts))} of {mib(row[whole])}"
        return Cell(text, shares=tuple(row[part] / max(row[whole], 1) for part in parts))

    return cell


def _shard_budget(row: Row) -> Cell | str:
    """Cold executors hold none."""
    return _bar("shard_bytes", whole="shard_budget_bytes")(row) if row["shard_bytes"] else ""


def _state(row: Row) -> Cell:
    return Cell(row["state"], STATE)


def _epoch(row: Row) -> Cell:
    if row["state"] == "lost":
        return Cell(f"{row['epoch']}, not now", ERROR)
    if row["epoch"] is not None:
        return Cell(str(row["epoch"]))
    return Cell("none", WARNING if row["state"] in {"loading", "declared"} else ERROR)


def _snapshot(row: Row) -> str:
    """Iceberg's ids in full. Those of directories are hashes that nobody types."""
    text: str = row["snapshot"]
    return text if len(text) <= _SNAPSHOT_LENGTH else f"{text[:12]}..."


def _data_age(row: Row) -> Cell:
    return Cell(_age("data_seconds")(row), WARNING if row["is_late"] else "")


def _polled(row: Row) -> Cell:
    if not row["poll_seconds"]:
        return Cell("no")
    if row["held"]:
        return Cell("held")
    every = f"every {row['poll_seconds']:g} s"
    if row["failed_polls"]:
        return Cell(f"{every}; {row['failed_polls']} failed", WARNING)
    late = (row["polled_seconds"] or 0) - row["poll_seconds"]
    if late > _LATE_SECONDS:
        return Cell(f"{every}; last {age(row['polled_seconds'])} ago", WARNING)
    return Cell(every)


def _why(row: Row) -> Cell:
    told = filter(None, (row.get("reason"), row["waiting_for"]))
    return Cell("; ".join(told), WARNING if row["waiting_for"] else "")


def _breaker(row: Row) -> Cell:
    if row["breaker"] == "closed":
        return Cell("closed")
    return Cell(f"{row['breaker']}, {row['refused']:,} not sent: {row['because']}", WARNING)


def _per_tenant(row: Row) -> str:
    return ", ".join(f"{tenant} {rate:,.1f}" for tenant, rate in row["per_tenant"].items())


def _outcome(row: Row) -> Cell:
    return Cell(row["outcome"], "" if row["outcome"] in {"OK", "QUERY_CANCELLED"} else ERROR)


def _attached(row: Row) -> str:
    shown, others = row["epochs"][:_EPOCHS_SHOWN], row["epochs"][_EPOCHS_SHOWN:]
    return ", ".join(shown) + (f" and {len(others)} more" if others else "")


def _extra(heading: str, cell: Callable[[Row], Cell | str], kind: str = "") -> Column:
    return Column(heading, cell, kind, is_extra=True)


_SHARDS_READY: Final = Column(
    "shards READY", lambda row: f"{row['shards_ready']}/{row['shards']}", NUMBER
)
_TENANT: Final = Column("tenant", _text("tenant"), NAME)
_HOST: Final = Column("host", _text("host"), NAME)
_QUERIES: Final = Column("queries", _text("queries", ","), NUMBER)
_FAILED: Final = Column("failed", _text("failed", ","), NUMBER)
_P50: Final = Column("p50 ms", _text("p50_ms", ",.1f"), NUMBER)
_P99: Final = Column("p99 ms", _text("p99_ms", ",.1f"), NUMBER)

_DATASETS: Final = (
    Column("dataset", dataset_name, NAME),
    Column("epoch", _epoch, NAME),
    Column("snapshot", _snapshot, NAME),
    Column("rows", _text("rows", ","), NUMBER),
    Column("age", _data_age, NAME),
    Column("polled", _polled),
    _extra("served for", _age("since_seconds"), NUMBER),
    _extra("shards READY", _SHARDS_READY.cell, NUMBER),
    _extra("replicas", _text("replicas"), NUMBER),
    _extra("in memory", _size("bytes"), NUMBER),
    _extra("source", _text("source")),
    _extra("notes", dataset_note, LONG),
)
_REQUESTS: Final = (
    Column("dataset", dataset_name, NAME),
    Column("snapshot", _text("snapshot"), NAME),
    Column("requested by", _text("requested_by")),
    Column("age", _age("age_seconds"), NAME),
    Column("waits because", _why, LONG),
)
_EPOCHS: Final = (
    Column("epoch", lambda row: f"{dataset_name(row)}@{row['epoch']}", NAME),
    Column("state", _state),
    Column("for", _age("age_seconds"), NUMBER),
    _SHARDS_READY,
    Column("why", _why, LONG),
    _extra("cold", _text("shards_cold"), NUMBER),
    _extra("snapshot", _text("snapshot"), CODE),
)
_HOSTS: Final = (
    _HOST,
    Column("address", _text("address")),
    Column("shards", _size("shard_bytes"), NUMBER),
    Column("executors", _size("executor_bytes"), NUMBER),
    Column("of", _size("memory_bytes"), NUMBER),
    Column("in memory", lambda row: "yes" if row["in_memory"] else Cell("no", WARNING)),
    _extra("used", _bar("shard_bytes", "executor_bytes", whole="memory_bytes")),
    _extra("replicas READY", _text("shards", ","), NUMBER),
    _extra("FAILED", _text("failed", ","), NUMBER),
    _extra("executor processes", _text("executors"), NUMBER),
    _extra("cores", _text("cores"), NUMBER),
)
_ENFORCEMENT: Final = (
    _HOST,
    Column("how budgets are enforced", _text("enforcement"), LONG),
    Column("how executors are kept apart", _text("isolation"), LONG),
)
_EXECUTORS: Final = (
    _TENANT,
    _HOST,
    Column("generation", _text("generation"), NUMBER),
    Column("kind", _text("kind")),
    Column("process", lambda row: str(row["pid"] or ""), NUMBER),
    Column("state", _state),
    Column("memory", _size("resident_bytes"), NUMBER),
    Column("of", _size("limit_bytes"), NUMBER),
    Column("epochs", _attached, LONG),
    _extra(
        "shards, of the tenant's budget for them on the host",
        _shard_budget,
    ),
    _extra("ms to start", _text("start_ms", ","), NUMBER),
    _extra("reason", _text("reason"), LONG),
)
_GATEWAYS: Final = (
    Column("gateway", lambda row: " ".join(row["endpoints"]), NAME),
    Column("up for", _age("up_seconds"), NUMBER),
    _QUERIES,
    _FAILED,
    Column("per second", _text("queries_per_second", ",.1f"), NUMBER),
    _P50,
    _P99,
    _extra("by tenant", _per_tenant, LONG),
    _extra("name", _text("gateway"), NAME),
    _extra("at revision", _text("applied_revision"), NUMBER),
)
_SLOTS: Final = (
    _TENANT,
    Column("gateway", _text("gateway"), NAME),
    Column("share", _text("share"), NUMBER),
    Column("of", _text("of"), NUMBER),
    Column("in use", _text("in_use"), NUMBER),
    Column("queued", _text("queued"), NUMBER),
    Column("refused", _text("shed", ","), NUMBER),
)
_ENGINES: Final = (
    _TENANT,
    Column("engine", _text("engine")),
    Column("gateway", _text("gateway"), NAME),
    _QUERIES,
    _FAILED,
    Column("running", _text("running"), NUMBER),
    _P50,
    _P99,
    Column("breaker", _breaker),
    _extra("not sent", _text("refused", ","), NUMBER),
    _extra("last failure", _text("because"), LONG),
)
_USER: Final = Column("user", _text("user"), NAME)
_STATEMENT: Final = Column("statement", lambda row: row["statement"] or "(not shown)", CODE)
_QUERY_ID: Final = _extra("query id", _text("query_id"), NAME)
_RUNNING: Final = (
    _TENANT,
    _USER,
    Column("ms so far", _text("total_ms", ",.0f"), NUMBER),
    Column("rows sent", _text("rows", ","), NUMBER),
    _STATEMENT,
    _QUERY_ID,
)
_SLOWEST: Final = (
    _TENANT,
    _USER,
    Column("ms", _text("total_ms", ",.0f"), NUMBER),
    Column("ago", _age("age_seconds"), NUMBER),
    Column("outcome", _outcome, NAME),
    _STATEMENT,
    _QUERY_ID,
)
_FAILURES: Final = (
    _TENANT,
    Column("queries", _text("count", ","), NUMBER),
    Column("code", _outcome, NAME),
    Column("reason", _text("reason"), LONG),
    Column("last by", _text("user"), NAME),
    Column("ago", _age("age_seconds"), NUMBER),
    _QUERY_ID,
)
_READS: Final = Column("reads/h", _figure("reads_per_hour"), NUMBER)
_RESIDENCY: Final = (
    Column("dataset", dataset_name, NAME),
    Column("hot", lambda row: f"{row['shards_hot']}/{row['shards']}", NUMBER),
    Column("in memory", _bar("hot_bytes", whole="bytes"), NAME),
    _READS,
    Column("hits", lambda row: f"{row['hit_ratio']:.0%}" if row["reads_per_hour"] else "", NUMBER),
    Column("saved s/h", _figure("saved_seconds_per_hour"), NUMBER),
    _extra("one more GiB would buy", gain, LONG),
    _extra("notes", residency_note, LONG),
)
_SHARDS: Final = (
    Column("shard", _shard),
    Column("is", lambda row: "hot" if row["is_hot"] else "cold", NAME),
    Column("size", _size("bytes"), NAME),
    _READS,
    Column("benefit", _figure("benefit"), NUMBER),
    Column("why", _why_there, LONG),
)
_MOVES: Final = (
    Column("dataset", dataset_name, NAME),
    Column("shard", _shard),
    Column("ago", _age("since_seconds"), NUMBER),
    Column("move", _text("moved"), LONG),
    _extra("now", _text("why"), LONG),
)
_RECENT: Final = f"of the last {RECENT_MINUTES} minutes"

DATASETS: Final = StatusTable("Datasets", "datasets", _DATASETS, "no dataset is declared")
EPOCHS: Final = StatusTable(
    "Epochs", "epochs", _EPOCHS, "nothing was published yet", is_detail=True
)
RESIDENCY: Final = StatusTable("Residency by benefit", "residency", _RESIDENCY, is_detail=True)
MOVES: Final = StatusTable("Shards that moved last", "moves", _MOVES, is_detail=True)
SHARDS: Final = StatusTable("Shards", "shards", _SHARDS)
"""For `accel-dask residency` alone."""
TABLES: Final = (
    StatusTable("Running now", "running", _RUNNING, "no query runs", is_detail=True),
    StatusTable(f"Failures {_RECENT}", "failures", _FAILURES, "none", is_detail=True),
    StatusTable(f"Slowest queries {_RECENT}", "slowest", _SLOWEST, "none", is_detail=True),
    DATASETS,
    StatusTable("Publish requests", "requests", _REQUESTS, is_detail=True),
    EPOCHS,
    RESIDENCY,
    MOVES,
    StatusTable("Hosts", "hosts", _HOSTS, "no host is alive"),
    StatusTable("Enforcement", "hosts", _ENFORCEMENT, is_detail=True),
    StatusTable("Executors", "executors", _EXECUTORS, "no executor is wanted", is_detail=True),
    StatusTable("Gateways", "gateways", _GATEWAYS, "no gateway is alive"),
    StatusTable("Slots of tenants in gateways", "shares", _SLOTS, is_detail=True),
    StatusTable("Fallback engines", "engines", _ENGINES),
)
