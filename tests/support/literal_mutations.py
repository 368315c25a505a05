"""Variants of a statement with other literals and comments, for differential tests of caches."""

from __future__ import annotations

import random
import re

from accel_dask.model.sort_keys import COLLATOR, SORT_KEY
from accel_dask.sql.lexer.fingerprint import CAST_LISTS, LISTS, MYSQL, Lexicon, LiteralType

STRINGS = (
    "", "a", "it's", "'", "''", '"', 'a""b', "a' OR '1'='1", "-- x", "/* x", "*/", "a;b", "\\",
    "\\'", "\\\\%", "a%", "_", "$1", "$$", "?", "{0}", "{#", "`", "two\nlines", "a\r\n  b", "é😀",
    "\ue000", "5", "-1.5", "2013-01-02", "day", 'x" AND "', "current_user", "rowid",
)  # fmt: skip
NUMBERS = (
    "0", "1", "2", "7", "007", "15", "32768", "2147483647", "2147483648", "999999999999999999",
    "9223372036854775808", "0.0", "1.50", "12345.678",
)  # fmt: skip
COMMENTS = ("/* it's */", "/* a /* b */ ' */", "-- ' /* \n", '/* " 5 -- */', "/**/")
_DAY = re.compile(r"\d{4}-\d\d-\d\d")


def mutated(rng: random.Random, lexicon: Lexicon, sql: str, share: float = 0.5) -> str:
    """Return `sql` without comments, and with other values for about `share` of its literals."""
    found = lexicon.fingerprint(sql)
    sql = found.text
    for kind, offset, old in reversed(
        list(zip(found.types, found.offsets, found.literals, strict=True))
    ):
        if rng.random() < share:
            count = rng.randint(1, 4 if kind in LISTS else 1)
            value = old[lexicon.first_value(old) :]
            items = [_item(rng, kind).format(_literal(rng, lexicon, value)) for _ in range(count)]
            new = rng.choice([",", ", ", " ,\n  "]).join(items)
            sql = sql[:offset] + new + sql[offset + len(old) :]
    return sql


def commented(rng: random.Random, sql: str) -> str:
    """Return `sql` with comments at both ends."""
    return f"{rng.choice(COMMENTS)} {sql}\n{rng.choice(COMMENTS)}"


def _item(rng: random.Random, kind: str) -> str:
    """Return the format of one item of a list."""
    if kind == LiteralType.SIGNED_LIST:
        return rng.choice(["{}", "-{}", "(-{})"])
    if kind == LiteralType.SORT_KEY_LIST:
        return f"{SORT_KEY}({{}}, '{COLLATOR}')"
    return f"CAST({{}} AS {CAST_LISTS[kind]})" if kind in CAST_LISTS else "{}"


def _literal(rng: random.Random, lexicon: Lexicon, old: str) -> str:
    if old[0] != "'":
        return rng.choice(NUMBERS)
    value = rng.choice(STRINGS)
    if _DAY.search(old) and rng.random() < 0.85:
        value = _DAY.sub(
            f"2013-0{rng.randint(1, 3)}-{rng.randint(1, 30):02}", lexicon.items(old)[0]
        )
    if lexicon is MYSQL:
        return "'" + value.replace("\\", "\\\\").replace("'", rng.choice(["''", "\\'"])) + "'"
    return "'" + value.replace("'", "''") + "'"
