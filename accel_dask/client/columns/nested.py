"""The `Series.struct` and `Series.list` accessors."""

from __future__ import annotations

from operator import index
from typing import TYPE_CHECKING, Any, Final, NoReturn

from accel_dask.client.frames.arguments import pandas_compatible
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import Expr, call, literal
from accel_dask.client.lowering.view import Item, unknown_column
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse, unsupported_attribute
from accel_dask.errors import UnknownColumn

if TYPE_CHECKING:
    from accel_dask.client.frames.frame import DataFrame
    from accel_dask.client.frames.series import Series


VALUE_OF_MAP: Final = (
    "To extract a value from a map, use SQL: session.sql(\"SELECT tags['color'] AS color FROM t\")."
)


class _Parts(ReadOnlyAttributes):
    """The base class of the `struct` and `list` accessors. It checks the column's type."""

    _kind: Kind

    def __init__(self, series: Series) -> None:
        found = series._expr.dtype.kind
        if found is Kind.MAP:
            raise refuse(f"Using .{self._kind} on a map column", VALUE_OF_MAP)
        if found is not self._kind:
            advice = "Check the column's type with df.dtypes and .head()."
            raise refuse(f"Using .{self._kind} on a column of type {found}", advice)
        self._series = series

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise unsupported_attribute(name, self._kind) or AttributeError(
            f"Series.{self._kind} has no attribute {name!r}."
        )


@pandas_compatible("struct")
class Structs(_Parts):
    """The `struct` accessor of a struct column."""

    _kind = Kind.STRUCT

    @property
    def dtypes(self) -> Any:
        """The dtype of each field, as a pandas Series indexed by field name.

        Examples:
            >>> cities.location.struct.dtypes
            lat    int64
            lon    int64
            dtype: object
        """
        import pandas as pd

        names = [field.name for field in self._series._expr.dtype.arrow]
        return pd.Series([self.field(name).dtype for name in names], index=names, dtype=object)

    def field(self, name_or_index: str | int | list[str | int]) -> Series:
        """Return one field of each struct.

        Args:
            name_or_index: The name or position of the field. A list selects a nested field.

        Raises:
            UnknownColumn: If the struct has no field with that name.

        Examples:
            >>> cities.location.struct.field("lat").compute()
            0   -12
            1    60
            2    42
            Name: lat, dtype: int64
        """
        result, label = self._series._expr, self._series.name
        wanted = name_or_index if isinstance(name_or_index, list) else [name_or_index]
        for one in wanted:
            if result.dtype.kind is not Kind.STRUCT:
                raise refuse(
                    f"Selecting a field from a value of type {result.dtype.kind}",
                    "Only structs have fields.",
                )
            result, label = _field(result, one)
        return self._series._with(result, label)

    def explode(self) -> DataFrame:
        """Return a frame with one column per field.

        Examples:
            >>> cities.location.struct.explode().compute()
               lat  lon
            0  -12  -77
            1   60   11
            2   42   12
        """
        from accel_dask.client.frames.frame import DataFrame

        expr = self._series._expr
        fields = (_field(expr, position) for position in range(expr.dtype.arrow.num_fields))
        view = self._series._view.with_columns(Item(label, found) for found, label in fields)
        return DataFrame(self._series._session, view)


def _field(struct: Expr, name_or_index: str | int) -> tuple[Expr, str]:
    """Look up a field of `struct`, and return its expression and its name."""
    kind = struct.dtype.arrow
    names = [field.name for field in kind]
    if isinstance(name_or_index, str):
        if name_or_index not in names:
            raise UnknownColumn(unknown_column(name_or_index, names).replace("column", "field"))
        name_or_index = names.index(name_or_index)
    field = kind[name_or_index]
    return call("field", dtypes.of_arrow(field.type), struct, options=(field.name,)), field.name


@pandas_compatible("list")
class Lists(_Parts):
    """The `list` accessor of a list column.

    Index the accessor to select an element or a slice. An index that is out of range gives a
    missing value.

    Examples:
        >>> cities.tags.list[0].compute()
        0    coast
        1    coast
        2      NaN
        Name: tags, dtype: str
    """

    _kind = Kind.LIST

    def __iter__(self) -> NoReturn:
        raise refuse("Iterating over .list", "Use .explode() to get one row per element.")

    def len(self) -> Series:
        """Return the number of elements in each list.

        Examples:
            >>> cities.tags.list.len().compute()
            0    1
            1    2
            2    0
            Name: tags, dtype: int64
        """
        expr = self._series._expr
        return self._series._with(call("function", dtypes.INT, expr, options=("len",)))

    def __getitem__(self, key: int | slice) -> Series:
        """Return an element or a slice of each list.

        A negative index counts from the end. An index that is out of range gives a missing value.
        """
        expr = self._series._expr
        if not isinstance(key, slice):
            key = index(key)
            position = literal(key + 1 if key >= 0 else key)
            element = dtypes.of_arrow(expr.dtype.arrow.value_type)
            return self._series._with(call("element", element, expr, position))
        if key.step not in {None, 1}:
            raise refuse("Slicing lists with a step", "Omit the step.")
        # DuckDB's list indexes start at 1, and its slices include their end.
        first, last = key.start or 0, -1 if key.stop is None else key.stop
        first, last = first + (first >= 0), last - (last < 0 and key.stop is not None)
        return self._series._with(
            call(
                "function", expr.dtype, expr, literal(first), literal(last), options=("list_slice",)
            )
        )
