"""Builds the executors' SQL for a query whose shards are on several executors.

One executor, the coordinator, runs the user's query. Each of the other executors runs a query on
its own shards, called a *part*. The coordinator reads the combined results of several parts as a
named table, called an *input*.

If a SELECT can be computed in parts (see `blocks`), it is rewritten to read the partial results
from an input. Any table outside such a SELECT is gathered. That is, the table is replaced with the
union of the coordinator's shards and an input that holds the remaining rows. Where possible,
executors omit unused columns and filter the rows before sending them.
"""

from __future__ import annotations

import re
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace
from typing import Final

from sqlglot import exp

from accel_dask.errors import ScanLimit, UnsupportedQuery
from accel_dask.model.counted import counted
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, ShardId
from accel_dask.model.names import quoted
from accel_dask.model.routing import DatasetRoute, ExecutorRoute
from accel_dask.query_planner.distribute.blocks import (
    Block,
    BlockKind,
    BlockReader,
    NotMergeable,
    source_parts,
)
from accel_dask.query_planner.distribute.disjoint import disjoint_columns
from accel_dask.query_planner.distribute.gathering import (
    Condition,
    Conditions,
    is_for_existence,
    may_be_distinct,
)
from accel_dask.query_planner.distribute.limits import enough_rows, is_projection
from accel_dask.query_planner.distribute.merge import Merge, merge_edits, part_sql, prepare
from accel_dask.query_planner.distribute.samples import Sample, sample_of
from accel_dask.query_planner.distribute.set_orders import order_edits
from accel_dask.query_planner.distribute.ties import tie_edits
from accel_dask.query_planner.physical import kind_at, scan_relation, shard_ids, tokens_of
from accel_dask.query_planner.plan import (
    Fragment,
    Part,
    PartInput,
    PlanContext,
    QueryDraft,
    SpreadRoute,
)
from accel_dask.query_planner.series import guard_edits
from accel_dask.sql.bind.columns import UsedColumns, least_width
from accel_dask.sql.bind.nodes import conjuncts_of, opaque_part, own_select
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.implicit_names import name_preserving_edits
from accel_dask.sql.printers.duckdb import (
    SplicedText,
    number_parameters,
    parameter_edits,
    table_edit,
)
from accel_dask.sql.tree import Edit

_Reads = list[tuple[DatasetRoute, tuple[ShardId, ...]]]
_Shares = list[tuple[tuple[ExecutorRoute, ...], tuple[ShardId, ...]]]

_INPUT_NAME: Final = re.compile(r"input_[0-9]+")
_MAX_OWN_PART_ROWS: Final = 20_000
"""The largest LIMIT for which the coordinator reads its own shards with a separate query.

The coordinator stops waiting for the executors' queries as soon as they have returned enough rows
for the LIMIT. If its own shards are read by such a query too, they may supply all the rows, and the
statement can finish without waiting for other executors. See `_Splitter._shares_of`.
"""


def spread_fragment(draft: QueryDraft, context: PlanContext) -> QueryDraft:
    """Add the SQL for the coordinator and for the other executors to `draft`.

    Raises:
        ScanLimit: If the statistics show that the query would gather more data than allowed.
        UnsupportedQuery: If the result depends on the order of the rows.
    """
    splitter = _Splitter(draft, context)
    splitter.split()
    return replace(
        draft,
        fragments=(splitter.fragment(),),
        reasons=(*draft.reasons, *(source.because for source in splitter.inputs)),
    )


@dataclass(frozen=True, slots=True)
class _PartSql:
    """The query for one executor. Its parameters have not been renumbered yet."""

    executors: tuple[ExecutorRoute, ...]
    sql: str
    reads: tuple[tuple[DatasetRoute, tuple[ShardId, ...]], ...]


class _Splitter:
    """Splits a statement into the coordinator's query and the queries for the other executors."""

    def __init__(self, draft: QueryDraft, context: PlanContext) -> None:
        assert draft.parsed is not None
        assert draft.spread is not None
        self._parsed = draft.parsed
        self._names = Names(draft)
        self._scans = self._names.scans
        self._all_scans = draft.scans
        self._spread: SpreadRoute = draft.spread
        self._everywhere = frozenset(
            node
            for node, scan in self._scans.items()
            if scan.route.dataset_id in draft.spread.everywhere
        )
        self._limits = context.quota
        self._tenant = context.tenant
        self._text = SplicedText(draft.parsed, draft.parsed.edits)
        edits = self._text.edits
        edits.extend(parameter_edits(draft.parsed))
        edits.extend(self._names.own_prefixes(self._text, context.tenant))
        edits.extend(guard_edits(draft.series, self._text))
        edits.extend(tie_edits(draft.parsed.tree, self._text, self._names))
        edits.extend(name_preserving_edits(draft.parsed, edits[len(draft.parsed.edits) :]))
        self._columns = UsedColumns(self._names)
        self._merges: list[Merge] = []
        self._gather_reasons: dict[int, str] = {}
        """Maps a table's node ID to the reason why its rows must be sent to the coordinator."""
        self._reads: _Reads = []
        self._input_names: dict[tuple[_PartSql, ...], str] = {}
        self._gathered: dict[
            tuple[DatasetId, tuple[tuple[ShardId, ...], ...]], tuple[int, int]
        ] = {}
        """The minimum (rows, bytes) that the coordinator will receive for each table.

        The key is (dataset, shards read by the other executors).
        """
        self.inputs: list[PartInput] = []

    def split(self) -> None:
        """Split each SELECT across the executors where possible.

        For all remaining tables, the executors send their rows to the coordinator.
        """
        self._find_blocks()
        merged = set()
        for merge in self._merges:
            merged |= {id(scan) for scan in (merge.block.spread, *merge.block.others)}
        self._add_tables([scan for scan in self._all_scans if id(scan) not in merged])
        # Inner blocks are found after their enclosing blocks but must be rewritten first.
        for merge in reversed(self._merges):
            self._add_merge(merge)
        replaced = frozenset(id(merge.block.select) for merge in self._merges)
        orders = order_edits(self._parsed.tree, self._text, self._names, replaced)
        self._text.edits.extend(orders)

    def fragment(self) -> Fragment:
        sql, parameters = number_parameters(self._text.all())
        return Fragment(
            kind=kind_at((self._spread.coordinator,)),
            sql=sql,
            tokens=tokens_of(self._reads),
            candidates=(self._spread.coordinator,),
            inputs=tuple(self.inputs),
            parameters=parameters,
        )

    def _find_blocks(self) -> None:
        spread = {node for node, scan in self._scans.items() if self._by_executor(scan)[1]}
        reader = BlockReader(self._text, self._names, spread, self._everywhere, self._disjoint)
        pending: list[exp.Expr] = [self._parsed.tree]
        while pending:
            node = pending.pop()
            if isinstance(node, exp.Join) and node.method.upper() == "POSITIONAL":
                raise UnsupportedQuery(
                    "POSITIONAL JOIN is not supported for tables that are spread over several "
                    "executors, because their rows have no defined order. Join on a key "
                    "instead."
                )
            if isinstance(node, exp.Select) and self._has_spread(node, spread):
                try:
                    merge = self._merge(reader, node)
                except NotMergeable as reason:
                    self._record_reason(node, str(reason))
                else:
                    self._merges.append(merge)
                    pending += _coordinator_clauses(merge.block)
                    continue
            pending += node.iter_expressions()

    def _merge(self, reader: BlockReader, select: exp.Select) -> Merge:
        """Return the cheapest way to split `select` across several executors.

        Raises:
            NotMergeable: If it cannot be split. The message gives the reason.
        """
        if part := opaque_part(select):
            raise NotMergeable(f"the query uses {part}")
        reasons: list[NotMergeable] = []
        for read in (reader.read_complete, reader.read, reader.read_source):
            try:
                merge = prepare(read(select), self._text, self._names)
            except NotMergeable as reason:
                reasons.append(reason)
            else:
                merge.why = str(reasons[1]) if len(reasons) > 1 else ""
                is_of_rows = merge.block.kind is BlockKind.ROWS and not merge.order
                merge.is_distinct = is_of_rows and is_for_existence(merge.block.spread, self._names)
                merge.enough_rows = None if merge.is_distinct else self._enough_of(merge.block)
                return merge
        raise reasons[1]

    def _enough_of(self, block: Block) -> int | None:
        """Return the number of rows needed to satisfy the LIMIT of `block`.

        Return None if the coordinator needs all rows from the executors.
        """
        select = block.select
        are_result_rows = {
            BlockKind.ROWS: True,
            BlockKind.COMPLETE: not select.args.get("distinct"),
            BlockKind.SOURCE: is_projection(select, self._text),
            BlockKind.GROUPS: False,
        }
        return enough_rows(select, self._text) if are_result_rows[block.kind] else None

    def _enough_gathered(self, scan: Scan, conditions: list[Condition]) -> int | None:
        """Return how many rows the LIMIT needs from `scan`, or None if it needs all rows.

        `conditions` are the filters that the executors apply. If these filters cover only part of
        the WHERE clause, all rows are needed.
        """
        select = own_select(scan.reference.node)
        if select is None or not is_projection(select, self._text):
            return None
        if select.args.get("joins") or scan.reference.node.args.get("joins"):
            return None
        where = select.args.get("where")
        pushed = {condition.span for condition in conditions} - {None}
        if where is not None and not {*map(self._text.span, conjuncts_of(where.this))} <= pushed:
            return None
        return enough_rows(select, self._text)

    def _disjoint(self, scan: Scan, names: AbstractSet[str]) -> frozenset[str]:
        own, shares = self._by_executor(scan)
        return disjoint_columns(scan.route, [own, *(shards for _, shards in shares)], names)

    @staticmethod
    def _has_spread(select: exp.Select, spread: set[int]) -> bool:
        from_ = select.args.get("from_")
        sources = [from_.this] if from_ is not None else []
        sources += [join.this for join in select.args.get("joins") or ()]
        return any(id(source) in spread for source in sources)

    def _record_reason(self, select: exp.Select, why: str) -> None:
        for part in (select.args.get("from_"), *(select.args.get("joins") or ())):
            for table in part.find_all(exp.Table) if part is not None else ():
                self._gather_reasons.setdefault(id(table), why)

    def _add_merge(self, merge: Merge) -> None:
        """Rewrite a SELECT so that it merges the partial results of the executors."""
        spread = merge.block.spread
        own, shares = self._shares_of(spread, merge.enough_rows)
        others = [(scan.route, tuple(shard_ids(scan))) for scan in merge.block.others]
        if merge.block.kind is BlockKind.SOURCE:
            select = merge.block.select
            self._gather_reasons[id(spread.reference.node)] = merge.why
            is_whole = not select.args.get("where") and not select.args.get("joins")
            if is_whole and merge.enough_rows is None:
                self._check_gather_limits(spread, merge.width, [shards for _, shards in shares])
        description = f"{merge.block.kind.value} of {spread.route.dataset_id}"
        if merge.why:
            description += f", because {merge.why}"
        name = self._input(
            spread,
            tuple(
                _PartSql(
                    executors=executors,
                    sql=part_sql(merge, self._text, shards, self._columns),
                    reads=((spread.route, shards), *others),
                )
                for executors, shards in shares
            ),
            description,
            merge.enough_rows,
        )
        own_sql = part_sql(merge, self._text, own, self._columns) if own else ""
        if own:
            self._reads += [(spread.route, own), *others]
        if " LIMIT " in own_sql:
            own_sql = f"({own_sql})"
        self._text.edits.extend(merge_edits(merge, self._text, own_sql, name))

    def _add_tables(self, scans: list[Scan]) -> None:
        """Replace each table in `scans` with its local shards and any rows from other executors."""
        reader = Conditions(self._text, self._names, self._everywhere)
        gathered = {id(scan): reader.of(scan) for scan in scans if self._by_executor(scan)[1]}
        spans = [one.span for found in gathered.values() for one in found if one.span is not None]
        left = UsedColumns(self._names, spans)
        for scan in scans:
            if id(scan) in gathered:
                self._add_gathered(scan, left.of(scan), gathered[id(scan)])
            else:
                own, _ = self._by_executor(scan)
                self._reads.append((scan.route, own))
                relation = scan_relation(scan, own, left.of(scan))
                self._text.edits.append(table_edit(scan.reference, relation))
        # Conditions that were pushed down need not be evaluated again.
        self._text.edits.extend(Edit(start=a, end=b, replacement="true") for a, b in spans)

    def _add_gathered(
        self, scan: Scan, columns: tuple[Column, ...], conditions: list[Condition]
    ) -> None:
        """Replace a table with the union of its local shards and the rows from other executors."""
        enough = self._enough_gathered(scan, conditions)
        own, shares = self._shares_of(scan, enough)
        sample = sample_of(scan, self._text)
        if not conditions and sample is None and enough is None:
            width = sum(least_width(column.type) for column in columns)
            self._check_gather_limits(scan, width, [shards for _, shards in shares])
        why = self._gather_reasons.get(id(scan.reference.node), "")
        named = self._columns.of(scan)
        if not set(columns) <= set(named):  # only the row count matters, so any column will do
            columns = (min(named, key=lambda column: least_width(column.type)),)
        others = tuple(
            (read.route, tuple(shard_ids(read)))
            for condition in conditions
            for read in condition.reads
        )
        is_distinct = is_for_existence(scan, self._names) and may_be_distinct(
            column.type for column in columns
        )
        name = self._input(
            scan,
            tuple(
                _PartSql(
                    executors=executors,
                    sql=_rows_sql(
                        scan,
                        shards,
                        named,
                        columns,
                        conditions,
                        sample=sample,
                        is_distinct=is_distinct and enough is None,
                    )
                    + ("" if enough is None else f" LIMIT {enough}"),
                    reads=((scan.route, shards), *others),
                )
                for executors, shards in shares
            ),
            f"rows of {scan.route.dataset_id}" + (f", because {why}" if why else ""),
            enough,
        )
        chosen = [condition for condition in conditions if condition.span is not None]
        parts = []
        if own:
            self._reads.append((scan.route, own))
            parts.append(_rows_sql(scan, own, named, columns, chosen, sample=sample))
        if sample is None:
            relation = " UNION ALL ".join([*parts, f"SELECT {_named(columns)} FROM {quoted(name)}"])  # noqa: S608 - quoted names
        else:
            relation = sample.of_all([*parts, f"FROM {quoted(name)}"])
            self._text.edits.append(sample.removal)
        self._text.edits.append(table_edit(scan.reference, f"({relation})"))

    def _shares_of(self, scan: Scan, enough: int | None) -> tuple[tuple[ShardId, ...], _Shares]:
        """Decide which shards of `scan` the coordinator reads directly, and which need a query.

        Return a pair. The first element lists the shards that the coordinator reads directly. The
        second lists (executors, shards) for each separate query.

        `enough` is the number of rows needed for the LIMIT, or None if all rows are needed. If
        `enough` is small, the coordinator's own shards also get a separate query. Their rows then
        count toward the LIMIT, so the statement may finish without waiting for other executors.
        """
        own, shares = self._by_executor(scan)
        max_rows = min(_MAX_OWN_PART_ROWS, self._limits.max_gather_rows // (len(shares) + 1))
        if not own or enough is None or enough > max_rows:
            return own, shares
        return (), [((self._spread.coordinator,), own), *shares]

    def _by_executor(self, scan: Scan) -> tuple[tuple[ShardId, ...], _Shares]:
        """Return (the coordinator's shards of `scan`, the other shards grouped by executor)."""
        attached = self._spread.coordinator.attachments
        own = tuple(shard.shard_id for shard in scan.attachments if shard in attached)
        others = [shard for shard in scan.attachments if shard not in attached]
        shares = [
            (share.executors, tuple(shard.shard_id for shard in others if shard in share.shards))
            for share in self._spread.shares
        ]
        return own, [(executors, found) for executors, found in shares if found]

    def _input(
        self, scan: Scan, parts: tuple[_PartSql, ...], description: str, enough: int | None
    ) -> str:
        """Register the queries `parts`, and return the name of the table for their results.

        The coordinator reads this table. If identical queries are already registered, their table
        is reused.
        """
        known = self._input_names.get(parts)
        if known is not None:
            return known
        name = self._free_input_name()
        count = len({part.executors[0].address for part in parts})
        shards = [shard for part in parts for shard in part.reads[0][1]]
        self.inputs.append(
            PartInput(
                name=name,
                parts=tuple(_build_part(part) for part in parts),
                max_rows=self._limits.max_gather_rows,
                max_bytes=self._limits.max_gather_bytes,
                rows=_count(scan, shards) if description.startswith("rows of") else None,
                because=f"{name}: {description} from {counted(count, 'executor')}",
                enough_rows=enough,
            )
        )
        self._input_names[parts] = name
        return name

    def _free_input_name(self) -> str:
        """Return an unused name of the form `input_N` for a table of rows from other executors.

        The name does not occur in the user's SQL, which therefore cannot refer to this table.
        """
        taken = {source.name for source in self.inputs}
        taken.update(_INPUT_NAME.findall(self._parsed.text.lower()))
        names = (f"input_{number}" for number in range(len(taken) + 1))
        return next(name for name in names if name not in taken)

    def _check_gather_limits(
        self, scan: Scan, width: int, shares: list[tuple[ShardId, ...]]
    ) -> None:
        """Reject the query if it would exceed `max_gather_rows` or `max_gather_bytes`.

        `shares` lists the shards that each of the other executors sends. Each row occupies at least
        `width` bytes.
        """
        rows = _count(scan, [shard for shards in shares for shard in shards])
        # Two references to the same table may share one input, so count its rows only once.
        known = self._gathered.get((scan.route.dataset_id, tuple(shares)), (0, 0))
        if rows is None or (rows, rows * width) <= known:
            return
        self._gathered[scan.route.dataset_id, tuple(shares)] = (rows, rows * width)
        rows = sum(found for found, _ in self._gathered.values())
        size = sum(found for _, found in self._gathered.values())
        limits = self._limits
        if rows <= limits.max_gather_rows and size <= limits.max_gather_bytes:
            return
        why = self._gather_reasons.get(
            id(scan.reference.node), "the table cannot be aggregated on its executors"
        )
        raise ScanLimit(
            f"The query must gather {rows:,} rows (at least {size:,} bytes) from several "
            f"executors onto one, which exceeds a limit. The limits of tenant {self._tenant} are "
            f"{limits.max_gather_rows:,} rows (max_gather_rows) and {limits.max_gather_bytes:,} "
            f"bytes (max_gather_bytes). The rows of {scan.reference.table} are gathered because "
            f"{why}. Filter that table, or aggregate it in a subquery."
        )


def _coordinator_clauses(block: Block) -> list[exp.Expr]:
    """Return the clauses that the coordinator evaluates itself when `block` is distributed.

    The caller searches these clauses for subqueries, which may also need to be distributed.
    """
    select = block.select
    if block.kind is BlockKind.GROUPS:
        names = ("having", "qualify", "order")
        return [select.args[name] for name in names if select.args.get(name) is not None]
    if block.kind is BlockKind.SOURCE:
        done = {id(part) for part in source_parts(select)}
        return [part for part in select.iter_expressions() if id(part) not in done]
    return []


def _count(scan: Scan, shards: list[ShardId]) -> int | None:
    """Return the total number of rows in `shards`, or None if it is unknown."""
    rows = {shard.shard_id: shard.rows for shard in scan.attachments.values()}
    counts = [rows[shard] for shard in shards]
    known = [count for count in counts if count is not None]
    return sum(known) if len(known) == len(counts) else None


def _build_part(part: _PartSql) -> Part:
    sql, parameters = number_parameters(part.sql)
    return Part(
        kind=kind_at(part.executors),
        sql=sql,
        tokens=tokens_of(part.reads),
        parameters=parameters,
        candidates=part.executors,
    )


def _rows_sql(
    scan: Scan,
    shards: tuple[ShardId, ...],
    named: tuple[Column, ...],
    columns: tuple[Column, ...],
    conditions: list[Condition],
    *,
    sample: Sample | None,
    is_distinct: bool = False,
) -> str:
    """Return SQL that reads `columns` from `shards` and filters the rows by `conditions`.

    The table keeps the name or alias from the user's query. `named` lists all of the table's
    columns used in that query, including the columns in `conditions`.
    """
    name = quoted(scan.reference.node.alias_or_name)
    where = " AND ".join(f"({condition.sql})" for condition in conditions)
    relation = scan_relation(scan, shards, named)
    select = "SELECT DISTINCT" if is_distinct else "SELECT"
    rows = f"{select} {_named(columns)} FROM {relation} AS {name}" + f" WHERE {where}" * bool(where)
    return rows if sample is None else sample.of_part(rows)


def _named(columns: tuple[Column, ...]) -> str:
    return ", ".join(quoted(column.name) for column in columns)
