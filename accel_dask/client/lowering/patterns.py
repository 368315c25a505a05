"""Translation of Python regular expressions to RE2, the syntax that DuckDB uses."""

from __future__ import annotations

import re
import string
from typing import Final

from accel_dask.client.unsupported import refuse

_NOT_IN_RE2: Final = re.compile(r"\(\?(?:[=!>]|<[=!])|\\[1-9]|\(\?P=|[*+?}]\+")
ABSENT_GROUP: Final = re.compile(r"\||\)[?*{]")
"""Detects patterns with an optional capture group, such as `(a)?` or `(a)|b`."""
WORD_EDGE: Final = re.compile(r"\\[bB]")
"""Matches patterns that use word boundaries. In RE2, only ASCII letters are word characters."""
_EACH_LINE: Final = re.compile(r"\(\?[a-zA-Z]*m")
"""Matches patterns that enable multiline mode. In that mode, Python and RE2 agree on `$`."""
EDGE_ADVICE: Final = r"Use (^|\W) and (\W|$) for word boundaries."
_OTHER_LETTERS: Final = r"[^\x00-\x7f\p{Z}\p{P}\p{S}\p{C}\p{M}]"
"""Matches non-ASCII letters and digits."""
_SPACE: Final = r"\s\x0b\x1c-\x1f\x{85}\p{Z}"
_CLASSES: Final = {"d": r"\p{Nd}", "w": r"\p{L}\p{N}_", "s": _SPACE}
"""RE2 equivalents of Python's digit, word and whitespace classes, for use inside brackets."""


def as_re2(pat: str, *, case: bool = True) -> str:
    """Return an RE2 pattern that matches what `pat` matches in Python.

    Raises:
        UnsupportedOperation: If `pat` uses a feature that RE2 lacks.
    """
    if _NOT_IN_RE2.search(pat):
        raise refuse(
            f"The pattern {pat!r}",
            "DuckDB has no look-around, back-references, atomic groups or possessive "
            "quantifiers. Rewrite the pattern without them.",
        )
    pattern = _with_unicode_classes(pat)
    return pattern if case else f"(?i){pattern}"


def as_test(pat: str) -> str:
    """Translate `pat` to RE2 for use in a boolean test, such as `str.contains`.

    In the translated pattern, `$` also matches before a trailing newline, as it does in Python.
    """
    pattern = as_re2(pat)
    return pattern if _EACH_LINE.search(pat) else _with_unicode_classes(pat, end=r"(?:\n?\z)")


def before_last_line_end(pat: str) -> str | None:
    """Return a pattern that finds the strings for which Python and RE2 disagree about `pat`.

    In Python, `$` also matches before a trailing newline, but in RE2 it does not. Return None if
    this difference does not affect `pat`.
    """
    pattern = _with_unicode_classes(pat, end=r"\n\z")
    return None if pattern == _with_unicode_classes(pat) or _EACH_LINE.search(pat) else pattern


def ascii_substitute(pat: str) -> tuple[str, str]:
    """Return a pattern for non-ASCII letters, and an ASCII character to replace them with.

    RE2 finds word boundaries only around ASCII word characters. Replacing the non-ASCII letters in
    a string makes RE2 find the same boundaries as Python. The replacement character does not occur
    in `pat`, so the replacement creates no new matches.

    Raises:
        UnsupportedOperation: If `pat` is not ASCII, or contains every possible replacement
            character.
    """
    ranges = re.findall(r"(.)-([^\]])", pat)
    for letter in "_" + string.ascii_letters:
        is_in = any(first <= letter <= last for first, last in ranges)
        if pat.isascii() and letter.lower() not in pat.lower() and not is_in:
            # If the pattern uses `\d`, keep non-ASCII digits, because `\d` would not match their
            # replacement.
            digits = r"\p{Nd}]" if r"\d" in pat.lower() else "]"
            return _OTHER_LETTERS.removesuffix("]") + digits, letter
    raise refuse(
        f"Using the word boundary \\b next to non-ASCII letters in the pattern {pat!r}", EDGE_ADVICE
    )


def _with_unicode_classes(pat: str, *, end: str = "$") -> str:
    """Expand `\\d`, `\\w` and `\\s` to Unicode classes. RE2's classes are ASCII-only."""
    pieces: list[str] = []
    in_brackets = False
    at = 0
    while at < len(pat):
        char, following = pat[at], pat[at + 1 : at + 2]
        if char == "\\" and following in {"u", "U"}:
            digits = 4 if following == "u" else 8
            pieces.append(f"\\x{{{pat[at + 2 : at + 2 + digits]}}}")
            at += 2 + digits
            continue
        if char == "\\":
            pieces.append(_escape(following, pat, in_brackets=in_brackets))
            at += 2
            continue
        if char == "[" and not in_brackets:
            in_brackets = True
            # A closing bracket at the start of a class is a literal character.
            start = re.match(r"\[\^?\]?", pat[at:])
            char = start[0] if start else char
        elif char == "]":
            in_brackets = False
        elif char == "$" and not in_brackets:
            char, at = end, at + 1 - len(end)
        pieces.append(char)
        at += len(char)
    return "".join(pieces)


def _escape(letter: str, pat: str, *, in_brackets: bool) -> str:
    if letter == "Z":  # RE2 spells the end-of-string anchor in lowercase.
        return r"\z"
    inside = _CLASSES.get(letter.lower())
    if inside is None:
        return f"\\{letter}"
    if letter.islower():
        return inside if in_brackets else f"[{inside}]"
    if in_brackets:
        raise refuse(
            f"Using \\{letter} inside brackets in the pattern {pat!r}",
            "Use a negated class instead. For example, write [^\\d] instead of [\\D].",
        )
    return f"[^{inside}]"
