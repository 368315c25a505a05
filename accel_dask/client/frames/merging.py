"""Joining, concatenating and reshaping frames."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import replace
from itertools import count
from typing import Any, Final

from accel_dask.client.columns.selection import labels_in
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.lazy import Lazy
from accel_dask.client.frames.local_rows import as_lazy
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes, nodes, operations
from accel_dask.client.lowering.aggregates import aggregate, count_rows
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Expr, Key, Literal, call, literal
from accel_dask.client.lowering.nodes import (
    Aggregate,
    Branch,
    Join,
    JoinColumn,
    JoinKind,
    Side,
    Union,
    aggregate_columns,
    column,
)
from accel_dask.client.lowering.view import Item, View, have_same_index, key_expr, not_aligned
from accel_dask.client.unsupported import only_one, refuse
from accel_dask.errors import AlignmentError, UnsupportedOperation

_HOWS: Final = {"inner", "left", "right", "outer"}


def merge(
    left: DataFrame,
    right: DataFrame,
    how: str,
    on: Any,
    *,
    left_on: Any,
    right_on: Any,
    left_index: bool,
    right_index: bool,
    suffixes: tuple[str | None, str | None],
    validate: str | None = None,
) -> DataFrame:
    """Join two frames on equal keys, as `pandas.merge` does.

    The `validate` check runs immediately.

    Raises:
        pandas.errors.MergeError: If the `validate` check finds duplicate keys.
        UnsupportedOperation: If the join type is unsupported or the keys are not comparable.
        UnknownColumn: If a key does not exist.
    """
    if how not in _HOWS:
        raise refuse(
            f"merge(how={how!r})",
            "Use how='inner', 'left', 'right' or 'outer', and specify the keys to join on.",
        )
    only_one("merge", on=on, left_on=left_on, left_index=left_index or None)
    only_one("merge", on=on, right_on=right_on, right_index=right_index or None)
    right = as_lazy(right, left._session, "merge", with_index=right_index)
    one, other = left._sql_view("merge"), right._sql_view("merge")
    if left._session is not right._session:
        raise AlignmentError(
            "Cannot merge frames of different sessions. Call connect() once and get both "
            "frames from that session with session.table(...)."
        )
    left_keys = _merge_keys(one, on, left_on, is_index=left_index, what="left_on")
    right_keys = _merge_keys(other, on, right_on, is_index=right_index, what="right_on")
    # If the join keys are index levels on both sides, they stay in the index.
    is_of_labels = (left_index and right_index) or _are_levels(one, left_keys, other, right_keys)
    if left_index and not right_index:
        left_keys = _named_like(left_keys, right_keys, one)
    elif right_index and not left_index:
        right_keys = _named_like(right_keys, left_keys, other)
    if on is None and left_on is None and right_on is None and not (left_index or right_index):
        common = [label for label in one.labels if label in other.labels]
        if not common:
            raise UnsupportedOperation(
                "Cannot merge frames that have no column in common. Name the key columns with "
                "left_on and right_on."
            )
        left_keys, right_keys = [one.get(k) for k in common], [other.get(k) for k in common]
    if len(left_keys) != len(right_keys) or not left_keys:
        raise UnsupportedOperation(
            "merge() requires at least one key, and the same number of keys on both sides. "
            "Check the `on`, `left_on` and `right_on` arguments."
        )
    for position, (a, b) in enumerate(zip(left_keys, right_keys, strict=True)):
        left_value, others = operations.matchable(a.expr, b.expr)
        left_keys[position], right_keys[position] = (
            replace(a, expr=left_value),
            replace(b, expr=others),
        )
        _check_keys(left_keys[position], right_keys[position])
    if validate is not None:
        _check_unique(left, left_keys, right, right_keys, validate)
    index = _common_labels(left_keys, right_keys) if is_of_labels else None
    if not (left_index and right_index):  # pandas builds a new index from named levels.
        left_keys = [replace(key, is_group_key=False) for key in left_keys]
    sides = (one, left_keys), (other, right_keys)
    # If one side joins on columns and the other on its index, the result keeps the index of the
    # side that joins on columns.
    indexed = None if left_index is right_index else Side.LEFT if right_index else Side.RIGHT
    result = _joined(left, sides[0], sides[1], JoinKind(how), suffixes, index, indexed)
    levels = [item.label for item in left_keys if one.find(item.label) is None]
    if left_index or is_of_labels or not levels:
        return result
    # If a join key is a level of the left index, it becomes one of the first columns.
    labels = [*levels, *(label for label in result._view.labels if label not in levels)]
    return result._like(result._view.with_columns(map(result._view.get, labels)))


_VALIDATED: Final = {
    "one_to_one": (True, True), "1:1": (True, True), "one_to_many": (True, False),
    "1:m": (True, False), "many_to_one": (False, True), "m:1": (False, True),
    "many_to_many": (False, False), "m:m": (False, False),
}  # fmt: skip
"""For each value of `validate`, whether the left and right keys must be unique."""


def _check_unique(
    left: DataFrame, left_keys: Sequence[Item], right: DataFrame, right_keys: Sequence[Item],
    validate: str,
) -> None:  # fmt: skip
    from pandas.errors import MergeError

    if validate not in _VALIDATED:
        raise ValueError(
            f"merge(validate={validate!r}) is invalid. Use one of {', '.join(_VALIDATED)}."
        )
    sides = ("left", left, left_keys), ("right", right, right_keys)
    for (side, frame, keys), is_checked in zip(sides, _VALIDATED[validate], strict=True):
        if not is_checked:
            continue
        named = tuple((f"{place}", item.expr) for place, item in enumerate(keys))
        source = Aggregate(frame._view.rows, named, (("rows", count_rows()),))
        rows = aggregate_columns(source)["rows"]
        if frame._scalar(aggregate("max", rows, source), source) > 1:
            labels = " and ".join(repr(item.label) for item in keys)
            raise MergeError(
                f"The merge failed the check validate={validate!r}. The {side} frame has "
                f"several rows with the same value of {labels}."
            )


_SIDES: Final = DType(
    Kind.CATEGORY, "INTEGER", "", ("left_only", "right_only", "both"), is_ordered=False
)


def merge_indicated(
    left: DataFrame, right: Any, how: str, on: Any, *, label: Hashable, **options: Any
) -> DataFrame:
    """Implement `merge(indicator=...)`.

    The added column `label` shows whether each row came from the left frame, the right frame or
    both.
    """
    right = as_lazy(right, left._session, "merge", with_index=options["right_index"])
    if any(column.label == label for frame in (left, right) for column in frame._view.columns):
        raise ValueError(
            f"merge() cannot add the indicator column {label!r}, because it already exists. "
            "Pass another name as the `indicator` argument."
        )
    marks = _Mark(), _Mark()

    def marked(frame: Any, mark: _Mark) -> Any:
        view = frame._sql_view("merge")
        return frame._like(view.with_columns([*view.columns, Item(mark, literal(True))]))

    view = merge(marked(left, marks[0]), marked(right, marks[1]), how, on, **options)._view
    in_left, in_right = (call("notna", dtypes.BOOL, view.get(mark).expr) for mark in marks)
    side = call(
        "case", _SIDES, call("and", dtypes.BOOL, in_left, in_right), Literal(_SIDES, 2),
        in_left, Literal(_SIDES, 0), Literal(_SIDES, 1),
    )  # fmt: skip
    columns = [item for item in view.columns if item.label not in marks]
    return left._like(view.with_columns([*columns, Item(label, side)]))


class _Mark:
    """A column label that cannot collide with any user label."""

    def __str__(self) -> str:
        return "mark"


def _are_levels(left: View, left_keys: list[Item], right: View, right_keys: list[Item]) -> bool:
    return bool(left_keys) and all(
        a in left.index and b in right.index and a.label == b.label
        for a, b in zip(left_keys, right_keys, strict=False)
    )


def _named_like(levels: list[Item], keys: list[Item], view: View) -> list[Item]:
    """Give each index level in `levels` the name of its matching key column.

    This is needed when the index of `view` is joined to the columns `keys` of another frame. A
    merge combines join keys that have the same name into one column. Without the renaming, that
    column would be missing its value in rows that exist only in `view`.
    """
    return [
        Item(key.label, level.expr) if view.find(key.label) is None else level
        for level, key in zip(levels, keys, strict=False)
    ]


def _common_labels(left: list[Item], right: list[Item]) -> list[Hashable]:
    """Return the names of the index levels after a join.

    A level keeps its name if both frames use the same name. Otherwise its name is None.
    """
    return [a.label if a.label == b.label else None for a, b in zip(left, right, strict=True)]


def _merge_keys(view: View, on: Any, own: Any, *, is_index: bool, what: str) -> list[Item]:
    if is_index:
        if not view.index:
            raise refuse(
                "Merging on the index of a frame that has no index",
                f"Pass the key columns as {what} instead.",
            )
        return list(view.index)
    keys = on if on is not None else own
    listed = list(keys) if isinstance(keys, list | tuple) else [] if keys is None else [keys]
    named = {item.label: item for item in view.index}
    return [view.find(key) or named.get(key) or view.get(key) for key in listed]


def _check_keys(left: Item, right: Item) -> None:
    kinds = {left.expr.dtype.kind, right.expr.dtype.kind}
    if len(kinds) > 1 and not (kinds <= dtypes.NUMBERS - {Kind.BOOL}) and kinds != {
        Kind.DATE, Kind.TIMESTAMP,
    }:  # fmt: skip
        raise UnsupportedOperation(
            f"Cannot merge on the {left.expr.dtype.kind} key {left.label!r} and the "
            f"{right.expr.dtype.kind} key {right.label!r}. Convert one of them with .astype."
        )
    operations.check_alike(
        left.expr, right.expr, f"the merge keys {left.label!r} and {right.label!r}"
    )
    key_expr(left.expr, "merge")
    key_expr(right.expr, "merge")


def _joined(
    frame: DataFrame,
    left: tuple[View, list[Item]],
    right: tuple[View, list[Item]],
    kind: JoinKind,
    suffixes: tuple[str | None, str | None],
    index: list[Hashable] | None,
    indexed: Side | None,
) -> DataFrame:
    (one, left_keys), (other, right_keys) = left, right
    shared = {a.label for a, b in zip(left_keys, right_keys, strict=True) if a.label == b.label}
    by_label = {b.label: b for b in right_keys}
    of_left = {a.label: a for a in left_keys}
    overlap = {label for label in one.labels if label in other.labels} - shared
    columns: list[tuple[Hashable, JoinColumn]] = []

    def add(label: Hashable, side: Side, left_value: Expr | None, others: Expr | None) -> None:
        name = f"{label}" if all(c.name != f"{label}" for _, c in columns) else ""
        found = JoinColumn(name or f"{label}_{len(columns)}", side, left_value, others)
        columns.append((label, found))

    for item in one.columns:
        if item.label in shared:
            add(item.label, Side.BOTH, of_left[item.label].expr, by_label[item.label].expr)
        else:
            value = _left_value(item, left_keys)
            add(_suffixed(item.label, overlap, suffixes[0]), Side.LEFT, value, None)
    for item in other.columns:
        if item.label in shared and item.label not in one.labels:
            add(item.label, Side.BOTH, of_left[item.label].expr, by_label[item.label].expr)
        elif item.label not in shared:
            add(_suffixed(item.label, overlap, suffixes[1]), Side.RIGHT, None, item.expr)
    width = len(columns)
    for position, label in enumerate(index or ()):
        pair = left_keys[position].expr, right_keys[position].expr
        found = JoinColumn(f"index_{position}_{len(columns)}", Side.BOTH, *pair)
        columns.append((label, found))
    retained_index = (
        () if index or indexed is None else (one if indexed is Side.LEFT else other).index
    )
    for item in retained_index:
        sides = (item.expr, None) if indexed is Side.LEFT else (None, item.expr)
        assert indexed is not None
        columns.append((item.label, JoinColumn(f"index_{len(columns)}", indexed, *sides)))
    labels = [label for label, _ in columns[:width]]
    if len(set(labels)) < len(labels):
        raise UnsupportedOperation(
            f"The merge would produce duplicate columns: {labels}. Pass different suffixes."
        )
    keys = [k.expr for k in left_keys], [k.expr for k in right_keys]
    order = _order_of(one, other, kind, keys)
    node = Join(
        one.rows, other.rows, kind, tuple(keys[0]), tuple(keys[1]),
        (*(c for _, c in columns), *(c for c, _ in order)),
    )  # fmt: skip
    items = [Item(label, _column_of(node, found)) for label, found in columns]
    levels = [
        replace(level, is_group_key=a.is_group_key and b.is_group_key)
        for level, a, b in zip(items[width:], left_keys, right_keys, strict=False)
    ]
    view = View(node, tuple(items[:width]), tuple(items[width:] if retained_index else levels))
    if order:
        view = view.sorted([replace(key, expr=_column_of(node, found)) for found, key in order])
    return type(frame)(frame._session, view)


def _left_value(item: Item, keys: Sequence[Item]) -> Expr:
    """Return the expression that the left frame's column `item` has after a merge.

    As in pandas, a categorical join key becomes a string column if the merge compares the keys as
    strings.
    """
    is_decoded = any(key.label == item.label and key.expr.dtype.kind is Kind.STRING for key in keys)
    return operations.decoded(item.expr) if is_decoded else item.expr


def _column_of(node: Join, found: JoinColumn) -> Expr:
    values = _values_of(found, node.kind)
    return column(
        node, found.name, operations.common(*values), may_nan=any(v.may_nan for v in values),
        may_null=_is_filled(found.side, node.kind) or any(v.may_null for v in values),
    )  # fmt: skip


def _order_of(
    left: View, right: View, kind: JoinKind, keys: tuple[Sequence[Expr], Sequence[Expr]]
) -> list[tuple[JoinColumn, Key]]:
    """Return the sort keys that give a merge the same row order as in pandas.

    Each sort key is paired with the output column of the join that holds its values. An outer merge
    is sorted by the join keys. A right merge follows the order of the right frame, and a left or
    inner merge follows the order of the left frame. In both of these cases, the order of the
    opposite frame breaks ties. Return an empty list if the frame that determines the order is
    unsorted.
    """
    sides = [
        [(side, key) for key in nodes.order_of(view.rows, declared=False)]
        for side, view in ((Side.LEFT, left), (Side.RIGHT, right))
    ]
    first, second = reversed(sides) if kind is JoinKind.RIGHT else sides
    if not (first or (kind is JoinKind.OUTER and second)):
        return []
    result = []
    if kind is JoinKind.OUTER:
        result = [(JoinColumn("", Side.BOTH, a, b), Key(a)) for a, b in zip(*keys, strict=True)]
    for side, key in (*first, *second):
        pair = (key.expr, None) if side is Side.LEFT else (None, key.expr)
        result.append((JoinColumn("", side, *pair), key))
    # The NUL character keeps these names distinct from user columns.
    return [(replace(one, name=f"\0{i}"), key) for i, (one, key) in enumerate(result)]


def _values_of(join_column: JoinColumn, kind: JoinKind) -> list[Expr]:
    """Return the input expressions that supply the value of the output column `join_column`.

    A key column can exist on both sides of the join. For such a column, a right join uses the right
    side, an outer join uses both sides, and a left or inner join uses the left side.
    """
    sides = [one for one in (join_column.left, join_column.right) if one is not None]
    if len(sides) < 2 or kind is JoinKind.OUTER:
        return sides
    return sides[1:] if kind is JoinKind.RIGHT else sides[:1]


def _is_filled(side: Side, kind: JoinKind) -> bool:
    if kind is JoinKind.OUTER:
        return side is not Side.BOTH
    return (side is Side.RIGHT and kind is JoinKind.LEFT) or (
        side is Side.LEFT and kind is JoinKind.RIGHT
    )


def _suffixed(label: Hashable, overlap: set[Hashable], suffix: str | None) -> Hashable:
    return f"{label}{suffix or ''}" if label in overlap else label


def concat(frames: Sequence[Any], *, keeps_index: bool = False) -> DataFrame:
    """Concatenate the rows of `frames`.

    If a frame lacks a column, missing values are filled in. If `keeps_index` is true, the rows keep
    their index labels.

    Raises:
        UnsupportedOperation: If columns with the same name have incompatible types.
    """
    if not frames:
        raise UnsupportedOperation("concat requires at least one frame.")
    session = next((frame._session for frame in frames if isinstance(frame, Lazy)), None)
    if session is None:
        raise refuse("Calling concat() with only local frames", "Use pandas.concat.")
    frames = [as_lazy(frame, session, "concat") for frame in frames]
    views = [frame._sql_view("concat") for frame in frames]
    if len({frame._is_series for frame in frames}) > 1:
        raise refuse(
            "Calling concat() with both frames and series",
            "Convert each series with to_frame(name).",
        )
    if frames[0]._is_series:
        frames = _with_common_name(frames)
        views = [frame._view for frame in frames]
    levels = _common_levels(views) if keeps_index else {}
    if levels:
        views = [
            view.with_columns([*map(Item, levels, (one.expr for one in view.index)), *view.columns])
            for view in views
        ]
    labels = list(dict.fromkeys(label for view in views for label in view.labels))
    items: list[Item] = []
    columns: list[list[Expr]] = []
    for label in labels:
        found = [view.find(label) for view in views]
        given = (item.expr if item else Literal(dtypes.NULL, None) for item in found)
        exprs: Sequence[Expr] = operations.matchable(*given)
        dtype = operations.common(*exprs)
        columns.append([operations.converted(expr, dtype) for expr in exprs])
    names = tuple(f"{i}:{label}" for i, label in enumerate(labels))
    branches = tuple(
        Branch(view.rows, tuple(column[i] for column in columns)) for i, view in enumerate(views)
    )
    node = Union(names, branches)
    for name, label, exprs in zip(names, labels, columns, strict=True):
        dtype = operations.common(*exprs)
        nan = any(expr.may_nan for expr in exprs)
        null = any(expr.may_null for expr in exprs)
        items.append(Item(label, column(node, name, dtype, may_nan=nan, may_null=null)))
    index = tuple(Item(name, item.expr) for name, item in zip(levels.values(), items, strict=False))
    view = View(node, tuple(items[len(levels) :]), index)
    result: DataFrame = type(frames[0])(frames[0]._session, view)
    return result


def _common_levels(views: Sequence[View]) -> dict[_Mark, Hashable]:
    """Return the name that each index level has after `views` are concatenated.

    The result maps a new temporary column label for each level to that level's name. The name is
    None if the views have different names for the level.

    Raises:
        UnsupportedOperation: If the indexes have different numbers of levels.
    """
    if len({len(view.index) for view in views}) > 1:
        raise refuse(
            "Concatenating frames that have different numbers of index levels",
            "Pass ignore_index=True, or call reset_index() on each frame.",
        )
    names = [
        {item.label for item in level} for level in zip(*(v.index for v in views), strict=True)
    ]
    return {_Mark(): level.pop() if len(level) == 1 else None for level in names}


def concat_columns(frames: Sequence[Any], *, is_numbered: bool = False) -> DataFrame:
    """Implement `concat(axis=1)`, which places the columns of `frames` side by side.

    The rows of the frames must be matched up. This is possible if all frames select the same rows
    from one original frame, or if each frame has an index. If `is_numbered` is true, the columns
    are labeled 0, 1 and so on.

    Raises:
        AlignmentError: If the rows cannot be matched up.
        UnsupportedOperation: If two columns have the same name.
    """
    if not frames or not all(isinstance(frame, Lazy) for frame in frames):
        raise refuse(
            "Calling concat(axis=1) with local values",
            "Put the values in a pandas DataFrame or a dataset, and use merge to join them on a "
            "key.",
        )
    for one in frames:
        one._sql_view("concat(axis=1)")
    unnamed = iter(range(len(frames)))
    given = [
        frame.to_frame(next(unnamed) if frame.name is None else frame.name)
        if frame._is_series
        else frame
        for frame in frames
    ]
    if is_numbered:
        numbers = count()
        given = [one.rename(columns=lambda _: next(numbers)) for one in given]
    labels = [label for one in given for label in one._view.labels]
    if len(set(labels)) < len(labels):
        raise refuse(
            f"Calling concat(axis=1) with duplicate columns {labels}",
            "Use rename(columns=...) first.",
        )
    result, *others = given
    for other in others:
        view = result._view
        is_same = nodes.unsorted(view.rows) is nodes.unsorted(other._view.rows)
        if is_same and have_same_index(view, other._view):
            result = result._like(view.with_columns([*view.columns, *other._view.columns]))
        elif result._view.index and other._view.index:
            result = result.merge(other, how="outer", left_index=True, right_index=True)
        else:
            raise not_aligned("concat(axis=1)")
    return DataFrame(result._session, result._view)


def filtered_by_groups(frame: DataFrame, mask: Series) -> DataFrame:
    """Filter an aggregated frame by a boolean series from a separate aggregation.

    The frame and the series are merged on their group keys, so both must have the same keys.

    Raises:
        AlignmentError: If `frame` is not sorted by its group keys. The result is sorted by these
            keys, so any other order would be lost.
    """
    view, mark = frame._view, _Mark()
    order = nodes.order_of(view.rows, declared=False)
    if [key.expr for key in order] != [item.expr for item in view.index]:
        raise not_aligned("a filter")
    right = mask.to_frame(mark)
    both = frame.merge(right, how="left", left_index=True, right_index=True)._view
    chosen = both.filtered(both.get(mark).expr).with_columns(map(both.get, view.labels))
    ups = [key.is_ascending for key in order]
    keys = [Key(item.expr, up) for item, up in zip(chosen.index, ups, strict=True)]
    return frame._like(chosen.sorted(keys))


def _with_common_name(columns: Sequence[Any]) -> Sequence[Any]:
    """Give all series in `columns` the same name, as pandas' `concat` does.

    If their names already agree, they are unchanged. Otherwise their names are removed.
    """
    if len({column.name for column in columns}) == 1:
        return columns
    return [column.rename(None) for column in columns]


def melt(
    frame: DataFrame, id_vars: Any, value_vars: Any, var_name: Hashable, value_name: Hashable
) -> DataFrame:
    """Unpivot a frame, so that each input row gives one row per column in `value_vars`."""
    view = frame._sql_view("melt")
    ids = listed(id_vars)
    named = dict.fromkeys(listed(value_vars) or view.labels)
    values = [label for label in named if label not in ids]
    parts = []
    for label in values:
        items = [*(view.get(one) for one in ids), Item(var_name, literal(str(label))),
                 Item(value_name, view.get(label).expr)]  # fmt: skip
        parts.append(type(frame)(frame._session, view.with_columns(items)))
    return concat(parts)


def listed(labels: Any) -> list[Hashable]:
    if labels is None:
        return []
    labels = labels if isinstance(labels, Lazy) else labels_in(labels)
    return list(labels) if isinstance(labels, list | tuple) else [labels]
