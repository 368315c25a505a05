"""Recognizes the statements that form a dashboard page, and decides which of them share a scan.

A *page* is a series of aggregating statements with the same WHERE clause that arrive in quick
succession. Its first statement runs alone, so a lone statement is never delayed. A later statement
is combined with the statements that wait for a slot, and with the tiles that accompanied it on an
earlier page. Those tiles then find their result when they arrive.

A wrong prediction only wastes work. A statement reads a shared scan only if that scan has the
statement's own source and expressions.
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Hashable, Iterator
from dataclasses import dataclass, field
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


class _Seen(NamedTuple):
    """A tile as it occurred on its latest page."""

    template: TileTemplate
    values: Values
    page: _Page
    neighbors: Collection[int]
    """The identities of the tiles that read the same source on that page."""
    earlier: Collection[int]
    """The tile's neighbors on an earlier page."""

    def prediction(self, now: float) -> Collection[int]:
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
    """The statements of one page that read the same rows."""

    tiles: dict[int, None] = field(default_factory=dict)
    """The identities of the statements, in the order of their arrival."""
    earlier: list[Collection[int]] = field(default_factory=list)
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

    __slots__ = ("candidate", "identity", "is_analyzed", "is_waiting", "page", "source", "tile")

    def __init__(self, candidate: Candidate, page: _Page) -> None:
        self.candidate: Final = candidate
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
        self._open: OrderedDict[Hashable, _Page] = OrderedDict()
        self._history = BoundedCache[int, _Seen](_HISTORY)
        self._suspended = deque[tuple[frozenset[int], float]](maxlen=_MAX_SUSPENDED)
        """The combinations of tiles that have failed, each with the end of its suspension."""

    def join(self, key: Hashable, candidate: Candidate) -> Member:
        """Add a statement to the open page with `key`, or start a new page."""
        with self._lock:
            now, pages = self._clock(), self._open
            while pages and (
                len(pages) >= _MAX_PAGES or now - next(iter(pages.values())).active_at > GAP_SECONDS
            ):
                _close(pages.popitem(last=False)[1])
            page = pages.pop(key, None)
            if page and (
                now - page.active_at > GAP_SECONDS or len(page.members) >= _MAX_STATEMENTS
            ):
                _close(page)
                page = None
            page = pages[key] = page or _Page(now)
            page.active_at = now
            page.running += 1
            page.members.append(member := Member(candidate, page))
            return member

    def analyze(self, member: Member, rights: Hashable, compile_lock: LockProvider) -> None:
        """Find the tile and the source of each statement on the page of `member`.

        Only pages with the same `rights` predict each other's tiles.
        """
        page = member.page
        for one in page.members.copy():
            if one.is_analyzed:
                continue
            run, template = one.candidate.run, one.candidate.template(compile_lock)
            with self._lock:
                if template is not None and not one.is_analyzed:
                    one.identity = hash((rights, template.identity(run)))
                    one.tile = template.fill(run)
                    one.source = page.sources.setdefault(template.source_key(run), _Source())
                    self._remember(one, one.source, template)
                one.is_analyzed = True

    def _remember(self, member: Member, source: _Source, template: TileTemplate) -> None:
        identity, values = member.identity, member.candidate.run.values
        if identity not in source.tiles:
            source.tiles[identity] = None
            seen = self._history.get(identity)
            source.earlier.append(earlier := seen.prediction(self._clock()) if seen else ())
            seen = _Seen(template, values, member.page, source.tiles, earlier)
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
            for identity, tile in self._companions(member, source):
                more = {**chosen, identity: tile}
                is_suspended = any(tiles <= more.keys() for tiles in failed)
                if not is_suspended and is_worth_sharing([*more.values()], run):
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
        for identity in earlier:
            if identity not in source.tiles and (seen := self._history.get(identity)):
                run = replace(member.candidate.run, values=seen.values)
                tiles.append((identity, seen.template.fill(run)))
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
            self.suspend(frozenset([member.identity]))

    def suspend(self, tiles: frozenset[int]) -> None:
        """Do not put all of `tiles` into one scan for `SUSPENDED_SECONDS`."""
        with self._lock:
            self._suspended.append((tiles, self._clock() + SUSPENDED_SECONDS))


def _close(page: _Page) -> None:
    """Let reference counting free a page as soon as its last statement has ended."""
    page.members, page.sources = [], {}
