"""Converts a user's claims to the SQL constants that replace `claim(...)` in a policy."""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Final

from accel_dask.model.names import quoted_text
from accel_dask.model.principal import Claims, Principal
from accel_dask.model.type_names import INTEGERS

_SUBJECT: Final = "sub"
_INTEGER, _UUID, _TEXT = "i", "u", "t"
_ONE, _LIST = "1", "*"
_PATTERNS: Final = {
    # DuckDB would convert '042' and '41.6' to 42, and so give one customer's rows to another.
    _INTEGER: re.compile(r"0|-?[1-9][0-9]{0,19}"),
    _UUID: re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"),
    _TEXT: re.compile(r"[^\0\ud800-\udfff]*"),
}


def claim_use(name: str, column_type: str, *, is_list: bool) -> str:
    """Encode how a policy uses the claim `name`. `claim_sql` takes the resulting string.

    `column_type` is the type of the compared column, or empty if the claim is not compared with a
    column. `is_list` is true in an IN list, where the claim can have several values.
    """
    kind = _INTEGER if column_type in INTEGERS else _UUID if column_type == "UUID" else _TEXT
    return f"{kind}{_LIST if is_list else _ONE}{name}"


def claim_name(use: str) -> str:
    """Return the name of the claim in `use`, which comes from `claim_use`."""
    return use[2:]


def only_claims(principal: Principal, names: Container[str]) -> Claims:
    """Return the user's claims that are in `names`.

    The claim `sub` (the subject) is an exception. If it is not in `names`, the result includes it
    with an empty value. Leaving it out would not remove it, because a missing `sub` defaults to the
    user's name.
    """
    known = {_SUBJECT: (principal.user,), **dict(principal.claims)}
    used = {name: values for name, values in known.items() if name in names}
    return tuple(sorted({_SUBJECT: (), **used}.items()))


def is_checked(column_type: str) -> bool:
    """Return whether a claim can be compared with a column of this type without failing."""
    return column_type in {*INTEGERS, "UUID", "VARCHAR"} or column_type.startswith("ENUM(")


def claim_sql(use: str, principal: Principal) -> str | None:
    """Return the value of the user's claim as comma-separated SQL constants.

    `use` comes from `claim_use`. The claim `sub` defaults to the user's name.

    Return None if the claim is missing, is an empty list, or has the wrong type. Also return None
    if the policy needs one value and the claim has several.
    """
    kind, count, name = use[0], use[1], claim_name(use)
    default = (principal.user,) if name == _SUBJECT else ()
    values = next((values for claim, values in principal.claims if claim == name), default)
    if not values or (len(values) > 1 and count == _ONE):
        return None
    if not all(map(_PATTERNS[kind].fullmatch, values)):
        return None
    if kind != _INTEGER:
        return ", ".join(map(quoted_text, values))
    return ", ".join(f"({value})" if value[0] == "-" else value for value in values)
