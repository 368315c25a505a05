"""Casts strings that are compared with an ENUM to the ENUM's type. Runs between passes 2 and 3.

DuckDB sorts ENUM values in the order in which the type lists its labels. However, to compare an
ENUM with a string, it converts the ENUM to VARCHAR, so `priority >= 'medium'` would compare
alphabetically. This pass casts the literal or parameter to the ENUM's type, as PostgreSQL does. It
rejects `<`, `>` and similar operators between an ENUM and any other type. Equality needs no cast.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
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
from accel_dask.sql.bind.inference import Inference
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.bind.scans import Scan
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.bind.sources import UNKNOWN_OUTPUT
from accel_dask.sql.compose import Sql
from accel_dask.sql.frontends.duckdb.implicit_names import check_field_names, name_preserving_edits
from accel_dask.sql.frontends.duckdb.parameters import rewritten
from accel_dask.sql.frontends.duckdb.parse import parse
from accel_dask.sql.frontends.duckdb.sized_calls import is_generated
from accel_dask.sql.nodes import bare
from accel_dask.sql.printers.duckdb import SplicedText, apply_edits, placeholders
from accel_dask.sql.tree import Edit, ParsedQuery
from accel_dask.sql.types import UNKNOWN, Kind, Type

_OTHER: Final = Type("", Kind.OTHER)
"""The type of a value that certainly contains no ENUM. In this pass, `UNKNOWN` may contain one."""

_ORDERING: Final = (exp.GT, exp.GTE, exp.LT, exp.LTE, exp.Between, exp.Greatest, exp.Least)
_COMBINING: Final = (exp.Coalesce, exp.Case, exp.If, exp.Array, exp.Greatest, exp.Least)
_NEVER_ENUM: Final = (exp.Add, exp.Avg, exp.Div, exp.Mul, exp.Sub)
_FILTER_QUERY: Final = "SELECT 1 FROM t WHERE "


@dataclass(frozen=True, slots=True)
class EnumCasts:
    """The casts that make one statement compare strings in the order of an ENUM."""

    parsed: ParsedQuery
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
        text = SplicedText(self.parsed)
        for (start, end), kind in self.types.items():
            operand = operands.get((start, end)) or text.cut(start, end)
            casts.append(
                Edit(start=start, end=end, replacement=Sql("CAST({} AS {})", operand, kind))
            )
        return casts


def enum_casts(names: Names) -> EnumCasts:
    """Return the casts that a statement needs. The only types used are those of `names.scans`.

    Raises:
        InvalidQuery, UnsupportedQuery: See `with_enum_order`.
    """
    has_cast = any(kind.this is exp.DType.ENUM for kind in names.parsed.find_all(exp.DataType))
    if not has_cast and not _has_enum(names.scans.values()):
        return EnumCasts(names.parsed, {}, depends_on_values=False)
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
    edits = casts.added_to()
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


class _Casts(Inference):
    """Finds the ENUM casts that a statement needs, and infers the types that result from them."""

    def __init__(self, names: Names) -> None:
        super().__init__(names.bindings)
        self._parsed = names.parsed
        self._columns = [
            (folded(column.name), _relevant(Type.of(column.type)), Type.of(column.type))
            for scan in names.scans.values()
            for column in scan.route.columns
        ]
        self._casts: dict[int, tuple[exp.Expr, Type]] = {}
        self._depends_on_values = False

    def found(self) -> EnumCasts:
        for node in self._parsed.tree.find_all(*_ORDERING, *_COMBINING, exp.SetOperation):
            if isinstance(node, exp.SetOperation):
                output = self._bindings.outputs.get(id(node), UNKNOWN_OUTPUT)
                for position in range(len(output.columns)):
                    self.of_result(node, position)
            elif isinstance(node, _COMBINING):
                self.of(node)
            else:
                self._unify(list(node.iter_expressions()), is_ordered=True)
        types = {self._span(node): kind.name for node, kind in self._casts.values()}
        return EnumCasts(self._parsed, types, self._depends_on_values)

    def _span(self, node: exp.Expr) -> tuple[int, int]:
        text = SplicedText(self._parsed)
        if isinstance(node, exp.Placeholder):
            marks = zip(placeholders(self._parsed), self._parsed.marks, strict=False)
            span = next(((m.start, m.end) for (found, _), m in marks if found is node), None)
        else:
            span = text.span(node)
        if span is None:
            raise UnsupportedQuery(
                f"{node.sql('duckdb')[:60]} is compared or combined with an ENUM, but cannot be "
                "converted to that type automatically. Use a plain string literal, or cast the "
                "ENUM to VARCHAR."
            )
        return span

    def _choice(self, node: exp.Expr, values: Sequence[exp.Expr]) -> Type:
        return self._unify(values, is_ordered=isinstance(node, _ORDERING))

    def _union(self, known: Sequence[Type], nodes: Sequence[exp.Expr]) -> Type:
        return self._unify(nodes, [kind or self._of_any_column for kind in known], is_ordered=False)

    def _unify(
        self, operands: Sequence[exp.Expr], known: Sequence[Type] = (), *, is_ordered: bool
    ) -> Type:
        """Return the common type of `operands` and `known`, and record the required casts."""
        operands = [node for node in map(_unwrapped, operands) if not isinstance(node, exp.Null)]
        if operands and all(isinstance(node, exp.Tuple) for node in operands):
            for column in zip(*(node.expressions for node in operands), strict=False):
                self._unify(column, is_ordered=is_ordered)
            return UNKNOWN
        strings = [node for node in operands if _is_untyped(node)]
        typed = (self.of(node) for node in operands if not _is_untyped(node))
        kinds = set(map(_relevant, (*known, *typed)))
        enums = sorted(kinds - {_OTHER, UNKNOWN}, key=str)
        if enums and len(kinds - {UNKNOWN}) > 1 and is_ordered:
            raise InvalidQuery(
                f"A value of type {enums[0].abbreviated} cannot be compared with a value of "
                "another type by using <, > or BETWEEN. Cast the other value to the same ENUM "
                "type, or cast both to VARCHAR."
            )
        if not kinds or _OTHER in kinds or len(enums) > 1:
            return _OTHER
        self._depends_on_values |= bool(strings)
        if not enums:
            self._check_unknown(strings)
            return UNKNOWN
        for node in strings:
            if not node.is_string or node.name in enums[0].labels:
                continue
            if not is_ordered:
                return _OTHER
            raise InvalidQuery(
                f"{node.name[:60]!r} is not a label of {enums[0].abbreviated}. Use one of the "
                "labels, or cast the ENUM to VARCHAR to compare it as a string."
            )
        self._casts.update({id(node): (node, enums[0]) for node in strings})
        return UNKNOWN if UNKNOWN in kinds else enums[0]

    def _check_unknown(self, strings: Sequence[exp.Expr]) -> None:
        labels = {one for *_, kind in self._columns for part in kind.walk() for one in part.labels}
        for node in strings:
            if isinstance(node, exp.Placeholder) or (node.is_string and node.name in labels):
                raise UnsupportedQuery(
                    f"{node.sql('duckdb')[:60]} is used with an expression whose type cannot be "
                    "determined. The expression might be an ENUM, which sorts differently from a "
                    "string. Cast that expression explicitly, for example to VARCHAR or "
                    "ENUM('low', 'high')."
                )

    def _infer(self, node: exp.Expr) -> Type:
        self._known[id(node)] = node, UNKNOWN  # `_column` can follow a name back to itself.
        if isinstance(node, _NEVER_ENUM):
            return _OTHER
        if isinstance(node, exp.Any | exp.All):
            return self.of(node.this).element or self.of(node.this)
        found = super()._infer(node)
        if found or isinstance(node, (exp.Column, *_COMBINING)):
            return found
        if isinstance(node, exp.Query):
            return found if self.result_columns(node, 0) else self._of_any_column
        if isinstance(node, exp.Identifier):  # a lambda's parameter, or `x` in `x.max()`
            is_column = node.arg_key == "this" and isinstance(node.parent, exp.Dot)
            return UNKNOWN if self._has_lists else self._of_any_column if is_column else _OTHER
        operands = {_relevant(self.of(operand)) for operand in node.iter_expressions()}
        return _OTHER if operands <= {_OTHER} else UNKNOWN

    @cached_property
    def _has_lists(self) -> bool:
        """Whether the statement may contain a list of ENUM values."""
        lists = self._parsed.find_all(exp.ArrayAgg, exp.Array)
        return any(relevant != _OTHER and kind.parts for _, relevant, kind in self._columns) or any(
            _relevant(self.of(node)) != _OTHER for node in lists
        )

    def _column(self, node: exp.Expr) -> Type:
        known, name = self._bindings.columns.get(id(node)), folded(node.name)
        if known and (found := known[1].type_of(known[0])):
            return super()._column(node) or found
        key = known[1].find(known[0]) if known else None
        column = key[0].columns.get(key[1]) if key is not None else None
        if column is not None and column.expressions:
            return self.of_columns([column])
        if not isinstance(node, exp.Column):
            return UNKNOWN
        # Infer the type from the name if every column and alias of that name has the same type.
        kinds = {relevant for own, relevant, _ in self._columns if own == name}
        for alias in self._aliases.get(name, ()):
            if isinstance(alias, exp.TableAlias):
                source = alias.parent or alias
                is_constant = is_generated(source) and not source.find(exp.Column, exp.Select)
                kinds.add(_OTHER if is_constant else self._of_any_column)
            elif all(part is not node for part in alias.walk()):
                kinds.add(_relevant(self.of(alias)))
        return kinds.pop() if len(kinds) == 1 else self._of_any_column

    @cached_property
    def _aliases(self) -> dict[str, list[exp.Expr]]:
        """Maps each lowercase column alias in the statement to the syntax nodes that define it."""
        found: dict[str, list[exp.Expr]] = {}
        for alias in self._parsed.tree.find_all(exp.Alias, exp.TableAlias):
            is_list = isinstance(alias, exp.TableAlias)
            for name in alias.args.get("columns") or () if is_list else [alias.args["alias"]]:
                found.setdefault(folded(name.name), []).append(alias)
        return found

    @cached_property
    def _of_any_column(self) -> Type:
        """The type of an unresolved column. It is unknown if the query might read any ENUM."""
        words = {folded(word.name) for word in self._parsed.find_all(exp.Identifier)}
        is_named = any(name in words and kind != _OTHER for name, kind, _ in self._columns)
        sees_all = self._bindings.whole or not self._bindings.is_complete
        return UNKNOWN if is_named or sees_all else _OTHER


def _unwrapped(node: exp.Expr) -> exp.Expr:
    while isinstance(node, exp.Paren):
        node = node.this
    return bare(node)


def _is_untyped(node: exp.Expr) -> bool:
    """Return whether `node` is a string literal or a parameter."""
    return isinstance(node, exp.Placeholder) or node.is_string


def _relevant(kind: Type) -> Type:
    """Return `kind` for an ENUM or a list of them, and otherwise `UNKNOWN` or `_OTHER`."""
    parts = list(kind.walk())
    if all(part and not part.labels for part in parts):
        return _OTHER
    return kind if parts[-1].labels and all(part.element for part in parts[:-1]) else UNKNOWN
