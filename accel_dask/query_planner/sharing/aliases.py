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
from accel_dask.sql.nodes import own_nodes
from accel_dask.sql.printers.duckdb import SplicedText
from accel_dask.sql.tree import Edit


def alias_edits(scope: SelectScope, text: SplicedText) -> Iterator[Edit]:
    """Yield the edits that rename the tables of a SELECT, if it reads all tables and nothing else.

    Raises:
        NotMergeable: If a name has no position in the text.
    """
    if not sources_of(scope.select, scope.names):
        return
    for number, one in enumerate(scope.names.parsed.tables):
        end = span_of(one.node, text)[1]
        yield Edit(start=one.end, end=end, replacement=f" AS {table_by_position(number)}")
    positions = {source.name: number for number, source in enumerate(scope.sources)}
    for node in own_nodes(scope.select):
        table, name = scope.resolve(node) or ("", "")
        if not isinstance(node, exp.Column) or table not in positions:
            continue
        # Without a table, the name can also stand for a result column or a lambda's parameter.
        is_hidden = scope.names_other_item(node) or node.find_ancestor(exp.Lambda)
        if node.table or not is_hidden:
            column = column_by_position(positions[table], name.partition("\0")[0])
            start, end = span_of(node, text)
            fields = map(quoted, scope.written_fields(node))
            yield Edit(start=start, end=end, replacement=".".join([column, *fields]))
