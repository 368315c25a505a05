"""Removes the joins with dimension tables from a SELECT, so that it can read their attributes.

    SELECT region, sum(price) FROM sales JOIN stores ON store = id GROUP BY region

becomes a SELECT on a *denormalized* table, which has the attributes as further columns:

    SELECT "stores[id = store].region" AS region, sum(price) FROM sales
    WHERE "stores[id = store]" GROUP BY "stores[id = store].region"

The denormalized table does not exist, so the new statement can run only on a rollup. If the build
of that rollup has proven that the key is unique, two more kinds of joins can be removed:

    store IN (SELECT id FROM stores WHERE c)   becomes   "stores[id = store]" AND c
    LEFT JOIN stores ON store = id AND c       makes each column   CASE WHEN c THEN column END
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain, islice, takewhile
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.errors import QueryError
from accel_dask.model.datasets.attributes import (
    MIN_KEY_SHARE,
    Attribute,
    attribute_of,
    can_join,
    columns_through,
)
from accel_dask.model.datasets.snapshot import Column
from accel_dask.model.names import folded
from accel_dask.model.routing import DatasetRoute
from accel_dask.model.tenant import Quota
from accel_dask.query_planner.prune.bounds import bounds_of, set_joined_bounds
from accel_dask.query_planner.rollup.aggregates import qualified
from accel_dask.query_planner.rollup.match import NoMatch, RollupMatch
from accel_dask.query_planner.rollup.semi_joins import SemiJoin, semi_joins_of
from accel_dask.sql.bind.resolve import bound
from accel_dask.sql.bind.scopes import Names, SelectScope
from accel_dask.sql.bind.sources import Key
from accel_dask.sql.calls import calls_in
from accel_dask.sql.compose import Sql, concatenated, joined
from accel_dask.sql.frontends.duckdb.implicit_names import is_part_of_name, is_unnamed_field
from accel_dask.sql.frontends.duckdb.parameters import rewritten
from accel_dask.sql.functions.table import CLOCK_WORDS, SESSION_WORDS
from accel_dask.sql.nodes import (
    clauses_of,
    conditions_of,
    has_only,
    is_joined_list,
    own_nodes,
    own_select,
    unparenthesized,
)
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.rewrites.inlining import (
    Inputs,
    outer_sort_keys,
    where_edits,
    where_offset,
)
from accel_dask.sql.rewrites.pull_up import Unsafe, name_edits, replacing, require, required_span
from accel_dask.sql.tree import MAX_TEXT_BYTES, Edit
from accel_dask.sql.types import Type

TableColumn = tuple[int, str]
"""The index of a table in its statement, and the name of one of its columns."""

_MAX_EQUALITIES: Final = 48
"""Further equalities count as ordinary conditions. Finding the joins takes quadratic time."""
_FILTERS: Final = (exp.Join, exp.Where)
_NOT_MOVABLE: Final = (exp.Dot, exp.Lambda, exp.Query, exp.Window)
_JOIN_TYPES: Final = frozenset(
    [("", ""), ("", "INNER"), ("", "CROSS"), ("", "OUTER"), ("LEFT", ""), ("LEFT", "OUTER")]
)


class _Equality(NamedTuple):
    """Two columns that a join compares, in a condition or through USING."""

    columns: tuple[TableColumn, TableColumn]
    condition: exp.Expr | None
    clause: exp.Expr
    """The JOIN or WHERE that has the comparison, or the `SemiJoin.test`."""
    matches_nulls: bool = False


class _Join(NamedTuple):
    """How a dimension table is joined with the fact table, or with another dimension table."""

    flag: Attribute
    foreign_key: TableColumn
    condition: exp.Expr | None
    is_inner: bool
    residual: Sequence[exp.Expr] = ()
    """The further conditions of a left join or a semi join, which a matching row must satisfy."""
    matches_nulls: bool = False
    """Whether NULL equals NULL in `condition`. It then means `=` only if the key has no NULLs."""


class Denormalized(NamedTuple):
    """A statement from which the joins with some dimension tables have been removed."""

    names: Names
    tables: tuple[int, ...]
    """For each of its tables, the index of that table in the original statement."""
    fact: int
    """The index of the denormalized table in `tables`."""
    attributes: tuple[Column, ...]
    """The columns that have been added to the fact table."""
    columns: Mapping[TableColumn, TableColumn]
    """The new place of each column of the original statement's tables."""
    unique_joins: frozenset[str]
    """The match flags of the removed joins whose keys must be unique."""


class Star:
    """A table of a SELECT, and the tables that the SELECT joins with it on what may be keys."""

    def __init__(self, names: Names, fact: int, routes: Sequence[DatasetRoute]) -> None:
        """Analyze the SELECT that reads the table with the index `fact`; see `star_of`."""
        self.fact: Final = fact
        self._names, self._scans = names, list(names.scans.values())
        select, text = own_select(self._scans[fact].reference.node), SplicedText(names.parsed)
        if select is None or not names.bindings.is_complete:
            raise Unsafe
        semi_joins = {id(one.table): one for one in semi_joins_of(select, names)}
        require(semi_joins or select.args.get("joins"))
        # The match also rejects `*`, `x.f()` and more.
        correlated = RollupMatch(select, self._scans[fact], text, names).correlated
        self._select, self._scope = select, SelectScope(select, names)
        self._clauses = clauses_of(select, "from_", "joins")
        node = self._scans[fact].reference.node
        self._sides = {} if names.bindings.keeps_rows(node, select) else self._reduced_sides(node)
        for at, join in enumerate(self._clauses):
            # `a RIGHT JOIN fact` at the start of FROM is `fact LEFT JOIN a`.
            is_mirrored = at == 1 and join.this is node and self._side(join) == "RIGHT"
            side = "LEFT" if is_mirrored else self._side(join)
            require((side, join.text("kind")) in _JOIN_TYPES)
        require(self._scope.is_known and where_offset(select, text) and not is_part_of_name(select))
        require(all(id(key) in names.bindings.item_names for key in outer_sort_keys(select)))
        self._numbers = {
            id(scan.reference.node): number
            for number, scan in enumerate(self._scans)
            if scan.reference.node.parent_select is select or id(scan.reference.node) in semi_joins
        }
        self._semi_joins = {self._numbers[node]: one for node, one in semi_joins.items()}
        self._types = {
            (number, column.name): column
            for number in self._numbers.values()
            for column in self._scans[number].route.columns
        }
        # Each name must keep its meaning, and none may reach an attribute that is hidden.
        words = {one.name for one in select.find_all(exp.Identifier)} | {n for _, n in self._types}
        require(not any(map(attribute_of, words)))
        keywords = filter(names.parsed.mentions, CLOCK_WORDS | SESSION_WORDS)
        columns = {folded(name) for _, name in self._types}
        require({*keywords, *names.parsed.omitted.operands}.isdisjoint(columns))
        self._fixed: set[int] = set()
        """The tables that must remain, because a reference to them cannot be replaced."""
        self._references = list(self._find_references())
        self._correlated = list(self._find_correlated(correlated))
        self._has_sets = bool(names.parsed.find_all(exp.Rollup, exp.Cube, exp.GroupingSets))
        # DuckDB compares grouping keys by their spelling, so two spellings must not become one.
        spellings = {
            (column, folded(node.table), folded(node.db))
            for node, column in self._references
            if self._has_sets and type(node.find_ancestor(exp.Select, *_FILTERS)) is exp.Select
        }
        require(len(spellings) == len({column for column, _, _ in spellings}))
        self.joins: Final[dict[int, _Join]] = {}
        """The joins by the index of their dimension table. Each follows the joins that it needs."""
        self._find_joins([*islice(self._equalities(), _MAX_EQUALITIES)], routes)
        self._fixed.update(
            table
            for table, join in self.joins.items()
            if not self._can_move(join.residual) or self._is_nested(table)
        )

    def with_nulls(self, routes: Sequence[DatasetRoute]) -> frozenset[int]:
        """Return the tables that must remain, because of the NULLs in the keys of `routes`."""

        def has_nulls(table: int, name: str) -> bool:
            column = [one.name for one in routes[table].columns].index(name)
            return bool(bounds_of(routes[table], column).nulls)

        not_in = {t for t, one in self._semi_joins.items() if one.operands and not one.is_filter}
        return frozenset(
            table
            for table, join in self.joins.items()
            for owner, foreign_key in [join.foreign_key]
            if ((table in not_in or join.matches_nulls) and has_nulls(table, join.flag.key))
            or (table in not_in and (owner != self.fact or has_nulls(owner, foreign_key)))
        )

    def removable(
        self,
        is_stored: Callable[[int, Column], bool],
        filtered: Collection[TableColumn],
        with_nulls: frozenset[int],
    ) -> frozenset[int]:
        """Return the dimension tables that a rollup can replace.

        `is_stored` returns whether the rollup has an attribute, given the index of its dimension
        table. `filtered` has the columns that separately compiled filters read.
        """
        found = set(self.joins) - self._fixed - with_nulls
        found -= {table for table, _ in filtered if self._restricted(table)}
        while True:
            used = {column for _, column in self._uses(found)}
            used.update(filtered, (j.foreign_key for t, j in self.joins.items() if t not in found))
            tests = (self.joins[table].residual for table in found)
            used.update(filter(None, map(self._column, _columns_in(chain(*tests)))))
            stored = {self._origin(one) for one in used if one[0] in found}
            needed = {table for subquery, table in self._correlated if subquery not in found}
            lacking = {
                table
                for table in found
                if table in needed
                or self.joins[table].foreign_key[0] not in {self.fact, *found}
                or not all(
                    is_stored(table, column)
                    for column in columns_through(
                        self.joins[table].flag, [self._types[c] for c in stored if c[0] == table]
                    )
                )
            }
            if not lacking:
                return frozenset(found)
            found -= lacking

    def without(self, removed: Collection[int], quota: Quota) -> Denormalized | None:
        """Return the statement without the `removable` tables, or None if it cannot be written."""
        tables = tuple(number for number in range(len(self._scans)) if number not in removed)
        joins = {self.joins[table].flag: self._scans[table].route for table in sorted(removed)}
        attributes = tuple(
            column for join, one in joins.items() for column in columns_through(join, one.columns)
        )
        routes, fact = [self._scans[table].route for table in tables], tables.index(self.fact)
        routes[fact] = replace(routes[fact], columns=routes[fact].columns + attributes)
        before, tenant = self._names.parsed, routes[fact].dataset_id.tenant
        try:
            parsed = rewritten(before, self._edits(removed), tenant, quota)
            names = bound(parsed, routes, has_definitions=self._names.has_definitions)
        except Unsafe, QueryError:
            return None
        columns = {
            one: (fact, self._name(self._origin(one)))
            if one[0] in removed
            else (tables.index(one[0]), one[1])
            for one in self._types
        }
        flags = [str(self.joins[table].flag) for table in removed]
        unique = frozenset(
            flag
            for table, flag in zip(removed, flags, strict=True)
            if table in self._semi_joins or self._restricted(table) or flags.count(flag) > 1
        )
        return Denormalized(names, tables, fact, attributes, columns, unique)

    # Analysis

    def _reduced_sides(self, fact: exp.Expr) -> dict[int, str]:
        """Require that WHERE rejects a padded `fact`, and return its joins' effective sides."""
        at = [id(one.this) for one in self._clauses].index(id(fact))
        tests = (x for where in clauses_of(self._select, "where") for x in conditions_of(where))
        require(any(self._names.rejects_nulls(x, self._scope.sources[at]) for x in tests))
        # An outer join after a comma does not pad the tables before the comma.
        require(not any(has_only(one, "this") for one in self._clauses[1:]))
        own, later = {"LEFT": "", "FULL": "RIGHT"}, {"RIGHT": "", "FULL": "LEFT"}
        return {
            id(join): sides[join.text("side")]
            for join in self._clauses[at:]
            if join.text("side") in (sides := own if join.this is fact else later)
        }

    def _side(self, clause: exp.Expr) -> str:
        return self._sides.get(id(clause), clause.text("side"))

    def _column(self, node: exp.Expr) -> TableColumn | None:
        """Return the column of a dataset that `node` refers to, if any."""
        return self._column_at(self._names.bindings.find(node))

    def _column_at(self, key: Key | None) -> TableColumn | None:
        number = self._numbers.get(id(key[0].node)) if key is not None else None
        if key is None or number is None:
            return None
        (origin,) = key[0].columns[key[1]].origins
        return number, self._scans[number].route.columns[origin.place.column].name

    def _find_references(self) -> Iterator[tuple[exp.Column, TableColumn]]:
        """Yield each reference to a column of a dataset."""
        names, scope, select = self._names, self._scope, self._select
        inputs, items = Inputs(select, names), dict[str, set[Key | None]]()
        for item in map(unparenthesized, select.expressions):
            if type(item) is exp.Column:
                items.setdefault(folded(item.name), set()).add(names.bindings.find(item))
        for node in own_nodes(select):
            if not isinstance(node, exp.Column) or id(node) in names.bindings.item_names:
                continue
            key, found = names.bindings.find(node), scope.resolve(node)
            if found is not None and not found[0]:
                # Several tables have this name. ORDER BY could also take it for a result column.
                require(items.get(found[1], set()) <= {key})
                require(self._column(node) and inputs.can_replace(node))
            if (column := self._column(node)) is not None:
                if not inputs.can_replace(node):
                    self._fixed.add(column[0])
                yield node, column
            elif found is None:
                require(scope.is_alias(node))
            elif found[0] in scope.scans:  # a field of a struct
                self._fixed.add(self._numbers[id(scope.scans[found[0]].reference.node)])

    def _find_correlated(self, nodes: Sequence[exp.Column]) -> Iterator[tuple[int | None, int]]:
        """Yield the table of each semi join, or None, with each table that its subquery needs.

        A column that a remaining subquery can read as an attribute joins `_references` instead.
        """
        tables = {id(one.table.parent_select): table for table, one in self._semi_joins.items()}
        replaceable = {id(x) for one in self._semi_joins.values() for x in self._replaceable(one)}
        for node in nodes:
            # Without the other tables, the name of a USING column could mean another column.
            column, found = self._column(node), self._scope.resolve(node)
            if column is None or found is None or not found[0]:
                raise Unsafe
            if id(node) in replaceable:
                self._references.append((node, column))
            else:
                yield tables.get(id(node.parent_select)), column[0]

    def _replaceable(self, semi_join: SemiJoin) -> Iterator[exp.Column]:
        """Yield the columns in the conditions of `semi_join`, unless it hides an outer table."""
        body, conditions = semi_join.table.parent_select, semi_join.conditions
        assert body is not None
        inner = SelectScope(body, self._names)
        is_hidden = any(x in inner.scans or inner.may_have(x) for x in self._scope.scans)
        if not is_hidden and self._can_move(conditions):
            yield from filter(Inputs(body, self._names).can_replace, _columns_in(conditions))

    def _equalities(self) -> Iterator[_Equality]:
        for at, clause in enumerate(clauses_of(self._select, "joins", "where"), 1):
            yield from self._equalities_in(conditions_of(clause), clause)
            for name in [folded(one.name) for one in clause.args.get("using") or ()]:
                owners = [one for one in self._scope.sources[: at + 1] if name in one.columns]
                sides = [self._column_at((one, name)) for one in owners]
                if len(sides) == 2 and sides[0] and sides[1]:
                    yield _Equality((sides[0], sides[1]), None, clause)
        for table, (test, _, _, conditions, operands) in self._semi_joins.items():
            sides = [*map(self._column, operands)]
            if not operands:
                yield from self._equalities_in(conditions, test)
            elif sides[0] and sides[1] and sides[1][0] == table:
                yield _Equality((sides[0], sides[1]), test, test)

    def _equalities_in(self, conditions: list[exp.Expr], clause: exp.Expr) -> Iterator[_Equality]:
        for condition in conditions:
            if found := self._names.equated_columns(condition):
                one, other = map(self._column_at, found[:2])
                if one and other:
                    yield _Equality((one, other), condition, clause, found[2])

    def _find_joins(self, equalities: Sequence[_Equality], routes: Sequence[DatasetRoute]) -> None:
        """Fill `joins`. Of several equalities with a table, use the one with the likeliest key."""

        def share(table: int, join: _Join) -> float:
            route, values = routes[table], routes[table].distinct_of(join.flag.key)
            return min(MIN_KEY_SHARE, values / max([1, *(s.rows or 0 for s in route.shards)]))

        def rank(found: tuple[int, _Join]) -> tuple[float, int, bool, str]:
            known, flag = share(*found), found[1].flag
            is_whole = Type.of(self._types[found[0], flag.key].type).is_whole
            return -known, len(flag.path), bool(known and not is_whole), str(flag) if known else ""

        def is_useful(table: int, join: _Join) -> bool:
            # Two grouping keys must not become one; see `spellings`.
            is_copy = self._has_sets and any(one.flag == join.flag for one in self.joins.values())
            must_be_unique = table in self._semi_joins or join.residual
            return not is_copy and not (must_be_unique and 0 < share(table, join) < MIN_KEY_SHARE)

        while found := [
            (key[0], join)
            for one in equalities
            for foreign_key, key in (one.columns, one.columns[::-1])
            if foreign_key[0] in {self.fact, *self.joins} - self._semi_joins.keys()
            and key[0] not in {self.fact, *self.joins}
            and (join := self._join(foreign_key, key, one))
            and is_useful(key[0], join)
        ]:
            self.joins.update([min(found, key=rank)])

    def _join(self, foreign_key: TableColumn, key: TableColumn, on: _Equality) -> _Join | None:
        """Return the join with the table of `key`, or None if `on` does not define that join."""
        scan, (_, condition, clause, matches_nulls) = self._scans[key[0]], on
        own, semi_join = scan.reference.node.parent, self._semi_joins.get(key[0])
        assert own is not None
        if own is self._clauses[0] and "RIGHT" in map(self._side, self._clauses):
            own = self._clauses[1]
        is_inner = not (semi_join or self._side(own))
        if is_inner:
            # USING has no text in which to keep another key.
            is_whole = clause is own and len(own.args.get("using") or ()) <= 1
            is_plain = isinstance(clause, _FILTERS) and not self._side(clause)
            parent = self._scans[foreign_key[0]].reference.node
            is_first = own.arg_key == "from_" and clause.this is parent
            is_plain &= not own.args.get("using") and bool(condition or is_first)
            is_valid, others = is_whole or is_plain, []
        else:
            others = semi_join.conditions if semi_join else conditions_of(own)
            is_valid = clause is (semi_join.test if semi_join else own)
            is_valid &= len(own.args.get("using") or ()) <= 1
        if not is_valid or not can_join(self._types[key], self._types[foreign_key]):
            return None
        flag = Attribute(scan.route.dataset_id.name, key[1], self._name(foreign_key))
        residual = [one for one in others if one is not condition]
        return _Join(flag, foreign_key, condition, is_inner, residual, matches_nulls)

    def _can_move(self, conditions: Sequence[exp.Expr]) -> bool:
        """Return whether `conditions` can move to other clauses, with each name qualified."""
        return not any(one.find(*_NOT_MOVABLE) or calls_in(one) for one in conditions) and all(
            self._column(one) and not is_unnamed_field(one) for one in _columns_in(conditions)
        )

    def _is_nested(self, table: int) -> bool:
        """Return whether the residual conditions of `table` would contain those of another table.

        Their SQL could then grow exponentially.
        """
        columns = filter(None, map(self._column, _columns_in(self.joins[table].residual)))
        read = {self._origin(one)[0] for one in columns}
        return any(map(self._restricted, read.difference(self._restricted(table))))

    def _uses(self, removed: Iterable[int]) -> list[tuple[exp.Column, TableColumn]]:
        """Return the references outside the conditions that define the joins with `removed`."""
        joins = [self.joins[table] for table in removed]
        parts = (part for join in joins for part in (join.condition, *join.residual) if part)
        inside = {*map(id, _columns_in(parts))}
        return [pair for pair in self._references if id(pair[0]) not in inside]

    def _restricted(self, table: int) -> list[int]:
        """Return the tables whose residual conditions decide whether `table` has a matching row."""
        join = self.joins.get(table)
        if join is None or join.is_inner:
            return []
        return self._restricted(join.foreign_key[0]) + [table] * bool(join.residual)

    def _origin(self, column: TableColumn) -> TableColumn:
        """Return the foreign key if `column` is a key that always equals it, or else `column`."""
        join = self.joins.get(column[0])
        if join is None or not join.is_inner or column[1] != join.flag.key:
            return column
        is_same = self._types[column].type == self._types[join.foreign_key].type
        return self._origin(join.foreign_key) if is_same and not self._has_sets else column

    def _name(self, column: TableColumn) -> str:
        """Return the name of a column in the denormalized table."""
        table, name = column
        return name if table == self.fact else str(self.joins[table].flag._replace(column=name))

    # Rewriting

    def _value(self, column: TableColumn, removed: Collection[int], inside: int = -1) -> str:
        """Return the SQL for `column`, in the residual conditions of the table `inside` if any."""
        if column[0] not in removed:
            return qualified(self._scans[column[0]].reference.node.alias_or_name, column[1])
        table, _ = column = self._origin(column)
        sql = qualified(self._scans[self.fact].reference.node.alias_or_name, self._name(column))
        if not self._restricted(table) or table in self._restricted(inside):
            return sql
        return Sql("CASE WHEN {} THEN {} END", joined(" AND ", self._tests(table, removed)), sql)

    def _tests(self, table: int, removed: Collection[int]) -> Iterator[str]:
        """Yield the SQL of the conditions under which the stored row of `table` is a match.

        DuckDB must evaluate them in this order, because a condition can fail for a row of NULLs.
        """
        for owner in self._restricted(table):
            yield self._flag(owner)
            for condition in self.joins[owner].residual:
                edits = [
                    replacing(node, self._value(column, removed, owner))
                    for node in _columns_in([condition])
                    if (column := self._column(node))
                ]
                text = SplicedText(self._names.parsed)
                yield Sql("({})", text.cut(*required_span(condition), edits))

    def _flag(self, table: int) -> str:
        alias = self._scans[self.fact].reference.node.alias_or_name
        return qualified(alias, str(self.joins[table].flag))

    def _filter(self, table: int, removed: Collection[int]) -> str:
        """Return the condition that replaces the join with `table`, or an empty string."""
        join, semi_join = self.joins[table], self._semi_joins.get(table)
        tests = [*self._tests(join.foreign_key[0] if join.is_inner else table, removed)]
        sql = joined(" AND ", tests if join.residual else [*tests, self._flag(table)])
        if join.is_inner:
            return Sql("({})", sql) if tests else sql
        if semi_join is None:  # DuckDB must reject an invalid condition, even if it has no effect.
            return Sql("(true OR {})", sql) if join.residual else ""
        if tests and not semi_join.is_filter:
            sql = Sql("CASE WHEN {} THEN true ELSE false END", sql)
        return Sql("(NOT {})" if semi_join.is_negated else "({})", sql)

    def _edits(self, removed: Collection[int]) -> list[Edit]:
        names, select, joins = self._names, self._select, [self.joins[t] for t in removed]
        size = 0

        def limited(sql: str) -> str:  # Each use of a table repeats its residual conditions.
            nonlocal size
            require((size := size + len(sql)) <= MAX_TEXT_BYTES)
            return sql

        edits = [
            replacing(node, limited(self._value(column, removed)))
            for node, column in self._uses(removed)
            if column[0] in removed or self._scope.resolve(node) == ("", folded(node.name))
        ]
        aliases = list(name_edits(select, edits, SplicedText(names.parsed), names))
        kept = [one for one in self._clauses if self._numbers.get(id(one.this)) not in removed]
        # The first remaining table loses its JOIN, so its conditions also move to WHERE.
        dropped = [one for one in self._clauses if not any(one is k for k in kept[1:])]
        moved = [condition for one in dropped for condition in conditions_of(one)]
        require(not any(condition.find(exp.Query) for condition in moved))
        # Any USING that disappears must be the join of a removed table.
        using = sum(len(one.args.get("using") or ()) for one in dropped)
        require(using == sum(join.condition is None for join in joins))
        keys, flags = {id(part) for one in joins for part in (one.condition, *one.residual)}, []
        for table, join in self.joins.items():
            if table in removed and (flag := limited(self._filter(table, removed))):
                semi_join = self._semi_joins.get(table)
                old = semi_join.test if semi_join else join.condition
                if old is not None and not any(old is condition for condition in moved):
                    edits.append(replacing(old, flag))
                else:
                    flags.append(flag)
        text = SplicedText(names.parsed, edits)
        source = self._from_edit(kept, removed, text)
        flags += [Sql("({})", text.cut(*required_span(c))) for c in moved if id(c) not in keys]
        outside = [edit for edit in edits if not source.start <= edit.start < source.end]
        return [source, *outside, *aliases, *where_edits(select, flags, text)]

    def _from_edit(
        self, kept: Sequence[exp.Expr], removed: Collection[int], text: SplicedText
    ) -> Edit:
        """Return the edit that leaves only the clauses `kept` in FROM, in their original order."""
        (first, *joins), fact = kept, self._scans[self.fact].reference.node
        # A remaining join keeps its text, and thus its original side.
        require(self._side(first) != "LEFT" and self._sides.keys().isdisjoint(map(id, joins)))
        # A join that reads an attribute must see the fact table, so it must not precede that table,
        # and no comma may come in between.
        require(len({has_only(one, "this") for one in joins}) <= 1)
        require(not is_joined_list(first.this))
        early = {id(one) for one in takewhile(lambda one: one.this is not fact, kept)} - {id(first)}
        readers = (node for node, (table, _) in self._references if table in removed)
        require(early.isdisjoint(id(node.find_ancestor(exp.Join)) for node in readers))
        shared = {folded(name.name) for one in joins for name in one.args.get("using") or ()}
        require(not any(t in removed and folded(name) in shared for t, name in self._types))
        # A comma hides the earlier tables from USING, whose names could otherwise be ambiguous.
        earlier = takewhile(lambda one: one is not joins[-1], self._clauses[1:]) if shared else ()
        require(not any(has_only(one, "this") and one is not first for one in earlier))
        parts = [text.cut(*required_span(first.this))]
        parts += [Sql(" {}", text.cut(*required_span(one))) for one in joins]
        start, end = required_span(self._clauses[0].this)[0], required_span(self._clauses[-1])[1]
        return Edit(start=start, end=end, replacement=concatenated(*parts))


def star_of(names: Names, fact: int, routes: Sequence[DatasetRoute]) -> Star | None:
    """Return the star around the table with the index `fact`, or None if no join is removable.

    The statistics in `routes` only choose among the equalities of a join. The result is valid for
    any rows.
    """
    with suppress(Unsafe, NoMatch, RecursionError):
        if (star := Star(names, fact, routes)).joins:
            return star
    return None


def with_attributes_of(
    route: DatasetRoute, attributes: Sequence[Column], others: Sequence[DatasetRoute]
) -> DatasetRoute:
    """Return `route` with `attributes` as further columns, and their statistics from `others`."""
    tables, counts, ranges = {one.dataset_id.name: one for one in others}, [], {}
    for number, column in enumerate(attributes, len(route.columns)):
        attribute = attribute_of(column.name)
        if attribute is None or not attribute.column:
            counts.append(2)
            continue
        table = tables[attribute.table]
        index = [one.name for one in table.columns].index(attribute.column)
        counts.append(table.distinct_of(attribute.column))
        if Type.of(column.type).is_time or Type.of(column.type).is_whole:
            ranges[number] = bounds_of(table, index)
    distinct = route.distinct_values and (*route.distinct_values, *counts)
    wide = replace(route, columns=(*route.columns, *attributes), distinct_values=distinct)
    for number, bounds in ranges.items():
        set_joined_bounds(wide, number, bounds)
    return wide


def _columns_in(parts: Iterable[exp.Expr]) -> Iterator[exp.Column]:
    return (node for part in parts for node in part.find_all(exp.Column))
