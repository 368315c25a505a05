"""Removes the constant operands of an OR, with which applications make a filter optional.

`('All' = 'All' OR country = 'All')` becomes `true`, so that a rollup does not need `country`.
`('2026-03-01' IS NULL OR day >= '2026-03-01')` becomes its second operand, which prunes shards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import is_aggregate
from accel_dask.sql.compose import Sql, joined
from accel_dask.sql.constants import evaluator, is_constant, list_evaluator
from accel_dask.sql.nodes import conjuncts_of, flat, has_only
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Edit, ParsedQuery, Values, span_of

_NOT_REMOVABLE: Final = (
    exp.Columns, exp.Dot, exp.Lambda, exp.Placeholder, exp.Query, exp.Star, exp.Window,
)  # fmt: skip


class _Filter(NamedTuple):
    switches: Sequence[Callable[[Values], bool | None]]
    """The constant operands. They return None if their value is not known."""
    rest: SqlTemplate
    """The other operands."""


class OptionalFilters(NamedTuple):
    """A statement whose optional filters are compiled. It serves all values of its parameters."""

    sql: SqlTemplate
    """The statement. Its literals come before the `filters`."""
    filters: Sequence[_Filter]

    def fill(self, values: Values) -> str | None:
        """Return the statement, or None if the value of a constant operand is not known."""
        if (skipped := self._skipped(values)) is None:
            return None
        pairs = zip(self.filters, skipped, strict=True)
        conditions = ["true" if is_skipped else one.rest.fill(values) for one, is_skipped in pairs]
        return self.sql.fill([*values, *conditions])

    def composed(self, parsed: ParsedQuery, values: Values) -> str:
        """Return the result of `fill` with its parts. `parsed` is the tree with these `values`."""
        edits = [
            _edit(node, "true" if is_skipped else _rest(node, parsed))
            for node, is_skipped in zip(_filters(parsed), self._skipped(values) or (), strict=True)
        ]
        return SplicedText(parsed, edits).all()

    def _skipped(self, values: Values) -> list[bool] | None:
        found = [[switch(values) for switch in one.switches] for one in self.filters]
        return None if any(None in own for own in found) else [*map(any, found)]


def has_optional_filters(parsed: ParsedQuery) -> bool:
    return next(_filters(parsed), None) is not None


def are_resolved(names: Names) -> bool:
    """Return whether all columns in the optional filters exist, so that no error is removed."""
    columns = (one for node in _filters(names.parsed) for one in node.find_all(exp.Column))
    return all(map(names.bindings.find, columns))


def optional_filters(parsed: ParsedQuery, literals: int) -> OptionalFilters:
    """Compile a result of `parameterized` for a statement with this number of `literals`."""
    nodes = [*_filters(parsed)]
    edits = [_edit(node, marker(number)) for number, node in enumerate(nodes, literals)]
    filters = [
        _Filter([*map(_switch, _operands(node)[0])], SqlTemplate.parse(_rest(node, parsed)))
        for node in nodes
    ]
    return OptionalFilters(SqlTemplate.parse(SplicedText(parsed, edits).all()), filters)


def _filters(parsed: ParsedQuery) -> Iterator[exp.Expr]:
    """Yield each conjunct of a WHERE clause that has both kinds of `_operands`."""
    for where in parsed.find_all(exp.Where) if parsed.find_all(exp.Or) else ():
        select = where.parent
        # Elsewhere, the text of a condition can be part of a column's name or of a grouping key.
        if not isinstance(select, exp.Select) or not _is_source(select):
            continue
        for node in conjuncts_of(where.this):
            is_removable = isinstance(node, exp.Or) and not any(map(_has_effect, node.walk()))
            if is_removable and all(_operands(node)) and all(map(span_of, flat(node, exp.Or))):
                yield node


def _has_effect(node: exp.Expr) -> bool:
    """Return whether removing `node` could change the tables or parameters, or hide an error."""
    return isinstance(node, _NOT_REMOVABLE) or is_aggregate(node)


def _is_source(node: exp.Expr) -> bool:
    """Return whether the query `node` is the statement itself, or supplies rows to it."""
    while (parent := node.parent) is not None:
        if isinstance(parent, exp.Select) and node.arg_key not in {"with_", "from_", "joins"}:
            return False
        node = parent
    return True


def _operands(node: exp.Expr) -> tuple[list[exp.Expr], list[exp.Expr]]:
    """Return the constant operands of an OR, and the others."""
    operands = flat(node, exp.Or)
    return [*filter(_is_switch, operands)], [one for one in operands if not _is_switch(one)]


def _is_switch(node: exp.Expr) -> bool:
    is_list = isinstance(node, exp.In) and has_only(node, "this", "expressions")
    return all(one.is_string for one in node.iter_expressions()) if is_list else is_constant(node)


def _switch(node: exp.Expr) -> Callable[[Values], bool | None]:
    if isinstance(node, exp.In):
        value, items = evaluator(node.this), list_evaluator(node.expressions)
        return lambda values: None if None in (known := items(values)) else value(values) in known
    test = evaluator(node)
    return lambda values: bool(x.value) if (x := test(values)) and x.kind == "boolean" else None


def _rest(node: exp.Expr, parsed: ParsedQuery) -> str:
    text, spans = SplicedText(parsed), filter(None, map(span_of, _operands(node)[1]))
    return Sql("({})", joined(" OR ", [text.cut(*span) for span in spans]))


def _edit(node: exp.Expr, sql: str) -> Edit:
    start, end = span_of(node) or (0, 0)
    return Edit(start=start, end=end, replacement=sql)
