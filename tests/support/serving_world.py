"""Real connectors, loaders, master decisions and executor code in one process."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import sqlglot
from cold_reading import COLD_QUOTA
from executor_builders import make_spec, make_ticket
from load_orders import load_order
from memory_store import MemoryStore
from simulated_world import World
from sqlglot import exp

from accel_dask.connectors.registry import open_source
from accel_dask.executor.engine.cold_engine import ColdEngine
from accel_dask.executor.engine.engine import Engine
from accel_dask.metastore.blobs import put_blob
from accel_dask.model.datasets.dataset import Dataset
from accel_dask.model.datasets.epoch import Epoch
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.ids import ShardId, WorkerId
from accel_dask.model.routing import build_routing
from accel_dask.model.serving.executor import (
    Executor,
    ExecutorKind,
    ExecutorPlan,
    ExecutorState,
    executor_path,
)
from accel_dask.model.serving.replica import Replica, replica_path
from accel_dask.model.serving.ticket import shard_relation
from accel_dask.model.tenant import MIB
from accel_dask.query_planner.prune.shards import prune_shards
from accel_dask.scheduler_plugin.epochs.opening import (
    PlannedPublish,
    load_plan,
    next_number,
    open_epoch,
)
from accel_dask.scheduler_plugin.epochs.requests import plan_source
from accel_dask.scheduler_plugin.epochs.served_shards import cut_reusing_served
from accel_dask.worker_plugin.agent.cold_sources import ColdSources
from accel_dask.worker_plugin.agent.replicas import with_manifest
from accel_dask.worker_plugin.loader.main import load_shard


class ServingWorld(World):
    """A `World` with one host that loads real shards and starts a real `ColdEngine`."""

    def __init__(self, directory: Path, stack: ExitStack, *, samples: bool) -> None:
        super().__init__(check_from_scratch=False)
        self.begin(memory_bytes=8192 * MIB)
        self._directory, self._stack, self._samples = directory, stack, samples
        self._store = MemoryStore()
        self._tasks: dict[ShardId, tuple[Dataset, LoadTask]] = {}
        self._engines: dict[ExecutorKind, Engine] = {}

    def publish_from_source(self, *datasets: Dataset) -> None:
        """Declare and publish one dataset, or all members of one epoch set."""
        self.declare(*datasets)
        self.request(datasets[0])
        self.reconcile()
        for dataset in datasets:
            request = self.view.publish_request(dataset.dataset_id)
            with closing(open_source(dataset)) as source:
                snapshot = plan_source(self.view, source, dataset, request)
            number = next_number(self.view, dataset.dataset_id)
            tasks = cut_reusing_served(self._store, self.view, dataset, snapshot)
            self._tasks |= {task.shard_id: (dataset, task) for task in tasks}
            order, data = load_plan(dataset, number, snapshot, tasks)
            planned = PlannedPublish(
                request=request,
                dataset=dataset,
                dataset_revision=self.view.get(dataset.path).mod_revision,
                number=number,
                snapshot=snapshot,
                plan=order,
                plan_digest=put_blob(self._store, data),
            )
            self.apply(open_epoch(self.round(), planned))
        self.settle()

    def served(self, dataset: Dataset) -> Epoch:
        epoch = self.view.serving_epoch(dataset.dataset_id)
        assert epoch is not None, self.reasons[-3:]
        return epoch

    def load(self, worker: WorkerId, shard_id: ShardId, *sizes: int) -> None:
        manifest = load_shard(load_order(*self._tasks[shard_id], self._directory))
        super().load(worker, shard_id, *sizes)
        self.write(with_manifest(self.view.find(Replica, replica_path(worker, shard_id)), manifest))

    def put_executor(self, plan: ExecutorPlan, state: ExecutorState, reason: str = "") -> None:
        super().put_executor(plan, state, reason)
        spec = make_spec(self._directory / "shards", attachments=plan.attachments, quota=COLD_QUOTA)
        if plan.kind is ExecutorKind.HOT:
            self._engines[plan.kind] = self._stack.enter_context(closing(Engine(spec, print)))
            return
        sources = ColdSources(self._store)
        inspections = tuple(
            one if self._samples else replace(one, samples=())
            for one in sources.inspections(self.view, plan)
        )
        spec = replace(spec, cold=sources.shards(self.view, plan), inspections=inspections)
        engine = self._stack.enter_context(closing(ColdEngine(spec, print)))
        engine.rehearse()
        record = self.view.find(Executor, executor_path(plan.worker, plan.tenant, plan.generation))
        self.write(replace(record, inspected=engine.inspect()))
        self._engines[plan.kind] = engine

    def shards_read(self, dataset: Dataset, where: str) -> list[ShardId]:
        """Return the shards that the planner does not prune for the condition `where`."""
        route = build_routing(self.view).datasets[dataset.dataset_id]
        tree = sqlglot.parse_one(f"SELECT * FROM t WHERE {where}", dialect="duckdb")
        (remaining,) = prune_shards(tree, [(tree.find(exp.Table), route)])
        return [route.shards[index].shard_id for index in remaining.shards]

    def ids(self, dataset: Dataset, where: str, select: str = "id") -> list[Any]:
        """Return `select` of the rows that match, read from memory or from the files."""
        cold = self.view.placement(dataset.dataset_id, self.served(dataset).number).cold_shards
        found = []
        for shard in self.shards_read(dataset, where):
            engine = self._engines[ExecutorKind.COLD if shard in cold else ExecutorKind.HOT]
            sql = f"SELECT {select} AS id FROM {shard_relation(shard)} WHERE {where}"
            with closing(engine.run(make_ticket(sql, shard, timeout_ms=60_000))) as query:
                found += [value for batch in query for value in batch["id"].to_pylist()]
        return sorted(found)


@contextmanager
def serving_world(directory: Path, *, samples: bool = True) -> Iterator[ServingWorld]:
    """Yield a world. Without `samples` no cold file is checked, as in a large table."""
    with ExitStack() as stack:
        yield ServingWorld(directory, stack, samples=samples)
