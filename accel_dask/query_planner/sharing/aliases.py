"""Gives the tables of all tiles the same aliases, so that equal expressions have the same text.

Tiles refer to one column as `price`, `s.price` or `"sales"."price"`, and a translator numbers its
aliases differently if a tile has a subquery. Each table is therefore named after its position.
"""

from __future__ import annotations

from collections.abc import Iterator

from sqlglot import exp

from accel_dask.model.names import quoted
from accel_dask.query_planner.distribute.clauses import span_of
from accel_dask.query_planner.filters import column_by_position, sources_of, table_by_position
from accel_dask.sql.bind.scopes import SelectScope
from accel_dask.sql.frontends.duckdb.implicit_names import is_unnamed_field
from accel_dask.sql.nodes import clauses_of, own_nodes
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit


def positional_edits(scope: SelectScope, text: SplicedText) -> Iterator[Edit]:
    """Yield the edits that rename the tables of a SELECT, or none if it has no `sources_of`.

    Raises:
        NotMergeable: If a name has no position in the text.
    """
    if not sources_of(scope.select, scope.names):
        return
    for number, one in enumerate(scope.names.parsed.tables):
        end = span_of(one.node, text)[1]
        yield Edit(start=one.end, end=end, replacement=f" AS {table_by_position(number)}")
    positions = {source.name: number for number, source in enumerate(scope.sources)}
    clauses = clauses_of(scope.select, "joins", "where")
    prefers_column = {id(node) for clause in clauses for node in own_nodes(clause)}
    for node in own_nodes(scope.select):
        table, name = scope.resolve(node) or ("", "")
        if not isinstance(node, exp.Column) or table not in positions:
            continue
        # Without a table, the name can also be an alias, a new field or a lambda's parameter.
        is_alias = id(node) not in prefers_column and scope.names_other_item(node)
        is_field = is_unnamed_field(node)
        if not node.table and (is_alias or is_field or node.find_ancestor(exp.Lambda)):
            continue
        column, fields = name.partition("\0")[0], scope.written_fields(node)
        if is_field and not fields:  # `struct_pack(t.X)` takes the letter case from the query.
            parts = [table_by_position(positions[table]), quoted(node.name)]
        else:
            parts = [column_by_position(positions[table], column), *map(quoted, fields)]
        start, end = span_of(node, text)
        yield Edit(start=start, end=end, replacement=".".join(parts))
