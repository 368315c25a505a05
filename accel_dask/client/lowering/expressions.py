"""Immutable, typed value expressions. The module `values` compiles them to SQL.

Each node records its type and size, and whether it can be NULL or NaN. NaN matters because pandas
treats it as missing, whereas DuckDB treats it as a number. Nodes are compared by identity.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.errors import UnsupportedOperation

if TYPE_CHECKING:
    from accel_dask.client.lowering.nodes import Node


@dataclass(frozen=True, slots=True, eq=False)
class Expr:
    """The base class of expressions. `dtype` is the type of the value."""

    dtype: DType

    @property
    def args(self) -> tuple[Expr, ...]:
        return ()

    @property
    def may_nan(self) -> bool:
        return False

    @property
    def may_null(self) -> bool:
        return True

    @property
    def size(self) -> int:
        return 1

    @property
    def has_window(self) -> bool:
        return False


@dataclass(frozen=True, slots=True, eq=False)
class Column(Expr):
    """A reference to one output column of a relational node."""

    source: Node
    name: str
    may_nan: bool = False
    may_null: bool = True


@dataclass(frozen=True, slots=True, eq=False)
class Literal(Expr):
    """A plain Python value, or None for a missing value."""

    value: Any

    @property
    def may_null(self) -> bool:
        return self.value is None


@dataclass(frozen=True, slots=True, eq=False)
class Call(Expr):
    """An operation on values of a single row. The module `values` generates its SQL from `op`."""

    op: str
    operands: tuple[Expr, ...]
    options: tuple[Any, ...] = ()
    may_nan: bool = False
    may_null: bool = True
    size: int = 1
    has_window: bool = False

    @property
    def args(self) -> tuple[Expr, ...]:
        return self.operands


@dataclass(frozen=True, slots=True, eq=False)
class Key:
    """A sort key. Missing values sort last by default."""

    expr: Expr
    is_ascending: bool = True
    nulls_first: bool = False


@dataclass(frozen=True, slots=True, eq=False)
class Aggregation(Expr):
    """An aggregate over a group or a window."""

    func: str
    operands: tuple[Expr, ...]
    options: tuple[Any, ...] = ()
    order: tuple[Key, ...] = ()

    @property
    def args(self) -> tuple[Expr, ...]:
        return (*self.operands, *(key.expr for key in self.order))

    @property
    def size(self) -> int:
        return 1 + sum(operand.size for operand in self.operands)

    @property
    def has_window(self) -> bool:
        return any(argument.has_window for argument in self.args)


@dataclass(frozen=True, slots=True, eq=False)
class Frame:
    """How far a window extends before and after the current row. None means unbounded."""

    preceding: int | Expr | None = None
    following: int | None = 0
    is_range: bool = False
    """Whether the window uses SQL's RANGE mode instead of ROWS mode.

    In RANGE mode, the bounds are offsets from the value of the sort key. This mode requires a
    single numeric sort key.
    """


@dataclass(frozen=True, slots=True, eq=False)
class Window(Expr):
    """A window function over the rows of the node `rows`."""

    rows: Node
    call: Aggregation
    partition: tuple[Expr, ...] = ()
    order: tuple[Key, ...] = ()
    frame: Frame | None = None

    @property
    def args(self) -> tuple[Expr, ...]:
        start = self.frame.preceding if self.frame is not None else None
        others = (start,) if isinstance(start, Expr) else ()
        return (*self.call.args, *self.partition, *(key.expr for key in self.order), *others)

    @property
    def size(self) -> int:
        return 5 + sum(argument.size for argument in self.args)

    @property
    def has_window(self) -> bool:
        return True


@dataclass(frozen=True, slots=True, eq=False)
class InRows(Expr):
    """An `IN (SELECT ...)` test, which looks for a value in a column of another query."""

    value: Expr
    rows: Node
    column: Expr

    @property
    def args(self) -> tuple[Expr, ...]:
        # `column` is excluded because it belongs to the subquery.
        return (self.value,)

    @property
    def size(self) -> int:
        return 5 + self.value.size

    @property
    def has_window(self) -> bool:
        return self.value.has_window


_OF_OWN_TYPE: Final = frozenset(["isna", "notna", "bool_text", "retyped"])
_MAY_NAN: Final = frozenset(
    ["div", "log", "sqrt", "pow", "nan_guarded", "field", "element", "elements"]
)
_NEVER_NULL: Final = frozenset(
    ["isna", "notna", "lt", "le", "gt", "ge", "eq", "ne", "and", "or", "not", "isin", "matches"]
)


def literal(value: Any) -> Literal:
    """Return a literal for `value`. All forms of missing value become None.

    Raises:
        UnsupportedOperation: If `value` is not a scalar that SQL can represent.
    """
    if type(value).__name__ == "NAType":
        return Literal(dtypes.NA, None)
    value = dtypes.plain(value)
    dtype = dtypes.of_value(value)
    if dtype is None:
        raise UnsupportedOperation(
            f"An object of type {type(value).__name__} cannot be used as a value in a query. "
            "Use a number, a string, a date or a column of the same frame."
        )
    return Literal(dtype, value)


def call(op: str, dtype: DType, *operands: Expr, options: tuple[Any, ...] = ()) -> Call:
    """Return an expression that applies the operation `op` to `operands`.

    The result has the type `dtype`. That type is made nullable if an operand is nullable.
    """
    if any(value.dtype.has_na for value in _values_of(op, operands)):
        dtype = dtypes.nullable(dtype)
    return Call(
        dtype,
        op,
        operands,
        options,
        may_nan=dtype.kind is Kind.FLOAT
        and (op in _MAY_NAN or any(operand.may_nan for operand in operands)),
        may_null=op not in _NEVER_NULL
        or (
            dtype.has_na
            and op != "isin"
            and any(operand.may_null or operand.may_nan for operand in operands)
        ),
        size=1 + sum(operand.size for operand in operands),
        has_window=any(operand.has_window for operand in operands),
    )


def _values_of(op: str, operands: tuple[Expr, ...]) -> tuple[Expr, ...]:
    """Return the operands that determine whether the result has a nullable dtype."""
    if op == "case":
        return (*operands[1::2], operands[-1])
    if op == "isin" and operands[0].dtype.kind is Kind.STRING:
        return ()
    return () if op in _OF_OWN_TYPE else operands


def retyped(expr: Expr, has_na: bool) -> Expr:
    """Give `expr` a nullable dtype if `has_na` is true, or a NumPy dtype otherwise."""
    dtype = dtypes.nullable(expr.dtype, has_na)
    return expr if dtype is expr.dtype else call("retyped", dtype, expr)


def clean(expr: Expr) -> Expr:
    """Replace NaN with NULL in `expr`. pandas treats NaN as missing, but DuckDB does not."""
    if not expr.may_nan:
        return expr
    return Call(
        expr.dtype, "clean", (expr,), size=1 + expr.size, has_window=expr.has_window
    )  # fmt: skip


def aggregation_of(
    func: str,
    dtype: DType,
    operands: tuple[Expr, ...],
    order: tuple[Key, ...],
    options: Mapping[str, Any],
) -> Aggregation:
    """Return the aggregate `func` over the non-missing values of `operands`."""
    return Aggregation(dtype, func, operands, tuple(sorted(options.items())), order)


def walk(*exprs: Expr) -> Iterator[Expr]:
    """Yield `exprs` and all of their subexpressions, without duplicates."""
    pending = list(exprs)
    seen: set[Expr] = set()
    while pending:
        found = pending.pop()
        if found not in seen:
            seen.add(found)
            yield found
            pending.extend(found.args)
