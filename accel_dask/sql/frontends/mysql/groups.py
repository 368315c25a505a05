"""Translates the expressions that a grouped SELECT uses outside its aggregates.

Two kinds of expression need an aggregate in DuckDB, although they have none in MySQL:

- A case-insensitive GROUP BY key `x`. DuckDB groups by the sort key of `x`, and selects `min(x)` as
  the value.
- A column that is not in GROUP BY. MySQL allows it if a primary key or an equality determines its
  value. Datasets have no primary keys, so the query verifies that each group has only one value.
  ORDER BY needs no such check. MySQL may sort by any value of the group, so the smallest is used.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from accel_dask.sql.compose import (
    Composed,
    Sql,
    walk,
    with_parts,
)
from accel_dask.sql.frontends.constructs import Aggregate, Reference
from accel_dask.sql.frontends.mysql.coercions import as_shown
from accel_dask.sql.frontends.mysql.values import Implicit, Value, guarded

_AMBIGUOUS: Final = (
    "a column that is not in GROUP BY has several values in one group; add it to GROUP BY, or use "
    "MIN or ANY_VALUE"
)


class Groups:
    """The GROUP BY keys of one SELECT."""

    def __init__(
        self,
        keys: Sequence[Value],
        columns: Iterable[Value],
        available: Iterable[str],
        *,
        is_rollup: bool,
    ) -> None:
        """Analyze the GROUP BY `keys`. If there are none, all rows form one group.

        `columns` are the columns in FROM. `available` lists the SQL of other expressions that can
        be selected as they are, without being wrapped in an aggregate.
        """
        self._has_keys, self._is_rollup = bool(keys), is_rollup
        self.is_checked = True
        self._tables = {x.table for c in columns for x in walk(c.sql) if isinstance(x, Reference)}
        self._keys = {sql: sql for sql in available}
        for key in (key for key in keys if not key.is_constant):
            exact = key.distinct_key.sql
            self._keys |= {sql: sql for sql in (exact, key.group_key) if sql}
            if exact != key.sql:
                shown: str = Aggregate("min({})", key)
                if is_rollup:
                    shown = Sql("CASE WHEN grouping({}) = 0 THEN {} END", exact, shown)
                self._keys.setdefault(key.sql, shown)

    def unchecked(self) -> Groups:
        """Return the same groups, in which a column that is not a key has its smallest value."""
        groups = copy.copy(self)
        groups.is_checked = False
        return groups

    def is_key(self, value: Value) -> bool:
        return as_shown(value).sql in self._keys

    def per_group(self, value: Value) -> Value:
        """Rewrite the per-row expression `value`, so that DuckDB accepts it in a grouped SELECT."""
        if value.is_constant or (self.is_key(value) and as_shown(value) != value):
            return value
        others: list[str] = []
        sql = self._substituted(value.sql, others)
        if others and not self.is_checked:
            sql = Aggregate("min({})", value)
        elif others:
            if self._is_rollup:  # DuckDB rejects the column
                return value
            single = _only_value(value).sql
            # Without GROUP BY, empty input gives one row, in which every column is NULL.
            if self._has_keys or isinstance(value.sql, Reference) or value.enum:
                sql = single
            else:
                sql = Sql(
                    "CASE WHEN count({} IS NULL) = 0 THEN {} ELSE {} END", others[0], sql, single
                )
        if sql == value.sql:
            return value
        return replace(
            Value(sql, value.type),
            example=value.example,
            enum=value.enum,
            collation=value.collation,
        )

    def _substituted(self, sql: str, others: list[str]) -> str:
        """Rewrite `sql` so that it has one value for each group.

        Each GROUP BY key is replaced by the SQL that selects it. Any other column `c` becomes
        `min(c)`, and is added to `others`.
        """
        if sql in self._keys and not isinstance(sql, Implicit):
            return self._keys[sql]
        if isinstance(sql, Reference) and sql.table in self._tables:
            others.append(sql)
            return Aggregate("min({})", sql)
        if not isinstance(sql, Composed):
            return sql
        new = with_parts(sql, [self._substituted(part, others) for part in sql.parts])
        return sql if new == sql else new


def _only_value(value: Value) -> Value:
    """Return the one value that `value` has in a group. The query fails if it has several."""
    key = value.distinct_key
    varies = Sql(
        "min({0}) <> max({0}) OR min({0}) IS NOT NULL AND bool_or({1} IS NULL)", key, value
    )
    return guarded(Value(Aggregate("min({})", value), value.type), varies, _AMBIGUOUS)
