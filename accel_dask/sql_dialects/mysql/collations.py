"""Case-insensitive comparison of strings.

Strings that ignore case are compared, grouped and sorted by `lower(x)`. DuckDB's `COLLATE NOCASE`
is not used, because the planner can neither distribute it nor apply it to a rollup. Accents and
trailing spaces are always significant.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.sql_dialects.mysql.values import Collation, Constant, Value

_NAME: Final = re.compile(
    r"utf8(?:mb[34])?_(?:(?:general|unicode|unicode_520|0900_a[is])_ci|(?:0900_|nopad_)?bin)"
)


def is_supported(name: str) -> bool:
    """Return whether `name` is a binary or a language-neutral, case-insensitive collation."""
    return bool(_NAME.fullmatch(name.lower()))


def is_binary(name: Constant) -> bool:
    return str(name).lower().endswith("_bin")


def strongest(values: Iterable[Value]) -> Collation:
    return max((value.collation for value in values), default=Collation.DEFAULT)


def passes_collation(node: exp.Expr) -> bool:
    """Return whether the operand `node` affects the collation of the expression that contains it.

    For example, the branches of a CASE affect the collation of its result, but its conditions do
    not.
    """
    is_tested = node.arg_key == "this" and isinstance(node.parent, exp.Case | exp.If | exp.Ordered)
    return not is_tested and node.arg_key != "partition_by"


def is_caseless(text: object) -> bool:
    """Return whether every comparison with the constant `text` is independent of case.

    This holds if `text` contains only characters that sort before `A`, as in '2026-01-31'.
    """
    return isinstance(text, str) and max(text, default="") < "A"


def have_one_spelling(strings: Iterable[str]) -> bool:
    """Return whether it is certain that no two of `strings` differ only in case."""
    distinct = set(strings)
    # Mask non-ASCII characters. Also mask i and k, which are the lowercase forms of some of them.
    return len({re.sub(r"[^\0-~]|[iIkK]", "?", text).lower() for text in distinct}) == len(distinct)


def collated(values: Sequence[Value], *, is_ordered: bool) -> list[Value]:
    """Convert strings so that DuckDB compares them by their collation.

    `is_ordered` is false if the strings are only tested for equality.
    """
    with_case = [x for x in values if not (is_caseless(x.constant) or x.sql == "NULL")]
    own_order = ("ENUM(", "INTERVAL") if is_ordered else "INTERVAL"
    if (
        len(with_case) < 2
        or not strongest(values).ignores_case
        or any(value.type.engine.startswith(own_order) for value in values)
    ):
        return list(values)
    return [value.lowercase for value in values]
