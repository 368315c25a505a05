"""Attributes: the columns of a dimension table that a rollup stores as its own dimensions.

`customer[c_custkey = lo_custkey].c_region` is the value of `c_region` in the row of `customer`
whose key `c_custkey` equals the fact table's `lo_custkey`, or NULL if there is no such row. Without
a column, `customer[c_custkey = lo_custkey]` is the *match flag*, which is true if the row exists.
The foreign key can itself be an attribute, as in a snowflake schema.

This text is also the name of the attribute's column in the rollup. A rollup is built with left
joins. Their keys must be unique, so that it counts each row of the fact table exactly once, unless
a match flag is declared with ALL; see `Dimension.has_all_matches`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from accel_dask.errors import SchemaUnsupported
from accel_dask.model.datasets.dataset import DimensionTable
from accel_dask.model.datasets.measures.expressions import is_scalar
from accel_dask.model.datasets.measures.syntax import plain_or_quoted
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import did_you_mean, folded, quoted
from accel_dask.sql.lexer.rules import QUOTED_NAME
from accel_dask.sql.types import FLOATS, Type

MAX_SHARDS: Final = 32
"""The maximum number of shards of a dimension table. Each rollup's record lists all of them."""
MAX_MATCHES: Final = 16
"""The most rows that joins on repeated keys can form from one row of a shard, on average."""
MIN_KEY_SHARE: Final = 0.4
"""A column with fewer estimated values per row is not a key. The estimates are rough."""
_MIN_REPEATED_KEYS: Final = 200
"""With fewer values, the foreign key is the better dimension, because it serves every query."""
NAME: Final = rf'(?:(?!""(?!")){QUOTED_NAME}|[^\W\d]\w*)'
"""A regular expression for a name in a rollup's declaration."""
_ATTRIBUTE: Final = re.compile(
    rf"\s*({NAME})\s*\[\s*({NAME})\s*=(.+)\](?:\s*\.\s*({NAME}))?\s*", re.DOTALL
)
_MAX_LENGTH: Final = 1000


class Attribute(NamedTuple):
    """A column of a dimension table, together with the join that leads to it."""

    table: str
    key: str
    foreign_key: str
    """The name of a column of the fact table, or of another attribute."""
    column: str = ""
    """The name of the column, or an empty string for the match flag."""

    def __str__(self) -> str:
        other = attribute_of(self.foreign_key) or plain_or_quoted(self.foreign_key)
        flag = f"{plain_or_quoted(self.table)}[{plain_or_quoted(self.key)} = {other}]"
        return f"{flag}.{plain_or_quoted(self.column)}" if self.column else flag

    @property
    def join(self) -> Attribute:
        """The match flag, which also identifies the join."""
        return self._replace(column="")

    @property
    def path(self) -> tuple[Attribute, ...]:
        """The joins that lead to the attribute, starting at the fact table."""
        parent = attribute_of(self.foreign_key)
        return (*(parent.path if parent else ()), self.join)


@lru_cache(maxsize=4096)
def attribute_of(name: str) -> Attribute | None:
    """Return the attribute that `name` stands for, or None if it is the name of a column."""
    match = _ATTRIBUTE.fullmatch(name) if len(name) <= _MAX_LENGTH else None
    if match is None:
        return None
    table, key, other, column = (text.strip() for text in match.groups(""))
    if re.fullmatch(NAME, other):
        other = unquoted(other)
    elif (parent := attribute_of(other)) is None or not parent.column:
        return None
    return Attribute(unquoted(table), unquoted(key), other, unquoted(column))


def unquoted(name: str) -> str:
    """Return a name that matches `NAME`, without its quotes."""
    return name[1:-1].replace('""', '"') if name.startswith('"') else name


def joins_of(names: Iterable[str]) -> tuple[Attribute, ...]:
    """Return the joins of the attributes among `names`. Each follows the joins that it needs."""
    attributes = filter(None, map(attribute_of, names))
    return tuple(dict.fromkeys(join for one in attributes for join in one.path))


def can_join(key: Column, foreign_key: Column) -> bool:
    """Return whether a value of `foreign_key` can equal only one value of `key`.

    This is not so if the comparison converts the key, as it converts both '1' and '01' to 1.
    """
    if key.type != foreign_key.type:
        return Type.of(key.type).is_whole and Type.of(foreign_key.type).is_whole
    return is_scalar(Type.of(key.type)) and key.type not in FLOATS


def may_be_key(values: int, rows: int) -> bool:
    """Return whether a column with about this many distinct `values` (0: unknown) may be unique."""
    return not 0 < values < MIN_KEY_SHARE * rows


def is_repeated_key(values: int, rows: int) -> bool:
    """Return whether a column has few rows for each value, and too many values for a dimension."""
    return values >= max(_MIN_REPEATED_KEYS, 2 * rows / MAX_MATCHES)


def columns_through(join: Attribute, columns: Iterable[Column]) -> Iterator[Column]:
    """Yield the match flag of `join`, and an attribute for each of its table's `columns`."""
    yield Column(name=str(join), type="BOOLEAN", nullable=False)
    for column in columns:
        yield Column(name=str(join._replace(column=column.name)), type=column.type, nullable=True)


def resolve_attribute(
    where: str, attribute: Attribute, columns: Sequence[Column], tables: Sequence[DimensionTable]
) -> Column:
    """Return the column that stores `attribute`. Its name has the canonical spelling.

    `columns` belong to the fact table, and `where` names the rollup in error messages.

    Raises:
        SchemaUnsupported: If a table or column is missing, or the keys' types do not match.
    """
    table = next((one for one in tables if folded(one.name) == folded(attribute.table)), None)
    if table is None:
        raise SchemaUnsupported(
            f"{where}: The tenant serves no dataset {attribute.table!r} with at most {MAX_SHARDS} "
            "shards. Publish that dataset, or drop the rollup."
        )
    parent = attribute_of(attribute.foreign_key)
    foreign_key = (
        resolve_attribute(where, parent, columns, tables)
        if parent
        else _column(where, "The dataset", attribute.foreign_key, columns)
    )
    key = _column(where, f"Dataset {table.name}", attribute.key, table.columns)
    if not can_join(key, foreign_key):
        raise SchemaUnsupported(
            f"{where}: Cannot join {key.name} of type {key.type} with {foreign_key.name} of type "
            f"{foreign_key.type}. Use integer keys, or keys of the same exact type."
        )
    own = [attribute.column] if attribute.column else []
    found = [_column(where, f"Dataset {table.name}", name, table.columns) for name in own]
    return [*columns_through(Attribute(table.name, key.name, foreign_key.name), found)][-1]


def _column(where: str, owner: str, name: str, columns: Sequence[Column]) -> Column:
    for column in columns:
        if folded(column.name) == folded(name):
            return column
    hint = did_you_mean(name, (one.name for one in columns))
    raise SchemaUnsupported(f"{where}: {owner} has no column {name!r}{hint or '.'}")


def with_attributes(names: Sequence[str], relations: Mapping[str, str]) -> Callable[[str], str]:
    """Return a function that adds the attributes among `names` to a FROM item of the fact table.

    `relations` maps the name of each dimension table to a FROM item with its rows.
    """
    aliases = {join: f'"rollup:{number}"' for number, join in enumerate(joins_of(names), 1)}

    def value(name: str) -> str:
        if (attribute := attribute_of(name)) is None:
            return f'"rollup:0".{quoted(name)}'
        column = f"{aliases[attribute.join]}.{quoted(attribute.column or attribute.key)}"
        return column if attribute.column else f"{column} IS NOT NULL"

    items = "".join(f", {value(name)} AS {quoted(name)}" for name in names if attribute_of(name))
    joins = "".join(
        f" LEFT JOIN {relations[join.table]} AS {alias} "
        f"ON {value(join.foreign_key)} = {alias}.{quoted(join.key)}"
        for join, alias in aliases.items()
    )
    return lambda fact: f'(SELECT "rollup:0".*{items} FROM {fact} AS "rollup:0"{joins})'  # noqa: S608


def not_unique(join: Attribute) -> str:
    """Return the beginning of the message for a dimension table that has duplicate keys."""
    return f"The key {join.key} of {join.table} is not unique"
