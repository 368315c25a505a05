"""Determines which measures a rollup must store for an aggregate, and how they are computed.

For example, `avg(price * quantity)` is stored as a sum and a count, because those can be combined
over groups and an average cannot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from accel_dask.model.datasets.measures.bitmaps import BITMAP
from accel_dask.model.datasets.measures.expressions import (
    can_group,
    cast,
    check_operators,
    is_scalar,
    typed,
)
from accel_dask.model.datasets.measures.syntax import (
    AggregateCall,
    Expression,
    SortKey,
    UnsupportedExpression,
    parse_call,
    plain_or_quoted,
    sql_of,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted, quoted_text
from accel_dask.sql.functions.records import Function, RowChoice
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    FLOAT,
    FLOATS,
    INTEGER,
    VARCHAR,
    Type,
    sum_type,
)

MEAN: Final = "mean_of_variance"
"""The internal name of the mean that a rollup stores with each variance.

Users cannot declare this measure on its own.
"""
SKETCH: Final = "approx_count_distinct"
"""The name of the aggregate function for approximate distinct counts (HyperLogLog sketches).

DuckDB's sketch has 1,024 registers. The lowest ten bits of a value's hash select a register. The
sketch counts the trailing zeros in the remaining bits of the hash, and the register keeps the
highest such count.

Only one value therefore determines each register: the value whose hash has the most trailing zeros.
A rollup stores that value, in one row for each group and register. The stored values produce the
same sketch as all values of the group. A query can therefore apply `approx_count_distinct` to the
stored values.
"""
FIRST: Final = "first"
"""The name of the measure that stores a column of the first row of each group in some order.

If several rows tie, DuckDB takes all measures with the same order from one of them, as it does for
the columns of DISTINCT ON.
"""
_REGISTER_BITS: Final = 10
_PREFIX: Final = "rollup:"
"""The prefix of measure column names. It keeps them distinct from source column names."""
_MAX_SUMMED_DIGITS: Final = 26
"""Up to this precision, even the sum of a trillion values cannot overflow."""


@dataclass(frozen=True, slots=True)
class Measure:
    """A value that a rollup stores: an aggregate of the expression `argument`.

    `argument` is None for `count(*)`. Two measures are equal if they always compute the same value,
    even if their spellings or types differ.
    """

    function: str
    argument: Expression | None = field(default=None, compare=False)
    values: range = field(default=range(0), compare=False)
    """The integers for which a bitmap with bounds has a bit. Empty for any other measure."""
    order: tuple[SortKey, ...] = field(default=(), compare=False)
    """The order of the rows for `FIRST`. Empty for any other measure."""
    key: str = field(init=False)

    def __post_init__(self) -> None:
        order = "".join([f";{one.expression.key}{one.direction}" for one in self.order])
        object.__setattr__(self, "key", _key(self.function, self.argument) + order)

    def __str__(self) -> str:
        """Return the measure as it is written in a canonical rollup declaration."""
        function = "var_pop" if self.function == MEAN else self.function
        return f"{function}({self._argument_text}{self.bounds_sql})"

    @property
    def bounds_sql(self) -> str:
        """The further arguments of a bitmap, each after a comma, or an empty string."""
        return f", {self.values[0]}, {self.values[-1]}" if self.values else ""

    @property
    def dictionary(self) -> str:
        """The name of the dictionary of a bitmap without bounds, or an empty string.

        While a rollup is built, a column of that name has the position of each row's value in the
        dictionary, and a variable of that name has the last position.
        """
        has_one = self.function == BITMAP and not self.values
        return self.column.name.replace(BITMAP, "dictionary", 1) if has_one else ""

    @property
    def _argument_text(self) -> str:
        text = sql_of(self.argument, lambda c: plain_or_quoted(c.value)) if self.argument else "*"
        return text + self._order_sql(plain_or_quoted)

    def _order_sql(self, name_of: Callable[[str], str]) -> str:
        keys = (
            sql_of(one.expression, lambda c: name_of(c.value)) + one.direction for one in self.order
        )
        return f" ORDER BY {', '.join(keys)}" if self.order else ""

    @property
    def type(self) -> Type:
        """The DuckDB type of the stored value. It is defined only for stored measures."""
        if self.argument is None or self.function == "count":
            return BIGINT
        if self.function == BITMAP:
            return Type.of("BIT")
        if self.function in {"min", "max", FIRST, SKETCH}:
            return self.argument.type.plain
        return sum_type(self.argument.type) if self.function == "sum" else DOUBLE

    @property
    def column(self) -> Column:
        """The column that stores this measure in the rollup table."""
        text = self._argument_text
        if self.order or (self.argument is not None and self.argument.operator != "COLUMN"):
            # Column names ignore case, but the strings in an expression do not.
            text = f"#{hashlib.sha256(text.encode()).hexdigest()[:16]}"
        name = f"{_PREFIX}{self.function}({text})"
        return Column(name=name, type=self.type.name, nullable=self.function != "count")

    @property
    def argument_sql(self) -> str:
        return sql_of(self.argument, lambda c: quoted(c.value)) if self.argument else "*"

    @property
    def subgroup_sql(self) -> str:
        """An additional GROUP BY expression that the measure needs, or an empty string.

        Only `approx_count_distinct` needs one. See `SKETCH`.
        """
        is_sketch = self.function == SKETCH
        return f"hash({self.argument_sql}) % {2**_REGISTER_BITS}" if is_sketch else ""

    @property
    def group_sql(self) -> str:
        """The SQL that computes the measure from a group of the dataset's rows."""
        value = self.argument_sql
        if self.function == SKETCH:
            # The added high bit limits the number of trailing zeros. The more trailing zeros n has,
            # the larger `xor(n, n - 1)` is.
            rest = f"CAST(hash({value}) >> {_REGISTER_BITS} AS BIGINT)"
            bits = f"({rest} | {2 ** (64 - _REGISTER_BITS)})"
            return f"arg_max({value}, xor({bits}, {bits} - 1))"
        if name := self.dictionary:
            return f"{BITMAP}({quoted(name)}, 0, getvariable({quoted_text(name)}))"
        if self.function == BITMAP:
            return f"{BITMAP}(CAST({value} AS BIGINT){self.bounds_sql})"
        if self.function == FIRST and self.type == FLOAT:  # DuckDB would turn -0.0 into 0.0.
            value = f"CAST({value} AS DOUBLE)"
        if self.function != MEAN:
            return f"CAST({self.function}({value}{self._order_sql(quoted)}) AS {self.type})"
        # Clamping to min and max makes the mean of equal values exact, so their variance is 0.
        value = f"CAST({value} AS DOUBLE)"
        return f"least(greatest(favg({value}), min({value})), max({value}))"

    @property
    def row_sql(self) -> str:
        """The SQL that computes the measure for a group that consists of a single row."""
        value = self.argument_sql
        if self.function == "count":
            value = f"({value}) IS NOT NULL" if self.argument else "1"
        elif self.function == BITMAP:  # See `bitmap_measures`.
            value = "NULL"
        elif self.function == "var_pop":
            value = f"CASE WHEN ({value}) IS NOT NULL THEN 0 END"
        return f"CAST({value} AS {self.type})"


def _key(function: str, argument: Expression | None) -> str:
    if argument is None:
        return ""
    if function == "count":
        while argument.operator == "CAST":  # A cast returns NULL only for NULL.
            argument = argument.operands[0]
    elif function == "sum" and argument.type == BOOLEAN:
        argument = cast(argument, INTEGER)
    elif function in {MEAN, "var_pop"} or (function == "sum" and argument.type == FLOAT):
        argument = cast(argument, DOUBLE)
    return argument.key


COUNT: Final = Measure("count")


def parse_aggregate(text: str) -> AggregateCall:
    """Parse an aggregate call, and check that it uses only the supported functions.

    Raises:
        UnsupportedExpression: If a rollup cannot store the aggregate.
    """
    name, arguments, order = call = parse_call(text)
    row = FUNCTIONS.get(name)
    if row is None or not (row.rollup or row.row_choice):
        raise UnsupportedExpression(f"the aggregate {name} is not supported")
    if row.arity == 0:
        raise UnsupportedExpression(f"{name} takes no argument")
    if row.row_choice is None:
        if arguments[1:] or order:
            raise UnsupportedExpression(
                f"{name} is supported only with one argument and no ORDER BY"
            )
    elif not is_row_choice(row.row_choice, len(arguments), is_ordered=bool(order)):
        form = "x, y" if row.row_choice.is_by_argument else "x ORDER BY y"
        raise UnsupportedExpression(f"{name} is supported only as {name}({form})")
    for node in call.expressions:
        check_operators(node)
    return call


def is_row_choice(choice: RowChoice, arguments: int, *, is_ordered: bool) -> bool:
    """Return whether a call with that number of arguments chooses one row by a sort key."""
    return (arguments, is_ordered) == ((2, False) if choice.is_by_argument else (1, True))


def declared_measures(
    call: AggregateCall, resolve: Callable[[Expression], Expression]
) -> tuple[Measure, ...]:
    """Return the measures for a result of `parse_aggregate`. `resolve` is passed to `typed`.

    Raises:
        UnsupportedExpression: If no rollup can store the aggregate for the types of its columns.
    """
    row, arguments = FUNCTIONS[call.function], [typed(one, resolve) for one in call.arguments]
    if row.row_choice is None:
        return stored_measures(row, next(iter(arguments), None))
    keys = [one._replace(expression=typed(one.expression, resolve)) for one in call.order]
    order = order_of_choice(row.row_choice, arguments[0], keys or [SortKey(arguments[1])])
    order = tuple(one for one in order if one.expression.columns)
    if not order:
        raise UnsupportedExpression("its sort keys are constants")
    nodes = arguments[0], *(one.expression for one in order)
    columns = [column for node in nodes for column in node.columns]
    if other := next((one for one in columns if not can_group(one.type)), None):
        raise UnsupportedExpression(f"column {other.value} has the type {other.type.abbreviated}")
    return tuple(Measure(FIRST, column, order=order) for column in columns)


def order_of_choice(
    choice: RowChoice, value: Expression | None, keys: Sequence[SortKey]
) -> tuple[SortKey, ...]:
    """Return the order whose first row determines an aggregate of `value` with the sort `keys`.

    `value` is needed only for `RowChoice.skips_nulls`.

    Raises:
        UnsupportedExpression: If the type of a key is not supported.
    """
    for kind in (one.expression.type for one in keys):
        # `arg_max` converts other types to strings, which sort differently.
        is_native = kind.is_number or kind.is_time or kind == VARCHAR
        if not is_scalar(kind) or (choice.is_by_argument and not is_native):
            raise UnsupportedExpression(f"a sort key has the type {kind.abbreviated}")
    if choice.is_reversed:
        moves_nulls = not choice.is_by_argument
        keys = [SortKey(x, not desc, nulls != moves_nulls) for x, desc, nulls in keys]
    if choice.skips_nulls and value is not None:
        keys = [SortKey(typed(Expression("IS NULL", (value,)), lambda column: column)), *keys]
    return tuple(keys)


def stored_measures(function: Function, argument: Expression | None) -> tuple[Measure, ...]:
    """Return the measures that a rollup must store to compute `function(argument)`.

    Raises:
        UnsupportedExpression: If no rollup can store the aggregate for the argument's type.
    """
    if function.rollup is None:
        raise UnsupportedExpression(f"the aggregate {function.name} is not supported")
    if argument is None:
        return (COUNT,)
    why = f"{function.name} is not supported for that type"
    if function.rollup.accepts(argument.type):
        parts = (part.replace("{call}", function.name + "({x})") for part in function.rollup.parts)
        measures = tuple(measure_of(part, argument) for part in parts)
        if not (why := next(filter(None, map(_refusal, measures)), "")):
            return measures
    what = f"column {argument.value}" if argument.operator == "COLUMN" else "its argument"
    raise UnsupportedExpression(f"{what} has the type {argument.type}: {why}")


def exact_form(measure: Measure) -> Measure | None:
    """Return the sum or count of `x` if `measure` is that of `CAST(x AS DOUBLE)` for an exact `x`.

    The two sums differ only by rounding errors like those of adding doubles in another order.
    """
    function, node = measure.function, measure.argument
    if function not in {"count", "sum"} or not node or node.operator != "CAST":
        return None
    (value,) = node.operands
    cannot_overflow = value.type.is_exact and value.type.precision <= _MAX_SUMMED_DIGITS
    is_converted = node.type == DOUBLE and value.columns
    return Measure(function, value) if is_converted and cannot_overflow else None


def bitmap_measures(argument: Expression, values: range) -> tuple[Measure, ...]:
    """Return the measures for `count(DISTINCT argument)`: a bitmap of `values`, and the minimum.

    A query reads partial time buckets from the dataset's rows, and a bitmap for each of these rows
    would be too large. Such a row contributes its value as its minimum instead. If `values` is
    empty, the only measure is a bitmap with a dictionary, which cannot include such rows.

    Raises:
        UnsupportedExpression: If the bitmap does not support the argument's type.
    """
    kind, bitmap = argument.type, Measure(BITMAP, argument, values)
    if not is_scalar(kind) or kind.name in FLOATS:
        raise UnsupportedExpression(f"{BITMAP} is not supported for the type {kind.abbreviated}")
    if values and not kind.is_whole:
        raise UnsupportedExpression(f"{BITMAP} takes no bounds for the type {kind.abbreviated}")
    return (bitmap, Measure("min", argument)) if values else (bitmap,)


def measure_of(template: str, argument: Expression) -> Measure:
    """Return the measure `template`, such as `sum(ln({x}))`, of the typed expression `argument`."""
    function, (node,), _ = _parse_template(template)
    return Measure(function, typed(node, lambda _: argument))


@cache
def _parse_template(template: str) -> AggregateCall:
    return parse_call(template.format(x="x"))


def _refusal(measure: Measure) -> str:
    """Return the reason why a rollup cannot store `measure`, or an empty string if it can."""
    function, argument = measure.function, measure.argument
    assert argument is not None
    kind = argument.type
    if function == SKETCH and argument.operator != "COLUMN":
        # A cast changes the hash, even if it does not change the value.
        return "only the values of a plain column can be counted approximately"
    if function in {"min", "max", SKETCH}:
        is_hashed = kind.name not in FLOATS and not kind.labels
        # Equal intervals can be written in different ways, but not if they are such differences.
        is_duration = argument.operator == "-" and all(x.type.is_time for x in argument.operands)
        is_stored = (is_scalar(kind) or is_duration) and (is_hashed or function != SKETCH)
        return "" if is_stored else f"{function} is not supported for that type"
    if function != "sum" or kind == BOOLEAN:
        return ""
    if not kind.is_number:
        return "it is not a number"
    return "its sums are not exact" if kind.name == "UHUGEINT" else ""
