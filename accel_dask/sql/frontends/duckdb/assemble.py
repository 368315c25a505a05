"""Builds the syntax tree of composed SQL from its parts, without parsing the statement.

The result is the same as that of parsing the text. Nodes of a statement that was already parsed are
copied, names and literals become leaves, and the syntax between them is a compiled pattern.
"""

# ruff: noqa: SLF001 - nodes are created without sqlglot's constructor

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec import Struct
from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.compose import Atom, Composed, Items, Name, Number, String
from accel_dask.sql.frontends.duckdb.ctes import CTE
from accel_dask.sql.frontends.duckdb.lexemes import check_name
from accel_dask.sql.frontends.duckdb.patterns import Pattern, Position, Role, compiled, role_of
from accel_dask.sql.lexer.rules import unquoted
from accel_dask.sql.subtrees import Subtree
from accel_dask.sql.tree import KEYWORD, LEAVES, SPAN, Omitted

_ATOMS: Final[dict[type, Role]] = {Name: Role.NAME, String: Role.STRING, Number: Role.NUMBER}
_EXPRESSIONS: Final = frozenset(
    [Role.STRING, Role.NUMBER, Role.OPERAND, Role.PREDICATE, Role.CONDITION]
)
_NEW: Final = object.__new__
_QUERIES: Final = (exp.Select, exp.SetOperation)
_FREE_LENGTH: Final = 2000
"""The number of characters that can be compiled in vain for a part of any length."""
_MAX_PASSES: Final = 3
"""How often a long statement's syntax can be compiled before it is cheaper to parse its text."""


class Assembled(NamedTuple):
    """A statement with its tree. The text can differ from the composed SQL in its whitespace."""

    text: str
    tree: exp.Expr
    omitted: Omitted


class _TooExpensive(Exception):
    """Raised if assembling a statement takes more work than its length justifies."""


class _Budget:
    """The number of characters and placeholders that can still be compiled for one statement."""

    def __init__(self, sql: str) -> None:
        self._left = _MAX_PASSES * (len(sql) + _FREE_LENGTH)

    def spend(self, size: int) -> None:
        self._left -= size
        if self._left < 0:
            raise _TooExpensive


class _Flat:
    """A sequence of syntax and placeholders, and the value of each placeholder."""

    __slots__ = ("budget", "length", "syntax", "values", "wasted")

    def __init__(self, budget: _Budget) -> None:
        self.budget = budget
        self.syntax: list[str | Role] = []
        self.values: list[_Value] = []
        self.length = 0
        self.wasted = 0
        """The total length of the parts that were compiled in vain."""

    def add(self, outer: Sequence[str]) -> _Flat:
        """Append parts, with a placeholder for each one that is a node or a list by itself."""
        for part in filter(None, outer):
            if not isinstance(part, Composed):
                self.syntax.append(part)
                self.length += len(part)
            elif role := _role(part):
                self._add_value(role, part)
            elif type(part) is Items:
                items = [_Flat(self.budget).add([item]) for item in part.parts[::2]]
                self._add_value(Role.LIST, items)
            elif len(parts := part.parts) == 1 and isinstance(parts[0], Composed):
                self.add(parts)
            else:
                inner = _Flat(self.budget).add(parts)
                is_query = part[:5].lower() in {"selec", "with "}
                position = Position.QUERY if is_query else Position.EXPRESSION
                # Compiling every prefix of a chain of joins or operators would take quadratic time.
                is_tried = inner.wasted <= 2 * inner.length + _FREE_LENGTH
                if is_tried and (unit := inner.unit(position)) and unit.pattern.role:
                    self._add_value(unit.pattern.role, unit)
                    if unit.flat is not inner:  # An operand was compiled for a second time.
                        self.wasted += inner.wasted + unit.flat.length
                else:
                    inner.wasted += inner.length * is_tried
                    self.extend(inner)
        return self

    def _add_value(self, role: Role, value: _Value) -> None:
        self.syntax.append(role)
        self.values.append(value)

    def extend(self, other: _Flat) -> None:
        self.syntax += other.syntax
        self.values += other.values
        self.length += other.length
        self.wasted += other.wasted

    def unit(self, position: Position) -> _Unit | None:
        """Return the node that this sequence forms at `position`, if it forms one."""
        flat = self
        if position is Position.EXPRESSION and not flat.length:
            return None  # A lone placeholder needs no pattern.
        while True:
            self.budget.spend(flat.length + len(flat.values))
            found = compiled(position, tuple(flat.syntax), flat.length)
            if isinstance(found, Pattern):
                if not found.lists:
                    return _Unit(found, flat.values, flat)
                values = list(flat.values)
                for number, inner in found.lists.items():
                    values[number] = _items(values[number], inner)
                rejected = frozenset([n for n in found.lists if None in values[n]])
                if not rejected:
                    return _Unit(found, values, flat)
                found = rejected
            if not found:
                return None
            flat = flat._inlined(found)

    def _inlined(self, numbers: frozenset[int]) -> _Flat:
        """Return a copy in which the placeholders `numbers` are replaced with their syntax."""
        flat, values = _Flat(self.budget), enumerate(self.values)
        flat.length = self.length
        for piece in self.syntax:
            if not isinstance(piece, Role):
                flat.syntax.append(piece)
                continue
            number, value = next(values)
            if number not in numbers:
                flat._add_value(piece, value)
            elif isinstance(value, _Unit):
                flat.extend(value.flat)
            elif isinstance(value, list):
                for index, item in enumerate(value):
                    flat.add([", " * bool(index)]).extend(item)
            else:
                flat.add(value.parts)
        return flat


def _role(part: Composed) -> Role | None:
    return role_of(part.origin[1], part) if isinstance(part, Subtree) else _ATOMS.get(type(part))


class _Unit(Struct, frozen=True):
    """A pattern with the values of its placeholders."""

    pattern: Pattern
    values: Sequence[_Value]
    flat: _Flat


_Value = Any
"""An `Atom`, a `Subtree`, a `_Unit`, or a list of items."""


def _items(items: Sequence[_Flat], position: Position) -> list[_Value]:
    """Return the value of each item of a list, or None for one that cannot stand at `position`."""
    values = []
    for item in items:
        is_lone = len(item.syntax) == 1 and item.syntax[0] in _EXPRESSIONS
        if is_lone and position is not Position.SORT_KEY:
            values.append(item.values[0])
        else:
            unit = item.unit(position)
            is_valid = unit and (position is not Position.EXPRESSION or unit.pattern.role)
            values.append(unit if is_valid else None)
    return values


def assemble(sql: Composed) -> Assembled | None:
    """Return the tree of the query `sql`, or None if its text must be parsed instead.

    That is the case if its syntax is invalid or not supported, or if too much of it would be
    compiled repeatedly.

    The tokens have been checked, as by `Source.check`, but the tree has not.

    Raises:
        UnsupportedQuery: If a name is reserved.
        RecursionError: If the statement is nested too deeply.
    """
    try:
        flat = _Flat(_Budget(sql)).add([sql])
        value = flat.values[0] if flat.syntax == [Role.QUERY] else flat.unit(Position.QUERY)
    except _TooExpensive:
        return None
    if value is None:
        return None
    builder = _Builder()
    tree = builder.build(value)
    tree.meta.pop(SPAN, None)  # A query has a span only in parentheses.
    omitted = Omitted().union(builder.omitted)
    # The parser moves IGNORE NULLS from an operand to the call around it.
    is_exact = omitted.words.isdisjoint(["ignore", "respect"])
    return Assembled("".join(builder.pieces), tree, omitted) if is_exact else None


class _Builder:
    """Creates nodes, and prints their SQL to give them spans."""

    def __init__(self) -> None:
        self.pieces: list[str] = []
        self.omitted = set[Omitted]()
        self._length = 0

    def build(self, value: _Value) -> Any:
        """Return the node of `value`, or its nodes if it is a list."""
        start = self._length
        if isinstance(value, _Unit):
            return self._unit(value.pattern, value.values)
        if isinstance(value, list):
            nodes = []
            for index, item in enumerate(value):
                self._print(", " * bool(index))
                built = self.build(item)
                nodes += built if isinstance(built, list) else [built]
            return nodes
        self._print(value)
        if isinstance(value, Atom):
            return _leaf(value, start)
        parsed, node, offset = value.origin
        self.omitted.add(parsed.omitted)
        return copied(node, (), [start - offset], {})

    def _print(self, sql: str) -> None:
        self.pieces.append(sql)
        self._length += len(sql)

    def _unit(self, pattern: Pattern, values: Sequence[_Value]) -> exp.Expr:
        given, shifts = {}, [self._length - pattern.start]
        for (before, node, end), value in zip(pattern.placeholders, values, strict=True):
            self.pieces.append(before)
            self._length += len(before)
            start = self._length
            built = given[node] = self.build(value)
            if isinstance(built, _QUERIES):  # A placeholder for a query is always in parentheses.
                built.meta[SPAN] = start, self._length
            shifts.append(self._length - end)
        self._print(pattern.last)
        self.omitted.add(pattern.omitted)
        return given.get(id(pattern.root)) or copied(pattern.root, pattern.ends, shifts, given)


def _leaf(atom: Atom, start: int) -> exp.Expr:
    node: exp.Expr
    if isinstance(atom, Name):
        check_name(folded(name := unquoted(atom)))
        node = exp.Identifier(this=name, quoted=True)
    elif isinstance(atom, String):
        node = exp.Literal(this=unquoted(atom), is_string=True)
    else:
        node = exp.Literal(this=atom.parts[0], is_string=False)
    node._meta = {SPAN: (start, start + len(atom)), "start": start}
    return node


def copied(
    node: exp.Expr, ends: Sequence[int], shifts: Sequence[int], given: Mapping[int, Any]
) -> exp.Expr:
    """Copy a tree, with the nodes in `given` instead of those that have their keys as IDs.

    An item of a list can be replaced with a list of nodes. An offset moves by `shifts[n]` if `n` of
    the `ends` are at or before it.
    """
    kind = type(node)
    new = _NEW(kind)  # sqlglot's constructor and `copy` take several times as long.
    new.parent = new.arg_key = new.index = new.comments = new._type = new._hash = None
    new.args = arguments = node.args.copy()
    if kind not in LEAVES:
        for key, value in arguments.items():
            if isinstance(value, exp.Expr):
                child = arguments[key] = given.get(id(value)) or copied(value, ends, shifts, given)
                child.parent = new
                child.arg_key = key
            elif type(value) is list:
                arguments[key] = _copied_list(new, key, value, ends, shifts, given)
    meta = node._meta and node._meta.copy()
    if meta:
        meta.pop(CTE, None)  # The CTE belongs to the old tree, and may not be in the new one.
    if meta and SPAN in meta:
        start, end = meta[SPAN]
        start += shifts[bisect_right(ends, start)]
        meta[SPAN] = start, end + shifts[bisect_right(ends, end)]
    if kind is exp.Select and meta and KEYWORD in meta:
        meta[KEYWORD] += shifts[bisect_right(ends, meta[KEYWORD])]
    new._meta = meta or None
    return new


def _copied_list(
    parent: exp.Expr,
    key: str,
    items: list[Any],
    ends: Sequence[int],
    shifts: Sequence[int],
    given: Mapping[int, Any],
) -> list[Any]:
    copies = []
    for item in items:
        if not isinstance(item, exp.Expr):
            copies.append(item)
            continue
        found = given.get(id(item)) or copied(item, ends, shifts, given)
        for child in found if type(found) is list else [found]:
            child.parent, child.arg_key, child.index = parent, key, len(copies)
            copies.append(child)
    return copies
