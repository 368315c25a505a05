"""The `str` accessor. Missing texts stay missing; tests of them are false, or missing too if the
texts are of pandas' nullable type `string`: as in pandas 3."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final, NoReturn

import pyarrow as pa

from accel_dask.client.columns.nested import Lists
from accel_dask.client.frames.arguments import explained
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
    before_last_line_end,
    stand_in,
)
from accel_dask.client.lowering.view import Item
from accel_dask.client.unsupported import ReadOnlyAttributes, refuse, rewrite
from accel_dask.errors import UnsupportedAttribute

_WHITESPACE: Final = "".join(
    chr(code) for code in range(0x3001) if chr(code).isspace()
)  # as Python has it
_PARTS: Final = replace(dtypes.of_arrow(pa.list_(pa.string())), is_split=True)
_REGEX_SYNTAX: Final = frozenset(".^$*+?{}[]\\|()")


@explained("str")
class Strings(ReadOnlyAttributes):
    """Operations on a column of texts."""

    def __init__(self, series: Series) -> None:
        if series._expr.dtype.categories:
            series = series._with(decoded(series._expr))
        kind = series._expr.dtype.kind
        if kind not in {Kind.STRING, Kind.NULL}:
            advice = {
                Kind.STRUCT: 'use .struct.field("name")',
                Kind.LIST: "use .list.len() and .list[0]",
            }.get(kind, "use .astype(str) first")
            raise refuse(f".str on a {kind} column", advice)
        self._series = series
        self._expr = series._expr

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise rewrite(name, "str") or AttributeError(f".str has no {name!r}")

    def __iter__(self) -> NoReturn:
        raise refuse("iterating .str", "take characters with .str[i]")

    def _function(self, name: str, *more: Any, dtype: DType = dtypes.STRING) -> Series:
        return self._series._with(_function(name, dtype, self._expr, *map(literal, more)))

    def _test(self, name: str, wanted: str, na: Any = None, *, edges_of: str = "") -> Series:
        """`na=False` says that missing texts fail it; NumPy's do so unsaid."""
        if na is not False and dtypes.plain(na) is not None:
            raise refuse("na=True", "add | s.isna()")
        text = _without_other_letters(self._expr, edges_of)
        found = call("matches", dtypes.BOOL, text, literal(wanted), options=(name,))
        made = self._series._with(found)
        return made.fillna(False) if na is False and found.dtype.has_na else made

    def upper(self) -> Series:
        """In upper case."""
        return self._function("upper")

    def lower(self) -> Series:
        """In lower case."""
        return self._function("lower")

    def capitalize(self) -> Series:
        """The first character in upper, the others in lower case."""
        first = _function("upper", dtypes.STRING, self._part(1, 1))
        rest = _function("lower", dtypes.STRING, self._part(2, None))
        return self._series._with(call("concat", dtypes.STRING, first, rest))

    def len(self) -> Series:
        """Number of characters."""
        return self._function("length", dtype=dtypes.INT)

    def strip(self, to_strip: str | None = None) -> Series:
        """Without whitespace, or characters of `to_strip`, at both ends."""
        return self._function("trim", _WHITESPACE if to_strip is None else to_strip)

    def lstrip(self, to_strip: str | None = None) -> Series:
        """As `strip`, at the start."""
        return self._function("ltrim", _WHITESPACE if to_strip is None else to_strip)

    def rstrip(self, to_strip: str | None = None) -> Series:
        """As `strip`, at the end."""
        return self._function("rtrim", _WHITESPACE if to_strip is None else to_strip)

    def contains(self, pat: str, case: bool = True, na: Any = None, regex: bool = True) -> Series:
        """Whether `pat`, a regular expression unless told otherwise, is in it."""
        is_plain = not regex or pat == re.escape(pat)
        if is_plain and case:
            return self._test("contains", pat, na)
        pattern = as_test(pat) if regex else re.escape(pat)
        pattern = pattern if case else f"(?i){pattern}"
        return self._test("regexp_matches", pattern, na, edges_of=pat)

    def match(self, pat: str, case: bool = True, na: Any = None) -> Series:
        """Whether `pat` matches at the start."""
        pattern = as_test(f"^(?:{pat})")
        pattern = pattern if case else f"(?i){pattern}"
        return self._test("regexp_matches", pattern, na, edges_of=pat)

    def fullmatch(self, pat: str, case: bool = True, na: Any = None) -> Series:
        """Whether `pat` matches the whole text."""
        return self._test("regexp_full_match", as_re2(pat, case=case), na, edges_of=pat)

    def startswith(self, pat: str | tuple[str, ...], na: Any = None) -> Series:
        """Whether it begins with `pat`, or one of them."""
        return self._any_of("starts_with", pat, na)

    def endswith(self, pat: str | tuple[str, ...], na: Any = None) -> Series:
        """Whether it ends with `pat`, or one of them."""
        return self._any_of("ends_with", pat, na)

    def _any_of(self, name: str, patterns: str | tuple[str, ...], na: Any) -> Series:
        if isinstance(patterns, str):
            return self._test(name, patterns, na)
        found = self._series._with(Literal(dtypes.BOOL, False))
        for pattern in patterns:
            found = found | self._test(name, pattern, na)
        return found

    def isdigit(self) -> Series:
        """Whether it has only digits, and one at least."""
        return self._test("regexp_full_match", r"[\p{Nd}\p{No}]+")

    def isdecimal(self) -> Series:
        """Whether it has only decimal digits, and one at least."""
        return self._test("regexp_full_match", r"\p{Nd}+")

    def isalpha(self) -> Series:
        """Whether it has only letters, and one at least."""
        return self._test("regexp_full_match", r"\p{L}+")

    def zfill(self, width: int) -> Series:
        """With zeros in front, behind a sign, up to `width` characters."""
        length = _function("length", dtypes.INT, self._expr)
        missing = operations.arithmetic("sub", literal(width), length)
        many = _function("greatest", dtypes.INT, missing, literal(0))
        zeros = _function("substring", dtypes.STRING, literal("0" * width), literal(1), many)
        sign = _function("regexp_extract", dtypes.STRING, self._expr, literal("^[+-]?"))
        rest = _function("regexp_replace", dtypes.STRING, self._expr, literal("^[+-]"), literal(""))
        filled = call("concat", dtypes.STRING, zeros, rest)
        return self._series._with(call("concat", dtypes.STRING, sign, filled))

    def replace(self, pat: str, repl: str, n: int = -1, *, case: bool = True,
                regex: bool = False) -> Series:  # fmt: skip
        """Every `pat` replaced by `repl`."""
        if n not in {-1, 0, 1} or not isinstance(repl, str):
            raise refuse("str.replace with a count or function", "use regex=True with groups")
        if not regex and case and n != 1:
            if not pat:
                raise refuse("str.replace of an empty text", "give a pattern")
            return self._function("replace", pat, repl)
        pat = pat if regex else re.escape(pat)
        repl = repl if regex else repl.replace("\\", "\\\\")
        given = [as_re2(pat, case=case), repl, *([] if n == 1 else ["g"])]

        def replaced(text: Expr) -> Expr:
            return _function("regexp_replace", dtypes.STRING, text, *map(literal, given))

        return self._series._with(self._checked(pat, replaced))

    def slice(self, start: int | None = None, stop: int | None = None,
              step: int | None = None) -> Series:  # fmt: skip
        """The characters from `start` to before `stop`."""
        if step not in {None, 1}:
            raise refuse("str.slice with a step", "take slices without one")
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
        many = operations.arithmetic("sub", last, first)
        many = _function("greatest", dtypes.INT, many, literal(0))
        from_ = operations.arithmetic("add", first, literal(1))
        return _function("substring", dtypes.STRING, self._expr, from_, many)

    def _part(self, first: int, length: int | None) -> Expr:
        more = [literal(first)] + ([] if length is None else [literal(length)])
        return _function("substring", dtypes.STRING, self._expr, *more)

    def __getitem__(self, key: Any) -> Series:
        if isinstance(key, slice):
            return self.slice(key.start, key.stop, key.step)
        return self.get(key)

    def get(self, i: int) -> Series:
        """The character at `i`; missing beyond the ends."""
        length = _function("length", dtypes.INT, self._expr)
        where = literal(i + 1) if i >= 0 else operations.arithmetic("add", length, literal(i + 1))
        there = call("and", dtypes.BOOL,
                     operations.compare("ge", where, literal(1)),
                     operations.compare("le", where, length))  # fmt: skip
        part = _function("substring", dtypes.STRING, self._expr, where, literal(1))
        return self._series._with(call("case", dtypes.STRING, there, part, _missing()))

    def split(
        self, pat: str | None = None, *, regex: bool | None = None, expand: bool = False
    ) -> Series:
        """Return lists of the parts between `pat`, or between whitespace. `.str[i]` takes one part,
        and `.explode()` makes a row of each."""
        if expand or pat == "":
            raise refuse("str.split with expand or ''", "use .str.split(text).str.get(i)")
        is_regex = len(pat or "") > 1 if regex is None else regex
        if is_regex and _REGEX_SYNTAX.intersection(pat or ""):
            raise refuse(
                f"str.split by the regular expression {pat!r}",
                "pass regex=False for a literal separator, or .str.replace it with one first",
            )
        function, wanted = ("string_split", pat) if pat else ("regexp_extract_all", as_re2(r"\S+"))
        return self._series._with(_function(function, _PARTS, self._expr, literal(wanted)))

    def find(self, sub: str) -> Series:
        """Where `sub` begins; -1: nowhere."""
        found = _function("strpos", dtypes.INT, self._expr, literal(sub))
        return self._series._with(operations.arithmetic("sub", found, literal(1)))

    def count(self, pat: str) -> Series:
        """How often the regular expression `pat` matches."""
        text = _without_other_letters(self._expr, pat)
        found = _function("regexp_extract_all", dtypes.STRING, text, literal(as_re2(pat)))
        return self._series._with(self._at_end(pat, _function("len", dtypes.INT, found)))

    def extract(self, pat: str, *, expand: bool = True) -> Any:
        """The groups of the regular expression `pat`, a column for each, named as they are; with
        `expand=False` the only one as a series. Missing where it, or the group, does not match."""
        compiled = re.compile(pat)
        if not compiled.groups or (compiled.groups > 1 and not expand):
            raise refuse("str.extract of no or several groups as a column", "leave expand out")
        names = {number: name for name, number in compiled.groupindex.items()}
        items = [
            Item(names.get(number, number - 1), self._group(pat, number))
            for number in range(1, compiled.groups + 1)
        ]
        if not expand:
            return self._series._with(items[0].expr, names.get(1, self._series.name))
        return DataFrame(self._series._session, self._series._view.with_columns(items))

    def _group(self, pat: str, number: int) -> Expr:
        """What the group of the first match of `pat` has."""

        def group(text: Expr) -> Expr:
            given = (text, literal(as_re2(pat)))
            if ABSENT_GROUP.search(pat):
                # `regexp_extract` has '' for a group that takes no part. This is dearer.
                every = _function("regexp_extract_all", dtypes.STRING, *given, literal(number))
                return _function("list_extract", dtypes.STRING, every, literal(1))
            matches = call("matches", dtypes.BOOL, *given, options=("regexp_matches",))
            part = _function("regexp_extract", dtypes.STRING, *given, literal(number))
            return call("case", dtypes.STRING, matches, part, _missing())

        return self._checked(pat, group)

    def _checked(self, pat: str, make: Callable[[Expr], Expr]) -> Expr:
        """What `make` finds of `pat` in the texts; the query fails at one where Python would find
        something else."""
        found = make(self._expr)
        if WORD_EDGE.search(pat):
            known = make(_without_other_letters(self._expr, pat))
            sides = (_without_other_letters(one, pat) for one in (found, known))
            why = f"{pat!r}: \\b beside letters beyond ASCII is not served; {EDGE_ADVICE}"
            found = call("checked", found.dtype, found, *sides, options=(why,))
        return self._at_end(pat, found)

    def _at_end(self, pat: str, expr: Expr) -> Expr:
        """`found`, unless the text has what is sought before a line end that is its last sign."""
        there = before_last_line_end(pat)
        if there is None:
            return expr
        why = f"{pat!r}: $ before a last line end is not served; write \\Z, or strip the texts"
        return operations.unless(expr, self._expr, there, why)

    def cat(self, others: Any = None, sep: str = "", na_rep: str | None = None) -> Series:
        """Texts of this column and of `others` put together; missing if one is, unless `na_rep`
        stands for it."""
        if others is None or isinstance(others, list):
            raise refuse("str.cat of all rows, or of several columns", "cat one column at a time")
        mine, other = self._series, others
        if na_rep is not None:
            mine, other = mine.fillna(na_rep), other.fillna(na_rep)
        series: Series = mine + sep + other if sep else mine + other
        return series.rename(self._series.name)


@explained("str")
class Split(ReadOnlyAttributes):
    """The `str` accessor of the lists that `str.split` returns."""

    def __init__(self, series: Series) -> None:
        self._series = series

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise UnsupportedAttribute(
            f".str.{name} of lists is not supported; use .str[i], .str.len() or .explode()"
        )

    def __iter__(self) -> NoReturn:
        raise refuse("iterating .str", "take parts with .str[i]")

    def get(self, i: int) -> Series:
        """Return part `i`, which is missing where there are fewer parts."""
        return Lists(self._series)[i]

    def len(self) -> Series:
        """Return the number of parts."""
        return Lists(self._series).len()

    def __getitem__(self, key: int | slice) -> Series:
        return Lists(self._series)[key] if isinstance(key, slice) else self.get(key)


def _function(name: str, dtype: DType, *operands: Expr) -> Expr:
    return call("function", dtype, *operands, options=(name,))


def _without_other_letters(text: Expr, pat: str) -> Expr:
    """`text`, in which the engine finds the edges of words as Python does, if `pat` has any."""
    if not WORD_EDGE.search(pat):
        return text
    return _function("regexp_replace", dtypes.STRING, text, *map(literal, (*stand_in(pat), "g")))


def _missing() -> Expr:
    return Literal(dtypes.NULL, None)
