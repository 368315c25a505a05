"""Resolves the column references of one SELECT to expressions for the fallback engine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.bind.sources import Joined, Key, Output, OutputColumn, Source
from accel_dask.sql.fallback.refusals import describe, refuse
from accel_dask.sql.fallback.tree import Node

Named = tuple[str, Node]
"""A column, as (name in its original letter case, expression that reads the column)."""


@dataclass(frozen=True, slots=True)
class Scope:
    """The columns that are visible in one SELECT."""

    joined: Joined
    nodes: Mapping[Key, Named]

    @classmethod
    def of(cls, name: str, columns: Sequence[Named], tenant: str = "") -> Scope:
        """Return a scope with the `columns` of one table or subquery, which is called `name`.

        Pass `tenant` for a dataset without an alias, so that `tenant.table.column` also resolves.
        """
        output = Output(tuple(OutputColumn(folded(own), node.type) for own, node in columns))
        source = Source(folded(name), output.with_alias(None), folded(tenant))
        return cls(
            Joined.of(source),
            {
                # a duplicate name has a numeric suffix
                (source, name): (own + name[len(own) :], node)
                for name, (own, node) in zip(source.output.names, columns, strict=True)
            },
        )

    def find(self, column: exp.Column) -> Named | None:
        """Return the column that `column` refers to, or None if no source has it."""
        if not isinstance(column.this, exp.Identifier) or column.args.get("join_mark"):
            return refuse(describe(column))
        key, name = self.joined.key_of(column), folded(column.name)
        if key is None and column.table and self.joined.unqualified(folded(column.parts[0].name)):
            refuse(f"the field {describe(column)}", "databases represent structs differently")
        if key is None and any(name in member.source.columns for member in self.joined.members):
            refuse(
                f"the column {describe(column)}",
                "several tables have this column; qualify it with a table name",
            )
        return None if key is None else self.nodes[key]

    def shadows(self, column: exp.Column) -> bool:
        """Return whether `column` might refer to this SELECT instead of an enclosing one."""
        return bool(column.db) or self.joined.may_have(folded(column.table or column.name))

    def star(self, table: str = "") -> list[Named]:
        """Return the columns that `*` or `table.*` expands to."""
        if not table:
            keys = [key for _, key in self.joined.starred()]
            return [self.nodes[key] if key is not None else refuse("*") for key in keys]
        sources = self.joined.named(folded(table))
        if len(sources) != 1:
            return refuse(f"{table}.*", "the table name is not unique; give each table an alias")
        return [self.nodes[sources[0], name] for name in sources[0].output.names]


@dataclass(frozen=True, slots=True)
class Correlation:
    """The scope of the SELECT that encloses a subquery, and the columns that the subquery uses."""

    scope: Scope
    used: list[Node] = field(default_factory=list)
