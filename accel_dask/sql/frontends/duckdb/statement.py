"""A statement as the stages hand it to each other: its text, and its tree on demand."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from accel_dask.errors import QueryError
from accel_dask.model.ids import TenantId
from accel_dask.model.tenant import Quota
from accel_dask.sql.compose import Composed, excerpt, plain
from accel_dask.sql.frontends.duckdb.checks import check_complexity
from accel_dask.sql.frontends.duckdb.parameters import parse_fingerprint, unshared
from accel_dask.sql.lexer.conjuncts import Conjuncts, Part
from accel_dask.sql.lexer.fingerprint import DUCKDB, Fingerprint
from accel_dask.sql.lexer.placeholders import placeholders, replaced
from accel_dask.sql.subtrees import Subtree
from accel_dask.sql.tree import ParsedQuery


class Statement:
    """A statement in DuckDB's SQL, for one tenant.

    A stage finds its cached work by the `fingerprint`, and asks for the tree only on a miss. The
    text is parsed at most once, and not at all if an earlier stage has composed it.
    """

    __slots__ = ("_compose", "_conjuncts", "_fingerprint", "_parsed", "_parts", "_spare", "text")

    def __init__(
        self,
        sql: str,
        compose: Callable[[], str] | None = None,
        fingerprint: Fingerprint | None = None,
    ) -> None:
        """Wrap `sql`. Unless it is composed SQL itself, `compose` can supply it with its parts."""
        if isinstance(sql, Composed):
            compose = sql.__str__
        self.text: Final = plain(sql)
        self._compose, self._fingerprint = compose, fingerprint
        self._parsed: ParsedQuery | QueryError | None = None
        self._conjuncts: Conjuncts | None = None
        self._parts: dict[Part, Statement] = {}
        self._spare: list[ParsedQuery] = []
        """A tree that `satisfies` has built, until a thread takes it."""

    @property
    def fingerprint(self) -> Fingerprint:
        if self._fingerprint is None:
            self._fingerprint = DUCKDB.fingerprint(self.text)
        return self._fingerprint

    @property
    def conjuncts(self) -> Conjuncts:
        found = self._conjuncts = self._conjuncts or Conjuncts(self.fingerprint)
        return found

    def part(self, part: Part, tenant: TenantId, quota: Quota) -> Statement:
        """Return a statement with only some of the `conjuncts`. It needs no parse of its own."""
        if (found := self._parts.get(part)) is None:
            own, compose = part.of(self.fingerprint), partial(self._excerpt, part, tenant, quota)
            found = self._parts[part] = Statement(own.text, compose, own)
        return found

    def parsed(self, tenant: TenantId, quota: Quota) -> ParsedQuery:
        """Return the statement's tree, with all its literals.

        Raises:
            QueryError: If the gate rejects the statement.
        """
        parsed = self._parsed
        if parsed is None:
            sql = self._composed() or self.text
            try:
                parsed = self._new_tree(sql, tenant, quota)
            except QueryError as error:
                parsed = error
            self._parsed = parsed
        if isinstance(parsed, QueryError):
            raise parsed
        check_complexity(parsed.joins, parsed.set_operations, quota)
        return parsed

    def unshared(self, tenant: TenantId, quota: Quota) -> ParsedQuery:
        """Return a tree like that of `parsed`, which the caller may modify.

        Raises:
            QueryError: If the gate rejects the statement.
        """
        sql = None if self._parsed else self._composed()
        if sql is None:
            return unshared(self.parsed(tenant, quota))
        return self._new_tree(sql, tenant, quota)

    def satisfies(
        self, test: Callable[[ParsedQuery], bool], tenant: TenantId, quota: Quota
    ) -> bool:
        """Apply `test` to the tree. It must keep no node, because `unshared` can take the tree.

        Raises:
            QueryError: If the gate rejects the statement.
        """
        sql = None if self._parsed else self._composed()
        if sql is None:
            return test(self.parsed(tenant, quota))
        result = test(parsed := self._new_tree(sql, tenant, quota))
        self._spare.append(parsed)
        return result

    def composed(self, tenant: TenantId, quota: Quota) -> str:
        """Return the statement with its parts. Unlike `text`, it can be normalized.

        Raises:
            QueryError: If the statement must be parsed for this, and the gate rejects it.
        """
        sql = None if self._parsed else self._composed()
        return sql or Subtree.of(self.parsed(tenant, quota))

    def release(self) -> None:
        """Free the tree and the parts. Receipts and caches keep a query long after it has run."""
        self._compose = self._conjuncts = self._parsed = None
        self._parts.clear()
        self._spare.clear()

    def _new_tree(self, sql: str, tenant: TenantId, quota: Quota) -> ParsedQuery:
        with suppress(IndexError):
            parsed = self._spare.pop()
            check_complexity(parsed.joins, parsed.set_operations, quota)
            return parsed
        return parse_fingerprint(sql, self.fingerprint, tenant, quota)

    def _excerpt(self, part: Part, tenant: TenantId, quota: Quota) -> str:
        sql = self.composed(tenant, quota)
        is_same = sql == self.fingerprint.text
        conjuncts = self.conjuncts if is_same else Conjuncts(DUCKDB.fingerprint(sql))
        if not conjuncts.spans:  # The statement has become too long for a fingerprint.
            return ""
        return excerpt(sql, 0, len(sql), conjuncts.replacements(part.selection))

    def _composed(self) -> str | None:
        if (compose := self._compose) is None:
            return None
        sql = compose()
        self._compose = sql.__str__
        # The caches identify the statement by its text, so the parts must not differ from it.
        is_same = sql == self.text or _unspaced(sql) == _unspaced(self.fingerprint.text)
        return sql if is_same and isinstance(sql, Composed) else None


def _unspaced(sql: str) -> str:
    """Return `sql` without the differences that the gate's normalization can cause."""
    if "?" in sql:
        sql = replaced(sql, {one.key: f"${one.key}" for one in placeholders(sql)})
    return "".join(sql.split()).rstrip(";")
