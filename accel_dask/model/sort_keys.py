"""The sort key by which strings are compared when case and accents are ignored.

The key consists of the primary weights of the Unicode Collation Algorithm, which MySQL's default
collation also uses. DuckDB computes it with `icu_sort_key(x, COLLATOR)`.
"""

from __future__ import annotations

import string
from typing import Final

SORT_KEY: Final = "icu_sort_key"
"""The name of the DuckDB function."""
COLLATOR: Final = "und-u-ks-level1"
"""The function's second argument, which selects no language and the first level of weights."""

_ORDER: Final = " _-,;:!?.'\"()[]{}@*/\\&#%`^+<=>|~$" + string.digits + string.ascii_lowercase
_WEIGHTS: Final = {sign: weight for weight, x in enumerate(_ORDER) for sign in (x, x.upper())}


def leading_weights(text: str) -> bytes:
    """Return one weight for each printable ASCII character at the start of `text`.

    If the results for two strings differ at some position, the strings' sort keys compare in the
    same way as the results. If one result is a prefix of the other, the order is unknown.
    """
    weights = bytearray()
    for character in text:
        if character not in _WEIGHTS:
            break
        weights.append(_WEIGHTS[character])
    return bytes(weights)
