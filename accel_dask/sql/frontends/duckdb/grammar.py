"""Extends sqlglot's parser to record the spans of clauses and to normalize every query to a SELECT.

`VALUES`, `PIVOT`, `UNPIVOT` and `SUMMARIZE` statements become `SELECT * FROM ...`, as they do in
DuckDB. The added `SELECT * FROM` exists only in the syntax tree and has no position in the SQL
text.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar, Final

from sqlglot import exp
from sqlglot.parsers.duckdb import DuckDBParser
from sqlglot.tokenizer_core import Token, TokenType

from accel_dask.errors import UnsupportedQuery
from accel_dask.model.names import quoted_text
from accel_dask.sql.frontends.duckdb.clauses import check_pivot_width
from accel_dask.sql.frontends.duckdb.spans import SpanParser
from accel_dask.sql.functions.table import SIZED
from accel_dask.sql.tree import HAS_COMMA, IS_PLUS, KEYWORD, LACKS_FROM, SPELLING, WRITTEN

_UNIT_POSITIONS: Final = {
    "DATE_DIFF": 0, "DATE_TRUNC": 0, "DATEDIFF": 0, "DATETRUNC": 0, "TIME_BUCKET": 2,
}  # fmt: skip
"""For each function, the position of the argument that sqlglot treats as a time unit.

For `time_bucket`, this argument is really the origin of the buckets.
"""
_AS_WRITTEN: Final = {
    name: kind.from_arg_list
    for kind in (exp.AnyValue, exp.CountIf, exp.Lower, exp.Upper)
    for name in kind.sql_names()
}
"""Builders for the calls that sqlglot would change. It makes one node of `upper(hex(x))`."""
_TAKE_A_QUERY: Final = frozenset([TokenType.ARRAY, TokenType.EXISTS])
"""The keywords that sqlglot parses as functions if a parenthesized query is their operand."""


def _call(
    name: str, build: Callable[..., exp.Expr], arguments: list[exp.Expr], **options: Any
) -> exp.Expr:
    """Build the node of a call with sqlglot's function `build`, without losing an argument.

    sqlglot reads `date_trunc(month, d)` as `date_trunc('month', d)`, but for DuckDB `month` is a
    column. Parentheses around the column prevent this conversion. sqlglot also drops the arguments
    that it does not expect. Such a call becomes a generic call.
    """
    unit = _UNIT_POSITIONS.get(name)
    arguments = [
        exp.Paren(this=one) if at == unit and isinstance(one, exp.Column) else one
        for at, one in enumerate(arguments)
    ]
    node = build(arguments, **options)
    given = set(map(id, arguments))
    converted = given.difference(map(id, node.walk(prune=lambda one: id(one) in given)))
    has_surplus = bool(converted) and len(arguments) > len([*node.iter_expressions()])
    if has_surplus or any(id(one) in converted and not one.is_string for one in arguments):
        return exp.Anonymous(this=name.lower(), expressions=arguments)
    for key, child in node.args.items():
        # A constant such as the scale of `epoch_ms` is one node that all of sqlglot's trees share.
        if type(child) is exp.Literal and not any(child is one for one in arguments):
            node.set(key, child.copy())
    if converted:
        spellings = [quoted_text(one.this) if id(one) in converted else "" for one in arguments]
        node.meta[SPELLING] = tuple(spellings)
    return node


def is_default_builder(build: object) -> bool:
    """Return whether sqlglot's function `build` only puts the arguments into a node."""
    return getattr(build, "__name__", "") == "from_arg_list"


class Parser(SpanParser):
    """A parser that records the span of every clause."""

    UNARY_PARSERS: ClassVar = {
        **SpanParser.UNARY_PARSERS,
        TokenType.PLUS: lambda self: self._parse_plus(),
    }

    # Parse the functions in `SIZED` as generic calls. The gate checks their arguments as written,
    # and sqlglot's dedicated nodes would add or drop some. The node for `decode` drops one too.
    FUNCTIONS: ClassVar = {
        name: partial(_call, name, build)
        if name in _UNIT_POSITIONS or not is_default_builder(build)
        else build
        for name, build in (DuckDBParser.FUNCTIONS | _AS_WRITTEN).items()
        if name.lower() not in {*SIZED, "decode"}
    }

    _pivot_width = 1
    """The number of value combinations in the PIVOT that is being parsed."""
    _last_source: exp.Expr | None = None
    """The most recent FROM or JOIN node."""

    def parse(self, raw_tokens: list[Token], sql: str) -> list[exp.Expr | None]:
        """Parse statements, and check that their trees have every table that the text names.

        sqlglot silently drops some of what it has parsed. DuckDB receives the text, so it would
        read such a table without any check of the name or of the user's grants.
        """
        self._table_tokens = list[Token]()
        trees = super().parse(raw_tokens, sql)
        starts = {node.meta_get("start") for tree in trees if tree for node in tree.walk()}
        for token in self._table_tokens:
            if token.start not in starts:
                self.raise_error("a query is not supported in this place", token)
        return trees

    def _parse_table_parts(self, *args: Any, **kwargs: Any) -> exp.Table | exp.Dot | None:
        token, node = self._curr, super()._parse_table_parts(*args, **kwargs)
        if node is not None:
            self._table_tokens.append(token)
        return node

    def _parse_plus(self) -> exp.Expr:
        """Parse a unary plus and keep it in the syntax tree.

        sqlglot would drop the plus sign. `ORDER BY +1` would then sort by the first column instead
        of by a constant.
        """
        node: exp.Expr = self.expression(exp.Paren(this=self._parse_unary()))
        node.meta[IS_PLUS] = True
        return node

    def _parse_trim(self) -> exp.Trim:
        """Parse the arguments of `trim([side] [[characters] FROM] string [, characters])`."""
        side = self._prev.text.upper() if self._match_texts(self.TRIM_TYPES) else None
        string, characters = self._parse_disjunction(), None
        if self._match(TokenType.FROM):
            string, characters = self._parse_disjunction(), string
        if characters is None and self._match(TokenType.COMMA):
            characters = self._parse_disjunction()
        return self.expression(exp.Trim(this=string, position=side, expression=characters))

    def _parse_extract(self) -> exp.Expr:
        part, node = self._curr, super()._parse_extract()
        is_quoted = self.sql[part.start] in "'\""
        node.meta[SPELLING] = (quoted_text(part.text) if is_quoted else part.text,)
        return node

    def _parse_interval_span(self, this: exp.Expr, *args: Any, **kwargs: Any) -> exp.Interval:
        node = self._with_spelling(self._index, super()._parse_interval_span(this, *args, **kwargs))
        if isinstance(this, exp.Literal):  # sqlglot replaces the literal and drops its position
            node.this.meta.update(this.meta, **{WRITTEN: this.this})
        return node

    def _parse_from(self, *args: Any, **kwargs: Any) -> exp.From | None:
        node = self._with_span(self._index, super()._parse_from(*args, **kwargs))
        self._last_source = node or self._last_source
        return node

    def _parse_join(self, *args: Any, **kwargs: Any) -> exp.Join | None:
        first = self._index
        node = self._with_span(first, super()._parse_join(*args, **kwargs))
        if node is None and first < self._index and self._last_source is not None:
            self._last_source.meta[HAS_COMMA] = True  # sqlglot skips a trailing comma.
        self._last_source = node or self._last_source
        return node

    def _parse_table(self, *args: Any, **kwargs: Any) -> exp.Expr | None:
        # Inside parentheses, joins and other clauses are added to the node later.
        first, is_enclosed = self._index, self._prev.token_type is TokenType.L_PAREN
        node = None if self._is_end_of_list() else super()._parse_table(*args, **kwargs)
        is_source = isinstance(node, exp.Table | exp.Subquery) and not is_enclosed
        return self._with_span(first, node) if is_source else node

    def _parse_with(self, *args: Any, **kwargs: Any) -> exp.With | None:
        return self._with_span(self._index, super()._parse_with(*args, **kwargs))

    def _parse_cte(self) -> Any:
        return self._with_span(self._index, super()._parse_cte())

    def _parse_where(self, *args: Any, **kwargs: Any) -> exp.Where | None:
        return self._with_span(self._index, super()._parse_where(*args, **kwargs))

    def _parse_group(self, *args: Any, **kwargs: Any) -> exp.Group | None:
        return self._with_span(self._index, super()._parse_group(*args, **kwargs))

    def _parse_cube_or_rollup(self, with_prefix: bool = False) -> exp.Cube | exp.Rollup | None:
        """Parse CUBE or ROLLUP with any expressions. sqlglot would reject `ROLLUP (x > 1)`."""
        node = super()._parse_cube_or_rollup(with_prefix=True)
        if node is not None and not with_prefix:
            node.set("expressions", self._parse_wrapped_csv(self._parse_disjunction))
        return node

    def _parse_grouping_set(self) -> exp.Expr | None:
        sets = self._parse_grouping_sets() or self._parse_cube_or_rollup()
        return sets or self._parse_disjunction()

    def _parse_having(self, *args: Any, **kwargs: Any) -> exp.Having | None:
        return self._with_span(self._index, super()._parse_having(*args, **kwargs))

    def _parse_qualify(self) -> exp.Qualify | None:
        return self._with_span(self._index, super()._parse_qualify())

    def _parse_order(self, *args: Any, **kwargs: Any) -> exp.Expr | None:
        first = self._index
        node = super()._parse_order(*args, **kwargs)
        return self._with_span(first, node) if isinstance(node, exp.Order) else node

    def _parse_ordered(self, *args: Any, **kwargs: Any) -> exp.Ordered | None:
        node = self._with_span(self._index, super()._parse_ordered(*args, **kwargs))
        last_words = self._tokens[self._index - 2].text.upper(), self._prev.text.upper()
        has_nulls = last_words in {("NULLS", "FIRST"), ("NULLS", "LAST")}
        return self._with_spelling(self._index - 2, node) if has_nulls else node

    def _parse_select_or_expression(self, alias: bool = False) -> exp.Expr | None:
        """Parse an argument. In `EXISTS ((...) LIMIT 1)`, the clause is a part of the query."""
        takes_query = self._tokens[self._index - 2].token_type in _TAKE_A_QUERY
        is_first = self._prev.token_type is TokenType.L_PAREN
        node = super()._parse_select_or_expression(alias)
        return self._parse_query_modifiers(node) if takes_query and is_first else node

    def _parse_limit(
        self, this: exp.Expr | None = None, *args: Any, **kwargs: Any
    ) -> exp.Expr | None:
        first = self._index
        found = super()._parse_limit(this, *args, **kwargs)
        if isinstance(found, exp.Fetch):
            found = _limit_of(found)
            found.set("this", this)  # sqlglot drops the argument of a call that precedes FETCH.
        return self._with_span(first, found) if isinstance(found, exp.Limit) else found

    def _parse_offset(self, *args: Any, **kwargs: Any) -> exp.Expr | None:
        first = self._index
        node = super()._parse_offset(*args, **kwargs)
        return self._with_span(first, node) if isinstance(node, exp.Offset) else node

    def _parse_table_sample(self, *args: Any, **kwargs: Any) -> exp.TableSample | None:
        return self._with_span(self._index, super()._parse_table_sample(*args, **kwargs))

    def _parse_statement(self) -> exp.Expr | None:
        node = super()._parse_statement()
        return self._values_to_select(node) if isinstance(node, exp.Values) else node

    def _values_to_select(self, values: exp.Values) -> exp.Select:
        select = _select_all_from(values)
        for name in exp.QUERY_MODIFIERS:
            select.set(name, values.args.pop(name, None))
        return select

    def _parse_summarize(self) -> exp.Select:
        keyword, meta = self._index - 1, {}
        query = self._parse_select(nested=True, parse_subquery_alias=False)
        if query is None:
            table = self._parse_table_parts()
            assert table is not None
            table.meta[LACKS_FROM] = meta[LACKS_FROM] = True
            query = _select_all_from(table)
        summary = self._with_span(keyword, exp.Summarize(this=self._parse_tail(query)))
        summary.meta.update(meta)
        return _select_all_from(summary)

    def _parse_simplified_pivot(self, is_unpivot: bool | None = None) -> Any:
        pivot = super()._parse_simplified_pivot(is_unpivot) if is_unpivot else self._parse_wide()
        source = pivot.this.pop()
        source.append("pivots", pivot)
        return self._parse_tail(_select_all_from(source))

    def _parse_wide(self) -> exp.Pivot:
        """Parse the rest of a statement of the form `PIVOT t ON fields USING aggregates`.

        The result is the same node as for `t PIVOT (aggregates FOR fields)`.
        """
        source = self._parse_table()
        fields = self._parse_csv(self._parse_wide_field) if self._match(TokenType.ON) else []
        values = self._parse_expressions() if self._match(TokenType.USING) else []
        return exp.Pivot(this=source, fields=fields, expressions=values, group=self._parse_group())

    def _parse_wide_field(self) -> exp.Expr | None:
        value = self._parse_bitwise()
        return self._parse_in(value, alias=True) if self._match(TokenType.IN) else value

    def _parse_tail(self, query: exp.Expr) -> exp.Expr | None:
        return self._parse_query_modifiers(self._parse_set_operations(query))

    def _parse_pivot(self) -> exp.Pivot | None:
        outer, self._pivot_width = self._pivot_width, 1
        try:
            return super()._parse_pivot()
        finally:
            self._pivot_width = outer

    def _parse_pivot_in(self) -> exp.In:
        """Parse a PIVOT's IN list and enforce the limit on the number of result columns.

        The check must run here, before sqlglot generates a name for each combination of values.
        """
        field = super()._parse_pivot_in()
        self._pivot_width *= len(field.expressions) or 1
        check_pivot_width(self._pivot_width)
        return field

    def _pivot_column_names(self, aggregations: list[exp.Expr]) -> list[str]:  # noqa: ARG002
        return []  # DuckDB names the columns

    def _parse_select_query(self, *args: Any, **kwargs: Any) -> exp.Expr | None:
        first = self._index
        if self._match(TokenType.SUMMARIZE):
            return self._parse_summarize()
        node = super()._parse_select_query(*args, **kwargs)
        innermost = node
        while isinstance(innermost, exp.SetOperation):
            innermost = innermost.this
        if isinstance(innermost, exp.Select):
            # A SELECT that follows WITH already has its position.
            innermost.meta.setdefault(KEYWORD, self.spans[first][0])
        is_enclosed = self._curr.token_type is TokenType.R_PAREN and (
            self._tokens[first - 1].token_type is TokenType.L_PAREN
        )
        is_query = isinstance(node, exp.Select | exp.SetOperation)
        return self._with_span(first, node) if is_query and is_enclosed else node


def _limit_of(fetch: exp.Fetch) -> exp.Limit:
    """Convert `FETCH FIRST 5 ROWS ONLY` to the equivalent `LIMIT 5`."""
    options = fetch.args.get("limit_options")
    if options is not None and (options.args.get("percent") or options.args.get("with_ties")):
        raise UnsupportedQuery(
            "FETCH FIRST supports only a row count with ROWS ONLY, not PERCENT or WITH TIES. "
            "For a percentage, use LIMIT 10%."
        )
    return exp.Limit(expression=fetch.args.get("count") or exp.Literal.number(1))


def _select_all_from(source: exp.Expr) -> exp.Select:
    return exp.Select(expressions=[exp.Star()], from_=exp.From(this=source))
