"""Marks words that DuckDB reads as names but sqlglot would read as keywords or types.

sqlglot supports many dialects, so it has keywords that DuckDB lacks. Other words are keywords in
DuckDB only in certain positions. This module corrects the token type in both cases.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from sqlglot.tokenizer_core import Token, TokenType

_T = TokenType
_NEVER_KEYWORDS: Final = frozenset([
    _T.ALTER, _T.DROP, _T.FORCE, _T.GEOMETRY, _T.GRANT, _T.INET, _T.INSTALL, _T.LOCK,
    _T.MATCH_RECOGNIZE, _T.NULLABLE, _T.OBJECT, _T.REF, _T.REVOKE, _T.RLIKE, _T.ROLLBACK,
    _T.STRAIGHT_JOIN, _T.TINYTEXT, _T.UNCACHE, _T.UNKNOWN, _T.VARIANT, _T.VECTOR, _T.XOR,
])  # fmt: skip
"""The words that are keywords in sqlglot but are always treated as names here.

In a DuckDB query, they either have no special meaning or name an unsupported type. Casts to
unsupported types are still rejected.
"""
_CALLED: Final = frozenset([
    _T.CUBE, _T.CURRENT_CATALOG, _T.CURRENT_ROLE, _T.CURRENT_SCHEMA, _T.CURRENT_USER, _T.ROLLUP,
    _T.SESSION_USER, _T.VALUES,
])  # fmt: skip
"""The keywords that are treated as names unless a parenthesis follows.

An example is `current_user`. Unless a column has that name, the `session` pass later replaces the
word with the session's value.
"""
_NESTED_TYPES: Final = frozenset([_T.LIST, _T.STRUCT])
_BEFORE_TYPES: Final = frozenset([_T.ALIAS, _T.DCOLON])
_OPERATORS: Final = frozenset([_T.DIV, _T.MOD, _T.SLASH, _T.STAR])
_BEFORE_OPERANDS: Final = frozenset([
    _T.ALIAS, _T.AND, _T.CASE, _T.COMMA, _T.DISTINCT, _T.DOT, _T.ELSE, _T.EQ, _T.FROM, _T.GROUP_BY,
    _T.GT, _T.GTE, _T.HAVING, _T.JOIN, _T.LT, _T.LTE, _T.L_PAREN, _T.NEQ, _T.ON, _T.OR, _T.ORDER_BY,
    _T.PARTITION_BY, _T.SELECT, _T.THEN, _T.WHEN, _T.WHERE, _T.WITH, *_OPERATORS, _T.DASH, _T.PLUS,
])  # fmt: skip

_BEGIN_FRAMES: Final = frozenset(
    [_T.BETWEEN, _T.INTERVAL, _T.L_PAREN, _T.NUMBER, _T.PARAMETER, _T.PLACEHOLDER, _T.VAR]
)

_Rule = Callable[[TokenType | None, TokenType | None], bool]
"""A function that decides whether a word is a name, given the tokens before and after it."""

_RULES: Final[dict[TokenType, _Rule]] = {
    **dict.fromkeys(_NEVER_KEYWORDS, lambda before, after: True),  # noqa: ARG005
    **dict.fromkeys(_CALLED, lambda before, after: after is not _T.L_PAREN),  # noqa: ARG005
    **dict.fromkeys(
        _NESTED_TYPES,
        lambda before, after: (
            after is _T.LT or (after is _T.L_BRACKET and before not in _BEFORE_TYPES)
        ),
    ),
    # After a dot or AS, any word is a name.
    **dict.fromkeys(
        [_T.NOT, _T.SELECT, _T.TABLE],
        lambda before, after: before is _T.DOT or (before is _T.ALIAS and after is not _T.VAR),
    ),
    _T.BETWEEN: lambda before, after: before in _BEFORE_OPERANDS,  # noqa: ARG005
    # In `ORDER BY range RANGE BETWEEN 1 PRECEDING AND CURRENT ROW`, only the first is a name.
    _T.RANGE: lambda before, after: before in _BEFORE_OPERANDS or after not in _BEGIN_FRAMES,
    _T.ENUM: lambda before, after: before not in _BEFORE_TYPES or after is not _T.L_PAREN,
    _T.INSERT: lambda before, after: after is not _T.INTO,  # noqa: ARG005
    _T.INTERVAL: lambda before, after: after in {*_OPERATORS, _T.NOT},  # noqa: ARG005
    _T.MAP: lambda before, after: after not in {_T.L_PAREN, _T.L_BRACE},  # noqa: ARG005
}


def mark_names(tokens: list[Token]) -> None:
    """Mark a token as an identifier if DuckDB reads it as a name. `tokens` is modified in place."""
    last = len(tokens) - 1
    for index, token in enumerate(tokens):
        if token.token_type is _T.PARTITION_BY and token.text.isidentifier():
            token.token_type = _T.IDENTIFIER  # sqlglot gives `partitioned_by` this type too.
        if token.token_type not in _RULES and token.text.lower() not in {"if", "groups"}:
            continue
        if _is_leading_frame_unit(tokens, index):
            token.token_type = _T.RANGE  # sqlglot takes the unit from the token's text.
            continue
        rule = _RULES.get(token.token_type)
        if rule is None:
            if token.token_type is not _T.VAR or token.text.lower() != "if":
                continue
            if index < last and tokens[index + 1].token_type is _T.L_PAREN:
                continue
        else:
            before = tokens[index - 1].token_type if index else None
            after = tokens[index + 1].token_type if index < last else None
            if not rule(before, after):
                continue
        token.token_type = _T.IDENTIFIER


def _is_leading_frame_unit(tokens: list[Token], index: int) -> bool:
    """Return whether the token is a RANGE or GROUPS that begins a window's definition.

    Either word would otherwise be read as the name of another window.
    """
    return (
        index > 1
        and tokens[index - 1].token_type is _T.L_PAREN
        and tokens[index - 2].token_type in {_T.OVER, _T.ALIAS}
        and tokens[index].token_type in {_T.RANGE, _T.VAR}
        and tokens[index].text.lower() in {"range", "groups"}
    )
