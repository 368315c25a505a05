"""Datasets both as plain tables and as shards on simulated executors.

All executors share one DuckDB, and each fragment is checked to read only shards that its executor
has. Inputs are transferred as Arrow and cast back to their types, as between real executors.
"""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from itertools import pairwise
from types import MappingProxyType

import duckdb
import pyarrow as pa
from pyiceberg.transforms import BucketTransform
from pyiceberg.types import LongType, StringType
from query_results import without_rewrites
from routes import executor_route

from accel_dask.executor.parts.part_types import typed_columns, types_to_cast, with_types
from accel_dask.executor.parts.rounds import requested
from accel_dask.model.datasets.dataset import ColdPolicy, DimensionTable
from accel_dask.model.datasets.distribution import NULL_BUCKET, Distribution
from accel_dask.model.datasets.epoch import ShardSummary
from accel_dask.model.datasets.rollup import (
    RollupTable,
    parse_rollup,
    resolve_rollups,
    rollup_key,
    rollup_table,
)
from accel_dask.model.datasets.snapshot import Column, ColumnStats, PeriodBounds
from accel_dask.model.datasets.time_grains import grains_of
from accel_dask.model.datasets.unix_times import UNIX_TYPES
from accel_dask.model.dimension_tables import with_found_tables
from accel_dask.model.ids import DatasetId, EpochNumber, ShardId, TenantId
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute, RoutingTable
from accel_dask.model.serving.executor import Attachment, ExecutorKind
from accel_dask.model.serving.rollups import rollup_shard_id
from accel_dask.model.serving.ticket import EpochToken
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.pipeline import plan_query
from accel_dask.query_planner.plan import (
    Fragment,
    FragmentKind,
    Part,
    PartInput,
    PlanContext,
    PlannedStep,
    QueryPlan,
)
from accel_dask.readers.measuring import column_values, measure
from accel_dask.worker_plugin.loader.build_rollups import build_joined_rollup, check_rollup
from accel_dask.worker_plugin.loader.calendars import period_bounds
from accel_dask.worker_plugin.loader.outliers import with_outliers
from accel_dask.worker_plugin.loader.validate import fields_in

ACME = TenantId("acme")
TOLERATED_ERRORS = (duckdb.BinderException, duckdb.ConversionException, duckdb.OutOfRangeException)
"""Errors of plain DuckDB for which the planner may still return a result.

DuckDB fails to bind some meaningful queries, and it is unspecified whether expressions are
evaluated for rows that a filter removes.
"""
EPOCH = EpochNumber(7)
BUCKETS = 4
_SHARD = re.compile(r"\bs_([0-9a-f]{32})\b")
_INPUT = re.compile(r"\binput_\d+\b")

FLIGHTS = """
SELECT i AS x, (i * 7) % 5 AS carrier, DATE '2013-01-01' + (i % 10)::INT AS day,
    {'y': i, 'z': 'q'} AS s, [i, i + 1] AS l, ((i * 3) % 16) / 2.0::DOUBLE AS delay,
    'n' || (i % 7) AS name, CASE WHEN i % 5 > 0 THEN (i * 11) % 23 END AS gap,
    ((i * 13) % 100)::DECIMAL(12, 2) / 4 AS price, (i % 4)::HUGEINT AS big,
    TIMESTAMP '2013-01-01' + to_minutes(i * 37) AS at, i % 3 = 0 AS flag,
    CASE WHEN i % 6 > 0 THEN 'it''s ' || (i % 3) END AS note, (i % 6)::SMALLINT AS small,
    CASE i % 9 WHEN 0 THEN 'NaN'::DOUBLE WHEN 1 THEN NULL WHEN 2 THEN '-0.0'::DOUBLE
        ELSE i % 4 END AS odd, ((i * 7) % 40 / 4)::DECIMAL(4, 1) AS fee
FROM range(60) t(i)
"""
TABLES = {
    "flights": FLIGHTS,
    "hops": """SELECT (i * 5) % 17 AS x, i % 4 AS leg, (i % 3)::DECIMAL(9, 2) AS cost,
        CASE WHEN i % 4 > 0 THEN 'h' || i END AS label FROM range(24) t(i)""",
    "airlines": "SELECT i AS carrier, 'name' || i AS label, i % 2 AS kind FROM range(4) t(i)",
    "nothing": "SELECT 1 AS a, 'x' AS b WHERE false",
}


@dataclass
class SpreadWorld:
    """One sharding of the tables over executors."""

    plain: duckdb.DuckDBPyConnection
    sharded: duckdb.DuckDBPyConnection
    context: PlanContext
    seed: int
    plans: dict[str, int] = field(default_factory=dict)
    received: Counter[int] = field(default_factory=Counter)
    """The number of rows that the parts of the last plan sent, for each round that had any part."""

    def expected(self, sql: str, values: list[object] | None = None) -> Result:
        return _result(self.plain.sql(sql, params=values))

    def plan(self, sql: str) -> QueryPlan:
        return plan_query(sql, self.context)

    def with_quota(self, **limits: int) -> SpreadWorld:
        return replace(self, context=replace(self.context, quota=Quota(**limits)))

    def names(self, sql: str) -> list[str]:
        """Return the result's column names for a plan in which one executor has all shards."""
        whole = executor_route(
            attachment
            for route in self.context.routing.datasets_of(ACME)
            for executor in route.executors
            for attachment in executor.attachments
        )
        datasets = {
            key: replace(route, executors=(whole,))
            for key, route in self.context.routing.datasets.items()
        }
        routing = RoutingTable(1, datasets, {}, {}, b"")
        plan = plan_query(sql, replace(self.context, routing=routing))
        assert not plan.fragments[0].inputs
        return list(self.sharded.cursor().sql(plan.fragments[0].sql).columns)

    def answer(self, sql: str, values: list[object] | None = None) -> Result:
        """Plan `sql`, run its parts sequentially and return the result."""
        return self.run(self.plan(sql), values)

    def is_replicated(self, name: str) -> bool:
        """Return whether every executor has all shards of a dataset."""
        route = self.context.routing.datasets[DatasetId(ACME, name)]
        shards = {Attachment(name, EPOCH, shard.shard_id) for shard in route.shards}
        return all(shards <= executor.attachments for executor in route.executors)

    def run(self, plan: QueryPlan, values: list[object] | None = None) -> Result:
        return _result(self.relation(plan, values))

    def relation(
        self, plan: QueryPlan, values: list[object] | None = None
    ) -> duckdb.DuckDBPyRelation:
        """Run the parts of a plan sequentially and return the final relation."""
        fragment = plan.fragments[0]
        self._check(fragment, "".join([fragment.sql, *(step.sql for step in fragment.steps)]))
        tables: dict[str, pa.Table] = {}
        self.received.clear()
        for round_ in sorted({one.round for one in (*fragment.inputs, *fragment.steps)}):
            inputs = [one for one in fragment.inputs if one.round == round_]
            tables |= {one.name: self._input(one, tables, values) for one in inputs}
            for step in (step for step in fragment.steps if step.round == round_):
                tables[step.name] = _sent(self._query(step, tables, values))
        parts = [part for one in fragment.inputs for part in one.parts]
        all_sql = " ".join(query.sql for query in (fragment, *fragment.steps, *parts))
        assert set(_INPUT.findall(all_sql)) >= set(tables)
        return self._query(fragment, tables, values)

    def _input(
        self, source: PartInput, earlier: dict[str, pa.Table], values: list[object] | None
    ) -> pa.Table:
        for part in source.parts:
            self._check(part, part.sql)
        wanted = requested(source, len(source.parts), earlier)
        tables = [self._part(source.parts[n], values, given) for n, given in wanted]
        if not tables:
            return earlier[source.like].schema.empty_table()
        assert len({str(table.schema.metadata) for table in tables}) == 1
        if source.enough_rows is not None:  # The parts can finish in any order.
            random.Random(self.seed).shuffle(tables)
            while tables[1:] and sum(map(len, tables[:-1])) >= source.enough_rows:
                tables.pop()
        whole = pa.concat_tables(tables)
        assert source.rows is None or whole.num_rows <= source.rows
        self.received[source.round] += whole.num_rows
        return whole

    def _part(
        self, part: Part, values: list[object] | None, tables: dict[str, pa.Table]
    ) -> pa.Table:
        return _sent(self._query(part, tables, values))

    def _query(
        self,
        query: Fragment | Part | PlannedStep,
        tables: dict[str, pa.Table],
        values: list[object] | None,
    ) -> duckdb.DuckDBPyRelation:
        cursor = self.sharded.cursor()
        for name in tables.keys() & _INPUT.findall(query.sql):
            kinds = types_to_cast(tables[name].schema)
            columns = "*" if kinds is None else typed_columns(tables[name].schema, kinds)
            cursor.register(f"raw_{name}", tables[name])
            cursor.execute(f"CREATE TEMP VIEW {name} AS SELECT {columns} FROM raw_{name}")
        return cursor.sql(query.sql, params=_picked(query.parameters, values))

    def _check(self, fragment: Fragment | Part, sql: str) -> None:
        named = {ShardId(found) for found in _SHARD.findall(sql)}
        assert named == {shard for token in fragment.tokens for shard in token.shards}
        assert (fragment.kind is FragmentKind.COLD) == fragment.candidates[0].is_cold
        for executor in fragment.candidates:
            assert not executor.is_cold or "rollup_" not in sql
            assert set(_attachments(fragment.tokens)) <= executor.attachments
        assert fragment.candidates


@dataclass(frozen=True)
class Result:
    names: list[str]
    types: list[str]
    rows: list[str]
    """The repr of each row, in result order."""


def _attachments(tokens: tuple[EpochToken, ...]) -> list[Attachment]:
    return [
        Attachment(token.dataset, token.epoch, shard) for token in tokens for shard in token.shards
    ]


def _sent(relation: duckdb.DuckDBPyRelation) -> pa.Table:
    kinds, table = relation.types, relation.to_arrow_table()
    return table.cast(with_types(table.schema, kinds))


def _picked(parameters: tuple[int, ...] | None, values: list[object] | None) -> list[object] | None:
    if values is None or parameters is None:
        return values
    return [values[index] for index in parameters] or None


def _result(relation: duckdb.DuckDBPyRelation) -> Result:
    names, types = list(relation.columns), [str(kind) for kind in relation.types]
    return Result(names, types, [repr(row) for row in relation.fetchall()])


def plain_database() -> duckdb.DuckDBPyConnection:
    plain = duckdb.connect(config={"threads": "1"})
    without_rewrites(plain)
    plain.execute("CREATE SCHEMA acme")
    for name, select in TABLES.items():
        plain.execute(f'CREATE TABLE acme."{name}" AS {select}')
    plain.execute("USE acme")
    return plain


def spread_world(
    seed: int,
    plain: duckdb.DuckDBPyConnection,
    *,
    hosts: int = 0,
    rollups: dict[str, tuple[str, ...]] | None = None,
) -> SpreadWorld:
    """Return a world with randomly sharded tables, each shard on one or two executors."""
    rng = random.Random(seed)
    hosts = hosts or rng.choice([2, 2, 3, 4])
    cuts, whole = {}, set()
    for name in TABLES:
        table = plain.sql(f'FROM acme."{name}"').to_arrow_table()
        if name == "airlines" and rng.random() < 0.8:
            whole.add(name)
        cuts[name] = _cut(table, rng, name)
    known = frozenset(["x", "day", "carrier", "name"])
    return world_of(rng, plain, cuts, whole, hosts, known, rollups or {})


def world_of(
    rng: random.Random,
    plain: duckdb.DuckDBPyConnection,
    cuts: Mapping[str, Sequence[pa.Table]],
    whole: Set[str],
    hosts: int,
    known: Set[str],
    rollups: Mapping[str, tuple[str, ...]] = MappingProxyType({}),
    *,
    is_regular: bool = False,
    keys: Mapping[str, str] = MappingProxyType({}),
) -> SpreadWorld:
    """Return a world in which the tables of `plain` are split into the shards `cuts`.

    The tables in `whole` are on every executor. The columns in `known` have statistics. If
    `is_regular` is set, no shard lacks statistics, and the executors get the shards in rotation.

    `keys` has the distribution key of some tables, which must be integers or strings. Their cuts
    are divided into buckets. An executor can have part of a bucket, as it does during a move.
    """
    by_key, buckets, cuts = _divided(cuts, keys)
    homes = [
        rng.sample(range(hosts), min(hosts, rng.choice([1, 1, 2])))
        for _ in range(BUCKETS * bool(keys))
    ]
    seed = rng.randrange(2**32)
    sharded = duckdb.connect(config={"threads": "1"})
    attached: list[set[Attachment]] = [set() for _ in range(hosts)]
    datasets: dict[DatasetId, DatasetRoute] = {}
    tables: dict[str, DimensionTable] = {}
    for number, (name, parts) in enumerate(cuts.items()):
        described = plain.sql(f'FROM "{name}"')
        columns = tuple(
            Column(name=column, type=str(kind))
            for column, kind in zip(described.columns, described.types, strict=True)
        )
        ids = tuple(ShardId(f"{seed:08x}{number:08x}{index:016x}") for index in range(len(parts)))
        tables[name] = DimensionTable(name=name, columns=columns, shards=ids)
        for shard, part in zip(ids, parts, strict=True):
            _attach(sharded, shard, part, columns)
    for name, parts in cuts.items():
        dataset, columns = DatasetId(ACME, name), tables[name].columns
        wanted = [
            with_found_tables(name, parse_rollup(text), tables.get)
            for text in rollups.get(name, ())
        ]
        declared = resolve_rollups(dataset, wanted, columns)
        shards, counts = [], []
        times = {one.name: one for one in columns if one.name in known and grains_of(one.type)}
        times = {n: one for n, one in times.items() if is_regular or one.type not in UNIX_TYPES}
        for index, (shard, part) in enumerate(zip(tables[name].shards, parts, strict=True)):
            built = [rollup_table(dataset, one, columns) for one in declared]
            counts.append(_build(sharded, shard, built))
            is_counted = is_regular or rng.random() < 0.9
            shards.append(
                ShardSummary(
                    shard_id=shard,
                    rows=part.num_rows if is_counted else None,
                    source_bytes=100,
                    bucket=buckets[name][index] if name in keys else None,
                    stats=(
                        *_with_uniqueness(part, _stats(part, known - times.keys())),
                        *_with_uniqueness(part, _time_stats(sharded, shard, times.values())),
                        *field_stats(sharded, f"s_{shard}.main.data", columns),
                    )
                    if is_regular or rng.random() < 0.9
                    else (),
                )
            )
            copies = min(hosts, rng.choice([1, 1, 1, 2]))
            if name in whole:
                owners = list(range(hosts))
            elif name in keys and is_regular:
                owners = [buckets[name][index] % hosts]
            elif name in keys:
                owners = homes[buckets[name][index]] + rng.sample(range(hosts), copies - 1)
            else:
                owners = [index % hosts] if is_regular else rng.sample(range(hosts), copies)
            for host in owners:
                files = (shard, *(rollup_shard_id(shard, rollup_key(table)) for table in built))
                attached[host].update(Attachment(name, EPOCH, file) for file in files)
        datasets[dataset] = DatasetRoute(
            dataset_id=dataset,
            epoch=EPOCH,
            snapshot_id=None,
            columns=columns,
            shards=tuple(shards),
            distribution=by_key.get(name),
            periods=_periods(sharded, shards[0].shard_id, columns) if len(shards) == 1 else (),
            executors=(),
            rollups=declared,
            rollup_rows=tuple(counts) if declared else (),
        )
    executors = tuple(
        executor_route(attached[host], worker=f"w{host}", tenant=ACME) for host in range(hosts)
    )
    datasets = {key: replace(route, executors=executors) for key, route in datasets.items()}
    context = PlanContext(
        tenant=ACME, routing=RoutingTable(1, datasets, {}, {}, b""), quota=Quota()
    )
    return SpreadWorld(plain, sharded, context, seed)


def _divided(
    cuts: Mapping[str, Sequence[pa.Table]], keys: Mapping[str, str]
) -> tuple[dict[str, Distribution], dict[str, list[int]], dict[str, Sequence[pa.Table]]]:
    """Return the distributions, the bucket of each shard, and the shards of all tables."""
    by_key, buckets, shards = {}, {}, dict(cuts)
    for name, key in keys.items():
        is_integer = pa.types.is_integer(cuts[name][0][key].type)
        bucket_of = BucketTransform(BUCKETS).transform(LongType() if is_integer else StringType())
        family = "integer" if is_integer else "string"
        by_key[name] = Distribution(column=key, buckets=BUCKETS, family=family)
        buckets[name], shards[name] = [], []
        for part in cuts[name]:
            own = [NULL_BUCKET if one is None else bucket_of(one) for one in part[key].to_pylist()]
            for bucket in sorted({*own}) or [NULL_BUCKET]:
                buckets[name].append(bucket)
                shards[name].append(part.filter(pa.array([b == bucket for b in own], pa.bool_())))
    return by_key, buckets, shards


def cooled(world: SpreadWorld, seed: int) -> SpreadWorld:
    """Return `world` with some shards removed from the hot executors and served by cold ones.

    The rollup files of those shards stay where they are.
    """
    rng = random.Random(f"cold {seed}")
    routing = world.context.routing
    allowed = [key for key in routing.datasets if rng.random() < 0.7]
    every = {
        key: [Attachment(key.name, EPOCH, shard.shard_id) for shard in routing.datasets[key].shards]
        for key in allowed
    }
    share = rng.choice([0.3, 0.6, 1.0])
    gone = {one for shards in every.values() for one in shards if rng.random() < share}
    lasting = {one.shard_id for one in gone if rng.random() < 0.7}
    known = {one.address: one for route in routing.datasets.values() for one in route.executors}
    hot = [replace(one, attachments=one.attachments - gone) for one in known.values()]
    cold = [
        executor_route(
            (one for shards in every.values() for one in shards),
            worker=f"c{number}",
            generation=2,
            kind=ExecutorKind.COLD,
        )
        for number in range(rng.choice([1, 2]))
    ]
    datasets = {
        key: replace(
            route,
            executors=(*hot, *cold),
            cold=ColdPolicy.ALLOW if key in allowed else ColdPolicy.REFUSE,
            cold_shards=frozenset(s.shard_id for s in route.shards if s.shard_id in lasting),
        )
        for key, route in routing.datasets.items()
    }
    context = replace(world.context, routing=RoutingTable(1, datasets, {}, {}, b""))
    return replace(world, context=context, plans={})


def _cut(table: pa.Table, rng: random.Random, name: str) -> list[pa.Table]:
    count = {"nothing": rng.choice([0, 1, 2])}.get(name, rng.choice([1, 2, 3, 5]))
    if name == "flights":
        count = rng.choice([2, 3, 4, 6])
    at = sorted(rng.choice(range(table.num_rows + 1)) for _ in range(max(count - 1, 0)))
    bounds = [0, *at, table.num_rows]
    return [table.slice(a, b - a) for a, b in pairwise(bounds)][:count]


def _stats(part: pa.Table, known: Set[str]) -> tuple[ColumnStats, ...]:
    """Return statistics for the columns in `known`, as a source would provide them."""
    found = []
    for name in [name for name in part.column_names if name in known]:
        values = [value for value in part[name].to_pylist() if value is not None]
        found.append(
            ColumnStats(
                name=name,
                null_count=part.num_rows - len(values),
                lower=str(min(values)) if values else None,
                upper=str(max(values)) if values else None,
                exact=bool(values),
            )
        )
    return tuple(found)


def _with_uniqueness(part: pa.Table, stats: Sequence[ColumnStats]) -> Iterator[ColumnStats]:
    for one in stats:
        values = part[one.name].drop_null()
        is_key = pa.types.is_integer(values.type) or values.type in (pa.string(), pa.date32())
        yield replace(one, is_unique=is_key and len(values.unique()) == len(values))


def _time_stats(
    connection: duckdb.DuckDBPyConnection, shard: ShardId, columns: Collection[Column]
) -> list[ColumnStats]:
    """Return the statistics that the loader measures for time columns."""
    with connection.cursor() as cursor:
        cursor.execute(f"USE s_{shard}; SET TimeZone = 'UTC'")
        ((_, stats, _),) = measure(cursor, "FROM main.data", column_values(columns))
        return [with_outliers(cursor, *both) for both in zip(columns, stats, strict=True)]


def _periods(
    connection: duckdb.DuckDBPyConnection, shard: ShardId, columns: Sequence[Column]
) -> tuple[PeriodBounds, ...]:
    """Return the bounds that the loader measures if the shard is a calendar table."""
    with connection.cursor() as cursor:
        cursor.execute(f"USE s_{shard}")
        ((rows, stats, _),) = measure(cursor, "FROM main.data", column_values(columns))
        return period_bounds(cursor, columns, stats, rows)


def field_stats(
    connection: duckdb.DuckDBPyConnection, relation: str, columns: Sequence[Column]
) -> Iterator[ColumnStats]:
    """Yield statistics for struct fields, computed as in the loader."""
    for one, value in fields_in(columns).items():
        nulls, lower, upper = connection.execute(
            f"SELECT count(*) - count({value}), min({value})::VARCHAR, max({value})::VARCHAR "
            f"FROM {relation}"
        ).fetchall()[0]
        yield ColumnStats(name=one.name, null_count=nulls, lower=lower, upper=upper)


def _build(
    connection: duckdb.DuckDBPyConnection, shard: ShardId, tables: list[RollupTable]
) -> tuple[int, ...]:
    """Build the rollups as the loader does and return their row counts."""
    counts = []
    for table in tables:
        database = f"s_{rollup_shard_id(shard, rollup_key(table))}"
        connection.execute(f"ATTACH ':memory:' AS {database}; USE {database}")
        build_joined_rollup(connection, table, shard)
        counts.append(check_rollup(connection, shard, table))
        connection.execute("DROP VIEW main.data; USE memory")
    return tuple(counts)


def _attach(
    connection: duckdb.DuckDBPyConnection,
    shard: ShardId,
    rows: pa.Table,
    columns: tuple[Column, ...],
) -> None:
    selected = ", ".join(f"CAST({quoted(c.name)} AS {c.type}) AS {quoted(c.name)}" for c in columns)
    connection.execute(f"ATTACH ':memory:' AS s_{shard}")
    connection.register("rows", rows)
    connection.execute(f"CREATE TABLE s_{shard}.main.data AS SELECT {selected} FROM rows")
    connection.unregister("rows")
