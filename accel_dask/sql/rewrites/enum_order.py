"""Casts strings that are compared with an ENUM to the ENUM's type. Runs between passes 2 and 3.

DuckDB sorts ENUM values in the order in which the type lists its labels. However, to compare an
ENUM with a string, it converts the ENUM to VARCHAR, so `priority >= 'medium'` would compare
alphabetically. This pass casts the literal or parameter to the ENUM's type, as PostgreSQL does. It
rejects `<`, `>` and similar operators between an ENUM and any other type. Equality needs no cast.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from sqlglot import exp

from accel_dask.errors import InvalidQuery, TextLimit, UnsupportedQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.ids import DatasetId, EpochNumber, TenantId
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.tenant import Quota
from accel_dask.sql.bind.nodes import bare, column_at
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import UNKNOWN_OUTPUT, OutputColumn
from accel_dask.sql.frontends.duckdb.implicit_names import check_field_names, name_preserving_edits
from accel_dask.sql.frontends.duckdb.parameters import rewritten
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated
from accel_dask.sql.printers.duckdb import SplicedText, apply_edits, numbered_marks, placeholders
from accel_dask.sql.tree import Edit, ParsedQuery
from accel_dask.sql.types import Type, enum_of

_OTHER: Final = ""
"""The type marker for a value that certainly contains no ENUM."""
_UNKNOWN: Final = "?"
"""The type marker for a value whose type is unknown and may contain an ENUM."""

_ORDERING: Final = (exp.GT, exp.GTE, exp.LT, exp.LTE, exp.Between, exp.Greatest, exp.Least)
_COMBINING: Final = (exp.Coalesce, exp.Case, exp.If, exp.Array, exp.Greatest, exp.Least)
_SAME_TYPE: Final = (
    exp.Alias, exp.All, exp.Any, exp.AnyValue, exp.ArgMax, exp.ArgMin, exp.Filter, exp.First,
    exp.FirstValue, exp.IgnoreNulls, exp.Lag, exp.Last, exp.LastValue, exp.Lead, exp.Max,
    exp.Median, exp.Min, exp.Mode, exp.NthValue, exp.Nullif, exp.Order, exp.Ordered, exp.Paren,
    exp.PercentileDisc, exp.Quantile, exp.RespectNulls, exp.Subquery, exp.Try, exp.Window,
)  # fmt: skip
"""The kinds of expression whose result has the same type as their first operand."""
_ELEMENT: Final = (exp.Bracket, exp.Explode, exp.ArrayMax, exp.ArrayMin)
_ELEMENT_NAMES: Final = frozenset(["array_extract", "list_element", "list_extract"])
_NESTING: Final = (exp.ApproxTopK, exp.Dot, exp.Map, exp.Struct, exp.ToMap, exp.Tuple)
_NESTING_NAMES: Final = re.compile(r"arbitrary|histogram|row|(array|list|map|struct)_\w+")
"""Matches the names of functions that can wrap an ENUM argument in a list, map or struct.

`_NESTING` lists the sqlglot node types that can do the same.
"""
_NEVER_ENUM: Final = (
    exp.Add, exp.ArraySize, exp.Avg, exp.Count, exp.Div, exp.Length, exp.Mul, exp.Predicate,
    exp.Sub, exp.Sum,
)  # fmt: skip
_MAY_ORDER: Final = re.compile(r"[<>]|between|greatest|least|max|min|sort", re.IGNORECASE)
_FILTER_QUERY: Final = "SELECT 1 FROM t WHERE "


@dataclass(frozen=True, slots=True)
class EnumCasts:
    """The casts that make one statement compare strings in the order of an ENUM."""

    text: str
    """The statement."""
    types: Mapping[tuple[int, int], str]
    """The type to cast to, by the start and end offsets of the operand."""
    depends_on_values: bool
    """Whether other literal values could need other casts, or make the statement invalid."""

    def added_to(self, edits: Sequence[Edit] = ()) -> list[Edit]:
        """Return `edits` and the edits for the casts.

        If one of `edits` replaces an operand, the replacement is cast instead.
        """
        operands = {(edit.start, edit.end): edit.replacement for edit in edits}
        casts = [edit for edit in edits if (edit.start, edit.end) not in self.types]
        for (start, end), kind in self.types.items():
            operand = operands.get((start, end), self.text[start:end])
            space = " " if self.text[start - 1].isalnum() else ""
            sql = f"{space}CAST({operand} AS {kind})"
            casts.append(Edit(start=start, end=end, replacement=sql))
        return casts


def enum_casts(names: Names) -> EnumCasts:
    """Return the casts that a statement needs. The only types used are those of `names.scans`.

    Raises:
        InvalidQuery, UnsupportedQuery: See `with_enum_order`.
    """
    has_cast = any(kind.this is exp.DType.ENUM for kind in names.parsed.find_all(exp.DataType))
    if not has_cast and not _has_enum(names.scans.values()):
        return EnumCasts(names.parsed.text, {}, depends_on_values=False)
    casts = _Casts(names).found()
    check_field_names(names.parsed, casts.added_to())
    return casts


def _has_enum(scans: Iterable[Scan]) -> bool:
    return any("ENUM(" in column.type for scan in scans for column in scan.route.columns)


def with_enum_order(
    parsed: ParsedQuery, routes: Sequence[DatasetRoute], tenant: TenantId, quota: Quota
) -> ParsedQuery | None:
    """Cast the string literals and parameters that are used with an ENUM to the ENUM's type.

    This applies to comparisons such as `priority < 'high'`. It also applies to expressions that
    choose between values, such as `coalesce(priority, 'low')`.

    Return None if the statement needs no cast, whatever the values of its literals are. `routes`
    has the route of each of `parsed.tables`.

    Raises:
        InvalidQuery: If `<`, `>` or a similar operator compares an ENUM with a value of a different
            type, or with a string that is not a label of the ENUM.
        UnsupportedQuery: If a label is compared with a value whose type cannot be determined.
        TextLimit: If the casts make the statement too long.
    """
    if not any("ENUM(" in column.type for route in routes for column in route.columns):
        return None
    casts = enum_casts(bound(parsed, routes))
    if not casts.depends_on_values:
        return None
    edits = casts.added_to(numbered_marks(parsed))
    try:
        return rewritten(parsed, [*edits, *name_preserving_edits(parsed, edits)], tenant, quota)
    except TextLimit as error:
        raise TextLimit(
            f"{error} The planner made the query longer by adding ENUM casts. It casts each "
            "string that is compared or combined with an ENUM, and each cast lists all of the "
            "ENUM's labels. Use fewer such strings, or compare with = or IN, which need no cast."
        ) from error


def filter_with_enum_order(dataset: DatasetId, row_filter: str, columns: Sequence[Column]) -> str:
    """Return a dataset's row filter with ENUM casts added, as in `with_enum_order`.

    Raises:
        QueryError: If the filter is invalid, is not allowed, or is rejected by `with_enum_order`.
    """
    names = (folded(column.name) for column in columns if "ENUM(" in column.type)
    if not (any(name in folded(row_filter) for name in names) and _MAY_ORDER.search(row_filter)):
        return row_filter
    parsed = parse(_FILTER_QUERY + row_filter, dataset.tenant, Quota())
    route = DatasetRoute(
        dataset_id=dataset,
        epoch=EpochNumber(0),
        snapshot_id=None,
        columns=tuple(columns),
        shards=(),
        executors=(),
    )
    scans = (Scan(reference=parsed.tables[0], route=route, shards=()),)
    edits = enum_casts(Names(parsed, scans)).added_to()
    return apply_edits(parsed.text, edits, len(_FILTER_QUERY)) if edits else row_filter


class _Casts:
    """Infers the types of a statement's expressions to find the ENUM casts that are needed."""

    def __init__(self, names: Names) -> None:
        self._parsed, self._bindings = names.parsed, names.bindings
        self._columns = [column for scan in names.scans.values() for column in scan.route.columns]
        self._labels = {label for column in self._columns for label in _labels_in(column.type)}
        self._types: dict[int, str] = {}
        self._casts: dict[int, tuple[exp.Expr, str]] = {}
        self._depends_on_values = False

    def found(self) -> EnumCasts:
        for node in self._parsed.tree.find_all(*_ORDERING, *_COMBINING, exp.SetOperation):
            if isinstance(node, exp.SetOperation):
                for position in range(
                    len(self._bindings.outputs.get(id(node), UNKNOWN_OUTPUT).columns)
                ):
                    self._of_result(node, position)
            elif isinstance(node, _COMBINING):
                self._type(node)
            else:
                self._unify(list(node.iter_expressions()), is_ordered=True)
        types = {self._span(node): kind for node, kind in self._casts.values()}
        return EnumCasts(self._parsed.text, types, self._depends_on_values)

    def _span(self, node: exp.Expr) -> tuple[int, int]:
        text = SplicedText(self._parsed, ())
        if isinstance(node, exp.Placeholder):
            marks = zip(placeholders(self._parsed), self._parsed.marks, strict=False)
            span = next(((m.start, m.end) for (found, _), m in marks if found is node), None)
        else:
            span = text.span(node) if isinstance(node, exp.Cast) else text.name_span(node)
        if span is None:
            raise UnsupportedQuery(
                f"{node.sql('duckdb')[:60]} is compared or combined with an ENUM, but cannot be "
                "converted to that type automatically. Use a plain string literal, or cast the "
                "ENUM to VARCHAR."
            )
        return span

    def _unify(self, operands: Sequence[exp.Expr], *, is_ordered: bool) -> str:
        """Return the common type of `operands`, and record the casts that it requires."""
        operands = [_unwrapped(node) for node in operands if not isinstance(node, exp.Null)]
        if operands and all(isinstance(node, exp.Tuple) for node in operands):
            for column in zip(*(node.expressions for node in operands), strict=False):
                self._unify(column, is_ordered=is_ordered)
            return _UNKNOWN
        strings = [node for node in operands if _is_untyped(node)]
        typed = [node for node in operands if not _is_untyped(node)]
        return self._common([self._type(node) for node in typed], strings, is_ordered=is_ordered)

    def _common(
        self, types: Sequence[str], strings: Sequence[exp.Expr], *, is_ordered: bool
    ) -> str:
        kinds = set(types)
        enums = sorted(kinds - {_OTHER, _UNKNOWN})
        if enums and len(kinds - {_UNKNOWN}) > 1 and is_ordered:
            raise InvalidQuery(
                f"A value of type {Type.of(enums[0]).abbreviated} cannot be compared with a value "
                "of another type by using <, > or BETWEEN. Cast the other value to the same ENUM "
                "type, or cast both to VARCHAR."
            )
        if not kinds or _OTHER in kinds or len(enums) > 1:
            return _OTHER
        self._depends_on_values |= bool(strings)
        if not enums:
            self._check_unknown(strings)
            return _UNKNOWN
        labels = Type.of(enums[0]).labels
        for node in strings:
            if not node.is_string or node.name in labels:
                continue
            if not is_ordered:
                return _OTHER
            raise InvalidQuery(
                f"{node.name[:60]!r} is not a label of {Type.of(enums[0]).abbreviated}. Use one "
                "of the labels, or cast the ENUM to VARCHAR to compare it as a string."
            )
        self._casts.update({id(node): (node, enums[0]) for node in strings})
        return _UNKNOWN if _UNKNOWN in kinds else enums[0]

    def _check_unknown(self, strings: Sequence[exp.Expr]) -> None:
        for node in strings:
            if isinstance(node, exp.Placeholder) or (node.is_string and node.name in self._labels):
                raise UnsupportedQuery(
                    f"{node.sql('duckdb')[:60]} is used with an expression whose type cannot be "
                    "determined. The expression might be an ENUM, which sorts differently from a "
                    "string. Cast that expression explicitly, for example to VARCHAR or "
                    "ENUM('low', 'high')."
                )

    def _type(self, node: exp.Expr) -> str:
        if id(node) not in self._types:
            self._types[id(node)] = _UNKNOWN  # ends the recursion for a self-referencing name
            self._types[id(node)] = self._infer(node)
        return self._types[id(node)]

    def _infer(self, node: exp.Expr) -> str:  # noqa: PLR0911 - one case per kind of node
        match node:
            case exp.Column():
                return self._of_column(node)
            case exp.Identifier() if node.parent is not None and column_at(node.parent):
                kind = self._bindings.type_of(node.parent)  # the type of `x` in `x.max()`
                return _relevant(kind) if kind else self._of_any_column()
            case exp.Identifier():  # a lambda's parameter
                return _UNKNOWN if self._has_lists else _OTHER
            case exp.Cast():
                return _declared(node.to)
            case exp.Select() | exp.SetOperation():
                return self._of_result(node, 0)
            case exp.Distinct():
                return self._type(node.expressions[0]) if node.expressions else _OTHER
            case exp.WithinGroup() if isinstance(node.this, _SAME_TYPE):
                return self._type(node.expression.expressions[0])
            case exp.Max() | exp.Min() if node.expressions:
                return _list_of(self._type(node.this))
            case exp.ArgMax() | exp.ArgMin() if node.args.get("count"):
                return _list_of(self._type(node.this))
            case exp.ArrayAgg():
                return _list_of(self._type(node.this))
            case _:
                return self._of_call(node)

    def _of_call(self, node: exp.Expr) -> str:
        if isinstance(node, _SAME_TYPE):
            kind = self._type(node.this) if node.this is not None else _OTHER
            return kind.removesuffix("[]") if isinstance(node, exp.Any | exp.All) else kind
        if isinstance(node, _COMBINING):
            kind = self._unify(_branches(node), is_ordered=isinstance(node, _ORDERING))
            return _list_of(kind) if isinstance(node, exp.Array) else kind
        if isinstance(node, _NEVER_ENUM):
            return _OTHER
        name = folded(node.name) if isinstance(node, exp.Anonymous) else ""
        if (isinstance(node, _ELEMENT) and not node.find(exp.Slice)) or name in _ELEMENT_NAMES:
            kind = self._type(next(node.iter_expressions(), exp.Null()))
            return kind[:-2] if kind.endswith("[]") else kind if kind == _UNKNOWN else _OTHER
        nests = isinstance(node, _NESTING) or bool(_NESTING_NAMES.fullmatch(name))
        nests = nests or isinstance(node, exp.PropertyEQ) or type(node).__name__.startswith("Array")
        kinds = {self._type(operand) for operand in node.iter_expressions()} - {_OTHER}
        return _UNKNOWN if any(nests or not Type.of(kind).labels for kind in kinds) else _OTHER

    @cached_property
    def _has_lists(self) -> bool:
        """Whether the statement may contain a list of ENUM values."""
        lists = self._parsed.tree.find_all(exp.ArrayAgg, exp.Array)
        return any(_labels_in(c.type) and Type.of(c.type).parts for c in self._columns) or any(
            self._type(node) for node in lists
        )

    def _of_column(self, node: exp.Column) -> str:
        if kind := self._bindings.type_of(node):
            return _relevant(kind)
        key, name = self._bindings.find(node), folded(node.name)
        if key is not None and key[1] in key[0].columns:
            column = key[0].columns[key[1]]
            if column.expressions:
                return self._of_output([column])
        # Infer the type from the name if every column and alias of that name has the same type.
        kinds = {_relevant(column.type) for column in self._columns if folded(column.name) == name}
        for alias in self._aliases.get(name, ()):
            if isinstance(alias, exp.TableAlias):
                source = alias.parent or alias
                is_constant = is_generated(source) and not source.find(exp.Column, exp.Select)
                kinds.add(_OTHER if is_constant else self._of_any_column())
            elif all(part is not node for part in alias.walk()):
                kinds.add(self._type(alias))
        return kinds.pop() if len(kinds) == 1 else self._of_any_column()

    @cached_property
    def _aliases(self) -> dict[str, list[exp.Expr]]:
        """Maps each lowercase column alias in the statement to the syntax nodes that define it."""
        found: dict[str, list[exp.Expr]] = {}
        for alias in self._parsed.tree.find_all(exp.Alias, exp.TableAlias):
            is_list = isinstance(alias, exp.TableAlias)
            for name in alias.args.get("columns") or () if is_list else [alias.args["alias"]]:
                found.setdefault(folded(name.name), []).append(alias)
        return found

    def _of_any_column(self) -> str:
        """Return the type to assume for an unresolved column.

        Return `_UNKNOWN` if any column available to the query may contain an ENUM. Otherwise return
        `_OTHER`.
        """
        words = folded(self._parsed.text)
        is_named = any(folded(c.name) in words for c in self._columns if _labels_in(c.type))
        sees_all = self._bindings.whole or not self._bindings.is_complete
        return _UNKNOWN if is_named or sees_all else _OTHER

    def _of_result(self, query: exp.Expr, position: int) -> str:
        """Return the type of the result column of `query` at the 0-based `position`.

        For a set operation, this is the common type of all branches.
        """
        columns = []
        for select in _selects(query):
            output = self._bindings.outputs.get(id(select), UNKNOWN_OUTPUT)
            if query.args.get("by_name") or position >= len(output.columns):
                return self._of_any_column()
            columns.append(output.columns[position])
        return self._of_output(columns)

    def _of_output(self, columns: Sequence[OutputColumn]) -> str:
        nodes = [_unwrapped(n) for column in columns if not column.type for n in column.expressions]
        kinds = [_relevant(column.type) for column in columns if column.type]
        kinds += [self._of_any_column() for c in columns if not c.type and not c.expressions]
        kinds += [self._type(n) for n in nodes if not (_is_untyped(n) or isinstance(n, exp.Null))]
        return self._common(kinds, list(filter(_is_untyped, nodes)), is_ordered=False)


def _selects(query: exp.Expr) -> Iterator[exp.Expr]:
    pending = [query]
    while pending:
        node = pending.pop()
        if isinstance(node, exp.SetOperation):
            pending += (node.expression, node.this)
        elif isinstance(node, exp.Subquery):
            pending.append(node.this)
        else:
            yield node


def _branches(node: exp.Expr) -> list[exp.Expr]:
    """Return the operands that can become the result of `node`.

    Examples are the THEN and ELSE values of a CASE, and the arguments of `coalesce`.
    """
    if isinstance(node, exp.Case):
        found = [*(branch.args["true"] for branch in node.args["ifs"]), node.args.get("default")]
    elif isinstance(node, exp.If):
        is_branch = isinstance(node.parent, exp.Case) and node.arg_key == "ifs"
        found = [] if is_branch else [node.args.get("true"), node.args.get("false")]
    else:
        found = list(node.iter_expressions())
    return [branch for branch in found if branch is not None]


def _unwrapped(node: exp.Expr) -> exp.Expr:
    while isinstance(node, exp.Paren):
        node = node.this
    return bare(node)


def _is_untyped(node: exp.Expr) -> bool:
    """Return whether `node` is a string literal, a parameter, or a NULL of type VARCHAR."""
    if isinstance(node, exp.Cast):  # the dialect translators write NULL this way next to a string
        return isinstance(node.this, exp.Null) and node.to.is_type("text")
    return isinstance(node, exp.Placeholder) or node.is_string


def _declared(kind: exp.Expr) -> str:
    if kind.this is exp.DType.ENUM:
        return enum_of(label.name for label in kind.expressions).name
    if kind.this is exp.DType.ARRAY and kind.expressions:
        return _list_of(_declared(kind.expressions[0]))
    return _OTHER


def _relevant(kind: str) -> str:
    """Reduce a DuckDB type to the information that this pass needs.

    An ENUM or a list of ENUM values is returned unchanged. Any other type becomes `_UNKNOWN` if it
    contains an ENUM, and `_OTHER` if it does not.
    """
    if not _labels_in(kind):
        return _OTHER
    return kind if kind.startswith("ENUM(") else _UNKNOWN


def _list_of(kind: str) -> str:
    return kind if kind in {_OTHER, _UNKNOWN} else f"{kind}[]"


def _labels_in(kind: str) -> tuple[str, ...]:
    nested = (label for _, part in Type.of(kind).parts for label in _labels_in(part.name))
    return Type.of(kind).labels or tuple(nested)
