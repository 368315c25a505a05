"""Adapts the SQL that SQLAlchemy generates to DuckDB's dialect."""

from __future__ import annotations

import datetime as dt
from typing import Any

from sqlalchemy import types
from sqlalchemy.sql import compiler

from accel_dask.client.drivers.parameters import literal


class IdentifierPreparer(compiler.IdentifierPreparer):
    """Quotes every identifier.

    This is safe, because quoting never changes the meaning of an identifier in DuckDB. Quoting only
    keywords would require updating a keyword list for every DuckDB release.
    """

    def _requires_quotes(self, value: str) -> bool:
        return True


class StatementCompiler(compiler.SQLCompiler):
    def limit_clause(self, select: Any, **kw: Any) -> str:
        clauses = (("LIMIT", select._limit_clause), ("OFFSET", select._offset_clause))
        return "".join(
            f" {word} {self.process(count, **kw)}" for word, count in clauses if count is not None
        )

    def render_literal_value(self, value: Any, type_: Any) -> str:
        if isinstance(value, dt.date | dt.time | dt.timedelta | bytes):
            convert = type_.dialect_impl(self.dialect).bind_processor(self.dialect)
            return literal(convert(value) if convert else value)
        return super().render_literal_value(value, type_)

    def visit_empty_set_op_expr(self, type_: Any, expand_op: Any, **kw: Any) -> str:
        return f"SELECT {', '.join(['NULL'] * len(type_))} WHERE FALSE"

    def visit_floordiv_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        left, right = self.process(binary.left, **kw), self.process(binary.right, **kw)
        if all(isinstance(side.type, types.Integer) for side in (binary.left, binary.right)):
            return f"{left} // {right}"  # `/` returns a DOUBLE, which loses precision.
        return f"floor({left} / {right})"

    def visit_regexp_match_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        arguments = [self.process(binary.left, **kw), self.process(binary.right, **kw)]
        if flags := binary.modifiers["flags"]:
            arguments.append(literal(flags))
        return f"regexp_matches({', '.join(arguments)})"

    def visit_not_regexp_match_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        return f"NOT {self.visit_regexp_match_op_binary(binary, operator, **kw)}"
