"""Helpers that read the shards of load tasks in this process, as a cold executor does."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pyarrow as pa
from executor_builders import make_spec, make_ticket

from accel_dask.executor.engine.cold_engine import ColdEngine
from accel_dask.executor.engine.engine import Engine
from accel_dask.executor.spec import ColdShard
from accel_dask.model.datasets.load_plan import LoadTask
from accel_dask.model.serving.ticket import shard_relation
from accel_dask.model.tenant import MIB, Quota
from accel_dask.object_stores.objects import Objects
from accel_dask.worker_plugin.agent.cold_sources import _remote_paths

COLD_QUOTA = Quota(cold_memory_bytes=192 * MIB, queue_length=2).for_cold()


@contextmanager
def cold_engine(
    tasks: Sequence[LoadTask],
    *,
    needed: bool = False,
    links: tuple[tuple[str, str], ...] = (),
    on_stuck: Callable[[str], None] = lambda _: None,
    **spec: Any,
) -> Iterator[ColdEngine]:
    """Yield a `ColdEngine` that serves `tasks` as epoch 3 of `sales`."""
    shards = tuple(ColdShard(task=task, is_needed=needed, links=links) for task in tasks)
    fields: dict[str, Any] = {"quota": COLD_QUOTA, "cold": shards} | spec
    made = make_spec(Path("/nowhere"), *(task.shard_id for task in tasks), **fields)
    engine = ColdEngine(made, on_stuck)
    try:
        yield engine
    finally:
        engine.close()


def query_engine(engine: Engine, sql: str, *tasks: LoadTask, **ticket: Any) -> pa.Table:
    """Run `sql` over the shards of `tasks` and return the complete result."""
    query = engine.run(make_ticket(sql, *(task.shard_id for task in tasks), **ticket))
    try:
        return pa.Table.from_batches(list(query), query.schema)
    finally:
        query.close()


def links_of(tasks: Sequence[LoadTask]) -> tuple[tuple[str, str], ...]:
    """Return the object links that a host would supply with the shards of `tasks`."""
    paths = frozenset().union(*map(_remote_paths, tasks))
    return tuple(Objects({}).links(paths).items()) if paths else ()


def table_of(task: LoadTask) -> str:
    return shard_relation(task.shard_id)


def assert_cold_reads_like_hot(
    tasks: Sequence[LoadTask], shard_dir: Path, links: tuple[tuple[str, str], ...] = ()
) -> None:
    """Assert that the shard files in `shard_dir` and their source files have the same rows."""
    union = " UNION ALL ".join(f"SELECT * FROM {table_of(task)}" for task in tasks)
    hot_engine = Engine(
        make_spec(shard_dir, *(task.shard_id for task in tasks), quota=COLD_QUOTA), lambda _: None
    )
    try:
        hot = query_engine(hot_engine, union, *tasks)
    finally:
        hot_engine.close()
    with cold_engine(tasks, needed=True, links=links) as engine:
        engine.rehearse()
        cold = query_engine(engine, union, *tasks)
    assert cold.schema.equals(hot.schema, check_metadata=True)
    assert _sorted_rows(cold) == _sorted_rows(hot)


def _sorted_rows(table: pa.Table) -> list[str]:
    return sorted(map(repr, table.to_pylist()))
