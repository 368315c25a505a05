"""What the columns of a statement refer to: enough to say that none of them comes from outside."""

from __future__ import annotations

from collections.abc import Iterator

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import TenantId
from accel_dask.model.names import folded
from accel_dask.query_planner.bind.binder import bind
from accel_dask.query_planner.bind.nodes import column_at, is_joined_list
from accel_dask.query_planner.bind.sources import UNKNOWN_OUTPUT, Joined, Member, Output, Source
from accel_dask.query_planner.gate.sized_calls import is_generated
from accel_dask.query_planner.physical import SplicedText
from accel_dask.query_planner.plan import CATALOG, Edit, QueryDraft, Scan

Key = tuple[str, str]
"""A column: its source's name and its own, in lower case. A source without a name: several. Of a
field of a struct, the column's name and the field's are joined by NUL."""


class Names:
    """What the names in one statement refer to."""

    def __init__(self, draft: QueryDraft) -> None:
        assert draft.parsed is not None
        self.parsed = draft.parsed
        self.scans = {id(scan.reference.node): scan for scan in draft.scans}
        """By the ids of their tables' nodes."""
        tables = [(scan.reference.node, scan.route) for scan in draft.scans]
        self.bindings = bind(draft.parsed.tree, tables, draft.parsed.facts)

    def columns_of(self, query: exp.Expr) -> Output:
        """The columns of a SELECT or set operation."""
        return self.bindings.outputs.get(id(query), UNKNOWN_OUTPUT)

    def table_column(self, column: exp.Expr) -> tuple[Scan, Column] | None:
        """The dataset and its column that the node `column` certainly is."""
        key = self.bindings.find(column)
        scan = self.scans.get(id(key[0].node)) if key is not None else None
        if key is None or scan is None:
            return None
        (origin,) = key[0].columns[key[1]].origins
        return scan, scan.route.columns[origin.place.column]

    def own_prefixes(self, text: SplicedText, tenant: TenantId) -> Iterator[Edit]:
        """Edits that leave out `tenant.` (or `accel.tenant.`) before a table's own name: shards
        are in no schema of that name.

        Raises:
            UnsupportedQuery: without it, the name would be another table's.
        """
        own = folded(tenant)
        for column, joined in self.bindings.columns.values():
            if column.args.get("db") is None:
                continue
            words = [folded(part.name) for part in column.parts]
            place = 2 if words[:2] == [CATALOG, own] else int(words[0] == own)
            sources = joined.named(words[place]) if 0 < place < len(words) - 1 else []
            if not any(source.tenant for source in sources):
                continue
            if not sources[0].tenant:
                raise UnsupportedQuery(
                    f"{'.'.join(words)} is ambiguous here; give the table an alias"
                )
            first, table = (text.name_span(column.parts[at]) for at in (0, place))
            if first is not None and table is not None:
                yield Edit(start=first[0], end=table[0], replacement="")

    def is_closed(self, query: exp.Expr) -> bool:
        """Whether all columns in `query` are certainly of sources within it."""
        pending: list[tuple[exp.Expr, tuple[Scope, ...]]] = [(query, ())]
        while pending:
            node, scopes = pending.pop()
            if isinstance(node, exp.Select):
                scope = Scope(node, self)
                if not scope.is_plain:
                    return False
                scopes = (scope, *scopes)
            elif isinstance(node, exp.With | exp.Lateral | exp.Unnest) and not is_joined_list(node):
                return False
            column = column_at(node)
            is_name = column is not None and isinstance(column.this, exp.Identifier)
            if column is not None and is_name and not _is_known(column, scopes):
                return False
            if not isinstance(node, exp.Lambda):  # for columns in one, see `opaque_part`
                pending += [(child, scopes) for child in node.iter_expressions()]
        return True


class Scope:
    """The sources of one SELECT."""

    def __init__(self, select: exp.Select, names: Names) -> None:
        self.select = select
        self._names = names
        from_ = select.args.get("from_")
        self._nodes = [from_.this] if from_ is not None else []
        self._nodes += [join.this for join in select.args.get("joins") or ()]
        known = names.bindings.sources
        self.sources = tuple(
            known.get(id(node)) or Source(folded(node.alias_or_name), UNKNOWN_OUTPUT)
            for node in self._nodes
        )
        self._all = Joined(tuple(map(Member, self.sources)))
        self.scans = {
            source.name: names.scans[id(node)]
            for source, node in zip(self.sources, self._nodes, strict=True)
            if id(node) in names.scans
        }
        """By their names in FROM."""
        self.aliases = frozenset(
            folded(item.alias) for item in select.expressions if isinstance(item, exp.Alias)
        )

    @property
    def is_plain(self) -> bool:
        """Whether every source is one that is understood here, each with a name of its own."""
        return len({source.name for source in self.sources}) == len(self._nodes) and all(
            node.alias_or_name
            and not any(node.args.get(name) for name in ("joins", "pivots", "sample"))
            and (
                source.output.is_complete
                if is_joined_list(node) or _is_constant(node)
                else isinstance(node, exp.Table | exp.Subquery) and not node.alias_column_names
            )
            for node, source in zip(self._nodes, self.sources, strict=True)
        )

    @property
    def is_known(self) -> bool:
        """Whether the columns of all sources are known."""
        return all(source.output.is_complete for source in self.sources)

    def is_alias(self, column: exp.Column) -> bool:
        """Whether `column`, where no source has it, is a name that the SELECT itself gives: a
        table's name stands for its row, but in ORDER BY an alias comes first."""
        name = folded(column.name)
        is_row = any(source.name == name for source in self.sources)
        is_row = is_row and not isinstance(column.parent, exp.Ordered)
        return not column.table and name in self.aliases and not is_row

    def is_own_alias(self, column: exp.Expr) -> bool:
        """Whether a name that the SELECT gives is that of the very column that it hides."""
        name, key = folded(column.name), self.resolve(column)
        named = [item.this for item in self.select.expressions if folded(item.alias) == name]
        return key is not None and len(named) == 1 and self.resolve(named[0]) == key

    def column(self, column: exp.Expr) -> Column | None:
        """The table's column that it certainly is."""
        found = self._names.table_column(column)
        return found[1] if found is not None else None

    def spelling_of(self, column: exp.Column) -> str:
        """Return the name, in its letter case, of the result column that `column` becomes."""
        known = self._names.bindings.columns.get(id(column))
        return (known[1] if known is not None else self._all).spelling_of(column)

    def type_of(self, column: exp.Expr) -> str:
        """DuckDB's name of the type of a table's column, or of a field of one; empty: not known."""
        known = self.column(column)
        if known is not None:
            return known.type
        field = self._all.field_of(column) if isinstance(column, exp.Column) else None
        return field.type if field is not None else ""

    def resolve(self, column: exp.Expr) -> Key | None:
        """Which source's column it certainly is."""
        if not isinstance(column, exp.Column):
            return None
        key = self._all.key_of(column)
        if key is not None:
            return key[0].name, key[1]
        field = self._all.field_of(column)
        if field is not None:
            return field.column[0].name, "\0".join((field.column[1], *field.way))
        name = folded(column.name)
        is_shared = not column.table and self.is_known
        # Of two, as with USING, it is neither's own.
        is_shared = is_shared and any(name in source.columns for source in self.sources)
        return ("", name) if is_shared else None


def _is_constant(source: exp.Expr) -> bool:
    """Whether it is a series, or VALUES that take nothing from other rows."""
    return is_generated(source) and not source.find(exp.Column, exp.Dot, exp.Query)


def _is_known(column: exp.Column, scopes: tuple[Scope, ...]) -> bool:
    if any(scope.resolve(column) for scope in scopes):
        return True
    # An alias of the SELECT itself, where such may stand: no column of that name hides it.
    return bool(scopes) and scopes[0].is_alias(column)
