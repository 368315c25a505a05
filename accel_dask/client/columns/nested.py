"""Operations on structs and lists: `Series.struct` and `Series.list`, as pandas names them."""

from __future__ import annotations

from operator import index
from typing import TYPE_CHECKING, Any, Final, NoReturn

from accel_dask.client.frames.arguments import explained
from accel_dask.client.lowering import dtypes
from accel_dask.client.lowering.dtypes import Kind
from accel_dask.client.lowering.expressions import Expr, call, literal
from accel_dask.client.lowering.view import Item, unknown_column
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse, rewrite
from accel_dask.errors import UnknownColumn

if TYPE_CHECKING:
    from accel_dask.client.frames.frame import DataFrame
    from accel_dask.client.frames.series import Series


VALUE_OF_MAP: Final = (
    "take values out by SQL: session.sql(\"SELECT tags['color'] AS color FROM t\")"
)


class _Parts(ReadOnlyAttributes):
    """What is in the values of a column of one kind."""

    _kind: Kind

    def __init__(self, series: Series) -> None:
        found = series._expr.dtype.kind
        if found is Kind.MAP:
            raise refuse(f".{self._kind} on a map column", VALUE_OF_MAP)
        if found is not self._kind:
            advice = "df.dtypes and .head() tell what it holds"
            raise refuse(f".{self._kind} on a {found} column", advice)
        self._series = series

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise rewrite(name, self._kind) or AttributeError(f".{self._kind} has no {name!r}")


@explained("struct")
class Structs(_Parts):
    """The fields of a column of structs."""

    _kind = Kind.STRUCT

    @property
    def dtypes(self) -> Any:
        """The dtype of each field, by its name."""
        import pandas as pd

        names = [field.name for field in self._series._expr.dtype.arrow]
        return pd.Series([self.field(name).dtype for name in names], index=names, dtype=object)

    def field(self, name_or_index: str | int | list[str | int]) -> Series:
        """The field of that name or place; of a list, the field of a field."""
        found, label = self._series._expr, self._series.name
        wanted = name_or_index if isinstance(name_or_index, list) else [name_or_index]
        for one in wanted:
            if found.dtype.kind is not Kind.STRUCT:
                raise refuse(f"a field of a {found.dtype.kind}", "name fields of structs")
            found, label = _field(found, one)
        return self._series._with(found, label)

    def explode(self) -> DataFrame:
        """A column for each field."""
        from accel_dask.client.frames.frame import DataFrame

        expr = self._series._expr
        fields = (_field(expr, place) for place in range(expr.dtype.arrow.num_fields))
        view = self._series._view.with_columns(Item(label, found) for found, label in fields)
        return DataFrame(self._series._session, view)


def _field(struct: Expr, name_or_index: str | int) -> tuple[Expr, str]:
    """A field and its name."""
    kind = struct.dtype.arrow
    names = [field.name for field in kind]
    if isinstance(name_or_index, str):
        if name_or_index not in names:
            raise UnknownColumn(unknown_column(name_or_index, names).replace("column", "field"))
        name_or_index = names.index(name_or_index)
    field = kind[name_or_index]
    return call("field", dtypes.of_arrow(field.type), struct, options=(field.name,)), field.name


@explained("list")
class Lists(_Parts):
    """The elements of a column of lists."""

    _kind = Kind.LIST

    def __iter__(self) -> NoReturn:
        raise refuse("iterating the elements of lists", "use .explode() for a row of each")

    def len(self) -> Series:
        """How many elements there are."""
        expr = self._series._expr
        return self._series._with(call("function", dtypes.INT, expr, options=("len",)))

    def __getitem__(self, key: int | slice) -> Series:
        """The element at a place, from the end if that is negative; missing beyond the ends. Of a
        slice a list."""
        expr = self._series._expr
        if not isinstance(key, slice):
            key = index(key)
            place = literal(key + 1 if key >= 0 else key)
            element = dtypes.of_arrow(expr.dtype.arrow.value_type)
            return self._series._with(call("element", element, expr, place))
        if key.step not in {None, 1}:
            raise refuse("a slice of lists with a step", "take slices without one")
        # The engine counts from 1, and the last element of a slice is in it.
        first, last = key.start or 0, -1 if key.stop is None else key.stop
        first, last = first + (first >= 0), last - (last < 0 and key.stop is not None)
        return self._series._with(
            call(
                "function", expr.dtype, expr, literal(first), literal(last), options=("list_slice",)
            )
        )
