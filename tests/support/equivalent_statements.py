"""Random dashboard statements on the tables of `planning_gateway`, each in equivalent spellings."""

from __future__ import annotations

import datetime as dt
import random
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass, replace
from typing import Final

from planning_gateway import NOW

DIALECTS: Final = ("duckdb", "postgres", "mysql")
_DUCKDB, _NOT_MYSQL = DIALECTS[:1], DIALECTS[:2]
VARIATIONS: Final = {
    "cast operator": _NOT_MYSQL,
    "parentheses around columns": DIALECTS,
    "parentheses around calls": DIALECTS,
    "parentheses around conditions": DIALECTS,
    "parentheses around constants": DIALECTS,
    "table alias": DIALECTS,
    "qualified columns": DIALECTS,
    "qualified table": _DUCKDB,
    "quoted names": DIALECTS,
    "uppercase names": DIALECTS,
    "no result aliases": DIALECTS,
    "comments": DIALECTS,
    "reversed conditions": DIALECTS,
    "swapped comparisons": DIALECTS,
    "swapped factors": DIALECTS,
    "negated comparisons": DIALECTS,
    "BETWEEN": DIALECTS,
    "inclusive end": DIALECTS,
    "OR for IN": DIALECTS,
    "count(1)": DIALECTS,
    "sum for count": DIALECTS,
    "FILTER for CASE": _NOT_MYSQL,
    "condition = TRUE": DIALECTS,
    "condition IS TRUE": DIALECTS,
    "ifnull": ("duckdb", "mysql"),
    "function for extract": DIALECTS,
    "date as string": DIALECTS,
    "date as cast": DIALECTS,
    "date as timestamp": DIALECTS,
    "date plus days": _NOT_MYSQL,
    "date plus interval": DIALECTS,
    "date from parts": _NOT_MYSQL,
    "date from current_date": DIALECTS,
    "date from now()": DIALECTS,
    "group by position": DIALECTS,
    "group by alias": DIALECTS,
    "group by all": _DUCKDB,
    "order by position": DIALECTS,
    "order by alias": DIALECTS,
    "join with USING": DIALECTS,
    "join in WHERE": DIALECTS,
    "join as in Power BI": DIALECTS,
    "join in parentheses": DIALECTS,
    "dimension table first": DIALECTS,
    "table in a subquery": DIALECTS,
    "table in a CTE": DIALECTS,
    "EXCLUDE in a subquery": _DUCKDB,
    "columns renamed by a subquery": DIALECTS,
    "filter in a subquery": DIALECTS,
}
"""The ways to vary a statement without changing its rows, and the dialects that have them."""
_WRAPPING: Final = frozenset(name for name in VARIATIONS if name.endswith(("subquery", "CTE")))
_RENAMED: Final = {
    "sales": {"sold": "day_sold", "price": "quantity", "quantity": "price", "region": "area"},
    "requests": {"started": "event_time", "bytes": "size_in_bytes", "status": "http_status"},
}
_UNCHANGED: Final = {
    "sales": ("id", "store", "product", "discount"),
    "requests": ("service", "latency", "visitor"),
}
_MIRRORED: Final = {"=": "=", "<>": "<>", "<": ">", ">": "<", "<=": ">=", ">=": "<="}
_NEGATED: Final = {"=": "<>", "<>": "=", "<": ">=", ">": "<=", "<=": ">", ">=": "<"}


@dataclass(frozen=True)
class Writer:
    """Writes the expressions of a statement on `table` in one dialect, with some variations."""

    table: str
    dialect: str
    variations: Set[str]

    def has(self, variation: str) -> bool:
        return variation in self.variations and self.dialect in VARIATIONS[variation]

    def _enclosed(self, kind: str, text: str) -> str:
        return f"({text})" if self.has(f"parentheses around {kind}") else text

    def name(self, name: str) -> str:
        if self.has("quoted names"):
            return f"`{name}`" if self.dialect == "mysql" else f'"{name}"'
        return name.upper() if self.has("uppercase names") else name

    def source(self, table: str) -> str:
        name = ("acme." if self.has("qualified table") else "") + self.name(table)
        return f"{name} AS {table[0]}" if self.has("table alias") else name

    def qualified(self, table: str, column: str) -> str:
        return f"{table[0] if self.has('table alias') else self.name(table)}.{self.name(column)}"

    def wrapped(self, conditions: Sequence[Expression]) -> tuple[str, str]:
        """Return the WITH clause, if any, and the source that wraps the table in a SELECT."""
        inner, items = replace(self, variations=self.variations - _WRAPPING), ["*"]
        if self.has("EXCLUDE in a subquery") and self.table == "sales":
            items = ["* EXCLUDE (note)"]
        if self.has("columns renamed by a subquery"):
            names = _RENAMED[self.table].items()
            items = [f"{inner.column(old)} AS {self.name(new)}" for old, new in names]
            items += map(inner.column, _UNCHANGED[self.table])
        query = f"SELECT {', '.join(items)} FROM {self.source(self.table)}"
        query += f" WHERE {conditions[0](inner)}" if conditions else ""
        alias = self.table[0] if self.has("table alias") else self.name(self.table)
        if self.has("table in a CTE"):
            return f"WITH wrapped AS ({query})", f"wrapped AS {alias}"
        return "", f"({query}) AS {alias}"

    def column(self, name: str) -> str:
        if self.has("columns renamed by a subquery"):
            name = _RENAMED[self.table].get(name, name)
        if self.has("table alias") or self.has("qualified columns"):
            table = "products" if name == "category" else self.table
            return self._enclosed("columns", self.qualified(table, name))
        return self._enclosed("columns", self.name(name))

    def constant(self, value: object) -> str:
        return self._enclosed("constants", repr(value))

    def call(self, function: str, *arguments: str) -> str:
        function = function.upper() if self.has("uppercase names") else function
        return self._enclosed("calls", f"{function}({', '.join(arguments)})")

    def of(self, function: str, column: str) -> str:
        return self.call(function, self.column(column))

    def cast(self, value: str, kind: str) -> str:
        if self.dialect == "postgres":
            kind = kind.replace("DOUBLE", "DOUBLE PRECISION")
        if self.dialect == "mysql":
            kind = kind.replace("TIMESTAMP", "DATETIME")
        return f"{value}::{kind}" if self.has("cast operator") else f"CAST({value} AS {kind})"

    def times(self, left: str, right: str) -> str:
        return f"{right} * {left}" if self.has("swapped factors") else f"{left} * {right}"

    def or_zero(self, column: str) -> str:
        return self.call("ifnull" if self.has("ifnull") else "coalesce", self.column(column), "0")

    def part(self, unit: str, column: str) -> str:
        if not self.has("function for extract"):
            return self.call("extract", f"{unit} FROM {self.column(column)}")
        if self.dialect == "postgres":
            return self.call("date_part", f"'{unit}'", self.column(column))
        return self.of(unit, column)

    def start_of(self, unit: str, column: str) -> str:
        """Return the first day of the column's day or month."""
        value = self.column(column)
        if unit == "day":
            return self.cast(value, "DATE")
        if self.dialect == "mysql":
            return self.cast(self.call("date_format", value, "'%Y-%m-01'"), "DATE")
        return self.cast(self.call("date_trunc", f"'{unit}'", value), "DATE")

    def count_rows(self) -> str:
        return self.call("count", "1" if self.has("count(1)") else "*")

    def count_values(self, column: str) -> str:
        if self.has("sum for count"):
            return self.call(
                "sum", f"CASE WHEN {self.column(column)} IS NOT NULL THEN 1 ELSE 0 END"
            )
        return self.of("count", column)

    def count_where(self, condition: str) -> str:
        for variation in ("condition = TRUE", "condition IS TRUE"):
            if self.has(variation):
                condition = variation.replace("condition", f"({condition})")
        if self.has("FILTER for CASE"):
            return self._enclosed("calls", f"count(*) FILTER (WHERE {condition})")
        return self.call("count", f"CASE WHEN {condition} THEN 1 END")

    def compare(self, left: str, operator: str, right: str) -> str:
        if self.has("swapped comparisons"):
            left, operator, right = right, _MIRRORED[operator], left
        if self.has("negated comparisons"):
            return self._enclosed("conditions", f"NOT ({left} {_NEGATED[operator]} {right})")
        return self._enclosed("conditions", f"{left} {operator} {right}")

    def equal_keys(self, left: str, right: str) -> str:
        if not self.has("join as in Power BI"):
            return self.compare(left, "=", right)
        sql = self.compare(self.cast(left, "DECIMAL(12, 0)"), "=", right)
        return f"({sql} OR {left} IS NULL AND {right} IS NULL)"

    def test(self, column: str, operator: str, value: object) -> str:
        return self.compare(self.column(column), operator, self.constant(value))

    def all_of(self, conditions: Sequence[str]) -> str:
        return " AND ".join(conditions[:: -1 if self.has("reversed conditions") else 1])

    def one_of(self, column: str, *values: object) -> str:
        if self.has("OR for IN"):
            return f"({' OR '.join(self.test(column, '=', value) for value in values)})"
        listed = ", ".join(map(self.constant, values))
        return self._enclosed("conditions", f"{self.column(column)} IN ({listed})")

    def within(self, value: str, low: str, high: str) -> str:
        if self.has("BETWEEN"):
            return self._enclosed("conditions", f"{value} BETWEEN {low} AND {high}")
        return self.all_of([self.compare(value, ">=", low), self.compare(value, "<=", high)])

    def period(self, column: str, first: dt.date, end: dt.date | None, is_date: bool) -> str:
        """Return a condition for the days from `first` until the day before `end`."""
        value, start = self.column(column), self._date(first)
        if end is None:
            return self.compare(value, ">=", start)
        if is_date and (self.has("inclusive end") or self.has("BETWEEN")):
            return self.within(value, start, self._date(end - dt.timedelta(days=1)))
        return self.all_of(
            [self.compare(value, ">=", start), self.compare(value, "<", self._date(end))]
        )

    def _date(self, day: dt.date) -> str:
        earlier, age = day - dt.timedelta(days=134), (NOW.date() - day).days
        today = "DATE(now())" if self.dialect == "mysql" else "date_trunc('day', now())"
        spellings = {
            "date as string": f"'{day}'",
            "date as cast": self.cast(f"'{day}'", "DATE"),
            "date as timestamp": f"TIMESTAMP '{day} 00:00:00'",
            "date plus days": f"DATE '{earlier}' + 134",
            "date plus interval": f"DATE '{earlier}' + {self._days(134)}",
            "date from parts": f"make_date({day.year}, {day.month}, {day.day})",
            "date from current_date": f"current_date - {self._days(age)}",
            "date from now()": f"{today} - {self._days(age)}",
        }
        chosen = (text for variation, text in spellings.items() if self.has(variation))
        return self._enclosed("constants", next(chosen, f"DATE '{day}'"))

    def _days(self, count: int) -> str:
        return f"INTERVAL {count} DAY" if self.dialect == "mysql" else f"INTERVAL '{count} days'"


Expression = Callable[[Writer], str]


@dataclass(frozen=True)
class Subject:
    """A table, and the expressions from which its statements are assembled."""

    table: str
    time: str
    is_date: bool
    days: Sequence[dt.date]
    """The days on which periods start and end."""
    rollups: Sequence[str]
    keys: Sequence[Expression]
    measures: Sequence[Expression]
    filters: Sequence[Expression]


def _category(w: Writer) -> str:
    return w.column("category")


def _total(w: Writer) -> str:
    return f"sum({w.of('sum', 'price')}) OVER ()"


SUBJECTS: Final = (
    Subject(
        table="sales",
        time="sold",
        is_date=True,
        days=[dt.date(2024, month, day) for month in (1, 2, 3, 4) for day in (1, 1, 12)],
        rollups=(
            "monthly: date_trunc('month', sold), store, product; count(*), sum(price)",
            (
                "joined: sold, region, products[product = product].category; sum(price), "
                "avg(price), count(discount), max(quantity), sum(price * quantity)"
            ),
            (
                "daily: sold, region, store; count(*), sum(price), sum(quantity), avg(price), "
                "count(discount), max(quantity), sum(price * quantity)"
            ),
        ),
        keys=(
            lambda w: w.column("region"),
            lambda w: w.column("store"),
            lambda w: w.column("sold"),
            lambda w: w.column("quantity"),
            lambda w: w.start_of("month", "sold"),
            lambda w: w.part("year", "sold"),
            _category,
        ),
        measures=(
            Writer.count_rows,
            lambda w: w.of("sum", "price"),
            lambda w: w.of("avg", "price"),
            lambda w: w.of("max", "quantity"),
            lambda w: w.count_values("discount"),
            lambda w: w.cast(w.of("sum", "quantity"), "DOUBLE"),
            lambda w: w.call("sum", w.times(w.column("price"), w.column("quantity"))),
            lambda w: w.call("round", f"{w.of('sum', 'price')} / {w.count_rows()}", "1"),
            lambda w: w.call("avg", w.or_zero("discount")),
            _total,
            lambda w: w.call("count", f"DISTINCT {w.column('store')}"),
        ),
        filters=(
            lambda w: w.test("region", "=", "east"),
            lambda w: w.one_of("region", "east", "west"),
            lambda w: w.test("store", "<>", 2),
            lambda w: w.within(w.column("id"), w.constant(2000), w.constant(7000)),
        ),
    ),
    Subject(
        table="requests",
        time="started",
        is_date=False,
        days=[dt.date(2024, 4, day) for day in (17, 18, 19, 20)],
        rollups=(
            (
                "hourly: date_trunc('hour', started), service; count(*), count(bytes), sum(bytes), "
                "avg(latency), min(latency), sum(coalesce(bytes, 0)), "
                "count(CASE WHEN status = 500 THEN 1 END), "
                "count(CASE WHEN latency > 8 THEN 1 END), "
                "count(CASE WHEN bytes BETWEEN 10 AND 500 THEN 1 END)"
            ),
        ),
        keys=(
            lambda w: w.column("service"),
            lambda w: w.column("status"),
            lambda w: w.start_of("day", "started"),
            lambda w: w.start_of("month", "started"),
            lambda w: w.part("hour", "started"),
        ),
        measures=(
            Writer.count_rows,
            lambda w: w.of("avg", "latency"),
            lambda w: w.of("min", "latency"),
            lambda w: w.count_values("bytes"),
            lambda w: w.count_where(w.test("status", "=", 500)),
            lambda w: w.count_where(w.test("latency", ">", 8)),
            lambda w: w.count_where(w.within(w.column("bytes"), w.constant(10), w.constant(500))),
            lambda w: w.call("sum", w.or_zero("bytes")),
            lambda w: w.times(w.cast(w.of("sum", "bytes"), "DOUBLE"), w.constant(8)),
            lambda w: w.call("sum", w.cast(w.column("visitor"), "DOUBLE")),
            lambda w: w.call("count", f"DISTINCT {w.column('visitor')}"),
        ),
        filters=(
            lambda w: w.one_of("service", 0, 2),
            lambda w: w.within(w.column("service"), w.constant(1), w.constant(2)),
            lambda w: w.test("latency", ">", 2.5),
        ),
    ),
)


@dataclass(frozen=True)
class Statement:
    subject: Subject
    keys: Sequence[Expression]
    measures: Sequence[Expression]
    filters: Sequence[Expression]
    has_having: bool
    limit: int | None

    def text(self, dialect: str, variations: Set[str] = frozenset()) -> str:
        if not self.keys:  # Over no rows, a sum is NULL and a count is 0.
            variations = variations - {"sum for count"}
        w = Writer(self.subject.table, dialect, variations)
        items = [item(w) for item in (*self.keys, *self.measures)]
        has_aliases = not w.has("no result aliases")

        def references(clause: str, indexes: Sequence[int]) -> str:
            if w.has(f"{clause} by position"):
                return ", ".join(str(index + 1) for index in indexes)
            is_named = has_aliases and w.has(f"{clause} by alias")
            return ", ".join(w.name(f"r{index}") if is_named else items[index] for index in indexes)

        named = (f"{item} AS {w.name(f'r{index}')}" for index, item in enumerate(items))
        inside = self.filters[: w.has("filter in a subquery")]
        with_, source = w.wrapped(inside) if variations & _WRAPPING else ("", w.source(w.table))
        conditions = [condition(w) for condition in self.filters[len(inside) :]]
        if _category in self.keys:
            on = w.equal_keys(w.qualified(w.table, "product"), w.qualified("products", "product"))
            other = w.source("products")
            if w.has("dimension table first"):
                source, other = other, source
            if w.has("join in WHERE"):
                source, conditions = f"{source}, {other}", [on, *conditions]
            else:
                on = "USING (product)" if w.has("join with USING") else f"ON {on}"
                source += f" JOIN {other} {on}"
                source = f"({source})" if w.has("join in parentheses") else source
        clauses = [f"SELECT {', '.join(named if has_aliases else items)}", f"FROM {source}"]
        if with_:
            clauses.insert(0, with_)
        if conditions:
            clauses.append(f"WHERE {w.all_of(conditions)}")
        if keys := range(len(self.keys)):
            clauses.append(
                f"GROUP BY {'ALL' if w.has('group by all') else references('group', keys)}"
            )
            if self.has_having and self.measures[-1] is not _total:
                tests = [w.compare(value, ">", "0") for value in (items[-1], w.count_rows())]
                clauses.append(f"HAVING {w.all_of(tests)}")
            if self.limit:
                order = references("order", [len(items) - 1, *keys])
                clauses.append(f"ORDER BY {order} LIMIT {self.limit}")
        return (" /* it's a tile */ -- 1 of 2\n" if w.has("comments") else " ").join(clauses)


def random_variations(rng: random.Random) -> set[str]:
    """Return a third of the variations, with one spelling of dates."""
    dates = [name for name in VARIATIONS if name.startswith("date ")]
    others = {name for name in VARIATIONS if name not in dates and rng.random() < 1 / 3}
    return {*(others if rng.random() < 1 / 2 else others - _WRAPPING), rng.choice(dates)}


def random_statement(rng: random.Random, subject: Subject) -> Statement:
    """Return a statement that a dashboard could send."""
    filters = rng.sample(subject.filters, rng.choice([0, 1, 1]))
    if rng.random() < 0.8:
        first, end = sorted(rng.sample(subject.days, 2))
        last = end if first < end and rng.random() < 0.7 else None
        filters.append(lambda w: w.period(subject.time, first, last, subject.is_date))
    return Statement(
        subject=subject,
        keys=rng.sample(subject.keys, rng.choice([0, 1, 1, 1, 2])),
        measures=rng.sample(subject.measures, rng.choice([1, 1, 2])),
        filters=filters,
        has_having=rng.random() < 0.3,
        limit=rng.choice([None, 5]),
    )
