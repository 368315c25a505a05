"""Parses operators with DuckDB's precedence where sqlglot's precedence differs."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import ClassVar, Final

from sqlglot import exp
from sqlglot.tokenizer_core import TokenType

from accel_dask.errors import InvalidQuery, UnsupportedQuery
from accel_dask.sql.frontends.duckdb.lookahead import ENDS_OF_OPERAND, LookaheadParser
from accel_dask.sql.tree import called

_T = TokenType
_GENERAL: Final[dict[TokenType, Callable[..., exp.Expr]]] = {
    _T.ARROW: exp.JSONExtract,
    _T.AT_GT: exp.ArrayContainsAll,
    _T.CARET_AT: exp.StartsWith,
    _T.DAMP: exp.ArrayOverlaps,
    _T.DARROW: exp.JSONExtractScalar,
    _T.DPIPE: partial(exp.DPipe, safe=True),
    _T.LT_AT: exp.ArrayContainedBy,
}
"""The operators that bind less tightly than `&` and more tightly than IN and LIKE."""
_BITWISE: Final[dict[TokenType, Callable[..., exp.Expr]]] = {
    _T.AMP: exp.BitwiseAnd,
    _T.GT: exp.BitwiseRightShift,
    _T.LT: exp.BitwiseLeftShift,
    _T.PIPE: exp.BitwiseOr,
}
"""The bitwise operators by their last token. `<<` and `>>` consist of two tokens."""
_WITH_LAMBDA: Final = frozenset(
    ["array_filter", "array_transform", "columns", "list_filter", "list_transform"]
)
"""The supported functions whose last argument can be a lambda."""


def check_arrow(node: exp.JSONExtract) -> None:
    """Reject two common mistakes with `->`, which DuckDB also rejects.

    Raises:
        UnsupportedQuery: If the arrow is meant as a lambda.
        InvalidQuery: If the path is a condition, because parentheses are missing.
    """
    if called(node):
        return
    argument: exp.Expr = node
    while isinstance(argument.parent, exp.Paren | exp.JSONExtract | exp.JSONExtractScalar):
        argument = argument.parent
    call = argument.parent
    if call and called(call) in _WITH_LAMBDA and [*call.iter_expressions()][-1] is argument:
        raise UnsupportedQuery(
            "The lambda syntax x -> ... is not supported. Use lambda x: ... instead."
        )
    if isinstance(node.expression, exp.Connector | exp.Not | exp.Predicate):
        raise InvalidQuery(
            "The -> operator requires parentheses in a condition, because j -> 'a' = 1 means "
            "j -> ('a' = 1). Write (j -> 'a') = 1, or use ->> to extract a string."
        )


class OperatorParser(LookaheadParser):
    """A parser that groups operators as DuckDB does."""

    # `->` is always the JSON operator. sqlglot also lists the `=>` of named arguments here.
    LAMBDAS: ClassVar = {_T.FARROW: LookaheadParser.LAMBDAS[_T.FARROW]}

    def _parse_bitwise(self) -> exp.Expr | None:
        """Parse an operand of a comparison, which can contain the operators in `_GENERAL`."""
        if node := self._sole_operand(ENDS_OF_OPERAND):
            return node
        node = self._parse_bitwise_only()
        while self._match_set(_GENERAL):
            operator = self._prev.token_type
            right = self._parse_path() if operator is _T.ARROW else self._parse_bitwise_only()
            node = self.expression(_GENERAL[operator](this=node, expression=right))
        return node

    def _parse_bitwise_only(self) -> exp.Expr | None:
        node = self._parse_term()
        while (
            self._match_set((_T.AMP, _T.PIPE))
            or self._match_pair(_T.LT, _T.LT)
            or self._match_pair(_T.GT, _T.GT)
        ):
            build = _BITWISE[self._prev.token_type]
            node = self.expression(build(this=node, expression=self._parse_term()))
        return node

    def _parse_path(self) -> exp.Expr | None:
        """Parse the right operand of `->`.

        The operand extends to the end of the expression, unless another arrow follows directly.
        For example, `j -> 'a' || 'b'` is `j -> ('a' || 'b')`.
        """
        first = self._index
        node = self._parse_bitwise_only()
        if self._curr.token_type in {_T.ARROW, _T.DARROW}:
            return node
        self._save_operand(first, node)
        return self._parse_disjunction()

    def _parse_in(self, this: exp.Expr | None, alias: bool = False) -> exp.In:
        if self._curr.token_type in {_T.L_BRACKET, _T.L_PAREN, _T.UNNEST}:
            return super()._parse_in(this, alias)
        return self.expression(exp.In(this=this, field=self._parse_bitwise()))

    def _parse_is(self, this: exp.Expr | None) -> exp.Expr | None:
        """Parse a test, which can be the left operand of any operator, as in `x IS NULL || 'a'`."""
        if (node := super()._parse_is(this)) is None:
            return None
        self._save_operand(self._index, node)
        return self._parse_bitwise()

    def _parse_is_rhs(self, distinct: bool = False) -> exp.Expr | None:
        """Parse the keyword after IS. In DuckDB, IS UNKNOWN means IS NULL for every type."""
        if distinct:
            return super()._parse_is_rhs(distinct)
        # `mark_names` has turned the keyword into an identifier.
        if self._curr.text.lower() == "unknown" and self._match(_T.IDENTIFIER):
            return self.expression(exp.Null())
        return self._parse_null() or self._parse_boolean()
