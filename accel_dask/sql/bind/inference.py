"""Infers the type of each expression in a statement whose names have been resolved.

Types are inferred on demand and then stored. The result can be `UNKNOWN`, but it is never a type
that differs from DuckDB's. It does not depend on the value of a parameter.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType
from typing import Final

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql import types
from accel_dask.sql.bind.binder import Bindings
from accel_dask.sql.bind.sources import UNKNOWN_OUTPUT, Joined, OutputColumn
from accel_dask.sql.functions import results
from accel_dask.sql.functions.table import AGGREGATES, CLOCK_WORDS, FUNCTIONS, SESSION_WORDS
from accel_dask.sql.tree import IS_PLUS, ITEM_TYPE, called, whole_chain
from accel_dask.sql.types import UNKNOWN, Kind, Type

_WRAPPERS: Final = frozenset([
    exp.Alias, exp.Collate, exp.Filter, exp.IgnoreNulls, exp.Ordered, exp.RespectNulls, exp.Try,
    exp.Window,
])  # fmt: skip
"""The nodes that have the type of their operand `this`."""
_OPERATORS: Final[Mapping[type[exp.Expr], Type | results.Rule]] = {
    exp.Add: results.operator("+"),
    exp.Sub: results.operator("-"),
    exp.Mul: results.operator("*"),
    exp.Div: results.operator("/"),
    exp.IntDiv: results.operator("//"),
    exp.Mod: results.operator("%"),
    exp.Pow: types.DOUBLE,
    exp.DPipe: results.concatenated,
    exp.AtTimeZone: lambda operands: results.other_zone(operands[::-1]),
    exp.Interval: types.INTERVAL,
    exp.Null: types.NULL,
    exp.CurrentTime: types.TIMETZ,
    exp.Localtime: types.TIME,
    exp.Localtimestamp: types.TIMESTAMP,
    **dict.fromkeys(
        [exp.And, exp.Boolean, exp.Escape, exp.Not, exp.Or, exp.RegexpLike, exp.StartsWith],
        types.BOOLEAN,
    ),
}
_TYPE_NAMES: Final = {
    "INT128": "HUGEINT", "UINT": "UINTEGER", "UINT128": "UHUGEINT", "TIMESTAMPNTZ": "TIMESTAMP",
    "VARBINARY": "BLOB",
}  # fmt: skip
"""DuckDB's names for the types that sqlglot names differently."""
_KEYWORDS: Final = CLOCK_WORDS | SESSION_WORDS
_BEFORE_ALIASES: Final = frozenset(["expressions", "group", "joins", "where"])
"""The clauses in which a column takes precedence over an alias of the same name."""


class Inference:
    """The types of one statement's expressions. Several threads can use it at once."""

    def __init__(
        self, bindings: Bindings, parameters: Mapping[int, Type] = MappingProxyType({})
    ) -> None:
        """Prepare to infer types. `parameters` has the known types of placeholders, by node ID."""
        self._bindings, self._parameters = bindings, parameters
        self._known: dict[int, tuple[exp.Expr, Type]] = {}
        """Each entry keeps its node alive, so that Python cannot give the ID to another node."""

    def of(self, node: exp.Expr) -> Type:
        """Return the type of the expression `node`."""
        known = self._known.get(id(node))
        if known is None:
            known = self._known[id(node)] = node, self._infer(node)
        return known[1]

    def of_result(self, query: exp.Expr, position: int) -> Type:
        """Return the type of the result column of `query` at the 0-based `position`."""
        columns = self.result_columns(query, position)
        return self.of_columns(columns) if columns else UNKNOWN

    def result_columns(self, query: exp.Expr, position: int) -> list[OutputColumn]:
        """Return a result column of each branch of `query`, or nothing if one is unknown."""
        outputs = [self._bindings.outputs.get(id(one), UNKNOWN_OUTPUT) for one in _selects(query)]
        are_known = all(position < len(output.columns) for output in outputs)
        return [output.columns[position] for output in outputs] if are_known else []

    def of_columns(self, columns: Sequence[OutputColumn]) -> Type:
        """Return the type of a column that has the values of all `columns`."""
        known = [one.type for one in columns if one.type or not one.expressions]
        nodes = [node for one in columns if not one.type for node in one.expressions]
        found = self._union(known, nodes)
        return UNKNOWN if found == types.NULL else found

    def _union(self, known: Sequence[Type], nodes: Sequence[exp.Expr]) -> Type:
        """Return the type of a column whose branches have the types `known` or compute `nodes`."""
        found = [*known, *(self.of(node).plain for node in nodes)]
        # A recursive CTE has the types of its first branch.
        clauses = nodes[0].root().find_all(exp.With) if nodes and len(set(found)) > 1 else ()
        return UNKNOWN if any(one.recursive for one in clauses) else types.common_type(found)

    def _choice(self, node: exp.Expr, values: Sequence[exp.Expr]) -> Type:  # noqa: ARG002
        """Return the type of the expression `node`, whose result is one of `values`."""
        return types.common_type(map(self.of, values)) if values else UNKNOWN

    def _infer(self, node: exp.Expr) -> Type:  # noqa: C901, PLR0911 - one case per kind of node
        if type(node) in _WRAPPERS:
            return self.of(node.this).plain
        match node:
            case exp.Column():
                return self._column(node)
            case exp.Literal():
                return _literal(node)
            case exp.Cast():
                return declared_type(node.to)
            case exp.Paren():
                return self.of(node.this).plain if node.meta_get(IS_PLUS) else self.of(node.this)
            case exp.Neg():
                value = self.of(node.this)
                if isinstance(value.literal, int):
                    return replace(value, literal=-value.literal)
                return value if value.is_number or value == types.INTERVAL else UNKNOWN
            case exp.Placeholder():
                return self._parameters.get(id(node), UNKNOWN)
            case exp.Case():
                values = [node.args.get("default"), *(one.args["true"] for one in node.args["ifs"])]
                return self._choice(node, [value for value in values if value is not None])
            case exp.If():
                values = [node.args.get("false"), node.args["true"]]
                return self._choice(node, [value for value in values if value is not None])
            case exp.Array():
                return types.list_of(self._choice(node, node.expressions))
            case exp.Query():
                return UNKNOWN if self.result_columns(node, 1) else self.of_result(node, 0)
            case _:
                return self._operation(node)

    def _operation(self, node: exp.Expr) -> Type:
        """Return the type of an operator or a call."""
        call, receiver = node, []
        match node:
            case exp.Bracket():
                is_slice = any(isinstance(one, exp.Slice) for one in node.expressions)
                return self._apply(results.same_list if is_slice else results.subscript, node)
            case exp.Dot() if isinstance(node.expression, exp.Identifier):
                return self.of(node.this).at([folded(node.name)])
            case exp.Dot():
                call, receiver = node.expression, [node.this]
            case exp.WithinGroup():
                call, receiver = node.this, node.expression.expressions
            case exp.Identifier() if isinstance(node.parent, exp.Dot) and node.arg_key == "this":
                return self._column(node.parent)  # `x` in `x.lower()`
        name = called(call)
        if name in _KEYWORDS and self._bindings.may_have(name):
            return UNKNOWN  # A column takes precedence over the keyword.
        if row := FUNCTIONS.get(name):
            return self._apply(row.returns, call, receiver)
        if isinstance(node, exp.Predicate) and not isinstance(node, exp.Any | exp.All):
            return types.BOOLEAN
        return self._apply(_OPERATORS.get(type(node), UNKNOWN), node)

    def _apply(
        self, rule: Type | results.Rule, call: exp.Expr, receiver: Sequence[exp.Expr] = ()
    ) -> Type:
        if isinstance(rule, Type):
            return rule
        nodes = [*receiver, *_arguments(call)]
        if rule is types.common_type:
            return self._choice(call, nodes)
        arguments = [
            replace(types.VARCHAR, literal=node.name) if type(node) is exp.Var else self.of(node)
            for node in nodes
        ]
        # DuckDB replaces some calls that have a NULL argument with an untyped NULL.
        return rule(arguments) if arguments and types.NULL not in arguments else UNKNOWN

    def _column(self, node: exp.Expr) -> Type:
        known = self._bindings.columns.get(id(node))
        clause, is_aggregated = _clause_of(node)
        if known is None or clause is None:
            return UNKNOWN
        column, scope = known
        key, name = scope.find(column), "" if column.table else folded(column.name)
        if key is None:
            field = scope.field_of(column)
            return field.type if field is not None else self._shared(name, scope, clause)
        own = key[0].columns.get(key[1], OutputColumn())
        found = self.of_columns([own]) or self._listed_numbers(own.generators)
        if scope.key_of(column) is None:
            return UNKNOWN if any(name in outer.aliases for outer in scope.enclosing()) else found
        if name in scope.aliases and clause.arg_key not in _BEFORE_ALIASES and not is_aggregated:
            return found if found == self._alias(name, clause) else UNKNOWN
        return found

    def _listed_numbers(self, items: Sequence[exp.Expr]) -> Type:
        """Return the type of a column of a VALUES list, if all of its `items` are numbers."""
        found = [*map(self.of, items)]
        if not found or not all(one.is_number for one in found):
            return UNKNOWN
        # An integer literal adapts to the earlier rows, but not to the later ones.
        return types.common_type([found[0].plain, *found[1:]])

    def _shared(self, name: str, scope: Joined, clause: exp.Expr) -> Type:
        """Return the type of a name that no single table supplies: a USING column or an alias."""
        sources = list(scope.sources())
        if not name or any(name == one.name or not one.output.is_complete for one in sources):
            return UNKNOWN
        found = {self.of_columns([one.columns[name]]) for one in sources if name in one.columns}
        if name in scope.aliases:
            found.add(self._alias(name, clause))
        return (
            found.pop()
            if len(found) == 1 and (name in scope.merged or name in scope.aliases)
            else UNKNOWN
        )

    def _alias(self, name: str, clause: exp.Expr) -> Type:
        """Return the type of the select-list item called `name`, as seen from `clause`."""
        items = clause.parent.expressions if clause.parent is not None else []
        visible = items[: clause.index] if clause.arg_key == "expressions" else items
        named = [item.this for item in visible if folded(item.alias) == name]
        found = self.of(named[0]) if len(named) == 1 else UNKNOWN
        # Whether DuckDB still treats the value as a literal depends on the clause.
        return found if found.literal is None and found != types.NULL else UNKNOWN


def declared_type(written: exp.Expr) -> Type:
    """Return the type that the target of a cast denotes."""
    name, parameters = written.this.name, written.expressions
    if name == "ENUM":
        return types.enum_of(label.name for label in parameters)
    if name == "ARRAY" and parameters and not written.args.get("values"):
        return types.list_of(declared_type(parameters[0]))
    if name == "DECIMAL" and parameters and all(one.name.isdecimal() for one in parameters):
        return types.decimal(
            int(parameters[0].name), int(parameters[1].name if parameters[1:] else 0)
        )
    if name == "TIMESTAMPNTZ" and parameters and parameters[0].name.isdecimal():
        unit = ("_S", "_MS", "", "_NS")[min((int(parameters[0].name) + 2) // 3, 3)]
        return Type.of(f"TIMESTAMP{unit}")
    found = Type.of(_TYPE_NAMES.get(name, name))
    is_known = found.kind is not Kind.OTHER or found.bits or found in {types.BLOB, types.JSON}
    return found if found.kind is Kind.TEXT or (is_known and not parameters) else UNKNOWN


def _literal(node: exp.Literal) -> Type:
    if name := node.meta_get(ITEM_TYPE):
        return Type.of(name)
    if node.is_string:
        return Type(types.VARCHAR.name, Kind.TEXT, literal=node.name)
    found = types.number_type(node.name)
    # sqlglot reads `.5` as `0.5`, which has one more digit for DuckDB.
    is_altered = found.kind is Kind.DECIMAL and node.meta_get("start") is None
    return types.SOME_DECIMAL if is_altered else found


def _arguments(call: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the arguments of `call`, without an aggregate's DISTINCT and ORDER BY."""
    for node in call.iter_expressions():
        argument = node.this if isinstance(node, exp.Order) else node
        if isinstance(argument, exp.Distinct):
            yield from argument.expressions
        elif argument is not None:
            yield argument


def _clause_of(node: exp.Expr) -> tuple[exp.Expr | None, bool]:
    """Return the clause or item that contains `node`, and whether `node` is in an aggregate.

    The clause is None inside a lambda, where a name can also mean a parameter of the lambda.
    """
    is_aggregated = False
    while (parent := node.parent) is not None and not isinstance(parent, exp.Select):
        if isinstance(parent, exp.Query) and node.arg_key == "order":
            break  # This ORDER BY follows a query in parentheses.
        if isinstance(parent, exp.Lambda | exp.Comprehension):
            return None, False
        is_aggregated = not isinstance(parent, exp.Window) and (
            is_aggregated or called(parent) in AGGREGATES
        )
        node = whole_chain(parent)
    return node, is_aggregated


def _selects(query: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the branches of a query. An operation that matches columns by name is not split."""
    pending = [query]
    while pending:
        node = pending.pop()
        if isinstance(node, exp.SetOperation) and not node.args.get("by_name"):
            pending += (node.expression, node.this)
        elif isinstance(node, exp.Subquery):
            pending.append(node.this)
        else:
            yield node if isinstance(node, exp.Select) else exp.Null()
