"""Parses operators with DuckDB's precedence where sqlglot's precedence differs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import ClassVar, Final

from sqlglot import exp
from sqlglot.tokenizer_core import TokenType

from accel_dask.errors import InvalidQuery, UnsupportedQuery
from accel_dask.sql.frontends.duckdb.lookahead import ENDS_OF_OPERAND, LookaheadParser
from accel_dask.sql.functions.table import names_of
from accel_dask.sql.nodes import outermost
from accel_dask.sql.tree import SPELLING, called

_T = TokenType
_Operators = Mapping[TokenType, Callable[..., exp.Expr]]
_LEVELS: Final[Sequence[_Operators]] = (
    {
        _T.AMP: exp.BitwiseAnd,
        _T.GT: exp.BitwiseRightShift,
        _T.LT: exp.BitwiseLeftShift,
        _T.PIPE: exp.BitwiseOr,
    },
    {_T.DASH: exp.Sub, _T.PLUS: exp.Add},
    {
        _T.DIV: exp.IntDiv,
        _T.MOD: partial(exp.Mod, safe=False),
        _T.SLASH: partial(exp.Div, typed=False, safe=False),
        _T.STAR: exp.Mul,
    },
    {_T.CARET: exp.Pow, _T.DSTAR: exp.Pow},
    {_T.COLLATE: exp.Collate},
)
"""The arithmetic operators by increasing precedence. `<<` and `>>` consist of two tokens."""
_BITWISE, _ADDITIVE = 0, 1
_PRECEDENCE: Final = {token: level for level, tokens in enumerate(_LEVELS) for token in tokens}
_GENERAL: Final[_Operators] = {
    _T.ARROW: exp.JSONExtract,
    _T.AT_GT: exp.ArrayContainsAll,
    _T.CARET_AT: exp.StartsWith,
    _T.DAMP: exp.ArrayOverlaps,
    _T.DARROW: exp.JSONExtractScalar,
    _T.DPIPE: partial(exp.DPipe, safe=True),
    _T.LT_AT: exp.ArrayContainedBy,
    **{token: build for level in _LEVELS for token, build in level.items()},
}
"""The operators that bind less tightly than `&` and more tightly than IN and LIKE.

An arithmetic operator has this precedence after IS NULL and before `~`. For example, DuckDB reads
`a + b * ~c` as `(a + b) * ~c`.
"""
_COMPARISONS: Final[_Operators] = {**LookaheadParser.EQUALITY, **LookaheadParser.COMPARISON}
_QUANTIFIERS: Final = {_T.ALL: exp.All, _T.ANY: exp.Any, _T.SOME: exp.Any}
_SHIFTS: Final = frozenset([_T.GT, _T.LT])
_WITH_LAMBDA: Final = names_of("list_filter", "list_transform") | {"columns"}
"""The supported functions whose last argument can be a lambda."""


def check_arrow(node: exp.JSONExtract) -> None:
    """Reject two common mistakes with `->`, which DuckDB also rejects.

    Raises:
        UnsupportedQuery: If the arrow is meant as a lambda.
        InvalidQuery: If the path is a condition, because parentheses are missing.
    """
    if called(node):
        return
    argument = outermost(node, exp.Paren, exp.JSONExtract, exp.JSONExtractScalar)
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


def _is_literal(node: exp.Expr) -> bool:
    return type(node.this if type(node) in {exp.Cast, exp.Neg} else node) is exp.Literal


class OperatorParser(LookaheadParser):
    """A parser that groups operators as DuckDB does."""

    # `->` is always the JSON operator. sqlglot also lists the `=>` of named arguments here.
    LAMBDAS: ClassVar = {_T.FARROW: LookaheadParser.LAMBDAS[_T.FARROW]}
    FUNCTIONS_WITH_ARROW_LAMBDAS = set[str]()  # noqa: RUF012

    RANGE_PARSERS: ClassVar = {
        token: rule
        for token, rule in LookaheadParser.RANGE_PARSERS.items()
        if token not in _GENERAL
    }

    def _parse_column_ops(self, this: exp.Expr | None) -> exp.Expr | None:
        """Parse the subscripts, casts, fields and calls that follow an operand."""
        while self._curr.token_type in self.BRACKETS:
            this = self._parse_bracket(this)
        while self._match_set((_T.DOT, _T.DCOLON)):
            if self._prev.token_type is _T.DOT:
                this = self._parse_after_dot(this)
            else:
                if not (to := self._parse_dcolon()):
                    self.raise_error("Expected type")
                this = self.build_cast(strict=True, this=this, to=to)
            this = self._parse_bracket(this)
        return this

    def _parse_after_dot(self, this: exp.Expr | None) -> exp.Expr:
        """Parse a field, or a call with its FILTER and similar clauses.

        In `t.x.f()`, the names become plain identifiers. sqlglot would also convert every column
        in the operand of `(a + b).f()`, which would hide them from the binder.
        """
        field = self._parse_field(any_token=True, anonymous_func=True)
        if isinstance(field, exp.Null | exp.Boolean):
            field = self.expression(exp.Identifier(this=self._prev.text))
        if isinstance(this, exp.Column) and not isinstance(field, exp.Identifier | exp.Star):
            this = this.to_dot(include_dots=False)
        elif isinstance(this, exp.Column) and not this.args.get("catalog"):
            table, db = this.args.get("table"), this.args.get("db")
            return self.expression(exp.Column(this=field, table=this.this, db=table, catalog=db))
        if isinstance(field, exp.Window):
            field.set("this", self.expression(exp.Dot(this=this, expression=field.this)))
            return field
        return self.expression(exp.Dot(this=this, expression=field))

    def _parse_bitwise(self) -> exp.Expr | None:
        """Parse an operand of a comparison."""
        return self._parse_general(self._parse_arithmetic())

    def _parse_general(self, node: exp.Expr | None) -> exp.Expr | None:
        """Parse the operators in `_GENERAL`, and those such as `= ANY`, that follow `node`."""
        ends_expression = False
        while True:
            operator = self._curr.token_type
            is_quantified = operator in _COMPARISONS and self._next.token_type in _QUANTIFIERS
            if not is_quantified and (operator not in _GENERAL or self._is_comparison()):
                return node
            if ends_expression:
                raise UnsupportedQuery(
                    f"The operator {self._curr.text} cannot follow ALL, or ANY of a list, because "
                    "DuckDB would ignore it. Put the comparison in parentheses."
                )
            if is_quantified:
                node = self._parse_infix(node, _COMPARISONS, self._parse_quantifier)
                right = node.expression
                ends_expression = type(right) is exp.All or not isinstance(right.this, exp.Query)
            else:
                rule = self._parse_path if operator is _T.ARROW else self._parse_arithmetic
                node = self._parse_infix(node, _GENERAL, rule)

    def _parse_quantifier(self) -> exp.Expr | None:
        """Parse ALL, ANY or SOME, and the subquery or the expression for a list that follows."""
        kind = _QUANTIFIERS[self._curr.token_type]
        self._advance()
        first, node = self._index, self._parse_unary()
        is_cast = type(node) is exp.Cast and self._tokens[first].token_type is _T.L_PAREN
        if is_cast and node and type(node.this) is exp.Subquery:
            raise UnsupportedQuery(
                "A cast after the subquery of ANY or ALL is ambiguous. Put parentheses around the "
                "comparison, or around the subquery and its cast."
            )
        if type(node) is not exp.Subquery:
            self._save_operand(first, node)
            node = self._parse_arithmetic()
        return self.expression(kind(this=node))

    def _parse_term(self, parse_mod: bool = True) -> exp.Expr | None:
        # In LIMIT, sqlglot takes `%` for a percentage.
        return self._parse_arithmetic(_ADDITIVE) if parse_mod else super()._parse_term(parse_mod)

    def _parse_exponent(self) -> exp.Expr | None:
        return self._parse_arithmetic(_PRECEDENCE[_T.CARET])

    def _parse_arithmetic(self, lowest: int = _BITWISE) -> exp.Expr | None:
        """Parse an expression with the operators in `_LEVELS[lowest:]`."""
        node = self._parse_unary()
        if self._curr.token_type in ENDS_OF_OPERAND:
            return node
        node = self._parse_at_time_zone(node)
        while (level := _PRECEDENCE.get(self._curr.token_type, -1)) >= lowest:
            if self._is_comparison() or (level > _BITWISE and self._next.token_type is _T.TILDE):
                break
            node = self._parse_infix(node, _GENERAL, partial(self._parse_arithmetic, level + 1))
        return node

    def _is_comparison(self) -> bool:
        """Return whether the next token is a `<` or `>` that does not start a shift."""
        operator = self._curr.token_type
        return operator in _SHIFTS and self._next.token_type is not operator

    def _parse_infix(
        self, left: exp.Expr | None, operators: _Operators, rule: Callable[[], exp.Expr | None]
    ) -> exp.Expr:
        """Parse one of `operators`, and its right operand with `rule`."""
        token = self._curr
        self._advance(2 if token.token_type in _SHIFTS and not self._is_comparison() else 1)
        node = self.expression(operators[token.token_type](this=left, expression=rule()))
        if type(node) is exp.Collate:
            self._normalize_collate(node)
        elif type(node) is exp.Pow:
            node.meta[SPELLING] = (token.text,)
        return node

    def _parse_path(self) -> exp.Expr | None:
        """Parse the right operand of `->`.

        The operand extends to the end of the expression, unless another arrow follows directly.
        For example, `j -> 'a' || 'b'` is `j -> ('a' || 'b')`.
        """
        first = self._index
        node = self._parse_arithmetic()
        if self._curr.token_type in {_T.ARROW, _T.DARROW}:
            return node
        self._save_operand(first, node)
        return self._parse_disjunction()

    def _parse_in(self, this: exp.Expr | None, alias: bool = False) -> exp.In:
        first = self._curr.token_type
        if first in {_T.L_PAREN, _T.UNNEST}:
            return super()._parse_in(this, alias)
        container = self._parse_bitwise()
        items = container.expressions if type(container) is exp.Array else []
        # Only without NULL is `x IN [a, b]` the same as `x IN (a, b)`.
        if first is _T.L_BRACKET and items and all(map(_is_literal, items)):
            node = self.expression(exp.In(this=this, expressions=items))
            node.meta[SPELLING] = ("[",)
            return node
        return self.expression(exp.In(this=this, field=container))

    def _parse_range(self, this: exp.Expr | None = None, parse_is: bool = False) -> exp.Expr | None:
        """Parse predicates. A test can be the left operand of any operator: `x IS NULL || 'a'`."""
        node = super()._parse_range(this, parse_is)
        return self._parse_general(node) if parse_is else node

    def _parse_is_rhs(self, distinct: bool = False) -> exp.Expr | None:
        """Parse the keyword after IS. In DuckDB, IS UNKNOWN means IS NULL for every type."""
        if distinct:
            return super()._parse_is_rhs(distinct)
        # `mark_names` has turned the keyword into an identifier.
        if self._curr.text.lower() == "unknown" and self._match(_T.IDENTIFIER):
            return self.expression(exp.Null())
        return self._parse_null() or self._parse_boolean()
