"""Pass 8: which executors can run the query, whole or in parts, from memory or from files."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from accel_dask.errors import NotResident, ScanLimit
from accel_dask.model.counted import counted
from accel_dask.model.datasets.dataset import ColdPolicy
from accel_dask.model.heat import ShardReads
from accel_dask.model.ids import DatasetId
from accel_dask.model.routing import DatasetRoute, ExecutorRoute
from accel_dask.model.serving.executor import Attachment
from accel_dask.model.serving.ticket import DATA_TABLE
from accel_dask.query_planner.distribute.limits import may_skip_parts
from accel_dask.query_planner.plan import PlanContext, QueryDraft, Scan, Share, SpreadRoute

_MAX_SHARES_PER_PEER: Final = 4
_Shards = frozenset[Attachment]
_NONE: Final[_Shards] = frozenset()


def route(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Find the executors that have every shard of the query attached. If there is none, choose
    one that answers and peers that give it what it lacks. What no hot executor has is read cold,
    where its dataset allows it; cold executors also stand in, last of all, for hot ones.

    Raises:
        NotResident: a shard is on no executor, and may or can not be read cold now.
        ScanLimit: more must be read cold than the tenant may.
    """
    scene = _scene(draft, context)
    if not scene.hot and not scene.cold:
        message = "".join(f"; {_why_missing(dataset)}" for dataset in scene.routes.values())
        raise NotResident(f"tenant {context.tenant} has no executor at the moment{message}")
    able = scene.able(scene.hot)
    if able:
        reason = (
            f"hot: {_named(draft.scans) or 'no table'} on {len(able)} of {len(scene.hot)} "
            f"executors of tenant {context.tenant}"
        )
        candidates = (*able, *scene.stand_ins(scene.wanted))
        return replace(draft, candidates=candidates, reasons=(*draft.reasons, reason))
    missing = scene.wanted - scene.hot_shards
    try:
        _check_cold(scene, missing, context)
    except ScanLimit as error:
        error.reads = tuple(shard_reads(draft.scans, missing, context).values())
        raise
    reasons = (*draft.reasons, *_cold_reasons(scene, missing))
    if missing == scene.wanted and (able := scene.able(scene.cold)):
        return replace(draft, candidates=tuple(able), cold=missing, reasons=reasons)
    # With a LIMIT, another coordinator may find enough rows without the executors to avoid.
    avoid = context.avoid if context.avoid and may_skip_parts(draft) else frozenset()
    spread = _spread(scene, missing, avoid)
    peers = len({share.executors[0].address for share in spread.shares})
    reason = (
        f"hot: no single executor of tenant {context.tenant} has all of {_named(draft.scans)}; "
        f"{spread.coordinator.worker}/{spread.coordinator.generation} asks "
        f"{counted(peers, 'other')}"
    )
    return replace(draft, spread=spread, cold=missing, reasons=(*reasons, reason))


def shard_reads(
    scans: Iterable[Scan], cold: _Shards, context: PlanContext
) -> dict[DatasetId, ShardReads]:
    """What `scans` read of each dataset that may be read cold."""
    sizes: dict[DatasetId, dict[Attachment, int]] = {}
    for scan in scans:
        if scan.route.cold is ColdPolicy.ALLOW:
            # A scan of a rollup has the rollup's sizes.
            rows = replace(scan, route=context.routing.datasets[scan.route.dataset_id])
            sizes.setdefault(scan.route.dataset_id, {}).update(
                (attached, shard.source_bytes) for attached, shard in rows.attachments.items()
            )
    return {
        dataset: ShardReads(
            dataset_id=dataset,
            shards=tuple(attached.shard_id for attached in read),
            source_bytes=sum(read.values()),
            cold_bytes=sum(size for attached, size in read.items() if attached in cold),
        )
        for dataset, read in sizes.items()
    }


@dataclass(frozen=True, slots=True)
class _Scene:
    """What the query reads, and who has it."""

    needed: dict[DatasetId, _Shards]
    """What it reads of each dataset."""
    wanted: _Shards
    routes: dict[DatasetId, DatasetRoute]
    sizes: dict[Attachment, int]
    """Bytes of the source's files."""
    hot: list[ExecutorRoute]
    """In the order to try them, as `cold`."""
    cold: list[ExecutorRoute]
    held: dict[str, _Shards]
    """Shards of what is wanted that each executor has, by its address."""
    max_cold_bytes: int

    @property
    def hot_shards(self) -> _Shards:
        return _NONE.union(*(self.held[executor.address] for executor in self.hot))

    @property
    def cold_shards(self) -> _Shards:
        return _NONE.union(*(self.held[executor.address] for executor in self.cold))

    def able(self, executors: Iterable[ExecutorRoute]) -> list[ExecutorRoute]:
        """Executors that have everything."""
        return [executor for executor in executors if self.wanted <= self.held[executor.address]]

    def bytes_of(self, shards: Iterable[Attachment]) -> int:
        return sum(self.sizes[shard] for shard in shards)

    def stand_ins(self, shards: _Shards) -> tuple[ExecutorRoute, ...]:
        """Cold executors that can read all of `shards`, if the tenant may."""
        if not self.cold or self.bytes_of(shards) > self.max_cold_bytes:
            return ()
        return tuple(executor for executor in self.cold if shards <= self.held[executor.address])


def _scene(draft: QueryDraft, context: PlanContext) -> _Scene:
    routes = {scan.route.dataset_id: scan.route for scan in draft.scans}
    needed: dict[DatasetId, set[Attachment]] = {dataset: set() for dataset in routes}
    sizes: dict[Attachment, int] = {}
    hot_only: set[Attachment] = set()
    for scan in draft.scans:
        found = {attached: shard.source_bytes for attached, shard in scan.attachments.items()}
        sizes |= {shard: max(size, sizes.get(shard, 0)) for shard, size in found.items()}
        needed[scan.route.dataset_id].update(found)
        if scan.route.table != DATA_TABLE:  # rollups are in shard files alone
            hot_only.update(found)
    wanted = frozenset(sizes)
    ordered = in_order(executors_of(context), context.seed)
    held = {
        executor.address: (executor.attachments & wanted)
        - (hot_only if executor.is_cold else _NONE)
        for executor in ordered
    }
    scene = _Scene(
        needed={dataset: frozenset(found) for dataset, found in needed.items()},
        wanted=wanted,
        routes=routes,
        sizes=sizes,
        hot=[executor for executor in ordered if not executor.is_cold],
        cold=[executor for executor in ordered if executor.is_cold],
        held=held,
        max_cold_bytes=context.quota.max_cold_scan_bytes,
    )
    return _without(scene, context.avoid) if context.avoid else scene


def _without(scene: _Scene, avoid: frozenset[str]) -> _Scene:
    """The scene without executors to avoid, if the others can answer."""
    others = replace(
        scene,
        hot=[executor for executor in scene.hot if executor.address not in avoid],
        cold=[executor for executor in scene.cold if executor.address not in avoid],
    )
    missing = others.wanted - others.hot_shards
    can = missing <= others.cold_shards and others.bytes_of(missing) <= others.max_cold_bytes
    return others if can and (others.hot or others.cold) else scene


def executors_of(context: PlanContext) -> tuple[ExecutorRoute, ...]:
    """All of the tenant's."""
    known = {
        (executor.worker, executor.generation): executor
        for dataset in context.routing.datasets_of(context.tenant)
        for executor in dataset.executors
    }
    return tuple(known.values())


def in_order(executors: Iterable[ExecutorRoute], seed: str) -> list[ExecutorRoute]:
    """Rendezvous order: each seed prefers another executor, and keeps to it. Of one host, the
    newest generation first."""

    def rank(executor: ExecutorRoute) -> bytes:
        chosen = hashlib.sha256(f"{seed}|{executor.worker}".encode()).digest()
        return chosen + (2**63 - executor.generation).to_bytes(8)

    return sorted(executors, key=rank)


def _named(scans: tuple[Scan, ...]) -> str:
    used = {scan.route.dataset_id: scan.route.epoch for scan in scans}
    return ", ".join(f"{dataset}@{epoch}" for dataset, epoch in used.items())


def _why_missing(dataset: DatasetRoute) -> str:
    return (
        f"{dataset.dataset_id}@{dataset.epoch}: {dataset.missing_because or 'it is being started'}"
    )


def _check_cold(scene: _Scene, missing: _Shards, context: PlanContext) -> None:
    """Whether all that no hot executor has may and can be read cold.

    Raises:
        NotResident, ScanLimit: as `route`.
    """
    absent = missing - scene.cold_shards
    for dataset, wanted in scene.needed.items():
        if wanted & absent:
            dataset_route = scene.routes[dataset]
            way_out = (
                "no cold executor reads them either"
                if dataset_route.cold is ColdPolicy.ALLOW
                else 'declared with cold = "allow", they would be read from the source\'s files'
            )
            raise NotResident(
                f"{len(wanted & absent)} of the {len(wanted)} shards of "
                f"{dataset}@{dataset_route.epoch} "
                f"that the query reads are on no executor of tenant {context.tenant} at the "
                f"moment; {way_out}. {_why_missing(dataset_route)}"
            )
    size = scene.bytes_of(missing)
    if size <= scene.max_cold_bytes:
        return
    lasting = [
        attached
        for dataset, wanted in scene.needed.items()
        for attached in wanted & missing
        if attached.shard_id in scene.routes[dataset].cold_shards
    ]
    largest = max(scene.needed, key=lambda dataset: scene.bytes_of(scene.needed[dataset] & missing))
    message = (
        f"{len(missing)} shards that the query reads, most of them of {largest}, are not in memory "
        f"{{}}and would have to be read from {size:,} bytes of the source's files; the limit of "
        f"tenant {context.tenant} is {scene.max_cold_bytes:,} (max_cold_scan_bytes)"
    )
    if scene.bytes_of(lasting) > scene.max_cold_bytes:
        raise ScanLimit(
            f"{message.format('')}; filter by a column that the table is sorted by, or hold more "
            "of it in memory"
        )
    raise NotResident(f"{message.format('at the moment ')}; try again")


def _cold_reasons(scene: _Scene, missing: _Shards) -> Iterable[str]:
    """What is read cold and why, a sentence a dataset."""
    for dataset, wanted in scene.needed.items():
        cold = wanted & missing
        if not cold:
            continue
        dataset_route = scene.routes[dataset]
        lasting = sum(1 for attached in cold if attached.shard_id in dataset_route.cold_shards)
        why = []
        if lasting:
            why.append(f"{lasting} stay at the source: {dataset_route.cold_because}")
        if len(cold) > lasting:
            why.append(f"{len(cold) - lasting} are on no hot executor at the moment")
        yield (
            f"cold: {len(cold)} of the {len(wanted)} shards of {dataset}@{dataset_route.epoch}, "
            f"{scene.bytes_of(cold):,} bytes of files ({'; '.join(why)})"
        )


def _spread(scene: _Scene, missing: _Shards, avoid: frozenset[str]) -> SpreadRoute:
    """The coordinator that needs the fewest peers, then has the most itself. Hot executors
    coordinate if they have anything, and those to `avoid` only if no other can."""
    executors = scene.hot if missing != scene.wanted else [*scene.cold, *scene.hot]
    best: tuple[tuple[bool, int, int], ExecutorRoute, list[ExecutorRoute]] | None = None
    for coordinator in executors:
        lacking = scene.wanted - scene.held[coordinator.address]
        peers = [
            *_cover(lacking - missing, scene.held, _but(scene.hot, coordinator)),
            *_cover(lacking & missing, scene.held, _but(scene.cold, coordinator)),
        ]
        rank = (coordinator.address in avoid, len(peers), len(lacking))
        if best is None or rank < best[0]:
            best = (rank, coordinator, peers)
    assert best is not None
    _, coordinator, peers = best
    everywhere = _everywhere(scene, missing, coordinator, peers)
    whole = _NONE.union(*(scene.needed[dataset] for dataset in everywhere))
    lacking = scene.wanted - scene.held[coordinator.address]
    return SpreadRoute(
        coordinator=coordinator,
        shares=_all_shares(scene, lacking, missing, whole, _but(peers, coordinator), coordinator),
        everywhere=everywhere,
    )


def _but(executors: list[ExecutorRoute], excluded: ExecutorRoute) -> list[ExecutorRoute]:
    return [other for other in executors if other is not excluded]


def _cover(
    missing: _Shards, held: dict[str, _Shards], others: list[ExecutorRoute]
) -> list[ExecutorRoute]:
    """Few executors that have all that is missing: whoever has most of the rest, each time."""
    chosen = []
    while missing:
        peer = max(others, key=lambda executor: len(missing & held[executor.address]))
        chosen.append(peer)
        missing -= held[peer.address]
    return chosen


def _everywhere(
    scene: _Scene, missing: _Shards, coordinator: ExecutorRoute, peers: list[ExecutorRoute]
) -> frozenset[DatasetId]:
    """Datasets that every executor involved has, for joins. A cold one reads them anew, so there
    only as much as the tenant may read cold."""
    common = [
        dataset
        for dataset, shards in scene.needed.items()
        if all(shards <= scene.held[peer.address] for peer in (coordinator, *peers))
    ]
    cold_peers = sum(peer.is_cold for peer in peers)
    left = scene.max_cold_bytes - scene.bytes_of(missing)
    chosen = []
    for dataset in sorted(common, key=lambda dataset: scene.bytes_of(scene.needed[dataset])):
        left -= cold_peers * scene.bytes_of(scene.needed[dataset])
        if not cold_peers or left >= 0:
            chosen.append(dataset)
    return frozenset(chosen)


def _all_shares(
    scene: _Scene,
    lacking: _Shards,
    missing: _Shards,
    whole: _Shards,
    peers: list[ExecutorRoute],
    coordinator: ExecutorRoute,
) -> tuple[Share, ...]:
    """Hot shares, for which cold executors stand in last, and cold ones."""
    held = scene.held
    hot_able = [
        executor for executor in _but(scene.hot, coordinator) if whole <= held[executor.address]
    ]
    cold_able = [
        executor for executor in _but(scene.cold, coordinator) if whole <= held[executor.address]
    ]
    hot_peers = [peer for peer in peers if not peer.is_cold]
    cold_peers = [peer for peer in peers if peer.is_cold]
    hot = _shares(lacking - missing, held, hot_peers, hot_able)
    with_stand_ins = (
        replace(share, executors=(*share.executors, *scene.stand_ins(share.shards | whole)))
        for share in hot
    )
    return (*with_stand_ins, *_shares(lacking & missing, held, cold_peers, cold_able))


def _shares(
    missing: _Shards,
    held: dict[str, _Shards],
    peers: list[ExecutorRoute],
    able: list[ExecutorRoute],
) -> tuple[Share, ...]:
    """A share per peer, or several where its shards have their other replicas on different
    executors, so that each share has someone else to turn to."""
    shares: list[Share] = []
    for peer in peers:
        mine = missing & held[peer.address]
        missing -= mine
        by_holders: dict[tuple[str, ...], set[Attachment]] = {}
        for shard in mine:
            holders = tuple(
                executor.address for executor in able if shard in held[executor.address]
            )
            by_holders.setdefault(holders, set()).add(shard)
        if len(by_holders) > _MAX_SHARES_PER_PEER:
            common = set.intersection(*(set(holders) for holders in by_holders))
            by_holders = {tuple(common): set(mine)}
        for holders, shards in sorted(by_holders.items()):
            rest = [
                executor
                for executor in able
                if executor is not peer and executor.address in holders
            ]
            shares.append(Share(shards=frozenset(shards), executors=(peer, *rest)))
    return tuple(shares)
