"""The constructs whose presence in an operand affects how a translator can use that operand.

The rule that writes such a construct uses its class instead of `Sql`. Other rules then call
`isinstance` or `contains`, and so do not depend on how the construct is spelled.
"""

from __future__ import annotations

from collections.abc import Sequence

from accel_dask.sql.compose import Items, Name, Sql, part_types


class Reference(Sql):
    """A column, qualified with the alias of its table or subquery."""

    __slots__ = ()

    @property
    def table(self) -> str:
        return self.parts[1]

    @property
    def is_named(self) -> bool:
        """Whether the column belongs to a table. The columns of a subquery are numbered."""
        return isinstance(self.parts[-1], Name)


class NestedQuery(Sql):
    """An expression with a query as an operand, such as EXISTS."""

    __slots__ = ()


class ScalarQuery(NestedQuery):
    """A query in parentheses that stands for its only value."""

    __slots__ = ()


class InList(Sql):
    """A test of the form `(x IN (a, b))`."""

    __slots__ = ()

    @property
    def items(self) -> Sequence[str]:
        items = self.parts[3]
        return items.parts[::2] if isinstance(items, Items) else ()


class Aggregate(Sql):
    """A call of an aggregate or window function."""

    __slots__ = ()


class RowCount(Aggregate):
    """A call of `count(*)`, which names no column of the SELECT that it belongs to."""

    __slots__ = ()


class Over(Sql):
    """The OVER clause of a window function."""

    __slots__ = ()


class Unnest(Sql):
    """A call of a set-returning function, which DuckDB computes with `unnest`."""

    __slots__ = ()


class Series(Unnest):
    """A call of `unnest` whose only argument is also valid as a table function."""

    __slots__ = ()

    @property
    def table_function(self) -> str:
        return self.parts[1]


class Volatile(Sql):
    """A call that can return another result each time, such as `random()`."""

    __slots__ = ()


class Now(Sql):
    """The time at which the statement started."""

    __slots__ = ()


class Digits(Sql):
    """A string that has only digits and signs, such as the date key `to_char(day, 'YYYYMMDD')`."""

    __slots__ = ()


def contains(sql: str, *constructs: type[Sql]) -> bool:
    """Return whether `sql` or one of its parts is one of `constructs`."""
    return any(issubclass(kind, constructs) for kind in part_types(sql))
