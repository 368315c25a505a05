"""Records the source span of every expression, and the name of every call as it was written.

An expression is either an operand or an operator with its operands. The span of an operand is
recorded by the grammar rule that parses it. An infix or postfix operator starts where its left
operand starts, and ends at the last token that was consumed when its node is created.

A node has no span only if no text corresponds to it. For example, sqlglot represents
`x NOT IN (1)` as `NOT x IN (1)`, and the inner node does not appear in the text.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, Final

from sqlglot import exp
from sqlglot.helper import subclasses
from sqlglot.parsers.duckdb import DuckDBParser
from sqlglot.tokenizer_core import Token, TokenType

from accel_dask.model.names import quoted
from accel_dask.sql.frontends.duckdb.operators import OperatorParser
from accel_dask.sql.tree import CALLED, SPAN, SPELLING, called, span_of

_MODIFIERS: Final = frozenset([exp.IgnoreNulls, exp.Not, exp.RespectNulls])
"""Operators whose keyword can stand inside their operand, as in `first(x IGNORE NULLS)`."""
_OPERATORS: Final = _MODIFIERS | {
    *subclasses(exp.__name__, exp.Binary, exclude={exp.Dot, exp.PropertyEQ}),
    exp.AtTimeZone, exp.Between, exp.Filter, exp.StartsWith, exp.Window, exp.WithinGroup,
}  # fmt: skip
"""The nodes whose text starts with their operand `this`."""
_OWN_RULES: Final = {*DuckDBParser.FUNCTION_PARSERS, "MAP"} - {"CAST", "TRY_CAST"}
"""The functions whose list of arguments sqlglot parses with a special rule."""
_KEYWORDS: Final = frozenset([exp.Boolean, exp.Null])
_LATER_CLAUSES: Final = frozenset([TokenType.LIMIT, TokenType.OFFSET, TokenType.WINDOW])
"""The keywords of clauses that sqlglot also accepts as names."""
_CLAUSE_STARTS: Final = frozenset([
    TokenType.ALL, TokenType.IDENTIFIER, TokenType.L_PAREN, TokenType.NUMBER, TokenType.PARAMETER,
    TokenType.PLACEHOLDER, TokenType.VAR, TokenType.NULL, TokenType.STRING, TokenType.CASE,
])  # fmt: skip


class SpanParser(OperatorParser):
    """A parser that records the span of every expression."""

    UNARY_PARSERS: ClassVar = {
        **DuckDBParser.UNARY_PARSERS,
        # These do not call `expression`, which would take NOT for a postfix operator.
        TokenType.NOT: lambda self: self.validate_expression(exp.Not(this=self._parse_equality())),
        # In DuckDB, `~a + b` is `~(a + b)`.
        TokenType.TILDE: lambda self: self.expression(exp.BitwiseNot(this=self._parse_term())),
    }

    spans: Sequence[tuple[int, int]] = ()
    """The span to record for each token. The default is the token's own position."""
    _chain: int | None = None
    """The start of the chain of casts, subscripts and dots that is being parsed."""
    _after_type = -1
    """The token that follows the most recent type name."""

    def parse(self, raw_tokens: list[Token], sql: str) -> list[exp.Expr | None]:
        self.spans = self.spans or [(token.start, token.end + 1) for token in raw_tokens]
        return super().parse(raw_tokens, sql)

    def _with_span[N: exp.Expr | None](self, first: int, node: N) -> N:
        """Record that `node` extends from the token number `first` to the last consumed token."""
        if node is not None and first < self._index:
            node.meta[SPAN] = (self.spans[first][0], self.spans[self._index - 1][1])
        return node

    def _with_spelling[N: exp.Expr | None](self, first: int, node: N) -> N:
        """Record the tokens from the number `first` to the last consumed one for `node`."""
        if node is not None:
            tokens, sql = self._tokens[first : self._index], self.sql
            words = [quoted(one.text) if sql[one.start] == '"' else one.text for one in tokens]
            node.meta[SPELLING] = tuple(words)
        return node

    def _starting_at[N: exp.Expr | None](self, start: int | None, node: N) -> N:
        if node is not None and start is not None:
            node.meta[SPAN] = (start, self.spans[self._index - 1][1])
        return node

    def expression[E: exp.Expr](
        self,
        instance: E,
        token: Token | None = None,
        comments: list[str] | None = None,  # noqa: ARG002 - the tree keeps no comments
    ) -> E:
        """Validate a new node, and record its span if it is a single token or an operator."""
        kind, last = type(instance), self._index - 1
        if token:
            instance.update_positions(token)
        if token is self._prev or kind in _KEYWORDS:
            instance.meta[SPAN] = self.spans[last]
        elif kind in _OPERATORS and (left := span_of(instance.this)):
            # sqlglot creates the node of FILTER before it consumes the closing parenthesis.
            end = self.spans[min(last + (kind is exp.Filter), len(self.spans) - 1)][1]
            instance.meta[SPAN] = (left[0], end)
            if left[1] == end and kind in _MODIFIERS:
                instance.this.meta.pop(SPAN, None)
        return instance if instance.is_primitive else self.validate_expression(instance)

    def _parse_expression(self) -> exp.Expr | None:
        return self._with_span(self._index, super()._parse_expression())

    def _parse_unary(self) -> exp.Expr | None:
        return self._with_span(self._index, super()._parse_unary())

    def _parse_quantifier(self) -> exp.Expr | None:
        return self._with_span(self._index, super()._parse_quantifier())

    def _parse_csv(
        self, parse_method: Callable[[], Any], sep: TokenType = TokenType.COMMA
    ) -> list[Any]:
        items = [parse_method()]
        while self._match(sep) and not self._is_end_of_list():
            items.append(parse_method())
        return [item for item in items if item is not None]

    def _is_end_of_list(self) -> bool:
        """Return whether a clause such as `LIMIT 10` follows a trailing comma."""
        return (
            self._curr.token_type in _LATER_CLAUSES
            and self._prev.token_type is TokenType.COMMA
            and self._next.token_type in _CLAUSE_STARTS
        )

    def _parse_paren(self) -> exp.Expr | None:
        return self._with_span(self._index, super()._parse_paren())

    def _parse_column_reference(self) -> exp.Expr | None:
        return self._with_span(self._index, super()._parse_column_reference())

    def _parse_column_parts_fast(self) -> exp.Column | exp.Dot | None:
        return self._with_span(self._index, super()._parse_column_parts_fast())

    def _parse_interval(self, *args: Any, **kwargs: Any) -> exp.Add | exp.Interval | None:
        if self._next.token_type in (TokenType.L_BRACKET, TokenType.IDENTIFIER):
            return None  # In `interval[1]` and `interval "a"`, the word is a column.
        return self._with_span(self._index, super()._parse_interval(*args, **kwargs))

    def _parse_placeholder(self) -> exp.Expr | None:
        return self._with_span(self._index, super()._parse_placeholder())

    def _parse_in(self, this: exp.Expr | None, alias: bool = False) -> exp.In:
        left = span_of(this)
        return self._starting_at(left[0] if left else None, super()._parse_in(this, alias))

    def _parse_function(self, *args: Any, **kwargs: Any) -> exp.Expr | None:
        first, name, has_arguments = self._index, self._curr, self._next
        call = self._with_span(first, super()._parse_function(*args, **kwargs))
        if call is None or isinstance(call, exp.Case):
            return call
        if has_arguments.token_type is TokenType.L_PAREN or self._index == first + 1:
            call.meta[CALLED] = name.text.lower()
        if name.text.upper() in _OWN_RULES:
            self._check_arguments(call)
        return super()._parse_window(call)

    def _check_arguments(self, call: exp.Expr) -> None:
        """Reject the surplus arguments that sqlglot has dropped from a call in `_OWN_RULES`."""
        spans = [span for one in call.walk() if one is not call and (span := one.meta_get(SPAN))]
        starts, last = {start for start, _ in spans}, 0
        for _, end in sorted(spans, key=lambda span: (span[0], -span[1])):
            if end <= last:
                continue  # This node is inside an argument.
            last = end
            at = bisect_left(self.spans, (end,))
            is_comma = at < self._index - 2 and self._tokens[at].token_type is TokenType.COMMA
            if is_comma and self.spans[at + 1][0] not in starts:
                self.raise_error(f"{called(call)} has too many arguments", self._tokens[at])

    def _parse_window(self, this: exp.Expr | None, alias: bool = False) -> exp.Expr | None:
        # `_parse_function` parses FILTER and OVER after it has recorded the span of the call.
        return super()._parse_window(this, alias) if alias else this

    def _parse_types(self, *args: Any, **kwargs: Any) -> exp.Expr | None:
        node = self._with_spelling(self._index, super()._parse_types(*args, **kwargs))
        if node is not None and self._curr.token_type is TokenType.STRING:
            self._after_type = self._index
        return node

    def _parse_type(self, *args: Any, **kwargs: Any) -> exp.Expr | None:
        first = self._index
        node = super()._parse_type(*args, **kwargs)
        if type(node) is exp.DataType and node.is_type("array") and not (args or kwargs):
            self._retreat(first)  # In an expression, `text[1]` is a column with a subscript.
            return self._parse_column()
        if first < self._after_type == self._index - 1:
            return self._parse_column_ops(self._with_span(first, node))
        return node

    def _parse_column_ops(self, this: exp.Expr | None) -> exp.Expr | None:
        # sqlglot would read `DATE '...'::TEXT` as `DATE ('...'::TEXT)`. See `_parse_type`.
        if self._after_type == self._index - 1 and isinstance(this, exp.Literal):
            return this
        outer, self._chain = self._chain, span[0] if (span := span_of(this)) else None
        try:
            return super()._parse_column_ops(this)
        finally:
            self._chain = outer

    def _parse_bracket(self, this: exp.Expr | None = None) -> exp.Expr | None:
        if this is not None:  # sqlglot looks for a subscript after each link of a chain
            self._starting_at(self._chain, this)
            # sqlglot would drop any operand that ends in `array` or `list`, as in `t.list[1]`.
            is_word = type(this) is exp.Column and not (this.table or this.this.args.get("quoted"))
            self.ARRAY_CONSTRUCTORS = {"ARRAY": exp.Array} if is_word else {}  # type: ignore[misc]
            node = self._starting_at(self._chain, super()._parse_bracket(this))
            if type(node) is exp.Array and node is not this:
                node.meta[SPELLING] = ("ARRAY",)
            return node
        outer, self._chain = self._chain, self.spans[min(self._index, len(self.spans) - 1)][0]
        try:
            return super()._parse_bracket()
        finally:
            self._chain = outer
