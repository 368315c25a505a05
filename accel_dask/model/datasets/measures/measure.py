"""Determines which measures a rollup must store for an aggregate, and how they are computed.

For example, `avg(price * quantity)` is stored as a sum and a count, because those can be combined
over groups and an average cannot.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from typing import Final

from accel_dask.model.datasets.measures.expressions import (
    MAX_DIGITS,
    OPERATORS,
    cast,
    exact_size,
    is_scalar,
)
from accel_dask.model.datasets.measures.syntax import (
    Expression,
    UnsupportedExpression,
    parse_call,
    plain_or_quoted,
    sql_of,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import quoted
from accel_dask.sql.types import FLOATS, Type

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
_REGISTER_BITS: Final = 10
VARIANCES: Final = frozenset(
    ["stddev", "stddev_pop", "stddev_samp", "var_pop", "var_samp", "variance"]
)
_STORED: Final = {
    **{function: (function,) for function in ("count", "sum", "min", "max", SKETCH)},
    **dict.fromkeys(["avg", "mean"], ("sum", "count")),
    **dict.fromkeys(["count_if", "countif"], ("sum",)),
    **dict.fromkeys(VARIANCES, ("count", MEAN, "var_pop")),
    "bool_and": ("min",),
    "bool_or": ("max",),
}
"""Maps each supported aggregate to the measures that a rollup must store for it."""
_OF_BOOLEANS: Final = frozenset(["bool_and", "bool_or", "count_if", "countif"])
_PREFIX: Final = "rollup:"
"""The prefix of measure column names. It keeps them distinct from source column names."""
_MAX_SUMMED_DIGITS: Final = 26
"""The maximum precision of a decimal column that a rollup can sum. At this precision, even the sum
of a trillion values cannot overflow.
"""


@dataclass(frozen=True, slots=True)
class Measure:
    """A value that a rollup stores: an aggregate of the expression `argument`.

    `argument` is None for `count(*)`. Two measures are equal if they always compute the same value,
    even if their spellings or types differ.
    """

    function: str
    argument: Expression | None = field(default=None, compare=False)
    key: str = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "key", _key(self.function, self.argument))

    def __str__(self) -> str:
        """Return the measure as it is written in a canonical rollup declaration."""
        return f"{'var_pop' if self.function == MEAN else self.function}({self._argument_text})"

    @property
    def _argument_text(self) -> str:
        return sql_of(self.argument, lambda c: plain_or_quoted(c.value)) if self.argument else "*"

    @property
    def type(self) -> str:
        """The DuckDB type of the stored value. It is defined only for stored measures."""
        if self.argument is None or self.function == "count":
            return "BIGINT"
        kind = self.argument.type
        if self.function in {"min", "max", SKETCH}:
            return kind
        if self.function != "sum" or kind in FLOATS:
            return "DOUBLE"
        size = exact_size(kind)
        return f"DECIMAL({MAX_DIGITS},{size[1]})" if size and "DECIMAL" in kind else "HUGEINT"

    @property
    def column(self) -> Column:
        """The column that stores this measure in the rollup table."""
        text = self._argument_text
        if self.argument is not None and self.argument.operator != "COLUMN":
            # Column names ignore case, but the strings in an expression do not.
            text = f"#{hashlib.sha256(text.encode()).hexdigest()[:16]}"
        name = f"{_PREFIX}{self.function}({text})"
        return Column(name=name, type=self.type, nullable=self.function != "count")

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
        if self.function != MEAN:
            return f"CAST({self.function}({value}) AS {self.type})"
        # Clamping to min and max makes the mean of equal values exact, so their variance is 0.
        value = f"CAST({value} AS DOUBLE)"
        return f"least(greatest(favg({value}), min({value})), max({value}))"

    @property
    def row_sql(self) -> str:
        """The SQL that computes the measure for a group that consists of a single row."""
        value = self.argument_sql
        if self.function == "count":
            value = f"({value}) IS NOT NULL" if self.argument else "1"
        elif self.function == "var_pop":
            value = f"CASE WHEN ({value}) IS NOT NULL THEN 0 END"
        return f"CAST({value} AS {self.type})"


def _key(function: str, argument: Expression | None) -> str:
    if argument is None:
        return ""
    if function == "count":
        while argument.operator == "CAST":  # A cast returns NULL only for NULL.
            argument = argument.operands[0]
    elif function == "sum" and argument.type == "BOOLEAN":
        argument = cast(argument, "INTEGER")
    elif function in {MEAN, "var_pop"} or (function == "sum" and argument.type == "FLOAT"):
        argument = cast(argument, "DOUBLE")
    return argument.key


COUNT: Final = Measure("count")


def parse_aggregate(text: str) -> tuple[str, Expression | None]:
    """Parse an aggregate call, and check that it uses only the supported functions.

    Return the aggregate's lowercase name and its untyped argument. For `count(*)`, the argument is
    None.

    Raises:
        UnsupportedExpression: If a rollup cannot store the aggregate.
    """
    function, argument = parse_call(text)
    if function not in _STORED:
        raise UnsupportedExpression(f"the aggregate {function} is not supported")
    for node in argument.walk() if argument else ():
        if node.operator not in OPERATORS:
            raise UnsupportedExpression(f"the function {node.operator} is not supported")
    return function, argument


def stored_measures(function: str, argument: Expression | None) -> tuple[Measure, ...]:
    """Return the measures that a rollup must store to compute `function(argument)`.

    Raises:
        UnsupportedExpression: If the aggregate does not support the argument's type.
    """
    if argument is None:
        return (COUNT,)
    why = _refusal(function, argument)
    if why:
        what = f"column {argument.value}" if argument.operator == "COLUMN" else "its argument"
        raise UnsupportedExpression(f"{what} has the type {argument.type}: {why}")
    return tuple(Measure(stored, argument) for stored in _STORED[function])


def _refusal(function: str, argument: Expression) -> str:
    kind, size = argument.type, exact_size(argument.type)
    if function == "count" or (function == "sum" and kind == "BOOLEAN"):
        return ""
    if function in {"min", "max"}:
        return "" if is_scalar(kind) else "min and max are not supported for that type"
    if function == SKETCH:
        # A cast changes the hash, even if it does not change the value.
        if argument.operator != "COLUMN":
            return "only the values of a plain column can be counted approximately"
        is_hashed = is_scalar(kind) and kind not in FLOATS and not Type.of(kind).labels
        return "" if is_hashed else f"{SKETCH} is not supported for that type"
    if function in _OF_BOOLEANS:
        return "" if kind == "BOOLEAN" else "it is not a condition"
    if size is None and kind not in FLOATS and kind != "UHUGEINT":
        return "it is not a number"
    # Only plain columns are checked. The dialect translators cast expressions to the widest type,
    # so the type of an expression says nothing about the size of its values.
    is_wide = size is not None and size[0] > _MAX_SUMMED_DIGITS and argument.operator == "COLUMN"
    may_overflow = kind == "UHUGEINT" or (is_wide and function not in VARIANCES)
    return "its sums may overflow" if may_overflow else ""
