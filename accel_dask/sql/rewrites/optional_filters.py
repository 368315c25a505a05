"""Resolves the constant conditions with which applications make a filter optional.

`('All' = 'All' OR country = 'All')` becomes `true`, so that a rollup does not need `country`. Each
of the following becomes `day >= '2026-03-01'`, which prunes shards:

    ('2026-03-01' IS NULL OR day >= '2026-03-01')
    CASE WHEN '2026-03-01' IS NULL THEN true ELSE day >= '2026-03-01' END
    day >= coalesce('2026-03-01', day)

Such a constant condition is called a *switch*. An operand that is removed is not checked for type
errors.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import is_aggregate
from accel_dask.sql.compose import Sql, joined
from accel_dask.sql.constants import evaluator, is_constant, list_evaluator
from accel_dask.sql.folding import branches_of
from accel_dask.sql.nodes import (
    COMPARISON_SIGNS,
    conjuncts_of,
    flat,
    has_only,
    outermost,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.subtrees import Subtree
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Edit, ParsedQuery, Values, span_of
from accel_dask.sql.types import BOOLEAN, DATE, TIMESTAMP, TIMESTAMPTZ

_NOT_REMOVABLE: Final = (
    exp.Columns, exp.Dot, exp.Lambda, exp.Placeholder, exp.Query, exp.Star, exp.Window,
)  # fmt: skip
_MAX_DEPTH: Final = 4
"""Each level keeps a copy of its SQL."""
_COMPARED_EXACTLY: Final = ({"integer"}, {"string"}, {"text"}, {"string", "text"})

_Write = Callable[[Values], str]
_Resolve = Callable[[Values], bool | str | None]
"""Returns the value of a condition, or simpler SQL for it, or None if it must stay unchanged.

The SQL can be an operand of AND. It has few parentheses, because the gate limits their nesting.
"""


class _Part(NamedTuple):
    """A condition with its original SQL."""

    resolve: _Resolve | None
    write: _Write

    def simpler(self, values: Values) -> bool | str | None:
        return self.resolve(values) if self.resolve else None

    def either(self, simpler: bool | str | None, values: Values) -> bool | str:
        return self.write(values) if simpler is None else simpler


class OptionalFilters(NamedTuple):
    """A statement whose optional filters are compiled. It serves all values of its parameters."""

    sql: SqlTemplate
    """The statement. Its literals come before the `filters`."""
    filters: Sequence[_Part]
    accepted: Sequence[bool]
    """Whether each of the statement's `_candidates` can be rewritten."""

    def fill(self, values: Values) -> str | None:
        """Return the statement, or None if no filter can be simplified."""
        found = [one.simpler(values) for one in self.filters]
        if all(one is None for one in found):
            return None
        pairs = zip(self.filters, found, strict=True)
        filters = [one.write(values) if new is None else _enclosed(new) for one, new in pairs]
        return self.sql.fill([*values, *filters])

    def composed(self, parsed: ParsedQuery, values: Values) -> str:
        """Return the result of `fill` with its parts. `parsed` is the tree with these `values`."""
        filters = _filters(parsed, self.accepted, lambda node: lambda _: Subtree.at(parsed, node))
        found = ((node, part.simpler(values)) for node, part in filters)
        edits = [_edit(node, _enclosed(new)) for node, new in found if new is not None]
        return SplicedText(parsed, edits).all()


def has_optional_filters(parsed: ParsedQuery) -> bool:
    return any(_filters(parsed, None, lambda _: str))


def optional_filters(names: Names, literals: int) -> OptionalFilters | None:
    """Compile a result of `parameterized` for a statement with this number of `literals`."""
    parsed = names.parsed
    if not has_optional_filters(parsed):
        return None
    accepted = [_is_accepted(one, names) for one in _candidates(parsed)]
    found = [*_filters(parsed, accepted, lambda x: SqlTemplate.parse(Subtree.at(parsed, x)).fill)]
    edits = [_edit(node, marker(number)) for number, (node, _) in enumerate(found, literals)]
    sql = SqlTemplate.parse(SplicedText(parsed, edits).all())
    return OptionalFilters(sql, [part for _, part in found], accepted) if found else None


def _candidates(parsed: ParsedQuery) -> Sequence[exp.Expr]:
    """Return the nodes that need the binder. The list is the same with and without parameters."""
    return parsed.find_all(exp.Column, exp.Coalesce, exp.Case, exp.If)


def _is_accepted(node: exp.Expr, names: Names) -> bool:
    if isinstance(node, exp.Column):
        return names.bindings.find(node) is not None  # An unknown column must remain an error.
    if isinstance(node, exp.If) and not node.args.get("false"):
        return False  # This is a branch of a CASE, or an invalid call.
    # The conversion to any other common type could change a value.
    exact = {DATE, TIMESTAMP, TIMESTAMPTZ} if isinstance(node, exp.Coalesce) else {BOOLEAN}
    return names.type_of(node) in exact


def _filters(
    parsed: ParsedQuery,
    accepted: Sequence[bool] | None,
    writer: Callable[[exp.Expr], _Write],
) -> Iterator[tuple[exp.Expr, _Part]]:
    """Yield each conjunct of a WHERE clause that has a switch, but is not constant."""
    pairs = zip(_candidates(parsed), accepted, strict=True) if accepted is not None else ()
    rejected = {id(node) for node, is_accepted in pairs if not is_accepted}
    may_have = parsed.find_all(exp.Or, exp.Not, exp.If, exp.Coalesce)
    for where in parsed.find_all(exp.Where) if may_have else ():
        select = where.parent
        # Elsewhere, the text of a condition can be part of a column's name or of a grouping key.
        if not isinstance(select, exp.Select) or not _is_source(select):
            continue
        for node in conjuncts_of(where.this):
            resolve = None if _is_switch(node) else _Compiler(writer, rejected).resolver(node)
            span = span_of(whole := outermost(node, exp.Paren))
            if resolve and span and not any(_has_effect(one, rejected) for one in node.walk()):
                yield whole, _Part(resolve, writer(whole))


class _Compiler(NamedTuple):
    writer: Callable[[exp.Expr], _Write]
    rejected: Container[int]
    depth: int = 0
    is_negated: bool = False

    def resolver(self, node: exp.Expr) -> _Resolve | None:
        """Compile a condition, or return None if it has no switch."""
        node = unparenthesized(node)
        if _is_switch(node):
            return _switch(node)
        if self.depth == _MAX_DEPTH:
            return None
        inner = self._replace(depth=self.depth + 1)
        if isinstance(node, exp.And | exp.Or):
            parts = inner.parts(flat(node, type(node)))
            return partial(_connected, isinstance(node, exp.Or), parts) if parts else None
        if isinstance(node, exp.Not):
            parts = inner._replace(is_negated=True).parts([node.this])
            return partial(_negated, parts[0]) if parts else None
        if branches := branches_of(node):
            nodes = [one for pair in branches for one in pair if one is not None]
            parts = (
                inner.parts(nodes) if id(node) not in self.rejected and _is_switch(nodes[0]) else []
            )
            return partial(_chosen, parts) if parts else None
        # Without its constant, a comparison of NULL would be false instead of NULL.
        return None if self.is_negated else self._comparison(node)

    def parts(self, nodes: Sequence[exp.Expr]) -> list[_Part]:
        """Compile the operands of a condition, or return nothing if none of them has a switch."""
        resolvers = [*map(self.resolver, nodes)]
        if not any(resolvers) or not all(map(span_of, nodes)):
            return []
        return [_Part(x, self._operand(one)) for x, one in zip(resolvers, nodes, strict=True)]

    def _operand(self, node: exp.Expr) -> _Write:
        write = self.writer(node)
        is_operand = isinstance(node.parent, exp.Connector)
        return write if is_operand else lambda values: _enclosed(write(values))

    def _comparison(self, node: exp.Expr) -> _Resolve | None:
        """Compile a comparison of `x` with `coalesce(constant, x)`."""
        if isinstance(node, exp.EQ | exp.GTE | exp.LTE):
            ends = {COMPARISON_SIGNS[type(node)]: node.expression}
        elif isinstance(node, exp.Between) and has_only(node, "this", "low", "high"):
            ends = {">=": node.args["low"], "<=": node.args["high"]}
        else:
            return None
        given = {sign: self._optional_limit(end, node.this) for sign, end in ends.items()}
        limits = [node.this, *(given[sign] or end for sign, end in ends.items())]
        # BETWEEN converts a string to the common type of all three operands.
        has_string = any(unparenthesized(end).is_string for end in ends.values())
        if has_string or not any(given.values()) or not all(map(span_of, limits)):
            return None
        operand, *writers = map(self.writer, limits)
        tests = [one and exp.Is(this=one.copy(), expression=exp.Null()) for one in given.values()]
        parts = [_Part(_switch(x or exp.false()), w) for x, w in zip(tests, writers, strict=True)]
        return partial(_compared, operand, dict(zip(ends, parts, strict=True)))

    def _optional_limit(self, end: exp.Expr, operand: exp.Expr) -> exp.Expr | None:
        """Return the constant if `end` is `coalesce(constant, operand)`."""
        end, column = unparenthesized(end), operand.this if type(operand) is exp.Cast else operand
        if not isinstance(end, exp.Coalesce) or id(end) in self.rejected:
            return None
        is_same = isinstance(column, exp.Column) and end.expressions == [operand]
        return end.this if is_same and is_constant(end.this) else None


def _connected(is_or: bool, parts: Sequence[_Part], values: Values) -> bool | str | None:
    found = [one.simpler(values) for one in parts]
    if is_or in found:
        return is_or
    if all(one is None for one in found):
        return None
    pairs = zip(parts, found, strict=True)
    rest = [sql for one, new in pairs if isinstance(sql := one.either(new, values), str)]
    if is_or and len(rest) > 1:
        return _enclosed(joined(" OR ", rest))
    return joined(" AND ", rest) if rest else not is_or


def _negated(part: _Part, values: Values) -> bool | str | None:
    if isinstance(found := part.simpler(values), bool):
        return not found
    return found and Sql("NOT ({})", found)


def _chosen(parts: Sequence[_Part], values: Values) -> bool | str | None:
    """Resolve a CASE. `parts` are pairs of a condition and a result, and then any default."""
    result = parts[-1] if len(parts) % 2 else None
    for when, then in zip(parts[::2], parts[1::2], strict=False):
        if not isinstance(truth := when.simpler(values), bool):
            return None
        if truth:
            result = then
            break
    return result.either(result.simpler(values), values) if result else "NULL"


def _compared(operand: _Write, limits: dict[str, _Part], values: Values) -> str | None:
    """Resolve a comparison. Each of `limits` resolves to true if it is switched off."""
    are_null = {sign: one.simpler(values) for sign, one in limits.items()}
    if None in are_null.values():
        return None
    tests = [
        Sql("{} {} ({})", operand(values), sign, one.write(values))
        for sign, one in limits.items()
        if not are_null[sign]
    ]
    return joined(" AND ", tests or [Sql("{} IS NOT NULL", operand(values))])


def _has_effect(node: exp.Expr, rejected: Container[int]) -> bool:
    """Return whether removing `node` could change the tables or parameters, or hide an error."""
    is_unknown = isinstance(node, exp.Column) and id(node) in rejected
    return is_unknown or isinstance(node, _NOT_REMOVABLE) or is_aggregate(node)


def _is_source(node: exp.Expr) -> bool:
    """Return whether the query `node` is the statement itself, or supplies rows to it."""
    while (parent := node.parent) is not None:
        if isinstance(parent, exp.Select) and node.arg_key not in {"with_", "from_", "joins"}:
            return False
        node = parent
    return True


def _is_switch(node: exp.Expr) -> bool:
    node = unparenthesized(node)
    is_list = isinstance(node, exp.In) and has_only(node, "this", "expressions")
    return all(map(is_constant, node.iter_expressions() if is_list else [node]))


def _switch(node: exp.Expr) -> Callable[[Values], bool | None]:
    if not isinstance(node, exp.In):
        test = evaluator(node)
        return lambda values: bool(x.value) if (x := test(values)) and x.kind == "boolean" else None
    subject, items = evaluator(node.this), list_evaluator(node.expressions)

    def is_listed(values: Values) -> bool | None:
        found = [subject(values), *items(values)]
        if {one and one.kind for one in found} not in _COMPARED_EXACTLY:
            return None
        value, *others = (one and one.value for one in found)
        return value in others

    return is_listed


def _enclosed(condition: bool | str) -> str:
    return Sql("({})", condition if isinstance(condition, str) else str(condition).lower())


def _edit(node: exp.Expr, sql: str) -> Edit:
    start, end = span_of(node) or (0, 0)
    return Edit(start=start, end=end, replacement=sql)
