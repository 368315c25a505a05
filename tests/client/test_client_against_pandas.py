"""Compares the client with pandas for every family of operations, on small random tables.

The tables have missing values, NumPy and nullable dtypes, NaN, ties, unusual names and time zones.

Each family runs in memory and on real fallback engines in their own dialects. A fallback engine may
support fewer queries, but must never return a different result. A quick run draws a few examples
per family. For the full run, set ACCEL_CLIENT_EXAMPLES=400 and ACCEL_CLIENT_ENGINE_EXAMPLES=400.
"""

from __future__ import annotations

import datetime as dt
import json
import os
import re
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest
from client_world import LocalTransport, same
from engine_route import EngineTransport
from hypothesis import HealthCheck, given, reject, settings
from hypothesis import strategies as st
from olap_world import EngineWorld, start_world

import accel_dask.client.pandas as apd
from accel_dask.client.options import Fallback, Options
from accel_dask.client.session import Session
from accel_dask.errors import NotPortable

EXAMPLES = int(os.environ.get("ACCEL_CLIENT_EXAMPLES", "12"))
ENGINE_EXAMPLES = int(os.environ.get("ACCEL_CLIENT_ENGINE_EXAMPLES", "3"))
ROUTES = os.environ.get("ACCEL_CLIENT_ROUTES", "memory postgresql mariadb sail").split()
FAMILIES_AT_ENGINES = 20 if ENGINE_EXAMPLES >= 40 else 15
COUNTS_FILE = os.environ.get("ACCEL_CLIENT_COUNTS", "")
ODD = "odd Name"
OTHER_ODD = "ODD name"

pytestmark = [pytest.mark.property, pytest.mark.timeout(1800)]


class World:
    """One route, with its session, its number of examples and their outcomes."""

    def __init__(self, route: str, transport: LocalTransport, examples: int) -> None:
        self.route = route
        self.transport = transport
        self.session = Session(transport, Options(fallback=Fallback.ALLOW, strict=True))
        self.examples = examples
        self.answered: Counter[str] = Counter()
        self.refused: dict[str, Counter[str]] = {}

    def attempt(self, test: Callable[..., None], table: pa.Table, draws: tuple[Any, ...]) -> None:
        """Run one example. A query that cannot be sent to the fallback engine counts as refused."""
        try:
            test(self, table, *draws)
        except NotPortable as error:
            if self.route == "memory":
                raise
            self.refused.setdefault(test.__name__, Counter())[_reason(error)] += 1
        else:
            self.answered[test.__name__] += 1


def _reason(error: NotPortable) -> str:
    """Return the reason of `error` without its specific values."""
    return re.sub(
        r"'[^']*'|\d+", "_", str(error).replace("The fallback engine cannot be used for ", "")
    )


@pytest.fixture(scope="module")
def engines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], EngineWorld]]:
    running: dict[str, EngineWorld] = {}

    def start(kind: str) -> EngineWorld:
        if kind not in running:
            running[kind] = start_world(kind, {}, tmp_path_factory.mktemp(kind))
        return running[kind]

    yield start
    for one in running.values():
        one.close()


@pytest.fixture(scope="module", params=ROUTES)
def world(request: pytest.FixtureRequest, engines: Callable[[str], EngineWorld]) -> Iterator[World]:
    route = request.param
    if route == "memory":
        made = World(route, LocalTransport(), EXAMPLES)
    else:
        engine = engines(route)
        made = World(route, EngineTransport(engine), ENGINE_EXAMPLES)
    yield made
    made.session.close()
    if COUNTS_FILE and made.answered:
        write_counts(made)


def write_counts(world: World) -> None:
    """Write one line per family with the counts of completed and refused examples, and reasons."""
    with Path(COUNTS_FILE).open("a", encoding="utf-8") as file:
        for name in sorted({*world.answered, *world.refused}):
            reasons = world.refused.get(name, Counter())
            told = {
                "route": world.route, "family": name, "answered": world.answered[name],
                "refused": reasons.total(), "reasons": reasons.most_common(12),
            }  # fmt: skip
            file.write(json.dumps(told) + "\n")


# Tables

TEXTS = ["a", "b", "B", "ab", "", " a ", "é", "a.b", "'", "10", None]
SMALL = [None, 0, 1, 2, 3]
FLOATS = [None, float("nan"), 0.0, -0.0, 0.1, 0.5, -1.5, 2.5, 1e10, -3.25, 7.0]
STAMPS = [None, dt.datetime(2024, 2, 29, 23, 59, 59, 999999), dt.datetime(2024, 1, 1)]
FIRST = dt.datetime(2023, 12, 28)


def a_time(random: Random) -> dt.datetime | None:
    if random.random() < 0.4:
        return random.choice(STAMPS)
    return FIRST + dt.timedelta(microseconds=random.randrange(66 * 86_400_000_000))


def a_row(random: Random, number: int) -> dict[str, Any]:
    zoned = a_time(random)
    return {
        "k": random.choice(TEXTS), "g": random.choice(SMALL), "i": random.randint(-7, 7),
        "f": random.choice(FLOATS), "b": random.random() < 0.5, "t": a_time(random),
        "z": zoned.replace(tzinfo=dt.UTC) if zoned else None,
        "d": FIRST.date() + dt.timedelta(days=random.randrange(66)),
        ODD: random.randint(-2, 2), OTHER_ODD: random.choice(TEXTS), "row": number,
        "n": random.choice(SMALL), "q": random.choice(FLOATS), "w": random.choice(TEXTS),
        "y": random.choice([None, True, False]),
    }  # fmt: skip


SCHEMA = pa.schema(
    {
        "k": pa.string(),
        "g": pa.int32(),
        "i": pa.int64(),
        "f": pa.float64(),
        "b": pa.bool_(),
        "t": pa.timestamp("us"),
        "z": pa.timestamp("us", tz="Europe/Berlin"),
        "d": pa.date32(),
        ODD: pa.int64(),
        OTHER_ODD: pa.string(),
        "row": pa.int64(),
        "n": pa.int64(),
        "q": pa.float64(),
        "w": pa.string(),
        "y": pa.bool_(),
    }
)
NULLABLE = {"n": "Int64", "q": "Float64", "w": "string", "y": "boolean"}


def table_of(seed: int, count: int) -> pa.Table:
    random = Random(seed)
    rows = [a_row(random, number) for number in range(count)]
    return pa.Table.from_pylist(rows, schema=SCHEMA)


def tables(least: int = 0, most: int = 14) -> Any:
    return st.builds(table_of, st.integers(0, 2**32), st.integers(least, most))


def as_pandas(table: pa.Table) -> pd.DataFrame:
    """Convert `table` as pandas would read it, with dates as timestamps."""
    frame = table.to_pandas()
    frame["g"] = (
        table["g"].cast(pa.float64()).to_pandas() if len(table) else frame["g"].astype(float)
    )
    for name in ("k", OTHER_ODD):
        frame[name] = frame[name].astype("str")
    frame["d"] = table["d"].cast(pa.timestamp("us")).to_pandas()
    for name, dtype in NULLABLE.items():
        frame[name] = pd.array(table[name].to_pylist(), dtype)
    return frame


# Frames can have column names that differ only in case, but DuckDB tables cannot.
def put(world: World, table: pa.Table, name: str = "t") -> Any:
    names = ["other" if one == OTHER_ODD else one for one in table.column_names]
    # Half of the tables are loaded datasets, and the other half have no column statistics.
    loaded = table.num_rows % 2 == 0
    table = table.rename_columns(names)
    world.transport.put(name, table, ("row",), loaded=loaded, nullable=NULLABLE)
    world.session.refresh()
    return world.session.table(name).rename(columns={"other": OTHER_ODD})


def both(
    world: World,
    table: pa.Table,
    apply: Callable[[Any, Any], Any],
    *,
    ordered: bool = True,
    index: bool = True,
) -> None:
    """Assert that `apply(frame, module)` gives the same result in the client and in pandas."""
    expected_error: Exception | None = None
    theirs: Any = None
    try:
        theirs = apply(as_pandas(table), pd)
    except AttributeError:
        # pandas fails on empty bins, and on .str of an all-missing column that it converted to
        # float.
        reject()
    except (ValueError, TypeError, ZeroDivisionError) as error:
        if "RangeIndex" in str(error) or "need at least one array" in str(error):
            reject()  # pandas fails on empty frames and on all-missing groups.
        expected_error = error
    ours = apply(put(world, table), apd)
    if expected_error is not None:
        pytest.fail(f"pandas refuses what we draw: {expected_error}")
    ours = ours.compute() if hasattr(ours, "compute") else ours
    keeps = isinstance(theirs, pd.DataFrame | pd.Series) and theirs.index.names == [None]
    if keeps and not getattr(theirs, "_keep", False) and isinstance(ours.index, pd.RangeIndex):
        theirs = theirs.reset_index(drop=True)
    same(ours, theirs, ordered=ordered, index=index)


def family(*strategies: Any, least: int = 0) -> Callable[[Any], Any]:
    def wrap(test: Callable[..., None]) -> Any:
        def run(world: World) -> None:
            def example(table: pa.Table, draws: tuple[Any, ...]) -> None:
                world.attempt(test, table, draws)

            example.__name__ = test.__name__
            found = given(table=tables(least=least), draws=st.tuples(*strategies))(example)
            settings(
                max_examples=world.examples, deadline=None, derandomize=world.examples < 100,
                suppress_health_check=list(HealthCheck),
            )(found)()  # fmt: skip

        run.__name__ = test.__name__
        run.__doc__ = test.__doc__
        return run

    return wrap


pick = st.sampled_from
comparison = pick(["lt", "le", "gt", "ge", "eq", "ne"])


@family(comparison, pick(["i", "g", "f", ODD, "n", "q"]), pick([0, 1, 2.5, -1.5, 7]),
        pick(["&", "|", "^"]), comparison, pick(["k", "w"]), pick(["a", "b", "", "é"]),
        st.booleans())  # fmt: skip
def test_filters_compare_as_pandas(
    world: World, table: pa.Table, op: str, column: str, value: Any, join: str, op2: str,
    texts: str, text: str, negate: bool,
) -> None:  # fmt: skip
    def apply(df: Any, _: Any) -> Any:
        one, other = getattr(df[column], op)(value), getattr(df[texts], op2)(text)
        # pandas cannot always combine its two nullable boolean dtypes.
        other = other.astype("boolean") if texts == "w" else other
        mask = one & other if join == "&" else one | other if join == "|" else one ^ other
        mask = ~mask if negate else mask
        return df.assign(m=mask)[mask].sort_values("row")[["row", "m", OTHER_ODD]]

    both(world, table, apply)


@family(comparison, pick([("g", "f"), ("f", "f"), ("i", "g"), ("t", "d"), ("k", OTHER_ODD),
                          ("n", "i"), ("f", "n"), ("n", "q"), ("w", "k"), ("y", "b")]),
        st.booleans())  # fmt: skip
def test_columns_compare_with_columns(
    world: World, table: pa.Table, op: str, pair: tuple[str, str], negate: bool
) -> None:
    def apply(df: Any, _: Any) -> Any:
        mask = getattr(df[pair[0]], op)(df[pair[1]])
        mask = ~mask if negate else mask
        return df.assign(m=mask)[mask].sort_values("row")[["row", "m"]]

    both(world, table, apply)


@family(pick(["k", "g", "f", "i", "t", "d", "n", "q", "w"]), st.booleans(),
        pick(["both", "left", "right", "neither"]), st.integers(0, 4),
        pick([(), (None,), (float("nan"),), (pd.NA,), (pd.NaT,)]))  # fmt: skip
def test_membership_and_missing_values(
    world: World, table: pa.Table, column: str, negate: bool, inclusive: str, which: int,
    missing: tuple[Any, ...],
) -> None:  # fmt: skip
    members: list[Any] = {
        "k": ["a", "é"], "g": [1, 2.0], "f": [0.1, 7], "i": [1, 2, 3],
        "t": [pd.Timestamp("2024-01-01")],
        "d": [pd.Timestamp("2024-01-05"), pd.Timestamp("2024-02-01")],
        "n": [1, 2], "q": [0.1, 7], "w": ["a", "é"],
    }[column] + [*missing]  # fmt: skip
    low, high = {
        "k": ("a", "b"), "g": (1, 2), "f": (-1.5, 2.5), "i": (-2, 3),
        "t": ("2024-01-01", "2024-02-01"), "d": ("2024-01-01", "2024-02-01"),
        "n": (1, 2), "q": (-1.5, 2.5), "w": ("a", "b"),
    }[column]  # fmt: skip

    def apply(df: Any, _: Any) -> Any:
        mask = (
            df[column].isin(members) if which == 0
            else df[column].between(low, high, inclusive=inclusive) if which == 1
            else df[column].isna() if which == 2
            else df[column].notna() if which == 3
            else df[column].isin(df[df.i > 0][column])
        )  # fmt: skip
        mask = ~mask if negate else mask
        return df.assign(m=mask)[mask].sort_values("row")[["row", "m"]]

    both(world, table, apply)


@family(pick(["i > 1 and f < 2", "k == 'a' or g in [1, 2]", "not (i < 0)", "-2 < i <= 3",
              "i in @wanted", "`odd Name` > 0 and k != 'b'", "g not in [1]", "i % 2 == 0",
              "i + g > 2", "d >= '2024-01-05'", "k.str.startswith('a')", "n != 2",
              "not (n == 2)", "n not in [1]", "y or n > 1", "not y and i < 5",
              "not (y and q > 0)"]))  # fmt: skip
def test_query_strings(world: World, table: pa.Table, text: str) -> None:
    def apply(df: Any, _: Any) -> Any:
        wanted = [1, 2, 5]
        del wanted[3:]
        return df.query(text).sort_values("row")[["row"]]

    both(world, table, apply)


@family(pick(["add", "sub", "mul", "truediv"]), pick(["i", "g", "f", "n", "q"]),
        pick(["i", "g", "f", "n", "q", 2, 0, -1.5, 0.1]), st.booleans())  # fmt: skip
def test_arithmetic(
    world: World, table: pa.Table, op: str, left: str, right: Any, flip: bool
) -> None:
    import operator

    def apply(df: Any, _: Any) -> Any:
        other = df[right] if isinstance(right, str) else right
        function = getattr(operator, op)
        made = function(other, df[left]) if flip else function(df[left], other)
        out = df.assign(x=made, n=-df[left], a=df[left].abs())
        return out.sort_values("row")[["x", "n", "a"]]

    both(world, table, apply)


@family(pick(["floordiv", "mod", "pow"]), pick(["i", "f", "g", "n", "q"]),
        pick([2, 3, -3, 1.5, -0.5, "i", "f", "n", 0]), pick([0, 1, 2, -1, None]))  # fmt: skip
def test_whole_division_remainders_and_rounding(
    world: World, table: pa.Table, op: str, left: str, right: Any, digits: int | None
) -> None:
    import operator

    if op == "pow" and (isinstance(right, str) or right not in {2, 3, 0}):
        right = 2

    def apply(df: Any, _: Any) -> Any:
        other = df[right] if isinstance(right, str) else right
        made = getattr(operator, op)(df[left], other)
        rounded = df["f"] if digits is None else df["f"].round(digits)
        return df.assign(x=made, r=rounded).sort_values("row")[["x", "r"]]

    both(world, table, apply)


@family(pick(["i", "f", "g", "k", "t", "n", "q", "w"]), st.integers(0, 9))
def test_replaced_values(world: World, table: pa.Table, column: str, which: int) -> None:
    filler: Any = {"i": 9, "f": 0.25, "g": 4, "k": "zz", "t": pd.Timestamp("2024-01-31"),
                   "n": 4, "q": 0.25, "w": "zz"}[column]  # fmt: skip
    known: Any = {"i": 1, "f": 0.5, "g": 2, "k": "a", "t": pd.Timestamp("2024-01-01"),
                  "n": 2, "q": 0.5, "w": "a"}[column]  # fmt: skip

    def apply(df: Any, _: Any) -> Any:
        s = df[column]
        made = [
            lambda: s.fillna(filler),
            lambda: s.where(df.i > 0, filler),
            lambda: s.mask(df.b, filler),
            lambda: s.where(df.f > 0),
            lambda: s.replace({known: filler}),
            lambda: s.map({known: 1, filler: 2}),
            lambda: s.case_when([(df.i > 3, filler), (df.b, known)]),
            lambda: s.where(df.y, filler),
            lambda: s.mask((df.n > 1) | df.b, filler),
            lambda: s.case_when([(df.n > 1, filler), (df.y, known)]),
        ][which]()
        extra = df["i"].clip(-2, 3) if column == "i" else df["f"].clip(upper=1.0)
        return df.assign(x=made, c=extra).sort_values("row")[["x", "c"]]

    both(world, table, apply)


@family(pick([("i", "float"), ("i", "str"), ("b", "int"), ("b", "str"), ("i", "bool"),
              ("f", "bool"), ("g", "float"), ("d", "datetime64[us]"), ("n", "float"),
              ("n", "str"), ("n", "boolean"), ("y", "Int64"), ("i", "Int64"), ("f", "Float64"),
              ("k", "string"), ("w", "str")]))  # fmt: skip
def test_conversions(world: World, table: pa.Table, pair: tuple[str, str]) -> None:
    column, dtype = pair
    both(
        world, table,
        lambda df, _: df.assign(x=df[column].astype(dtype)).sort_values("row")[["x"]],
    )  # fmt: skip


@family(pick(["upper", "lower", "strip", "lstrip", "rstrip", "len", "capitalize", "slice", "get",
              "split", "replace", "regex", "find", "cat", "add", "negslice"]),
        st.integers(-2, 3), st.integers(0, 3), pick(["k", "w"]))  # fmt: skip
def test_strings(
    world: World, table: pa.Table, op: str, start: int, length: int, column: str
) -> None:
    def apply(df: Any, _: Any) -> Any:
        s = df[column].str
        made = {
            "upper": lambda: s.upper(), "lower": lambda: s.lower(), "strip": lambda: s.strip(),
            "lstrip": lambda: s.lstrip(), "rstrip": lambda: s.rstrip(" a"), "len": lambda: s.len(),
            "capitalize": lambda: s.capitalize(),
            "slice": lambda: s[max(start, 0) : max(start, 0) + length],
            "negslice": lambda: s.slice(-length, None) if length else s.slice(0, -1),
            "get": lambda: s.get(start), "split": lambda: s.split(".").str.get(max(start, 0)),
            "replace": lambda: s.replace("a", "x"),
            "regex": lambda: s.replace("[ab]+", "<>", regex=True),
            "find": lambda: s.find("b"), "cat": lambda: s.cat(df[OTHER_ODD], sep="-"),
            "add": lambda: df[column] + "_" + df[OTHER_ODD],
        }[op]()  # fmt: skip
        return df.assign(x=made).sort_values("row")[["x"]]

    both(world, table, apply)


@family(pick(["contains", "regex", "nocase", "startswith", "endswith", "tuple", "match",
              "fullmatch"]), pick(["a", "b", ".", "é", " "]), st.booleans(),
        pick(["k", "w"]))  # fmt: skip
def test_tests_of_strings(
    world: World, table: pa.Table, op: str, text: str, negate: bool, column: str
) -> None:
    def apply(df: Any, _: Any) -> Any:
        s = df[column].str
        mask = {
            "contains": lambda: s.contains(text, regex=False), "regex": lambda: s.contains("^a|b$"),
            "nocase": lambda: s.contains("B", case=False), "startswith": lambda: s.startswith(text),
            "endswith": lambda: s.endswith(text), "tuple": lambda: s.startswith(("a", "é")),
            "match": lambda: s.match("a"), "fullmatch": lambda: s.fullmatch("a.*"),
        }[op]()  # fmt: skip
        mask = ~mask if negate else mask
        return df.assign(m=mask)[mask].sort_values("row")[["row", "m"]]

    both(world, table, apply)


PARTS = ["year", "month", "day", "hour", "minute", "second", "microsecond", "quarter",
         "day_of_week", "day_of_year", "days_in_month",
         "is_month_start", "is_month_end"]  # fmt: skip


@family(pick(["t", "d", "z", "paris"]), pick(PARTS), pick(["floor", "normalize", "ceil"]),
        pick(["D", "h", "min", "15min", "s"]), st.booleans())  # fmt: skip
def test_fields_of_times(
    world: World, table: pa.Table, column: str, part: str, rounding: str, freq: str, alone: bool
) -> None:
    def apply(df: Any, _: Any) -> Any:
        s = df["z"].dt.tz_convert("Europe/Paris") if column == "paris" else df[column]
        rounded = s.dt.normalize() if rounding == "normalize" else getattr(s.dt, rounding)(freq)
        if alone:
            made = df.assign(x=getattr(s.dt, part), r=rounded).sort_values("row")
            return made[["x"] if freq == "15min" else ["r"]]
        out = df.assign(
            x=getattr(s.dt, part), r=rounded, week=s.dt.isocalendar().week,
            name=s.dt.day_name(), text=s.dt.strftime("%Y-%m-%d %H:%M:%S"),
        )  # fmt: skip
        return out.sort_values("row")[["x", "r", "week", "name", "text"]]

    both(world, table, apply)


@family(pick(["difference", "shift", "back", "zones", "naive", "duration", "compare"]))
def test_arithmetic_of_times(world: World, table: pa.Table, op: str) -> None:
    def apply(df: Any, _: Any) -> Any:
        made = {
            "difference": lambda: df["t"] - df["d"],
            "shift": lambda: df["t"] + pd.Timedelta("1D 2h"),
            "back": lambda: df["z"] - pd.Timedelta("36h"),
            "zones": lambda: df["z"].dt.tz_convert("America/New_York"),
            "naive": lambda: df["t"].dt.tz_localize("UTC"),
            "duration": lambda: (df["t"] - df["d"]).dt.total_seconds(),
            "compare": lambda: (df["t"] - df["d"]) > pd.Timedelta("10D"),
        }[op]()
        return df.assign(x=made, days=(df["t"] - df["d"]).dt.days).sort_values("row")[["x", "days"]]

    both(world, table, apply)


REDUCTIONS = ["sum", "mean", "min", "max", "count", "nunique", "std", "var", "median", "any",
              "all", "prod", "sem"]  # fmt: skip


@family(pick(REDUCTIONS), pick(["i", "f", "g", "b", "n", "q", "y"]), st.booleans())
def test_reductions(world: World, table: pa.Table, func: str, column: str, filtered: bool) -> None:
    if func in {"prod", "any", "all", "sem"} and column in {"b", "g"}:
        column = "i"

    def apply(df: Any, _: Any) -> Any:
        df = df[df.i > 1] if filtered else df
        return getattr(df[column], func)()

    both(world, table, apply)


@family(pick(["min", "max", "count", "nunique"]), pick(["k", "t", "d", "z"]))
def test_reductions_of_strings_and_times(
    world: World, table: pa.Table, func: str, column: str
) -> None:
    if column == "k" and func in {"min", "max"}:
        func = "count"
    both(world, table, lambda df, _: getattr(df[column], func)())


AGGREGATES = ["sum", "mean", "min", "max", "count", "size", "nunique", "std", "var", "median",
              "first", "last", "any", "all"]  # fmt: skip


@family(pick(["k", "g", "f", "b", "d", "t", ODD, "n", "w", "y"]), pick(AGGREGATES),
        pick(AGGREGATES), pick(["i", "f", "g", "n", "q"]), st.booleans(),
        st.booleans())  # fmt: skip
def test_groups_with_named_aggregates(
    world: World, table: pa.Table, key: str, one: str, other: str, column: str, dropna: bool,
    as_index: bool,
) -> None:  # fmt: skip
    def apply(df: Any, _: Any) -> Any:
        groups = df.sort_values("row").groupby(key, dropna=dropna, as_index=as_index)
        return groups.agg(x=(column, one), y=("row", other))

    both(world, table, apply)


@family(
    pick([["k", "g"], ["b", "k"], ["g", "d"], [ODD, OTHER_ODD], ["n", "w"], ["k", "y"]]),
    st.integers(0, 10),
    st.booleans(),
)
def test_groups_by_several_keys(
    world: World, table: pa.Table, keys: list[str], which: int, dropna: bool
) -> None:
    def unstacked(df: Any, module: Any) -> Any:
        found = df.groupby(keys)["i"].sum().unstack()
        # With missing keys, pandas orders the columns by appearance and the client sorts them.
        return found.sort_index(axis=1) if module is pd else found

    def described(df: Any, module: Any) -> Any:
        # See findings/pandas-describes-groups-unlike-other-aggregates.sh.
        drops = dropna or not set(keys).isdisjoint(NULLABLE)
        rows = table.select(keys)
        if not len(rows.drop_null() if drops else rows):
            reject()
        found = df.groupby(keys, dropna=drops)["i"].describe()
        # If it has dropped a missing key, pandas can order the second key by appearance.
        return found.sort_index() if module is pd and drops else found

    def looked_up(df: Any) -> Any:
        labels = [one for one in table[keys[0]].to_pylist() if one is not None]
        return df.groupby(keys[0])["i"].sum().loc[labels[0]] if labels else 0

    def apply(df: Any, module: Any) -> Any:
        groups = df.groupby(keys, dropna=dropna)
        return [
            lambda: groups["i"].sum(),
            lambda: groups[["i", "f"]].agg(["sum", "mean"]),
            lambda: groups.agg({"f": "mean", "i": "max"}),
            lambda: groups.size(),
            lambda: groups[["f", "i"]].count().reset_index(),
            lambda: unstacked(df, module),
            lambda: df.sort_values("row").groupby(keys, dropna=dropna, sort=False)["i"].sum(),
            lambda: df.sort_values(["b", "row"], ascending=False).groupby(keys, sort=False).size(),
            lambda: described(df, module),
            lambda: groups["i"].value_counts(normalize=True).sort_index(),
            lambda: looked_up(df),
        ][which]()

    both(world, table, apply)


@family(pick(["k", "g", "b", "n", "w"]), pick(["sum", "mean", "max", "count", "std", "nunique"]),
        pick(["f", "n"]))  # fmt: skip
def test_values_of_groups_in_every_row(
    world: World, table: pa.Table, key: str, func: str, column: str
) -> None:
    if func == "nunique":
        func = "min"

    def apply(df: Any, _: Any) -> Any:
        x = df.groupby(key)[column].transform(func)
        out = df.assign(x=x, share=df["i"] / df.groupby(key)["i"].transform("sum"))
        return out[out["i"] > -3].sort_values("row")[["x", "share"]]

    both(world, table, apply)


@family(pick([["i", "row"], ["f", "row"], ["k", "row"], ["g", "i", "row"], ["t", "row"]]),
        st.booleans(), st.booleans(), pick(["first", "last"]), st.integers(0, 6),
        pick(["all", "head", "tail", "filter"]))  # fmt: skip
def test_order_and_ends(
    world: World, table: pa.Table, by: list[str], up: bool, up2: bool, na: str, n: int, end: str
) -> None:
    ups = [up, *[up2] * (len(by) - 1)]

    def apply(df: Any, _: Any) -> Any:
        out = df.sort_values(by, ascending=ups, na_position=na)
        out = out.head(n) if end == "head" else out.tail(n) if end == "tail" else out
        out = (
            out.head(5)[lambda x: x["i"] > 0]
            if end == "filter" and isinstance(out, pd.DataFrame)
            else out
        )
        if end == "filter" and not isinstance(out, pd.DataFrame):
            out = out.head(5)
            out = out[out["i"] > 0]
        return out[["row", "k"]]

    both(world, table, apply)


@family(pick(["k", "g", "f", "b", "i", "n", "q", "w", "y"]), st.integers(0, 5), st.booleans())
def test_distinct_values_and_counts(
    world: World, table: pa.Table, column: str, which: int, flag: bool
) -> None:
    def apply(df: Any, _: Any) -> Any:
        s = df[column]
        return [
            lambda: s.value_counts(dropna=flag),
            lambda: s.value_counts(normalize=True),
            lambda: s.nunique(dropna=flag),
            lambda: df[[column, "b"]].drop_duplicates(),
            lambda: df.drop_duplicates(subset=[column], keep="first" if flag else "last"),
            lambda: df.drop_duplicates(subset=[column, "b"], keep=False)[["row"]],
        ][which]()

    both(world, table, apply, ordered=False)


@family(pick(["inner", "left", "right", "outer"]), pick(["k", "g", "i", "f", "d", "n", "w"]),
        st.booleans(), tables(most=6))  # fmt: skip
def test_joins(
    world: World, table: pa.Table, how: str, key: str, renamed: bool, other: pa.Table
) -> None:
    right_pd = as_pandas(other)[[key, "row", "f" if key != "f" else "i", "y"]]
    ours_right = put(world, other, "u")[list(right_pd.columns)]

    def apply(df: Any, module: Any) -> Any:
        df = df if world.route == "memory" else df.drop(columns=["z"])
        right = right_pd if module is pd else ours_right
        if renamed:
            right = right.rename(columns={key: "key2"})
            return df[df.i > -5].merge(right, how=how, left_on=key, right_on="key2")
        return df.merge(right, how=how, on=key)

    theirs = apply(as_pandas(table), pd)
    scan = world.session._scans.get("u")
    ours_frame = put(world, table)
    if scan is not None:
        world.session._scans["u"] = scan
    same(apply(ours_frame, apd).compute(), theirs, ordered=False)


@family(st.integers(0, 2), pick(["i", "f", "g", "n", "q"]))
def test_concatenation_and_melting(world: World, table: pa.Table, which: int, column: str) -> None:
    def apply(df: Any, module: Any) -> Any:
        if which == 0:
            one, other = df[["k", column]], df[df.i > 0][["k", "b", "t"]]
            other = other.assign(b=other["b"].astype(int))
            one = one.assign(b=1)
            return module.concat([one, other], ignore_index=True)
        if which == 1:
            return module.melt(df, id_vars=["row", "k"], value_vars=["i", "f", column])
        return module.concat([df, df[df.i > 2]], ignore_index=True)[["row", column]]

    both(world, table, apply, ordered=False)


@family(pick(["shift", "diff", "pct_change", "cumsum", "cummax", "cummin", "cumprod"]),
        pick(["f", "g", "i", "n"]), pick([1, 2, -1]), pick([None, "k", "g", "n"]))  # fmt: skip
def test_neighbours_and_cumulatives(
    world: World, table: pa.Table, op: str, column: str, periods: int, by: str | None
) -> None:
    if op == "cumprod":
        column = "f"

    def apply(df: Any, _: Any) -> Any:
        df = df.sort_values("row")
        s = df[column] if by is None else df.groupby(by)[column]
        made = getattr(s, op)() if op.startswith("cum") else getattr(s, op)(periods)
        out = df.assign(x=made)
        return out[out["i"] > -6].sort_values("row")[["row", "x"]]

    both(world, table, apply)


@family(st.integers(0, 11), pick([["i", "f"], ["g", "i"], [ODD, "f"], ["n", "i"]]),
        pick([2, 0.5, -1]))  # fmt: skip
def test_every_column_on_its_own(
    world: World, table: pa.Table, which: int, columns: list[str], value: float
) -> None:
    # pandas cannot store a fraction in a nullable integer column.
    value = 2 if "n" in columns else value

    def apply(df: Any, _: Any) -> Any:
        df = df.sort_values("row")
        part = df[columns]
        return [
            lambda: part * value,
            lambda: value - part,
            lambda: part / part,
            lambda: (part > value).sum(),
            lambda: part == value,
            lambda: part.where(df.b, value),
            lambda: part.mask(part > value),
            lambda: part[part != value],
            lambda: part.clip(-1, value) if value > 0 else part.clip(value),
            lambda: part.isin([value, 1]),
            lambda: part.shift(1),
            lambda: part.cumsum(),
        ][which]()

    both(world, _tame(table), apply, ordered=which < 10)


@family(pick(["average", "min", "max", "first", "dense"]), pick(["f", "i", "g", "n"]),
        st.booleans(), st.booleans(), pick([None, "k"]))  # fmt: skip
def test_ranks(
    world: World, table: pa.Table, method: str, column: str, up: bool, pct: bool, by: str | None
) -> None:
    if by is not None and pct:
        pct = False

    def apply(df: Any, _: Any) -> Any:
        s = df[column] if by is None else df.groupby(by)[column]
        made = s.rank(method=method, ascending=up, pct=pct)
        return df.assign(x=made).sort_values("row")[["row", "x"]]

    both(world, table, apply)


@family(pick(["sum", "mean", "min", "max", "count", "std", "median"]), pick(["f", "i", "n"]),
        pick([1, 2, 3, 5]), pick([None, 0, 1, 2]), st.booleans(), st.booleans())  # fmt: skip
def test_moving_windows(
    world: World, table: pa.Table, func: str, column: str, size: int, least: int | None,
    expanding: bool, center: bool,
) -> None:  # fmt: skip
    least = min(least, size) if least is not None else None

    def apply(df: Any, _: Any) -> Any:
        s = df.sort_values("row")[column]
        if expanding:
            window = s.expanding(min_periods=least or 1)
        else:
            window = s.rolling(size, min_periods=least, center=center)
        return df.assign(x=getattr(window, func)()).sort_values("row")[["row", "x"]]

    both(world, _tame(table), apply)


def _tame(table: pa.Table) -> pa.Table:
    """Remove 1e10 from `table`, because pandas' running sums lose precision after it."""
    values = [v if v is None or abs(v) < 1e6 else 3.0 for v in table["f"].to_pylist()]
    return table.set_column(3, "f", pa.array(values, pa.float64()))


WINDOWED = ["sum", "mean", "min", "max", "count", "std", "median"]


@family(pick(WINDOWED), pick(["f", "i"]),
        pick(["7D", "1D", "36h", "20D", "1us", pd.Timedelta("5D")]),
        pick([None, 1, 2]), pick([None, "k", "g", ["b", "k"]]), pick(["t", "d", "z"]),
        st.integers(0, 3))  # fmt: skip
def test_windows_over_time(
    world: World, table: pa.Table, func: str, column: str, width: Any, least: int | None,
    by: Any, on: str, which: int,
) -> None:  # fmt: skip
    def apply(df: Any, _: Any) -> Any:
        df = df.dropna(subset=[on]).sort_values([on, "row"])
        if by is not None:
            if which == 0:
                moving = df.set_index(on).groupby(by)[column].rolling(width, min_periods=least)
            else:
                columns = column if which < 3 else [column, ODD]
                moving = df.groupby(by).rolling(width, on=on, min_periods=least)[columns]
            return getattr(moving, func)()
        if which == 0:
            return getattr(df.set_index(on)[column].rolling(width, min_periods=least), func)()
        if which == 1:
            return getattr(df[[on, column]].rolling(width, on=on, min_periods=least), func)()
        x = getattr(df.rolling(width, on=on, min_periods=least)[column], func)()
        out = df.assign(x=x)
        return out[out["i"] > -6].sort_values("row")[["row", "x"]]

    both(world, _tame(table), apply)


@family(pick(WINDOWED), pick(["f", "i"]), pick([1, 2, 3]), pick([None, 1, 2]),
        pick(["k", "g", ["b", "k"]]), st.integers(0, 3), st.booleans())  # fmt: skip
def test_windows_within_groups(
    world: World, table: pa.Table, func: str, column: str, size: int, least: int | None, by: Any,
    which: int, expanding: bool,
) -> None:  # fmt: skip
    least = min(least, size) if least is not None else None

    def apply(df: Any, module: Any) -> Any:
        df = df.sort_values("row")
        groups = df.groupby(by)
        chosen = groups[[column, ODD]] if which == 0 else groups[column]
        if which == 1:
            groups = df.groupby(by, dropna=False)[column]
            return df.assign(x=getattr(groups, "cumsum" if expanding else "rank")(),
                             y=groups.shift(size), z2=groups.transform("max"),
                             )[["row", "x", "y", "z2"]]  # fmt: skip
        moving = (
            chosen.expanding(min_periods=least or 1) if expanding
            else chosen.rolling(size, min_periods=least)
        )  # fmt: skip
        found = getattr(moving, func)()
        if which == 2:
            levels = 0 if isinstance(by, str) else list(range(len(by)))
            return df.assign(x=found.reset_index(level=levels, drop=True))[["row", "x"]]
        # Lazy rows have no row number, which pandas adds as the last index level.
        return found.reset_index(level=-1, drop=True) if module is pd else found

    both(world, _tame(table), apply)


@family(pick(["D", "6h", "W", "ME", "MS", "QE", "YE", "QS", "W-WED", "QS-FEB", "QE-JAN", "YS-MAR",
              "YE-MAR", "2D", "14D", "7h", "2W", "3W-WED", "2MS", "3ME", "2QE-JAN", "2YS"]),
        pick(["sum", "count", "mean", "max", "size"]),
        pick(["t", "d"]), st.booleans())  # fmt: skip
def test_bins_of_time(
    world: World, table: pa.Table, freq: str, func: str, on: str, grouper: bool
) -> None:
    if freq in {"6h", "7h"}:
        on = "t"
    unit = freq.lstrip("0123456789").partition("-")[0]

    def apply(df: Any, module: Any) -> Any:
        groups = (
            df.groupby(module.Grouper(key=on, freq=freq)) if grouper else df.resample(freq, on=on)
        )
        found = groups.size() if func == "size" else getattr(groups["i"], func)()
        if module is pd and len(found) > 1 and unit in {"W", "ME", "QE", "YE"}:
            # If the last row is on the last day of a period, pandas appends an empty bin and the
            # client does not.
            is_behind = found.index[-2] >= df[on].max().normalize()
            found = found.iloc[:-1] if is_behind else found
        return found

    both(world, table, apply)


@family(pick(["k", "g", "d", "n"]), pick(["b", "g", "k"]), pick(["sum", "mean", "count", "max"]),
        pick([None, 0]), st.booleans(), st.booleans(), least=1)  # fmt: skip
def test_pivots(
    world: World, table: pa.Table, index: str, columns: str, func: str, fill: Any, cross: bool,
    margins: bool,
) -> None:  # fmt: skip
    if index == columns:
        columns = "b"

    def apply(df: Any, module: Any) -> Any:
        if cross:
            return module.crosstab(df[index], df[columns], margins=margins)
        return df.pivot_table(
            values="i", index=index, columns=columns, aggfunc=func, fill_value=fill,
            margins=margins,
        )  # fmt: skip

    both(world, table, apply)


@pytest.mark.parametrize(
    "apply",
    [
        lambda df, _: df.pivot_table(values="i", index="g", columns="k", margins=True),
        lambda df, _: df.pivot_table(values=["i", "row"], index="g", columns="k", margins=True),
        lambda df, module: module.crosstab(df["g"], df["k"], margins=True),
    ],
)
def test_totals_of_a_pivot_whose_only_label_is_empty(apply: Callable[[Any, Any], Any]) -> None:
    world, table = World("memory", LocalTransport(), 1), table_of(0, 1)
    assert table["k"].to_pylist() == [""]
    with world.session:
        both(world, table, apply)


@pytest.mark.parametrize("column", ["w", "k", "n"])
def test_size_and_count_have_the_dtypes_of_pandas(column: str) -> None:
    world, table = World("memory", LocalTransport(), 1), table_of(0, 6)
    named = {"rows": (column, "size"), "known": (column, "count")}
    with world.session:
        ours = put(world, table).groupby("g").agg(**named).compute()
    assert [*ours.dtypes] == [*as_pandas(table).groupby("g").agg(**named).dtypes]


@pytest.mark.parametrize(("own", "other"), ["kw", "wk", "in", "ni", "by"])
def test_replacing_with_another_column_gives_the_dtype_of_pandas(own: str, other: str) -> None:
    def results(df: Any) -> list[Any]:
        column, value, test = df[own], df[other], df["row"] > 3
        return [
            column.where(test, value),
            column.fillna(value),
            column.combine_first(value),
            column.case_when([(test, value)]),
        ]

    world, table = World("memory", LocalTransport(), 1), table_of(0, 12)
    with world.session:
        ours = [one.compute().dtype for one in results(put(world, table))]
    assert ours == [one.dtype for one in results(as_pandas(table))]


@family(pick([[-8, -2, 0, 3, 8], [0, 1, 2], 3]), st.booleans(), pick([None, False]), st.booleans(),
        least=2)  # fmt: skip
def test_cuts(
    world: World, table: pa.Table, bins: Any, right: bool, labels: Any, grouped: bool
) -> None:
    if isinstance(bins, int) and len(set(table["i"].to_pylist())) < 2:
        bins = [0, 1, 2]

    def apply(df: Any, module: Any) -> Any:
        made = module.cut(df["i"], bins, right=right, labels=labels)
        if grouped:
            return df.assign(x=made).groupby("x")["i"].count()
        return df.assign(x=made).sort_values("row")[["row", "x"]]

    both(world, table, apply)


@family(st.integers(0, 6), pick(["i", "f", "g", "n", "q"]))
def test_summaries(world: World, table: pa.Table, which: int, column: str) -> None:
    def apply(df: Any, _: Any) -> Any:
        def extremes() -> Any:
            found = df.groupby("b")[column].sum()
            return [found.idxmax(), found.idxmin()] if table.num_rows else []

        return [
            extremes,
            lambda: df[["i", "f", "g", "n"]].describe(),
            lambda: df[column].describe(),
            lambda: df[["i", ODD]].corr(),
            lambda: df[column].quantile([0.1, 0.5, 0.75]),
            lambda: df[["i", column]].sum(),
            lambda: df[column].mode(),
        ][which]()

    both(world, _tame(table), apply)


steps = st.lists(
    pick(["filter", "assign", "sort", "head", "group", "window", "distinct", "merge", "rename"]),
    min_size=1, max_size=6,
)  # fmt: skip


@family(steps)
def test_pipelines(world: World, table: pa.Table, chosen: list[str]) -> None:
    def apply(df: Any, _: Any) -> Any:
        df = df[["k", "g", "i", "f", "row"]]
        for number, step in enumerate(chosen):
            # The query exceeds the gate's join limit.
            too_many = step == "merge" and chosen[:number].count("merge") >= 3
            df = df if too_many else _step(df, step)
        return df.sort_values(list(df.columns))

    both(world, table, apply, index=False)
    sql = world.transport.sent[-1]
    bound = re.search(r" LIMIT (\d+)$", sql)
    assert bound is not None
    assert int(bound[1]) <= 10_001
    if chosen[0] == "filter":
        assert 'WHERE t0."i" > (-4)' in sql, "a predicate on the scan must stay raw"


def _step(df: Any, step: str) -> Any:
    match step:
        case "filter":
            return df[(df["i"] > -4) & (df["k"] != "b")]
        case "assign":
            return df.assign(f=df["f"] + df["i"], g=df["i"] * 2)
        case "sort":
            return df.sort_values(["f", "i", "k", "row"], ascending=[False, True, True, True])
        case "head":
            return df.sort_values(["row", "i", "k", "g", "f"]).head(6)
        case "group":
            out = df.groupby("k").agg(
                g=("g", "max"), i=("i", "sum"), f=("f", "mean"), row=("row", "min")
            )
            return out.reset_index()
        case "window":
            out = df.sort_values(["row", "i", "k", "g", "f"])
            return out.assign(f=out["i"].cumsum() * 1.0)
        case "distinct":
            return df.drop_duplicates()
        case "merge":
            other = df.groupby("k").agg(other=("i", "max")).reset_index()
            return df.merge(other, on="k", how="left").drop(columns=["other"])
        case _:
            return df.rename(columns={"f": "F2"}).rename(columns={"F2": "f"})


def test_routes_answer_most_families(world: World) -> None:
    """Check, after all other tests, that no route passed by refusing everything."""
    if len({*world.answered, *world.refused}) < FAMILIES_AT_ENGINES + 8:
        pytest.skip("only some families were run")
    wanted = FAMILIES_AT_ENGINES if world.route != "memory" else FAMILIES_AT_ENGINES + 8
    assert len(world.answered) >= wanted, dict(world.refused)
