"""Starts and advances replica moves from the master's control loop.

The functions in this module have no side effects.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit, Delete
from accel_dask.model.ids import TenantId, WorkerId
from accel_dask.model.moves import draining_hosts, tenants_on
from accel_dask.model.serving.executor import ExecutorPlan
from accel_dask.model.serving.move import ACTIVE_STATES, Move, MoveCause, move_path
from accel_dask.model.views.incremental import Incremental
from accel_dask.model.views.indexes import PLACEMENTS_BY_HOST, ROLLUPS_BY_HOST
from accel_dask.scheduler_plugin.moves.drains import drain_commit
from accel_dask.scheduler_plugin.moves.rebalancing import next_move
from accel_dask.scheduler_plugin.moves.steps import advance, begin
from accel_dask.scheduler_plugin.round import Round

_PAUSE_SECONDS: Final = 3600.0
"""How long to exclude a tenant from rebalancing after one of its moves fails."""


class Mover:
    """Advances the active moves, and begins new moves to drain hosts.

    Two decisions in the same round of the control loop could allocate the same memory. This class
    therefore returns one commit at a time, and must be used only in rounds that have no other
    commits.
    """

    def __init__(self) -> None:
        self._moves = Incremental[Commit]((Move,), depth=2)
        self._drains = Incremental[Commit](
            (PLACEMENTS_BY_HOST, ROLLUPS_BY_HOST, ExecutorPlan), depth=2
        )

    def commits(self, round_: Round) -> tuple[Commit, ...]:
        """Return the next commit, if there is one."""
        commits = _first(self._moves, round_, _move_commit)
        if not commits and draining_hosts(round_.view):
            commits = _first(self._drains, round_, drain_commit)
        return commits


def _first(
    decisions: Incremental[Commit],
    round_: Round,
    decide: Callable[[Round, Any, Any], Commit | None],
) -> tuple[Commit, ...]:
    """Call `decide` for the entries of `decisions` until a call returns a commit.

    The remaining entries are postponed to a later round of the control loop.
    """
    found: list[Commit] = []

    def decide_one(view: ClusterView, first: str, second: str) -> None:
        if found:
            view.expire()
        elif commit := decide(round_.on(view), first, second):
            found.append(commit)

    decisions.update(round_.view, decide_one, round_.ages.now)
    return tuple(found)


def _move_commit(round_: Round, tenant: TenantId, source: WorkerId) -> Commit | None:
    """Return a commit that advances an active move or deletes an outdated `Move` record."""
    view = round_.view
    move = view.find(Move, move_path(tenant, source))
    assert move is not None
    if move.state in ACTIVE_STATES:
        return advance(round_, move)
    if move.cause is MoveCause.DRAIN:
        is_outdated = source not in draining_hosts(view)
    else:
        is_outdated = round_.ages.exceeds(move.path, _PAUSE_SECONDS)
    if is_outdated or source not in view.workers or tenant not in tenants_on(view, source):
        because = f"the {move.state} move of tenant {tenant} from {source} no longer matters"
        return round_.commit(because, (move.path,), Delete(move.path))
    return None


class Rebalancer:
    """Starts a rebalancing move after `master.rebalance_seconds` have passed without any move."""

    def __init__(self) -> None:
        self._quiet_since: float | None = None

    def commits(self, round_: Round) -> tuple[Commit, ...]:
        """Return the commit that begins a move, if one is due and useful."""
        view, now, interval = round_.view, round_.ages.now, round_.settings.rebalance_seconds
        if self._quiet_since is None or any(m.state in ACTIVE_STATES for m in view.records(Move)):
            self._quiet_since = now
        if interval <= 0 or now - self._quiet_since < interval:
            return ()
        self._quiet_since = now
        move = next_move(round_)
        return () if move is None else (begin(round_, move),)
