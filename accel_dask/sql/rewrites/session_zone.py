"""Adds explicit conversions to a DuckDB statement, so that it follows the session's time zone.

Executors always run in UTC. A statement from a session in another zone therefore gets explicit
conversions before it is authorized and planned. The result cache, rollups, distributed queries and
fallback engines therefore need not know the session's zone. The zone also cannot change the meaning
of a row policy.

The zone matters only for *instants*, which are values of the type TIMESTAMPTZ. This module finds
all instants in a statement. A use of an instant is left unchanged if it is known to be independent
of the zone. Any other use is rewritten, or rejected if it cannot be rewritten.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.sql.bind.binder import bind
from accel_dask.sql.bind.inference import Inference, declared_type
from accel_dask.sql.bind.sources import Joined
from accel_dask.sql.compose import Sql, string
from accel_dask.sql.frontends.duckdb.implicit_names import check_field_names, name_preserving_edits
from accel_dask.sql.frontends.duckdb.parameters import marker_edits
from accel_dask.sql.functions.table import (
    CLOCK_FUNCTIONS,
    CLOCK_WORDS,
    EXTRACTIONS,
    TO_UNIX_TIME,
    ZONE_FUNCTIONS,
    names_of,
)
from accel_dask.sql.nodes import BINARY_COMPARISONS, outermost
from accel_dask.sql.printers.duckdb import SplicedText, placeholders
from accel_dask.sql.templates import SqlTemplate
from accel_dask.sql.tree import Edit, ParsedQuery, Values, called
from accel_dask.sql.types import DATE, NULL, TIMESTAMP, TIMESTAMPTZ, TIMETZ, UNKNOWN, Kind, Type

Routes = Mapping[str, DatasetRoute]
"""The route of each table name in a statement, with only the columns that the user can see."""

_OTHER: Final = Type("", Kind.OTHER)
"""The type of a value of which it is only known that it does not involve a time zone."""
_NOW: Final = names_of("now")
_LOCAL_NOW: Final = {
    **dict.fromkeys(names_of("current_date"), DATE),
    **dict.fromkeys(["localtimestamp", "current_localtimestamp"], TIMESTAMP),
}
_NOT_REWRITTEN: Final = frozenset(
    {*CLOCK_FUNCTIONS, *CLOCK_WORDS, "make_timestamptz", "timezone_hour", "timezone_minute"}
    - {*_NOW, *_LOCAL_NOW}
)
FIELDS: Final = {"dow", "doy"} | names_of(
    "century", "day", "dayname", "dayofweek", "dayofyear", "decade", "hour", "isodow", "isoyear",
    "microsecond", "millisecond", "minute", "month", "monthname", "quarter", "second", "week",
    "year", "yearweek",
)  # fmt: skip
CLOCK_UNITS: Final = frozenset(["hour", "minute", "second"])
CALENDAR_UNITS: Final = frozenset(["day", "week", "month", "quarter", "year"])
_PASSING: Final = (
    exp.Paren, exp.Alias, exp.Window, exp.Filter, exp.IgnoreNulls, exp.Min, exp.Max, exp.AnyValue,
    exp.First, exp.Last, exp.FirstValue, exp.LastValue, exp.Lag, exp.Lead, exp.ArgMax, exp.ArgMin,
)  # fmt: skip
"""The nodes that return a value of their first operand."""
_COMPARISONS: Final = (*BINARY_COMPARISONS, exp.Between, exp.In)
_CHOICES: Final = (exp.Coalesce, exp.Greatest, exp.Least, exp.Case, exp.If, exp.Nullif)
_ELAPSED_UNITS: Final = frozenset(["second", "millisecond", "microsecond"])
"""The units for which `date_diff` does not depend on the time zone."""
_CLAUSE_ORDER: Final[Mapping[str | None, int]] = {"with_": -3, "from_": -2, "joins": -1}
"""The clauses that define columns, which are visited before the clauses that use them."""
_INDIFFERENT: Final = (
    exp.Ordered, exp.Group, exp.Rollup, exp.Cube, exp.Count, exp.ApproxDistinct, exp.Exists,
    exp.From, exp.Join, exp.CTE,
)  # fmt: skip
"""The nodes that only sort, group, count or name their operands."""
_ZONED: Final = frozenset([exp.DType.TIMESTAMPLTZ, exp.DType.TIMESTAMPTZ, exp.DType.TIMETZ])
_OPAQUE: Final = (exp.Columns, exp.Pivot, exp.Summarize, exp.Lambda, exp.Dot)
"""The nodes that can use a column without naming it, or that hide the name of a function."""
_MOMENT: Final = re.compile(
    r"\d{4}-\d\d?-\d\d?(?:[ T]\d\d?:\d\d(?::\d\d(?:\.\d+)?)?(Z|[+-]\d\d(?::?\d\d)?)?)?"
)
_CONVERTED: Final = "timezone({zone}, {0})"
_FROM_LOCAL: Final = "timezone({zone}, CAST({0} AS TIMESTAMP))"


class _Conversion(NamedTuple):
    """A replacement of a range of the statement. In `template`, `{0}` stands for that range."""

    start: int
    end: int
    template: str
    operand: tuple[int, int]
    """The range of the original text that `{1}` stands for."""


def _has_zone(kind: Type) -> bool:
    return any(part in {TIMESTAMPTZ, TIMETZ} or not part for part in kind.walk())


def _is_unsupported(kind: Type) -> bool:
    """Return whether a type has a time zone but is no instant, such as a list of instants."""
    return kind != TIMESTAMPTZ and _has_zone(kind)


def _coarse(kind: Type) -> Type:
    """Return `kind` if the time zone can affect conversions to or from it, or else `_OTHER`."""
    return kind if kind in {DATE, TIMESTAMP, NULL} or _has_zone(kind) else _OTHER


def _may_use_zone(parsed: ParsedQuery) -> bool:
    """Return whether the statement itself can create an instant or read the time zone."""
    return (
        any(map(parsed.mentions, ZONE_FUNCTIONS))
        or any(kind.this in _ZONED for kind in parsed.find_all(exp.DataType))
        or bool(parsed.find_all(exp.AtTimeZone))
    )


def not_in_zone(what: str, zone: str) -> UnsupportedQuery:
    return UnsupportedQuery(
        f"{what} is not supported in the session time zone {zone}. Convert each TIMESTAMPTZ value "
        f"first, as in sold_at AT TIME ZONE '{zone}', or run RESET TimeZone."
    )


class ZoneTemplate(NamedTuple):
    """The result of `in_zone` for all statements with equal `fixed` literals and `moments`."""

    sql: SqlTemplate
    fixed: tuple[int, ...]


def moments(literals: Values) -> tuple[bool | None, ...]:
    """Return whether each literal is a local time or has an offset, or None if it is no time."""
    return tuple([_is_local(one[1:-1]) for one in literals])


def _is_local(text: str) -> bool | None:
    moment = _MOMENT.fullmatch(text)
    return None if moment is None else moment[1] is None


def zone_template(
    parsed: ParsedQuery, zone: str, routes: Routes, parameters: Sequence[Type]
) -> ZoneTemplate:
    """Compile `in_zone` for a result of `parse_fingerprint`. It raises the same errors."""
    # The rewrite reads the amount and the unit of an interval.
    fixed = [one.number for one in parsed.literals if isinstance(one.node.parent, exp.Interval)]
    markers = marker_edits(one for one in parsed.literals if one.number not in fixed)
    sql = in_zone(parsed, zone, routes, parameters, markers)
    return ZoneTemplate(SqlTemplate.parse(sql), (*parsed.fixed, *fixed))


def in_zone(
    parsed: ParsedQuery,
    zone: str,
    routes: Routes,
    parameters: Sequence[Type],
    markers: Sequence[Edit] = (),
) -> str:
    """Rewrite `parsed` so that running it in UTC gives the same result as running it in `zone`.

    `parameters` has the type of each parameter, and is empty if no values are bound. `markers`
    replace literals in the result.

    Raises:
        UnsupportedQuery: If the statement uses an instant in a way that cannot be rewritten.
    """
    columns = [column for route in routes.values() for column in route.columns]
    kinds = {*parameters, *(Type.of(column.type) for column in columns)}
    # Without its values, a statement is only described, and the zone does not affect its schema.
    is_unbound = parsed.parameters and not parameters
    if is_unbound or not (any(map(_has_zone, kinds)) or _may_use_zone(parsed)):
        return SplicedText(parsed, markers).all()
    try:
        conversions = _Rewrite(parsed, zone, routes, parameters).conversions()
    except RecursionError as error:
        raise not_in_zone("Such a deeply nested statement", zone) from error
    changes = [Edit(start=one.start, end=one.end, replacement="") for one in conversions]
    check_field_names(parsed, changes)
    aliases = [edit for edit in parsed.edits if edit.alias]
    text = SplicedText(parsed, [*markers, *aliases, *name_preserving_edits(parsed, changes)])
    original = SplicedText(parsed, markers)
    for start, end, template, operand in conversions:
        sql = Sql(template, text.cut(start, end), original.cut(*operand), zone=string(zone))
        text.edits[:] = [edit for edit in text.edits if not start <= edit.start < end]
        text.edits.append(Edit(start=start, end=end, replacement=sql))
    return text.all()


class _Rewrite(Inference):
    """Checks each syntax node while its type is inferred, and collects the conversions to add.

    An unknown type could hide an instant. If the binder cannot resolve a name, all columns and
    aliases with that name in the statement must therefore agree on their date or time type.
    """

    def __init__(
        self, parsed: ParsedQuery, zone: str, routes: Routes, parameters: Sequence[Type]
    ) -> None:
        tables = [(one.node, routes[one.table]) for one in parsed.tables]
        super().__init__(
            bind(parsed.tree, tables, parsed.find_all),
            {
                id(node): parameters[number] if number < len(parameters) else NULL
                for node, number in placeholders(parsed)
            },
        )
        self._text, self._zone, self._tree = SplicedText(parsed), zone, parsed.tree
        self._conversions: list[_Conversion] = []
        self._unresolved: set[str] = set()
        self._named: dict[str, list[Type | exp.Expr]] = {}
        """The type or the definition of each table column, struct field and alias, by name."""
        for column in (column for route in routes.values() for column in route.columns):
            kind = Type.of(column.type)
            structs = kind.walk() if kind.parts and parsed.mentions(folded(column.name)) else ()
            for name, found in [(column.name, kind), *(x for one in structs for x in one.fields)]:
                self._named.setdefault(folded(name), []).append(found)
        for alias in self._tree.find_all(exp.Alias, exp.PropertyEQ):
            self._named.setdefault(folded(alias.alias_or_name), []).append(alias)
        for field in self._tree.find_all(exp.ColumnDef):  # These are in a cast to a struct.
            self._named.setdefault(folded(field.name), []).append(declared_type(field.args["kind"]))
        self._relations = {
            folded(node.name) for node in self._tree.find_all(exp.Table, exp.TableAlias)
        }

    def conversions(self) -> list[_Conversion]:
        """Return the conversions. Those of operands precede those of the enclosing expressions."""
        self._kind(self._tree)
        for name in sorted(self._unresolved):
            kinds = set(map(self._kind, self._named.get(name, ())))
            if len(kinds) > 1 or any(map(_is_unsupported, kinds)):
                what = (
                    "has several types" if len(kinds) > 1 else "has a type that cannot be converted"
                )
                raise not_in_zone(f"The name {name[:60]}, which {what},", self._zone)
        return self._conversions

    def _kind(self, value: Type | exp.Expr) -> Type:
        return _coarse(value if isinstance(value, Type) else self.of(value))

    def _infer(self, node: exp.Expr) -> Type:
        self._known[id(node)] = node, UNKNOWN  # An alias can refer to itself.
        if _is_opaque(node):
            raise self._refusal(node)
        if isinstance(node, exp.Placeholder) or (isinstance(node, exp.Column) and not node.is_star):
            return super()._infer(node)
        children = sorted(node.iter_expressions(), key=lambda x: _CLAUSE_ORDER.get(x.arg_key, 0))
        if any(_is_unsupported(self.of(child)) for child in children):
            raise self._refusal(node)
        if isinstance(node, exp.Query):
            return self._query(node)
        if isinstance(node, exp.Join):
            self._check_using(node)
        if isinstance(node, exp.WithinGroup) and any(
            self.of(key.this) == TIMESTAMPTZ for key in node.expression.expressions
        ):
            is_single = all(self.of(one).is_number for one in node.this.iter_expressions())
            return TIMESTAMPTZ if is_single else UNKNOWN  # A list of fractions gives a list.
        instants = [child for child in children if self.of(child) == TIMESTAMPTZ]
        is_handled = self._operator(node, instants) or self._call(node, instants)
        if _is_indifferent(node) or isinstance(node, exp.Column):
            return _OTHER
        if instants and not is_handled:
            raise self._refusal(node)
        if isinstance(node, _PASSING) and is_handled:
            return self.of(node.this).plain
        is_instant = instants and isinstance(node, (*_CHOICES, exp.Order, exp.DateBin))
        found = TIMESTAMPTZ if is_instant else super()._infer(node)
        return found if all(found.walk()) else _OTHER

    def _column(self, node: exp.Expr) -> Type:
        assert isinstance(node, exp.Column)
        if id(node) in self._bindings.item_names:  # A sort key needs no conversion.
            return _OTHER
        if found := super()._column(node):
            return _coarse(found)
        name, table = folded(node.name), folded(node.table)
        if not table and name not in self._named and name in CLOCK_WORDS:
            return self._clock(node, name)
        # Anything else might be a whole row or the field of a struct.
        is_plain = table in self._relations if table else name not in self._relations
        # DuckDB gives a duplicate of the column `ts` a name such as `ts_1`.
        stem, _, suffix = name.rpartition("_")
        may_be_duplicate = suffix.isdecimal() and stem in self._named
        if not is_plain or name not in self._named or table in self._named or may_be_duplicate:
            raise not_in_zone(f"The name {node.sql()[:60]}, whose type is unknown,", self._zone)
        self._unresolved.add(name)
        # Use a type that is already known, because an alias can depend on `node`.
        named = self._named[name]
        known = (x for x in named if isinstance(x, Type) or (id(x) in self._known and self.of(x)))
        return self._kind(next(known, named[0]))

    def _check_using(self, join: exp.Join) -> None:
        """Require that USING compares no instant with a value of another type."""
        scope = self._bindings.scopes.get(id(join.parent), Joined())
        sides = Joined(scope.members, merged=scope.merged)
        for name in (folded(one.name) for one in join.args.get("using") or ()):
            # The scope does not have the right side of a semi join or an anti join.
            if join.kind in {"SEMI", "ANTI"} or not self._shared(name, sides, join):
                self._unresolved.add(name)

    def _query(self, node: exp.Query) -> Type:
        """Return the type of a subquery's result."""
        if isinstance(node, exp.Subquery):
            return self._kind(node.this)
        branches = [node.left, node.right] if isinstance(node, exp.SetOperation) else [node]
        first, *others = ([self._kind(item) for item in branch.selects] for branch in branches)
        has_star = any(item.is_star for branch in branches for item in branch.selects)
        is_value = not _is_relation(node)
        if (others or is_value) and (has_star or node.args.get("by_name")):
            raise not_in_zone("* or BY NAME in a set operation or a scalar subquery", self._zone)
        if others and others[0] != first:
            raise not_in_zone("A set operation on different date and time types", self._zone)
        if is_value and len(first) > 1 and TIMESTAMPTZ in first:
            raise self._refusal(node)
        return first[0] if is_value and len(first) == 1 else _OTHER

    def _operator(self, node: exp.Expr, instants: list[exp.Expr]) -> bool:
        """Add the conversions that an operator needs, and return whether it is supported."""
        if isinstance(node, _PASSING):
            has_more = node.args.get("default") or node.args.get("count") or node.expressions
            return node.this is not None and not has_more
        if isinstance(node, exp.Cast):
            return self._cast(node)
        if isinstance(node, exp.Add | exp.Sub):
            return self._shift(node)
        if isinstance(node, exp.AtTimeZone):
            return self._is_converted(node, node.this)
        operands = _converted_operands(node) if instants else []
        if not operands or not {*map(id, instants)} <= {*map(id, operands)}:
            return False
        if isinstance(node, exp.Nullif) and instants[0] is not node.this:
            return False  # The first operand would be returned without its conversion.
        for operand in operands:
            if isinstance(node, exp.In) and self.of(operand) != TIMESTAMPTZ:
                raise self._refusal(node)
            self._to_instant(operand.args["true"] if operand.arg_key == "ifs" else operand)
        return True

    def _cast(self, node: exp.Cast) -> bool:
        kind, value = declared_type(node.to), node.this
        if kind != TIMESTAMPTZ and any(
            one.this in _ZONED for one in node.to.find_all(exp.DataType)
        ):
            raise self._refusal(node)
        if kind == TIMESTAMPTZ and value.is_string and self._is_local_string(value):
            cast = "TRY_CAST" if isinstance(node, exp.TryCast) else "CAST"
            self._wrap(node, "timezone({zone}, " + cast + "({1} AS TIMESTAMP))", value)
        elif kind == TIMESTAMPTZ:
            self._to_instant(value)
        elif kind.is_time and self.of(value) == TIMESTAMPTZ:
            self._wrap(value)
        return kind.is_time

    def _shift(self, node: exp.Add | exp.Sub) -> bool:
        amount = node.expression
        if self.of(node.this) != TIMESTAMPTZ or not isinstance(amount, exp.Interval):
            return False
        unit = folded(amount.text("unit")).removesuffix("s")
        if not amount.name.lstrip("-").isdecimal():
            return False
        # Converting to local time and back could change a time in a repeated hour.
        if unit in CALENDAR_UNITS and amount.name.strip("-0"):
            self._wrap(node.this)
            self._wrap(node)
        return unit in CLOCK_UNITS | CALENDAR_UNITS

    def _is_converted(self, node: exp.Expr, value: exp.Expr) -> bool:
        """Check an explicit conversion of `value` to or from a time zone."""
        # The type of the result is not known if the zone is NULL.
        has_null = NULL in map(self.of, node.iter_expressions())
        if has_null or self.of(value) not in {TIMESTAMP, TIMESTAMPTZ}:
            raise self._refusal(node)
        return True

    def _call(self, node: exp.Expr, instants: list[exp.Expr]) -> bool:
        """Add the conversions that a call needs, and return whether it may have instants."""
        name = called(node)
        if name in CLOCK_FUNCTIONS | CLOCK_WORDS:
            return bool(self._clock(node, name))
        if name == "timezone" and len(node.expressions) == 2:
            return self._is_converted(node, node.expressions[1])
        if hides_a_zone(node, name):
            raise self._refusal(node)
        if not instants:
            return False
        if isinstance(node, exp.DateTrunc | exp.TimestampTrunc):
            self._truncate(node)
            return True
        if isinstance(node, exp.DayOfWeek):  # sqlglot also uses this node for `extract(dow FROM x)`
            name = "dayofweek"
        elif name in EXTRACTIONS:
            name = unit_of(node)
        if name in FIELDS or name in {"date", "strftime"}:
            self._wrap(instants[0])
            return True
        return name in TO_UNIX_TIME or isinstance(node, exp.DateBin | exp.Order)

    def _clock(self, node: exp.Expr, name: str) -> Type:
        if name in _NOT_REWRITTEN or name in self._named:
            raise self._refusal(node)
        if name in _NOW:
            return TIMESTAMPTZ
        local = "timezone({zone}, now())"
        self._wrap(node, f"CAST({local} AS DATE)" if _LOCAL_NOW[name] == DATE else local)
        return _LOCAL_NOW[name]

    def _truncate(self, node: exp.Expr) -> None:
        unit = unit_of(node)
        self._wrap(node.this)
        if unit in CALENDAR_UNITS or unit == "hour":
            self._wrap(node)
        elif unit in CLOCK_UNITS and isinstance(node.this, exp.Column):
            # A local minute can occur twice. For these units, DuckDB keeps the value's offset.
            self._wrap(node, "({1} - (timezone({zone}, {1}) - {0}))", node.this)
        else:
            raise self._refusal(node)

    def _to_instant(self, node: exp.Expr) -> None:
        """Make DuckDB's implicit conversion of `node` to an instant explicit."""
        kind = self._kind(node)
        if kind in {DATE, TIMESTAMP} or (node.is_string and self._is_local_string(node)):
            self._wrap(node, _FROM_LOCAL)
        elif kind == _OTHER and not node.is_string:
            raise self._refusal(node.parent or node)

    def _is_local_string(self, node: exp.Expr) -> bool:
        if (is_local := _is_local(node.name)) is None:
            raise self._refusal(node)
        return is_local

    def _wrap(
        self, node: exp.Expr, template: str = _CONVERTED, operand: exp.Expr | None = None
    ) -> None:
        while isinstance(node, exp.Paren):
            node = node.this
        self._conversions.append(
            _Conversion(*self._span(node), template, self._span(operand or node))
        )

    def _span(self, node: exp.Expr) -> tuple[int, int]:
        span = self._text.span(node)
        if span is None:
            raise not_in_zone(f"{node.sql('duckdb')[:80]} without parentheses", self._zone)
        return span

    def _refusal(self, node: exp.Expr) -> UnsupportedQuery:
        return not_in_zone(node.sql("duckdb")[:80], self._zone)


def _converted_operands(node: exp.Expr) -> list[exp.Expr]:
    """Return the operands of `node` that DuckDB converts to TIMESTAMPTZ if any has that type."""
    if isinstance(node, exp.Case | exp.If):
        return [one for one in node.iter_expressions() if one.arg_key != "this"]
    is_elapsed = called(node) in names_of("date_diff") and unit_of(node) in _ELAPSED_UNITS
    if is_elapsed or isinstance(node, (*_COMPARISONS, *_CHOICES)):
        return [one for one in node.iter_expressions() if one.arg_key != "unit"]
    return []


def _is_opaque(node: exp.Expr) -> bool:
    """Return whether `node` can use or rename a column whose name does not appear in the SQL.

    An example is a NATURAL JOIN.
    """
    if isinstance(node, exp.Star):
        owner = node.parent.parent if isinstance(node.parent, exp.Column) else node.parent
        changes = any(part for key, part in node.args.items() if key != "except_")
        return changes or not isinstance(owner, exp.Select | exp.Count)
    if isinstance(node, exp.WindowSpec):  # The bounds of a RANGE frame can be intervals.
        bounds = (node.args.get("start"), node.args.get("end"))
        has_interval = any(isinstance(one, exp.Expr) and not one.is_number for one in bounds)
        return folded(node.text("kind")) == "range" and has_interval
    return (
        isinstance(node, _OPAQUE)
        or (isinstance(node, exp.TableAlias) and bool(node.columns))
        or (isinstance(node, exp.Join) and node.method == "NATURAL")
    )


def _is_indifferent(node: exp.Expr) -> bool:
    if isinstance(node, exp.Distinct):
        return isinstance(node.parent, exp.Count)
    return isinstance(node, _INDIFFERENT) or (
        isinstance(node, exp.Is) and isinstance(node.expression, exp.Null)
    )


def _is_relation(query: exp.Expr) -> bool:
    """Return whether the result of `query` is used as a table, and not as a value."""
    query = outermost(query, exp.Subquery, exp.SetOperation)
    owners = exp.From | exp.Join | exp.CTE | exp.Lateral | exp.Exists
    return query.parent is None or (query.arg_key == "this" and isinstance(query.parent, owners))


def unit_of(node: exp.Expr) -> str:
    """Return the constant unit of an interval, a truncation or an extraction, or else ''."""
    unit = node.args.get("unit") or next(node.iter_expressions(), None)
    return folded(unit.name) if isinstance(unit, exp.Var | exp.Literal) else ""


def hides_a_zone(call: exp.Expr, name: str) -> bool:
    """Return whether a function call may depend on the time zone without a TIMESTAMPTZ argument.

    An example is `strptime` with a format that contains `%z`.
    """
    if name in {"strftime", "strptime", "try_strptime"}:
        pattern = call.args.get("format") or (call.expressions or [call])[-1]
        return not pattern.is_string or "z" in folded(pattern.name)
    if name == "time_bucket":
        return len(list(call.iter_expressions())) > 2
    return name == "timezone" or name in _NOT_REWRITTEN
