"""Every assignment, deletion, operator and slice behaves as in pandas or is rejected."""

from __future__ import annotations

import copy
import itertools
import operator
import warnings
from collections.abc import Iterable, Iterator
from typing import Any

import pandas as pd
import pytest
from client_subjects import SUBJECTS, Outcome, Sides, both_sides, fault, outcome_of

from accel_dask.client.options import Options
from accel_dask.errors import ClientError, UnsupportedOperation

pytestmark = pytest.mark.property

DATA = [one for kind in ("DataFrame", "Series", "Finished") for one in SUBJECTS[kind]]
DATA.append("df.groupby('k').size()")
OTHERS = [
    one for kind, subjects in SUBJECTS.items() for one in subjects
    if one not in DATA and kind != "module"
]  # fmt: skip
KEYS = [
    "'i'", "'new'", "'b'", "1", "['i', 'f']", "['a', 'b']", ":", "1:3", "::2", "mask",
    "lambda one: (one.i if one.ndim == 2 else one) > 2", "np.arange(len(x)) > 1", "mask, 'i'",
    "mask, 'new'", "mask, ['i', 'f']", "mask, ::2", ":, 'i'", "::2, 'i'", "'b', 'i'", "1, 1",
]  # fmt: skip
SLICES = [
    f"{start}:{stop}:{step}"
    for (start, stop), step in itertools.product(
        [("", ""), (1, ""), ("", -1), (2, 0), ("np.int64(1)", 3), ("'b'", "'a'"), ("'i'", "")],
        ["", 2, -1],
    )
]
OPERATORS = sorted(
    name for name in dir(pd.Series)
    if name.startswith("__") and (name in dir(operator) or f"__{name[3:]}" in dir(operator))
    and name[2:-2] in operator.__all__ + [f"r{one.rstrip('_')}" for one in operator.__all__]
    + ["and", "or"] and "item" not in name and name != "__contains__"
)  # fmt: skip


@pytest.fixture(scope="module")
def sides() -> Iterator[Sides]:
    with both_sides() as made:
        yield made


def run(statement: str, subject: str, variables: dict[str, Any]) -> Outcome:
    """Run `statement` on `x`, a new `subject`.

    Return the variable `result` if the statement sets it, and otherwise a second reference to `x`.
    """
    subjects = variables.setdefault("subjects", {})
    if subject not in subjects:
        subjects[subject] = eval(subject, variables)
    x = copy.copy(subjects[subject]) if subject in DATA else eval(subject, variables)

    def changed() -> Any:
        names = {**variables, "x": x}
        if "mask" in statement:
            names["mask"] = (x["i"] if getattr(x, "ndim", 1) == 2 else x) > 2
        exec(statement, names)
        return names.get("result", x)

    return outcome_of(changed)


def check(sides: Sides, subject: str, statements: Iterable[str]) -> None:
    faults = []
    for statement in statements:
        ours = run(statement, subject, sides.ours)
        if not ours.is_refused and (why := fault(ours, run(statement, subject, sides.theirs))):
            faults.append(f"{statement} {why}")
    assert not faults, "\n\n".join(faults)


@pytest.mark.parametrize("subject", DATA)
def test_assignments_to_items_and_their_deletion(sides: Sides, subject: str) -> None:
    targets = [f"x{indexer}[{key}]" for indexer in ("", ".loc", ".iloc") for key in KEYS]
    statements = [f"{target} = 7" for target in targets]
    statements += ["x.at['b', 'i'] = 7", "x.iat[1, 1] = 7", "x['i'] += 1", "x[mask] += 1"]
    statements += ["x.loc[mask, 'i'] *= 2", "x.loc[mask] -= 1", "x[mask] = x * 2"]
    check(sides, subject, [*statements, *(f"del x[{key}]" for key in KEYS[:4])])


@pytest.mark.parametrize("subject", DATA)
def test_assignments_to_attributes(sides: Sides, subject: str) -> None:
    theirs = eval(subject, sides.theirs)
    names = {name for name in dir(theirs) if not name.startswith("_")}
    names = {name for name in names if not callable(getattr(type(theirs), name, None))}
    statements = [f"x.{name} = 7" for name in sorted(names - {"index", "columns"})]
    statements += [
        "x.index = [f'r{n}' for n in range(len(x))]", "x.index = x.i", "x.index = x * 2",
        "x.columns = list('abc')", "x.columns = pandas.Index(list('abc'), name='n')",
        "x.index.name = 'n'", "x.index.names = ['n', 'm']", "x.columns.name = 'n'",
        "x.columns.rename('n', inplace=True)", "x.attrs['a'] = 1; result = x.attrs['a']",
        "x.mine = 7; result = x.mine", "x.values[0] = 7", "del x.name", "del x.i",
        "labels = list(range(len(x))); x.index = labels; labels.reverse()",
    ]  # fmt: skip
    if theirs.ndim == 2:
        statements.remove("x.index = x * 2")
    check(sides, subject, statements)


@pytest.mark.parametrize("subject", OTHERS)
def test_other_objects_refuse_every_assignment(sides: Sides, subject: str) -> None:
    ours = eval(subject, sides.ours)
    for name in [*dir(eval(subject, sides.theirs)), "mine"]:
        if not name.startswith("_"):
            with pytest.raises(ClientError, match=name):
                setattr(ours, name, 7)


@pytest.mark.parametrize("subject", DATA)
def test_operators(sides: Sides, subject: str) -> None:
    assert {"__iadd__", "__rsub__", "__pos__", "__ior__", "__matmul__"} <= set(OPERATORS)
    statements = ["result = divmod(x, 2)", "result = round(x)", "x += x.max()"]
    for name in OPERATORS:
        is_unary = name in {"__abs__", "__neg__", "__pos__", "__invert__"}
        is_logical = name.endswith(("and__", "or__", "invert__"))
        start = "x = x > 2; " if is_logical else ""
        call = f"x.{name}({'' if is_unary else 'True' if is_logical else '2'})"
        is_in_place = name.startswith("__i") and not is_unary
        statements.append(
            f"{start}{call}; result = x" if is_in_place else f"{start}result = {call}"
        )
    check(sides, subject, statements)


@pytest.mark.parametrize("subject", DATA)
def test_slices(sides: Sides, subject: str) -> None:
    forms = ["x[{}]", "x.loc[{}]"]
    forms += ["x.loc[:, {}]", "x.iloc[:, {}]"] if eval(subject, sides.theirs).ndim == 2 else []
    check(sides, subject, [f"result = {form.format(one)}" for form in forms for one in SLICES])


@pytest.mark.parametrize("subject", ["df.s.str", "df.s.str.split('-').str", "df.l.list"])
def test_slices_of_values(sides: Sides, subject: str) -> None:
    slices = [one for one in SLICES if "'" not in one]
    if "list" in subject:  # pandas accepts neither negative nor reversed bounds for lists.
        slices = [one for one in slices if "-" not in one and not one.startswith("2:0")]
    check(sides, subject, [f"result = x[{one}]" for one in slices])


@pytest.mark.parametrize(
    "statement",
    [
        "result = df[['g', 'i', 'f']].loc[:, ::2]",
        "result = df.loc[:, 'f':'k':-1]",
        "y = df[['g', 'i']]; result = y.loc[:, y.columns != 'g']",
        "result = df[['i']]; result.index = df.k",
        "result = df.i; result[result > 1] = 0",
        "result = df[['g', 'i']]; result.loc[result.g > 1, 'i'] += 10",
        "result = df.i; alias = result; alias += df.g",
        "result = df.i; other = result.copy(); other[:] = 0; other.name = 'other'",
        "result = df[['i']]; other = result.loc[:]; other['i'] = 0",
        "result = df.s.str.split('-').head()",
        "result = df.s.str.split('-').explode()",
        "result = df.assign(parts=df.s.str.split()).parts.str[-1]",
        "result = pd.concat([df.groupby('k').i.sum(), df.groupby('k').g.sum()])",
        "result = df.groupby('k').i.sum().sort_values(ignore_index=True)",
        "result = df.set_index('k')[['g']].join(df.groupby('g').i.sum(), on='g')",
        "result = df.groupby(['k', 'g']).i.sum().sort_index(ascending=[True, False])",
        "result = df.groupby('k').f.agg('std', ddof=0)",
        "result = df.groupby('k').f.agg(np.mean)",
        "result = df.f.std(0)",
        "result = df.i.clip(5, 2)",
        "result = str(df.i.astype('int16').dtype)",
        "result = pd.cut(df.i, [1, 3, 5], right=False, include_lowest=True)",
        "result = df[['k', 't', 'f']].groupby('k').rolling('3D', on='t').sum()",
        "result = df.set_index('t').groupby('k').f.rolling(2).sum()",
        "result = df.set_index('t').i.resample('D').size()",
    ],
)
def test_common_forms_are_not_refused(sides: Sides, statement: str) -> None:
    ours, theirs = (run(statement, "df", one) for one in (sides.ours, sides.theirs))
    assert ours.error is None
    assert fault(ours, theirs) == ""


@pytest.mark.parametrize(
    "statement",
    [
        "result = df.groupby('k').size(); result.index = ['x', 'y', 'z']",
        "result = df.groupby('k').size(); result.iloc[0] = 7; result['b'] = 8; del result['c']",
        "result = df[['i', 'f']].mean(); result.loc['i'] = 7; result.name = 'n'; del result['f']",
    ],
)
def test_aggregates_of_a_large_table_accept_assignments(
    sides: Sides, statement: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sides.ours["df"]._session, "options", Options(max_local_rows=1))
    ours, theirs = (run(statement, "df", one) for one in (sides.ours, sides.theirs))
    assert ours.error is None
    assert fault(ours, theirs) == ""


@pytest.mark.parametrize(
    "options", ["label='right'", "closed='right'", "origin='epoch'", "offset='1h'"]
)
def test_options_of_a_grouper_are_not_ignored(sides: Sides, options: str) -> None:
    grouper = eval(f"pd.Grouper(key='t', freq='5h', {options})", sides.ours)
    with pytest.raises(UnsupportedOperation, match=options.partition("=")[0]):
        sides.ours["df"].groupby(grouper)


@pytest.mark.parametrize("func", ["sum", "min", "max", "any", "all", "np.median", "np.average"])
@pytest.mark.parametrize(
    "form",
    [
        "df.{column}.agg({func})",
        "df[['{column}']].agg({func})",
        "df.agg({{'{column}': {func}}})",
        "df.groupby('k').{column}.agg({func})",
        "df.groupby('k').{column}.transform({func})",
        "df.groupby('k')[['{column}']].agg({func})",
        "df.groupby('k').agg(x=('{column}', {func}))",
        "df.groupby('k').agg({{'{column}': {func}}})",
        "df.pivot_table(index='k', values='{column}', aggfunc={func})",
    ],
)
def test_function_that_does_not_skip_missing_values(sides: Sides, form: str, func: str) -> None:
    statement = "result = " + form.format(column="i", func=func)
    ours, theirs = (run(statement, "df", one) for one in (sides.ours, sides.theirs))
    assert ours.error is None
    assert fault(ours, theirs) == ""
    with pytest.raises(UnsupportedOperation, match="missing values"):
        eval(form.format(column="f", func=func), sides.ours)


@pytest.mark.parametrize("column", ["'f'", "['f']"])
def test_window_function_that_does_not_skip_missing_values(sides: Sides, column: str) -> None:
    with pytest.raises(UnsupportedOperation, match="missing values"):
        eval(f"df.sort_values('i')[{column}].rolling(2, min_periods=1).agg(sum)", sides.ours)


def test_chained_assignment_warns_as_in_pandas(sides: Sides) -> None:
    df = sides.ours["df"][["g", "i"]]
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        df["i"][df.g > 1] = 0
        df[df.g > 1]["i"] = 0
        df["i"].loc[df.g > 1] = 0
        column = df["i"]
        column[df.g > 1] = column.loc[df.g > 1] = df["i"] = df.loc[df.g > 1, "i"] = 0
    assert [one.category for one in caught] == [pd.errors.ChainedAssignmentError] * 3
