"""Helpers for inspecting the nodes of a syntax tree."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from sqlglot import exp

from accel_dask.model.names import folded
from accel_dask.sql.tree import IS_PLUS, called

SEARCHES: Final = (
    exp.Contains, exp.EndsWith, exp.RegexpFullMatch, exp.RegexpLike, exp.StartsWith,
    exp.StrPosition,
)  # fmt: skip
"""The functions that search their first argument for their second one, as LIKE does."""
BASIC_COMPARISONS: Final = (exp.EQ, exp.NEQ, exp.LT, exp.LTE, exp.GT, exp.GTE)
"""The comparisons of two operands that are NULL if either operand is NULL."""
COMPARISON_SIGNS: Final[dict[type[exp.Expr], str]] = {
    exp.EQ: "=", exp.NEQ: "<>", exp.LT: "<", exp.LTE: "<=", exp.GT: ">", exp.GTE: ">=",
}  # fmt: skip
BINARY_COMPARISONS: Final = (*BASIC_COMPARISONS, exp.NullSafeEQ, exp.NullSafeNEQ)
"""The basic comparisons, and IS [NOT] DISTINCT FROM."""
_INEQUALITIES: Final[dict[type[exp.Expr], tuple[str, ...]]] = {
    exp.EQ: (">=", "<="), exp.GT: (">",), exp.GTE: (">=",), exp.LT: ("<",), exp.LTE: ("<=",),
}  # fmt: skip
_MIRRORED: Final[dict[type[exp.Expr], type[exp.Expr]]] = {
    exp.LT: exp.GT, exp.LTE: exp.GTE, exp.GT: exp.LT, exp.GTE: exp.LTE,
}  # fmt: skip


def has_only(node: exp.Expr, *names: str) -> bool:
    """Return whether `node` has no sqlglot arguments other than `names`.

    Callers use this to detect clauses and modifiers that they do not handle.
    """
    for name, value in node.args.items():  # noqa: SIM110 - a generator takes twice as long
        if value and name not in names:
            return False
    return True


def oriented(comparison: exp.Expr, operand: exp.Expr) -> type[exp.Expr]:
    """Return the class that `comparison` would have with `operand` on its left side.

    For the operand `x` of `5 < x`, that is `exp.GT`.
    """
    kind = type(comparison)
    return kind if comparison.this is operand else _MIRRORED.get(kind, kind)


def inequalities_of(node: exp.Expr) -> Iterator[tuple[exp.Expr, str, exp.Expr]]:
    """Yield each inequality that `node` implies, as its left side, operator and right side."""
    if isinstance(node, exp.Between) and has_only(node, "this", "low", "high"):
        yield node.this, ">=", node.args["low"]
        yield node.this, "<=", node.args["high"]
    for operator in _INEQUALITIES.get(type(node), ()):
        yield node.this, operator, node.expression
        yield node.expression, operator.translate(str.maketrans("<>", "><")), node.this


def conjuncts_of(node: exp.Expr) -> list[exp.Expr]:
    """Return the operands of a condition's top-level AND."""
    return flat(node, exp.And)


def conditions_of(clause: exp.Expr) -> list[exp.Expr]:
    """Return the conjuncts of a WHERE clause or of a join's ON clause."""
    condition = clause.this if isinstance(clause, exp.Where) else clause.args.get("on")
    return conjuncts_of(condition) if condition is not None else []


def equated(condition: exp.Expr) -> tuple[exp.Expr, exp.Expr, bool] | None:
    """Return the two operands that a filter requires to be equal, and whether NULL equals NULL."""
    is_negated = type(condition) is exp.Not
    test = unparenthesized(condition.this) if is_negated else condition
    if type(test) in ((exp.NEQ, exp.NullSafeNEQ) if is_negated else (exp.EQ, exp.NullSafeEQ)):
        matches_nulls = type(test) not in BASIC_COMPARISONS
        return unparenthesized(test.this), unparenthesized(test.expression), matches_nulls
    # Power BI writes `a = b OR a IS NULL AND b IS NULL`.
    terms = sorted(map(conjuncts_of, flat(condition, exp.Or)), key=len)
    if [*map(len, terms)] != [1, 2] or (found := equated(terms[0][0])) is None:
        return None
    are_tested = any(
        all(map(_tests_for_null, x, found[:2], strict=False)) for x in (terms[1], terms[1][::-1])
    )
    return (found[0], found[1], True) if are_tested else None


def _tests_for_null(test: exp.Expr, operand: exp.Expr) -> bool:
    """Return whether `test` is IS NULL of a column `operand`, with or without its cast."""
    column = unparenthesized(operand.this) if is_cast(operand) else operand
    is_null = type(test) is exp.Is and type(test.expression) is exp.Null
    if not is_null or not has_only(test, "this", "expression"):
        return False
    return type(column) is exp.Column and unparenthesized(test.this) in (column, operand)


def flat(
    node: exp.Expr, connector: type[exp.Connector], *, keeps_parentheses: bool = False
) -> list[exp.Expr]:
    """Flatten a chain such as `a AND b AND c` into its operands, without using recursion."""
    found: list[exp.Expr] = []
    pending = [node]
    while pending:
        part = pending.pop()
        if isinstance(part, exp.Paren) and not keeps_parentheses:
            pending.append(part.this)
        elif type(part) is connector and has_only(part, "this", "expression"):
            pending += (part.expression, part.this)
        else:
            found.append(part)
    return found


def count_of(clause: exp.Expr) -> int | None:
    """Return the count of a LIMIT or OFFSET, or None if it is not a plain integer literal."""
    value = clause.args.get("expression")
    if not isinstance(value, exp.Literal) or value.is_string or clause.args.get("limit_options"):
        return None
    return int(value.name) if value.name.isdigit() else None


def limit_of(query: exp.Expr) -> int | None:
    """Return the sum of LIMIT and OFFSET, or None without a LIMIT or if a count is no literal."""
    counts = [count_of(clause) for clause in clauses_of(query, "limit", "offset")]
    return sum(filter(None, counts)) if query.args.get("limit") and None not in counts else None


def clauses_of(query: exp.Expr, *names: str) -> list[exp.Expr]:
    """Return the clauses or list elements that `query` has under sqlglot's argument `names`."""
    values = (query.args.get(name) or [] for name in names)
    return [part for value in values for part in (value if isinstance(value, list) else [value])]


def outer_clauses(query: exp.Expr, *names: str) -> list[exp.Expr]:
    """Return the clauses `names` that follow parentheses around `query`.

    DuckDB evaluates them in the scope of `query`.
    """
    found, node = [], query.parent
    while isinstance(node, exp.Subquery):
        found += clauses_of(node, *names)
        node = node.parent
    return found


def distinct_keys(select: exp.Select) -> list[exp.Expr]:
    """Return the expressions of DISTINCT ON, or an empty list."""
    on = distinct.args.get("on") if (distinct := select.args.get("distinct")) else None
    return on.expressions if isinstance(on, exp.Tuple) else []


def bare(item: exp.Expr) -> exp.Expr:
    """Return a select-list item without its alias."""
    return item.this if isinstance(item, exp.Alias) else item


def unparenthesized(node: exp.Expr) -> exp.Expr:
    """Return `node` without the parentheses around it. A unary plus is kept."""
    while type(node) is exp.Paren and not node.meta_get(IS_PLUS):
        node = node.this
    return node


def outermost(node: exp.Expr, *wrappers: type[exp.Expr]) -> exp.Expr:
    """Return the outermost of the `wrappers` that directly surround `node`, or else `node`.

    The parent of the result is the first ancestor of another class.
    """
    while isinstance(node.parent, wrappers):
        node = node.parent
    return node


def treats_null_as_false(condition: exp.Expr) -> bool:
    """Return whether it makes no difference if `condition` is NULL instead of false."""
    condition = outermost(condition, exp.And, exp.Or, exp.Paren)
    owner = condition.parent
    if isinstance(owner, exp.If) and condition.arg_key == "this":
        return not (isinstance(owner.parent, exp.Case) and owner.parent.this)
    return isinstance(owner, exp.Where | exp.Join)


def is_cast(node: exp.Expr) -> bool:
    """Return whether `node` is a CAST or a TRY_CAST that has only an operand and a type."""
    return isinstance(node, exp.Cast) and has_only(node, "this", "to", "safe")


def own_select(table: exp.Expr) -> exp.Select | None:
    """Return the SELECT that has `table` in its FROM or JOIN clause.

    Return None if there is no such SELECT, or if a PIVOT or a sample is applied to the table.
    """
    if table.args.get("pivots") or table.args.get("sample"):
        return None
    parent = table.parent
    if isinstance(parent, exp.From | exp.Join) and isinstance(parent.parent, exp.Select):
        return parent.parent
    return None


def is_read_as_set(select: exp.Expr) -> bool:
    """Return whether the statement's result is the same without the duplicate rows of `select`."""
    node = select
    if isinstance(select.parent, exp.Subquery) and has_only(select.parent, "this"):
        node = select.parent
    reader = node.parent
    if clauses_of(select, "limit", "offset"):
        return isinstance(reader, exp.Exists) and limit_of(select) == 1
    if isinstance(reader, exp.SetOperation):
        return bool(reader.args.get("distinct"))
    is_in = isinstance(reader, exp.In) and node.arg_key == "query"
    return is_in or isinstance(reader, exp.Exists | exp.Any | exp.All)


def is_array_query(query: exp.Expr) -> bool:
    """Return whether `query` is the argument of `ARRAY(...)`.

    DuckDB copies the sort keys of such a SELECT into its select list. There, a column takes
    precedence over an alias, and ALL stands for the columns of the FROM clause. The sort keys of a
    set operation see only the names of its result, and then the enclosing query.
    """
    return called(query.find_ancestor(exp.Array, exp.Select, exp.SetOperation)) == "array"


def own_nodes(node: exp.Expr) -> list[exp.Expr]:
    """Return `node` and its descendants, excluding subqueries."""
    found, pending = [node], [*filter(None, node.args.values())]
    while pending:
        part = pending.pop()
        if type(part) is list:
            pending += part
        elif isinstance(part, exp.Expr) and not isinstance(part, exp.Query):
            found.append(part)
            if type(part) is not exp.Identifier:
                pending += filter(None, part.args.values())
    return found


def is_joined_list(node: exp.Expr) -> bool:
    """Return whether `node` is an `unnest` in a join, as in `FROM t, unnest(t.items) AS u(x)`.

    Each row of such a join derives from exactly one row of the preceding tables.
    """
    if isinstance(node, exp.Lateral):
        return isinstance(node.this, exp.Unnest) and is_joined_list(node.this)
    around = node.parent
    around = around.parent if isinstance(around, exp.Lateral) else around
    return isinstance(node, exp.Unnest) and isinstance(around, exp.Join)


def hides_columns(node: exp.Expr) -> bool:
    """Return whether `node` reads columns that the planner cannot list.

    Two kinds of node do so: `COLUMNS(...)`, and a lambda that contains column references.
    """
    if isinstance(node, exp.Lambda):
        return node.find(exp.Column) is not None
    return isinstance(node, exp.Columns)


def passes_collation(node: exp.Expr) -> bool:
    """Return whether `node` is a COLLATE whose effect extends beyond a single comparison.

    This is true for `SELECT x COLLATE NOCASE`, because the result column keeps the collation. It is
    false for `WHERE x COLLATE NOCASE = 'a'`.
    """
    if not isinstance(node, exp.Collate):
        return False
    return not isinstance(outermost(node, exp.Paren).parent, exp.Predicate)


def may_be_opaque(nodes: Iterable[exp.Expr]) -> bool:
    """Check quickly whether `nodes` might include a construct that `opaque_part` reports.

    If the result is False, `opaque_part` does not have to be called for any SELECT in the tree.
    """
    return not _OPAQUE.keys().isdisjoint(map(type, nodes))


def aliases_of(select: exp.Select) -> frozenset[str]:
    """Return the folded aliases in the select list, including those of RENAME and REPLACE."""
    return frozenset(aliased_expressions(select))


def aliased_as(name: str, select: exp.Select) -> list[exp.Expr]:
    """Return the expressions of the select list that have the folded alias `name`."""
    return aliased_expressions(select).get(name, [])


def aliased_expressions(select: exp.Select) -> dict[str, list[exp.Expr]]:
    """Return the expressions of the select list, RENAME and REPLACE, by their folded aliases."""
    stars = [item for item in select.expressions if item.is_star]
    found: dict[str, list[exp.Expr]] = {}
    for item in (*select.expressions, *[node for star in stars for node in own_nodes(star)]):
        if isinstance(item, exp.Alias):
            found.setdefault(folded(item.alias), []).append(item.this)
    return found


def opaque_part(select: exp.Select) -> str:
    """Find a construct in `select` that prevents the use of partial results and rollups.

    Return the construct's name, or '' if there is none. There are three such constructs:

    - COLLATE, which loses its effect when values are sent to another executor.
    - A sample clause, because each executor would draw a separate sample.
    - `COLUMNS(...)` and similar expressions, which read columns without naming them.
    """
    for node in select.walk(prune=lambda part: part is select.args.get("with_")):
        name = _OPAQUE.get(type(node))
        if name is not None and (
            not isinstance(node, exp.Lambda | exp.Collate)
            or hides_columns(node)
            or passes_collation(node)
        ):
            return name
    return ""


GROUPING_SETS: Final = (exp.Rollup, exp.Cube, exp.GroupingSets)
_OPAQUE: Final[dict[type[exp.Expr], str]] = {
    exp.Collate: "COLLATE",
    exp.Columns: "COLUMNS()",
    exp.Lambda: "a lambda that refers to columns",
    exp.Pivot: "PIVOT or UNPIVOT",
    exp.Summarize: "SUMMARIZE",
    exp.TableSample: "a sample",
}


def is_by_chance(sample: exp.Expr) -> bool:
    """Return whether `sample` selects each row independently of the other rows."""
    method = sample.text("method").lower()
    return sample.args.get("percent") is not None and method in {"system", "bernoulli"}


def column_at(node: exp.Expr) -> exp.Column | None:
    """Return the column that `node` refers to, or None if it is not a column reference.

    In a call such as `name.upper()`, sqlglot parses `name` as a plain identifier. This function
    creates a column node for such an identifier.
    """
    if isinstance(node, exp.Dot) and isinstance(node.this, exp.Identifier):
        return exp.Column(this=node.this.copy())
    return node if isinstance(node, exp.Column) else None


def names_in(parts: Iterable[Any]) -> list[exp.Expr]:
    """Return the outermost nodes in `parts` that might refer to columns.

    Such nodes are column references, stars, subqueries, `COLUMNS(...)` and lambdas that use
    columns.
    """
    found: list[exp.Expr] = []
    pending = [*filter(None, parts)]
    while pending:
        part = pending.pop()
        kind = type(part)
        if kind in _LEAVES:
            continue
        if kind is list:
            pending += part
        elif kind is exp.Column:
            found.append(part)
            if type(part.args.get("this")) is exp.Star:
                pending.append(part.this)
        elif not isinstance(part, _NAMING):
            pending += filter(None, part.args.values()) if isinstance(part, exp.Expr) else ()
        elif isinstance(part, exp.Query):
            found.append(part)
        elif kind is exp.Dot or kind is exp.Star:
            found += [part] if kind is exp.Star or type(part.this) is exp.Identifier else []
            pending += part.args.values()
        elif hides_columns(part):
            found.append(part)
            pending.append(part.this)
    return found


_NAMING: Final = (exp.Query, exp.Dot, exp.Star, exp.Columns, exp.Lambda)
_LEAVES: Final[frozenset[type]] = frozenset(
    [exp.Identifier, exp.Literal, exp.Null, exp.Boolean, exp.DataType, str, bool]
)
"""The types that cannot contain a name. A statement can have thousands of literals."""


class Direction(NamedTuple):
    """The direction of a sort key."""

    is_descending: bool = False
    nulls_first: bool = False

    @classmethod
    def of(cls, ordered: exp.Expr) -> Direction:
        """Return the direction of an element of ORDER BY."""
        return cls(bool(ordered.args.get("desc")), bool(ordered.args.get("nulls_first")))

    @property
    def sql(self) -> str:
        """The words that follow the key, such as ` DESC`. The default direction has none."""
        return " DESC" * self.is_descending + " NULLS FIRST" * self.nulls_first


ASCENDING: Final = Direction()
