"""Parses and prints the expressions of rollups, which are written in a subset of DuckDB's SQL.

The grammar has no subqueries, parameters or table functions. A loader receives only SQL that was
printed from the parsed tree, never the user's original text.

Declarations have a parser of their own, because loaders read them and must start without importing
sqlglot. The aggregates of queries are converted from the syntax tree with the same constructors.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, TypeVar

from accel_dask.model.names import folded, quoted, quoted_text
from accel_dask.model.sort_keys import SORT_KEY
from accel_dask.sql.functions.table import FUNCTIONS
from accel_dask.sql.types import UNKNOWN, Type

_T = TypeVar("_T")

MAX_CHARACTERS: Final = 2000
_MAX_DEPTH: Final = 40
_MAX_WIDTH: Final = 2000
"""The most nodes at one depth. An operand can be repeated, so each level can double them."""

_TOKEN: Final = re.compile(
    r"""\s*+((?:\d+(?:\.\d+)?(?:[eE][-+]?\d+)?(?![\w.]))|'(?:[^'\0]|'')*+'|"(?:[^"\0]|"")++"
    |[^\W\d]\w*+(?![$])|::|//|<>|->>?|\|\||[<>!=]=|-(?!-)|/(?!\*)|[\[\]+*%(),.<>=])""",
    re.VERBOSE,
)
_WORD: Final = re.compile(r"[^\W\d]\w*")
_NUMBER: Final = re.compile(r"[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
_RESERVED_LIST: Final = """
all and as between case cast distinct else end false from ilike in is like not null or order select
then true when where
"""
_RESERVED: Final = frozenset(_RESERVED_LIST.split())
_COMPARISONS: Final = {"==": "=", "!=": "<>"} | {op: op for op in ("=", "<>", "<", "<=", ">", ">=")}
_TYPES: Final = {
    **{
        name.lower(): name
        for name in ("BIGINT", "DATE", "HUGEINT", "INTERVAL", "SMALLINT", "TIMESTAMP", "TINYINT")
    },
    **dict.fromkeys(["boolean", "bool"], "BOOLEAN"),
    **dict.fromkeys(["integer", "int", "int4"], "INTEGER"),
    **dict.fromkeys(["double", "float8"], "DOUBLE"),
    **dict.fromkeys(["float", "real"], "FLOAT"),
    **dict.fromkeys(["decimal", "numeric"], "DECIMAL"),
    **dict.fromkeys(["varchar", "text"], "VARCHAR"),
    "int8": "BIGINT",
    "json": "JSON",
    "timestamptz": "TIMESTAMP WITH TIME ZONE",
}
_JSON_KEY: Final = re.compile(r"""'(?:([A-Za-z_]\w*)|\$\."([A-Za-z_]\w*)")'""", re.ASCII)
_PARTS: Final = {"epoch": "epoch"} | {
    name: part for part in ("year", "month", "day", "hour", "minute") for name in (part, f"{part}s")
}
"""Maps the first argument of `date_part` to the equivalent function."""
ARROWS: Final = {"->": "json_extract", "->>": "json_extract_string"}
"""The function that each JSON operator stands for."""
SUBSCRIPT: Final = "[]"
"""The operator that reads a field of a struct, an element of a list or a value of a map."""
CASTS: Final = frozenset(["CAST", "TRY_CAST"])
KEEPS_VALUES: Final = frozenset([
    "||", "concat", "lower", "ltrim", "md5", "nullif", "replace", "reverse", "rtrim",
    "strip_accents", "to_json", "translate", "trim", "upper", "url_decode", SORT_KEY,
])  # fmt: skip
"""The functions whose result has about as many distinct values as their argument."""
LITERALS: Final = frozenset(["NUMBER", "STRING", "BOOLEAN", "NULL"])


class UnsupportedExpression(Exception):
    """Raised if an expression cannot be part of a rollup. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Expression:
    """A scalar expression over the columns of one row."""

    operator: str
    """A symbol, a lowercase function name, or an uppercase word such as COLUMN, CASE or NUMBER."""
    operands: tuple[Expression, ...] = ()
    """The arguments. For CASE, conditions and results alternate, and the ELSE result is last."""
    value: str = ""
    """The name of a column, the SQL of a literal, or the target type of a cast."""
    table: str = ""
    """The qualifier of a column."""
    type: Type = UNKNOWN
    """The DuckDB type. It is unknown until `expressions.typed` sets it."""
    key: str = ""
    """Identifies the expression's value: expressions with the same key have the same value.

    `expressions.typed` sets the key.
    """

    def walk(self) -> Iterator[Expression]:
        """Yield this expression and all expressions inside it."""
        yield self
        for operand in self.operands:
            yield from operand.walk()

    @property
    def columns(self) -> list[Expression]:
        return [node for node in self.walk() if node.operator == "COLUMN"]


NULL: Final = Expression("NULL", value="NULL")


class SortKey(NamedTuple):
    """An element of an ORDER BY clause."""

    expression: Expression
    is_descending: bool = False
    has_nulls_first: bool = False

    @property
    def direction(self) -> str:
        """The SQL that follows the expression."""
        return " DESC" * self.is_descending + " NULLS FIRST" * self.has_nulls_first


class AggregateCall(NamedTuple):
    """A parsed call of an aggregate."""

    function: str
    """The lowercase name."""
    arguments: tuple[Expression, ...]
    """The arguments. `count(*)` has none."""
    order: tuple[SortKey, ...] = ()

    @property
    def expressions(self) -> list[Expression]:
        return [*self.arguments, *(key.expression for key in self.order)]


def parse_call(text: str) -> AggregateCall:
    """Parse an aggregate call.

    If the call has at most one argument and no ORDER BY, it can have a FILTER clause, which is
    moved into the argument: `f(x) FILTER (WHERE c)` becomes `f(CASE WHEN c THEN x END)`. The two
    forms are equivalent for aggregates that ignore NULL.

    Raises:
        UnsupportedExpression: If the text is not such a call.
    """
    call = _Parser(text).call()
    for node in call.expressions:
        within_limits(node)
    return call


def parse_expression(text: str) -> Expression:
    """Parse a scalar expression.

    Raises:
        UnsupportedExpression: If the text is not an expression that a rollup can compute.
    """
    return within_limits(_Parser(text).scalar())


def field_of(struct: Expression, path: Sequence[str]) -> Expression:
    """Return the expression that reads the field of `struct` to which the names in `path` lead."""
    for name in path:
        struct = Expression(SUBSCRIPT, (struct, Expression("STRING", value=quoted_text(name))))
    return struct


def within_limits(node: Expression) -> Expression:
    """Return `node`, or raise `UnsupportedExpression` if it is too deep or too large."""
    level = [node]
    for _ in range(_MAX_DEPTH):
        if not (level := [operand for one in level for operand in one.operands]):
            return node
        if len(level) > _MAX_WIDTH:
            raise UnsupportedExpression("it is too large")
    raise UnsupportedExpression("it is nested too deeply")


def filtered(argument: Expression | None, condition: Expression) -> Expression:
    """Return the argument that is equivalent to `argument` with a FILTER clause."""
    return Expression("CASE", (condition, argument or number("1"), NULL))


def is_filtered(node: Expression) -> bool:
    """Return whether the typed expression `node` has the form `CASE WHEN c THEN x END`."""
    return node.operator == "CASE" and [one.key for one in node.operands[2:]] == ["NULL"]


def is_strict(node: Expression) -> bool:
    """Return whether `node` is certainly NULL in a row in which all its columns are NULL."""
    if node.operator == "CASE":
        return all(map(is_strict, (*node.operands[1::2], node.operands[-1])))
    if node.operator in {*CASTS, "NEGATE", "+", "-", "*", "/", "//", "%", "abs", "round"}:
        return any(map(is_strict, node.operands))
    return node.operator in {"COLUMN", "NULL"}


def number(text: str) -> Expression:
    if not _NUMBER.fullmatch(text):
        raise UnsupportedExpression(f"the number {text} is not supported in that notation")
    return Expression("NUMBER", value=text.lower())


def negated(node: Expression) -> Expression:
    if node.operator != "NUMBER":
        return Expression("NEGATE", (node,))
    if node.value.startswith("-"):
        raise UnsupportedExpression("a number has two minus signs")
    return Expression("NUMBER", value=f"-{node.value}")


def cast_to(node: Expression, kind: Type, operator: str = "CAST") -> Expression:
    if kind.name.partition("(")[0] not in _TYPES.values():
        raise UnsupportedExpression(f"a cast to {kind.abbreviated} is not supported")
    return Expression(operator, (node,), kind.name)


def case_of(
    subject: Expression | None, arms: Sequence[Expression], otherwise: Expression
) -> Expression:
    """Return a CASE expression. In `arms`, the WHEN and THEN expressions alternate."""
    operands = [
        Expression("=", (subject, one)) if subject and index % 2 == 0 else one
        for index, one in enumerate(arms)
    ]
    return Expression("CASE", (*operands, otherwise))


def call_of(name: str, arguments: tuple[Expression, ...]) -> Expression:
    if name == "if" and len(arguments) == 3:
        return Expression("CASE", arguments)
    name = FUNCTIONS[name].name if name in FUNCTIONS else name
    if name in {"date_part", "extract"} and arguments and arguments[0].operator == "STRING":
        part = _PARTS.get(arguments[0].value[1:-1].lower())
        return Expression(part, arguments[1:]) if part else Expression(name, arguments)
    path = arguments[-1] if name in ARROWS.values() and arguments else NULL
    if path.operator == "STRING" and (key := _JSON_KEY.fullmatch(path.value)):
        # 'kind', '$."kind"' and '$.kind' are the same path.
        arguments = (*arguments[:-1], Expression("STRING", value=f"'$.{key[1] or key[2]}'"))
    return Expression(name, arguments)


_Pieces = Sequence[str | Expression]


def sql_of(node: Expression, name_of: Callable[[Expression], str]) -> str:
    """Return the SQL of `node`, calling `name_of` to get the SQL of each column reference."""
    return "".join(
        [
            piece
            if isinstance(piece, str)
            else name_of(piece)
            if piece.operator == "COLUMN"
            else piece.value
            for piece in pieces_of(node)
        ]
    )


def pieces_of(node: Expression) -> _Pieces:
    """Return the SQL of `node` as a sequence of syntax, columns and literals."""
    if node.operator == "COLUMN" or node.operator in LITERALS:
        return [node]
    parts = list(map(pieces_of, node.operands))
    if node.operator in CASTS:
        return [f"{node.operator}(", *parts[0], f" AS {node.value})"]
    if node.operator == "CASE":
        arms = [
            [" WHEN ", *c, " THEN ", *r] for c, r in zip(parts[:-1:2], parts[1::2], strict=True)
        ]
        otherwise = [] if node.operands[-1].operator == "NULL" else [" ELSE ", *parts[-1]]
        return ["CASE", *_joined("", arms), *otherwise, " END"]
    if node.operator.islower():
        return [f"{node.operator}(", *_joined(", ", parts), ")"]
    first, *others = (
        part if _is_atom(operand) else ["(", *part, ")"]
        for operand, part in zip(node.operands, parts, strict=True)
    )
    special: dict[str, _Pieces] = {
        SUBSCRIPT: [*first, "[", *parts[-1], "]"],
        "NEGATE": ["-", *first],
        "NOT": ["NOT ", *first],
        "IS NULL": [*first, " IS NULL"],
        "IN": [*first, " IN (", *_joined(", ", others), ")"],
        "BETWEEN": [*first, " BETWEEN ", *_joined(" AND ", others)],
    }
    return special.get(node.operator) or _joined(f" {node.operator} ", [first, *others])


def _joined(separator: str, parts: Sequence[_Pieces]) -> _Pieces:
    return [piece for part in parts for piece in (separator, *part)][1:]


def plain_or_quoted(name: str) -> str:
    """Return `name` for use in a rollup declaration, with quotes only if it needs them."""
    return name if _WORD.fullmatch(name) and folded(name) not in _RESERVED else quoted(name)


def _is_atom(node: Expression) -> bool:
    is_enclosed = node.operator in {*CASTS, "CASE", SUBSCRIPT} or node.operator.islower()
    return is_enclosed or not node.operands


class _Parser:
    """A recursive-descent parser. It rejects chained comparisons, such as `a < b < c`."""

    def __init__(self, text: str) -> None:
        if len(text) > MAX_CHARACTERS:
            raise UnsupportedExpression(f"it is longer than {MAX_CHARACTERS:,} characters")
        self._tokens: list[str] = []
        at, text = 0, text.rstrip()
        while at < len(text):
            token = _TOKEN.match(text, at)
            if token is None:
                raise UnsupportedExpression(f"{text[at:].lstrip()[0]!r} is not supported")
            self._tokens.append(token[1])
            at = token.end()
        self._at = 0
        self._depth = 0

    def call(self) -> AggregateCall:
        function = folded(self._take())
        self._expect("(")
        arguments: tuple[Expression, ...] = ()
        order: tuple[SortKey, ...] = ()
        if self._peek(1) == ")" and self._peek() in _RESERVED - {"null", "true", "false"}:
            arguments = (Expression("COLUMN", value=self._take()),)
        elif not self._skip("*") and self._peek() != ")":
            arguments = self._list(self._expression)
        if arguments and self._skip("order"):
            self._expect("by")
            order = self._list(self._sort_key)
        self._expect(")")
        if not arguments and function != "count":
            raise UnsupportedExpression("* is allowed only in count(*)")
        if len(arguments) < 2 and not order and self._skip("filter"):
            self._expect("(")
            self._skip("where")
            arguments = (filtered(next(iter(arguments), None), self._expression()),)
            self._expect(")")
        self._expect("")
        return AggregateCall(function, arguments, order)

    def _sort_key(self) -> SortKey:
        node, is_descending = self._expression(), not self._skip("asc") and self._skip("desc")
        has_nulls_first = False
        if self._skip("nulls") and not (has_nulls_first := self._skip("first")):
            self._expect("last")
        return SortKey(node, is_descending, has_nulls_first)

    def scalar(self) -> Expression:
        node = self._expression()
        self._expect("")
        return node

    def _expression(self) -> Expression:
        self._depth += 1
        if self._depth > _MAX_DEPTH:
            raise UnsupportedExpression("it is nested too deeply")
        node = self._chain(("or",), lambda: self._chain(("and",), self._negation))
        self._depth -= 1
        return node

    def _chain(self, operators: tuple[str, ...], read: Callable[[], Expression]) -> Expression:
        node = read()
        while self._peek() in operators:
            node = Expression(self._take().upper(), (node, read()))
        return node

    def _negation(self) -> Expression:
        return Expression("NOT", (self._predicate(),)) if self._skip("not") else self._predicate()

    def _predicate(self) -> Expression:
        left = self._value()
        if self._peek() in _COMPARISONS:
            return Expression(_COMPARISONS[self._take()], (left, self._value()))
        has_is = self._skip("is")
        is_negated = self._skip("not")
        if has_is:
            self._expect("null")
            node = Expression("IS NULL", (left,))
        elif self._skip("between"):
            low = self._sum()
            self._expect("and")
            node = Expression("BETWEEN", (left, low, self._sum()))
        elif self._skip("in"):
            node = Expression("IN", (left, *self._arguments()))
        elif self._peek() in {"glob", "like", "ilike"}:
            node = Expression(self._take().upper(), (left, self._value()))
        elif is_negated:
            raise self._unexpected()
        else:
            return left
        return Expression("NOT", (node,)) if is_negated else node

    def _value(self) -> Expression:
        node = self._sum()
        while (sign := self._peek()) == "||" or sign in ARROWS:
            self._take()
            node = call_of(ARROWS.get(sign, sign), (node, self._sum()))
        return node

    def _sum(self) -> Expression:
        return self._chain(("+", "-"), lambda: self._chain(("*", "/", "//", "%"), self._factor))

    def _factor(self) -> Expression:
        is_negative = self._skip("-")
        node = self._operand()
        while self._skip("["):
            node = Expression(SUBSCRIPT, (node, self._expression()))
            self._expect("]")
        while self._skip("::"):
            node = Expression("CAST", (node,), self._type())
        return negated(node) if is_negative else node

    def _operand(self) -> Expression:
        word = self._peek()
        if self._skip("("):
            node = self._expression()
            self._expect(")")
            return node
        if self._skip("case"):
            return self._case()
        if word.upper() in CASTS and self._peek(1) == "(":
            self._at += 2
            node = self._expression()
            self._expect("as")
            node = Expression(word.upper(), (node,), self._type())
            self._expect(")")
            return node
        if word in _TYPES and self._peek(1).startswith("'"):
            kind = self._type()
            return Expression("CAST", (self._operand(),), kind)
        if _WORD.fullmatch(word) and word not in _RESERVED and self._peek(1) == "(":
            return call_of(folded(self._take()), self._arguments())
        return self._literal() or self._column()

    def _literal(self) -> Expression | None:
        word = self._peek()
        if word.startswith("'"):
            return Expression("STRING", value=self._take())
        if _NUMBER.fullmatch(word):
            return number(self._take())
        if word in {"true", "false"}:
            return Expression("BOOLEAN", value=self._take().lower())
        return NULL if self._skip("null") else None

    def _column(self) -> Expression:
        parts = [self._name()]
        while self._skip("."):
            parts.append(self._name())
        return Expression("COLUMN", value=parts[-1], table=".".join(parts[:-1]))

    def _name(self) -> str:
        word = self._peek()
        if word.startswith('"'):
            return self._take()[1:-1].replace('""', '"')
        if not _WORD.fullmatch(word) or word in _RESERVED:
            raise self._unexpected()
        return self._take()

    def _case(self) -> Expression:
        subject = None if self._peek() == "when" else self._value()
        operands: list[Expression] = []
        while self._skip("when"):
            operands.append(self._expression())
            self._expect("then")
            operands.append(self._expression())
        if not operands:
            raise self._unexpected()
        otherwise = self._expression() if self._skip("else") else NULL
        self._expect("end")
        return case_of(subject, operands, otherwise)

    def _arguments(self) -> tuple[Expression, ...]:
        self._expect("(")
        arguments = self._list(self._expression)
        self._expect(")")
        return arguments

    def _list(self, read: Callable[[], _T]) -> tuple[_T, ...]:
        elements = [read()]
        while self._skip(","):
            elements.append(read())
        return tuple(elements)

    def _type(self) -> str:
        if self._peek() not in _TYPES:
            raise self._unexpected()
        kind = _TYPES[folded(self._take())]
        if kind == "DOUBLE":
            self._skip("precision")
        elif kind == "TIMESTAMP" and self._skip("with"):
            self._expect("time")
            self._expect("zone")
            return _TYPES["timestamptz"]
        elif kind == "DECIMAL":
            sizes = [one.value for one in self._arguments()] if self._peek() == "(" else ["18", "3"]
            if len(sizes) > 2 or not all(size.isascii() and size.isdigit() for size in sizes):
                raise UnsupportedExpression("a DECIMAL type has an invalid precision or scale")
            return f"DECIMAL({int(sizes[0])},{int(sizes[1]) if sizes[1:] else 0})"
        return kind

    def _peek(self, ahead: int = 0) -> str:
        at = self._at + ahead
        return folded(self._tokens[at]) if at < len(self._tokens) else ""

    def _take(self) -> str:
        if not self._peek():
            raise self._unexpected()
        self._at += 1
        return self._tokens[self._at - 1]

    def _skip(self, word: str) -> bool:
        is_next = self._peek() == word
        self._at += is_next
        return is_next

    def _expect(self, word: str) -> None:
        if not self._skip(word):
            raise self._unexpected()

    def _unexpected(self) -> UnsupportedExpression:
        word = self._peek()
        return UnsupportedExpression(
            f"{word!r} is not supported there" if word else "it is cut off"
        )
