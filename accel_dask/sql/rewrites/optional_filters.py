"""Resolves the constant conditions with which applications make a filter optional.

`('All' = 'All' OR country = 'All')` becomes `true`, so that a rollup does not need `country`. Each
of the following becomes `day >= '2026-03-01'`, which prunes shards:

    ('2026-03-01' IS NULL OR day >= '2026-03-01')
    CASE WHEN '2026-03-01' IS NULL THEN true ELSE day >= '2026-03-01' END
    day >= coalesce('2026-03-01', day)
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import product
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.calls import is_aggregate
from accel_dask.sql.compose import Sql, joined
from accel_dask.sql.constants import evaluator, is_constant, list_evaluator
from accel_dask.sql.folding import branches_of
from accel_dask.sql.nodes import COMPARISON_SIGNS, conjuncts_of, flat, has_only, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Edit, ParsedQuery, Values, span_of
from accel_dask.sql.types import DATE, TIMESTAMP, TIMESTAMPTZ

_NOT_REMOVABLE: Final = (
    exp.Columns, exp.Dot, exp.Lambda, exp.Placeholder, exp.Query, exp.Star, exp.Window,
)  # fmt: skip
_CONDITIONS: Final = (exp.Boolean, exp.Connector, exp.Not, exp.Null, exp.Predicate)
_Switch = Callable[[Values], bool | None]
"""Evaluates a constant condition. It returns None if the value is not known."""


class _Branch(NamedTuple):
    """What a filter becomes if all its `switches` are true, unless an earlier branch applies."""

    switches: Sequence[exp.Expr]
    write: Callable[..., str]
    """Returns the new condition, given the SQL of the `parts`."""
    parts: Sequence[exp.Expr] = ()

    def sql(self, text: SplicedText) -> str:
        return self.write(*[text.cut(*_span(part)) for part in self.parts])


class _Filter(NamedTuple):
    switches: Sequence[Sequence[_Switch]]
    """The switches of each branch."""
    results: Sequence[SqlTemplate]
    """The SQL of each branch, and then that of the unchanged filter."""

    def choice(self, values: Values) -> int:
        """Return the index of the result, which is -1 if the value of a switch is not known."""
        found = [[switch(values) for switch in own] for own in self.switches]
        is_known = found and not any(None in own for own in found)
        return [*map(all, found)].index(True) if is_known else -1


class OptionalFilters(NamedTuple):
    """A statement whose optional filters are compiled. It serves all values of its parameters."""

    sql: SqlTemplate
    """The statement. Its literals come before the `filters`."""
    filters: Sequence[_Filter]

    def fill(self, values: Values) -> str | None:
        """Return the statement, or None if no filter can be resolved."""
        choices = [one.choice(values) for one in self.filters]
        if max(choices) < 0:
            return None
        pairs = zip(self.filters, choices, strict=True)
        return self.sql.fill([*values, *[one.results[index].fill(values) for one, index in pairs]])

    def composed(self, parsed: ParsedQuery, values: Values) -> str:
        """Return the result of `fill` with its parts. `parsed` is the tree with these `values`."""
        text = SplicedText(parsed)
        edits = [
            _edit(node, branches[index].sql(text))
            for (node, branches), one in zip(_filters(parsed), self.filters, strict=True)
            if (index := one.choice(values)) >= 0
        ]
        return SplicedText(parsed, edits).all()


def has_optional_filters(parsed: ParsedQuery) -> bool:
    return next(_filters(parsed), None) is not None


def optional_filters(names: Names, literals: int) -> OptionalFilters | None:
    """Compile a result of `parameterized` for a statement with this number of `literals`."""
    parsed, text = names.parsed, SplicedText(names.parsed)
    edits, filters = list[Edit](), list[_Filter]()
    for node, found in _filters(parsed):
        branches = found if _is_valid(node, names) else []
        results = [*(one.sql(text) for one in branches), text.cut(*_span(node))]
        switches = [[*map(_switch, one.switches)] for one in branches]
        edits.append(_edit(node, marker(literals + len(filters))))
        filters.append(_Filter(switches, [*map(SqlTemplate.parse, results)]))
    if not any(one.switches for one in filters):
        return None
    return OptionalFilters(SqlTemplate.parse(SplicedText(parsed, edits).all()), filters)


def _is_valid(node: exp.Expr, names: Names) -> bool:
    """Return whether the branches of the filter `node` have its result, and remove no error."""
    # With other types, the conversion to the type of a COALESCE can round a value.
    typed = node.iter_expressions() if isinstance(node, exp.Predicate) else ()
    are_times = all(names.type_of(one) in {DATE, TIMESTAMP, TIMESTAMPTZ} for one in typed)
    return are_times and all(map(names.bindings.find, node.find_all(exp.Column)))


def _filters(parsed: ParsedQuery) -> Iterator[tuple[exp.Expr, list[_Branch]]]:
    """Yield the conjuncts of WHERE clauses that have branches. The last branch has no switch."""
    may_have = parsed.find_all(exp.Or, exp.If, exp.Coalesce)
    for where in parsed.find_all(exp.Where) if may_have else ():
        select = where.parent
        # Elsewhere, the text of a condition can be part of a column's name or of a grouping key.
        if not isinstance(select, exp.Select) or not _is_source(select):
            continue
        for node in conjuncts_of(where.this):
            branches = _of_disjunction(node) or _of_case(node) or _of_comparison(node)
            parts = [node, *(part for one in branches for part in one.parts)]
            if branches and all(map(span_of, parts)) and not any(map(_has_effect, node.walk())):
                yield node, branches


def _of_disjunction(node: exp.Expr) -> list[_Branch]:
    operands = flat(node, exp.Or) if isinstance(node, exp.Or) else []
    others = [one for one in operands if not _is_switch(one)]
    skips = [_Branch([one], lambda: "true") for one in operands if _is_switch(one)]
    return [*skips, _Branch([], _any_of, others)] if skips and others else []


def _any_of(*conditions: str) -> str:
    return Sql("({})", joined(" OR ", conditions))


def _of_case(node: exp.Expr) -> list[_Branch]:
    pairs = branches_of(node)
    if not pairs or not all(
        (when is None or _is_switch(when)) and isinstance(unparenthesized(then), _CONDITIONS)
        for when, then in pairs
    ):
        return []
    branches = [_Branch([when] if when else [], _any_of, [then]) for when, then in pairs]
    return [*branches, _Branch([], lambda: "false")]


def _of_comparison(node: exp.Expr) -> list[_Branch]:
    """Return the branches of a comparison of a column `x` with `coalesce(constant, x)`."""
    if isinstance(node, exp.EQ | exp.GTE | exp.LTE):
        ends = [(COMPARISON_SIGNS[type(node)], node.expression)]
    elif isinstance(node, exp.Between) and has_only(node, "this", "low", "high"):
        ends = [(">=", node.args["low"]), ("<=", node.args["high"])]
    else:
        return []
    column, branches = node.this, []
    given = [_constant_before(column, unparenthesized(end)) for _, end in ends]
    if not all(given):
        return []
    for are_null in product([True, False], repeat=len(ends)):
        switches, conditions, parts = [], [], [column]
        for (sign, _), constant, is_null in zip(ends, filter(None, given), are_null, strict=True):
            if is_null:
                switches.append(exp.Is(this=constant.copy(), expression=exp.Null()))
            else:
                conditions.append(f"{{0}} {sign} ({{{len(parts)}}})")
                parts.append(constant)
        template = f"({' AND '.join(conditions) or '{0} IS NOT NULL'})"
        branches.append(_Branch(switches, partial(Sql, template), parts))
    return branches


def _constant_before(column: exp.Expr, node: exp.Expr) -> exp.Expr | None:
    """Return the constant if `node` is `coalesce(constant, column)`."""
    is_default = isinstance(node, exp.Coalesce) and node.expressions == [column]
    is_plain = is_default and isinstance(column, exp.Column) and is_constant(node.this)
    return node.this if is_plain else None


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


def _is_switch(node: exp.Expr) -> bool:
    node = unparenthesized(node)
    is_list = isinstance(node, exp.In) and has_only(node, "this", "expressions")
    return all(one.is_string for one in node.iter_expressions()) if is_list else is_constant(node)


def _switch(node: exp.Expr) -> _Switch:
    if isinstance(node := unparenthesized(node), exp.In):
        value, items = evaluator(node.this), list_evaluator(node.expressions)
        return lambda values: None if None in (known := items(values)) else value(values) in known
    test = evaluator(node)
    return lambda values: bool(x.value) if (x := test(values)) and x.kind == "boolean" else None


def _span(node: exp.Expr) -> tuple[int, int]:
    return span_of(node) or (0, 0)


def _edit(node: exp.Expr, sql: str) -> Edit:
    start, end = _span(node)
    return Edit(start=start, end=end, replacement=sql)
