"""Reads the expression of a row policy or a mask, which can call `claim('name')`."""

from __future__ import annotations

from accel_dask.errors import InvalidQuery
from accel_dask.sql.frontends.duckdb.lexemes import tokenize
from accel_dask.sql.frontends.duckdb.plain_tokens import LexemeKind
from accel_dask.sql.functions.table import RANDOM_FUNCTIONS
from accel_dask.sql.printers.duckdb import apply_edits
from accel_dask.sql.tree import Edit


def with_claims_as_parameters(sql: str) -> tuple[str, list[str]]:
    """Return `sql` with a parameter in place of each call of `claim`, and the name of each claim.

    Raises:
        QueryError: If `sql` is not a single expression, or has a parameter or a random function.
    """
    lexemes, edits, claims, depth = tokenize(sql)[1], [], [], 0
    for index, lexeme in enumerate(lexemes):
        call = lexemes[index + 1 : index + 4]
        depth += {"(": 1, ")": -1}.get(lexeme.text, 0)
        if depth < 0:
            raise InvalidQuery("The parentheses are not balanced. Write a single expression.")
        if lexeme.text in {"?", "$"}:
            raise InvalidQuery(
                "Parameters are not allowed in a row policy or mask. For a value that depends on "
                "the user, write claim('name')."
            )
        if lexeme.word in RANDOM_FUNCTIONS and call and call[0].text == "(":
            raise InvalidQuery(
                f"{lexeme.word}() is not allowed in a row policy or mask, because it returns a "
                "different value on each call."
            )
        if lexeme.word != "claim" or not call or call[0].text != "(":
            continue
        if len(call) < 3 or call[1].kind is not LexemeKind.TEXT or call[2].text != ")":
            raise InvalidQuery("The argument of claim() must be a string, as in claim('customer').")
        claims.append(call[1].text[1:-1].replace("''", "'"))
        edits.append(Edit(start=lexeme.start, end=call[2].end, replacement=f"${len(claims)}"))
    if not lexemes:
        raise InvalidQuery("The expression is empty.")
    return apply_edits(sql, edits), claims
