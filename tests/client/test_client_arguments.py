"""No public method ignores an argument: each value gives pandas' result or is rejected.

Classes, methods and parameters are found by introspection of the client and of pandas. A new class
fails until it is in `SUBJECTS`. A new parameter fails until `VALUES` has a value for it that
changes pandas' result.
"""

from __future__ import annotations

import copy
import importlib
import inspect
import pkgutil
import re
from collections.abc import Iterable, Iterator, Mapping
from inspect import Parameter
from typing import Any

import pandas as pd
import pytest
from client_subjects import SUBJECTS, Outcome, Sides, both_sides, fault, outcome_of

import accel_dask.client
from accel_dask.client import Session, connect
from accel_dask.client.frames.lazy import Lazy
from accel_dask.errors import ClientError, ConfigError, UnsupportedOperation

pytestmark = pytest.mark.property

VALUES: Mapping[str, str] = {
    # Parameters of many methods. `x` is the object whose method is called.
    "other": "2", "axis": "0; 1", "level": "0", "engine": "'cython'", "copy": "True",
    "inplace": "True; False", "verify_integrity": "True", "numeric_only": "True",
    "engine_kwargs": "{}", "n": "2; -2; np.int64(0)", "periods": "2; -1", "ddof": "0; 2",
    "min_count": "3; 9", "min_periods": "2", "q": "0.3; [0.2, 0.9]; -0.5", "decimals": "1; -1",
    "fill_value": "7", "keep": "'last'; False; 'no'", "kind": "'stable'; 'no'",
    "na_position": "'first'; 'no'", "ascending": "False; [False]; [False, True]",
    "subset": "'g'; ['g', 'f']", "dropna.subset": "'f'; pandas.Index(['g'])",
    "percentiles": "[0.1]; [0.5, 0.9]",
    "func": "'max'; ['min', 'sum']; lambda one: one.max(); np.std",
    "dtype": "'float64'; 'Float64'; pandas.CategoricalDtype([2, 1]); 'datetime64[us, UTC]'",
    "value": "7", "lower": "2", "upper": "3", "errors": "'ignore'; 'no'", "random_state": "7",
    "cond": "x > 2; lambda one: one > 2", "values": "[1, 2.25, 5]", "window": "3; np.int64(2)",
    "closed": "'right'; 'left'", "on": "'i'", "prefix": "'p'", "suffix": "'s'", "column": "'i'",
    "key": "'b'", "default": "7", "name": "'b'", "by": "'g'; ['g', 'i']; df.g",
    "columns": "'i'; ['f', 'i']", "method": "'min'; 'first'; 'no'", "rule": "'D'",
    "to_replace": "1; [1, 2.25]; {1: 3}", "freq": "'h'; pandas.offsets.Day()",
    # DataFrame and Series
    "pipe.func": "lambda one: one; (lambda data: data, 'data')", "item": "'i'", "loc": "1; 9",
    "get.key": "'no'; 'i'; 'b'; ['i', 'g']", "labels": "'i'; ['i', 'no']",
    "drop.columns": "'i'; {'i', 'f'}", "set_axis.labels": "list('abc')", "insert.column": "'new'",
    "mapper": "{'i': 'j', 'a': 'z'}", "rename.columns": "{'i': 'j'}; str.upper",
    "rename.index": "{'a': 'z'}; 'new'", "items": "['f', 'g']", "arg": "['f', 'g']",
    "like": "'i'", "filter.regex": "'[gf]'", "include": "'float'; 'integer'; ['category']",
    "exclude": "'floating'; int", "expr": "'i > 2'", "query.engine": "'python'",
    "parser": "'python'", "dropna.how": "'all'; 'no'", "sort_values.by": "'f'; ['g', 'f']",
    "keys": "'g'; ['g', 'i']; df.k", "groupby.by": "df.i % 2; 'f'; pandas.Grouper(key='f')",
    "right": "df[['g', 'row', 'i']][df.row > 6]", "how": "'left'; 'right'; 'outer'; 'cross'",
    "merge.on": "'i'", "left_on": "'g'", "right_on": "'row'", "suffixes": "('_l', None)",
    "validate": "'1:1'; 'm:m'", "join.other": "df.groupby('g')[['i']].max()", "join.on": "'g'; 'i'",
    "lsuffix": "'_a'", "rsuffix": "'_b'", "id_vars": "'g'; pandas.Index(['g'])",
    "value_vars": "['i']", "var_name": "'which'", "value_name": "'what'",
    "pivot_table.values": "'f'; ['f']", "index": "'g'", "aggfunc": "'count'; {'f': 'min'}",
    "margins_name": "'Total'", "left": "2", "between.right": "5", "caselist": "[(x > 2, 0)]",
    "inclusive": "'neither'; 'left'; 'right'; 'no'", "map.func": "{2.25: 1, 5: 2}; abs",
    "combine_first.other": "x.abs().fillna(1)", "corr.other": "x * x", "cov.other": "x * x",
    "unstack.level": "0", "transform.func": "'max'; 'cumsum'; ['min', 'max']",
    # Accessors
    "pat": "'b'; 'a.'; 'a-b'; ', '; r'\\s+'", "repl": "'_'", "sub": "'b'", "to_strip": "'a2'; ''",
    "na": "False; True", "case": "False", "regex": "True; False", "replace.n": "1; 0; 2",
    "start": "1; -2", "stop": "2; -1", "step": "2; -1", "i": "1; -1", "width": "5",
    "extract.pat": "'(a)'; '(a)(.)'", "others": "df.k", "sep": "'+'", "na_rep": "'?'",
    "match.pat": "'a-b'", "fullmatch.pat": "'a-b'", "startswith.pat": "'a'; ('A', '1')",
    "contains.pat": "'a.b'; 'B'", "replace.pat": "'[ab]'; 'b'", "split.pat": "'-'; ', '; 'a.'",
    "date_format": "'%Y/%d'", "tz": "'UTC'; 'Asia/Tokyo'; None", "name_or_index": "'b'; 0",
    # Functions
    "objs": "[df.groupby('k').i.sum(), df.groupby('k').f.max()]; [df[['i']], df[['f']]]",
    "frame": "df[['g', 'i', 'f']]", "data": "df[['g', 'i', 'f']]", "merge.left": "df[['g', 'i']]",
    "crosstab.index": "df.k", "crosstab.columns": "df.g", "normalize": "True", "x": "df.i",
    "bins": "[1, 3, 5]; np.int64(3); pandas.interval_range(0, 9)",
    "cut.right": "False", "precision": "0",
    "cut.labels": "['low', 'high']; False", "qcut.labels": "list('abc'); False", "qcut.q": "3; 9",
    "duplicates": "'drop'; 'no'", "obj": "df.f; [1, None]", "unique.values": "df.i; np.ones(2)",
    "to_datetime.arg": "df.t.dt.strftime('%Y-%m-0%y').str[:7] + '-02'; df.t; '2024-01-02'",
    "format": "'%Y-%d-%m'", "to_numeric.arg": "df.i.astype(str); df.f",
}  # fmt: skip
"""Values by `method.parameter` or `parameter`, separated by semicolons. The first is also used
wherever the parameter is required. A flag needs no entry, nor does a parameter that is refused."""
NEEDED: Mapping[str, tuple[str, ...]] = {
    "agg": ("func",), "aggregate": ("func",), "map": ("func",), "groupby": ("by",),
    "replace": ("to_replace", "value", "repl"), "drop": ("labels",), "rename": ("mapper",),
    "filter": ("like",), "select_dtypes": ("include",), "cat": ("others",), "transform": ("func",),
    "pivot_table": ("values", "index", "columns"), "join": ("on", "lsuffix"), "sample": ("n",),
    "sort_values": ("kind",),
}  # fmt: skip
"""Optional parameters that a method needs in order to do anything."""
UNOBSERVED = frozenset(["copy.deep", "query.engine", "sample.random_state"])
"""Parameters that need not change the result."""
TOGETHER: Mapping[str, Mapping[str, str]] = {
    "margins_name": {"margins": "True"}, "merge.suffixes": {"on": "'g'"},
    "replace.case": {"pat": "'b'"}, "split.regex": {"pat": "'a.'"}, "cut.precision": {"bins": "3"},
    "groupby.dropna": {"by": "df.f + 1"}, "observed": {"by": "pd.cut(df.i, [0, 3, 10, 20])"},
    "left_on": {"right_on": "'row'"}, "right_on": {"left_on": "'g'"},
}  # fmt: skip
"""Other arguments without which a parameter has no effect."""
DIFFERENT = re.compile(
    r"df\[\['g', 'i', 'f'\]\]\.reset_index\((?!drop)|df\.f\.reset_index\((?!drop)"
)
"""Documented differences. Lazy rows have no row numbers that could become a column."""
ABOUT_THE_INDEX = frozenset(["ignore_index", "level", "drop", "index", "left_index", "name"])
NOT_COMPARED = frozenset(["plot", "read_sql", "read_sql_query", "read_sql_table", "read_table"])
"""Methods that return a pandas object, or that read a file or database in pandas."""
INTERNAL = (
    "hybrid",
    "connection_file",
    "drivers",
    "results",
    "lowering",
    "dask.",
    "display",
    "single_sign_on",
    "transport",
    "uploads",
    "user_lines",
    "options",
)
RECORDS = frozenset(["Bins", "GroupKeys", "WindowSpan", "AggregateSpec"])


@pytest.fixture(scope="module")
def sides() -> Iterator[Sides]:
    with both_sides() as made:
        yield made


def test_every_public_class_has_a_subject(sides: Sides) -> None:
    subjects = [eval(one, sides.ours) for kind in SUBJECTS.values() for one in kind]
    subjects.append(sides.ours["df"]._session)
    missing = []
    for found in pkgutil.walk_packages(accel_dask.client.__path__, "accel_dask.client."):
        if found.name.removeprefix("accel_dask.client.").startswith(INTERNAL):
            continue
        for name, cls in inspect.getmembers(importlib.import_module(found.name), inspect.isclass):
            is_public = cls.__module__ == found.name and name[0] != "_" and name not in RECORDS
            if is_public and not any(isinstance(one, cls) for one in subjects):
                missing.append(name)
    assert missing == []


@pytest.mark.parametrize("kind", SUBJECTS)
@pytest.mark.soak
def test_every_argument_gives_the_result_of_pandas_or_is_refused(sides: Sides, kind: str) -> None:
    mismatches: dict[str, str] = {}
    declared, observed = set(), set()
    first, checked = SUBJECTS[kind][0], set()
    for subject in SUBJECTS[kind]:
        for method in _methods(sides, subject):
            keys = list(method.parameters)
            if kind in {"DataFrame", "Series", "Finished"} and subject != first:
                # A method that passed on the first subject can differ only in its handling of the
                # index.
                is_new = method.name not in checked and not method.passes_on
                keys = keys if is_new else [key for key in keys if key in ABOUT_THE_INDEX]
            declared |= {f"{method.name}.{key}" for key in method.declared if key in keys}
            observed |= {f"{method.name}.{key}" for key in method.check(keys, mismatches)}
            checked |= {method.name} if method.works else set()
    with_strings = re.sub(r"\.f$", ".s", first.replace("'i', 'f']", "'i', 'f', 's']"))
    for method in _methods(sides, with_strings):
        if "numeric_only" in method.declared:
            observed |= {
                f"{method.name}.{key}" for key in method.check(["numeric_only"], mismatches)
            }
    for parameter in sorted(declared - observed - UNOBSERVED):
        mismatches[parameter] = "has no value in VALUES that changes the result"
    assert not mismatches, "\n\n".join(f"{call} {why}" for call, why in mismatches.items())


@pytest.mark.parametrize("kind", [kind for kind in SUBJECTS if kind != "indexer"])
def test_every_attribute_of_pandas_exists_or_is_refused(sides: Sides, kind: str) -> None:
    errors = {}
    for subject in SUBJECTS[kind]:
        ours, theirs = eval(subject, sides.ours), eval(subject, sides.theirs)
        for name in _public(theirs):
            try:
                getattr(ours, name)
            except ClientError:
                pass
            except AttributeError as error:
                errors[f"{subject}.{name}"] = error
    assert errors == {}


def _public(of: Any) -> list[str]:
    return [name for name in dir(of) if not name.startswith("_") and name not in NOT_COMPARED]


def _methods(sides: Sides, subject: str) -> Iterator[Method]:
    ours, theirs = eval(subject, sides.ours), eval(subject, sides.theirs)
    seen = set()
    for name in _public(theirs):
        original = inspect.getattr_static(theirs, name, None)
        own = getattr(ours, name, None) if inspect.isfunction(original) else None
        if own is None or inspect.unwrap(own) is inspect.unwrap(original) or _only_refuses(own):
            continue
        pair = original, inspect.unwrap(own).__code__
        if pair not in seen:  # Otherwise it is an alias on both sides.
            seen.add(pair)
            yield Method(sides, subject, name, own, getattr(theirs, name))


def _only_refuses(method: Any) -> bool:
    return inspect.signature(method).return_annotation == "NoReturn"


def _named(method: Any) -> dict[str, Parameter]:
    variadic = {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD}
    # Includes deprecated positional parameters.
    parameters = inspect.signature(inspect.unwrap(method)).parameters
    return {
        name: one for name, one in parameters.items() if one.kind not in variadic and name != "self"
    }


class Method:
    """A method that both sides have, and the calls that check it."""

    def __init__(self, sides: Sides, subject: str, name: str, own: Any, theirs: Any) -> None:
        self.sides, self.subject, self.name = sides, subject, name
        self.works = False
        self.parameters, self.declared = _named(theirs), _named(own)
        self.passes_on = any(
            one.kind is Parameter.VAR_POSITIONAL
            for one in inspect.signature(own).parameters.values()
        )
        if any(
            one.kind is one.VAR_KEYWORD for one in inspect.signature(theirs).parameters.values()
        ):
            self.parameters = {**self.declared, **self.parameters}
        self.positional = [
            key for key, one in _named(theirs).items() if one.kind <= one.POSITIONAL_OR_KEYWORD
        ]
        self.base = {
            key: self._values(key)[0]
            for key, one in _named(theirs).items()
            if one.default is one.empty or key in NEEDED.get(name, ())
        }

    def check(self, keys: Iterable[str], mismatches: dict[str, str]) -> Iterator[str]:
        """Add any mismatches to `mismatches`, and yield the parameters that had an effect."""
        plain = self._compare(self.base, mismatches)
        self.works = plain.error is None
        if not self.passes_on:
            self._compare({**self.base, "unknown_keyword": "7"}, mismatches)
        for key in keys:
            for place, value in enumerate(self._values(key)[: 1 if self.passes_on else None]):
                others = TOGETHER.get(f"{self.name}.{key}", TOGETHER.get(key, {}))
                usual = self._compare({**self.base, **others}, mismatches) if others else plain
                arguments = {**self.base, **others, key: value}
                ours = self._compare(arguments, mismatches)
                if key in self.base or ours.error or fault(ours, usual):
                    yield key
                if place == 0 and key in self.positional and not self.passes_on:
                    self._compare_positional(arguments, key, ours, mismatches)

    def _values(self, key: str) -> list[str]:
        default = self.parameters[key].default
        listed = VALUES.get(f"{self.name}.{key}")
        if listed is None and isinstance(default, bool) and key != "inplace":
            return [repr(not default)]
        return (listed or VALUES.get(key, "'no'")).split("; ")

    def _compare(self, arguments: Mapping[str, str], mismatches: dict[str, str]) -> Outcome:
        call = self._call([], arguments)
        ours = self._run(call, arguments, self.sides.ours)
        is_compared = not ours.is_refused and not DIFFERENT.match(self.subject + call[1:])
        if is_compared and (why := fault(ours, self._run(call, arguments, self.sides.theirs))):
            mismatches[f"{self.subject}{call[1:]}"] = why
        return ours

    def _compare_positional(
        self, arguments: Mapping[str, str], last: str, by_name: Outcome, mismatches: dict[str, str]
    ) -> None:
        """Check the same call with all arguments up to `last` passed by position."""
        keys = self.positional[: self.positional.index(last) + 1]
        places = [arguments.get(key, f"default({key!r})") for key in keys]
        call = self._call(places, {k: v for k, v in arguments.items() if k not in keys})
        ours = self._run(call, arguments, self.sides.ours)
        if fault(ours, by_name):
            mismatches[f"{self.subject}{call[1:]}"] = f"differs from the call by name: {ours}"

    def _call(self, places: list[str], named: Mapping[str, str]) -> str:
        named = dict(named)
        for key, one in self.parameters.items():
            if one.kind is one.POSITIONAL_ONLY and key in named:
                places = [*places, named.pop(key)]
        listed = [*places, *(f"{key}={value}" for key, value in named.items())]
        return f"x.{self.name}({', '.join(listed)})"

    def _run(self, call: str, arguments: Mapping[str, str], variables: dict[str, Any]) -> Outcome:
        subjects = variables.setdefault("subjects", {})
        if self.subject not in subjects:
            subjects[self.subject] = eval(self.subject, variables)
        x = subjects[self.subject]
        is_data = hasattr(type(x), "__setitem__")
        x = copy.copy(x) if is_data else x
        names = {**variables, "x": x, "default": lambda key: self.parameters[key].default}

        def run() -> Any:
            result = eval(call, names)
            assert not isinstance(x, Lazy) or result is not x or self.name == "pipe", "not a copy"
            return x if result is None and is_data else result

        found = outcome_of(run)
        if found.error is None and self.name == "sample":  # pandas samples different rows.
            return Outcome(repr((found.value.shape, found.value.index.names)))
        if found.error is None and self.name == "value_counts":  # Ties are ordered differently.
            order = None if arguments.get("sort") == "False" else list(found.value)
            return Outcome((repr(order), found.value.sort_index()))
        return found


def test_functions_that_read_take_or_refuse_every_argument(sides: Sides) -> None:
    ours = sides.ours["pd"]
    for name in sorted(NOT_COMPARED - {"plot"}):
        function, first = getattr(ours, name), "SELECT i FROM t" if "query" in name else "t"
        for key in list(_named(getattr(pd, name)))[1:]:
            if key not in _named(function):
                with pytest.raises(UnsupportedOperation, match=key):
                    function(first, **{key: "no"})
    assert list(ours.read_sql_table("t", None, None, None, True, None, ["i"]).columns) == ["i"]


def test_options_that_would_have_no_effect_are_refused(sides: Sides) -> None:
    df = sides.ours["df"]
    session: Session = df._session
    for option in inspect.signature(type(session.options)).parameters:
        with pytest.raises(ConfigError, match=f"options.{option}"):
            setattr(session, option, 1)
    with pytest.raises(AttributeError, match="max_row"):
        session.options.max_row = 1
    with pytest.raises(ConfigError, match="max_row"):
        connect("grpc://localhost:1", user="ann", token="secret", max_row=1)
    with pytest.raises(UnsupportedOperation, match="limit_rows"):
        df.limit_rows(0)
