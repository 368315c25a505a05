"""Random statements that join, group and partition by a distribution key, or narrowly fail to."""

from __future__ import annotations

import itertools
import random
from typing import Final

KEYED_TABLES: Final = {
    # The keys have different widths, NULLs, negative values and one very frequent value.
    "visits": """SELECT CASE WHEN i % 3 = 0 THEN 5 WHEN i % 11 > 0 THEN i * 7 % 23 - 9 END::INTEGER
        AS k, (i * 5 % 7 - 2)::INTEGER AS j, i AS v FROM range(45) t(i)""",
    "orders": """SELECT CASE WHEN i % 7 > 0 THEN i * 5 % 19 - 6 END::BIGINT AS k,
        nullif(i % 5, 3)::INTEGER AS j, i * 3 AS v FROM range(25) t(i)""",
    "users": """SELECT nullif(i - 4, 7)::INTEGER AS k, (i % 4)::INTEGER AS j, i % 6 AS v
        FROM range(14) t(i)""",
    "plans": "SELECT (i * 2 - 3)::INTEGER AS k, (i % 3)::INTEGER AS j, i AS v FROM range(9) t(i)",
    "kinds": "SELECT nullif(i, 3)::INTEGER AS k, (i % 3)::INTEGER AS j, i AS v FROM range(7) t(i)",
    "loose": "SELECT (i % 9 - 2)::INTEGER AS k, (i % 2)::INTEGER AS j, i AS v FROM range(12) t(i)",
}
"""Every table has the columns `k`, `j` and `v`. Only the key of `plans` has no NULLs."""
KEYS: Final = dict.fromkeys(["visits", "orders", "users", "plans"], "k")
REPLICATED: Final = frozenset(["kinds"])
_JOINS: Final = ("JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "SEMI JOIN",
    "ANTI JOIN", ",")  # fmt: skip


class KeyedQueryWriter:
    """Writes statements whose results are unique up to the order of their rows."""

    def __init__(self, seed: object) -> None:
        self._rng = random.Random(str(seed))
        self._numbers = itertools.count()
        self._ctes: list[str] = []

    def query(self) -> str:
        """Return a statement on `KEYED_TABLES`."""
        self._ctes, definitions = [], []
        for number in range(self._rng.choice([0, 0, 1, 2])):
            hint = self._rng.choice(["", "", "MATERIALIZED "])
            definitions.append(f"c{number}(k, j, v) AS {hint}({self._relation(1)})")
            self._ctes += [f"c{number}"] * 3
        body = self._total() if self._chance(0.6) else self._relation(2)
        return f"WITH {', '.join(definitions)} {body}" if definitions else body

    def query_of_replicated_table(self) -> str:
        """Return a statement in which a replicated table has an outer join or a subquery."""
        self._ctes, choice = [], self._rng.choice
        start = f"WITH c0(k, j, v) AS ({self._relation(0)}) SELECT"
        self._ctes = ["c0"]
        aliases, source = self._source(0)
        one = choice(aliases)
        if self._chance(0.4):
            inner = f"{source} {'AND' if 'WHERE' in source else 'WHERE'} {self._match(one)}"
            value = choice([
                f"(SELECT {self._measures(aliases, 1)} {inner})",
                f"(SELECT count(*) {inner} HAVING max({one}.v) > 9)",
                f"(SELECT count(*) AS n {inner} GROUP BY {one}.j ORDER BY n LIMIT 1)",
                f"EXISTS (SELECT * {inner})",
                f"r.j IN (SELECT {one}.j {inner})",
            ])  # fmt: skip
            return f"{start} r.v, {value} AS m FROM kinds AS r"
        (one, item), (other, later) = self._item(1), self._item(0)
        on = choice([f"ON {self._match(one)}"] * 3 + ["USING (k)", "USING (j)"])
        source = choice([
            f"kinds AS r LEFT JOIN {item} {on}",
            f"kinds AS r LEFT JOIN {item} {on}",
            f"kinds AS q JOIN kinds AS r USING (j, k) LEFT JOIN {item} {on}",
            f"{item} RIGHT JOIN kinds AS r {on}",
        ])  # fmt: skip
        if self._chance(0.3):
            join = choice(["LEFT JOIN", "LEFT JOIN", "JOIN"])
            source += f" {join} {later} ON {self._key(['r', one])} = {self._key([other])}"
        if self._chance(0.4):
            conditions = ["r.v > 1", f"{one}.v > 9", f"{one}.j IS NULL", f"{one}.j = 1 OR r.j = 1"]
            source += f" WHERE {choice([*conditions, self._condition(['r', one], 0)])}"
        by = choice(["r.k", "r.j", "r.k, r.j", f"{one}.j", "", ""])
        items = f"{by}{', ' * bool(by)}{self._measures(['r', one, one], self._rng.randint(1, 3))}"
        group = choice(["{}", "{}", "ROLLUP ({})"]).format(by)
        limit = choice(["", "", " ORDER BY m0 DESC, r.k LIMIT 2"]) * (group == "r.k")
        return f"{start} {items} FROM {source}" + f" GROUP BY {group}{limit}" * bool(by)

    def _match(self, alias: str) -> str:
        return self._rng.choice([
            f"{alias}.k = r.k",
            f"{alias}.j = r.j",
            f"{alias}.j = r.k AND {alias}.v > 20",
            f"{alias}.k = r.k AND r.j > 0",
            f"{alias}.v % 9 BETWEEN r.v + 4 AND r.v + 5",
            f"{alias}.j + r.j = 5",
            f"{alias}.k IS NOT DISTINCT FROM r.k",
        ])  # fmt: skip

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _key(self, aliases: list[str]) -> str:
        return f"{self._rng.choice(aliases)}.{'k' if self._chance(0.88) else 'j'}"

    def _total(self) -> str:
        aliases, source = self._source(2)
        items, by = (
            self._measures(aliases, self._rng.randint(1, 3)),
            f"{self._rng.choice(aliases)}.j",
        )
        group = self._rng.choice(["", "{}", "{}", "ROLLUP ({})"]).format(by)
        return (
            f"SELECT {by}, {items} {source} GROUP BY {group}"
            if group
            else f"SELECT {items} {source}"
        )

    def _measures(self, aliases: list[str], count: int) -> str:
        key, one = self._key(aliases), self._rng.choice(aliases)
        measures = [
            "count(*)",
            f"sum({one}.v)",
            f"count(DISTINCT {key})",
            f"count(DISTINCT {key}) FILTER (WHERE {one}.v % 2 = 0)",
            f"count(DISTINCT CASE WHEN {one}.j > 0 THEN {key} END)",
            f"count(DISTINCT CASE WHEN {one}.j > 0 THEN {key} ELSE 1 END)",
            f"count(DISTINCT ({key}, {one}.j))",
            f"count(DISTINCT {one}.v)",
            f"sum(DISTINCT {key})",
            f"count(*) FILTER (WHERE {self._condition(aliases, 0)})",
            f"avg({one}.v) + (SELECT count(*) FROM users)",
            f"regr_count({one}.v, {one}.j)",
        ]
        chosen = self._rng.sample(measures, count)
        return ", ".join(f"{sql} AS m{number}" for number, sql in enumerate(chosen))

    def _relation(self, depth: int) -> str:
        """Return a query with the columns `k`, `j` and `v`."""
        if depth and self._chance(0.12):
            operator = self._rng.choice(["UNION ALL", "UNION", "EXCEPT", "INTERSECT"])
            return f"({self._relation(depth - 1)}) {operator} ({self._relation(depth - 1)})"
        aliases, source = self._source(depth)
        key, by, one = self._key(aliases), self._key(aliases), self._rng.choice(aliases)
        head, window = f"SELECT {key} AS k, {one}.j AS j", f"PARTITION BY {by} ORDER BY {one}.v"
        return self._rng.choice([
            f"{head}, {one}.v AS v {source}",
            f"{head}, {one}.v AS v {source} OFFSET 0",
            f"{head}, {one}.v AS v {source} ORDER BY 3",
            f"SELECT * FROM (WITH own AS ({head}, {one}.v AS v {source}) SELECT * FROM own)",
            f"{head}, {one}.v AS v {source} ORDER BY ALL LIMIT 9",
            f"{head}, sum({one}.v) AS v {source} GROUP BY 1, 2",
            f"{head}, count(*) AS v {source} GROUP BY ALL HAVING count(*) > 1",
            f"{head}, count(*) AS v {source} GROUP BY ROLLUP ({key}, {one}.j)",
            f"{head}, rank() OVER ({window}) AS v {source}",
            f"{head}, sum({one}.v) OVER w AS v {source} WINDOW w AS ({window})",
            f"{head}, {one}.v AS v {source} QUALIFY rank() OVER ({window}) < 3",
            f"{head}, ({self._correlated('max({}.v)', aliases)}) AS v {source}",
            f"SELECT DISTINCT {key} AS k, {one}.j AS j, 1 AS v {source}",
            f"SELECT {one}.j AS k, {key} AS j, {one}.v AS v {source}",
            f"SELECT min({key}) AS k, 1 AS j, count(*) AS v {source}",
        ])  # fmt: skip

    def _item(self, depth: int) -> tuple[str, str]:
        alias = f"t{next(self._numbers)}"
        if depth and self._chance(0.3):
            return alias, f"({self._relation(depth - 1)}) AS {alias}"
        return alias, f"{self._rng.choice([*KEYS, *KEYS, *KEYED_TABLES, *self._ctes])} AS {alias}"

    def _source(self, depth: int) -> tuple[list[str], str]:
        alias, sql = self._item(depth)
        aliases, conditions, joinable = [alias], [], [alias]
        for _ in range(self._rng.choice([0, 1, 1, 2])):
            (alias, item), join = self._item(depth), self._rng.choice(_JOINS)
            if join == ",":
                conditions.append(f"{self._key(aliases)} = {self._key([alias])}")
                sql, joinable = f"{sql}, {item}", []
            elif len(aliases) == 1 and self._chance(0.25):
                sql += f" {join} {item} USING (k)"
            else:
                more = f" AND {alias}.v % 3 > 0" * self._chance(0.3)
                sql += f" {join} {item} ON {self._key(joinable)} = {self._key([alias])}{more}"
            if join not in {"SEMI JOIN", "ANTI JOIN"}:
                aliases, joinable = [*aliases, alias], [*joinable, alias]
        if self._chance(0.4):
            conditions.append(self._condition(aliases, depth))
        return aliases, f"FROM {sql}" + " WHERE " * bool(conditions) + " AND ".join(conditions)

    def _condition(self, aliases: list[str], depth: int) -> str:
        key, (alias, item) = self._key(aliases), self._item(max(depth - 1, 0))
        listed = f"(SELECT {self._key([alias])} FROM {item} WHERE {alias}.v % 4 < 2)"
        return self._rng.choice([
            f"{key} = {self._rng.randint(-3, 6)}",
            f"{key} IN (-2, 5, 6)",
            f"{key} IS NULL",
            f"{key} IN {listed}",
            f"{key} NOT IN {listed}",
            f"({key} IN {listed}) IS NOT FALSE",
            f"({key} IN {listed} OR {key} = 1)",
            f"({key}, 1) IN (SELECT {self._key([alias])}, {alias}.j FROM {item})",
            f"EXISTS ({self._correlated('{}.v', aliases)})",
            f"NOT EXISTS ({self._correlated('{}.v', aliases)})",
            f"2 > ({self._correlated('count({}.v)', aliases)})",
        ])  # fmt: skip

    def _correlated(self, value: str, aliases: list[str]) -> str:
        alias, item = self._item(0)
        operator = self._rng.choice(["AND", "AND", "AND", "OR"])
        equality = f"{self._key([alias])} = {self._key(aliases)}"
        where = f"{equality} {operator} {alias}.v % 5 = 1"
        return f"SELECT {value.format(alias)} FROM {item} WHERE {where}"
