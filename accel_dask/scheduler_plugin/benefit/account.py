"""One tenant's ledgers, and the moves that are under way for it. No I/O and no clock."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit
from accel_dask.model.datasets.dataset import ColdPolicy, Dataset
from accel_dask.model.datasets.epoch import Epoch, EpochState, ShardSummary
from accel_dask.model.heat import DatasetLedger, HeatReport
from accel_dask.model.ids import DatasetId, ShardId, TenantId
from accel_dask.model.serving.placement import Placement
from accel_dask.scheduler_plugin.benefit import moves, policy, survey
from accel_dask.scheduler_plugin.benefit.explain import reasons_of
from accel_dask.scheduler_plugin.benefit.ledgers import Served, followed, served
from accel_dask.scheduler_plugin.benefit.policy import Move, Shard, Turnover
from accel_dask.scheduler_plugin.benefit.worth import with_reports
from accel_dask.scheduler_plugin.round import Round

_MOST_SECONDS: Final = 120.0
"""Moves that are not through by then are decided anew."""


@dataclass(slots=True)
class Batch:
    """The moves of one decision."""

    started: float
    is_for_publish: bool
    evicted: dict[DatasetId, list[Shard]] = field(default_factory=dict)
    admitted: dict[DatasetId, list[Shard]] = field(default_factory=dict)
    decided_on: dict[DatasetId, Served] = field(default_factory=dict)
    is_checked: bool = False
    """Whether the source was found to have the files of all these shards."""

    def shards(self, dataset: DatasetId) -> frozenset[ShardId]:
        both = (*self.evicted.get(dataset, ()), *self.admitted.get(dataset, ()))
        return frozenset(shard.shard_id for shard in both)


def _facts(ledger: DatasetLedger | None) -> DatasetLedger | None:
    return ledger and replace(ledger, at_ns=0, observed_seconds=0.0, heat=())


class Account:
    """`follow`, then `decide` or `make_room`; for a `batch`, `checked` and then `step`."""

    def __init__(self, tenant: TenantId) -> None:
        self.tenant: Final = tenant
        self.ledgers: dict[DatasetId, DatasetLedger] = {}
        self.batch: Batch | None = None
        self._reports: dict[DatasetId, list[HeatReport]] = {}
        self._reasons: dict[DatasetId, dict[ShardId, str]] = {}
        self._faults: dict[DatasetId, tuple[str, float, str]] = {}
        """The load plan whose files could not be found, when, and why."""
        self._turnover = Turnover()

    def hear(self, report: HeatReport) -> None:
        self._reports.setdefault(report.dataset_id, []).append(report)

    def follow(self, round_: Round) -> list[DatasetId]:
        """Bring the ledgers in step with the round's view and time, and with what was heard;
        those that have changed by more than time, or are gone."""
        view, ledgers = round_.view, {}
        for dataset in view.records(Dataset, self.tenant):
            name = dataset.dataset_id
            if (now := served(view, name)) is not None:
                reasons = self._reasons.get(name, {})
                ledger = followed(view, self.ledgers.get(name), now, reasons, round_.now_ns)
                ledger = with_reports(ledger, self._reports.get(name, ()), round_.now_ns)
                why = ledger.held_up or self._held_up(round_, now)
                ledgers[name] = replace(ledger, held_up=why)
        changed = [
            name
            for name in self.ledgers | ledgers
            if name in self._reports or _facts(self.ledgers.get(name)) != _facts(ledgers.get(name))
        ]
        self.ledgers = ledgers
        self._reports.clear()
        self._faults = {name: fault for name, fault in self._faults.items() if name in ledgers}
        if self.batch is None:
            self._reasons.clear()
        return changed

    def decide(self, round_: Round) -> None:
        """Begin the moves that are worth making, if any."""
        chosen, self._turnover = policy.decide(
            survey.shards_of(round_.view, self.tenant, self.ledgers.values()),
            survey.room_of(round_.view, self.tenant),
            self._guarantees(),
            self._turnover,
            per_hour=round_.settings.turnover_per_hour,
            now=round_.ages.now,
        )
        if chosen:
            self._begin(round_, chosen, None)

    def make_room(self, round_: Round, dataset: Dataset, needed: Sequence[ShardSummary]) -> None:
        """Begin the evictions without which a publish cannot hold `needed`, if any do that."""
        if move := self.evictions(round_.view, dataset, needed):
            self._begin(round_, [move], dataset.dataset_id)

    def evictions(
        self, view: ClusterView, dataset: Dataset, needed: Sequence[ShardSummary]
    ) -> Move | None:
        """What `make_room` would begin in `view`; None: no eviction is needed, or none helps."""
        kept = {shard.shard_id for shard in needed}
        room = survey.room_of(view, self.tenant)
        shards = [
            shard._replace(is_pinned=True) if shard.shard_id in kept else shard
            for shard in survey.shards_of(view, self.tenant, self.ledgers.values())
        ]
        for coming in survey.coming_shards(view, dataset, needed):
            move = policy.make_room(shards, room, self._guarantees(), coming)
            if move is not None:
                return move if move.evicted else None
        return None

    def checked(self, round_: Round, faults: Mapping[DatasetId, str]) -> None:
        """Go on with the batch, unless sources have `faults` with the files of its shards."""
        assert self.batch is not None
        for name, fault in faults.items():
            digest = self.batch.decided_on[name].epoch.plan_digest
            self._faults[name] = (digest, round_.ages.now, fault)
        self.batch = None if faults else replace(self.batch, is_checked=True)

    def step(self, round_: Round) -> Commit | None:
        """The batch's next commit; None: it waits, or has ended."""
        view, batch = round_.view, self.batch
        assert batch is not None
        assert batch.is_checked
        datasets = self._as_decided(round_, batch)
        if datasets is None:
            self.batch = None
            return None
        for name, shards in batch.evicted.items():
            if commit := moves.evict(round_, datasets[name], shards):
                return commit
        if not all(moves.are_released(view, shards) for shards in batch.evicted.values()):
            return None
        if batch.admitted and self._loads_may_grow(round_):
            return None
        for name, shards in batch.admitted.items():
            if commit := moves.admit(round_, datasets[name], shards):
                return commit
        self.batch = None
        return None

    def _as_decided(self, round_: Round, batch: Batch) -> dict[DatasetId, Served] | None:
        """The batch's datasets now; None: what it was decided on holds no longer."""
        datasets = {}
        for name, was in batch.decided_on.items():
            now = served(round_.view, name)
            if (
                now is None
                or (now.dataset, now.epoch.number) != (was.dataset, was.epoch.number)
                or now.placement.failed_admission != was.placement.failed_admission
                or self._held_up(round_, now)
            ):
                return None
            datasets[name] = now
        return datasets if round_.ages.now - batch.started < _MOST_SECONDS else None

    def _loads_may_grow(self, round_: Round) -> bool:
        """Whether loads are under way that would fail if the room around them were taken."""
        view = round_.view
        return any(placement.warming for placement in view.records(Placement, self.tenant)) or any(
            epoch.state is EpochState.LOADING and epoch.cold is ColdPolicy.REFUSE
            for epoch in view.records(Epoch, self.tenant)
        )

    def _held_up(self, round_: Round, now: Served) -> str:
        digest, since, fault = self._faults.get(now.dataset.dataset_id, ("", 0.0, ""))
        if digest == now.epoch.plan_digest and round_.ages.now - since < survey.PAUSE_SECONDS:
            return fault
        return survey.held_up(round_.view, now, round_.now_ns)

    def _guarantees(self) -> dict[str, int]:
        return {name.name: ledger.guaranteed_bytes for name, ledger in self.ledgers.items()}

    def _begin(self, round_: Round, chosen: Sequence[Move], published: DatasetId | None) -> None:
        batch = self.batch = Batch(round_.ages.now, is_for_publish=published is not None)
        for move in chosen:
            for shard, reason in reasons_of(move, published):
                name = DatasetId(self.tenant, shard.dataset)
                (batch.evicted if shard.is_hot else batch.admitted).setdefault(name, []).append(
                    shard
                )
                self._reasons.setdefault(name, {})[shard.shard_id] = reason
                now = served(round_.view, name)
                assert now is not None
                batch.decided_on[name] = now
