"""Speeds up sqlglot's parser by skipping grammar rules that cannot match the next token.

For every operand, sqlglot calls a dozen nested methods, one for each level of operator precedence.
It then tries many alternatives at the innermost level. Most of this work is wasted, because most
operands are not followed by an operator. The shortcuts in this module produce the same syntax tree.
"""

from __future__ import annotations

from typing import Any, Final

from sqlglot import exp
from sqlglot.parsers.duckdb import DuckDBParser
from sqlglot.tokenizer_core import TokenType

from accel_dask.errors import TextLimit

_T = TokenType
_ENDS_OF_ITEM: Final = frozenset([_T.COMMA, _T.R_PAREN])
_ENDS_OF_EXPRESSION: Final = _ENDS_OF_ITEM | {
    _T.ALIAS, _T.ELSE, _T.END, _T.FROM, _T.GROUP_BY, _T.ORDER_BY, _T.SENTINEL, _T.THEN, _T.WHERE,
}  # fmt: skip
"""Common tokens that cannot continue an expression."""
ENDS_OF_OPERAND: Final = _ENDS_OF_EXPRESSION | {
    _T.AND, _T.EQ, _T.GTE, _T.IN, _T.LTE, _T.NEQ, _T.OR,
}  # fmt: skip
"""Common tokens that mark the end of an operand in a comparison.

`<` and `>` are omitted, because they could be the start of `<<` or `>>`.
"""
_NEVER_QUERIES: Final = frozenset([_T.IDENTIFIER, _T.NUMBER, _T.STRING, _T.VAR])
_OPENING, _NAME = _T.L_PAREN, _T.VAR
_MAX_PASSES: Final = 4
_FREE_OPERANDS: Final = 2000
"""The parser reads at most this many operands, and `_MAX_PASSES` more for each token.

This bounds sqlglot's backtracking.
"""


class LookaheadParser(DuckDBParser):
    """DuckDB's parser with shortcuts for simple operands."""

    _ahead: tuple[int, exp.Expr | None] | None = None
    """The operand that `_save_operand` saved for reuse, as (index of the next token, node)."""

    _operands = 0

    def _sole_operand(self) -> exp.Expr | None:
        """Parse an operand, and return it if it is the whole expression.

        Otherwise save the operand, rewind the parser and return None. The caller must then use the
        normal grammar rules, and `_parse_unary` will reuse the saved operand.
        """
        first = self._index
        node = self._parse_unary()
        if node is not None and self._curr.token_type in _ENDS_OF_EXPRESSION:
            return node
        self._save_operand(first, node)
        return None

    def _save_operand(self, first: int, node: exp.Expr | None) -> None:
        """Rewind to the token number `first`, where `_parse_unary` will return `node`."""
        self._ahead = self._index, node
        self._index = first  # No rule examines a token on the way down to `_parse_unary`.

    def _parse_disjunction(self) -> exp.Expr | None:
        return self._sole_operand() or super()._parse_disjunction()

    def _parse_unary(self) -> exp.Expr | None:
        if self._ahead is not None:
            (self._index, node), self._ahead = self._ahead, None
            return node
        self._operands += 1
        if self._operands > _FREE_OPERANDS + _MAX_PASSES * len(self._tokens):
            raise TextLimit("The SQL text is nested too deeply. Use fewer levels of expressions.")
        token = self._curr
        if token.token_type is _OPENING:
            node = self._parse_paren()
        elif (
            token.token_type is _NAME
            and self._next.token_type is _OPENING
            and token.text.upper() not in self.NO_PAREN_FUNCTION_PARSERS
        ):
            node = self._parse_function()
        elif token.token_type in _NEVER_QUERIES and (atom := self._parse_atom()) is not None:
            return atom
        else:
            return super()._parse_unary()
        return node if self._curr.token_type in ENDS_OF_OPERAND else self._parse_column_ops(node)

    def _parse_select(self, *args: Any, **kwargs: Any) -> exp.Expr | None:
        if self._curr.token_type in _NEVER_QUERIES:
            return None
        return super()._parse_select(*args, **kwargs)

    def _parse_window(self, this: exp.Expr | None, alias: bool = False) -> exp.Expr | None:
        # sqlglot moves IGNORE NULLS out of an aggregate even if no window follows.
        is_last = self._curr.token_type in _ENDS_OF_ITEM and not isinstance(this, exp.AggFunc)
        return this if is_last and not alias else super()._parse_window(this, alias)

    def _parse_alias(self, this: exp.Expr | None, explicit: bool = False) -> exp.Expr | None:
        if self._curr.token_type in _ENDS_OF_ITEM:
            return this
        return super()._parse_alias(this, explicit)
