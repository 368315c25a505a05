"""Uses CASE to keep a condition that can fail from being evaluated on hidden rows.

`WHERE day > '2026-01-01' AND code::INT = 1` under the policy `customer = 42` becomes:

    WHERE customer = 42 AND day > '2026-01-01' AND CASE
        WHEN (TRY(customer) = 42 AND day > '2026-01-01') IS NOT TRUE THEN false
        WHEN code::INT = 1 THEN true END

Unlike a subquery with `OFFSET 0`, this *guard* is an ordinary condition, so the statement can read
a rollup and run in parallel. It is safe at any place in a plan, because it contains the policy.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence, Set
from typing import Final, NamedTuple

from sqlglot import exp

from accel_dask.access.leakproof import Conditions
from accel_dask.access.merging import Table
from accel_dask.sql.calls import calls_and_columns, runs_subquery
from accel_dask.sql.compose import Sql, joined
from accel_dask.sql.lexer.fingerprint import DUCKDB
from accel_dask.sql.nodes import clauses_of, conjuncts_of, opaque_part
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit, span_of
from accel_dask.sql.types import VARCHAR

_GUARD: Final = "CASE WHEN ({}) IS NOT TRUE THEN false WHEN ({}) THEN true END"
"""The guarded condition follows WHEN, where AND and OR can skip an operand as they do in WHERE."""
_MAX_GUARDS: Final = 4
_MAX_LIST: Final = 20
"""Inside CASE, DuckDB compares a value with each item of an IN list instead of hashing it."""

_Span = tuple[int, int]


def fits_guard(condition: exp.Expr, variable_lists: Container[int] = ()) -> bool:
    """Return whether DuckDB would evaluate all of `condition` inside a CASE, and as fast.

    `variable_lists` has the IDs of the IN nodes that `values_fit_guard` checks for each run.
    """
    lists = (one for one in condition.find_all(exp.In) if id(one) not in variable_lists)
    has_long_list = any(len(one.expressions) > _MAX_LIST for one in lists)
    return not (has_long_list or runs_subquery(condition))


def values_fit_guard(values: Iterable[str]) -> bool:
    """Return False if the SQL of a literal or of a claim is a long list."""
    return all(len(DUCKDB.items(sql)) <= _MAX_LIST for sql in values)


class Guard(NamedTuple):
    """The policy of `table`, and the conjuncts of WHERE that read only that table."""

    table: Table
    policy: Sequence[str]
    leakproof: Sequence[_Span]
    """The conjuncts that cannot fail, which each guard repeats."""
    fallible: Sequence[_Span]

    def added_to(self, text: SplicedText) -> list[Edit]:
        """Return the edits of `text`, which merge `table`, with guards around `fallible`."""
        copies = (Sql("({})", text.cut(*span)) for span in self.leakproof)
        visible = joined(" AND ", [*map(self.table.aliased, self.policy), *copies] or ["true"])
        guards = (
            Edit(start=start, end=end, replacement=Sql(_GUARD, visible, text.cut(start, end)))
            for start, end in self.fallible
        )
        return [*(one for one in text.edits if (one.start, one.end) not in self.fallible), *guards]


def guard_of(
    tables: Sequence[Table], conditions: Conditions, missing_claims: Set[str]
) -> Guard | None:
    """Return the guard that makes a statement safe, or None if it needs a subquery instead.

    Only one table can have hidden rows, because an optimizer might copy a condition across a join.
    """
    table, *more = [one for one in tables if one.relation.hides_rows]
    select, policy = table.select, table.relation.guard_conditions(missing_claims)
    where = select.args.get("where") if select else None
    if more or policy is None or select is None or where is None or opaque_part(select):
        return None
    lists = {id(literal.node) for literal in table.names.parsed.literals}
    leakproof, fallible, rest = list[_Span](), dict[_Span, exp.Expr](), list[exp.Expr]()
    for condition in conjuncts_of(where.this):
        is_own = _are_own(condition, table) == {True} and not condition.find(exp.Star)
        if not (is_own and fits_guard(condition, lists) and (span := span_of(condition))):
            rest.append(condition)
        elif conditions.is_leakproof(condition):
            leakproof.append(span)
        else:
            fallible[span] = condition
    if not 0 < len(fallible) <= _MAX_GUARDS or _has_other_filters(table, select, rest):
        return None
    # Users rely on DuckDB to test `s ~ '[0-9]+'` before `s::INT > 5`, but guards have no order.
    if len(fallible) > 1 and any(_parses_string(one, table) for one in fallible.values()):
        return None
    is_safe = all(map(conditions.is_leakproof, rest)) and conditions.are_all_leakproof(
        except_for=where
    )
    return Guard(table, policy, leakproof, [*fallible]) if is_safe else None


def _are_own(node: exp.Expr, table: Table) -> set[bool | None]:
    """Return whether each column in `node` belongs to `table`, with None for an unknown one."""
    keys = map(table.names.bindings.find, node.find_all(exp.Column))
    return {key[0].node is table.reference.node if key else None for key in keys}


def _has_other_filters(table: Table, select: exp.Select, conjuncts: Sequence[exp.Expr]) -> bool:
    """Return whether a condition that no guard repeats, except for a join key, filters `table`.

    DuckDB could use that condition to skip row groups, but test it after the guard. Whether the
    guard fails on a visible row would then depend on the hidden rows of its row group.
    """
    clauses = table.names.parsed.find_all(exp.Where, exp.Having, exp.Qualify, exp.Join)
    if select.parent is not None and any(one.parent_select is not select for one in clauses):
        return True
    roots = [join.args.get("on") for join in clauses_of(select, "joins")]
    roots += [clause.this for clause in clauses_of(select, "having", "qualify")]
    for condition in (*conjuncts, *(one for root in roots if root for one in conjuncts_of(root))):
        operands = [type(one.unnest()) for one in condition.iter_expressions()]
        if type(condition) is exp.EQ and operands == [exp.Column, exp.Column]:
            continue
        columns = (one for one in calls_and_columns(condition) if isinstance(one, exp.Column))
        if any(_are_own(column, table) != {False} for column in columns):
            return True
    return False


def _parses_string(condition: exp.Expr, table: Table) -> bool:
    """Return whether `condition` casts a string from a row to another type, which can fail."""
    type_of = table.names.type_of
    return any(
        type(cast) is exp.Cast and type_of(cast.this) == VARCHAR != type_of(cast)
        for cast in condition.find_all(exp.Cast)
        if cast.find(exp.Column)
    )
