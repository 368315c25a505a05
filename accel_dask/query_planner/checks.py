"""Turns a dataset's declared checks into ordinary queries, and evaluates their results.

A query sees one epoch of a dataset. The arguments of `previous` are therefore computed separately,
and the condition runs on the new epoch with their values as constants.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from sqlglot import exp

from accel_dask.errors import ColdReadFailed, GatherLimit, InvalidQuery, MemoryLimit, NotResident
from accel_dask.model.counted import counted
from accel_dask.model.datasets.checks import CheckValue
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.tenant import Quota
from accel_dask.sql.calls import calls_and_columns, calls_in
from accel_dask.sql.compose import Sql, concatenated, identifier, joined, listed, number, string
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.snapshot_checks import split_check
from accel_dask.sql.nodes import has_only
from accel_dask.sql.tree import ParsedQuery, span_of

RunQuery = Callable[[DatasetRoute, str], Sequence[Any]]
"""A function that runs a statement on the given epoch, and returns the only row of the result."""

_VALUE_CHARACTERS: Final = 80
_ROWS_PER_PART: Final = 2_000_000
"""A unique key is checked by several queries, each for about this many keys."""
_MAX_PARTS: Final = 256


class Check:
    """A declared check of a dataset, which has passed the gate."""

    def __init__(self, dataset: DatasetId, text: str) -> None:
        """Parse the check `text`. The names and types of its columns are not validated.

        Raises:
            QueryError: If `text` is neither a condition on aggregates nor a unique key.
        """
        self._dataset = dataset
        self._table = Sql("{}.{}", identifier(dataset.tenant), identifier(dataset.name))
        self._text = split_check(text)
        self._key: list[str] = []
        self._previous_columns: set[str] = set()
        if self._text.is_unique:
            items = self._parse(self._text.pieces[0]).tree.expressions
            if not items or not all(_is_plain_column(item) for item in items):
                raise InvalidQuery("The arguments of unique() must be column names.")
            self._key = [identifier(item.name) for item in items]
            return
        for argument in self._text.previous:
            parsed = self._parse_aggregate(argument)
            if not calls_in(parsed.tree.expressions[0]):
                raise InvalidQuery("previous() needs an aggregate, as in previous(count(*)).")
            columns = parsed.find_all(exp.Column)
            self._previous_columns |= {folded(one.name) for one in columns if not one.table}
        parsed = self._parse_aggregate(self._condition(["NULL"] * len(self._text.previous)))
        if not calls_in(parsed.tree.expressions[0]):
            raise InvalidQuery("It has no aggregate of the new snapshot, such as count(*).")

    def for_binding(self) -> str:
        """Return a statement with all of the check's columns. Its result must be a BOOLEAN."""
        if self._key:
            return self._select(Sql("hash({}) = 0", listed(self._key)))
        values = [Sql("({})", self._select(argument)) for argument in self._text.previous]
        return self._select(self._condition(values))

    def values(self, route: DatasetRoute, run: RunQuery) -> list[CheckValue]:
        """Return the value of each argument of `previous` in the epoch of `route`.

        Raises:
            AccelError: If `run` raises it.
        """
        if not self._text.previous:
            return []
        items = (Sql("({0})::VARCHAR, typeof({0})", one) for one in self._text.previous)
        row = run(route, self._select(listed(items)))
        return list(map(CheckValue, self._text.previous, row[::2], row[1::2], strict=True))

    def previous(
        self, served: DatasetRoute, stored: Sequence[CheckValue], run: RunQuery
    ) -> list[CheckValue]:
        """Return the `values` of the served epoch, from `stored` if they are all there.

        The result is empty if the epoch lacks one of the columns, or can no longer be read.

        Raises:
            AccelError: If `run` raises another error.
        """
        known = {one.expression: one for one in stored}
        if known.keys() >= set(self._text.previous):
            return [known[argument] for argument in self._text.previous]
        if not self._previous_columns <= {folded(column.name) for column in served.columns}:
            return []
        try:
            return self.values(served, run)
        except ColdReadFailed, NotResident:
            return []

    def failure(self, new: DatasetRoute, previous: Sequence[CheckValue], run: RunQuery) -> str:
        """Evaluate the check on the epoch `new`, and describe its failure, or return "".

        A check that calls `previous` passes if there are no `previous` values to compare with.

        Raises:
            AccelError: If `run` raises it.
        """
        if self._key:
            parts = 1 + sum(shard.rows or 0 for shard in new.shards) // _ROWS_PER_PART
            repeated = sum(self._duplicates(new, run, part, parts) for part in range(parts))
            return f"is false, with {counted(repeated, 'duplicate key')}" if repeated else ""
        if self._text.previous and not previous:
            return ""
        constants = [
            Sql("CAST({} AS {})", "NULL" if one.value is None else string(one.value), one.type)
            for one in previous
        ]
        condition = self._condition(constants)
        parsed = self._parse(condition)
        spans = sorted(filter(None, map(span_of, calls_in(parsed.tree.expressions[0]))))
        aggregates = list(dict.fromkeys(parsed.text[start:end] for start, end in spans))
        columns = [condition, *(Sql("({})::VARCHAR", one) for one in aggregates)]
        result, *values = run(new, self._select(listed(columns)))
        if result is True:
            return ""
        outcome = "NULL" if result is None else "false" if result is False else "not a BOOLEAN"
        shown = dict(zip(aggregates, values, strict=True))
        shown |= {f"previous({one.expression})": one.value for one in previous}
        figures = ", ".join(f"{name} = {_shortened(value)}" for name, value in shown.items())
        return f"is {outcome}, with {figures}"

    def _duplicates(self, new: DatasetRoute, run: RunQuery, part: int, parts: int) -> int:
        """Count the repeated keys among those whose hash has the remainder `part`.

        If there are too many keys for the tenant's limits, they are divided further.
        """
        sql = Sql(
            "SELECT count(*) FROM (SELECT 1 FROM {table} WHERE {present} AND hash({key}) % {parts} "
            "= {part} GROUP BY {key} HAVING count(*) > 1)",
            table=self._table,
            present=joined(" AND ", (Sql("{} IS NOT NULL", column) for column in self._key)),
            key=listed(self._key),
            parts=number(parts),
            part=number(part),
        )
        try:
            return int(run(new, sql)[0])
        except GatherLimit, MemoryLimit:
            if parts >= _MAX_PARTS:
                raise
        return sum(self._duplicates(new, run, one, 2 * parts) for one in (part, part + parts))

    def _condition(self, previous: Sequence[str]) -> str:
        pairs = zip(self._text.pieces, (*previous, ""), strict=True)
        return Sql("({})", concatenated(*(part for pair in pairs for part in pair)))

    def _select(self, items: str) -> str:
        # The check's pieces are plain text, so the gate must parse the statement as a whole.
        return f"SELECT {items} FROM {self._table}"  # noqa: S608 - it passes the gate

    def _parse(self, items: str) -> ParsedQuery:
        parsed = parse(self._select(items), self._dataset.tenant, Quota())
        is_plain = has_only(parsed.tree, "expressions", "from_") and len(parsed.tables) == 1
        if not is_plain or len(parsed.find_all(exp.Query)) > 1 or parsed.find_all(exp.Window):
            raise InvalidQuery("Subqueries and window functions are not allowed.")
        return parsed

    def _parse_aggregate(self, expression: str) -> ParsedQuery:
        parsed = self._parse(f"({expression})")
        item = parsed.tree.expressions[0]
        if isinstance(item.unnest(), exp.Tuple):
            raise InvalidQuery("It is a list. Write a single expression.")
        for node in calls_and_columns(item):
            if isinstance(node, exp.Column):
                raise InvalidQuery(
                    f"The column {node.name!r} is outside of an aggregate. To require a condition "
                    "of every row, write bool_and(CONDITION)."
                )
        return parsed


def _is_plain_column(node: exp.Expr) -> bool:
    return isinstance(node, exp.Column) and not node.table and not node.is_star


def _shortened(value: str | None) -> str:
    if value is None:
        return "NULL"
    return value if len(value) <= _VALUE_CHARACTERS else f"{value[:_VALUE_CHARACTERS]}..."
