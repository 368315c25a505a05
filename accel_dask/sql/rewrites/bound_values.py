"""Writes the bound values of a prepared statement into its conditions, as literals.

The planner prunes shards and finds the edges of a period from literals, and one compilation serves
all of their values. A time in a series, VALUES list or CTE is written too.

A parameter elsewhere stays bound, because a literal could change the name or
the type of a result column, and would need a compilation for each value.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from decimal import Decimal
from typing import Final, Literal, NamedTuple

from sqlglot import exp

from accel_dask.sql.compose import Sql, number, string
from accel_dask.sql.constants import DATE_TYPES, TIME_TYPES
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name
from accel_dask.sql.frontends.duckdb.parameters import (
    is_compared_value,
    is_generator_value,
    marker_edits,
)
from accel_dask.sql.printers.duckdb import SplicedText, placeholders
from accel_dask.sql.templates import SqlTemplate, marker
from accel_dask.sql.tree import Edit, ParsedQuery, Values

_MAX_STRING_LENGTH: Final = 1000
_MAX_DECIMAL_DIGITS: Final = 18
_SEPARATORS: Final = " \n(),:=<>"
_Accepted = Literal["all", "times"] | None


class _Time(Sql):
    __slots__ = ()


class ValueTemplate(NamedTuple):
    """A statement with a slot for each literal, followed by one for each use of a parameter."""

    sql: SqlTemplate
    parameters: int
    uses: tuple[tuple[int, _Accepted], ...]
    """For each use, the index of its parameter, and the literals that can take its place."""

    def replacements(self, literals: Sequence[str | None]) -> tuple[list[str], tuple[int, ...]]:
        """Return the SQL for each use, and the indexes of the parameters that stay bound.

        `literals` has the result of `literal_of` for each parameter.
        """
        uses = [(index, _if_accepted(literals[index], accepted)) for index, accepted in self.uses]
        bound = tuple(sorted({index for index, literal in uses if not literal}))
        return [literal or f"${bound.index(index) + 1}" for index, literal in uses], bound


def value_template(parsed: ParsedQuery, values: Values) -> ValueTemplate:
    """Compile `parsed`, a result of `parse_fingerprint` whose literals are `values`."""
    found = placeholders(parsed)
    # A column without an alias is named after its parameters, which must keep their numbers.
    named = max((index for node, index in found if is_part_of_name(node)), default=-1)
    uses = tuple((index, _accepted(node) if index > named else None) for node, index in found)
    edits = _edits(parsed, [marker(len(values) + at) for at in range(len(parsed.marks))])
    sql = SplicedText(parsed, [*marker_edits(parsed.literals), *edits]).all()
    return ValueTemplate(SqlTemplate.parse(sql), parsed.parameters, uses)


def _accepted(node: exp.Expr) -> _Accepted:
    if is_compared_value(node):
        return "all"
    is_cast = isinstance(node.parent, exp.Cast) and node.parent.to.this in DATE_TYPES | TIME_TYPES
    return ("all" if is_cast else "times") if is_generator_value(node) else None


def _if_accepted(literal: str | None, accepted: _Accepted) -> str | None:
    return literal if accepted == "all" or (accepted and isinstance(literal, _Time)) else None


def with_replacements(parsed: ParsedQuery, replacements: Sequence[str]) -> str:
    """Return the filled template of `parsed` as composed SQL."""
    return SplicedText(parsed, _edits(parsed, replacements)).all()


def _edits(parsed: ParsedQuery, replacements: Sequence[str]) -> list[Edit]:
    edits = []
    for mark, sql in zip(parsed.marks, replacements, strict=True):
        # A literal can merge with an adjacent token.
        neighbors = parsed.text[mark.start - 1], parsed.text[mark.end : mark.end + 1]
        spaced = sql if all(map(_SEPARATORS.__contains__, neighbors)) else Sql(" {} ", sql)
        edits.append(Edit(start=mark.start, end=mark.end, replacement=spaced))
    return edits


def literal_of(value: object) -> str | None:
    """Return a constant that DuckDB compares as it does the bound `value`, or else None.

    A floating-point number has none, because a literal with an exponent is part of the fingerprint.

    >>> literal_of(-5), literal_of(dt.date(2025, 3, 1)), literal_of([1]), literal_of(-(2**63))
    ('(-5)', "CAST('2025-03-01' AS DATE)", None, None)
    """
    match value:
        case None | bool():
            return "NULL" if value is None else str(value).lower()
        case str() if len(value) <= _MAX_STRING_LENGTH and value.isprintable():
            return string(value)
        case int() if abs(value) < 2**63:  # The literal of the smallest BIGINT is a HUGEINT.
            return Sql("({})", number(value)) if value < 0 else number(value)
        case Decimal() if "." in (text := f"{value:f}") and len(text) <= _MAX_DECIMAL_DIGITS:
            return Sql("({})", number(text)) if value < 0 else number(text)
        case dt.datetime():
            text, kind = value.isoformat(" "), "TIMESTAMPTZ" if value.tzinfo else "TIMESTAMP"
        case dt.date():
            text, kind = value.isoformat(), "DATE"
        case _:
            return None
    return _Time("CAST({} AS {})", string(text), kind)
