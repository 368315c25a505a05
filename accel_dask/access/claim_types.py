"""Determines the types that a policy or mask converts a claim to.

Only three uses of a claim are accepted: as an operand of a comparison, as the argument of a cast,
and in an expression on strings. In any other use, DuckDB could convert the claim implicitly to a
type that has not been checked; see `claims`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.access.claims import value_test
from accel_dask.access.result_types import result_types
from accel_dask.errors import InvalidQuery
from accel_dask.sql.bind.scopes import Names
from accel_dask.sql.nodes import BINARY_COMPARISONS
from accel_dask.sql.types import without_enums

_TEXT: Final = "VARCHAR"
_COMPARISONS: Final = (*BINARY_COMPARISONS, exp.Between, exp.In)
_WITH_POSITIONS: Final = (
    exp.Bracket, exp.Left, exp.RegexpExtract, exp.Right, exp.SplitPart, exp.Substring,
)  # fmt: skip
"""The operations that take numbers after their first operand, and do not convert that operand."""
_WRAPPERS: Final = (exp.Paren, exp.Subquery, exp.Any, exp.All, exp.Alias)


class ClaimTypes(NamedTuple):
    """How one call of `claim` is used."""

    types: frozenset[str]
    """The types that the claim is converted to. Empty if it is only used as a string."""
    is_compared: bool = False
    """Whether the claim is compared without a cast."""


def claim_types(claim: exp.Expr, names: Names, root: exp.Expr, root_type: str) -> ClaimTypes | None:
    """Return how `claim` is used in the expression `root`, whose result has the type `root_type`.

    Return None if the types cannot be determined or are not supported.
    """
    node, casts = claim, list[str]()
    while node is not root and isinstance(node.parent, exp.Paren | exp.Cast):
        node = node.parent
        if isinstance(node, exp.Cast):
            casts.append(_type(node, names))
    is_typed = not all(map(_is_text, casts))
    types, is_compared = set(casts), False
    if node is root or _is_condition(node):
        types.add(root_type if node is root else "BOOLEAN")
    elif isinstance(comparison := node.parent, _COMPARISONS):
        operands = [(one, _operand_type(one, names)) for one in _typed_operands(comparison, node)]
        # A string would be converted to the other type, so that several strings match one claim.
        known = {kind for _, kind in operands} | set(casts[-1:] if is_typed else ())
        if len({_is_text(kind) for kind in known - {""}}) > 1:
            return None
        types.update(
            kind
            for one, kind in operands
            if (comparison.this is node or comparison.this is one) and (kind or not is_typed)
        )
        is_compared = not casts
    elif not is_typed and not _is_string_expression(node, names, root, root_type):
        return None
    return ClaimTypes(frozenset(types), is_compared) if all(map(value_test, types)) else None


def _is_text(kind: str) -> bool:
    return without_enums(kind) == _TEXT


def _is_condition(node: exp.Expr) -> bool:
    """Return whether `node` is in a position that requires a boolean."""
    parent = node.parent
    if isinstance(parent, exp.If):  # In `CASE x WHEN y`, y is not a condition.
        is_simple = isinstance(parent.parent, exp.Case) and parent.parent.this is not None
        return node.arg_key == "this" and not is_simple
    if isinstance(parent, exp.Is):
        return isinstance(parent.expression, exp.Boolean)
    return isinstance(parent, exp.Connector | exp.Not | exp.Where | exp.Having | exp.Join)


def _typed_operands(comparison: exp.Expr, excluded: exp.Expr | None = None) -> Iterator[exp.Expr]:
    """Return the operands that have a type of their own, unlike claims and string literals."""
    return (one for one in comparison.iter_expressions() if one is not excluded and _is_typed(one))


def _is_typed(operand: exp.Expr) -> bool:
    bare = operand.unnest()
    return not (isinstance(bare, exp.Placeholder | exp.Parameter | exp.Null) or bare.is_string)


def _peers(node: exp.Expr, parent: exp.Expr) -> list[exp.Expr]:
    """Return the operands of `parent` to whose types DuckDB might convert the operand `node`."""
    if isinstance(parent, exp.Case):
        is_tested = node.arg_key == "this"
        peers = [branch.args["this" if is_tested else "true"] for branch in parent.args["ifs"]]
        return peers if is_tested else [*peers, *filter(None, [parent.args.get("default")])]
    if isinstance(parent, exp.If) and node.arg_key == "this":  # y in `CASE x WHEN y`
        return [parent.parent.this] if parent.parent is not None else []
    if isinstance(parent, exp.Cast) or (
        isinstance(parent, _WITH_POSITIONS) and parent.this is node
    ):
        return []
    condition = parent.this if isinstance(parent, exp.If) else None
    return [one for one in parent.iter_expressions() if one is not node and one is not condition]


def _is_string_expression(node: exp.Expr, names: Names, root: exp.Expr, root_type: str) -> bool:
    """Return whether the condition or mask that contains `node` operates only on strings."""
    converted: list[exp.Expr] = []
    while not (node is root or isinstance(node, exp.Predicate) or _is_condition(node)):
        assert node.parent is not None
        converted += filter(_is_typed, _peers(node, node.parent))
        node = node.parent
    if node.find(exp.Query) is not None:
        return False
    converted += [
        one
        for one in node.find_all(exp.Column, exp.Cast)
        if not isinstance(one.parent, exp.Cast)
        or one.find(exp.Placeholder, exp.Parameter) is not None
    ]
    if isinstance(node, _COMPARISONS):
        converted += _typed_operands(node)
    elif _type(node, names) != "BOOLEAN" and not (node is root and _is_text(root_type)):
        return False
    return all(_is_text(_type(one, names).removesuffix("[]")) for one in converted)


def _operand_type(operand: exp.Expr, names: Names) -> str:
    """Return the type of an operand, or of its elements in `IN list` and `= ANY (list)`."""
    is_searched = isinstance(operand, exp.Any | exp.All) or operand.arg_key == "field"
    return _type(operand, names).removesuffix("[]" if is_searched else "")


def _type(node: exp.Expr, names: Names) -> str:
    """Return the type of an expression or subquery, or an empty string if it is unknown."""
    while isinstance(node, _WRAPPERS):
        node = node.this
    if isinstance(node, exp.Select) and len(node.expressions) == 1:
        return _type(node.expressions[0], names)
    if isinstance(node, exp.Column):
        return names.bindings.type_of(node).name
    if node.find(exp.Query) is not None:
        return ""
    # DuckDB infers the type from a copy in which a NULL of the same type replaces each input.
    copy = exp.Paren(this=node.copy())
    inputs = (exp.Column, exp.Placeholder, exp.Parameter)
    for original, copied in list(zip(node.find_all(*inputs), copy.find_all(*inputs), strict=True)):
        kind = names.bindings.type_of(original).name if isinstance(original, exp.Column) else _TEXT
        copied.replace(exp.var(f"CAST(NULL AS {kind})"))
    try:
        described = result_types(f"SELECT {copy.sql('duckdb')}", "main", ())
    except InvalidQuery:
        return ""
    return described[0][1]
