"""Turns the literals of a statement's conditions, and its times, into parameters.

The value of such a literal affects neither parsing nor validation, so one compiled statement serves
all values. The other literals are *fixed*: two statements share a compilation only if their fixed
literals are equal. In `SELECT x FROM t WHERE y = 5 LIMIT 10`, 5 is a parameter and 10 is fixed.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Hashable, Iterable, Sequence, Set
from dataclasses import replace
from functools import partial
from typing import Final

from sqlglot import exp

from accel_dask.errors import QueryError
from accel_dask.model.ids import TenantId
from accel_dask.model.sort_keys import SORT_KEY
from accel_dask.model.tenant import Quota
from accel_dask.sql.assumptions import Assumptions
from accel_dask.sql.calls import is_in_aggregate
from accel_dask.sql.compose import Composed
from accel_dask.sql.constants import (
    CLOCK_KINDS,
    DATE_TYPES,
    TIME_TYPES,
    instant,
    is_constant,
    is_whole_string,
    operands_of,
)
from accel_dask.sql.frontends.duckdb.assemble import copied
from accel_dask.sql.frontends.duckdb.checks import nodes_of
from accel_dask.sql.frontends.duckdb.ctes import find_ctes
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.sized_calls import is_series
from accel_dask.sql.lexer.fingerprint import CAST_LISTS, DUCKDB, LISTS, Fingerprint
from accel_dask.sql.nodes import BASIC_COMPARISONS, GROUPING_SETS, SEARCHES, has_only
from accel_dask.sql.printers.duckdb import SplicedText, apply_edits
from accel_dask.sql.templates import marker
from accel_dask.sql.tree import (
    ITEM_TYPE,
    KEYWORD,
    MAX_TEXT_BYTES,
    SPAN,
    WRITTEN,
    Edit,
    LiteralParameter,
    ParameterMark,
    ParsedQuery,
    TableReference,
    Values,
    called,
    parameter_of,
    span_of,
    whole_chain,
)

_ORDERINGS: Final = (*BASIC_COMPARISONS, exp.Between)
_COMPARISONS: Final = (*_ORDERINGS, exp.In, exp.Like, exp.ILike, exp.NullSafeEQ, exp.NullSafeNEQ)
_AROUND_SELECTS: Final = (
    exp.Subquery,
    exp.From,
    exp.Join,
    exp.Lateral,
    exp.CTE,
    exp.With,
    exp.SetOperation,
    exp.Exists,
)
_LISTS: Final = (exp.Array, exp.Tuple, exp.All, exp.Any, exp.Paren)
_CONNECTIVES: Final = (exp.And, exp.Or, exp.Not, exp.Paren)
_CONDITIONS: Final = (*_COMPARISONS, *_CONNECTIVES, exp.Add, exp.Sub, exp.Neg, exp.Is, exp.Where)
_CLAUSES: Final = frozenset(["where", "from_", "joins", "with_"])
"""The SELECT clauses in which literals can be replaced without parsing again.

In other clauses, a literal may determine a column name, or its value may need to be validated.
"""
_ON_RESULT: Final = ("group", "having", "qualify", "order", "distinct", "windows")
"""The clauses in which an expression might have to equal a result column."""
_NEED_VALUES: Final = (
    exp.Columns, exp.Fetch, exp.Lambda, exp.Limit, exp.Offset, exp.Pivot, exp.Star, exp.TableSample,
    exp.WindowSpec,
)  # fmt: skip
"""In these nodes, a constant is validated, or can determine the names of the result columns."""
_TIMES: Final = DATE_TYPES | TIME_TYPES
_TIME_CALLS: Final = frozenset(
    [*CLOCK_KINDS, "date", "epoch_ms", "make_date", "make_timestamp", "strptime", "to_timestamp"]
)
_AFTER_GROUPING: Final = (exp.Having, exp.Qualify)
_MAX_OPERANDS: Final = 32
"""The literals of a longer CASE or call are fixed, because each would examine all the others."""
_MAX_TIMES_LENGTH: Final = 500
"""Outside a condition, a longer list of times is no parameter, because rewrites can copy it."""


def parse_fingerprint(
    sql: str, fingerprint: Fingerprint, tenant: TenantId, quota: Quota
) -> ParsedQuery:
    """Parse `sql`, and find out which literals of its `fingerprint` can be parameters.

    The tree still has the values of those literals; `parameterized` removes them.

    Raises:
        QueryError: If the gate rejects the statement.
    """
    text = sql if isinstance(sql, Composed) else fingerprint.text
    try:
        parsed = parse(text, tenant, quota).owning_tree()
    except QueryError:
        if text != sql:  # Report the line and column in the text with its comments.
            parse(sql, tenant, quota)
        raise
    # The text of the tree can differ in its whitespace.
    own = fingerprint if parsed.text == fingerprint.text else DUCKDB.fingerprint(parsed.text)
    if own is not fingerprint and DUCKDB.values(own) != DUCKDB.values(fingerprint):
        return replace(parsed, fixed=tuple(range(len(fingerprint.literals))))
    nodes = {span[0]: n for n in parsed.find_all(exp.Literal) if (span := span_of(n))}
    literals, fixed, times = [], [], []
    for number, offset in enumerate(own.offsets):
        node = nodes.get(offset + DUCKDB.first_value(own.literals[number]))
        can_change = node is not None and is_value(node)
        if node and (not can_change or is_in_aggregate(node)) and _may_be_time(node):
            times.append(number)
            is_ordinary = not _is_read_as_time(node) or _instant(node.name) is not None
            can_change = is_ordinary and can_be_any_time(node)
        if node and can_change and (found := _located(own, number, node)):
            literals.append(found)
        else:
            fixed.append(number)
    return replace(parsed, literals=tuple(literals), fixed=tuple(fixed), times=tuple(times))


def with_shared_times(parsed: ParsedQuery, values: Values, needed: Set[int]) -> ParsedQuery:
    """Give equal `times` one parameter, so that the copies of a grouping key remain equal.

    `values` has the statement's literals. Those that denote one of the `needed` instants stay in
    the tree. Both decisions are recorded in the result's `assumptions`.
    """
    assumptions = Assumptions(values)
    free = {one.number: one.node for one in parsed.literals if one.number in parsed.times}
    if not free:
        return replace(parsed, assumptions=assumptions)
    fixed = [number for number in parsed.times if number not in free]
    strings = [number for number, node in free.items() if _is_read_as_time(_first_literal(node))]
    sharing = assumptions.assume(partial(_sharing, [*free], fixed, strings, needed))
    shared = dict(zip(free, sharing, strict=True))
    numbers = ((one, shared.get(one.number, one.number)) for one in parsed.literals)
    literals = (replace(one, number=number) for one, number in numbers if isinstance(number, int))
    return replace(parsed, literals=tuple(literals), assumptions=assumptions)


def _sharing(
    free: Sequence[int],
    fixed: Sequence[int],
    strings: Sequence[int],
    needed: Set[int],
    values: Values,
) -> tuple[int | str, ...]:
    """Return for each `free` literal the index of the first equal one, or its SQL if it stays."""
    kept = [number for number in strings if _must_stay(values[number], needed)]
    if kept:  # The others can shift such a time.
        kept += {*free}.difference(strings)
    first: dict[Hashable, int | str] = {_meaning(values[n]): values[n] for n in (*fixed, *kept)}
    return tuple([first.setdefault(_meaning(values[number]), number) for number in free])


def _must_stay(sql: str, needed: Set[int]) -> bool:
    """Return whether a time, or a list of times, cannot be a parameter."""
    instants = {*map(_instant, DUCKDB.items(sql))}
    return len(sql) > _MAX_TIMES_LENGTH or None in instants or not needed.isdisjoint(instants)


def _meaning(sql: str) -> Hashable:
    """Return a key that is equal for all spellings of a literal or a list."""
    return DUCKDB.list_type(sql), DUCKDB.items(sql)


def _first_literal(node: exp.Expr) -> exp.Expr:
    """Return the literal in `node`, or in its first item if it is an IN list."""
    node = node.expressions[0] if isinstance(node, exp.In) else node
    return node.find(exp.Literal) or node


def parameterized(parsed: ParsedQuery) -> ParsedQuery:
    """Return `parsed` with a marker in place of each of `parsed.literals`, in the tree and text.

    No later pass can therefore depend on those values, or copy them into SQL that is reused for
    another statement. The result takes over the tree, which must not be shared; see `unshared`.
    """
    if not parsed.literals:
        return parsed
    edits, removed, shifts = marker_edits(parsed.literals), set[int](), [0]
    for literal in parsed.literals:
        sql = marker(literal.number)
        node = _first_literal(literal.node)
        if node is not literal.node:
            removed.update(_reduce_list(literal.node, parsed.text[literal.start : literal.end]))
        elif isinstance(interval := node.parent, exp.Interval):
            del node.meta[WRITTEN]
            if is_whole_string(interval):  # the units are part of the value
                interval.args = {"this": node}
        node.set("this", DUCKDB.value(sql))
        node.meta[SPAN] = literal.start, literal.end
        shifts.append(shifts[-1] + len(sql) - (literal.end - literal.start))
    ends = [edit.end for edit in edits]
    nodes = tuple([one for one in parsed.nodes if id(one) not in removed])
    for one in nodes:
        if (span := one.meta_get(SPAN)) and span[1] >= ends[0]:
            start, end = span
            start += shifts[bisect_right(ends, start)]
            one.meta[SPAN] = start, end + shifts[bisect_right(ends, end)]
        if type(one) is exp.Select and KEYWORD in one.meta:
            one.meta[KEYWORD] += shifts[bisect_right(ends, one.meta[KEYWORD])]

    def moved[L: (Edit, ParameterMark, TableReference)](one: L) -> L:
        start, end = (at + shifts[bisect_right(ends, at)] for at in (one.start, one.end))
        return replace(one, start=start, end=end)

    return replace(
        parsed,
        text=apply_edits(parsed.text, edits),
        nodes=nodes,
        tables=tuple(map(moved, parsed.tables)),
        edits=tuple(map(moved, parsed.edits)),
        marks=tuple(map(moved, parsed.marks)),
        literals=(),
    ).owning_tree()


def _reduce_list(test: exp.Expr, sql: str) -> list[int]:
    """Replace the items `sql` of an IN node with one literal, and return the removed nodes' IDs."""
    kept = _first_literal(test)
    removed = [node for item in test.expressions for node in item.walk() if node is not kept]
    for node in removed:
        node.parent = None
    test.set("expressions", [kept])
    if name := CAST_LISTS.get(DUCKDB.list_type(sql)):
        kept.meta[ITEM_TYPE] = name
    return [*map(id, removed)]


def marker_edits(literals: Iterable[LiteralParameter]) -> list[Edit]:
    """Return the edits that replace `literals` with the slots of an `SqlTemplate`."""
    return [Edit(start=one.start, end=one.end, replacement=marker(one.number)) for one in literals]


def unshared(parsed: ParsedQuery) -> ParsedQuery:
    """Return `parsed` with a copy of its tree, unless `parameterized` would leave it unchanged."""
    if not parsed.literals:
        return parsed
    nodes = nodes_of(copied(parsed.tree, (), [0], {}))
    if parsed.find_all(exp.With):
        find_ctes(nodes[0])
    return parsed.with_tree(nodes)


def rewritten(
    parsed: ParsedQuery,
    edits: Iterable[Edit],
    tenant: TenantId,
    quota: Quota,
    max_bytes: int = MAX_TEXT_BYTES,
) -> ParsedQuery:
    """Return the statement that results from applying `edits`. It keeps its parameters.

    Raises:
        QueryError: If the gate rejects the new statement.
    """
    names = [edit for edit in parsed.edits if edit.alias]
    sql = SplicedText(parsed, [*edits, *names]).all()
    result = parse(sql, tenant, quota, has_markers=True, max_bytes=max_bytes).owning_tree()
    # Every marker is written as a string, also if it stands for a number.
    numbers = {n.this for n in parsed.find_all(exp.Literal) if not n.is_string}
    lists = {n.this: name for n in parsed.find_all(exp.Literal) if (name := n.meta_get(ITEM_TYPE))}
    for node in result.find_all(exp.Literal):
        if parameter_of(node) is not None and node.this in numbers:
            node.set("is_string", False)
        elif node.this in lists:
            node.meta[ITEM_TYPE] = lists[node.this]
    return replace(result, fixed=parsed.fixed, times=parsed.times, assumptions=parsed.assumptions)


def _located(fingerprint: Fingerprint, number: int, first: exp.Literal) -> LiteralParameter | None:
    """Locate `fingerprint.literals[number]` in the tree of the same text.

    `first` is the literal's node. For an IN list, it is the literal in the first item. Return None
    if the fingerprint, which is made without a parser, disagrees with the parser.
    """
    written = fingerprint.literals[number]
    node: exp.Literal | exp.In = first
    items: Sequence[exp.Expr] = [first]
    if fingerprint.key[2 * number + 1] in LISTS:
        if (test := first.find_ancestor(exp.In)) is None or not test.expressions:
            return None
        if test.this.is_string and first.parent is not test:  # It would look like `'a' IN ('b')`.
            return None
        node, items = test, test.expressions
    found = tuple(one.meta_get(WRITTEN, one.this) for one in map(_first_literal, items))
    start = fingerprint.offsets[number]
    end, head, last = start + len(written), span_of(items[0]), span_of(items[-1])
    if found != DUCKDB.items(written) or not (head and last and (head[0], last[1]) == (start, end)):
        return None
    return LiteralParameter(number=number, start=start, end=end, node=node)


def is_value(node: exp.Expr) -> bool:
    """Return whether the value of the constant `node` can change without a new compilation.

    It can if it is an operand of a condition, as in `x > 5`, or part of a constant operand, as in
    `d > DATE '2024-01-01' + INTERVAL '3 days'`. The operand can also be a list of such constants,
    or the sort key of one. The pattern of one of `SEARCHES` can change too. The arguments of other
    functions of a column cannot, because a rollup can store such a function, and their values could
    affect validation. See also `can_be_any_time`.
    """
    operand = _largest_constant(node)
    if isinstance(operand.parent, SEARCHES) and operand.arg_key in {"expression", "substr"}:
        return _is_in_condition(operand.parent, has_condition=True)
    if isinstance(operand.parent, exp.Coalesce) and operand.arg_key == "this":
        operand = operand.parent  # This is an optional filter, as in `x = coalesce('a', x)`.
    if operand.index == 0 and operand.parent and called(operand.parent) == SORT_KEY:
        operand = operand.parent
    clause = isinstance(operand.parent, _LISTS) and node.find_ancestor(exp.Select, *_AFTER_GROUPING)
    in_filter = not isinstance(clause, _AFTER_GROUPING)
    while in_filter and isinstance(operand.parent, _LISTS):  # After grouping, it can be a key.
        operand = operand.parent
    if isinstance(comparison := operand.parent, _COMPARISONS):
        node = whole_chain(comparison)
        while isinstance(node.parent, _CONNECTIVES):
            node = whole_chain(node.parent)
        if isinstance(node.parent, _AFTER_GROUPING):
            select = node.parent.parent
            is_select = isinstance(select, exp.Select) and not _may_be_key(comparison, select)
            return is_select and _is_in_condition(node.parent.parent, has_condition=True)
        if (select := aggregating_select(comparison)) and _is_time(operand):
            return _is_in_condition(select, has_condition=True)
        return _is_in_condition(comparison, has_condition=True)
    is_typed = isinstance(node.parent, exp.Cast) and operands_of(node.parent) is not None
    return _is_in_condition(node.parent if is_typed else node, has_condition=False)


def is_compared_value(node: exp.Expr) -> bool:
    """Return whether `node` is a value that meets no column except in a comparison.

    In arithmetic with a column, a literal and a parameter can have different types.
    """
    operand = _largest_constant(node)
    is_combined = isinstance(operand.parent, exp.Add | exp.Sub)
    return operand.arg_key != "field" and not is_combined and is_value(node)


def is_generator_value(node: exp.Expr) -> bool:
    """Return whether `node` is in a constant from which a series, VALUES or a CTE makes rows."""
    owner = _largest_constant(node).parent
    if isinstance(owner, exp.Alias):
        is_source = isinstance(owner.parent, exp.Select) and has_only(owner.parent, "expressions")
    else:
        is_source = is_series(owner) or (owner is not None and isinstance(owner.parent, exp.Values))
    clause = node.find_ancestor(exp.From, exp.Join, exp.With)
    return is_source and clause is not None and _is_in_condition(clause, has_condition=True)


def _is_time(constant: exp.Expr) -> bool:
    """Return whether a constant expression has a time in it."""
    return any(
        called(node) in _TIME_CALLS or (isinstance(node, exp.DataType) and node.this in _TIMES)
        for node in constant.walk()
    )


def can_be_any_time(node: exp.Expr) -> bool:
    """Return whether a time in place of `node` can change without a new compilation.

    Unlike with `is_value`, the expression around `node` might have to equal another one.
    """
    part = node
    while (parent := part.parent) is not None:
        if isinstance(parent, _NEED_VALUES) or part.arg_key == "windows":
            return False
        # The keys of grouping sets are identified by their notation.
        group = None if part.arg_key in _CLAUSES else parent.args.get("group")
        if (
            group
            and group.find(*GROUPING_SETS)
            and part.find(exp.Column)
            and not is_in_aggregate(node)
        ):
            return False
        part = parent
    return not is_part_of_name(node)


def _may_be_time(node: exp.Literal) -> bool:
    """Return whether `node` is read as a time, or is part of a bound of a period or series."""
    if _is_read_as_time(node):
        return True
    operand = _largest_constant(node)
    is_bound = is_series(operand.parent) or isinstance(operand.parent, _COMPARISONS)
    return is_bound and _is_time(operand)


def _is_read_as_time(node: exp.Expr) -> bool:
    """Return whether `node` is a string that a cast or a comparison might convert to a time."""
    if isinstance(parent := node.parent, exp.Cast):
        return node.is_string and parent.to.this in _TIMES
    return node.is_string and isinstance(parent, (*_ORDERINGS, exp.Date))


def _instant(text: str) -> int | None:
    """Return None for a string that is no time, and for `infinity` and the Unix epoch."""
    return instant(text, has_zone=True) or None


def aggregating_select(comparison: exp.Expr) -> exp.Select | None:
    """Return the SELECT in whose named result column an aggregate evaluates `comparison`.

    Such a comparison often selects one of several periods, as in `sum(x) FILTER (WHERE day > ...)`.
    """
    return _naming_select(comparison) if is_in_aggregate(comparison) else None


def _naming_select(node: exp.Expr) -> exp.Select | None:
    """Return the SELECT that has `node` in a result column with an alias, outside any window."""
    item = node.find_ancestor(exp.Alias, exp.Window, exp.Select)
    select = item.parent if isinstance(item, exp.Alias) else None
    if not isinstance(select, exp.Select) or is_part_of_name(node):
        return None
    # The ORDER BY of a set operation must repeat a result column exactly.
    outer = select.find_ancestor(exp.SetOperation, exp.Subquery)
    while outer and not outer.args.get("order"):
        outer = outer.find_ancestor(exp.SetOperation, exp.Subquery)
    return None if outer else select


def _largest_constant(node: exp.Expr) -> exp.Expr:
    """Return the largest constant expression that has `node` as a direct or indirect operand."""
    while (parent := node.parent) is not None:
        if parent.arg_key == "ifs":  # the branch of a CASE is not an expression
            parent = parent.parent or parent
        if len(parent.args.get("ifs") or parent.expressions) > _MAX_OPERANDS:
            break
        # A comparison with a column is by far the most common case.
        is_compared = isinstance(parent, _COMPARISONS) and type(parent.this) is exp.Column
        operands = () if is_compared else operands_of(parent) or ()
        others = [operand for operand in operands if operand is not node]
        if len(others) == len(operands) or not all(is_constant(x, with_clock=True) for x in others):
            break
        node = parent
    return node


def _may_be_key(comparison: exp.Expr, select: exp.Select) -> bool:
    """Return whether a comparison in HAVING or QUALIFY might repeat a grouping key.

    The two would no longer look the same if the comparison had a parameter.
    """
    parts = [*select.expressions, *filter(None, [select.args.get("group")])]
    return not comparison.find(exp.AggFunc, exp.Window) and any(
        type(node) is type(comparison)
        for part in parts
        for node in part.walk(prune=lambda node: isinstance(node, exp.AggFunc | exp.Filter))
    )


def _may_repeat_subquery(select: exp.Select) -> bool:
    """Return whether `select` might repeat a named result column that has a subquery."""
    is_grouped = bool(select.args.get("group"))
    return any(
        part.find(exp.Select)
        for part in select.iter_expressions()
        if part.arg_key in _ON_RESULT
        or (
            is_grouped
            and part.arg_key == "expressions"
            and (not part.alias or part.find(exp.Window))
        )
    )


def _condition_around(node: exp.Expr) -> exp.Expr | None:
    """Return the TRY or searched CASE that tests `node`, if it is itself a condition of WHERE."""
    wrapper = node.parent
    if wrapper and wrapper.arg_key == "ifs" and node.arg_key == "this":
        wrapper = wrapper.parent if wrapper.parent and wrapper.parent.this is None else None
    elif not isinstance(wrapper, exp.Try):
        return None
    outer = wrapper and wrapper.parent
    while isinstance(outer, _CONNECTIVES):
        outer = outer.parent
    return wrapper if isinstance(outer, exp.Where) else None


def _is_in_condition(node: exp.Expr | None, *, has_condition: bool) -> bool:
    """Return whether only conditions and subqueries are around `node`, in one of `_CLAUSES`.

    A subquery can also be in a named result column, unless another clause might repeat it.
    """
    while node is not None and (parent := node.parent) is not None:
        if has_condition and isinstance(node, exp.Select) and (outer := _naming_select(node)):
            if _may_repeat_subquery(outer):
                return False
            parent = outer
        elif isinstance(parent, exp.Select):
            if node.arg_key not in _CLAUSES:
                return False
        elif isinstance(parent, _CONDITIONS):
            has_condition, parent = True, whole_chain(parent)
        elif has_condition and (wrapper := _condition_around(node)):
            parent = wrapper
        elif not isinstance(parent, _AROUND_SELECTS) or not has_condition:
            return False
        node = parent
    return has_condition
