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
from collections.abc import Iterable, Sequence
from enum import Enum, auto
from typing import Final

from sqlglot import exp

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded, quoted_text
from accel_dask.sql.frontends.duckdb.implicit_names import check_field_names, name_preserving_edits
from accel_dask.sql.functions.table import CLOCK_FUNCTIONS, CLOCK_WORDS
from accel_dask.sql.lexer.tokens import tokens
from accel_dask.sql.printers.duckdb import SplicedText, apply_edits, placeholders
from accel_dask.sql.tree import Edit, ParsedQuery


class TimeKind(Enum):
    """The type of a value, as far as time zones are concerned."""

    INSTANT = auto()
    TIMESTAMP = auto()
    DATE = auto()
    UNKNOWN = auto()
    """NULL, or a parameter that has no value because the client asked only for the schema."""
    OTHER = auto()
    UNSUPPORTED = auto()
    """A type that has a time zone but is no instant, such as TIMETZ or a list of instants."""


_INSTANT, _TIMESTAMP, _DATE, _UNKNOWN, _OTHER, _UNSUPPORTED = TimeKind
_ZONED_TYPE: Final = re.compile(r"with time zone|time(?:stamp)?tz", re.IGNORECASE)
_TYPES: Final = {
    **dict.fromkeys(["TIMESTAMPTZ", "TIMESTAMP WITH TIME ZONE"], _INSTANT),
    **dict.fromkeys(["TIMESTAMP", "TIMESTAMPNTZ", "DATETIME"], _TIMESTAMP),
    "DATE": _DATE,
}
_NOW: Final = frozenset(
    ["now", "current_timestamp", "get_current_timestamp", "transaction_timestamp"]
)
_LOCAL_NOW: Final = {
    **dict.fromkeys(["current_date", "today"], _DATE),
    **dict.fromkeys(["localtimestamp", "current_localtimestamp"], _TIMESTAMP),
}
_NOT_REWRITTEN: Final = frozenset(
    {*CLOCK_FUNCTIONS, *CLOCK_WORDS, "make_timestamptz", "timezone_hour", "timezone_minute"}
    - {*_NOW, *_LOCAL_NOW}
)
_ZONE_WORDS: Final = frozenset([
    *_NOT_REWRITTEN, *_NOW, *_LOCAL_NOW, "zone", "timezone", "timestamptz", "timetz",
    "to_timestamp", "time_bucket", "strptime", "try_strptime", "current_setting",
])  # fmt: skip
_FIELDS: Final = frozenset([
    "century", "day", "dayname", "dayofmonth", "dayofweek", "dayofyear", "decade", "dow", "doy",
    "hour", "isodow", "isoyear", "microsecond", "millisecond", "minute", "month", "monthname",
    "quarter", "second", "week", "weekday", "weekofyear", "year", "yearweek",
])  # fmt: skip
_CLOCK_UNITS: Final = frozenset(["hour", "minute", "second"])
_CALENDAR_UNITS: Final = frozenset(["day", "week", "month", "quarter", "year"])
_SAME_TYPE: Final = (
    exp.Paren, exp.Alias, exp.Window, exp.Filter, exp.IgnoreNulls, exp.Min, exp.Max, exp.AnyValue,
    exp.First, exp.Last, exp.FirstValue, exp.LastValue, exp.Lag, exp.Lead,
)  # fmt: skip
_COMPARISONS: Final = (
    exp.EQ, exp.NEQ, exp.LT, exp.LTE, exp.GT, exp.GTE, exp.NullSafeEQ, exp.NullSafeNEQ, exp.Between,
    exp.In,
)  # fmt: skip
_INDIFFERENT: Final = (
    exp.Ordered, exp.Group, exp.Rollup, exp.Cube, exp.Count, exp.ApproxDistinct, exp.Exists,
    exp.From, exp.Join, exp.CTE,
)  # fmt: skip
"""The nodes that only sort, group, count or name their operands."""
_OPAQUE: Final = (exp.Columns, exp.Pivot, exp.Summarize, exp.Lambda, exp.Dot)
"""The nodes that can use a column without naming it, or that hide the name of a function."""
_CALL: Final = re.compile(r'"?(\w+)"?\s*(?:\(.*\))?', re.DOTALL)
_MOMENT: Final = re.compile(
    r"\d{4}-\d\d?-\d\d?(?:[ T]\d\d?:\d\d(?::\d\d(?:\.\d+)?)?(Z|[+-]\d\d(?::?\d\d)?)?)?"
)


def kind_of_type(name: str) -> TimeKind:
    """Classify the DuckDB type `name`."""
    return _TYPES.get(name.upper(), _UNSUPPORTED if _ZONED_TYPE.search(name) else _OTHER)


def mentions_zones(sql: str) -> bool:
    """Return whether `sql` has a word that can create an instant or read the time zone."""
    return any(folded(text.strip('"')) in _ZONE_WORDS for _, text in tokens(sql))


def not_in_zone(what: str, zone: str) -> UnsupportedQuery:
    return UnsupportedQuery(
        f"{what} is not supported in the session time zone {zone}. Convert each TIMESTAMPTZ value "
        f"first, as in sold_at AT TIME ZONE '{zone}', or run RESET TimeZone."
    )


def in_zone(
    parsed: ParsedQuery, zone: str, columns: Sequence[Column], parameters: Sequence[TimeKind]
) -> str:
    """Rewrite `parsed` so that running it in UTC gives the same result as running it in `zone`.

    `columns` are the columns of all tables that the statement reads. `parameters` is empty if no
    values are bound.

    Raises:
        UnsupportedQuery: If the statement uses an instant in a way that cannot be rewritten.
    """
    kinds = {*parameters, *(kind_of_type(column.type) for column in columns)}
    if kinds.isdisjoint({_INSTANT, _UNSUPPORTED}) and not mentions_zones(parsed.text):
        return parsed.text
    try:
        edits = _Rewrite(parsed, zone, columns, parameters).edits()
    except RecursionError as error:
        raise not_in_zone("Such a deeply nested statement", zone) from error
    check_field_names(parsed, edits)
    aliases = [edit for edit in parsed.edits if edit.alias]
    return apply_edits(parsed.text, [*edits, *aliases, *name_preserving_edits(parsed, edits)])


class _Rewrite:
    """Infers the `TimeKind` of each syntax node, and collects the time zone conversions to add.

    This class does not track which table or subquery a column name refers to. All columns and
    aliases with the same name must therefore have the same `TimeKind`.
    """

    def __init__(
        self,
        parsed: ParsedQuery,
        zone: str,
        columns: Iterable[Column],
        parameters: Sequence[TimeKind],
    ) -> None:
        self._text, self._zone, self._tree = SplicedText(parsed, ()), zone, parsed.tree
        self._convert = f"timezone({quoted_text(zone)}, "
        self._kinds: dict[int, TimeKind] = {}
        self._wrappers: list[tuple[int, int, str, str]] = []
        self._replacements: list[Edit] = []
        self._used: set[str] = set()
        self._columns: dict[str, set[TimeKind]] = {}
        for column in columns:
            self._columns.setdefault(folded(column.name), set()).add(kind_of_type(column.type))
        self._aliases: dict[str, list[exp.Expr]] = {}
        for alias in self._tree.find_all(exp.Alias):
            self._aliases.setdefault(folded(alias.alias), []).append(alias)
        self._relations = {
            folded(node.name) for node in self._tree.find_all(exp.Table, exp.TableAlias)
        }
        self._parameters = {
            id(node): parameters[number] if number < len(parameters) else _UNKNOWN
            for node, number in placeholders(parsed)
        }

    def edits(self) -> list[Edit]:
        self._kind(self._tree)
        for name in sorted(self._used):
            kinds = {*self._columns.get(name, ()), *map(self._kind, self._aliases.get(name, ()))}
            if len(kinds) > 1 or _UNSUPPORTED in kinds:
                what = (
                    "has several types" if len(kinds) > 1 else "has a type that cannot be converted"
                )
                raise not_in_zone(f"The name {name[:60]}, which {what},", self._zone)
        # Operands are wrapped before the expressions that contain them.
        return [
            *(Edit(start=end, end=end, replacement=text) for _, end, _, text in self._wrappers),
            *(Edit(start=at, end=at, replacement=text) for at, _, text, _ in self._wrappers[::-1]),
            *self._replacements,
        ]

    def _kind(self, node: exp.Expr) -> TimeKind:
        if id(node) not in self._kinds:
            self._kinds[id(node)] = _UNSUPPORTED  # An alias can refer to itself.
            self._kinds[id(node)] = self._infer(node)
        return self._kinds[id(node)]

    def _infer(self, node: exp.Expr) -> TimeKind:
        if _is_opaque(node):
            raise self._refusal(node)
        if isinstance(node, exp.Column) and not node.is_star:
            return self._column(node)
        if isinstance(node, exp.Placeholder | exp.Null):
            return self._parameters.get(id(node), _UNKNOWN if node.key == "null" else _UNSUPPORTED)
        if isinstance(node, exp.Join):
            self._used.update(folded(name.name) for name in node.args.get("using") or ())
        kinds = {id(child): self._kind(child) for child in node.iter_expressions()}
        instants = [child for child in node.iter_expressions() if kinds[id(child)] is _INSTANT]
        if _UNSUPPORTED in kinds.values():
            raise self._refusal(node)
        kind = (
            self._query(node)
            or self._operator(node, instants)
            or self._call(node, instants)
            or (_OTHER if not instants or _is_indifferent(node) else None)
        )
        if kind is None:
            raise self._refusal(node)
        return kind

    def _column(self, node: exp.Column) -> TimeKind:
        name, table = folded(node.name), folded(node.table)
        is_defined = name in self._columns or name in self._aliases
        if not table and not is_defined and name in CLOCK_WORDS:
            return self._clock(node, name)
        # Anything else might be a whole row or the field of a struct.
        is_plain = (
            table in self._relations and table not in self._columns and table not in self._aliases
            if table
            else name not in self._relations
        )
        if not (is_defined and is_plain):
            raise not_in_zone(f"The name {node.sql()[:60]}, whose type is unknown,", self._zone)
        return self._named(name)

    def _named(self, name: str) -> TimeKind:
        self._used.add(name)
        if name in self._columns:
            return next(iter(self._columns[name]))
        return self._kind(self._aliases[name][0])

    def _query(self, node: exp.Expr) -> TimeKind | None:
        """Return the `TimeKind` of a subquery's result, or None if `node` is not a query."""
        if not isinstance(node, exp.Query):
            return None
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
        if is_value and len(first) > 1 and _INSTANT in first:
            raise self._refusal(node)
        return first[0] if is_value and len(first) == 1 else _OTHER

    def _operator(self, node: exp.Expr, instants: list[exp.Expr]) -> TimeKind | None:
        if isinstance(node, _SAME_TYPE) and not (node.args.get("default") or node.expressions):
            return self._kind(node.this)
        if isinstance(node, exp.Cast):
            return self._cast(node)
        if isinstance(node, exp.Add | exp.Sub):
            return self._shift(node)
        if isinstance(node, exp.AtTimeZone):
            return self._converted(node, node.this)
        if instants and isinstance(node, (*_COMPARISONS, exp.Coalesce, exp.Greatest, exp.Least)):
            for operand in node.iter_expressions():
                if isinstance(node, exp.In) and self._kind(operand) is not _INSTANT:
                    raise self._refusal(node)
                self._to_instant(operand)
            return _OTHER if isinstance(node, _COMPARISONS) else _INSTANT
        return None

    def _cast(self, node: exp.Cast) -> TimeKind | None:
        target, value = node.to.this.name, node.this
        kind = kind_of_type(target)
        if kind is not _INSTANT and _ZONED_TYPE.search(node.to.sql("duckdb")):
            raise self._refusal(node)
        if kind is _INSTANT and value.is_string and self._is_local_string(value):
            start, end = self._span(node)
            local = f"{self._convert}CAST({quoted_text(value.name)} AS TIMESTAMP))"
            self._replacements.append(Edit(start=start, end=end, replacement=local))
        elif kind is _INSTANT:
            self._to_instant(value)
        elif self._kind(value) is _INSTANT:
            if kind is _OTHER:
                return None
            self._wrap(value, self._convert, ")")
        return kind

    def _shift(self, node: exp.Add | exp.Sub) -> TimeKind | None:
        kind, amount = self._kind(node.this), node.expression
        if kind is _DATE and amount.is_int:
            return _DATE
        if not isinstance(amount, exp.Interval) or kind not in {_INSTANT, _TIMESTAMP, _DATE}:
            return None
        if kind is not _INSTANT:
            return _TIMESTAMP
        unit = folded(amount.text("unit")).removesuffix("s")
        if not amount.name.lstrip("-").isdecimal() or unit not in _CLOCK_UNITS | _CALENDAR_UNITS:
            return None
        if unit in _CALENDAR_UNITS:
            self._wrap(node.this, self._convert, ")")
            self._wrap(node, self._convert, ")")
        return _INSTANT

    def _converted(self, node: exp.Expr, value: exp.Expr) -> TimeKind:
        """Return the kind of an explicit conversion of `value` to or from a time zone."""
        kind = {_INSTANT: _TIMESTAMP, _TIMESTAMP: _INSTANT}.get(self._kind(value))
        if kind is None:
            raise self._refusal(node)
        return kind

    def _call(self, node: exp.Expr, instants: list[exp.Expr]) -> TimeKind | None:
        if not isinstance(node, exp.Func) or isinstance(node, exp.Binary | exp.Case | exp.Cast):
            return None
        name = self._function_name(node)
        if name in CLOCK_FUNCTIONS | CLOCK_WORDS:
            return self._clock(node, name)
        if name == "timezone" and len(node.expressions) == 2:
            return self._converted(node, node.expressions[1])
        if _hides_a_zone(node, name):
            raise self._refusal(node)
        if name in {"date_trunc", "datetrunc"}:
            return self._truncated(node)
        if not instants:
            return {"to_timestamp": _INSTANT, "make_date": _DATE, "date": _DATE}.get(name)
        if isinstance(node, exp.DayOfWeek):
            name = "dayofweek"
        elif isinstance(node, exp.Extract) or name in {"date_part", "datepart"}:
            part = next(node.iter_expressions())
            name = folded(part.name) if part.is_string or isinstance(part, exp.Var) else ""
        if name in _FIELDS or name in {"date", "strftime"}:
            self._wrap(instants[0], self._convert, ")")
            return _DATE if name == "date" else _OTHER
        return _OTHER if name in {"epoch", "epoch_ms", "epoch_us"} else None

    def _function_name(self, node: exp.Func) -> str:
        """Return the name as it was written, because sqlglot has one node for several functions."""
        span = self._text.span(node)
        if span and (call := _CALL.fullmatch(self._text.text[slice(*span)])):
            return folded(call[1])
        if isinstance(node, exp.UnixToTime):
            raise self._refusal(node)
        return folded(node.name if isinstance(node, exp.Anonymous) else node.sql_name())

    def _clock(self, node: exp.Expr, name: str) -> TimeKind:
        if name in _NOT_REWRITTEN or name in self._columns or name in self._aliases:
            raise self._refusal(node)
        if name in _NOW:
            return _INSTANT
        start, end = self._span(node)
        local = f"{self._convert}now())"
        local = f"CAST({local} AS DATE)" if _LOCAL_NOW[name] is _DATE else local
        self._replacements.append(Edit(start=start, end=end, replacement=local))
        return _LOCAL_NOW[name]

    def _truncated(self, node: exp.Expr) -> TimeKind | None:
        if not isinstance(node, exp.DateTrunc | exp.TimestampTrunc):
            return None
        kind, written = self._kind(node.this), node.args["unit"]
        if kind is not _INSTANT:
            return _TIMESTAMP if kind in {_DATE, _TIMESTAMP} else None
        unit = folded(written.name) if isinstance(written, exp.Var | exp.Literal) else ""
        self._wrap(node.this, self._convert, ")")
        if unit in _CALENDAR_UNITS or unit == "hour":
            self._wrap(node, self._convert, ")")
        elif unit in _CLOCK_UNITS and isinstance(node.this, exp.Column):
            # A local minute can occur twice. For these units, DuckDB keeps the value's offset.
            column = self._text.text[slice(*self._span(node.this))]
            self._wrap(node, f"({column} - ({self._convert}{column}) - ", "))")
        else:
            raise self._refusal(node)
        return _INSTANT

    def _to_instant(self, node: exp.Expr) -> None:
        """Make DuckDB's implicit conversion of `node` to an instant explicit."""
        kind = self._kind(node)
        if kind in {_DATE, _TIMESTAMP} or (node.is_string and self._is_local_string(node)):
            self._wrap(node, f"{self._convert}CAST(", " AS TIMESTAMP))")
        elif kind is _OTHER and not node.is_string:
            raise self._refusal(node.parent or node)

    def _is_local_string(self, node: exp.Expr) -> bool:
        moment = _MOMENT.fullmatch(node.name)
        if moment is None:
            raise self._refusal(node)
        return moment[1] is None

    def _wrap(self, node: exp.Expr, before: str, after: str) -> None:
        while isinstance(node, exp.Paren):
            node = node.this
        self._wrappers.append((*self._span(node), before, after))

    def _span(self, node: exp.Expr) -> tuple[int, int]:
        span = self._text.span(node)
        if span is None:
            raise not_in_zone(f"{node.sql('duckdb')[:80]} without parentheses", self._zone)
        return span

    def _refusal(self, node: exp.Expr) -> UnsupportedQuery:
        return not_in_zone(node.sql("duckdb")[:80], self._zone)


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
        return folded(node.text("kind")) == "range" and any(isinstance(b, exp.Expr) for b in bounds)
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
    while isinstance(query.parent, exp.Subquery | exp.SetOperation):
        query = query.parent
    owners = exp.From | exp.Join | exp.CTE | exp.Lateral | exp.Exists
    return query.parent is None or (query.arg_key == "this" and isinstance(query.parent, owners))


def _hides_a_zone(call: exp.Expr, name: str) -> bool:
    """Return whether a function call may depend on the time zone without a TIMESTAMPTZ argument.

    An example is `strptime` with a format that contains `%z`.
    """
    if name in {"strftime", "strptime", "try_strptime"}:
        pattern = call.args.get("format") or (call.expressions or [call])[-1]
        return not pattern.is_string or "z" in folded(pattern.name)
    if name in {"time_bucket", "date_bin"}:
        return len(list(call.iter_expressions())) > 2
    return name == "timezone" or name in _NOT_REWRITTEN
