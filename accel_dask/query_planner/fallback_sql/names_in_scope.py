"""What the names that the binder finds in one SELECT are here."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.query_planner.bind.sources import Joined, Key, Output, OutputColumn, Source
from accel_dask.query_planner.fallback_sql.refusals import describe, refuse
from accel_dask.query_planner.fallback_sql.tree import Node

Named = tuple[str, Node]
"""A column, with its name as it is declared."""


@dataclass(frozen=True, slots=True)
class Scope:
    """What one SELECT joins."""

    joined: Joined
    nodes: Mapping[Key, Named]

    @classmethod
    def of(cls, name: str, columns: Sequence[Named], tenant: str = "") -> Scope:
        """One table or subquery; `tenant` of a dataset without an alias."""
        output = Output(tuple(OutputColumn(folded(own), str(node.type)) for own, node in columns))
        source = Source(folded(name), output.behind(None), folded(tenant))
        return cls(
            Joined.of(source),
            {
                (source, name): (own + name[len(own) :], node)  # it may have got a number
                for name, (own, node) in zip(source.output.names, columns, strict=True)
            },
        )

    def find(self, column: exp.Column) -> Named | None:
        """What a column's name stands for; None: no source has it."""
        if not isinstance(column.this, exp.Identifier) or column.args.get("join_mark"):
            return refuse(describe(column))
        key, name = self.joined.key_of(column), folded(column.name)
        if key is None and column.table and self.joined.unqualified(folded(column.parts[0].name)):
            refuse(f"the field {describe(column)}", "engines keep structs in ways of their own")
        if key is None and any(name in member.source.columns for member in self.joined.members):
            refuse(f"the column {describe(column)}", "several tables have it; name the table")
        return None if key is None else self.nodes[key]

    def star(self, table: str = "") -> list[Named]:
        """The columns of `*`, or of `table.*`."""
        if not table:
            keys = [key for _, key in self.joined.starred()]
            return [self.nodes[key] if key is not None else refuse("*") for key in keys]
        sources = self.joined.named(folded(table))
        if len(sources) != 1:
            return refuse(f"{table}.*", "give each table an alias")
        return [self.nodes[sources[0], name] for name in sources[0].output.names]
