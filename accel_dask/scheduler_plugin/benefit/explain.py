"""Explains to operators why each shard is hot or cold, and how much more memory would help.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from accel_dask.model.counted import counted
from accel_dask.model.heat import DatasetLedger, LedgerEntry
from accel_dask.model.ids import DatasetId, TenantId
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.benefit import policy
from accel_dask.scheduler_plugin.benefit.policy import Cause, Move, Shard
from accel_dask.scheduler_plugin.benefit.worth import Worth, with_reports, worths
from accel_dask.scheduler_plugin.status_records import (
    ResidencyReport,
    ResidencyRow,
    ShardRow,
)

GIB: Final = 1024 * MIB
SHORT_ID: Final = 8
"""The displayed length of a shard ID, in characters."""
_RECENT_MOVES: Final = 10
"""The number of recent shard loads and evictions that are reported per tenant."""


def format_number(value: float) -> str:
    """Format a rate or a benefit for display."""
    return f"{value:,.0f}" if value >= 100 else f"{round(value, 3):.3g}"


def reasons_of(move: Move, published: DatasetId | None) -> Iterator[tuple[Shard, str]]:
    """Yield each shard that `move` loads or evicts, with an explanation for operators.

    `published` is the dataset whose publish needs the memory, if that is the reason for `move`.
    """
    new = move.admitted
    if new is None:
        why = (
            f"for a publish of {published}"
            if published
            else "because its tenant exceeded its quota"
        )
    else:
        kind = {Cause.PIN: "pinned", Cause.GUARANTEE: "guaranteed"}.get(move.cause)
        benefit = f"benefit {format_number(new.worth.benefit)}"
        why = f"for {new.dataset}/{new.shard_id[:SHORT_ID]} ({kind or benefit})"
        victims = counted(len(move.evicted), "shard")
        where = f"in place of {victims}" if move.evicted else "into free memory"
        yield new, f"admitted {f'as {kind}' if kind else f'at {benefit}'} {where}"
    for shard in move.evicted:
        yield shard, f"evicted at benefit {format_number(shard.worth.benefit)} {why}"


def explain(
    ledgers: Iterable[DatasetLedger], now_ns: int, more_bytes: int = GIB
) -> ResidencyReport:
    """Return a report that explains why each shard in `ledgers` is or is not in memory.

    The report also predicts the effect of giving each tenant more memory. `more_bytes` is the
    additional amount, summed over all of the tenant's hosts.
    """
    by_tenant: dict[TenantId, list[DatasetLedger]] = {}
    for ledger in sorted(ledgers, key=lambda ledger: ledger.dataset_id):
        by_tenant.setdefault(ledger.dataset_id.tenant, []).append(with_reports(ledger, (), now_ns))
    datasets: list[ResidencyRow] = []
    shards: list[ShardRow] = []
    moves: list[ShardRow] = []
    for tenant_ledgers in by_tenant.values():
        ranked = sorted(_shard_rows(tenant_ledgers, now_ns), key=_rank)
        rows = list(_mark_fitting(ranked, more_bytes))
        by_dataset: dict[str, list[ShardRow]] = defaultdict(list)
        for row in rows:
            by_dataset[row.dataset].append(row)
        datasets += (
            _dataset_row(ledger, by_dataset[ledger.dataset_id.name]) for ledger in tenant_ledgers
        )
        shards += rows
        moved = sorted((row for row in rows if row.moved), key=lambda row: row.since_seconds)
        moves += moved[:_RECENT_MOVES]
    return ResidencyReport(residency=tuple(datasets), shards=tuple(shards), moves=tuple(moves))


def _mark_fitting(ranked: Iterable[ShardRow], free_bytes: int) -> Iterator[ShardRow]:
    """Yield the report rows, and mark the cold shards that more memory would allow to be loaded.

    `free_bytes` is the additional memory. It is assigned to pinned or recently read shards in the
    given order. Each shard that fits has its `fits_in_more` field set to True.
    """
    for row in ranked:
        is_wanted = row.is_pinned or row.reads_per_hour >= policy.MIN_READS_PER_HOUR
        if not row.is_hot and is_wanted and row.bytes <= free_bytes:
            free_bytes -= row.bytes
            yield replace(row, fits_in_more=True)
        else:
            yield row


def _rank(row: ShardRow) -> tuple[bool, float]:
    return not row.is_pinned, -row.benefit


def _shard_rows(ledgers: Sequence[DatasetLedger], now_ns: int) -> list[ShardRow]:
    by_ledger = [list(_with_guarantee(ledger)) for ledger in ledgers]
    evictable = (
        worth.benefit
        for shards in by_ledger
        for entry, worth, is_guaranteed in shards
        if entry.is_hot and not entry.is_pinned and not is_guaranteed
    )
    min_benefit = min(evictable, default=None)
    return [
        ShardRow(
            tenant=ledger.dataset_id.tenant,
            dataset=ledger.dataset_id.name,
            shard=entry.shard_id,
            key_column=ledger.key_column,
            lower=entry.lower,
            upper=entry.upper,
            is_hot=entry.is_hot,
            is_pinned=entry.is_pinned,
            bytes=worth.size_bytes * ledger.replicas,
            reads_per_hour=worth.reads_per_hour,
            saved_seconds_per_hour=worth.saved_ms_per_hour / 1000,
            benefit=worth.benefit,
            why=(
                _why_hot(entry, worth, is_guaranteed=is_guaranteed)
                if entry.is_hot
                else _why_cold(ledger, entry, worth, min_benefit)
            ),
            moved=entry.because,
            since_seconds=max(0.0, (now_ns - entry.since_ns) / 1e9),
        )
        for ledger, shards in zip(ledgers, by_ledger, strict=True)
        for entry, worth, is_guaranteed in shards
    ]


def _with_guarantee(ledger: DatasetLedger) -> Iterator[tuple[LedgerEntry, Worth, bool]]:
    """Yield a tuple `(entry, worth, is_guaranteed)` for each shard in the ledger.

    Pinned shards come first, and the other shards follow in descending order of benefit.
    `is_guaranteed` says whether the shard is covered by the dataset's `guaranteed_bytes`. It is
    True as long as the total size of the preceding hot shards is below that setting.
    """
    hot_total = 0
    shards = zip(ledger.entries, worths(ledger), strict=True)
    for entry, worth in sorted(shards, key=lambda one: (not one[0].is_pinned, -one[1].benefit)):
        yield entry, worth, hot_total < ledger.guaranteed_bytes
        hot_total += worth.size_bytes if entry.is_hot else 0


def _why_hot(entry: LedgerEntry, worth: Worth, *, is_guaranteed: bool) -> str:
    if entry.is_pinned:
        return "pinned"
    if is_guaranteed:
        return "guaranteed"
    if worth.reads_per_hour < policy.MIN_READS_PER_HOUR:
        return "not read: among the first to be evicted"
    return f"saves {format_number(worth.saved_ms_per_hour / 1000)} s per hour"


def _why_cold(
    ledger: DatasetLedger, entry: LedgerEntry, worth: Worth, min_benefit: float | None
) -> str:
    if not entry.is_pinned and worth.reads_per_hour < policy.MIN_READS_PER_HOUR:
        return "not read"
    if ledger.held_up:
        return "its dataset's moves are paused"
    if entry.is_pinned or min_benefit is None:
        return (
            "pinned, but there is not enough memory"
            if entry.is_pinned
            else "no shard can be evicted for it"
        )
    if worth.benefit <= policy.MARGIN * min_benefit:
        return f"needs a benefit above {format_number(policy.MARGIN * min_benefit)}"
    gain = worth.saved_ms_per_hour * (1 - min_benefit / worth.benefit)
    if gain * policy.PAYBACK_HOURS <= worth.load_ms:
        return f"would not repay its load time within {policy.PAYBACK_HOURS:g} h"
    return "waiting for enough shards of lower benefit on its hosts, or for turnover_per_hour"


def _dataset_row(ledger: DatasetLedger, shards: Sequence[ShardRow]) -> ResidencyRow:
    hot = [row for row in shards if row.is_hot]
    more = [row for row in shards if row.fits_in_more]
    reads = sum(row.reads_per_hour for row in shards)
    short = ledger.guaranteed_bytes * ledger.replicas - sum(row.bytes for row in hot)
    return ResidencyRow(
        tenant=ledger.dataset_id.tenant,
        dataset=ledger.dataset_id.name,
        shards=len(shards),
        shards_hot=len(hot),
        bytes=sum(row.bytes for row in shards),
        hot_bytes=sum(row.bytes for row in hot),
        reads_per_hour=reads,
        hit_ratio=sum(row.reads_per_hour for row in hot) / reads if reads else None,
        saved_seconds_per_hour=sum(row.saved_seconds_per_hour for row in hot),
        more_shards=len(more),
        more_bytes=sum(row.bytes for row in more),
        more_seconds_per_hour=sum(row.saved_seconds_per_hour for row in more),
        pinned=sum(row.is_pinned for row in shards),
        pinned_cold=sum(row.is_pinned and not row.is_hot for row in shards),
        guaranteed_bytes=ledger.guaranteed_bytes,
        is_below_guarantee=any(not row.is_hot and row.bytes <= short for row in shards),
        is_measured=bool(ledger.cold.source_bytes),
        held_up=ledger.held_up,
    )
