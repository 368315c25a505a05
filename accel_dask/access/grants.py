"""Checks row policies and masks, and compiles them to SQL with placeholders (see `holes`)."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from sqlglot import exp

from accel_dask.access import holes
from accel_dask.access.claim_types import claim_types
from accel_dask.access.claims import claim_use
from accel_dask.access.guards import fits_guard
from accel_dask.access.leakproof import NULL, Conditions
from accel_dask.access.relations import (
    SOURCE_ALIAS,
    CompiledGrant,
    Relation,
    may_read_clock,
    names_of,
    parse_definition,
    value_keywords,
)
from accel_dask.errors import InvalidQuery
from accel_dask.model.access.roles import Grant
from accel_dask.model.ids import DatasetId
from accel_dask.model.names import did_you_mean, folded, quoted
from accel_dask.sql.calls import is_aggregate, runs_subquery
from accel_dask.sql.frontends.duckdb.policies import with_claims_as_parameters
from accel_dask.sql.nodes import aliases_of, conjuncts_of, has_only, own_nodes
from accel_dask.sql.printers.duckdb import SplicedText, placeholders, table_edit
from accel_dask.sql.rewrites.enum_order import EnumCasts, enum_casts
from accel_dask.sql.tree import Edit, ParsedQuery, TableReference
from accel_dask.sql.types import Type, without_enums

Lookup = Callable[[TableReference], Relation]
"""A function that finds the relation for a table name, without applying any grants.

It raises an error if the table does not exist or cannot be read.
"""


def compile_grant(grant: Grant, table: Relation, lookup: Lookup) -> CompiledGrant:
    """Compile the row policy and the masks of `grant` for `table`.

    Raises:
        QueryError: If the grant names an unknown column, or its SQL is invalid or not allowed.
        NotResident: If its policy reads a dataset that has never been published.
    """
    types = {folded(column.name): column.type for column in table.columns}
    for name in (*(grant.columns or ()), *(mask.column for mask in grant.masks)):
        if folded(name) not in types:
            raise _unknown_column(name, table)
    granted = types if grant.columns is None else [*map(folded, grant.columns)]
    if not granted:
        raise InvalidQuery("The grant includes no column. List at least one.")
    columns = {name: holes.hole(holes.COLUMN, name) for name in granted}
    expressions = []
    for mask in grant.masks:
        name = folded(mask.column)
        if name not in columns:
            raise InvalidQuery(
                f"The column {mask.column} has a mask, but is not granted. Add the column to "
                "the grant, or remove the mask."
            )
        expressions.append(_Expression(mask.expression, without_enums(types[name]), table, lookup))
        columns[name] = expressions[-1].mask()
    policy = _Expression(grant.where, "BOOLEAN", table, lookup) if grant.where is not None else None
    conditions = tuple(policy.conjuncts()) if policy else ()
    has_timed_mask = any(one.may_read_clock for one in expressions)
    expressions += [policy] if policy else []
    return CompiledGrant(
        conditions=conditions,
        columns=columns,
        mappings=policy.mappings if policy else frozenset(),
        inner_names=policy.inner_names if policy else frozenset(),
        claims=holes.names_of("".join((*conditions, *columns.values())), holes.CLAIM),
        keywords=frozenset[str]().union(*(one.keywords for one in expressions)),
        lists_labels=any(one.lists_labels for one in expressions),
        allows_guard=policy is None or policy.allows_guard(),
        has_timed_mask=has_timed_mask,
        has_timed_policy=policy is not None and policy.may_read_clock,
    )


def parse_expression(sql: str, table: DatasetId) -> tuple[ParsedQuery, list[str]]:
    """Parse a policy or mask as the condition of a SELECT from `table`.

    Each call of `claim` becomes a parameter. Return the statement and the name of each claim.

    Raises:
        QueryError: If `sql` is not a single expression, or uses SQL that is not allowed.
    """
    condition, claims = with_claims_as_parameters(sql)
    statement = f"FROM {quoted(table.name)} WHERE ({condition}\n)"
    parsed = parse_definition(statement, table.tenant)
    if any(not edit.alias for edit in parsed.edits):
        raise InvalidQuery(
            "Session functions are not allowed in a row policy or mask. For the user's name, "
            "use claim('sub')."
        )
    return parsed, claims


class _Expression:
    """A policy or a mask, with its names resolved."""

    def __init__(self, sql: str, result_type: str, table: Relation, lookup: Lookup) -> None:
        self._type = result_type
        parsed, self._claims = parse_expression(sql, table.id)
        mappings = [lookup(reference) for reference in parsed.tables[1:]]
        if view := next((mapping for mapping in mappings if mapping.is_view), None):
            raise InvalidQuery(f"A policy can read only datasets, but {view.id.name} is a view.")
        self._parsed, self._table, own = parsed, table, parsed.tables[0].node
        self._names = names_of(parsed, [table, *mappings])
        self._root: exp.Expr = parsed.tree.args["where"].this
        self.mappings = frozenset(mapping.id.name for mapping in mappings)
        sources = [one for one in self._names.bindings.sources.values() if one.node is not own]
        self.inner_names = frozenset[str]().union(
            *({one.name, *one.columns} for one in sources),
            *map(aliases_of, parsed.find_all(exp.Select)),
        )
        self._checked_claims: list[exp.Expr] = []
        self._check()
        tables = (
            table_edit(reference, mapping.base.source)
            for reference, mapping in zip(parsed.tables[1:], mappings, strict=True)
        )
        casts = enum_casts(self._names)
        self.keywords, self.lists_labels = value_keywords(parsed), bool(casts.types)
        self.may_read_clock = may_read_clock(parsed)
        operands = casts.added_to([*self._claim_edits(casts)])
        prefixes = self._names.own_prefixes(SplicedText(parsed), table.id.tenant)
        self._text = SplicedText(parsed, [*tables, *prefixes, *self._column_edits(), *operands])
        self._conditions = Conditions(
            self._names,
            lambda _: True,
            dict.fromkeys(map(id, self._checked_claims), NULL),
            trusts_constants=True,
        )

    def allows_guard(self) -> bool:
        """Return whether a guard can repeat the policy."""
        return fits_guard(self._root) and self._conditions.is_leakproof(self._root)

    def conjuncts(self) -> Iterator[str]:
        """Split the policy at AND, and yield the SQL of each condition.

        A condition that could raise an error is wrapped in TRY, so that an error hides the row
        instead of failing the query. A condition with a subquery is not wrapped, because TRY does
        not accept subqueries.
        """
        parts = conjuncts_of(self._root)
        for part in parts if all(map(self._text.span, parts)) else [self._root]:
            # TRY suppresses errors, because an error message would quote the hidden row.
            is_kept = runs_subquery(part) or self._conditions.is_leakproof(part)
            yield f"({self._sql(part)})" if is_kept else f"TRY({self._sql(part)})"

    def mask(self) -> str:
        """Return the SQL of the masked value. If the mask fails on a row, the value is NULL."""
        if self._root.find(exp.Query) is not None:
            raise InvalidQuery("A mask cannot contain a subquery.")
        if isinstance(self._root.unnest(), exp.Null):
            return f"CAST(NULL AS {self._type})"
        return f"TRY_CAST(TRY({self._sql(self._root)}) AS {self._type})"

    def _sql(self, node: exp.Expr) -> str:
        span = self._text.span(node)
        assert span is not None
        return self._text.cut(*span)

    def _check(self) -> None:
        tree, bindings = self._parsed.tree, self._names.bindings
        is_single = has_only(tree, "expressions", "from_", "where")
        if not is_single or not isinstance(self._root, exp.Paren | exp.Subquery):
            raise InvalidQuery("The SQL is not a single expression.")
        if any(
            is_aggregate(node) or isinstance(node, exp.Window) for node in own_nodes(self._root)
        ):
            raise InvalidQuery("Aggregates and window functions are allowed only in a subquery.")
        if SOURCE_ALIAS in self.inner_names:
            raise InvalidQuery(f"The name {SOURCE_ALIAS} is reserved. Use another name.")
        has_star = any(isinstance(node, exp.Star) for node in own_nodes(self._root))
        if not bindings.is_complete or has_star or self._root.find(exp.Columns, exp.Lambda):
            raise InvalidQuery(
                "Cannot determine which columns the expression reads. Do not use *, COLUMNS or "
                "lambda functions."
            )

    def _column_edits(self) -> Iterator[Edit]:
        """Yield edits that replace the table's columns with placeholders.

        A name that cannot be resolved raises an error. Otherwise, once this expression was inserted
        into a user's statement, the name could refer to a column of that statement.
        """
        bindings, text = self._names.bindings, SplicedText(self._parsed)
        for node_id, (column, scope) in bindings.columns.items():
            key, last = scope.find(column), column.parts[-1]
            if key is None and (field := scope.field_of(column)) is not None:
                key, last = field.column, column.parts[-1 - len(field.path)]
            start, end = text.span(column.parts[0]), text.span(last)
            if key is None or start is None or end is None or node_id != id(column):
                raise _unknown_column(".".join(part.name for part in column.parts), self._table)
            if key[0].node is self._parsed.tables[0].node:
                if last is column.parts[0] and column.parent_select is not self._parsed.tree:
                    # Otherwise `a IN (SELECT a FROM mapping)` would include every row as soon as
                    # the mapping dataset lost its column.
                    raise InvalidQuery(
                        f"No table in the subquery has a column {last.name!r}. If you meant the "
                        "column of the table that the grant applies to, write "
                        f"{self._table.id.name}.{last.name}."
                    )
                yield Edit(start=start[0], end=end[1], replacement=holes.hole(holes.COLUMN, key[1]))

    def _claim_edits(self, casts: EnumCasts) -> Iterator[Edit]:
        nodes = placeholders(self._parsed)
        for (node, number), mark in zip(nodes, self._parsed.marks, strict=True):
            name, found = (
                self._claims[number],
                claim_types(node, self._names, self._root, self._type),
            )
            if found is None:
                raise InvalidQuery(
                    f"Cannot determine a supported type for claim({name!r}). Compare the claim "
                    "directly with a column, or cast the claim itself to the type of that column, "
                    f"as in claim({name!r})::INTEGER."
                )
            is_list = isinstance(node.parent, exp.In) and node.arg_key == "expressions"
            types = found.types.union(filter(None, [casts.types.get((mark.start, mark.end))]))
            self.lists_labels |= any(Type.of(kind).labels for kind in types)
            sql = holes.hole(holes.CLAIM, claim_use(name, types, is_list=is_list))
            if found.is_compared:
                self._checked_claims.append(node)
            elif not types:  # DuckDB would convert a bare string to any parameter's type.
                sql = f"CAST({sql} AS VARCHAR)"
            yield Edit(start=mark.start, end=mark.end, replacement=sql)


def _unknown_column(name: str, table: Relation) -> InvalidQuery:
    hint = did_you_mean(name, [column.name for column in table.columns])
    return InvalidQuery(f"The column {name!r} does not exist or is ambiguous{hint or '.'}")
