"""Prints a statement in DuckDB's SQL, by applying edits to the text that it was parsed from.

SQL is never regenerated from the syntax tree, so that DuckDB runs what the user wrote. The printed
SQL keeps the nodes that no edit touches as its parts, so a rewritten statement is not parsed again.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Final

from sqlglot import exp

from accel_dask.sql.compose import Deferred, Replacement, Sql, excerpt, identifier
from accel_dask.sql.subtrees import Subtree
from accel_dask.sql.tree import KEYWORD, SPAN, Edit, ParsedQuery, TableReference, span_of

_MARK: Final = re.compile("\0([0-9]+)\0")
_MERGING: Final = re.compile(r"""[\w$\0]{2}|""|''|--""")


class SplicedText:
    """A statement's SQL text together with the edits to apply to it."""

    def __init__(self, parsed: ParsedQuery, edits: Iterable[Edit] = ()) -> None:
        self.parsed: Final = parsed
        self.edits: Final = list(edits)

    def span(self, node: exp.Expr) -> tuple[int, int] | None:
        """Return the start and end of `node`, or None if no text corresponds to it."""
        return span_of(node)

    def start_of(self, select: exp.Select) -> int | None:
        """Return the offset of the `SELECT` or `FROM` that starts `select`, after any WITH."""
        start: int | None = select.meta_get(KEYWORD)
        return start

    @property
    def text(self) -> str:
        return self.parsed.text

    def cut(self, start: int, end: int, more: Iterable[Edit] = ()) -> str:
        """Return the text from `start` to `end` with the edits in that range applied.

        `more` contains additional edits for this call only. If an edit in `more` replaces some
        text, any stored edits inside that text are ignored.
        """
        more = [edit for edit in more if start <= edit.start and edit.end <= end]
        within = [
            edit
            for edit in self.edits
            if start <= edit.start
            and edit.end <= end
            and not edit.start == edit.end == end
            and not any((one.start, one.end) == (edit.start, edit.end) for one in more)
        ]
        return self._composed(start, end, [*within, *more])

    def all(self, more: Collection[Edit] = ()) -> str:
        """Return the whole statement with all edits applied. See `cut` for `more`."""
        replaced = {(edit.start, edit.end) for edit in more}
        kept = [edit for edit in self.edits if (edit.start, edit.end) not in replaced]
        return self._composed(0, len(self.parsed.text), [*kept, *more])

    def _composed(self, start: int, end: int, edits: list[Edit]) -> str:
        parsed = self.parsed
        if containers := parsed.containers:
            edits = [_no_list(one, containers) if one.start > start else one for one in edits]
        text, applied = _applied(parsed.text[:end], _outermost(edits), start)
        return Deferred(text, lambda: excerpt(Subtree.of(parsed), start, end, applied).parts)


def _no_list(edit: Edit, containers: Collection[tuple[int, int]]) -> Edit:
    """Keep `edit` from putting a parenthesis after the IN of `x IN y`, which would start a list."""
    if not edit.replacement.startswith("(") or all(edit.start != at for at, _ in containers):
        return edit
    template = "coalesce({})" if (edit.start, edit.end) in containers else "coalesce{}"
    return replace(edit, replacement=Sql(template, edit.replacement))


def _outermost(edits: list[Edit]) -> list[Edit]:
    """Return the edits that are not inside a longer range that another edit replaces."""
    ranges = [(-1, -1)]
    for edit in sorted(edits, key=lambda edit: (edit.start, -edit.end)):
        if edit.start < edit.end > ranges[-1][1]:
            ranges.append((edit.start, edit.end))
    outermost = set(ranges)
    return [
        edit
        for edit in edits
        if (edit.start, edit.end) in outermost
        or ranges[bisect_left(ranges, (edit.start,)) - 1][1] <= edit.start == edit.end
    ]


def apply_edits(text: str, edits: list[Edit], at: int = 0) -> str:
    """Apply `edits` to `text`, and return the result from offset `at` onward.

    Several insertions at the same offset are applied in the order given. A space is added where
    two tokens would otherwise merge, as when `(x)` is replaced with `y` in `NOT(x)IS NULL`.
    """
    return _applied(text, edits, at)[0]


def _applied(text: str, edits: list[Edit], at: int) -> tuple[str, list[Replacement]]:
    """Return the result of `apply_edits`, and the replacements that it made, including spaces."""
    pieces, made, last = [], list[Replacement](), ""

    def add(start: int, end: int, piece: str, *, is_replacement: bool) -> None:
        nonlocal last
        if _MERGING.fullmatch(f"{last}{piece[:1]}"):
            pieces.append(" ")
            made.append((start, start, " "))
        pieces.append(piece)
        made.extend([(start, end, piece)] * is_replacement)
        last = piece[-1:] or last

    for edit in sorted(edits, key=lambda edit: (edit.start, edit.end)):
        add(at, edit.start, text[at : edit.start], is_replacement=False)
        add(max(at, edit.start), at := max(at, edit.end), edit.replacement, is_replacement=True)
    add(at, len(text), text[at:], is_replacement=False)
    return "".join(pieces), made


def placeholders(parsed: ParsedQuery) -> list[tuple[exp.Placeholder, int]]:
    """Return the syntax node and the 0-based number of each parameter.

    Return an empty list if the tree and the SQL text have different numbers of parameters.
    """
    nodes = list(parsed.tree.find_all(exp.Placeholder)) if parsed.marks else []
    if len(nodes) != len(parsed.marks):
        return []
    nodes.sort(key=lambda node: node.meta.get(SPAN, (0,))[0])
    return [(node, mark.number) for node, mark in zip(nodes, parsed.marks, strict=True)]


def parameter_edits(parsed: ParsedQuery) -> list[Edit]:
    """Return edits that replace each parameter with a temporary marker that holds its number.

    `number_parameters` converts the markers back once the final SQL has been assembled.
    """
    return [
        Edit(start=mark.start, end=mark.end, replacement=f"\0{mark.number}\0")
        for mark in parsed.marks
    ]


def number_parameters(sql: str) -> tuple[str, tuple[int, ...]]:
    """Replace the temporary markers from `parameter_edits` with `$1`, `$2` and so on.

    Return (new SQL, indexes). For each new parameter, `indexes` gives its 0-based index in the
    user's query.
    """
    order: dict[str, int] = {}

    def numbered(match: re.Match[str]) -> str:
        return f"${order.setdefault(match[1], len(order) + 1)}"

    numbered_sql = _MARK.sub(numbered, sql)
    return numbered_sql, tuple(map(int, order))


def restore_parameters(sql: str) -> str:
    """Replace each temporary marker from `parameter_edits` with the original `$n` parameter."""
    return _MARK.sub(lambda match: f"${int(match[1]) + 1}", sql)


def table_edit(reference: TableReference, relation: str) -> Edit:
    """Return the edit that replaces a table name with `relation`."""
    if not reference.has_alias:
        relation = Sql("{} AS {}", relation, identifier(reference.table))
    return Edit(start=reference.start, end=reference.end, replacement=relation)
