"""Raises the error for SQL constructs that cannot be sent to a fallback engine."""

from __future__ import annotations

from typing import NoReturn

from sqlglot import exp
from sqlglot.errors import UnsupportedError

from accel_dask.errors import NotPortable


def refuse(construct: str, because: str = "") -> NoReturn:
    """Report that the SQL `construct` cannot be sent to a fallback engine.

    The argument `because` gives the reason.

    Raises:
        NotPortable: Always.
    """
    reason = because or "it is not verified to behave identically in all databases"
    raise NotPortable(f"The fallback engine cannot be used for {construct[:200]}: {reason}.")


def describe(node: exp.Expr) -> str:
    """Return the SQL of `node`, shortened for an error message."""
    try:
        return node.sql(dialect="duckdb")[:120]
    except UnsupportedError:  # sqlglot raises this instead of RecursionError.
        return f"a deeply nested {node.key.upper()}"


def check_arguments(node: exp.Expr, *known: str) -> None:
    """Raise `NotPortable` if `node` has a clause or modifier that is not listed in `known`."""
    for key, value in node.args.items():
        if key not in known and value not in (None, False, []):
            refuse(describe(node), f"its {key.strip('_')} option is not supported")
