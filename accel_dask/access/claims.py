"""Converts a user's claims to the SQL constants that replace `claim(...)` in a policy.

DuckDB's casts are lenient. They convert both '042' and '41.6' to 42, which would give one
customer's rows to another. A claim is therefore inserted only if it is a plain spelling of exactly
one value of each type that it is converted to.
"""

from __future__ import annotations

import datetime as dt
import json
import re
from collections.abc import Callable, Container, Iterable
from functools import partial
from typing import Final

from accel_dask.model.names import quoted_text
from accel_dask.model.principal import Claims, Principal
from accel_dask.sql.types import INTEGERS, Kind, Type

_SUBJECT: Final = "sub"
_TEXT: Final = re.compile(r"[^\0\ud800-\udfff]*")
_NUMBER: Final = re.compile(r"(?!-[0.]*$)-?(0|[1-9][0-9]{0,38})(?:\.([0-9]{1,38}))?")
_DATE: Final = r"[0-9]{4}-[0-9]{2}-[0-9]{2}"
_CLOCK: Final = r"(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]"
_OFFSET: Final = r"(?:Z|[+-](?:0[0-9]|1[0-5])(?::[0-5][0-9])?)?"


def _is_integer(values: range, text: str) -> bool:
    number = _NUMBER.fullmatch(text)
    return number is not None and number[2] is None and int(text) in values


def _is_decimal(precision: int, scale: int, text: str) -> bool:
    number = _NUMBER.fullmatch(text)
    return (
        number is not None
        and len(number[1].lstrip("0")) <= precision - scale
        and len(number[2] or "") <= scale
    )


def _is_float(digits: int, bits: int, text: str) -> bool:
    """Return whether `text` is so short that no other such number rounds to the same value."""
    number = _NUMBER.fullmatch(text)
    if number is None or len(text) > 36:  # A longer number could overflow or underflow a FLOAT.
        return False
    significant = (number[1] + (number[2] or "")).strip("0")
    return len(significant) <= digits or _is_integer(range(1 - 2**bits, 2**bits), text)


def _matches(pattern: str, text: str) -> bool:
    return re.fullmatch(pattern, text) is not None


def _is_moment(suffix: str, text: str, years: range = range(1, 10_000)) -> bool:
    """Return whether `text` is a valid date, followed by nothing or by the pattern `suffix`."""
    try:
        return _matches(f"{_DATE}(?:{suffix})?", text) and (
            dt.date.fromisoformat(text[:10]).year in years
        )
    except ValueError:
        return False


def _clock(digits: int) -> str:
    return rf"{_CLOCK}(?:\.[0-9]{{1,{digits}}})?"


_TESTS: Final[dict[str, Callable[[str], bool]]] = {
    "FLOAT": partial(_is_float, 6, 24),
    "DOUBLE": partial(_is_float, 15, 53),
    "BOOLEAN": partial(_matches, "true|false"),
    "UUID": partial(_matches, "[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"),
    "VARCHAR": lambda _: True,
    "DATE": partial(_is_moment, ""),
    "TIME": partial(_matches, _clock(6)),
    "TIMESTAMP_S": partial(_is_moment, f"[ T]{_CLOCK}"),
    "TIMESTAMP_MS": partial(_is_moment, f"[ T]{_clock(3)}"),
    "TIMESTAMP": partial(_is_moment, f"[ T]{_clock(6)}"),
    "TIMESTAMP_NS": partial(_is_moment, f"[ T]{_clock(9)}", years=range(1678, 2262)),
    "TIMESTAMP WITH TIME ZONE": partial(_is_moment, f"[ T]{_clock(6)}{_OFFSET}"),
}


def value_test(kind: str) -> Callable[[str], bool] | None:
    """Return a function that tests whether a string denotes exactly one value of the type `kind`.

    Return None if claims cannot have this type.
    """
    found = Type.of(kind)
    if found.kind is Kind.INTEGER:
        return partial(_is_integer, found.integers)
    if found.kind is Kind.DECIMAL:
        return partial(_is_decimal, found.precision, found.scale)
    return found.labels.__contains__ if found.labels else _TESTS.get(kind)


def claim_use(name: str, types: Iterable[str], *, is_list: bool) -> str:
    """Encode how a policy uses the claim `name`. `claim_sql` takes the resulting string.

    `types` are the types that the claim is converted to. `is_list` is true in an IN list, where the
    claim can have several values.
    """
    return json.dumps([name, sorted(types), is_list])


def claim_name(use: str) -> str:
    """Return the name of the claim in `use`, which comes from `claim_use`."""
    return str(json.loads(use)[0])


def only_claims(principal: Principal, names: Container[str]) -> Claims:
    """Return the user's claims that are in `names`.

    The claim `sub` (the subject) is an exception. If it is not in `names`, the result includes it
    with an empty value. Leaving it out would not remove it, because a missing `sub` defaults to the
    user's name.
    """
    known = {_SUBJECT: (principal.user,), **dict(principal.claims)}
    used = {name: values for name, values in known.items() if name in names}
    return tuple(sorted({_SUBJECT: (), **used}.items()))


def claim_sql(use: str, principal: Principal) -> str | None:
    """Return the value of the user's claim as comma-separated SQL constants.

    `use` comes from `claim_use`. The claim `sub` defaults to the user's name.

    Return None if the claim is missing, is an empty list, or has the wrong type. Also return None
    if the policy needs one value and the claim has several.
    """
    name, types, is_list = json.loads(use)
    default = (principal.user,) if name == _SUBJECT else ()
    values = next((values for claim, values in principal.claims if claim == name), default)
    if not values or (len(values) > 1 and not is_list):
        return None
    if not all(
        test and all(map(test, values)) for test in (_TEXT.fullmatch, *map(value_test, types))
    ):
        return None
    if INTEGERS.isdisjoint(types):
        return ", ".join(map(quoted_text, values))
    return ", ".join(f"({value})" if value[0] == "-" else value for value in values)
