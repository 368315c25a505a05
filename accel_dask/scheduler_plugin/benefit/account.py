"""Tracks one tenant's shard statistics, and the shard loads and evictions in progress.

The statistics are called ledgers. Loads and evictions are called moves. This module does no I/O and
reads no clock.
"""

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

_BATCH_TIMEOUT_SECONDS: Final = 120.0
"""The timeout for a batch of shard loads and evictions.

If a batch times out, the master abandons it and makes a new decision.
"""


@dataclass(slots=True)
class Batch:
    """A group of shard loads and evictions in progress. They all result from one decision."""

    started: float
    is_for_publish: bool
    evicted: dict[DatasetId, list[Shard]] = field(default_factory=dict)
    admitted: dict[DatasetId, list[Shard]] = field(default_factory=dict)
    decided_on: dict[DatasetId, Served] = field(default_factory=dict)
    is_checked: bool = False
    """Whether a check has confirmed that all files of the batch's shards still exist."""

    def shards(self, dataset: DatasetId) -> frozenset[ShardId]:
        both = (*self.evicted.get(dataset, ()), *self.admitted.get(dataset, ()))
        return frozenset(shard.shard_id for shard in both)


def _without_time(ledger: DatasetLedger | None) -> DatasetLedger | None:
    return ledger and replace(ledger, at_ns=0, observed_seconds=0.0, heat=())


class Account:
    """The state that the master uses to decide which of one tenant's shards stay in memory.

    First call `follow` to update the statistics, and then call `decide` or `make_room`. Either may
    start a batch of loads and evictions. In that case, call `checked` once with the result of the
    source check, and then call `step` until `batch` is None.
    """

    def __init__(self, tenant: TenantId) -> None:
        self.tenant: Final = tenant
        self.ledgers: dict[DatasetId, DatasetLedger] = {}
        self.batch: Batch | None = None
        self._reports: dict[DatasetId, list[HeatReport]] = {}
        self._reasons: dict[DatasetId, dict[ShardId, str]] = {}
        self._source_failures: dict[DatasetId, tuple[str, float, str]] = {}
        """The failed checks of source files, by dataset. Each value is a tuple: (load plan digest,
        time of the failure, error message).
        """
        self._turnover = Turnover()

    def add_report(self, report: HeatReport) -> None:
        self._reports.setdefault(report.dataset_id, []).append(report)

    def follow(self, round_: Round) -> list[DatasetId]:
        """Update the tenant's shard statistics, which are stored in one ledger per dataset.

        The inputs are the cluster view and the reads that gateways have reported. Return the
        datasets whose ledger was changed or removed. The normal decay of read counts does not count
        as a change.
        """
        view, ledgers = round_.view, {}
        for dataset in view.records(Dataset, self.tenant):
            name = dataset.dataset_id
            if (now := served(view, name)) is not None:
                reasons = self._reasons.get(name, {})
                ledger = followed(view, self.ledgers.get(name), now, reasons, round_.now_ns)
                ledger = with_reports(ledger, self._reports.get(name, ()), round_.now_ns)
                why = ledger.held_up or self._pause_reason(round_, now)
                ledgers[name] = replace(ledger, held_up=why)
        changed = [
            name
            for name in self.ledgers | ledgers
            if name in self._reports
            or _without_time(self.ledgers.get(name)) != _without_time(ledgers.get(name))
        ]
        self.ledgers = ledgers
        self._reports.clear()
        self._source_failures = {
            name: failure for name, failure in self._source_failures.items() if name in ledgers
        }
        if self.batch is None:
            self._reasons.clear()
        return changed

    def decide(self, round_: Round) -> None:
        """Decide which shards to load or evict. If there are any, start a batch."""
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
        """Start evicting shards to make room for a publish of `dataset`.

        `needed` lists the shards that the publish must load. Nothing is evicted if they already
        fit, or if they would not fit even after evictions.
        """
        if move := self.evictions(round_.view, dataset, needed):
            self._begin(round_, [move], dataset.dataset_id)

    def evictions(
        self, view: ClusterView, dataset: Dataset, needed: Sequence[ShardSummary]
    ) -> Move | None:
        """Return the evictions that would make room for the shards in `needed`.

        Return None if the shards already fit, or would not fit even after evictions.
        """
        needed_ids = {shard.shard_id for shard in needed}
        shards = [
            shard._replace(is_pinned=True) if shard.shard_id in needed_ids else shard
            for shard in survey.shards_of(view, self.tenant, self.ledgers.values())
        ]
        # If the dataset does not allow cold reads, all of its shards must fit. As a last resort, it
        # may then use memory that rollups occupy.
        for keeps_rollups in (True,) if dataset.cold is ColdPolicy.ALLOW else (True, False):
            room = survey.room_of(view, self.tenant, keeps_rollups=keeps_rollups)
            for incoming in survey.incoming_shards(view, dataset, needed):
                move = policy.make_room(shards, room, self._guarantees(), incoming)
                if move is not None:
                    return move if move.evicted else None
        return None

    def checked(self, round_: Round, failures: Mapping[DatasetId, str]) -> None:
        """Record the result of checking that the batch's files still exist at their sources.

        `failures` maps datasets to error messages. If it is not empty, the batch is abandoned.
        """
        assert self.batch is not None
        for name, failure in failures.items():
            digest = self.batch.decided_on[name].epoch.plan_digest
            self._source_failures[name] = (digest, round_.ages.now, failure)
        self.batch = None if failures else replace(self.batch, is_checked=True)

    def step(self, round_: Round) -> Commit | None:
        """Return the next commit of the current batch of shard loads and evictions.

        Return None if the batch has to wait or has ended.
        """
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
        """Return the current state of each dataset in a batch of shard loads and evictions.

        Return None if the batch must be abandoned. This happens when the batch times out, or when
        one of its datasets is changed or paused.
        """
        datasets = {}
        for name, previous in batch.decided_on.items():
            now = served(round_.view, name)
            if (
                now is None
                or (now.dataset, now.epoch.number) != (previous.dataset, previous.epoch.number)
                or now.placement.failed_admission != previous.placement.failed_admission
                or self._pause_reason(round_, now)
            ):
                return None
            datasets[name] = now
        return datasets if round_.ages.now - batch.started < _BATCH_TIMEOUT_SECONDS else None

    def _loads_may_grow(self, round_: Round) -> bool:
        """Return whether the tenant's running loads might still use more memory."""
        view = round_.view
        return any(placement.warming for placement in view.records(Placement, self.tenant)) or any(
            epoch.state is EpochState.LOADING and epoch.cold is ColdPolicy.REFUSE
            for epoch in view.records(Epoch, self.tenant)
        )

    def _pause_reason(self, round_: Round, now: Served) -> str:
        digest, since, failure = self._source_failures.get(now.dataset.dataset_id, ("", 0.0, ""))
        if digest == now.epoch.plan_digest and round_.ages.now - since < survey.PAUSE_SECONDS:
            return failure
        return survey.pause_reason(round_.view, now, round_.now_ns)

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
