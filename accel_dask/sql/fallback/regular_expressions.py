"""Translates a subset of DuckDB's regular expressions (RE2) into Trino's (Java's syntax).

The two differ in what `.`, `$`, `\\d`, `\\s` and `\\w` match, so the translation spells these out.
A group can be optional but cannot repeat. A backtracking matcher could otherwise capture different
strings than RE2, and could take exponential time.
"""

from __future__ import annotations

import re
from typing import Final, NoReturn

from accel_dask.sql.fallback.refusals import refuse

_CLASSES: Final = {"d": "0-9", "s": r"\t\n\f\r ", "w": "0-9A-Za-z_"}
_SYMBOLS: Final = {".": r"[^\n]", "^": r"\A", "$": r"\z", "|": "|", ")": ")", "(?:": "(?:"}
_CHARACTER: Final = r"\\[!-/:-@\[-`{-~]"
"""Matches an escaped punctuation character."""
_TOKEN: Final = re.compile(
    rf"""(?P<quantifier> (?: [*+?] | \{{ (?:0|[1-9]\d?) (?:,(?:0|[1-9]\d?)?)? \}} ) \?? )
    | (?P<set> \[ \^? (?: \\. | [^\[\]\\] )+ \] ) | (?P<class> \\[dswDSW] )
    | (?P<symbol> \(\?: | [.^$|()] ) | (?P<character> {_CHARACTER} | [^\\\[\]{{}}] )""",
    re.VERBOSE | re.ASCII,
)
_MEMBER: Final = re.compile(
    rf"\\(?P<class>[dsw])|(?P<range>[0-9]-[0-9]|[a-z]-[a-z]|[A-Z]-[A-Z])"
    rf"|(?P<character>{_CHARACTER}|[^\\-]|^-|-\Z)"
)
_REFERENCE: Final = re.compile(r"\\(.?)|\$", re.DOTALL)


def java_pattern(pattern: str) -> str:
    """Return `pattern` in Java's syntax. The whole match is the group `g0`, and so on.

    Raises:
        NotPortable: If the pattern is outside the subset.
    """
    pieces, groups, previous = [], 0, "|"
    for token in _tokens(_TOKEN, pattern, pattern):
        text = token[0]
        if token["quantifier"]:
            is_optional_group = previous == ")" and text[0] == "?"
            # In Trino, {2}? means an optional pair.
            if not (is_optional_group or previous == "") or re.fullmatch(r"\{\d+\}\?", text):
                _refuse(pattern)
            pieces.append(text)
        elif text == "(":
            groups += 1
            pieces.append(f"(?<g{groups}>")
        else:
            pieces.append(_SYMBOLS[text] if token["symbol"] else _characters(token, pattern))
        previous = text if token["quantifier"] or (token["symbol"] and text != ".") else ""
    _compiled(pattern)
    return f"(?<g0>{''.join(pieces)})"


def java_replacement(pattern: str, replacement: str) -> str:
    """Return the replacement string that belongs to `java_pattern(pattern)`."""

    def translated(found: re.Match[str]) -> str:
        if found[0] in {"$", "\\\\"}:
            return "\\" + found[0][0]
        if found[1] not in map(str, range(_compiled(pattern).groups + 1)):
            refuse(f"the replacement {replacement!r}", "a backslash must precede a group's number")
        return f"${{g{found[1]}}}"

    return _REFERENCE.sub(translated, replacement)


def can_match_empty(pattern: str) -> bool:
    """Return whether a pattern that `java_pattern` accepts has a match without characters."""
    return _compiled(pattern).search("") is not None


def _characters(token: re.Match[str], pattern: str) -> str:
    """Translate a token that matches one character."""
    text = token[0]
    if token["class"]:
        return f"[{'^' * text[1].isupper()}{_CLASSES[text[1].lower()]}]"
    if token["character"]:
        return _escaped(text[-1])
    opening = "[^" if text[1] == "^" else "["
    found = _tokens(_MEMBER, text[len(opening) : -1], pattern)
    if not found or any(one["range"] and one[0][0] > one[0][2] for one in found):
        _refuse(pattern)
    members = (_CLASSES.get(one["class"]) or one["range"] or _escaped(one[0][-1]) for one in found)
    return f"{opening}{''.join(members)}]"


def _escaped(character: str) -> str:
    return "\\" + character if character in r"\.^$|?*+()[]{}-&" else character


def _tokens(token: re.Pattern[str], text: str, pattern: str) -> list[re.Match[str]]:
    tokens = list(token.finditer(text))
    return tokens if "".join(one[0] for one in tokens) == text else _refuse(pattern)


def _compiled(pattern: str) -> re.Pattern[str]:
    """Compile the structure of `pattern`, in which every set of characters is replaced by `x`."""
    outline = _TOKEN.sub(lambda one: one[0] if one["quantifier"] or one["symbol"] else "x", pattern)
    try:
        return re.compile(outline)
    except re.error:
        return _refuse(pattern)


def _refuse(pattern: str) -> NoReturn:
    refuse(
        f"the regular expression {pattern!r}",
        "only characters, simple character classes, anchors, alternatives, quantifiers and groups "
        "that do not repeat are supported",
    )
