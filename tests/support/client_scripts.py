"""Random scripts over small, adversarial tables, for differential tests of the client.

A script is generated line by line while pandas runs it, so every script is valid in pandas.

Column names collide with SQL keywords, with the client's internal names and, except for case, with
each other. One column can be key, value and filter at once, and merges are nested. Timestamps have
nanoseconds, and decimals have more digits than a float. The data has ties and missing values, in
both NumPy dtypes and pandas' nullable dtypes.
"""

from __future__ import annotations

import datetime as dt
import warnings
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from random import Random
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa

NAMES = [
    "_", "é", "É", "a", "A", "select", "order", "a b", 'a"b', "index", "value", "count", "left",
    "right", "key", "0", "t0", "c0", "order0", "w", "v0", "one", "size", "row_number", "", "mark",
    "a.b", "a'b",
]  # fmt: skip
MAX_ROWS = 1500
MONDAY = dt.datetime(2024, 1, 1)  # noqa: DTZ001 - intentionally naive
LAST_OF_YEAR = pd.Timestamp("2023-12-31 23:59:59.999999999").value

KINDS: Mapping[str, tuple[pa.DataType, Callable[[Random], Any]]] = {
    "text": (pa.string(), lambda r: r.choice(["a", "b", "B", "", "é", None])),
    "whole": (pa.int64(), lambda r: r.randint(-2, 3)),
    "some": (pa.int64(), lambda r: r.choice([None, 0, 1, 2])),
    "real": (pa.float64(), lambda r: r.choice([None, 0.5, -1.5, 0.0, 2.25, 1.0])),
    "truth": (pa.bool_(), lambda r: r.random() < 0.5),
    "time": (pa.timestamp("us"), lambda r: MONDAY + dt.timedelta(r.randint(0, 2))),
    "nano": (pa.timestamp("ns"), lambda r: r.choice([None, LAST_OF_YEAR + r.randint(-1, 2)])),
    "zoned": (pa.timestamp("ns", "Europe/Berlin"), lambda r: LAST_OF_YEAR + r.randint(-1, 2)),
    "money": (pa.decimal128(38, 2), lambda r: r.choice(
        [None, Decimal("12345678901234567890.25"), Decimal("12345678901234567890.26"),
         Decimal("-3.50"), Decimal("0.10")])),
}  # fmt: skip


NULLABLE = {
    "some whole": ("Int64", "some"), "some real": ("Float64", "real"),
    "some text": ("string", "text"), "some truth": ("boolean", "some"),
}  # fmt: skip
"""The nullable column kinds, each with its pandas dtype and the kind that supplies its values."""


def column_of(random: Random, label: str, kind: str, count: int) -> tuple[pa.Field, pa.Array]:
    """Return a field and `count` random values. The field's metadata names any nullable dtype."""
    dtype, kind = NULLABLE.get(kind, ("", kind))
    arrow, draw = KINDS[kind]
    values = [draw(random) for _ in range(count)]
    if dtype == "boolean":
        arrow, values = pa.bool_(), [None if one is None else one > 0 for one in values]
    field = pa.field(label, arrow, metadata={"nullable": dtype} if dtype else None)
    return field, pa.array(values, arrow)


def nullable_type(field: pa.Field) -> str:
    """Return the field's nullable pandas dtype, or an empty string for a NumPy dtype."""
    return (field.metadata or {}).get(b"nullable", b"").decode()


def tables_of(random: Random) -> dict[str, pa.Table]:
    """Return three small tables whose column `row` gives the row order.

    Every table has columns of the kinds `whole` and `text`, so that the tables can be merged.
    """
    found = {}
    for name in ("a", "b", "c"):
        count = random.randint(0 if random.random() < 0.1 else 3, 8)
        every = sorted([*KINDS, *NULLABLE])
        kinds = ["whole", "text", *random.sample(every, random.randint(1, 5))]
        labels = random.sample(NAMES, len(kinds))
        columns = [
            column_of(random, label, kind, count) for label, kind in zip(labels, kinds, strict=True)
        ]
        columns.append((pa.field("row", pa.int64()), pa.array(range(count), pa.int64())))
        schema = pa.schema([field for field, _ in columns])
        found[name] = pa.table([values for _, values in columns], schema=schema)
    return found


def as_pandas(table: pa.Table) -> pd.DataFrame:
    """Convert a table as pandas would read it, with strings in the `str` dtype."""
    frame = table.to_pandas()
    for index, field in enumerate(table.schema):
        if dtype := nullable_type(field):
            frame.isetitem(index, pd.array(table.column(index).to_pylist(), dtype))
        elif pa.types.is_string(field.type):
            frame.isetitem(index, frame.iloc[:, index].astype("str"))
        elif pa.types.is_integer(field.type) and table.column(index).null_count:
            frame.isetitem(index, table.column(index).cast(pa.float64()).to_pandas())
    return frame


def kind_of(column: pd.Series) -> str:
    """Return the column's kind, which determines the operations that apply to it."""
    if pd.api.types.is_bool_dtype(column.dtype):
        return "truth"
    if pd.api.types.is_integer_dtype(column.dtype):
        return "whole"
    if pd.api.types.is_float_dtype(column.dtype):
        return "real"
    if isinstance(column.dtype, pd.DatetimeTZDtype):
        return "zoned"
    if pd.api.types.is_datetime64_dtype(column.dtype):
        return "time"
    if isinstance(column.dtype, pd.StringDtype):
        return "text"
    values = column.dropna()
    return "money" if len(values) and isinstance(values.iloc[0], Decimal) else "other"


class Writer:
    """The generator of one script, which transforms `df` and runs in pandas as it grows."""

    def __init__(self, random: Random, tables: Mapping[str, pd.DataFrame]) -> None:
        self.random = random
        self.tables = tables
        self.lines = ["df = a"]
        self.scope: dict[str, Any] = {"pd": pd, "D": Decimal, **tables, "df": tables["a"].copy()}
        self.is_ordered = True
        """Whether the client is expected to preserve pandas' current row order."""
        self.merges = 0

    def write(self, steps: int) -> Any:
        """Add `steps` lines and a final line, and return pandas' result."""
        choices = [self.filter, self.compute, self.merge, self.group, self.rename, self.choose,
                   self.insert, self.distinct, self.neighbour, self.first, self.times,
                   self.conditional, self.group_transform, self.member, self.stack]  # fmt: skip
        for _ in range(steps):
            self.attempt(self.random.choice(choices))
        for _ in range(20):
            last = self.random.choice([self.pivot, self.summary, self.bins, self.all])
            if self.attempt(last, is_last=True):
                return self.scope["answer"]
        self.attempt(self.all, is_last=True)
        return self.scope["answer"]

    def attempt(self, draw: Callable[[], str | None], *, is_last: bool = False) -> bool:
        """Append the line from `draw` if pandas can run it, and return whether it did."""
        scope = {**self.scope, "df": self.scope["df"].copy()}
        was_ordered = self.is_ordered
        try:
            line = draw()
            if line is None:
                return False
            run_lines([line], scope)
            found = scope["answer" if is_last else "df"]
            is_usable = isinstance(found, pd.DataFrame | pd.Series) and len(found) <= MAX_ROWS
            is_usable = is_usable and (
                not isinstance(found, pd.DataFrame) or found.columns.is_unique
            )
            if not is_usable or (not is_last and not found.shape[1]):
                raise ValueError("The result is unsuitable for a comparison.")
        except Exception:  # noqa: BLE001 - discard any line that pandas rejects
            self.is_ordered = was_ordered
            return False
        self.lines.append(line)
        self.scope = scope
        return True

    # Line generators

    @property
    def df(self) -> pd.DataFrame:
        found: pd.DataFrame = self.scope["df"]
        return found

    def name(self, *kinds: str, of: pd.DataFrame | None = None) -> str:
        """Return the repr of a random column label of the given kinds. Labels can repeat."""
        frame = self.df if of is None else of
        fitting = [one for one in frame.columns if not kinds or kind_of(frame[one]) in kinds]
        if not fitting:
            raise LookupError
        return repr(self.random.choice(fitting))

    def value(self, name: str) -> str:
        """Return a Python literal for a random value of the column."""
        found = self.random.choice(list(self.df[eval(name)].dropna()))
        if isinstance(found, pd.Timestamp):
            return f"pd.Timestamp({str(found)!r})"
        if isinstance(found, Decimal):
            return f"D('{found}')"
        return repr(found.item() if isinstance(found, np.generic) else found)

    def filter(self) -> str | None:
        name = self.name()
        value = self.value(name)
        tests = [f"df[{name}] == {value}", f"df[{name}] >= {value}", f"df[{name}] != {value}",
                 f"df[{name}].isna()", f"df[{name}].isin([{value}])",
                 f"df[{name}] == df[{name}].max()", f"~(df[{name}] < {value})"]  # fmt: skip
        return f"df = df[{self.random.choice(tests)}]"

    def compute(self) -> str | None:
        number, any_one = self.name("whole", "real"), self.name()
        values = [f"df[{number}] * 2 + 1", f"df[{any_one}].isna()", f"df[{any_one}]", "1",
                  f"df[{number}].fillna(0)", f"df[{any_one}].notna()"]  # fmt: skip
        return f"df[{self.random.choice(NAMES)!r}] = {self.random.choice(values)}"

    def insert(self) -> str | None:
        name = self.random.choice([one for one in NAMES if one not in self.df.columns])
        return f"df.insert({self.random.randint(0, self.df.shape[1])}, {name!r}, df[{self.name()}])"

    def other(self, depth: int = 0) -> tuple[str, pd.DataFrame]:
        """Return a frame to merge with: a table, possibly transformed, grouped or merged."""
        table = self.random.choice("abc")
        frame = self.tables[table]
        way = self.random.randint(0, 5)
        text = table
        if way == 1:
            text = f"{table}.assign(one=1, missing=lambda x: x[{self.name(of=frame)}].isna())"
        elif way == 2:
            text = f"{table}[{table}.row > 1]"
        elif way == 3:
            by = self.name("whole", "text", of=frame)
            text = f"{table}.groupby([{by}], as_index=False).agg(most=('row', 'max'))"
        elif way == 4 and depth < 2:
            more, other = self.other(depth + 1)
            keys = self.keys(frame, other)
            text = f"{table}.merge({more}, {keys}, suffixes=('_{depth}', '_{depth}r'))"
        found = eval(text, dict(self.scope))
        return text, found

    def keys(self, left: pd.DataFrame, right: pd.DataFrame) -> str:
        kind = self.random.choice(["whole", "text"])
        one, other = self.name(kind, of=left), self.name(kind, of=right)
        how = self.random.choice(["inner", "left", "right", "outer"])
        keys = f"on={one}" if one == other else f"left_on={one}, right_on={other}"
        return f"{keys}, how={how!r}"

    def merge(self) -> str | None:
        if self.merges >= 3:
            return None
        text, found = self.other()
        keys = self.keys(self.df, found)
        self.merges += 1
        self.is_ordered = False
        return f"df = df.merge({text}, {keys}, suffixes=('', '_{self.merges}'))"

    def group(self) -> str | None:
        by = sorted({self.name("whole", "text", "truth", "nano", "time") for _ in range(2)})
        out = self.random.sample(NAMES, 2)
        funcs = [self.random.choice(["max", "min", "count", "size", "nunique"]) for _ in out]
        named = ", ".join(
            f"{label!r}: ({self.name()}, {func!r})" for label, func in zip(out, funcs, strict=True)
        )
        self.is_ordered = True
        dropna = self.random.choice(["", ", dropna=False"])
        return f"df = df.groupby([{', '.join(by)}]{dropna}).agg(**{{{named}}}).reset_index()"

    def rename(self) -> str | None:
        one, other = self.name(), self.name()
        new = self.random.choice(NAMES)
        return self.random.choice([
            f"df = df.rename(columns={{{one}: {other}, {other}: {one}}})",
            f"df = df.rename(columns={{{one}: {new!r}}})",
        ])  # fmt: skip

    def choose(self) -> str | None:
        names = list(dict.fromkeys(self.name() for _ in range(4)))
        return f"df = df[[{', '.join(names)}]]"

    def distinct(self) -> str | None:
        self.is_ordered = False
        return "df = df.drop_duplicates()"

    def neighbour(self) -> str | None:
        if not self.is_ordered:
            return None
        name = self.name()
        steps = [f"df[{name}].shift(1)", f"df[{name}].ffill()", f"df[{name}].diff()",
                 f"df[{name}].duplicated()", f"df[{name}].rank(method='first')"]  # fmt: skip
        return f"df[{self.random.choice(NAMES)!r}] = {self.random.choice(steps)}"

    def first(self) -> str | None:
        if not self.is_ordered:
            return None
        name, count = self.name("whole", "real"), self.random.randint(1, 5)
        return self.random.choice([
            f"df = df.nsmallest({count}, {name})", f"df = df.nlargest({count}, {name})",
            f"df = df.sort_values({name}, kind='stable').head({count})", f"df = df[:{count}]",
            f"df = df.sort_values({self.name()}, kind='stable', ascending=False)",
        ])  # fmt: skip

    def times(self) -> str | None:
        one, other = self.name("time", "zoned"), self.name("time", "zoned")
        steps = [f"df[{one}].dt.year", f"df[{one}].dt.floor('D')", f"df[{one}] - df[{other}]",
                 f"df[{one}] + pd.Timedelta('1D')", f"df[{one}].dt.day_of_week",
                 f"df[{one}] <= df[{other}]"]  # fmt: skip
        return f"df[{self.random.choice(NAMES)!r}] = {self.random.choice(steps)}"

    def conditional(self) -> str | None:
        """Assign values that depend on a condition."""
        kind = self.random.choice(["whole", "real", "text", "zoned"])
        one, other, test = self.name(kind), self.name(kind), self.name()
        steps = [f"df[{one}].where(df[{test}].notna(), df[{other}])",
                 f"df[{one}].mask(df[{test}] == {self.value(test)})",
                 f"df[{one}].fillna(df[{other}])",
                 f"df[{one}].map({{{self.value(one)}: 1}})"]  # fmt: skip
        return f"df[{self.random.choice(NAMES)!r}] = {self.random.choice(steps)}"

    def group_transform(self) -> str | None:
        """Assign each row the aggregate of its group."""
        by, name = self.name("whole", "text", "truth"), self.name("whole", "real")
        func = self.random.choice(["max", "count", "sum", "mean", "nunique", "size"])
        made = f"df.groupby({by})[{name}].transform({func!r})"
        return f"df[{self.random.choice(NAMES)!r}] = {made}"

    def member(self) -> str | None:
        """Filter by whether a value occurs in a column of another table."""
        table = self.random.choice("abc")
        kind = self.random.choice(["whole", "text"])
        other = self.name(kind, of=self.tables[table])
        sign = self.random.choice(["", "~"])
        return f"df = df[{sign}df[{self.name(kind)}].isin({table}[{other}])]"

    def stack(self) -> str | None:
        """Reshape the frame with concat, melt or a count per value."""
        name, values = self.name(), f"{self.name('whole')}, {self.name('whole')}"
        self.is_ordered = False
        return self.random.choice([
            f"df = pd.concat([df, df[df[{name}].notna()]], ignore_index=True)",
            f"df = df.melt([{name}], [{values}], var_name='_', value_name='é')",
            f"df = df[{name}].value_counts().reset_index()",
            f"df = df.groupby({name}).size().reset_index(name={self.random.choice(NAMES)!r})",
        ])  # fmt: skip

    # Final lines

    def all(self) -> str:
        return "answer = df"

    def pivot(self) -> str | None:
        by = [self.name("whole", "text", "truth") for _ in range(2)]
        value, func = self.name(), self.random.choice(["count", "max", "min", "nunique"])
        # If other columns are present, pandas fails on a column that is both key and value.
        names = ", ".join(dict.fromkeys([*by, value]))
        text = f"df[[{names}]].pivot_table({value}, index={by[0]}, columns={by[1]}, "
        return f"answer = {text}aggfunc={func!r}){self.step()}"

    def bins(self) -> str | None:
        func = self.random.choice(["max", "count", "mean"])
        value = self.name("whole", "real")
        return f"answer = df.resample('D', on={self.name('time')})[{value}].{func}(){self.step()}"

    def summary(self) -> str | None:
        names = ", ".join(dict.fromkeys(self.name("whole", "real") for _ in range(2)))
        what = self.random.choice(
            ["isna().sum()", "mean()", "max()", "quantile(0.5)", "describe()"]
        )
        return f"answer = df[[{names}]].{what}{self.step()}"

    def step(self) -> str:
        """Return a random method call to apply to a result that is finished in pandas."""
        return self.random.choice(
            ["", ".dropna()", ".isna()", ".round(1)", ".fillna(0)", ".head(2)", ".isin([1])",
             ".reset_index()", ".notna()", ".sort_index(ascending=False)"]
        )  # fmt: skip


def run_lines(lines: Sequence[str], scope: dict[str, Any]) -> None:
    """Run a script in `scope`. The script assigns its result to `answer`."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        exec("\n".join(lines), scope)


def write_script(seed: int) -> tuple[dict[str, pa.Table], list[str], Any]:
    """Return the tables, the lines and pandas' result of the script for `seed`."""
    random = Random(seed)
    tables = tables_of(random)
    writer = Writer(random, {name: as_pandas(table) for name, table in tables.items()})
    answer = writer.write(random.randint(1, 7))
    return tables, writer.lines, answer


def shortest(lines: list[str], fails: Callable[[list[str]], bool]) -> list[str]:
    """Return `lines` without the lines that are not needed to reproduce the failure."""
    is_shorter = True
    while is_shorter:
        is_shorter = False
        for index in range(len(lines) - 2, 0, -1):
            fewer = [*lines[:index], *lines[index + 1 :]]
            if fails(fewer):
                lines, is_shorter = fewer, True
    return lines
