"""Writes a portable query as SQL. Each dialect in `dialects.py` is a subclass of `Writer`.

Each query and subquery has a fixed, simple form and uses generated names. The result therefore does
not depend on the fallback engine's rules for aliases, column positions, `*` or the letter case of
names.
"""

# ruff: noqa: S608 - SQL is built from typed, quoted values and internal names
from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from typing import ClassVar, Final, NoReturn

from accel_dask.errors import NotPortable
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import quoted, quoted_text
from accel_dask.sql.fallback.refusals import refuse
from accel_dask.sql.fallback.tree import (
    AGGREGATES,
    Block,
    Derived,
    Join,
    Node,
    OrderKey,
    Query,
    Scan,
    ScannedColumn,
    UnionBlock,
)
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.types import BIGINT, TIMESTAMPTZ, Kind, Type, decimal

_INFIX: Final = {
    "eq": "=", "ne": "<>", "lt": "<", "le": "<=", "gt": ">", "ge": ">=", "and": "AND",
    "or": "OR", "div": "/", "mod": "%",
}  # fmt: skip
_ARITHMETIC: Final = {"add": "+", "sub": "-", "mul": "*"}
_MAX_DIGITS: Final = 38
_ESCAPES: Final = "!|~^#"


class Feature(Enum):
    """A construct that only some dialects support. The value names it in error messages."""

    WINDOWS = "window functions"
    SEVERAL_WINDOWS = "windows with different PARTITION BY or ORDER BY clauses in one SELECT"
    TIME_ZONES = "TIMESTAMP WITH TIME ZONE"
    RIGHT_JOIN = "RIGHT JOIN"
    FULL_JOIN = "FULL JOIN"
    EXISTS = "EXISTS"
    CORRELATED_AGGREGATES = "a correlated subquery that aggregates"
    IN_ANYWHERE = (
        "NOT IN (SELECT ...), or IN (SELECT ...) that is not a top-level condition of WHERE"
    )


@dataclass(frozen=True, slots=True)
class EngineTable:
    """The table that stores a dataset's rows at a fallback engine."""

    name: tuple[str, ...]
    """The unquoted parts of the table's name."""
    snapshot: str | None = None
    """The snapshot to read, or None to read the table's current state."""
    renamed: tuple[tuple[str, str | None], ...] = ()
    """The columns that have one name in the dataset and a different name at the fallback engine.

    Each element is (name in the dataset, name at the fallback engine). The second name is None if
    the fallback engine's table lacks the column. Such a column is read as NULL.
    """

    def name_of(self, column: str) -> str | None:
        return dict(self.renamed).get(column, column)


class Writer:
    """Writes standard SQL. Subclasses adapt it to the dialect of each fallback engine."""

    name: ClassVar[str] = "standard"
    is_verified: ClassVar[bool] = True
    """Whether the project's tests compare this dialect's results with DuckDB's."""
    as_of: ClassVar[str] = ""
    """The clause that reads a table as of an Iceberg snapshot, with `{}` for the snapshot ID.

    It is empty if the dialect has no such clause.
    """
    division: ClassVar[str] = "DIV"
    """The operator for integer division."""
    features: ClassVar[frozenset[Feature]] = frozenset()
    """The optional constructs for which tests show that the engine returns DuckDB's results."""

    def __init__(self, tables: Mapping[DatasetId, EngineTable]) -> None:
        self._tables = tables

    def unsupported(self, construct: str, remedy: str = "") -> NoReturn:
        refuse(construct, f"it is not verified in the {self.name} dialect{remedy and '; '}{remedy}")

    def require(self, feature: Feature) -> None:
        if feature not in self.features:
            self.unsupported(feature.value)

    # Identifiers, literals and types

    def quote(self, name: str) -> str:
        return quoted(name)

    def text(self, value: str) -> str:
        return quoted_text(value)

    def type_name(self, kind: Type, size: int) -> str:
        """Return the SQL type to use for `kind`. For a decimal, `size` is the number of digits."""
        if kind.kind is Kind.DECIMAL:
            return f"DECIMAL({max(size, kind.scale, 1)},{kind.scale})"
        return {
            Kind.INTEGER: "BIGINT",
            Kind.FLOAT: "DOUBLE",
            Kind.TEXT: "VARCHAR",
            Kind.BOOLEAN: "BOOLEAN",
        }.get(kind.kind, kind.name)

    def cast(self, text: str, kind: Type, size: int = 63) -> str:
        return f"CAST({text} AS {self.type_name(kind, size)})"

    # Queries

    def write(self, query: Query) -> str:
        """Return the SQL for a query.

        Raises:
            NotPortable: If this dialect cannot express it exactly.
        """
        if isinstance(query, UnionBlock):
            return self._union(query)
        if len({item.node.args[1:] for item in query.items if item.node.op == "window"}) > 1:
            self.require(Feature.SEVERAL_WINDOWS)
        names = [item.alias for item in query.items]
        pieces = [f"{self.expression(item.node)} AS {item.alias}" for item in query.items]
        sorts: dict[Node, str] = {item.node: item.alias for item in query.items}
        for key in query.order:
            if key.node not in sorts:
                sorts[key.node] = f"s{len(sorts)}"
                pieces.append(f"{self.expression(key.node)} AS {sorts[key.node]}")
        distinct = "DISTINCT " if query.is_distinct else ""
        sql = f"SELECT {distinct}{', '.join(pieces)} FROM {self._rows(query)}"
        if not query.order and query.limit is None and not query.offset:
            return sql
        keys = [self.order_key(f"o.{sorts[key.node]}", key) for key in query.order]
        return self._ordered(sql, names, keys, query)

    def _ordered(self, sql: str, names: list[str], keys: list[str], query: Query) -> str:
        columns = ", ".join(f"o.{name} AS {name}" for name in names)
        order = f" ORDER BY {', '.join(keys)}" if keys else ""
        limited = self.limited(query.limit, query.offset)
        return f"SELECT {columns} FROM ({sql}) AS o{order}{limited}"

    def _union(self, query: UnionBlock) -> str:
        names = [f"c{index}" for index in range(len(query.outputs))]
        columns = ", ".join(f"u.{name} AS {name}" for name in names)
        word = " UNION " if query.is_distinct else " UNION ALL "
        sql = word.join(
            f"SELECT {columns} FROM ({self.write(branch)}) AS u" for branch in query.branches
        )
        if not query.order and query.limit is None and not query.offset:
            return sql
        keys = [self.order_key(f"o.{key.node.text}", key) for key in query.order]
        return self._ordered(sql, names, keys, query)

    def limited(self, limit: int | None, offset: int) -> str:
        clause = f" LIMIT {limit}" if limit is not None else ""
        return clause + (f" OFFSET {offset}" if offset else "")

    def order_key(self, text: str, key: OrderKey) -> str:
        nulls = "FIRST" if key.nulls_first else "LAST"
        return f"{text} {'DESC' if key.is_descending else 'ASC'} NULLS {nulls}"

    def _rows(self, block: Block) -> str:
        """Return the SQL that follows FROM: the tables, joins and WHERE clause of `block`.

        If the block aggregates, these are wrapped in a subquery that does the grouping.
        """
        rows = self._relation(block.relation)
        rows += "".join(self._join(join) for join in block.joins)
        if block.where is not None:
            rows += f" WHERE {self.expression(block.where)}"
        grouping = block.grouping
        if grouping is None:
            return rows
        keys = [f"{self.expression(key.node)} AS {key.alias}" for key in grouping.keys]
        inputs, outputs = [], [f"p.{key.alias} AS {key.alias}" for key in grouping.keys]
        for aggregate in grouping.aggregates:
            node = aggregate.node
            if node.args:
                inputs.append(f"{self.aggregated(node)} AS {aggregate.alias}")
            outputs.append(f"{self.aggregate(node, 'p.' + aggregate.alias)} AS {aggregate.alias}")
        inner = ", ".join([*keys, *inputs]) or "1 AS one"
        by = ", ".join(f"p.{key.alias}" for key in grouping.keys)
        group = f" GROUP BY {by}" if by else ""
        grouped = (
            f"SELECT {', '.join(outputs) or '1 AS one'} FROM (SELECT {inner} FROM {rows}) AS p"
        )
        grouped_rows = (
            f"({grouped}{group}{self.single_group_clause(bool(outputs))}) AS {grouping.alias}"
        )
        if grouping.having is not None:
            grouped_rows += f" WHERE {self.expression(grouping.having)}"
        return grouped_rows

    def single_group_clause(self, has_outputs: bool) -> str:
        """Return a HAVING clause that makes the query return one row, or '' if none is needed.

        A query that aggregates without GROUP BY must return one row. If its SQL contains no
        aggregate call, the fallback engine would instead return a row for each input row. The
        caller passes `has_outputs=False` in that case.
        """
        return "" if has_outputs else " HAVING COUNT(*) >= 0"

    def _join(self, join: Join) -> str:
        if join.kind in {"RIGHT", "FULL"}:
            self.require(Feature[f"{join.kind}_JOIN"])
        on = f" ON {self.expression(join.on)}" if join.on is not None else ""
        return f" {join.kind} JOIN {self._relation(join.relation)}{on}"

    def _relation(self, relation: Scan | Derived) -> str:
        if isinstance(relation, Derived):
            return f"({self.write(relation.query)}) AS {relation.alias}"
        table = self._tables[relation.dataset]
        columns = ", ".join(
            f"{self._read(column, table.name_of(column.name))} AS {column.alias}"
            for column in relation.columns
        )
        rows = f"(SELECT {columns} FROM {self.table(table)}) AS {relation.alias}"
        if relation.row_filter is None:
            return rows
        names = ", ".join(
            f"{relation.alias}.{column.alias} AS {column.alias}" for column in relation.columns
        )
        condition = self.expression(relation.row_filter)
        return f"(SELECT {names} FROM {rows} WHERE {condition}) AS {relation.alias}"

    def _read(self, column: ScannedColumn, name: str | None) -> str:
        if column.type == TIMESTAMPTZ:
            self.require(Feature.TIME_ZONES)
        if name is None:
            return self.cast("NULL", column.type, _MAX_DIGITS)
        return self.scanned(replace(column, name=name))

    def table(self, table: EngineTable) -> str:
        name = ".".join(self.quote(part) for part in table.name)
        if table.snapshot is None:
            return name
        if not self.as_of:
            raise NotPortable(f"The {self.name} dialect cannot read a table as of a snapshot.")
        if not table.snapshot.isdecimal():
            raise NotPortable(
                f"The fallback engine cannot read the snapshot {table.snapshot!r}, because it "
                "is not an Iceberg snapshot ID."
            )
        return f"{name} {self.as_of.format(table.snapshot)}"

    def scanned(self, column: ScannedColumn) -> str:
        """Return SQL that reads a column and makes its values behave as they do in memory.

        Dialects override this method to turn NaN into NULL and to make strings compare byte by
        byte.
        """
        return self.quote(column.name)

    # Expressions

    def expression(self, node: Node) -> str:
        """Return the SQL for an expression.

        Raises:
            NotPortable: If this dialect cannot express it exactly.
        """
        if node.type == TIMESTAMPTZ:
            self.require(Feature.TIME_ZONES)
        write = _WRITERS.get(node.op)
        if write is not None:
            return write(self, node)
        if node.op in _INFIX:
            sign = f" {_INFIX[node.op]} "
            return f"({sign.join(self.expression(argument) for argument in node.args)})"
        raise NotPortable(f"The operation {node.op} is not supported in the {self.name} dialect.")

    def column(self, node: Node) -> str:
        return node.text

    def literal(self, node: Node) -> str:
        match node.type.kind:
            case Kind.TEXT:
                return self.text_literal(node.text)
            case Kind.INTEGER:
                return f"({node.text})" if node.text.startswith("-") else node.text
            case Kind.DECIMAL:
                return self.cast(node.text, node.type, node.size)
            case Kind.FLOAT:
                return self.cast(_with_exponent(node.text), node.type)
            case Kind.DATE:
                return f"DATE '{node.text}'"
            case Kind.TIMESTAMP:
                return self.timestamp(node.text)
            case _:
                return node.text.upper()

    def text_literal(self, value: str) -> str:
        return self.text(value)

    def timestamp(self, value: str) -> str:
        return f"TIMESTAMP '{value}'"

    def null(self, node: Node) -> str:
        return self.cast("NULL", node.type, node.size)

    def casted(self, node: Node) -> str:
        return self.cast(self.expression(node.args[0]), node.type, node.size)

    def narrowed(self, node: Node) -> str:
        """Return SQL that casts a decimal to the precision of its type and fails on overflow."""
        return self.casted(node)

    def number(self, node: Node, of: Node) -> str:
        """Return the SQL for `node`, which is an operand of the arithmetic expression `of`.

        An integer operand is cast to a wider type if necessary, so that the operation cannot
        overflow.
        """
        text = self.expression(node)
        if of.type.kind is not Kind.INTEGER:
            return text
        return self.cast_int(text, node, is_wide=of.is_wide)

    def cast_int(self, text: str, node: Node, *, is_wide: bool) -> str:
        if is_wide:
            return self.cast(text, decimal(node.digits, 0), node.digits)
        return self.cast(text, BIGINT)

    def arithmetic(self, node: Node) -> str:
        left, right = (self.number(argument, node) for argument in node.args)
        return f"({left} {_ARITHMETIC[node.op]} {right})"

    def negated(self, node: Node) -> str:
        return f"(- {self.number(node.args[0], node)})"

    def absolute(self, node: Node) -> str:
        return f"ABS({self.number(node.args[0], node)})"

    def whole_division(self, node: Node) -> str:
        left, right = (self.number(argument, node) for argument in node.args)
        return f"({left} {self.division} {right})"

    def negation(self, node: Node) -> str:
        return f"(NOT {self.expression(node.args[0])})"

    def is_null(self, node: Node) -> str:
        return f"({self.expression(node.args[0])} IS NULL)"

    def same(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        return f"({left} IS NOT DISTINCT FROM {right})"

    def in_list(self, node: Node) -> str:
        value, *others = (self.expression(argument) for argument in node.args)
        return f"({value} IN ({', '.join(others)}))"

    def semijoin(self, node: Node) -> str:
        assert node.query is not None
        query = f"SELECT i.c0 AS c0 FROM ({self.write(node.query)}) AS i"
        return f"({self.expression(node.args[0])} IN ({query}))"

    def in_query(self, node: Node) -> str:
        self.require(Feature.IN_ANYWHERE)
        return self.semijoin(node)

    def subquery(self, node: Node) -> str:
        assert node.query is not None
        if node.args and isinstance(node.query, Block) and node.query.grouping is not None:
            self.require(Feature.CORRELATED_AGGREGATES)
        return f"({self.write(node.query)})"

    def exists(self, node: Node) -> str:
        self.require(Feature.EXISTS)
        return f"(EXISTS {self.subquery(node)})"

    def window(self, node: Node) -> str:
        self.require(Feature.WINDOWS)
        function, partition, sort = node.args
        keys = (
            self.order_key(self.expression(key.args[0]), OrderKey(key, *key.direction))
            for key in sort.args
        )
        clauses = (
            f"PARTITION BY {', '.join(map(self.expression, partition.args))}"
            * bool(partition.args),
            f"ORDER BY {', '.join(keys)}" * bool(sort.args),
            node.text,
        )
        over = f" OVER ({' '.join(filter(None, clauses))})"
        if (name := function.text) in AGGREGATES:
            call = Node(name, node.type, function.args, size=node.size)
            return self.aggregate(call, self.aggregated(call) if call.args else "", over)
        arguments = [*map(self.expression, function.args), *map(str, function.numbers)]
        return f"{name.upper()}({', '.join(arguments)}){over}"

    def checked_division(self, node: Node) -> str:  # noqa: ARG002 - dialects read it
        """Return SQL that fails if the divisor is zero, where DuckDB returns infinity or NaN."""
        self.unsupported("a division whose divisor could be zero", "use x / nullif(y, 0)")

    def case(self, node: Node) -> str:
        *pairs, default = node.args
        whens = "".join(
            f" WHEN {self.expression(condition)} THEN {self.value(value, node)}"
            for condition, value in zip(pairs[::2], pairs[1::2], strict=True)
        )
        return f"CASE{whens} ELSE {self.value(default, node)} END"

    def value(self, node: Node, of: Node) -> str:
        """Return the SQL for `node`, which is a branch of the CASE or COALESCE expression `of`.

        An integer is cast, so that either all branches are BIGINT or all are DECIMAL.
        """
        if of.type.kind is Kind.INTEGER and node.op != "null":
            return self.cast_int(self.expression(node), node, is_wide=of.is_wide)
        return self.expression(node)

    def coalesce(self, node: Node) -> str:
        return f"COALESCE({', '.join(self.value(argument, node) for argument in node.args)})"

    def nullif(self, node: Node) -> str:
        return f"NULLIF({', '.join(self.expression(argument) for argument in node.args)})"

    def like(self, node: Node) -> str:
        mark = next((sign for sign in _ESCAPES if sign not in node.text), None)
        if mark is None:
            raise NotPortable(
                f"The LIKE pattern {node.text!r} cannot be sent to the fallback engine. One of "
                f"the characters {_ESCAPES} is needed as the escape character, but the pattern "
                "contains all of them."
            )
        pattern = _escaped_by(node.text, mark)
        value = self.expression(node.args[0])
        return f"({value} LIKE {self.text_literal(pattern)} ESCAPE {self.text_literal(mark)})"

    def concat(self, node: Node) -> str:
        left, right = (self.expression(argument) for argument in node.args)
        return f"({left} || {right})"

    def call(self, node: Node) -> str:
        """Return the SQL for a function that has its spellings in the function table."""
        portable = FUNCTIONS[node.text].fallback
        assert portable is not None
        for writer in type(self).__mro__:
            if spelling := portable.spellings.get(getattr(writer, "name", "")):
                return spelling.format(self.expression(node.args[0]))
        raise NotPortable(f"The function {node.text} is not supported in the {self.name} dialect.")

    def substring(self, node: Node) -> str:
        return f"SUBSTRING({self.expression(node.args[0])}, {', '.join(map(str, node.numbers))})"

    def truncated(self, node: Node) -> str:
        return f"DATE_TRUNC('{node.text}', {self.expression(node.args[0])})"

    def shifted(self, node: Node) -> str:
        (count,), unit = node.numbers, node.text
        return f"({self.expression(node.args[0])} + INTERVAL '{count}' {unit})"

    def add_days(self, node: Node) -> str:  # noqa: ARG002 - dialects read it
        raise NotPortable(f"Adding days to a date is not supported in the {self.name} dialect.")

    def days_between(self, node: Node) -> str:  # noqa: ARG002 - dialects read it
        raise NotPortable(f"Subtracting dates is not supported in the {self.name} dialect.")

    def seconds_between(self, node: Node) -> str:  # noqa: ARG002 - dialects read it
        self.unsupported("date_diff in hours, minutes or seconds")

    def regexp(self, node: Node) -> str:
        self.unsupported(node.op)

    def aggregated(self, node: Node) -> str:
        """Return the SQL for the argument of an aggregate."""
        (value,) = node.args
        text = self.expression(value)
        if node.op == "sum" and node.type.kind is Kind.INTEGER:
            return self.cast(text, decimal(value.digits, 0), value.digits)
        return text

    def aggregate(self, node: Node, argument: str, over: str = "") -> str:
        if node.op == "count_star":
            return f"COUNT(*){over}"
        distinct = "DISTINCT " if node.text == "distinct" else ""
        return f"{node.op.upper()}({distinct}{argument}){over}"


def _with_exponent(number: str) -> str:
    return number if "e" in number else number + "e0"


def _escaped_by(pattern: str, mark: str) -> str:
    """Return `pattern` with `mark` as its escape character."""
    pieces = []
    characters = iter(pattern)
    for character in characters:
        if character == "\\":
            plain = next(characters)
            pieces.append(mark + plain if plain in "%_" else plain)
        else:
            pieces.append(character)
    return "".join(pieces)


_WRITERS: Final[Mapping[str, Callable[[Writer, Node], str]]] = {
    "column": lambda writer, node: writer.column(node),
    "literal": lambda writer, node: writer.literal(node),
    "null": lambda writer, node: writer.null(node),
    "cast": lambda writer, node: writer.casted(node),
    "narrow": lambda writer, node: writer.narrowed(node),
    "add": lambda writer, node: writer.arithmetic(node),
    "sub": lambda writer, node: writer.arithmetic(node),
    "mul": lambda writer, node: writer.arithmetic(node),
    "neg": lambda writer, node: writer.negated(node),
    "abs": lambda writer, node: writer.absolute(node),
    "intdiv": lambda writer, node: writer.whole_division(node),
    "not": lambda writer, node: writer.negation(node),
    "is_null": lambda writer, node: writer.is_null(node),
    "same": lambda writer, node: writer.same(node),
    "in": lambda writer, node: writer.in_list(node),
    "in_query": lambda writer, node: writer.in_query(node),
    "semijoin": lambda writer, node: writer.semijoin(node),
    "scalar": lambda writer, node: writer.subquery(node),
    "exists": lambda writer, node: writer.exists(node),
    "window": lambda writer, node: writer.window(node),
    "checked_div": lambda writer, node: writer.checked_division(node),
    "regexp_matches": lambda writer, node: writer.regexp(node),
    "regexp_replace": lambda writer, node: writer.regexp(node),
    "seconds_between": lambda writer, node: writer.seconds_between(node),
    "case": lambda writer, node: writer.case(node),
    "coalesce": lambda writer, node: writer.coalesce(node),
    "nullif": lambda writer, node: writer.nullif(node),
    "like": lambda writer, node: writer.like(node),
    "concat": lambda writer, node: writer.concat(node),
    "call": lambda writer, node: writer.call(node),
    "substring": lambda writer, node: writer.substring(node),
    "trunc": lambda writer, node: writer.truncated(node),
    "shift": lambda writer, node: writer.shifted(node),
    "add_days": lambda writer, node: writer.add_days(node),
    "days_between": lambda writer, node: writer.days_between(node),
}
