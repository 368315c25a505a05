"""Models the sources in a FROM clause and traces columns to the tables that they come from."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import count
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.nodes import aliases_of, equated, names_in
from accel_dask.sql.tree import CATALOG
from accel_dask.sql.types import INTEGERS, UNKNOWN, Kind, Type

_PLAIN_NAME: Final = re.compile(r"[a-z_][a-z0-9_]*", re.ASCII)


_KINDS: Final = {
    **dict.fromkeys(INTEGERS, "integer"),
    **dict.fromkeys(["HUGEINT", "UHUGEINT"], "wide"),
    **{name: name.lower() for name in ("BOOLEAN", "DATE", "DOUBLE", "FLOAT", "TIMESTAMP")},
    "VARCHAR": "text",
    "UUID": "uuid",
    "TIMESTAMP_NS": "timestamp_ns",
    "TIMESTAMP WITH TIME ZONE": "timestamptz",
}
OPAQUE: Final = "opaque"
"""The category of the types that shard pruning cannot compare. See `kind_of`.

For a column of such a type, pruning uses only the null counts.
"""


def kind_of(kind: Type) -> str:
    """Return the category of a type, such as "integer". Pruning treats a category's types alike."""
    if kind.kind in {Kind.DECIMAL, Kind.ENUM}:
        return kind.kind.name.lower()
    return _KINDS.get(kind.name, OPAQUE)


class Place(NamedTuple):
    """Identifies one column of one table in a query."""

    table: int
    """The table's index in `Bindings.nodes`. Each reference to a dataset has its own index."""
    column: int
    """The index of the column in its dataset."""


Step = tuple[str, ...]
"""One function in a chain of functions that is applied to a column.

For example, `year(x)` is `("year",)`, and `date_trunc('month', x)` is `("trunc", "month")`. The
first step of a chain can also select a struct field, as in `(FIELD, "address", "city")`.
"""
FIELD: Final = "field"


class Operand(NamedTuple):
    """The non-constant side of a comparison: a column, or a function of one such as `year(day)`.

    A condition on this operand can be applied to the table columns in `places`.
    """

    places: tuple[Place, ...]
    kind: str
    """The category of the operand's type, such as "integer" or "text"; see `kind_of`."""
    scale: int = 0
    """The scale, if the values are decimals."""
    steps: tuple[Step, ...] = ()


class Origin(NamedTuple):
    """A table column whose values are copied unchanged into a column of the query."""

    place: Place
    paddings: int = 0
    """The number of outer joins that can replace the value with NULL on its way from the table."""


Origins = tuple[Origin, ...]
"""The table columns that supply a column's values, or an empty tuple if they are unknown.

A column can have several origins, for example after a UNION. All origins then have the same type,
and a condition on the column can be pushed down to each origin.
"""


@dataclass(frozen=True, eq=False, slots=True)
class Definition:
    """The expression that computes a column of a subquery, with the tables that it reads."""

    expression: exp.Expr
    scope: Joined


class OutputColumn(NamedTuple):
    """A column of a query or table."""

    name: str = ""
    """The case-folded name, or '' if only DuckDB can determine it."""
    type: Type = UNKNOWN
    """The type, if the column is a copy of a table's column or field. See also `Inference`."""
    origins: Origins = ()
    is_field: bool = False
    """Whether the column is a struct field that is selected without an alias.

    An example is `SELECT s.x`. In that query, `ORDER BY x` does not refer to the selected field.
    """
    expressions: tuple[exp.Expr, ...] = ()
    """The expressions that compute the column, or an empty tuple if they are unknown.

    A UNION or other set operation has one expression per branch.
    """
    copy_of: tuple[Place, ...] = ()
    """The table columns that the values are copied from.

    Unlike `origins`, this field stays set when filter pushdown is blocked, for example by a LIMIT.
    """
    spelling: str = ""
    """The name with its original letter case, as DuckDB shows it, or '' if that is unknown."""
    generators: tuple[exp.Expr, ...] = ()
    """The series in FROM, or the items of a VALUES list, that the column is a copy of."""
    definition: Definition | None = None
    """For a computed column, the expression to which a condition on it can be pushed down."""

    @classmethod
    def named(cls, spelling: str, kind: Type = UNKNOWN, origins: Origins = ()) -> OutputColumn:
        """Create a column called `spelling`, of the DuckDB type `kind`."""
        return cls(folded(spelling), kind, origins, spelling=spelling)

    def renamed(self, spelling: str) -> OutputColumn:
        """Return the same column under the name `spelling`."""
        return self._replace(name=folded(spelling), spelling=spelling)


@dataclass(frozen=True, slots=True)
class Output:
    """The columns of a query or table."""

    columns: tuple[OutputColumn, ...] = ()
    """The columns in output order."""
    is_complete: bool = True
    """Whether the planner knows every name by which an outer query can refer to these columns.

    This can be False even if `are_all` is True, because a listed column can have an unknown name.
    """
    are_all: bool = True
    """Whether `columns` has an entry for every output column. If not, more columns might follow."""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(column.name for column in self.columns)

    @property
    def order_names(self) -> tuple[str, ...]:
        """The name of each column, or '' for a column that ORDER BY cannot refer to by name."""
        return tuple("" if column.is_field else column.name for column in self.columns)

    def sealed(self) -> Output:
        """Return a copy that blocks filter pushdown to the underlying tables.

        The copy has the same columns, but they have no `origins` and no `definition`.
        """
        columns = tuple([one._replace(origins=(), definition=None) for one in self.columns])
        return Output(columns, self.is_complete, self.are_all)

    def with_alias(self, alias: object) -> Output:
        """Return the columns under the names that they have when the query is a subquery in FROM.

        The column names of `alias`, as in `AS t(x, y)`, replace the original ones. As in DuckDB, a
        repeated name gets a numeric suffix.
        """
        given = alias.args.get("columns") if isinstance(alias, exp.TableAlias) else None
        if not self.are_all or len(given or ()) > len(self.columns):
            return UNKNOWN_OUTPUT
        names = [str(name.name) for name in given or ()]
        names += [column.spelling or column.name for column in self.columns[len(names) :]]
        if not given and len({*self.names} - {""}) == sum(map(bool, names)):
            return self
        columns, taken = [], set[str]()
        for column, name in zip(self.columns, names, strict=True):
            free, numbers = name, count(1)
            while folded(free) in taken:
                free = f"{name}_{next(numbers)}"
            taken |= {folded(free)} if name else set()
            columns.append(column.renamed(free))
        return output_of(columns, is_complete=self.is_complete)


UNKNOWN_OUTPUT: Final = Output(is_complete=False, are_all=False)


def output_of(columns: Iterable[OutputColumn], *, is_complete: bool = True) -> Output:
    """Return an output that consists of `columns`."""
    found = tuple(columns)
    names = [column.name for column in found if column.name]
    if len(names) < len(found) and not all(map(_PLAIN_NAME.fullmatch, names)):
        is_complete = False
    return Output(found, is_complete)


@dataclass(eq=False, slots=True)
class Source:
    """A table, subquery or function in FROM."""

    name: str
    output: Output
    tenant: str = ""
    """The tenant's name in lowercase. A query can use it to qualify this source's columns.

    It is empty if the source has an alias or is not a dataset.
    """
    node: exp.Table | None = None
    """The table node, if the source is a dataset."""
    columns: dict[str, OutputColumn] = field(init=False)
    tables: frozenset[int] = field(init=False)
    """The tables that supply this source's columns, as indexes in `Bindings.nodes`."""

    def __post_init__(self) -> None:
        known = self.output.columns if self.output.is_complete else ()
        self.columns = {column.name: column for column in known if column.name}
        self.tables = frozenset(
            [origin.place.table for column in self.columns.values() for origin in column.origins]
        )

    def may_have(self, name: str) -> bool:
        """Return whether `name` is the name of this source, or might be one of its columns."""
        return not self.output.is_complete or name == self.name or name in self.columns


Key = tuple[Source, str]
"""Identifies a column as (table or subquery in FROM, lowercase column name)."""


class Field(NamedTuple):
    """A field of a struct."""

    column: Key
    path: tuple[str, ...]
    """The path of field names from the column to this field."""
    type: Type


class Member(NamedTuple):
    """A table or subquery that takes part in a join."""

    source: Source
    paddings: int = 0
    """The number of outer joins that can put NULLs in place of a row of this source."""
    is_blocked: bool = False
    """Whether the join needs all rows of this source, as on the right side of an ASOF JOIN.
    Conditions from outside the join must not be pushed down to such a source.
    """

    @property
    def is_certain(self) -> bool:
        """Whether an outside condition, such as WHERE, can filter this source before the join."""
        return not self.paddings and not self.is_blocked

    def origins(self, name: str) -> Origins:
        if self.is_blocked:
            return ()
        column = self.source.columns.get(name)
        found = column.origins if column is not None else ()
        if not self.paddings:
            return found
        return tuple(one._replace(paddings=one.paddings + self.paddings) for one in found)


class Merged(NamedTuple):
    """A column that USING merges from several sources."""

    key: Key | None
    """The input column that supplies the merged column's value.

    None if the value can come from either side, as after a FULL JOIN.
    """
    sources: frozenset[Source]
    spelling: str = ""
    """The column name with its original letter case, as DuckDB shows it.

    It is empty after a FULL JOIN, because DuckDB then shows the name as the query spells it.
    """


class Condition(NamedTuple):
    """A condition or one of its operands, with the join tree that resolves its column names."""

    expression: exp.Expr
    scope: Joined


class Equality(NamedTuple):
    """Two expressions that a condition or a USING clause requires to be equal."""

    one: Condition
    other: Condition
    matches_nulls: bool = False
    """Whether NULL equals NULL, as with IS NOT DISTINCT FROM."""


Star = tuple[tuple[Source, frozenset[str]], ...] | None
"""The columns that `*` expands to, or None if they are unknown.

Each element is a pair: a table or subquery, and the names of the columns to omit. `*` expands to
all its other columns. A USING column is omitted if an earlier table already supplies it.
"""


@dataclass(frozen=True, slots=True)
class Joined:
    """A join tree, which describes the sources in all or part of a FROM clause and their joins."""

    members: tuple[Member, ...] = ()
    certain: tuple[Condition, ...] = ()
    """The conditions that are TRUE for every row of the join."""
    equal: tuple[Equality, ...] = ()
    """The pairs of columns that USING makes equal in every row."""
    merged: Mapping[str, Merged] = field(default_factory=dict)
    star: Star = None
    outer: Joined | None = None
    """The join tree of the enclosing SELECT. Its columns are also visible here."""
    aliases: frozenset[str] = frozenset()
    """The aliases in the select list. They take precedence over the columns of `outer`."""

    @classmethod
    def of(cls, source: Source) -> Joined:
        return cls((Member(source),), star=((source, frozenset()),))

    def inside(self, outer: Joined | None, select: exp.Select | None = None) -> Joined:
        aliases = aliases_of(select) if select is not None else frozenset()
        if not (outer or aliases):
            return self
        return Joined(
            self.members, self.certain, self.equal, self.merged, self.star, outer, aliases
        )

    def nullable(self) -> tuple[Member, ...]:
        return tuple(member._replace(paddings=member.paddings + 1) for member in self.members)

    def blocked(self) -> tuple[Member, ...]:
        return tuple(member._replace(is_blocked=True) for member in self.members)

    def key_of(self, column: exp.Column) -> Key | None:
        """Return the source column that `column` refers to, or None if that is uncertain."""
        this, qualifier = column.args.get("this"), column.args.get("table")
        if not isinstance(this, exp.Identifier) or column.args.get("join_mark"):
            return None
        name = folded(this.args["this"])
        if qualifier is None:
            return self.unqualified(name)
        table = folded(column.table)
        owners = [m.source for m in self.members if m.source.name == table]
        if len(owners) != 1 or (owners[0].output.is_complete and name not in owners[0].columns):
            return None
        if column.args.get("db") is not None and not self.is_own(column, owners[0]):
            return None
        return owners[0], name

    def field_of(self, column: exp.Column) -> Field | None:
        """Return the struct field that `s.x` or `t.s.x.y` refers to, or None if that is uncertain.

        `t` can name both a table and a struct column. `t.x` then means the table's column `x`, if
        the table has such a column.
        """
        if not isinstance(column.this, exp.Identifier) or column.args.get("join_mark"):
            return None
        first, *path = (folded(part.name) for part in column.parts)
        owners = [member.source for member in self.members if member.source.name == first]
        if not path or len(owners) > 1 or any(self._may_be_tenant(first, m) for m in self.members):
            return None
        if owners and not owners[0].output.is_complete:
            return None
        key = self.unqualified(first)
        if owners and path[0] in owners[0].columns:
            key, path = (owners[0], path[0]), path[1:]
        # A name that is not a field may be a column of a table in an enclosing query.
        kind = type_of(key).at(path) if key is not None and path else UNKNOWN
        return Field(key, tuple(path), kind) if key is not None and kind else None

    def owners(self, column: exp.Column) -> list[Source]:
        """Return the source of a column or struct field, or the sources that share it by USING."""
        field = self.field_of(column)
        if key := self.key_of(column) or (field and field.column):
            return [key[0]]
        name = "" if column.table else folded(column.name)
        return [member.source for member in self.members if name in member.source.columns]

    def starred_by(self, star: exp.Column) -> Source | Key | None:
        """Return the source or the struct column that `name.*` expands.

        Return None if it might be one of an enclosing query.
        """
        name, is_qualified = folded(star.table), star.args.get("db") is not None
        if sources := [member.source for member in self.members if member.source.name == name]:
            is_own = not sources[1:] and (not is_qualified or self.is_own(star, sources[0]))
            return sources[0] if is_own else None
        return None if is_qualified or name in self.merged else self.unqualified(name)

    @staticmethod
    def _may_be_tenant(name: str, member: Member) -> bool:
        return bool(member.source.tenant) and name in {member.source.tenant, CATALOG}

    def find(self, column: exp.Column) -> Key | None:
        """Resolve `column` like `key_of`, but also search the enclosing SELECTs."""
        key, outer = self.key_of(column), self.outer
        if key is not None or outer is None or column.args.get("db") is not None:
            return key
        # The qualifier may name a struct column instead of a table.
        is_own = self.may_have(folded(column.table or column.name))
        return None if is_own else outer.find(column)

    def type_of(self, column: exp.Column) -> Type:
        """Return the type of the table's column or struct field that `column` is a copy of."""
        key = self.find(column)
        field = self.field_of(column) if key is None else None
        return type_of(key) if key is not None else field.type if field is not None else UNKNOWN

    def may_have(self, name: str) -> bool:
        """Return whether the unqualified `name` might be an alias, column or table in this SELECT.

        Such a name shadows the columns of enclosing SELECTs and the session's variables.
        """
        return name in self.aliases or any(member.source.may_have(name) for member in self.members)

    def sources(self) -> Iterator[Source]:
        """Yield the sources of this SELECT and of the enclosing ones, innermost first."""
        yield from (member.source for member in self.members)
        if self.outer is not None:
            yield from self.outer.sources()

    def enclosing(self) -> Iterator[Joined]:
        """Yield the join trees of the enclosing SELECTs, innermost first."""
        if self.outer is not None:
            yield self.outer
            yield from self.outer.enclosing()

    def named(self, name: str) -> list[Source]:
        """Return the visible sources called `name`, innermost first."""
        return [source for source in self.sources() if source.name == name]

    def unqualified(self, name: str) -> Key | None:
        """Return the column that the unqualified `name` refers to, or None if that is uncertain."""
        if not all(member.source.output.is_complete for member in self.members):
            return None
        owners = [m.source for m in self.members if name in m.source.columns]
        merged = self.merged.get(name)
        if merged is not None:
            return merged.key if merged.sources == frozenset(owners) else None
        return (owners[0], name) if len(owners) == 1 else None

    def column(self, name: str, key: Key | None) -> OutputColumn:
        """Return a result column called `name` that copies the input column `key`."""
        spelling = self._spelling(name, key)
        if key is None:
            return OutputColumn(name, spelling=spelling)
        found = next((m for m in self.members if m.source is key[0]), None)
        origins = found.origins(key[1]) if found is not None else ()
        taken = key[0].columns.get(key[1], OutputColumn())
        return OutputColumn(
            name, type_of(key), origins, expressions=taken.expressions, copy_of=taken.copy_of,
            spelling=spelling, generators=taken.generators,
            definition=taken.definition if found and found.is_certain else None,
        )  # fmt: skip

    def spelling_of(self, column: exp.Column) -> str:
        """Return DuckDB's result column name for `column`, with its exact letter case."""
        name = "" if column.table else folded(column.name)
        return self._spelling(name, self.find(column)) or str(column.name)

    def _spelling(self, name: str, key: Key | None) -> str:
        if key is not None:
            return _spelling_of(key)
        return self.merged[name].spelling if name in self.merged else ""

    def starred(self) -> Iterator[tuple[str, Key | None]]:
        """Yield (name, input column) for each column that `*` expands to.

        The input column is None if it cannot be determined.
        """
        for source, shared in self.star or ():
            for name in source.output.names:
                if name not in shared:
                    is_merged = name in self.merged
                    yield name, self.unqualified(name) if is_merged else (source, name)

    def is_own(self, column: exp.Column, source: Source) -> bool:
        """Return whether `column` is a reference to `source` in the form `tenant.table.column`.

        A three-part name can also refer to a struct field, as in `table.column.field`.
        """
        if not source.tenant:
            return False
        tenant, catalog = folded(column.text("db")), folded(column.text("catalog"))
        return (
            tenant == source.tenant
            and catalog in {"", CATALOG}
            and all(member.source.name not in {tenant, catalog} for member in self.members)
        )


def merged_columns(
    names: Iterable[str], left: Joined, right: Joined, join_type: str
) -> dict[str, Merged]:
    """Return the merged columns of a USING join, one for each name in `names`."""
    found = {}
    for name in names:
        first_key, second_key = left.unqualified(name), right.unqualified(name)
        key = {
            "INNER": first_key,
            "LEFT": first_key,
            "SEMI": first_key,
            "ANTI": first_key,
            "RIGHT": second_key,
        }.get(join_type)
        spelling = _spelling_of(key) if key is not None else ""
        if join_type == "INNER" and (
            first_key is None or second_key is None or not _have_same_type(first_key, second_key)
        ):
            key = None
        members = left.members if join_type in {"SEMI", "ANTI"} else (*left.members, *right.members)
        sources = frozenset(m.source for m in members if name in m.source.columns)
        found[name] = Merged(key, sources, spelling)
    return found


def star_of(left: Joined, right: Joined, shared: Collection[str] | None, join_type: str) -> Star:
    """Return the expansion of `*` after a join."""
    if join_type in {"SEMI", "ANTI"}:
        return left.star
    if left.star is None or right.star is None or shared is None:
        return None
    if shared and not {*shared} <= {name for one, _ in right.star for name in one.output.names}:
        return None
    return (*left.star, *((source, without.union(shared)) for source, without in right.star))


def equal_columns(names: Iterable[str], left: Joined, right: Joined) -> list[Equality]:
    """Return the pairs of columns that USING compares."""
    columns = map(exp.column, names)
    return [Equality(Condition(column, left), Condition(column, right)) for column in columns]


def equalities_in(conditions: Iterable[Condition]) -> Iterator[Equality]:
    """Yield the `conditions` that equate two expressions, unless one of those is a constant."""
    for node, scope in conditions:
        if found := equated(node):
            one, other, matches_nulls = found
            if names_in([other]) and names_in([one]):
                yield Equality(Condition(one, scope), Condition(other, scope), matches_nulls)


def type_of(key: Key) -> Type:
    """Return the type of a source column; see `OutputColumn.type`."""
    column = key[0].columns.get(key[1])
    return column.type if column is not None else UNKNOWN


def _spelling_of(key: Key) -> str:
    source, name = key
    column = source.columns.get(name) or next(
        (column for column in source.output.columns if column.name == name), OutputColumn()
    )
    return column.spelling


def _have_same_type(one: Key, other: Key) -> bool:
    return bool(type_of(one)) and type_of(one) == type_of(other)


class EqualColumns:
    """Groups the columns that are equal because of join conditions such as `a.x = b.y`.

    Each group is an equivalence class. In every joined row, the group's columns have the same
    non-NULL value.
    """

    def __init__(self, equalities: Iterable[Equality]) -> None:
        self._class_of: dict[Key, list[Key]] = {}
        for equality in equalities:
            one, other = (
                scope.key_of(node) if isinstance(node, exp.Column) else None
                for node, scope in (equality.one, equality.other)
            )
            if one is not None and other is not None and not equality.matches_nulls:
                self._unite(one, other)

    def _unite(self, one: Key, other: Key) -> None:
        if not _have_same_type(one, other):
            return
        first_key, second_key = self.of(one), self.of(other)
        if first_key is second_key:
            return
        joined = [*first_key, *second_key]
        for key in joined:
            self._class_of[key] = joined

    def of(self, key: Key) -> list[Key]:
        """Return the equivalence class of `key`, including `key` itself."""
        return self._class_of.get(key) or [key]


class Resolver:
    """Traces the column references in one condition to table columns, for shard pruning."""

    def __init__(
        self, scope: Joined, targets: Iterable[Member], classes: EqualColumns | None = None
    ) -> None:
        self._scope = scope
        self._targets = {member.source: member for member in targets}
        self._classes = classes
        self._known: dict[int, Operand | None] = {}
        self.nullable: dict[int, int] = {}
        """The tables seen so far that outer joins can pad, each with its `Origin.paddings`."""

    def source_of(self, table: exp.Table) -> Source | None:
        """Return the `Source` for `table` if the condition can safely be applied before the join.

        Return None if filtering the table first could change the result.
        """
        return next(
            (m.source for m in self._targets.values() if m.source.node is table and m.is_certain),
            None,
        )

    def is_column_of(self, source: Source, node: exp.Expr) -> bool:
        """Return whether `node` refers to a column of `source`."""
        key = self._scope.key_of(node) if isinstance(node, exp.Column) else None
        return key is not None and key[0] is source

    def operand(self, column: exp.Column) -> Operand | None:
        """Trace the reference `column` to the table columns that supply its values.

        Return those columns as an `Operand`. Return None if they are unknown, or if the condition
        cannot safely filter their table.
        """
        if id(column) not in self._known:
            self._known[id(column)] = self._operand(column)
        return self._known[id(column)]

    def definition(self, column: exp.Column) -> Definition | None:
        """Return how a subquery computes `column`, if the condition can filter the subquery."""
        key = self._scope.find(column)
        member = self._targets.get(key[0]) if key else None
        found = key[0].columns.get(key[1]) if key and member and member.is_certain else None
        return found.definition if found else None

    def _operand(self, column: exp.Column) -> Operand | None:
        key = self._scope.find(column)
        field = self._scope.field_of(column) if key is None else None
        if field is not None:
            key = field.column
        if key is None or not type_of(key):
            return None
        equal = self._classes.of(key) if self._classes is not None and field is None else [key]
        places: list[Place] = []
        for source, name in (key, *equal):
            member = self._targets.get(source)
            for origin in member.origins(name) if member is not None else ():
                places.append(origin.place)
                if origin.paddings:
                    self.nullable[origin.place.table] = origin.paddings
        if not places:
            return None
        kind = type_of(key) if field is None else field.type
        steps = ((FIELD, *field.path),) if field is not None else ()
        return Operand(tuple(dict.fromkeys(places)), kind_of(kind), kind.scale, steps)
