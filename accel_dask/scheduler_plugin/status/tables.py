"""The columns and cell contents of the status tables.

`accel-dask status` prints these tables (`cli/status_tables.py`), and the /accel page renders them
as HTML (`pages/tables.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, Generic, NamedTuple, TypeVar

from accel_dask.model.counted import counted
from accel_dask.model.serving.activity import RECENT_MINUTES
from accel_dask.scheduler_plugin.benefit.explain import SHORT_ID, format_number
from accel_dask.scheduler_plugin.status_records import (
    DatasetRow,
    DatasetScoped,
    EpochRow,
    ExecutorRow,
    FailureRow,
    FallbackEngineRow,
    GatewayRow,
    HostRow,
    MasterRow,
    QueryRow,
    RequestRow,
    ResidencyRow,
    ReuseRow,
    ShardRow,
    SlotShareRow,
    Summary,
    TenantScoped,
)

_MIB: Final = 1024 * 1024
_SNAPSHOT_LENGTH: Final = 20
_EPOCHS_SHOWN: Final = 8
_LATE_SECONDS: Final = 60.0
"""A poll is shown as overdue if it is this many seconds late.

The margin allows for reporting delays. The master reports its polls every 15 s, or less often if
there are hundreds of datasets.
"""

# Cell tones.
WARNING: Final = "warning"
ERROR: Final = "error"
STATE: Final = "state"
"""The style of a cell that contains a state name. The web page shows such a cell as a colored
badge.
"""

# Column kinds, which are also the page's CSS classes.
NAME: Final = "s"
"""The column kind for names. A name is never wrapped, so that it is easy to copy."""
NUMBER: Final = "n"
LONG: Final = "why"
CODE: Final = "code"


class Cell(NamedTuple):
    text: str
    tone: str = ""
    shares: tuple[float, ...] = ()
    """The widths of the segments of a bar chart, as fractions of the whole bar. The web page draws
    the bar in front of the cell's text. The CLI does not draw it.
    """


# mypy does not infer that a type parameter of a NamedTuple is contravariant.
R_contra = TypeVar("R_contra", contravariant=True)


class Column(NamedTuple, Generic[R_contra]):  # noqa: UP046
    heading: str
    cell: Callable[[R_contra], Cell | str]
    kind: str = ""
    is_extra: bool = False
    """Whether this is a secondary column.

    The CLI omits such columns. In a narrow window, the web page hides them too, unless they have
    the kind `LONG`.
    """


class StatusTable[R](NamedTuple):
    title: str
    rows: Callable[[Summary], Sequence[R]]
    """Selects the table's rows from the summary."""
    columns: tuple[Column[R], ...]
    empty: str = ""
    """The note that the page shows if there are no rows."""
    is_detail: bool = False
    """Whether the table is hidden unless `accel-dask status` is run with `--all`."""


def mib(size_bytes: int) -> str:
    """Format a size in MiB or GiB."""
    if size_bytes >= 1024 * _MIB:
        return f"{size_bytes / _MIB / 1024:,.2f} GiB"
    return f"{size_bytes / _MIB:,.1f} MiB"


def age(seconds: float) -> str:
    """Format a duration using its two largest units."""
    whole = round(seconds)
    if whole < 60:
        return f"{whole} s"
    if whole < 3600:
        return f"{whole // 60} min {whole % 60} s"
    if whole < 2 * 86_400:
        return f"{whole // 3600} h {whole % 3600 // 60} min"
    return f"{whole // 86_400} d {whole % 86_400 // 3600} h"


def percentage(part: int, whole: int) -> str:
    """Format a percentage with one decimal. Round down, so that 99.99% is not shown as 100%."""
    return f"{part * 1000 // whole / 10:g}%" if whole else "-"


def cpu_time(seconds: float) -> str:
    """Format a CPU time. Short times include tenths of a second."""
    return f"{seconds:.1f} s" if seconds < 10 else age(seconds)


def dataset_note(row: DatasetRow) -> str:
    """Describe a dataset's hold, staleness, pending publish and missing data."""
    hold, failure = row.held, row.failure
    reason = f" ({hold.because})" if hold and hold.because else ""
    notes = (
        hold and f"held at {hold.snapshot} for {age(hold.since_seconds)}{reason}",
        row.missing,
        row.stale_seconds
        and f"stale for {age(row.stale_seconds)} of {age(row.max_staleness_seconds)} allowed",
        row.coming,
        row.missing_replicas and f"{row.missing_replicas} replicas missing",
        row.shards_cold and f"{row.shards_cold} of {row.shards} shards cold",
        row.shards_merging and f"merging {row.shards_merging} of {row.shards} shards",
        failure and f"newest publish failed {age(failure.age_seconds)} ago",
    )
    return _join(*notes)


def gain(row: ResidencyRow) -> str:
    """Describe how much faster a dataset's queries would be if the tenant had more memory."""
    if not row.more_shards:
        return "nothing"
    return (
        f"{format_number(row.more_seconds_per_hour)} s per hour, by loading "
        f"{counted(row.more_shards, 'shard')} ({mib(row.more_bytes)})"
    )


def residency_note(row: ResidencyRow) -> Cell:
    """Return a note about a dataset's pinned shards, guaranteed memory and paused shard loads."""
    warnings = (
        row.pinned_cold and f"no memory for {counted(row.pinned_cold, 'pinned shard')}",
        row.is_below_guarantee and "not enough memory for the guarantee",
        row.held_up and f"moves are paused: {row.held_up}",
    )
    notes = (
        row.pinned and f"{counted(row.pinned, 'shard')} pinned",
        row.guaranteed_bytes and f"{mib(row.guaranteed_bytes)} guaranteed",
        not row.is_measured and "savings are estimated: no cold read was measured",
    )
    return Cell(_join(*notes, *warnings), WARNING if any(warnings) else "")


def _join(*notes: object) -> str:
    return "; ".join(str(note) for note in notes if note)


def _optional_age(seconds: float | None) -> str:
    return "" if seconds is None else age(seconds)


def _bar(*parts: int, whole: int) -> Cell:
    shares = tuple(part / max(whole, 1) for part in parts)
    return Cell(f"{mib(sum(parts))} of {mib(whole)}", shares=shares)


def _shard(row: ShardRow) -> str:
    bounds = " to ".join(dict.fromkeys(filter(None, (row.lower, row.upper))))
    name = row.shard[:SHORT_ID]
    return f"{name} {row.key_column} {bounds}" if bounds else name


def _residency_reason(row: ShardRow) -> str:
    return _join(row.why, row.moved and f"{age(row.since_seconds)} ago {row.moved}")


def _shard_budget(row: ExecutorRow) -> Cell | str:
    """Return a cell that compares the size of the executor's shards with the tenant's budget.

    The cell is empty for a cold executor, which keeps no shards in memory.
    """
    return _bar(row.shard_bytes, whole=row.shard_budget_bytes) if row.shard_bytes else ""


def _epoch(row: DatasetRow) -> Cell:
    if row.state == "lost":
        return Cell(f"{row.epoch}, unavailable", ERROR)
    if row.epoch is not None:
        return Cell(str(row.epoch))
    return Cell("none", WARNING if row.state in {"loading", "declared"} else ERROR)


def _snapshot(row: DatasetRow) -> str:
    """Return the dataset's snapshot ID for display.

    Short IDs, such as Iceberg's, are shown in full. Long hashes are abbreviated.
    """
    return row.snapshot if len(row.snapshot) <= _SNAPSHOT_LENGTH else f"{row.snapshot[:12]}..."


def _data_age(row: DatasetRow) -> Cell:
    return Cell(_optional_age(row.data_seconds), WARNING if row.is_late else "")


def _polled(row: DatasetRow) -> Cell:
    if not row.poll_seconds:
        return Cell("no")
    if row.held:
        return Cell("held")
    interval = f"every {row.poll_seconds:g} s"
    if row.failed_polls:
        return Cell(f"{interval}; {row.failed_polls} failed", WARNING)
    if row.polled_seconds and row.polled_seconds - row.poll_seconds > _LATE_SECONDS:
        return Cell(f"{interval}; last {age(row.polled_seconds)} ago", WARNING)
    return Cell(interval)


def _waiting(waiting_for: str, reason: str = "") -> Cell:
    return Cell(_join(reason, waiting_for), WARNING if waiting_for else "")


def _breaker(row: FallbackEngineRow) -> Cell:
    if row.breaker == "closed":
        return Cell("closed")
    return Cell(f"{row.breaker}, {row.refused:,} not sent: {row.because}", WARNING)


def _per_tenant(row: GatewayRow) -> str:
    return ", ".join(f"{tenant} {rate:,.1f}" for tenant, rate in row.per_tenant.items())


def _cache_size(row: ReuseRow) -> Cell | str:
    if not row.cache_budget_bytes:
        return "disabled"
    return _bar(row.cache_bytes, whole=row.cache_budget_bytes)


def _outcome(row: QueryRow) -> Cell:
    return Cell(row.outcome, "" if row.outcome in {"OK", "QUERY_CANCELLED"} else ERROR)


def _attached(row: ExecutorRow) -> str:
    shown, others = row.epochs[:_EPOCHS_SHOWN], row.epochs[_EPOCHS_SHOWN:]
    return ", ".join(shown) + (f" and {len(others)} more" if others else "")


def _shards_ready(row: DatasetRow | EpochRow) -> str:
    return f"{row.shards_ready}/{row.shards}"


def _extra[R](heading: str, cell: Callable[[R], Cell | str], kind: str = "") -> Column[R]:
    return Column(heading, cell, kind, is_extra=True)


_TENANT: Final[Column[TenantScoped]] = Column("tenant", lambda row: row.tenant, NAME)
_DATASET: Final[Column[DatasetScoped]] = Column("dataset", lambda row: row.qualified_name, NAME)
_HOST: Final[Column[HostRow | ExecutorRow]] = Column("host", lambda row: row.host, NAME)
_COUNTS: Final[tuple[Column[GatewayRow | FallbackEngineRow], ...]] = (
    Column("queries", lambda row: f"{row.queries:,}", NUMBER),
    Column("failed", lambda row: f"{row.failed:,}", NUMBER),
)
_LATENCIES: Final[tuple[Column[GatewayRow | FallbackEngineRow], ...]] = (
    Column("p50 ms", lambda row: f"{row.p50_ms:,.1f}", NUMBER),
    Column("p99 ms", lambda row: f"{row.p99_ms:,.1f}", NUMBER),
)
_USER: Final[Column[QueryRow]] = Column("user", lambda row: row.user, NAME)
_STATEMENT: Final[Column[QueryRow]] = Column(
    "statement", lambda row: row.statement or "(not shown)", CODE
)
_QUERY_ID: Final[Column[QueryRow]] = _extra("query id", lambda row: row.query_id, NAME)
_READS: Final[Column[ResidencyRow | ShardRow]] = Column(
    "reads/h", lambda row: format_number(row.reads_per_hour), NUMBER
)

_DATASETS: Final[tuple[Column[DatasetRow], ...]] = (
    _DATASET,
    Column("epoch", _epoch, NAME),
    Column("snapshot", _snapshot, NAME),
    Column("rows", lambda row: f"{row.rows:,}", NUMBER),
    Column("age", _data_age, NAME),
    Column("polled", _polled),
    _extra("served for", lambda row: _optional_age(row.since_seconds), NUMBER),
    _extra("shards READY", _shards_ready, NUMBER),
    _extra("replicas", lambda row: str(row.replicas), NUMBER),
    _extra("in memory", lambda row: mib(row.bytes), NUMBER),
    _extra("source", lambda row: row.source),
    _extra("notes", dataset_note, LONG),
)
_REQUESTS: Final[tuple[Column[RequestRow], ...]] = (
    _DATASET,
    Column("snapshot", lambda row: row.snapshot, NAME),
    Column("requested by", lambda row: row.requested_by),
    Column("age", lambda row: age(row.age_seconds), NAME),
    Column("waiting because", lambda row: _waiting(row.waiting_for), LONG),
)
_EPOCHS: Final[tuple[Column[EpochRow], ...]] = (
    Column("epoch", lambda row: f"{row.qualified_name}@{row.epoch}", NAME),
    Column("state", lambda row: Cell(row.state, STATE)),
    Column("for", lambda row: age(row.age_seconds), NUMBER),
    Column("shards READY", _shards_ready, NUMBER),
    Column("reason", lambda row: _waiting(row.waiting_for, row.reason), LONG),
    _extra("cold", lambda row: str(row.shards_cold), NUMBER),
    _extra("snapshot", lambda row: row.snapshot, CODE),
)
_VERSION: Final[Column[MasterRow | HostRow | GatewayRow]] = Column(
    "version", lambda row: row.version
)
_MASTERS: Final[tuple[Column[MasterRow], ...]] = (
    Column("master", lambda row: row.master, NAME),
    Column("role", lambda row: "leader" if row.is_leader else "standby"),
    Column("Dask scheduler", lambda row: row.address, NAME),
    _VERSION,
    Column("protocol", lambda row: str(row.protocol), NUMBER),
    _extra("Dask version", lambda row: row.dask_version),
)
_HOSTS: Final[tuple[Column[HostRow], ...]] = (
    _HOST,
    Column("address", lambda row: row.address),
    Column("shards", lambda row: mib(row.shard_bytes), NUMBER),
    Column("executors", lambda row: mib(row.executor_bytes), NUMBER),
    Column("of", lambda row: mib(row.memory_bytes), NUMBER),
    Column("in memory", lambda row: "yes" if row.in_memory else Cell("no", WARNING)),
    _VERSION,
    _extra("used", lambda row: _bar(row.shard_bytes, row.executor_bytes, whole=row.memory_bytes)),
    _extra("replicas READY", lambda row: f"{row.shards:,}", NUMBER),
    _extra("FAILED", lambda row: f"{row.failed:,}", NUMBER),
    _extra("executor processes", lambda row: str(row.executors), NUMBER),
    _extra("cores", lambda row: str(row.cores), NUMBER),
)
_ENFORCEMENT: Final[tuple[Column[HostRow], ...]] = (
    _HOST,
    Column("budget enforcement", lambda row: row.enforcement, LONG),
    Column("executor isolation", lambda row: row.isolation, LONG),
)
_EXECUTORS: Final[tuple[Column[ExecutorRow], ...]] = (
    _TENANT,
    _HOST,
    Column("generation", lambda row: str(row.generation), NUMBER),
    Column("kind", lambda row: row.kind),
    Column("process", lambda row: str(row.pid or ""), NUMBER),
    Column("state", lambda row: Cell(row.state, STATE)),
    Column("memory", lambda row: mib(row.resident_bytes), NUMBER),
    Column("of", lambda row: mib(row.limit_bytes), NUMBER),
    Column("epochs", _attached, LONG),
    _extra("shard memory, of the tenant's budget on the host", _shard_budget),
    _extra("ms to start", lambda row: f"{row.start_ms:,}", NUMBER),
    _extra("reason", lambda row: row.reason, LONG),
)
_GATEWAYS: Final[tuple[Column[GatewayRow], ...]] = (
    Column("gateway", lambda row: "\n".join(row.endpoints), NAME),
    Column("up for", lambda row: _optional_age(row.up_seconds), NUMBER),
    *_COUNTS,
    Column("per second", lambda row: f"{row.queries_per_second:,.1f}", NUMBER),
    *_LATENCIES,
    _VERSION,
    _extra("by tenant", _per_tenant, LONG),
    _extra("name", lambda row: row.gateway, NAME),
    _extra("at revision", lambda row: str(row.applied_revision), NUMBER),
)
_REUSE: Final[tuple[Column[ReuseRow], ...]] = (
    _TENANT,
    Column("queries", lambda row: f"{row.queries:,}", NUMBER),
    Column("cache hits", lambda row: percentage(row.hits, row.queries), NUMBER),
    Column("rollups", lambda row: percentage(row.rollups, row.queries), NUMBER),
    Column("scans", lambda row: percentage(row.scans, row.queries), NUMBER),
    Column("CPU saved by hits", lambda row: cpu_time(row.saved_cpu_seconds), NUMBER),
    Column("result cache", _cache_size, NAME),
    _extra("entries", lambda row: f"{row.cache_entries:,}", NUMBER),
)
_SLOTS: Final[tuple[Column[SlotShareRow], ...]] = (
    _TENANT,
    Column("gateway", lambda row: row.gateway, NAME),
    Column("share", lambda row: str(row.share), NUMBER),
    Column("of", lambda row: str(row.of), NUMBER),
    Column("in use", lambda row: str(row.in_use), NUMBER),
    Column("queued", lambda row: str(row.queued), NUMBER),
    Column("refused", lambda row: f"{row.shed:,}", NUMBER),
)
_ENGINES: Final[tuple[Column[FallbackEngineRow], ...]] = (
    _TENANT,
    Column("engine", lambda row: row.engine),
    Column("gateway", lambda row: row.gateway, NAME),
    *_COUNTS,
    Column("running", lambda row: str(row.running), NUMBER),
    *_LATENCIES,
    Column("breaker", _breaker),
    _extra("not sent", lambda row: f"{row.refused:,}", NUMBER),
    _extra("last failure", lambda row: row.because, LONG),
)
_RUNNING: Final[tuple[Column[QueryRow], ...]] = (
    _TENANT,
    _USER,
    Column("ms so far", lambda row: f"{row.total_ms:,.0f}", NUMBER),
    Column("rows sent", lambda row: f"{row.rows:,}", NUMBER),
    _STATEMENT,
    _QUERY_ID,
)
_SLOWEST: Final[tuple[Column[QueryRow], ...]] = (
    _TENANT,
    _USER,
    Column("ms", lambda row: f"{row.total_ms:,.0f}", NUMBER),
    Column("ago", lambda row: age(row.age_seconds), NUMBER),
    Column("outcome", _outcome, NAME),
    _STATEMENT,
    _QUERY_ID,
)
_FAILURES: Final[tuple[Column[FailureRow], ...]] = (
    _TENANT,
    Column("queries", lambda row: f"{row.count:,}", NUMBER),
    Column("code", _outcome, NAME),
    Column("reason", lambda row: row.reason, LONG),
    Column("last by", lambda row: row.user, NAME),
    Column("ago", lambda row: age(row.age_seconds), NUMBER),
    _QUERY_ID,
)
_RESIDENCY: Final[tuple[Column[ResidencyRow], ...]] = (
    _DATASET,
    Column("hot", lambda row: f"{row.shards_hot}/{row.shards}", NUMBER),
    Column("in memory", lambda row: _bar(row.hot_bytes, whole=row.bytes), NAME),
    _READS,
    Column("hits", lambda row: "" if row.hit_ratio is None else f"{row.hit_ratio:.0%}", NUMBER),
    Column("saved s/h", lambda row: format_number(row.saved_seconds_per_hour), NUMBER),
    _extra("one more GiB would save", gain, LONG),
    _extra("notes", residency_note, LONG),
)
_MOVES: Final[tuple[Column[ShardRow], ...]] = (
    _DATASET,
    Column("shard", _shard),
    Column("ago", lambda row: age(row.since_seconds), NUMBER),
    Column("move", lambda row: row.moved, LONG),
    _extra("now", lambda row: row.why, LONG),
)
_SHARDS: Final[tuple[Column[ShardRow], ...]] = (
    Column("shard", _shard),
    Column("state", lambda row: "hot" if row.is_hot else "cold", NAME),
    Column("size", lambda row: mib(row.bytes), NAME),
    _READS,
    Column("benefit", lambda row: format_number(row.benefit), NUMBER),
    Column("reason", _residency_reason, LONG),
)
_RECENT: Final = f"in the last {RECENT_MINUTES} minutes"

DATASETS: Final = StatusTable("Datasets", lambda s: s.datasets, _DATASETS, "No datasets.")
EPOCHS: Final = StatusTable("Epochs", lambda s: s.epochs, _EPOCHS, "No epochs.", is_detail=True)
RESIDENCY: Final = StatusTable(
    "Residency by benefit", lambda s: s.residency, _RESIDENCY, is_detail=True
)
MOVES: Final = StatusTable("Recent shard moves", lambda s: s.moves, _MOVES, is_detail=True)
SHARDS: Final = StatusTable("Shards", lambda _: (), _SHARDS)
"""The table of individual shards, which only `accel-dask residency` prints. That command supplies
the rows itself, because the status summary does not include shards.
"""
TABLES: Final[tuple[StatusTable[Any], ...]] = (
    StatusTable("Running queries", lambda s: s.running, _RUNNING, "None.", is_detail=True),
    StatusTable(f"Failures {_RECENT}", lambda s: s.failures, _FAILURES, "None.", is_detail=True),
    StatusTable(
        f"Slowest queries {_RECENT}", lambda s: s.slowest, _SLOWEST, "None.", is_detail=True
    ),
    StatusTable(f"Reuse {_RECENT}", lambda s: s.reuse, _REUSE),
    DATASETS,
    StatusTable("Publish requests", lambda s: s.requests, _REQUESTS, is_detail=True),
    EPOCHS,
    RESIDENCY,
    MOVES,
    StatusTable("Masters", lambda s: s.masters, _MASTERS),
    StatusTable("Hosts", lambda s: s.hosts, _HOSTS, "No live hosts."),
    StatusTable("Enforcement", lambda s: s.hosts, _ENFORCEMENT, is_detail=True),
    StatusTable("Executors", lambda s: s.executors, _EXECUTORS, "No executors.", is_detail=True),
    StatusTable("Gateways", lambda s: s.gateways, _GATEWAYS, "No live gateways."),
    StatusTable("Tenant slots by gateway", lambda s: s.shares, _SLOTS, is_detail=True),
    StatusTable("Fallback engines", lambda s: s.engines, _ENGINES),
)
