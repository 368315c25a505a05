"""Comparison of strings without regard to case and accents.

Such strings are compared, grouped and sorted by a sort key; see `model.sort_keys`. DuckDB's COLLATE
clause is not used, because the planner can neither distribute it nor apply it to a rollup. Trailing
spaces are always significant.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence
from typing import Final

from sqlglot import exp

from accel_dask.sql.compose import Sql, string
from accel_dask.sql.frontends.mysql.values import TEXT, Collation, Constant, Value

_NAME: Final = re.compile(
    r"utf8(?:mb[34])?_(?:(?:general|unicode|unicode_520|0900_ai)_ci|(?:0900_|nopad_)?bin)"
)
_BASE_LETTERS: Final = dict(zip("øłđðħςёґ", "olddhσег", strict=True))
"""Maps letters that `strip_accents` does not convert for LIKE to the letters that they match."""
_QUOTATION_MARK: Final = re.compile("['\"«»\u2018-\u201f\u2039\u203a\uff02\uff07]")
_LETTER_OR_ABOVE: Final = re.compile("[^\0-@]")
_LATIN_AND_GREEK: Final = "A-\u03ff\u1e00-\u1fff"
HAS_OTHER_SCRIPT: Final = rf"\pM|[^\PL{_LATIN_AND_GREEK}]"
"""A regular expression that finds a mark, or a letter that is neither Latin nor Greek."""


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
    """Return whether the constant `text` has no letters, as in '2026-01-31'.

    A test for equality with such a string needs no sort key.
    """
    return isinstance(text, str) and not _LETTER_OR_ABOVE.search(text)


def have_one_spelling(strings: Iterable[str]) -> bool:
    """Return whether it is certain that no two of `strings` differ only in case or accents."""
    distinct = set(strings)
    are_plain = all(text.isascii() and text.isprintable() for text in distinct)
    return are_plain and len({text.lower() for text in distinct}) == len(distinct)


def ignores_case(values: Sequence[Value], *, is_ordered: bool = False) -> bool:
    """Return whether the strings `values` must be converted before DuckDB compares them.

    `is_ordered` is false if the strings are only tested for equality.
    """
    known = [value for value in values if not value.is_null]
    if not is_ordered:
        known = [value for value in known if not is_caseless(value.constant)]
    elif _differ_only_in_digits(known):
        return False
    own_order = ("ENUM(", "INTERVAL") if is_ordered else "INTERVAL"
    return (
        len(known) > 1
        and strongest(values).ignores_case
        and not any(value.type.engine.startswith(own_order) for value in values)
    )


def _differ_only_in_digits(values: Sequence[Value]) -> bool:
    """Return whether `values` have one format, like `DATE_FORMAT(d, '%Y-%m')` and '2026'."""
    examples = [value.constant if value.is_constant else value.numeric_example for value in values]
    if not all(example and is_caseless(example) for example in examples):
        return False
    shapes = [re.sub("[0-9]", "0", str(example)) for example in examples]
    return all(max(shapes, key=len).startswith(shape) and shape.isprintable() for shape in shapes)


def collated(values: Sequence[Value], *, is_ordered: bool) -> list[Value]:
    """Convert strings so that DuckDB compares them by their collation."""
    if not ignores_case(values, is_ordered=is_ordered):
        return list(values)
    return collation_keys(values)


def collation_keys(values: Sequence[Value]) -> list[Value]:
    """Return the keys by which `values` are compared with each other.

    The kind of a quotation mark matters only if two of the strings can contain one.
    """
    candidates = [x for x in values if not x.is_constant or has_quotation_mark(x.constant)]
    return [value.collation_key if len(candidates) > 1 else value.root_key for value in values]


def has_quotation_mark(text: Constant) -> bool:
    return isinstance(text, str) and bool(_QUOTATION_MARK.search(text))


def is_latin_or_greek(pattern: str) -> bool:
    """Return whether `pattern` has letters, and `HAS_OTHER_SCRIPT` finds nothing in it.

    In Latin and Greek, every mark is an accent. In Thai, for example, some marks are vowels.
    """
    has_marks = any(unicodedata.category(x).startswith("M") for x in pattern)
    letters = "".join(filter(str.isalpha, pattern))
    return not has_marks and bool(re.fullmatch(f"[{_LATIN_AND_GREEK}]+", letters))


def as_matched(value: Value, pattern: Value, *, strips_accents: bool) -> Value:
    """Convert an operand of LIKE, so that each character equals its variants in `pattern`.

    LIKE compares single characters, so it cannot use the sort key of a whole string.
    """
    result = value.lowercase
    if result.is_constant:
        return result
    sql = Sql("strip_accents({})", result) if strips_accents else result.sql
    letters = unicodedata.normalize("NFD", str(pattern.constant).lower())
    for variant, base in _BASE_LETTERS.items():
        if not pattern.is_constant or variant in letters or base in letters:
            sql = Sql("replace({}, {}, {})", sql, string(variant), string(base))
    return Value(sql, TEXT)
