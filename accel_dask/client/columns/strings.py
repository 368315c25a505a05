"""The `str` accessor."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, NoReturn

import pyarrow as pa

from accel_dask.client.columns.nested import Lists
from accel_dask.client.frames.arguments import pandas_compatible
from accel_dask.client.frames.frame import DataFrame
from accel_dask.client.frames.series import Series
from accel_dask.client.lowering import dtypes, operations
from accel_dask.client.lowering.dtypes import DType, Kind
from accel_dask.client.lowering.expressions import Expr, Literal, call, literal
from accel_dask.client.lowering.operations import decoded
from accel_dask.client.lowering.patterns import (
    ABSENT_GROUP,
    EDGE_ADVICE,
    WORD_EDGE,
    as_re2,
    as_test,
    ascii_substitute,
    before_last_line_end,
)
from accel_dask.client.lowering.view import Item
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse, unsupported_attribute
from accel_dask.errors import UnsupportedAttribute

_WHITESPACE: Final = "".join(
    chr(code) for code in range(0x3001) if chr(code).isspace()
)  # Python's definition of whitespace.
_PARTS: Final = replace(dtypes.of_arrow(pa.list_(pa.string())), is_split=True)
_REGEX_SYNTAX: Final = frozenset(".^$*+?{}[]\\|()")


@pandas_compatible("str")
class Strings(ReadOnlyAttributes):
    """The `str` accessor of a string column.

    Missing strings behave as in pandas 3. Most methods leave them missing. Tests such as `contains`
    return False for them, or `pd.NA` if the column has the nullable `string` dtype. Patterns use
    Python's regular expression syntax, without look-around or back-references.
    """

    def __init__(self, series: Series) -> None:
        if series._expr.dtype.categories:
            series = series._with(decoded(series._expr))
        kind = series._expr.dtype.kind
        if kind not in {Kind.STRING, Kind.NULL}:
            advice = {
                Kind.STRUCT: 'Use .struct.field("name").',
                Kind.LIST: "Use .list.len() and .list[0].",
            }.get(kind, "Use .astype(str) first.")
            raise refuse(f"Using .str on a column of type {kind}", advice)
        self._series = series
        self._expr = series._expr

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise unsupported_attribute(name, "str") or AttributeError(
            f"Series.str has no attribute {name!r}."
        )

    def __iter__(self) -> NoReturn:
        raise refuse("Iterating over .str", "Select characters with .str[i].")

    def _function(self, name: str, *more: Any, dtype: DType = dtypes.STRING) -> Series:
        return self._series._with(_function(name, dtype, self._expr, *map(literal, more)))

    def _test(self, name: str, wanted: str, na: Any = None, *, edges_of: str = "") -> Series:
        """Test each string with the SQL function `name`, passing `wanted` as the second argument.

        With `na=False`, a missing string gives False even if the dtype is nullable.
        """
        if na is not False and dtypes.plain(na) is not None:
            raise refuse(
                "na=True",
                "To treat missing strings as matches, omit the `na` argument and combine the "
                "result with isna(), as in `result | s.isna()`.",
            )
        text = _without_other_letters(self._expr, edges_of)
        found = call("matches", dtypes.BOOL, text, literal(wanted), options=(name,))
        result = self._series._with(found)
        return result.fillna(False) if na is False and found.dtype.has_na else result

    def upper(self) -> Series:
        """Convert each string to uppercase.

        Examples:
            >>> cities.city.str.upper().compute()
            0    LIMA
            1    OSLO
            2    ROME
            Name: city, dtype: str
        """
        return self._function("upper")

    def lower(self) -> Series:
        """Convert each string to lowercase.

        Examples:
            >>> cities.city.str.lower().compute()
            0    lima
            1    oslo
            2    rome
            Name: city, dtype: str
        """
        return self._function("lower")

    def capitalize(self) -> Series:
        """Convert the first character to uppercase and the rest to lowercase.

        Examples:
            >>> cities.code.str.capitalize().compute()
            0    Pe-lim
            1     No-03
            2     It-62
            Name: code, dtype: str
        """
        first = _function("upper", dtypes.STRING, self._part(1, 1))
        rest = _function("lower", dtypes.STRING, self._part(2, None))
        return self._series._with(call("concat", dtypes.STRING, first, rest))

    def len(self) -> Series:
        """Return the number of characters in each string.

        Examples:
            >>> cities.code.str.len().compute()
            0    6
            1    5
            2    5
            Name: code, dtype: int64
        """
        return self._function("length", dtype=dtypes.INT)

    def strip(self, to_strip: str | None = None) -> Series:
        """Remove whitespace, or the characters in `to_strip`, from both ends.

        Examples:
            >>> cities.city.str.strip("LOae").compute()
            0     im
            1    slo
            2    Rom
            Name: city, dtype: str
        """
        return self._function("trim", _WHITESPACE if to_strip is None else to_strip)

    def lstrip(self, to_strip: str | None = None) -> Series:
        """Remove whitespace, or the characters in `to_strip`, from the start.

        Examples:
            >>> cities.city.str.lstrip("LO").compute()
            0     ima
            1     slo
            2    Rome
            Name: city, dtype: str
        """
        return self._function("ltrim", _WHITESPACE if to_strip is None else to_strip)

    def rstrip(self, to_strip: str | None = None) -> Series:
        """Remove whitespace, or the characters in `to_strip`, from the end.

        Examples:
            >>> cities.code.str.rstrip("0123456789-").compute()
            0    PE-LIM
            1        NO
            2        IT
            Name: code, dtype: str
        """
        return self._function("rtrim", _WHITESPACE if to_strip is None else to_strip)

    def contains(self, pat: str, case: bool = True, na: Any = None, regex: bool = True) -> Series:
        """Return whether each string contains `pat`.

        Args:
            pat: A regular expression, or a literal string if `regex` is false.
            case: Whether the match is case-sensitive.
            na: Pass False to treat missing strings as not matching. True is not supported.

        Examples:
            >>> cities.city.str.contains("m[ae]").compute()
            0     True
            1    False
            2     True
            Name: city, dtype: bool
        """
        is_plain = not regex or pat == re.escape(pat)
        if is_plain and case:
            return self._test("contains", pat, na)
        pattern = as_test(pat) if regex else re.escape(pat)
        pattern = pattern if case else f"(?i){pattern}"
        return self._test("regexp_matches", pattern, na, edges_of=pat)

    def match(self, pat: str, case: bool = True, na: Any = None) -> Series:
        """Return whether the regular expression `pat` matches at the start of each string.

        Examples:
            >>> cities.city.str.match("[lo]", case=False).compute()
            0     True
            1     True
            2    False
            Name: city, dtype: bool
        """
        pattern = as_test(f"^(?:{pat})")
        pattern = pattern if case else f"(?i){pattern}"
        return self._test("regexp_matches", pattern, na, edges_of=pat)

    def fullmatch(self, pat: str, case: bool = True, na: Any = None) -> Series:
        """Return whether each string entirely matches the regular expression `pat`.

        Examples:
            >>> cities.code.str.fullmatch("[A-Z]+-[0-9]+").compute()
            0    False
            1     True
            2     True
            Name: code, dtype: bool
        """
        return self._test("regexp_full_match", as_re2(pat, case=case), na, edges_of=pat)

    def startswith(self, pat: str | tuple[str, ...], na: Any = None) -> Series:
        """Return whether each string starts with `pat`, or with any string in a tuple.

        Examples:
            >>> cities.city.str.startswith(("L", "R")).compute()
            0     True
            1    False
            2     True
            Name: city, dtype: bool
        """
        return self._any_of("starts_with", pat, na)

    def endswith(self, pat: str | tuple[str, ...], na: Any = None) -> Series:
        """Return whether each string ends with `pat`, or with any string in a tuple.

        Examples:
            >>> cities.city.str.endswith("o").compute()
            0    False
            1     True
            2    False
            Name: city, dtype: bool
        """
        return self._any_of("ends_with", pat, na)

    def _any_of(self, name: str, patterns: str | tuple[str, ...], na: Any) -> Series:
        if isinstance(patterns, str):
            return self._test(name, patterns, na)
        result = self._series._with(Literal(dtypes.BOOL, False))
        for pattern in patterns:
            result = result | self._test(name, pattern, na)
        return result

    def isdigit(self) -> Series:
        """Return whether each string is nonempty and contains only digits.

        Examples:
            >>> cities.code.str[3:].str.isdigit().compute()
            0    False
            1     True
            2     True
            Name: code, dtype: bool
        """
        return self._test("regexp_full_match", r"[\p{Nd}\p{No}]+")

    def isdecimal(self) -> Series:
        """Return whether each string is nonempty and contains only decimal digits.

        Examples:
            >>> cities.code.str[3:].str.isdecimal().compute()
            0    False
            1     True
            2     True
            Name: code, dtype: bool
        """
        return self._test("regexp_full_match", r"\p{Nd}+")

    def isalpha(self) -> Series:
        """Return whether each string is nonempty and contains only letters.

        Examples:
            >>> cities.code.str[3:].str.isalpha().compute()
            0     True
            1    False
            2    False
            Name: code, dtype: bool
        """
        return self._test("regexp_full_match", r"\p{L}+")

    def zfill(self, width: int) -> Series:
        """Pad each string to `width` characters with leading zeros, keeping any sign in front.

        Examples:
            >>> cities.code.str[3:].str.zfill(4).compute()
            0    0LIM
            1    0003
            2    0062
            Name: code, dtype: str
        """
        length = _function("length", dtypes.INT, self._expr)
        missing = operations.arithmetic("sub", literal(width), length)
        count = _function("greatest", dtypes.INT, missing, literal(0))
        zeros = _function("substring", dtypes.STRING, literal("0" * width), literal(1), count)
        sign = _function("regexp_extract", dtypes.STRING, self._expr, literal("^[+-]?"))
        rest = _function("regexp_replace", dtypes.STRING, self._expr, literal("^[+-]"), literal(""))
        filled = call("concat", dtypes.STRING, zeros, rest)
        return self._series._with(call("concat", dtypes.STRING, sign, filled))

    def replace(self, pat: str, repl: str, n: int = -1, *, case: bool = True,
                regex: bool = False) -> Series:  # fmt: skip
        """Replace occurrences of `pat` with the string `repl`.

        Args:
            n: -1 replaces all occurrences, and 1 replaces the first.
            case: Whether the match is case-sensitive.
            regex: Whether `pat` is a regular expression.

        Examples:
            >>> cities.code.str.replace("-", "/").compute()
            0    PE/LIM
            1     NO/03
            2     IT/62
            Name: code, dtype: str
        """
        if n not in {-1, 0, 1} or not isinstance(repl, str):
            raise refuse(
                "Calling str.replace() with a function, or with n other than -1, 0 or 1,",
                "Pass a string as the `repl` argument, and omit the `n` argument.",
            )
        if not regex and case and n != 1:
            if not pat:
                raise refuse(
                    "Calling str.replace() with an empty pattern", "Pass a nonempty pattern."
                )
            return self._function("replace", pat, repl)
        pat = pat if regex else re.escape(pat)
        repl = repl if regex else repl.replace("\\", "\\\\")
        given = [as_re2(pat, case=case), repl, *([] if n == 1 else ["g"])]

        def replaced(text: Expr) -> Expr:
            return _function("regexp_replace", dtypes.STRING, text, *map(literal, given))

        return self._series._with(self._checked(pat, replaced))

    def slice(self, start: int | None = None, stop: int | None = None,
              step: int | None = None) -> Series:  # fmt: skip
        """Return the characters from `start` up to but not including `stop`.

        `.str[start:stop]` is equivalent. A `step` is not supported.

        Examples:
            >>> cities.code.str.slice(0, 2).compute()
            0    PE
            1    NO
            2    IT
            Name: code, dtype: str
        """
        if step not in {None, 1}:
            raise refuse("Calling str.slice() with a step", "Omit the step.")
        if (start or 0) < 0 or (stop or 0) < 0:
            return self._series._with(self._slice_from_end(start or 0, stop))
        start = start or 0
        length = None if stop is None else max(stop - start, 0)
        return self._series._with(self._part(start + 1, length))

    def _slice_from_end(self, start: int, stop: int | None) -> Expr:
        length = _function("length", dtypes.INT, self._expr)

        def at(position: int) -> Expr:
            if position >= 0:
                return literal(position)
            moved = operations.arithmetic("add", length, literal(position))
            return _function("greatest", dtypes.INT, moved, literal(0))

        first = at(start)
        last = length if stop is None else at(stop)
        count = operations.arithmetic("sub", last, first)
        count = _function("greatest", dtypes.INT, count, literal(0))
        from_ = operations.arithmetic("add", first, literal(1))
        return _function("substring", dtypes.STRING, self._expr, from_, count)

    def _part(self, first: int, length: int | None) -> Expr:
        more = [literal(first)] + ([] if length is None else [literal(length)])
        return _function("substring", dtypes.STRING, self._expr, *more)

    def __getitem__(self, key: Any) -> Series:
        if isinstance(key, slice):
            return self.slice(key.start, key.stop, key.step)
        return self.get(key)

    def get(self, i: int) -> Series:
        """Return the character at position `i`, or a missing value if `i` is out of range.

        Examples:
            >>> cities.city.str.get(-1).compute()
            0    a
            1    o
            2    e
            Name: city, dtype: str
        """
        length = _function("length", dtypes.INT, self._expr)
        where = literal(i + 1) if i >= 0 else operations.arithmetic("add", length, literal(i + 1))
        in_range = call("and", dtypes.BOOL,
                     operations.compare("ge", where, literal(1)),
                     operations.compare("le", where, length))  # fmt: skip
        part = _function("substring", dtypes.STRING, self._expr, where, literal(1))
        return self._series._with(call("case", dtypes.STRING, in_range, part, _missing()))

    def split(
        self, pat: str | None = None, *, regex: bool | None = None, expand: bool = False
    ) -> Series:
        """Split each string at `pat`, or at whitespace, into a list.

        Use `.str[i]` to select one part and `.explode()` to get one row per part. Regular
        expressions and `expand=True` are not supported.

        Examples:
            >>> cities.code.str.split("-").compute()
            0    [PE, LIM]
            1     [NO, 03]
            2     [IT, 62]
            Name: code, dtype: object
        """
        if expand or pat == "":
            raise refuse(
                "Calling str.split() with expand=True or an empty separator",
                "Pass a nonempty separator, and select each part with .str.split(text).str.get(i).",
            )
        is_regex = len(pat or "") > 1 if regex is None else regex
        if is_regex and _REGEX_SYNTAX.intersection(pat or ""):
            raise refuse(
                f"Calling str.split() with the regular expression {pat!r}",
                "If the separator is a literal string, pass regex=False. Otherwise, first "
                "replace each match with a literal separator using .str.replace().",
            )
        function, wanted = ("string_split", pat) if pat else ("regexp_extract_all", as_re2(r"\S+"))
        return self._series._with(_function(function, _PARTS, self._expr, literal(wanted)))

    def find(self, sub: str) -> Series:
        """Return the position of the first occurrence of `sub`, or -1 if there is none.

        Examples:
            >>> cities.city.str.find("m").compute()
            0    2
            1   -1
            2    2
            Name: city, dtype: int64
        """
        result = _function("strpos", dtypes.INT, self._expr, literal(sub))
        return self._series._with(operations.arithmetic("sub", result, literal(1)))

    def count(self, pat: str) -> Series:
        """Count the matches of the regular expression `pat` in each string.

        Examples:
            >>> cities.code.str.count("[0-9]").compute()
            0    0
            1    2
            2    2
            Name: code, dtype: int64
        """
        text = _without_other_letters(self._expr, pat)
        result = _function("regexp_extract_all", dtypes.STRING, text, literal(as_re2(pat)))
        return self._series._with(self._at_end(pat, _function("len", dtypes.INT, result)))

    def extract(self, pat: str, *, expand: bool = True) -> Any:
        """Extract the capture groups of the regular expression `pat` as columns.

        The name of a group becomes the name of its column. A value is missing if the pattern or the
        group does not match. With `expand=False`, the pattern must have one group and the result is
        a series.

        Examples:
            >>> cities.code.str.extract("(?P<country>[A-Z]+)-(?P<region>[0-9]+)").compute()
              country region
            0     NaN    NaN
            1      NO     03
            2      IT     62
        """
        compiled = re.compile(pat)
        if not compiled.groups or (compiled.groups > 1 and not expand):
            raise refuse(
                "Calling str.extract() without a capture group, or with several groups and "
                "expand=False,",
                "Put at least one capture group in the pattern. If it has several groups, omit "
                "the `expand` argument.",
            )
        names = {number: name for name, number in compiled.groupindex.items()}
        items = [
            Item(names.get(number, number - 1), self._group(pat, number))
            for number in range(1, compiled.groups + 1)
        ]
        if not expand:
            return self._series._with(items[0].expr, names.get(1, self._series.name))
        return DataFrame(self._series._session, self._series._view.with_columns(items))

    def _group(self, pat: str, number: int) -> Expr:
        """Return the text that group `number` captures in the first match of `pat`."""

        def group(text: Expr) -> Expr:
            given = (text, literal(as_re2(pat)))
            if ABSENT_GROUP.search(pat):
                # `regexp_extract` is cheaper, but returns '' for a group that did not take part in
                # the match.
                every = _function("regexp_extract_all", dtypes.STRING, *given, literal(number))
                return _function("list_extract", dtypes.STRING, every, literal(1))
            matches = call("matches", dtypes.BOOL, *given, options=("regexp_matches",))
            part = _function("regexp_extract", dtypes.STRING, *given, literal(number))
            return call("case", dtypes.STRING, matches, part, _missing())

        return self._checked(pat, group)

    def _checked(self, pat: str, make: Callable[[Expr], Expr]) -> Expr:
        """Apply the function `make` to the column, and add a run-time check for the pattern `pat`.

        DuckDB and Python match some regular expressions differently. The check raises an error if
        the two would disagree about any string in the column.
        """
        result = make(self._expr)
        if WORD_EDGE.search(pat):
            known = make(_without_other_letters(self._expr, pat))
            sides = (_without_other_letters(one, pat) for one in (result, known))
            message = (
                f"The pattern {pat!r} uses the word boundary \\b, which is not supported next "
                f"to non-ASCII letters. {EDGE_ADVICE}"
            )
            result = call("checked", result.dtype, result, *sides, options=(message,))
        return self._at_end(pat, result)

    def _at_end(self, pat: str, expr: Expr) -> Expr:
        """Return `expr` with a run-time check for patterns that use `$`.

        In Python, `$` also matches just before a newline at the end of a string. In DuckDB, it does
        not. The check raises an error if a string in the column would match in that way.
        """
        in_range = before_last_line_end(pat)
        if in_range is None:
            return expr
        message = (
            f"In the pattern {pat!r}, $ would match just before the trailing newline of a "
            "string, which is not supported. Use \\Z instead of $, or strip the strings first."
        )
        return operations.fail_if_matches(expr, self._expr, in_range, message)

    def cat(self, others: Any = None, sep: str = "", na_rep: str | None = None) -> Series:
        """Concatenate this column and the series `others`, row by row.

        The result is missing if either string is missing, unless `na_rep` gives a replacement.
        Unlike pandas, the client requires exactly one other series.

        Examples:
            >>> cities.city.str.cat(cities.code, sep=", ").compute()
            0    Lima, PE-LIM
            1     Oslo, NO-03
            2     Rome, IT-62
            Name: city, dtype: str
        """
        if others is None or isinstance(others, list):
            raise refuse(
                "Calling str.cat() with a list of columns, or without a second column,",
                "Pass exactly one other column in each call, as in a.str.cat(b).str.cat(c).",
            )
        mine, other = self._series, others
        if na_rep is not None:
            mine, other = mine.fillna(na_rep), other.fillna(na_rep)
        series: Series = mine + sep + other if sep else mine + other
        return series.rename(self._series.name)


@pandas_compatible("str")
class Split(ReadOnlyAttributes):
    """The `str` accessor of the lists that `str.split` returns."""

    def __init__(self, series: Series) -> None:
        self._series = series

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise UnsupportedAttribute(
            f".str.{name} on lists is not supported. Use .str[i], .str.len() or .explode()."
        )

    def __iter__(self) -> NoReturn:
        raise refuse("Iterating over .str", "Select parts with .str[i].")

    def get(self, i: int) -> Series:
        """Return the element at position `i` of each list, or a missing value if there is none."""
        return Lists(self._series)[i]

    def len(self) -> Series:
        """Return the number of elements in each list."""
        return Lists(self._series).len()

    def __getitem__(self, key: int | slice) -> Series:
        return Lists(self._series)[key] if isinstance(key, slice) else self.get(key)


def _function(name: str, dtype: DType, *operands: Expr) -> Expr:
    return call("function", dtype, *operands, options=(name,))


def _without_other_letters(text: Expr, pat: str) -> Expr:
    """Replace each non-ASCII letter in `text` with an ASCII word character.

    Unlike Python, DuckDB does not treat non-ASCII letters as part of a word. After the replacement,
    both find the same word boundaries. If the pattern `pat` does not use word boundaries, `text` is
    returned unchanged.
    """
    if not WORD_EDGE.search(pat):
        return text
    return _function(
        "regexp_replace", dtypes.STRING, text, *map(literal, (*ascii_substitute(pat), "g"))
    )


def _missing() -> Expr:
    return Literal(dtypes.NULL, None)
