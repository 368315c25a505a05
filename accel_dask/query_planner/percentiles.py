"""Computes exact percentiles from rows that each have a value and its number of occurrences.

Such rows come from a rollup, or from the executors of a distributed query. The SQL sorts the values
and counts of each group into lists, and finds the value in a given row by a binary search over the
counts. It then interpolates as DuckDB does, so that the results agree to the last bit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from decimal import Decimal
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.sql import compose
from accel_dask.sql.bind.inference import declared_type
from accel_dask.sql.calls import (
    calls_and_columns,
    calls_in,
    function_of,
    returns_rows,
    runs_subquery,
    without_filter,
)
from accel_dask.sql.compose import Sql, identifier, listed
from accel_dask.sql.functions.aggregates import TOTAL_COUNT
from accel_dask.sql.functions.table import FUNCTIONS, names_of
from accel_dask.sql.nodes import bare, clauses_of, has_only, outermost, unparenthesized
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, called, is_fixed_number, span_of
from accel_dask.sql.types import (
    BIGINT,
    DATE,
    DOUBLE,
    FLOAT,
    INTEGER,
    MAX_DIGITS,
    TIMESTAMP,
    TIMESTAMPTZ,
    Kind,
    Type,
)

_SORT_COST: Final = 4
_SEARCH_COST: Final = 2
"""The costs for one row of a rollup, relative to that of one row of the dataset."""
_IS_CONTINUOUS: Final = {
    **dict.fromkeys(["median", "percentile_cont", "quantile_cont"], True),
    **dict.fromkeys(["percentile_disc", "quantile_disc"], False),
}
PERCENTILE_FUNCTIONS: Final = names_of("list", *_IS_CONTINUOUS)
"""The aggregates whose calls `percentile_of` can accept."""
_MAX_DIGITS: Final = 18
"""DuckDB interpolates wider decimals by another formula."""
_SUBSCRIPTS: Final = names_of("array_extract", "list_extract")
_MAX_FRACTIONS: Final = 20
_MAX_STEPS: Final = 8
"""Limits the operations in the position of a row, and with them its rounding error."""
_ARITHMETIC: Final = (exp.Add, exp.Sub, exp.Mul, exp.Floor, exp.Ceil, exp.Paren)
_NOT_IN_LAMBDA: Final = (exp.Window, exp.Lambda, exp.Placeholder, exp.Dot, exp.Columns, exp.Try)
_SEARCH: Final = (
    "{values}[1 + list_reduce(range(CAST(floor(log2(len({counts}))) AS BIGINT), -1, -1), "
    "lambda {i}, {k}: CASE WHEN list_sum({counts}[:{i} + (1 << {k})]) < {row} "
    "THEN {i} + (1 << {k}) ELSE {i} END, CAST(0 AS BIGINT))]"
)
"""Returns the value in a row. `i` becomes the number of values that end before the row."""
_SORTED: Final = (
    "list_transform([list_select({pairs}, list_grade_up("
    "list_transform({pairs}, lambda accel_e: accel_e['v']), '{order}', 'NULLS LAST'))], "
    "lambda accel_t: "
    "list_transform([struct_pack(v := list_transform(accel_t, lambda accel_e: accel_e['v']), "
    "n := list_transform(accel_t, lambda accel_e: accel_e['n']))], "
    "lambda accel_u: {body})[1])[1]"
)
"""Evaluates `body` with the sorted lists in `accel_u`. The lambdas only give names to values."""
_EXPANDED: Final = (
    "list_aggregate(flatten(list_transform({pairs}, "
    "lambda accel_e: repeat([accel_e['v']], accel_e['n']))), '{name}', {fractions})"
)
_MAX_EXPANSION: Final = 4
"""The largest average count with which a group is expanded. It bounds the memory that is used."""


class Percentile(NamedTuple):
    """An aggregate call that selects values by their position in sorted order."""

    whole: exp.Expr
    """The call, or the expression that takes one element of its list."""
    value: exp.Expr
    is_descending: bool
    is_continuous: bool = False
    fractions: tuple[str, ...] = ()
    """The literals of the fractions."""
    is_list: bool = False
    row: exp.Expr | None = None
    """The position, counted from 1, if it is given instead of fractions."""

    def accepts(self, kind: Type) -> bool:
        """Return whether `sql` reproduces DuckDB's result for values of the type `kind`."""
        if not self.is_continuous:
            return bool(kind.is_number and kind.name) or kind in {DATE, TIMESTAMP, TIMESTAMPTZ}
        if kind.kind is Kind.DECIMAL:
            return bool(kind.name) and kind.scale < MAX_DIGITS
        return kind in {DOUBLE, FLOAT} or (
            kind.kind is Kind.INTEGER and 0 < kind.precision <= _MAX_DIGITS + 1
        )

    def sql(self, value: str, kind: Type, count: str, suffix: str, row: str) -> str:
        """Return SQL with the value and type of `whole`.

        `value`, `count` and `row` are the SQL of the value, of the number of its occurrences, and
        of the field `row`. `suffix` is a FILTER clause or an empty string.
        """
        order = "DESC" if self.is_descending else "ASC"
        # The two lists can order the counts of equal values differently, which has no effect.
        template = "list(({0}) ORDER BY ({1}) {2} NULLS LAST){3}"
        values, weights = (Sql(template, one, value, order, suffix) for one in (value, count))
        counts = count if row else Sql("CASE WHEN ({}) IS NOT NULL THEN {} END", value, count)
        total = Sql(TOTAL_COUNT.formula, counts, filter=suffix)
        return self._searched(values, weights, total, kind, row)

    def merged_sql(self, value: str, kind: Type, count: str, row: str) -> str:
        """Return the result of `sql` for two columns, in which values might hardly repeat.

        Rows whose `count` is NULL or 0 are ignored. Sorting and searching cost 20 times more for
        each value than DuckDB's own aggregate, so a group with few repetitions is expanded instead.
        """
        suffix = f" FILTER (WHERE {count} > 0{'' if row else f' AND {value} IS NOT NULL'})"
        pairs = f"list(struct_pack(v := {value}, n := {count})){suffix}"
        total = TOTAL_COUNT.formula.format(count, filter=suffix)
        searched = _SORTED.format(
            pairs=pairs,
            order="DESC" if self.is_descending else "ASC",
            body=self._searched("accel_u['v']", "accel_u['n']", total, kind, row),
        )
        if row or self.is_descending:
            return searched
        fractions = ", ".join(self.fractions)
        expanded = _EXPANDED.format(
            pairs=pairs,
            name="quantile_cont" if self.is_continuous else "quantile_disc",
            fractions=f"[{fractions}]" if self.is_list else fractions,
        )
        is_short = f"{total} <= {_MAX_EXPANSION} * count(*){suffix}"
        return f"CASE WHEN {is_short} THEN {expanded} ELSE {searched} END"

    def _searched(self, values: str, weights: str, total: str, kind: Type, row: str) -> str:
        """Return SQL for `whole`, given sorted lists of values and counts, and the counts' sum."""

        def value_at(row: str) -> str:
            i, k = identifier("rollup:i"), identifier("rollup:k")  # They must not hide a column.
            return Sql(
                _SEARCH, values=Sql("({})", values), counts=Sql("({})", weights), row=row, i=i, k=k
            )

        if row:  # The list includes NULLs, and a negative position counts from its end.
            # Each copy of the position would add as much planning time as the search itself.
            name, template = identifier("rollup:row"), "invoke(lambda {}: {}, {})"
            positive = Sql("CASE WHEN {0} < 0 THEN {1} + {0} + 1 ELSE {0} END", name, total)
            row = Sql(template, name, positive, Sql("CAST({} AS BIGINT)", row))
            found = Sql("CASE WHEN {} > 0 THEN {} END", name, value_at(name))
            return Sql(template, name, found, row)
        fractions = map(compose.number, self.fractions)
        if self.is_continuous:
            results = [_interpolated(value_at, total, fraction, kind) for fraction in fractions]
        else:
            template = "greatest(1, CAST(ceil({} * CAST({} AS DECIMAL(19, 0))) AS BIGINT))"
            results = [value_at(Sql(template, fraction, total)) for fraction in fractions]
        if self.is_list:
            return Sql("CASE WHEN {} > 0 THEN [{}] END", total, listed(results))
        return results[0]


def _interpolated(value_at: Callable[[str], str], total: str, fraction: str, kind: Type) -> str:
    """Return SQL for `quantile_cont`.

    DuckDB's build fuses the multiplication and the addition, which rounds only once. The operators
    of SQL round twice, but `list_inner_product` is fused in the same way.
    """
    at = Sql("(({} - 1) * CAST({} AS DOUBLE))", total, fraction)
    rows = [Sql("CAST({}({}) AS BIGINT) + 1", name, at) for name in ("floor", "ceil")]
    ends, result = ("accel_lo", "accel_hi"), DOUBLE if kind.kind is Kind.INTEGER else kind
    unit = f"{Decimal(1).scaleb(-kind.scale):f}"
    if kind.kind is Kind.DECIMAL and kind.precision > _MAX_DIGITS:
        low, high = (f"CAST(replace(CAST({end} AS VARCHAR), '.', '') AS HUGEINT)" for end in ends)
        step = f"CAST(trunc(CAST({high} - {low} AS DOUBLE) * accel_d) AS HUGEINT)"
        between = f"CAST({low} + {step} AS DECIMAL(38, 0)) * {unit}"
    elif kind.kind is Kind.DECIMAL:
        unscaled = "CAST(CAST(CAST({} AS DECIMAL(38, {})) * {} AS BIGINT) AS DOUBLE)"
        low, high = (unscaled.format(end, kind.scale, 10**kind.scale) for end in ends)
        between = f"trunc(list_inner_product([{low}, {high} - {low}], [1, accel_d]))"
        between = f"CAST(CAST({between} AS BIGINT) AS DECIMAL(19, 0)) * {unit}"
    elif kind == FLOAT:
        low, high = (f"CAST({end} AS DOUBLE)" for end in ends)
        between = f"list_inner_product([{low}, {high} - {low}], [1, accel_d])"
    else:
        low, high = (f"CAST({end} AS DOUBLE)" for end in ends)
        between = f"list_inner_product([{high}, {low}], [accel_d, 1 - accel_d])"
        if kind == DOUBLE:  # The inner product starts from 0.0, so it never returns -0.0.
            between = f"CASE WHEN {low} = 0 AND {high} = 0 THEN {low} + {high} ELSE {between} END"
    # DuckDB would replace a parameter that is named like a grouping key's alias, or the name of a
    # struct field that equals a constant grouping key.
    template = (
        "invoke(lambda accel_lo, accel_hi, accel_d: CASE WHEN accel_d = 0 OR {2} IS NULL "
        "THEN CAST({2} AS {4}) ELSE CAST({3} AS {4}) END, {0}, {5}, {1} - floor({1}))"
    )
    return Sql(template, value_at(rows[0]), at, ends[0], between, result, value_at(rows[1]))


def row_cost(calls: Iterable[exp.Expr], type_of: Callable[[exp.Expr], Type]) -> int:
    """Return the cost of one rollup row for the aggregates `calls`, in rows of the dataset."""
    found = filter(None, (percentile_of(call, type_of) for call in calls))
    searches = sum((1 + one.is_continuous) * max(1, len(one.fractions)) for one in found)
    return _SORT_COST + _SEARCH_COST * searches if searches else 1


def without_repetitions(
    select: exp.Expr, edits: Sequence[Edit], text: SplicedText, type_of: Callable[[exp.Expr], Type]
) -> Iterator[Edit]:
    """Yield an edit for each result column in which `edits` repeat the SQL of a percentile.

    The column becomes a lambda of its percentiles, because DuckDB needs about two milliseconds to
    plan each copy of their SQL.
    """
    for part in map(bare, select.expressions):
        found = [*filter(None, (percentile_of(call, type_of) for call in calls_in(part)))]
        spans = {text.span(one.whole) for one in found}
        own = [edit for edit in edits if (edit.start, edit.end) in spans]
        names = {edit.replacement: identifier(f"accel:{n}") for n, edit in enumerate(own)}
        can_fail = any(one.row and not _is_infallible(one.row) for one in found)
        span = text.span(part)
        if len(names) == len(own) or can_fail or span is None or not _can_be_lambda(part):
            continue
        named = [replace(x, replacement=names.get(x.replacement, x.replacement)) for x in edits]
        body = text.cut(*span, named)
        sql = Sql("invoke(lambda {}: ({}), {})", listed(names.values()), body, listed(names))
        yield Edit(start=span[0], end=span[1], replacement=sql)


def _can_be_lambda(part: exp.Expr) -> bool:
    """Return whether `part` is a named result column that is computed from aggregates only."""
    select = part.parent_select
    if select is None or not isinstance(part.parent, exp.Alias):
        return False
    return not (
        select.args.get("distinct")
        or any(group.args.get("all") for group in clauses_of(select, "group"))
        or part.find(*_NOT_IN_LAMBDA)
        or runs_subquery(part)
        or any(map(returns_rows, part.walk()))
        or any(isinstance(node, exp.Column) for node in calls_and_columns(part))
        or any(node.name.lower().startswith("accel:") for node in part.find_all(exp.Identifier))
    )


def _is_infallible(position: exp.Expr) -> bool:
    """Return whether `position` only combines one count with constants from 0 to 1.

    An argument of a lambda is evaluated even if its branch of a CASE is not taken.
    """
    counts, pending = 0, [position]
    while pending:
        node = pending.pop()
        if called(function_of(node)) == "count":
            counts += 1
        elif type(node) is exp.Cast and declared_type(node.to) in {BIGINT, DOUBLE}:
            pending.append(node.this)
        elif isinstance(node, _ARITHMETIC):
            pending += node.iter_expressions()
        elif not _fraction(node, False):
            return False
    return counts == 1


class InterpolatedRow(NamedTuple):
    """One of the two rows between which a continuous percentile interpolates."""

    fraction: float
    is_upper: bool
    count_call: exp.Expr


def interpolated_row(position: exp.Expr) -> InterpolatedRow | None:
    """Return the row if `position` equals `floor(fraction * (count(x) - 1)) + 1`, or its `ceil`.

    These are the rows in the SQL standard's definition of `percentile_cont`. The operands can be
    in any order, because `position` is reduced to `scale * count + shift` and one rounding. Only 1
    can be added, or a rounding error could select a row beside the only one of a group.
    """
    node, scale, shift, rounding = unparenthesized(position), 1.0, 0.0, None
    for _ in range(_MAX_STEPS):
        is_outside = rounding is None and scale == 1
        if called(function_of(node)) == "count":
            is_row = rounding is not None and shift == 1 - scale
            return InterpolatedRow(scale, isinstance(rounding, exp.Ceil), node) if is_row else None
        inner = node.this
        if isinstance(node, exp.Floor | exp.Ceil) and has_only(node, "this") and is_outside:
            rounding = node
        elif isinstance(node, exp.Add | exp.Sub | exp.Mul):
            constant = node.expression
            if _fraction(inner, True) and not isinstance(node, exp.Sub):
                inner, constant = constant, inner
            if not (digits := _fraction(constant, True)):
                return None
            if isinstance(node, exp.Mul):
                scale *= float(digits)
            elif digits == "1":
                shift += -scale if isinstance(node, exp.Sub) else scale
            else:
                return None
        elif type(node) is not exp.Cast or declared_type(node.to) not in (
            {DOUBLE, BIGINT, INTEGER} if is_outside else {DOUBLE}
        ):
            return None
        node = unparenthesized(inner)
    return None


def percentile_of(call: exp.Expr, type_of: Callable[[exp.Expr], Type]) -> Percentile | None:
    """Return the aggregate `call` as a percentile, or None if it has no supported form."""
    function, order = without_filter(call), None
    if isinstance(function, exp.WithinGroup):
        function, order = function.this, function.expression
    name = FUNCTIONS[called(function)].name if called(function) in FUNCTIONS else ""
    arguments = list(function.iter_expressions())
    if name == "list" and order is None:
        return _element(call, arguments, type_of)
    if name not in _IS_CONTINUOUS or name.startswith("percentile") != (order is not None):
        return None
    is_descending = False
    if order is not None:
        if len(order.expressions) != 1:
            return None
        arguments.insert(0, order.expressions[0].this)
        is_descending = bool(order.expressions[0].args.get("desc"))
    if name == "median":
        arguments.append(exp.Literal.number("0.5"))
    if len(arguments) != 2 or isinstance(arguments[0], exp.Distinct | exp.Order):
        return None
    value, wanted = arguments
    is_list, is_continuous = isinstance(wanted, exp.Array), _IS_CONTINUOUS[name]
    fractions = [_fraction(x, is_continuous) for x in (wanted.expressions if is_list else [wanted])]
    if not (0 < len(fractions) <= _MAX_FRACTIONS and all(fractions) and value.find(exp.Column)):
        return None
    if is_list and (element := subscript_of(call)):
        whole, index = element
        is_fixed = is_fixed_number(index) and index.is_int
        if is_fixed and 1 <= (number := int(index.name)) <= len(fractions):
            call, fractions, is_list = whole, [fractions[number - 1]], False
    return Percentile(call, value, is_descending, is_continuous, tuple(fractions), is_list)


def _fraction(node: exp.Expr, is_continuous: bool) -> str:
    """Return the digits of a constant from 0 to 1, or an empty string for any other expression."""
    node = unparenthesized(node)
    # DuckDB chooses the row of `quantile_disc` by another formula if the fraction is a DOUBLE.
    if is_continuous and type(node) is exp.Cast and declared_type(node.to) == DOUBLE:
        node = unparenthesized(node.this)
    if not is_fixed_number(node):
        return ""
    digits = node.name.lower()
    plain = digits.replace("e-", "", 1).replace("e", "", 1) if is_continuous else digits
    is_number = plain.replace(".", "", 1).isdecimal() and len(digits) < _MAX_DIGITS - 1
    return digits if is_number and float(digits) <= 1 else ""


def subscript_of(call: exp.Expr) -> tuple[exp.Expr, exp.Expr] | None:
    """Return the expression that takes one element of the list `call`, and the element's index."""
    around = outermost(call, exp.Paren).parent
    if around is None or not (isinstance(around, exp.Bracket) or called(around) in _SUBSCRIPTS):
        return None
    first, *indexes = around.iter_expressions()
    is_element = unparenthesized(first) is call and len(indexes) == 1 and span_of(indexes[0])
    return (around, indexes[0]) if is_element else None


def _element(
    call: exp.Expr, arguments: list[exp.Expr], type_of: Callable[[exp.Expr], Type]
) -> Percentile | None:
    """Return the percentile for one element of a sorted list, as in `list(x ORDER BY x)[n]`."""
    match subscript_of(call), arguments:
        case (around, row), [exp.Order(this=value, expressions=[key])] if (
            type_of(row).name in {"TINYINT", "SMALLINT", "INTEGER", "BIGINT"}
            and key.this == value
            and not key.args.get("nulls_first")
            and value.find(exp.Column)
            and not value.find(exp.Placeholder)
            and not row.find(exp.Window, exp.Query)
            and has_only(without_filter(call), "this")
        ):
            return Percentile(around, value, bool(key.args.get("desc")), row=row)
    return None
