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
import re
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from accel_dask.sql.frontends.mysql.coercions import as_shown
from accel_dask.sql.frontends.mysql.values import Value, guarded
from accel_dask.sql.lexer.rules import QUOTED_NAME, STRING

_TOKEN: Final = re.compile(rf"{STRING}|(?:(?P<table>t\d+)\.)?(?:{QUOTED_NAME}|\w+)|.", re.DOTALL)
_TABLE: Final = re.compile(r"\bt\d+(?=\.)")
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
        self._tables = {name for column in columns for name in _TABLE.findall(column.sql)[:1]}
        self._keys = {sql: sql for sql in available}
        for key in (key for key in keys if not key.is_constant):
            exact = key.distinct_key.sql
            self._keys |= {sql: sql for sql in (exact, key.group_key) if sql}
            if exact != key.sql:
                shown = f"min({key})"
                shown = f"CASE WHEN grouping({exact}) = 0 THEN {shown} END" if is_rollup else shown
                self._keys.setdefault(key.sql, shown)
        self._lengths = sorted(set(map(len, self._keys)), reverse=True)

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
        sql, has_other_columns = self._substituted(value.sql)
        if has_other_columns and not self.is_checked:
            sql = f"min({value})"
        elif has_other_columns:
            if self._is_rollup:  # DuckDB rejects the column
                return value
            single = _only_value(value).sql
            # Without GROUP BY, empty input gives one row, in which every column is NULL.
            is_column = _TOKEN.fullmatch(value.sql) or value.enum
            is_plain = self._has_keys or is_column
            sql = (
                single
                if is_plain
                else f"CASE WHEN count({self._anchor(value)}) = 0 THEN {sql} ELSE {single} END"
            )
        if sql == value.sql:
            return value
        return replace(
            Value(sql, value.type),
            example=value.example,
            enum=value.enum,
            collation=value.collation,
        )

    def _anchor(self, value: Value) -> str:
        """Return an expression that is never NULL and that refers to the rows of this SELECT."""
        return next(
            f"{t[0]} IS NULL" for t in _TOKEN.finditer(value.sql) if t["table"] in self._tables
        )

    def _substituted(self, sql: str) -> tuple[str, bool]:
        """Rewrite `sql` so that it has one value for each group.

        Each GROUP BY key is replaced by the SQL that selects it. Any other column `c` becomes
        `min(c)`. Return the new SQL, and whether `sql` contained a column that is not a key.
        """
        tokens = list(_TOKEN.finditer(sql))
        ends = {token.end() for token in tokens}
        parts, done, has_other_columns = [], 0, False
        for token in tokens:
            if (start := token.start()) < done:
                continue
            spans = (sql[start : start + n] for n in self._lengths if start + n in ends)
            if key := next((span for span in spans if span in self._keys), ""):
                parts.append(self._keys[key])
                done = start + len(key)
            elif token["table"] in self._tables:
                parts.append(f"min({token[0]})")
                has_other_columns = True
            else:
                parts.append(token[0])
        return "".join(parts), has_other_columns


def _only_value(value: Value) -> Value:
    """Return the one value that `value` has in a group. The query fails if it has several."""
    key = value.distinct_key
    varies = f"min({key}) <> max({key}) OR min({key}) IS NOT NULL AND bool_or({value} IS NULL)"
    return guarded(Value(f"min({value})", value.type), varies, _AMBIGUOUS)
