"""Computes a shard's benefit: time saved per read × reads per hour / bytes.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from accel_dask.model.heat import DatasetLedger, HeatReport, Scanned
from accel_dask.model.ids import ShardId
from accel_dask.model.tenant import MIB
from accel_dask.scheduler_plugin.benefit.heat import decayed, heated, reads_per_hour

_GUESSED_COLD_FACTOR: Final = 3.0
"""How many times slower a cold read is assumed to be than a read from memory.

The assumption is used until a cold read has been measured.
"""
_GUESSED_COLD_MS_PER_BYTE: Final = 2.0 / MIB
_GUESSED_LOAD_MS_PER_BYTE: Final = 30.0 / MIB
_MIN_SAVED_FRACTION: Final = 0.25
"""Keeping a shard in memory is assumed to save at least this fraction of a cold read's time.

A minimum is needed because measurements can understate the savings. For example, the expensive
queries may happen to read from memory while the cheap queries read cold shards.
"""
_OLDER_WEIGHT: Final = 0.9
"""Older read timings are multiplied by this weight whenever new timings are added."""


class Worth(NamedTuple):
    """The costs and benefits of keeping one shard in memory."""

    reads_per_hour: float
    saved_ms_per_hour: float
    size_bytes: int
    """The size of one replica, either measured or estimated from the dataset's other shards."""
    load_ms: float
    """Time to load all replicas."""
    benefit: float
    """The seconds of query time saved per hour, for each GiB that the shard's replicas use."""


def with_reports(
    ledger: DatasetLedger, reports: Sequence[HeatReport], now_ns: int
) -> DatasetLedger:
    """Return `ledger` updated with the reads and timings in the gateways' `reports`.

    The existing read counts are first decayed to the time `now_ns`.
    """
    seconds = max(0.0, (now_ns - ledger.at_ns) / 1e9)
    reads: Counter[ShardId] = Counter()
    for report in reports:
        reads.update(report.reads)
    heat = decayed(ledger.heat, seconds)
    for index, entry in enumerate(ledger.entries):
        count = reads.get(entry.shard_id, 0) + sum(map(reads.__getitem__, entry.formerly))
        if count:
            heat[index] = heated(heat[index], count)
    return replace(
        ledger,
        at_ns=now_ns,
        observed_seconds=ledger.observed_seconds + seconds,
        heat=tuple(heat),
        hot=_blended(ledger.hot, sum((report.hot for report in reports), Scanned())),
        cold=_blended(ledger.cold, sum((report.cold for report in reports), Scanned())),
    )


def _blended(older: Scanned, newer: Scanned) -> Scanned:
    """Combine older read timings with newer ones, giving the older ones less weight.

    Timings do not decay over time. They lose weight only when newer timings arrive. This preserves
    the timings of cold reads, which cannot be measured while all shards are in memory.
    """
    if not newer.source_bytes:
        return older
    return Scanned(older.ms * _OLDER_WEIGHT, older.source_bytes * _OLDER_WEIGHT) + newer


def growth_of(ledger: DatasetLedger) -> float:
    """Return the size ratio of the dataset's shard files to their source files."""
    built = [entry for entry in ledger.entries if entry.file_bytes and entry.source_bytes]
    if not built:
        return ledger.growth
    return sum(entry.file_bytes for entry in built) / sum(entry.source_bytes for entry in built)


def worths(ledger: DatasetLedger) -> list[Worth]:
    """Return the costs and benefits of keeping each of the ledger's shards in memory."""
    hot = ledger.hot.ms_per_byte
    cold = ledger.cold.ms_per_byte or max(_GUESSED_COLD_FACTOR * hot, _GUESSED_COLD_MS_PER_BYTE)
    saved = max(cold - hot, _MIN_SAVED_FRACTION * cold)
    load = (ledger.loaded.ms_per_byte or _GUESSED_LOAD_MS_PER_BYTE) * ledger.replicas
    growth = growth_of(ledger)
    rates = reads_per_hour(ledger.heat, ledger.observed_seconds)
    results = []
    for entry, rate in zip(ledger.entries, rates, strict=True):
        size = entry.file_bytes or max(1, round(entry.source_bytes * growth))
        saved_ms = rate * saved * entry.source_bytes
        benefit = saved_ms / 1000 / (size * ledger.replicas / 1024 / MIB)
        results.append(Worth(rate, saved_ms, size, load * entry.source_bytes, benefit))
    return results
