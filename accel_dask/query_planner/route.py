"""Chooses the query's executors, and the shards to read from source files."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Hashable, Iterable, Sequence, Sized
from itertools import islice
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from accel_dask.errors import NotResident, ScanLimit
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.heat import ShardReads
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute, ExecutorRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.query_planner.plan import Assignment, Notes, PlanContext, ShardGroup, SpreadRoute
from accel_dask.sql.bind.scans import Scan

_MAX_GROUPS_PER_PEER: Final = 4
_Shards = frozenset[Attachment]
_NONE: Final[_Shards] = frozenset()
_ATTACHMENTS: Final = attrgetter("attachments")


def route(
    scans: Sequence[Scan], context: PlanContext, seed: str, may_skip_parts: Callable[[], bool]
) -> Assignment:
    """Choose the executors that run a query.

    The first choice is a single executor that has all required shards in memory. If there is none,
    one executor coordinates the query, and other executors supply the remaining shards. If a shard
    is not in memory and its dataset allows cold reads, the shard is read from the source files.
    Such a cold read is also the last resort when executors fail.

    Queries with the same `seed` prefer the same executors. `may_skip_parts` returns whether a LIMIT
    can end the query before all executors have responded.

    Raises:
        NotResident: If no executor has a shard, and a cold read is not currently possible.
        ScanLimit: If the cold read would exceed the tenant's limit.
    """
    executors = in_order(context.routing.routes_of(context.tenant).executors, seed)
    required = _NONE.union(*map(_ATTACHMENTS, scans))
    capable = []
    for one in executors:
        if context.avoid or one.is_cold or one.is_unreachable:
            break
        if required <= one.attachments:
            capable.append(one)
    else:
        if capable:
            return Assignment(tuple(capable), reasons=_hot(scans, capable, executors, context))
    placement = _placement(scans, required, executors, context)
    if not placement.hot and not placement.cold:
        message = "".join(f"; {_why_missing(dataset)}" for dataset in placement.routes.values())
        raise NotResident(f"Tenant {context.tenant} has no executor at the moment{message}.")
    capable = placement.capable(placement.hot)
    if capable:
        candidates = (*capable, *placement.cold_substitutes(placement.required))
        return Assignment(candidates, reasons=_hot(scans, capable, placement.hot, context))
    missing = placement.required - placement.hot_shards
    try:
        if missing:
            _check_cold(placement, missing, context)
    except ScanLimit as error:
        error.reads = tuple(shard_reads(scans, missing).values())
        raise
    reasons = Notes(lambda: _cold_reasons(placement, missing))
    if missing == placement.required and (capable := placement.capable(placement.cold)):
        return Assignment(tuple(capable), cold=missing, reasons=reasons)
    # With a LIMIT, the query may find enough rows without the executors that just failed, so prefer
    # a coordinator that is not one of them.
    failed = context.avoid | _unreachable(placement.hot)
    avoid = failed if failed and may_skip_parts() else frozenset()
    whole, splits_bucket = _with_whole_buckets(placement, scans)
    spread = replace(_spread(whole, missing, avoid), splits_bucket=splits_bucket)
    notes = Notes(lambda: [*reasons, _coordinated(scans, spread, context)])
    return Assignment(spread=spread, cold=missing, reasons=notes)


def _coordinated(scans: Sequence[Scan], spread: SpreadRoute, context: PlanContext) -> str:
    peers = len({group.executors[0].address for group in spread.groups})
    return (
        f"hot: no single executor of tenant {context.tenant} has all of {_named(scans)}; "
        f"{spread.coordinator.worker}/{spread.coordinator.generation} coordinates "
        f"{counted(peers, 'peer')}"
    )


def _hot(scans: Sequence[Scan], capable: Sized, hot: Sized, context: PlanContext) -> Notes:
    note = "hot: {} on {} of {} executors of tenant {}".format
    tenant = context.tenant
    return Notes(lambda: [note(_named(scans) or "no table", len(capable), len(hot), tenant)])


def shard_reads(scans: Iterable[Scan], cold: _Shards) -> dict[DatasetId, ShardReads]:
    """Return the shards in `scans` by dataset, omitting datasets that forbid cold reads."""
    sizes: dict[DatasetId, dict[Attachment, int]] = {}
    for scan in scans:
        if scan.route.cold is ColdPolicy.ALLOW:
            # Reading a rollup file is no reason to keep its base shard in memory.
            rollups = () if scan.route.table == DATA_TABLE else scan.route.shards
            files = {shard.shard_id for shard in rollups}
            for attached, shard in scan.attachments.items():
                if attached.shard_id not in files:
                    sizes.setdefault(scan.route.dataset_id, {})[attached] = shard.source_bytes
    return {
        dataset: ShardReads(
            dataset_id=dataset,
            shards=tuple(attached.shard_id for attached in read),
            source_bytes=sum(read.values()),
            cold_bytes=sum(size for attached, size in read.items() if attached in cold),
        )
        for dataset, read in sizes.items()
    }


class _Placement(Struct, frozen=True):
    """The shards that a query reads and the executors that have them."""

    needed: dict[DatasetId, _Shards]
    """The required shards of each dataset."""
    required: _Shards
    routes: dict[DatasetId, DatasetRoute]
    summaries: dict[Attachment, ShardSummary]
    hot: list[ExecutorRoute]
    """The executors that read from memory, in order of preference.

    `cold` lists the executors that read from source files, also in order of preference.
    """
    cold: list[ExecutorRoute]
    attached: dict[str, _Shards]
    """For each executor address, the required shards that are on that executor."""
    max_cold_bytes: int

    @property
    def hot_shards(self) -> _Shards:
        return _NONE.union(*(self.attached[executor.address] for executor in self.hot))

    @property
    def cold_shards(self) -> _Shards:
        return _NONE.union(*(self.attached[executor.address] for executor in self.cold))

    def capable(self, executors: Iterable[ExecutorRoute]) -> list[ExecutorRoute]:
        """Return those `executors` that have all required shards."""
        return [
            executor for executor in executors if self.required <= self.attached[executor.address]
        ]

    def bytes_of(self, shards: Iterable[Attachment]) -> int:
        return sum([self.summaries[shard].source_bytes for shard in shards])

    def cold_substitutes(self, shards: _Shards) -> tuple[ExecutorRoute, ...]:
        """Return the executors that can read all of `shards` from the source files.

        The result is empty if that read would exceed `max_cold_scan_bytes`.
        """
        if not self.cold or self.bytes_of(shards) > self.max_cold_bytes:
            return ()
        return tuple(
            executor for executor in self.cold if shards <= self.attached[executor.address]
        )


def _placement(
    scans: Sequence[Scan], required: _Shards, ordered: list[ExecutorRoute], context: PlanContext
) -> _Placement:
    placement = _Placement({}, required, {}, {}, [], [], {}, context.quota.max_cold_scan_bytes)
    rollup_files: set[Attachment] = set()
    for scan in scans:
        dataset = scan.route.dataset_id
        placement.routes[dataset] = scan.route
        placement.needed[dataset] = placement.needed.get(dataset, _NONE).union(scan.attachments)
        placement.summaries.update(scan.attachments)
        if scan.route.table != DATA_TABLE:  # The shards of the edges come last.
            rollup_files.update(islice(scan.attachments, len(scan.shards)))
    for executor in ordered:
        attached = executor.attachments & required
        if executor.is_cold:
            placement.cold.append(executor)
            attached -= rollup_files
        else:
            placement.hot.append(executor)
        placement.attached[executor.address] = attached
    for avoid in (_unreachable(ordered), context.avoid):
        placement = _without(placement, avoid) if avoid else placement
    return placement


def _unreachable(executors: Iterable[ExecutorRoute]) -> frozenset[str]:
    return frozenset(executor.address for executor in executors if executor.is_unreachable)


def _without(placement: _Placement, avoid: frozenset[str]) -> _Placement:
    """Return `placement` without the executors in `avoid`.

    If the remaining executors could not run the query, return `placement` unchanged.
    """
    others = replace(
        placement,
        hot=[executor for executor in placement.hot if executor.address not in avoid],
        cold=[executor for executor in placement.cold if executor.address not in avoid],
    )
    missing = others.required - others.hot_shards
    can = missing <= others.cold_shards and others.bytes_of(missing) <= others.max_cold_bytes
    return others if can and (others.hot or others.cold) else placement


def in_order(executors: Sequence[ExecutorRoute], seed: str) -> list[ExecutorRoute]:
    """Sort executors by rendezvous hashing. The same seed always puts the same host first.

    Among the executors of one host, the most recently started one (the highest generation) comes
    first. Unreachable executors come last.
    """

    def rank(executor: ExecutorRoute) -> bytes:
        chosen = hashlib.sha256(f"{seed}|{executor.worker}".encode()).digest()
        return bytes([executor.is_unreachable]) + chosen + (2**63 - executor.generation).to_bytes(8)

    return sorted(executors, key=rank) if len(executors) > 1 else list(executors)


def _named(scans: Sequence[Scan]) -> str:
    used = {scan.route.dataset_id: scan.route.epoch for scan in scans}
    return ", ".join(f"{dataset}@{epoch}" for dataset, epoch in used.items())


def _why_missing(dataset: DatasetRoute) -> str:
    return (
        f"{dataset.dataset_id}@{dataset.epoch}: "
        f"{dataset.missing_because or 'its executor is starting'}"
    )


def _check_cold(placement: _Placement, missing: _Shards, context: PlanContext) -> None:
    """Check that the `missing` shards, which are not in memory, can be read from the source files.

    Raises:
        NotResident, ScanLimit: See `route`.
    """
    absent = missing - placement.cold_shards
    for dataset, required in placement.needed.items():
        if required & absent:
            dataset_route = placement.routes[dataset]
            remedy = (
                "No cold executor can read them either"
                if dataset_route.cold is ColdPolicy.ALLOW
                else 'Set cold = "allow" to read them from the source files'
            )
            raise NotResident(
                f"The query needs {len(required)} shards of {dataset}@{dataset_route.epoch}, "
                f"but {len(required & absent)} of them are missing from the executors of tenant "
                f"{context.tenant} at the moment ({_why_missing(dataset_route)}). {remedy}."
            )
    size = placement.bytes_of(missing)
    if size <= placement.max_cold_bytes:
        return
    permanent = [
        attached
        for dataset, required in placement.needed.items()
        for attached in required & missing
        if attached.shard_id in placement.routes[dataset].cold_shards
    ]
    largest = max(
        placement.needed,
        key=lambda dataset: placement.bytes_of(placement.needed[dataset] & missing),
    )
    message = (
        f"{len(missing)} shards that the query reads, mostly of {largest}, are {{}}not in "
        f"memory. Reading them from the source would scan {size:,} bytes, but the limit of "
        f"tenant {context.tenant} is {placement.max_cold_bytes:,} (max_cold_scan_bytes)."
    )
    if placement.bytes_of(permanent) > placement.max_cold_bytes:
        raise ScanLimit(
            f"{message.format('')} Filter on a column that the table is sorted by, or load more "
            "of the table into memory."
        )
    raise NotResident(f"{message.format('temporarily ')} Retry later.")


def _cold_reasons(placement: _Placement, missing: _Shards) -> Iterable[str]:
    """Yield a note for each dataset with cold reads, saying how many shards are cold and why."""
    for dataset, required in placement.needed.items():
        cold = required & missing
        if not cold:
            continue
        dataset_route = placement.routes[dataset]
        permanent = sum(1 for attached in cold if attached.shard_id in dataset_route.cold_shards)
        why = []
        if permanent:
            why.append(f"{permanent} stay at the source: {dataset_route.cold_because}")
        if len(cold) > permanent:
            why.append(f"{len(cold) - permanent} are on no hot executor at the moment")
        yield (
            f"cold: {len(cold)} of the {len(required)} shards of {dataset}@{dataset_route.epoch}, "
            f"{placement.bytes_of(cold):,} bytes of files ({'; '.join(why)})"
        )


def _with_whole_buckets(placement: _Placement, scans: Sequence[Scan]) -> tuple[_Placement, bool]:
    """Return `placement` without the shards of buckets that their executors have only in part.

    One executor then reads each bucket of all colocated tables, even while the bucket moves to
    another host. A bucket that no executor has in full stays as it is. Also return whether there
    is such a bucket.
    """
    attached, hot = dict(placement.attached), [one.address for one in placement.hot]
    buckets: dict[Hashable, set[Attachment]] = {}
    for scan in scans:
        by_key, needed = scan.route.distribution, placement.needed[scan.route.dataset_id]
        if by_key is not None and not all(needed <= attached[address] for address in hot):
            for file, shard in scan.attachments.items():
                buckets.setdefault((by_key.colocation_group, shard.bucket), set()).add(file)
    is_split = False
    for files in buckets.values():
        partial = [address for address in hot if not files <= attached[address]]
        is_split |= len(partial) == len(hot)
        for address in partial if len(partial) < len(hot) else ():
            attached[address] -= files
    return replace(placement, attached=attached), is_split


def _spread(placement: _Placement, missing: _Shards, avoid: frozenset[str]) -> SpreadRoute:
    """Choose the coordinator of a distributed query, and the executors for the other shards.

    The executor that needs the fewest other executors becomes the coordinator. In a tie, the
    executor with the most shards is chosen. A cold executor, which reads source files, is chosen
    only if none of the required shards is in memory. Executors in `avoid` are the last resort.
    """
    executors = (
        placement.hot if missing != placement.required else [*placement.cold, *placement.hot]
    )
    required, attached = placement.required, placement.attached
    best: tuple[ExecutorRoute, list[ExecutorRoute]] | None = None
    preferred = [one for one in executors if one.address not in avoid] or executors
    most = max(map(len, attached.values()))
    for coordinator in sorted(preferred, key=lambda one: -len(attached[one.address])):
        lacking = required - attached[coordinator.address]
        if best is not None and len(lacking) > (len(best[1]) - 1) * most:
            break  # Fewer peers cannot have that many shards.
        peers = _cover(lacking - missing, attached, placement.hot)
        peers += _cover(lacking & missing, attached, placement.cold)
        if best is None or len(peers) < len(best[1]):
            best = coordinator, peers
    assert best is not None
    coordinator, peers = best
    everywhere = _everywhere(placement, missing, coordinator, peers)
    whole = _NONE.union(*(placement.needed[dataset] for dataset in everywhere))
    lacking = placement.required - placement.attached[coordinator.address]
    return SpreadRoute(
        coordinator=coordinator,
        groups=_all_groups(placement, lacking, missing, whole, peers, coordinator),
        everywhere=everywhere,
    )


def _cover(
    missing: _Shards, attached: dict[str, _Shards], others: list[ExecutorRoute]
) -> list[ExecutorRoute]:
    """Greedily choose a small set of executors that together have all `missing` shards."""
    chosen = []
    while missing:
        peer = max(others, key=lambda executor: len(missing & attached[executor.address]))
        chosen.append(peer)
        missing -= attached[peer.address]
    return chosen


def _everywhere(
    placement: _Placement, missing: _Shards, coordinator: ExecutorRoute, peers: list[ExecutorRoute]
) -> frozenset[DatasetId]:
    """Return the datasets for which the coordinator and all `peers` have every required shard.

    Such a dataset can be joined locally on each executor. However, each cold executor must then
    read its own copy of the dataset from the source files. The dataset is omitted if these extra
    reads would exceed `max_cold_scan_bytes`.
    """
    shared = placement.attached[coordinator.address].intersection(
        *[placement.attached[peer.address] for peer in peers]
    )
    common = [dataset for dataset, shards in placement.needed.items() if shards <= shared]
    cold_peers = sum(peer.is_cold for peer in peers) if missing else 0
    if not cold_peers:
        return frozenset(common)
    left = placement.max_cold_bytes - placement.bytes_of(missing)
    chosen = []
    for dataset in sorted(
        common, key=lambda dataset: placement.bytes_of(placement.needed[dataset])
    ):
        left -= cold_peers * placement.bytes_of(placement.needed[dataset])
        if left >= 0:
            chosen.append(dataset)
    return frozenset(chosen)


def _all_groups(
    placement: _Placement,
    lacking: _Shards,
    missing: _Shards,
    whole: _Shards,
    peers: list[ExecutorRoute],
    coordinator: ExecutorRoute,
) -> tuple[ShardGroup, ...]:
    """Group the shards that the coordinator lacks, and assign each group to other executors.

    A shard in memory is assigned to the executors that have it. If they all fail and cold reads
    are possible, it is read from the source files. The shards in `missing` are not in memory, so
    they are assigned to executors that read source files. Every chosen executor must also have the
    shards in `whole`.
    """
    attached = placement.attached

    def groups(shards: _Shards, executors: list[ExecutorRoute]) -> tuple[ShardGroup, ...]:
        others = {
            one.address: one
            for one in executors
            if one is not coordinator and whole <= attached[one.address]
        }
        return _groups(shards, attached, [one for one in peers if one.address in others], others)

    hot = groups(lacking - missing, placement.hot)
    if not placement.cold:
        return hot
    with_substitutes = (
        replace(
            group, executors=(*group.executors, *placement.cold_substitutes(group.shards | whole))
        )
        for group in hot
    )
    return (*with_substitutes, *groups(lacking & missing, placement.cold))


def _groups(
    missing: _Shards,
    attached: dict[str, _Shards],
    peers: list[ExecutorRoute],
    capable: dict[str, ExecutorRoute],
) -> tuple[ShardGroup, ...]:
    """Assign the `missing` shards to the executors in `peers`, with one `ShardGroup` per group.

    The shards of each peer are grouped by which of the `capable` executors also have them. If the
    peer fails, any of those executors can then read the whole group in its place.
    """
    groups: list[ShardGroup] = []
    for peer in peers:
        peer_shards = missing & attached[peer.address]
        missing -= peer_shards
        by_holders: dict[tuple[str, ...], _Shards] = {(): peer_shards} if peer_shards else {}
        for address in capable:
            if not peer_shards.isdisjoint(held := attached[address]):
                by_holders = {
                    key: part
                    for holders, shards in by_holders.items()
                    for key, part in (
                        ((*holders, address), shards & held),
                        (holders, shards - held),
                    )
                    if part
                }
        if len(by_holders) > _MAX_GROUPS_PER_PEER:
            common = [address for address in capable if peer_shards <= attached[address]]
            by_holders = {tuple(common): peer_shards}
        for holders, shards in sorted(by_holders.items()):
            rest = [capable[address] for address in holders if address != peer.address]
            groups.append(ShardGroup(shards=shards, executors=(peer, *rest)))
    return tuple(groups)
