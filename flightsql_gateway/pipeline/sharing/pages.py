"""Recognizes the statements that form a dashboard page, and decides which of them share a scan.

A *page* is a series of aggregating statements with the same WHERE clause that arrive in quick
succession. Its first statement runs alone, so a lone statement is never delayed. A later statement
is combined with the statements that wait for a slot, and with the tiles that accompanied it on an
earlier page. Those tiles then find their result when they arrive.

A tile can have *own conditions*, such as `status = 'paid'`, which the rest of its page lacks. It
first forms a separate page. If that page has more conditions than one that was open at the same
time, and mostly other tiles, those conditions no longer separate pages.

A wrong prediction only wastes work. A statement reads a shared scan only if that scan has the
statement's source, conditions and expressions.
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from accel_dask.query_planner.plan import Fragment
from accel_dask.query_planner.sharing.scans import SharedScan, is_worth_sharing, shared_scan
from accel_dask.query_planner.sharing.tiles import Candidate, Tile, TileTemplate
from accel_dask.sql.cache import BoundedCache, CacheBudget, LockProvider
from accel_dask.sql.tree import Values
from flightsql_gateway.pipeline.sharing.rows import SharedRows

GAP_SECONDS: Final = 1.0
"""A page ends if none of its statements has arrived or finished for this long."""
SUSPENDED_SECONDS: Final = 300.0
"""How long tiles are not combined again after their shared scan has failed."""
_LOADING_SECONDS: Final = 0.02
_MAX_STATEMENTS: Final = 64
_MAX_PAGES: Final = 256
_MAX_SUSPENDED: Final = 64
_HISTORY: Final = CacheBudget(entries=1000, bytes=4 * 1024 * 1024)
_OWN_CONDITIONS: Final = CacheBudget(entries=1000, bytes=1024 * 1024)
_MAX_OWN_CONDITIONS: Final = 32
_MAX_OWN_LENGTH: Final = 512
"""The maximum length of a statement's own conditions together."""
_NEARBY_PAGES: Final = 8
"""The number of pages with which a page is compared when it ends."""

_Neighbors = Mapping[int, frozenset[str]]
"""The tiles that read one source on one page, by their identities.

Each value is the symmetric difference between the tile's conditions and those of the first tile.
"""


class _OwnConditions(NamedTuple):
    """The conditions that do not separate the pages of users with the same rights."""

    conditions: frozenset[str] = frozenset()
    suspended_until: float = 0


_NO_CONDITIONS: Final = _OwnConditions()


class _PageKey(NamedTuple):
    rights: Hashable
    context: Hashable
    period: tuple[str, ...]
    conditions: frozenset[str]


class _Seen(NamedTuple):
    """A tile as it occurred on its latest page."""

    template: TileTemplate
    values: Values
    filtered: Mapping[int, Sequence[str]]
    page: _Page
    neighbors: _Neighbors
    earlier: _Neighbors
    """The tile's neighbors on an earlier page."""

    def prediction(self, now: float) -> _Neighbors:
        """Return the tiles to expect. A page that is still loading does not have all of them."""
        is_loading = self.page.running or now - self.page.active_at < _LOADING_SECONDS
        return (is_loading and self.earlier) or self.neighbors


@dataclass(slots=True, eq=False)
class ScanRun:
    """One run of a shared scan."""

    scan: SharedScan
    tiles: frozenset[int]
    """The identities of the tiles that the scan was planned for."""
    has_ended: bool = False
    rows: SharedRows | None = None
    """The result. It stays None if the scan fails."""
    waiters: list[threading.Event] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class _Source:
    """The statements of one page that read the same source."""

    conditions: frozenset[str]
    """The conditions of the first statement."""
    tiles: dict[int, frozenset[str]] = field(default_factory=dict)
    """The `_Neighbors`, in the order of their arrival."""
    earlier: list[_Neighbors] = field(default_factory=list)
    """For each of `tiles`, its neighbors on its previous page."""
    runs: list[ScanRun] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class _Page:
    active_at: float
    members: list[Member] = field(default_factory=list)
    sources: dict[Hashable, _Source] = field(default_factory=dict)
    running: int = 0
    bytes: int = 0


class Member:
    """One statement of a page."""

    __slots__ = (
        "candidate", "identity", "is_analyzed", "is_waiting", "own", "page", "rights", "source",
        "tile",
    )  # fmt: skip

    def __init__(
        self, candidate: Candidate, rights: Hashable, own: frozenset[str], page: _Page
    ) -> None:
        self.candidate: Final = candidate
        self.rights: Final = rights
        self.own: Final = own
        """The statement's conditions that are not those of its page."""
        self.page = page
        self.is_waiting = True
        """Whether the statement has not started to run yet."""
        self.is_analyzed = False
        self.tile: Tile | None = None
        self.source: _Source | None = None
        self.identity = 0
        """A hash of what the statement has in common with the same tile on other pages."""


class Pages:
    """The recent pages of one tenant. Thread-safe."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._open: OrderedDict[_PageKey, _Page] = OrderedDict()
        self._own = BoundedCache[Hashable, _OwnConditions](_OWN_CONDITIONS)
        self._history = BoundedCache[int, _Seen](_HISTORY)
        self._suspended = deque[tuple[frozenset[int], float]](maxlen=_MAX_SUSPENDED)
        """The combinations of tiles that have failed, each with the end of its suspension."""

    def join(self, rights: Hashable, context: Hashable, candidate: Candidate) -> Member:
        """Add a statement to its open page, or start a new page.

        Only pages with the same `rights` predict each other's tiles. The statements of one page
        also have the same `context`.
        """
        with self._lock:
            now, pages = self._clock(), self._open
            while pages and (
                len(pages) >= _MAX_PAGES or now - next(iter(pages.values())).active_at > GAP_SECONDS
            ):
                key, ended = pages.popitem(last=False)
                self._find_own_conditions(key, ended, now)
                _close(ended)
            own = candidate.conditions & (self._own.get(rights) or _NO_CONDITIONS).conditions
            if sum(map(len, own)) > _MAX_OWN_LENGTH:
                own = frozenset()
            key = _PageKey(rights, context, candidate.period, candidate.conditions - own)
            page = pages.pop(key, None)
            if page and (
                now - page.active_at > GAP_SECONDS or len(page.members) >= _MAX_STATEMENTS
            ):
                _close(page)
                page = None
            page = pages[key] = page or _Page(now)
            page.active_at = now
            page.running += 1
            page.members.append(member := Member(candidate, rights, own, page))
            return member

    def _find_own_conditions(self, key: _PageKey, ended: _Page, now: float) -> None:
        """Compare a page that has ended with the pages that were active right after it."""
        for other_key, other in islice(self._open.items(), _NEARBY_PAGES):
            if other_key[:-1] != key[:-1] or other.active_at - ended.active_at > GAP_SECONDS:
                continue
            own, others = key.conditions, other_key.conditions
            is_narrower = own > others and _is_part_of(ended, other)
            if is_narrower or (own < others and _is_part_of(other, ended)):
                known, until = self._own.get(key.rights) or _NO_CONDITIONS
                found = (own ^ others).union(known if len(known) < _MAX_OWN_CONDITIONS else ())
                if until <= now:
                    self._own.put(key.rights, _OwnConditions(found), sum(map(len, found)))

    def analyze(self, member: Member, compile_lock: LockProvider) -> None:
        """Find the tile and the source of each statement on the page of `member`."""
        page = member.page
        for one in page.members.copy():
            if one.is_analyzed:
                continue
            run, joins = one.candidate.run, one.candidate.joins
            template = one.candidate.template(compile_lock)
            with self._lock:
                if template is not None and not one.is_analyzed:
                    one.identity = hash((one.rights, one.own, joins, template.identity(run)))
                    tile = one.tile = one.candidate.tile(template)
                    key = joins, template.source_key(run)
                    one.source = page.sources.setdefault(key, _Source(tile.conditions))
                    self._remember(one, one.source, tile)
                one.is_analyzed = True

    def _remember(self, member: Member, source: _Source, tile: Tile) -> None:
        identity, values, template = member.identity, member.candidate.run.values, tile.template
        if identity not in source.tiles:
            source.tiles[identity] = tile.conditions ^ source.conditions
            seen = self._history.get(identity)
            source.earlier.append(earlier := seen.prediction(self._clock()) if seen else {})
            seen = _Seen(template, values, tile.filtered, member.page, source.tiles, earlier)
            self._history.put(identity, seen, template.size + sum(map(len, values)))

    def covering(self, member: Member) -> ScanRun | None:
        """Return the shared scan that computes or has computed the statement, if there is one."""
        if member.source is None or (tile := member.tile) is None:
            return None
        return next((one for one in member.source.runs if one.scan.covers(tile)), None)

    def start(self, member: Member, alone: Fragment) -> tuple[ScanRun | None, bool]:
        """Return the shared scan for a statement that has a slot, and whether it must run the scan.

        `alone` is the statement's own plan. If the caller runs the scan, it must call `end`.
        """
        with self._lock:
            member.is_waiting = False
            source, run = member.source, member.candidate.run
            if (found := self.covering(member)) or source is None:
                return found, False
            now, chosen = self._clock(), dict[int, Tile]()
            failed = [tiles for tiles, until in self._suspended if now < until]
            selectivity = cache(partial(member.candidate.selectivity, member.own))
            for identity, tile in self._companions(member, source):
                more = {**chosen, identity: tile}
                is_suspended = any(tiles <= more.keys() for tiles in failed)
                if not is_suspended and is_worth_sharing([*more.values()], run, selectivity):
                    chosen = more
                elif not chosen:
                    break
            if len(chosen) < 2:
                return None, False
            scan_run = ScanRun(shared_scan([*chosen.values()], run, alone), frozenset(chosen))
            source.runs.append(scan_run)
            return scan_run, True

    def _companions(self, member: Member, source: _Source) -> Iterator[tuple[int, Tile]]:
        """Yield the statement's own tile, and then the tiles that wait or will probably follow."""
        tiles = [
            (one.identity, one.tile)
            for one in (member, *member.page.members)
            if (one is member or one.is_waiting) and one.source is source and one.tile
        ]
        # Dashboards can have tiles in common, so use the page that resembles this one the most.
        earlier = max(source.earlier[::-1], key=lambda one: len(source.tiles.keys() & one))
        # A tile that is on both pages shows which conditions the earlier first tile would have now.
        anchors = (source.tiles[one] ^ earlier[one] for one in earlier if one in source.tiles)
        first = source.conditions ^ next(anchors, frozenset())
        # A condition that all statements have could be a row policy, so a prediction must have it.
        common = source.conditions.difference(*source.tiles.values())
        for identity, difference in earlier.items():
            is_expected = identity not in source.tiles and common <= first ^ difference
            if is_expected and (seen := self._history.get(identity)):
                run = replace(member.candidate.run, values=seen.values, filtered=seen.filtered)
                tiles.append((identity, seen.template.fill(run, first ^ difference)))
        for identity, tile in tiles:
            if not any(one.scan.covers(tile) for one in source.runs):
                yield identity, tile

    def end(self, member: Member, scan_run: ScanRun, rows: SharedRows | None, limit: int) -> None:
        """Store the result of a scan, or None after a failure, and wake the statements that wait.

        The oldest pages are closed until all results together have at most `limit` bytes.
        """
        with self._lock:
            scan_run.rows, scan_run.has_ended = rows, True
            member.page.bytes += rows.size if rows else 0
            while sum([page.bytes for page in self._open.values()]) > limit:
                _close(self._open.popitem(last=False)[1])
            for waiter in scan_run.waiters:
                waiter.set()

    def waiter(self, scan_run: ScanRun) -> threading.Event:
        """Return a new event that is set when `scan_run` has ended."""
        event = threading.Event()
        with self._lock:
            scan_run.waiters.append(event)
            if scan_run.has_ended:
                event.set()
        return event

    def leave(self, member: Member) -> None:
        """Record that a statement has its result or has failed."""
        with self._lock:
            member.is_waiting, member.page.active_at = False, self._clock()
            member.page.running -= 1

    def exclude(self, member: Member) -> None:
        """Keep the tile of a statement that has failed out of shared scans for a while."""
        if member.tile is not None:
            self._suspend(frozenset([member.identity]))

    def suspend(self, member: Member, failed: ScanRun) -> None:
        """Do not repeat a scan that has failed for `SUSPENDED_SECONDS`."""
        self._suspend(failed.tiles)
        # An expression can fail for the rows that its tile's own conditions exclude.
        if len({conditions for _, conditions in failed.scan.sets}) > 1:
            until = self._clock() + SUSPENDED_SECONDS
            self._own.put(member.rights, _OwnConditions(suspended_until=until))

    def _suspend(self, tiles: frozenset[int]) -> None:
        with self._lock:
            self._suspended.append((tiles, self._clock() + SUSPENDED_SECONDS))


def _is_part_of(narrow: _Page, wide: _Page) -> bool:
    """Return whether a page with more conditions than `wide` seems to be on the same dashboard.

    If it has mostly the same tiles, or far more tiles, the conditions are a viewer's filters.
    """
    own, others = ({one.candidate.shape for one in page.members} for page in (narrow, wide))
    first, second = ({one.candidate.dataset for one in page.members} for page in (narrow, wide))
    are_different = 2 * len(own & others) < len(own | others)
    return are_different and len(own) <= 2 * len(others) and not first.isdisjoint(second)


def _close(page: _Page) -> None:
    """Let reference counting free a page as soon as its last statement has ended."""
    page.members, page.sources = [], {}
