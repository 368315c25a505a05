"""Compiles a statement whose shards are on several executors.

One executor, the coordinator, runs the user's query. Each of the other executors runs a query on
its own shards, called a *part*. An *exchange* transfers the results of the parts to the
coordinator, which reads them as a named table, called an *input*.

If a SELECT can be computed in parts (see `blocks`), it is rewritten to read the partial results
from an input. Any table outside such a SELECT is gathered. That is, the table is replaced with the
union of the coordinator's shards and an input that holds the remaining rows. Where possible,
executors omit unused columns and filter the rows before sending them.

A SELECT that cannot be split because of a subquery may be split in a later round; see `computed`.

The result depends on no literal, shard or executor. `spread` supplies those for each run.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import compress
from typing import NamedTuple

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.names import quoted
from accel_dask.query_planner.distribute.blocks import (
    Block,
    BlockKind,
    BlockReader,
    merged_subqueries,
)
from accel_dask.query_planner.distribute.clauses import NotMergeable, from_clauses, source_parts
from accel_dask.query_planner.distribute.computed import Size, Subqueries
from accel_dask.query_planner.distribute.gathering import (
    Condition,
    Conditions,
    KeyFetcher,
    is_for_existence,
    may_be_distinct,
)
from accel_dask.query_planner.distribute.limits import enough_rows, is_projection
from accel_dask.query_planner.distribute.merge import Merge
from accel_dask.query_planner.distribute.partitioning import Partitioning, Placed
from accel_dask.query_planner.distribute.samples import sample_of
from accel_dask.query_planner.distribute.set_orders import order_edits
from accel_dask.query_planner.distribute.templates import Placeholders, Run, Template, Transfers
from accel_dask.query_planner.distribute.ties import tie_edits
from accel_dask.query_planner.distribute.top_groups import Selection
from accel_dask.query_planner.plan import Series
from accel_dask.query_planner.series import guard_edits
from accel_dask.sql.bind.columns import UsedColumns, least_width
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.frontends.duckdb.ctes import cte_of
from accel_dask.sql.frontends.duckdb.implicit_names import (
    has_fixed_names,
    name_preserving_edits,
    subquery_name_edits,
)
from accel_dask.sql.nodes import conjuncts_of, opaque_part, own_select
from accel_dask.sql.printers.duckdb import SplicedText, parameter_edits, table_edit
from accel_dask.sql.tree import Edit


class Layout(NamedTuple):
    """The facts about the placement of shards that decide how a statement is distributed.

    Each field has one element for each table of the statement.
    """

    is_spread: tuple[bool, ...]
    """Whether the coordinator lacks some of the table's shards."""
    is_everywhere: tuple[bool, ...]
    """Whether every executor has all of the table's shards."""
    disjoint: tuple[frozenset[str], ...]
    """The table's `partitioning_columns` in which no value occurs on two executors."""
    keys: tuple[tuple[str, Placed] | None, ...]
    """The table's lowercase distribution key, and what is known about its values.

    The element is None if the table has no key, or if one of its buckets is on two executors.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class Exchange:
    """A transfer of rows or partial results to the coordinator."""

    tables: tuple[int, ...]
    """The indexes of the scans of which each executor reads its own shards."""
    part: Template
    """The query that each of the other executors runs on its shards."""
    local: Template
    """The query with which the coordinator reads its own shards, as a branch of a UNION."""
    columns: str
    """The select list with which the coordinator reads the results of the parts."""
    kind: str
    """What the executors send, as shown by EXPLAIN."""
    reason: str
    """The reason why the executors cannot send partial results, or '' if there is none."""
    enough_rows: int | None
    """See `PartInput.enough_rows`."""
    has_table_rows: bool = False
    """Whether the executors send at most one row for each row of the table."""
    row_bytes: int | None = None
    """If the executors send every row of the table, the minimum size of a row. Otherwise None."""
    selection: Selection | None = None
    is_optional: bool = False
    """Whether only some runs need the exchange."""


class Computed(NamedTuple):
    """A query whose result the coordinator sends to the other executors."""

    sql: Template
    kind: str
    """What the result is, as shown by EXPLAIN."""


class Distribution(NamedTuple):
    """A statement that is compiled for one `Layout`."""

    sql: Template
    """The coordinator's query."""
    exchanges: tuple[Exchange, ...]
    computed: Mapping[int, Computed]


def distribute(
    names: Names, tenant: TenantId, layout: Layout, series: Sequence[Series]
) -> Distribution:
    """Split each SELECT across the executors where possible, and gather the remaining tables.

    Raises:
        UnsupportedQuery: If the result depends on the order of the rows.
    """
    return _Splitter(names, _text_of(names, tenant, series), layout).split()


def planned_transfers(
    names: Names, tenant: TenantId, layout: Layout
) -> tuple[list[tuple[Merge, str]], list[tuple[Scan, str]]]:
    """Return the SELECTs that `distribute` would split, and the tables that it would gather.

    Each has its `Exchange.reason`.
    """
    return _Splitter(names, _text_of(names, tenant, ()), layout).transfers()


def _text_of(names: Names, tenant: TenantId, series: Sequence[Series]) -> SplicedText:
    parsed = names.parsed
    text = SplicedText(parsed, [*parsed.edits, *parameter_edits(parsed)])
    text.edits.extend(names.own_prefixes(text, tenant))
    text.edits.extend(guard_edits(series, text))
    text.edits.extend(tie_edits(text, names))
    text.edits.extend(name_preserving_edits(parsed, text.edits[len(parsed.edits) :]))
    text.edits.extend(subquery_name_edits(text))
    return text


class _Splitter:
    """Splits a statement into the coordinator's query and the queries for the other executors."""

    def __init__(self, names: Names, text: SplicedText, layout: Layout) -> None:
        self._names = names
        self._text = text
        tables = list(names.scans)
        self._spread = frozenset(compress(tables, layout.is_spread))
        self._everywhere = frozenset(compress(tables, layout.is_everywhere))
        self._partitioned = {
            table: dict.fromkeys(disjoint, Placed(None)) | dict([key] if key else [])
            for table, disjoint, key in zip(tables, layout.disjoint, layout.keys, strict=True)
            if table not in self._everywhere
        }
        self._evaluated: set[int] = set()
        """The node IDs of the tables and CTEs that the coordinator evaluates outside any block."""
        self._columns = UsedColumns(names)
        self._placeholders = Placeholders(names)
        self._conditions = Conditions(text, names, self._everywhere, self._placeholders)
        self._gather_reasons: dict[int, str] = {}
        """Maps a table's node ID to the reason why its rows must be sent to the coordinator."""
        self._exchanges: list[Exchange] = []
        self._subqueries: dict[int, exp.Expr] = {}
        """The subqueries that the coordinator computes for all executors, by node ID."""
        self._computed: dict[int, Computed] = {}
        """Those subqueries by node ID, and the queries for join keys by their exchange's index."""
        self._reader = BlockReader(text, names, self._partitioned)

    def split(self) -> Distribution:
        merges = self._find_merges()
        blocks = [merge.block for merge, _ in merges]
        self._add_tables([s for node, s in self._names.scans.items() if node in self._evaluated])
        self._text.edits.extend(self._unused_ctes())
        # Inner blocks are found after their enclosing blocks but must be rewritten first.
        for merge, reason in reversed(merges):
            self._add_merge(merge, reason)
        replaced = frozenset(id(block.select) for block in blocks)
        self._text.edits.extend(order_edits(self._text, self._names, replaced))
        template = self._placeholders.template
        for node, query in self._subqueries.items():
            self._computed[node] = Computed(template(self._finder().sql(query)), "a subquery")
        return Distribution(template(self._text.all()), tuple(self._exchanges), self._computed)

    def transfers(self) -> tuple[list[tuple[Merge, str]], list[tuple[Scan, str]]]:
        merges, scans = self._find_merges(), self._names.scans
        gathered = (node for node in scans if node in self._evaluated and node in self._spread)
        return merges, [(scans[node], self._gather_reasons.get(node, "")) for node in gathered]

    def _find_merges(self) -> list[tuple[Merge, str]]:
        merges, seen = [], set[int]()
        pending: list[exp.Expr] = [self._names.parsed.tree]
        while pending:
            if id(node := pending.pop()) in seen:
                continue
            seen.add(id(node))
            if isinstance(node, exp.Join) and node.method.upper() == "POSITIONAL":
                raise UnsupportedQuery(
                    "POSITIONAL JOIN is not supported for tables that are spread over several "
                    "executors, because their rows have no defined order. Join on a key "
                    "instead."
                )
            if isinstance(node, exp.Table):
                cte = cte_of(node)
                pending += [cte] if cte is not None and id(cte) not in self._evaluated else []
                self._evaluated |= {id(node), id(cte or node)}
            if isinstance(node, exp.Select) and (merge := self._try_merge(node)):
                merges.append(merge)
                pending += self._subqueries.values()
                children: Iterable[exp.Expr] = _coordinator_clauses(merge[0].block)
            else:
                children = node.iter_expressions()
            pending += [child for child in children if not isinstance(child, exp.With)]
        return merges

    def _try_merge(self, select: exp.Select) -> tuple[Merge, str] | None:
        """Return the result of `_merge`, or None if the coordinator must evaluate `select`."""
        clauses = from_clauses(select)
        items = [clause.this for clause in clauses]
        is_direct = any(id(item) in self._spread for item in items)
        has_only_tables = all(id(item) in self._names.scans for item in items)
        if not is_direct and (has_only_tables or not has_fixed_names(select, self._text)):
            return None
        try:
            merge, reason = self._merge_in_any_round(select)
        except NotMergeable as error:
            for clause in clauses if is_direct else ():
                for table in clause.find_all(exp.Table):
                    self._gather_reasons.setdefault(id(table), str(error))
            return None
        block = merge.block
        if block.deferred.conditions and block.table and self._conditions.of_joins(block.table):
            reason = "the enclosing query needs only some of them"
            self._gather_reasons[id(block.table.reference.node)] = reason
            return None
        is_spread = any(id(scan.reference.node) in self._spread for scan in block.partitioned)
        return (merge, reason) if is_spread else None

    def _merge_in_any_round(self, select: exp.Select) -> tuple[Merge, str]:
        """Return the result of `_merge`, if necessary after some subqueries have been computed."""
        try:
            return self._merge(self._reader, select)
        except NotMergeable:
            finder, parts = self._finder(), [*source_parts(select), *select.expressions]
            for size in Size:
                queries = {id(query): query for query in finder.computable(parts, size)}
                if queries and (merge := self._merge_after(select, queries, finder)):
                    return merge
            raise

    def _merge_after(
        self, select: exp.Select, queries: dict[int, exp.Expr], finder: Subqueries
    ) -> tuple[Merge, str] | None:
        """Split `select` if that is possible once `queries` are computed, and record them."""
        edits, count = self._text.edits, len(self._text.edits)
        edits += [finder.replacement(query, self._step(node)) for node, query in queries.items()]
        computed = frozenset([*self._subqueries, *queries])
        reader = BlockReader(self._text, self._names, self._partitioned, computed)
        with suppress(NotMergeable):
            merge, reason = self._merge(reader, select)
            if any(id(scan.reference.node) in self._spread for scan in merge.block.partitioned):
                self._subqueries |= queries
                self._reader = reader
                return merge, reason
        del edits[count:]
        return None

    def _finder(self) -> Subqueries:
        partitioning = Partitioning(self._names, self._partitioned, frozenset(self._subqueries))
        return Subqueries(self._names, self._text, partitioning)

    def _step(self, index: int) -> str:
        return self._placeholders.transfer(lambda transfers, _: transfers.step(index))

    def _key_condition(self, scan: Scan, column: str, partner: Scan, keys: str) -> str:
        """Return a condition that `column` of `scan` is among the `keys` of the table `partner`.

        The condition is always true if there are too many keys, or if `scan` has few rows.
        """
        placeholders, index = self._placeholders, len(self._exchanges)
        most = placeholders.transfer(lambda transfers, _: str(transfers.max_keys))
        limited = f"SELECT * FROM ({keys}) AS accel_t(accel_k) LIMIT {most} + 1"  # noqa: S608
        rows = self._add_exchange(
            Exchange(
                tables=(placeholders.index(partner),),
                part=placeholders.template(limited),
                local=placeholders.template(f"({limited})"),
                columns="*",
                kind="join keys",
                reason="",
                enough_rows=None,
                is_optional=True,
            )
        )
        all_keys = placeholders.template(f"SELECT * FROM ({rows}) LIMIT {most} + 1")  # noqa: S608
        self._computed[index], step = Computed(all_keys, "join keys"), self._step(index)
        condition = placeholders.template(
            f"{column} IN (SELECT * FROM {step}) OR (SELECT count(*) > {most} FROM {step})"  # noqa: S608
        )
        table = placeholders.index(scan)

        def write(transfers: Transfers, run: Run) -> str:
            return condition.fill(run) if transfers.is_large(table) else "true"

        return placeholders.transfer(write)

    def _unused_ctes(self) -> Iterator[Edit]:
        """Yield edits that empty the CTEs that only blocks read, because those have own copies."""
        for cte in self._names.parsed.find_all(exp.CTE):
            if id(cte) not in self._evaluated and (span := self._text.span(cte)):
                yield Edit(
                    start=span[0], end=span[1], replacement=f"{quoted(cte.alias)} AS (SELECT 1)"
                )

    def _merge(self, reader: BlockReader, select: exp.Select) -> tuple[Merge, str]:
        """Return the cheapest way to split `select`, and the `Exchange.reason` for it.

        Raises:
            NotMergeable: If it cannot be split. The message gives the reason.
        """
        if part := opaque_part(select):
            raise NotMergeable(f"the query uses {part}")
        reasons: list[NotMergeable] = []
        for read in (reader.read_complete, reader.read, reader.read_source):
            try:
                merge = Merge(
                    read(select), self._text, self._names, self._columns, self._placeholders
                )
            except NotMergeable as reason:
                reasons.append(reason)
            else:
                return merge, str(reasons[1]) if len(reasons) > 1 else ""
        raise reasons[1]

    def _enough_gathered(self, scan: Scan, conditions: list[Condition]) -> int | None:
        """Return how many rows the LIMIT needs from `scan`, or None if it needs all rows.

        `conditions` are the filters that the executors apply. If these filters cover only part of
        the WHERE clause, all rows are needed.
        """
        select = own_select(scan.reference.node)
        if select is None or not is_projection(select):
            return None
        if select.args.get("joins") or scan.reference.node.args.get("joins"):
            return None
        where = select.args.get("where")
        pushed = {condition.span for condition in conditions} - {None}
        if where is not None and not {*map(self._text.span, conjuncts_of(where.this))} <= pushed:
            return None
        return enough_rows(select)

    def _add_merge(self, merge: Merge, reason: str) -> None:
        """Rewrite a SELECT so that it merges the partial results of the executors."""
        block, sql, template = merge.block, merge.part_sql, self._placeholders.template
        is_whole = (
            block.kind is BlockKind.SOURCE and len(source_parts(block.select)) == 1 and block.table
        )
        rows = self._add_exchange(
            Exchange(
                tables=tuple(map(self._placeholders.index, block.partitioned)),
                part=template(sql),
                local=template(f"({sql})" if merge.part_limit is not None or block.ctes else sql),
                columns=merge.received,
                kind=block.kind.value,
                reason=reason,
                enough_rows=merge.enough_rows,
                row_bytes=merge.width if is_whole and merge.enough_rows is None else None,
                selection=merge.selection(self._placeholders),
            )
        )
        self._text.edits.extend(merge.edits(rows))

    def _add_tables(self, scans: list[Scan]) -> None:
        """Replace each table in `scans` with its local shards and any rows from other executors."""
        spread = [scan for scan in scans if id(scan.reference.node) in self._spread]
        fetcher = KeyFetcher(self._key_condition)
        gathered = {id(scan): self._conditions.of(scan, fetcher) for scan in spread}
        spans = [one.span for found in gathered.values() for one in found if one.span is not None]
        remaining = UsedColumns(self._names, spans)
        for scan in scans:
            if id(scan) in gathered:
                relation = self._gather(scan, remaining.of(scan), gathered[id(scan)])
            else:
                relation = self._placeholders.table(scan, remaining.of(scan))
            self._text.edits.append(table_edit(scan.reference, relation))
        # Conditions that were pushed down need not be evaluated again.
        self._text.edits.extend(Edit(start=a, end=b, replacement="true") for a, b in spans)

    def _gather(self, scan: Scan, columns: tuple[Column, ...], conditions: list[Condition]) -> str:
        """Return a FROM item with `columns` of the rows of `scan` that satisfy `conditions`."""
        enough = self._enough_gathered(scan, conditions)
        sample = sample_of(scan, self._text)
        read = self._columns.of(scan)
        is_whole = not conditions and sample is None and enough is None
        row_bytes = sum(least_width(column.type) for column in columns) if is_whole else None
        if not set(columns) <= set(read):  # only the row count matters, so any column will do
            columns = (min(read, key=lambda column: least_width(column.type)),)
        is_distinct = (
            enough is None
            and is_for_existence(scan, self._names)
            and may_be_distinct(column.type for column in columns)
        )
        selected = ", ".join(quoted(column.name) for column in columns)
        alias = quoted(scan.reference.node.alias_or_name)
        source = f"{selected} FROM {self._placeholders.table(scan, read)} AS {alias}"
        part = f"SELECT {'DISTINCT ' * is_distinct}{source}{_where(conditions)}"
        local = f"SELECT {source}{_where([one for one in conditions if one.span is not None])}"
        if sample is not None:
            part, local = sample.of_part(part), f"({sample.of_part(local)})"
            self._text.edits.append(sample.removal)
        rows = self._add_exchange(
            Exchange(
                tables=(self._placeholders.index(scan),),
                part=self._placeholders.template(
                    part if enough is None else f"{part} LIMIT {enough}"
                ),
                local=self._placeholders.template(local),
                columns=selected if sample is None else "*",
                kind="rows",
                reason=self._gather_reasons.get(id(scan.reference.node), ""),
                enough_rows=enough,
                has_table_rows=True,
                row_bytes=None if is_distinct else row_bytes,
            )
        )
        return f"({rows if sample is None else sample.of_all(rows)})"

    def _add_exchange(self, exchange: Exchange) -> str:
        """Return a placeholder for a query that returns the rows of `exchange` from all shards."""
        index = len(self._exchanges)
        self._exchanges.append(exchange)
        return self._placeholders.transfer(lambda transfers, _: transfers.exchange(index))


def _coordinator_clauses(block: Block) -> list[exp.Expr]:
    """Return the clauses that the coordinator evaluates itself when `block` is distributed.

    The caller searches these clauses for subqueries, which may also need to be distributed.
    """
    select = block.select
    if block.kind is BlockKind.GROUPS:
        return merged_subqueries(select)
    if block.kind is BlockKind.SOURCE:
        done = {id(part) for part in source_parts(select)}
        return [part for part in select.iter_expressions() if id(part) not in done]
    return []


def _where(conditions: list[Condition]) -> str:
    return " WHERE " * bool(conditions) + " AND ".join(f"({one.sql})" for one in conditions)
