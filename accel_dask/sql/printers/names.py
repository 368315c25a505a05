"""Prints the name that DuckDB gives to a select-list item without an alias.

The name is the expression in DuckDB's canonical notation. A rewrite of the expression must keep it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.model.names import quoted, quoted_text
from accel_dask.sql.functions.table import CLOCK_WORDS, FUNCTIONS
from accel_dask.sql.lexer.keywords import KEYWORDS
from accel_dask.sql.nodes import has_only, unparenthesized
from accel_dask.sql.tree import (
    IS_PLUS,
    SPAN,
    SPELLING,
    ParsedQuery,
    called,
    names_function,
    parameter_of,
)

_SHOWN: Final = {
    "coalesce": "COALESCE", "grouping": "GROUPING", "grouping_id": "GROUPING", "ifnull": "COALESCE",
    "percentile_cont": "quantile_cont", "percentile_disc": "quantile_disc", "try": "TRY",
}  # fmt: skip
"""The functions that DuckDB prints under another name, such as `ifnull` as `COALESCE`."""
_INTERVALS: Final = {
    "centuries": "CENTURY",
    "century": "CENTURY",
    "millennia": "MILLENNIUM",
    "millennium": "MILLENNIUM",
    "millisecond": "MILLISECONDS",
    "milliseconds": "MILLISECONDS",
    "microsecond": "MICROSECONDS",
    "microseconds": "MICROSECONDS",
} | {
    f"{unit}{plural}": unit.upper()
    for unit in ("day", "decade", "hour", "minute", "month", "quarter", "second", "week", "year")
    for plural in ("", "s")
}
"""How DuckDB spells each date part when it names a column such as `extract(days FROM t)`.

Date parts that are not listed keep the spelling that the query uses.
"""
_INTERVAL_CALLS: Final = {
    unit.upper(): f"to_{unit.removesuffix('s')}s({count})"
    for units, count in {
        "year quarter month week day": "CAST(trunc(CAST({} AS DOUBLE)) AS INTEGER)",
        "hour minute microseconds": "CAST(trunc(CAST({} AS DOUBLE)) AS BIGINT)",
        "second milliseconds": "CAST({} AS DOUBLE)",
    }.items()
    for unit in units.split()
}
"""How DuckDB prints `INTERVAL n unit`, by the spelling of the unit in `_INTERVALS`."""
_TRIMS: Final = {"LEADING": "ltrim", "TRAILING": "rtrim"}
_INFIX: Final[dict[type, str]] = {
    exp.Add: "+", exp.ArrayContainedBy: "<@", exp.ArrayContainsAll: "@>", exp.ArrayOverlaps: "&&",
    exp.BitwiseAnd: "&", exp.BitwiseLeftShift: "<<", exp.BitwiseOr: "|",
    exp.BitwiseRightShift: ">>", exp.Div: "/", exp.DPipe: "||", exp.EQ: "=", exp.Glob: "~~~",
    exp.GT: ">", exp.GTE: ">=", exp.ILike: "~~*", exp.IntDiv: "//", exp.JSONExtract: "->",
    exp.JSONExtractScalar: "->>", exp.Like: "~~", exp.LT: "<", exp.LTE: "<=", exp.Mod: "%",
    exp.Mul: "*", exp.NEQ: "!=", exp.NullSafeEQ: "IS NOT DISTINCT FROM",
    exp.NullSafeNEQ: "IS DISTINCT FROM", exp.StartsWith: "^@", exp.Sub: "-",
}  # fmt: skip
_TEMPLATES: Final[dict[type, str]] = {
    **{kind: f"({{this}} {operator} {{expression}})" for kind, operator in _INFIX.items()},
    exp.Alias: "{this} AS {alias}",
    exp.AtTimeZone: "timezone({zone}, {this})",
    exp.Between: "({this} BETWEEN {low} AND {high})",
    exp.BitwiseNot: "(~({this}))",
    exp.Bracket: "{this}[{expressions}]",
    exp.Cast: "CAST({this} AS {to})",
    exp.Date: "CAST({this} AS DATE)",
    exp.Distinct: "DISTINCT",
    exp.Exists: "EXISTS({this})",
    exp.Filter: "{this} FILTER ({expression})",
    exp.Group: "GROUP BY {expressions}",
    exp.Having: "HAVING {this}",
    exp.In: "({this} IN ({expressions}))",
    exp.Lambda: "(lambda {expressions}: {this})",
    exp.Limit: "LIMIT {expression}",
    exp.Not: "(NOT {this})",
    exp.Null: "NULL",
    exp.Offset: "OFFSET {expression}",
    exp.Order: "ORDER BY {expressions}",
    exp.Paren: "{this}",
    exp.PropertyEQ: "{this} := {expression}",
    exp.Qualify: "QUALIFY {this}",
    exp.RegexpFullMatch: "regexp_full_match({this}, {expression})",
    exp.RegexpLike: "regexp_matches({this}, {expression})",
    exp.Slice: "{this}:{expression}",
    exp.Star: "*",
    exp.Struct: "struct_pack({expressions})",
    exp.TableAlias: "{this}",
    exp.TryCast: "TRY_CAST({this} AS {to})",
    exp.Tuple: '"row"({expressions})',
    exp.Where: "WHERE {this}",
}
"""The notation of each kind of node, with a field for each of its arguments."""
_FIELD: Final = re.compile(r"\{(\w+)\}")
_FLAGS: Final = frozenset(["negate", "requires_string", "safe", "source_offset", "typed"])
"""The arguments of nodes that need no field in a template."""
_NOT_CALLS: Final = frozenset(["cast", "date", "exists", "extract", "try_cast"])
"""The keywords that have the syntax of a call, but another notation."""
_CLAUSES: Final = ("where", "group", "having", "qualify", "order", "limit", "offset")
_SHOWN_TYPES: Final = {
    "char": "VARCHAR",
    "character": "VARCHAR",
    "nchar": "VARCHAR",
    "dec": "DECIMAL",
    "double precision": "DOUBLE",
    "int": "INTEGER",
    "numeric": "DECIMAL",
    "real": "FLOAT",
} | {
    name.lower(): name
    for name in (
        "BIGINT", "BIT", "BOOLEAN", "DECIMAL", "FLOAT", "GEOMETRY", "INTEGER", "INTERVAL",
        "SMALLINT", "TIME", "TIMESTAMP", "VARCHAR", "VARIANT",
    )
}  # fmt: skip
"""Maps a type name in a cast to DuckDB's spelling of that type in a column name.

For example, DuckDB names the column `x::int` as `CAST(x AS INTEGER)`. A type that is not listed
here keeps the spelling that the query uses.
"""
_OPPOSITES: Final[dict[type, str]] = {
    exp.EQ: "!=", exp.NEQ: "=", exp.LT: ">=", exp.LTE: ">", exp.GT: "<=", exp.GTE: "<",
}  # fmt: skip
"""The negation of each comparison. DuckDB prints `x < ALL ...` as `NOT x >= ANY ...`."""
_PATH: Final = (exp.Column, exp.Dot, exp.Identifier)
_WITHOUT_SPAN: Final = (
    exp.Distinct,
    exp.Dot,
    exp.IgnoreNulls,
    exp.Kwarg,
    exp.Lambda,
    exp.PropertyEQ,
)
"""The parts of a call that can lack a span although they are in the statement."""
_PLAIN: Final = re.compile(r"(?!_?[0-9])[A-Za-z0-9_]+")
_MAX_REPEATED: Final = 10_000
"""The most characters that one `CASE x WHEN ...` can repeat. Nesting multiplies the length."""

_ColumnName = Callable[[exp.Column], str]


class _Unnamed(Exception):
    """Raised for a node whose notation is unknown."""


def derived_name(
    item: exp.Expr, parsed: ParsedQuery, column_name: _ColumnName | None = None
) -> str | None:
    """Return the column name that DuckDB gives to the expression `item` of `parsed`.

    Return None if the name cannot be predicted, or if it depends on the value of a parameter.
    To compare two expressions, pass `column_name`, which then prints their column references. The
    names of types and fields are then in uppercase.
    """
    try:
        return _Printer(parsed, column_name).name(item)
    except _Unnamed, RecursionError:
        return None


class _Printer:
    """Prints the nodes of one statement."""

    def __init__(self, parsed: ParsedQuery, column_name: _ColumnName | None) -> None:
        self._parsed, self._column_name = parsed, column_name

    def name(self, node: exp.Expr) -> str:  # noqa: C901, PLR0911, PLR0912 - one case for each node
        if called(node) and called(node) not in _NOT_CALLS:
            return self._call(node)
        match node:
            case exp.Var(parent=exp.Ordered()) if node.name.upper() == "ALL":
                return "COLUMNS(*)"
            case exp.Identifier():
                return _quoted_if_needed(node.name.upper() if self._column_name else node.name)
            case exp.Column() if self._column_name:
                return self._column_name(node)
            case exp.Column():
                return ".".join(map(self.name, node.parts))
            case exp.Dot() if all(isinstance(one, _PATH) for one in node.walk()):
                return self._filled(node, "{this}.{expression}")
            case exp.Literal() | exp.Placeholder():
                return self._token(node)
            case exp.Boolean():
                return str(node.this).lower()
            case exp.DataType():
                name = _type_name(node.meta_get(SPELLING, ()))
                return name.upper() if self._column_name else name
            case exp.Interval():
                return self._interval(node)
            case _ if called(node) == "extract":
                (part,), value = node.meta[SPELLING], node.expression or node.this
                part = part if part[0] == "'" else quoted_text(_INTERVALS.get(part.lower(), part))
                return f"date_part({part}, {self.name(value)})"
            case exp.And() | exp.Or():
                return f"({f' {node.key.upper()} '.join(map(self.name, _operands(node)))})"
            case exp.Neg():
                return self._negative(node.this)
            case exp.Is():
                return self._test(node, is_not=False)
            case exp.Not(this=exp.Is() as test) if test.meta_get(SPAN) is None:
                return self._test(test, is_not=True)
            case exp.Escape(this=exp.Like() | exp.ILike() as like):
                operands = self._listed([like.this, like.expression, node.expression])
                call = f"{like.key}_escape({operands})"
                return f"(NOT {call})" if like.args.get("negate") else call
            case exp.Collate():
                parts = getattr(node.expression, "parts", [node.expression])
                collation = _quoted_if_needed(".".join(part.name for part in parts))
                return f"{self.name(node.this)} COLLATE {collation}"
            case exp.Case():
                return self._case(node)
            case exp.WithinGroup() if called(node.this).startswith("percentile_"):
                return f"{self.name(node.this)[:-1]} {self.name(node.expression)})"
            case exp.Window():
                return self._window(node)
            case exp.Ordered():
                direction = {None: [], False: ["ASC"], True: ["DESC"]}[node.args.get("desc")]
                nulls = [word.upper() for word in node.meta_get(SPELLING, ())]
                return " ".join([self.name(node.this), *direction, *nulls])
            case exp.Group() if node.args.get("all") or node.expressions == [exp.Star()]:
                return "GROUP BY ALL"
            case exp.Select():
                return self._select(node)
            case _:
                return self._filled(node, _template(node))

    def _filled(self, node: exp.Expr, template: str) -> str:
        """Print `node` with `template`, which must have a field for each of its arguments."""
        _require(has_only(node, *_FIELD.findall(template), *_FLAGS))
        return _FIELD.sub(lambda field: self._listed(node.args.get(field[1])), template)

    def _listed(self, nodes: exp.Expr | Iterable[exp.Expr] | None) -> str:
        return ", ".join(map(self.name, [nodes] if isinstance(nodes, exp.Expr) else nodes or ()))

    def _token(self, node: exp.Expr) -> str:
        """Print a leaf that keeps its spelling, such as `.5` or `Current_Date`."""
        span = node.meta_get(SPAN)
        _require(span and parameter_of(node) is None and not any(node.iter_expressions()))
        return self._parsed.text[slice(*span)]

    def _negative(self, operand: exp.Expr) -> str:
        name, inner = self.name(operand), unparenthesized(operand)
        if not inner.is_number:
            return f"(-({name}))"
        _require(type(inner) is exp.Literal)  # DuckDB folds a double negation.
        return f"-{name}"

    def _test(self, node: exp.Is, *, is_not: bool) -> str:
        value, expected = self.name(node.this), self.name(node.expression)
        if type(node.expression) is exp.Null:
            return f"({value} IS {'NOT ' * is_not}NULL)"
        return f"(CAST({value} AS BOOLEAN) IS {'NOT ' * (not is_not)}DISTINCT FROM {expected})"

    def _interval(self, node: exp.Interval) -> str:
        unit = " ".join(node.meta_get(SPELLING, ())).lower()
        call = _INTERVAL_CALLS.get(_INTERVALS.get(unit, "")) if unit else "CAST({} AS INTERVAL)"
        if call is None:
            raise _Unnamed
        return call.format(self.name(node.this))

    def _case(self, node: exp.Case) -> str:
        name, operand = "CASE ", self._listed(node.this)
        _require(len(operand) * len(node.args["ifs"]) <= _MAX_REPEATED)
        for branch in node.args["ifs"]:
            condition, result = self.name(branch.this), self.name(branch.args["true"])
            condition = f"({operand} = {condition})" if operand else condition
            name += f" WHEN ({condition}) THEN ({result})"
        return f"{name} ELSE {self._listed(node.args.get('default')) or 'NULL'} END"

    def _call(self, node: exp.Expr, shown: str = "") -> str:
        name = called(node)
        if name in CLOCK_WORDS and self._token(node).lower() == name:
            return self._token(node)
        # `ARRAY(SELECT ...)` is a subquery, and `unnest` can expand a struct into columns.
        _require(name in FUNCTIONS and name not in {"array", "unnest"})
        parts = [*_call_parts(node)]
        values = [one for one in parts if not isinstance(one, exp.Distinct | exp.Ordered)]
        if isinstance(node, exp.Trim | exp.Substring) or name == "position":
            values = [*node.iter_expressions()]  # Keywords can change the order of the arguments.
            name = _TRIMS.get(node.text("position"), name)
        else:
            values.sort(key=lambda one: min(filter(None, (n.meta_get(SPAN) for n in one.walk()))))
        arguments = [*map(self.name, values)]
        if written := node.meta_get(SPELLING):
            _require(written.count("") == len(arguments))
            arguments = [one or arguments.pop(0) for one in written]
        if name == "count" and arguments in ([], ["*"]):
            name, arguments = "count_star", []
        distinct = "DISTINCT " * (exp.Distinct in map(type, parts))
        order = self._listed(one for one in parts if type(one) is exp.Ordered)
        inside = f"{distinct}{', '.join(arguments)}{order and ' ORDER BY '}{order}"
        return f"{shown or _SHOWN.get(name) or _quoted_if_needed(name)}({inside})"

    def _window(self, node: exp.Window) -> str:
        """Print a call with a window that has neither a name nor EXCLUDE."""
        _require(has_only(node, "this", "partition_by", "order", "spec", "over"))
        call = node.this.this if type(node.this) is exp.Filter else node.this
        _require(function := called(call))
        function += "_value" * (function in {"first", "last"})
        keys = self._listed(node.args.get("partition_by"))
        clauses = [keys and f"PARTITION BY {keys}", self._listed(node.args.get("order"))]
        if frame := node.args.get("spec"):
            _require(not frame.args.get("exclude"))
            clauses.append(self._frame(frame))
        condition = "" if call is node.this else f" FILTER ({self.name(node.this.expression)})"
        return f"{self._call(call, function)}{condition} OVER ({' '.join(filter(None, clauses))})"

    def _frame(self, frame: exp.WindowSpec) -> str:
        unit = frame.text("kind").upper()
        start, end = self._bound(frame, "start"), self._bound(frame, "end")
        if (start, end) == ("UNBOUNDED PRECEDING", "UNBOUNDED FOLLOWING"):
            unit = "ROWS"
        is_default = (unit, start, end) == ("RANGE", "UNBOUNDED PRECEDING", "CURRENT ROW")
        return "" if is_default else f"{unit} BETWEEN {start} AND {end}"

    def _bound(self, frame: exp.WindowSpec, key: str) -> str:
        value = frame.args.get(key, "CURRENT ROW")
        name = value if isinstance(value, str) else self.name(value)
        return f"{name} {frame.text(f'{key}_side').upper()}".rstrip()

    def _select(self, node: exp.Select) -> str:
        _require(has_only(node, "distinct", "expressions", "from_", "joins", *_CLAUSES))
        sources = [self.name(first.this)] if (first := node.args.get("from_")) else []
        for join in node.args.get("joins", ()):
            _require(sources and has_only(join, "this", "side", "kind", "on", "using"))
            on, using = self._listed(join.args.get("on")), self._listed(join.args.get("using"))
            source = self.name(join.this) + (on and f" ON ({on})") + (using and f" USING ({using})")
            if join.kind or on or using:
                source = f"({sources.pop()} {join.side or join.kind or 'INNER'} JOIN {source})"
            sources.append(source)
        words = ["SELECT", self._listed(node.args.get("distinct")), self._listed(node.expressions)]
        words += ["FROM", " , ".join(sources)] if sources else []
        words += [self._listed(node.args.get(clause)) for clause in _CLAUSES]
        return " ".join(filter(None, words))


def _template(node: exp.Expr) -> str:  # noqa: C901, PLR0911 - one case for each node
    """Return the notation of `node` in the format of `_TEMPLATES`."""
    spelling, alias = "".join(node.meta_get(SPELLING, ())), " AS {alias}" * ("alias" in node.args)
    match node:
        case exp.Paren() if node.meta_get(IS_PLUS):
            return "(+({this}))"
        case exp.Tuple() if type(node.parent) is exp.Group and not node.expressions:
            return "()"
        case exp.Pow():
            return f"({{this}} {spelling} {{expression}})"
        case exp.Like() | exp.ILike() if node.args.get("negate"):
            return f"({{this}} !{_INFIX[type(node)]} {{expression}})"
        case exp.Binary(expression=exp.All()) if type(node) in _OPPOSITES:
            return f"(NOT ({{this}} {_OPPOSITES[type(node)]} {{expression}}))"
        case exp.Any() | exp.All() if type(node.parent) in _OPPOSITES:
            return "ANY{this}" if type(node.this) is exp.Subquery else "ANY(SELECT unnest({this}))"
        case exp.In() if node.args.get("query"):
            return "({this} = ANY{query})"
        case exp.In() if node.args.get("field"):
            return "contains({field}, {this})"
        case exp.In() if spelling == "[":
            return "contains(list_value({expressions}), {this})"
        case exp.Array():
            return "(ARRAY[{expressions}])" if spelling else "list_value({expressions})"
        case exp.Subquery():
            return ("{this}" if type(node.this) is exp.Subquery else "({this})") + alias
        case exp.Table():
            parts = [f"{{{key}}}" for key in ("catalog", "db", "this") if node.args.get(key)]
            return ".".join(parts) + alias
        case _:
            _require(type(node) in _TEMPLATES)
            return _TEMPLATES[type(node)]


def _call_parts(node: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the arguments, sort keys and DISTINCT of a call, but no node that sqlglot has added."""
    for child in node.iter_expressions():
        is_written = child.meta_get(SPAN) or isinstance(child, _WITHOUT_SPAN)
        if type(child) is exp.Identifier and names_function(child):
            continue
        if is_written and type(child) is not exp.Order:
            yield child
        if not is_written or isinstance(child, exp.Distinct | exp.Order):
            yield from _call_parts(child)


def _operands(node: exp.Expr) -> Iterator[exp.Expr]:
    """Yield the operands of an AND or OR. DuckDB flattens `(a OR b) OR c`."""
    pending = [node]
    while pending:
        if type(operand := unparenthesized(pending.pop())) is type(node):
            pending += operand.expression, operand.this
        else:
            yield operand


def _type_name(tokens: Sequence[str]) -> str:
    """Print the type that consists of `tokens`."""
    match [token.lower() for token in tokens]:
        case [_, *_, "[", "]"]:
            return f"{_type_name(tokens[:-2])}[]"
        case [_, *_, "[", size, "]"]:
            return f"{_type_name(tokens[:-3])}[{size}]"
        case [word, "(", _, *_, ")"] if _SHOWN_TYPES.get(word) in {"DECIMAL", "VARCHAR"}:
            return f"{_SHOWN_TYPES[word]}({', '.join(tokens[2:-1:2])})"
        case ["time" | "timestamp" as word, zone, "time", "zone"]:
            return word.upper() + " WITH TIME ZONE" * (zone == "with")
        case [word] if word in _SHOWN_TYPES:
            return _SHOWN_TYPES[word]
        case ["json"]:
            return quoted(tokens[0])
        case [word] if word in {"double", "text"} or _quoted_if_needed(word) == word:
            return tokens[0]
        case _:
            raise _Unnamed


def _require(condition: object) -> None:
    if not condition:
        raise _Unnamed


def _quoted_if_needed(name: str) -> str:
    if _PLAIN.fullmatch(name) and name.lower() not in KEYWORDS:
        return name
    return quoted(name)
