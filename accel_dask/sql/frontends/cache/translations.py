"""Caches translations by statement form, which is the statement without its literal values.

Changing a literal can change other parts of the translation too. The cache therefore cannot simply
replace the literals in translated SQL. Instead, it works as follows:

1. A new query is translated a second time, with a marker in place of each WHERE predicate. The
   result is a *template*, which therefore does not depend on the values in those predicates.
2. The template is stored only if filling in the predicates gives the ordinary translation.
3. On a cache hit, the ordinary rules translate the predicates whose values have changed.

All other literals and parameters are part of the cache key. A hit also requires that the relevant
session state, such as a setting, is unchanged.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence, Set
from contextlib import nullcontext, suppress
from typing import Final, Generic, NamedTuple, TypeVar

from accel_dask.errors import AccelError, QueryCancelled, QueryError
from accel_dask.sql.cache import (
    MAX_INLINE_LENGTH,
    TREE_BYTES_PER_CHARACTER,
    BoundedCache,
    CacheBudget,
    Turn,
)
from accel_dask.sql.frontends.cache.conditions import (
    Condition,
    SharedTemplates,
    Term,
    Values,
    condition_of,
    identity,
)
from accel_dask.sql.frontends.cache.reads import ReadLog, Reads, are_unchanged
from accel_dask.sql.lexer.fingerprint import MAX_LENGTH
from accel_dask.sql.log_privacy import without_text
from accel_dask.sql.templates import SqlTemplate, marker

log = logging.getLogger(__name__)

_C = TypeVar("_C")
_R = TypeVar("_R")

_MAX_VARIANTS: Final = 4
"""The maximum number of templates for one cache key. Sessions with different settings can need
different templates.
"""
_TEMPLATE_BYTES: Final = 4096
"""The estimated memory overhead of a cached template, excluding its SQL and its predicates."""


class TemplateBuilder(Generic[_C]):
    """Collects information about a query while it is translated into a cache template.

    It records the query's WHERE predicates and the session state that the translation reads.
    """

    def __init__(
        self,
        context: _C,
        values: Values,
        excluded: Set[str],
        shared: SharedTemplates,
        *,
        defers: bool,
    ) -> None:
        self.defers: Final = defers
        """Whether WHERE predicates are translated separately.

        If so, the dialect calls `defer` for each predicate.
        """
        self.log: Final = ReadLog(excluded)
        self.conditions: Final[list[Condition[_C]]] = []
        self.uses: Final = Counter[int]()
        """The number of occurrences of each literal or parameter, by slot.

        The dialect counts them.
        """
        self._context, self._values, self._shared = context, values, shared
        self._deferred: dict[Hashable, Sequence[int]] = {}
        self._rejected: set[int] = set()

    def defer(
        self, key: Hashable, slots: Sequence[int], resolve: Callable[[], Term[_C]]
    ) -> str | None:
        """Record a predicate for separate translation, and return the marker that replaces it.

        Return None if the predicate must be translated together with its query.

        Args:
            key: Identifies the predicate. The same predicate can be deferred more than once.
            slots: The slot of each literal and parameter in the predicate.
            resolve: Resolves the columns of the predicate.
        """
        condition, distinct = None, tuple(dict.fromkeys(slots))
        with suppress(QueryError):
            reads = ReadLog(self.log.excluded)
            condition = condition_of(
                resolve(), distinct, self._context, self._values, reads, shared=self._shared
            )
        if condition is None:
            self._rejected.update(slots)
            return None
        self._deferred[key] = slots
        self.conditions.append(condition)
        return marker(len(self.conditions) - 1)

    def fixed_slots(self) -> tuple[int, ...]:
        """Return the indexes of the literals and parameters that must be part of the cache key.

        Some predicates are translated separately (see `defer`). A value that occurs only in such
        predicates is left out of the key.
        """
        deferred = Counter(slot for slots in self._deferred.values() for slot in slots)
        free = {slot for slot, count in deferred.items() if count == self.uses[slot]}
        free -= self._rejected
        return tuple(slot for slot in range(len(self._values)) if slot not in free)


class _Template(NamedTuple, Generic[_C, _R]):
    sql: SqlTemplate
    conditions: Sequence[Condition[_C]]
    """The predicate that fills each marker in `sql`."""
    reads: Reads
    metadata: _R
    size: int


class TranslationCache(Generic[_C, _R]):
    """A thread-safe cache of the translations from one SQL dialect.

    Each translation consists of SQL and metadata, such as the result columns. `_C` is the type of
    the dialect's translation context, and `_R` is the type of the metadata.
    """

    def __init__(
        self, budget: CacheBudget, excluded: Set[str], volatile: Iterable[str] = ()
    ) -> None:
        """Create an empty cache.

        Args:
            budget: The maximum number of entries and bytes.
            excluded: Context attributes that are not checked on a cache hit. Each must be either
                irrelevant to the translation or part of the key.
            volatile: Context attributes that differ for every statement, such as the current time.
                A query is not cached if its translation reads such an attribute.
        """
        self._excluded, self._volatile = excluded, tuple(volatile)
        self._fixed = BoundedCache[Hashable, tuple[int, ...] | bool](budget.split(8))
        """For each statement form, the indexes of the literals that must be part of the cache key.
        A form that cannot be cached maps to False.
        """
        self._shared: SharedTemplates = BoundedCache(budget.split(8))
        self._templates = BoundedCache[Hashable, tuple[_Template[_C, _R], ...]](
            CacheBudget(budget.entries, budget.bytes * 3 // 4)
        )

    def find(self, key: Hashable, values: Values, context: _C, turn: Turn) -> tuple[str, _R] | None:
        """Return the cached translation of a query, or None on a cache miss.

        `key` identifies the statement form, and `values` are the query's literals and parameters.
        `turn` is a context manager that limits the tenant's concurrent compilation work. It is
        entered only if unusually long predicates must be translated.
        """
        fixed = self._fixed.get(key)
        if not isinstance(fixed, tuple):
            return None
        for template in self._templates.get((key, fixed, identity(values, fixed))) or ():
            if are_unchanged(template.reads, context):
                sql = _filled(template, values, context, turn)
                return None if sql is None else (sql, template.metadata)
        return None

    def learn(
        self,
        key: Hashable,
        values: Values,
        context: _C,
        expected: tuple[str, _R],
        translate: Callable[[TemplateBuilder[_C]], tuple[str, _R]],
        length: int,
    ) -> None:
        """Add a query to the cache as a template.

        The template is cached only if it reproduces the ordinary translation, `expected`.

        Args:
            key: The statement form, plus any other input that is not recorded during translation.
            values: The values of the literals and parameters.
            context: The context of the query.
            expected: The result of translating the query without a template.
            translate: Translates the query again, reporting to the given builder.
            length: The length of the query in characters.
        """
        if not self._is_worthwhile(key, values, length):
            return
        for defers in (True, False) if length <= MAX_LENGTH else (False,):
            builder = TemplateBuilder(context, values, self._excluded, self._shared, defers=defers)
            try:
                sql, metadata = translate(builder)
            except QueryCancelled:
                raise
            except (AccelError, RecursionError):
                continue
            # The query has already been translated, so a bug in the cache must not fail it.
            except Exception as error:
                log.exception(
                    "Failed to create a translation template.", exc_info=without_text(error)
                )
                continue
            template, firsts = SqlTemplate.parse(sql), [c.first_sql for c in builder.conditions]
            is_valid = builder.log.is_repeatable and all(n < len(firsts) for n in template.slots)
            if is_valid and (template.fill(firsts), metadata) == expected:
                if any(map(builder.log.has_read, self._volatile)):
                    self._fixed.put(key, value=False, size=2 * length)
                    return
                fixed = builder.fixed_slots()
                full_key = key, fixed, identity(values, fixed)
                size = _TEMPLATE_BYTES + 2 * (length + len(sql) + len(full_key[2]))
                size += TREE_BYTES_PER_CHARACTER * sum(map(len, firsts))
                new = _Template(template, builder.conditions, builder.log.reads, metadata, size)
                variants = (new, *(self._templates.get(full_key) or ()))[:_MAX_VARIANTS]
                self._fixed.put(key, fixed, 2 * length)
                self._templates.put(full_key, variants, sum(one.size for one in variants))
                return

    def _is_worthwhile(self, key: Hashable, values: Values, length: int) -> bool:
        """Return whether a query is worth caching.

        Adding a query to the cache takes longer than translating the query. The first query of each
        statement form is always cached. Later queries of that form can differ in literals outside
        WHERE, as when a client pages with OFFSET. Such a query is not cached until it is repeated
        with the same literals.
        """
        fixed = self._fixed.get(key)
        if not isinstance(fixed, tuple):
            return fixed is None
        full_key = key, fixed, identity(values, fixed)
        if self._templates.get(full_key) is not None:
            return True
        self._templates.put(full_key, (), 2 * (length + len(full_key[2])))
        return False


def _filled(template: _Template[_C, _R], values: Values, context: _C, turn: Turn) -> str | None:
    conditions = template.conditions
    fragments = [condition.known_sql(context, values) or "" for condition in conditions]
    if not all(fragments):
        changed = [(n, conditions[n]) for n, text in enumerate(fragments) if not text]
        work = sum(len(c.first_sql) + len(identity(values, c.slots)) for _, c in changed)
        with turn() if work > MAX_INLINE_LENGTH else nullcontext():
            try:
                for number, condition in changed:
                    fragments[number] = condition.term.translate(context, values, None) or ""
            # The caller then translates the whole query, which reports the right error.
            except (AccelError, RecursionError):
                return None
        if not all(fragments):
            return None
    return template.sql.fill(fragments)
