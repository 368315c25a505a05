"""Parses expressions with PostgreSQL's operator precedence."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from accel_dask.sql.frontends.postgres.sqlstate import not_supported
from accel_dask.sql.frontends.postgres.syntax.tokens import Kind, Tokens
from accel_dask.sql.frontends.postgres.syntax.tree import (
    Call,
    Case,
    Cast,
    Constant,
    Expression,
    Name,
    Operation,
    Parameter,
    Quantified,
    QueryTree,
    SortKey,
    Star,
    Subquery,
    TypeName,
    Window,
)

_OR, _AND, _NOT, _IS, _COMPARE, _RANGE, _OTHER, _ADD, _MULTIPLY, _POWER, _ZONE, _COLLATE, _SIGN = (
    range(1, 14)
)
_PRECEDENCE: Final = {
    word: level
    for level, words in {
        _OR: "or", _AND: "and", _IS: "is isnull notnull", _COMPARE: "= <> < <= > >=",
        _RANGE: "not between in like ilike similar", _ADD: "+ -", _MULTIPLY: "* / %", _POWER: "^",
        _COLLATE: "collate",
    }.items()
    for word in words.split()
}  # fmt: skip
_WITHOUT_PARENTHESES: Final = frozenset([
    "current_date", "current_timestamp", "localtimestamp", "localtime", "current_time", "user",
    "current_user", "current_role", "session_user", "current_catalog", "current_schema",
])  # fmt: skip
_FRAME_WORDS: Final = (
    "rows", "range", "groups", "between", "and", "unbounded", "preceding", "following",
    "current row", "exclude", "group", "ties", "no others",
)  # fmt: skip
_AFTER_EXPRESSION: Final = frozenset([",", ")", "as", "from", "group", "order", "limit"])
"""Common tokens that cannot continue an expression."""
_INTERVAL_PARTS: Final = ("years", "months", "weeks", "days", "hours", "mins", "secs")
_LONG_TYPES: Final = ("double precision", "character varying")
QUERY_WORDS: Final = ("select", "with", "values", "table")


class ExpressionParser:
    """A parser for expressions. Each method parses one construct or raises QueryError."""

    def __init__(self, tokens: Tokens, query: Callable[[QueryTree | None], QueryTree]) -> None:
        """Create a parser that reads from `tokens`.

        The callback `query` parses a subquery. If the start of the subquery has already been
        parsed, the callback receives that part. Otherwise it receives None.
        """
        self._tokens = tokens
        self._query = query

    def expression(self, above: int = 0, left: Expression | None = None) -> Expression:
        """Parse an expression. `left` is its first operand, if that has already been parsed."""
        left = left or self._prefixed()
        while (level := self._precedence()) > above:
            left = self._infix(left, level)
        return left

    def operand(self) -> Expression:
        """Parse an operand of AND."""
        return self.expression(_AND)

    def order_by(self) -> tuple[SortKey, ...]:
        return self._tokens.listed(self._sort_key) if self._tokens.take("order by") else ()

    def window(self) -> Window:
        tokens = self._tokens
        if not tokens.take("("):
            return Window(tokens.name())
        has_base = tokens.has_name and tokens.key() not in ("partition", *_FRAME_WORDS)
        base = tokens.name() if has_base else ""
        partition = tokens.listed(self.expression) if tokens.take("partition by") else ()
        order = self.order_by()
        frame: list[str | Expression] = []
        while not tokens.take(")"):
            frame.append(tokens.take(*_FRAME_WORDS) or self.expression(_AND))
        return Window(base, partition, order, tuple(frame))

    def call(self, parts: tuple[str, ...]) -> Call:
        """Parse a function call, starting at its opening parenthesis.

        `parts` is the function's qualified name, which the caller has already parsed.
        """
        tokens, name = self._tokens, _unqualified(parts)
        tokens.expect("(")
        if len(parts) == 1 and (special := self._keyword_call(name)):
            return tokens.closed(special)
        is_distinct = tokens.take("distinct", "all") == "distinct"
        arguments = (
            () if tokens.take("*") or tokens.key() == ")" else tokens.listed(self.expression)
        )
        order = tokens.closed(self.order_by())
        within = tokens.closed(self.order_by()) if tokens.take("within group (") else ()
        condition = tokens.closed(self.expression()) if tokens.take("filter ( where") else None
        window = self.window() if tokens.take("over") else None
        return Call(name, arguments, is_distinct, order, within, condition, window)

    def _sort_key(self) -> SortKey:
        value = self.expression()
        is_descending = self._tokens.take("asc", "desc") == "desc"
        nulls = self._tokens.take("nulls first", "nulls last")
        return SortKey(value, is_descending, nulls == "nulls first" if nulls else is_descending)

    def _precedence(self) -> int:
        tokens = self._tokens
        if (word := tokens.key()) in _AFTER_EXPRESSION:
            return 0
        words = word, tokens.key(1)
        if words == ("at", "time"):
            return _ZONE
        is_operator = tokens.peek().kind is Kind.OPERATOR or words == ("operator", "(")
        return _PRECEDENCE.get(words[0], _OTHER if is_operator else 0)

    def _infix(self, left: Expression, level: int) -> Expression:
        tokens = self._tokens
        if level in (_OR, _AND):
            word, operands = tokens.key(), [left]
            while tokens.take(word):
                operands.append(self.expression(level))
            return Operation(word, tuple(operands))
        if level == _IS:
            return self._test(left)
        if level == _RANGE:
            return self._predicate(left)
        if tokens.take("at time zone"):
            return Call("timezone", (self.expression(level), left))
        if tokens.take("collate"):
            if tokens.dotted()[-1] not in ("default", "C", "POSIX", "ucs_basic"):
                raise not_supported(
                    "this collation", 'strings are always ordered as with COLLATE "C"'
                )
            return left
        if tokens.take("operator ( pg_catalog .", "operator ("):
            return self._binary(tokens.closed(tokens.next(Kind.OPERATOR)), left, level)
        return self._binary(tokens.next(Kind.OPERATOR), left, level)

    def _binary(self, operator: str, left: Expression, level: int) -> Expression:
        if word := self._tokens.take("any (", "some (", "all ("):
            return Quantified(operator, "ALL" if word == "all (" else "ANY", left, self._enclosed())
        right = self.expression(level)
        if level == _RANGE and self._tokens.take("escape"):
            return Operation(operator, (left, right, self.expression(level)))
        return Operation(operator, (left, right))

    def _test(self, left: Expression) -> Expression:
        tokens = self._tokens
        if word := tokens.take("isnull", "notnull"):
            return Operation("is null" if word == "isnull" else "is not null", (left,))
        verb = tokens.expect("is not", "is")
        if tokens.take("distinct from"):
            return Operation(f"{verb} distinct from", (left, self.expression(_IS)))
        what = tokens.expect("null", "true", "false", "unknown").replace("unknown", "null")
        return Operation(f"{verb} {what}", (left,))

    def _predicate(self, left: Expression) -> Expression:
        tokens = self._tokens
        negation = "!" if tokens.take("not") else ""
        found: Expression
        match tokens.expect("between", "in (", "like", "ilike", "similar to"):
            case "between":
                low = tokens.closed(self.expression(_RANGE), "and")
                found = Operation("between", (left, low, self.expression(_RANGE)))
            case "in (":
                items = self._items()
                if len(items) == 1 and isinstance(items[0], Subquery) and not items[0].kind:
                    found = Quantified("=", "ANY", left, items[0])
                else:
                    found = Operation("in", (left, *items))
            case "similar to":
                pattern = Call("similar_to_escape", (self.expression(_RANGE),))
                found = Operation("~", (left, pattern))
            case word:
                return self._binary(negation + ("~~" if word == "like" else "~~*"), left, _RANGE)
        return Operation("not", (found,)) if negation else found

    def _prefixed(self) -> Expression:
        tokens = self._tokens
        if (
            tokens.key(1) in _AFTER_EXPRESSION
            and tokens.has_name
            and tokens.key() not in _WITHOUT_PARENTHESES
        ):
            return Name((tokens.next(),))  # the most common case
        if tokens.take("not"):
            return Operation("not", (self.expression(_NOT),))
        if tokens.peek().kind is not Kind.OPERATOR:
            return self._suffixed(self._primary())
        operator = tokens.next()
        match self.expression(_SIGN if operator in ("+", "-") else _OTHER):
            case Constant(str(text), "number", offset) if operator == "-":
                return Constant(f"-{text}".removeprefix("--"), "number", offset)
            case operand:
                return Operation(operator, (operand,))

    def _suffixed(self, value: Expression) -> Expression:
        tokens = self._tokens
        while sign := tokens.take("::", "[", "."):
            if sign == "::":
                value = Cast(value, self._type_name())
            elif sign == ".":
                value = Operation(".", (value, Constant(tokens.name())))
            else:
                first = self.expression()
                last = (self.expression(),) if tokens.take(":") else ()
                value = tokens.closed(Operation("[]", (value, first, *last)), "]")
        return value

    def _primary(self) -> Expression:
        tokens = self._tokens
        match tokens.peek().kind:
            case Kind.STRING | Kind.NUMBER as kind:
                offset = tokens.offset
                return Constant(tokens.next(), kind.value, offset)
            case Kind.PARAMETER:
                return Parameter(int(tokens.next()))
            case _ if tokens.take("("):
                return self._enclosed()
            case _:
                return self._keyword() or self._typed_constant() or self._named()

    def _keyword(self) -> Expression | None:
        tokens = self._tokens
        match tokens.take(
            "null", "true", "false", "case", "cast (", "exists (", "array (", "array [", "row ("
        ):
            case "null":
                return Constant(None)
            case "true" | "false" as word:
                return Constant(word, "boolean")
            case "case":
                return self._case()
            case "cast (":
                return tokens.closed(
                    Cast(tokens.closed(self.expression(), "as"), self._type_name())
                )
            case "exists (" | "array (" as word:
                return tokens.closed(Subquery(self._query(None), word.split()[0]))
            case "row (":
                return Operation("row", tokens.closed(tokens.listed(self.expression)))
            case "array [":
                items = () if tokens.key() == "]" else tokens.listed(self.expression)
                return tokens.closed(Operation("array", items), "]")
            case _:
                return None

    def _typed_constant(self) -> Expression | None:
        """Parse a constant such as `DATE '2026-01-31'`.

        Return None if the next tokens are not one.
        """
        tokens = self._tokens
        has_multiword_type = tokens.key(1) in ("with", "without", "precision", "varying")
        if not tokens.has_name or not (has_multiword_type or tokens.peek(1).kind is Kind.STRING):
            return None
        to, offset, text = self._type_name(), tokens.offset, tokens.next(Kind.STRING)
        if to.name == "interval" and (
            unit := tokens.take("year", "month", "day", "hour", "minute", "second")
        ):
            return Cast(Operation("interval", (Constant(text, offset=offset), Constant(unit))), to)
        return Cast(Constant(text, offset=offset), to)

    def _named(self) -> Expression:
        tokens = self._tokens
        if tokens.key() in _WITHOUT_PARENTHESES and tokens.key(1) != "(":
            return Call(tokens.next())
        if not tokens.has_name and tokens.key() not in ("left", "right"):
            raise tokens.unexpected()
        parts = tokens.dotted()
        if tokens.take(". *"):
            return Star(parts)
        return self.call(parts) if tokens.key() == "(" else Name(parts)

    def _enclosed(self) -> Expression:
        items = () if self._tokens.take(")") else self._items()
        return items[0] if len(items) == 1 else Operation("row", items)

    def _items(self) -> tuple[Expression, ...]:
        """Parse a subquery or an expression list, including the closing parenthesis."""
        tokens = self._tokens
        if tokens.key() in QUERY_WORDS:
            return tokens.closed((Subquery(self._query(None)),))
        match tokens.listed(self.expression):
            case (Subquery(first, ""),):
                return tokens.closed((Subquery(self._query(first)),))
            case items:
                return tokens.closed(items)

    def _case(self) -> Case:
        tokens = self._tokens
        subject = None if tokens.key() == "when" else self.expression()
        branches = []
        while tokens.take("when"):
            branches.append((tokens.closed(self.expression(), "then"), self.expression()))
        otherwise = self.expression() if tokens.take("else") else Constant(None)
        return tokens.closed(Case(subject, tuple(branches), otherwise), "end")

    def _keyword_call(self, name: str) -> Call | None:
        """Parse the arguments of a function with special syntax, such as `extract(year FROM d)`.

        Return None if the function `name` has ordinary syntax.
        """
        tokens = self._tokens
        match name:
            case "extract":
                return Call(
                    name, (tokens.closed(Constant(tokens.next()), "from"), self.expression())
                )
            case "position":
                part = tokens.closed(self.expression(_RANGE), "in")
                return Call(name, (self.expression(), part))
            case "substring":
                text = self.expression()
                start = self.expression() if tokens.take("from", ",") else Constant("1", "number")
                length = (self.expression(),) if tokens.take("for", ",") else ()
                return Call(name, (text, start, *length))
            case "make_interval":
                return Call(name, self._interval_parts())
            case "trim":
                side = tokens.take("leading", "trailing", "both")
                first = () if tokens.key() == "from" else tokens.listed(self.expression)
                last = tokens.listed(self.expression) if tokens.take("from") else ()
                return Call(
                    {"leading": "ltrim", "trailing": "rtrim"}.get(side, "btrim"), last + first
                )
            case _:
                return None

    def _interval_parts(self) -> tuple[Expression, ...]:
        """Parse the positional and named arguments of `make_interval`, and fill in the defaults."""
        tokens = self._tokens
        given: dict[str, Expression] = {}
        for part in _INTERVAL_PARTS:
            is_named = tokens.key(1) in ("=>", ":")
            name = tokens.expect(*_INTERVAL_PARTS) if is_named else part
            if name in given:
                raise tokens.unexpected()
            tokens.take("=>", ": =")
            given[name] = self.expression()
            if not tokens.take(","):
                break
        return tuple(given.get(part, Constant("0", "number")) for part in _INTERVAL_PARTS)

    def _type_name(self) -> TypeName:
        tokens = self._tokens
        name = (
            "bpchar"
            if tokens.take("char")
            else tokens.take(*_LONG_TYPES) or _unqualified(tokens.dotted())
        )
        modifiers = tokens.enclosed(tokens.integer) if tokens.key() == "(" else ()
        if tokens.take("with time zone", "without time zone") == "with time zone":
            name += "tz"
        return TypeName(name, modifiers, bool(tokens.take("[ ]")))


def _unqualified(parts: tuple[str, ...]) -> str:
    return ".".join(parts).removeprefix("pg_catalog.")
