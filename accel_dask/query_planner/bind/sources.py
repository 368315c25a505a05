"""What the names in a query's FROM stand for: from a column to the tables it is taken from."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.model.type_names import INTEGERS, field_type
from accel_dask.query_planner.plan import CATALOG

_PLAIN_NAME: Final = re.compile(r"[a-z_][a-z0-9_]*", re.ASCII)


_KINDS: Final = {
    "HUGEINT": "wide",
    "UHUGEINT": "wide",
    "FLOAT": "float",
    "DOUBLE": "double",
    "BOOLEAN": "boolean",
    "VARCHAR": "text",
    "DATE": "date",
    "TIMESTAMP": "timestamp",
    "TIMESTAMP_NS": "timestamp_ns",
    "TIMESTAMP WITH TIME ZONE": "timestamptz",
}
OPAQUE: Final = "opaque"
"""The kind of columns whose values we do not compare; only their NULLs count."""


def kind_of(column_type: str) -> tuple[str, int]:
    """The kind of a column's values, and of decimals the digits behind the point."""
    if column_type in INTEGERS:
        return "integer", 0
    if column_type.startswith("DECIMAL(") and column_type.endswith(")"):
        return "decimal", int(column_type.removesuffix(")").rpartition(",")[2])
    return _KINDS.get(column_type, OPAQUE), 0


class Place(NamedTuple):
    """A column of one table that the query reads."""

    table: int
    """The number of the reading: a table that is named twice is two tables."""
    column: int
    """Index into the columns of its dataset."""


Step = tuple[str, ...]
"""A function over a column: `("year",)`, `("trunc", "month")`, `("date",)`. Before all
others may be `(FIELD, "address", "city")`: a field of a struct, by its way."""
FIELD: Final = "field"


class Operand(NamedTuple):
    """A column, or functions of it. Several places: the condition holds for each of them."""

    places: tuple[Place, ...]
    kind: str
    """What its values are; see `operands`."""
    scale: int = 0
    """Of a decimal: digits behind the point."""
    steps: tuple[Step, ...] = ()


class Link(NamedTuple):
    """Rows count only where `column` equals a value of one of `others`."""

    column: int
    others: tuple[Place, ...]


class Origin(NamedTuple):
    """Where a column's values are taken from, unchanged."""

    place: Place
    is_nullable: bool = False
    """An outer join may have put in NULL instead."""


Origins = tuple[Origin, ...]
"""None: not known. Several, all of one type: each value is from one of them, and a condition on
the column may be put to each of them."""


class OutputColumn(NamedTuple):
    """A column of a query or table."""

    name: str = ""
    """Folded; '' where only the engine knows it."""
    type: str = ""
    """As DuckDB calls it; '' where only the engine knows it."""
    origins: Origins = ()
    is_field: bool = False
    """`s.x` of a struct, without a name of its own: ORDER BY x does not mean it."""
    expressions: tuple[exp.Expr, ...] = ()
    """What computes it, in each branch of a set operation; empty: not known."""
    copy_of: tuple[Place, ...] = ()
    """The table columns that its values are copied from. Unlike `origins`, it is also known where
    conditions must not be pushed down, as behind a LIMIT."""
    spelling: str = ""
    """`name` in the letter case that DuckDB shows; '' if that is not known."""

    @classmethod
    def named(cls, spelling: str, kind: str = "", origins: Origins = ()) -> OutputColumn:
        """Return a column whose name is defined as `spelling`."""
        return cls(folded(spelling), kind, origins, spelling=spelling)

    def renamed(self, spelling: str) -> OutputColumn:
        """Return the same column under the name `spelling`."""
        return self._replace(name=folded(spelling), spelling=spelling)


@dataclass(frozen=True, slots=True)
class Output:
    """The columns of a query or table."""

    columns: tuple[OutputColumn, ...] = ()
    """In order."""
    is_complete: bool = True
    """False: a plain word may name one of which that is not known here."""
    are_all: bool = True
    """False: there may be more behind them."""

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(column.name for column in self.columns)

    @property
    def order_names(self) -> tuple[str, ...]:
        """As `names`, without those that an ORDER BY behind the query does not find."""
        return tuple("" if column.is_field else column.name for column in self.columns)

    def sealed(self) -> Output:
        """Without origins: conditions must not be followed further in."""
        columns = tuple(column._replace(origins=()) for column in self.columns)
        return Output(columns, self.is_complete, self.are_all)

    def behind(self, alias: object) -> Output:
        """As a table, behind `AS t(x, y)`. Of columns with one name, the engine numbers all but the
        first."""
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
    """An output with `columns`."""
    found = tuple(columns)
    names = [column.name for column in found if column.name]
    if len(names) < len(found) and not all(map(_PLAIN_NAME.fullmatch, names)):
        is_complete = False
    return Output(found, is_complete)


@dataclass(eq=False, slots=True)
class Source:
    """A name in FROM."""

    name: str
    output: Output
    tenant: str = ""
    """Folded; of a dataset that carries its own name."""
    node: exp.Table | None = None
    """The table, of a dataset."""
    columns: dict[str, OutputColumn] = field(init=False)
    tables: frozenset[int] = field(init=False)
    """The readings that its columns are taken from."""

    def __post_init__(self) -> None:
        known = self.output.columns if self.output.is_complete else ()
        self.columns = {column.name: column for column in known if column.name}
        self.tables = frozenset(
            [origin.place.table for column in self.columns.values() for origin in column.origins]
        )


Key = tuple[Source, str]
"""A column of a source."""


class Field(NamedTuple):
    """A field of a struct."""

    column: Key
    way: tuple[str, ...]
    """Its name behind those of the fields that it is in."""
    type: str


class Member(NamedTuple):
    """A source in a tree of joins."""

    source: Source
    is_nullable: bool = False
    is_blocked: bool = False
    """Which of its rows are there decides about others: no condition from further out may leave
    out any."""

    @property
    def is_certain(self) -> bool:
        """Whether a row of it that a condition further out rejects might as well not be there."""
        return not self.is_nullable and not self.is_blocked

    def origins(self, name: str) -> Origins:
        if self.is_blocked:
            return ()
        column = self.source.columns.get(name)
        found = column.origins if column is not None else ()
        if not self.is_nullable:
            return found
        return tuple(origin._replace(is_nullable=True) for origin in found)


class Merged(NamedTuple):
    """A column that USING made of several."""

    key: Key | None
    """Whose value it has; None: that depends on the row."""
    sources: frozenset[Source]
    spelling: str = ""
    """As in `OutputColumn`; '' after a FULL JOIN, where DuckDB names it as it is written."""


class Condition(NamedTuple):
    """An expression and the joins whose names it sees."""

    expression: exp.Expr
    scope: Joined


Star = tuple[tuple[Source, frozenset[str]], ...] | None
"""What `*` is: the columns of each source but those that it shares with one before, by USING. None:
not known."""


@dataclass(frozen=True, slots=True)
class Joined:
    """A tree of joins."""

    members: tuple[Member, ...] = ()
    certain: tuple[Condition, ...] = ()
    """Conditions that are TRUE of each of its rows."""
    equal: tuple[tuple[Key, Key], ...] = ()
    """Columns that are equal in each of its rows, by USING."""
    merged: Mapping[str, Merged] = field(default_factory=dict)
    star: Star = None
    outer: Joined | None = None
    """What SELECTs around this one join, whose columns may be named here too."""
    aliases: frozenset[str] = frozenset()
    """Names that the SELECT itself gives, if there is one around it: they come before its."""

    @classmethod
    def of(cls, source: Source) -> Joined:
        return cls((Member(source),), star=((source, frozenset()),))

    def inside(self, outer: Joined | None, select: exp.Select | None = None) -> Joined:
        items = select.expressions if select is not None else ()
        aliases = frozenset(folded(item.alias) for item in items if isinstance(item, exp.Alias))
        return replace(self, outer=outer, aliases=aliases) if outer or aliases else self

    def nullable(self) -> tuple[Member, ...]:
        return tuple(member._replace(is_nullable=True) for member in self.members)

    def blocked(self) -> tuple[Member, ...]:
        return tuple(member._replace(is_blocked=True) for member in self.members)

    def key_of(self, column: exp.Column) -> Key | None:
        """The source's column that `column` names, if that is certain."""
        if not isinstance(column.this, exp.Identifier) or column.args.get("join_mark"):
            return None
        name = folded(column.name)
        if column.args.get("table") is None:
            return self.unqualified(name)
        table = folded(column.table)
        owners = [m.source for m in self.members if m.source.name == table]
        if len(owners) != 1 or (owners[0].output.is_complete and name not in owners[0].columns):
            return None
        if column.args.get("db") is not None and not self.is_own(column, owners[0]):
            return None
        return owners[0], name

    def field_of(self, column: exp.Column) -> Field | None:
        """The field of a struct that `column` is, such as `s.x` or `t.s.x.y`, if that is certain.
        Columns of a table come before fields, and fields of a table's columns before those of a
        column that is called like the table."""
        if not isinstance(column.this, exp.Identifier) or column.args.get("join_mark"):
            return None
        first, *way = (folded(part.name) for part in column.parts)
        owners = [member.source for member in self.members if member.source.name == first]
        if not way or len(owners) > 1 or any(self._may_be_tenant(first, m) for m in self.members):
            return None
        if owners and not owners[0].output.is_complete:
            return None
        key = self.unqualified(first)
        if owners and way[0] in owners[0].columns:
            key, way = (owners[0], way[0]), way[1:]
        # What is no field may be a column of a table further out.
        kind = field_type(type_of(key), way) if key is not None and way else ""
        return Field(key, tuple(way), kind) if key is not None and kind else None

    @staticmethod
    def _may_be_tenant(name: str, member: Member) -> bool:
        return bool(member.source.tenant) and name in {member.source.tenant, CATALOG}

    def find(self, column: exp.Column) -> Key | None:
        """As `key_of`, for columns of SELECTs around this one too."""
        key, outer = self.key_of(column), self.outer
        if key is not None or outer is None or column.args.get("db") is not None:
            return key
        # A table's name may also be that of a column of which it is a field.
        is_own = self.may_have(folded(column.table or column.name))
        return None if is_own else outer.find(column)

    def type_of(self, column: exp.Column) -> str:
        """The type of what `find` finds, or of a field; empty: not known."""
        key = self.find(column)
        field = self.field_of(column) if key is None else None
        return type_of(key) if key is not None else field.type if field is not None else ""

    def may_have(self, name: str) -> bool:
        """Whether `name` alone may stand for an alias, a column or a table's row here, and so for
        nothing of SELECTs around this one, nor of the session."""
        return name in self.aliases or any(
            not member.source.output.is_complete
            or name == member.source.name
            or name in member.source.columns
            for member in self.members
        )

    def sources(self) -> Iterator[Source]:
        """Its own and those of SELECTs around it, innermost first."""
        yield from (member.source for member in self.members)
        if self.outer is not None:
            yield from self.outer.sources()

    def named(self, name: str) -> list[Source]:
        """As `sources`, those of one name."""
        return [source for source in self.sources() if source.name == name]

    def unqualified(self, name: str) -> Key | None:
        """The column that `name` alone stands for, if that is certain."""
        if not all(member.source.output.is_complete for member in self.members):
            return None
        owners = [m.source for m in self.members if name in m.source.columns]
        merged = self.merged.get(name)
        if merged is not None:
            return merged.key if merged.sources == frozenset(owners) else None
        return (owners[0], name) if len(owners) == 1 else None

    def column(self, name: str, key: Key | None) -> OutputColumn:
        """What a SELECT gives as `name` that takes a source's column."""
        spelling = self._spelling(name, key)
        if key is None:
            return OutputColumn(name, spelling=spelling)
        found = next((m for m in self.members if m.source is key[0]), None)
        origins = found.origins(key[1]) if found is not None else ()
        taken = key[0].columns.get(key[1], OutputColumn())
        return OutputColumn(
            name, type_of(key), origins, expressions=taken.expressions, copy_of=taken.copy_of,
            spelling=spelling,
        )  # fmt: skip

    def spelling_of(self, column: exp.Column) -> str:
        """Return the name, in its letter case, of the result column that `column` becomes."""
        name = "" if column.table else folded(column.name)
        return self._spelling(name, self.find(column)) or str(column.name)

    def _spelling(self, name: str, key: Key | None) -> str:
        if key is not None:
            return _spelling_of(key)
        return self.merged[name].spelling if name in self.merged else ""

    def starred(self) -> Iterator[tuple[str, Key | None]]:
        """The names of `*`, if it is known, and whose columns they are, if that is certain."""
        for source, shared in self.star or ():
            for name in source.output.names:
                if name not in shared:
                    is_merged = name in self.merged
                    yield name, self.unqualified(name) if is_merged else (source, name)

    def is_own(self, column: exp.Column, source: Source) -> bool:
        """`tenant.table.column`, and not a field of something called like the tenant."""
        if not source.tenant:
            return False
        tenant, catalog = folded(column.text("db")), folded(column.text("catalog"))
        return (
            tenant == source.tenant
            and catalog in {"", CATALOG}
            and all(member.source.name not in {tenant, catalog} for member in self.members)
        )


def merged_columns(
    names: Iterable[str], left: Joined, right: Joined, how: str
) -> dict[str, Merged]:
    """What USING makes of `names`."""
    found = {}
    for name in names:
        ours, theirs = left.unqualified(name), right.unqualified(name)
        key = {"INNER": ours, "LEFT": ours, "SEMI": ours, "ANTI": ours, "RIGHT": theirs}.get(how)
        spelling = _spelling_of(key) if key is not None else ""
        if how == "INNER" and (ours is None or theirs is None or not _is_one_type(ours, theirs)):
            key = None
        members = left.members if how in {"SEMI", "ANTI"} else (*left.members, *right.members)
        sources = frozenset(m.source for m in members if name in m.source.columns)
        found[name] = Merged(key, sources, spelling)
    return found


def star_of(left: Joined, right: Joined, shared: Collection[str] | None, how: str) -> Star:
    """What `*` is behind a join."""
    if how in {"SEMI", "ANTI"}:
        return left.star
    if left.star is None or right.star is None or shared is None:
        return None
    if shared and not {*shared} <= {name for one, _ in right.star for name in one.output.names}:
        return None
    return (*left.star, *((source, without.union(shared)) for source, without in right.star))


def equal_columns(names: Iterable[str], left: Joined, right: Joined) -> tuple[tuple[Key, Key], ...]:
    """The pairs that USING compares."""
    pairs = ((left.unqualified(name), right.unqualified(name)) for name in names)
    return tuple((ours, theirs) for ours, theirs in pairs if ours and theirs)


def type_of(key: Key) -> str:
    """Empty: not known."""
    column = key[0].columns.get(key[1])
    return column.type if column is not None else ""


def _spelling_of(key: Key) -> str:
    source, name = key
    column = source.columns.get(name) or next(
        (column for column in source.output.columns if column.name == name), OutputColumn()
    )
    return column.spelling


def _is_one_type(one: Key, other: Key) -> bool:
    return type_of(one) != "" and type_of(one) == type_of(other)


class EqualColumns:
    """Classes of columns that are equal, and not NULL, in each row that counts."""

    def __init__(self, joined: Joined) -> None:
        self._class_of: dict[Key, list[Key]] = {}
        for one, other in joined.equal:
            self._unite(one, other)

    def add(self, condition: Condition) -> None:
        """If `condition` is `column = column`."""
        node = condition.expression
        if not isinstance(node, exp.EQ):
            return
        if not isinstance(node.this, exp.Column) or not isinstance(node.expression, exp.Column):
            return
        one, other = condition.scope.key_of(node.this), condition.scope.key_of(node.expression)
        if one is not None and other is not None:
            self._unite(one, other)

    def _unite(self, one: Key, other: Key) -> None:
        if not _is_one_type(one, other):
            return
        ours, theirs = self.of(one), self.of(other)
        if ours is theirs:
            return
        joined = [*ours, *theirs]
        for key in joined:
            self._class_of[key] = joined

    def of(self, key: Key) -> list[Key]:
        """All that equal `key`, and itself."""
        return self._class_of.get(key) or [key]

    def __iter__(self) -> Iterator[list[Key]]:
        return iter({id(keys): keys for keys in self._class_of.values()}.values())


class Resolver:
    """Finds the operands of one condition, among the tables that it may filter."""

    def __init__(
        self, scope: Joined, targets: Iterable[Member], classes: EqualColumns | None = None
    ) -> None:
        self._scope = scope
        self._targets = {member.source: member for member in targets}
        self._classes = classes
        self._known: dict[int, Operand | None] = {}
        self.nullable: set[int] = set()
        """Tables found that an outer join may fill with NULLs."""

    def source_of(self, table: exp.Table) -> Source | None:
        """`table`, if the condition rejects rows of it whatever they are joined with."""
        return next(
            (m.source for m in self._targets.values() if m.source.node is table and m.is_certain),
            None,
        )

    def type_in(self, source: Source, column: exp.Expr) -> str:
        """The type of a column of `source`; empty: it is none."""
        key = self._scope.key_of(column) if isinstance(column, exp.Column) else None
        return type_of(key) if key is not None and key[0] is source else ""

    def operand(self, column: exp.Column) -> Operand | None:
        """What `column`, a node of the condition, stands for; None: that is not known."""
        if id(column) not in self._known:
            self._known[id(column)] = self._operand(column)
        return self._known[id(column)]

    def _operand(self, column: exp.Column) -> Operand | None:
        key = self._scope.key_of(column)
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
                if origin.is_nullable:
                    self.nullable.add(origin.place.table)
        if not places:
            return None
        kind, scale = kind_of(type_of(key) if field is None else field.type)
        steps = ((FIELD, *field.way),) if field is not None else ()
        return Operand(tuple(dict.fromkeys(places)), kind, scale, steps)
