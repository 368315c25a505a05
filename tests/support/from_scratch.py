"""Checks that incrementally maintained state equals the same state computed from scratch."""

from __future__ import annotations

from accel_dask.config import MasterSettings
from accel_dask.model.cluster import ClusterView
from accel_dask.model.commit import Commit
from accel_dask.model.routing import Router, build_routing
from accel_dask.scheduler_plugin.moves.mover import Mover
from accel_dask.scheduler_plugin.placement.wanted import WantedLoads, wanted_loads
from accel_dask.scheduler_plugin.reconcile import Reconciler, reconcile
from accel_dask.scheduler_plugin.round import Round
from flightsql_gateway.routing.last_known import LastKnown


def listed(view: ClusterView) -> ClusterView:
    """Return a view with the same records but no indexes or other derived state."""
    return ClusterView(view.revision, {entry.record.path: entry for entry in view.under(())})


class Followers:
    """All components that update their state incrementally from one cluster view to the next."""

    def __init__(self) -> None:
        self.reconciler = Reconciler()
        self._mover = Mover()
        self._settings: MasterSettings | None = None
        self._wanted = WantedLoads()
        self._router = Router()
        self._last_known = LastKnown(3600.0, lambda: 0.0)

    def commits(self, round_: Round) -> tuple[Commit, ...]:
        if round_.settings != self._settings:  # Only tests change settings at run time.
            self._settings, self.reconciler, self._mover = round_.settings, Reconciler(), Mover()
        return self.reconciler.commits(round_) or self._mover.commits(round_)

    def checked_commits(self, round_: Round) -> tuple[Commit, ...]:
        """Return the round's commits after checking commits, loads and routes from scratch."""
        view, scratch = round_.view, listed(round_.view)
        commits = self.commits(round_)
        expected = reconcile(round_.on(scratch)) or Mover().commits(round_.on(scratch))
        assert commits == expected, ([c.because for c in commits], [c.because for c in expected])
        assert self._wanted.of(view) == wanted_loads(scratch)
        lost = self._last_known.follow(view)
        assert vars(self._router.table(view, lost)) == vars(build_routing(scratch, lost))
        return commits
