"""Caches the translation of a query apart from its WHERE predicates.

Changing a literal can change other parts of a translation too, so new values cannot simply be
inserted into translated SQL. A query is therefore handled in parts (see `layouts`):

- Each WHERE predicate is parsed once for all queries and values, and translated whenever a query
  runs. If it recurs in a query, the dialect can compile it into a function of its values.
- The rest of the query is parsed and translated once, with a marker for each condition. Its
  translation is reused while the session state that it has read is unchanged. If it recurs with
  other dates or timestamps, the dialect can compile it into a function of those too.

If that fails, the trees of the parts are joined and translated in one piece, which also reports the
right error. The whole text is parsed only if a part cannot be parsed by itself.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Final, NamedTuple

from accel_dask.errors import AccelError
from accel_dask.sql.cache import MAX_INLINE_LENGTH, LockProvider, StatementCache
from accel_dask.sql.compose import Deferred, Sql, excerpt, joined
from accel_dask.sql.frontends.cache.layouts import Divider, Layout, Part, is_time, undivided
from accel_dask.sql.frontends.cache.reads import ReadLog, Reads, are_unchanged
from accel_dask.sql.frontends.constructs import Volatile, contains
from accel_dask.sql.lexer.fingerprint import MAX_BYTES, Fingerprint, Lexicon, LiteralValue
from accel_dask.sql.templates import SqlTemplate, marker

_MAX_VARIANTS: Final = 8
"""The number of translations of one query or predicate, for different settings and types."""
_MAX_ATTEMPTS: Final = 2
"""How often a query is compiled for its times in one state of the session."""
_MAX_COMPILED: Final = 32
"""The number of predicates that stay compiled for one WHERE clause."""
_ENTRY_BYTES: Final = 2048
_CLAUSE_BYTES: Final = 16 * 1024
_TREE_BYTES: Final = 100
"""The estimated size of a syntax tree for each character of SQL."""
_PART_BYTES: Final = 30
"""The estimated size of composed SQL for each of its characters."""
_BOUNDARY: Final = "\2\0"
"""Encloses the number of each condition in the SQL of a `_CompiledQuery`."""


class NotSeparable(Exception):
    """Raised if a predicate and the rest of its query must be translated together."""


class _NeedsLock(Exception):
    """Raised before expensive work if the compile lock is not held."""


_FAILURES: Final = (AccelError, NotSeparable, RecursionError)


@dataclass(slots=True, eq=False)
class Predicate:
    """A parsed predicate, in which the dialect can replace the values of the literals."""

    tree: Any
    replaceable: set[int]
    """The indexes of the literals that can be replaced."""
    is_connective: bool
    """Whether the outermost operator is AND, OR or a similar one."""
    fixed: Sequence[tuple[int, LiteralValue]] = ()
    """The index and value of each other literal, such as the scale of a type."""
    is_expensive: bool = False


Values = Sequence[Any]
"""The values of a predicate's literals, followed by those of its parameters."""
Compiled = Callable[[Values, Any], str | None]
"""Returns the SQL of a predicate in a context, or None if these values need the ordinary rules."""
Bound = Sequence[Sequence[tuple[Predicate, Values]]]
"""The predicates of each condition of a query, with their values."""
Defer = Callable[[int, Any], str]
"""Returns the SQL that stands for a condition, given the condition's index and its scope."""


_NOT_COMPILED: Final[tuple[Compiled, Reads]] = (lambda *_: None), ()


class _Divided(NamedTuple):
    """A layout that the parser has confirmed, and the predicates of each condition."""

    layout: Layout
    predicates: Sequence[Sequence[tuple[Predicate, Part, Sequence[int]]]] = ()
    """The last item of each triple has the indexes of the predicate's values in the query."""


class _Clause(NamedTuple):
    """An occurrence of a condition in a translation."""

    condition: int
    scope: Any
    marker: str
    following: str
    """The SQL up to the next condition."""
    compiled: dict[Predicate, list[tuple[Compiled, Reads]]]


class _Translation(NamedTuple):
    inputs: Hashable
    reads: Reads
    sql: str | None
    """The composed SQL with its markers, or None if the conditions cannot be separated."""
    start: str
    """The SQL before the first condition."""
    clauses: Sequence[_Clause]
    result: Any
    size: int
    is_repeatable: bool

    def serves(self, inputs: Hashable, context: object) -> bool:
        return self.inputs == inputs and are_unchanged(self.reads, context)


class _Request(NamedTuple):
    """A query to translate."""

    layout: Layout
    literals: Sequence[str]
    bound: Bound
    context: Any
    options: object


class _Query(NamedTuple):
    """A parsed query with markers for its conditions, and its latest translations."""

    key: Hashable
    size: int
    tree: Any
    translations: Sequence[_Translation] = ()


class _CompiledQuery(NamedTuple):
    """A translation, and a function that returns its SQL for other times."""

    example: _Translation
    fill: Compiled

    def pieces(self, times: Values, context: object) -> list[str] | None:
        """Return the SQL before the first condition, and the SQL after each condition."""
        sql = self.fill(times, context)
        return sql.split(_BOUNDARY)[::2] if sql else None


class CachingTranslator[C, R](ABC):
    """Translates the queries of one tenant from one dialect. Thread-safe.

    `C` is the type of the session's context, and `R` describes the result of a query. Parsing and
    the translation of anything but short predicates run inside the caller's `compile_lock`.
    """

    _LEXICON: ClassVar[Lexicon]
    _DIVIDER: ClassVar[Divider]
    _NOT_INPUTS: ClassVar[frozenset[str]]
    """The attributes of the context that are outputs, or that `_inputs` covers."""

    def __init__(self, cache: StatementCache | None = None) -> None:
        """Create a translator that stores its work in the tenant's `cache`, or in a new one."""
        self._cache = (cache or StatementCache()).entries
        self._latest = threading.local()

    @abstractmethod
    def _parse_query(self, text: str, *, has_markers: bool) -> Any: ...

    @abstractmethod
    def _parse_predicate(
        self, text: str, indexes: Mapping[int, int], values: Sequence[LiteralValue]
    ) -> Predicate:
        """Parse a predicate. `indexes` maps each literal's offset to its index in `values`."""

    @abstractmethod
    def _joined(self, tree: Any, layout: Layout, bound: Bound) -> Any:
        """Return a copy of `tree` that has the predicates `bound` in place of its markers."""

    @abstractmethod
    def _inputs(self, tree: Any, options: Any, layout: Layout, bound: Bound) -> Hashable:
        """Return what the translation of `tree` depends on, apart from the context."""

    @abstractmethod
    def _translate_query(
        self, tree: Any, context: C, log: ReadLog, inputs: Any, defer: Defer | None
    ) -> tuple[str, R]:
        """Translate `tree`, and record in `log` what it reads. Do not modify `context`."""

    @abstractmethod
    def _translate_predicate(self, tree: Any, scope: Any, context: C, values: Values) -> str:
        """Translate a predicate by the ordinary rules. `scope` was passed to `Defer`."""

    @abstractmethod
    def _compile_predicate(
        self, tree: Any, scope: Any, context: C, values: Values, log: ReadLog
    ) -> Compiled:
        """Compile a predicate for values like `values`, or raise NotSeparable."""

    def _compile_query(
        self, tree: Any, indexes: Mapping[int, int], times: Values, context: C, defer: Defer | None
    ) -> Compiled:
        """Compile a query for `times` like these, or raise NotSeparable; see `_parse_predicate`."""
        del tree, indexes, times, context, defer
        raise NotSeparable

    def _fingerprint(self, text: str) -> Fingerprint:
        """Return the fingerprint of `text`, which splitting has usually just computed."""
        latest = self._latest
        fingerprint: Fingerprint
        if text == getattr(latest, "text", None):
            fingerprint = latest.fingerprint
        else:
            fingerprint = self._LEXICON.fingerprint(text)
            if len(text) <= MAX_BYTES:
                latest.text, latest.fingerprint = text, fingerprint
        return fingerprint

    @staticmethod
    def _run[T](compile_lock: LockProvider, step: Callable[..., T], *arguments: object) -> T:
        """Call `step` without the lock, and again with it if the step finds expensive work."""
        try:
            return step(*arguments, is_locked=False)
        except _NeedsLock:
            pass
        with compile_lock():
            return step(*arguments, is_locked=True)

    def _translate(
        self, text: str, context: C, parameters: Values | None, options: object, *, is_locked: bool
    ) -> tuple[str, R]:
        """Translate a query. `parameters` is None if it is only described. See also `_inputs`."""
        fingerprint = self._fingerprint(text)
        if divided := self._divide(fingerprint, is_locked=is_locked):
            try:
                layout = divided.layout
                bound = self._bind(divided, fingerprint, parameters, is_locked)
                request = _Request(layout, fingerprint.literals, bound, context, options)
                try:
                    return self._assemble(self._for_times(request, is_locked), bound, context)
                except _FAILURES:  # Cache the whole tree, so that it is not parsed below.
                    rest = self._query(layout, fingerprint.literals, is_locked=is_locked)
                    build = partial(self._joined, rest.tree, layout, bound)
                    self._query(undivided(fingerprint.text), (), build, is_locked=is_locked)
            except _FAILURES:
                pass
        whole = _Request(undivided(fingerprint.text), (), (), context, options)
        return self._assemble(self._translation(whole, is_locked)[1], (), context)

    def _divide(self, fingerprint: Fingerprint, *, is_locked: bool) -> _Divided | None:
        """Return the parts of a query, if it has a layout that the parser confirms."""
        key = self._LEXICON, _Divided, fingerprint.key
        divided: _Divided | None = self._cache.get(key)
        if divided is None:
            if not is_locked:
                raise _NeedsLock
            divided = _Divided(undivided(""))
            try:
                if layout := self._DIVIDER.layout(fingerprint):
                    divided = self._confirm(layout, fingerprint)
            except _FAILURES:
                # If a literal is invalid, this raises, and the next query gets another chance.
                self._query(undivided(fingerprint.text), (), is_locked=True)
            # The entry keeps its predicates alive, but usually shares them with other entries.
            size = _TREE_BYTES * len(fingerprint.text) // 4
            self._cache.put(key, divided, _ENTRY_BYTES + size)
        return divided if divided.layout.rest.key else None

    def _script[T](self, text: str, split: Callable[[str], T], *, is_locked: bool) -> T:
        """Return the cached result of `split(text)`, which runs inside the compile lock."""
        key = self._LEXICON, text
        found: T | None = self._cache.get(key)
        if found is None:
            if not is_locked:
                raise _NeedsLock
            self._cache.put(key, found := split(text), _ENTRY_BYTES + _TREE_BYTES * len(text))
        return found

    def _confirm(self, layout: Layout, fingerprint: Fingerprint) -> _Divided:
        self._query(layout, fingerprint.literals, is_locked=True)
        values, conditions = self._LEXICON.values(fingerprint), []
        for parts, is_clause in layout.conditions:
            found = []
            for part in parts:
                own = [values[number] for number in part.literals]
                predicate = self._predicate(part, fingerprint, own, is_locked=True)
                if predicate.is_connective and not (is_clause and len(parts) == 1):
                    raise NotSeparable
                parameters = (len(values) + number for number in part.parameters or ())
                found.append((predicate, part, (*part.literals, *parameters)))
            conditions.append(found)
        return _Divided(layout, conditions)

    def _query(
        self,
        layout: Layout,
        literals: Sequence[str],
        build: Callable[[], Any] | None = None,
        *,
        is_locked: bool,
    ) -> _Query:
        """Return the query of `layout`, without its predicates. `build` replaces the parser."""
        rest, has_markers = layout.rest, bool(layout.conditions)
        key = self._LEXICON, _Query, has_markers, rest.key, *[literals[n] for n in rest.literals]
        query: _Query | None = self._cache.get(key)
        if query is None:
            if not is_locked:
                raise _NeedsLock
            text, _ = rest.text(literals)
            tree = build() if build else self._parse_query(text, has_markers=has_markers)
            query = _Query(key, _ENTRY_BYTES + _TREE_BYTES * len(text), tree)
            self._cache.put(key, query, query.size)
        return query

    def _predicate(
        self, part: Part, fingerprint: Fingerprint, values: Values, *, is_locked: bool
    ) -> Predicate:
        """Return the parsed predicate `part`, whose literals have the given values."""
        key = self._LEXICON, Predicate, part.key
        found: Predicate | None = self._cache.get(key)
        if found is None or any(values[index] != value for index, value in found.fixed):
            if not is_locked:
                raise _NeedsLock
            text, indexes = part.text(fingerprint.literals)
            found = self._parse_predicate(text, indexes, values)
            found.fixed = [(n, values[n]) for n in indexes.values() if n not in found.replaceable]
            self._cache.put(key, found, _ENTRY_BYTES + _TREE_BYTES * len(text))
        return found

    def _bind(
        self, divided: _Divided, query: Fingerprint, parameters: Values | None, is_locked: bool
    ) -> Bound:
        count = divided.layout.parameter_count
        if not is_locked and len(query.text) > len(divided.layout.rest.key) + MAX_INLINE_LENGTH:
            raise _NeedsLock
        if parameters is not None and len(parameters) < count:
            raise NotSeparable
        values = [*self._LEXICON.values(query), *(parameters or [None] * count)]
        bound = []
        for predicates in divided.predicates:
            pairs = []
            for known, part, indexes in predicates:
                predicate, own = known, [values[index] for index in indexes]
                if known.fixed:
                    predicate = self._predicate(part, query, own, is_locked=is_locked)
                if predicate.is_expensive and not is_locked:
                    raise _NeedsLock
                pairs.append((predicate, own))
            bound.append(pairs)
        return bound

    def _translation(self, request: _Request, is_locked: bool) -> tuple[_Query, _Translation]:
        """Return the query without its predicates, and its translation."""
        layout, literals, bound, context, options = request
        query = self._query(layout, literals, is_locked=is_locked)
        inputs = self._inputs(query.tree, options, layout, bound)
        for known in query.translations:
            if known.serves(inputs, context):
                return query, known
        if not is_locked:
            raise _NeedsLock
        return query, self._add_translation(query, context, inputs, len(bound))

    def _for_times(self, request: _Request, is_locked: bool) -> _Translation:
        """Return the same as `_translation`, if possible from a query with other times."""
        layout, literals, bound, context, options = request
        own = [literals[number] for number in layout.rest.literals]
        distinct = {time: n for n, time in enumerate(dict.fromkeys(filter(is_time, own)))}
        if not distinct or layout.rest.parameters:
            return self._translation(request, is_locked)[1]
        # The rules compare expressions, so the same times must be equal.
        places = [distinct.get(one, one) for one in own]
        key = self._LEXICON, _CompiledQuery, layout.rest.key, *places
        times = [*map(self._LEXICON.value, distinct)]
        tree, variants = self._cache.get(key) or (None, ())
        inputs = self._inputs(tree, options, layout, bound) if variants else None
        valid = [one for one in variants if one.example.serves(inputs, context)]
        for one in valid:
            if pieces := one.pieces(times, context):
                return self._with_pieces(one.example, pieces, request)
        query, known = self._translation(request, is_locked)
        if is_locked and known.is_repeatable and len(valid) < _MAX_ATTEMPTS:
            if tree is not None:  # Most queries never recur with other times.
                offsets = zip(layout.rest.text(literals)[1], places, strict=True)
                indexes = {offset: place for offset, place in offsets if isinstance(place, int)}
                new = self._compiled(query, known, indexes, times, context)
                variants = (new, *variants)[:_MAX_VARIANTS]
            self._cache.put(key, (query.tree, variants), query.size + known.size * len(variants))
        return known

    def _compiled(
        self,
        query: _Query,
        known: _Translation,
        indexes: Mapping[int, int],
        times: Values,
        context: C,
    ) -> _CompiledQuery:
        """Compile `query`, whose translation for `times` is `known`."""
        defer = (lambda index, _: f"{_BOUNDARY}{index}{_BOUNDARY}") if known.clauses else None
        expected = [known.start, *(one.following for one in known.clauses)]
        with suppress(*_FAILURES):
            fill = self._compile_query(query.tree, indexes, times, context, defer)
            new = _CompiledQuery(known, fill)
            if known.sql and new.pieces(times, context) == expected:
                return new
        return _CompiledQuery(known, _NOT_COMPILED[0])

    def _with_pieces(
        self, example: _Translation, pieces: list[str], request: _Request
    ) -> _Translation:
        """Return `example` with other SQL. Translation is deferred until its parts are needed."""
        start, *others = pieces
        clauses = [a._replace(following=b) for a, b in zip(example.clauses, others, strict=True)]
        sql = start + "".join([one.marker + one.following for one in clauses])

        def parts() -> Sequence[str]:
            composed = self._translation(request, is_locked=True)[1].sql
            return [composed if composed == sql else sql]

        return example._replace(sql=Deferred(sql, parts), start=start, clauses=clauses)

    def _assemble(self, known: _Translation, bound: Bound, context: C) -> tuple[str, R]:
        """Translate the predicates of a query, and insert them into the translation of the rest."""
        if known.sql is None:
            raise NotSeparable
        if not known.clauses:
            return known.sql, known.result
        pieces, translated = [known.start], {}
        for number, clause in enumerate(known.clauses):
            tests: list[str] = []
            for predicate, values in bound[clause.condition]:
                for compiled, reads in clause.compiled.get(predicate, ()):
                    is_valid = not reads or are_unchanged(reads, context)
                    if is_valid and (test := compiled(values, context)):
                        break
                else:
                    test = self._by_rules(predicate, clause, context, values)
                    translated[number, len(tests)] = test
                tests.append(test)
            pieces += f"({' AND '.join(tests)})" if len(tests) > 1 else tests[0], clause.following
        sql = "".join(pieces)
        parts = partial(self._parts, sql, known, bound, context, translated)
        return Deferred(sql, parts), known.result

    def _parts(
        self,
        sql: str,
        known: _Translation,
        bound: Bound,
        context: C,
        translated: Mapping[tuple[int, int], str],
    ) -> Sequence[str]:
        """Return the parts of `sql`. A compiled predicate has none, so the rules translate it."""
        replacements, position = [], len(known.start)
        for number, clause in enumerate(known.clauses):
            tests = [
                translated.get((number, index))
                or self._translate_predicate(predicate.tree, clause.scope, context, values)
                for index, (predicate, values) in enumerate(bound[clause.condition])
            ]
            condition = Sql("({})", joined(" AND ", tests)) if len(tests) > 1 else tests[0]
            replacements.append((position, position := position + len(clause.marker), condition))
            position += len(clause.following)
        composed = excerpt(known.sql or "", 0, position, replacements)
        return composed.parts if composed == sql else [sql]

    def _by_rules(self, predicate: Predicate, clause: _Clause, context: C, values: Values) -> str:
        """Translate a predicate, and try to compile it unless it is new to this clause."""
        sql = self._translate_predicate(predicate.tree, clause.scope, context, values)
        predicate.is_expensive = len(sql) > 4 * MAX_INLINE_LENGTH
        if contains(sql, Volatile):  # The rest of the query might repeat the condition.
            raise NotSeparable
        variants = clause.compiled.get(predicate)
        if variants is None:
            if len(clause.compiled) >= _MAX_COMPILED:
                clause.compiled.clear()
            clause.compiled[predicate] = []
        elif len(variants) < _MAX_VARIANTS and not predicate.is_expensive:
            log, variant = ReadLog(self._NOT_INPUTS), _NOT_COMPILED
            with suppress(*_FAILURES):
                new = self._compile_predicate(predicate.tree, clause.scope, context, values, log)
                if log.is_repeatable and new(values, context) == sql:
                    variant = new, log.reads
            variants.append(variant)
        return sql

    def _add_translation(
        self, query: _Query, context: C, inputs: Hashable, count: int
    ) -> _Translation:
        """Translate a query that has `count` conditions, and store the translation."""
        log, deferred = ReadLog(self._NOT_INPUTS), []

        def defer(index: int, scope: object) -> str:
            deferred.append((index, scope))
            return marker(len(deferred) - 1)

        sql, result = "", None
        with suppress(NotSeparable):
            sql, result = self._translate_query(
                query.tree, context, log, inputs, defer if count else None
            )
        template = SqlTemplate.parse(sql) if count else SqlTemplate((sql,), ())
        start, *pieces = template.pieces[::2]
        pairs = zip(template.slots, pieces, strict=True)
        clauses = [_Clause(*deferred[n], marker(n), following, {}) for n, following in pairs]
        # The translation can omit a condition, whose errors must still be reported.
        is_complete = len({clause.condition for clause in clauses}) == count
        size = (
            _ENTRY_BYTES + _CLAUSE_BYTES * len(clauses) + _PART_BYTES * len(sql) + len(str(inputs))
        )
        new = _Translation(
            inputs,
            log.reads,
            sql if is_complete else None,
            start,
            clauses,
            result,
            size,
            log.is_repeatable,
        )
        if log.is_repeatable:
            latest = (new, *query.translations)[:_MAX_VARIANTS]
            size = query.size + sum(one.size for one in latest)
            self._cache.put(query.key, query._replace(translations=latest), size)
        return new
